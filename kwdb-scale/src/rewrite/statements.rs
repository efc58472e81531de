//! Runs the statements of one table.

use std::ops::{Bound, Range};

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::comparison::rewrite::{Obstacle, Periods, Table, Window};
use kwdb_scale_core::comparison::series_ranges;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::rows::RangeRow;

use super::outcome::RewrittenTable;
use super::setting::must_be_on;
use super::watch::Watch;
use crate::access::session::{Read, Session, TextRows, Write};

/// A period with too many rows is searched again with the next length.
const LENGTHS: [SignedDuration; 4] = [
    SignedDuration::from_hours(1),
    SignedDuration::from_mins(1),
    SignedDuration::from_secs(1),
    SignedDuration::from_millis(10),
];

pub(super) struct Target {
    pub(super) id: u64,
    pub(super) table: Table,
    /// Read before the columns, so that no change of those goes unnoticed.
    pub(super) definition: TextRows,
    pub(super) has_many_replicas: bool,
}

pub(super) enum Setback {
    Obstacle(Obstacle),
    Altered,
    Error(PortError),
}

impl From<Obstacle> for Setback {
    fn from(obstacle: Obstacle) -> Self {
        Self::Obstacle(obstacle)
    }
}

impl From<PortError> for Setback {
    fn from(error: PortError) -> Self {
        Self::Error(error)
    }
}

pub(super) struct Statements<'a> {
    pub(super) watch: &'a Watch,
    pub(super) session: &'a mut dyn Session,
    pub(super) target: &'a Target,
}

impl Statements<'_> {
    pub(super) async fn find_slices(
        &mut self,
        window: Window,
        result: &mut RewrittenTable,
    ) -> Result<Vec<Window>, Setback> {
        let mut slices = Vec::new();
        let mut too_large = vec![window];
        for length in LENGTHS {
            for window in std::mem::take(&mut too_large) {
                let periods = self.count_periods(window, length).await?;
                result.unnamed_hours.extend(periods.differing_unnamed().map(str::to_owned));
                for slice in periods.differing(length, window) {
                    let list = if slice.is_too_large() { &mut too_large } else { &mut slices };
                    list.push(slice.window);
                }
            }
        }
        slices.extend(too_large);
        Ok(slices)
    }

    async fn count_periods(&mut self, window: Window, length: SignedDuration) -> Result<Periods, Setback> {
        // These reads miss a short replica with a chance of 0.15 %.
        let reads = if self.target.has_many_replicas { 30 } else { 16 };
        let table = self.target.table.within(window);
        self.must_be_safe().await?;

        let counting = async {
            let mut periods = Periods::default();
            for _ in 0..reads {
                let rows = self.session.read(Read::CountsByPeriod(&table, length)).await?;
                add_read(&mut periods, &rows).ok_or_else(malformed)?;
            }
            Ok(periods)
        };
        self.watch.during(counting).await?
    }

    pub(super) async fn write_slice(
        &mut self,
        window: Window,
        result: &mut RewrittenTable,
    ) -> Result<(), Setback> {
        // The future may be dropped while a statement writes, so the span is listed first.
        let spans_before = result.spans.clone();
        let rows_before = result.rows_written;
        result.add_span(span_of(window));

        self.write_missing_rows(window, result).await?;
        if result.rows_written == rows_before {
            result.spans = spans_before;
        }
        Ok(())
    }

    async fn write_missing_rows(
        &mut self,
        window: Window,
        result: &mut RewrittenTable,
    ) -> Result<(), Setback> {
        let table = self.target.table.within(window);
        result.rows_written += self.write(Write::MissingRows(&table)).await??;

        for row in self.watch.during(self.session.read(Read::SpecialRows(&table))).await?? {
            let [Some(key), insert] = row.as_slice() else { return Err(malformed().into()) };
            let Some(insert) = insert else {
                result.left_out.insert(key.clone());
                continue;
            };

            match self.write(Write::SpecialRow(insert)).await? {
                Ok(rows) => {
                    result.rows_written += rows;
                    result.left_out.remove(key);
                }
                Err(error) if error.kind().is_transient() => return Err(error.into()),
                Err(_) => {
                    result.left_out.insert(key.clone());
                }
            }
        }
        Ok(())
    }

    /// The inner error is that of the insert itself.
    async fn write(&mut self, write: Write<'_>) -> Result<Result<u64, PortError>, Setback> {
        self.must_be_safe().await?;
        Ok(self.watch.during(self.session.write(write)).await?)
    }

    async fn must_be_safe(&mut self) -> Result<(), Setback> {
        let Target { id, table, definition, .. } = self.target;
        let now = self.watch.look().await?;
        must_be_on(&now)?;

        // The definition lacks the name of the database.
        let has_name =
            |range: &RangeRow| range.database.as_deref().zip(range.table.as_deref()) == Some(table.names());
        let current = self.watch.during(self.session.read(Read::Definition(*id))).await??;
        if current != *definition || !ranges_of(&now, *id).any(has_name) {
            return Err(Setback::Altered);
        }
        Ok(())
    }
}

pub(super) fn ranges_of(observation: &Observation, table: u64) -> impl Iterator<Item = &RangeRow> {
    series_ranges(observation).filter(move |range| range.table_id == Some(table))
}

fn span_of((start, end): Window) -> Range<Timestamp> {
    let just_after = |at: Timestamp| at.saturating_add(SignedDuration::from_nanos(1)).unwrap_or(at);
    let start = match start {
        Bound::Included(at) => at,
        Bound::Excluded(at) => just_after(at),
        Bound::Unbounded => Timestamp::MIN,
    };
    let end = match end {
        Bound::Included(at) => just_after(at),
        Bound::Excluded(at) => at,
        Bound::Unbounded => Timestamp::MAX,
    };
    start..end
}

fn add_read(periods: &mut Periods, rows: &TextRows) -> Option<()> {
    let mut counts = Vec::new();
    for row in rows {
        let [Some(start), Some(count)] = row.as_slice() else { return None };
        let count = count.parse().ok()?;

        // The unset time of Go and .NET can lie before the year 1 in UTC. KWDB then prints it with `BC`.
        match start.parse() {
            Ok(start) => counts.push((start, count)),
            Err(_) => periods.add_unnamed(start, count),
        }
    }
    periods.add_read(counts);
    Some(())
}

fn malformed() -> PortError {
    PortError::new(PortErrorKind::Malformed, "the server's answer has an unexpected form")
}
