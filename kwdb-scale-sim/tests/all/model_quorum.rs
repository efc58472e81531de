//! Shows how KWDB loses replicas and quorums on its own, without any operation of this project.
//!
//! The figures in the comments were observed on a real V3.2.1.

use crate::model_support;

use std::collections::BTreeSet;

use kwdb_scale_core::rows::{RangeKind, RangeRow};
use kwdb_scale_core::topology::{NodeId, StoreId};
use kwdb_scale_sim::model::{Cluster, TableSpec};
use model_support::*;

fn store_of(cluster: &Cluster, node: u32) -> StoreId {
    stores_via(cluster, 1).iter().find(|s| s.node_id == NodeId(node)).unwrap().store_id
}

fn ranges_with_voters(cluster: &Cluster, voters: usize) -> Vec<RangeRow> {
    ranges_via(cluster, 1).into_iter().filter(|r| r.replicas.len() == voters).collect()
}

fn count_below_three_live(cluster: &Cluster, with_five: &BTreeSet<u64>, down: &[StoreId]) -> usize {
    let live = |r: &RangeRow| r.replicas.iter().filter(|s| !down.contains(s)).count();
    ranges_via(cluster, 1).iter().filter(|r| with_five.contains(&r.range_id.0) && live(r) < 3).count()
}

fn time_series_replicas_on(cluster: &Cluster, node: u32) -> u64 {
    let own = store_of(cluster, node);
    let ranges = ranges_via(cluster, 1);
    ranges.iter().filter(|range| range.kind == RangeKind::TimeSeries && range.replicas.contains(&own)).count()
        as u64
}

/// Returns a cluster of five nodes, and the ids of its ranges that have five replicas.
fn five_nodes() -> (Cluster, BTreeSet<u64>) {
    let mut cluster = settled_cluster(5);
    cluster.advance(seconds(600));
    let with_five: BTreeSet<u64> = ranges_with_voters(&cluster, 5).iter().map(|r| r.range_id.0).collect();
    assert!(with_five.len() >= MIN_FIVE_REPLICA_RANGES, "{}", with_five.len());
    (cluster, with_five)
}

/// Node 5 is marked, and node 4 dies a second later. In a real cluster, 46 to 51 of 57 ranges had then shrunk
/// to two live replicas and the dead one within two minutes. The model must imitate this fault.
#[test]
fn kwdb_removes_live_replicas_if_a_member_dies_while_ranges_shrink() {
    let (mut cluster, five_replica_ranges) = five_nodes();

    // With only four unmarked nodes, ranges shrink from five replicas to three.
    cluster.decommission(&address(1), &[NodeId(5)]).unwrap();
    cluster.advance(seconds(1));
    cluster.kill_node(&address(4));
    cluster.advance(seconds(2 * 60 - 1));

    let dead = store_of(&cluster, 4);
    let weakened = count_below_three_live(&cluster, &five_replica_ranges, &[dead]);
    println!("{weakened} of {} ranges have two live replicas", five_replica_ranges.len());
    // The model must weaken at least 80 % of them, as KWDB did with 46 of 57.
    assert!(
        weakened * 100 >= five_replica_ranges.len() * 80,
        "only {weakened} of {} ranges are weakened",
        five_replica_ranges.len()
    );
    let shrunk = ranges_with_voters(&cluster, 3);
    assert!(shrunk.iter().any(|range| range.replicas.contains(&dead)), "some must keep the dead replica");
}

/// Marking node 5 makes ranges shrink from five replicas to three, and node 4 dies meanwhile. On a real
/// cluster, a recommission ten seconds later made them grow again.
#[test]
fn every_shrinking_range_has_three_live_replicas_after_a_recommission() {
    let (mut cluster, five_replica_ranges) = five_nodes();
    cluster.decommission(&address(1), &[NodeId(5)]).unwrap();
    cluster.advance(seconds(1));
    cluster.kill_node(&address(4));
    cluster.advance(seconds(10));

    cluster.recommission(&address(1), &[NodeId(5)]).unwrap();
    let time_to_grow = seconds(300);
    cluster.advance(time_to_grow);

    let dead = store_of(&cluster, 4);
    assert_eq!(count_below_three_live(&cluster, &five_replica_ranges, &[dead]), 0);

    // Some ranges stay at three replicas. None of those replicas may be on the dead store.
    for range in ranges_with_voters(&cluster, 3) {
        if five_replica_ranges.contains(&range.range_id.0) {
            assert!(!range.replicas.contains(&dead), "{range:?}");
        }
    }
}

/// With two members down, KWDB still removes the live replica on the leaving node, and the range loses its
/// quorum.
#[test]
fn decommission_with_two_members_down_loses_the_quorum() {
    let (mut cluster, _) = five_nodes();

    // System ranges have a replica on each of the five nodes. Without that of node 5, only two of four are
    // live.
    cluster.decommission(&address(1), &[NodeId(5)]).unwrap();
    cluster.kill_node(&address(3));
    cluster.kill_node(&address(4));

    // Node 1 stops answering queries once those ranges have no quorum.
    let seconds_until_lost =
        advance_until(&mut cluster, seconds(300), |cluster| cluster.gateway(&address(1)).is_err());
    assert!(seconds_until_lost.is_some(), "the system ranges must lose their quorum");
}

fn restart_together(cluster: &mut Cluster, nodes: &[u32]) {
    for &n in nodes {
        cluster.kill_node(&address(n));
    }
    cluster.advance(seconds(1));
    for &n in nodes {
        cluster.start_node(start_joining(n, &[1, 2, 3])).unwrap();
    }
    cluster.advance(seconds(60));
}

fn five_nodes_with_node_4_dead_for_40_minutes() -> (Cluster, BTreeSet<u64>) {
    let (mut cluster, five_replica_ranges) = five_nodes();
    cluster.kill_node(&address(4));
    cluster.advance(seconds(40 * 60));
    (cluster, five_replica_ranges)
}

/// KWDB calls a store dead after 30 minutes of silence.
#[test]
fn nodes_that_consider_a_store_dead_remove_its_replicas_first() {
    let (mut cluster, five_replica_ranges) = five_nodes_with_node_4_dead_for_40_minutes();
    let dead = store_of(&cluster, 4);

    // Marking node 4 leaves four members, so the ranges shrink from five replicas to three.
    cluster.decommission(&address(1), &[NodeId(4)]).unwrap();
    cluster.advance(seconds(240));

    assert_eq!(count_below_three_live(&cluster, &five_replica_ranges, &[dead]), 0);
}

/// KWDB calls a store dead after 30 minutes of silence, but a restarted node counts them from its own start.
/// Until then it does not know which replica is dead, so a range that shrinks may drop live ones.
#[test]
fn nodes_restarted_after_a_death_remove_live_replicas_instead_of_dead_ones() {
    let (mut cluster, five_replica_ranges) = five_nodes_with_node_4_dead_for_40_minutes();
    let dead = store_of(&cluster, 4);
    restart_together(&mut cluster, &[1, 2, 3, 5]);

    // Marking node 4 leaves four members, so the ranges shrink from five replicas to three.
    cluster.decommission(&address(1), &[NodeId(4)]).unwrap();
    cluster.advance(seconds(240));

    let weakened = count_below_three_live(&cluster, &five_replica_ranges, &[dead]);
    assert!(
        weakened > five_replica_ranges.len() / 2,
        "restarted nodes must weaken most ranges, not {weakened} of {}",
        five_replica_ranges.len()
    );
}

/// A restarted node calls a silent store dead 30 minutes after its own start.
#[test]
fn restarted_nodes_empty_a_dead_node_once_they_consider_it_dead_too() {
    let (mut cluster, _) = five_nodes_with_node_4_dead_for_40_minutes();
    restart_together(&mut cluster, &[1, 2, 3, 5]);

    cluster.decommission(&address(1), &[NodeId(4)]).unwrap();
    cluster.advance(seconds(34 * 60));

    assert_eq!(replicas_on(&cluster, 4), 0);
}

/// Returns four nodes with a time-series table, of which node 4 has some replicas.
fn four_nodes_with_time_series_repair_disabled() -> Cluster {
    let mut cluster = settled_cluster(4);
    cluster.set_setting("kv.allocator.ts_store_dead_rebalance.enabled", "false").unwrap();
    cluster.set_setting("server.time_until_store_dead", "75s").unwrap();
    cluster
        .create_table(TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("tsdb", "t", 12) })
        .unwrap();
    cluster.advance(seconds(600));
    assert!(time_series_replicas_on(&cluster, 4) > 0);
    cluster
}

/// As on real servers, `kv.allocator.ts_store_dead_rebalance.enabled` concerns only dead nodes.
#[test]
fn time_series_replicas_leave_a_running_node_while_repair_is_disabled() {
    let mut cluster = four_nodes_with_time_series_repair_disabled();

    cluster.decommission(&address(1), &[NodeId(4)]).unwrap();

    assert!(empties_within(&mut cluster, NodeId(4), seconds(600)));
}

/// As on real servers: while `kv.allocator.ts_store_dead_rebalance.enabled` is off, time-series replicas stay
/// on a dead node, even if it is marked.
#[test]
fn time_series_replicas_stay_on_a_dead_node_while_repair_is_disabled() {
    let mut cluster = four_nodes_with_time_series_repair_disabled();
    cluster.kill_node(&address(4));
    let time_to_count_as_dead = seconds(120);
    cluster.advance(time_to_count_as_dead);

    cluster.decommission(&address(1), &[NodeId(4)]).unwrap();
    cluster.advance(seconds(1200));
    assert!(time_series_replicas_on(&cluster, 4) > 0);
    assert_eq!(replicas_on(&cluster, 4), time_series_replicas_on(&cluster, 4), "only those are left");

    cluster.set_setting("kv.allocator.ts_store_dead_rebalance.enabled", "true").unwrap();
    assert!(empties_within(&mut cluster, NodeId(4), seconds(1200)));
}
