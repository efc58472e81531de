//! Begins the actions and hooks that a step asks for, and journals their results.

use super::io::Output;
use super::transition::Transition;
use crate::execute::event::Wait;
use crate::execute::event::{Order, Progress};
use crate::execute::members::late_calls::Call;
use crate::execute::report::text::describe_action;
use crate::execute::state::Stage;
use crate::execute::steps;
use crate::execute::steps::hook;
use crate::execute::steps::vocabulary::names::name;
use crate::execute::steps::waits::limits;
use crate::hook::Hook;
use crate::journal::{Act, ActResult, Record, StopReason, Stopped};
use crate::ports::{PortError, PortErrorKind};
use crate::topology::NodeId;
use crate::util::time::later;

impl Transition<'_> {
    pub(super) fn queue_action(&mut self, act: Act) {
        let Some(order) = self.prepare_order(act.clone()) else {
            let message = "the plan has no remaining member to work through";
            return self.stop(Stopped::new(StopReason::GateClosed, message));
        };

        // Within one step, the guard may recommission nodes, and they are then marked again. Each such switch
        // is a new action, so restart the count of failed attempts.
        let last = self.state.ledger.last.as_ref().map(|(last, _)| last);
        let reverses_last_action = matches!(
            (last, &act),
            (Some(Act::Mark { .. }), Act::Recommission { .. })
                | (Some(Act::Recommission { .. }), Act::Mark { .. })
        );
        if reverses_last_action {
            self.state.timers.turn_to_next_action();
        }

        self.state.interrupted.note_running(&act);
        self.record(Record::Intent { step: self.state.ledger.cursor, act: act.clone() });
        // A record that the ledger rejects ends the operation.
        if self.state.has_ended() {
            return;
        }

        self.state.timers.begin_action(order.via.clone());
        self.notify(Progress::Acting { act });
        self.effects.push_back(Output::Act(Box::new(order)));
    }

    /// Completes an action with what the driver needs to perform it: its gateway, its deadline, and the node
    /// or host that it acts on. Returns `None` if no member can be the gateway.
    fn prepare_order(&mut self, act: Act) -> Option<Order> {
        let state = &mut *self.state;
        let mut gateways = state.gateways(self.at).into_iter().cloned();
        let deadline = limits::act_deadline(state, &act);
        let mut order =
            Order { act, via: gateways.next()?, also: None, target: None, certify: None, deadline };

        match &order.act {
            // The final count of replicas goes through a second member too.
            Act::Confirm { .. } => order.also = gateways.next(),
            Act::Drain { node } | Act::Stop { node } => order.target = state.stop_target(*node, self.at),
            Act::Certify { job } | Act::RestoreCertificates { job } | Act::CleanCertificates { job } => {
                order.certify = Some(steps::certify::job(state, self.at, job));
            }
            // Marking the node again after this recommission needs fresh checks.
            Act::Recommission { .. } => {
                state.clearance.expire_recheck();
                state.comparisons.outdate_proof();
            }
            Act::Mark { .. } | Act::Start { .. } => state.comparisons.note_data_may_move(),
            Act::Recopy { range, .. } => state.comparisons.note_recopy(*range),
            _ => {}
        }
        Some(order)
    }

    pub(super) fn finish_action(&mut self, result: ActResult) {
        if let ActResult::Failed { kind, message } = &result {
            self.note_failure(*kind, message);
        }
        self.record_outcome(result);
    }

    /// The step repeats the action, and its earlier failures no longer count.
    pub(super) fn finish_part_of_action(&mut self, error: &PortError) {
        let message = error.chain();
        self.state.timers.turn_to_next_action();
        self.note(format!("the copy goes on; {message}"));
        self.record_outcome(ActResult::Failed { kind: error.kind(), message });
    }

    fn record_outcome(&mut self, result: ActResult) {
        self.state.timers.end_action(self.at);
        self.state.work.forget_stale_facts();
        self.record(Record::Outcome { step: self.state.ledger.cursor, result });
        self.poll();
    }

    /// Counts a failed action. After a transient error or a recommission, also tells the caller, and avoids
    /// that gateway for a while.
    fn note_failure(&mut self, kind: PortErrorKind, message: &str) {
        let state = &mut *self.state;
        let via = state.timers.note_failure(self.at);

        // The step reports any other failure itself.
        let Some(act) = state.ledger.pending.clone() else { return };
        if !kind.is_transient() && !matches!(act, Act::Recommission { .. }) {
            return;
        }

        if let Some(gateway) = via {
            state.witnesses.back_off(gateway.sql_address, self.at);
            // A mark or a recommission without an answer may still reach that gateway.
            if kind.may_arrive_late()
                && let Some(call) = Call::of(&act)
            {
                state.late_calls.expect(call, [gateway.node]);
            }
        }
        self.note(format!("failed to {}: {message}", describe_action(&act)));
    }

    pub(super) fn queue_hook(&mut self, hook: Hook, node: NodeId) {
        self.record(Record::HookStarted { hook, node });
        self.state.hooks.start((hook, node));
        self.poll();
    }

    /// Sleeps until the running hook has ended. The hook has its own deadline.
    pub(super) fn await_hook(&mut self) {
        let Some((hook, node)) = self.state.hooks.current() else {
            return self.poll();
        };

        self.state.hooks.set_awaited(true);
        let waiting_for = format!("the {hook} hook for {}", name(&self.state.ledger, node));
        self.sleep(later(self.at, self.state.policy().poll), Wait::For(waiting_for));
    }

    pub(super) fn finish_hook(&mut self, result: Result<(), String>) {
        if self.state.has_ended() {
            return;
        }

        let Some((hook, node)) = self.state.hooks.finish_current() else { return };
        self.record(Record::HookEnded { hook, node, error: result.err() });

        let ledger = &self.state.ledger;
        let failure = ledger.hook(hook, node).and_then(|run| hook::failure_warning(ledger, run));
        match failure {
            // No step of a repair waits for the result, so nothing else would show it now.
            Some(warning) if self.state.stage == Stage::Step && self.state.is_repair() => self.warn(warning),
            failure => self.warn_in_result(failure),
        }
    }
}
