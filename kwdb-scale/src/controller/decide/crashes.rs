//! Keeps the controller from crashing a member again and again by counting its rows.

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::topology::NodeClass;

use super::Situation;
use super::journals::is_repair;
use crate::controller::{Alert, Decision};
use crate::history::Why;

impl Situation<'_> {
    /// Returns the raised alerts for crashes that still stand. Each lasts until its node is removed, or a
    /// person releases its token.
    pub(super) fn crashes(&self) -> impl Iterator<Item = &Alert> {
        self.memory.raised.iter().filter(|alert| {
            let Alert::CountCrashed { node, token } = alert else { return false };
            let is_removed =
                self.observation.nodes.get(node).is_some_and(|node| node.class == NodeClass::Removed);
            !is_removed && !self.desired.released.contains(token)
        })
    }

    /// Calls a person in place of an action that would count such a node. One that is down is not counted, so
    /// it can be replaced.
    pub(super) fn unless_it_counts_a_crashed_node(&self, decision: Decision) -> Decision {
        let is_up = |alert: &&Alert| {
            let Alert::CountCrashed { node, .. } = alert else { return false };
            self.observation.nodes.get(node).is_some_and(|node| node.is_available != Fact::Known(false))
        };
        match self.crashes().find(is_up) {
            Some(alert) if self.begins_with_a_count(&decision) => Decision::CallPerson(alert.clone()),
            _ => decision,
        }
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
