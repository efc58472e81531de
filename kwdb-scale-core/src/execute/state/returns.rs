//! What a run has seen of the members that restart.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use crate::fact::Fact;
use crate::observation::Observation;
use crate::topology::{Address, NodeId};

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Returns {
    /// The nodes that were draining when they were last seen. A shutdown sets that flag, and only the first heartbeat
    /// of the next process clears it.
    drained: BTreeSet<NodeId>,
    /// The processes about whose end the next poll asks their hosts.
    pub to_ask: Vec<(NodeId, Address, Timestamp)>,
    crashes: BTreeMap<NodeId, u32>,
}

impl Returns {
    pub(in crate::execute) fn has_drained(&self, node: NodeId) -> bool {
        self.drained.contains(&node)
    }

    pub(in crate::execute) fn note_drains(&mut self, obs: &Observation) {
        for node in obs.nodes.values() {
            match node.draining {
                Fact::Known(true) => drop(self.drained.insert(node.id)),
                Fact::Known(false) => drop(self.drained.remove(&node.id)),
                Fact::Unknown(_) => {}
            }
        }
    }

    pub(in crate::execute) fn note_crash(&mut self, node: NodeId) {
        *self.crashes.entry(node).or_default() += 1;
    }

    /// Returns a member that has crashed more often than this.
    pub(in crate::execute) fn find_crashing(&self, most: u32) -> Option<NodeId> {
        self.crashes.iter().find(|(_, crashes)| **crashes > most).map(|(node, _)| *node)
    }
}
