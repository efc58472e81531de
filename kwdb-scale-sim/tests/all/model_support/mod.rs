//! Helpers that build and query model clusters for tests.

#![allow(dead_code, reason = "each test file uses a part")]

use std::time::Duration;

use kwdb_scale_core::rows::{LivenessRow, NodeRow, Query, RangeRow, Rows, StoreRow};
use kwdb_scale_core::topology::{Address, NodeId, StartMode};
use kwdb_scale_sim::model::{Cluster, Config, NodeStart};

pub(crate) fn address(n: u32) -> Address {
    Address::new(format!("127.0.0.1:{}", 26256 + n))
}

pub(crate) fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Returns the start command of the n-th node, with these nodes in its `--join` list.
pub(crate) fn start_joining(n: u32, join: &[u32]) -> NodeStart {
    NodeStart::new(address(n), join.iter().map(|n| address(*n)).collect())
}

/// Starts a node and lets it join.
pub(crate) fn join_node(cluster: &mut Cluster, start: NodeStart) -> NodeId {
    let at = start.address.clone();
    cluster.start_node(start).unwrap();
    cluster.advance(seconds(3));
    cluster.process(&at).unwrap().node.unwrap()
}

/// A fully replicated cluster whose n-th node has the n-th address.
pub(crate) fn settled_cluster_with(config: Config, mode: StartMode, nodes: u32) -> Cluster {
    let mut cluster = Cluster::new(config);
    for n in 1..=nodes {
        cluster.start_node(NodeStart { mode: mode.clone(), ..start_joining(n, &[1, 2, 3]) }).unwrap();
        cluster.advance(seconds(3));
        if n == 1 {
            cluster.init(&address(1)).unwrap();
            cluster.advance(seconds(3));
        }
    }
    cluster.advance(seconds(120));
    cluster
}

pub(crate) fn settled_cluster(nodes: u32) -> Cluster {
    settled_cluster_with(Config::default(), StartMode::MultiReplica, nodes)
}

pub(crate) fn replicas_on(cluster: &Cluster, node: u32) -> u64 {
    cluster.replica_count(NodeId(node))
}

/// Advances time until `done` holds. Returns the seconds that passed, or `None` after `limit`.
pub(crate) fn advance_until(
    cluster: &mut Cluster,
    limit: Duration,
    done: impl Fn(&Cluster) -> bool,
) -> Option<u64> {
    for elapsed in 0..=limit.as_secs() {
        if elapsed > 0 {
            cluster.advance(seconds(1));
        }
        if done(cluster) {
            return Some(elapsed);
        }
    }
    None
}

/// Advances time until the node has no replicas. Returns `false` if it still has some after `limit`.
pub(crate) fn empties_within(cluster: &mut Cluster, node: NodeId, limit: Duration) -> bool {
    advance_until(cluster, limit, |cluster| cluster.replica_count(node) == 0).is_some()
}

/// Returns the ranges as node `via` reports them.
pub(crate) fn ranges_via(cluster: &Cluster, via: u32) -> Vec<RangeRow> {
    let Rows::Ranges(rows) = cluster.rows(&address(via), &Query::Ranges).unwrap().rows else { panic!() };
    rows
}

pub(crate) fn nodes_via(cluster: &Cluster, via: u32) -> Vec<NodeRow> {
    let Rows::Nodes(rows) = cluster.rows(&address(via), &Query::Nodes).unwrap().rows else { panic!() };
    rows
}

pub(crate) fn liveness_via(cluster: &Cluster, via: u32) -> Vec<LivenessRow> {
    let Rows::Liveness(rows) = cluster.rows(&address(via), &Query::Liveness).unwrap().rows else { panic!() };
    rows
}

pub(crate) fn stores_via(cluster: &Cluster, via: u32) -> Vec<StoreRow> {
    let Rows::Stores(rows) = cluster.rows(&address(via), &Query::Stores).unwrap().rows else { panic!() };
    rows
}
