//! Storage for journals, and the lock that allows one operation at a time.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use jiff::Timestamp;

use super::{PortError, PortErrorKind};
use crate::journal::JournalRecord;

/// An append-only record of one operation.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait Journal: Debug + Send + Sync {
    /// Appends a record. The record is durable if this returns `Ok`. After an error it may or may not be stored.
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError>;

    /// Returns all records in order, without an incomplete last one. Fails with `Malformed` if an earlier record is damaged.
    async fn records(&self) -> Result<Vec<JournalRecord>, PortError>;
}

/// Stores the journals of operations. Each has an id that begins with a timestamp.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait Journals: Debug + Send + Sync {
    /// Lists the ids of all journals, oldest first. Empty journals may be omitted.
    async fn list(&self) -> Result<Vec<String>, PortError>;

    /// Opens a journal. An unknown id opens a new one, which is created when its first record is appended.
    async fn open(&self, id: &str) -> Result<Arc<dyn Journal>, PortError>;

    /// Returns the first record of a journal, which holds the plan, or `None` if the journal is empty. The
    /// default reads the whole journal.
    async fn first(&self, id: &str) -> Result<Option<JournalRecord>, PortError> {
        Ok(self.open(id).await?.records().await?.into_iter().next())
    }
}

/// Allows at most one membership operation at a time.
#[async_trait]
pub trait OperationLock: Debug + Send + Sync {
    /// Takes the lock for the operation that `label` describes.
    ///
    /// Fails at once with `Denied` if the lock is held. The error must contain the holder's label.
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError>;

    /// Returns a text that contains the label of the current holder, or `None` if the lock is free.
    ///
    /// The default acquires the lock and releases it at once, which can make a concurrent `acquire` fail. Override it if you can read the
    /// holder directly.
    async fn holder(&self) -> Result<Option<String>, PortError> {
        match self.acquire("a check for a running operation").await {
            Ok(_) => Ok(None),
            Err(error) if error.kind() == PortErrorKind::Denied => Ok(Some(error.chain())),
            Err(error) => Err(error),
        }
    }
}

#[cfg(feature = "mock")]
mockall::mock! {
    /// A mock of [`OperationLock`]. It keeps the default of `holder`, so only `acquire` needs expectations.
    #[derive(Debug)]
    pub OperationLock {}

    #[async_trait]
    impl OperationLock for OperationLock {
        async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError>;
    }
}

/// A held lock. Dropping it releases the lock.
pub trait LockGuard: Debug + Send + Sync {
    /// Returns the end of the lease, or `None` for a lock without one, such as a file lock. An action starts only if the lease outlasts
    /// its deadline.
    fn held_until(&self) -> Option<Timestamp>;
}
