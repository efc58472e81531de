//! Parsers of the tables that kwbase prints with `--format=csv` (and tsv, its default without a terminal).
//!
//! Columns are found by name, so they may be added, removed or moved. Only a missing required column is an
//! error. `NULL` and empty fields are unknown. A row that does not match its header is an error, because
//! skipping it would lose a node.

use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use crate::ports::{DecommissionStatus, PortError, PortErrorKind};
use crate::rows::{LivenessRow, NodeRow};
use crate::topology::{Address, Locality, NodeId, StartMode};

/// The reason why a table could not be parsed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseError {
    /// There is no header line with a column `id`.
    #[error("no csv or tsv header with a column 'id', the output begins with '{start}'")]
    NoHeader {
        /// The first characters of the text.
        start: String,
    },
    /// A row does not have as many fields as its header.
    #[error("line {line} has {fields} fields where the header has {columns}")]
    Fields {
        /// Line number from 1.
        line: u64,
        /// Fields found.
        fields: usize,
        /// Columns of the header.
        columns: usize,
    },
    /// A value does not have the type of its column.
    #[error("line {line}, column '{column}': '{value}' is not a valid {expected}")]
    Value {
        /// Line number from 1.
        line: u64,
        /// Column.
        column: &'static str,
        /// Value found.
        value: String,
        /// The expected type.
        expected: &'static str,
    },
    /// A required column is absent or NULL.
    #[error("line {line}: no value for '{column}'")]
    Missing {
        /// Line number from 1.
        line: u64,
        /// Column.
        column: &'static str,
    },
    /// The quoting is broken.
    #[error("not csv: {0}")]
    Csv(String),
    /// A labelled value, such as the version, is missing from the output.
    #[error("no '{0}' in the output")]
    Absent(&'static str),
}

impl From<ParseError> for PortError {
    fn from(e: ParseError) -> Self {
        Self::new(PortErrorKind::Malformed, "the output of kwbase could not be understood").with_source(e)
    }
}

/// A row of `node status`. Groups that were not asked for, NULL and absent columns are `None`.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct StatusRow {
    /// `id`.
    pub node_id: NodeId,
    /// `address`. This and the next six columns are NULL until gossip about the node reaches the gateway.
    pub address: Option<Address>,
    /// `sql_address`.
    pub sql_address: Option<Address>,
    /// `build`.
    pub build: Option<String>,
    /// `started_at`.
    pub started_at: Option<Timestamp>,
    /// `updated_at`: the last change of the gossiped liveness record.
    pub updated_at: Option<Timestamp>,
    /// `locality`.
    pub locality: Option<Locality>,
    /// `start_mode` (releases before 2.1 do not have it).
    pub start_mode: Option<StartMode>,
    /// `is_available`: the liveness record has not expired, according to the gateway's clock.
    pub is_available: Option<bool>,
    /// `is_live`: the gateway receives the node's gossip.
    pub is_live: Option<bool>,
    /// `replicas_leaders`. This and the next four columns need `--ranges`. They are about 10 s old, and dead
    /// nodes keep their last values.
    pub replicas_leaders: Option<u64>,
    /// `replicas_leaseholders`.
    pub replicas_leaseholders: Option<u64>,
    /// `ranges`.
    pub ranges: Option<u64>,
    /// `ranges_unavailable`.
    pub ranges_unavailable: Option<u64>,
    /// `ranges_underreplicated`.
    pub ranges_underreplicated: Option<u64>,
    /// `live_bytes`. This and the next four columns need `--stats`. They are estimates, and may be negative.
    pub live_bytes: Option<i64>,
    /// `key_bytes`.
    pub key_bytes: Option<i64>,
    /// `value_bytes`.
    pub value_bytes: Option<i64>,
    /// `intent_bytes`.
    pub intent_bytes: Option<i64>,
    /// `system_bytes`.
    pub system_bytes: Option<i64>,
    /// `gossiped_replicas`, which needs `--decommission`. It is also zero if the node is down, so it is shown
    /// but never trusted.
    pub gossiped_replicas: Option<u64>,
    /// `is_decommissioning`.
    pub is_decommissioning: Option<bool>,
    /// `is_draining`.
    pub is_draining: Option<bool>,
}

impl From<&StatusRow> for NodeRow {
    fn from(row: &StatusRow) -> Self {
        Self {
            node_id: row.node_id,
            address: row.address.clone(),
            sql_address: row.sql_address.clone(),
            locality: row.locality.clone(),
            start_mode: row.start_mode.clone(),
            build: row.build.clone(),
            started_at: row.started_at,
            is_live: row.is_live,
            ranges: row.gossiped_replicas,
            leases: None,
        }
    }
}

impl From<&StatusRow> for LivenessRow {
    /// `node status` does not print the expiration. It only shows in `is_available`.
    fn from(row: &StatusRow) -> Self {
        Self {
            node_id: row.node_id,
            epoch: None,
            expiration: None,
            draining: row.is_draining,
            decommissioning: row.is_decommissioning,
            upgrading: None,
            updated_at: row.updated_at,
        }
    }
}

/// Parses `node status` in any variant.
pub fn node_status(text: &str) -> Result<Vec<StatusRow>, ParseError> {
    Table::parse(text)?.rows().map(parse_status_row).collect()
}

fn parse_status_row(row: Row<'_>) -> Result<StatusRow, ParseError> {
    Ok(StatusRow {
        node_id: NodeId(row.parse_required("id", "node id")?),
        address: row.text("address").map(Address::new),
        sql_address: row.text("sql_address").map(Address::new),
        build: row.text("build").map(str::to_owned),
        started_at: row.time("started_at")?,
        updated_at: row.time("updated_at")?,
        locality: row.text("locality").map(Locality::from),
        start_mode: row.text("start_mode").map(StartMode::from),
        is_available: row.boolean("is_available")?,
        is_live: row.boolean("is_live")?,
        replicas_leaders: row.number("replicas_leaders")?,
        replicas_leaseholders: row.number("replicas_leaseholders")?,
        ranges: row.number("ranges")?,
        ranges_unavailable: row.number("ranges_unavailable")?,
        ranges_underreplicated: row.number("ranges_underreplicated")?,
        live_bytes: row.number("live_bytes")?,
        key_bytes: row.number("key_bytes")?,
        value_bytes: row.number("value_bytes")?,
        intent_bytes: row.number("intent_bytes")?,
        system_bytes: row.number("system_bytes")?,
        gossiped_replicas: row.number("gossiped_replicas")?,
        is_decommissioning: row.boolean("is_decommissioning")?,
        is_draining: row.boolean("is_draining")?,
    })
}

/// Parses `node ls`.
pub fn node_ls(text: &str) -> Result<Vec<NodeId>, ParseError> {
    Table::parse(text)?.rows().map(|row| row.parse_required("id", "node id").map(NodeId)).collect()
}

/// The output of `node decommission` or `node recommission`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct DecommissionOutput {
    /// One table for each change of the status, oldest first. `--wait=none` and `recommission` print one.
    pub tables: Vec<Vec<DecommissionStatus>>,
    /// `true` if the closing sentence `No more data reported on target nodes…` was printed: every target is
    /// decommissioning and has no replica.
    pub no_more_data: bool,
}

impl DecommissionOutput {
    /// Returns the last table, which is the state when the command ended. Empty if none was printed.
    pub fn last(&self) -> &[DecommissionStatus] {
        self.tables.last().map_or(&[], Vec::as_slice)
    }
}

/// Parses `node decommission` and `node recommission`. All columns are required, because an unknown count
/// must not be taken as zero.
pub fn decommission(text: &str) -> Result<DecommissionOutput, ParseError> {
    let table = Table::parse(text)?;

    let mut tables = Vec::new();
    for block in &table.blocks {
        let statuses = table.rows_of(block).map(parse_decommission_row).collect::<Result<_, _>>()?;
        tables.push(statuses);
    }

    let no_more_data = table.notes.iter().any(|n| n.starts_with("No more data reported on target nodes"));
    Ok(DecommissionOutput { tables, no_more_data })
}

fn parse_decommission_row(row: Row<'_>) -> Result<DecommissionStatus, ParseError> {
    Ok(DecommissionStatus {
        node: NodeId(row.parse_required("id", "node id")?),
        is_live: row.parse_required("is_live", "boolean")?,
        replicas: row.parse_required("replicas", "number")?,
        decommissioning: row.parse_required("is_decommissioning", "boolean")?,
        draining: row.parse_required("is_draining", "boolean")?,
    })
}

/// Parses a timestamp as kwbase prints it: `2026-11-23 12:54:11.279418`, in UTC. Releases up to V3.2.0 append
/// `+00:00`.
pub fn timestamp(text: &str) -> Option<Timestamp> {
    let text = text.trim();
    // The parser accepts a space before the time, but not before the zone.
    let joined = text.replace(" +", "+").replace(" -", "-").replace(" UTC", "Z");
    if let Ok(timestamp) = Timestamp::from_str(&joined) {
        return Some(timestamp);
    }

    let without_zone = DateTime::from_str(&joined).ok()?;
    TimeZone::UTC.to_timestamp(without_zone).ok()
}

/// A table whose header may be repeated before each block of rows.
struct Table {
    header: Vec<String>,
    /// The rows under each header, with their line numbers.
    blocks: Vec<Vec<(u64, csv::StringRecord)>>,
    /// The sentences between and after the rows.
    notes: Vec<String>,
}

#[derive(Clone, Copy)]
struct Row<'t> {
    table: &'t Table,
    line: u64,
    record: &'t csv::StringRecord,
}

impl Table {
    /// Parses a table that kwbase has printed as CSV or with tabs. Skips any text before its header.
    fn parse(text: &str) -> Result<Self, ParseError> {
        let (lines_before_header, body) = find_header(text)?;
        let delimiter = if body.lines().next().is_some_and(|l| l.contains('\t')) { b'\t' } else { b',' };
        let mut reader = csv::ReaderBuilder::new()
            .delimiter(delimiter)
            .has_headers(false)
            .flexible(true)
            .from_reader(body.as_bytes());

        let mut table = Self { header: Vec::new(), blocks: Vec::new(), notes: Vec::new() };
        for record in reader.records() {
            let record = record.map_err(|e| ParseError::Csv(e.to_string()))?;
            let line = lines_before_header + record.position().map_or(0, csv::Position::line);
            table.add_record(line, record)?;
        }
        Ok(table)
    }

    /// Adds a record as a header, a row or a note. Each header starts a new block.
    fn add_record(&mut self, line: u64, record: csv::StringRecord) -> Result<(), ParseError> {
        let fields: Vec<&str> = record.iter().map(str::trim).collect();
        if self.header.is_empty() {
            self.header = fields.iter().map(|f| (*f).to_owned()).collect();
            self.blocks.push(Vec::new());
        } else if self.header.iter().eq(&fields) {
            self.blocks.push(Vec::new());
        } else if fields.len() == self.header.len() {
            if let Some(block) = self.blocks.last_mut() {
                block.push((line, record));
            }
        } else if let [note] = fields.as_slice()
            && note.parse::<u64>().is_err()
        {
            // A sentence without commas. A lone number would be a row that was cut off.
            self.notes.push((*note).to_owned());
        } else if fields.first().is_some_and(|f| f.contains(' ')) {
            // A sentence with commas, such as a later release's wording of the closing one.
            self.notes.push(fields.join(", "));
        } else {
            return Err(ParseError::Fields { line, fields: fields.len(), columns: self.header.len() });
        }
        Ok(())
    }

    fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        self.blocks.iter().flat_map(|b| self.rows_of(b))
    }

    fn rows_of<'t>(&'t self, block: &'t [(u64, csv::StringRecord)]) -> impl Iterator<Item = Row<'t>> {
        block.iter().map(|(line, record)| Row { table: self, line: *line, record })
    }
}

/// Skips text before the header, such as a login message. Returns the number of skipped lines, and the rest.
fn find_header(text: &str) -> Result<(u64, &str), ParseError> {
    let is_id = |field: &str| field.trim().trim_matches('"') == "id";

    let mut skipped = 0;
    let mut rest = text;
    while !rest.is_empty() {
        let line = rest.split_inclusive('\n').next().unwrap_or(rest);
        if line.split(',').any(is_id) || line.split('\t').any(is_id) {
            return Ok((skipped, rest));
        }
        rest = rest.get(line.len()..).unwrap_or_default();
        skipped += 1;
    }

    Err(ParseError::NoHeader { start: text.trim().chars().take(80).collect() })
}

impl<'t> Row<'t> {
    /// Returns the text of a column, or `None` if the column is absent, NULL or empty.
    fn text(&self, column: &str) -> Option<&'t str> {
        let at = self.table.header.iter().position(|h| h == column)?;
        self.record.get(at).map(str::trim).filter(|v| !v.is_empty() && *v != "NULL")
    }

    fn parse_optional<T: FromStr>(
        &self,
        column: &'static str,
        expected: &'static str,
    ) -> Result<Option<T>, ParseError> {
        let Some(value) = self.text(column) else { return Ok(None) };
        value.parse().map(Some).map_err(|_| self.value_error(column, value, expected))
    }

    fn parse_required<T: FromStr>(
        &self,
        column: &'static str,
        expected: &'static str,
    ) -> Result<T, ParseError> {
        self.parse_optional(column, expected)?.ok_or(ParseError::Missing { line: self.line, column })
    }

    fn number<T: FromStr>(&self, column: &'static str) -> Result<Option<T>, ParseError> {
        self.parse_optional(column, "number")
    }

    fn boolean(&self, column: &'static str) -> Result<Option<bool>, ParseError> {
        self.parse_optional(column, "boolean")
    }

    fn time(&self, column: &'static str) -> Result<Option<Timestamp>, ParseError> {
        let Some(value) = self.text(column) else { return Ok(None) };
        timestamp(value).map(Some).ok_or_else(|| self.value_error(column, value, "timestamp"))
    }

    fn value_error(&self, column: &'static str, value: &str, expected: &'static str) -> ParseError {
        ParseError::Value { line: self.line, column, value: value.to_owned(), expected }
    }
}
