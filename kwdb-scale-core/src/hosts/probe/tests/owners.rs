//! Tests of the facts about the unit, the container and the `deploy.sh` of a host.

use std::path::Path;

use super::{Scratch, probe, shell_script};
use crate::fact::Fact;
use crate::host_facts::{Machine, Owner, StartLine, Unit};
use crate::hosts::probe::Question;
use crate::topology::{Address, StartMode};

/// A host with a fake systemctl and a fake docker. At first, it has neither a unit nor a container.
struct ManagedHost {
    scratch: Scratch,
    question: Question,
}

impl ManagedHost {
    fn new(name: &str) -> Self {
        let scratch = Scratch::new(name);
        let question = scratch.question_with_stores(&["store"]);
        let host = Self { scratch, question };
        host.systemctl_prints(&["LoadState=not-found"]);
        host.fake_docker("echo 'Error: No such container' >&2; exit 1");
        host
    }

    fn systemctl_prints(&self, properties: &[&str]) {
        let script = shell_script(&format!("echo '{}'", properties.join("\n")));
        self.scratch.file("home/bin/systemctl", &script, 0o755);
    }

    fn fake_docker(&self, body: &str) {
        self.scratch.file("home/bin/docker", &shell_script(body), 0o755);
    }

    fn probe(&self) -> Machine {
        probe(&["sh"], &self.question, Path::new(&self.scratch.path("home"))).machine
    }
}

fn start_line_that_joins(members: &[&str]) -> StartLine {
    let join = members.iter().copied().map(Address::new).collect();
    StartLine { start_mode: Some(StartMode::MultiReplica), join, ..StartLine::default() }
}

#[test]
fn a_running_unit_and_container_are_reported_with_their_start_commands() {
    let host = ManagedHost::new("managed");
    host.systemctl_prints(&[
        "MainPID=4711",
        "LoadState=loaded",
        "ActiveState=active",
        "UnitFileState=enabled",
        "User=kaiwudb",
        "ExecStart={ path=/k ; argv[]=/k/kwbase start --join=a:1,b ; pid=0 }",
    ]);
    host.fake_docker(r#"echo 'running kwdb/kwdb:3.2.1 "/k" ["start","--join=c:2"]'"#);

    let machine = host.probe();

    let active = Unit {
        active: "active".into(),
        enabled: "enabled".into(),
        main_pid: Some(4711),
        user: Some("kaiwudb".into()),
        starts: Some(start_line_that_joins(&["a:1", "b"])),
    };
    assert!(active.is_up());
    assert_eq!(machine.unit, Fact::Known(Some(active)));

    let container = machine.container.known().unwrap().clone().unwrap();
    assert_eq!(container.image, "kwdb/kwdb:3.2.1");
    assert!(container.is_up());
    assert_eq!(container.starts, Some(start_line_that_joins(&["c:2"])));
}

#[test]
fn only_a_deploy_sh_that_mentions_kaiwudb_is_reported() {
    let host = ManagedHost::new("deploy-sh");
    let of_kwdb = host.scratch.file("home/kaiwudb_install/deploy.sh", "#!/bin/bash\n# KaiwuDB\n", 0o755);
    host.scratch.file("home/other/deploy.sh", "#!/bin/bash\n", 0o755);

    assert_eq!(host.probe().deploy_scripts, Fact::Known(vec![of_kwdb]));
}

#[test]
fn a_certificate_archive_beside_deploy_sh_is_a_leftover() {
    let host = ManagedHost::new("left-archive");
    host.scratch.file("home/kaiwudb_install/deploy.sh", "#!/bin/bash\n# KaiwuDB\n", 0o755);
    let archive = host.scratch.file("home/kaiwudb_install/kaiwudb_certs.tar.gz", "x", 0o640);

    let machine = host.probe();

    let left = machine.leftovers.known().unwrap();
    assert!(left.iter().any(|l| l.path == archive && l.mode == 0o640), "{left:?}");
}

#[test]
fn a_missing_unit_and_container_are_known_to_be_absent() {
    let host = ManagedHost::new("unmanaged");
    host.systemctl_prints(&["MainPID=0", "LoadState=not-found", "ActiveState=inactive", "UnitFileState="]);
    host.fake_docker("echo 'Error: No such container: kaiwudb-container' >&2; exit 1");

    let machine = host.probe();

    assert_eq!((machine.unit, machine.container), (Fact::Known(None), Fact::Known(None)));
}

#[test]
fn an_inactive_unit_is_not_up() {
    let host = ManagedHost::new("inactive");
    host.systemctl_prints(&[
        "MainPID=0",
        "LoadState=loaded",
        "ActiveState=inactive",
        "UnitFileState=disabled",
    ]);

    let machine = host.probe();

    assert!(!machine.unit.known().unwrap().as_ref().unwrap().is_up());
}

#[test]
fn the_container_is_unknown_if_docker_denies_access() {
    let host = ManagedHost::new("docker-denied");
    host.fake_docker("echo 'permission denied while trying to connect' >&2; exit 1");

    let machine = host.probe();

    // Even if this machine's podman reports no such container, docker's error leaves the state unknown.
    assert!(machine.container.why_unknown().unwrap().contains("permission denied"));
}

/// A label of a container can name a systemd unit, which would restart it.
#[test]
fn a_container_is_reported_with_the_unit_in_its_label_only_if_that_is_installed() {
    let mut host = ManagedHost::new("labelled");
    host.question.owner = Owner::Container { engine: "docker".to_owned(), name: "kw7".to_owned() };
    // This docker reports kw7 as exited, after a warning that must be ignored, and with the label of a unit.
    host.fake_docker(
        r#"case "$*" in
            *Status*' kw7') echo 'WARN[0000] words' >&2; echo 'exited kwdb:1' ;;
            *Labels*) echo kw.service ;;
        esac"#,
    );
    host.systemctl_prints(&[
        "MainPID=0",
        "LoadState=loaded",
        "ActiveState=inactive",
        "UnitFileState=disabled",
    ]);

    let machine = host.probe();

    assert_eq!(machine.container_name(), "kw7");
    let container = machine.container.known().unwrap().as_ref().unwrap();
    assert_eq!(container.state, "exited");
    let restarted_by = container.returns.as_ref().unwrap();
    assert!(restarted_by.starts_with("unit kw.service owns it; name that unit"), "{container:?}");

    // A unit that is not installed restarts nothing.
    host.systemctl_prints(&["LoadState=not-found"]);
    assert_eq!(host.probe().container.known().unwrap().as_ref().unwrap().returns, None);
}

#[test]
fn a_configured_container_is_unknown_if_its_engine_is_down_or_missing() {
    let mut host = ManagedHost::new("no-engine");
    let owner = |engine: &str| Owner::Container { engine: engine.to_owned(), name: "kw7".to_owned() };

    host.question.owner = owner("docker");
    host.fake_docker(
        "echo 'Cannot connect to the Docker daemon at unix:///x. Is the docker daemon running?' >&2; exit 1",
    );
    let machine = host.probe();
    assert!(machine.container.why_unknown().unwrap().contains("Cannot connect"), "{:?}", machine.container);

    host.question.owner = owner("no-such-engine");
    let machine = host.probe();
    assert!(machine.container.why_unknown().unwrap().contains("there is no program no-such-engine"));
}

#[test]
fn every_restart_policy_that_can_start_a_container_is_reported() {
    let scratch = Scratch::new("policy");
    let home = scratch.dir("home");
    let mut question = scratch.question_with_stores(&["store"]);
    question.owner = Owner::Container { engine: "docker".to_owned(), name: "kw7".to_owned() };

    for policy in ["no", "always", "on-failure", "unless-stopped"] {
        // The fake docker has an exited container with this policy, and its `update` knows `--restart`.
        let fake_docker = format!(
            r#"case "$*" in
                *Status*) echo exited kwdb:1 ;;
                *Policy*) echo {policy} ;;
                update*) echo --restart ;;
            esac"#
        );
        scratch.file("home/bin/docker", &shell_script(&fake_docker), 0o755);

        let setup = probe(&["sh"], &question, Path::new(&home)).setup;
        assert_eq!(setup.has_restart_policy, policy != "no", "{policy}");
    }
}

#[test]
fn variables_that_systemd_sets_itself_are_not_empty() {
    let host = ManagedHost::new("own-variables");
    host.scratch.file("home/bin/getent", &shell_script("echo kw:x:1:1::/home/kw:/bin/sh"), 0o755);
    host.systemctl_prints(&[
        "LoadState=loaded",
        "ActiveState=inactive",
        "MainPID=0",
        "User=kw",
        "StateDirectory=kwdb",
        "ExecStart={ path=/k ; argv[]=/k/kwbase start --store=${STATE_DIRECTORY} --store=${HOME}/${USER} \
         --certs-dir=${CREDENTIALS_DIRECTORY} ; pid=0 }",
    ]);

    let command = host.probe().unit.known().unwrap().clone().unwrap().starts.unwrap();

    assert_eq!(command.stores, ["/var/lib/kwdb", "/home/kw/kw"]);
    assert_eq!(command.certs_dir.unwrap(), "${CREDENTIALS_DIRECTORY}");
}

#[test]
fn a_denied_engine_calls_for_sudo_only_if_a_container_is_named() {
    let mut host = ManagedHost::new("other-work");
    host.question.may_root = crate::hosts::probe::MayRoot::Unasked;
    host.scratch.file("home/bin/id", &shell_script("echo 1000"), 0o755);
    host.fake_docker("echo 'permission denied' >&2; exit 1");
    let needs_root =
        |host: &ManagedHost| probe(&["sh"], &host.question, Path::new(&host.scratch.path("home"))).was_denied;
    assert!(!needs_root(&host));

    host.systemctl_prints(&[
        "LoadState=loaded",
        "ExecStart={ path=/bin/docker ; argv[]=docker start -a db ; }",
    ]);
    assert!(needs_root(&host));

    host.systemctl_prints(&["LoadState=not-found"]);
    host.question.owner = Owner::Container { engine: "docker".into(), name: "db".into() };
    assert!(needs_root(&host));
}
