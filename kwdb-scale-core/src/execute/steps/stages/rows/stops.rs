//! The stops of an operation whose rows cannot be proven, each with its cure.

use crate::assess::{Finding, advise_longer_counts, advise_rewrite};
use crate::comparison::{
    CRASH_CHECK, Comparison, Crash, describe_failures, describe_loss, describe_suspicion,
};
use crate::execute::state::State;
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::journal::{StopReason, Stopped};
use crate::observation::Observation;
use crate::plan::Step;
use crate::topology::NodeClass;

/// Returns the stop for the members that a count has crashed, unless `obs` shows that they have been removed.
pub(in crate::execute) fn for_crashes(state: &State, obs: Option<&Observation>) -> Option<Stopped> {
    let is_removed = |crash: &&Crash| {
        obs.and_then(|obs| obs.nodes.get(&crash.node)).is_some_and(|node| node.class == NodeClass::Removed)
    };
    let mut crashes = state.crashes().filter(|crash| !is_removed(crash));
    let first = crashes.next()?;

    let again = if state.ledger.admitted { "resume" } else { "make a new plan" };
    let advice = format!("{}; to count its rows again, {again} with --accept {CRASH_CHECK}", first.cure());
    Some(stop(
        state,
        StopReason::CountCrashed,
        &first.describe(),
        crashes.map(Crash::describe).collect(),
        advice,
    ))
}

pub(super) fn for_short_replicas(state: &State, obs: &Observation, result: &Comparison) -> Stopped {
    let advice = match advise_rewrite(obs) {
        Some(rewrite) => format!("{rewrite}; then resume"),
        None => "undo this operation, which leaves time-series balancing off; then plan again".to_owned(),
    };
    stop(state, StopReason::ShortReplica, &describe_loss(&result.short), list(state, &result.short), advice)
}

pub(super) fn for_suspicion(state: &State, result: &Comparison) -> Stopped {
    let why = describe_suspicion(&result.suspected);
    let advice = "resume once every node has caught up and the cluster is less busy".to_owned();
    stop(state, StopReason::GateClosed, &why, list(state, &result.suspected), advice)
}

pub(super) fn for_failures(state: &State, result: &Comparison) -> Stopped {
    let advice = format!("{}; then resume", advise_longer_counts(&result.failed));
    stop(
        state,
        StopReason::GateClosed,
        &describe_failures(&result.failed),
        list(state, &result.failed),
        advice,
    )
}

pub(super) fn for_changes(state: &State, result: &Comparison) -> Stopped {
    let ranges = list(state, &result.changed).join(", ");
    let why =
        format!("KWDB moves or splits time-series ranges faster than their rows can be counted: {ranges}");
    let advice =
        "resume when it has finished; the ranges that have a good count are not counted again".to_owned();
    stop(state, StopReason::GateClosed, &why, Vec::new(), advice)
}

pub(super) fn for_cut(state: &State, why: &str, result: &Comparison) -> Stopped {
    Stopped { evidence: vec![result.to_string()], ..until_healthy(state, why) }
}

pub(super) fn until_healthy(state: &State, why: &str) -> Stopped {
    let again = if state.ledger.admitted { "resume" } else { "make a new plan" };
    let advice = format!("once status shows that all members are up, {again}");
    stop(state, StopReason::GateClosed, why, Vec::new(), advice)
}

pub(super) fn wait_until_stalled(ctx: &mut Ctx<'_>, waiting_for: String) -> Verdict {
    let limit = ctx.state.policy().stall_after;
    if ctx.gate_closed_for() < limit {
        return Verdict::Wait(waiting_for);
    }
    Verdict::Stop(until_healthy(
        ctx.state,
        &format!("timed out after {limit:#} while waiting for {waiting_for}"),
    ))
}

/// Refuses a new operation for a finding of its comparison.
pub(in crate::execute) fn for_refusal(state: &State, refusal: &Finding, evidence: Vec<String>) -> Stopped {
    let advice = refusal.cure.clone().unwrap_or_else(|| "run status --rows".to_owned());
    stop(state, StopReason::Refused, &refusal.message, evidence, advice)
}

fn list(state: &State, items: &[impl ToString]) -> Vec<String> {
    let limit = usize::try_from(state.policy().list_ranges).unwrap_or(usize::MAX);
    let mut lines = Vec::from_iter(items.iter().take(limit).map(ToString::to_string));
    if items.len() > limit {
        lines.push(format!("and {} more", items.len() - limit));
    }
    lines
}

/// `reason` applies only to an operation that has been admitted, and is not paused.
fn stop(state: &State, reason: StopReason, why: &str, evidence: Vec<String>, advice: String) -> Stopped {
    let (reason, message) = if !state.ledger.admitted {
        (StopReason::Refused, format!("{why}; nothing was done"))
    } else if state.ledger.suspended.is_some() && !state.is_repair() {
        (StopReason::Suspended, format!("still paused: {why}"))
    } else if matches!(state.current_step(), Some(Step::Join { .. } | Step::Mark { .. })) {
        (reason, format!("no further node was marked or started: {why}"))
    } else {
        (reason, why.to_owned())
    };
    Stopped { reason, message, evidence, next: vec![advice] }
}
