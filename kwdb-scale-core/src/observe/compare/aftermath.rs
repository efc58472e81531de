//! Finds out whether a member has gone down during a comparison, or a count that has failed has taken one down.
//!
//! A node that does not answer us may only be cut off from this machine. So the members decide, and they need
//! up to 15 s to see that its liveness has expired.
//!
//! A graceful stop is no crash. It sets `draining` in the node's liveness record, and only the first heartbeat of
//! the next process clears that. So the members are watched all the time, or a quick restart would hide it.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use jiff::{SignedDuration, Timestamp};

use super::await_time;
use crate::comparison::Effort;
use crate::fact::Fact;
use crate::observation::gone::{has_fallen, has_restarted, is_down};
use crate::observation::{Node, Observation};
use crate::observe::calls::yield_now;
use crate::observe::survey::survey;
use crate::ports::distance::unless_silent_on;
use crate::ports::{PortErrorKind, Ports};
use crate::rows::Query;
use crate::topology::{Address, NodeClass, NodeId};
use crate::util::time::later;

const PATIENCE: SignedDuration = SignedDuration::from_secs(20);
/// A comparison of all ranges may have taken hours, so it waits this long for the operator's network.
const PATIENCE_FOR_ALL: SignedDuration = SignedDuration::from_mins(2);
const WATCH_INTERVAL: SignedDuration = SignedDuration::from_secs(2);
const READ_DEADLINE: SignedDuration = SignedDuration::from_secs(3);
const PAUSE: SignedDuration = SignedDuration::from_secs(1);

pub(super) enum Aftermath {
    /// The counted nodes are up, and this member answers.
    Unharmed {
        gateway: Address,
    },
    /// These nodes are being shut down gracefully, and the other counted ones are up.
    Drained(Vec<NodeId>),
    WentDown(Vec<NodeId>),
    /// This machine may be cut off from the cluster.
    Unknown,
}

/// The members that have left since the start of a comparison.
#[derive(Clone)]
pub(super) enum Fall {
    Drained(Vec<NodeId>),
    DownOrRestarted(Vec<NodeId>),
}

/// The answers of the members that were live before the count.
#[derive(Default)]
struct Views {
    seen: BTreeMap<NodeId, Observation>,
    silent: BTreeMap<NodeId, PortErrorKind>,
}

/// Watches the `counted` nodes until the members show whether they are up. `before` precedes the count.
pub(super) async fn watch(
    ports: &Ports,
    before: &Observation,
    counted: &[NodeId],
    effort: Effort,
) -> Aftermath {
    let began = ports.clock.now();
    let patience = if effort.is_proof() { PATIENCE_FOR_ALL } else { PATIENCE };
    let mut first_expirations = BTreeMap::new();
    let mut drained = BTreeSet::new();
    loop {
        let views = Views::read(ports, live_members(before).collect()).await;
        drained.extend(views.find_drained(before).into_iter().filter(|node| counted.contains(node)));
        let suspects = Vec::from_iter(counted.iter().copied().filter(|node| !drained.contains(node)));

        let went_down = views.find_restarted_or_down(before, &suspects);
        if !went_down.is_empty() {
            return Aftermath::WentDown(went_down);
        }

        // A silent node is up if it renews its liveness.
        let mut are_all_up = true;
        for node in suspects.iter().filter(|node| views.silent.contains_key(node)) {
            let expiration = views.latest_expiration(*node);
            are_all_up &= expiration.is_some_and(|now| now > *first_expirations.entry(*node).or_insert(now));
        }
        if are_all_up && !drained.is_empty() {
            return Aftermath::Drained(Vec::from_iter(drained));
        }
        if are_all_up && let Some(gateway) = views.choose_gateway(&before.gateway) {
            return Aftermath::Unharmed { gateway };
        }

        let waited = ports.clock.now().duration_since(began);
        match views.judge_silence(&suspects) {
            Aftermath::WentDown(ended) if waited >= PATIENCE => return Aftermath::WentDown(ended),
            _ if waited >= patience => return Aftermath::Unknown,
            _ => ports.clock.sleep_until(later(ports.clock.now(), PAUSE)).await,
        }
    }
}

/// Waits until a member sees that one of those that were live `before` has begun to drain. For a proof, also
/// waits for one that is down or has restarted. Does not ask the gateway, whose connection is busy with the counts.
pub(super) async fn await_fall(ports: &Ports, before: &Observation, effort: Effort) -> Fall {
    loop {
        await_time(&*ports.clock, later(ports.clock.now(), WATCH_INTERVAL)).await;
        yield_now().await;

        let others = live_members(before).filter(|node| node.sql_address.known() != Some(&before.gateway));
        let views = Views::read(ports, others.collect()).await;

        let drained = views.find_drained(before);
        if !drained.is_empty() {
            return Fall::Drained(drained);
        }
        if !effort.is_proof() {
            continue;
        }

        // A member that is cut off sees all others down, so the view with the fewest is the right one.
        let sightings = views.seen.values().map(|view| find_fallen(before, view));
        if let Some(fallen) = sightings.filter(|fallen| !fallen.is_empty()).min_by_key(Vec::len) {
            return Fall::DownOrRestarted(fallen);
        }
    }
}

/// Returns `true` if every live member answers. One that has just died still looks live, and the next count would
/// be blamed for it. A node that has been emptied is not counted, and may have been stopped.
pub(super) async fn do_all_answer(ports: &Ports, obs: &Observation) -> bool {
    let holders = live_members(obs).filter(|node| !node.is_drained());
    Views::read(ports, holders.collect()).await.silent.is_empty()
}

/// Returns the members that were live `before`, and are down or have restarted in a later view.
pub(super) fn find_fallen(before: &Observation, view: &Observation) -> Vec<NodeId> {
    let is_seen_fallen = |node: &&Node| {
        view.nodes.get(&node.id).is_some_and(|seen| has_fallen(view, seen, node.started_at.known()))
    };
    let members = live_members(before).filter(|node| node.class == NodeClass::Member);
    members.filter(is_seen_fallen).map(|node| node.id).collect()
}

pub(super) fn live_members(obs: &Observation) -> impl Iterator<Item = &Node> {
    obs.nodes.values().filter(|node| node.is_available == Fact::Known(true))
}

pub(super) fn is_draining(node: &Node) -> bool {
    node.draining == Fact::Known(true)
}

impl Views {
    async fn read(ports: &Ports, members: Vec<&Node>) -> Self {
        let reads = members.into_iter().filter_map(|node| {
            let reading = read_view(ports, node.sql_address.known()?);
            let reading = unless_silent_on(&*ports.clock, READ_DEADLINE.unsigned_abs(), reading);
            Some(async move { (node.id, reading.await.unwrap_or(Err(PortErrorKind::Deadline))) })
        });

        let mut views = Self::default();
        for (node, result) in join_all(reads).await {
            match result {
                Ok(view) => drop(views.seen.insert(node, view)),
                Err(kind) => drop(views.silent.insert(node, kind)),
            }
        }
        views
    }

    fn sightings(&self, node: NodeId) -> impl Iterator<Item = (&Observation, &Node)> {
        self.seen.values().filter_map(move |view| Some((view, view.nodes.get(&node)?)))
    }

    /// Returns the members that have begun to drain since `before`.
    fn find_drained(&self, before: &Observation) -> Vec<NodeId> {
        let serving =
            live_members(before).filter(|node| node.class == NodeClass::Member && !is_draining(node));
        let has_drained = |node: &NodeId| self.sightings(*node).any(|(_, seen)| is_draining(seen));
        serving.map(|node| node.id).filter(has_drained).collect()
    }

    fn latest_expiration(&self, node: NodeId) -> Option<Timestamp> {
        self.sightings(node).filter_map(|(_, seen)| seen.expiration.known().copied()).max()
    }

    /// Without a quorum, healthy members lose their liveness too. So a restart is the better evidence, and
    /// after it an address that refuses connections.
    fn find_restarted_or_down(&self, before: &Observation, counted: &[NodeId]) -> Vec<NodeId> {
        let is_seen_restarted = |id: &NodeId| {
            before.nodes.get(id).is_some_and(|node| {
                self.sightings(*id).any(|(_, seen)| has_restarted(seen, node.started_at.known()))
            })
        };
        let restarted = Vec::from_iter(counted.iter().copied().filter(is_seen_restarted));
        if !restarted.is_empty() {
            return restarted;
        }

        let is_seen_down = |node: &NodeId| self.sightings(*node).any(|(view, seen)| is_down(view, seen));
        let mut down = Vec::from_iter(counted.iter().copied().filter(|node| self.silent.contains_key(node)));
        if down.iter().any(|node| self.is_unreachable(*node)) {
            down.retain(|node| self.is_unreachable(*node));
        }
        down.retain(is_seen_down);
        down
    }

    fn is_unreachable(&self, node: NodeId) -> bool {
        self.silent.get(&node) == Some(&PortErrorKind::Unreachable)
    }

    fn choose_gateway(&self, earlier: &Address) -> Option<Address> {
        let mut gateways = self.seen.values().map(|view| &view.gateway);
        gateways.clone().find(|gateway| *gateway == earlier).or(gateways.next()).cloned()
    }

    /// Without a quorum, the nodes that run accept connections and then hang. A crashed one accepts none.
    fn judge_silence(&self, counted: &[NodeId]) -> Aftermath {
        let has_lost_quorum =
            self.seen.is_empty() && self.silent.keys().any(|node| !self.is_unreachable(*node));
        let ended = Vec::from_iter(counted.iter().copied().filter(|node| self.is_unreachable(*node)));
        if has_lost_quorum && !ended.is_empty() { Aftermath::WentDown(ended) } else { Aftermath::Unknown }
    }
}

async fn read_view(ports: &Ports, gateway: &Address) -> Result<Observation, PortErrorKind> {
    survey(&*ports.facts, gateway, vec![Query::Liveness, Query::Nodes]).await.map_err(|error| error.kind())
}
