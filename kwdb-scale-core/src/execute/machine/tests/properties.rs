//! No fault makes the machine break a safety rule. [`Run`] asserts the rules.

use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence;

use super::store::{TROUBLES, Trouble};
use super::*;
use crate::testing::property;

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
        2 => Just(Mishap::FreezeAllocator),
        4 => Just(Mishap::ThawAllocator),
        3 => (1..4_u32).prop_map(Mishap::Silence),
        6 => Just(Mishap::Speak),
        3 => Just(Mishap::LoseNextAct),
        2 => Just(Mishap::FailNextAct),
        3 => Just(Mishap::CrashAndResume),
        1 => Just(Mishap::CancelLeave),
        1 => Just(Mishap::RequestUndo),
        1 => (1..30_u8).prop_map(Mishap::CrashInNextActThenUndo),
        1 => Just(Mishap::Shutdown),
        1 => (0..30_u8).prop_map(Mishap::Pause),
        1 => Just(Mishap::FailNextHook),
        3 => trouble().prop_map(Mishap::Store),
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

fn trouble() -> impl Strategy<Value = Trouble> {
    prop::sample::select(&TROUBLES[..])
}

/// Returns a scale-in of node 5, during which the guard is needed: ranges go from five replicas to three.
fn removal_of_node_5() -> Run {
    let world = World::with_factor_of_five();
    let plan = make_plan_with(with_hooks(), &world, scale_in_of(&[5]));
    Run::new(world, plan)
}

/// Returns a replacement with most kinds of actions.
fn replacement_run() -> Run {
    let world = World::new(4);
    let goal = Goal::Replace { nodes: vec![NodeRef::Id(NodeId(4))], hosts: vec![host(8)] };
    let options =
        Options { drain: true, redistribution: crate::request::Redistribution::OffDuring, ..with_hooks() };
    let plan = make_plan_with(options, &world, goal);
    Run::new(world, plan)
}

/// Returns a script in which `mishap` follows five quiet polls, by when the node is marked.
fn after_the_mark(mishap: Mishap) -> Vec<Mishap> {
    [vec![Mishap::Nothing; 5], vec![mishap]].concat()
}

/// Returns `true` if an operation with a shared store waits for this trouble to pass.
fn is_temporary(trouble: Trouble) -> bool {
    !matches!(trouble, Trouble::LockIsTaken | Trouble::JournalFails(PortErrorKind::Other))
}

/// Repeats a run with each trouble of a shared store at each of its records. [`Run`] asserts that no action
/// begins without its record and the lock.
fn assert_safe_whenever_the_store_fails(start: fn() -> Run, mishaps: &[Mishap]) {
    let (_, undisturbed, records) = start().run(mishaps);
    assert_ne!(stop_reason(&undisturbed), Some(StopReason::Refused), "a refused run would test nothing");

    let records_after_begun = 1..records.len();
    for (index, trouble) in records_after_begun.flat_map(|index| TROUBLES.map(|trouble| (index, trouble))) {
        let mut run = start();
        run.store.is_shared = true;
        run.store.trouble_at_record = Some((index, trouble));
        let (_, end, _) = run.run(mishaps);

        if is_temporary(trouble) {
            assert_eq!(
                stop_reason(&end),
                stop_reason(&undisturbed),
                "{trouble:?} at {:?}: {end}",
                records[index]
            );
        }
    }
}

/// The shared journal or lock fails in each possible way, at each record of a replacement, an undo and a
/// pause. No action may begin without its record and the lock. If the failure is temporary, the run must end
/// as it does without one.
#[test]
#[ignore = "slow"]
fn failure_of_the_shared_store_is_safe_at_every_record() {
    let no_mishaps = [];
    let undo = after_the_mark(Mishap::RequestUndo);
    let due_in_seconds = 0;
    let pause = after_the_mark(Mishap::Pause(due_in_seconds));

    assert_safe_whenever_the_store_fails(replacement_run, &no_mishaps);
    assert_safe_whenever_the_store_fails(removal_of_node_5, &undo);
    assert_safe_whenever_the_store_fails(removal_of_node_5, &pause);
}

/// The shared store becomes unreachable just before node 4 would be stopped, or its hook run, so the
/// operation waits. A pause is requested meanwhile. The operation then pauses instead of going on: the node
/// stays up, and no hook runs.
#[test]
fn pause_during_a_store_outage_prevents_the_pending_hook_or_stop() {
    for options in [Options::default(), with_hooks()] {
        let start =
            || Run::new(World::new(4), make_plan_with(options.clone(), &World::new(4), scale_in_of(&[4])));
        // A first run finds the position of the hook or the stop in the journal.
        let (_, _, records) = start().run_to_end();
        let delayed_record = records.iter().position(|record| {
            matches!(record, Record::HookStarted { .. } | Record::Intent { act: Act::Stop { .. }, .. })
        });

        // The second run has the outage there. It waits for the store, because that is shared.
        let mut run = start();
        run.store.is_shared = true;
        run.store.trouble_at_record = Some((delayed_record.unwrap(), Trouble::Outage));
        run.pauses_in_outage = true;
        let (world, end, records) = run.run_to_end();

        assert_eq!(stop_reason(&end), Some(StopReason::Suspended), "{end}");
        assert!(world.nodes[&4].up, "{end}");
        assert!(!records.iter().any(|record| matches!(record, Record::HookEnded { .. })), "{end}");
    }
}

/// Node 5 is leaving, and ranges are dropping replicas. The journal and the lock fail, and then a remaining
/// member dies. KWDB could now drop live replicas, so the guard clears the mark anyway.
#[test]
fn guard_recommissions_even_without_the_journal_and_the_lock() {
    let mut mishaps = after_the_mark(Mishap::Store(Trouble::Outage));
    mishaps.push(Mishap::KillStaying);

    let (world, end, _) = removal_of_node_5().run(&mishaps);
    assert!(end.to_string().contains("were recommissioned"), "{end}");
    assert!(!world.nodes[&5].is_marked, "{end}");
}

/// A member dies while the shared store is down, so the guard recommissions the leaving node. Meanwhile
/// another process takes the lock, and with it the operation. The user should now watch that process.
#[test]
fn operation_that_was_taken_over_during_its_recommission_advises_no_undo() {
    let mut mishaps = after_the_mark(Mishap::Store(Trouble::Outage));
    mishaps.push(Mishap::KillStaying);
    let mut run = removal_of_node_5();
    run.store.is_shared = true;
    run.is_taken_over_in_recommission = true;

    let (_, end, _) = run.run(&mishaps);
    assert_eq!(stop_reason(&end), Some(StopReason::Journal));

    let text = end.to_string();
    assert!(text.contains("has taken the operation over") && text.contains("kwscale watch"), "{text}");
    assert!(!text.contains("undo"), "{text}");
}

/// Node 5 is leaving. An undo is requested, but cannot begin, because the journal cannot record it. Then a
/// member dies while ranges drop replicas. The guard needs no record, so it still recommissions node 5.
#[test]
fn guard_recommissions_while_an_undo_waits_for_the_store() {
    for trouble in [Trouble::SlowJournal, Trouble::Outage] {
        let mut mishaps = after_the_mark(Mishap::Store(trouble));
        // One mishap comes at each poll. With KWDB's allocator frozen, the ranges never finish dropping
        // replicas.
        mishaps.push(Mishap::FreezeAllocator);
        mishaps.extend([Mishap::RequestUndo, Mishap::Nothing, Mishap::KillStaying]);

        let (world, end, _) = removal_of_node_5().run(&mishaps);
        assert_eq!(stop_reason(&end), Some(StopReason::Journal), "{trouble:?}: {end}");
        assert!(!world.nodes[&5].is_marked, "{trouble:?}: {end}");
    }
}

/// Only the guard may recommission without a journal record. An undo may not, so the leaving node 5 stays
/// marked.
#[test]
fn undo_does_not_recommission_without_its_record_although_a_member_is_down() {
    let mut mishaps = after_the_mark(Mishap::RequestUndo);
    mishaps.push(Mishap::KillStaying);
    // A first run finds the position of the undo's recommission in the journal.
    let (_, _, records) = removal_of_node_5().run(&mishaps);
    let is_recommission =
        |record: &Record| matches!(record, Record::Intent { act: Act::Recommission { .. }, .. });
    let intent = records.iter().position(is_recommission).unwrap();

    // In the second run, the journal fails at that record.
    let mut run = removal_of_node_5();
    run.store.trouble_at_record = Some((intent, Trouble::JournalFails(PortErrorKind::Other)));
    let (world, end, _) = run.run(&mishaps);
    assert!(world.nodes[&5].is_marked, "{end}");
}

/// Ranges go from five replicas to three as node 5 leaves. KWDB's allocator, which adds and removes replicas,
/// stops part of the way. If a range still has more than three, the scale-in must stall, even if node 5 is
/// empty.
#[test]
#[ignore = "slow"]
fn scale_in_stalls_if_the_allocator_stops_while_a_range_has_surplus_replicas() {
    let ranges = 6;
    let drops_per_range = 2;
    let run_with_allocator_stopping_after = |drops| {
        let mut mishaps = after_the_mark(Mishap::Move(drops));
        mishaps.push(Mishap::FreezeAllocator);
        removal_of_node_5().run(&mishaps)
    };
    let has_surplus = |world: &World| world.ranges.iter().any(|replicas| replicas.len() > 3);

    let runs = (0..ranges * drops_per_range).map(run_with_allocator_stopping_after);
    let runs_with_surplus = Vec::from_iter(runs.filter(|(world, ..)| has_surplus(world)));

    for (_, end, _) in &runs_with_surplus {
        assert_eq!(stop_reason(end), Some(StopReason::Stalled), "{end}");
    }
    assert!(
        runs_with_surplus.iter().any(|(world, ..)| !world.ranges.concat().contains(&5)),
        "some run must stall with no replica left on node 5"
    );
}

/// The stop of the leaving node cannot be recorded, so it never begins. The result must describe the node as
/// marked, and not as told to stop.
#[test]
fn action_whose_record_has_failed_is_not_reported() {
    // A first run finds the position of the stop in the journal. In the second, the journal fails there.
    let (_, _, records) = replacement_run().run_to_end();
    let stop =
        records.iter().position(|record| matches!(record, Record::Intent { act: Act::Stop { .. }, .. }));

    let mut run = replacement_run();
    run.store.trouble_at_record = Some((stop.unwrap(), Trouble::Outage));
    let (_, end, _) = run.run_to_end();

    let text = end.to_string();
    assert!(text.contains("stays marked"), "{text}");
    assert!(!text.contains("told to stop"), "{text}");
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: Some(Box::new(FileFailurePersistence::Direct("src/execute/machine/tests/regressions.txt"))),
        ..property::config(150)
    })]

    /// `Run` asserts the safety rules at every action. The last one to three of six nodes leave.
    #[test]
    fn scale_in_breaks_no_safety_rule_under_random_faults(
        mishaps in prop::collection::vec(mishap(), 0..60),
        leaving_count in 1..4_u32,
        batch in prop::option::of((1..3_u32).prop_map(|n| NonZeroU32::new(n).unwrap())),
    ) {
        let mut world = World::new(6);
        // In about half of the cases, a service manager owns the processes.
        world.has_service_manager = mishaps.len() % 2 == 1;
        let nodes = (0..leaving_count).map(|n| NodeRef::Id(NodeId(6 - n))).collect();
        let options = Options { batch, ..Options::default() };
        let plan = make_plan_with(options, &world, Goal::ScaleIn { nodes });
        let leaving: Vec<u32> = plan.leaving.iter().map(|l| l.node.0).collect();

        let (world, end, _) = Run::new(world, plan).run(&mishaps);
        assert_world_matches_end(&world, LeavingNodes(&leaving), JoiningHosts(&[]), &end);
    }

    /// Node 5 leaves, and the journal or the lock fails at a random record. `Run` itself asserts that every
    /// action but the guard's recommission has its record and the lock.
    #[test]
    fn only_the_guard_acts_without_a_durable_record_and_the_lock(
        mishaps in prop::collection::vec(mishap(), 0..20),
        trouble_at_record in (0..24_usize, trouble()),
        is_shared: bool,
    ) {
        let mut run = removal_of_node_5();
        run.store.is_shared = is_shared;
        run.store.trouble_at_record = Some(trouble_at_record);
        let (world, end, _) = run.run(&mishaps);
        assert_world_matches_end(&world, LeavingNodes(&[5]), JoiningHosts(&[]), &end);
    }

    /// `Run` asserts the safety rules at every action. Host 8 replaces node 4.
    #[test]
    #[ignore = "slow"]
    fn replacement_breaks_no_safety_rule_under_random_faults(mishaps in prop::collection::vec(mishap(), 0..60)) {
        let mut world = World::new(4);
        // In about half of the cases, a service manager owns the processes.
        world.has_service_manager = mishaps.len() % 2 == 1;
        let nodes = vec![NodeRef::Id(NodeId(4))];
        let plan = make_plan(&world, Goal::Replace { nodes, hosts: vec![host(8)] });

        let (world, end, _) = Run::new(world, plan).run(&mishaps);
        assert_world_matches_end(&world, LeavingNodes(&[4]), JoiningHosts(&[8]), &end);
    }
}
