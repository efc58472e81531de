//! Reads from a journal whether the rows are proven, and whether balancing waits for that.
//!
//! Balancing can copy a short time-series replica, and then drop a complete one. So a repair, and an operation that
//! has found a short replica, *hold* it: no undo and no end switches it on, and the next operation inherits it.

use super::{End, Ledger, SavedSetting};
use crate::policy::TS_REBALANCE;
use crate::topology::format_node_ids;
use crate::warning::{Warning, WarningKind};

#[derive(Clone, Debug, PartialEq)]
pub(super) enum RowProof {
    Open,
    Skipped,
    Proven { is_complete: bool },
    GivenUp { why: String },
}

impl Ledger {
    /// Returns `true` for a repair that has restored its replicas and its other settings. All that remains is to
    /// compare the rows and to wait for balance, so it can be paused, and another repair displaces it.
    pub fn is_data_safe(&self) -> bool {
        self.is_data_safe
    }

    /// Returns the first value of time-series balancing, if the operation keeps that off until the rows are proven.
    /// This outlasts its end.
    pub fn held_balancing(&self) -> Option<SavedSetting> {
        if !self.is_balancing_held {
            return None;
        }
        self.restorable().remove(TS_REBALANCE)
    }

    /// Returns `true` for a repair that has given up the proof of its rows, because a replica is short or a count
    /// has failed.
    pub fn are_rows_unproven(&self) -> bool {
        matches!(self.row_proof, RowProof::GivenUp { .. })
    }

    /// Returns `true` if the operation has found the replicas of every time-series range equal.
    pub fn are_all_rows_equal(&self) -> bool {
        self.row_proof == RowProof::Proven { is_complete: true }
    }

    pub(crate) fn are_rows_proven(&self) -> bool {
        matches!(self.row_proof, RowProof::Proven { .. })
    }

    /// Returns `true` for a repair that was told to count no rows.
    pub fn skips_counts(&self) -> bool {
        self.row_proof == RowProof::Skipped
    }

    pub(crate) fn may_count(&self) -> bool {
        !self.skips_counts() && !self.are_rows_unproven()
    }

    pub(crate) fn is_balancing_held(&self) -> bool {
        self.is_balancing_held
    }

    pub(super) fn note_rows_proven(&mut self, is_complete: bool) {
        self.row_proof = RowProof::Proven { is_complete };
        self.is_balancing_held = false;

        // The setting needs no write if someone else has switched it on.
        if self.holds_balancing_for_rows() {
            self.restored.insert(TS_REBALANCE.to_owned());
        }
    }

    pub(super) fn note_rows_unproven(&mut self, why: &str) {
        self.row_proof = RowProof::GivenUp { why: why.to_owned() };
        self.is_balancing_held = true;

        // If a pause has switched balancing off, its end must not switch it on.
        self.switched_off.remove(TS_REBALANCE);
    }

    pub(crate) fn unproven_rows_warning(&self) -> Option<Warning> {
        let RowProof::GivenUp { why } = &self.row_proof else { return None };
        let text = format!(
            "the replicas are restored, but their rows are not proven: {why}; keep the disks of {}; once no member is \
             down or damaged, kwscale rewrite-rows compares the rows again, and cures short replicas",
            format_node_ids(&self.plan.change.remove)
        );
        Some(Warning::new(WarningKind::RowsUnproven, text))
    }

    /// Returns the warning with which the operation ends if it still holds balancing.
    pub(crate) fn held_balancing_warning(&self) -> Option<Warning> {
        if self.held_balancing().is_none() || self.unconfirmed_settings.contains(TS_REBALANCE) {
            return None;
        }
        let text = format!(
            "{TS_REBALANCE} stays false, because balancing could copy a short replica over a complete one; kwscale \
             rewrite-rows or the next change switches it on, once all replicas are equal"
        );
        Some(Warning::new(WarningKind::BalancingOff, text).with_setting(TS_REBALANCE))
    }

    pub(crate) fn is_over(&self) -> bool {
        matches!(self.ended, Some(End::Done(_) | End::Undone(_)))
    }
}
