//! The input of the checks, with derived values that are computed only once.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::assess::details::{Configuration, Details};
use crate::comparison::Comparison;
use crate::fact::Fact;
use crate::host_facts::HostFacts;
use crate::observation::gone::is_down;
use crate::observation::health::{RangeHealth, range_health};
use crate::observation::unpacking::Unpacking;
use crate::observation::zone::ZoneSet;
use crate::observation::{HostMap, Mismatch, Node, Observation};
use crate::policy::Policy;
use crate::request::Request;
use crate::topology::{HostName, Locality, NodeClass, NodeId, StartMode, StoreId};

use super::flow::{Flow, Members, table_factors};
use super::layout::{Layout, Member};
use super::{Disks, Membership, leaving_first};

#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) obs: &'a Observation,
    pub(crate) hosts: HostMap<'a>,
    /// The hosts for which another machine has answered, or may have.
    pub(super) mismatches: BTreeMap<HostName, Mismatch>,
    /// Facts beyond the observation.
    pub(crate) details: &'a Details,
    pub(crate) request: &'a Request,
    pub(crate) policy: &'a Policy,
    /// The hosts that join and the nodes that leave, resolved from the request.
    pub(crate) change: &'a Membership,
    pub(crate) zones: Fact<ZoneSet>,
    /// Health of all ranges, for the current number of members.
    pub(crate) health: Fact<RangeHealth>,
    /// `true` if the cluster has time-series ranges. Cached because computing it may scan every range.
    pub(crate) has_series: bool,
    pub(crate) mode: Fact<StartMode>,
    pub(crate) leaving: Vec<&'a Node>,
    /// Live members that do not leave.
    pub(crate) staying: Vec<&'a Node>,
    /// Live members that can serve as gateways when the change begins. In a one-by-one replacement, this
    /// includes nodes that leave in later rounds.
    pub(crate) at_first: Vec<&'a Node>,
    /// In a later round of a one-by-one replacement, the nodes that earlier rounds will have started. `obs` then
    /// is a prediction, and their ids are made up.
    pub(super) newcomers: BTreeMap<NodeId, HostName>,
    /// In a round of a one-by-one replacement, the `staying` nodes that a later round removes.
    pub(super) leaving_later: BTreeSet<NodeId>,
    flow: OnceCell<Flow>,
    unpacking: OnceCell<Option<Unpacking>>,
    /// Expected number of table replicas on each member once the cluster is balanced, before and after the
    /// change.
    settled: OnceCell<[BTreeMap<Member, f64>; 2]>,
}

impl<'a> Context<'a> {
    pub(crate) fn new(
        obs: &'a Observation,
        details: &'a Details,
        request: &'a Request,
        policy: &'a Policy,
        change: &'a Membership,
    ) -> Self {
        let leaves = |n: &Node| change.remove.contains(&n.id);
        let leaving_in_first_round = leaving_first(request, &change.remove.iter().copied().collect());

        Self {
            obs,
            hosts: HostMap::new(obs, &request.inventory),
            mismatches: BTreeMap::new(),
            details,
            request,
            policy,
            change,
            zones: obs.zones.as_ref().map(|rows| ZoneSet::build(rows)),
            health: range_health(obs, obs.counted_members(), &BTreeSet::new()),
            has_series: obs.has_series(),
            mode: obs.start_mode(),
            leaving: obs.nodes.values().filter(|n| leaves(n)).collect(),
            staying: obs.of_class(NodeClass::Member).filter(|n| !leaves(n)).collect(),
            at_first: obs
                .of_class(NodeClass::Member)
                .filter(|n| !leaving_in_first_round.contains(&n.id))
                .collect(),
            newcomers: BTreeMap::new(),
            leaving_later: BTreeSet::new(),
            flow: OnceCell::new(),
            unpacking: OnceCell::new(),
            settled: OnceCell::new(),
        }
    }

    /// Returns the caller's configuration, unless it has no hosts and no seeds.
    pub(crate) fn configuration(&self) -> Option<&'a Configuration> {
        let config = &self.details.configuration;
        (!config.hosts.is_empty() || !config.seeds.is_empty()).then_some(config)
    }

    pub(super) fn comparison(&self) -> Option<&'a Comparison> {
        self.details.rows.as_ref()
    }

    pub(super) fn host_facts(&self, host: &HostName) -> Option<&'a HostFacts> {
        self.obs.hosts.get(host)?.known()
    }

    /// Names a member in a message.
    pub(super) fn name_of(&self, node: &Node) -> String {
        self.newcomers.get(&node.id).map_or_else(|| node.id.to_string(), |host| format!("host {host}"))
    }

    pub(super) fn present_nodes(&self) -> impl Iterator<Item = &'a Node> {
        self.obs.nodes.values().filter(|node| node.class != NodeClass::Removed)
    }

    /// Returns the nodes that are not known to be down. Only their releases and flags count, because those of
    /// a lost machine can never change.
    pub(super) fn running_nodes(&self) -> impl Iterator<Item = &'a Node> {
        self.present_nodes().filter(|node| !is_down(self.obs, node))
    }

    pub(crate) fn single_replica(&self) -> bool {
        self.mode.known() == Some(&StartMode::SingleReplica)
    }

    /// Returns `true` if the leaving nodes are dead ones whose machines will not come back, as the caller
    /// states.
    pub(crate) fn is_repair(&self) -> bool {
        self.request.operation.is_repair()
    }

    /// Returns `true` if the leaving nodes are marked already. Their replicas move anyway, so the change creates no
    /// risk that comes from that, and a refusal would only leave them without the guard.
    pub(super) fn takes_over(&self) -> bool {
        self.request.takes_over()
    }

    /// Returns `true` if this node leaves and the caller states that its machine will not come back.
    pub(crate) fn states_gone(&self, node: &Node) -> bool {
        self.is_repair() && self.change.remove.contains(&node.id)
    }

    /// Returns `true` if this node is already marked as decommissioning, and the change takes that over
    /// (`--take-over`).
    pub(crate) fn adopts(&self, node: &Node) -> bool {
        self.request.takes_over() && node.class == NodeClass::Leaving && self.change.remove.contains(&node.id)
    }

    pub(crate) fn adopted_and_up(&self) -> Vec<NodeId> {
        self.leaving
            .iter()
            .filter(|node| self.adopts(node) && !is_down(self.obs, node))
            .map(|node| node.id)
            .collect()
    }

    /// Returns the number of members that the allocator counted before any leaving node was marked.
    pub(crate) fn counted_before(&self) -> usize {
        self.obs.counted_members() + self.leaving.iter().filter(|node| self.adopts(node)).count()
    }

    /// Returns `true` if the cluster has time-series ranges that KWDB can move.
    pub(crate) fn moves_series(&self) -> bool {
        !self.single_replica() && self.has_series
    }

    pub(crate) fn live_after(&self) -> usize {
        self.staying.len() + self.change.add.len()
    }

    /// Returns the cluster size that the allocator uses after the change: all unmarked nodes, including dead
    /// ones.
    pub(crate) fn counted_after(&self) -> usize {
        let counted = self.obs.counted_members();
        let leaving =
            self.leaving.iter().filter(|n| matches!(n.class, NodeClass::Member | NodeClass::Dead)).count();
        (counted + self.change.add.len()).saturating_sub(leaving)
    }

    pub(crate) fn leaving_localities(&self) -> Vec<&'a Locality> {
        self.leaving.iter().filter_map(|n| n.locality.known()).collect()
    }

    pub(crate) fn leaving_stores(&self) -> BTreeSet<StoreId> {
        self.leaving.iter().flat_map(|n| n.stores.keys().copied()).collect()
    }

    /// Returns where the replicas of the leaving nodes can go. Empty if the ranges or zones are unknown, in
    /// which case other checks refuse the change.
    pub(super) fn flow(&self) -> &Flow {
        self.flow.get_or_init(|| {
            let Fact::Known(ranges) = &self.obs.ranges else { return Flow::default() };
            let Fact::Known(zones) = &self.zones else { return Flow::default() };

            let members = Members {
                leaving: &self.leaving,
                staying: &self.staying,
                layout: self.layout_after(),
                counted: self.counted_after(),
            };
            Flow::new(ranges, zones, members)
        })
    }

    pub(super) fn members_before(&self) -> impl Iterator<Item = &'a Node> {
        self.staying.iter().chain(&self.leaving).copied()
    }

    pub(super) fn layout_before(&self) -> Layout {
        Layout::new(self.obs, self.members_before(), &[])
    }

    pub(super) fn layout_after(&self) -> Layout {
        Layout::new(self.obs, self.staying.iter().copied(), &self.change.add)
    }

    /// Estimates the bytes that a new host will hold once the cluster is balanced, given that `peers` now
    /// hold `bytes` in total. If they have 300 replicas with 30 GB, and the host will get 75 replicas, that
    /// is 7.5 GB.
    pub(super) fn bytes_on_new_host(&self, host: &HostName, peers: &[&Node], bytes: u64) -> Option<u64> {
        // These are the replicas on each member of the balanced cluster, before and after the change.
        let [before, after] = self.settled.get_or_init(|| {
            let factors = match (&self.obs.ranges, &self.zones) {
                (Fact::Known(ranges), Fact::Known(zones)) => table_factors(ranges, zones),
                _ => BTreeMap::new(),
            };
            [
                self.layout_before().settled(&factors, self.counted_before()),
                self.layout_after().settled(&factors, self.counted_after()),
            ]
        });

        let peer_replicas: f64 = peers.iter().filter_map(|peer| before.get(&Member::Node(peer.id))).sum();
        let new_host_replicas = after.get(&Member::Host(host.clone()))?;
        (peer_replicas > 0.0).then(|| (bytes as f64 * new_host_replicas / peer_replicas).round() as u64)
    }

    /// Returns `None` if the copies of time-series ranges are as large as their source.
    pub(super) fn unpacking(&self) -> Option<&Unpacking> {
        let series = &self.details.series;
        let tables = series.tables.known().map_or(&[][..], Vec::as_slice);
        self.unpacking.get_or_init(|| Unpacking::of(self.obs, tables, &series.blocks)).as_ref()
    }

    pub(crate) fn disks(&self) -> Disks<'_> {
        Disks::new(&self.hosts)
    }
}
