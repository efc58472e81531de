//! The members of the cluster as the latest polls show them.
//!
//! Other operations may have added and removed nodes since a plan was made, so an operation does not rely on
//! its plan for these.

use std::collections::{BTreeMap, BTreeSet};

use crate::fact::Fact;
use crate::journal::{Cancel, Ledger};
use crate::observation::Observation;
use crate::observation::gone::is_down;
use crate::plan::{Plan, Step};
use crate::topology::{Gateway, NodeClass, NodeId};

/// The differences between the plan's members and the cluster's.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::execute) struct Roster {
    /// The marked nodes, each mapped to `true` if it is up.
    marked: BTreeMap<NodeId, bool>,
    /// Marked nodes whose decommission is over.
    emptied: BTreeSet<NodeId>,
    /// Live members that can serve as gateways.
    live: Vec<Gateway>,
}

impl Roster {
    pub(in crate::execute) fn new(plan: &Plan) -> Self {
        // Planning refuses a cluster in which another marked node still holds replicas, so such nodes must be
        // empty.
        let has_left =
            |id: &NodeId| plan.fingerprint.nodes.get(id).is_none_or(|n| n.class == NodeClass::Leaving);
        let emptied = plan.known_ids.iter().copied().filter(has_left).collect();
        Self { marked: BTreeMap::new(), emptied, live: Vec::new() }
    }

    /// Updates the roster from a poll. Facts that the poll did not read keep their values.
    pub(in crate::execute) fn update(&mut self, ledger: &Ledger, obs: &Observation) {
        self.update_marks(ledger, obs);

        let has_addresses = obs.nodes.values().any(|node| node.sql_address.known().is_some());
        if has_addresses {
            self.live = live_gateways(&ledger.plan, obs);
        }
    }

    fn update_marks(&mut self, ledger: &Ledger, obs: &Observation) {
        // A decommission is normally over when the node is empty. But while this operation waits for its
        // nodes to empty, a second operation may be doing the same. So an empty node then counts only if it
        // is also down.
        let is_emptying = matches!(ledger.plan.steps.get(ledger.cursor), Some(Step::AwaitEmpty { .. }))
            && ledger.withdrawn.is_empty();

        for node in obs.nodes.values() {
            match node.decommissioning {
                Fact::Known(true) => {
                    self.marked.insert(node.id, !is_down(obs, node));
                    let is_over = node.replicas == Fact::Known(0) && (!is_emptying || is_down(obs, node));
                    if is_over {
                        self.emptied.insert(node.id);
                    }
                }
                Fact::Known(false) => {
                    self.marked.remove(&node.id);
                    self.emptied.remove(&node.id);
                }
                Fact::Unknown(_) => {}
            }
        }
    }

    pub(in crate::execute) fn is_marked(&self, node: NodeId) -> bool {
        self.marked.contains_key(&node)
    }

    /// Returns `true` for a marked node that is up.
    pub(in crate::execute) fn is_leaving(&self, node: NodeId) -> bool {
        self.marked.get(&node) == Some(&true)
    }

    /// Returns `true` for a marked node whose decommission is over.
    pub(in crate::execute) fn is_emptied(&self, node: NodeId) -> bool {
        self.emptied.contains(&node)
    }

    /// Returns `true` for a marked node that is empty and down.
    pub(in crate::execute) fn is_removed(&self, node: NodeId) -> bool {
        self.is_emptied(node) && self.marked.get(&node) == Some(&false)
    }

    /// Returns the gateways for the current step: those of the plan, then other live members.
    pub(in crate::execute) fn gateways<'a>(&'a self, ledger: &'a Ledger) -> Vec<&'a Gateway> {
        // A joining or leaving node must not be asked to confirm its own state.
        let others =
            self.live.iter().filter(|gateway| !is_planned(ledger, gateway) && !is_joining(ledger, gateway));
        let (leaving, others): (Vec<_>, Vec<_>) =
            others.partition(|gateway| ledger.plan.leaving(gateway.node).is_some());

        let (marked, mut list): (Vec<_>, Vec<_>) =
            ledger.gateways.iter().chain(others).partition(|gateway| self.is_marked(gateway.node));
        if list.len() < 2 {
            // Too few gateways. Fall back to leaving nodes that an undo keeps because they were never marked,
            // then to marked nodes, which answer while they run.
            if ledger.cancel == Some(Cancel::Undo) {
                list.extend(leaving.into_iter().filter(|gateway| !ledger.marked.contains(&gateway.node)));
            }
            list.extend(marked);
        }
        list
    }
}

/// Returns the healthy members that are not draining.
fn live_gateways(plan: &Plan, obs: &Observation) -> Vec<Gateway> {
    // A gateway's `host` is where its kwbase commands run. If the plan names none, they all run on the
    // configured control host, and so must those of new gateways.
    let names_hosts = plan.gateways.iter().any(|gateway| gateway.host.is_some());

    obs.of_class(NodeClass::Member)
        .filter(|node| node.is_healthy() == Fact::Known(true) && node.draining == Fact::Known(false))
        .filter_map(|node| obs.gateway_of(node, &plan.request.inventory))
        .map(|gateway| if names_hosts { gateway } else { Gateway { host: None, ..gateway } })
        .collect()
}

fn is_planned(ledger: &Ledger, gateway: &Gateway) -> bool {
    ledger.gateways.iter().any(|planned| planned.node == gateway.node)
}

fn is_joining(ledger: &Ledger, gateway: &Gateway) -> bool {
    let step = ledger.plan.steps.get(ledger.cursor);
    matches!(step, Some(Step::Join { address, .. }) if *address == gateway.address)
}
