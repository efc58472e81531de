//! Protects the quorum of ranges that drop replicas because a mark has lowered the number of members.
//!
//! A range must not drop replicas while a remaining member is down or draining. KWDB removes only replicas
//! that it considers live (`RemoveTarget`, allocator.go), so it would keep the unavailable replica and drop
//! live ones. Therefore:
//!
//! 1. As soon as all remaining members show the mark, these ranges are sent to their replicate queues. No
//!    data is copied. Time-series ranges that may not be requested wait up to 20 minutes for KWDB's scanner.
//! 2. The ranges are counted at every poll until none is left. Then each remaining member must renew its
//!    liveness record once more, which proves that it was up throughout.
//! 3. If a member is down or draining meanwhile, the live leaving nodes are [recommissioned](super::emergency),
//!    and the ranges are sent to their queues to regain their replicas. The nodes are marked again when the
//!    cluster is healthy, and no recommission can [still arrive](super::arrivals).
//!
//! Ranges that keep their number of replicas need no protection, because KWDB swaps those one for one.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use super::arrivals;
use super::names::{names, verb};
use super::rivals;
use super::trouble::{Trouble, find_troubles};
use super::verdict::{self, Ctx, Verdict};
use super::view::{MarkState, health_problems, mark_state, remaining_members};
use crate::execute::event::Look;
use crate::execute::members::late_calls::Call;
use crate::execute::moves::urgent::Wanted;
use crate::execute::state::work::{Emptying, Guard, Work};
use crate::execute::state::{State, scan_pause};
use crate::fact::Fact;
use crate::health::range_health;
use crate::journal::{Act, ActResult, StopReason};
use crate::plan::Step;
use crate::rows::{Query, RangeRow};
use crate::shrinking::{Shrinking, shrinking_from, time_to_shrink};
use crate::topology::{NodeId, RangeId};
use crate::util::time::later;
use crate::warning::{Warning, WarningKind};

/// Time after the start of the step during which ranges are counted more often. Ranges that we send to the
/// replicate queues have dropped their replicas by then.
const FREQUENT_COUNTS_FOR: SignedDuration = SignedDuration::from_mins(1);

/// Returns `true` while the operation must keep running, because a node is marked and ranges may still drop
/// replicas.
pub(in crate::execute) fn is_needed(state: &State) -> bool {
    match (state.current_step(), &state.work) {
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

/// Adds what the guard needs to a poll.
pub(in crate::execute) fn add_queries(state: &State, guard: &Guard, at: Timestamp, look: &mut Look) {
    let withdrawn = !state.ledger.withdrawn.is_empty();
    if guard.is_over && !withdrawn {
        return;
    }

    let gateways = state.gateways(at);
    let Some(first) = gateways.first() else { return };
    if !withdrawn && guard.next_count.is_none_or(|next| next <= at) {
        for query in [Query::Stores, Query::Ranges, Query::Zones] {
            look.add(&first.sql_address, query);
        }
    }

    // Ask every remaining member for the mark, because each computes the number of replicas from its own view
    // of the members.
    for gateway in state.rested_gateways(at) {
        if !gateways.contains(&gateway) {
            look.asks.push((gateway.sql_address.clone(), Query::Liveness));
        }
    }
    guard.urgent.add_lookup(first, look);
}

/// Takes from a poll what the search for an emergency needs.
pub(in crate::execute) fn prepare(ctx: &mut Ctx<'_>, guard: &mut Guard) {
    if matches!(&ctx.state.ledger.last, Some((_, result)) if !matches!(result, ActResult::Failed { .. })) {
        // The last action succeeded, so reset the retry count for the next one.
        ctx.state.timers.turn_to_next_action();
    }

    let plan = ctx.plan();
    let Some(Step::AwaitEmpty { nodes }) = plan.steps.get(ctx.state.ledger.cursor) else { return };
    let shows_marks = nodes.iter().all(|node| ctx.state.roster.is_marked(*node));
    if shows_marks && !guard.is_over && ctx.state.ledger.withdrawn.is_empty() {
        count_shrinking(ctx, guard, nodes);
    }
}

/// Returns a stop if ranges have yet to drop replicas, and none has finished within the policy's stall time.
pub(in crate::execute) fn stop_if_stalled(ctx: &Ctx<'_>, guard: &Guard) -> Option<Verdict> {
    let first = guard.left.as_ref()?.ranges.first()?.range;
    let (_, since) = guard.lowest?;
    let limit = ctx.state.policy().stall_after;
    if ctx.at.duration_since(since) < limit {
        return None;
    }

    let message = format!("no range has dropped its surplus replicas for {limit:#}");
    let next = format!("look for {first} in the log of its lease holder, then resume");
    Some(Verdict::stop_with(StopReason::Stalled, message, Vec::new(), vec![next]))
}

/// Keeps the step from finishing before the guard has, and adds a warning to a stop that abandons ranges.
pub(in crate::execute) fn hold_while_guarding(guard: &Guard, verdict: Verdict) -> Verdict {
    let left = guard.left.as_ref().map_or(0, |left| left.ranges.len());
    match verdict {
        Verdict::Again | Verdict::Wait(_) | Verdict::Moving(_) | Verdict::Done(_) if left > 0 => {
            if guard.urgent.has_work() {
                return Verdict::Again;
            }
            Verdict::Wait(format!("{left} ranges to drop the replicas that a smaller cluster does not need"))
        }
        Verdict::Done(_) => Verdict::Wait("the next heartbeat of every remaining member".into()),
        Verdict::Stop(mut stopped) if left > 0 => {
            stopped.evidence.push(format!(
                "{left} ranges still have more replicas than they will need. Until KWDB has dropped these, \
                 keep every member up: if one goes down, KWDB drops live replicas and keeps the unavailable \
                 one"
            ));
            Verdict::Stop(stopped)
        }
        verdict => verdict,
    }
}

/// Returns a wait until the members see a mark that was just set again.
pub(in crate::execute) fn await_visible_mark(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Option<Verdict> {
    let done = matches!(
        &ctx.state.ledger.last,
        Some((Act::Mark { .. }, ActResult::Done(_) | ActResult::Counted(_)))
    );
    let needed = ctx.state.views_needed();
    let seen = nodes.iter().all(|n| mark_state(ctx.looked, *n, needed) == MarkState::Set);
    (done && !seen && has_acted_recently(ctx)).then(|| {
        Verdict::Wait(format!("{needed} members to see the mark of {}", names(&ctx.state.ledger, nodes)))
    })
}

fn has_acted_recently(ctx: &Ctx<'_>) -> bool {
    let limit = ctx.state.policy().act_deadline;
    ctx.has_acted_within(limit)
}

/// Hurries the ranges that are dropping replicas, and ends the guard after the last one.
///
/// This poll has shown no emergency. So if a member is in trouble, no leaving node can return.
pub(in crate::execute) fn follow_shrinking_ranges(ctx: &mut Ctx<'_>, guard: &mut Guard, nodes: &[NodeId]) {
    if guard.is_over {
        return;
    }
    let Some(left) = guard.left.clone() else { return };
    let troubles = find_troubles(ctx.state, ctx.state.witnesses.roll_call());

    if left.ranges.is_empty() {
        guard.urgent.pause();
        if left.concerns_a_zone {
            await_heartbeats(ctx, guard, nodes, &troubles);
        } else {
            guard.is_over = true;
        }
        return;
    }

    guard.unproven = None;
    if ctx.state.ending.halt.is_some() && !guard.is_explained {
        guard.is_explained = true;
        explain_delayed_stop(ctx, &left);
    }

    if let Some(trouble) = troubles.first() {
        guard.urgent.pause();
        warn_that_nodes_stay_marked(ctx, nodes, *trouble);
    } else {
        request_replica_drops(ctx, guard, nodes, &left);
    }
}

/// Records the ranges that have yet to drop replicas, if this poll has read them, and schedules the next count.
fn count_shrinking(ctx: &Ctx<'_>, guard: &mut Guard, nodes: &[NodeId]) {
    let marked: BTreeSet<NodeId> = nodes.iter().copied().chain(rivals::marked_by_others(ctx)).collect();
    let members_before = ctx.obs.counted_members() + marked.len();
    let Fact::Known(found) = shrinking_from(ctx.obs, members_before) else { return };
    if guard.lowest.is_none_or(|(lowest, _)| found.ranges.len() < lowest) {
        guard.lowest = Some((found.ranges.len(), ctx.at));
    }
    guard.left = Some(found);

    // At first, counting may take half of the time, because this phase is short.
    let is_young = ctx.at.duration_since(ctx.entered()) < FREQUENT_COUNTS_FOR;
    let pause = if is_young { ctx.state.schedule.last_scan() } else { scan_pause(ctx.state) };
    guard.next_count = Some(later(ctx.at, pause));
}

fn explain_delayed_stop(ctx: &mut Ctx<'_>, left: &Shrinking) {
    let kinds = left.ranges.iter().map(|range| range.kind);
    let takes = time_to_shrink(kinds, ctx.state.requests.are_possible(ctx.looked));
    ctx.note(format!(
        "stopping when no range is dropping replicas, which takes {takes}; until then a member's failure \
         could cost live replicas (ask again to stop at once)"
    ));
}

/// Ends the guard once every remaining member has renewed its liveness record.
fn await_heartbeats(ctx: &mut Ctx<'_>, guard: &mut Guard, nodes: &[NodeId], troubles: &[Trouble]) {
    // A poll without a witness lists no member, which must not pass for a proof.
    if ctx.obs.membership.known().is_none() {
        return;
    }

    let expirations: BTreeMap<NodeId, Timestamp> =
        remaining_members(ctx).filter_map(|n| Some((n.id, *n.expiration.known()?))).collect();
    let unproven = guard.unproven.get_or_insert_with(|| expirations.clone());
    unproven.retain(|node, expired| expirations.get(node).is_none_or(|now| now <= expired));

    // No leaving node can return, so waiting for the heartbeat of a lost member protects nothing.
    let lost = troubles.iter().find(|trouble| trouble.is_down && unproven.contains_key(&trouble.member));
    guard.is_over = unproven.is_empty() || lost.is_some();
    if let Some(trouble) = lost {
        warn_that_nodes_stay_marked(ctx, nodes, *trouble);
    }
}

fn is_marked_and_down(ctx: &Ctx<'_>, node: NodeId) -> bool {
    mark_state(ctx.looked, node, ctx.state.views_needed()) == MarkState::Set
        && ctx.obs.nodes.get(&node).is_some_and(|n| n.is_healthy() == Fact::Known(false))
}

/// Sends the ranges that must drop replicas to their queues, once all members show the mark.
fn request_replica_drops(ctx: &mut Ctx<'_>, guard: &mut Guard, nodes: &[NodeId], left: &Shrinking) {
    let needed = ctx.state.views_needed();
    let shown = nodes.iter().all(|n| mark_state(ctx.looked, *n, needed) == MarkState::Set);
    // If a concurrent operation has just marked a node, one of the two is about to recommission, and these
    // ranges may then need all their replicas.
    if !shown || guard.rivals.is_fresh(ctx.at) {
        return guard.urgent.pause();
    }

    let wanted: Vec<Wanted> = left
        .ranges
        .iter()
        .map(|r| Wanted { range: r.range, kind: r.kind, voters: r.voters.clone() })
        .collect();
    ctx.send(|sender| guard.urgent.send_due(sender, &wanted));
}

fn warn_that_nodes_stay_marked(ctx: &mut Ctx<'_>, nodes: &[NodeId], trouble: Trouble) {
    let text = format!(
        "{} while ranges drop replicas. {}, which {}, {} down too and {} marked: start the member again, or add \
         a host if it does not come back",
        trouble.describe(ctx.state),
        names(&ctx.state.ledger, nodes),
        verb(nodes, "leaves", "leave"),
        verb(nodes, "is", "are"),
        verb(nodes, "stays", "stay"),
    );
    ctx.warn(Warning::new(WarningKind::NodeDown, text));
}

/// Returns the ranges that have dropped replicas and need them back, and the number of replicas that they
/// lack. Omits ranges that have all their voters, even if one is down, because the queue cannot help them.
fn ranges_to_regrow(ctx: &Ctx<'_>, members: usize) -> (Vec<Wanted>, usize) {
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

/// Handles the time after a temporary recommission: waits until the cluster is healthy, then marks the nodes
/// again.
pub(in crate::execute) fn decide_while_recommissioned(
    ctx: &mut Ctx<'_>,
    work: &mut Emptying,
    nodes: &[NodeId],
) -> Verdict {
    let needed = ctx.state.views_needed();

    // A repair may have marked a node since. Recommissioning it would turn it into a dead member again.
    let mut taken_back: Vec<NodeId> = ctx.state.ledger.withdrawn.iter().copied().collect();
    taken_back.retain(|node| !is_marked_and_down(ctx, *node));

    let list = names(&ctx.state.ledger, &taken_back);
    let marks: Vec<MarkState> = taken_back.iter().map(|n| mark_state(ctx.looked, *n, needed)).collect();
    let is_clear = marks.iter().all(|b| *b == MarkState::Clear);
    work.guard.is_withdrawn = is_clear;

    if !is_clear && !find_troubles(ctx.state, ctx.state.witnesses.roll_call()).is_empty() {
        return Verdict::Wait(format!(
            "{needed} members to see that {list} {} no longer marked",
            verb(&taken_back, "is", "are")
        ));
    }
    if marks.contains(&MarkState::Unclear) {
        return Verdict::Wait(format!(
            "{needed} members to agree on whether {list} {} marked",
            verb(&taken_back, "is", "are")
        ));
    }

    mark_again_when_healthy(ctx, work, nodes, &list)
}

/// Helps ranges to regain their replicas, and marks `nodes` once the cluster is healthy. `list` names those
/// that were recommissioned.
fn mark_again_when_healthy(ctx: &mut Ctx<'_>, work: &mut Emptying, nodes: &[NodeId], list: &str) -> Verdict {
    let needed = ctx.state.views_needed();
    // This includes nodes that stayed marked because they are down.
    let is_set = |n: &NodeId| mark_state(ctx.looked, *n, needed) == MarkState::Set;
    let marked: BTreeSet<NodeId> = nodes.iter().copied().filter(is_set).collect();
    let counted = ctx.obs.counted_members();

    let (wanted, lacking) = ranges_to_regrow(ctx, counted);
    ctx.send(|sender| work.guard.urgent.send_due(sender, &wanted));
    // Restart the timeout whenever ranges regain replicas.
    if ctx.obs.ranges.known().is_some() && work.guard.least_lacking.is_none_or(|least| lacking < least) {
        work.guard.least_lacking = Some(lacking);
        ctx.state.timers.note_progress();
    }

    // If all nodes are marked already, skip the health check and repeat the mark, so that the journal records
    // it.
    let why = if marked.len() < nodes.len() { health_problems(ctx, &marked, counted) } else { Vec::new() };
    let Some(first) = why.first().cloned() else {
        ctx.state.timers.note_preconditions_met();
        if marked.len() < nodes.len()
            && let Some(waiting) = arrivals::await_arrival(ctx, Call::Recommission, nodes)
        {
            return waiting;
        }

        // Replicas have moved back meanwhile, so reset the step's state.
        *work = Emptying::default();
        let act = Act::Mark { nodes: nodes.to_vec() };
        return verdict::attempt(ctx, act, &format!("marking {}", names(&ctx.state.ledger, nodes)));
    };

    let limit = ctx.state.policy().stall_after;
    if ctx.gate_closed_for() < limit {
        if work.guard.urgent.has_work() {
            return Verdict::Again;
        }
        let leaving = names(&ctx.state.ledger, nodes);
        return Verdict::Wait(format!("the cluster to be healthy, to mark {leaving} again ({first})"));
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
