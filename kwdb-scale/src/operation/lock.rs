//! Takes the operation lock and shares it with the executor.

use std::sync::Arc;

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::execute::ExecuteError;
use kwdb_scale_core::ports::{LockGuard, OperationLock, PortError, PortErrorKind};

use crate::cluster::Cluster;
use crate::error::Error;

/// A lock that this process holds. Acquiring it shares the guard, and the lock is released when the last clone is dropped.
///
/// A lock may be released asynchronously, so a call must not drop it and then take it again.
#[derive(Clone, Debug)]
pub(crate) struct HeldLock(Arc<dyn LockGuard>);

impl HeldLock {
    pub(crate) fn new(guard: Box<dyn LockGuard>) -> Arc<Self> {
        Arc::new(Self(guard.into()))
    }
}

#[async_trait]
impl OperationLock for HeldLock {
    async fn acquire(&self, _label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        Ok(Box::new(self.clone()))
    }
}

impl LockGuard for HeldLock {
    fn held_until(&self) -> Option<Timestamp> {
        self.0.held_until()
    }
}

impl Cluster {
    pub(super) async fn lock(&self, label: &str) -> Result<Arc<HeldLock>, Error> {
        self.ports().lock.acquire(label).await.map(HeldLock::new).map_err(|e| self.lock_error(e))
    }

    /// Converts an error from taking the lock. Returns [`Error::Busy`] only if another operation holds it.
    pub(super) fn lock_error(&self, error: PortError) -> Error {
        match self.running() {
            _ if error.kind() != PortErrorKind::Denied => {
                Error::port("cannot take the operation lock", error)
            }
            Ok(Some(running)) => {
                let by = running.by.as_deref().unwrap_or("somebody");
                let since = running.since.strftime("%Y-%m-%d %H:%M:%SZ");
                let why = format!(
                    "another operation is running: {running}; started by {by}, {since} (process {}); wait for it or stop it",
                    running.pid
                );
                Error::Busy(PortError::new(PortErrorKind::Denied, why))
            }
            _ => Error::Busy(error),
        }
    }

    pub(super) fn of_execution(&self, error: ExecuteError) -> Error {
        match error {
            ExecuteError::Lock(error) => self.lock_error(error),
            ExecuteError::Journal(error) => Error::port("the journal failed", error),
            ExecuteError::Unsound { plan, violations } => Error::Unsound { plan, violations },
            ExecuteError::Ended(_) => Error::Ended(error.to_string()),
            other => {
                let error = PortError::new(PortErrorKind::Config, other.to_string());
                Error::port("the operation cannot begin", error)
            }
        }
    }
}
