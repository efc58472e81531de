//! The admin service: decommission, recommission, status, drain, shutdown.

use std::time::Duration;

use kwdb_scale_core::ports::DecommissionStatus;
use kwdb_scale_core::topology::{Address, NodeId, StoreId};

use super::cluster::{Cluster, Event};
use super::hold::Gate;
use super::time::{MILLISECOND, nanos};
use super::types::{MarkChange, Phase, RpcError};

/// A node's status, derived from its liveness record and the time, as the admin service names it
/// (`store_pool.go`).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MembershipStatus {
    /// Its record has not expired.
    Live,
    /// Expired, or draining.
    Unavailable,
    /// Expired for longer than `server.time_until_store_dead`.
    Dead,
    /// Marked as decommissioning.
    Decommissioning,
    /// Marked as decommissioning, and expired for longer than `server.time_until_store_dead`.
    Decommissioned,
}

impl std::fmt::Display for MembershipStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Live => "LIVE",
            Self::Unavailable => "UNAVAILABLE",
            Self::Dead => "DEAD",
            Self::Decommissioning => "DECOMMISSIONING",
            Self::Decommissioned => "DECOMMISSIONED",
        })
    }
}

impl Cluster {
    /// Returns a node's status, or `None` if it has no liveness record.
    pub fn membership_status(&self, node: NodeId) -> Option<MembershipStatus> {
        let liveness = &self.member(node)?.liveness;
        let is_expired = liveness.expiration <= self.now;
        let is_dead = liveness.expiration.saturating_add(nanos(self.time_until_store_dead())) < self.now;
        Some(match (is_dead, liveness.decommissioning) {
            (true, true) => MembershipStatus::Decommissioned,
            (true, false) => MembershipStatus::Dead,
            (false, true) => MembershipStatus::Decommissioning,
            (false, false) if liveness.draining || is_expired => MembershipStatus::Unavailable,
            (false, false) => MembershipStatus::Live,
        })
    }

    /// Marks nodes as decommissioning, through the gateway at this RPC address. As on a real KWDB, an empty
    /// list means the gateway itself.
    ///
    /// # Errors
    /// Fails at the first unknown id. The ids before it stay marked.
    pub fn decommission(
        &mut self,
        via: &Address,
        nodes: &[NodeId],
    ) -> Result<Vec<DecommissionStatus>, RpcError> {
        if !self.may_pass(Gate::Mark) {
            return Err(RpcError::Hang);
        }
        self.change_marks(via, nodes, MarkChange::Decommission)
    }

    /// Clears the decommissioning mark. This also works on nodes that are down.
    ///
    /// # Errors
    /// Fails like [`decommission`](Self::decommission).
    pub fn recommission(
        &mut self,
        via: &Address,
        nodes: &[NodeId],
    ) -> Result<Vec<DecommissionStatus>, RpcError> {
        self.change_marks(via, nodes, MarkChange::Recommission)
    }

    /// Returns the authoritative status of the nodes. An empty list means every node.
    ///
    /// # Errors
    /// Fails if an id is unknown.
    pub fn decommission_status(
        &self,
        via: &Address,
        nodes: &[NodeId],
    ) -> Result<Vec<DecommissionStatus>, RpcError> {
        self.serving_process(via)?;
        self.status_rows(nodes)
    }

    /// Starts a `Drain` call: the node refuses new clients from now on. Complete the call with
    /// [`drain`](Self::drain) a second later, or a second after
    /// [`drain_waits_until`](Self::drain_waits_until).
    ///
    /// # Errors
    /// Fails if the node is down, waits for `init`, or has no quorum.
    pub fn refuse_clients(&mut self, address: &Address) -> Result<(), RpcError> {
        let process = self.serving_process(address)?;
        if !self.may_pass(Gate::Drain) {
            return Err(RpcError::Hang);
        }
        self.start_refusing_clients(process);
        Ok(())
    }

    /// Returns the time until which a started drain waits, or `None` if it does not wait.
    ///
    /// A drain waits for an open transaction, up to `server.shutdown.query_wait`. Every call also sleeps for
    /// `server.shutdown.drain_wait` (`drainClients`, server/drain.go).
    pub fn drain_waits_until(&self, address: &Address) -> Option<jiff::Timestamp> {
        let process = self.processes.get(self.running_process(address)?)?;
        let query_deadline = process.refuses_since? + nanos(self.config.timings.query_wait);
        let drain_wait = self
            .setting("server.shutdown.drain_wait")
            .and_then(super::settings::parse_duration)
            .unwrap_or_default();

        // Wait for the transaction up to its deadline, but at least for `drain_wait`.
        let until = process.transaction_until.min(query_deadline).max(self.now + nanos(drain_wait));
        (until > self.now).then(|| self.timestamp(until))
    }

    /// Completes a `Drain` call: disconnects the remaining clients, sets the draining flag and transfers the
    /// leases. Returns the amount of work done, which is zero if the node was already drained.
    ///
    /// # Errors
    /// Fails like [`refuse_clients`](Self::refuse_clients).
    pub fn drain(&mut self, address: &Address) -> Result<u64, RpcError> {
        let process = self.serving_process(address)?;
        let node = self.node_run_by(process);
        let was_drained =
            node.and_then(|node| self.member(node)).is_some_and(|member| member.liveness.draining);

        let moved_leases = self.begin_drain(process);
        // Setting the draining flag counts as one piece of work.
        Ok(if was_drained { 0 } else { 1 + moved_leases })
    }

    /// Makes a `Drain` call with the shutdown flag. The process exits within a fraction of a second.
    ///
    /// # Errors
    /// Fails if the node is down or waits for `init`.
    pub fn shutdown(&mut self, address: &Address) -> Result<(), RpcError> {
        let process = self.serving_process(address)?;
        self.begin_drain(process);
        self.schedule_after(
            (Duration::from_millis(100), Duration::from_millis(400)),
            Event::Exit { process, code: 0 },
        );
        Ok(())
    }

    /// Sets or clears the upgrading bit of a node.
    pub fn set_upgrading(&mut self, node: NodeId, upgrading: bool) {
        if let Some(member) = self.member_mut(node) {
            member.liveness.upgrading = upgrading;
        }
    }

    /// Returns `true` if an upgrading node bars every mark and recommission. It does so even while it is
    /// down, until it counts as dead (`LivenessStatus`, store_pool.go).
    pub fn bars_marks(&self) -> bool {
        let dead_after = nanos(self.time_until_store_dead());
        self.members.iter().any(|member| {
            member.liveness.upgrading && member.liveness.expiration.saturating_add(dead_after) >= self.now
        })
    }

    /// Sets the number of open SQL connections that each node reports. No connection is refused.
    pub fn set_connections_per_node(&mut self, open: u64) {
        self.connections_per_node = open;
    }

    /// Sets the release that a node reports, as if it had always run that one. Its behaviour does not change.
    pub fn set_build(&mut self, node: NodeId, build: &str) {
        if let Some(member) = self.member_mut(node) {
            build.clone_into(&mut member.build);
        }
    }

    /// Returns the number of the process at `address`, if it is a node that can answer calls that need a
    /// quorum.
    pub(crate) fn serving_process(&self, address: &Address) -> Result<usize, RpcError> {
        let process = self.answering_process(address)?;
        if !self.is_working_node(process) {
            return Err(RpcError::WaitingForInit);
        }
        let is_cut_off = self.processes.get(process).is_some_and(|process| process.is_cut_off());
        if is_cut_off || !self.system_available() {
            return Err(RpcError::Hang);
        }
        Ok(process)
    }

    /// Answers a decommission or a recommission. An empty list means the gateway itself.
    pub(crate) fn change_marks(
        &mut self,
        via: &Address,
        nodes: &[NodeId],
        change: MarkChange,
    ) -> Result<Vec<DecommissionStatus>, RpcError> {
        let process = self.serving_process(via)?;
        if self.is_single_replica() {
            return Err(RpcError::SingleReplica);
        }
        // KWDB refuses both calls while a node is being upgraded.
        if self.bars_marks() {
            return Err(RpcError::Upgrading);
        }

        let gateway = self.node_run_by(process);
        let nodes = if nodes.is_empty() { gateway.as_slice() } else { nodes };
        self.write_marks(nodes, change)?;
        self.status_rows(nodes)
    }

    /// Updates the liveness records in order. Fails at the first unknown id, and keeps the earlier updates.
    fn write_marks(&mut self, nodes: &[NodeId], change: MarkChange) -> Result<(), RpcError> {
        let mark = change == MarkChange::Decommission;
        let now = self.now;

        let mut has_changed = false;
        let mut result = Ok(());
        for &id in nodes {
            let Some(member) = self.member_mut(id) else {
                result = Err(RpcError::UnknownNode { id, mark });
                break;
            };
            if member.liveness.decommissioning != mark {
                member.previous_liveness = member.liveness.clone();
                member.liveness.decommissioning = mark;
                member.liveness.updated_at = now;
                has_changed = true;
            }
        }

        // The replicas that a range needs depend on the number of unmarked nodes.
        if has_changed {
            self.unmarked_nodes =
                self.members.iter().filter(|member| !member.liveness.decommissioning).count();
            self.update_all_gauges();
            self.events.push(now + MILLISECOND, Event::RetryPurgatories);
        }
        result
    }

    /// Returns the status of each node, in the order of their ids. An empty list means every node.
    fn status_rows(&self, nodes: &[NodeId]) -> Result<Vec<DecommissionStatus>, RpcError> {
        let all_nodes: Vec<NodeId> = self.members.iter().map(|member| member.id).collect();
        let mut wanted = if nodes.is_empty() { all_nodes } else { nodes.to_vec() };
        wanted.sort_unstable();
        wanted.dedup();

        wanted.into_iter().map(|id| self.status_row(id)).collect()
    }

    fn status_row(&self, id: NodeId) -> Result<DecommissionStatus, RpcError> {
        // `mark` is the flag that a failed update tried to write. A read has none, and passes `false`.
        let member = self.member(id).ok_or(RpcError::UnknownNode { id, mark: false })?;
        Ok(DecommissionStatus {
            node: id,
            is_live: member.liveness.expiration > self.now,
            replicas: self.replicas_on(&member.stores),
            decommissioning: member.liveness.decommissioning,
            draining: member.liveness.draining,
        })
    }

    fn start_refusing_clients(&mut self, process: usize) {
        let now = self.now;
        if let Some(process) = self.processes.get_mut(process) {
            process.phase = Phase::Draining;
            process.refuses_since.get_or_insert(now);
        }
    }

    pub(crate) fn replicas_on(&self, stores: &[StoreId]) -> u64 {
        stores.iter().filter_map(|store| self.store(*store)).map(|store| store.replicas.len() as u64).sum()
    }

    /// Refuses new clients, cuts off open transactions, and sets the draining flag. Then transfers every lease
    /// that another store can take, and returns their number.
    pub(crate) fn begin_drain(&mut self, process: usize) -> u64 {
        let now = self.now;
        self.start_refusing_clients(process);
        let Some(draining) = self.processes.get_mut(process) else { return 0 };
        let Some(node) = draining.node else { return 0 };
        draining.transaction_until = 0;

        let Some(member) = self.member_mut(node) else { return 0 };
        if !member.liveness.draining {
            member.previous_liveness = member.liveness.clone();
            member.liveness.draining = true;
            member.liveness.updated_at = now;
        }

        // Once one store has moved a lease, all later ones gossip too. That is not known to be so in KWDB.
        let mut moved = 0;
        for store in self.stores_of(process) {
            moved += self.hand_over_leases(store);
            if moved > 0 {
                self.schedule_gossip(store);
            }
        }
        moved
    }

    /// Transfers each lease of a store that another one can take. Returns the number transferred.
    fn hand_over_leases(&mut self, store: StoreId) -> u64 {
        let ranges = self.store(store).map(|store| store.replicas.clone()).unwrap_or_default();

        let mut moved = 0;
        for range in ranges {
            if self.leaseholder_of(range) == Some(store)
                && let Some(new_holder) = self.lease_target(range, store)
            {
                self.set_lease(range, Some(new_holder));
                moved += 1;
            }
        }
        moved
    }
}
