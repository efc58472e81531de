//! The SQL that compares and cures one table.
//!
//! Every statement names its columns. After `ADD COLUMN`, `SELECT *` and an `INSERT` without names order them
//! differently (optbuilder/project.go, insert.go).

mod history;

use std::collections::BTreeSet;
use std::ops::{Bound, RangeBounds};

use jiff::{SignedDuration, Timestamp};

use super::Window;
use crate::fact::Fact;
use crate::host_facts::text;
use crate::observation::Observation;
use crate::rows::{ColumnRow, RangeRow, TableRow};
use crate::statement::{NO_LIMIT, literal};
use crate::topology::NodeId;
use crate::topology::release::Defect;
use crate::util::sql::identifier;

/// The floats that `INSERT … SELECT` turns into 0 (tree/datum.go), as the SQL layer and the time-series engine
/// each spell them.
const SPECIAL_FLOATS: &str = "('NaN', '+Inf', '-Inf', '-0', 'nan', '-nan', 'inf', '-inf')";

/// The id of the node that evaluates this expression. Directly above a scan, that node has read the row. Above a
/// `LIMIT` or a join, it is the gateway.
const READER: &str = "unique_rowid() & 32767";

/// The statements that prepare a session. By default, the text of a float has only 15 digits. The engine shifts
/// timestamps by the whole hours of the session's zone.
pub const SESSION: [&str; 3] =
    ["SET extra_float_digits = 3", "SET tsinsert_direct = true", "SET TIME ZONE 'UTC'"];

/// The replicas from which rows are copied.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Source {
    /// The nodes that hold them.
    pub nodes: BTreeSet<NodeId>,
    /// `true` if a row is also copied over one with other values.
    pub overwrites: bool,
}

/// Some rows of a table. A *device* is named by the text of its primary tags, as the server has composed it.
#[derive(Clone, Debug)]
pub struct Table {
    /// With its database, and quoted.
    name: String,
    time: ColumnRow,
    columns: Vec<ColumnRow>,
    /// A row must lie in all of them.
    windows: Vec<Window>,
    /// `None` is all.
    devices: Option<Vec<String>>,
    /// KWDB rejects an insert that selects from a sparse table (optbuilder/select.go).
    is_sparse: bool,
    why_unwritable: Option<String>,
}

impl Table {
    /// Fails with the reason why the table of `range` gets no statement. `shapes` are those of all tables.
    pub fn of(
        obs: &Observation,
        range: &RangeRow,
        columns: Option<&Fact<Vec<ColumnRow>>>,
        shapes: &Fact<Vec<TableRow>>,
        window: Window,
    ) -> Result<Self, String> {
        let mut table = match columns {
            Some(Fact::Known(columns)) => Self::new(range, columns, window)?,
            Some(Fact::Unknown(why)) => return Err(format!("its columns are unknown: {}", text(why))),
            None => return Err("its database is unknown".to_owned()),
        };

        let shape = shapes.known().and_then(|shapes| shapes.iter().find(|shape| shape.has(range)));
        table.is_sparse = shape.is_some_and(|shape| shape.is_sparse);

        let release = obs.capabilities();
        if release.suffers(Defect::FalsifiesNulls) && shape.is_none_or(TableRow::has_endangered_nulls) {
            let has = if shape.is_some() { "has" } else { "may have" };
            table.why_unwritable = Some(format!(
                "it {has} had a column dropped, so that a write can turn its NULLs into zeros until you upgrade to {}",
                release.best_upgrade()
            ));
        }
        Ok(table)
    }

    /// Returns `false` if KWDB's own copy of a replica would harm the table.
    pub fn may_be_copied(&self, obs: &Observation) -> bool {
        let release = obs.capabilities();
        let forgets_columns = self.is_sparse && release.suffers(Defect::ForgetsUsedColumns);
        !forgets_columns
            && !release.suffers(Defect::FalsifiesNulls)
            && !release.suffers(Defect::CopiesFalseCounts)
    }

    /// Returns the reason why a write would harm the table, if it would.
    pub fn why_unwritable(&self) -> Option<&str> {
        self.why_unwritable.as_deref()
    }

    fn new(range: &RangeRow, columns: &[ColumnRow], window: Window) -> Result<Self, &'static str> {
        let (database, table) =
            range.database.as_ref().zip(range.table.as_ref()).ok_or("its name is unknown")?;
        // Without the schema, the first name could also mean a schema of the session's database.
        let name = format!("{}.public.{}", identifier(database), identifier(table));

        let columns =
            Vec::from_iter(columns.iter().filter(|column| Some(column.table_id) == range.table_id).cloned());
        let time = columns.first().ok_or("the cluster lists no columns for it")?.clone();
        if !time.sql_type.starts_with("TIMESTAMP") || !columns.iter().any(|column| column.is_primary_tag) {
            return Err("its timestamp or its primary tags are unknown");
        }

        // A statement must fit on one line, and a terminal must not interpret it.
        let has_control = |name: &str| name.contains(char::is_control);
        if has_control(&name) || columns.iter().any(|column| has_control(&column.name)) {
            return Err("its name or that of a column has control characters; rename it");
        }
        Ok(Self {
            name,
            time,
            columns,
            windows: vec![window],
            devices: None,
            is_sparse: false,
            why_unwritable: None,
        })
    }

    /// Returns the part that lies in a span of time.
    #[must_use]
    pub fn within(&self, window: impl RangeBounds<Timestamp>) -> Self {
        let mut part = self.clone();
        part.windows.push((window.start_bound().cloned(), window.end_bound().cloned()));
        part
    }

    /// Returns the part that belongs to these devices.
    #[must_use]
    pub fn of_devices(self, devices: Vec<String>) -> Self {
        Self { devices: Some(devices), ..self }
    }

    /// Returns a query for the start of each period, and the number of its rows.
    pub fn count_by_period(&self, length: SignedDuration) -> String {
        let period = self.period(Some(length));
        format!("SELECT {period}, count(*) FROM {} GROUP BY 1 {NO_LIMIT}", self.scan("a", None))
    }

    /// Returns a query for the time of the newest row.
    pub fn select_newest_time(&self) -> String {
        format!("SELECT max({}) FROM {}", identifier(&self.time.name), self.scan("a", None))
    }

    /// Returns a query for the reader and the name of each device, and the time of its oldest row. It covers the
    /// whole table.
    pub fn select_devices(&self) -> String {
        let key = self.primary_tag_list();
        let oldest = format!("min({}) AS kwscale_oldest", identifier(&self.time.name));
        format!(
            "SELECT {READER}, {}, kwscale_oldest FROM (SELECT {key}, {oldest} FROM {} GROUP BY {key}) {NO_LIMIT}",
            self.device(),
            self.name
        )
    }

    /// Returns a query for the reader, the device and the start of each period. The number of its rows follows,
    /// their first and last time, a hash of their values, and a hash of the tags. Without a `length`, each row
    /// is a period.
    pub fn digest_by_period(&self, length: Option<SignedDuration>) -> String {
        let key = self.primary_tag_list();
        let time = identifier(&self.time.name);
        let period = self.period(length);
        let values = self.hash_of_values("a");
        let tags = hash("a", self.columns.iter().filter(|column| column.is_tag));

        let rows = format!(
            "SELECT {READER} AS kwscale_reader, {key}, {time}, {period} AS kwscale_period, \
             {values} AS kwscale_values, {tags} AS kwscale_tags FROM {}",
            self.scan("a", self.is_of_devices())
        );
        format!(
            "SELECT kwscale_reader, {}, kwscale_period, count(*), min({time}), max({time}), xor_agg(kwscale_values), \
             max(kwscale_tags) FROM ({rows}) GROUP BY kwscale_reader, {key}, kwscale_period {NO_LIMIT}",
            self.device()
        )
    }

    /// Returns an insert that takes effect in each range in which it reads a `source` first, and then a replica
    /// that lacks its rows. Returns `None` if all rows need [`insert_values`](Self::insert_values).
    pub fn insert_missing_rows(&self, source: &Source) -> Option<String> {
        let columns = self.column_list();
        let missing = self.scan_missing_rows(source, self.has_no_special_float());
        (!self.is_sparse)
            .then(|| format!("INSERT INTO {} ({columns}) SELECT {columns} FROM {missing}", self.name))
    }

    /// Returns a query for the key and the values of each missing row that no `INSERT … SELECT` can copy: one with a
    /// special float, or any of a sparse table. Its values are NULL if it has negative infinity, for which KWDB has no
    /// literal. Returns `None` if the table can have no such row.
    pub fn select_special_rows(&self, source: &Source) -> Option<String> {
        let is_special =
            if self.is_sparse { None } else { Some(format!("NOT ({})", self.has_no_special_float()?)) };
        let missing = self.scan_missing_rows(source, is_special);
        let tags = self.columns.iter().filter(|column| column.is_primary_tag);
        let key = select_as_list([&self.time].into_iter().chain(tags));

        let is_writable = self.has_no_float_among("('-Inf', '-inf')").unwrap_or_else(|| "true".to_owned());
        let values = select_as_list(&self.columns);
        Some(format!("SELECT {key}, CASE WHEN {is_writable} THEN {values} END FROM {missing} {NO_LIMIT}"))
    }

    /// Returns the insert of `rows`, whose values the server has composed. A NULL does not count as a use of a sparse
    /// table's column (observed on V3.4.0).
    pub fn insert_values(&self, rows: &[&str]) -> String {
        format!("INSERT INTO {} ({}) VALUES ({});", self.name, self.column_list(), rows.join("), ("))
    }

    fn scan_missing_rows(&self, source: &Source, condition: Option<String>) -> String {
        let nodes = Vec::from_iter(source.nodes.iter().map(|node| node.0.to_string())).join(", ");
        let is_from_source = format!("{READER} IN ({nodes})");
        let scan = self.scan("a", condition.into_iter().chain(self.is_of_devices()).chain([is_from_source]));

        // Without the limit, the optimizer would copy the test of the reader to the second scan.
        let rows = format!("SELECT {} FROM {scan} LIMIT {}", self.column_list(), i64::MAX);
        format!("({rows}) AS a WHERE {}", self.is_missing(source))
    }

    /// KWDB discards the stored count of a device in a partition when a write overlaps the rows that it has
    /// counted (ts_partition_count_mgr.cpp). Returns `None` if no such statement works, or if it would do harm.
    pub fn overwrite_newest_rows(&self) -> Option<String> {
        if self.is_sparse || self.why_unwritable.is_some() {
            return None;
        }

        // Partitions count from 1970, and have whole days. So a single day lies in one partition too.
        let seconds = u64::from(self.time.partition_days.unwrap_or(1)) * 24 * 3600;
        let time = identifier(&self.time.name);
        let device = self.primary_tag_list();
        // KWDB does not match an expression of `DISTINCT ON` with the same one in `ORDER BY`, so it gets a name.
        let partition = format!("floor(extract(epoch FROM {time}) / {seconds}) AS kwscale_partition");
        let group = format!("{device}, kwscale_partition");

        let columns = self.column_list();
        let source = self.scan("a", self.has_no_special_float());
        Some(format!(
            "INSERT INTO {} ({columns}) SELECT DISTINCT ON ({group}) {columns} \
             FROM (SELECT {columns}, {partition} FROM {source}) ORDER BY {group}, {time} DESC;",
            self.name
        ))
    }

    fn column_list(&self) -> String {
        Vec::from_iter(self.columns.iter().map(|column| identifier(&column.name))).join(", ")
    }

    fn primary_tags(&self) -> impl Iterator<Item = String> {
        self.columns.iter().filter(|column| column.is_primary_tag).map(|tag| identifier(&tag.name))
    }

    fn primary_tag_list(&self) -> String {
        Vec::from_iter(self.primary_tags()).join(", ")
    }

    fn device(&self) -> String {
        select_as_list(self.columns.iter().filter(|column| column.is_primary_tag))
    }

    fn is_of_devices(&self) -> Option<String> {
        let names = Vec::from_iter(self.devices.as_ref()?.iter().map(|device| literal(device)));
        Some(format!("{} IN ({})", self.device(), names.join(", ")))
    }

    fn period(&self, length: Option<SignedDuration>) -> String {
        period_of(identifier(&self.time.name), length)
    }

    fn hash_of_values(&self, alias: &str) -> String {
        hash(alias, self.columns.iter().filter(|column| !column.is_tag))
    }

    /// Returns what follows `FROM` in a scan of the windows.
    fn scan(&self, alias: &str, conditions: impl IntoIterator<Item = String>) -> String {
        let time = format!("{alias}.{}", identifier(&self.time.name));
        let bounds =
            |&(start, end): &Window| [compare_with(&time, '>', start), compare_with(&time, '<', end)];

        let conditions = Vec::from_iter(self.windows.iter().flat_map(bounds).flatten().chain(conditions));
        let keyword = if conditions.is_empty() { "" } else { " WHERE " };
        format!("{} AS {alias}{keyword}{}", self.name, conditions.join(" AND "))
    }

    fn is_missing(&self, source: &Source) -> String {
        let key = [identifier(&self.time.name)].into_iter().chain(self.primary_tags());
        let mut is_same = Vec::from_iter(key.map(|column| format!("b.{column} = a.{column}")));
        if source.overwrites {
            is_same.push(format!("{} = {}", self.hash_of_values("b"), self.hash_of_values("a")));
        }
        format!("NOT EXISTS (SELECT 1 FROM {})", self.scan("b", is_same))
    }

    fn has_no_special_float(&self) -> Option<String> {
        self.has_no_float_among(SPECIAL_FLOATS)
    }

    fn has_no_float_among(&self, spellings: &str) -> Option<String> {
        let mut conditions = Vec::new();
        for float in self.columns.iter().filter(|column| is_float(column)) {
            let name = identifier(&float.name);
            conditions.push(format!("(a.{name} IS NULL OR a.{name}::STRING NOT IN {spellings})"));
        }
        (!conditions.is_empty()).then(|| conditions.join(" AND "))
    }
}

fn period_of(time: String, length: Option<SignedDuration>) -> String {
    match length {
        None => time,
        Some(length) if length.as_secs() == 0 => format!("time_bucket({time}, '{}ms')", length.as_millis()),
        Some(length) => format!("time_bucket({time}, '{}s')", length.as_secs()),
    }
}

fn is_bytes(column: &ColumnRow) -> bool {
    column.sql_type.contains("BYTES")
}

fn is_float(column: &ColumnRow) -> bool {
    column.sql_type.starts_with("FLOAT")
}

fn hash<'a>(alias: &str, columns: impl Iterator<Item = &'a ColumnRow>) -> String {
    let as_text = |column: &ColumnRow| {
        let name = format!("{alias}.{}", identifier(&column.name));
        if is_bytes(column) {
            format!("quote_nullable(encode({name}, 'hex'))")
        } else {
            format!("quote_nullable({name}::STRING)")
        }
    };
    format!("fnv64a(concat_ws(',', {}))", Vec::from_iter(columns.map(as_text)).join(", "))
}

fn compare_with(time: &str, sign: char, bound: Bound<Timestamp>) -> Option<String> {
    let (or_equal, at) = match bound {
        Bound::Included(at) => ("=", at),
        Bound::Excluded(at) => ("", at),
        Bound::Unbounded => return None,
    };
    Some(format!("{time} {sign}{or_equal} '{}'", at.strftime("%Y-%m-%d %H:%M:%S%.f+00:00")))
}

fn select_as_list<'a>(columns: impl IntoIterator<Item = &'a ColumnRow>) -> String {
    format!("concat_ws(', ', {})", Vec::from_iter(columns.into_iter().map(select_as_literal)).join(", "))
}

/// Only KWDB's direct path for inserts accepts `NaN`, and it takes no cast and no quoted number.
fn select_as_literal(column: &ColumnRow) -> String {
    let name = identifier(&column.name);
    let text = if is_float(column) {
        // That path garbles the value after a bare `-Inf`. In quotes, it rejects the row instead.
        format!("replace({name}::STRING, '-Inf', '''-Inf''')")
    } else if column.sql_type.starts_with("INT") || column.sql_type == "BOOL" {
        format!("{name}::STRING")
    } else if is_bytes(column) {
        let bytes = format!(r"'b''' || regexp_replace(encode({name}, 'hex'), '(..)', '\\x\1', 'g') || ''''");
        // That path stores `b''` as NULL (insert_direct.go).
        format!("CASE WHEN length({name}) = 0 THEN '''''' ELSE {bytes} END")
    } else {
        return format!("quote_nullable({name})");
    };
    format!("COALESCE({text}, 'NULL')")
}
