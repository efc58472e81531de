//! Shuts the running operation down, and closes a handle for good.

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use tokio::sync::{RwLock, RwLockReadGuard, watch};

use crate::cluster::Cluster;
use crate::error::{Error, ErrorReason};

/// Lets operations begin until the handle is closed.
#[derive(Default)]
pub(crate) struct Gate {
    is_closed: watch::Sender<bool>,
    /// Shared by the calls that are about to run an operation.
    passing: RwLock<()>,
}

impl Gate {
    /// Fails if the handle is closed. Otherwise, closing it waits until the guard is dropped.
    pub(super) async fn enter(&self) -> Result<RwLockReadGuard<'_, ()>, Error> {
        let guard = self.passing.read().await;
        if !*self.is_closed.borrow() {
            return Ok(guard);
        }

        let error = PortError::new(PortErrorKind::Denied, "this handle was closed; build a new one");
        Err(Error::port("no operation can run", error.with_tag(ErrorReason::Closed)))
    }

    /// Waits until the handle is closed.
    pub(crate) async fn closed(&self) {
        // This fails only without a sender, and `self` has one.
        let _ = self.is_closed.subscribe().wait_for(|is_closed| *is_closed).await;
    }
}

impl Cluster {
    /// Shuts the running operation down, and keeps this handle and its clones from running another. Await this before your
    /// process exits.
    ///
    /// From now on, a call that would start, resume, suspend or undo an operation fails with [`ErrorReason::Closed`]. If
    /// such a call is under way, this waits for it and shuts its operation down. The handle can still read and plan.
    ///
    /// If the future is dropped after its first poll, the handle stays closed, but its operation may go on.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) {
    /// // On SIGTERM:
    /// cluster.close().await;
    /// # }
    /// ```
    pub async fn close(&self) {
        let gate = &self.0.gate;
        gate.is_closed.send_replace(true);
        drop(gate.passing.write().await);

        self.shutdown().await;
    }

    /// Calls [`Operation::shutdown`](crate::Operation::shutdown) on the operation that this handle or one of its clones runs.
    /// Returns at once if there is none.
    ///
    /// The handle stays usable, so another task may resume the operation at once. A process that exits calls
    /// [`close`](Self::close) instead.
    ///
    /// If the future is dropped after its first poll, the operation still stops, but may not have by the time your process exits.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) {
    /// // Before you build a handle with new credentials:
    /// cluster.shutdown().await;
    /// # }
    /// ```
    pub async fn shutdown(&self) {
        if let Some(operation) = self.running_here() {
            // The result can be ignored, because the journal records it.
            let _ = operation.shutdown().await;
        }
    }
}
