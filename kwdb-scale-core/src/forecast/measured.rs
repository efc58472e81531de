//! Measurements of a cluster: the size of its data, and the speed of earlier operations.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::journal::{Act, ActResult, JournalRecord, Record};
use crate::observation::Observation;
use crate::observation::volume::sample_query;
use crate::plan::{Plan, Step};
use crate::request::Pace;
use crate::rows::{BlocksRow, MoveRow, Query, RangeKind, Rows, SizeRow, TableRow};
use crate::topology::ClusterId;
use crate::topology::release::Defect;

/// Measurements of a cluster that improve a forecast.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Measured {
    /// Removals of nodes, the newest first.
    pub former: Vec<Former>,
    /// Speed of the servers' clocks relative to the caller's. It is 1, except for a simulated cluster whose
    /// time runs faster.
    pub clock: f64,
    /// The uncompressed sizes of the stores. Without them the forecast uses the bytes on disk, which may be
    /// far fewer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sizes: Vec<SizeRow>,
    /// The sizes of all ranges, or of a sample. Read only if there is time-series data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) ranges: Vec<MoveRow>,
    /// The blocks of each time-series database.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) blocks: BTreeMap<String, Vec<BlocksRow>>,
    /// The shapes of the time-series tables. Read only if receivers unpack their copies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) tables: Vec<TableRow>,
}

impl Default for Measured {
    fn default() -> Self {
        Self {
            former: Vec::new(),
            clock: 1.0,
            sizes: Vec::new(),
            ranges: Vec::new(),
            blocks: BTreeMap::new(),
            tables: Vec::new(),
        }
    }
}

impl Measured {
    /// Creates measurements from earlier removals, newest first.
    pub fn by(former: Vec<Former>) -> Self {
        Self { former, ..Self::default() }
    }

    /// Returns the queries that measure the data of a plan, the most useful first. Pass their answers to
    /// [`record`](Self::record). Any of them may fail or be skipped, which makes the forecast less exact.
    pub fn queries(observation: &Observation, plan: &Plan) -> Vec<Query> {
        let ranges = observation.ranges.known().map_or(&[][..], Vec::as_slice);
        let series = ranges.iter().filter(|range| range.kind == RangeKind::TimeSeries);
        let databases: BTreeSet<&Option<String>> = series.map(|range| &range.database).collect();

        // With time-series data, also measure a sample of ranges and each database's compression (`Blocks`).
        // A repair skips that, because those queries would wait for its dead node.
        let mut queries = vec![Query::Sizes];
        if !databases.is_empty() && !plan.marks_dead_nodes() {
            queries.extend(
                [RangeKind::TimeSeries, RangeKind::Relational].map(|kind| sample_query(ranges, kind)),
            );
            queries.extend(databases.into_iter().flatten().cloned().map(Query::Blocks));
            if observation.capabilities().suffers(Defect::UnpacksCopies) {
                queries.push(Query::Tables);
            }
        }
        queries
    }

    /// Records the answer to one of the [`queries`](Self::queries).
    pub fn record(&mut self, query: Query, rows: Rows) {
        match (query, rows) {
            (_, Rows::Sizes(sizes)) => self.sizes = sizes,
            (_, Rows::Tables(tables)) => self.tables = tables,
            (Query::Moves { ranges, .. }, Rows::Moves(rows)) => {
                // Each answer also lists the ranges that are being copied.
                self.ranges.extend(rows.into_iter().filter(|row| ranges.contains(&row.range.range_id)));
            }
            (Query::Blocks(database), Rows::Blocks(rows)) => {
                self.blocks.insert(database, rows);
            }
            _ => {}
        }
    }

    /// Sets the speed of the servers' clocks relative to the caller's.
    #[must_use]
    pub fn with_clock(self, clock: f64) -> Self {
        Self { clock: if clock.is_finite() && clock > 0.0 { clock } else { 1.0 }, ..self }
    }
}

/// The measurements of an earlier removal of nodes.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Former {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// Time at which the nodes were empty.
    pub at: Timestamp,
    /// Number of replicas that they had.
    pub replicas: u64,
    /// Time from the mark until the nodes were proven empty.
    pub took: SignedDuration,
    /// The pace of the removal.
    pub pace: Pace,
    /// `true` if ranges dropped replicas that a smaller cluster does not need, which copies nothing.
    pub drops: bool,
}

impl Former {
    /// Extracts the measurements from an operation's journal. Returns `None` if the operation removed no live
    /// node, did not finish emptying its nodes, was interrupted while doing so, or changed the rate.
    pub fn of(records: &[JournalRecord]) -> Option<Self> {
        let Record::Begun { plan } = &records.first()?.record else { return None };
        let batches = plan.steps.iter().filter(|step| matches!(step, Step::AwaitEmpty { .. })).count();

        let mut step_began = None;
        let mut emptied_at = None;
        let mut took = SignedDuration::ZERO;
        let mut emptied_batches = 0;
        let mut is_marking = false;
        let mut counted = BTreeMap::new();
        for JournalRecord { at, record, .. } in records {
            match record {
                // After the guard's recommission, the step has waited for a member, and compared rows again.
                Record::Intent { act: Act::Recommission { .. }, .. } => {
                    is_marking = false;
                    step_began = None;
                }
                Record::Intent { act, .. } => is_marking = matches!(act, Act::Mark { .. }),
                // The outcome of a mark has the server's count of replicas on each node.
                Record::Outcome { result: ActResult::Counted(counts), .. } if is_marking => {
                    counted.extend(counts)
                }
                Record::StepDone { step, .. } => {
                    if let Some(Step::AwaitEmpty { .. }) = plan.steps.get(*step) {
                        took = took.saturating_add(at.duration_since(step_began?));
                        emptied_at = Some(*at);
                        emptied_batches += 1;
                    }
                    step_began = Some(*at);
                }
                // The servers kept moving replicas during the interruption, so the duration is unknown.
                record if record.resumes() => step_began = None,
                _ => {}
            }
        }

        let replicas = counted.values().fold(0_u64, |sum, count: &&u64| sum.saturating_add(**count));
        let has_changed_rate = plan.request.options.rate.is_some();
        if emptied_batches < batches || replicas == 0 || has_changed_rate {
            return None;
        }

        Some(Self {
            cluster_id: plan.cluster_id.clone(),
            at: emptied_at?,
            replicas,
            took,
            pace: plan.removal_pace(),
            drops: plan.drops_replicas(),
        })
    }
}
