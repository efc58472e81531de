//! Parses and formats single values in KWDB's text format.

use std::collections::HashMap;
use std::str::FromStr;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use super::StatementError;
use crate::topology::StoreId;

/// The text rows of an answer, with an index of the column names.
pub(super) struct Table<'a> {
    query: &'static str,
    column_index: HashMap<&'a str, usize>,
    rows: &'a [Vec<Option<String>>],
}

impl<'a> Table<'a> {
    pub(super) fn new<C: AsRef<str>>(
        query: &'static str,
        columns: &'a [C],
        rows: &'a [Vec<Option<String>>],
    ) -> Result<Self, StatementError> {
        if let Some(row) = rows.iter().find(|row| row.len() != columns.len()) {
            return Err(StatementError::Width { query, values: row.len(), columns: columns.len() });
        }
        let column_index = columns.iter().enumerate().map(|(i, c)| (c.as_ref(), i)).collect();
        Ok(Self { query, column_index, rows })
    }

    /// Returns the first row. Every valid answer has one, because it carries the server's clock.
    pub(super) fn first_row(&self) -> Result<Cells<'_>, StatementError> {
        let row = self.rows.first().ok_or(StatementError::NoRows { query: self.query })?;
        Ok(Cells { table: self, row })
    }

    /// Converts each row with `parse_row`. A query that finds nothing still returns one row, to carry the
    /// server's time. That row has NULL in the column `present`, and is skipped.
    pub(super) fn parse_rows<T>(
        &self,
        parse_row: impl Fn(&Cells<'_>) -> Result<T, StatementError>,
    ) -> Result<Vec<T>, StatementError> {
        self.rows
            .iter()
            .map(|row| Cells { table: self, row })
            .filter(|cells| !self.column_index.contains_key("present") || cells.text("present").is_some())
            .map(|cells| parse_row(&cells))
            .collect()
    }
}

/// One row, whose values are read by column name.
pub(super) struct Cells<'a> {
    table: &'a Table<'a>,
    row: &'a [Option<String>],
}

impl Cells<'_> {
    /// Returns the value, or `None` if it is NULL or the column is missing.
    pub(super) fn text(&self, column: &str) -> Option<&str> {
        let i = *self.table.column_index.get(column)?;
        self.row.get(i)?.as_deref()
    }

    /// Like [`Self::text`], but also returns `None` for an empty string.
    pub(super) fn non_empty_text(&self, column: &str) -> Option<String> {
        self.text(column).filter(|text| !text.is_empty()).map(str::to_owned)
    }

    pub(super) fn required(&self, column: &str) -> Result<&str, StatementError> {
        self.text(column).ok_or_else(|| self.no_value_error(column))
    }

    pub(super) fn number<T: FromStr>(&self, column: &str) -> Result<Option<T>, StatementError> {
        self.parse_with(column, "a whole number in range", |text| text.parse().ok())
    }

    /// Parses a count, and treats a negative one as unknown. KWDB can briefly report negative counts after a
    /// node was killed and restarted.
    pub(super) fn count(&self, column: &str) -> Result<Option<u64>, StatementError> {
        let number: Option<i128> = self.number(column)?;
        Ok(number.and_then(|n| u64::try_from(n).ok()))
    }

    pub(super) fn required_number<T: FromStr>(&self, column: &str) -> Result<T, StatementError> {
        self.number(column)?.ok_or_else(|| self.no_value_error(column))
    }

    pub(super) fn bool(&self, column: &str) -> Result<Option<bool>, StatementError> {
        self.parse_with(column, "a truth value", |text| match text {
            "true" | "t" => Some(true),
            "false" | "f" => Some(false),
            _ => None,
        })
    }

    /// Parses a time such as `2026-11-23 13:44:29.27795+00:00`. Assumes UTC if there is no offset, which some
    /// releases and tools omit for a `TIMESTAMP`.
    pub(super) fn timestamp(&self, column: &str) -> Result<Option<Timestamp>, StatementError> {
        self.parse_with(column, "a time", |text| {
            text.parse().ok().or_else(|| {
                let civil: DateTime = text.parse().ok()?;
                TimeZone::UTC.to_timestamp(civil).ok()
            })
        })
    }

    pub(super) fn required_timestamp(&self, column: &str) -> Result<Timestamp, StatementError> {
        self.timestamp(column)?.ok_or_else(|| self.no_value_error(column))
    }

    /// Parses a time such as `1795438488.808905183,0`: seconds and nanoseconds since 1970, then a logical
    /// counter, which is ignored.
    pub(super) fn expiration(&self, column: &str) -> Result<Option<Timestamp>, StatementError> {
        self.parse_with(column, "a time of the form seconds.nanoseconds,logical", parse_expiration)
    }

    /// Parses a required list of store ids such as `{1,2,3}`.
    pub(super) fn store_ids(&self, column: &str) -> Result<Vec<StoreId>, StatementError> {
        let ids = self.ids(column)?.ok_or_else(|| self.no_value_error(column))?;
        Ok(ids.into_iter().map(StoreId).collect())
    }

    pub(super) fn ids<T: FromStr>(&self, column: &str) -> Result<Option<Vec<T>>, StatementError> {
        self.parse_with(column, "a list of the form {1,2,3}", |text| {
            let inner = text.strip_prefix('{')?.strip_suffix('}')?;
            if inner.is_empty() {
                return Some(Vec::new());
            }
            inner.split(',').map(|id| id.trim().parse().ok()).collect()
        })
    }

    /// Parses a value unless it is NULL or the column is missing. `expected` describes its format in the
    /// error.
    fn parse_with<T>(
        &self,
        column: &str,
        expected: &'static str,
        read: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, StatementError> {
        const SHOWN_CHARS: usize = 80;
        let Some(text) = self.text(column) else { return Ok(None) };
        read(text).map(Some).ok_or_else(|| StatementError::Malformed {
            query: self.table.query,
            column: column.to_owned(),
            value: text.chars().take(SHOWN_CHARS).collect(),
            expected,
        })
    }

    fn no_value_error(&self, column: &str) -> StatementError {
        let query = self.table.query;
        if self.table.column_index.contains_key(column) {
            StatementError::Null { query, column: column.to_owned() }
        } else {
            StatementError::MissingColumn { query, column: column.to_owned() }
        }
    }
}

/// Parses the time at which a liveness record expires, such as `1795438488.808905183,0`: seconds since 1970,
/// and optionally a comma and a counter. The counter must be a number, but is ignored.
fn parse_expiration(text: &str) -> Option<Timestamp> {
    let wall = match text.split_once(',') {
        Some((wall, logical)) => {
            let _counter: i64 = logical.parse().ok()?;
            wall
        }
        None => text,
    };

    let (seconds, fraction) = wall.split_once('.').unwrap_or((wall, "0"));
    if fraction.len() > 9 || !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    // Padding the fraction with zeros to nine digits gives nanoseconds.
    let nanos: i64 = format!("{fraction:0<9}").parse().ok()?;

    let seconds = SignedDuration::new(seconds.parse().ok()?, 0);
    let since_epoch = seconds.checked_add(SignedDuration::from_nanos(nanos))?;
    Timestamp::UNIX_EPOCH.checked_add(since_epoch).ok()
}

/// Formats a time as `now()::STRING` and `TIMESTAMP::STRING` do.
pub(super) fn format_timestamp(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d %H:%M:%S%.f+00:00").to_string()
}

/// Formats a time like the column `gossip_liveness.expiration`.
pub(super) fn format_expiration(time: Timestamp) -> String {
    let nanos = time.as_nanosecond();
    format!("{}.{:09},0", nanos.div_euclid(1_000_000_000), nanos.rem_euclid(1_000_000_000))
}

/// Formats store ids like an `INT8[]`.
pub(super) fn format_store_ids(stores: &[StoreId]) -> String {
    format_ids(stores.iter().map(|store| store.0))
}

pub(super) fn format_ids(ids: impl IntoIterator<Item: ToString>) -> String {
    format!("{{{}}}", Vec::from_iter(ids.into_iter().map(|id| id.to_string())).join(","))
}
