//! Passes the facts of each poll to the [guard](crate::execute::guard), and carries out its responses.
//!
//! Ranges that must drop or regain replicas are sent to their replicate queues. Time-series ranges that may
//! not be requested wait up to 20 minutes for KWDB's scanner.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use super::arrivals;
use super::retreat;
use super::rivals;
use crate::execute::event::Look;
use crate::execute::guard::{Health, Input, Marks, Phase, Recovery, Response, Trouble, find_troubles};
use crate::execute::members::late_calls::Call;
use crate::execute::moves::urgent::Wanted;
use crate::execute::state::work::{Emptying, Errands, Rivals, Work};
use crate::execute::state::{State, scan_pause};
use crate::execute::steps::new_nodes::restarts;
use crate::execute::steps::vocabulary::names::{name, names, verb};
use crate::execute::steps::vocabulary::sickness;
use crate::execute::steps::vocabulary::verdict::{self, Ctx, Verdict};
use crate::execute::steps::vocabulary::view::{MarkState, health_problems, mark_state, remaining_members};
use crate::fact::Fact;
use crate::journal::{Act, ActResult, StopReason};
use crate::observation::gone::is_down;
use crate::observation::health::range_health;
use crate::observation::shrinking::{shrinking_from, time_to_shrink};
use crate::plan::Step;
use crate::rows::{Query, RangeRow};
use crate::topology::{NodeId, RangeId};
use crate::util::time::later;
use crate::warning::{Warning, WarningKind};

/// Time after the start of the step during which ranges are counted more often. Ranges that we send to the
/// replicate queues have dropped their replicas by then.
const FREQUENT_COUNTS_FOR: SignedDuration = SignedDuration::from_mins(1);

pub(in crate::execute) fn add_queries(state: &State, errands: &Errands, at: Timestamp, look: &mut Look) {
    if state.guard == Phase::Over {
        return;
    }

    let gateways = state.gateways(at);
    let Some(first) = gateways.first() else { return };
    if state.guard.needs_counts() && errands.next_count.is_none_or(|next| next <= at) {
        for query in [Query::Stores, Query::Ranges, Query::Zones] {
            look.add(&first.sql_address, query);
        }
    }

    // Ask every remaining member for the mark, because each computes the number of replicas from its own view
    // of the members.
    for gateway in state.gateways_past_backoff(at) {
        if !gateways.contains(&gateway) {
            look.asks.push((gateway.sql_address.clone(), Query::Liveness));
        }
    }
    errands.urgent.add_lookup(first, look);
}

/// Passes the count and the roll call to the guard. This comes before any other decision on a poll.
pub(in crate::execute) fn recommission_if_due(ctx: &mut Ctx<'_>, work: &mut Work) -> Option<Verdict> {
    if let Work::Empty(work) = work {
        if has_last_action_worked(ctx.state) {
            ctx.state.timers.turn_to_next_action();
        }
        pass_count_to_guard(ctx, &mut work.errands);
    }

    let sighting = ctx.state.sighting(ctx.state.witnesses.roll_call(), ctx.at);
    let Response::Recommission { nodes, trouble } = ctx.state.guard.advance(Input::RollCall(&sighting))
    else {
        return None;
    };
    let why = describe_troubles(ctx);
    let list = names(&ctx.state.ledger, &nodes);

    // The next step recommissions, so it must not wait until the members confirm the mark.
    let Work::Empty(work) = work else {
        return Some(Verdict::Done(format!("{list} {} marked, but {why}", verb(&nodes, "is", "are"))));
    };

    for node in &nodes {
        let text = format!(
            "{why}; ranges are dropping replicas, and KWDB would drop live ones, so {} is being recommissioned until \
             all members are up",
            name(&ctx.state.ledger, *node)
        );
        ctx.warn(Warning::new(WarningKind::Recommissioned, text).with_node(*node));
    }

    work.errands = Errands { failed_member: Some(trouble.member), ..Errands::default() };
    work.rivals = Rivals::default();
    work.removal.marks_shown.clear();
    ctx.state.timers.note_progress();
    Some(retreat::keep_trying(ctx, nodes))
}

fn has_last_action_worked(state: &State) -> bool {
    match &state.ledger.last {
        // Only its answer was lost, if the witnesses have seen the marks cleared.
        Some((Act::Recommission { .. }, ActResult::Failed { .. })) => !state.is_guarding(),
        Some((_, ActResult::Failed { .. })) | None => false,
        Some(_) => true,
    }
}

/// Passes the rest of a poll to the guard. Returns `None` if the nodes are marked, so that the step can go
/// on.
pub(in crate::execute) fn decide(
    ctx: &mut Ctx<'_>,
    work: &mut Emptying,
    nodes: &[NodeId],
) -> Option<Verdict> {
    let troubles = find_troubles(&ctx.state.ledger, ctx.state.witnesses.roll_call());
    let response = if ctx.state.guard.is_recommissioned() {
        let health = read_health(ctx, nodes, &troubles);
        ctx.state.guard.advance(Input::Health(&health))
    } else if let Some(waiting) = await_visible_mark(ctx, nodes) {
        return Some(waiting);
    } else {
        let expirations = read_expirations(ctx);
        ctx.state.guard.advance(Input::Heartbeats { expirations, troubles: &troubles })
    };

    explain_delayed_stop(ctx, &mut work.errands);
    match response {
        Response::Recovery(recovery) => return Some(follow_recovery(ctx, work, nodes, recovery)),
        Response::Hurry => request_replica_drops(ctx, work, nodes),
        Response::Helpless(_) => {
            work.errands.urgent.pause();
            warn_that_nodes_stay_marked(ctx, nodes);
        }
        Response::Nothing | Response::Recommission { .. } => work.errands.urgent.pause(),
    }
    None
}

/// Keeps the step from finishing before the guard has.
pub(in crate::execute) fn hold_until_over(ctx: &Ctx<'_>, errands: &Errands, mut verdict: Verdict) -> Verdict {
    if ctx.state.guard == Phase::Over {
        return verdict;
    }

    // Until the nodes are empty, their replicas are the measure of progress.
    if matches!(verdict, Verdict::Done(_)) {
        verdict = stop_if_stalled(ctx).unwrap_or(verdict);
    }

    let left = ctx.state.guard.ranges().len();
    match verdict {
        Verdict::Again | Verdict::Wait(_) | Verdict::Moving(_) | Verdict::Done(_) if left > 0 => {
            if errands.urgent.has_work() {
                return Verdict::Again;
            }
            Verdict::Wait(format!("{left} ranges to drop the replicas that a smaller cluster does not need"))
        }
        Verdict::Done(_) => Verdict::Wait("the next heartbeat of every remaining member".into()),

        verdict => verdict,
    }
}

/// Returns a stop if ranges have more replicas than the smaller cluster needs, and the number of such ranges
/// has not fallen for `stall_after`.
fn stop_if_stalled(ctx: &Ctx<'_>) -> Option<Verdict> {
    let Phase::Dropping { ranges, lowest: (_, since) } = &ctx.state.guard else { return None };
    let limit = ctx.state.policy().stall_after;
    if ctx.at.duration_since(*since) < limit {
        return None;
    }

    let message = format!("no range has dropped its surplus replicas for {limit:#}");
    let next = format!("look for {} in the log of its lease holder, then resume", ranges.first()?.range);
    Some(Verdict::stop_with(StopReason::Stalled, message, Vec::new(), vec![next]))
}

/// Tells the guard which ranges still have more replicas than the smaller cluster needs, if this poll has
/// read the ranges. Also sets the time of the next such count.
fn pass_count_to_guard(ctx: &mut Ctx<'_>, errands: &mut Errands) {
    let Some(Step::AwaitEmpty { nodes }) = ctx.state.current_step() else { return };
    if !ctx.state.guard.needs_counts() || !nodes.iter().all(|node| ctx.state.roster.is_marked(*node)) {
        return;
    }

    let marked: BTreeSet<NodeId> = nodes.iter().copied().chain(rivals::marked_by_others(ctx)).collect();
    let members_before = ctx.obs.counted_members() + marked.len();
    let Fact::Known(shrinking_ranges) = shrinking_from(ctx.obs, members_before) else { return };
    ctx.state.guard.advance(Input::Count(shrinking_ranges, ctx.at));

    // Ranges mostly drop their replicas early in the step. So count often then: wait only as long as the last
    // list of the ranges took.
    let is_early_in_step = ctx.at.duration_since(ctx.entered()) < FREQUENT_COUNTS_FOR;
    let pause = if is_early_in_step { ctx.state.schedule.last_scan() } else { scan_pause(ctx.state) };
    errands.next_count = Some(later(ctx.at, pause));
}

/// Returns when the liveness of each remaining member expires. Returns `None` for a poll without a witness,
/// whose empty list must not pass for a proof.
fn read_expirations(ctx: &Ctx<'_>) -> Option<BTreeMap<NodeId, Timestamp>> {
    ctx.obs.membership.known()?;
    Some(remaining_members(ctx).filter_map(|node| Some((node.id, *node.expiration.known()?))).collect())
}

/// After the leaving `nodes` were recommissioned, collects the facts by which the guard decides whether to
/// mark them again: which of them show a mark, and the cluster's health problems. `troubles` are the
/// remaining members that are down or draining.
fn read_health(ctx: &Ctx<'_>, nodes: &[NodeId], troubles: &[Trouble]) -> Health {
    let mark_states = Vec::from_iter(recommissioned_nodes(ctx).into_iter().map(|node| mark_of(ctx, node)));
    let marks = if mark_states.contains(&MarkState::Unclear) {
        Marks::Disputed
    } else if mark_states.contains(&MarkState::Set) {
        Marks::Set
    } else {
        Marks::Cleared
    };

    // This includes nodes that stayed marked because they are down.
    let marked =
        BTreeSet::from_iter(nodes.iter().copied().filter(|node| mark_of(ctx, *node) == MarkState::Set));
    let mut problems = health_problems(ctx, &marked, ctx.obs.counted_members());
    problems.extend(restarts::describe_recent(ctx));

    Health {
        at: ctx.at,
        probation: ctx.state.policy().act_deadline,
        retreats: ctx.state.ledger.retreats,
        marks,
        are_all_marked: marked.len() == nodes.len(),
        has_trouble: !troubles.is_empty(),
        problems,
    }
}

fn mark_of(ctx: &Ctx<'_>, node: NodeId) -> MarkState {
    mark_state(ctx.looked, node, ctx.state.views_needed())
}

fn are_seen_marked(ctx: &Ctx<'_>, nodes: &[NodeId]) -> bool {
    nodes.iter().all(|node| mark_of(ctx, *node) == MarkState::Set)
}

/// Returns the recommissioned nodes, except those that have died and were marked by a repair.
fn recommissioned_nodes(ctx: &Ctx<'_>) -> Vec<NodeId> {
    let withdrawn = ctx.state.ledger.withdrawn.iter().copied();
    withdrawn.filter(|node| mark_of(ctx, *node) != MarkState::Set || !is_dead(ctx, *node)).collect()
}

fn is_dead(ctx: &Ctx<'_>, node: NodeId) -> bool {
    ctx.obs.nodes.get(&node).is_some_and(|node| is_down(ctx.obs, node))
}

/// After the guard has recommissioned `nodes` and the operation has marked them again, returns a wait until
/// enough members see the new mark. Waits for at most `act_deadline`.
fn await_visible_mark(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Option<Verdict> {
    let is_recent =
        ctx.state.ledger.has_just_marked() && ctx.has_acted_within(ctx.state.policy().act_deadline);
    if !is_recent || are_seen_marked(ctx, nodes) {
        return None;
    }

    let needed = ctx.state.views_needed();
    Some(Verdict::Wait(format!("{needed} members to see the mark of {}", names(&ctx.state.ledger, nodes))))
}

/// Nudges the ranges that have more replicas than the smaller cluster needs, so that they drop them soon.
/// Does so only once the members see `nodes` marked.
fn request_replica_drops(ctx: &mut Ctx<'_>, work: &mut Emptying, nodes: &[NodeId]) {
    // If a concurrent operation has just marked a node, one of the two is about to recommission, and these
    // ranges may then need all their replicas.
    if !are_seen_marked(ctx, nodes) || work.rivals.is_fresh(ctx.at) {
        return work.errands.urgent.pause();
    }

    let ranges = ctx.state.guard.ranges().iter();
    let wanted =
        Vec::from_iter(ranges.map(|r| Wanted { range: r.range, kind: r.kind, voters: r.voters.clone() }));
    ctx.send(|sender| work.errands.urgent.send_due(sender, &wanted));
}

/// Carries out the guard's decision after the leaving `nodes` were recommissioned: to wait until that shows
/// and the cluster is healthy, to mark them again, or to stop.
fn follow_recovery(ctx: &mut Ctx<'_>, work: &mut Emptying, nodes: &[NodeId], recovery: Recovery) -> Verdict {
    let needed = ctx.state.views_needed();
    let recommissioned = recommissioned_nodes(ctx);
    let list = names(&ctx.state.ledger, &recommissioned);
    let are = verb(&recommissioned, "is", "are");

    match recovery {
        Recovery::AwaitClearedMarks => {
            Verdict::Wait(format!("{needed} members to see that {list} {are} no longer marked"))
        }
        Recovery::AwaitAgreement => {
            Verdict::Wait(format!("{needed} members to agree on whether {list} {are} marked"))
        }
        Recovery::GiveUp => give_up(ctx, &work.errands, &list),
        Recovery::AwaitHealth(problems) => {
            request_regrowth(ctx, &mut work.errands);
            await_health(ctx, &work.errands, nodes, problems)
        }
        Recovery::MarkAgain | Recovery::RecordMark => {
            request_regrowth(ctx, &mut work.errands);
            ctx.state.timers.note_preconditions_met();
            // An unanswered recommission could still arrive, and clear the new mark. `RecordMark` does not
            // wait, because it only repeats a mark that is there, for the journal.
            if recovery == Recovery::MarkAgain
                && let Some(waiting) = arrivals::await_arrival(ctx, Call::Recommission, nodes)
            {
                return waiting;
            }

            // Replicas have moved back meanwhile, so reset the step's state.
            *work = Emptying::default();
            ctx.state.guard.advance(Input::MarkingAgain);
            let what = format!("marking {}", names(&ctx.state.ledger, nodes));
            verdict::attempt(ctx, Act::Mark { nodes: nodes.to_vec() }, &what)
        }
    }
}

/// Returns the stop of a scale-in whose guard has recommissioned the leaving nodes too often, each time
/// because a member failed. `recommissioned` has the names of those nodes, for the message.
fn give_up(ctx: &Ctx<'_>, errands: &Errands, recommissioned: &str) -> Verdict {
    let ledger = &ctx.state.ledger;
    // The journal does not name the member, so a resumed run knows it only if it is still down.
    let member = errands.failed_member.or(verdict::fallen_members(ctx).pop());
    let member = member.map_or_else(|| "a remaining member".to_owned(), |member| name(ledger, member));

    let message = format!(
        "{member} has failed during the removal, and the mark of {recommissioned} has now been taken back \
         {} times; it is not set again, because each such failure can cost live replicas or rows",
        ledger.retreats.count()
    );
    let next = vec![format!("find out why {member} fails, and fix or replace it; then resume")];
    Verdict::stop_with(StopReason::GateClosed, message, Vec::new(), next)
}

/// After a recommission, nudges the ranges that have dropped replicas for the smaller cluster and now need
/// them back. Skips a range that has enough replicas of which one is down, because its queue cannot help it.
fn request_regrowth(ctx: &mut Ctx<'_>, errands: &mut Errands) {
    let health = range_health(ctx.obs, ctx.obs.counted_members(), &BTreeSet::new());
    let needed_by_range: BTreeMap<RangeId, u32> =
        health.known().into_iter().flat_map(|h| &h.under_replicated).map(|u| (u.range, u.need)).collect();
    let count_lacking = |r: &RangeRow| {
        needed_by_range.get(&r.range_id).map_or(0, |need| (*need as usize).saturating_sub(r.replicas.len()))
    };

    let ranges_lacking_replicas =
        ctx.obs.ranges.known().into_iter().flatten().filter(|range| count_lacking(range) > 0);
    let lacking = ranges_lacking_replicas.clone().map(count_lacking).sum();
    let wanted = Vec::from_iter(ranges_lacking_replicas.map(|r| Wanted {
        range: r.range_id,
        kind: r.kind,
        voters: r.replicas.clone(),
    }));
    ctx.send(|sender| errands.urgent.send_due(sender, &wanted));

    // A new lowest number of missing replicas is progress, and postpones the timeout.
    let is_new_low = errands.least_lacking.is_none_or(|least| lacking < least);
    if ctx.obs.ranges.known().is_some() && is_new_low {
        errands.least_lacking = Some(lacking);
        ctx.state.timers.note_progress();
    }
}

/// After the leaving `nodes` were recommissioned, waits for the cluster's health `problems` to pass, so that
/// the nodes can be marked again. Stops the operation after `stall_after`.
fn await_health(ctx: &mut Ctx<'_>, errands: &Errands, nodes: &[NodeId], problems: Vec<String>) -> Verdict {
    let mut next = Vec::from_iter(sickness::advice_before_resume(ctx, &down_members(ctx)));
    next.extend(warn_of_dead_returnees(ctx));

    let first = describe_first_problem(ctx, &problems);
    let limit = ctx.state.policy().stall_after;
    if ctx.gate_closed_for() >= limit {
        let list = names(&ctx.state.ledger, &recommissioned_nodes(ctx));
        let message =
            format!("{list} was recommissioned, and could not be marked again within {limit:#}: {first}");
        return Verdict::stop_with(StopReason::GateClosed, message, problems, next);
    }

    // Ranges that must regain replicas wait for a lookup of their lease holders, so poll at once.
    if errands.urgent.has_work() {
        return Verdict::Again;
    }
    let leaving = names(&ctx.state.ledger, nodes);
    Verdict::Wait(format!("the cluster to be healthy, to mark {leaving} again ({first})"))
}

/// Warns of each leaving node that was recommissioned and has turned out to be dead. Without its mark, it is
/// a dead member that needs a repair. Returns the texts of the warnings.
fn warn_of_dead_returnees(ctx: &mut Ctx<'_>) -> Vec<String> {
    let mut dead = recommissioned_nodes(ctx);
    dead.retain(|node| is_dead(ctx, *node));

    let mut texts = Vec::new();
    for node in dead {
        let text = format!(
            "the recommissioned {}; if its machine is lost, stop this operation and plan a scale-in of it with --gone",
            sickness::advise(ctx, &[node])
        );
        ctx.warn(Warning::new(WarningKind::NodeDown, &text).with_node(node));
        texts.push(text);
    }
    texts
}

/// Returns the first problem, with the number of ranges without a quorum, because those halt clients.
fn describe_first_problem(ctx: &Ctx<'_>, problems: &[String]) -> String {
    let first = problems.first().cloned().unwrap_or_default();
    let health = range_health(ctx.obs, ctx.obs.counted_members(), &BTreeSet::new());
    match health.known().map_or(0, |health| health.unavailable.len()) {
        0 => first,
        count => format!("{first}; ranges without a quorum: {count}"),
    }
}

fn down_members(ctx: &Ctx<'_>) -> Vec<NodeId> {
    troubled_members(ctx, |trouble| trouble.is_down)
}

fn troubled_members(ctx: &Ctx<'_>, is_wanted: fn(Trouble) -> bool) -> Vec<NodeId> {
    let troubles = find_troubles(&ctx.state.ledger, ctx.state.witnesses.roll_call());
    let members = troubles.iter().filter(|trouble| is_wanted(**trouble)).map(|trouble| trouble.member);
    Vec::from_iter(BTreeSet::from_iter(members))
}

fn describe_troubles(ctx: &Ctx<'_>) -> String {
    let down = down_members(ctx);
    if !down.is_empty() {
        return sickness::describe(ctx, &down);
    }

    let draining = troubled_members(ctx, |trouble| !trouble.is_down);
    format!("{} {} draining", names(&ctx.state.ledger, &draining), verb(&draining, "is", "are"))
}

fn explain_delayed_stop(ctx: &mut Ctx<'_>, errands: &mut Errands) {
    if ctx.state.ending.halt.is_none() || !ctx.state.guard.is_dropping() || errands.is_explained {
        return;
    }
    errands.is_explained = true;

    let kinds = ctx.state.guard.ranges().iter().map(|range| range.kind);
    let takes = time_to_shrink(kinds, ctx.state.requests.are_possible(ctx.looked));
    ctx.note(format!(
        "stopping when no range is dropping replicas, which takes {takes}; until then a member's failure \
         could cost live replicas (ask again to stop at once)"
    ));
}

/// Warns that the guard cannot react to a failed member, because the leaving `nodes` are not live, and so
/// cannot be recommissioned.
fn warn_that_nodes_stay_marked(ctx: &mut Ctx<'_>, nodes: &[NodeId]) {
    let down = down_members(ctx);
    let trouble = if down.is_empty() { describe_troubles(ctx) } else { sickness::advise(ctx, &down) };
    let text = format!(
        "ranges are dropping replicas, but {} cannot be recommissioned without being live, and {} marked: {trouble}",
        names(&ctx.state.ledger, nodes),
        verb(nodes, "stays", "stay"),
    );
    ctx.warn(Warning::new(WarningKind::NodeDown, text));
}
