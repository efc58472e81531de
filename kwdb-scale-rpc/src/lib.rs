//! A client of KWDB's admin RPC for kwdb-scale. It performs the actions of the command line directly, and
//! some that the command line lacks.
//!
//! [`AdminRpc`] is a plain gRPC client of the service `kwbase.server.serverpb.Admin` on a node's RPC port
//! (26257, shared with SQL unless `--sql-addr` is set). It
//!
//! * implements [`DecommissionControl`](kwdb_scale_core::ports::DecommissionControl): it decommissions and
//!   recommissions nodes, and reads their *status*, the only read-only and authoritative count of the
//!   replicas left on a node. It also reads how far followers have caught up, from the status service on the
//!   same port;
//! * drains and stops nodes with [`AdminRpc::drain`] and [`AdminRpc::shutdown`], which [`RpcStop`] adds to
//!   another [`NodeLifecycle`](kwdb_scale_core::ports::NodeLifecycle);
//! * reports whether a node accepts clients: [`AdminRpc::ready`];
//! * backs [`Prefer`], which uses the RPC if it is available and commands on hosts otherwise, and reports its
//!   choice and the reason;
//! * makes a node process a range immediately instead of waiting for its scanner:
//!   [`AdminRpc::enqueue_range`].
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use kwdb_scale_core::ports::{DecommissionControl, Gateway, PortError};
//! use kwdb_scale_core::topology::{Address, NodeId};
//! use kwdb_scale_rpc::{AdminRpc, Readiness, Secure};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), PortError> {
//!     let rpc = AdminRpc::builder().security(Secure::certs_dir("/etc/kaiwudb/certs", "root")).build()?;
//!     let address = Address::new("10.0.0.1:26257");
//!     let deadline = Duration::from_secs(20);
//!     if rpc.ready(&address, deadline).await? != Readiness::Ready {
//!         println!("{address} takes no clients");
//!     }
//!     let via = Gateway { node: NodeId(1), sql_address: address.clone(), address, host: None };
//!     for status in rpc.status(&via, &[NodeId(4)], deadline).await?.unwrap_or_default() {
//!         println!("{}: {} replicas left, leaving: {}", status.node, status.replicas, status.decommissioning);
//!     }
//!     Ok(())
//! }
//! ```
//!
//! # Calls
//!
//! * Each node has one HTTP/2 channel, opened on first use, kept alive with pings, and shared by any number
//!   of concurrent calls. A new channel is tested with a no-op call, which detects a wrong address,
//!   certificate or node before any real request.
//! * A call goes only to the given node. The caller (the executor) chooses that node, and decides whether to
//!   try another.
//! * Every call has a deadline, which is sent to the server so that it also gives up. If the server is too
//!   busy, short calls are retried within the deadline. There is no global state. A Tokio runtime with I/O
//!   and time enabled is required.
//! * A status request verifies every id before nodes are decommissioned, because on an unknown id the server
//!   would leave the preceding nodes marked. An empty list is never sent, because the server would apply the
//!   request to itself.
//!
//! # Security
//!
//! * [`Secure`] requires TLS 1.2 or later (KWDB uses 1.2). It verifies the node's certificate against the
//!   given CA, and its name against the address or [`Secure::server_name`]. The service accepts only the
//!   client certificate of `root` or `node`.
//! * The feature `ring` or `aws-lc-rs` selects the provider. The process-wide default is neither used nor set.
//!
//! # Errors
//!
//! Each error is one line with the address, the reason and the remedy. Its source holds the server's response
//! as [`ServerSaid`].
//!
//! | kind | cause |
//! |---|---|
//! | `Unreachable` | connection refused, no route, unknown name, or no response to the TCP connection attempt |
//! | `Deadline` | the node connects but does not respond, the deadline expired, the server is too busy, or ranges have no quorum |
//! | `ConnectionLost` | the connection closed during a call |
//! | `Tls` | wrong CA, wrong name; plaintext to a secure node, TLS to an insecure one |
//! | `Authentication` | the client certificate was rejected or missing |
//! | `Denied` | the client certificate belongs to a user other than root or node |
//! | `NotInitialised` | the node is waiting for `init`, or has not joined |
//! | `ShuttingDown` | the node is draining or shutting down |
//! | `UnknownNode` | an id that is not in the liveness table |
//! | `SingleReplica`, `Upgrading`, `Licence` | the cluster does not allow this membership change |
//! | `Unsupported` | the release lacks the method |
//! | `Malformed` | the response does not come from an RPC port, or is invalid |
//! | `NotFound`, `Config` | an unreadable file or an invalid configuration, detected before connecting |
//! | `Other` | any other server failure; the message includes the server's text |

#![deny(clippy::match_bool)]

mod client;
mod config;
mod connection;
mod drain;
mod enqueue;
mod error;
#[doc(hidden)]
pub mod messages;
mod prefer;
mod raft;
mod stop;

pub use client::AdminRpc;
pub use config::AdminRpcBuilder;
pub use drain::DrainProgress;
pub use enqueue::{EnqueueError, EnqueueErrorKind, EnqueueEvent, EnqueueRange, Enqueued};
pub use error::ServerSaid;
pub use kwdb_scale_core::ports::Readiness;
pub use kwdb_scale_tls::{Secure, Security};
pub use prefer::{Chosen, Prefer};
pub use stop::RpcStop;
