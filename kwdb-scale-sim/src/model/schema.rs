//! Ranges and tables: those that exist after `init`, and those created later.

use std::collections::{BTreeMap, BTreeSet};

use kwdb_scale_core::rows::{JobRow, RangeKind};
use kwdb_scale_core::topology::{NodeId, StartMode, StoreId};

use super::cluster::{Cluster, Event};
use super::state::{Activity, ROUTINE_PRIORITY, Range, Table};
use super::time::MILLISECOND;
use super::types::{SqlRefusal, TableSpec};

/// Zone name for the ranges of the database `system` that belong to no named table.
pub(crate) const SYSTEM_DATABASE: &str = "database system";

/// Tables of the database `system` that have their own ranges right after `init`. Entries without a name are
/// other key spans of that database (observed on V3.2.1).
const SYSTEM_TABLES: [(u64, &str); 34] = [
    (11, "lease"),
    (12, "audits"),
    (13, "rangelog"),
    (14, "ui"),
    (15, "jobs"),
    (16, ""),
    (17, ""),
    (18, ""),
    (19, "web_sessions"),
    (20, "table_statistics"),
    (21, "locations"),
    (22, ""),
    (23, "role_members"),
    (24, "comments"),
    (25, "replication_constraint_stats"),
    (26, "replication_critical_localities"),
    (27, "replication_stats"),
    (28, "reports_meta"),
    (29, ""),
    (30, "namespace2"),
    (31, "protected_ts_meta"),
    (32, "protected_ts_records"),
    (33, "role_options"),
    (34, "statement_bundle_chunks"),
    (35, "statement_diagnostics_requests"),
    (36, "statement_diagnostics"),
    (42, "kwdb_replication_info"),
    (46, "bo_black_list"),
    (47, "kwdb_ts_table"),
    (56, "eventlog"),
    (57, "scheduled_jobs"),
    (58, "user_defined_routine"),
    (60, "kwdb_cdc_watermark"),
    (61, "kwdb_streams"),
];

/// What a new range holds. The fields are those of [`Range`].
struct NewRange {
    start_key: String,
    table: Option<usize>,
    partition: Option<String>,
    zone: &'static str,
    kind: RangeKind,
    bytes: u64,
}

impl NewRange {
    fn system(start_key: String, zone: &'static str, bytes: u64) -> Self {
        Self { start_key, table: None, partition: None, zone, kind: RangeKind::Relational, bytes }
    }
}

#[derive(Default)]
struct Placement {
    voters: Vec<StoreId>,
    leaseholder: Option<StoreId>,
}

impl Placement {
    fn only_on(store: StoreId) -> Self {
        Self { voters: vec![store], leaseholder: Some(store) }
    }

    fn same_as(range: &Range) -> Self {
        Self { voters: range.voters.clone(), leaseholder: range.leaseholder }
    }
}

impl Cluster {
    /// `CREATE TABLE`, already split. As after a real split, the new ranges are on the same stores as their
    /// neighbour. In a single-replica cluster, a time-series table is spread over the live nodes instead.
    /// Returns the table's id.
    ///
    /// # Errors
    /// Fails if the cluster is not initialised or has no quorum, or if the table exists.
    pub fn create_table(&mut self, spec: TableSpec) -> Result<u64, SqlRefusal> {
        if !self.system_available() {
            return Err(SqlRefusal { code: "57014", message: "no quorum".to_owned() });
        }
        if self.find_table(&spec.database, &spec.table).is_some() {
            let message = format!("relation \"{}\" already exists", spec.table);
            return Err(SqlRefusal { code: "42P07", message });
        }

        self.create_database(&spec.database);
        let id = self.next_table;
        self.next_table += 1;
        self.tables.push(Table {
            id,
            database: spec.database.clone(),
            name: spec.table.clone(),
            partitions: spec.partitions.clone(),
            hash_points: spec.hash_points,
            dropped_after: None,
            count_time: 0,
            copy_time: 0,
            is_sparse: false,
            has_dropped_column: false,
        });

        // The table's ranges are split off the last one.
        self.log_change(self.ranges.len().saturating_sub(1));
        self.add_table_ranges(self.tables.len() - 1, id, &spec);
        self.refresh_policies();
        Ok(id)
    }

    fn add_table_ranges(&mut self, table: usize, table_id: u64, spec: &TableSpec) {
        // New ranges stay on the stores of their neighbour, as after a split. Only a single-replica cluster
        // spreads those of a time-series table over its nodes.
        let is_spread = self.is_single_replica() && spec.kind == RangeKind::TimeSeries;

        // A table without partitions counts as one partition without a name.
        for partition_index in 0..spec.partitions.len().max(1) {
            let partition = spec.partitions.get(partition_index).cloned();
            for position in 0..spec.ranges.max(1) {
                let range = NewRange {
                    start_key: table_range_key(table_id, partition.as_deref(), position),
                    table: Some(table),
                    partition: partition.clone(),
                    zone: "default",
                    kind: spec.kind,
                    bytes: spec.bytes_per_range,
                };

                let placement = if is_spread
                    && let Some(store) = self.round_robin_store(partition_index + position as usize)
                {
                    Placement::only_on(store)
                } else {
                    self.placement_of_last_range()
                };
                self.add_range(range, placement);
            }
        }
    }

    /// `CREATE DATABASE`; nothing happens when it exists. A single-replica cluster gives it one replica.
    pub fn create_database(&mut self, name: &str) {
        if self.databases.iter().any(|database| database == name) {
            return;
        }
        self.databases.push(name.to_owned());
        if self.is_single_replica() {
            self.set_single_replica_zone(name);
        }
    }

    fn set_single_replica_zone(&mut self, database: &str) {
        let target = super::types::ZoneTarget::Database(database.to_owned());
        self.zones.entry(target).or_default().num_replicas = Some(1);
    }

    /// `ALTER TABLE … SPLIT AT`, adding `more` ranges. Returns `false` if the table does not exist.
    pub fn split(&mut self, database: &str, table: &str, more: u32) -> bool {
        let Some(table) = self.find_table(database, table) else { return false };
        let Some(id) = self.tables.get(table).map(|table| table.id) else { return false };
        let Some(parent) = self.ranges.iter().rfind(|range| range.table == Some(table)).cloned() else {
            return false;
        };
        let existing = self.ranges.iter().filter(|range| range.table == Some(table)).count() as u32;

        for position in existing..existing + more {
            let range = NewRange {
                start_key: table_range_key(id, None, position),
                table: Some(table),
                partition: parent.partition.clone(),
                zone: parent.zone,
                kind: parent.kind,
                bytes: parent.bytes,
            };
            self.add_range(range, Placement::same_as(&parent));
            // Range ids count from 1, and indices from 0.
            self.log_change(parent.id as usize - 1);
        }

        self.refresh_policies();
        true
    }

    /// Adds a job, as it shows in `kwdb_internal.jobs`; returns its id.
    pub fn add_job(&mut self, job_type: &str, status: &str, description: &str) -> u64 {
        // Any unique number will do.
        let job_id = 600_000_000_000_000_000 + self.now / MILLISECOND + self.jobs.len() as u64;
        self.jobs.push(JobRow {
            job_id,
            job_type: job_type.to_owned(),
            status: status.to_owned(),
            description: Some(description.to_owned()),
            made_by: None,
            coordinator: self.members.first().map(|member| member.id),
        });
        job_id
    }

    /// Makes a node the coordinator of a job. At first, that is the oldest member.
    pub fn run_job_on(&mut self, job_id: u64, node: NodeId) {
        for job in self.jobs.iter_mut().filter(|job| job.job_id == job_id) {
            job.coordinator = Some(node);
        }
    }

    /// Sets a job's status. Queries omit jobs that have succeeded, failed or been cancelled.
    pub fn set_job_status(&mut self, job_id: u64, status: &str) {
        for job in self.jobs.iter_mut().filter(|job| job.job_id == job_id) {
            job.status = status.to_owned();
        }
    }

    /// Interrupts the statement of an `EXPORT` job. As in KWDB, the job keeps its status.
    pub fn interrupt_export(&mut self, job_id: u64) {
        self.interrupted_exports.push(job_id);
    }

    /// Returns the number of ranges.
    pub fn range_count(&self) -> usize {
        self.ranges.len()
    }

    pub(crate) fn find_table(&self, database: &str, name: &str) -> Option<usize> {
        self.tables.iter().position(|table| table.database == database && table.name == name)
    }

    /// Creates the ranges of a new cluster, all on its first store.
    pub(crate) fn create_system_ranges(&mut self, store: StoreId) {
        // The start key, the zone and the bytes of each range that precedes the system tables.
        let spans = [
            ("/Min", "meta", 66_360),
            ("/System/NodeLiveness", "liveness", 20_355),
            ("/System/NodeLivenessMax", "system", 126_608),
            ("/System/tsd", "timeseries", 800_000),
            ("/System/\"tse\"", "system", 1_000),
            ("/Table/SystemConfigSpan/Start", SYSTEM_DATABASE, 9_000),
        ];
        for (key, zone, bytes) in spans {
            self.add_range(NewRange::system(key.to_owned(), zone, bytes), Placement::only_on(store));
        }
        for (id, name) in SYSTEM_TABLES {
            self.add_system_table(id, name, store);
        }

        if self.mode == Some(StartMode::SingleNode) {
            // A single-node cluster sets every replication factor to one at its first start.
            for zone in self.zones.values_mut() {
                if let Some(replicas) = &mut zone.num_replicas {
                    *replicas = 1;
                }
            }
        } else if self.is_single_replica() {
            for database in ["defaultdb", "postgres"] {
                self.set_single_replica_zone(database);
            }
        }
        self.refresh_policies();
    }

    /// Adds the range of an entry of `SYSTEM_TABLES`, and its table if it has a name.
    fn add_system_table(&mut self, id: u64, name: &str, store: StoreId) {
        // KWDB prints the two bounds of the namespace table by name.
        let start_key = match id {
            30 => "/NamespaceTable/30".to_owned(),
            31 => "/NamespaceTable/Max".to_owned(),
            _ => format!("/Table/{id}"),
        };
        let bytes = 2_000;
        let mut range = NewRange::system(start_key, SYSTEM_DATABASE, bytes);

        if !name.is_empty() {
            range.table = Some(self.tables.len());
            self.tables.push(Table {
                id,
                database: "system".to_owned(),
                name: name.to_owned(),
                partitions: Vec::new(),
                hash_points: false,
                dropped_after: None,
                count_time: 0,
                copy_time: 0,
                is_sparse: false,
                has_dropped_column: false,
            });
        }
        self.add_range(range, Placement::only_on(store));
    }

    /// Splits a fresh cluster's 40 ranges into 57, by adding one for each unused id between the system
    /// tables.
    pub(crate) fn split_system_ranges(&mut self) {
        for id in (37..=59).filter(|id| SYSTEM_TABLES.iter().all(|(table, _)| table != id)) {
            let range = NewRange::system(format!("/Table/{id}"), "default", 500);
            self.add_range(range, self.placement_of_last_range());
        }
        self.refresh_policies();
    }

    fn placement_of_last_range(&self) -> Placement {
        self.ranges.last().map(Placement::same_as).unwrap_or_default()
    }

    /// Adds a range with the next id. The caller must then call `refresh_policies`, which sets its policy.
    fn add_range(&mut self, range: NewRange, placement: Placement) {
        let NewRange { start_key, table, partition, zone, kind, bytes } = range;
        let Placement { voters, leaseholder } = placement;
        let index = self.ranges.len();

        for id in &voters {
            if let Some(store) = self.store_mut(*id) {
                store.replicas.insert(index);
                store.bytes += bytes;
            }
            self.schedule_gossip(*id);
        }

        self.ranges.push(Range {
            id: index as u64 + 1,
            kind,
            start_key,
            table,
            partition,
            zone,
            voters,
            learners: Vec::new(),
            lacking_rows: BTreeSet::new(),
            waiting_rows: BTreeMap::new(),
            leaseholder: None,
            late_leader: None,
            lease_lapsed: false,
            activity: Activity::Busy,
            bytes,
            change: None,
            policy: 0,
            gauge: None,
        });
        self.set_lease(index, leaseholder);
        self.log_change(index);

        // A split puts the new range into the queue at once.
        if let Some(holder) = leaseholder {
            self.enqueue(index, holder, ROUTINE_PRIORITY);
        }
    }

    /// Returns the first store of the live node whose turn it is.
    fn round_robin_store(&self, turn: usize) -> Option<StoreId> {
        let nodes = self.members.iter().map(|member| member.id);
        let live: Vec<NodeId> = nodes.filter(|node| self.node_live(*node)).collect();

        let node = live.get(turn % live.len().max(1))?;
        self.member(*node)?.stores.first().copied()
    }

    /// Puts a range into the replicate queue of a store, and wakes that queue unless it waits for a copy.
    pub(crate) fn enqueue(&mut self, range: usize, id: StoreId, priority: u32) {
        if !self.store_up(id) || self.is_single_replica() {
            return;
        }
        let Some(process) = self.process_number(id) else { return };
        let Some(store) = self.store_mut(id) else { return };

        store.queue.insert(range, priority);
        if store.awaited_change.is_none() {
            self.events.push(self.now + MILLISECOND, Event::RunQueue { process, store: id });
        }
    }

    /// Returns the number of the process that last ran on a store.
    pub(crate) fn process_number(&self, store: StoreId) -> Option<usize> {
        Some(self.owner_of(store)?.process as usize)
    }
}

/// Returns the start key of the range at `position` in a table, or in one of its partitions.
fn table_range_key(table_id: u64, partition: Option<&str>, position: u32) -> String {
    // Each range spans 1000 rows. The `/1` in a key is the id of the primary index.
    let first_row = position * 1000;
    match (partition, position) {
        (None, 0) => format!("/Table/{table_id}"),
        (None, _) => format!("/Table/{table_id}/1/{first_row}"),
        (Some(partition), 0) => format!("/Table/{table_id}/1/\"{partition}\""),
        (Some(partition), _) => format!("/Table/{table_id}/1/\"{partition}\"/{first_row}"),
    }
}
