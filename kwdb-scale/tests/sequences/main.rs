//! Random sequences of operations and faults on simulated clusters.
//!
//! A run has a phase with faults (`faults.rs`), and then a phase in which the cluster must come to rest (`rest.rs`). The invariants are:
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

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod faults;
mod probe;
mod rest;
mod scene;

use std::sync::Mutex;

use scene::Scene;

/// Seeds that once found a bug. Changing the random choices changes their runs, so check afterwards that they
/// still cover one.
const FOUND_FAULTS: &[u64] = &[5, 7, 12, 27, 30, 35, 37, 59, 74, 111, 152, 221, 263, 297, 372, 385, 613];

/// Runs one sequence. Returns its log, and the invariant that it broke.
fn run(seed: u64) -> (Vec<String>, Result<(), String>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        let mut scene = Scene::new(seed).await;
        let result = async {
            faults::run(&mut scene).await?;
            rest::run(&mut scene).await
        };
        let result = result.await;
        (scene.probe.log(), result)
    })
}

fn assert_pass(seeds: impl Iterator<Item = u64> + Send) {
    let (seeds, failed) = (Mutex::new(seeds), Mutex::new(Vec::new()));
    let next = || seeds.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().unwrap().get() {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    if let (log, Err(broken)) = run(seed) {
                        println!("seed {seed}:\n  {}\nseed {seed} FAILED: {broken}\n", log.join("\n  "));
                        failed.lock().unwrap().push(seed);
                    }
                }
            });
        }
    });
    assert_eq!(failed.into_inner().unwrap(), [0; 0], "these seeds failed");
}

#[test]
fn same_seed_gives_the_same_run() {
    let (log, result) = run(1);
    assert_eq!(result, Ok(()), "{}", log.join("\n"));
    assert_eq!(run(1).0, log);
}

#[test]
#[ignore = "slow"]
fn random_sequences_keep_the_invariants() {
    let Ok(seeds) = std::env::var("KWDB_SCALE_SEEDS") else {
        return assert_pass((1000..1024).chain(FOUND_FAULTS.iter().copied()));
    };
    let number = |text: &str| text.parse::<u64>().expect("KWDB_SCALE_SEEDS is a list such as 7,20..30");
    assert_pass(seeds.split(',').flat_map(|part| match part.split_once("..") {
        Some((from, to)) => number(from)..number(to),
        None => number(part)..number(part) + 1,
    }));
}
