//! Handles the reports on the journal and the lock: the run continues, waits out an outage, or ends.

use std::mem;

use jiff::Timestamp;

use super::io::{Extension, Output};
use super::outage::{self, Outage};
use super::permit::{Failure, Urgency, WATCH_THE_OTHER};
use super::transition::Answer;
use super::{Machine, Turn};
use crate::execute::event::{Order, Progress};
use crate::execute::report::summary;
use crate::execute::report::warnings;
use crate::execute::state::Stage;
use crate::journal::{ActResult, Record, StopReason, Stopped};
use crate::ports::{PortError, PortErrorKind};
use crate::util::time::later;
use crate::warning::{Warning, WarningKind};

impl Machine {
    /// Receives the state of the lock's lease from the driver, and continues what waited for it: the check of
    /// the journal and the lock (`Turn::Sync`), or an action that needed a longer lease (`Turn::Extend`).
    /// `lapses` is how often the lease has expired so far, or an error if the lock is not held now.
    pub(super) fn accept_lease(&mut self, at: Timestamp, lapses: Result<u32, PortError>) {
        match mem::take(&mut self.turn) {
            // Only the guard may act without a journal. The run cannot go on without one.
            Turn::Sync if self.has_unrecorded_recommission => {
                self.end_after_unrecorded_recommission(at, lapses)
            }
            Turn::Sync => self.finish_sync(at, lapses),
            Turn::Extend(order) => self.finish_extension(at, lapses, order),
            other => self.turn = other,
        }
    }

    /// Decides how the run goes on, now that the state of the journal and of the lock is known. If neither
    /// has failed, the next effect may leave (`Turn::Release`) once all records are written, or at once for
    /// the guard. Otherwise the run waits for the shared store, or ends.
    fn finish_sync(&mut self, at: Timestamp, lapses: Result<u32, PortError>) {
        let is_first_record_queued =
            matches!(self.effects.front(), Some(Output::Record(Record::Begun { .. })));
        if self.permit.are_records_durable() && !is_first_record_queued {
            self.lacks_journal = false;
        }

        let urgency = self.urgency();
        match self.find_failure(at, lapses, urgency) {
            Some(failure) if outage::may_wait(&self.state, &failure) => self.wait_out_outage(at, failure),
            Some(failure) => self.fail(&failure, Vec::new()),
            None => {
                self.end_outage(at);
                if self.permit.are_records_durable() || urgency != Urgency::Normal {
                    self.turn = Turn::Release;
                }
            }
        }

        // The members may have changed while the lock's lease was expired, so have the checks repeated, as
        // after a resume. Wait for the lease first, or they would repeat in a busy loop.
        if self.permit.is_poll_stale() && !self.permit.is_lease_expired() && self.store_outage.is_none() {
            self.state.clearance.note_gap();
        }
    }

    /// Returns the failure of the journal or of the lock, if any. If each has failed, prefers a failure that
    /// says more than that the shared store is down, such as that another process has taken the lock.
    fn find_failure(
        &mut self,
        at: Timestamp,
        lapses: Result<u32, PortError>,
        urgency: Urgency,
    ) -> Option<Failure> {
        let mut failures = Vec::from_iter(self.permit.check_journal(urgency).err());
        // A run that has ended needs no lease, unless it still waits for the store.
        if !self.state.has_ended() || self.store_outage.is_some() {
            failures.extend(self.permit.check_lease(at, lapses, urgency).err());
        }
        failures.into_iter().min_by_key(Failure::is_store_outage)
    }

    /// Begins or continues the wait for a shared store that is down. Gives up after the policy's stall time.
    fn wait_out_outage(&mut self, at: Timestamp, failure: Failure) {
        let limit = self.state.policy().stall_after;
        self.permit.distrust_poll();
        self.turn = Turn::Release;

        match &self.store_outage {
            Some(outage) if at >= later(outage.since, limit) => {
                self.give_up_on_store(format!("the store has not returned within {limit:#}"));
            }
            Some(_) => {}
            None => {
                let text = format!(
                    "the store is down; nothing is begun until it returns, for up to {limit:#} ({})",
                    failure.describe()
                );
                self.notify_now(Progress::warning(Warning::new(WarningKind::StoreDown, text)));
                self.store_outage = Some(Outage { since: at, failure, next_poll: at });
            }
        }
    }

    /// Ends the wait for the shared store, because it is back, or because the guard has work that cannot
    /// wait.
    fn end_outage(&mut self, at: Timestamp) {
        let Some(outage) = self.store_outage.take() else { return };
        self.state.timers.excuse_outage(outage.since, at);
        // Discard a pending poll, whose facts must not lead to an action after the outage.
        self.answer.take_if(|answer| matches!(answer, Answer::Looked(_)));

        // Drop the hooks that waited for the store. The step decides on them again, because a pause may have
        // fallen due since.
        if self.state.stage == Stage::Step && self.is_hook_due() {
            self.state.hooks.cancel_all();
        }

        // The store is back only if the lease is held, and no failed append waits to be repeated.
        if !self.permit.is_lease_expired() && !self.permit.may_repeat_append() {
            self.notify_now(Progress::Note { text: "the store is back".to_owned() });
        }
    }

    pub(super) fn give_up_on_store(&mut self, why: String) {
        if let Some(outage) = self.store_outage.take() {
            self.fail(&outage.failure, vec![why]);
        }
    }

    /// Handles the result of extending the lease for an action, which must not begin unless the lease
    /// outlasts it.
    pub(super) fn accept_extension(&mut self, at: Timestamp, extension: Extension) {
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
            Extension::Failed(error) => {
                let failure = Failure::of_lock(error);
                if outage::may_wait(&self.state, &failure) {
                    // The lock's store is down, and the port has retried for long enough. The step decides
                    // again later.
                    self.permit.end_lease_grace();
                    self.refuse_stale_action();
                } else {
                    self.fail(&failure, Vec::new());
                }
            }
        }
    }

    /// Lets an action begin if the lease has lasted since its poll. The next cycle deals with a failure.
    fn finish_extension(&mut self, at: Timestamp, lapses: Result<u32, PortError>, order: Box<Order>) {
        if self.permit.check_lease(at, lapses, Urgency::Normal).is_ok() && !self.permit.is_poll_stale() {
            self.turn = Turn::Act(order);
        } else {
            self.refuse_stale_action();
        }
    }

    /// Fails an action with a transient error, so that its step decides again after the next poll.
    pub(super) fn refuse_stale_action(&mut self) {
        let message = "it was not begun, because the lease of the operation lock had expired";
        self.refuse_action(PortErrorKind::Unreachable, message.to_owned());
    }

    pub(super) fn refuse_action(&mut self, kind: PortErrorKind, message: String) {
        self.turn = Turn::Sync;
        self.answer = Some(Answer::Acted(ActResult::Failed { kind, message }));
    }

    /// Ends the run for a failure of the journal or the lock. An action that was only queued is not reported.
    fn fail(&mut self, failure: &Failure, evidence: Vec<String>) {
        if let Some(ledger) = self.ledger_before_action.take() {
            self.state.ledger = ledger;
        }
        self.state.ledger.is_outdated = failure.is_takeover();
        let stopped = if self.lacks_journal { failure.to_refusal() } else { failure.to_stop() };
        self.end_without_record(Stopped { evidence, ..stopped });
    }

    /// Ends a run whose guard has recommissioned nodes without a record in the journal. The advice depends on
    /// who holds the lock now.
    fn end_after_unrecorded_recommission(&mut self, at: Timestamp, lapses: Result<u32, PortError>) {
        let failures = [
            self.permit.check_journal(Urgency::Normal),
            self.permit.check_lease(at, lapses, Urgency::Normal),
        ];
        let is_taken_over = failures.iter().any(|result| result.as_ref().is_err_and(Failure::is_takeover));

        let (outcome, next) = if is_taken_over {
            ("another process has taken the operation over", WATCH_THE_OTHER)
        } else if self.permit.is_lease_expired() {
            (
                "the journal could not record that, and another process may have taken the operation over",
                "if kwscale status shows it running, follow it with kwscale watch; otherwise undo it, then make a new plan",
            )
        } else {
            (
                "the journal could not record that, so the operation can only be undone",
                "undo the operation when the journal can be written again, then make a new plan",
            )
        };
        let message = format!(
            "a member went down while ranges were dropping replicas, so the leaving nodes were recommissioned; {outcome}"
        );

        self.state.ledger.is_outdated = is_taken_over;
        self.end_without_record(Stopped {
            next: vec![next.to_owned()],
            ..Stopped::new(StopReason::Journal, message)
        });

        // `withdrawn` has served to name the recommissioned nodes in the stop's evidence. The journal does
        // not have them, so forget them now, or the caller would be advised to resume.
        self.state.ledger.withdrawn.clear();
    }

    /// Ends the run without writing to the journal. Drops the queued effects, and only notifies the
    /// listeners.
    pub(super) fn end_without_record(&mut self, stopped: Stopped) {
        if let Some(warning) = warnings::missed_pause(&self.state, stopped.reason) {
            self.notify_now(Progress::warning_in_result(warning));
        }
        let end = summary::with_evidence(&self.state, stopped);

        self.effects = [Output::Notify(Progress::Ended { end: end.clone() })].into();
        self.state.ledger.ended = Some(end);
        self.turn = Turn::Close;
    }
}
