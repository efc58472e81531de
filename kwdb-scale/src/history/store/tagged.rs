//! Marks the errors of a shared store, so that the executor can tell them from those of a caller's own ports.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::execute::JournalRecord;
use kwdb_scale_core::ports::{Journal, LockGuard, PortError};

const WAY_OUT: &str = "until the store is back, you can only remove dead nodes and recommission, with a local \
                       journal directory (--journal DIR, or ClusterBuilder::journals_in)";

/// If the error is an outage of the store, appends advice on what can still be done.
pub(super) fn with_way_out(error: PortError) -> PortError {
    if !error.kind().is_transient() {
        return error;
    }
    tag_store_error(PortError::new(error.kind(), format!("{}; {WAY_OUT}", error.chain())))
}

pub(crate) fn tag_store_error(error: PortError) -> PortError {
    error.of_store(WAY_OUT)
}

/// A journal or a lock of a shared store.
#[derive(Debug)]
pub(super) struct Tagged<T>(pub T);

#[async_trait]
impl Journal for Tagged<Arc<dyn Journal>> {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        self.0.append(record).await.map_err(tag_store_error)
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        self.0.records().await.map_err(tag_store_error)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl LockGuard for Tagged<Box<dyn LockGuard>> {
    fn held_until(&self) -> Option<Timestamp> {
        self.0.held_until()
    }

    async fn extend(&self, length: Duration) -> Result<(), PortError> {
        self.0.extend(length).await.map_err(tag_store_error)
    }

    fn shorten(&self) {
        self.0.shorten();
    }

    fn lapses(&self) -> Result<u32, PortError> {
        self.0.lapses().map_err(tag_store_error)
    }

    async fn release(&self) -> Result<(), PortError> {
        self.0.release().await
    }
}
