//! Adds, removes and replaces nodes of [KWDB](https://github.com/KWDB/KWDB) clusters from a Rust service, without losing a byte or a
//! quorum.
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
//! # How it goes
//!
//! 1. [`Cluster::open`] reads a `cluster.toml`; [`Cluster::builder`] takes the same [`ClusterSpec`] from code. Nothing is connected.
//! 2. [`Cluster::plan`] observes the cluster and its hosts, and checks the [`Change`]. It returns a [`Plan`] to look at, or an
//!    [`Error`] with every reason and what helps ([`Error::cures`]).
//! 3. [`Cluster::start`] carries the plan out as a task. The [`Operation`] is its handle: where it stands, its events, `stop`, `undo`,
//!    and `wait` for the [`Proof`].
//! 4. Every act is recorded before it is done. When your service starts, [`Cluster::unfinished`] lists what was cut off.
//!
//! At most one operation runs on a cluster. Every process of the machine can ask for it with [`Cluster::running`] and follow it with
//! [`Cluster::follow`]. [`Cluster::history`] tells who ran what, when, for how long, and how it ended.
//!
//! A [`Change`] has [options](Change::options): what to do with the data that a removed node left on a host that comes back, who makes
//! certificates, how fast replicas move. A plan that clears data begins only when a person [approves](Plan::approve) it.
//!
//! # Your own parts
//!
//! | you have | give it to |
//! |---|---|
//! | credentials in memory | [`ClusterBuilder::credentials`] |
//! | an agent on the hosts, or Kubernetes | [`ClusterBuilder::transport`] |
//! | a database for journals | [`ClusterBuilder::journals`] |
//! | a lock for several machines, an audit log before any port | [`ClusterBuilder::ports`] |
//! | a rule of your own | [`ClusterBuilder::check`], [`ClusterBuilder::refuse`] |
//!
//! The ports are traits of [`core::ports`].
//!
//! # Tests of your service
//!
//! With the feature `sim`, `Cluster::simulated` is a cluster in memory on a virtual clock: a whole scale-in takes milliseconds and
//! needs no server.
//!
//! ```toml
//! [dev-dependencies]
//! kwdb-scale = { version = "0.1", features = ["sim"] }
//! ```
//!
//! # Features
//!
//! | feature | default | what |
//! |---|---|---|
//! | `ssh` | yes | hosts that are reached over SSH |
//! | `rpc` | yes | nodes are marked, counted, drained and stopped over KWDB's admin RPC, which is faster than `kwbase` on hosts |
//! | `sim` | no | `Cluster::simulated`, and all of the simulated KWDB in `sim` |

mod access;
mod aliases;
mod builder;
mod change;
mod cluster;
mod described;
mod draft;
mod error;
mod event;
mod forecast;
mod history;
mod live;
mod operation;
mod patience;
mod plan;
mod run;
mod spec;
mod text;
mod transport;

pub use kwdb_scale_core as core;
/// Simulated clusters in memory, on a virtual clock.
#[cfg(feature = "sim")]
pub mod sim {
    pub use kwdb_scale_sim::memory::*;
    pub use kwdb_scale_sim::model::Config;
}
pub use kwdb_scale_sql::Secure;

pub use builder::ClusterBuilder;
pub use change::Change;
pub use cluster::Cluster;
pub use draft::Draft;
pub use error::{Cure, Error, Refusal};
pub use event::{Event, Events, Snapshot};
pub use history::{Damaged, History, Overlap, Past, PastStep, Resumption, Why};
pub use kwdb_scale_core::forecast::Forecast;
pub use kwdb_scale_core::request::Streams;
pub use kwdb_scale_core::words::in_words;
pub use operation::{Operation, Proof, Stopped};
pub use plan::{Plan, Start};
pub use run::{Leftover, Unfinished};
pub use spec::{
    AccessSpec, CertificatesSpec, ClusterSpec, Control, HostSpec, Method, OwnerKind, SpecError, SqlSpec,
    SshSpec, Sudo, Transport,
};
