//! The conditions of a fence.

use kwdb_scale::controller::Objection;

use super::*;

impl Scene {
    fn objection(&self) -> &Objection {
        match self.controller.alerts() {
            [Alert::NotFenced { objection, .. }] => objection,
            others => panic!("{others:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn fence_needs_a_majority_of_witnesses() {
    let mut scene = Scene::new().await;
    scene.world.kill("n3");
    scene.world.cluster().cut(Link::Node(SimHost::numbered(4).address));
    assert_eq!(scene.next_failure().await, Some(ErrorReason::MembersDisagree));
    assert_eq!(scene.fenced(), "");

    scene.world.heal();
    scene.run_for(5 * MINUTE).await;
    assert_eq!(scene.hosts().await, "n1 n2 n4 n5");
}

#[tokio::test]
async fn machine_that_the_plan_needs_is_not_fenced() {
    let mut scene = Scene::new().await;
    let warning = kwdb_scale::Finding::new("gone-needed", kwdb_scale::Severity::Warn, "keep n3 on");
    let builder = ClusterBuilder::simulated(&scene.world).check(move |_, _| vec![warning.clone()]);
    scene.controller = controller_of(&builder.build().await.unwrap(), &scene.site);

    scene.world.kill("n3");
    assert_eq!(scene.next_failure().await, Some(ErrorReason::FenceRefused));
    assert!(matches!(scene.objection(), Objection::Needed(_)));
    assert_eq!(scene.fenced(), "");
}
