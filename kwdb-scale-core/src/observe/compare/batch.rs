//! Counts several ranges in one statement, if the cluster is far away.
//!
//! Statements are never pipelined. One statement ends at its first error, so it can crash only one node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jiff::SignedDuration;

use crate::comparison::Counts;
use crate::rows::RowCountRow;
use crate::topology::{NodeId, RangeId};

const MOST_RANGES: usize = 16;
/// Below this, a round trip costs little beside a count.
const LEAST_ROUND_TRIP: SignedDuration = SignedDuration::from_millis(10);
/// The server's time for a batch. A count that is abandoned at the time limit loses that much.
const WORK: SignedDuration = SignedDuration::from_millis(500);

#[derive(Default)]
pub(super) struct Batches {
    /// The server's time for one range in the last statement.
    time_per_range: Option<SignedDuration>,
    /// The counts of the current batch that have not been judged yet.
    ahead: BTreeMap<RangeId, VecDeque<Counts>>,
}

impl Batches {
    pub(super) fn note_work(&mut self, took: SignedDuration, ranges: usize) {
        self.time_per_range = took.checked_div(i32::try_from(ranges).unwrap_or(i32::MAX));
    }

    pub(super) fn take(&mut self, range: RangeId, nodes: &[NodeId]) -> Option<Counts> {
        let counts = self.ahead.get_mut(&range)?.pop_front()?;
        counts.keys().eq(BTreeSet::from_iter(nodes)).then_some(counts)
    }

    pub(super) fn differing(&self) -> Vec<RangeId> {
        let differing = self.ahead.iter().filter(|(_, counts)| !counts.iter().all(are_all_equal));
        differing.map(|(range, _)| *range).collect()
    }

    pub(super) fn forget_counts(&mut self) {
        self.ahead.clear();
    }

    /// Keeps the answer to a statement that has counted these `replicas`.
    pub(super) fn keep(&mut self, replicas: Vec<(RangeId, NodeId)>, rows: Vec<RowCountRow>) {
        if !rows.iter().map(|row| &row.node_id).eq(replicas.iter().map(|(_, node)| node)) {
            return;
        }

        let mut by_range: BTreeMap<RangeId, Counts> = BTreeMap::new();
        for ((range, node), row) in replicas.into_iter().zip(rows) {
            by_range.entry(range).or_default().insert(node, row.rows);
        }
        for (range, counts) in by_range {
            self.ahead.entry(range).or_default().push_back(counts);
        }
    }

    pub(super) fn next_size(&self, round_trip: SignedDuration, time_left: Option<SignedDuration>) -> usize {
        let Some(time_per_range) = self.time_per_range else { return 1 };
        if round_trip < LEAST_ROUND_TRIP {
            return 1;
        }

        let work = time_left.map_or(WORK, |left| left.min(WORK));
        let ranges = work.as_millis() / time_per_range.as_millis().max(1);
        usize::try_from(ranges).unwrap_or(0).clamp(1, MOST_RANGES)
    }
}

pub(super) fn are_all_equal(counts: &Counts) -> bool {
    counts.values().min() == counts.values().max()
}
