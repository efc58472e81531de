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
fn assert_findings(name: &str, assessment: &Assessment, refuse: &[&str], warn: &[&str]) {
    assert_eq!(
        checks_with(assessment, Severity::Refuse),
        refuse,
        "{name}: refusals\n{:#?}",
        assessment.findings
    );
    assert_eq!(checks_with(assessment, Severity::Warn), warn, "{name}: warnings\n{:#?}", assessment.findings);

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

/// Defines a test that changes a healthy cluster as `given` says, assesses the request, and expects exactly
/// these checks to refuse and to warn. The text of the findings must match the snapshot with the test's name.
macro_rules! case {
    (
        $name:ident,
        nodes: $nodes:literal,
        $(given: |$changed:ident| $change:block,)?
        request: $request:expr,
        refused_by: $refuse:expr,
        warned_by: $warn:expr,
    ) => {
        #[test]
        fn $name() {
            let cluster = Cluster::new($nodes);
            $(let cluster = {
                let mut $changed = cluster;
                $change;
                $changed
            };)?
            assert_findings(stringify!($name), &cluster.assess($request), &$refuse, &$warn);
        }
    };
}

fn scale_in_gone(nodes: &[u32]) -> Goal {
    Goal::ScaleInGone { nodes: nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect() }
}

fn one_by_one(nodes: &[u32], hosts: &[u32]) -> Goal {
    let nodes = nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect();
    Goal::ReplaceOneByOne { nodes, hosts: hosts.iter().map(|h| host(*h)).collect() }
}

/// Kills a node and makes its host unreachable.
fn lose_machine(cluster: &mut Cluster, node: u32) {
    cluster.kill(node);
    cluster.hosts.insert(host(node), Fact::unknown("no route to host"));
}

case! {
    accepts_removing_a_dead_node_as_gone_with_warnings,
    nodes: 5,
    given: |cluster| {
        lose_machine(&mut cluster, 5);
        // With this setting, the dead node may hold the only copy of some time-series rows.
        cluster.set("ts.raft_log.sync_period", "10s");
    },
    request: scale_in_gone(&[5]),
    refused_by: [],
    warned_by: ["gone-last-copy"],
}

case! {
    refuses_a_repair_that_must_change_a_setting_of_a_read_only_cluster,
    nodes: 5,
    given: |cluster| {
        lose_machine(&mut cluster, 5);
        cluster.set("default_transaction_read_only.enabled", "true");
        // The repair would have to switch this setting on.
        cluster.set("kv.allocator.ts_store_dead_rebalance.enabled", "false");
    },
    request: scale_in_gone(&[5]),
    refused_by: ["settings-writable"],
    warned_by: [],
}

case! {
    accepts_a_read_only_cluster_if_no_setting_changes,
    nodes: 5,
    given: |cluster| {
        cluster.set("default_transaction_read_only.enabled", "true");
    },
    request: scale_in(&[5]),
    refused_by: [],
    warned_by: [],
}

case! {
    warns_about_a_build_after_the_newest_release,
    nodes: 5,
    given: |cluster| {
        cluster.edit_all_nodes(|node| node.build = Some("V3.2.1-28-ga5c90efc1".into()));
    },
    request: scale_in(&[5]),
    refused_by: [],
    warned_by: ["version-known"],
}

case! {
    refuses_to_remove_a_live_node_as_gone,
    nodes: 5,
    request: scale_in_gone(&[5]),
    refused_by: ["gone-down"],
    warned_by: [],
}

case! {
    refuses_to_remove_only_one_of_two_dead_nodes,
    nodes: 6,
    given: |cluster| {
        lose_machine(&mut cluster, 5);
        lose_machine(&mut cluster, 6);
    },
    request: scale_in_gone(&[6]),
    refused_by: ["members-alive", "zone-need", "ranges-available"],
    warned_by: ["hosts-of-members"],
}

case! {
    refuses_to_remove_a_dead_node_from_three_members,
    nodes: 3,
    given: |cluster| {
        lose_machine(&mut cluster, 3);
    },
    request: scale_in_gone(&[3]),
    refused_by: ["members-remain", "zone-need"],
    warned_by: [],
}

#[test]
fn accepts_every_kind_of_change_on_a_healthy_cluster() {
    // The members are 1 to 5. `reach` asks for exactly the listed members.
    for (operation, kind) in [
        (scale_out(&[6]), OperationKind::Out),
        (scale_out(&[6, 7]), OperationKind::Out),
        (scale_in(&[5]), OperationKind::In),
        (scale_in(&[4, 5]), OperationKind::In),
        (replace(&[2], &[6]), OperationKind::Replace),
        (reach(&[1, 2, 3, 4]), OperationKind::In),
        (reach(&[1, 2, 3, 4, 6]), OperationKind::Replace),
    ] {
        for stores_per_node in [1, 2] {
            let cluster = Cluster::with_stores_per_node(5, stores_per_node);

            let assessment = cluster.assess(operation.clone());

            assert_eq!(assessment.change.kind, kind);
            assert!(!assessment.refused(), "{operation:?}: {:#?}", assessment.findings);
            assert_eq!(checks_with(&assessment, Severity::Warn), Vec::<String>::new());
        }
    }
}

#[test]
fn a_fulfilled_request_resolves_to_no_change() {
    let mut cluster = Cluster::new(5);
    cluster.remove(5);
    // Nodes 1 to 4 are members already, and node 5 has left. `reach` asks for exactly the listed members.
    for operation in [
        reach(&[1, 2, 3, 4]),
        scale_out(&[4]),
        scale_in(&[5]),
        Goal::ScaleIn { nodes: vec![NodeRef::Host(host(5))] },
    ] {
        let assessment = cluster.assess(operation.clone());
        assert_eq!(assessment.change.kind, OperationKind::Nothing, "{operation:?}");
        assert!(!assessment.refused(), "{operation:?}: {:#?}", assessment.findings);
        assert!(
            checks_with(&assessment, Severity::Warn).is_empty(),
            "{operation:?}: {:#?}",
            assessment.findings
        );
    }

    // A request with nothing to do is not refused for a problem that would block a change.
    cluster.kill(2);
    let assessment = cluster.assess(scale_out(&[4]));
    assert_eq!(assessment.change.kind, OperationKind::Nothing);
    assert!(!assessment.refused());
    assert_eq!(checks_with(&assessment, Severity::Warn), ["members-alive"]);

    // A member list is not fulfilled while a listed member is down.
    assert_eq!(checks_with(&cluster.assess(reach(&[1, 2, 3, 4])), Severity::Refuse), ["members-alive"]);
}

#[test]
fn informational_findings_match_the_snapshot() {
    let mut cluster = Cluster::new(5);
    cluster.remove(5);
    // This adds the note `ts-dead-rebalance-off`.
    cluster.set("kv.allocator.ts_store_dead_rebalance.enabled", "false");
    let out = cluster.assess(scale_out(&[4, 5]));

    let mut single = Cluster::new(3);
    single.edit_all_nodes(|node| node.start_mode = Some(StartMode::SingleReplica));
    single.spread_replicas();

    let mut old = Cluster::new(5);
    old.edit_all_nodes(|node| node.build = Some("V3.1.0".into()));

    let info_text = |a: &Assessment| {
        let lines: Vec<String> =
            a.findings.iter().filter(|f| f.severity == Severity::Info).map(ToString::to_string).collect();
        lines.join("\n")
    };
    let sections = [
        ("scale-out of a member and of a removed node's host", out),
        ("scale-in from 5 to 4", Cluster::new(5).assess(scale_in(&[5]))),
        ("single-replica scale-out", single.assess(scale_out(&[4]))),
        ("replace on V3.1.0", old.assess(replace(&[5], &[6]))),
    ];
    let text =
        sections.map(|(title, assessment)| format!("-- {title}\n{}", info_text(&assessment))).join("\n");

    assert!(!single.assess(scale_out(&[4])).refused(), "a single-replica cluster may grow");
    insta::with_settings!({ prepend_module_to_snapshot => false, snapshot_path => "snapshots/assess", omit_expression => true }, {
        insta::assert_snapshot!("information", text);
    });
}

// ---- the request

case! {
    refuses_an_unknown_node_id,
    nodes: 4,
    request: scale_in(&[9]),
    refused_by: ["targets-known"],
    warned_by: [],
}

case! {
    refuses_a_node_named_twice,
    nodes: 5,
    request: Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(5)), NodeRef::Host(host(5))] },
    refused_by: ["targets-known"],
    warned_by: [],
}

case! {
    refuses_to_remove_a_host_without_a_node,
    nodes: 4,
    request: Goal::ScaleIn { nodes: vec![NodeRef::Host(host(9))] },
    refused_by: ["targets-known"],
    warned_by: [],
}

case! {
    refuses_to_remove_an_unconfigured_host,
    nodes: 4,
    request: Goal::ScaleIn { nodes: vec![NodeRef::Host("elsewhere".into())] },
    refused_by: ["hosts-known"],
    warned_by: [],
}

case! {
    refuses_a_host_whose_address_two_nodes_advertise,
    nodes: 5,
    given: |cluster| {
        cluster.node_row(4).address = Some(address(5));
        cluster.node_row(4).sql_address = Some(address(5));
    },
    request: Goal::ScaleIn { nodes: vec![NodeRef::Host(host(5))] },
    refused_by: ["targets-known"],
    warned_by: ["members-addresses"],
}

case! {
    refuses_a_misspelt_host_and_suggests_the_name,
    nodes: 4,
    request: Goal::ScaleIn { nodes: vec![NodeRef::Host("H4".into())] },
    refused_by: ["hosts-known"],
    warned_by: [],
}

case! {
    refuses_an_address_in_place_of_a_host_name,
    nodes: 4,
    request: Goal::ScaleIn { nodes: vec![NodeRef::parse(&address(4).to_string())] },
    refused_by: ["hosts-known"],
    warned_by: [],
}

// All members leave, but each can serve as a gateway until its turn.
case! {
    accepts_replacing_all_three_nodes_one_by_one,
    nodes: 3,
    request: one_by_one(&[1, 2, 3], &[6, 7, 8]),
    refused_by: [],
    warned_by: [],
}

case! {
    refuses_a_leaving_host_that_rejoins_in_the_same_replacement,
    nodes: 5,
    request: one_by_one(&[1, 2], &[6, 1]),
    refused_by: ["hosts-known"],
    warned_by: [],
}

case! {
    refuses_to_add_an_unconfigured_host,
    nodes: 4,
    request: Goal::ScaleOut { hosts: vec!["elsewhere".into()] },
    refused_by: ["hosts-known"],
    warned_by: [],
}

case! {
    refuses_a_new_host_named_twice,
    nodes: 4,
    request: scale_out(&[5, 5]),
    refused_by: ["hosts-known"],
    warned_by: [],
}

case! {
    refuses_two_hosts_with_the_same_address,
    nodes: 4,
    given: |cluster| {
        cluster.inventory.hosts.get_mut(&host(6)).unwrap().address = address(5);
    },
    request: scale_out(&[5]),
    refused_by: ["hosts-known"],
    warned_by: [],
}

case! {
    refuses_a_new_host_at_the_address_of_a_dead_member,
    nodes: 5,
    given: |cluster| {
        cluster.kill(5);
    },
    request: scale_out(&[5, 6]),
    refused_by: ["hosts-known"],
    warned_by: ["members-alive", "ranges-replicated"],
}

case! {
    refuses_a_new_host_at_the_address_of_a_leaving_node,
    nodes: 5,
    given: |cluster| {
        cluster.mark(5);
    },
    request: scale_out(&[5, 6]),
    refused_by: ["hosts-known", "none-leaving"],
    warned_by: [],
}

case! {
    refuses_a_new_host_whose_removed_node_still_runs,
    nodes: 5,
    given: |cluster| {
        cluster.mark(5);
        cluster.empty(5);
    },
    request: scale_out(&[5]),
    refused_by: ["hosts-known"],
    warned_by: ["drained-still-running"],
}

case! {
    refuses_to_replace_a_node_with_its_own_host,
    nodes: 4,
    request: replace(&[4], &[4]),
    refused_by: ["hosts-known"],
    warned_by: [],
}

case! {
    refuses_a_replacement_without_new_hosts,
    nodes: 4,
    request: replace(&[4], &[]),
    refused_by: ["targets-known"],
    warned_by: [],
}

case! {
    refuses_a_member_list_if_a_node_address_is_unknown,
    nodes: 5,
    given: |cluster| {
        cluster.node_row(5).address = None;
        cluster.store_row(5).node_address = None;
    },
    request: reach(&[1, 2, 3, 4]),
    refused_by: ["targets-known"],
    warned_by: [],
}

// ---- the cluster

case! {
    refuses_if_liveness_is_unreadable,
    nodes: 4,
    given: |cluster| {
        cluster.fail_query("Liveness", "10.0.0.1:26257: timed out");
    },
    request: scale_in(&[4]),
    refused_by: ["targets-known"],
    warned_by: ["cluster-readable"],
}

case! {
    refuses_an_uninitialised_cluster,
    nodes: 4,
    given: |cluster| {
        cluster.fail_query_at_gateway(1, "Cluster", "10.0.0.1:26257: not initialised");
    },
    request: scale_in(&[4]),
    refused_by: ["cluster-readable", "admin-role"],
    warned_by: [],
}

case! {
    refuses_a_user_without_the_admin_role,
    nodes: 4,
    given: |cluster| {
        cluster.is_admin = Some(false);
    },
    request: scale_out(&[5]),
    refused_by: ["admin-role"],
    warned_by: [],
}

case! {
    refuses_gateways_of_different_clusters,
    nodes: 4,
    given: |cluster| {
        cluster.cluster_id_by_gateway.insert(2, "another".into());
    },
    request: scale_out(&[5]),
    refused_by: ["gateways-agree"],
    warned_by: [],
}

case! {
    refuses_if_gateways_see_different_members,
    nodes: 4,
    given: |cluster| {
        // Gateway 3 does not know node 4, and sees node 2 as decommissioning.
        let mut other = cluster.liveness.clone();
        other.pop();
        other[1].decommissioning = Some(true);
        cluster.liveness_by_gateway.insert(3, other);
    },
    request: scale_out(&[5]),
    refused_by: ["gateways-agree"],
    warned_by: [],
}

case! {
    refuses_a_scale_in_with_one_remaining_gateway,
    nodes: 4,
    given: |cluster| {
        // The only gateway besides node 1 is the leaving node.
        cluster.other_gateways = vec![4];
    },
    request: scale_in(&[4]),
    refused_by: ["two-gateways"],
    warned_by: [],
}

case! {
    warns_about_a_scale_out_with_one_gateway,
    nodes: 4,
    given: |cluster| {
        cluster.other_gateways.clear();
    },
    request: scale_out(&[5]),
    refused_by: [],
    warned_by: ["two-gateways"],
}

case! {
    refuses_a_scale_in_if_the_second_gateway_does_not_answer,
    nodes: 4,
    given: |cluster| {
        cluster.other_gateways = vec![2];
        cluster.fail_query_at_gateway(2, "Liveness", "10.0.0.2:26257: refused");
    },
    request: scale_in(&[4]),
    refused_by: ["two-gateways"],
    warned_by: [],
}

case! {
    warns_about_clock_skew_between_gateways,
    nodes: 4,
    given: |cluster| {
        cluster.clock_offset_by_gateway.insert(2, SignedDuration::from_millis(900));
        cluster.clock_offset_by_gateway.insert(3, SignedDuration::from_millis(-700));
    },
    request: scale_in(&[4]),
    refused_by: [],
    warned_by: ["clock-skew"],
}

// ---- the members

case! {
    refuses_if_the_membership_of_a_node_is_unknown,
    nodes: 5,
    given: |cluster| {
        cluster.liveness_row(3).decommissioning = None;
    },
    request: scale_in(&[5]),
    refused_by: ["members-known"],
    warned_by: [],
}

case! {
    refuses_if_gossip_lacks_the_descriptor_of_a_live_node,
    nodes: 5,
    given: |cluster| {
        cluster.nodes.retain(|node| node.node_id.0 != 3);
    },
    request: scale_out(&[6]),
    refused_by: ["members-described", "start-mode"],
    warned_by: ["members-alive"],
}

case! {
    refuses_a_scale_in_while_a_member_is_dead,
    nodes: 5,
    given: |cluster| {
        cluster.kill(3);
    },
    request: scale_in(&[5]),
    refused_by: ["members-alive", "ranges-replicated"],
    warned_by: [],
}

case! {
    refuses_a_replacement_while_a_member_is_dead,
    nodes: 5,
    given: |cluster| {
        cluster.kill(3);
    },
    request: replace(&[5], &[6]),
    refused_by: ["members-alive", "zone-need", "ranges-replicated"],
    warned_by: [],
}

case! {
    warns_about_a_scale_out_while_a_member_is_dead,
    nodes: 5,
    given: |cluster| {
        cluster.kill(3);
    },
    request: scale_out(&[6]),
    refused_by: [],
    warned_by: ["members-alive", "ranges-replicated"],
}

case! {
    warns_about_a_scale_out_while_a_dead_member_is_missing_from_gossip,
    nodes: 5,
    given: |cluster| {
        cluster.kill(3);
        cluster.nodes.retain(|node| node.node_id.0 != 3);
    },
    request: scale_out(&[6]),
    refused_by: [],
    warned_by: ["members-alive", "ranges-replicated"],
}

case! {
    refuses_a_scale_in_if_gossip_reports_a_member_as_not_live,
    nodes: 5,
    given: |cluster| {
        cluster.node_row(3).is_live = Some(false);
    },
    request: scale_in(&[5]),
    refused_by: ["members-alive"],
    warned_by: [],
}

case! {
    refuses_an_ordinary_scale_in_of_a_dead_node,
    nodes: 5,
    given: |cluster| {
        cluster.kill(5);
    },
    request: scale_in(&[5]),
    refused_by: ["target-alive", "ranges-replicated"],
    warned_by: [],
}

case! {
    refuses_a_scale_in_while_a_member_is_draining,
    nodes: 5,
    given: |cluster| {
        cluster.liveness_row(3).draining = Some(true);
    },
    request: scale_in(&[5]),
    refused_by: ["none-draining"],
    warned_by: [],
}

case! {
    warns_about_a_scale_out_while_a_member_is_draining,
    nodes: 5,
    given: |cluster| {
        cluster.liveness_row(3).draining = Some(true);
    },
    request: scale_out(&[6]),
    refused_by: [],
    warned_by: ["none-draining"],
}

case! {
    refuses_while_a_member_is_upgrading,
    nodes: 5,
    given: |cluster| {
        cluster.liveness_row(3).upgrading = Some(true);
    },
    request: scale_out(&[6]),
    refused_by: ["none-upgrading"],
    warned_by: [],
}

case! {
    refuses_while_another_node_is_decommissioning,
    nodes: 6,
    given: |cluster| {
        cluster.mark(6);
    },
    request: scale_in(&[5]),
    refused_by: ["none-leaving"],
    warned_by: [],
}

case! {
    refuses_a_node_that_is_already_decommissioning,
    nodes: 5,
    given: |cluster| {
        cluster.mark(5);
    },
    request: scale_in(&[5]),
    refused_by: ["none-leaving"],
    warned_by: [],
}

case! {
    accepts_a_node_that_is_already_decommissioned_and_empty,
    nodes: 5,
    given: |cluster| {
        cluster.mark(5);
        cluster.empty(5);
    },
    request: scale_in(&[5]),
    refused_by: [],
    warned_by: [],
}

case! {
    warns_about_a_decommissioned_node_that_still_runs,
    nodes: 6,
    given: |cluster| {
        cluster.mark(6);
        cluster.empty(6);
    },
    request: scale_in(&[5]),
    refused_by: [],
    warned_by: ["drained-still-running"],
}

// ---- modes and releases

case! {
    refuses_if_the_start_mode_is_missing,
    nodes: 4,
    given: |cluster| {
        cluster.edit_all_nodes(|node| node.start_mode = None);
    },
    request: scale_out(&[5]),
    refused_by: ["members-described", "start-mode"],
    warned_by: [],
}

case! {
    refuses_an_unrecognised_start_mode,
    nodes: 4,
    given: |cluster| {
        cluster.edit_all_nodes(|node| node.start_mode = Some("start-other".into()));
    },
    request: scale_out(&[5]),
    refused_by: ["start-mode"],
    warned_by: [],
}

case! {
    refuses_mixed_start_modes,
    nodes: 4,
    given: |cluster| {
        cluster.node_row(3).start_mode = Some(StartMode::SingleReplica);
    },
    request: scale_out(&[5]),
    refused_by: ["start-mode"],
    warned_by: [],
}

case! {
    refuses_to_scale_a_single_node_cluster,
    nodes: 1,
    given: |cluster| {
        cluster.edit_all_nodes(|node| node.start_mode = Some(StartMode::SingleNode));
    },
    request: scale_out(&[2]),
    refused_by: ["start-mode"],
    warned_by: ["two-gateways", "ranges-replicated"],
}

case! {
    refuses_a_scale_in_of_a_single_replica_cluster,
    nodes: 4,
    given: |cluster| {
        cluster.edit_all_nodes(|node| node.start_mode = Some(StartMode::SingleReplica));
        cluster.spread_replicas();
    },
    request: scale_in(&[4]),
    refused_by: ["single-replica-scale-in"],
    warned_by: [],
}

case! {
    refuses_a_release_that_is_too_old,
    nodes: 4,
    given: |cluster| {
        cluster.edit_all_nodes(|node| node.build = Some("V2.2.0".into()));
        cluster.host_mut(5).build = Fact::Known("V2.2.0".into());
    },
    request: scale_out(&[5]),
    refused_by: ["version-supported"],
    warned_by: [],
}

case! {
    refuses_mixed_releases,
    nodes: 4,
    given: |cluster| {
        cluster.node_row(2).build = Some("V3.2.0".into());
    },
    request: scale_in(&[4]),
    refused_by: ["version-uniform"],
    warned_by: [],
}

case! {
    warns_about_a_newer_release,
    nodes: 4,
    given: |cluster| {
        cluster.edit_all_nodes(|node| node.build = Some("V4.0.0".into()));
    },
    request: scale_in(&[4]),
    refused_by: [],
    warned_by: ["version-known"],
}

case! {
    only_notes_a_newer_patch_release,
    nodes: 4,
    given: |cluster| {
        cluster.edit_all_nodes(|node| node.build = Some("V3.2.2".into()));
    },
    request: scale_in(&[4]),
    refused_by: [],
    warned_by: [],
}

case! {
    warns_about_an_unparsable_release,
    nodes: 4,
    given: |cluster| {
        cluster.edit_all_nodes(|node| node.build = Some("unknown".into()));
    },
    request: scale_in(&[4]),
    refused_by: [],
    warned_by: ["version-known"],
}

// ---- the number of remaining members

case! {
    refuses_a_scale_in_that_leaves_two_members,
    nodes: 3,
    request: scale_in(&[3]),
    refused_by: ["members-remain", "zone-need"],
    warned_by: [],
}

case! {
    refuses_a_replacement_that_leaves_two_members,
    nodes: 4,
    request: replace(&[2, 3, 4], &[5]),
    refused_by: ["two-gateways", "members-remain", "zone-need"],
    warned_by: [],
}

case! {
    refuses_if_a_replication_factor_is_unknown,
    nodes: 5,
    given: |cluster| {
        cluster.zones[2].full_config_sql = None;
    },
    request: scale_in(&[5]),
    refused_by: ["zone-need", "ranges-available"],
    warned_by: [],
}

case! {
    refuses_if_zones_are_unreadable,
    nodes: 5,
    given: |cluster| {
        cluster.fail_query("Zones", "permission denied");
    },
    request: scale_in(&[5]),
    refused_by: ["zone-need", "ranges-available", "constraints-block"],
    warned_by: [],
}

// ---- ranges

case! {
    refuses_if_ranges_are_unreadable,
    nodes: 5,
    given: |cluster| {
        cluster.fail_query("Ranges", "timed out");
    },
    request: scale_out(&[6]),
    refused_by: ["ranges-available"],
    warned_by: [],
}

case! {
    refuses_if_a_range_is_unavailable,
    nodes: 5,
    given: |cluster| {
        cluster.kill(4);
        cluster.kill(5);
        cluster.ranges[USER_RANGE].replicas = vec![first_store(1), first_store(4), first_store(5)];
    },
    request: scale_out(&[6]),
    refused_by: ["ranges-available"],
    warned_by: ["members-alive", "ranges-replicated"],
}

case! {
    refuses_a_scale_in_if_a_range_is_under_replicated,
    nodes: 5,
    given: |cluster| {
        cluster.ranges[USER_RANGE].replicas.pop();
    },
    request: scale_in(&[5]),
    refused_by: ["ranges-replicated"],
    warned_by: [],
}

case! {
    refuses_a_scale_in_if_a_replica_is_on_an_unknown_store,
    nodes: 5,
    given: |cluster| {
        cluster.ranges[USER_RANGE].replicas[0] = StoreId(999);
    },
    request: scale_in(&[5]),
    refused_by: ["ranges-mapped"],
    warned_by: [],
}

case! {
    warns_if_a_partition_may_need_more_replicas,
    nodes: 5,
    given: |cluster| {
        cluster.zones.push(partition_zone_with_factor(5, "num_replicas = 5"));
    },
    request: scale_in(&[5]),
    refused_by: [],
    warned_by: ["ranges-unclear"],
}

case! {
    warns_about_a_truncated_table_with_one_replica,
    nodes: 5,
    given: |cluster| {
        // A zone without a target stands for the dropped table. Its id is in the key `/Table/ID`.
        let id = cluster.ranges[USER_RANGE].start_key.split('/').nth(2).unwrap().parse().unwrap();
        cluster.zones.push(kwdb_scale_core::rows::ZoneRow { zone_id: id, ..Default::default() });
        cluster.ranges[USER_RANGE].replicas.truncate(1);
    },
    request: scale_in(&[5]),
    refused_by: [],
    warned_by: ["ranges-unclear"],
}

case! {
    warns_while_a_replica_is_being_moved,
    nodes: 5,
    given: |cluster| {
        cluster.ranges[3].learners.push(first_store(1));
    },
    request: scale_in(&[5]),
    refused_by: [],
    warned_by: ["moves-under-way"],
}

case! {
    refuses_a_scale_in_if_metrics_report_under_replicated_ranges,
    nodes: 5,
    given: |cluster| {
        cluster.store_row(2).ranges_underreplicated = Some(3);
    },
    request: scale_in(&[5]),
    refused_by: ["page-query"],
    warned_by: [],
}

case! {
    refuses_a_scale_in_if_a_health_metric_is_null,
    nodes: 5,
    given: |cluster| {
        cluster.store_row(2).ranges_unavailable = None;
    },
    request: scale_in(&[5]),
    refused_by: ["page-query"],
    warned_by: [],
}

case! {
    refuses_a_scale_in_if_a_node_status_is_stale,
    nodes: 5,
    given: |cluster| {
        let old = cluster.now - SignedDuration::from_secs(90);
        cluster.store_row(2).updated_at = Some(old);
    },
    request: scale_in(&[5]),
    refused_by: ["status-fresh"],
    warned_by: [],
}

case! {
    refuses_a_scale_in_if_a_node_status_is_missing,
    nodes: 6,
    given: |cluster| {
        cluster.stores.retain(|store| store.node_id.0 != 6);
        let known: Vec<StoreId> = cluster.stores.iter().map(|store| store.store_id).collect();
        cluster.ranges.iter_mut().for_each(|r| r.replicas.retain(|store| known.contains(store)));
        cluster.spread_over_nodes_with_status();
    },
    request: scale_in(&[5]),
    refused_by: ["status-fresh"],
    warned_by: [],
}

case! {
    warns_about_replicas_that_kwdb_cannot_place,
    nodes: 5,
    given: |cluster| {
        cluster.store_row(2).replicate_purgatory = Some(2);
    },
    request: scale_in(&[5]),
    refused_by: [],
    warned_by: ["purgatory"],
}

// ---- zones and jobs

case! {
    refuses_if_a_constraint_allows_too_few_remaining_nodes,
    nodes: 4,
    given: |cluster| {
        cluster.zones.push(partition_zone("constraints = '[-region=NODE3]'"));
        // Only node 3 could take over the replica of node 4, but the constraint excludes it.
        cluster.ranges[PARTITIONED_RANGE].replicas = vec![first_store(1), first_store(2), first_store(4)];
    },
    request: scale_in(&[4]),
    refused_by: ["constraints-block"],
    warned_by: [],
}

case! {
    refuses_if_a_constraint_pins_one_replica_to_the_leaving_node,
    nodes: 5,
    given: |cluster| {
        cluster.zones.push(partition_zone(
            "num_replicas = 3,\n\tconstraints = '{+region=NODE1: 1, +region=NODE5: 1}'",
        ));
    },
    request: scale_in(&[5]),
    refused_by: ["constraints-block"],
    warned_by: [],
}

case! {
    refuses_if_a_constraint_allows_only_the_leaving_node,
    nodes: 5,
    given: |cluster| {
        cluster.zones.push(partition_zone("constraints = '[+region=NODE5]'"));
    },
    request: scale_in(&[5]),
    refused_by: ["constraints-block"],
    warned_by: [],
}

case! {
    refuses_if_a_new_host_is_not_known_to_meet_a_constraint,
    nodes: 5,
    given: |cluster| {
        cluster.zones.push(partition_zone("constraints = '[+region=NODE5]'"));
    },
    request: replace(&[5], &[6]),
    refused_by: ["constraints-block"],
    warned_by: [],
}

case! {
    only_warns_about_a_time_series_constraint_that_kwdb_ignores,
    nodes: 5,
    given: |cluster| {
        cluster.zones.push(partition_zone("constraints = '[+region=NODE5]'"));
        cluster.ranges[PARTITIONED_RANGE].kind = RangeKind::TimeSeries;
        cluster.ranges[PARTITIONED_RANGE].table_id = Some(79);
    },
    request: scale_in(&[5]),
    refused_by: [],
    warned_by: ["constraints-name", "ts-disk-unknown"],
}

case! {
    warns_if_a_constraint_or_lease_preference_names_the_leaving_node,
    nodes: 5,
    given: |cluster| {
        cluster.zones.push(partition_zone(
            "constraints = '[-region=NODE5]',\n\tlease_preferences = '[[+region=NODE5], [+region=NODE1]]'",
        ));
    },
    request: scale_in(&[5]),
    refused_by: [],
    warned_by: ["constraints-name", "lease-preferences"],
}

case! {
    refuses_an_unparsable_constraint,
    nodes: 5,
    given: |cluster| {
        cluster.zones.push(partition_zone("constraints = 'what'"));
    },
    request: scale_in(&[5]),
    refused_by: ["constraints-block"],
    warned_by: [],
}

case! {
    refuses_a_scale_in_during_a_schema_change,
    nodes: 5,
    given: |cluster| {
        cluster.jobs.push(job("SCHEMA CHANGE", "running"));
    },
    request: scale_in(&[5]),
    refused_by: ["jobs"],
    warned_by: [],
}

case! {
    warns_about_a_scale_out_during_an_import,
    nodes: 5,
    given: |cluster| {
        cluster.jobs.push(job("IMPORT", "running"));
    },
    request: scale_out(&[6]),
    refused_by: [],
    warned_by: ["jobs"],
}

case! {
    refuses_a_scale_in_if_jobs_are_unreadable,
    nodes: 5,
    given: |cluster| {
        cluster.fail_query("Jobs", "timed out");
    },
    request: scale_in(&[5]),
    refused_by: ["jobs"],
    warned_by: [],
}

// ---- hosts

case! {
    refuses_a_new_host_that_was_not_inspected,
    nodes: 4,
    given: |cluster| {
        cluster.hosts.remove(&host(5));
    },
    request: scale_out(&[5]),
    refused_by: ["host-facts"],
    warned_by: [],
}

case! {
    refuses_an_unreachable_new_host,
    nodes: 4,
    given: |cluster| {
        cluster.hosts.insert(host(5), Fact::unknown("connection refused"));
    },
    request: scale_out(&[5]),
    refused_by: ["host-facts"],
    warned_by: [],
}

case! {
    refuses_a_new_host_whose_store_has_data,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).stores[0].content =
            Fact::Known(StoreContent::InUse(vec!["kwbase.start_mode".into(), "CURRENT".into()]));
    },
    request: scale_out(&[5]),
    refused_by: ["host-store-empty"],
    warned_by: [],
}

case! {
    refuses_a_new_host_whose_store_is_unreadable,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).stores[0].content = Fact::unknown("permission denied");
    },
    request: replace(&[4], &[5]),
    refused_by: ["host-store-empty"],
    warned_by: [],
}

case! {
    refuses_a_new_host_without_stores,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).stores.clear();
    },
    request: scale_out(&[5]),
    refused_by: ["host-store-empty"],
    warned_by: [],
}

case! {
    refuses_a_new_host_with_another_release,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).build = Fact::Known("V3.1.0".into());
    },
    request: scale_out(&[5]),
    refused_by: ["host-version"],
    warned_by: [],
}

case! {
    refuses_a_new_host_without_kwbase,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).build = Fact::unknown("kwbase is not there");
    },
    request: scale_out(&[5]),
    refused_by: ["host-version"],
    warned_by: [],
}

case! {
    refuses_a_new_host_whose_port_is_in_use,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).listening = Fact::Known(vec![address(5)]);
    },
    request: scale_out(&[5]),
    refused_by: ["host-ports-free"],
    warned_by: [],
}

case! {
    refuses_a_new_host_whose_open_ports_are_unknown,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).listening = Fact::unknown("no answer");
    },
    request: scale_out(&[5]),
    refused_by: ["host-ports-free"],
    warned_by: [],
}

case! {
    refuses_a_secure_host_in_an_insecure_cluster,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).secure = true;
    },
    request: scale_out(&[5]),
    refused_by: ["host-secure"],
    warned_by: [],
}

case! {
    warns_about_a_new_host_without_credentials,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).can_authenticate = Fact::Known(false);
    },
    request: scale_out(&[5]),
    refused_by: [],
    warned_by: ["host-credentials"],
}

case! {
    warns_about_a_new_host_with_a_loopback_address,
    nodes: 4,
    given: |cluster| {
        cluster.inventory.hosts.get_mut(&host(5)).unwrap().address = Address::new("127.0.0.1:26261");
    },
    request: scale_out(&[5]),
    refused_by: [],
    warned_by: ["host-address"],
}

case! {
    warns_about_a_new_host_at_localhost_in_mixed_case,
    nodes: 4,
    given: |cluster| {
        cluster.inventory.hosts.get_mut(&host(5)).unwrap().address = Address::new("LocalHost:26261");
    },
    request: scale_out(&[5]),
    refused_by: [],
    warned_by: ["host-address"],
}

case! {
    refuses_a_new_host_that_advertises_a_wildcard_address,
    nodes: 4,
    given: |cluster| {
        let entry = cluster.inventory.hosts.get_mut(&host(5)).unwrap();
        entry.address = Address::new("0.0.0.0:26257");
        entry.sql_address = Some(Address::new("[::]:26258"));
    },
    request: scale_out(&[5]),
    refused_by: ["host-advertised"],
    warned_by: [],
}

case! {
    refuses_a_new_host_that_advertises_only_a_port,
    nodes: 4,
    given: |cluster| {
        cluster.inventory.hosts.get_mut(&host(5)).unwrap().address = Address::new(":26257");
    },
    request: replace(&[4], &[5]),
    refused_by: ["host-advertised"],
    warned_by: [],
}

case! {
    accepts_if_only_the_control_host_can_run_decommission,
    nodes: 4,
    given: |cluster| {
        for n in 1..=3 {
            cluster.inventory.hosts.remove(&host(n));
        }
        cluster.inventory.control = Some(host(9));
        cluster.hosts.insert(host(9), cluster.hosts[&host(1)].clone());
    },
    request: scale_in(&[4]),
    refused_by: [],
    warned_by: [],
}

case! {
    refuses_if_no_host_can_run_decommission,
    nodes: 4,
    given: |cluster| {
        // Host 1 cannot log in, host 2 was not inspected, and host 3 is not configured.
        for n in 1..=3 {
            cluster.host_mut(n).can_authenticate = Fact::Known(false);
        }
        cluster.hosts.remove(&host(2));
        cluster.inventory.hosts.remove(&host(3));
    },
    request: scale_in(&[4]),
    refused_by: ["marking-host"],
    warned_by: [],
}

case! {
    accepts_hosts_without_kwbase_if_the_admin_rpc_decommissions,
    nodes: 4,
    given: |cluster| {
        for n in 1..=4 {
            cluster.host_mut(n).build = Fact::unknown("kwbase is not there");
        }
        cluster.hosts.insert(host(2), Fact::unknown("no route to host"));
        cluster.means = Some(admin_rpc());
    },
    request: scale_in(&[4]),
    refused_by: [],
    warned_by: ["hosts-of-members"],
}

case! {
    refuses_hosts_without_kwbase_if_they_decommission_despite_the_admin_rpc,
    nodes: 4,
    given: |cluster| {
        for n in 1..=3 {
            cluster.host_mut(n).build = Fact::unknown("kwbase is not there");
        }
        cluster.means = Some(admin_rpc_with_marks_on_hosts());
    },
    request: scale_in(&[4]),
    refused_by: ["marking-host"],
    warned_by: [],
}

case! {
    refuses_to_stop_a_service_on_a_host_without_kwbase,
    nodes: 4,
    given: |cluster| {
        let leaving = cluster.host_mut(4);
        leaving.by_service = true;
        leaving.build = Fact::unknown("kwbase is not there");
        cluster.means = Some(admin_rpc());
    },
    request: scale_in(&[4]),
    refused_by: ["stopping-host"],
    warned_by: [],
}

case! {
    refuses_to_stop_a_service_on_an_unreachable_host,
    nodes: 4,
    given: |cluster| {
        cluster.hosts.insert(host(4), Fact::unknown("no route to host"));
        cluster.hosts_run_by_service = [host(4)].into();
        cluster.means = Some(admin_rpc());
    },
    request: scale_in(&[4]),
    refused_by: ["stopping-host"],
    warned_by: ["hosts-of-members"],
}

case! {
    refuses_if_it_is_unknown_whether_a_service_restarts_the_leaving_node,
    nodes: 4,
    given: |cluster| {
        cluster.hosts.insert(host(4), Fact::unknown("no route to host"));
        // Only host 3 is known to be run by a service.
        cluster.hosts_run_by_service = [host(3)].into();
    },
    request: scale_in(&[4]),
    refused_by: ["process-owner"],
    warned_by: ["hosts-of-members"],
}

case! {
    refuses_if_deploy_sh_cannot_run_on_the_leaving_host,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(4).script = missing_deploy_sh(&address(4));
    },
    request: scale_in(&[4]),
    refused_by: ["script-mark"],
    warned_by: [],
}

case! {
    refuses_if_deploy_sh_would_decommission_other_nodes,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(4).script = usable_deploy_sh(&address(3));
    },
    request: scale_in(&[4]),
    refused_by: ["script-mark"],
    warned_by: [],
}

case! {
    ignores_an_unusable_deploy_sh_if_the_admin_rpc_decommissions,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(4).script = missing_deploy_sh(&address(4));
        cluster.means = Some(admin_rpc());
    },
    request: scale_in(&[4]),
    refused_by: [],
    warned_by: [],
}

case! {
    accepts_if_deploy_sh_decommissions_only_its_own_node,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(4).script = usable_deploy_sh(&address(4));
    },
    request: scale_in(&[4]),
    refused_by: [],
    warned_by: [],
}

fn usable_deploy_sh(address: &Address) -> Option<Fact<ScriptFacts>> {
    deploy_sh(&[], address)
}

fn missing_deploy_sh(address: &Address) -> Option<Fact<ScriptFacts>> {
    deploy_sh(&["no deploy.sh"], address)
}

/// Returns a `deploy.sh` that acts on the node at `address`. `unusable` has the reasons why it cannot run.
fn deploy_sh(unusable: &[&str], address: &Address) -> Option<Fact<ScriptFacts>> {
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

fn admin_rpc() -> Means {
    Means::AdminRpc { why: "node 1 takes it".into(), marks_on_hosts: false }
}

fn admin_rpc_with_marks_on_hosts() -> Means {
    Means::AdminRpc { why: "node 1 takes it".into(), marks_on_hosts: true }
}

/// The note `means` tells the operator whether the operation will use the admin RPC or `kwbase` commands, and
/// why.
#[test]
fn reports_how_nodes_are_decommissioned_and_stopped() {
    let mut cluster = Cluster::new(4);
    let means_message = |cluster: &Cluster, operation| {
        let findings = cluster.assess(operation).findings;
        findings.into_iter().find(|f| f.check == "means").map(|f| f.message)
    };

    // There is no finding until the observation says whether the RPC or commands are used.
    assert_eq!(means_message(&cluster, scale_in(&[4])), None);

    cluster.means = Some(admin_rpc_with_marks_on_hosts());
    let text = "nodes are marked and counted by the admin RPC (node 1 takes it; marks by commands on hosts)";
    assert_eq!(means_message(&cluster, scale_in(&[4])).as_deref(), Some(text));
    let text = "new nodes report their readiness through the admin RPC (node 1 takes it)";
    assert_eq!(means_message(&cluster, scale_out(&[5])).as_deref(), Some(text));

    // Host h4 has KWDB's script `deploy.sh`, and a service manager runs its node. The note's evidence lists
    // these two exceptions.
    cluster.host_mut(4).script = usable_deploy_sh(&address(4));
    cluster.hosts_run_by_service = [host(4)].into();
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

case! {
    refuses_a_scale_in_if_a_remaining_disk_is_full,
    nodes: 5,
    given: |cluster| {
        let store = cluster.store_row(2);
        // 1 GiB of 100 GiB is free.
        store.available = Some(1 << 30);
        store.used = Some(60 << 30);
    },
    request: scale_in(&[5]),
    refused_by: ["disk-full"],
    warned_by: [],
}

case! {
    warns_if_a_disk_would_be_nearly_full_afterwards,
    nodes: 4,
    given: |cluster| {
        let store = cluster.store_row(2);
        // 10 GiB of 100 GiB are free.
        store.available = Some(10 << 30);
        store.used = Some(80 << 30);
    },
    request: scale_in(&[4]),
    refused_by: [],
    warned_by: ["disk-projected", "disk-free"],
}

case! {
    warns_if_free_disk_space_is_unknown,
    nodes: 5,
    given: |cluster| {
        cluster.store_row(2).available = None;
    },
    request: scale_in(&[5]),
    refused_by: [],
    warned_by: ["disk-unknown"],
}

case! {
    warns_if_a_leaving_store_reports_zero_used_bytes,
    nodes: 5,
    given: |cluster| {
        cluster.store_row(5).used = Some(0);
    },
    request: scale_in(&[5]),
    refused_by: [],
    warned_by: ["disk-unknown"],
}

case! {
    warns_if_settings_are_unreadable,
    nodes: 4,
    given: |cluster| {
        cluster.fail_query("Settings", "timed out");
    },
    request: scale_out(&[5]),
    refused_by: [],
    warned_by: ["settings-known"],
}

case! {
    warns_about_a_scale_out_while_time_series_rebalancing_is_off,
    nodes: 4,
    given: |cluster| {
        cluster.set("kv.allocator.ts_consider_rebalance.enabled", "false");
    },
    request: scale_out(&[5]),
    refused_by: [],
    warned_by: ["ts-rebalance-off"],
}

/// Two nodes on one machine fail together. KWDB can know that only from a shared locality, such as
/// `machine=a`.
#[test]
fn warns_of_nodes_on_one_machine_unless_their_localities_say_so() {
    // Nodes 2 and 3 share `host`. Without `locality`, each keeps a region of its own.
    let is_warned = |host: &str, locality: Option<&str>| {
        let mut cluster = Cluster::new(5);
        for node in [2, 3] {
            let row = cluster.node_row(node);
            let own_port = 26250 + node;
            row.address = Some(Address::new(format!("{host}:{own_port}")));
            if let Some(shared) = locality {
                row.locality = Some(shared.into());
            }
        }
        cluster.assess(scale_in(&[5])).findings.iter().any(|finding| finding.check == "locality-machine")
    };

    assert!(is_warned("10.9.9.9", None));
    assert!(!is_warned("10.9.9.9", Some("machine=a")));
    // Nodes at a loopback address are exempt.
    assert!(!is_warned("127.0.0.1", None));
}
