//! Counts consecutive samples that agree, and tracks the progress of emptying nodes.

use std::collections::VecDeque;

use jiff::{SignedDuration, Timestamp};

use super::copies::Copies;
use crate::rows::RangeRow;
use crate::topology::release::Capabilities;

/// Counts consecutive samples that agree, spaced by the server's clock.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Samples {
    count: u32,
    last: Option<Timestamp>,
}

impl Samples {
    /// Adds a sample, unless it is too close to the previous one. Returns the number of samples so far.
    pub(in crate::execute) fn add(&mut self, server_time: Timestamp, spacing: SignedDuration) -> u32 {
        let far_enough = self.last.is_none_or(|last| server_time.duration_since(last) >= spacing);
        if far_enough {
            self.count += 1;
            self.last = Some(server_time);
        }
        self.count
    }

    /// Returns the time from `server_time` until the next sample counts, or zero before the first sample.
    pub(in crate::execute) fn next_in(
        &self,
        server_time: Timestamp,
        spacing: SignedDuration,
    ) -> SignedDuration {
        self.last.map_or(SignedDuration::ZERO, |last| spacing - server_time.duration_since(last))
    }

    /// Starts again, after a sample that did not agree.
    pub(in crate::execute) fn reset(&mut self) {
        *self = Self::default();
    }
}

/// Period over which the rate of replica moves is averaged.
const RATE_WINDOW: SignedDuration = SignedDuration::from_mins(1);

/// Period over which the rate of bytes is averaged. It is longer because large ranges finish rarely.
const BYTES_WINDOW: SignedDuration = SignedDuration::from_mins(5);

/// Bytes a second that any disk and network can copy.
const SURE_RATE: u64 = 16 << 20;

/// Period over which a slowdown is detected.
const FADING_WINDOW: SignedDuration = SignedDuration::from_secs(10);

/// Number of remaining replicas from which a decommission counts as nearly done. The servers' scanners are
/// slow to reach these last ones.
pub(in crate::execute) const LAST_REPLICAS: u64 = 32;

/// Tracks the number of replicas left over time, and schedules the next count.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct DrainWatch {
    /// The highest count so far.
    most: u64,
    /// The lowest count so far, and the time when it was reached.
    lowest: Option<(u64, Timestamp)>,
    /// The copies seen since the count last fell.
    copies: Copies,
    history: VecDeque<(Timestamp, u64)>,
    /// The highest rate over any [`FADING_WINDOW`] so far, in replicas a minute.
    best: f64,
    next_scan: Option<Timestamp>,
    /// The bytes that were left, over time.
    bytes: VecDeque<(Timestamp, u64)>,
    most_bytes: u64,
    /// KWDB's rate limit for one copy.
    limit: u64,
}

impl DrainWatch {
    pub(in crate::execute) fn scan_due(&self, at: Timestamp) -> bool {
        self.next_scan.is_none_or(|next| next <= at)
    }

    pub(in crate::execute) fn record_scan(&mut self, at: Timestamp, pause: SignedDuration) {
        self.next_scan = at.checked_add(pause).ok();
    }

    pub(in crate::execute) fn next_scan(&self) -> Option<Timestamp> {
        self.next_scan
    }

    /// Records a count. Only a new minimum resets the stall timer, because the count can rise and fall again
    /// when a move is undone.
    pub(in crate::execute) fn record_count(&mut self, at: Timestamp, left: u64) {
        self.most = self.most.max(left);
        if self.lowest.is_none_or(|(lowest, _)| left < lowest) {
            self.lowest = Some((left, at));
            self.copies = Copies::default();
        }

        self.history.push_back((at, left));
        while self.history.front().is_some_and(|(t, _)| at.duration_since(*t) > RATE_WINDOW) {
            self.history.pop_front();
        }
        let rate = self.recent_rate(at).unwrap_or_else(|| self.least_rate_of_first_window());
        self.best = self.best.max(rate);
    }

    /// Ranges may drop their surplus replicas in the first second. The first complete window can begin after
    /// that burst, so the peak rate would miss it.
    fn least_rate_of_first_window(&self) -> f64 {
        let left_at_start = self.history.front().map_or(0, |(_, left)| *left);
        let moved = left_at_start.saturating_sub(self.left());
        moved as f64 / FADING_WINDOW.as_secs_f64() * 60.0
    }

    /// Returns the replicas moved per minute over the last [`FADING_WINDOW`], or `None` if the history is
    /// shorter.
    fn recent_rate(&self, at: Timestamp) -> Option<f64> {
        let (start, left_at_start) =
            self.history.iter().rev().find(|(t, _)| at.duration_since(*t) >= FADING_WINDOW)?;
        let (end, left_at_end) = self.history.back()?;
        #[allow(clippy::cast_precision_loss)]
        let moved = left_at_start.saturating_sub(*left_at_end) as f64;
        let minutes = end.duration_since(*start).as_secs_f64() / 60.0;
        (minutes > 0.0).then(|| moved / minutes)
    }

    /// Returns `true` if the rate has fallen below half of its peak, or if nothing has moved at all.
    pub(in crate::execute) fn is_fading(&self, at: Timestamp) -> bool {
        let Some(rate) = self.recent_rate(at) else { return false };
        if self.best > 0.0 {
            return rate < self.best / 2.0;
        }

        // Nothing has moved yet. Allow time for the mark to reach the stores.
        self.unchanged(at) >= FADING_WINDOW * 2
    }

    /// Returns `true` if the end is near enough to poll more often: few replicas are left, or the rate
    /// between the last two counts would move them all within twice `pause`.
    pub(in crate::execute) fn ends_soon(&self, pause: SignedDuration) -> bool {
        let mut counts = self.history.iter().rev();
        let Some((end, left)) = counts.next() else { return false };
        let soon = counts.next().is_some_and(|(start, before)| {
            #[allow(clippy::cast_precision_loss)]
            let moved = before.saturating_sub(*left) as f64;
            #[allow(clippy::cast_precision_loss)]
            let left = *left as f64;
            moved * pause.as_secs_f64() * 2.0 >= left * end.duration_since(*start).as_secs_f64()
        });
        *left <= LAST_REPLICAS || soon
    }

    /// Returns the last count, or `u64::MAX` before the first.
    pub(in crate::execute) fn left(&self) -> u64 {
        self.history.back().map_or(u64::MAX, |(_, left)| *left)
    }

    /// Returns the highest count so far. A count can rise, for example when ranges split.
    pub(in crate::execute) fn highest_count(&self) -> u64 {
        self.most
    }

    /// Records which of the remaining ranges are being copied. A copy counts as progress, because a large one
    /// can outlast the stall time.
    pub(in crate::execute) fn record_copies<'a>(
        &mut self,
        at: Timestamp,
        release: Capabilities,
        left: impl IntoIterator<Item = &'a RangeRow>,
    ) {
        self.copies.update(at, release, left);
    }

    /// Like [`record_copies`](Self::record_copies), for a list that was cut off after the ranges with a
    /// learner.
    pub(in crate::execute) fn record_some_copies(
        &mut self,
        at: Timestamp,
        release: Capabilities,
        some: &[RangeRow],
    ) {
        self.copies.update_partly(at, release, some);
    }

    /// Records the bytes that are left, and KWDB's rate limit. If the number has changed, returns the highest
    /// one so far.
    pub(in crate::execute) fn record_bytes(&mut self, at: Timestamp, left: u64, limit: u64) -> Option<u64> {
        let has_changed = self.bytes.back().is_none_or(|(_, before)| *before != left);
        self.bytes.push_back((at, left));
        while self.bytes.front().is_some_and(|(t, _)| at.duration_since(*t) > BYTES_WINDOW) {
            self.bytes.pop_front();
        }

        self.most_bytes = self.most_bytes.max(left);
        self.limit = limit;
        has_changed.then_some(self.most_bytes)
    }

    fn time_for_bytes(&self) -> Option<SignedDuration> {
        let (start, before) = self.bytes.front()?;
        let (end, left) = self.bytes.back()?;
        let seconds = end.duration_since(*start).as_secs_f64().max(1.0);
        let measured_rate = before.saturating_sub(*left) as f64 / seconds;

        // Almost no progress is measured until the first large copy ends. So assume a speed of at least
        // KWDB's rate (`limit`), or `SURE_RATE` if that is lower.
        let rate = measured_rate.max(self.limit.clamp(1, SURE_RATE) as f64);
        SignedDuration::try_from_secs_f64(*left as f64 / rate).ok()
    }

    /// Returns the running and the failed copies.
    pub(in crate::execute) fn copies(&self) -> &Copies {
        &self.copies
    }

    /// Returns the time of the last progress: a new lowest count, or a copy that may still succeed. `None`
    /// before the first count.
    pub(in crate::execute) fn moved_at(&self) -> Option<Timestamp> {
        self.lowest.map(|(_, since)| self.copies.last_good().map_or(since, |copied| copied.max(since)))
    }

    pub(in crate::execute) fn idle(&self, at: Timestamp) -> SignedDuration {
        self.moved_at().map_or(SignedDuration::ZERO, |since| at.duration_since(since))
    }

    /// Returns the time since the count last reached a new minimum, ignoring copies.
    pub(in crate::execute) fn unchanged(&self, at: Timestamp) -> SignedDuration {
        self.lowest.map_or(SignedDuration::ZERO, |(_, since)| at.duration_since(since))
    }

    /// Returns the recent rate in replicas a minute, and an estimate of the time left.
    pub(in crate::execute) fn rate_and_eta(&self) -> (f64, Option<SignedDuration>) {
        let Some((start, left_at_start)) = self.history.front() else { return (0.0, None) };
        let Some((end, left_at_end)) = self.history.back() else { return (0.0, None) };

        let minutes = end.duration_since(*start).as_secs_f64() / 60.0;
        let moved = left_at_start.saturating_sub(*left_at_end);
        if moved == 0 || minutes <= 0.0 {
            return (0.0, None);
        }

        #[allow(clippy::cast_precision_loss)]
        let rate = moved as f64 / minutes;
        #[allow(clippy::cast_precision_loss)]
        let left = SignedDuration::try_from_secs_f64(*left_at_end as f64 / rate * 60.0).ok();
        (rate, left.max(self.time_for_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_second(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).unwrap()
    }

    #[test]
    fn total_is_the_highest_replica_count_so_far() {
        let mut watch = DrainWatch::default();
        for (second, left, highest) in [(0, 308, 308), (2, 372, 372), (4, 100, 372)] {
            watch.record_count(at_second(second), left);
            assert_eq!(watch.highest_count(), highest);
        }
    }

    #[test]
    fn sample_that_follows_the_last_too_soon_is_not_counted() {
        let spacing = SignedDuration::from_secs(5);
        let mut samples = Samples::default();
        assert_eq!(samples.add(at_second(0), spacing), 1);
        assert_eq!(samples.add(at_second(4), spacing), 1);
        assert_eq!(samples.add(at_second(5), spacing), 2);
    }

    #[test]
    fn first_sample_after_a_reset_counts_at_once() {
        let spacing = SignedDuration::from_secs(5);
        let mut samples = Samples::default();
        samples.add(at_second(0), spacing);
        samples.add(at_second(5), spacing);

        samples.reset();

        assert_eq!(samples.add(at_second(6), spacing), 1);
    }

    #[test]
    fn next_in_returns_the_time_until_the_next_sample() {
        let mut samples = Samples::default();
        let spacing = SignedDuration::from_secs(5);
        assert_eq!(samples.next_in(at_second(0), spacing), SignedDuration::ZERO);

        samples.add(at_second(0), spacing);
        assert_eq!(samples.next_in(at_second(2), spacing), SignedDuration::from_secs(3));
    }

    #[test]
    fn only_a_new_lowest_count_is_progress() {
        let mut watch = DrainWatch::default();

        // The count rises and falls back, which is no progress.
        watch.record_count(at_second(0), 10);
        watch.record_count(at_second(20), 12);
        watch.record_count(at_second(40), 10);
        assert_eq!(watch.idle(at_second(40)), SignedDuration::from_secs(40));

        watch.record_count(at_second(60), 5);
        assert_eq!(watch.idle(at_second(60)), SignedDuration::ZERO);
    }

    #[test]
    fn rate_and_eta_come_from_the_first_and_the_last_count() {
        let mut watch = DrainWatch::default();
        for (second, replicas_left) in [(0, 10), (20, 12), (40, 10), (60, 5)] {
            watch.record_count(at_second(second), replicas_left);
        }

        // Five replicas moved in a minute, and five are left.
        let (per_minute, eta) = watch.rate_and_eta();
        assert!((per_minute - 5.0).abs() < 0.01, "{per_minute}");
        assert_eq!(eta.unwrap().as_secs(), 60);
    }

    #[test]
    fn moves_count_as_fading_once_their_rate_has_halved() {
        let mut watch = DrainWatch::default();
        let mut left = 100;

        // Two replicas move each second.
        let moves_stop_at = 30;
        for second in 0..moves_stop_at {
            watch.record_count(at_second(second), left);
            assert!(!watch.is_fading(at_second(second)), "at {second} s");
            left -= 2;
        }

        // Then they stop. Six seconds later, the rate over the last 10 s (`FADING_WINDOW`) is below half of
        // its peak.
        let fading_since = (moves_stop_at..moves_stop_at + 15).find(|second| {
            watch.record_count(at_second(*second), left);
            watch.is_fading(at_second(*second))
        });
        assert_eq!(fading_since, Some(moves_stop_at + 6));
    }

    #[test]
    fn burst_at_the_start_counts_for_the_peak_whenever_the_polls_come() {
        for poll_interval in 1..=5 {
            let mut watch = DrainWatch::default();
            watch.record_count(at_second(0), 680);

            for second in (1..=20).step_by(poll_interval) {
                watch.record_count(at_second(second), 620 - 2 * second.unsigned_abs());
            }

            assert!(watch.is_fading(at_second(20)), "with a poll every {poll_interval} s");
        }
    }

    /// The rate of moves is measured over 10 s (`FADING_WINDOW`). Moves that never begin get twice that time.
    #[test]
    fn moves_that_never_begin_count_as_fading_after_twenty_seconds() {
        let mut stuck = DrainWatch::default();
        let always_left = 5;
        let stuck_since = (0..60).find(|second| {
            stuck.record_count(at_second(*second), always_left);
            stuck.is_fading(at_second(*second))
        });
        assert_eq!(stuck_since, Some(20));
    }

    /// `record_count` takes a time and the replicas that are left. The last two counts give the speed.
    #[test]
    fn ends_soon_when_the_rest_would_move_within_two_poll_intervals() {
        let poll_interval = SignedDuration::from_secs(2);
        let mut watch = DrainWatch::default();
        assert!(!watch.ends_soon(poll_interval), "nothing was counted");

        watch.record_count(at_second(0), 300);
        assert!(!watch.ends_soon(poll_interval), "one count gives no speed");

        watch.record_count(at_second(2), 260);
        assert!(!watch.ends_soon(poll_interval), "at 20 a second, the rest takes 13 s");

        watch.record_count(at_second(4), 80);
        assert!(watch.ends_soon(poll_interval), "at 90 a second, the rest takes under 1 s");

        watch.record_count(at_second(6), 80);
        assert!(!watch.ends_soon(poll_interval), "it came to a halt");
    }

    #[test]
    fn ends_soon_when_few_replicas_are_left() {
        let poll_interval = SignedDuration::from_secs(2);
        let mut watch = DrainWatch::default();

        watch.record_count(at_second(6), LAST_REPLICAS + 1);
        assert!(!watch.ends_soon(poll_interval));

        // At this speed, the rest would take a minute.
        watch.record_count(at_second(8), LAST_REPLICAS);
        assert!(watch.ends_soon(poll_interval));
    }

    #[test]
    fn next_scan_is_due_only_after_the_pause() {
        let mut watch = DrainWatch::default();
        assert!(watch.scan_due(at_second(0)));

        let pause = SignedDuration::from_secs(9);
        watch.record_scan(at_second(0), pause);
        assert!(!watch.scan_due(at_second(8)));
        assert!(watch.scan_due(at_second(9)));
    }
}
