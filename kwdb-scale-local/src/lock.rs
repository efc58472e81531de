//! A file lock that allows one operation at a time on this machine.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::ports::{LockGuard, OperationLock, PortError, PortErrorKind, async_trait};

use crate::error::{blocking, file_error};
use crate::files::make_directory;

const FILE_NAME: &str = "operation.lock";
/// Maximum number of bytes of the holder's label that an error shows.
const LONGEST_NOTE: u64 = 500;

/// Number of attempts to take the lock. Retries are needed because [`FileLock::must_be_free`] holds it
/// briefly.
const TRIES: u32 = 5;
const BETWEEN_TRIES: Duration = Duration::from_millis(20);

/// An advisory file lock. While it is held, the file contains the holder's label and process id.
///
/// The operating system releases the lock when the holder's process ends for any reason, so no cleanup is
/// needed and the file is never removed. It excludes only programs that use the same file, that is, those on
/// this machine.
#[derive(Clone, Debug)]
pub struct FileLock {
    path: PathBuf,
}

impl FileLock {
    /// Returns the lock for operations that keep their journals in `dir`. It uses the file `operation.lock`
    /// there.
    pub fn in_dir(dir: impl AsRef<Path>) -> Self {
        Self::at(dir.as_ref().join(FILE_NAME))
    }

    /// Returns a lock on the file at `path`. Acquiring it creates the file and its directory if needed.
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Returns the path of the lock file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Checks that no operation holds the lock, without acquiring it. This never makes a concurrent
    /// [`acquire`](OperationLock::acquire) fail.
    ///
    /// # Errors
    /// [`PortErrorKind::Denied`], with the holder's label, while an operation holds it; any other kind when
    /// the file cannot be read.
    pub async fn must_be_free(&self) -> Result<(), PortError> {
        let path = self.path.clone();
        blocking(move || {
            let mut file = match File::open(&path) {
                Ok(file) => file,
                Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
                Err(e) => return Err(lock_file_error(&path, e)),
            };

            match file.try_lock_shared() {
                // Unlock explicitly. Closing is not enough if a child forked by another thread holds a copy
                // of the descriptor.
                Ok(()) => file.unlock().map_err(|e| lock_file_error(&path, e)),
                Err(TryLockError::WouldBlock) => Err(already_held_error(&path, &mut file)),
                Err(TryLockError::Error(e)) => Err(lock_file_error(&path, e)),
            }
        })
        .await
    }
}

#[async_trait]
impl OperationLock for FileLock {
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        let path = self.path.clone();
        // The label must fit on one line of the lock file.
        let label: String = label.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
        blocking(move || lock_and_label(path, &label))
            .await
            .map(|guard| Box::new(guard) as Box<dyn LockGuard>)
    }

    async fn holder(&self) -> Result<Option<String>, PortError> {
        match self.must_be_free().await {
            Err(error) if error.kind() == PortErrorKind::Denied => Ok(Some(error.chain())),
            other => other.map(|()| None),
        }
    }
}

#[derive(Debug)]
struct FileGuard {
    file: File,
}

impl LockGuard for FileGuard {
    /// A file lock does not expire.
    fn held_until(&self) -> Option<Timestamp> {
        None
    }
}

impl Drop for FileGuard {
    fn drop(&mut self) {
        // Erase the holder's label.
        let _ = self.file.set_len(0);
        // Unlock explicitly. Closing is not enough if a child forked by another thread holds a copy of the
        // descriptor.
        if let Err(e) = self.file.unlock() {
            tracing::warn!(error = %e, "an operation lock could not be released");
        }
    }
}

/// Locks the file, and writes the holder's label into it. Tries a few times, because `must_be_free` holds the
/// lock for a moment.
fn lock_and_label(path: PathBuf, label: &str) -> Result<FileGuard, PortError> {
    if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
        // For a lock, `Denied` means that it is held, so a permission error needs another kind.
        make_directory(dir).map_err(denied_to_authentication)?;
    }
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(|e| lock_file_error(&path, e))?;

    for attempt in 1.. {
        match file.try_lock() {
            Ok(()) => break,
            Err(TryLockError::WouldBlock) if attempt < TRIES => std::thread::sleep(BETWEEN_TRIES),
            Err(TryLockError::WouldBlock) => return Err(already_held_error(&path, &mut file)),
            Err(TryLockError::Error(e)) => return Err(lock_file_error(&path, e)),
        }
    }

    // Create the guard first, so that an error below releases the lock.
    let mut guard = FileGuard { file };
    let note = format!("{label} (process {})\n", std::process::id());
    guard.file.set_len(0).map_err(|e| lock_file_error(&path, e))?;
    guard.file.write_all(note.as_bytes()).map_err(|e| lock_file_error(&path, e))?;
    Ok(guard)
}

fn lock_file_error(path: &Path, error: io::Error) -> PortError {
    denied_to_authentication(file_error(format!("the lock file '{}' cannot be used", path.display()), error))
}

/// Changes the kind of a file permission error from `Denied` to `Authentication`. Callers would take `Denied`
/// to mean that another operation holds the lock.
fn denied_to_authentication(error: PortError) -> PortError {
    match error.kind() {
        PortErrorKind::Denied => {
            PortError::new(PortErrorKind::Authentication, error.to_string()).with_source(error)
        }
        _ => error,
    }
}

fn already_held_error(path: &Path, file: &mut File) -> PortError {
    let mut note = Vec::new();
    let _ = Read::by_ref(file).take(LONGEST_NOTE).read_to_end(&mut note);
    let note = String::from_utf8_lossy(&note);
    let holder = match note.lines().next().map(str::trim) {
        Some(line) if !line.is_empty() => line,
        _ => "another process",
    };

    let message = format!(
        "another operation runs: the lock '{}' is held by {holder}; wait for it or stop it",
        path.display()
    );
    PortError::new(PortErrorKind::Denied, message)
}
