//! What a service can do to a running controller.

use super::*;

#[tokio::test]
async fn panic_of_the_service_is_a_failure_with_a_reason() {
    let mut scene = Scene::new().await;
    scene.site.state().panics = true;
    scene.world.kill("n3");

    scene.site.state().broken = "inventory";
    assert_eq!(scene.next_failure().await, Some(ErrorReason::PlatformFailed));
    scene.site.state().broken = "fence";
    assert_eq!(scene.next_failure().await, Some(ErrorReason::FenceFailed));

    scene.site.state().broken = "report";
    scene.run_for(4 * MINUTE).await;
    assert_eq!(scene.hosts().await, "n1 n2 n4 n5");
}
