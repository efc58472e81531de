//! Selects the gateways for each step. They change during a one-by-one replacement.

use std::collections::{BTreeMap, BTreeSet};

use super::{Plan, Step};
use crate::hook::Hook;
use crate::topology::{Gateway, HostName, NodeId};

impl Plan {
    /// Returns the members through which the step at `index` (from 0) reads and changes the cluster. `joined`
    /// are the nodes that this plan has added so far.
    ///
    /// These are the plan's [`gateways`](Self::gateways). A one-by-one replacement omits the members that
    /// have left or leave next, and adds the nodes that have joined.
    ///
    /// ```
    /// # use std::collections::BTreeMap;
    /// # use kwdb_scale_core::plan::Plan;
    /// fn asked_first(plan: &Plan) -> Option<u32> {
    ///     plan.gateways_at(0, &BTreeMap::new()).first().map(|gateway| gateway.node.0)
    /// }
    /// ```
    pub fn gateways_at(&self, index: usize, joined: &BTreeMap<HostName, NodeId>) -> Vec<Gateway> {
        if !self.request.operation.is_one_by_one() {
            return self.gateways.clone();
        }

        let left = self.marked_until(self.end_of_round(index));
        let mut found: Vec<Gateway> =
            self.gateways.iter().filter(|gateway| !left.contains(&gateway.node)).cloned().collect();

        // If commands run on the control host, the plan's gateways have no host, and new ones must not get
        // one.
        let names_hosts = self.gateways.iter().any(|gateway| gateway.host.is_some());
        let new = self.steps.iter().take(index).filter_map(|step| {
            let Step::Join { host, address, .. } = step else { return None };
            let sql_address = self.request.inventory.hosts.get(host)?.sql_address.clone();
            Some(Gateway {
                node: *joined.get(host)?,
                address: address.clone(),
                sql_address: sql_address.unwrap_or_else(|| address.clone()),
                host: names_hosts.then(|| host.clone()),
            })
        });
        found.extend(new);
        found
    }

    /// Returns the index of the last step whose mark rules a node out as a gateway for the step at `index`.
    /// For example, a one-by-one replacement joins n4, marks node 1, joins n5 and marks node 2. For the join
    /// of n4, the result is the mark of node 1, so node 2 can still be a gateway.
    ///
    /// While that step empties or stops nodes, it is `index` itself. Otherwise it is the next mark, because
    /// the nodes that leave next must not be gateways either.
    fn end_of_round(&self, index: usize) -> usize {
        let is_removing_nodes = matches!(
            self.steps.get(index),
            Some(
                Step::AwaitEmpty { .. }
                    | Step::Drain { .. }
                    | Step::Stop { .. }
                    | Step::Hook { hook: Hook::Leaving | Hook::Removed, .. }
            )
        );
        if is_removing_nodes {
            return index;
        }

        let to_next_mark = self.steps.iter().skip(index).position(|step| matches!(step, Step::Mark { .. }));
        to_next_mark.map_or(self.steps.len(), |distance| index + distance)
    }

    /// Returns the nodes that are marked by the step at `index`, or before it.
    fn marked_until(&self, index: usize) -> BTreeSet<NodeId> {
        let marks = self.steps.iter().take(index.saturating_add(1)).filter_map(|step| match step {
            Step::Mark { nodes } => Some(nodes),
            _ => None,
        });
        marks.flatten().copied().collect()
    }
}
