//! The timers of one stage or step.

use jiff::{SignedDuration, Timestamp};

use crate::topology::Gateway;
use crate::util::time::later;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Timers {
    entered: Option<Timestamp>,
    /// Start of the period in which a precondition of the next action has been unmet.
    blocked_since: Option<Timestamp>,
    has_awaited_late_call: bool,
    acted_at: Option<Timestamp>,
    acted_via: Option<Gateway>,
    failures: u32,
    failing_since: Option<Timestamp>,
}

impl Timers {
    /// Returns the time at which the step began. The first call sets it.
    pub(in crate::execute) fn enter(&mut self, at: Timestamp) -> Timestamp {
        *self.entered.get_or_insert(at)
    }

    pub(in crate::execute) fn restart(&mut self, at: Timestamp) {
        self.entered = Some(at);
    }

    pub(in crate::execute) fn entered(&self) -> Option<Timestamp> {
        self.entered
    }

    /// Returns how long a precondition of the next action has been unmet. The first call starts the timer.
    pub(in crate::execute) fn blocked_for(&mut self, at: Timestamp) -> SignedDuration {
        at.duration_since(*self.blocked_since.get_or_insert(at))
    }

    pub(in crate::execute) fn note_preconditions_met(&mut self) {
        self.blocked_since = None;
    }

    /// Gives a step that is still blocked its full patience again.
    pub(in crate::execute) fn note_progress(&mut self) {
        self.blocked_since = None;
    }

    /// Keeps an outage of the store from counting against the step.
    pub(in crate::execute) fn excuse_outage(&mut self, since: Timestamp, at: Timestamp) {
        self.entered = self.entered.map(|entered| later(entered, at.duration_since(since)).min(at));
        self.blocked_since = None;
        self.failing_since = None;
    }

    pub(in crate::execute) fn extend_for_late_call(&mut self) {
        self.has_awaited_late_call = true;
    }

    pub(in crate::execute) fn has_awaited_late_call(&self) -> bool {
        self.has_awaited_late_call
    }

    pub(in crate::execute) fn begin_action(&mut self, via: Gateway) {
        self.acted_via = Some(via);
    }

    pub(in crate::execute) fn end_action(&mut self, at: Timestamp) {
        self.acted_at = Some(at);
    }

    pub(in crate::execute) fn acted_at(&self) -> Option<Timestamp> {
        self.acted_at
    }

    /// Counts a failure of the last action, and returns its gateway.
    pub(in crate::execute) fn note_failure(&mut self, at: Timestamp) -> Option<Gateway> {
        self.failures += 1;
        self.failing_since.get_or_insert(at);
        self.acted_via.clone()
    }

    pub(in crate::execute) fn failures(&self) -> u32 {
        self.failures
    }

    pub(in crate::execute) fn failing_since(&self) -> Option<Timestamp> {
        self.failing_since
    }

    /// The failures of one action do not count against the next.
    pub(in crate::execute) fn turn_to_next_action(&mut self) {
        self.failures = 0;
        self.failing_since = None;
    }
}
