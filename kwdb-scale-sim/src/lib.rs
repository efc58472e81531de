//! A simulated KWDB for tests: one deterministic model of a cluster that can be used in three ways.
//!
//! * **In memory**, on a virtual clock: a test runs a whole scale-in in milliseconds ([`memory`]).
//! * **On network ports inside a test**, for PostgreSQL clients and gRPC clients of the admin service
//!   ([`process::Listeners`]).
//! * **As processes**, with the `kwbase` command line, signals, files and TLS ([`lab`]). A lab can also run a
//!   real `kwbase`, so one test suite covers both.
//!
//! The simulator acts as KWDB V3.4.0, or as an older release: it gives the same rows, the same messages on the
//! same streams, and the same exit codes. It stores no data and has no SQL engine. An unknown statement fails
//! with an error that names it.
//!
//! # A cluster for a test
//!
//! This example runs three nodes on real loopback ports, at twenty times real time:
//!
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
//! use std::sync::{Arc, Mutex};
//! use std::time::Duration;
//! use kwdb_scale_sim::model::{Cluster, Config, NodeStart};
//! use kwdb_scale_sim::process::{Listeners, Pace, free_addresses};
//!
//! let addresses = free_addresses(3)?;
//! let mut cluster = Cluster::new(Config::default());
//! for address in &addresses {
//!     cluster.start_node(NodeStart::new(address.clone(), addresses.clone()))?;
//! }
//! cluster.advance(Duration::from_secs(2));
//! cluster.init(&addresses[0])?;
//! cluster.advance(Duration::from_secs(60));
//!
//! let cluster = Arc::new(Mutex::new(cluster));
//! let mut listeners = Listeners::new(Arc::clone(&cluster), Pace::Times(20.0));
//! for address in &addresses {
//!     listeners.open(address).await?;
//! }
//! // The program under test is given `addresses` … and then a node dies:
//! cluster.lock().unwrap().kill_node(&addresses[2]);
//! # Ok(()) })
//! # }
//! ```
//!
//! # Real processes
//!
//! Each simulated node is a new process of the calling executable, so `main` must begin with
//! [`process::hook`]. Under `cargo test` this requires a target with `harness = false`.
//!
//! ```no_run
//! use kwdb_scale_sim::lab::{Lab, LabOptions};
//! use std::time::Duration;
//!
//! kwdb_scale_sim::process::hook();
//! let lab = Lab::up(LabOptions { nodes: 4, speed: 20.0, ..LabOptions::new("/tmp/lab") })?.scoped();
//! let host = format!("--host={}", lab.info().hosts[0].address);
//! println!("{}", lab.kwbase(&["node", "status", &host], Duration::from_secs(20))?);
//! lab.kill("n4")?;
//! # Ok::<(), kwdb_scale_sim::lab::LabError>(())
//! ```
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`model`] | the cluster as a value: nodes, ranges, allocator, liveness, zones, gossip, clock |
//! | [`cli`] | the `kwbase` command line over a model |
//! | [`memory`] | the ports of `kwdb-scale-core` over a model, and faults |
//! | [`process`] | hook, nodes as processes, and listeners inside a test |
//! | [`lab`] | simulated or real `kwbase` clusters in a directory, on loopback ports or on hosts with their own namespaces and sshd; Linux only |
//! | [`contract`] | test functions that check an implementation of a port against its requirements |
//! | [`standin`] | stand-ins for `deploy.sh`, `systemctl` and `kw-status` of an installed host |
//! | [`certs`] | CA, node and client certificates like those of `kwbase cert` |
//! | [`programs`] | writes executables that a test can run immediately |
//!
//! Only [`model`], [`cli`], [`memory`] and [`contract`] exist without the default feature `lab`. The feature `sim` of
//! `kwdb-scale` leaves it off.

// The model has a few items that only the servers use.
#![cfg_attr(not(feature = "lab"), allow(dead_code, unreachable_pub, unused_imports))]

#[cfg(feature = "lab")]
pub mod certs;
pub mod cli;
pub mod contract;
#[cfg(feature = "lab")]
mod http;
#[cfg(all(feature = "lab", target_os = "linux"))]
pub mod lab;
mod loopback;
pub mod memory;
pub mod model;
#[cfg(feature = "lab")]
mod pgwire;
#[cfg(feature = "lab")]
pub mod process;
#[cfg(feature = "lab")]
pub mod programs;
#[cfg(feature = "lab")]
pub mod standin;
