//! Tests the checks on the state of the processes, units and containers of a new host.

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{Container, Unit};
use kwdb_scale_core::owner::Owner;

use super::{
    NEW_HOST, STORE, Scene, absent, active_unit, inactive_unit, new_host_configuration, start_line_joining,
};
use crate::support::scale_out;
use crate::support_machine::process;

#[test]
fn warns_about_a_disabled_unit() {
    let mut scene = Scene::five_members();
    let unit = Unit { enabled: "disabled".into(), ..inactive_unit() };
    scene.machine(NEW_HOST).unit = Fact::Known(Some(unit));
    // A disabled unit does not matter unless it starts the node.
    scene.assert_join_has_no_warning();

    scene.cluster.host_mut(NEW_HOST).by_service = true;
    scene.assert_join_warns("host-unit-disabled", &["h6", "reboot"]);
}

#[test]
fn refuses_a_new_host_that_already_runs_kwdb() {
    let mut scene = Scene::five_members();
    // The fixture's process has the id 4711.
    scene.machine(NEW_HOST).processes = Fact::Known(vec![process(STORE)]);
    scene.assert_join_refused("host-not-running", &["h6", "process 4711", STORE]);

    // A process with a different store belongs to another host that shares the machine.
    scene.machine(NEW_HOST).processes = Fact::Known(vec![process("/data/other")]);
    scene.assert_allows(scale_out(&[NEW_HOST]));
}

#[test]
fn refuses_a_new_host_with_an_active_unit_unless_that_runs_another_node_on_the_machine() {
    let mut scene = Scene::five_members();
    let other_node = process("/data/other");
    scene.machine(NEW_HOST).processes = Fact::Known(vec![other_node.clone()]);

    let unrelated_pid = 9;
    let active = active_unit(unrelated_pid);
    scene.machine(NEW_HOST).unit = Fact::Known(Some(active.clone()));
    scene.assert_join_refused("host-not-running", &["kaiwudb.service is active"]);

    scene.machine(NEW_HOST).unit = Fact::Known(Some(Unit { main_pid: Some(other_node.pid), ..active }));
    scene.assert_allows(scale_out(&[NEW_HOST]));
}

fn kwdb_container(state: &str) -> Fact<Option<Container>> {
    Fact::Known(Some(Container {
        engine: "docker".into(),
        state: state.into(),
        image: "kwdb".into(),
        returns: None,
        starts: start_line_joining(&["10.0.0.1:26257"]),
    }))
}

/// Returns a scene in which `owner` is configured to start the new node. Commands run inside a container.
fn new_node_started_by(owner: Owner) -> Scene {
    let mut scene = Scene::five_members();
    scene.cluster.host_mut(NEW_HOST).by_service = true;

    let machine = scene.machine(NEW_HOST);
    machine.inside = true;
    machine.described = Some(new_host_configuration());
    machine.installed = absent();
    machine.container = absent();
    machine.owner = owner;
    scene
}

#[test]
fn refuses_a_new_host_on_which_a_kwdb_container_runs() {
    let mut scene = Scene::five_members();
    scene.machine(NEW_HOST).container = kwdb_container("running");
    scene.assert_join_refused("host-not-running", &["container of kwdb is running"]);

    scene.machine(NEW_HOST).container = kwdb_container("exited");
    scene.assert_allows(scale_out(&[NEW_HOST]));
}

#[test]
fn the_container_that_starts_a_new_node_must_exist_but_not_run_yet() {
    let mut scene = new_node_started_by(Owner::Container { engine: "docker".into(), name: "kw7".into() });

    scene.machine(NEW_HOST).container = kwdb_container("exited");
    scene.assert_allows(scale_out(&[NEW_HOST]));

    scene.machine(NEW_HOST).container = kwdb_container("running");
    scene.assert_join_refused("host-not-running", &["container kw7 of kwdb is running"]);

    scene.machine(NEW_HOST).container = absent();
    scene.assert_join_refused("process-owner", &["has no container kw7"]);
}

#[test]
fn the_unit_that_starts_a_new_node_must_exist() {
    let mut scene = new_node_started_by(Owner::Systemd { unit: "kwbase-2".into() });
    scene.machine(NEW_HOST).unit = absent();
    scene.assert_join_refused("process-owner", &["has no unit kwbase-2"]);
}

#[test]
fn the_container_engine_that_starts_a_new_node_must_exist() {
    let mut scene = new_node_started_by(Owner::Container { engine: "docker".into(), name: "kw7".into() });
    scene.machine(NEW_HOST).unit = absent();
    scene.machine(NEW_HOST).container = Fact::unknown("there is no program docker on the host");

    let refused = scene.assess(scale_out(&[NEW_HOST]));
    assert!(
        refused.refusals().any(|f| f.check == "process-owner" && f.message.contains("there is no program"))
    );
}
