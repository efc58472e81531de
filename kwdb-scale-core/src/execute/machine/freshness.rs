//! Keeps an action from resting on old liveness.
//!
//! A scan, a host, the journal or the lock can take long after the members have answered. The action is then
//! held while they are asked again. It begins if nothing has changed, however long that one round trip takes.

use jiff::{SignedDuration, Timestamp};

use super::io::Output;
use super::{Machine, Turn};
use crate::execute::event::{Effect, Look, Looked, Order};
use crate::execute::members::roll_call::{self, RollCall};
use crate::ports::PortErrorKind;

/// The age of a poll up to which an action may rest on it.
const FRESH_FOR: SignedDuration = SignedDuration::from_secs(5);

impl Machine {
    /// Begins an action that has its record and its lease. If it rests on liveness that was read too long
    /// ago, holds it instead, and returns a poll that asks the members again.
    pub(super) fn begin_action_if_fresh(&mut self, at: Timestamp, order: Box<Order>) -> Output {
        let witnesses = &self.state.witnesses;
        let is_fresh = witnesses.asked_at().is_some_and(|asked| at.duration_since(asked) <= FRESH_FOR);
        if is_fresh || !order.act.needs_witnesses() {
            return self.begin_action(order);
        }

        let members =
            self.state.members().into_iter().filter(|member| witnesses.roll_call().has_answered(member.node));
        let look = Look { asks: roll_call::asks(members), ..Look::default() };
        self.state.held_order = Some(order);
        Output::Effect(Effect::Look(look))
    }

    /// Decides on an action that was held because its facts were old. Releases it if enough members have
    /// confirmed in `looked` that nothing has changed, and otherwise refuses it.
    pub(super) fn judge_held_order(&mut self, at: Timestamp, order: Box<Order>, looked: &Looked) {
        let call = RollCall::new(&self.state.members(), &looked.replies);
        if call.count_witnesses() < self.state.views_needed()
            || call.has_changed_since(self.state.witnesses.roll_call())
        {
            return self.refuse_outdated_action();
        }

        self.state.witnesses.note_poll_sent(at);
        self.turn = Turn::Refreshed(order);
    }

    /// Fails an action with a transient error, so that its step decides again after the next poll.
    pub(super) fn refuse_outdated_action(&mut self) {
        let message = "it was not begun, because the members have not confirmed that nothing has changed";
        self.refuse_action(PortErrorKind::Unreachable, message.to_owned());
    }
}
