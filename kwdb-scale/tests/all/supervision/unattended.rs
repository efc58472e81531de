//! `Cluster::supervise` resumes what it may, and pages a person for the rest.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale::sim::World;
use kwdb_scale::{Cluster, ClusterBuilder, HookNode, HookResult, Hooks, Page, State, async_trait};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{pairs, plan_removal, start_moving};

type Pages = Arc<Mutex<Vec<Page>>>;

fn supervise(cluster: &Cluster) -> (JoinHandle<()>, Pages) {
    let pages = Pages::default();
    let sink = pages.clone();
    (tokio::spawn(cluster.clone().supervise(move |page| sink.lock().unwrap().push(page.clone()))), pages)
}

#[tokio::test(start_paused = true)]
async fn other_instance_finishes_after_a_crash_but_leaves_a_pause_alone() {
    for (_, one, other) in pairs().await {
        let operation = start_moving(&one).await;
        operation.pause().await.unwrap();
        let (task, pages) = supervise(&other);
        sleep(Duration::from_mins(1)).await;
        assert_eq!(operation.past().await.unwrap().state(), State::Paused);

        operation.resume().await.unwrap();
        one.simulate_crash().await;
        sleep(Duration::from_mins(1)).await;
        assert_eq!(operation.past().await.unwrap().state(), State::Done);

        other.close().await;
        task.await.unwrap();
        assert_eq!(*pages.lock().unwrap(), []);
    }
}

struct BrokenBalancer;

#[async_trait]
impl Hooks for BrokenBalancer {
    async fn leaving(&self, _: &HookNode) -> HookResult {
        Err("the balancer is down".into())
    }
}

#[tokio::test(start_paused = true)]
async fn failure_is_retried_with_growing_delays_and_then_paged_once_until_it_is_undone() {
    let world = World::started(4);
    let cluster = ClusterBuilder::simulated(&world).hooks(Arc::new(BrokenBalancer)).build().await.unwrap();
    let operation = cluster.start(plan_removal(&cluster, "n4").await).await.unwrap();
    let (_task, pages) = supervise(&cluster);

    sleep(Duration::from_mins(25)).await;
    let past = operation.past().await.unwrap();
    let delays = past.resumed().array_windows().map(|[one, next]| next.at.duration_since(one.at).as_secs());
    let delays = Vec::from_iter(delays);
    assert_eq!(delays.len(), 4);
    assert!(delays.iter().zip([60, 120, 240, 480]).all(|(delay, least)| *delay >= least), "{delays:?}");

    operation.undo().await.unwrap();
    sleep(Duration::from_mins(1)).await;
    let [raised, resolved] = pages.lock().unwrap().clone().try_into().unwrap();
    assert_eq!(raised.key, format!("{}/{}", cluster.label(), operation.id()));
    assert!(raised.text.contains("the balancer is down") && !raised.is_resolved, "{raised}");
    assert!(resolved.is_resolved && resolved.key == raised.key, "{resolved}");
}

#[tokio::test(start_paused = true)]
async fn outage_is_paged_after_a_quarter_of_an_hour() {
    let world = World::started(3);
    for host in ["n1", "n2", "n3"] {
        world.kill(host);
    }
    let (_task, pages) = supervise(&Cluster::simulated(&world));

    sleep(Duration::from_mins(5)).await;
    assert_eq!(*pages.lock().unwrap(), []);

    sleep(Duration::from_mins(20)).await;
    assert_eq!(pages.lock().unwrap().len(), 1);
}
