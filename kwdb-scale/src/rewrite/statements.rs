//! Runs the statements of one table, each only while that is safe.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::comparison::rewrite::{Obstacle, Source, Table, Window, has_write_history};
use kwdb_scale_core::comparison::series_ranges;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::rows::RangeRow;
use kwdb_scale_core::topology::NodeId;

use super::periods::{Periods, Span};
use super::setting::must_be_on;
use super::survey::{Coverage, Layout, Nodes, Sighting, Survey};
use super::watch::Watch;
use crate::access::session::{Part, Read, Session, TextRow, TextRows, Write};

/// A follower applies a write within this time.
pub(super) const CATCH_UP: Duration = Duration::from_millis(500);

/// The most rows in one `INSERT … VALUES`. A row of a sparse table can have 20,000 values.
const ROWS_PER_INSERT: usize = 200;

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
    /// Limits the search for hours, and the writes. The last minutes are compared in any case.
    pub(super) window: Window,
    /// Read before the columns, so that no change of those goes unnoticed.
    pub(super) definition: TextRows,
}

pub(super) enum Setback {
    Obstacle(Obstacle),
    Altered,
    /// A write would harm the table, for this reason.
    Unwritable(String),
    /// The statements do not show which replica they have read.
    ReaderUnknown,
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

/// A session on each member.
pub(super) struct Sessions {
    pub(super) main: Gateway,
    pub(super) others: Vec<Gateway>,
}

pub(super) struct Gateway {
    pub(super) node: NodeId,
    pub(super) session: Box<dyn Session>,
}

impl Sessions {
    /// Prefers a gateway that is none of the `nodes`. If a server took its gateway for the reader of all rows, a
    /// statement that asks for the rows of those nodes would then find none.
    fn outside(&mut self, nodes: &Nodes) -> &mut Gateway {
        if !nodes.contains(&self.main.node) {
            return &mut self.main;
        }
        self.others.iter_mut().find(|gateway| !nodes.contains(&gateway.node)).unwrap_or(&mut self.main)
    }
}

pub(super) struct Statements<'a> {
    pub(super) watch: &'a Watch,
    pub(super) sessions: &'a mut Sessions,
    pub(super) target: &'a Target,
}

/// The result of one round of a copy.
#[derive(Default)]
pub(super) struct Written {
    pub(super) rows: u64,
    /// The keys of the rows that cannot be written exactly.
    pub(super) left_out: BTreeSet<String>,
}

impl Statements<'_> {
    pub(super) fn layout(&self) -> Layout {
        self.layout_in(&self.watch.first)
    }

    /// Only the first observation knows the node of each store.
    fn layout_in(&self, observation: &Observation) -> Layout {
        let node_of = |store| Some(self.watch.first.node_of_store(store)?.id);
        let voters = |range: &RangeRow| range.replicas.iter().copied().filter_map(node_of).collect();
        Layout(ranges_of(observation, self.target.id).map(voters).collect())
    }

    pub(super) async fn read(&mut self, read: Read<'_>) -> Result<TextRows, Setback> {
        Ok(self.watch.during(self.sessions.main.session.read(read)).await??)
    }

    pub(super) fn has_history(&self) -> bool {
        has_write_history(&self.watch.first)
    }

    /// So many reads miss a given replica with a chance of 0.15 %.
    pub(super) fn reads_to_see_all(&self) -> usize {
        if self.layout().most_replicas() > 3 { 30 } else { 16 }
    }

    /// Returns the hours in which the replicas differ in what was `written` then.
    pub(super) async fn find_uneven_writes(&mut self, written: &Span) -> Result<Vec<Span>, Setback> {
        self.must_be_safe().await?;
        let target = self.target;
        let periods =
            self.count_periods(Read::WritesByHour(&target.table, written), self.reads_to_see_all()).await?;
        Ok(periods.differing(SignedDuration::from_hours(1)).into_iter().map(|slice| slice.span).collect())
    }

    /// Makes KWDB count the rows anew, from its next flush on.
    pub(super) async fn overwrite_newest_rows(&mut self, before: Timestamp) -> Result<u64, Setback> {
        self.watch.begin_writing();
        self.watch.look().await?;

        let table = self.target.table.within(self.target.window).within(..before);
        Ok(self.watch.during(self.sessions.main.session.write(Write::Recount(&table))).await??)
    }

    /// Returns the time of the newest row before `end` that random replicas have.
    pub(super) async fn find_newest_before(&mut self, end: Timestamp) -> Result<Option<Timestamp>, Setback> {
        let target = self.target;
        let rows = self.read(Read::NewestTime(&target.table, &Part::within(..end))).await?;
        Ok(rows.into_iter().flatten().flatten().find_map(|time| time.parse().ok()))
    }

    /// Returns the slices whose counts differ between replicas, and adds the hours that have no name.
    pub(super) async fn find_slices(&mut self, unnamed: &mut BTreeSet<String>) -> Result<Vec<Span>, Setback> {
        let reads = self.reads_to_see_all();
        let table = self.target.table.within(self.target.window);

        let mut slices = Vec::new();
        let mut too_large = vec![Part::ALL];
        for length in LENGTHS {
            for part in std::mem::take(&mut too_large) {
                self.must_be_safe().await?;
                let periods = self.count_periods(Read::CountsByPeriod(&table, &part, length), reads).await?;
                unnamed.extend(periods.differing_unnamed().map(str::to_owned));

                for slice in periods.differing(length) {
                    if slice.is_too_large() && Some(&length) != LENGTHS.last() {
                        too_large.push(Part::within(slice.span));
                    } else {
                        slices.push(slice.span);
                    }
                }
            }
        }
        Ok(slices)
    }

    pub(super) async fn split_into_slices(&mut self, span: &Span) -> Result<Vec<Span>, Setback> {
        let target = self.target;
        let part = Part::within(span.clone());
        let periods = self
            .count_periods(Read::CountsByPeriod(&target.table, &part, SignedDuration::from_secs(1)), 1)
            .await?;
        Ok(periods.split(span))
    }

    async fn count_periods(&mut self, read: Read<'_>, reads: usize) -> Result<Periods, Setback> {
        let mut periods = Periods::default();
        for _ in 0..reads {
            let rows = self.read(read).await?;
            periods.add_read(&rows).ok_or_else(malformed)?;
        }
        Ok(periods)
    }

    /// Repeats a query until it has read every replica. Its readers are believed only if one is not the gateway.
    pub(super) async fn survey<K: Ord, V: PartialEq>(
        &mut self,
        read: Read<'_>,
        parse: fn(TextRow) -> Option<Sighting<K, V>>,
    ) -> Result<Survey<K, V>, Setback> {
        // The gateway may be the only node with rows, so another one gets a try.
        let mut tried = Nodes::new();
        for _ in 0..2 {
            let mut survey = Survey::new(self.must_be_safe().await?);
            let Gateway { node, session } = self.sessions.outside(&tried);

            while survey.coverage() == Coverage::NeedsMoreReads {
                let mut rows = self.watch.during(session.read(read)).await??;
                // KWDB lists a device that has no rows, with NULL as the time of its oldest.
                rows.retain(|row| row.last() != Some(&None));
                survey.add_read(rows.into_iter().map(parse).collect::<Option<_>>().ok_or_else(malformed)?);
            }
            let is_credible = survey.readers.is_empty() || survey.has_other_reader_than(*node);
            if is_credible && survey.coverage() == Coverage::Enough {
                return Ok(survey);
            }
            tried.insert(*node);
        }
        Err(Setback::ReaderUnknown)
    }

    /// Copies the rows of each range in which it happens to read the `source`, and a replica that lacks them.
    pub(super) async fn write_round(
        &mut self,
        part: &Part,
        source: &Source,
        written: &mut Written,
    ) -> Result<(), Setback> {
        let table = &self.target.table.within(self.target.window);
        written.rows += self.write(Write::MissingRows(table, part, source), source).await??;

        let session = &mut self.sessions.outside(&source.nodes).session;
        let special = self.watch.during(session.read(Read::SpecialRows(table, part, source))).await??;

        let mut writable = Vec::new();
        for row in &special {
            match row.as_slice() {
                [Some(key), Some(values)] => writable.push((key, values.as_str())),
                [Some(key), None] => drop(written.left_out.insert(key.clone())),
                _ => return Err(malformed().into()),
            }
        }

        // One row that KWDB rejects fails its whole insert, whose rows are then tried one by one.
        let mut batches = Vec::from_iter(writable.chunks(ROWS_PER_INSERT));
        while let Some(batch) = batches.pop() {
            let insert = table.insert_values(&Vec::from_iter(batch.iter().map(|(_, values)| *values)));
            match (self.write(Write::SpecialRows(&insert), source).await?, batch) {
                (Ok(rows), _) => {
                    written.rows += rows;
                    written.left_out.retain(|left_out| batch.iter().all(|(key, _)| *key != left_out));
                }
                (Err(error), _) if error.kind().is_transient() => return Err(error.into()),
                (Err(_), [(key, _)]) => drop(written.left_out.insert((*key).clone())),
                (Err(_), _) => batches.extend(batch.chunks(1)),
            }
        }
        Ok(())
    }

    /// The inner error is that of the insert itself.
    async fn write(&mut self, write: Write<'_>, source: &Source) -> Result<Result<u64, PortError>, Setback> {
        self.must_be_safe().await?;
        let session = &mut self.sessions.outside(&source.nodes).session;
        Ok(self.watch.during(session.write(write)).await?)
    }

    pub(super) async fn must_be_safe(&mut self) -> Result<Layout, Setback> {
        let Target { id, definition, .. } = self.target;
        let now = self.watch.look().await?;
        must_be_on(&now)?;

        // The definition lacks the name of the database.
        let name_in = |observation| ranges_of(observation, *id).next().map(RangeRow::label);
        if self.read(Read::Definition(*id)).await? != *definition
            || name_in(&now) != name_in(&self.watch.first)
        {
            return Err(Setback::Altered);
        }
        Ok(self.layout_in(&now))
    }
}

pub(super) fn ranges_of(observation: &Observation, table: u64) -> impl Iterator<Item = &RangeRow> {
    series_ranges(observation).filter(move |range| range.table_id == Some(table))
}

pub(super) fn malformed() -> PortError {
    PortError::new(PortErrorKind::Malformed, "the server's answer has an unexpected form")
}
