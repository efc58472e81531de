//! Decides about operations that have not ended.

use kwdb_scale_core::plan::Step;
use kwdb_scale_core::topology::{NodeClass, NodeId};

use super::journals::is_by_controller;
use super::{Situation, await_retry};
use crate::controller::{Alert, Decision, Wait};
use crate::history::standing::{Attendant, Standing};
use crate::history::{Past, State};
use crate::next::Next;
use crate::supervision::deaths::deaths;
use crate::time::later;

impl Situation<'_> {
    /// Returns a decision for each unfinished operation. Only the newest is resumed; the others wait for
    /// their turn.
    pub(super) fn decide_on_operations(&self) -> Vec<Decision> {
        let mut decisions = Vec::new();
        for past in self.history.unfinished() {
            let standing = self.standing_of(past);
            decisions.push(match self.why_left_to_a_person(past, &standing) {
                Some(alert) => Decision::CallPerson(alert),
                None if decisions.is_empty() => self.resume_when_due(past, &standing),
                None => Decision::Nothing,
            });
        }
        decisions
    }

    /// Returns `true` if an unfinished operation must come before any change. One that waits for a person
    /// does not, once a newer operation has ended.
    pub(super) fn is_operation_in_the_way(&self, decisions: &[Decision]) -> bool {
        let is_ours = |decision: &Decision| {
            !matches!(decision, Decision::CallPerson(Alert::Held { .. } | Alert::Unfinished { .. }))
        };
        decisions.iter().any(is_ours) || matches!(self.history.newest_unfinished(), Ok(Some(_)))
    }

    fn standing_of(&self, past: &Past) -> Standing {
        let attendant = Attendant::Controller {
            first_delay: self.limits.interval,
            is_released: self.hold_of(past).is_none(),
        };
        self.history.standing(past, Some(self.observation), self.now, attendant)
    }

    fn why_left_to_a_person(&self, past: &Past, standing: &Standing) -> Option<Alert> {
        match standing.next {
            Next::CallPerson => Some(Alert::Unfinished {
                operation: past.id().to_owned(),
                goal: past.goal(),
                cures: standing.cures.clone(),
            }),
            Next::Leave if past.state() != State::Running => self.hold_of(past),
            _ => None,
        }
    }

    fn resume_when_due(&self, past: &Past, standing: &Standing) -> Decision {
        match standing.resume_due_at(past) {
            Some(due) if self.now < due => await_retry(due, self.stuck_operation()),
            Some(_) => Decision::Resume(past.id().to_owned()),
            // It runs, or a repair is about to take its lock.
            None => Decision::Wait(Wait::Running),
        }
    }

    /// The journal shows a stop for a short replica, and only the memory one for a count that has failed.
    fn has_count_failed(&self, past: &Past) -> bool {
        self.memory
            .stopped_by_count
            .as_ref()
            .is_some_and(|stop| stop.has_failed && stop.operation == past.id())
    }

    /// Decides to fence the machine of a node that a controller's scale-in has emptied, if the node is down
    /// and the scale-in still waits for its host to confirm that the process has exited. Returns that node
    /// too.
    pub(super) fn fence_for_silent_node(&self) -> Option<(NodeId, Decision)> {
        let past = self.history.unfinished().into_iter().next().filter(|past| is_by_controller(past))?;
        let ledger = past.ledger();
        let &Step::Stop { node } = ledger.plan.steps.get(ledger.cursor)? else { return None };
        let host = ledger.plan.leaving(node)?.host.clone()?;

        let is_removed = self.observation.nodes.get(&node)?.class == NodeClass::Removed;
        let waits_for_host = ledger.cancel.is_none() && !ledger.awaited_machines(&[node].into()).is_empty();
        if !is_removed || !waits_for_host || self.hold_of(past).is_some() || self.damage().is_some() {
            return None;
        }

        let is_in_use = self.memory.maintenance.contains(&host) || !self.hosts.nodes_on(&host).is_empty();
        let may_fence = self.can_fence && self.has_budget_to_fence() && deaths(self.observation).is_empty();
        if !may_fence || is_in_use {
            return None;
        }
        Some((node, Decision::FinishRemoval { operation: past.id().to_owned(), node, host }))
    }

    /// Returns the action that ends a stuck operation, once it is due: to fence the silent machine of an
    /// emptied node, or to give up a host whose node does not start.
    pub(super) fn decide_on_way_out(&self) -> Option<Decision> {
        let Some((node, fence)) = self.fence_for_silent_node() else { return self.decide_on_withdrawal() };
        let since = self.memory.unlisted_since.get(&node)?;
        (self.memory.now >= later(*since, self.limits.lost_after)).then_some(fence)
    }

    /// Returns `true` if the controller can end the stuck operation `past` without a person: by fencing the
    /// unreachable machine of an emptied node, or by withdrawing the operation. An action that has failed
    /// does not count, nor does the fence once `past` has made no progress for `longest_silence`.
    fn has_way_out(&self, past: &Past) -> bool {
        let is_overdue = self.now >= later(past.last_progress(), self.limits.longest_silence());
        let way_out = match self.fence_for_silent_node() {
            Some((_, fence)) if !is_overdue => Some(fence),
            _ => self.decide_on_withdrawal(),
        };
        way_out.is_some_and(|action| self.memory.failure_of(Some(&action)).is_none())
    }

    /// Returns an alert if the newest unfinished operation has made no progress for `alert_after`, although
    /// it was resumed. There is none if it has another alert, or if a fence or a withdrawal will end it.
    pub(super) fn stuck_operation(&self) -> Option<Alert> {
        let past = self.history.unfinished().into_iter().next()?;
        let last = past.setbacks.last().filter(|setback| setback.at >= past.last_progress())?;

        // Only a person can rewrite the rows or raise the timeouts, so that alert does not wait. Another attempt clears
        // neither alert, unless it makes progress.
        let is_for_rows = last.is_for_rows || self.has_count_failed(past);
        let has_lasted =
            past.setbacks.len() > 1 && self.now >= later(past.last_progress(), self.limits.alert_after);
        let is_stuck = is_for_rows || (has_lasted && !self.has_way_out(past));
        if !is_stuck || self.why_left_to_a_person(past, &self.standing_of(past)).is_some() {
            return None;
        }

        let cures = self.history.outlook(past, Some(self.observation)).cures;
        Some(Alert::Stuck { operation: past.id().to_owned(), message: past.to_string(), cures })
    }
}
