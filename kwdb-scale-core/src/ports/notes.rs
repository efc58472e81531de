//! Small texts that lie beside the journals.

use std::fmt::Debug;

use async_trait::async_trait;

use super::PortError;

/// Stores named texts that anyone may write, with or without the lock: a person's requests, the open pages, and what
/// the watch over rows has seen.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait Notes: Debug + Send + Sync {
    /// Returns the text of a note, which is empty if none was written.
    async fn note(&self, name: &str) -> Result<String, PortError>;

    /// Replaces the text of a note with `new` if it is still `old`, in one step. Returns `false` if it is not.
    ///
    /// The text is durable if this returns `Ok(true)`. After an error it may or may not be stored. Texts are JSON.
    async fn replace_note(&self, name: &str, old: &str, new: &str) -> Result<bool, PortError>;
}
