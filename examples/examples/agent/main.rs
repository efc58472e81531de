//! Adds a node on hosts that have an agent and no shell. Run it with `cargo run --example agent`.
//!
//! `lifecycle.rs` is the port that you would write. `client.rs` stands for your agent, and acts on a
//! simulated cluster. `cargo test --example agent` runs the contract suite on the port.

mod client;
mod lifecycle;

use std::sync::Arc;

use kwdb_scale::core::ports::Ports;
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Change, ClusterBuilder, NodeClass};

use client::AgentClient;
use lifecycle::AgentLifecycle;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let world = World::started(3);
    world.add_host(SimHost::numbered(4));

    // For a real cluster, start from `ClusterBuilder::read`, with `transport = "custom"` for each host and
    // `control = "rpc"`. The other ports then need only the nodes' SQL and RPC addresses.
    let lifecycle = Arc::new(AgentLifecycle(AgentClient::simulated(&world)));
    let builder = ClusterBuilder::simulated(&world);
    let cluster = builder.ports(move |ports| Ports { lifecycle: lifecycle.clone(), ..ports }).build().await?;

    let plan = cluster.plan(Change::add(["n4"])).await?;
    println!("{plan}");
    println!("{}", cluster.start(plan).await?.wait().await?);

    let observation = cluster.observe().await?;
    let members = Vec::from_iter(observation.of_class(NodeClass::Member).map(|node| node.id.to_string()));
    println!("members: {}", members.join(", "));
    Ok(())
}

/// The contract suite is a set of tests that every implementation of `NodeLifecycle` must pass.
#[tokio::test]
async fn agent_lifecycle_passes_the_contract_suite() {
    use kwdb_scale::NodeId;
    use kwdb_scale::core::ports::Gateway;
    use kwdb_scale_sim::contract::{LifecycleFixture, node_lifecycle};

    let world = World::started(3);
    let member = SimHost::numbered(1);
    let fresh = SimHost::numbered(4);
    let with_taken_address = SimHost { address: member.address.clone(), ..SimHost::numbered(5) };
    world.add_host(fresh.clone());
    world.add_host(with_taken_address.clone());

    // The suite panics unless a node starts on host 4 (`fresh`), and fails to start on host 5 (`broken`).
    node_lifecycle(&LifecycleFixture {
        lifecycle: &AgentLifecycle(AgentClient::simulated(&world)),
        facts: &world.facts(),
        clock: &world.clock(),
        join: vec![member.address.clone()],
        via: Gateway {
            node: NodeId(1),
            sql_address: member.address.clone(),
            address: member.address,
            host: Some(member.name),
        },
        fresh: (fresh.name, fresh.address),
        broken: Some(with_taken_address.name),
        control: None,
    })
    .await;
}

#[tokio::test]
async fn removed_node_is_safe_to_wipe() {
    let world = World::started(4);
    let lifecycle = Arc::new(AgentLifecycle(AgentClient::simulated(&world)));
    let builder =
        ClusterBuilder::simulated(&world).ports(move |ports| Ports { lifecycle: lifecycle.clone(), ..ports });
    let cluster = builder.build().await.unwrap();
    assert!(!cluster.safe_to_wipe(["n4"]).await.unwrap().is_yes(), "n4 is still a member");

    let plan = cluster.plan(Change::remove(["n4"])).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
    let answer = cluster.safe_to_wipe(["n4"]).await.unwrap();
    assert!(answer.is_yes(), "{answer}");
}
