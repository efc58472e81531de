//! Compares the pace of small clusters with observations of real ones. `measured` covers larger clusters.

use std::time::Duration;

use kwdb_scale_core::topology::{Address, NodeId};
use kwdb_scale_sim::model::{Cluster, Config, NodeStart};

use crate::model_support::{SYSTEM_RANGES, address, table_with_ranges};

fn settled_cluster(nodes: u32) -> Cluster {
    let mut cluster = Cluster::new(Config::default());
    let seeds: Vec<Address> = (1..=nodes).map(address).collect();
    for n in 1..=nodes {
        cluster.start_node(NodeStart::new(address(n), seeds.clone())).unwrap();
        cluster.advance(Duration::from_millis(1));
    }
    cluster.advance(Duration::from_secs(2));
    cluster.init(&address(1)).unwrap();
    cluster.advance(Duration::from_secs(120));
    cluster
}

fn replicas_on(cluster: &Cluster, node: u32) -> u64 {
    cluster.decommission_status(&address(1), &[NodeId(node)]).unwrap()[0].replicas
}

/// Advances time until `done` holds. Returns the seconds that passed, or `None` after `limit`.
fn seconds_until(cluster: &mut Cluster, limit: u64, done: impl Fn(&Cluster) -> bool) -> Option<u64> {
    (1..=limit).find(|_| {
        cluster.advance(Duration::from_secs(1));
        done(cluster)
    })
}

/// A fourth node that joined a real cluster of 78 ranges had 40 replicas after 48 s, and 49 after 60 s. The
/// model must reach 45 in a similar time.
#[test]
fn fourth_node_gets_its_replicas_in_about_a_minute() {
    let mut cluster = settled_cluster(3);
    cluster.create_table(table_with_ranges(78 - SYSTEM_RANGES)).unwrap();
    cluster.advance(Duration::from_secs(12));

    cluster.start_node(NodeStart::new(address(4), vec![address(1)])).unwrap();
    let startup_seconds = 3;
    cluster.advance(Duration::from_secs(startup_seconds));
    let limit_seconds = 300;
    let waited = seconds_until(&mut cluster, limit_seconds, |cluster| replicas_on(cluster, 4) >= 45).unwrap();

    let took = startup_seconds + waited;
    assert!((20..=120).contains(&took), "{took} s is far from the real 48 to 60 s");
}

/// A real node with 40 to 55 small replicas became empty in 60 to 140 s. The model is random, so its bounds
/// are wider.
#[test]
fn decommission_of_a_small_node_takes_one_or_two_minutes() {
    let mut cluster = settled_cluster(4);
    cluster.create_table(table_with_ranges(21)).unwrap();
    cluster.advance(Duration::from_secs(300));
    let held = replicas_on(&cluster, 4);
    assert!((40..=65).contains(&held), "the node must be about as full as the real one: {held} replicas");

    cluster.decommission(&address(1), &[NodeId(4)]).unwrap();
    let limit_seconds = 600;
    let took = seconds_until(&mut cluster, limit_seconds, |cluster| replicas_on(cluster, 4) == 0).unwrap();
    assert!((40..=200).contains(&took), "{took} s is far from the real 60 to 140 s");
}
