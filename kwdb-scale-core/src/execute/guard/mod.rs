//! Protects the quorum of ranges that drop replicas because a mark has lowered the number of members.
//!
//! KWDB removes only replicas that it considers live (`RemoveTarget`, allocator.go). So if a remaining member is down
//! or draining while a range shrinks, the range keeps that member's replica, and drops live ones. Ranges that keep their
//! number of replicas need no protection, because KWDB swaps those one for one.
//!
//! **The invariant:** whenever a remaining member is in trouble while ranges may drop replicas, each leaving node that is
//! marked and may be live is recommissioned. That needs only a roll call, from as few as one member. Only the
//! first count of the ranges may come before it, for at most 2 s, because it often shows that no range shrinks.
//!
//! ```text
//!  Marking
//!     │ the members see the mark, or one is in trouble
//!     ▼
//!  Counting ──► Dropping ◄──► Proving ──► Over       A count leads to Dropping if ranges have surplus replicas,
//!   ▲  │           │             │                   and otherwise to Proving. That ends with a heartbeat of
//!   │  └───────────┼─────────────┘                   each member.
//!   │              ▼ a member is in trouble: recommission
//!   └───────── Withdrawn ──► after the third recommission, the operation stops
//!    the cluster has recovered: mark again
//! ```
//!
//! `Marking` ends with its step. `Proving` also ends if the marks lower no zone's replicas, or if a member is lost and no
//! leaving node can return. A recommission resets the phase to `Counting`, and its record then leads to `Withdrawn`.
//!
//! | file | decides |
//! |---|---|
//! | `phase.rs` | the transitions within a step, in [`Phase::advance`], and the phase of a new or resumed step, in [`Phase::from_ledger`] |
//! | `sighting.rs` | which members are in trouble, and which leaving nodes can return |
//! | `recovery.rs` | when a recommissioned node is marked again |
//!
//! This folder has the rules, and knows nothing of steps or ports. `steps/support/guarding.rs` passes it the facts of each
//! poll, and turns its responses into requests, actions and messages. `io/watch.rs` takes roll calls beside a slow call.

mod phase;
mod recovery;
mod sighting;
#[cfg(test)]
mod tests;

pub(super) use phase::{Input, Phase, Response};
pub(super) use recovery::{Health, Marks, Recovery};
pub(super) use sighting::{Sighting, Timing, Trouble, find_troubles};
