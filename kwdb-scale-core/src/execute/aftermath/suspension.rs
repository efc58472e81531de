//! The effects of a stopped or suspended operation on the next change.

use std::collections::BTreeSet;

use crate::assess::AT_ONCE_CHECK;
use crate::fact::Fact;
use crate::journal::Ledger;
use crate::observation::{Node, Observation};
use crate::plan::{Plan, Step};
use crate::policy::TS_REBALANCE;
use crate::request::{Goal, NodeRef, Options, Request};
use crate::topology::{NodeClass, NodeId};

impl Plan {
    /// Returns a warning if KWDB would still copy data during a pause of this plan: to restore replicas that
    /// ranges have dropped, or to spread ranges over more zones.
    pub fn regrowth(&self) -> Option<&'static str> {
        let spreads_zones = self.findings.iter().any(|finding| finding.check == "locality-moves");
        match (self.drops_replicas(), spreads_zones) {
            (true, false) => {
                Some("ranges that dropped replicas for the smaller cluster copy them back during the pause")
            }
            (false, true) => {
                Some("KWDB keeps moving relational ranges during the pause, to spread them over more zones")
            }
            (true, true) => Some(
                "ranges that dropped replicas for the smaller cluster copy them back during the pause, and \
                 KWDB keeps spreading relational ranges over more zones",
            ),
            (false, false) => None,
        }
    }
}

impl Ledger {
    /// Returns a request for the nodes that the operation is about to mark. Returns `None` if another step
    /// comes first, such as a join, or if one of the nodes is already marked.
    pub fn next_removal(&self) -> Option<Request> {
        let mut ahead = self.plan.steps.iter().skip(self.cursor).skip_while(|step| {
            matches!(step, Step::SetSetting { .. } | Step::Enable { .. } | Step::Hook { .. })
        });
        if !matches!(ahead.next(), Some(Step::Mark { .. } | Step::AwaitEmpty { .. })) {
            return None;
        }

        let nodes = self.leaving_next();
        // `withdrawn` has the nodes that a pause or the guard has recommissioned for the time being.
        if nodes.iter().any(|node| self.marked.contains(node) && !self.withdrawn.contains(node)) {
            return None;
        }
        Some(self.removal_of(nodes))
    }

    /// Returns the nodes that have yet to be emptied before another node joins.
    pub(in crate::execute) fn leaving_next(&self) -> Vec<NodeId> {
        let ahead = self.plan.steps.iter().skip(self.cursor);
        let until_join = ahead.take_while(|step| !matches!(step, Step::Join { .. }));
        until_join
            .flat_map(|step| if let Step::AwaitEmpty { nodes } = step { nodes.as_slice() } else { &[] })
            .copied()
            .collect()
    }

    /// Returns a request for the hosts that have yet to join, and the nodes that have yet to be emptied. If
    /// there are none, it has the hosts that have joined, because balancing still fills them.
    pub(in crate::execute) fn rest_of_plan(&self) -> Request {
        let mut hosts = Vec::new();
        let mut nodes = Vec::new();
        for step in self.plan.steps.iter().skip(self.cursor) {
            match step {
                Step::Join { host, .. } => hosts.push(host.clone()),
                Step::AwaitEmpty { nodes: emptied } => nodes.extend(emptied.iter().copied().map(NodeRef::Id)),
                _ => {}
            }
        }
        if hosts.is_empty() && nodes.is_empty() {
            hosts.clone_from(&self.plan.change.add);
        }
        self.request_for(Goal::Replace { nodes, hosts })
    }

    pub(in crate::execute) fn removal_of(&self, nodes: Vec<NodeId>) -> Request {
        let Options { finish, drain, pace, batch, .. } = self.plan.request.options;
        let goal = Goal::ScaleIn { nodes: nodes.into_iter().map(NodeRef::Id).collect() };
        // The size of the batches was judged at the start, and no resume can change it.
        let mut accepted = self.accepted.clone();
        accepted.insert(AT_ONCE_CHECK.to_owned());
        Request {
            operation: goal,
            inventory: self.plan.request.inventory.clone(),
            options: Options { finish, drain, pace, batch, accepted, ..Options::default() },
        }
    }

    /// Returns `true` if the operation has to [give way](crate::journal::Purpose::GiveWay) before dead
    /// nodes are removed: it has changed settings, or has marked a node that could take replicas. So has a repair
    /// that only has its last part left.
    pub fn hinders_repair(&self, observation: &Observation) -> bool {
        self.is_data_safe()
            || !self.restorable().is_empty()
            || !self.needed_for_repair(observation).is_empty()
    }

    /// Returns the nodes that the operation recommissions when it gives way.
    ///
    /// A node that is down stays marked, so that KWDB repairs its ranges. So does a drained one,
    /// which takes no replicas until it is restarted.
    pub(in crate::execute) fn needed_for_repair(&self, observation: &Observation) -> BTreeSet<NodeId> {
        let mut nodes = self.revocable_marks();
        nodes.retain(|id| observation.nodes.get(id).is_some_and(could_take_replicas));
        nodes
    }

    /// Changes `observation` to what it will be once this operation has been undone to let a repair start:
    /// its settings are restored, and its leaving nodes that can take replicas are members again.
    pub fn assume_gave_way(&self, observation: &mut Observation) {
        if let Fact::Known(settings) = &mut observation.settings {
            let mut restored = self.restorable();
            if self.held_balancing().is_some() {
                restored.remove(TS_REBALANCE);
            }
            for (name, saved) in restored {
                if let Some(value) = settings.get_mut(&name)
                    && *value == saved.ours
                    && let Some(old) = saved.old
                {
                    *value = old;
                }
            }
        }

        let recommissioned = self.needed_for_repair(observation);
        for node in observation.nodes.values_mut().filter(|node| recommissioned.contains(&node.id)) {
            node.class = NodeClass::Member;
            node.decommissioning = Fact::Known(false);
        }
        for view in &mut observation.other_views {
            let Fact::Known(rows) = &mut view.liveness else { continue };
            for row in rows.iter_mut().filter(|row| recommissioned.contains(&row.node_id)) {
                row.decommissioning = Some(false);
            }
        }
    }
}

fn could_take_replicas(node: &Node) -> bool {
    node.is_available == Fact::Known(true) && node.draining != Fact::Known(true)
}
