//! The number of rows in each replica of a time-series range.
//!
//! KWDB does not sync its time-series files, so a replica can lack rows after a power cut. Raft does not
//! notice.

use std::collections::BTreeSet;

use kwdb_scale_core::rows::{ColumnRow, RangeKind, RowCountRow};
use kwdb_scale_core::topology::release::Feature;
use kwdb_scale_core::topology::{NodeId, RangeId, StoreId};

use super::cluster::Cluster;
use super::state::Range;
use super::types::QueryError;

/// The rows of a whole replica.
pub(super) const ALL_ROWS: u64 = 1000;
/// The rows of a replica that has yet to catch up after a restart.
const ROWS_WHILE_BEHIND: u64 = 880;

impl Cluster {
    /// Empties each time-series replica of a node, as a power cut can. The node keeps its replicas and its
    /// leases, but begins a new liveness epoch. It no longer reads [torn files](Self::tear_files).
    pub fn lose_rows(&mut self, node: NodeId) {
        self.begin_epoch(node);
        for store in self.stores.iter_mut().filter(|store| store.node == node) {
            store.has_torn_files = false;
        }

        let stores = self.member(node).map(|member| member.stores.clone()).unwrap_or_default();
        for range in self.ranges.iter_mut().filter(|range| range.kind == RangeKind::TimeSeries) {
            range.lacking_rows.extend(range.voters.iter().filter(|store| stores.contains(store)));
            range.waiting_rows.retain(|store, _| !stores.contains(store));
        }
    }

    /// Empties a node's replica of one time-series range. Returns `false` if it has no such replica.
    pub fn lose_rows_of_range(&mut self, node: NodeId, range: RangeId) -> bool {
        let stores = self.member(node).map(|member| member.stores.clone()).unwrap_or_default();
        let mut series = self.ranges.iter_mut().filter(|range| range.kind == RangeKind::TimeSeries);
        let Some(range) = series.find(|other| other.id == range.0) else { return false };
        let Some(store) = range.voters.iter().find(|store| stores.contains(store)) else { return false };

        range.lacking_rows.insert(*store);
        range.waiting_rows.remove(store);
        self.begin_epoch(node);
        true
    }

    /// No node loses its power and keeps its liveness.
    fn begin_epoch(&mut self, node: NodeId) {
        if let Some(member) = self.member_mut(node) {
            member.liveness.epoch += 1;
            member.previous_liveness.epoch += 1;
        }
    }

    /// Damages the time-series files of a node, as a power cut can. It keeps running, but each count of its rows crashes it,
    /// and so does each copy of a time-series range that it sends.
    pub fn tear_files(&mut self, node: NodeId) {
        self.begin_epoch(node);
        for store in self.stores.iter_mut().filter(|store| store.node == node) {
            store.has_torn_files = true;
        }
    }

    /// Kills the first of `nodes` that has damaged files.
    ///
    /// A statement counts on one node after another, and ends at the first error.
    pub(super) fn crash_first_damaged_node(&mut self, nodes: &[NodeId]) {
        let is_torn =
            |node: &&NodeId| self.stores.iter().any(|store| store.node == **node && store.has_torn_files);
        if let Some(member) = nodes.iter().find(is_torn).and_then(|node| self.member(*node)) {
            self.kill_node(&member.address.clone());
        }
    }

    /// Kills the leaseholder of a time-series range if it has damaged files, because it counts the rows of
    /// each copy that it sends (ts_engine.cpp).
    pub(super) fn crash_damaged_sender(&mut self, range: usize) {
        let range = self.ranges.get(range).filter(|range| range.kind == RangeKind::TimeSeries);
        if let Some(sender) = range.and_then(|range| self.node_of(range.leaseholder?)) {
            self.crash_first_damaged_node(&[sender]);
        }
    }

    /// Returns each voter that has [lost its rows](Self::lose_rows), has [arrived
    /// short](Self::shorten_next_copies), or is a copy of such a voter.
    pub fn short_replicas(&self) -> Vec<(RangeId, NodeId)> {
        let mut replicas = Vec::new();
        for range in &self.ranges {
            for store in range.voters.iter().filter(|store| range.lacking_rows.contains(store)) {
                replicas.extend(self.node_of(*store).map(|node| (RangeId(range.id), node)));
            }
        }
        replicas
    }

    /// Returns the ranges in which every voter is [short](Self::short_replicas), so that no rewrite can bring
    /// their rows back. A complete replica counts even if its node is down.
    pub fn ranges_without_complete_replica(&self) -> Vec<RangeId> {
        let is_lost = |range: &&Range| range.voters.iter().all(|store| range.lacking_rows.contains(store));
        self.ranges.iter().filter(is_lost).map(|range| RangeId(range.id)).collect()
    }

    /// Gives every time-series table the same columns, of which the last was added after the tag.
    pub(super) fn column_rows(&self, database: &str) -> Vec<ColumnRow> {
        let series = self.ranges.iter().filter(|range| range.kind == RangeKind::TimeSeries);
        let ranges = series.map(|range| self.range_row(range));
        let in_database = ranges.filter(|range| range.database.as_deref() == Some(database));

        let mut rows = Vec::new();
        for table in BTreeSet::from_iter(in_database.filter_map(|range| range.table_id)) {
            for (name, sql_type) in [("ts", "TIMESTAMPTZ(3)"), ("device", "INT4"), ("reading", "FLOAT8")] {
                let mut row = ColumnRow::new(table, name, sql_type);
                row.is_tag = name == "device";
                row.is_primary_tag = row.is_tag;
                row.partition_days = Some(10);
                rows.push(row);
            }
        }
        rows
    }

    /// Range ids count from 1, and indices from 0.
    pub(super) fn range_by_id(&self, id: RangeId) -> Option<&Range> {
        self.ranges.get(usize::try_from(id.0).ok()?.checked_sub(1)?)
    }

    /// Answers `get_range_count` for each node.
    pub(super) fn row_counts(&self, id: RangeId, nodes: &[NodeId]) -> Result<Vec<RowCountRow>, QueryError> {
        if !self.config.capabilities().has(Feature::RowCounts) {
            return Err(QueryError::NoSuchFunction);
        }

        let range = self.range_by_id(id).filter(|range| range.kind == RangeKind::TimeSeries);
        let range = range.ok_or(QueryError::NoReplica)?;
        nodes.iter().map(|node| Ok(RowCountRow::new(*node, self.count_rows(range, *node)?))).collect()
    }

    /// Returns the number of rows in a node's replica. Fails if it has none, or if the node does not answer.
    fn count_rows(&self, range: &Range, node: NodeId) -> Result<u64, QueryError> {
        let mut replicas = range.replicas();
        let store = replicas.find(|store| self.node_of(*store) == Some(node)).ok_or(QueryError::NoReplica)?;

        let process = self.member(node).and_then(|member| self.processes.get(member.process as usize));
        let process = process.filter(|process| process.is_running()).ok_or(QueryError::NoReplica)?;
        if process.hangs() || process.is_cut_off() {
            return Err(QueryError::Hang);
        }

        if range.lacking_rows.contains(&store) || range.learners.contains(&store) {
            return Ok(0);
        }
        Ok(if self.lags(range, store) { ROWS_WHILE_BEHIND } else { ALL_ROWS })
    }
}

impl Range {
    /// Makes a new replica on `store` lack its rows if the leaseholder does, which sends the copy
    /// (replica_command.go).
    pub(super) fn copy_rows_to(&mut self, store: StoreId) {
        if self.leaseholder.is_some_and(|holder| self.lacking_rows.contains(&holder)) {
            self.lacking_rows.insert(store);
        }
    }
}
