//! Observes a KWDB cluster, checks that a membership change is safe, and carries it out.
//!
//! KWDB is a distributed multi-model database. Its manual describes adding and removing nodes as a series of
//! shell steps, which can hang indefinitely, report success after a failure, and destroy data if misread.
//! This crate models the cluster, checks and plans a change, and executes the plan through [`ports`]. All
//! its I/O goes through those, also that of its scripts for hosts, and it does not depend on an async runtime.
//!
//! **A service should use the crate `kwdb-scale`**, which adds configuration, history and tasks, and accepts
//! ports of your own. The rules between operations are there too: who may start, what a repair displaces, and
//! when an undo is refused.
//!
//! To wire the
//! [`Ports`] yourself, follow the example `from_parts` in the repository:
//!
//! | crate | type | use in [`Ports`] |
//! |---|---|---|
//! | `kwdb-scale-sql` | `SqlSource` | `facts`, `settings` |
//! | `kwdb-scale-ssh` | `SshTransport` | the transport of a [`Kwbase`](kwbase::Kwbase), which is `control`, `lifecycle` and `certificates` |
//! | `kwdb-scale-local` | `LocalTransport` | the same, for nodes on this machine |
//! | `kwdb-scale-local` | `FileJournal`, `FileLock`, `SystemClock` | `journal`, `lock`, `clock` |
//! | `kwdb-scale-rpc` | `AdminRpc` | `queue`, and a `control` that needs no shell |
//! | `kwdb-scale-tls` | `Secure` | the credentials for SQL and the RPC |
//! | `kwdb-scale-sim` | `World` | all of them, in tests. Its module `contract` tests a port of your own |
//!
//! The checks that compare a configuration with the cluster, or that read the journals of other operations,
//! then run without those inputs, and find nothing. Fill in [`Details`](assess::details::Details) yourself if you
//! need them.
//!
//! [`Ports`]: ports::Ports
//!
//! # Overview
//!
//! ```text
//! observe ──► assess ──► plan ──► forecast ──► apply ──► verify
//! (ports)     (pure)     (pure)   (pure)       (ports)   (ports)
//! ```
//!
//! ```
//! use kwdb_scale_core::execute::{End, Operation, Ports, observe_details};
//! use kwdb_scale_core::plan::plan_with;
//! use kwdb_scale_core::policy::Policy;
//! use kwdb_scale_core::request::{Goal, Inventory, NodeRef, Options, Request};
//! use kwdb_scale_core::topology::NodeId;
//!
//! /// Decommissions node 4, stops it, and verifies that the remaining nodes are healthy.
//! async fn remove_node_4(ports: Ports, inventory: Inventory) -> Result<(), Box<dyn std::error::Error>> {
//!     let request = Request {
//!         operation: Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(4))] },
//!         inventory,
//!         options: Options::default(),
//!     };
//!     let observation = ports.observe(&request).await?;
//!     let details = observe_details(&*ports.facts, &observation).await;
//!     let plan = plan_with(&observation, &details, &request, &Policy::default())?; // or a refusal with reasons and cures
//!     println!("{plan}");
//!     match Operation::begin(plan, ports).await?.run().await {
//!         End::Done(proof) => proof.iter().for_each(|line| println!("{line}")),
//!         End::Stopped(stopped) => println!("{}: {:?}", stopped.message, stopped.next),
//!         End::Undone(_) => {}
//!     }
//!     Ok(())
//! }
//! ```
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`topology`], [`fact`] | identities, addresses and releases; values that are known or explicitly unknown |
//! | [`request`], [`policy`] | the requested change; thresholds and timeouts |
//! | [`rows`], [`statement`] | the fixed set of queries, the typed rows that they return, and their SQL |
//! | [`host_facts`], [`start_command`] | the result of inspecting a host; the flags with which a node was started |
//! | [`observation`] | the state of a cluster, the health of its ranges, and what is wrong with a node |
//! | [`comparison`] | the replicas of time-series ranges that lack rows |
//! | [`assess`] | the checks, which produce findings with a severity, evidence and a remedy |
//! | [`safety`] | answers, with evidence, to whether a node may be stopped or its disks may be wiped |
//! | [`mod@plan`], [`forecast`] | the planner and its independent checker; the bytes, duration and disk usage of a plan |
//! | [`journal`], [`stored`] | the records of an operation and the state derived from them; the stored forms that differ from today's types |
//! | [`ports`] | the I/O traits that other crates implement |
//! | [`observe`] | reading the cluster, its hosts and its row counts through the ports |
//! | [`execute`] | the pure state machine and its driver |
//! | [`kwbase`], [`deploy`] | the `kwbase` command line and KWDB's `deploy.sh`, as implementations of the ports |
//! | [`owner`], [`certs`] | the unit or container that manages a node's process; the certificates of a joining host |
//! | [`hook`], [`warning`], [`secret`], [`words`], [`util`] | small types and tools that all stages share |
//!
//! Modules import only from lower layers: [`execute`] → [`observe`] → [`mod@plan`] → [`assess`] → [`observation`] →
//! [`topology`]. The modules that run commands on hosts ([`kwbase`], [`deploy`], [`certs`], [`owner`]) build
//! on [`ports`], and no other module imports them.
//!
//! # Features
//!
//! | feature | adds |
//! |---|---|
//! | `mock` | `mockall` mocks of every port, and of [`CertificateIssuer`](certs::CertificateIssuer) |
//!
//! A mock panics on any call without an expectation, even if the trait has a default for that method. For
//! example, a mock of [`HostTransport`](ports::HostTransport) must expect
//! [`connect`](ports::HostTransport::connect) before it runs a command.

#![deny(clippy::match_bool)]
#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod assess;
pub mod comparison;
pub mod execute;
pub mod fact;
pub mod forecast;
pub mod hook;
pub mod host_facts;
mod hosts;
pub mod journal;
pub mod observation;
pub mod observe;
pub mod plan;
pub mod policy;
pub mod ports;
pub mod request;
pub mod rows;
pub mod secret;
pub mod start_command;
pub mod statement;
pub mod stored;
#[cfg(test)]
mod testing;
pub mod topology;
pub mod util;
pub mod warning;
pub mod words;

pub use assess::safety;
pub use hosts::{certs, deploy, kwbase, owner};

/// The date and time crate used by this API ([`ports::Clock`], [`rows`]). Implement ports with this version.
pub use jiff;
