//! The state of an operation: the durable part, and the results of its polls so far.

mod clearance;
mod comparisons;
pub(super) mod ending;
mod hooks;
mod interrupted;
mod lost;
mod notes;
mod others;
mod restarts;
mod returns;
mod schedule;
mod stops;
mod timers;
pub(super) mod work;

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};

use self::clearance::Clearance;
use self::comparisons::Comparisons;
pub(super) use self::comparisons::Occasion;
use self::ending::{Course, Ending};
use self::hooks::HookQueue;
use self::interrupted::Interrupted;
use self::lost::GoneMachines;
use self::notes::Notes;
use self::others::OtherOperations;
use self::restarts::Restarts;
use self::returns::Returns;
pub(super) use self::schedule::Rest;
use self::schedule::Schedule;
pub(super) use self::stops::Down;
use self::stops::Stops;
use self::timers::Timers;
use self::work::{Proving, Undoing, Work};
use super::event::Order;
use super::guard::{Input, Phase, Sighting, Timing};
use super::members::late_calls::LateCalls;
use super::members::roster::Roster;
use super::members::witnesses::Witnesses;
use super::moves::requests::Requests;
use super::moves::sleepers::Sleepers;
use crate::assess::Assessment;
use crate::comparison::Crash;
use crate::fact::Fact;
use crate::journal::{End, Ledger, Record, StopReason, Stopped};
use crate::observation::Observation;
use crate::observation::roll_call::RollCall;
use crate::plan::Step;
use crate::policy::Policy;
use crate::ports::{Gateway, StopNode};
use crate::topology::NodeId;

/// The state of an operation.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct State {
    /// The durable part, which replaying the journal restores.
    pub(super) ledger: Ledger,
    pub(super) stage: Stage,
    pub(super) ending: Ending,
    pub(super) work: Work,
    pub(super) guard: Phase,

    // The members and their machines.
    pub(super) roster: Roster,
    pub(super) witnesses: Witnesses,
    pub(super) clearance: Clearance,
    pub(super) comparisons: Comparisons,
    /// A repair has switched time-series balancing off in this run, has found it off, or has failed to write it.
    pub(super) is_balancing_settled: bool,
    pub(super) stops: Stops,
    pub(super) restarts: Restarts,
    pub(super) returns: Returns,
    pub(super) gone: GoneMachines,

    // The work that goes on beside the polls.
    pub(super) hooks: HookQueue,
    pub(super) requests: Requests,
    pub(super) sleepers: Sleepers,
    pub(super) late_calls: LateCalls,
    pub(super) interrupted: Interrupted,
    pub(super) others: OtherOperations,

    pub(super) timers: Timers,
    pub(super) schedule: Schedule,
    pub(super) notes: Notes,

    // Only the machine uses these three.
    /// The stop for a failed mark, which waits until that mark is taken back.
    pub(super) deferred_stop: Option<Stopped>,
    /// The action that waits for a new roll call, because its facts are old.
    pub(super) held_order: Option<Box<Order>>,
    /// The observation and the findings of the last poll, if the driver has gathered the inputs of checks for
    /// it.
    pub(super) checked: Option<Box<(Observation, Assessment)>>,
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
    /// Interrupts a step to repeat the checks before it sets a mark or starts a node.
    Recheck,
    /// Interrupts the checks or a step until every time-series range has a good count.
    Rows(Occasion),
}

impl Stage {
    /// Returns the stage with which a resumed operation begins. `Suspend` completes a pause, and `Continue`
    /// ends one. `Preflight` has the checks before the first step, and `admitted` means that they have
    /// passed.
    fn at_resume(ledger: &Ledger, ending: &Ending) -> Self {
        match ledger.suspended {
            _ if ending.is_undoing() => Self::Undo,
            Some(_) if ending.is_pausing() => Self::Suspend,
            _ if ledger.is_data_held() => Self::Rows(Occasion::Hold),
            Some(_) => Self::Continue,
            None if ledger.admitted => Self::Step,
            None => Self::Preflight,
        }
    }

    /// Returns the stage that has waited for the rows to be compared. The checks run again, because that may have
    /// taken hours.
    pub(super) fn after_rows(ledger: &Ledger, occasion: Occasion) -> Self {
        let is_balancing = ledger.plan.steps.get(ledger.cursor) == Some(&Step::AwaitBalance);
        if !ledger.admitted {
            Self::Preflight
        } else if ledger.suspended.is_some() {
            Self::Continue
        } else if occasion == Occasion::Move && !is_balancing {
            Self::Recheck
        } else {
            Self::Step
        }
    }

    /// Returns the empty state that this stage keeps between its polls.
    fn initial_work(self, ledger: &Ledger) -> Work {
        match self {
            Self::Preflight => Work::Preflight { polls: 0 },
            Self::Step => Work::for_step(ledger.plan.steps.get(ledger.cursor)),
            Self::Undo => Work::Undo(Undoing::default()),
            Self::Recheck => Work::Recheck { polls: 0 },
            Self::Rows(_) => Work::Rows(Proving::default()),
            Self::Suspend => Work::Suspend,
            Self::Continue => Work::Continue { polls: 0, is_checked: false },
        }
    }
}

impl State {
    /// Creates the state of an operation from its replayed journal.
    pub(super) fn resume(ledger: Ledger) -> Self {
        let ending = Ending::from_ledger(&ledger);
        let stage = Stage::at_resume(&ledger, &ending);

        let continues_repair = stage == Stage::Step && ledger.plan.request.operation.is_repair();
        let mut clearance = Clearance::default();
        // An earlier run has passed the preflight. After this interruption, the checks run again before a
        // mark.
        if ledger.admitted {
            clearance.note_gap();
        }

        Self {
            stage,
            ending,
            work: stage.initial_work(&ledger),
            guard: Phase::from_ledger(&ledger),
            roster: Roster::new(&ledger.plan),
            witnesses: Witnesses::default(),
            clearance,
            comparisons: Comparisons::default(),
            is_balancing_settled: false,
            stops: Stops::default(),
            restarts: Restarts::default(),
            returns: Returns::default(),
            gone: GoneMachines::default(),
            hooks: if continues_repair { HookQueue::of_repair(&ledger) } else { HookQueue::default() },
            requests: Requests::default(),
            sleepers: Sleepers::default(),
            late_calls: LateCalls::of_earlier_runs(&ledger),
            interrupted: Interrupted::default(),
            others: OtherOperations::default(),
            timers: Timers::default(),
            schedule: Schedule::default(),
            notes: Notes::default(),
            deferred_stop: None,
            held_order: None,
            checked: None,
            ledger,
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ledger.ended.is_some()
    }

    /// Returns `true` if the operation removes dead nodes.
    pub(super) fn is_repair(&self) -> bool {
        self.ledger.plan.request.operation.is_repair()
    }

    /// Returns the members that a count of this or another operation has crashed.
    pub(super) fn crashes(&self) -> impl Iterator<Item = &Crash> {
        self.ledger.crashes.iter().chain(self.others.crashes())
    }

    /// Returns `true` if an undo was accepted, and the guard still runs in its place.
    pub(super) fn is_undo_pending(&self) -> bool {
        self.ending.is_undoing() && self.stage == Stage::Step
    }

    /// Returns `true` while the guard needs the operation to keep running. An undo has yet to recommission
    /// its nodes.
    pub(super) fn is_guarding(&self) -> bool {
        !matches!(self.stage, Stage::Suspend | Stage::Continue | Stage::Recheck | Stage::Rows(_))
            && self.guard.is_needed(&self.ledger)
    }

    /// Returns `true` if ranges may be dropping replicas that the smaller cluster does not need, such as from
    /// five to three. Goes by the guard's state if that is `Dropping` or `Over`, and otherwise by the plan.
    /// Unlike [`is_guarding`](Self::is_guarding), this ignores the stage of the run.
    pub(super) fn may_drop_replicas(&self) -> bool {
        match self.guard {
            Phase::Dropping { .. } => true,
            Phase::Over => false,
            _ => self.ledger.plan.drops_replicas(),
        }
    }

    /// Returns `true` if the rows of time-series replicas are to be compared before the next poll. That must not
    /// delay the guard, an undo, a stop or a pause.
    pub(super) fn is_comparison_due(&self) -> bool {
        let follows_plan =
            matches!(self.ending.course, Course::Finish | Course::PauseAt(_)) && self.ending.halt.is_none();
        self.comparisons.wanted().is_some()
            && follows_plan
            && !self.members().is_empty()
            && !self.is_guarding()
    }

    /// Returns what the guard needs to know from the roll call `call`, such as which members are down.
    /// Returns nothing of that unless a step of the plan runs, because the guard acts only then.
    pub(super) fn sighting(&self, call: &RollCall, at: Timestamp) -> Sighting {
        if self.stage != Stage::Step {
            return Sighting::default();
        }

        let age = |time| at.duration_since(time);
        let timing = Timing {
            since_entry: self.timers.entered().map(age),
            since_action: self.timers.acted_at().map(age),
        };
        Sighting::new(&self.ledger, &self.roster, call, timing)
    }

    pub(super) fn is_emergency(&self, call: &RollCall, at: Timestamp) -> bool {
        self.guard.emergency(&self.sighting(call, at)).is_some()
    }

    pub(super) fn policy(&self) -> &Policy {
        &self.ledger.plan.policy
    }

    pub(super) fn members(&self) -> Vec<&Gateway> {
        self.roster.gateways(&self.ledger)
    }

    /// Returns all members that can serve as gateways, the most reliable first.
    pub(super) fn ranked_members(&self, at: Timestamp) -> Vec<&Gateway> {
        let mut list = self.members();
        list.sort_by_key(|member| self.witnesses.rank(member, at));
        list
    }

    /// Returns the two most reliable gateways, or as many as there are.
    pub(super) fn gateways(&self, at: Timestamp) -> Vec<&Gateway> {
        let mut list = self.ranked_members(at);
        list.truncate(2);
        list
    }

    pub(super) fn gateways_past_backoff(&self, at: Timestamp) -> impl Iterator<Item = &Gateway> {
        self.members().into_iter().filter(move |gateway| self.witnesses.is_past_backoff(gateway, at))
    }

    /// Returns the number of members that must agree: two, or one if only one remains.
    pub(super) fn views_needed(&self) -> usize {
        self.ledger.gateways.len().min(2)
    }

    pub(super) fn has_enough_witnesses(&self) -> bool {
        self.witnesses.roll_call().count_witnesses() >= self.views_needed()
    }

    /// Returns `true` while the operation can still be refused, because it has changed nothing.
    pub(super) fn has_changed_nothing(&self) -> bool {
        self.ledger.cursor == 0
            && !self.ledger.attempted
            && self.ledger.saved.is_empty()
            && self.others.displaced().is_empty()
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

    /// Returns what the ports need to stop a leaving node, or to look for its process.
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

    /// Begins a stage or the next step, and resets the state that belongs to the previous one.
    pub(super) fn enter(&mut self, stage: Stage, at: Timestamp) {
        self.stage = stage;
        self.work = stage.initial_work(&self.ledger);
        self.guard = Phase::from_ledger(&self.ledger);
        self.deferred_stop = None;

        self.timers = Timers::default();
        self.timers.enter(at);
        self.schedule.enter_stage();
        self.comparisons.enter_stage();
        self.hooks.enter_stage();
        self.interrupted.enter_stage();
        self.notes.allow_repeats();
    }

    /// Applies a record to the ledger and the guard, and returns it if it is to be journalled.
    pub(super) fn apply(&mut self, record: Record) -> Option<Record> {
        // The state machine produces its records in order, so only a bug can make this fail. Stop the
        // operation in that case.
        if let Err(e) = self.ledger.apply(&record) {
            self.ledger.ended = Some(End::Stopped(Stopped::new(StopReason::Journal, e.to_string())));
            return None;
        }
        self.guard.advance(Input::Recorded { is_recommissioned: !self.ledger.withdrawn.is_empty() });
        Some(record)
    }
}

/// Returns the pause after a scan of the meta ranges, so that scans take a tenth of the time. It has a limit:
/// one slow scan must not put the operation to sleep for hours.
pub(super) fn scan_pause(state: &State) -> SignedDuration {
    let nine_times = state.schedule.last_scan().checked_mul(9).unwrap_or(SignedDuration::MAX);
    nine_times.min(state.policy().stall_after / 2)
}
