//! Counts the replicas of one range, and deals with a count that fails.

use std::pin::pin;

use futures_util::future::{Either, select};

use super::aftermath::{self, Aftermath};
use super::{Counter, READ_DEADLINE, Skip};
use crate::comparison::{Counts, Crash, live_voters};
use crate::execute::io::perform::{without_round_trip, yield_now};
use crate::ports::{PortError, PortErrorKind};
use crate::rows::{Answer, Query, RangeRow, RowCountRow, Rows};
use crate::topology::{NodeId, RangeId, format_node_ids};

/// The reason why a statement has brought no counts.
pub(super) enum Failure {
    Error(String),
    Unsupported,
    NoTime,
    Halted,
}

impl Counter<'_> {
    /// Returns the nodes whose replicas of a range are counted, and notes those that are left out.
    pub(super) fn choose_nodes(&mut self, range: &RangeRow) -> Result<Vec<NodeId>, Skip> {
        let mut nodes = live_voters(&self.obs, range);
        if nodes.len() < 2 {
            return Err(Skip::TooFewReplicas);
        }
        // A count can crash a damaged node, so spare those that some range needs for its quorum.
        if self.effort.spares_quorum() {
            nodes.retain(|node| !self.needed_for_quorum.contains(node));
        }
        if nodes.len() < 2 {
            return Err(Skip::Quorum);
        }

        let holders = range.replicas.iter().filter_map(|store| self.obs.node_of_store(*store));
        self.left_out.extend(holders.map(|node| node.id).filter(|node| !nodes.contains(node)));
        Ok(nodes)
    }

    /// Counts the replicas of a range in one statement. If that fails and the range is needed, counts each
    /// replica alone, which gives it the whole of the statement's timeout.
    pub(super) async fn count(&mut self, range: RangeId, nodes: &[NodeId]) -> Result<Counts, Skip> {
        if let Some(counts) = self.batches.take(range, nodes) {
            return Ok(counts);
        }

        if !self.counted_singly.contains(&range) {
            let result = self.count_together(range, nodes).await;
            if result != Err(Skip::Failed) || !self.insists_on(range) {
                return result;
            }
            self.counted_singly.insert(range);
        }

        let mut counts = Counts::new();
        for node in nodes {
            counts.extend(self.count_together(range, &[*node]).await?);
        }
        Ok(counts)
    }

    async fn count_together(&mut self, range: RangeId, nodes: &[NodeId]) -> Result<Counts, Skip> {
        let rows = self.fetch_counts(&Query::RowCounts { range, nodes: nodes.to_vec() }, nodes, 1).await;
        let counts = rows.and_then(|rows| {
            let count_of = |node: &NodeId| Some((*node, rows.iter().find(|row| row.node_id == *node)?.rows));
            nodes.iter().map(count_of).collect::<Option<Counts>>().ok_or(Failure::Unsupported)
        });

        let error = match counts {
            Ok(counts) => {
                self.has_counted = true;
                self.errors.remove(&range);
                return Ok(counts);
            }
            Err(Failure::NoTime) => return Err(Skip::NoTime),
            Err(Failure::Halted) => return Err(Skip::Halted),
            Err(Failure::Unsupported) if !self.has_counted => return Err(Skip::Unsupported),
            // The source can count, so the other ranges must not be skipped.
            Err(Failure::Unsupported) => "the source of facts has not counted this range".to_owned(),
            Err(Failure::Error(error)) => error,
        };
        self.errors.insert(range, error);
        Err(Skip::Failed)
    }

    pub(super) async fn fetch_counts(
        &mut self,
        query: &Query,
        nodes: &[NodeId],
        ranges: usize,
    ) -> Result<Vec<RowCountRow>, Failure> {
        // A source may answer without ever waiting, and a long comparison must let its caller run.
        if self.insists_on_any() {
            yield_now().await;
        }
        self.heed_watch();
        if self.is_halted() {
            return Err(Failure::Halted);
        }
        if self.is_out_of_time() {
            return Err(Failure::NoTime);
        }

        self.allow_round_trips(1);
        let began = self.now();
        let failure = match self.fetch_unless_member_falls(query).await {
            Some(Ok(Answer { rows: Rows::RowCounts(rows), .. })) => {
                let work = without_round_trip(self.now().duration_since(began), self.round_trip);
                self.batches.note_work(work, ranges);
                return Ok(rows);
            }
            Some(Err(error)) if error.kind() != PortErrorKind::Unsupported => {
                Failure::Error(describe_error(&error))
            }
            Some(_) => return Err(Failure::Unsupported),
            None if self.is_out_of_time() => Failure::NoTime,
            None => Failure::Halted,
        };

        // KWDB goes on with a count that we have abandoned.
        self.halt_unless_up(nodes).await;
        if matches!(failure, Failure::Halted) {
            self.heed_watch();
            self.halt(format!("a count had no answer within {READ_DEADLINE:#}"));
        }
        Err(if self.is_halted() { Failure::Halted } else { failure })
    }

    async fn fetch_unless_member_falls(&self, query: &Query) -> Option<Result<Answer, PortError>> {
        let fetch = self.read_in_time(async { self.ports.facts.fetch(&self.obs.gateway, query).await });
        match select(pin!(fetch), self.fallen.clone()).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => None,
        }
    }

    async fn halt_unless_up(&mut self, counted: &[NodeId]) {
        match aftermath::watch(self.ports, &self.obs, counted, self.effort).await {
            Aftermath::Unharmed { gateway } => self.obs.gateway = gateway,
            Aftermath::WentDown(nodes) => {
                self.halt(format!("{} went down during a count", format_node_ids(&nodes)));
                self.crashes = Crash::of_all(&self.obs, &nodes);
            }
            Aftermath::Unknown => {
                self.halt(format!("{} did not all answer after a count", format_node_ids(counted)));
            }
        }
    }

    pub(super) fn heed_watch(&mut self) {
        let fallen = self.fallen.peek().cloned().unwrap_or_default();
        self.halt_for_fallen(&fallen);
    }

    pub(super) fn halt_for_fallen(&mut self, fallen: &[NodeId]) {
        if !fallen.is_empty() {
            self.halt(format!("{} went down meanwhile", format_node_ids(fallen)));
        }
    }

    /// Ends the counting. The first reason stands.
    pub(super) fn halt(&mut self, why: String) {
        self.halted_by.get_or_insert(why);
    }
}

fn describe_error(error: &PortError) -> String {
    if error.kind() == PortErrorKind::Deadline {
        return format!("a count outlasted statement_timeout or deadline under [sql]: {}", error.chain());
    }
    error.chain()
}
