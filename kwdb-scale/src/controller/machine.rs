//! Finds out what else runs on the machine of a lost node.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kwdb_scale_core::observation::{HostMap, Node, Observation};
use kwdb_scale_core::topology::{NodeClass, NodeId};

use super::Objection;
use crate::access::network::{is_own_address, resolve};
use crate::cluster::Cluster;

/// The worth of a host's `transport` and `ssh` as signs of its machine.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Route {
    Trusted,
    /// They are known to lead to another machine.
    Wrong,
}

/// Returns a reason not to fence the `lost` node's machine: it also runs another node, or this controller.
pub(super) async fn find_other_user(
    cluster: &Cluster,
    observation: &Observation,
    lost: NodeId,
    route: Route,
) -> Option<Objection> {
    let inventory = cluster.inventory();
    let hosts = HostMap::new(observation, &inventory);
    let mut machine = MachineSigns::of(cluster, &hosts, observation.nodes.get(&lost)?).await;
    // If the host's `transport` and `ssh` keys lead to another machine, compare only names and addresses.
    if route == Route::Wrong {
        machine = MachineSigns { login: None, is_local: false, ..machine };
    }

    // Nodes with loopback addresses belong to a lab or a simulation, where each host stands for a machine of
    // its own.
    if machine.is_of_a_lab() {
        return None;
    }

    for node in observation.nodes.values().filter(|node| node.id != lost && node.class != NodeClass::Removed)
    {
        let its_machine = MachineSigns::of(cluster, &hosts, node).await;
        if machine.is_same(&its_machine) {
            return Some(Objection::LiveNode(node.id));
        }
    }
    machine.is_ours().then_some(Objection::OwnMachine)
}

/// The signs by which two nodes are found to share a machine. A lost machine cannot be asked.
struct MachineSigns {
    /// The name or IP address that the node advertises.
    name: Option<String>,
    addresses: BTreeSet<IpAddr>,
    /// The way in which the configuration reaches its host.
    login: Option<String>,
    /// The commands for its host run without SSH.
    is_local: bool,
}

impl MachineSigns {
    async fn of(cluster: &Cluster, hosts: &HostMap<'_>, node: &Node) -> Self {
        let name = node.address.known().map(|address| address.host().trim_matches(['[', ']']).to_owned());
        let addresses = match &name {
            Some(name) => resolve(name).await,
            None => BTreeSet::new(),
        };

        let configured = cluster.0.access.real().zip(hosts.host_of(node));
        Self {
            name,
            addresses,
            login: configured.map(|(real, host)| real.resolved.machine_of(host)),
            is_local: configured.is_some_and(|(real, host)| real.resolved.is_local(host)),
        }
    }

    /// Returns `true` if the node advertises a loopback address. A name that only resolves to one does not
    /// count, because Debian resolves a machine's own name to 127.0.1.1.
    fn is_of_a_lab(&self) -> bool {
        let Some(name) = &self.name else { return false };
        name == "localhost" || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    fn is_same(&self, other: &Self) -> bool {
        (self.name.is_some() && self.name == other.name)
            || (self.login.is_some() && self.login == other.login)
            || !self.addresses.is_disjoint(&other.addresses)
    }

    fn is_ours(&self) -> bool {
        self.is_local || self.addresses.iter().copied().any(is_own_address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(name: &str, address: [u8; 4]) -> MachineSigns {
        MachineSigns {
            name: Some(name.to_owned()),
            addresses: [address.into()].into(),
            login: None,
            is_local: false,
        }
    }

    /// A name that only resolves to a loopback address is no sign of a lab, because Debian resolves the name
    /// of a real machine to 127.0.1.1.
    #[test]
    fn machine_belongs_to_a_lab_only_if_it_advertises_a_loopback_address() {
        let resolved_address = [127, 0, 1, 1];
        let advertising = |name| machine(name, resolved_address);

        assert!(advertising("127.0.1.1").is_of_a_lab());
        assert!(!advertising("db1").is_of_a_lab());
    }

    /// "Ours" is the machine that runs this process. It has 127.0.0.1, but not 203.0.113.9, which is reserved
    /// for documentation.
    #[test]
    fn machine_is_ours_by_its_address_or_its_transport() {
        let foreign = machine("db2", [203, 0, 113, 9]);
        assert!(!foreign.is_ours());
        assert!(MachineSigns { is_local: true, ..foreign }.is_ours());
        assert!(machine("db1", [127, 0, 0, 1]).is_ours());
    }
}
