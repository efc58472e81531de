//! Tests of `kwscale` on hosts with a fake `deploy.sh` installation.

use std::fs;
use std::process::Command;

use super::bench::{Bench, bench, program};
use super::cases::nothing_left;
use super::command::{change, file, kwscale, said, scripted};

pub(crate) async fn adds_and_removes_two_nodes() {
    let bench = bench(2, |_, _, _| {});
    let file = file(&bench, |name| scripted(&bench, name));

    unusable_installations_are_refused(&bench, &file);

    let applied = change(&bench, &file, &["scale-out", "d1", "d2"]);
    assert!(applied.status.success(), "{}", said(&applied));
    let unit = fs::read_to_string(bench.file("d1", "/etc/systemd/system/kaiwudb.service")).unwrap();
    assert!(unit.contains("--join 127.0.0.1:"), "{unit}");

    let applied = change(&bench, &file, &["scale-in", "4", "5"]);
    assert!(applied.status.success(), "{}", said(&applied));
    let status = kwscale(&file, &["status", "--format", "json"]);
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap();
    assert!(status.to_string().contains("removed"), "{status}");
    for name in ["d1", "d2"] {
        nothing_left(&bench, name);
    }
    let left = bench.processes("/d1/").into_iter().chain(bench.processes("/d2/")).collect::<Vec<_>>();
    assert_eq!(left, Vec::<String>::new(), "no process is left on the hosts");
}

fn unusable_installations_are_refused(bench: &Bench, file: &str) {
    // An installation on which `deploy.sh join` would fail is refused beforehand.
    let mode = bench.file("d2", "/etc/kaiwudb/info/MODE");
    let text = fs::read_to_string(&mode).unwrap();
    fs::write(&mode, text.replace("127.0.0.1", "127.0.0.9")).unwrap();
    let refused = kwscale(file, &["check", "scale-out", "d1", "d2"]);
    assert_eq!(refused.status.code(), Some(3), "{}", said(&refused));
    let words = said(&refused);
    assert!(words.contains("deploy.sh join cannot add a node on host d2"), "{words}");
    assert!(words.contains("it is installed for the address 127.0.0.92:"), "{words}");
    fs::write(&mode, text).unwrap();

    // So is an edited unit or environment file that contradicts the configuration.
    for (path, from, to, told) in [
        (
            "/etc/systemd/system/kaiwudb.service",
            "/var/lib/kaiwudb",
            "/var/lib/other",
            "lib/other, but the host",
        ),
        ("/etc/systemd/system/kaiwudb.service", "--insecure", "", "runs kwbase without --insecure"),
        ("/etc/systemd/system/kaiwudb.service", "ExecStart=", "ExecStart=/bin/sh ", "through a shell"),
        ("/etc/systemd/system/kaiwudb.service", "ExecStart=", "# ", "no line that begins with ExecStart="),
        ("/etc/kaiwudb/script/kaiwudb_env", "--cache", "--store=/other --cache", "has --store=/other, but"),
    ] {
        let path = bench.file("d2", path);
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.contains(from), "{text}");
        fs::write(&path, text.replace(from, to)).unwrap();

        let refused = kwscale(file, &["check", "scale-out", "d2"]);
        let words = said(&refused);
        assert_eq!(refused.status.code(), Some(3), "{words}");
        assert!(words.contains("script-join") && words.contains(told), "{told}: {words}");
        fs::write(&path, text).unwrap();
    }
}

/// d1's unit has `Restart=always`, but `cluster.toml` does not mention the unit. The refusal's remedy makes
/// the scale-in work.
pub(crate) async fn scale_in_is_refused_until_the_nodes_unit_is_configured() {
    let bench = bench(1, |_, standin, _| standin.service = vec!["Restart=always".to_owned()]);
    bench.join("d1").await;
    let nobody = file(&bench, |_| String::new());
    let refused = kwscale(&nobody, &["check", "scale-in", "4"]);
    let words = said(&refused);
    assert_eq!(refused.status.code(), Some(3), "{words}");
    assert!(words.contains("process-owner") && words.contains("unit kaiwudb.service of host d1"), "{words}");
    assert!(words.contains("cure: configure host d1 with owner = \"systemd\""), "{words}");

    let owned = file(&bench, |_| "owner = \"systemd\"\n".to_owned());
    let applied = change(&bench, &owned, &["scale-in", "4"]);
    assert!(applied.status.success(), "{}", said(&applied));
    assert_eq!(bench.processes("/d1/"), Vec::<String>::new(), "no process is left on the host");
}

/// systemd reports no main process for such a unit, and keeps it active after its node has ended.
pub(crate) async fn scale_in_stops_a_oneshot_unit() {
    let bench = bench(1, |_, _, _| {});
    let unit = bench.file("d1", "/etc/systemd/system/kaiwudb.service");
    let oneshot = fs::read_to_string(&unit)
        .unwrap()
        .replace("[Install]", "Type=oneshot\nRemainAfterExit=yes\n[Install]");
    let seed = bench.lab.info().hosts[0].address.to_string();
    fs::write(&unit, oneshot.replace(&format!("--join {}", bench.address("d1")), &format!("--join {seed}")))
        .unwrap();
    let systemctl =
        |verb| Command::new(bench.file("d1", "/usr/bin/systemctl")).args([verb, "kaiwudb"]).output().unwrap();
    let owned = file(&bench, |_| "owner = \"systemd\"\n".to_owned());
    let applied = change(&bench, &owned, &["scale-out", "d1", "--no-await-balance"]);
    assert!(applied.status.success(), "{}", said(&applied));
    let applied = change(&bench, &owned, &["scale-in", "4"]);
    assert!(applied.status.success(), "{}", said(&applied));
    assert_eq!(bench.processes("/d1/"), Vec::<String>::new());
    assert_eq!(said(&systemctl("is-active")).trim(), "inactive");
}

/// The host's kwbase reports its version, but cannot query the cluster.
pub(crate) async fn scale_in_is_refused_if_the_hosts_kwbase_cannot_stop_the_node() {
    let bench = bench(1, |_, _, _| {});
    bench.join("d1").await;
    let cluster_file = file(&bench, |_| "owner = \"systemd\"\n".to_owned());
    let check_scale_in =
        |more: &[&str]| kwscale(&cluster_file, &[&["check", "scale-in", "4"], more].concat());
    assert!(check_scale_in(&["--wait-healthy", "90s"]).status.success());

    // Configure a kwbase that can only report its version.
    let real = program(&bench.standins["d1"]);
    let wrapper = bench.tmp.path().join("kwbase");
    fs::write(
        &wrapper,
        format!("#!/bin/sh\n[ $1 = version ] || {{ echo no route >&2; exit 1; }}\nexec {real} version\n"),
    )
    .unwrap();
    fs::set_permissions(&wrapper, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    fs::write(
        &cluster_file,
        fs::read_to_string(&cluster_file).unwrap().replace(&real, wrapper.to_str().unwrap()),
    )
    .unwrap();

    let refused = check_scale_in(&[]);
    let text = said(&refused);
    assert_eq!(refused.status.code(), Some(3), "{text}");
    assert!(text.contains("[stop-works]") && text.contains("no route"), "{text}");

    // A scale-in that stops no node is still allowed.
    assert!(check_scale_in(&["--finish", "leave-drained"]).status.success());
    let status = said(&kwscale(&cluster_file, &["status", "--format", "json"]));
    assert!(
        !status.contains("leaving") && bench.processes("/d1/").len() == 1,
        "the trials changed something: {status}"
    );
}
