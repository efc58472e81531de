//! The contracts of a `Journal`, of `Journals` and of an `OperationLock`.

use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::execute::{End, JournalRecord, Record};
use kwdb_scale_core::ports::{Journal, Journals, OperationLock, PortErrorKind};

use super::wait::{fails, must, until};

pub(super) fn record(seq: u64) -> JournalRecord {
    let note = format!("record {seq}\nwith \"every\" kind of \u{1b}[1m text\\ 数据库 \u{0}");
    let at = Timestamp::UNIX_EPOCH + Duration::from_nanos(1_795_438_474_000_000_001 + seq);
    JournalRecord { seq, at, record: Record::StepDone { step: seq as usize, note } }
}

/// Appends records 1 to 5 to an empty journal, and checks after each that all are read back in order.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn journal(journal: &dyn Journal) {
    let found = must("reading a new journal", journal.records().await);
    assert!(found.is_empty(), "a new journal holds nothing, and held {found:?}");
    extend(journal, 1..=5).await;
}

/// Checks that a journal filled by [`journal`](fn@journal) and then reopened, as for a resume, still holds
/// records 1 to 5 and accepts records 6 to 8.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn journal_reopened(journal: &dyn Journal) {
    extend(journal, 6..=8).await;
}

async fn extend(journal: &dyn Journal, seqs: std::ops::RangeInclusive<u64>) {
    let before: Vec<_> = (1..*seqs.start()).map(record).collect();
    assert_eq!(must("reading the journal", journal.records().await), before, "what was appended before");
    for seq in seqs {
        must(&format!("appending record {seq}"), journal.append(&record(seq)).await);
        let expected: Vec<_> = (1..=seq).map(record).collect();
        let found = must("reading the journal", journal.records().await);
        assert_eq!(found, expected, "every record that was appended, in order");
    }
}

/// Checks that an empty store keeps journals apart, lists them in order, and keeps those that a status needs
/// in `recent`. If the store has a lock, hold it.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn journals(store: &dyn Journals) {
    assert_eq!(must("listing a new store", store.list().await), [""; 0]);
    // Many database collations would order these differently.
    let ids = ["1-B", "1-a", "1.2-ops@host", "10", "11", "12"];
    let open = async |id| must("opening a journal", store.open(id).await);
    assert_eq!(must("reading the first record", store.first(ids[0]).await), None, "the journal is unknown");
    let end = JournalRecord { record: Record::Ended { end: End::Done(Vec::new()) }, ..record(9) };
    let recent = async |count| {
        let recent = must("listing the recent journals", store.recent(count).await);
        assert!(recent.is_sorted_by(|a, b| a < b), "{recent:?} is in the order of the list");
        assert!(recent.ends_with(&ids.map(str::to_owned)[ids.len() - count..]), "{recent:?} has the newest");
        recent
    };
    for id in ids.iter().rev() {
        journal(&*open(id).await).await;
        journal_reopened(&*open(id).await).await;
        assert_eq!(must("reading the first record", store.first(id).await), Some(record(1)));
    }
    assert_eq!(must("listing the store", store.list().await), ids);
    for id in ids.iter().filter(|id| **id != ids[1]) {
        must("ending a journal", open(id).await.append(&end).await);
    }
    assert!(recent(1).await.contains(&ids[1].to_owned()), "an unfinished journal is recent");
    assert_eq!(recent(6).await, ids, "the newest journals are recent");
    let later_end = JournalRecord { at: end.at + Duration::from_secs(1), ..end };
    must("ending a journal", open(ids[1]).await.append(&later_end).await);
    assert!(recent(1).await.contains(&ids[1].to_owned()), "the journal that was appended to last is recent");
}

/// Checks that the lock has one holder at a time, that another attempt fails immediately and names the
/// holder, that a lease can be extended if that is supported, and that the lock is free after a release.
///
/// `first` and `second` are two handles on the same free lock, as two processes would have.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn operation_lock(first: &dyn OperationLock, second: &dyn OperationLock) {
    for round in 0..2 {
        let label = format!("scale-in of n{round}");
        let held = must("taking a free lock", first.acquire(&label).await);
        if let Some(until) = held.held_until() {
            assert!(until > Timestamp::UNIX_EPOCH, "a lease ends some day: {until}");
        }
        for (who, handle) in [("another handle", second), ("the same handle", first)] {
            let error = fails(&format!("a second lock by {who}"), handle.acquire("somebody else").await);
            assert_eq!(error.kind(), PortErrorKind::Denied, "{error}");
            assert!(error.to_string().contains(&label), "it names the holder '{label}': {error}");
        }
        let error = fails("a repair while the holder lives", second.acquire_for_repair("a repair").await);
        assert_eq!(error.kind(), PortErrorKind::Denied, "{error}");
        let (before, length) = (held.held_until(), Duration::from_secs(24 * 3600));
        match held.extend(length).await {
            Err(error) => assert_eq!(error.kind(), PortErrorKind::Unsupported, "{error}"),
            Ok(()) => assert!(before.is_none() || held.held_until() > before, "an extended lease ends later"),
        }
        assert_eq!(must("checking a new lease", held.lapses()), 0);
        let holder = must("asking for the holder", second.holder().await);
        assert!(
            holder.as_ref().is_some_and(|holder| holder.contains(&label)),
            "the holder is '{label}': {holder:?}"
        );
        must("releasing the lock", held.release().await);
        must("releasing the lock again", held.release().await);
        drop(held);
        assert_eq!(must("asking for the holder", second.holder().await), None, "the lock is free");
        let theirs = must("taking a lock that was given back", second.acquire("two\nlines").await);
        let error = fails("a lock held by the other handle", first.acquire("mine again").await);
        assert_eq!(error.kind(), PortErrorKind::Denied, "{error}");
        drop(theirs);
        let is_free = async || must("asking for the holder", first.holder().await).is_none().then_some(());
        until("a dropped lock is free", is_free).await;
    }
}
