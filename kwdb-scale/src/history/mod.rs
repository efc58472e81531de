//! The operations that the journals record.

mod legacy;
mod outlook;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::execute::{Cancel, Changed, End, JournalRecord, Ledger, Record, StopReason};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{FromStore, Journals, PortError, PortErrorKind};
use kwdb_scale_core::topology::ClusterId;
use percent_encoding::{CONTROLS, percent_decode_str, utf8_percent_encode};
use serde::{Serialize, Serializer};

pub use outlook::{Obstacle, Outlook};

use crate::progress::Snapshot;
use crate::text;

/// Maximum length of an initiator's name in a journal. Longer names are truncated.
const LONGEST_NAME: usize = 64;
/// Keeps a journal id within the length of a file name.
const LONGEST_ENCODED_NAME: usize = 180;

/// The reason why an operation has not ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Why {
    /// Its process [shut down](crate::Operation::shutdown), exited or was killed. Resume it. If it was being undone or suspended,
    /// resuming completes that.
    Interrupted,
    /// A person asked it to stop, and decides when it continues. **Data keeps moving**: its nodes stay marked, and KWDB empties them
    /// without the guard. To stop that too, [suspend](crate::Cluster::suspend) the operation.
    Paused,
    /// It stopped by itself. Check the reason before you resume it.
    Stopped(StopReason),
    /// It is running, in this process or in another one that shares the lock.
    Running,
    /// It was [suspended](crate::Operation::suspend): no data moves, and balancing is off until it is resumed or undone.
    Suspended,
}

impl Why {
    /// Returns why an operation that is not running has not ended. `None` if it has ended or was refused.
    pub(crate) fn of(ledger: &Ledger) -> Option<Self> {
        match &ledger.ended {
            None | Some(End::Stopped(_))
                if ledger.suspended.is_some()
                    && !ledger.is_suspending()
                    && ledger.cancel != Some(Cancel::Undo) =>
            {
                Some(Self::Suspended)
            }
            None if ledger.cancel == Some(Cancel::Leave) => Some(Self::Paused),
            None => Some(Self::Interrupted),
            Some(End::Stopped(stopped)) if stopped.reason == StopReason::Cancelled => Some(Self::Paused),
            Some(End::Stopped(stopped)) if stopped.reason == StopReason::Shutdown => Some(Self::Interrupted),
            Some(End::Stopped(stopped)) if !stopped.reason.is_final() => Some(Self::Stopped(stopped.reason)),
            Some(_) => None,
        }
    }
}

/// An operation that a journal records.
#[derive(Clone)]
pub struct Past {
    id: String,
    by: Option<String>,
    ledger: Ledger,
    began: Timestamp,
    last: Timestamp,
    seen: Timestamp,
    progressed: Timestamp,
    ran: SignedDuration,
    steps: Vec<PastStep>,
    resumed: Vec<Resumption>,
    is_running: bool,
    /// The number of its records that pause, stop or undo it.
    halts: usize,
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

/// A journal that cannot be read.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Damaged {
    /// Its id.
    pub id: String,
    /// The error.
    pub why: String,
}

#[derive(Clone, Debug)]
enum Entry {
    Operation(Arc<Past>),
    Damaged(Damaged),
}

impl Entry {
    fn id(&self) -> &str {
        match self {
            Self::Operation(past) => &past.id,
            Self::Damaged(journal) => &journal.id,
        }
    }
}

/// A newer operation whose changes an undo would revert.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Overlap {
    /// The newer operation.
    pub by: Past,
    /// The things that both operations changed.
    pub changed: Vec<Changed>,
}

/// The operations of one cluster, newest first. Operations that were interrupted before their first record are omitted.
#[derive(Clone, Debug, Default)]
pub struct History(Vec<Entry>);

/// Operations whose journals can no longer change, by id.
pub(crate) type Finished = BTreeMap<String, Arc<Past>>;

/// The state of an operation, as far as it matters for finding unfinished ones.
enum State {
    /// It was refused, and changed nothing.
    Refused,
    /// It has ended and cannot be resumed.
    Over,
    Unfinished,
}

impl Past {
    /// Reads the operation in a journal. Returns `None` for an empty journal, whose operation changed
    /// nothing.
    pub(crate) async fn read(journals: &dyn Journals, id: &str) -> Result<Option<Self>, PortError> {
        let records = journals.open(id).await?.records().await?;
        let (Some(first), Some(last)) = (records.first(), records.last()) else { return Ok(None) };
        let ledger = Ledger::replay(records.iter().map(|r| &r.record))
            .map_err(|e| PortError::new(PortErrorKind::Malformed, e.to_string()))?;
        let (ran, steps) = times(&ledger, &records);
        let resumed = records.iter().filter(|r| r.record.resumes()).map(|r| Resumption {
            at: r.at,
            by: match &r.record {
                Record::ResumedBy { by, .. } | Record::ResumedTo { by, .. } => Some(by.clone()),
                _ => None,
            },
        });
        let resumed = resumed.collect();
        let (id, began, last) = (id.to_owned(), first.at, last.at);
        let progressed = steps.iter().filter_map(|step| step.ended).max().unwrap_or(began);
        Ok(Some(Self {
            by: name_in_id(&id, &ledger.plan),
            id,
            ledger,
            began,
            last,
            seen: last,
            progressed,
            ran,
            steps,
            resumed,
            is_running: false,
            halts: records.iter().filter(|entry| halts(&entry.record)).count(),
        }))
    }

    /// Returns the id of its journal.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns its goal, such as `scale-in of n4`.
    pub fn goal(&self) -> String {
        text::goal(&self.ledger.plan)
    }

    /// Returns the state that its journal records.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Returns its start time.
    pub fn began(&self) -> Timestamp {
        self.began
    }

    /// Returns the time at which it ended or stopped. Returns `None` if it is running or was interrupted.
    pub fn ended(&self) -> Option<Timestamp> {
        self.ledger.ended.as_ref().map(|_| self.last)
    }

    /// Returns the time of its last journal record.
    pub fn last_record(&self) -> Timestamp {
        self.last
    }

    /// Returns the time of its last journal record or, for the most recent operation, of its last event.
    pub fn last_seen(&self) -> Timestamp {
        self.seen
    }

    /// Returns the time at which a step last ended or, for the most recent operation, at which data last moved. Resuming is not progress.
    pub fn last_progress(&self) -> Timestamp {
        self.progressed
    }

    /// Returns how long it ran until it was [last seen](Self::last_seen), excluding the time between a stop and a resume.
    pub fn duration(&self) -> SignedDuration {
        self.ran
    }

    /// Returns its initiator, such as `ops@bastion`. Returns `None` for older journals.
    pub fn by(&self) -> Option<&str> {
        self.by.as_deref()
    }

    /// Returns its resumptions, oldest first.
    pub fn resumed(&self) -> &[Resumption] {
        &self.resumed
    }

    /// Returns the steps that have started, in order.
    pub fn steps(&self) -> &[PastStep] {
        &self.steps
    }

    /// Returns the reason why it has not ended. Returns `None` if it has ended or was refused.
    pub fn why(&self) -> Option<Why> {
        if self.is_running { Some(Why::Running) } else { Why::of(&self.ledger) }
    }

    /// Returns `true` if a pause, a stop or an undo was recorded after `earlier` was read.
    pub(crate) fn was_halted_since(&self, earlier: &Self) -> bool {
        self.halts > earlier.halts
    }

    fn state(&self) -> State {
        match &self.ledger.ended {
            Some(End::Done(_) | End::Undone(_)) => State::Over,
            Some(End::Stopped(stopped)) if stopped.reason == StopReason::Refused => State::Refused,
            Some(End::Stopped(stopped)) if stopped.reason.is_final() => State::Over,
            _ => State::Unfinished,
        }
    }
}

/// Returns `true` if a read failed because of the journal itself, and not of the place that holds it.
fn is_damage(error: &PortError) -> bool {
    if error.tag::<FromStore>().is_some() {
        return matches!(error.kind(), PortErrorKind::Malformed | PortErrorKind::Unsupported);
    }
    !error.kind().is_transient()
}

/// Returns `true` for a record of a pause, a stop or an undo. A shutdown only interrupts an operation.
fn halts(record: &Record) -> bool {
    match record {
        Record::CancelAsked { .. } | Record::Suspending { .. } | Record::ResumedTo { .. } => true,
        Record::Ended { end: End::Stopped(stopped) } => stopped.reason != StopReason::Shutdown,
        _ => false,
    }
}

/// Returns the id of a new journal. It includes the initiator, because a journal's records have no place for that.
///
/// Operations are ordered by id, so the new one sorts after `older` even if the clock has stepped back.
pub(crate) fn id(plan: &Plan, began: Timestamp, by: &str, older: &[String]) -> String {
    let after = |id: &String| {
        let time = DateTime::strptime("%Y%m%dT%H%M%S%.fZ", id.split('-').next()?).ok()?;
        TimeZone::UTC.to_timestamp(time).ok()?.checked_add(SignedDuration::from_millis(1)).ok()
    };
    let time = older.iter().filter_map(after).fold(began, Timestamp::max);
    format!("{}-{}-{}-{}", time.strftime("%Y%m%dT%H%M%S.%3fZ"), plan.kind(), plan.id, encode_name(by))
}

/// Truncates an initiator's name, and replaces everything but letters, digits and `._-@`.
pub(crate) fn sanitize_name(by: &str) -> String {
    let characters = by.chars().take(LONGEST_NAME);
    characters.map(|c| if c.is_alphanumeric() || "._-@".contains(c) { c } else { '-' }).collect()
}

/// Returns a name as a journal id has it. Ids stay in ASCII, which every file system and database can hold.
fn encode_name(by: &str) -> String {
    let mut name = sanitize_name(by);
    loop {
        let encoded = utf8_percent_encode(&name, CONTROLS).to_string();
        if encoded.len() <= LONGEST_ENCODED_NAME {
            return encoded;
        }
        name.pop();
    }
}

fn name_in_id(id: &str, plan: &Plan) -> Option<String> {
    let (_, encoded) = id.rsplit_once(&format!("{}-", plan.id))?;
    (!encoded.is_empty()).then(|| sanitize_name(&percent_decode_str(encoded).decode_utf8_lossy()))
}

/// Returns an operation's running time and the times of its steps. The time between a stop and a resume is
/// excluded.
fn times(ledger: &Ledger, records: &[JournalRecord]) -> (SignedDuration, Vec<PastStep>) {
    let (mut ran, mut steps) = (SignedDuration::ZERO, Vec::new());
    let between = |from: Timestamp, to: Timestamp| to.duration_since(from).max(SignedDuration::ZERO);
    // The start of the current step, and the operation's running time at that point.
    let mut current = None;
    let mut last: Option<Timestamp> = None;
    for JournalRecord { at, record, .. } in records {
        let until = match record {
            Record::ResumedBy { seen, .. } | Record::ResumedTo { seen, .. } => *seen,
            Record::Resumed => None,
            _ => Some(*at),
        };
        if let (Some(last), Some(until)) = (last, until) {
            ran = ran.saturating_add(between(last, until));
        }
        last = Some(*at);
        if let (Record::StepDone { step, note }, Some((began, before))) = (record, current) {
            steps.push(PastStep {
                what: ledger.plan.describe(*step),
                began,
                ended: Some(*at),
                took: ran.saturating_sub(before),
                note: Some(note.clone()),
            });
        }
        if matches!(record, Record::Admitted | Record::StepDone { .. }) {
            current = Some((*at, ran));
        }
    }
    if let Some((began, before)) = current.filter(|_| ledger.cursor < ledger.plan.steps.len()) {
        let what = ledger.plan.describe(ledger.cursor);
        steps.push(PastStep { what, began, ended: None, took: ran.saturating_sub(before), note: None });
    }
    (ran, steps)
}

/// Writes a summary: `id`, `plan`, `goal`, `by`, `began`, `resumed`, `ended`, `seconds`, `steps_done`, `steps`, `why` and `end`.
impl Serialize for Past {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Ledger { plan, cursor, ended, .. } = &self.ledger;
        let summary = serde_json::json!({
            "id": self.id, "plan": plan.id, "goal": self.goal(), "by": self.by(), "began": self.began, "resumed": self.resumed,
            "ended": self.ended(), "seconds": self.ran.as_secs(), "steps_done": cursor, "steps": plan.steps.len(), "why": self.why(), "end": ended,
        });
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
        write!(f, "{}, begun {}", text::goal(plan), self.began.strftime("%Y-%m-%d %H:%M:%SZ"))?;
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

impl History {
    /// Reads the journals `ids`, except for those that `known` has already.
    pub(crate) async fn read(
        journals: &dyn Journals,
        ids: Vec<String>,
        known: &Finished,
    ) -> Result<Self, PortError> {
        let mut entries = Vec::new();
        for id in ids.into_iter().rev() {
            let past = match known.get(&id) {
                Some(past) => Ok(Some(past.clone())),
                None => Past::read(journals, &id).await.map(|past| past.map(Arc::new)),
            };
            match past {
                Ok(past) => entries.extend(past.map(Entry::Operation)),
                Err(e) if !is_damage(&e) => return Err(e),
                Err(e) => entries.push(Entry::Damaged(Damaged { id, why: e.chain() })),
            }
        }
        Ok(Self(entries))
    }

    /// Returns `true` if this partial history needs the journal `id` to tell whether an older operation counts
    /// as [unfinished](Self::unfinished). `left` are its operations that have not ended.
    fn depends_on(&self, id: &str, left: &[&Past]) -> bool {
        // The id of a journal contains that of its plan.
        left.iter()
            .any(|past| past.id() < id && (id.contains(&past.ledger.plan.id) || !self.has_end_after(past)))
    }

    /// Returns `true` if a newer operation of the same cluster has ended.
    fn has_end_after(&self, past: &Past) -> bool {
        self.operations().any(|other| {
            other.id > past.id
                && other.ledger.plan.cluster_id == past.ledger.plan.cluster_id
                && matches!(other.state(), State::Over)
        })
    }

    /// Reads the [recent](Journals::recent) journals, and those that may have superseded an unfinished one.
    pub(crate) async fn read_recent(
        journals: &dyn Journals,
        count: usize,
        known: &Finished,
    ) -> Result<Self, PortError> {
        let recent = journals.recent(count).await?;
        let mut history = Self::read(journals, recent.clone(), known).await?;
        let left: Vec<&Past> = history.operations().filter(|past| past.why().is_some()).collect();
        if left.is_empty() {
            return Ok(history);
        }

        let mut missing = journals.list().await?;
        missing.retain(|id| history.depends_on(id, &left) && !recent.contains(id));
        if !missing.is_empty() {
            history.0.extend(Self::read(journals, missing, known).await?.0);
            history.0.sort_by(|a, b| b.id().cmp(a.id()));
        }
        Ok(history)
    }

    /// Returns `true` if an unfinished operation adds nodes, and a newer one has ended.
    pub(crate) fn has_abandoned_join(&self) -> bool {
        self.unfinished()
            .iter()
            .any(|past| !past.ledger.plan.change.add.is_empty() && self.has_end_after(past))
    }

    pub(crate) fn finished(&self) -> Finished {
        let finished = self.0.iter().filter_map(|entry| match entry {
            Entry::Operation(past) if past.why().is_none() => Some((past.id.clone(), past.clone())),
            _ => None,
        });
        finished.collect()
    }

    /// Updates an operation's times from the event log, which can be newer than its journal. `last` is the
    /// log's final snapshot and the time of its last event.
    pub(crate) fn seen(mut self, last: Option<(Snapshot, Timestamp)>) -> Self {
        let Some((Snapshot { id, last_progress, .. }, at)) = last else { return self };
        for entry in &mut self.0 {
            let past = match entry {
                Entry::Operation(past) if past.id == id => Arc::make_mut(past),
                _ => continue,
            };
            if let Some(progressed) = last_progress {
                past.progressed = past.progressed.max(progressed);
            }
            if past.ledger.ended.is_none() && at > past.seen {
                let more = at.duration_since(past.seen);
                past.seen = at;
                past.ran = past.ran.saturating_add(more);
                if let Some(step) = past.steps.last_mut().filter(|step| step.ended.is_none()) {
                    step.took = step.took.saturating_add(more);
                }
            }
        }
        self
    }

    /// Marks the newest operation without an end for which `is_running` returns `true`.
    pub(crate) fn with_running(mut self, is_running: impl Fn(&Past) -> bool) -> Self {
        for entry in &mut self.0 {
            if let Entry::Operation(past) = entry
                && past.ledger.ended.is_none()
                && is_running(past)
            {
                Arc::make_mut(past).is_running = true;
                break;
            }
        }
        self
    }

    /// Reads the journals again that have no end although their operation does not run. It may have ended just
    /// after the first read.
    pub(crate) async fn with_late_ends(mut self, journals: &dyn Journals) -> Self {
        for entry in &mut self.0 {
            if let Entry::Operation(past) = entry
                && past.ledger.ended.is_none()
                && !past.is_running
                && let Ok(Some(now)) = Past::read(journals, &past.id).await
                && now.ledger.ended.is_some()
            {
                *past = Arc::new(now);
            }
        }
        self
    }

    /// Returns the operation with this id.
    pub fn get(&self, id: &str) -> Option<&Past> {
        self.operations().find(|past| past.id == id)
    }

    /// Removes the operations of other clusters.
    pub fn only(mut self, cluster: &ClusterId) -> Self {
        self.0.retain(|entry| match entry {
            Entry::Operation(past) => past.ledger.plan.cluster_id == *cluster,
            Entry::Damaged(_) => true,
        });
        self
    }

    /// Returns all operations, newest first.
    pub fn operations(&self) -> impl Iterator<Item = &Past> {
        self.0.iter().filter_map(|entry| match entry {
            Entry::Operation(past) => Some(&**past),
            Entry::Damaged(_) => None,
        })
    }

    /// Returns the journals that cannot be read, newest first.
    pub fn damaged(&self) -> impl Iterator<Item = &Damaged> {
        self.0.iter().filter_map(|entry| match entry {
            Entry::Operation(_) => None,
            Entry::Damaged(damaged) => Some(damaged),
        })
    }

    /// Returns the newest operation if it is unfinished. Refused operations are skipped.
    ///
    /// # Errors
    /// Returns [`Damaged`] if a journal that may be the newest cannot be read.
    pub fn newest_unfinished(&self) -> Result<Option<&Past>, &Damaged> {
        for entry in &self.0 {
            match entry {
                Entry::Damaged(damaged) => return Err(damaged),
                Entry::Operation(past) => match past.state() {
                    // A newer operation that has ended supersedes older unfinished ones.
                    State::Over => return Ok(None),
                    State::Refused => {}
                    State::Unfinished => return Ok(Some(past)),
                },
            }
        }
        Ok(None)
    }

    /// Returns the operation to look at first, apart from a running one: the newest if it is unfinished, and otherwise the one that ended
    /// last.
    pub fn last(&self) -> Option<&Past> {
        let unfinished = self.newest_unfinished().ok().flatten().filter(|past| !past.is_running);
        unfinished.or_else(|| self.operations().filter(|past| !past.is_running).max_by_key(|past| past.last))
    }

    /// Returns all unfinished operations, newest first. An operation counts as finished if a newer one has carried out the same plan.
    pub fn unfinished(&self) -> Vec<&Past> {
        let mut list = self.left();
        list.retain(|past| {
            !self.newer(&past.id).any(|entry| match entry {
                Entry::Operation(newer) => {
                    newer.ledger.plan.id == past.ledger.plan.id
                        && matches!(newer.ledger.ended, Some(End::Done(_)))
                }
                Entry::Damaged(_) => false,
            })
        });
        list
    }

    /// Returns the operations that did not end and may have left changes behind. Omits those that never
    /// passed their preflight if a newer operation has ended.
    pub(crate) fn left(&self) -> Vec<&Past> {
        let mut superseded = false;
        let mut list = Vec::new();
        for past in self.operations() {
            match past.state() {
                State::Over => superseded = true,
                State::Unfinished if !superseded || past.ledger.admitted => list.push(past),
                State::Unfinished | State::Refused => {}
            }
        }
        list
    }

    /// Returns the journals that are newer than `id`, newest first.
    fn newer<'a>(&'a self, id: &str) -> impl Iterator<Item = &'a Entry> + use<'a> {
        let position =
            self.0.iter().position(|entry| matches!(entry, Entry::Operation(past) if past.id == id));
        self.0.iter().take(position.unwrap_or(0))
    }

    /// Returns the changes of newer operations that an undo of this one would revert, newest first. Empty if it can be undone.
    ///
    /// # Errors
    /// Returns [`Damaged`] if the journal of a newer operation cannot be read.
    pub fn undo_overlaps<'a>(&'a self, of: &'a Past) -> Result<Vec<Overlap>, &'a Damaged> {
        let unknown = self.damaged().find(|journal| journal.id == of.id);
        unknown.map_or_else(|| self.overlaps(&of.id, &of.ledger), Err)
    }

    /// Returns the settings that operations after `id` have changed for good.
    pub(crate) fn lasting_settings_since(&self, id: &str) -> Vec<String> {
        let mut names = Vec::new();
        for entry in self.newer(id) {
            if let Entry::Operation(past) = entry {
                names.extend(past.ledger.lasting_settings().cloned());
            }
        }
        names
    }

    pub(crate) fn overlaps(&self, id: &str, ledger: &Ledger) -> Result<Vec<Overlap>, &Damaged> {
        let mut overlaps = Vec::new();
        for entry in self.newer(id) {
            let newer = match entry {
                Entry::Damaged(damaged) => return Err(damaged),
                Entry::Operation(past) => past,
            };
            let mut changed = ledger.undo_overlap(&newer.ledger);
            // A finished operation cannot be undone first, so the undo leaves its settings alone instead.
            for name in newer.ledger.lasting_settings() {
                changed.remove(&Changed::Setting(name.clone()));
            }
            if !changed.is_empty() {
                overlaps.push(Overlap { by: (**newer).clone(), changed: Vec::from_iter(changed) });
            }
        }
        Ok(overlaps)
    }
}
