//! Which host takes the place of a lost one.

use std::time::Duration;

use kwdb_scale::Change;
use kwdb_scale::controller::{Alert, Decision, Wait};
use kwdb_scale::sim::MemStore;

use super::{HOUR, MINUTE, Scene, State, UNTIL_LOST};

/// KWDB forgets the zone of a node that has been dead for two hours. A controller that first looks after that
/// prefers the zone with the fewest members, which gives the same spare here.
#[tokio::test]
#[ignore = "slow"]
async fn spare_in_the_zone_of_the_lost_node_is_preferred() {
    for time_before_first_round in [Duration::ZERO, 3 * HOUR] {
        // n3 is the only member of zone c. The spare n5 is in zone b, and n6 in zone c.
        let mut scene = Scene::with_spares_in_zones("bc").await;
        scene.world.kill("n3");
        scene.world.advance(time_before_first_round);

        scene.run_for(UNTIL_LOST + 5 * MINUTE).await;
        assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n6");
    }
}

#[tokio::test]
async fn spare_of_another_zone_replaces_a_dead_node_after_a_warning() {
    // n3 is the only member of zone c, and the spares n5 and n6 are in the zones a and b.
    let mut scene = Scene::with_spares_in_zones("ab").await;
    scene.world.kill("n3");
    scene.run_for(UNTIL_LOST + 5 * MINUTE).await;
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n5");
    // These checks warn that the spare is in another zone, and that ranges no longer survive the failure of a
    // zone.
    assert_eq!(scene.site.state().warnings, ["locality-kept", "locality-restored"]);
}

impl Scene {
    fn return_with_empty_disk(&self, host: &str) {
        self.world.kill(host);
        let machine = self.world.host(&host.into()).unwrap();
        self.world.cluster().wipe_store(&machine.store_key(machine.stores.first().unwrap()));
        assert!(self.world.restart(host));
    }
}

async fn scene_after_n3_returned_empty_and_its_old_node_was_removed() -> Scene {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.world.kill("n3");
    scene.run_for(30 * MINUTE).await;

    scene.return_with_empty_disk("n3");
    assert_eq!(scene.run_for(UNTIL_LOST + 18 * MINUTE).await, Decision::Nothing);
    scene
}

#[tokio::test]
async fn old_node_of_a_machine_that_returns_empty_is_removed_without_a_fence() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.world.kill("n3");
    scene.run_for(30 * MINUTE).await;
    // The machine joins as a new node at the same address. Its old node is removed an hour after that.
    scene.return_with_empty_disk("n3");
    assert!(matches!(scene.run_for(UNTIL_LOST - 2 * MINUTE).await, Decision::Wait(Wait::NodeDown { .. })));
    assert_eq!(scene.run_for(20 * MINUTE).await, Decision::Nothing);
    assert_eq!(scene.fenced_hosts(), "");
}

#[tokio::test]
async fn removal_without_a_fence_is_not_recorded_under_the_name_that_proves_a_fence() {
    let scene = scene_after_n3_returned_empty_and_its_old_node_was_removed().await;

    // Controllers, also of older builds (60d1aeaa), take a repair by `controller:…` as proof of a fence.
    let history = scene.cluster.history().await.unwrap();
    assert!(!history.last().unwrap().by().unwrap().starts_with("controller:"));
}

#[tokio::test]
#[ignore = "slow"]
async fn removal_without_a_fence_does_not_use_up_the_one_repair_of_the_day() {
    let mut scene = scene_after_n3_returned_empty_and_its_old_node_was_removed().await;

    // n1 is lost on the same day, and the spare n5 replaces it.
    scene.world.kill("n1");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    assert_eq!(scene.hosts_with_nodes().await, "n2 n4 n3 n5", "in the order in which they joined");
}

#[tokio::test]
#[ignore = "slow"]
async fn spare_that_returns_empty_still_counts_as_the_host_that_it_replaced() {
    let mut scene = scene_after_n3_returned_empty_and_its_old_node_was_removed().await;
    scene.world.kill("n1");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;

    // The spare n5 has replaced n1, and now returns as a new node too. That node still counts as the desired
    // n1, so no further fence or alert follows.
    scene.return_with_empty_disk("n5");
    assert_eq!(scene.run_for(2 * HOUR).await, Decision::Nothing);
    assert_eq!(scene.fenced_hosts(), "n1");
    assert_eq!(scene.alert_log(), "");
}

#[tokio::test]
#[ignore = "slow"]
async fn spare_is_replaced_although_the_journal_of_its_repair_is_gone() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.world.kill("n3");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;

    // The spare n5 has replaced n3. The controller restarts on a new store, which has no record of that.
    scene.store = MemStore::new(&scene.world);
    scene.restart_with_ports(|ports| ports).await;
    scene.world.kill("n5");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n6");
}

#[tokio::test]
#[ignore = "slow"]
async fn repair_that_a_person_has_undone_is_not_repeated_until_the_next_outage() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.world.kill("n3");
    // A person begins the repair and undoes it. So the controller does not repair n3 after the usual hour.
    let plan = scene.cluster.plan_within(Change::replace(["n3"], ["n5"]).gone(), HOUR).await.unwrap();
    drop(scene.cluster.start(plan).await.unwrap().undo().await);
    assert!(matches!(
        scene.run_for(UNTIL_LOST + 10 * MINUTE).await,
        Decision::CallPerson(Alert::Held { .. })
    ));

    // The person's undo does not apply to a new outage, so the spare n5 replaces n3 this time.
    scene.world.restart("n3");
    scene.run_for(10 * MINUTE).await;
    scene.world.kill("n3");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n5");
}

#[tokio::test(start_paused = true)]
async fn lost_node_is_not_fenced_while_its_only_successor_is_in_maintenance() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // n7 is to take the place of n4, but is in maintenance. There are no spares.
    *scene.site.state() =
        State { members: vec!["n1", "n2", "n3", "n7"], maintenance: vec!["n7"], ..State::default() };
    scene.world.kill("n4");

    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    assert_eq!(scene.fenced_hosts(), "");
    assert_eq!(scene.alert_log(), "raised `no-spare`");
}

#[tokio::test(start_paused = true)]
async fn alert_that_a_repair_has_left_too_few_zones_stays_until_a_person_accepts_it() {
    // n1 to n4 are in the zones a, b, c and a, and the only spare is in zone b. So the repair of n3 leaves
    // only two zones, of which one must hold two of a range's three replicas.
    let mut scene = Scene::with_spares_in_zones("b").await;
    scene.world.kill("n3");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `zone-majority`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n5");

    // A restart does not clear the alert.
    scene.restart_controller();
    scene.run_for(MINUTE).await;
    let [Alert::ZoneMajority { token, .. }] = scene.controller.alerts() else {
        panic!("the alert must survive a restart")
    };

    // A person accepts the risk by giving the alert's token to the service.
    scene.site.state().released.push(token.clone());
    scene.run_for(MINUTE).await;
    assert_eq!(scene.controller.alerts(), []);
}

/// A spare counts as the desired member that it has replaced.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn listing_a_replaced_host_twice_keeps_both_its_new_node_and_its_spare() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.world.kill("n3");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;

    // n5 has replaced n3, whose machine now returns as a new node.
    scene.return_with_empty_disk("n3");
    scene.site.state().members = vec!["n1", "n2", "n3", "n4", "n3"];
    scene.run_for(2 * HOUR).await;

    // One entry of n3 stands for its new node and the other for n5, which is therefore not removed.
    assert!(scene.hosts_with_nodes().await.contains("n5"));
    assert_eq!(scene.cluster.status().await.unwrap().members, 5, "n1 to n5 are all members");
}
