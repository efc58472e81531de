//! Finds the nodes that the journals have stopped, or given up as gone.

use kwdb_scale_core::execute::Ledger;
use kwdb_scale_core::plan::{Leaving, Step};
use kwdb_scale_core::topology::{Address, NodeClass, NodeId};

use crate::history::{History, Past};

/// Returns them in the order of their ids. An address that a newer node has taken is left out, because a quorum
/// may need that node.
pub(super) fn nodes(history: &History) -> Vec<&Leaving> {
    let mut found = Vec::new();
    for past in history.operations() {
        for leaving in
            past.ledger().plan.leaving.iter().filter(|leaving| has_given_up(past.ledger(), leaving.node))
        {
            let is_outdated =
                |other: &Past| has_successor(leaving, past, other) || has_returned(leaving, past, other);
            if !history.operations().any(is_outdated) {
                found.push(leaving);
            }
        }
    }
    found.sort_by_key(|leaving| leaving.node);
    found
}

/// A node that is only marked, or was left drained, may be needed.
fn has_given_up(ledger: &Ledger, node: NodeId) -> bool {
    let mut finished_steps = ledger.plan.steps.iter().take(ledger.cursor);
    finished_steps.any(|step| *step == Step::Stop { node })
        || ledger.ended_there.contains(&node)
        || ledger.given_up_as_gone().contains(&node)
}

fn has_successor(old: &Leaving, removal: &Past, other: &Past) -> bool {
    let ledger = other.ledger();
    let came_after_old = other.id() > removal.id() || ledger.plan.fingerprint.nodes.contains_key(&old.node);

    // A node is started only on an empty store, so the old one is no longer there.
    let has_replaced = came_after_old && ledger.started_addresses().any(|address| *address == old.address);

    has_replaced || nodes_at(&old.address, ledger).any(|(id, _)| id > old.node)
}

/// A recommission has no journal, but the next plan shows it. A plan that was not admitted may be stale.
fn has_returned(old: &Leaving, removal: &Past, other: &Past) -> bool {
    let is_member = |(id, class)| id == old.node && matches!(class, NodeClass::Member | NodeClass::Dead);
    other.ledger().admitted
        && other.began() > removal.last_record()
        && nodes_at(&old.address, other.ledger()).any(is_member)
}

/// Goes by the cluster as it was when the operation was planned.
fn nodes_at(address: &Address, ledger: &Ledger) -> impl Iterator<Item = (NodeId, NodeClass)> {
    let nodes = ledger.plan.fingerprint.nodes.iter();
    let there = nodes.filter(move |(_, node)| {
        node.address.known().is_some_and(|own| Address::new(own.as_str()) == *address)
    });
    there.map(|(id, node)| (*id, node.class))
}
