//! Saturating arithmetic on timestamps.

use jiff::{SignedDuration, Timestamp};

/// Returns `at + by`, or `Timestamp::MAX` on overflow.
pub(crate) fn later(at: Timestamp, by: SignedDuration) -> Timestamp {
    at.checked_add(by).unwrap_or(Timestamp::MAX)
}
