//! Tests of finding the unit or container of a node's process.

use super::*;

/// Runs the part of the probe that describes the processes with these `cmdline` files, and returns its reply.
/// The programs in `fake_bin` hide the real ones.
fn process_details(shell: &[&str], fake_bin: &str, cmdline_files: &[String]) -> String {
    let script = format!("PATH=$0:$PATH nodes=$*\n{COMMON}{PROCESS_DETAILS}");
    let mut command = Command::new(shell[0]);
    command.args(&shell[1..]).args(["-c", &script, fake_bin]).args(cmdline_files);
    String::from_utf8(command.output().unwrap().stdout).unwrap()
}

/// The script reads `/proc/PID/cgroup` to find the unit or container in which a node runs. Here a scratch
/// directory stands in for /proc.
#[test]
fn control_groups_name_the_unit_or_the_container() {
    let scratch = Scratch::new("groups");
    let id = "0123456789abcdef".repeat(4);
    let in_docker_scope = format!("0::/system.slice/docker-{id}.scope\n");
    let in_docker_directory = format!(
        "5:cpu:/
4:memory:/docker/{id}
0::/system.slice/containerd.service
"
    );
    let in_user_service = "3:pids:/user.slice/user@1000.service
0::/user.slice/user@1000.service/app.slice/db.service
";

    // A unit owns a node only if that is its main process, as process 1 is for kaiwudb.service.
    let fake_systemctl = shell_script("case $* in *kaiwudb*) echo MainPID=1 ;; *) echo MainPID=99 ;; esac");
    scratch.file("bin/systemctl", &fake_systemctl, 0o755);

    let started_from_a_login = None;
    let pid_groups_and_owner = [
        (1, "0::/system.slice/kaiwudb.service\n", Some("Kof-unit 1 kaiwudb.service")),
        (2, "0::/system.slice/ssh.service\n", started_from_a_login),
        (3, "0::/user.slice/user-0.slice/session-3.scope\n", started_from_a_login),
        (4, &in_docker_scope, Some(&format!("Kin-container 4 {id}"))),
        (5, &in_docker_directory, Some(&format!("Kin-container 5 {id}"))),
        (6, "0::/system.slice/supervisor.service\n", Some("Kin-service 6 supervisor.service")),
        (7, in_user_service, Some("Kin-user-service 7 db.service")),
    ];

    let mut nodes = Vec::new();
    let mut expected = Vec::new();
    for (pid, groups, owner) in pid_groups_and_owner {
        scratch.file(&format!("{pid}/cgroup"), groups, 0o644);
        nodes.push(scratch.path(&format!("{pid}/cmdline")));
        expected.extend(owner);
    }
    // This process has ended, and has no files.
    nodes.push(scratch.path("ended/cmdline"));

    for shell in shells() {
        let reply = process_details(&shell, &scratch.path("bin"), &nodes);

        let owners = reply.split('\0').filter(|item| item.starts_with("Kof-") || item.starts_with("Kin-"));
        assert_eq!(owners.collect::<Vec<_>>(), expected, "{shell:?}");
    }
}

#[test]
fn stores_are_relative_to_the_working_directory() {
    // Process 7 works in /srv/kwdb. The default store is `kwbase-data`, and a store in memory has no path.
    for (flags, expected) in [
        (&[][..], &["/srv/kwdb/kwbase-data"][..]),
        (&["--store=./a", "-s", "../b/", "--store=/c"], &["/srv/kwdb/a", "/srv/b", "/c"]),
        (&["--store=type=mem,size=1GiB"], &[]),
    ] {
        let node = format!("Knodes {}", node_cmdline(7, flags));
        let (found, _) = crate::hosts::probe::processes::processes(&[&node, "Kdirectory 7 /srv/kwdb"]);
        assert_eq!(found[0].stores, expected);
    }
}
