//! The store that both operators may share, and its faults.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::ports::{Journal, Journals, LockGuard, Notes, OperationLock, PortError, SharedStore};
use kwdb_scale::sim::MemStore;
use kwdb_scale::{End, Operation, StopReason, async_trait};

use crate::action::Operator;
use crate::outcomes::Outcome;
use crate::ports::WatchedJournal;
use crate::probe::{OperationId, Probe};
use crate::scene::Scene;

const LEASE: Duration = Duration::from_secs(20);

impl Scene {
    /// Lets the store fail, and waits until the run has ended and the store is back.
    pub(crate) async fn fail_store(&self, operation: &Operation, seconds: u64) -> Option<End> {
        let outage = self.world.now()..self.world.now() + Duration::from_secs(seconds);
        self.shared_store().fail_during(outage.clone());

        let has_failed =
            operation.wait().await.is_err_and(|stopped| stopped.reason() == Some(StopReason::Journal));
        let is_long_outage = seconds >= 60;
        if !has_failed && is_long_outage && self.world.now() >= outage.end {
            self.probe.record().outcomes.push(Outcome::OutageOutlasted);
        }

        self.world.advance_to(outage.end + LEASE);
        operation.snapshot().end
    }

    /// Cuts the operators off, takes the lock as soon as possible, and keeps it until the run has ended.
    pub(crate) async fn take_over_lock(&self, operation: &Operation, seconds: u64) -> Option<End> {
        let outage = self.world.now()..self.world.now() + Duration::from_secs(seconds);
        for store in &self.stores {
            store.cut_off_during(outage.clone());
        }

        let rival = self.shared_store().connect();
        while operation.snapshot().end.is_none() {
            if let Ok(_lock) = rival.acquire_for_repair("a rival").await {
                self.probe.note("  the lock is taken over");
                self.probe.record().outcomes.push(Outcome::HolderReplaced);
                self.probe.record().is_replaced = true;
                let _ = operation.wait().await;
            }
            tokio::task::yield_now().await;
        }

        let _ = operation.wait().await;
        self.probe.record().is_replaced = false;
        self.world.advance_to(outage.end + LEASE);
        operation.snapshot().end
    }
}

#[derive(Debug)]
pub(crate) struct WatchedStore {
    pub(crate) probe: Arc<Probe>,
    pub(crate) inner: MemStore,
}

#[async_trait]
impl Journals for WatchedStore {
    async fn list(&self) -> Result<Vec<String>, PortError> {
        self.inner.list().await
    }

    async fn open(&self, id: &str) -> Result<Arc<dyn Journal>, PortError> {
        let inner = self.inner.open(id).await?;

        // An operation keeps its identity when the other operator resumes it.
        let id = OperationId { owner: Operator::Alice, journal: id.to_owned() };
        Ok(Arc::new(WatchedJournal { probe: self.probe.clone(), id, inner }))
    }
}

#[async_trait]
impl OperationLock for WatchedStore {
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        self.inner.acquire(label).await
    }

    async fn acquire_for_repair(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        self.inner.acquire_for_repair(label).await
    }

    async fn holder(&self) -> Result<Option<String>, PortError> {
        self.inner.holder().await
    }
}

#[async_trait]
impl SharedStore for WatchedStore {
    async fn append_events(&self, lines: &[String]) -> Result<(), PortError> {
        self.inner.append_events(lines).await
    }

    async fn events(&self, after: u64) -> Result<Vec<(u64, String)>, PortError> {
        self.inner.events(after).await
    }

    async fn is_running(&self) -> Result<bool, PortError> {
        self.inner.is_running().await
    }
}

#[async_trait]
impl Notes for WatchedStore {
    async fn note(&self, name: &str) -> Result<String, PortError> {
        self.inner.note(name).await
    }

    async fn replace_note(&self, name: &str, old: &str, new: &str) -> Result<bool, PortError> {
        self.inner.replace_note(name, old, new).await
    }
}
