//! The blocks in which the time-series engine stores and sends rows.

use std::num::NonZeroU64;
use std::time::Duration;

use kwdb_scale_core::rows::{BlocksRow, Query, RangeKind};
use kwdb_scale_core::topology::release::Feature;
use kwdb_scale_core::topology::{NodeId, StoreId};

use super::cluster::Cluster;
use super::state::{Member, OldFiles, Range};
use super::time::{Nanos, nanos};
use super::types::QueryError;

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
        let table = self.find_table(database, table).and_then(|table| self.tables.get_mut(table));
        let table = table.ok_or(QueryError::NoSuchTable)?;
        table.count_time = nanos(count);
        table.copy_time = nanos(copy);
        Ok(())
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
