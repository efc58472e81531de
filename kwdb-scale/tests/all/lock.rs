//! Locks that a service provides.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kwdb_scale::core::ports::{LockGuard, OperationLock, PortError, PortErrorKind, Ports};
use kwdb_scale::sim::{MemLock, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Error, async_trait};

use crate::large::PATIENCE;

/// A lock that is released too slowly to be acquired a second time.
#[derive(Debug, Default)]
struct SingleUseLock {
    was_acquired: AtomicBool,
}

#[async_trait]
impl OperationLock for SingleUseLock {
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        if self.was_acquired.swap(true, Ordering::Relaxed) {
            return Err(PortError::new(PortErrorKind::Denied, "the lock is still held"));
        }
        MemLock::default().acquire(label).await
    }
}

async fn cluster_with_lock(lock: Arc<dyn OperationLock>) -> Cluster {
    let builder = ClusterBuilder::simulated(&World::started(4));
    builder.ports(move |ports| Ports { lock: lock.clone(), ..ports }).build().await.unwrap()
}

#[tokio::test]
async fn start_takes_the_lock_once() {
    let cluster = cluster_with_lock(Arc::new(SingleUseLock::default())).await;
    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();

    // A second attempt to take the lock would fail.
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}

#[derive(Debug)]
struct WrongPassword;

#[async_trait]
impl OperationLock for WrongPassword {
    async fn acquire(&self, _label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        Err(PortError::new(PortErrorKind::Authentication, "wrong password"))
    }
}

#[tokio::test]
async fn a_lock_that_fails_is_not_reported_as_busy() {
    let cluster = cluster_with_lock(Arc::new(WrongPassword)).await;
    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();

    let error = cluster.start(plan).await.unwrap_err();
    assert!(matches!(&error, Error::Port { error, .. } if error.kind() == PortErrorKind::Authentication));
    assert_eq!(error.cures(), [], "waiting for the lock would not help");
}
