//! A lab whose nodes are in zones.

use crate::support::Case;

pub(crate) fn check_shows_the_node_count_of_each_zone(case: &Case) {
    let lab = case.lab(4, 20, &["--zones", "3"]);
    lab.lab_command("add", &[]);
    lab.kwscale(&["check", "replace", "n3", "--with", "n5", "--wait-healthy", "90s"])
        .exit(0)
        .says(&["zone=z2 1 → 2, zone=z3 1 → 0, zone=z1 2 → 2", "locality-majority"]);
}
