//! Finds the operations that keep time-series balancing off, or that have left the rows in doubt.

use jiff::Timestamp;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::policy::TS_REBALANCE;
use kwdb_scale_core::request::SHORT_REPLICAS_RISK;
use kwdb_scale_core::warning::{Warning, WarningKind};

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

    /// Returns the newest operation that has ended beside short or unproven replicas, unless another has seen to them.
    pub(crate) fn last_short_finding(&self) -> Option<&Past> {
        let stands = |past: &&Past| past.state().has_ended() && !self.has_successor(past);
        self.operations().filter(|past| past.has_found_loss()).find(stands)
    }

    pub(crate) fn last_proof_at(&self) -> Option<Timestamp> {
        self.operations().filter_map(|past| past.proven_at).max()
    }

    /// Returns `true` if a newer operation has run since. That has inherited the setting, or has found it on.
    pub(crate) fn has_successor(&self, past: &Past) -> bool {
        let has_run_since = |other: &&Past| other.id != past.id && other.last_record() >= past.last_record();
        self.operations().filter(has_run_since).any(|other| {
            let ledger = &other.ledger;
            if other.id > past.id {
                ledger.cursor > 0 || ledger.saved.contains_key(TS_REBALANCE) || ledger.are_all_rows_equal()
            } else {
                // A cure is newer than the unfinished operation that inherits its hold. One that has kept running
                // through an outage of the store knows nothing of that hold.
                let has_proven_since = other.proven_at >= Some(past.last_record());
                let has_seen_to_setting = other.balancing_changed_at >= Some(past.last_record())
                    || past.ledger.held_balancing().is_none();
                past.is_of_rows() && has_proven_since && has_seen_to_setting
            }
        })
    }
}

impl Past {
    pub(crate) fn short_replicas(&self) -> Vec<Warning> {
        let mut warnings = self.warnings();
        warnings.retain(|warning| warning.kind == WarningKind::ShortReplica);
        warnings
    }

    pub(super) fn doubts_rows(&self) -> bool {
        !self.short_replicas().is_empty()
            || self.ledger.are_rows_unproven()
            || self.ledger.held_balancing().is_some()
    }

    /// A person who has accepted that risk knows of it.
    fn has_found_loss(&self) -> bool {
        let is_accepted = self.ledger.accepted().contains(SHORT_REPLICAS_RISK);
        let is_refuted = self.ledger.are_all_rows_equal();
        self.ledger.are_rows_unproven() || (!self.short_replicas().is_empty() && !is_accepted && !is_refuted)
    }
}
