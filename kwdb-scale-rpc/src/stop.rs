//! [`RpcStop`]: drains and stops nodes over RPC, and delegates everything else.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::installation::{InstallHost, Installation};
use kwdb_scale_core::ports::{
    BegunWork, ClearData, DecommissionControl as _, HostFacts, NodeLifecycle, PortError, PortErrorKind,
    PortState, ProcessState, Readiness, StartNode, StartOutcome, StopNode,
};
use kwdb_scale_core::topology::{Address, HostName, StartMode};
use tokio::time::Instant;

use crate::client::{AdminRpc, MAX_DEADLINE};
use crate::connection::is_refused;
use crate::drain::DrainCall;
use crate::drain::DrainProgress;

/// Part of a stop's deadline that is reserved for the shutdown after the drain, which takes up to 10 s. The
/// stop through `kwbase quit` reserves the same.
const SHUTDOWN_RESERVE: Duration = Duration::from_secs(15);

const EMPTY_CHECK_TIMEOUT: Duration = Duration::from_secs(20);

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

type OnProgress = Arc<dyn Fn(&StopNode, &DrainProgress) + Send + Sync>;

/// A `NodeLifecycle` that drains and stops nodes over RPC and probes their ports directly. It delegates
/// inspecting hosts, starting nodes and clearing data to `L`. A node is stopped only if a remaining node
/// confirms just before that it is decommissioning and has no replicas.
///
/// If the RPC is unreachable, drain and stop fail without a fallback. The RPC cannot keep a systemd unit or a
/// container from restarting a node, so `L` stops the nodes on the hosts that it reports as
/// [owned](NodeLifecycle::owned).
pub struct RpcStop<L: NodeLifecycle + ?Sized> {
    rpc: AdminRpc,
    inner: Arc<L>,
    progress: Option<OnProgress>,
}

impl<L: NodeLifecycle + ?Sized> RpcStop<L> {
    /// Wraps `inner`, so that drains and stops go through `rpc`.
    pub fn new(rpc: AdminRpc, inner: Arc<L>) -> Self {
        Self { rpc, inner, progress: None }
    }

    /// Sets a callback for each step of a drain.
    #[must_use]
    pub fn with_progress(
        mut self,
        callback: impl Fn(&StopNode, &DrainProgress) + Send + Sync + 'static,
    ) -> Self {
        self.progress = Some(Arc::new(callback));
        self
    }

    /// Returns `true` if a systemd unit or a container controls the node's process.
    fn is_owned(&self, node: &StopNode) -> bool {
        node.host.as_ref().is_some_and(|host| self.inner.owned().contains(host))
    }

    fn can_inspect_host(&self, node: &StopNode) -> bool {
        node.host.as_ref().is_some_and(|host| self.inner.looks_on(host))
    }

    /// Fails unless a remaining node confirms that `node` is decommissioning and has no replicas.
    async fn must_be_empty(&self, node: &StopNode) -> Result<(), PortError> {
        let statuses =
            self.rpc.status(&node.via, &[node.node], node.deadline.min(EMPTY_CHECK_TIMEOUT)).await?;
        let why = match statuses.and_then(|list| list.into_iter().find(|s| s.node == node.node)) {
            Some(status) if !status.decommissioning => "it is not marked as decommissioning".to_owned(),
            Some(status) if status.replicas > 0 => format!("it holds {} replicas", status.replicas),
            Some(_) => return Ok(()),
            None => "its status is not reported".to_owned(),
        };

        let text = format!("node {} was not stopped: according to {}, {why}", node.node.0, node.via);
        Err(PortError::new(PortErrorKind::Denied, text))
    }

    fn report_progress(&self, node: &StopNode, progress: &DrainProgress) {
        if let Some(report) = &self.progress {
            report(node, progress);
        }
    }

    /// Drains an empty node unless it is draining already. Leaves time for the shutdown before `end`.
    async fn drain_before_stop(&self, node: &StopNode, end: Instant) -> Result<(), PortError> {
        let left = || drain_budget(end.saturating_duration_since(Instant::now()));
        let progress = self.rpc.drain_progress(&node.address, left()).await?;
        if progress.is_draining {
            return Ok(());
        }
        self.drain_empty(node, left()).await
    }

    /// Drains a node that has no replicas, with one call.
    ///
    /// Each call sleeps for `server.shutdown.drain_wait`. Meanwhile the node's own jobs start new work, so
    /// further calls may never report that nothing remains.
    async fn drain_empty(&self, node: &StopNode, limit: Duration) -> Result<(), PortError> {
        let progress = self.rpc.drain_once(&node.address, DrainCall::Drain, limit).await?;
        self.report_progress(node, &progress);
        Ok(())
    }
}

impl<L: NodeLifecycle + ?Sized> Clone for RpcStop<L> {
    fn clone(&self) -> Self {
        Self { rpc: self.rpc.clone(), inner: Arc::clone(&self.inner), progress: self.progress.clone() }
    }
}

impl<L: NodeLifecycle + ?Sized> fmt::Debug for RpcStop<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RpcStop").field("rpc", &self.rpc).field("inner", &self.inner).finish_non_exhaustive()
    }
}

/// Returns the part of a stop's deadline that the drain may use.
fn drain_budget(deadline: Duration) -> Duration {
    deadline.saturating_sub(SHUTDOWN_RESERVE).max(deadline / 2)
}

#[deny(clippy::missing_trait_methods)]
#[async_trait]
impl<L: NodeLifecycle + ?Sized> NodeLifecycle for RpcStop<L> {
    /// Returns `None`, because no default method has to forward to `inner`: this type implements them all.
    fn wrapped(&self) -> Option<Arc<dyn NodeLifecycle>> {
        None
    }

    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        self.inner.inspect(host).await
    }

    fn owned(&self) -> BTreeSet<HostName> {
        self.inner.owned()
    }

    async fn resolve(
        &self,
        host: &HostName,
        names: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, Vec<IpAddr>>, PortError> {
        self.inner.resolve(host, names).await
    }

    async fn reach(
        &self,
        host: &HostName,
        to: &[Address],
        deadline: Duration,
    ) -> Result<Vec<Fact<PortState>>, PortError> {
        self.inner.reach(host, to, deadline).await
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        self.inner.start(node).await
    }

    async fn plan_install(&self, host: &HostName, model: &HostName) -> Result<Installation, PortError> {
        self.inner.plan_install(host, model).await
    }

    async fn install(&self, job: &InstallHost) -> Result<String, PortError> {
        self.inner.install(job).await
    }

    async fn enable(&self, host: &HostName, deadline: Duration) -> Result<(), PortError> {
        self.inner.enable(host, deadline).await
    }

    async fn log_end(&self, host: &HostName) -> Result<Vec<String>, PortError> {
        self.inner.log_end(host).await
    }

    async fn was_asked_to_stop(&self, node: &Address, started_at: Timestamp) -> Result<bool, PortError> {
        self.inner.was_asked_to_stop(node, started_at).await
    }

    async fn clear_data(&self, job: &ClearData) -> Result<String, PortError> {
        self.inner.clear_data(job).await
    }

    async fn write_start_mode(
        &self,
        host: &HostName,
        mode: &StartMode,
        deadline: Duration,
    ) -> Result<(), PortError> {
        self.inner.write_start_mode(host, mode, deadline).await
    }

    async fn readiness(&self, node: &Address, deadline: Duration) -> Result<Option<Readiness>, PortError> {
        self.rpc.ready(node, deadline).await.map(Some)
    }

    /// Drains an empty, decommissioning node with one call, and any other until no work remains.
    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        if self.must_be_empty(node).await.is_ok() {
            return self.drain_empty(node, node.deadline).await;
        }
        self.rpc.drain(&node.address, node.deadline, |progress| self.report_progress(node, progress)).await
    }

    /// Checks that the node is empty, and then drains it and shuts it down through the admin RPC. If a
    /// systemd unit or a container owns the node, the wrapped adapter `inner` stops it instead.
    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        if self.is_owned(node) {
            return self.inner.stop(node).await;
        }

        let end = Instant::now() + node.deadline.min(MAX_DEADLINE);
        self.must_be_empty(node).await?;

        match self.drain_before_stop(node, end).await {
            Ok(()) => {}
            // The node holds no data, so only its clients can delay it. `kwbase quit` also shuts it down
            // then.
            Err(e) if e.kind() == PortErrorKind::Deadline => {
                let cluster = self.rpc.connector().cluster_id.as_ref().map(|id| id.as_str());
                tracing::warn!(cluster, node = node.node.0, error = %e, "shutting down before the drain has finished");
            }
            // Connection refused: nothing listens, so the node is already down, unless its host still finds
            // the process. A host that does not respond proves nothing.
            Err(e) if is_refused(&e) => {
                let is_down = !self.can_inspect_host(node)
                    || matches!(self.inner.process(node).await, Ok(ProcessState::Stopped));
                return if is_down { Ok(()) } else { Err(node.not_ended(&e)) };
            }
            Err(e) => return Err(e),
        }

        let left = end.saturating_duration_since(Instant::now());
        match self.rpc.shutdown(&node.address, left).await {
            // The node exited on its own in the meantime.
            Err(e) if is_refused(&e) => Ok(()),
            ended => ended,
        }
    }

    /// Tests, without changing anything, that the gateway and the node answer the calls that a stop needs.
    async fn check_stop(&self, node: &StopNode) -> Result<(), PortError> {
        if self.is_owned(node) {
            return self.inner.check_stop(node).await;
        }
        let limit = node.deadline.min(EMPTY_CHECK_TIMEOUT);
        self.rpc.status(&node.via, &[node.node], limit).await?;
        self.rpc.drain_progress(&node.address, limit).await.map(drop)
    }

    /// Describes a command of an earlier run that still runs on a host, if there is one. Only hosts are
    /// searched, because an RPC call ends with its connection.
    async fn work_under_way(&self, begun: &BegunWork) -> Result<Option<String>, PortError> {
        let found = self.inner.work_under_way(begun).await;
        let no_host_known = matches!(begun, BegunWork::Stop { node, via }
            if node.host.is_none() && via.iter().all(|via| via.host.is_none()));
        leftover_command(found, no_host_known)
    }

    fn looks_on(&self, host: &HostName) -> bool {
        self.inner.looks_on(host)
    }

    /// Tells whether the node runs, by connecting to its port. Asks the wrapped adapter `inner` instead if a
    /// systemd unit or a container owns the node, if the connection is neither accepted nor refused, or if it
    /// is refused and the node's host can be inspected.
    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        if self.is_owned(node) {
            return self.inner.process(node).await;
        }
        match self.rpc.connector().is_port_open(&node.address, PROBE_TIMEOUT).await {
            Ok(true) => Ok(ProcessState::Running),
            Ok(false) if !self.can_inspect_host(node) => Ok(ProcessState::Stopped),
            _ => self.inner.process(node).await,
        }
    }
}

/// Returns `found`, the result of searching hosts for a command that an earlier run left running. If
/// `no_host_known`, a `Config` error becomes `Ok(None)`: without a host, no command can have been started.
pub(crate) fn leftover_command(
    found: Result<Option<String>, PortError>,
    no_host_known: bool,
) -> Result<Option<String>, PortError> {
    match found {
        Err(e) if no_host_known && e.kind() == PortErrorKind::Config => Ok(None),
        found => found,
    }
}
