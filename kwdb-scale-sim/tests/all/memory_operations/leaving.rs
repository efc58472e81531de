//! Scale-ins without faults.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use kwdb_scale_core::execute::{Advance, JournalRecord, Operation, Progress, Record};
use kwdb_scale_core::plan::Step;
use kwdb_scale_core::request::{Options, Pace};
use kwdb_scale_core::topology::{NodeId, StartMode};
use kwdb_scale_sim::memory::{SimHost, World};
use kwdb_scale_sim::model::Config;

use super::{run_to_done, scale_in, scale_out, settled_cluster, try_plan, try_plan_with};
use crate::model_support::table_with_ranges;
use crate::property::sweep;

#[tokio::test]
async fn removes_two_of_six_nodes_together() {
    let world = settled_cluster(6);

    let report = run_to_done(&world, scale_in(&[5, 6])).await;

    assert!(!report.is_empty());
    for node in [5, 6] {
        assert_eq!(world.cluster().replica_count(NodeId(node)), 0);
    }
}

/// Returns the seconds from when node 4 became empty until the operation noticed it, and until it had
/// confirmed it.
async fn seconds_until_noticed_and_confirmed(seed: u64, pace: Pace) -> (f64, f64) {
    let config = Config { seed, ..Config::default() };
    let world = World::started_with(config, StartMode::MultiReplica, 4);
    world.advance(Duration::from_secs(300));
    world.cluster().create_table(table_with_ranges(60)).unwrap();
    world.advance(Duration::from_secs(1200));

    let ports = world.ports();
    let options = Options { pace, ..Options::default() };
    let plan = try_plan_with(&world, &ports, scale_in(&[4]), options).await.unwrap();
    // Events count steps from one, and journal records from zero.
    let empty_step = plan.steps.iter().position(|s| matches!(s, Step::AwaitEmpty { .. })).unwrap() + 1;
    let journal = Arc::clone(&ports.journal);
    let mut operation = Operation::begin(plan, ports).await.unwrap();

    let mut events = operation.events();
    let mut noticed = None;
    loop {
        // Advance one step at a time, so that each event's time is the current time.
        match operation.advance(Duration::from_nanos(1)).await {
            Advance::Waiting { until, .. } => world.advance_to(until),
            Advance::Progress => {}
            Advance::Ended(end) => panic!("{end:?}"),
        }
        let empty = world.cluster().empty_since(NodeId(4));
        let since = |at: jiff::Timestamp| at.duration_since(empty.unwrap()).as_secs_f64();
        while let Some(Some(event)) = events.next().now_or_never() {
            match event {
                Progress::Replicas { left: 0, .. } if noticed.is_none() => noticed = Some(since(world.now())),
                Progress::StepDone { step, .. } if step == empty_step => {
                    let records = journal.records().await.unwrap();
                    let done = |r: &&JournalRecord| matches!(r.record, Record::StepDone { step, .. } if step + 1 == empty_step);
                    return (noticed.unwrap(), since(records.iter().find(done).unwrap().at));
                }
                _ => {}
            }
        }
    }
}

/// At any pace, a scale-in sees within a second that the last replica has left. It believes that once the
/// members have shown the mark for ten seconds, which they have long done at KWDB's own pace.
#[tokio::test]
async fn empty_node_is_noticed_within_a_second_and_confirmed_ten_seconds_after_its_mark() {
    for pace in [Pace::Server, Pace::Tail, Pace::Full] {
        for seed in sweep(1..=4) {
            let (noticed, confirmed) = seconds_until_noticed_and_confirmed(seed, pace).await;
            println!("{pace:?}, seed {seed}: noticed after {noticed:.2} s, confirmed after {confirmed:.2} s");
            assert!(noticed <= 1.0, "{pace:?}, seed {seed}: noticed after {noticed:.2} s");
            let longest = if pace == Pace::Server { 1.5 } else { 10.0 };
            assert!(confirmed <= longest, "{pace:?}, seed {seed}: confirmed after {confirmed:.2} s");
        }
    }
}

/// Ranges have three replicas, so at least three members must stay.
#[tokio::test]
async fn scale_in_of_a_three_node_cluster_is_refused() {
    let world = World::started(3);
    let ports = world.ports();
    let refusal = try_plan(&world, &ports, scale_in(&[3])).await.unwrap_err();
    assert!(refusal.reasons().any(|reason| reason.check == "members-remain"), "{refusal:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn removes_a_two_store_node_while_ranges_shrink_from_five_replicas() {
    let world = settled_cluster(4);
    let host = SimHost { stores: vec!["/data/a".into(), "/data/b".into()], ..SimHost::numbered(5) };
    world.add_host(host);
    run_to_done(&world, scale_out(&["n5"])).await;

    // With five nodes, system ranges grow to five replicas. They shrink again when one node leaves.
    world.advance(Duration::from_secs(600));
    run_to_done(&world, scale_in(&[5])).await;

    assert_eq!(world.cluster().replica_count(NodeId(5)), 0);
    assert_eq!(world.cluster().under_replicated(), 0);
}
