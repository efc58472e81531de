//! Has KWDB copy a replica again that has lost all its rows. That is much faster than writing them.
//!
//! Such a replica holds nothing that could be lost. A range may have only its quorum until its copy has arrived, so the
//! ranges take turns, and each waits for the members to be up.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::comparison::ShortReplica;
use kwdb_scale_core::comparison::recopy::choose_recopy;
use kwdb_scale_core::comparison::rewrite::Obstacle;
use kwdb_scale_core::ports::{PortError, Ports};
use kwdb_scale_core::rows::{MoveRow, Query, Rows};
use kwdb_scale_core::topology::{NodeId, RangeId};

use super::statements::{Setback, Statements, ranges_of};
use super::survey::Nodes;
use super::watch::Watch;
use crate::access::{expected, no_journal};

const POLL: Duration = Duration::from_millis(20);
const SLOWEST_POLL: Duration = Duration::from_secs(2);
/// The query lists the ranges that are being copied first.
const MOST_LISTED: u32 = 64;

impl Statements<'_> {
    /// Returns the `short` replicas of the table that have no row from before the cut, and whose peers are all trusted
    /// and equal.
    pub(super) async fn find_emptied(
        &mut self,
        short: &[ShortReplica],
        trusted: &Nodes,
    ) -> Result<Vec<(RangeId, NodeId)>, Setback> {
        let first = &self.watch.first;
        let mut emptied = Vec::new();
        for range in ranges_of(first, self.target.id) {
            let of_range = Vec::from_iter(short.iter().filter(|replica| replica.range == range.range_id));
            let holders = range.replicas.iter().filter_map(|store| first.node_of_store(*store));
            let untrusted =
                Vec::from_iter(holders.map(|node| node.id).filter(|node| !trusted.contains(node)));

            if let [replica] = of_range[..]
                && untrusted == [replica.node]
            {
                emptied.push(replica);
            }
        }
        if emptied.is_empty() || !self.target.table.may_be_copied(first) {
            return Ok(Vec::new());
        }

        // Clients may have written since the node's start, and all replicas have those rows.
        if emptied.iter().any(|replica| replica.rows > 0) {
            let oldest_rows = self.find_devices().await?.oldest_rows;
            let has_only_new_rows = |node: &NodeId| {
                let started = first.nodes.get(node).and_then(|node| node.started_at.known());
                started.zip(oldest_rows.get(node)).is_some_and(|(started, oldest)| started <= oldest)
            };
            emptied.retain(|replica| replica.rows == 0 || has_only_new_rows(&replica.node));
        }

        // The other replicas may have lost the deletion that has emptied it.
        if self.has_history() {
            let nodes = BTreeSet::from_iter(emptied.iter().map(|replica| replica.node));
            let deletions = self.find_uneven_deletions(Timestamp::MIN).await?;
            if deletions.values().flatten().any(|deletion| !deletion.nodes.is_disjoint(&nodes)) {
                return Ok(Vec::new());
            }
        }
        Ok(emptied.into_iter().map(|replica| (replica.range, replica.node)).collect())
    }
}

pub(super) struct Copier<'a> {
    watch: &'a Watch,
    ports: Ports,
}

impl<'a> Copier<'a> {
    pub(super) async fn new(watch: &'a Watch) -> Result<Self, Obstacle> {
        let Watch { cluster, first, .. } = watch;
        let gateways = cluster.gateways_of(first);
        let ports = cluster.acting_ports(expected::by_observation(first), &gateways, no_journal()).await;
        Ok(Self { watch, ports: ports.map_err(|error| Obstacle::unreadable(&error.to_string()))? })
    }

    /// Returns `false` if the replica has stayed, so that its rows must be written.
    pub(super) async fn copy_again(&self, range: RangeId, node: NodeId) -> Result<bool, Obstacle> {
        let first = &self.watch.first;
        let Ok(Some(before)) = self.read(range).await else { return Ok(false) };
        let is_as_counted =
            first.range(range).is_some_and(|counted| counted.replicas == before.range.replicas);
        let (Some(short), Some(lease)) = (first.nodes.get(&node), before.lease_store) else {
            return Ok(false);
        };
        let Some((from, to)) = choose_recopy(first, &before.range, lease, &[short], true) else {
            return Ok(false);
        };
        if !is_as_counted || !before.range.learners.is_empty() {
            return Ok(false);
        }

        self.watch.must_have_all_members().await?;
        let deadline = self.watch.cluster.policy().stall_after.unsigned_abs();
        let result = self.ports.settings.relocate(&first.gateway, range, from, NodeId(to.0), deadline).await;

        // A statement that fails may still have taken the replica away.
        let replacing =
            tokio::time::timeout(deadline, self.await_replicas(range, before.range.replicas.len()));
        replacing.await.unwrap_or_else(|_| {
            Err(Obstacle {
                check: "rewrite-moves",
                message: format!("{range} still lacks the replica that was to be copied again"),
                cure: "run it again when status shows no under-replicated range".to_owned(),
            })
        })?;
        Ok(result.is_ok())
    }

    async fn await_replicas(&self, range: RangeId, count: usize) -> Result<(), Obstacle> {
        let mut pause = POLL;
        loop {
            match self.read(range).await {
                Ok(Some(row)) if row.range.learners.is_empty() && row.range.replicas.len() >= count => {
                    return Ok(());
                }
                Ok(Some(row)) if row.range.learners.is_empty() => self.request_copy(&row).await,
                Ok(None) => return Ok(()),
                Ok(Some(_)) | Err(_) => {}
            }

            tokio::time::sleep(pause).await;
            pause = SLOWEST_POLL.min(pause * 2);
            if pause == SLOWEST_POLL {
                self.watch.must_have_all_members().await?;
            }
        }
    }

    /// Without this request, KWDB can take a minute to notice the missing replica.
    async fn request_copy(&self, row: &MoveRow) {
        let Watch { cluster, first, .. } = self.watch;
        let holder = row.lease_store.and_then(|store| first.node_of_store(store));
        let gateway = holder.and_then(|node| first.gateway_of(node, &cluster.inventory()));

        if let (Some(queue), Some(gateway)) = (&self.ports.queue, gateway) {
            let deadline = cluster.policy().act_deadline.unsigned_abs();
            let _ = queue.enqueue(&gateway, gateway.node, row.range.range_id, deadline).await;
        }
    }

    async fn read(&self, range: RangeId) -> Result<Option<MoveRow>, PortError> {
        let query = Query::Moves { stores: Vec::new(), ranges: vec![range], limit: MOST_LISTED };
        match self.ports.facts.fetch(&self.watch.first.gateway, &query).await?.rows {
            Rows::Moves(rows) => Ok(rows.into_iter().find(|row| row.range.range_id == range)),
            _ => Err(super::statements::malformed()),
        }
    }
}
