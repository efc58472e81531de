//! Keeps a run from beginning to copy time-series ranges if their comparison would refuse a plan.
//!
//! The preflight judges the start. After a resume or a recommission, the first new mark or join is judged
//! again, and so is the end of a pause, which switches balancing on.

use crate::assess::{Assessment, Finding, When, advise_rewrite, copies_series};
use crate::comparison::{self, Comparison, Crash, Effort};
use crate::execute::event::Checks;
use crate::execute::state::{Occasion, Stage, State};
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::journal::{Ledger, StopReason, Stopped};
use crate::policy::TS_REBALANCE;
use crate::request::Request;
use crate::warning::{Warning, WarningKind};
use crate::words::in_words;

/// Returns `true` if the next mark or join waits for a comparison. A repair never does.
pub(in crate::execute) fn must_be_compared(state: &State) -> bool {
    state.comparisons.must_precede_copying() && !state.is_repair()
}

/// Returns the checks for a `request` that is the rest of the plan, or its next part. They get the comparison
/// once there is one.
pub(super) fn checks(state: &State, when: When, request: Request) -> Checks {
    let mut rows = state.comparisons.result(Occasion::Copy).cloned();

    // What the plan has accepted holds for the whole operation.
    if let Some(rows) = &mut rows
        && has_accepted(&state.ledger, rows)
    {
        rows.short.clear();
        rows.suspected.clear();
    }
    Checks { rows, ..Checks::new(when, request) }
}

/// Returns `true` if the plan ignores short replicas, or was made as the cure and no other node lacks rows.
fn has_accepted(ledger: &Ledger, rows: &Comparison) -> bool {
    let is_only_leaving_node = rows.differing().all(|replica| ledger.plan.change.remove == [replica.node]);
    ledger.ignores_short_replicas() || (ledger.is_planned_cure() && is_only_leaving_node)
}

/// Has the rows compared, once every other check has passed. Returns `None` if they are, or need not be.
pub(super) fn await_comparison(ctx: &mut Ctx<'_>, assessment: &Assessment) -> Option<Verdict> {
    if !must_be_compared(ctx.state)
        || !copies_series(ctx.obs, &assessment.change)
        || ctx.state.comparisons.suffices_for(Occasion::Copy)
    {
        return None;
    }

    ctx.state.comparisons.want(Occasion::Copy);
    if ctx.state.is_comparison_due() {
        return Some(Verdict::Again);
    }
    Some(Verdict::Wait("the rows of time-series replicas to be compared".to_owned()))
}

/// Stops if the comparison refuses or is void, and waits while it is worth keeping. Returns `None` if only the
/// other checks decide.
pub(super) fn judge_proof(ctx: &mut Ctx<'_>, assessment: &Assessment) -> Option<Verdict> {
    stop_if_refused(ctx, assessment)
        .or_else(|| stop_if_proof_is_void(ctx))
        .or_else(|| wait_to_keep_proof(ctx, assessment))
}

/// Stops if a member has gone down or restarted since a proof counted it.
pub(super) fn stop_if_proof_is_void(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let node = ctx.state.comparisons.hold()?.find_fallen(ctx.obs)?;
    let why = format!("{node} went down after its time-series rows were compared");

    ctx.warn_without_note(Warning::new(WarningKind::RowsNotCompared, why.clone()).with_node(node));
    Some(Verdict::Stop(stop(ctx.state, &why, Vec::new(), advise_starting_over(ctx.state))))
}

/// Waits for refusals that may pass, such as a job, because a new attempt would have to make the proof again.
/// Returns `None` if there is no proof to keep, or no hope for it.
pub(super) fn wait_to_keep_proof(ctx: &mut Ctx<'_>, assessment: &Assessment) -> Option<Verdict> {
    let hold = ctx.state.comparisons.hold()?;
    let first = assessment.refusals().next()?;
    if !hold.lasts_at(ctx.at) || !assessment.refusals().all(Finding::may_pass) {
        return None;
    }

    ctx.note(format!(
        "the rows are compared, but the check {} refuses now; waiting for up to {}, so that they need not be \
         compared again",
        first.check,
        in_words(hold.length)
    ));
    // This wait has its own limit, which may be longer than that of the stage.
    ctx.state.timers.restart(ctx.at);
    Some(Verdict::Wait(format!("the checks to pass: {}", first.message)))
}

/// Stops at once if the comparison refuses, because another poll would not change it.
fn stop_if_refused(ctx: &Ctx<'_>, assessment: &Assessment) -> Option<Verdict> {
    let refusal =
        assessment.refusals().find(|finding| comparison::CHECKS.contains(&finding.check.as_str()))?;
    let advice = match advise_rewrite(ctx.obs) {
        _ if refusal.check == comparison::FAILURE_CHECK => {
            format!(
                "{}; resume once the counts succeed, or undo this operation before a new plan",
                refusal.cure.as_ref()?
            )
        }
        _ if refusal.check != comparison::CHECK => format!("{}; then resume", refusal.cure.as_ref()?),
        Some(rewrite) => format!("{rewrite}; then resume"),
        None => format!(
            "undo this operation, then plan again; the undo lets KWDB balance, which can copy short replicas over \
             good ones, so at once SET CLUSTER SETTING {TS_REBALANCE} = false"
        ),
    };
    Some(Verdict::Stop(stop(ctx.state, &refusal.message, refusal.evidence.clone(), advice)))
}

/// Returns the stop for a comparison that has crashed a member, or that had to reach all ranges and has not.
pub(in crate::execute) fn stop_if_cut_short(
    state: &State,
    comparison: &Comparison,
    effort: Effort,
) -> Option<Stopped> {
    if let Some(crash) = comparison.crashes.first() {
        let evidence = comparison.crashes.iter().skip(1).map(Crash::describe).collect();
        return Some(stop(state, &crash.describe(), evidence, crash.cure()));
    }

    let cut = comparison.describe_cut(effort)?;
    Some(stop(state, &cut, vec![comparison.to_string()], advise_starting_over(state)))
}

fn advise_starting_over(state: &State) -> String {
    let again = if state.stage == Stage::Preflight { "make a new plan" } else { "resume" };
    format!("once status shows that all members are up, {again}; the comparison then starts over")
}

/// Refuses a new operation for a finding of its comparison.
pub(super) fn refuse(ctx: &mut Ctx<'_>, refusal: &Finding, evidence: Vec<String>) -> Verdict {
    for warning in ctx.state.ledger.short_replica_warnings() {
        ctx.warn_without_note(warning);
    }

    let advice = refusal.cure.clone().unwrap_or_else(|| "run status --rows".to_owned());
    Verdict::Stop(stop(ctx.state, &refusal.message, evidence, advice))
}

fn stop(state: &State, why: &str, evidence: Vec<String>, advice: String) -> Stopped {
    let (reason, message) = match state.stage {
        Stage::Preflight => (StopReason::Refused, format!("{why}; nothing was done")),
        Stage::Continue => (StopReason::Suspended, format!("still paused: {why}")),
        _ => (StopReason::GateClosed, format!("no further node was marked or started: {why}")),
    };
    Stopped { reason, message, evidence, next: vec![advice] }
}
