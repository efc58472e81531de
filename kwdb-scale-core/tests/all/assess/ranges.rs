//! Tests the checks on ranges and their replicas.

use jiff::SignedDuration;
use kwdb_scale_core::topology::StoreId;

use super::{assert_findings, case};
use crate::support::*;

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
        let unknown_store = StoreId(999);
        cluster.ranges[USER_RANGE].replicas[0] = unknown_store;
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
        let moving_range = &mut cluster.ranges[3];
        moving_range.learners.push(first_store(1));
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
