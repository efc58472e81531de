//! The contract of a `SharedStore`.

use kwdb_scale_core::execute::{JournalRecord, Record};
use kwdb_scale_core::ports::{Journal, Notes, PortErrorKind, SharedStore};

use super::records::{journals, operation_lock, sample_record};
use super::wait::{expect_error, expect_ok};

/// Runs the suites of the lock, the journals and the notes, and checks fencing and events.
///
/// `first` and `second` are two handles on the same empty store, as two machines would have.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn shared_store(first: &dyn SharedStore, second: &dyn SharedStore) {
    operation_lock(first, second).await;

    let held = expect_ok("taking the lock", first.acquire("journals").await);
    journals(first).await;
    expect_ok("releasing the lock", held.release().await);

    only_the_lock_holder_appends_records(first, second).await;
    each_run_reports_its_progress(first, second).await;
    notes(first, second).await;
}

/// Checks that a note is replaced only by a writer who knows its text.
///
/// `first` and `second` are two handles on the same empty notes.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn notes(first: &dyn Notes, second: &dyn Notes) {
    let read = async |name| expect_ok("reading a note", second.note(name).await);
    let replace = async |old: &str, new: &str| {
        expect_ok("replacing a note", first.replace_note("o'hara/1", old, new).await)
    };

    assert_eq!(read("o'hara/1").await, "", "nothing was written");
    assert!(!replace("1", "2").await, "a missing note has no text");
    assert!(replace("", "1").await, "a missing note is empty");
    assert!(!replace("", "2").await && !replace("3", "2").await, "the note has another text");
    assert_eq!([read("o'hara/1").await, read("other").await], ["1", ""]);

    assert!(replace("1", "\"数据库\"").await, "the note has that text");
    assert!(replace(&read("o'hara/1").await, "2").await, "a text is compared as it is read");
}

async fn only_the_lock_holder_appends_records(first: &dyn SharedStore, second: &dyn SharedStore) {
    // Both handles open the same journal, whose id is "2".
    let ours = expect_ok("opening a journal", first.open("2").await);
    let theirs = expect_ok("opening a journal", second.open("2").await);

    let held = expect_ok("taking the lock", first.acquire("fencing").await);
    // This leaves record 1 in the journal, so record 2 comes next.
    append_can_be_repeated_but_not_replace_or_skip(&*ours).await;
    let error = expect_error("appending without the lock", theirs.append(&sample_record(2)).await);
    assert_eq!(error.kind(), PortErrorKind::Denied, "{error}");
    expect_ok("releasing the lock", held.release().await);

    let held = expect_ok("taking the lock", second.acquire("fencing").await);
    let error = expect_error("appending after a release", ours.append(&sample_record(2)).await);
    assert_eq!(error.kind(), PortErrorKind::Denied, "{error}");
    expect_ok("continuing the journal", theirs.append(&sample_record(2)).await);
    assert_eq!(expect_ok("reading the journal", ours.records().await), [sample_record(1), sample_record(2)]);
    expect_ok("releasing the lock", held.release().await);
}

async fn append_can_be_repeated_but_not_replace_or_skip(journal: &dyn Journal) {
    expect_ok("appending", journal.append(&sample_record(1)).await);
    expect_ok("repeating an append", journal.append(&sample_record(1)).await);

    let other = JournalRecord { record: Record::Admitted, ..sample_record(1) };
    for (what, wrong) in [("replacing a record", other), ("leaving a gap", sample_record(3))] {
        assert_eq!(expect_error(what, journal.append(&wrong).await).kind(), PortErrorKind::Config, "{what}");
    }
}

/// Runs two operations in a row on `first`, and reads their events through `second`.
async fn each_run_reports_its_progress(first: &dyn SharedStore, second: &dyn SharedStore) {
    // More than the 1000 lines that a store must keep, with characters that it must escape.
    let lines = Vec::from_iter((0..1200).map(|number| format!("{{\"text\":\"'{number}' 数据库\"}}")));
    let mut last_event = 0;
    for _run in 0..2 {
        events_belong_to_the_holder(first, second, &lines).await;

        last_event = newest_events_are_read_in_order(second, &lines, last_event).await;
    }
}

async fn events_belong_to_the_holder(first: &dyn SharedStore, second: &dyn SharedStore, lines: &[String]) {
    let is_running = async || expect_ok("asking whether an operation runs", second.is_running().await);

    let held = expect_ok("taking the lock", first.acquire("progress").await);
    assert!(!is_running().await, "this holder has appended no events");

    let error = expect_error("appending events without the lock", second.append_events(lines).await);
    assert_eq!(error.kind(), PortErrorKind::Denied, "{error}");
    for batch in lines.chunks(400) {
        expect_ok("appending events", first.append_events(batch).await);
    }
    assert!(is_running().await, "the holder has appended events");

    expect_ok("releasing the lock", held.release().await);
    assert!(!is_running().await, "the lock is free");
}

/// Checks the events that follow the number `after`, and returns the number of the last one. A store may drop
/// all but the newest 1000.
async fn newest_events_are_read_in_order(store: &dyn SharedStore, appended: &[String], after: u64) -> u64 {
    let events = expect_ok("reading events", store.events(after).await);
    let (numbers, read): (Vec<u64>, Vec<String>) = events.into_iter().unzip();
    assert!(read.len() >= 1000 && appended.ends_with(&read), "the newest lines, not {} others", read.len());
    assert!(numbers[0] > after && numbers.is_sorted_by(|a, b| a < b), "rising numbers");

    let last = numbers[numbers.len() - 1];
    assert_eq!(expect_ok("reading events", store.events(last).await), []);
    last
}
