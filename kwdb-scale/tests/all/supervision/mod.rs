//! What a service needs to supervise a change: approvals, control by id, progress, and resumes.

mod approval;
mod by_id;
mod overall;
mod pages;
mod requests;
mod service;
mod standing;
mod unattended;
mod watch;

use kwdb_scale::sim::{MemStore, TableSpec, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Event, Operation, Plan, Progress};

use crate::large::PATIENCE;

/// Returns five members that take minutes to empty one of them.
fn busy_world() -> World {
    let world = World::started(5);
    world
        .cluster()
        .create_table(TableSpec { bytes_per_range: 64 << 20, ..TableSpec::new("shop", "orders", 200) })
        .unwrap();
    world.advance(std::time::Duration::from_mins(15));
    world
}

async fn on_store(world: &World, store: MemStore) -> Cluster {
    ClusterBuilder::simulated(world).store(store).build().await.unwrap()
}

/// Returns two instances of a service that share a folder, and two that share a store, each on a world of its own.
async fn pairs() -> [(World, Cluster, Cluster); 2] {
    let world = busy_world();
    let other = world.fork();
    let store = MemStore::new(&other);
    let sharing_store =
        (other.clone(), on_store(&other, store.connect()).await, on_store(&other, store).await);
    [(world.clone(), Cluster::simulated(&world), Cluster::simulated(&world)), sharing_store]
}

async fn plan_removal(cluster: &Cluster, host: &str) -> Plan {
    cluster.plan_within(Change::remove([host]), PATIENCE).await.unwrap()
}

/// Starts the removal of n5, and returns once a replica has left it.
async fn start_moving(cluster: &Cluster) -> Operation {
    let operation = cluster.start(plan_removal(cluster, "n5").await.by("ada")).await.unwrap();
    let mut events = operation.events();
    loop {
        let event = events.next().await.unwrap();
        if matches!(event, Event::Progress { progress: Progress::Replicas { left, of, .. }, .. } if left < of)
        {
            return operation;
        }
    }
}

async fn count_operations(cluster: &Cluster) -> usize {
    cluster.history().await.unwrap().operations().count()
}
