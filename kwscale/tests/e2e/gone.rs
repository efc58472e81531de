//! Removal of dead nodes with `--gone`.

use rustix::process::Signal;

use crate::pasted::APPLY_WITHOUT_COUNT;
use crate::printed::{commands, form};
use crate::support::{Case, Gate, Out, REFUSED, TestLab, USAGE};

const SPEED: u32 = 20;

/// Starts a lab, and waits until its members know each other's stores. A member that does not know a store,
/// such as a new one, delays the repair until that store counts as dead: two minutes here, half an hour by
/// default.
fn settled_lab_of_four_nodes<'a>(case: &'a Case, more: &[&str]) -> TestLab<'a> {
    let lab = case.lab(4, SPEED, more);
    lab.sql(&["SET CLUSTER SETTING server.time_until_store_dead = '2m'"]);
    lab.wait_until_members_know_all_stores();
    lab
}

#[track_caller]
fn kill_node_and_await_its_death(case: &Case, lab: &TestLab<'_>, node: u64) {
    lab.lab_command("kill", &[&format!("n{node}")]);
    // If the dead node held leases, a real cluster cannot be read until they expire.
    case.until("the node is dead", 60, || {
        lab.try_status().is_some_and(|status| status.class(node) == "dead")
    });
}

/// The replacement may use the admin RPC. The removal uses only `kwbase` commands.
pub(crate) fn replaces_one_dead_node_and_removes_another(case: &Case) {
    let lab = settled_lab_of_four_nodes(case, &["--ranges", "12"]);
    lab.lab_command("add", &[]);
    kill_node_and_await_its_death(case, &lab, 4);

    refusal_suggests_gone(case, &lab);
    gone_is_refused_for_a_running_node_and_with_drain(&lab);
    replace_dead_n4_with_n5(&lab);
    restarted_n4_is_reported_as_empty_but_running(case, &lab);

    lab.set_control("command-line");
    kill_node_and_await_its_death(case, &lab, 5);
    let refused = apply_a_stale_repair_that_skips_the_count(case, &lab);
    remove_dead_n5_despite_a_damaged_journal(case, &lab, &refused);
    status_says_which_nodes_to_start(case, &lab);
}

fn status_says_which_nodes_to_start(case: &Case, lab: &TestLab<'_>) {
    for host in ["n1", "n2", "n3"] {
        lab.lab_command("kill", &[host]);
    }

    let report = lab.kwscale(&["status"]).exit(REFUSED).says(&[
        "stopped: n1, n2, n3",
        // The journal of the removal of n4 is damaged.
        "cannot be told from members",
        "must stay off: ",
        "n5 (node 5)",
    ]);

    assert!(!report.stdout.contains("on n5: "), "{}", report.stdout);

    let command = report.stdout.lines().find_map(|line| line.trim().strip_prefix("on n1: ")).unwrap();
    assert!(
        command.contains(&lab.listen_addr("n2")) && !command.contains(&lab.listen_addr("n5")),
        "{command}"
    );
    case.paste(&format!("{command} >/dev/null 2>&1")).exit(0);
    // Two of the three make a quorum, so the pasted command must have worked.
    lab.lab_command("restart", &["n2"]);
    case.until("the cluster answers again", 120, || lab.try_status().is_some());
}

fn refusal_suggests_gone(case: &Case, lab: &TestLab<'_>) {
    let refused = lab.kwscale(&["plan", "replace", "n4", "--with", "n5"]).exit(REFUSED);
    refused.says(&["kwscale plan replace n4 --with n5 --gone", "kwscale plan scale-in n4 --gone"]);

    let in_place = lab.kwscale(&["plan", "replace", "n4", "--with", "n4"]).exit(REFUSED);
    in_place.says(&["if its store is lost for good, replace it with --gone"]);

    let removal_and_replacement = 2;
    assert_working_suggestions(case, lab, &["scale-in", "n4"], removal_and_replacement);
}

fn gone_is_refused_for_a_running_node_and_with_drain(lab: &TestLab<'_>) {
    lab.kwscale(&["plan", "scale-in", "n3", "n4", "--gone"])
        .exit(REFUSED)
        .says(&["node 3", "is still running, although its machine is stated to be gone"]);
    lab.kwscale(&["plan", "scale-in", "n4", "--gone", "--drain"])
        .exit(USAGE)
        .says(&["--drain has no effect"]);
}

fn replace_dead_n4_with_n5(lab: &TestLab<'_>) {
    let plan = lab.plan(&["replace", "n4", "--with", "n5", "--gone", "--no-await-balance"]);
    lab.kwscale(&["show", &plan]).exit(0).says(&["is dead, then mark it", "replaced every replica of n4"]);

    let done = lab.kwscale(&["apply", &plan, "--yes"]).exit(0);
    done.says(&["joined as node 5", "never start node 4 again", "--join lists"]);

    let status = lab.status();
    assert_eq!((status.members(), status.class(4)), (vec![1, 2, 3, 5], "removed"));
    assert!(status.are_ranges_healthy());
}

fn restarted_n4_is_reported_as_empty_but_running(case: &Case, lab: &TestLab<'_>) {
    lab.lab_command("restart", &["n4"]);
    case.until("it runs again", 60, || lab.status().class(4) == "leaving");
    lab.kwscale(&["status"]).exit(0).says(&["node 4 is decommissioned and empty, but still running"]);

    lab.lab_command("kill", &["n4"]);
    case.until("node 4 counts as removed", 60, || lab.status().class(4) == "removed");
}

fn apply_a_stale_repair_that_skips_the_count(case: &Case, lab: &TestLab<'_>) -> Out {
    let plan = lab.plan(&["scale-in", "n5", "--gone", "--skip-row-count"]);
    lab.lab_command("restart", &["n5"]);
    case.until("it runs again", 60, || lab.try_status().is_some_and(|status| status.class(5) == "member"));
    kill_node_and_await_its_death(case, lab, 5);

    lab.kwscale(&["apply", &plan, "--yes", "--skip-row-count"]).exit(REFUSED)
}

fn remove_dead_n5_despite_a_damaged_journal(case: &Case, lab: &TestLab<'_>, refused: &Out) {
    lab.damage_newest_journal();

    let planned = case.paste(commands(refused).last().unwrap()).exit(0);
    let apply = *commands(&planned).last().unwrap();
    assert_eq!(form(apply), APPLY_WITHOUT_COUNT);
    case.paste(&format!("{apply} --yes")).exit(0).says(&["damaged", "this repair continues"]);

    lab.kwscale(&["status"]).says(&["damaged"]);
    let status = lab.status();
    assert_eq!((status.members(), status.class(5)), (vec![1, 2, 3], "removed"));
    assert!(status.are_ranges_healthy());
}

/// Asserts that the refusal of `change` suggests `count` commands, and that each succeeds.
fn assert_working_suggestions(case: &Case, lab: &TestLab<'_>, change: &[&str], count: usize) {
    let args = [&["check", "--format", "json"], change].concat();
    let refused = lab.kwscale(&args).exit(REFUSED).json();
    let lines: Vec<&str> =
        refused["commands"].as_array().unwrap().iter().map(|l| l.as_str().unwrap()).collect();
    assert_eq!(lines.len(), count, "{lines:?}");

    for line in lines {
        case.paste(line).exit(0);
    }
}

pub(crate) fn removal_resumes_after_a_kill_on_a_secure_cluster(case: &Case) {
    let lab = settled_lab_of_four_nodes(case, &["--secure", "--ranges", "40"]);
    kill_node_and_await_its_death(case, &lab, 4);

    // There is no spare host, so no replacement is suggested.
    let only_the_removal = 1;
    assert_working_suggestions(case, &lab, &["scale-in", "n4"], only_the_removal);

    let plan = lab.plan(&["scale-in", "4", "--gone"]);
    let running =
        lab.start_until(&["apply", &plan, "--yes"], "mark node 4, to be removed as dead", Gate::Mark);
    running.signal(Signal::KILL);
    assert_eq!(running.end(case).code, None, "kwscale must run until it is killed");

    lab.release();
    lab.kwscale(&["resume", "--yes"]).exit(0).says(&["never start node 4 again"]);
    let status = lab.status();
    assert_eq!((status.members(), status.class(4)), (vec![1, 2, 3], "removed"));
    assert!(status.are_ranges_healthy());
}
