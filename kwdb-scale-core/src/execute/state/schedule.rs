//! The inputs for the time of the next poll.

use jiff::{SignedDuration, Timestamp};

use crate::execute::event::Wait;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Schedule {
    last_scan: SignedDuration,
    longest_scan: SignedDuration,
    wake: Option<Timestamp>,
    rest: Option<Rest>,
}

/// A long pause between two polls of a step, during which only roll calls are taken.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::execute) struct Rest {
    pub until: Timestamp,
    pub next_roll_call: Timestamp,
    pub wait: Wait,
}

impl Schedule {
    pub(super) fn enter_stage(&mut self) {
        *self = Self { longest_scan: self.longest_scan, ..Self::default() };
    }

    pub(in crate::execute) fn note_poll(&mut self, scan_took: SignedDuration) {
        self.last_scan = scan_took;
        self.longest_scan = self.longest_scan.max(scan_took);
        self.wake = None;
    }

    pub(in crate::execute) fn last_scan(&self) -> SignedDuration {
        self.last_scan
    }

    pub(in crate::execute) fn longest_scan(&self) -> SignedDuration {
        self.longest_scan
    }

    pub(in crate::execute) fn wake_no_later_than(&mut self, at: Timestamp) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }

    /// Returns the time by which the step wants its next poll, if it has named one.
    pub(in crate::execute) fn wake(&self) -> Option<Timestamp> {
        self.wake
    }

    pub(in crate::execute) fn begin_rest(&mut self, rest: Rest) {
        self.rest = Some(rest);
    }

    pub(in crate::execute) fn end_rest(&mut self) -> Option<Rest> {
        self.rest.take()
    }

    /// Returns `true` if it is time to ask the members for liveness, but not yet for the step's own poll.
    pub(in crate::execute) fn is_only_roll_call_due(&self, at: Timestamp) -> bool {
        self.rest.as_ref().is_some_and(|rest| (rest.next_roll_call..rest.until).contains(&at))
    }
}
