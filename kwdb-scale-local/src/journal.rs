//! The journal of an operation as a file of JSON lines.

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use jiff::Timestamp;
use kwdb_scale_core::execute::journal::{CodecError, JournalRecord, decode, encode};
use kwdb_scale_core::ports::{Journal, PortError, PortErrorKind, async_trait};
use kwdb_scale_core::util::file::read_up_to;

use crate::error::{blocking, file_error};
use crate::files::{make_directory, sync_directory};
use crate::text::LARGEST_MIB;

pub(crate) const EXTENSION: &str = "jsonl";

/// A journal in an append-only file, with one JSON record per line in the encoding of `kwdb-scale-core`.
///
/// Each record is one write followed by a sync. The file has mode 0600, and its directory is synced after it
/// is created. If an append fails or another process changes the file, the journal rejects further records
/// until it is reopened. Use a [`FileLock`](crate::FileLock) to ensure a single writer. An append completes
/// even if its future is dropped.
#[derive(Debug)]
pub struct FileJournal {
    path: PathBuf,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    file: File,
    /// Expected length of the file.
    length: u64,
    /// Length of the complete records. It is less than `length` if a crash left a partial last line.
    complete_length: u64,
    next_seq: u64,
    /// The reason why further records are rejected, if they are.
    broken: Option<&'static str>,
}

impl FileJournal {
    /// Creates a journal named `<time>-<name>.jsonl` in `dir`, creating the directory if needed.
    ///
    /// The time is the current UTC time in milliseconds, so that names sort by age. In `name`, every
    /// character other than letters, digits, `.`, `_` and `-` is replaced by `-`.
    pub async fn create(dir: impl AsRef<Path>, name: &str) -> Result<Self, PortError> {
        let sanitize = |c: char| if c.is_alphanumeric() || "._-".contains(c) { c } else { '-' };
        let name: String = name.chars().map(sanitize).collect();
        let time = Timestamp::now().strftime("%Y%m%dT%H%M%S.%3fZ");
        Self::create_at(dir.as_ref().join(format!("{time}-{name}.{EXTENSION}"))).await
    }

    /// Creates a journal at `path`. Fails with `Config` if the file already exists.
    pub async fn create_at(path: impl Into<PathBuf>) -> Result<Self, PortError> {
        let path = path.into();
        blocking(move || {
            let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
            make_directory(dir)?;
            let file = OpenOptions::new()
                .read(true)
                .append(true)
                .create_new(true)
                .mode(0o600)
                .open(&path)
                .map_err(|e| creation_error(&path, e))?;
            sync_directory(dir)?;

            let state = State { file, length: 0, complete_length: 0, next_seq: 1, broken: None };
            Ok(Self { path, state: Arc::new(Mutex::new(state)) })
        })
        .await
    }

    /// Opens an existing journal for reading and appending. If the file is not writable, only the appends
    /// fail.
    ///
    /// A partial last line left by a crash stays in the file until the next append replaces it. Fails with
    /// `NotFound` if the file does not exist, `Malformed` if it is damaged before its last line, and
    /// `Unsupported` if a newer version of the library wrote it.
    pub async fn open(path: impl Into<PathBuf>) -> Result<Self, PortError> {
        let path = path.into();
        blocking(move || {
            let failed = |e| file_error(format!("the journal '{}' cannot be opened", path.display()), e);
            let (mut file, why_read_only) = open_file(&path).map_err(failed)?;
            let content = read_all(&mut file).map_err(failed)?;
            let records = decode_bytes(&path, &content)?;

            let state = State {
                file,
                length: content.len() as u64,
                complete_length: length_of_complete_lines(&content) as u64,
                next_seq: records.last().map_or(1, |last| last.seq.saturating_add(1)),
                broken: why_read_only,
            };
            Ok(Self { path, state: Arc::new(Mutex::new(state)) })
        })
        .await
    }

    /// Lists the journals in `dir`, oldest first. The list is empty if the directory does not exist.
    pub async fn list(dir: impl Into<PathBuf>) -> Result<Vec<PathBuf>, PortError> {
        let dir = dir.into();
        blocking(move || {
            let failed = |e| file_error(format!("the directory '{}' cannot be read", dir.display()), e);
            let entries = match fs::read_dir(&dir) {
                Ok(entries) => entries,
                Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
                Err(e) => return Err(failed(e)),
            };

            let mut journals = Vec::new();
            for entry in entries {
                let path = entry.map_err(failed)?.path();
                if path.extension().is_some_and(|extension| extension == EXTENSION) {
                    journals.push(path);
                }
            }

            // In one directory this is the order of paths, and much cheaper than comparing each component.
            journals.sort_unstable_by(|a, b| a.as_os_str().cmp(b.as_os_str()));
            Ok(journals)
        })
        .await
    }

    /// Returns the newest journal in `dir`, whether or not its operation has finished.
    pub async fn latest(dir: impl Into<PathBuf>) -> Result<Option<PathBuf>, PortError> {
        Ok(Self::list(dir).await?.pop())
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    async fn with_state<T, F>(&self, work: F) -> Result<T, PortError>
    where
        T: Send + 'static,
        F: FnOnce(&mut State, &Path) -> Result<T, PortError> + Send + 'static,
    {
        let state = Arc::clone(&self.state);
        let path = self.path.clone();
        blocking(move || work(&mut state.lock().unwrap_or_else(PoisonError::into_inner), &path)).await
    }
}

#[async_trait]
impl Journal for FileJournal {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        let seq = record.seq;
        let line = encode(record).map_err(|e| codec_error(&self.path, e))?;
        self.with_state(move |state, path| state.append(seq, line.as_bytes(), path)).await
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        self.with_state(|state, path| {
            let content = read_all(&mut state.file)
                .map_err(|e| file_error(format!("the journal '{}' cannot be read", path.display()), e))?;
            decode_bytes(path, &content)
        })
        .await
    }
}

impl State {
    /// Writes and syncs the line of record `seq`. After a failed write, or a change by another process,
    /// refuses all further records.
    fn append(&mut self, seq: u64, line: &[u8], path: &Path) -> Result<(), PortError> {
        let path = path.display();
        if let Some(reason) = self.broken {
            let message = format!(
                "the journal '{path}' accepts no more records ({reason}): fix that error, then resume the \
                 operation"
            );
            return Err(PortError::new(PortErrorKind::Other, message));
        }
        if seq != self.next_seq {
            let message =
                format!("the journal '{path}' was given record {seq} where {} was expected", self.next_seq);
            return Err(PortError::new(PortErrorKind::Config, message));
        }

        // Mark the journal as broken until every step below has succeeded.
        self.broken = Some("an append failed");
        let failed = |e| append_error(&path, e);
        let found = self.file.metadata().map_err(failed)?;
        let was_changed = found.len() != self.length;
        let was_removed = found.nlink() == 0;
        if was_changed || was_removed {
            self.broken = Some("another process changed or removed the file");
            let message = format!("the journal '{path}' was changed or removed by another process");
            return Err(PortError::new(PortErrorKind::Malformed, message));
        }

        // Remove the partial line that a crash left.
        if self.complete_length < self.length {
            self.file.set_len(self.complete_length).map_err(failed)?;
            self.file.sync_all().map_err(failed)?;
            self.length = self.complete_length;
        }

        self.file.write_all(line).map_err(failed)?;
        self.file.sync_data().map_err(failed)?;
        self.length += line.len() as u64;
        self.complete_length = self.length;
        self.next_seq += 1;
        self.broken = None;
        Ok(())
    }
}

/// Returns the file, and the reason if it can only be read.
fn open_file(path: &Path) -> io::Result<(File, Option<&'static str>)> {
    // A crashed writer's records may not be on disk yet. Sync them before relying on them.
    let writable = OpenOptions::new().read(true).append(true).open(path);
    let reason = match writable.and_then(|file| file.sync_all().map(|()| file)) {
        Ok(file) => return Ok((file, None)),
        Err(e) if e.kind() == io::ErrorKind::ReadOnlyFilesystem => "its file system is read-only",
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => "only the user who owns it may write it",
        Err(e) => return Err(e),
    };
    Ok((File::open(path)?, Some(reason)))
}

/// Builds the error for a failed write. Its kind is never `Denied`, which the executor would take to mean
/// that another process has taken over the operation.
fn append_error(path: impl fmt::Display, error: io::Error) -> PortError {
    PortError::new(PortErrorKind::Other, format!("the journal '{path}' cannot be written")).with_source(error)
}

fn creation_error(path: &Path, error: io::Error) -> PortError {
    if error.kind() == io::ErrorKind::AlreadyExists {
        let message = format!(
            "there is a journal at '{}' already: resume it, or use another directory or name",
            path.display()
        );
        return PortError::new(PortErrorKind::Config, message);
    }
    file_error(format!("the journal '{}' cannot be created", path.display()), error)
}

fn read_all(file: &mut File) -> io::Result<Vec<u8>> {
    file.seek(SeekFrom::Start(0))?;
    read_up_to(file, LARGEST_MIB)
}

fn length_of_complete_lines(content: &[u8]) -> usize {
    content.iter().rposition(|b| *b == b'\n').map_or(0, |last| last + 1)
}

/// Parses the content of a journal file, ignoring a partial last line. `path` is only for errors.
pub(crate) fn decode_bytes(path: &Path, content: &[u8]) -> Result<Vec<JournalRecord>, PortError> {
    let complete_length = length_of_complete_lines(content);
    let (lines, torn) = content.split_at_checked(complete_length).unwrap_or((content, &[]));

    // A partial last line may end in the middle of a UTF-8 character. It is ignored anyway.
    let text = match str::from_utf8(content) {
        Ok(text) => text,
        Err(e) if e.valid_up_to() >= lines.len() && !torn.is_empty() => {
            str::from_utf8(lines).unwrap_or_default()
        }
        Err(e) => {
            let valid_bytes = content.iter().take(e.valid_up_to());
            let line = valid_bytes.filter(|byte| **byte == b'\n').count() + 1;
            let damaged = CodecError::Damaged { line, reason: "not UTF-8".into() };
            return Err(codec_error(path, damaged));
        }
    };
    decode(text).map_err(|e| codec_error(path, e))
}

fn codec_error(path: &Path, error: CodecError) -> PortError {
    let kind = match &error {
        CodecError::Damaged { .. } => PortErrorKind::Malformed,
        CodecError::Schema { .. } => PortErrorKind::Unsupported,
        _ => PortErrorKind::Config,
    };
    PortError::new(kind, format!("the journal '{}': {error}", path.display())).with_source(error)
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::execute::Record;

    use super::*;

    fn record(seq: u64) -> JournalRecord {
        JournalRecord {
            seq,
            at: Timestamp::UNIX_EPOCH,
            record: Record::StepDone { step: 0, note: "x".into() },
        }
    }

    #[test]
    fn appending_on_a_read_only_disk_is_not_reported_as_denied() {
        let error = append_error("x", io::ErrorKind::ReadOnlyFilesystem.into());

        // `Denied` from an append would mean that another program has taken the operation over.
        assert_eq!(error.kind(), PortErrorKind::Other);
    }

    #[tokio::test]
    async fn a_journal_must_be_reopened_after_a_failed_append() {
        let dir = tempfile::tempdir().unwrap();
        let journal = FileJournal::create(dir.path(), "x").await.unwrap();
        journal.append(&record(1)).await.unwrap();

        // A read-only descriptor simulates a full disk.
        let unwritable = File::open(journal.path()).unwrap();
        let writable = std::mem::replace(&mut journal.state.lock().unwrap().file, unwritable);
        journal.append(&record(2)).await.unwrap_err();

        // The disk works again, but the failed append may have left part of a line.
        journal.state.lock().unwrap().file = writable;
        let error = journal.append(&record(2)).await.unwrap_err();
        let advice_to_reopen = "then resume";
        assert!(error.to_string().contains(advice_to_reopen), "{error}");
        assert_eq!(journal.records().await.unwrap(), [record(1)], "it can still be read");

        let journal = FileJournal::open(journal.path()).await.unwrap();
        journal.append(&record(2)).await.unwrap();
        assert_eq!(journal.records().await.unwrap(), [record(1), record(2)]);
    }
}
