//! A store through which several machines manage one cluster.

use async_trait::async_trait;

use super::{Journals, Notes, OperationLock, PortError};

/// Holds the journals, the lock, the progress and the notes of one cluster for several machines.
///
/// The lock fences all writes but those of notes. An append to a journal or to the events must fail with `Denied` unless this
/// handle holds the lock, and that must be checked in the transaction that writes. An append to a journal
/// must also fail with `Config` unless the previous record exists. Repeating an identical append must
/// succeed.
///
/// Errors that an outage causes must be [transient](super::PortErrorKind::is_transient). The methods of this
/// trait should fail quickly, because their callers repeat them. An operation waits out such an error of its
/// journal or lock for up to `stall_after`, and repeats the append.
///
/// # Wrapping it
/// Forward every method of this trait, of [`Journals`], of [`Notes`] and of [`OperationLock`], including the
/// provided ones. Pass errors on unchanged.
#[async_trait]
pub trait SharedStore: Journals + Notes + OperationLock {
    /// Appends lines of the running operation's event log, all or none. They need not be durable.
    ///
    /// The store numbers the lines in rising order, also across operations. It must keep the newest 1,000.
    async fn append_events(&self, lines: &[String]) -> Result<(), PortError>;

    /// Returns the lines whose number is greater than `after`, with their numbers, oldest first. Numbers are
    /// positive.
    async fn events(&self, after: u64) -> Result<Vec<(u64, String)>, PortError>;

    /// Returns `true` if the lock has a [holder](OperationLock::holder) that has appended events.
    async fn is_running(&self) -> Result<bool, PortError>;

    /// Describes the store for a status. The default returns an empty description.
    async fn describe(&self) -> Result<StoreDescription, PortError> {
        Ok(StoreDescription::default())
    }
}

// `automock` cannot implement the supertraits.
#[cfg(feature = "mock")]
mockall::mock! {
    /// A mock of [`SharedStore`]. It keeps the provided methods of all its traits.
    #[derive(Debug)]
    pub SharedStore {}

    #[async_trait]
    impl Journals for SharedStore {
        async fn list(&self) -> Result<Vec<String>, PortError>;
        async fn open(&self, id: &str) -> Result<std::sync::Arc<dyn super::Journal>, PortError>;
    }

    #[async_trait]
    impl Notes for SharedStore {
        async fn note(&self, name: &str) -> Result<String, PortError>;
        async fn replace_note(&self, name: &str, old: &str, new: &str) -> Result<bool, PortError>;
    }

    #[async_trait]
    impl OperationLock for SharedStore {
        async fn acquire(&self, label: &str) -> Result<Box<dyn super::LockGuard>, PortError>;
    }

    #[async_trait]
    impl SharedStore for SharedStore {
        async fn append_events(&self, lines: &[String]) -> Result<(), PortError>;
        async fn events(&self, after: u64) -> Result<Vec<(u64, String)>, PortError>;
        async fn is_running(&self) -> Result<bool, PortError>;
    }
}

/// What a status shows about a shared store.
#[derive(Clone, Debug, Default)]
pub struct StoreDescription {
    /// The place of the lock, for people to compare between machines.
    pub location: Option<String>,
    /// A weakness of its setup.
    pub warning: Option<String>,
}
