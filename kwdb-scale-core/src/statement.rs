//! The SQL text of each [`Query`], and conversions between text rows and typed [`Rows`].
//!
//! This module performs no I/O. A transport sends [`sql`] with the *simple* query protocol and passes the
//! result to [`parse`]. With that protocol every value arrives as text, so no type has to be looked up in the
//! catalogue. The simulator recognises a statement with [`query_of`] and answers it with [`encode`].
//!
//! Every statement has the same form: one row with the server's clock, `LEFT JOIN`ed with the requested rows.
//! The result therefore contains the clock even if no rows match, in which case the column `present` is NULL.
//! Every column is cast to `STRING`. The dialect is that of KWDB 2.2.1 to 3.2.1 (CockroachDB 20.1). All
//! statements are read-only, and access only `kwdb_internal`, `system.rangelog`, `system.settings`, the
//! ids in `system.zones` and `SHOW DISTRIBUTION`. All except [`Query::Cluster`] require the admin role.
//!
//! `kwdb_internal.ranges` is never used, because it contacts every leaseholder and hangs on an unavailable
//! range. `ranges_no_leases` scans only the meta ranges. It lists learners and voters, including the incoming
//! voters of a joint configuration. It omits the *outgoing* voters of an unfinished joint configuration, so a
//! single count of zero does not prove that a store is empty, and callers take several samples.

mod cell;
mod row;

use std::fmt::Write as _;

use jiff::Timestamp;

use crate::port_error::{PortError, PortErrorKind};
use crate::rows::{Answer, Query, Rows, identifier};
use crate::topology::{Address, RangeId, StoreId};
use cell::Table;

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
        "{query}: the user does not have the admin role, so rows are left out (cure: GRANT admin TO the user)"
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
        Query::LeasesOn { .. } => "leases of ranges on stores",
        Query::LeasesOf(_) => "leases of ranges",
        Query::Zones => "zones",
        Query::Jobs => "jobs",
        Query::Settings(_) => "settings",
        Query::StoredSettings(_) => "stored settings",
        Query::StartFlags => "start flags",
        Query::Streams => "streams",
        Query::Moves { .. } => "moving ranges",
        Query::Sizes => "sizes of stores",
        Query::Abandoned => "abandoned copies",
        Query::Statements => "statements",
        Query::Blocks(_) => "time-series blocks",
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
        Query::Ranges | Query::RangesOn { .. } => MOVE_COLUMNS.split_at(MOVE_COLUMNS.len() - 2).0,
        Query::Moves { .. } => MOVE_COLUMNS,
        Query::Statements => &["server_time", "present", "node_id", "runs_export"],
        Query::Blocks(_) => &["server_time", "present", "node_id", "bytes", "logical_bytes"],
        Query::Abandoned => &["server_time", "present", "range_id", "removed_at"],
        Query::Sizes => &["server_time", "present", "store_id", "logical_bytes", "largest_replica"],
        Query::ReplicaCounts(_) => &["server_time", "present", "store_id", "replicas"],
        Query::LeasesOn { .. } | Query::LeasesOf(_) => &["server_time", "present", "range_id", "lease_store"],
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
        Query::Jobs => {
            &["server_time", "is_admin", "present", "job_id", "job_type", "status", "description", "made_by"]
        }
        Query::Settings(_) | Query::StoredSettings(_) => &["server_time", "present", "variable", "value"],
        Query::StartFlags => &["server_time", "present", "node_id", "args"],
        Query::Streams => &["server_time", "present", "name", "status", "end_time"],
    }
}

/// Returns the read-only statement for a query, without a trailing semicolon.
pub fn sql(query: &Query) -> String {
    let (rows, order) = match query {
        Query::Cluster => (
            "SELECT true AS present, kwdb_internal.cluster_id() AS cluster_id, max(node_id) AS gateway_node, \
             max(CASE WHEN field = 'Version' THEN value END) AS build, kwdb_internal.is_admin() AS is_admin \
             FROM kwdb_internal.node_build_info"
                .to_owned(),
            "r.gateway_node",
        ),
        Query::Liveness => (
            "SELECT true AS present, node_id, epoch, expiration, draining, decommissioning, upgrading, updated_at \
             FROM kwdb_internal.gossip_liveness"
                .to_owned(),
            "r.node_id",
        ),
        Query::Nodes => (
            "SELECT true AS present, node_id, advertise_address AS address, advertise_sql_address AS sql_address, \
             locality, start_mode, build_tag, started_at, is_live, ranges, leases FROM kwdb_internal.gossip_nodes"
                .to_owned(),
            "r.node_id",
        ),
        Query::Stores => (
            "SELECT true AS present, s.node_id, s.store_id, s.capacity, s.available, s.used, s.range_count, \
             s.lease_count, (s.metrics->>'ranges.unavailable')::DECIMAL::INT8 AS ranges_unavailable, \
             (s.metrics->>'ranges.underreplicated')::DECIMAL::INT8 AS ranges_underreplicated, \
             (s.metrics->>'queue.replicate.purgatory')::DECIMAL::INT8 AS replicate_purgatory, \
             (s.metrics->>'queue.replicate.pending')::DECIMAL::INT8 AS replicate_pending, n.updated_at, \
             n.started_at, n.address AS node_address FROM kwdb_internal.kv_store_status AS s \
             LEFT JOIN kwdb_internal.kv_node_status AS n ON n.node_id = s.node_id"
                .to_owned(),
            "r.store_id",
        ),
        Query::Ranges => (format!("SELECT {RANGE_COLUMNS} FROM kwdb_internal.ranges_no_leases"), "r.range_id"),
        Query::ReplicaCounts(stores) => {
            let list = ids(stores.iter().map(|s| s.0));
            (
                format!(
                    "SELECT true AS present, a.store_id, COALESCE(c.replicas, 0) AS replicas \
                     FROM (SELECT unnest({list}) AS store_id) AS a \
                     LEFT JOIN (SELECT u.store_id, count(*) AS replicas \
                     FROM (SELECT unnest(array_cat(replicas, learner_replicas)) AS store_id \
                     FROM kwdb_internal.ranges_no_leases) AS u GROUP BY u.store_id) AS c \
                     ON c.store_id = a.store_id"
                ),
                "r.store_id",
            )
        },
        Query::RangesOn { stores, limit } => {
            let list = ids(stores.iter().map(|s| s.0));
            (
                format!(
                    "SELECT {RANGE_COLUMNS} FROM kwdb_internal.ranges_no_leases \
                     WHERE array_cat(replicas, learner_replicas) && {list} ORDER BY {NO_LEARNER}, range_id LIMIT {limit}"
                ),
                "r.range_id",
            )
        },
        Query::LeasesOn { stores, limit } => {
            let list = ids(stores.iter().map(|s| s.0));
            (
                format!(
                    "SELECT true AS present, range_id, kwdb_internal.lease_holder(start_key) AS lease_store \
                     FROM (SELECT range_id, start_key FROM kwdb_internal.ranges_no_leases \
                     WHERE array_cat(replicas, learner_replicas) && {list} AND {QUEUEABLE} \
                     ORDER BY range_id LIMIT {limit})"
                ),
                "r.range_id",
            )
        },
        Query::LeasesOf(ranges) => {
            let list = ids(ranges.iter().map(|r| r.0));
            (
                format!(
                    "SELECT true AS present, range_id, kwdb_internal.lease_holder(start_key) AS lease_store \
                     FROM (SELECT range_id, start_key FROM kwdb_internal.ranges_no_leases \
                     WHERE range_id = ANY ({list}) AND {QUEUEABLE})"
                ),
                "r.range_id",
            )
        }
        Query::Moves { stores, ranges, limit } => {
            let (stores, ranges) = (ids(stores.iter().map(|s| s.0)), ids(ranges.iter().map(|r| r.0)));
            (
                format!(
                    "SELECT {RANGE_COLUMNS}, kwdb_internal.lease_holder(start_key) AS lease_store, \
                     (stats->>'key_bytes')::INT8 + (stats->>'val_bytes')::INT8 AS bytes \
                     FROM (SELECT *, kwdb_internal.range_stats(start_key) AS stats \
                     FROM (SELECT {RANGE_COLUMNS}, start_key FROM kwdb_internal.ranges_no_leases \
                     WHERE replicas && {stores} OR range_id = ANY ({ranges}) OR NOT {NO_LEARNER} \
                     ORDER BY {NO_LEARNER}, NOT (range_id = ANY ({ranges})), range_id LIMIT {limit}))"
                ),
                "r.range_id",
            )
        }
        // The last condition excludes replaced replicas, which are logged with the same reason but are not
        // the newest replica of their range. KWDB does not turn now() into an index constraint, so the LIMIT
        // prevents a scan of the whole log. The limit is far above the number of events between two polls.
        Query::Abandoned => (
            "SELECT true AS present, \"rangeID\" AS range_id, timestamp AS removed_at \
             FROM (SELECT \"rangeID\", timestamp, info FROM system.rangelog ORDER BY timestamp DESC LIMIT 2000) \
             WHERE timestamp > timezone('UTC', now() - INTERVAL '1m') AND info LIKE '%abandoned learner%' \
             AND (info::JSONB->'RemovedReplica'->>'replica_id')::INT8 + 1 = (info::JSONB->'UpdatedDesc'->>'next_replica_id')::INT8"
                .to_owned(),
            "r.range_id",
        ),
        // A node that does not answer has one row, without a query id (populateQueriesTable in sql/kwdb_internal.go).
        Query::Statements => (
            "SELECT true AS present, node_id, bool_or(CASE WHEN query_id IS NOT NULL THEN query LIKE 'EXPORT %' END) AS runs_export \
             FROM kwdb_internal.cluster_queries GROUP BY node_id"
                .to_owned(),
            "r.node_id",
        ),
        Query::Sizes => (
            "SELECT true AS present, store_id, logical_bytes, (bytes_per_replica->>'PMax')::DECIMAL::INT8 AS largest_replica \
             FROM kwdb_internal.kv_store_status"
                .to_owned(),
            "r.store_id",
        ),
        Query::Blocks(database) => (
            format!(
                "SELECT true AS present, node_id, block_size AS bytes, \
                 (block_size * compression_ratio::DECIMAL)::INT8 AS logical_bytes \
                 FROM [SHOW DISTRIBUTION FROM DATABASE {}] WHERE node_id <> 'total'",
                identifier(database)
            ),
            "r.node_id",
        ),
        Query::Zones => (
            "WITH z AS (SELECT true AS present, zone_id, subzone_id, target, range_name, database_name, table_name, \
             index_name, partition_name, raw_config_sql, full_config_sql FROM kwdb_internal.zones) \
             SELECT * FROM z UNION ALL SELECT true, id, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL \
             FROM system.zones WHERE id NOT IN (SELECT zone_id FROM z)"
                .to_owned(),
            "r.zone_id, r.subzone_id",
        ),
        Query::Jobs => (
            "SELECT true AS present, job_id, COALESCE(job_type, 'UNKNOWN') AS job_type, status, description, \
             created_by_type AS made_by FROM kwdb_internal.jobs WHERE status NOT IN ('succeeded', 'failed', 'canceled', 'cancelled')"
                .to_owned(),
            "r.job_id",
        ),
        Query::Settings(names) | Query::StoredSettings(names) => {
            let table = match query {
                Query::Settings(_) => "kwdb_internal.cluster_settings",
                _ => "(SELECT name AS variable, value FROM system.settings)",
            };
            let list = names.iter().map(|n| literal(&n.to_lowercase())).collect::<Vec<_>>().join(", ");
            (
                format!(
                    "SELECT true AS present, variable, value FROM {table} \
                     WHERE variable = ANY (ARRAY[{list}]::STRING[])"
                ),
                "r.variable",
            )
        },
        Query::StartFlags => {
            ("SELECT true AS present, node_id, args FROM kwdb_internal.kv_node_status".to_owned(), "r.node_id")
        }
        Query::Streams => {
            ("SELECT true AS present, name, status, end_time FROM kwdb_internal.kwdb_streams".to_owned(), "r.name")
        }
    };
    let columns = columns(query);
    let is_head = |column: &str| {
        column == "server_time" || (column == "is_admin" && matches!(query, Query::Zones | Query::Jobs))
    };
    let mut text = String::from("SELECT ");
    for (i, column) in columns.iter().enumerate() {
        let from = if is_head(column) { "h" } else { "r" };
        let comma = if i == 0 { "" } else { ", " };
        let _ = write!(text, "{comma}{from}.{column}::STRING AS {column}");
    }
    let head = if columns.iter().any(|c| *c == "is_admin" && is_head(c)) {
        "now() AS server_time, kwdb_internal.is_admin() AS is_admin"
    } else {
        "now() AS server_time"
    };
    let _ = write!(text, " FROM (SELECT {head}) AS h LEFT JOIN ({rows}) AS r ON true ORDER BY {order}");
    text
}

/// Returns the query for which [`sql`] produces `text`, or `None` for any other text.
///
/// This lets a simulated server answer the queries without a SQL engine.
pub fn query_of(text: &str) -> Option<Query> {
    let text = text.trim().trim_end_matches(';').trim_end();
    let stores = || listed(text, StoreId);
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
        Query::Sizes,
        Query::Abandoned,
        Query::Statements,
    ];
    if text.contains("unnest(ARRAY[") {
        candidates.extend(stores().map(Query::ReplicaCounts));
    }
    if let Some((_, limit)) = text.split_once(" LIMIT ") {
        let limit = limit.split(')').next().and_then(|n| n.parse().ok());
        candidates.extend(stores().zip(limit).map(|(stores, limit)| Query::RangesOn { stores, limit }));
        candidates.extend(stores().zip(limit).map(|(stores, limit)| Query::LeasesOn { stores, limit }));
        let ranges = text.split_once("range_id = ANY").and_then(|(_, rest)| listed(rest, RangeId));
        candidates.extend(stores().zip(ranges).zip(limit).map(|((stores, ranges), limit)| Query::Moves {
            stores,
            ranges,
            limit,
        }));
    }
    if text.contains("WHERE range_id = ANY") {
        candidates.extend(listed(text, RangeId).map(Query::LeasesOf));
    }
    if let Some((_, list)) = text.split_once("WHERE variable = ANY (ARRAY[") {
        candidates.extend(literals(list).map(Query::Settings));
        candidates.extend(literals(list).map(Query::StoredSettings));
    }
    if let Some((_, rest)) = text.split_once("FROM DATABASE \"")
        && let Some((database, _)) = rest.rsplit_once('"')
    {
        candidates.push(Query::Blocks(database.replace("\"\"", "\"")));
    }
    candidates.into_iter().find(|query| sql(query) == text)
}

/// Quotes a string as a SQL literal: `it's` becomes `'it''s'`. KWDB does not treat a backslash in it as an
/// escape.
pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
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
    let server_time = table.first()?.timestamp("server_time")?;
    let server_time =
        server_time.ok_or(StatementError::Null { query: name(query), column: "server_time".to_owned() })?;
    if matches!(query, Query::Zones | Query::Jobs) && table.first()?.bool("is_admin")? == Some(false) {
        return Err(StatementError::NotAdmin { query: name(query) });
    }
    let rows = match query {
        Query::Cluster => Rows::Cluster(
            table
                .each(row::cluster)?
                .into_iter()
                .next()
                .ok_or(StatementError::Null { query: name(query), column: "present".to_owned() })?,
        ),
        Query::Liveness => Rows::Liveness(table.each(row::liveness)?),
        Query::Nodes => Rows::Nodes(table.each(row::node)?),
        Query::Stores => Rows::Stores(table.each(row::store)?),
        Query::Ranges | Query::RangesOn { .. } => Rows::Ranges(table.each(row::range)?),
        Query::ReplicaCounts(_) => Rows::ReplicaCounts(table.each(row::replica_count)?),
        Query::LeasesOn { .. } | Query::LeasesOf(_) => Rows::Leases(table.each(row::lease)?),
        Query::Zones => Rows::Zones(table.each(row::zone)?),
        Query::Jobs => Rows::Jobs(table.each(row::job)?),
        Query::Settings(_) | Query::StoredSettings(_) => Rows::Settings(table.each(row::setting)?),
        Query::StartFlags => Rows::StartFlags(table.each(row::start_flags)?),
        Query::Streams => Rows::Streams(table.each(row::stream)?),
        Query::Moves { .. } => Rows::Moves(table.each(row::moving)?),
        Query::Sizes => Rows::Sizes(table.each(row::size)?),
        Query::Blocks(_) => Rows::Blocks(table.each(row::blocks)?),
        Query::Abandoned => Rows::Abandoned(table.each(row::abandoned)?),
        Query::Statements => Rows::Statements(table.each(row::statements)?),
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
    let values: Vec<Vec<Option<String>>> = match (query, rows) {
        (Query::Cluster, Rows::Cluster(row)) => vec![row::cluster_cells(row)],
        (Query::Liveness, Rows::Liveness(rows)) => rows.iter().map(row::liveness_cells).collect(),
        (Query::Nodes, Rows::Nodes(rows)) => rows.iter().map(row::node_cells).collect(),
        (Query::Stores, Rows::Stores(rows)) => rows.iter().map(row::store_cells).collect(),
        (Query::Ranges | Query::RangesOn { .. }, Rows::Ranges(rows)) => {
            rows.iter().map(row::range_cells).collect()
        }
        (Query::ReplicaCounts(_), Rows::ReplicaCounts(rows)) => {
            rows.iter().map(|r| vec![Some(r.store_id.0.to_string()), Some(r.replicas.to_string())]).collect()
        }
        (Query::LeasesOn { .. } | Query::LeasesOf(_), Rows::Leases(rows)) => {
            rows.iter().map(row::lease_cells).collect()
        }
        (Query::Zones, Rows::Zones(rows)) => rows.iter().map(row::zone_cells).collect(),
        (Query::Jobs, Rows::Jobs(rows)) => rows.iter().map(row::job_cells).collect(),
        (Query::Settings(_) | Query::StoredSettings(_), Rows::Settings(rows)) => {
            rows.iter().map(|r| vec![Some(r.name.clone()), Some(r.value.clone())]).collect()
        }
        (Query::StartFlags, Rows::StartFlags(rows)) => rows.iter().map(row::start_flags_cells).collect(),
        (Query::Streams, Rows::Streams(rows)) => rows.iter().map(row::stream_cells).collect(),
        (Query::Moves { .. }, Rows::Moves(rows)) => rows.iter().map(row::moving_cells).collect(),
        (Query::Sizes, Rows::Sizes(rows)) => rows.iter().map(row::size_cells).collect(),
        (Query::Statements, Rows::Statements(rows)) => rows.iter().map(row::statements_cells).collect(),
        (Query::Blocks(_), Rows::Blocks(rows)) => rows.iter().map(row::blocks_cells).collect(),
        (Query::Abandoned, Rows::Abandoned(rows)) => {
            rows.iter().map(|r| vec![Some(r.range_id.0.to_string()), r.at.map(cell::timestamp)]).collect()
        }
        _ => Vec::new(),
    };
    let mut head = vec![Some(cell::timestamp(server_time))];
    if matches!(query, Query::Zones | Query::Jobs) {
        head.push(Some("true".to_owned()));
    }
    let row = |present: Option<String>, values: Vec<Option<String>>| {
        let mut row = head.clone();
        row.push(present);
        row.extend(values);
        row.resize(columns.len(), None);
        row
    };
    let mut out: Vec<_> = values.into_iter().map(|v| row(Some("true".to_owned()), v)).collect();
    if out.is_empty() {
        out.push(row(None, Vec::new()));
    }
    (columns, out)
}

/// SQL condition for ranges that a server may safely be asked to process. It excludes ranges with a learner,
/// because the server would remove the learner and so abort the copy (`AllocatorRemoveLearner`,
/// allocator.go). It excludes time-series ranges, which need the further facts of [`Query::Moves`].
const QUEUEABLE: &str =
    "array_length(learner_replicas, 1) IS NULL AND range_type IS DISTINCT FROM 'TS_RANGE'";

const NO_LEARNER: &str = "(array_length(learner_replicas, 1) IS NULL)";

const RANGE_COLUMNS: &str = "true AS present, range_id, range_type, start_pretty, table_id, database_name, table_name, \
                             index_name, replicas, learner_replicas";

fn ids(ids: impl Iterator<Item = impl ToString>) -> String {
    let list = ids.map(|id| id.to_string()).collect::<Vec<_>>().join(", ");
    format!("ARRAY[{list}]::INT8[]")
}

/// Parses the first array that [`ids`] wrote in a statement.
fn listed<N: std::str::FromStr, T>(text: &str, make: fn(N) -> T) -> Option<Vec<T>> {
    let (_, rest) = text.split_once("ARRAY[")?;
    let (list, _) = rest.split_once(']')?;
    let ids = list.split(',').map(str::trim).filter(|id| !id.is_empty());
    ids.map(|id| id.parse().ok().map(make)).collect()
}

/// Parses a list of literals such as `'a', 'it''s'`, up to the closing bracket.
fn literals(text: &str) -> Option<Vec<String>> {
    let mut out = Vec::new();
    let mut rest = text;
    loop {
        if rest.starts_with(']') {
            return Some(out);
        }
        rest = rest.strip_prefix('\'')?;
        let mut value = String::new();
        loop {
            let (piece, after) = rest.split_once('\'')?;
            value.push_str(piece);
            match after.strip_prefix('\'') {
                Some(more) => {
                    value.push('\'');
                    rest = more;
                }
                None => {
                    rest = after;
                    break;
                }
            }
        }
        out.push(value);
        rest = rest.strip_prefix(", ").unwrap_or(rest);
    }
}

#[cfg(test)]
mod tests;
