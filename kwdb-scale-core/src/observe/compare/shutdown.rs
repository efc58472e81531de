//! Asks the hosts of members that went down without a drain whether someone has stopped them.
//!
//! The unit of KWDB's installer sends two signals, and the second ends the node at once. Compose kills a node
//! after 10 s, which is how long an open transaction delays its drain. To the members, both look like a crash.

use std::time::Duration;

use futures_util::future::join_all;

use crate::observation::Observation;
use crate::ports::Ports;
use crate::ports::distance::unless_silent_on;
use crate::topology::NodeId;

const PATIENCE: Duration = Duration::from_secs(15);

/// Returns the `nodes` whose hosts do not show a request to shut down. `before` names their processes.
pub(super) async fn without_requested_stops(
    ports: &Ports,
    before: &Observation,
    nodes: Vec<NodeId>,
) -> Vec<NodeId> {
    let answers = join_all(nodes.iter().map(|node| ask_host(ports, before, *node))).await;
    nodes.into_iter().zip(answers).filter(|(_, answer)| *answer != Some(true)).map(|(node, _)| node).collect()
}

/// Returns whether the node was asked to stop, or `None` if its host cannot be asked.
async fn ask_host(ports: &Ports, before: &Observation, node: NodeId) -> Option<bool> {
    let node = before.nodes.get(&node)?;
    let asking = ports.lifecycle.was_asked_to_stop(node.address.known()?, *node.started_at.known()?);
    unless_silent_on(&*ports.clock, PATIENCE, asking).await?.ok()
}
