//! Waits for balance in which no range arrives.

use std::time::Duration;

use kwdb_scale::core::rows::RangeKind;
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Change, Cluster, NodeId, Operation, PastStep};

use crate::large::{Layout, until};
use crate::property::sweep;
use crate::stalls::cluster_that_stalls_early;
use crate::suspend::newest;
use crate::switches::Switches as _;

/// The number of the wait for balance among the steps of a scale-out, counted from 1.
const BALANCE_STEP: usize = 2;

/// Adds n4 to three nodes with time-series ranges, and returns when the wait for balance begins.
async fn add_n4_until_it_waits_for_balance(range_mib: u64) -> (World, Cluster, Operation) {
    let world = Layout { members: 3, kind: RangeKind::TimeSeries, ranges: 100, range_mib }.settled();
    world.add_host(SimHost::numbered(4));

    let cluster = cluster_that_stalls_early(&world).await;
    let operation = cluster.start(cluster.plan(Change::add(["n4"])).await.unwrap()).await.unwrap();
    until(&operation, |progress| progress.step == BALANCE_STEP).await;
    (world, cluster, operation)
}

async fn balance_step(cluster: &Cluster) -> PastStep {
    newest(cluster).await.steps().get(BALANCE_STEP - 1).unwrap().clone()
}

#[tokio::test]
#[ignore = "slow"]
async fn scale_out_gives_up_waiting_for_balance_if_copies_to_the_new_node_fail() {
    let range_mib = 512;
    let (world, cluster, operation) = add_n4_until_it_waits_for_balance(range_mib).await;
    world.cluster().fail_time_series_copies_to(NodeId(4));
    operation.wait().await.expect("the wait gives up, and the scale-out is still done");

    let step = balance_step(&cluster).await;
    assert!(step.took.as_mins() < 60, "failed copies must not prolong the wait: {step:?}");
    assert!(
        step.note.as_ref().unwrap().contains("not balanced, because copies to n4 (node 4) fail"),
        "{step:?}"
    );
}

#[tokio::test]
async fn wait_for_balance_stops_while_a_member_is_dead_and_can_be_resumed() {
    for (host, cause) in sweep([("n2", "n2 (node 2) is down"), ("n4", "n4 (node 4) is down")]) {
        let range_mib = 64;
        let (world, cluster, operation) = add_n4_until_it_waits_for_balance(range_mib).await;
        world.kill(host);

        let stopped = operation.wait().await.unwrap_err();
        assert!(stopped.to_string().contains(cause), "{stopped}");
        assert_eq!(balance_step(&cluster).await.ended, None, "the wait is unfinished");

        world.restart(host);
        let time_to_become_live = Duration::from_secs(10);
        world.advance(time_to_become_live);
        cluster.resume(&newest(&cluster).await).await.unwrap().wait().await.unwrap();

        // The cluster has 100 time-series ranges and its system ranges. Three quarters get a replica on n4.
        let replicas_on_n4 = world.cluster().replica_count(NodeId(4));
        assert!(replicas_on_n4 > 100, "the resumed wait must last until n4 has its share");
    }
}
