//! A node is identified by its store, whatever path it was started with. A store in use is never cleared, and
//! a stop finds its process.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use crate::support::{Case, TestLab};

/// A node is started manually in a removed host's directories, at another address, so only its store reveals
/// it.
pub(crate) fn refuses_to_wipe_a_store_that_a_node_uses(case: &Case) {
    let lab = case.lab(4, 40, &["--ranges", "4"]);
    lab.change(&["scale-in", "n4"]);
    lab.kwscale(&["safe-to-wipe", "n4"]).exit(0).says(&["no process uses the directories of host n4"]);
    let home = lab.inside("nodes/n4");
    fs::remove_dir_all(home.join("store")).unwrap();

    let relative = start_node_by_hand(case, &lab, "cd \"$1\"; shift; exec \"$@\" --store=store", &home);
    is_refused(&lab, &lab.cluster_file(), relative);
    // The store is also recognized if the configuration names a symbolic link to it.
    std::os::unix::fs::symlink(home.join("store"), home.join("link")).unwrap();
    let linked = lab.edited("linked.toml", |text| text.replace("/nodes/n4/store\"", "/nodes/n4/link\""));
    is_refused(&lab, &linked, relative);
    end(case, relative);

    // A time-series directory has no lock file, but its use is still detected.
    fs::create_dir(home.join("ts")).unwrap();
    fs::write(home.join("ts/meta"), "").unwrap();
    let series = lab.edited("series.toml", |text| {
        let at = text.find("name = \"n4\"\n").unwrap();
        format!("{}ts_store = [\"{}\"]\n{}", &text[..at], home.join("ts").display(), &text[at..])
    });
    let other = "cd \"$1\"; shift; exec \"$@\" --store=new --ts-store=ts";
    let other = start_node_by_hand(case, &lab, other, &home);
    lab.with(&series, &["safe-to-wipe", "n4"]).exit(3).says(&["is in use by", "a node that has data there"]);
    let wipe = ["plan", "scale-out", "n4", "--wipe-old-data=delete"];
    lab.with(&series, &wipe).exit(3).says(&[&format!("process {}", other.as_raw_nonzero())]);

    // A second dead member could cost a range its quorum, and `safe-to-wipe` would then not inspect the host.
    refuses_a_store_that_is_mounted_elsewhere(case, &lab, &home);
    end(case, other);
}

fn refuses_a_store_that_is_mounted_elsewhere(case: &Case, lab: &TestLab<'_>, home: &Path) {
    let can = Command::new("unshare").args(["-m", "true"]).output().is_ok_and(|o| o.status.success());
    if !can {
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
    let mount = "cd \"$1\"; shift; exec unshare -m sh -ec 'mount --bind store elsewhere; exec \"$@\"' sh \"$@\" \
                 --store=\"$PWD/elsewhere\"";
    let mounted = start_node_by_hand(case, lab, mount, home);
    is_refused(lab, &lab.cluster_file(), mounted);
    end(case, mounted);
}

pub(crate) fn refuses_to_wipe_a_host_that_holds_exports(case: &Case) {
    let lab = case.lab(4, 40, &["--ranges", "4"]);
    let inside = lab.inside("nodes/n4/store/extern");
    let outside = lab.inside("nodes/n4/backups");
    for directory in [&inside, &outside] {
        fs::create_dir_all(directory).unwrap();
        fs::write(directory.join("n4.0.csv"), "1,one").unwrap();
    }
    let holds_exports = |directory: &Path| format!("{} of host n4 holds exports", directory.display());

    lab.kwscale(&["check", "scale-in", "n4", "--wait-healthy", "2m"])
        .exit(0)
        .says(&[&holds_exports(&inside)]);
    lab.change(&["scale-in", "n4"]);
    lab.kwscale(&["safe-to-wipe", "n4"]).exit(3).says(&[&holds_exports(&inside)]);

    // The exports may be moved aside, but not deleted.
    let rejoin = ["check", "scale-out", "n4", "--wait-healthy", "2m"];
    lab.kwscale(&[&rejoin[..], &["--wipe-old-data=delete"]].concat())
        .exit(3)
        .says(&[&holds_exports(&inside)]);
    lab.kwscale(&[&rejoin[..], &["--wipe-old-data"]].concat()).exit(0);

    fs::remove_file(inside.join("n4.0.csv")).unwrap();
    lab.kwscale(&["safe-to-wipe", "n4"]).exit(0);

    // Exports outside the store count if a flag names their directory.
    let flag = format!("name = \"n4\"\nextra_flags = [\"--external-io-dir={}\"]\n", outside.display());
    let external = lab.edited("external.toml", |text| text.replace("name = \"n4\"\n", &flag));
    lab.with(&external, &["safe-to-wipe", "n4"]).exit(3).says(&[&holds_exports(&outside)]);
}

/// With `owner = "pid"`, the node is stopped by a signal, so its process must be found by its store.
pub(crate) fn stops_a_node_started_with_a_relative_store_path(case: &Case) {
    let lab = case.lab(3, 40, &["--ranges", "4"]);
    lab.lab("add", &[]);
    let home = lab.inside("nodes/n4");
    fs::create_dir_all(&home).unwrap();
    let pid = start_node_by_hand(case, &lab, "cd \"$1\"; shift; exec \"$@\" --store store", &home);
    let address = lab.status().node(4).unwrap()["address"].to_string();
    let described = format!("\"{}\"", lab.listen_addr("n4"));
    lab.rewrite(|text| {
        text.replace(&described, &address).replace("name = \"n4\"\n", "name = \"n4\"\nowner = \"pid\"\n")
    });

    let astray = lab.edited("astray.toml", |text| text.replace("/nodes/n4/store", "/nodes/n4/other"));
    lab.with(&astray, &["check", "scale-in", "n4"]).exit(3).says(&["the process of node 4 is not found"]);
    lab.change(&["scale-in", "n4"]);
    case.until("the node has ended", 20, || test_kill_process(pid).is_err());
    // `safe-to-wipe` uses this flag to distinguish a stopped node from one that died.
    assert_eq!(lab.status().node(4).unwrap()["draining"], true);
}

/// Starts a node with the script `shell`, whose arguments are `home` and the kwbase command line. Returns the
/// node's pid.
fn start_node_by_hand(case: &Case, lab: &TestLab<'_>, shell: &str, home: &Path) -> Pid {
    let file = home.join("by-hand.pid");
    let _ = fs::remove_file(&file);
    let errors = home.join("by-hand.stderr");
    let [listen, http, brpc] = [(); 3].map(|()| format!("127.0.0.1:{}", lab.unused_port()));
    let member = lab.status().node(1).unwrap()["address"].as_str().unwrap().to_owned();
    let (name, value) = kwdb_scale_sim::lab::NO_REPORTS;

    let status = Command::new("sh")
        .env(name, value)
        .args(["-ec", shell, "sh"])
        .arg(home)
        .arg(lab.kwbase())
        .args(["start", "--insecure", "--background"])
        .arg(format!("--listen-addr={listen}"))
        .arg(format!("--http-addr={http}"))
        .arg(format!("--brpc-addr={brpc}"))
        .arg(format!("--join={member}"))
        .arg(format!("--pid-file={}", file.display()))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(fs::File::create(&errors).unwrap())
        .status()
        .unwrap();
    assert!(status.success(), "{status}: {}", fs::read_to_string(&errors).unwrap());

    let pid = || fs::read_to_string(&file).ok()?.trim().parse().ok().and_then(Pid::from_raw);
    case.until("the node has a process", 60, || pid().is_some());
    case.until("the node is a member", 60, || {
        lab.status().0["nodes"]
            .as_array()
            .unwrap()
            .iter()
            .any(|n| n["address"] == listen.as_str() && n["live"] == true)
    });
    pid().unwrap()
}

#[track_caller]
fn is_refused(lab: &TestLab<'_>, file: &str, pid: Pid) {
    let process = format!("process {}", pid.as_raw_nonzero());
    lab.with(file, &["safe-to-wipe", "n4"]).exit(3).says(&[
        "is in use by",
        &process,
        "a node that runs on it",
    ]);
    for wipe in ["--wipe-old-data", "--wipe-old-data=delete"] {
        lab.with(file, &["plan", "scale-out", "n4", wipe]).exit(3).says(&[&process]);
    }
    assert!(lab.inside("nodes/n4/store/CURRENT").is_file());
}

fn end(case: &Case, pid: Pid) {
    kill_process(pid, Signal::KILL).unwrap();
    case.until("the node has ended", 20, || test_kill_process(pid).is_err());
}
