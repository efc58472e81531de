//! A lab whose nodes are in zones.

use crate::support::{Case, REFUSED};

const SPEED: u32 = 20;

pub(crate) fn check_shows_the_node_count_of_each_zone(case: &Case) {
    // Hosts take the zones in turn: n1 and n4 are in z1, n2 and n5 in z2, and n3 in z3.
    let lab = case.lab(4, SPEED, &["--zones", "3"]);
    lab.lab_command("add", &[]);

    // Only two zones remain, so one of them gets two of a range's three replicas.
    let check = ["check", "replace", "n3", "--with", "n5", "--wait-healthy", "90s"];
    lab.kwscale(&check).exit(REFUSED).says(&["--accept locality-majority"]);

    lab.kwscale(&[&check[..], &["--accept", "locality-majority"]].concat())
        .exit(0)
        .says(&["zone=z2 1 → 2, zone=z3 1 → 0, zone=z1 2 → 2", "locality-majority"]);
}
