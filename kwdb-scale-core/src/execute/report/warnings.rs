//! The warnings that outlast a step.

use crate::comparison::Crash;
use crate::execute::state::State;
use crate::execute::steps::enable;
use crate::execute::steps::hook;
use crate::journal::{Ledger, StopReason};
use crate::warning::{Warning, WarningKind};

impl Ledger {
    /// Returns the warnings that the journal preserves: failed hooks, units that are not enabled, streams
    /// that may lack rows, short replicas, members that a count has crashed, and rows that are not proven.
    pub fn warnings(&self) -> Vec<Warning> {
        let mut warnings = Vec::from_iter(hook::failures(self));
        warnings.extend(self.not_enabled.iter().map(|host| enable::warning(self, host)));
        // These two count only if the operation has passed its preflight.
        if self.admitted {
            warnings.extend(stream_gaps(self));
            warnings.extend(self.short_replica_warnings());
        }
        warnings.extend(self.crashes.iter().map(Crash::warning));
        warnings.extend(self.unproven_rows_warning());
        if self.is_over() {
            warnings.extend(self.held_balancing_warning());
        }
        warnings
    }
}

pub(in crate::execute) fn stream_gaps(ledger: &Ledger) -> Vec<Warning> {
    ledger.stream_gaps.iter().map(|gap| Warning::new(WarningKind::StreamGap, gap.to_string())).collect()
}

pub(in crate::execute) fn missed_pause(state: &State, reason: StopReason) -> Option<Warning> {
    let is_requested = state.ending.pause_time().is_some() || state.ending.is_pausing();
    if !is_requested || reason == StopReason::Suspended || reason.is_final() || state.ledger.is_outdated {
        return None;
    }

    let text = "the operation has stopped before its pause, so data can keep moving; pause it again";
    Some(Warning::new(WarningKind::PauseMissed, text))
}
