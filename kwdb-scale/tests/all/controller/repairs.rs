//! When the controller replaces a lost node, and when it leaves that to a person.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kwdb_scale::NodeId;
use kwdb_scale::controller::{Alert, Decision, Wait};
use kwdb_scale::core::ports::{FactSource, PortError, PortErrorKind, Ports};
use kwdb_scale::core::rows::{Answer, Query};
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Config, Link, SimHost, World};
use kwdb_scale::{Address, async_trait};

use super::{HOUR, MINUTE, Part, Scene, UNTIL_LOST, limits};

async fn scene_after_n6_has_replaced_n3() -> Scene {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The first spare does not answer, so the repair has to take n6.
    scene.world.cluster().cut(Link::Host(SimHost::numbered(5).address));
    scene.world.kill("n3");

    scene.run_for(UNTIL_LOST - 2 * MINUTE + HOUR).await;
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n6");
    scene
}

#[tokio::test]
async fn lost_machine_is_replaced_after_an_hour_by_a_spare_that_answers() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The first spare does not answer, so the repair has to take n6.
    scene.world.cluster().cut(Link::Host(SimHost::numbered(5).address));
    scene.world.kill("n3");

    let decision = scene.run_for(UNTIL_LOST - 2 * MINUTE).await;
    assert!(matches!(decision, Decision::Wait(Wait::NodeDown { node: NodeId(3), .. })), "{decision}");
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);
    assert_eq!(scene.fenced_hosts(), "n3");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n6");
    assert_eq!(scene.alert_log(), "");
    assert_eq!(scene.count_operations().await, 1, "only the repair has run");
}

#[tokio::test]
async fn repair_is_not_reported_to_the_service_as_an_addition() {
    let scene = scene_after_n6_has_replaced_n3().await;

    // In each round, the controller tells the service how long ago it last added a node.
    assert_eq!(scene.site.state().since_last_addition, None);
}

#[tokio::test]
async fn spare_stays_only_while_the_host_that_it_replaced_is_a_desired_member() {
    let mut scene = scene_after_n6_has_replaced_n3().await;

    // The desired members still name n3. A restarted controller learns from the journals that n6 counts as
    // n3.
    scene.restart_controller();
    assert_eq!(scene.controller.decide().await.unwrap(), Decision::Nothing);

    // Without n3 in the list, n6 (node 5) is surplus. The first decision notices that, and the removal is due
    // `remove_after` later.
    scene.unlist("n3");
    scene.controller.decide().await.unwrap();
    scene.world.advance(limits().remove_after);
    assert_eq!(
        scene.controller.decide().await.unwrap(),
        Decision::Remove { node: NodeId(5), host: "n6".into() }
    );
    assert_eq!(scene.alert_log(), "");
    assert_eq!(scene.count_operations().await, 1, "only the repair has run");
}

async fn scene_where_only_n4_stays_down_after_a_total_outage_of(duration: Duration) -> Scene {
    let mut scene = Scene::four_members_and_two_spares().await;
    assert!(["n1", "n2", "n3", "n4"].iter().all(|host| scene.world.kill(host)));
    scene.run_for(duration).await;
    assert!(["n1", "n2", "n3"].iter().all(|host| scene.world.restart(host)));
    scene
}

#[tokio::test]
async fn outage_of_all_nodes_does_not_count_towards_the_hour_until_a_fence() {
    let mut scene = scene_where_only_n4_stays_down_after_a_total_outage_of(2 * HOUR).await;

    scene.run_for(50 * MINUTE).await;
    assert_eq!(scene.fenced_hosts(), "");
}

#[tokio::test]
async fn node_that_stays_down_after_an_outage_of_all_nodes_raises_an_alert_only_after_15_minutes() {
    let mut scene = scene_where_only_n4_stays_down_after_a_total_outage_of(2 * HOUR).await;

    // The alert `failing` stood while the cluster could not be read.
    scene.run_for(14 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `failing`, cleared `failing`");

    scene.run_for(36 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `failing`, cleared `failing`, raised `down`");
}

#[tokio::test]
async fn second_dead_node_is_left_to_a_person_after_a_short_wait() {
    let mut scene = Scene::listing_n1_to_n4(World::started(7)).await;
    scene.site.state().members.extend(["n5", "n6", "n7"]);

    // KWDB soon rebuilds the replicas of n3 elsewhere, so the second death costs no range its quorum.
    scene.world.cluster().set_setting("server.time_until_store_dead", "75s").unwrap();
    scene.world.kill("n3");
    scene.run_for(30 * MINUTE).await;

    // Healthy nodes can seem down for some seconds, so a second node raises the alert only after a minute.
    scene.world.kill("n4");
    scene.world.advance(MINUTE / 2);
    assert!(matches!(scene.controller.round().await.unwrap(), Decision::Wait(Wait::NodeDown { .. })));

    assert_eq!(
        scene.run_for(2 * HOUR).await,
        Decision::CallPerson(Alert::SeveralDown(vec![NodeId(3), NodeId(4)]))
    );
    assert_eq!(scene.fenced_hosts(), "");
}

#[tokio::test]
async fn time_that_this_controller_has_not_watched_does_not_count() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.world.kill("n3");
    scene.run_for(50 * MINUTE).await;

    // A fence needs an hour down. Neither the 50 minutes before the restart count, nor the two hours without
    // a round.
    scene.restart_controller();
    scene.run_for(10 * MINUTE).await;
    scene.world.advance(2 * HOUR);
    scene.run_for(10 * MINUTE).await;
    assert_eq!(scene.fenced_hosts(), "");
}

/// Starts n1 to n4, of which the last two share an IP address. n5 is an empty host.
fn n3_and_n4_on_one_machine() -> World {
    let host = |n: u16| SimHost {
        address: format!("10.0.0.{}:{}", n.min(3), 26256 + n).into(),
        ..SimHost::numbered(n)
    };
    let world = World::new(Config::default());
    world.start_all(&StartMode::MultiReplica, (1..=4).map(host).collect());
    world.add_host(SimHost { address: "10.0.0.5:26257".into(), ..SimHost::numbered(5) });
    world
}

#[tokio::test]
async fn node_that_is_lost_during_an_upgrade_is_left_to_a_person() {
    let mut scene = Scene::four_members_and_two_spares().await;
    // n2 runs another release of KWDB than the others, as during an upgrade. n3 counts as lost after an hour.
    scene.world.cluster().set_build(NodeId(2), "V3.1.0");
    scene.world.kill("n3");
    assert_eq!(
        scene.run_for(UNTIL_LOST + 10 * MINUTE).await,
        Decision::CallPerson(Alert::LostInUpgrade(NodeId(3)))
    );
}

#[tokio::test]
async fn lost_node_that_shares_its_machine_with_a_live_one_is_not_fenced() {
    // A fence of n3 would also switch the live n4 off.
    let mut scene = Scene::listing_n1_to_n4(n3_and_n4_on_one_machine()).await;
    scene.world.kill("n3");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    assert!(scene.controller.alerts()[0].to_string().contains("node 4 runs on the same machine"));
    assert_eq!(scene.fenced_hosts(), "");
}

#[tokio::test]
#[ignore = "slow"]
async fn failed_fence_changes_nothing_and_becomes_an_alert_that_clears() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.site.state().broken = Some(Part::Fence);
    scene.world.kill("n3");

    // The fence first fails after an hour, and failures become an alert after 15 minutes.
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    assert_eq!(scene.alert_log(), "");
    scene.run_for(30 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `failing`");
    assert_eq!(scene.count_operations().await, 0);

    scene.site.state().broken = None;
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);
    assert_eq!(scene.alert_log(), "raised `failing`, cleared `failing`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n5");
}

#[tokio::test]
async fn fenced_machine_is_named_at_once_if_its_repair_cannot_start() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The store fails for ten minutes right after the fence.
    let world = scene.world.clone();
    let store = scene.store.clone();
    scene.site.state().after_fence =
        Some(Box::new(move || store.fail_during(world.now()..world.now() + 10 * MINUTE)));
    scene.world.kill("n3");

    while scene.fenced_hosts().is_empty() {
        scene.run_for(MINUTE).await;
    }
    assert_eq!(scene.controller.alerts(), [Alert::Fenced("n3".into())]);

    // Once the store is back, the repair runs.
    assert_eq!(scene.run_for(30 * MINUTE).await, Decision::Nothing);
    assert_eq!(scene.alert_log(), "raised `fenced`, cleared `fenced`");
}

#[tokio::test]
#[ignore = "slow"]
async fn second_loss_in_a_day_waits_for_the_budget_even_after_a_restart() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.world.kill("n3");
    scene.run_for(2 * HOUR).await;

    // The spare n5 has replaced n3, which has used up the budget of one repair a day. Now n5 dies too.
    scene.world.kill("n5");
    scene.restart_controller();
    assert_eq!(scene.run_for(2 * HOUR).await, Decision::CallPerson(Alert::TooManyRepairs("n5".into())));

    // A day after the first repair, the spare n6 replaces n5.
    scene.world.advance(21 * HOUR);
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n6");
}

#[tokio::test]
async fn mistyped_spare_is_an_alert_before_it_is_needed() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.site.state().spares = vec!["n55"];
    assert_eq!(scene.run_for(MINUTE).await, Decision::Nothing);
    assert_eq!(scene.controller.alerts(), [Alert::UnknownSpare("n55".into())]);
}

/// Answers as a gateway that has just been cut off: from gossip, but not from the table of the stores.
#[derive(Debug)]
struct LosesStores {
    inner: Arc<dyn FactSource>,
    is_cut_off: AtomicBool,
}

#[async_trait]
impl FactSource for LosesStores {
    fn seeds(&self) -> Vec<Address> {
        self.inner.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        if *query == Query::Stores && self.is_cut_off.load(Ordering::Relaxed) {
            return Err(PortError::new(PortErrorKind::Deadline, "no answer"));
        }
        self.inner.fetch(gateway, query).await
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn spare_keeps_its_place_while_the_address_of_the_removed_node_is_unreadable() {
    let mut scene = scene_after_n6_has_replaced_n3().await;
    // Gossip forgets n3 after two hours.
    scene.world.advance(2 * HOUR);
    let facts = Arc::new(LosesStores { inner: scene.world.ports().facts, is_cut_off: false.into() });
    let port = facts.clone();
    scene.restart_with_ports(move |ports| Ports { facts: port.clone(), ..ports }).await;
    assert_eq!(scene.run_for(4 * MINUTE).await, Decision::Nothing);

    facts.is_cut_off.store(true, Ordering::Relaxed);

    assert_eq!(scene.controller.round().await.unwrap(), Decision::Nothing);
}
