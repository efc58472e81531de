//! Compares the desired members with the cluster, and decides on the next addition or removal.

use std::collections::BTreeSet;

use kwdb_scale_core::observation::Node;
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId};

use super::Situation;
use super::journals::{Task, came_to_nothing, is_by_controller};
use crate::controller::limits::later;
use crate::controller::{Alert, Decision, Wait};

pub(super) struct Difference {
    /// The desired hosts for which no node stands.
    pub(super) missing: Vec<HostName>,
    /// The nodes that stand for no desired host, and are not in maintenance.
    pub(super) unlisted: BTreeSet<NodeId>,
}

fn has_left(node: &Node) -> bool {
    node.class == NodeClass::Removed || node.is_drained()
}

impl Situation<'_> {
    pub(super) fn decide_on_members(&self) -> Decision {
        match self.next_change() {
            Ok(change) if change.is_change() => self.wait_before_change().map_or(change, Decision::Wait),
            Ok(other) => other,
            Err(alert) => Decision::CallPerson(alert),
        }
    }

    fn next_change(&self) -> Result<Decision, Alert> {
        if let Some(damage) = self.damage() {
            return Err(damage);
        }

        let Difference { missing, unlisted } = self.compare_members();
        let mut surplus = Vec::new();
        for node in unlisted {
            let host = self.observation.nodes.get(&node).and_then(|node| self.hosts.host_of(node));
            surplus.push((node, host.ok_or(Alert::UnknownHost(node))?.clone()));
        }

        let allowed = self.removals_left();
        if surplus.len() > allowed {
            let hosts = surplus.into_iter().map(|(_, host)| host).collect();
            return Err(Alert::TooManyRemovals { hosts, allowed });
        }

        // Additions come first, so that a swap of hosts never shrinks the cluster, even if the new host is unfit.
        let (serviced, missing): (Vec<_>, Vec<_>) =
            missing.into_iter().partition(|host| self.memory.maintenance.contains(host));
        if let Some(host) = self.first_not_held(&missing, Task::Add)? {
            let has_budget = self.additions_left() > 0;
            return Ok(if has_budget { Decision::Add(host.clone()) } else { Decision::Wait(Wait::Budget) });
        }
        if let Some(host) = serviced.into_iter().next() {
            return Ok(Decision::Wait(Wait::Maintenance(host)));
        }

        Ok(match self.first_not_held(&surplus, |(node, _)| Task::Remove(*node))? {
            Some((node, host)) => self.remove_when_due(*node, host.clone()),
            None => Decision::Nothing,
        })
    }

    fn remove_when_due(&self, node: NodeId, host: HostName) -> Decision {
        let since = self.memory.unlisted_since.get(&node).copied().unwrap_or(self.memory.now);
        let until = later(since, self.limits.remove_after);
        if self.memory.now < until {
            Decision::Wait(Wait::Unlisted { host, until })
        } else {
            Decision::Remove { node, host }
        }
    }

    /// Returns the first candidate that no person holds back. Fails if there are only held ones.
    fn first_not_held<'c, T>(
        &self,
        candidates: &'c [T],
        task: impl Fn(&'c T) -> Task<'c>,
    ) -> Result<Option<&'c T>, Alert> {
        let mut first_hold = None;
        for candidate in candidates {
            let Some(hold) = self.hold_on(task(candidate)) else { return Ok(Some(candidate)) };
            first_hold.get_or_insert(hold);
        }
        first_hold.map_or(Ok(None), Err)
    }

    fn wait_before_change(&self) -> Option<Wait> {
        let effective = self.history.operations().filter(|past| !came_to_nothing(past));
        if let Some(ended) = effective.map(|past| past.last_record()).max() {
            let rested = later(ended, self.limits.between_changes);
            if self.now < rested {
                return Some(Wait::BetweenChanges(rested));
            }
        }

        let mut in_vain =
            self.history.operations().take_while(|past| is_by_controller(past) && came_to_nothing(past));
        let due = later(in_vain.next()?.last_record(), self.limits.retry_delay(in_vain.count()));
        (self.now < due).then_some(Wait::Retry(due))
    }

    pub(super) fn compare_members(&self) -> Difference {
        let present = self.observation.nodes.values().filter(|node| !has_left(node));
        let mut difference =
            Difference { missing: Vec::new(), unlisted: present.map(|node| node.id).collect() };

        for host in &self.desired.members {
            match self.node_standing_for(host) {
                Some(node) => drop(difference.unlisted.remove(&node)),
                None => difference.missing.push(host.clone()),
            }
        }

        difference.unlisted.retain(|node| self.host_in_maintenance(*node).is_none());
        difference
    }

    /// Returns the host's own node, or else the spare that has replaced it. That may have been replaced in turn.
    fn node_standing_for(&self, host: &HostName) -> Option<NodeId> {
        let ever_on_host = self.hosts.removed_from(host).into_iter().chain(self.hosts.nodes_on(host));
        let mut node = ever_on_host.max_by_key(|node| node.id)?;

        while has_left(node) {
            // Node ids only grow, so this ends.
            let replacement = self.replacement_of(node.id).filter(|replacement| *replacement > node.id)?;
            node = self.observation.nodes.get(&replacement)?;
            if self.hosts.host_of(node).is_some_and(|spare| self.is_listed_for_itself(spare)) {
                return None;
            }
        }
        Some(node.id)
    }

    fn is_listed_for_itself(&self, host: &HostName) -> bool {
        self.desired.members.contains(host) && !self.desired.spares.contains(host)
    }
}
