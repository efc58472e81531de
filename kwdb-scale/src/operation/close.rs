//! Shuts the running operation down, and closes a handle for good.

use crate::cluster::Cluster;

/// # Exiting
impl Cluster {
    /// Shuts the running operation down, and keeps this handle and its clones from running another. Await
    /// this before your process exits.
    ///
    /// From now on, a call that would start, resume, suspend or undo an operation fails with
    /// [`ErrorReason::Closed`](crate::ErrorReason::Closed). If such a call is under way, this waits for it
    /// and shuts its operation down. A [rewrite of rows](Self::rewrite_rows) ends too. The handle can still
    /// read and plan.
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
        self.0.admission.close().await;
        self.shutdown().await;
    }

    /// Calls [`Operation::shutdown`](crate::Operation::shutdown) on the operation that this handle or one of
    /// its clones runs. Returns at once if there is none.
    ///
    /// The handle stays usable, so another task may resume the operation at once. A process that exits calls
    /// [`close`](Self::close) instead.
    ///
    /// If the future is dropped after its first poll, the operation still stops, but may not have by the time
    /// your process exits.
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
