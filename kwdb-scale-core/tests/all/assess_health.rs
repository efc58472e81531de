//! Tests range health and the health query of KWDB's manual, on synthetic clusters whose store ids differ
//! from node ids.
use crate::support;

use std::collections::BTreeSet;

use jiff::SignedDuration;
use kwdb_scale_core::health::{RangeHealth, page_health, range_health};
use kwdb_scale_core::plan::Fingerprint;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::Finish;
use kwdb_scale_core::topology::{RangeId, StartMode, StoreId};
use support::*;

fn health(cluster: &Cluster, members: usize, ignore: &[StoreId]) -> RangeHealth {
    let ignore: BTreeSet<StoreId> = ignore.iter().copied().collect();
    range_health(&cluster.observe(), members, &ignore).known().unwrap().clone()
}

#[test]
fn ranges_are_healthy_with_one_or_two_stores_per_node() {
    for per_node in [1, 2] {
        let health = health(&Cluster::with_stores(5, per_node), 5, &[]);
        assert!(health.is_good(), "{health:?}");
        assert_eq!(health.total, 9);
    }
}

#[test]
fn replicas_on_every_store_of_a_dead_node_count_as_dead() {
    let mut cluster = Cluster::with_stores(5, 2);
    cluster.ranges.truncate(1);
    cluster.ranges[0].replicas = vec![StoreId(110), StoreId(120), StoreId(131), StoreId(140), StoreId(150)];

    cluster.kill(3);
    let found = health(&cluster, 5, &[]);
    assert_eq!(found.under_replicated.len(), 1);
    assert_eq!((found.under_replicated[0].have, found.under_replicated[0].need), (4, 5));
    assert!(found.unavailable.is_empty());

    cluster.kill(1);
    cluster.kill(2);
    assert_eq!(health(&cluster, 5, &[]).unavailable, [RangeId(1)]);
}

#[test]
fn a_replica_on_a_leaving_live_node_is_live() {
    let mut cluster = Cluster::new(5);
    cluster.mark(5);
    // With four members, a replication factor of five requires only three replicas, and five are live.
    assert!(health(&cluster, 4, &[]).is_good());
    assert!(health(&cluster, 5, &[]).is_good());
}

#[test]
fn ranges_on_ignored_stores_are_checked_only_for_quorum() {
    let mut cluster = Cluster::new(5);
    cluster.ranges[6].replicas = vec![StoreId(120), StoreId(150)];
    assert_eq!(health(&cluster, 5, &[]).under_replicated.len(), 1);
    assert!(health(&cluster, 5, &[StoreId(150)]).is_good());

    cluster.kill(2);
    let found = health(&cluster, 5, &stores_of(5, 1));
    assert!(found.unavailable.contains(&RangeId(7)), "{found:?}");
}

#[test]
fn missing_facts_never_count_as_healthy() {
    for (what, word) in [("Ranges", "ranges"), ("Zones", "zones"), ("Liveness", "time")] {
        let mut cluster = Cluster::new(4);
        cluster.failing.push((what, "timed out"));
        let found = range_health(&cluster.observe(), 4, &BTreeSet::new());
        let why = found.why_unknown().unwrap();
        assert!(why.contains(word) && why.contains("timed out"), "{why}");
    }

    let mut none = Cluster::new(4);
    none.ranges.clear();
    assert!(range_health(&none.observe(), 4, &BTreeSet::new()).why_unknown().is_some());

    let mut lost = Cluster::new(4);
    lost.failing.push(("Stores", "timed out"));
    let found = health(&lost, 4, &[]);
    assert_eq!(found.unmapped.len(), found.total, "no store is known");
    assert!(!found.is_good());

    let mut null = Cluster::new(4);
    null.live_row(2).expiration = None;
    let found = health(&null, 4, &[]);
    assert!(!found.unmapped.is_empty() && found.unavailable.is_empty());
}

#[test]
fn single_replica_ranges_can_be_unavailable_but_not_under_replicated() {
    let mut cluster = Cluster::new(3);
    cluster.all_nodes(|n| n.start_mode = Some(StartMode::SingleReplica));
    cluster.spread();
    assert!(health(&cluster, 3, &[]).is_good());

    cluster.kill(2);
    let found = health(&cluster, 3, &[]);
    assert!(found.under_replicated.is_empty());
    assert_eq!(found.unavailable.len(), 3);
}

#[test]
fn health_query_sums_only_live_members_and_requires_fresh_rows() {
    let age = SignedDuration::from_secs(30);
    let mut cluster = Cluster::with_stores(5, 2);
    cluster.store_row(2).ranges_underreplicated = Some(2);
    cluster.store_row(3).ranges_unavailable = Some(1);
    let sums = *page_health(&cluster.observe(), age).known().unwrap();
    assert_eq!((sums.unavailable, sums.under_replicated), (1, 2));

    // KWDB keeps the last gauges of a removed node for ever, so they must be ignored.
    let mut removed = Cluster::new(5);
    removed.store_row(5).ranges_underreplicated = Some(40);
    removed.remove(5);
    assert_eq!(page_health(&removed.observe(), age).known().unwrap().under_replicated, 0);

    let mut stale = Cluster::new(5);
    let old = stale.now - SignedDuration::from_secs(31);
    stale.store_row(4).updated_at = Some(old);
    assert!(page_health(&stale.observe(), age).why_unknown().unwrap().contains("31 s old"));

    let mut missing = Cluster::new(5);
    missing.stores.retain(|s| s.node_id.0 != 4);
    assert!(page_health(&missing.observe(), age).why_unknown().unwrap().contains("no row"));

    let mut null = Cluster::new(5);
    null.store_row(1).ranges_unavailable = None;
    assert!(page_health(&null.observe(), age).why_unknown().is_some());
}

#[test]
fn replicas_on_a_replaced_disk_count_as_lost() {
    let mut cluster = Cluster::with_stores(4, 2);
    let lost = StoreId(141);
    let replicas = cluster.ranges.iter().filter(|range| range.replicas.contains(&lost)).count();
    cluster.stores.iter_mut().find(|store| store.store_id == lost).unwrap().store_id = StoreId(200);

    let found = health(&cluster, 4, &[]);
    assert!(replicas > 0 && found.unmapped.is_empty(), "{found:?}");
    assert_eq!(found.under_replicated.len(), replicas);

    let refusal = cluster
        .assess(scale_in(&[4]))
        .refusals()
        .find(|f| f.check == "ranges-replicated")
        .unwrap()
        .to_string();
    assert!(
        refusal.contains("s141 is lost") && refusal.contains("server.time_until_store_dead"),
        "{refusal}"
    );

    // If a node has no status row, the unreported store may be its own, and so does not count as lost.
    cluster.stores.retain(|store| store.node_id.0 != 1);
    assert!(health(&cluster, 4, &[]).under_replicated.is_empty());
}

#[test]
fn refuses_a_batch_that_may_hold_all_replicas_of_a_shrinking_range() {
    let advice_for_shrinking = |members: u32, remaining: u32, batch: Option<u32>| {
        let cluster = Cluster::new(members);
        let mut request = cluster.request(scale_in(&Vec::from_iter(remaining + 1..=members)));
        request.options.batch = batch.and_then(std::num::NonZeroU32::new);
        let found = assess(&cluster.observe(), &request, &Policy::default());
        found.refusals().find(|f| f.check == "batch-too-large").and_then(|f| f.cure.clone())
    };

    // After a first batch of seven, five members remain, and only one more leaves.
    assert_eq!(advice_for_shrinking(12, 4, None).unwrap(), "remove 7 nodes at a time (--batch 7)");
    assert_eq!(advice_for_shrinking(8, 3, None).unwrap(), "remove 4 nodes at a time (--batch 4)");
    for (members, remaining, batch) in [(12, 4, Some(7)), (12, 4, Some(4)), (12, 5, None), (7, 3, None)] {
        assert_eq!(advice_for_shrinking(members, remaining, batch), None, "{members} to {remaining}");
    }
}

#[test]
fn reports_side_effects_of_a_scale_in_on_rebalance_and_sql_schedules() {
    let cluster = Cluster::new(4);
    for (finish, drain, expected) in [
        (Finish::Stop, true, &["note-rebalance"][..]),
        (Finish::LeaveDrained, true, &["drained-schedules"]),
        (Finish::LeaveDrained, false, &[]),
    ] {
        let mut request = cluster.request(scale_in(&[4]));
        request.options.finish = finish;
        request.options.drain = drain;

        let found = assess(&cluster.observe(), &request, &Policy::default()).findings;
        let names = found
            .iter()
            .map(|f| f.check.as_str())
            .filter(|name| ["note-rebalance", "drained-schedules"].contains(name));
        assert_eq!(Vec::from_iter(names), expected, "{finish:?}");
    }
}

#[test]
fn a_leaving_node_becoming_removed_does_not_invalidate_a_plan() {
    let fingerprint = |cluster: &Cluster| Fingerprint::of(&cluster.observe(), &[]);
    let mut cluster = Cluster::new(5);
    let member = fingerprint(&cluster);

    cluster.mark(5);
    cluster.empty(5);
    let leaving = fingerprint(&cluster);

    cluster.remove(5);
    assert_eq!(leaving.drift(&fingerprint(&cluster)), []);
    assert_eq!(member.drift(&fingerprint(&cluster)).len(), 1);
}
