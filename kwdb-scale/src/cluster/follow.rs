//! Finds and follows the running operation.

use std::time::Duration;

use kwdb_scale_core::ports::{PortError, PortErrorKind};

use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::{History, State};
use crate::progress::{Events, NOT_SHARED, Snapshot, remote};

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
        if events.is_none() {
            self.must_reach_run("the operation cannot be followed").await?;
        }
        Ok(events)
    }

    fn follow_locally(&self) -> Result<Option<Events>, Error> {
        match self.open_event_log()? {
            Some(reader) => reader.follow().map_err(|e| self.event_log_error(&e)),
            None => Ok(self.running_in_memory().map(|run| run.subscribe_from_now())),
        }
    }

    pub(crate) async fn must_reach_run(&self, failure: &str) -> Result<(), Error> {
        if self.store().is_none() && self.runs_out_of_sight().await {
            return Err(Error::port(failure, PortError::new(PortErrorKind::Unsupported, NOT_SHARED)));
        }
        Ok(())
    }

    /// Returns `true` if an operation holds a custom lock, and does not run on this machine.
    async fn runs_out_of_sight(&self) -> bool {
        let is_running = |history: History| history.operations().any(|past| past.state() == State::Running);
        !self.0.extras.wrap.is_empty()
            && self.recent_history().await.is_ok_and(is_running)
            && matches!(self.running(), Ok(None))
    }
}
