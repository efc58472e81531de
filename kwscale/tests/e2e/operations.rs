//! The output of `status`, `watch` and `history` while an operation runs, and after each kind of ending.

use std::fs;
use std::process::Command;

use jiff::SignedDuration;
use kwdb_scale_core::execute::journal::{decode, encode};
use rustix::process::Signal;
use serde_json::Value;

use crate::support::{Case, KWSCALE, REFUSED, Running, STOPPED, TestLab, USAGE, copy_from};

fn await_moving_replicas(case: &Case, lab: &TestLab<'_>) {
    case.until("replicas move", 60, || lab.status().0["running"]["replicas"].is_array());
}

/// Starts `kwscale` on its own terminal. Killing the returned `script` process closes the terminal.
fn start_on_terminal(case: &Case, lab: &TestLab<'_>, words: &str) -> Running {
    let line = format!("'{KWSCALE}' --cluster '{}' {words}", lab.cluster_file());
    // Restore the default for SIGHUP. Under nohup, `kwscale` would inherit that it is ignored.
    let mut script = Command::new("env");
    case.start_command(
        script.args(["--default-signal=HUP", "script", "-qec", &format!("{line}; exit $?"), "/dev/null"]),
        format!("script: {line}"),
    )
}

#[track_caller]
fn assert_status_begins(lab: &TestLab<'_>, words: &[&str]) {
    let out = lab.kwscale(&["status"]).exit(0);
    let first = out.stdout.split("\n\n").next().unwrap();
    for word in words {
        assert!(first.contains(word), "`status` does not begin with '{word}':\n{first}");
    }
}

pub(crate) fn status_watch_and_history_report_every_operation_state(case: &Case) {
    let lab = case.gated_lab(5, &["--ranges", "80"]);
    assert_status_begins(&lab, &["no operation is recorded"]);
    lab.kwscale(&["watch"]).exit(USAGE).says(&["no operation is running"]);
    lab.kwscale(&["history"]).exit(0).says(&["no operation is recorded"]);
    let plan = lab.plan(&["scale-in", "5"]);

    // Without a terminal or `--yes`, the operation cannot be confirmed and does not start.
    lab.kwscale(&["apply", &plan, "--detach"]).exit(USAGE).says(&["--yes"]);

    closing_the_terminal_stops_the_operation(case, &lab, &plan);
    lab.kwscale(&["resume", "--undo", "--yes"]).exit(0);
    assert_status_begins(&lab, &["undone "]);

    let plan = lab.plan(&["scale-in", "5"]);
    killed_operation_is_shown_as_cut_off(case, &lab, &plan);
    detached_resume_finishes(case, &lab);

    // Node 5 has left, so its plan is now refused. `--detach` must not hide the refusal.
    let refused = lab.kwscale(&["apply", &plan, "--yes", "--detach", "--format", "json"]).exit(REFUSED);
    assert_eq!(refused.json()["kind"], "refused");
    assert_status_begins(&lab, &["refused ", "nothing was done", "was member"]);

    history_lists_every_operation(&lab);
    old_operations_show_their_date(&lab);
}

pub(crate) fn plan_with_apply_asks_and_applies(case: &Case) {
    let lab = case.lab(5, 40, &[]);
    let remove = |host, more: &[&str]| {
        lab.kwscale(&[&["plan", "scale-in", host, "--wait-healthy", "90s", "--apply"], more].concat())
    };

    lab.kwscale(&["plan", "scale-in", "n5", "--yes"]).exit(USAGE).says(&["--apply"]);
    lab.kwscale(&["check", "scale-in", "n5", "--apply"]).exit(USAGE).says(&["use plan"]);
    lab.kwscale(&["plan", "scale-out", "n5", "--apply", "--wipe-old-data"]).exit(USAGE).says(&["--consent"]);
    remove("n5", &[]).exit(USAGE).says(&["Take n5", "--yes"]);
    assert!(lab.journal_files().is_empty());

    remove("n5", &["--yes"]).exit(0).says(&["1. mark n5", "[4/4]"]);
    assert_eq!(remove("n4", &["--yes", "--format", "json"]).exit(0).json()["schema"], "kwscale.apply/v1");
    remove("n3", &["--yes"]).exit(REFUSED);
    assert_eq!(lab.status().members(), [1, 2, 3]);
}

fn closing_the_terminal_stops_the_operation(case: &Case, lab: &TestLab<'_>, plan: &str) {
    lab.hold(copy_from(5));
    let terminal = start_on_terminal(case, lab, &format!("apply '{plan}' --yes"));
    await_moving_replicas(case, lab);
    assert_status_begins(lab, &["scale-in of ", "step 2 of 4", "replicas left", "@", " since "]);
    lab.kwscale(&["apply", plan, "--yes"]).exit(REFUSED).says(&["another operation", "step 2 of 4", "@"]);

    let events = lab.path("events");
    let line = format!("exec '{KWSCALE}' --cluster '{}' watch --events json >'{events}'", lab.cluster_file());
    let watch = case.start_command(Command::new("sh").args(["-c", &line]), line.clone());
    let read_events = || fs::read_to_string(&events).unwrap_or_default();
    case.until("watch replays the earlier events", 20, || read_events().contains("step_started"));

    terminal.signal(Signal::KILL);
    watch.end(case).exit(STOPPED);
    assert_events_end_with_a_stop(&read_events());
    assert_status_begins(
        lab,
        &[
            "stopped ",
            "of 4 steps done",
            "on request, without an undo",
            "kwscale resume",
            "kwscale recommission",
        ],
    );
}

fn assert_events_end_with_a_stop(json_lines: &str) {
    let events = Vec::from_iter(json_lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));

    let last = events.last().unwrap();
    assert_eq!(last["event"], "exit", "{last}");
    assert_eq!(last["exit"], STOPPED, "{last}");
    assert!(last["seconds"].is_u64() && last["began"].is_string() && last["ended"].is_string(), "{last}");
}

/// With SIGHUP ignored, as under nohup, the operation continues. After SIGKILL, no command reports it as
/// running.
fn killed_operation_is_shown_as_cut_off(case: &Case, lab: &TestLab<'_>, plan: &str) {
    let line =
        format!("trap '' HUP; exec '{KWSCALE}' --cluster '{}' apply '{plan}' --yes", lab.cluster_file());
    let mut applying = case.start_command(Command::new("sh").args(["-c", &line]), line.clone());
    let running_operation = || lab.status().0["running"].clone();
    await_moving_replicas(case, lab);

    applying.signal(Signal::HUP);
    let before = running_operation()["replicas"].clone();
    lab.hold(copy_from(5));
    case.until("one more replica has left", 60, || running_operation()["replicas"] != before);
    applying.assert_running();
    assert!(!applying.stderr().contains("stopping: "), "{}", applying.stderr());

    let watch = lab.start(&["watch"]);
    case.until("watch replays the earlier events", 20, || watch.stderr().contains("[1/4]"));
    applying.signal(Signal::KILL);
    watch.end(case).exit(STOPPED).says(&["cut off", "kwscale resume"]);

    assert!(running_operation().is_null(), "the killed operation is shown as running");
    assert_status_begins(lab, &["cut off ", "of 4 steps done", "kwscale resume"]);
    lab.kwscale(&["watch"]).exit(STOPPED).says(&["no operation is running", "cut off"]);

    // Applying the plan again is refused, and `status` still shows the interrupted operation first.
    let again = lab.kwscale(&["apply", plan, "--yes"]).exit(REFUSED);
    again.says(&["has not ended, and comes first", "kwscale resume"]);
    assert_status_begins(lab, &["cut off ", "of 4 steps done", "kwscale resume"]);
}

fn detached_resume_finishes(case: &Case, lab: &TestLab<'_>) {
    // With `--detach`, the operation outlives its terminal and finishes.
    let begun = start_on_terminal(case, lab, "resume --yes --detach --verbose").end(case).exit(0);
    begun.says(&["has started", "kwscale watch", "operation.log"]);
    lab.release();
    lab.kwscale(&["watch", "--format", "json"]).exit(0).says(&["\"result\": \"done\""]);
    let log = || fs::read_to_string(lab.inside("kwscale-journal/operation.log")).unwrap();
    case.until("the log has the details of --verbose", 20, || log().contains("proof:"));

    assert_eq!(lab.status().class(5), "removed");
    assert_status_begins(lab, &[" done ", " after "]);
    lab.kwscale(&["watch"]).exit(0).says(&["no operation is running", "done"]);
}

fn history_lists_every_operation(lab: &TestLab<'_>) {
    let history = lab.kwscale(&["history", "--format", "json"]).exit(0).json();
    let results: Vec<&str> =
        history["operations"].as_array().unwrap().iter().map(|o| o["result"].as_str().unwrap()).collect();
    assert_eq!(results, ["refused", "refused", "done", "undone"], "the newest comes first");
    lab.kwscale(&["history"]).exit(0).says(&["began", "took", "scale-in of ", "undone", "@"]);

    let second_oldest = "2";
    let done = lab.kwscale(&["history", second_oldest, "--format", "json"]).exit(0).json();
    let steps = done["begun"].as_array().unwrap();
    assert!(
        steps.len() == 4 && steps.iter().all(|step| step["ended"].is_string()),
        "all four steps of the scale-in must have ended: {done}"
    );
    lab.kwscale(&["history", second_oldest]).exit(0).says(&["ended", "ran", "journal: "]);
    lab.kwscale(&["history", done["id"].as_str().unwrap()]).exit(0);
    lab.kwscale(&["history", "nonsense"]).exit(USAGE).says(&["no operation has the id nonsense"]);
}

/// Moves all journal records two days back, and asserts that `status` then shows the date.
fn old_operations_show_their_date(lab: &TestLab<'_>) {
    let earlier = SignedDuration::from_hours(-48);
    for file in lab.journal_files() {
        let mut records = decode(&fs::read_to_string(&file).unwrap()).unwrap();
        for record in &mut records {
            record.at += earlier;
        }
        let lines: Vec<String> = records.iter().map(|record| encode(record).unwrap()).collect();
        fs::write(&file, lines.concat()).unwrap();
    }

    let last = lab.status().0["last"].clone();
    let month = &last["ended"].as_str().unwrap()[.."YYYY-MM".len()];
    assert_status_begins(lab, &["refused ", month]);
}
