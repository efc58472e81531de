//! Checks that the remaining members can still take over, before a new mark if the operation was resumed or
//! the members have changed.
//!
//! Other operations may have removed members, and disks may have filled, since the preflight.

use crate::assess::When;
use crate::execute::event::Checks;
use crate::execute::state::State;
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::fact::Fact;
use crate::journal::StopReason;
use crate::observation::Observation;
use crate::topology::NodeId;

/// Number of polls in which the checks must fail before the operation stops. They span the time by which the
/// nodes' gauges lag.
pub(in crate::execute) const POLLS_TO_STOP: u32 = 8;

/// Returns `true` if the checks must run again before `to_mark` are marked.
pub(in crate::execute) fn is_due(state: &State, obs: &Observation, to_mark: &[NodeId]) -> bool {
    let is_marked = |id| obs.nodes.get(id).is_some_and(|node| node.decommissioning == Fact::Known(true));
    if to_mark.iter().all(is_marked) {
        return false;
    }

    state.clearance.is_recheck_due(&state.unmarked_by_others(obs))
}

/// Returns the checks for removing the nodes that leave next, and are not marked yet.
pub(in crate::execute) fn checks(state: &State) -> Checks {
    let mut nodes = state.ledger.leaving_next();
    nodes.retain(|node| !state.roster.is_marked(*node));
    Checks::new(When::Mark, state.ledger.removal_of(nodes))
}

pub(in crate::execute) fn decide(ctx: &mut Ctx<'_>, polls: &mut u32) -> Verdict {
    let obs = ctx.obs;
    let unknown = [obs.membership.why_unknown(), obs.ranges.why_unknown(), obs.zones.why_unknown()];
    if let Some(why) = unknown.into_iter().flatten().next() {
        return Verdict::Wait(format!("the members, ranges and zones to be read: {why}"));
    }

    let assessment = ctx.assess(&checks(ctx.state));
    let refusals = Vec::from_iter(assessment.refusals());
    let Some(first) = refusals.first() else {
        ctx.state.clearance.pass_with(ctx.state.unmarked_by_others(obs));
        return Verdict::Done("the remaining members can still take over the data".to_owned());
    };

    *polls += 1;
    if *polls < POLLS_TO_STOP {
        return Verdict::Wait(format!("the checks to pass: {}", first.message));
    }
    Verdict::stop_with(
        StopReason::GateClosed,
        format!("the cluster has changed since the plan was made, so no node was marked: {}", first.message),
        refusals.iter().map(ToString::to_string).collect(),
        vec!["undo the operation, or fix the listed problems and then resume".to_owned()],
    )
}
