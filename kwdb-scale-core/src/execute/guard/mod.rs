//! Protects the quorum of ranges that drop replicas because a mark has lowered the number of members.
//!
//! KWDB removes only replicas that it considers live (`RemoveTarget`, allocator.go). So if a remaining member
//! is down or draining while a range shrinks, the range keeps that member's replica, and drops live ones.
//! Ranges that keep their number of replicas need no protection, because KWDB swaps those one for one.
//!
//! **The invariant:** whenever a remaining member is in trouble while ranges may drop replicas, each leaving
//! node of the step that is marked and may be live is recommissioned. That needs only a roll call, from as
//! few as one member. Only the first count of the ranges may come before it, for at most 2 s, because it
//! often shows that no range shrinks. A member that was already dead in the plan is not in trouble, and only
//! the nodes of `Ledger::revocable_marks` are recommissioned.
//!
//! `machine/exit.rs` keeps a run from leaving the guard behind. **The marks of others are the exception:** a
//! node that a person marks in the phase `Over` begins no new count, and if a person recommissions one node
//! of a batch, the run stops.
//!
//! ```text
//!  Marking ──► Counting ──► Dropping ◄──► Proving ──► Over
//!               ▲    │         │             │
//!               │    ▼         ▼             ▼
//!               │    a member is in trouble: recommission
//!               │    │
//!    mark again │    ▼
//!               Recommissioned ──► after the third recommission, the operation stops
//! ```
//!
//! | phase | ends when |
//! |---|---|
//! | `Marking` | its step does: the members see the mark, or a recommission is due |
//! | `Counting` | the ranges are counted. `Dropping` follows if some have surplus replicas, and otherwise `Proving` |
//! | `Dropping` | no range has surplus replicas |
//! | `Proving` | each member has renewed its liveness, the marks lower no zone's replicas, or a member is lost and no leaving node can return. No range drops replicas now, so the only trouble is a member that is down and has not renewed |
//! | `Recommissioned` | the nodes are marked again. After a recommission of the guard, the members must first stay healthy for `act_deadline`, unless all marks have reappeared |
//! | `Over` | its step does |
//!
//! A recommission takes `Dropping` and `Proving` back to `Counting`, which becomes `Recommissioned` when the
//! journal shows it. An operation that has recommissioned its nodes for a pause resumes in `Recommissioned`.
//! The third recommission stops the operation only once the witnesses see the marks cleared: while one
//! remains, the guard is still needed.
//!
//! | file | decides |
//! |---|---|
//! | `phase.rs` | the transitions within a step, in [`Phase::advance`], and the phase of a new or resumed step, in [`Phase::from_ledger`] |
//! | `sighting.rs` | which members are in trouble, and which leaving nodes can return |
//! | `exposure.rs` | which marks may need the guard, by the journal alone |
//! | `recovery.rs` | when a recommissioned node is marked again |
//!
//! This folder has the rules, and neither polls nor acts. `steps/marks/guarding.rs` passes it the facts of
//! each poll, and turns its responses into requests, actions and messages. `io/watch.rs` takes roll calls
//! beside a slow call.

mod exposure;
mod phase;
mod recovery;
mod sighting;
#[cfg(test)]
mod tests;

pub(super) use phase::{Input, Phase, Response};
pub(super) use recovery::{Health, Marks, Recovery};
pub(super) use sighting::{Sighting, Timing, Trouble, find_troubles, may_be_live};
