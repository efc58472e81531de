//! Removes one of five nodes from a simulated cluster. Run it with `cargo run --example quickstart`.

use kwdb_scale::sim::World;
use kwdb_scale::{Change, Cluster, EventFilter};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // For a real cluster: Cluster::open("cluster.toml").await?
    let cluster = Cluster::simulated(&World::started(5));

    // Planning changes nothing. If the change is unsafe, the error says why, and what to do.
    let plan = cluster.plan(Change::remove(["n5"])).await?;
    println!("{plan}");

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
