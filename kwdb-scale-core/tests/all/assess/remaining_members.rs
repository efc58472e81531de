//! Tests the checks on the number of remaining members.

use super::{assert_findings, case};
use crate::support::*;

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
        let meta_zone = &mut cluster.zones[2];
        meta_zone.full_config_sql = None;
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
