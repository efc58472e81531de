//! Decides about nodes that are down.

use std::collections::BTreeSet;
use std::time::Duration;

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Node;
use kwdb_scale_core::observation::diagnosis::{Clue, Diagnosis, diagnose};
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId, StartMode};

use super::Situation;
use super::journals::{Task, fenced_nodes, is_repair};
use crate::controller::limits::DAY;
use crate::controller::memory::only_death;
use crate::controller::{Alert, Decision, Wait};
use crate::history::Past;
use crate::supervision::deaths::{Death, deaths};
use crate::time::later;

/// When the holder of the liveness range dies, healthy nodes cannot renew their records for some seconds.
const LONGEST_LAPSE: Duration = Duration::from_secs(60);

impl Situation<'_> {
    /// Only a node that is down alone can be repaired.
    pub(super) fn decide_on_nodes(&self) -> Decision {
        let down = deaths(self.observation);
        // Healthy nodes can seem down for some seconds after another has died, so a brief lapse is no alert.
        let lasting = down.iter().filter(|death| self.has_lasted(death, LONGEST_LAPSE));
        let lasting = Vec::from_iter(lasting.map(|death| death.node));
        if lasting.len() > 1 {
            return Decision::CallPerson(Alert::SeveralDown(lasting));
        }

        // Take the node that has been down longest, but one in maintenance only if no other is down.
        let Some(longest_down) =
            down.iter().min_by_key(|death| (self.host_in_maintenance(death.node).is_some(), death.expired))
        else {
            return self.unknown_decommission().map_or(Decision::Nothing, Decision::CallPerson);
        };
        if let Some(host) = self.host_in_maintenance(longest_down.node) {
            return Decision::Wait(Wait::Maintenance(host.clone()));
        }
        if let Some(death) = only_death(self.observation) {
            return self.decide_on_death(death).unwrap_or_else(Decision::CallPerson);
        }

        // Another node is down too, or the cluster has fewer than three nodes. The countdown of `lost_after`
        // does not run then.
        Decision::Wait(Wait::NodeDown { node: longest_down.node, left: self.limits.lost_after })
    }

    pub(super) fn host_in_maintenance(&self, node: NodeId) -> Option<&HostName> {
        self.memory.host_in_maintenance(self.observation.nodes.get(&node)?, self.inventory)
    }

    /// Returns `true` if the node has been down for `time`, by the cluster's clock.
    pub(super) fn has_lasted(&self, death: &Death, time: Duration) -> bool {
        self.observation.server_time.known().is_some_and(|now| *now >= later(death.expired, time))
    }

    fn unknown_decommission(&self) -> Option<Alert> {
        let mut leaving = self.observation.of_class(NodeClass::Leaving).filter(|node| !node.is_drained());
        let node = leaving.find(|node| !self.is_left_to_an_operation(node))?;
        Some(Alert::Decommissioning(node.id))
    }

    /// Decides whether to wait for the only node that is down, or to repair it. Returns an alert as the error
    /// if a person must decide.
    fn decide_on_death(&self, death: Death) -> Result<Decision, Alert> {
        let node = self.observation.nodes.get(&death.node).ok_or(Alert::UnknownHost(death.node))?;
        if self.is_left_to_an_operation(node) {
            return Ok(Decision::Nothing);
        }
        if let Some(hold) = self.hold_on(Task::Repair(node.id)) {
            return Err(hold);
        }

        // A successor is a new node at the same address. Its machine is on, and needs no fence.
        let is_fenced = death.successor.is_none() && self.is_fenced(death);
        let time_seen_down = self.memory.watched(death).unwrap_or_default();
        let time_until_lost = self.limits.lost_after.saturating_sub(time_seen_down);
        if !is_fenced && !time_until_lost.is_zero() {
            return Ok(Decision::Wait(Wait::NodeDown { node: node.id, left: time_until_lost }));
        }

        if let Some(alert) = self.alert_if_irreplaceable(node, None) {
            return Err(alert);
        }
        if self.is_upgrade_unfinished(node) {
            return Err(Alert::LostInUpgrade(node.id));
        }
        if let Some(damage) = self.damage() {
            return Err(damage);
        }

        if let Some(successor) = death.successor {
            return Ok(Decision::Retire { node: node.id, successor });
        }

        let host = self.hosts.host_of(node).ok_or(Alert::UnknownHost(node.id))?.clone();
        if !self.can_fence {
            return Err(Alert::NoFence(host));
        }
        if !is_fenced && !self.has_budget_to_fence() {
            return Err(Alert::TooManyRepairs(host));
        }

        let spares = self.spares_for(node).ok_or_else(|| Alert::NoSpare(host.clone()))?;
        Ok(Decision::Repair { node: node.id, host, spares })
    }

    pub(super) fn alert_if_irreplaceable(&self, node: &Node, clue: Option<Clue>) -> Option<Alert> {
        if self.observation.start_mode() != Fact::Known(StartMode::SingleReplica) {
            return None;
        }

        let diagnosis = diagnose(self.observation, node.id, clue).unwrap_or(Diagnosis::Unknown);
        Some(Alert::Irreplaceable { node: node.id, host: self.hosts.host_of(node).cloned(), diagnosis })
    }

    /// Returns `true` if an unfinished operation is removing the node, or a person has paused its removal.
    pub(super) fn is_left_to_an_operation(&self, node: &Node) -> bool {
        self.history.unfinished().into_iter().any(|past| {
            let has_marked = past.ledger().marked.contains(&node.id) && node.class == NodeClass::Leaving;
            let is_held = self.hold_of(past).is_some();
            let repairs = is_repair(past) && !past.has_lost_node_returned(self.observation, self.now);
            past.ledger().plan.change.remove.contains(&node.id) && (repairs || has_marked || is_held)
        })
    }

    /// Returns `true` if a controller has fenced the node, and it has not run since.
    pub(super) fn is_fenced(&self, death: Death) -> bool {
        let shows_fence =
            |past: &Past| fenced_nodes(past).contains(&death.node) && death.expired <= past.began();
        self.memory.has_fenced(death) || self.history.operations().any(shows_fence)
    }

    pub(super) fn has_budget_to_fence(&self) -> bool {
        self.fenced_within(DAY).len() < self.limits.repairs_per_day
    }

    /// Returns an alert for each fenced machine whose node no operation is removing. There is none while a
    /// person holds the repair, or just after a withdrawal, when the next spare is about to be tried.
    pub(super) fn fenced_without_repair(&self) -> Vec<Alert> {
        let mut alerts = Vec::new();
        for death in deaths(self.observation) {
            if let Some(node) = self.observation.nodes.get(&death.node)
                && self.is_fenced(death)
                && !self.is_left_to_an_operation(node)
                && !self.is_changing_hosts()
                && self.hold_on(Task::Repair(node.id)).is_none()
            {
                alerts.extend(self.hosts.host_of(node).cloned().map(Alert::Fenced));
            }
        }
        alerts
    }

    /// Returns `true` unless it is known that no node is being upgraded, and that all run the same build.
    fn is_upgrade_unfinished(&self, lost: &Node) -> bool {
        let mut builds = BTreeSet::new();
        for node in self.observation.nodes.values().filter(|node| node.class != NodeClass::Removed) {
            if node.upgrading != Fact::Known(false) {
                return true;
            }

            // Gossip forgets a dead node after two hours.
            match node.build.known() {
                Some(build) => {
                    builds.insert(build);
                }
                None if node.id == lost.id => {}
                None => return true,
            }
        }
        builds.len() > 1
    }

    /// Returns an alert for each mistyped name, so that it is not found only when a machine is down.
    pub(super) fn unknown_hosts(&self) -> impl Iterator<Item = Alert> {
        let is_unknown = |host: &&HostName| !self.inventory.hosts.contains_key(*host);
        let spares = self.desired.spares.iter().filter(is_unknown).cloned();
        let serviced = self.memory.maintenance.iter().filter(is_unknown).cloned();
        spares.map(Alert::UnknownSpare).chain(serviced.map(Alert::UnknownMaintenance))
    }
}
