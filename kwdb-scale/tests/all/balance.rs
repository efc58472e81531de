//! Waits for balance in which no range arrives.

use std::time::Duration;

use kwdb_scale::core::rows::RangeKind;
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Change, Cluster, NodeId, Operation, PastStep};

use crate::large::{until, world};
use crate::suspend::newest;

/// Adds n4 to three nodes with time-series ranges of `mib` MiB, and returns when the wait for balance begins.
async fn balancing(mib: u64) -> (World, Cluster, Operation) {
    let world = world(1, 3, RangeKind::TimeSeries, 100, mib);
    world.add_host(SimHost::numbered(4));

    let cluster = Cluster::simulated(&world);
    let operation = cluster.start(cluster.plan(Change::add(["n4"])).await.unwrap()).await.unwrap();
    until(&operation, |progress| progress.step == 2).await;
    (world, cluster, operation)
}

async fn wait_for_balance(cluster: &Cluster) -> PastStep {
    newest(cluster).await.steps().get(1).unwrap().clone()
}

#[tokio::test]
async fn copies_that_fail_are_named_and_are_no_progress() {
    let (world, cluster, operation) = balancing(512).await;
    world.cluster().refuse_series(NodeId(4), true);
    operation.wait().await.unwrap();

    // Failed copies do not prolong the wait. It gives up, and the scale-out is still done.
    let step = wait_for_balance(&cluster).await;
    assert!(step.took.as_mins() < 60, "{step:?}");
    assert!(
        step.note.as_ref().unwrap().contains("not balanced, because copies to n4 (node 4) fail"),
        "{step:?}"
    );
}

#[tokio::test]
async fn wait_names_a_member_that_died_and_continues_when_it_is_back() {
    for (host, cause) in [("n2", "n2 (node 2) is down"), ("n4", "n4 (node 4) is down")] {
        let (world, cluster, operation) = balancing(64).await;
        world.kill(host);

        let stopped = operation.wait().await.unwrap_err();
        assert!(stopped.to_string().contains(cause), "{stopped}");
        assert_eq!(wait_for_balance(&cluster).await.ended, None);

        world.restart(host);
        world.advance(Duration::from_secs(10));
        cluster.resume(&newest(&cluster).await).await.unwrap().wait().await.unwrap();
        assert!(world.cluster().replica_count(NodeId(4)) > 100);
    }
}
