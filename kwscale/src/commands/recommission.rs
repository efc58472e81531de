//! `recommission`: cancels the decommissioning of nodes.

use std::collections::BTreeSet;

use kwdb_scale::{Change, Cluster, Past};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::{HostMap, Node, Observation};
use kwdb_scale_core::request::{Inventory, NodeRef};
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId};

use super::{apply, unfinished};
use crate::advice::{command_in, plan};
use crate::cli::{Global, RecommissionArgs};
use crate::failure::{Exit, Failure};
use crate::open::{journal_dir, open_with};
use crate::ui::Ui;

pub(crate) async fn recommission(ui: &Ui, global: &Global, args: &RecommissionArgs) -> Result<Exit, Failure> {
    let cluster = open_with(global, args.journal.as_deref()).await?;
    // A full or missing disk must not prevent a recommission. It is safe without the lock, because a running
    // operation stops when it sees the recommission.
    if let Err(e) = journal_dir(&cluster, global, args.journal.as_deref()) {
        ui.say(format_args!("warning: {e}; recommissioning without the lock"));
    }
    let observation = cluster.observe().await?;
    let inventory = cluster.inventory();
    let mut named: BTreeSet<NodeId> = BTreeSet::new();
    for name in &args.nodes {
        let node = find(&observation, &inventory, name)?;
        can_come_back(global, &cluster, &observation, node).await?;
        named.insert(node.id);
    }
    let is_marked =
        |id: &NodeId| observation.nodes.get(id).is_some_and(|n| n.decommissioning == Fact::Known(true));
    let (mut ids, clear): (BTreeSet<NodeId>, BTreeSet<NodeId>) = named.iter().copied().partition(is_marked);
    let mut recommissioned = ids.clone();
    for id in &clear {
        ui.say(format_args!("node {} is not marked: nothing to do for it", id.0));
    }
    // Undo the operation that marked the nodes, so that its journal ends and it cannot be resumed.
    let mut undone = Vec::new();
    if let Some(past) = marked_by(ui, &cluster, &named).await {
        let ledger = past.ledger();
        // The operation's nodes: those it marked or, if it stopped before that, those it planned to remove.
        // Removed nodes need not be named.
        let is_there = |id: &NodeId| observation.nodes.get(id).is_some_and(|n| n.class != NodeClass::Removed);
        let mut ours = ledger.marked.clone();
        if ours.is_empty() && !ledger.restorable().is_empty() {
            ours.extend(ledger.plan.leaving.iter().map(|l| l.node));
        }
        ours.retain(is_there);
        if !ours.is_empty() && ours.is_subset(&named) {
            // An undo does not clear a mark that the operation took over, so clear it here.
            let adopted = Vec::from_iter(
                ids.iter().copied().filter(|id| ledger.plan.adopts(*id) && !ledger.stopped.contains(id)),
            );
            if !adopted.is_empty() {
                cluster.recommission(&adopted).await?;
            }
            undone = apply::undo(ui, global, &cluster, &past, args.journal.as_deref()).await?;
            ids.retain(|id| !ours.contains(id));
        } else if !ours.is_disjoint(&named) {
            let others: Vec<NodeId> = ours.difference(&named).copied().collect();
            ui.say(format_args!(
                "warning: the operation that marked it also marked node {}, so that operation is not undone, and cannot continue; name \
                 all its nodes here, or undo it with {}",
                crate::report::ids(&others),
                command_in(global, args.journal.as_deref(), "resume --undo")
            ));
        }
    }
    if !ids.is_empty() {
        cluster.recommission(&ids.iter().copied().collect::<Vec<_>>()).await?;
    }
    // An undo does not recommission nodes that were already told to stop. Find out which those are.
    let mut going = BTreeSet::new();
    if !undone.is_empty() {
        let after = cluster.observe().await?;
        let is_back =
            |id: &NodeId| after.nodes.get(id).is_some_and(|n| n.decommissioning == Fact::Known(false));
        (recommissioned, going) = recommissioned.into_iter().partition(is_back);
    }
    for id in &going {
        ui.say(format_args!("node {} was already told to stop, so it stays marked and leaves", id.0));
    }
    let drained = |id: &&NodeId| observation.nodes.get(*id).is_some_and(|n| n.draining == Fact::Known(true));
    for id in recommissioned.iter().filter(drained) {
        ui.say(format_args!(
            "warning: node {} is drained: it refuses clients, and no other node may leave, until it is restarted with its existing store",
            id.0
        ));
    }
    let list = |ids: &BTreeSet<NodeId>| ids.iter().map(|n| n.0).collect::<Vec<_>>();
    if ui.json() {
        ui.print_json(&serde_json::json!({
            "schema": "kwscale.recommission/v1",
            "recommissioned": list(&recommissioned),
            "not_marked": list(&clear),
            "going": list(&going),
            "undone": undone,
        }))?;
    } else {
        let [talk, result] = texts(&undone, &Vec::from_iter(recommissioned));
        talk.inspect(|text| ui.say(text));
        result.inspect(|text| ui.print(text));
    }
    Ok(if going.is_empty() { Exit::Done } else { Exit::Failed })
}

/// Returns the message about the undo and the list of recommissioned nodes, each if there is one.
fn texts(undone: &[String], recommissioned: &[NodeId]) -> [Option<String>; 2] {
    [
        (!undone.is_empty()).then(|| format!("the stopped operation was undone: {}", undone.join("; "))),
        (!recommissioned.is_empty())
            .then(|| format!("recommissioned: {}", crate::report::ids(recommissioned))),
    ]
}

/// Fails if the node is removed or its state is unknown. A removed node would count as a dead member once
/// recommissioned.
async fn can_come_back(
    global: &Global,
    cluster: &Cluster,
    observation: &Observation,
    node: &Node,
) -> Result<(), Failure> {
    let refuse = |why: String| Err(Failure::new(Exit::Refused, why));
    match (node.class, &node.decommissioning) {
        (NodeClass::Removed, _) => {
            let mut why = format!(
                "{} is removed: it holds nothing and its process is gone; without its mark it would count as a \
                 dead member; cure: let its host join as a new node",
                node.id
            );
            if let Some(host) = HostMap::new(observation, &cluster.inventory()).host_of(node).cloned()
                && let Some(plan) = plan(global, cluster, Change::add([host]), None).await
            {
                why.push_str(&format!(", with {plan}"));
            }
            refuse(why)
        }
        (_, Fact::Unknown(why)) => refuse(format!(
            "whether node {} is marked is unknown: {why}; cure: try again when its liveness can be read",
            node.id.0
        )),
        _ => Ok(()),
    }
}

/// Returns the unfinished operation that marked only `nodes` and can be undone, or else the newest one if that is unfinished.
async fn marked_by(ui: &Ui, cluster: &Cluster, nodes: &BTreeSet<NodeId>) -> Option<Past> {
    let found = match cluster.history().await {
        Ok(history) => match history.newest_unfinished() {
            Ok(newest) => {
                let is_ours = |past: &&Past| {
                    let marked = &past.ledger().marked;
                    !marked.is_empty()
                        && marked.is_subset(nodes)
                        && history.undo_overlaps(past).is_ok_and(|newer| newer.is_empty())
                };
                return history.unfinished().into_iter().find(is_ours).or(newest).cloned();
            }
            Err(damaged) => unfinished::damage(damaged),
        },
        Err(e) => Failure::from(e),
    };
    ui.say(format_args!("warning: the journals cannot be read, so no operation is undone: {found}"));
    None
}

fn find<'a>(observation: &'a Observation, inventory: &Inventory, name: &str) -> Result<&'a Node, Failure> {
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
        keep("recommission", |_| texts(undone, &ledger.plan.change.remove).map(Option::unwrap).join("\n"));
    }
}
