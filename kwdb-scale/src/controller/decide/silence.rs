//! Raises an alert for a member that stays down, if nothing else deals with it.

use kwdb_scale_core::diagnosis::{Clue, Diagnosis, diagnose};
use kwdb_scale_core::observation::Node;

use super::Situation;
use crate::controller::downtime::Downtime;
use crate::controller::limits::{DAY, later};
use crate::controller::memory::{Death, deaths};
use crate::controller::{Alert, Decision};

impl Situation<'_> {
    /// Returns the alerts to add to `others`. `on_nodes` is the decision about the nodes that are down.
    pub(super) fn alerts_for_silence(&self, on_nodes: &Decision, others: &[Alert]) -> Vec<Alert> {
        let deaths = deaths(self.observation);
        // That decision concerns every node that is down.
        let is_dealt_with = on_nodes.is_action() || matches!(on_nodes, Decision::CallPerson(_));

        let mut alerts = Vec::new();
        for node in self.observation.nodes.values() {
            let death = deaths.iter().find(|death| death.node == node.id);
            if let Some(host) = self.host_in_maintenance(node.id) {
                if death.is_some_and(|death| self.has_lasted(death, DAY)) {
                    alerts.push(Alert::LongMaintenance(host.clone()));
                }
            } else if !(is_dealt_with && death.is_some()) {
                alerts.extend(self.alert_for_downtime(node, death, others));
            }
        }
        alerts
    }

    fn alert_for_downtime(&self, node: &Node, death: Option<&Death>, others: &[Alert]) -> Option<Alert> {
        let downtime = self.memory.downtime(node.id)?;
        let host = self.hosts.host_of(node).cloned();
        let is_named = host.clone().is_some_and(|host| others.contains(&Alert::Fenced(host)));
        if is_named || self.is_left_to_an_operation(node) {
            return None;
        }

        let clue = downtime.has_several_spells().then_some(Clue::Restarts);
        let diagnosis = diagnose(self.observation, node.id, clue).unwrap_or(Diagnosis::Unknown);
        let alert = Alert::Down { node: node.id, host, diagnosis };

        let is_due = death.is_some_and(|death| self.has_been_down_too_long(death, downtime));
        let was_raised = self.memory.raised.iter().any(|raised| raised.has_same_cause(&alert));
        let still_stands = was_raised && self.may_crash_again(downtime);
        (is_due || still_stands).then_some(alert)
    }

    fn has_been_down_too_long(&self, death: &Death, downtime: &Downtime) -> bool {
        // After an outage of the site, a machine that boots slowly has been down for hours.
        if downtime.total() < self.limits.alert_after {
            return false;
        }

        let is_mostly_down = downtime.has_several_spells() && downtime.recent() > self.limits.lost_after;
        is_mostly_down || self.has_lasted(death, self.limits.longest_silence())
    }

    fn may_crash_again(&self, downtime: &Downtime) -> bool {
        let is_recent = |seen| self.memory.now < later(seen, self.limits.alert_after);
        downtime.has_several_spells() && downtime.last_seen().is_some_and(is_recent)
    }
}
