//! Tests the checks on the nodes and hosts that a request names.

use kwdb_scale_core::request::{Goal, NodeRef};
use kwdb_scale_core::topology::NodeId;

use super::{assert_findings, case};
use crate::support::*;

fn replace_one_by_one(nodes: &[u32], hosts: &[u32]) -> Goal {
    let nodes = nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect();
    Goal::ReplaceOneByOne { nodes, hosts: hosts.iter().map(|h| host(*h)).collect() }
}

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
    request: replace_one_by_one(&[1, 2, 3], &[6, 7, 8]),
    refused_by: [],
    warned_by: [],
}

case! {
    refuses_a_leaving_host_that_rejoins_in_the_same_replacement,
    nodes: 5,
    request: replace_one_by_one(&[1, 2], &[6, 1]),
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
