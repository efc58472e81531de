//! The true state of the nodes, read from the simulator and not through the library.

use std::collections::BTreeMap;
use std::sync::Mutex;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale::NodeId;
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale_sim::model::{MembershipStatus, Phase};

use crate::action::Host;

pub(crate) const FEWEST_MEMBERS: usize = 3;

/// Time after which the library must know of a fault: the node's liveness has expired, and a poll has read
/// it.
const TIME_TO_NOTICE: SignedDuration = SignedDuration::from_secs(20);

#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) host: SimHost,
    pub(crate) is_up: bool,
    /// It runs, but the other nodes cannot reach it.
    pub(crate) is_cut_off: bool,
    pub(crate) is_drained: bool,
    pub(crate) is_marked: bool,
    pub(crate) replicas: u64,
    /// The test has just changed the node, and the library need not know that yet.
    pub(crate) has_fresh_fault: bool,
}

impl Node {
    fn read(world: &World, id: NodeId, host: &SimHost, last_fault: Option<&Timestamp>) -> Self {
        let is_marked = is_marked(world, id);
        let model = world.cluster();
        let process = model.process(&host.address).filter(|process| process.node == Some(id));

        Self {
            id,
            host: host.clone(),
            is_up: process.is_some() && model.listening(&host.address),
            is_cut_off: model.is_cut_off(id),
            is_drained: process.is_some_and(|process| process.phase == Phase::Draining),
            is_marked,
            replicas: model.replica_count(id),
            has_fresh_fault: last_fault.is_some_and(|at| model.now() < *at + TIME_TO_NOTICE),
        }
    }

    pub(crate) fn machine(&self) -> Host {
        Host::from_name(&self.host.name)
    }

    pub(crate) fn is_member(&self) -> bool {
        self.is_up && !self.is_cut_off && !self.is_marked
    }

    /// Returns `true` if the library may take the node for a live member.
    pub(crate) fn may_seem_member(&self) -> bool {
        self.is_member() || self.has_fresh_fault
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_up && self.is_marked
    }

    pub(crate) fn is_removed(&self) -> bool {
        !self.is_up && self.is_marked && self.replicas == 0
    }

    /// Returns `true` if the node is down but has not been removed.
    pub(crate) fn is_dead(&self) -> bool {
        !self.is_up && !self.is_removed()
    }
}

/// All nodes that have ever joined. The simulator knows only the last node of each host.
#[derive(Debug, Default)]
pub(crate) struct Nodes {
    hosts: Mutex<BTreeMap<NodeId, SimHost>>,
    last_faults: Mutex<BTreeMap<NodeId, Timestamp>>,
}

impl Nodes {
    /// Returns the nodes in the order of their ids.
    pub(crate) fn read(&self, world: &World) -> Vec<Node> {
        let mut hosts = self.hosts.lock().unwrap();
        for host in world.hosts() {
            if let Some(node) = world.node_on(host.name.as_str()) {
                hosts.insert(node, host);
            }
        }

        let last_faults = self.last_faults.lock().unwrap();
        hosts.iter().map(|(id, host)| Node::read(world, *id, host, last_faults.get(id))).collect()
    }

    pub(crate) fn note_fault(&self, node: NodeId, at: Timestamp) {
        self.last_faults.lock().unwrap().insert(node, at);
    }
}

pub(crate) fn is_marked(world: &World, node: NodeId) -> bool {
    use MembershipStatus::{Decommissioned, Decommissioning};
    matches!(world.cluster().membership_status(node), Some(Decommissioning | Decommissioned))
}
