//! The notes of a directory, in one file.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use kwdb_scale_core::ports::{Notes, PortError, PortErrorKind, async_trait};

use crate::error::{blocking, file_error};
use crate::files::{get, make_directory, put};

const LARGEST_BYTES: usize = 16 << 20;
/// A writer keeps the lock for one write, unless its process is frozen.
const LOCK_DEADLINE: Duration = Duration::from_secs(5);
const LOCK_POLL: Duration = Duration::from_millis(5);

/// Stores notes in the file `notes.json` of a directory.
#[derive(Clone, Debug)]
pub struct FileNotes {
    dir: PathBuf,
}

impl FileNotes {
    /// Uses the notes in `dir`, which is created when the first one is written.
    pub fn in_dir(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into() }
    }

    fn path(&self) -> PathBuf {
        self.dir.join("notes.json")
    }

    fn read_all(&self) -> Result<BTreeMap<String, String>, PortError> {
        let path = self.path();
        let bytes = match get(&path, LARGEST_BYTES) {
            Err(error) if error.kind() == PortErrorKind::NotFound => return Ok(BTreeMap::new()),
            read => read?,
        };

        serde_json::from_slice(&bytes).map_err(|error| {
            let text = format!(
                "'{}' is damaged ({error}); delete it, and then repeat any pause or undo that was not carried out",
                path.display()
            );
            PortError::new(PortErrorKind::Malformed, text)
        })
    }

    fn replace(&self, name: String, old: &str, new: String) -> Result<bool, PortError> {
        let _lock = self.lock()?;
        let mut notes = self.read_all()?;
        if notes.insert(name, new).unwrap_or_default() != old {
            return Ok(false);
        }

        put(&self.path(), serde_json::json!(notes).to_string().as_bytes(), 0o600)?;
        Ok(true)
    }

    /// The file of the notes cannot carry the lock, because each write replaces it.
    fn lock(&self) -> Result<File, PortError> {
        make_directory(&self.dir)?;
        let path = self.dir.join("notes.lock");
        let failed = |error| file_error(format!("'{}' cannot be locked", path.display()), error);
        let file = File::options().create(true).append(true).mode(0o600).open(&path).map_err(failed)?;

        let began = Instant::now();
        while began.elapsed() < LOCK_DEADLINE {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_POLL),
                Err(TryLockError::Error(error)) => return Err(failed(error)),
            }
        }

        let text =
            format!("another process keeps '{}' locked; find out whether it is frozen", path.display());
        Err(PortError::new(PortErrorKind::Deadline, text))
    }
}

#[async_trait]
impl Notes for FileNotes {
    async fn note(&self, name: &str) -> Result<String, PortError> {
        let notes = self.clone();
        Ok(blocking(move || notes.read_all()).await?.remove(name).unwrap_or_default())
    }

    async fn replace_note(&self, name: &str, old: &str, new: &str) -> Result<bool, PortError> {
        let notes = self.clone();
        let [name, old, new] = [name, old, new].map(str::to_owned);
        blocking(move || notes.replace(name, &old, new)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn file_notes_meet_the_contract() {
        let dir = tempfile::tempdir().unwrap();
        let notes = FileNotes::in_dir(dir.path().join("new"));
        kwdb_scale_sim::contract::notes(&notes, &notes.clone()).await;
    }

    #[tokio::test]
    async fn damaged_file_is_neither_empty_nor_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let notes = FileNotes::in_dir(dir.path());
        std::fs::write(notes.path(), "{\"requests\":").unwrap();

        assert!(notes.note("requests").await.unwrap_err().chain().contains("delete it"));
        assert_eq!(notes.replace_note("other", "", "1").await.unwrap_err().kind(), PortErrorKind::Malformed);
    }
}
