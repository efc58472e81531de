//! A driver for the machine that injects faults, and judges each action when it begins.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use jiff::SignedDuration;

use super::store::{Store, Trouble};
use super::world::{Queue, World, address, host};
use crate::assess::details::QueriedFacts;
use crate::assess::run_checks;
use crate::execute::event::{Look, Order};
use crate::execute::machine::{Input, Machine, Output, Sleep};
use crate::execute::{Act, ActResult, Cancel, End, Ledger, Progress, Record, StopReason};
use crate::plan::Plan;
use crate::ports::PortErrorKind;
use crate::topology::NodeId;

/// An event that may be injected before a poll is answered.
#[derive(Clone, Debug)]
pub(super) enum Mishap {
    Nothing,
    /// The allocator takes this many steps.
    Move(u8),
    KillStaying,
    ReviveStaying,
    KillLeaving,
    CutLeaving,
    HealLeaving,
    Recommission,
    FreezeAllocator,
    ThawAllocator,
    /// This node stops answering queries.
    Silence(u32),
    Speak,
    LoseNextAct,
    FailNextAct,
    CrashAndResume,
    CancelLeave,
    RequestUndo,
    Shutdown,
    /// A pause is due in this many seconds.
    Pause(u8),
    FailNextHook,
    Store(Trouble),
    Queue(Queue),
    /// The executor is killed during the next action, and an undo follows. An interrupted mark takes effect
    /// this many seconds later.
    CrashInNextActThenUndo(u8),
}

#[derive(Clone, Copy)]
pub(super) enum Cut {
    ForPolls(usize),
    ForEver,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum AfterCrash {
    Resume,
    Undo,
}

pub(super) type ActFilter = fn(&Act) -> bool;

pub(super) struct Run {
    pub world: World,
    machine: Machine,
    pub store: Store,
    /// The caller's requests that the machine has not heard yet.
    requests: VecDeque<Input>,
    /// The result of the running hook.
    hook: Option<Result<(), String>>,
    fails_hook: bool,
    leaving: Vec<u32>,
    loses_next_answer: bool,
    fails_next_act: bool,
    orphan: Option<u8>,
    /// Matching actions fail with an unreachable host for this many seconds, starting with the first one.
    pub unreachable_for: Option<(ActFilter, i64)>,
    unreachable_until: Option<jiff::Timestamp>,
    /// If set, the first leaving node is cut off once it is empty.
    pub cut_when_empty: Option<Cut>,
    /// If set, the executor is killed in the first stop, after the process has ended but before its owner is
    /// disabled.
    pub killed_in_stop: Option<AfterCrash>,
    pub before_action: fn(&mut World),
    /// The caller asks for a pause as soon as the machine waits for the store.
    pub pauses_in_outage: bool,
    /// Another process takes the lock during a recommission.
    pub is_taken_over_in_recommission: bool,
    /// When the machine last decided, the journal was behind or the lease had expired.
    was_store_in_trouble: bool,
    /// The state of the world at the last poll.
    seen: Option<World>,
    confirmed: BTreeMap<NodeId, u64>,
    replayed: usize,
}

impl Run {
    pub(super) fn new(world: World, plan: Plan) -> Self {
        let leaving = plan.leaving.iter().map(|l| l.node.0).collect();
        Self {
            world,
            store: Store::new(plan.clone()),
            machine: Machine::resume(Ledger::new(plan)),
            requests: VecDeque::new(),
            hook: None,
            fails_hook: false,
            leaving,
            loses_next_answer: false,
            fails_next_act: false,
            orphan: None,
            unreachable_for: None,
            unreachable_until: None,
            cut_when_empty: None,
            killed_in_stop: None,
            before_action: |_| {},
            pauses_in_outage: false,
            is_taken_over_in_recommission: false,
            was_store_in_trouble: false,
            seen: None,
            confirmed: BTreeMap::new(),
            replayed: 0,
        }
    }

    /// Returns `true` for a recommission that is part of no undo or pause, while a remaining member is down.
    fn is_by_the_guard(&self, act: &Act) -> bool {
        let is_pausing = self.machine.ledger().suspended.is_some();
        matches!(act, Act::Recommission { .. }) && self.is_member_down() && !self.is_undoing() && !is_pausing
    }

    fn is_member_down(&self) -> bool {
        let nodes = &self.seen.as_ref().unwrap().nodes;
        nodes.iter().any(|(id, node)| !node.is_marked && (!node.up || self.world.cut.contains(id)))
    }

    /// An undo begins once its request is durable and the lease is valid. The guard stays on duty until then.
    fn is_undoing(&self) -> bool {
        self.machine.ledger().cancel == Some(Cancel::Undo) && !self.was_store_in_trouble
    }

    fn assert_act_is_safe(&self, order: &Order) {
        if !self.is_by_the_guard(&order.act) {
            self.store.assert_allows_action(&order.act, self.world.now);
        }

        let plan = &self.machine.ledger().plan;
        assert!(self.machine.ledger().admitted, "an action before the preflight");
        assert!(!self.leaving.contains(&order.via.node.0), "a leaving node is the gateway");
        match &order.act {
            Act::Mark { nodes } => {
                let leaving: Vec<NodeId> = plan.leaving.iter().map(|l| l.node).collect();
                let mut batches = leaving.chunks(plan.request.options.at_a_time(leaving.len()));
                assert!(batches.any(|batch| batch == nodes), "{nodes:?} are no batch of {leaving:?}");
                let before = self.machine.ledger().marked.iter().filter(|n| !nodes.contains(n));
                for node in before {
                    assert_eq!(self.world.replicas(node.0), 0, "marked before node {} was empty", node.0);
                }
            }
            Act::Stop { node } => {
                let seen = self.seen.as_ref().unwrap();
                assert!(seen.nodes[&node.0].is_marked, "stopped without a mark");
                assert_eq!(seen.replicas(node.0), 0, "stopped with replicas");
                // An undo may repeat the stop of a node that is already down, without a confirmation.
                let is_repeated_by_undo =
                    self.machine.ledger().cancel == Some(Cancel::Undo) && !seen.nodes[&node.0].up;
                assert!(
                    is_repeated_by_undo || self.confirmed.get(node) == Some(&0),
                    "stopped without confirmation"
                );
                for (id, n) in &seen.nodes {
                    let is_allowed = is_repeated_by_undo || n.up || self.leaving.contains(id);
                    assert!(is_allowed, "stopped while member {id} was down");
                }
            }
            Act::Confirm { .. } => {
                let other = order.also.as_ref().map(|also| also.node);
                assert!(other.is_some_and(|other| other != order.via.node), "confirmed by one member alone");
                assert!(!self.leaving.contains(&other.unwrap().0), "a leaving node confirms");
            }
            Act::Start { host, join, .. } => {
                let there = self.world.nodes.values().filter(|n| n.host == *host).count();
                assert_eq!(there, 0, "started twice");
                assert!(!join.is_empty() && !join.contains(&address(host)));
                assert!(self.leaving.iter().all(|l| !join.contains(&address(&self.world.nodes[l].host))));
            }
            Act::Recommission { nodes } => {
                assert!(nodes.iter().all(|n| self.machine.ledger().marked.contains(n)));
                // A node whose stop was begun may be recommissioned only while it is still up.
                let up = |n: &NodeId| self.world.nodes[&n.0].up;
                assert!(nodes.iter().all(|n| !self.machine.ledger().stopped.contains(n) || up(n)));
            }
            _ => {}
        }
    }

    fn report(&mut self, input: Input) {
        self.machine.handle(self.world.now, input);
    }

    fn ask(&mut self, how: Cancel) {
        self.requests.push_back(Input::Cancel(how));
    }

    /// Replaces the machine with one that knows only the durable records, as after a crash.
    pub(super) fn resume(&mut self) {
        self.store.reopen();
        self.machine = Machine::resume(Ledger::replay(&self.store.records).unwrap());
        self.confirmed.clear();
        self.hook = None;
    }

    /// Plays out `cut_when_empty` for one poll: cuts the empty node off, until its count of polls has run
    /// out.
    fn cut_or_heal(&mut self) {
        let Some((cut, leaving)) = self.cut_when_empty.as_mut().zip(self.leaving.first()) else {
            return;
        };
        if self.world.replicas(*leaving) > 0 {
            return;
        }
        match cut {
            Cut::ForPolls(0) => self.world.cut.clear(),
            Cut::ForPolls(left) => {
                *left -= 1;
                self.world.cut.insert(*leaving);
            }
            Cut::ForEver => drop(self.world.cut.insert(*leaving)),
        }
    }

    fn suffer(&mut self, mishap: &Mishap) {
        let staying = self.world.nodes.keys().find(|id| !self.leaving.contains(id)).copied().unwrap();
        match mishap {
            Mishap::Nothing => {}
            Mishap::Move(n) => (0..*n).for_each(|_| self.world.allocate()),
            Mishap::KillStaying => self.world.nodes.get_mut(&staying).unwrap().up = false,
            Mishap::ReviveStaying => self.world.nodes.get_mut(&staying).unwrap().up = true,
            Mishap::KillLeaving => {
                if let Some(l) = self.leaving.first() {
                    self.world.nodes.get_mut(l).unwrap().up = false;
                }
            }
            Mishap::CutLeaving => self.world.cut.extend(self.leaving.first()),
            Mishap::HealLeaving => self.world.cut.clear(),
            Mishap::Recommission => {
                if let Some(l) = self.leaving.first() {
                    self.world.nodes.get_mut(l).unwrap().is_marked = false;
                }
            }
            Mishap::FreezeAllocator => self.world.does_allocator_run = false,
            Mishap::ThawAllocator => self.world.does_allocator_run = true,
            Mishap::Silence(n) => {
                self.world.silent.insert(*n);
            }
            Mishap::Speak => self.world.silent.clear(),
            Mishap::LoseNextAct => self.loses_next_answer = true,
            Mishap::FailNextAct => self.fails_next_act = true,
            Mishap::CrashAndResume => self.resume(),
            Mishap::CrashInNextActThenUndo(seconds) => self.orphan = Some(*seconds),
            Mishap::CancelLeave => self.ask(Cancel::Leave),
            Mishap::Queue(queue) => self.world.queue = queue.clone(),
            Mishap::RequestUndo => self.ask(Cancel::Undo),
            Mishap::Shutdown => self.requests.push_back(Input::Shutdown),
            Mishap::Pause(seconds) => {
                self.requests
                    .push_back(Input::Pause(self.world.now + SignedDuration::from_secs((*seconds).into())));
            }
            Mishap::FailNextHook => self.fails_hook = true,
            Mishap::Store(trouble) => self.store.suffer(*trouble, self.world.now),
        }
    }

    pub(super) fn run_to_end(self) -> (World, End, Vec<Record>) {
        self.run(&[])
    }

    /// Runs the operation to its end, with one mishap at each poll. Returns the final world, the result and
    /// the journal.
    pub(super) fn run(mut self, mishaps: &[Mishap]) -> (World, End, Vec<Record>) {
        let mut script = mishaps.iter();
        let mut last_wait = String::new();
        for _ in 0..40_000 {
            let now = self.world.now;
            match self.machine.next_output(now) {
                Output::Compare(_) => panic!("this cluster has no time-series range"),
                Output::Record(record) => self.store.append(record, now),
                Output::Notify(Progress::Detail { text }) => self.world.details.push(text),
                Output::Notify(_) | Output::ShortenLease | Output::MakeWay => {}
                Output::Look(look) => self.poll(&look, script.next().unwrap_or(&Mishap::Nothing)),
                Output::Act(order) => {
                    let is_recommission = matches!(order.act, Act::Recommission { .. });
                    self.act(*order);
                    if is_recommission && self.is_taken_over_in_recommission {
                        self.store.suffer(Trouble::LockIsTaken, now);
                    }
                }
                Output::Sleep(Sleep { until, waiting_for }) => {
                    self.world.first_wait.get_or_insert_with(|| waiting_for.clone());
                    last_wait = waiting_for;
                    self.world.now = until.max(now);
                    self.world.catch_up();
                    self.world.allocate();
                    self.report(Input::Woke);
                }
                Output::Yield => self.report(Input::Woke),
                Output::Listen => self.listen(),

                Output::Sync { patience } => {
                    self.store.flush(now, patience);
                    self.report(Input::Journal(self.store.journal()));
                    self.report(Input::Lease(self.store.lapses(now)));
                }
                Output::ExtendLease(_) => {
                    self.report(Input::Extended(self.store.extend(now)));
                    self.report(Input::Lease(self.store.lapses(now)));
                }
                Output::RepeatAppend => self.store.repeat(),

                Output::StartHook(hook, node) => {
                    self.store.assert_allows(&Record::HookStarted { hook, node }, now);
                    self.hook =
                        Some(if mem::take(&mut self.fails_hook) { Err("it fails".into()) } else { Ok(()) });
                }
                Output::AwaitHook => {
                    let result = self.hook.take().expect("it waits for a hook that does not run");
                    self.report(Input::HookEnded(result));
                }

                Output::End(end) => {
                    if !matches!(&end, End::Stopped(stopped) if stopped.reason == StopReason::Journal) {
                        self.check_replay();
                    }
                    return (self.world, end, self.store.records);
                }
            }
        }
        panic!("the run does not end; it waits for {last_wait}");
    }

    fn check_replay(&mut self) {
        self.replayed = self.store.records.len();
        assert_eq!(&Ledger::replay(&self.store.records).unwrap(), self.machine.ledger(), "a replay differs");
    }

    /// Passes the caller's next request to the machine. Also checks that a replay of new records gives its
    /// ledger.
    fn listen(&mut self) {
        self.was_store_in_trouble = !self.store.is_durable() || self.store.lapses(self.world.now).is_err();

        if self.store.records.len() > self.replayed
            && self.store.is_durable()
            && self.machine.effects.is_empty()
        {
            self.check_replay();
        }
        if self.machine.store_outage.is_some() && mem::take(&mut self.pauses_in_outage) {
            let due_in_seconds = 0;
            self.suffer(&Mishap::Pause(due_in_seconds));
        }
        if let Some(request) = self.requests.pop_front() {
            self.report(request);
        }
    }

    /// Lets `mishap` happen, and then answers a poll, unless the mishap has killed the executor.
    fn poll(&mut self, look: &Look, mishap: &Mishap) {
        for (gateway, query) in &look.asks {
            let is_leaving = self.leaving.iter().any(|node| address(&host(*node)) == *gateway);
            assert!(!is_leaving, "{query:?} was put to a leaving node");
        }
        let has_lease = self.store.begin_poll(self.world.now);
        assert!(has_lease || look.nudges.is_empty(), "a move was requested without the lock");

        self.cut_or_heal();
        self.suffer(mishap);
        if matches!(mishap, Mishap::CrashAndResume) {
            return;
        }

        self.seen = Some(self.world.clone());
        let looked = self.world.answer(look);
        let Some(checks) = &look.checks else {
            return self.report(Input::Looked(looked));
        };

        let obs = self.machine.observation(&looked);
        let details = QueriedFacts::build(&obs, &looked.replies).into();
        let found =
            run_checks(checks.when, &obs, &details, &checks.request, &self.machine.ledger().plan.policy);
        self.report(Input::Checked(looked, Box::new((obs, found))));
    }

    /// Performs an action and reports its outcome, unless the executor is to be killed during it.
    fn act(&mut self, order: Order) {
        self.assert_act_is_safe(&order);
        self.world.first_wait = None;
        (self.before_action)(&mut self.world);

        if let Some(seconds) = self.orphan.take() {
            if matches!(order.act, Act::Mark { .. } | Act::Confirm { .. }) {
                self.world.later(seconds, order);
            } else {
                self.world.act(&order);
            }
            self.resume();
            return self.ask(Cancel::Undo);
        }
        if let Act::Stop { node } = &order.act
            && let Some(next) = self.killed_in_stop.take()
        {
            self.world.nodes.get_mut(&node.0).unwrap().up = false;
            self.resume();
            if next == AfterCrash::Undo {
                self.ask(Cancel::Undo);
            }
            return;
        }

        let result = self.outcome(&order);
        self.report(Input::Acted(result));
    }

    /// Performs an action in the world. An injected fault can refuse it, or lose its answer.
    fn outcome(&mut self, order: &Order) -> ActResult {
        let now = self.world.now;
        let is_away = self.unreachable_for.is_some_and(|(matches, seconds)| {
            matches(&order.act)
                && now < *self.unreachable_until.get_or_insert(now + SignedDuration::from_secs(seconds))
        });
        if is_away || mem::take(&mut self.fails_next_act) {
            return ActResult::Failed { kind: PortErrorKind::Unreachable, message: "refused".into() };
        }

        let result = self.world.act(order);
        if let ActResult::Counted(counts) = &result {
            self.confirmed.extend(counts.clone());
        }
        if mem::take(&mut self.loses_next_answer) {
            return ActResult::Failed { kind: PortErrorKind::ConnectionLost, message: "lost".into() };
        }
        result
    }
}
