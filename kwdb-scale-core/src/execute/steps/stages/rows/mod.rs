//! Decides when an operation compares the rows of time-series replicas.
//!
//! It counts whatever has no [good count](crate::comparison::EqualRanges): before it lets data move, before each
//! further round, and before it ends. Each of these moments enters the same [stage](prove). While data moves, it
//! also samples the replicas that have arrived, and watches for a reason to [hold] the data.

mod cure;
pub(in crate::execute) mod hold;
pub(in crate::execute) mod prove;
pub(in crate::execute) mod repair;
pub(in crate::execute) mod stops;

use crate::assess::{Assessment, Finding};
use crate::comparison::Effort;
use crate::execute::state::{Occasion, Stage, State};
use crate::execute::steps::stop;
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::observation::Observation;
use crate::plan::Step;
use crate::words::in_words;

/// Returns `true` if the current step must wait for a comparison.
pub(in crate::execute) fn is_due(state: &State, obs: &Observation) -> bool {
    let State { comparisons, ledger, .. } = state;
    let is_proven = comparisons.has_proof_for(&ledger.plan.steps, ledger.cursor)
        && comparisons.find_fallen(obs).is_empty();
    let is_needed =
        comparisons.are_needed() || ledger.held_balancing().is_some() || ledger.holds_balancing_for_rows();
    is_needed && ledger.may_count() && !is_proven
}

/// Returns `true` if the next mark or join must wait for a comparison. A repair waits for none until its data
/// is safe.
pub(in crate::execute) fn is_due_before_move(state: &State, obs: &Observation) -> bool {
    is_due(state, obs) && !repair::is_urgent(state)
}

/// Returns `true` for a run that was resumed with no step left. Its counts may have become void meanwhile.
pub(in crate::execute) fn is_due_after_last_step(state: &State) -> bool {
    let State { comparisons, ledger, .. } = state;
    // The journal of an earlier release has no counts.
    let has_series = !ledger.counts.is_empty() || ledger.plan.has_counted_rows();
    has_series && ledger.may_count() && comparisons.are_needed() && !comparisons.has_proof()
}

/// Compares again at once if a member has gone down or restarted while the checks follow a comparison. They would
/// refuse the change for that member, and the comparison waits for it.
pub(super) fn compare_if_member_fell(ctx: &Ctx<'_>) -> Option<Verdict> {
    let comparisons = &ctx.state.comparisons;
    let has_fallen = comparisons.grace().is_some() && !comparisons.find_fallen(ctx.obs).is_empty();
    (has_fallen && !ctx.state.ending.is_pausing()).then_some(Verdict::Compare(Occasion::Move))
}

/// Waits for refusals that may pass, such as a job, because they have come up during a comparison that may have
/// taken hours. Returns `None` if there was none, or if there is no hope.
pub(super) fn wait_to_keep_proof(ctx: &mut Ctx<'_>, assessment: &Assessment) -> Option<Verdict> {
    let grace = ctx.state.comparisons.grace()?;
    let first = assessment.refusals().next()?;
    if !grace.lasts_at(ctx.at) || !assessment.refusals().all(Finding::may_pass) {
        return None;
    }

    ctx.note(format!(
        "the rows are compared, but the check {} refuses now; waiting for up to {}, so that they need not be \
         compared again",
        first.check,
        in_words(grace.length)
    ));
    // KWDB may move ranges meanwhile.
    ctx.state.comparisons.outdate_proof();
    // This wait has its own limit, which may be longer than that of the stage.
    ctx.state.timers.restart(ctx.at);
    Some(Verdict::Wait(format!("the checks to pass: {}", first.message)))
}

/// Samples the replicas that have arrived while the step waits for more, because clients miss rows while a short
/// one has the lease. Returns the step's `verdict`, unless such a replica needs a cure first.
pub(in crate::execute) fn count_arrivals(ctx: &mut Ctx<'_>, verdict: Verdict) -> Verdict {
    let state = &mut *ctx.state;
    let (occasion, effort) = match state.current_step() {
        Some(Step::AwaitEmpty { .. }) => (Occasion::Midway, Effort::WhileEmptying),
        // Unlike the emptying of a node, balancing can be stopped until all ranges are proven.
        Some(Step::AwaitBalance) => (Occasion::Move, Effort::WhileSpreading),
        Some(Step::Stop { .. }) if state.stage == Stage::Step && matches!(verdict, Verdict::Wait(_)) => {
            count_once_down(state);
            return verdict;
        }
        _ => return verdict,
    };
    let is_watched = state.is_guarding() || state.guard.is_recommissioned();
    if state.stage != Stage::Step || is_watched || !matches!(verdict, Verdict::Moving(_)) {
        return verdict;
    }

    if let Some((sample, _)) = state.comparisons.unjudged() {
        if !sample.short.is_empty() && !state.ledger.is_cure_of(&sample.short) {
            return Verdict::Compare(occasion);
        }
        state.comparisons.put_result_aside();
    }

    if may_sample(state) && state.comparisons.is_midway_due(ctx.at) {
        state.comparisons.want(effort);
    }
    verdict
}

/// Uses the time for which the stopped nodes must stay down. The next proof judges the result, and has less to count.
fn count_once_down(state: &mut State) {
    let has_counted = matches!(state.comparisons.unjudged(), Some((_, Effort::WhileDown)));
    if !has_counted && stop::have_all_exited(state) && state.comparisons.has_series() && may_sample(state) {
        state.comparisons.want(Effort::WhileDown);
    }
}

fn may_sample(state: &State) -> bool {
    state.comparisons.are_needed()
        && !repair::is_urgent(state)
        && !state.ledger.ignores_short_replicas()
        && state.crashes().next().is_none()
}

/// Proves the rows before a wait for balance, if balancing is off until they are. A repair always does.
pub(in crate::execute) fn compare_if_balancing_waits(ctx: &Ctx<'_>) -> Option<Verdict> {
    let ledger = &ctx.state.ledger;
    if !is_due(ctx.state, ctx.obs) {
        return None;
    }
    if ctx.state.is_repair() && !ledger.are_rows_proven() {
        return Some(Verdict::Compare(Occasion::End));
    }
    ledger.holds_balancing_for_rows().then_some(Verdict::Compare(Occasion::Move))
}
