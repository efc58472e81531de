//! Compares the desired members with the nodes of the cluster.
//!
//! An entry of the list leads to the node on its host, and to the replacements of the nodes that were there
//! before. Each node stands for one entry, and as many entries as possible get one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kwdb_scale_core::observation::Node;
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId};

use super::Situation;

pub(super) struct Difference {
    /// The desired hosts for which no node stands.
    pub(super) missing: Vec<HostName>,
    /// The nodes that stand for no desired host, and are not in maintenance.
    pub(super) unlisted: BTreeSet<NodeId>,
}

/// A desired host, with the nodes that can stand for it. Its own node comes first.
struct Entry<'a> {
    host: &'a HostName,
    nodes: Vec<NodeId>,
}

impl Situation<'_> {
    /// Matches each desired host with a node, and returns the hosts and the nodes that are left over.
    pub(super) fn compare_members(&self) -> Difference {
        let mut hosts = Vec::from_iter(BTreeSet::from_iter(&self.desired.members));
        // Each desired host gets an `Entry` with the nodes that may count as it: the one on it, or the one on
        // a spare that has replaced it. If two hosts want the same node, the one whose last node is newer
        // wins.
        hosts.sort_by_cached_key(|host| Reverse(self.nodes_ever_on(host).first().map(|node| node.id)));
        let mut entries = Vec::from_iter(hosts.into_iter().map(|host| self.entry_for(host)));
        entries.extend(self.repeated_entries());

        let mut assigned = BTreeMap::new();
        for entry in &entries {
            assign(entry, &mut assigned, &mut BTreeSet::new());
        }

        let mut missing = self.desired.members.clone();
        missing.retain(|host| {
            let has_node = assigned.values().any(|entry| entry.host == host);
            !has_node && !self.shares_a_spare(host)
        });

        let present = self.observation.nodes.values().filter(|node| !has_left(node));
        let mut unlisted = BTreeSet::from_iter(present.map(|node| node.id));
        unlisted.retain(|node| !assigned.contains_key(node) && self.host_in_maintenance(*node).is_none());
        Difference { missing, unlisted }
    }

    /// Returns `host` with the nodes that may count as it: each node that it has had or, if that has left,
    /// its latest replacement. For example, the node on the spare n5 counts as n3 once it has replaced n3.
    fn entry_for<'a>(&self, host: &'a HostName) -> Entry<'a> {
        let ever_there = self.nodes_ever_on(host).into_iter();
        Entry { host, nodes: ever_there.filter_map(|node| Some(self.succession(node)?.pop()?.id)).collect() }
    }

    /// Returns one more entry for each repetition of a host in the desired members. For example, the spare n5
    /// has replaced n3, and now counts as n3. If the machine n3 is used again, naming n3 twice keeps both
    /// nodes. The second entry can match only a replacement on another host, here the node on n5.
    fn repeated_entries(&self) -> Vec<Entry<'_>> {
        let mut seen = BTreeSet::new();
        let repeated = self.desired.members.iter().filter(|host| !seen.insert(*host));

        let mut entries = Vec::from_iter(repeated.map(|host| self.entry_for(host)));
        for entry in &mut entries {
            let on_host = self.nodes_ever_on(entry.host);
            entry.nodes.retain(|node| on_host.iter().all(|other| other.id != *node));
        }
        entries
    }

    /// Returns the nodes that a host has had, newest first.
    fn nodes_ever_on(&self, host: &HostName) -> Vec<&Node> {
        let mut nodes = [self.hosts.removed_from(host), self.hosts.nodes_on(host)].concat();
        nodes.sort_by_key(|node| Reverse(node.id));
        nodes
    }

    /// Follows the replacements of `node` up to one that is still in the cluster. If node 5 has replaced node
    /// 3, and node 6 has replaced node 5, returns 3, 5 and 6. Returns `None` if the last has left too.
    fn succession<'a>(&'a self, mut node: &'a Node) -> Option<Vec<&'a Node>> {
        let mut nodes = vec![node];
        while has_left(node) {
            // Node ids only grow, so this ends.
            let replacement = self.replacement_of(node.id).filter(|replacement| *replacement > node.id)?;
            node = self.observation.nodes.get(&replacement)?;
            nodes.push(node);
        }
        Some(nodes)
    }

    /// Returns `true` if `host` is covered by its newest node, or by the spare that has replaced it. For
    /// example, n5 has replaced n3, and both are desired members. They count as one while n5 is also listed
    /// as a spare. Once it is not, this returns `false` for n3, which then needs a node of its own.
    fn shares_a_spare(&self, host: &HostName) -> bool {
        let Some(nodes) = self.nodes_ever_on(host).first().and_then(|node| self.succession(node)) else {
            return false;
        };
        let mut spares = nodes.iter().skip(1).filter_map(|node| self.hosts.host_of(node));
        spares.all(|spare| self.desired.spares.contains(spare) || !self.desired.members.contains(spare))
    }
}

/// Gives the desired host of `entry` one of the nodes that may count as it, or returns `false`. If A can have
/// only node 5, and B has that but could have node 6, then B moves to 6 and A gets 5. This is one step of a
/// bipartite matching. `tried` keeps it from visiting a node twice.
fn assign<'a>(
    entry: &'a Entry<'a>,
    assigned: &mut BTreeMap<NodeId, &'a Entry<'a>>,
    tried: &mut BTreeSet<NodeId>,
) -> bool {
    for node in &entry.nodes {
        if !tried.insert(*node) {
            continue;
        }

        let is_free_now = match assigned.get(node).copied() {
            // Try to move the host that has this node to another one.
            Some(rival) => assign(rival, assigned, tried),
            None => true,
        };
        if is_free_now {
            assigned.insert(*node, entry);
            return true;
        }
    }
    false
}

/// Returns `true` if the node is marked and empty, whether it is down or still runs.
fn has_left(node: &Node) -> bool {
    node.class == NodeClass::Removed || node.is_drained()
}
