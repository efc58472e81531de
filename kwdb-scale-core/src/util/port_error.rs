//! The error type shared by all ports.

use std::error::Error;
use std::fmt::{self, Display};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The category of a [`PortError`], which callers use to decide how to handle it.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PortErrorKind {
    /// The peer is unreachable (connection refused, no route, unknown name). Nothing was done.
    Unreachable,
    /// The deadline expired before a response arrived. The action may have taken effect.
    Deadline,
    /// The connection was lost during the call. The action may have taken effect.
    ConnectionLost,
    /// TLS failed: wrong CA, wrong name, a plaintext server where TLS is required, or the reverse.
    Tls,
    /// The credentials were rejected.
    Authentication,
    /// The user lacks a privilege, such as the admin role.
    Denied,
    /// The cluster has not been initialised yet.
    NotInitialised,
    /// The node is draining or shutting down.
    ShuttingDown,
    /// The server has no free connection.
    TooManyClients,
    /// The node id is not in the liveness table. Other ids of the same call may have been marked.
    UnknownNode,
    /// The cluster runs in single-replica mode, in which nodes cannot be decommissioned.
    SingleReplica,
    /// A node of the cluster is being upgraded.
    Upgrading,
    /// The KWDB release requires a licence for this action (before 2.2.1).
    Licence,
    /// A command failed for a reason not listed above.
    CommandFailed,
    /// A program or file is missing or unusable.
    NotFound,
    /// The response could not be parsed.
    Malformed,
    /// The implementation does not support the action.
    Unsupported,
    /// The configuration is invalid.
    Config,
    /// Any other error.
    Other,
}

impl PortErrorKind {
    /// Returns `true` if the action may have taken effect despite the error.
    pub fn may_have_been_done(self) -> bool {
        matches!(self, Self::Deadline | Self::ConnectionLost | Self::UnknownNode | Self::Other)
    }

    /// Returns `true` if the call has had no answer, and so may still reach its server.
    pub(crate) fn may_arrive_late(self) -> bool {
        matches!(self, Self::Deadline | Self::ConnectionLost)
    }

    /// Returns `true` if a retry, later or elsewhere, may succeed.
    pub fn is_transient(self) -> bool {
        matches!(
            self,
            Self::Unreachable
                | Self::Deadline
                | Self::ConnectionLost
                | Self::ShuttingDown
                | Self::TooManyClients
        )
    }
}

/// The cause of an error of SSH, for cases in which its kind is not specific enough.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum SshFault {
    /// No host of the ssh_config can be resolved: `ssh` cannot be run, hangs, or rejects the file.
    SshConfig,
    /// A key file is encrypted, and the passphrase is missing or wrong.
    Passphrase,
}

impl SshFault {
    /// Returns the fault of an error, if it has one.
    pub fn of(error: &PortError) -> Option<Self> {
        error.ssh_fault
    }
}

/// An error returned by a port, with a kind and a one-line message. [`Error::source`] returns the cause,
/// which clones share.
#[derive(Clone)]
pub struct PortError {
    kind: PortErrorKind,
    message: String,
    source: Option<Arc<dyn Error + Send + Sync>>,
    way_around_store: Option<&'static str>,
    has_advanced: bool,
    is_refused_by_node: bool,
    ssh_fault: Option<SshFault>,
}

impl PortError {
    /// Creates an error. `message` is one line that gives the input, the reason and, if known, the remedy.
    pub fn new(kind: PortErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            source: None,
            way_around_store: None,
            has_advanced: false,
            is_refused_by_node: false,
            ssh_fault: None,
        }
    }

    /// Sets the cause.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        self.source = Some(Arc::from(source.into()));
        self
    }

    /// Sets the fault that [`SshFault::of`] returns.
    #[must_use]
    pub fn with_ssh_fault(self, fault: SshFault) -> Self {
        Self { ssh_fault: Some(fault), ..self }
    }

    /// Marks this as an error of the journals or the lock of a [shared store](crate::ports::SharedStore), on whose
    /// contract the executor then relies. `way_around` says how to repair the cluster while the store is down.
    #[must_use]
    pub fn of_store(self, way_around: &'static str) -> Self {
        Self { way_around_store: Some(way_around), ..self }
    }

    /// Returns `true` for an error [of a shared store](Self::of_store).
    pub fn is_of_store(&self) -> bool {
        self.way_around_store.is_some()
    }

    /// Returns `true` if a shared store is down.
    pub fn is_store_outage(&self) -> bool {
        self.is_of_store() && self.kind.is_transient()
    }

    pub(crate) fn way_around_store(&self) -> Option<&'static str> {
        self.way_around_store
    }

    /// Marks the error of a copy that has verified new pieces. Such an attempt costs no retry.
    pub(crate) fn after_progress(self) -> Self {
        Self { has_advanced: true, ..self }
    }

    pub(crate) fn has_advanced(&self) -> bool {
        self.has_advanced
    }

    /// Marks the error of a `kwbase` command whose node has refused its connection, unlike a host that refuses SSH.
    pub(crate) fn refused_by_node(self) -> Self {
        Self { is_refused_by_node: true, ..self }
    }

    pub(crate) fn is_refused_by_node(&self) -> bool {
        self.is_refused_by_node
    }

    /// Returns the kind of this error.
    pub fn kind(&self) -> PortErrorKind {
        self.kind
    }

    /// Returns this error and all its causes on one line, joined by `: `.
    pub fn chain(&self) -> String {
        let mut text = self.to_string();
        let mut next = self.source();
        while let Some(cause) = next {
            let cause_text = cause.to_string();
            if !text.contains(&cause_text) {
                text.push_str(": ");
                text.push_str(&cause_text);
            }
            next = cause.source();
        }

        text.lines().map(str::trim).filter(|l| !l.is_empty()).collect::<Vec<_>>().join(" ")
    }
}

/// Returns the error for a member's address at which another cluster answers. That counts as a missing route.
pub fn other_cluster_error(address: impl Display, found: impl Display, expected: impl Display) -> PortError {
    let message = format!(
        "{address}: cluster {} answers there instead of {expected}; route that address to the right site",
        found.to_string().escape_debug()
    );
    PortError::new(PortErrorKind::Unreachable, message)
}

impl Display for PortError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Prints the readable message, because an error returned from `main` is printed with `Debug`.
impl fmt::Debug for PortError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:?})", self.chain(), self.kind)
    }
}

impl Error for PortError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.source.as_deref().map(|e| e as _)
    }
}
