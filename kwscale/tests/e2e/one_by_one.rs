//! `--one-by-one`: replaces all nodes of a cluster, one at a time.

use rustix::process::Signal;

use crate::support::{Case, REFUSED, TestLab, USAGE, copy_from};

const REPLACE_ALL: &[&str] = &["replace", "n1", "n2", "n3", "--with", "n4", "n5", "n6"];

/// `kwscale` is killed after the first node has left, and resumed. In the end, all configured seeds have been
/// removed.
pub(crate) fn replaces_all_three_nodes_despite_a_kill(case: &Case) {
    let lab = case.gated_lab(3, &["--ranges", "12"]);
    for _new_host in ["n4", "n5", "n6"] {
        lab.lab_command("add", &[]);
    }
    mistaken_plans_are_refused(&lab);

    let plan = lab.plan(&[REPLACE_ALL, &["--one-by-one"]].concat());
    lab.hold(copy_from(2));
    let mut running = lab.start(&["apply", &plan, "--yes"]);
    case.until("node 2 is marked", 180, || {
        running.assert_running();
        lab.status().class(2) == "leaving"
    });
    running.signal(Signal::KILL);
    assert_eq!(running.end(case).code, None, "kwscale must run until it is killed");

    lab.release();
    lab.kwscale(&["resume", "--yes"]).exit(0);

    let status = lab.status();
    assert_eq!(status.members(), vec![4, 5, 6]);
    assert!((1..=3).all(|node| status.class(node) == "removed"));
    assert!(status.are_ranges_healthy());
    lab.kwscale(&["plan", "reach", "n4", "n5", "n6"]).exit(0).says(&["nothing to do"]);
}

fn mistaken_plans_are_refused(lab: &TestLab<'_>) {
    // Without `--one-by-one` the plan is refused, because no old member would remain as a gateway.
    lab.kwscale(&[&["plan"], REPLACE_ALL].concat())
        .exit(REFUSED)
        .says(&["two are needed", "n4 n5 n6 --one-by-one"]);
    lab.kwscale(&["plan", "scale-in", "n1", "n2"])
        .exit(REFUSED)
        .says(&["replace n1 n2 --with n4 n5 --one-by-one"]);

    lab.kwscale(&["plan", "replace", "n1", "--with", "n4", "--one-by-one", "--gone"]).exit(USAGE);
    lab.kwscale(&["plan", "replace", "n1", "n2", "--with", "n4", "n1", "--one-by-one"])
        .exit(REFUSED)
        .says(&["n1 can be named in the next plan"]);
    lab.kwscale(&["plan", "scale-in", "N3"])
        .exit(REFUSED)
        .says(&["N3 is not in the configuration; did you mean n3?"]);
}
