//! Tests the checks on zones and running jobs.

use kwdb_scale_core::rows::RangeKind;

use super::{assert_findings, case};
use crate::support::*;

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
        cluster.zones.push(partition_zone(&zone_fields(&[
            "num_replicas = 3",
            "constraints = '{+region=NODE1: 1, +region=NODE5: 1}'",
        ])));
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
        cluster.ranges[PARTITIONED_RANGE].table_id = Some(PARTITIONED_TABLE_ID);
    },
    request: scale_in(&[5]),
    refused_by: [],
    warned_by: ["constraints-name", "ts-disk-unknown", "ts-release"],
}

case! {
    warns_if_a_constraint_or_lease_preference_names_the_leaving_node,
    nodes: 5,
    given: |cluster| {
        cluster.zones.push(partition_zone(&zone_fields(&[
            "constraints = '[-region=NODE5]'",
            "lease_preferences = '[[+region=NODE5], [+region=NODE1]]'",
        ])));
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
