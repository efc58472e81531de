//! Which host takes the place of a lost one.

use super::*;

#[tokio::test]
async fn spare_of_the_same_zone_comes_first_even_if_gossip_has_forgotten_the_node() {
    for unwatched in [Duration::ZERO, 3 * HOUR] {
        let mut scene = Scene::with_zones("bc").await;
        scene.world.kill("n3");
        scene.world.advance(unwatched);
        scene.run_for(65 * MINUTE).await;
        assert_eq!(scene.hosts().await, "n1 n2 n4 n6");
    }
}

#[tokio::test]
async fn spare_of_another_zone_replaces_a_dead_node_after_a_warning() {
    let mut scene = Scene::with_zones("ab").await;
    scene.world.kill("n3");
    scene.run_for(65 * MINUTE).await;
    assert_eq!(scene.hosts().await, "n1 n2 n4 n5");
    assert_eq!(scene.site.state().warnings, ["locality-kept"]);
}
