//! Storage for journals.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;

use super::PortError;
use crate::journal::JournalRecord;

/// An append-only record of one operation.
///
/// # Wrapping it
/// Return from `append` only when the inner call has returned. Pass its error on unchanged, because that
/// decides whether the operation waits or stops.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait Journal: Debug + Send + Sync {
    /// Appends a record. The record is durable if this returns `Ok`. After an error it may or may not be
    /// stored.
    ///
    /// Records are appended one at a time, with [`seq`](JournalRecord::seq) counting from 1. Store the line
    /// from [`encode`](crate::journal::encode), which later releases can read.
    ///
    /// The executor repeats an append only in a [shared store](super::SharedStore), so retry short outages
    /// here. An error stops the operation. If it is [transient](super::PortErrorKind::is_transient), the
    /// operation first keeps guarding ranges that are dropping replicas. Fail with `Denied` if someone else
    /// has taken the lock, and with `Config` if the previous record is missing.
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError>;

    /// Returns all records in order, without an incomplete last one. Fails with `Malformed` if an earlier
    /// record is damaged.
    async fn records(&self) -> Result<Vec<JournalRecord>, PortError>;
}

/// Stores the journals of operations. Each has an id that begins with a timestamp.
///
/// # Wrapping it
/// Forward all four methods. Without [`first`](Self::first) and [`recent`](Self::recent), a long history
/// makes every status slow.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait Journals: Debug + Send + Sync {
    /// Lists the ids of all journals in byte order, which is oldest first. Empty journals may be omitted.
    async fn list(&self) -> Result<Vec<String>, PortError>;

    /// Opens a journal. An unknown id opens a new one, which is created when its first record is appended.
    async fn open(&self, id: &str) -> Result<Arc<dyn Journal>, PortError>;

    /// Returns the first record of a journal, which holds the plan, or `None` if the journal is empty. The
    /// default reads the whole journal.
    async fn first(&self, id: &str) -> Result<Option<JournalRecord>, PortError> {
        Ok(self.open(id).await?.records().await?.into_iter().next())
    }

    /// Like [`list`](Self::list), but may omit old journals, so that a status does not have to read them.
    ///
    /// The result is in the order of the list, and may have gaps. It must include the `count` newest
    /// journals, the one that was appended to last, and every one whose last record is not
    /// [final](crate::journal::Record::is_final). The default returns the whole list.
    async fn recent(&self, count: usize) -> Result<Vec<String>, PortError> {
        let _ = count;
        self.list().await
    }
}
