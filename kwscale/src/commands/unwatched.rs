//! A removal that nobody watches: a node is marked, ranges give up replicas, and no operation runs. If a member goes down then,
//! KWDB removes live replicas.

use std::path::Path;

use kwdb_scale::{Cluster, Cure, Past};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::shrinking::shrinking;
use kwdb_scale_core::topology::{NodeClass, NodeId};
use serde::Serialize;

use crate::advice::{command_in, recommission};
use crate::cli::Global;
use crate::report::ids;

/// What `status` says of it.
#[derive(Debug, Serialize)]
pub(crate) struct Unwatched {
    /// The nodes that are marked.
    nodes: Vec<NodeId>,
    /// How many ranges still have more replicas than they will need.
    ranges: usize,
    /// `true` if an operation marked them that can be resumed.
    #[serde(skip)]
    is_ours: bool,
}

impl Unwatched {
    /// Looks whether somebody should watch, and nobody does. `None` too where an operation holds the lock.
    pub(crate) async fn find(cluster: &Cluster, observation: &Observation) -> Option<Self> {
        let Fact::Known(found) = shrinking(observation) else { return None };
        if found.ranges.is_empty() {
            return None;
        }
        // An operation holds the lock to its end; another fault is no proof that one runs.
        if matches!(cluster.ports().lock.holder().await, Ok(Some(_))) {
            return None;
        }
        let nodes: Vec<NodeId> = observation.of_class(NodeClass::Leaving).map(|n| n.id).collect();
        let history = cluster.history().await.unwrap_or_default();
        let newest = history.newest_unfinished().ok().flatten();
        let resumes = |past: &&Past| {
            history.outlook(past, Some(observation)).cures.contains(&Cure::Resume(past.id().to_owned()))
        };
        let newest = newest.filter(resumes);
        let is_ours = newest.is_some_and(|past| nodes.iter().all(|id| past.ledger().marked.contains(id)));
        Some(Self { nodes, ranges: found.ranges.len(), is_ours })
    }

    pub(crate) fn text(&self, global: &Global, journal: Option<&Path>) -> String {
        format!(
            "warning: no operation is guarding the decommission of node {}: {} ranges still have more replicas than they will need. If a \
             member goes down now, KWDB removes live replicas\n  continue {}\n  or recommission with {}",
            ids(&self.nodes),
            self.ranges,
            match self.is_ours {
                true => format!("with {}", command_in(global, journal, "resume")),
                // A new plan is refused until the nodes are empty.
                false => "where it was started, because these journals do not record it".to_owned(),
            },
            command_in(global, journal, recommission(&self.nodes))
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::screen::tests::{global, keep};

    #[test]
    fn only_our_own_removal_can_be_resumed() {
        let text = |is_ours| Unwatched { nodes: vec![NodeId(5)], ranges: 38, is_ours }.text(&global(), None);
        keep("unwatched", |_| [true, false].map(text).join("\n\n"));
    }
}
