//! Keeps the controller from crashing a member again and again by counting its rows.

use std::time::Duration;

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::topology::{NodeClass, NodeId};

use super::Situation;
use super::journals::is_repair;
use crate::controller::limits::later;
use crate::controller::{Alert, Decision};
use crate::history::Why;

/// After this time, the liveness of a process that has ended has expired, and gossip knows of its successor.
const UNTIL_CRASH_SHOWS: Duration = Duration::from_secs(60);

impl Situation<'_> {
    /// Returns the raised alerts for crashes that still stand. Each lasts until its node is removed, turns out
    /// not to have crashed, or a person releases its token.
    pub(super) fn crashes(&self) -> impl Iterator<Item = &Alert> {
        self.memory.raised.iter().filter(|alert| {
            let Alert::CountCrashed { node, token } = alert else { return false };
            let is_removed =
                self.observation.nodes.get(node).is_some_and(|node| node.class == NodeClass::Removed);
            !is_removed && !self.has_outlived_count(*node) && !self.desired.released.contains(token)
        })
    }

    /// Returns `true` if the process that was counted is live again, so that it was only frozen or cut off.
    fn has_outlived_count(&self, id: NodeId) -> bool {
        let Some(counted) = self.memory.counted_processes.get(&id) else { return false };
        let Some(node) = self.observation.nodes.get(&id) else { return false };

        self.memory.now >= later(counted.reported_at, UNTIL_CRASH_SHOWS)
            && node.is_healthy() == Fact::Known(true)
            && node.started_at == Fact::Known(counted.started_at)
    }

    /// Calls a person in place of an action that would count a crashed node.
    pub(super) fn unless_it_counts_a_crashed_node(&self, decision: Decision) -> Decision {
        match self.crash_in_the_way_of(&decision) {
            Some(alert) => Decision::CallPerson(alert.clone()),
            None => decision,
        }
    }

    /// Returns an alert for the lost node, if `on_nodes` is its repair and a crash keeps that from beginning.
    pub(super) fn repair_held_back(&self, on_nodes: &Decision) -> Option<Alert> {
        let (Decision::Repair { node, .. } | Decision::Retire { node, .. }) = on_nodes else { return None };
        let Alert::CountCrashed { node: crashed, token } = self.crash_in_the_way_of(on_nodes)? else {
            return None;
        };

        let host = self.hosts.host_of(self.observation.nodes.get(node)?).cloned();
        Some(Alert::RepairHeldBack { node: *node, host, crashed: *crashed, token: token.clone() })
    }

    /// A node that is down is not counted, so it can be replaced.
    fn crash_in_the_way_of(&self, decision: &Decision) -> Option<&Alert> {
        if !self.begins_with_a_count(decision) {
            return None;
        }
        self.crashes().find(|alert| {
            let Alert::CountCrashed { node, .. } = alert else { return false };
            self.observation.nodes.get(node).is_some_and(|node| node.is_available != Fact::Known(false))
        })
    }

    fn begins_with_a_count(&self, decision: &Decision) -> bool {
        match decision {
            // A repair, an undo and the guard of an interrupted run must go on.
            Decision::Resume(id) => self.history.get(id).is_some_and(|past| {
                let is_at_rest = matches!(past.why(), Some(Why::Stopped(_) | Why::Suspended));
                let ledger = past.ledger();
                is_at_rest && !is_repair(past) && ledger.cancel.is_none() && ledger.guarded_marks().is_empty()
            }),
            Decision::FinishRemoval { .. } => false,
            _ => decision.is_action(),
        }
    }
}
