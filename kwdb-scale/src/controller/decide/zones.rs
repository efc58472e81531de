//! Raises an alert while a repair has left a cluster that the loss of one zone would stop.

use kwdb_scale_core::assess::survives_loss_of_a_zone;
use kwdb_scale_core::fact::Fact;

use super::Situation;
use super::journals::is_repair;
use crate::controller::Alert;
use crate::controller::memory::deaths;
use crate::history::Past;

const ZONE_WARNINGS: [&str; 2] = ["locality-majority", "locality-restored"];

impl Situation<'_> {
    /// Returns an alert if a repair has left a cluster that would not survive the loss of one zone.
    pub(super) fn zone_majority(&self) -> Option<Alert> {
        // Find the last operation that went ahead despite a warning about zones. Only a repair raises the
        // alert, because any other change was asked for.
        let repair =
            self.history.operations().find(|past| has_given_majority(past)).filter(|past| is_repair(past))?;
        // The service accepts the risk by releasing the repair's id as a token.
        if self.desired.released.contains(repair.id()) {
            return None;
        }

        let alert = Alert::ZoneMajority { goal: repair.goal(), token: repair.id().to_owned() };
        let stands = match survives_loss_of_a_zone(self.observation) {
            Fact::Known(survives) if deaths(self.observation).is_empty() => !survives,
            // While that cannot be judged, the alert is neither raised nor cleared.
            _ => self.memory.raised.contains(&alert),
        };
        stands.then_some(alert)
    }
}

/// Returns `true` if an operation has changed the members although its plan warned about the zones.
fn has_given_majority(past: &Past) -> bool {
    let ledger = past.ledger();
    let has_changed_members = !ledger.marked.is_empty() || (!is_repair(past) && !ledger.joined.is_empty());
    has_changed_members
        && ledger.plan.findings.iter().any(|finding| ZONE_WARNINGS.contains(&finding.check.as_str()))
}
