//! The result of an operation: its proof, or why it has stopped.

use std::fmt;
use std::sync::Arc;

use jiff::Timestamp;
use kwdb_scale_core::execute::{End, StopReason, Stopped as CoreStopped};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::cure::Cure;
use kwdb_scale_core::warning::{Warning, WarningKind};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::error::Error;
use crate::history::standing::Attendant;
use crate::history::{History, Outlook, Past};
use crate::next::Next;

/// The evidence that an operation reached its end state, as reported by the remaining members. For an undo,
/// the list of what was restored.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Proof {
    pub(super) lines: Vec<String>,
    pub(super) is_undo: bool,
    pub(super) needs_person: bool,
    pub(super) warnings: Vec<Warning>,
}

impl Proof {
    /// Returns the evidence, one fact per line.
    pub fn lines(&self) -> &[String] {
        &self.lines
    }

    /// Returns the [warnings](crate::Operation::warnings) of the operation.
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// Returns the warning of a repair that has restored its replicas, but has found one of them short, or could not
    /// count them. Call a person, and keep the disks of the lost machine.
    pub fn unproven_rows(&self) -> Option<&Warning> {
        self.warnings.iter().find(|warning| warning.kind == WarningKind::RowsUnproven)
    }

    /// Returns `true` if a repair has left rows unproven, or streams without their capture. `kwscale` then exits with 5.
    pub fn needs_person(&self) -> bool {
        self.needs_person
    }

    /// Returns a JSON object with `undone`, `lines` and `warnings`.
    pub fn to_json(&self) -> Value {
        json!({ "undone": self.is_undo, "lines": self.lines, "warnings": self.warnings })
    }
}

/// Writes [`to_json`](Proof::to_json).
impl Serialize for Proof {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_json().serialize(serializer)
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.is_undo { "undone" } else { "done" };
        match self.lines.as_slice() {
            [] => write!(f, "{what}: there was nothing to do"),
            lines => write!(f, "{what}:\n  {}", lines.join("\n  ")),
        }
    }
}

/// An operation that did not reach its end state.
///
/// `Display` prints the reason and what a person must do on one line. The details are in
/// [`evidence`](Self::evidence).
#[derive(Clone)]
pub struct Stopped {
    pub(super) id: String,
    pub(super) end: Box<End>,
    pub(super) outlook: Arc<Outlook>,
    pub(super) next: Next,
    pub(super) needs_person: bool,
    pub(super) warnings: Arc<[Warning]>,
    /// The error that kept an undo, or the stop of another process, from starting.
    pub(super) cause: Option<Arc<Error>>,
}

impl Stopped {
    /// `past` is the operation as its run has left it.
    pub(super) fn new(
        past: &Past,
        end: End,
        warnings: Vec<Warning>,
        history: &History,
        observation: Option<&Observation>,
        now: Timestamp,
    ) -> Self {
        // The journal decides, because only that is left after a restart.
        let recorded = history.get(past.id()).unwrap_or(past);
        Self {
            id: past.id().to_owned(),
            end: Box::new(end),
            outlook: Arc::new(history.outlook(past, observation)),
            next: history.standing(recorded, observation, now, Attendant::Service).next,
            needs_person: past.needs_person(),
            warnings: warnings.into(),
            cause: None,
        }
    }

    /// Returns `true` if only a person can mend its cause. `kwscale` then exits with 5.
    pub fn needs_person(&self) -> bool {
        self.needs_person
    }

    /// Returns the id of the operation's journal.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns how the operation ended.
    pub fn end(&self) -> &End {
        &self.end
    }

    /// Returns the reason for the stop. Returns `None` if the operation was undone, or completed before it
    /// could be undone.
    pub fn reason(&self) -> Option<StopReason> {
        match self.end() {
            End::Stopped(stopped) => Some(stopped.reason),
            End::Done(_) | End::Undone(_) => None,
        }
    }

    /// Returns the facts behind the stop and what the operation has changed, one per line. After an undo,
    /// returns what was restored.
    pub fn evidence(&self) -> &[String] {
        match self.end() {
            End::Stopped(stopped) => &stopped.evidence,
            End::Done(lines) | End::Undone(lines) => lines,
        }
    }

    /// Returns the error that kept an undo from beginning.
    pub fn error(&self) -> Option<&Error> {
        self.cause.as_deref()
    }

    /// Returns what an unattended service should do.
    pub fn next(&self) -> Next {
        self.cause.as_ref().map_or(self.next, |cause| cause.next())
    }

    /// Returns the possible actions. If a person has to act before the operation can continue, that comes
    /// first.
    pub fn cures(&self) -> Vec<Cure> {
        self.cause.as_ref().map_or_else(|| self.outlook.cures.clone(), |cause| cause.cures())
    }

    /// Returns the possible actions and their obstacles, as of the time when it stopped.
    pub fn outlook(&self) -> &Outlook {
        &self.outlook
    }

    /// Returns the [warnings](crate::Operation::warnings) of the operation.
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// Returns a JSON object with `id`, `message`, `next`, `cures`, `end` and `warnings`.
    pub fn to_json(&self) -> Value {
        json!({
            "id": self.id,
            "message": self.to_string(),
            "next": self.next(),
            "cures": self.cures(),
            "end": self.end,
            "warnings": self.warnings(),
        })
    }
}

/// Writes [`to_json`](Stopped::to_json).
impl Serialize for Stopped {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_json().serialize(serializer)
    }
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.cause, self.end()) {
            (Some(cause), _) => write!(f, "the request was not carried out: {cause}"),
            (None, End::Done(_)) => f.write_str("the operation was done before it could be undone"),
            (None, End::Stopped(stopped)) => CoreStopped { evidence: Vec::new(), ..stopped.clone() }.fmt(f),
            (None, end) => fmt::Display::fmt(end, f),
        }
    }
}

/// Prints the readable message, because an error returned from `main` is printed with `Debug`.
impl fmt::Debug for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Stopped {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.error().map(|cause| cause as _)
    }
}

/// Returns the result of one of the runs that the journal of `past` records.
pub(crate) fn result_of_run(
    past: &Past,
    end: &End,
    warnings: Vec<Warning>,
    history: &History,
    observation: Option<&Observation>,
    now: Timestamp,
) -> Result<Proof, Stopped> {
    match end {
        End::Done(lines) | End::Undone(lines) => {
            let is_undo = matches!(end, End::Undone(_));
            Ok(Proof { lines: lines.clone(), is_undo, needs_person: past.needs_person(), warnings })
        }
        End::Stopped(_) => Err(Stopped::new(past, end.clone(), warnings, history, observation, now)),
    }
}

/// Returns the end of a run that has not reported one.
pub(super) fn interruption(message: &str) -> End {
    let message = message.to_owned();
    End::Stopped(CoreStopped {
        reason: StopReason::Shutdown,
        message,
        evidence: Vec::new(),
        next: Vec::new(),
    })
}
