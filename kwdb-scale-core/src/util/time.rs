//! Saturating arithmetic on timestamps.

use jiff::{SignedDuration, Timestamp};

pub(crate) fn later(at: Timestamp, by: SignedDuration) -> Timestamp {
    at.checked_add(by).unwrap_or(Timestamp::MAX)
}
