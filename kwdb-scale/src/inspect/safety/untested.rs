//! The conditions that could not be tested. Each is a no, unless the caller accepts it.

use std::collections::BTreeSet;

use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::request::Inventory;
use kwdb_scale_core::safety::{Answer, Untested};

/// An answer while its tests run.
pub(super) struct Draft<'a> {
    pub(super) answer: Answer,
    accepted: &'a BTreeSet<Untested>,
    /// They are kept apart, so that the further tests run, and one answer names all that must be accepted.
    unaccepted: Vec<Finding>,
}

/// The reason why a condition is untested.
pub(super) struct Gap {
    pub(super) why: String,
    /// How to make the test possible, and when to accept the condition.
    pub(super) cure: String,
    pub(super) retry: Retry,
}

impl Gap {
    pub(super) fn lasting(why: impl Into<String>, cure: impl Into<String>) -> Self {
        Self { why: why.into(), cure: cure.into(), retry: Retry::NeedsPerson }
    }
}

impl<'a> Draft<'a> {
    pub(super) fn new(answer: Answer, accepted: &'a BTreeSet<Untested>) -> Self {
        Self { answer, accepted, unaccepted: Vec::new() }
    }

    pub(super) fn accepts(&self, condition: Untested) -> bool {
        self.accepted.contains(&condition)
    }

    pub(super) fn has_passed_all_tests(&self) -> bool {
        self.answer.is_yes()
    }

    pub(super) fn is_yes(&self) -> bool {
        self.has_passed_all_tests() && self.unaccepted.is_empty()
    }

    pub(super) fn leave_untested(&mut self, condition: Untested, gap: Gap) {
        self.answer.add_untested(condition);
        if self.accepts(condition) {
            return self.answer.evidence.push(format!("accepted as untested ({condition}): {}", gap.why));
        }

        let objection = Finding::new(self.answer.question.name(), Severity::Refuse, gap.why);
        self.unaccepted.push(objection.cure(gap.cure).retry(gap.retry));
    }

    pub(super) fn finish(self, observation: &Observation, inventory: &Inventory) -> Answer {
        let Self { mut answer, unaccepted, .. } = self;
        answer.objections.extend(unaccepted);
        answer.add_hosts(observation, inventory);
        answer
    }
}
