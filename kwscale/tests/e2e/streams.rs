//! A scale-in of a cluster in which a stream is enabled.

use crate::support::{Case, NEEDS_PERSON, REFUSED, STEP_THAT_EMPTIES_THE_NODE, TestLab, copy_from};

pub(crate) fn enabled_stream_blocks_scale_in_unless_ignored(case: &Case) {
    let lab = case.gated_lab(4, &["--ranges", "12"]);
    lab.sql(&["CREATE STREAM s INTO ts.dst AS SELECT ts, v, dev FROM ts.src"]);
    checks_refuse_unless_streams_are_ignored(&lab);

    lab.sql(&["ALTER STREAM s SET enable='off'"]);
    enabling_the_stream_stops_a_running_scale_in(case, &lab);
    resume_that_ignores_streams_reports_the_gap(&lab);
}

fn checks_refuse_unless_streams_are_ignored(lab: &TestLab<'_>) {
    lab.kwscale(&["plan", "scale-in", "n4"]).exit(REFUSED).says(&["stream s is enabled", "--accept streams"]);
    let check = ["check", "scale-in", "n4", "--streams", "ignore", "--wait-healthy", "90s"];
    lab.kwscale(&check).exit(0).says(&["streams-ignored"]);

    lab.kwscale(&["ok-to-stop", "n4"]).exit(REFUSED).says(&["stream s is enabled", "--streams ignore"]);
    lab.kwscale(&["ok-to-stop", "n4", "--streams", "ignore"]).exit(0);
}

fn enabling_the_stream_stops_a_running_scale_in(case: &Case, lab: &TestLab<'_>) {
    let plan = lab.plan(&["scale-in", "n4", "--pace", "server"]);
    let running = lab.start_until(&["apply", &plan, "--yes"], STEP_THAT_EMPTIES_THE_NODE, copy_from(4));

    lab.sql(&["ALTER STREAM s SET OPTIONS(enable='on', process_history='off')"]);
    lab.release();

    running.end(case).exit(NEEDS_PERSON).says(&["stream s is enabled", "--accept streams"]);
    assert_eq!(lab.status().class(4), "leaving");
}

fn resume_that_ignores_streams_reports_the_gap(lab: &TestLab<'_>) {
    // The text ends with the first digits of a year.
    let gap = "rows may be missing from 20";

    let resumed = lab.kwscale(&["resume", "--yes", "--accept", "streams"]);
    resumed.exit(0).says(&[&format!("stream s was enabled during the change: {gap}")]);
    assert_eq!(lab.status().class(4), "removed");

    lab.kwscale(&["watch"]).exit(0).says(&[gap]);
    lab.kwscale(&["history", "1"]).exit(0).says(&[gap]);
    assert_eq!(lab.kwscale(&["history", "1", "--format", "json"]).json()["stream_gaps"][0]["name"], "s");
}
