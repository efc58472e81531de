//! Reads from a journal and an observation what a hold has to do.

use jiff::Timestamp;

use crate::journal::Ledger;
use crate::observation::gone::{has_restarted, is_down, unaware};
use crate::observation::{Node, Observation};
use crate::plan::Step;
use crate::topology::{NodeClass, NodeId};

impl Ledger {
    /// Returns the nodes that have restarted since the operation last saw them, each with the start of its earlier
    /// process. Returns none unless the operation has time-series replicas to compare.
    pub fn find_restarted<'a>(&self, obs: &'a Observation) -> Vec<(&'a Node, Timestamp)> {
        let known = self.starts.iter().filter_map(|(id, at)| Some((obs.nodes.get(id)?, *at)));
        known.filter(|(node, at)| has_restarted(node, Some(at))).collect()
    }

    /// Returns the nodes of the current step whose mark a pause or a hold may clear.
    pub fn nodes_being_emptied(&self) -> Vec<NodeId> {
        let Some(Step::Mark { nodes } | Step::AwaitEmpty { nodes }) = self.plan.steps.get(self.cursor) else {
            return Vec::new();
        };
        let ours = self.revocable_marks();
        nodes.iter().copied().filter(|node| ours.contains(node)).collect()
    }

    /// Returns the nodes that must have no mark while the data is held.
    pub fn marks_to_hold(&self, obs: &Observation) -> Vec<NodeId> {
        let mut nodes = self.nodes_being_emptied();
        nodes.retain(|id| {
            obs.nodes.get(id).is_some_and(|node| !is_down(obs, node) || awaits_start(obs, node))
        });
        nodes
    }
}

/// Returns `true` for a node that is down, and that KWDB would begin to empty when it starts. After an outage of the
/// whole site, no member has heard of its stores. So its mark repairs nothing, and it may have the best replicas.
fn awaits_start(obs: &Observation, node: &Node) -> bool {
    let has_replicas = node.replicas.known().is_some_and(|replicas| *replicas > 0);
    has_replicas && unaware(obs, &[node.id]).len() == obs.of_class(NodeClass::Member).count()
}
