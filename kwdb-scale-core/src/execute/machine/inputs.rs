//! Handles the inputs of the machine.

use std::mem;

use jiff::Timestamp;

use super::io::{Input, Output};
use super::transition::{Answer, Transition};
use super::{HookState, Machine, Turn, outage, sight};
use crate::execute::event::{Looked, Progress};
use crate::execute::members::late_calls::Call;
use crate::execute::state::Stage;
use crate::journal::{Act, ActResult, Cancel, Record, StopReason, Stopped};

impl Machine {
    pub(in crate::execute) fn handle(&mut self, at: Timestamp, input: Input) {
        // Repeat a failed append as often as the cluster is polled.
        let is_poll = matches!(input, Input::Looked(_) | Input::Checked(..));
        if is_poll && self.permit.may_repeat_append() {
            self.without_permit.push_back(Output::RepeatAppend);
        }

        match input {
            Input::Woke if self.do_effects_await_store() => self.poll_members_now(at),
            Input::Woke => {
                self.sleep = None;
                self.answer = Some(Answer::Woke);
            }
            Input::Looked(looked) => self.accept_poll(at, looked),
            Input::Checked(looked, checked) => {
                self.accept_poll(at, looked);
                self.state.checked = Some(checked);
            }
            Input::Acted(result) => self.accept_outcome(result),
            Input::Counted(batch) => self.record(Record::RowsEqual { batch }),
            Input::Compared(comparison) => self.transition(at).finish_comparison(comparison),
            Input::Unanswered(members) => self.state.late_calls.expect(Call::Recommission, members),
            Input::Advanced(error) => {
                self.ledger_before_action = None;
                self.transition(at).finish_part_of_action(&error);
            }
            Input::HookEnded(result) => self.hook = HookState::Ended(result),
            Input::MadeWay(report) => self.begin_repair(at, report),

            Input::Cancel(Cancel::Leave) | Input::Shutdown if self.store_outage.is_some() => {
                self.give_up_on_store("it was asked to stop while the store was down".to_owned());
            }
            Input::Cancel(how) => self.interrupt(at).cancel(how),
            Input::Shutdown if self.state.ending.halt.is_some() => {}
            Input::Shutdown => self.interrupt(at).shut_down(),
            Input::Pause(when) => self.schedule_pause(when),

            Input::Journal(journal) => self.permit.journal = journal,
            Input::Lease(lapses) => self.accept_lease(at, lapses),
            Input::Extended(extension) => self.accept_extension(at, extension),
            Input::Panicked(message) => self.stop_after_panic(at, &message),
        }
    }

    /// Makes the next poll during an outage of the store due at once. The answer to a move request also ends
    /// a sleep, and would end each further one until a poll has collected it.
    fn poll_members_now(&mut self, at: Timestamp) {
        if let Some(outage) = &mut self.store_outage {
            outage.next_poll = at;
        }
    }

    /// Keeps the results of a poll for the current step. Two kinds of poll are handled here instead: one that
    /// confirms the facts for a waiting action (`held_order`), and one that only watches the members while
    /// the shared store is down (`outage`).
    fn accept_poll(&mut self, at: Timestamp, mut looked: Looked) {
        // If the lock's lease has expired during the poll, send no new nudges. Still keep the answers to
        // earlier ones.
        looked.can_nudge &= !self.permit.is_poll_stale();
        self.nudged.append(&mut looked.nudged);
        self.state.checked = None;

        if let Some(order) = self.state.held_order.take() {
            self.judge_held_order(at, order, &looked);
        } else if self.store_outage.is_some()
            && let Some(change) = outage::find_death_or_foreign_mark(&self.state, &self.observation(&looked))
        {
            self.give_up_on_store(format!("{change}, so the operation no longer waits for the store"));
        } else if self.do_effects_await_store() {
            sight::take_roll_call(&mut self.state, at, &looked);
        } else {
            self.answer = Some(Answer::Looked(Box::new(looked)));
        }
    }

    /// Keeps the result of an action for the current step. If the action has succeeded although the journal
    /// could not be written, makes the run end instead.
    fn accept_outcome(&mut self, result: ActResult) {
        if self.permit.are_records_durable() || matches!(result, ActResult::Failed { .. }) {
            self.answer = Some(Answer::Acted(result));
            return;
        }

        // Only the guard's recommission runs without waiting for the journal. `accept_lease` sees this flag,
        // and ends the run.
        self.has_unrecorded_recommission = true;
        if let Some(Act::Recommission { nodes }) = &self.state.ledger.pending {
            self.state.ledger.cleared_marks.extend(nodes);
        }
    }

    /// Passes on the `report` about the operations that were undone for this repair, and enters its step.
    fn begin_repair(&mut self, at: Timestamp, report: Vec<Progress>) {
        for progress in report {
            self.notify_now(progress);
        }
        self.state.enter(Stage::Step, at);
    }

    /// Abandons the current poll or sleep, because the caller has asked to stop, pause or undo. The outcome
    /// of a finished action is recorded first. Returns the `Transition` through which the request then
    /// changes the state.
    fn interrupt(&mut self, at: Timestamp) -> Transition<'_> {
        self.turn = Turn::Sync;
        self.sleep = None;

        // Fail any action that has not begun: one that waits for the shared store to return, or for a fresh
        // roll call (`held_order`).
        if self.queued_action().is_some() {
            self.refuse_stale_action();
        }
        if self.state.held_order.take().is_some() {
            self.refuse_outdated_action();
        }
        if let Some(outcome @ Answer::Acted(_)) = self.answer.take() {
            self.transition(at).handle(outcome);
        }

        self.effects.retain(|effect| matches!(effect, Output::Record(_) | Output::Notify(_)));
        self.transition(at)
    }

    fn schedule_pause(&mut self, when: Timestamp) {
        // The removal of dead nodes is never paused before the data is safe.
        if !self.state.ledger.plan.marks_dead_nodes() || self.state.ledger.is_data_safe() {
            self.state.ending.pause_no_later_than(when);
            self.state.schedule.end_rest();
            self.sleep = None;
        }
    }

    /// Ends the run because a port has panicked. Records that in the journal only if all earlier records are
    /// written, so that it gets no gap.
    fn stop_after_panic(&mut self, at: Timestamp, message: &str) {
        let queued_effects = mem::take(&mut self.effects);
        let has_gap = !self.permit.are_records_durable()
            || queued_effects.iter().any(|effect| matches!(effect, Output::Record(_)));

        // The panic replaces any end that was decided before it.
        self.state.ledger.ended = None;
        self.transition(at).stop(Stopped::new(StopReason::Panicked, format!("a port panicked: {message}")));
        if has_gap {
            self.effects.retain(|effect| matches!(effect, Output::Notify(_)));
        }
        self.turn = Turn::Close;
    }
}
