//! All nodes of a cluster are replaced with one spare machine at a time.

use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale_core::execute::{End, StopReason};
use kwdb_scale_core::plan::{Plan, Step, check};
use kwdb_scale_core::request::{Goal, Options};
use kwdb_scale_core::topology::{Address, NodeId};
use kwdb_scale_sim::memory::{SimHost, World};
use kwdb_scale_sim::model::ZoneTarget;

use super::cancels::assert_can_be_cancelled_everywhere;
use super::crashes::assert_resumes_after_every_crash;
use super::scene::{Scene, TestJournal, cluster_of, host_names, is_marked, node_refs};
use crate::model_support::set_replication_factor;

fn one_by_one(nodes: &[u32], hosts: &[u16]) -> Goal {
    Goal::ReplaceOneByOne { nodes: node_refs(nodes), hosts: host_names(hosts) }
}

fn cluster_with_spares(nodes: u16, spares: &[u16]) -> World {
    let world = cluster_of(nodes);
    for &n in spares {
        world.add_host(SimHost::numbered(n));
    }
    world
}

async fn replacing_all_of_three() -> Scene {
    let spares = [11, 12, 13];
    Scene::new(&cluster_with_spares(3, &spares), one_by_one(&[1, 2, 3], &spares), Options::default()).await
}

fn joins_and_stops(plan: &Plan) -> Vec<String> {
    let name = |step: &Step| match step {
        Step::Join { host, .. } => Some(format!("join {host}")),
        Step::Stop { node } => Some(format!("stop {}", node.0)),
        _ => None,
    };
    plan.steps.iter().filter_map(name).collect()
}

/// Returns a counter that follows the highest number of nodes that run at once.
fn track_peak_of_running_nodes(world: &World) -> Arc<Mutex<usize>> {
    let peak = Arc::new(Mutex::new(0));
    let shared = peak.clone();
    let every_host_number = 1..20;
    let addresses: Vec<Address> = every_host_number.map(|n| SimHost::numbered(n).address).collect();

    // The condition never holds, so the world keeps evaluating it.
    world.when(
        move |cluster| {
            let running = addresses.iter().filter(|address| cluster.listening(address)).count();
            let mut peak = shared.lock().unwrap();
            *peak = running.max(*peak);
            false
        },
        |_| {},
    );
    peak
}

#[tokio::test]
async fn plan_to_replace_all_three_nodes_alternates_joins_and_stops() {
    let scene = replacing_all_of_three().await;
    assert_eq!(
        joins_and_stops(&scene.plan),
        ["join n11", "stop 1", "join n12", "stop 2", "join n13", "stop 3"]
    );
    let no_observation = None;
    let violations = check(&scene.plan, no_observation);
    assert_eq!(violations, []);
}

#[tokio::test]
#[ignore = "slow"]
async fn replaces_all_three_nodes_with_at_most_four_running() {
    let scene = replacing_all_of_three().await;
    let mut trial = scene.new_trial();
    let peak = track_peak_of_running_nodes(&trial.world);
    trial.assert_runs_to_done("all of three").await;

    assert_eq!(*peak.lock().unwrap(), 4, "three members and one spare");
    // The three new hosts have become nodes 4 to 6.
    for node in 4..=6 {
        assert!(trial.world.cluster().replica_count(NodeId(node)) > 0);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn replaces_two_nodes_at_a_time_with_a_batch_of_two() {
    let options = Options { batch: NonZeroU32::new(2), ..Options::default() };
    let spares = [11, 12, 13, 14, 15];
    let goal = one_by_one(&[1, 2, 3, 4, 5], &spares);
    let scene = Scene::new(&cluster_with_spares(5, &spares), goal, options).await;
    let first_batch = ["join n11", "join n12", "stop 1", "stop 2"];
    let second_batch = ["join n13", "join n14", "stop 3", "stop 4"];
    let rest = ["join n15", "stop 5"];
    let expected = [first_batch.as_slice(), second_batch.as_slice(), rest.as_slice()].concat();
    assert_eq!(joins_and_stops(&scene.plan), expected);

    let mut trial = scene.new_trial();
    trial.assert_runs_to_done("two at a time").await;
}

#[tokio::test]
async fn reaches_the_target_membership_by_alternating_joins_and_removals() {
    let goal = Goal::ReachOneByOne { members: host_names(&[1, 11, 12, 13, 14]) };
    let scene = Scene::new(&cluster_with_spares(3, &[11, 12, 13, 14]), goal, Options::default()).await;
    assert_eq!(
        joins_and_stops(&scene.plan),
        ["join n11", "stop 2", "join n12", "stop 3", "join n13", "join n14"]
    );

    let mut trial = scene.new_trial();
    trial.assert_runs_to_done("reach").await;
}

/// A range that is configured for five replicas has only three while there are four members. So it grows to
/// five when host 11 or 12 joins, and shrinks again when node 1 or 2 is marked.
#[tokio::test]
async fn replaces_nodes_of_a_four_node_cluster_with_replication_factor_five() {
    let spares = [11, 12];
    let world = cluster_with_spares(4, &spares);
    set_replication_factor(&mut world.cluster(), ZoneTarget::Database("app".into()), 5);
    let time_to_settle = Duration::from_secs(600);
    world.advance(time_to_settle);
    let scene = Scene::new(&world, one_by_one(&[1, 2], &spares), Options::default()).await;

    let mut trial = scene.new_trial();
    trial.assert_runs_to_done("factor of five").await;
}

/// Nodes 1 to 3 are replaced one by one. Node 3 dies when node 2 is marked, so node 2 must keep running until
/// node 3 is back.
#[tokio::test]
#[ignore = "slow"]
async fn leaving_node_keeps_running_while_another_member_is_down() {
    let scene = replacing_all_of_three().await;
    let mut trial = scene.new_trial();
    let node_3 = SimHost::numbered(3).address;
    trial.world.when(
        |cluster| is_marked(cluster, NodeId(2)),
        move |cluster| {
            cluster.kill_node(&node_3);
        },
    );

    let journal = TestJournal::default();
    let end = trial.run(&journal).await.unwrap();

    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    // The operation gives up waiting, either for node 3 or for replicas that have no target without it.
    assert!(matches!(stopped.reason, StopReason::GateClosed | StopReason::Stalled), "{stopped:?}");
    assert!(trial.world.cluster().listening(&SimHost::numbered(2).address), "node 2 must still run");

    trial.restart_now(3);
    let time_to_become_live = Duration::from_secs(60);
    trial.world.advance(time_to_become_live);
    let end = trial.resume(&journal).await;
    trial.assert_done(&end, "after the death of node 3");
}

/// Replaces only two of the three nodes, since the third would repeat the second's steps.
async fn replacing_two_of_three() -> Scene {
    let spares = [11, 12];
    Scene::new(&cluster_with_spares(3, &spares), one_by_one(&[1, 2], &spares), Options::default()).await
}

#[tokio::test]
#[ignore = "slow"]
async fn rolling_replace_resumes_after_any_crash() {
    assert_resumes_after_every_crash(replacing_two_of_three().await).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn rolling_replace_can_be_cancelled_or_undone_at_any_point() {
    assert_can_be_cancelled_everywhere(replacing_two_of_three().await).await;
}
