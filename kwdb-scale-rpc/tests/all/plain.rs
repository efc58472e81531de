//! Tests against a simulated cluster without TLS: the port contract, readiness, drain, shutdown and
//! `EnqueueRange`.
use crate::sim;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kwdb_scale_core::ports::{
    DecommissionControl, FactSource, NodeLifecycle, PortErrorKind, ProcessState, ReplicateQueue, StopNode,
};
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::{Address, NodeId, RangeId, StartMode, StoreId};
use kwdb_scale_local::SystemClock;
use kwdb_scale_rpc::{EnqueueErrorKind, EnqueueRange, Enqueued, Readiness, RpcStop};
use kwdb_scale_sim::contract::{self, ControlFixture};
use kwdb_scale_sim::memory::World;
use kwdb_scale_sim::model::{Cluster, Config, NodeStart};
use kwdb_scale_sim::process::{Listeners, Pace, free_addresses, refusing_address};
use kwdb_scale_sql::SqlSource;
use sim::{DEADLINE, SimCluster, fails, insecure, with_short_timeouts};

fn facts(sim: &SimCluster) -> SqlSource {
    SqlSource::builder(sim.addresses.clone()).build().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rpc_client_meets_the_decommission_contract() {
    let sim = SimCluster::plain(5, Pace::Times(100.0)).await;
    let (_port_reservation, closed_port) = refusing_address().unwrap();
    contract::decommission_control(&ControlFixture {
        control: &insecure(),
        facts: &facts(&sim),
        clock: &SystemClock::new(),
        via: sim.via(1),
        leaving: [NodeId(4), NodeId(5)],
        nobody: closed_port,
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_replica_cluster_refuses_decommission_and_recommission_but_not_status() {
    let no_certs = None;
    let table_ranges = 0;
    let sim = SimCluster::new(3, StartMode::SingleReplica, Pace::Times(20.0), no_certs, table_ranges).await;
    let rpc = insecure();
    let (_port_reservation, closed_port) = refusing_address().unwrap();

    // The contract asserts that decommissioning is refused.
    contract::decommission_control_single_replica(&ControlFixture {
        control: &rpc,
        facts: &facts(&sim),
        clock: &SystemClock::new(),
        via: sim.via(1),
        leaving: [NodeId(2), NodeId(3)],
        nobody: closed_port,
    })
    .await;

    let error = fails(rpc.recommission(&sim.via(1), &[NodeId(2)], DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::SingleReplica, "{}", error.chain());

    let status = rpc.status(&sim.via(1), &[NodeId(2)], DEADLINE).await.unwrap().unwrap();
    assert_eq!(status[0].node, NodeId(2));
    assert!(!status[0].decommissioning);
}

#[tokio::test]
async fn no_node_is_decommissioned_if_one_id_is_unknown() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let rpc = insecure();
    let via = sim.via(1);

    let error = fails(rpc.mark(&via, &[NodeId(4), NodeId(99)], DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::UnknownNode);
    let server_message = "unable to get liveness for 99: node not in the liveness table";
    assert!(error.chain().contains(server_message), "{}", error.chain());
    let text = error.to_string();
    assert!(text.starts_with(via.address.as_str()) && text.contains("asked about 4, 99"), "{text}");

    let all = rpc.status(&via, &[1, 2, 3, 4].map(NodeId), DEADLINE).await.unwrap().unwrap();
    assert!(all.iter().all(|s| !s.decommissioning && s.is_live), "{all:?}");
}

#[tokio::test]
async fn an_unknown_id_leaves_a_decommission_half_done_if_the_client_is_bypassed() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let rpc = insecure();
    let via = sim.via(1);

    // The server marks the nodes one by one, and fails at 99. Our client checks all ids first to avoid that.
    let direct_call = sim.cluster.lock().unwrap().decommission(&via.address, &[NodeId(4), NodeId(99)]);
    assert!(direct_call.is_err());
    let node_4 = rpc.status(&via, &[NodeId(4)], DEADLINE).await.unwrap().unwrap();
    assert!(node_4[0].decommissioning);
}

#[tokio::test]
async fn a_repeated_id_gives_one_status_row() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;

    let rows = insecure().status(&sim.via(1), &[NodeId(4), NodeId(4)], DEADLINE).await.unwrap().unwrap();

    assert_eq!(rows.len(), 1);
}

#[tokio::test]
async fn an_empty_list_and_impossible_ids_are_config_errors() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let rpc = insecure();
    let via = sim.via(1);

    // Node ids begin at 1, and must fit into an `i32`.
    for ids in [vec![], vec![NodeId(0)], vec![NodeId(u32::MAX)]] {
        let error = fails(rpc.mark(&via, &ids, DEADLINE).await);
        assert_eq!(error.kind(), PortErrorKind::Config, "{error}");
        assert_eq!(fails(rpc.status(&via, &ids, DEADLINE).await).kind(), PortErrorKind::Config);
    }
}

/// Starts nodes that wait for init. Their ports are still closed.
fn uninitialised_nodes(addresses: &[Address]) -> Listeners {
    let mut cluster = Cluster::new(Config::default());
    for address in addresses {
        cluster.start_node(NodeStart::new(address.clone(), addresses.to_vec())).unwrap();
    }
    cluster.advance(Duration::from_secs(3));
    Listeners::new(Arc::new(Mutex::new(cluster)), Pace::Times(1.0))
}

#[tokio::test]
async fn an_uninitialised_node_reports_that_it_waits_for_init() {
    let addresses = free_addresses(2).unwrap();
    let mut listeners = uninitialised_nodes(&addresses);
    listeners.open(&addresses[0]).await.unwrap();

    let rpc = with_short_timeouts();
    assert_eq!(rpc.ready(&addresses[0], DEADLINE).await.unwrap(), Readiness::WaitingForInit);

    let error = fails(rpc.status(&sim::gateway(1, &addresses[0]), &[NodeId(1)], DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::NotInitialised, "{}", error.chain());
    assert!(
        error.chain().contains(
            "node waiting for init; /kwbase.server.serverpb.Admin/DecommissionStatus not available"
        )
    );
}

#[tokio::test]
async fn readiness_of_a_closed_port_is_unreachable() {
    let (_port_reservation, closed_port) = refusing_address().unwrap();
    let rpc = with_short_timeouts();

    let closed = rpc.ready(&closed_port, DEADLINE).await.unwrap();
    assert!(matches!(&closed, Readiness::Unreachable(why) if why.contains("refused")), "{closed:?}");
}

#[tokio::test]
async fn a_drained_node_reports_that_it_is_shutting_down() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let rpc = with_short_timeouts();
    let node_4 = &sim.addresses[3];
    assert_eq!(rpc.ready(node_4, DEADLINE).await.unwrap(), Readiness::Ready);

    rpc.drain(node_4, DEADLINE, |_| {}).await.unwrap();
    assert_eq!(rpc.ready(node_4, DEADLINE).await.unwrap(), Readiness::ShuttingDown);

    // A draining node still answers status requests.
    let status = rpc.status(&sim.via(4), &[NodeId(4)], DEADLINE).await.unwrap().unwrap();
    assert!(status[0].draining && status[0].is_live, "{status:?}");
}

#[tokio::test]
async fn readiness_times_out_while_a_node_is_frozen() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let rpc = with_short_timeouts();
    let node_3 = &sim.addresses[2];
    assert_eq!(rpc.ready(node_3, DEADLINE).await.unwrap(), Readiness::Ready);

    let set_frozen = |frozen| sim.cluster.lock().unwrap().freeze_node(node_3, frozen);
    set_frozen(true);
    for channel in ["existing channel", "new channel"] {
        let error = fails(rpc.ready(node_3, Duration::from_millis(600)).await);
        assert_eq!(error.kind(), PortErrorKind::Deadline, "{channel}: {error}");
    }

    set_frozen(false);
    assert_eq!(rpc.ready(node_3, DEADLINE).await.unwrap(), Readiness::Ready);
}

/// Returns a request to stop node `n`, with node 1 as the gateway.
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

#[tokio::test]
async fn the_client_reconnects_after_a_node_restarts() {
    let mut sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let rpc = insecure();
    let via = sim.via(4);
    // The first call opens the channel that the restart will break.
    rpc.status(&via, &[NodeId(1)], DEADLINE).await.unwrap();

    sim.cluster.lock().unwrap().kill_node(&via.address);
    let time_to_close_port = Duration::from_millis(300);
    tokio::time::sleep(time_to_close_port).await;
    let error = fails(rpc.mark(&via, &[NodeId(3)], DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::Unreachable, "{error}");
    assert!(error.to_string().contains("refused"), "{error}");

    let start = NodeStart::new(via.address.clone(), sim.addresses.clone());
    sim.cluster.lock().unwrap().start_node(start).unwrap();
    sim.listeners.open(&via.address).await.unwrap();
    let time_to_start = Duration::from_millis(200);
    tokio::time::sleep(time_to_start).await;
    let status = rpc.status(&via, &[NodeId(4)], DEADLINE).await.unwrap().unwrap();
    assert_eq!(status[0].node, NodeId(4));
}

#[tokio::test]
async fn one_channel_carries_many_concurrent_calls() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let rpc = insecure();
    let via = sim.via(4);
    let nodes = [NodeId(1)];
    // The first call opens the channel.
    rpc.status(&via, &nodes, DEADLINE).await.unwrap();

    let crowd = (0..50).map(|_| rpc.status(&via, &nodes, DEADLINE));
    for answer in join_all(crowd).await {
        answer.unwrap();
    }
}

/// Runs the futures concurrently, and returns their results in order.
async fn join_all<F: Future>(all: impl Iterator<Item = F>) -> Vec<F::Output> {
    let mut all: Vec<_> = all.map(Box::pin).collect();
    let mut done: Vec<Option<F::Output>> = all.iter().map(|_| None).collect();
    std::future::poll_fn(|cx| {
        for (future, done) in all.iter_mut().zip(&mut done).filter(|(_, done)| done.is_none()) {
            if let std::task::Poll::Ready(output) = future.as_mut().poll(cx) {
                *done = Some(output);
            }
        }
        if done.iter().all(Option::is_some) { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
    })
    .await;
    done.into_iter().flatten().collect()
}

async fn ranges_on(sim: &SimCluster, node: NodeId) -> Vec<RangeId> {
    let facts = facts(sim);
    let stores = facts.fetch(&sim.addresses[0], &Query::Stores).await.unwrap().rows;
    let Rows::Stores(stores) = stores else { panic!("stores") };
    let stores: Vec<StoreId> = stores.iter().filter(|s| s.node_id == node).map(|s| s.store_id).collect();
    let query = Query::RangesOn { stores, limit: 10_000 };
    let Rows::Ranges(ranges) = facts.fetch(&sim.addresses[0], &query).await.unwrap().rows else {
        panic!("ranges")
    };
    ranges.iter().map(|r| r.range_id).collect()
}

fn job_for_every_node(range: RangeId) -> EnqueueRange {
    EnqueueRange { node: None, ..EnqueueRange::replicate(NodeId(1), range) }
}

/// Enqueues a range on every node. Returns the leaseholder's response, and the refusals of the other nodes.
async fn enqueue_on_every_node(sim: &SimCluster, range: RangeId) -> (Option<Enqueued>, Vec<Enqueued>) {
    let job = job_for_every_node(range);
    let answers = insecure().enqueue_range(&sim.via(1), &job, DEADLINE).await.unwrap();
    let refused = |a: &Enqueued| {
        let kind = a.error.as_ref().map(|e| e.kind);
        matches!(kind, Some(EnqueueErrorKind::NoReplica | EnqueueErrorKind::NotLeaseholder))
    };
    let (others, holder): (Vec<_>, Vec<_>) = answers.into_iter().partition(refused);
    assert!(holder.len() <= 1, "a range has one leaseholder: {holder:?}");
    (holder.into_iter().next(), others)
}

/// Enqueues the ranges of a decommissioning node until it has none. Returns the number of calls that moved a
/// replica.
async fn move_replicas_off(sim: &SimCluster, node: NodeId) -> usize {
    let mut rounds = 0;
    let mut moved = 0;
    loop {
        let ranges = ranges_on(sim, node).await;
        if ranges.is_empty() {
            return moved;
        }
        rounds += 1;
        assert!(rounds < 20, "these ranges never leave the node: {ranges:?}");
        for range in ranges {
            let (holder, others) = enqueue_on_every_node(sim, range).await;
            assert_eq!(
                others.len() + usize::from(holder.is_some()),
                sim.addresses.len(),
                "every node answers"
            );
            if let Some(Enqueued { error: None, events, .. }) = holder {
                assert!(events.iter().all(|e| e.time.is_some()) && !events.is_empty(), "{events:?}");
                moved += usize::from(events.iter().any(|e| e.message.starts_with("change replicas")));
            }
        }
    }
}

#[tokio::test]
async fn enqueueing_its_ranges_empties_a_decommissioning_node() {
    // KWDB also moves ranges without being asked. At this low speed of the simulation, it moves only a few.
    let speed = 4.0;
    let table_ranges = 60;
    let no_certs = None;
    let sim = SimCluster::new(4, StartMode::MultiReplica, Pace::Times(speed), no_certs, table_ranges).await;
    let rpc = insecure();
    rpc.mark(&sim.via(1), &[NodeId(4)], DEADLINE).await.unwrap();

    let begun = Instant::now();
    // The helper enqueues each range of node 4 until none is left, and counts the calls that moved one.
    let moved = move_replicas_off(&sim, NodeId(4)).await;
    let a_third_of_the_table = table_ranges as usize / 3;
    assert!(
        moved > a_third_of_the_table,
        "the calls must do much of the work, but moved only {moved} ranges"
    );

    let model_seconds = begun.elapsed().as_secs_f64() * speed;
    let status = rpc.status(&sim.via(2), &[NodeId(4)], DEADLINE).await.unwrap().unwrap();
    assert_eq!(status[0].replicas, 0, "after {model_seconds:.0} s");
    assert!(status[0].decommissioning);
    assert_eq!(sim.cluster.lock().unwrap().under_replicated(), 0);
}

#[tokio::test]
async fn enqueue_reports_that_no_node_can_take_a_replica() {
    // With three nodes and one leaving, no node can take its replicas.
    let (sim, range) = three_nodes_and_a_range_on_all().await;
    let rpc = insecure();
    let via = sim.via(1);
    rpc.mark(&via, &[NodeId(3)], DEADLINE).await.unwrap();

    let mut response = enqueue_at_leaseholder(&sim, range).await.unwrap();
    if response.error.is_none() {
        // The leaving node had the lease, and has only transferred that.
        response = enqueue_at_leaseholder(&sim, range).await.unwrap();
    }
    let error = response.error.unwrap();
    assert_eq!(error.kind, EnqueueErrorKind::NoPlace);
    let server_message = "0 of 2 live stores are able to take a new replica for the range (2 already have a \
                          replica); likely not enough nodes in cluster";
    assert_eq!(error.text, server_message);
}

async fn three_nodes_and_a_range_on_all() -> (SimCluster, RangeId) {
    let sim = SimCluster::plain(3, Pace::Times(1.0)).await;
    let any_index = 5;
    let range = ranges_on(&sim, NodeId(3)).await[any_index];
    (sim, range)
}

#[tokio::test]
async fn enqueue_reports_that_a_node_has_no_replica_of_an_unknown_range() {
    let (sim, _) = three_nodes_and_a_range_on_all().await;
    let job = EnqueueRange::replicate(NodeId(2), RangeId(9_999));

    let answers = insecure().enqueue_range(&sim.via(1), &job, DEADLINE).await.unwrap();

    let error = answers[0].error.as_ref().unwrap();
    assert_eq!(error.kind, EnqueueErrorKind::NoReplica);
    assert_eq!(error.text, "n2 has no replica for r9999");
}

#[tokio::test]
async fn enqueue_reports_a_misspelled_queue() {
    let (sim, range) = three_nodes_and_a_range_on_all().await;
    let job = EnqueueRange { queue: "replicat".to_owned(), ..EnqueueRange::replicate(NodeId(2), range) };

    let answers = insecure().enqueue_range(&sim.via(1), &job, DEADLINE).await.unwrap();

    let error = answers[0].error.as_ref().unwrap();
    assert_eq!(error.kind, EnqueueErrorKind::Other);
    assert_eq!(error.text, "unknown queue type \"replicat\"");
}

#[tokio::test]
async fn enqueue_on_an_unknown_node_fails() {
    let (sim, range) = three_nodes_and_a_range_on_all().await;
    let job = EnqueueRange::replicate(NodeId(99), range);

    let error = fails(insecure().enqueue_range(&sim.via(1), &job, DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::UnknownNode);
}

#[tokio::test]
async fn enqueue_rejects_an_empty_queue_name_and_ids_of_zero() {
    let (sim, range) = three_nodes_and_a_range_on_all().await;
    let rpc = insecure();
    let via = sim.via(1);
    let enqueue = async |job: EnqueueRange| rpc.enqueue_range(&via, &job, DEADLINE).await;

    let no_queue = EnqueueRange { queue: String::new(), ..EnqueueRange::replicate(NodeId(2), range) };
    assert_eq!(fails(enqueue(no_queue).await).kind(), PortErrorKind::Config);
    assert_eq!(
        fails(enqueue(EnqueueRange::replicate(NodeId(2), RangeId(0))).await).kind(),
        PortErrorKind::Config
    );
    assert_eq!(fails(enqueue(EnqueueRange::replicate(NodeId(0), range)).await).kind(), PortErrorKind::Config);
}

#[tokio::test]
async fn enqueueing_a_range_that_needs_no_work_does_nothing() {
    let (sim, range) = three_nodes_and_a_range_on_all().await;
    let rpc = insecure();
    let via = sim.via(1);
    let enqueue = async |job: EnqueueRange| rpc.enqueue_range(&via, &job, DEADLINE).await;

    // Without `skip_should_queue`, the server first checks for work. If there is none, it traces one event.
    let job = EnqueueRange { skip_should_queue: false, ..job_for_every_node(range) };
    let answers = enqueue(job).await.unwrap();
    let has_done_nothing = |answer: &Enqueued| answer.error.is_none() && answer.events.len() == 1;
    assert!(answers.iter().any(has_done_nothing), "{answers:?}");
}

#[tokio::test]
async fn enqueue_on_nodes_without_the_lease_reports_that_they_lack_it() {
    let (sim, range) = three_nodes_and_a_range_on_all().await;
    let rpc = insecure();
    let via = sim.via(1);
    let enqueue = async |job: EnqueueRange| rpc.enqueue_range(&via, &job, DEADLINE).await;

    let job = job_for_every_node(range);
    let range_in_text = format!(",r{}:", range.0);
    let errors: Vec<_> = enqueue(job).await.unwrap().into_iter().filter_map(|answer| answer.error).collect();

    assert_eq!(errors.len(), 2, "two of the three nodes lack the lease: {errors:?}");
    for error in errors {
        assert_eq!(error.kind, EnqueueErrorKind::NotLeaseholder, "{error:?}");
        assert!(error.text.starts_with("replica [n") && error.text.contains(&range_in_text), "{error:?}");
        assert!(error.text.ends_with("] does not have the range lease"), "{error:?}");
    }
}

#[tokio::test]
async fn enqueue_reports_a_dead_node_as_unreachable() {
    let (sim, range) = three_nodes_and_a_range_on_all().await;
    let rpc = insecure();
    let via = sim.via(1);
    let node_2 = &sim.addresses[1];
    sim.cluster.lock().unwrap().kill_node(node_2);

    // `enqueue_range` succeeds, and has the error in its answer for that node.
    let job = EnqueueRange::replicate(NodeId(2), range);
    let answers = rpc.enqueue_range(&via, &job, DEADLINE).await.unwrap();
    assert_eq!(answers[0].node, Some(NodeId(2)));
    assert_eq!(answers[0].error.as_ref().unwrap().kind, EnqueueErrorKind::NodeUnreachable);

    // `enqueue` turns that answer into a failure.
    let error = fails(rpc.enqueue(&via, NodeId(2), range, DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::Unreachable, "{error}");
}

#[tokio::test]
async fn enqueue_on_every_node_reports_a_dead_one_as_unreachable() {
    let (sim, range) = three_nodes_and_a_range_on_all().await;
    let node_2 = &sim.addresses[1];
    sim.cluster.lock().unwrap().kill_node(node_2);

    let all = insecure().enqueue_range(&sim.via(1), &job_for_every_node(range), DEADLINE).await.unwrap();

    let down = all.iter().find(|a| a.node == Some(NodeId(2))).and_then(|a| a.error.clone()).unwrap();
    assert_eq!(down.kind, EnqueueErrorKind::NodeUnreachable);
    assert!(down.text.starts_with("failed to dial into node 2 ("), "{down:?}");
}

/// Enqueues a range, and returns the response of its leaseholder.
async fn enqueue_at_leaseholder(sim: &SimCluster, range: RangeId) -> Option<Enqueued> {
    let (of_leaseholder, _) = enqueue_on_every_node(sim, range).await;
    of_leaseholder
}

/// The first call moves a replica off node 4. A second call for the same range begins meanwhile, and fails
/// because the first has changed the range's descriptor, which lists its replicas.
#[tokio::test]
async fn enqueueing_a_range_during_another_change_reports_descriptor_changed() {
    // A slow clock makes a move last long enough to collide with.
    let sim = SimCluster::plain(4, Pace::Times(0.2)).await;
    let rpc = insecure();
    let via = sim.via(1);

    // The collision depends on timing, so try ranges until one shows it.
    for range in ranges_on(&sim, NodeId(4)).await {
        rpc.mark(&via, &[NodeId(4)], DEADLINE).await.unwrap();
        let second = async {
            let time_to_begin_move = Duration::from_millis(60);
            tokio::time::sleep(time_to_begin_move).await;
            // If node 4 were still leaving, the second call would try to remove the same replica, and fail
            // with "target not found" instead.
            rpc.recommission(&via, &[NodeId(4)], DEADLINE).await.unwrap();
            enqueue_at_leaseholder(&sim, range).await
        };
        let (_, second) = tokio::join!(enqueue_at_leaseholder(&sim, range), second);

        let Some(error) = second.and_then(|second| second.error) else { continue };
        assert_eq!(error.kind, EnqueueErrorKind::DescriptorChanged, "{error:?}");
        let text_before_descriptor_details =
            format!("change replicas of r{0} failed: descriptor changed: [expected] r{0}:", range.0);
        assert!(error.text.starts_with(&text_before_descriptor_details), "{error:?}");
        return;
    }
    panic!("the second call never collided with a move");
}

#[tokio::test]
async fn decommissioning_is_refused_while_a_node_is_upgrading() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    sim.cluster.lock().unwrap().set_upgrading(NodeId(2), true);

    let error = fails(insecure().mark(&sim.via(1), &[NodeId(4)], DEADLINE).await);

    assert_eq!(error.kind(), PortErrorKind::Upgrading, "{}", error.chain());
    let said = "can not run node decommission when cluster has node UPGRADING";
    assert!(error.chain().contains(said), "{}", error.chain());
}

/// Two calls nudge the same range at once. Both try to remove its replica from the marked node 4, whose store
/// is s14. The later call no longer finds that replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_loser_of_two_concurrent_enqueues_reports_target_not_found() {
    let sim = SimCluster::plain(4, Pace::Times(0.5)).await;
    let rpc = insecure();
    rpc.mark(&sim.via(1), &[NodeId(4)], DEADLINE).await.unwrap();

    // The race depends on timing, so try ranges until one shows it.
    for range in ranges_on(&sim, NodeId(4)).await {
        let (first, second) =
            tokio::join!(enqueue_at_leaseholder(&sim, range), enqueue_at_leaseholder(&sim, range));
        let mut errors = [first, second].into_iter().flatten().filter_map(|response| response.error);
        if let Some(error) = errors.find(|e| e.kind == EnqueueErrorKind::TargetNotFound) {
            let text = format!("change replicas of r{} failed: target n4,s14 not found", range.0);
            assert_eq!(error.text, text);
            return;
        }
    }
    panic!("the two calls never collided");
}
