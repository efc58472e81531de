//! Combines a shared store with the journals and the lock of this machine.
//!
//! Local journals stay visible: they may be older than the store, or come from a repair during its outage.

mod claim;
mod tagged;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use async_trait::async_trait;
use kwdb_scale_core::execute::JournalRecord;
use kwdb_scale_core::ports::{
    Journal, Journals, LockGuard, OperationLock, PortError, PortErrorKind, SharedStore,
};
use kwdb_scale_core::topology::ClusterId;

use claim::{Claim, RepairGuard};
pub(crate) use tagged::tag_store_error;
use tagged::{Tagged, with_way_out};

/// The journals of a shared store and of this machine, as one list.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    shared: Arc<dyn SharedStore>,
    pub(crate) local: Arc<dyn Journals>,
    /// `true` if the caller chose `local` for new journals. An outage of the store is then tolerated, and
    /// only repairs may start.
    pub(crate) is_bypassed: bool,
    owner: Arc<OnceLock<StoreOwner>>,
    claim: Arc<Mutex<Weak<Claim>>>,
}

/// The cluster whose journals a shared store holds.
#[derive(Debug)]
pub(crate) enum StoreOwner {
    This,
    Other(ClusterId),
}

impl Store {
    pub(crate) fn new(shared: Arc<dyn SharedStore>, local: Arc<dyn Journals>, is_bypassed: bool) -> Self {
        Self { shared, local, is_bypassed, owner: Arc::default(), claim: Arc::default() }
    }

    pub(crate) fn owner(&self) -> Option<&StoreOwner> {
        self.owner.get()
    }

    pub(crate) fn set_owner(&self, owner: StoreOwner) {
        self.owner.get_or_init(|| owner);
    }

    pub(crate) fn shared(&self) -> Option<&Arc<dyn SharedStore>> {
        match self.owner() {
            Some(StoreOwner::Other(_)) => None,
            Some(StoreOwner::This) | None => Some(&self.shared),
        }
    }

    /// Returns `true` if this machine has the journal, even a damaged one.
    pub(crate) async fn is_local(&self, id: &str) -> bool {
        !matches!(self.local.first(id).await, Ok(None))
    }

    /// Returns the lock of the store. `local` stands in for it in a repair that bypasses the store.
    pub(crate) fn lock(&self, local: Arc<dyn OperationLock>, cluster: &str) -> Arc<dyn OperationLock> {
        let Some(shared) = self.shared().cloned() else { return local };
        Arc::new(Lock {
            shared,
            fallback: self.is_bypassed.then_some(local),
            claim: self.claim.clone(),
            cluster: cluster.to_owned(),
        })
    }

    /// Returns the claim of the repair that bypasses the store now, if there is one.
    pub(crate) fn claim(&self) -> Option<Arc<Claim>> {
        self.claim.lock().unwrap_or_else(PoisonError::into_inner).upgrade()
    }

    /// Merges and sorts the ids of the local journals and of those in the shared store. If the store could
    /// not be listed, this fails, unless the caller has chosen to work without it.
    fn merge_ids(
        &self,
        local: Vec<String>,
        shared: Result<Vec<String>, PortError>,
    ) -> Result<Vec<String>, PortError> {
        let shared =
            if self.is_bypassed { shared.unwrap_or_default() } else { shared.map_err(with_way_out)? };
        Ok(BTreeSet::from_iter(local.into_iter().chain(shared)).into_iter().collect())
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Journals for Store {
    async fn list(&self) -> Result<Vec<String>, PortError> {
        let local = self.local.list().await?;
        let Some(shared) = self.shared() else { return Ok(local) };
        self.merge_ids(local, shared.list().await)
    }

    async fn recent(&self, count: usize) -> Result<Vec<String>, PortError> {
        let local = self.local.recent(count).await?;
        let Some(shared) = self.shared() else { return Ok(local) };
        self.merge_ids(local, shared.recent(count).await)
    }

    /// Opens a journal on this machine if it is there, and otherwise in the shared store. `Tagged` marks the
    /// errors that come from the store.
    async fn open(&self, id: &str) -> Result<Arc<dyn Journal>, PortError> {
        let Some(shared) = self.shared() else { return self.local.open(id).await };
        if self.is_local(id).await {
            return self.local.open(id).await;
        }

        // If the caller has chosen local journals, a new one is created here. The store serves only those
        // that it has already.
        if self.is_bypassed && !matches!(shared.first(id).await, Ok(Some(_))) {
            return self.local.open(id).await;
        }
        Ok(Arc::new(Tagged(shared.open(id).await?)))
    }

    async fn first(&self, id: &str) -> Result<Option<JournalRecord>, PortError> {
        match (self.local.first(id).await?, self.shared()) {
            (None, Some(shared)) => shared.first(id).await,
            (first, _) => Ok(first),
        }
    }
}

#[derive(Debug)]
struct Lock {
    cluster: String,
    shared: Arc<dyn SharedStore>,
    /// The lock of this machine, if the store is bypassed.
    fallback: Option<Arc<dyn OperationLock>>,
    claim: Arc<Mutex<Weak<Claim>>>,
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl OperationLock for Lock {
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        let guard = self.shared.acquire(label).await.map_err(with_way_out)?;
        Ok(Box::new(Tagged(guard)))
    }

    /// Takes the shared store's lock. If the caller has chosen a local journal, takes this machine's lock
    /// first. The repair then goes on even if the store is down, but not if someone else holds the store's
    /// lock.
    async fn acquire_for_repair(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        let Some(local) = &self.fallback else {
            let guard = self.shared.acquire_for_repair(label).await.map_err(with_way_out)?;
            return Ok(Box::new(Tagged(guard)));
        };

        let local = local.acquire_for_repair(label).await?;
        let shared = match self.shared.acquire_for_repair(label).await {
            Ok(guard) => Some(guard),
            Err(busy) if busy.kind() == PortErrorKind::Denied => return Err(busy),
            Err(error) => {
                tracing::warn!(cluster = self.cluster, error = %error.chain(), "only this machine is locked");
                None
            }
        };

        // `claim` lets the running repair watch the store's lock, and take it once the store is back.
        let claim = Arc::new(Claim::new(label, shared));
        *self.claim.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&claim);
        Ok(Box::new(RepairGuard { local, claim }))
    }

    async fn holder(&self) -> Result<Option<String>, PortError> {
        match (self.shared.holder().await, &self.fallback) {
            (Ok(None) | Err(_), Some(local)) => local.holder().await,
            (result, _) => result,
        }
    }
}
