//! How much time a comparison gets, and which nodes it may risk.

use jiff::SignedDuration;

/// The occasion of a comparison, which limits its time.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[doc(hidden)]
pub enum Effort {
    /// A person has asked for all ranges.
    Full,
    /// A change waits for the result.
    Usual,
    /// Replicas are moving already, and their supervision waits.
    Urgent,
    /// A repair is being planned.
    BeforeRepair,
}

impl Effort {
    /// Returns `true` if no node is counted that a quorum needs. Before a repair, that gains nothing: a damaged
    /// node would crash on its first copy instead, which comes after the mark.
    pub(crate) fn spares_quorum(self) -> bool {
        self != Self::BeforeRepair
    }

    /// Returns the time for counting each range once. `None` is without a limit.
    pub(crate) fn time_to_count(self) -> Option<SignedDuration> {
        match self {
            Self::Full => None,
            Self::Usual => Some(SignedDuration::from_secs(10)),
            Self::Urgent | Self::BeforeRepair => Some(SignedDuration::from_secs(2)),
        }
    }

    /// Returns the further time for confirming or refuting the differences.
    pub(crate) fn time_to_settle(self) -> SignedDuration {
        match self {
            Self::Full | Self::Usual => SignedDuration::from_mins(2),
            Self::Urgent | Self::BeforeRepair => SignedDuration::from_secs(20),
        }
    }
}
