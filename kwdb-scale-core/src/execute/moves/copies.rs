//! Distinguishes a long copy that is making progress from one that keeps failing.
//!
//! A copy shows as a learner of its range. When it fails, KWDB removes the learner and retries indefinitely,
//! with the same store or another (`replicateQueue.process`, replicate_queue.go). So a learner counts as
//! progress only until its range has lost [`TRIES`] learners without the replica count falling. Once all
//! ranges together have lost that many, a learner counts only while it exists.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::rows::{RangeKind, RangeRow};
use crate::topology::release::{Capabilities, Feature};
use crate::topology::{RangeId, StoreId};

/// Number of failed copies after which further ones no longer count as progress. A node restart causes one failure.
const TRIES: u32 = 3;
/// The further failures to allow if the time limit of a copy grows. Its fourth try is the first with the whole limit.
const TRIES_FOR_GROWING_LIMIT: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq)]
struct Copy {
    /// The receiving store, or `None` between two attempts.
    to: Option<StoreId>,
    last_to: StoreId,
    seen: Timestamp,
    failures: u32,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Copies {
    by_range: BTreeMap<RangeId, Copy>,
    /// Only time-series ranges are left, and none of them is being copied.
    is_idle_series: bool,
    /// Some learner has become a voter.
    has_succeeded: bool,
    has_growing_limit: bool,
}

impl Copies {
    /// Updates the copies from the complete list of ranges that are left to move.
    pub(in crate::execute) fn update<'a>(
        &mut self,
        at: Timestamp,
        release: Capabilities,
        left: impl IntoIterator<Item = &'a RangeRow>,
    ) {
        self.has_growing_limit = release.has(Feature::GrowingCopyTimeout);
        let before = std::mem::take(&mut self.by_range);
        let mut ranges = left.into_iter().peekable();
        self.is_idle_series = ranges.peek().is_some();

        for range in ranges {
            let learner = range.learners.first().copied();
            self.is_idle_series &= range.kind == RangeKind::TimeSeries && learner.is_none();

            let copy = match (before.get(&range.range_id).copied(), learner) {
                (None, None) => continue,
                (None, Some(to)) => Copy { to: learner, last_to: to, seen: at, failures: 0 },
                (Some(mut copy), _) => {
                    let has_ended = copy.to.is_some() && copy.to != learner;
                    if has_ended && range.replicas.contains(&copy.last_to) {
                        self.has_succeeded = true;
                        copy.failures = 0;
                    } else if has_ended {
                        copy.failures += 1;
                    }

                    copy.to = learner;
                    if let Some(to) = learner {
                        copy.last_to = to;
                        copy.seen = at;
                    }
                    copy
                }
            };
            self.by_range.insert(range.range_id, copy);
        }
    }

    /// Like [`update`](Self::update), for a partial list that includes all ranges with a learner.
    pub(in crate::execute) fn update_partly(
        &mut self,
        at: Timestamp,
        release: Capabilities,
        some: &[RangeRow],
    ) {
        let before = self.by_range.clone();
        self.update(at, release, some);
        self.is_idle_series = false;

        // A range that is not listed has no learner, so a copy that it had counts as failed.
        for (range, copy) in before {
            let failures = copy.failures + u32::from(copy.to.is_some());
            self.by_range.entry(range).or_insert(Copy { to: None, failures, ..copy });
        }
    }

    pub(in crate::execute) fn has_succeeded(&self) -> bool {
        self.has_succeeded
    }

    /// Returns a range whose copy has failed, and the receiving store.
    pub(in crate::execute) fn failed(&self) -> Option<(RangeId, StoreId)> {
        let (range, copy) = self.by_range.iter().find(|(_, copy)| copy.failures > 0)?;
        Some((*range, copy.last_to))
    }

    pub(in crate::execute) fn failures(&self) -> u32 {
        self.by_range.values().map(|copy| copy.failures).sum()
    }

    /// Returns `true` if so many copies have failed that further ones will probably fail too.
    pub(in crate::execute) fn keep_failing(&self) -> bool {
        self.failures() >= self.tries()
    }

    fn tries(&self) -> u32 {
        if self.has_growing_limit { TRIES + TRIES_FOR_GROWING_LIMIT } else { TRIES }
    }

    /// Returns the last time at which a copy was seen that may still succeed.
    pub(in crate::execute) fn last_good(&self) -> Option<Timestamp> {
        let keep_failing = self.keep_failing();
        let is_good = |copy: &&Copy| copy.failures < self.tries() && (copy.to.is_some() || !keep_failing);
        self.by_range.values().filter(is_good).map(|copy| copy.seen).max()
    }

    /// Returns a range that is being copied now, and the receiving store.
    pub(in crate::execute) fn under_way(&self) -> Option<(RangeId, StoreId)> {
        let good = self.by_range.iter().filter(|(_, copy)| copy.failures < self.tries());
        good.filter_map(|(range, copy)| Some((*range, copy.to?))).next()
    }

    /// Returns `true` if only time-series ranges are left and none is being copied. If that lasts,
    /// they cannot be requested, and wait for KWDB's scanner.
    pub(in crate::execute) fn are_left_to_scanner(&self) -> bool {
        self.is_idle_series
    }

    /// Returns each range with failed copies, the number of failures and the last receiving store. Empty
    /// unless copies [keep failing](Self::keep_failing).
    pub(in crate::execute) fn failing(&self) -> impl Iterator<Item = (RangeId, u32, StoreId)> + '_ {
        let keep_failing = self.keep_failing();
        let failing = self.by_range.iter().filter(move |(_, copy)| keep_failing && copy.failures > 0);
        failing.map(|(range, copy)| (*range, copy.failures, copy.last_to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_second(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).unwrap()
    }

    fn range_on(replicas: &[u32]) -> RangeRow {
        RangeRow {
            range_id: RangeId(7),
            kind: RangeKind::TimeSeries,
            start_key: "/Table/78/400".into(),
            table_id: Some(78),
            database: None,
            table: None,
            index: None,
            replicas: replicas.iter().map(|s| StoreId(*s)).collect(),
            learners: Vec::new(),
        }
    }

    fn with_learner_on(store: u32, range: RangeRow) -> RangeRow {
        RangeRow { learners: vec![StoreId(store)], ..range }
    }

    #[test]
    fn a_lasting_learner_counts_as_progress() {
        let mut copies = Copies::default();
        for at in 0..100 {
            copies.update(
                at_second(at),
                Capabilities::of_build("V3.2.1"),
                [&with_learner_on(3, range_on(&[1, 2, 5]))],
            );
        }

        assert_eq!(copies.last_good(), Some(at_second(99)), "even the last poll is progress");
        assert_eq!(copies.failing().count(), 0);
        assert_eq!(copies.under_way(), Some((RangeId(7), StoreId(3))));
    }

    /// Range 7 keeps its replicas on stores 1, 2 and 5, so every learner that disappears is a failed copy.
    /// After three failures, its copies no longer count as progress (`last_good`).
    #[test]
    fn repeatedly_replaced_learners_count_as_failed_copies() {
        let idle = range_on(&[1, 2, 5]);
        let copy_to_3 = with_learner_on(3, idle.clone());
        let copy_to_4 = with_learner_on(4, idle.clone());
        let retries_after_a_pause = [&copy_to_3, &idle, &copy_to_3, &idle, &copy_to_3, &idle];
        let alternating_stores = [&copy_to_3, &copy_to_4, &copy_to_3, &copy_to_4, &idle, &idle];

        for polls in [retries_after_a_pause, alternating_stores] {
            let mut copies = Copies::default();
            for (at, range) in (0..).zip(polls) {
                copies.update(at_second(at), Capabilities::of_build("V3.2.1"), [range]);
            }

            assert_eq!(copies.last_good(), None, "{copies:?}");
            let (failing_range, failures, _) = copies.failing().next().unwrap();
            assert_eq!(failing_range, RangeId(7));
            assert!(failures >= 3, "{copies:?}");

            // A further attempt does not count as progress either.
            copies.update(at_second(10), Capabilities::of_build("V3.2.1"), [&copy_to_3]);
            assert_eq!((copies.last_good(), copies.under_way()), (None, None));
        }
    }

    /// Returns ranges 1 to 10, of which only `copied` has a learner, on store 3.
    fn ranges_while_copying(copied: RangeId) -> Vec<RangeRow> {
        let row = |id| {
            let range = RangeRow { range_id: RangeId(id), ..range_on(&[1, 2, 5]) };
            if range.range_id == copied { with_learner_on(3, range) } else { range }
        };
        (1..=10).map(row).collect()
    }

    /// Records a learner of `range` at `second`, which is gone a second later without having become a
    /// replica.
    fn fail_a_copy(copies: &mut Copies, range: RangeId, second: Timestamp) {
        let no_range = RangeId(0);
        copies.update(second, Capabilities::of_build("V3.2.1"), &ranges_while_copying(range));
        copies.update(
            at_second(second.as_second() + 1),
            Capabilities::of_build("V3.2.1"),
            &ranges_while_copying(no_range),
        );
    }

    /// A copy that fails immediately is rarely seen, and rarely twice for the same range.
    #[test]
    fn failed_copies_of_different_ranges_add_up() {
        let mut copies = Copies::default();

        // Two failures are tolerated, so the second copy still counts as progress (`last_good`).
        fail_a_copy(&mut copies, RangeId(1), at_second(0));
        fail_a_copy(&mut copies, RangeId(2), at_second(2));
        assert_eq!(copies.last_good(), Some(at_second(2)));
        assert_eq!(copies.failing().count(), 0);

        // With the third failure, all three ranges count as failing.
        fail_a_copy(&mut copies, RangeId(3), at_second(4));
        assert_eq!(copies.last_good(), None);
        assert_eq!(copies.failing().count(), 3);
    }

    #[test]
    fn first_copy_of_a_range_is_progress_even_after_three_others_have_failed() {
        let mut copies = Copies::default();
        fail_a_copy(&mut copies, RangeId(1), at_second(0));
        fail_a_copy(&mut copies, RangeId(2), at_second(2));
        fail_a_copy(&mut copies, RangeId(3), at_second(4));

        copies.update(at_second(6), Capabilities::of_build("V3.2.1"), &ranges_while_copying(RangeId(4)));

        assert_eq!(copies.last_good(), Some(at_second(6)), "it may be a long copy that will succeed");
    }

    #[test]
    fn a_learner_that_became_a_replica_has_not_failed() {
        let mut copies = Copies::default();

        // Stores 3 and 4 each get a learner, which is a replica one second later.
        copies.update(
            at_second(0),
            Capabilities::of_build("V3.2.1"),
            [&with_learner_on(3, range_on(&[1, 2, 5]))],
        );
        copies.update(
            at_second(1),
            Capabilities::of_build("V3.2.1"),
            [&with_learner_on(4, range_on(&[1, 2, 5, 3]))],
        );
        copies.update(at_second(2), Capabilities::of_build("V3.2.1"), [&range_on(&[1, 2, 5, 3, 4])]);
        assert_eq!(copies.last_good(), Some(at_second(1)), "the last poll that saw a learner");
        assert_eq!(copies.failing().count(), 0);
    }

    /// Returns the state after two copies of time-series range 7 have succeeded, by second 2.
    fn after_finished_copies_of_a_time_series_range() -> Copies {
        let mut copies = Copies::default();
        copies.update(
            at_second(0),
            Capabilities::of_build("V3.2.1"),
            [&with_learner_on(3, range_on(&[1, 2, 5]))],
        );
        copies.update(
            at_second(1),
            Capabilities::of_build("V3.2.1"),
            [&with_learner_on(4, range_on(&[1, 2, 5, 3]))],
        );
        copies.update(at_second(2), Capabilities::of_build("V3.2.1"), [&range_on(&[1, 2, 5, 3, 4])]);
        copies
    }

    /// Only one time-series range is left to move. Its earlier copies have finished, and no new one has
    /// begun. So it waits until KWDB's periodic scan reaches it.
    #[test]
    fn time_series_range_that_is_not_being_copied_is_left_to_kwdbs_scanner() {
        let copies = after_finished_copies_of_a_time_series_range();

        assert!(copies.are_left_to_scanner());
    }

    #[test]
    fn copies_are_forgotten_once_no_range_is_left_to_move() {
        let mut copies = after_finished_copies_of_a_time_series_range();

        let no_ranges = [];
        copies.update(at_second(3), Capabilities::of_build("V3.2.1"), no_ranges);

        assert!(copies.last_good().is_none());
        assert!(!copies.are_left_to_scanner());
    }

    #[test]
    fn copy_still_counts_as_progress_in_the_first_try_that_has_the_whole_time_limit() {
        for (release, counts) in [("V3.2.1", false), ("V3.2.2", true)] {
            let release = Capabilities::of_build(release);
            let failed_thrice =
                Copy { to: Some(StoreId(4)), last_to: StoreId(4), seen: Timestamp::UNIX_EPOCH, failures: 3 };
            let mut copies = Copies::default();
            copies.update(Timestamp::UNIX_EPOCH, release, []);
            copies.by_range.insert(RangeId(1), failed_thrice);

            assert_eq!(copies.last_good().is_some(), counts, "{release}");
        }
    }
}
