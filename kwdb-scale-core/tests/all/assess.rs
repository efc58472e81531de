//! One synthetic cluster for each finding, to test which checks refuse or warn, and with which text.
use crate::support;

use jiff::SignedDuration;
use kwdb_scale_core::assess::{Assessment, OperationKind, Severity};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::ScriptFacts;
use kwdb_scale_core::ports::{Means, StoreContent};
use kwdb_scale_core::request::{Goal, NodeRef};
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::{Address, NodeId, StartMode, StoreId};
use support::*;

/// Asserts which checks refuse and warn, and compares the text of their findings with the snapshot `name`.
fn expect(name: &str, assessment: &Assessment, refuse: &[&str], warn: &[&str]) {
    assert_eq!(checks(assessment, Severity::Refuse), refuse, "{name}: refusals\n{:#?}", assessment.findings);
    assert_eq!(checks(assessment, Severity::Warn), warn, "{name}: warnings\n{:#?}", assessment.findings);
    let lines: Vec<String> = assessment
        .findings
        .iter()
        .filter(|f| f.severity > Severity::Info)
        .map(|f| match &f.retry {
            Some(retry) => format!("{f}\n    retry: {}", serde_json::to_string(retry).unwrap()),
            None => f.to_string(),
        })
        .collect();
    for finding in assessment.refusals() {
        assert!(finding.retry.is_some(), "{name}: a refusal says when to ask again");
    }
    insta::with_settings!({ prepend_module_to_snapshot => false, snapshot_path => "snapshots/assess", omit_expression => true }, {
        insta::assert_snapshot!(name, lines.join("\n"));
    });
}

macro_rules! case {
    ($name:ident, $nodes:literal, |$c:ident| $change:block, refuse $refuse:expr, warn $warn:expr) => {
        #[test]
        fn $name() {
            #[allow(unused_mut)]
            let mut $c = Cluster::new($nodes);
            let operation: Goal = $change;
            expect(stringify!($name), &$c.assess(operation), &$refuse, &$warn);
        }
    };
}

fn gone(nodes: &[u32]) -> Goal {
    Goal::ScaleInGone { nodes: nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect() }
}

fn one_by_one(nodes: &[u32], hosts: &[u32]) -> Goal {
    let nodes = nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect();
    Goal::ReplaceOneByOne { nodes, hosts: hosts.iter().map(|h| host(*h)).collect() }
}

/// Kills a node and makes its host unreachable.
fn lose(cluster: &mut Cluster, node: u32) {
    cluster.kill(node);
    cluster.hosts.insert(host(node), Fact::unknown("no route to host"));
}

case!(accepts_removing_a_dead_node_as_gone_with_warnings, 5, |c| { lose(&mut c, 5); c.set("ts.raft_log.sync_period", "10s"); gone(&[5]) }, refuse [], warn ["gone-last-copy"]);
case!(
    refuses_a_repair_that_must_change_a_setting_of_a_read_only_cluster,
    5,
    |c| {
        lose(&mut c, 5);
        c.set("default_transaction_read_only.enabled", "true");
        c.set("kv.allocator.ts_store_dead_rebalance.enabled", "false");
        gone(&[5])
    },
    refuse["settings-writable"],
    warn[]
);
case!(accepts_a_read_only_cluster_if_no_setting_changes, 5, |c| { c.set("default_transaction_read_only.enabled", "true"); scale_in(&[5]) }, refuse [], warn []);
case!(warns_about_a_build_after_the_newest_release, 5, |c| { c.all_nodes(|n| n.build = Some("V3.2.1-28-ga5c90efc1".into())); scale_in(&[5]) }, refuse [], warn ["version-known"]);
case!(
    refuses_to_remove_a_live_node_as_gone,
    5,
    |c| { gone(&[5]) },
    refuse["gone-down"],
    warn[]
);
case!(refuses_to_remove_only_one_of_two_dead_nodes, 6, |c| { lose(&mut c, 5); lose(&mut c, 6); gone(&[6]) }, refuse ["members-alive", "zone-need", "ranges-available"], warn ["hosts-of-members"]);
case!(refuses_to_remove_a_dead_node_from_three_members, 3, |c| { lose(&mut c, 3); gone(&[3]) }, refuse ["members-remain", "zone-need"], warn []);

#[test]
fn accepts_every_kind_of_change_on_a_healthy_cluster() {
    for (operation, kind) in [
        (scale_out(&[6]), OperationKind::Out),
        (scale_out(&[6, 7]), OperationKind::Out),
        (scale_in(&[5]), OperationKind::In),
        (scale_in(&[4, 5]), OperationKind::In),
        (replace(&[2], &[6]), OperationKind::Replace),
        (reach(&[1, 2, 3, 4]), OperationKind::In),
        (reach(&[1, 2, 3, 4, 6]), OperationKind::Replace),
    ] {
        for per_node in [1, 2] {
            let cluster = Cluster::with_stores(5, per_node);
            let assessment = cluster.assess(operation.clone());
            assert_eq!(assessment.change.kind, kind);
            assert!(!assessment.refused(), "{operation:?}: {:#?}", assessment.findings);
            assert_eq!(checks(&assessment, Severity::Warn), Vec::<String>::new());
        }
    }
}

#[test]
fn a_fulfilled_request_resolves_to_no_change() {
    let mut cluster = Cluster::new(5);
    cluster.remove(5);
    for operation in [
        reach(&[1, 2, 3, 4]),
        scale_out(&[4]),
        scale_in(&[5]),
        Goal::ScaleIn { nodes: vec![NodeRef::Host(host(5))] },
    ] {
        let assessment = cluster.assess(operation.clone());
        assert_eq!(assessment.change.kind, OperationKind::Nothing, "{operation:?}");
        assert!(!assessment.refused(), "{operation:?}: {:#?}", assessment.findings);
        assert!(checks(&assessment, Severity::Warn).is_empty(), "{operation:?}: {:#?}", assessment.findings);
    }
    // A request with nothing to do is not refused for a problem that would block a change.
    cluster.kill(2);
    let assessment = cluster.assess(scale_out(&[4]));
    assert_eq!(assessment.change.kind, OperationKind::Nothing);
    assert!(!assessment.refused());
    assert_eq!(checks(&assessment, Severity::Warn), ["members-alive"]);
    // A member list is not fulfilled while a listed member is down.
    assert_eq!(checks(&cluster.assess(reach(&[1, 2, 3, 4])), Severity::Refuse), ["members-alive"]);
}

#[test]
fn informational_findings_match_the_snapshot() {
    let mut cluster = Cluster::new(5);
    cluster.remove(5);
    cluster.set("kv.allocator.ts_store_dead_rebalance.enabled", "false");
    let out = cluster.assess(scale_out(&[4, 5]));
    let mut single = Cluster::new(3);
    single.all_nodes(|n| n.start_mode = Some(StartMode::SingleReplica));
    single.spread();
    let mut old = Cluster::new(5);
    old.all_nodes(|n| n.build = Some("V3.1.0".into()));
    let informed = |a: &Assessment| {
        let lines: Vec<String> =
            a.findings.iter().filter(|f| f.severity == Severity::Info).map(ToString::to_string).collect();
        lines.join("\n")
    };
    let text = format!(
        "-- scale-out of a member and of a removed node's host\n{}\n-- scale-in from 5 to 4\n{}\n-- single-replica scale-out\n{}\n-- replace on V3.1.0\n{}",
        informed(&out),
        informed(&Cluster::new(5).assess(scale_in(&[5]))),
        informed(&single.assess(scale_out(&[4]))),
        informed(&old.assess(replace(&[5], &[6])))
    );
    assert!(!single.assess(scale_out(&[4])).refused());
    insta::with_settings!({ prepend_module_to_snapshot => false, snapshot_path => "snapshots/assess", omit_expression => true }, {
        insta::assert_snapshot!("information", text);
    });
}

// ---- the request

case!(refuses_an_unknown_node_id, 4, |c| { scale_in(&[9]) }, refuse ["targets-known"], warn []);
case!(refuses_a_node_named_twice, 5, |c| {
    Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(5)), NodeRef::Host(host(5))] }
}, refuse ["targets-known"], warn []);
case!(refuses_to_remove_a_host_without_a_node, 4, |c| { Goal::ScaleIn { nodes: vec![NodeRef::Host(host(9))] } },
    refuse ["targets-known"], warn []);
case!(refuses_to_remove_an_unconfigured_host, 4, |c| { Goal::ScaleIn { nodes: vec![NodeRef::Host("elsewhere".into())] } },
    refuse ["hosts-known"], warn []);
case!(
    refuses_a_host_whose_address_two_nodes_advertise,
    5,
    |c| {
        c.node_row(4).address = Some(address(5));
        c.node_row(4).sql_address = Some(address(5));
        Goal::ScaleIn { nodes: vec![NodeRef::Host(host(5))] }
    },
    refuse["targets-known"],
    warn["members-addresses"]
);
case!(refuses_a_misspelt_host_and_suggests_the_name, 4, |c| { Goal::ScaleIn { nodes: vec![NodeRef::Host("H4".into())] } },
    refuse ["hosts-known"], warn []);
case!(refuses_an_address_in_place_of_a_host_name, 4, |c| { Goal::ScaleIn { nodes: vec![NodeRef::parse(&address(4).to_string())] } },
    refuse ["hosts-known"], warn []);
// All members leave, but each can serve as a gateway until its turn.
case!(accepts_replacing_all_three_nodes_one_by_one, 3, |c| { one_by_one(&[1, 2, 3], &[6, 7, 8]) }, refuse [], warn []);
case!(refuses_a_leaving_host_that_rejoins_in_the_same_replacement, 5, |c| { one_by_one(&[1, 2], &[6, 1]) }, refuse ["hosts-known"], warn []);
case!(refuses_to_add_an_unconfigured_host, 4, |c| { Goal::ScaleOut { hosts: vec!["elsewhere".into()] } },
    refuse ["hosts-known"], warn []);
case!(refuses_a_new_host_named_twice, 4, |c| { scale_out(&[5, 5]) }, refuse ["hosts-known"], warn []);
case!(refuses_two_hosts_with_the_same_address, 4, |c| {
    c.inventory.hosts.get_mut(&host(6)).unwrap().address = address(5);
    scale_out(&[5])
}, refuse ["hosts-known"], warn []);
case!(refuses_a_new_host_at_the_address_of_a_dead_member, 5, |c| { c.kill(5); scale_out(&[5, 6]) },
    refuse ["hosts-known"], warn ["members-alive", "ranges-replicated"]);
case!(refuses_a_new_host_at_the_address_of_a_leaving_node, 5, |c| { c.mark(5); scale_out(&[5, 6]) },
    refuse ["hosts-known", "none-leaving"], warn []);
case!(
    refuses_a_new_host_whose_removed_node_still_runs,
    5,
    |c| {
        c.mark(5);
        c.empty(5);
        scale_out(&[5])
    },
    refuse["hosts-known"],
    warn["drained-still-running"]
);
case!(refuses_to_replace_a_node_with_its_own_host, 4, |c| { replace(&[4], &[4]) }, refuse ["hosts-known"], warn []);
case!(refuses_a_replacement_without_new_hosts, 4, |c| { replace(&[4], &[]) }, refuse ["targets-known"], warn []);
case!(refuses_a_member_list_if_a_node_address_is_unknown, 5, |c| {
    c.node_row(5).address = None;
    c.store_row(5).node_address = None;
    reach(&[1, 2, 3, 4])
},  refuse ["targets-known"], warn []);

// ---- the cluster

case!(
    refuses_if_liveness_is_unreadable,
    4,
    |c| {
        c.failing.push(("Liveness", "10.0.0.1:26257: timed out"));
        scale_in(&[4])
    },
    refuse["targets-known"],
    warn["cluster-readable"]
);
case!(refuses_an_uninitialised_cluster, 4, |c| { c.failing.push(("1:Cluster", "10.0.0.1:26257: not initialised")); scale_in(&[4]) },
    refuse ["cluster-readable", "admin-role"], warn []);
case!(refuses_a_user_without_the_admin_role, 4, |c| { c.is_admin = Some(false); scale_out(&[5]) }, refuse ["admin-role"], warn []);
case!(refuses_gateways_of_different_clusters, 4, |c| { c.view_cluster.insert(2, "another".into()); scale_out(&[5]) },
    refuse ["gateways-agree"], warn []);
case!(refuses_if_gateways_see_different_members, 4, |c| {
    let mut other = c.liveness.clone();
    other.pop();
    other[1].decommissioning = Some(true);
    c.view_liveness.insert(3, other);
    scale_out(&[5])
}, refuse ["gateways-agree"], warn []);
case!(refuses_a_scale_in_with_one_remaining_gateway, 4, |c| { c.views = vec![4]; scale_in(&[4]) }, refuse ["two-gateways"], warn []);
case!(warns_about_a_scale_out_with_one_gateway, 4, |c| { c.views.clear(); scale_out(&[5]) }, refuse [], warn ["two-gateways"]);
case!(refuses_a_scale_in_if_the_second_gateway_does_not_answer, 4, |c| {
    c.views = vec![2];
    c.failing.push(("2:Liveness", "10.0.0.2:26257: refused"));
    scale_in(&[4])
}, refuse ["two-gateways"], warn []);
case!(warns_about_clock_skew_between_gateways, 4, |c| {
    c.view_offset.insert(2, SignedDuration::from_millis(900));
    c.view_offset.insert(3, SignedDuration::from_millis(-700));
    scale_in(&[4])
}, refuse [], warn ["clock-skew"]);

// ---- the members

case!(refuses_if_the_membership_of_a_node_is_unknown, 5, |c| { c.live_row(3).decommissioning = None; scale_in(&[5]) },
    refuse ["members-known"], warn []);
case!(refuses_if_gossip_lacks_the_descriptor_of_a_live_node, 5, |c| { c.nodes.retain(|n| n.node_id.0 != 3); scale_out(&[6]) },
    refuse ["members-described", "start-mode"], warn ["members-alive"]);
case!(refuses_a_scale_in_while_a_member_is_dead, 5, |c| { c.kill(3); scale_in(&[5]) },
    refuse ["members-alive", "ranges-replicated"], warn []);
case!(refuses_a_replacement_while_a_member_is_dead, 5, |c| { c.kill(3); replace(&[5], &[6]) },
    refuse ["members-alive", "zone-need", "ranges-replicated"], warn []);
case!(warns_about_a_scale_out_while_a_member_is_dead, 5, |c| { c.kill(3); scale_out(&[6]) },
    refuse [], warn ["members-alive", "ranges-replicated"]);
case!(warns_about_a_scale_out_while_a_dead_member_is_missing_from_gossip, 5, |c| {
    c.kill(3);
    c.nodes.retain(|n| n.node_id.0 != 3);
    scale_out(&[6])
}, refuse [], warn ["members-alive", "ranges-replicated"]);
case!(refuses_a_scale_in_if_gossip_reports_a_member_as_not_live, 5, |c| { c.node_row(3).is_live = Some(false); scale_in(&[5]) },
    refuse ["members-alive"], warn []);
case!(refuses_an_ordinary_scale_in_of_a_dead_node, 5, |c| { c.kill(5); scale_in(&[5]) }, refuse ["target-alive", "ranges-replicated"], warn []);
case!(refuses_a_scale_in_while_a_member_is_draining, 5, |c| { c.live_row(3).draining = Some(true); scale_in(&[5]) },
    refuse ["none-draining"], warn []);
case!(warns_about_a_scale_out_while_a_member_is_draining, 5, |c| { c.live_row(3).draining = Some(true); scale_out(&[6]) },
    refuse [], warn ["none-draining"]);
case!(refuses_while_a_member_is_upgrading, 5, |c| { c.live_row(3).upgrading = Some(true); scale_out(&[6]) },
    refuse ["none-upgrading"], warn []);
case!(refuses_while_another_node_is_decommissioning, 6, |c| { c.mark(6); scale_in(&[5]) }, refuse ["none-leaving"], warn []);
case!(refuses_a_node_that_is_already_decommissioning, 5, |c| { c.mark(5); scale_in(&[5]) }, refuse ["none-leaving"], warn []);
case!(accepts_a_node_that_is_already_decommissioned_and_empty, 5, |c| { c.mark(5); c.empty(5); scale_in(&[5]) }, refuse [], warn []);
case!(warns_about_a_decommissioned_node_that_still_runs, 6, |c| { c.mark(6); c.empty(6); scale_in(&[5]) },
    refuse [], warn ["drained-still-running"]);

// ---- modes and releases

case!(refuses_if_the_start_mode_is_missing, 4, |c| { c.all_nodes(|n| n.start_mode = None); scale_out(&[5]) },
    refuse ["members-described", "start-mode"], warn []);
case!(refuses_an_unrecognised_start_mode, 4, |c| { c.all_nodes(|n| n.start_mode = Some("start-other".into())); scale_out(&[5]) },
    refuse ["start-mode"], warn []);
case!(refuses_mixed_start_modes, 4, |c| { c.node_row(3).start_mode = Some(StartMode::SingleReplica); scale_out(&[5]) },
    refuse ["start-mode"], warn []);
case!(refuses_to_scale_a_single_node_cluster, 1, |c| { c.all_nodes(|n| n.start_mode = Some(StartMode::SingleNode)); scale_out(&[2]) },
    refuse ["start-mode"], warn ["two-gateways", "ranges-replicated"]);
case!(refuses_a_scale_in_of_a_single_replica_cluster, 4, |c| {
    c.all_nodes(|n| n.start_mode = Some(StartMode::SingleReplica));
    c.spread();
    scale_in(&[4])
}, refuse ["single-replica-scale-in"], warn []);
case!(refuses_a_release_that_is_too_old, 4, |c| { c.all_nodes(|n| n.build = Some("V2.2.0".into()));
    c.host_mut(5).build = Fact::Known("V2.2.0".into()); scale_out(&[5]) },
    refuse ["version-supported"], warn []);
case!(refuses_mixed_releases, 4, |c| { c.node_row(2).build = Some("V3.2.0".into()); scale_in(&[4]) },
    refuse ["version-uniform"], warn []);
case!(warns_about_a_newer_release, 4, |c| { c.all_nodes(|n| n.build = Some("V4.0.0".into())); scale_in(&[4]) },
    refuse [], warn ["version-known"]);
case!(only_notes_a_newer_patch_release, 4, |c| { c.all_nodes(|n| n.build = Some("V3.2.2".into())); scale_in(&[4]) },
    refuse [], warn []);
case!(warns_about_an_unparsable_release, 4, |c| { c.all_nodes(|n| n.build = Some("unknown".into())); scale_in(&[4]) },
    refuse [], warn ["version-known"]);

// ---- the number of remaining members

case!(refuses_a_scale_in_that_leaves_two_members, 3, |c| { scale_in(&[3]) }, refuse ["members-remain", "zone-need"], warn []);
case!(refuses_a_replacement_that_leaves_two_members, 4, |c| { replace(&[2, 3, 4], &[5]) }, refuse ["two-gateways", "members-remain", "zone-need"], warn []);
case!(refuses_if_a_replication_factor_is_unknown, 5, |c| { c.zones[2].full_config_sql = None; scale_in(&[5]) },
    refuse ["zone-need", "ranges-available"], warn []);
case!(refuses_if_zones_are_unreadable, 5, |c| { c.failing.push(("Zones", "permission denied")); scale_in(&[5]) },
    refuse ["zone-need", "ranges-available", "constraints-block"], warn []);

// ---- ranges

case!(refuses_if_ranges_are_unreadable, 5, |c| { c.failing.push(("Ranges", "timed out")); scale_out(&[6]) },
    refuse ["ranges-available"], warn []);
case!(refuses_if_a_range_is_unavailable, 5, |c| {
    c.kill(4);
    c.kill(5);
    c.ranges[6].replicas = vec![StoreId(110), StoreId(140), StoreId(150)];
    scale_out(&[6])
}, refuse ["ranges-available"], warn ["members-alive", "ranges-replicated"]);
case!(refuses_a_scale_in_if_a_range_is_under_replicated, 5, |c| { c.ranges[6].replicas.pop(); scale_in(&[5]) },
    refuse ["ranges-replicated"], warn []);
case!(refuses_a_scale_in_if_a_replica_is_on_an_unknown_store, 5, |c| { c.ranges[6].replicas[0] = StoreId(999); scale_in(&[5]) },
    refuse ["ranges-mapped"], warn []);
case!(warns_if_a_partition_may_need_more_replicas, 5, |c| {
    c.zones.push(partition(1, "a", 5, "num_replicas = 5"));
    scale_in(&[5])
}, refuse [], warn ["ranges-unclear"]);
case!(warns_about_a_truncated_table_with_one_replica, 5, |c| {
    let id = c.ranges[6].start_key.split('/').nth(2).unwrap().parse().unwrap();
    c.zones.push(kwdb_scale_core::rows::ZoneRow { zone_id: id, ..Default::default() });
    c.ranges[6].replicas.truncate(1);
    scale_in(&[5])
}, refuse [], warn ["ranges-unclear"]);
case!(warns_while_a_replica_is_being_moved, 5, |c| { c.ranges[3].learners.push(StoreId(110)); scale_in(&[5]) },
    refuse [], warn ["moves-under-way"]);
case!(refuses_a_scale_in_if_metrics_report_under_replicated_ranges, 5, |c| { c.store_row(2).ranges_underreplicated = Some(3); scale_in(&[5]) },
    refuse ["page-query"], warn []);
case!(refuses_a_scale_in_if_a_health_metric_is_null, 5, |c| { c.store_row(2).ranges_unavailable = None; scale_in(&[5]) },
    refuse ["page-query"], warn []);
case!(refuses_a_scale_in_if_a_node_status_is_stale, 5, |c| {
    let old = c.now - SignedDuration::from_secs(90);
    c.store_row(2).updated_at = Some(old);
    scale_in(&[5])
}, refuse ["status-fresh"], warn []);
case!(refuses_a_scale_in_if_a_node_status_is_missing, 6, |c| {
    c.stores.retain(|s| s.node_id.0 != 6);
    let known: Vec<StoreId> = c.stores.iter().map(|s| s.store_id).collect();
    c.ranges.iter_mut().for_each(|r| r.replicas.retain(|s| known.contains(s)));
    c.spread_known();
    scale_in(&[5])
}, refuse ["status-fresh"], warn []);
case!(warns_about_replicas_that_kwdb_cannot_place, 5, |c| { c.store_row(2).replicate_purgatory = Some(2); scale_in(&[5]) },
    refuse [], warn ["purgatory"]);

// ---- zones and jobs

case!(refuses_if_a_constraint_allows_too_few_remaining_nodes, 4, |c| {
    c.zones.push(partition(1, "a", 3, "constraints = '[-region=NODE3]'"));
    c.ranges[8].replicas = vec![StoreId(110), StoreId(120), StoreId(140)];
    scale_in(&[4])
}, refuse ["constraints-block"], warn []);
case!(refuses_if_a_constraint_pins_one_replica_to_the_leaving_node, 5, |c| {
    c.zones.push(partition(1, "a", 3, "num_replicas = 3,\n\tconstraints = '{+region=NODE1: 1, +region=NODE5: 1}'"));
    scale_in(&[5])
}, refuse ["constraints-block"], warn []);
case!(refuses_if_a_constraint_allows_only_the_leaving_node, 5, |c| {
    c.zones.push(partition(1, "a", 3, "constraints = '[+region=NODE5]'"));
    scale_in(&[5])
}, refuse ["constraints-block"], warn []);
case!(refuses_if_a_new_host_is_not_known_to_meet_a_constraint, 5, |c| {
    c.zones.push(partition(1, "a", 3, "constraints = '[+region=NODE5]'"));
    replace(&[5], &[6])
}, refuse ["constraints-block"], warn []);
case!(only_warns_about_a_time_series_constraint_that_kwdb_ignores, 5, |c| {
    c.zones.push(partition(1, "a", 3, "constraints = '[+region=NODE5]'"));
    c.ranges[8].kind = RangeKind::TimeSeries;
    c.ranges[8].table_id = Some(79);
    scale_in(&[5])
}, refuse [], warn ["constraints-name", "ts-disk-unknown"]);
case!(warns_if_a_constraint_or_lease_preference_names_the_leaving_node, 5, |c| {
    c.zones.push(partition(1, "a", 3, "constraints = '[-region=NODE5]',\n\tlease_preferences = '[[+region=NODE5], [+region=NODE1]]'"));
    scale_in(&[5])
}, refuse [], warn ["constraints-name", "lease-preferences"]);
case!(refuses_an_unparsable_constraint, 5, |c| {
    c.zones.push(partition(1, "a", 3, "constraints = 'what'"));
    scale_in(&[5])
}, refuse ["constraints-block"], warn []);
case!(refuses_a_scale_in_during_a_schema_change, 5, |c| { c.jobs.push(job("SCHEMA CHANGE", "running")); scale_in(&[5]) },
    refuse ["jobs"], warn []);
case!(warns_about_a_scale_out_during_an_import, 5, |c| { c.jobs.push(job("IMPORT", "running")); scale_out(&[6]) },
    refuse [], warn ["jobs"]);
case!(refuses_a_scale_in_if_jobs_are_unreadable, 5, |c| { c.failing.push(("Jobs", "timed out")); scale_in(&[5]) }, refuse ["jobs"], warn []);

// ---- hosts

case!(refuses_a_new_host_that_was_not_inspected, 4, |c| { c.hosts.remove(&host(5)); scale_out(&[5]) }, refuse ["host-facts"], warn []);
case!(refuses_an_unreachable_new_host, 4, |c| { c.hosts.insert(host(5), Fact::unknown("connection refused")); scale_out(&[5]) },
    refuse ["host-facts"], warn []);
case!(refuses_a_new_host_whose_store_has_data, 4, |c| {
    c.host_mut(5).stores[0].content = Fact::Known(StoreContent::InUse(vec!["kwbase.start_mode".into(), "CURRENT".into()]));
    scale_out(&[5])
}, refuse ["host-store-empty"], warn []);
case!(refuses_a_new_host_whose_store_is_unreadable, 4, |c| {
    c.host_mut(5).stores[0].content = Fact::unknown("permission denied");
    replace(&[4], &[5])
}, refuse ["host-store-empty"], warn []);
case!(refuses_a_new_host_without_stores, 4, |c| { c.host_mut(5).stores.clear(); scale_out(&[5]) },
    refuse ["host-store-empty"], warn []);
case!(refuses_a_new_host_with_another_release, 4, |c| { c.host_mut(5).build = Fact::Known("V3.1.0".into()); scale_out(&[5]) },
    refuse ["host-version"], warn []);
case!(refuses_a_new_host_without_kwbase, 4, |c| { c.host_mut(5).build = Fact::unknown("kwbase is not there"); scale_out(&[5]) },
    refuse ["host-version"], warn []);
case!(refuses_a_new_host_whose_port_is_in_use, 4, |c| { c.host_mut(5).listening = Fact::Known(vec![address(5)]); scale_out(&[5]) },
    refuse ["host-ports-free"], warn []);
case!(refuses_a_new_host_whose_open_ports_are_unknown, 4, |c| { c.host_mut(5).listening = Fact::unknown("no answer"); scale_out(&[5]) },
    refuse ["host-ports-free"], warn []);
case!(refuses_a_secure_host_in_an_insecure_cluster, 4, |c| { c.host_mut(5).secure = true; scale_out(&[5]) },
    refuse ["host-secure"], warn []);
case!(warns_about_a_new_host_without_credentials, 4, |c| { c.host_mut(5).can_authenticate = Fact::Known(false); scale_out(&[5]) },
    refuse [], warn ["host-credentials"]);
case!(warns_about_a_new_host_with_a_loopback_address, 4, |c| {
    c.inventory.hosts.get_mut(&host(5)).unwrap().address = Address::new("127.0.0.1:26261");
    scale_out(&[5])
}, refuse [], warn ["host-address"]);
case!(warns_about_a_new_host_at_localhost_in_mixed_case, 4, |c| {
    c.inventory.hosts.get_mut(&host(5)).unwrap().address = Address::new("LocalHost:26261");
    scale_out(&[5])
}, refuse [], warn ["host-address"]);
case!(refuses_a_new_host_that_advertises_a_wildcard_address, 4, |c| {
    let entry = c.inventory.hosts.get_mut(&host(5)).unwrap();
    entry.address = Address::new("0.0.0.0:26257");
    entry.sql_address = Some(Address::new("[::]:26258"));
    scale_out(&[5])
}, refuse ["host-advertised"], warn []);
case!(refuses_a_new_host_that_advertises_only_a_port, 4, |c| {
    c.inventory.hosts.get_mut(&host(5)).unwrap().address = Address::new(":26257");
    replace(&[4], &[5])
}, refuse ["host-advertised"], warn []);
case!(accepts_if_only_the_control_host_can_run_decommission, 4, |c| {
    for n in 1..=3 { c.inventory.hosts.remove(&host(n)); }
    c.inventory.control = Some(host(9));
    c.hosts.insert(host(9), c.hosts[&host(1)].clone());
    scale_in(&[4])
}, refuse [], warn []);
case!(refuses_if_no_host_can_run_decommission, 4, |c| {
    for n in 1..=3 { c.host_mut(n).can_authenticate = Fact::Known(false); }
    c.hosts.remove(&host(2));
    c.inventory.hosts.remove(&host(3));
    scale_in(&[4])
}, refuse ["marking-host"], warn []);
case!(accepts_hosts_without_kwbase_if_the_admin_rpc_decommissions, 4, |c| {
    for n in 1..=4 { c.host_mut(n).build = Fact::unknown("kwbase is not there"); }
    c.hosts.insert(host(2), Fact::unknown("no route to host"));
    c.means = Some(rpc(false));
    scale_in(&[4])
}, refuse [], warn ["hosts-of-members"]);
case!(refuses_hosts_without_kwbase_if_they_decommission_despite_the_admin_rpc, 4, |c| {
    for n in 1..=3 { c.host_mut(n).build = Fact::unknown("kwbase is not there"); }
    c.means = Some(rpc(true));
    scale_in(&[4])
}, refuse ["marking-host"], warn []);
case!(refuses_to_stop_a_service_on_a_host_without_kwbase, 4, |c| {
    let leaving = c.host_mut(4);
    leaving.by_service = true;
    leaving.build = Fact::unknown("kwbase is not there");
    c.means = Some(rpc(false));
    scale_in(&[4])
}, refuse ["stopping-host"], warn []);

case!(
    refuses_to_stop_a_service_on_an_unreachable_host,
    4,
    |c| {
        c.hosts.insert(host(4), Fact::unknown("no route to host"));
        c.owned = [host(4)].into();
        c.means = Some(rpc(false));
        scale_in(&[4])
    },
    refuse["stopping-host"],
    warn["hosts-of-members"]
);
case!(
    refuses_if_it_is_unknown_whether_a_service_restarts_the_leaving_node,
    4,
    |c| {
        c.hosts.insert(host(4), Fact::unknown("no route to host"));
        c.owned = [host(3)].into();
        scale_in(&[4])
    },
    refuse["process-owner"],
    warn["hosts-of-members"]
);
case!(refuses_if_deploy_sh_cannot_run_on_the_leaving_host, 4, |c| {
    c.host_mut(4).script = script(&["no deploy.sh"], &address(4));
    scale_in(&[4])
}, refuse ["script-mark"], warn []);
case!(refuses_if_deploy_sh_would_decommission_other_nodes, 4, |c| {
    c.host_mut(4).script = script(&[], &address(3));
    scale_in(&[4])
}, refuse ["script-mark"], warn []);
case!(ignores_an_unusable_deploy_sh_if_the_admin_rpc_decommissions, 4, |c| {
    c.host_mut(4).script = script(&["no deploy.sh"], &address(4));
    c.means = Some(rpc(false));
    scale_in(&[4])
}, refuse [], warn []);
case!(accepts_if_deploy_sh_decommissions_only_its_own_node, 4, |c| {
    c.host_mut(4).script = script(&[], &address(4));
    scale_in(&[4])
}, refuse [], warn []);

fn script(unusable: &[&str], address: &Address) -> Option<Fact<ScriptFacts>> {
    let unusable = unusable.iter().map(ToString::to_string).collect();
    let address = Some(address.host().to_owned());
    Some(Fact::Known(ScriptFacts {
        unusable,
        unfit: vec![],
        archive: None,
        archive_fault: None,
        archive_authority: None,
        address,
    }))
}

fn rpc(marks_on_hosts: bool) -> Means {
    Means::AdminRpc { why: "node 1 takes it".into(), marks_on_hosts }
}

#[test]
fn reports_how_nodes_are_decommissioned_and_stopped() {
    let mut cluster = Cluster::new(4);
    let means_message = |c: &Cluster, operation| {
        let findings = c.assess(operation).findings;
        findings.into_iter().find(|f| f.check == "means").map(|f| f.message)
    };
    assert_eq!(means_message(&cluster, scale_in(&[4])), None);
    cluster.means = Some(rpc(true));
    let text = "nodes are marked and counted by the admin RPC (node 1 takes it; marks by commands on hosts)";
    assert_eq!(means_message(&cluster, scale_in(&[4])).as_deref(), Some(text));
    let text = "new nodes report their readiness through the admin RPC (node 1 takes it)";
    assert_eq!(means_message(&cluster, scale_out(&[5])).as_deref(), Some(text));
    cluster.host_mut(4).script = script(&[], &address(4));
    cluster.owned = [host(4)].into();
    let evidence: Vec<String> = cluster
        .assess(scale_in(&[4]))
        .findings
        .into_iter()
        .filter(|f| f.check == "means")
        .flat_map(|f| f.evidence)
        .collect();
    let marked = "node 4 is marked by deploy.sh decommission on host h4";
    let stopped = "node 4 is stopped through its service manager on host h4";
    assert_eq!(evidence, [marked, stopped]);
    cluster.means = Some(Means::CommandLine { why: "as asked".into(), refused: None });
    let text = "whether new nodes are ready is judged by SQL (as asked)";
    assert_eq!(means_message(&cluster, scale_out(&[5])).as_deref(), Some(text));
    let text = "nodes are marked and counted by the command line (as asked)";
    assert_eq!(means_message(&cluster, scale_in(&[4])).as_deref(), Some(text));
}

// ---- disks and settings

case!(refuses_a_scale_in_if_a_remaining_disk_is_full, 5, |c| { let s = c.store_row(2); s.available = Some(1 << 30); s.used = Some(60 << 30); scale_in(&[5]) },
    refuse ["disk-full"], warn []);
case!(warns_if_a_disk_would_be_nearly_full_afterwards, 4, |c| {
    let s = c.store_row(2);
    s.available = Some(10 << 30);
    s.used = Some(80 << 30);
    scale_in(&[4])
}, refuse [], warn ["disk-projected", "disk-free"]);
case!(warns_if_free_disk_space_is_unknown, 5, |c| { c.store_row(2).available = None; scale_in(&[5]) }, refuse [], warn ["disk-unknown"]);
case!(warns_if_a_leaving_store_reports_zero_used_bytes, 5, |c| { c.store_row(5).used = Some(0); scale_in(&[5]) },
    refuse [], warn ["disk-unknown"]);
case!(warns_if_settings_are_unreadable, 4, |c| { c.failing.push(("Settings", "timed out")); scale_out(&[5]) },
    refuse [], warn ["settings-known"]);
case!(warns_about_a_scale_out_while_time_series_rebalancing_is_off, 4, |c| { c.set("kv.allocator.ts_consider_rebalance.enabled", "false"); scale_out(&[5]) },
    refuse [], warn ["ts-rebalance-off"]);

#[test]
fn warns_of_nodes_on_one_machine_unless_their_localities_say_so() {
    let is_warned = |host: &str, locality: Option<&str>| {
        let mut cluster = Cluster::new(5);
        for node in [2, 3] {
            let row = cluster.node_row(node);
            row.address = Some(Address::new(format!("{host}:2625{node}")));
            row.locality = locality.map(Into::into).or(row.locality.take());
        }
        cluster.assess(scale_in(&[5])).findings.iter().any(|finding| finding.check == "locality-machine")
    };

    assert!(is_warned("10.9.9.9", None));
    assert!(!is_warned("10.9.9.9", Some("machine=a")));
    assert!(!is_warned("127.0.0.1", None));
}
