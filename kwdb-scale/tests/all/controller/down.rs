//! How the controller counts the time for which a node is down.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::async_trait;
use kwdb_scale::controller::{Alert, Decision, Wait};
use kwdb_scale::core::observation::diagnosis::Diagnosis;
use kwdb_scale::core::ports::{Clock, Ports};
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Config, Link, World};

use super::{HOUR, MINUTE, Part, Scene, UNTIL_LOST, UNTIL_REMOVED};
use crate::service::Log;

/// The controller removes a node once its host has been off the list of desired members for `UNTIL_REMOVED`.
#[tokio::test]
async fn time_while_a_node_is_down_does_not_count_towards_its_removal() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.world.kill("n4");
    scene.unlist("n4");
    scene.run_for(UNTIL_REMOVED + 5 * MINUTE).await;

    scene.world.restart("n4");

    // Only the time since the restart counts.
    let decision = scene.run_for(UNTIL_REMOVED - 2 * MINUTE).await;
    assert!(matches!(decision, Decision::Wait(Wait::Unlisted { .. })));
}

/// The controller fences (switches off) the machine of a node that has been down for an hour.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn count_of_downtime_restarts_only_if_the_cluster_is_unreadable_for_over_five_minutes() {
    for (unreadable_for, expected_fenced) in [(MINUTE, "n3"), (12 * MINUTE, "")] {
        let mut scene = Scene::four_members_and_two_spares().await;
        scene.world.kill("n3");
        scene.run_for(45 * MINUTE).await;

        for host in scene.world.hosts() {
            scene.world.cluster().cut(Link::Node(host.address));
        }
        scene.run_for(unreadable_for).await;
        scene.world.heal();

        // With the first 45 minutes, this exceeds the hour. Alone it does not.
        scene.run_for(25 * MINUTE).await;
        assert_eq!(scene.fenced_hosts(), expected_fenced);
    }
}

/// A clock that keeps the offset which the wall clock had when it was made, as the real one does.
#[derive(Debug)]
struct Shifted {
    inner: Arc<dyn Clock>,
    offset: Duration,
}

#[async_trait]
impl Clock for Shifted {
    fn now(&self) -> Timestamp {
        self.inner.now() + self.offset
    }

    async fn sleep_until(&self, until: Timestamp) {
        self.inner.sleep_until(until - self.offset).await;
    }
}

impl Scene {
    /// Returns the offset of the restarted controller's wall clock, for the test to change.
    async fn restart_with_adjustable_clock(&mut self) -> Arc<Mutex<Duration>> {
        let offset = Arc::new(Mutex::new(Duration::ZERO));
        let shared = offset.clone();
        self.restart_with_ports(move |ports| Ports {
            clock: Arc::new(Shifted { inner: ports.clock, offset: *shared.lock().unwrap() }),
            ..ports
        })
        .await;
        offset
    }
}

#[tokio::test]
async fn step_of_the_wall_clock_does_not_hasten_a_removal() {
    let mut scene = Scene::four_members_and_two_spares().await;
    let clock_offset = scene.restart_with_adjustable_clock().await;
    scene.unlist("n4");
    scene.run_for(MINUTE).await;

    // The wall clock jumps far beyond the ten minutes for which a host must be off the list.
    *clock_offset.lock().unwrap() = HOUR;
    assert!(matches!(scene.controller.decide().await.unwrap(), Decision::Wait(Wait::Unlisted { .. })));
}

#[tokio::test]
#[ignore = "slow"]
async fn downtime_of_a_host_counts_only_from_the_end_of_its_maintenance() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // n5 is the first spare. It stays in maintenance, so the repair takes n6.
    scene.site.state().maintenance = vec!["n5", "n3"];
    scene.world.kill("n3");
    assert_eq!(scene.run_for(3 * HOUR).await, Decision::Wait(Wait::Maintenance("n3".into())));
    assert_eq!(scene.alert_log(), "");

    // The maintenance of n3 ends. Only now begins the hour after which it is fenced and replaced.
    scene.site.state().maintenance = vec!["n5"];
    scene.run_for(UNTIL_LOST - 2 * MINUTE).await;
    assert_eq!(scene.fenced_hosts(), "");
    scene.run_for(6 * MINUTE).await;
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n6");
}

#[tokio::test]
async fn maintenance_that_begins_after_the_decision_prevents_the_fence() {
    let mut scene = Scene::four_members_and_two_spares().await;
    // The maintenance begins just when the controller has decided on the repair, an hour after the death.
    scene.site.state().before_repair = Some(|state| state.maintenance.push("n3"));
    scene.world.kill("n3");

    assert_eq!(scene.run_for(UNTIL_LOST + 10 * MINUTE).await, Decision::Wait(Wait::Maintenance("n3".into())));
    assert_eq!(scene.fenced_hosts(), "");
}

#[tokio::test]
async fn host_in_maintenance_is_not_removed_although_it_is_no_desired_member() {
    let mut scene = Scene::listing_n1_to_n4(World::started(5)).await;

    scene.site.state().maintenance = vec!["n5"];
    assert_eq!(scene.run_for(20 * MINUTE).await, Decision::Nothing);
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n4 n5");
}

#[tokio::test]
async fn dead_host_in_maintenance_prevents_the_repair_of_another_node() {
    let mut scene = Scene::listing_n1_to_n4(World::started(5)).await;
    scene.site.state().maintenance = vec!["n5"];
    scene.run_for(20 * MINUTE).await;

    // With n5 down as well, the loss of n2 is left to a person.
    scene.world.kill("n5");
    scene.run_for(HOUR).await;
    scene.world.kill("n2");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    assert_eq!(scene.fenced_hosts(), "");
    assert_eq!(scene.alert_log(), "raised `several-down`");
}

#[tokio::test]
async fn unknown_host_in_maintenance_raises_an_alert() {
    let mut scene = Scene::listing_n1_to_n4(World::started(5)).await;

    // n5 exists, but n55 does not.
    scene.site.state().maintenance = vec!["n5", "n55"];

    assert_eq!(scene.run_for(20 * MINUTE).await, Decision::Nothing);
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n4 n5");
    assert_eq!(scene.alert_log(), "raised `unknown-maintenance`");
}

#[tokio::test]
async fn alert_for_an_unknown_host_in_maintenance_stays_while_nodes_are_down() {
    let mut scene = Scene::listing_n1_to_n4(World::started(5)).await;
    // n55 does not exist.
    scene.site.state().maintenance = vec!["n5", "n55"];
    scene.run_for(20 * MINUTE).await;

    scene.world.kill("n5");
    scene.run_for(HOUR).await;
    scene.world.kill("n2");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `unknown-maintenance`, raised `several-down`");
}

/// The controller fences (switches off) the machine of a node that has been down for an hour.
#[tokio::test]
async fn node_with_many_short_outages_raises_one_alert_and_is_not_fenced() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // n3 is down for two hours in all, but never for an hour at once.
    for _ in 0..15 {
        scene.world.kill("n3");
        scene.run_for(8 * MINUTE).await;
        scene.world.restart("n3");
        scene.run_for(2 * MINUTE).await;
    }
    assert_eq!(scene.fenced_hosts(), "");
    assert_eq!(scene.alert_log(), "raised `down`");

    // The alert clears once n3 has stayed up for 15 minutes.
    scene.run_for(16 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `down`, cleared `down`");
}

#[tokio::test]
async fn dead_node_raises_an_alert_even_if_the_desired_members_or_the_journals_are_unreadable() {
    let break_desired_members: fn(&Scene) = |scene| scene.site.state().broken = Some(Part::Inventory);
    let break_journals: fn(&Scene) = |scene| scene.store.fail_during(scene.world.now()..Timestamp::MAX);

    for break_one_source in [break_desired_members, break_journals] {
        let mut scene = Scene::four_members_and_two_spares().await;
        break_one_source(&scene);
        scene.world.kill("n3");

        // The broken source raises `failing`. The alert for the dead node follows after two hours.
        scene.run_for(2 * HOUR - 5 * MINUTE).await;
        assert_eq!(scene.alert_log(), "raised `failing`");
        scene.run_for(10 * MINUTE).await;
        assert_eq!(scene.alert_log(), "raised `failing`, raised `down`");
    }
}

#[tokio::test]
async fn maintenance_is_an_alert_after_a_day() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.site.state().maintenance = vec!["n3"];
    scene.world.kill("n3");

    scene.world.advance(24 * HOUR - 5 * MINUTE);
    scene.run_for(MINUTE).await;
    assert_eq!(scene.alert_log(), "");

    scene.run_for(5 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `long-maintenance`");
}

#[tokio::test]
async fn alert_for_a_failing_addition_clears_while_a_node_is_down() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // n77 does not exist, so its addition fails.
    scene.list_as_member("n77");
    scene.run_for(MINUTE).await;
    scene.world.kill("n3");
    scene.run_for(MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `failing`");

    scene.unlist("n77");
    scene.run_for(MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `failing`, cleared `failing`");
}

/// A removal recommissions its leaving node when another member fails, and later marks it as decommissioning
/// again. It gives up after the third failure, and the controller must not resume it.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn removal_beside_a_member_that_keeps_failing_is_left_to_a_person() {
    // n5 is not listed, so the controller removes it.
    let mut scene = Scene::listing_n1_to_n4(World::started(5)).await;
    // Without move requests, the removal lasts long enough to meet each failure.
    scene.restart_with_ports(|ports| Ports { queue: None, ..ports }).await;
    let prepared_failures = 4;
    let marks = crate::network::cut_off_n3_at_each_mark_of_n5(&scene.world, prepared_failures);

    assert!(matches!(scene.run_for(HOUR).await, Decision::CallPerson(Alert::Unfinished { .. })));
    assert_eq!(marks.iter().filter(|mark| mark.has_come()).count(), 3, "n5 must not be marked a fourth time");
}

#[tokio::test(start_paused = true)]
async fn two_hosts_in_maintenance_count_as_several_down() {
    let mut scene = Scene::listing_n1_to_n4(World::started(7)).await;
    scene.site.state().members.extend(["n5", "n6", "n7"]);
    scene.site.state().maintenance = vec!["n3", "n4"];
    scene.world.kill("n3");
    scene.world.kill("n4");

    scene.run_for(10 * MINUTE).await;
    assert_eq!(Vec::from_iter(scene.controller.alerts().iter().map(Alert::kind)), ["several-down"]);
}

#[tokio::test(start_paused = true)]
async fn members_that_fail_in_turn_raise_one_alert_and_are_not_fenced() {
    let mut scene = Scene::four_members_and_two_spares().await;
    // One member is nearly always down, but none for the hour that a fence needs.
    for host in ["n1", "n2", "n1", "n2", "n3", "n4"] {
        scene.world.kill(host);
        scene.run_for(28 * MINUTE).await;
        scene.world.restart(host);
        scene.run_for(4 * MINUTE).await;
    }
    assert_eq!(scene.alert_log(), "raised `down`");

    // The alert clears once all have stayed up for 15 minutes.
    scene.run_for(20 * MINUTE).await;
    assert_eq!(scene.fenced_hosts(), "");
    assert_eq!(scene.alert_log(), "raised `down`, cleared `down`");
}

/// The crate `log`, and a subscriber that prints the ends of spans, show each span at its level.
#[tokio::test]
async fn healthy_rounds_and_changes_log_no_error_and_each_warning_names_the_cluster() {
    let (log, _guard) = Log::capture(tracing::Level::WARN);
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.run_for(MINUTE).await;
    assert_eq!(log.text(), "");

    scene.list_as_member("n5");
    scene.run_for(5 * MINUTE).await;
    assert_eq!(scene.count_operations().await, 1);
    scene.site.state().spares.push("mistyped");
    scene.run_for(MINUTE).await;

    let text = log.text();
    assert!(text.contains("unknown-spare"), "{text}");
    assert!(
        text.lines().all(|line| line.contains("WARN") && line.contains(r#"cluster="simulation""#)),
        "{text}"
    );
}

#[tokio::test]
async fn lost_node_of_a_single_replica_cluster_gets_no_advice_to_replace_it() {
    let world = World::started_with(Config::default(), StartMode::SingleReplica, 4);
    let mut scene = Scene::listing_n1_to_n4(world).await;
    scene.world.kill("n4");

    scene.run_for(UNTIL_LOST + 5 * MINUTE).await;

    let [alert] = scene.controller.alerts() else { panic!("{}", scene.alert_log()) };
    assert!(matches!(alert, Alert::Irreplaceable { node: kwdb_scale::NodeId(4), .. }), "{alert}");
    assert_eq!(scene.fenced_hosts(), "");
    for advice in [alert.to_string(), scene.cluster.safe_to_wipe(["n4"]).await.unwrap().to_string()] {
        assert!(
            advice.contains(Diagnosis::Unknown.cure()) && advice.contains("needs every store"),
            "{advice}"
        );
        assert!(!advice.contains("--gone"), "{advice}");
    }
}
