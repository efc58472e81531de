//! The configuration of every property test. Other crates link to this file.

use std::env;

use proptest::test_runner::{Config, RngSeed};

const SEED: &str = "PROPTEST_RNG_SEED";
const CASES_FACTOR: &str = "KWDB_SCALE_CASES_FACTOR";

/// Returns a configuration that tries the same cases in every run.
///
/// `PROPTEST_RNG_SEED` chooses other cases, and `KWDB_SCALE_CASES_FACTOR` multiplies their number.
pub(crate) fn config(cases: u32) -> Config {
    let defaults = Config::default();
    let factor = cases_factor();
    Config {
        cases: cases * factor,
        max_global_rejects: defaults.max_global_rejects * factor,
        rng_seed: RngSeed::Fixed(seed()),
        failure_persistence: None,
        ..defaults
    }
}

fn seed() -> u64 {
    let Ok(text) = env::var(SEED) else { return 0 };
    text.parse().unwrap_or_else(|_| panic!("{SEED} is '{text}'; set it to a whole number, such as 7"))
}

fn cases_factor() -> u32 {
    let Ok(text) = env::var(CASES_FACTOR) else { return 1 };
    match text.parse() {
        Ok(factor @ 1..) => factor,
        _ => panic!("{CASES_FACTOR} is '{text}'; set it to a whole number, such as 50"),
    }
}
