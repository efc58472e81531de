//! Checks on dead nodes whose machines will not come back.

use std::collections::{BTreeMap, BTreeSet};

use super::subjects::name;
use super::{Problem, some};
use crate::assess::{Context, Remedy, Retry};
use crate::fact::Fact;
use crate::gone::{is_down, seen_alive, unaware};
use crate::observation::Node;
use crate::policy::{MIN_MEMBERS, SYNC_PERIOD, TIME_UNTIL_DEAD};
use crate::topology::{NodeClass, NodeId, ids};

/// Returns the dead nodes, including those that are already marked if the request removes lost machines or
/// takes over their mark. They must be removed together.
fn dead(cx: &Context<'_>) -> Vec<NodeId> {
    let is_marked =
        |n: &Node| (cx.is_gone() || cx.adopts(n)) && n.class == NodeClass::Leaving && is_down(cx.obs, n);
    cx.obs.nodes.values().filter(|n| n.class == NodeClass::Dead || is_marked(n)).map(|n| n.id).collect()
}

/// Returns the remedies for a member that is down.
pub(super) fn remedies(cx: &Context<'_>) -> Vec<Remedy> {
    // Do not suggest removal: a range without a quorum needs the data of the dead nodes.
    if cx.single_replica() || !cx.health.known().is_some_and(|health| health.unavailable.is_empty()) {
        return Vec::new();
    }
    let remove =
        (cx.obs.of_class(NodeClass::Member).count() >= MIN_MEMBERS).then(|| Remedy::RemoveDead(dead(cx)));
    [Remedy::ReplaceDead(dead(cx))].into_iter().chain(remove).collect()
}

/// Returns the remedy for a change that leaves too few members.
pub(super) fn too_few(cx: &Context<'_>) -> Option<Remedy> {
    match cx.is_gone() {
        true => Some(Remedy::ReplaceDead(dead(cx))),
        false if cx.request.operation.takes_over() => {
            Some(cx.adopted_and_up()).filter(|live| !live.is_empty()).map(Remedy::Recommission)
        }
        // No live node may leave while a member is down.
        false => cx.obs.of_class(NodeClass::Dead).next().is_none().then_some(Remedy::Replace),
    }
}

/// Returns the cure for dead nodes whose machines are lost: replace them, and state that they are gone.
pub(super) fn replace(cx: &Context<'_>) -> String {
    cure_for_dead(cx, false)
}

/// Like [`replace`], but also offers a scale-in if enough members would remain.
pub(super) fn replace_or_remove(cx: &Context<'_>) -> String {
    cure_for_dead(cx, cx.obs.of_class(NodeClass::Member).count() >= MIN_MEMBERS)
}

fn cure_for_dead(cx: &Context<'_>, may_shrink: bool) -> String {
    let dead = dead(cx);
    let (by, it, gone) = match dead.len() > 1 {
        true => ("new hosts", "them", "their machines are gone"),
        false => ("a new host", "it", "its machine is gone"),
    };
    let or = if may_shrink { format!(", or scale {it} in,") } else { String::new() };
    format!("replace {} with {by}{or} and state that {gone}", ids(&dead))
}

/// Finds nodes that the caller declared gone, but that are still running or not known to be down.
pub(super) fn down(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.is_gone() {
        return Vec::new();
    }
    let alive = seen_alive(cx.obs, &cx.change.remove);
    cx.leaving
        .iter()
        .filter_map(|node| {
            let by = alive.iter().filter(|(id, _)| *id == node.id);
            let mut lines: Vec<String> =
                by.map(|(_, gateway)| format!("alive according to {gateway}")).collect();
            lines.extend(process(cx, node));
            if lines.is_empty() && is_down(cx.obs, node) {
                return None;
            }
            if lines.is_empty() {
                let why = node.expiration.why_unknown().unwrap_or("the server's time is unknown");
                return Some(
                    Problem::unknown(&format!("whether {} is down", name(node)), why).after_secs(10),
                );
            }
            Some(
                Problem::new(format!(
                    "{} is still running, although its machine is stated to be gone",
                    name(node)
                ))
                .evidence(lines)
                .cure(
                    "if it has just died, try again in 15 s; if it is running, do not state that it is gone",
                )
                .retry(Retry::WhenFactChanges(format!("liveness of {}", node.id))),
            )
        })
        .collect()
}

/// Returns evidence from the node's host that its process still runs. Empty if the host could not be
/// inspected, in which case the caller's statement is trusted.
fn process(cx: &Context<'_>, node: &Node) -> Vec<String> {
    let Some(host) = cx.hosts.host_of(node) else { return Vec::new() };
    // The host is a new machine that takes over the dead node's address.
    if cx.change.add.contains(host) {
        return Vec::new();
    }
    let Some(facts) = cx.obs.hosts.get(host).and_then(Fact::known) else { return Vec::new() };
    let listening = facts.listening.known().into_iter().flatten();
    let mut lines: Vec<String> =
        listening.map(|address| format!("host {host}: something listens at {address}")).collect();
    let processes = facts.machine.as_deref().and_then(|m| m.processes.known());
    let own = processes.into_iter().flatten().filter(|p| p.stores.iter().any(|s| facts.has_store(s)));
    lines.extend(own.map(|p| format!("host {host}: process {} has its store", p.pid)));
    lines
}

/// Finds remaining members that did not answer the liveness query.
pub(super) fn unheard(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.is_gone() {
        return Vec::new();
    }
    let views = cx.obs.other_views.iter().filter(|v| v.liveness.known().is_some());
    let heard: BTreeSet<NodeId> =
        views.filter_map(|v| v.node.known()).chain(cx.obs.gateway_node.known()).copied().collect();
    let silent: Vec<String> = cx.staying.iter().filter(|n| !heard.contains(&n.id)).map(|n| name(n)).collect();
    if silent.is_empty() {
        return Vec::new();
    }
    vec![
        Problem::new(format!("members that did not report which nodes are alive: {}", silent.len()))
            .evidence(some(silent, cx.policy.list_ranges))
            .cure("make them reachable by SQL, so that each can confirm that the dead nodes are down"),
    ]
}

/// Reports the members that do not know the dead nodes' stores, and the time until which that delays the
/// repair.
pub(super) fn known(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.is_gone() || cx.leaving.is_empty() {
        return Vec::new();
    }
    let waits = match cx.change.add.is_empty() {
        true => "nothing is marked before that",
        false => "ranges with a lease there may have to wait for that",
    };
    let (mut late, mut found) = (BTreeMap::new(), Vec::new());
    for (node, until) in unaware(cx.obs, &cx.change.remove) {
        match until {
            Fact::Known(until) => drop(late.insert(node, until)),
            Fact::Unknown(why) => {
                found.push(Problem::unknown(&format!("when {node} counts the lost stores as dead"), &why))
            }
        }
    }
    found.extend(late.values().max().map(|until| {
        let (nodes, until) = (ids(&Vec::from_iter(late.keys().copied())), until.strftime("%Y-%m-%d %H:%M:%SZ"));
        Problem::new(format!("{nodes} may not count the lost stores as dead until {until}: {waits}")).evidence([format!(
            "a member that started after a failure, or less than a minute before it, waits for {TIME_UNTIL_DEAD} after its start"
        )])
    }));
    found
}

/// Warns that the dead nodes may hold the only copy of time-series rows, which KWDB acknowledged before
/// replicating them.
pub(super) fn last_copy(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.is_gone() || cx.leaving.is_empty() {
        return Vec::new();
    }
    let Fact::Known(Some(period)) = cx.obs.sync_period() else { return Vec::new() };
    vec![
        Problem::new(format!(
            "{SYNC_PERIOD} is {period}: the disks of the dead nodes may hold the only copy of time-series rows that were \
             acknowledged just before they died"
        ))
        .cure("keep those disks until you have found the rows in the cluster, or given them up"),
    ]
}
