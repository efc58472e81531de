//! Reads from a journal whether the rows are proven, and whether balancing waits for that.
//!
//! Balancing can copy a short time-series replica, and then drop a complete one. So a repair, and an operation that
//! doubts a replica, *hold* it: no undo and no end switches it on, and the next operation inherits it.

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

    /// Returns the reason why the operation holds its data still, if it does: no node is emptied or stopped, and
    /// time-series balancing is off, until the rows are proven.
    pub fn why_data_is_held(&self) -> Option<&str> {
        self.hold.as_deref()
    }

    pub(crate) fn is_data_held(&self) -> bool {
        self.hold.is_some()
    }

    /// Returns `true` if its last run was begun only to [hold](super::Purpose::Hold) the data.
    pub fn only_holds(&self) -> bool {
        self.only_holds
    }

    pub(super) fn hold_balancing(&mut self) {
        if self.ignores_short_replicas() {
            return;
        }
        self.is_balancing_held = true;

        // If a pause has switched balancing off, its end must not switch it on.
        self.switched_off.remove(TS_REBALANCE);
    }

    pub(super) fn hold_data(&mut self, why: &str) {
        self.hold.get_or_insert_with(|| why.to_owned());
        self.hold_balancing();
        if self.are_rows_proven() {
            self.row_proof = RowProof::Open;
        }
    }

    pub(super) fn end_holds(&mut self) {
        self.hold = None;
        self.is_balancing_held = false;

        // A pause still needs balancing off, and restores it at its own end.
        if self.suspended.is_some() && self.holds_balancing_for_rows() {
            self.switched_off.insert(TS_REBALANCE.to_owned());
        }
    }

    pub(super) fn note_rows_proven(&mut self, is_complete: bool) {
        self.row_proof = RowProof::Proven { is_complete };
        self.short_copies = None;
        // A person has cured them, and the hold has kept them from being copied.
        if self.only_holds {
            self.short_replicas.clear();
        }
        self.end_holds();

        // The setting needs no write if someone else has switched it on.
        if self.holds_balancing_for_rows() {
            self.restored.insert(TS_REBALANCE.to_owned());
        }
    }

    pub(super) fn note_rows_unproven(&mut self, why: &str) {
        self.row_proof = RowProof::GivenUp { why: why.to_owned() };
        self.hold = None;
        self.hold_balancing();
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
        self.held_balancing()?;

        // A write whose answer was lost may have had its effect.
        let stays = if self.unconfirmed_settings.contains(TS_REBALANCE) { "may still be" } else { "stays" };
        let text = format!(
            "{TS_REBALANCE} {stays} false, because balancing could copy a short replica over a complete one; kwscale \
             rewrite-rows or the next change switches it on, once all replicas are equal"
        );
        Some(Warning::new(WarningKind::BalancingOff, text).with_setting(TS_REBALANCE))
    }

    pub(crate) fn is_over(&self) -> bool {
        matches!(self.ended, Some(End::Done(_) | End::Undone(_)))
    }
}
