//! Handles the inputs of the machine.

use std::mem;

use jiff::Timestamp;

use super::fence::{Failure, Urgency};
use super::io::{Extension, Input};
use super::transition::Transition;
use super::{HookState, Machine, Turn};
use crate::execute::event::{Effect, Event, Looked, Order, Progress};
use crate::execute::state::Stage;
use crate::execute::summary;
use crate::journal::{ActResult, StopReason, Stopped};
use crate::ports::{PortError, PortErrorKind};
use crate::time::later;

impl Machine {
    pub(in crate::execute) fn handle(&mut self, at: Timestamp, input: Input) {
        match input {
            Input::Event(event @ (Event::Start | Event::Woke)) => {
                self.sleep = None;
                self.answer = Some(event);
            }
            Input::Event(Event::Looked(looked)) => self.accept_poll(looked),
            Input::Checked(looked, checked) => {
                self.accept_poll(looked);
                self.state.run.checked = Some(checked);
            }
            Input::Event(Event::Acted(result)) => self.accept_outcome(result),
            Input::HookEnded(result) => self.hook = HookState::Ended(result),
            Input::MadeWay(notes) => self.begin_repair(at, notes),

            Input::Event(request @ Event::Cancel(_)) => self.interrupt(at).handle(request),
            Input::Shutdown if self.state.ending.halt.is_some() => {}
            Input::Shutdown => self.interrupt(at).shut_down(),
            Input::Pause(when) => self.schedule_pause(when),

            Input::Journal(journal) => self.fence.journal = journal,
            Input::Lease(lapses) => self.accept_lease(at, lapses),
            Input::Extended(extension) => self.accept_extension(at, extension),
            Input::Panicked(message) => self.stop_after_panic(at, &message),
        }
    }

    fn accept_poll(&mut self, mut looked: Looked) {
        looked.can_nudge &= !self.fence.is_stale();
        self.nudged.append(&mut looked.nudged);
        self.state.run.checked = None;
        self.answer = Some(Event::Looked(looked));
    }

    fn accept_outcome(&mut self, result: ActResult) {
        if self.fence.is_durable() || matches!(result, ActResult::Failed { .. }) {
            self.answer = Some(Event::Acted(result));
            return;
        }

        // Only the guard's recommission can run before its record is durable.
        let message = "a member went down while ranges were dropping replicas, so the leaving nodes were \
                       recommissioned; the journal could not record that, so the operation can only be undone";
        let next = "undo the operation when the journal can be written again, then make a new plan";
        self.abort(Stopped { next: vec![next.to_owned()], ..Stopped::new(StopReason::Journal, message) });

        // The stop's evidence has the recommission. Make the ledger agree with the journal, so that the caller
        // is not advised to resume.
        self.state.ledger.withdrawn.clear();
    }

    fn begin_repair(&mut self, at: Timestamp, notes: Vec<String>) {
        for text in notes.into_iter().rev() {
            self.effects.push_front(Effect::Notify(Progress::Note { text }));
        }
        self.state.enter(Stage::Step, at);
    }

    /// Abandons the current poll or sleep for a request of the caller. The outcome of an action is recorded first.
    fn interrupt(&mut self, at: Timestamp) -> Transition<'_> {
        self.turn = Turn::Sync;
        self.sleep = None;

        if let Some(outcome @ Event::Acted(_)) = self.answer.take() {
            self.transition(at).handle(outcome);
            self.effects.retain(|effect| matches!(effect, Effect::Record(_) | Effect::Notify(_)));
        }
        self.transition(at)
    }

    fn schedule_pause(&mut self, when: Timestamp) {
        // The removal of dead nodes is never paused.
        if self.state.ledger.plan.gone().is_empty() {
            self.state.ending.pause_no_later_than(when);
            self.sleep = None;
        }
    }

    fn accept_lease(&mut self, at: Timestamp, lapses: Result<u32, PortError>) {
        let result = match mem::take(&mut self.turn) {
            Turn::Sync => self.finish_sync(at, lapses),
            Turn::Extend(order) => self.finish_extension(at, lapses, order),
            other => {
                self.turn = other;
                Ok(())
            }
        };

        if let Err(failure) = result {
            self.fail(&failure);
        }
    }

    fn finish_sync(&mut self, at: Timestamp, lapses: Result<u32, PortError>) -> Result<(), Failure> {
        let urgency = self.urgency();
        self.fence.check_journal(urgency)?;
        if !self.state.has_ended() {
            self.fence.check_lease(at, lapses, urgency)?;
        }

        // Members may have changed while the lease was expired. Check them again, as after a resume.
        if self.fence.is_stale() {
            self.state.run.is_resumed = true;
            self.state.run.is_rechecked = false;
        }

        if self.fence.is_durable() || urgency != Urgency::Normal {
            self.turn = Turn::Release;
        }
        Ok(())
    }

    fn accept_extension(&mut self, at: Timestamp, extension: Extension) {
        let Turn::Extend(order) = &self.turn else { return };
        let length = order.time_limit();

        match extension {
            Extension::Unsupported { held_until: Some(until) } if until < later(at, length) => {
                let message = format!(
                    "the lease of the operation lock does not outlast the action's deadline; make it last \
                     {length:#}, or implement LockGuard::extend"
                );
                self.refuse_action(PortErrorKind::Denied, message);
            }
            Extension::Granted | Extension::Unsupported { .. } => self.is_lease_extended = true,
            Extension::Failed(error) => self.fail(&Failure::of_lock(error)),
        }
    }

    fn finish_extension(
        &mut self,
        at: Timestamp,
        lapses: Result<u32, PortError>,
        order: Box<Order>,
    ) -> Result<(), Failure> {
        self.fence.check_lease(at, lapses, Urgency::Normal)?;

        if self.fence.is_stale() {
            self.refuse_stale_action();
        } else {
            self.turn = Turn::Act(order);
        }
        Ok(())
    }

    /// Fails an action with a transient error, so that its step decides again after the next poll.
    fn refuse_stale_action(&mut self) {
        let message = "it was not begun, because the lease of the operation lock had expired";
        self.refuse_action(PortErrorKind::Unreachable, message.to_owned());
    }

    fn refuse_action(&mut self, kind: PortErrorKind, message: String) {
        self.turn = Turn::Sync;
        self.answer = Some(Event::Acted(ActResult::Failed { kind, message }));
    }

    fn fail(&mut self, failure: &Failure) {
        if let Some(ledger) = self.ledger_before_action.take() {
            self.state.ledger = ledger;
        }
        self.state.ledger.is_outdated = failure.is_takeover();
        self.abort(failure.to_stop());
    }

    /// Ends the run without a record.
    fn abort(&mut self, stopped: Stopped) {
        let end = summary::with_evidence(&self.state, stopped);

        self.effects = [Effect::Notify(Progress::Ended { end: end.clone() })].into();
        self.state.ledger.ended = Some(end);
        self.turn = Turn::Close;
    }

    /// Ends the run, and records that unless the journal lacks an earlier record.
    fn stop_after_panic(&mut self, at: Timestamp, message: &str) {
        let unreleased = mem::take(&mut self.effects);
        let has_gap =
            !self.fence.is_durable() || unreleased.iter().any(|effect| matches!(effect, Effect::Record(_)));

        self.state.ledger.ended = None;
        self.transition(at).stop(Stopped::new(StopReason::Panicked, format!("a port panicked: {message}")));
        if has_gap {
            self.effects.retain(|effect| matches!(effect, Effect::Notify(_)));
        }
        self.turn = Turn::Close;
    }
}
