//! Locks that a service provides.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kwdb_scale::core::ports::{LockGuard, OperationLock, PortError, PortErrorKind, Ports};
use kwdb_scale::sim::{MemLock, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, async_trait};

use crate::large::PATIENCE;

/// A lock whose release has not arrived yet when it is acquired again.
#[derive(Debug, Default)]
struct SlowRelease(AtomicBool);

#[async_trait]
impl OperationLock for SlowRelease {
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        match self.0.swap(true, Ordering::Relaxed) {
            true => Err(PortError::new(PortErrorKind::Denied, "the lock is still held")),
            false => MemLock::default().acquire(label).await,
        }
    }
}

async fn with(lock: Arc<dyn OperationLock>) -> Cluster {
    let builder = ClusterBuilder::simulated(&World::started(4));
    builder.ports(move |ports| Ports { lock: lock.clone(), ..ports }).build().await.unwrap()
}

#[tokio::test]
async fn start_takes_the_lock_once() {
    let cluster = with(Arc::new(SlowRelease::default())).await;
    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}
