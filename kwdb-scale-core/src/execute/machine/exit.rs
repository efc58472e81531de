//! Decides whether a run may leave its step, and with it the [guard](crate::execute::guard).
//!
//! A stop, a shutdown, a pause, a failed mark and a new round of checks all ask [`may_leave`]. If the answer
//! is no, they wait until no range drops replicas. Ranges are counted only while the journal shows all nodes
//! marked, so a mark that is incomplete or has failed is taken back instead.
//!
//! A second request, a lost lock, a failed journal and the deadlines do not ask. Their endings name the
//! danger.

use jiff::Timestamp;

use crate::execute::state::{Stage, State};
use crate::execute::steps::marks::retreat;
use crate::execute::steps::stages::recheck;
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::journal::{Act, StopReason};
use crate::topology::NodeId;

/// Returns `true` if the run may stop, pause or repeat its checks now, instead of doing what the step has
/// decided (`next`). It may not skip a recommission, nor leave a live node marked (`exposed_nodes`) while
/// ranges may drop replicas, because no guard would watch them.
pub(super) fn may_leave(state: &State, next: &Verdict, at: Timestamp) -> bool {
    match next {
        Verdict::Act(Act::Recommission { .. }) => false,
        Verdict::Act(_) | Verdict::Stop(_) => exposed_nodes(state, at).is_empty(),
        _ => !state.is_guarding() && exposed_nodes(state, at).is_empty(),
    }
}

/// Returns the live nodes of the step that are seen with our mark, if ranges may drop replicas.
fn exposed_nodes(state: &State, at: Timestamp) -> Vec<NodeId> {
    let mut nodes = state.sighting(state.witnesses.roll_call(), at).returnable_nodes();
    nodes.retain(|node| state.may_drop_replicas() && state.roster.is_marked(*node));
    nodes
}

/// Returns the step's `verdict`, unless the run is about to leave live nodes marked without the guard, while
/// ranges may drop replicas. In the two cases below, it recommissions those nodes first.
pub(super) fn clear_the_way(ctx: &mut Ctx<'_>, verdict: Verdict) -> Verdict {
    if ctx.state.stage != Stage::Step {
        return verdict;
    }
    if may_leave(ctx.state, &verdict, ctx.at) {
        // A stop that has waited for the recommission takes effect now.
        return match ctx.state.deferred_stop.take() {
            Some(stopped) => Verdict::Stop(stopped),
            None => verdict,
        };
    }

    let exposed = exposed_nodes(ctx.state, ctx.at);
    let has_mark_failed = exposed.iter().any(|node| ctx.state.ledger.mark_failed(*node));
    match verdict {
        // The call to mark has failed, but KWDB has set the mark. Put the stop off until that is undone.
        Verdict::Stop(stopped) if has_mark_failed && stopped.reason != StopReason::Recommissioned => {
            ctx.state.deferred_stop = Some(stopped);
        }
        // A stop, a pause or new checks must come before this mark, so take the earlier marks back.
        Verdict::Act(Act::Mark { nodes }) if must_leave_before_marking(ctx, &nodes) => {}
        verdict => return verdict,
    }
    retreat::keep_trying(ctx, exposed)
}

/// Returns `true` if a stop, a pause or a new round of checks has to come before the mark of `nodes`.
fn must_leave_before_marking(ctx: &Ctx<'_>, nodes: &[NodeId]) -> bool {
    let state = &*ctx.state;
    let is_asked = state.ending.halt.is_some() || state.ending.is_pausing();
    let adds_a_mark = !nodes.iter().all(|node| state.roster.is_marked(*node));
    state.deferred_stop.is_some() || (is_asked && adds_a_mark) || recheck::is_due(state, ctx.obs, nodes)
}
