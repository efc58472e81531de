//! The phases of the guard, and the transitions between them.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::recovery::{Health, Recovering, Recovery};
use super::sighting::{Sighting, Trouble};
use crate::journal::{Act, Ledger};
use crate::observation::shrinking::{Shrinking, ShrinkingRange};
use crate::plan::Step;
use crate::topology::NodeId;

/// The time at which the liveness of each remaining member expires.
type Expirations = BTreeMap<NodeId, Timestamp>;

#[derive(Clone, Debug, PartialEq)]
pub(in crate::execute) enum Phase {
    /// The step `mark` is under way. It ends when the members see the mark, or at once if a recommission is
    /// due.
    Marking,
    /// The nodes are marked, and the ranges have not been counted yet.
    Counting,
    /// Ranges have surplus replicas.
    Dropping {
        ranges: Vec<ShrinkingRange>,
        /// The lowest count so far, and the time when it was first seen.
        lowest: (usize, Timestamp),
    },
    /// No range has surplus replicas. A member that has just died may still look live, so each must renew its
    /// liveness.
    Proving(LivenessProof),
    /// The nodes are recommissioned, by the guard or for a pause, until they are marked again.
    Recommissioned(Recovering),
    /// Nothing needs protection.
    Over,
}

#[derive(Clone, Debug, PartialEq)]
pub(in crate::execute) enum LivenessProof {
    /// The marks lower no zone's number of replicas.
    Needless,
    NotBegun,
    /// These members have not renewed their liveness since the last range finished.
    Lacks(Expirations),
}

/// An input of the guard. One poll gives several inputs, in this order. A phase ignores those that do not
/// concern it.
pub(in crate::execute) enum Input<'a> {
    /// The ranges were counted while the marks were set.
    Count(Shrinking, Timestamp),
    RollCall(&'a Sighting),
    /// `expirations` is `None` if the poll had no witness.
    Heartbeats {
        expirations: Option<Expirations>,
        troubles: &'a [Trouble],
    },
    Health(&'a Health),
    /// The recommissioned nodes are about to be marked.
    MarkingAgain,
    /// The journal has a new record, and now does or does not show a temporary recommission.
    Recorded {
        is_recommissioned: bool,
    },
}

/// What the step must do.
#[derive(Debug, PartialEq)]
pub(in crate::execute) enum Response {
    Nothing,
    Recommission {
        nodes: Vec<NodeId>,
        trouble: Trouble,
    },
    /// Ask the servers to drop the surplus replicas now.
    Hurry,
    /// Warn that a member is in trouble, and no leaving node can return.
    Helpless(Trouble),
    Recovery(Recovery),
}

impl Phase {
    /// Returns the phase in which a step begins or is resumed. The journal has no counts, so they are
    /// repeated.
    pub(in crate::execute) fn from_ledger(ledger: &Ledger) -> Self {
        match ledger.plan.steps.get(ledger.cursor) {
            Some(Step::Mark { .. }) => Self::Marking,
            Some(Step::AwaitEmpty { .. }) if ledger.withdrawn.is_empty() => Self::Counting,
            Some(Step::AwaitEmpty { .. }) => Self::Recommissioned(Recovering::default()),
            _ => Self::Over,
        }
    }

    pub(in crate::execute) fn advance(&mut self, input: Input<'_>) -> Response {
        match (&mut *self, input) {
            (phase, Input::RollCall(sighting)) => {
                let Some(trouble) = phase.emergency(sighting) else { return Response::Nothing };

                // The record of the recommission leads on to `Recommissioned`, unless the operation is being
                // undone.
                match phase {
                    Self::Marking => {}
                    Self::Recommissioned(recovering) => recovering.restart(),
                    _ => *phase = Self::Counting,
                }
                return Response::Recommission { nodes: sighting.returnable_nodes(), trouble };
            }

            (Self::Counting | Self::Dropping { .. } | Self::Proving(_), Input::Count(count, at)) => {
                *self = self.after_count(count, at);
            }
            (Self::Dropping { .. }, Input::Heartbeats { troubles, .. }) => {
                return troubles.first().copied().map_or(Response::Hurry, Response::Helpless);
            }

            (Self::Proving(LivenessProof::Needless), Input::Heartbeats { .. }) => *self = Self::Over,
            (Self::Proving(proof), Input::Heartbeats { expirations: Some(expirations), troubles }) => {
                let is_complete = proof.note_heartbeats(expirations);

                // The roll call has found no node that can return, so waiting for a lost member protects
                // nothing.
                let lost = troubles.iter().copied().find(|trouble| proof.is_broken_by(*trouble));
                if is_complete || lost.is_some() {
                    *self = Self::Over;
                }
                return lost.map_or(Response::Nothing, Response::Helpless);
            }

            (Self::Counting, Input::Recorded { is_recommissioned: true }) => {
                *self = Self::Recommissioned(Recovering::default())
            }
            (Self::Recommissioned(recovering), Input::Health(health)) => {
                return Response::Recovery(recovering.decide(health));
            }
            (Self::Recommissioned(recovering), Input::MarkingAgain) => recovering.restart(),
            (Self::Recommissioned(_), Input::Recorded { is_recommissioned: false }) => *self = Self::Counting,
            _ => {}
        }
        Response::Nothing
    }

    /// Returns the guard's next phase, given a `count` of the ranges that have more replicas than the smaller
    /// cluster needs, such as five instead of three.
    fn after_count(&self, count: Shrinking, at: Timestamp) -> Self {
        let left = count.ranges.len();
        match self {
            // The count has not fallen, so keep the lowest one and the time when it was first seen.
            Self::Dropping { lowest: (fewest, since), .. } if *fewest <= left => {
                Self::Dropping { ranges: count.ranges, lowest: (*fewest, *since) }
            }
            _ if left > 0 => Self::Dropping { ranges: count.ranges, lowest: (left, at) },
            // No range is left. A member that has just died may still look live, so each must now send a
            // heartbeat (`Proving`). That is needless if the marks have lowered no zone's number of replicas.
            _ if !count.concerns_a_zone => Self::Proving(LivenessProof::Needless),
            Self::Proving(LivenessProof::Lacks(_)) => self.clone(),
            _ => Self::Proving(LivenessProof::NotBegun),
        }
    }

    /// Returns the trouble for which nodes must be recommissioned now. This is the invariant.
    pub(in crate::execute) fn emergency(&self, sighting: &Sighting) -> Option<Trouble> {
        if sighting.returnable_nodes().is_empty() {
            return None;
        }

        sighting.troubles.iter().copied().find(|trouble| match self {
            Self::Marking | Self::Dropping { .. } | Self::Recommissioned(_) => true,
            Self::Counting => sighting.is_count_overdue,
            Self::Proving(proof) => proof.is_broken_by(*trouble),
            Self::Over => false,
        })
    }

    /// Returns `true` while the operation must keep running, because a node may be marked and ranges may drop
    /// replicas.
    pub(in crate::execute) fn is_needed(&self, ledger: &Ledger) -> bool {
        match self {
            Self::Marking => {
                let has_marked =
                    ledger.guarded_marks().iter().any(|node| ledger.confirmed_marks.contains(node));
                has_marked || ledger.has_just_marked() || ledger.begun.iter().any(Act::marks)
            }
            Self::Counting | Self::Dropping { .. } | Self::Proving(_) => true,
            Self::Recommissioned(recovering) => !recovering.is_confirmed(),
            Self::Over => false,
        }
    }

    pub(in crate::execute) fn is_recommissioned(&self) -> bool {
        matches!(self, Self::Recommissioned(_))
    }

    pub(in crate::execute) fn is_dropping(&self) -> bool {
        matches!(self, Self::Dropping { .. })
    }

    pub(in crate::execute) fn needs_counts(&self) -> bool {
        matches!(self, Self::Counting | Self::Dropping { .. } | Self::Proving(_))
    }

    pub(in crate::execute) fn ranges(&self) -> &[ShrinkingRange] {
        if let Self::Dropping { ranges, .. } = self { ranges } else { &[] }
    }
}

impl LivenessProof {
    /// Returns `true` once every member has renewed its liveness since the first call. `now` has the time at
    /// which each member's liveness expires, which every heartbeat moves forward.
    fn note_heartbeats(&mut self, now: Expirations) -> bool {
        // `Lacks` lists the members that still owe a heartbeat, with their expirations at the first call.
        let mut not_renewed =
            if let Self::Lacks(earlier) = self { std::mem::take(earlier) } else { now.clone() };
        not_renewed.retain(|member, earlier| now.get(member).is_none_or(|now| now <= earlier));

        let is_complete = not_renewed.is_empty();
        *self = Self::Lacks(not_renewed);
        is_complete
    }

    /// Returns `true` if the member in `trouble` is down, and has sent no heartbeat since the last range
    /// dropped its surplus replicas. It may then have been down already while they were dropped. A member
    /// that only drains does not count.
    fn is_broken_by(&self, trouble: Trouble) -> bool {
        match self {
            Self::Needless => false,
            Self::NotBegun => trouble.is_down,
            Self::Lacks(unproven) => trouble.is_down && unproven.contains_key(&trouble.member),
        }
    }
}
