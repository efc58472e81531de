//! Copies of time-series ranges that arrive short.
//!
//! The lease holder sends a copy to a new learner. If it is not the Raft leader, the leader sends one too
//! (`kv/kvserver/raft_snapshot_queue.go` of V3.2.1). The receiver deletes the range's rows when the second copy
//! begins, and Raft then ignores that copy. Its rows wait in a temporary file, which the node takes in before it
//! next sends a time-series copy, and which a restart deletes.
//!
//! The fault is more frequent here than in KWDB, whose new lease holder queues a range only once it leads it.

use std::time::Duration;

use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::StoreId;

use super::cluster::{Cluster, Event};
use super::state::{Change, Range, Shortfall};

/// The time from the move of a lease until the leader has followed it. The old leader hands over once the new
/// holder has its whole log, and otherwise tries again at its next tick (`maybeTransferRaftLeadership`).
const LEADER_DELAY: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(250));
/// The time from the promotion of a learner until the second copy has emptied it.
const SECOND_COPY_DELAY: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(300));

impl Cluster {
    /// Makes the next `count` time-series copies that succeed arrive short for good, in place of any earlier
    /// count. Each is complete when it becomes a voter, and empty at most 300 ms later.
    ///
    /// For copies that arrive short as they do on a real cluster, see
    /// [`Config::short_copy_chance`](super::Config::short_copy_chance).
    pub fn shorten_next_copies(&mut self, count: usize) {
        self.copies_to_shorten = count;
    }

    /// Changes [`Config::short_copy_chance`](super::Config::short_copy_chance) from now on.
    pub fn set_short_copy_chance(&mut self, chance: f64) {
        self.config.short_copy_chance = chance;
    }

    /// Lets the leader of a range stay for a moment, after the lease has left `old_holder`.
    pub(super) fn delay_leader(&mut self, range_index: usize, old_holder: Option<StoreId>) {
        let Some(old_holder) = old_holder else { return };
        if self.config.short_copy_chance <= 0.0 {
            return;
        }

        let now = self.now;
        let until = now + self.rng.between(LEADER_DELAY);

        if let Some(range) = self.ranges.get_mut(range_index) {
            let still_leading = range.late_leader.filter(|(_, until)| now < *until);
            range.late_leader = Some((still_leading.map_or(old_holder, |(store, _)| store), until));
        }
    }

    /// Decides whether the leader of a range duplicates the copy that begins now.
    pub(super) fn draw_second_copy(&mut self, range_index: usize) -> Option<Shortfall> {
        let chance = self.config.short_copy_chance;
        if chance <= 0.0 {
            return None;
        }

        let range = self.series_range(range_index)?;
        let leader = self.leader(range).filter(|leader| range.leaseholder != Some(*leader))?;
        let shortfall =
            if range.lacking_rows.contains(&leader) { Shortfall::ForGood } else { Shortfall::RowsWait };

        self.rng.chance(chance).then_some(shortfall)
    }

    /// Lets the second copy follow the promotion of a learner, if there is one.
    pub(super) fn schedule_second_copy(&mut self, range: usize, change: &Change) {
        let mut shortfall = change.second_copy;
        if self.copies_to_shorten > 0 && self.series_range(range).is_some() {
            self.copies_to_shorten -= 1;
            shortfall = Some(Shortfall::ForGood);
        }

        if let Some(shortfall) = shortfall {
            self.schedule_after(SECOND_COPY_DELAY, Event::SecondCopy { range, store: change.add, shortfall });
        }
    }

    pub(super) fn receive_second_copy(&mut self, range_index: usize, store: StoreId, shortfall: Shortfall) {
        let process = self.process_number(store);
        let Some(range) = self.ranges.get_mut(range_index) else { return };
        if !range.voters.contains(&store) {
            return;
        }

        range.lacking_rows.insert(store);
        if shortfall == Shortfall::RowsWait {
            range.waiting_rows.extend(process.map(|process| (store, process)));
        }
    }

    /// Completes the replicas whose rows wait on the node that is about to send a copy of this range.
    pub(super) fn take_in_waiting_rows(&mut self, sent_range: usize) {
        let sender = self.series_range(sent_range).and_then(|range| range.leaseholder);
        let Some(process) = sender.and_then(|store| self.process_number(store)) else { return };

        for range in &mut self.ranges {
            let completed = range.waiting_rows.iter().find(|(_, writer)| **writer == process);
            if let Some((&store, _)) = completed {
                range.waiting_rows.remove(&store);
                range.lacking_rows.remove(&store);
            }
        }
    }

    fn series_range(&self, index: usize) -> Option<&Range> {
        self.ranges.get(index).filter(|range| range.kind == RangeKind::TimeSeries)
    }
}
