//! Finds and follows the running operation.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::ports::{PortError, PortErrorKind};

use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::{History, Why};
use crate::progress::{Events, NOT_SHARED, Reader, SharedRun, Snapshot, remote};

/// Time within which an operation notices that its store is down.
const OUTAGE_NOTICED: Duration = Duration::from_secs(60);

/// # Following an operation
impl Cluster {
    /// Returns the progress of the running operation, or `None` if there is none. The operation may run in
    /// any process on this machine.
    ///
    /// Use this where you cannot await. Otherwise use [`progress`](Self::progress), which also sees other
    /// machines.
    ///
    /// # Errors
    /// Returns [`Error::Port`] if the event log beside the operation lock cannot be read.
    pub fn running(&self) -> Result<Option<Snapshot>, Error> {
        Ok(self.running_in_folder()?.filter(|running| self.other_cluster_of(running).is_none()))
    }

    /// Describes who holds the lock, unless that is an operation of another cluster.
    pub async fn lock_holder(&self) -> Option<String> {
        let holder = self.ports().lock.holder().await.ok()??;
        match self.running_in_folder() {
            Ok(Some(running)) if self.store().is_none() && !self.is_own_run(&running).await => None,
            _ => Some(holder),
        }
    }

    pub(super) fn running_in_folder(&self) -> Result<Option<Snapshot>, Error> {
        match self.open_event_log()? {
            Some(mut reader) => reader.snapshot().map_err(|e| self.event_log_error(&e)),
            None => Ok(self.running_in_memory().map(|run| run.live().snapshot.clone())),
        }
    }

    /// Returns the progress of the running operation, or `None` if there is none. The operation may run in
    /// any process on this machine, or on another machine of the shared
    /// [store](crate::ClusterBuilder::store).
    ///
    /// Use this to poll. To receive every change, use [`follow`](Self::follow).
    ///
    /// # Errors
    /// Returns [`Error::Port`] if the store cannot be read, unless the operation runs on this machine.
    pub async fn progress(&self) -> Result<Option<Snapshot>, Error> {
        Ok(match self.progress_of_any_cluster().await? {
            Some(running) if self.is_own_run(&running).await => Some(running),
            _ => None,
        })
    }

    pub(crate) async fn progress_of_any_cluster(&self) -> Result<Option<Snapshot>, Error> {
        let Some(store) = self.store() else { return self.running_in_folder() };
        self.shared_or_local(remote::Reader::new(store).snapshot().await, || self.running_in_folder())
    }

    /// Subscribes to the operation that [`progress`](Self::progress) finds.
    ///
    /// The events are those of [`Operation::events`](crate::Operation::events), from the beginning. If the
    /// operation's process dies, they end without an `Ended` event.
    ///
    /// # Errors
    /// See [`progress`](Self::progress). Also returns [`Error::Port`] if the operation runs on a machine that
    /// shares only a custom lock with this one.
    pub async fn follow(&self) -> Result<Option<Events>, Error> {
        if self.0.access.real().is_some()
            && let Ok(Some(running)) = self.progress_of_any_cluster().await
            && !self.is_own_run(&running).await
        {
            return Ok(None);
        }

        if let Some(store) = self.store() {
            // Wait for a store that is down as long as the operation does.
            let patience = self.policy().stall_after.unsigned_abs().saturating_add(OUTAGE_NOTICED);
            let shared = remote::Reader::new(store).follow(patience).await;
            return self.shared_or_local(shared, || self.follow_locally());
        }

        let events = self.follow_locally()?;
        if events.is_none() && self.runs_out_of_sight().await {
            let error = PortError::new(PortErrorKind::Unsupported, NOT_SHARED);
            return Err(Error::port("the operation cannot be followed", error));
        }
        Ok(events)
    }

    fn follow_locally(&self) -> Result<Option<Events>, Error> {
        match self.open_event_log()? {
            Some(reader) => reader.follow().map_err(|e| self.event_log_error(&e)),
            None => Ok(self.running_in_memory().map(|run| run.subscribe_from_now())),
        }
    }

    /// Returns the run of this handle, or of another one of its simulated world.
    pub(super) fn running_in_memory(&self) -> Option<Arc<SharedRun>> {
        self.0.last.running().or_else(|| self.simulated_log()?.running())
    }

    /// Returns the progress that the shared store has reported, or else what `local` finds on this machine.
    /// The store comes first, because a local operation may have lost the lock. An error of the store is
    /// returned only if `local` finds nothing, and the caller has not chosen to work without the store.
    fn shared_or_local<T>(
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

    /// Returns `true` if an operation holds a custom lock, and does not run on this machine.
    async fn runs_out_of_sight(&self) -> bool {
        let is_running = |history: History| history.operations().any(|past| past.why() == Some(Why::Running));
        !self.0.extras.wrap.is_empty()
            && self.recent_history().await.is_ok_and(is_running)
            && matches!(self.running(), Ok(None))
    }

    fn open_event_log(&self) -> Result<Option<Reader>, Error> {
        let Some(directory) = self.journal_directory() else { return Ok(None) };
        Reader::open(directory).map_err(|e| self.event_log_error(&e))
    }

    fn event_log_error(&self, error: &io::Error) -> Error {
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
