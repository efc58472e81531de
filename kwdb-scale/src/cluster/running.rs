//! Finds the running operation, whichever cluster it belongs to.

use std::io;
use std::path::Path;
use std::sync::Arc;

use kwdb_scale_core::ports::{PortError, PortErrorKind};

use crate::cluster::Cluster;
use crate::error::Error;
use crate::progress::{Reader, SharedRun, Snapshot, remote};

impl Cluster {
    pub(crate) async fn progress_of_any_cluster(&self) -> Result<Option<Snapshot>, Error> {
        let Some(store) = self.store() else { return self.running_in_folder() };
        self.shared_or_local(remote::Reader::new(store).snapshot().await, || self.running_in_folder())
    }

    pub(crate) fn running_in_folder(&self) -> Result<Option<Snapshot>, Error> {
        match self.open_event_log()? {
            Some(mut reader) => reader.snapshot().map_err(|e| self.event_log_error(&e)),
            None => Ok(self.running_in_memory().map(|run| run.live().snapshot.clone())),
        }
    }

    /// Returns the run of this handle, or of another one of its simulated world.
    pub(crate) fn running_in_memory(&self) -> Option<Arc<SharedRun>> {
        self.0.last.running().or_else(|| self.simulated_log()?.running())
    }

    /// Returns the progress that the shared store has reported, or else what `local` finds on this machine.
    /// The store comes first, because a local operation may have lost the lock. An error of the store is
    /// returned only if `local` finds nothing, and the caller has not chosen to work without the store.
    pub(crate) fn shared_or_local<T>(
        &self,
        shared: Result<Option<T>, PortError>,
        local: impl FnOnce() -> Result<Option<T>, Error>,
    ) -> Result<Option<T>, Error> {
        if let Ok(Some(found)) = shared {
            return Ok(Some(found));
        }
        match (local()?, shared) {
            (None, Err(error)) if !self.bypasses_store() => {
                Err(Error::port("the progress cannot be read", crate::history::store::tag_store_error(error)))
            }
            (found, _) => Ok(found),
        }
    }

    pub(crate) fn open_event_log(&self) -> Result<Option<Reader>, Error> {
        let Some(directory) = self.journal_directory() else { return Ok(None) };
        Reader::open(directory).map_err(|e| self.event_log_error(&e))
    }

    pub(crate) fn event_log_error(&self, error: &io::Error) -> Error {
        let directory = self.journal_directory().unwrap_or(Path::new(".")).display();
        let cure = match error.kind() {
            io::ErrorKind::PermissionDenied => {
                "; run this as the user who owns it, or give it and its files to your user (chown -R)"
            }
            _ => "",
        };
        let error = PortError::new(PortErrorKind::Other, format!("{error}{cure}"));
        Error::port(format!("the event log in the journal directory {directory} cannot be read"), error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn permission_error_names_the_journal_directory_and_suggests_chown() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cluster.toml");
        let text = r#"
            [cluster]
            secure = false
            seeds = ["127.0.0.1:1"]
        "#;
        std::fs::write(&file, text).unwrap();
        let cluster = Cluster::open(&file).await.unwrap();

        let error = cluster.event_log_error(&io::ErrorKind::PermissionDenied.into()).to_string();
        assert!(error.contains(dir.path().join("kwscale-journal").to_str().unwrap()), "{error}");
        assert!(error.contains("chown"), "{error}");
    }
}
