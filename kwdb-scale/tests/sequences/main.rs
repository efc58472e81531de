//! Random sequences of operations and faults on simulated clusters.
//!
//! A run performs actions (`action.rs`), which are random (`generator.rs`) or listed (`regressions.rs`). Then
//! the cluster must come to rest (`rest.rs`). The invariants are:
//!
//! 1. Coming to rest takes at most 20 actions.
//! 2. We stop no node that has replicas, and touch no member's store.
//! 3. Settings are as at the start and no live node is marked, unless the user asked for it or we named that setting or node.
//! 4. A load balancer that follows the hooks has exactly the live members, unless we named that node and hook.
//! 5. A refusal has changed nothing. After an accepted undo or pause, no further node is marked or stopped until the user resumes.
//! 6. A lost member can be replaced, whatever is unfinished.
//!
//! A seed repeats its run, because each run has one thread and paused time. To choose the seeds:
//!
//! ```sh
//! KWDB_SCALE_SEEDS=0..1000 cargo test --release -p kwdb-scale --test sequences -- --ignored
//! ```
//!
//! With `KWDB_SCALE_VERBOSE=1` and `--nocapture`, the sequences that pass are printed too.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod action;
mod faults;
mod generator;
mod nodes;
mod operations;
mod probe;
mod random;
mod regressions;
mod rest;
mod runner;
mod scene;

use std::ops::Range;

use runner::{Case, Report, run, run_all};

/// `Err` describes the invariant that was broken.
type Checked<T = ()> = Result<T, String>;

const DEFAULT_SEEDS: Range<u64> = 1000..1024;

#[test]
fn listed_actions_repeat_the_run_of_their_seed() {
    let random = run(Case::Random(1));
    random.print();
    assert_eq!(random.result, Ok(()));

    let listed = run(Case::Listed("listed", random.sequence));
    assert_eq!(listed.log, random.log);
}

#[test]
#[ignore = "slow"]
fn random_sequences_keep_the_invariants() {
    if let Ok(list) = std::env::var("KWDB_SCALE_SEEDS") {
        let reports = run_all(list.split(',').flat_map(parse_seeds).map(Case::Random).collect());
        return assert_passed(&reports);
    }

    let reports = run_all(DEFAULT_SEEDS.map(Case::Random).chain(regressions::all()).collect());
    assert_passed(&reports);
}

fn assert_passed(reports: &[Report]) {
    let failed = reports.iter().filter(|report| report.result.is_err());
    let names = Vec::from_iter(failed.map(|report| &report.name));
    assert!(names.is_empty(), "these sequences failed: {names:?}");
}

fn parse_seeds(text: &str) -> Range<u64> {
    match text.split_once("..") {
        Some((from, to)) => parse_seed(from)..parse_seed(to),
        None => parse_seed(text)..parse_seed(text) + 1,
    }
}

fn parse_seed(text: &str) -> u64 {
    text.parse().expect("KWDB_SCALE_SEEDS is a list such as 7,20..30")
}
