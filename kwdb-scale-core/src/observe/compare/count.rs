//! Counts the replicas of ranges, and deals with a count that fails.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use futures_util::future::{Either, select};
use jiff::SignedDuration;

use super::batch::Batches;
use super::keeper::Keeper;
use super::limit::{READ_DEADLINE, TimeLimit};
use super::standings::{Skip, Standing, Standings};
use super::view::View;
use crate::comparison::Counts;
use crate::fact::Fact;
use crate::observe::calls::{without_round_trip, yield_now};
use crate::ports::{PortError, PortErrorKind};
use crate::rows::{Answer, Query, RangeRow, RowCountRow, Rows};
use crate::topology::release::Feature;
use crate::topology::{NodeId, RangeId};

/// The state that outlasts the phases of a comparison.
pub(super) struct Counter<'a> {
    pub(super) view: View<'a>,
    pub(super) standings: Standings,
    pub(super) gaps: Gaps,
    /// Only an operation has one.
    pub(super) keeper: Option<Keeper>,
    batches: Batches,
    /// The ranges whose replicas are counted in a statement each.
    counted_singly: BTreeSet<RangeId>,
}

/// The details of ranges and replicas that were not compared.
#[derive(Default)]
pub(super) struct Gaps {
    /// The nodes that were left out of a range that was compared.
    pub(super) left_out: BTreeSet<NodeId>,
    /// The nodes that were down when one of their ranges had its turn.
    pub(super) absent: BTreeSet<NodeId>,
    /// The error of each range whose last count has failed.
    pub(super) errors: BTreeMap<RangeId, String>,
    /// The estimated time for all ranges, if the time of a sample has run out.
    pub(super) time_for_all: Option<SignedDuration>,
}

/// The reason why a statement has brought no counts.
enum Failure {
    Error(String),
    /// The release of KWDB cannot count rows.
    Unsupported,
    NoTime,
    Halted,
}

impl Failure {
    fn malformed() -> Self {
        Self::Error("the source of facts has not counted every replica".to_owned())
    }
}

impl<'a> Counter<'a> {
    pub(super) fn new(view: View<'a>, standings: Standings, keeper: Option<Keeper>) -> Self {
        Self {
            view,
            standings,
            gaps: Gaps::default(),
            keeper,
            batches: Batches::default(),
            counted_singly: BTreeSet::new(),
        }
    }

    /// Returns `true` if the comparison needs an answer for this range, so that a failure refuses the change.
    pub(super) fn insists_on(&self, range: RangeId) -> bool {
        self.view.effort.counts_all() || self.standings.is_doubted(range)
    }

    pub(super) fn insists_on_any(&self) -> bool {
        self.view.effort.counts_all() || self.standings.has_doubted()
    }

    /// Returns `false` if the nodes and the ranges cannot be read.
    pub(super) async fn observe_again(&mut self, limit: &mut TimeLimit<'_>) -> bool {
        let is_renewed = self.view.renew(limit).await;
        if is_renewed {
            self.standings.keep_ranges_of(&self.view.obs);
        }
        is_renewed
    }

    /// Notes that the replicas of a range on the `counted` nodes are equal.
    pub(super) fn note_equal(&mut self, range: &RangeRow, counted: &[NodeId]) {
        self.standings.set(range.range_id, Standing::Equal);
        if let Some(keeper) = &mut self.keeper {
            keeper.note_equal(range, counted.len(), self.view.now());
        }
    }

    pub(super) fn note_absent_holders(&mut self, range: &RangeRow) {
        let holders = range.replicas.iter().filter_map(|store| self.view.obs.node_of_store(*store));
        let down = holders.filter(|node| node.is_healthy() != Fact::Known(true));
        self.gaps.absent.extend(down.map(|node| node.id));
    }

    /// Returns the nodes whose replicas of a range are counted, and notes those that are left out.
    pub(super) fn choose_nodes(&mut self, range: &RangeRow) -> Result<Vec<NodeId>, Skip> {
        let nodes = self.view.choose_nodes(range)?;

        let obs = &self.view.obs;
        let holders = range.replicas.iter().filter_map(|store| obs.node_of_store(*store));
        self.gaps.left_out.extend(holders.map(|node| node.id).filter(|node| !nodes.contains(node)));
        Ok(nodes)
    }

    /// Counts the replicas of a range in one statement. If that fails and the range is needed, counts each
    /// replica alone, which gives it the whole of the statement's timeout.
    pub(super) async fn count(
        &mut self,
        range: RangeId,
        nodes: &[NodeId],
        limit: &mut TimeLimit<'_>,
    ) -> Result<Counts, Skip> {
        if let Some(counts) = self.batches.take(range, nodes) {
            return Ok(counts);
        }

        if !self.counted_singly.contains(&range) {
            let result = self.count_together(range, nodes, limit).await;
            if result != Err(Skip::Failed) || !self.insists_on(range) {
                return result;
            }
            self.counted_singly.insert(range);
        }

        let mut counts = Counts::new();
        for node in nodes {
            counts.extend(self.count_together(range, &[*node], limit).await?);
        }
        Ok(counts)
    }

    async fn count_together(
        &mut self,
        range: RangeId,
        nodes: &[NodeId],
        limit: &mut TimeLimit<'_>,
    ) -> Result<Counts, Skip> {
        let query = Query::RowCounts(nodes.iter().map(|node| (range, *node)).collect());
        let rows = self.fetch_counts(&query, nodes, 1, limit).await;
        let counts = rows.and_then(|rows| {
            let count_of = |node: &NodeId| Some((*node, rows.iter().find(|row| row.node_id == *node)?.rows));
            nodes.iter().map(count_of).collect::<Option<Counts>>().ok_or_else(Failure::malformed)
        });

        let error = match counts {
            Ok(counts) => {
                self.gaps.errors.remove(&range);
                return Ok(counts);
            }
            Err(Failure::NoTime) => return Err(Skip::NoTime),
            Err(Failure::Halted) => return Err(Skip::Halted),
            Err(Failure::Unsupported) => return Err(Skip::Unsupported),
            Err(Failure::Error(error)) => error,
        };
        self.gaps.errors.insert(range, error);
        Err(Skip::Failed)
    }

    /// Takes the next ranges from `rest`, and counts them ahead.
    pub(super) async fn begin_batch<'r>(
        &mut self,
        rest: &mut &'r [RangeId],
        limit: &mut TimeLimit<'_>,
    ) -> Option<&'r [RangeId]> {
        let size = self.batches.next_size(self.view.round_trip, limit.time_left());
        let batch = rest.split_off(..size.min(rest.len())).filter(|batch| !batch.is_empty())?;
        self.count_afresh(batch, limit).await;
        Some(batch)
    }

    pub(super) async fn count_afresh(&mut self, ranges: &[RangeId], limit: &mut TimeLimit<'_>) {
        self.batches.forget_counts();
        self.count_ahead(ranges, limit).await;
    }

    pub(super) async fn recount_differing_of_batch(&mut self, limit: &mut TimeLimit<'_>) {
        self.count_ahead(&self.batches.differing(), limit).await;
    }

    /// If this fails and harms no node, each range is counted alone, which shows the one at fault.
    async fn count_ahead(&mut self, ranges: &[RangeId], limit: &mut TimeLimit<'_>) {
        if ranges.len() < 2 {
            return;
        }

        let mut replicas = Vec::new();
        let quick = ranges.iter().filter(|range| !self.counted_singly.contains(range));
        for range in Vec::from_iter(quick.filter_map(|id| self.view.obs.range(*id).cloned())) {
            let nodes = self.choose_nodes(&range).unwrap_or_default();
            replicas.extend(nodes.into_iter().map(|node| (range.range_id, node)));
        }
        let nodes = Vec::from_iter(BTreeSet::from_iter(replicas.iter().map(|(_, node)| *node)));
        if nodes.is_empty() {
            return;
        }

        let query = Query::RowCounts(replicas.clone());
        if let Ok(rows) = self.fetch_counts(&query, &nodes, ranges.len(), limit).await {
            self.batches.keep(replicas, rows);
        }
    }

    async fn fetch_counts(
        &mut self,
        query: &Query,
        nodes: &[NodeId],
        ranges: usize,
        limit: &mut TimeLimit<'_>,
    ) -> Result<Vec<RowCountRow>, Failure> {
        // A source may answer without ever waiting, and a long comparison must let its caller run.
        if self.insists_on_any() {
            yield_now().await;
        }
        self.view.heed_watch();
        if self.view.is_halted() {
            return Err(Failure::Halted);
        }
        if limit.is_over() {
            return Err(Failure::NoTime);
        }

        limit.allow_round_trips(1);
        let began = self.view.now();
        let failure = match self.fetch_unless_member_falls(query, limit).await {
            Some(Ok(Answer { rows: Rows::RowCounts(rows), .. })) => {
                let work = without_round_trip(self.view.now().duration_since(began), self.view.round_trip);
                self.batches.note_work(work, ranges);
                return Ok(rows);
            }
            Some(Ok(_)) => return Err(Failure::malformed()),
            Some(Err(error)) if self.is_excused_by_release(&error) => return Err(Failure::Unsupported),
            Some(Err(error)) => Failure::Error(describe_error(&error)),
            None if limit.is_over() => Failure::NoTime,
            None => Failure::Halted,
        };

        // KWDB goes on with a count that we have abandoned.
        self.view.halt_unless_up(nodes).await;
        if matches!(failure, Failure::Halted) {
            self.view.heed_watch();
            self.view.halt(format!("a count had no answer within {READ_DEADLINE:#}"));
        }
        Err(if self.view.is_halted() { Failure::Halted } else { failure })
    }

    fn is_excused_by_release(&self, error: &PortError) -> bool {
        error.kind() == PortErrorKind::Unsupported && !self.view.obs.capabilities().has(Feature::RowCounts)
    }

    async fn fetch_unless_member_falls(
        &self,
        query: &Query,
        limit: &TimeLimit<'_>,
    ) -> Option<Result<Answer, PortError>> {
        let view = &self.view;
        let fetch = limit.read(async { view.ports.facts.fetch(&view.obs.gateway, query).await });
        match select(pin!(fetch), view.watch()).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => None,
        }
    }
}

fn describe_error(error: &PortError) -> String {
    if error.kind() == PortErrorKind::Deadline {
        return format!("a count outlasted statement_timeout or deadline under [sql]: {}", error.chain());
    }
    error.chain()
}
