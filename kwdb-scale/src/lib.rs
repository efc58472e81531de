//! Adds, removes and replaces nodes of [KWDB](https://github.com/KWDB/KWDB) clusters from a Rust service, without losing data or quorum.
//!
//! ```no_run
//! use kwdb_scale::{Change, Cluster};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let cluster = Cluster::open("cluster.toml").await?;
//!     let plan = cluster.plan(Change::add(["n5"])).await?;          // Err: a refusal, with reasons and cures
//!     println!("{plan}");
//!     let operation = cluster.start(plan).await?;                   // runs as a task
//!     println!("{}", operation.wait().await?);
//!     Ok(())
//! }
//! ```
//!
//! The crate is not on crates.io. With a clone of the repository beside your project:
//!
//! ```toml
//! [dependencies]
//! kwdb-scale = { path = "../kwdb-scale/kwdb-scale" }
//! tokio = { version = "1", features = ["full"] }
//! ```
//!
//! It runs on Linux with a tokio runtime, and manages hosts that run Linux. Other Unix systems are untested, and Windows is not supported.
//!
//! Import [`Plan`] and [`Operation`] from this crate. They wrap the types of the same names in [`core`]. This crate's [`StoreSpec`] is the
//! shared store in PostgreSQL; a node's data directory in a [`HostSpec`] is a [`core::kwbase::StoreSpec`].
//!
//! # Overview
//!
//! 1. [`Cluster::open`] reads a `cluster.toml`, and [`Cluster::builder`] takes the same [`ClusterSpec`] from code. Neither connects.
//! 2. [`Cluster::plan`] observes the cluster and its hosts, and checks the [`Change`]. It returns a [`Plan`] to review, or an [`Error`]
//!    with all reasons for the refusal and their remedies ([`Error::cures`]). [`Cluster::review`] also returns the findings,
//!    the forecast and what must happen first.
//! 3. [`Cluster::start`] runs the plan as a task and returns an [`Operation`]. Use this handle to read the progress and events, to `stop`
//!    or `undo` the operation, and to `wait` for the [`Proof`].
//! 4. Every action is recorded before it runs. When your service starts, [`Cluster::unfinished`] lists the interrupted operations.
//!    [`Unfinished::cures`] and [`History::outlook`] list what can be done with each.
//!
//! At most one operation runs on a cluster at a time. Any process on the machine can find it with [`Cluster::running`] and follow it with
//! [`Cluster::follow`]. [`Cluster::history`] lists past operations with their initiator, start time, duration and outcome.
//!
//! The methods of [`Change`] control the handling of a removed node's data on a host that rejoins, the source of
//! certificates, and the pace at which replicas move. A plan that clears data starts only after a person [approves](Plan::approve) it.
//!
//! # In a long-running service
//!
//! * [`Hooks`] run when a node has joined, before it is stopped, and after it is removed. Use them to update a load balancer.
//! * [`Change::members`] plans whatever is needed to reach a list of hosts, so a reconcile loop can call it repeatedly.
//! * [`Cluster::status`] returns the nodes, the health of the ranges and the operations. It is `Serialize`. Alert when
//!   [`Status::last_progress`] is long ago.
//! * Ask [`Cluster::ok_to_stop`] before you restart a node, and [`Cluster::safe_to_wipe`] before you reuse its disks.
//! * Call [`Cluster::shutdown`] before the process exits, and resume what is [`Why::Interrupted`] at the next start.
//!
//! The example `reconcile` in the repository puts these together.
//!
//! # Several replicas
//!
//! By default, the journals and the lock are files of one machine. Give every replica the same store, through
//! [`ClusterBuilder::store`] or a `[store]` table in `cluster.toml`:
//!
//! ```no_run
//! use kwdb_scale::{ClusterBuilder, Error, PostgresStore, Why};
//!
//! # async fn example(password: kwdb_scale::core::secret::Secret) -> Result<(), Box<dyn std::error::Error>> {
//! let store = PostgresStore::builder("north", "db.example.com:5432").password(password).build()?;
//! let cluster = ClusterBuilder::read("cluster.toml")?.store(store).build().await?;
//! // In each round of your loop, take over from a replica that has died:
//! if let Some(left) = cluster.unfinished().await?.into_iter().find(|left| left.why() == Why::Interrupted) {
//!     match left.resume().await {
//!         Ok(_) | Err(Error::Busy(_)) => {}
//!         Err(error) => eprintln!("{error}"),
//!     }
//! }
//! # Ok(()) }
//! ```
//!
//! If two replicas start or resume at once, one gets [`Error::Busy`]. [`Cluster::status`], [`Cluster::progress`],
//! [`Cluster::follow`] and [`Cluster::suspend_running`] work on every replica; only [`Cluster::running`] stays local.
//! While the store is down, a cluster built with [`ClusterBuilder::journals_in`] can still remove dead nodes.
//! `docs/shared-store.md` in the repository covers outages and trust. To use another database, implement
//! [`SharedStore`](core::ports::SharedStore).
//!
//! # Customization
//!
//! | to supply | use |
//! |---|---|
//! | credentials in memory | [`ClusterBuilder::credentials`] |
//! | another way than SSH to run shell scripts on hosts | [`ClusterBuilder::transport`] |
//! | an agent or Kubernetes that starts and stops nodes | a [`NodeLifecycle`](core::ports::NodeLifecycle) in [`ClusterBuilder::ports`], as in the example `agent` |
//! | a database for journals | [`ClusterBuilder::journals`] |
//! | another lock, or an audit log around any port | [`ClusterBuilder::ports`] |
//! | a custom rule | [`ClusterBuilder::check`], [`ClusterBuilder::check_async`], [`ClusterBuilder::refuse`] |
//!
//! The ports are the traits in [`core::ports`]. A wrapper around a `NodeLifecycle` should implement
//! [`wrapped`](core::ports::NodeLifecycle::wrapped), which forwards all provided methods.
//!
//! # Tracing
//!
//! An operation runs in a [`tracing`] span named `operation`, which is a child of the span that started it. Each of its steps has a span
//! named `step`. The start and the end are logged at INFO; progress, queries and the names of commands at DEBUG.
//!
//! # Testing your service
//!
//! With the `sim` feature, `Cluster::simulated` creates an in-memory cluster on a virtual clock. A whole scale-in takes milliseconds and
//! needs no server. `World::kill` and `World::restart` act on nodes, and `Cluster::simulate_crash` on your service. The
//! clock waits for your hooks, and for up to 10 s for each call to a port of your own.
//!
//! To test several replicas, give each `ClusterBuilder::simulated` a handle of one `sim::MemStore`, which can be made to fail. Use a
//! single-threaded runtime, so that an operation runs only while your test awaits.
//!
//! ```toml
//! [dev-dependencies]
//! kwdb-scale = { path = "../kwdb-scale/kwdb-scale", features = ["sim"] }
//! ```
//!
//! The `mock` feature of `kwdb-scale-core` has `mockall` mocks of the ports. To test a port of your own, run the suites in
//! `kwdb_scale_sim::contract` against it.
//!
//! # Features
//!
//! | feature | default | enables |
//! |---|---|---|
//! | `ssh` | yes | access to hosts over SSH |
//! | `rpc` | yes | decommissioning, replica counts, draining and stopping over KWDB's admin RPC, which is faster than `kwbase` on hosts |
//! | `sim` | no | `Cluster::simulated`, and the simulated KWDB in the `sim` module |

#![deny(clippy::match_bool)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod access;
mod builder;
mod change;
mod cluster;
mod compat;
mod cure;
mod draft;
mod error;
mod history;
mod hooks;
mod identity;
mod journals;
#[cfg(test)]
mod mutation;
mod operation;
mod plan;
mod progress;
mod review;
mod safety;
mod spec;
mod status;
mod store;
mod text;

pub use kwdb_scale_core as core;
/// Simulated clusters in memory, on a virtual clock. Start with [`World`](sim::World).
///
/// The crate `kwdb-scale-sim` also has the model behind it, labs of real processes, and contract tests for ports.
#[cfg(feature = "sim")]
pub mod sim {
    pub use kwdb_scale_sim::memory::*;
    pub use kwdb_scale_sim::model::{Config, TableSpec};
}
/// Access to hosts over SSH. See [`ClusterBuilder::ssh`].
#[cfg(feature = "ssh")]
pub mod ssh {
    pub use kwdb_scale_ssh::{Agent, KeyFile, Login, SshConfig};
}
pub use kwdb_scale_sql::{PostgresStore, PostgresStoreBuilder, Secure};

pub use builder::ClusterBuilder;
pub use change::Change;
pub use cluster::Cluster;
pub use cure::Cure;
pub use draft::Draft;
pub use error::{Error, ErrorReason, Refusal};
pub use history::{Damaged, History, Obstacle, Outlook, Overlap, Past, PastStep, Resumption, Why};
pub use hooks::{HookResult, Hooks};
pub use kwdb_scale_core::assess::{Finding, Severity};
pub use kwdb_scale_core::execute::{End, Progress, StopReason};
pub use kwdb_scale_core::forecast::Forecast;
pub use kwdb_scale_core::hook::{Hook, HookNode};
pub use kwdb_scale_core::ports::async_trait;
pub use kwdb_scale_core::request::{
    Certificates, Finish, Install, NodeRef, OldData, Options, Pace, Rate, Redistribution, Streams,
};
pub use kwdb_scale_core::secret::Secret;
pub use kwdb_scale_core::topology::{Address, HostName, NodeClass, NodeId};
pub use kwdb_scale_core::warning::{Warning, WarningKind};
pub use kwdb_scale_core::words::in_words;
pub use operation::{
    Leftover, Operation, Proof, Recommission, Recommissioned, ResumeOptions, Stopped, Unfinished,
};
pub use plan::{Plan, Start};
pub use progress::{Event, EventFilter, Events, Snapshot};
pub use review::{Review, ReviewRequest};
pub use safety::{Answer, StopRequest, Untested};
pub use spec::{
    AccessSpec, CertificatesSpec, ClusterSpec, Control, HooksSpec, HostSpec, Method, OwnerKind, SpecError,
    SqlSpec, SshSpec, StoreSpec, Sudo, Transport,
};
pub use status::{NodeStatus, RangeStatus, Status, Unwatched};
