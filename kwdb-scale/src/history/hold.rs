//! Finds out whether a person has paused, stopped or undone an operation.

use kwdb_scale_core::execute::{Cancel, End, JournalRecord, Ledger, Purpose, Record, StopReason};

use super::State;
use super::initiator::is_controller;
use super::interventions::{Asked, Intervention, interventions_in};

/// Returns a token if a person has paused, stopped or undone the operation. A controller leaves the operation
/// alone until its service releases that token. The token includes the number of such interventions, so that
/// releasing one does not release the next.
pub(super) fn hold_token(id: &str, ledger: &Ledger, records: &[JournalRecord]) -> Option<String> {
    // An operation is also undone automatically, to give way to a repair or to another host. That neither
    // begins nor ends a person's hold, so only the records before it count.
    let before_giving_way = records.split(|entry| gives_way(&entry.record)).next()?;
    let has_given_way = before_giving_way.len() < records.len();
    let is_held = if has_given_way {
        let earlier_ledger = Ledger::replay(before_giving_way.iter().map(|entry| &entry.record)).ok()?;
        is_halted_by_person(&earlier_ledger)
    } else {
        is_halted_by_person(ledger) || is_held_since_stop(ledger, &interventions_in(records))
    };

    // The time at the beginning of an id is unique.
    let time = id.split('-').next()?;
    is_held.then(|| format!("{time}-{}", count_interventions(before_giving_way)))
}

/// A hold for rows is no person's act, and must not void a token that the service has released.
fn count_interventions(records: &[JournalRecord]) -> usize {
    let runs = records.chunk_by(|_, next| !next.record.resumes());
    let is_hold =
        |entry: &JournalRecord| matches!(entry.record, Record::ResumedTo { purpose: Purpose::Hold, .. });
    let of_others = runs.filter(|run| !run.first().is_some_and(is_hold));
    of_others.flatten().filter(|entry| is_intervention(&entry.record)).count()
}

/// A hold for rows runs an operation that a person has stopped, and so hides that stop from its ledger.
pub(super) fn is_held_since_stop(ledger: &Ledger, interventions: &[Intervention]) -> bool {
    ledger.only_holds() && interventions.last().is_some_and(|last| last.asked == Asked::Stop)
}

/// Returns `true` for a record of an undo that makes way for a repair, or for another host.
fn gives_way(record: &Record) -> bool {
    matches!(record, Record::GaveWay | Record::ResumedTo { purpose: Purpose::GiveWay, .. })
        || is_withdrawal(record)
}

/// Returns `true` for the record with which a controller begins to undo its own operation.
pub(super) fn is_withdrawal(record: &Record) -> bool {
    matches!(record, Record::ResumedTo { purpose: Purpose::Undo, by, .. } if is_controller(by))
}

/// Returns `true` for a request to pause, stop or undo, and for a stop that follows from one.
fn is_intervention(record: &Record) -> bool {
    match record {
        Record::CancelAsked { .. } | Record::SuspensionDue | Record::ResumedTo { .. } => true,
        Record::Ended { end: End::Stopped(stopped) } => {
            matches!(stopped.reason, StopReason::Cancelled | StopReason::Suspended)
        }
        _ => false,
    }
}

/// Returns `true` if a person has undone the operation, stopped it, paused it, or recommissioned one of its nodes.
fn is_halted_by_person(ledger: &Ledger) -> bool {
    // If the operation has completed, a request to halt it came too late to count.
    if matches!(ledger.ended, Some(End::Done(_))) {
        return false;
    }

    // An operation also undoes itself when it yields to another one.
    let is_undone_by_person = ledger.cancel == Some(Cancel::Undo) && ledger.yielded_to.is_empty();
    let state = State::at_rest(ledger);
    is_undone_by_person
        || ledger.is_suspending()
        || matches!(state, State::LeftMoving | State::Paused | State::Stopped(StopReason::Recommissioned))
}
