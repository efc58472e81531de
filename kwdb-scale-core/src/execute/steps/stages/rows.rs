//! Keeps a run from beginning to copy time-series ranges if their comparison would refuse a plan.
//!
//! The preflight judges the start. After a resume or a recommission, the first new mark or join is judged
//! again, and so is the end of a pause, which switches balancing on.

use crate::assess::{Assessment, When, advise_rewrite, copies_series};
use crate::comparison::{self, Comparison, Crash};
use crate::execute::event::Checks;
use crate::execute::state::{Occasion, Stage, State};
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::journal::{StopReason, Stopped};
use crate::policy::TS_REBALANCE;
use crate::request::{Request, ShortReplicas};

/// Returns `true` if the next mark or join waits for a comparison. A repair never does.
pub(in crate::execute) fn must_be_compared(state: &State) -> bool {
    state.comparisons.must_precede_copying() && !state.is_repair()
}

/// Returns the checks for a `request` that is the rest of the plan, or its next part. They get the comparison
/// once there is one.
pub(super) fn checks(state: &State, when: When, request: Request) -> Checks {
    let mut checks = Checks::new(when, request);
    checks.rows = state.comparisons.result(Occasion::Copy).cloned();

    // A plan that was made as the cure stays the cure, unless another node lacks rows too.
    let ledger = &state.ledger;
    let is_cure = ledger.is_planned_cure()
        && checks
            .rows
            .iter()
            .flat_map(Comparison::differing)
            .all(|replica| ledger.plan.change.remove == [replica.node]);
    if is_cure || ledger.ignores_short_replicas() {
        let mut options = checks.request.operation.extra_options();
        options.short_replicas = ShortReplicas::Ignore;
        checks.request.operation = checks.request.operation.with(options);
    }
    checks
}

/// Has the rows compared, once every other check has passed. Returns `None` if they are, or need not be.
pub(super) fn await_comparison(ctx: &mut Ctx<'_>, assessment: &Assessment) -> Option<Verdict> {
    if !must_be_compared(ctx.state)
        || !copies_series(ctx.obs, &assessment.change)
        || assessment.rows.is_some()
    {
        return None;
    }

    ctx.state.comparisons.want(Occasion::Copy);
    if ctx.state.is_comparison_due() {
        return Some(Verdict::Again);
    }
    Some(Verdict::Wait("the rows of time-series replicas to be compared".to_owned()))
}

/// Stops at once if the comparison refuses, because another poll would not change it.
pub(super) fn stop_if_refused(ctx: &Ctx<'_>, assessment: &Assessment) -> Option<Verdict> {
    let refusal =
        assessment.refusals().find(|finding| comparison::CHECKS.contains(&finding.check.as_str()))?;
    let advice = match advise_rewrite(ctx.obs) {
        _ if refusal.check != comparison::CHECK => format!("{}; then resume", refusal.cure.as_ref()?),
        Some(rewrite) => format!("{rewrite}; then resume"),
        None => format!(
            "undo this operation, then plan again; the undo lets KWDB balance, which can copy short replicas over \
             good ones, so at once SET CLUSTER SETTING {TS_REBALANCE} = false"
        ),
    };
    Some(Verdict::Stop(stop(ctx.state, &refusal.message, refusal.evidence.clone(), advice)))
}

/// Returns the stop of a run whose comparison has taken a member down.
pub(in crate::execute) fn stop_for_crash(state: &State, comparison: &Comparison) -> Option<Stopped> {
    let crash = comparison.crashes.first()?;
    let evidence = comparison.crashes.iter().skip(1).map(Crash::describe).collect();
    Some(stop(state, &crash.describe(), evidence, crash.cure()))
}

fn stop(state: &State, why: &str, evidence: Vec<String>, advice: String) -> Stopped {
    let (reason, message) = match state.stage {
        Stage::Preflight => (StopReason::Refused, format!("{why}; nothing was done")),
        Stage::Continue => (StopReason::Suspended, format!("still paused: {why}")),
        _ => (StopReason::GateClosed, format!("no further node was marked or started: {why}")),
    };
    Stopped { reason, message, evidence, next: vec![advice] }
}
