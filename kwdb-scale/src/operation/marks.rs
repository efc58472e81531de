//! Clears the marks of nodes outside an operation.

use jiff::Timestamp;
use kwdb_scale_core::execute::{Owed, hook_node};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::hook::Hook;
use kwdb_scale_core::observation::{HostMap, Node, Observation};
use kwdb_scale_core::ports::{Clock, Gateway, HookRunner, PortError, PortErrorKind};
use kwdb_scale_core::request::Inventory;
use kwdb_scale_core::topology::{NodeClass, NodeId};

use crate::access::no_journal;
use crate::change::Change;
use crate::cluster::Cluster;
use crate::cure::Cure;
use crate::error::{Error, ErrorReason};

impl Cluster {
    /// Recommissions nodes, waits until the cluster confirms it, and runs the [`joined`](crate::Hooks::joined) hook for each.
    ///
    /// If an operation decommissioned the nodes, it keeps its changed settings and cannot be resumed.
    /// [`Recommission`](crate::Recommission) also undoes that operation, as `kwscale recommission` does.
    ///
    /// This is not journalled. If the future is dropped, some marks may be cleared and some hooks not run. It is safe to call again.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), Box<dyn std::error::Error>> {
    /// cluster.recommission(&[kwdb_scale::NodeId(5)]).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Busy`] while an operation runs, and [`Error::Refused`] for a removed node, which would become a dead member.
    /// Returns [`Error::Port`] if a node is unknown, or is still decommissioning at the
    /// policy's deadline for actions. It also returns that if the hook fails or cannot be run, and the nodes are recommissioned then.
    pub async fn recommission(&self, nodes: &[NodeId]) -> Result<(), Error> {
        // A broken lock must not prevent a recommission. A running operation stops when it sees the cleared
        // mark.
        let lock = match self.lock("recommission", true).await {
            Err(busy @ Error::Busy(_)) => return Err(busy),
            Err(error) => {
                tracing::warn!(%error, "recommissioning without the lock");
                None
            }
            Ok(lock) => Some(lock),
        };

        let result = self.clear_marks(nodes).await;
        if let Some(lock) = lock {
            lock.unlock().await;
        }
        result
    }

    async fn clear_marks(&self, nodes: &[NodeId]) -> Result<(), Error> {
        let ports = self.ports();
        let observation = self.observe().await?;
        check_recommission(&observation, &self.inventory(), nodes)?;

        let Some(gateway) = choose_gateway(&observation, &self.inventory(), nodes) else {
            let why = "no other live member is known";
            return Err(Error::port("recommission", PortError::new(PortErrorKind::Unreachable, why)));
        };

        let acting = self.acting_ports(std::slice::from_ref(&gateway), no_journal()).await?;
        let deadline = self.policy().act_deadline.unsigned_abs();
        let result = acting.control.recommission(&gateway, nodes, deadline).await;
        result.map_err(|e| Error::port("recommission failed", e))?;

        match self.await_cleared_marks(nodes, &*ports.clock).await {
            Ok(after) => self.run_joined_hooks(nodes, &after).await,
            // A later look finds no mark, so nothing else would show that the hook is missing.
            Err(error @ Error::Unreadable(_)) if self.configured_hooks().contains(&Hook::Joined) => {
                let what =
                    "the nodes are recommissioned, but the joined hook has not run, so do its work by hand";
                let error = PortError::new(PortErrorKind::Unreachable, error.to_string());
                Err(Error::port(what, error.with_tag(ErrorReason::HookFailed)))
            }
            Err(error) => Err(error),
        }
    }

    /// Polls until an observation shows no mark on the nodes, because the flag spreads by gossip.
    async fn await_cleared_marks(&self, nodes: &[NodeId], clock: &dyn Clock) -> Result<Observation, Error> {
        let policy = self.policy();
        let until = clock.now().checked_add(policy.act_deadline).unwrap_or(Timestamp::MAX);

        loop {
            let observation = self.observe().await?;
            let marked = nodes.iter().filter(|id| is_marked(&observation, id) != Some(false));
            let left: Vec<NodeId> = marked.copied().collect();

            let now = clock.now();
            if left.is_empty() {
                return Ok(observation);
            }
            if now >= until {
                let why = format!("still marked after recommission: {}", list_ids(left.iter()));
                return Err(Error::port("recommission", PortError::new(PortErrorKind::Deadline, why)));
            }
            clock.sleep_until(now.checked_add(policy.poll).unwrap_or(until).min(until)).await;
        }
    }

    /// Runs the `joined` hook for recommissioned nodes.
    async fn run_joined_hooks(&self, nodes: &[NodeId], observation: &Observation) -> Result<(), Error> {
        let Some(hooks) = &self.0.extras.hooks else { return Ok(()) };
        if !self.configured_hooks().contains(&Hook::Joined) {
            return Ok(());
        }

        let inventory = self.inventory();
        let mut failed = Vec::new();
        for node in nodes.iter().filter_map(|id| observation.nodes.get(id)) {
            if let Err(why) = run_joined_hook_if_owed(hooks, node, observation, &inventory).await {
                failed.push(format!("{}: {why}", node.id));
            }
        }

        if failed.is_empty() {
            return Ok(());
        }
        let what = "the nodes are recommissioned, but the joined hook failed, so do its work by hand";
        let error = PortError::new(PortErrorKind::CommandFailed, failed.join("; "));
        Err(Error::port(what, error.with_tag(ErrorReason::HookFailed)))
    }
}

/// Refuses to recommission a node that is removed, or whose state is unknown.
pub(super) fn check_recommission(
    observation: &Observation,
    inventory: &Inventory,
    nodes: &[NodeId],
) -> Result<(), Error> {
    for node in nodes.iter().filter_map(|id| observation.nodes.get(id)) {
        if node.class == NodeClass::Removed {
            let message = format!(
                "{} is removed: it holds nothing and its process is gone; without its mark it would count as a \
                 dead member",
                node.id
            );
            let advice = "let its host join as a new node";
            let cure = match HostMap::new(observation, inventory).host_of(node) {
                Some(host) => Cure::Plan(Change::add([host.clone()])),
                None => Cure::Person(advice.to_owned()),
            };
            return Err(Error::refused("recommission", &message, advice, vec![cure]));
        }

        if let Fact::Unknown(why) = &node.decommissioning {
            let message = format!("whether {} is marked is unknown: {why}", node.id);
            let advice = "try again when its liveness can be read";
            return Err(Error::refused(
                "recommission",
                &message,
                advice,
                vec![Cure::Person(advice.to_owned())],
            ));
        }
    }
    Ok(())
}

/// Chooses a healthy member other than `excluded`. Prefers one on a configured host, then the lowest id.
fn choose_gateway(observation: &Observation, inventory: &Inventory, excluded: &[NodeId]) -> Option<Gateway> {
    observation
        .of_class(NodeClass::Member)
        .filter(|node| !excluded.contains(&node.id) && node.is_healthy() == Fact::Known(true))
        .filter_map(|node| observation.gateway_of(node, inventory))
        .min_by_key(|gateway| (gateway.host.is_none(), gateway.node))
}

/// Returns whether a node is marked as decommissioning, if that is known.
pub(super) fn is_marked(observation: &Observation, id: &NodeId) -> Option<bool> {
    observation.nodes.get(id)?.decommissioning.known().copied()
}

pub(super) fn list_ids<'a>(ids: impl Iterator<Item = &'a NodeId>) -> String {
    ids.map(|id| id.0.to_string()).collect::<Vec<_>>().join(", ")
}

/// Runs the hook if it matches the node's state. Fails if the hook does, or if that state is unknown.
async fn run_joined_hook_if_owed(
    hooks: &dyn HookRunner,
    node: &Node,
    observation: &Observation,
    inventory: &Inventory,
) -> Result<(), String> {
    let address = match node.address.as_ref() {
        Fact::Known(address) => address,
        Fact::Unknown(why) => return Err(why),
    };

    match Owed::by(observation, node.id, address) {
        Fact::Known(Owed::Hook(Hook::Joined)) => {
            let target = hook_node(node.id, address, inventory.host_at(address), inventory);
            hooks.run(Hook::Joined, &target).await.map_err(|error| error.chain())
        }
        Fact::Known(_) => Ok(()),
        Fact::Unknown(why) => Err(why),
    }
}
