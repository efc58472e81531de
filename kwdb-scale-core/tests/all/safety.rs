//! Tests `ok_to_stop` and `safe_to_wipe` on modified observations. Evidence must list only observed facts,
//! and an unknown fact must make the answer no.
use crate::support;

use jiff::SignedDuration;
use kwdb_scale_core::details::Details;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{DirectoryHold, DirectoryUser, HostFacts, StoreContent};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::safety::{Answer, ok_to_stop, safe_to_wipe_with};
use kwdb_scale_core::topology::NodeId;
use support::*;

const GONE: NodeId = NodeId(5);
const EMPTY: &str = "no range has a replica on a store of node 5";
const MARKED: &str = "node 5 is marked, and its liveness has expired";

fn asked(change: impl FnOnce(&mut Observation)) -> Answer {
    let mut cluster = Cluster::new(5);
    cluster.remove(5);
    let mut observation = cluster.observe();
    change(&mut observation);
    // Round-trip through JSON, as a program that stores observations would.
    let text = serde_json::to_string(&observation).unwrap();
    safe_to_wipe_with(&Observation::from_json(&text).unwrap(), &Details::default(), &[GONE])
}

fn has(answer: &Answer, words: &str) -> bool {
    answer.evidence.iter().any(|line| line.contains(words))
}

#[track_caller]
fn refused(answer: &Answer, objection: &str) {
    assert!(!answer.is_yes(), "{answer}");
    assert!(answer.objections.iter().any(|o| o.message.contains(objection)), "{answer}");
}

#[test]
fn a_removed_node_is_safe_to_wipe_with_evidence() {
    let answer = asked(|_| {});
    assert!(answer.is_yes(), "{answer}");
    assert!(has(&answer, EMPTY) && has(&answer, MARKED), "{answer}");
    assert_eq!(
        answer.evidence.iter().filter(|l| l.contains("confirms that for node 5")).count(),
        2,
        "{answer}"
    );
}

#[test]
fn wipe_is_refused_if_replicas_remain_or_are_unknown() {
    let count = asked(|o| o.nodes.get_mut(&GONE).unwrap().replicas = Fact::Known(3));
    refused(&count, "3 ranges have a replica on node 5");
    let unknown = asked(|o| o.nodes.get_mut(&GONE).unwrap().replicas = Fact::unknown("nobody counted"));
    refused(&unknown, "nobody counted");
    let stores = asked(|o| o.nodes.get_mut(&GONE).unwrap().stores.clear());
    refused(&stores, "which stores node 5 had");
    let ranges = asked(|o| o.ranges = Fact::unknown("the scan failed"));
    refused(&ranges, "the scan failed");
    // The node's replica count is zero, but a range still has a learner on its store.
    let named = asked(|o| {
        let store = *o.nodes[&GONE].stores.keys().next().unwrap();
        let Fact::Known(ranges) = &mut o.ranges else { return };
        ranges[0].learners.push(store);
    });
    refused(&named, "1 ranges have a replica on node 5");
    for answer in [count, unknown, stores, ranges, named] {
        assert!(!has(&answer, EMPTY), "{answer}");
    }
}

#[test]
fn wipe_is_refused_if_liveness_contradicts_the_removal() {
    let bit = asked(|o| o.nodes.get_mut(&GONE).unwrap().decommissioning = Fact::Known(false));
    let unread = asked(|o| o.nodes.get_mut(&GONE).unwrap().decommissioning = Fact::unknown("NULL"));
    let alive = asked(|o| {
        let later = *o.server_time.known().unwrap() + SignedDuration::from_secs(5);
        o.nodes.get_mut(&GONE).unwrap().expiration = Fact::Known(later);
    });
    let timeless = asked(|o| o.server_time = Fact::unknown("no answer"));
    for answer in [bit, unread, alive, timeless] {
        refused(&answer, "whether node 5 is removed");
        assert!(!has(&answer, MARKED), "{answer}");
    }
}

#[test]
fn wipe_is_refused_if_a_second_gateway_disagrees_or_is_missing() {
    let disagrees = asked(|o| {
        let Fact::Known(rows) = &mut o.other_views[0].liveness else { return };
        rows.iter_mut().find(|r| r.node_id == GONE).unwrap().decommissioning = Some(false);
    });
    refused(&disagrees, "does not consider node 5 removed");
    assert_eq!(disagrees.evidence.iter().filter(|l| l.contains("confirms that")).count(), 1, "{disagrees}");
    let absent = asked(|o| {
        let Fact::Known(rows) = &mut o.other_views[0].liveness else { return };
        rows.retain(|r| r.node_id != GONE);
    });
    refused(&absent, "does not consider node 5 removed");
    let alone = asked(|o| o.other_views.clear());
    refused(&alone, "only one gateway answered");
    assert!(!has(&alone, "confirms that"), "{alone}");
}

#[test]
fn wipe_is_refused_if_a_dead_node_may_hold_the_only_time_series_copy() {
    let with = |period: &str, kind: RangeKind, was_stopped: bool| {
        let mut cluster = Cluster::new(5);
        cluster.remove(5);
        cluster.set("ts.raft_log.sync_period", period);
        cluster.ranges[0].kind = kind;
        cluster.live_row(5).draining = Some(true);
        let mut details = Details::default();
        details.stopped.extend(was_stopped.then_some(GONE));
        safe_to_wipe_with(&cluster.observe(), &details, &[GONE])
    };
    refused(
        &with("10s", RangeKind::TimeSeries, false),
        "last time-series rows: ts.raft_log.sync_period is 10s",
    );
    assert!(with("0s", RangeKind::TimeSeries, false).is_yes());
    assert!(with("10s", RangeKind::Relational, false).is_yes());
    assert!(with("10s", RangeKind::TimeSeries, true).is_yes());
}

/// Starts from a removed node that the members consider safe to wipe, and adds its host's facts after
/// applying `change`.
fn with_host(change: impl FnOnce(&mut HostFacts)) -> Answer {
    let mut cluster = Cluster::new(5);
    cluster.remove(5);
    let mut host = host_facts(5, true);
    host.stores[0].advertised = Fact::Known(Some(address(5)));
    change(&mut host);
    let observation = cluster.observe();
    let answer = safe_to_wipe_with(&observation, &Details::default(), &[GONE]);
    assert!(answer.is_yes(), "{answer}");
    answer.with_directories(&observation, &host)
}

#[test]
fn wipe_is_refused_if_a_process_uses_the_directory() {
    let free = with_host(|_| {});
    assert!(free.is_yes() && has(&free, "no process uses the directories of host h5"), "{free}");
    let used =
        |hold| with_host(|h| h.users = Fact::Known(vec![DirectoryUser::new(hold, 17, "ops", "kwbase")]));
    refused(
        &used(DirectoryHold::Node),
        "/data/n5 of host h5 is in use by process 17 (kwbase, of user ops), a node",
    );
    refused(&used(DirectoryHold::Lock), "which holds its lock");
    refused(&used(DirectoryHold::File), "which has a file open there");
    let unseen = with_host(|h| h.users = Fact::unknown("a network file system"));
    refused(&unseen, "whether a process uses /data/n5 of host h5 is unknown: a network file system");
    refused(&with_host(|h| h.users = HostFacts::new("h5", false).users), "it was not inspected");
    // An empty directory has no data to lose, so unknown users do not matter.
    let empty = with_host(|h| {
        h.stores[0].content = Fact::Known(StoreContent::Empty);
        h.users = Fact::unknown("a network file system");
    });
    assert!(empty.is_yes(), "{empty}");
}

#[test]
fn wipe_is_refused_if_another_node_last_used_the_directory() {
    let by = |address: &str| with_host(|h| h.stores[0].advertised = Fact::Known(Some(address.into())));
    let members = by(address(4).as_str());
    refused(&members, "/data/n5 of host h5 belongs to node 4, which is a live member");
    let cures = |answer: &Answer| answer.objections.iter().filter_map(|o| o.cure.clone()).collect::<String>();
    assert!(cures(&members).starts_with("leave it alone: that node uses this data"), "{members}");
    refused(&by("10.9.9.9:26257"), "advertised 10.9.9.9:26257, not by node 5");
    refused(
        &with_host(|h| h.stores[0].advertised = Fact::unknown("denied")),
        "last used /data/n5 of host h5: denied",
    );
    assert!(with_host(|h| h.stores[0].advertised = Fact::Known(None)).is_yes());
}

/// Runs `ok_to_stop` on a cluster of five nodes, whose ranges have three or five replicas on consecutive
/// nodes.
fn stopping(nodes: &[u32], change: impl FnOnce(&mut Cluster)) -> Answer {
    let mut cluster = Cluster::new(5);
    change(&mut cluster);
    let nodes: Vec<NodeId> = nodes.iter().map(|n| NodeId(*n)).collect();
    ok_to_stop(&cluster.observe(), &nodes)
}

#[test]
fn stop_is_allowed_for_one_of_five_nodes_but_not_for_two_that_share_ranges() {
    let one = stopping(&[5], |_| {});
    assert!(one.is_yes() && has(&one, "9 of 9 ranges keep their quorum"), "{one}");
    refused(&stopping(&[4, 5], |_| {}), "would have no quorum");
    assert!(stopping(&[5, 5], |_| {}).is_yes(), "named twice is one node");
}

#[test]
fn dead_or_draining_nodes_do_not_count_towards_a_quorum() {
    assert!(has(&stopping(&[5], |c| c.kill(4)), "node 4 is down"));
    refused(&stopping(&[5], |c| c.kill(4)), "would have no quorum");
    refused(&stopping(&[5], |c| c.live_row(4).draining = Some(true)), "would have no quorum");
    refused(&stopping(&[5], |c| c.live_row(4).draining = None), "would have no quorum");
    refused(&stopping(&[5], |c| c.live_row(4).expiration = None), "would have no quorum");
    // Stopping a node that is already down loses nothing.
    let dead = stopping(&[5], |c| c.kill(5));
    assert!(dead.is_yes() && has(&dead, "it sends no heartbeats"), "{dead}");
    let removed = stopping(&[5], |c| c.remove(5));
    assert!(removed.is_yes() && has(&removed, "; 0 of them"), "{removed}");
}

#[test]
fn stop_is_refused_if_nodes_or_ranges_are_unknown() {
    refused(&stopping(&[], |_| {}), "no node was named");
    refused(&stopping(&[9], |_| {}), "was never in this cluster");
    refused(&stopping(&[5], |c| c.ranges.clear()), "returned no ranges");
    refused(&stopping(&[5], |c| c.failing.push(("Ranges", "timed out"))), "timed out");
    refused(&stopping(&[5], |c| c.failing.push(("Liveness", "timed out"))), "timed out");
}

#[test]
fn no_range_is_said_to_keep_its_quorum_if_all_nodes_stop() {
    assert!(!has(&stopping(&[1, 2, 3, 4, 5], |_| {}), "keep their quorum"));
}
