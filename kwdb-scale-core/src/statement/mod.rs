//! The SQL text of each [`Query`], and conversions between text rows and typed [`Rows`].
//!
//! This module performs no I/O. A transport sends [`sql`] with the *simple* query protocol and passes the
//! result to [`parse`]. With that protocol every value arrives as text, so no type has to be looked up in the
//! catalogue. The simulator recognises a statement with [`query_of`] and answers it with [`encode`].
//!
//! Every statement has the same form: one row with the server's clock, `LEFT JOIN`ed with the requested rows.
//! The result therefore contains the clock even if no rows match, in which case the column `present` is NULL.
//! Every column is cast to `STRING`. The dialect is that of KWDB 2.2.1 to 3.4.0 (CockroachDB 20.1). All
//! statements are read-only, and access only `kwdb_internal`, `system.rangelog`, `system.settings`, `system.kwdb_pipes`, the
//! ids in `system.zones`, `information_schema`, `SHOW DISTRIBUTION`, `SHOW CREATE DATABASE` and
//! `get_range_count`. Only [`Query::Canary`] reads a user's table.
//! All except [`Query::Cluster`] and [`Query::RowCounts`] require the admin role.
//!
//! `kwdb_internal.ranges` is never used, because it contacts every leaseholder and hangs on an unavailable
//! range. `ranges_no_leases` scans only the meta ranges. It lists learners and voters, including the incoming
//! voters of a joint configuration. It omits the *outgoing* voters of an unfinished joint configuration, so a
//! single count of zero does not prove that a store is empty, and callers take several samples.

mod cell;
mod latencies;
mod row;
mod tables;
pub mod touch;

use jiff::Timestamp;

use crate::rows::{Answer, Query, Rows};
use crate::topology::{Address, NodeId, RangeId, StoreId};
use crate::util::port_error::{PortError, PortErrorKind};
use crate::util::sql::identifier;
pub use crate::util::sql::{literal, readable_identifier};
use cell::Table;

/// Ends every query that can have several rows. KWDB cuts the answer to a `SELECT` without a `LIMIT` short if
/// `sql.auto_limit.quantity` is set, and does not say so (parser/parse.go).
pub(crate) const NO_LIMIT: &str = "LIMIT ALL";

/// The error for an answer that cannot be parsed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum StatementError {
    /// The answer has no row, not even the one with the server's clock.
    #[error("{query}: the server answered no row at all")]
    NoRows {
        /// [`name`] of the query.
        query: &'static str,
    },
    /// A required column is missing.
    #[error("{query}: column '{column}' is missing in the answer")]
    MissingColumn {
        /// [`name`] of the query.
        query: &'static str,
        /// The column.
        column: String,
    },
    /// A required value is NULL.
    #[error("{query}: column '{column}' is NULL")]
    Null {
        /// [`name`] of the query.
        query: &'static str,
        /// The column.
        column: String,
    },
    /// A value has the wrong format.
    #[error("{query}: column '{column}' holds '{value}', which is not {expected}")]
    Malformed {
        /// [`name`] of the query.
        query: &'static str,
        /// The column.
        column: String,
        /// The value, truncated if it is long.
        value: String,
        /// The expected format.
        expected: &'static str,
    },
    /// The number of values in a row differs from the number of columns.
    #[error("{query}: a row has {values} values for {columns} columns")]
    Width {
        /// [`name`] of the query.
        query: &'static str,
        /// Number of values in the row.
        values: usize,
        /// Number of columns in the answer.
        columns: usize,
    },
    /// The user lacks the admin role, so KWDB silently omits rows from this answer.
    #[error(
        "{query}: the user does not have the admin role, so rows are left out \
         (cure: GRANT admin TO the user)"
    )]
    NotAdmin {
        /// [`name`] of the query.
        query: &'static str,
    },
}

impl From<StatementError> for PortError {
    fn from(error: StatementError) -> Self {
        let kind = match error {
            StatementError::NotAdmin { .. } => PortErrorKind::Denied,
            _ => PortErrorKind::Malformed,
        };
        Self::new(kind, error.to_string())
    }
}

/// Returns a short name of the query, for messages and logs.
pub fn name(query: &Query) -> &'static str {
    match query {
        Query::Cluster => "cluster",
        Query::Liveness => "liveness",
        Query::Nodes => "nodes",
        Query::Stores => "stores",
        Query::Ranges => "ranges",
        Query::ReplicaCounts(_) => "replica counts",
        Query::RangesOn { .. } => "ranges on stores",
        Query::LeasesOf(_) => "leases of ranges",
        Query::Zones => "zones",
        Query::Jobs => "jobs",
        Query::Settings(_) => "settings",
        Query::StoredSettings(_) => "stored settings",
        Query::StartFlags => "start flags",
        Query::Streams => "streams",
        Query::Pipes => "pipes",
        Query::Moves { .. } => "moving ranges",
        Query::Sizes => "sizes of stores",
        Query::Abandoned => "abandoned copies",
        Query::RangeLog { .. } => "changes of ranges",
        Query::Statements => "statements",
        Query::Connections => "connections",
        Query::Retentions => "retentions",
        Query::Columns(_) => "columns",
        Query::Tables => "tables",
        Query::Blocks(_) => "time-series blocks",
        Query::Touch { .. } => "touch of ranges",
        Query::RowCounts(_) => "rows of replicas",
        Query::Canary { .. } => "canary",
        Query::WaitingClients => "waiting clients",
        Query::CommitLatencies => "latencies of commits",
    }
}

/// The columns of a range, followed by its lease holder and its size.
const MOVE_COLUMNS: &[&str] = &[
    "server_time",
    "present",
    "range_id",
    "range_type",
    "start_pretty",
    "table_id",
    "database_name",
    "table_name",
    "index_name",
    "replicas",
    "learner_replicas",
    "lease_store",
    "bytes",
];

/// Returns the columns of the answer to [`sql`], in order.
pub fn columns(query: &Query) -> &'static [&'static str] {
    match query {
        Query::Cluster => &["server_time", "present", "cluster_id", "gateway_node", "build", "is_admin"],
        Query::Liveness => &[
            "server_time",
            "present",
            "node_id",
            "epoch",
            "expiration",
            "draining",
            "decommissioning",
            "upgrading",
            "updated_at",
        ],
        Query::Nodes => &[
            "server_time",
            "present",
            "node_id",
            "address",
            "sql_address",
            "locality",
            "start_mode",
            "build_tag",
            "started_at",
            "is_live",
            "ranges",
            "leases",
        ],
        Query::Stores => &[
            "server_time",
            "present",
            "node_id",
            "store_id",
            "capacity",
            "available",
            "used",
            "range_count",
            "lease_count",
            "ranges_unavailable",
            "ranges_underreplicated",
            "replicate_purgatory",
            "replicate_pending",
            "updated_at",
            "started_at",
            "node_address",
        ],
        Query::Ranges | Query::RangesOn { .. } => {
            let (range_columns, _leaseholder_and_size) = MOVE_COLUMNS.split_at(MOVE_COLUMNS.len() - 2);
            range_columns
        }
        Query::Moves { .. } => MOVE_COLUMNS,
        Query::Connections => &["server_time", "present", "node_id", "open_connections", "max_connections"],
        Query::Statements => &["server_time", "present", "node_id", "runs_export", "runs_vacuum"],
        Query::Blocks(_) => &["server_time", "present", "node_id", "bytes", "logical_bytes"],
        Query::RowCounts(_) => &["server_time", "present", "node_id", "row_count"],
        Query::Retentions => &["server_time", "present", "table_id"],
        Query::Columns(_) => &[
            "server_time",
            "present",
            "table_id",
            "name",
            "sql_type",
            "is_tag",
            "is_primary_tag",
            "partition_days",
        ],
        Query::Tables => tables::COLUMNS,
        Query::Abandoned => &["server_time", "present", "range_id", "removed_at"],
        Query::RangeLog { .. } => {
            &["server_time", "present", "oldest", "retention", "range_id", "changed_at"]
        }
        Query::Canary { .. } => &["server_time", "present"],
        Query::WaitingClients => &["server_time", "present", "statements"],
        Query::CommitLatencies => &["server_time", "present", "store_id", "nanos"],
        Query::Sizes => &["server_time", "present", "store_id", "logical_bytes", "largest_replica"],
        Query::ReplicaCounts(_) => &["server_time", "present", "store_id", "replicas"],
        Query::LeasesOf(_) | Query::Touch { .. } => &["server_time", "present", "range_id", "lease_store"],
        Query::Zones => &[
            "server_time",
            "is_admin",
            "present",
            "zone_id",
            "subzone_id",
            "target",
            "range_name",
            "database_name",
            "table_name",
            "index_name",
            "partition_name",
            "raw_config_sql",
            "full_config_sql",
        ],
        Query::Jobs => &[
            "server_time",
            "is_admin",
            "present",
            "job_id",
            "job_type",
            "status",
            "description",
            "made_by",
            "coordinator",
        ],
        Query::Settings(_) | Query::StoredSettings(_) => &["server_time", "present", "variable", "value"],
        Query::StartFlags => &["server_time", "present", "node_id", "args"],
        Query::Streams => &["server_time", "present", "name", "status", "end_time", "start_time"],
        Query::Pipes => {
            &["server_time", "present", "name", "status", "job_id", "ignore_history", "needed_limit"]
        }
    }
}

/// Returns the read-only statement for a query, without a trailing semicolon.
pub fn sql(query: &Query) -> String {
    // The head `h` is one row, so the answer has the server's clock even if `r` is empty.
    let head = if omits_rows_unless_admin(query) {
        "now() AS server_time, kwdb_internal.is_admin() AS is_admin"
    } else {
        "now() AS server_time"
    };
    let (rows, order) = subquery_and_order(query);

    let mut casts = Vec::new();
    for &column in columns(query) {
        let is_in_head = column == "server_time" || (column == "is_admin" && omits_rows_unless_admin(query));
        let table = if is_in_head { "h" } else { "r" };
        casts.push(format!("{table}.{column}::STRING AS {column}"));
    }
    let casts = casts.join(", ");

    let from = format!("(SELECT {head}) AS h LEFT JOIN ({rows}) AS r ON true");
    format!("SELECT {casts} FROM {from} ORDER BY {order} {NO_LIMIT}")
}

/// Returns `true` if KWDB silently omits rows for a user without the admin role. The statement then also
/// reads whether the user has that role.
fn omits_rows_unless_admin(query: &Query) -> bool {
    matches!(query, Query::Zones | Query::Jobs)
}

/// Returns the subquery `r` that selects the requested rows, and the columns by which they are sorted.
fn subquery_and_order(query: &Query) -> (String, &'static str) {
    match query {
        Query::Cluster => (SELECT_CLUSTER.to_owned(), "r.gateway_node"),
        Query::Liveness => (SELECT_LIVENESS.to_owned(), "r.node_id"),
        Query::Nodes => (SELECT_NODES.to_owned(), "r.node_id"),
        Query::Stores => (SELECT_STORES.to_owned(), "r.store_id"),
        Query::Ranges => {
            (format!("SELECT {RANGE_COLUMNS} FROM kwdb_internal.ranges_no_leases"), "r.range_id")
        }
        Query::ReplicaCounts(stores) => (select_replica_counts(stores), "r.store_id"),
        Query::RangesOn { stores, limit } => (select_ranges_on(stores, *limit), "r.range_id"),
        Query::LeasesOf(ranges) => (select_leases_of(ranges), "r.range_id"),
        Query::Moves { stores, ranges, limit } => (select_moves(stores, ranges, *limit), "r.range_id"),
        Query::Touch { stores, ranges, limit } => (select_touch(stores, ranges, *limit), "r.range_id"),
        Query::Abandoned => (SELECT_ABANDONED.to_owned(), "r.range_id"),
        Query::RangeLog { since } => (select_range_log(*since), "r.range_id"),
        Query::Statements => (SELECT_STATEMENTS.to_owned(), "r.node_id"),
        Query::Connections => (SELECT_CONNECTIONS.to_owned(), "r.node_id"),
        Query::Retentions => (SELECT_RETENTIONS.to_owned(), "r.table_id"),
        Query::Columns(database) => (select_columns(database), "r.table_id, r.ordinal_position"),
        Query::Tables => (tables::SELECT.to_owned(), "r.database_name, r.table_name"),
        Query::Sizes => (SELECT_SIZES.to_owned(), "r.store_id"),
        Query::Blocks(database) => (select_blocks(database), "r.node_id"),
        Query::RowCounts(replicas) => (select_row_counts(replicas), "r.place"),
        Query::Zones => (SELECT_ZONES.to_owned(), "r.zone_id, r.subzone_id"),
        Query::Jobs => (SELECT_JOBS.to_owned(), "r.job_id"),
        Query::Settings(names) => (select_settings("kwdb_internal.cluster_settings", names), "r.variable"),
        Query::StoredSettings(names) => {
            (select_settings("(SELECT name AS variable, value FROM system.settings)", names), "r.variable")
        }
        Query::StartFlags => (SELECT_START_FLAGS.to_owned(), "r.node_id"),
        Query::Streams => (SELECT_STREAMS.to_owned(), "r.name"),
        Query::Pipes => (SELECT_PIPES.to_owned(), "r.name"),
        Query::Canary { table } => (latencies::select_canary(table.as_ref()), "r.present"),
        Query::WaitingClients => (latencies::SELECT_WAITING_CLIENTS.to_owned(), "r.statements"),
        Query::CommitLatencies => (latencies::SELECT_COMMITS.to_owned(), "r.store_id"),
    }
}

const SELECT_CLUSTER: &str = "\
    SELECT true AS present, kwdb_internal.cluster_id() AS cluster_id, max(node_id) AS gateway_node, \
    max(CASE WHEN field = 'Version' THEN value END) AS build, kwdb_internal.is_admin() AS is_admin \
    FROM kwdb_internal.node_build_info";

const SELECT_RETENTIONS: &str =
    "SELECT true AS present, table_id FROM kwdb_internal.kwdb_retention WHERE lifetime > 0";

const SELECT_LIVENESS: &str = "\
    SELECT true AS present, node_id, epoch, expiration, draining, decommissioning, upgrading, \
    updated_at \
    FROM kwdb_internal.gossip_liveness";

const SELECT_NODES: &str = "\
    SELECT true AS present, node_id, advertise_address AS address, \
    advertise_sql_address AS sql_address, locality, start_mode, build_tag, started_at, is_live, ranges, \
    leases \
    FROM kwdb_internal.gossip_nodes";

const SELECT_STORES: &str = "\
    SELECT true AS present, s.node_id, s.store_id, s.capacity, s.available, s.used, s.range_count, \
    s.lease_count, (s.metrics->>'ranges.unavailable')::DECIMAL::INT8 AS ranges_unavailable, \
    (s.metrics->>'ranges.underreplicated')::DECIMAL::INT8 AS ranges_underreplicated, \
    (s.metrics->>'queue.replicate.purgatory')::DECIMAL::INT8 AS replicate_purgatory, \
    (s.metrics->>'queue.replicate.pending')::DECIMAL::INT8 AS replicate_pending, n.updated_at, \
    n.started_at, n.address AS node_address \
    FROM kwdb_internal.kv_store_status AS s \
    LEFT JOIN kwdb_internal.kv_node_status AS n ON n.node_id = s.node_id";

/// The last condition excludes replaced replicas, which are logged with the same reason but are not the
/// newest replica of their range. KWDB does not turn `now()` into an index constraint, so the `LIMIT`
/// prevents a scan of the whole log. The limit is far above the number of events between two polls.
const SELECT_ABANDONED: &str = "\
    SELECT true AS present, \"rangeID\" AS range_id, timestamp AS removed_at \
    FROM (SELECT \"rangeID\", timestamp, info \
    FROM system.rangelog \
    ORDER BY timestamp DESC LIMIT 2000) \
    WHERE timestamp > timezone('UTC', now() - INTERVAL '1m') AND info LIKE '%abandoned learner%' \
    AND (info::JSONB->'RemovedReplica'->>'replica_id')::INT8 + 1 \
    = (info::JSONB->'UpdatedDesc'->>'next_replica_id')::INT8";

/// A node that does not answer has one row, without a query id (`populateQueriesTable`,
/// sql/kwdb_internal.go).
const SELECT_STATEMENTS: &str = "\
    SELECT true AS present, node_id, \
    bool_or(CASE WHEN query_id IS NOT NULL THEN query LIKE 'EXPORT %' END) AS runs_export, \
    bool_or(CASE WHEN query_id IS NOT NULL THEN query LIKE 'VACUUM TS %' END) AS runs_vacuum \
    FROM kwdb_internal.cluster_queries GROUP BY node_id";

// Unlike `cluster_sessions`, this calls no other node, and so cannot hang on one that is down.
const SELECT_CONNECTIONS: &str = "\
    SELECT true AS present, node_id, (metrics->>'sql.conns')::DECIMAL::INT8 AS open_connections, \
    (SELECT value FROM kwdb_internal.cluster_settings WHERE variable = 'server.sql_connections.max_limit') \
    AS max_connections \
    FROM kwdb_internal.kv_node_status";

const SELECT_SIZES: &str = "\
    SELECT true AS present, store_id, logical_bytes, \
    (bytes_per_replica->>'PMax')::DECIMAL::INT8 AS largest_replica \
    FROM kwdb_internal.kv_store_status";

const SELECT_ZONES: &str = "\
    WITH z AS (SELECT true AS present, zone_id, subzone_id, target, range_name, database_name, \
    table_name, index_name, partition_name, raw_config_sql, full_config_sql \
    FROM kwdb_internal.zones) \
    SELECT * FROM z \
    UNION ALL SELECT true, id, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL \
    FROM system.zones \
    WHERE id NOT IN (SELECT zone_id FROM z)";

const SELECT_JOBS: &str = "\
    SELECT true AS present, job_id, COALESCE(job_type, 'UNKNOWN') AS job_type, status, description, \
    created_by_type AS made_by, coordinator_id AS coordinator \
    FROM kwdb_internal.jobs \
    WHERE status NOT IN ('succeeded', 'failed', 'canceled', 'cancelled')";

const SELECT_START_FLAGS: &str = "\
    SELECT true AS present, node_id, args \
    FROM kwdb_internal.kv_node_status";

const SELECT_STREAMS: &str = "\
    SELECT true AS present, name, status, end_time, start_time \
    FROM kwdb_internal.kwdb_streams";

/// `kwdb_internal.kwdb_pipes` does not name the job.
const SELECT_PIPES: &str = "\
    SELECT true AS present, name, status, NULLIF(job_id, 0) AS job_id, \
    parameters->'options'->>'ignore_history' AS ignore_history, \
    CASE WHEN tables + enabled_tables > most::INT8 THEN tables + enabled_tables END AS needed_limit \
    FROM system.kwdb_pipes \
    LEFT JOIN (SELECT task_id, count(*) AS tables FROM system.kwdb_cdc_watermark GROUP BY task_id) ON task_id = id, \
    (SELECT count(*) AS enabled_tables FROM system.kwdb_pipes AS p JOIN system.kwdb_cdc_watermark AS w \
    ON w.task_id = p.id WHERE p.status = 'Enable'), \
    (SELECT max(value) AS most FROM kwdb_internal.cluster_settings WHERE variable = 'ts.cdc.max_active_number')";

/// Selects the number of replicas on each store, including learners. An empty store gets a row with 0.
fn select_replica_counts(stores: &[StoreId]) -> String {
    let stores = format_id_array(stores.iter().map(|store| store.0));
    format!(
        "SELECT true AS present, a.store_id, COALESCE(c.replicas, 0) AS replicas \
         FROM (SELECT unnest({stores}) AS store_id) AS a \
         LEFT JOIN (SELECT u.store_id, count(*) AS replicas \
         FROM (SELECT unnest(array_cat(replicas, learner_replicas)) AS store_id \
         FROM kwdb_internal.ranges_no_leases) AS u GROUP BY u.store_id) AS c ON c.store_id = a.store_id"
    )
}

/// Selects up to `limit` ranges with a replica or a learner on one of `stores`. Those with a learner come
/// first.
fn select_ranges_on(stores: &[StoreId], limit: u32) -> String {
    let stores = format_id_array(stores.iter().map(|store| store.0));
    format!(
        "SELECT {RANGE_COLUMNS} \
         FROM kwdb_internal.ranges_no_leases \
         WHERE array_cat(replicas, learner_replicas) && {stores} \
         ORDER BY {NO_LEARNER}, range_id LIMIT {limit}"
    )
}

/// Selects the lease holder's store for each of `ranges`. `QUEUEABLE` omits time-series ranges and those with
/// a learner.
fn select_leases_of(ranges: &[RangeId]) -> String {
    let ranges = format_id_array(ranges.iter().map(|range| range.0));
    format!(
        "SELECT true AS present, range_id, kwdb_internal.lease_holder(start_key) AS lease_store \
         FROM (SELECT range_id, start_key \
         FROM kwdb_internal.ranges_no_leases \
         WHERE range_id = ANY ({ranges}) AND {QUEUEABLE})"
    )
}

fn select_moves(stores: &[StoreId], ranges: &[RangeId], limit: u32) -> String {
    let listed = select_listed_ranges(stores, ranges, limit);
    format!(
        "SELECT {RANGE_COLUMNS}, kwdb_internal.lease_holder(start_key) AS lease_store, \
         (stats->>'key_bytes')::INT8 + (stats->>'val_bytes')::INT8 AS bytes \
         FROM (SELECT *, kwdb_internal.range_stats(start_key) AS stats FROM ({listed}))"
    )
}

/// Selects the lease holders of the listed ranges, which makes a range without a leader elect one. This waits
/// for one election after another. The statements of [`touch`] do not.
fn select_touch(stores: &[StoreId], ranges: &[RangeId], limit: u32) -> String {
    let listed = select_listed_ranges(stores, ranges, limit);
    format!("SELECT present, range_id, kwdb_internal.lease_holder(start_key) AS lease_store FROM ({listed})")
}

/// Selects up to `limit` ranges: first those that are being copied, then `ranges`, then those on `stores`.
/// Ranges of a dropped time-series database come last, unless they are being copied.
fn select_listed_ranges(stores: &[StoreId], ranges: &[RangeId], limit: u32) -> String {
    let stores = format_id_array(stores.iter().map(|store| store.0));
    let ranges = format_id_array(ranges.iter().map(|range| range.0));
    // A range that is being copied has a learner. In `ORDER BY`, false sorts before true.
    format!(
        "SELECT {RANGE_COLUMNS}, start_key \
         FROM kwdb_internal.ranges_no_leases \
         WHERE replicas && {stores} OR range_id = ANY ({ranges}) OR NOT {NO_LEARNER} \
         ORDER BY {NO_LEARNER}, {DROPPED_SERIES}, NOT (range_id = ANY ({ranges})), range_id LIMIT {limit}"
    )
}

/// Selects how many bytes of a time-series database each node has: compressed (`bytes`) and uncompressed
/// (`logical_bytes`).
fn select_blocks(database: &str) -> String {
    let database = identifier(database);
    format!(
        "SELECT true AS present, node_id, block_size AS bytes, \
         (block_size * compression_ratio::DECIMAL)::INT8 AS logical_bytes \
         FROM [SHOW DISTRIBUTION FROM DATABASE {database}] \
         WHERE node_id <> 'total'"
    )
}

fn select_columns(database: &str) -> String {
    let name = literal(database);
    let database = identifier(database);
    format!(
        "SELECT true AS present, t.table_id, c.ordinal_position, c.column_name AS name, \
         c.kwdb_sql_type AS sql_type, c.column_name = ANY (t.all_tags) AS is_tag, \
         c.column_name = ANY (t.primary_tags) AS is_primary_tag, d.partition_days \
         FROM {database}.information_schema.columns AS c \
         JOIN (SELECT table_id, table_name, array_agg(tag_name) AS all_tags, \
         array_agg(tag_name) FILTER (WHERE is_primary) AS primary_tags \
         FROM kwdb_internal.kwdb_attributes WHERE db_name = {name} \
         GROUP BY table_id, table_name) AS t ON t.table_name = c.table_name AND c.table_schema = 'public' \
         CROSS JOIN (SELECT substring(create_statement, 'partition interval ([0-9]+)d') AS partition_days \
         FROM [SHOW CREATE DATABASE {database}]) AS d"
    )
}

fn select_row_counts(replicas: &[(RangeId, NodeId)]) -> String {
    let ranges = format_id_array(replicas.iter().map(|(range, _)| range.0));
    let nodes = format_id_array(replicas.iter().map(|(_, node)| node.0));
    format!(
        "SELECT true AS present, place, node_id, get_range_count(range_id, node_id) AS row_count \
         FROM ROWS FROM (unnest({ranges}), unnest({nodes})) WITH ORDINALITY AS t (range_id, node_id, place)"
    )
}

/// The time is a literal, so that the primary key limits the scan. If no range has changed, the outer join
/// still gives one row, without a range.
fn select_range_log(since: Timestamp) -> String {
    let since = since.max(Timestamp::UNIX_EPOCH).strftime("%Y-%m-%d %H:%M:%S%.6f+00:00");
    format!(
        "SELECT true AS present, o.oldest, (SELECT value FROM kwdb_internal.cluster_settings \
         WHERE variable = 'server.rangelog.ttl') AS retention, c.range_id, c.changed_at \
         FROM (SELECT min(timestamp) AS oldest FROM system.rangelog) AS o \
         LEFT JOIN (SELECT range_id, max(timestamp) AS changed_at \
         FROM (SELECT unnest(ARRAY[\"rangeID\", \"otherRangeID\"]) AS range_id, timestamp \
         FROM system.rangelog WHERE timestamp >= '{since}'::TIMESTAMP) \
         WHERE range_id IS NOT NULL GROUP BY range_id) AS c ON true"
    )
}

fn select_settings(table: &str, names: &[String]) -> String {
    let list = names.iter().map(|name| literal(&name.to_lowercase())).collect::<Vec<_>>().join(", ");
    format!(
        "SELECT true AS present, variable, value \
         FROM {table} \
         WHERE variable = ANY (ARRAY[{list}]::STRING[])"
    )
}

/// Returns the query for which [`sql`] produces `text`, or `None` for any other text.
///
/// This lets a simulated server answer the queries without a SQL engine.
pub fn query_of(text: &str) -> Option<Query> {
    let text = text.trim().trim_end_matches(';').trim_end();

    let mut candidates = vec![
        Query::Cluster,
        Query::Liveness,
        Query::Nodes,
        Query::Stores,
        Query::Ranges,
        Query::Zones,
        Query::Jobs,
        Query::StartFlags,
        Query::Streams,
        Query::Pipes,
        Query::Sizes,
        Query::Abandoned,
        Query::Statements,
        Query::Connections,
        Query::Retentions,
        Query::Tables,
        Query::CommitLatencies,
        Query::WaitingClients,
        Query::Canary { table: latencies::table_of_canary(text) },
    ];
    candidates.extend(guess_queries_with_arguments(text));

    candidates.into_iter().find(|query| sql(query) == text)
}

/// Returns the queries from which the SQL `text` may have been built, with the ids, names and limit that
/// occur in it. For example, a list of ids and a `LIMIT` suggest both `Moves` and `Touch`. The caller
/// keeps only the query whose SQL equals `text`.
fn guess_queries_with_arguments(text: &str) -> Vec<Query> {
    let mut candidates = Vec::new();

    if text.contains("unnest(ARRAY[") {
        candidates.extend(parse_id_array(text, StoreId).map(Query::ReplicaCounts));
    }

    if let Some(limit) = parse_limit(text)
        && let Some(stores) = parse_id_array(text, StoreId)
    {
        candidates.push(Query::RangesOn { stores: stores.clone(), limit });
        if let Some((_, rest)) = text.split_once("range_id = ANY")
            && let Some(ranges) = parse_id_array(rest, RangeId)
        {
            candidates.push(Query::Touch { stores: stores.clone(), ranges: ranges.clone(), limit });
            candidates.push(Query::Moves { stores, ranges, limit });
        }
    }

    if text.contains("WHERE range_id = ANY") {
        candidates.extend(parse_id_array(text, RangeId).map(Query::LeasesOf));
    }

    if let Some((_, list)) = text.split_once("WHERE variable = ANY (ARRAY[") {
        candidates.extend(parse_literals(list).map(Query::Settings));
        candidates.extend(parse_literals(list).map(Query::StoredSettings));
    }

    if let Some((ranges, nodes)) = text.split_once("), unnest(")
        && let Some((ranges, nodes)) = parse_id_array(ranges, RangeId).zip(parse_id_array(nodes, NodeId))
    {
        candidates.push(Query::RowCounts(ranges.into_iter().zip(nodes).collect()));
    }

    if let Some((_, rest)) = text.split_once("WHERE timestamp >= ")
        && let Some((since, _)) = split_first_literal(rest)
    {
        candidates.extend(since.parse().ok().map(|since| Query::RangeLog { since }));
    }

    if let Some((_, rest)) = text.split_once("WHERE db_name = ") {
        candidates.extend(split_first_literal(rest).map(|(database, _)| Query::Columns(database)));
    }

    if let Some((_, rest)) = text.split_once("FROM DATABASE \"")
        && let Some((database, _)) = rest.rsplit_once('"')
    {
        candidates.push(Query::Blocks(database.replace("\"\"", "\"")));
    }
    candidates
}

/// Parses the text rows of an answer into typed rows.
///
/// Columns are found by name, so their order and extra columns do not matter. A missing column and a NULL
/// both become `None` if the row type allows it.
pub fn parse<C: AsRef<str>>(
    query: &Query,
    gateway: &Address,
    columns: &[C],
    rows: &[Vec<Option<String>>],
) -> Result<Answer, StatementError> {
    let table = Table::new(name(query), columns, rows)?;
    let null_error = |column: &str| StatementError::Null { query: name(query), column: column.to_owned() };

    let head = table.first_row()?;
    let server_time = head.timestamp("server_time")?.ok_or_else(|| null_error("server_time"))?;
    if omits_rows_unless_admin(query) && head.bool("is_admin")? == Some(false) {
        return Err(StatementError::NotAdmin { query: name(query) });
    }

    let rows = match query {
        Query::Cluster => {
            let row = table.parse_rows(row::parse_cluster)?.into_iter().next();
            Rows::Cluster(row.ok_or_else(|| null_error("present"))?)
        }
        Query::Liveness => Rows::Liveness(table.parse_rows(row::parse_liveness)?),
        Query::Nodes => Rows::Nodes(table.parse_rows(row::parse_node)?),
        Query::Stores => Rows::Stores(table.parse_rows(row::parse_store)?),
        Query::Ranges | Query::RangesOn { .. } => Rows::Ranges(table.parse_rows(row::parse_range)?),
        Query::ReplicaCounts(_) => Rows::ReplicaCounts(table.parse_rows(row::parse_replica_count)?),
        Query::LeasesOf(_) | Query::Touch { .. } => Rows::Leases(table.parse_rows(row::parse_lease)?),
        Query::Zones => Rows::Zones(table.parse_rows(row::parse_zone)?),
        Query::Jobs => Rows::Jobs(table.parse_rows(row::parse_job)?),
        Query::Settings(_) | Query::StoredSettings(_) => {
            Rows::Settings(table.parse_rows(row::parse_setting)?)
        }
        Query::StartFlags => Rows::StartFlags(table.parse_rows(row::parse_start_flags)?),
        Query::Streams => Rows::Streams(table.parse_rows(row::parse_stream)?),
        Query::Pipes => Rows::Streams(table.parse_rows(row::parse_pipe)?),
        Query::Moves { .. } => Rows::Moves(table.parse_rows(row::parse_move)?),
        Query::Sizes => Rows::Sizes(table.parse_rows(row::parse_size)?),
        Query::Blocks(_) => Rows::Blocks(table.parse_rows(row::parse_blocks)?),
        Query::RowCounts(_) => Rows::RowCounts(table.parse_rows(row::parse_row_count)?),
        Query::Retentions => Rows::Retentions(table.parse_rows(|cells| cells.required_number("table_id"))?),
        Query::Columns(_) => Rows::Columns(table.parse_rows(row::parse_column)?),
        Query::Tables => Rows::Tables(table.parse_rows(tables::parse)?),
        Query::Abandoned => Rows::Abandoned(table.parse_rows(row::parse_abandoned)?),
        Query::RangeLog { .. } => Rows::RangeLog(row::parse_range_log(&table)?),
        Query::Connections => Rows::Connections(table.parse_rows(row::parse_connections)?),
        Query::Statements => Rows::Statements(table.parse_rows(row::parse_statements)?),
        Query::Canary { .. } => Rows::Canary,
        Query::CommitLatencies => Rows::CommitLatencies(table.parse_rows(latencies::parse)?),
        Query::WaitingClients => Rows::WaitingClients(head.required_number("statements")?),
    };
    Ok(Answer { gateway: gateway.clone(), server_time, rows })
}

/// Encodes `rows` as text rows, with the columns of [`columns`].
///
/// This is the inverse of [`parse`], for simulated servers. It reports that the user has the admin role. If
/// `rows` does not match `query`, the answer is empty.
pub fn encode(
    query: &Query,
    rows: &Rows,
    server_time: Timestamp,
) -> (&'static [&'static str], Vec<Vec<Option<String>>>) {
    let columns = columns(query);
    // Every row begins with the same head: the server's time and, for some queries, `is_admin`.
    let mut head = vec![Some(cell::format_timestamp(server_time))];
    if omits_rows_unless_admin(query) {
        let is_admin = Some("true".to_owned());
        head.push(is_admin);
    }

    let mut encoded = Vec::new();
    for cells in encode_cells(rows) {
        let present = Some("true".to_owned());
        let mut row = head.clone();
        row.push(present);
        row.extend(cells);
        encoded.push(row);
    }

    // An empty answer of a real server still has one row with the head. Its other columns, including
    // `present`, are NULL.
    if encoded.is_empty() {
        encoded.push(head);
    }
    for row in &mut encoded {
        row.resize(columns.len(), None);
    }
    (columns, encoded)
}

/// Formats the values of each row as text, without the leading columns that `encode` adds.
fn encode_cells(rows: &Rows) -> Vec<Vec<Option<String>>> {
    match rows {
        Rows::Cluster(row) => vec![row::cluster_cells(row)],
        Rows::Liveness(rows) => rows.iter().map(row::liveness_cells).collect(),
        Rows::Nodes(rows) => rows.iter().map(row::node_cells).collect(),
        Rows::Stores(rows) => rows.iter().map(row::store_cells).collect(),
        Rows::Ranges(rows) => rows.iter().map(row::range_cells).collect(),
        Rows::ReplicaCounts(rows) => {
            rows.iter().map(|r| vec![Some(r.store_id.0.to_string()), Some(r.replicas.to_string())]).collect()
        }
        Rows::Leases(rows) => rows.iter().map(row::lease_cells).collect(),
        Rows::Zones(rows) => rows.iter().map(row::zone_cells).collect(),
        Rows::Jobs(rows) => rows.iter().map(row::job_cells).collect(),
        Rows::Settings(rows) => {
            rows.iter().map(|r| vec![Some(r.name.clone()), Some(r.value.clone())]).collect()
        }
        Rows::StartFlags(rows) => rows.iter().map(row::start_flags_cells).collect(),
        Rows::Streams(rows) => rows.iter().map(row::stream_cells).collect(),
        Rows::Moves(rows) => rows.iter().map(row::move_cells).collect(),
        Rows::Connections(rows) => rows.iter().map(row::connections_cells).collect(),
        Rows::Sizes(rows) => rows.iter().map(row::size_cells).collect(),
        Rows::Statements(rows) => rows.iter().map(row::statements_cells).collect(),
        Rows::Blocks(rows) => rows.iter().map(row::blocks_cells).collect(),
        Rows::RowCounts(rows) => rows.iter().map(row::row_count_cells).collect(),
        Rows::Columns(rows) => rows.iter().map(row::column_cells).collect(),
        Rows::Tables(rows) => rows.iter().map(tables::cells).collect(),
        Rows::Canary => Vec::new(),
        Rows::WaitingClients(count) => vec![vec![Some(count.to_string())]],
        Rows::CommitLatencies(rows) => rows.iter().map(latencies::cells).collect(),
        Rows::Retentions(ids) => ids.iter().map(|id| vec![Some(id.to_string())]).collect(),
        Rows::RangeLog(log) => row::range_log_cells(log),
        Rows::Abandoned(rows) => rows
            .iter()
            .map(|r| vec![Some(r.range_id.0.to_string()), r.at.map(cell::format_timestamp)])
            .collect(),
    }
}

/// SQL condition for ranges that a server may safely be asked to process. It excludes ranges with a learner,
/// because the server would remove the learner and so abort the copy (`AllocatorRemoveLearner`,
/// allocator.go). It excludes time-series ranges, which need the further facts of [`Query::Moves`].
const QUEUEABLE: &str =
    "array_length(learner_replicas, 1) IS NULL AND range_type IS DISTINCT FROM 'TS_RANGE'";

/// SQL condition for the ranges of a dropped time-series database.
const DROPPED_SERIES: &str = "(range_type = 'TS_RANGE' AND table_name <> '' AND database_name = '')";

const NO_LEARNER: &str = "(array_length(learner_replicas, 1) IS NULL)";

const RANGE_COLUMNS: &str = "\
    true AS present, range_id, range_type, start_pretty, table_id, database_name, table_name, \
    index_name, replicas, learner_replicas";

fn format_id_array(ids: impl Iterator<Item = impl ToString>) -> String {
    let list = ids.map(|id| id.to_string()).collect::<Vec<_>>().join(", ");
    format!("ARRAY[{list}]::INT8[]")
}

/// Parses the first array that [`format_id_array`] wrote in a statement.
fn parse_id_array<N: std::str::FromStr, T>(text: &str, make: fn(N) -> T) -> Option<Vec<T>> {
    let (_, rest) = text.split_once("ARRAY[")?;
    let (list, _) = rest.split_once(']')?;
    let ids = list.split(',').map(str::trim).filter(|id| !id.is_empty());
    ids.map(|id| id.parse().ok().map(make)).collect()
}

/// Parses a list of literals such as `'a', 'it''s'`, up to the closing bracket.
fn parse_literals(text: &str) -> Option<Vec<String>> {
    let mut values = Vec::new();
    let mut rest = text;
    while !rest.starts_with(']') {
        let (value, after) = split_first_literal(rest)?;
        values.push(value);
        rest = after.strip_prefix(", ").unwrap_or(after);
    }
    Some(values)
}

/// Splits off the SQL string with which `text` begins. For `'it''s', 'b'`, returns `it's` and `, 'b'`.
fn split_first_literal(text: &str) -> Option<(String, &str)> {
    split_quoted(text, '\'')
}

fn split_quoted(text: &str, quote: char) -> Option<(String, &str)> {
    let mut rest = text.strip_prefix(quote)?;
    let mut value = String::new();
    loop {
        let (piece, after_quote) = rest.split_once(quote)?;
        value.push_str(piece);

        // A quote ends the text unless it is doubled.
        let Some(after_second_quote) = after_quote.strip_prefix(quote) else {
            return Some((value, after_quote));
        };
        value.push(quote);
        rest = after_second_quote;
    }
}

fn parse_limit(text: &str) -> Option<u32> {
    let (_, rest) = text.split_once(" LIMIT ")?;
    rest.split(')').next()?.parse().ok()
}

#[cfg(test)]
mod tests;
