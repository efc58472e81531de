//! `recommission`: cancels the decommissioning of nodes.

use std::collections::BTreeSet;

use kwdb_scale::{Cluster, Cure, Error, Past, check_recommission};
use kwdb_scale_core::execute::Ledger;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::{HostMap, Node, Observation};
use kwdb_scale_core::request::{Inventory, NodeRef};
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId};

use super::{apply, unfinished};
use crate::advice::{command_in, plan};
use crate::cli::{Global, RecommissionArgs};
use crate::failure::{Exit, Failure};
use crate::open::{open_with, prepare_journal_dir};
use crate::ui::Ui;

pub(crate) async fn recommission(ui: &Ui, global: &Global, args: &RecommissionArgs) -> Result<Exit, Failure> {
    let cluster = open_with(global, args.journal.as_deref()).await?;
    // A full or missing disk must not prevent a recommission. It is safe without the lock, because a running
    // operation stops when it sees the recommission.
    if let Err(e) = prepare_journal_dir(&cluster, global, args.journal.as_deref()) {
        ui.say(format_args!("warning: {e}; recommissioning without the lock"));
    }

    let observation = cluster.observe().await?;
    let inventory = cluster.inventory();
    let mut named: BTreeSet<NodeId> = BTreeSet::new();
    for name in &args.nodes {
        let node = find_node(&observation, &inventory, name)?;
        if let Err(refusal) = check_recommission(&observation, &inventory, &[node.id]) {
            return Err(explain_refusal(global, &cluster, refusal).await);
        }
        named.insert(node.id);
    }

    let (marked, unmarked): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
        named.iter().copied().partition(|id| is_marked(&observation, id) == Some(true));
    for id in &unmarked {
        ui.say(format_args!("node {} is not marked: nothing to do for it", id.0));
    }

    // Undo the operation that marked the nodes, so that its journal ends and it cannot be resumed.
    let mut undone = Vec::new();
    let mut left_to_clear = marked.clone();
    let operation = find_operation_to_undo(&cluster, &named).await.unwrap_or_else(|e| {
        ui.say(format_args!("warning: the journals cannot be read, so no operation is undone: {e}"));
        None
    });
    if let Some(past) = operation {
        let its_nodes = nodes_of_operation(past.ledger(), &observation);
        if !its_nodes.is_empty() && its_nodes.is_subset(&named) {
            clear_adopted_marks(&cluster, past.ledger(), &marked).await?;
            undone = apply::undo(ui, global, &cluster, &past, args.journal.as_deref()).await?;
            left_to_clear.retain(|id| !its_nodes.contains(id));
        } else if !its_nodes.is_disjoint(&named) {
            let others: Vec<NodeId> = its_nodes.difference(&named).copied().collect();
            ui.say(format_args!(
                "warning: the operation that marked it also marked node {}, so that operation is not \
                 undone, and cannot continue; name all its nodes here, or undo it with {}",
                crate::report::ids(&others),
                command_in(global, args.journal.as_deref(), "resume --undo")
            ));
        }
    }
    if !left_to_clear.is_empty() {
        cluster.recommission(&Vec::from_iter(left_to_clear)).await?;
    }

    // An undo does not recommission nodes that were already told to stop. Find out which those are.
    let (recommissioned, leaving) = if undone.is_empty() {
        (marked, BTreeSet::new())
    } else {
        let after = cluster.observe().await?;
        marked.into_iter().partition(|id| is_marked(&after, id) == Some(false))
    };

    for id in &leaving {
        ui.say(format_args!("node {} was already told to stop, so it stays marked and leaves", id.0));
    }
    warn_of_drained_nodes(ui, &observation, &recommissioned);
    print_result(ui, &recommissioned, &unmarked, &leaving, &undone)?;
    Ok(if leaving.is_empty() { Exit::Done } else { Exit::Failed })
}

/// Returns whether a node is marked as decommissioning, if that is known.
fn is_marked(observation: &Observation, id: &NodeId) -> Option<bool> {
    observation.nodes.get(id)?.decommissioning.known().copied()
}

/// Returns the nodes that an operation marked or, if it has only changed settings so far, those it planned
/// to remove. Removed nodes are left out, because the user need not name them.
fn nodes_of_operation(ledger: &Ledger, observation: &Observation) -> BTreeSet<NodeId> {
    let mut nodes = ledger.marked.clone();
    if nodes.is_empty() && !ledger.restorable().is_empty() {
        nodes.extend(ledger.plan.leaving.iter().map(|leaving| leaving.node));
    }
    nodes.retain(|id| observation.nodes.get(id).is_some_and(|node| node.class != NodeClass::Removed));
    nodes
}

/// Clears the marks that an operation took over, which its undo does not do.
async fn clear_adopted_marks(
    cluster: &Cluster,
    ledger: &Ledger,
    marked: &BTreeSet<NodeId>,
) -> Result<(), Failure> {
    let adopted: Vec<NodeId> =
        marked.iter().copied().filter(|id| ledger.plan.adopts(*id) && !ledger.stopped.contains(id)).collect();
    if !adopted.is_empty() {
        cluster.recommission(&adopted).await?;
    }
    Ok(())
}

fn warn_of_drained_nodes(ui: &Ui, observation: &Observation, nodes: &BTreeSet<NodeId>) {
    for id in nodes {
        if observation.nodes.get(id).is_some_and(|node| node.draining == Fact::Known(true)) {
            ui.say(format_args!(
                "warning: node {} is drained: it refuses clients, and no other node may leave, until it \
                 is restarted with its existing store",
                id.0
            ));
        }
    }
}

fn print_result(
    ui: &Ui,
    recommissioned: &BTreeSet<NodeId>,
    unmarked: &BTreeSet<NodeId>,
    leaving: &BTreeSet<NodeId>,
    undone: &[String],
) -> Result<(), Failure> {
    let list = |ids: &BTreeSet<NodeId>| ids.iter().map(|n| n.0).collect::<Vec<_>>();
    if ui.json() {
        return ui.print_json(&serde_json::json!({
            "schema": "kwscale.recommission/v1",
            "recommissioned": list(recommissioned),
            "not_marked": list(unmarked),
            "going": list(leaving),
            "undone": undone,
        }));
    }

    let [message, result] = undo_and_result_texts(undone, &Vec::from_iter(recommissioned.iter().copied()));
    if let Some(message) = message {
        ui.say(message);
    }
    if let Some(result) = result {
        ui.print(result);
    }
    Ok(())
}

/// Returns the message about the undo and the list of recommissioned nodes, each if there is one.
fn undo_and_result_texts(undone: &[String], recommissioned: &[NodeId]) -> [Option<String>; 2] {
    [
        (!undone.is_empty()).then(|| format!("the stopped operation was undone: {}", undone.join("; "))),
        (!recommissioned.is_empty())
            .then(|| format!("recommissioned: {}", crate::report::ids(recommissioned))),
    ]
}

/// Adds the command for its cure to a refusal.
async fn explain_refusal(global: &Global, cluster: &Cluster, refusal: Error) -> Failure {
    let cure = refusal.cures().pop();
    let mut failure = Failure::from(refusal);
    if let Some(Cure::Plan(change)) = cure
        && let Some(command) = plan(global, cluster, change, None).await
    {
        failure.message.push_str(&format!("; do that with {command}"));
    }
    failure
}

/// Returns the unfinished operation that marked only `nodes` and can be undone, or else the newest one if
/// that is unfinished.
async fn find_operation_to_undo(
    cluster: &Cluster,
    nodes: &BTreeSet<NodeId>,
) -> Result<Option<Past>, Failure> {
    let history = cluster.history().await?;
    let newest = history.newest_unfinished().map_err(unfinished::damaged_journal_failure)?;

    let undoable = history.unfinished().into_iter().find(|past| {
        let marked = &past.ledger().marked;
        !marked.is_empty()
            && marked.is_subset(nodes)
            && history.undo_overlaps(past).is_ok_and(|newer| newer.is_empty())
    });
    Ok(undoable.or(newest).cloned())
}

fn find_node<'a>(
    observation: &'a Observation,
    inventory: &Inventory,
    name: &str,
) -> Result<&'a Node, Failure> {
    let id = match NodeRef::parse(name) {
        NodeRef::Id(id) => id,
        NodeRef::Host(host) => {
            node_on(observation, inventory, &host).map_err(|why| Failure::new(Exit::Refused, why))?
        }
    };

    observation.nodes.get(&id).ok_or_else(|| {
        let known = crate::report::ids(&Vec::from_iter(observation.nodes.keys().copied()));
        Failure::new(Exit::Refused, format!("no {id} is in the cluster's liveness table; it has {known}"))
    })
}

/// Returns the current node of a host, or else the one that was removed last.
fn node_on(observation: &Observation, inventory: &Inventory, host: &HostName) -> Result<NodeId, String> {
    if !inventory.hosts.contains_key(host) {
        return Err(format!("host '{host}' is not in the configuration; add it or give the node id"));
    }

    let hosts = HostMap::new(observation, inventory);
    match (hosts.nodes_on(host).as_slice(), hosts.removed_from(host).last()) {
        ([node], _) | ([], Some(node)) => Ok(node.id),
        ([], None) => {
            Err(format!("no node of the cluster advertises the address of host {host}; give the node id"))
        }
        _ => Err(format!("several nodes advertise the address of host {host}; give the node id")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::screen::tests::{a_ledger, keep};

    #[test]
    fn recommission_output_matches_snapshots() {
        let ledger = a_ledger("memory/journal-undone.jsonl", usize::MAX);
        let Some(kwdb_scale_core::execute::End::Undone(undone)) = &ledger.ended else {
            panic!("{:?}", ledger.ended)
        };
        keep("recommission", |_| {
            undo_and_result_texts(undone, &ledger.plan.change.remove).map(Option::unwrap).join("\n")
        });
    }
}
