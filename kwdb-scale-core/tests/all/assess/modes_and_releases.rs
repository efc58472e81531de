//! Tests the checks on start modes and releases.

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::topology::StartMode;

use super::{assert_findings, case};
use crate::support::*;

case! {
    warns_about_a_build_after_the_newest_release,
    nodes: 5,
    given: |cluster| {
        cluster.edit_all_nodes(|node| node.build = Some("V3.4.0-28-ga5c90efc1".into()));
    },
    request: scale_in(&[5]),
    refused_by: [],
    warned_by: ["version-known"],
}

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
    refuses_a_newer_release,
    nodes: 4,
    given: |cluster| {
        cluster.edit_all_nodes(|node| node.build = Some("V4.0.0".into()));
    },
    request: scale_in(&[4]),
    refused_by: ["version-known"],
    warned_by: [],
}

case! {
    says_nothing_about_a_known_release,
    nodes: 4,
    given: |cluster| {
        cluster.edit_all_nodes(|node| node.build = Some("V3.2.2".into()));
    },
    request: scale_in(&[4]),
    refused_by: [],
    warned_by: [],
}

case! {
    refuses_an_unparsable_release,
    nodes: 4,
    given: |cluster| {
        cluster.edit_all_nodes(|node| node.build = Some("unknown".into()));
    },
    request: scale_in(&[4]),
    refused_by: ["version-known"],
    warned_by: [],
}
