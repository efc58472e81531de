//! Surprising behaviours of a real KWDB that the model reproduces.

use crate::model_support;

use std::collections::BTreeSet;

use kwdb_scale_core::rows::{LivenessRow, NodeRow, RangeKind, RangeRow};
use kwdb_scale_core::topology::{Locality, NodeId, StartMode, StoreId};
use kwdb_scale_sim::model::{
    Cluster, Config, Health, NodeStart, Phase, QueryError, RpcError, Security, StartError, TableSpec,
    ZoneTarget,
};
use model_support::*;

use crate::property::sweep;

fn store_ids_of(cluster: &Cluster, node: u32) -> BTreeSet<StoreId> {
    stores_via(cluster, 1)
        .iter()
        .filter(|store| store.node_id.0 == node)
        .map(|store| store.store_id)
        .collect()
}

fn has_replica_on(range: &RangeRow, stores: &BTreeSet<StoreId>) -> bool {
    range.replicas.iter().any(|store| stores.contains(store))
}

fn table_replicas_on(cluster: &Cluster, table: &str, NodeId(node): NodeId) -> usize {
    let stores = store_ids_of(cluster, node);
    ranges_via(cluster, 1)
        .iter()
        .filter(|range| range.table.as_deref() == Some(table) && has_replica_on(range, &stores))
        .count()
}

fn reports_full_replication(cluster: &Cluster) -> bool {
    stores_via(cluster, 1).iter().all(|store| store.ranges_underreplicated == Some(0))
}

fn liveness_of(cluster: &Cluster, node: u32) -> LivenessRow {
    liveness_via(cluster, 1).into_iter().find(|row| row.node_id.0 == node).unwrap()
}

fn gossip_of(cluster: &Cluster, node: u32) -> Option<NodeRow> {
    nodes_via(cluster, 1).into_iter().find(|row| row.node_id.0 == node)
}

fn liveness_probe(cluster: &Cluster, node: u32) -> Option<Health> {
    cluster.health(&address(node), false)
}

fn readiness_probe(cluster: &Cluster, node: u32) -> Option<Health> {
    cluster.health(&address(node), true)
}

fn cluster_with_node_4_removed() -> Cluster {
    let mut cluster = settled_cluster(4);
    cluster.decommission(&address(1), &[NodeId(4)]).unwrap();
    assert!(empties_within(&mut cluster, NodeId(4), seconds(600)));
    cluster.stop_node(&address(4));
    cluster.advance(seconds(60));
    cluster
}

fn restart_and_wait(cluster: &mut Cluster, node: u32) {
    cluster.start_node(start_joining(node, &[1, 2, 3])).unwrap();
    cluster.advance(seconds(30));
}

/// Each range has a replica on all three nodes, so those of node 3 have nowhere to go.
#[test]
fn decommission_on_three_nodes_hangs_silently_until_a_fourth_joins() {
    let mut cluster = settled_cluster(3);

    cluster.decommission(&address(1), &[NodeId(3)]).unwrap();
    let held = replicas_on(&cluster, 3);
    cluster.advance(seconds(3600));

    assert_eq!(replicas_on(&cluster, 3), held);
    assert!(reports_full_replication(&cluster), "the gauges give no sign of the hang");
    // KWDB's purgatory holds the ranges for which it finds no target.
    let stuck: u64 = stores_via(&cluster, 1).iter().filter_map(|s| s.replicate_purgatory).sum();
    assert_eq!(stuck, cluster.range_count() as u64, "each range waits on its leaseholder");

    join_node(&mut cluster, start_joining(4, &[1]));
    assert!(empties_within(&mut cluster, NodeId(3), seconds(120)), "{} left", replicas_on(&cluster, 3));
}

/// KWDB moves a lease not only if its store has too many, but also if another store, like the new one here,
/// has too few.
#[test]
fn after_a_join_every_lease_count_is_within_five_of_the_mean() {
    let old_nodes = 6;
    for seed in sweep(0..5) {
        let mut cluster =
            settled_cluster_with(Config { seed, ..Config::default() }, StartMode::MultiReplica, old_nodes);
        cluster.create_table(table_with_ranges(60)).unwrap();
        cluster.advance(seconds(600));

        join_node(&mut cluster, start_joining(old_nodes + 1, &[1]));
        cluster.advance(seconds(600));

        let leases: Vec<u64> = stores_via(&cluster, 1).iter().map(|s| s.lease_count.unwrap()).collect();
        let mean = leases.iter().sum::<u64>().div_ceil(u64::from(old_nodes) + 1);
        assert!(leases.iter().all(|count| count.abs_diff(mean) <= 5), "seed {seed}: {leases:?}");
    }
}

#[test]
fn recommissioned_node_keeps_its_replicas() {
    let mut cluster = settled_cluster(4);
    cluster.decommission(&address(1), &[NodeId(4)]).unwrap();
    cluster.advance(seconds(5));

    cluster.recommission(&address(2), &[NodeId(4)]).unwrap();
    let left = replicas_on(&cluster, 4);
    assert!(left > 0, "the recommission must come before the node is empty");
    cluster.advance(seconds(300));
    assert!(replicas_on(&cluster, 4) >= left);
}

/// Left alone, KWDB moves replicas off a node only when it has been dead for 30 minutes.
#[test]
fn marked_dead_node_is_emptied_before_30_minutes_have_passed() {
    let mut cluster = settled_cluster(4);
    cluster.kill_node(&address(4));
    let seconds_dead = 25 * 60;
    cluster.advance(seconds(seconds_dead));
    assert!(replicas_on(&cluster, 4) > 0);

    cluster.decommission(&address(1), &[NodeId(4)]).unwrap();
    assert!(empties_within(&mut cluster, NodeId(4), seconds(300)));
}

#[test]
fn unmarked_dead_node_is_emptied_after_30_minutes() {
    let mut cluster = settled_cluster(4);
    cluster.kill_node(&address(4));
    let seconds_dead = 25 * 60;
    cluster.advance(seconds(seconds_dead));
    assert!(replicas_on(&cluster, 4) > 0);

    let waited = advance_until(&mut cluster, seconds(1200), |cluster| replicas_on(cluster, 4) == 0).unwrap();
    let minutes_since_death = (seconds_dead + waited) / 60;
    assert!(
        (30..40).contains(&minutes_since_death),
        "it must be empty soon after 30 minutes, not {minutes_since_death}"
    );
}

/// By default, KWDB waits 30 minutes before it moves replicas off a dead node.
#[test]
fn setting_shortens_the_wait_until_a_dead_node_is_emptied() {
    let mut cluster = settled_cluster(4);
    cluster.set_setting("server.time_until_store_dead", "75s").unwrap();
    cluster.kill_node(&address(4));
    assert!(empties_within(&mut cluster, NodeId(4), seconds(400)));
}

/// System ranges want five replicas, but KWDB gives them only three on fewer than five nodes.
#[test]
fn five_replicas_shrink_to_three_when_the_fifth_node_leaves() {
    let mut cluster = settled_cluster(5);
    cluster.advance(seconds(300));
    let ranges_with_five = ranges_via(&cluster, 1).iter().filter(|range| range.replicas.len() == 5).count();
    assert!(ranges_with_five >= MIN_FIVE_REPLICA_RANGES, "system ranges want five: {ranges_with_five}");

    cluster.decommission(&address(1), &[NodeId(5)]).unwrap();
    assert!(empties_within(&mut cluster, NodeId(5), seconds(600)));
    cluster.advance(seconds(300));

    assert!(ranges_via(&cluster, 1).iter().all(|r| r.replicas.len() == 3));
    assert_eq!(cluster.under_replicated(), 0);
}

/// KWDB accepts such a constraint only on a partition.
#[test]
fn constraint_on_a_whole_table_is_rejected() {
    let mut cluster = settled_cluster(4);
    let table_ranges = 3;
    let spec = TableSpec { partitions: vec!["a".to_owned()], ..TableSpec::new("app", "pt", table_ranges) };
    cluster.create_table(spec).unwrap();
    let table = ZoneTarget::Table { database: "app".to_owned(), table: "pt".to_owned() };
    let not_on_node_3 = Some("[-region=NODE3]");
    let same_replica_count = None;

    let refused = cluster.configure_zone(table, same_replica_count, not_on_node_3).unwrap_err();

    let feature_not_supported = "0A000";
    assert_eq!(refused.code, feature_not_supported);
}

#[test]
fn constraint_that_excludes_the_only_target_blocks_decommission_until_discarded() {
    let mut cluster = settled_cluster(4);
    let table_ranges = 3;
    let spec = TableSpec { partitions: vec!["a".to_owned()], ..TableSpec::new("app", "pt", table_ranges) };
    cluster.create_table(spec).unwrap();
    let partition = ZoneTarget::Partition {
        database: "app".to_owned(),
        table: "pt".to_owned(),
        partition: "a".to_owned(),
    };

    // By default, node 3 has the locality `region=NODE3`.
    let not_on_node_3 = Some("[-region=NODE3]");
    let same_replica_count = None;
    cluster.configure_zone(partition.clone(), same_replica_count, not_on_node_3).unwrap();

    // Replicas leave node 3, so that 1, 2 and 4 have one each.
    cluster.advance(seconds(300));
    assert_eq!(table_replicas_on(&cluster, "pt", NodeId(3)), 0);
    assert_eq!(table_replicas_on(&cluster, "pt", NodeId(4)), table_ranges as usize);

    // Only node 3 could take these three replicas, and the constraint forbids that.
    cluster.decommission(&address(1), &[NodeId(4)]).unwrap();
    cluster.advance(seconds(1200));
    assert_eq!(table_replicas_on(&cluster, "pt", NodeId(4)), table_ranges as usize);
    assert_eq!(replicas_on(&cluster, 4), u64::from(table_ranges), "all other replicas have left");
    assert!(reports_full_replication(&cluster), "the gauges give no sign of the hang");

    assert!(cluster.discard_zone(&partition));
    assert!(empties_within(&mut cluster, NodeId(4), seconds(30)));
}

fn three_single_replica_nodes() -> Cluster {
    settled_cluster_with(Config::default(), StartMode::SingleReplica, 3)
}

#[test]
fn single_replica_cluster_keeps_its_system_ranges_on_node_1() {
    let cluster = three_single_replica_nodes();
    assert_eq!((replicas_on(&cluster, 2), replicas_on(&cluster, 3)), (0, 0));
}

#[test]
fn single_replica_cluster_spreads_a_new_time_series_table() {
    let mut cluster = three_single_replica_nodes();

    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("tsdb", "t", 6) };
    cluster.create_table(table).unwrap();

    assert_eq!(
        (replicas_on(&cluster, 2), replicas_on(&cluster, 3)),
        (2, 2),
        "the six new ranges are spread over the three nodes"
    );
}

#[test]
fn single_replica_cluster_rejects_decommission_and_recommission() {
    let mut cluster = three_single_replica_nodes();

    assert_eq!(cluster.decommission(&address(1), &[NodeId(3)]), Err(RpcError::SingleReplica));
    // The mode is checked first, so the unknown id makes no difference.
    assert_eq!(cluster.recommission(&address(1), &[NodeId(99)]), Err(RpcError::SingleReplica));
}

#[test]
fn single_replica_cluster_moves_nothing_to_a_new_node() {
    let mut cluster = three_single_replica_nodes();
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("tsdb", "t", 6) };
    cluster.create_table(table).unwrap();

    let mode = StartMode::SingleReplica;
    join_node(&mut cluster, NodeStart { mode, ..start_joining(4, &[1]) });
    cluster.advance(seconds(600));

    assert_eq!(replicas_on(&cluster, 4), 0);
}

#[test]
fn single_replica_cluster_keeps_the_default_time_until_a_store_is_dead() {
    let cluster = three_single_replica_nodes();
    assert_eq!(cluster.setting("server.time_until_store_dead"), Some("30m0s"));
}

fn four_nodes_with_two_stores_on_node_4() -> Cluster {
    let mut cluster = settled_cluster(3);
    let directories = vec!["a".to_owned(), "b".to_owned()];
    join_node(&mut cluster, NodeStart { stores: directories, ..start_joining(4, &[1]) });
    cluster.create_table(table_with_ranges(40)).unwrap();
    cluster.advance(seconds(900));
    cluster
}

#[test]
fn two_stores_of_a_node_never_hold_the_same_range() {
    let cluster = four_nodes_with_two_stores_on_node_4();

    let stores_of_4: Vec<_> =
        stores_via(&cluster, 1).into_iter().filter(|s| s.node_id == NodeId(4)).collect();
    assert_eq!(stores_of_4.len(), 2);
    // Each store holds replicas, or the check below would prove nothing.
    assert!(stores_of_4.iter().all(|s| s.range_count.unwrap() > 5), "{stores_of_4:?}");
    for range in ranges_via(&cluster, 1) {
        let holders = stores_of_4.iter().filter(|store| range.replicas.contains(&store.store_id));
        assert!(holders.count() < 2, "{range:?}");
    }
}

#[test]
fn decommission_empties_both_stores_of_a_node() {
    let mut cluster = four_nodes_with_two_stores_on_node_4();

    cluster.decommission(&address(1), &[NodeId(4)]).unwrap();
    assert!(empties_within(&mut cluster, NodeId(4), seconds(900)));
}

#[test]
fn wrong_start_mode_fails_first_but_joins_on_the_second_attempt() {
    // The cluster is multi-replica.
    let mut cluster = settled_cluster(3);
    let in_wrong_mode = || NodeStart { mode: StartMode::SingleReplica, ..start_joining(4, &[1]) };
    cluster.start_node(in_wrong_mode()).unwrap();
    cluster.advance(seconds(3));
    let Phase::Exited { code, message } = cluster.process(&address(4)).unwrap().phase else { panic!() };
    assert_eq!(code, 1);
    assert_eq!(
        message,
        "ERROR: Check start mode failed! Node start mode is start-single-replica, should be start\n"
    );
    // The failed attempt has left its mode in the store.
    assert!(cluster.store_files(&in_wrong_mode().stores[0]).contains(&"kwbase.start_mode"));

    // KWDB does not compare the mode with the cluster's on a second attempt in the same directory.
    assert_eq!(join_node(&mut cluster, in_wrong_mode()), NodeId(4));
}

#[test]
fn member_that_restarts_in_another_mode_is_refused_at_once() {
    // The cluster is multi-replica.
    let mut cluster = settled_cluster(3);
    cluster.kill_node(&address(3));

    let refused = cluster.start_node(NodeStart { mode: StartMode::SingleReplica, ..start_joining(3, &[1]) });
    assert!(matches!(refused, Err(StartError::StartMode { .. })), "{refused:?}");
}

/// A liveness record has a counter, the epoch, which starts at 1 and rises when its node restarts. After all
/// nodes have died, the first to restart finds no quorum, but it must reach epoch 2 like the others.
#[test]
fn a_restart_begins_a_new_liveness_epoch_even_before_there_is_a_quorum() {
    let mut cluster = settled_cluster(4);
    for n in 1..=4 {
        cluster.kill_node(&address(n));
    }
    cluster.advance(seconds(5));

    for n in 1..=4 {
        cluster.start_node(start_joining(n, &[1, 2, 3])).unwrap();
    }
    cluster.advance(seconds(30));

    let epochs: Vec<i64> = liveness_via(&cluster, 1).iter().map(|l| l.epoch.unwrap()).collect();
    assert_eq!(epochs, [2, 2, 2, 2]);
}

fn an_hour_after_node_4_tried_to_join_an_unreachable_address() -> Cluster {
    let mut cluster = settled_cluster(3);

    // No node runs at the ninth address.
    cluster.start_node(start_joining(4, &[9])).unwrap();
    cluster.advance(seconds(3600));
    cluster
}

#[test]
fn node_with_unreachable_join_addresses_waits_forever() {
    let cluster = an_hour_after_node_4_tried_to_join_an_unreachable_address();

    assert_eq!(cluster.process(&address(4)).unwrap().phase, Phase::Waiting);
    assert_eq!(nodes_via(&cluster, 1).len(), 3, "the members never hear of it");
}

#[test]
fn node_that_waits_to_join_is_alive_but_serves_no_requests() {
    let cluster = an_hour_after_node_4_tried_to_join_an_unreachable_address();

    assert_eq!(cluster.gateway(&address(4)), Err(QueryError::Hang));
    assert_eq!(liveness_probe(&cluster, 4), Some(Health::Ok));
    assert!(matches!(readiness_probe(&cluster, 4), Some(Health::NotReady(_))));
    let all_nodes = [];
    assert_eq!(cluster.decommission_status(&address(4), &all_nodes), Err(RpcError::WaitingForInit));
}

#[test]
fn node_with_wrong_or_no_certificates_never_joins() {
    let lab = Config { security: Security::Ca("lab".to_owned()), ..Config::default() };
    let mut cluster = Cluster::new(lab);
    let secure =
        |n: u32, ca: &str| NodeStart { security: Security::Ca(ca.to_owned()), ..start_joining(n, &[1]) };
    cluster.start_node(secure(1, "lab")).unwrap();
    cluster.advance(seconds(2));
    cluster.init(&address(1)).unwrap();

    // Node 2 has certificates of another CA, and node 3 has none.
    cluster.start_node(secure(2, "other")).unwrap();
    cluster.start_node(start_joining(3, &[1])).unwrap();
    cluster.advance(seconds(600));

    for n in [2, 3] {
        assert_eq!(cluster.process(&address(n)).unwrap().phase, Phase::Waiting);
    }
}

#[test]
fn removed_node_keeps_its_status_row_and_an_expired_liveness_record() {
    let cluster = cluster_with_node_4_removed();

    let stopped = liveness_of(&cluster, 4);
    assert!(stopped.expiration.unwrap() < cluster.now());
    assert_eq!(stopped.draining, Some(true));
    // Its last status row is never deleted.
    assert!(stores_via(&cluster, 1).iter().any(|s| s.node_id == NodeId(4)));
}

#[test]
fn removed_node_returns_with_its_id_and_mark_on_its_old_store() {
    let mut cluster = cluster_with_node_4_removed();

    assert_eq!(join_node(&mut cluster, start_joining(4, &[1])), NodeId(4));
    let restarted = liveness_of(&cluster, 4);
    assert_eq!(restarted.decommissioning, Some(true));
    assert_eq!(restarted.draining, Some(false));
    assert!(restarted.epoch.unwrap() > 1, "a restart raises the epoch, which begins at 1");

    cluster.advance(seconds(600));
    assert_eq!(replicas_on(&cluster, 4), 0, "it gets nothing until it is recommissioned");
}

#[test]
fn fresh_store_at_the_address_of_a_removed_node_gets_a_new_id() {
    let mut cluster = cluster_with_node_4_removed();
    // The removed node 4 is restarted and then killed, so it still counts as live when the fresh store joins.
    join_node(&mut cluster, start_joining(4, &[1]));
    cluster.advance(seconds(600));
    cluster.kill_node(&address(4));
    let fresh = NodeStart { stores: vec!["fresh".to_owned()], ..start_joining(4, &[1]) };

    assert_eq!(join_node(&mut cluster, fresh), NodeId(5));
    let rows_at_address = nodes_via(&cluster, 1).iter().filter(|n| n.address == Some(address(4))).count();
    assert_eq!(rows_at_address, 2, "gossip lists both node 4 and node 5 there");
}

/// Kills node 4 of four, and returns the seconds until `condition` holds.
fn seconds_from_death_of_node_4_until(condition: impl Fn(&Cluster) -> bool) -> u64 {
    let mut cluster = settled_cluster(4);
    cluster.kill_node(&address(4));
    advance_until(&mut cluster, seconds(200), condition).unwrap()
}

#[test]
fn gossip_stops_calling_a_dead_node_live_after_about_four_seconds() {
    let not_live_at =
        seconds_from_death_of_node_4_until(|cluster| gossip_of(cluster, 4).unwrap().is_live == Some(false));

    // Gossip calls a node live for 4 s after its last refresh.
    assert!((3..=5).contains(&not_live_at), "{not_live_at}");
}

#[test]
fn liveness_record_of_a_dead_node_expires_within_about_15_seconds() {
    let expired_at = seconds_from_death_of_node_4_until(|cluster| {
        liveness_of(cluster, 4).expiration.unwrap() <= cluster.now()
    });

    // The record lasts 15 s after a heartbeat, and there is one every 7.5 s.
    assert!((7..=16).contains(&expired_at), "{expired_at}");
}

#[test]
fn gossip_forgets_the_range_count_of_a_dead_node_after_one_or_two_minutes() {
    let no_ranges_at =
        seconds_from_death_of_node_4_until(|cluster| gossip_of(cluster, 4).unwrap().ranges == Some(0));

    // A store's counts last 120 s, and it gossips them at least once a minute.
    assert!((50..=121).contains(&no_ranges_at), "{no_ranges_at}");
}

#[test]
fn gossip_forgets_the_address_of_a_dead_node_after_two_hours() {
    let mut cluster = settled_cluster(4);
    cluster.kill_node(&address(4));

    cluster.advance(seconds(2 * 3600 + 100));

    assert_eq!(gossip_of(&cluster, 4), None, "the address is forgotten");
    assert_eq!(liveness_via(&cluster, 1).len(), 4, "the liveness record is kept");
}

#[test]
fn rolling_restart_keeps_a_removed_node_in_gossip() {
    let mut cluster = cluster_with_node_4_removed();

    for n in 1..=3 {
        cluster.kill_node(&address(n));
        restart_and_wait(&mut cluster, n);
        assert!(gossip_of(&cluster, 4).is_some(), "the running members tell the restarted one");
    }
}

/// Seen on V3.2.1: after all others restarted, `gossip_nodes` lacks the removed node and `kv_node_status`
/// keeps it.
#[test]
fn full_restart_drops_a_removed_node_from_gossip_but_keeps_its_status() {
    let mut cluster = cluster_with_node_4_removed();

    for n in 1..=3 {
        cluster.kill_node(&address(n));
    }
    cluster.advance(seconds(5));
    for n in 1..=3 {
        restart_and_wait(&mut cluster, n);
    }

    assert_eq!(gossip_of(&cluster, 4), None);
    let row = stores_via(&cluster, 1).into_iter().find(|s| s.node_id == NodeId(4)).unwrap();
    assert_eq!(row.node_address, Some(address(4)));
}

/// Returns three nodes, of which two have been dead for a minute, so that there is no quorum.
fn three_nodes_with_2_and_3_dead() -> Cluster {
    let mut cluster = settled_cluster(3);
    cluster.kill_node(&address(2));
    cluster.kill_node(&address(3));
    cluster.advance(seconds(60));
    cluster
}

#[test]
fn without_a_quorum_requests_to_a_running_node_hang() {
    let mut cluster = three_nodes_with_2_and_3_dead();

    assert_eq!(cluster.gateway(&address(1)), Err(QueryError::Hang));
    assert_eq!(cluster.decommission(&address(1), &[NodeId(3)]), Err(RpcError::Hang));
    // A dead node, in contrast, fails at once.
    assert_eq!(cluster.gateway(&address(2)), Err(QueryError::Unreachable));
}

#[test]
fn graceful_stop_hangs_until_the_quorum_is_restored() {
    let mut cluster = three_nodes_with_2_and_3_dead();

    cluster.stop_node(&address(1));
    cluster.advance(seconds(600));
    assert!(cluster.listening(&address(1)), "a graceful stop hangs");

    // Node 2 restores the quorum, so the pending stop of node 1 ends.
    cluster.start_node(start_joining(2, &[1])).unwrap();
    assert!(advance_until(&mut cluster, seconds(60), |cluster| !cluster.listening(&address(1))).is_some());
}

#[test]
fn second_drain_has_nothing_left_to_do() {
    let mut cluster = settled_cluster(4);

    // A drain returns the amount of work that it did.
    assert!(cluster.drain(&address(4)).unwrap() > 0);
    assert_eq!(cluster.drain(&address(4)), Ok(0));
}

#[test]
fn drained_node_refuses_clients() {
    let mut cluster = settled_cluster(4);

    cluster.drain(&address(4)).unwrap();

    assert_eq!(cluster.gateway(&address(4)), Err(QueryError::NotAccepting));
    assert_eq!(readiness_probe(&cluster, 4), Some(Health::NotReady("node is shutting down")));
}

#[test]
fn drained_node_stays_live_without_leases_until_it_is_shut_down() {
    let mut cluster = settled_cluster(4);

    cluster.drain(&address(4)).unwrap();
    cluster.advance(seconds(300));
    let row = liveness_of(&cluster, 4);
    assert_eq!(row.draining, Some(true));
    assert!(row.expiration.unwrap() > cluster.now(), "the node stays live");
    let store_of_4 = stores_via(&cluster, 1).into_iter().find(|s| s.node_id.0 == 4).unwrap();
    assert_eq!(store_of_4.lease_count, Some(0));

    cluster.shutdown(&address(4)).unwrap();
    cluster.advance(seconds(1));
    assert!(!cluster.listening(&address(4)));
}

#[test]
fn frozen_node_hangs_and_loses_liveness_until_thawed() {
    let mut cluster = settled_cluster(4);

    freeze(&mut cluster, &address(4));
    assert_eq!(cluster.gateway(&address(4)), Err(QueryError::Hang));
    let time_to_lose_liveness = seconds(30);
    cluster.advance(time_to_lose_liveness);
    assert!(liveness_of(&cluster, 4).expiration.unwrap() < cluster.now());

    thaw(&mut cluster, &address(4));
    let time_to_become_live = seconds(5);
    cluster.advance(time_to_become_live);
    assert_eq!(cluster.gateway(&address(4)), Ok(NodeId(4)));
    assert!(liveness_of(&cluster, 4).expiration.unwrap() > cluster.now());
}

#[test]
fn decommission_fails_at_an_unknown_id_but_marks_earlier_ids() {
    let mut cluster = settled_cluster(4);
    let unknown = NodeId(99);

    let error = cluster.decommission(&address(1), &[NodeId(4), unknown, NodeId(3)]).unwrap_err();
    assert_eq!(error, RpcError::UnknownNode { id: unknown, mark: true });
    cluster.advance(seconds(1));
    // The rows are those of nodes 1 to 4. Node 4 came before the unknown id in the request, and node 3 after
    // it.
    let marked: Vec<bool> = liveness_via(&cluster, 1).iter().map(|l| l.decommissioning.unwrap()).collect();
    assert_eq!(marked, [false, false, false, true]);
}

#[test]
fn decommission_fails_while_a_node_is_upgrading() {
    let mut cluster = settled_cluster(4);
    cluster.set_upgrading(NodeId(2), true);
    assert_eq!(cluster.decommission(&address(1), &[NodeId(3)]), Err(RpcError::Upgrading));
}

#[test]
fn replicas_spread_over_localities() {
    let mut cluster = settled_cluster(3);
    // Nodes 1 to 3 each have a locality of their own, whereas nodes 4 and 5 share one.
    for n in [4, 5] {
        let locality = Some(Locality::from("zone=a".to_owned()));
        join_node(&mut cluster, NodeStart { locality, ..start_joining(n, &[1]) });
    }

    cluster.create_table(table_with_ranges(20)).unwrap();
    cluster.advance(seconds(900));

    let stores_of_4 = store_ids_of(&cluster, 4);
    let stores_of_5 = store_ids_of(&cluster, 5);
    for range in ranges_via(&cluster, 1).iter().filter(|range| range.replicas.len() == 3) {
        let is_on_both = has_replica_on(range, &stores_of_4) && has_replica_on(range, &stores_of_5);
        assert!(!is_on_both, "two of three replicas are in zone a: {range:?}");
    }
}

#[test]
fn init_on_a_member_is_rejected() {
    let mut cluster = settled_cluster(3);
    assert_eq!(cluster.init(&address(1)), Err(RpcError::AlreadyInitialised));
}

#[test]
fn init_on_a_joining_node_keeps_it_out_of_the_cluster() {
    let mut cluster = settled_cluster(3);

    // Host 4 tries to join through host 9, where no node runs yet. Meanwhile, someone runs `init` on it. Host
    // 9 then joins the cluster.
    cluster.start_node(start_joining(4, &[9])).unwrap();
    cluster.advance(seconds(2));
    cluster.init(&address(4)).unwrap();
    cluster.start_node(start_joining(9, &[1])).unwrap();
    cluster.advance(seconds(600));

    // Host 4 never gets a node id in this cluster, so id 4 goes to host 9.
    assert_eq!(cluster.process(&address(4)).unwrap().node, None);
    assert_eq!(cluster.process(&address(9)).unwrap().node, Some(NodeId(4)));
}
