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
//! ```toml
//! [dependencies]
//! kwdb-scale = "0.1"
//! tokio = { version = "1", features = ["full"] }
//! ```
//!
//! # Overview
//!
//! 1. [`Cluster::open`] reads a `cluster.toml`, and [`Cluster::builder`] takes the same [`ClusterSpec`] from code. Neither connects.
//! 2. [`Cluster::plan`] observes the cluster and its hosts, and checks the [`Change`]. It returns a [`Plan`] to review, or an [`Error`]
//!    with all reasons for the refusal and their remedies ([`Error::cures`]).
//! 3. [`Cluster::start`] runs the plan as a task and returns an [`Operation`]. Use this handle to read the progress and events, to `stop`
//!    or `undo` the operation, and to `wait` for the [`Proof`].
//! 4. Every action is recorded before it runs. When your service starts, [`Cluster::unfinished`] lists the interrupted operations.
//!    [`Unfinished::cures`] and [`History::outlook`] list what can be done with each.
//!
//! At most one operation runs on a cluster at a time. Any process on the machine can find it with [`Cluster::running`] and follow it with
//! [`Cluster::follow`]. [`Cluster::history`] lists past operations with their initiator, start time, duration and outcome.
//!
//! The [options](Change::options) of a [`Change`] control the handling of a removed node's data on a host that rejoins, the source of
//! certificates, and the pace at which replicas move. A plan that clears data starts only after a person [approves](Plan::approve) it.
//!
//! # Customization
//!
//! | to supply | use |
//! |---|---|
//! | credentials in memory | [`ClusterBuilder::credentials`] |
//! | an agent on the hosts, or Kubernetes | [`ClusterBuilder::transport`] |
//! | a database for journals | [`ClusterBuilder::journals`] |
//! | a lock shared by several machines, or an audit log around any port | [`ClusterBuilder::ports`] |
//! | a custom rule | [`ClusterBuilder::check`], [`ClusterBuilder::refuse`] |
//!
//! The ports are the traits in [`core::ports`].
//!
//! # Testing your service
//!
//! With the `sim` feature, `Cluster::simulated` creates an in-memory cluster on a virtual clock. A whole scale-in takes milliseconds and
//! needs no server.
//!
//! ```toml
//! [dev-dependencies]
//! kwdb-scale = { version = "0.1", features = ["sim"] }
//! ```
//!
//! # Features
//!
//! | feature | default | enables |
//! |---|---|---|
//! | `ssh` | yes | access to hosts over SSH |
//! | `rpc` | yes | decommissioning, replica counts, draining and stopping over KWDB's admin RPC, which is faster than `kwbase` on hosts |
//! | `sim` | no | `Cluster::simulated`, and the simulated KWDB in the `sim` module |

mod access;
mod builder;
mod change;
mod cluster;
mod cure;
mod described;
mod draft;
mod error;
mod event;
mod forecast;
mod history;
mod legacy;
mod live;
mod operation;
mod outlook;
mod patience;
mod plan;
mod run;
mod spec;
mod suspend;
mod text;
mod transport;
mod trial;

pub use kwdb_scale_core as core;
/// Simulated clusters in memory, on a virtual clock.
#[cfg(feature = "sim")]
pub mod sim {
    pub use kwdb_scale_sim::memory::*;
    pub use kwdb_scale_sim::model::{Config, TableSpec};
}
pub use kwdb_scale_sql::Secure;

pub use builder::ClusterBuilder;
pub use change::Change;
pub use cluster::Cluster;
pub use cure::Cure;
pub use draft::Draft;
pub use error::{Error, Refusal};
pub use event::{Event, Events, Snapshot};
pub use history::{Damaged, History, Overlap, Past, PastStep, Resumption, Why};
pub use kwdb_scale_core::forecast::Forecast;
pub use kwdb_scale_core::request::{Install, Rate, Streams};
pub use kwdb_scale_core::words::in_words;
pub use operation::{Operation, Proof, Stopped};
pub use outlook::{Obstacle, Outlook};
pub use plan::{Plan, Start};
pub use run::{Leftover, Unfinished};
pub use spec::{
    AccessSpec, CertificatesSpec, ClusterSpec, Control, HostSpec, Method, OwnerKind, SpecError, SqlSpec,
    SshSpec, Sudo, Transport,
};
