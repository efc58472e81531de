//! The state machine, which makes every decision of an operation. It uses no async code, no clock and no I/O.
//!
//! A driver calls [`Machine::next_output`], performs the output, and passes what it has learned to
//! [`Machine::handle`]. Inside, a [`Transition`] changes the state and queues effects, and the machine
//! releases them one by one, as far as the [`Permit`] allows.

mod actions;
mod exit;
mod freshness;
mod inputs;
mod io;
mod outage;
mod outputs;
mod permit;
mod sight;
mod silent_hosts;
mod sync;
#[cfg(test)]
mod tests;
mod transition;
mod waits;

use std::collections::{BTreeSet, VecDeque};

use jiff::Timestamp;

use super::event::{Looked, Nudged, Order, Progress};
use super::state::{Stage, State};
use super::steps::stages::rows;
use crate::comparison::Crash;
use crate::journal::{Act, Ledger, Record};
use crate::observation::roll_call::RollCall;
use crate::observation::{Observation, Reply};
use crate::plan::{Plan, Step};
use crate::request::NodeRef;
use crate::topology::{Gateway, RangeId};
pub(super) use io::{CompareOrder, Extension, Input, JournalState, Output, Sleep};
use outage::Outage;
use permit::{Permit, Urgency};
use transition::{Answer, Transition};

/// The state of a run. Its fields are private, so that the driver cannot change it.
#[derive(Debug)]
pub(super) struct Machine {
    state: State,
    turn: Turn,
    permit: Permit,
    store_outage: Option<Outage>,
    /// Outputs that need neither the journal nor the lock. They come before all others.
    without_permit: VecDeque<Output>,
    /// The outputs that transitions have queued, and that the permit has not released yet.
    effects: VecDeque<Output>,
    /// The answer to the last effect. The journal, the lock and the caller are heard before it.
    answer: Option<Answer>,
    /// The sleep that is under way. It is output again until it is answered.
    sleep: Option<Sleep>,
    /// The answers to requests for moves, which must survive a poll that is discarded.
    nudged: Vec<(RangeId, Nudged)>,
    /// The state of the first hook in the queue of the run.
    hook: HookState,
    /// The ledger without the action that is queued. A run that ends before the action must not report it.
    ledger_before_action: Option<Ledger>,
    is_lease_extended: bool,
    /// The operations that block this repair have yet to be undone.
    must_make_way: bool,
    /// The guard has recommissioned without a record, so the run ends once it has read its lease.
    has_unrecorded_recommission: bool,
    /// The first record of a new operation is not durable yet, so there is nothing to resume.
    lacks_journal: bool,
}

/// The position in the cycle that precedes each effect.
///
/// If an output is not answered, because the driver's future was dropped, the cycle starts again.
#[derive(Debug, Default)]
enum Turn {
    /// The journal and the lease must be read.
    #[default]
    Sync,
    /// They allow the next effect.
    Release,
    /// No effect was left, and the caller has been heard.
    Decide,
    /// The lease is being extended for an action.
    Extend(Box<Order>),
    /// The members have confirmed the facts of an action, and the lease must be read again.
    Refreshed(Box<Order>),
    /// The lease outlasts the action.
    Act(Box<Order>),
    /// The run has ended, and no longer depends on the journal or the lock.
    Close,
}

#[derive(Debug, Default, PartialEq)]
enum HookState {
    #[default]
    NotStarted,
    Running,
    Ended(Result<(), String>),
}

impl Machine {
    pub(super) fn begin(plan: Plan) -> Self {
        let record = Record::Begun { plan: Box::new(plan.clone()) };
        Self {
            effects: [Output::Record(record)].into(),
            lacks_journal: true,
            ..Self::resume(Ledger::new(plan))
        }
    }

    pub(super) fn resume(ledger: Ledger) -> Self {
        Self {
            state: State::resume(ledger),
            turn: Turn::Sync,
            permit: Permit::default(),
            store_outage: None,
            without_permit: VecDeque::new(),
            effects: VecDeque::new(),
            answer: Some(Answer::Start),
            sleep: None,
            nudged: Vec::new(),
            hook: HookState::NotStarted,
            ledger_before_action: None,
            is_lease_extended: false,
            must_make_way: false,
            has_unrecorded_recommission: false,
            lacks_journal: false,
        }
    }

    pub(super) fn see_members(&mut self, observation: &Observation) {
        self.state.roster.update(&self.state.ledger, observation);
        self.state.comparisons.note_ranges(observation);
    }

    pub(super) fn cede_settings(&mut self, names: Vec<String>) {
        self.state.others.cede_settings(names);
    }

    /// Notes the caller's statement that these machines will never come back.
    pub(super) fn state_gone(&mut self, machines: Vec<NodeRef>) {
        self.state.gone.note_statement(machines);
    }

    pub(in crate::execute) fn skip_row_counts(&mut self) {
        if self.state.is_repair() {
            self.record(Record::CountsSkipped);
        }
    }

    pub(super) fn note_asker(&mut self, by: Option<String>) {
        if by.is_some() {
            self.state.ending.asker = by;
        }
    }

    pub(super) fn accept(&mut self, checks: BTreeSet<String>) {
        self.record(Record::Accepted { checks });
    }

    /// Notes the operations to undo before the first step of this repair.
    pub(super) fn displace(&mut self, others: Vec<Ledger>) {
        self.state.others.displace(others);
        self.must_make_way = true;
    }

    pub(super) fn inherit_settings(&mut self, holder: Option<&Ledger>, observation: &Observation) {
        self.state.comparisons.note_ranges(observation);
        let will_hold = rows::repair::must_switch_balancing_off(&self.state);
        self.state.others.bequeath_to(&self.state.ledger, holder, will_hold, observation);
    }

    pub(super) fn note_crashes(&mut self, crashes: Vec<Crash>) {
        self.state.others.note_crashes(crashes);
    }

    pub(super) fn ledger(&self) -> &Ledger {
        &self.state.ledger
    }

    pub(super) fn is_guarding(&self) -> bool {
        !self.state.has_ended() && self.state.is_guarding()
    }

    /// Returns `false` once the comparison that the driver has begun is no longer wanted.
    pub(super) fn is_comparing(&self) -> bool {
        !self.state.has_ended() && self.state.is_comparison_due()
    }

    /// Returns `true` if the guard must act on these answers at once.
    pub(super) fn is_emergency(&self, at: Timestamp, replies: &[Reply]) -> bool {
        let call = RollCall::new(&self.state.members(), replies);
        self.state.is_emergency(&call, at)
    }

    /// Returns `true` if the driver must watch the members during a poll or a mark.
    pub(super) fn needs_watch(&self) -> bool {
        self.state.stage == Stage::Step && self.is_guarding()
    }

    /// Returns `true` for the guard's recommission, which any member may perform.
    pub(super) fn is_guard_action(&self, act: &Act) -> bool {
        Urgency::of_action(&self.state, act) == Urgency::GuardActs
    }

    /// Returns all remaining members, the most reliable first.
    pub(super) fn ranked_members(&self, at: Timestamp) -> Vec<&Gateway> {
        self.state.ranked_members(at)
    }

    pub(super) fn observation(&self, looked: &Looked) -> Observation {
        sight::observation(&self.state, looked)
    }

    /// Returns the number and the name of the current step, for tracing.
    pub(super) fn position(&self) -> (usize, &'static str) {
        let name = match self.state.stage {
            Stage::Step => self.state.current_step().map_or("end", Step::name),
            Stage::Preflight => "preflight",
            Stage::Undo => "undo",
            Stage::Suspend => "pause",
            Stage::Continue => "continue",
            Stage::Recheck => "recheck",
            Stage::Rows(_) => "rows",
        };
        (self.state.ledger.cursor + 1, name)
    }

    fn transition(&mut self, at: Timestamp) -> Transition<'_> {
        Transition { state: &mut self.state, at, effects: &mut self.effects }
    }

    pub(super) fn record(&mut self, record: Record) {
        self.effects.extend(self.state.apply(record).map(Output::Record));
    }

    fn notify_now(&mut self, progress: Progress) {
        self.without_permit.push_back(Output::Notify(progress));
    }

    /// Returns `true` if the queued effects must wait for the end of an outage.
    fn do_effects_await_store(&self) -> bool {
        let needs_store =
            self.effects.iter().any(|effect| matches!(effect, Output::Record(_) | Output::Act(_)));
        self.store_outage.is_some() && (needs_store || self.state.has_ended())
    }

    fn is_hook_due(&self) -> bool {
        self.state.hooks.current().is_some() && self.hook == HookState::NotStarted
    }

    fn queued_action(&self) -> Option<&Act> {
        self.effects.iter().find_map(|effect| match effect {
            Output::Act(order) => Some(&order.act),
            _ => None,
        })
    }

    /// Returns whether the next work is the guard's, which needs less from the journal and the lock.
    fn urgency(&self) -> Urgency {
        match self.queued_action() {
            Some(act) => Urgency::of_action(&self.state, act),
            _ if self.is_guarding() && !self.is_hook_due() => Urgency::GuardPolls,
            _ => Urgency::Normal,
        }
    }
}
