//! Tests the checks on the state of the members.

use super::{assert_findings, case};
use crate::support::*;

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
