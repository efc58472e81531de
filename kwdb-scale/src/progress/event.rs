//! The progress and events of an operation.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::Stream;
use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::execute::{End, Progress, WaitReason};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::topology::ClusterId;
use kwdb_scale_core::warning::Warning;
use kwdb_scale_core::words::size;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::text;

const MOST_WARNINGS: usize = 100;

/// The progress of an operation.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Snapshot {
    /// The id of the operation's journal.
    pub id: String,
    /// Its goal, such as `scale-in of n4`.
    pub goal: String,
    /// The time at which it first started.
    pub began: Timestamp,
    /// The start of this run. Later than `began` if the operation was resumed.
    pub since: Timestamp,
    /// Its end time.
    pub ended: Option<Timestamp>,
    /// The initiator of this run, such as `ops@bastion`.
    pub by: Option<String>,
    /// The id of the process that runs it, or 0 if only its journal is known.
    pub pid: u32,
    /// `true` if that process is on this machine, and a signal or a debugger has suspended it. Nothing then guards
    /// the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_frozen: bool,
    /// `true` if it is being undone.
    #[serde(default)]
    pub undoing: bool,
    /// The number of the current step, starting at 1. It is 0 before the first step.
    pub step: usize,
    /// The number of steps.
    pub of: usize,
    /// The description of the current step.
    pub doing: Option<String>,
    /// The number of replicas left to move, and their highest number during the step.
    pub replicas: Option<(u64, u64)>,
    /// The bytes left to send, and their number at the start of this run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<(u64, u64)>,
    /// The part of `bytes` that is time-series data, if there is any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_series_bytes: Option<(u64, u64)>,
    /// `true` if the compression of that data is unknown, so that far less may be sent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_upper_bound: bool,
    /// The number of ranges on new nodes, and their number once the spread is even.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<(u64, u64)>,
    /// The time at which a step last ended, data last moved or rows were last compared, or else its start.
    /// `None` if its stored events do not have that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_progress: Option<Timestamp>,
    /// The part of the whole operation that is done, from 0 to 1. It never falls, and is 1 only after a success.
    #[serde(default)]
    pub fraction: f64,
    /// The estimated time until the whole operation ends. `None` if that is unknown, as during an undo.
    pub eta: Option<SignedDuration>,
    /// A description of the current wait.
    pub waiting_for: Option<String>,
    /// The reason for the current wait, if data moves as expected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_reason: Option<WaitReason>,
    /// The warnings of this run so far, without repeats. At most the latest 100 are kept.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
    /// Its result.
    pub end: Option<End>,
    /// Its cluster. `None` if its stored events do not name it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<ClusterId>,
    /// The label of that cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
}

impl Snapshot {
    /// Creates the snapshot for the start of a run. The operation first started at `began`, and this run at
    /// `since`.
    pub(crate) fn new(id: String, plan: &Plan, began: Timestamp, since: Timestamp) -> Self {
        Self {
            id,
            goal: text::describe_goal(plan),
            cluster_id: Some(plan.cluster_id.clone()),
            label: None,
            began,
            since,
            ended: None,
            by: None,
            pid: std::process::id(),
            is_frozen: false,
            undoing: false,
            step: 0,
            of: plan.steps.len(),
            doing: None,
            replicas: None,
            bytes: None,
            time_series_bytes: None,
            is_upper_bound: false,
            spread: None,
            last_progress: Some(since),
            fraction: 0.0,
            eta: None,
            waiting_for: None,
            wait_reason: None,
            warnings: Vec::new(),
            end: None,
        }
    }

    /// Returns the duration of this run, or `None` if it is still running.
    pub fn duration(&self) -> Option<SignedDuration> {
        self.ended.map(|ended| ended.duration_since(self.since))
    }

    /// Says what to do if the operation's process [is frozen](Self::is_frozen).
    pub fn describe_freeze(&self) -> Option<String> {
        let pid = self.pid;
        self.is_frozen.then(|| {
            format!(
                "its process is suspended, so nothing guards the cluster; continue it with kill -CONT {pid}"
            )
        })
    }

    pub(crate) fn apply(&mut self, at: Timestamp, progress: &Progress) {
        if self.is_advanced_by(progress) {
            self.last_progress = Some(at);
        }

        match progress {
            Progress::Spread { ranges, of, .. } => self.spread = Some((*ranges, *of)),
            Progress::StepStarted { step, of, what } => {
                self.step = *step;
                self.of = *of;
                self.doing = Some(what.clone());
                self.clear_step_progress();
            }
            Progress::Warning { warning, .. } => self.add_warning(warning),
            Progress::Acting { .. } => self.set_wait(None),
            Progress::Replicas { left, of, .. } => self.replicas = Some((*left, *of)),
            Progress::Bytes { left, of, .. } => self.bytes = Some((*left, *of)),
            Progress::Overall { fraction, eta } => {
                self.fraction = *fraction;
                self.eta = *eta;
            }
            Progress::TimeSeriesBytes { left, of, is_upper_bound } => {
                self.time_series_bytes = Some((*left, *of));
                self.is_upper_bound = *is_upper_bound;
            }
            Progress::Waiting { waiting_for, .. } => self.set_wait(Some(waiting_for.clone())),
            Progress::Comparing { .. } => self.set_wait(Some(progress.to_string())),
            Progress::Ended { end } => {
                self.set_wait(None);
                self.end = Some(end.clone());
                self.ended = Some(at);
                self.eta = None;
                if matches!(end, End::Done(_)) {
                    self.fraction = 1.0;
                }
            }
            Progress::WaitReason { reason } => {
                self.waiting_for = Some(reason.to_string());
                self.wait_reason = Some(reason.clone());
            }
            _ => {}
        }
    }

    fn set_wait(&mut self, waiting_for: Option<String>) {
        self.waiting_for = waiting_for;
        self.wait_reason = None;
    }

    fn add_warning(&mut self, warning: &Warning) {
        if !self.warnings.contains(warning) {
            self.warnings.push(warning.clone());
        }
        if self.warnings.len() > MOST_WARNINGS {
            self.warnings.remove(0);
        }
    }

    /// Returns `true` if the event ends a step, or shows that data has moved.
    fn is_advanced_by(&self, progress: &Progress) -> bool {
        match progress {
            // Each count has a deadline, so a comparison cannot stall.
            Progress::StepDone { .. } | Progress::Comparing { .. } => true,
            Progress::Replicas { left, .. } => self.replicas.is_some_and(|(before, _)| *left < before),
            Progress::Spread { ranges, .. } => self.spread.is_some_and(|(before, _)| *ranges > before),
            _ => false,
        }
    }

    fn clear_step_progress(&mut self) {
        self.replicas = None;
        self.bytes = None;
        self.time_series_bytes = None;
        self.is_upper_bound = false;
        self.spread = None;
        self.set_wait(None);
    }

    fn write_bytes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((bytes, _)) = self.bytes {
            let bound = if self.is_upper_bound { "at most " } else { "" };
            write!(f, " ({bound}{})", size(bytes))?;
        }
        Ok(())
    }
}

/// One line, such as `scale-in of n4: step 2 of 4, 31 of 58 replicas left; 40 % done, about 2 min left`.
impl fmt::Display for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.goal)?;
        match &self.end {
            Some(End::Done(_)) => return f.write_str(": done"),
            Some(End::Undone(_)) => return f.write_str(": undone"),
            Some(End::Stopped(stopped)) => return write!(f, ": stopped: {}", stopped.message),
            None => {}
        }

        if self.undoing {
            f.write_str(": being undone")?;
        } else if self.step == 0 {
            f.write_str(": comparing the cluster with the plan")?;
        } else {
            write!(f, ": step {} of {}", self.step, self.of)?;
        }

        if let Some((left, of)) = self.replicas {
            write!(f, ", {left} of {of} replicas left")?;
            if left > 0 {
                self.write_bytes(f)?;
            }
        } else if let Some(doing) = &self.doing {
            write!(f, ", {doing}")?;
        }

        // Omit the reason for a normal wait if the replica counts already show it.
        let is_wait_shown = self.replicas.is_some() && self.wait_reason.is_some();
        if !is_wait_shown && let Some(what) = &self.waiting_for {
            write!(f, ", waiting: {what}")?;
        }
        if self.eta.is_some() {
            write!(f, "; {}", Progress::Overall { fraction: self.fraction, eta: self.eta })?;
        }
        Ok(())
    }
}

/// An event of an operation.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
#[expect(clippy::large_enum_variant, reason = "boxing a variant would break callers")]
pub enum Event {
    /// The current progress. Always the first event.
    Snapshot(Snapshot),
    /// A change since the snapshot.
    Progress {
        /// The time of the change.
        at: Timestamp,
        /// The change.
        progress: Progress,
    },
}

impl Event {
    /// Returns the warning, if the event is one.
    pub fn warning(&self) -> Option<&Warning> {
        match self {
            Self::Progress { progress: Progress::Warning { warning, .. }, .. } => Some(warning),
            _ => None,
        }
    }

    /// Returns a JSON object with the fields of the snapshot, or those of the change and `at`.
    pub fn to_json(&self) -> Value {
        match self {
            Self::Snapshot(snapshot) => with_field(json!(snapshot), "event", json!("snapshot")),
            Self::Progress { at, progress } => with_field(json!(progress), "at", json!(at)),
        }
    }

    /// Parses the output of [`to_json`](Self::to_json).
    ///
    /// # Errors
    /// Fails if the value is not an event, or is an event of a newer version.
    pub fn from_json(value: Value) -> Result<Self, serde_json::Error> {
        if value.get("event").is_some_and(|event| event == "snapshot") {
            return serde_json::from_value(value).map(Self::Snapshot);
        }
        let at = serde_json::from_value(value.get("at").cloned().unwrap_or_default())?;
        Ok(Self::Progress { at, progress: serde_json::from_value(value)? })
    }
}

fn with_field(mut object: Value, name: &str, value: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.insert(name.to_owned(), value);
    }
    object
}

/// Writes [`to_json`](Event::to_json).
impl Serialize for Event {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_json().serialize(serializer)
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

/// A [`Stream`] of an operation's events: a [snapshot](Event::Snapshot), then every change until the end.
///
/// The first subscriber receives all events from the beginning.
#[derive(Debug)]
pub struct Events {
    pub(crate) first: Option<Event>,
    pub(crate) rest: mpsc::UnboundedReceiver<Event>,
}

impl Events {
    /// Returns the next event if it has arrived already.
    pub(crate) fn next_if_ready(&mut self) -> Option<Event> {
        self.first.take().or_else(|| self.rest.try_recv().ok())
    }

    /// Waits for the next event. Returns `None` after the operation has ended.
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

    fn scale_in_at_step_2() -> Snapshot {
        Snapshot {
            id: "20261222T021400.000Z-scale-in-1".to_owned(),
            goal: "scale-in of n5".to_owned(),
            began: Timestamp::UNIX_EPOCH,
            since: Timestamp::UNIX_EPOCH,
            ended: None,
            by: Some("ops@bastion".to_owned()),
            pid: 7,
            cluster_id: None,
            label: None,
            is_frozen: false,
            undoing: false,
            step: 2,
            of: 4,
            doing: Some("wait until n5 holds no data".to_owned()),
            replicas: None,
            bytes: None,
            time_series_bytes: None,
            is_upper_bound: false,
            spread: None,
            last_progress: None,
            fraction: 0.0,
            eta: None,
            waiting_for: None,
            wait_reason: None,
            warnings: Vec::new(),
            end: None,
        }
    }

    fn waiting_for(what: &str) -> Progress {
        Progress::Waiting { waiting_for: what.to_owned(), until: Timestamp::UNIX_EPOCH, lacks_member: false }
    }

    fn scale_in_with_replicas_left(left: u64, of: u64) -> Snapshot {
        let mut snapshot = scale_in_at_step_2();
        let at = Timestamp::UNIX_EPOCH;
        let eta = Some(SignedDuration::from_secs(120));
        snapshot.apply(at, &Progress::Replicas { left, of, per_minute: 15.0, eta: None });
        snapshot.apply(at, &Progress::Overall { fraction: 0.4, eta });
        let reason = WaitReason::Replicas { nodes: Vec::new(), left };
        snapshot.apply(at, &Progress::WaitReason { reason });
        snapshot
    }

    #[test]
    fn snapshot_displays_its_goal_and_its_current_step() {
        let snapshot = scale_in_at_step_2();

        assert_eq!(snapshot.to_string(), "scale-in of n5: step 2 of 4, wait until n5 holds no data");
    }

    #[test]
    fn snapshot_displays_a_wait_unless_it_repeats_the_replica_count() {
        let mut snapshot = scale_in_with_replicas_left(31, 58);
        let line = "scale-in of n5: step 2 of 4, 31 of 58 replicas left";
        let overall = "40 % done, about 2 min left";

        assert_eq!(snapshot.to_string(), format!("{line}; {overall}"), "the count already says this");

        snapshot.apply(snapshot.began, &waiting_for("n1 is down"));
        assert_eq!(snapshot.to_string(), format!("{line}, waiting: n1 is down; {overall}"));
    }

    #[test]
    fn end_replaces_the_progress_with_the_result_and_the_duration() {
        let mut snapshot = scale_in_with_replicas_left(31, 58);
        snapshot.apply(snapshot.began, &waiting_for("n1 is down"));
        assert_eq!(snapshot.duration(), None, "it has not ended");

        let took = SignedDuration::from_secs(90);
        snapshot.apply(snapshot.began + took, &Progress::Ended { end: End::Done(Vec::new()) });

        assert_eq!(snapshot.to_string(), "scale-in of n5: done");
        assert_eq!(snapshot.duration(), Some(took));
    }

    #[test]
    fn events_round_trip_through_json() {
        let progress = Progress::StepDone { step: 1, note: "marked".to_owned() };
        for event in
            [Event::Snapshot(scale_in_at_step_2()), Event::Progress { at: Timestamp::UNIX_EPOCH, progress }]
        {
            assert_eq!(Event::from_json(event.to_json()).unwrap(), event);
        }
    }

    #[test]
    fn progress_event_without_a_time_is_rejected() {
        // An event other than a snapshot needs its time, `at`.
        assert!(Event::from_json(json!({ "event": "note", "text": "no time" })).is_err());
    }
}
