//! Marking nodes, and waiting until they are empty.
//!
//! Empty is zero by the meta scan through two gateways that stay, in several samples spaced by the server's clock,
//! while the bit is set. Where the port has a status, each sample wants that too to say zero through both. The node's own
//! gauges are never asked.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::super::event::{Look, Progress};
use super::super::nudge::{LISTED, Moving};
use super::super::state::{State, scan_pause};
use super::names::{name, names, verb};
use super::stall;
use super::verdict::{self, Ctx, Verdict};
use super::view::{Bit, ask, bit, health_queries, not_there, seen, unfit};
use crate::fact::Fact;
use crate::journal::{Act, ActResult, StopReason};
use crate::plan::Plan;
use crate::rows::{Query, RangeRow};
use crate::time::later;
use crate::topology::{NodeClass, NodeId, StoreId};

pub(super) fn pinned(plan: &Plan, nodes: &[NodeId]) -> BTreeSet<StoreId> {
    nodes.iter().filter_map(|n| plan.leaving(*n)).flat_map(|l| l.stores.iter().copied()).collect()
}

pub(super) fn look_mark(state: &State, at: Timestamp) -> Look {
    let first = if state.scratch.want_health {
        health_queries().to_vec()
    } else {
        vec![Query::Liveness, Query::Nodes, Query::Stores]
    };
    ask(state, at, &first, &[Query::Liveness])
}

pub(super) fn judge_mark(ctx: &mut Ctx<'_>, nodes: &[NodeId]) -> Verdict {
    let needed = ctx.state.views_needed();
    let bits: Vec<Bit> = nodes.iter().map(|n| bit(ctx.looked, *n, needed)).collect();
    let names = names(&ctx.state.ledger, nodes);
    let ours = nodes.iter().any(|n| ctx.state.ledger.marked.contains(n));
    if bits.iter().all(|b| *b == Bit::Set) && ours {
        return Verdict::Done(format!(
            "{names} {} marked, seen through {needed} members",
            verb(nodes, "is", "are")
        ));
    }
    if bits.contains(&Bit::Unclear) {
        return Verdict::Wait(format!("{needed} members to agree on which nodes are marked"));
    }
    if matches!(ctx.state.ledger.last, Some((Act::Mark { .. }, ActResult::Done(_) | ActResult::Counted(_)))) {
        // That takes a moment, in which nothing else need be read.
        ctx.state.scratch.want_health = false;
        return Verdict::Wait(format!("{needed} members to see the mark of {names}"));
    }
    if let Some(why) = changed_identity(ctx, nodes) {
        return Verdict::stop(StopReason::GateClosed, why);
    }
    if !ctx.state.scratch.want_health {
        ctx.state.scratch.want_health = true;
        return Verdict::Again;
    }
    // A partly done mark is finished, not refused: the nodes that are marked already are ours.
    let leaving: BTreeSet<NodeId> = if ours { nodes.iter().copied().collect() } else { BTreeSet::new() };
    let counted = ctx.obs.counted_members();
    let why = unfit(ctx, &leaving, counted);
    if !why.is_empty() {
        return verdict::gate(ctx, why);
    }
    verdict::attempt(ctx, Act::Mark { nodes: nodes.to_vec() }, &format!("marking {names}"))
}

/// A leaving node that is not the one of the plan any more. `None` when all are, or when it cannot be told yet
/// (the gate then waits).
pub(super) fn changed_identity(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Option<String> {
    for id in nodes {
        let pinned = ctx.state.ledger.plan.leaving(*id)?;
        let node = ctx.obs.nodes.get(id)?;
        let name = name(&ctx.state.ledger, *id);
        if let Some(address) = node.address.known().filter(|a| **a != pinned.address) {
            return Some(format!(
                "{name} is at {address} now, and was at {} when the plan was made",
                pinned.address
            ));
        }
        let stores: BTreeSet<StoreId> = node.stores.keys().copied().collect();
        if !stores.is_empty() && stores != pinned.stores {
            return Some(format!("{name} has other stores than when the plan was made"));
        }
    }
    None
}

pub(super) fn look_empty(state: &State, at: Timestamp, nodes: &[NodeId]) -> Look {
    let stores: Vec<StoreId> = pinned(&state.ledger.plan, nodes).into_iter().collect();
    let mut first = vec![Query::Liveness, Query::Nodes];
    let mut further = vec![Query::Liveness];
    let leases = Query::LeasesOn { stores: stores.clone(), limit: LISTED };
    if state.scratch.drain.scan_due(at) {
        if state.scratch.want_leftovers {
            first.push(Query::RangesOn { stores: stores.clone(), limit: LISTED });
        }
        first.push(Query::ReplicaCounts(stores.clone()));
        if state.scratch.want_health {
            further.push(Query::ReplicaCounts(stores));
        }
    }
    let mut look = ask(state, at, &first, &further);
    if state.scratch.drain.scan_due(at) && state.scratch.want_health {
        let gateways = state.gateways(at).into_iter().cloned();
        look.statuses = gateways.map(|via| (via, nodes.to_vec())).collect();
    }
    // While ranges give up replicas, only those are sent to their queues.
    if let Some(via) = state.gateways(at).first().filter(|_| !state.scratch.guard.is_urgent()) {
        state.scratch.nudges.ask(at, via, leases, &mut look);
    }
    look
}

pub(super) fn judge_empty(ctx: &mut Ctx<'_>, nodes: &[NodeId]) -> Verdict {
    let plan = ctx.plan();
    let needed = ctx.state.views_needed();
    for id in nodes {
        match bit(ctx.looked, *id, needed) {
            Bit::Set => {}
            Bit::Clear => return recommissioned(ctx, *id),
            Bit::Unclear => {
                ctx.state.scratch.samples.reset();
                let name = name(&ctx.state.ledger, *id);
                let what = format!("{needed} members to say that {name} is still marked");
                return verdict::patience(ctx, what);
            }
        }
    }
    note_events(ctx, nodes);
    let stores = pinned(&plan, nodes);
    let views = seen(ctx.looked);
    let counts: Vec<(u64, Timestamp)> = views.iter().filter_map(|v| v.count(&stores)).collect();
    let asked = ctx.looked.replies.iter().any(|r| matches!(r.query, Query::ReplicaCounts(_)));
    if asked {
        let pause = scan_pause(ctx.state);
        ctx.state.scratch.drain.scanned(ctx.at, pause);
    }
    let counted = counts.first().copied();
    let scratch = &mut ctx.state.scratch;
    let drain = Moving {
        pace: plan.request.options.pace,
        left: counted.map_or(scratch.drain.left(), |(left, _)| left),
        watch: &scratch.drain,
        leaving: nodes,
        pause: plan.policy.poll,
    };
    let is_urgent = scratch.guard.is_urgent();
    let tell = (!is_urgent).then(|| scratch.nudges.judge(ctx.at, &drain, ctx.looked, ctx.obs));
    if let Some(text) = tell.flatten() {
        ctx.note(text);
    }
    let names = names(&ctx.state.ledger, nodes);
    let Some((left, server_time)) = counted else {
        if asked {
            ctx.state.scratch.samples.reset();
            return verdict::patience(ctx, format!("a member to count the replicas on {names}"));
        }
        if goes_on(ctx) {
            return Verdict::Again;
        }
        return Verdict::Wait("replicas to move".into());
    };
    let objection = objection(ctx, nodes);
    if objection.is_none() || left > 0 {
        ctx.state.scratch.gate_since = None;
    }
    count(ctx, nodes, left);
    if left > 0 || counts.iter().any(|(n, _)| *n > 0) {
        ctx.state.scratch.samples.reset();
        ctx.state.scratch.want_health = false;
        return moving(ctx, left, nodes);
    }
    ctx.state.scratch.want_leftovers = false;
    if counts.len() < needed {
        // Zero by one member: from now on ask them both.
        let first_zero = !ctx.state.scratch.want_health;
        ctx.state.scratch.want_health = true;
        if !first_zero {
            ctx.state.scratch.samples.reset();
        }
        wake_for_count(ctx, ctx.at);
        return Verdict::Wait(format!("{needed} members to count the replicas on {names}"));
    }
    if let Some(waiting) = objection {
        ctx.state.scratch.samples.reset();
        return verdict::patience(ctx, waiting);
    }
    let (samples, spacing) = (plan.policy.samples.max(1), plan.policy.sample_spacing);
    let agreeing = ctx.state.scratch.samples.add(server_time, spacing);
    if agreeing >= samples {
        let asked = ctx.state.scratch.nudges.summary();
        return Verdict::Done(format!(
            "{names} {} no data: {needed} members counted no replica {agreeing} times{asked}",
            verb(nodes, "holds", "hold")
        ));
    }
    wake_for_sample(ctx, server_time);
    Verdict::Wait(sampling(samples, agreeing))
}

/// Takes a count of the replicas on `nodes` in, and tells it when it has changed.
pub(super) fn count(ctx: &mut Ctx<'_>, nodes: &[NodeId], left: u64) {
    // After a resume the first count is not the whole.
    let held = nodes.iter().filter_map(|node| ctx.state.ledger.held.get(node));
    let held = held.fold(0_u64, |sum, count| sum.saturating_add(*count));
    let drain = &mut ctx.state.scratch.drain;
    let has_changed = drain.left() != left;
    drain.counted(ctx.at, left);
    if has_changed {
        let (per_minute, eta) = drain.pace();
        ctx.notify.push(Progress::Replicas { left, of: drain.of().max(held), per_minute, eta });
    }
}

pub(super) fn sampling(samples: u32, agreeing: u32) -> String {
    format!("{samples} counts of zero replicas ({agreeing} so far)")
}

/// Looks again as soon as replicas may be counted, at `due` or later.
fn wake_for_count(ctx: &mut Ctx<'_>, due: Timestamp) {
    let next = ctx.state.scratch.drain.next_scan().unwrap_or(ctx.at);
    ctx.wake(due.max(next));
}

/// Looks again when the next sample counts.
pub(super) fn wake_for_sample(ctx: &mut Ctx<'_>, server_time: Timestamp) {
    let due = ctx.state.scratch.samples.next_in(server_time, ctx.state.policy().sample_spacing);
    wake_for_count(ctx, later(ctx.at, due));
}

/// What is waited for while the server's own status does not say that the nodes are marked and empty, through every member
/// that was asked. `None` too where the port has no status.
pub(super) fn objection(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Option<String> {
    ctx.looked.statuses.iter().find_map(|(gateway, said)| {
        let said = match said {
            Ok(None) => return None,
            Ok(Some(said)) => said,
            Err(why) => return Some(format!("{gateway} to tell the server's own count of replicas ({why})")),
        };
        nodes.iter().find_map(|node| match said.iter().find(|s| s.node == *node) {
            Some(status) if status.decommissioning && status.replicas == 0 => None,
            Some(status) if status.decommissioning => Some(format!(
                "the server's own count of replicas on {}, {} through {gateway}, to be zero too",
                name(&ctx.state.ledger, *node),
                status.replicas
            )),
            _ => Some(format!("{gateway} to say that {} is still marked", name(&ctx.state.ledger, *node))),
        })
    })
}

/// Whether there are ranges to ask for at once, and time for it: the deadline is looked at only between waits.
fn goes_on(ctx: &Ctx<'_>) -> bool {
    let until = ctx.entered().checked_add(ctx.state.policy().empty_deadline);
    ctx.state.scratch.nudges.has_work(ctx.at) && until.is_ok_and(|until| ctx.at < until)
}

/// Replicas are left: fine while they move; a stall is explained and stops the operation.
fn moving(ctx: &mut Ctx<'_>, left: u64, nodes: &[NodeId]) -> Verdict {
    let listed = seen(ctx.looked).iter().find_map(|v| v.leftovers().map(<[RangeRow]>::to_vec));
    if let Some(ranges) = &listed {
        ctx.state.scratch.drain.copying(ctx.at, ranges);
    }
    let wants_list = stall::wants_list(ctx.state, ctx.at);
    let was_wanted = std::mem::replace(&mut ctx.state.scratch.want_leftovers, wants_list);
    let is_stalled = ctx.state.scratch.drain.idle(ctx.at) >= ctx.state.policy().stall_after;
    if !is_stalled || listed.is_none() && !was_wanted {
        if goes_on(ctx) {
            return Verdict::Again;
        }
        return Verdict::Wait(stall::waiting(ctx, left, "move"));
    }
    let ranges = listed.unwrap_or_else(|| {
        ctx.note("the ranges that are left could not be listed");
        Vec::new()
    });
    stall::stalled(ctx, left, nodes, &ranges, "moved")
}

pub(super) fn recommissioned(ctx: &Ctx<'_>, node: NodeId) -> Verdict {
    Verdict::stop_with(
        StopReason::Recommissioned,
        format!("{} was recommissioned by someone else while it was leaving", name(&ctx.state.ledger, node)),
        vec!["the mark that this operation had set is cleared".to_owned()],
        vec!["ask who did it; then make a new plan, or leave the node in".to_owned()],
    )
}

/// Tells of what happens to nodes meanwhile; none of it ends the wait.
fn note_events(ctx: &mut Ctx<'_>, nodes: &[NodeId]) {
    let plan = ctx.plan();
    let mut notes = Vec::new();
    for node in ctx.obs.nodes.values() {
        let name = name(&ctx.state.ledger, node.id);
        if nodes.contains(&node.id) {
            if node.is_available == Fact::Known(false) {
                notes.push(format!("{name}, which leaves, is down; KWDB moves its replicas all the same"));
            }
            let was = plan.leaving(node.id).map(|l| l.started_at);
            if let (Some(now), Some(was)) = (node.started_at.known(), was)
                && *now != was
            {
                notes.push(format!("{name}, which leaves, was started again at {now}"));
            }
        } else if node.class == NodeClass::Dead && plan.fingerprint.nodes.contains_key(&node.id) {
            notes.push(format!("{name} is down"));
        }
    }
    for note in notes {
        ctx.note(note);
    }
}

pub(super) fn look_drain(state: &State, at: Timestamp, node: NodeId) -> Look {
    let count = Query::ReplicaCounts(pinned(&state.ledger.plan, &[node]).into_iter().collect());
    ask(state, at, &[Query::Liveness, Query::Nodes, count.clone(), Query::Streams], &[Query::Liveness, count])
}

/// A drain cannot be undone, so the node must still be ours and empty, and at its address.
pub(super) fn judge_drain(ctx: &mut Ctx<'_>, node: NodeId) -> Verdict {
    let name = name(&ctx.state.ledger, node);
    let needed = ctx.state.views_needed();
    match bit(ctx.looked, node, needed) {
        Bit::Set => {}
        Bit::Clear => return recommissioned(ctx, node),
        Bit::Unclear => {
            return Verdict::Wait(format!("{needed} members to say that {name} is still marked"));
        }
    }
    let stores = pinned(&ctx.plan(), &[node]);
    let views = seen(ctx.looked);
    let counts: Vec<u64> = views.iter().filter_map(|v| v.count(&stores)).map(|(n, _)| n).collect();
    if let Some(left) = counts.iter().copied().find(|n| *n > 0) {
        return refilled(ctx, node, left, "drained");
    }
    let rows: Vec<_> = views.iter().filter_map(|v| v.row(node)).collect();
    if rows.iter().filter(|(row, now)| row.expiration.is_some_and(|e| e <= *now)).count() >= needed {
        return Verdict::Done(format!("{name} is down already"));
    }
    if rows.iter().all(|(row, _)| row.draining == Some(true)) {
        return Verdict::Done(format!("{name} is drained"));
    }
    if counts.len() < needed {
        return Verdict::Wait(format!("{needed} members to count the replicas on {name}"));
    }
    if matches!(ctx.state.ledger.last, Some((Act::Drain { .. }, ActResult::Done(_)))) {
        return Verdict::Wait(format!("{needed} members to see that {name} is drained"));
    }
    if let Some(why) = not_there(ctx, node) {
        return verdict::gate(ctx, vec![why]);
    }
    if let Some(verdict) = super::streams::closed_gate(ctx) {
        return verdict;
    }
    verdict::attempt(ctx, Act::Drain { node }, &format!("draining {name}"))
}

/// An emptied node holds replicas again.
pub(super) fn refilled(ctx: &Ctx<'_>, node: NodeId, left: u64, not: &str) -> Verdict {
    Verdict::stop_with(
        StopReason::GateClosed,
        format!("{} holds {left} replicas again; it was not {not}", name(&ctx.state.ledger, node)),
        Vec::new(),
        verdict::next_moves(ctx.state),
    )
}
