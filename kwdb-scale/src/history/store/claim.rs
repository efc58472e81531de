//! The lock of a repair that bypasses the shared store.
//!
//! The repair relies on the lock of its machine. It holds the store's lock whenever it can, but only to keep
//! other machines out.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::ports::{LockGuard, PortError, PortErrorKind, SharedStore};

#[derive(Debug)]
pub(crate) struct Claim {
    label: String,
    guard: Mutex<Option<Box<dyn LockGuard>>>,
}

impl Claim {
    pub(super) fn new(label: &str, guard: Option<Box<dyn LockGuard>>) -> Self {
        Self { label: label.to_owned(), guard: Mutex::new(guard) }
    }

    /// Takes the shared store's lock for a repair with a local journal, unless the repair has it already.
    /// Fails if the lock cannot be taken, has expired, or was lost to another process.
    pub(crate) async fn hold_lock(&self, store: &dyn SharedStore) -> Result<(), PortError> {
        // `lapses` fails while the lease is expired, and with `Denied` once someone else has taken the lock.
        let lease = self.guard().as_ref().map(|guard| guard.lapses());
        match lease {
            None => {
                let guard = store.acquire_for_repair(&self.label).await?;
                *self.guard() = Some(guard);
                Ok(())
            }
            Some(Err(lost)) if lost.kind() == PortErrorKind::Denied => {
                // Forget the lost lock, so that the next call tries to take it again.
                *self.guard() = None;
                Err(lost)
            }
            Some(lease) => lease.map(drop),
        }
    }

    fn guard(&self) -> MutexGuard<'_, Option<Box<dyn LockGuard>>> {
        self.guard.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The lock of this machine, which has no lease, together with the claim.
#[derive(Debug)]
pub(super) struct RepairGuard {
    pub local: Box<dyn LockGuard>,
    pub claim: Arc<Claim>,
}

#[async_trait]
impl LockGuard for RepairGuard {
    fn held_until(&self) -> Option<Timestamp> {
        self.local.held_until()
    }

    async fn release(&self) -> Result<(), PortError> {
        self.local.release().await?;

        let shared = self.claim.guard().take();
        match shared {
            Some(guard) => guard.release().await,
            None => Ok(()),
        }
    }
}
