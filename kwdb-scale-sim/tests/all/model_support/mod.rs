//! Helpers that build and query model clusters for tests.

#![allow(dead_code, reason = "each test file uses a part")]

use std::time::Duration;

use kwdb_scale_core::rows::{LivenessRow, NodeRow, Query, RangeRow, Rows, StoreRow};
use kwdb_scale_core::topology::{Address, NodeId, StartMode};
use kwdb_scale_sim::model::{Cluster, Config, NodeStart, TableSpec, ZoneTarget};

/// The number of ranges in a settled cluster without tables.
pub(crate) const SYSTEM_RANGES: u32 = 57;
/// At least this many of the system ranges have five replicas in a settled cluster of five nodes.
pub(crate) const MIN_FIVE_REPLICA_RANGES: usize = 39;

pub(crate) fn address(n: u32) -> Address {
    Address::new(format!("127.0.0.1:{}", 26256 + n))
}

pub(crate) fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

pub(crate) fn start_joining(n: u32, join: &[u32]) -> NodeStart {
    NodeStart::new(address(n), join.iter().map(|n| address(*n)).collect())
}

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

pub(crate) fn table_with_ranges(ranges: u32) -> TableSpec {
    TableSpec::new("app", "kv", ranges)
}

#[track_caller]
pub(crate) fn set_replication_factor(cluster: &mut Cluster, target: ZoneTarget, replicas: u32) {
    let no_constraints = None;
    cluster.configure_zone(target, Some(replicas), no_constraints).unwrap();
}

/// Suspends a process, like SIGSTOP. Returns `false` if none runs at the address.
pub(crate) fn freeze(cluster: &mut Cluster, address: &Address) -> bool {
    cluster.freeze_node(address, true)
}

pub(crate) fn thaw(cluster: &mut Cluster, address: &Address) {
    cluster.freeze_node(address, false);
}

/// Makes each copy of a time-series range to these nodes fail, as with a full disk.
pub(crate) fn fail_time_series_copies_to(cluster: &mut Cluster, nodes: &[u32]) {
    for node in nodes {
        cluster.refuse_series(NodeId(*node), true);
    }
}

pub(crate) fn allow_time_series_copies_to(cluster: &mut Cluster, nodes: &[u32]) {
    for node in nodes {
        cluster.refuse_series(NodeId(*node), false);
    }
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

pub(crate) fn empties_within(cluster: &mut Cluster, node: NodeId, limit: Duration) -> bool {
    advance_until(cluster, limit, |cluster| cluster.replica_count(node) == 0).is_some()
}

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
