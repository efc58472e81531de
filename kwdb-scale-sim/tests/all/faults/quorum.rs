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

use super::scene::{Book, Crash, Scene, Stage, cluster_of, is_marked, scale_in};

fn address(n: u16) -> Address {
    SimHost::numbered(n).address
}

fn kill(cluster: &mut Cluster, n: u16) {
    assert!(cluster.kill_node(&address(n)), "node {n} did not run");
}

/// Returns the number of live voters and of all voters of each range, queried through any running node.
fn voters(world: &World) -> BTreeMap<RangeId, (usize, usize)> {
    let cluster = world.cluster();
    let hosts = world.hosts();
    let ask = |query: &Query| hosts.iter().find_map(|h| cluster.rows(h.sql(), query).ok()).map(|a| a.rows);
    let Some(Rows::Ranges(ranges)) = ask(&Query::Ranges) else { panic!("no quorum of the system") };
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

/// Returns the ranges that currently have five replicas.
fn want_five(world: &World) -> BTreeSet<RangeId> {
    voters(world).into_iter().filter(|(_, (_, all))| *all == 5).map(|(range, _)| range).collect()
}

fn marked_at(records: &[(Timestamp, Record)]) -> Timestamp {
    let is_mark = |r: &Record| matches!(r, Record::Outcome { result: ActResult::Counted(_), .. });
    records.iter().find(|(_, r)| is_mark(r)).map(|(at, _)| *at).unwrap()
}

async fn records(book: &Book) -> Vec<(Timestamp, Record)> {
    use kwdb_scale_core::ports::Journal as _;
    book.records.records().await.unwrap().into_iter().map(|r| (r.at, r.record)).collect()
}

fn taken_back(records: &[(Timestamp, Record)]) -> bool {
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

fn ports(stage: &Stage, book: &Book, queue: bool) -> Ports {
    let plain = stage.world.ports();
    Ports {
        journal: std::sync::Arc::new(book.clone()),
        queue: plain.queue.clone().filter(|_| queue),
        ..plain
    }
}

/// Runs the scale-in without faults. Returns when node 5 was marked, and the seconds until every range had
/// shrunk.
async fn undisturbed(scene: &Scene, queue: bool) -> (Timestamp, u64) {
    let stage = scene.stage();
    let five = want_five(&stage.world);
    assert!(five.len() >= 39, "{}", five.len());
    let book = Book::default();
    let mut operation = Operation::begin(stage.plan.clone(), ports(&stage, &book, queue)).await.unwrap();
    let shrinks = |world: &World| {
        let now = voters(world);
        five.iter().any(|r| now.get(r).is_some_and(|(_, all)| *all > 3))
    };
    while shrinks(&stage.world) {
        let next = stage.world.now() + Duration::from_millis(500);
        assert_eq!(run_until(&mut operation, &stage.world, next).await, None);
    }
    let marked = marked_at(&records(&book).await);
    (marked, stage.world.now().duration_since(marked).as_secs().unsigned_abs() + 1)
}

/// Removes one of five nodes, and kills a remaining one at every `step` seconds while ranges shrink. Two
/// minutes later, every range that had five replicas must have three live ones. Once the node is back, the
/// operation continues by itself.
async fn a_member_dies(queue: bool, step: usize) {
    let mut scene = Scene::new(&cluster_of(5), scale_in(&[5]), Options::default()).await;
    scene.plan.policy.stall_after = SignedDuration::from_mins(10);
    let (marked, seconds) = undisturbed(&scene, queue).await;
    println!("ranges gave up replicas for {seconds} s");
    let mut stepped_in = 0;
    for victim in 1..=4 {
        for second in (0..=seconds).step_by(step) {
            let which = format!("n{victim} killed {second} s after the mark");
            let stage = scene.stage();
            let five = want_five(&stage.world);
            stage.world.at(marked + Duration::from_secs(second), move |c| kill(c, victim));
            let book = Book::default();
            let mut operation =
                Operation::begin(stage.plan.clone(), ports(&stage, &book, queue)).await.unwrap();
            let later = marked + Duration::from_secs(second + 120);
            let end = run_until(&mut operation, &stage.world, later).await;
            assert_eq!(end, None, "{which}");
            let now = voters(&stage.world);
            let thin: Vec<_> = five.iter().filter(|r| now.get(r).is_none_or(|(live, _)| *live < 3)).collect();
            assert!(thin.is_empty(), "{which}: {} ranges have fewer than 3 live replicas", thin.len());
            stepped_in += usize::from(taken_back(&records(&book).await));
            if second % 3 == 0 {
                stage.restart(victim)(&mut stage.world.cluster());
                let end = operation.run().await;
                stage.prove_done(&end, &which);
            }
        }
    }
    assert!(stepped_in > 0, "the mark was never taken back: this shows nothing");
}

#[tokio::test]
async fn ranges_keep_three_live_replicas_if_a_member_dies_while_they_shrink() {
    a_member_dies(true, 1).await;
}

/// Without requests to the replicate queue, the servers' scanner sets the pace, so this takes longer.
#[tokio::test]
#[ignore = "slow"]
async fn ranges_keep_three_live_replicas_if_a_member_dies_at_the_scanners_pace() {
    a_member_dies(false, 9).await;
}

/// If ranges keep their replica count, KWDB only swaps replicas, so a restart is no reason to recommission.
#[tokio::test]
async fn restart_causes_no_recommission_if_ranges_keep_their_replica_count() {
    let scene = Scene::new(&cluster_of(7), scale_in(&[7]), Options::default()).await;
    for second in [0, 2, 10, 30] {
        let which = format!("restarted {second} s after the mark");
        let mut stage = scene.stage();
        let back = stage.restart(3);
        let down = |c: &mut Cluster| kill(c, 3);
        let world = stage.world.clone();
        let begun = world.now();
        world.at(begun + Duration::from_secs(4 + second), down);
        world.at(begun + Duration::from_secs(24 + second), back);
        let book = Book::default();
        let end = stage.run(&book, &[]).await.unwrap();
        stage.prove_done(&end, &which);
        assert!(!taken_back(&records(&book).await), "{which}");
    }
}

/// The operator's process crashes before and after each record while the node is recommissioned and marked
/// again.
#[tokio::test]
#[ignore = "slow"]
async fn quorum_guard_resumes_after_a_crash_at_any_record() {
    let scene = Scene::new(&cluster_of(5), scale_in(&[5]), Options::default()).await;
    let (marked, _) = undisturbed(&scene, true).await;
    let troubled = || {
        let stage = scene.stage();
        let back = stage.restart(4);
        stage.world.at(marked + Duration::from_millis(300), |c| kill(c, 4));
        stage.world.at(marked + Duration::from_secs(70), back);
        stage
    };
    let book = Book::default();
    let mut stage = troubled();
    let end = stage.run(&book, &[]).await.unwrap();
    stage.prove_done(&end, "without a crash");
    let all = records(&book).await;
    assert!(taken_back(&all), "{all:#?}");
    // Skip crashes before the mark's intent: there is nothing to guard yet, and the plan would be out of
    // date.
    for n in 3..=all.len() {
        for how in [Crash::Before, Crash::After].into_iter().skip(usize::from(n == 3)) {
            let which = format!("crash {how:?} record {n} of {}", all.len());
            let mut stage = troubled();
            let five = want_five(&stage.world);
            let book = Book::crashing(n, how);
            let end = stage.run(&book, &[]).await.unwrap();
            assert!(matches!(&end, End::Stopped(s) if s.reason == StopReason::Journal), "{which}: {end:?}");
            stage.world.advance(Duration::from_secs(if how == Crash::After { 5 } else { 90 }));
            let end = stage.resume(&book).await;
            stage.prove_done(&end, &which);
            let now = voters(&stage.world);
            assert!(five.iter().all(|r| now.get(r).is_some_and(|(live, _)| *live >= 3)), "{which}");
        }
    }
}

/// If the dead member does not return, the operation recommissions the leaving node and eventually stops. It
/// can be resumed.
#[tokio::test]
async fn recommissions_and_stops_resumably_if_a_member_stays_down() {
    let scene = Scene::new(&cluster_of(5), scale_in(&[5]), Options::default()).await;
    let (marked, _) = undisturbed(&scene, true).await;
    let mut stage = scene.stage();
    stage.world.at(marked + Duration::from_millis(300), |c| kill(c, 2));
    let book = Book::default();
    let end = stage.run(&book, &[]).await.unwrap();
    let End::Stopped(stopped) = &end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::GateClosed, "{stopped:?}");
    assert!(
        stopped.message.contains("was recommissioned") && stopped.message.contains("node 2"),
        "{stopped:?}"
    );
    assert!(!is_marked(&stage.world.cluster(), NodeId(5)));
    stage.restart(2)(&mut stage.world.cluster());
    stage.world.advance(Duration::from_secs(30));
    let end = stage.resume(&book).await;
    stage.prove_done(&end, "resumed");
}

/// A leaving node that is itself dead is never recommissioned.
#[tokio::test]
async fn dead_leaving_node_is_not_recommissioned() {
    let scene = Scene::new(&cluster_of(5), scale_in(&[5]), Options::default()).await;
    let (marked, _) = undisturbed(&scene, false).await;
    let stage = scene.stage();
    stage.world.at(marked + Duration::from_secs(1), |c| kill(c, 5));
    stage.world.at(marked + Duration::from_secs(12), |c| kill(c, 4));
    let book = Book::default();
    let mut operation = Operation::begin(stage.plan.clone(), ports(&stage, &book, false)).await.unwrap();
    run_until(&mut operation, &stage.world, marked + Duration::from_secs(100)).await;
    assert!(!taken_back(&records(&book).await));
    assert!(is_marked(&stage.world.cluster(), NodeId(5)));
}

/// Runs until node 5 is marked, then sends `Cancel::Leave` `times` times.
async fn left(scene: &Scene, queue: bool, times: u32) -> (Stage, Book, End) {
    let stage = scene.stage();
    let book = Book::default();
    let mut operation = Operation::begin(stage.plan.clone(), ports(&stage, &book, queue)).await.unwrap();
    let canceller: Canceller = operation.canceller();
    while !is_marked(&stage.world.cluster(), NodeId(5)) {
        let next = stage.world.now() + Duration::from_millis(10);
        assert_eq!(run_until(&mut operation, &stage.world, next).await, None);
    }
    for _ in 0..times {
        canceller.cancel(Cancel::Leave);
        let next = stage.world.now() + Duration::from_millis(10);
        if let Some(end) = run_until(&mut operation, &stage.world, next).await {
            return (stage, book, end);
        }
    }
    let end = operation.run().await;
    (stage, book, end)
}

/// The first cancel waits until all ranges have shrunk. A second one exits immediately.
#[tokio::test]
async fn first_cancel_waits_for_shrinking_ranges_and_second_exits_immediately() {
    let scene = Scene::new(&cluster_of(5), scale_in(&[5]), Options::default()).await;
    // With the admin RPC, the ranges shrink before a second cancel could arrive.
    for (queue, most) in [(true, 1), (false, 2)] {
        for times in 1..=most {
            let which = format!("queue {queue}, asked {times} times");
            let (mut stage, book, end) = left(&scene, queue, times).await;
            assert!(matches!(&end, End::Stopped(s) if s.reason == StopReason::Cancelled), "{which}: {end:?}");
            let shrinks = voters(&stage.world).values().filter(|(_, all)| *all > 3).count();
            assert_eq!(shrinks == 0, times == 1, "{which}: {shrinks} ranges are left alone");
            let end = stage.resume(&book).await;
            stage.prove_done(&end, &which);
        }
    }
}
