//! The state of an operation: the durable part, and the results of its polls so far.

pub(super) mod ending;
mod lost;
pub(super) mod work;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jiff::{SignedDuration, Timestamp};

use self::ending::Ending;
use self::work::{Undoing, Work};
use super::event::{Effect, Order, WaitReason};
use super::members::late_calls::LateCalls;
use super::members::roll_call::RollCall;
use super::members::roster::Roster;
use super::moves::requests::Requests;
use super::moves::sleepers::Sleepers;
use crate::assess::Assessment;
use crate::fact::Fact;
use crate::hook::Hook;
use crate::journal::{Act, End, Ledger, Record, StopReason, Stopped};
use crate::observation::Observation;
use crate::plan::{Plan, Step};
use crate::policy::Policy;
use crate::ports::{Gateway, StopNode};
use crate::request::NodeRef;
use crate::topology::{Address, HostName, NodeId};
use crate::util::time::later;

/// Time for which a gateway is avoided after it fails to answer. Doubles with each further failure, up to
/// [`LONGEST_BACKOFF`].
const FIRST_BACKOFF: SignedDuration = SignedDuration::from_secs(15);
const LONGEST_BACKOFF: SignedDuration = SignedDuration::from_mins(4);

/// The backoff of a gateway that did not answer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Backoff {
    until: Timestamp,
    length: SignedDuration,
}

/// The state of an operation, for [`step`](super::step).
#[derive(Clone, Debug, PartialEq)]
pub struct State {
    /// The durable part, which replaying the journal restores.
    pub ledger: Ledger,
    pub(super) stage: Stage,
    pub(super) ending: Ending,
    pub(super) roster: Roster,
    pub(super) run: Run,
    pub(super) pacing: Pacing,
    pub(super) work: Work,
}

/// The part of an operation that is under way.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Stage {
    Preflight,
    Step,
    Undo,
    Suspend,
    /// Ends a suspension.
    Continue,
    /// Interrupts a step to repeat the checks before it sets a mark.
    Recheck,
}

impl Stage {
    fn at_resume(ledger: &Ledger, ending: Ending) -> Self {
        match ledger.suspended {
            _ if ending.is_undoing() => Self::Undo,
            Some(_) if ending.is_pausing() => Self::Suspend,
            Some(_) => Self::Continue,
            None if ledger.admitted => Self::Step,
            None => Self::Preflight,
        }
    }

    fn initial_work(self, ledger: &Ledger) -> Work {
        match self {
            Self::Preflight => Work::Preflight { polls: 0 },
            Self::Step => Work::for_step(ledger.plan.steps.get(ledger.cursor)),
            Self::Undo => Work::Undo(Undoing::default()),
            Self::Recheck => Work::Recheck { polls: 0 },
            Self::Suspend => Work::Suspend,
            Self::Continue => Work::Continue { polls: 0, is_checked: false },
        }
    }
}

/// State that is kept across steps, but not across a resume.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Run {
    /// The lines that follow the evidence of the steps in the result.
    pub closing_lines: Vec<String>,
    /// The host of a stopped node that the next poll inspects. See `steps::support::boot`.
    pub inspects_after_stop: Option<HostName>,
    pub resting: BTreeMap<Address, Backoff>,
    /// The time at which the last poll was sent.
    pub asked_at: Option<Timestamp>,
    pub roll_call: RollCall,
    /// The members that the witnesses have last seen down.
    pub down_members: BTreeSet<NodeId>,
    /// The witnesses of the last poll were too few or disagreed, so the next one asks every member.
    pub asks_everyone: bool,
    /// The action that waits for a new roll call, because its facts are old.
    pub held_order: Option<Box<Order>>,
    pub late_calls: LateCalls,
    /// The machines that the caller has stated to be [gone](self::lost).
    pub gone: BTreeSet<NodeRef>,
    /// The gone nodes whose host has failed to answer, each with the time of the last attempt.
    pub silent_hosts: BTreeMap<NodeId, Timestamp>,
    /// Start of the period in which there have been too few witnesses.
    pub blind_since: Option<Timestamp>,
    /// Start of the period in which the cluster has been too unhealthy for the first action.
    pub unfit_since: Option<Timestamp>,
    /// The operations to undo once this repair passes its preflight. The preflight assumes that they are
    /// already undone.
    pub displaced: Vec<Ledger>,
    /// The records of what this repair takes over from them. They precede the first step.
    pub inheritance: Vec<Record>,
    /// The settings that an undo leaves alone, because newer operations have changed them for good.
    pub ceded_settings: BTreeSet<String>,
    /// The observation and the findings of the last poll, if the driver has gathered the inputs of checks for it.
    pub checked: Option<Box<(Observation, Assessment)>>,
    /// The preflight has passed in an earlier run.
    pub is_resumed: bool,
    /// The checks for the next mark have passed.
    pub is_rechecked: bool,
    /// The members with which the checks have last passed in this run, and those that it has added since.
    pub checked_members: Option<BTreeSet<NodeId>>,
    /// The hooks that were started in this run and have not ended. They run one after another.
    pub hooks: Vec<(Hook, NodeId)>,
    /// The hooks of a repair that an earlier run did not finish, and that have not been started again.
    pub interrupted_hooks: Vec<(Hook, NodeId)>,
    /// The operation has nothing to do until the first of `hooks` has ended.
    pub awaits_hook: bool,
    /// The nodes whose `leaving` hook, drain or stop began in this run. A suspension lets only these finish.
    pub finishing: BTreeSet<NodeId>,
    /// The longest time that the scans of one poll took.
    pub longest_scan: SignedDuration,
    pub requests: Requests,
    pub sleepers: Sleepers,
    /// Nodes that were sent a stop command, or are down.
    pub down: BTreeMap<NodeId, Down>,
    /// Interrupted actions that are presumed finished, each with the error if that could not be checked.
    pub over: Vec<(Act, Option<String>)>,
}

/// The timers and retries that the machine keeps for any step.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Pacing {
    pub entered: Option<Timestamp>,
    /// Duration of the scans of the last poll.
    pub scan_took: SignedDuration,
    /// Number of failed actions, and the time of the first.
    pub tries: u32,
    pub failing_since: Option<Timestamp>,
    /// Start of the period in which a precondition of the next action has been unmet.
    pub gate_since: Option<Timestamp>,
    /// The time and the gateway of the last action.
    pub acted_at: Option<Timestamp>,
    pub acted_via: Option<Gateway>,
    /// The hooks that were started in this step or undo, in this run.
    pub hooks: BTreeSet<(Hook, NodeId)>,
    /// Notes that were already reported.
    pub said: BTreeSet<String>,
    /// The reason for the last wait, if it has a type.
    pub reason: Option<WaitReason>,
    /// The next poll is due at this time, or sooner.
    pub wake: Option<Timestamp>,
    pub rest: Option<Rest>,
    /// The stage has waited for a call that may still arrive, which extends its time limit.
    pub has_awaited_late_call: bool,
    /// Interrupted actions that a poll found no longer running, each with the time of that poll.
    pub quiet: Vec<(Act, Timestamp)>,
}

/// A long pause between two polls of a step, during which only roll calls are taken.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Rest {
    pub until: Timestamp,
    pub next_roll_call: Timestamp,
    pub waiting_for: String,
}

impl State {
    /// Creates the state of a new operation.
    pub fn new(plan: Plan) -> Self {
        Self::resume(Ledger::new(plan))
    }

    /// Creates the state of an operation from its replayed journal.
    pub fn resume(ledger: Ledger) -> Self {
        let ending = Ending::from_ledger(&ledger);
        let stage = Stage::at_resume(&ledger, ending);

        // A repair does not wait for its hooks, so a finished step may have an unfinished hook.
        let mut run = Run {
            is_resumed: ledger.admitted,
            late_calls: LateCalls::of_earlier_runs(&ledger),
            ..Run::default()
        };
        if stage == Stage::Step && ledger.plan.request.operation.is_repair() {
            let unfinished = ledger.hooks.iter().filter(|run| run.result.is_none());
            run.interrupted_hooks = unfinished.map(|run| (run.hook, run.node)).collect();
        }

        Self {
            roster: Roster::new(&ledger.plan),
            work: stage.initial_work(&ledger),
            pacing: Pacing::default(),
            ledger,
            stage,
            ending,
            run,
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ledger.ended.is_some()
    }

    /// Returns `true` if the operation removes dead nodes.
    pub(super) fn is_repair(&self) -> bool {
        self.ledger.plan.request.operation.is_repair()
    }

    /// Returns `true` if an undo was accepted, and the guard still runs in its place.
    pub(super) fn is_undo_pending(&self) -> bool {
        self.ending.is_undoing() && self.stage == Stage::Step
    }

    pub(super) fn policy(&self) -> &Policy {
        &self.ledger.plan.policy
    }

    /// Returns all members that can serve as gateways.
    pub(super) fn members(&self) -> Vec<&Gateway> {
        self.roster.gateways(&self.ledger)
    }

    /// Returns all members that can serve as gateways, the most reliable first.
    pub(super) fn ranked_members(&self, at: Timestamp) -> Vec<&Gateway> {
        let mut list = self.members();
        list.sort_by_key(|member| {
            let is_down = self.run.down_members.contains(&member.node);
            (is_down, !self.is_rested(member, at), !self.run.roll_call.is_witness(member.node))
        });
        list
    }

    /// Returns the two most reliable gateways, or as many as there are.
    pub(super) fn gateways(&self, at: Timestamp) -> Vec<&Gateway> {
        let mut list = self.ranked_members(at);
        list.truncate(2);
        list
    }

    /// Returns every gateway that has not failed recently.
    pub(super) fn rested_gateways(&self, at: Timestamp) -> impl Iterator<Item = &Gateway> {
        self.members().into_iter().filter(move |gateway| self.is_rested(gateway, at))
    }

    pub(super) fn is_rested(&self, gateway: &Gateway, at: Timestamp) -> bool {
        self.run.resting.get(&gateway.sql_address).is_none_or(|rest| rest.until <= at)
    }

    /// Avoids a gateway that has failed, for twice as long after each further failure.
    pub(super) fn back_off(&mut self, address: Address, at: Timestamp) {
        let length = match self.run.resting.get(&address) {
            Some(previous) => (previous.length * 2).min(LONGEST_BACKOFF),
            None => FIRST_BACKOFF,
        };
        self.run.resting.insert(address, Backoff { until: later(at, length), length });
    }

    /// Returns the number of members that must agree: two, or one if only one remains.
    pub(super) fn views_needed(&self) -> usize {
        self.ledger.gateways.len().min(2)
    }

    pub(super) fn has_enough_witnesses(&self) -> bool {
        self.run.roll_call.count_witnesses() >= self.views_needed()
    }

    /// Returns `true` while the operation can still be refused, because it has changed nothing.
    pub(super) fn has_changed_nothing(&self) -> bool {
        self.ledger.cursor == 0
            && !self.ledger.attempted
            && self.ledger.saved.is_empty()
            && self.run.displaced.is_empty()
    }

    /// Returns the nodes that are members, or would be without this operation's marks.
    pub(super) fn unmarked_by_others(&self, obs: &Observation) -> BTreeSet<NodeId> {
        let unmarked = obs.nodes.values().filter(|node| node.decommissioning != Fact::Known(true));
        let taken_over = self.ledger.plan.change.remove.iter().filter(|node| self.ledger.plan.adopts(**node));
        unmarked.map(|node| node.id).chain(self.ledger.marked.iter().chain(taken_over).copied()).collect()
    }

    pub(super) fn current_step(&self) -> Option<&Step> {
        self.ledger.plan.steps.get(self.ledger.cursor)
    }

    pub(super) fn stop_target(&self, node: NodeId, at: Timestamp) -> Option<StopNode> {
        let leaving = self.ledger.plan.leaving(node)?;
        Some(StopNode {
            node,
            address: leaving.address.clone(),
            host: leaving.host.clone(),
            via: (*self.gateways(at).first()?).clone(),
            deadline: self.policy().stop_deadline.unsigned_abs(),
        })
    }

    pub(super) fn enter(&mut self, stage: Stage, at: Timestamp) {
        self.stage = stage;
        self.pacing = Pacing { entered: Some(at), ..Pacing::default() };
        self.work = stage.initial_work(&self.ledger);
    }

    pub(super) fn record(&mut self, record: Record, effects: &mut VecDeque<Effect>) {
        // The state machine produces its records in order, so only a bug can make this fail. Stop the
        // operation in that case.
        if let Err(e) = self.ledger.apply(&record) {
            self.ledger.ended = Some(End::Stopped(Stopped::new(StopReason::Journal, e.to_string())));
            return;
        }
        effects.push_back(Effect::Record(record));
    }
}

/// Returns the pause after a scan of the meta ranges, so that scans take a tenth of the time. It has a limit: one slow scan must
/// not put the operation to sleep for hours.
pub(super) fn scan_pause(state: &State) -> SignedDuration {
    let nine_times = state.pacing.scan_took.checked_mul(9).unwrap_or(SignedDuration::MAX);
    nine_times.min(state.policy().stall_after / 2)
}

/// A node that was sent a stop command, or is down. See `steps::support::down`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Down {
    /// Start time of its process before the stop, as the remaining members report it.
    pub started_at: Option<Timestamp>,
    /// Its stop command succeeded in this run.
    pub is_told: bool,
    /// Time since which its host has continuously reported that the process has exited.
    pub ended_since: Option<Timestamp>,
    /// Time since which its liveness has also been expired.
    pub expired_since: Option<Timestamp>,
    /// It was seen running again after that.
    pub is_back: bool,
}
