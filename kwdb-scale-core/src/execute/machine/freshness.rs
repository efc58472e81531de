//! Keeps an action from resting on old liveness.
//!
//! A scan, a host, the journal or the lock can take long after the members have answered. The action is then
//! held while they are asked again. It begins if nothing has changed, however long that one round trip takes.

use jiff::{SignedDuration, Timestamp};

use super::io::Output;
use super::{Machine, Turn};
use crate::execute::event::{Look, Looked, Order};
use crate::observation::roll_call::{self, RollCall};
use crate::ports::PortErrorKind;

/// The age of a poll up to which an action may rest on it.
const FRESH_FOR: SignedDuration = SignedDuration::from_secs(5);

impl Machine {
    /// Begins an action, once the journal and the lock allow it. If it needs witnesses, and they were asked
    /// more than `FRESH_FOR` ago, keeps it in `held_order` instead, and returns a new roll call.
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
        Output::Look(look)
    }

    /// Decides on an action that was put off because the poll behind it was too old. `looked` is a new roll
    /// call. The action goes ahead if that has enough witnesses and shows no change, and is refused
    /// otherwise.
    pub(super) fn judge_held_order(&mut self, at: Timestamp, order: Box<Order>, looked: &Looked) {
        let roll_call = RollCall::new(&self.state.members(), &looked.replies);
        if roll_call.count_witnesses() < self.state.views_needed()
            || roll_call.has_changed_since(self.state.witnesses.roll_call())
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
