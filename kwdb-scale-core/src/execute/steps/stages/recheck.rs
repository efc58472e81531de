//! Checks that the remaining members can still take over, before a new mark in a later round, after a
//! resume, or if the members have changed. Before a new mark or join, it also [compares the rows](super::rows).
//!
//! Other operations may have removed members, and disks may have filled, since the preflight.

use super::rows;
use crate::assess::When;
use crate::execute::state::{Occasion, State};
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::fact::Fact;
use crate::journal::StopReason;
use crate::observation::Observation;
use crate::observe::inputs::Checks;
use crate::plan::Step;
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

    state.clearance.is_recheck_due(&state.unmarked_by_others(obs)) || rows::is_due_before_move(state, obs)
}

/// Returns the checks before a join, or for removing the nodes that leave next and are not marked yet.
pub(in crate::execute) fn checks(state: &State) -> Checks {
    if precedes_join(state) {
        return Checks::new(When::Copy, state.ledger.rest_of_plan());
    }

    let mut nodes = state.ledger.leaving_next();
    nodes.retain(|node| !state.roster.is_marked(*node));
    Checks::new(When::Mark, state.ledger.removal_of(nodes))
}

fn precedes_join(state: &State) -> bool {
    matches!(state.current_step(), Some(Step::Join { .. }))
}

pub(in crate::execute) fn decide(ctx: &mut Ctx<'_>, polls: &mut u32) -> Verdict {
    let obs = ctx.obs;
    let unknown = [obs.membership.why_unknown(), obs.ranges.why_unknown(), obs.zones.why_unknown()];
    if let Some(why) = unknown.into_iter().flatten().next() {
        return Verdict::Wait(format!("the members, ranges and zones to be read: {why}"));
    }

    let Some(assessment) = ctx.assessment.take() else { return Verdict::Again };
    if let Some(verdict) =
        rows::compare_if_member_fell(ctx).or_else(|| rows::wait_to_keep_proof(ctx, &assessment))
    {
        return verdict;
    }

    let refusals = Vec::from_iter(assessment.refusals());
    let Some(first) = refusals.first() else {
        if rows::is_due_before_move(ctx.state, obs) {
            return Verdict::Compare(Occasion::Move);
        }
        ctx.state.comparisons.end_grace();
        if precedes_join(ctx.state) {
            return Verdict::Done("no short replica keeps the node from joining".to_owned());
        }

        ctx.state.clearance.pass_with(ctx.state.unmarked_by_others(obs));
        return Verdict::Done("the remaining members can still take over the data".to_owned());
    };

    *polls += 1;
    if *polls < POLLS_TO_STOP {
        return Verdict::Wait(format!("the checks to pass: {}", first.message));
    }
    let what = if precedes_join(ctx.state) { "started" } else { "marked" };
    Verdict::stop_with(
        StopReason::GateClosed,
        format!("the cluster has changed since the plan was made, so no node was {what}: {}", first.message),
        refusals.iter().map(ToString::to_string).collect(),
        vec!["undo the operation, or fix the listed problems and then resume".to_owned()],
    )
}
