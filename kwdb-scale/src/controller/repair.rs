//! Plans the repair of a lost node, fences its machine under the lock, and starts the plan.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kwdb_scale_core::observation::{HostMap, Node, Observation};
use kwdb_scale_core::ports::{LockGuard, PortError, PortErrorKind};
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId};

use super::memory::{Death, only_death};
use super::service::{self, FENCE_DEADLINE};
use super::{Desired, Fence};
use crate::change::Change;
use crate::cluster::Cluster;
use crate::error::{Error, ErrorReason};
use crate::plan::Plan;
use crate::review::resolve;

/// Returns the plan with the first spare that passes the checks, or else the refusal for the first spare.
pub(super) async fn plan(
    cluster: &Cluster,
    desired: &Desired,
    node: NodeId,
    spares: &[HostName],
) -> Result<Plan, Error> {
    let Some((first, others)) = spares.split_first() else {
        return cluster.plan(desired.with_options(Change::remove([node]).gone())).await;
    };
    let replacement =
        |spare: &HostName| desired.with_options(Change::replace([node], [spare.clone()]).gone());

    let result = cluster.plan(replacement(first)).await;
    if matches!(result, Err(Error::Refused(_) | Error::Spec(_))) {
        for spare in others {
            if let Ok(plan) = cluster.plan(replacement(spare)).await {
                return Ok(plan);
            }
        }
    }
    result
}

/// Reads the cluster again, and switches the machine off. The caller holds `lock`.
pub(super) async fn fence(
    cluster: &Cluster,
    fence: &dyn Fence,
    lock: &dyn LockGuard,
    death: Death,
    host: &HostName,
) -> Result<(), Error> {
    let what = format!("{host} is not fenced");

    // No other operation may begin while a fence of this process can still arrive.
    match lock.extend(FENCE_DEADLINE).await {
        Err(error) if error.kind() != PortErrorKind::Unsupported => return Err(Error::port(what, error)),
        _ => {}
    }

    let observation = cluster.observe().await?;
    if only_death(&observation) != Some(death) || is_disputed(&observation, death) {
        let why = format!("the members no longer agree that {} alone is down", death.node);
        let error = PortError::new(PortErrorKind::Unreachable, why).with_tag(ErrorReason::Outdated);
        return Err(Error::port(what, error));
    }
    if let Some(neighbour) = live_node_on_same_machine(cluster, &observation, death.node).await {
        let why = format!("the live {neighbour} runs on the same machine; replace {} by hand", death.node);
        return Err(Error::port(what, PortError::new(PortErrorKind::Denied, why)));
    }

    lock.lapses().map_err(|error| Error::port(what, error))?;
    service::switch_off(fence, host).await?;
    lock.shorten();
    Ok(())
}

/// Returns `true` if another gateway sees the node live, or sees a member down.
fn is_disputed(observation: &Observation, death: Death) -> bool {
    let members = observation.members();
    for view in &observation.other_views {
        let Some((rows, now)) = view.liveness.known().zip(view.server_time.known()) else { continue };

        for row in rows {
            let is_live = row.expiration.is_some_and(|end| end > *now);
            if (row.node_id == death.node && is_live) || (members.contains(&row.node_id) && !is_live) {
                return true;
            }
        }
    }
    false
}

async fn live_node_on_same_machine(
    cluster: &Cluster,
    observation: &Observation,
    lost: NodeId,
) -> Option<NodeId> {
    let inventory = cluster.inventory();
    let hosts = HostMap::new(observation, &inventory);
    let machine = Machine::of(cluster, &hosts, observation.nodes.get(&lost)?).await;

    // In a lab or a simulation, each host stands for a machine.
    if machine.is_of_a_lab() {
        return None;
    }

    for node in observation.nodes.values().filter(|node| node.id != lost && node.class != NodeClass::Removed)
    {
        if machine.is_same(&Machine::of(cluster, &hosts, node).await) {
            return Some(node.id);
        }
    }
    None
}

/// The signs by which two nodes are found to share a machine. A lost machine cannot be asked.
struct Machine {
    /// The name or IP address that the node advertises.
    name: Option<String>,
    addresses: BTreeSet<IpAddr>,
    /// The way in which the configuration reaches its host.
    login: Option<String>,
}

impl Machine {
    async fn of(cluster: &Cluster, hosts: &HostMap<'_>, node: &Node) -> Self {
        let name = node.address.known().map(|address| address.host().trim_matches(['[', ']']).to_owned());
        let addresses = match &name {
            Some(name) => resolve(name).await,
            None => BTreeSet::new(),
        };

        let configured = cluster.0.access.real().zip(hosts.host_of(node));
        Self { name, addresses, login: configured.map(|(real, host)| real.resolved.machine_of(host)) }
    }

    /// Returns `true` if the node advertises a loopback address. A name that only resolves to one does not count, because
    /// Debian resolves a machine's own name to 127.0.1.1.
    fn is_of_a_lab(&self) -> bool {
        let Some(name) = &self.name else { return false };
        name == "localhost" || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    fn is_same(&self, other: &Self) -> bool {
        (self.name.is_some() && self.name == other.name)
            || (self.login.is_some() && self.login == other.login)
            || !self.addresses.is_disjoint(&other.addresses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_that_resolves_to_loopback_is_a_real_machine() {
        let machine = |name: &str| Machine {
            name: Some(name.to_owned()),
            addresses: BTreeSet::from([IpAddr::from([127, 0, 1, 1])]),
            login: None,
        };

        assert!(machine("127.0.1.1").is_of_a_lab());
        assert!(!machine("db1").is_of_a_lab());
    }
}
