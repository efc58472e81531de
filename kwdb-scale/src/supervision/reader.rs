//! Reads the nodes in each round, and scans the ranges only when that is needed.

use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::ports::PortErrorKind;
use kwdb_scale_core::topology::NodeClass;

use super::deaths::deaths;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::History;
use crate::time::later;

/// The time after which the ranges are scanned again, although nothing else has changed.
const SCAN_AFTER: Duration = Duration::from_hours(1);

#[derive(Default)]
pub(crate) struct Reader {
    last_end: Option<(Timestamp, String)>,
    /// The last answer of the cluster, even if that was too incomplete to decide on.
    last_answer: Option<Observation>,
    last_scan: Option<Scan>,
}

/// A complete observation, without its ranges.
struct Scan {
    observation: Observation,
    at: Timestamp,
}

impl Reader {
    /// An operation that has finished meanwhile has moved replicas, so the cached scan of the ranges is outdated.
    pub(crate) fn note_history(&mut self, history: &History) {
        let finished = history.operations().filter(|past| past.state().has_ended() && !past.is_of_rows());
        let last_end = finished.map(|past| (past.last_record(), past.id().to_owned())).max();
        if last_end != self.last_end {
            self.forget_scan();
        }
        self.last_end = last_end;
    }

    /// The watch over rows must not wait for a member whose address is not known yet.
    pub(crate) fn take_last_answer(&mut self) -> Option<Observation> {
        self.last_answer.take()
    }

    /// Makes the next reading a complete observation.
    pub(crate) fn forget_scan(&mut self) {
        self.last_scan = None;
    }

    /// Only a scan of all ranges tells a removed node from a dead one that is leaving. A recent scan is
    /// reused as long as no node has joined, been marked, gone down or come back.
    pub(crate) async fn read_nodes(
        &mut self,
        cluster: &Cluster,
        now: Timestamp,
    ) -> Result<Observation, Error> {
        if let Some(scan) = self.last_scan.as_ref().filter(|scan| now < later(scan.at, SCAN_AFTER)) {
            let nodes_only = cluster.observe_nodes().await?;
            self.last_answer = Some(nodes_only.clone());
            must_show_all_nodes(&nodes_only)?;
            if let Some(completed) = complete_from_scan(nodes_only, &scan.observation) {
                return Ok(completed);
            }
        }

        let mut observation = cluster.observe().await?;
        observation.ranges = Fact::unknown("the ranges are not kept between rounds");
        self.last_answer = Some(observation.clone());
        must_show_all_nodes(&observation)?;
        if let Some(node) = observation.of_class(NodeClass::Unknown).next() {
            let why = node.replicas.why_unknown().unwrap_or("its liveness record is incomplete");
            return Err(unknown_fact_error(&format!("whether {} is a member", node.id), why));
        }

        self.last_scan = Some(Scan { observation: observation.clone(), at: now });
        Ok(observation)
    }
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
