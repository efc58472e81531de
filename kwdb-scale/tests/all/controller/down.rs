//! How the controller counts the time for which a node is down.

use jiff::Timestamp;
use kwdb_scale::core::ports::Clock;

use super::*;

#[tokio::test]
async fn reboot_does_not_count_as_time_off_the_list() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.world.kill("n4");
    scene.unlist("n4");
    scene.run_for(UNTIL_REMOVED + 5 * MINUTE).await;

    scene.world.restart("n4");

    // Only the time since the restart counts.
    let decision = scene.run_for(UNTIL_REMOVED - 2 * MINUTE).await;
    assert!(matches!(decision, Decision::Wait(Wait::Unlisted { .. })));
}

#[tokio::test(start_paused = true)]
async fn brief_blindness_pauses_the_hour_and_a_long_one_restarts_it() {
    // A node is fenced after an hour down. That count restarts if the controller cannot read the cluster for
    // over five minutes.
    for (blindness, fenced) in [(MINUTE, "n3"), (12 * MINUTE, "")] {
        let mut scene = Scene::four_members_and_two_spares().await;
        scene.world.kill("n3");
        scene.run_for(45 * MINUTE).await;

        for host in scene.world.hosts() {
            scene.world.cluster().cut(Link::Node(host.address));
        }
        scene.run_for(blindness).await;
        scene.world.heal();

        // With the first 45 minutes, this exceeds the hour. Alone it does not.
        scene.run_for(25 * MINUTE).await;
        assert_eq!(scene.fenced_hosts(), fenced);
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
async fn hour_of_a_host_in_maintenance_begins_when_that_ends() {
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
async fn host_in_maintenance_is_not_removed_and_counts_as_down() {
    let mut scene = Scene::listing_n1_to_n4(World::started(5)).await;

    // n5 is not listed, and n55 does not exist.
    scene.site.state().maintenance = vec!["n5", "n55"];
    assert_eq!(scene.run_for(20 * MINUTE).await, Decision::Nothing);
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n4 n5");

    // With n5 down as well, the loss of n2 is left to a person.
    scene.world.kill("n5");
    scene.run_for(HOUR).await;
    scene.world.kill("n2");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    assert_eq!(scene.fenced_hosts(), "");
    assert_eq!(scene.alert_log(), "raised `unknown-maintenance`, raised `several-down`");
}

#[tokio::test]
async fn spells_add_up_to_one_alert_and_never_to_a_fence() {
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
async fn death_is_an_alert_without_the_list_or_the_journals() {
    for is_list_broken in [true, false] {
        let mut scene = Scene::four_members_and_two_spares().await;
        // Either the list of members or the store of the journals cannot be read, which is the alert
        // `failing`.
        if is_list_broken {
            scene.site.state().broken = Some(Part::Inventory);
        } else {
            scene.store.fail_during(scene.world.now()..Timestamp::MAX);
        }

        scene.world.kill("n3");

        // The alert for a member that is down comes after two hours.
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

#[tokio::test(start_paused = true)]
async fn removal_beside_a_member_that_keeps_failing_is_left_to_a_person() {
    // n5 is not listed, so the controller removes it.
    let mut scene = Scene::listing_n1_to_n4(World::started(5)).await;
    // Without move requests, the removal lasts long enough to meet each failure.
    scene.restart_with_ports(|ports| Ports { queue: None, ..ports }).await;
    // Whenever n5 is marked, n3 fails, and the guard recommissions n5. It gives up after the third time, and
    // the controller must not resume the removal, so the fourth mark never comes.
    let failures = 4;
    let marks = crate::network::cut_off_n3_at_each_mark_of_n5(&scene.world, failures);

    assert!(matches!(scene.run_for(HOUR).await, Decision::CallPerson(Alert::Unfinished { .. })));
    assert_eq!(marks.iter().filter(|mark| mark.has_come()).count(), failures - 1);
}

#[tokio::test(start_paused = true)]
async fn two_hosts_in_maintenance_count_as_several_down() {
    let mut scene = Scene::listing_n1_to_n4(World::started(7)).await;
    scene.site.state().members.extend(["n5", "n6", "n7"]);
    scene.site.state().maintenance = vec!["n3", "n4"];
    scene.world.kill("n3");
    scene.world.kill("n4");

    scene.run_for(10 * MINUTE).await;
    assert_eq!(Vec::from_iter(scene.controller.alerts().iter().map(Alert::key)), ["several-down"]);
}

#[tokio::test(start_paused = true)]
async fn members_that_fail_in_turn_page_once_and_are_not_fenced() {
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
