//! Changes of a cluster that has several nodes in each zone.

use std::time::Duration;

use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Config, SimHost, TableSpec, World};
use kwdb_scale::{Change, Cluster};

use crate::large::PATIENCE;

const RANGES: u32 = 120;

/// Returns a settled cluster with a table. Each letter is the zone of a member, or of a spare host.
fn world(members: &str, spare: &str) -> World {
    let host = |(n, zone)| SimHost { locality: Some(format!("zone={zone}").into()), ..SimHost::numbered(n) };
    let mut hosts = (1..).zip(members.chars().chain(spare.chars())).map(host);
    let world = World::new(Config { store_capacity: 32 << 30, store_foreign: 0, ..Config::default() });
    world.start_all(&StartMode::MultiReplica, hosts.by_ref().take(members.len()).collect());
    hosts.for_each(|host| world.add_host(host));
    let table = TableSpec { bytes_per_range: 64 << 20, ..TableSpec::new("app", "kv", RANGES) };
    world.cluster().create_table(table).unwrap();
    world.advance(Duration::from_secs(3 * 3600));
    world
}

fn replicas(world: &World, host: &str) -> u64 {
    let node = world.node_on(host).unwrap();
    world.cluster().replica_count(node)
}

#[tokio::test]
async fn a_node_in_a_third_zone_gets_a_replica_of_every_range() {
    let world = world("aabb", "c");
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan_within(Change::add(["n5"]), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
    world.advance(Duration::from_secs(3 * 3600));
    let ranges = world.cluster().range_count() as u64;
    assert_eq!(replicas(&world, "n5"), ranges);
}
