//! Shows how KWDB loses replicas and quorums on its own, without any operation of this project.
//!
//! The figures in the comments were observed on a real V3.2.1.

use crate::model_support;

use std::collections::BTreeSet;

use kwdb_scale_core::rows::{RangeKind, RangeRow};
use kwdb_scale_core::topology::{NodeId, StoreId};
use kwdb_scale_sim::model::{Cluster, TableSpec};
use model_support::*;

fn store(c: &Cluster, node: u32) -> StoreId {
    stores(c, 1).iter().find(|s| s.node_id == NodeId(node)).unwrap().store_id
}

/// Returns the ranges with exactly this many voters.
fn with(c: &Cluster, voters: usize) -> Vec<RangeRow> {
    ranges(c, 1).into_iter().filter(|r| r.replicas.len() == voters).collect()
}

/// Counts the ranges in `five` that have fewer than three replicas outside the stores in `down`.
fn thin(c: &Cluster, five: &BTreeSet<u64>, down: &[StoreId]) -> usize {
    let live = |r: &RangeRow| r.replicas.iter().filter(|s| !down.contains(s)).count();
    ranges(c, 1).iter().filter(|r| five.contains(&r.range_id.0) && live(r) < 3).count()
}

fn five_nodes() -> (Cluster, BTreeSet<u64>) {
    let mut c = cluster(5);
    c.advance(seconds(600));
    let five: BTreeSet<u64> = with(&c, 5).iter().map(|r| r.range_id.0).collect();
    assert!(five.len() >= 39, "{}", five.len());
    (c, five)
}

/// Node 5 is marked by hand, and the remaining node 4 dies a second later. Observed: two minutes later, 46 to
/// 51 of 57 ranges had two live replicas and the dead one.
#[test]
fn kwdb_removes_live_replicas_if_a_member_dies_while_ranges_shrink() {
    let (mut c, five) = five_nodes();
    c.decommission(&address(1), &[NodeId(5)]).unwrap();
    c.advance(seconds(1));
    c.kill_node(&address(4));
    c.advance(seconds(119));
    let dead = store(&c, 4);
    let thin = thin(&c, &five, &[dead]);
    println!("{thin} of {} ranges have two live replicas", five.len());
    assert!(thin * 100 >= five.len() * 80, "{thin} of {}: KWDB does worse", five.len());
    assert!(ranges(&c, 1).iter().filter(|r| r.replicas.len() == 3).any(|r| r.replicas.contains(&dead)));
}

/// Observed: after a recommission ten seconds after the death, the ranges grew again at the scanner's pace.
#[test]
fn recommission_restores_the_removed_replicas() {
    let (mut c, five) = five_nodes();
    c.decommission(&address(1), &[NodeId(5)]).unwrap();
    c.advance(seconds(1));
    c.kill_node(&address(4));
    c.advance(seconds(10));
    c.recommission(&address(1), &[NodeId(5)]).unwrap();
    c.advance(seconds(300));
    let dead = store(&c, 4);
    assert_eq!(thin(&c, &five, &[dead]), 0);
    // A range that already dropped the dead replica stays at three: a fourth alone would not help, and no
    // store can take a fifth.
    assert!(with(&c, 3).iter().filter(|r| five.contains(&r.range_id.0)).all(|r| !r.replicas.contains(&dead)));
}

/// With two members down, KWDB still removes the live replica on the leaving node, and the range loses its
/// quorum.
#[test]
fn decommission_with_two_members_down_loses_the_quorum() {
    let (mut c, _) = five_nodes();
    c.decommission(&address(1), &[NodeId(5)]).unwrap();
    c.kill_node(&address(3));
    c.kill_node(&address(4));
    let lost = until(&mut c, 300, |c| c.gateway(&address(1)).is_err());
    assert!(lost.is_some(), "the ranges of the system kept their quorum");
}

/// A process that started after a node died has never heard of its stores, and counts their silence only from
/// its own start.
#[test]
fn nodes_restarted_after_a_death_remove_live_replicas_instead_of_dead_ones() {
    let (mut c, five) = five_nodes();
    c.kill_node(&address(4));
    c.advance(seconds(2400));
    let dead = store(&c, 4);
    let mut knowing = c.clone();
    for n in [1, 2, 3, 5] {
        c.kill_node(&address(n));
    }
    c.advance(seconds(1));
    for n in [1, 2, 3, 5] {
        c.start_node(start(n, &[1, 2, 3])).unwrap();
    }
    c.advance(seconds(60));
    for cluster in [&mut knowing, &mut c] {
        cluster.decommission(&address(1), &[NodeId(4)]).unwrap();
        cluster.advance(seconds(240));
    }
    assert_eq!(thin(&knowing, &five, &[dead]), 0, "the dead replica goes first where it is known for dead");
    assert!(thin(&c, &five, &[dead]) > five.len() / 2, "{} of {}", thin(&c, &five, &[dead]), five.len());
    c.advance(seconds(1800));
    assert_eq!(replicas(&c, 4), 0, "half an hour after their start they know");
}

/// Observed: while `kv.allocator.ts_store_dead_rebalance.enabled` is off, time-series replicas stay on a dead
/// node, even if it is marked. They do leave a marked node that is running or not yet considered dead.
#[test]
fn time_series_replicas_stay_on_a_dead_node_while_repair_is_disabled() {
    let mut c = cluster(4);
    c.set_setting("kv.allocator.ts_store_dead_rebalance.enabled", "false").unwrap();
    c.set_setting("server.time_until_store_dead", "75s").unwrap();
    c.create_table(TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("tsdb", "t", 12) }).unwrap();
    c.advance(seconds(600));
    let series = |c: &Cluster| {
        let own = store(c, 4);
        let on_it = |r: &&RangeRow| r.kind == RangeKind::TimeSeries && r.replicas.contains(&own);
        ranges(c, 1).iter().filter(on_it).count() as u64
    };
    assert!(series(&c) > 0);
    let mut alive = c.clone();
    alive.decommission(&address(1), &[NodeId(4)]).unwrap();
    assert!(until(&mut alive, 600, |c| replicas(c, 4) == 0).is_some());
    c.kill_node(&address(4));
    c.advance(seconds(120));
    c.decommission(&address(1), &[NodeId(4)]).unwrap();
    c.advance(seconds(1200));
    assert!(series(&c) > 0);
    assert_eq!(replicas(&c, 4), series(&c), "only those are left");
    c.set_setting("kv.allocator.ts_store_dead_rebalance.enabled", "true").unwrap();
    assert!(until(&mut c, 1200, |c| replicas(c, 4) == 0).is_some());
}
