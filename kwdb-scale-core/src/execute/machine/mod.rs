//! The state machine, which turns events into effects. It uses no async code, no clock and no I/O.

mod sight;
mod transition;
mod waits;

use std::collections::VecDeque;

use jiff::Timestamp;

use super::event::{Effect, Event};
use super::state::State;
pub(super) use sight::observation;
pub(super) use transition::Transition;

/// Handles one event, and returns the new state and the effects.
///
/// `at` is the current time on the caller's clock. Perform the effects in order. If the last one is a poll,
/// an action or a sleep, pass its result as the next event. The operation has ended when
/// [`Ledger::ended`](crate::journal::Ledger::ended) is set.
pub fn step(state: &State, at: Timestamp, event: Event) -> (State, Vec<Effect>) {
    let mut next = state.clone();
    let mut effects = VecDeque::new();
    Transition { state: &mut next, at, effects: &mut effects }.handle(event);
    (next, effects.into())
}
