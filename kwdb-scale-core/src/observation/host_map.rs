//! Matches configured hosts with the nodes of a cluster.

use std::collections::BTreeMap;

use super::{Node, Observation};
use crate::request::Inventory;
use crate::topology::{Address, HostName, NodeClass, NodeId};

/// A map between hosts and nodes.
///
/// A host and a node match if the node advertises the host's address. DNS names are never resolved for this,
/// because the match decides which node is stopped or wiped.
#[derive(Debug)]
pub struct HostMap<'a> {
    pub(crate) observation: &'a Observation,
    pub(crate) inventory: &'a Inventory,
    hosts: BTreeMap<&'a Address, &'a HostName>,
    nodes: BTreeMap<&'a Address, Vec<&'a Node>>,
}

impl<'a> HostMap<'a> {
    /// Matches the hosts of `inventory` with the observed nodes.
    pub fn new(observation: &'a Observation, inventory: &'a Inventory) -> Self {
        // If two hosts have the same address, the first one wins.
        let hosts = inventory.hosts.iter().rev().map(|(name, host)| (&host.address, name)).collect();

        let mut nodes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for node in observation.nodes.values() {
            if let Some(address) = node.address.known() {
                nodes.entry(address).or_default().push(node);
            }
        }
        Self { observation, inventory, hosts, nodes }
    }

    /// Returns the host of a node. The host of a removed node may run another node by now.
    ///
    /// A dead node whose address a live member uses has no host: the host belongs to that member.
    pub fn host_of(&self, node: &Node) -> Option<&'a HostName> {
        let address = node.address.known()?;
        let mut at_address = self.nodes.get(address).into_iter().flatten();
        if node.is_silent() && at_address.any(|other| other.class == NodeClass::Member) {
            return None;
        }

        self.hosts.get(address).copied()
    }

    /// Returns the host of each node that is not removed, and that has one.
    pub fn hosts_by_node(&self) -> BTreeMap<NodeId, HostName> {
        let nodes = self.observation.nodes.values().filter(|node| node.class != NodeClass::Removed);
        nodes.filter_map(|node| Some((node.id, self.host_of(node)?.clone()))).collect()
    }

    /// Returns the nodes of a host that are not removed, by id. More than one is a conflict.
    pub fn nodes_on(&self, host: &HostName) -> Vec<&'a Node> {
        self.all_nodes_on(host).filter(|node| node.class != NodeClass::Removed).collect()
    }

    /// Returns the removed nodes of a host, by id.
    pub fn removed_from(&self, host: &HostName) -> Vec<&'a Node> {
        self.all_nodes_on(host).filter(|node| node.class == NodeClass::Removed).collect()
    }

    /// Returns the hosts that have no node, or only removed ones.
    pub fn free_hosts(&self) -> impl Iterator<Item = &'a HostName> {
        self.inventory.hosts.keys().filter(|host| self.nodes_on(host).is_empty())
    }

    fn all_nodes_on(&self, host: &HostName) -> impl Iterator<Item = &'a Node> {
        let nodes = self.inventory.hosts.get(host).and_then(|host| self.nodes.get(&host.address));
        nodes.into_iter().flatten().copied()
    }
}
