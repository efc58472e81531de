//! The stops of an operation whose rows cannot be proven, each with its cure.

use std::collections::BTreeSet;

use crate::assess::{Finding, advise_longer_counts, advise_rewrite};
use crate::comparison::{
    CRASH_CHECK, Comparison, Crash, describe_failures, describe_loss, describe_suspicion, live_voters,
};
use crate::execute::state::State;
use crate::execute::steps::vocabulary::names::name;
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::journal::{StopReason, Stopped};
use crate::observation::Observation;
use crate::plan::Step;
use crate::request::SHORT_REPLICAS_RISK;
use crate::topology::{NodeClass, NodeId};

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
    let advice = match (advise_rewrite(obs), find_trustworthy(obs, result)) {
        (Some(_), Some(nodes)) => format!(
            "the copies have arrived short, so restore their rows from the other replicas: kwscale rewrite-rows \
             --trust {nodes}; then resume"
        ),
        (Some(rewrite), None) => format!("{rewrite}; then resume"),
        (None, _) => {
            "undo this operation, which leaves time-series balancing off; then plan again".to_owned()
        }
    };
    stop(state, StopReason::ShortReplica, &describe_loss(&result.short), list(state, &result.short), advice)
}

/// Lists the nodes with the complete replicas, if all short ones are known to have arrived so.
fn find_trustworthy(obs: &Observation, result: &Comparison) -> Option<String> {
    if !result.short_in_doubt().is_empty() {
        return None;
    }

    let mut nodes = BTreeSet::new();
    for range in result.short_copies.iter().filter_map(|id| obs.range(*id)) {
        let is_short = |node: &NodeId| {
            result.differing().any(|replica| (replica.range, replica.node) == (range.range_id, *node))
        };
        nodes.extend(live_voters(obs, range).into_iter().filter(|node| !is_short(node)));
    }
    (!nodes.is_empty()).then(|| Vec::from_iter(nodes.iter().map(|node| node.0.to_string())).join(","))
}

pub(super) fn for_cure(state: &State) -> Stopped {
    let advice = "let kwscale rewrite-rows finish; then resume".to_owned();
    stop(state, StopReason::ShortReplica, "the data is held still for a cure of the rows", Vec::new(), advice)
}

pub(super) fn for_crash_loop(state: &State, member: NodeId) -> Stopped {
    let member = name(&state.ledger, member);
    let why = format!("{member} keeps crashing, and may lose rows each time");
    let advice = format!("find out why {member} fails, and fix or replace it; then resume");
    stop(state, StopReason::GateClosed, &why, Vec::new(), advice)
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

    let mut next = vec![advice];
    if state.ledger.is_data_held() && state.ledger.plan.request.operation.has_risk(SHORT_REPLICAS_RISK) {
        next.push(format!(
            "or, to accept that the last copy of some rows may be deleted, resume with --accept {SHORT_REPLICAS_RISK}"
        ));
    }
    Stopped { reason, message, evidence, next }
}
