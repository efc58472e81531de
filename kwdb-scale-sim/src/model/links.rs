//! Links that drop packets.
//!
//! This models what a client can observe of a real node (`cut-off.csv` and `split.csv` in `tests/data`), not
//! Raft. A node that is cut off sends no heartbeats, and its replicas count for no quorum. It answers from
//! the gossip that it had, and hangs on whatever needs a range.

use std::time::Duration;

use kwdb_scale_core::ports::PortState;
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::release::Feature;
use kwdb_scale_core::topology::{Address, NodeId};

use super::cluster::{Cluster, Event};
use super::network::{HeldCall, Link, StaleGossip};
use super::state::Process;
use super::time::nanos;
use super::types::{MarkChange, Phase, QueryError};

const LIVENESS_RANGE: usize = 1;
/// The time from a heal until a call that was held up arrives.
const RETRANSMISSION: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));
/// The time after which a call that was held up is lost for good.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(300);

impl Cluster {
    /// Makes a link drop packets until it is [healed](Self::heal).
    ///
    /// In a [`World`](crate::memory::World), a call into that link takes its whole deadline. A decommission
    /// or a recommission then still arrives if the link heals within five minutes.
    pub fn cut(&mut self, link: Link) {
        if self.network.cut.contains_key(&link) {
            return;
        }

        let victims = self.nodes_cut_off_by(&link);
        for address in &victims {
            if let Some(process) = self.running_process(address) {
                self.cut_off(process);
            }
        }
        self.network.cut.insert(link, victims);
    }

    /// Lets a link carry packets again.
    pub fn heal(&mut self, link: &Link) {
        let Some(victims) = self.network.cut.remove(link) else { return };

        for address in victims {
            if !self.is_isolated(&address)
                && let Some(process) = self.running_process(&address)
            {
                self.reconnect(process);
            }
        }
        if !self.network.held_calls.is_empty() {
            self.schedule_after(RETRANSMISSION, Event::Retransmit);
        }
    }

    /// Makes a firewall reject the connections to this RPC address from other hosts, or lets them pass again. Only a
    /// node that has yet to join notices that: from V3.4.0 on, the members refuse it (rpc/dialback.go).
    pub fn set_port_blocked(&mut self, address: &Address, is_blocked: bool) {
        if is_blocked {
            self.network.blocked_ports.insert(address.clone());
        } else {
            self.network.blocked_ports.remove(address);
        }
    }

    pub(crate) fn fails_dial_back(&self, address: &Address) -> bool {
        self.config.capabilities().has(Feature::DialBack) && self.network.blocked_ports.contains(address)
    }

    /// Makes the other nodes miss a node in their gossip for a while, although it keeps renewing its
    /// liveness.
    ///
    /// That happens to a real node whose only gossip peer is lost, until it has found another.
    pub fn miss_in_gossip(&mut self, node: NodeId, length: Duration) {
        self.network.missed_until.insert(node, self.now + nanos(length));
    }

    /// Returns the links that drop packets.
    pub fn cut_links(&self) -> Vec<Link> {
        self.network.cut.keys().cloned().collect()
    }

    /// Returns `true` if the node runs, but is cut off from the other nodes.
    pub fn is_cut_off(&self, node: NodeId) -> bool {
        let process = self.member(node).and_then(|member| self.processes.get(member.process as usize));
        process.is_some_and(|process| process.is_running() && process.is_cut_off())
    }

    /// Returns `true` if a node at this RPC address cannot reach the cluster.
    pub(crate) fn is_isolated(&self, address: &Address) -> bool {
        self.network.cut.values().any(|victims| victims.contains(address))
    }

    /// Returns `true` if the operator's packets to this RPC or SQL address are dropped.
    pub(crate) fn is_node_hidden_from_operator(&self, address: &Address) -> bool {
        self.network.cut.keys().any(|link| match link {
            Link::Node(node) | Link::Host(node) => {
                node == address || self.process(node).is_some_and(|process| process.sql_address == *address)
            }
            Link::Peers(_) | Link::OneWay { .. } | Link::Split(_) => false,
        })
    }

    pub(crate) fn is_host_hidden_from_operator(&self, address: &Address) -> bool {
        self.network.cut.contains_key(&Link::Host(address.clone()))
    }

    /// Returns what the host with the RPC address `from` finds when it connects to `to`.
    pub(crate) fn port_state(&self, from: &Address, to: &Address) -> PortState {
        let is_cut = |address: &Address| self.network.cut.contains_key(&Link::Peers(address.clone()));
        let is_split = self.splits().any(|side| side.contains(from) != side.contains(to));
        let is_either_cut_off = from != to && (is_cut(from) || is_cut(to));
        let is_blocked = from != to && self.network.blocked_ports.contains(to);
        if is_split || is_either_cut_off {
            PortState::NoAnswer
        } else if self.listening(to) && !is_blocked {
            PortState::Open
        } else {
            PortState::Closed
        }
    }

    /// Holds up a decommission or a recommission, if a cut link is in its way. Returns `true` in that case.
    pub(crate) fn hold_call(&mut self, via: &Address, nodes: &[NodeId], change: MarkChange) -> bool {
        if !self.is_call_blocked(via) {
            return false;
        }

        if let Some(process) = self.running_process(via) {
            let call = HeldCall { via: via.clone(), process, nodes: nodes.to_vec(), change, sent: self.now };
            self.network.held_calls.push(call);
        }
        true
    }

    /// Delivers the calls whose way is free again. Their callers have given up, so the results are lost.
    pub(crate) fn retransmit(&mut self) {
        for call in std::mem::take(&mut self.network.held_calls) {
            let is_lost = self.now > call.sent + nanos(GIVEN_UP_AFTER)
                || self.running_process(&call.via) != Some(call.process);
            if is_lost {
                continue;
            }

            if self.is_call_blocked(&call.via) {
                self.network.held_calls.push(call);
            } else {
                let _ = self.change_marks(&call.via, &call.nodes, call.change);
            }
        }
    }

    /// Answers a query at the SQL address of a node that is cut off. Returns `None` for any other node.
    pub(crate) fn stale_rows(&self, gateway: &Address, query: &Query) -> Option<Result<Rows, QueryError>> {
        let process = self.processes.get(self.running_process(gateway)?)?;
        let gossip = process.stale_gossip.as_ref()?;
        let own = process.node?;
        if process.frozen || process.phase != Phase::Serving {
            return None;
        }

        Some(match query {
            Query::Cluster => Ok(self.cluster_row(own)),
            Query::Settings(names) => Ok(self.setting_rows(names)),
            Query::Liveness => Ok(Rows::Liveness(gossip.liveness.clone())),
            Query::Nodes => {
                let mut nodes = gossip.nodes.clone();
                // Once its gossip has expired, the node sees only its own side of the cut as live.
                if self.now >= gossip.since + nanos(self.config.timings.client_gossip_ttl) {
                    for node in &mut nodes {
                        node.is_live = Some(node.node_id == own || self.is_on_side_of(process, node.node_id));
                    }
                }
                Ok(Rows::Nodes(nodes))
            }
            _ => Err(QueryError::Hang),
        })
    }

    /// Returns `true` if a call cannot get from the operator to this gateway, or from there to other nodes.
    fn is_call_blocked(&self, via: &Address) -> bool {
        let process = self.running_process(via).and_then(|process| self.processes.get(process));
        self.is_node_hidden_from_operator(via) || process.is_some_and(|process| process.is_cut_off())
    }

    /// Returns the smaller side of each split.
    fn splits(&self) -> impl Iterator<Item = &Vec<Address>> {
        self.network
            .cut
            .keys()
            .filter_map(|link| if let Link::Split(side) = link { Some(side) } else { None })
    }

    /// Returns `true` if `node` runs, and a split has cut it off together with `process`.
    fn is_on_side_of(&self, process: &Process, node: NodeId) -> bool {
        if !self.is_cut_off(node) {
            return false;
        }
        let Some(member) = self.member(node) else { return false };
        self.splits().any(|side| side.contains(&process.start.address) && side.contains(&member.address))
    }

    /// Returns the nodes that can no longer renew their liveness once this link is cut.
    fn nodes_cut_off_by(&self, link: &Link) -> Vec<Address> {
        match link {
            Link::Peers(address) => vec![address.clone()],
            Link::Split(side) => side.clone(),
            // These are the operator's links, which the nodes do not use.
            Link::Node(_) | Link::Host(_) => Vec::new(),
            // A heartbeat needs both directions, because its answer has to return.
            // Heartbeats go to the holder of the liveness range, so only a link to or from it matters.
            Link::OneWay { from, to } => match self.holder_of_liveness_range() {
                Some(holder) if holder == from => vec![to.clone()],
                Some(holder) if holder == to => vec![from.clone()],
                _ => Vec::new(),
            },
        }
    }

    fn holder_of_liveness_range(&self) -> Option<&Address> {
        let store = self.ranges.get(LIVENESS_RANGE)?.leaseholder?;
        Some(&self.member(self.node_of(store)?)?.address)
    }

    /// Silences a process for the other nodes, and leaves it with the gossip that it has now.
    fn cut_off(&mut self, process: usize) {
        let Some(node) = self.node_run_by(process) else { return };
        let gossip =
            StaleGossip { since: self.now, liveness: self.liveness_rows(node), nodes: self.node_rows(node) };

        if let Some(process) = self.processes.get_mut(process) {
            process.silent_since.get_or_insert(gossip.since);
            process.stale_gossip.get_or_insert(gossip);
        }

        let stores = self.stores_of(process);
        self.abandon_queues(&stores);
        self.orphan_idle_ranges(&stores);
    }

    /// Lets a process that was cut off gossip again, and catch up on the writes that it has missed.
    fn reconnect(&mut self, process: usize) {
        let Some(node) = self.node_run_by(process) else { return };
        self.schedule_catch_up(node);

        if let Some(process) = self.processes.get_mut(process) {
            process.stale_gossip = None;
            if !process.frozen {
                process.silent_since = None;
            }
        }
        for store in self.stores_of(process) {
            self.schedule_gossip(store);
        }
    }
}
