//! The drain and the shutdown of a node.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale_core::ports::{DecommissionControl, NodeLifecycle, PortErrorKind, ProcessState, StopNode};
use kwdb_scale_core::topology::{Address, NodeId};
use kwdb_scale_rpc::RpcStop;
use kwdb_scale_sim::memory::World;
use kwdb_scale_sim::process::Pace;
use tokio::time::Instant;

use super::move_replicas_off;
use crate::sim::{DEADLINE, SimCluster, fails, insecure};

fn stop_request(sim: &SimCluster, n: usize) -> StopNode {
    let node = sim.via(n);
    StopNode { node: node.node, address: node.address, host: None, via: sim.via(1), deadline: DEADLINE }
}

async fn wait_until_stopped(lifecycle: &impl NodeLifecycle, node: &StopNode) {
    let begun = Instant::now();
    while lifecycle.process(node).await.unwrap() != ProcessState::Stopped {
        assert!(begun.elapsed() < Duration::from_secs(5), "the process has not stopped");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_drain_reports_its_progress_from_start_to_end() {
    let sim = SimCluster::plain(4, Pace::Times(5.0)).await;
    let world = World::over(Arc::clone(&sim.cluster));
    let reports = Arc::new(Mutex::new(Vec::new()));
    let shared_reports = Arc::clone(&reports);
    let lifecycle = RpcStop::new(insecure(), world.ports().lifecycle)
        .with_progress(move |_, progress| shared_reports.lock().unwrap().push(progress.clone()));
    let four = stop_request(&sim, 4);

    let before = insecure().drain_progress(&four.address, DEADLINE).await.unwrap();
    assert!(!before.is_draining && before.description.is_empty(), "{before:?}");

    lifecycle.drain(&four).await.unwrap();

    let reports = reports.lock().unwrap();
    let first = &reports[0];
    assert!(!first.is_draining, "the first report precedes the drain");
    assert_eq!(first.remaining, 0);

    let second = &reports[1];
    assert!(second.is_draining, "{reports:?}");
    assert!(second.remaining > 1, "the work is one liveness record and some leases: {reports:?}");
    let text_before_lease_count = "liveness record: 1, range lease iterations: ";
    assert!(second.description.starts_with(text_before_lease_count), "{reports:?}");

    let last = reports.last().unwrap();
    assert!(last.is_draining);
    assert_eq!(last.remaining, 0);
}

#[tokio::test]
async fn a_drain_leaves_the_node_running() {
    let sim = SimCluster::plain(4, Pace::Times(5.0)).await;
    let world = World::over(Arc::clone(&sim.cluster));
    let lifecycle = RpcStop::new(insecure(), world.ports().lifecycle);
    let four = stop_request(&sim, 4);
    assert_eq!(lifecycle.process(&four).await.unwrap(), ProcessState::Running);

    lifecycle.drain(&four).await.unwrap();

    assert_eq!(lifecycle.process(&four).await.unwrap(), ProcessState::Running);
}

#[tokio::test]
async fn a_drained_node_is_stopped_only_once_it_is_decommissioning_and_empty() {
    let sim = SimCluster::plain(4, Pace::Times(5.0)).await;
    let world = World::over(Arc::clone(&sim.cluster));
    let lifecycle = RpcStop::new(insecure(), world.ports().lifecycle);
    let four = stop_request(&sim, 4);
    lifecycle.drain(&four).await.unwrap();

    let error = fails(lifecycle.stop(&four).await);
    assert_eq!(error.kind(), PortErrorKind::Denied, "not marked: {error}");

    insecure().mark(&four.via, &[four.node], DEADLINE).await.unwrap();
    let error = fails(lifecycle.stop(&four).await);
    assert_eq!(error.kind(), PortErrorKind::Denied, "not empty: {error}");
    assert_eq!(lifecycle.process(&four).await.unwrap(), ProcessState::Running, "a refusal stops nothing");

    move_replicas_off(&sim, four.node).await;
    lifecycle.stop(&four).await.unwrap();
    wait_until_stopped(&lifecycle, &four).await;
}

#[tokio::test]
async fn a_stopped_node_can_be_stopped_again_but_not_drained() {
    let sim = SimCluster::plain(4, Pace::Times(5.0)).await;
    let world = World::over(Arc::clone(&sim.cluster));
    let lifecycle = RpcStop::new(insecure(), world.ports().lifecycle);
    let four = stop_request(&sim, 4);
    lifecycle.drain(&four).await.unwrap();
    insecure().mark(&four.via, &[four.node], DEADLINE).await.unwrap();
    move_replicas_off(&sim, four.node).await;
    lifecycle.stop(&four).await.unwrap();
    wait_until_stopped(&lifecycle, &four).await;
    // The port closes shortly after the process ends.
    tokio::time::sleep(Duration::from_millis(200)).await;

    lifecycle.stop(&four).await.unwrap();
    let error = fails(lifecycle.drain(&four).await);
    assert_eq!(error.kind(), PortErrorKind::Unreachable, "{error}");
    let status = insecure().status(&sim.via(1), &[NodeId(3)], DEADLINE).await.unwrap();
    assert!(status.is_some(), "the gateway still answers");
}

fn hold_transaction_open(sim: &SimCluster, node: &Address, duration: Duration) {
    let mut cluster = sim.cluster.lock().unwrap();
    let until = cluster.now() + duration;
    cluster.hold_transaction(node, until);
}

#[tokio::test]
async fn a_drain_blocked_by_an_open_transaction_times_out() {
    let sim = SimCluster::plain(4, Pace::Times(4.0)).await;
    // An empty node has no leases to give up, so only the transaction can delay its drain.
    insecure().mark(&sim.via(1), &[NodeId(4)], DEADLINE).await.unwrap();
    move_replicas_off(&sim, NodeId(4)).await;

    let node_4 = &sim.addresses[3];
    hold_transaction_open(&sim, node_4, Duration::from_secs(60));

    let deadline = Duration::from_millis(700);
    let error = fails(insecure().drain(node_4, deadline, |_| {}).await);
    assert_eq!(error.kind(), PortErrorKind::Deadline, "{error}");
}

async fn cluster_with_empty_node_4_and_drain_wait(drain_wait: &str) -> SimCluster {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    sim.cluster.lock().unwrap().set_setting("server.shutdown.drain_wait", drain_wait).unwrap();
    insecure().mark(&sim.via(1), &[NodeId(4)], DEADLINE).await.unwrap();
    move_replicas_off(&sim, NodeId(4)).await;

    sim
}

async fn stop_and_count_finished_drains(sim: &SimCluster, node: &StopNode) -> usize {
    // A drain call reports its progress once, when it returns.
    let finished = Arc::new(Mutex::new(0));
    let count = Arc::clone(&finished);
    let lifecycle = RpcStop::new(insecure(), World::over(Arc::clone(&sim.cluster)).ports().lifecycle)
        .with_progress(move |_, progress| *count.lock().unwrap() += usize::from(progress.is_draining));

    lifecycle.stop(node).await.unwrap();
    *finished.lock().unwrap()
}

fn listens_a_second_later(sim: &SimCluster, node: &StopNode) -> bool {
    let mut cluster = sim.cluster.lock().unwrap();
    let after_exit = cluster.now() + Duration::from_secs(1);
    cluster.advance_to(after_exit);
    cluster.listening(&node.address)
}

#[tokio::test]
async fn stopping_an_empty_node_drains_it_once_and_shuts_it_down() {
    let sim = cluster_with_empty_node_4_and_drain_wait("5s").await;
    let node = stop_request(&sim, 4);

    let finished_drains = stop_and_count_finished_drains(&sim, &node).await;

    assert_eq!(finished_drains, 1);
    assert!(!listens_a_second_later(&sim, &node));
}

#[tokio::test]
async fn an_empty_node_is_shut_down_even_if_its_drain_exceeds_the_deadline() {
    // A drain lasts at least as long as the server's setting `drain_wait`.
    let sim = cluster_with_empty_node_4_and_drain_wait("1h0m0s").await;
    let node = StopNode { deadline: Duration::from_secs(4), ..stop_request(&sim, 4) };

    let finished_drains = stop_and_count_finished_drains(&sim, &node).await;

    assert_eq!(finished_drains, 0);
    assert!(!listens_a_second_later(&sim, &node));
}
