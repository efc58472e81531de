//! Tests the checks on disks, on cluster settings, and on nodes that share a machine.

use crate::support::Asked;
use kwdb_scale_core::assess::Severity;
use kwdb_scale_core::request::Options;
use kwdb_scale_core::topology::Address;

use super::{assert_findings, case};
use crate::support::*;

fn percent_of_store(percent: u64) -> u64 {
    STORE_CAPACITY * percent / 100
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
    refuses_a_scale_in_if_a_remaining_disk_is_full,
    nodes: 5,
    given: |cluster| {
        let store = cluster.store_row(2);
        store.available = Some(percent_of_store(1));
        store.used = Some(percent_of_store(60));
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
        store.available = Some(percent_of_store(10));
        store.used = Some(percent_of_store(80));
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

/// Puts nodes 2 and 3 at `ip`. Without a shared locality, each keeps a region of its own.
fn warns_of_two_nodes_at(ip: &str, locality: Option<&str>) -> bool {
    let mut cluster = Cluster::new(5);
    for node in [2, 3] {
        let row = cluster.node_row(node);
        let own_port = 26250 + node;
        row.address = Some(Address::new(format!("{ip}:{own_port}")));
        if let Some(shared) = locality {
            row.locality = Some(shared.into());
        }
    }
    cluster.assess(scale_in(&[5])).findings.iter().any(|finding| finding.check == "locality-machine")
}

#[test]
fn first_node_that_shares_a_machine_is_refused_unless_that_is_accepted() {
    let mut cluster = Cluster::new(5);
    let severity = |cluster: &Cluster, goal| cluster.assess(goal).verdicts().get("locality-machine").copied();
    let beside_host_6 = |port| Some(Address::new(format!("{}:{port}", address(6).host())));

    cluster.node_row(2).address = beside_host_6(26252);
    assert_eq!(severity(&cluster, scale_out(&[6])), Some(Severity::Refuse));
    let accepting = Options { accepted: ["locality-machine".to_owned()].into(), ..Options::default() };
    assert_eq!(
        cluster.assess(Asked(scale_out(&[6]), accepting)).verdicts()["locality-machine"],
        Severity::Warn
    );

    // The cluster has that risk already, as KWDB's installer can leave it.
    cluster.node_row(3).address = beside_host_6(26253);
    assert_eq!(severity(&cluster, scale_out(&[6])), Some(Severity::Warn));
}

/// Two nodes on one machine fail together. KWDB can know that only from a shared locality, such as
/// `machine=a`.
#[test]
fn warns_of_nodes_on_one_machine_unless_their_localities_say_so() {
    let no_shared_locality = None;
    assert!(warns_of_two_nodes_at("10.9.9.9", no_shared_locality));
    assert!(!warns_of_two_nodes_at("10.9.9.9", Some("machine=a")));
}

#[test]
fn does_not_warn_of_nodes_that_share_a_loopback_address() {
    let no_shared_locality = None;
    assert!(!warns_of_two_nodes_at("127.0.0.1", no_shared_locality));
}
