//! Checks for configured addresses that no node advertises, but that may be another name for a node's
//! address.
//!
//! Resolved DNS names are used only to warn and to refuse. They never decide which node is stopped or wiped.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::Problem;
use crate::assess::Context;
use crate::details::{Configuration, ConfiguredHost};
use crate::observation::Node;
use crate::request::InventoryHost;
use crate::topology::{Address, HostName, NodeClass};

const SEVERAL: &str = "a name has several IP addresses";
const LOOPBACK: &str = "a loopback address does not identify another machine";

/// A host whose address no node advertises, although a node runs there or may do so.
pub(super) enum Alias<'a> {
    /// The host shares an IP address with this node. `doubt` is a reason why they may still be different
    /// machines.
    Of { node: &'a Node, advertised: &'a Address, doubt: Option<&'static str> },
    /// A name resolves to a loopback address, so it is unknown which of these nodes runs on the host, if any.
    Hidden(Vec<&'a Node>),
}

fn ip(address: &Address) -> Option<IpAddr> {
    address.host().parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
}

/// Returns the IP addresses of an address. Empty if its name was not resolved.
fn resolved(config: &Configuration, address: &Address) -> BTreeSet<IpAddr> {
    ip(address)
        .map_or_else(|| config.resolved.get(address.host()).cloned().unwrap_or_default(), |ip| [ip].into())
}

fn present<'a>(cx: &Context<'a>) -> impl Iterator<Item = &'a Node> {
    cx.obs.nodes.values().filter(|node| node.class != NodeClass::Removed)
}

/// Finds aliases by comparing each host that has no node with the nodes that use the same port.
pub(super) fn aliases<'a>(cx: &Context<'a>) -> Vec<(&'a HostName, &'a Address, Alias<'a>)> {
    let Some(config) = cx.configuration() else { return Vec::new() };
    // Debian resolves a machine's own name to 127.0.1.1, which hides the address by which other machines know it.
    let is_hidden = |at: &Address| ip(at).is_none() && resolved(config, at).iter().any(IpAddr::is_loopback);
    let mut found = Vec::new();
    for host in cx.hosts.free_hosts() {
        let Some(InventoryHost { address, .. }) = cx.request.inventory.hosts.get(host) else { continue };
        let is_local = config.hosts.get(host).is_some_and(|host| host.is_local);
        // If both are IP addresses, `HostMap` has already compared them.
        let may_match =
            |at: &Address| at.port() == address.port() && (ip(at).is_none() || ip(address).is_none());
        let candidates =
            || present(cx).filter_map(|n| Some((n, n.address.known().filter(|at| may_match(at))?)));
        let own = resolved(config, address);
        let before = found.len();
        for (node, advertised) in candidates() {
            let theirs = resolved(config, advertised);
            if !own.is_disjoint(&theirs) {
                found.push((
                    host,
                    address,
                    Alias::Of { node, advertised, doubt: doubt(&(&own | &theirs), is_local) },
                ));
            }
        }
        let hidden = candidates()
            .filter(|(n, at)| cx.hosts.host_of(n).is_none() && (is_hidden(address) || is_hidden(at)));
        let hidden: Vec<&Node> = hidden.map(|(node, _)| node).collect();
        if found.len() == before && !hidden.is_empty() {
            found.push((host, address, Alias::Hidden(hidden)));
        }
    }
    found
}

/// Returns a reason why a host and a node that share an IP address may still be different machines. `all`
/// contains the IP addresses of both.
fn doubt(all: &BTreeSet<IpAddr>, is_local: bool) -> Option<&'static str> {
    if all.iter().any(IpAddr::is_loopback) && !is_local {
        return Some(LOOPBACK);
    }
    // Several loopback addresses, such as the IPv4 and IPv6 addresses of `localhost`, still mean one machine.
    (all.len() > 1 && !all.iter().all(IpAddr::is_loopback)).then_some(SEVERAL)
}

/// Reports hosts that may be an alias of a node. Refuses if that node leaves, or if the request names a host
/// that shares an IP address with a node. Warns otherwise.
pub(super) fn alias(cx: &Context<'_>) -> Vec<Problem> {
    let leaves = |node: &Node| cx.change.remove.contains(&node.id);
    let problem = |(host, address, alias): (&HostName, &Address, Alias<'_>)| {
        let is_named =
            cx.change.add.contains(host) || cx.request.operation.leaving().contains(&host.clone().into());
        let (refuses, what, cure) = match alias {
            Alias::Hidden(nodes) => (
                nodes.into_iter().any(leaves),
                format!("which may be that of a member: {LOOPBACK}"),
                "configure each member's host with the address that its node advertises".to_owned(),
            ),
            Alias::Of { node, advertised, doubt } => {
                let cure = match cx.hosts.host_of(node) {
                    Some(same) => {
                        format!("remove host {host} from the configuration: host {same} is the same machine")
                    }
                    None => format!("set advertise_addr = \"{advertised}\" for host {host}"),
                };
                let member = format!("another name of {} ({advertised})", node.id);
                let (what, cure) = match doubt {
                    None => (format!("which is {member}"), cure),
                    Some(why) => (
                        format!("which may be {member}: {why}"),
                        format!("if it is, {cure}; if not, give the host an address of its own"),
                    ),
                };
                (is_named || leaves(node), what, cure)
            }
        };
        let message = format!("host {host} has the address {address}, {what}");
        Problem::new(message).cure(cure).warn_if(!refuses)
    };
    aliases(cx).into_iter().map(problem).collect()
}

/// Finds seeds that are not a member's address or cannot be resolved. A DNS name may belong to a load
/// balancer, so it is reported as stale only if it resolves to a former member or to a configured host.
pub(super) fn seeds(cx: &Context<'_>) -> Vec<Problem> {
    let Some(config) = cx.configuration() else { return Vec::new() };
    if cx.obs.membership.known().is_none() || present(cx).any(|node| node.sql_address.known().is_none()) {
        return Vec::new();
    }
    let leads_to = |seed: &Address, at: &Address| {
        seed == at || seed.port() == at.port() && !resolved(config, seed).is_disjoint(&resolved(config, at))
    };
    let is_member = |seed: &Address| {
        // A node's listen address may differ from its advertised address.
        let listens = |(name, host): (&HostName, &ConfiguredHost)| {
            host.sql_listen_address.as_ref() == Some(seed) && !cx.hosts.nodes_on(name).is_empty()
        };
        let advertises = |n: &Node| {
            n.address.known() == Some(seed) || n.sql_address.known().is_some_and(|at| leads_to(seed, at))
        };
        cx.obs.gateway == *seed || present(cx).any(advertises) || config.hosts.iter().any(listens)
    };
    let (mut stale, mut unresolved) = (Vec::new(), Vec::new());
    for seed in config.seeds.iter().filter(|seed| !is_member(seed)) {
        let mut hosts = cx.request.inventory.hosts.iter();
        let mut former = cx.obs.of_class(NodeClass::Removed).filter_map(|node| node.address.known());
        match hosts.find(|(_, host)| leads_to(seed, host.sql_address.as_ref().unwrap_or(&host.address))) {
            _ if resolved(config, seed).is_empty() => unresolved.push(seed.to_string()),
            Some((name, _)) => stale.push(format!("{seed} (host {name})")),
            None if ip(seed).is_some_and(|ip| !ip.is_unspecified())
                || former.any(|at| leads_to(seed, at)) =>
            {
                stale.push(seed.to_string());
            }
            None => {}
        }
    }
    let found = [("no member runs at seed", stale), ("cannot resolve seed", unresolved)];
    let problem = |(what, seeds): (&str, Vec<String>)| {
        Problem::new(format!("{what} {}", seeds.join(", ")))
            .cure("list only members in seeds, or remove that key")
    };
    found.into_iter().filter(|(_, seeds)| !seeds.is_empty()).map(problem).collect()
}
