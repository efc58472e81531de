//! A node is identified by its store, whatever path it was started with. A store in use is never cleared, and
//! a stop finds its process.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use crate::support::{Case, REFUSED, TestLab, with_host_line};

const SPEED: u32 = 40;

/// A node is started manually in a removed host's directories, at another address, so only its store reveals
/// it.
pub(crate) fn refuses_to_wipe_a_store_that_a_node_uses(case: &Case) {
    let lab = case.lab(4, SPEED, &["--ranges", "4"]);
    lab.change(&["scale-in", "n4"]);
    lab.kwscale(&["safe-to-wipe", "n4"]).exit(0).says(&["no process uses the directories of host n4"]);
    let home = lab.inside("nodes/n4");
    fs::remove_dir_all(home.join("store")).unwrap();

    refuses_a_store_with_a_relative_or_linked_path(case, &lab, &home);

    // A time-series directory has no lock file, but its use is still detected.
    let with_ts_store = configure_ts_store(&lab, &home.join("ts"));
    // In this script, "$@" is `kwbase start` with its addresses. It runs in `home`.
    let node_pid = start_node_by_hand(case, &lab, "exec \"$@\" --store=new --ts-store=ts", &home);
    let refused = lab.kwscale_with(&with_ts_store, &["safe-to-wipe", "n4"]).exit(REFUSED);
    refused.says(&["is in use by", "a node that has data there"]);
    let wipe = ["plan", "scale-out", "n4", "--wipe-old-data=delete"];
    lab.kwscale_with(&with_ts_store, &wipe)
        .exit(REFUSED)
        .says(&[&format!("process {}", node_pid.as_raw_nonzero())]);

    // The node with the time-series directory stays alive during the next step. If it were dead too, a range
    // could lose its quorum, and `safe-to-wipe` would refuse without inspecting the host.
    refuses_a_store_that_is_mounted_elsewhere(case, &lab, &home);
    kill_node(case, node_pid);
}

fn refuses_a_store_with_a_relative_or_linked_path(case: &Case, lab: &TestLab<'_>, home: &Path) {
    let pid = start_node_by_hand(case, lab, "exec \"$@\" --store=store", home);
    assert_wipe_refused(lab, &lab.cluster_file(), pid);

    std::os::unix::fs::symlink(home.join("store"), home.join("link")).unwrap();
    let linked = lab.edited("linked.toml", |text| text.replace("/nodes/n4/store\"", "/nodes/n4/link\""));
    assert_wipe_refused(lab, &linked, pid);
    kill_node(case, pid);
}

/// Creates a time-series directory, and returns a configuration in which it belongs to n4.
fn configure_ts_store(lab: &TestLab<'_>, dir: &Path) -> String {
    fs::create_dir(dir).unwrap();
    fs::write(dir.join("meta"), "").unwrap();

    let line = format!(r#"ts_store = ["{}"]"#, dir.display());
    lab.edited("series.toml", |text| with_host_line(&text, "n4", &line))
}

fn refuses_a_store_that_is_mounted_elsewhere(case: &Case, lab: &TestLab<'_>, home: &Path) {
    let can_unshare = Command::new("unshare").args(["-m", "true"]).output().is_ok_and(|o| o.status.success());
    if !can_unshare {
        assert!(
            std::env::var_os("CI").is_none(),
            "there is no unshare, or it may not make a mount namespace"
        );
        println!("not run: a node whose store is mounted in another namespace");
        return;
    }

    fs::remove_dir_all(home.join("store")).unwrap();
    fs::create_dir(home.join("store")).unwrap();
    fs::create_dir(home.join("elsewhere")).unwrap();

    let mount = "exec unshare -m sh -ec 'mount --bind store elsewhere; exec \"$@\"' sh \"$@\" \
                 --store=\"$PWD/elsewhere\"";
    let mounted = start_node_by_hand(case, lab, mount, home);
    assert_wipe_refused(lab, &lab.cluster_file(), mounted);
    kill_node(case, mounted);
}

pub(crate) fn refuses_to_wipe_a_host_that_holds_exports(case: &Case) {
    let lab = case.lab(4, SPEED, &["--ranges", "4"]);

    // KWDB writes exported data to `extern` in the store, unless `--external-io-dir` names another directory.
    let inside = lab.inside("nodes/n4/store/extern");
    let outside = lab.inside("nodes/n4/backups");
    for directory in [&inside, &outside] {
        fs::create_dir_all(directory).unwrap();
        fs::write(directory.join("n4.0.csv"), "1,one").unwrap();
    }
    let holds_exports = |directory: &Path| format!("{} of host n4 holds exports", directory.display());

    // The exports do not prevent the scale-in, but they prevent the wipe.
    lab.kwscale(&["check", "scale-in", "n4", "--wait-healthy", "2m"])
        .exit(0)
        .says(&[&holds_exports(&inside)]);
    lab.change(&["scale-in", "n4"]);
    lab.kwscale(&["safe-to-wipe", "n4"]).exit(REFUSED).says(&[&holds_exports(&inside)]);

    // The exports may be moved aside, but not deleted.
    let rejoin = ["check", "scale-out", "n4", "--wait-healthy", "2m"];
    lab.kwscale(&[&rejoin[..], &["--wipe-old-data=delete"]].concat())
        .exit(REFUSED)
        .says(&[&holds_exports(&inside)]);
    lab.kwscale(&[&rejoin[..], &["--wipe-old-data"]].concat()).exit(0);

    fs::remove_file(inside.join("n4.0.csv")).unwrap();
    lab.kwscale(&["safe-to-wipe", "n4"]).exit(0);

    // Exports outside the store count if a flag names their directory.
    let flag = format!(r#"extra_flags = ["--external-io-dir={}"]"#, outside.display());
    let external = lab.edited("external.toml", |text| with_host_line(&text, "n4", &flag));
    lab.kwscale_with(&external, &["safe-to-wipe", "n4"]).exit(REFUSED).says(&[&holds_exports(&outside)]);
}

/// With `owner = "pid"`, the node is stopped by a signal, so its process must be found by its store.
pub(crate) fn stops_a_node_started_with_a_relative_store_path(case: &Case) {
    let lab = case.lab(3, SPEED, &["--ranges", "4"]);
    lab.lab_command("add", &[]);
    let home = lab.inside("nodes/n4");
    fs::create_dir_all(&home).unwrap();
    let pid = start_node_by_hand(case, &lab, "exec \"$@\" --store store", &home);

    // The node has ports of its own, so configure n4 with its address.
    let address = lab.status().node(4).unwrap()["address"].to_string();
    let configured = format!("\"{}\"", lab.listen_addr("n4"));
    lab.rewrite(|text| with_host_line(&text.replace(&configured, &address), "n4", r#"owner = "pid""#));

    let wrong_store = lab.edited("astray.toml", |text| text.replace("/nodes/n4/store", "/nodes/n4/other"));
    lab.kwscale_with(&wrong_store, &["check", "scale-in", "n4"])
        .exit(REFUSED)
        .says(&["the process of node 4 is not found"]);

    lab.change(&["scale-in", "n4"]);
    case.until("the node has ended", 20, || test_kill_process(pid).is_err());
    // `safe-to-wipe` uses this flag to distinguish a stopped node from one that died.
    assert_eq!(lab.status().node(4).unwrap()["draining"], true);
}

/// Starts a node with `script`, which runs in `home` with the kwbase command line as its arguments.
fn start_node_by_hand(case: &Case, lab: &TestLab<'_>, script: &str, home: &Path) -> Pid {
    let pid_file = home.join("by-hand.pid");
    let _ = fs::remove_file(&pid_file);
    let errors = home.join("by-hand.stderr");
    let [listen, http, brpc] = [(); 3].map(|()| format!("127.0.0.1:{}", lab.unused_port()));
    let member = lab.status().node(1).unwrap()["address"].as_str().unwrap().to_owned();
    let (name, value) = kwdb_scale_sim::lab::NO_REPORTS;

    let status = Command::new("sh")
        .env(name, value)
        .args(["-ec", &format!("cd \"$1\"; shift; {script}"), "sh"])
        .arg(home)
        .arg(lab.kwbase())
        .args(["start", "--insecure", "--background"])
        .arg(format!("--listen-addr={listen}"))
        .arg(format!("--http-addr={http}"))
        .arg(format!("--brpc-addr={brpc}"))
        .arg(format!("--join={member}"))
        .arg(format!("--pid-file={}", pid_file.display()))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(fs::File::create(&errors).unwrap())
        .status()
        .unwrap();
    assert!(status.success(), "{status}: {}", fs::read_to_string(&errors).unwrap());

    let pid = || fs::read_to_string(&pid_file).ok()?.trim().parse().ok().and_then(Pid::from_raw);
    case.until("the node has a process", 60, || pid().is_some());
    case.until("the node is a member", 60, || {
        let status = lab.status();
        let nodes = status.0["nodes"].as_array().unwrap();
        nodes.iter().any(|node| node["address"] == listen.as_str() && node["live"] == true)
    });
    pid().unwrap()
}

#[track_caller]
fn assert_wipe_refused(lab: &TestLab<'_>, file: &str, pid: Pid) {
    let process = format!("process {}", pid.as_raw_nonzero());
    lab.kwscale_with(file, &["safe-to-wipe", "n4"]).exit(REFUSED).says(&[
        "is in use by",
        &process,
        "a node that runs on it",
    ]);
    for wipe in ["--wipe-old-data", "--wipe-old-data=delete"] {
        lab.kwscale_with(file, &["plan", "scale-out", "n4", wipe]).exit(REFUSED).says(&[&process]);
    }
    assert!(lab.inside("nodes/n4/store/CURRENT").is_file());
}

fn kill_node(case: &Case, pid: Pid) {
    kill_process(pid, Signal::KILL).unwrap();
    case.until("the node has ended", 20, || test_kill_process(pid).is_err());
}

pub(crate) fn wipe_needs_the_journals_and_the_store_in_sight(case: &Case) {
    let lab = case.lab(4, SPEED, &["--ranges", "4"]);
    lab.change(&["scale-in", "n4"]);
    lab.kwscale(&["safe-to-wipe", "n4"]).exit(0);

    let mistyped = lab.edited("mistyped.toml", |text| text.replace("/nodes/n4/store\"", "/nodes/n4/stor\""));
    let refusal = lab.kwscale_with(&mistyped, &["safe-to-wipe", "n4", "--accept", "rows"]).exit(REFUSED);
    let cure = "mistyped.toml n4 --accept directories,rows";
    refusal.says(&["none of its configured stores", cure]);

    let elsewhere = lab.inside("elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    let damaged = "20200101T000000.000Z-scale-in-0123456789abcdef";
    fs::write(elsewhere.join(format!("{damaged}.jsonl")), "damaged\nlines\n").unwrap();
    lab.kwscale(&["safe-to-wipe", "n4", "--journal", elsewhere.to_str().unwrap()])
        .exit(REFUSED)
        .says(&[damaged]);
}
