//! The statements with which an operation watches the load of clients.

use jiff::SignedDuration;

use super::cell::Cells;
use super::{StatementError, split_quoted};
use crate::rows::LatencyRow;
use crate::topology::StoreId;
use crate::util::sql::identifier;

const READS_ROW_FROM: &str = "SELECT true AS present FROM ";

/// A store that has committed nothing lately reports 0.
pub(super) const SELECT_COMMITS: &str = "\
    SELECT true AS present, store_id, \
    NULLIF((metrics->>'raft.process.logcommit.latency-p75')::DECIMAL::INT8, 0) AS nanos \
    FROM kwdb_internal.kv_store_status";

/// KWDB's own statements have a name that begins with `$ internal`.
pub(super) const SELECT_WAITING_CLIENTS: &str = "\
    SELECT true AS present, count(*) AS statements \
    FROM kwdb_internal.node_queries \
    WHERE application_name <> current_setting('application_name') AND application_name NOT LIKE '$ internal%'";

/// The server cannot time this read itself, because it evaluates `clock_timestamp()` while it plans the statement.
pub(super) fn select_canary(table: Option<&(String, String)>) -> String {
    let table = match table {
        Some((database, name)) => format!("{}.{}", identifier(database), identifier(name)),
        None => "system.namespace".to_owned(),
    };
    format!("{READS_ROW_FROM}{table} LIMIT 1")
}

pub(super) fn table_of_canary(sql: &str) -> Option<(String, String)> {
    let (_, rest) = sql.split_once(READS_ROW_FROM)?;
    let (database, rest) = split_quoted(rest, '"')?;
    let (name, _) = split_quoted(rest.strip_prefix('.')?, '"')?;
    Some((database, name))
}

pub(super) fn parse(cells: &Cells<'_>) -> Result<LatencyRow, StatementError> {
    Ok(LatencyRow {
        store_id: StoreId(cells.required_number("store_id")?),
        took: cells.number("nanos")?.map(SignedDuration::from_nanos),
    })
}

pub(super) fn cells(row: &LatencyRow) -> Vec<Option<String>> {
    vec![Some(row.store_id.0.to_string()), row.took.map(|took| took.as_nanos().to_string())]
}
