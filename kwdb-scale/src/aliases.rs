//! Finds hosts whose described address is another name of a node's. Such a host matches no node, so its description would be ignored.
//!
//! Names are looked up here only to warn and to refuse. They never choose what is stopped or wiped.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::request::Inventory;
use kwdb_scale_core::topology::{Address, HostName, NodeClass, NodeId};

/// The deadline for the look-up of one name.
const LOOK_UP: Duration = Duration::from_secs(2);
const SEVERAL: &str = "a name has several addresses";
const LOOPBACK: &str = "a loopback address says nothing of another machine";

/// A host that matches no node by its address, although a node is or may be there.
pub(crate) struct Alias<'a> {
    host: &'a HostName,
    written: &'a Address,
    /// The node that has an IP address in common with the host, and the address that it advertises.
    node: Option<(NodeId, &'a Address)>,
    /// Why it is unknown whether a node is there.
    doubt: Option<&'static str>,
    /// The nodes without a host that may be there, where a loopback address hides which.
    hidden: Vec<NodeId>,
}

impl Alias<'_> {
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.node.map(|(id, _)| id)
    }

    /// Refuses if a node that may be there leaves, or if the request names a host that shares an address with a node. Warns otherwise.
    pub(crate) fn finding(
        &self,
        inventory: &Inventory,
        is_named: impl Fn(&HostName) -> bool,
        leaving: &[NodeId],
    ) -> Finding {
        let Self { host, written, .. } = self;
        let finding = |refuses: bool, what: String, cure: String| {
            let severity = if refuses { Severity::Refuse } else { Severity::Warn };
            let message = format!("host {host} is described at {written}, and {what}");
            let finding = Finding::new("host-alias", severity, message).cure(cure);
            if refuses { finding.retry(Retry::NeedsPerson) } else { finding }
        };
        let Some((node, advertised)) = self.node else {
            return finding(
                self.hidden.iter().any(|node| leaving.contains(node)),
                format!("whether a member is there is unknown: {LOOPBACK}"),
                "describe each member's host by the address that its node advertises".to_owned(),
            );
        };
        let cure = match inventory.host_at(advertised) {
            Some(same) => {
                format!("take host {host} out of the description: host {same} is the same machine's")
            }
            None => format!("write advertise_addr = \"{advertised}\" for host {host} in the description"),
        };
        let member = format!("{node} of this cluster, which advertises {advertised}");
        let (what, cure) = match self.doubt {
            None => (format!("that is {member}"), cure),
            Some(why) => (
                format!("whether that is {member}, is unknown: {why}"),
                format!("if it is, {cure}; if not, describe the host by an address of its own"),
            ),
        };
        finding(is_named(host) || leaving.contains(&node), what, cure)
    }
}

/// Compares the hosts that match no node with the nodes of the same port. `is_here` is `true` for hosts on this machine.
pub(crate) async fn find<'a, Numbers: Future<Output = BTreeSet<IpAddr>>>(
    observation: &'a Observation,
    inventory: &'a Inventory,
    is_here: impl Fn(&HostName) -> bool,
    look_up: impl Fn(&'a Address) -> Numbers,
) -> Vec<Alias<'a>> {
    let nodes = observation.nodes.values().filter(|node| node.class != NodeClass::Removed);
    let nodes: Vec<(NodeId, &Address)> =
        nodes.filter_map(|node| Some((node.id, node.address.known()?))).collect();
    // Two IP addresses were compared already.
    let may_match = |a: &Address, b: &Address| a.port() == b.port() && (ip(a).is_none() || ip(b).is_none());
    let hosts: Vec<(&HostName, &Address)> = inventory
        .hosts
        .iter()
        .map(|(name, host)| (name, &host.address))
        .filter(|(_, written)| observation.at_address(written).is_empty())
        .filter(|(_, written)| nodes.iter().any(|(_, advertised)| may_match(written, advertised)))
        .collect();
    if hosts.is_empty() {
        return Vec::new();
    }
    let addresses = hosts.iter().map(|(_, at)| *at).chain(nodes.iter().map(|(_, at)| *at));
    let mut of_hosts = join_all(addresses.map(look_up)).await;
    let of_nodes = of_hosts.split_off(hosts.len());
    let mut found = Vec::new();
    for ((host, written), own) in hosts.into_iter().zip(of_hosts) {
        let candidates = || nodes.iter().zip(&of_nodes).filter(|((_, at), _)| may_match(written, at));
        let before = found.len();
        for (node, theirs) in candidates().filter(|(_, theirs)| !own.is_disjoint(theirs)) {
            let doubt = doubt(&(&own | theirs), is_here(host));
            found.push(Alias { host, written, node: Some(*node), doubt, hidden: Vec::new() });
        }
        let hidden = candidates().filter(|((_, at), theirs)| {
            inventory.host_at(at).is_none() && (is_hidden(written, &own) || is_hidden(at, theirs))
        });
        let hidden: Vec<NodeId> = hidden.map(|((id, _), _)| *id).collect();
        if found.len() == before && !hidden.is_empty() {
            found.push(Alias { host, written, node: None, doubt: None, hidden });
        }
    }
    found
}

/// Returns why a host and a node that share an IP address may still be two machines. `all` are the IP addresses of both.
fn doubt(all: &BTreeSet<IpAddr>, is_here: bool) -> Option<&'static str> {
    if all.iter().any(IpAddr::is_loopback) && !is_here {
        return Some(LOOPBACK);
    }
    // All loopback addresses are one machine's, such as the two of `localhost`.
    (all.len() > 1 && !all.iter().all(IpAddr::is_loopback)).then_some(SEVERAL)
}

/// `true` for a name that has a loopback address here. Debian gives a machine's own name 127.0.1.1, which hides the address by which
/// other machines know it.
fn is_hidden(address: &Address, numbers: &BTreeSet<IpAddr>) -> bool {
    ip(address).is_none() && numbers.iter().any(IpAddr::is_loopback)
}

fn ip(address: &Address) -> Option<IpAddr> {
    address.host().parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
}

/// Returns the IP addresses that an address stands for: none if its name cannot be looked up.
pub(crate) async fn numbers(address: &Address) -> BTreeSet<IpAddr> {
    if let Some(ip) = ip(address) {
        return [ip].into();
    }
    let name = (address.host().to_owned(), 0);
    match tokio::time::timeout(LOOK_UP, tokio::net::lookup_host(name)).await {
        Ok(Ok(found)) => found.map(|at| at.ip().to_canonical()).collect(),
        _ => BTreeSet::new(),
    }
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::request::InventoryHost;

    use super::*;
    use crate::draft::tests::observed;

    async fn look_up(address: &Address) -> BTreeSet<IpAddr> {
        let numbers = match address.host() {
            "localhost" => "127.0.0.1 ::1",
            "db1" => "10.0.0.1",
            "pool" => "10.0.0.1 10.0.0.2",
            "bastion" => "127.0.1.1",
            "nameless" => "",
            number => number,
        };
        numbers.split_whitespace().map(|ip| ip.parse().unwrap()).collect()
    }

    /// The findings on host h, for a change that names it and removes node 1. The other hosts have the addresses of `described`.
    async fn told(written: &str, is_here: bool, nodes: &[(u32, &str)], described: &[&str]) -> Vec<String> {
        let host =
            |at: &str| InventoryHost { address: Address::new(at), sql_address: None, brpc_address: None };
        let others = described.iter().map(|at| (HostName::new(*at), host(at)));
        let hosts = others.chain([("h".into(), host(written))]).collect();
        let (observation, inventory) = (observed(nodes), Inventory { hosts, ..Inventory::default() });
        let found = find(&observation, &inventory, |_| is_here, look_up).await;
        let findings = found.iter().map(|alias| alias.finding(&inventory, |_| true, &[NodeId(1)]));
        findings.map(|finding| format!("{}: {}", finding.severity, finding.message)).collect()
    }

    const TWO: [(u32, &str); 2] = [(1, "10.0.0.1:1"), (2, "10.0.0.2:1")];

    #[tokio::test]
    async fn a_name_with_one_address_is_that_node() {
        assert_eq!(
            told("db1:1", false, &TWO, &[]).await,
            [
                "refused: host h is described at db1:1, and that is node 1 of this cluster, which advertises 10.0.0.1:1"
            ]
        );
        let [reverse] = &told("10.0.0.1:1", false, &[(1, "db1:1")], &[]).await[..] else { panic!() };
        assert!(reverse.ends_with("that is node 1 of this cluster, which advertises db1:1"), "{reverse}");
        for other in ["db1:2", "10.0.0.3:1", "nameless:1"] {
            assert_eq!(told(other, false, &TWO, &[]).await, [""; 0], "{other}");
        }
    }

    #[tokio::test]
    async fn a_name_with_several_addresses_is_unknown() {
        let expected = TWO.map(|(node, at)| {
            format!(
                "refused: host h is described at pool:1, and whether that is node {node} of this cluster, which advertises {at}, is unknown: \
                 {SEVERAL}"
            )
        });
        assert_eq!(told("pool:1", false, &TWO, &[]).await, expected);
    }

    #[tokio::test]
    async fn a_loopback_address_tells_only_of_this_machine() {
        let local = [(1, "127.0.0.1:1")];
        let here = told("localhost:1", true, &local, &[]).await.concat();
        assert!(here.contains("and that is node 1"), "{here}");
        let elsewhere = told("localhost:1", false, &local, &[]).await.concat();
        assert!(elsewhere.contains("whether that is node 1") && elsewhere.ends_with(LOOPBACK), "{elsewhere}");
        let leaves = told("bastion:1", false, &TWO, &["10.0.0.2:1"]).await.concat();
        assert!(leaves.starts_with("refused: "), "the host of node 1 may have an owner: {leaves}");
        assert_eq!(
            told("bastion:1", false, &TWO, &["10.0.0.1:1"]).await,
            [format!(
                "warning: host h is described at bastion:1, and whether a member is there is unknown: {LOOPBACK}"
            )]
        );
        assert_eq!(
            told("bastion:1", false, &TWO, &["10.0.0.1:1", "10.0.0.2:1"]).await,
            [""; 0],
            "each has its host"
        );
    }
}
