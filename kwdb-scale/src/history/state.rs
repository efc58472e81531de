//! The state of an operation as one value.

use kwdb_scale_core::execute::{End, StopReason};
use serde::{Deserialize, Serialize};

use super::{Past, Why};

/// The state of an operation, whether it runs, rests or has ended.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum State {
    /// It runs, in this process or in another one.
    Running,
    /// Its process has exited or was killed.
    Interrupted,
    /// It was [paused](crate::Operation::pause), and no data moves.
    Paused,
    /// A person has [stopped](crate::Operation::stop) it, and KWDB goes on moving data without the guard.
    LeftMoving,
    /// It has stopped by itself, and can be resumed or undone.
    Stopped(StopReason),
    /// It is complete and verified.
    Done,
    /// It was undone.
    Undone,
    /// The checks before its first step have refused it, so it has changed nothing.
    Refused,
    /// It has undone itself, because another operation has marked a node at the same time.
    Yielded,
}

impl Past {
    /// Returns its state.
    pub fn state(&self) -> State {
        match (self.why(), &self.ledger.ended) {
            (Some(Why::Running), _) => State::Running,
            (Some(Why::Interrupted), _) | (None, None) => State::Interrupted,
            (Some(Why::Suspended), _) => State::Paused,
            (Some(Why::Paused), _) => State::LeftMoving,
            (Some(Why::Stopped(reason)), _) => State::Stopped(reason),
            (None, Some(End::Done(_))) => State::Done,
            (None, Some(End::Undone(_))) => State::Undone,
            (None, Some(End::Stopped(stopped))) if stopped.reason == StopReason::Yielded => State::Yielded,
            (None, Some(End::Stopped(_))) => State::Refused,
        }
    }
}
