//! Reads the nodes and the journals in each round, and scans the ranges only when that is needed.

use std::time::Duration;

use futures_util::future::join_all;
use jiff::Timestamp;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::ports::{HostFacts, PortErrorKind};
use kwdb_scale_core::topology::{HostName, Locality, NodeClass};

use super::limits::later;
use super::memory::deaths;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::History;

/// The time after which the ranges are scanned again, although nothing else has changed.
const SCAN_AFTER: Duration = Duration::from_hours(1);

#[derive(Default)]
pub(super) struct Reader {
    finished_operations: usize,
    last_scan: Option<Scan>,
}

/// A complete observation, without its ranges.
struct Scan {
    observation: Observation,
    at: Timestamp,
}

impl Reader {
    pub(super) async fn read_history(&mut self, cluster: &Cluster) -> Result<History, Error> {
        cluster.check_store().await?;
        let history = cluster.with_running(cluster.read_cached_history().await?).await;

        // An operation that has finished meanwhile has moved replicas, so the cached scan of the ranges is
        // outdated.
        let finished = history.operations().filter(|past| past.state().has_ended()).count();
        if finished != self.finished_operations {
            self.forget_scan();
        }
        self.finished_operations = finished;
        Ok(history)
    }

    /// Makes the next reading a complete observation.
    pub(super) fn forget_scan(&mut self) {
        self.last_scan = None;
    }

    /// Only a scan of all ranges tells a removed node from a dead one that is leaving. A recent scan is
    /// reused as long as no node has joined, been marked, gone down or come back.
    pub(super) async fn read_nodes(
        &mut self,
        cluster: &Cluster,
        now: Timestamp,
    ) -> Result<Observation, Error> {
        if let Some(scan) = self.last_scan.as_ref().filter(|scan| now < later(scan.at, SCAN_AFTER)) {
            let nodes_only = cluster.observe_nodes().await?;
            must_show_all_nodes(&nodes_only)?;
            if let Some(completed) = complete_from_scan(nodes_only, &scan.observation) {
                return Ok(completed);
            }
        }

        let mut observation = cluster.observe().await?;
        must_show_all_nodes(&observation)?;
        if let Some(node) = observation.of_class(NodeClass::Unknown).next() {
            let why = node.replicas.why_unknown().unwrap_or("its liveness record is incomplete");
            return Err(unknown_fact_error(&format!("whether {} is a member", node.id), why));
        }

        observation.ranges = Fact::unknown("a controller keeps no ranges");
        self.last_scan = Some(Scan { observation: observation.clone(), at: now });
        Ok(observation)
    }
}

/// Returns the localities that nodes would have on these hosts. A host that does not answer is left out, and
/// fails the checks later.
pub(super) async fn read_localities(cluster: &Cluster, hosts: &[HostName]) -> Vec<(HostName, Locality)> {
    let localities = hosts
        .iter()
        .map(|host| async move { Some((host.clone(), inspect(cluster, host).await?.placement?.locality)) });
    join_all(localities).await.into_iter().flatten().collect()
}

/// Returns the facts of a host, or `None` if it does not answer.
pub(super) async fn inspect(cluster: &Cluster, host: &HostName) -> Option<HostFacts> {
    let lifecycle = cluster.ports().lifecycle;
    tokio::time::timeout(cluster.0.access.observe_deadline(), lifecycle.inspect(host)).await.ok()?.ok()
}

/// Fails unless the observation has every node with its address. A host would seem to have no node otherwise.
fn must_show_all_nodes(observation: &Observation) -> Result<(), Error> {
    if let Some(why) = observation.membership.why_unknown().or(observation.cluster_id.why_unknown()) {
        return Err(unknown_fact_error("the list of nodes", why));
    }

    // A gateway that shows itself as down is cut off. It is asked only if no other node answers, and its old
    // gossip shows every node as down.
    if deaths(observation).iter().any(|death| observation.gateway_node == Fact::Known(death.node)) {
        let why = format!("{} is cut off from its peers, and no other node answers", observation.gateway);
        return Err(unknown_fact_error("the list of live nodes", &why));
    }

    for node in observation.nodes.values().filter(|node| node.decommissioning.known() != Some(&true)) {
        if let Some(why) = node.address.why_unknown() {
            return Err(unknown_fact_error(&format!("the address of {}", node.id), why));
        }
    }
    Ok(())
}

fn unknown_fact_error(what: &str, why: &str) -> Error {
    Error::unreadable(PortErrorKind::Unreachable, format!("{what} is unknown: {why}"))
}

/// Copies the costly facts from `scan`, an earlier full observation, into `light`, a new one of the nodes
/// alone. They are the zones, and each node's replica count and class, such as member or leaving. Returns
/// `None` if a node has joined, gone down or returned since, or its mark has changed.
fn complete_from_scan(mut light: Observation, scan: &Observation) -> Option<Observation> {
    if light.cluster_id != scan.cluster_id || light.nodes.len() != scan.nodes.len() {
        return None;
    }

    light.zones = scan.zones.clone();
    for node in light.nodes.values_mut() {
        let scanned = scan.nodes.get(&node.id)?;
        if node.decommissioning != scanned.decommissioning || node.is_available != scanned.is_available {
            return None;
        }
        node.class = scanned.class;
        node.replicas = scanned.replicas.clone();

        // A removed node's address is only in its status row, which a gateway that is cut off cannot read.
        // Without it, the spare that has replaced the node would stand for no host.
        if node.address.known().is_none() && node.class == NodeClass::Removed {
            node.address = scanned.address.clone();
        }
    }

    // A node that is being upgraded is unavailable whether or not it runs, so the loop above misses its death
    // or its return.
    let down = |observation| Vec::from_iter(deaths(observation).iter().map(|death| death.node));
    (down(&light) == down(scan)).then_some(light)
}
