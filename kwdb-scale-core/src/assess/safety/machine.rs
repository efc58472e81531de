//! Finds the nodes that a reboot would stop as well.

use std::fmt;

use serde::Serialize;

use super::stop::ok_to_stop;
use crate::observation::Observation;
use crate::topology::NodeId;

/// The other nodes on the machines of those that `Cluster::ok_to_stop` was
/// asked about.
///
/// Nodes share a machine if they advertise the same host, other than a loopback address.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct SharedMachine {
    /// The nodes that run there, and were not named.
    pub other_nodes: Vec<NodeId>,
    /// `true` if the answer is yes, and every range also keeps its quorum without the other nodes. Name all
    /// of them in one question to test that the remaining replicas have caught up.
    pub may_all_stop: bool,
}

impl SharedMachine {
    /// Finds the other nodes on the machines of `named`, and whether all of them may stop together. Returns
    /// `None` if there are no others. `is_yes` says whether `named` alone may stop.
    pub(super) fn find(observation: &Observation, named: &[NodeId], is_yes: bool) -> Option<Self> {
        let other_nodes = observation.others_on_machines_of(named);
        if other_nodes.is_empty() {
            return None;
        }

        let all = [named, &other_nodes].concat();
        Some(Self { other_nodes, may_all_stop: is_yes && ok_to_stop(observation, &all).is_yes() })
    }
}

impl fmt::Display for SharedMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let others = Vec::from_iter(self.other_nodes.iter().map(NodeId::to_string)).join(", ");
        let verdict = if self.may_all_stop {
            "every range keeps its quorum if all of them stop; name them all before a reboot"
        } else {
            "they may not all stop, so do not reboot it"
        };
        write!(f, "the same machine also runs {others}: {verdict}")
    }
}
