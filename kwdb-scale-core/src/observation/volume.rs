//! Converts the sizes that ranges report into the bytes that their copies send.
//!
//! A relational copy sends its logical bytes. A time-series copy sends compressed blocks, while its range
//! counts every row that was written at its declared width, even after the row has expired
//! (replica_proposal.go).

use std::collections::{BTreeMap, BTreeSet};

use crate::policy::SERIES_SPEED;
use crate::rows::{BlocksRow, MoveRow, Query, RangeKind, RangeRow};
use crate::topology::{NodeId, RangeId};

/// Maximum number of ranges in a sample. Each costs the server two requests.
const MAX_SAMPLED_RANGES: usize = 1024;

/// The bytes that copies send.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Volume {
    pub relational: u64,
    pub series: u64,
    /// `true` if the compression of some time-series data is unknown, so that `series` may be far too high.
    pub is_upper_bound: bool,
}

impl Volume {
    pub(crate) fn total(self) -> u64 {
        self.relational.saturating_add(self.series)
    }

    /// Returns the fraction that is time-series data.
    pub(crate) fn series_share(self) -> f64 {
        self.series as f64 / self.total().max(1) as f64
    }
}

/// Returns the bytes a second at which a mix of data is copied. KWDB's `rate` limits only the relational
/// part.
pub(crate) fn mixed_speed(rate: u64, series_share: f64) -> f64 {
    let relational_secs_per_byte = (1.0 - series_share) / rate.max(1) as f64;
    let series_secs_per_byte = series_share / SERIES_SPEED as f64;
    1.0 / (relational_secs_per_byte + series_secs_per_byte)
}

/// The logical bytes of some replicas.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Logical {
    relational: f64,
    /// Time-series data by database. A dropped database has no name.
    series: BTreeMap<Option<String>, f64>,
}

impl Logical {
    /// Sums the sizes of ranges, each multiplied by its `weight`. Time-series ranges are summed by database.
    /// Returns `None` if a size is unknown.
    pub(crate) fn sum(rows: &[MoveRow], weight: impl Fn(&RangeRow) -> f64) -> Option<Self> {
        let mut sum = Self::default();
        for row in rows {
            let bytes = row.bytes? as f64 * weight(&row.range);
            if row.range.kind != RangeKind::TimeSeries {
                sum.relational += bytes;
            } else if bytes > 0.0 {
                *sum.series.entry(row.range.database.clone()).or_default() += bytes;
            }
        }
        Some(sum)
    }

    /// Scales sizes that were measured on some ranges so that they add up to `total` bytes. With a `total` of
    /// 40, 1 relational and 3 time-series bytes become 10 and 30. If no data was measured, all of `total`
    /// counts as relational.
    pub(crate) fn scale_to(&mut self, total: f64) {
        let sampled = self.relational + self.series.values().sum::<f64>();
        for bytes in self.series.values_mut() {
            *bytes *= total / sampled;
        }
        self.relational = total - self.series.values().sum::<f64>();
    }

    pub(crate) fn databases(&self) -> impl Iterator<Item = &String> {
        self.series.keys().flatten()
    }

    /// Returns the share of a time-series database's uncompressed size that is sent when its replicas on
    /// `nodes` move, such as 0.1 for data that is compressed to a tenth. `blocks` has the sizes of its
    /// compressed data on each node. Returns `None` while all its rows are in memory, or if `self` has no
    /// data of that database.
    pub(crate) fn sent_fraction(
        &self,
        database: &str,
        blocks: &[BlocksRow],
        nodes: &[NodeId],
    ) -> Option<f64> {
        let stored: f64 = blocks.iter().map(|row| row.bytes as f64).sum();
        let logical: f64 = blocks.iter().map(|row| row.logical_bytes as f64).sum();
        if stored <= 0.0 || logical <= 0.0 {
            return None;
        }

        // There are two estimates, and each can only be too high, so the lower one wins. The compression
        // ratio ignores that ranges still count expired rows. The size of the blocks on `nodes` includes
        // ranges that have left them.
        let by_compression = stored / logical;
        let logical_on_nodes = self.series.get(&Some(database.to_owned()))?;
        match stored_bytes_on(nodes, blocks) {
            Some(stored_on_nodes) => Some(by_compression.min(stored_on_nodes / logical_on_nodes)),
            None => Some(by_compression),
        }
    }

    /// Estimates the bytes that cross the network when these replicas move. Time-series data is sent
    /// compressed: if `sent_fraction` returns 0.1 for a database, 100 MB of it count as 10 MB.
    ///
    /// A database whose fraction is unknown counts as uncompressed, so the result is then an upper bound.
    pub(crate) fn volume(&self, sent_fraction: impl Fn(&str) -> Option<f64>) -> Volume {
        let mut volume = Volume { relational: self.relational as u64, ..Volume::default() };
        for (database, bytes) in &self.series {
            let fraction = database.as_deref().and_then(&sent_fraction);
            volume.is_upper_bound |= fraction.is_none();
            volume.series = volume.series.saturating_add((bytes * fraction.unwrap_or(1.0)).round() as u64);
        }
        volume
    }
}

/// Returns the size of the blocks on `nodes`, or `None` if one of the nodes reports no blocks.
fn stored_bytes_on(nodes: &[NodeId], blocks: &[BlocksRow]) -> Option<f64> {
    let rows = nodes.iter().map(|node| blocks.iter().find(|row| row.node_id == *node && row.bytes > 0));
    rows.map(|row| Some(row?.bytes as f64)).sum()
}

/// Returns a query for the sizes and leases of the ranges of one kind, or of a fair sample if they are many.
pub(crate) fn sample_query(ranges: &[RangeRow], kind: RangeKind) -> Query {
    let of_kind = ranges.iter().filter(|range| range.kind == kind);
    let order: BTreeSet<(u64, RangeId)> =
        of_kind.map(|range| (shuffled(range.range_id), range.range_id)).collect();
    let sample = order.into_iter().take(MAX_SAMPLED_RANGES).map(|(_, range)| range).collect();
    Query::Moves { stores: Vec::new(), ranges: sample, limit: MAX_SAMPLED_RANGES as u32 }
}

/// Returns a pseudo-random sort key, which spreads the ranges of each table evenly among all others
/// (Fibonacci hashing).
pub(crate) fn shuffled(range: RangeId) -> u64 {
    range.0.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::Rows;
    use crate::statement::parse;
    use crate::topology::Address;

    /// Answers of KWDB V3.2.1 for sensor rows with a `VARCHAR`, and for a row that had just been written.
    const RECORDED_BLOCKS: &str = include_str!("../statement/recorded/blocks.tsv");
    const IN_MEMORY: &str = include_str!("../statement/recorded/blocks-in-memory.tsv");
    /// The reported size of the ranges on node 2 at the time of `RECORDED_BLOCKS`.
    const LOGICAL_BYTES: f64 = 32_262_000.0;
    /// The size of the blocks on node 2 in `RECORDED_BLOCKS`.
    const BLOCK_BYTES: u64 = 1_099_049;

    /// Returns what copies would send of `logical` uncompressed time-series bytes on a node. `recording` is
    /// KWDB's answer about the compressed blocks of each node.
    fn volume_on(node: u32, logical: f64, recording: &str) -> Volume {
        let mut lines = recording.lines().map(|line| line.split('\t'));
        let columns: Vec<&str> = lines.next().unwrap().collect();
        let rows: Vec<_> = lines.map(|cells| cells.map(|cell| Some(cell.to_owned())).collect()).collect();
        let answer = parse(&Query::Blocks("d".into()), &Address::new("a:1"), &columns, &rows).unwrap();
        let Rows::Blocks(blocks) = answer.rows else { panic!("{answer:?}") };

        let logical = Logical { relational: 0.0, series: [(Some("d".into()), logical)].into() };
        logical.volume(|database| logical.sent_fraction(database, &blocks, &[NodeId(node)]))
    }

    /// The node of `RECORDED_BLOCKS` to which `LOGICAL_BYTES` and `BLOCK_BYTES` belong.
    const RECORDED_NODE: u32 = 2;

    #[track_caller]
    fn assert_sends_about(volume: Volume, bytes: u64) {
        let one_percent = bytes / 100;
        assert!(volume.series.abs_diff(bytes) < one_percent, "{volume:?}");
        assert!(!volume.is_upper_bound, "{volume:?}");
    }

    /// The ranges of the recorded node report `LOGICAL_BYTES` of rows, which it stores in `BLOCK_BYTES`.
    #[test]
    fn time_series_estimate_is_the_size_of_the_compressed_blocks() {
        let estimate = volume_on(RECORDED_NODE, LOGICAL_BYTES, RECORDED_BLOCKS);

        assert_sends_about(estimate, BLOCK_BYTES);
    }

    /// Half of the node's ranges have moved away, but all `BLOCK_BYTES` are still on its disk.
    #[test]
    fn estimate_omits_the_blocks_of_ranges_that_have_left() {
        let size_of_ranges = LOGICAL_BYTES / 2.0;

        let estimate = volume_on(RECORDED_NODE, size_of_ranges, RECORDED_BLOCKS);

        assert_sends_about(estimate, BLOCK_BYTES / 2);
    }

    /// Nine rows in ten have expired. The ranges still count them, but only `BLOCK_BYTES` are on disk.
    #[test]
    fn estimate_omits_expired_rows() {
        let size_of_ranges = LOGICAL_BYTES * 10.0;

        let estimate = volume_on(RECORDED_NODE, size_of_ranges, RECORDED_BLOCKS);

        assert_sends_about(estimate, BLOCK_BYTES);
    }

    /// The recorded nodes compress `LOGICAL_BYTES` to about `BLOCK_BYTES`.
    #[test]
    fn estimate_for_a_node_that_did_not_answer_uses_the_compression_of_the_others() {
        let unrecorded_node = 5;

        let estimate = volume_on(unrecorded_node, LOGICAL_BYTES, RECORDED_BLOCKS);

        assert_sends_about(estimate, BLOCK_BYTES);
    }

    #[test]
    fn uncompressed_size_is_the_upper_bound_while_all_rows_are_in_memory() {
        // `IN_MEMORY` is KWDB's answer about a database with no compressed rows on disk yet. The compression
        // is thus unknown, and a move is estimated to send at most the uncompressed size.
        let node = 2;
        let uncompressed_bytes = 500.0;

        assert_eq!(
            volume_on(node, uncompressed_bytes, IN_MEMORY),
            Volume { relational: 0, series: 500, is_upper_bound: true }
        );
    }
}
