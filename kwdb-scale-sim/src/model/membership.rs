//! The admin service: decommission, recommission, status, drain, shutdown.

use std::time::Duration;

use kwdb_scale_core::ports::DecommissionStatus;
use kwdb_scale_core::topology::{Address, NodeId, StoreId};

use super::cluster::{Cluster, Event};
use super::time::nanos;
use super::types::{Phase, RpcError};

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
        let l = &self.member(node)?.liveness;
        let limit = l.expiration.saturating_add(nanos(self.time_until_store_dead()));
        Some(match (limit < self.now, l.decommissioning) {
            (true, true) => MembershipStatus::Decommissioned,
            (true, false) => MembershipStatus::Dead,
            (false, true) => MembershipStatus::Decommissioning,
            (false, false) if l.draining || l.expiration <= self.now => MembershipStatus::Unavailable,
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
        self.set_bit(via, nodes, true)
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
        self.set_bit(via, nodes, false)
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
        self.serving(via)?;
        self.status_rows(nodes, false)
    }

    /// Starts a `Drain` call: the node refuses new clients from now on. Complete the call with
    /// [`drain`](Self::drain) a second later, or a second after
    /// [`drain_waits_until`](Self::drain_waits_until).
    ///
    /// # Errors
    /// Fails if the node is down, waits for `init`, or has no quorum.
    pub fn refuse_clients(&mut self, address: &Address) -> Result<(), RpcError> {
        let process = self.serving(address)?;
        self.refuse(process);
        Ok(())
    }

    /// Returns the time until which a started drain waits, or `None` if it does not wait.
    ///
    /// A drain waits for an open transaction, up to `server.shutdown.query_wait`. Every call also sleeps for
    /// `server.shutdown.drain_wait` (`drainClients`, server/drain.go).
    pub fn drain_waits_until(&self, address: &Address) -> Option<jiff::Timestamp> {
        let p = self.processes.get(self.running(address)?)?;
        let limit = p.refuses_since? + nanos(self.config.timings.query_wait);
        let sleep = self
            .setting("server.shutdown.drain_wait")
            .and_then(super::settings::parse_duration)
            .unwrap_or_default();
        let until = p.transaction_until.min(limit).max(self.now + nanos(sleep));
        (until > self.now).then(|| self.timestamp(until))
    }

    /// Completes a `Drain` call: disconnects the remaining clients, sets the draining flag and transfers the
    /// leases. Returns the amount of work done, which is zero if the node was already drained.
    ///
    /// # Errors
    /// Fails like [`refuse_clients`](Self::refuse_clients).
    pub fn drain(&mut self, address: &Address) -> Result<u64, RpcError> {
        let process = self.serving(address)?;
        let node = self.processes.get(process).and_then(|p| p.node);
        let before = node.and_then(|n| self.member(n)).is_some_and(|m| m.liveness.draining);
        let moved = self.begin_drain(process);
        Ok(if before { 0 } else { 1 + moved })
    }

    /// Makes a `Drain` call with the shutdown flag. The process exits within a fraction of a second.
    ///
    /// # Errors
    /// Fails if the node is down or waits for `init`.
    pub fn shutdown(&mut self, address: &Address) -> Result<(), RpcError> {
        let process = self.serving(address)?;
        self.begin_drain(process);
        self.after(
            (Duration::from_millis(100), Duration::from_millis(400)),
            Event::Exit { process, code: 0 },
        );
        Ok(())
    }

    /// Sets or clears the upgrading bit of a node.
    pub fn set_upgrading(&mut self, node: NodeId, upgrading: bool) {
        if let Some(m) = self.member_mut(node) {
            m.liveness.upgrading = upgrading;
        }
    }

    /// Returns `true` if an upgrading node bars every mark and recommission. It does so even while it is down, until it
    /// counts as dead (`LivenessStatus`, store_pool.go).
    pub fn bars_marks(&self) -> bool {
        let dead = nanos(self.time_until_store_dead());
        self.members
            .iter()
            .any(|m| m.liveness.upgrading && m.liveness.expiration.saturating_add(dead) >= self.now)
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
    pub(crate) fn serving(&self, address: &Address) -> Result<usize, RpcError> {
        let process = self.answering(address)?;
        if !self.works(process) {
            return Err(RpcError::WaitingForInit);
        }
        let is_cut_off = self.processes.get(process).is_some_and(|p| p.stale_gossip.is_some());
        if is_cut_off || !self.system_available() {
            return Err(RpcError::Hang);
        }
        Ok(process)
    }

    pub(crate) fn set_bit(
        &mut self,
        via: &Address,
        nodes: &[NodeId],
        mark: bool,
    ) -> Result<Vec<DecommissionStatus>, RpcError> {
        let process = self.serving(via)?;
        if self.is_mpp() {
            return Err(RpcError::SingleReplica);
        }
        if self.bars_marks() {
            return Err(RpcError::Upgrading);
        }
        let own: Vec<NodeId> = self.processes.get(process).and_then(|p| p.node).into_iter().collect();
        let nodes = if nodes.is_empty() { &own } else { nodes };
        let now = self.now;
        let mut changed = false;
        let mut unknown = None;
        for id in nodes {
            let Some(m) = self.member_mut(*id) else {
                unknown = Some(RpcError::UnknownNode { id: *id, mark });
                break;
            };
            if m.liveness.decommissioning != mark {
                m.before = m.liveness.clone();
                m.liveness.decommissioning = mark;
                m.liveness.updated_at = now;
                changed = true;
            }
        }
        if changed {
            self.counted_nodes = self.members.iter().filter(|m| !m.liveness.decommissioning).count();
            self.gauge_all();
            self.events.push(now + 1_000_000, Event::Purgatory);
        }
        match unknown {
            Some(error) => Err(error),
            None => self.status_rows(nodes, mark),
        }
    }

    fn status_rows(&self, nodes: &[NodeId], mark: bool) -> Result<Vec<DecommissionStatus>, RpcError> {
        let every: Vec<NodeId> = self.members.iter().map(|m| m.id).collect();
        let mut wanted = if nodes.is_empty() { every } else { nodes.to_vec() };
        wanted.sort_unstable();
        wanted.dedup();
        wanted
            .into_iter()
            .map(|id| {
                let m = self.member(id).ok_or(RpcError::UnknownNode { id, mark })?;
                Ok(DecommissionStatus {
                    node: id,
                    is_live: m.liveness.expiration > self.now,
                    replicas: self.replicas_on(&m.stores),
                    decommissioning: m.liveness.decommissioning,
                    draining: m.liveness.draining,
                })
            })
            .collect()
    }

    fn refuse(&mut self, process: usize) {
        let now = self.now;
        if let Some(p) = self.processes.get_mut(process) {
            p.phase = Phase::Draining;
            p.refuses_since.get_or_insert(now);
        }
    }

    pub(crate) fn replicas_on(&self, stores: &[StoreId]) -> u64 {
        stores.iter().filter_map(|s| self.store(*s)).map(|s| s.replicas.len() as u64).sum()
    }

    /// Sets the draining flag and transfers every lease that another store can take. Returns the number
    /// transferred.
    pub(crate) fn begin_drain(&mut self, process: usize) -> u64 {
        let now = self.now;
        self.refuse(process);
        let Some(p) = self.processes.get_mut(process) else { return 0 };
        let Some(node) = p.node else { return 0 };
        p.transaction_until = 0;
        let Some(m) = self.member_mut(node) else { return 0 };
        if !m.liveness.draining {
            m.before = m.liveness.clone();
            m.liveness.draining = true;
            m.liveness.updated_at = now;
        }
        let mut moved = 0;
        for store in self.stores_of(process) {
            let ranges: Vec<usize> =
                self.store(store).map(|s| s.replicas.iter().copied().collect()).unwrap_or_default();
            for range in ranges {
                let holds = self.ranges.get(range).is_some_and(|r| r.leaseholder == Some(store));
                if holds && let Some(to) = self.lease_target(range, store) {
                    self.set_lease(range, Some(to));
                    moved += 1;
                }
            }
            if moved > 0 {
                self.store_changed(store);
            }
        }
        moved
    }
}
