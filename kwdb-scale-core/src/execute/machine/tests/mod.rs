//! Tests the executor's state machine against a small model cluster with injected faults. Whatever happens
//! between two polls, no action may break a safety rule, and replaying the journal must reproduce the durable
//! state.

mod cut;
mod joins;
mod overlap;
mod owner;
mod status;
mod world;

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use crate::execute::{
    Act, ActResult, Cancel, Effect, End, Event, Ledger, Order, Progress, Record, State, StopReason, step,
};
use crate::plan::Plan;
use crate::ports::{Enqueued, PortErrorKind};
use crate::request::{Goal, NodeRef, Options, Pace};
use crate::topology::NodeId;
use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence;
use world::{Queue, World, address, host, make_plan, make_plan_at, make_plan_with};

/// An event that may be injected before a poll is answered.
#[derive(Clone, Debug)]
enum Mishap {
    Nothing,
    Move(u8),
    KillStaying,
    ReviveStaying,
    KillLeaving,
    CutLeaving,
    HealLeaving,
    Recommission,
    Freeze,
    Thaw,
    Silence(u32),
    Speak,
    LoseNextAct,
    FailNextAct,
    CrashAndResume,
    CancelLeave,
    CancelUndo,
    Queue(Queue),
    /// The executor is killed during the next action, and an undo follows. An interrupted mark takes effect
    /// this many seconds later.
    OrphanNextAct(u8),
}

fn mishap() -> impl Strategy<Value = Mishap> {
    prop_oneof![
        30 => Just(Mishap::Nothing),
        30 => (1..6_u8).prop_map(Mishap::Move),
        2 => Just(Mishap::KillStaying),
        4 => Just(Mishap::ReviveStaying),
        1 => Just(Mishap::KillLeaving),
        2 => Just(Mishap::CutLeaving),
        2 => Just(Mishap::HealLeaving),
        1 => Just(Mishap::Recommission),
        2 => Just(Mishap::Freeze),
        4 => Just(Mishap::Thaw),
        3 => (1..4_u32).prop_map(Mishap::Silence),
        6 => Just(Mishap::Speak),
        3 => Just(Mishap::LoseNextAct),
        2 => Just(Mishap::FailNextAct),
        3 => Just(Mishap::CrashAndResume),
        1 => Just(Mishap::CancelLeave),
        1 => Just(Mishap::CancelUndo),
        1 => (1..30_u8).prop_map(Mishap::OrphanNextAct),
        6 => queue().prop_map(Mishap::Queue),
    ]
}

fn queue() -> impl Strategy<Value = Queue> {
    prop_oneof![
        4 => Just(Queue::Works),
        1 => Just(Queue::Absent),
        1 => Just(Queue::Silent),
        1 => Just(Queue::Denies),
        1 => Just(Queue::Says(Enqueued::Processed)),
        1 => Just(Queue::Says(Enqueued::Stale("n1 has no replica for r1".into()))),
        1 => Just(Queue::Says(Enqueued::Failed("0 of 2 live stores are able to take a new replica".into()))),
    ]
}

/// A predicate that selects actions.
type Of = fn(&Act) -> bool;

struct Run {
    world: World,
    state: State,
    records: Vec<Record>,
    leaving: Vec<u32>,
    lose: bool,
    fail: bool,
    orphan: Option<u8>,
    /// Matching actions fail with an unreachable host for this many seconds, starting with the first one.
    away: Option<(Of, i64)>,
    away_until: Option<jiff::Timestamp>,
    /// If set, the first leaving node is cut off once it is empty. The inner value is the number of polls
    /// until it is reachable again.
    cut_when_empty: Option<Option<usize>>,
    /// If set, the executor is killed in the first stop, after the process has ended but before its owner is
    /// disabled. It resumes with this event.
    killed_in_stop: Option<Event>,
    /// The state of the world at the last poll.
    seen: Option<World>,
    confirmed: BTreeMap<NodeId, u64>,
    waiting_for: String,
    replayed: usize,
}

impl Run {
    fn new(world: World, plan: Plan) -> Self {
        let leaving = plan.leaving.iter().map(|l| l.node.0).collect();
        let records = vec![Record::Begun { plan: Box::new(plan.clone()) }];
        Self {
            world,
            state: State::new(plan),
            records,
            leaving,
            lose: false,
            fail: false,
            orphan: None,
            away: None,
            away_until: None,
            cut_when_empty: None,
            killed_in_stop: None,
            seen: None,
            confirmed: BTreeMap::new(),
            waiting_for: String::new(),
            replayed: 0,
        }
    }

    fn check_act(&self, order: &Order) {
        let plan = &self.state.ledger.plan;
        assert!(self.state.ledger.admitted, "an action before the preflight");
        assert!(!self.leaving.contains(&order.via.node.0), "a leaving node is the gateway");
        match &order.act {
            Act::Mark { nodes } => {
                let leaving: Vec<NodeId> = plan.leaving.iter().map(|l| l.node).collect();
                let mut batches = leaving.chunks(plan.request.options.at_a_time(leaving.len()));
                assert!(batches.any(|batch| batch == nodes), "{nodes:?} are no batch of {leaving:?}");
                let before = self.state.ledger.marked.iter().filter(|n| !nodes.contains(n));
                for node in before {
                    assert_eq!(self.world.replicas(node.0), 0, "marked before node {} was empty", node.0);
                }
            }
            Act::Stop { node } => {
                let seen = self.seen.as_ref().unwrap();
                assert!(seen.nodes[&node.0].bit, "stopped without the bit");
                assert_eq!(seen.replicas(node.0), 0, "stopped with replicas");
                // An undo may repeat the stop of a node that is already down, without a confirmation.
                let sure = self.state.ledger.cancel == Some(Cancel::Undo) && !seen.nodes[&node.0].up;
                assert!(sure || self.confirmed.get(node) == Some(&0), "stopped without confirmation");
                for (id, n) in &seen.nodes {
                    let may = sure || n.up || self.leaving.contains(id);
                    assert!(may, "stopped while member {id} was down");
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
                assert!(nodes.iter().all(|n| self.state.ledger.marked.contains(n)));
                // A node whose stop was begun may be recommissioned only while it is still up.
                let up = |n: &NodeId| self.world.nodes[&n.0].up;
                assert!(nodes.iter().all(|n| !self.state.ledger.stopped.contains(n) || up(n)));
            }
            _ => {}
        }
    }

    fn feed(&mut self, event: Event) -> Option<Effect> {
        let (state, effects) = step(&self.state, self.world.now, event);
        let mut blocking = None;
        for effect in effects {
            assert!(blocking.is_none(), "an effect follows one that waits for an event");
            match effect {
                Effect::Record(record) => self.records.push(record),
                Effect::Notify(Progress::Detail { text }) => self.world.details.push(text),
                Effect::Notify(_) => {}
                other => blocking = Some(other),
            }
        }
        self.state = state;
        if self.records.len() > self.replayed {
            self.replayed = self.records.len();
            let replayed = Ledger::replay(&self.records).unwrap();
            assert_eq!(replayed, self.state.ledger, "a replay gives another state");
        }
        blocking
    }

    fn resume(&mut self) {
        let mut ledger = Ledger::replay(&self.records).unwrap();
        ledger.apply(&Record::Resumed).unwrap();
        self.records.push(Record::Resumed);
        self.state = State::resume(ledger);
        self.confirmed.clear();
    }

    fn cut_or_heal(&mut self) {
        let Some((heals_after, leaving)) = self.cut_when_empty.as_mut().zip(self.leaving.first()) else {
            return;
        };
        if self.world.replicas(*leaving) > 0 {
            return;
        }
        match heals_after {
            Some(0) => self.world.cut.clear(),
            Some(left) => {
                *left -= 1;
                self.world.cut.insert(*leaving);
            }
            None => drop(self.world.cut.insert(*leaving)),
        }
    }

    fn suffer(&mut self, mishap: &Mishap) -> Option<Event> {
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
                    self.world.nodes.get_mut(l).unwrap().bit = false;
                }
            }
            Mishap::Freeze => self.world.moving = false,
            Mishap::Thaw => self.world.moving = true,
            Mishap::Silence(n) => {
                self.world.silent.insert(*n);
            }
            Mishap::Speak => self.world.silent.clear(),
            Mishap::LoseNextAct => self.lose = true,
            Mishap::FailNextAct => self.fail = true,
            Mishap::CrashAndResume => {
                self.resume();
                return Some(Event::Start);
            }
            Mishap::OrphanNextAct(seconds) => self.orphan = Some(*seconds),
            Mishap::CancelLeave => return Some(Event::Cancel(Cancel::Leave)),
            Mishap::Queue(queue) => self.world.queue = queue.clone(),
            Mishap::CancelUndo => return Some(Event::Cancel(Cancel::Undo)),
        }
        None
    }

    fn run(mut self, mishaps: &[Mishap]) -> (World, End, Vec<Record>) {
        let mut script = mishaps.iter();
        let mut event = Event::Start;
        for _ in 0..3000 {
            let blocking = self.feed(event.clone());
            if let Some(end) = self.state.ledger.ended.clone() {
                return (self.world, end, self.records);
            }
            event = match blocking.expect("neither waiting nor ended") {
                Effect::Look(look) => {
                    for (gateway, query) in &look.asks {
                        let leaving = self.leaving.iter().any(|l| address(&host(*l)) == *gateway);
                        assert!(!leaving, "{query:?} was put to a leaving node");
                    }
                    self.cut_or_heal();
                    match script.next().and_then(|m| self.suffer(m)) {
                        Some(event) => event,
                        None => {
                            self.seen = Some(self.world.clone());
                            Event::Looked(self.world.answer(&look))
                        }
                    }
                }
                Effect::Act(order) => {
                    self.check_act(&order);
                    if let Some(seconds) = self.orphan.take() {
                        if matches!(order.act, Act::Mark { .. } | Act::Confirm { .. }) {
                            self.world.later(seconds, *order);
                        } else {
                            self.world.act(&order);
                        }
                        self.resume();
                        event = Event::Cancel(Cancel::Undo);
                        continue;
                    }
                    if let (Act::Stop { node }, Some(next)) = (&order.act, self.killed_in_stop.clone()) {
                        self.killed_in_stop = None;
                        self.world.nodes.get_mut(&node.0).unwrap().up = false;
                        self.resume();
                        event = next;
                        continue;
                    }
                    let now = self.world.now;
                    let away = self.away.filter(|(of, _)| of(&order.act)).is_some_and(|(_, seconds)| {
                        let until = now + jiff::SignedDuration::from_secs(seconds);
                        now < *self.away_until.get_or_insert(until)
                    });
                    if away || std::mem::take(&mut self.fail) {
                        let kind = PortErrorKind::Unreachable;
                        Event::Acted(ActResult::Failed { kind, message: "refused".into() })
                    } else {
                        let result = self.world.act(&order);
                        if let ActResult::Counted(counts) = &result {
                            self.confirmed.extend(counts.clone());
                        }
                        if std::mem::take(&mut self.lose) {
                            let kind = PortErrorKind::ConnectionLost;
                            Event::Acted(ActResult::Failed { kind, message: "lost".into() })
                        } else {
                            Event::Acted(result)
                        }
                    }
                }
                Effect::Sleep { until, waiting_for } => {
                    self.waiting_for = waiting_for;
                    self.world.now = until;
                    self.world.catch_up();
                    self.world.allocate();
                    Event::Woke
                }
                Effect::Record(_) | Effect::Notify(_) => unreachable!(),
            };
        }
        panic!("no end after 3000 events; waiting for {}", self.waiting_for);
    }
}

fn prove_end(world: &World, leaving: &[u32], joined: &[u32], end: &End) {
    if matches!(end, End::Done(_)) {
        for l in leaving {
            assert!(!world.nodes[l].up && world.nodes[l].bit && world.replicas(*l) == 0);
            assert!(!world.owned || world.disabled.contains(l), "it would be started again");
        }
        for j in joined {
            assert!(world.nodes.values().any(|n| n.host == host(*j) && n.up && !n.bit));
        }
    }
    if matches!(end, End::Undone(_)) {
        assert!(world.orphans.is_empty(), "what was begun goes on after an undo");
    }
}

#[test]
fn retries_actions_while_a_host_is_unreachable_for_a_minute() {
    let acts: [Of; 3] = [
        |act| matches!(act, Act::Mark { .. }),
        |act| matches!(act, Act::Confirm { .. }),
        |act| matches!(act, Act::Stop { .. }),
    ];
    let scale_in = || Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(4))] };
    for act in acts {
        let world = World::new(5);
        let plan = make_plan(&world, scale_in());
        let mut run = Run::new(world, plan);
        run.away = Some((act, 60));
        let (world, end, records) = run.run(&[]);
        assert!(matches!(end, End::Done(_)), "{end:?}");
        prove_end(&world, &[4], &[], &end);
        let failed = |r: &&Record| matches!(r, Record::Outcome { result: ActResult::Failed { .. }, .. });
        let tries = records.iter().filter(failed).count();
        assert!((4..=10).contains(&tries), "tried again {tries} times in a minute");

        // If the host stays unreachable, the operation stops within minutes and reports the number of
        // attempts.
        let world = World::new(5);
        let plan = make_plan(&world, scale_in());
        let begun = world.now;
        let mut run = Run::new(world, plan);
        run.away = Some((act, 86_400));
        let (world, end, _) = run.run(&[]);
        let End::Stopped(stopped) = end else { panic!("{end:?}") };
        assert_eq!(stopped.reason, StopReason::GateClosed, "{stopped:?}");
        assert!(stopped.message.contains("times in 2m: refused"), "{}", stopped.message);
        assert!(world.now.duration_since(begun) < jiff::SignedDuration::from_mins(30));
    }
}

#[test]
fn scale_in_and_scale_out_succeed_without_faults() {
    let world = World::new(5);
    let nodes = vec![NodeRef::Id(NodeId(4)), NodeRef::Host(host(5))];
    let plan = make_plan(&world, Goal::ScaleIn { nodes });
    let (world, end, records) = Run::new(world, plan).run(&[]);
    assert!(matches!(end, End::Done(_)), "{end:?}");
    prove_end(&world, &[4, 5], &[], &end);
    let marks = records.iter().filter(|r| matches!(r, Record::Intent { act: Act::Mark { .. }, .. })).count();
    assert_eq!(marks, 1, "all targets are marked in one command");

    let world = World::new(6);
    let nodes = [4, 5, 6].map(|n| NodeRef::Id(NodeId(n))).to_vec();
    let options = Options { batch: NonZeroU32::new(2), ..Options::default() };
    let plan = make_plan_with(options, &world, Goal::ScaleIn { nodes });
    let (world, end, records) = Run::new(world, plan).run(&[]);
    assert!(matches!(end, End::Done(_)), "{end:?}");
    prove_end(&world, &[4, 5, 6], &[], &end);
    let marked = records.iter().filter_map(|r| match r {
        Record::Intent { act: Act::Mark { nodes }, .. } => Some(nodes.len()),
        _ => None,
    });
    assert_eq!(marked.collect::<Vec<_>>(), [2, 1], "in batches of two");

    let plan = make_plan(&World::new(3), Goal::ScaleOut { hosts: vec![host(7), host(8)] });
    let (world, end, _) = Run::new(World::new(3), plan).run(&[]);
    assert!(matches!(end, End::Done(_)), "{end:?}");
    prove_end(&world, &[], &[7, 8], &end);
}

#[test]
fn a_stalled_decommission_lists_the_remaining_ranges() {
    let mut world = World::new(4);
    let plan = make_plan(&world, Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(4))] });
    world.moving = false;
    let left = world.replicas(4);
    let (_, end, _) = Run::new(world, plan).run(&[]);
    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::Stalled);
    let ranges = stopped.evidence.iter().filter(|line| line.contains("of app.kv"));
    assert_eq!(ranges.count() as u64, left, "{stopped:?}");
    assert!(stopped.evidence.iter().any(|line| line.contains("(node 4) stays marked")), "{stopped:?}");
}

/// Runs a scale-in of one node at `pace`. Returns its duration in seconds, the final world and the result.
fn scale_in_at(pace: Pace, queue: Queue) -> (i64, World, End) {
    let mut world = World::new(4);
    let nodes = vec![NodeRef::Id(NodeId(4))];
    let plan = make_plan_at(pace, &world, Goal::ScaleIn { nodes });
    world.queue = queue;
    let began = world.now;
    let (world, end, _) = Run::new(world, plan).run(&[]);
    prove_end(&world, &[4], &[], &end);
    (world.now.duration_since(began).as_secs(), world, end)
}

#[test]
fn requests_to_process_ranges_speed_up_a_scale_in() {
    let (documented, world, end) = scale_in_at(Pace::Server, Queue::Works);
    assert!(world.asked.is_empty() && matches!(end, End::Done(_)), "{end:?}");
    for pace in [Pace::Tail, Pace::Full] {
        let (quick, world, end) = scale_in_at(pace, Queue::Works);
        let asked = world.asked.len();
        assert!(quick < documented && asked > 0, "{pace:?}: {quick} s of {documented} s, {asked} asked");
        assert!(matches!(end, End::Done(_)), "{end:?}");
        let reported = format!("{asked} requests to process a range");
        assert!(world.details.iter().any(|line| line.contains(&reported)), "{:?}", world.details);
    }
    // The scale-in succeeds whatever the replicate queues reply.
    for queue in [
        Queue::Absent,
        Queue::Silent,
        Queue::Denies,
        Queue::Says(Enqueued::Processed),
        Queue::Says(Enqueued::Raced("descriptor changed".into())),
    ] {
        let (_, world, end) = scale_in_at(Pace::Full, queue.clone());
        let asked = world.asked.len();
        assert!(matches!(end, End::Done(_)) && asked < 400, "{queue:?}: {asked} asked, {end:?}");
        assert_eq!(asked == 0, queue == Queue::Absent, "{queue:?}: {asked} asked");
    }
}

#[test]
fn join_waits_until_the_node_reports_ready() {
    let mut world = World::new(3);
    let plan = make_plan(&world, Goal::ScaleOut { hosts: vec![host(7)] });
    world.not_ready = 5;
    let (world, end, _) = Run::new(world, plan).run(&[]);
    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert!(world.details.iter().any(|line| line.contains("it is ready")), "{:?}", world.details);
    assert_eq!(world.not_ready, 0);
}

#[test]
fn only_a_running_copy_to_the_new_node_prolongs_the_wait_for_balance() {
    let seconds = |node: u32, copy_takes: i64| {
        let mut world = World::new(3);
        let plan = make_plan(&world, Goal::ScaleOut { hosts: vec![host(7)] });
        let began = world.now;
        world.copying = Some((node, began + jiff::SignedDuration::from_secs(copy_takes)));
        let (world, end, _) = Run::new(world, plan).run(&[]);
        assert!(matches!(end, End::Done(_)), "{end:?}");
        world.now.duration_since(began).as_secs()
    };
    let without = seconds(4, 0);
    assert!((300..300 + without).contains(&seconds(4, 300)), "{} s", seconds(4, 300));
    assert_eq!(seconds(1, 100_000), without);
}

#[test]
fn an_outage_is_reported_at_once_with_each_error() {
    let mut world = World::new(3);
    let plan = make_plan(&world, Goal::ScaleOut { hosts: vec![host(7)] });
    world.moving = false;
    let (mut run, mut event) = (Run::new(world, plan), Event::Start);
    let waiting_for = loop {
        event = match run.feed(event).unwrap() {
            Effect::Look(look) => Event::Looked(run.world.answer(&look)),
            Effect::Act(order) => {
                run.world.silent.extend(1..=4);
                Event::Acted(run.world.act(&order))
            }
            Effect::Sleep { waiting_for, .. } if !run.world.silent.is_empty() => break waiting_for,
            Effect::Sleep { until, .. } => {
                run.world.now = until;
                Event::Woke
            }
            other => panic!("{other:?}"),
        };
    };
    for words in [
        "none has since",
        "clients are probably affected",
        address(&host(1)).as_str(),
        "host h7, so stop that node first",
    ] {
        assert!(waiting_for.contains(words), "{words}: {waiting_for}");
    }
}

#[test]
fn sends_fewer_requests_while_the_replicate_queues_grow() {
    let asked = |filling: bool| {
        let mut world = World::new(4);
        // Use enough ranges for several rounds of requests, before polling speeds up near the end.
        world.ranges = vec![world.ranges; 40].concat();
        let nodes = vec![NodeRef::Id(NodeId(4))];
        let plan = make_plan_at(Pace::Full, &world, Goal::ScaleIn { nodes });
        (world.queue, world.filling) = (Queue::Says(Enqueued::Processed), filling);
        let (world, end, _) = Run::new(world, plan).run(&[]);
        assert!(matches!(end, End::Done(_)), "{end:?}");
        world.asked.len()
    };
    let (calm, busy) = (asked(false), asked(true));
    assert!(busy > 0 && busy * 2 <= calm, "{busy} of {calm}");
}

/// With a fifth node, ranges with a replication factor of five need two more replicas. Each gets them when
/// the scanner reaches it, or immediately on request.
#[test]
fn requests_to_process_ranges_speed_up_a_scale_out() {
    let scale_out_at = |pace: Pace, queue: Queue| {
        let mut world = World::new(4);
        world.factor = 5;
        let plan = make_plan_at(pace, &world, Goal::ScaleOut { hosts: vec![host(7)] });
        world.queue = queue;
        let began = world.now;
        let (world, end, _) = Run::new(world, plan).run(&[]);
        prove_end(&world, &[], &[7], &end);
        assert!(matches!(end, End::Done(_)), "{end:?}");
        (world.now.duration_since(began).as_secs(), world.asked.len())
    };
    let (documented, none) = scale_out_at(Pace::Server, Queue::Works);
    assert_eq!(none, 0);
    for pace in [Pace::Tail, Pace::Full] {
        let (quick, asked) = scale_out_at(pace, Queue::Works);
        assert!(quick < documented && asked > 0, "{pace:?}: {quick} s of {documented} s, {asked} asked");
    }
    for queue in [Queue::Absent, Queue::Silent, Queue::Denies, Queue::Says(Enqueued::Processed)] {
        let (_, asked) = scale_out_at(Pace::Full, queue.clone());
        assert_eq!(asked == 0, queue == Queue::Absent, "{queue:?}: {asked} asked");
    }
}

#[test]
fn a_stalled_decommission_quotes_the_servers_error() {
    let mut world = World::new(4);
    let plan = make_plan(&world, Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(4))] });
    let words = "0 of 3 live stores are able to take a new replica for the range";
    (world.moving, world.queue) = (false, Queue::Says(Enqueued::Failed(words.into())));
    let left = world.replicas(4) as usize;
    let (_, end, _) = Run::new(world, plan).run(&[]);
    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    let reported = stopped.evidence.iter().filter(|e| e.contains(words)).count();
    assert!(stopped.reason == StopReason::Stalled && reported == left, "{left} left: {:?}", stopped.evidence);
}

#[test]
fn refuses_to_start_and_lists_differences_if_the_cluster_changed_since_planning() {
    let world = World::new(5);
    let plan = make_plan(&world, Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(5))] });
    let mut later = world;
    later.nodes.get_mut(&2).unwrap().up = false;
    let (after, end, records) = Run::new(later, plan).run(&[]);
    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::Refused);
    assert!(stopped.evidence.iter().any(|e| e.contains("node 2: class: was member, is dead")), "{stopped:?}");
    assert!(!records.iter().any(|r| matches!(r, Record::Intent { .. })));
    assert!(!after.nodes[&5].bit);
}

/// A member dies just after the preflight passed. That counts as drift from the plan and is refused, instead
/// of being waited for.
#[test]
fn refuses_if_a_member_dies_between_the_preflight_and_the_first_action() {
    let world = World::new(5);
    let plan = make_plan(&world, Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(5))] });
    let (after, end, records) = Run::new(world, plan).run(&[Mishap::Nothing, Mishap::KillStaying]);
    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::Refused, "{stopped:?}");
    assert!(stopped.evidence.iter().any(|e| e.contains("node 1: class: was member, is dead")), "{stopped:?}");
    assert!(records.contains(&Record::Admitted), "the preflight had passed");
    assert!(!records.iter().any(|r| matches!(r, Record::Intent { .. })) && !after.nodes[&5].bit);
    // If the member returns in time, the operation succeeds.
    let world = World::new(5);
    let plan = make_plan(&world, Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(5))] });
    let script =
        [Mishap::Nothing, Mishap::KillStaying, Mishap::Nothing, Mishap::Nothing, Mishap::ReviveStaying];
    let (_, end, _) = Run::new(world, plan).run(&script);
    assert!(matches!(end, End::Done(_)), "{end:?}");
}

#[test]
fn undo_recommissions_the_node() {
    let world = World::new(4);
    let plan = make_plan(&world, Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(4))] });
    let mishaps: Vec<Mishap> =
        [Mishap::Freeze].into_iter().chain(vec![Mishap::Nothing; 8]).chain([Mishap::CancelUndo]).collect();
    let (world, end, _) = Run::new(world, plan).run(&mishaps);
    assert!(matches!(end, End::Undone(_)), "{end:?}");
    assert!(!world.nodes[&4].bit && world.nodes[&4].up);
}

/// The executor was killed while a mark was in flight. The mark takes effect later, so the undo must wait for
/// it.
#[test]
fn undo_waits_for_a_decommission_command_in_flight() {
    for seconds in [1, 8, 29] {
        let world = World::new(4);
        let plan = make_plan(&world, Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(4))] });
        let (world, end, records) = Run::new(world, plan).run(&[Mishap::OrphanNextAct(seconds)]);
        assert!(matches!(end, End::Undone(_)), "{end:?}");
        prove_end(&world, &[4], &[], &end);
        assert!(!world.nodes[&4].bit && world.nodes[&4].up, "the mark is left");
        let back = |r: &&Record| matches!(r, Record::Intent { act: Act::Recommission { .. }, .. });
        assert_eq!(records.iter().filter(back).count(), 1);
    }
}

/// If the mark does not finish in time, the undo stops without claiming success.
#[test]
fn undo_times_out_if_the_decommission_command_keeps_running() {
    let world = World::new(4);
    let plan = make_plan(&world, Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(4))] });
    let (world, end, _) = Run::new(world, plan).run(&[Mishap::OrphanNextAct(200)]);
    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::Deadline, "{stopped:?}");
    assert!(stopped.message.contains("the mark is still running after"), "{stopped:?}");
    assert!(!world.orphans.is_empty());
}

/// If it cannot be checked whether the mark still runs, the undo first waits for the mark's full deadline.
/// That wait does not count against the undo's own deadline.
#[test]
fn undo_waits_out_the_deadline_if_running_commands_cannot_be_checked() {
    let mut world = World::new(4);
    let mut plan = make_plan(&world, Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(4))] });
    plan.policy.join_deadline = plan.policy.act_deadline;
    world.blind = true;
    let (world, end, _) = Run::new(world, plan).run(&[Mishap::OrphanNextAct(8)]);
    assert!(matches!(end, End::Undone(_)), "{end:?}");
    assert!(!world.nodes[&4].bit && world.nodes[&4].up, "the mark is left");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 150,
        failure_persistence: Some(Box::new(FileFailurePersistence::Direct("src/execute/machine/tests/regressions.txt"))),
        ..ProptestConfig::default()
    })]

    #[test]
    fn scale_in_breaks_no_safety_rule_under_random_faults(
        mishaps in prop::collection::vec(mishap(), 0..60),
        leave in 1..4_u32,
        batch in prop::option::of((1..3_u32).prop_map(|n| NonZeroU32::new(n).unwrap())),
    ) {
        let mut world = World::new(6);
        world.owned = mishaps.len() % 2 == 1;
        let nodes = (0..leave).map(|n| NodeRef::Id(NodeId(6 - n))).collect();
        let options = Options { batch, ..Options::default() };
        let plan = make_plan_with(options, &world, Goal::ScaleIn { nodes });
        let leaving: Vec<u32> = plan.leaving.iter().map(|l| l.node.0).collect();
        let (world, end, _) = Run::new(world, plan).run(&mishaps);
        prove_end(&world, &leaving, &[], &end);
    }

    #[test]
    #[ignore = "slow"]
    fn replacement_breaks_no_safety_rule_under_random_faults(mishaps in prop::collection::vec(mishap(), 0..60)) {
        let mut world = World::new(4);
        world.owned = mishaps.len() % 2 == 1;
        let nodes = vec![NodeRef::Id(NodeId(4))];
        let plan = make_plan(&world, Goal::Replace { nodes, hosts: vec![host(8)] });
        let (world, end, _) = Run::new(world, plan).run(&mishaps);
        prove_end(&world, &[4], &[8], &end);
    }
}
