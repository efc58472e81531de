//! Raises an alert while an operation has left the rows of time-series replicas unproven, or streams without their capture.

use super::Situation;
use crate::controller::Alert;
use crate::history::Past;

impl Situation<'_> {
    pub(super) fn ended_streams(&self) -> Option<Alert> {
        let repair = self.history.last_repair_beside_streams()?;
        if self.desired.released.contains(repair.id()) {
            return None;
        }

        // A query that fails neither raises the alert nor clears it.
        let Some(now) = self.streams else {
            return self
                .memory
                .raised
                .iter()
                .find(|alert| matches!(alert, Alert::StreamsEnded { .. }))
                .cloned();
        };
        let ended =
            repair.ledger().ended_streams().into_iter().filter(|gap| !gap.is_over(now, repair.last_record()));
        let streams = Vec::from_iter(ended.cloned());
        (!streams.is_empty()).then(|| Alert::StreamsEnded { streams, token: repair.id().to_owned() })
    }

    pub(super) fn unproven_rows(&self) -> Option<Alert> {
        let holder = self.history.last_balancing_holder();
        // If the user has switched balancing off, a repair has no setting to hold.
        let is_unproven =
            |past: &&Past| past.ledger().are_rows_unproven() && !self.history.has_successor(past);
        let past = holder.or_else(|| self.history.operations().find(is_unproven))?;

        let is_its_alert = |alert: &&Alert| matches!(alert, Alert::RowsUnproven { .. });
        let raised = self.memory.raised.iter().find(is_its_alert).cloned();
        if self.desired.released.contains(past.id()) || self.is_balancing_on == Some(true) {
            return None;
        }

        // An operation that has inherited the setting neither raises nor clears the alert before its end.
        let is_open = !past.state().has_ended() || (holder.is_some() && self.is_balancing_on.is_none());
        if is_open {
            raised
        } else {
            Some(Alert::RowsUnproven { goal: past.goal(), token: past.id().to_owned() })
        }
    }
}
