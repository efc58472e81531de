//! The machine for callers who perform its effects themselves.

use jiff::Timestamp;

use super::Machine;
use super::io::{Extension, Input, JournalState, Output};
use crate::comparison::Comparison;
use crate::execute::event::{Effect, Event};
use crate::execute::state::State;

/// Handles one event, and returns the new state and the effects.
///
/// `at` is the current time on the caller's clock. Perform the effects in order. If the last one is a poll,
/// an action or a sleep, pass its result as the next event. The operation has ended when
/// [`Ledger::ended`](crate::journal::Ledger::ended) is set.
///
/// No effect can run a hook, so each hook of the plan fails. Nor are the rows of replicas compared.
pub fn step(state: &State, at: Timestamp, event: Event) -> (State, Vec<Effect>) {
    let mut machine = Machine::with_state(state.clone());
    machine.handle(at, Input::Event(event));

    let lease_lapses = 0;
    let mut effects = Vec::new();
    loop {
        match machine.next_output(at) {
            Output::Effect(effect @ (Effect::Record(_) | Effect::Notify(_))) => effects.push(effect),
            Output::Effect(last) => {
                effects.push(last);
                break;
            }
            Output::AwaitHook | Output::End(_) => break,

            // The caller of `step` must hold the lock, and stop if it cannot write a record. So answer that
            // the journal is written, and that the lease has never expired.
            Output::Sync { .. } => {
                machine.handle(at, Input::Journal(JournalState::Durable));
                machine.handle(at, Input::Lease(Ok(lease_lapses)));
            }
            Output::ExtendLease(_) => {
                machine.handle(at, Input::Extended(Extension::Granted));
                machine.handle(at, Input::Lease(Ok(lease_lapses)));
            }
            Output::Yield => machine.handle(at, Input::Event(Event::Woke)),
            Output::Compare(_) => {
                let not_compared = vec!["execute::step cannot count rows".to_owned()];
                machine.handle(at, Input::Compared(Comparison { not_compared, ..Comparison::default() }));
            }
            Output::StartHook(..) => {
                let error = "execute::step cannot run hooks; use execute::Operation, or plan without hooks";
                machine.handle(at, Input::HookEnded(Err(error.to_owned())));
            }
            Output::Listen | Output::ShortenLease | Output::RepeatAppend | Output::MakeWay => {}
        }
    }
    (machine.state, effects)
}
