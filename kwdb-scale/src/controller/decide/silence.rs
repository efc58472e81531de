//! Raises an alert for a member that stays down, if nothing else deals with it.

use std::time::Duration;

use kwdb_scale_core::observation::Node;
use kwdb_scale_core::observation::diagnosis::{Clue, Diagnosis, diagnose};
use kwdb_scale_core::topology::NodeClass;

use super::Situation;
use crate::controller::downtime::Downtime;
use crate::controller::limits::DAY;
use crate::controller::{Alert, Decision};
use crate::supervision::deaths::{Death, deaths};
use crate::time::later;

impl Situation<'_> {
    /// Returns the alerts for nodes that have been down too long. `on_nodes` is this round's decision about
    /// the nodes that are down, and `others` are its alerts so far.
    pub(super) fn alerts_for_silence(&self, on_nodes: &Decision, others: &[Alert]) -> Vec<Alert> {
        let deaths = deaths(self.observation);
        // An action or a call for a person covers every node that is down, so those need no further alert.
        let is_dealt_with = on_nodes.is_action() || matches!(on_nodes, Decision::CallPerson(_));

        // One alert for members that fail in turn replaces the alerts for each of them.
        let in_turn = self.alert_for_turns(is_dealt_with);
        let mut alerts = Vec::from_iter(in_turn.clone());
        for node in self.observation.nodes.values() {
            let death = deaths.iter().find(|death| death.node == node.id);
            let is_covered = in_turn.is_some() || (is_dealt_with && death.is_some());
            if let Some(host) = self.host_in_maintenance(node.id) {
                if death.is_some_and(|death| self.has_lasted(death, DAY)) {
                    alerts.push(Alert::LongMaintenance(host.clone()));
                }
            } else if !is_covered {
                alerts.extend(self.alert_for_downtime(node, death, others));
            }
        }
        alerts
    }

    /// Returns one alert for members that go down in turn, such as n2, then n3, then n2 again. By default it
    /// is raised when such outages fill 90 minutes of the last two hours, and clears after 15 minutes without
    /// one. With `is_dealt_with`, an action or another alert covers the outage, so no new alert is raised.
    fn alert_for_turns(&self, is_dealt_with: bool) -> Option<Alert> {
        let mut time_down_alone = self.memory.lone_outages.by_node();
        time_down_alone
            .retain(|id, _| self.observation.nodes.get(id).is_some_and(|node| !self.is_being_removed(node)));
        let last_outages = time_down_alone
            .keys()
            .filter_map(|node| Some((self.memory.downtime(*node)?.last_seen()?, *node)));
        let (last_seen_down, last_node) = last_outages.max()?;
        if self.memory.now >= later(last_seen_down, self.limits.alert_after) {
            return None;
        }

        // Keep naming the node of an earlier `Down` alert, so that the key for the pager stays the same. That
        // alert came from this function if it lists `others`.
        let earlier_alert = self.memory.raised.iter().find(|alert| matches!(alert, Alert::Down { .. }));
        let (node, was_raised) = match earlier_alert {
            Some(Alert::Down { node, others, .. }) => (*node, !others.is_empty()),
            _ => (last_node, false),
        };
        // `lone_outages` reaches back as far as `longest_silence`.
        let is_due = !is_dealt_with
            && time_down_alone.values().sum::<Duration>() >= self.limits.longest_silence() / 4 * 3;
        let should_alert = is_due || was_raised;
        let are_several_nodes = time_down_alone.len() >= 2;
        if !are_several_nodes || !should_alert {
            return None;
        }

        Some(Alert::Down {
            node,
            host: self.hosts.host_of(self.observation.nodes.get(&node)?).cloned(),
            diagnosis: Diagnosis::Restarting,
            others: time_down_alone.into_keys().filter(|other| *other != node).collect(),
        })
    }

    fn is_being_removed(&self, node: &Node) -> bool {
        node.class == NodeClass::Removed || self.is_left_to_an_operation(node)
    }

    /// Returns an alert if a node has been down too long, or if its earlier alert must stand because it keeps
    /// crashing. `death` is `None` while it is up, and `others` are the other alerts of this round.
    fn alert_for_downtime(&self, node: &Node, death: Option<&Death>, others: &[Alert]) -> Option<Alert> {
        let downtime = self.memory.downtime(node.id)?;
        let host = self.hosts.host_of(node).cloned();
        let is_reported_as_fenced = host.clone().is_some_and(|host| others.contains(&Alert::Fenced(host)));
        if is_reported_as_fenced || self.is_left_to_an_operation(node) {
            return None;
        }

        let clue = downtime.has_several_spells().then_some(Clue::Restarts);
        let diagnosis = diagnose(self.observation, node.id, clue).unwrap_or(Diagnosis::Unknown);
        let down = Alert::Down { node: node.id, host, diagnosis, others: Vec::new() };
        let alert = self.alert_if_irreplaceable(node, clue).unwrap_or(down);

        let is_due = death.is_some_and(|death| self.has_been_down_too_long(death, downtime));
        let was_raised = self.memory.raised.iter().any(|raised| raised.has_same_cause(&alert));
        let still_stands = was_raised && self.may_crash_again(downtime);
        (is_due || still_stands).then_some(alert)
    }

    /// Returns `true` if a node's downtime needs an alert. By default that is two hours without a break, or
    /// several outages that fill more than one of the last two hours.
    fn has_been_down_too_long(&self, death: &Death, downtime: &Downtime) -> bool {
        // The controller itself must have seen the node down for a while. After a long outage of all nodes,
        // one that merely boots slowly has been down for hours.
        if downtime.total() < self.limits.alert_after {
            return false;
        }

        let is_mostly_down = downtime.has_several_spells() && downtime.recent() > self.limits.lost_after;
        is_mostly_down || self.has_lasted(death, self.limits.longest_silence())
    }

    /// Returns `true` if the node has been down several times, and the last time is recent.
    fn may_crash_again(&self, downtime: &Downtime) -> bool {
        let is_recent = |seen| self.memory.now < later(seen, self.limits.alert_after);
        downtime.has_several_spells() && downtime.last_seen().is_some_and(is_recent)
    }
}
