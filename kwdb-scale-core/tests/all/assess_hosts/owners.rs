//! Tests the checks on the units and containers that start and stop nodes.

use kwdb_scale_core::assess::Severity;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{
    Container, DirectoryHold, DirectoryUser, Machine, NodeProcess, Rights, StoreContent, StoreFacts, Unit,
    Writable,
};
use kwdb_scale_core::owner::{Described, Owner, StartLine};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::Finish;
use kwdb_scale_core::topology::StartMode;

use super::{
    NEW_HOST, STORE, Scene, absent, active_unit, assert_contains_all, assert_refusal, deploy_script_with,
    inactive_unit, new_host_configuration, start_line_joining,
};
use crate::support::{address, assess, replace, scale_in, scale_out};
use crate::support_machine::process;

/// Gives the new host an inactive unit with this command line. `None` means that the unit does not report it.
fn set_unit_command(scene: &mut Scene, starts: Option<StartLine>) {
    scene.machine(NEW_HOST).unit = Fact::Known(Some(Unit { starts, ..inactive_unit() }));
}

#[track_caller]
fn assert_command_refused(scene: &mut Scene, starts: Option<StartLine>, words: &[&str]) {
    set_unit_command(scene, starts);
    scene.assert_join_refused("process-owner", words);
}

fn scene_with_unit_on_new_host() -> Scene {
    let mut scene = Scene::five_members();
    scene.cluster.host_mut(NEW_HOST).by_service = true;
    scene.machine(NEW_HOST).owner = Owner::Systemd { unit: "kwbase-6".into() };
    scene.machine(NEW_HOST).described = Some(new_host_configuration());
    scene
}

#[test]
fn accepts_a_unit_whose_join_list_has_a_member_or_an_unknown_address() {
    let mut scene = scene_with_unit_on_new_host();
    let new_host = address(NEW_HOST);
    let new_host = new_host.as_str();
    let member = address(2);

    // An address that the cluster does not know may be another name of a member.
    for good in [
        &[member.as_str()][..],
        &[new_host, member.as_str()],
        &["db.example:26257"],
        &[new_host, "10.0.0.77"],
    ] {
        set_unit_command(&mut scene, start_line_joining(good));
        assert!(!scene.assess(scale_out(&[NEW_HOST])).refused(), "{good:?}");
    }
}

#[test]
fn refuses_a_unit_whose_join_list_is_empty_or_has_only_its_own_node() {
    let mut scene = scene_with_unit_on_new_host();
    let new_host = address(NEW_HOST);
    let new_host = new_host.as_str();

    assert_command_refused(
        &mut scene,
        start_line_joining(&[]),
        &["has no --join", "write --join=10.0.0.1:26257,"],
    );
    let only_itself = start_line_joining(&[new_host, "0.0.0.0:26257"]);
    assert_command_refused(&mut scene, only_itself, &["where no member is alive", new_host]);
}

/// Returns a start command that fits the cluster and the new host's configuration.
fn valid_command() -> StartLine {
    start_line_joining(&["10.0.0.1:26257"]).unwrap()
}

#[test]
fn refuses_a_unit_that_does_not_report_its_command() {
    let mut scene = scene_with_unit_on_new_host();

    let unreported = None;
    assert_command_refused(
        &mut scene,
        unreported,
        &["unit kwbase-6 of host h6 does not report its command line"],
    );
}

/// The cluster is multi-replica, so its nodes run `kwbase start`.
#[test]
fn refuses_a_unit_without_the_clusters_start_mode() {
    let mut scene = scene_with_unit_on_new_host();

    let single =
        StartLine { start_mode: Some(StartMode::SingleReplica), ..start_line_joining(&["a:1"]).unwrap() };
    assert_command_refused(&mut scene, Some(single), &["does not run kwbase start, as the cluster does"]);

    let no_start = StartLine { start_mode: None, ..start_line_joining(&["a:1"]).unwrap() };
    assert_command_refused(&mut scene, Some(no_start), &["does not run kwbase start"]);
}

/// The new host is configured as insecure, with `STORE` as its only store.
#[test]
fn refuses_a_unit_whose_flags_contradict_the_configuration() {
    let mut scene = scene_with_unit_on_new_host();

    let extra_store = StartLine { stores: vec![STORE.into(), "/data/old".into()], ..valid_command() };
    assert_command_refused(&mut scene, Some(extra_store), &["has --store=/data/old", STORE]);
    let series = StartLine { ts_stores: vec!["/ssd".into()], ..valid_command() };
    assert_command_refused(&mut scene, Some(series), &["has --ts-store=/ssd"]);
    let no_store = StartLine { stores: Vec::new(), ..valid_command() };
    assert_command_refused(&mut scene, Some(no_store), &["has no --store", STORE]);

    let secure = StartLine { insecure: false, ..valid_command() };
    assert_command_refused(&mut scene, Some(secure), &["without --insecure", "configured as insecure"]);

    for wrong in ["10.0.0.99:26257", "0.0.0.0:26999"] {
        let line = StartLine { address: Some(wrong.into()), ..valid_command() };
        assert_command_refused(&mut scene, Some(line), &["advertises", wrong, address(NEW_HOST).as_str()]);
    }
}

#[test]
fn refuses_a_unit_without_the_configured_locality() {
    let mut scene = scene_with_unit_on_new_host();
    scene.machine(NEW_HOST).described =
        Some(Described { locality: Some("region=a".into()), ..new_host_configuration() });

    assert_command_refused(&mut scene, Some(valid_command()), &["has no --locality", "region=a"]);
    let line = StartLine { locality: Some("region=zzz".into()), ..valid_command() };
    assert_command_refused(
        &mut scene,
        Some(line),
        &["has --locality=region=zzz", "configured with region=a"],
    );
}

#[test]
fn refuses_a_unit_if_the_inspection_lacks_the_configuration_to_compare_it_with() {
    let mut scene = scene_with_unit_on_new_host();
    set_unit_command(&mut scene, Some(valid_command()));
    scene.machine(NEW_HOST).described = None;

    scene.assert_join_refused(
        "process-owner",
        &["was not compared with the host's configuration", "inspect the host again"],
    );
}

/// Returns a secure scene in which a unit starts the new node. Its host is configured with a certificate
/// directory, a listen address and a time-series directory.
fn secure_scene_with_unit_on_new_host() -> Scene {
    let mut scene = Scene::secure();
    scene.cluster.host_mut(NEW_HOST).by_service = true;
    scene.machine(NEW_HOST).owner = Owner::Systemd { unit: "kwbase-6".into() };
    scene.machine(NEW_HOST).described = Some(Described {
        certs_dir: Some("/etc/kaiwudb/certs".into()),
        listen_addr: Some("192.168.0.6:26257".into()),
        ..new_host_configuration()
    });

    // The time-series directory is inspected like a store.
    let series = StoreFacts::new("/data/ts", Fact::Known(StoreContent::Empty));
    scene.cluster.host_mut(NEW_HOST).stores.push(series);
    scene
}

fn secure_command() -> StartLine {
    StartLine { insecure: false, ..valid_command() }
}

/// The configured directory is `/etc/kaiwudb/certs`.
#[test]
fn a_units_certificate_directory_may_differ_by_a_trailing_slash() {
    let mut scene = secure_scene_with_unit_on_new_host();
    set_unit_command(
        &mut scene,
        Some(StartLine { certs_dir: Some("/etc/kaiwudb/certs/".into()), ..secure_command() }),
    );

    scene.assert_allows(scale_out(&[NEW_HOST]));
}

/// The host is configured with the store `/data/n6` and the time-series directory `/data/ts`.
#[test]
fn refuses_a_unit_that_uses_the_time_series_directory_as_a_store() {
    let mut scene = secure_scene_with_unit_on_new_host();
    set_unit_command(
        &mut scene,
        Some(StartLine { stores: vec![STORE.into(), "/data/ts".into()], ..secure_command() }),
    );

    scene.assert_join_refused(
        "process-owner",
        &["has --store=/data/ts, but the host is configured with /data/n6"],
    );
}

/// The host is configured to listen on 192.168.0.6.
#[test]
fn refuses_a_unit_that_joins_only_its_own_listen_address() {
    let mut scene = secure_scene_with_unit_on_new_host();
    set_unit_command(&mut scene, Some(StartLine { join: vec!["192.168.0.6".into()], ..secure_command() }));

    scene.assert_join_refused("process-owner", &["has --join=192.168.0.6, where no member is alive"]);
}

/// The configured directory is `/etc/kaiwudb/certs`.
#[test]
fn refuses_a_unit_with_another_certificate_directory_even_before_certificates_exist() {
    let mut scene = secure_scene_with_unit_on_new_host();
    scene.machine(NEW_HOST).certificates = absent();
    set_unit_command(&mut scene, Some(StartLine { certs_dir: Some("/certs".into()), ..secure_command() }));

    let found = scene.assess(scale_out(&[NEW_HOST])).findings;
    let owner_findings: Vec<_> =
        found.iter().filter(|f| f.check == "process-owner").map(ToString::to_string).collect();
    assert_refusal(&owner_findings, Some("--certs-dir=/certs"));
}

fn new_unit_with_store(mode: u32, owner: &str, group: &str) -> Scene {
    let mut scene = Scene::five_members();
    scene.cluster.host_mut(NEW_HOST).by_service = true;

    let rights = Some(Rights { mode, owner: owner.into(), group: group.into() });
    scene.machine(NEW_HOST).writable =
        vec![Writable { directory: STORE.into(), writable: Fact::Known(true), rights }];
    scene
}

#[test]
fn accepts_a_store_that_the_units_user_may_be_able_to_write() {
    // The unit runs as kaiwudb, who may be in the group `data`.
    for (mode, owner, group) in
        [(0o700, "kaiwudb", "group"), (0o770, "root", "data"), (0o777, "root", "root")]
    {
        new_unit_with_store(mode, owner, group).assert_allows(scale_out(&[NEW_HOST]));
    }
}

#[test]
fn refuses_a_store_that_the_units_user_cannot_write() {
    // The unit runs as kaiwudb.
    for (mode, owner, group) in
        [(0o700, "nobody", "nogroup"), (0o755, "root", "root"), (0o500, "kaiwudb", "group")]
    {
        let scene = new_unit_with_store(mode, owner, group);
        scene.assert_join_refused(
            "host-writable",
            &["by kaiwudb, as whom kaiwudb.service runs", STORE, owner],
        );
    }
}

/// A numeric id may be any user.
#[test]
fn store_permissions_are_not_checked_for_a_unit_with_a_numeric_user_id() {
    let read_only = 0o500;
    let mut scene = new_unit_with_store(read_only, "kaiwudb", "group");
    scene.machine(NEW_HOST).unit = Fact::Known(Some(Unit { user: Some("1001".into()), ..inactive_unit() }));

    scene.assert_allows(scale_out(&[NEW_HOST]));
}

#[test]
fn store_permissions_are_not_checked_for_a_unit_that_does_not_start_the_node() {
    let read_only = 0o500;
    let mut scene = new_unit_with_store(read_only, "kaiwudb", "group");
    scene.machine(NEW_HOST).unit = Fact::Known(Some(inactive_unit()));
    scene.cluster.host_mut(NEW_HOST).by_service = false;

    scene.assert_allows(scale_out(&[NEW_HOST]));
}

const LEAVING: u32 = 5;

/// Returns the refusal of a scale-in, after asserting that only the check `process-owner` refuses.
fn owner_refusal(scene: &Scene) -> Option<String> {
    let found = scene.assess(scale_in(&[LEAVING]));
    let refusals: Vec<_> = found.refusals().collect();
    assert!(refusals.iter().all(|f| f.check == "process-owner"), "{refusals:?}");
    refusals.first().map(|f| f.message.clone())
}

/// Returns a scene in which the configured unit is active and runs the leaving node, so it can stop it.
fn leaving_node_run_by_unit(name: &str) -> Scene {
    let mut scene = leaving_node_with(|machine, process| {
        machine.owner = Owner::Systemd { unit: name.into() };
        machine.unit = Fact::Known(Some(active_unit(process.pid)));
    });
    scene.cluster.host_mut(LEAVING).by_service = true;
    scene
}

#[test]
fn a_node_may_leave_if_its_configured_unit_runs_it() {
    assert_eq!(owner_refusal(&leaving_node_run_by_unit("kwbase-5")), None);
}

#[test]
fn refuses_a_leaving_node_whose_unit_is_inactive() {
    let mut scene = leaving_node_run_by_unit("kwbase-5");
    scene.machine(LEAVING).unit = Fact::Known(Some(inactive_unit()));

    let inactive = "unit kwbase-5 of host h5 is inactive";
    assert!(owner_refusal(&scene).unwrap().contains(inactive));

    // The same applies if KWDB's script deploy.sh decommissions the node.
    scene.cluster.host_mut(LEAVING).script = deploy_script_with(|_| {});
    assert!(owner_refusal(&scene).unwrap().contains(inactive));
}

#[test]
fn refuses_a_leaving_node_whose_unit_runs_another_node() {
    let mut scene = leaving_node_run_by_unit("kwbase-5");
    let leaving_process = process("/data/n5");
    let other_process = NodeProcess { pid: 99, ..process("/data/other") };
    scene.machine(LEAVING).unit = Fact::Known(Some(active_unit(other_process.pid)));
    scene.machine(LEAVING).processes = Fact::Known(vec![leaving_process, other_process.clone()]);
    assert!(owner_refusal(&scene).unwrap().contains("runs another node, that of --store=/data/other"));

    // No refusal if no process has the configured store, because its path may just be spelled differently.
    scene.machine(LEAVING).processes = Fact::Known(vec![other_process]);
    assert_eq!(owner_refusal(&scene), None);
}

#[test]
fn refuses_a_leaving_node_whose_container_would_be_restarted() {
    let mut scene = Scene::five_members();
    scene.cluster.host_mut(LEAVING).by_service = true;
    let machine = scene.machine(LEAVING);
    machine.owner = Owner::Container { engine: "docker".into(), name: "kw5".into() };
    // `returns` says why the container would start again after its stop.
    let returns = Some("unit kw5.service owns it; name that unit".into());
    let container = Container {
        engine: "docker".into(),
        state: "running".into(),
        image: "kwdb".into(),
        returns,
        starts: None,
    };
    machine.container = Fact::Known(Some(container));

    assert!(owner_refusal(&scene).unwrap().contains("again after its stop: unit kw5.service owns it"));
}

/// With `Owner::Pid`, a node is stopped by a signal. Its process must be found among `users`, the processes
/// that use its store.
#[test]
fn refuses_to_stop_a_node_by_signal_if_its_process_is_not_found() {
    let refusals = |users: Fact<Vec<DirectoryUser>>| {
        let mut scene = Scene::five_members();
        scene.machine(LEAVING).owner = Owner::Pid;
        scene.cluster.host_mut(LEAVING).users = users;
        let found = scene.assess(scale_in(&[LEAVING]));
        let refused = found.findings.into_iter().filter(|f| f.check == "process-owner");
        refused.map(|f| f.message).collect::<Vec<_>>().join("; ")
    };
    // `Node` means that the process runs a node on the store. `File` means that it only has a file open
    // there.
    let pid = 17;
    let one_process = |hold| Fact::Known(vec![DirectoryUser::new(hold, pid, "root", "kwbase")]);

    assert_eq!(refusals(one_process(DirectoryHold::Node)), "");
    assert!(
        refusals(one_process(DirectoryHold::File))
            .contains("is not found on host h5, so it cannot be stopped")
    );
    assert!(refusals(Fact::unknown("denied")).ends_with("denied"));
}

/// Commands for the host reach the wrong machine, or its configuration names another member's store.
#[test]
fn refuses_a_leaving_host_whose_store_belongs_to_another_node() {
    for owner in [Owner::Quit, Owner::Pid, Owner::Systemd { unit: "kaiwudb".into() }] {
        let mut scene = Scene::five_members();
        scene.machine(LEAVING).owner = owner;
        let facts = scene.cluster.host_mut(LEAVING);
        let pid = 17;
        facts.users = Fact::Known(vec![DirectoryUser::new(DirectoryHold::Node, pid, "root", "kwbase")]);
        facts.stores[0].advertised = Fact::Known(Some(address(1)));

        let words = [
            "host h5 does not confirm node 5: its store /data/n5 is that of node 1",
            "how host h5 is reached",
        ];
        let refused = scene.assess(scale_in(&[LEAVING]));
        let refusal_text: String =
            refused.refusals().filter(|f| f.check == "process-owner").map(ToString::to_string).collect();
        assert_contains_all(&refusal_text, &words);
    }
}

fn leaving_node_with(change: impl FnOnce(&mut Machine, &mut NodeProcess)) -> Scene {
    let mut scene = Scene::five_members();
    let mut process = process("/data/n5");
    change(scene.machine(LEAVING), &mut process);
    scene.machine(LEAVING).processes = Fact::Known(vec![process]);
    scene
}

/// Asserts that the leaving node may not be stopped, but may be left drained.
#[track_caller]
fn assert_stop_refused(scene: &Scene, words: &[&str]) {
    for operation in [scale_in(&[LEAVING]), replace(&[LEAVING], &[NEW_HOST])] {
        scene.assert_only_finding(operation, Severity::Refuse, "process-owner", words);
    }

    let mut request = scene.cluster.request(scale_in(&[LEAVING]));
    request.options.finish = Finish::LeaveDrained;
    let left = assess(&scene.cluster.observe(), &request, &Policy::default());
    assert!(!left.refused(), "nothing is stopped: {:#?}", left.findings);
}

/// A node that is stopped without its unit would be restarted.
#[test]
fn refuses_to_stop_a_node_whose_unit_is_not_configured() {
    let scene =
        leaving_node_with(|machine, process| machine.unit = Fact::Known(Some(active_unit(process.pid))));
    let words = ["node 5 belongs to unit kaiwudb.service of host h5", "no owner is configured", "boot"];
    assert_stop_refused(&scene, &words);
    assert_stop_refused(&scene, &[r#"cure: configure host h5 with owner = "systemd""#]);

    // A unit with another name is found through the control group of the process.
    let scene = leaving_node_with(|_, process| process.unit = Some("kw-5.service".into()));
    assert_stop_refused(
        &scene,
        &["belongs to unit kw-5.service", r#"owner = "systemd" and unit = "kw-5.service""#],
    );
}

/// A node that is stopped without its container would be restarted.
#[test]
fn refuses_to_stop_a_node_whose_container_is_not_configured() {
    // The message shortens the container's id of 64 digits to 12.
    let scene = leaving_node_with(|_, process| process.container = Some("0123456789abcdef".repeat(4)));
    assert_stop_refused(&scene, &["belongs to container 0123456789ab of host h5", r#"owner = "container""#]);

    let scene = leaving_node_with(|machine, process| {
        // Commands run inside a container, whose main process is the node.
        machine.inside = true;
        process.pid = 1;
    });
    assert_stop_refused(&scene, &["belongs to the container of host h5", r#"container = "NAME""#]);
}

/// Commands run inside a container, but the node is not that container's main process.
#[test]
fn a_node_that_was_started_by_hand_in_a_container_may_be_stopped() {
    let by_hand = leaving_node_with(|machine, _| machine.inside = true);
    by_hand.assert_allows(scale_in(&[LEAVING]));
}

#[test]
fn the_unit_of_another_process_on_the_machine_does_not_prevent_a_stop() {
    let other_unit =
        leaving_node_with(|machine, process| machine.unit = Fact::Known(Some(active_unit(process.pid + 1))));
    other_unit.assert_allows(scale_in(&[LEAVING]));
}
