//! Counts the replicas of one range, and deals with a count that fails.

use super::aftermath::{self, Aftermath};
use super::{Counter, READ_DEADLINE, Skip};
use crate::comparison::{Counts, Crash, live_voters};
use crate::execute::io::perform::without_round_trip;
use crate::ports::PortErrorKind;
use crate::rows::{Query, RangeRow, RowCountRow, Rows};
use crate::topology::{NodeId, RangeId, format_node_ids};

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

    pub(super) async fn count(&mut self, range: RangeId, nodes: &[NodeId]) -> Result<Counts, Skip> {
        if let Some(counts) = self.batches.take(range, nodes) {
            return Ok(counts);
        }

        let rows = self.fetch_counts(&Query::RowCounts { range, nodes: nodes.to_vec() }, nodes, 1).await?;
        let count_of = |node: &NodeId| Some((*node, rows.iter().find(|row| row.node_id == *node)?.rows));
        nodes.iter().map(count_of).collect::<Option<_>>().ok_or(Skip::Unsupported)
    }

    pub(super) async fn fetch_counts(
        &mut self,
        query: &Query,
        nodes: &[NodeId],
        ranges: usize,
    ) -> Result<Vec<RowCountRow>, Skip> {
        if self.is_halted {
            return Err(Skip::Failed);
        }
        if self.is_out_of_time() {
            return Err(Skip::NoTime);
        }

        self.allow_round_trips(1);
        let began = self.now();
        let fetch = async { self.ports.facts.fetch(&self.obs.gateway, query).await };
        let answer = match self.read_in_time(fetch).await {
            Some(Ok(answer)) => answer,
            Some(Err(error)) if error.kind() == PortErrorKind::Unsupported => return Err(Skip::Unsupported),
            Some(Err(error)) => {
                self.last_error = error.chain();
                self.halt_unless_up(nodes).await;
                return Err(Skip::Failed);
            }
            None => {
                let is_out_of_time = self.is_out_of_time();
                if !is_out_of_time {
                    self.last_error = format!("a count had no answer within {READ_DEADLINE:#}");
                }
                // KWDB goes on with a count that we have abandoned.
                self.halt_unless_up(nodes).await;
                return Err(if is_out_of_time && !self.is_halted { Skip::NoTime } else { Skip::Failed });
            }
        };

        let Rows::RowCounts(rows) = answer.rows else { return Err(Skip::Unsupported) };
        self.batches.note_work(without_round_trip(self.now().duration_since(began), self.round_trip), ranges);
        Ok(rows)
    }

    async fn halt_unless_up(&mut self, counted: &[NodeId]) {
        match aftermath::watch(self.ports, &self.obs, counted).await {
            Aftermath::Unharmed { gateway } => self.obs.gateway = gateway,
            Aftermath::WentDown(nodes) => {
                self.is_halted = true;
                self.last_error = format!("{} went down during a count", format_node_ids(&nodes));
                self.crashes = Crash::of_all(&self.obs, &nodes);
            }
            Aftermath::Unknown => {
                self.is_halted = true;
                self.last_error = format!("{} did not all answer after a count", format_node_ids(counted));
            }
        }
    }
}
