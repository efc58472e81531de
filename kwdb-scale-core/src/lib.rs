//! What is true of a KWDB cluster, what is safe to change about its membership, and how to change it.
//!
//! KWDB is a distributed multi-model database. Its manual tells how to add and remove nodes as a page of shell steps
//! that hang for ever, report success on failure, and can destroy data when one is misread. This crate models the
//! cluster, checks a change before it is made, plans it, and carries the plan out through [`ports`] that others
//! implement (see `kwdb-scale-local`, `kwdb-scale-sql`, `kwdb-scale-rpc`, and `kwdb-scale-sim` for tests). It does no I/O of its own and
//! names no async runtime.
//!
//! # One way through
//!
//! ```text
//! observe ──► assess ──► plan ──► apply ──► verify
//! (ports)     (pure)     (pure)   (ports)   (ports)
//! ```
//!
//! ```
//! use kwdb_scale_core::execute::{End, Operation, Ports, observe_details};
//! use kwdb_scale_core::plan::plan_with;
//! use kwdb_scale_core::policy::Policy;
//! use kwdb_scale_core::request::{Goal, Inventory, NodeRef, Options, Request};
//! use kwdb_scale_core::topology::NodeId;
//!
//! /// Takes node 4 out of the cluster: everything is moved off it, it is stopped, and the rest is proven healthy.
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
//! # Map
//!
//! | module | what is in it |
//! |---|---|
//! | [`topology`] | identities, addresses, localities, start modes, the class of a node |
//! | [`rows`], [`statement`] | the closed set of questions, their SQL, and the typed rows of the answers |
//! | [`fact`], [`observation`], [`details`], [`health`] | facts made of rows, each known or visibly unknown |
//! | [`host_facts`] | what one look at a host tells |
//! | [`request`], [`policy`] | what the caller wants; thresholds and waits |
//! | [`mod@shrinking`] | ranges that give up replicas because nodes leave, which somebody has to watch |
//! | [`safety`] | two questions with evidence: may it be stopped, may its disks be wiped? |
//! | [`assess`] | the checks: findings with severity, evidence and cure |
//! | [`mod@plan`] | the planner, plans, their fingerprint, and a checker that trusts no planner |
//! | [`journal`] | the records of an operation, and what they amount to |
//! | [`execute`] | the pure machine and its driver |
//! | [`kwbase`] | the `kwbase` command line as an implementation of the ports |
//! | [`owner`] | what starts and stops a node's process: nobody, a unit, a container |
//! | [`deploy`] | KWDB's `deploy.sh` as an implementation of the ports |
//! | [`version`] | what each KWDB release can do |
//! | [`certificate`] | what an X.509 certificate says: issuer, names, expiry, fingerprint |
//! | [`certs`] | certificates for a host that joins: issued or carried over, and installed |
//! | [`canonical`], [`schema`] | the JSON forms: same value, same bytes; who may read what |
//! | [`ports`] | the traits that the outside implements |
//!
//! Modules import only modules that are lower: `execute` → [`mod@plan`] → [`assess`] → [`observation`] → [`topology`]. What runs on hosts
//! ([`kwbase`], [`deploy`], [`certs`], [`owner`]) rests on [`ports`], and no other module imports it.
//!
//! # Features
//!
//! | feature | adds |
//! |---|---|
//! | `mock` | `mockall` mocks of every port, and of [`CertificateIssuer`](certs::CertificateIssuer) |
//!
//! A mock panics for what it was not told to expect, also for methods that the trait has a body for: one of
//! [`HostTransport`](ports::HostTransport) is asked to [`connect`](ports::HostTransport::connect) before it runs anything.

pub mod assess;
pub mod canonical;
pub mod certificate;
pub mod details;
pub mod execute;
pub mod fact;
pub mod forecast;
mod gone;
pub mod health;
pub mod host_facts;
mod hosts;
pub mod journal;
pub mod observation;
pub mod plan;
pub mod policy;
mod port_error;
pub mod ports;
#[cfg(test)]
mod programs;
pub mod request;
pub mod rows;
pub mod schema;
pub mod secret;
pub mod shrinking;
pub mod start_command;
pub mod statement;
mod time;
pub mod topology;
pub mod version;
pub mod words;
mod zone;

pub use assess::safety;
pub use hosts::{certs, deploy, kwbase, owner};

/// The crate of the times in this API ([`ports::Clock`], [`rows`]): implement ports with this very version.
pub use jiff;
