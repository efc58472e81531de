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
//! **Read the [`guide`] next.** It covers review, warnings, errors, restarts, several replicas, secrets in memory, orchestrators and
//! testing.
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
pub mod controller;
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

#[doc = include_str!("../GUIDE.md")]
pub mod guide {}

pub use kwdb_scale_core as core;
/// Simulated clusters in memory, on a virtual clock. Start with [`World`](sim::World).
///
/// The crate `kwdb-scale-sim` also has the model behind it, labs of real processes, and contract tests for ports.
#[cfg(feature = "sim")]
pub mod sim {
    pub use kwdb_scale_sim::memory::*;
    pub use kwdb_scale_sim::model::{Config, Link, Security, TableSpec};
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
