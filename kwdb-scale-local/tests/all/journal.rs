//! Tests of the file journal and the file lock, including recovery after a crash.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use kwdb_scale_core::execute::journal::{JournalRecord, SCHEMA};
use kwdb_scale_core::ports::{Journal, OperationLock, PortErrorKind};
use kwdb_scale_local::{FileJournal, FileLock};

fn record(seq: u64) -> JournalRecord {
    let record = kwdb_scale_core::execute::Record::StepDone {
        step: 0,
        note: format!("record {seq}: ä → 数据库"),
    };
    JournalRecord { seq, at: "2025-01-02T03:04:05Z".parse().unwrap(), record }
}

async fn write_records(path: &Path, count: u64) -> Vec<JournalRecord> {
    let journal = FileJournal::create_at(path).await.unwrap();
    for seq in 1..=count {
        journal.append(&record(seq)).await.unwrap();
    }
    journal.records().await.unwrap()
}

#[tokio::test]
async fn records_are_read_back_after_reopening_the_journal() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("made/on the way");
    let journal = FileJournal::create(&dir, "scale-in/4").await.unwrap();
    journal.append(&record(1)).await.unwrap();
    journal.append(&record(2)).await.unwrap();

    let path = journal.path().to_owned();
    drop(journal);

    let journal = FileJournal::open(&path).await.unwrap();
    assert_eq!(journal.records().await.unwrap(), [record(1), record(2)]);

    journal.append(&record(3)).await.unwrap();
    assert_eq!(journal.records().await.unwrap(), [record(1), record(2), record(3)]);
    assert_eq!(fs::read_to_string(&path).unwrap().lines().count(), 3, "one line for each record");
}

#[tokio::test]
async fn the_file_name_is_the_utc_time_and_the_given_name_without_slashes() {
    let dir = tempfile::tempdir().unwrap();
    let journal = FileJournal::create(dir.path(), "scale-in/4").await.unwrap();

    let name = journal.path().file_name().unwrap().to_str().unwrap();
    assert!(name.ends_with("Z-scale-in-4.jsonl"), "{name}");
}

#[tokio::test]
async fn only_its_owner_may_access_a_journal() {
    let dir = tempfile::tempdir().unwrap();
    let journal = FileJournal::create(dir.path(), "scale-in/4").await.unwrap();

    assert_eq!(fs::metadata(journal.path()).unwrap().permissions().mode() & 0o777, 0o600);
}

#[tokio::test]
async fn latest_returns_the_newest_journal_in_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(FileJournal::latest(dir.path().join("absent")).await.unwrap(), None);
    assert_eq!(FileJournal::latest(dir.path()).await.unwrap(), None);

    // The lock shares the directory, but is not a journal.
    fs::write(dir.path().join("operation.lock"), "").unwrap();
    let old = dir.path().join("20200102T030405.678Z-b.jsonl");
    fs::write(&old, "").unwrap();
    let new = FileJournal::create(dir.path(), "a").await.unwrap();

    let all = FileJournal::list(dir.path()).await.unwrap();
    assert_eq!(all, [old, new.path().to_owned()]);
    assert_eq!(FileJournal::latest(dir.path()).await.unwrap().as_deref(), Some(new.path()));
}

#[tokio::test]
async fn an_existing_journal_is_never_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("j.jsonl");
    let before = write_records(&path, 2).await;

    let error = FileJournal::create_at(&path).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Config);
    assert!(error.to_string().contains("resume"), "it advises resuming that journal: {error}");
    assert_eq!(FileJournal::open(&path).await.unwrap().records().await.unwrap(), before);
}

#[tokio::test]
async fn opening_does_not_create_a_journal() {
    let dir = tempfile::tempdir().unwrap();

    let absent = FileJournal::open(dir.path().join("absent.jsonl")).await.unwrap_err();
    assert_eq!(absent.kind(), PortErrorKind::NotFound);
}

#[tokio::test]
async fn a_crash_at_any_byte_loses_the_torn_record_only() {
    let dir = tempfile::tempdir().unwrap();
    let whole = dir.path().join("whole.jsonl");
    let records = write_records(&whole, 3).await;
    let bytes = fs::read(&whole).unwrap();
    let torn = dir.path().join("torn.jsonl");

    for length in 0..=bytes.len() {
        fs::write(&torn, &bytes[..length]).unwrap();
        let survivors = bytes[..length].iter().filter(|b| **b == b'\n').count();

        let journal = FileJournal::open(&torn).await.unwrap();
        assert_eq!(journal.records().await.unwrap(), records[..survivors], "cut at byte {length}");
        assert_eq!(fs::read(&torn).unwrap().len(), length, "opening changes nothing");

        // The next record replaces the torn one.
        let next = survivors as u64 + 1;
        journal.append(&record(next)).await.unwrap();
        let mut expected = records[..survivors].to_vec();
        expected.push(record(next));
        let reopened = FileJournal::open(&torn).await.unwrap().records().await.unwrap();
        assert_eq!(reopened, expected, "cut at byte {length}");
    }
}

#[tokio::test]
async fn corruption_before_the_last_line_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("j.jsonl");
    write_records(&path, 3).await;
    let good = fs::read(&path).unwrap();
    let lines: Vec<&[u8]> = good.split_inclusive(|b| *b == b'\n').collect();
    let with_byte = |at: usize, byte: u8| {
        let mut bad = good.clone();
        bad[at] = byte;
        bad
    };
    let in_line_2 = lines[0].len() + lines[1].len() / 2;
    let start_of_line_2 = &lines[1][..20];

    for (what, bad) in [
        ("a byte changed", with_byte(in_line_2, b'!')),
        ("not UTF-8", with_byte(in_line_2, 0xff)),
        ("a line missing", [lines[0], lines[2]].concat()),
        ("a line twice", [lines[0], lines[0]].concat()),
        ("a line torn in the middle", [lines[0], start_of_line_2, b"\n", lines[2]].concat()),
        ("not UTF-8, and a torn end", [&with_byte(in_line_2, 0xff), &b"{\"seq"[..]].concat()),
    ] {
        fs::write(&path, bad).unwrap();
        let error = FileJournal::open(&path).await.unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::Malformed, "{what}: {}", error.chain());
        assert!(
            error.to_string().contains("j.jsonl") && error.to_string().contains("line 2"),
            "{what}: {error}"
        );
    }
}

#[tokio::test]
async fn a_journal_of_a_newer_schema_is_unsupported() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("j.jsonl");
    write_records(&path, 3).await;

    let newer = fs::read_to_string(&path).unwrap().replace(SCHEMA, "kwdb-scale.journal/v2");
    fs::write(&path, newer).unwrap();
    assert_eq!(FileJournal::open(&path).await.unwrap_err().kind(), PortErrorKind::Unsupported);
}

#[tokio::test]
async fn an_out_of_sequence_record_is_rejected_and_the_journal_stays_usable() {
    let dir = tempfile::tempdir().unwrap();
    let journal = FileJournal::create(dir.path(), "x").await.unwrap();

    // The first record must have the number 1.
    for seq in [0, 2] {
        assert_eq!(journal.append(&record(seq)).await.unwrap_err().kind(), PortErrorKind::Config);
    }

    journal.append(&record(1)).await.unwrap();
    assert_eq!(journal.append(&record(1)).await.unwrap_err().kind(), PortErrorKind::Config);
    assert_eq!(journal.records().await.unwrap(), [record(1)]);
}

#[tokio::test]
async fn appending_fails_after_another_writer_changed_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("j.jsonl");
    let first = FileJournal::create_at(&path).await.unwrap();
    let second = FileJournal::open(&path).await.unwrap();
    first.append(&record(1)).await.unwrap();

    // The second handle has not seen that record, so it tries to write record 1 again.
    assert_eq!(second.append(&record(1)).await.unwrap_err().kind(), PortErrorKind::Malformed);
    // After one failure, a handle accepts no more records, and advises to fix the error and then resume.
    let again = second.append(&record(1)).await.unwrap_err();
    assert!(again.to_string().contains("then resume"), "{again}");

    // The first handle still works.
    first.append(&record(2)).await.unwrap();
    assert_eq!(first.records().await.unwrap(), [record(1), record(2)]);
}

#[tokio::test]
async fn appending_fails_after_the_file_was_removed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("j.jsonl");
    let journal = FileJournal::create_at(&path).await.unwrap();
    journal.append(&record(1)).await.unwrap();
    journal.append(&record(2)).await.unwrap();

    fs::remove_file(&path).unwrap();
    assert_eq!(journal.append(&record(3)).await.unwrap_err().kind(), PortErrorKind::Malformed);
}

#[tokio::test]
async fn checking_a_free_lock_creates_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let lock = FileLock::in_dir(dir.path().join("made"));
    lock.must_be_free().await.unwrap();
    assert!(!lock.path().exists());
}

#[tokio::test]
async fn acquiring_or_checking_a_held_lock_fails_and_names_the_holder() {
    let dir = tempfile::tempdir().unwrap();
    let lock = FileLock::in_dir(dir.path().join("made"));
    let _held = lock.acquire("scale-in of n4\nand n5").await.unwrap();

    let check_error = lock.must_be_free().await.unwrap_err();
    let error = lock.acquire("scale-out").await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Denied);
    // The line break in the label has become a space.
    let expected = format!("held by scale-in of n4 and n5 (process {})", std::process::id());
    assert!(error.to_string().contains(&expected), "{error}");
    assert!(error.to_string().contains(lock.path().to_str().unwrap()), "{error}");
    assert_eq!((check_error.kind(), check_error.to_string()), (error.kind(), error.to_string()));
}

#[tokio::test]
async fn the_lock_file_names_only_the_current_holder() {
    let dir = tempfile::tempdir().unwrap();
    let lock = FileLock::in_dir(dir.path().join("made"));
    let held = lock.acquire("scale-in of n4 and n5").await.unwrap();
    drop(held);
    lock.must_be_free().await.unwrap();

    // A shorter label replaces the longer one completely.
    let held = lock.acquire("short").await.unwrap();
    let error = FileLock::at(lock.path()).acquire("third").await.unwrap_err();
    let text_before_pid = "held by short (process";
    assert!(error.to_string().contains(text_before_pid), "{error}");

    drop(held);
    assert_eq!(fs::read(lock.path()).unwrap(), b"", "nobody is named when nobody holds it");
}

#[tokio::test]
async fn a_file_lock_does_not_expire() {
    let dir = tempfile::tempdir().unwrap();
    let lock = FileLock::in_dir(dir.path().join("made"));
    let held = lock.acquire("scale-in of n4 and n5").await.unwrap();

    assert_eq!(held.held_until(), None);
}

#[tokio::test]
async fn an_oversized_journal_is_refused() {
    const GIB: u64 = 1 << 30;
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(4 * GIB).unwrap();

    let error = FileJournal::open(file.path()).await.unwrap_err().chain();
    assert!(error.contains(file.path().to_str().unwrap()) && error.contains("limit of 256 MiB"), "{error}");
}
