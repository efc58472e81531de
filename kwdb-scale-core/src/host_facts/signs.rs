//! The signs by which a machine shows whose it is: its stores, its nodes and its own addresses.

use std::net::IpAddr;

use super::{HostFacts, LocalNetwork, StoreContent, StoreFacts};
use crate::fact::Fact;
use crate::topology::{Address, is_wildcard_host, with_port};

#[derive(Debug)]
pub(crate) struct Signs {
    /// The addresses that its stores and its running nodes advertise.
    pub(crate) advertised: Vec<Address>,
    /// A store has files, or may have, and does not say whose they are.
    pub(crate) has_unknown_store: bool,
    pub(crate) networks: Fact<Vec<LocalNetwork>>,
    /// The IP addresses of the host's DNS name, as the machine resolves it.
    pub(crate) resolved: Vec<IpAddr>,
    /// The addresses at which the host is configured to listen.
    pub(crate) binds: Vec<Address>,
}

impl Signs {
    /// Returns `true` if the inspected machine may be the host that is configured with `address`. `false`
    /// means that the commands for that host reach another machine. If facts are missing, the answer is
    /// `true`.
    pub(crate) fn allow(&self, address: &Address) -> bool {
        let (name, _) = with_port(address);
        let ips = address.ip().map_or_else(|| self.resolved.clone(), |ip| vec![ip]);
        let lacks_facts = self.has_unknown_store || self.networks.known().is_none() || ips.is_empty();
        if lacks_facts || is_wildcard_host(&name) {
            return true;
        }

        // A loopback address counts, because a machine may resolve its own name to one.
        let has_host_ip = ips.iter().any(|ip| ip.is_loopback() || self.has_ip(*ip));
        let has_listening_ip = self.binds.iter().filter_map(Address::ip).any(|ip| self.has_ip(ip));
        // Ports are ignored, because several nodes can share a machine.
        let advertises_name = self.advertised.iter().any(|advertised| {
            let (advertised_name, _port) = with_port(advertised);
            advertised_name == name
        });
        has_host_ip || has_listening_ip || advertises_name
    }

    /// Returns `true` if the machine has the store, the process or the IP address of the node at `address`.
    pub(crate) fn show(&self, address: &Address) -> bool {
        self.advertised.contains(address) || address.ip().is_some_and(|ip| self.has_ip(ip))
    }

    /// Returns `true` if `ip` is known to be this machine's. Loopback addresses do not count: every machine
    /// has them.
    pub(crate) fn has_ip(&self, ip: IpAddr) -> bool {
        // With `ip_nonlocal_bind`, a machine lists the network of all addresses.
        let mut own = self.networks.known().into_iter().flatten().filter(|network| network.prefix > 0);
        !ip.is_loopback() && own.any(|network| network.holds(ip))
    }
}

impl HostFacts {
    /// Collects the addresses that show which host this machine is: those of its stores, its running nodes
    /// and its network interfaces.
    pub(crate) fn signs(&self) -> Signs {
        let of_stores = self.stores.iter().filter_map(|store| store.advertised.known()?.clone());
        let mut advertised = Vec::from_iter(of_stores);

        // Only some of a node's directories record its address. So files count as those of an unknown node
        // only if no directory records one.
        let has_unknown_store = advertised.is_empty() && !self.stores.iter().all(is_empty);
        advertised.extend(self.setup.processes.values().filter_map(|process| process.advertised.clone()));

        let machine = self.machine.as_deref();
        Signs {
            advertised,
            has_unknown_store,
            networks: machine.map_or_else(super::not_looked_at, |machine| machine.addresses.clone()),
            resolved: self.setup.own_ips.clone(),
            binds: machine.map(|machine| machine.binds.clone()).unwrap_or_default(),
        }
    }
}

fn is_empty(store: &StoreFacts) -> bool {
    matches!(store.content, Fact::Known(StoreContent::Absent | StoreContent::Empty))
}
