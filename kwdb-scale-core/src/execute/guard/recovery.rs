//! Decides when a recommissioned node is marked again.

/// The data of [`Phase::Withdrawn`](super::Phase::Withdrawn).
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Withdrawal {
    /// The witnesses of the last poll have seen the marks cleared.
    is_confirmed: bool,
}

/// What a poll shows after a recommission.
pub(in crate::execute) struct Health {
    pub marks: Marks,
    /// Every leaving node is marked, by a call that had no answer or by a repair.
    pub are_all_marked: bool,
    /// A remaining member is down or draining.
    pub has_trouble: bool,
    /// The problems of members and ranges that forbid any mark.
    pub problems: Vec<String>,
}

/// The marks of the recommissioned nodes, as the witnesses see them.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::execute) enum Marks {
    Cleared,
    Disputed,
    Set,
}

#[derive(Debug, PartialEq)]
pub(in crate::execute) enum Recovery {
    AwaitClearedMarks,
    AwaitAgreement,
    /// Wait until these problems have passed, for at most the policy's stall time.
    AwaitHealth(Vec<String>),
    /// Mark the nodes, as soon as no recommission [can still arrive](crate::execute::members::late_calls).
    MarkAgain,
    /// Repeat the mark that is there, so that the journal records it.
    RecordMark,
}

impl Withdrawal {
    pub(super) fn decide(&mut self, health: &Health) -> Recovery {
        self.is_confirmed = health.marks == Marks::Cleared;

        if !self.is_confirmed && health.has_trouble {
            return Recovery::AwaitClearedMarks;
        }
        if health.marks == Marks::Disputed {
            return Recovery::AwaitAgreement;
        }
        if health.are_all_marked {
            return Recovery::RecordMark;
        }

        if !health.problems.is_empty() {
            return Recovery::AwaitHealth(health.problems.clone());
        }
        Recovery::MarkAgain
    }

    /// Forgets what polls have shown, because the marks are about to change.
    pub(super) fn restart(&mut self) {
        *self = Self::default();
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }
}
