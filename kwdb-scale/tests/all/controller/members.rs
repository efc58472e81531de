//! How the controller follows the list of desired members.

use kwdb_scale::HostName;
use kwdb_scale::controller::{Alert, Decision, Wait};
use kwdb_scale::sim::World;

use super::{HOUR, MINUTE, Scene, UNTIL_REMOVED};

#[tokio::test]
async fn swap_adds_first_and_waits_before_it_removes() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // n7 takes the place of n4 in the list. It is added at once, and the removal must wait for 30 minutes
    // after that.
    scene.site.state().members = vec!["n1", "n2", "n3", "n7"];
    assert!(matches!(scene.run_for(25 * MINUTE).await, Decision::Wait(Wait::BetweenChanges(_))));
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n4 n7");

    // The removal of n4 follows, which leaves nothing to do.
    assert_eq!(scene.run_for(25 * MINUTE).await, Decision::Nothing);
}

#[tokio::test]
async fn service_is_told_the_time_since_the_last_addition() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // n7 is new in the list, and is added at once.
    scene.site.state().members = vec!["n1", "n2", "n3", "n7"];
    scene.run_for(25 * MINUTE).await;

    let since_addition = scene.site.state().since_last_addition.unwrap();
    let about_25_minutes = 20 * MINUTE..30 * MINUTE;
    assert!(about_25_minutes.contains(&since_addition));
}

#[tokio::test]
async fn controller_never_deletes_old_data_to_add_a_host() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // n7 takes the place of n4, whose data stays on its disk.
    scene.site.state().members = vec!["n1", "n2", "n3", "n7"];
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);

    scene.list_as_member("n4");
    scene.run_for(HOUR).await;
    assert_eq!(scene.alert_log(), "raised `failing`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n7");
    let Alert::Failing { action, .. } = &scene.controller.alerts()[0] else { panic!("no action fails") };
    assert_eq!(action.as_deref(), Some(&Decision::Add("n4".into())));
}

#[tokio::test]
async fn member_that_is_only_briefly_unlisted_stays() {
    let mut scene = Scene::four_members_and_two_spares().await;
    for _ in 0..3 {
        scene.unlist("n4");
        assert!(matches!(
            scene.run_for(UNTIL_REMOVED - 2 * MINUTE).await,
            Decision::Wait(Wait::Unlisted { .. })
        ));

        scene.list_as_member("n4");
        assert_eq!(scene.run_for(MINUTE).await, Decision::Nothing);
    }
}

#[tokio::test]
async fn no_node_is_removed_if_the_desired_members_omit_too_many() {
    // The desired members omit n5 and n6. Two removals exceed the budget of one a day, so neither begins.
    let mut scene = Scene::listing_n1_to_n4(World::started(6)).await;
    let hosts = ["n5", "n6"].map(HostName::from).into();
    assert_eq!(scene.run_for(HOUR).await, Decision::CallPerson(Alert::TooManyRemovals { hosts, allowed: 1 }));

    scene.site.state().members.extend(["n5", "n6"]);
    assert_eq!(scene.run_for(MINUTE).await, Decision::Nothing);
    assert_eq!(scene.alert_log(), "raised `too-many-removals`, cleared `too-many-removals`");
    assert_eq!(scene.count_operations().await, 0);
}

#[tokio::test]
async fn alert_for_a_wrong_list_clears_while_a_node_is_down() {
    // The desired members omit n5 and n6, but the budget is one removal a day.
    let mut scene = Scene::listing_n1_to_n4(World::started(6)).await;
    scene.run_for(HOUR).await;
    scene.world.kill("n2");
    scene.run_for(5 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `too-many-removals`");

    scene.site.state().members.extend(["n5", "n6"]);
    assert!(matches!(scene.run_for(MINUTE).await, Decision::Wait(Wait::NodeDown { .. })));
    assert_eq!(scene.alert_log(), "raised `too-many-removals`, cleared `too-many-removals`");
}
