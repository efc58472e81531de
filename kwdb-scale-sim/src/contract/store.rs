//! The contract of a `SharedStore`.

use kwdb_scale_core::execute::{JournalRecord, Record};
use kwdb_scale_core::ports::{PortErrorKind, SharedStore};

use super::records::{journals, operation_lock, record};
use super::wait::{fails, must};

/// Runs the suites of the lock and the journals, and checks fencing, events and pause requests.
///
/// `first` and `second` are two handles on the same empty store, as two machines would have.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn shared_store(first: &dyn SharedStore, second: &dyn SharedStore) {
    operation_lock(first, second).await;
    let held = must("taking the lock", first.acquire("journals").await);
    journals(first).await;
    must("releasing the lock", held.release().await);
    fencing(first, second).await;
    progress(first, second).await;
}

async fn fencing(first: &dyn SharedStore, second: &dyn SharedStore) {
    let ours = must("opening a journal", first.open("2").await);
    let theirs = must("opening a journal", second.open("2").await);
    let held = must("taking the lock", first.acquire("fencing").await);
    must("appending", ours.append(&record(1)).await);
    must("repeating an append", ours.append(&record(1)).await);
    let other = JournalRecord { record: Record::Admitted, ..record(1) };
    for (what, wrong) in [("replacing a record", other), ("leaving a gap", record(3))] {
        assert_eq!(fails(what, ours.append(&wrong).await).kind(), PortErrorKind::Config, "{what}");
    }
    let error = fails("appending without the lock", theirs.append(&record(2)).await);
    assert_eq!(error.kind(), PortErrorKind::Denied, "{error}");
    must("releasing the lock", held.release().await);
    let held = must("taking the lock", second.acquire("fencing").await);
    let error = fails("appending after a release", ours.append(&record(2)).await);
    assert_eq!(error.kind(), PortErrorKind::Denied, "{error}");
    must("continuing the journal", theirs.append(&record(2)).await);
    assert_eq!(must("reading the journal", ours.records().await), [record(1), record(2)]);
    must("releasing the lock", held.release().await);
}

async fn progress(first: &dyn SharedStore, second: &dyn SharedStore) {
    let is_running = async || must("asking whether an operation runs", second.is_running().await);
    let is_asked = async || must("asking for a pause request", first.is_pause_requested().await);
    let lines = Vec::from_iter((0..1200).map(|n| format!("{{\"text\":\"'{n}' 数据库\"}}")));
    let mut last = 0;
    for _run in 0..2 {
        must("asking a free lock for a pause", second.request_pause().await);
        let held = must("taking the lock", first.acquire("progress").await);
        assert!(!is_running().await, "this holder has appended no events");
        assert!(!is_asked().await, "an earlier request is not for this holder");
        let error = fails("appending events without the lock", second.append_events(&lines).await);
        assert_eq!(error.kind(), PortErrorKind::Denied, "{error}");
        for batch in lines.chunks(400) {
            must("appending events", first.append_events(batch).await);
        }
        assert!(is_running().await, "the holder has appended events");
        must("asking for a pause", second.request_pause().await);
        assert!(is_asked().await && is_asked().await, "reading a request does not remove it");
        must("releasing the lock", held.release().await);
        assert!(!is_running().await, "the lock is free");

        let (numbers, read): (Vec<u64>, Vec<String>) =
            must("reading events", second.events(last).await).into_iter().unzip();
        assert!(read.len() >= 1000 && lines.ends_with(&read), "the newest lines, not {} others", read.len());
        assert!(numbers[0] > last && numbers.is_sorted_by(|a, b| a < b), "rising numbers");
        last = numbers[numbers.len() - 1];
        assert_eq!(must("reading events", second.events(last).await), []);
    }
}
