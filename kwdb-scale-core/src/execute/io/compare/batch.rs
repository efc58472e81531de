//! Counts several ranges in one statement, if the cluster is far away.
//!
//! Statements are never pipelined. One statement ends at its first error, so it can crash only one node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jiff::SignedDuration;

use super::count::Failure;
use super::{Counter, are_all_equal};
use crate::comparison::Counts;
use crate::rows::Query;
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
    is_unsupported: bool,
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
}

impl Counter<'_> {
    /// Takes the next ranges from `rest`, and counts them.
    pub(super) async fn begin_batch<'r>(&mut self, rest: &mut &'r [RangeId]) -> Option<&'r [RangeId]> {
        let batch = rest.split_off(..self.batch_size().min(rest.len())).filter(|batch| !batch.is_empty())?;
        self.count_afresh(batch).await;
        Some(batch)
    }

    pub(super) async fn count_afresh(&mut self, ranges: &[RangeId]) {
        self.batches.ahead.clear();
        self.count_ahead(ranges).await;
    }

    /// If this fails and harms no node, each range is counted alone, which shows the one at fault.
    pub(super) async fn count_ahead(&mut self, ranges: &[RangeId]) {
        if ranges.len() < 2 || self.batches.is_unsupported {
            return;
        }

        let mut replicas = Vec::new();
        let quick = ranges.iter().filter(|range| !self.counted_singly.contains(range));
        for range in Vec::from_iter(quick.filter_map(|id| self.obs.range(*id).cloned())) {
            let nodes = self.choose_nodes(&range).unwrap_or_default();
            replicas.extend(nodes.into_iter().map(|node| (range.range_id, node)));
        }
        let nodes = Vec::from_iter(BTreeSet::from_iter(replicas.iter().map(|(_, node)| *node)));
        if nodes.is_empty() {
            return;
        }

        let rows = match self.fetch_counts(&Query::RowCountsOf(replicas.clone()), &nodes, ranges.len()).await
        {
            Ok(rows) if rows.iter().map(|row| &row.node_id).eq(replicas.iter().map(|(_, node)| node)) => rows,
            Ok(_) | Err(Failure::Unsupported) => {
                self.batches.is_unsupported = true;
                return;
            }
            Err(_) => return,
        };

        let mut by_range: BTreeMap<RangeId, Counts> = BTreeMap::new();
        for ((range, node), row) in replicas.into_iter().zip(rows) {
            by_range.entry(range).or_default().insert(node, row.rows);
        }
        for (range, counts) in by_range {
            self.batches.ahead.entry(range).or_default().push_back(counts);
        }
    }

    fn batch_size(&self) -> usize {
        let Some(time_per_range) = self.batches.time_per_range else { return 1 };
        if self.round_trip < LEAST_ROUND_TRIP || self.batches.is_unsupported {
            return 1;
        }

        let work = self.until.map_or(WORK, |until| until.duration_since(self.now()).min(WORK));
        let ranges = work.as_millis() / time_per_range.as_millis().max(1);
        usize::try_from(ranges).unwrap_or(0).clamp(1, MOST_RANGES)
    }
}
