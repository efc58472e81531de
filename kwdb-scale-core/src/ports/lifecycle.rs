//! Starting, stopping and inspecting the process of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Debug};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Gateway, PortError, PortErrorKind, PortState, ProcessState};
use crate::fact::Fact;
use crate::host_facts::HostFacts;
use crate::host_facts::installation::{InstallHost, Installation};
use crate::plan::OldDirectory;
use crate::topology::{Address, HostName, NodeId, StartMode};

/// A request to start a node that joins the cluster. It always has at least one join address.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct StartNode {
    /// Host to start the node on.
    pub host: HostName,
    /// Start mode, which selects the subcommand.
    pub mode: StartMode,
    /// Addresses of remaining nodes to join.
    pub join: Vec<Address>,
    /// Time to wait for the start command to return.
    pub deadline: Duration,
}

/// Outcome of a start command. No outcome proves that the node has joined.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StartOutcome {
    /// The command succeeded. The process is running, but may not have joined yet.
    Started,
    /// The command did not return before the deadline. The process is still running with this id.
    StillStarting(u32),
    /// The process failed. Contains the last lines of its output.
    Failed(String),
}

/// A request to clear directories that removed nodes left on a host. The caller has verified the removal, and
/// a person has consented.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClearData {
    /// Host that has the directories.
    pub host: HostName,
    /// The directories, each with the action to take.
    pub directories: Vec<OldDirectory>,
    /// Time limit.
    pub deadline: Duration,
}

/// A request to drain or stop a node.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct StopNode {
    /// The node's id. The caller has verified that `address` belongs to this node.
    pub node: NodeId,
    /// The node's RPC address (`--host`).
    pub address: Address,
    /// The node's host, if the caller's inventory lists it.
    pub host: Option<HostName>,
    /// A remaining node, for implementations that need one.
    pub via: Gateway,
    /// Time limit.
    pub deadline: Duration,
}

impl StopNode {
    /// Returns the error for a node that refuses connections but may still be running.
    pub fn not_ended(&self, refused: &PortError) -> PortError {
        let host = self.host.as_ref().map_or_else(|| "its host".to_owned(), |host| format!("host {host}"));
        let message = format!(
            "{}; {} was not stopped, and {host} does not say that its process has ended: let {} be \
             reached, or end the process there",
            refused.chain(),
            self.node,
            self.address
        );
        PortError::new(refused.kind(), message)
    }
}

/// Work on a host whose outcome is unknown, such as a start.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum BegunWork {
    /// A start. It counts as in progress while the node is running, even if the node has not joined.
    Start(HostName),
    /// The clearing of old data.
    ClearData(ClearData),
    /// A drain or a stop.
    Stop {
        /// The node.
        node: StopNode,
        /// The remaining nodes. The request was sent through one of them.
        via: Vec<Gateway>,
    },
}

/// A node's readiness to accept clients, as the node itself reports it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Readiness {
    /// The node is a live member and accepts clients.
    Ready,
    /// The node is not part of a cluster yet: it is waiting for `init` or has not joined.
    WaitingForInit,
    /// The node is draining or shutting down.
    ShuttingDown,
    /// The node reports that it is not ready. Contains the reason, such as an expired liveness record.
    NotReady(String),
    /// The address does not respond. Contains the reason.
    Unreachable(String),
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ready => f.write_str("it is ready"),
            Self::WaitingForInit => f.write_str("it waits to be initialised, or has not joined"),
            Self::ShuttingDown => f.write_str("it is shutting down"),
            Self::NotReady(why) => write!(f, "it is not ready: {why}"),
            Self::Unreachable(why) => write!(f, "nothing answers: {why}"),
        }
    }
}

/// Manages the process of a node. A Kubernetes operator could implement this trait without a shell.
///
/// The example `agent` in the repository is a complete implementation, and
/// `kwdb_scale_sim::contract::node_lifecycle` tests one. That suite and the checks expect the following:
///
/// * [`inspect`](Self::inspect) starts from [`HostFacts::new`], and sets `build`, `stores`, `listening` and
///   `can_authenticate`. Without `start_flags` or [`reach`](Self::reach), a plan warns of what it could not
///   test.
/// * `inspect` also sets [`users`](HostFacts::users), which is empty if no process uses the stores. While
///   that is unknown, no store with data is safe to wipe or to clear.
/// * A store in use lists its real files. A node that has joined without `kwbase.start_mode` among them needs
///   [`write_start_mode`](Self::write_start_mode).
/// * An unknown host and an empty join list fail with [`Config`](PortErrorKind::Config). The former error
///   names the host.
/// * A process that fails to start is [`StartOutcome::Failed`], and not an error.
///
/// # Wrapping it
/// Implement the required methods, and return the inner port from [`wrapped`](Self::wrapped). The other
/// methods then reach it too.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait NodeLifecycle: Debug + Send + Sync {
    /// Returns the implementation that this one wraps. The default returns `None`.
    ///
    /// If it returns one, every provided method forwards to it instead of doing what its documentation says.
    /// A wrapper that implements this and the required methods therefore loses no check, even when a later
    /// release adds methods.
    fn wrapped(&self) -> Option<Arc<dyn NodeLifecycle>> {
        None
    }

    /// Inspects a host. Read-only. A fact that cannot be read is reported as unknown in the result. Fails
    /// only if the host cannot be inspected at all.
    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError>;

    /// Returns the hosts where a systemd unit or a container owns the node's process. Such a node is stopped
    /// by a command on its own host. Performs no I/O. The default returns an empty set.
    fn owned(&self) -> BTreeSet<HostName> {
        if let Some(inner) = self.wrapped() {
            return inner.owned();
        }
        BTreeSet::new()
    }

    /// Tries to connect from `host` to all addresses in `to` concurrently, and returns the results in the
    /// same order. Read-only. `deadline` limits each attempt.
    ///
    /// The default fails with [`Unsupported`](super::PortErrorKind::Unsupported).
    async fn reach(
        &self,
        host: &HostName,
        to: &[Address],
        deadline: Duration,
    ) -> Result<Vec<Fact<PortState>>, PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.reach(host, to, deadline).await;
        }
        let message = format!(
            "the program's NodeLifecycle implements neither reach nor wrapped, so it cannot connect from \
             host {host}"
        );
        Err(PortError::new(PortErrorKind::Unsupported, message))
    }

    /// Looks up DNS names on a host that this crate's scripts have inspected. Read-only. A name that does not
    /// exist gets an empty list of addresses, and a name whose lookup fails is left out. The default returns
    /// an empty map.
    async fn resolve(
        &self,
        host: &HostName,
        names: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, Vec<IpAddr>>, PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.resolve(host, names).await;
        }
        Ok(BTreeMap::new())
    }

    /// Starts a node. Before repeating the call, the caller must check whether the node has started. Dropping
    /// the future never stops the node.
    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError>;

    /// Returns what has to be created on `host` to make it a copy of the member on `model`. Read-only. Fails
    /// if the model cannot be copied safely, or if a file is in the way.
    ///
    /// The default fails with `Unsupported`.
    async fn plan_install(&self, host: &HostName, model: &HostName) -> Result<Installation, PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.plan_install(host, model).await;
        }
        Err(cannot_install(host))
    }

    /// Performs one action of an installation, and returns a one-line summary. May be repeated. Never
    /// overwrites or removes a file that it did not write.
    ///
    /// The default fails with `Unsupported`.
    async fn install(&self, job: &InstallHost) -> Result<String, PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.install(job).await;
        }
        Err(cannot_install(&job.host))
    }

    /// Makes the node of `host` start at boot. Called after it has joined, if a unit owns it. May be
    /// repeated.
    ///
    /// The default fails with `Unsupported`.
    async fn enable(&self, host: &HostName, deadline: Duration) -> Result<(), PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.enable(host, deadline).await;
        }
        let message = format!("the program's NodeLifecycle cannot enable the unit on host {host}");
        Err(PortError::new(PortErrorKind::Unsupported, message))
    }

    /// Returns the last lines of the log of the node on `host`, to show why it has not joined. Read-only. The
    /// default returns no lines.
    async fn log_end(&self, host: &HostName) -> Result<Vec<String>, PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.log_end(host).await;
        }
        Ok(Vec::new())
    }

    /// Returns `true` if the host of the node at the RPC address `node` shows that its process received a signal
    /// to shut down. `started_at` names that process by its start, as the cluster reported it, because another
    /// may run by now. Read-only.
    ///
    /// `false` proves nothing: the host may be unknown, or its log gone. The default returns `false`.
    async fn was_asked_to_stop(&self, node: &Address, started_at: Timestamp) -> Result<bool, PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.was_asked_to_stop(node, started_at).await;
        }
        Ok(false)
    }

    /// Moves directories aside or deletes their contents, and returns a one-line summary. Clears only
    /// directories in the host's configuration that no running process uses. May be repeated: cleared
    /// directories stay cleared. If a directory cannot be cleared, the error names it, and those before it
    /// have been cleared.
    ///
    /// The default fails with `Unsupported`.
    async fn clear_data(&self, job: &ClearData) -> Result<String, PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.clear_data(job).await;
        }
        let message = format!(
            "old data on host {} cannot be cleared by this implementation; clear it by hand",
            job.host
        );
        Err(PortError::new(PortErrorKind::Unsupported, message))
    }

    /// Writes `mode` to the file `kwbase.start_mode` in the node's first store, unless the file exists. KWDB
    /// cannot restart the node without this file. Called only after the node has joined. May be repeated.
    ///
    /// The default fails with `Unsupported`.
    async fn write_start_mode(
        &self,
        host: &HostName,
        mode: &StartMode,
        deadline: Duration,
    ) -> Result<(), PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.write_start_mode(host, mode, deadline).await;
        }
        let message = format!(
            "cannot write the start mode file on host {host}: the program's NodeLifecycle does not \
             support that"
        );
        Err(PortError::new(PortErrorKind::Unsupported, message))
    }

    /// Drains the node, so that it refuses new clients and transfers its leases. Only a restart undoes this.
    /// May be repeated.
    async fn drain(&self, node: &StopNode) -> Result<(), PortError>;

    /// Drains the node and stops its process. May be repeated: returns `Ok` if the node is already down. Only
    /// the cluster and [`process`](Self::process) can confirm that the node has stopped.
    async fn stop(&self, node: &StopNode) -> Result<(), PortError>;

    /// Runs the read-only part of [`stop`](Self::stop) for a node that is still a member, with the same
    /// addresses and credentials. Fails if the stop would fail. The default returns `Ok`.
    async fn check_stop(&self, node: &StopNode) -> Result<(), PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.check_stop(node).await;
        }
        Ok(())
    }

    /// Returns a short description if an earlier start, stop or clearing of data is still running on its
    /// host, even if another process began it. Read-only.
    ///
    /// Fails if this cannot be determined. The default always fails with `Unsupported`.
    async fn work_under_way(&self, begun: &BegunWork) -> Result<Option<String>, PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.work_under_way(begun).await;
        }
        let message = "whether something that was begun still goes on cannot be told by this implementation";
        Err(PortError::new(PortErrorKind::Unsupported, message))
    }

    /// Asks the node at the RPC address `node` whether it accepts clients. Read-only.
    ///
    /// Fails if the node's readiness cannot be determined. The default returns `Ok(None)`, which means that
    /// the implementation cannot ask.
    async fn readiness(&self, node: &Address, deadline: Duration) -> Result<Option<Readiness>, PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.readiness(node, deadline).await;
        }
        Ok(None)
    }

    /// Returns `true` if [`process`](Self::process) checks for the process on this host itself. A refused
    /// connection then proves nothing, because another machine may have the address or a packet filter may
    /// reject it. Performs no I/O. The default returns `false`.
    fn looks_on(&self, host: &HostName) -> bool {
        if let Some(inner) = self.wrapped() {
            return inner.looks_on(host);
        }
        false
    }

    /// Returns the state of the node's process. Read-only. The state is unknown if the host
    /// [should be queried](Self::looks_on) but is unreachable.
    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError>;
}

fn cannot_install(host: &HostName) -> PortError {
    PortError::new(
        PortErrorKind::Unsupported,
        format!("the program's NodeLifecycle cannot install KWDB on host {host}"),
    )
}
