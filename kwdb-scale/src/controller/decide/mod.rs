//! Decides what a controller does next. Nothing here performs I/O or reads a clock.
//!
//! Three questions are asked separately: about nodes that are down (`nodes.rs`), about unfinished operations
//! (`operations.rs`), and about the list of members (`members.rs`). Each gives a [`Decision`]. The first
//! action among them is taken, and each call for a person becomes an alert.
//!
//! `difference.rs` compares the list with the nodes, `spares.rs` chooses hosts, `fence.rs` judges the plan
//! before a fence, and `withdrawal.rs` gives a bad host up. `crashes.rs` withholds actions that would count a
//! damaged node. `rows.rs`, `silence.rs` and `zones.rs` only raise alerts.

mod crashes;
mod difference;
mod fence;
mod journals;
mod members;
mod nodes;
mod operations;
mod rows;
mod silence;
mod spares;
mod withdrawal;
mod zones;

use std::collections::BTreeSet;

use jiff::Timestamp;
use kwdb_scale_core::observation::{HostMap, Observation};
use kwdb_scale_core::request::Inventory;
use kwdb_scale_core::topology::NodeId;

pub(super) use self::crashes::{crash_alert, token_of};
use self::difference::Difference;
pub(super) use self::fence::Fences;
pub(super) use self::journals::is_repair;
pub(super) use self::withdrawal::bad_hosts;
use super::memory::Memory;
use super::{Alert, Decision, Desired, Limits, Wait};
use crate::history::{History, State};
use crate::supervision::aftermath::Aftermath;
use crate::supervision::deaths::deaths;

pub(super) struct Situation<'a> {
    /// The time to compare with journals. The memory has a time of its own.
    pub(super) now: Timestamp,
    pub(super) observation: &'a Observation,
    pub(super) inventory: &'a Inventory,
    pub(super) hosts: HostMap<'a>,
    pub(super) history: &'a History,
    pub(super) desired: &'a Desired,
    pub(super) limits: &'a Limits,
    pub(super) can_fence: bool,
    pub(super) aftermath: &'a Aftermath,
    pub(super) memory: &'a Memory,
}

pub(super) struct Conclusion {
    pub(super) decision: Decision,
    /// The additions and removals that lead to the desired members, and last whatever holds the rest back.
    pub(super) course: Vec<Decision>,
    /// Every cause that needs a person now.
    pub(super) alerts: Vec<Alert>,
    /// The one of them that concerns the list of members.
    pub(super) members_alert: Option<Alert>,
    /// The actions that have failed, and may still be needed.
    pub(super) still_failing: Vec<Decision>,
    /// `true` if a lost node would be repaired now if no operation ran.
    pub(super) is_repair_due: bool,
    pub(super) fences: Fences,
    /// `true` if nothing goes on that could turn into an alert, or that hides whether one lasts.
    pub(super) is_calm: bool,
    /// The live members that stand for no desired host, and an emptied node whose machine is silent.
    pub(super) unlisted: BTreeSet<NodeId>,
}

/// The answers to the three questions, before failures and a running operation delay them.
struct Needs {
    /// All answers, the most urgent first.
    decisions: Vec<Decision>,
    on_nodes: Decision,
    /// The last answer about the list. `None` if the cluster is not at rest, so that the list has to wait.
    on_members: Option<Decision>,
    difference: Difference,
    is_running: bool,
}

/// Chooses the most urgent decision that is possible now, and collects the alerts.
pub(super) fn decide(situation: &Situation<'_>) -> Conclusion {
    let needs = situation.find_needs();
    let harmless =
        needs.decisions.iter().map(|needed| situation.unless_it_counts_a_crashed_node(needed.clone()));
    let possible = Vec::from_iter(harmless.map(|decision| situation.delay_if_failed(decision)));

    let is_restless = |decision: &Decision| {
        decision.is_action() || matches!(decision, Decision::Wait(wait) if *wait != Wait::Budget)
    };

    Conclusion {
        is_calm: deaths(situation.observation).is_empty()
            && !needs.is_running
            && !possible.iter().any(is_restless)
            && situation.is_aftermath_known(),
        is_repair_due: possible.iter().any(Decision::is_repair),
        decision: if needs.is_running { Decision::Wait(Wait::Running) } else { most_urgent(possible) },
        course: situation.course(),
        alerts: situation.alerts(&needs),
        members_alert: situation.members_alert(&needs),
        still_failing: situation.still_failing(&needs),
        fences: situation.earlier_fences(),
        unlisted: situation.nodes_due_to_go(&needs),
    }
}

/// Decides while the desired members or the journals are unknown, so that `situation` has placeholders for
/// them.
///
/// It only resumes operations, and reports nodes that are down. All other alerts stay as they are.
pub(super) fn decide_in_part(situation: &Situation<'_>) -> Conclusion {
    let memory = situation.memory;
    let on_nodes = match situation.decide_on_nodes() {
        known @ (Decision::Wait(_) | Decision::CallPerson(Alert::SeveralDown(_))) => known,
        _ => Decision::Nothing,
    };

    // The alerts about nodes that are down need neither the list nor the journals, so they are judged anew.
    let mut alerts = memory.raised.clone();
    alerts.retain(|alert| {
        !matches!(alert, Alert::SeveralDown(_) | Alert::LongMaintenance(_) | Alert::Down { .. })
    });
    alerts.extend(alert_of(&on_nodes));
    alerts.extend(situation.alerts_for_silence(&on_nodes, &alerts));

    let decision = match decide(situation).decision {
        resume @ Decision::Resume(_) => resume,
        _ => on_nodes,
    };
    Conclusion {
        decision,
        course: Vec::new(),
        alerts,
        members_alert: memory.members_alert.clone(),
        still_failing: memory.failures.iter().filter_map(|failure| failure.action.clone()).collect(),
        is_repair_due: false,
        is_calm: false,
        fences: Fences::default(),
        unlisted: BTreeSet::new(),
    }
}

fn alert_of(decision: &Decision) -> Option<Alert> {
    match decision {
        Decision::CallPerson(alert) => Some(alert.clone()),
        _ => None,
    }
}

fn most_urgent(decisions: Vec<Decision>) -> Decision {
    let reasons = decisions.into_iter().filter(|decision| *decision != Decision::Nothing);
    reasons.min_by_key(|decision| !decision.is_action()).unwrap_or(Decision::Nothing)
}

impl Situation<'_> {
    fn find_needs(&self) -> Needs {
        let is_running = self.history.operations().any(|past| past.state() == State::Running);
        let on_nodes = self.decide_on_nodes();
        let operations = self.decide_on_operations();

        // Members are added or removed only while no node and no operation needs attention.
        let is_at_rest =
            on_nodes == Decision::Nothing && !is_running && !self.is_operation_in_the_way(&operations);
        let members = if is_at_rest { self.decide_on_members() } else { Vec::new() };
        let on_members = members.last().cloned();

        // The most urgent come first. A way out is a fence or a withdrawal that ends a stuck operation.
        let mut decisions = vec![on_nodes.clone()];
        decisions.extend(self.decide_on_way_out());
        decisions.extend(operations);
        decisions.extend(members);
        Needs { decisions, on_nodes, on_members, difference: self.compare_members(), is_running }
    }

    fn alerts(&self, needs: &Needs) -> Vec<Alert> {
        let mut alerts = Vec::from_iter(needs.decisions.iter().filter_map(alert_of));
        alerts.extend(self.members_alert(needs));
        alerts.extend(self.unknown_hosts());
        alerts.extend(self.late_joins());
        alerts.extend(self.zone_majority());
        alerts.extend(self.stuck_operation());
        alerts.extend(self.crash_alerts());
        alerts.extend(self.unproven_rows());
        alerts.extend(self.ended_streams());
        let held_back = self.repair_held_back(&needs.on_nodes);
        alerts.extend(held_back.clone());

        let failing = self.still_failing(needs);
        alerts.extend(failing.iter().filter_map(|action| self.memory.failure_of(Some(action))?.alert()));
        if !alerts.iter().any(|alert| matches!(alert, Alert::FenceFailed(_))) {
            alerts.extend(self.fenced_without_repair());
        }

        // Last come the alerts for nodes that stay down. A repair that is due makes those needless, unless it
        // cannot begin because it is held back or another operation runs.
        let is_repair_blocked = held_back.is_some() || (needs.is_running && needs.on_nodes.is_action());
        let on_nodes = if is_repair_blocked { &Decision::Wait(Wait::Running) } else { &needs.on_nodes };
        alerts.extend(self.alerts_for_silence(on_nodes, &alerts));
        alerts
    }

    /// Returns the alert that blocks additions and removals, such as `TooManyRemovals`. If this round has
    /// skipped them, for example because a node is down, the earlier alert stays.
    fn members_alert(&self, needs: &Needs) -> Option<Alert> {
        match (&needs.on_members, &self.memory.members_alert) {
            (Some(decision), _) => alert_of(decision),
            // Every node is desired again, so this alert can clear at once.
            (None, Some(Alert::TooManyRemovals { .. })) if needs.difference.unlisted.is_empty() => None,
            (None, earlier) => earlier.clone(),
        }
    }

    /// Returns the actions that have failed and may still be needed, so that their failures are remembered.
    fn still_failing(&self, needs: &Needs) -> Vec<Decision> {
        // While a node is down, for example, a round decides on no addition or removal. A failed addition of
        // n5 is still needed then, as long as n5 is desired and has no node.
        let is_list_postponed = needs.on_members.is_none();
        let may_be_needed = |action: &&Decision| match action {
            _ if needs.is_running || needs.decisions.contains(action) => true,
            Decision::Add(host) => is_list_postponed && needs.difference.missing.contains(host),
            Decision::Remove { node, .. } => is_list_postponed && needs.difference.unlisted.contains(node),
            _ => false,
        };

        let failed = self.memory.failures.iter().filter_map(|failure| failure.action.as_ref());
        failed.filter(may_be_needed).cloned().collect()
    }

    /// Returns the nodes whose grace period runs: unlisted live members, and an emptied node whose machine is
    /// silent.
    fn nodes_due_to_go(&self, needs: &Needs) -> BTreeSet<NodeId> {
        // A node that is down does not count, because an inventory may list only the machines that run.
        let mut nodes = &needs.difference.unlisted & &self.observation.members();
        nodes.extend(self.fence_for_silent_node().map(|(node, _)| node));
        nodes
    }

    fn delay_if_failed(&self, decision: Decision) -> Decision {
        match self.memory.failure_of(Some(&decision)) {
            Some(failure) if self.memory.now < failure.retry_at => {
                await_retry(failure.retry_at, failure.alert())
            }
            _ => decision,
        }
    }

    /// Returns an alert if a journal is damaged, because holds and budgets are unknown then.
    fn damage(&self) -> Option<Alert> {
        self.history.damaged().next().map(|journal| Alert::Damaged(journal.id.clone()))
    }
}

fn await_retry(at: Timestamp, alert: Option<Alert>) -> Decision {
    alert.map_or(Decision::Wait(Wait::Retry(at)), Decision::CallPerson)
}
