//! Keeps the controller from crashing a member again and again by counting its rows.
//!
//! The journals have the crashes of operations. Every plan and every run heeds those, so a repair goes on without a
//! count. Only the controller's memory has the crash of a plan, which therefore holds a repair back too.

use kwdb_scale_core::fact::Fact;

use super::Situation;
use super::journals::is_repair;
use crate::controller::{Alert, Decision};
use crate::history::{KnownCrash, State};

pub(in crate::controller) fn crash_alert(known: &KnownCrash) -> Alert {
    Alert::CountCrashed { node: known.crash.node, token: token_of(known) }
}

pub(in crate::controller) fn token_of(known: &KnownCrash) -> String {
    format!("count-crashed-{}-{}", known.crash.node.0, known.seen_at.as_second())
}

impl Situation<'_> {
    /// Returns an alert for each member whose crash still stands. It lasts until the node is removed, turns out not
    /// to have crashed, or a person allows another count.
    pub(super) fn crash_alerts(&self) -> Vec<Alert> {
        let mut alerts = Vec::new();
        for alert in self.remembered_crashes().chain(self.journalled_crashes()).map(crash_alert) {
            if !alerts.iter().any(|other| alert.has_same_cause(other)) {
                alerts.push(alert);
            }
        }
        alerts
    }

    /// Returns `true` if a journal has a crash that would stop the next count, and no such crash needs a person.
    pub(in crate::controller) fn must_allow_counts(&self) -> bool {
        let would_stop = !self.history.standing_crashes(Some(self.observation), self.now).is_empty()
            || self.history.unfinished().iter().any(|past| !past.ledger().crashes.is_empty());
        would_stop && self.journalled_crashes().next().is_none()
    }

    fn journalled_crashes(&self) -> impl Iterator<Item = &KnownCrash> {
        let standing = self.history.standing_crashes(Some(self.observation), self.now);
        standing.into_iter().filter(|known| !self.is_released(known))
    }

    fn remembered_crashes(&self) -> impl Iterator<Item = &KnownCrash> {
        self.memory.crashes.iter().filter(|known| !self.is_released(known))
    }

    fn is_released(&self, known: &KnownCrash) -> bool {
        self.desired.released.contains(&token_of(known))
    }

    /// Calls a person in place of an action that would count a crashed node.
    pub(super) fn unless_it_counts_a_crashed_node(&self, decision: Decision) -> Decision {
        match self.crash_in_the_way_of(&decision) {
            Some(known) => Decision::CallPerson(crash_alert(known)),
            None => decision,
        }
    }

    /// Returns an alert for the lost node, if `on_nodes` is its repair and a crash keeps that from beginning.
    pub(super) fn repair_held_back(&self, on_nodes: &Decision) -> Option<Alert> {
        let (Decision::Repair { node, .. } | Decision::Retire { node, .. }) = on_nodes else { return None };
        let known = self.crash_in_the_way_of(on_nodes)?;

        let host = self.hosts.host_of(self.observation.nodes.get(node)?).cloned();
        Some(Alert::RepairHeldBack { node: *node, host, crashed: known.crash.node, token: token_of(known) })
    }

    fn crash_in_the_way_of(&self, decision: &Decision) -> Option<&KnownCrash> {
        if !self.begins_with_a_count(decision) {
            return None;
        }
        let serves_repair = match decision {
            Decision::Withdraw { operation, .. } => self.history.get(operation).is_some_and(is_repair),
            _ => matches!(decision, Decision::Repair { .. } | Decision::Retire { .. }),
        };

        // A node that is down is not counted, so it can be replaced.
        let is_up = |known: &&KnownCrash| {
            let node = self.observation.nodes.get(&known.crash.node);
            node.is_some_and(|node| node.is_available != Fact::Known(false))
        };
        self.remembered_crashes().find(is_up).or_else(|| self.journalled_crashes().find(|_| !serves_repair))
    }

    fn begins_with_a_count(&self, decision: &Decision) -> bool {
        match decision {
            // A repair, an undo and the guard of an interrupted run must go on.
            Decision::Resume(id) => self.history.get(id).is_some_and(|past| {
                let is_at_rest = matches!(past.state(), State::Stopped(_) | State::Paused);
                let ledger = past.ledger();
                is_at_rest
                    && past.due_request(self.now).is_none()
                    && !is_repair(past)
                    && ledger.cancel.is_none()
                    && ledger.guarded_marks().is_empty()
            }),
            Decision::FinishRemoval { .. } => false,
            _ => decision.is_action(),
        }
    }
}
