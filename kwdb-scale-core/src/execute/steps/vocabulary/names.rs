//! Display names of nodes.

use crate::journal::Ledger;
use crate::topology::{Address, HostName, NodeId};

pub(in crate::execute) fn host(ledger: &Ledger, node: NodeId) -> Option<&HostName> {
    let joined = ledger.joined.iter().find(|(_, id)| **id == node).map(|(host, _)| host);
    joined.or_else(|| ledger.plan.host_of(node))
}

pub(in crate::execute) fn address(ledger: &Ledger, node: NodeId) -> Option<&Address> {
    if let Some(leaving) = ledger.plan.leaving(node) {
        return Some(&leaving.address);
    }
    let entry = ledger.plan.request.inventory.hosts.get(host(ledger, node)?)?;
    Some(&entry.address)
}

/// Returns a name such as `n5 (node 6)`, or `node 6` if the node's host is unknown.
pub(in crate::execute) fn name(ledger: &Ledger, node: NodeId) -> String {
    host(ledger, node).map_or_else(|| node.to_string(), |host| format!("{host} ({node})"))
}

/// Returns a short name such as `n5`, or `node 6` if the node's host is unknown. Used for a second mention in
/// a sentence.
pub(in crate::execute) fn short_name(ledger: &Ledger, node: NodeId) -> String {
    host(ledger, node).map_or_else(|| node.to_string(), ToString::to_string)
}

/// Returns a list such as `n5 (node 5), n6 (node 6)`.
pub(in crate::execute) fn names<'a>(ledger: &Ledger, nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(|node| name(ledger, *node)).collect::<Vec<_>>().join(", ")
}

/// Returns a list such as `n5, n6`, for a result whose step has named the nodes in full.
pub(in crate::execute) fn short_names(ledger: &Ledger, nodes: &[NodeId]) -> String {
    Vec::from_iter(nodes.iter().map(|node| short_name(ledger, *node))).join(", ")
}

pub(in crate::execute) fn verb<'a>(nodes: &[NodeId], one: &'a str, many: &'a str) -> &'a str {
    if nodes.len() == 1 { one } else { many }
}
