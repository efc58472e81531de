//! The life cycle of operations: planning, starting, stopping, resuming and undoing.

mod configuration;
mod errors;
mod history;
mod planning;
mod resume;
mod slow_exit;
mod undo;

use std::time::Duration;

use kwdb_scale::core::execute::Progress;
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Change, Cluster, Event, Operation, Plan};

const PATIENCE: Duration = Duration::from_secs(600);
const TIME_TO_SETTLE: Duration = Duration::from_secs(600);

fn five_members_and_empty_n6() -> World {
    let world = World::started(5);
    world.add_host(SimHost::numbered(6));
    world
}

async fn plan(cluster: &Cluster, change: Change) -> Plan {
    cluster.plan_within(change, PATIENCE).await.unwrap()
}

async fn start_removing_n5(cluster: &Cluster) -> Operation {
    remove_until_marked(cluster, &["n5"]).await
}

async fn remove_until_marked(cluster: &Cluster, hosts: &[&str]) -> Operation {
    let operation = cluster.start(plan(cluster, Change::remove(hosts.iter().copied())).await).await.unwrap();
    let mut events = operation.events();
    while let Some(event) = events.next().await {
        if matches!(&event, Event::Progress { progress: Progress::StepDone { step: 1, .. }, .. }) {
            return operation;
        }
    }
    panic!("it ended: {:?}", operation.wait().await)
}

async fn wait_until_n6_listens(world: &World, operation: &Operation) {
    while !world.cluster().listening(&SimHost::numbered(6).address) {
        assert_eq!(operation.snapshot().end, None);
        tokio::task::yield_now().await;
    }
}

/// Returns a runtime for one life of a service. Dropping it simulates a crash.
fn service_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}
