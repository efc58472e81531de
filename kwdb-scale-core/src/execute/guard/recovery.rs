//! Decides when a recommissioned node is marked again.
//!
//! Each mark lets KWDB drop live replicas at the next failure. So the members must first stay healthy for a
//! while, and the number of attempts is limited. The ledger counts those in `journal/retreats.rs`, so that a
//! resume does not forget them.

use jiff::{SignedDuration, Timestamp};

use crate::journal::Retreats;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Recovering {
    /// The witnesses of the last poll have seen the marks cleared.
    is_confirmed: bool,
    /// The time since which every poll has had its witnesses, and has shown no trouble.
    calm_since: Option<Timestamp>,
}

/// What a poll shows after a recommission.
pub(in crate::execute) struct Health {
    pub at: Timestamp,
    /// The time for which the members must have been healthy: the policy's `act_deadline`.
    pub probation: SignedDuration,
    pub retreats: Retreats,
    pub marks: Marks,
    /// Every leaving node is marked, by a call that had no answer or by a repair.
    pub are_all_marked: bool,
    /// Some witness sees a remaining member down or draining.
    pub has_trouble: bool,
    /// The problems of members and ranges that forbid any mark, as the first gateway sees them.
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
    /// Stop the operation, and leave the nodes recommissioned.
    GiveUp,
}

impl Recovering {
    /// Notes what a poll shows after the leaving nodes were recommissioned, and decides whether they are
    /// marked again.
    pub(super) fn decide(&mut self, health: &Health) -> Recovery {
        self.is_confirmed = health.marks == Marks::Cleared;
        let is_calm = !health.has_trouble && health.marks != Marks::Disputed;
        self.calm_since = if is_calm { Some(self.calm_since.unwrap_or(health.at)) } else { None };

        if !self.is_confirmed && health.has_trouble {
            return Recovery::AwaitClearedMarks;
        }
        if health.marks == Marks::Disputed {
            return Recovery::AwaitAgreement;
        }
        // A repair, or a call that had no answer, has marked them already, so only the record is missing.
        if health.are_all_marked {
            return Recovery::RecordMark;
        }

        // `retreats` counts the guard's recommissions. Give up after too many, but only once the marks are
        // cleared: a stop would leave a node that is still marked without its guard.
        if self.is_confirmed && health.retreats.are_too_many() {
            return Recovery::GiveUp;
        }
        if !health.problems.is_empty() {
            return Recovery::AwaitHealth(health.problems.clone());
        }
        if health.has_trouble {
            return Recovery::AwaitHealth(vec!["one member sees another down or draining".to_owned()]);
        }

        // If the guard has recommissioned, the members must stay healthy for the time `probation`. After a
        // mere pause they need not.
        let is_calm_long_enough =
            self.calm_since.is_some_and(|since| health.at.duration_since(since) >= health.probation);
        if health.retreats.count() > 0 && !is_calm_long_enough {
            let problem = format!("the members have not yet stayed healthy for {:#}", health.probation);
            return Recovery::AwaitHealth(vec![problem]);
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
