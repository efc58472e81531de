//! Suspends an operation so that no more data moves, and continues it later.
//!
//! Recommissioning alone is not enough, because KWDB would then balance replicas back onto the node. So
//! balancing is switched off first. Nodes that are proven empty stay marked, because nothing of theirs moves
//! any more.

use jiff::Timestamp;

use super::preflight;
use super::recheck::POLLS_TO_STOP;
use super::rows;
use super::undo;
use crate::assess::{Finding, When};
use crate::execute::event::Look;
use crate::execute::state::work::Work;
use crate::execute::state::{Occasion, Stage, State};
use crate::execute::steps::restore_setting::ensure_restored;
use crate::execute::steps::set_setting::{ensure_set, set_planned_rates};
use crate::execute::steps::vocabulary::setting::{current_value, queries, unless_done};
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::execute::steps::vocabulary::view::{
    GatewayView, MarkState, gateway_views, mark_state, poll_gateways,
};
use crate::journal::{Act, StopReason};
use crate::observe::inputs::Checks;
use crate::plan::Step;
use crate::policy::{BALANCING_OFF, RATE_SETTINGS};
use crate::request::NodeRef;
use crate::rows::Query;
use crate::topology::NodeId;
use crate::util::time::later;

/// Returns `true` if the operation can be suspended instead of following `verdict`, if the guard allows it.
pub(in crate::execute) fn is_possible(state: &State, verdict: &Verdict, at: Timestamp) -> bool {
    if !state.ledger.admitted
        || matches!(state.stage, Stage::Preflight | Stage::Undo | Stage::Suspend)
        || state.hooks.current().is_some()
    {
        return false;
    }

    match verdict {
        Verdict::Done(_) | Verdict::Yield(_) => return false,
        // A pause needs the recommission that the guard has just given up.
        Verdict::Stop(_) if state.is_guarding() && state.ledger.has_recommission_failed() => return false,
        // An operation whose node was recommissioned can only be undone.
        Verdict::Stop(stopped) => return stopped.reason != StopReason::Recommissioned,
        Verdict::Act(Act::Mark { .. }) | Verdict::Compare(_) => return true,
        _ if is_proving_empty(state, at) => return false,
        _ if state.stage != Stage::Step => return true,
        _ => {}
    }

    let ledger = &state.ledger;
    match state.current_step() {
        // Do not pause just after a mark: the next step must first protect the ranges that are dropping
        // replicas.
        Some(Step::Mark { nodes }) => !nodes.iter().any(|node| ledger.marked.contains(node)),
        Some(Step::SetSetting { .. }) => ledger.adopted.is_empty(),
        Some(Step::Drain { node } | Step::Stop { node } | Step::Hook { node: NodeRef::Id(node), .. }) => {
            !state.stops.has_begun(*node)
        }
        // No data is left to move.
        Some(Step::RestoreSetting { .. } | Step::Verify { .. }) | None => false,
        _ => true,
    }
}

/// Returns `true` if a pause should wait a moment, because the leaving nodes already show no replicas, and
/// only the repeated counts that confirm it are missing. The pause would recommission them, and ranges would
/// regain replicas needlessly.
fn is_proving_empty(state: &State, at: Timestamp) -> bool {
    let Work::Empty(work) = &state.work else { return false };
    if !work.removal.is_confirming || state.guard.is_recommissioned() {
        return false;
    }

    let policy = state.policy();
    let sampling_time =
        policy.sample_spacing.saturating_mul(i32::try_from(policy.samples).unwrap_or(i32::MAX));
    // The pause is put off by at most twice the time that the samples take.
    state.ending.pause_time().is_some_and(|due| at < later(due, sampling_time.saturating_mul(2)))
}

pub(in crate::execute) fn build_poll(state: &State, at: Timestamp) -> Look {
    let names = BALANCING_OFF.iter().map(|(name, _)| *name).chain(RATE_SETTINGS).map(str::to_owned);
    let first = Vec::from_iter([Query::Liveness].into_iter().chain(queries(names.collect())));
    poll_gateways(state, at, &first, &[Query::Liveness])
}

/// Switches balancing off, recommissions the nodes that are being emptied, restores the rates, and stops.
pub(in crate::execute) fn decide(ctx: &mut Ctx<'_>) -> Verdict {
    for (name, value) in BALANCING_OFF {
        // Skip a setting that this release of KWDB does not have.
        if current_value(ctx, name) != Some(None)
            && let Some(verdict) = unless_done(ensure_set(ctx, name, value))
        {
            return verdict;
        }
    }

    if let Some(verdict) = recommission(ctx) {
        return verdict;
    }
    if let Some(verdict) = RATE_SETTINGS.iter().rev().find_map(|name| unless_done(ensure_restored(ctx, name)))
    {
        return verdict;
    }

    if let Some(verdict) = undo::await_late_mark(ctx, &ctx.state.ledger.nodes_being_emptied()) {
        return verdict;
    }

    let message = "paused; balancing is off, but KWDB still repairs ranges, and moves relational ones for \
                   constraints, localities or full disks";
    Verdict::stop(StopReason::Suspended, message)
}

/// For a pause, recommissions the live leaving nodes, so that KWDB stops moving their replicas. Returns
/// `None` once none of them is marked.
fn recommission(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let views = gateway_views(ctx.looked);
    let needed = ctx.state.views_needed();
    let ledger = &ctx.state.ledger;

    // A node that is down stays marked, because otherwise nothing would repair its ranges.
    let mut marked = ctx.state.ledger.nodes_being_emptied();
    marked.retain(|node| {
        !is_seen_down(&views, *node) && mark_state(ctx.looked, *node, needed) != MarkState::Clear
    });
    if marked.is_empty() {
        return None;
    }

    // Tell the caller if data will keep moving during the pause.
    if let Some(note) = ledger.plan.regrowth() {
        ctx.note(note);
    }
    Some(undo::clear_marks(ctx, marked))
}

fn is_seen_down(views: &[GatewayView<'_>], node: NodeId) -> bool {
    let mut rows = views.iter().filter_map(|view| view.liveness_of(node));
    rows.any(|(row, now)| row.expiration.is_some_and(|expiration| expiration <= now))
}

/// Returns the checks for the end of a suspension: all if nodes are marked next, and those of the rows if
/// ranges are copied later.
fn checks(state: &State) -> Option<Checks> {
    let ledger = &state.ledger;
    if let Some(removal) = ledger.next_removal() {
        return Some(Checks::new(When::Start, removal));
    }

    let mut ahead = ledger.plan.steps.iter().skip(ledger.cursor);
    let copies = ahead.any(|step| matches!(step, Step::Join { .. } | Step::AwaitBalance | Step::Mark { .. }));
    copies.then(|| Checks::new(When::Copy, ledger.rest_of_plan()))
}

pub(in crate::execute) fn build_continuation_poll(state: &State, is_checked: bool, at: Timestamp) -> Look {
    if !is_checked && let Some(checks) = checks(state) {
        return preflight::build_poll(state, checks, at);
    }
    build_poll(state, at)
}

/// Returns `true` if a pause has journalled a recommission whose outcome is unknown, and its nodes are all
/// still marked. The operation then needs no new mark to continue.
fn is_still_marked(ctx: &Ctx<'_>) -> bool {
    let is_marked = |node: &NodeId| mark_state(ctx.looked, *node, ctx.state.views_needed()) == MarkState::Set;
    ctx.state
        .ledger
        .begun
        .iter()
        .any(|act| matches!(act, Act::Recommission { nodes } if nodes.iter().all(is_marked)))
}

/// Repeats the checks if ranges will be copied, and then sets balancing and the rate as they were before the
/// suspension.
pub(in crate::execute) fn decide_continuation(
    ctx: &mut Ctx<'_>,
    polls: &mut u32,
    is_checked: &mut bool,
) -> Verdict {
    if !*is_checked && checks(ctx.state).is_some() {
        if let Some(verdict) = await_passing_checks(ctx, polls) {
            return verdict;
        }
        ctx.state.comparisons.end_grace();
        *is_checked = true;
        return Verdict::Again;
    }

    if let Some(verdict) = set_planned_rates(ctx) {
        return verdict;
    }

    for name in ctx.state.ledger.switched_off.clone() {
        if let Some(verdict) = unless_done(ensure_restored(ctx, &name)) {
            return verdict;
        }
    }
    Verdict::Done("the pause has ended, and balancing is as before".to_owned())
}

/// Judges the checks before a paused operation copies ranges again. Returns `None` if they pass, a wait while
/// they refuse, and a stop if they keep refusing. `polls` counts the polls at which they have refused.
fn await_passing_checks(ctx: &mut Ctx<'_>, polls: &mut u32) -> Option<Verdict> {
    let Some(assessment) = ctx.assessment.take() else { return Some(Verdict::Again) };
    if is_still_marked(ctx) {
        return None;
    }
    if let Some(verdict) =
        rows::compare_if_member_fell(ctx).or_else(|| rows::wait_to_keep_proof(ctx, &assessment))
    {
        return Some(verdict);
    }
    let Some(first_refusal) = assessment.refusals().next() else {
        return rows::is_due_before_move(ctx.state, ctx.obs).then_some(Verdict::Compare(Occasion::Move));
    };

    *polls += 1;
    // Wait longer for refusals that may pass by themselves: ranges may still be regaining the replicas that
    // they dropped before the pause.
    let has_waited_with_proof = ctx.state.comparisons.grace().is_some();
    let has_time =
        !has_waited_with_proof && ctx.at.duration_since(ctx.entered()) < ctx.state.policy().join_deadline / 2;
    if *polls < POLLS_TO_STOP || (has_time && assessment.refusals().all(Finding::may_pass)) {
        return Some(Verdict::Wait(format!("the checks to pass: {}", first_refusal.message)));
    }

    let message = format!("still paused: {}", first_refusal.message);
    let evidence = assessment.refusals().map(ToString::to_string).collect();
    Some(Verdict::stop_with(StopReason::Suspended, message, evidence, Vec::new()))
}
