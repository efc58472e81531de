//! `status`: prints the state of the cluster. It changes nothing.

use std::collections::BTreeMap;
use std::path::Path;

use futures_util::future::join_all;
use kwdb_scale::parts::{StatusRow, TrySudo};
use kwdb_scale::{Cluster, Error, HostName, RowStatus, Status};
use serde_json::{Value, json};

use super::rows;
use crate::cli::Global;
use crate::failure::{Exit, Failure};
use crate::open::{builder_with, configured_journal_dir, open_with};
use crate::screen::Names;
use crate::screen::deploy_status::{DeployStatus, print_deploy_statuses};
use crate::screen::history::describe_running;
use crate::screen::operations::Overview;
use crate::screen::status::Report;
use crate::screen::unwatched::{self, warn_of_unguarded_decommission};
use crate::terminal::Ui;

/// The parts of a status that are read only on request.
#[derive(Clone, Copy)]
pub(crate) struct Extras {
    pub(crate) deploy: bool,
    pub(crate) rows: bool,
    pub(crate) window: rows::Window,
}

/// Runs `kwscale status`: prints the running or last operation, the nodes and ranges, and any warnings.
/// `extras` adds the view of `deploy.sh`, or a comparison of row counts, which then decides the exit code.
pub(crate) async fn status(
    ui: &Ui,
    global: &Global,
    extras: Extras,
    journal: Option<&Path>,
) -> Result<Exit, Failure> {
    // People repeat this command, and a host may lock an account whose sudo is refused too often.
    let cluster = builder_with(global, journal)?.trying_sudo(TrySudo::Never).build().await?;
    let mut overview = match Overview::read(global, journal, &cluster).await {
        Ok(overview) => overview,
        Err(e) => {
            ui.say(format_args!("warning: the operations of this cluster cannot be read: {e}"));
            warn_of_local_operations(ui, global, &cluster).await;
            Overview::empty(global, &cluster)
        }
    };

    // Print the running operation first: it is known even if the cluster is slow or unreachable.
    if let Some(snapshot) = &overview.running
        && !ui.json()
    {
        ui.show(format_args!("{}\n\n", describe_running(snapshot)));
    }

    let observation = match cluster.observe().await {
        Ok(observation) => observation,
        Err(e) => {
            // The cluster cannot be read. Before failing, print what the journals say: the last operation, and
            // the dangers that it left.
            if !ui.json() && overview.running.is_none() {
                print_last(ui, &overview);
            }
            for past in overview.survey.history.unfinished() {
                if overview.running.is_none()
                    && let Some(warning) = unwatched::warning_from_journal(past.ledger())
                {
                    let advice = "If the nodes are off, start all members together, and resume at once";
                    ui.say(format_args!("{warning}. {advice}"));
                }
            }
            return Err(explain_outage(ui, &cluster, e).await);
        }
    };

    overview.survey.use_observation(&observation);
    let mut status = cluster.status_of(&observation).await;
    cluster.find_cut_off_nodes(&mut status, &observation).await;
    let deploy_statuses = if extras.deploy { Some(read_deploy_statuses(&cluster).await) } else { None };
    if ui.json() {
        let rows = if extras.rows { Some(rows::compare(ui, &cluster, extras.window).await?) } else { None };
        ui.print_json(&status_json(&status, &overview, deploy_statuses, rows.as_ref()))?;
        return Ok(rows.as_ref().map_or(Exit::Done, rows::exit_of));
    }

    let holder = cluster.lock_holder().await;
    let is_locked = holder.is_some();
    match (&overview.running, &holder) {
        (Some(_), _) => {}
        // The lock is held without progress data, because the operation has just begun.
        (None, Some(holder)) => ui.show(format_args!("{holder}\n\n")),
        (None, None) => print_last(ui, &overview),
    }
    if let Some(store) = &status.store {
        ui.show(format_args!("shared store: {store}\n"));
    }
    ui.print(Report(&status).text(global, is_locked, ui.verbose));
    for finding in &status.findings {
        ui.say(finding);
    }

    warn_of_unguarded_decommission(ui, journal, &overview, &status, is_locked);
    let already_printed = if overview.running.is_none() && !is_locked { overview.last() } else { None };
    overview.survey.warn_except(ui, already_printed);

    if let Some(statuses) = &deploy_statuses {
        print_deploy_statuses(ui, statuses);
    }
    if !extras.rows {
        return Ok(Exit::Done);
    }

    let rows = rows::compare(ui, &cluster, extras.window).await?;
    rows::print(ui, &rows, &Names::from_observation(&observation, &cluster.inventory()));
    Ok(rows::exit_of(&rows))
}

/// Asks the hosts of a cluster that does not answer, and says which nodes to start.
async fn explain_outage(ui: &Ui, cluster: &Cluster, error: Error) -> Failure {
    // The members have answered, if only to reject the login.
    if !error.is_transient() {
        return error.into();
    }

    let outage = cluster.outage().await;
    let mut failure = Failure::from(error);
    if outage.lacks_majority() && !ui.verbose {
        failure.message =
            "the cluster cannot be read; start nodes as this report says, without waiting for each, and try again \
             in a minute; if a node exits at each start, read logs/kwbase.log in its store, and \"A node exits at each \
             start\" in docs/failures.md; if the power has failed, first start kwscale rewrite-rows, as docs/power-cuts.md says"
                .to_owned();
    }
    if ui.json() {
        failure.message = format!("{}\n{outage}", failure.message);
    } else {
        ui.show(format_args!("{outage}\n\n"));
    }
    Failure { outage: Some(Box::new(outage)), ..failure }
}

/// Returns the JSON of `kwscale status`. It is `status`, with a journal path and the next commands added to
/// each operation, and with the view of `deploy.sh` and the row counts if those were read.
fn status_json(
    status: &Status,
    overview: &Overview<'_>,
    deploy_statuses: Option<BTreeMap<HostName, DeployStatus>>,
    rows: Option<&RowStatus>,
) -> Value {
    let mut object = json!(status);
    let Some(fields) = object.as_object_mut() else { return object };

    let last = overview.last().map(|past| overview.entry(past));
    let unfinished: Vec<_> = status.unfinished.iter().map(|past| overview.entry(past)).collect();
    fields.insert("last".to_owned(), json!(last));
    fields.insert("unfinished".to_owned(), json!(unfinished));
    if let Some(statuses) = deploy_statuses {
        fields.insert("deploy".to_owned(), json!(statuses));
    }
    if let Some(rows) = rows {
        fields.insert("rows".to_owned(), json!(rows));
    }
    object
}

async fn warn_of_local_operations(ui: &Ui, global: &Global, cluster: &Cluster) {
    let journal_dir = Some(configured_journal_dir(cluster));
    if cluster.store().is_some()
        && let Ok(local) = open_with(global, journal_dir).await
        && let Ok(overview) = Overview::read(global, journal_dir, &local).await
    {
        overview.survey.warn(ui);
    }
}

fn print_last(ui: &Ui, overview: &Overview<'_>) {
    ui.show(format_args!("{}\n\n", overview.last_text()));
}

/// Asks KWDB's `deploy.sh` for its view of the cluster, on every host that has the script.
async fn read_deploy_statuses(cluster: &Cluster) -> BTreeMap<HostName, DeployStatus> {
    let Some((script, hosts)) = cluster.deploy_script() else { return BTreeMap::new() };
    let hosts = hosts.iter().map(|host| host.name.clone());

    let ask = |host: HostName| async move {
        let status = match script.show(&host).await {
            Err(e) => DeployStatus::Unknown(e.chain()),
            Ok(shown) => {
                let nodes = |rows: &[StatusRow]| rows.iter().map(|row| row.node_id).collect();
                DeployStatus::Known {
                    running: shown.running,
                    decommission_progress: shown.progress,
                    cluster_status: nodes(&shown.cluster),
                    kw_status: nodes(&shown.kw_status),
                }
            }
        };
        (host, status)
    };
    join_all(hosts.map(ask)).await.into_iter().collect()
}
