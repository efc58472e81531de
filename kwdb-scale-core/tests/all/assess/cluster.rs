//! Tests the checks on the cluster as a whole and on its gateways.

use jiff::SignedDuration;
use kwdb_scale_core::policy::Policy;

use super::{assert_findings, case};
use crate::support::*;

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
        cluster.fail_query_at_gateway(cluster.gateway, "Cluster", "10.0.0.1:26257: not initialised");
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
        other.retain(|row| row.node_id.0 != 4);
        other.iter_mut().find(|row| row.node_id.0 == 2).unwrap().decommissioning = Some(true);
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

#[test]
fn a_seed_that_is_not_advertised_passes_only_if_a_member_answers_at_its_own_address() {
    for (unreached, is_refused) in [(vec![2], false), (vec![2, 3], true)] {
        let mut cluster = Cluster::new(4);
        cluster.other_gateways = vec![2, 3];
        for node in unreached {
            cluster.fail_query_at_gateway(node, "Cluster", "no route to host");
        }
        let mut observation = cluster.observe();
        observation.gateway = "127.0.0.1:9000".into();

        let findings = assess(&observation, &cluster.request(scale_out(&[5])), &Policy::default()).findings;

        assert_eq!(findings.iter().any(|finding| finding.check == "members-routed"), is_refused);
    }
}
