//! The requests that callers have made of an operation after its start.

use jiff::Timestamp;
use kwdb_scale_core::execute::{Cancel, JournalRecord, Purpose, Record};
use serde::{Deserialize, Serialize};

/// A request to pause, stop, resume or undo an operation.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Intervention {
    /// The time at which the journal recorded it, or at which a [pending](crate::Past::pending_requests) one is due.
    pub at: Timestamp,
    /// The request.
    pub asked: Asked,
    /// The caller, such as `ops@bastion`. `None` in older journals, and from a store that keeps no name.
    pub by: Option<String>,
}

/// What an [`Intervention`] has asked for.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Asked {
    /// To stop so that no more data moves.
    Pause,
    /// To stop, and to leave the nodes as they are.
    Stop,
    /// To go on.
    Resume,
    /// To undo the operation, or to make way for a repair.
    Undo,
}

pub(super) fn interventions_in(records: &[JournalRecord]) -> Vec<Intervention> {
    let mut found = Vec::new();
    for [previous, entry] in records.array_windows() {
        let asker = match &previous.record {
            Record::AskedBy { by } => Some(by),
            _ => None,
        };
        let (asked, by) = match &entry.record {
            Record::SuspensionDue => (Asked::Pause, asker),
            Record::CancelAsked { how: Cancel::Leave } => (Asked::Stop, asker),
            Record::CancelAsked { how: Cancel::Undo } => (Asked::Undo, asker),
            Record::Resumed => (Asked::Resume, None),
            Record::ResumedBy { by, .. } => (Asked::Resume, Some(by)),
            Record::ResumedTo { purpose: Purpose::Suspend, by, .. } => (Asked::Pause, Some(by)),
            Record::ResumedTo { purpose: Purpose::Hold, .. } => continue,
            Record::ResumedTo { by, .. } => (Asked::Undo, Some(by)),
            _ => continue,
        };
        found.push(Intervention { at: entry.at, asked, by: by.cloned() });
    }
    found
}
