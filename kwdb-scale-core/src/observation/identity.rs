//! Decides whether the commands for a host reach the right machine.
//!
//! A copied `transport = "local"`, or a typo in `ssh`, makes another machine answer in its place.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use super::Observation;
use crate::fact::Fact;
use crate::host_facts::HostFacts;
use crate::request::Inventory;
use crate::topology::{Address, ClusterId, HostName, NodeClass, NodeId};

/// A machine that has answered for a host, but is another one, or may be.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Mismatch {
    host: HostName,
    sign: Sign,
}

#[derive(Clone, Debug, Eq, PartialEq)]
enum Sign {
    /// It has neither the host's store nor this address. NAT or a container may be the reason.
    Lacks(Address),
    /// It has the store or the address of `node`, instead of `address`.
    OtherNode {
        address: Address,
        node: NodeId,
    },
    OtherCluster(ClusterId),
}

impl Mismatch {
    /// The name of the check that reports it.
    pub const CHECK: &str = "host-identity";
    pub(crate) const FOREIGN_LOG_CHECK: &str = "old-data-cluster";

    /// Returns a mismatch if the machine that gave `facts` is not the one at `address`. Returns `None` if it
    /// is, or if that cannot be told.
    pub fn find(obs: &Observation, facts: &HostFacts, address: &Address) -> Option<Self> {
        if let Some(ours) = obs.cluster_id.known()
            && let Some(mismatch) = Self::of_cluster(&facts.host, facts.setup.site.cluster(), ours)
        {
            return Some(mismatch);
        }

        // The signs are the machine's own addresses, and those that its stores and processes advertise. The
        // old store of a node at `address`, moved aside, identifies the machine too.
        let signs = facts.signs();
        let mut nodes_at_address = obs.nodes.values().filter(|node| node.address.known() == Some(address));
        if signs.allow(address) || nodes_at_address.any(|node| has_moved_store(facts, node.id)) {
            return None;
        }

        // Find the node whose machine has answered instead. Of several, the one with the highest id is named.
        let mut present = obs.nodes.values().filter(|node| node.class != NodeClass::Removed);
        let other = present.rfind(|node| node.address.known().is_some_and(|address| signs.show(address)));
        let sign = match other {
            Some(node) => Sign::OtherNode { address: address.clone(), node: node.id },
            None => Sign::Lacks(address.clone()),
        };
        Some(Self { host: facts.host.clone(), sign })
    }

    /// `answer` is the cluster that has answered the host at the addresses of our members.
    pub(crate) fn of_cluster(host: &HostName, answer: Option<&ClusterId>, ours: &ClusterId) -> Option<Self> {
        let other = answer.filter(|answer| *answer != ours)?;
        Some(Self { host: host.clone(), sign: Sign::OtherCluster(other.clone()) })
    }

    /// Compares each inspected host with its configured address.
    pub fn find_all(obs: &Observation, inventory: &Inventory) -> BTreeMap<HostName, Self> {
        let mismatches = obs.hosts.iter().filter_map(|(host, facts)| {
            let mismatch = Self::find(obs, facts.known()?, &inventory.hosts.get(host)?.address)?;
            Some((host.clone(), mismatch))
        });
        mismatches.collect()
    }

    /// Returns `true` if the machine is known to be another one.
    pub fn is_certain(&self) -> bool {
        !matches!(self.sign, Sign::Lacks(_))
    }

    /// Returns the node whose machine has answered instead.
    pub fn other_node(&self) -> Option<NodeId> {
        match self.sign {
            Sign::OtherNode { node, .. } => Some(node),
            _ => None,
        }
    }

    pub(crate) fn is_other_cluster(&self) -> bool {
        matches!(self.sign, Sign::OtherCluster(_))
    }

    /// Returns what a person should do.
    pub fn cure(&self) -> String {
        let correction = format!("correct transport or ssh of host {} in the configuration", self.host);
        match self.sign {
            Sign::Lacks(_) => {
                format!("{correction}, unless that is the right machine, behind NAT or with a container")
            }
            Sign::OtherNode { .. } => correction,
            Sign::OtherCluster(_) => {
                format!("{correction}, or its route in ssh_config; give each site its own config in [ssh]")
            }
        }
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "commands for host {} ", self.host)?;
        match &self.sign {
            Sign::Lacks(address) => {
                write!(f, "reach a machine that lacks its store and its address {address}")
            }
            Sign::OtherNode { address, node } => {
                write!(f, "({address}) reach another machine, that of {node}")
            }
            Sign::OtherCluster(other) => {
                write!(f, "reach another site, where cluster {other} answers at the members' addresses")
            }
        }
    }
}

/// Returns `true` if a store of this node was moved aside on the host, to `STORE.node-ID` or
/// `STORE.node-ID-N`.
fn has_moved_store(facts: &HostFacts, node: NodeId) -> bool {
    let asides = facts.stores.iter().flat_map(|store| &store.asides);
    let mut suffixes = asides.filter_map(|path| Some(path.rsplit_once(".node-")?.1));
    suffixes.any(|suffix| suffix.split('-').next() == Some(&node.0.to_string()))
}

impl Observation {
    /// Says so if a store's log names another cluster. That proves no mistake, because machines are reused.
    pub fn describe_foreign_log(&self, facts: &HostFacts) -> Option<String> {
        let ours = self.cluster_id.known()?;
        let other = facts.setup.logged_clusters.iter().find(|logged| *logged != ours)?;
        Some(format!(
            "by its log, the store of host {} was last used by another cluster, {other}",
            facts.host
        ))
    }

    /// Says why a host that was asked could not show that it belongs to this cluster, unless a store's log does.
    pub fn describe_unproven_site(&self, facts: &HostFacts) -> Option<String> {
        if self.cluster_id.known().is_some_and(|ours| facts.setup.logged_clusters.contains(ours)) {
            return None;
        }

        let why = facts.setup.site.failure()?;
        Some(format!("it is unknown whether the login for host {} leads to this cluster: {why}", facts.host))
    }

    /// Returns the observation without host facts that were read from the wrong machine. For example, if the
    /// login for host n4 has reached the machine of node 2, the facts of n4 become unknown.
    pub(crate) fn without_other_machines(&self, mismatches: &BTreeMap<HostName, Mismatch>) -> Cow<'_, Self> {
        let mut observation = Cow::Borrowed(self);
        for (host, mismatch) in mismatches.iter().filter(|(_, mismatch)| mismatch.is_certain()) {
            let why = format!("{mismatch}; {}", mismatch.cure());
            observation.to_mut().hosts.insert(host.clone(), Fact::Unknown(why));
        }
        observation
    }
}
