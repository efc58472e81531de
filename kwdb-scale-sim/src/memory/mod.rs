//! Core's ports, implemented over a [`Cluster`](crate::model::Cluster) on a virtual clock. A whole scale-in
//! takes milliseconds.
//!
//! A [`World`] holds a cluster, its hosts and a script of scheduled faults. Its ports share one clock:
//! `sleep_until` advances the model's time and returns immediately, and every call advances it by about what
//! the real call takes. Drive a world from one task.
//!
//! On a tokio runtime, the clock stands still while an operation awaits a port of your own. It jumps to the
//! deadline of the call when that much time has really passed, or after 10 s if that is sooner.
//!
//! ```
//! use kwdb_scale_sim::memory::World;
//! use std::time::Duration;
//!
//! let world = World::started(4);
//! world.advance(Duration::from_secs(300));
//! let ports = world.ports();
//! world.at(world.now() + Duration::from_secs(20), |cluster| {
//!     cluster.kill_node(&"127.0.0.1:26258".into());
//! });
//! # drop(ports);
//! ```
//!
//! [`World::ports`] returns everything that an operation needs. For code built on a `HostTransport`,
//! [`World::transport`] runs `kwbase …` command lines through [`cli`](crate::cli) instead. [`Faulty`] wraps
//! any port and fails, delays, repeats or falsifies its calls.

mod certificates;
mod fault;
mod issuer;
mod ports;
mod record;
mod silence;
mod store;
mod transport;
mod world;

pub use certificates::SimCertificates;
pub use fault::{Call, Edit, Fault, Faulty, Which};
pub use ports::{SimClock, SimControl, SimFacts, SimLifecycle, SimSettings};
pub use record::{MemJournal, MemJournals, MemLock, MemNotes};
pub use store::MemStore;
pub use transport::SimTransport;
pub use world::{SimHost, World};
