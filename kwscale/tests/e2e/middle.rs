//! Signals, node failures and recommissions during a scale-in.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use kwdb_scale::{Change, Cluster};
use kwdb_scale_core::execute::StopReason;
use rustix::process::Signal;

use crate::support::{
    Case, NEEDS_PERSON, REFUSED, REPLICAS_LEFT, Running, STOPPED, TestLab, USAGE, copy_from, run,
};

const RANGES: &[&str] = &["--ranges", "40"];

/// Starts the scale-in of node 5, and returns while the node is decommissioning and still holds replicas.
fn start_emptying_n5(lab: &TestLab<'_>) -> Running {
    let plan = lab.plan(&["scale-in", "5"]);
    let running = lab.start_until(&["apply", &plan, "--yes"], REPLICAS_LEFT, copy_from(5));

    let status = lab.status();
    assert!(status.is_decommissioning(5) && status.class(5) == "leaving", "node 5 is {}", status.class(5));
    assert!(status.node(5).unwrap()["replicas"].as_u64().unwrap() > 0);
    running
}

/// The files that show how far a blocked `kwbase node decommission` has come.
struct BlockedDecommission {
    begun: PathBuf,
    over: PathBuf,
}

/// Wraps kwbase, so that a decommission creates `begun` and waits until that file is removed.
fn block_decommission_commands(lab: &TestLab<'_>) -> BlockedDecommission {
    // Use the command line: an RPC ends with its connection, but a command outlives its caller.
    lab.set_control("command-line");

    let program = lab.inside("bin/kwbase");
    let at_once = lab.inside("bin/kwbase-at-once");
    let begun = lab.inside("mark.begun");
    let over = lab.inside("mark.over");
    fs::rename(&program, &at_once).unwrap();

    let wrapper = format!(
        r#"#!/bin/sh
[ "$2" = decommission ] || exec '{kwbase}' "$@"
: >'{begun}'
while [ -e '{begun}' ]; do sleep 0.1; done
'{kwbase}' "$@"
: >'{over}'
"#,
        kwbase = at_once.display(),
        begun = begun.display(),
        over = over.display()
    );
    kwdb_scale_sim::programs::write_program(&program, &wrapper, 0o755).unwrap();
    BlockedDecommission { begun, over }
}

fn assert_scaled_in(lab: &TestLab<'_>) {
    let status = lab.status();
    assert_eq!((status.members(), status.class(5)), (vec![1, 2, 3, 4], "removed"));
    assert!(status.are_ranges_healthy());
}

/// Ctrl-C stops `kwscale`, but leaves node 5 marked as decommissioning.
pub(crate) fn scale_in_resumes_after_ctrl_c(case: &Case) {
    let lab = case.gated_lab(5, RANGES);
    let running = start_emptying_n5(&lab);

    running.signal(Signal::INT);
    let out = running.end(case).exit(STOPPED).says(&["kwscale resume", "kwscale recommission", "marked"]);
    assert!(out.stdout.contains(&lab.cluster_file()), "the suggested commands must name cluster.toml");
    assert!(lab.status().is_decommissioning(5), "the node must stay marked");
    lab.kwscale(&["status"]).exit(0).says(&["on request, without an undo", "continue with kwscale resume"]);

    // The stop has waited for the ranges to shrink, in which time a real node can have become empty.
    if case.real.is_none() {
        lab.kwscale(&["plan", "scale-in", "4"]).exit(REFUSED).says(&["[none-leaving]"]);
    }
    lab.release();

    // Without a terminal, `resume` needs `--yes`.
    lab.kwscale(&["resume"]).exit(USAGE).says(&["--yes"]);
    lab.kwscale(&["resume", "--yes"]).exit(0);
    assert_scaled_in(&lab);
    lab.kwscale(&["resume", "--yes"]).exit(USAGE).says(&["no operation to resume"]);
}

/// After a second Ctrl-C, nothing guards the decommission against the failure of a member.
pub(crate) fn second_ctrl_c_exits_with_a_warning_and_the_resume_command(case: &Case) {
    let lab = case.gated_lab(5, RANGES);

    // `kwbase node decommission` now creates the file `begun`, and waits until that is removed. Then it marks
    // the node as decommissioning, and creates the file `over`.
    let command = block_decommission_commands(&lab);
    let plan = lab.plan(&["scale-in", "5"]);
    let mut running = lab.start(&["apply", &plan, "--yes"]);
    case.until("the command has begun", 60, || command.begun.exists());

    // After the first signal, `kwscale` waits for the command. Signals in quick succession count as one, so
    // keep sending them.
    case.until("kwscale exits", 30, || {
        running.signal(Signal::INT);
        !running.runs()
    });

    let resume = format!("kwscale resume --cluster {}", lab.cluster_file());
    running.end(case).exit(STOPPED).says(&["node 5 may be marked", "removes live replicas", &resume]);

    // The warning is true: the command outlives `kwscale`, and sets the mark.
    fs::remove_file(&command.begun).unwrap();
    case.until("node 5 is marked", 60, || command.over.exists() && lab.status().is_decommissioning(5));
}

pub(crate) fn recommissioning_the_node_ends_its_scale_in(case: &Case) {
    let lab = case.gated_lab(5, RANGES);

    // Someone else recommissions the node while the operation runs.
    let running = start_emptying_n5(&lab);
    let address = lab.status().node(1).unwrap()["address"].as_str().unwrap().to_owned();
    let host_flag = format!("--host={address}");
    case.run(&lab.kwbase(), &["node", "recommission", "5", "--insecure", &host_flag]).exit(0);
    operation_ends_and_n5_is_a_member_again(case, &lab, running);

    operator_stops_the_operation_and_recommissions(case, &lab);

    if case.real.is_none() {
        resume_respects_a_foreign_recommission(case, &lab, &host_flag);
        newer_operation_supersedes_the_stopped_one(&lab);
        removed_node_cannot_be_recommissioned(&lab);
    }
}

fn operation_ends_and_n5_is_a_member_again(case: &Case, lab: &TestLab<'_>, running: Running) {
    running.end(case).exit(NEEDS_PERSON).says(&["recommissioned"]);
    let status = lab.status();
    assert_eq!((status.class(5), status.is_decommissioning(5)), ("member", false));
}

fn operator_stops_the_operation_and_recommissions(case: &Case, lab: &TestLab<'_>) {
    let running = start_emptying_n5(lab);

    // While the operation runs, `recommission` and another `apply` are refused.
    lab.kwscale(&["recommission", "5"]).exit(REFUSED).says(&["another operation"]);
    let out =
        lab.kwscale(&["apply", &lab.path("plan.json"), "--yes"]).exit(REFUSED).says(&["another operation"]);
    assert!(!out.stderr.contains("has not ended"), "{}", out.stderr);

    running.signal(Signal::TERM);
    running.end(case).exit(STOPPED).says(&["kwscale recommission"]);
    lab.kwscale(&["recommission", "5"]).exit(0);
    let status = lab.status();
    assert!(!status.is_decommissioning(5) && status.class(5) == "member");

    // The recommission also ended the stopped operation.
    lab.kwscale(&["resume", "--yes"]).exit(USAGE).says(&["no operation to resume"]);
    // Recommissioning a node that is not decommissioning succeeds and does nothing.
    lab.kwscale(&["recommission", "5"]).exit(0).says(&["not marked"]);
}

/// Someone else recommissions the node after a stop. `resume` must not decommission it again.
fn resume_respects_a_foreign_recommission(case: &Case, lab: &TestLab<'_>, host_flag: &str) {
    let running = start_emptying_n5(lab);
    running.signal(Signal::INT);
    running.end(case).exit(STOPPED);
    case.run(&lab.kwbase(), &["node", "recommission", "5", "--insecure", host_flag]).exit(0);

    let out = lab.kwscale(&["resume", "--yes"]).exit(NEEDS_PERSON).says(&["recommissioned by someone else"]);
    assert!(!out.stdout.contains("stays marked"), "{}", out.stdout);
    assert_eq!(crate::printed::forms(&out), ["resume --journal --undo"]);
    assert!(!lab.status().is_decommissioning(5));
}

fn newer_operation_supersedes_the_stopped_one(lab: &TestLab<'_>) {
    lab.release();
    // Use a different plan, or the stopped operation would count as finished.
    lab.change(&["scale-in", "5", "--pace", "full"]);
    let out = lab
        .kwscale(&["resume", "--yes"])
        .exit(USAGE)
        .says(&["no operation to resume", "an older one has not"]);

    // Undoing the older operation ends it, but does not recommission the removed node.
    let older = out.stderr.split("its journal is ").nth(1).unwrap().lines().next().unwrap().trim();
    lab.kwscale(&["resume", "--undo", "--yes", "--journal", older]).exit(0);
    assert_eq!(lab.status().class(5), "removed");
}

fn removed_node_cannot_be_recommissioned(lab: &TestLab<'_>) {
    lab.kwscale(&["recommission", "5"]).exit(REFUSED).says(&["removed", "cure", "join as a new node"]);
    assert_eq!(lab.status().class(5), "removed");
}

pub(crate) fn scale_in_resumes_after_sigkill(case: &Case) {
    let lab = case.gated_lab(5, RANGES);
    let running = start_emptying_n5(&lab);

    running.signal(Signal::KILL);
    assert_eq!(running.end(case).code, None, "kwscale must run until it is killed");
    lab.release();
    lab.kwscale(&["resume", "--yes", "--format", "json"]).exit(0);
    assert_scaled_in(&lab);

    older_journal_of_the_finished_plan_changes_nothing(&lab);
}

fn older_journal_of_the_finished_plan_changes_nothing(lab: &TestLab<'_>) {
    // An older, interrupted journal of the same plan counts as finished once that plan has succeeded.
    let older = write_older_interrupted_journal(lab);
    let out = lab.kwscale(&["resume", "--yes"]).exit(USAGE).says(&["no operation to resume"]);
    assert!(!out.stderr.contains("has not ended"), "{}", out.stderr);

    lab.kwscale(&["resume", "--undo", "--yes", "--journal", &older]).exit(0).says(&["stays marked"]);
    assert_eq!(lab.status().class(5), "removed");
}

/// Copies the newest journal without its last record, under an earlier date. Returns the copy's path.
fn write_older_interrupted_journal(lab: &TestLab<'_>) -> String {
    let newest = lab.journal_files().pop().unwrap();
    let name = newest.file_name().unwrap().to_str().unwrap();
    let a_century_older = newest.with_file_name(name.replacen("20", "19", 1));

    let text = fs::read_to_string(&newest).unwrap();
    let (all_but_last, _) = text.trim_end().rsplit_once('\n').unwrap();
    fs::write(&a_century_older, format!("{all_but_last}\n")).unwrap();
    a_century_older.display().to_string()
}

/// `kwscale` is killed while its `kwbase node decommission` keeps running. The undo must wait for that
/// command.
pub(crate) fn undo_waits_for_a_decommission_command_that_still_runs(case: &Case) {
    let lab = case.gated_lab(4, RANGES);

    // `kwbase node decommission` now creates the file `begun`, and waits until that is removed. Then it marks
    // the node as decommissioning, and creates the file `over`.
    let BlockedDecommission { begun, over } = block_decommission_commands(&lab);

    let plan = lab.plan(&["scale-in", "4"]);
    let running = lab.start(&["apply", &plan, "--yes"]);
    case.until("the command has begun", 60, || begun.exists());
    running.signal(Signal::KILL);
    assert_eq!(running.end(case).code, None, "kwscale must run until it is killed");
    assert!(!lab.status().is_decommissioning(4));

    let mut undo = lab.start(&["resume", "--undo", "--yes"]);
    case.until("the undo waits", 60, || {
        undo.assert_running();
        ["to end", "kwbase node decommission"].iter().all(|words| undo.stderr().contains(words))
    });

    fs::remove_file(&begun).unwrap();
    undo.end(case).exit(0);
    assert!(over.exists(), "the command must end before the undo does");
    let status = lab.status();
    assert_eq!((status.class(4), status.is_decommissioning(4)), ("member", false));
}

pub(crate) fn scale_in_waits_for_a_killed_member_to_return(case: &Case) {
    let lab = case.gated_lab(5, RANGES);
    lab.keep_three_replicas();
    let mut running = start_emptying_n5(&lab);

    lab.kill_member_during(&mut running, 2);
    assert_ne!(lab.status().class(5), "removed");

    if case.real.is_some() {
        // On a real cluster, restart the member while the operation still waits. It then finishes.
        lab.lab_command("restart", &["n2"]);
        running.end(case).exit(0);
    } else {
        // On simulated nodes, stop the operation while it waits. Then restart the member and resume.
        running.signal(Signal::INT);
        running.end(case).exit(STOPPED).says(&[
            "2 of 4 steps done",
            "node 2",
            "replace n2",
            "kwscale resume",
        ]);
        lab.lab_command("restart", &["n2"]);
        case.until("node 2 is back", 60, || lab.status().class(2) == "member");
        lab.kwscale(&["resume", "--yes"]).exit(0);
    }
    assert_scaled_in(&lab);
}

pub(crate) fn scale_in_finishes_if_the_leaving_node_is_killed(case: &Case) {
    let lab = case.gated_lab(5, RANGES);
    let running = start_emptying_n5(&lab);

    lab.lab_command("kill", &["n5"]);
    lab.release();

    // Its replicas are rebuilt from other nodes, so the scale-in still succeeds.
    running.end(case).exit(0).says(&["removed"]);
    assert_scaled_in(&lab);
}

pub(crate) fn close_and_one_stop_wait_until_the_ranges_have_shrunk(case: &Case) {
    const PATIENCE: Duration = Duration::from_secs(600);
    let lab = case.gated_lab(5, RANGES);
    // Without the admin RPC, ranges drop their replicas at KWDB's own, slow pace.
    lab.set_control("command-line");

    let scene = async {
        let cluster = Cluster::open(lab.cluster_file()).await.unwrap();
        let plan = cluster.plan_within(Change::remove(["n5"]), PATIENCE).await.unwrap();
        let operation = cluster.start(plan).await.unwrap();
        while !lab.status().is_decommissioning(5) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert!(lab.count_ranges_with_five_voters() > 0, "there is nothing to wait for");

        let stop = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            operation.stop().await
        };
        let (_, end) = tokio::join!(cluster.close(), stop);

        assert_eq!(end.unwrap_err().reason(), Some(StopReason::Cancelled));
        assert_eq!(lab.count_ranges_with_five_voters(), 0);
    };
    run(async { tokio::time::timeout(2 * PATIENCE, scene).await.unwrap() });
}
