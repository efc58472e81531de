//! Drains an empty node in a step of its own.

use jiff::Timestamp;

use super::leaving_nodes::down::count_expired_views;
use super::stop::{block_unless_empty, build_precondition_poll, check_preconditions};
use super::vocabulary::names::name;
use super::vocabulary::verdict::{self, Ctx, Verdict};
use super::vocabulary::view::gateway_views;
use crate::execute::event::Look;
use crate::execute::state::State;
use crate::execute::state::work::Gate;
use crate::journal::{Act, ActResult};
use crate::topology::NodeId;

pub(super) fn build_poll(state: &State, gate: &Gate, at: Timestamp, node: NodeId) -> Look {
    build_precondition_poll(state, gate, at, &[node])
}

/// A drain cannot be undone, so it has the same conditions as a stop.
pub(super) fn decide(ctx: &mut Ctx<'_>, gate: &mut Gate, node: NodeId) -> Verdict {
    let needed = ctx.state.views_needed();
    let name = name(&ctx.state.ledger, node);
    if let Some(verdict) = block_unless_empty(ctx, node) {
        return verdict;
    }

    if count_expired_views(ctx, node) >= needed {
        return Verdict::Done(format!("{name} is down already"));
    }
    let all_see_it_drained = gateway_views(ctx.looked)
        .iter()
        .filter_map(|view| view.liveness_of(node))
        .all(|(row, _)| row.draining == Some(true));
    if all_see_it_drained {
        return Verdict::Done(format!("{name} is drained"));
    }
    if matches!(ctx.state.ledger.last, Some((Act::Drain { .. }, ActResult::Done(_)))) {
        return Verdict::Wait(format!("{needed} members to see that {name} is drained"));
    }

    check_preconditions(ctx, gate, node)
        .unwrap_or_else(|| verdict::attempt(ctx, Act::Drain { node }, &format!("draining {name}")))
}
