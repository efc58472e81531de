//! Remembers whether the checks still hold for the next mark.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};

use crate::topology::NodeId;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Clearance {
    /// The cluster may have changed since the preflight, so each mark needs checks of its own.
    has_gap: bool,
    is_rechecked: bool,
    /// The members with which the checks have last passed in this run, and those that it has added since.
    members: Option<BTreeSet<NodeId>>,
    unfit_since: Option<Timestamp>,
}

impl Clearance {
    /// Notes that the operation was stopped, has lost its lease for a while, or has spent a round that may have
    /// lasted for days.
    pub(in crate::execute) fn note_gap(&mut self) {
        self.has_gap = true;
        self.is_rechecked = false;
    }

    pub(in crate::execute) fn pass_with(&mut self, members: BTreeSet<NodeId>) {
        self.members = Some(members);
    }

    /// Notes a node that this operation has added, so that it does not count as a change of the members.
    pub(in crate::execute) fn add_member(&mut self, node: NodeId) {
        if let Some(members) = &mut self.members {
            members.insert(node);
        }
    }

    pub(in crate::execute) fn finish_recheck(&mut self) {
        self.is_rechecked = true;
    }

    pub(in crate::execute) fn expire_recheck(&mut self) {
        self.is_rechecked = false;
    }

    /// Returns `true` if the checks must run again before a mark: the members have changed since they passed,
    /// or there was a gap.
    pub(in crate::execute) fn is_recheck_due(&self, members: &BTreeSet<NodeId>) -> bool {
        self.members.as_ref().is_some_and(|checked| checked != members)
            || (self.has_gap && !self.is_rechecked)
    }

    /// Returns how long the cluster has been too unhealthy for the first action. The first call starts the
    /// timer.
    pub(in crate::execute) fn unfit_for(&mut self, at: Timestamp) -> SignedDuration {
        at.duration_since(*self.unfit_since.get_or_insert(at))
    }
}
