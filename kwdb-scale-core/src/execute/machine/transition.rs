//! Moves an operation through its stages and steps.
//!
//! Each step is a small reconciler: it polls, evaluates the fresh facts, and then acts, waits or finishes.
//! Every decision starts from the current facts, so resuming after a crash needs no special code: the journal
//! is replayed, and the current step polls again.

use std::collections::VecDeque;

use jiff::Timestamp;

use super::io::{Output, Sleep};
use super::sight::{self, Sight};
use super::{exit, silent_hosts, waits};
use crate::assess::Assessment;
use crate::comparison::{Comparison, Crash};
use crate::execute::event::{Look, Looked, Progress, Wait};
use crate::execute::report::summary;
use crate::execute::report::warnings;
use crate::execute::state::ending::{Course, Halt};
use crate::execute::state::{Occasion, Rest, Stage, State};
use crate::execute::steps;
use crate::execute::steps::marks::guarding;
use crate::execute::steps::stages::rows;
use crate::execute::steps::vocabulary::names::name;
use crate::execute::steps::vocabulary::verdict::{self, Ctx, Verdict};
use crate::journal::{Act, ActResult, Cancel, End, Record, StopReason, Stopped};
use crate::observation::Observation;
use crate::observation::roll_call;
use crate::plan::Step;
use crate::rows::Query;
use crate::util::time::later;
use crate::warning::{Warning, WarningKind};

/// One change of the state, at one time, with the queue for its effects.
pub(super) struct Transition<'a> {
    pub state: &'a mut State,
    pub at: Timestamp,
    pub effects: &'a mut VecDeque<Output>,
}

/// The result of the last poll, action or sleep, on which the current step decides.
#[derive(Debug)]
pub(super) enum Answer {
    /// The run has only just begun.
    Start,
    Woke,
    Looked(Box<Looked>),
    Acted(ActResult),
}

impl Transition<'_> {
    pub(super) fn handle(&mut self, answer: Answer) {
        if self.state.has_ended() {
            return;
        }

        self.accept_due_pause();
        match answer {
            Answer::Start => self.begin(self.state.stage),
            Answer::Woke => self.wake(),
            Answer::Looked(looked) => self.evaluate_poll(&looked),
            Answer::Acted(result) => self.finish_action(result),
        }
    }

    pub(super) fn cancel(&mut self, how: Cancel) {
        if self.state.has_ended() {
            return;
        }

        self.accept_due_pause();
        match how {
            Cancel::Leave => self.request_halt(Halt::Stop),
            Cancel::Undo => self.undo(),
        }
    }

    pub(super) fn shut_down(&mut self) {
        if !self.state.has_ended() {
            self.accept_due_pause();
            self.request_halt(Halt::Shutdown);
        }
    }

    /// Journals a pause as soon as it is due, so that it survives a crash. It may be minutes before the
    /// operation can safely pause.
    fn accept_due_pause(&mut self) {
        match self.state.ending.course {
            Course::PauseAt(due) if due <= self.at => self.record(Record::SuspensionDue),
            // An earlier run has journalled this pause.
            Course::Pause { since: None } => {}
            _ => return,
        }
        self.state.ending.course = Course::Pause { since: Some(self.at) };
    }

    /// While ranges drop replicas, a request is only noted, so that the guard keeps watching. Only a second
    /// stop ends the run at once.
    fn request_halt(&mut self, halt: Halt) {
        let is_second_stop = self.state.ending.halt == Some(Halt::Stop);
        self.state.ending.halt = Some(halt);

        if is_second_stop || exit::may_leave(self.state, &Verdict::Again, self.at) {
            self.halt(halt);
        } else {
            self.poll();
        }
    }

    fn halt(&mut self, halt: Halt) {
        match halt {
            Halt::Shutdown => {
                self.stop(Stopped::new(
                    StopReason::Shutdown,
                    "its process is shutting down, without an undo",
                ));
            }
            Halt::Stop | Halt::ShutdownThenUndo => {
                self.record(Record::CancelAsked { how: Cancel::Leave });
                self.stop(Stopped::new(StopReason::Cancelled, "on request, without an undo"));
            }
        }
    }

    fn undo(&mut self) {
        if self.state.ending.halt == Some(Halt::Shutdown) {
            self.state.ending.halt = Some(Halt::ShutdownThenUndo);
        }

        if self.state.ending.is_undoing() {
            self.poll();
        } else if self.state.stage == Stage::Step && self.state.is_guarding() {
            // The guard keeps watching until the journal and the lock allow the undo to begin.
            self.accept_undo(Record::CancelAsked { how: Cancel::Undo });
        } else {
            self.begin_undo(Record::CancelAsked { how: Cancel::Undo });
        }
    }

    fn accept_undo(&mut self, reason: Record) {
        self.record(reason);
        self.state.ending.course = Course::Undo;
    }

    fn begin_undo(&mut self, reason: Record) {
        self.accept_undo(reason);
        self.begin(Stage::Undo);
    }

    pub(super) fn begin(&mut self, stage: Stage) {
        self.state.enter(stage, self.at);

        // First journal the settings of older operations that are now this one's to restore. Balancing then waits for a
        // proof that follows those records.
        let begins_step = stage == Stage::Step && self.state.current_step().is_some();
        if begins_step || stage == Stage::Rows(Occasion::Hold) {
            for record in self.state.others.take_inheritance() {
                self.record(record);
                self.state.comparisons.outdate_proof();
            }
        }

        if begins_step {
            let ledger = &self.state.ledger;
            self.notify(Progress::StepStarted {
                step: ledger.cursor + 1,
                of: ledger.plan.steps.len(),
                what: ledger.plan.describe(ledger.cursor),
            });
        }
        self.poll();
    }

    /// Polls after a sleep. If the step's next poll is still far off, only asks the members who is live (a
    /// roll call), unless something has ended the sleep early.
    fn wake(&mut self) {
        if !self.state.schedule.is_only_roll_call_due(self.at) {
            return self.poll();
        }

        let asks = roll_call::asks(self.state.gateways(self.at));
        self.effects.push_back(Output::Look(Look { asks, ..Look::default() }));
    }

    /// Queues the next poll of the current stage, or ends the operation if no step is left.
    pub(super) fn poll(&mut self) {
        let state = &mut *self.state;
        if state.has_ended() {
            return;
        }

        state.hooks.set_awaited(false);
        state.schedule.end_rest();
        let is_past_last_step = state.stage == Stage::Step && state.current_step().is_none();
        if is_past_last_step && state.hooks.next_interrupted().is_none() {
            if rows::is_due_after_last_step(state) {
                return self.begin(Stage::Rows(Occasion::End));
            }
            return self.finish_plan();
        }

        // Queue nothing: the state machine then asks the driver to compare the rows of time-series replicas,
        // and polls afterwards.
        if state.is_comparison_due() {
            return;
        }

        let mut look = steps::build_poll(state, self.at);
        look.begun.extend(steps::waits::interrupted::checks_to_poll(state, self.at));
        look.longest_scan = state.schedule.longest_scan();
        sight::add_roll_call(state, self.at, &mut look);
        silent_hosts::limit_searches(state, self.at, &mut look);

        let members = Vec::from_iter(state.gateways(self.at).iter().map(|member| member.sql_address.clone()));
        state.requests.add_to(&mut look, self.at, &members);
        if state.stage == Stage::Step
            && let Some(via) = members.first()
        {
            state.sleepers.add_to(&mut look, self.at, via);
        }

        // A failed query skips the later queries to its gateway. So the roll call comes first, and the
        // optional queries last. `Touch` wakes idle ranges, so it precedes the queries for their lease
        // holders.
        look.asks.sort_by_key(|(_, query)| match query {
            Query::Cluster | Query::Liveness | Query::Nodes => 0,
            Query::StoredSettings(_) => 2,
            Query::Touch { .. } => 3,
            Query::LeasesOf(_) => 4,
            Query::Abandoned | Query::Moves { .. } | Query::Blocks(_) => 5,
            _ => 1,
        });
        self.effects.push_back(Output::Look(look));
    }

    /// Updates the state from a poll, and follows the step's verdict unless an undo, a stop or a pause takes
    /// its place.
    fn evaluate_poll(&mut self, looked: &Looked) {
        let previous_roll_call = self.state.witnesses.roll_call().clone();
        self.take_roll_call(looked);
        if let Some(text) = self.state.requests.record_answers(self.at, looked) {
            self.note(text);
        }

        // If the step's polls are far apart, the time between them (a `rest`) has only roll calls, and this
        // poll may be one. A change in who is live, or an answer to a nudge, brings the step's next poll
        // forward.
        if let Some(rest) = self.state.schedule.end_rest() {
            let has_news = self.state.witnesses.roll_call().has_changed_since(&previous_roll_call)
                || !looked.nudged.is_empty()
                || looked.probed.is_some();
            return if has_news { self.poll() } else { self.rest(rest.until, rest.wait) };
        }

        self.state.schedule.note_poll(looked.scan_took);
        silent_hosts::record_answers(self.state, self.at, looked);

        // With too few witnesses, ask other members, or in the end stop (`Blind`). But if the guard must
        // recommission at once, go on without them.
        let is_emergency = self.state.is_emergency(self.state.witnesses.roll_call(), self.at);
        match sight::assess(self.state, self.at, looked) {
            Sight::AskOthers if !is_emergency => return self.poll(),
            Sight::Blind(stopped) if !is_emergency => return self.stop(stopped),
            _ => {}
        }

        // If the driver has run checks for this poll, it has built the observation too.
        let (obs, assessment) = match self.state.checked.take() {
            Some(checked) => {
                let (obs, assessment) = *checked;
                (obs, Some(assessment))
            }
            None => (sight::observation(self.state, looked), None),
        };
        self.state.roster.update(&self.state.ledger, &obs);
        self.state.comparisons.note_ranges(&obs);
        self.state.requests.expire(self.at, &obs);
        // A read of torn files can crash a node. A count would have done that first, and under supervision.
        if !self.state.ledger.counts.is_empty() {
            self.state.requests.canary.choose_table(&obs, looked);
        }
        self.state.sleepers.record_answers(self.at, looked);
        self.state.sleepers.add_ranges_of_gone(&self.state.ledger.plan, &obs);

        // The step does not see the answers of members that are cut off from the others.
        let believed = sight::believed(self.state, self.state.witnesses.roll_call(), looked);
        let verdict = self.ask_step(&believed, &obs, assessment);
        let keeps_polling = matches!(verdict, Verdict::Again | Verdict::Wait(_) | Verdict::Moving(_));
        if !keeps_polling {
            self.state.requests.cancel_unsent();
        }

        // The run may leave its step only while no range needs the guard.
        let may_leave = exit::may_leave(self.state, &verdict, self.at);
        let is_stop = matches!(verdict, Verdict::Stop(_));

        // An undo begins with a recommission, so it takes the place of the guard.
        let yields_or_marks = matches!(verdict, Verdict::Yield(_) | Verdict::Act(Act::Mark { .. }));
        let may_begin_undo = may_leave || is_stop || yields_or_marks || self.state.ledger.is_data_held();
        if self.state.is_undo_pending() && may_begin_undo {
            self.state.requests.cancel_unsent();
            return self.begin(Stage::Undo);
        }
        if let Some(halt) = self.state.ending.halt
            && may_leave
            && !is_stop
        {
            return self.halt(halt);
        }
        if self.state.ending.is_pausing() {
            if (may_leave || is_stop) && steps::stages::suspend::is_possible(self.state, &verdict, self.at) {
                return self.pause_instead_of(verdict);
            }
            self.explain_late_pause(&verdict);
        }
        self.follow_verdict(verdict, looked, &obs);
    }

    fn take_roll_call(&mut self, looked: &Looked) {
        for member in sight::take_roll_call(self.state, self.at, looked) {
            // Another outage deserves another warning.
            self.state.notes.allow_repeats();
            self.note(format!("{} was missing, and is live again", name(&self.state.ledger, member)));
        }
    }

    /// Returns the decision of the current step, and queues its events and records.
    fn ask_step(&mut self, looked: &Looked, obs: &Observation, assessment: Option<Assessment>) -> Verdict {
        let mut events = Vec::new();
        let mut records = Vec::new();
        let mut work = std::mem::take(&mut self.state.work);

        let mut ctx = Ctx {
            at: self.at,
            state: self.state,
            looked,
            obs,
            assessment,
            notify: &mut events,
            records: &mut records,
        };
        steps::new_nodes::restarts::watch(&mut ctx);
        // The guard comes first, then a hold, then the wait for interrupted actions, and only then the step.
        let verdict = guarding::recommission_if_due(&mut ctx, &mut work)
            .or_else(|| rows::hold::interrupt(&mut ctx))
            .or_else(|| steps::waits::interrupted::await_ends(&mut ctx))
            .unwrap_or_else(|| steps::decide(&mut ctx, &mut work));
        let verdict = rows::count_arrivals(&mut ctx, verdict);
        // If the verdict would leave marked nodes without the guard, as a stop after a failed mark does, this
        // may replace it with their recommission.
        let verdict = exit::clear_the_way(&mut ctx, verdict);

        self.state.work = work;
        self.effects.extend(events.into_iter().map(Output::Notify));
        for record in records {
            self.record(record);
        }
        verdict
    }

    /// Begins a pause, and discards the step's `verdict`. If that was a stop, its message becomes a warning.
    fn pause_instead_of(&mut self, verdict: Verdict) {
        if let Verdict::Stop(stopped) = verdict {
            self.warn(Warning::new(WarningKind::StopDeferred, stopped.message));
        }

        self.state.requests.cancel_unsent();
        self.record(Record::Suspending { since: self.at });
        self.begin(Stage::Suspend);
    }

    fn explain_late_pause(&mut self, verdict: &Verdict) {
        let text = "pausing as soon as no range is dropping replicas, no hook runs, and no node is being drained \
                    or stopped";
        let waits = matches!(verdict, Verdict::Wait(_) | Verdict::Moving(_) | Verdict::AwaitHook);
        if self.state.stage == Stage::Step && waits && self.state.notes.say_once(text.to_owned()) {
            self.note(text.to_owned());
        }
    }

    /// Carries out a step's verdict. An action that needs witnesses waits while there are too few, and a mark
    /// or a start may first have its checks repeated (`Recheck`).
    fn follow_verdict(&mut self, verdict: Verdict, looked: &Looked, obs: &Observation) {
        match verdict {
            Verdict::Again => self.poll(),
            Verdict::Wait(waiting_for) => {
                let waiting_for = sight::describe_silence(self.state, looked).unwrap_or(waiting_for);
                let are_all_up = self.state.ledger.fallen_members(obs).is_empty();
                self.wait(if are_all_up { Wait::For(waiting_for) } else { Wait::WithoutMember(waiting_for) });
            }
            Verdict::Act(act) if act.needs_witnesses() && !self.state.has_enough_witnesses() => {
                self.follow_verdict(Verdict::Wait("the members to answer".to_owned()), looked, obs);
            }
            Verdict::Moving(reason) => self.wait(Wait::Moves(reason)),
            Verdict::Unfit(problems) => self.return_to_preflight(problems),
            Verdict::Act(Act::Mark { nodes }) if steps::stages::recheck::is_due(self.state, obs, &nodes) => {
                self.begin(Stage::Recheck)
            }
            Verdict::Act(Act::Start { .. }) if rows::is_due_before_move(self.state, obs) => {
                self.begin(Stage::Recheck)
            }
            Verdict::Act(act) => self.queue_action(act),
            Verdict::Compare(occasion) => self.begin(Stage::Rows(occasion)),
            Verdict::StartHook(hook, node) => self.queue_hook(hook, node),
            Verdict::AwaitHook => self.await_hook(),
            Verdict::Yield(to) => self.begin_undo(Record::Yielded { to }),
            Verdict::Stop(stopped) => self.stop(stopped),
            Verdict::Done(note) => self.finish_stage(note),
        }
    }

    /// Waits for the next poll, or stops the operation if the stage has reached its time limit.
    fn wait(&mut self, wait: Wait) {
        // This starts the stage's timer only if it is not running yet.
        let entered = self.state.timers.enter(self.at);
        let deadline = later(entered, waits::time_limit(self.state));

        if self.at >= deadline {
            self.stop(waits::timed_out(self.state, &wait.describe()));
        } else if self.state.requests.has_due() {
            // Nudges are waiting to be sent, and they go out with a poll.
            self.poll();
        } else {
            self.rest(waits::time_of_next_poll(self.state, self.at).min(deadline), wait);
        }
    }

    /// Sleeps until the step's next poll. If that is far away, watches the members at the policy's interval.
    fn rest(&mut self, until: Timestamp, wait: Wait) {
        let next_roll_call = later(self.at, self.state.policy().poll);
        if next_roll_call < until {
            self.state.schedule.begin_rest(Rest { until, next_roll_call, wait: wait.clone() });
        }
        self.sleep(until.min(next_roll_call), wait);
    }

    pub(super) fn sleep(&mut self, until: Timestamp, wait: Wait) {
        let waiting_for = wait.describe();
        self.notify(wait.into_event(until));
        self.effects.push_back(Output::Sleep(Sleep { until, waiting_for }));
    }

    /// Goes back to the checks at the start of the run (the preflight), because the cluster has health
    /// `problems` before the first action. Refuses the plan if they last for `stall_after`. If a node has
    /// just died, the preflight reports that as a difference from the plan, once its liveness has expired.
    fn return_to_preflight(&mut self, problems: Vec<String>) {
        let limit = self.state.policy().stall_after;
        let first = problems.first().cloned().unwrap_or_default();

        if self.state.clearance.unfit_for(self.at) >= limit {
            return self.stop(Stopped {
                reason: StopReason::Refused,
                message: format!("could not start within {limit:#}: {first}; nothing was done"),
                evidence: problems,
                next: vec!["fix the listed problems, then make a new plan".to_owned()],
            });
        }

        self.state.enter(Stage::Preflight, self.at);
        self.wait(Wait::For(format!("the cluster to be healthy before the start: {first}")));
    }

    /// Journals what a comparison has found.
    pub(super) fn finish_comparison(&mut self, comparison: Comparison) {
        let Some(effort) = self.state.comparisons.wanted() else { return };
        let has_cure = self.state.ledger.admitted && !self.state.ledger.ignores_short_replicas();
        let short = if has_cure { comparison.short_in_doubt() } else { comparison.short.clone() };
        for record in self.state.ledger.short_replica_records(&short) {
            self.record(record);
        }
        if short.is_empty() && !comparison.short.is_empty() {
            self.record(self.state.ledger.short_copies_record(&comparison.short));
        }
        for crash in &comparison.crashes {
            self.record(Record::CountCrashed { crash: crash.clone() });
        }

        // The result says so if all rows agree.
        let text = comparison.to_string();
        let is_first = self.state.comparisons.latest().is_none();
        let is_news =
            effort.is_proof() && ((is_first && !comparison.are_all_equal()) || !comparison.short.is_empty());
        self.notify(if is_news { Progress::Note { text } } else { Progress::Detail { text } });
        if !effort.is_midway() {
            self.state.timers.restart(self.at);
        }

        let mut warnings = Vec::from_iter(comparison.crashes.iter().map(Crash::warning));
        warnings.extend(comparison.warning_of_suspicion());
        warnings.extend(comparison.warning_of_gaps(effort));
        // After any other comparison, a stop or the result tells them.
        if effort.is_midway() {
            if !short.is_empty() {
                warnings.extend(self.state.ledger.short_replica_warnings());
            }
            warnings.into_iter().for_each(|warning| self.warn(warning));
        } else {
            self.warn_in_result(warnings);
        }

        let has_crashed = !comparison.crashes.is_empty();
        self.state.comparisons.finish(comparison, self.at);

        // No poll comes first, because it may find no quorum, and blame the network.
        let must_stop = has_crashed && !effort.is_during_moves() && !self.state.is_repair();
        if must_stop && let Some(stopped) = rows::stops::for_crashes(self.state, None) {
            self.stop(stopped);
        }
    }

    /// Warns of each short replica. Returns lines for the run's ending: the result of the last comparison of
    /// time-series rows, and those warnings.
    fn report_rows(&mut self) -> Vec<String> {
        let ledger = &self.state.ledger;
        let mut warnings = ledger.short_replica_warnings();
        warnings.extend(ledger.unproven_rows_warning());
        warnings.extend(ledger.held_balancing_warning());

        let mut lines = Vec::new();
        let is_past_last_step = self.state.current_step().is_none();
        if is_past_last_step && let Some(comparison) = self.state.comparisons.latest() {
            lines.push(comparison.to_string());
        }
        lines.extend(warnings.iter().map(ToString::to_string));

        self.warn_in_result(warnings);
        lines
    }

    /// Records that the current stage or step has succeeded, with `note` as its evidence, and begins what
    /// follows.
    fn finish_stage(&mut self, note: String) {
        match self.state.stage {
            Stage::Preflight => {
                self.record(Record::Admitted);
                self.note(note);
            }
            Stage::Suspend | Stage::Continue => {
                self.record(Record::Continued);
                self.note(note);
            }
            Stage::Step => {
                let step = self.state.ledger.cursor;
                self.state.clearance.expire_recheck();
                if matches!(self.state.current_step(), Some(Step::AwaitEmpty { .. })) {
                    self.state.clearance.note_gap();
                }
                self.record(Record::StepDone { step, note: note.clone() });
                self.notify(Progress::StepDone { step: step + 1, note });
            }
            Stage::Recheck => return self.finish_recheck(note),
            Stage::Rows(occasion) => return self.return_to(Stage::after_rows(&self.state.ledger, occasion)),
            Stage::Undo => return self.finish_undo(note),
        }
        self.begin(Stage::Step);
    }

    fn finish_recheck(&mut self, note: String) {
        self.state.clearance.finish_recheck();
        self.notify(Progress::Detail { text: note });
        self.return_to(Stage::Step);
    }

    /// Enters a stage that was interrupted, without announcing its step again.
    fn return_to(&mut self, stage: Stage) {
        self.state.enter(stage, self.at);
        self.poll();
    }

    /// Ends an undo once no hook runs. `note` says what has become of the marks.
    fn finish_undo(&mut self, note: String) {
        if self.state.hooks.current().is_some() {
            return self.await_hook();
        }

        self.warn_in_result(steps::stages::undo::final_warnings(self.state));
        self.warn_in_result(warnings::stream_gaps(&self.state.ledger));

        let mut notes = steps::stages::undo::summary(self.state, note);
        notes.extend(self.state.ledger.stream_gaps.iter().map(ToString::to_string));
        notes.extend(self.report_rows());

        // An operation that undid itself in favor of a concurrent one ends as stopped: its caller wanted no
        // undo.
        if self.state.ledger.yielded_to.is_empty() {
            self.end(End::Undone(notes));
        } else {
            self.stop(verdict::yielded(self.state, notes));
        }
    }

    /// Ends the operation as done once no hook runs. The result has the evidence of the steps, and the tasks
    /// that are left to the operator.
    fn finish_plan(&mut self) {
        if self.state.hooks.current().is_some() {
            return self.await_hook();
        }

        self.warn_in_result(warnings::stream_gaps(&self.state.ledger));

        let ledger = &self.state.ledger;
        let mut notes = ledger.notes.clone();
        notes.extend_from_slice(self.state.notes.closing_lines());
        notes.extend(ledger.failed_hooks());
        notes.extend(ledger.plan.warnings_against_restarts());
        notes.extend(ledger.plan.remaining_edits());
        let declared_gone = ledger.lost.iter().filter_map(|node| ledger.plan.leaving(*node));
        notes.extend(declared_gone.map(|node| ledger.plan.warning_against_restart(node)));
        notes.extend(ledger.stream_gaps.iter().map(ToString::to_string));
        notes.extend(self.report_rows());
        self.end(End::Done(notes));
    }

    pub(super) fn stop(&mut self, stopped: Stopped) {
        self.warn_in_result(warnings::missed_pause(self.state, stopped.reason));
        self.end(summary::with_evidence(self.state, stopped));
    }

    fn end(&mut self, end: End) {
        self.record(Record::Ended { end: end.clone() });
        self.notify(Progress::Ended { end });
    }

    pub(super) fn record(&mut self, record: Record) {
        if matches!(record, Record::CancelAsked { .. } | Record::SuspensionDue)
            && let Some(by) = self.state.ending.asker.take()
        {
            self.record(Record::AskedBy { by });
        }
        self.effects.extend(self.state.apply(record).map(Output::Record));
    }

    pub(super) fn note(&mut self, text: String) {
        self.notify(Progress::Note { text });
    }

    pub(super) fn warn(&mut self, warning: Warning) {
        self.notify(Progress::warning(warning));
    }

    /// Sends warnings that the result of the operation describes.
    pub(super) fn warn_in_result(&mut self, warnings: impl IntoIterator<Item = Warning>) {
        for warning in warnings {
            self.notify(Progress::warning_in_result(warning));
        }
    }

    pub(super) fn notify(&mut self, progress: Progress) {
        self.effects.push_back(Output::Notify(progress));
    }
}
