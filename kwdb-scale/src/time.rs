//! Arithmetic on times that cannot fail.

use jiff::{Timestamp, TimestampArithmetic};

/// Adds a duration. A time that is out of range never comes.
pub(crate) fn later(time: Timestamp, by: impl Into<TimestampArithmetic>) -> Timestamp {
    time.checked_add(by).unwrap_or(Timestamp::MAX)
}
