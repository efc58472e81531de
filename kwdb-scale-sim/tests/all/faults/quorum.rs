//! A remaining node goes down while a decommission reduces the replica count of ranges. KWDB would then
//! remove live replicas, and the operation must prevent that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::execute::{
    Act, ActResult, Advance, Cancel, Canceller, End, Operation, Ports, Record, StopReason,
};
use kwdb_scale_core::request::Options;
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::{Address, NodeId, RangeId};
use kwdb_scale_sim::memory::{SimHost, World};
use kwdb_scale_sim::model::Cluster;

use super::crashes::{crash_points_after, run_to_crash};
use super::scene::{Crash, Scene, TestJournal, Trial, cluster_of, is_marked, scale_in};
use crate::model_support::MIN_FIVE_REPLICA_RANGES;
use crate::property::sweep;

fn address(n: u16) -> Address {
    SimHost::numbered(n).address
}

fn kill(cluster: &mut Cluster, n: u16) {
    assert!(cluster.kill_node(&address(n)), "node {n} did not run");
}

/// Returns the number of live voters and of all voters of each range, queried through any running node.
fn live_and_total_voters(world: &World) -> BTreeMap<RangeId, (usize, usize)> {
    let cluster = world.cluster();
    let hosts = world.hosts();
    let ask = |query: &Query| hosts.iter().find_map(|h| cluster.rows(h.sql(), query).ok()).map(|a| a.rows);
    let Some(Rows::Ranges(ranges)) = ask(&Query::Ranges) else { panic!("no node lists the ranges") };
    let Some(Rows::Stores(stores)) = ask(&Query::Stores) else { panic!("no stores") };

    let up: BTreeSet<NodeId> = hosts
        .iter()
        .filter(|h| cluster.listening(&h.address))
        .filter_map(|h| cluster.process(&h.address)?.node)
        .collect();
    let live: BTreeSet<_> = stores.iter().filter(|s| up.contains(&s.node_id)).map(|s| s.store_id).collect();
    let count = |r: &kwdb_scale_core::rows::RangeRow| r.replicas.iter().filter(|s| live.contains(s)).count();
    ranges.iter().map(|r| (r.range_id, (count(r), r.replicas.len()))).collect()
}

fn ranges_with_five_replicas(world: &World) -> BTreeSet<RangeId> {
    live_and_total_voters(world)
        .into_iter()
        .filter(|(_, (_, all))| *all == 5)
        .map(|(range, _)| range)
        .collect()
}

/// Returns the time of the first mark, whose outcome is a count of replicas.
fn marked_at(records: &[(Timestamp, Record)]) -> Timestamp {
    let is_mark = |r: &Record| matches!(r, Record::Outcome { result: ActResult::Counted(_), .. });
    records.iter().find(|(_, r)| is_mark(r)).map(|(at, _)| *at).unwrap()
}

async fn timed_records(journal: &TestJournal) -> Vec<(Timestamp, Record)> {
    use kwdb_scale_core::ports::Journal as _;
    journal.records.records().await.unwrap().into_iter().map(|r| (r.at, r.record)).collect()
}

fn has_recommission(records: &[(Timestamp, Record)]) -> bool {
    records.iter().any(|(_, r)| matches!(r, Record::Intent { act: Act::Recommission { .. }, .. }))
}

/// Advances an operation until `until`. Returns its result if it ends earlier.
async fn run_until(operation: &mut Operation, world: &World, until: Timestamp) -> Option<End> {
    while world.now() < until {
        match operation.advance(Duration::from_nanos(1)).await {
            Advance::Waiting { until: next, .. } => world.advance_to(next.min(until)),
            Advance::Progress => {}
            Advance::Ended(end) => return Some(end),
        }
    }
    None
}

/// Whether the operation can request moves from the replicate queue, or must wait for the servers' scanner.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Queue {
    Available,
    Missing,
}

fn ports(trial: &Trial, journal: &TestJournal, queue: Queue) -> Ports {
    let mut ports = Ports { journal: std::sync::Arc::new(journal.clone()), ..trial.world.ports() };
    if queue == Queue::Missing {
        ports.queue = None;
    }
    ports
}

/// Runs the scale-in without faults. Returns when node 5 was marked, and the seconds until every range had
/// shrunk.
async fn time_undisturbed_run(scene: &Scene, queue: Queue) -> (Timestamp, u64) {
    let trial = scene.new_trial();
    let had_five = ranges_with_five_replicas(&trial.world);
    assert!(had_five.len() >= MIN_FIVE_REPLICA_RANGES, "{}", had_five.len());

    let journal = TestJournal::default();
    let mut operation = Operation::begin(trial.plan.clone(), ports(&trial, &journal, queue)).await.unwrap();
    let shrinks = |world: &World| {
        let now = live_and_total_voters(world);
        had_five.iter().any(|r| now.get(r).is_some_and(|(_, all)| *all > 3))
    };
    while shrinks(&trial.world) {
        let next = trial.world.now() + Duration::from_millis(500);
        assert_eq!(run_until(&mut operation, &trial.world, next).await, None, "the operation ended early");
    }

    let marked = marked_at(&timed_records(&journal).await);
    (marked, trial.world.now().duration_since(marked).as_secs().unsigned_abs() + 1)
}

/// Removes one of five nodes, and kills a remaining one at every `step` seconds while ranges shrink. Two
/// minutes later, every range that had five replicas must have three live ones. Once the node is back, the
/// operation continues by itself.
async fn assert_ranges_survive_any_death(queue: Queue, step: usize) {
    let mut scene = Scene::remove_one_of_five().await;
    scene.plan.policy.stall_after = SignedDuration::from_mins(10);
    let (marked, seconds) = time_undisturbed_run(&scene, queue).await;
    println!("ranges gave up replicas for {seconds} s");

    let mut runs_with_recommission = 0;
    for victim in sweep(1..=4) {
        for second in (0..=seconds).step_by(step) {
            let case = format!("n{victim} killed {second} s after the mark");
            let trial = scene.new_trial();
            let had_five = ranges_with_five_replicas(&trial.world);
            trial.world.at(marked + Duration::from_secs(second), move |cluster| kill(cluster, victim));

            let journal = TestJournal::default();
            let mut operation =
                Operation::begin(trial.plan.clone(), ports(&trial, &journal, queue)).await.unwrap();
            let later = marked + Duration::from_secs(second + 120);
            let end = run_until(&mut operation, &trial.world, later).await;
            assert_eq!(end, None, "{case}: the operation must still be waiting");

            let now = live_and_total_voters(&trial.world);
            let weakened: Vec<_> =
                had_five.iter().filter(|r| now.get(r).is_none_or(|(live, _)| *live < 3)).collect();
            assert!(weakened.is_empty(), "{case}: {} ranges have fewer than 3 live replicas", weakened.len());
            runs_with_recommission += usize::from(has_recommission(&timed_records(&journal).await));

            // Only some of the runs continue to their end.
            if second % 3 == 0 {
                trial.restart_now(victim);
                let end = operation.run().await;
                trial.assert_done(&end, &case);
            }
        }
    }
    assert!(runs_with_recommission > 0, "no run has made the guard recommission node 5");
}

/// Removing one of five nodes shrinks the system ranges from five replicas to three. Each case kills one
/// remaining member meanwhile. With `Queue::Available`, the operation asks KWDB to handle each range at once,
/// so they shrink quickly and every second can be tried.
#[tokio::test]
async fn ranges_keep_three_live_replicas_if_a_member_dies_while_they_shrink() {
    let seconds_between_cases = 1;
    assert_ranges_survive_any_death(Queue::Available, seconds_between_cases).await;
}

/// Removing one of five nodes shrinks the system ranges from five replicas to three. Each case kills one
/// remaining member meanwhile. With `Queue::Missing`, the operation cannot hurry KWDB, so that takes long and
/// only every ninth second is tried.
#[tokio::test]
#[ignore = "slow"]
async fn ranges_keep_three_live_replicas_if_a_member_dies_while_they_shrink_slowly() {
    let seconds_between_cases = 9;
    assert_ranges_survive_any_death(Queue::Missing, seconds_between_cases).await;
}

/// If ranges keep their replica count, KWDB only swaps replicas, so a restart is no reason to recommission.
#[tokio::test]
async fn restart_causes_no_recommission_if_ranges_keep_their_replica_count() {
    // Six nodes remain, which is enough for the five replicas of the system ranges.
    let scene = Scene::new(&cluster_of(7), scale_in(&[7]), Options::default()).await;
    for second in sweep([0, 2, 10, 30]) {
        let case = format!("restarted {second} s after the mark");
        let mut trial = scene.new_trial();
        let begun = trial.world.now();

        // Allow four seconds for the operation to reach its mark.
        let killed_at = begun + Duration::from_secs(4 + second);
        let restarted_at = killed_at + Duration::from_secs(20);
        trial.world.at(killed_at, |cluster| kill(cluster, 3));
        trial.world.at(restarted_at, trial.restart_event(3));

        let journal = TestJournal::default();
        let end = trial.run(&journal).await.unwrap();

        trial.assert_done(&end, &case);
        assert!(!has_recommission(&timed_records(&journal).await), "{case}");
    }
}

const OUTAGE: Duration = Duration::from_secs(70);

fn trial_with_outage_of_node_4(scene: &Scene, mark_time: Timestamp) -> Trial {
    let trial = scene.new_trial();
    let restart_node_4 = trial.restart_event(4);
    trial.world.at(mark_time + Duration::from_millis(300), |cluster| kill(cluster, 4));
    trial.world.at(mark_time + OUTAGE, restart_node_4);
    trial
}

/// Runs without a crash, in which the guard must recommission. Returns the number of records.
async fn count_records_without_a_crash(mut trial: Trial) -> usize {
    let journal = TestJournal::default();
    let end = trial.run(&journal).await.unwrap();
    trial.assert_done(&end, "without a crash");
    let records = timed_records(&journal).await;
    assert!(has_recommission(&records), "{records:#?}");
    // Its duration includes the outage and a second comparison of rows, so no forecast may rest on it.
    let journalled = kwdb_scale_core::ports::Journal::records(&journal).await.unwrap();
    assert_eq!(kwdb_scale_core::forecast::Former::of(&journalled), None);
    records.len()
}

fn time_until_resume(how: Crash) -> Duration {
    match how {
        Crash::After => Duration::from_secs(5),
        Crash::Before => OUTAGE + Duration::from_secs(20),
    }
}

/// Node 5 of five leaves, and node 4 is down for a while. So the guard recommissions node 5, and later marks
/// it again. Wherever the operator's process crashes in this, a resume must finish with three live replicas
/// in each range that had five.
#[tokio::test]
#[ignore = "slow"]
async fn quorum_guard_resumes_after_a_crash_at_any_record() {
    // This record announces the mark. Before it, there is nothing to guard.
    const MARK_INTENT: usize = 4;
    let scene = Scene::remove_one_of_five().await;
    // Two runs without a crash give the time of the mark and the number of records.
    let (mark_time, _) = time_undisturbed_run(&scene, Queue::Available).await;
    let records = count_records_without_a_crash(trial_with_outage_of_node_4(&scene, mark_time)).await;

    for (n, how) in crash_points_after(MARK_INTENT, records) {
        let case = format!("crash {how:?} record {n} of {records}");
        let mut trial = trial_with_outage_of_node_4(&scene, mark_time);
        let had_five = ranges_with_five_replicas(&trial.world);
        let journal = TestJournal::crashing_at(n, how);
        run_to_crash(&mut trial, &journal, &case).await;

        // Half of the cases resume soon, and the others only when node 4 is back.
        trial.world.advance(time_until_resume(how));
        let end = trial.resume(&journal).await;

        trial.assert_done(&end, &case);
        let voters = live_and_total_voters(&trial.world);
        for range in &had_five {
            let (live, _total) = voters[range];
            assert!(live >= 3, "{case}: {range:?}");
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn recommissions_and_stops_resumably_if_a_member_stays_down() {
    let scene = Scene::remove_one_of_five().await;
    // A first run without faults gives the time of the mark. Node 2 dies just after it, while system ranges
    // shrink from five replicas to three.
    let (mark_time, _) = time_undisturbed_run(&scene, Queue::Available).await;
    let mut trial = scene.new_trial();
    trial.world.at(mark_time + Duration::from_millis(300), |cluster| kill(cluster, 2));

    let journal = TestJournal::default();
    let end = trial.run(&journal).await.unwrap();

    let End::Stopped(stopped) = &end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::GateClosed, "{stopped:?}");
    assert!(
        stopped.message.contains("was recommissioned") && stopped.message.contains("node 2"),
        "{stopped:?}"
    );
    assert!(!is_marked(&trial.world.cluster(), NodeId(5)));

    trial.restart_now(2);
    let time_to_become_live = Duration::from_secs(30);
    trial.world.advance(time_to_become_live);
    let end = trial.resume(&journal).await;
    trial.assert_done(&end, "resumed");
}

/// The death of the remaining node 4 would normally make the guard recommission node 5, but that has died
/// first.
#[tokio::test]
#[ignore = "slow"]
async fn dead_leaving_node_is_not_recommissioned() {
    let scene = Scene::remove_one_of_five().await;
    // A first run without faults gives the time of the mark. Without nudges (`Queue::Missing`), ranges are
    // still shrinking from five replicas to three when the two nodes die.
    let (mark_time, _) = time_undisturbed_run(&scene, Queue::Missing).await;
    let trial = scene.new_trial();
    trial.world.at(mark_time + Duration::from_secs(1), |cluster| kill(cluster, 5));
    trial.world.at(mark_time + Duration::from_secs(12), |cluster| kill(cluster, 4));

    let journal = TestJournal::default();
    let mut operation =
        Operation::begin(trial.plan.clone(), ports(&trial, &journal, Queue::Missing)).await.unwrap();
    let long_after_both_deaths = mark_time + Duration::from_secs(100);
    run_until(&mut operation, &trial.world, long_after_both_deaths).await;

    assert!(!has_recommission(&timed_records(&journal).await));
    assert!(is_marked(&trial.world.cluster(), NodeId(5)));
}

type Request = fn(&Canceller);
const STOP: Request = |canceller| canceller.cancel(Cancel::Leave);

async fn cancel_after_mark(scene: &Scene, queue: Queue, requests: &[Request]) -> (Trial, TestJournal, End) {
    let trial = scene.new_trial();
    let journal = TestJournal::default();
    let mut operation = Operation::begin(trial.plan.clone(), ports(&trial, &journal, queue)).await.unwrap();
    let canceller: Canceller = operation.canceller();
    while !is_marked(&trial.world.cluster(), NodeId(5)) {
        let next = trial.world.now() + Duration::from_millis(10);
        assert_eq!(run_until(&mut operation, &trial.world, next).await, None, "the operation ended early");
    }

    for request in requests {
        request(&canceller);
        let next = trial.world.now() + Duration::from_millis(10);
        if let Some(end) = run_until(&mut operation, &trial.world, next).await {
            return (trial, journal, end);
        }
    }
    let end = operation.run().await;
    (trial, journal, end)
}

fn count_ranges_above_three_replicas(world: &World) -> usize {
    live_and_total_voters(world).values().filter(|(_, all)| *all > 3).count()
}

/// When one of five nodes leaves, system ranges shrink from five replicas to three. KWDB may drop live ones
/// if a member fails meanwhile, so the operation must keep guarding them.
#[tokio::test]
#[ignore = "slow"]
async fn first_cancel_waits_until_the_ranges_have_shrunk() {
    let scene = Scene::remove_one_of_five().await;

    // The ranges shrink quickly if the operation can use KWDB's replicate queue, and slowly otherwise.
    for queue in [Queue::Available, Queue::Missing] {
        let case = format!("queue {queue:?}");
        let (mut trial, journal, end) = cancel_after_mark(&scene, queue, &[STOP]).await;

        assert!(matches!(&end, End::Stopped(s) if s.reason == StopReason::Cancelled), "{case}: {end:?}");
        let shrinking = count_ranges_above_three_replicas(&trial.world);
        assert_eq!(shrinking, 0, "{case}: it must wait for all ranges");

        let end = trial.resume(&journal).await;
        trial.assert_done(&end, &case);
    }
}

/// When one of five nodes leaves, system ranges shrink from five replicas to three. With `Queue::Missing`,
/// the operation cannot hurry that, so there is time for a second cancel.
#[tokio::test]
async fn second_cancel_exits_while_ranges_still_shrink() {
    let scene = Scene::remove_one_of_five().await;

    let (mut trial, journal, end) = cancel_after_mark(&scene, Queue::Missing, &[STOP, STOP]).await;

    assert!(matches!(&end, End::Stopped(s) if s.reason == StopReason::Cancelled), "{end:?}");
    assert!(count_ranges_above_three_replicas(&trial.world) > 0, "it must not wait");

    let end = trial.resume(&journal).await;
    trial.assert_done(&end, "cancelled twice");
}

#[tokio::test]
#[ignore = "slow"]
async fn shutdown_and_one_stop_wait_until_the_ranges_have_shrunk() {
    let scene = Scene::remove_one_of_five().await;

    for requests in [[Canceller::shutdown, STOP], [STOP, Canceller::shutdown]] {
        let (trial, _, end) = cancel_after_mark(&scene, Queue::Missing, &requests).await;

        assert!(matches!(&end, End::Stopped(s) if s.reason == StopReason::Cancelled), "{end:?}");
        assert_eq!(count_ranges_above_three_replicas(&trial.world), 0);
    }
}
