//! What a comparison knows of the nodes and the ranges, and whether it may go on counting.

use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use jiff::{SignedDuration, Timestamp};

use super::aftermath::{self, Aftermath, Fall, is_draining};
use super::limit::TimeLimit;
use super::shutdown::without_requested_stops;
use super::standings::Skip;
use crate::comparison::{Crash, Effort, live_voters, needed_for_quorum};
use crate::observation::Observation;
use crate::observe::calls::{LONGEST_ROUND_TRIP, without_round_trip};
use crate::observe::survey::survey;
use crate::ports::Ports;
use crate::rows::{Query, RangeRow};
use crate::topology::{Address, NodeId, format_node_ids};
use crate::util::time::later;

const REPLICA_QUERIES: [Query; 4] = [Query::Liveness, Query::Nodes, Query::Stores, Query::Ranges];
const WAS_SHUT_DOWN: &str = "began to shut down meanwhile";

type Watch<'a> = Shared<BoxFuture<'a, Fall>>;

pub(super) struct View<'a> {
    pub(super) ports: &'a Ports,
    pub(super) effort: Effort,
    pub(super) obs: Observation,
    pub(super) round_trip: SignedDuration,
    /// According to `obs`.
    needed_for_quorum: BTreeSet<NodeId>,
    watch: Watch<'a>,
    /// The reason why nothing more is counted: a node may have crashed or be frozen.
    pub(super) halted_by: Option<String>,
    /// The members whose stop, restart or failure is that reason.
    pub(super) fallen: Vec<NodeId>,
    pub(super) crashes: Vec<Crash>,
}

impl<'a> View<'a> {
    pub(super) fn new(ports: &'a Ports, obs: &'a Observation, effort: Effort) -> Self {
        Self {
            ports,
            effort,
            obs: obs.clone(),
            round_trip: SignedDuration::ZERO,
            needed_for_quorum: needed_for_quorum(obs),
            watch: aftermath::await_fall(ports, obs, effort).boxed().shared(),
            halted_by: None,
            fallen: Vec::new(),
            crashes: Vec::new(),
        }
    }

    pub(super) fn now(&self) -> Timestamp {
        self.ports.clock.now()
    }

    pub(super) fn limit(&self, time: Option<SignedDuration>) -> TimeLimit<'a> {
        TimeLimit::new(&*self.ports.clock, self.round_trip, time)
    }

    pub(super) fn watch(&self) -> Watch<'a> {
        self.watch.clone()
    }

    pub(super) async fn sleep(&self, time: SignedDuration) {
        self.ports.clock.sleep_until(later(self.now(), time)).await;
    }

    /// Returns the nodes whose replicas of a range can be counted. A count can crash a damaged node, so it spares
    /// those that some range needs for its quorum.
    pub(super) fn choose_nodes(&self, range: &RangeRow) -> Result<Vec<NodeId>, Skip> {
        let mut nodes = live_voters(&self.obs, range);
        if nodes.len() < 2 {
            return Err(Skip::TooFewReplicas);
        }
        if self.effort.spares_quorum() {
            nodes.retain(|node| !self.needed_for_quorum.contains(node));
        }
        if nodes.len() < 2 {
            return Err(Skip::Quorum);
        }
        Ok(nodes)
    }

    pub(super) async fn measure_round_trip(&mut self, limit: &TimeLimit<'_>) {
        let began = self.now();
        if let Some(Ok(_)) = limit.read(self.ports.facts.fetch(&self.obs.gateway, &Query::Liveness)).await {
            self.round_trip = self.now().duration_since(began).min(LONGEST_ROUND_TRIP);
        }
    }

    /// Returns the server's share of the time that [`observe_replicas`] has taken.
    pub(super) fn work_of_listing(&self, took: SignedDuration) -> SignedDuration {
        without_round_trip(took, self.round_trip * REPLICA_QUERIES.len() as i32)
    }

    /// Reads the nodes and the ranges again. Keeps the earlier ones, and returns `false`, if that fails.
    pub(super) async fn renew(&mut self, limit: &mut TimeLimit<'_>) -> bool {
        limit.allow_round_trips(REPLICA_QUERIES.len() as i32);
        let Some(Ok(obs)) = limit.read(observe_replicas(self.ports, &self.obs.gateway)).await else {
            return false;
        };

        if self.effort.is_proof() {
            self.halt_for(aftermath::find_fallen(&self.obs, &obs), "went down meanwhile");
        }
        self.needed_for_quorum = needed_for_quorum(&obs);
        self.obs = obs;
        true
    }

    pub(super) async fn halt_unless_up(&mut self, counted: &[NodeId]) {
        match aftermath::watch(self.ports, &self.obs, counted, self.effort).await {
            Aftermath::Unharmed { gateway } => self.obs.gateway = gateway,
            Aftermath::Drained(nodes) => self.halt_for(nodes, WAS_SHUT_DOWN),
            Aftermath::WentDown(nodes) => self.halt_for_crashes(nodes).await,
            Aftermath::Unknown => {
                self.halt(format!("{} did not all answer after a count", format_node_ids(counted)));
            }
        }
    }

    /// Blames the count for each of the `nodes` that is not known to have drained first, or to have been told to stop.
    async fn halt_for_crashes(&mut self, nodes: Vec<NodeId>) {
        let undrained = Vec::from_iter(nodes.iter().copied().filter(|node| !self.has_drained(*node)));
        let crashed = without_requested_stops(self.ports, &self.obs, undrained).await;

        if crashed.is_empty() {
            return self.halt_for(nodes, WAS_SHUT_DOWN);
        }
        self.crashes = Crash::of_all(&self.obs, &crashed);
        self.halt_for(crashed, "went down during a count");
    }

    fn has_drained(&self, node: NodeId) -> bool {
        let was_watched = matches!(self.watch.peek(), Some(Fall::Drained(nodes)) if nodes.contains(&node));
        was_watched || self.obs.nodes.get(&node).is_some_and(is_draining)
    }

    pub(super) fn heed_watch(&mut self) {
        match self.watch.peek().cloned() {
            Some(Fall::Drained(nodes)) => self.halt_for(nodes, WAS_SHUT_DOWN),
            Some(Fall::DownOrRestarted(nodes)) => self.halt_for(nodes, "went down meanwhile"),
            None => {}
        }
    }

    /// Does nothing without `nodes`.
    pub(super) fn halt_for(&mut self, nodes: Vec<NodeId>, what_happened: &str) {
        if !nodes.is_empty() && !self.is_halted() {
            self.halt(format!("{} {what_happened}", format_node_ids(&nodes)));
            self.fallen = nodes;
        }
    }

    /// Ends the counting. The first reason stands.
    pub(super) fn halt(&mut self, why: String) {
        self.halted_by.get_or_insert(why);
    }

    pub(super) fn is_halted(&self) -> bool {
        self.halted_by.is_some()
    }
}

/// Fails unless all queries succeed, because a range whose holders are unknown would look as if it had none.
pub(super) async fn observe_replicas(ports: &Ports, gateway: &Address) -> Result<Observation, String> {
    let obs = survey(&*ports.facts, gateway, REPLICA_QUERIES.into()).await;
    let obs = obs.map_err(|error| format!("{gateway}: {}", error.chain()))?;

    match obs.ranges.why_unknown().or(obs.membership.why_unknown()) {
        Some(why) => Err(why.to_owned()),
        None => Ok(obs),
    }
}
