//! The effects and the errors of `EnqueueRange`.

use std::time::Duration;

use kwdb_scale_core::ports::{DecommissionControl, PortErrorKind, ReplicateQueue};
use kwdb_scale_core::topology::{NodeId, RangeId, StartMode};
use kwdb_scale_rpc::{EnqueueErrorKind, EnqueueRange, Enqueued};
use kwdb_scale_sim::process::Pace;
use tokio::time::Instant;

use super::{enqueue_on_every_node, job_for_every_node, move_replicas_off, ranges_on};
use crate::sim::{DEADLINE, SimCluster, fails, insecure};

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

/// Two calls nudge the same range at once. Both try to remove its replica from the marked node 4, whose store
/// is s14. The later call no longer finds that replica.
#[tokio::test]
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
