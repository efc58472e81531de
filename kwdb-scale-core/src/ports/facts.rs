//! The source of facts about the cluster.

use std::fmt::Debug;

use async_trait::async_trait;

use super::{PortError, PortErrorKind};
use crate::rows::{Answer, Query};
use crate::topology::{Address, ClusterId};

/// Runs a fixed set of [queries](Query) and returns typed rows.
///
/// # Wrapping it
/// Forward both methods, also for queries that you do not know. Never cache an answer, and keep the kind of
/// each error.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait FactSource: Debug + Send + Sync {
    /// Returns the SQL addresses configured as seeds, in order of preference. [`fetch`](Self::fetch) also
    /// accepts any other SQL address of the cluster.
    fn seeds(&self) -> Vec<Address>;

    /// Runs one query on the node at the SQL address `gateway`, without falling back to another node.
    ///
    /// Read-only. May be repeated or dropped at any time. Fails with
    /// [`Deadline`](super::PortErrorKind::Deadline) when the implementation's own deadline expires.
    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError>;
}

/// Returns the error for a member's address at which another cluster answers. That counts as a missing route.
#[doc(hidden)]
pub fn other_cluster_error(address: &Address, found: &ClusterId, expected: &ClusterId) -> PortError {
    let message = format!(
        "{address}: cluster {} answers there instead of {expected}; route that address to the right site",
        found.as_str().escape_debug()
    );
    PortError::new(PortErrorKind::Unreachable, message)
}
