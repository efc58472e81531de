//! Tests whether the joining hosts and the members can connect to each other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;

use super::awaited::Awaited;
use crate::assess::resolve;
use crate::fact::Fact;
use crate::observation::{HostMap, Node, Observation, Reach, Service};
use crate::ports::{HostFacts, NodeLifecycle};
use crate::request::{InventoryHost, Request};
use crate::topology::release::Feature;
use crate::topology::{Address, HostName, NodeClass};

const DEADLINE: Duration = Duration::from_secs(3);

/// Tests all connections concurrently: from each joining host to each member's addresses, and from each
/// member's host that the inventory lists to each joining host's addresses.
pub(super) async fn test_connections(
    lifecycle: &dyn NodeLifecycle,
    observation: &Observation,
    request: &Request,
    joining: &BTreeSet<HostName>,
    awaited: &Awaited,
) -> Vec<Reach> {
    // Before V3.0.0 nodes have no brpc address.
    let has_brpc = observation.capabilities().has(Feature::BrpcAddr);
    let inventory = &request.inventory;

    // A node that has just died counts as a member until its liveness expires. New nodes need not reach one
    // that is being removed as dead.
    let gone = if request.operation.is_repair() {
        let (change, _) = resolve(observation, request);
        change.remove
    } else {
        Vec::new()
    };
    let members: Vec<&Node> =
        observation.of_class(NodeClass::Member).filter(|node| !gone.contains(&node.id)).collect();

    let map = HostMap::new(observation, inventory);
    let to_members: Vec<(Service, Address)> =
        members.iter().flat_map(|node| member_addresses(node, &map, has_brpc)).collect();
    let to_joining: Vec<(Service, Address)> = joining
        .iter()
        .filter_map(|host| inventory.hosts.get(host))
        .flat_map(|entry| configured_addresses(entry, has_brpc))
        .collect();

    let hosts: BTreeSet<&HostName> = members.iter().filter_map(|n| map.host_of(n)).collect();
    let outbound = joining.iter().map(|host| (host, &to_members));
    let inbound = hosts.into_iter().map(|host| (host, &to_joining));
    let attempts = outbound
        .chain(inbound)
        .filter(|(_, to)| !to.is_empty())
        .map(|(host, to)| awaited.track(host, connect_from(lifecycle, host, to)));
    join_all(attempts).await.into_iter().flatten().collect()
}

/// Looks up on each host the names that its node connects to and listens at, and adds the results to its
/// facts.
pub(super) async fn resolve_names(
    lifecycle: &dyn NodeLifecycle,
    hosts: &mut BTreeMap<HostName, Fact<HostFacts>>,
    connections: &[Reach],
    awaited: &Awaited,
) {
    let lookups = hosts.iter_mut().map(|(host, facts)| async move {
        let Fact::Known(facts) = facts else { return };
        let names = names_to_resolve(facts, connections);
        if !names.is_empty() {
            facts.setup.resolved =
                awaited.track(host, lifecycle.resolve(host, &names)).await.unwrap_or_default();
        }
    });
    join_all(lookups).await;
}

fn names_to_resolve(facts: &HostFacts, connections: &[Reach]) -> BTreeSet<String> {
    let outgoing = connections.iter().filter(|connection| connection.from == facts.host);
    let peers: Vec<&Address> = outgoing.map(|connection| &connection.to).collect();
    if peers.is_empty() {
        return BTreeSet::new();
    }
    peers.into_iter().chain(facts.peer_listeners()).filter_map(Address::dns_name).collect()
}

pub(crate) async fn connect_from(
    lifecycle: &dyn NodeLifecycle,
    host: &HostName,
    to: &[(Service, Address)],
) -> Vec<Reach> {
    let addresses: Vec<Address> = to.iter().map(|(_, address)| address.clone()).collect();
    let states = match lifecycle.reach(host, &addresses, DEADLINE).await {
        Ok(states) => states,
        Err(e) => vec![Fact::Unknown(e.chain()); to.len()],
    };

    let mut states = states.into_iter();
    to.iter()
        .map(|(service, address)| Reach {
            from: host.clone(),
            to: address.clone(),
            service: *service,
            state: states.next().unwrap_or_else(|| Fact::unknown("it was not told")),
        })
        .collect()
}

/// Returns a member's RPC and SQL addresses as the cluster reports them, and its brpc address from the
/// inventory.
fn member_addresses(node: &Node, map: &HostMap<'_>, has_brpc: bool) -> Vec<(Service, Address)> {
    let Some(address) = node.address.known() else { return Vec::new() };
    let sql = node.sql_address.known().filter(|sql| *sql != address);
    let entry = map.host_of(node).and_then(|host| map.inventory.hosts.get(host));
    let brpc = if has_brpc { entry.and_then(|entry| entry.brpc_address.as_ref()) } else { None };
    by_service(address, sql, brpc)
}

fn configured_addresses(entry: &InventoryHost, has_brpc: bool) -> Vec<(Service, Address)> {
    let sql = entry.sql_address.as_ref().filter(|sql| **sql != entry.address);
    let brpc = if has_brpc { entry.brpc_address.as_ref() } else { None };
    by_service(&entry.address, sql, brpc)
}

fn by_service(rpc: &Address, sql: Option<&Address>, brpc: Option<&Address>) -> Vec<(Service, Address)> {
    let all = [(Service::Rpc, Some(rpc)), (Service::Sql, sql), (Service::Brpc, brpc)];
    all.into_iter().filter_map(|(service, address)| Some((service, address?.clone()))).collect()
}
