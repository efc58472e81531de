//! Random sequences of operations and faults on simulated clusters.
//!
//! A run performs actions (`action.rs`), which are random (`generator.rs`) or listed (`regressions.rs`,
//! `rare.rs`). Then the cluster must come to rest (`rest.rs`). The invariants are:
//!
//! 1. Coming to rest takes at most 20 actions.
//! 2. We stop no node that has replicas, and touch no member's store.
//! 3. Settings are as at the start and no live node is marked, unless the user asked for it or an ending
//!    named that setting or node, and we have not touched it since.
//! 4. A load balancer that follows the hooks has exactly the live members, unless an ending named that node
//!    and hook, and no hook has run for the node since.
//! 5. A refusal has changed nothing. After an accepted undo or pause, no further node is marked or stopped
//!    until the user resumes.
//! 6. A lost member can be replaced, whatever is unfinished.
//! 7. An operation that is done has reached its goal (`promise.rs`).
//! 8. At least three members remain.
//! 9. No range loses its quorum, except at the moment when the test kills a node.
//! 10. We request no move when we must not (`moves.rs`).
//! 11. A stop that `ok_to_stop` has allowed halts no writes (`restarts.rs`).
//! 12. A holder of the lock that was replaced begins nothing but the guard's recommission (`store.rs`).
//! 13. While a range names a gone store, it drops no live replica that it needs (`repairs.rs`).
//! 14. A recommission that comes too late does not turn a removed node into a dead member.
//! 15. A mark, a drain, a stop and the clearing of data rest on fresh liveness from two members
//!     (`timing.rs`).
//! 16. If a member goes down while ranges drop replicas, the guard's recommission is sent in time
//!     (`timing.rs`).
//! 17. No node joins beside a short replica, and no such change ends, without a refusal or a warning
//!     (`rows.rs`).
//! 18. An ending lists our marks and settings, and only a forced one leaves ranges without the guard
//!     (`endings.rs`).
//! 19. After all nodes have stopped, the report starts each member, and no node that was given up (`outage.rs`).
//! 20. A rewrite restores its setting, calls no table equal while a replica is short, and copies old rows only on
//!     trust (`rewrites.rs`).
//! 21. Unless that risk was accepted, no operation but a repair succeeds beside a short replica that it could have
//!     counted, or takes the last complete replica of a range (`copies.rs`).
//! 22. A wipe is allowed only for a removed node, and only with what the caller has accepted (`wipes.rs`).
//! 23. Unless that risk was accepted, we stop no node that runs the job of a pipe (`pipes.rs`).
//! 24. Once an operation has seen the restart after a power cut, no range loses its last complete replica, unless that
//!     risk was accepted (`power_cuts.rs`).
//!
//! The default run must also reach each outcome in `outcomes.rs` several times.
//!
//! `controller/` holds two replicas of a controller to the same invariants, and to its own rules. `year/`
//! judges a controller by what becomes of a site in a year. `supervisors.rs` runs `supervise` in two instances:
//!
//! 25. Nothing resumes against a person's last request, and that request is carried out.
//! 26. The open pages equal the causes.
//!
//! A seed repeats its run, because each run has one thread and paused time. To choose the seeds:
//!
//! ```sh
//! KWDB_SCALE_SEEDS=0..1000 cargo test --profile bench -p kwdb-scale --test sequences -- --ignored random_sequences
//! KWDB_SCALE_SEEDS=0..1000 cargo test --profile bench -p kwdb-scale --test sequences -- --ignored controllers
//! KWDB_SCALE_SEEDS=0..1000 cargo test --profile bench -p kwdb-scale --test sequences -- --ignored supervisors
//! KWDB_SCALE_SEEDS=0..200 cargo test --profile bench -p kwdb-scale --test sequences -- --ignored year
//! ```
//!
//! With `KWDB_SCALE_VERBOSE=1` and `--nocapture`, the sequences that pass are printed too. With
//! `KWDB_SCALE_LOGS=DIR`, each sequence writes its journal records and events to a file there. `diff -r` then
//! shows whether a change has altered any behaviour.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod action;
mod calls;
mod controller;
mod copies;
mod endings;
mod excuses;
mod faults;
mod generator;
mod journals;
mod moves;
mod network;
mod nodes;
mod operations;
mod outage;
mod outcomes;
mod pipes;
mod ports;
mod power_cuts;
mod probe;
mod promise;
mod random;
mod rare;
mod regressions;
mod repairs;
mod rest;
mod restarts;
mod rewrites;
mod rows;
mod runner;
mod scene;
mod settings;
mod store;
mod supervisors;
mod timing;
mod wipes;
mod year;

use std::ops::Range;

use outcomes::SEVERAL;
use runner::{Case, Report, run, run_all};

/// `Err` describes the invariant that was broken.
type Checked<T = ()> = Result<T, String>;

const DEFAULT_SEEDS: Range<u64> = 1000..1024;
/// In 489, a second machine is lost during a repair, which must not use up the budget of fences for ever.
const DEFAULT_CONTROLLER_SEEDS: [u64; 5] = [0, 1, 2, 3, 489];

#[test]
fn listed_actions_repeat_the_run_of_their_seed() {
    let random = run(Case::Random(1));
    random.print();
    assert_eq!(random.result, Ok(()));

    // Run the actions that seed 1 has drawn again, as a fixed list.
    let listed = run(Case::Listed("listed", random.sequence));
    assert_eq!(listed.transcript, random.transcript);

    // Equal transcripts prove something only if they have both journal records and events.
    for kind in ["record ", "event "] {
        assert!(random.transcript.iter().any(|line| line.starts_with(kind)), "no {kind}in the transcript");
    }
}

/// Runs random sequences of actions on simulated clusters, and fails if one breaks an invariant.
/// `KWDB_SCALE_SEEDS` chooses the random seeds. Without it, the default cases run, and must together reach
/// each `Outcome` several times.
#[test]
#[ignore = "slow"]
fn random_sequences_keep_the_invariants() {
    let chosen_seeds = chosen_seeds();
    let reports = run_all(match &chosen_seeds {
        Some(seeds) => seeds.iter().copied().map(Case::Random).collect(),
        None => DEFAULT_SEEDS.map(Case::Random).chain(regressions::all()).chain(rare::all()).collect(),
    });

    let counts = outcomes::count(reports.iter().flat_map(|report| &report.outcomes).copied());
    println!("outcomes: {counts:?}");

    let mut failures = broken_invariants(&reports);
    for (outcome, count) in counts {
        if chosen_seeds.is_none() && count < SEVERAL {
            failures.push(format!("{outcome:?} was reached {count} times, and {SEVERAL} are needed"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Each seed lets controllers run for days among random events, and fails if a rule is broken.
#[test]
#[ignore = "slow"]
fn controllers_keep_the_invariants_and_their_rules() {
    assert_seeds_pass(Case::Controller, &DEFAULT_CONTROLLER_SEEDS);
}

/// Each seed runs `supervise` in two instances, among restarts, outages, power cuts and a person's requests.
#[test]
#[ignore = "slow"]
fn supervisors_obey_requests_and_page_for_causes() {
    assert_seeds_pass(Case::Supervisors, &Vec::from_iter(0..12));
}

/// Each seed simulates a year of patches, deploys and incidents at a site that a controller looks after.
#[test]
#[ignore = "slow"]
fn site_has_its_members_after_a_year() {
    let default_seeds = [0, 1, 2, 3];
    assert_seeds_pass(Case::Year, &default_seeds);
}

fn assert_seeds_pass(case: fn(u64) -> Case, default_seeds: &[u64]) {
    let seeds = chosen_seeds().unwrap_or_else(|| default_seeds.to_vec());
    let reports = run_all(seeds.into_iter().map(case).collect());
    println!("outcomes: {:?}", outcomes::count(reports.iter().flat_map(|report| &report.outcomes).copied()));

    let failures = broken_invariants(&reports);
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn broken_invariants(reports: &[Report]) -> Vec<String> {
    let failure_of = |report: &Report| Some(format!("{}: {}", report.name, report.result.as_ref().err()?));
    reports.iter().filter_map(failure_of).collect()
}

fn chosen_seeds() -> Option<Vec<u64>> {
    let list = std::env::var("KWDB_SCALE_SEEDS").ok()?;
    Some(list.split(',').flat_map(parse_seeds).collect())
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
