//! The operation lock, once it has been taken.

use std::sync::Arc;

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::ports::{LockGuard, OperationLock, PortError};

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
