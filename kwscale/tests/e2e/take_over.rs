//! `--take-over` of a decommission that a person began with `kwbase`.

use crate::printed::commands;
use crate::support::{Case, Gate, REFUSED, STEP_THAT_EMPTIES_THE_NODE};

/// If a member fails while five nodes shrink to four, KWDB removes live replicas. The guard of a scale-in
/// prevents that by recommissioning the leaving node, and decommissions it again once the member is back.
pub(crate) fn finishes_a_manual_decommission_despite_a_member_failure(case: &Case) {
    let lab = case.gated_lab(5, &["--ranges", "40"]);
    // Without the RPC, real ranges shrink slowly enough.
    lab.set_control("command-line");
    let host_flag = format!("--host={}", lab.listen_addr("n1"));
    // This plan is not applied. Making it waits until the cluster is healthy.
    lab.plan(&["scale-in", "n5"]);
    lab.hold(Gate::Shrink);
    case.run(&lab.kwbase(), &["node", "decommission", "5", "--wait=none", "--insecure", &host_flag]).exit(0);

    lab.kwscale(&["plan", "scale-in", "n5"]).exit(REFUSED).says(&["--take-over"]);
    let plan = lab.plan(&["scale-in", "n5", "--take-over"]);
    let mut running = lab.start_until(&["apply", &plan, "--yes"], STEP_THAT_EMPTIES_THE_NODE, Gate::Shrink);

    lab.lab_command("kill", &["n2"]);
    running.await_words(case, "to mark n5 (node 5) again");
    assert!(!lab.status().is_decommissioning(5));

    lab.release();
    lab.lab_command("restart", &["n2"]);
    running.end(case).exit(0).says(&["5 → 4 members"]);
    assert_eq!((lab.status().class(5), lab.status().are_ranges_healthy()), ("removed", true));
}

/// Someone decommissions node 4 with `kwbase` while n2 is down. `--take-over` refuses to continue that, and
/// suggests a command that takes it back.
pub(crate) fn is_refused_while_a_member_is_down(case: &Case) {
    let speed = 10;
    let lab = case.lab(4, speed, &["--ranges", "40"]);
    let host_flag = format!("--host={}", lab.listen_addr("n1"));
    lab.lab_command("kill", &["n2"]);
    case.run(&lab.kwbase(), &["node", "decommission", "4", "--wait=none", "--insecure", &host_flag]).exit(0);
    case.until("n2 counts as dead", 30, || lab.status().class(2) == "dead");

    let refusal = lab
        .kwscale(&["plan", "scale-in", "n4", "--take-over"])
        .exit(REFUSED)
        .says(&["recommission node 4 first"]);

    let cure = commands(&refusal)[0];
    assert!(cure.starts_with("kwscale recommission"), "{cure}");
    case.paste(cure).exit(0);
    assert!(!lab.status().is_decommissioning(4));
}
