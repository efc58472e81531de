//! `pause`, `--until` and signals.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::support::{Case, Running, TestLab};

const SPEED: u32 = 5;

fn observe(lab: &TestLab<'_>) -> Value {
    lab.kwscale(&["observe"]).exit(0).json()
}

/// Returns a pair of range id and store id for each replica, including learners.
fn replicas(lab: &TestLab<'_>) -> BTreeSet<(u64, u64)> {
    let observation = observe(lab);
    let of = |range: &Value| {
        let stores =
            ["replicas", "learners"].into_iter().flat_map(|key| range[key].as_array().into_iter().flatten());
        Vec::from_iter(stores.map(|store| (range["range_id"].as_u64().unwrap(), store.as_u64().unwrap())))
    };
    observation["ranges"]["known"].as_array().unwrap().iter().flat_map(of).collect()
}

pub(crate) fn no_replica_moves_during_a_pause(case: &Case) {
    let lab = case.lab(6, SPEED, &["--ranges", "60"]);
    if case.real.is_some() {
        lab.sql(&[
            "CREATE TS DATABASE sensors",
            "CREATE TABLE sensors.t (ts TIMESTAMP NOT NULL, v INT) TAGS (id INT NOT NULL) PRIMARY TAGS (id)",
        ]);
    }

    lab.kwscale(&["pause"]).exit(2).says(&["no operation to pause"]);

    let before = observe(&lab)["settings"].clone();
    let plan = lab.plan(&["scale-in", "6", "--rate", "1GiB", "--pace", "server"]);
    let mut running = lab.start(&["apply", &plan, "--yes"]);
    case.until("replicas move", 60, || {
        running.assert_running();
        running.stderr().matches("replicas left").count() > usize::from(case.real.is_some())
    });

    lab.kwscale(&["pause"]).exit(0).says(&["balancing is off since", "kwscale resume"]);
    running.end(case).exit(4).says(&["paused", "still repairs"]);
    assert!(!lab.status().marked(6));
    lab.kwscale(&["status"]).exit(0).says(&["balancing is off since", "kwscale resume"]);

    // No existing range gets a new replica while the pause lasts.
    sleep(Duration::from_secs(1));
    let paused = replicas(&lab);
    sleep(Duration::from_secs(if case.real.is_some() { 300 } else { 15 }));
    let ranges: BTreeSet<u64> = paused.iter().map(|(range, _)| *range).collect();
    let copied = Vec::from_iter(
        replicas(&lab).difference(&paused).copied().filter(|(range, _)| ranges.contains(range)),
    );
    assert_eq!(copied, []);

    lab.kwscale(&["resume", "--yes", "--until", "2s"]).exit(4).says(&["pauses at", "paused"]);

    // An operation that was stopped can be paused too.
    let mut running = lab.start(&["resume", "--yes"]);
    case.until("replicas move", 60, || {
        running.assert_running();
        running.stderr().contains("replicas left")
    });
    running.signal(Signal::INT);
    running.end(case).exit(4);
    assert!(lab.status().marked(6));
    lab.kwscale(&["pause"]).exit(0).says(&["balancing is off since"]);
    assert!(!lab.status().marked(6));

    lab.kwscale(&["resume", "--yes"]).exit(0);
    assert_eq!((lab.status().members(), &observe(&lab)["settings"]), (vec![1, 2, 3, 4, 5], &before));
}

/// Starts `kwscale`, and waits until its operation moves replicas.
fn start_moving(case: &Case, lab: &TestLab<'_>, args: &[&str]) -> Running {
    let mut running = lab.start(args);
    case.until("replicas move", 60, || {
        running.assert_running();
        running.stderr().contains("replicas left")
    });
    running
}

pub(crate) fn signals_in_quick_succession_count_as_one(case: &Case) {
    let lab = case.lab(4, 2, &["--ranges", "60"]);
    let plan = lab.plan(&["scale-in", "4", "--pace", "server"]);
    let running = start_moving(case, &lab, &["apply", &plan, "--yes"]);
    // Send two different signals, because the kernel merges pending signals of one kind.
    [Signal::STOP, Signal::TERM, Signal::INT, Signal::CONT]
        .into_iter()
        .for_each(|signal| running.signal(signal));
    running.end(case).exit(4).says(&["continue with"]);
}

pub(crate) fn closing_the_terminal_before_until_pauses_at_once(case: &Case) {
    let lab = case.lab(4, 2, &["--ranges", "120"]);
    let before = observe(&lab)["settings"]["known"]["kv.snapshot_recovery.max_rate"].clone();
    let plan = lab.plan(&["scale-in", "4", "--rate", "128MiB", "--pace", "server"]);
    let running = start_moving(case, &lab, &["apply", &plan, "--yes", "--until", "4h"]);
    running.signal(Signal::INT);
    running.end(case).exit(4).says(&["will not happen", "kwscale pause"]);
    assert!(lab.status().marked(4));

    let running = start_moving(case, &lab, &["resume", "--yes", "--until", "4h"]);
    running.signal(Signal::HUP);
    let out = running.end(case).exit(4).says(&["paused after"]);
    assert!(!(out.stdout.clone() + &out.stderr).contains("stopped"), "{}", case.transcript());
    assert!(!out.stderr.contains("will not happen") && !lab.status().marked(4), "{}", out.stderr);
    assert_eq!(observe(&lab)["settings"]["known"]["kv.snapshot_recovery.max_rate"], before);
}

pub(crate) fn pause_finds_an_older_operation_that_is_running(case: &Case) {
    let lab = case.lab(3, 40, &["--ranges", "4"]);
    let fail = lab.inside("fail");
    let block = lab.inside("block");
    let hook = format!(
        "test ! -e {} || exit 1; while test -e {}; do sleep 0.1; done",
        fail.display(),
        block.display()
    );
    lab.lab("add", &[]);
    lab.lab("add", &[]);
    lab.rewrite(|text| format!("{text}\n[hooks]\njoined = [\"sh\", \"-c\", \"{hook}\"]\n"));

    // The failing hook leaves two operations unfinished.
    std::fs::write(&fail, "").unwrap();
    for host in ["n4", "n5"] {
        lab.kwscale(&["apply", &lab.plan(&["scale-out", host]), "--yes"]).exit(4);
    }
    let unfinished = lab.status().0["unfinished"].clone();
    let journal = |index: usize| unfinished[index]["journal"].as_str().unwrap();

    // Resume the older one, and hold it in its hook.
    std::fs::rename(&fail, &block).unwrap();
    let mut older = lab.start(&["resume", "--yes", "--journal", journal(1)]);
    case.until("the older operation runs", 60, || {
        older.assert_running();
        lab.status().0["running"]["doing"].is_string()
    });

    let status = lab.kwscale(&["status"]).exit(0).says(&["scale-out by n4", journal(0)]);
    assert!(!status.stderr.contains(journal(1)), "{}", status.stderr);

    let mut pause = lab.start(&["pause"]);
    case.until("the pause is requested", 60, || {
        pause.stderr().contains("pausing the scale-out by n4") || !pause.runs()
    });
    std::fs::remove_file(&block).unwrap();
    pause.end(case).exit(0).says(&["pausing the scale-out by n4"]);
    older.end(case);
}
