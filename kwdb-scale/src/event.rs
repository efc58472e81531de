//! Where an operation stands, and what it tells.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::Stream;
use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::execute::{End, Progress, WaitReason};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::words::about;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::text;

/// Where an operation stands.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Snapshot {
    /// The operation, by the id of its journal.
    pub id: String,
    /// What it is for, such as `scale-in of n4`.
    pub goal: String,
    /// When it began, also when it was resumed since.
    pub began: Timestamp,
    /// When this run of it began: later than `began` if it was resumed.
    pub since: Timestamp,
    /// When it ended.
    pub ended: Option<Timestamp>,
    /// Who runs it, such as `ops@bastion`.
    pub by: Option<String>,
    /// The process that runs it.
    pub pid: u32,
    /// `true` if it is being undone.
    #[serde(default)]
    pub undoing: bool,
    /// The number of the step at hand, from 1; 0 before the first.
    pub step: usize,
    /// How many steps there are.
    pub of: usize,
    /// What the step at hand does.
    pub doing: Option<String>,
    /// Replicas that are still to be moved, and how many there were when the step began.
    pub replicas: Option<(u64, u64)>,
    /// About how long until they have moved. `None` if that is not known.
    pub eta: Option<SignedDuration>,
    /// What it waits for.
    pub waiting_for: Option<String>,
    /// The reason for the current wait, if data moves as expected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_reason: Option<WaitReason>,
    /// How it ended.
    pub end: Option<End>,
}

impl Snapshot {
    /// The beginning of a run.
    pub(crate) fn new(id: String, plan: &Plan, began: Timestamp, since: Timestamp) -> Self {
        Self {
            id,
            goal: text::goal(plan),
            began,
            since,
            ended: None,
            by: None,
            pid: std::process::id(),
            undoing: false,
            step: 0,
            of: plan.steps.len(),
            doing: None,
            replicas: None,
            eta: None,
            waiting_for: None,
            wait_reason: None,
            end: None,
        }
    }

    /// How long this run took. `None` while it goes on.
    pub fn duration(&self) -> Option<SignedDuration> {
        self.ended.map(|ended| ended.duration_since(self.since))
    }

    pub(crate) fn take(&mut self, at: Timestamp, progress: &Progress) {
        match progress {
            Progress::StepStarted { step, of, what } => {
                (self.step, self.of) = (*step, *of);
                (self.doing, self.replicas, self.eta, self.waiting_for) =
                    (Some(what.clone()), None, None, None);
            }
            Progress::Acting { .. } => self.waiting_for = None,
            Progress::Replicas { left, of, eta, .. } => {
                (self.replicas, self.eta) = (Some((*left, *of)), *eta);
            }
            Progress::Waiting { waiting_for, .. } => self.waiting_for = Some(waiting_for.clone()),
            Progress::Ended { end } => {
                self.waiting_for = None;
                (self.end, self.ended) = (Some(end.clone()), Some(at));
            }
            Progress::WaitReason { reason } => {
                (self.waiting_for, self.wait_reason) = (Some(reason.to_string()), Some(reason.clone()));
            }
            _ => {}
        }
        self.wait_reason.take_if(|reason| self.waiting_for != Some(reason.to_string()));
    }
}

/// One line, such as `scale-in of n4: step 2 of 4, 31 of 58 replicas left, about 2 min`.
impl fmt::Display for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.goal)?;
        match &self.end {
            Some(End::Done(_)) => return f.write_str(": done"),
            Some(End::Undone(_)) => return f.write_str(": undone"),
            Some(End::Stopped(stopped)) => return write!(f, ": stopped: {}", stopped.message),
            None => {}
        }
        match (self.undoing, self.step) {
            (true, _) => f.write_str(": being undone")?,
            (false, 0) => f.write_str(": comparing the cluster with the plan")?,
            (false, step) => write!(f, ": step {step} of {}", self.of)?,
        }
        match (self.replicas, &self.doing) {
            (Some((left, of)), _) => {
                write!(f, ", {left} of {of} replicas left")?;
                if let Some(eta) = self.eta.filter(|_| left > 0) {
                    write!(f, ", {}", about(eta))?;
                }
            }
            (None, Some(doing)) => write!(f, ", {doing}")?,
            (None, None) => {}
        }
        // The figures say that already.
        match self.waiting_for.as_ref().filter(|_| self.replicas.is_none() || self.wait_reason.is_none()) {
            Some(what) => write!(f, ", waiting: {what}"),
            None => Ok(()),
        }
    }
}

/// What a subscriber receives.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
#[expect(clippy::large_enum_variant, reason = "boxing a variant would break callers")]
pub enum Event {
    /// Where the operation stands. Always the first event.
    Snapshot(Snapshot),
    /// What has happened since.
    Progress {
        /// When.
        at: Timestamp,
        /// What.
        progress: Progress,
    },
}

impl Event {
    /// A JSON object: the snapshot's fields or the progress's, with `at`.
    pub fn to_json(&self) -> Value {
        let (mut value, at) = match self {
            Self::Snapshot(snapshot) => (json!(snapshot), None),
            Self::Progress { at, progress } => (json!(progress), Some(at)),
        };
        if let Some(map) = value.as_object_mut() {
            match at {
                Some(at) => map.insert("at".to_owned(), json!(at)),
                None => map.insert("event".to_owned(), json!("snapshot")),
            };
        }
        value
    }

    /// Reads what [`to_json`](Self::to_json) made.
    ///
    /// # Errors
    /// It is something else, or an event of a newer version.
    pub fn from_json(value: Value) -> Result<Self, serde_json::Error> {
        if value.get("event").is_some_and(|event| event == "snapshot") {
            return serde_json::from_value(value).map(Self::Snapshot);
        }
        let at = serde_json::from_value(value.get("at").cloned().unwrap_or_default())?;
        Ok(Self::Progress { at, progress: serde_json::from_value(value)? })
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Snapshot(snapshot) => snapshot.fmt(f),
            Self::Progress { progress, .. } => progress.fmt(f),
        }
    }
}

/// The events of an operation: first a [snapshot](Event::Snapshot), then everything that happens, to its end. Also a
/// [`Stream`]. The snapshot of the first subscriber is that of the beginning, so that it misses nothing.
#[derive(Debug)]
pub struct Events {
    pub(crate) first: Option<Event>,
    pub(crate) rest: mpsc::UnboundedReceiver<Event>,
}

impl Events {
    /// Waits for the next event. `None` after the operation's end.
    pub async fn next(&mut self) -> Option<Event> {
        match self.first.take() {
            Some(first) => Some(first),
            None => self.rest.recv().await,
        }
    }
}

impl Stream for Events {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(first)),
            None => self.rest.poll_recv(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot() -> Snapshot {
        Snapshot {
            id: "20261222T021400.000Z-scale-in-1".to_owned(),
            goal: "scale-in of n5".to_owned(),
            began: Timestamp::UNIX_EPOCH,
            since: Timestamp::UNIX_EPOCH,
            ended: None,
            by: Some("ops@bastion".to_owned()),
            pid: 7,
            undoing: false,
            step: 2,
            of: 4,
            doing: Some("wait until n5 holds no data".to_owned()),
            replicas: None,
            eta: None,
            waiting_for: None,
            wait_reason: None,
            end: None,
        }
    }

    #[test]
    fn a_snapshot_says_what_is_left_and_what_hinders() {
        let mut snapshot = snapshot();
        assert_eq!(snapshot.to_string(), "scale-in of n5: step 2 of 4, wait until n5 holds no data");
        let at = Timestamp::UNIX_EPOCH;
        let waits = |what: &str| Progress::Waiting { waiting_for: what.to_owned(), until: at };
        let eta = Some(SignedDuration::from_secs(120));
        snapshot.take(at, &Progress::Replicas { left: 31, of: 58, per_minute: 15.0, eta });
        let reason = WaitReason::Replicas { nodes: Vec::new(), left: 31 };
        snapshot.take(at, &Progress::WaitReason { reason });
        snapshot.take(at, &waits("31 replicas to move"));
        let line = "scale-in of n5: step 2 of 4, 31 of 58 replicas left, about 2 min";
        assert_eq!(snapshot.to_string(), line);
        snapshot.take(at, &waits("n1 is down"));
        assert_eq!(snapshot.to_string(), format!("{line}, waiting: n1 is down"));
        assert_eq!(snapshot.duration(), None);
        let at = at + SignedDuration::from_secs(90);
        snapshot.take(at, &Progress::Ended { end: End::Done(Vec::new()) });
        assert_eq!(snapshot.to_string(), "scale-in of n5: done");
        assert_eq!(snapshot.duration(), Some(SignedDuration::from_secs(90)));
    }

    #[test]
    fn events_are_read_back() {
        let progress = Progress::StepDone { step: 1, note: "marked".to_owned() };
        for event in [Event::Snapshot(snapshot()), Event::Progress { at: Timestamp::UNIX_EPOCH, progress }] {
            assert_eq!(Event::from_json(event.to_json()).unwrap(), event);
        }
        assert!(Event::from_json(json!({ "event": "note", "text": "no time" })).is_err());
    }
}
