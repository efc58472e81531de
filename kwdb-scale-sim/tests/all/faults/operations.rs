//! Runs every kind of request to completion.

use std::time::Duration;

use kwdb_scale_core::execute::{End, ExecuteError, Operation, StopReason};
use kwdb_scale_core::plan::{Refusal, Start, check};
use kwdb_scale_core::request::{Finish, Goal, OldData, Options};
use kwdb_scale_core::topology::{NodeId, StartMode};
use kwdb_scale_sim::memory::{Call, SimHost, World};
use kwdb_scale_sim::model::{Config, MembershipStatus, ZoneTarget};

use super::scene::{
    Scene, TestJournal, Trial, cluster_of, host_names, moved_aside, scale_in, scale_out, try_plan,
};
use crate::model_support::{set_replication_factor, table_with_ranges};

const TIME_TO_BECOME_LIVE: Duration = Duration::from_secs(30);

async fn assert_reaches_goal(world: &World, operation: Goal, options: Options) -> Trial {
    let scene = Scene::new(world, operation, options).await;
    let mut trial = scene.new_trial();
    trial.assert_runs_to_done("done").await;
    trial
}

fn leave_drained() -> Options {
    Options { finish: Finish::LeaveDrained, ..Options::default() }
}

#[tokio::test]
async fn node_left_drained_needs_no_second_drain() {
    let trial = assert_reaches_goal(&cluster_of(5), scale_in(&[5]), leave_drained()).await;

    let again = try_plan(&trial.world, scale_in(&[5]), leave_drained()).await.unwrap();
    assert!(again.is_empty(), "node 5 is already drained");
}

/// A node that is left drained is empty, but keeps running.
#[tokio::test]
#[ignore = "slow"]
async fn later_scale_ins_stop_a_node_left_drained_whenever_it_runs() {
    let trial = assert_reaches_goal(&cluster_of(5), scale_in(&[5]), leave_drained()).await;

    // Another node may leave meanwhile, and one may join.
    let trial = assert_reaches_goal(&trial.world, scale_in(&[4]), Options::default()).await;
    trial.world.add_host(SimHost::numbered(6));
    let trial = assert_reaches_goal(&trial.world, scale_out(&[6]), Options::default()).await;

    // With the default options, a scale-in stops the drained node.
    let trial = assert_reaches_goal(&trial.world, scale_in(&[5]), Options::default()).await;
    assert_node_5_is_stopped_again_after_a_restart(&trial).await;
}

async fn assert_node_5_is_stopped_again_after_a_restart(trial: &Trial) {
    trial.restart_now(5);
    trial.world.advance(TIME_TO_BECOME_LIVE);
    let trial = assert_reaches_goal(&trial.world, scale_in(&[5]), Options::default()).await;
    let plan = try_plan(&trial.world, scale_in(&[5]), Options::default()).await.unwrap();
    assert!(plan.is_empty(), "node 5 is already stopped");
}

fn reach(hosts: &[u16]) -> Goal {
    Goal::Reach { members: host_names(hosts) }
}

fn four_members_and_spare_hosts_5_and_6() -> World {
    let world = cluster_of(4);
    world.add_host(SimHost::numbered(5));
    world.add_host(SimHost::numbered(6));
    world
}

#[tokio::test]
async fn reach_adds_and_removes_nodes_to_match_the_member_list() {
    let world = four_members_and_spare_hosts_5_and_6();

    // Hosts 5 and 6 join, and node 4 leaves. After that, the same goal needs no step.
    let trial = assert_reaches_goal(&world, reach(&[1, 2, 3, 5, 6]), Options::default()).await;
    let again = try_plan(&trial.world, reach(&[1, 2, 3, 5, 6]), Options::default()).await.unwrap();
    assert!(again.is_empty());
}

#[tokio::test]
async fn reach_does_not_remove_a_removed_node_again() {
    let world = four_members_and_spare_hosts_5_and_6();
    // Hosts 5 and 6 join, and node 4 leaves.
    let trial = assert_reaches_goal(&world, reach(&[1, 2, 3, 5, 6]), Options::default()).await;

    // This list lacks both host 4 and host 6, but only the node of host 6 has yet to leave.
    let trial = assert_reaches_goal(&trial.world, reach(&[1, 2, 3, 5]), Options::default()).await;
    assert_eq!(trial.world.cluster().replica_count(NodeId(4)), 0);
    assert_eq!(trial.plan.leaving.len(), 1);
}

#[tokio::test]
async fn two_hosts_join_and_both_get_replicas() {
    let world = cluster_of(3);
    world.add_host(SimHost::numbered(4));
    world.add_host(SimHost::numbered(5));

    let trial = assert_reaches_goal(&world, scale_out(&[4, 5]), Options::default()).await;

    for node in [4, 5] {
        assert!(trial.world.cluster().replica_count(NodeId(node)) > 0);
    }
}

#[tokio::test]
async fn removes_a_node_with_two_stores() {
    let world = World::new(Config::default());
    let hosts = (1..=4).map(|n| {
        let stores = vec![format!("/data/n{n}a"), format!("/data/n{n}b")];
        SimHost { stores, ..SimHost::numbered(n) }
    });
    world.start_all(&StartMode::MultiReplica, hosts.collect());
    world.cluster().create_table(table_with_ranges(20)).unwrap();
    let time_to_settle = Duration::from_secs(300);
    world.advance(time_to_settle);
    assert!(world.cluster().replica_count(NodeId(4)) > 0, "the leaving node must have replicas to move");

    let trial = assert_reaches_goal(&world, scale_in(&[4]), Options::default()).await;
    assert_eq!(trial.plan.leaving[0].stores.len(), 2);
}

#[tokio::test]
async fn wiped_machine_rejoins_at_its_old_address_with_a_new_id() {
    let trial = assert_reaches_goal(&cluster_of(5), scale_in(&[5]), Options::default()).await;
    assert!(trial.world.cluster().wipe_store(&SimHost::numbered(5).store_key("/data/n5")));

    let trial = assert_reaches_goal(&trial.world, scale_out(&[5]), Options::default()).await;
    assert_eq!(trial.world.node_on("n5"), Some(NodeId(6)));
}

#[tokio::test]
async fn node_at_the_address_of_a_removed_one_can_be_removed() {
    // Node 5 is removed, and its wiped machine rejoins as node 6.
    let trial = assert_reaches_goal(&cluster_of(5), scale_in(&[5]), Options::default()).await;
    assert!(trial.world.cluster().wipe_store(&SimHost::numbered(5).store_key("/data/n5")));
    let trial = assert_reaches_goal(&trial.world, scale_out(&[5]), Options::default()).await;

    let trial = assert_reaches_goal(&trial.world, scale_in(&[6]), Options::default()).await;

    assert!(!trial.world.cluster().listening(&SimHost::numbered(5).address), "node 6 must be stopped");
    assert_eq!(
        trial.world.cluster().membership_status(NodeId(1)),
        Some(MembershipStatus::Live),
        "other members are unaffected"
    );
}

#[tokio::test]
async fn scale_in_below_replication_factor_five_succeeds_with_a_finding() {
    let world = cluster_of(5);
    let target = ZoneTarget::Table { database: "app".into(), table: "kv".into() };
    set_replication_factor(&mut world.cluster(), target, 5);
    let time_to_replicate = Duration::from_secs(600);
    world.advance(time_to_replicate);
    assert_eq!(world.cluster().under_replicated(), 0);

    // Four nodes cannot hold five replicas, so the table's ranges shrink to three.
    let trial = assert_reaches_goal(&world, scale_in(&[5]), Options::default()).await;
    assert!(trial.plan.findings.iter().any(|f| f.check == "factor-shrinks"));
}

#[tokio::test]
async fn adds_a_node_to_a_single_replica_cluster() {
    let world = World::started_with(Config::default(), StartMode::SingleReplica, 2);
    world.cluster().create_table(table_with_ranges(6)).unwrap();
    let time_to_settle = Duration::from_secs(60);
    world.advance(time_to_settle);
    world.add_host(SimHost::numbered(3));

    let scene = Scene::new(&world, scale_out(&[3]), Options::default()).await;
    let mut trial = scene.new_trial();
    let end = trial.run(&TestJournal::default()).await.unwrap();

    assert!(matches!(end, End::Done(_)), "{end:?}");
    trial.assert_no_rule_broken("single replica");
    assert_eq!(trial.world.node_on("n3"), Some(NodeId(3)));
}

/// A new node may be the remedy for a dead one, so the scale-out must not wait for the dead node.
#[tokio::test]
async fn adds_a_node_while_another_is_dead() {
    let world = cluster_of(4);
    world.cluster().set_setting("server.time_until_store_dead", "75s").unwrap();
    world.cluster().kill_node(&SimHost::numbered(4).address);
    // This far exceeds the 75 s, so KWDB itself regards node 4 as dead.
    world.advance(Duration::from_secs(600));
    world.add_host(SimHost::numbered(5));

    let scene = Scene::new(&world, scale_out(&[5]), Options::default()).await;
    let mut trial = scene.new_trial();
    let end = trial.run(&TestJournal::default()).await.unwrap();

    assert!(matches!(end, End::Done(_)), "{end:?}");
    trial.assert_no_rule_broken("one is down");
}

fn reasons(refusal: &Refusal) -> String {
    refusal.reasons().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

#[tokio::test]
async fn removed_machine_is_refused_if_the_request_does_not_clear_its_data() {
    let trial = assert_reaches_goal(&cluster_of(5), scale_in(&[5]), Options::default()).await;

    let refusal = try_plan(&trial.world, scale_out(&[5]), Options::default()).await.unwrap_err();
    assert!(reasons(&refusal).contains("/data/n5 of host n5 holds a node's files"), "{refusal}");
}

/// Removes node 5 of five, and plans to add its host again.
async fn plan_rejoin_of_removed_node_5(old_data: OldData) -> Scene {
    let trial = assert_reaches_goal(&cluster_of(5), scale_in(&[5]), Options::default()).await;
    Scene::new(&trial.world, scale_out(&[5]), Options { old_data, ..Options::default() }).await
}

#[tokio::test]
async fn plan_that_clears_old_data_shows_the_step_and_its_consent_token() {
    for (old_data, expected_step) in [
        (OldData::MoveAside, "move /data/n5 to /data/n5.node-5"),
        (OldData::Delete, "DELETE what is in /data/n5"),
    ] {
        let scene = plan_rejoin_of_removed_node_5(old_data).await;

        let no_observation = None;
        assert_eq!(check(&scene.plan, no_observation), [], "the plan checker finds no violation");
        let text = scene.plan.to_string();
        assert!(text.contains(expected_step), "{text}");
        assert!(text.contains(&scene.plan.consent().unwrap()), "{text}");
    }
}

#[tokio::test]
async fn removed_machine_rejoins_only_with_consent_to_clear_its_data() {
    for old_data in [OldData::MoveAside, OldData::Delete] {
        let scene = plan_rejoin_of_removed_node_5(old_data).await;
        let trial = scene.new_trial();

        let token_of_another_plan = "clear-0123456789abcdef";
        for consent in [None, Some("yes"), Some(token_of_another_plan)] {
            let mut start = Start::from(scene.plan.clone());
            start.consent = consent.map(str::to_owned);
            let begun = Operation::begin(start, trial.world.ports()).await;
            assert!(matches!(begun, Err(ExecuteError::Consent { .. })), "{consent:?}");
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn removed_machine_gets_a_new_id_once_its_data_is_cleared() {
    for old_data in [OldData::MoveAside, OldData::Delete] {
        let scene = plan_rejoin_of_removed_node_5(old_data).await;

        // `assert_runs_to_done` passes the consent token, `plan.consent()`.
        let mut rejoin = scene.new_trial();
        rejoin.assert_runs_to_done("with consent").await;
        let cluster = rejoin.world.cluster();
        let host = rejoin.world.host(&host_names(&[5])[0]).unwrap();
        assert_eq!(cluster.process(&host.address).unwrap().node, Some(NodeId(6)));
    }
}

/// Returns a copy of a world of five hosts, in which host 5 has another address.
fn copy_with_host_5_at(address: &str, world: &World) -> World {
    let moved = SimHost { address: address.into(), ..SimHost::numbered(5) };
    let copy = World::over(std::sync::Arc::new(std::sync::Mutex::new(world.cluster().clone())));
    for n in 1..=4 {
        copy.add_host(SimHost::numbered(n));
    }
    copy.add_host(moved);
    copy
}

#[tokio::test]
async fn data_of_a_member_is_not_cleared() {
    let world = cluster_of(5);
    // `moved_aside` asks to clear old data. Host 5 runs a member, so nothing is planned for it.
    let is_plan_empty = try_plan(&world, scale_out(&[5]), moved_aside()).await.map(|plan| plan.is_empty());
    assert_eq!(is_plan_empty, Ok(true), "host 5 already runs a member");
}

#[tokio::test]
async fn data_of_an_unknown_owner_is_not_cleared() {
    let world = cluster_of(5);
    let trial = assert_reaches_goal(&world, scale_in(&[5]), Options::default()).await;
    // No removed node had this address, so nothing shows whose data the host holds.
    let readdressed = copy_with_host_5_at("10.0.0.77:26257", &trial.world);

    // `moved_aside` asks to clear old data.
    let refusal = try_plan(&readdressed, scale_out(&[5]), moved_aside()).await.unwrap_err();
    assert!(reasons(&refusal).contains("their owner is unknown"), "{refusal}");
}

/// A removed node that was restarted after planning keeps running, and keeps its data.
#[tokio::test]
async fn data_of_a_removed_node_that_runs_again_is_not_cleared() {
    // Node 5 was removed. The plan is to clear its data and add its host again.
    let scene = Scene::rejoin_over_old_data().await;
    let mut trial = scene.new_trial();
    trial.restart_now(5);
    trial.world.advance(TIME_TO_BECOME_LIVE);

    let end = trial.run(&TestJournal::default()).await.unwrap();

    trial.assert_no_rule_broken("the removed node runs again");
    let End::Stopped(stopped) = &end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::Refused, "{stopped:?}");
    assert_eq!(trial.calls[&Call::ClearData], 0);
}
