//! How the controller treats operations that were stopped, undone or interrupted.

use kwdb_scale::controller::{Alert, Decision};
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Change, ClusterBuilder, State};

use super::{HOUR, MINUTE, Part, Scene, controller_of, limits};

#[tokio::test]
async fn removal_that_a_person_has_stopped_waits_until_a_person_releases_it() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.unlist("n4");

    // A person begins the removal that the controller also wants, and then stops it.
    let plan = scene.cluster.plan(Change::remove(["n4"])).await.unwrap();
    drop(scene.cluster.start(plan).await.unwrap().stop().await);

    scene.run_for(2 * HOUR).await;
    assert_eq!(scene.alert_log(), "raised `held`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n4");

    scene.release_hold();
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);
    assert_eq!(scene.alert_log(), "raised `held`, cleared `held`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3");
}

#[tokio::test]
async fn removal_that_a_person_has_undone_waits_until_a_person_releases_it() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.unlist("n4");

    // A person begins the removal that the controller also wants, and then undoes it.
    let plan = scene.cluster.plan(Change::remove(["n4"])).await.unwrap();
    drop(scene.cluster.start(plan).await.unwrap().undo().await);

    scene.run_for(2 * HOUR).await;
    assert_eq!(scene.alert_log(), "raised `held`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n4");

    scene.release_hold();
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);
    assert_eq!(scene.alert_log(), "raised `held`, cleared `held`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3");
}

#[tokio::test]
#[ignore = "slow"]
async fn removal_that_a_person_has_paused_is_not_restarted_after_a_repair_undoes_it() {
    let world = World::started(5);
    world.add_host(SimHost::numbered(6));
    let mut scene = Scene::listing_n1_to_n4(world).await;

    // A person begins to remove n5, and pauses that.
    let operation =
        scene.cluster.start(scene.cluster.plan(Change::remove(["n5"])).await.unwrap()).await.unwrap();
    while operation.ledger().marked.is_empty() {
        tokio::task::yield_now().await;
    }
    operation.suspend_at(jiff::Timestamp::MIN).unwrap();
    operation.wait().await.unwrap_err();

    // To replace n2 with n6, the controller undoes the paused removal. It then leaves n5 to the person,
    // although n5 is not a desired member.
    scene.world.kill("n2");
    assert!(matches!(scene.run_for(3 * HOUR).await, Decision::CallPerson(Alert::Held { .. })));
    assert_eq!(scene.hosts_with_nodes().await, "n1 n3 n4 n5 n6");
    assert_eq!(scene.cluster.history().await.unwrap().get(&operation.id()).unwrap().state(), State::Undone);
}

#[tokio::test]
async fn stopped_operation_is_resumed_with_growing_delays() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The addition of n7 stops at its failing hook.
    scene.list_as_member("n7");
    scene.site.state().broken = Some(Part::JoinedHook);
    scene.run_for(2 * HOUR).await;

    let history = scene.cluster.history().await.unwrap();
    let resumes = history.last().unwrap().resumed();
    let delays = Vec::from_iter(resumes.windows(2).map(|pair| pair[1].at.duration_since(pair[0].at)));
    assert!(delays.len() > 2, "too few delays to compare: {delays:?}");
    assert!(delays.windows(2).all(|pair| pair[0] < pair[1]), "{delays:?}");
    assert_eq!(scene.alert_log(), "raised `stuck`");
}

#[tokio::test]
#[ignore = "slow"]
async fn stopped_operation_is_finished_even_if_the_desired_members_are_unreadable() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The addition of n7 stops at its failing hook.
    scene.list_as_member("n7");
    scene.site.state().broken = Some(Part::JoinedHook);
    scene.run_for(2 * HOUR).await;
    assert_eq!(scene.alert_log(), "raised `stuck`");

    // Now the hook works, but the service fails to list the desired members. The addition is still finished.
    scene.site.state().broken = Some(Part::Inventory);
    scene.run_for(2 * HOUR).await;
    assert!(scene.cluster.unfinished().await.unwrap().is_empty());
}

#[tokio::test]
#[ignore = "slow"]
async fn operation_that_waits_for_a_lost_member_gives_way_to_its_repair() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The addition of n7 stops at its failing hook.
    scene.list_as_member("n7");
    scene.site.state().broken = Some(Part::JoinedHook);
    scene.run_for(10 * MINUTE).await;

    // The hook works again, but the resumed addition now waits for n2. The spare n5 still replaces n2.
    scene.site.state().broken = None;
    scene.world.kill("n2");
    assert_eq!(scene.run_for(3 * HOUR).await, Decision::Nothing);
    assert_eq!(scene.fenced_hosts(), "n2");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n3 n4 n7 n5", "in the order in which they joined");
}

#[tokio::test(start_paused = true)]
async fn next_controller_resumes_an_operation_that_an_exit_has_interrupted() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.list_as_member("n7");

    // The first controller exits as soon as it has begun to add n7.
    let cluster = scene.cluster.clone();
    let has_begun = async move {
        while cluster.history().await.unwrap().last().is_none() && cluster.progress().await.unwrap().is_none()
        {
            tokio::task::yield_now().await;
        }
    };
    tokio::spawn(scene.controller.run_until(has_begun)).await.unwrap();
    assert_eq!(scene.cluster.unfinished().await.unwrap()[0].state(), State::Interrupted);

    // The next controller has a new handle, as after a restart of the service.
    let builder =
        ClusterBuilder::simulated(&scene.world).store(scene.store.connect()).hooks(scene.site.clone());
    scene.controller = controller_of(&builder.build().await.unwrap(), &scene.site);
    let began = scene.world.now();
    scene.controller.run_until(tokio::time::sleep(HOUR)).await;

    // It has run for the whole hour of simulated time too, to within one round.
    assert!(scene.world.now() >= began + (HOUR - limits().interval));
    assert_eq!(scene.cluster.status().await.unwrap().members, 5, "n7 has joined");
}
