//! One operation, as its journal records it.

use std::fmt;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::execute::{Cancel, End, JournalRecord, Ledger, Purpose, Record, StopReason};
use kwdb_scale_core::journal::Act;
use kwdb_scale_core::policy::TS_REBALANCE;
use kwdb_scale_core::ports::{Journals, PortError, PortErrorKind};
use kwdb_scale_core::warning::Warning;
use serde::{Serialize, Serializer};

use super::crashes::CrashRecords;
use super::hold::{hold_token, is_withdrawal};
use super::initiator::is_watch;
use super::interventions::{Asked, Intervention, interventions_in};
use super::journal_id::initiator_in_id;
use super::requests::{Request, Requests};
use super::runs::{Setback, ends_in, is_stop_for_rows, setbacks_in};
use super::state::State;
use crate::progress::Snapshot;
use crate::text;

/// An operation that a journal records.
#[derive(Clone)]
pub struct Past {
    pub(super) id: String,
    by: Option<String>,
    pub(super) ledger: Ledger,
    began: Timestamp,
    last_record: Timestamp,
    last_seen: Timestamp,
    last_progress: Timestamp,
    running_time: SignedDuration,
    steps: Vec<PastStep>,
    resumed: Vec<Resumption>,
    cause: Option<String>,
    interventions: Vec<Intervention>,
    /// The part that was done by the last event in the log.
    pub(crate) fraction: f64,
    pub(super) is_running: bool,
    /// The number of its records that pause, stop or undo it.
    halts: usize,
    pub(super) records: usize,
    hold_token: Option<String>,
    /// The time at which a controller has begun to undo it.
    pub(crate) withdrawn_at: Option<Timestamp>,
    /// The setbacks of the current step.
    pub(crate) setbacks: Vec<Setback>,
    /// The result of each run that has recorded one.
    pub(crate) ends: Vec<End>,
    /// The last time at which it has found the replicas of all time-series ranges equal.
    pub(crate) proven_at: Option<Timestamp>,
    /// The last time at which it has switched time-series balancing off, taken that over, or restored it.
    pub(super) balancing_changed_at: Option<Timestamp>,
    pub(crate) requests: Requests,
    /// Its last run has stopped for short replicas.
    pub(crate) is_stopped_for_rows: bool,
    pub(super) crash_records: CrashRecords,
}

/// A resumption of an operation.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Resumption {
    /// The time.
    pub at: Timestamp,
    /// The initiator, such as `ops@bastion`. `None` in older journals.
    pub by: Option<String>,
}

/// A step that has started.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct PastStep {
    /// Its description.
    pub what: String,
    /// Its start time.
    pub began: Timestamp,
    /// Its end time. `None` for the current step.
    pub ended: Option<Timestamp>,
    /// Its duration so far, excluding the time between a stop and a resume.
    pub took: SignedDuration,
    /// The evidence that it is complete.
    pub note: Option<String>,
}

/// The state of an operation, as far as it matters for finding unfinished ones.
pub(super) enum Completion {
    /// It has changed no member, because it was refused, or is a cure of rows.
    Void,
    /// It has ended and cannot be resumed.
    Over,
    Unfinished,
}

impl Past {
    /// Reads the operation in a journal. Returns `None` for an empty journal, whose operation changed
    /// nothing.
    pub(crate) async fn read(journals: &dyn Journals, id: &str) -> Result<Option<Self>, PortError> {
        let records = journals.open(id).await?.records().await?;
        if records.is_empty() {
            return Ok(None);
        }

        let ledger = Ledger::replay(records.iter().map(|r| &r.record))
            .map_err(|e| PortError::new(PortErrorKind::Malformed, e.to_string()))?;
        Ok(Some(Self::new(id, ledger, &records)))
    }

    /// Returns the operation as a run has left it whose journal may lack its last records, or is not at hand.
    pub(crate) fn after_run(recorded: Option<&Self>, id: &str, ledger: Ledger) -> Self {
        match recorded {
            Some(recorded) => Self { ledger, is_running: false, ..recorded.clone() },
            None => Self::new(id, ledger, &[]),
        }
    }

    fn new(id: &str, ledger: Ledger, records: &[JournalRecord]) -> Self {
        let began = records.first().map(|entry| entry.at).unwrap_or_default();
        let last_record = records.last().map_or(began, |entry| entry.at);
        let (running_time, steps) = running_time_and_steps(&ledger, records);
        let last_progress = steps.iter().filter_map(|step| step.ended).max().unwrap_or(began);
        let proof = records.iter().rfind(|entry| entry.record == Record::RowsProven { is_complete: true });

        Self {
            id: id.to_owned(),
            by: initiator_in_id(id, &ledger.plan),
            hold_token: hold_token(id, &ledger, records),
            withdrawn_at: records.iter().find(|entry| is_withdrawal(&entry.record)).map(|entry| entry.at),
            setbacks: setbacks_in(records),
            ends: ends_in(records),
            proven_at: proof.map(|entry| entry.at),
            balancing_changed_at: records
                .iter()
                .rfind(|entry| changes_balancing(&entry.record))
                .map(|entry| entry.at),
            requests: Requests::default(),
            is_stopped_for_rows: records.last_chunk().is_some_and(is_stop_for_rows),
            crash_records: CrashRecords::of(records),
            records: records.len(),
            ledger,
            began,
            last_record,
            last_seen: last_record,
            last_progress,
            running_time,
            steps,
            resumed: records.iter().filter_map(as_resumption).collect(),
            cause: records.iter().find_map(as_cause),
            interventions: interventions_in(records),
            fraction: 0.0,
            is_running: false,
            halts: records.iter().filter(|entry| is_halt(&entry.record)).count(),
        }
    }

    /// Returns the id of its journal.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns its goal, such as `scale-in of n4`.
    pub fn goal(&self) -> String {
        if self.is_of_rows() {
            let goal = match self.ledger.held_balancing() {
                Some(_) if self.by().is_some_and(is_watch) => "hold of balancing after a crash of a member",
                Some(_) => "hold of balancing for a cure of rows",
                None if self.ledger.are_all_rows_equal() => "end of a cure of rows",
                None => "count of rows",
            };
            return goal.to_owned();
        }
        text::describe_goal(&self.ledger.plan)
    }

    /// Returns the state that its journal records.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Returns the warnings that its journal preserves: failed hooks, units that are not enabled, streams
    /// that may lack rows, and short replicas.
    pub fn warnings(&self) -> Vec<Warning> {
        self.ledger.warnings()
    }

    /// Returns its start time.
    pub fn began(&self) -> Timestamp {
        self.began
    }

    /// Returns the time at which it ended or stopped. Returns `None` if it is running or was interrupted.
    pub fn ended(&self) -> Option<Timestamp> {
        self.ledger.ended.as_ref().map(|_| self.last_record)
    }

    /// Returns the time of its last journal record.
    pub fn last_record(&self) -> Timestamp {
        self.last_record
    }

    /// Returns the time of its last journal record or, for the most recent operation, of its last event.
    pub fn last_seen(&self) -> Timestamp {
        self.last_seen
    }

    /// Returns the time at which a step last ended or, for the most recent operation, at which data last
    /// moved. Resuming is not progress.
    pub fn last_progress(&self) -> Timestamp {
        self.last_progress
    }

    /// Returns how long it has run, excluding the time between a stop and a resume. If it was interrupted,
    /// that is until it was [last seen](Self::last_seen).
    pub fn duration(&self) -> SignedDuration {
        self.running_time
    }

    /// Returns its initiator, such as `ops@bastion`. Returns `None` for older journals.
    pub fn by(&self) -> Option<&str> {
        self.by.as_deref()
    }

    /// Returns the [reason](crate::Start::cause) that its initiator has given.
    pub fn cause(&self) -> Option<&str> {
        self.cause.as_deref()
    }

    /// Returns who has asked to pause, stop, resume or undo it, oldest first.
    pub fn interventions(&self) -> &[Intervention] {
        &self.interventions
    }

    /// Returns the pauses and the undo that are stored, and that no run has taken up yet. The time of each is that at
    /// which it is due.
    pub fn pending_requests(&self) -> Vec<Intervention> {
        let Requests { pause, deadline, undo, .. } = &self.requests;
        if self.state().has_ended() || self.ledger.cancel == Some(Cancel::Undo) {
            return Vec::new();
        }

        let is_pausing = self.ledger.is_suspending() || self.ledger.is_suspended();
        let pause = if is_pausing { None } else { pause.as_ref() };
        let deadline = deadline.as_ref().filter(|deadline| !is_pausing || deadline.at > self.last_record);

        let mut pending = Vec::new();
        for (asked, request) in
            [(Asked::Undo, undo.as_ref()), (Asked::Pause, pause), (Asked::Pause, deadline)]
        {
            pending.extend(request.map(|Request { by, at }| Intervention {
                at: *at,
                asked,
                by: Some(by.clone()),
            }));
        }
        pending
    }

    /// Returns what the next run must do in place of the plan, and who has asked for that.
    pub(crate) fn due_request(&self, now: Timestamp) -> Option<(Purpose, String)> {
        if self.state().has_ended() || self.ledger.cancel == Some(Cancel::Undo) {
            return None;
        }
        if let Some(undo) = &self.requests.undo {
            return Some((Purpose::Undo, undo.by.clone()));
        }

        if self.ledger.is_suspending() || self.ledger.is_suspended() {
            return None;
        }
        self.requests.due_pause(now).map(|pause| (Purpose::Suspend, pause.by))
    }

    /// Returns `true` for the journal of a cure or of the watch over rows. No other has an empty plan.
    pub(crate) fn is_of_rows(&self) -> bool {
        self.ledger.plan.is_empty()
    }

    /// Returns its resumptions, oldest first.
    pub fn resumed(&self) -> &[Resumption] {
        &self.resumed
    }

    /// Returns the steps that have started, in order.
    pub fn steps(&self) -> &[PastStep] {
        &self.steps
    }

    /// Returns its state.
    pub fn state(&self) -> State {
        if self.is_running { State::Running } else { State::at_rest(&self.ledger) }
    }

    fn result_in_json(&self) -> &'static str {
        match &self.ledger.ended {
            None if self.is_running => "running",
            None => "cut_off",
            Some(End::Done(_)) => "done",
            Some(End::Undone(_)) => "undone",
            Some(End::Stopped(stopped)) => match stopped.reason {
                StopReason::Refused => "refused",
                StopReason::Yielded => "yielded",
                _ => "stopped",
            },
        }
    }

    /// Returns the time since which its suspension keeps balancing off, if it still does.
    pub fn balancing_off_since(&self) -> Option<Timestamp> {
        let has_ended = self.state().has_ended();
        if has_ended || self.ledger.restorable().is_empty() {
            return None;
        }
        self.ledger.suspended
    }

    /// Returns `true` if a pause, a stop or an undo was recorded after `earlier` was read.
    pub(crate) fn was_halted_since(&self, earlier: &Self) -> bool {
        self.halts > earlier.halts
    }

    /// Returns `true` if anyone but `caller` has asked for a pause, a stop or an undo after `earlier` was read.
    pub(crate) fn was_halted_by_another(&self, earlier: &Self, caller: &str) -> bool {
        let mut since = self.interventions.iter().skip(earlier.interventions.len());
        since.any(|request| request.asked != Asked::Resume && request.by.as_deref() != Some(caller))
    }

    /// Returns a token if a person has paused, stopped or undone it, and has not resumed it since.
    pub(crate) fn hold_token(&self) -> Option<String> {
        self.hold_token.clone()
    }

    /// Updates the operation's last progress and running time from an event that it logged at `at`. The event
    /// log can show that it ran on after the last record in its journal.
    pub(super) fn note_event(&mut self, at: Timestamp, snapshot: &Snapshot) {
        self.fraction = self.fraction.max(snapshot.fraction);
        if let Some(last_progress) = snapshot.last_progress {
            self.last_progress = self.last_progress.max(last_progress);
        }
        if self.ledger.ended.is_some() || at <= self.last_seen {
            return;
        }

        let unrecorded = at.duration_since(self.last_seen);
        self.last_seen = at;
        self.running_time = self.running_time.saturating_add(unrecorded);
        if let Some(step) = self.steps.last_mut()
            && step.ended.is_none()
        {
            step.took = step.took.saturating_add(unrecorded);
        }
    }

    /// Marks the operation as running, and counts the time since it was last seen as running time.
    pub(super) fn note_running(&mut self, now: Timestamp) {
        self.is_running = true;
        let unseen = now.duration_since(self.last_seen).max(SignedDuration::ZERO);
        self.running_time = self.running_time.saturating_add(unseen);
    }

    pub(super) fn completion(&self) -> Completion {
        match &self.ledger.ended {
            _ if self.is_of_rows() => Completion::Void,
            Some(End::Done(_) | End::Undone(_)) => Completion::Over,
            Some(End::Stopped(stopped)) if stopped.reason == StopReason::Refused => Completion::Void,
            Some(End::Stopped(stopped)) if stopped.reason.is_final() => Completion::Over,
            _ => Completion::Unfinished,
        }
    }
}

/// Returns `true` for a record of a pause, a stop or an undo. A shutdown only interrupts an operation.
fn is_halt(record: &Record) -> bool {
    match record {
        Record::CancelAsked { .. } | Record::Suspending { .. } | Record::ResumedTo { .. } => true,
        Record::Ended { end: End::Stopped(stopped) } => stopped.reason != StopReason::Shutdown,
        _ => false,
    }
}

/// Returns an operation's running time and the times of its steps. The time between a stop and a resume is
/// excluded.
fn running_time_and_steps(ledger: &Ledger, records: &[JournalRecord]) -> (SignedDuration, Vec<PastStep>) {
    let mut ran = SignedDuration::ZERO;
    let mut steps = Vec::new();
    // The start of the current step, and the operation's running time at that point.
    let mut current_step = None;
    let mut previous_at = None;

    for JournalRecord { at, record, .. } in records {
        if let Some(since) = previous_at
            && let Some(until) = ran_until(record, *at)
        {
            ran = ran.saturating_add(until.duration_since(since).max(SignedDuration::ZERO));
        }
        previous_at = Some(*at);

        if let Record::StepDone { step, note } = record
            && let Some((began, ran_before)) = current_step
        {
            steps.push(PastStep {
                what: ledger.plan.describe(*step),
                began,
                ended: Some(*at),
                took: ran.saturating_sub(ran_before),
                note: Some(note.clone()),
            });
        }
        if matches!(record, Record::Admitted | Record::StepDone { .. }) {
            current_step = Some((*at, ran));
        }
    }

    if let Some((began, ran_before)) = current_step
        && ledger.cursor < ledger.plan.steps.len()
    {
        let what = ledger.plan.describe(ledger.cursor);
        steps.push(PastStep { what, began, ended: None, took: ran.saturating_sub(ran_before), note: None });
    }
    (ran, steps)
}

/// Returns the end of the running time that precedes `record`. That is usually `at`, when it was written. For
/// a resume it is the last sign of life of the earlier run, or `None` if that was not recorded.
fn ran_until(record: &Record, at: Timestamp) -> Option<Timestamp> {
    match record {
        Record::ResumedBy { seen, .. } | Record::ResumedTo { seen, .. } => *seen,
        Record::Resumed => None,
        _ => Some(at),
    }
}

/// Returns when and by whom an operation was resumed, if this journal record is that of a resume.
fn as_resumption(entry: &JournalRecord) -> Option<Resumption> {
    if !entry.record.resumes() {
        return None;
    }

    let by = match &entry.record {
        Record::ResumedBy { by, .. } | Record::ResumedTo { by, .. } => Some(by.clone()),
        _ => None,
    };
    Some(Resumption { at: entry.at, by })
}

fn as_cause(entry: &JournalRecord) -> Option<String> {
    match &entry.record {
        Record::Cause { text } => Some(text.clone()),
        _ => None,
    }
}

#[derive(Serialize)]
struct Summary<'a> {
    id: &'a str,
    plan: &'a str,
    cluster_id: &'a str,
    goal: String,
    by: Option<&'a str>,
    began: Timestamp,
    resumed: &'a [Resumption],
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'a str>,
    interventions: &'a [Intervention],
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pending_requests: Vec<Intervention>,
    ended: Option<Timestamp>,
    seconds: i64,
    state: State,
    result: &'static str,
    message: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    balancing_off_since: Option<Timestamp>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failed_hooks: Vec<String>,
    warnings: Vec<Warning>,
    steps_done: usize,
    steps: usize,
    end: Option<&'a End>,
}

/// Writes the summary of `kwscale history`, whose keys are in `docs/reference/json.md`.
impl Serialize for Past {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Ledger { plan, cursor, ended, .. } = &self.ledger;
        let summary = Summary {
            id: &self.id,
            plan: &plan.id,
            cluster_id: plan.cluster_id.as_str(),
            goal: self.goal(),
            by: self.by(),
            began: self.began,
            resumed: &self.resumed,
            cause: self.cause(),
            interventions: &self.interventions,
            pending_requests: self.pending_requests(),
            ended: self.ended(),
            state: self.state(),
            seconds: self.running_time.as_secs(),
            result: self.result_in_json(),
            message: match ended {
                Some(End::Stopped(stopped)) => Some(&stopped.message),
                _ => None,
            },
            balancing_off_since: self.balancing_off_since(),
            failed_hooks: if !self.state().has_ended() { Vec::new() } else { self.ledger.failed_hooks() },
            warnings: self.warnings(),
            steps_done: *cursor,
            steps: plan.steps.len(),
            end: ended.as_ref(),
        };
        summary.serialize(serializer)
    }
}

/// Prints the id and a one-line summary. Use [`ledger`](Past::ledger) for the details.
impl fmt::Debug for Past {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Past({}: {self})", self.id)
    }
}

impl fmt::Display for Past {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plan = &self.ledger.plan;
        let done = self.ledger.cursor.min(plan.steps.len());
        write!(f, "{}, begun {}", self.goal(), self.began.strftime("%Y-%m-%d %H:%M:%SZ"))?;
        match &self.ledger.ended {
            Some(End::Done(_)) => f.write_str(": done"),
            Some(End::Undone(_)) => f.write_str(": undone"),
            Some(End::Stopped(stopped)) => {
                write!(f, ": {done} of {} steps done, stopped: {}", plan.steps.len(), stopped.message)
            }
            None => write!(f, ": {done} of {} steps done", plan.steps.len()),
        }
    }
}

fn changes_balancing(record: &Record) -> bool {
    let Record::Intent { act: Act::SetSetting { name, .. } | Act::RestoreSetting { name, .. }, .. } = record
    else {
        return false;
    };
    name == TS_REBALANCE
}
