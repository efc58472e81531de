//! The loop of [`Pace::Adaptive`](crate::request::Pace::Adaptive), which turns latencies into the number of moves
//! at once.
//!
//! Like TCP, it adds a little while the latencies are normal, and backs off by a factor when one is not. A
//! latency is compared with its own lowest value, because machines and tables differ too much for a fixed limit.

use std::collections::BTreeMap;

use jiff::SignedDuration;

use crate::execute::event::Reading;
use crate::topology::StoreId;

/// The most moves at once, at any pace.
pub(super) const MOST_AT_ONCE: usize = 8;
/// Below one move, the next request waits. Even this is faster than KWDB's scanners at the end of a change.
const FEWEST_MOVES: f64 = 0.3;
/// The same beside clients that always wait. If they use up the processor, KWDB's own moves and our counts leave no more.
const FEWEST_BESIDE_WAITING: f64 = 0.1;
const FIRST_MOVES: f64 = 2.0;
/// An increase adds half a move, but at most a quarter, because clients that wait feel every one.
const INCREASE: f64 = 0.5;
const LARGEST_GROWTH: f64 = 1.25;
const DECREASE: f64 = 0.7;
/// The increase of a latency that clients hardly notice, if they mostly do not wait for the cluster.
const HARMLESS_INCREASE: SignedDuration = SignedDuration::from_millis(40);
/// Clients that always wait for the cluster lose as much throughput as their latency rises. It may then rise by one
/// part in this many, or by what is only noise.
const TOLERATED_PART: i32 = 5;
const NOISE: SignedDuration = SignedDuration::from_millis(5);
/// The weight of the latest count in the mean number of waiting clients.
const WEIGHT_OF_LATEST: f64 = 0.25;

impl Reading {
    pub(super) fn without(&self, round_trip: SignedDuration) -> Self {
        let reads = self.reads.iter().map(|took| took.saturating_sub(round_trip).max(SignedDuration::ZERO));
        Self { reads: reads.collect(), ..self.clone() }
    }

    /// Returns the 75th percentile, because single reads of time series take seconds even on an idle cluster.
    pub(super) fn typical_read(&self) -> Option<SignedDuration> {
        let mut reads = self.reads.clone();
        reads.sort();
        reads.get(reads.len().checked_sub(1)? * 3 / 4).copied()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::execute) struct Latency {
    pub lowest: SignedDuration,
    pub latest: SignedDuration,
}

impl Latency {
    fn after(earlier: Option<Self>, latest: SignedDuration) -> Self {
        Self { lowest: earlier.map_or(latest, |earlier| earlier.lowest.min(latest)), latest }
    }

    fn has_risen_beyond(self, least: SignedDuration) -> bool {
        self.latest.saturating_sub(self.lowest) > least.max(self.lowest / TOLERATED_PART)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(in crate::execute) struct Throttle {
    moves: f64,
    read: Option<Latency>,
    commits: BTreeMap<StoreId, Latency>,
    /// The mean number of statements that clients wait for.
    waiting_clients: Option<f64>,
}

impl Default for Throttle {
    fn default() -> Self {
        Self { moves: FIRST_MOVES, read: None, commits: BTreeMap::new(), waiting_clients: None }
    }
}

impl Throttle {
    pub(super) fn adapt_to(&mut self, reading: &Reading) {
        if let Some(took) = reading.typical_read() {
            self.read = Some(Latency::after(self.read, took));
        }
        for (store, took) in &reading.commits {
            self.commits.insert(*store, Latency::after(self.commits.get(store).copied(), *took));
        }

        // The first reading follows a join or a mark, and is no baseline. Moves would keep it from falling.
        if self.waiting_clients.is_none() && reading.waiting_clients > 1 {
            self.moves = FEWEST_BESIDE_WAITING;
        }

        let latest = reading.waiting_clients as f64;
        let mean = self.waiting_clients.get_or_insert(latest);
        *mean += (latest - *mean) * WEIGHT_OF_LATEST;

        let moves = if self.high_latency().is_some() {
            self.moves * DECREASE
        } else {
            (self.moves + INCREASE).min(self.moves * LARGEST_GROWTH)
        };
        let fewest = if self.do_clients_always_wait() { FEWEST_BESIDE_WAITING } else { FEWEST_MOVES };
        self.moves = moves.clamp(fewest, MOST_AT_ONCE as f64);
    }

    pub(super) fn do_clients_always_wait(&self) -> bool {
        self.waiting_clients >= Some(1.0)
    }

    /// Returns a latency that is too high, and its store if it is that of commits.
    pub(super) fn high_latency(&self) -> Option<(Latency, Option<StoreId>)> {
        let commits = self.commits.iter().map(|(store, latency)| (*latency, Some(*store)));
        let mut latencies = self.read.map(|read| (read, None)).into_iter().chain(commits);

        let least = if self.do_clients_always_wait() { NOISE } else { HARMLESS_INCREASE };
        latencies.find(|(latency, _)| latency.has_risen_beyond(least))
    }

    pub(super) fn at_once(&self) -> usize {
        (self.moves as usize).max(1)
    }

    pub(super) fn pauses(&self) -> bool {
        self.moves < 1.0
    }

    /// Returns the pause that makes a move of this length count as less than one.
    pub(super) fn pause_after(&self, took: SignedDuration) -> SignedDuration {
        took.mul_f64((1.0 / self.moves - 1.0).max(0.0))
    }

    /// Returns the multiple of KWDB's rate that the cluster bears. It is a power of two, so that it changes seldom.
    pub(super) fn rate_factor(&self) -> u64 {
        1 << self.at_once().ilog2()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reads_of(milliseconds: &[i64]) -> Reading {
        Reading {
            reads: milliseconds.iter().copied().map(SignedDuration::from_millis).collect(),
            ..Reading::default()
        }
    }

    /// Returns the mean number of moves, once the loop has settled on a cluster with this latency.
    fn settled_moves(waiting_clients: u64, usual_ms: f64, ms_per_move: f64) -> f64 {
        let reading = |milliseconds: f64| Reading { waiting_clients, ..reads_of(&[milliseconds as i64]) };
        let mut throttle = Throttle::default();
        throttle.adapt_to(&reading(usual_ms));

        let mut moves = Vec::new();
        for _ in 0..200 {
            throttle.adapt_to(&reading(usual_ms + ms_per_move * throttle.moves));
            moves.push(throttle.moves);
        }
        moves[100..].iter().sum::<f64>() / 100.0
    }

    #[test]
    fn loop_settles_at_the_moves_that_the_latency_allows() {
        assert!((settled_moves(0, 5.0, 4.0) - 8.0).abs() < 0.01, "32 ms more are harmless");
        assert!((3.0..5.0).contains(&settled_moves(0, 5.0, 9.0)), "the fifth move adds too much");
        assert!((settled_moves(0, 5.0, 200.0) - FEWEST_MOVES).abs() < 0.01, "the change never stops");
    }

    #[test]
    fn clients_that_always_wait_lose_at_most_a_fifth_of_their_throughput() {
        for (usual_ms, ms_per_move) in [(30.0, 4.0), (50.0, 20.0), (200.0, 20.0)] {
            let latency = usual_ms + ms_per_move * settled_moves(4, usual_ms, ms_per_move);
            assert!(usual_ms / latency >= 0.8, "{latency} ms instead of {usual_ms} ms");
        }
    }

    /// The first reading is twice as high as the usual ones, as the start of a node can make it.
    #[test]
    fn high_first_reading_does_not_become_the_baseline_of_clients_that_always_wait() {
        let reading = |milliseconds: f64| Reading { waiting_clients: 4, ..reads_of(&[milliseconds as i64]) };
        let mut throttle = Throttle::default();
        throttle.adapt_to(&reading(70.0));

        for _ in 0..50 {
            throttle.adapt_to(&reading(35.0 + 10.0 * throttle.moves));
            assert!(throttle.moves < 1.2, "{throttle:?}");
        }
    }

    #[test]
    fn clients_that_use_up_the_processor_leave_a_tenth_of_a_move() {
        assert!((settled_moves(4, 30.0, 100.0) - 0.1).abs() < 0.01);
    }

    #[test]
    fn distance_of_the_operator_is_no_latency() {
        let reading = reads_of(&[305, 290]).without(SignedDuration::from_millis(300));
        assert_eq!(reading, reads_of(&[5, 0]));
    }

    #[test]
    fn single_slow_reads_do_not_slow_the_moves() {
        let mut throttle = Throttle::default();
        throttle.adapt_to(&reads_of(&[5; 8]));

        throttle.adapt_to(&reads_of(&[5, 5, 2000, 5, 5, 5, 2000, 5]));

        assert_eq!(throttle.at_once(), 3);
    }

    #[test]
    fn slow_disk_holds_the_moves_back_until_it_reports_again() {
        let with_commit = |milliseconds| Reading {
            commits: vec![(StoreId(1), SignedDuration::from_millis(milliseconds))],
            ..reads_of(&[5])
        };
        let mut throttle = Throttle::default();
        throttle.adapt_to(&with_commit(2));

        throttle.adapt_to(&with_commit(80));
        for _ in 0..10 {
            throttle.adapt_to(&reads_of(&[5]));
        }
        assert_eq!(throttle.rate_factor(), 1);
        assert_eq!(throttle.pause_after(SignedDuration::from_millis(300)).as_millis(), 700);

        for _ in 0..30 {
            throttle.adapt_to(&with_commit(3));
        }
        assert_eq!(throttle.rate_factor(), 8);
        assert!(throttle.pause_after(SignedDuration::from_millis(300)).is_zero());
    }
}
