//! A directory of journals.

use std::fs::File;
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kwdb_scale_core::execute::JournalRecord;
use kwdb_scale_core::ports::{Journal, Journals, PortError, PortErrorKind, async_trait};
use kwdb_scale_core::util::file::check_size;
use tokio::sync::OnceCell;

use crate::error::{blocking, file_error};
use crate::journal::{EXTENSION, FileJournal, decode_bytes};
use crate::recent::EndTimes;
use crate::text::LARGEST_MIB;

/// Stores journals as files named `<id>.jsonl` in a directory. A file is created with its journal's first
/// record, so a refused operation leaves none.
#[derive(Clone, Debug)]
pub struct FileJournals {
    dir: PathBuf,
    ends: Arc<EndTimes>,
}

impl FileJournals {
    /// Uses the journals in `dir`, which is created when the first record is written.
    pub fn in_dir(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), ends: Arc::default() }
    }

    /// Returns the directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the file of a journal.
    pub fn path(&self, id: &str) -> PathBuf {
        self.dir.join(format!("{id}.{EXTENSION}"))
    }

    /// Like [`Self::path`], but rejects an untrusted id that could escape the directory.
    fn checked_path(&self, id: &str) -> Result<PathBuf, PortError> {
        if id.is_empty() || id.contains(['/', '\0']) {
            let text = format!("'{}' is not a journal id; write one without a slash", id.escape_debug());
            return Err(PortError::new(PortErrorKind::Config, text));
        }
        Ok(self.path(id))
    }
}

#[async_trait]
impl Journals for FileJournals {
    async fn list(&self) -> Result<Vec<String>, PortError> {
        let files = FileJournal::list(&self.dir).await?;
        Ok(files.iter().filter_map(|file| Some(file.file_stem()?.to_str()?.to_owned())).collect())
    }

    async fn recent(&self, count: usize) -> Result<Vec<String>, PortError> {
        let ids = self.list().await?;
        let journals = self.clone();
        blocking(move || Ok(journals.ends.keep_recent(ids, count, |id| journals.path(id)))).await
    }

    /// Opens the journal `id`. If it does not exist yet, its file is created only when the first record is
    /// appended.
    async fn open(&self, id: &str) -> Result<Arc<dyn Journal>, PortError> {
        let path = self.checked_path(id)?;
        match FileJournal::open(&path).await {
            Ok(journal) => Ok(Arc::new(journal)),
            Err(e) if e.kind() == PortErrorKind::NotFound => {
                Ok(Arc::new(NewJournal { path, file: OnceCell::new() }))
            }
            Err(e) => Err(e),
        }
    }

    /// Reads only the first line, since the file may be large.
    async fn first(&self, id: &str) -> Result<Option<JournalRecord>, PortError> {
        let path = self.checked_path(id)?;
        blocking(move || {
            let mut line = Vec::new();
            let max_bytes = LARGEST_MIB << 20;
            let read = File::open(&path).and_then(|file| {
                check_size(&file, LARGEST_MIB)?;
                let mut reader = BufReader::new(file.take(max_bytes));
                reader.read_until(b'\n', &mut line)
            });
            match read {
                Ok(_) => Ok(decode_bytes(&path, &line)?.into_iter().next()),
                Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
                Err(e) => Err(file_error(format!("the journal '{}' cannot be read", path.display()), e)),
            }
        })
        .await
    }
}

/// A journal whose file is created when the first record is appended.
#[derive(Debug)]
struct NewJournal {
    path: PathBuf,
    file: OnceCell<FileJournal>,
}

#[async_trait]
impl Journal for NewJournal {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        self.file.get_or_try_init(|| FileJournal::create_at(&self.path)).await?.append(record).await
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        match self.file.get() {
            Some(file) => file.records().await,
            None => Ok(Vec::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::execute::{End, Record};
    use kwdb_scale_core::jiff::Timestamp;

    use super::*;

    async fn write_ended_journal(journals: &FileJournals, id: &str, ended_at: &str) {
        let journal = journals.open(id).await.unwrap();
        let first = JournalRecord { seq: 1, at: Timestamp::UNIX_EPOCH, record: Record::Admitted };
        journal.append(&first).await.unwrap();

        let record = Record::Ended { end: End::Done(Vec::new()) };
        journal.append(&JournalRecord { seq: 2, at: ended_at.parse().unwrap(), record }).await.unwrap();
    }

    #[tokio::test]
    async fn first_record_of_a_journal_beyond_the_limit_is_refused_by_its_size() {
        let dir = tempfile::tempdir().unwrap();
        let journals = FileJournals::in_dir(dir.path());
        File::create(journals.path("huge")).unwrap().set_len(2 << 30).unwrap();

        let error = journals.first("huge").await.unwrap_err();

        assert!(error.chain().contains("limit of 256 MiB"), "{error:?}");
    }

    #[tokio::test]
    async fn file_journals_meet_the_journals_contract() {
        let dir = tempfile::tempdir().unwrap();
        kwdb_scale_sim::contract::journals(&FileJournals::in_dir(dir.path())).await;
    }

    #[tokio::test]
    async fn recent_lists_the_highest_id_the_last_to_end_and_unfinished_journals() {
        let dir = tempfile::tempdir().unwrap();
        let journals = FileJournals::in_dir(dir.path());
        write_ended_journal(&journals, "1-ended-last", "2026-01-02T00:00Z").await;
        write_ended_journal(&journals, "2-old", "2026-01-01T00:00Z").await;
        write_ended_journal(&journals, "3-highest-id", "2026-01-01T00:00Z").await;

        assert_eq!(journals.recent(1).await.unwrap(), ["1-ended-last", "3-highest-id"]);

        // A record without its line break does not count, so this copy of the old journal is unfinished.
        let old = std::fs::read_to_string(journals.path("2-old")).unwrap();
        std::fs::write(journals.path("0-unfinished"), old.trim_end()).unwrap();
        assert_eq!(journals.recent(1).await.unwrap(), ["0-unfinished", "1-ended-last", "3-highest-id"]);
    }

    #[tokio::test]
    async fn first_returns_the_same_first_record_as_a_full_read() {
        let dir = tempfile::tempdir().unwrap();
        let journals = FileJournals::in_dir(dir.path());
        let id = "1";
        assert!(journals.first(id).await.unwrap().is_none(), "nothing was recorded");

        let journal = journals.open(id).await.unwrap();
        for (seq, record) in (1..).zip([Record::Admitted, Record::Resumed]) {
            journal.append(&JournalRecord { seq, at: Timestamp::UNIX_EPOCH, record }).await.unwrap();
        }

        let first = journals.first(id).await.unwrap();
        assert_eq!(first.as_ref(), journal.records().await.unwrap().first());
        assert!(first.is_some());
    }

    #[tokio::test]
    async fn first_rejects_an_id_that_leads_out_of_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let journals = FileJournals::in_dir(dir.path());

        assert!(journals.first("../1").await.is_err());
    }
}
