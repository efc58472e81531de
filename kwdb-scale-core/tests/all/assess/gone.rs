//! Tests the checks on removing nodes whose machines are gone.

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::request::{Goal, NodeRef};
use kwdb_scale_core::topology::NodeId;

use super::{assert_findings, case};
use crate::support::*;

fn scale_in_gone(nodes: &[u32]) -> Goal {
    Goal::ScaleInGone { nodes: nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect() }
}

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
