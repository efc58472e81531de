//! The fixed set of queries that a [`FactSource`](crate::ports::FactSource) answers, and the typed rows of
//! the answers.
//!
//! Rows are the interface between KWDB and this library. SQL, the simulated cluster and recorded output all
//! produce them, and only this crate turns them into an [`Observation`](crate::observation::Observation). A
//! column that is SQL NULL, or that a release does not have, is `None`, which means unknown and never zero.

mod tables;

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

pub use self::tables::{ColumnIds, TableRow};
use crate::fact::Fact;
use crate::host_facts::text;
use crate::start_command::SharedFlags;
use crate::topology::{Address, ClusterId, Locality, NodeId, RangeId, StartMode, StoreId};

/// A query about the cluster.
#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Query {
    /// The cluster id, the gateway's node id and build, and whether the user has the admin role. Reads
    /// `kwdb_internal.node_build_info`, which needs no privileges, and `kwdb_internal.is_admin()`.
    Cluster,
    /// `kwdb_internal.gossip_liveness`: one row for every node that ever joined.
    Liveness,
    /// `kwdb_internal.gossip_nodes`: addresses, localities, builds and start modes of nodes known by gossip.
    Nodes,
    /// `kwdb_internal.kv_store_status` with the health metrics, joined with the update time and the node's
    /// address from `kv_node_status`.
    Stores,
    /// Every range of `kwdb_internal.ranges_no_leases` (a scan of the meta ranges).
    Ranges,
    /// The number of replicas on each of these stores, including learners. The server counts them in a scan
    /// of the meta ranges. A store without replicas gets a row with zero, so that a missing row is not
    /// mistaken for an empty store.
    ReplicaCounts(Vec<StoreId>),
    /// Up to `limit` ranges with a replica on one of `stores`: those with a learner first, then those with
    /// the lowest ids.
    RangesOn {
        /// The stores whose ranges are listed.
        stores: Vec<StoreId>,
        /// Maximum number of rows.
        limit: u32,
    },
    /// The lease holders of these ranges. A range has no row if it has a learner (a copy in progress), holds
    /// time-series data, or no longer exists. `kwdb_internal.lease_holder(start_key)` sends one request for each
    /// selected range, whereas the view `ranges` sends one for every range.
    LeasesOf(Vec<RangeId>),
    /// Every zone configuration in `kwdb_internal.zones` with its target, and the ids in `system.zones` that
    /// the view omits. See [`ZoneRow::is_dropped`].
    Zones,
    /// Jobs that have not succeeded, failed or been cancelled.
    Jobs,
    /// The named cluster settings. A name that the server does not know yields no row.
    Settings(Vec<String>),
    /// The [`SharedFlags`] of every node that ever joined, from `kwdb_internal.kv_node_status.args`.
    StartFlags,
    /// Every stream, from `kwdb_internal.kwdb_streams`. Releases before V3.0.0 lack that table.
    Streams,
    /// Every pipe, from `system.kwdb_pipes`. Releases before V3.3.0 lack that table. A pipe's other options are never
    /// read, because the address of its sink can have a password.
    Pipes,
    /// Up to `limit` ranges with their sizes and lease holders, which costs the server two requests for each.
    /// Selects first all ranges with a learner, then `ranges`, then those with a replica on one of `stores`.
    /// The ranges of a dropped time-series database come last, unless they have a learner.
    Moves {
        /// The stores whose ranges are listed.
        stores: Vec<StoreId>,
        /// Further ranges to list.
        ranges: Vec<RangeId>,
        /// Maximum number of rows.
        limit: u32,
    },
    /// The uncompressed size of the data in every store, from `kwdb_internal.kv_store_status`.
    Sizes,
    /// The copies whose learner a replicate queue has removed as abandoned in the last minute, from the
    /// newest 2,000 rows of `system.rangelog`.
    Abandoned,
    /// For each node that runs a statement or did not answer, a summary of `kwdb_internal.cluster_queries`.
    /// The gateway calls every node, so this is asked only while [`Jobs`](Self::Jobs) lists an export, and to
    /// answer whether nodes may be stopped.
    Statements,
    /// The rows of `system.settings` with these names. A setting has a row only if it was set and not reset.
    /// The values are exact, and in KWDB's internal form.
    StoredSettings(Vec<String>),
    /// The compressed size of this time-series database on each node, from `SHOW DISTRIBUTION FROM DATABASE`
    /// (from V3.1.0). The gateway calls every node, and one that does not answer has no row. Any error only
    /// makes sizes less exact.
    Blocks(String),
    /// Touches the ranges that [`Moves`](Self::Moves) would list, and returns their lease holders.
    ///
    /// An idle range whose leader has died elects another only 5 to 10 s after it is touched. A source should
    /// not wait for that, and report no lease holder instead. [`statement::touch`](crate::statement::touch)
    /// shows how.
    Touch {
        /// The stores whose ranges are touched.
        stores: Vec<StoreId>,
        /// Further ranges to touch.
        ranges: Vec<RangeId>,
        /// Maximum number of ranges.
        limit: u32,
    },
    /// The open SQL connections of every node that ever joined, from `kwdb_internal.kv_node_status`, and
    /// their limit.
    Connections,
    /// The unexpired rows of these time-series replicas, in the same order, from `get_range_count` (from V3.0.1).
    ///
    /// The query fails if a node is down or has no replica, and hangs if one is frozen. A learner counts 0.
    /// Each count scans the meta ranges.
    ///
    /// **A count can crash a node whose time-series files are torn.** So a source must count one replica after
    /// another, and stop at the first error. Otherwise a second node would crash too.
    RowCounts(Vec<(RangeId, NodeId)>),
    /// The ids of the time-series tables whose rows expire, from `kwdb_internal.kwdb_retention`.
    Retentions,
    /// The columns and tags of every time-series table in this database, from `information_schema.columns`
    /// and `kwdb_internal.kwdb_attributes`. Those of a table are in their order, so its timestamp is first.
    Columns(String),
    /// The shape of every time-series table, summed up by the server from `information_schema`.
    Tables,
    /// The ranges whose replicas or bounds have changed, from `system.rangelog`, and how far back that log
    /// reaches. Unlike the descriptors, it shows a replica that has left a store and returned.
    RangeLog {
        /// The time of the earliest change to report, by the cluster's clocks.
        since: Timestamp,
    },
    /// Reads one row, and returns none of its values. The caller measures how long that takes.
    ///
    /// A source should give this query and the next two a connection of their own, so that no other waits for them.
    Canary {
        /// The database and the name of a time-series table. Without one, a system table is read.
        table: Option<(String, String)>,
    },
    /// The time that each store has recently needed to commit its Raft log, as the 75th percentile from
    /// `kwdb_internal.kv_store_status`. Every write waits for that.
    CommitLatencies,
    /// The number of statements that other applications are running on the gateway, from
    /// `kwdb_internal.node_queries`.
    WaitingClients,
}

/// The rows that answer a [`Query`]. The variant matches the query.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Rows {
    /// Answer to [`Query::Cluster`].
    Cluster(ClusterRow),
    /// Answer to [`Query::Liveness`].
    Liveness(Vec<LivenessRow>),
    /// Answer to [`Query::Nodes`].
    Nodes(Vec<NodeRow>),
    /// Answer to [`Query::Stores`].
    Stores(Vec<StoreRow>),
    /// Answer to [`Query::Ranges`] and [`Query::RangesOn`].
    Ranges(Vec<RangeRow>),
    /// Answer to [`Query::ReplicaCounts`].
    ReplicaCounts(Vec<ReplicaCountRow>),
    /// Answer to [`Query::LeasesOf`] and [`Query::Touch`].
    Leases(Vec<LeaseRow>),
    /// Answer to [`Query::Zones`].
    Zones(Vec<ZoneRow>),
    /// Answer to [`Query::Jobs`].
    Jobs(Vec<JobRow>),
    /// Answer to [`Query::Settings`] and [`Query::StoredSettings`].
    Settings(Vec<SettingRow>),
    /// Answer to [`Query::StartFlags`].
    StartFlags(Vec<StartFlagsRow>),
    /// Answer to [`Query::Streams`] and [`Query::Pipes`].
    Streams(Vec<StreamRow>),
    /// Answer to [`Query::Moves`].
    Moves(Vec<MoveRow>),
    /// Answer to [`Query::Sizes`].
    Sizes(Vec<SizeRow>),
    /// Answer to [`Query::Abandoned`].
    Abandoned(Vec<AbandonedRow>),
    /// Answer to [`Query::Statements`].
    Statements(Vec<StatementsRow>),
    /// Answer to [`Query::Blocks`].
    Blocks(Vec<BlocksRow>),
    /// Answer to [`Query::Connections`].
    Connections(Vec<ConnectionsRow>),
    /// Answer to [`Query::RowCounts`].
    RowCounts(Vec<RowCountRow>),
    /// Answer to [`Query::Retentions`].
    Retentions(Vec<u64>),
    /// Answer to [`Query::Columns`].
    Columns(Vec<ColumnRow>),
    /// Answer to [`Query::Tables`].
    Tables(Vec<TableRow>),
    /// Answer to [`Query::RangeLog`].
    RangeLog(RangeLog),
    /// Answer to [`Query::Canary`].
    Canary,
    /// Answer to [`Query::CommitLatencies`].
    CommitLatencies(Vec<LatencyRow>),
    /// Answer to [`Query::WaitingClients`].
    WaitingClients(u64),
}

impl Rows {
    /// Returns the query that is needed to interpret these rows, if there is one.
    pub(crate) fn follow_up(&self) -> Option<Query> {
        match self {
            Self::Jobs(jobs) if jobs.iter().any(JobRow::is_export) => Some(Query::Statements),
            _ => None,
        }
    }
}

/// The rows of a query, with the gateway that returned them and the server's `now()` in the same statement.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Answer {
    /// SQL address of the node that was queried.
    pub gateway: Address,
    /// The gateway's clock when it answered.
    pub server_time: Timestamp,
    /// The rows.
    pub rows: Rows,
}

/// See [`Query::Cluster`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClusterRow {
    /// The cluster's UUID.
    pub cluster_id: ClusterId,
    /// The gateway's own node id.
    pub gateway_node: NodeId,
    /// The gateway's build tag, such as `V3.2.1`.
    pub build: Option<String>,
    /// `true` if the connected user has the admin role, which is required to read the topology tables.
    pub is_admin: Option<bool>,
}

/// See [`Query::Liveness`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LivenessRow {
    /// The node.
    pub node_id: NodeId,
    /// Epoch of the record. It increases when the node regains liveness after losing it.
    pub epoch: Option<i64>,
    /// When the record expires, unless renewed. Compare with the server time of the same answer.
    pub expiration: Option<Timestamp>,
    /// The node is shutting down and refuses new clients.
    pub draining: Option<bool>,
    /// The decommissioning bit.
    pub decommissioning: Option<bool>,
    /// The node is being upgraded.
    pub upgrading: Option<bool>,
    /// When the gossiped record last changed.
    pub updated_at: Option<Timestamp>,
}

/// See [`Query::Nodes`]. A node has no row if the gateway's gossip lacks its descriptor.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct NodeRow {
    /// The node.
    pub node_id: NodeId,
    /// The advertised RPC address.
    pub address: Option<Address>,
    /// The advertised SQL address (equal to `address` unless `--sql-addr` was given).
    pub sql_address: Option<Address>,
    /// The node's locality.
    pub locality: Option<Locality>,
    /// The sub-command with which the node runs.
    pub start_mode: Option<StartMode>,
    /// The build tag, such as `V3.2.1`.
    pub build: Option<String>,
    /// Start time of the node's process.
    pub started_at: Option<Timestamp>,
    /// `true` if the gateway's gossip reports the node as live. May flap briefly.
    pub is_live: Option<bool>,
    /// Gossiped replica count. It lags by up to a minute and falls to zero when the node dies, so it is only
    /// displayed.
    pub ranges: Option<u64>,
    /// Gossiped lease count.
    pub leases: Option<u64>,
}

/// See [`Query::Stores`]. KWDB never deletes the rows of dead and removed nodes.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct StoreRow {
    /// The node that owns the store.
    pub node_id: NodeId,
    /// The store.
    pub store_id: StoreId,
    /// Size of the file system in bytes.
    pub capacity: Option<u64>,
    /// Free bytes.
    pub available: Option<u64>,
    /// Bytes used by KWDB; zero during the first minute after a start.
    pub used: Option<u64>,
    /// Number of replicas as the node counts them. May include moved replicas that have not been deleted yet.
    pub range_count: Option<u64>,
    /// Leases held.
    pub lease_count: Option<u64>,
    /// Gauge `ranges.unavailable`.
    pub ranges_unavailable: Option<u64>,
    /// Gauge `ranges.underreplicated`.
    pub ranges_underreplicated: Option<u64>,
    /// Gauge `queue.replicate.purgatory`: replicas for which the allocator found no target store.
    pub replicate_purgatory: Option<u64>,
    /// Gauge `queue.replicate.pending`: replicas that wait for the store's replicate queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicate_pending: Option<u64>,
    /// When the node wrote this status (`kv_node_status.updated_at`). A live node writes one every 10 s.
    pub updated_at: Option<Timestamp>,
    /// When the node's process started (`kv_node_status.started_at`).
    pub started_at: Option<Timestamp>,
    /// The RPC address that the node advertised when it wrote this status (`kv_node_status.address`). It
    /// remains after gossip has dropped the node, which happens two hours after the node stops, or when all
    /// other nodes restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_address: Option<Address>,
}

/// The storage engine that holds a range's data.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RangeKind {
    /// `DEFAULT_RANGE`.
    Relational,
    /// `TS_RANGE`.
    TimeSeries,
    /// A value that this library does not recognise, or a release without the column.
    Unknown,
}

/// See [`Query::Ranges`]. One range descriptor.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct RangeRow {
    /// The range.
    pub range_id: RangeId,
    /// Relational or time-series.
    pub kind: RangeKind,
    /// Pretty-printed start key, such as `/Min`, `/System/NodeLiveness` or `/Table/53/1/1000`.
    pub start_key: String,
    /// Id of the table, absent for system key space.
    pub table_id: Option<u64>,
    /// Database of the table.
    pub database: Option<String>,
    /// Table name.
    pub table: Option<String>,
    /// Index name, absent for the primary index.
    pub index: Option<String>,
    /// Stores that hold a voting replica.
    pub replicas: Vec<StoreId>,
    /// Stores that hold a learner, which is a replica that is still being copied.
    pub learners: Vec<StoreId>,
}

impl RangeRow {
    pub(crate) fn is_series(&self) -> bool {
        self.kind == RangeKind::TimeSeries
    }

    /// Returns `true` if the range belongs to a table that a user has created, and has not dropped.
    pub(crate) fn is_of_user(&self) -> bool {
        self.table.is_some()
            && self.database.as_deref().is_some_and(|database| !matches!(database, "" | "system"))
    }

    /// Returns `database.table`, or the start key if the range has no table.
    pub fn label(&self) -> String {
        match (&self.database, &self.table) {
            (Some(database), Some(table)) if !database.is_empty() && !table.is_empty() => {
                text(&format!("{database}.{table}"))
            }
            _ => self.start_key.clone(),
        }
    }

    /// Returns `true` for a range of a dropped time-series database that awaits garbage collection. On
    /// V3.2.1, its copy fails on a node that has never had the table.
    pub(crate) fn is_dropped_series(&self) -> bool {
        self.is_series() && self.table.is_some() && self.database.is_none()
    }
}

/// See [`Query::ReplicaCounts`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ReplicaCountRow {
    /// The store.
    pub store_id: StoreId,
    /// Number of ranges with a voter or a learner on the store.
    pub replicas: u64,
}

/// See [`Query::Zones`].
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct ZoneRow {
    /// Id of the object that the zone belongs to. For a table, this is the table id.
    pub zone_id: u64,
    /// Zero for the object itself, otherwise the number of the index or partition.
    pub subzone_id: u64,
    /// Target as SQL writes it, such as `RANGE default` or `PARTITION a OF TABLE app.public.pt`.
    pub target: Option<String>,
    /// `default`, `meta`, `system`, `liveness` …
    pub range_name: Option<String>,
    /// Database name.
    pub database: Option<String>,
    /// Table name.
    pub table: Option<String>,
    /// Index name.
    pub index: Option<String>,
    /// Partition name.
    pub partition: Option<String>,
    /// The statement that sets the object's own configuration.
    pub raw_config_sql: Option<String>,
    /// The same statement, including all inherited values.
    pub full_config_sql: Option<String>,
}

impl ZoneRow {
    /// Returns `true` if the zone belongs to a table or database that was dropped or truncated. Its ranges
    /// remain until garbage collection (25 hours by default), but the server no longer reports their
    /// replication factor.
    pub fn is_dropped(&self) -> bool {
        [&self.target, &self.range_name, &self.database, &self.table, &self.full_config_sql]
            .iter()
            .all(|text| text.is_none())
    }
}

/// See [`Query::LeasesOf`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LeaseRow {
    /// The range.
    pub range_id: RangeId,
    /// The store that holds its lease.
    pub lease_store: Option<StoreId>,
}

/// See [`Query::Moves`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MoveRow {
    /// The range.
    pub range: RangeRow,
    /// The store that holds its lease.
    pub lease_store: Option<StoreId>,
    /// Its uncompressed size. For a time-series range, the rows that were written times their declared width.
    pub bytes: Option<u64>,
}

/// See [`Query::Sizes`]. KWDB's rate limit for copies counts uncompressed bytes.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct SizeRow {
    /// The store.
    pub store_id: StoreId,
    /// The uncompressed size of all its replicas.
    pub logical_bytes: Option<u64>,
    /// The uncompressed size of its largest replica.
    pub largest_replica: Option<u64>,
}

/// See [`Query::Blocks`]. The blocks include those of ranges that have left the node, until a vacuum. They
/// lack the rows that are still in memory, so zero does not mean that there is no data.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct BlocksRow {
    /// The node.
    pub node_id: NodeId,
    /// The size of its blocks.
    pub bytes: u64,
    /// The number of rows in those blocks times their declared width.
    pub logical_bytes: u64,
}

impl BlocksRow {
    /// Creates a row.
    pub fn new(node_id: NodeId, bytes: u64, logical_bytes: u64) -> Self {
        Self { node_id, bytes, logical_bytes }
    }
}

/// See [`Query::RowCounts`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct RowCountRow {
    /// The node.
    pub node_id: NodeId,
    /// The number of rows in its replica.
    pub rows: u64,
}

impl RowCountRow {
    /// Creates a row.
    pub fn new(node_id: NodeId, rows: u64) -> Self {
        Self { node_id, rows }
    }
}

/// See [`Query::Columns`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ColumnRow {
    /// The table.
    pub table_id: u64,
    /// The name of the column or tag.
    pub name: String,
    /// Its type, such as `FLOAT8` or `VARCHAR(30)`.
    pub sql_type: String,
    /// `true` if it is a tag, whose value belongs to the device and not to a row.
    pub is_tag: bool,
    /// `true` if it is a primary tag.
    pub is_primary_tag: bool,
    /// The number of days in a partition of the table.
    pub partition_days: Option<u32>,
}

impl ColumnRow {
    /// Creates the row of a column that is no tag.
    pub fn new(table_id: u64, name: impl Into<String>, sql_type: impl Into<String>) -> Self {
        Self {
            table_id,
            name: name.into(),
            sql_type: sql_type.into(),
            is_tag: false,
            is_primary_tag: false,
            partition_days: None,
        }
    }
}

/// See [`Query::Abandoned`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AbandonedRow {
    /// The range.
    pub range_id: RangeId,
    /// The time of the removal.
    pub at: Option<Timestamp>,
}

/// See [`Query::CommitLatencies`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LatencyRow {
    /// The store.
    pub store_id: StoreId,
    /// The latency. `None` if the store has committed nothing lately.
    pub took: Option<SignedDuration>,
}

/// See [`Query::RangeLog`].
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct RangeLog {
    /// The time of the oldest row in the log. `None` if the log is empty.
    pub oldest: Option<Timestamp>,
    /// How long KWDB keeps a row (`server.rangelog.ttl`). Zero means for ever.
    pub retention: Option<SignedDuration>,
    /// When each range last gained or lost a replica or a learner, or took part in a split or a merge. A range
    /// has no entry if that was before `since`.
    pub changed: BTreeMap<RangeId, Timestamp>,
}

/// See [`Query::Jobs`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct JobRow {
    /// The job.
    pub job_id: u64,
    /// `SCHEMA CHANGE`, `IMPORT`, `BACKUP`, `EXPORT`, `CREATE STATS` …
    pub job_type: String,
    /// `running`, `pending`, `paused` …
    pub status: String,
    /// The statement or a description of it, up to its first literal.
    pub description: Option<String>,
    /// The schedule that created the job, such as `scheduled_table_vacuum`. `None` if a statement did.
    pub made_by: Option<String>,
    /// The node that runs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coordinator: Option<NodeId>,
}

/// Job types that must not run while nodes leave. `SYNC META CACHE` is the type of DDL on time-series tables,
/// and `REPLICA REBALANCE` places replicas itself. Other types are not listed because they are always or
/// often present: `TS TXN` runs permanently on every cluster, `SCHEMA CHANGE GC` runs for a day, and
/// statistics are collected all the time.
const BLOCKING_JOB_TYPES: [&str; 7] =
    ["SCHEMA CHANGE", "SYNC META CACHE", "IMPORT", "EXPORT", "BACKUP", "RESTORE", "REPLICA REBALANCE"];

/// The other job types that we know (jobs.proto). Another node adopts such a job without harm, or the checks of
/// streams and pipes cover it.
const OTHER_JOB_TYPES: [&str; 11] = [
    "AUTO CREATE STATS",
    "COMPRESS",
    "CREATE STATS",
    "PIPE WATERMARK",
    "RESTART HISTORY",
    "RETENTION",
    "SCHEMA CHANGE GC",
    "SQL SCHEDULE",
    "STATISTICS",
    "STREAM",
    "TS TXN",
];

/// Prefix of the names of KWDB's built-in schedules (`sql/alter_schedule.go`). They maintain time-series
/// tables at least once an hour, with jobs that have the same type as DDL.
const MAINTENANCE_PREFIX: &str = "scheduled_table_";

impl JobRow {
    /// Returns `true` if membership should not change while this job runs. That applies to a schema change,
    /// import, export, backup, restore or rebalance that a user started, but not to the hourly maintenance of
    /// time-series tables.
    pub fn hinders(&self) -> bool {
        let is_maintenance = self.made_by.as_deref().is_some_and(|name| name.starts_with(MAINTENANCE_PREFIX));
        BLOCKING_JOB_TYPES.contains(&self.job_type.as_str()) && !is_maintenance
    }

    /// Returns `true` if the stop of `nodes` may interrupt this job, and its type is unknown to this library.
    pub fn is_unknown_on(&self, nodes: &[NodeId]) -> bool {
        let job_type = self.job_type.as_str();
        !BLOCKING_JOB_TYPES.contains(&job_type)
            && !OTHER_JOB_TYPES.contains(&job_type)
            && self.may_run_on(nodes)
    }

    /// A job that waits for a coordinator can be adopted by any node.
    pub(crate) fn may_run_on(&self, nodes: &[NodeId]) -> bool {
        let may_be_its_coordinator =
            |node: &NodeId| self.coordinator.is_none_or(|coordinator| coordinator == *node);
        self.status != "paused" && nodes.iter().any(may_be_its_coordinator)
    }

    /// Returns its type and its id, for a message.
    pub fn label(&self) -> String {
        format!("{} {}", text(&self.job_type), self.job_id)
    }

    /// Returns `true` if `CANCEL JOB` is known to end it. The jobs that create or alter a time-series table
    /// answer "not cancelable" (sql/kwdb_descriptor.go), and have the same type as other schema changes.
    pub(crate) fn is_cancellable(&self) -> bool {
        matches!(self.job_type.as_str(), "IMPORT" | "BACKUP" | "RESTORE")
    }

    /// Returns `true` for an import or an export that is not paused.
    pub(crate) fn is_live_transfer(&self) -> bool {
        (self.is_export() || self.job_type == "IMPORT") && self.status != "paused"
    }

    /// Returns `true` for an export. Its statement does the work and updates the row
    /// (sql/conn_executor_exec.go), so the row says `running` for ever if the statement is interrupted, and
    /// `CANCEL JOB` fails.
    pub(crate) fn is_export(&self) -> bool {
        self.job_type == "EXPORT"
    }
}

/// See [`Query::Statements`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct StatementsRow {
    /// The node.
    pub node_id: NodeId,
    /// `true` if it runs an `EXPORT`. `None` if it did not answer.
    pub runs_export: Option<bool>,
    /// `true` if it is the gateway of a `VACUUM TS DATABASES`. `None` if it did not answer, or the source
    /// does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runs_vacuum: Option<bool>,
}

impl StatementsRow {
    /// Creates a row.
    pub fn new(node_id: NodeId, runs_export: Option<bool>) -> Self {
        Self { node_id, runs_export, runs_vacuum: None }
    }
}

/// See [`Query::Connections`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ConnectionsRow {
    /// The node.
    pub node_id: NodeId,
    /// Its open SQL connections when it last wrote its status.
    pub open: Option<u64>,
    /// The value of `server.sql_connections.max_limit`, which applies to each node.
    pub limit: Option<u64>,
}

impl ConnectionsRow {
    /// Creates a row.
    pub fn new(node_id: NodeId, open: Option<u64>, limit: Option<u64>) -> Self {
        Self { node_id, open, limit }
    }
}

/// See [`Query::Settings`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct SettingRow {
    /// Name, such as `server.time_until_store_dead`.
    pub name: String,
    /// Value as the server prints it.
    pub value: String,
}

/// See [`Query::StartFlags`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct StartFlagsRow {
    /// The node.
    pub node_id: NodeId,
    /// The flags of its last start.
    pub flags: Fact<SharedFlags>,
    /// The value of its first `--store`.
    pub store: Option<String>,
    /// The value of its first `--ts-store`.
    pub ts_store: Option<String>,
    /// For each of its stores, the attributes of the store and of the node. Empty if they are unknown.
    #[serde(default)]
    pub attributes: Vec<BTreeSet<String>>,
    /// The port on which its arguments make it listen for other nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen_port: Option<u16>,
}

impl StartFlagsRow {
    /// Creates a row.
    pub fn new(node_id: NodeId, flags: Fact<SharedFlags>) -> Self {
        Self { node_id, flags, store: None, ts_store: None, attributes: Vec::new(), listen_port: None }
    }
}

/// See [`Query::Streams`] and [`Query::Pipes`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct StreamRow {
    /// The name of the stream or pipe.
    pub name: String,
    /// `false` only if its status is `Disable`.
    pub is_enabled: bool,
    /// When it last stopped, if it ever did.
    pub end_time: Option<Timestamp>,
    /// When it last started, in whole seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_time: Option<Timestamp>,
    /// Set if it is a pipe, which pushes rows to a sink outside the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pipe: Option<Pipe>,
}

/// The facts that only a pipe has.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Pipe {
    /// The job without which no node captures its rows.
    pub job_id: Option<u64>,
    /// `true` if `ignore_history` is off, so that a restarted job sends the rows since its last checkpoint.
    pub catches_up: bool,
    /// The value to which `ts.cdc.max_active_number` must be raised before the pipe can be switched on again. KWDB
    /// counts its tables twice then (sql/alter_pipe.go).
    pub needed_limit: Option<u64>,
}

impl StreamRow {
    /// Creates a row.
    pub fn new(name: impl Into<String>, is_enabled: bool, end_time: Option<Timestamp>) -> Self {
        Self { name: name.into(), is_enabled, end_time, start_time: None, pipe: None }
    }

    /// Creates the row of a pipe.
    pub fn of_pipe(name: impl Into<String>, is_enabled: bool, pipe: Pipe) -> Self {
        Self { pipe: Some(pipe), ..Self::new(name, is_enabled, None) }
    }
}

/// Formats the name of a stream as a SQL identifier, without control characters.
pub(crate) fn stream_name(name: &str) -> String {
    crate::util::sql::readable_identifier(&text(name))
}
