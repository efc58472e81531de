//! The state of the network. `links.rs` has its behaviour.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use kwdb_scale_core::rows::{LivenessRow, NodeRow};
use kwdb_scale_core::topology::{Address, NodeId};

use super::time::Nanos;
use super::types::MarkChange;

/// A connection that can drop packets. Nodes and hosts are named by the node's RPC address.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Link {
    /// Between a node and all other nodes, in both directions. The node is cut off, and still answers the
    /// operator.
    Peers(Address),
    /// From one node to another. If either of them holds the lease of the liveness range when the link is
    /// cut, the other one is cut off. Otherwise nothing changes. Cut two links for both directions.
    OneWay {
        /// The node whose packets are lost.
        from: Address,
        /// The node that does not receive them.
        to: Address,
    },
    /// Between the operator and the ports of a node. Commands on its host still work.
    Node(Address),
    /// Between the operator and a whole host, including the ports of its node.
    Host(Address),
    /// Between these nodes and all others, in both directions. They are cut off, but still gossip with each
    /// other. They must be the smaller side.
    Split(Vec<Address>),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Network {
    pub(crate) blocked_ports: BTreeSet<Address>,
    /// Each link has the addresses of the nodes that it cuts off.
    pub(super) cut: BTreeMap<Link, Vec<Address>>,
    pub(super) held_calls: Vec<HeldCall>,
    /// The time until which the other nodes miss each of these in their gossip.
    pub(super) missed_until: BTreeMap<NodeId, Nanos>,
}

/// A decommission or a recommission that has not arrived.
#[derive(Clone, Debug)]
pub(super) struct HeldCall {
    pub(super) via: Address,
    pub(super) process: usize,
    pub(super) nodes: Vec<NodeId>,
    pub(super) change: MarkChange,
    pub(super) sent: Nanos,
}

/// The gossip of a node at the moment when it was cut off.
#[derive(Clone, Debug)]
pub(crate) struct StaleGossip {
    pub(super) since: Nanos,
    pub(super) liveness: Vec<LivenessRow>,
    pub(super) nodes: Vec<NodeRow>,
}
