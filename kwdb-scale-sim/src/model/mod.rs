//! A deterministic model of a KWDB cluster.
//!
//! A [`Cluster`] is a plain value with a virtual clock. It never sleeps, waits or reads the system time.
//! [`Cluster::advance_to`] computes everything that happens up to a point in time, and the result does not
//! depend on the size of the steps. The same seed and the same calls give the same rows, byte for byte.
//!
//! ```
//! use kwdb_scale_sim::model::{Cluster, Config, NodeStart};
//! use kwdb_scale_core::{rows::{Query, Rows}, topology::Address};
//! use std::time::Duration;
//!
//! let mut cluster = Cluster::new(Config::default());
//! let seeds: Vec<Address> = (1..=3).map(|n| Address::new(format!("127.0.0.1:2625{n}"))).collect();
//! for seed in &seeds {
//!     cluster.start_node(NodeStart::new(seed.clone(), seeds.clone()))?;
//! }
//! cluster.advance(Duration::from_secs(2));
//! cluster.init(&seeds[0])?;
//! cluster.advance(Duration::from_secs(60));
//! let answer = cluster.rows(&seeds[0], &Query::Liveness)?;
//! let Rows::Liveness(rows) = answer.rows else { unreachable!() };
//! assert_eq!(rows.len(), 3);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | what | calls |
//! |---|---|
//! | time | [`now`](Cluster::now), [`advance_to`](Cluster::advance_to), [`advance`](Cluster::advance) |
//! | processes | [`start_node`](Cluster::start_node), [`process`](Cluster::process), [`kill_node`](Cluster::kill_node), [`stop_node`](Cluster::stop_node) (SIGTERM), [`freeze_node`](Cluster::freeze_node), [`wipe_store`](Cluster::wipe_store) |
//! | network | [`cut`](Cluster::cut), [`heal`](Cluster::heal) |
//! | admin service | [`init`](Cluster::init), [`decommission`](Cluster::decommission), [`recommission`](Cluster::recommission), [`decommission_status`](Cluster::decommission_status), [`drain`](Cluster::drain), [`shutdown`](Cluster::shutdown), [`enqueue_range`](Cluster::enqueue_range) |
//! | SQL | [`rows`](Cluster::rows), [`create_table`](Cluster::create_table), [`split`](Cluster::split), [`configure_zone`](Cluster::configure_zone), [`set_setting`](Cluster::set_setting), [`add_job`](Cluster::add_job) |
//! | HTTP | [`health`](Cluster::health) |
//!
//! The model follows the observed behaviour and the source of KWDB V3.2.1 to V3.4.0. It covers replication factors, the
//! allocator's order of actions, the scanner's pace, gossip delays, status rows that are never deleted, the
//! lag of a restarted node, and a decommission that hangs silently when no store can take a replica. On
//! request, [time-series copies arrive short](Config::short_copy_chance). It does not model
//! data, transactions, load or clock skew.

mod allocator;
mod cluster;
mod config;
mod configure;
mod enqueue;
mod flags;
mod gate;
mod hold;
mod idle;
mod lifecycle;
mod links;
mod load;
mod membership;
mod network;
mod pool;
mod raft;
mod range_log;
mod relocation;
mod replicas;
mod rewrites;
mod row_counts;
mod rows;
mod scanner;
mod schema;
mod series;
mod settings;
mod short_copies;
mod state;
mod streams;
mod time;
mod types;
mod zones;

use std::sync::{Arc, Mutex};

pub use cluster::Cluster;
#[cfg(target_os = "linux")]
pub(crate) use cluster::uuid;
pub use config::{Config, Load, Security, Timings};
pub use enqueue::{Enqueue, EnqueueRun};
pub use hold::Gate;
pub(crate) use hold::Hold;
pub use membership::MembershipStatus;
pub use network::Link;
pub(crate) use relocation::Relocation;
pub use rewrites::RewriteStatement;
pub(crate) use settings::parse_duration;
pub(crate) use types::MarkChange;
pub use types::{
    Health, NodeStart, Phase, ProcessView, QueryError, RpcError, SqlRefusal, StartError, StartReply,
    TableSpec, ZoneTarget,
};

/// A cluster shared between its in-memory ports, listeners and processes.
pub type Shared = Arc<Mutex<Cluster>>;
