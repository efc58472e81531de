//! Traits through which this crate performs all I/O. Other crates implement them.
//!
//! Each method documents what is durable when it returns, whether it may be repeated, and the effect of
//! dropping its future. All traits are object-safe ([`macro@async_trait`]), so they can be wrapped for dry
//! runs, auditing or fault injection. Every method that performs I/O is bounded by its own deadline.
//!
//! Each trait says what a wrapper of it must do. With the feature `mock`, each also has a `mockall` mock
//! here, such as `MockFactSource`.

mod certificates;
mod clock;
mod control;
pub mod distance;
mod facts;
mod hooks;
mod host;
mod journal;
mod lifecycle;
mod lock;
mod notes;
mod store;

use std::sync::Arc;

pub use crate::host_facts::{
    AuthorityFacts, AuthorityKeyFile, HostFacts, PortState, ProcessState, StoreContent, StoreFacts,
};
pub use crate::observation::Means;
pub use crate::topology::Gateway;
pub use crate::util::port_error::{PortError, PortErrorKind, SshFault, other_cluster_error};
pub use async_trait::async_trait;
pub use certificates::{CertificateControl, CertificateFacts, CertificateState, CertifyHost};
pub use clock::Clock;
pub use control::{
    BegunMark, DecommissionControl, DecommissionStatus, Enqueued, RaftProgress, ReplicateQueue,
    SettingsControl,
};
pub use facts::FactSource;
pub use hooks::HookRunner;
pub use host::{Command, CommandEnd, CommandOutput, Detached, HostTransport, Spawned};
pub use journal::{Journal, Journals};
pub use lifecycle::{BegunWork, ClearData, NodeLifecycle, Readiness, StartNode, StartOutcome, StopNode};
pub use lock::{LockGuard, OperationLock};
pub use notes::Notes;
pub use store::{SharedStore, StoreDescription};

// Unit tests use this mock, and those of the packaged crate run without the feature.
#[cfg(any(test, feature = "mock"))]
pub use self::host::MockHostTransport;
#[cfg(feature = "mock")]
pub use {
    certificates::MockCertificateControl,
    clock::MockClock,
    control::{MockDecommissionControl, MockReplicateQueue, MockSettingsControl},
    facts::MockFactSource,
    hooks::MockHookRunner,
    journal::{MockJournal, MockJournals},
    lifecycle::MockNodeLifecycle,
    lock::{MockLockGuard, MockOperationLock},
    notes::MockNotes,
    store::MockSharedStore,
};

/// The implementations of all ports that an operation needs.
#[derive(Clone, Debug)]
pub struct Ports {
    /// Source of facts about the cluster.
    pub facts: Arc<dyn FactSource>,
    /// Cluster settings.
    pub settings: Arc<dyn SettingsControl>,
    /// Decommissioning and recommissioning.
    pub control: Arc<dyn DecommissionControl>,
    /// The servers' replicate queues, or `None` if they are not accessible.
    pub queue: Option<Arc<dyn ReplicateQueue>>,
    /// Node processes.
    pub lifecycle: Arc<dyn NodeLifecycle>,
    /// Certificates for joining hosts, or `None` if they are always installed beforehand.
    pub certificates: Option<Arc<dyn CertificateControl>>,
    /// The journal of this operation.
    pub journal: Arc<dyn Journal>,
    /// The cluster's operation lock.
    pub lock: Arc<dyn OperationLock>,
    /// The caller's clock.
    pub clock: Arc<dyn Clock>,
}
