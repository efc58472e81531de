//! Tests the checks on listen addresses, and on connections between hosts.

use kwdb_scale_core::assess::Severity;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Service;
use kwdb_scale_core::ports::PortState;

use super::{NEW_HOST, Scene};
use crate::support::{host, scale_out};

#[test]
fn refuses_a_listen_address_that_the_machine_does_not_have() {
    let mut scene = Scene::five_members();
    // The machine has the addresses 127.0.0.0/8, 192.0.2.6 and 10.0.0.6.
    scene.machine(NEW_HOST).binds = vec!["127.0.0.6:26257".into()];
    scene.assert_allows(scale_out(&[NEW_HOST]));

    scene.machine(NEW_HOST).binds = vec!["127.0.0.6:26257".into(), "10.0.1.6:8080".into()];
    scene.assert_join_refused(
        "host-listen-address",
        &["h6", "10.0.1.6:8080", "it has 192.0.2.6", "reach the right machine"],
    );
}

#[test]
fn listen_addresses_of_a_running_member_are_not_checked() {
    let mut scene = Scene::five_members();
    let not_on_machine = "10.0.1.6:8080";
    scene.machine(5).binds = vec![not_on_machine.into()];

    scene.assert_allows(scale_out(&[NEW_HOST]));
}

#[test]
fn a_listen_address_is_accepted_with_a_note_if_the_machines_addresses_are_unknown() {
    let mut scene = Scene::five_members();
    scene.machine(NEW_HOST).binds = vec!["10.0.1.6:8080".into()];
    scene.machine(NEW_HOST).addresses = Fact::unknown("the host has no /proc/net/fib_trie");

    scene.assert_only_finding(
        scale_out(&[NEW_HOST]),
        Severity::Info,
        "host-untold",
        &["addresses: the host has no"],
    );
    scene.assert_allows(scale_out(&[NEW_HOST]));
}

/// A host configuration that cannot work is refused before anything is changed on the host.
#[test]
fn refuses_a_new_host_with_conflicting_ports() {
    let mut scene = Scene::five_members();
    scene.machine(NEW_HOST).clashes = vec!["--listen-addr and --brpc-addr have port 26257".into()];
    scene.assert_join_refused(
        "host-ports-free",
        &["host h6", "--brpc-addr have port 26257", "give each a port of its own"],
    );
}

fn scene_with_connection_from(from: u32, service: Service, state: Fact<PortState>) -> Scene {
    let mut scene = Scene::five_members();
    let connection =
        scene.reach.iter_mut().find(|reach| reach.from == host(from) && reach.service == service);
    connection.unwrap().state = state;
    scene
}

#[test]
fn refuses_a_new_host_that_cannot_connect_to_a_members_rpc_port() {
    let silent = Fact::Known(PortState::NoAnswer);
    let closed = Fact::Known(PortState::Closed);

    scene_with_connection_from(NEW_HOST, Service::Rpc, silent)
        .assert_join_refused("host-reach", &["from host h6 to", "no answer"]);
    scene_with_connection_from(NEW_HOST, Service::Rpc, closed)
        .assert_join_refused("host-reach", &["from host h6 to", "refused"]);
}

#[test]
fn refuses_a_new_host_whose_rpc_port_does_not_answer_a_member() {
    let member = 2;
    let silent = Fact::Known(PortState::NoAnswer);

    scene_with_connection_from(member, Service::Rpc, silent)
        .assert_join_refused("host-reach", &["from host h2 to", "(RPC): no answer"]);
}

#[test]
fn the_cure_for_a_refused_connection_names_the_member_if_that_is_down() {
    // The connection goes to node 1.
    let mut scene = scene_with_connection_from(NEW_HOST, Service::Rpc, Fact::Known(PortState::Closed));
    scene.cluster.node_row(1).is_live = Some(false);

    let found = scene.finding(scale_out(&[NEW_HOST]), "host-reach");
    assert!(found.unwrap().cure.unwrap().starts_with("node 1 is missing from gossip"));
}

/// Nodes use the brpc port for time-series queries, which hang if a firewall drops its packets. A closed port
/// may only mean that the configured address is wrong.
#[test]
fn a_closed_brpc_port_is_a_warning_but_a_silent_one_is_a_refusal() {
    let closed = Fact::Known(PortState::Closed);
    let silent = Fact::Known(PortState::NoAnswer);

    scene_with_connection_from(NEW_HOST, Service::Brpc, closed)
        .assert_join_warns("host-reach-brpc", &["(brpc): refused"]);
    scene_with_connection_from(2, Service::Brpc, silent)
        .assert_join_refused("host-reach-brpc", &["from host h2"]);
}

#[test]
fn a_connection_with_an_unknown_result_is_only_a_note() {
    let unknown = scene_with_connection_from(2, Service::Rpc, Fact::unknown("no way to run anything there"));
    unknown.assert_only_finding(
        scale_out(&[NEW_HOST]),
        Severity::Info,
        "host-untold",
        &["from host h2", "no way to run"],
    );
}

#[test]
fn reports_connections_that_were_not_tested() {
    let mut scene = Scene::five_members();
    // No connection has a result, and the brpc address of node 3 is not configured.
    scene.reach.clear();
    scene.cluster.inventory.hosts.get_mut(&host(3)).unwrap().brpc_address = None;

    let words = [
        "connections from it to the members were not tested",
        "connections from the members to it",
        "brpc address of node 3",
    ];
    scene.assert_only_finding(scale_out(&[NEW_HOST]), Severity::Info, "host-untold", &words);
}
