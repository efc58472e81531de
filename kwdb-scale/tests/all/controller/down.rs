//! How the controller counts the time for which a node is down.

use jiff::Timestamp;
use kwdb_scale::core::ports::Clock;

use super::*;

#[tokio::test]
async fn reboot_does_not_count_as_time_off_the_list() {
    let mut scene = Scene::new().await;
    scene.world.kill("n4");
    scene.site.state().members.pop();
    scene.run_for(15 * MINUTE).await;

    scene.world.restart("n4");
    assert!(matches!(scene.run_for(8 * MINUTE).await, Decision::Wait(Wait::Unlisted { .. })));
}

#[tokio::test(start_paused = true)]
async fn brief_blindness_pauses_the_hour_and_a_long_one_restarts_it() {
    for (blindness, fenced) in [(MINUTE, "n3"), (12 * MINUTE, "")] {
        let mut scene = Scene::new().await;
        scene.world.kill("n3");
        scene.run_for(45 * MINUTE).await;

        for host in scene.world.hosts() {
            scene.world.cluster().cut(Link::Node(host.address));
        }
        scene.run_for(blindness).await;
        scene.world.heal();

        scene.run_for(25 * MINUTE).await;
        assert_eq!(scene.fenced(), fenced);
    }
}

/// A clock that keeps the offset which the wall clock had when it was made, as the real one does.
#[derive(Debug)]
struct Shifted(Arc<dyn Clock>, Duration);

#[async_trait]
impl Clock for Shifted {
    fn now(&self) -> Timestamp {
        self.0.now() + self.1
    }

    async fn sleep_until(&self, until: Timestamp) {
        self.0.sleep_until(until - self.1).await;
    }
}

#[tokio::test]
async fn step_of_the_wall_clock_does_not_hasten_a_removal() {
    let mut scene = Scene::new().await;
    let step = Arc::new(Mutex::new(Duration::ZERO));
    let offset = step.clone();
    scene
        .wrap_ports(move |ports| Ports {
            clock: Arc::new(Shifted(ports.clock, *offset.lock().unwrap())),
            ..ports
        })
        .await;
    scene.site.state().members.pop();
    scene.run_for(MINUTE).await;

    *step.lock().unwrap() = HOUR;
    assert!(matches!(scene.controller.decide().await.unwrap(), Decision::Wait(Wait::Unlisted { .. })));
}
