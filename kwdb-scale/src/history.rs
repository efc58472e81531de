//! The operations of a cluster, as their journals tell them.

use std::fmt;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::execute::{Cancel, Changed, End, JournalRecord, Ledger, Record, StopReason};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{Journals, PortError, PortErrorKind};
use kwdb_scale_core::topology::ClusterId;

use serde::Serialize;

use crate::text;

/// No longer name is kept.
const LONGEST_NAME: usize = 64;

/// Why an operation has not ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Why {
    /// Its process ended, or was killed. Resume it.
    Interrupted,
    /// It was asked to stop. Whoever asked decides when it goes on.
    Paused,
    /// It stopped by itself. Look at the reason first.
    Stopped(StopReason),
    /// It is running, in this process or in another one that shares the lock.
    Running,
}

impl Why {
    /// Returns why an operation that is not running has not ended. `None` if it has ended or was refused.
    pub(crate) fn of(ledger: &Ledger) -> Option<Self> {
        match &ledger.ended {
            None if ledger.cancel == Some(Cancel::Leave) => Some(Self::Paused),
            None => Some(Self::Interrupted),
            Some(End::Stopped(stopped)) if stopped.reason == StopReason::Cancelled => Some(Self::Paused),
            Some(End::Stopped(stopped)) if !stopped.reason.is_final() => Some(Self::Stopped(stopped.reason)),
            Some(_) => None,
        }
    }
}

/// An operation, as its journal tells it.
#[derive(Clone)]
pub struct Past {
    id: String,
    ledger: Ledger,
    began: Timestamp,
    last: Timestamp,
    seen: Timestamp,
    ran: SignedDuration,
    steps: Vec<PastStep>,
    resumed: Vec<Resumption>,
    is_running: bool,
}

/// When an operation was taken up again.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Resumption {
    /// When.
    pub at: Timestamp,
    /// By whom, such as `ops@bastion`. `None` in older journals.
    pub by: Option<String>,
}

/// A step that was begun.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct PastStep {
    /// What it does.
    pub what: String,
    /// When it began.
    pub began: Timestamp,
    /// When it was done. `None` for the step at hand.
    pub ended: Option<Timestamp>,
    /// How long it took so far, without the time between a stop and a resume.
    pub took: SignedDuration,
    /// What proves that it is done.
    pub note: Option<String>,
}

/// A journal that cannot be read.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Damaged {
    /// Its id.
    pub id: String,
    /// Why it cannot be read.
    pub why: String,
}

#[derive(Clone, Debug)]
enum Found {
    Operation(Box<Past>),
    Damaged(Damaged),
}

/// A newer operation that has changed what an undo would take back.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Overlap {
    /// The newer operation.
    pub by: Past,
    /// What both have changed.
    pub changed: Vec<Changed>,
}

/// The operations of one cluster, the newest first. Those that were cut off before anything was recorded are left out.
#[derive(Clone, Debug, Default)]
pub struct History(Vec<Found>);

/// How an operation counts.
enum Standing {
    /// Nothing was done.
    Refused,
    /// It has ended for good.
    Over,
    Unfinished,
}

impl Past {
    /// The operation of a journal. `None` if nothing was recorded, so nothing was done.
    pub(crate) async fn read(journals: &dyn Journals, id: &str) -> Result<Option<Self>, PortError> {
        let records = journals.open(id).await?.records().await?;
        let (Some(first), Some(last)) = (records.first(), records.last()) else { return Ok(None) };
        let ledger = Ledger::replay(records.iter().map(|r| &r.record))
            .map_err(|e| PortError::new(PortErrorKind::Malformed, e.to_string()))?;
        let (ran, steps) = times(&ledger, &records);
        let resumed = records.iter().filter(|r| r.record.resumes()).map(|r| Resumption {
            at: r.at,
            by: match &r.record {
                Record::ResumedBy { by, .. } => Some(by.clone()),
                _ => None,
            },
        });
        let resumed = resumed.collect();
        let (id, began, last) = (id.to_owned(), first.at, last.at);
        Ok(Some(Self { id, ledger, began, last, seen: last, ran, steps, resumed, is_running: false }))
    }

    /// The id of its journal.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// What it is for, such as `scale-in of n4`.
    pub fn goal(&self) -> String {
        text::goal(&self.ledger.plan)
    }

    /// Everything that its journal tells.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// When it began.
    pub fn began(&self) -> Timestamp {
        self.began
    }

    /// When it ended or stopped. `None` if it runs or was cut off.
    pub fn ended(&self) -> Option<Timestamp> {
        self.ledger.ended.as_ref().map(|_| self.last)
    }

    /// When it recorded something for the last time.
    pub fn last_record(&self) -> Timestamp {
        self.last
    }

    /// When it was seen for the last time: with its last record or, of the operation that ran last, with its last word.
    pub fn last_seen(&self) -> Timestamp {
        self.seen
    }

    /// How long it ran, as far as it was [seen](Self::last_seen). The time between a stop and a resume does not count.
    pub fn duration(&self) -> SignedDuration {
        self.ran
    }

    /// Who began it, such as `ops@bastion`. `None` in older journals.
    pub fn by(&self) -> Option<&str> {
        let (_, by) = self.id.rsplit_once(&format!("{}-", self.ledger.plan.id))?;
        Some(by).filter(|by| !by.is_empty())
    }

    /// When it was taken up again, and by whom, in order.
    pub fn resumed(&self) -> &[Resumption] {
        &self.resumed
    }

    /// The steps that were begun, in order.
    pub fn steps(&self) -> &[PastStep] {
        &self.steps
    }

    /// Why it has not ended. `None` if it has, or was refused.
    pub fn why(&self) -> Option<Why> {
        if self.is_running { Some(Why::Running) } else { Why::of(&self.ledger) }
    }

    fn standing(&self) -> Standing {
        match &self.ledger.ended {
            Some(End::Done(_) | End::Undone(_)) => Standing::Over,
            Some(End::Stopped(stopped)) if stopped.reason == StopReason::Refused => Standing::Refused,
            Some(End::Stopped(stopped)) if stopped.reason.is_final() => Standing::Over,
            _ => Standing::Unfinished,
        }
    }
}

/// The id of a new journal. It begins with the time, and says who begins the operation: a journal's records have no place for that.
pub(crate) fn id(plan: &Plan, began: Timestamp, by: &str) -> String {
    format!("{}-{}-{}-{}", began.strftime("%Y%m%dT%H%M%S.%3fZ"), plan.kind(), plan.id, name(by))
}

/// A name as journals keep it.
pub(crate) fn name(by: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "._-@".contains(c) { c } else { '-' };
    by.chars().take(LONGEST_NAME).map(plain).collect()
}

/// How long an operation ran, and when it did what.
fn times(ledger: &Ledger, records: &[JournalRecord]) -> (SignedDuration, Vec<PastStep>) {
    let (mut ran, mut steps) = (SignedDuration::ZERO, Vec::new());
    let between = |from: Timestamp, to: Timestamp| to.duration_since(from).max(SignedDuration::ZERO);
    // When the step at hand began, and how long the operation had run then.
    let mut at_hand = None;
    let mut last: Option<Timestamp> = None;
    for JournalRecord { at, record, .. } in records {
        let until = match record {
            Record::ResumedBy { seen, .. } => *seen,
            Record::Resumed => None,
            _ => Some(*at),
        };
        if let (Some(last), Some(until)) = (last, until) {
            ran = ran.saturating_add(between(last, until));
        }
        last = Some(*at);
        if let (Record::StepDone { step, note }, Some((began, before))) = (record, at_hand) {
            steps.push(PastStep {
                what: ledger.plan.describe(*step),
                began,
                ended: Some(*at),
                took: ran.saturating_sub(before),
                note: Some(note.clone()),
            });
        }
        if matches!(record, Record::Admitted | Record::StepDone { .. }) {
            at_hand = Some((*at, ran));
        }
    }
    if let Some((began, before)) = at_hand.filter(|_| ledger.cursor < ledger.plan.steps.len()) {
        let what = ledger.plan.describe(ledger.cursor);
        steps.push(PastStep { what, began, ended: None, took: ran.saturating_sub(before), note: None });
    }
    (ran, steps)
}

/// Its id and one line: the whole is in [`ledger`](Past::ledger).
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
    /// Reads the journals of one cluster, or of all: clusters may share a place for journals.
    pub(crate) async fn read(
        journals: &dyn Journals,
        cluster: Option<&ClusterId>,
    ) -> Result<Self, PortError> {
        let mut found = Vec::new();
        for id in journals.list().await?.into_iter().rev() {
            match Past::read(journals, &id).await {
                Ok(Some(past)) if cluster.is_none_or(|id| past.ledger.plan.cluster_id == *id) => {
                    found.push(Found::Operation(Box::new(past)));
                }
                Ok(_) => {}
                Err(e) => found.push(Found::Damaged(Damaged { id, why: e.chain() })),
            }
        }
        Ok(Self(found))
    }

    /// Takes in when an operation that has not ended was seen for the last time.
    pub(crate) fn seen(mut self, last: Option<(String, Timestamp)>) -> Self {
        let Some((id, at)) = last else { return self };
        for found in &mut self.0 {
            let Found::Operation(past) = found else { continue };
            if past.id == id && past.ledger.ended.is_none() && at > past.last {
                let more = at.duration_since(past.last);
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
        for found in &mut self.0 {
            if let Found::Operation(past) = found
                && past.ledger.ended.is_none()
                && is_running(past)
            {
                past.is_running = true;
                break;
            }
        }
        self
    }

    /// Returns the operation with this id.
    pub fn get(&self, id: &str) -> Option<&Past> {
        self.operations().find(|past| past.id == id)
    }

    /// Leaves out the operations of other clusters.
    pub fn only(mut self, cluster: &ClusterId) -> Self {
        self.0.retain(|found| match found {
            Found::Operation(past) => past.ledger.plan.cluster_id == *cluster,
            Found::Damaged(_) => true,
        });
        self
    }

    /// All operations, the newest first.
    pub fn operations(&self) -> impl Iterator<Item = &Past> {
        self.0.iter().filter_map(|found| match found {
            Found::Operation(past) => Some(&**past),
            Found::Damaged(_) => None,
        })
    }

    /// The journals that cannot be read, the newest first.
    pub fn damaged(&self) -> impl Iterator<Item = &Damaged> {
        self.0.iter().filter_map(|found| match found {
            Found::Operation(_) => None,
            Found::Damaged(damaged) => Some(damaged),
        })
    }

    /// The newest operation, unless it has ended for good. Those that were refused do not count.
    ///
    /// # Errors
    /// [`Damaged`]: a journal that may be the newest cannot be read.
    pub fn newest_unfinished(&self) -> Result<Option<&Past>, &Damaged> {
        for found in &self.0 {
            match found {
                Found::Damaged(damaged) => return Err(damaged),
                Found::Operation(past) => match past.standing() {
                    // What was begun before it and left is overtaken.
                    Standing::Over => return Ok(None),
                    Standing::Refused => {}
                    Standing::Unfinished => return Ok(Some(past)),
                },
            }
        }
        Ok(None)
    }

    /// All operations that have not ended, the newest first. One whose very plan a newer one has carried out has ended with that.
    pub fn unfinished(&self) -> Vec<&Past> {
        let mut list = self.left();
        list.retain(|past| {
            !self.newer(&past.id).any(|found| match found {
                Found::Operation(newer) => {
                    newer.ledger.plan.id == past.ledger.plan.id
                        && matches!(newer.ledger.ended, Some(End::Done(_)))
                }
                Found::Damaged(_) => false,
            })
        });
        list
    }

    /// All that did not come to their own end, and may have left something. One that is overtaken and had changed nothing is not
    /// among them.
    pub(crate) fn left(&self) -> Vec<&Past> {
        let mut overtaken = false;
        let mut list = Vec::new();
        for past in self.operations() {
            match past.standing() {
                Standing::Over => overtaken = true,
                Standing::Unfinished if !overtaken || past.ledger.admitted => list.push(past),
                Standing::Unfinished | Standing::Refused => {}
            }
        }
        list
    }

    /// Those that were begun after this one, the newest first.
    fn newer<'a>(&'a self, id: &str) -> impl Iterator<Item = &'a Found> + use<'a> {
        let position =
            self.0.iter().position(|found| matches!(found, Found::Operation(past) if past.id == id));
        self.0.iter().take(position.unwrap_or(0))
    }

    /// What newer operations have changed that an undo of this one would take back, the newest first. Empty if it may be undone.
    ///
    /// # Errors
    /// [`Damaged`]: what a newer one has changed is not known.
    pub fn undo_overlaps<'a>(&'a self, of: &'a Past) -> Result<Vec<Overlap>, &'a Damaged> {
        let unknown = self.damaged().find(|journal| journal.id == of.id);
        unknown.map_or_else(|| self.overlaps(&of.id, &of.ledger), Err)
    }

    pub(crate) fn overlaps(&self, id: &str, ledger: &Ledger) -> Result<Vec<Overlap>, &Damaged> {
        let mut overlaps = Vec::new();
        for found in self.newer(id) {
            let newer = match found {
                Found::Damaged(damaged) => return Err(damaged),
                Found::Operation(past) => past,
            };
            let changed: Vec<Changed> = ledger.undo_overlap(&newer.ledger).into_iter().collect();
            if !changed.is_empty() {
                overlaps.push(Overlap { by: (**newer).clone(), changed });
            }
        }
        Ok(overlaps)
    }
}
