//! The SQL that reads when rows were written and deleted, from V3.3.0 on.
//!
//! With a hidden column, a scan also returns a row without a timestamp for each deletion and each update of tags. And
//! it ignores a plain condition on the timestamp (observed on V3.4.0). So these queries bound the time of the write,
//! and name the timestamp only inside an expression.

use std::ops::{Range, RangeInclusive};

use jiff::{SignedDuration, Timestamp};

use super::{READER, Table, compare_with, select_as_literal};
use crate::statement::{NO_LIMIT, literal};
use crate::util::sql::identifier;

impl Table {
    /// Returns a query for the start of each hour with rows that were `written` then, and their number. Deletions and
    /// updates of tags count as rows of the first hour of 1970.
    pub fn count_writes_by_hour(&self, written: &Range<Timestamp>) -> String {
        format!(
            "SELECT time_bucket({}, '3600s'), count(*) FROM {} WHERE {} AND _osn < {} GROUP BY 1 {NO_LIMIT}",
            self.time_or_epoch(),
            self.name,
            is_written_since(written.start),
            nanoseconds(written.end)
        )
    }

    /// Returns a query for the reader, the device and the time of each deletion `since` then, in nanoseconds. Its
    /// [span](Self::parse_deleted_span) follows, and the start of a statement that deletes rows of that device.
    pub fn select_deletions(&self, since: Timestamp) -> String {
        let tags = self.columns.iter().filter(|column| column.is_primary_tag);
        let conditions = tags.map(|tag| {
            format!("{} || {}", literal(&format!("{} = ", identifier(&tag.name))), select_as_literal(tag))
        });
        let statement = format!(
            "{} || concat_ws(' AND ', {})",
            literal(&format!("DELETE FROM {} WHERE ", self.name)),
            Vec::from_iter(conditions).join(", ")
        );
        format!(
            "SELECT {READER}, {}, _osn, encode(_event, 'hex'), {statement} FROM {} WHERE {} AND _op IN ('\\x03', '\\x04') \
             {NO_LIMIT}",
            self.device(),
            self.name,
            is_written_since(since)
        )
    }

    /// Returns the times of the rows that a deletion covers. Without an `event`, it has deleted the whole device.
    pub fn parse_deleted_span(&self, event: Option<&str>) -> Option<RangeInclusive<Timestamp>> {
        let Some(event) = event else { return Some(Timestamp::MIN..=Timestamp::MAX) };

        let unit = match self.time.sql_type.split_once('(') {
            Some((_, "9)")) => 1,
            Some((_, "6)")) => 1_000,
            _ => 1_000_000,
        };
        let parse = |hex| {
            let ticks = u64::from_str_radix(hex, 16).ok()?.swap_bytes().cast_signed();
            let end_of_time = if ticks < 0 { Timestamp::MIN } else { Timestamp::MAX };
            Some(Timestamp::from_nanosecond(i128::from(ticks) * unit).unwrap_or(end_of_time))
        };
        let (first, last) = event.split_at_checked(16)?;
        Some(parse(first)?..=parse(last)?)
    }

    /// Completes the `statement` of [`select_deletions`](Self::select_deletions).
    pub fn limit_deletion(&self, statement: &str, times: &RangeInclusive<Timestamp>) -> String {
        let time = identifier(&self.time.name);
        let bounds = [('>', times.start()), ('<', times.end())];
        let conditions = bounds.map(|(sign, at)| compare_with(&time, sign, std::ops::Bound::Included(*at)));
        format!("{statement} AND {};", Vec::from_iter(conditions.into_iter().flatten()).join(" AND "))
    }

    /// Returns a query for the device and the start of each period with rows that were written `since` then. Their
    /// number follows, and the times of the first and the last write, in nanoseconds.
    pub fn select_write_times(&self, since: Timestamp, length: Option<SignedDuration>) -> String {
        let key = self.primary_tag_list();
        let time = self.time_or_epoch();
        let bounds = self
            .windows
            .iter()
            .flat_map(|(start, end)| [compare_with(&time, '>', *start), compare_with(&time, '<', *end)]);

        let mut conditions = vec![is_written_since(since), "_op = '\\x01'".to_owned()];
        conditions.extend(bounds.flatten().chain(self.is_of_devices()));
        let rows = format!(
            "SELECT {key}, {} AS kwscale_period, _osn AS kwscale_written FROM {} WHERE {}",
            super::period_of(time, length),
            self.name,
            conditions.join(" AND ")
        );
        format!(
            "SELECT {}, kwscale_period, count(*), min(kwscale_written), max(kwscale_written) FROM ({rows}) \
             GROUP BY {key}, kwscale_period {NO_LIMIT}",
            self.device()
        )
    }

    fn time_or_epoch(&self) -> String {
        format!("COALESCE({}, '1970-01-01 00:00:00+00:00')", identifier(&self.time.name))
    }
}

fn is_written_since(time: Timestamp) -> String {
    format!("_osn >= {}", nanoseconds(time))
}

fn nanoseconds(time: Timestamp) -> i128 {
    time.as_nanosecond().clamp(1, i64::MAX.into())
}
