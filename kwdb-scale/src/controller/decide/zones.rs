//! Raises an alert while a repair has left a cluster that the loss of one zone would stop.

use kwdb_scale_core::assess::survives_loss_of_a_zone;
use kwdb_scale_core::fact::Fact;

use super::Situation;
use super::journals::is_repair;
use crate::controller::Alert;
use crate::supervision::deaths::deaths;

impl Situation<'_> {
    /// Returns an alert if a repair has left a cluster that would not survive the loss of one zone.
    pub(super) fn zone_majority(&self) -> Option<Alert> {
        // Find the last operation that went ahead despite a warning about zones. Only a repair raises the
        // alert, because any other change was asked for.
        let repair = self
            .history
            .operations()
            .find(|past| past.has_given_one_zone_a_majority())
            .filter(|past| is_repair(past))?;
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
