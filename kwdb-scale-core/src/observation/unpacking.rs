//! Estimates the room that a node needs for the time-series copies that it receives.
//!
//! With [`Defect::UnpacksCopies`], each copy becomes one uncompressed file in each partition that it touches. A partition
//! is compacted when it has more than three such files (ts_version.cpp), so some copies of each database stay
//! uncompressed. The sizes come from the blocks, because a range counts its rows at the width of the table from whose
//! range it was split, and loses that count in a move (observed on V3.4.0).

use std::collections::BTreeMap;

use super::Observation;
use crate::fact::Fact;
use crate::policy::PACK_COPIES;
use crate::rows::{BlocksRow, TableRow};
use crate::topology::release::Defect;

/// The copies of one database that are uncompressed just before a compaction.
const UNCOMPACTED_COPIES: f64 = 4.0;
/// One more can arrive during that compaction, and each can have the default of `range_max_bytes`.
const MOST_UNCOMPACTED_BYTES: f64 = (UNCOMPACTED_COPIES + 1.0) * (512 << 20) as f64;
/// A receiver may get this many times its share of the bytes, and one range more, because ranges differ in size.
const UNEVENNESS: f64 = 1.5;

/// An uncompressed row also has the id of its device, and the time of its write.
const BYTES_BESIDE_ROW: f64 = 16.0;
/// The bits that say whether a value is NULL.
const BYTES_PER_COLUMN: f64 = 0.25;
/// The offset and the length of each value of a variable length, and the indexes and the padding of a file.
const OVERHEAD: f64 = 1.1;
const TIMESTAMP_BYTES: u64 = 8;

/// The time-series databases of a cluster whose receivers unpack copies.
#[derive(Debug)]
pub(crate) struct Unpacking {
    databases: Vec<Database>,
    /// `false` if the size of a database is unknown, so that every estimate is too low.
    pub(crate) is_complete: bool,
}

/// The sizes are those of an average replica.
#[derive(Debug)]
struct Database {
    ranges: f64,
    packed: f64,
    /// Its rows at their declared width.
    declared: f64,
    /// Its size on a receiver if its texts are empty and its sparse columns unused.
    least: f64,
    most: f64,
}

/// The bytes of time-series files on one receiver.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Footprint {
    /// The size of its share on the senders.
    pub(crate) packed: u64,
    /// The room that it needs beyond that. This is at most twice what it surely takes.
    pub(crate) growth: u64,
    /// The most that its files may take.
    pub(crate) peak: u64,
}

impl Unpacking {
    /// Returns `None` if copies are as large as their source.
    pub(crate) fn of(
        obs: &Observation,
        tables: &[TableRow],
        blocks: &BTreeMap<String, Vec<BlocksRow>>,
    ) -> Option<Self> {
        if !obs.capabilities().suffers(Defect::UnpacksCopies) || !obs.has_series() {
            return None;
        }

        let mut counts: BTreeMap<&String, (f64, f64)> = BTreeMap::new();
        for range in obs.ranges.known()?.iter().filter(|range| range.is_series()) {
            let Some(database) = &range.database else { continue };
            let (ranges, replicas) = counts.entry(database).or_default();
            *ranges += 1.0;
            *replicas += range.replicas.len() as f64;
        }

        let packs_copies = obs.setting(PACK_COPIES) == Fact::Known(Some("true"));
        let mut unpacking = Self { databases: Vec::new(), is_complete: true };
        for (name, (ranges, replicas)) in counts {
            let tables = tables.iter().filter(|table| table.database == *name);
            let database =
                blocks.get(name).and_then(|blocks| Database::new(tables, blocks, ranges, replicas));
            unpacking.is_complete &= database.is_some();
            unpacking
                .databases
                .extend(database.map(|database| if packs_copies { database.repacked() } else { database }));
        }
        Some(unpacking)
    }

    /// Estimates the files of a node that receives the fraction `share` of all time-series ranges.
    pub(crate) fn on_receiver(&self, share: f64) -> Footprint {
        let (mut packed, mut growth, mut peak) = (0.0, 0.0, 0.0);
        for database in self.databases.iter().filter(|database| database.declared > 0.0 && share > 0.0) {
            let copies = (share * database.ranges).min(database.ranges);
            let most_copies = (copies * UNEVENNESS + 1.0).min(database.ranges);
            let most_unpacked = most_copies.min(MOST_UNCOMPACTED_BYTES / database.declared);

            let least_growth = copies.min(UNCOMPACTED_COPIES) * (database.least - database.packed).max(0.0);
            let most_growth = most_unpacked * (database.most - database.packed).max(0.0);
            packed += copies * database.packed;
            growth += most_growth.min(2.0 * least_growth);

            // KWDB sometimes sends a range twice, and the first copy keeps its file until a compaction.
            let repeated_copy = UNEVENNESS * database.most;
            peak += most_copies * database.packed * OVERHEAD + most_growth + repeated_copy;
        }
        Footprint { packed: packed as u64, growth: growth as u64, peak: peak as u64 }
    }
}

impl Database {
    /// Returns `None` without a table. The blocks do not say to which table they belong, so each bound takes the
    /// table that is worst for it.
    fn new<'a>(
        tables: impl Iterator<Item = &'a TableRow> + Clone,
        blocks: &[BlocksRow],
        ranges: f64,
        replicas: f64,
    ) -> Option<Self> {
        let per_replica =
            |bytes: fn(&BlocksRow) -> u64| blocks.iter().map(|row| bytes(row) as f64).sum::<f64>() / replicas;
        let declared = per_replica(|row| row.logical_bytes);
        Some(Self {
            ranges,
            packed: per_replica(|row| row.bytes),
            declared,
            least: declared * tables.clone().map(least_part_of_declared).reduce(f64::min)?,
            most: declared * tables.map(most_part_of_declared).reduce(f64::max)?,
        })
    }

    /// With [`PACK_COPIES`], a copy has taken about twice the size of its source (observed on V3.4.0).
    fn repacked(self) -> Self {
        Self { least: self.least.min(1.5 * self.packed), most: self.most.min(4.0 * self.packed), ..self }
    }
}

fn declared_bytes(table: &TableRow) -> f64 {
    table.fixed_bytes.saturating_add(table.variable_bytes).max(TIMESTAMP_BYTES) as f64
}

/// A column without any value takes no room.
fn least_part_of_declared(table: &TableRow) -> f64 {
    let used = if table.is_sparse { TIMESTAMP_BYTES } else { table.fixed_bytes };
    (used as f64 + BYTES_BESIDE_ROW) / declared_bytes(table)
}

fn most_part_of_declared(table: &TableRow) -> f64 {
    let row = declared_bytes(table) + BYTES_BESIDE_ROW + BYTES_PER_COLUMN * table.columns as f64;
    OVERHEAD * row / declared_bytes(table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::NodeId;

    const ROWS: u64 = 20_000;

    /// Returns the estimate for a node that receives all five ranges of a table that is compressed to a hundredth.
    fn footprint(table: TableRow) -> Footprint {
        let declared = ROWS * (table.fixed_bytes + table.variable_bytes);
        let blocks = [1, 2, 3].map(|node| BlocksRow::new(NodeId(node), declared / 100, declared));
        let databases = Vec::from_iter(Database::new([table].iter(), &blocks, 5.0, 15.0));
        Unpacking { databases, is_complete: true }.on_receiver(1.0)
    }

    /// The sizes were measured on a receiver of V3.4.0. The texts had 2 and 4 bytes, and each device of the sparse table
    /// had used one column. The last table has peaked at about one range more than its rows take.
    #[test]
    fn peak_is_never_below_a_real_copy_and_a_disk_of_three_times_that_size_is_enough() {
        let table = |columns, fixed_bytes, variable_bytes| TableRow {
            columns,
            fixed_bytes,
            variable_bytes,
            ..TableRow::default()
        };
        for (table, bytes_per_row) in [
            (table(2, 12, 0), 33),
            (table(21, 168, 0), 189),
            (table(21, 48, 0), 74),
            (table(3, 8, 284), 45),
            (TableRow { is_sparse: true, ..table(301, 2408, 0) }, 24),
            (table(101, 808, 0), 1047),
        ] {
            // Each figure includes about 100 kB of padding.
            let real = ROWS * bytes_per_row;
            let Footprint { packed, growth, peak } = footprint(table.clone());
            assert!(peak + 100_000 >= real, "{table:?}: {peak}");
            assert!(packed + growth < 3 * real, "{table:?}: {packed} + {growth}");
        }
    }
}
