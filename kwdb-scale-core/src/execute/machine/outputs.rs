//! Chooses the next output of the machine.

use std::mem;

use jiff::{SignedDuration, Timestamp};

use super::io::{CompareOrder, JournalState, Output, Sleep};
use super::permit::Urgency;
use super::transition::Answer;
use super::{HookState, Machine, Turn, outage};
use crate::execute::event::{Look, Order, Progress};
use crate::execute::state::Stage;
use crate::hook::Hook;
use crate::journal::Act;
use crate::util::time::later;

impl Machine {
    /// Returns the next thing for the driver to do. If the current [`Turn`] has nothing, that is to read the
    /// journal and the lease again.
    pub(in crate::execute) fn next_output(&mut self, at: Timestamp) -> Output {
        if let Some(output) = self.without_permit.pop_front() {
            return output;
        }

        // The poll for a held action was abandoned.
        if self.state.held_order.take().is_some() {
            self.refuse_outdated_action();
        }
        if !matches!(self.turn, Turn::Act(_) | Turn::Refreshed(_)) && mem::take(&mut self.is_lease_extended) {
            return Output::ShortenLease;
        }

        let output = match mem::take(&mut self.turn) {
            Turn::Sync | Turn::Extend(_) => None,
            Turn::Release if self.do_effects_await_store() => Some(self.listen_to_caller()),
            Turn::Release => self.release_next_effect(at),
            Turn::Decide if self.do_effects_await_store() => self.watch_during_outage(at),
            Turn::Decide => self.decide(at),
            Turn::Refreshed(order) => {
                self.turn = Turn::Extend(order);
                None
            }
            Turn::Act(order) => Some(self.begin_action_if_fresh(at, order)),
            Turn::Close => self.close(),
        };
        output.unwrap_or_else(|| Output::Sync { patience: self.max_wait_for_record() })
    }

    /// Returns how long the driver waits for a record to be durable. `None` means without a limit.
    fn max_wait_for_record(&self) -> Option<SignedDuration> {
        if self.permit.may_repeat_append() || self.has_unrecorded_recommission {
            Some(SignedDuration::ZERO)
        } else {
            self.urgency().max_wait_for_record()
        }
    }

    fn listen_to_caller(&mut self) -> Output {
        self.turn = Turn::Decide;
        Output::Listen
    }

    /// While the shared store is down, nothing can be recorded or begun. Alternates between sleeping and
    /// polling the members' liveness during that time.
    fn watch_during_outage(&mut self, at: Timestamp) -> Option<Output> {
        let outage = self.store_outage.as_mut()?;
        let purpose = if self.state.ending.is_pausing() { ", for the pause that is due" } else { "" };
        let waiting_for = format!("the store to return{purpose}");
        if at < outage.next_poll {
            return Some(Output::Sleep(Sleep { until: outage.next_poll, waiting_for }));
        }

        let until = later(at, self.state.policy().poll);
        outage.next_poll = until;
        self.notify_now(Progress::Waiting { waiting_for, until, lacks_member: false });

        let mut look = Look::default();
        outage::add_liveness_queries(&self.state, at, &mut look);
        Some(Output::Look(look))
    }

    /// Releases the next queued effect. Returns `None` for a sleep, which is put aside until the
    /// driver has checked for requests of the caller.
    fn release_next_effect(&mut self, at: Timestamp) -> Option<Output> {
        match self.effects.pop_front() {
            Some(Output::Look(look)) => Some(self.release_poll(at, look)),
            Some(Output::Act(order)) => Some(self.release_action(order)),
            Some(record @ Output::Record(_)) => {
                // The journal is behind until this record is written. An earlier failure must not be
                // overwritten.
                if self.permit.are_records_durable() {
                    self.permit.journal = JournalState::Behind;
                }
                Some(record)
            }
            Some(Output::Sleep(sleep)) => {
                self.sleep = Some(sleep);
                None
            }
            Some(other) => Some(other),
            None if self.state.has_ended() => self.close(),
            None => Some(self.listen_to_caller()),
        }
    }

    /// Hands a poll to the driver. Leaves out its nudges if the lock's lease has expired or the shared store
    /// is down.
    fn release_poll(&mut self, at: Timestamp, mut look: Look) -> Output {
        // The first poll of a repair's steps has to wait until the operations that block it are undone.
        if self.state.stage == Stage::Step && self.must_make_way {
            self.must_make_way = false;
            self.effects.push_front(Output::Look(look));
            return Output::MakeWay;
        }

        self.permit.begin_poll();
        self.state.witnesses.note_poll_sent(at);
        if self.store_outage.is_some() {
            // Nothing can be journalled, so the poll only watches for a death or for a mark by someone else.
            self.permit.distrust_poll();
            outage::add_liveness_queries(&self.state, at, &mut look);
        }
        if self.permit.is_poll_stale() {
            look.nudges.clear();
        }
        Output::Look(look)
    }

    /// Tells the driver to extend the lock's lease by the action's time limit, and keeps the action until
    /// that is done. An action that needs no extension, such as the guard's recommission, begins at once.
    fn release_action(&mut self, order: Box<Order>) -> Output {
        if self.may_outlast_lease(&order.act) {
            return self.begin_action(order);
        }

        let length = order.time_limit();
        self.turn = Turn::Extend(order);
        Output::ExtendLease(length)
    }

    /// Returns `true` if an action may begin without first extending the lease of the lock.
    fn may_outlast_lease(&self, act: &Act) -> bool {
        // The guard does not wait for the lock, because a range may be about to lose its quorum.
        if Urgency::of_action(&self.state, act) == Urgency::GuardActs {
            return true;
        }

        // Any other recommission cannot harm another operation, if we have held the lock without a gap since
        // the poll that led to it.
        matches!(act, Act::Recommission { .. }) && !self.permit.is_poll_stale()
    }

    pub(super) fn begin_action(&mut self, order: Box<Order>) -> Output {
        if let Act::Drain { node } | Act::Stop { node } = order.act {
            self.state.stops.begin(node);
        }
        self.ledger_before_action = None;
        Output::Act(order)
    }

    fn begin_hook(&mut self) -> Option<Output> {
        let (hook, node) = self.state.hooks.current()?;
        if hook == Hook::Leaving {
            self.state.stops.begin(node);
        }
        self.hook = HookState::Running;
        Some(Output::StartHook(hook, node))
    }

    /// Does the first of these that is due: starts or finishes a hook, begins an undo, evaluates the last
    /// answer, or waits. Returns `None` if it has only changed the state, and has nothing for the driver.
    fn decide(&mut self, at: Timestamp) -> Option<Output> {
        if self.is_hook_due() && !self.permit.is_lease_expired() && self.store_outage.is_none() {
            return self.begin_hook();
        }
        if let HookState::Ended(result) = &self.hook {
            let result = result.clone();
            self.hook = HookState::NotStarted;
            self.sleep = None;
            self.transition(at).finish_hook(result);
            return None;
        }

        if self.may_begin_pending_undo() {
            self.answer = None;
            self.sleep = None;
            self.transition(at).begin(Stage::Undo);
            return None;
        }
        if let Some(answer) = self.answer.take() {
            self.evaluate_answer(at, answer);
            return None;
        }

        Some(match &self.sleep {
            // Do not sleep on the clock: a virtual one would race ahead of a hook that takes real time.
            Some(_) if self.state.hooks.is_awaited() && self.hook == HookState::Running => Output::AwaitHook,
            Some(sleep) => Output::Sleep(sleep.clone()),
            None => self.due_comparison(at).unwrap_or(Output::Yield),
        })
    }

    fn due_comparison(&mut self, at: Timestamp) -> Option<Output> {
        let state = &mut self.state;
        if !state.is_comparison_due() {
            return None;
        }

        state.comparisons.note_running(at);

        // A comparison that may take hours does not count against the time limit of its stage.
        let effort = state.comparisons.wanted()?;
        if effort.is_proof() {
            state.timers.restart(at);
        }

        Some(Output::Compare(CompareOrder {
            gateway: state.gateways(at).first()?.sql_address.clone(),
            effort,
            ranges: state.comparisons.series_ranges(),
            earlier: state.comparisons.latest(),
            counts: state.ledger.counts.clone(),
            pause_at: state.ending.pause_time(),
        }))
    }

    fn may_begin_pending_undo(&self) -> bool {
        let has_unrecorded_outcome = matches!(self.answer, Some(Answer::Acted(_)));
        self.state.is_undo_pending()
            && self.permit.are_records_durable()
            && !self.permit.is_lease_expired()
            && !has_unrecorded_outcome
    }

    /// Passes the result of the last poll, action or sleep to the current step. If the step queues an action,
    /// keeps a copy of the earlier ledger, so that a run which fails before the action begins does not report
    /// it.
    fn evaluate_answer(&mut self, at: Timestamp, mut answer: Answer) {
        // Add the answers to nudges. They were kept apart, so that a discarded poll does not lose them.
        if let Answer::Looked(looked) = &mut answer {
            looked.nudged = mem::take(&mut self.nudged);
        }

        let before = self.state.ledger.clone();
        self.transition(at).handle(answer);
        self.ledger_before_action = self.queued_action().is_some().then_some(before);
    }

    /// Returns the remaining effects of a run that has ended, one at each call, and then its end.
    fn close(&mut self) -> Option<Output> {
        self.turn = Turn::Close;
        self.effects.pop_front().or_else(|| self.state.ledger.ended.clone().map(Output::End))
    }
}
