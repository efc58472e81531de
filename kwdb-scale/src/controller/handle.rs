//! What a running controller shares with its service.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use jiff::Timestamp;
use kwdb_scale_core::ports::Clock;
use kwdb_scale_core::topology::ClusterId;
use tokio::sync::watch;

use super::preview::Basis;
use super::{Alert, Decision};
use crate::cluster::Cluster;
use crate::cluster::admission::Admission;
use crate::error::Error;
use crate::operation::Operation;

/// Reads the state of a running [`Controller`](super::Controller), and gives it new hosts or credentials.
///
/// It is cheap to clone. No method waits for a round, so a [`Platform`](super::Platform) may call them too.
///
/// ```no_run
/// # async fn example(controller: kwdb_scale::controller::Controller) -> Result<(), kwdb_scale::Error> {
/// let handle = controller.handle();
/// tokio::spawn(controller.run_until(tokio::signal::ctrl_c()));
///
/// // After the file has changed:
/// handle.set_cluster(kwdb_scale::Cluster::open("cluster.toml").await?).await?;
/// println!("{} alerts, and a round {:?} ago", handle.alerts().len(), handle.since_last_round());
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Handle(Arc<Shared>);

struct Shared {
    clock: Arc<dyn Clock>,
    created: Timestamp,
    newest: watch::Sender<Cluster>,
    /// Closes when the controller exits.
    admission: Admission,
    state: Mutex<State>,
    basis: Mutex<Basis>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) alerts: Vec<Alert>,
    pub(super) last_decision: Option<Decision>,
    pub(super) last_round: Option<Timestamp>,
    pub(super) cluster_id: Option<ClusterId>,
    /// The handles that were replaced, and may still run an operation.
    older: Vec<Cluster>,
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Handle").field(&*self.state()).finish()
    }
}

impl Handle {
    /// Returns the alerts that were raised and have not cleared.
    pub fn alerts(&self) -> Vec<Alert> {
        self.state().alerts.clone()
    }

    /// Returns the last decision, or `None` before the first. While an operation runs, it is the one that
    /// began it.
    pub fn last_decision(&self) -> Option<Decision> {
        self.state().last_decision.clone()
    }

    /// Returns the time of the last round, even if that has failed. Rounds go on during an operation.
    pub fn last_round(&self) -> Option<Timestamp> {
        self.state().last_round
    }

    /// Returns the time since the [last round](Self::last_round), or since the controller was created. Use it
    /// in a health check.
    ///
    /// Allow a quarter of an hour more than the [interval](super::Limits::interval), because a round may plan
    /// and wait for a fence.
    pub fn since_last_round(&self) -> Duration {
        let last = self.last_round().unwrap_or(self.0.created);
        Duration::try_from(self.0.clock.now().duration_since(last)).unwrap_or_default()
    }

    /// Makes the controller use `cluster` from its next decision on. It keeps its alerts, and the times that
    /// it has counted.
    ///
    /// Build `cluster` with the same store or directory of journals, and the same hooks and checks. Call this
    /// before you list a new host. An operation that runs on the old handle is followed to its end, or shut
    /// down at the exit.
    ///
    /// If the future is dropped, nothing has changed.
    ///
    /// # Errors
    /// Returns [`Error::Unreadable`] if `cluster` cannot be read, and [`Error::OtherCluster`] if it leads to
    /// another KWDB cluster. Fails with [`ErrorReason::Closed`](crate::ErrorReason::Closed) if it is closed,
    /// or the controller has exited. The controller then keeps the old handle.
    pub async fn set_cluster(&self, cluster: Cluster) -> Result<(), Error> {
        // This only checks that the new handle is not closed.
        drop(cluster.0.admission.enter().await?);
        match self.cluster_id().await {
            Some(id) => cluster.must_be_cluster(&id).await?,
            // The old handle has never read an id to compare with, so only check that the new one works.
            None => drop(cluster.id().await?),
        }

        let _delays_close = self.0.admission.enter().await?;
        let mut state = self.state();
        state.older.push(self.0.newest.send_replace(cluster));
        Ok(())
    }

    pub(super) fn new(cluster: Cluster, clock: Arc<dyn Clock>) -> Self {
        let newest = watch::Sender::new(cluster);
        Self(Arc::new(Shared {
            created: clock.now(),
            clock,
            newest,
            admission: Admission::default(),
            state: Mutex::default(),
            basis: Mutex::default(),
        }))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn basis(&self) -> MutexGuard<'_, Basis> {
        self.0.basis.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn cluster_id(&self) -> Option<ClusterId> {
        let seen = self.state().cluster_id.clone();
        if seen.is_some() { seen } else { self.newest().id().await.ok() }
    }

    pub(super) fn newest(&self) -> Cluster {
        self.0.newest.borrow().clone()
    }

    /// Returns the newest handle of the cluster, and drops the older ones that run nothing. Do not call it
    /// while an operation is being started, whose handle would still look idle.
    pub(super) fn switch_to_newest(&self) -> Cluster {
        let mut state = self.state();
        state.older.retain(|cluster| cluster.running_here().is_some());
        self.newest()
    }

    fn clusters(&self) -> Vec<Cluster> {
        let state = self.state();
        state.older.iter().cloned().chain([self.newest()]).collect()
    }

    pub(super) fn running_here(&self) -> Option<Operation> {
        self.clusters().iter().find_map(Cluster::running_here)
    }

    /// Waits until someone has closed the newest handle of the cluster.
    pub(super) async fn closed(&self) {
        let mut newest = self.0.newest.subscribe();
        loop {
            let cluster = newest.borrow_and_update().clone();
            tokio::select! {
                biased;
                _ = newest.changed() => {}
                () = cluster.0.admission.closed() => return,
            }
        }
    }

    pub(super) async fn close(&self) {
        self.0.admission.close().await;
        join_all(self.clusters().iter().map(Cluster::close)).await;
    }
}
