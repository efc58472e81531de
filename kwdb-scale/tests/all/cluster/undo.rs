//! The undo of an operation.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::execute::{End, StopReason};
use kwdb_scale::core::ports::PortErrorKind;
use kwdb_scale::core::topology::{NodeClass, NodeId};
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Error, ErrorReason, State};
use kwdb_scale_sim::memory::{Call, Fault, Faulty, Which};

use super::{
    TIME_TO_SETTLE, five_members_and_empty_n6, plan, remove_until_marked, service_runtime, start_removing_n5,
    wait_until_n6_listens,
};

/// Dropping the runtime simulates a killed process: the task ends without recording anything.
#[test]
fn crashed_operation_is_listed_as_interrupted_and_can_be_undone() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let runtime_before_crash = service_runtime();
    let operation = runtime_before_crash.block_on(start_removing_n5(&cluster));
    drop(runtime_before_crash);

    service_runtime().block_on(async {
        let stopped = operation.wait().await.unwrap_err();
        assert!(stopped.to_string().contains("its journal is intact"), "{stopped}");
        let [interrupted] = cluster.unfinished().await.unwrap().try_into().unwrap();
        assert_eq!(interrupted.state(), State::Interrupted);

        let undone =
            cluster.undo_with(interrupted.past(), Default::default()).await.unwrap().wait().await.unwrap();
        let report = undone.to_string();
        assert!(report.starts_with("undone:\n"), "{report}");
        assert!(report.contains("recommissioned n5 (node 5)"), "{report}");
        assert!(cluster.unfinished().await.unwrap().is_empty());
        let observation = cluster.observe().await.unwrap();
        assert!(observation.nodes.values().all(|node| node.decommissioning.known() == Some(&false)));
    });
}

#[tokio::test]
async fn undo_keeps_a_node_that_joined_and_then_died_as_a_member() {
    let world = five_members_and_empty_n6();
    let address = SimHost::numbered(6).address;
    let cluster = Cluster::simulated(&world);
    let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();
    wait_until_n6_listens(&world, &operation).await;
    operation.stop().await.unwrap_err();
    assert!(operation.ledger().joined.is_empty(), "the operation has not seen the join yet");

    // The node joins unobserved, and then dies.
    world.advance(Duration::from_secs(60));
    assert!(world.cluster().kill_node(&address));
    let until_seen_down = Duration::from_secs(60);
    world.advance(until_seen_down);

    let undone = operation.undo().await.unwrap().to_string();
    assert!(undone.contains("node 6 on host n6 has joined and stays a member"), "{undone}");
    assert!(!undone.contains("empty"), "it must not advise emptying a member's store: {undone}");
}

#[tokio::test]
async fn undo_does_not_recommission_an_empty_node_that_is_down() {
    let world = World::started(7);
    let cluster = Cluster::simulated(&world);
    let operation = remove_until_marked(&cluster, &["n6", "n7"]).await;
    operation.stop().await.unwrap_err();

    // Both nodes become empty, and then n7 dies.
    world.advance(Duration::from_hours(1));
    assert!(world.cluster().kill_node(&SimHost::numbered(7).address));
    let until_seen_down = Duration::from_secs(60);
    world.advance(until_seen_down);

    let undone = operation.undo().await.unwrap().to_string();
    let nodes = cluster.observe().await.unwrap().nodes;
    assert_eq!([6, 7].map(|id| nodes[&NodeId(id)].class), [NodeClass::Member, NodeClass::Removed]);
    assert!(undone.contains("n7 (node 7) is down and holds no data: it stays removed"), "{undone}");
}

#[tokio::test]
async fn wait_returns_an_error_if_the_operation_was_undone() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let operation = start_removing_n5(&cluster).await;

    operation.undo().await.unwrap();
    let stopped = operation.wait().await.unwrap_err();
    assert!(matches!(stopped.end(), End::Undone(_)), "{stopped}");
    assert!(stopped.reason().is_none(), "{stopped}");
}

#[tokio::test]
async fn handle_can_undo_its_stopped_operation_once_the_lock_is_free() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let operation = start_removing_n5(&cluster).await;
    operation.stop().await.unwrap_err();

    let held = cluster.ports().lock.acquire("a colleague").await.unwrap();
    let barred = operation.undo().await.unwrap_err();
    assert_eq!(barred.error().and_then(Error::reason), Some(ErrorReason::Pending), "{barred}");
    assert!(barred.to_string().contains("a colleague"), "{barred}");
    assert!(!operation.snapshot().undoing);
    drop(held);

    // A service must be able to spawn the undo as a task.
    let undone = tokio::spawn(async move { operation.undo().await }).await.unwrap().unwrap();
    assert_eq!(undone.to_json().get("undone"), Some(&true.into()));
    assert!(cluster.unfinished().await.unwrap().is_empty());
    let observation = cluster.observe().await.unwrap();
    assert!(observation.nodes.values().all(|node| node.decommissioning.known() == Some(&false)));
}

#[tokio::test]
#[ignore = "slow"]
async fn member_that_dies_during_a_scale_in_can_be_replaced_after_the_undo() {
    let world = five_members_and_empty_n6();
    world.advance(TIME_TO_SETTLE);
    let cluster = Cluster::simulated(&world);
    let operation = start_removing_n5(&cluster).await;

    // n2 dies, which stops the scale-in.
    world.cluster().kill_node(&SimHost::numbered(2).address);
    let stopped = operation.wait().await.unwrap_err();
    // `GateClosed` means that the cluster does not meet the conditions for continuing.
    assert_eq!(stopped.reason(), Some(StopReason::GateClosed), "{stopped}");
    assert!(stopped.to_string().contains("restart it with its existing store; then resume"), "{stopped}");

    // Some ranges stay under-replicated after the undo, which must not prevent the replacement.
    let [scale_in] = cluster.unfinished().await.unwrap().try_into().unwrap();
    cluster.undo_with(scale_in.past(), Default::default()).await.unwrap().wait().await.unwrap();

    let replacement = plan(&cluster, Change::replace(["n2"], ["n6"]).gone()).await;
    cluster.start(replacement).await.unwrap().wait().await.unwrap();

    let second_scale_in = plan(&cluster, Change::remove(["n5"])).await;
    cluster.start(second_scale_in).await.unwrap().wait().await.unwrap();
}

async fn cluster_that_may_not_stop_nodes(world: &World) -> Cluster {
    let denied = Fault::Fail(PortErrorKind::Denied);
    let hosts = Arc::new(Faulty::new(world, world.ports().lifecycle).with(Call::Stop, Which::All, denied));
    let builder = ClusterBuilder::simulated(world).ports(move |mut ports| {
        ports.lifecycle = hosts.clone();
        ports
    });
    builder.build().await.unwrap()
}

#[tokio::test]
async fn undo_after_a_failed_node_stop_reports_the_recommission() {
    let world = five_members_and_empty_n6();
    let cluster = cluster_that_may_not_stop_nodes(&world).await;

    let operation = cluster.start(plan(&cluster, Change::remove(["n5"])).await).await.unwrap();
    assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::ActFailed));

    let undone = operation.undo().await.unwrap().to_string();
    assert!(undone.contains("recommissioned n5 (node 5)"), "{undone}");
    assert_eq!(cluster.observe().await.unwrap().nodes[&NodeId(5)].class, NodeClass::Member);
}
