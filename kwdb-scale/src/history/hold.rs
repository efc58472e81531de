//! Finds out whether a person has paused, stopped or undone an operation.

use kwdb_scale_core::execute::{Cancel, End, JournalRecord, Ledger, Purpose, Record, StopReason};

use super::Why;
use super::initiator::is_controller;

/// Returns a token if a person holds the operation. Each intervention has another token.
pub(super) fn hold_token(id: &str, ledger: &Ledger, records: &[JournalRecord]) -> Option<String> {
    // The undo with which an operation gives way to a repair or to another host is nobody's wish, and does
    // not end a person's pause.
    let before_giving_way = records.split(|entry| gives_way(&entry.record)).next()?;
    let is_held = if before_giving_way.len() == records.len() {
        is_held(ledger)
    } else {
        is_held(&Ledger::replay(before_giving_way.iter().map(|entry| &entry.record)).ok()?)
    };

    // The time at the beginning of an id is unique.
    let time = id.split('-').next()?;
    let interventions = before_giving_way.iter().filter(|entry| is_intervention(&entry.record)).count();
    is_held.then(|| format!("{time}-{interventions}"))
}

fn gives_way(record: &Record) -> bool {
    matches!(record, Record::GaveWay | Record::ResumedTo { purpose: Purpose::GiveWay, .. })
        || is_withdrawal(record)
}

/// Returns `true` for the record with which a controller begins to undo its own operation.
pub(super) fn is_withdrawal(record: &Record) -> bool {
    matches!(record, Record::ResumedTo { purpose: Purpose::Undo, by, .. } if is_controller(by))
}

fn is_intervention(record: &Record) -> bool {
    match record {
        Record::CancelAsked { .. } | Record::SuspensionDue | Record::ResumedTo { .. } => true,
        Record::Ended { end: End::Stopped(stopped) } => {
            matches!(stopped.reason, StopReason::Cancelled | StopReason::Suspended)
        }
        _ => false,
    }
}

fn is_held(ledger: &Ledger) -> bool {
    // The request has come too late.
    if matches!(ledger.ended, Some(End::Done(_))) {
        return false;
    }

    let is_undone_by_person = ledger.cancel == Some(Cancel::Undo) && ledger.yielded_to.is_empty();
    let why = Why::from_ledger(ledger);
    is_undone_by_person
        || ledger.is_suspending()
        || matches!(why, Some(Why::Paused | Why::Suspended | Why::Stopped(StopReason::Recommissioned)))
}
