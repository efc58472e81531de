//! Test suites that check an implementation of a port against its requirements, and panic if it breaks one.
//!
//! To test your implementation of a port of `kwdb-scale-core`, put it in the suite's fixture and call the
//! suite from a test. This library's own implementations pass the same suites, on the simulated cluster and
//! on a real KWDB.
//!
//! | port | suite | what it needs |
//! |---|---|---|
//! | `HostTransport` | [`transport_contract!`](crate::transport_contract) over [`transport`] and, on hosts with a POSIX shell, [`posix`] | a directory on a host |
//! | `FactSource` | [`fact_source`] | a healthy cluster of at least two nodes |
//! | `SettingsControl` | [`settings_control`] | the same |
//! | `DecommissionControl` | [`decommission_control`], [`decommission_control_single_replica`] | two nodes that may leave |
//! | `NodeLifecycle` | [`node_lifecycle`] | a member's host and a fresh one |
//! | `Journal` | [`journal`](fn@journal) | a new journal |
//! | `Journals` | [`journals`] | an empty store |
//! | `OperationLock` | [`operation_lock`] | two handles on one lock |
//! | `SharedStore` | [`shared_store`] | two handles on an empty store |
//! | `Clock` | [`clock`](fn@clock) | nothing |
//!
//! Suites wait on the fixture's clock, so waiting takes no real time with a virtual clock. Timeouts are
//! generous, and only a failing test reaches them.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! use kwdb_scale_sim::contract;
//! use kwdb_scale_sim::memory::{MemLock, World};
//!
//! let lock = MemLock::default();
//! contract::operation_lock(&lock, &lock.clone()).await;
//! contract::clock(&World::started(1).clock()).await;
//! # }
//! ```
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test suite fails by panicking"
)]

mod clock;
mod control;
mod facts;
mod lifecycle;
pub mod posix;
mod records;
mod settings;
mod store;
pub mod transport;
mod wait;

pub use clock::clock;
pub use control::{ControlFixture, decommission_control, decommission_control_single_replica};
pub use facts::{FactsFixture, KillNode, fact_source};
pub use lifecycle::{LifecycleFixture, node_lifecycle};
pub use records::{journal, journal_reopened, journals, operation_lock};
pub use settings::settings_control;
pub use store::{notes, shared_store};
pub use transport::TransportFixture;
pub use wait::WallClock;
