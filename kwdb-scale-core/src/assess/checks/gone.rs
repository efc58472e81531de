//! Checks on dead nodes whose machines will not come back.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::subjects::name;
use super::{Problem, some};
use crate::assess::{Context, Remedy, Retry};
use crate::fact::Fact;
use crate::gone::{is_down, seen_alive, unaware};
use crate::observation::Node;
use crate::policy::{MIN_MEMBERS, SYNC_PERIOD, TIME_UNTIL_DEAD};
use crate::topology::{NodeClass, NodeId, ids};

/// Dead nodes, and those that leave because their machines are gone: they are removed together.
fn dead(cx: &Context<'_>) -> Vec<NodeId> {
    let is_marked = |n: &Node| cx.is_gone() && n.class == NodeClass::Leaving && is_down(cx.obs, n);
    cx.obs.nodes.values().filter(|n| n.class == NodeClass::Dead || is_marked(n)).map(|n| n.id).collect()
}

/// Returns the remedies for a member that is down.
pub(super) fn remedies(cx: &Context<'_>) -> Vec<Remedy> {
    // A range without a quorum needs the data of the dead nodes.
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
        // No live node may leave while a member is down.
        false => cx.obs.of_class(NodeClass::Dead).next().is_none().then_some(Remedy::Replace),
    }
}

/// The way out where the machines of dead nodes do not come back: a change that says so.
pub(super) fn replace(cx: &Context<'_>) -> String {
    way_out(cx, false)
}

/// The same, and a removal where enough members would remain.
pub(super) fn ways_out(cx: &Context<'_>) -> String {
    way_out(cx, cx.obs.of_class(NodeClass::Member).count() >= MIN_MEMBERS)
}

fn way_out(cx: &Context<'_>, may_shrink: bool) -> String {
    let dead = dead(cx);
    let (by, it, gone) = match dead.len() > 1 {
        true => ("new hosts", "them", "their machines are gone"),
        false => ("a new host", "it", "its machine is gone"),
    };
    let or = if may_shrink { format!(", or scale {it} in,") } else { String::new() };
    format!("replace {} by {by}{or} and state that {gone}", ids(&dead))
}

/// Why a node that is said to be gone is not.
pub(super) fn down(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.is_gone() {
        return Vec::new();
    }
    let alive = seen_alive(cx.obs, &cx.change.remove);
    cx.leaving
        .iter()
        .filter_map(|node| {
            let by = alive.iter().filter(|(id, _)| *id == node.id);
            let mut lines: Vec<String> = by.map(|(_, gateway)| format!("alive by {gateway}")).collect();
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
                Problem::new(format!("{} is said to be gone, and runs", name(node)))
                    .evidence(lines)
                    .cure("if it died just now, ask again in 15 s; if it runs, do not state that it is gone")
                    .retry(Retry::WhenFactChanges(format!("liveness of {}", node.id))),
            )
        })
        .collect()
}

/// What the node's host shows of its process. A host that cannot be looked at shows nothing: the caller's word counts then.
fn process(cx: &Context<'_>, node: &Node) -> Vec<String> {
    let Some(host) = cx.hosts.host_of(node) else { return Vec::new() };
    let taken = cx.obs.nodes.values().any(|other| {
        other.id != node.id
            && other.class == NodeClass::Member
            && other.address.known() == node.address.known()
    });
    // Another machine has the address, or is to get it.
    if taken || cx.change.add.contains(host) {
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

/// Members that stay and did not answer.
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
        Problem::new(format!("members that did not say which nodes they see alive: {}", silent.len()))
            .evidence(some(silent, cx.policy.list_ranges))
            .cure("make them reachable by SQL, so that each can say whether it sees a dead node alive"),
    ]
}

/// When the repair begins on members that do not know the dead stores.
pub(super) fn known(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.is_gone() || cx.leaving.is_empty() {
        return Vec::new();
    }
    let waits = match cx.change.add.is_empty() {
        true => "nothing is marked before that",
        false => "ranges whose lease it holds are repaired from then on",
    };
    let late = |(node, until): (NodeId, Fact<Timestamp>)| {
        match until {
        Fact::Known(until) => Problem::new(format!(
            "{node} started after the death, or less than a minute before it, and takes the dead stores for dead only from {} on: \
             {waits}",
            until.strftime("%Y-%m-%d %H:%M:%SZ")
        ))
        .evidence([format!("that is {TIME_UNTIL_DEAD} after its start")]),
        Fact::Unknown(why) => Problem::unknown(&format!("when {node} takes the dead stores for dead"), &why),
    }
    };
    unaware(cx.obs, &cx.change.remove).into_iter().map(late).collect()
}

/// Rows that were acknowledged before another replica had them.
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
        .cure("keep those disks, and never wipe them before the rows are known to be there or given up"),
    ]
}
