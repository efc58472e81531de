//! The blocks in which the time-series engine stores and sends rows.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::time::Duration;

use kwdb_scale_core::rows::{BlocksRow, ColumnIds, Query, RangeKind, TableRow};
use kwdb_scale_core::topology::release::Defect;
use kwdb_scale_core::topology::release::Feature;
use kwdb_scale_core::topology::{NodeId, StoreId};

use super::cluster::Cluster;
use super::settings::PACK_COPIES;
use super::state::{Member, OldFiles, Range, Table};
use super::time::{Nanos, nanos};
use super::types::QueryError;

const UNCOMPACTED_COPIES: usize = 4;

impl Cluster {
    /// Lists a `VACUUM TS DATABASES` among the running statements for this long. It changes no data.
    pub fn run_vacuum(&mut self, length: Duration) {
        self.vacuum_until = self.now + nanos(length);
    }

    /// Sets how many times smaller time-series blocks are than the size that their ranges report. The default
    /// is 1. Real sensor rows with a `VARCHAR` have about 30.
    pub fn set_series_compression(&mut self, ratio: NonZeroU64) {
        self.series_compression = ratio.get();
    }

    /// Sets the time for counting the rows of one replica of a time-series table, and the time that a copy of
    /// one of its ranges takes besides that for its bytes. Both are zero by default.
    ///
    /// KWDB visits each device in each partition of the database, so an old table takes seconds to count and
    /// minutes to copy, however few bytes it has (ts_iterator_v2_impl.cpp). Only the in-memory ports spend the
    /// time of a count.
    ///
    /// # Errors
    /// Fails if there is no such table.
    pub fn set_series_costs(
        &mut self,
        database: &str,
        table: &str,
        count: Duration,
        copy: Duration,
    ) -> Result<(), QueryError> {
        let table = self.table_mut(database, table)?;
        table.count_time = nanos(count);
        table.copy_time = nanos(copy);
        Ok(())
    }

    /// Lists a time-series table as sparse. That changes nothing else.
    ///
    /// # Errors
    /// Fails if there is no such table.
    pub fn make_sparse(&mut self, database: &str, table: &str) -> Result<(), QueryError> {
        self.table_mut(database, table)?.is_sparse = true;
        Ok(())
    }

    /// Lists a time-series table as one from which a `NOT NULL` column before a nullable one was dropped. The model
    /// has no values that a copy could falsify.
    ///
    /// # Errors
    /// Fails if there is no such table.
    pub fn drop_column(&mut self, database: &str, table: &str) -> Result<(), QueryError> {
        self.table_mut(database, table)?.has_dropped_column = true;
        Ok(())
    }

    fn table_mut(&mut self, database: &str, table: &str) -> Result<&mut Table, QueryError> {
        self.find_table(database, table)
            .and_then(|table| self.tables.get_mut(table))
            .ok_or(QueryError::NoSuchTable)
    }

    pub(super) fn table_rows(&self) -> Vec<TableRow> {
        let series = self.ranges.iter().filter(|range| range.kind == RangeKind::TimeSeries);
        let tables = BTreeSet::from_iter(series.filter_map(|range| range.table));
        let tables = tables.into_iter().filter_map(|table| self.tables.get(table));
        tables.filter(|table| !table.database.is_empty()).map(table_row).collect()
    }

    /// Adds the room that the copy of a range takes beyond its compressed size. Its fourth such copy makes a store
    /// compact them, and a vacuum does after a day (ts_version.cpp).
    pub(super) fn unpack_copy(&mut self, range_index: usize, receiver: StoreId) {
        let packs_copies = self.setting(PACK_COPIES) == Some("true");
        if packs_copies || !self.config.capabilities().suffers(Defect::UnpacksCopies) {
            return;
        }

        let Some(range) = self.ranges.get(range_index) else { return };
        let files = OldFiles {
            bytes: range.bytes - self.sent_bytes(range),
            freed_at: self.now + nanos(Duration::from_hours(24)),
        };
        let Some(store) = self.store_mut(receiver).filter(|_| files.bytes > 0) else { return };
        if store.unpacked.len() >= UNCOMPACTED_COPIES {
            store.unpacked.clear();
        }
        store.unpacked.push(files);
    }

    /// Returns the time that a query spends on counting rows. It counts one replica after another.
    pub(crate) fn time_to_count(&self, query: &Query) -> Duration {
        let Query::RowCounts(replicas) = query else { return Duration::ZERO };
        let tables =
            replicas.iter().filter_map(|(range, _)| self.tables.get(self.range_by_id(*range)?.table?));
        Duration::from_nanos(tables.map(|table| table.count_time).sum())
    }

    pub(super) fn fixed_copy_time(&self, range: &Range) -> Nanos {
        range.table.and_then(|table| self.tables.get(table)).map_or(0, |table| table.copy_time)
    }

    /// Lets a store keep the files of each time-series range that leaves it from now on, for this long.
    ///
    /// A real node keeps them for between one and 11 days, so its disk stays full after a scale-out. By
    /// default, the simulator frees their space at once.
    pub fn keep_series_files(&mut self, time: Duration) {
        self.series_files_kept_for = nanos(time);
    }

    /// Returns the files that stay on a store if the range leaves it now.
    pub(super) fn files_left_by(&self, range: &Range) -> Option<OldFiles> {
        let are_kept = range.kind == RangeKind::TimeSeries && self.series_files_kept_for > 0;
        let freed_at = self.now.saturating_add(self.series_files_kept_for);
        are_kept.then_some(OldFiles { bytes: range.bytes, freed_at })
    }

    /// `DROP DATABASE … CASCADE` of a time-series database. Its ranges remain, as they do for 25 hours on a
    /// real server, and their copies to nodes that join later fail.
    pub fn drop_series_database(&mut self, database: &str) {
        let newest = self.members.last().map(|member| member.id);
        for table in self.tables.iter_mut().filter(|table| table.database == database) {
            // KWDB reports an empty name for a dropped database.
            table.database.clear();
            // Nodes with a higher id than this never get the table.
            table.dropped_after = newest;
        }
    }

    /// Returns the newest node that has the table of a range, if its database was dropped.
    pub(super) fn dropped_after(&self, range: &Range) -> Option<NodeId> {
        self.tables.get(range.table?)?.dropped_after
    }

    /// Returns `true` if a copy of the range to a store fails after its data has been sent.
    pub(super) fn refuses_copy(&self, store: StoreId, range: &Range) -> bool {
        let Some(store) = self.store(store) else { return false };
        // A node that joined after the database was dropped never gets the table.
        let lacks_table = self.dropped_after(range).is_some_and(|newest| store.node > newest);
        range.kind == RangeKind::TimeSeries && (store.refuses_series || lacks_table)
    }

    /// Returns the bytes that a copy of a range sends.
    pub(super) fn sent_bytes(&self, range: &Range) -> u64 {
        if range.kind == RangeKind::TimeSeries { range.bytes / self.series_compression } else { range.bytes }
    }

    /// Answers `SHOW DISTRIBUTION FROM DATABASE`, as if the nodes had just been vacuumed.
    pub(super) fn blocks_rows(&self, database: &str) -> Result<Vec<BlocksRow>, QueryError> {
        // Older releases do not have this statement.
        if !self.config.capabilities().has(Feature::BlockSizes) {
            return Err(QueryError::Syntax);
        }

        let running = self.members.iter().filter(|member| {
            self.processes.get(member.process as usize).is_some_and(|process| process.is_running())
        });
        Ok(running.map(|member| self.blocks_on(member, database)).collect())
    }

    /// Adds up the compressed and the logical size of a database's time-series replicas on a member.
    fn blocks_on(&self, member: &Member, database: &str) -> BlocksRow {
        let mut row = BlocksRow::new(member.id, 0, 0);
        for range in self.ranges.iter().filter(|range| range.kind == RangeKind::TimeSeries) {
            let table = range.table.and_then(|table| self.tables.get(table));
            let mut holders = range.voters.iter().filter_map(|store| self.store(*store));
            if table.is_some_and(|table| table.database == database)
                && holders.any(|store| store.node == member.id)
            {
                row.bytes += self.sent_bytes(range);
                row.logical_bytes += range.bytes;
            }
        }
        row
    }
}

/// The columns are a timestamp and a `FLOAT8`.
fn table_row(table: &Table) -> TableRow {
    let mut row = TableRow::default();
    row.database.clone_from(&table.database);
    row.name.clone_from(&table.name);
    row.is_sparse = table.is_sparse;
    row.columns = 2;
    row.fixed_bytes = 16;

    if table.has_dropped_column {
        let mut ids = ColumnIds::default();
        ids.all = [1, 3].into();
        ids.nullable = [3].into();
        ids.first_tag = 4;
        row.gaps = Some(ids);
    }
    row
}
