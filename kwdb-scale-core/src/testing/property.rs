//! How many cases a property test or a sweep tries. Other crates link to this file.
#![allow(dead_code, reason = "every test program uses its part")]

use std::env;

use proptest::test_runner::{Config, RngSeed};

const SEED: &str = "PROPTEST_RNG_SEED";
const CASES_FACTOR: &str = "KWDB_SCALE_CASES_FACTOR";

/// The quick tier tries one in so many cases, unless [`CASES_FACTOR`] is set.
const QUICK_STRIDE: u32 = 4;

/// Returns all `points` in the full tier, and a few of them in the quick one, beginning with the first.
pub(crate) fn sweep<T>(points: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    points.into_iter().step_by(stride() as usize)
}

/// Returns a configuration that tries the same cases in every run: `cases` of them in the full tier.
///
/// `PROPTEST_RNG_SEED` chooses other cases, and `KWDB_SCALE_CASES_FACTOR` multiplies their number.
pub(crate) fn config(cases: u32) -> Config {
    let defaults = Config::default();
    let factor = cases_factor();
    Config {
        cases: (cases * factor).div_ceil(stride()),
        max_global_rejects: defaults.max_global_rejects * factor,
        rng_seed: RngSeed::Fixed(seed()),
        failure_persistence: None,
        ..defaults
    }
}

fn stride() -> u32 {
    let is_full_tier = env::args().any(|word| word == "--include-ignored" || word == "--ignored");
    if is_full_tier || env::var_os(CASES_FACTOR).is_some() { 1 } else { QUICK_STRIDE }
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
