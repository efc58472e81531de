//! How the runs of an operation have ended.

use jiff::Timestamp;
use kwdb_scale_core::execute::{End, JournalRecord, Purpose, Record, StopReason};

/// A stop that nobody has asked for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setback {
    pub(crate) at: Timestamp,
    reason: StopReason,
    pub(crate) is_for_rows: bool,
    is_admitted: bool,
}

impl Setback {
    /// Short replicas are no failure of the step, and neither is a check before the first one.
    pub(crate) fn is_failure_of_step(&self) -> bool {
        let reasons = [StopReason::ActFailed, StopReason::Deadline, StopReason::GateClosed];
        reasons.contains(&self.reason) && self.is_admitted && !self.is_for_rows
    }
}

/// Returns the setbacks of the current step, oldest first.
pub(super) fn setbacks_in(records: &[JournalRecord]) -> Vec<Setback> {
    let mut setbacks = Vec::new();
    let mut is_admitted = false;
    let mut is_asked_to_pause = false;

    for pair @ [_, entry] in records.array_windows() {
        match &entry.record {
            Record::Admitted => is_admitted = true,
            Record::StepDone { .. } => setbacks.clear(),
            Record::SuspensionDue | Record::ResumedTo { purpose: Purpose::Suspend, .. } => {
                is_asked_to_pause = true
            }
            Record::Ended { end: End::Stopped(stopped) } => {
                let reason = stopped.reason;
                // The resume of a paused operation stops with this reason too, if it cannot end the pause.
                let is_requested = match reason {
                    StopReason::Suspended => std::mem::take(&mut is_asked_to_pause),
                    _ => matches!(reason, StopReason::Cancelled | StopReason::Shutdown),
                };
                if !is_requested {
                    setbacks.push(Setback {
                        at: entry.at,
                        reason,
                        is_for_rows: is_stop_for_rows(pair),
                        is_admitted,
                    });
                }
            }
            _ => {}
        }
    }
    setbacks
}

/// Returns `true` if a run has stopped for short replicas. That of a paused operation or of an earlier release
/// has another reason, and shows only in the record before it.
pub(super) fn is_stop_for_rows([previous, last]: &[JournalRecord; 2]) -> bool {
    let Record::Ended { end: End::Stopped(stopped) } = &last.record else { return false };
    let may_be_for_rows = matches!(stopped.reason, StopReason::GateClosed | StopReason::Suspended);
    let has_found_loss = matches!(previous.record, Record::RowsShort { .. });
    stopped.reason == StopReason::ShortReplica || (may_be_for_rows && has_found_loss)
}

pub(super) fn ends_in(records: &[JournalRecord]) -> Vec<End> {
    let as_end = |entry: &JournalRecord| match &entry.record {
        Record::Ended { end } => Some(end.clone()),
        _ => None,
    };
    records.iter().filter_map(as_end).collect()
}
