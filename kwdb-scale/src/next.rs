//! The one thing that a service does after an error or a stop.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The action that an unattended service takes after an [error](crate::Error::next), after a
/// [stop](crate::Stopped::next), or for an [unfinished](crate::Unfinished::next) operation.
///
/// For an operation, it follows from the journals and the cluster. So it is the same after a restart, and in another
/// instance.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Next {
    /// Make the call again after this time. If it was a resume, list the unfinished operations again first. The cause
    /// may need a person, like a member that stays down, so alert if it lasts.
    RetryAfter(Duration),
    /// Resume the operation after this time, with [`Unfinished::resume`](crate::Unfinished::resume). The time grows
    /// with each stop in one step, and the sixth such stop calls a person.
    ResumeAfter(Duration),
    /// Make a new plan. The operation has ended, and has left nothing changed.
    PlanAgain,
    /// Do nothing. The operation has ended or runs elsewhere, or a person has stopped it.
    Leave,
    /// Call a person, and show them the message and its cures. Do not try again by yourself.
    CallPerson,
}
