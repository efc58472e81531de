//! For each query, a function that parses a row from text values, and one (`*_cells`) that formats it in
//! column order.

use super::StatementError;
use super::cell::{self, Cells, Table};
use crate::fact::Fact;
use crate::rows::{
    AbandonedRow, BlocksRow, ClusterRow, ColumnRow, ConnectionsRow, JobRow, LeaseRow, LivenessRow, MoveRow,
    NodeRow, Pipe, RangeKind, RangeLog, RangeRow, ReplicaCountRow, RowCountRow, SettingRow, SizeRow,
    StartFlagsRow, StatementsRow, StoreRow, StreamRow, ZoneRow,
};
use crate::start_command::{Arguments, ListenFlags, SharedFlags};
use crate::topology::{Address, Locality, NodeId, RangeId, StartMode, StoreId};
use crate::words::parse_duration;

pub(super) fn parse_cluster(cells: &Cells<'_>) -> Result<ClusterRow, StatementError> {
    Ok(ClusterRow {
        cluster_id: cells.required("cluster_id")?.into(),
        gateway_node: NodeId(cells.required_number("gateway_node")?),
        build: cells.non_empty_text("build"),
        is_admin: cells.bool("is_admin")?,
    })
}

pub(super) fn cluster_cells(row: &ClusterRow) -> Vec<Option<String>> {
    vec![
        Some(row.cluster_id.to_string()),
        Some(row.gateway_node.0.to_string()),
        row.build.clone(),
        row.is_admin.map(|b| b.to_string()),
    ]
}

pub(super) fn parse_liveness(cells: &Cells<'_>) -> Result<LivenessRow, StatementError> {
    Ok(LivenessRow {
        node_id: NodeId(cells.required_number("node_id")?),
        epoch: cells.number("epoch")?,
        expiration: cells.expiration("expiration")?,
        draining: cells.bool("draining")?,
        decommissioning: cells.bool("decommissioning")?,
        upgrading: cells.bool("upgrading")?,
        updated_at: cells.timestamp("updated_at")?,
    })
}

pub(super) fn liveness_cells(row: &LivenessRow) -> Vec<Option<String>> {
    vec![
        Some(row.node_id.0.to_string()),
        row.epoch.map(|n| n.to_string()),
        row.expiration.map(cell::format_expiration),
        row.draining.map(|b| b.to_string()),
        row.decommissioning.map(|b| b.to_string()),
        row.upgrading.map(|b| b.to_string()),
        row.updated_at.map(cell::format_timestamp),
    ]
}

pub(super) fn parse_node(cells: &Cells<'_>) -> Result<NodeRow, StatementError> {
    Ok(NodeRow {
        node_id: NodeId(cells.required_number("node_id")?),
        address: cells.non_empty_text("address").map(Address::from),
        sql_address: cells.non_empty_text("sql_address").map(Address::from),
        locality: cells.non_empty_text("locality").map(Locality::from),
        start_mode: cells.non_empty_text("start_mode").map(StartMode::from),
        build: cells.non_empty_text("build_tag"),
        started_at: cells.timestamp("started_at")?,
        is_live: cells.bool("is_live")?,
        ranges: cells.count("ranges")?,
        leases: cells.count("leases")?,
    })
}

pub(super) fn node_cells(row: &NodeRow) -> Vec<Option<String>> {
    vec![
        Some(row.node_id.0.to_string()),
        row.address.as_ref().map(Address::to_string),
        row.sql_address.as_ref().map(Address::to_string),
        row.locality.as_ref().map(Locality::to_string),
        row.start_mode.as_ref().map(StartMode::to_string),
        row.build.clone(),
        row.started_at.map(cell::format_timestamp),
        row.is_live.map(|b| b.to_string()),
        row.ranges.map(|n| n.to_string()),
        row.leases.map(|n| n.to_string()),
    ]
}

pub(super) fn parse_store(cells: &Cells<'_>) -> Result<StoreRow, StatementError> {
    Ok(StoreRow {
        node_id: NodeId(cells.required_number("node_id")?),
        store_id: StoreId(cells.required_number("store_id")?),
        capacity: cells.count("capacity")?,
        available: cells.count("available")?,
        used: cells.count("used")?,
        range_count: cells.count("range_count")?,
        lease_count: cells.count("lease_count")?,
        ranges_unavailable: cells.count("ranges_unavailable")?,
        ranges_underreplicated: cells.count("ranges_underreplicated")?,
        replicate_purgatory: cells.count("replicate_purgatory")?,
        replicate_pending: cells.count("replicate_pending")?,
        updated_at: cells.timestamp("updated_at")?,
        started_at: cells.timestamp("started_at")?,
        node_address: cells.non_empty_text("node_address").map(Address::from),
    })
}

pub(super) fn store_cells(row: &StoreRow) -> Vec<Option<String>> {
    let number = |n: Option<u64>| n.map(|n| n.to_string());
    vec![
        Some(row.node_id.0.to_string()),
        Some(row.store_id.0.to_string()),
        number(row.capacity),
        number(row.available),
        number(row.used),
        number(row.range_count),
        number(row.lease_count),
        number(row.ranges_unavailable),
        number(row.ranges_underreplicated),
        number(row.replicate_purgatory),
        number(row.replicate_pending),
        row.updated_at.map(cell::format_timestamp),
        row.started_at.map(cell::format_timestamp),
        row.node_address.as_ref().map(Address::to_string),
    ]
}

pub(super) fn parse_range(cells: &Cells<'_>) -> Result<RangeRow, StatementError> {
    let start_key = cells.required("start_pretty")?.to_owned();
    // Only the descriptor of a time-series range has a table id. For other ranges, take it from the start
    // key.
    let table_id = match cells.number("table_id")?.unwrap_or(0) {
        0 => table_id_in_key(&start_key),
        id => Some(id),
    };

    Ok(RangeRow {
        range_id: RangeId(cells.required_number("range_id")?),
        kind: match cells.text("range_type") {
            Some("DEFAULT_RANGE") => RangeKind::Relational,
            Some("TS_RANGE") => RangeKind::TimeSeries,
            _ => RangeKind::Unknown,
        },
        start_key,
        table_id,
        database: cells.non_empty_text("database_name"),
        table: cells.non_empty_text("table_name"),
        index: cells.non_empty_text("index_name"),
        replicas: cells.store_ids("replicas")?,
        learners: cells.store_ids("learner_replicas")?,
    })
}

/// Returns 53 for a key such as `/Table/53/1/1000`.
fn table_id_in_key(key: &str) -> Option<u64> {
    key.strip_prefix("/Table/")?.split('/').next()?.parse().ok()
}

pub(super) fn range_cells(row: &RangeRow) -> Vec<Option<String>> {
    // These columns are NOT NULL in KWDB, which uses an empty string or zero for a missing value.
    let or_empty = |text: &Option<String>| Some(text.clone().unwrap_or_default());
    vec![
        Some(row.range_id.0.to_string()),
        match row.kind {
            RangeKind::Relational => Some("DEFAULT_RANGE".to_owned()),
            RangeKind::TimeSeries => Some("TS_RANGE".to_owned()),
            RangeKind::Unknown => None,
        },
        Some(row.start_key.clone()),
        Some(row.table_id.unwrap_or(0).to_string()),
        or_empty(&row.database),
        or_empty(&row.table),
        or_empty(&row.index),
        Some(cell::format_store_ids(&row.replicas)),
        Some(cell::format_store_ids(&row.learners)),
    ]
}

pub(super) fn parse_replica_count(cells: &Cells<'_>) -> Result<ReplicaCountRow, StatementError> {
    Ok(ReplicaCountRow {
        store_id: StoreId(cells.required_number("store_id")?),
        replicas: cells.required_number("replicas")?,
    })
}

pub(super) fn parse_lease(cells: &Cells<'_>) -> Result<LeaseRow, StatementError> {
    Ok(LeaseRow {
        range_id: RangeId(cells.required_number("range_id")?),
        lease_store: cells.number("lease_store")?.map(StoreId),
    })
}

pub(super) fn lease_cells(row: &LeaseRow) -> Vec<Option<String>> {
    vec![Some(row.range_id.0.to_string()), row.lease_store.map(|store| store.0.to_string())]
}

pub(super) fn parse_move(cells: &Cells<'_>) -> Result<MoveRow, StatementError> {
    Ok(MoveRow {
        range: parse_range(cells)?,
        lease_store: cells.number("lease_store")?.map(StoreId),
        bytes: cells.count("bytes")?,
    })
}

pub(super) fn move_cells(row: &MoveRow) -> Vec<Option<String>> {
    let more = [row.lease_store.map(|store| store.0.to_string()), row.bytes.map(|n| n.to_string())];
    range_cells(&row.range).into_iter().chain(more).collect()
}

pub(super) fn parse_size(cells: &Cells<'_>) -> Result<SizeRow, StatementError> {
    Ok(SizeRow {
        store_id: StoreId(cells.required_number("store_id")?),
        logical_bytes: cells.count("logical_bytes")?,
        largest_replica: cells.count("largest_replica")?,
    })
}

pub(super) fn size_cells(row: &SizeRow) -> Vec<Option<String>> {
    [Some(row.store_id.0.into()), row.logical_bytes, row.largest_replica]
        .map(|n| n.map(|n| n.to_string()))
        .into()
}

pub(super) fn parse_connections(cells: &Cells<'_>) -> Result<ConnectionsRow, StatementError> {
    let node = NodeId(cells.required_number("node_id")?);
    Ok(ConnectionsRow::new(node, cells.count("open_connections")?, cells.count("max_connections")?))
}

pub(super) fn connections_cells(row: &ConnectionsRow) -> Vec<Option<String>> {
    [Some(row.node_id.0.into()), row.open, row.limit].map(|n| n.map(|n| n.to_string())).into()
}

pub(super) fn parse_blocks(cells: &Cells<'_>) -> Result<BlocksRow, StatementError> {
    Ok(BlocksRow {
        node_id: NodeId(cells.required_number("node_id")?),
        bytes: cells.required_number("bytes")?,
        logical_bytes: cells.required_number("logical_bytes")?,
    })
}

pub(super) fn blocks_cells(row: &BlocksRow) -> Vec<Option<String>> {
    [row.node_id.0.into(), row.bytes, row.logical_bytes].map(|n| Some(n.to_string())).into()
}

pub(super) fn parse_row_count(cells: &Cells<'_>) -> Result<RowCountRow, StatementError> {
    Ok(RowCountRow {
        node_id: NodeId(cells.required_number("node_id")?),
        rows: cells.required_number("row_count")?,
    })
}

pub(super) fn row_count_cells(row: &RowCountRow) -> Vec<Option<String>> {
    vec![Some(row.node_id.0.to_string()), Some(row.rows.to_string())]
}

pub(super) fn parse_column(cells: &Cells<'_>) -> Result<ColumnRow, StatementError> {
    Ok(ColumnRow {
        table_id: cells.required_number("table_id")?,
        name: cells.required("name")?.to_owned(),
        sql_type: cells.required("sql_type")?.to_owned(),
        is_tag: cells.bool("is_tag")? == Some(true),
        is_primary_tag: cells.bool("is_primary_tag")? == Some(true),
        partition_days: cells.number("partition_days")?,
    })
}

pub(super) fn column_cells(row: &ColumnRow) -> Vec<Option<String>> {
    vec![
        Some(row.table_id.to_string()),
        Some(row.name.clone()),
        Some(row.sql_type.clone()),
        Some(row.is_tag.to_string()),
        Some(row.is_primary_tag.to_string()),
        row.partition_days.map(|days| days.to_string()),
    ]
}

pub(super) fn parse_abandoned(cells: &Cells<'_>) -> Result<AbandonedRow, StatementError> {
    Ok(AbandonedRow {
        range_id: RangeId(cells.required_number("range_id")?),
        at: cells.timestamp("removed_at")?,
    })
}

/// Every row repeats the facts of the whole log.
pub(super) fn parse_range_log(table: &Table<'_>) -> Result<RangeLog, StatementError> {
    let first = table.first_row()?;
    Ok(RangeLog {
        oldest: first.timestamp("oldest")?,
        retention: first.text("retention").and_then(parse_duration),
        changed: table.parse_rows(parse_range_change)?.into_iter().flatten().collect(),
    })
}

fn parse_range_change(cells: &Cells<'_>) -> Result<Option<(RangeId, jiff::Timestamp)>, StatementError> {
    let Some(range) = cells.number("range_id")? else { return Ok(None) };
    Ok(Some((RangeId(range), cells.required_timestamp("changed_at")?)))
}

pub(super) fn range_log_cells(log: &RangeLog) -> Vec<Vec<Option<String>>> {
    let oldest = log.oldest.map(cell::format_timestamp);
    let retention = log.retention.map(|retention| format!("{}s", retention.as_secs()));
    if log.changed.is_empty() {
        return vec![vec![oldest, retention]];
    }

    let rows = log.changed.iter().map(|(range, at)| {
        vec![oldest.clone(), retention.clone(), Some(range.0.to_string()), Some(cell::format_timestamp(*at))]
    });
    rows.collect()
}

pub(super) fn parse_zone(cells: &Cells<'_>) -> Result<ZoneRow, StatementError> {
    Ok(ZoneRow {
        zone_id: cells.required_number("zone_id")?,
        subzone_id: cells.required_number("subzone_id")?,
        target: cells.non_empty_text("target"),
        range_name: cells.non_empty_text("range_name"),
        database: cells.non_empty_text("database_name"),
        table: cells.non_empty_text("table_name"),
        index: cells.non_empty_text("index_name"),
        partition: cells.non_empty_text("partition_name"),
        raw_config_sql: cells.non_empty_text("raw_config_sql"),
        full_config_sql: cells.non_empty_text("full_config_sql"),
    })
}

pub(super) fn zone_cells(row: &ZoneRow) -> Vec<Option<String>> {
    vec![
        Some(row.zone_id.to_string()),
        Some(row.subzone_id.to_string()),
        row.target.clone(),
        row.range_name.clone(),
        row.database.clone(),
        row.table.clone(),
        row.index.clone(),
        row.partition.clone(),
        row.raw_config_sql.clone(),
        row.full_config_sql.clone(),
    ]
}

pub(super) fn parse_job(cells: &Cells<'_>) -> Result<JobRow, StatementError> {
    Ok(JobRow {
        job_id: cells.required_number("job_id")?,
        job_type: cells.required("job_type")?.to_owned(),
        status: cells.required("status")?.to_owned(),
        description: cells.non_empty_text("description").map(|statement| without_literals(&statement)),
        made_by: cells.non_empty_text("made_by"),
        coordinator: cells.number("coordinator")?.filter(|id| *id != 0).map(NodeId),
    })
}

/// Keeps the words before the first literal or comment, because the address of an import can have a password.
fn without_literals(statement: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || c.is_whitespace() || "_.,()".contains(c);
    match statement.split_once(|c| !is_plain(c)) {
        Some((words, _)) => format!("{words}[redacted]"),
        None => statement.to_owned(),
    }
}

pub(super) fn job_cells(row: &JobRow) -> Vec<Option<String>> {
    vec![
        Some(row.job_id.to_string()),
        Some(row.job_type.clone()),
        Some(row.status.clone()),
        Some(row.description.clone().unwrap_or_default()),
        row.made_by.clone(),
        row.coordinator.map(|node| node.0.to_string()),
    ]
}

pub(super) fn parse_statements(cells: &Cells<'_>) -> Result<StatementsRow, StatementError> {
    let row = StatementsRow::new(NodeId(cells.required_number("node_id")?), cells.bool("runs_export")?);
    Ok(StatementsRow { runs_vacuum: cells.bool("runs_vacuum")?, ..row })
}

pub(super) fn statements_cells(row: &StatementsRow) -> Vec<Option<String>> {
    vec![
        Some(row.node_id.0.to_string()),
        row.runs_export.map(|runs| runs.to_string()),
        row.runs_vacuum.map(|runs| runs.to_string()),
    ]
}

pub(super) fn parse_setting(cells: &Cells<'_>) -> Result<SettingRow, StatementError> {
    Ok(SettingRow {
        name: cells.required("variable")?.to_owned(),
        value: cells.required("value")?.to_owned(),
    })
}

/// Parses a node's start arguments. Keeps only the flags that all nodes must share, the first store, the
/// first time-series store and the attributes, because other arguments may be secrets.
pub(super) fn parse_start_flags(cells: &Cells<'_>) -> Result<StartFlagsRow, StatementError> {
    let args = cells.text("args").and_then(|json| serde_json::from_str::<Vec<String>>(json).ok());
    let node_id = NodeId(cells.required_number("node_id")?);
    let Some(args) = args else {
        return Ok(StartFlagsRow::new(node_id, Fact::unknown("args is not a list of words")));
    };

    let arguments = Arguments::parse(&args);
    let first = |name| arguments.all(name).next().map(str::to_owned);
    Ok(StartFlagsRow {
        node_id,
        flags: SharedFlags::parse(&args),
        store: first("store"),
        ts_store: first("ts-store"),
        attributes: arguments.attributes(),
        listen_port: ListenFlags::of_unit(&args).map(|flags| flags.rpc_port()),
    })
}

pub(super) fn start_flags_cells(row: &StartFlagsRow) -> Vec<Option<String>> {
    let json = start_arguments(row).and_then(|args| serde_json::to_string(&args).ok());
    vec![Some(row.node_id.0.to_string()), json]
}

/// Builds a `kwbase` command with the flags in `row`, for a simulated server to report. Returns `None` if the
/// flags are unknown.
fn start_arguments(row: &StartFlagsRow) -> Option<Vec<String>> {
    let mut args = row.flags.known()?.command();
    if let Some(store) = &row.store {
        args.push(format!("--store={store}"));
    }
    if let Some(port) = row.listen_port {
        args.push(format!("--listen-addr=:{port}"));
    }
    if let Some(ts_store) = &row.ts_store {
        args.push(format!("--ts-store={ts_store}"));
    }

    // A simulated node has the same attributes on all its stores.
    if let Some(attributes) = row.attributes.first()
        && !attributes.is_empty()
    {
        let attributes: Vec<&str> = attributes.iter().map(String::as_str).collect();
        args.push(format!("--attrs={}", attributes.join(":")));
    }
    Some(args)
}

pub(super) fn parse_stream(cells: &Cells<'_>) -> Result<StreamRow, StatementError> {
    let is_enabled = cells.text("status") != Some("Disable");
    let row = StreamRow::new(cells.required("name")?, is_enabled, cells.timestamp("end_time")?);
    Ok(StreamRow { start_time: cells.timestamp("start_time")?, ..row })
}

pub(super) fn parse_pipe(cells: &Cells<'_>) -> Result<StreamRow, StatementError> {
    let is_enabled = cells.text("status") != Some("Disable");
    let pipe = Pipe {
        job_id: cells.number("job_id")?,
        catches_up: cells.text("ignore_history") == Some("off"),
        needed_limit: cells.number("needed_limit")?,
    };
    Ok(StreamRow::of_pipe(cells.required("name")?, is_enabled, pipe))
}

pub(super) fn stream_cells(row: &StreamRow) -> Vec<Option<String>> {
    let status = if row.is_enabled { "Enable" } else { "Disable" };
    let mut cells = vec![Some(row.name.clone()), Some(status.to_owned())];
    match row.pipe {
        None => cells.extend([row.end_time, row.start_time].map(|time| time.map(cell::format_timestamp))),
        Some(pipe) => {
            cells.push(pipe.job_id.map(|id| id.to_string()));
            cells.push(Some(if pipe.catches_up { "off" } else { "on" }.to_owned()));
            cells.push(pipe.needed_limit.map(|limit| limit.to_string()));
        }
    }
    cells
}
