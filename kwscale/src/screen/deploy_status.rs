//! Renders what `deploy.sh` reports on each host, for `kwscale status --deploy`.

use std::collections::BTreeMap;
use std::fmt;

use kwdb_scale::{HostName, NodeId};
use serde::Serialize;

use super::status::ids;
use crate::terminal::Ui;

/// The status that `deploy.sh` and its helpers report on one host, or the reason why it is unavailable.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DeployStatus {
    Unknown(String),
    Known {
        running: Option<bool>,
        decommission_progress: Option<u64>,
        /// Nodes that `cluster --status` lists.
        cluster_status: Vec<NodeId>,
        /// Nodes that `kw-status` lists.
        kw_status: Vec<NodeId>,
    },
}

impl fmt::Display for DeployStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (running, progress, cluster, kw) = match self {
            Self::Unknown(why) => return write!(f, "  unknown: {why}"),
            Self::Known { running, decommission_progress, cluster_status, kw_status } => {
                (running, decommission_progress, cluster_status, kw_status)
            }
        };

        let running = match running {
            Some(true) => "KWDB runs",
            Some(false) => "KWDB does not run",
            None => "does not say whether KWDB runs",
        };
        let listed = |nodes: &[NodeId]| match nodes {
            [] => "nothing".to_owned(),
            nodes => format!("nodes {}", ids(nodes)),
        };

        writeln!(f, "  status                 {running}")?;
        writeln!(f, "  cluster --status       lists {}", listed(cluster))?;
        writeln!(f, "  kw-status              lists {}", listed(kw))?;
        let progress = progress.map_or("nothing".to_owned(), |left| format!("{left} replicas left"));
        write!(f, "  decommission_progress  {progress}")
    }
}

pub(crate) fn print_deploy_statuses(ui: &Ui, statuses: &BTreeMap<HostName, DeployStatus>) {
    for (host, status) in statuses {
        ui.print(format_args!("\n{host} according to its deploy.sh (for information only)\n{status}"));
    }
    if statuses.is_empty() {
        ui.say("kwscale: no configured host has method = \"deploy.sh\"");
    }
}
