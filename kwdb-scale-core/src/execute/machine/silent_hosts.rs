//! Keeps the host of a gone node from holding up each poll, once it has failed to answer.
//!
//! Its silence proves nothing and forbids nothing. So it is asked only now and then, with a short deadline.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use crate::execute::event::{Look, Looked};
use crate::execute::state::State;
use crate::execute::steps::vocabulary::names::host;
use crate::fact::Fact;
use crate::ports::ProcessState;

const ASKED_EVERY: SignedDuration = SignedDuration::from_secs(15);
const SHORT_DEADLINE: Duration = Duration::from_secs(3);

/// Keeps the silent hosts of gone nodes from slowing every poll: their processes are looked for only at
/// intervals, and with a short deadline.
pub(super) fn limit_searches(state: &State, at: Timestamp, look: &mut Look) {
    look.processes.retain(|target| {
        state.gone.last_silence(target.node).is_none_or(|asked| at.duration_since(asked) >= ASKED_EVERY)
    });

    for target in look.processes.iter_mut().filter(|target| state.gone.last_silence(target.node).is_some()) {
        target.deadline = SHORT_DEADLINE;
    }
}

/// Notes for each gone node whether its host has answered, if this poll has asked it. A silent host is then
/// asked only now and then, so that it does not delay every poll.
pub(super) fn record_answers(state: &mut State, at: Timestamp, looked: &Looked) {
    let mut gone = state.ledger.plan.change.remove.clone();
    gone.retain(|node| state.is_repair() || state.is_node_gone(*node));

    for node in gone {
        let inspection = host(&state.ledger, node).and_then(|host| looked.hosts.get(host));
        let is_silent = match (looked.processes.get(&node), inspection) {
            (Some(process), _) => *process == ProcessState::Unknown,
            (None, Some(facts)) => matches!(facts, Fact::Unknown(_)),
            (None, None) => continue,
        };

        state.gone.note_attempt(node, is_silent, at);
    }
}
