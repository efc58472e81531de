//! The nodes that are down.

use jiff::Timestamp;
use kwdb_scale_core::observation::{Node, Observation};
use kwdb_scale_core::topology::{NodeClass, NodeId};

/// One period for which a node is down. A single heartbeat ends it, even if no round sees the node live.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Death {
    pub(crate) node: NodeId,
    pub(crate) expired: Timestamp,
    /// The live member that has taken its address. Its arrival begins a new period.
    pub(crate) successor: Option<NodeId>,
}

/// Returns the nodes that are down and not removed, by the gateway's liveness records.
pub(crate) fn deaths(observation: &Observation) -> Vec<Death> {
    let death_of = |node: &Node| {
        let expired = *node.expiration.known()?;
        (expired <= *observation.server_time.known()?).then(|| Death {
            node: node.id,
            expired,
            successor: successor_of(node, observation),
        })
    };
    observation.nodes.values().filter(|node| node.class != NodeClass::Removed).filter_map(death_of).collect()
}

fn successor_of(node: &Node, observation: &Observation) -> Option<NodeId> {
    let at_address = observation.at_address(node.address.known()?);
    at_address
        .iter()
        .find(|other| other.id > node.id && other.class == NodeClass::Member)
        .map(|other| other.id)
}
