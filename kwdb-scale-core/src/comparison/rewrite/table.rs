//! The SQL that cures one table.
//!
//! Every statement names its columns. After `ADD COLUMN`, `SELECT *` and an `INSERT` without names order them
//! differently (optbuilder/project.go, insert.go).

use std::ops::Bound;

use jiff::{SignedDuration, Timestamp};

use super::Window;
use crate::fact::Fact;
use crate::host_facts::text;
use crate::rows::{ColumnRow, RangeRow, identifier};
use crate::statement::{NO_LIMIT, literal};

/// The floats that `INSERT … SELECT` turns into 0 (tree/datum.go), as the SQL layer and the time-series engine
/// each spell them.
const SPECIAL_FLOATS: &str = "('NaN', '+Inf', '-Inf', '-0', 'nan', '-nan', 'inf', '-inf')";

/// By default, the text of a float has only 15 digits.
const EXACT_FLOATS: &str = "SET extra_float_digits = 3";

/// The statements that prepare a session. The engine shifts timestamps by the whole hours of the session's zone.
pub const SESSION: [&str; 3] = [EXACT_FLOATS, "SET tsinsert_direct = true", "SET TIME ZONE 'UTC'"];

/// The rows of a table that lie in a window.
#[derive(Clone, Debug)]
pub struct Table {
    database: String,
    table: String,
    /// Both, quoted.
    name: String,
    time: ColumnRow,
    columns: Vec<ColumnRow>,
    window: Window,
}

impl Table {
    /// Fails with the reason why the table of `range` gets no statement.
    pub fn of(
        range: &RangeRow,
        columns: Option<&Fact<Vec<ColumnRow>>>,
        window: Window,
    ) -> Result<Self, String> {
        match columns {
            Some(Fact::Known(columns)) => Self::new(range, columns, window).map_err(str::to_owned),
            Some(Fact::Unknown(why)) => Err(format!("its columns are unknown: {}", text(why))),
            None => Err("its database is unknown".to_owned()),
        }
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
        Ok(Self { database: database.clone(), table: table.clone(), name, time, columns, window })
    }

    pub fn names(&self) -> (&str, &str) {
        (&self.database, &self.table)
    }

    #[must_use]
    pub fn within(&self, window: Window) -> Self {
        Self { window, ..self.clone() }
    }

    /// Returns a query for the start of each period, and the number of its rows.
    pub fn count_by_period(&self, length: SignedDuration) -> String {
        let time = identifier(&self.time.name);
        let length = match length.as_secs() {
            0 => format!("{}ms", length.as_millis()),
            seconds => format!("{seconds}s"),
        };
        let scan = self.scan("a", None);
        format!("SELECT time_bucket({time}, '{length}'), count(*) FROM {scan} GROUP BY 1 {NO_LIMIT}")
    }

    pub fn insert_missing_rows(&self) -> String {
        let columns = self.column_list();
        let source = self.scan("a", self.has_no_special_float().into_iter().chain([self.is_missing()]));
        format!("INSERT INTO {} ({columns}) SELECT {columns} FROM {source};", self.name)
    }

    /// Returns a query that gives an `INSERT … VALUES` for each missing row with a special float.
    pub(super) fn select_special_rows(&self) -> Option<String> {
        let source = self.scan_special_rows()?;
        Some(format!("{EXACT_FLOATS}; SELECT {} FROM {source};", self.compose_insert()))
    }

    /// Like `select_special_rows`, but each row has its key first. Its insert is NULL
    /// if it has negative infinity, for which KWDB has no literal.
    pub fn select_special_rows_with_keys(&self) -> Option<String> {
        let source = self.scan_special_rows()?;
        let tags = self.columns.iter().filter(|column| column.is_primary_tag);
        let key = select_as_list([&self.time].into_iter().chain(tags));

        let is_writable = self.has_no_float_among("('-Inf', '-inf')")?;
        Some(format!(
            "SELECT {key}, CASE WHEN {is_writable} THEN {} END FROM {source} {NO_LIMIT}",
            self.compose_insert()
        ))
    }

    fn scan_special_rows(&self) -> Option<String> {
        let has_special_float = format!("NOT ({})", self.has_no_special_float()?);
        Some(self.scan("a", [has_special_float, self.is_missing()]))
    }

    fn compose_insert(&self) -> String {
        let head = literal(&format!("INSERT INTO {} ({}) VALUES (", self.name, self.column_list()));
        format!("{head} || {} || ');'", select_as_list(&self.columns))
    }

    /// KWDB discards the stored count of a device in a partition when a write overlaps the rows that it has
    /// counted (ts_partition_count_mgr.cpp).
    pub(super) fn overwrite_newest_rows(&self) -> String {
        // Partitions count from 1970, and have whole days. So a single day lies in one partition too.
        let seconds = u64::from(self.time.partition_days.unwrap_or(1)) * 24 * 3600;
        let time = identifier(&self.time.name);
        let device = Vec::from_iter(self.primary_tags()).join(", ");
        // KWDB does not match an expression of `DISTINCT ON` with the same one in `ORDER BY`, so it gets a name.
        let partition = format!("floor(extract(epoch FROM {time}) / {seconds}) AS kwscale_partition");
        let group = format!("{device}, kwscale_partition");

        let columns = self.column_list();
        let source = self.scan("a", self.has_no_special_float());
        format!(
            "INSERT INTO {} ({columns}) SELECT DISTINCT ON ({group}) {columns} \
             FROM (SELECT {columns}, {partition} FROM {source}) ORDER BY {group}, {time} DESC;",
            self.name
        )
    }

    fn column_list(&self) -> String {
        Vec::from_iter(self.columns.iter().map(|column| identifier(&column.name))).join(", ")
    }

    fn primary_tags(&self) -> impl Iterator<Item = String> {
        self.columns.iter().filter(|column| column.is_primary_tag).map(|tag| identifier(&tag.name))
    }

    /// Returns what follows `FROM` in a scan of the window.
    fn scan(&self, alias: &str, conditions: impl IntoIterator<Item = String>) -> String {
        let time = format!("{alias}.{}", identifier(&self.time.name));
        let (start, end) = self.window;
        let bounds = [compare_with(&time, '>', start), compare_with(&time, '<', end)];

        let conditions = Vec::from_iter(bounds.into_iter().flatten().chain(conditions));
        let keyword = if conditions.is_empty() { "" } else { " WHERE " };
        format!("{} AS {alias}{keyword}{}", self.name, conditions.join(" AND "))
    }

    /// Compares only keys. A row whose values differ between replicas may have been corrected on one of them.
    fn is_missing(&self) -> String {
        let key = [identifier(&self.time.name)].into_iter().chain(self.primary_tags());
        let same_key = key.map(|column| format!("b.{column} = a.{column}"));
        format!("NOT EXISTS (SELECT 1 FROM {})", self.scan("b", same_key))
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

fn is_float(column: &ColumnRow) -> bool {
    column.sql_type.starts_with("FLOAT")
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
    } else if column.sql_type.contains("BYTES") {
        let bytes = format!(r"'b''' || regexp_replace(encode({name}, 'hex'), '(..)', '\\x\1', 'g') || ''''");
        // That path stores `b''` as NULL (insert_direct.go).
        format!("CASE WHEN length({name}) = 0 THEN '''''' ELSE {bytes} END")
    } else {
        return format!("quote_nullable({name})");
    };
    format!("COALESCE({text}, 'NULL')")
}
