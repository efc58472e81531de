//! The state of an operation as one value.

use kwdb_scale_core::execute::{Cancel, End, Ledger, StopReason};
use serde::{Deserialize, Serialize};

/// The state of an operation, whether it runs, rests or has ended.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum State {
    /// It runs, in this process or in another one.
    Running,
    /// Its process has exited or was killed. If it was being undone or paused, a resume completes that.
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

impl State {
    /// Returns `true` if it can neither be resumed nor undone any more.
    pub fn has_ended(self) -> bool {
        matches!(self, Self::Done | Self::Undone | Self::Refused | Self::Yielded)
    }

    /// Returns the state of an operation that does not run.
    pub(crate) fn at_rest(ledger: &Ledger) -> Self {
        match &ledger.ended {
            None | Some(End::Stopped(_)) if ledger.is_suspended() => Self::Paused,
            None if ledger.cancel == Some(Cancel::Leave) => Self::LeftMoving,
            None => Self::Interrupted,
            Some(End::Done(_)) => Self::Done,
            Some(End::Undone(_)) => Self::Undone,
            Some(End::Stopped(stopped)) => match stopped.reason {
                StopReason::Cancelled => Self::LeftMoving,
                StopReason::Shutdown => Self::Interrupted,
                StopReason::Refused => Self::Refused,
                StopReason::Yielded => Self::Yielded,
                reason => Self::Stopped(reason),
            },
        }
    }
}
