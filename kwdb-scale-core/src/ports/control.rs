//! Cluster-wide actions: decommissioning, cluster settings and the replicate queues.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use super::{Gateway, Means, PortError};
use crate::topology::{Address, HostName, NodeId, RangeId, StoreId};

/// Status of a node, as the server reports it for a decommission, recommission or status request.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct DecommissionStatus {
    /// The node.
    pub node: NodeId,
    /// `true` if the server considers the node live.
    pub is_live: bool,
    /// Authoritative number of replicas, including learners, from a scan of the meta ranges.
    pub replicas: u64,
    /// The decommissioning bit.
    pub decommissioning: bool,
    /// The draining bit.
    pub draining: bool,
}

/// How far the replicas of a range have received its Raft log, as the range's leader sees it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct RaftProgress {
    /// The range.
    pub range: RangeId,
    /// The leader's term. If two nodes claim to lead a range, the one with the lower term has been replaced.
    pub term: u64,
    /// The index of the last committed entry.
    pub commit: u64,
    /// The index of the last entry that each replica has acknowledged, including the leader's own.
    pub matched: BTreeMap<StoreId, u64>,
}

impl RaftProgress {
    /// Creates a leader's report.
    pub fn new(range: RangeId, term: u64, commit: u64, matched: BTreeMap<StoreId, u64>) -> Self {
        Self { range, term, commit, matched }
    }
}

/// A decommission or recommission request whose outcome is unknown.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BegunMark {
    /// The nodes.
    pub nodes: Vec<NodeId>,
    /// Hosts of these nodes, as far as the caller's inventory lists them.
    pub hosts: Vec<HostName>,
    /// The remaining nodes. The request was sent through one of them.
    pub via: Vec<Gateway>,
}

/// Sets and clears the decommissioning bit.
///
/// # Wrapping it
/// Implement the required methods, and return the inner port from [`wrapped`](Self::wrapped). The other
/// methods then reach it too.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait DecommissionControl: Debug + Send + Sync {
    /// Returns the implementation that this one wraps. The default returns `None`.
    ///
    /// If it returns one, every provided method forwards to it instead of doing what its documentation says.
    /// A wrapper that implements this and the required methods therefore loses nothing, even when a later
    /// release adds methods.
    fn wrapped(&self) -> Option<Arc<dyn DecommissionControl>> {
        None
    }

    /// Returns the method used to decommission nodes, for checks and for display. The default returns `None`
    /// (unspecified), in which case the checks require a host with `kwbase`.
    fn means(&self) -> Option<Means> {
        self.wrapped()?.means()
    }

    /// Marks all `nodes` as decommissioning in one call, without waiting for replicas to move.
    ///
    /// Durable in the cluster on `Ok`. May be repeated. The call is not atomic on the server, and a failure
    /// may leave some nodes marked. The caller therefore verifies every id first, and reads the state again
    /// after an error. Implementations must reject an empty `nodes`, because the server would decommission
    /// the gateway itself.
    async fn mark(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError>;

    /// Marks dead nodes whose machines will not return, in one call through a member that knows all of them.
    /// Does not contact their hosts. May be repeated. After an error the caller reads the state first,
    /// because the nodes may have been marked anyway.
    ///
    /// The default calls [`mark`](Self::mark). Override it if `mark` runs commands on the nodes' hosts. A
    /// [wrapper](Self::wrapped) that must see every mark overrides it too.
    async fn mark_gone(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.mark_gone(via, nodes, deadline).await;
        }
        self.mark(via, nodes, deadline).await
    }

    /// Recommissions `nodes` by clearing their marks, even if they are down. Durable on `Ok`. May be
    /// repeated.
    async fn recommission(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError>;

    /// Returns the authoritative status of `nodes`. Read-only. The default returns `Ok(None)`, which means
    /// that the implementation cannot read it. The command line, for example, has no such command, and
    /// repeating its decommission command would mark the nodes again.
    async fn status(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Option<Vec<DecommissionStatus>>, PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.status(via, nodes, deadline).await;
        }
        Ok(None)
    }

    /// Asks the node at the RPC address `node` how far each replica has received the writes of those `ranges`
    /// whose leader it is. Read-only.
    ///
    /// The server's reply has over a kilobyte for each range, so ask for at most a few thousand at once.
    /// Fails with `Denied` or `Authentication` only if the server rejects the credentials. The default
    /// returns `Ok(None)`, which means that the implementation cannot ask.
    async fn raft_progress(
        &self,
        node: &Address,
        ranges: &[RangeId],
        deadline: Duration,
    ) -> Result<Option<Vec<RaftProgress>>, PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.raft_progress(node, ranges, deadline).await;
        }
        Ok(None)
    }

    /// Returns a short description of an earlier [`mark`](Self::mark) or [`recommission`](Self::recommission)
    /// if it is still running, regardless of which process waits for it. Read-only.
    ///
    /// Fails if this cannot be determined. The default always fails with `Unsupported`.
    async fn mark_under_way(&self, begun: &BegunMark) -> Result<Option<String>, PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.mark_under_way(begun).await;
        }
        let message = "whether a mark still goes on cannot be told by this implementation";
        Err(PortError::new(super::PortErrorKind::Unsupported, message))
    }
}

/// Result of sending a range to a server's replicate queue.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Enqueued {
    /// The queue processed the range and made any change that was needed.
    Processed,
    /// The range or its lease has left that node, so the caller must find it again. Contains the server's
    /// message.
    Stale(String),
    /// A concurrent change to the range interfered, which is harmless. Contains the server's message.
    Raced(String),
    /// The queue could not make the needed change. Contains the server's message.
    Failed(String),
}

/// Asks servers to process a range before their scanner reaches it.
///
/// # Wrapping it
/// Forward the call without waiting for other calls, because many run at once and each lasts as long as a
/// copy.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait ReplicateQueue: Debug + Send + Sync {
    /// Sends `range` to the replicate queue of `node`, which should hold its lease, and waits until the queue
    /// has processed it.
    ///
    /// The allocator would soon make the same changes by itself, so the call may be repeated or cancelled at
    /// any time. It is not recorded in the journal.
    async fn enqueue(
        &self,
        via: &Gateway,
        node: NodeId,
        range: RangeId,
        deadline: Duration,
    ) -> Result<Enqueued, PortError>;
}

/// Changes the cluster through SQL, as an admin: its settings, and the place of a replica.
///
/// # Wrapping it
/// Implement the required methods, and return the inner port from [`wrapped`](Self::wrapped). The other
/// methods then reach it too.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait SettingsControl: Debug + Send + Sync {
    /// Returns the implementation that this one wraps. The default returns `None`.
    ///
    /// If it returns one, every provided method forwards to it instead of doing what its documentation says.
    /// A wrapper that implements this and the required methods therefore loses nothing, even when a later
    /// release adds methods.
    fn wrapped(&self) -> Option<Arc<dyn SettingsControl>> {
        None
    }

    /// Returns the current value, or `None` if the server does not know the setting. Read-only.
    async fn get(&self, gateway: &Address, name: &str) -> Result<Option<String>, PortError>;

    /// Runs `SET CLUSTER SETTING name = value`. Durable in the cluster on `Ok`. May be repeated.
    async fn set(&self, gateway: &Address, name: &str, value: &str) -> Result<(), PortError>;

    /// Runs `RESET CLUSTER SETTING name`, after which the setting follows the default of each release.
    /// Durable in the cluster on `Ok`. May be repeated.
    ///
    /// The default fails with `Unsupported`. An operation then sets the former value instead.
    async fn reset(&self, gateway: &Address, name: &str) -> Result<(), PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.reset(gateway, name).await;
        }
        Err(PortError::new(super::PortErrorKind::Unsupported, "this implementation cannot reset a setting"))
    }

    /// Runs `relocate_range`, which moves the replica of `range` on `from` to `to`, and waits at most `deadline`
    /// for the copy. If `to` already has a replica, it only drops that of `from`, and KWDB adds another later.
    ///
    /// KWDB takes `to` for the id of a store. If that store's node has another id, a move fails after it has
    /// happened, and a drop only fails. KWDB first
    /// removes the range's learners, can drop a replica whose node does not answer, and ends by giving the
    /// lease to a random replica (`RelocateRange`, sql/planner.go).
    ///
    /// **An implementation must not repeat the statement.** After an error the replica may have moved, so the
    /// caller reads the range again. Fails with `Unsupported` before KWDB V3.2.0, and so does the default.
    async fn relocate(
        &self,
        gateway: &Address,
        range: RangeId,
        from: NodeId,
        to: NodeId,
        deadline: Duration,
    ) -> Result<(), PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.relocate(gateway, range, from, to, deadline).await;
        }
        Err(PortError::new(super::PortErrorKind::Unsupported, "this implementation cannot move a replica"))
    }
}
