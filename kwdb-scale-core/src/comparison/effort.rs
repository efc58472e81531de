//! How much time a comparison gets, and which nodes it may risk.

use jiff::SignedDuration;

use crate::request::{Request, SHORT_REPLICAS_RISK};
use crate::topology::RangeId;

/// The occasion of a comparison, which limits its time.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Effort {
    /// A person has asked for all ranges.
    Full,
    /// An action that cannot be undone waits for all ranges. A member that goes down ends the comparison.
    Proof,
    /// A sample that a proof follows. If the last proof has failed, its ranges get as long as they need.
    Preview,
    /// A change waits for a sample.
    Usual,
    /// A take-over is being planned, so replicas move without supervision.
    Urgent,
    /// A node is being emptied, and the guard waits for a sample of the replicas that have arrived.
    WhileEmptying,
    /// A step waits for replicas to spread. No guard waits, so the sample can keep up with those that have arrived.
    WhileSpreading,
    /// A stopped node must stay down, which leaves time for the work of the next proof.
    WhileDown,
    /// A repair is being planned.
    BeforeRepair,
}

impl Effort {
    /// Returns the effort with which a plan for `request` compares the rows.
    pub fn for_plan(request: &Request) -> Self {
        if request.operation.is_repair() {
            Self::BeforeRepair
        } else if request.takes_over() {
            Self::Urgent
        } else if request.accepts(SHORT_REPLICAS_RISK) {
            Self::Usual
        } else {
            Self::Preview
        }
    }

    /// Returns `true` if no node is counted that a quorum needs. Before a repair, that gains nothing: a damaged
    /// node would crash on its first copy instead, which comes after the mark.
    pub(crate) fn spares_quorum(self) -> bool {
        self != Self::BeforeRepair
    }

    pub(crate) fn counts_all(self) -> bool {
        self.time_to_count().is_none()
    }

    /// Returns `true` if an action rests on the result. It must then cover all ranges and all members, so it is
    /// no result once a member has gone down.
    pub(crate) fn is_proof(self) -> bool {
        self == Self::Proof
    }

    /// Returns `true` if the comparison interrupts a step, which goes on afterwards.
    pub(crate) fn is_midway(self) -> bool {
        self.is_during_moves() || self == Self::WhileDown
    }

    pub(crate) fn is_during_moves(self) -> bool {
        matches!(self, Self::WhileEmptying | Self::WhileSpreading)
    }

    /// Returns `true` if the result can refuse a change, but only a later proof can allow it.
    pub(crate) fn precedes_proof(self) -> bool {
        self == Self::Preview
    }

    /// Returns the ranges that are counted first, and without a time limit. `doubted` have refused a change, and
    /// counting them may refuse the next one without the hours of a proof.
    pub fn ranges_to_count_first(self, doubted: &[RangeId]) -> &[RangeId] {
        if self.precedes_proof() { doubted } else { &[] }
    }

    /// Returns `true` if every short replica is confirmed, and not only one for each node. That changes no
    /// verdict, but a person needs all the tables.
    pub(crate) fn confirms_every_replica(self) -> bool {
        self == Self::Full
    }

    /// Returns the time for counting each range once. `None` is without a limit.
    pub(crate) fn time_to_count(self) -> Option<SignedDuration> {
        match self {
            Self::Full | Self::Proof => None,
            Self::Preview | Self::Usual | Self::WhileSpreading | Self::WhileDown => {
                Some(SignedDuration::from_secs(10))
            }
            Self::Urgent | Self::WhileEmptying | Self::BeforeRepair => Some(SignedDuration::from_secs(2)),
        }
    }

    /// Returns the further time for confirming or refuting the differences of a sample. In a comparison of all
    /// ranges, it limits only the rounds that lead nowhere.
    pub(crate) fn time_to_settle(self) -> SignedDuration {
        match self {
            Self::Full | Self::Proof | Self::Preview | Self::Usual => SignedDuration::from_mins(2),
            Self::WhileEmptying | Self::WhileSpreading | Self::WhileDown => SignedDuration::from_secs(30),
            Self::Urgent | Self::BeforeRepair => SignedDuration::from_secs(20),
        }
    }
}
