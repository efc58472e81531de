//! Tests of `kwscale` on hosts with a fake `deploy.sh` installation.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::bench::{Bench, ENVIRONMENT, MODE, UNIT, program};
use super::command::{
    SYSTEMD_KEYS, assert_prints, both_streams, deploy_sh_keys, kwscale, plan_and_apply, write_cluster_file,
};
use crate::support::{REFUSED, Status};

pub(crate) async fn adds_and_removes_two_nodes() {
    let bench = Bench::with_hosts(2);
    let file = write_cluster_file(&bench, |name| deploy_sh_keys(&bench, name));

    installation_for_another_address_is_refused(&bench, &file);
    unit_that_contradicts_the_configuration_is_refused(&bench, &file);

    plan_and_apply(&bench, &file, &["scale-out", "d1", "d2"]).exit(0);
    let unit = bench.read("d1", UNIT);
    assert!(unit.contains("--join 127.0.0.1:"), "{unit}");

    plan_and_apply(&bench, &file, &["scale-in", "4", "5"]).exit(0);
    let status = Status(kwscale(&file, &["status", "--format", "json"]).json());
    assert_eq!((status.class(4), status.class(5)), ("removed", "removed"));
    for name in ["d1", "d2"] {
        bench.assert_no_leftovers(name);
    }
    bench.assert_no_process_on("d1");
    bench.assert_no_process_on("d2");
}

fn installation_for_another_address_is_refused(bench: &Bench, file: &str) {
    // The address of d2 changes from 127.0.0.12 to 127.0.0.92.
    let installed = bench.read("d2", MODE);
    bench.write("d2", MODE, &installed.replace("127.0.0.1", "127.0.0.9"));

    let refused = kwscale(file, &["check", "scale-out", "d1", "d2"]).exit(REFUSED);
    assert_prints(&refused, &["deploy.sh join cannot add a node on host d2"]);
    assert_prints(&refused, &["it is installed for the address 127.0.0.92:"]);

    bench.write("d2", MODE, &installed);
}

fn unit_that_contradicts_the_configuration_is_refused(bench: &Bench, file: &str) {
    for (path, from, to, reason) in [
        (UNIT, "/var/lib/kaiwudb", "/var/lib/other", "lib/other, but the host"),
        (UNIT, "--insecure", "", "runs kwbase without --insecure"),
        (UNIT, "ExecStart=", "ExecStart=/bin/sh ", "through a shell"),
        (UNIT, "ExecStart=", "# ", "no line that begins with ExecStart="),
        (ENVIRONMENT, "--cache", "--store=/other --cache", "has --store=/other, but"),
    ] {
        let installed = bench.replace_in_file("d2", path, from, to);

        let refused = kwscale(file, &["check", "scale-out", "d2"]).exit(REFUSED);
        assert_prints(&refused, &["script-join", reason]);

        bench.write("d2", path, &installed);
    }
}

/// d1's unit has `Restart=always`, but `cluster.toml` does not mention the unit. The refusal's remedy makes
/// the scale-in work.
pub(crate) async fn scale_in_is_refused_until_the_nodes_unit_is_configured() {
    let bench = Bench::adjusted(1, |_, standin, _| standin.service = vec!["Restart=always".to_owned()]);
    bench.join("d1").await;

    let without_owner = write_cluster_file(&bench, |_| String::new());
    let refused = kwscale(&without_owner, &["check", "scale-in", "4"]).exit(REFUSED);
    assert_prints(&refused, &["process-owner", "unit kaiwudb.service of host d1"]);
    assert_prints(&refused, &["cure: configure host d1 with owner = \"systemd\""]);

    let with_owner = write_cluster_file(&bench, |_| SYSTEMD_KEYS.to_owned());
    plan_and_apply(&bench, &with_owner, &["scale-in", "4"]).exit(0);
    bench.assert_no_process_on("d1");
}

/// systemd reports no main process for such a unit, and keeps it active after its node has ended.
pub(crate) async fn scale_in_stops_a_oneshot_unit() {
    let bench = Bench::with_hosts(1);
    let with_keys = r"Type=oneshot
RemainAfterExit=yes
[Install]";
    let oneshot = bench.read("d1", UNIT).replace("[Install]", with_keys);
    let join_itself = format!("--join {}", bench.address("d1"));
    let join_member = format!("--join {}", bench.members()[0].address);
    bench.write("d1", UNIT, &oneshot.replace(&join_itself, &join_member));
    let file = write_cluster_file(&bench, |_| SYSTEMD_KEYS.to_owned());
    plan_and_apply(&bench, &file, &["scale-out", "d1", "--no-await-balance"]).exit(0);

    plan_and_apply(&bench, &file, &["scale-in", "4"]).exit(0);

    bench.assert_no_process_on("d1");
    let is_active = bench.systemctl("d1", "is-active");
    let answer = [is_active.stdout, is_active.stderr].concat();
    assert_eq!(String::from_utf8_lossy(&answer).trim(), "inactive");
}

/// The host's kwbase reports its version, but cannot query the cluster.
pub(crate) async fn scale_in_is_refused_if_the_hosts_kwbase_cannot_stop_the_node() {
    let bench = Bench::with_hosts(1);
    bench.join("d1").await;
    let cluster_file = write_cluster_file(&bench, |_| SYSTEMD_KEYS.to_owned());
    let check_scale_in =
        |more: &[&str]| kwscale(&cluster_file, &[&["check", "scale-in", "4"], more].concat());
    check_scale_in(&["--wait-healthy", "90s"]).exit(0);

    configure_kwbase_that_only_reports_its_version(&bench, &cluster_file);
    let refused = check_scale_in(&[]).exit(REFUSED);
    assert_prints(&refused, &["[stop-works]", "no route"]);

    // A scale-in that stops no node is still allowed.
    check_scale_in(&["--finish", "leave-drained"]).exit(0);

    let status = both_streams(&kwscale(&cluster_file, &["status", "--format", "json"]).exit(0));
    assert!(!status.contains("leaving"), "the checks marked a node: {status}");
    assert_eq!(bench.processes("/d1/").len(), 1, "d1 must run its node and nothing else: {status}");
}

fn configure_kwbase_that_only_reports_its_version(bench: &Bench, cluster_file: &str) {
    let real = program(&bench.standins["d1"]);
    let wrapper = bench.tmp.path().join("kwbase");
    let script = format!(
        r"#!/bin/sh
[ $1 = version ] || {{ echo no route >&2; exit 1; }}
exec {real} version
"
    );
    fs::write(&wrapper, script).unwrap();
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();

    let configuration = fs::read_to_string(cluster_file).unwrap();
    fs::write(cluster_file, configuration.replace(&real, wrapper.to_str().unwrap())).unwrap();
}
