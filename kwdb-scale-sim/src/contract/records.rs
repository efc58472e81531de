//! The contracts of a `Journal`, of `Journals` and of an `OperationLock`.

use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::execute::{End, JournalRecord, Record};
use kwdb_scale_core::ports::{Journal, Journals, LockGuard, OperationLock, PortErrorKind};

use super::wait::{expect_error, expect_ok, wait_until};

/// Returns the record with this number. Its note has characters that a store must escape.
pub(super) fn sample_record(seq: u64) -> JournalRecord {
    let note = format!("record {seq}\nwith \"every\" kind of \u{1b}[1m text\\ 数据库 \u{0}");
    let at = Timestamp::UNIX_EPOCH + Duration::from_nanos(1_795_438_474_000_000_001 + seq);
    JournalRecord { seq, at, record: Record::StepDone { step: seq as usize, note } }
}

/// Appends records 1 to 5 to an empty journal, and checks after each that all are read back in order.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn journal(journal: &dyn Journal) {
    let found = expect_ok("reading a new journal", journal.records().await);
    assert!(found.is_empty(), "a new journal holds nothing, and held {found:?}");
    appended_records_are_read_back(journal, 1..=5).await;
}

/// Checks that a journal filled by [`journal`](fn@journal) and then reopened, as for a resume, still holds
/// records 1 to 5 and accepts records 6 to 8.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn journal_reopened(journal: &dyn Journal) {
    appended_records_are_read_back(journal, 6..=8).await;
}

/// Appends the sample records numbered `seqs` to a journal that already holds all earlier ones.
async fn appended_records_are_read_back(journal: &dyn Journal, seqs: std::ops::RangeInclusive<u64>) {
    let before: Vec<_> = (1..*seqs.start()).map(sample_record).collect();
    assert_eq!(expect_ok("reading the journal", journal.records().await), before, "what was appended before");

    for seq in seqs {
        expect_ok(&format!("appending record {seq}"), journal.append(&sample_record(seq)).await);
        let expected: Vec<_> = (1..=seq).map(sample_record).collect();
        let found = expect_ok("reading the journal", journal.records().await);
        assert_eq!(found, expected, "every record that was appended, in order");
    }
}

/// Checks that a store keeps journals apart, lists them in order, and includes the unfinished ones and the
/// last written one in `recent`. The store must be empty. If it has a lock, the caller must hold that.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn journals(store: &dyn Journals) {
    new_store_is_empty(store).await;
    journals_are_kept_apart_and_listed_in_order(store).await;
    unfinished_and_last_written_journals_are_recent(store).await;
}

/// Ids of journals, in the order of their bytes. Many database collations would order these differently.
const IDS: [&str; 6] = ["1-B", "1-a", "1.2-ops@host", "10", "11", "12"];

async fn new_store_is_empty(store: &dyn Journals) {
    assert_eq!(expect_ok("listing a new store", store.list().await), Vec::<String>::new());
    assert_eq!(
        expect_ok("reading the first record", store.first(IDS[0]).await),
        None,
        "the journal is unknown"
    );
}

async fn journals_are_kept_apart_and_listed_in_order(store: &dyn Journals) {
    for id in IDS.iter().rev() {
        journal(&*expect_ok("opening a journal", store.open(id).await)).await;
        journal_reopened(&*expect_ok("opening a journal", store.open(id).await)).await;
        assert_eq!(expect_ok("reading the first record", store.first(id).await), Some(sample_record(1)));
    }
    assert_eq!(expect_ok("listing the store", store.list().await), IDS);
}

/// Checks that `recent(n)` lists more than the last `n` ids: also unfinished journals, and the one that was
/// written last. The store must have an unfinished journal with records 1 to 8 for each of `IDS`.
async fn unfinished_and_last_written_journals_are_recent(store: &dyn Journals) {
    // An early id, so that its place in the list cannot be what makes this journal recent.
    let ends_last = IDS[1].to_owned();
    let end = JournalRecord { record: Record::Ended { end: End::Done(Vec::new()) }, ..sample_record(9) };

    for id in IDS {
        if id != ends_last {
            end_journal(store, id, &end).await;
        }
    }
    assert!(list_recent(store, 1).await.contains(&ends_last), "an unfinished journal is recent");
    assert_eq!(list_recent(store, IDS.len()).await, IDS, "the newest journals are recent");

    let later_end = JournalRecord { at: end.at + Duration::from_secs(1), ..end };
    end_journal(store, &ends_last, &later_end).await;
    assert!(
        list_recent(store, 1).await.contains(&ends_last),
        "the journal that was appended to last is recent"
    );
}

async fn end_journal(store: &dyn Journals, id: &str, end: &JournalRecord) {
    let journal = expect_ok("opening a journal", store.open(id).await);
    expect_ok("ending a journal", journal.append(end).await);
}

/// Lists the recent journals, and asserts that they are in order and include the newest `count`.
async fn list_recent(store: &dyn Journals, count: usize) -> Vec<String> {
    let recent = expect_ok("listing the recent journals", store.recent(count).await);
    assert!(recent.is_sorted_by(|a, b| a < b), "{recent:?} is in the order of the list");

    let all = IDS.map(str::to_owned);
    let newest = &all[all.len() - count..];
    assert!(recent.ends_with(newest), "{recent:?} has the newest");
    recent
}

/// Checks that the lock has one holder at a time, that another attempt fails immediately and names the
/// holder, that a lease can be extended if that is supported, and that the lock is free after a release.
///
/// `first` and `second` are two handles on the same free lock, as two processes would have.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn operation_lock(first: &dyn OperationLock, second: &dyn OperationLock) {
    // The second round shows that the lock can be used again.
    for round in 0..2 {
        let label = format!("scale-in of n{round}");
        let held = expect_ok("taking a free lock", first.acquire(&label).await);
        if let Some(until) = held.held_until() {
            assert!(until > Timestamp::UNIX_EPOCH, "a lease ends some day: {until}");
        }

        held_lock_is_denied_to_everyone(first, second, &label).await;
        extended_lease_ends_later(&*held).await;
        holder_is_reported(second, &label).await;

        expect_ok("releasing the lock", held.release().await);
        expect_ok("releasing the lock again", held.release().await);
        drop(held);
        assert_eq!(expect_ok("asking for the holder", second.holder().await), None, "the lock is free");

        lock_is_held_until_it_is_dropped(first, second).await;
    }
}

/// Checks that nobody can take a held lock, not even for a repair. `first` must hold it under `label`.
async fn held_lock_is_denied_to_everyone(first: &dyn OperationLock, second: &dyn OperationLock, label: &str) {
    for (who, handle) in [("another handle", second), ("the same handle", first)] {
        let error = expect_error(&format!("a second lock by {who}"), handle.acquire("somebody else").await);
        assert_eq!(error.kind(), PortErrorKind::Denied, "{error}");
        assert!(error.to_string().contains(label), "it names the holder '{label}': {error}");
    }

    let error = expect_error("a repair while the holder lives", second.acquire_for_repair("a repair").await);
    assert_eq!(error.kind(), PortErrorKind::Denied, "{error}");
}

/// Checks `extend`. A lock may not support it, or may have no end at all.
async fn extended_lease_ends_later(held: &dyn LockGuard) {
    let before = held.held_until();
    let one_day = Duration::from_hours(24);

    match held.extend(one_day).await {
        Err(error) => assert_eq!(error.kind(), PortErrorKind::Unsupported, "{error}"),
        Ok(()) => assert!(before.is_none() || held.held_until() > before, "an extended lease ends later"),
    }
    // `lapses` counts how often the lease has expired.
    assert_eq!(expect_ok("checking a new lease", held.lapses()), 0);
}

async fn holder_is_reported(lock: &dyn OperationLock, label: &str) {
    let holder = expect_ok("asking for the holder", lock.holder().await);
    assert!(
        holder.as_ref().is_some_and(|holder| holder.contains(label)),
        "the holder is '{label}': {holder:?}"
    );
}

async fn lock_is_held_until_it_is_dropped(first: &dyn OperationLock, second: &dyn OperationLock) {
    // `expect_error` checks that the refusal stays one line, even with this label.
    let theirs = expect_ok("taking a lock that was given back", second.acquire("two\nlines").await);
    let error = expect_error("a lock held by the other handle", first.acquire("mine again").await);
    assert_eq!(error.kind(), PortErrorKind::Denied, "{error}");

    drop(theirs);
    let is_free = async || expect_ok("asking for the holder", first.holder().await).is_none().then_some(());
    wait_until("a dropped lock is free", is_free).await;
}
