//! Tests `ok_to_stop` and `safe_to_wipe` on modified observations. Evidence must list only observed facts,
//! and an unknown fact must make the answer no.
use crate::support;

use jiff::SignedDuration;
use kwdb_scale_core::assess::details::Details;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{DirectoryHold, DirectoryUser, HostFacts, StoreContent};
use kwdb_scale_core::observation::{Node, Observation};
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::safety::{Answer, ok_to_stop, safe_to_wipe_with};
use kwdb_scale_core::topology::NodeId;
use support::*;

const REMOVED_NODE: NodeId = NodeId(5);
const EMPTY_EVIDENCE: &str = "no range has a replica on a store of node 5";
const MARKED_EVIDENCE: &str = "node 5 is marked, and its liveness has expired";

fn safe_to_wipe_after(change: impl FnOnce(&mut Observation)) -> Answer {
    let mut cluster = Cluster::new(5);
    cluster.remove(5);
    let mut observation = cluster.observe();
    change(&mut observation);
    // Round-trip through JSON, as a program that stores observations would.
    let text = serde_json::to_string(&observation).unwrap();
    safe_to_wipe_with(&Observation::from_json(&text).unwrap(), &Details::default(), &[REMOVED_NODE])
}

fn has_evidence(answer: &Answer, words: &str) -> bool {
    answer.evidence.iter().any(|line| line.contains(words))
}

#[track_caller]
fn assert_refused(answer: &Answer, objection: &str) {
    assert!(!answer.is_yes(), "{answer}");
    assert!(answer.objections.iter().any(|o| o.message.contains(objection)), "{answer}");
}

/// The data of node 5 may be deleted: the gateway reports it as marked, empty and down, and two other members
/// confirm that it is removed.
#[test]
fn a_removed_node_is_safe_to_wipe_with_evidence() {
    let answer = safe_to_wipe_after(|_| {});

    assert!(answer.is_yes(), "{answer}");
    assert!(has_evidence(&answer, EMPTY_EVIDENCE) && has_evidence(&answer, MARKED_EVIDENCE), "{answer}");
    let confirmations = answer.evidence.iter().filter(|line| line.contains("confirms that for node 5"));
    assert_eq!(confirmations.count(), 2, "two members must confirm it: {answer}");
}

fn removed_node(observation: &mut Observation) -> &mut Node {
    observation.nodes.get_mut(&REMOVED_NODE).unwrap()
}

#[test]
fn wipe_is_refused_if_replicas_remain_or_are_unknown() {
    let has_replicas = safe_to_wipe_after(|o| removed_node(o).replicas = Fact::Known(3));
    assert_refused(&has_replicas, "3 ranges have a replica on node 5");

    let count_unknown = safe_to_wipe_after(|o| removed_node(o).replicas = Fact::unknown("nobody counted"));
    assert_refused(&count_unknown, "nobody counted");

    let stores_unknown = safe_to_wipe_after(|o| removed_node(o).stores.clear());
    assert_refused(&stores_unknown, "which stores node 5 had");

    let ranges_unknown = safe_to_wipe_after(|o| o.ranges = Fact::unknown("the scan failed"));
    assert_refused(&ranges_unknown, "the scan failed");

    // The node's replica count is zero, but a range still has a learner on its store.
    let has_learner = safe_to_wipe_after(|o| {
        let store = *o.nodes[&REMOVED_NODE].stores.keys().next().unwrap();
        let Fact::Known(ranges) = &mut o.ranges else { return };
        ranges[0].learners.push(store);
    });
    assert_refused(&has_learner, "1 ranges have a replica on node 5");

    // No refusal may claim that the node is empty.
    for answer in [has_replicas, count_unknown, stores_unknown, ranges_unknown, has_learner] {
        assert!(!has_evidence(&answer, EMPTY_EVIDENCE), "{answer}");
    }
}

/// A node is removed only if it is marked, and its liveness has expired by the server's clock. Each case
/// makes one of these false or unknown.
#[test]
fn wipe_is_refused_if_liveness_contradicts_the_removal() {
    let unmarked = safe_to_wipe_after(|o| removed_node(o).decommissioning = Fact::Known(false));
    let unread = safe_to_wipe_after(|o| removed_node(o).decommissioning = Fact::unknown("NULL"));
    let alive = safe_to_wipe_after(|o| {
        let later = *o.server_time.known().unwrap() + SignedDuration::from_secs(5);
        removed_node(o).expiration = Fact::Known(later);
    });
    let time_unknown = safe_to_wipe_after(|o| o.server_time = Fact::unknown("no answer"));

    for answer in [unmarked, unread, alive, time_unknown] {
        assert_refused(&answer, "whether node 5 is removed");
        assert!(!has_evidence(&answer, MARKED_EVIDENCE), "{answer}");
    }
}

/// Before the data of node 5 may be deleted, other members must confirm that the node is removed.
/// `other_views` has the answers of two of them.
#[test]
fn wipe_is_refused_if_another_member_does_not_see_the_node_as_decommissioning() {
    let disagrees = safe_to_wipe_after(|o| {
        let Fact::Known(rows) = &mut o.other_views[0].liveness else { return };
        rows.iter_mut().find(|r| r.node_id == REMOVED_NODE).unwrap().decommissioning = Some(false);
    });
    assert_refused(&disagrees, "does not consider node 5 removed");
    let confirmations = disagrees.evidence.iter().filter(|line| line.contains("confirms that"));
    assert_eq!(confirmations.count(), 1, "the other view still confirms: {disagrees}");
}

#[test]
fn wipe_is_refused_if_another_member_does_not_list_the_node() {
    let absent = safe_to_wipe_after(|o| {
        let Fact::Known(rows) = &mut o.other_views[0].liveness else { return };
        rows.retain(|r| r.node_id != REMOVED_NODE);
    });
    assert_refused(&absent, "does not consider node 5 removed");
}

#[test]
fn wipe_is_refused_if_no_other_member_confirms_the_removal() {
    let alone = safe_to_wipe_after(|o| o.other_views.clear());
    assert_refused(&alone, "only one gateway answered");
    assert!(!has_evidence(&alone, "confirms that"), "{alone}");
}

/// If `ts.raft_log.sync_period` is not zero, a node that died may hold time-series rows that no other node
/// has.
#[test]
fn wipe_is_refused_if_a_dead_node_may_hold_the_only_time_series_copy() {
    // `stopped` has the nodes that an operation is known to have stopped. Any other node may have died.
    let answer_for = |period: &str, kind: RangeKind, stopped: &[NodeId]| {
        let mut cluster = Cluster::new(5);
        cluster.remove(5);
        cluster.set("ts.raft_log.sync_period", period);
        cluster.ranges[0].kind = kind;
        // The draining flag must not count as proof of an orderly stop.
        cluster.liveness_row(5).draining = Some(true);
        let mut details = Details::default();
        details.journals.stopped.extend(stopped.iter().copied());
        safe_to_wipe_with(&cluster.observe(), &details, &[REMOVED_NODE])
    };

    let none_stopped = [];
    let answer = answer_for("10s", RangeKind::TimeSeries, &none_stopped);
    assert_refused(&answer, "last time-series rows: ts.raft_log.sync_period is 10s");

    assert!(answer_for("0s", RangeKind::TimeSeries, &none_stopped).is_yes());
    assert!(answer_for("10s", RangeKind::Relational, &none_stopped).is_yes());
    assert!(
        answer_for("10s", RangeKind::TimeSeries, &[REMOVED_NODE]).is_yes(),
        "it was stopped, and did not die"
    );
}

/// Starts from a removed node that the members consider safe to wipe, and adds its host's facts after
/// applying `change`.
fn safe_to_wipe_with_host(change: impl FnOnce(&mut HostFacts)) -> Answer {
    let mut cluster = Cluster::new(5);
    cluster.remove(5);
    let mut host = member_host(5);
    host.stores[0].advertised = Fact::Known(Some(address(5)));
    change(&mut host);
    let observation = cluster.observe();
    let mut answer = safe_to_wipe_with(&observation, &Details::default(), &[REMOVED_NODE]);
    assert!(answer.is_yes(), "{answer}");
    answer.add_directories(&observation, &host);
    answer
}

#[test]
fn wipe_is_refused_if_the_unit_cannot_be_read() {
    let answer = safe_to_wipe_with_host(|host| {
        let mut machine = crate::support_machine::machine("/data/n5");
        machine.owner = kwdb_scale_core::host_facts::Owner::Systemd { unit: "kaiwudb".into() };
        machine.unit = Fact::unknown("systemctl timed out");
        host.machine = Some(Box::new(machine));
    });

    assert_refused(&answer, "would start its node again");
}

/// Node 5 is removed. `users` lists the processes that use its directory, and `DirectoryHold` says how they
/// use it.
#[test]
fn wipe_is_refused_if_a_process_uses_the_directory() {
    let free = safe_to_wipe_with_host(|_| {});
    assert!(free.is_yes() && has_evidence(&free, "no process uses the directories of host h5"), "{free}");

    let pid = 17;
    let held_as = |hold| {
        safe_to_wipe_with_host(|h| {
            h.users = Fact::Known(vec![DirectoryUser::new(hold, pid, "ops", "kwbase")])
        })
    };
    assert_refused(
        &held_as(DirectoryHold::Node),
        "/data/n5 of host h5 is in use by process 17 (kwbase, of user ops), a node",
    );
    assert_refused(&held_as(DirectoryHold::Lock), "which holds its lock");
    assert_refused(&held_as(DirectoryHold::File), "which has a file open there");
}

#[test]
fn wipe_is_refused_if_it_is_unknown_which_processes_use_the_directory() {
    let unseen = safe_to_wipe_with_host(|h| h.users = Fact::unknown("a network file system"));
    assert_refused(&unseen, "whether a process uses /data/n5 of host h5 is unknown: a network file system");

    let uninspected = safe_to_wipe_with_host(|h| h.users = uninspected_host(5).users);
    assert_refused(&uninspected, "it was not inspected");
}

#[test]
fn an_empty_directory_is_safe_to_wipe_even_if_the_processes_that_use_it_are_unknown() {
    let empty = safe_to_wipe_with_host(|h| {
        h.stores[0].content = Fact::Known(StoreContent::Empty);
        h.users = Fact::unknown("a network file system");
    });
    assert!(empty.is_yes(), "{empty}");
}

/// A store records the address that its node last advertised. The directory of the removed node 5 must not be
/// deleted if that address is another node's.
#[test]
fn wipe_is_refused_if_another_node_last_used_the_directory() {
    let last_used_by = |address: &str| {
        safe_to_wipe_with_host(|h| h.stores[0].advertised = Fact::Known(Some(address.into())))
    };

    let used_by_member = last_used_by(address(4).as_str());
    assert_refused(&used_by_member, "/data/n5 of host h5 belongs to node 4, which is a live member");
    let cures = |answer: &Answer| answer.objections.iter().filter_map(|o| o.cure.clone()).collect::<String>();
    assert!(cures(&used_by_member).starts_with("leave it alone, and keep that node"), "{used_by_member}");

    assert_refused(&last_used_by("10.9.9.9:26257"), "advertised 10.9.9.9:26257, not by node 5");
}

#[test]
fn wipe_is_refused_if_it_cannot_be_read_which_node_last_used_the_directory() {
    assert_refused(
        &safe_to_wipe_with_host(|h| h.stores[0].advertised = Fact::unknown("denied")),
        "last used /data/n5 of host h5: denied",
    );
}

#[test]
fn a_removed_nodes_store_that_records_no_address_is_safe_to_wipe() {
    assert!(safe_to_wipe_with_host(|h| h.stores[0].advertised = Fact::Known(None)).is_yes());
}

/// Runs `ok_to_stop` on a cluster of five nodes, whose ranges have three or five replicas on consecutive
/// nodes.
fn ok_to_stop_after(nodes: &[u32], change: impl FnOnce(&mut Cluster)) -> Answer {
    let mut cluster = Cluster::new(5);
    change(&mut cluster);
    let nodes: Vec<NodeId> = nodes.iter().map(|n| NodeId(*n)).collect();
    ok_to_stop(&cluster.observe(), &nodes)
}

fn ok_to_stop_if_healthy(nodes: &[u32]) -> Answer {
    ok_to_stop_after(nodes, |_| {})
}

/// The cluster has nine ranges. One of them has two of its three replicas on nodes 4 and 5.
#[test]
fn stop_is_allowed_for_one_of_five_nodes_but_not_for_two_that_share_ranges() {
    let one = ok_to_stop_if_healthy(&[5]);
    assert!(one.is_yes() && has_evidence(&one, "9 of 9 ranges keep their quorum"), "{one}");
    assert_refused(&ok_to_stop_if_healthy(&[4, 5]), "would have no quorum");
    assert!(ok_to_stop_if_healthy(&[5, 5]).is_yes(), "a node that is named twice counts once");
}

/// One range has two of its three replicas on nodes 4 and 5. So node 5 may stop only if node 4 is known to be
/// live and not draining.
#[test]
fn dead_or_draining_nodes_do_not_count_towards_a_quorum() {
    assert!(has_evidence(&ok_to_stop_after(&[5], |c| c.kill(4)), "node 4 is down"));
    assert_refused(&ok_to_stop_after(&[5], |c| c.kill(4)), "would have no quorum");
    assert_refused(
        &ok_to_stop_after(&[5], |c| c.liveness_row(4).draining = Some(true)),
        "would have no quorum",
    );
    assert_refused(&ok_to_stop_after(&[5], |c| c.liveness_row(4).draining = None), "would have no quorum");
    assert_refused(&ok_to_stop_after(&[5], |c| c.liveness_row(4).expiration = None), "would have no quorum");
}

#[test]
fn stop_is_allowed_for_a_node_that_is_already_dead_or_removed() {
    let dead = ok_to_stop_after(&[5], |c| c.kill(5));
    assert!(dead.is_yes() && has_evidence(&dead, "it sends no heartbeats"), "{dead}");

    let no_range_has_a_replica_there = "; 0 of them";
    let removed = ok_to_stop_after(&[5], |c| c.remove(5));
    assert!(removed.is_yes() && has_evidence(&removed, no_range_has_a_replica_there), "{removed}");
}

#[test]
fn stop_is_refused_if_nodes_or_ranges_are_unknown() {
    assert_refused(&ok_to_stop_if_healthy(&[]), "no node was named");
    assert_refused(&ok_to_stop_if_healthy(&[9]), "was never in this cluster");
    assert_refused(&ok_to_stop_after(&[5], |c| c.ranges.clear()), "returned no ranges");
    assert_refused(&ok_to_stop_after(&[5], |c| c.fail_query("Ranges", "timed out")), "timed out");
    assert_refused(&ok_to_stop_after(&[5], |c| c.fail_query("Liveness", "timed out")), "timed out");
}

#[test]
fn no_range_is_said_to_keep_its_quorum_if_all_nodes_stop() {
    assert!(!has_evidence(&ok_to_stop_if_healthy(&[1, 2, 3, 4, 5]), "keep their quorum"));
}
