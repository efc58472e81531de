//! Adds, removes and replaces nodes of [KWDB](https://github.com/KWDB/KWDB) clusters from a Rust service,
//! without losing data or quorum.
//!
//! | to | see |
//! |---|---|
//! | add, remove or replace a node | [Change a cluster](#change-a-cluster), and [`Change`] |
//! | follow the progress of an operation | [Follow progress](#follow-progress) |
//! | resume an operation after a restart | [Resume after a restart](#resume-after-a-restart) |
//! | take an approval later, or pause an operation by its id | the guide's [Review and approval](guide#review-and-approval) and [Control by id](guide#control-by-id) |
//! | let a service do all of that unattended | [Run a controller](#run-a-controller) |
//! | test with a dead node or a failing host | [Test a service](#test-a-service) |
//! | reach hosts in your own way, or wrap a port | [Plug in a transport](#plug-in-a-transport), [Wrap a port](#wrap-a-port) |
//! | find any other method | the table of [`Cluster`] |
//! | learn about warnings, secrets and several instances | the [`guide`] |
//!
//! Most services need only a dozen of this crate's names:
//!
//! * [`Cluster`] and [`ClusterBuilder`] give access to a cluster, and [`Status`] describes it.
//! * A [`Change`] becomes a [`Plan`], which runs as an [`Operation`] and reports each [`Event`].
//! * An [`Error`] says why nothing was started, and has a [`Cure`].
//! * [`Stopped`] says why an operation has ended early, and [`Cluster::operation`] finds it again by its id.
//! * [`Next`] says what to do after either of those.
//! * [`Hooks`] tell your load balancer when a node comes or goes.
//!
//! The crate needs a tokio runtime, is tested only on Linux, and manages hosts that run Linux. It is not on
//! crates.io, so depend on a clone of the repository:
//!
//! ```toml
//! [dependencies]
//! kwdb-scale = { path = "../kwdb-scale/kwdb-scale" }
//! tokio = { version = "1", features = ["full"] }
//!
//! [dev-dependencies]
//! kwdb-scale = { path = "../kwdb-scale/kwdb-scale", features = ["sim"] }
//! ```
//!
//! The examples below run on a simulated cluster, whose hosts are `n1`, `n2` and so on. For a real one, write
//! [`Cluster::open("cluster.toml").await?`](Cluster::open) in place of `Cluster::simulated`.
//!
//! # Change a cluster
//!
//! A [`Cluster`] checks a [`Change`], and turns it into a [`Plan`]. Planning writes nothing, and a refusal
//! names its cure. Starting the plan gives an [`Operation`], which runs as a task. This removes a node:
//!
//! ```
//! use kwdb_scale::sim::World;
//! use kwdb_scale::{Change, Cluster};
//!
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = Cluster::simulated(&World::started(4));
//!
//! let plan = cluster.plan(Change::remove(["n4"])).await?;
//! println!("{plan}");
//!
//! let operation = cluster.start(plan).await?;
//! println!("{}", operation.wait().await?);
//! assert_eq!(cluster.status().await?.members, 3);
//! # Ok(()) }
//! ```
//!
//! # Follow progress
//!
//! [`Operation::events`] reports after every poll, and an [`EventFilter`] picks the events that are worth a
//! line in a log. To follow an operation that another process runs, use [`Cluster::follow`].
//!
//! ```
//! use kwdb_scale::EventFilter;
//! # use kwdb_scale::{Change, Cluster, sim::World};
//!
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = Cluster::simulated(&World::started(4));
//! # let operation = cluster.start(cluster.plan(Change::remove(["n4"])).await?).await?;
//! let mut events = operation.events();
//! let mut filter = EventFilter::default();
//! while let Some(event) = events.next().await {
//!     if filter.admits(&event) {
//!         println!("{event}");
//!     }
//! }
//! # operation.wait().await?;
//! # Ok(()) }
//! ```
//!
//! # Resume after a restart
//!
//! An operation records each action in a journal, so it survives your process. Await [`Cluster::close`]
//! before you exit. After a restart or a crash, [`Cluster::supervise`] resumes what may be resumed, and calls
//! a person for the rest:
//!
//! ```
//! # use kwdb_scale::{Change, Cluster, sim::World};
//! # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let world = World::started(4);
//! # let before = Cluster::simulated(&world);
//! # before.start(before.plan(Change::remove(["n4"])).await?).await?;
//! # before.close().await;
//! # let cluster = Cluster::simulated(&world);
//! tokio::spawn(cluster.clone().supervise(|page| eprintln!("{page}")));
//! # tokio::time::sleep(std::time::Duration::from_secs(60)).await;
//! # assert_eq!(cluster.status().await?.members, 3);
//! # Ok(()) }
//! ```
//!
//! # Run a controller
//!
//! A [`Controller`](controller::Controller) does the planning, starting, resuming and retrying for you. You
//! say which hosts should be members. With a way to switch a machine off, it also replaces lost ones. The
//! [guide](guide#a-controller) has a whole service.
//!
//! ```
//! use kwdb_scale::controller::{Controller, Desired, Overview, Platform};
//! # use kwdb_scale::{Cluster, async_trait, sim::{SimHost, World}};
//! # use std::error::Error;
//!
//! struct Inventory;
//!
//! #[async_trait]
//! impl Platform for Inventory {
//!     async fn desired(&self, _: &Overview) -> Result<Desired, Box<dyn Error + Send + Sync>> {
//!         Ok(Desired::members(["n1", "n2", "n3", "n4"]))
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn Error>> {
//! let world = World::started(3);
//! world.add_host(SimHost::numbered(4));
//! let cluster = Cluster::simulated(&world);
//! let mut controller = Controller::new(cluster.clone(), Inventory);
//!
//! // A service runs all rounds with `controller.run_until(signal)`.
//! controller.round().await?;
//! assert_eq!(cluster.status().await?.members, 4);
//! # Ok(()) }
//! ```
//!
//! # Test a service
//!
//! With the feature `sim`, a `sim::World` is a KWDB cluster in memory, on a virtual clock. `World::kill` ends
//! a node, and `World::cut_off` separates one from its peers. This test has a host that fails, because it
//! drops every packet:
//!
//! ```
//! use kwdb_scale::sim::{Link, SimHost, World};
//! # use kwdb_scale::{Change, Cluster};
//!
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let world = World::started(3);
//! let spare = SimHost::numbered(4);
//! world.add_host(spare.clone());
//! let cluster = Cluster::simulated(&world);
//!
//! world.cluster().cut(Link::Host(spare.address));
//! let error = cluster.plan(Change::add(["n4"])).await.unwrap_err();
//! assert!(error.is_transient());
//!
//! world.heal();
//! cluster.start(cluster.plan(Change::add(["n4"])).await?).await?.wait().await?;
//! # Ok(()) }
//! ```
//!
//! `sim::Faulty` fails or delays single calls to a port. Here the host refuses to start its node:
//!
//! ```
//! use std::sync::Arc;
//!
//! use kwdb_scale::core::ports::{PortErrorKind, Ports};
//! use kwdb_scale::sim::{Call, Fault, Faulty, SimHost, Which, World};
//! # use kwdb_scale::{Change, ClusterBuilder};
//!
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let world = World::started(3);
//! world.add_host(SimHost::numbered(4));
//!
//! let hosts = Faulty::new(&world, world.ports().lifecycle);
//! let hosts = Arc::new(hosts.with(Call::Start, Which::All, Fault::Fail(PortErrorKind::CommandFailed)));
//! let builder = ClusterBuilder::simulated(&world).ports(move |ports| Ports { lifecycle: hosts.clone(), ..ports });
//! let cluster = builder.build().await?;
//!
//! let operation = cluster.start(cluster.plan(Change::add(["n4"])).await?).await?;
//! assert!(operation.wait().await.is_err());
//! # Ok(()) }
//! ```
//!
//! The [guide](guide#testing) explains the clock, and how to simulate a crash of your service.
//!
//! # Plug in a transport
//!
//! The library reaches the cluster, the hosts and the journals through traits, which it calls
//! [*ports*](crate::core::ports). Only [`Cluster::cure_rows`] also opens SQL sessions of its own.
//!
//! If no host uses SSH, leave out the feature `ssh`, which saves a third of the crates that you compile. To run
//! commands on hosts in another way, implement
//! [`HostTransport`](crate::core::ports::HostTransport), and describe those hosts with [`HostSpec::custom`]:
//!
//! ```
//! use std::sync::Arc;
//!
//! use kwdb_scale::core::ports::HostTransport;
//! use kwdb_scale::{Cluster, ClusterSpec, Error, HostSpec};
//!
//! async fn open(agent: Arc<dyn HostTransport>, journals: &std::path::Path) -> Result<Cluster, Error> {
//!     let hosts = (1..=3).map(|n| HostSpec::custom(format!("n{n}"), format!("10.0.0.{n}:26257")));
//!     let spec = ClusterSpec::insecure("north", hosts);
//!     Cluster::builder(spec).directory(journals).transport(agent).build().await
//! }
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! # open(Arc::new(kwdb_scale::core::ports::MockHostTransport::new()), directory.path()).await?;
//! # Ok(()) }
//! ```
//!
//! If your hosts have no shell, implement [`NodeLifecycle`](crate::core::ports::NodeLifecycle) instead, as
//! the [guide](guide#nodes-that-an-orchestrator-starts) describes.
//!
//! # Wrap a port
//!
//! [`ClusterBuilder::ports`] replaces or wraps any of the [`Ports`](crate::core::ports::Ports). The page of
//! each trait says what its wrapper must do. This wrapper of [`FactSource`](crate::core::ports::FactSource)
//! logs every query:
//!
//! ```
//! use std::sync::Arc;
//!
//! use kwdb_scale::core::ports::{FactSource, PortError, Ports};
//! use kwdb_scale::core::rows::{Answer, Query};
//! use kwdb_scale::{Address, ClusterBuilder, async_trait};
//! # use kwdb_scale::sim::World;
//!
//! #[derive(Debug)]
//! struct Logged(Arc<dyn FactSource>);
//!
//! #[async_trait]
//! impl FactSource for Logged {
//!     fn seeds(&self) -> Vec<Address> {
//!         self.0.seeds()
//!     }
//!
//!     async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
//!         println!("{gateway}: {query:?}");
//!         self.0.fetch(gateway, query).await
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = ClusterBuilder::simulated(&World::started(3))
//!     .ports(|ports| Ports { facts: Arc::new(Logged(ports.facts)), ..ports })
//!     .build()
//!     .await?;
//! assert_eq!(cluster.status().await?.members, 3);
//! # Ok(()) }
//! ```
//!
//! # Features
//!
//! These pages show what is behind a feature only if they were built with it:
//! `cargo doc -p kwdb-scale --all-features --open`.
//!
//! | feature | default | enables |
//! |---|---|---|
//! | `ssh` | yes | access to hosts over SSH |
//! | `rpc` | yes | decommissioning, replica counts, draining and stopping over KWDB's admin RPC, which is faster than `kwbase` on hosts |
//! | `sim` | no | `Cluster::simulated`, and the simulated KWDB in the module `sim` |
//! | `mock` | no | a `mockall` mock of each port, in [`core::ports`] |

#![deny(clippy::match_bool)]
#![cfg_attr(docsrs, feature(doc_cfg))]

// The page of `Cluster` lists its methods in the order of these modules, so the everyday ones come first.
mod builder;

mod review;

mod operation;

mod supervision;

mod inspect;

mod rewrite;

mod access;
mod cluster;
pub mod controller;
mod draft;
mod error;
mod history;
mod hooks;
#[cfg(test)]
mod mutation;
mod next;
mod page;
pub mod parts;
mod progress;
#[cfg(test)]
mod property;
mod spec;
mod text;
mod time;

#[doc = include_str!("../GUIDE.md")]
pub mod guide {}

pub use kwdb_scale_core as core;
/// The journals and the lock of a [folder](ClusterBuilder::directory), and the reader of text files as people save them.
pub mod files {
    pub use kwdb_scale_local::{FileJournal, FileJournals, FileLock, read_text};
}
/// Simulated clusters in memory, on a virtual clock. Start with [`World`](sim::World).
///
/// The crate `kwdb-scale-sim` also has the model behind it, labs of real processes, and contract tests for
/// ports.
#[cfg(feature = "sim")]
pub mod sim {
    pub use kwdb_scale_sim::memory::*;
    pub use kwdb_scale_sim::model::{Config, Link, Load, Security, TableSpec};
}
/// Access to hosts over SSH. See [`ClusterBuilder::ssh`].
#[cfg(feature = "ssh")]
pub mod ssh {
    pub use kwdb_scale_ssh::{Agent, KeyFile, Login, SshConfig};
}
pub use kwdb_scale_sql::{PostgresStore, PostgresStoreBuilder, Secure};

pub use builder::ClusterBuilder;
pub use cluster::Cluster;
pub use draft::Draft;
pub use error::{Error, ErrorReason};
pub use history::{
    Asked, Damaged, History, Intervention, Obstacle, Outlook, Overlap, Past, PastStep, Resumption, State,
};
pub use hooks::{HookResult, Hooks};
pub use inspect::figures::Figure;
pub use inspect::outage::{Outage, OutageAdvice, OutageHost};
pub use inspect::rows::RowStatus;
pub use inspect::safety::{StopRequest, WipeRequest};
pub use inspect::status::{NodeStatus, RangeStatus, Status, Unwatched};
pub use kwdb_scale_core::assess::{Finding, Risk, Severity, risks};
pub use kwdb_scale_core::comparison::{Comparison, Crash, FailedCount, ShortReplica};
pub use kwdb_scale_core::execute::{End, Progress, StopReason};
pub use kwdb_scale_core::forecast::Forecast;
pub use kwdb_scale_core::hook::{Hook, HookNode};
pub use kwdb_scale_core::observation::diagnosis::Diagnosis;
pub use kwdb_scale_core::observation::sighting::Sighting;
pub use kwdb_scale_core::plan::cure::Cure;
pub use kwdb_scale_core::plan::{Drift, Plan, Refusal, Start};
pub use kwdb_scale_core::ports::async_trait;
pub use kwdb_scale_core::request::change::Change;
pub use kwdb_scale_core::request::{
    Certificates, Finish, Install, NodeRef, OldData, Options, Pace, Rate, Redistribution, ShortReplicas,
    Streams,
};
pub use kwdb_scale_core::safety::{Answer, SharedMachine, Untested};
pub use kwdb_scale_core::secret::Secret;
pub use kwdb_scale_core::topology::{Address, HostName, NodeClass, NodeId};
pub use kwdb_scale_core::warning::{Warning, WarningKind};
pub use kwdb_scale_core::words::in_words;
pub use next::Next;
pub use operation::{
    Leftover, Operation, Proof, Recheck, Recommission, Recommissioned, ResumeOptions, Stopped, Unfinished,
};
pub use page::Page;
pub use progress::{Event, EventFilter, Events, Snapshot};
pub use review::{Review, ReviewRequest};
pub use rewrite::{
    CureOptions, Cured, Doubt, DoubtKind, RewriteOutcome, RewriteProgress, Rewritten, RewrittenTable,
};
pub use spec::{
    AccessSpec, CertificatesSpec, ClusterSpec, Control, HooksSpec, HostSpec, Method, OwnerKind, SpecError,
    SqlSpec, SshSpec, StoreSpec, Sudo, Transport,
};
pub use supervision::Supervisor;
