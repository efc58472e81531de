//! Finds the operation that keeps time-series balancing off until the rows are proven.

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::policy::TS_REBALANCE;

use super::{History, Past};

impl History {
    /// Returns the operation that [holds](kwdb_scale_core::execute::Ledger::held_balancing) balancing, running or
    /// not. A rewrite and a person restore the setting without a record, so the cluster has the last word.
    pub(crate) fn balancing_holder(&self, observation: &Observation) -> Option<&Past> {
        let is_off = observation.setting(TS_REBALANCE) == Fact::Known(Some("false"));
        if is_off { self.last_balancing_holder() } else { None }
    }

    /// Like [`balancing_holder`](Self::balancing_holder), by the journals alone.
    pub(crate) fn last_balancing_holder(&self) -> Option<&Past> {
        self.operations().find(|past| past.ledger.held_balancing().is_some() && !self.has_successor(past))
    }

    /// Returns `true` if a newer operation has run since. That has inherited the setting, or has found it on.
    pub(crate) fn has_successor(&self, past: &Past) -> bool {
        let has_run_since = |other: &&Past| other.id != past.id && other.last_record() >= past.last_record();
        self.operations().filter(has_run_since).any(|other| {
            let ledger = &other.ledger;
            let has_changed_it = ledger.saved.contains_key(TS_REBALANCE);
            if other.id > past.id {
                ledger.cursor > 0 || has_changed_it || ledger.are_all_rows_equal()
            } else {
                // A cure is newer than the unfinished operation that inherits its hold.
                past.ledger.plan.is_empty() && has_changed_it && ledger.are_all_rows_equal()
            }
        })
    }
}
