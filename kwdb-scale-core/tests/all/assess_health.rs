//! Tests range health and the health query of KWDB's manual, on synthetic clusters whose store ids differ
//! from node ids.
use crate::support;

use std::collections::BTreeSet;

use jiff::SignedDuration;
use kwdb_scale_core::observation::health::{RangeHealth, page_health, range_health};
use kwdb_scale_core::plan::Fingerprint;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::Finish;
use kwdb_scale_core::topology::{RangeId, StartMode, StoreId};
use support::*;

/// Returns the health of the ranges if KWDB's allocator counts this many members.
fn health_for_members(cluster: &Cluster, members: usize) -> RangeHealth {
    health_ignoring_stores(cluster, members, &[])
}

/// Like [`health_for_members`], but ranges on the stores in `ignore` need only a quorum.
fn health_ignoring_stores(cluster: &Cluster, members: usize, ignore: &[StoreId]) -> RangeHealth {
    let ignore: BTreeSet<StoreId> = ignore.iter().copied().collect();
    range_health(&cluster.observe(), members, &ignore).known().unwrap().clone()
}

#[test]
fn ranges_are_healthy_with_one_or_two_stores_per_node() {
    for per_node in [1, 2] {
        let health = health_for_members(&Cluster::with_stores_per_node(5, per_node), 5);
        assert!(health.is_good(), "{health:?}");
        assert_eq!(health.total, 9, "every synthetic cluster has nine ranges");
    }
}

#[test]
fn replicas_on_every_store_of_a_dead_node_count_as_dead() {
    let mut cluster = Cluster::with_stores_per_node(5, 2);
    let second_store_of_node_3 = StoreId(131);
    // Keep one range, which needs five replicas.
    cluster.ranges.truncate(1);
    cluster.ranges[0].replicas =
        vec![first_store(1), first_store(2), second_store_of_node_3, first_store(4), first_store(5)];

    cluster.kill(3);
    let found = health_for_members(&cluster, 5);
    assert_eq!(found.under_replicated.len(), 1);
    let range = &found.under_replicated[0];
    assert_eq!((range.have, range.need), (4, 5), "only the replica on node 3 is dead");
    assert!(found.unavailable.is_empty());

    // Two live replicas of five are no quorum.
    cluster.kill(1);
    cluster.kill(2);
    assert_eq!(health_for_members(&cluster, 5).unavailable, [RangeId(1)]);
}

#[test]
fn a_replica_on_a_leaving_live_node_is_live() {
    let mut cluster = Cluster::new(5);
    cluster.mark(5);
    // System ranges have five replicas. They need three if the leaving node is not counted as a member.
    assert!(health_for_members(&cluster, 4).is_good());
    // If it is counted, they need all five, so this holds only if its replica is live.
    assert!(health_for_members(&cluster, 5).is_good());
}

/// The stores of leaving nodes are passed as ignored. A range with a replica there is never reported as
/// under-replicated, but may be reported as unavailable.
#[test]
fn ranges_on_ignored_stores_are_checked_only_for_quorum() {
    let mut cluster = Cluster::new(5);
    // The range needs three replicas, but has two.
    cluster.ranges[USER_RANGE].replicas = vec![first_store(2), first_store(5)];
    assert_eq!(health_for_members(&cluster, 5).under_replicated.len(), 1);
    assert!(health_ignoring_stores(&cluster, 5, &[first_store(5)]).is_good());

    // One live replica of two is no quorum.
    cluster.kill(2);
    let found = health_ignoring_stores(&cluster, 5, &[first_store(5)]);
    assert!(found.unavailable.contains(&cluster.ranges[USER_RANGE].range_id), "{found:?}");
}

#[test]
fn range_health_is_unknown_if_a_query_fails_or_finds_no_ranges() {
    let members = 4;
    let no_ignored_stores = BTreeSet::new();

    // The server's time is taken from the answer to the liveness query.
    for (query, missing_fact) in [("Ranges", "ranges"), ("Zones", "zones"), ("Liveness", "time")] {
        let mut cluster = Cluster::new(4);
        cluster.fail_query(query, "timed out");
        let found = range_health(&cluster.observe(), members, &no_ignored_stores);
        let why = found.why_unknown().unwrap();
        assert!(why.contains(missing_fact) && why.contains("timed out"), "{why}");
    }

    let mut no_ranges = Cluster::new(4);
    no_ranges.ranges.clear();
    assert!(range_health(&no_ranges.observe(), members, &no_ignored_stores).why_unknown().is_some());
}

#[test]
fn a_range_is_unmapped_if_the_node_of_a_replica_or_its_liveness_is_unknown() {
    let members = 4;

    let mut no_stores = Cluster::new(4);
    no_stores.fail_query("Stores", "timed out");
    let found = health_for_members(&no_stores, members);
    assert_eq!(found.unmapped.len(), found.total, "no store is known");
    assert!(!found.is_good());

    let mut no_expiration = Cluster::new(4);
    no_expiration.liveness_row(2).expiration = None;
    let found = health_for_members(&no_expiration, members);
    assert!(!found.unmapped.is_empty());
    assert!(found.unavailable.is_empty(), "unknown does not mean down");
}

#[test]
fn single_replica_ranges_can_be_unavailable_but_not_under_replicated() {
    let mut cluster = Cluster::new(3);
    cluster.edit_all_nodes(|n| n.start_mode = Some(StartMode::SingleReplica));
    cluster.spread_replicas();
    assert!(health_for_members(&cluster, 3).is_good());

    cluster.kill(2);
    let found = health_for_members(&cluster, 3);
    assert!(found.under_replicated.is_empty());
    assert_eq!(found.unavailable.len(), 3, "node 2 held three of the nine ranges");
}

/// The age up to which the health query accepts a store's row.
const MAX_ROW_AGE: SignedDuration = SignedDuration::from_secs(30);

/// `page_health` is the health query from KWDB's manual. It adds up the counts of unavailable and
/// under-replicated ranges that the stores report.
#[test]
fn health_query_sums_the_counts_of_the_stores() {
    let mut cluster = Cluster::with_stores_per_node(5, 2);
    cluster.store_row(2).ranges_underreplicated = Some(2);
    cluster.store_row(3).ranges_unavailable = Some(1);
    let sums = *page_health(&cluster.observe(), MAX_ROW_AGE).known().unwrap();
    assert_eq!((sums.unavailable, sums.under_replicated), (1, 2));
}

/// KWDB keeps the last counts of a removed node for ever.
#[test]
fn health_query_ignores_a_removed_node() {
    let mut removed = Cluster::new(5);
    removed.store_row(5).ranges_underreplicated = Some(40);
    removed.remove(5);
    assert_eq!(page_health(&removed.observe(), MAX_ROW_AGE).known().unwrap().under_replicated, 0);
}

/// A store's row may be up to 30 s old.
#[test]
fn health_query_has_no_result_if_a_members_row_is_stale_missing_or_null() {
    let mut stale = Cluster::new(5);
    let old = stale.now - MAX_ROW_AGE - SignedDuration::from_secs(1);
    stale.store_row(4).updated_at = Some(old);
    assert!(page_health(&stale.observe(), MAX_ROW_AGE).why_unknown().unwrap().contains("31 s old"));

    let mut missing = Cluster::new(5);
    missing.stores.retain(|s| s.node_id.0 != 4);
    assert!(page_health(&missing.observe(), MAX_ROW_AGE).why_unknown().unwrap().contains("no row"));

    let mut null = Cluster::new(5);
    null.store_row(1).ranges_unavailable = None;
    assert!(page_health(&null.observe(), MAX_ROW_AGE).why_unknown().is_some());
}

/// The former id of the second store of node 4.
const LOST_STORE: StoreId = StoreId(141);

/// Returns four members. The second store of node 4 has a new id, but the ranges still name the old one.
fn cluster_with_a_replaced_disk_on_node_4() -> Cluster {
    let mut cluster = Cluster::with_stores_per_node(4, 2);
    let new_disk = StoreId(200);
    cluster.stores.iter_mut().find(|store| store.store_id == LOST_STORE).unwrap().store_id = new_disk;
    cluster
}

/// A new disk has a new store id, but the ranges still name the old one, `LOST_STORE`.
#[test]
fn replicas_on_a_replaced_disk_count_as_lost() {
    let cluster = cluster_with_a_replaced_disk_on_node_4();
    let replicas = cluster.ranges.iter().filter(|range| range.replicas.contains(&LOST_STORE)).count();

    let found = health_for_members(&cluster, 4);
    assert!(replicas > 0, "the old disk must have held something");
    assert!(found.unmapped.is_empty(), "its replicas are lost, not of an unknown node: {found:?}");
    assert_eq!(found.under_replicated.len(), replicas);
}

/// Node 4 has a new disk, but ranges still have replicas on the old one, store 141. KWDB replaces them only
/// after `server.time_until_store_dead`, so the refusal names that setting.
#[test]
fn refuses_a_scale_in_while_ranges_name_the_store_of_a_replaced_disk() {
    let assessment = cluster_with_a_replaced_disk_on_node_4().assess(scale_in(&[4]));

    let refusal = assessment.refusals().find(|f| f.check == "ranges-replicated").unwrap().to_string();
    assert!(refusal.contains("s141 is lost"), "{refusal}");
    assert!(refusal.contains("server.time_until_store_dead"), "{refusal}");
}

#[test]
fn a_store_does_not_count_as_lost_while_a_members_stores_are_unknown() {
    let mut cluster = cluster_with_a_replaced_disk_on_node_4();
    // Node 1 reports no stores, so the store that has disappeared could be one of its own.
    cluster.stores.retain(|store| store.node_id.0 != 1);
    assert!(health_for_members(&cluster, 4).under_replicated.is_empty());
}

struct Members {
    before: u32,
    after: u32,
}

/// Returns the cure if the scale-in is refused for the size of its batches.
fn cure_for_batch(Members { before, after }: Members, batch: Option<u32>) -> Option<String> {
    let cluster = Cluster::new(before);
    let mut request = cluster.request(scale_in(&Vec::from_iter(after + 1..=before)));
    request.options.batch = batch.and_then(std::num::NonZeroU32::new);
    let found = assess(&cluster.observe(), &request, &Policy::default());
    found.refusals().find(|f| f.check == "batch-too-large").and_then(|f| f.cure.clone())
}

/// Below five members, system ranges shrink from five replicas to three. A batch of five or more nodes that
/// crosses this limit may hold every replica of such a range.
#[test]
fn refuses_a_batch_that_may_hold_all_replicas_of_a_shrinking_range() {
    let all_at_once = None;

    // After a first batch of seven, five members remain, and only one more leaves.
    assert_eq!(
        cure_for_batch(Members { before: 12, after: 4 }, all_at_once).unwrap(),
        "remove 7 nodes at a time (--batch 7)"
    );
    // Four nodes cannot hold all five replicas.
    assert_eq!(
        cure_for_batch(Members { before: 8, after: 3 }, all_at_once).unwrap(),
        "remove 4 nodes at a time (--batch 4)"
    );
}

/// Below five members, system ranges shrink from five replicas to three. So a batch is refused only if it
/// crosses this limit, and has five or more nodes.
#[test]
fn accepts_a_batch_that_cannot_hold_all_replicas_of_a_shrinking_range() {
    let all_at_once = None;
    let batches_of = Some;

    assert_eq!(
        cure_for_batch(Members { before: 12, after: 4 }, batches_of(7)),
        None,
        "the last batch has one node"
    );
    assert_eq!(
        cure_for_batch(Members { before: 12, after: 4 }, batches_of(4)),
        None,
        "each batch has four nodes"
    );
    assert_eq!(
        cure_for_batch(Members { before: 12, after: 5 }, all_at_once),
        None,
        "no range shrinks with five members"
    );
    assert_eq!(cure_for_batch(Members { before: 7, after: 3 }, all_at_once), None, "only four nodes leave");
}

fn side_effects(finish: Finish, drain: bool) -> Vec<String> {
    let cluster = Cluster::new(4);
    let mut request = cluster.request(scale_in(&[4]));
    request.options.finish = finish;
    request.options.drain = drain;

    let found = assess(&cluster.observe(), &request, &Policy::default()).findings;
    let checks = found.into_iter().map(|f| f.check);
    Vec::from_iter(checks.filter(|check| check == "note-rebalance" || check == "drained-schedules"))
}

#[test]
fn notes_that_stopping_a_node_delays_a_manual_rebalance() {
    let with_drain = true;

    // After a node is stopped, KWDB refuses a manual rebalance for a while.
    assert_eq!(side_effects(Finish::Stop, with_drain), ["note-rebalance"]);
}

#[test]
fn reports_sql_schedules_only_if_a_node_that_keeps_running_is_drained() {
    let with_drain = true;
    let without_drain = false;

    // Despite its name, this only leaves the node running. The drain is a separate option.
    let leave_running = Finish::LeaveDrained;
    // A drained node still fires SQL schedules, but cannot run them.
    assert_eq!(side_effects(leave_running, with_drain), ["drained-schedules"]);
    assert!(side_effects(leave_running, without_drain).is_empty());
}

/// A `Fingerprint` has the facts that a plan depends on. `drift` lists the changes since then that invalidate
/// the plan.
#[test]
fn a_leaving_node_becoming_removed_does_not_invalidate_a_plan() {
    let no_findings = [];
    let fingerprint = |cluster: &Cluster| Fingerprint::of(&cluster.observe(), &no_findings);
    let mut cluster = Cluster::new(5);
    let member = fingerprint(&cluster);

    cluster.mark(5);
    cluster.empty(5);
    let leaving = fingerprint(&cluster);

    cluster.remove(5);
    assert_eq!(leaving.drift(&fingerprint(&cluster)), []);
    // In contrast, a plan that was made while node 5 was a full member sees one change.
    assert_eq!(member.drift(&fingerprint(&cluster)).len(), 1);
}
