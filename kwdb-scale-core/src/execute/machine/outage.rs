//! Decides whether an operation may wait for a shared store that is down.
//!
//! An outage begins where a failure of any other journal or lock would stop the run. The steps keep polling
//! until one has something to record. Its effects are then held, and only the members are watched. The run
//! stops as soon as the cluster needs attention, so that a person or a repair can take over.

use jiff::Timestamp;

use super::permit::Failure;
use crate::execute::event::Look;
use crate::execute::state::State;
use crate::execute::steps::vocabulary::names::name;
use crate::fact::Fact;
use crate::journal::{End, StopReason};
use crate::observation::gone::is_down;
use crate::observation::roll_call;
use crate::observation::{Node, Observation};
use crate::plan::Step;
use crate::topology::{NodeClass, NodeId};

#[derive(Debug)]
pub(super) struct Outage {
    pub since: Timestamp,
    /// The failure with which the run stops if it cannot wait any longer.
    pub failure: Failure,
    /// The time of the next poll while effects are held.
    pub next_poll: Timestamp,
}

/// Returns `true` if `failure` only means that the shared store is down, and the run may wait for it. It may
/// not before its first checks have passed (`admitted`), if that would delay a repair, or if it is stopping
/// anyway, other than for a pause.
pub(super) fn may_wait(state: &State, failure: &Failure) -> bool {
    let delays_repair = state.is_repair() || state.ending.gives_way();
    let is_stopping = match &state.ledger.ended {
        Some(End::Stopped(stopped)) if stopped.reason != StopReason::Suspended => true,
        _ => state.ending.halt.is_some(),
    };
    failure.is_store_outage() && state.ledger.admitted && !delays_repair && !is_stopping
}

pub(super) fn add_liveness_queries(state: &State, at: Timestamp, look: &mut Look) {
    for (gateway, query) in roll_call::asks(state.gateways(at)) {
        look.add(&gateway, query);
    }
}

/// Describes a change that ends the wait for the shared store: a member has died, or someone else has marked
/// or recommissioned a node.
///
/// This compares with the ledger and not with an earlier poll, because the store's failure is noticed late.
pub(super) fn find_death_or_foreign_mark(state: &State, obs: &Observation) -> Option<String> {
    obs.nodes.values().find_map(|node| {
        let is_ours = state.ledger.marked.contains(&node.id);
        let change = match node.decommissioning {
            // This mark remains from a decommission that is over.
            Fact::Known(true) if !is_ours && state.roster.is_emptied(node.id) => return None,
            Fact::Known(true) if !is_ours => "was marked by someone else",
            Fact::Known(false) if must_be_marked(state, node.id) => "was recommissioned by someone else",
            _ if has_died(state, obs, node) => "is down",
            _ => return None,
        };
        Some(format!("{} {change}", name(&state.ledger, node.id)))
    })
}

/// Returns `true` if a finished step has marked the node, and this operation is not taking that back.
fn must_be_marked(state: &State, node: NodeId) -> bool {
    let ledger = &state.ledger;
    let mut finished = ledger.plan.steps.iter().take(ledger.cursor);
    let was_marked = finished.any(|step| matches!(step, Step::Mark { nodes } if nodes.contains(&node)));
    was_marked && !ledger.withdrawn.contains(&node) && !state.ending.is_undoing()
}

fn has_died(state: &State, obs: &Observation, node: &Node) -> bool {
    let planned = state.ledger.plan.fingerprint.nodes.get(&node.id);
    let was_dead = planned.is_some_and(|planned| planned.class == NodeClass::Dead);
    is_down(obs, node) && !was_dead && !state.ledger.stopped.contains(&node.id)
}
