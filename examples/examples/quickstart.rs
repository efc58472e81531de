//! Removes one of four nodes from a simulated cluster. Run it with `cargo run --example quickstart`.

use std::time::Duration;

use kwdb_scale::sim::World;
use kwdb_scale::{Change, Cluster, EventFilter};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // A node measures its disk a minute after its start.
    let world = World::started(4);
    world.advance(Duration::from_secs(120));

    // For a real cluster: Cluster::open("cluster.toml").await?
    let cluster = Cluster::simulated(&world);

    // Planning changes nothing. If the change is unsafe, the error says why, and what to do.
    let plan = cluster.plan(Change::remove(["n4"])).await?;
    print!("{plan}");

    let operation = cluster.start(plan).await?;
    let mut events = operation.events();
    let mut filter = EventFilter::default();
    while let Some(event) = events.next().await {
        if filter.admits(&event) {
            println!("  {event}");
        }
    }
    operation.wait().await?;

    println!("members: {}", cluster.status().await?.members);
    Ok(())
}
