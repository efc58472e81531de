//! What a controller says that it would do, and what it tells of its reasons.

use std::assert_matches;

use kwdb_scale::controller::{Alert, Decision, Desired, Preview, Wait};
use kwdb_scale::{Change, Error, NodeId, OldData};

use super::{HOUR, Scene};

async fn preview(scene: &Scene, members: &[&'static str]) -> Preview {
    let desired = Desired::members(members.iter().copied()).options(|change| change.await_balance(false));
    scene.controller.handle().preview(desired).await.unwrap()
}

/// Lets the controller follow a list, and returns the goals of its operations, oldest first.
async fn follow(scene: &mut Scene, members: &[&'static str]) -> Vec<String> {
    let earlier = scene.count_operations().await;
    scene.site.state().members = members.to_vec();
    scene.run_for(3 * HOUR).await;

    let history = scene.cluster.history().await.unwrap();
    let mut goals = Vec::from_iter(history.operations().map(|past| past.goal()));
    goals.reverse();
    goals.split_off(earlier)
}

#[tokio::test]
async fn swap_is_shown_as_the_two_operations_that_follow_and_each_has_the_cause() {
    let mut scene = Scene::four_members_and_two_spares().await;
    let members = ["n1", "n2", "n3", "n7"];

    let shown = preview(&scene, &members).await;
    assert_eq!(shown.next, Decision::Add("n7".into()));
    assert_eq!(shown.changes, [shown.next.clone(), Decision::Remove { node: NodeId(4), host: "n4".into() }]);
    assert_eq!(shown.held_back, None);
    assert_eq!(scene.count_operations().await, 0);

    assert_eq!(follow(&mut scene, &members).await, ["scale-out by n7", "scale-in of n4 (node 4)"]);
    let history = scene.cluster.history().await.unwrap();
    let reviewed = shown.first_review.unwrap().plan.unwrap();
    assert_eq!(history.operations().last().unwrap().ledger().plan.steps, reviewed.steps);
    assert!(history.operations().all(|past| past.cause() == Some("the inventory")));
}

#[tokio::test]
async fn budget_of_additions_is_named_after_the_changes_that_it_allows() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.site.state().spares.clear();
    let members = ["n1", "n2", "n3", "n4", "n5", "n6", "n7"];

    let shown = preview(&scene, &members).await;

    assert_eq!(shown.changes, ["n5", "n6"].map(|host| Decision::Add(host.into())));
    assert_eq!(shown.held_back, Some(Decision::Wait(Wait::Budget)));
    assert_eq!(follow(&mut scene, &members).await.len(), 2);
    assert_eq!(scene.controller.handle().last_decision(), shown.held_back);
}

#[tokio::test]
async fn second_removal_of_a_day_is_held_back_and_its_page_names_the_cluster() {
    let mut scene = Scene::four_members_and_two_spares().await;
    follow(&mut scene, &["n1", "n2", "n3", "n7"]).await;
    let members = ["n1", "n2", "n7"];

    let shown = preview(&scene, &members).await;
    assert_eq!(shown.changes, []);
    assert_matches!(&shown.held_back, Some(Decision::CallPerson(Alert::TooManyRemovals { allowed: 0, .. })));
    assert_eq!(scene.alert_log(), "", "a preview raises nothing");

    assert_eq!(follow(&mut scene, &members).await, [""; 0]);
    let stored = serde_json::to_string(&shown.held_back).unwrap();
    assert_eq!(scene.controller.handle().last_decision(), serde_json::from_str(&stored).unwrap());
    assert_eq!(scene.site.state().pages[0].key, format!("{}/too-many-removals:n3", scene.cluster.label()));
}

#[tokio::test]
async fn option_that_only_a_person_may_choose_refuses_an_addition() {
    let forbidden: [fn(Change) -> Change; 5] = [
        |change| change.old_data(OldData::Delete),
        Change::gone,
        Change::take_over,
        |change| change.accept("replica-rows"),
        |change| change.accept("count-crashed"),
    ];
    for option in forbidden {
        let mut scene = Scene::four_members_and_two_spares().await;
        scene.site.state().more_options = Some(option);
        scene.list_as_member("n7");

        assert_matches!(scene.run_until_a_round_fails().await, Error::Spec(_));
        assert_eq!(scene.count_operations().await, 0);
    }
}

#[tokio::test]
async fn option_that_only_a_person_may_choose_holds_no_repair_back() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.site.state().more_options = Some(|change| change.old_data(OldData::Delete));
    scene.world.kill("n4");

    scene.run_for(2 * HOUR).await;

    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n5");
}
