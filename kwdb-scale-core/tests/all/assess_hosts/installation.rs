//! Tests the checks on how KWDB is installed on a new host, or will be.

use crate::support::{Asked, with_install};
use kwdb_scale_core::assess::{Assessment, Severity};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{InstallMethod, Installed, Machine, System, UNIT, Unit};
use kwdb_scale_core::owner::Owner;
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::StartMode;

use super::{ACCEPTED, NEW_HOST, STORE, Scene, absent, assert_contains_all};
use crate::support::{checks_with, scale_out};
use crate::support_machine::installed;

fn new_host_installed_with(change: impl FnOnce(&mut Installed)) -> Scene {
    let mut scene = Scene::five_members();
    let mut installed = installed(STORE);
    change(&mut installed);
    scene.machine(NEW_HOST).installed = Fact::Known(Some(installed));
    scene
}

/// KWDB's installer records the start mode in line 2 of its file `MODE`.
#[test]
fn refuses_a_single_replica_installation_in_a_multi_replica_cluster() {
    let single = new_host_installed_with(|i| i.start_mode = StartMode::SingleReplica);
    single.assert_join_refused("host-mode", &["h6", "start-single-replica", "line 2"]);
}

/// KWDB's installer records the security mode in line 8 of its file `MODE`.
#[test]
fn refuses_a_secure_installation_in_an_insecure_cluster() {
    let secure = new_host_installed_with(|i| i.security = "tls".into());
    secure.assert_join_refused("host-mode", &["h6", "installed secure", "line 8: tls"]);
}

#[test]
fn warns_about_an_installation_in_a_container_if_commands_run_outside_it() {
    let in_container = new_host_installed_with(|i| i.method = InstallMethod::Container);
    in_container.assert_join_warns("host-installed", &["in a container", "outside"]);
}

/// The start mode does not fit the cluster, but the directories are not those of the new host.
#[test]
fn ignores_the_installation_of_another_node_on_the_same_machine() {
    let other = new_host_installed_with(|i| {
        i.start_mode = StartMode::SingleNode;
        i.place = "/opt/other".into();
        i.data_root = "/data/other".into();
    });
    other.assert_allows(scale_out(&[NEW_HOST]));
}

#[test]
fn refuses_a_new_host_whose_installation_record_is_unreadable() {
    let mut unread = Scene::five_members();
    unread.machine(NEW_HOST).installed = Fact::unknown("it may not be read");
    let found = unread.assess(scale_out(&[NEW_HOST]));
    assert_eq!(checks_with(&found, Severity::Refuse), ["host-mode"]);
}

fn scene_of_release(build: &str) -> Scene {
    let mut scene = Scene::five_members();
    scene.cluster.edit_all_nodes(|node| node.build = Some(build.into()));
    for node in 1..=NEW_HOST {
        scene.cluster.host_mut(node).build = Fact::Known(build.into());
    }
    scene
}

fn run_by_systemd(machine: &mut Machine) -> &mut Unit {
    machine.owner = Owner::Systemd { unit: UNIT.into() };
    machine.user = Fact::Known("root".into());
    let Fact::Known(Some(unit)) = &mut machine.unit else { panic!("the machine has no unit") };
    unit.active = "active".into();
    unit
}

fn scale_out_with_install() -> Asked {
    with_install(scale_out(&[NEW_HOST]))
}

#[track_caller]
fn assert_install_refusal(assessment: &Assessment, words: Option<&str>) {
    let refusal = assessment.refusals().find(|finding| finding.check == "install");
    match words {
        Some(words) => assert_contains_all(&refusal.unwrap().message, &[words]),
        None => assert!(refusal.is_none(), "{refusal:?}"),
    }
}

/// Before V3.0.0, a node needs sudo. The installation copies a member's unit, and with it the unit's user.
#[test]
fn install_before_v3_is_refused_unless_the_unit_runs_as_root() {
    for (build, user, refusal_mentions) in
        [("V2.2.2", "kaiwudb", Some("sudo")), ("V2.2.2", "root", ACCEPTED), ("V3.0.0", "kaiwudb", ACCEPTED)]
    {
        let mut scene = scene_of_release(build);
        for node in 1..=NEW_HOST {
            run_by_systemd(scene.machine(node)).user = Some(user.into());
        }
        // The new host has no unit yet.
        scene.machine(NEW_HOST).unit = absent();

        let assessment = scene.assess(scale_out_with_install());

        assert_install_refusal(&assessment, refusal_mentions);
    }
}

/// Assesses a scale-out that installs KWDB on a host whose system differs from the members' by `change`.
fn assess_install_on(change: impl FnOnce(&mut System)) -> Assessment {
    let mut scene = scene_of_release("V3.0.0");
    for node in 1..=NEW_HOST {
        run_by_systemd(scene.machine(node));
    }

    // The new host has no unit yet.
    scene.machine(NEW_HOST).unit = absent();
    let Fact::Known(system) = &mut scene.machine(NEW_HOST).system else { panic!("the system is unknown") };
    change(system);

    scene.assess(scale_out_with_install())
}

#[test]
fn install_is_accepted_for_another_os_version() {
    let assessment = assess_install_on(|system| system.version = Some("99".into()));

    assert_install_refusal(&assessment, ACCEPTED);
}

#[test]
fn install_is_refused_for_another_architecture() {
    let assessment = assess_install_on(|system| {
        // Another OS version is accepted on its own, and must not hide the architecture.
        system.version = Some("99".into());
        system.architecture = "riscv64".into();
    });

    assert_install_refusal(&assessment, Some("riscv64"));
}

/// Before V3.0.0, a node without sudo could lose time-series data. Without such data, it is only a warning.
#[test]
fn reports_missing_sudo_only_before_v3() {
    let no_finding = None;
    for (build, kind, expected) in [
        ("V2.2.2", RangeKind::TimeSeries, Some(Severity::Refuse)),
        ("V2.2.2", RangeKind::Relational, Some(Severity::Warn)),
        ("V3.0.0", RangeKind::TimeSeries, no_finding),
    ] {
        let mut scene = scene_of_release(build);
        scene.cluster.ranges.iter_mut().for_each(|range| range.kind = kind);
        scene.machine(NEW_HOST).sudo = Fact::Known(false);

        assert_eq!(
            scene.assess(scale_out(&[NEW_HOST])).verdicts().get("host-sudo").copied(),
            expected,
            "{build}"
        );
    }
}
