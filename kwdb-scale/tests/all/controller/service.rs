//! What a service can do to a running controller.

use kwdb_scale::controller::Alert;
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Config, World};
use kwdb_scale::{Cluster, ErrorReason, State};

use super::{MINUTE, Part, Scene, UNTIL_LOST};

#[tokio::test]
async fn controller_survives_panics_of_the_service() {
    let mut scene = Scene::four_members_and_two_spares().await;
    // Whichever part of the service is `broken` panics, instead of returning an error.
    scene.site.state().panics = true;
    scene.world.kill("n3");

    scene.site.state().broken = Some(Part::Inventory);
    assert_eq!(scene.run_until_a_round_fails().await.reason(), Some(ErrorReason::PlatformFailed));

    scene.site.state().broken = Some(Part::Fence);
    assert_eq!(scene.run_until_a_round_fails().await.reason(), Some(ErrorReason::FenceFailed));

    // The controller has survived both panics. A third one, in a mere report, does not keep it from replacing
    // n3 with n5.
    scene.site.state().broken = Some(Part::Report);
    scene.run_for(4 * MINUTE).await;
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n5");
}

#[tokio::test]
async fn set_cluster_keeps_the_counted_downtime_and_the_alerts() {
    let mut scene = Scene::four_members_and_two_spares().await;
    let handle = scene.controller.handle();
    // n3 counts as lost after an hour, but there is no spare to replace it.
    scene.site.state().spares.clear();
    scene.world.kill("n3");
    scene.run_for(UNTIL_LOST + 5 * MINUTE).await;
    assert_eq!(handle.alerts(), [Alert::NoSpare("n3".into())]);
    assert_eq!(handle.last_round(), Some(scene.world.now()));

    // With a new `Cluster` and a spare, the repair begins without another hour of waiting. The old one is
    // closed, so the repair can only run on the new one.
    handle.set_cluster(scene.cluster_with(|ports| ports).await).await.unwrap();
    scene.cluster.close().await;
    scene.site.state().spares.push("n7");
    scene.run_for(MINUTE).await;
    assert_eq!(handle.last_decision().unwrap().kind(), "repair");
    assert_eq!(handle.alerts(), []);
    assert_eq!(scene.alert_log(), "raised `no-spare`, cleared `no-spare`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n7");
}

#[tokio::test]
async fn set_cluster_rejects_another_cluster() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.run_for(MINUTE).await;
    let handle = scene.controller.handle();

    // Another random seed gives the simulation another cluster id.
    let other = World::started_with(Config { seed: 99, ..Config::default() }, StartMode::MultiReplica, 3);
    assert_eq!(handle.set_cluster(Cluster::simulated(&other)).await.unwrap_err().kind(), "other-cluster");
}

#[tokio::test(start_paused = true)]
async fn exit_interrupts_an_operation_that_began_before_set_cluster() {
    let scene = Scene::four_members_and_two_spares().await;
    scene.list_as_member("n7");
    let newer = scene.cluster_with(|ports| ports).await;
    let handle = scene.controller.handle();

    // The controller exits once it adds n7, right after it has been given a newer `Cluster`.
    let exit = async {
        while scene.cluster.progress().await.unwrap().is_none() {
            tokio::task::yield_now().await;
        }
        handle.set_cluster(newer).await.unwrap();
    };
    scene.controller.run_until(exit).await;
    assert_eq!(scene.cluster.unfinished().await.unwrap()[0].state(), State::Interrupted);
}

#[tokio::test(start_paused = true)]
async fn set_cluster_fails_after_the_controller_has_exited() {
    let scene = Scene::four_members_and_two_spares().await;
    let handle = scene.controller.handle();
    let exit_at_once = async {};
    scene.controller.run_until(exit_at_once).await;

    let too_late = handle.set_cluster(Cluster::simulated(&scene.world)).await;
    assert_eq!(too_late.unwrap_err().reason(), Some(ErrorReason::Closed));
}

fn read_in_crate(path: &str) -> String {
    std::fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// Returns the string literals of `Alert::kind`. The compiler makes sure that it has an arm for each variant.
fn alert_kinds_in(source: &str) -> Vec<&str> {
    let (_, function) = source.split_once("pub fn kind").unwrap();
    let (arms, _) = function.split_once("\n    }").unwrap();
    Vec::from_iter(arms.split('"').skip(1).step_by(2))
}

#[test]
fn page_for_the_person_on_call_has_every_alert() {
    let page = read_in_crate("../docs/controller.md");
    let source = read_in_crate("src/controller/alert.rs");

    let kinds = alert_kinds_in(&source);
    assert!(kinds.contains(&"no-spare"), "the kinds were not found in the source");
    for kind in kinds {
        assert!(page.contains(&format!("\n| `{kind}` |")), "docs/controller.md lacks the alert {kind}");
    }
}
