//! Finds out why a replica lacks rows, from the deletions and the times of writes that servers show from V3.3.0 on.
//!
//! A replica remembers each deletion, also after a vacuum. But a node that has ever seen a pipe or a publication leaves
//! the deletions out of its copies (ts_table_del_info.cpp), and nothing shows that afterwards. So if a replica shows none, that is evidence only for the rows that were written after it had arrived.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::NodeId;

use super::devices::Devices;
use super::differences::{Difference, Fate, Kind, MOST_NAMED, Times, hull};
use super::periods::shift;
use super::statements::{Setback, Statements, malformed, ranges_of};
use super::survey::{ByNode, Nodes, Sighting};
use crate::access::session::{Part, Read, TextRow};

/// A row is taken to be written at most this long before its timestamp. Any other stays unexplained.
pub(super) const CLOCK_LEAD: SignedDuration = SignedDuration::from_mins(15);
/// The clocks of two nodes differ by less, and a copy has begun by then.
const MARGIN: SignedDuration = SignedDuration::from_secs(1);

/// A deletion that only some replicas show.
pub(super) struct Deletion {
    at: Timestamp,
    span: Times,
    pub(super) nodes: Nodes,
    statement: String,
}

/// By device.
pub(super) type Deletions = BTreeMap<String, Vec<Deletion>>;

/// When each node has last got a replica of a table.
struct Arrivals {
    by_node: ByNode<Timestamp>,
    /// KWDB's log has no older events.
    known_since: Timestamp,
}

impl Statements<'_> {
    pub(super) async fn find_uneven_deletions(&mut self, since: Timestamp) -> Result<Deletions, Setback> {
        let table = &self.target.table;
        let uneven = self.survey(Read::Deletions(table, since), parse_deletion).await?.take_uneven();

        let mut deletions = Deletions::new();
        for ((device, (at, event)), statements) in uneven {
            let span = table.parse_deleted_span(event.as_deref()).ok_or_else(malformed)?;
            let nodes = statements.keys().copied().collect();
            let statement = statements.into_values().next().unwrap_or_default();
            deletions.entry(device).or_default().push(Deletion { at, span, nodes, statement });
        }
        Ok(deletions)
    }

    /// Gives each gap its fate. With `is_trusted`, only the deleted ones matter.
    pub(super) async fn explain_gaps(
        &mut self,
        mut gaps: Vec<&mut Difference>,
        devices: &Devices,
        first_cut: Timestamp,
        is_trusted: bool,
    ) -> Result<(), Setback> {
        gaps.retain(|gap| gap.kind == Kind::Missing);
        let Some(times) = hull(gaps.iter().map(|gap| gap.times.clone())) else { return Ok(()) };
        let since = shift(first_cut.min(*times.start()), -CLOCK_LEAD);

        let deletions = self.find_uneven_deletions(since).await?;
        if is_trusted {
            gaps.retain(|gap| deletions_of(gap, &deletions).next().is_some());
        }
        if gaps.is_empty() {
            return Ok(());
        }

        let arrivals = self.read_arrivals().await?;
        gaps.sort_by_key(|gap| gap.length);
        for alike in gaps.chunk_by_mut(|one, other| one.length == other.length) {
            let write_times = self.read_write_times(alike, since).await?;
            for (gap, written) in alike.iter_mut().zip(write_times) {
                gap.fate = self.find_fate(gap, written, &deletions, &arrivals, devices);
            }
        }
        Ok(())
    }

    fn find_fate(
        &self,
        gap: &Difference,
        written: Option<Times>,
        deletions: &Deletions,
        arrivals: &Arrivals,
        devices: &Devices,
    ) -> Fate {
        let Some(written) = written else { return Fate::Unknown };

        let later_deletions = deletions_of(gap, deletions).filter(|deletion| deletion.at > *written.start());
        if let Some(deletion) = later_deletions.max_by_key(|deletion| deletion.at) {
            // A statement must not reach a row that was written after the deletion.
            let times =
                *gap.times.start().max(deletion.span.start())..=*gap.times.end().min(deletion.span.end());
            let statement = self.target.table.limit_deletion(&deletion.statement, &times);
            return Fate::Deleted((deletion.at > *written.end()).then_some(statement));
        }

        // The nodes that may lack the rows can be more than those that do.
        let holders = gap.holders();
        let lacking = self.layout().most_replicas().saturating_sub(holders.len());
        let candidates = devices.replicas_besides(&gap.device, &holders);
        let latecomers = candidates.iter().filter(|node| !arrivals.precedes(**node, *written.start()));
        if !candidates.is_empty() && latecomers.count() < lacking.min(candidates.len()) {
            Fate::Lost
        } else {
            Fate::Unknown
        }
    }

    /// Returns when the rows of each gap were written, if some read has shown all of them.
    async fn read_write_times(
        &mut self,
        gaps: &[&mut Difference],
        since: Timestamp,
    ) -> Result<Vec<Option<Times>>, Setback> {
        let (Some(first), Some(times)) = (gaps.first(), hull(gaps.iter().map(|gap| gap.times.clone())))
        else {
            return Ok(Vec::new());
        };
        let mut devices = Vec::from_iter(gaps.iter().map(|gap| gap.device.clone()));
        devices.sort();
        devices.dedup();
        let part = Part { devices: (devices.len() <= MOST_NAMED).then_some(devices), ..Part::within(times) };

        let mut found = vec![None; gaps.len()];
        self.must_be_safe().await?;
        for _ in 0..self.reads_to_see_all() {
            let read = Read::WriteTimes(&self.target.table, &part, since, first.length);
            let periods = self.read(read).await?.into_iter().map(parse_write_times);
            let periods: BTreeMap<_, _> = periods.collect::<Option<_>>().ok_or_else(malformed)?;

            for (gap, found) in gaps.iter().zip(&mut found) {
                let period = periods.get(&(gap.device.clone(), gap.period));
                if let Some((_, written)) = period.filter(|(rows, _)| *rows >= gap.rows) {
                    *found = Some(written.clone());
                }
            }
            if !found.contains(&None) {
                break;
            }
        }
        Ok(found)
    }

    async fn read_arrivals(&mut self) -> Result<Arrivals, Setback> {
        let first = &self.watch.first;
        let answer = self
            .watch
            .ports
            .facts
            .fetch(&first.gateway, &Query::RangeLog { since: self.watch.ports.clock.now() })
            .await?;
        let Rows::RangeLog(log) = answer.rows else { return Err(malformed().into()) };
        let known_since = match log.retention {
            Some(retention) if retention.is_zero() => Timestamp::MIN,
            Some(retention) => shift(answer.server_time, -retention),
            None => log.oldest.unwrap_or(answer.server_time),
        };

        let ranges = Vec::from_iter(ranges_of(first, self.target.id).map(|range| range.range_id));
        let rows = self.read(Read::Arrivals(&ranges)).await?;
        let by_node = rows.into_iter().map(parse_arrival).collect::<Option<_>>().ok_or_else(malformed)?;
        Ok(Arrivals { by_node, known_since })
    }
}

impl Arrivals {
    fn precedes(&self, node: NodeId, time: Timestamp) -> bool {
        let arrival = self.by_node.get(&node).map_or(self.known_since, |at| self.known_since.max(*at));
        shift(arrival, MARGIN) < time
    }
}

/// Returns the deletions that reach into a gap, and that a node without its rows shows.
fn deletions_of<'a>(gap: &'a Difference, deletions: &'a Deletions) -> impl Iterator<Item = &'a Deletion> {
    deletions.get(&gap.device).into_iter().flatten().filter(|deletion| {
        let overlaps = deletion.span.start() <= gap.times.end() && gap.times.start() <= deletion.span.end();
        overlaps && !deletion.nodes.is_subset(&gap.holders())
    })
}

fn parse_time(nanoseconds: Option<String>) -> Option<Timestamp> {
    Timestamp::from_nanosecond(nanoseconds?.parse().ok()?).ok()
}

fn parse_deletion(row: TextRow) -> Option<Sighting<(Timestamp, Option<String>), String>> {
    let [reader, device, at, event, statement] = row.try_into().ok()?;
    Some(Sighting {
        reader: NodeId(reader?.parse().ok()?),
        device: device?,
        key: (parse_time(at)?, event),
        value: statement?,
    })
}

fn parse_write_times(row: TextRow) -> Option<((String, Timestamp), (u64, Times))> {
    let [device, period, rows, first, last] = row.try_into().ok()?;
    Some(((device?, period?.parse().ok()?), (rows?.parse().ok()?, parse_time(first)?..=parse_time(last)?)))
}

fn parse_arrival(row: TextRow) -> Option<(NodeId, Timestamp)> {
    let [node, at] = row.try_into().ok()?;
    Some((NodeId(node?.parse().ok()?), at?.parse().ok()?))
}
