//! `pause`, `--until` and signals.

use std::collections::BTreeSet;
use std::fs;

use rustix::process::Signal;
use serde_json::Value;

use crate::support::{Case, REPLICAS_LEFT, STOPPED, TestLab, USAGE, copy_from};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Replica {
    range: u64,
    store: u64,
}

fn observe(lab: &TestLab<'_>) -> Value {
    lab.kwscale(&["observe"]).exit(0).json()
}

/// Returns all replicas, including learners.
fn replicas(lab: &TestLab<'_>) -> BTreeSet<Replica> {
    let mut replicas = BTreeSet::new();
    for range in observe(lab)["ranges"]["known"].as_array().unwrap() {
        let stores_of = |kind: &str| range[kind].as_array().into_iter().flatten();
        for store in stores_of("replicas").chain(stores_of("learners")) {
            let range = range["range_id"].as_u64().unwrap();
            replicas.insert(Replica { range, store: store.as_u64().unwrap() });
        }
    }
    replicas
}

pub(crate) fn no_replica_moves_during_a_pause(case: &Case) {
    let lab = case.gated_lab(6, &["--ranges", "60"]);

    // On real nodes, add time-series ranges, which must not move either.
    if case.real.is_some() {
        lab.sql(&[
            "CREATE TS DATABASE sensors",
            "CREATE TABLE sensors.t (ts TIMESTAMP NOT NULL, v INT) TAGS (id INT NOT NULL) PRIMARY TAGS (id)",
        ]);
    }

    lab.kwscale(&["pause"]).exit(USAGE).says(&["no operation to pause"]);
    let settings_before = observe(&lab)["settings"].clone();

    pause_a_running_scale_in(case, &lab);
    lab.release();
    no_existing_range_gets_a_new_replica(&lab);

    // The operation resumes, and pauses again after two seconds.
    lab.hold(copy_from(6));
    lab.kwscale(&["resume", "--yes", "--until", "2s"]).exit(STOPPED).says(&["pauses at", "paused"]);
    stopped_operation_can_be_paused_too(case, &lab);

    lab.release();
    lab.kwscale(&["resume", "--yes"]).exit(0);
    assert_eq!(lab.status().members(), [1, 2, 3, 4, 5]);
    assert_eq!(observe(&lab)["settings"], settings_before);
}

fn pause_a_running_scale_in(case: &Case, lab: &TestLab<'_>) {
    let plan = lab.plan(&["scale-in", "6", "--rate", "1GiB", "--pace", "server"]);
    let mut running = lab.start_until(&["apply", &plan, "--yes"], REPLICAS_LEFT, copy_from(6));
    let progress_reports = if case.real.is_some() { 2 } else { 1 };
    case.until("replicas move", 60, || {
        running.assert_running();
        running.stderr().matches(REPLICAS_LEFT).count() >= progress_reports
    });

    lab.kwscale(&["pause"]).exit(0).says(&["balancing is off since", "kwscale resume"]);
    running.end(case).exit(STOPPED).says(&["paused", "still repairs"]);
    assert!(!lab.status().is_decommissioning(6));
    lab.kwscale(&["status"]).exit(0).says(&["balancing is off since", "kwscale resume"]);
}

fn no_existing_range_gets_a_new_replica(lab: &TestLab<'_>) {
    // A copy that was under way may still add its learner.
    lab.let_server_time_pass(1);
    let before = replicas(lab);
    lab.let_server_time_pass(300);
    let after = replicas(lab);

    let existing_ranges = BTreeSet::from_iter(before.iter().map(|replica| replica.range));
    let copied = Vec::from_iter(after.difference(&before).filter(|new| existing_ranges.contains(&new.range)));
    assert!(copied.is_empty(), "{copied:?}");
}

fn stopped_operation_can_be_paused_too(case: &Case, lab: &TestLab<'_>) {
    let running = lab.start_until(&["resume", "--yes"], REPLICAS_LEFT, copy_from(6));
    running.signal(Signal::INT);
    running.end(case).exit(STOPPED);
    assert!(lab.status().is_decommissioning(6));

    lab.kwscale(&["pause"]).exit(0).says(&["balancing is off since"]);
    assert!(!lab.status().is_decommissioning(6));
}

/// One signal stops an operation in an orderly way, with advice on how to continue. A second one would make
/// `kwscale` exit at once.
pub(crate) fn signals_in_quick_succession_count_as_one(case: &Case) {
    let lab = case.gated_lab(4, &["--ranges", "60"]);
    let plan = lab.plan(&["scale-in", "4", "--pace", "server"]);
    let running = lab.start_until(&["apply", &plan, "--yes"], REPLICAS_LEFT, copy_from(4));

    // Freeze the process, so that SIGTERM and SIGINT arrive together. They differ because the kernel merges
    // pending signals of one kind.
    for signal in [Signal::STOP, Signal::TERM, Signal::INT, Signal::CONT] {
        running.signal(signal);
    }

    running.end(case).exit(STOPPED).says(&["continue with"]);
}

/// `--until 4h` schedules a pause. A pause takes back the decommission and restores the rate, whereas a stop
/// leaves the node marked as decommissioning.
pub(crate) fn closing_the_terminal_brings_a_scheduled_pause_forward(case: &Case) {
    let lab = case.gated_lab(4, &["--ranges", "120"]);
    let recovery_rate = || observe(&lab)["settings"]["known"]["kv.snapshot_recovery.max_rate"].clone();
    let rate_before = recovery_rate();
    assert!(rate_before.is_string(), "the rate must be known");
    let plan = lab.plan(&["scale-in", "4", "--rate", "128MiB", "--pace", "server"]);

    ctrl_c_only_stops_and_warns_that_no_pause_will_follow(case, &lab, &plan);

    // A terminal that closes sends SIGHUP, which pauses the operation at once.
    let running = lab.start_until(&["resume", "--yes", "--until", "4h"], REPLICAS_LEFT, copy_from(4));
    running.signal(Signal::HUP);
    let out = running.end(case).exit(STOPPED).says(&["paused after"]);
    assert!(!(out.stdout.clone() + &out.stderr).contains("stopped"), "{}", case.transcript());
    assert!(!out.stderr.contains("will not happen"), "{}", out.stderr);
    assert!(!lab.status().is_decommissioning(4), "{}", out.stderr);
    assert_eq!(recovery_rate(), rate_before);
}

fn ctrl_c_only_stops_and_warns_that_no_pause_will_follow(case: &Case, lab: &TestLab<'_>, plan: &str) {
    let running = lab.start_until(&["apply", plan, "--yes", "--until", "4h"], REPLICAS_LEFT, copy_from(4));
    running.signal(Signal::INT);
    running.end(case).exit(STOPPED).says(&["will not happen", "kwscale pause"]);
    assert!(lab.status().is_decommissioning(4));
}

pub(crate) fn pause_finds_an_older_operation_that_is_running(case: &Case) {
    let speed = 40;
    let lab = case.lab(3, speed, &["--ranges", "4"]);

    // The hook fails if the file `fail` exists, and waits while the file `block` exists.
    let fail = lab.inside("fail");
    let block = lab.inside("block");
    let hook = format!(
        "test ! -e {} || exit 1; while test -e {}; do sleep 0.1; done",
        fail.display(),
        block.display()
    );
    lab.lab_command("add", &[]);
    lab.lab_command("add", &[]);
    let hooks = format!(
        r#"
[hooks]
joined = ["sh", "-c", "{hook}"]
"#
    );
    lab.rewrite(|text| text + &hooks);

    // The failing hook leaves two operations unfinished.
    fs::write(&fail, "").unwrap();
    for host in ["n4", "n5"] {
        lab.kwscale(&["apply", &lab.plan(&["scale-out", host]), "--yes"]).exit(STOPPED);
    }
    let unfinished = lab.status().0["unfinished"].clone();
    let newer_journal = unfinished[0]["journal"].as_str().unwrap();
    let older_journal = unfinished[1]["journal"].as_str().unwrap();

    // Resume the older one, and hold it in its hook.
    fs::rename(&fail, &block).unwrap();
    let mut older = lab.start(&["resume", "--yes", "--journal", older_journal]);
    case.until("the older operation runs", 60, || {
        older.assert_running();
        lab.status().0["running"]["doing"].is_string()
    });

    // `status` shows the older operation as running, and names only the journal of the newer one.
    let status = lab.kwscale(&["status"]).exit(0).says(&["scale-out by n4", newer_journal]);
    assert!(!status.stderr.contains(older_journal), "{}", status.stderr);

    let mut pause = lab.start(&["pause"]);
    case.until("the pause is requested", 60, || {
        pause.stderr().contains("pausing the scale-out by n4") || !pause.runs()
    });
    fs::remove_file(&block).unwrap();
    pause.end(case).exit(0).says(&["pausing the scale-out by n4"]);
    older.end(case);
}
