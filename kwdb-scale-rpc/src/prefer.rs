//! [`Prefer`]: uses the admin RPC if it is available, and commands on hosts otherwise.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kwdb_scale_core::ports::{
    BegunMark, DecommissionControl, DecommissionStatus, Gateway, Means, NodeLifecycle, PortError,
    PortErrorKind, RaftProgress, ReplicateQueue,
};
use kwdb_scale_core::topology::{Address, NodeId, RangeId};

use crate::client::AdminRpc;
use crate::stop::{RpcStop, leftover_command};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which the RPC is tested on all other nodes, unless the first one has answered.
const HEAD_START: Duration = Duration::from_secs(1);

/// Chooses between the admin RPC and `C`, another implementation of the ports, such as `kwbase` on hosts.
///
/// The RPC counts as available if a remaining node answers a read-only status request, which proves the
/// address, the certificates and their privileges. Nodes whose process is [owned](NodeLifecycle::owned) by a
/// systemd unit or a container are always stopped by `C`.
///
/// ```no_run
/// use std::sync::Arc;
///
/// use kwdb_scale_core::ports::{DecommissionControl, Gateway, NodeLifecycle, PortError};
/// use kwdb_scale_rpc::{AdminRpc, Prefer, Secure};
///
/// # async fn example<C: DecommissionControl + NodeLifecycle + 'static>(
/// #     commands: Arc<C>,
/// #     members_that_stay: &[Gateway],
/// # ) -> Result<(), PortError> {
/// let rpc = AdminRpc::builder().security(Secure::certs_dir("/etc/kaiwudb/certs", "root")).build();
/// let chosen = Prefer::new(rpc, commands).choose(members_that_stay).await;
/// println!("by {}", chosen.means);
/// // Pass `chosen.means` to `Observation::means`, and the other fields to `Ports`.
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Prefer<C> {
    rpc: Result<AdminRpc, PortError>,
    commands: Arc<C>,
    marks_on_hosts: bool,
}

/// The chosen implementations of the ports that change a cluster.
#[derive(Clone, Debug)]
pub struct Chosen {
    /// Decommissions and recommissions nodes, and counts their replicas.
    pub control: Arc<dyn DecommissionControl>,
    /// Asks servers to process ranges sooner. Only the RPC supports this.
    pub queue: Option<Arc<dyn ReplicateQueue>>,
    /// Starts and stops nodes.
    pub lifecycle: Arc<dyn NodeLifecycle>,
    /// The choice and its reason. `control` reports the same.
    pub means: Means,
}

impl<C: DecommissionControl + NodeLifecycle + 'static> Prefer<C> {
    /// Creates a choice between `rpc` and `commands`. If `rpc` is an error, the RPC counts as unavailable.
    pub fn new(rpc: Result<AdminRpc, PortError>, commands: Arc<C>) -> Self {
        Self { rpc, commands, marks_on_hosts: false }
    }

    /// Always decommissions and recommissions through `C`, for hosts on which a deployment script must do
    /// that.
    #[must_use]
    pub fn with_marks_on_hosts(mut self, yes: bool) -> Self {
        self.marks_on_hosts = yes;
        self
    }

    /// Chooses the RPC if one of the `gateways` accepts it, and the commands otherwise.
    pub async fn choose(self, gateways: &[Gateway]) -> Chosen {
        match first_accepting_gateway(&self.rpc, gateways).await {
            Ok((rpc, via)) => self.over_rpc(rpc, describe_acceptance(&via)),
            Err(e) => {
                let is_rejected = matches!(e.kind(), PortErrorKind::Authentication | PortErrorKind::Denied);
                // Record which certificate the node has rejected.
                let refused = match &self.rpc {
                    Ok(rpc) if is_rejected => rpc.client_fingerprint(),
                    _ => None,
                };

                let why = format!("the admin RPC is not available: {}", e.chain());
                Self::over_commands(self.commands, self.rpc.ok(), Means::CommandLine { why, refused })
            }
        }
    }

    /// Chooses the RPC, without a fallback. `whom` names what requires it, such as a setting.
    ///
    /// # Errors
    /// Fails if the RPC is not available.
    pub async fn demand(self, gateways: &[Gateway], whom: &str) -> Result<Chosen, PortError> {
        let (rpc, via) = first_accepting_gateway(&self.rpc, gateways).await?;
        Ok(self.over_rpc(rpc, format!("{whom}; {}", describe_acceptance(&via))))
    }

    /// Chooses the commands for the reason `why`, without contacting any node.
    pub fn by_commands(self, why: &str) -> Chosen {
        Self::over_commands(self.commands, None, Means::CommandLine { why: why.to_owned(), refused: None })
    }

    /// Returns adapters that run commands on hosts. They use `rpc` only to ask how far replicas have caught
    /// up, which no command can tell.
    fn over_commands(commands: Arc<C>, rpc: Option<AdminRpc>, means: Means) -> Chosen {
        Chosen {
            control: Arc::new(RoutedControl { rpc, commands: commands.clone(), means: means.clone() }),
            queue: None,
            lifecycle: commands,
            means,
        }
    }

    /// Returns adapters that use the admin RPC, with `self.commands` for what must run on a host, such as
    /// starting a node. `why` tells the operator why the RPC was chosen.
    fn over_rpc(self, rpc: AdminRpc, why: String) -> Chosen {
        let means = Means::AdminRpc { why, marks_on_hosts: self.marks_on_hosts };
        let control =
            RoutedControl { rpc: Some(rpc.clone()), commands: self.commands.clone(), means: means.clone() };
        Chosen {
            control: Arc::new(control),
            queue: Some(Arc::new(rpc.clone())),
            lifecycle: Arc::new(RpcStop::new(rpc, self.commands)),
            means,
        }
    }
}

fn describe_acceptance(via: &Gateway) -> String {
    format!("node {} at {} accepts it", via.node.0, via.address)
}

/// Returns the client and the first gateway that accepts the RPC. The test is a status request, which also
/// checks the certificate's privileges.
async fn first_accepting_gateway(
    rpc: &Result<AdminRpc, PortError>,
    gateways: &[Gateway],
) -> Result<(AdminRpc, Gateway), PortError> {
    let rpc = match rpc {
        Ok(rpc) => rpc.clone(),
        Err(e) => return Err(PortError::new(e.kind(), e.chain())),
    };

    let Some((first, others)) = gateways.split_first() else {
        let text = "no live remaining member is known, so there is no node to ask over the admin RPC";
        return Err(PortError::new(PortErrorKind::Unreachable, text));
    };

    let mut best_error = PortError::new(PortErrorKind::Deadline, "no member has answered");
    // Ask the first gateway alone. Ask the others only if it fails or is slow.
    let mut probes = FuturesUnordered::from_iter([probe(&rpc, first)]);
    match tokio::time::timeout(HEAD_START, probes.next()).await {
        Ok(Some(Ok(gateway))) => return Ok((rpc.clone(), gateway)),
        Ok(Some(Err(error))) => best_error = error,
        // A slow first probe stays in `probes`, and may still succeed below.
        Ok(None) | Err(_) => {}
    }

    // If all fail, prefer an error that a retry would not cure: a rejected certificate explains more than a
    // timeout.
    probes.extend(others.iter().map(|gateway| probe(&rpc, gateway)));
    while let Some(answer) = probes.next().await {
        match answer {
            Ok(gateway) => return Ok((rpc.clone(), gateway)),
            Err(error) if best_error.kind().is_transient() => best_error = error,
            Err(_) => {}
        }
    }
    Err(best_error)
}

/// Returns the gateway if it answers a request for its own status.
async fn probe(rpc: &AdminRpc, gateway: &Gateway) -> Result<Gateway, PortError> {
    rpc.status(gateway, &[gateway.node], PROBE_TIMEOUT).await?;
    Ok(gateway.clone())
}

/// Routes each decommission and status call to the chosen implementation.
#[derive(Debug)]
struct RoutedControl<C> {
    /// The client, even if it was not chosen. `None` if it is forbidden or lacks credentials.
    rpc: Option<AdminRpc>,
    commands: Arc<C>,
    means: Means,
}

impl<C: DecommissionControl> RoutedControl<C> {
    fn chosen_rpc(&self) -> Option<&AdminRpc> {
        match self.means {
            Means::AdminRpc { .. } => self.rpc.as_ref(),
            _ => None,
        }
    }

    /// Returns the implementation that sets and clears the decommissioning flag.
    fn control_for_marks(&self) -> &dyn DecommissionControl {
        match self.chosen_rpc() {
            Some(rpc) if !self.means.marks_on_hosts() => rpc,
            _ => self.commands.as_ref(),
        }
    }
}

#[async_trait]
impl<C: DecommissionControl + 'static> DecommissionControl for RoutedControl<C> {
    fn means(&self) -> Option<Means> {
        Some(self.means.clone())
    }

    async fn mark(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        self.control_for_marks().mark(via, nodes, deadline).await
    }

    /// Marks gone nodes. Uses the RPC if it was chosen, even where live nodes are marked by a script on their
    /// hosts, because the machine of a gone node can run no script.
    async fn mark_gone(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        match self.chosen_rpc() {
            Some(rpc) => rpc.mark_gone(via, nodes, deadline).await,
            None => self.commands.mark_gone(via, nodes, deadline).await,
        }
    }

    async fn recommission(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        self.control_for_marks().recommission(via, nodes, deadline).await
    }

    /// Asks through the admin RPC if that was chosen, and otherwise through commands on a host.
    async fn status(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Option<Vec<DecommissionStatus>>, PortError> {
        match self.chosen_rpc() {
            Some(rpc) => rpc.status(via, nodes, deadline).await,
            None => self.commands.status(via, nodes, deadline).await,
        }
    }

    /// Uses the RPC client whenever there is one, even after a fallback to commands. Commands would answer
    /// `None`, which means "not supported", and so would hide an outage of the RPC.
    async fn raft_progress(
        &self,
        node: &Address,
        ranges: &[RangeId],
        deadline: Duration,
    ) -> Result<Option<Vec<RaftProgress>>, PortError> {
        match &self.rpc {
            Some(rpc) => rpc.raft_progress(node, ranges, deadline).await,
            None => self.commands.raft_progress(node, ranges, deadline).await,
        }
    }

    /// Describes a command of an earlier run that still changes the decommissioning flag, if there is one.
    /// Only hosts are searched, because an RPC call ends with its connection.
    async fn mark_under_way(&self, begun: &BegunMark) -> Result<Option<String>, PortError> {
        let found = self.commands.mark_under_way(begun).await;
        let no_host_known = begun.hosts.is_empty() && begun.via.iter().all(|via| via.host.is_none());
        leftover_command(found, self.chosen_rpc().is_some() && no_host_known)
    }
}
