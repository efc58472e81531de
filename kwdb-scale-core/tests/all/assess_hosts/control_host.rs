//! Tests the warning about a `control_host` whose node leaves before the last round.

use kwdb_scale_core::assess::Finding;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::request::{Goal, InventoryHost, NodeRef};
use kwdb_scale_core::topology::NodeId;

use super::{NEW_HOST, Scene};
use crate::support::{address, free_host, host};

const OTHER_NEW_HOST: u32 = 7;

fn warning_if_control_host_leaves_first(can_authenticate: bool) -> Option<Finding> {
    let mut scene = Scene::five_members();
    let entry = InventoryHost { address: address(OTHER_NEW_HOST), sql_address: None, brpc_address: None };
    scene.cluster.inventory.hosts.insert(host(OTHER_NEW_HOST), entry);
    scene.cluster.hosts.insert(host(OTHER_NEW_HOST), Fact::Known(free_host(OTHER_NEW_HOST)));

    scene.cluster.inventory.control = Some(host(1));
    scene.cluster.host_mut(1).can_authenticate = Fact::Known(can_authenticate);

    let nodes = [1, 2].map(|node| NodeRef::Id(NodeId(node))).into();
    let goal = Goal::ReplaceOneByOne { nodes, hosts: vec![host(OTHER_NEW_HOST), host(NEW_HOST)] };
    scene.finding(goal, "host-needed-later")
}

#[test]
fn control_host_must_stay_on_only_if_commands_run_there() {
    let warning = warning_if_control_host_leaves_first(true).unwrap();
    assert!(warning.message.contains("control_host"), "{warning}");

    assert_eq!(warning_if_control_host_leaves_first(false), None);
}
