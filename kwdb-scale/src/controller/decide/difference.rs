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
        // An entry is a listed host with the nodes that may stand for it: its own, or their replacements. If
        // entries compete for a node, the host that had a node last gets it.
        hosts.sort_by_cached_key(|host| Reverse(self.nodes_ever_on(host).first().map(|node| node.id)));
        let mut entries = Vec::from_iter(hosts.into_iter().map(|host| self.entry_for(host)));
        entries.extend(self.repeated_entries());

        let mut assigned = BTreeMap::new();
        for entry in &entries {
            assign(entry, &mut assigned, &mut BTreeSet::new());
        }

        let mut missing = self.desired.members.clone();
        missing
            .retain(|host| !assigned.values().any(|entry| entry.host == host) && !self.shares_a_spare(host));

        let present = self.observation.nodes.values().filter(|node| !has_left(node));
        let mut unlisted = BTreeSet::from_iter(present.map(|node| node.id));
        unlisted.retain(|node| !assigned.contains_key(node) && self.host_in_maintenance(*node).is_none());
        Difference { missing, unlisted }
    }

    /// Returns a host with the nodes that can stand for it: each node that it has had or, if that has left,
    /// its latest replacement.
    fn entry_for<'a>(&self, host: &'a HostName) -> Entry<'a> {
        let ever_there = self.nodes_ever_on(host).into_iter();
        Entry { host, nodes: ever_there.filter_map(|node| Some(self.succession(node)?.pop()?.id)).collect() }
    }

    /// Returns an entry for each repetition of a host in the list, which only replacements can fill. A reused
    /// machine can be listed once for itself, and again for the spare that has replaced it earlier.
    fn repeated_entries(&self) -> Vec<Entry<'_>> {
        let mut seen = BTreeSet::new();
        let repeated = self.desired.members.iter().filter(|host| !seen.insert(*host));

        let mut entries = Vec::from_iter(repeated.map(|host| self.entry_for(host)));
        for entry in &mut entries {
            let own = self.nodes_ever_on(entry.host);
            entry.nodes.retain(|node| own.iter().all(|own| own.id != *node));
        }
        entries
    }

    /// Returns the nodes that a host has had, newest first.
    fn nodes_ever_on(&self, host: &HostName) -> Vec<&Node> {
        let mut nodes = [self.hosts.removed_from(host), self.hosts.nodes_on(host)].concat();
        nodes.sort_by_key(|node| Reverse(node.id));
        nodes
    }

    /// Returns a node and its replacements in turn, up to one that has not left. `None` if there is no such
    /// one.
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

    /// Returns `true` if a host and the spare that has replaced it count as one member. They do unless that
    /// spare is now listed as a member only.
    fn shares_a_spare(&self, host: &HostName) -> bool {
        let Some(nodes) = self.nodes_ever_on(host).first().and_then(|node| self.succession(node)) else {
            return false;
        };
        let mut spares = nodes.iter().skip(1).filter_map(|node| self.hosts.host_of(node));
        spares.all(|spare| self.desired.spares.contains(spare) || !self.desired.members.contains(spare))
    }
}

/// Matches an entry of the list with the first of its nodes that is free, or whose current entry can move to
/// another node. Returns `false` if there is none. This is the augmenting step of a bipartite matching, and
/// `tried` keeps it from visiting a node twice.
fn assign<'a>(
    entry: &'a Entry<'a>,
    assigned: &mut BTreeMap<NodeId, &'a Entry<'a>>,
    tried: &mut BTreeSet<NodeId>,
) -> bool {
    for node in &entry.nodes {
        if !tried.insert(*node) {
            continue;
        }

        let rival = assigned.get(node).copied();
        if rival.is_none_or(|rival| assign(rival, assigned, tried)) {
            assigned.insert(*node, entry);
            return true;
        }
    }
    false
}

fn has_left(node: &Node) -> bool {
    node.class == NodeClass::Removed || node.is_drained()
}
