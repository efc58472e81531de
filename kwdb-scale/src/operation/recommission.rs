//! Recommissions nodes outside an operation.

use jiff::Timestamp;
use kwdb_scale_core::execute::{Owed, hook_node};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::hook::Hook;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::ports::HookRunner as _;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::topology::{NodeClass, NodeId};

use crate::access::no_journal;
use crate::cluster::Cluster;
use crate::error::Error;

impl Cluster {
    /// Recommissions nodes, waits until the cluster confirms it, and runs the [`joined`](crate::Hooks::joined) hook for each.
    ///
    /// If an operation decommissioned the nodes, [undo](Self::undo) it instead. Otherwise it keeps its changed settings and cannot be
    /// resumed.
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
    /// Returns [`Error::Busy`] while an operation runs. Returns [`Error::Port`] if a node is unknown, or is still decommissioning at the
    /// policy's deadline for actions. It also returns that if the hook fails, and the nodes are recommissioned then.
    pub async fn recommission(&self, nodes: &[NodeId]) -> Result<(), Error> {
        // A broken lock must not prevent a recommission. A running operation stops when it sees the cleared
        // mark.
        let lock = match self.lock("recommission", true).await {
            Err(busy @ Error::Busy(_)) => return Err(busy),
            lock => lock.inspect_err(|error| tracing::warn!(%error, "recommissioning without the lock")).ok(),
        };
        let result = self.clear_marks(nodes).await;
        if let Some(lock) = lock {
            lock.unlock().await;
        }
        result
    }

    async fn clear_marks(&self, nodes: &[NodeId]) -> Result<(), Error> {
        let ports = self.ports();
        let (inventory, policy) = (self.inventory(), self.policy());
        let observation = self.observe().await?;
        let gateway = observation
            .of_class(NodeClass::Member)
            .filter(|n| !nodes.contains(&n.id) && n.is_healthy() == Fact::Known(true))
            .filter_map(|n| observation.gateway_of(n, &inventory))
            .min_by_key(|g| (g.host.is_none(), g.node))
            .ok_or_else(|| {
                let why = "no other live member is known";
                Error::port("recommission", PortError::new(PortErrorKind::Unreachable, why))
            })?;
        let acting = self.acting(std::slice::from_ref(&gateway), no_journal()).await?;
        let deadline = policy.act_deadline;
        let done = acting.control.recommission(&gateway, nodes, deadline.unsigned_abs()).await;
        done.map_err(|e| Error::port("recommission failed", e))?;
        // The decommissioning flag spreads by gossip, so poll until it is seen as cleared.
        let until = ports.clock.now().checked_add(deadline).unwrap_or(Timestamp::MAX);
        loop {
            let after = self.observe().await?;
            let is_marked =
                |id: &&NodeId| after.nodes.get(id).is_none_or(|n| n.decommissioning != Fact::Known(false));
            let left: Vec<String> = nodes.iter().filter(is_marked).map(|id| id.0.to_string()).collect();
            let now = ports.clock.now();
            if left.is_empty() {
                return self.run_joined_hooks(nodes, &after).await;
            }
            if now >= until {
                let why = format!("still marked after recommission: {}", left.join(", "));
                return Err(Error::port("recommission", PortError::new(PortErrorKind::Deadline, why)));
            }
            ports.clock.sleep_until(now.checked_add(policy.poll).unwrap_or(until).min(until)).await;
        }
    }

    /// Runs the `joined` hook for recommissioned nodes.
    async fn run_joined_hooks(&self, nodes: &[NodeId], observation: &Observation) -> Result<(), Error> {
        let Some(hooks) =
            self.0.extras.hooks.as_ref().filter(|_| self.configured_hooks().contains(&Hook::Joined))
        else {
            return Ok(());
        };
        let inventory = self.inventory();
        let mut failed = Vec::new();
        for node in nodes.iter().filter_map(|id| observation.nodes.get(id)) {
            let owed =
                node.address.as_ref().map(|address| (address, Owed::by(observation, node.id, address)));
            let error = match owed {
                Fact::Known((address, Fact::Known(Owed::Hook(Hook::Joined)))) => {
                    let target = hook_node(node.id, address, inventory.host_at(address), &inventory);
                    hooks.run(Hook::Joined, &target).await.err().map(|error| error.chain())
                }
                Fact::Known((_, Fact::Unknown(why))) | Fact::Unknown(why) => Some(why),
                Fact::Known(_) => None,
            };
            failed.extend(error.map(|why| format!("{}: {why}", node.id)));
        }
        if failed.is_empty() {
            return Ok(());
        }
        let what = "the nodes are recommissioned, but the joined hook failed, so do its work by hand";
        Err(Error::port(what, PortError::new(PortErrorKind::CommandFailed, failed.join("; "))))
    }
}
