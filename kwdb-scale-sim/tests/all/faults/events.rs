//! Things that happen to the cluster while an operation runs.

use std::time::Duration;

use kwdb_scale_core::execute::{End, StopReason};
use kwdb_scale_core::request::Options;
use kwdb_scale_core::topology::{Address, NodeId};
use kwdb_scale_sim::memory::SimHost;
use kwdb_scale_sim::model::{Cluster, MembershipStatus, Phase, TableSpec, ZoneTarget};

use super::scene::{Scene, TestJournal, Trial, cluster_of, is_marked, scale_in};
use crate::model_support::{freeze, thaw};
use crate::property::sweep;

/// Seconds after the start at which to inject an event: in the preflight, around the mark, in the middle,
/// around the stop, and at the end.
const SECONDS_FROM_START_TO_END: [u64; 9] = [0, 1, 3, 8, 20, 45, 70, 90, 110];

fn address(n: u16) -> Address {
    SimHost::numbered(n).address
}

fn schedule_after(trial: &Trial, seconds: u64, act: impl FnOnce(&mut Cluster) + Send + 'static) {
    trial.world.at(trial.world.now() + Duration::from_secs(seconds), act);
}

fn stop_reason(end: &End) -> Option<StopReason> {
    match end {
        End::Stopped(stopped) => Some(stopped.reason),
        _ => None,
    }
}

fn kill_node(node: u16) -> impl FnOnce(&mut Cluster) + Send + 'static {
    move |cluster| {
        cluster.kill_node(&address(node));
    }
}

/// If a node dies before the first action, the checks refuse the operation. Otherwise it must finish.
async fn assert_done_or_refused_before_any_action(
    trial: &Trial,
    journal: &TestJournal,
    end: &End,
    case: &str,
) {
    if journal.has_any_intent().await {
        trial.assert_done(end, case);
    } else {
        assert_eq!(stop_reason(end), Some(StopReason::Refused), "{case}");
        trial.assert_no_rule_broken(case);
    }
}

#[tokio::test]
async fn death_of_the_leaving_node_does_not_stop_a_scale_in_that_has_acted() {
    let scene = Scene::remove_one_of_five().await;
    for second in sweep(SECONDS_FROM_START_TO_END) {
        let case = format!("killed at {second} s");
        let mut trial = scene.new_trial();
        schedule_after(&trial, second, kill_node(5));

        let journal = TestJournal::default();
        let end = trial.run(&journal).await.unwrap();

        assert_done_or_refused_before_any_action(&trial, &journal, &end, &case).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn restart_of_a_remaining_node_does_not_stop_a_scale_in_that_has_acted() {
    let scene = Scene::remove_one_of_five().await;
    let gateway = 1;
    let other_member = 3;
    let seconds_down = 40;

    for second in SECONDS_FROM_START_TO_END {
        for victim in [gateway, other_member] {
            let case = format!("n{victim} restarted at {second} s");
            let mut trial = scene.new_trial();
            schedule_after(&trial, second, kill_node(victim));
            schedule_after(&trial, second + seconds_down, trial.restart_event(victim));

            let journal = TestJournal::default();
            let end = trial.run(&journal).await.unwrap();

            assert_done_or_refused_before_any_action(&trial, &journal, &end, &case).await;
        }
    }
}

/// Node 1, the gateway through which the operation reaches the cluster, dies at a different time in each run.
/// Depending on that time, the operation is refused, stops until node 1 is back, or finishes.
#[tokio::test]
#[ignore = "slow"]
async fn scale_in_is_safe_whenever_its_gateway_dies() {
    let scene = Scene::remove_one_of_five().await;
    for second in SECONDS_FROM_START_TO_END {
        let case = format!("gateway killed at {second} s");
        let mut trial = scene.new_trial();
        schedule_after(&trial, second, kill_node(1));

        let journal = TestJournal::default();
        let end = trial.run(&journal).await.unwrap();

        trial.assert_no_rule_broken(&case);
        match stop_reason(&end) {
            // The gateway died before the first action.
            Some(StopReason::Refused) => assert!(!journal.has_any_intent().await, "{case}"),
            // The gateway died midway, so the leaving node must keep running until it is back.
            Some(StopReason::GateClosed | StopReason::Deadline) => {
                assert_resume_finishes_after_restart_of_node_1(&mut trial, &journal, &case).await;
            }
            // The gateway died too late to matter.
            None => assert!(matches!(end, End::Done(_)), "{case}"),
            Some(other) => panic!("{case}: {other:?} {end:?}"),
        }
    }
}

async fn assert_resume_finishes_after_restart_of_node_1(
    trial: &mut Trial,
    journal: &TestJournal,
    case: &str,
) {
    trial.restart_now(1);
    let time_to_become_live = Duration::from_secs(60);
    trial.world.advance(time_to_become_live);

    let end = trial.resume(journal).await;
    trial.assert_done(&end, case);
}

/// Node 5 is being removed, and another user recommissions it through node 2, at a different time in each
/// run.
#[tokio::test]
#[ignore = "slow"]
async fn node_recommissioned_by_another_user_is_not_marked_again() {
    let scene = Scene::remove_one_of_five().await;
    let mut runs_that_noticed = 0;
    let seconds_across_the_operation = (0..120).step_by(6);
    for second in seconds_across_the_operation {
        let case = format!("recommissioned at {second} s");
        let mut trial = scene.new_trial();
        schedule_after(&trial, second, |cluster| {
            cluster.recommission(&address(2), &[NodeId(5)]).unwrap();
        });

        let end = trial.run(&TestJournal::default()).await.unwrap();

        trial.assert_no_rule_broken(&case);
        if stop_reason(&end) == Some(StopReason::Recommissioned) {
            runs_that_noticed += 1;
            let cluster = trial.world.cluster();
            assert!(!is_marked(&cluster, NodeId(5)), "{case}: it was marked again");
        }
    }
    // A recommission before the mark or after the end goes unnoticed.
    assert!(runs_that_noticed > 3, "only {runs_that_noticed} recommissions fell between mark and end");
}

/// Returns an event that starts a node at the address of node 5. An empty store makes it a new node.
fn start_new_node_on_host_5() -> impl FnOnce(&mut Cluster) + Send + 'static {
    let mut start = SimHost::numbered(5)
        .node_start(kwdb_scale_core::topology::StartMode::MultiReplica, vec![address(1), address(2)]);
    start.stores = vec!["n5:/data/fresh".to_owned()];
    move |cluster| {
        cluster.start_node(start).unwrap();
    }
}

async fn assert_finishes_safely(trial: &mut Trial, case: &str) {
    let journal = TestJournal::default();
    let mut end = trial.run(&journal).await.unwrap();
    trial.assert_no_rule_broken(case);
    if matches!(end, End::Stopped(_)) {
        end = trial.resume(&journal).await;
    }
    trial.assert_no_rule_broken(case);
    assert!(matches!(end, End::Done(_)), "{case}: {end:?}");
}

/// The leaving node 5 dies, and a new node starts at its address. The stop of node 5 must not hit it.
#[tokio::test]
async fn new_node_at_the_leaving_nodes_address_is_not_stopped() {
    let scene = Scene::remove_one_of_five().await;
    // The operation would stop node 5 after about 81 s. It cannot notice a node that joins in the last second
    // before that, so no case starts the new node then.
    for (killed_at, start_delay) in sweep([(20, 1), (20, 30), (45, 2), (60, 1), (70, 1), (70, 12), (77, 1)]) {
        let case = format!("killed at {killed_at} s, a new node starts there {start_delay} s later");
        let mut trial = scene.new_trial();
        schedule_after(&trial, killed_at, kill_node(5));
        schedule_after(&trial, killed_at + start_delay, start_new_node_on_host_5());

        assert_finishes_safely(&mut trial, &case).await;

        // A node that was stopped by mistake would no longer be live after this time.
        trial.world.advance(Duration::from_secs(60));
        let new_node = NodeId(6);
        let status = trial.world.cluster().membership_status(new_node);
        assert_eq!(status, Some(MembershipStatus::Live), "{case}");
    }
}

/// The process of the leaving node 5 hangs: its port is open, but it sends no heartbeats. Another node might
/// be listening there, so the operation sends no stop. It ends with `GateClosed`: a condition for going on is
/// not met.
#[tokio::test]
async fn frozen_leaving_node_is_not_stopped_until_it_responds() {
    let scene = Scene::remove_one_of_five().await;
    let mut trial = scene.new_trial();
    let midway_second = 20;
    schedule_after(&trial, midway_second, |cluster| {
        freeze(cluster, &address(5));
    });

    let journal = TestJournal::default();
    let end = trial.run(&journal).await.unwrap();
    assert_eq!(stop_reason(&end), Some(StopReason::GateClosed), "{end:?}");
    assert!(!journal.has_stop_intent().await);

    thaw(&mut trial.world.cluster(), &address(5));
    let time_to_become_live = Duration::from_secs(30);
    trial.world.advance(time_to_become_live);
    let end = trial.resume(&journal).await;
    trial.assert_done(&end, "thawed");
}

fn ban_from_node_3(targets: [ZoneTarget; 2]) -> impl FnOnce(&mut Cluster) + Send + 'static {
    move |cluster| {
        let same_replica_count = None;
        for target in targets {
            cluster.configure_zone(target, same_replica_count, Some("[-region=NODE3]")).unwrap();
        }
    }
}

/// A constraint added after the mark leaves some replicas with no target. The operation stops and lists their
/// ranges.
#[tokio::test]
async fn stall_caused_by_a_new_constraint_lists_the_blocked_ranges() {
    let world = cluster_of(4);
    let spec = TableSpec { partitions: vec!["p0".into(), "p1".into()], ..TableSpec::new("app", "parts", 2) };
    world.cluster().create_table(spec).unwrap();
    let time_to_settle = Duration::from_secs(300);
    world.advance(time_to_settle);
    let scene = Scene::new(&world, scale_in(&[4]), Options::default()).await;
    let mut trial = scene.new_trial();

    let partition = |p: &str| ZoneTarget::Partition {
        database: "app".into(),
        table: "parts".into(),
        partition: p.into(),
    };
    let targets = ["p0", "p1"].map(partition);
    // Without nodes 3 and 4, two nodes remain for three replicas.
    trial.world.when(|cluster| is_marked(cluster, NodeId(4)), ban_from_node_3(targets.clone()));

    let journal = TestJournal::default();
    let end = trial.run(&journal).await.unwrap();

    let End::Stopped(stopped) = &end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::Stalled, "{end:?}");
    let stuck_replicas = trial.world.cluster().replica_count(NodeId(4));
    let listed_ranges = stopped.evidence.iter().filter(|line| line.contains("app.parts"));
    assert_eq!(listed_ranges.count() as u64, stuck_replicas, "{:?}", stopped.evidence);

    for target in &targets {
        assert!(trial.world.cluster().discard_zone(target));
    }
    let end = trial.resume(&journal).await;
    trial.assert_done(&end, "resumed without the constraint");
}

/// A stopped node that its supervisor restarts is never reported as removed. Its newer start time reveals it.
#[tokio::test]
async fn node_that_restarts_after_its_stop_is_not_reported_as_removed() {
    let scene = Scene::remove_one_of_five().await;
    let mut trial = scene.new_trial();
    let has_exited = |cluster: &Cluster| {
        cluster.process(&address(5)).is_some_and(|p| matches!(p.phase, Phase::Exited { .. }))
    };
    trial.world.when(has_exited, trial.restart_event(5));

    let journal = TestJournal::default();
    let end = trial.run(&journal).await.unwrap();
    trial.assert_no_rule_broken("restarted after its stop");
    assert_eq!(stop_reason(&end), Some(StopReason::GateClosed), "{end:?}");

    // The restart happens only once, so the node stays down when the resumed operation stops it.
    let end = trial.resume(&journal).await;
    trial.assert_done(&end, "resumed after the restart");
}
