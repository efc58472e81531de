//! The deploy.sh method over SSH, on hosts in namespaces that are set up as `deploy.sh` installs them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use rustix::process::Signal;

use crate::netns::{
    HOSTS, Node, PLACES, await_processes, can_create_hosts, changed_files, down, lab_of_four_hosts, on,
};
use crate::support::{Case, Gate, NEEDS_PERSON, REFUSED, TestLab};

/// Files that the fake systemd and `deploy.sh` itself write or leave, so they are not leftovers of `kwscale`.
/// Every run of the script, even for the status, also writes a daily log in [`LOG`].
const NOT_LEFTOVERS: &[&str] = &[
    "/etc/kaiwudb/info/MODE",
    "/etc/systemd/system/kaiwudb.service",
    "/opt/kwdb_install/decommission_progress",
    "/run/kwdb-scale-standin/kaiwudb.log",
    "/run/kwdb-scale-standin/kaiwudb.started",
    "/run/kwdb-scale-standin/kaiwudb.stopping",
];

const LOG: &str = "/opt/kwdb_install/log/";
const ARCHIVE: &str = "/opt/kwdb_install/kaiwudb_certs.tar.gz";

/// Replaces the fake `deploy.sh` on every host with the real one, if `KWDB_SCALE_DEPLOY_SH` names its
/// directory (`kaiwudb_install` in KWDB's source).
fn use_real_script_if_given(lab: &TestLab<'_>) {
    let Some(source) = std::env::var_os("KWDB_SCALE_DEPLOY_SH").filter(|path| !path.is_empty()) else {
        return;
    };
    let source = std::path::PathBuf::from(source);

    for host in HOSTS {
        let install_dir = lab.inside(&format!("hosts/{host}/root/opt/kwdb_install"));
        let mut copy = Command::new("cp");
        copy.args(["-R", "--"]).args(["deploy.sh", "utils"].map(|name| source.join(name))).arg(install_dir);
        assert!(copy.status().unwrap().success(), "{} holds no deploy.sh with its utils", source.display());
    }
}

type FilesByHost = BTreeMap<&'static str, BTreeSet<String>>;

fn all_files(lab: &TestLab<'_>) -> FilesByHost {
    HOSTS.into_iter().map(|host| (host, changed_files(lab, host))).collect()
}

/// Asserts that node 5 is removed, that its unit is stopped and disabled, and that no host has leftovers.
#[track_caller]
fn assert_n5_is_gone(case: &Case, lab: &TestLab<'_>, expected: &FilesByHost) {
    let status = lab.status();
    assert_eq!((status.members(), status.class(5)), (vec![1, 2, 3, 4], "removed"));
    assert!(status.are_ranges_healthy());

    let unit = on(lab, "n5", &["systemctl", "show", "-p", "ActiveState", "-p", "UnitFileState", "kaiwudb"]);
    assert_eq!(unit, ["ActiveState=inactive", "UnitFileState=disabled"]);

    for (&host, expected_files) in expected {
        await_processes(case, lab, host, if host == "n5" { Node::Stopped } else { Node::Running });

        let mut left: Vec<String> = changed_files(lab, host).difference(expected_files).cloned().collect();
        left.retain(|path| {
            !path.starts_with(LOG) && (host != "n5" || !NOT_LEFTOVERS.contains(&path.as_str()))
        });
        assert_eq!(left, Vec::<String>::new(), "left on {host}");
    }
}

/// Runs `kwscale`, and kills it as soon as a command line on n5 contains `when`.
fn kill_during(case: &Case, lab: &TestLab<'_>, args: &[&str], when: &str) {
    let mut running = lab.start(args);
    case.until(when, 90, || {
        running.assert_running();
        on(lab, "n5", &["ps", "-eo", "args="]).iter().any(|line| line.contains(when))
    });
    running.signal(Signal::KILL);
    assert_eq!(running.end(case).code, None, "kwscale must run until it is killed");
}

pub(crate) fn scaling_resumes_after_kwscale_is_killed(case: &Case) {
    if !can_create_hosts("netns_deploy_scaling_resumes_after_kwscale_is_killed") {
        return;
    }
    let lab = lab_of_four_hosts(case, &["--method", "deploy.sh"]);
    lab.lab_command("add", &[]);
    use_real_script_if_given(&lab);
    let before = all_files(&lab);

    killed_join_is_resumed(case, &lab);
    configuration_without_the_unit_is_refused(&lab);
    killed_decommission_is_undone(case, &lab);
    killed_decommission_is_resumed(case, &lab);

    assert_n5_is_gone(case, &lab, &before);
    down(lab);
}

fn killed_join_is_resumed(case: &Case, lab: &TestLab<'_>) {
    // KWDB is installed on n5, but not started.
    let installed = |path: &str| fs::read_to_string(lab.inside(&format!("hosts/n5/root{path}"))).unwrap();
    let unit = || installed("/etc/systemd/system/kaiwudb.service");
    let own_address = installed("/etc/kaiwudb/info/MODE").lines().last().unwrap().to_owned();
    assert!(unit().contains(&format!("--join {own_address}:26257")), "{}", unit());
    await_processes(case, lab, "n5", Node::Stopped);
    on(lab, "n5", &["systemctl", "enable", "kaiwudb"]);

    let plan = lab.plan(&["scale-out", "n5"]);
    kill_during(case, lab, &["apply", &plan, "--yes"], "deploy.sh join");
    lab.kwscale(&["resume", "--yes"]).exit(0).says(&["joined as node 5"]);
    let status = lab.status();
    assert_eq!(status.members(), [1, 2, 3, 4, 5]);
    assert!(status.are_ranges_healthy());

    // `deploy.sh` started the node: it runs in the unit, as the unit's user, with one member in `--join`.
    await_processes(case, lab, "n5", Node::Running);
    assert_eq!(unit().matches("--join").count(), 1, "{}", unit());
    assert!(!unit().contains(&format!("--join {own_address}:26257")), "{}", unit());
    let user = on(lab, "n5", &["ps", "-C", "kwbase", "-o", "user="]);
    assert_eq!(user, ["kaiwudb"]);

    lab.kwscale(&["status", "--deploy"]).exit(0).says(&[
        "n5 according to its deploy.sh",
        "KWDB runs",
        "lists nodes 1, 2, 3, 4, 5",
        "decommission_progress",
    ]);
}

/// The unit would start the node at the next boot.
fn configuration_without_the_unit_is_refused(lab: &TestLab<'_>) {
    let file = lab.edited("unowned.toml", |text| {
        let is_kept = |line: &&str| !line.starts_with("install_dir") && !line.starts_with("ca_dir");
        text.replace("method = \"deploy.sh\"", "").lines().filter(is_kept).collect::<Vec<_>>().join("\n")
    });
    lab.kwscale_with(&file, &["plan", "scale-in", "n5"]).exit(REFUSED).says(&[
        "process-owner",
        "belongs to unit kaiwudb.service of host n5",
        "owner = \"systemd\"",
    ]);
    fs::remove_file(file).unwrap();
}

fn killed_decommission_is_undone(case: &Case, lab: &TestLab<'_>) {
    // Undo while `deploy.sh decommission` may still be running. The undo waits for it, and leaves no files.
    let plan = lab.plan(&["scale-in", "n5"]);
    kill_during(case, lab, &["apply", &plan, "--yes"], "deploy.sh decommission");
    lab.kwscale(&["resume", "--undo", "--yes"]).exit(0);

    let status = lab.status();
    assert_eq!((status.class(5), status.is_decommissioning(5)), ("member", false));
    await_processes(case, lab, "n5", Node::Running);
    let outputs = on(lab, "n5", &["find", "/opt/kwdb_install", "-name", "kwdb-scale*"]);
    assert_eq!(outputs, [""; 0]);
}

fn killed_decommission_is_resumed(case: &Case, lab: &TestLab<'_>) {
    let plan = lab.plan(&["scale-in", "n5"]);
    kill_during(case, lab, &["apply", &plan, "--yes"], "deploy.sh decommission");

    // Kill `kwscale` while the unit stops. The resume must still disable the unit.
    let running = lab.start_until(&["resume", "--yes"], "stop node 5", Gate::Exit);
    running.signal(Signal::KILL);
    running.end(case);
    lab.release();
    case.until("the unit is stopped", 90, || {
        !on(lab, "n5", &["ps", "-eo", "comm="]).contains(&"kwbase".into())
    });

    lab.kwscale(&["resume", "--yes"]).exit(0).says(&["(node 5) is removed"]);
}

/// Returns the files on a host that contain the CA key, or whose names suggest that they may.
fn files_with_ca_key(lab: &TestLab<'_>, host: &str) -> Vec<String> {
    let key = fs::read_to_string(lab.inside("hosts/n1/root/etc/kaiwudb/certs/ca.key")).unwrap();
    let line = key.lines().nth(1).unwrap();

    let named = ["-name", "ca.key", "-o", "-name", "*.tar.gz", "-o", "-name", "*kwdb-scale*"];
    let mut found = on(lab, host, &[&["find"], PLACES, &named].concat());

    let search = format!(
        "grep -rlF --exclude-dir=dpkg --exclude-dir=apt -e '{line}' {} || [ $? = 1 ]",
        PLACES.join(" ")
    );
    found.extend(on(lab, host, &["sh", "-c", &search]));

    found.retain(|path| !path.starts_with("/run/kwdb-scale-standin"));
    found.sort();
    found.dedup();
    found
}

#[track_caller]
fn assert_only_n1_has_the_ca_key(lab: &TestLab<'_>) {
    const KEY: &str = "/etc/kaiwudb/certs/ca.key";
    assert_eq!(files_with_ca_key(lab, "n1"), [KEY]);
    for host in ["n2", "n3", "n4", "n5"] {
        assert_eq!(files_with_ca_key(lab, host), Vec::<String>::new(), "on {host}");
    }

    let line = format!("sed -n 2p '{}'", lab.inside(&format!("hosts/n1/root{KEY}")).display());
    let command = format!("grep -rlF --exclude-dir=hosts -e \"$({line})\" '{}'", lab.path(""));
    let found = Command::new("sh").args(["-c", &command]).output().unwrap();
    assert_eq!(
        (found.status.code(), found.stdout),
        (Some(1), Vec::new()),
        "grep must not find the key on the operator's machine"
    );
}

/// Makes a join pause after it has extracted the CA key, and before it issues any certificate.
const HOLD_A_JOIN: &str = r#"
set -e
program=/usr/local/kaiwudb/bin/kwbase
touch /run/own
mount --bind $program /run/own
printf '#!/bin/sh\n[ "$1" != cert ] || kill -STOP $$\nexec /run/own "$@"\n' >/run/holds
chmod 755 /run/holds
mount --bind /run/holds $program"#;

/// Sends a signal to the processes on n5 whose command lines contain one of `words`.
fn signal_on_n5(lab: &TestLab<'_>, signal: &str, words: &[&str]) {
    let all = on(lab, "n5", &["ps", "-wweo", "pid=,args="]);
    let named = all.iter().filter(|line| words.iter().any(|word| line.contains(word)));
    let pids: Vec<&str> = named.filter_map(|line| line.split(' ').next()).collect();
    // Ignore failures: a subshell may have exited since it was listed.
    on(lab, "n5", &[&["sh", "-c", r#"kill -"$0" "$@" || true"#, signal], &pids[..]].concat());
}

/// Simulates a crash of n5 during a join: applies a plan, then kills `kwscale` and the join while the CA key
/// is on n5.
fn crash_host_during_join(case: &Case, lab: &TestLab<'_>, plan: &str) {
    on(lab, "n5", &["sh", "-c", HOLD_A_JOIN]);
    let mut running = lab.start(&["apply", plan, "--yes"]);
    // Wait for the pause. Until then the join starts new processes, which the kill would miss.
    case.until("the join is held", 90, || {
        running.assert_running();
        let all = on(lab, "n5", &["ps", "-eo", "state=,comm="]);
        all.iter().any(|line| line == "T kwbase")
    });
    running.signal(Signal::KILL);
    assert_eq!(running.end(case).code, None, "kwscale must run until it is killed");

    // Stop all processes before killing them, so that none can clean up after another.
    for name in ["STOP", "KILL"] {
        signal_on_n5(lab, name, &["deploy.sh", "kwbase cert"]);
    }

    // A killed process keeps its files open for a moment.
    await_processes(case, lab, "n5", Node::Stopped);
    on(lab, "n5", &["sh", "-c", "umount /usr/local/kaiwudb/bin/kwbase /run/own && rm /run/own /run/holds"]);
}

/// n5 joins through KWDB's `deploy.sh`, which needs an archive with the CA's key. Some joins fail and are
/// undone, one succeeds, and then n5 leaves. Only n1 may keep the key.
pub(crate) fn secure_scaling_with_sudo_leaves_no_copy_of_the_ca_key(case: &Case) {
    if !can_create_hosts("netns_deploy_secure_scaling_with_sudo_leaves_no_copy_of_the_ca_key") {
        return;
    }
    let lab = lab_of_four_hosts(case, &["--method", "deploy.sh", "--secure", "--login", "kaiwudb"]);
    lab.lab_command("add", &["--without-certs"]);
    use_real_script_if_given(&lab);
    let files_before = all_files(&lab);

    // Enable the unit, so that the scale-in has to disable it.
    on(&lab, "n5", &["systemctl", "enable", "kaiwudb"]);
    assert_only_n1_has_the_ca_key(&lab);

    issuing_certificates_is_refused(&lab);
    missing_certificate_directory_is_refused(&lab);
    failed_joins_keep_the_archive_until_both_are_undone(&lab);
    undo_cleans_up_after_a_crash_during_the_join(case, &lab);

    // The last step has left `old.txt` on n5. Turn it into a user's key: `deploy.sh` deletes such keys during
    // a join, and `kwscale` must restore them.
    on(&lab, "n5", &["sh", "-c", "cd /etc/kaiwudb/certs && mv old.txt client.alice.key"]);
    join_without_sudo_resumes_after_a_crash(case, &lab);

    assert_only_n1_has_the_ca_key(&lab);
    await_processes(case, &lab, "n5", Node::Running);
    let certificate_names = assert_n5_has_its_certificates_and_the_users_key(&lab);

    lab.change(&["scale-in", "n5"]).says(&["(node 5) is removed"]);
    assert_only_n1_has_the_ca_key(&lab);
    // The removed node's certificates stay on its host.
    let certificates = certificate_names.into_iter().map(|name| format!("/etc/kaiwudb/certs/{name}"));
    let mut expected_files = files_before;
    expected_files.get_mut("n5").unwrap().extend(certificates);
    assert_n5_is_gone(case, &lab, &expected_files);

    bad_archive_is_refused_before_old_data_goes(&lab);
    undo_waits_for_the_scripts_cleanup(case, &lab);
    down(lab);
}

/// Returns the names of these files.
fn assert_n5_has_its_certificates_and_the_users_key(lab: &TestLab<'_>) -> Vec<String> {
    let listed = on(lab, "n5", &["ls", "/etc/kaiwudb/certs"]);
    assert_eq!(
        listed,
        ["ca.crt", "client.alice.key", "client.root.crt", "client.root.key", "node.crt", "node.key"]
    );
    let owner = on(lab, "n5", &["stat", "-c", "%U", "/etc/kaiwudb/certs/node.key"]);
    assert_eq!(owner, ["kaiwudb"]);
    listed
}

fn plan_with_archive(lab: &TestLab<'_>, name: &str) -> String {
    let file = lab.path(name);
    let args = ["plan", "-o", &file, "--wait-healthy", "90s", "--certificates", "archive", "scale-out", "n5"];
    lab.kwscale(&args).exit(0).says(&["private key", "copied from host n1 to host n5"]);
    file
}

/// `deploy.sh` issues the certificates itself, so only `--certificates archive` is accepted.
fn issuing_certificates_is_refused(lab: &TestLab<'_>) {
    lab.kwscale(&["plan", "--certificates", "issue", "scale-out", "n5"]).exit(REFUSED).says(&[
        "certificates-authority",
        "deploy.sh join makes them itself",
        "--certificates archive",
    ]);
}

/// `deploy.sh` does not create the directory.
fn missing_certificate_directory_is_refused(lab: &TestLab<'_>) {
    on(lab, "n5", &["mv", "/etc/kaiwudb/certs", "/etc/kaiwudb/moved"]);
    lab.kwscale(&["plan", "--certificates", "archive", "scale-out", "n5"])
        .exit(REFUSED)
        .says(&["script-join", "install -d -o kaiwudb -g kaiwudb /etc/kaiwudb/certs"]);
    on(lab, "n5", &["mv", "/etc/kaiwudb/moved", "/etc/kaiwudb/certs"]);
}

fn failed_joins_keep_the_archive_until_both_are_undone(lab: &TestLab<'_>) {
    // A failed join restores the host, but keeps the archive for a retry. An undo removes the archive.
    let environment = lab.inside("hosts/n5/root/etc/kaiwudb/script/kaiwudb_env");
    let good = fs::read_to_string(&environment).unwrap();
    fs::write(&environment, good.replace("--cache", "--no-such-flag=1 --cache")).unwrap();

    let plan = plan_with_archive(lab, "fails.json");
    lab.kwscale(&["apply", &plan, "--yes"]).exit(NEEDS_PERSON).says(&["may be on host n5", "--undo"]);
    assert_eq!(files_with_ca_key(lab, "n5"), [ARCHIVE]);
    assert_eq!(on(lab, "n5", &["stat", "-c", "%a %U", ARCHIVE]), ["600 root"]);

    // A second operation treats the existing archive as foreign. Its undo keeps it, and prints the command
    // that removes it.
    let plan = lab.path("second.json");
    lab.kwscale(&["plan", "-o", &plan, "--certificates", "archive", "scale-out", "n5"]).exit(0);
    lab.kwscale(&["apply", &plan, "--yes"]).exit(NEEDS_PERSON);

    let journals: Vec<String> = lab.journal_files().iter().map(|path| path.display().to_string()).collect();
    let [older, newer]: [String; 2] = journals.try_into().unwrap();
    lab.kwscale(&["resume", "--undo", "--yes", "--journal", &older]).exit(REFUSED).says(&[
        "is not undone",
        "undo the newer one first, with",
        &format!("--undo --journal {newer}"),
    ]);
    lab.kwscale(&["resume", "--undo", "--yes"]).exit(0).says(&[
        "kaiwudb_certs.tar.gz on host n5 is left, with private keys",
        &format!("--undo --journal {older}"),
    ]);
    assert_eq!(files_with_ca_key(lab, "n5"), [ARCHIVE]);

    lab.kwscale(&["resume", "--undo", "--yes", "--journal", &older])
        .exit(0)
        .says(&["no archive with the CA's private key"]);
    assert_only_n1_has_the_ca_key(lab);
    assert_eq!(on(lab, "n5", &["ls", "/etc/kaiwudb/certs"]), [""; 0]);
    fs::write(&environment, good).unwrap();
}

/// Leaves the file `old.txt` in the certificate directory of n5.
fn undo_cleans_up_after_a_crash_during_the_join(case: &Case, lab: &TestLab<'_>) {
    on(lab, "n5", &["sh", "-c", "echo old >/etc/kaiwudb/certs/old.txt"]);
    crash_host_during_join(case, lab, &plan_with_archive(lab, "cut.json"));
    assert_eq!(
        files_with_ca_key(lab, "n5"),
        ["/etc/kaiwudb/certs/ca.key", ARCHIVE, "/opt/kwdb_install/kwdb-scale.join.out"]
    );

    lab.kwscale(&["hosts", "n5"]).exit(0).says(&["/etc/kaiwudb/before-join"]);
    lab.kwscale(&["resume", "--undo", "--yes"]).exit(0).says(&["and no temporary file of its join"]);
    assert_only_n1_has_the_ca_key(lab);
    assert_eq!(on(lab, "n5", &["ls", "/etc/kaiwudb/certs"]), ["old.txt"]);
    assert_eq!(on(lab, "n5", &["find", "/etc/kaiwudb", "-name", "before-join"]), [""; 0]);
    assert!(!lab.status().members().contains(&5));
}

/// The next join restores the backup of an interrupted one, even if only the script's own sudo can read
/// it. Then `kwscale` is killed during that join, which must remove the CA key by itself.
fn join_without_sudo_resumes_after_a_crash(case: &Case, lab: &TestLab<'_>) {
    let config_with_sudo = fs::read_to_string(lab.cluster_file()).unwrap();
    lab.rewrite(|text| {
        let (others, own) = text.split_once("name = \"n5\"").unwrap();
        format!("{others}name = \"n5\"{}", own.replacen("sudo = true\n", "", 1))
    });
    // Without sudo, the join writes to this directory as the login user.
    on(lab, "n5", &["sh", "-c", "cd /opt/kwdb_install && chown kaiwudb: . log log/*"]);

    crash_host_during_join(case, lab, &plan_with_archive(lab, "out.json"));
    kill_during(case, lab, &["resume", "--yes"], "deploy.sh join");
    lab.kwscale(&["resume", "--yes"]).exit(0).says(&["joined as node 5"]);
    fs::write(lab.cluster_file(), config_with_sudo).unwrap();
}

/// A bad archive on n5, which has a removed node's data, is refused when planning. Nothing on the host
/// changes.
fn bad_archive_is_refused_before_old_data_goes(lab: &TestLab<'_>) {
    const SUMS: &str = "find /opt/kwdb_install /etc/kaiwudb /etc/systemd /var/lib/kaiwudb -printf '%p %m %u %s\\n' \
                        -type f -exec sha256sum {} + | sort";
    let make_archive = |how: &str| {
        let script = format!("set -e; cd /run; {how}; chmod 600 {ARCHIVE}; rm -rf /run/made");
        on(lab, "n5", &["sh", "-c", &script]);
    };
    let of_another_ca = format!(
        "mkdir made; /usr/local/kaiwudb/bin/kwbase cert create-ca --certs-dir=made --ca-key=made/ca.key; \
         tar -czf {ARCHIVE} -C made ./ca.key ./ca.crt"
    );

    for (how, words) in [
        (format!("echo garbage >{ARCHIVE}"), "not an archive of only ca.crt and ca.key"),
        (format!("tar -czf {ARCHIVE} -C /etc/kaiwudb/certs ./ca.crt"), "it holds ca.crt"),
        (of_another_ca, "to another CA"),
    ] {
        make_archive(&how);
        let before = on(lab, "n5", &["sh", "-c", SUMS]);
        assert!(before.iter().any(|line| line.contains("/var/lib/kaiwudb/")), "{before:?}");

        let wipe = ["scale-out", "n5", "--wipe-old-data"];
        // The archive is checked whether `kwscale` or the operator is to provide it.
        for asked in [&["--certificates", "archive"][..], &[]] {
            let args = [&["plan"], asked, &wipe].concat();
            lab.kwscale(&args).exit(REFUSED).says(&["script-join", "the archive", words]);
        }
        assert_eq!(on(lab, "n5", &["sh", "-c", SUMS]), before, "{words}");
    }

    on(lab, "n5", &["rm", ARCHIVE]);
}

/// The node has joined, but the wrapper around `deploy.sh` has not cleaned up yet. An undo must wait for that
/// cleanup.
fn undo_waits_for_the_scripts_cleanup(case: &Case, lab: &TestLab<'_>) {
    let plan = lab.path("again.json");
    let again = ["--wipe-old-data", "scale-out", "n5"];
    let args = [&["plan", "-o", &plan, "--wait-healthy", "90s", "--certificates", "archive"], &again[..]];
    lab.kwscale(&args.concat()).exit(0).says(&["old data"]);

    let parsed: serde_json::Value = serde_json::from_str(&fs::read_to_string(&plan).unwrap()).unwrap();
    let consent = format!("clear-{}", parsed["id"].as_str().unwrap());
    // Match the script's own process. The wrapper's command line also contains "deploy.sh join".
    kill_during(case, lab, &["apply", &plan, "--yes", "--consent", &consent], "/deploy.sh join --addr");

    // Freeze the join's runner, so that the node joins but the cleanup does not run.
    let signal_the_runner = |name| signal_on_n5(lab, name, &["kwdb-scale.join.out"]);
    signal_the_runner("STOP");
    case.until("n5 has joined the four members", 60, || lab.status().members().len() == 5);

    let backup = lab.inside("hosts/n5/root/etc/kaiwudb/before-join");
    let mut undo = lab.start(&["resume", "--undo", "--yes"]);
    case.until("the undo waits for the join", 60, || {
        assert!(undo.runs() && backup.exists(), "the undo did not wait:\n{}", undo.stderr());
        undo.stderr().contains("deploy.sh join on host n5")
    });

    // Send SIGCONT repeatedly: sudo stops itself when its command is stopped, and may do so late.
    case.until("the undo has ended", 60, || {
        signal_the_runner("CONT");
        !undo.runs()
    });
    undo.end(case).exit(0).says(&["stays a member"]);
    assert!(!backup.exists());
    assert_only_n1_has_the_ca_key(lab);
    await_processes(case, lab, "n5", Node::Running);
}
