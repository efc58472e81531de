//! Keeps every quorum while a mark lowers the number of replicas that ranges need.
//!
//! A range that gives up replicas must not do so while a remaining member is down or draining: KWDB removes only replicas that
//! it holds for live (`RemoveTarget`, allocator.go), so that the one that is down would stay and live ones would go.
//! Therefore:
//!
//! 1. As soon as all remaining members show the mark, these ranges are sent to their replicate queues. No data is
//!    copied. Time-series ranges are left to KWDB's scanner, which takes up to 20 minutes.
//! 2. Until none is left they are counted at every look. Then each remaining member must renew its liveness record once more,
//!    which proves that it was up all the time.
//! 3. If one is down or draining meanwhile, the mark of the live leaving nodes is taken back, the ranges are sent to their
//!    queues to grow again, and the mark is set anew when the cluster is fit for it.
//!
//! Ranges that keep their size are no concern of this: KWDB swaps their replicas one for one.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use super::super::event::Look;
use super::super::moves::urgent::Wanted;
use super::super::state::{State, scan_pause};
use super::super::work::{Emptying, Guard, Work};
use super::names::{name, names, verb};
use super::verdict::{self, Ctx, Verdict};
use super::view::{Bit, ask, bit, health_queries, remaining, unfit};
use super::{leave, rivals};
use crate::fact::Fact;
use crate::health::range_health;
use crate::journal::{Act, ActResult, StopReason};
use crate::observation::Node;
use crate::plan::Step;
use crate::rows::{Query, RangeRow};
use crate::shrinking::{Shrinking, shrinking_from, time_to_shrink};
use crate::time::later;
use crate::topology::{NodeId, RangeId};

/// Ranges that servers can be asked to look at have given up their replicas by then.
const YOUNG: SignedDuration = SignedDuration::from_mins(1);

/// `true` while the operation must not be left alone: a mark is set, and ranges may still give up replicas.
pub(in super::super) fn is_needed(state: &State) -> bool {
    match (state.step_at_hand(), &state.work) {
        (_, Work::Suspend | Work::Continue { .. } | Work::Recheck { .. }) => false,
        (Some(Step::Mark { .. }), _) => {
            let marked = matches!(
                &state.ledger.last,
                Some((Act::Mark { .. }, ActResult::Done(_) | ActResult::Counted(_)))
            );
            marked || state.ledger.begun.iter().any(Act::marks)
        }
        (_, Work::Empty(work)) if !state.ledger.withdrawn.is_empty() => !work.guard.is_withdrawn,
        (_, Work::Empty(work)) => !work.guard.is_over,
        // An undo has yet to recommission the nodes.
        (Some(Step::AwaitEmpty { .. }), _) => true,
        _ => false,
    }
}

pub(super) fn look(state: &State, work: &Emptying, at: Timestamp, nodes: &[NodeId]) -> Look {
    let guard = &work.guard;
    let withdrawn = !state.ledger.withdrawn.is_empty();
    let mut look = match withdrawn {
        true => ask(state, at, &health_queries(), &[Query::Liveness]),
        false => leave::look_empty(state, work, at, nodes),
    };
    if guard.is_over && !withdrawn {
        return look;
    }
    let gateways = state.gateways(at);
    let Some(first) = gateways.first() else { return look };
    if !withdrawn && guard.next_count.is_none_or(|next| next <= at) {
        for query in [Query::Stores, Query::Ranges, Query::Zones] {
            look.add(&first.sql_address, query);
        }
    }
    // Every member that stays must show the mark: each counts by what it has heard itself.
    for gateway in state.rested_gateways(at) {
        if !gateways.contains(&gateway) {
            look.asks.push((gateway.sql_address.clone(), Query::Liveness));
        }
    }
    guard.urgent.ask(first, &mut look);
    look
}

pub(super) fn judge(ctx: &mut Ctx<'_>, work: &mut Emptying, nodes: &[NodeId]) -> Verdict {
    if matches!(&ctx.state.ledger.last, Some((_, result)) if !matches!(result, ActResult::Failed { .. })) {
        // The next act of this step has its own tries.
        ctx.state.pacing.tries = 0;
        ctx.state.pacing.failing_since = None;
    }
    if !ctx.state.ledger.withdrawn.is_empty() {
        return withdrawn(ctx, work, nodes);
    }
    if let Some(verdict) = mark_to_be_seen(ctx, nodes).or_else(|| watch(ctx, &mut work.guard, nodes)) {
        return verdict;
    }
    if let Some(verdict) = rivals::judge(ctx, &mut work.guard, nodes) {
        return verdict;
    }
    let verdict = leave::judge_empty(ctx, work, nodes);
    let guard = &work.guard;
    if guard.is_over {
        return verdict;
    }
    let left = guard.left.as_ref().map_or(0, |left| left.ranges.len());
    match verdict {
        Verdict::Again | Verdict::Wait(_) | Verdict::Moving(_) | Verdict::Done(_) if left > 0 => {
            match guard.urgent.has_work() {
                true => Verdict::Again,
                false => Verdict::Wait(format!(
                    "{left} ranges to drop the replicas that a smaller cluster does not need"
                )),
            }
        }
        Verdict::Done(_) => Verdict::Wait("the next heartbeat of every remaining member".into()),
        Verdict::Stop(mut stopped) if left > 0 => {
            stopped.evidence.push(format!(
                "{left} ranges still have more replicas than they will need. Until KWDB has dropped these, keep every member up: if one \
                 goes down, KWDB drops live replicas and keeps the unavailable one"
            ));
            Verdict::Stop(stopped)
        }
        verdict => verdict,
    }
}

/// A mark that was set anew takes a moment to be seen.
fn mark_to_be_seen(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Option<Verdict> {
    let done = matches!(
        &ctx.state.ledger.last,
        Some((Act::Mark { .. }, ActResult::Done(_) | ActResult::Counted(_)))
    );
    let needed = ctx.state.views_needed();
    let seen = nodes.iter().all(|n| bit(ctx.looked, *n, needed) == Bit::Set);
    (done && !seen && is_recent(ctx)).then(|| {
        Verdict::Wait(format!("{needed} members to see the mark of {}", names(&ctx.state.ledger, nodes)))
    })
}

fn is_recent(ctx: &Ctx<'_>) -> bool {
    let limit = ctx.state.policy().act_deadline;
    ctx.state.pacing.acted_at.is_some_and(|acted| ctx.at.duration_since(acted) < limit)
}

/// Counts the ranges that give up replicas, and steps in when a remaining member is down or draining.
fn watch(ctx: &mut Ctx<'_>, guard: &mut Guard, nodes: &[NodeId]) -> Option<Verdict> {
    if guard.is_over {
        return None;
    }
    let marked = nodes.iter().copied().chain(rivals::marked_by_others(ctx)).collect::<BTreeSet<_>>();
    let before = ctx.obs.counted_members() + marked.len();
    if let Fact::Known(found) = shrinking_from(ctx.obs, before) {
        // At first half of the time may be spent on counting, as it is over soon.
        let is_young = ctx.at.duration_since(ctx.entered()) < YOUNG;
        let pause = if is_young { ctx.state.pacing.scan_took } else { scan_pause(ctx.state) };
        let next = later(ctx.at, pause);
        (guard.left, guard.next_count) = (Some(found), Some(next));
    }
    let left = guard.left.clone()?;
    let troubles: Vec<(NodeId, String)> =
        remaining(ctx).filter_map(|n| trouble(ctx, n).map(|why| (n.id, why))).collect();
    if !left.ranges.is_empty() {
        guard.unproven = None;
        if ctx.state.run.leaves_soon {
            let kinds = left.ranges.iter().map(|range| range.kind);
            let takes = time_to_shrink(kinds, ctx.state.run.requests.are_possible(ctx.looked));
            if !std::mem::replace(&mut guard.is_explained, true) {
                ctx.note(format!(
                    "stopping when no range is dropping replicas, which takes {takes}; until then a member's failure could cost live \
                     replicas (ask again to stop at once)"
                ));
            }
        }
        if let Some((_, why)) = troubles.first() {
            guard.urgent.pause();
            return take_back(ctx, guard, nodes, why);
        }
        send(ctx, guard, nodes, &left);
        return None;
    }
    guard.urgent.pause();
    if !left.concerns_a_zone {
        guard.is_over = true;
        return None;
    }
    let expirations: BTreeMap<NodeId, Timestamp> =
        remaining(ctx).filter_map(|n| Some((n.id, *n.expiration.known()?))).collect();
    let mut unproven = guard.unproven.take().unwrap_or_else(|| expirations.clone());
    unproven.retain(|node, expired| expirations.get(node).is_none_or(|now| now <= expired));
    // A drain that begins now is no concern any more: the node is up.
    let lost = troubles.iter().find(|(node, _)| unproven.contains_key(node) && !is_up(ctx, *node));
    let is_proven = unproven.is_empty();
    guard.unproven = Some(unproven);
    match (lost, is_proven) {
        (Some((_, why)), _) => take_back(ctx, guard, nodes, why),
        (None, true) => {
            guard.is_over = true;
            None
        }
        (None, false) => None,
    }
}

fn trouble(ctx: &Ctx<'_>, node: &Node) -> Option<String> {
    let name = name(&ctx.state.ledger, node.id);
    if node.is_healthy() == Fact::Known(false) {
        return Some(format!("{name} is down"));
    }
    (node.draining == Fact::Known(true)).then(|| format!("{name} is draining"))
}

fn is_up(ctx: &Ctx<'_>, node: NodeId) -> bool {
    ctx.obs.nodes.get(&node).is_some_and(|n| n.is_healthy() == Fact::Known(true))
}

/// Sends the ranges that give up replicas to their queues, once all members show the mark.
fn send(ctx: &mut Ctx<'_>, guard: &mut Guard, nodes: &[NodeId], left: &Shrinking) {
    let needed = ctx.state.views_needed();
    let shown = nodes.iter().all(|n| bit(ctx.looked, *n, needed) == Bit::Set);
    // One of two operations is about to take its mark back, and these ranges may want all their replicas then.
    if !shown || guard.rivals.is_fresh(ctx.at) {
        return guard.urgent.pause();
    }
    let wanted: Vec<Wanted> = left
        .ranges
        .iter()
        .map(|r| Wanted { range: r.range, kind: r.kind, voters: r.voters.clone() })
        .collect();
    ctx.send(|sender| guard.urgent.judge(sender, &wanted));
}

/// Takes the mark of the live leaving nodes back. That of a dead one stays: without it nothing would repair its ranges.
fn take_back(ctx: &mut Ctx<'_>, guard: &mut Guard, nodes: &[NodeId], why: &str) -> Option<Verdict> {
    let can_come_back = ctx.state.ledger.withdrawable();
    let live: Vec<NodeId> =
        nodes.iter().copied().filter(|n| can_come_back.contains(n) && is_up(ctx, *n)).collect();
    if live.is_empty() {
        ctx.note(format!(
            "{why} while ranges drop replicas. {}, which {}, {} down too and {} marked: start the member again, or add a host if it does \
             not come back",
            names(&ctx.state.ledger, nodes),
            verb(nodes, "leaves", "leave"),
            verb(nodes, "is", "are"),
            verb(nodes, "stays", "stay"),
        ));
        return None;
    }
    let list = names(&ctx.state.ledger, &live);
    ctx.note(format!(
        "{why} while ranges drop replicas, and KWDB would drop live ones: {list} is recommissioned until all members are up"
    ));
    *guard = Guard::default();
    ctx.state.pacing.gate_since = None;
    Some(verdict::attempt(ctx, Act::Recommission { nodes: live }, &format!("recommissioning {list}")))
}

/// Ranges that have given up replicas and want them back. One that has all its voters is no better off in a queue, whoever of
/// them is down. Also returns the number of replicas that they lack.
fn grown_back(ctx: &Ctx<'_>, members: usize) -> (Vec<Wanted>, usize) {
    let health = range_health(ctx.obs, members, &BTreeSet::new());
    let need: BTreeMap<RangeId, u32> =
        health.known().into_iter().flat_map(|h| &h.under_replicated).map(|u| (u.range, u.need)).collect();
    let ranges = ctx.obs.ranges.known().into_iter().flatten();
    let lacking = |r: &RangeRow| {
        need.get(&r.range_id).map_or(0, |need| (*need as usize).saturating_sub(r.replicas.len()))
    };
    let wanted = ranges.clone().filter(|r| lacking(r) > 0).map(|r| Wanted {
        range: r.range_id,
        kind: r.kind,
        voters: r.replicas.clone(),
    });
    (wanted.collect(), ranges.map(lacking).sum())
}

/// The mark was taken back: waits for the members, and sets it anew.
fn withdrawn(ctx: &mut Ctx<'_>, work: &mut Emptying, nodes: &[NodeId]) -> Verdict {
    let needed = ctx.state.views_needed();
    let taken_back: Vec<NodeId> = ctx.state.ledger.withdrawn.iter().copied().collect();
    let list = names(&ctx.state.ledger, &taken_back);
    let bits: Vec<Bit> = taken_back.iter().map(|n| bit(ctx.looked, *n, needed)).collect();
    let is_clear = bits.iter().all(|b| *b == Bit::Clear);
    work.guard.is_withdrawn = is_clear;
    let trouble = remaining(ctx).find_map(|node| trouble(ctx, node));
    if !is_clear && trouble.is_some() {
        let done = matches!(&ctx.state.ledger.last, Some((Act::Recommission { .. }, ActResult::Done(_))));
        if done && is_recent(ctx) {
            return Verdict::Wait(format!(
                "{needed} members to see that {list} {} no longer marked",
                verb(&taken_back, "is", "are")
            ));
        }
        let act = Act::Recommission { nodes: taken_back };
        return verdict::attempt(ctx, act, &format!("recommissioning {list}"));
    }
    if bits.contains(&Bit::Unclear) {
        return Verdict::Wait(format!(
            "{needed} members to agree on whether {list} {} marked",
            verb(&taken_back, "is", "are")
        ));
    }
    // With those whose mark stayed, because they are down.
    let is_set = |n: &NodeId| bit(ctx.looked, *n, needed) == Bit::Set;
    let marked: BTreeSet<NodeId> = nodes.iter().copied().filter(is_set).collect();
    let counted = ctx.obs.counted_members();
    let (wanted, lacking) = grown_back(ctx, counted);
    ctx.send(|sender| work.guard.urgent.judge(sender, &wanted));
    // Ranges that grow back are progress, however long that takes.
    if ctx.obs.ranges.known().is_some() && work.guard.least_lacking.is_none_or(|least| lacking < least) {
        (work.guard.least_lacking, ctx.state.pacing.gate_since) = (Some(lacking), None);
    }
    // Where it was never taken back, or is set anew already, the act says so once more.
    let why = if marked.len() < nodes.len() { unfit(ctx, &marked, counted) } else { Vec::new() };
    let Some(first) = why.first().cloned() else {
        ctx.state.pacing.gate_since = None;
        // Replicas have come back meanwhile, so the count starts again.
        *work = Emptying::default();
        let act = Act::Mark { nodes: nodes.to_vec() };
        return verdict::attempt(ctx, act, &format!("marking {}", names(&ctx.state.ledger, nodes)));
    };
    let limit = ctx.state.policy().stall_after;
    if ctx.gate_open_for() < limit {
        return match work.guard.urgent.has_work() {
            true => Verdict::Again,
            false => Verdict::Wait(format!(
                "the cluster to be healthy, to mark {} again ({})",
                names(&ctx.state.ledger, nodes),
                first
            )),
        };
    }
    let message =
        format!("{list} was recommissioned, and could not be marked again within {limit:#}: {first}");
    Verdict::stop_with(
        StopReason::GateClosed,
        message,
        why,
        vec!["restart the members that are down, then resume".to_owned()],
    )
}
