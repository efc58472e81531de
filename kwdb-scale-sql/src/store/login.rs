//! The store's password, which may be rotated while an operation runs.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use kwdb_scale_core::ports::PortError;
use kwdb_scale_core::secret::Secret;
use kwdb_scale_core::util::file::read_credentials;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// Time for which a password is not tried again after the server has rejected it.
const BACKOFF: Duration = Duration::from_secs(5);

pub(super) struct Password {
    file: Option<PathBuf>,
    /// The password that was given, or last read.
    latest: Mutex<Option<Secret>>,
}

impl Password {
    pub(super) fn new(given: Option<Secret>, file: Option<PathBuf>) -> Self {
        Self { file, latest: Mutex::new(given) }
    }

    /// Returns the current password, and reads it again if it comes from a file. Keeps the last password if
    /// that fails, as it can while the file is being replaced.
    pub(super) async fn read(&self) -> Option<Secret> {
        let rotated = match self.file.clone() {
            Some(file) => spawn_blocking(move || read_first_line(&file)).await.ok().flatten(),
            None => None,
        };

        let mut latest = self.latest.lock().ok()?;
        *latest = rotated.or(latest.take());
        latest.clone()
    }
}

/// Reads the password again from its file. Returns `None` if that is empty, unreadable or not a regular file.
fn read_first_line(file: &Path) -> Option<Secret> {
    // A pipe can be read only once.
    if !file.is_file() {
        return None;
    }

    let password = read_credentials(file).and_then(Secret::from_password_file);
    password.ok().filter(|password| !password.expose().is_empty())
}

#[derive(Default)]
pub(super) struct LastRejection {
    rejection: Mutex<Option<Rejection>>,
}

struct Rejection {
    password: Option<Secret>,
    error: PortError,
    at: Instant,
}

impl LastRejection {
    pub(super) fn note(&self, password: Option<Secret>, error: PortError) {
        if let Ok(mut last) = self.rejection.lock() {
            *last = Some(Rejection { password, error, at: Instant::now() });
        }
    }

    /// Returns the error if the server has just rejected this password.
    pub(super) fn recent(&self, password: Option<&Secret>) -> Option<PortError> {
        let last = self.rejection.lock().ok()?;
        let last = last.as_ref().filter(|last| last.at.elapsed() < BACKOFF)?;
        (last.password.as_ref() == password).then(|| last.error.clone())
    }
}
