//! Virtual time, randomness and the event queue.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

/// Nanoseconds since the start of the virtual clock.
pub(crate) type Nanos = u64;

pub(crate) const MILLISECOND: Nanos = 1_000_000;

pub(crate) fn nanos(duration: Duration) -> Nanos {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// `at` nanoseconds after `base`.
pub(crate) fn to_timestamp(base: Timestamp, at: Nanos) -> Timestamp {
    let elapsed = SignedDuration::from_nanos(i64::try_from(at).unwrap_or(i64::MAX));
    base.checked_add(elapsed).unwrap_or(Timestamp::MAX)
}

/// Nanoseconds from `base` to `time`; zero when `time` is earlier.
pub(crate) fn from_timestamp(base: Timestamp, time: Timestamp) -> Nanos {
    u64::try_from(time.duration_since(base).as_nanos()).unwrap_or(0)
}

/// A small generator (splitmix64). Seeded, so that a run can be repeated.
#[derive(Clone, Debug)]
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }

    /// Draws a duration uniformly between the two bounds.
    pub(crate) fn between(&mut self, (low, high): (Duration, Duration)) -> Nanos {
        spread(self.next(), low, high)
    }

    /// Returns `true` with this probability.
    pub(crate) fn chance(&mut self, probability: f64) -> bool {
        const STEPS: u64 = 1 << 32;
        ((self.next() % STEPS) as f64) < probability * STEPS as f64
    }

    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            let drawn = self.next() % (last as u64 + 1);
            items.swap(last, drawn as usize);
        }
    }
}

/// Returns a pseudo-random number that depends only on the arguments. Used for values that must not change
/// with the number of queries.
pub(crate) fn hash(seed: u64, first: u64, second: u64) -> u64 {
    mix(mix(mix(seed).wrapping_add(first)).wrapping_add(second.rotate_left(32)))
}

/// Maps `number` to a duration between `low` and `high`.
pub(crate) fn spread(number: u64, low: Duration, high: Duration) -> Nanos {
    let width = nanos(high).saturating_sub(nanos(low));
    nanos(low) + number % (width + 1)
}

/// Scrambles a number, with the shifts and constants of splitmix64.
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[derive(Clone, Debug, Eq, PartialEq)]
struct Item<E> {
    at: Nanos,
    order: u64,
    event: E,
}

impl<E: Eq> Ord for Item<E> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}

impl<E: Eq> PartialOrd for Item<E> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// Events ordered by time. Events with the same time keep their order of insertion.
#[derive(Clone, Debug)]
pub(crate) struct Queue<E: Eq> {
    heap: BinaryHeap<Reverse<Item<E>>>,
    order: u64,
}

impl<E: Eq> Queue<E> {
    pub(crate) fn new() -> Self {
        Self { heap: BinaryHeap::new(), order: 0 }
    }

    /// Schedules an event for the time `at`, after all that already have that time.
    pub(crate) fn push(&mut self, at: Nanos, event: E) {
        self.order += 1;
        self.heap.push(Reverse(Item { at, order: self.order, event }));
    }

    pub(crate) fn pop_due(&mut self, until: Nanos) -> Option<(Nanos, E)> {
        if self.heap.peek().is_none_or(|Reverse(item)| item.at > until) {
            return None;
        }
        self.heap.pop().map(|Reverse(item)| (item.at, item.event))
    }
}
