//! Keeps a closed handle from running operations.

use std::sync::Arc;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use tokio::sync::{OwnedRwLockReadGuard, RwLock, RwLockReadGuard, watch};

use crate::error::{Error, ErrorReason};

/// Lets operations begin until the handle is closed.
#[derive(Default)]
pub(crate) struct Admission {
    is_closed: watch::Sender<bool>,
    /// Shared by the calls that are about to run an operation.
    passing: Arc<RwLock<()>>,
}

impl Admission {
    /// Fails if `close` has been called. Otherwise returns a guard, and `close` waits until that is dropped.
    pub(crate) async fn enter(&self) -> Result<RwLockReadGuard<'_, ()>, Error> {
        let guard = self.passing.read().await;
        if !*self.is_closed.borrow() {
            return Ok(guard);
        }

        let error = PortError::new(PortErrorKind::Denied, "this handle was closed; build a new one");
        Err(Error::because(ErrorReason::Closed, "no operation can run", error))
    }

    /// Makes `close` wait until the guard is dropped, unless it is waiting already.
    pub(crate) fn delay_close(&self) -> Option<OwnedRwLockReadGuard<()>> {
        self.passing.clone().try_read_owned().ok()
    }

    /// Closes the handle, and waits for the calls that have already entered.
    pub(crate) async fn close(&self) {
        self.is_closed.send_replace(true);
        drop(self.passing.write().await);
    }

    pub(crate) async fn closed(&self) {
        // This fails only without a sender, and `self` has one.
        let _ = self.is_closed.subscribe().wait_for(|is_closed| *is_closed).await;
    }
}
