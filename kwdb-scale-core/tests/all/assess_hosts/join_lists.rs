//! Tests the `--join` of a new host's unit against the members at the time of its start.

use kwdb_scale_core::assess::Severity;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::Unit;
use kwdb_scale_core::owner::Owner;
use kwdb_scale_core::request::{Goal, InventoryHost, NodeRef};
use kwdb_scale_core::topology::NodeId;

use super::{
    NEW_HOST, Scene, assert_contains_all, inactive_unit, new_host_configuration, start_line_joining,
};
use crate::support::{address, free_host, host, replace, scale_out};

const EARLIER_HOST: u32 = 7;

pub(super) fn scene_with_two_new_hosts() -> Scene {
    let mut scene = Scene::five_members();
    let entry = InventoryHost { address: address(EARLIER_HOST), sql_address: None, brpc_address: None };
    scene.cluster.inventory.hosts.insert(host(EARLIER_HOST), entry);
    scene.cluster.hosts.insert(host(EARLIER_HOST), Fact::Known(free_host(EARLIER_HOST)));
    scene
}

fn scene_whose_new_unit_joins(nodes: &[u32]) -> Scene {
    let mut scene = scene_with_two_new_hosts();
    let addresses = Vec::from_iter(nodes.iter().map(|node| address(*node).to_string()));
    let starts = start_line_joining(&Vec::from_iter(addresses.iter().map(String::as_str)));

    scene.cluster.host_mut(NEW_HOST).by_service = true;
    let machine = scene.machine(NEW_HOST);
    machine.owner = Owner::Systemd { unit: "kaiwudb".into() };
    machine.described = Some(new_host_configuration());
    machine.unit = Fact::Known(Some(Unit { starts, ..inactive_unit() }));
    scene
}

/// The host with the unit joins in the second round, after node 1 has left.
pub(super) fn two_rounds() -> Goal {
    let nodes = [1, 2].map(|node| NodeRef::Id(NodeId(node))).into();
    Goal::ReplaceOneByOne { nodes, hosts: vec![host(EARLIER_HOST), host(NEW_HOST)] }
}

#[test]
fn list_of_nodes_that_earlier_rounds_remove_is_refused() {
    let finding = scene_whose_new_unit_joins(&[1]).finding(two_rounds(), "process-owner").unwrap();

    assert_eq!(finding.severity, Severity::Refuse);
    assert_contains_all(
        &finding.to_string(),
        &["in round 2 of 2", "host h6", &format!("--join={}", address(3))],
    );
}

#[test]
fn list_may_name_a_host_that_joins_earlier() {
    let scene = scene_whose_new_unit_joins(&[EARLIER_HOST]);

    for check in ["process-owner", "host-join", "join-lists"] {
        assert_eq!(scene.finding(two_rounds(), check), None);
    }
}

#[test]
fn removed_address_is_warned_of_only_before_the_first_member() {
    for (list, is_warned_of) in [([1, 3], true), ([3, 1], false)] {
        let mut scene = scene_whose_new_unit_joins(&list);
        assert_eq!(scene.finding(two_rounds(), "host-join").is_some(), is_warned_of);

        scene.cluster.remove(1);
        let finding = scene.finding(scale_out(&[NEW_HOST]), "host-join");
        assert_eq!(
            finding.is_some_and(|finding| finding.message.contains(address(1).as_str())),
            is_warned_of
        );
    }
}

#[test]
fn cure_names_members_even_if_all_of_them_leave() {
    let scene = scene_whose_new_unit_joins(&[NEW_HOST]);

    let finding = scene.finding(replace(&[1, 2, 3, 4, 5], &[NEW_HOST]), "process-owner").unwrap();

    assert_contains_all(&finding.cure.unwrap(), &[&format!("--join={}", address(1))]);
}

#[test]
fn list_that_deploy_sh_writes_gets_advice_if_all_members_leave() {
    let mut scene = scene_whose_new_unit_joins(&[NEW_HOST]);
    scene.cluster.host_mut(NEW_HOST).script = super::deploy_script_with(|_| {});
    let replace = |nodes: u32| Goal::ReplaceOneByOne {
        nodes: (1..=nodes).map(|node| NodeRef::Id(NodeId(node))).collect(),
        hosts: vec![host(NEW_HOST), host(EARLIER_HOST)],
    };

    assert_contains_all(&scene.finding(replace(5), "join-lists").unwrap().to_string(), &["on host h6"]);
    assert_eq!(scene.finding(replace(2), "join-lists"), None);
}

#[test]
fn list_of_a_new_unit_that_goes_stale_gets_advice() {
    let finding = scene_whose_new_unit_joins(&[2]).finding(two_rounds(), "join-lists").unwrap();

    assert_contains_all(&finding.cure.unwrap(), &["on host h6"]);
}
