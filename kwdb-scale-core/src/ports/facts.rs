//! The source of facts about the cluster.

use std::fmt::Debug;

use async_trait::async_trait;

use super::PortError;
use crate::rows::{Answer, Query};
use crate::topology::Address;

/// Runs a fixed set of [queries](Query) and returns typed rows.
///
/// A source must answer every query. An error makes a fact unknown, which refuses the changes that depend on it.
/// Only a release of KWDB that lacks a table or a function excuses a query, which then fails with
/// [`Unsupported`](super::PortErrorKind::Unsupported). A source that sends [`sql`](crate::statement::sql) does all that.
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
