//! Checks for configured addresses that no node advertises, but that may be another name for a node's
//! address.
//!
//! Resolved DNS names are used only to warn and to refuse. They never decide which node is stopped or wiped.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{Cause, Check, InRepair, Input, Problem, Severities, When};
use crate::assess::details::Configuration;
use crate::assess::{Context, Severity};
use crate::observation::Node;
use crate::request::InventoryHost;
use crate::topology::{Address, HostName, NodeClass};

const SEVERAL_IPS_DOUBT: &str = "a name has several IP addresses";
const LOOPBACK_DOUBT: &str = "a loopback address does not identify another machine";

/// A host whose address no node advertises, although a node runs there or may do so.
pub(super) enum Alias<'a> {
    /// The host shares an IP address with this node. `doubt` is a reason why they may still be different
    /// machines.
    Of { node: &'a Node, advertised: &'a Address, doubt: Option<&'static str> },
    /// A name resolves to a loopback address, so it is unknown which of these nodes runs on the host, if any.
    Hidden(Vec<&'a Node>),
}

fn literal_ip(address: &Address) -> Option<IpAddr> {
    address.host().parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
}

/// Returns the IP addresses of an address. Empty if its name was not resolved.
fn resolved_ips(config: &Configuration, address: &Address) -> BTreeSet<IpAddr> {
    match literal_ip(address) {
        Some(ip) => BTreeSet::from([ip]),
        None => config.resolved.get(address.host()).cloned().unwrap_or_default(),
    }
}

pub(super) fn aliases<'a>(cx: &Context<'a>) -> Vec<(&'a HostName, &'a Address, Alias<'a>)> {
    let Some(config) = cx.configuration() else { return Vec::new() };

    let mut found = Vec::new();
    for host in cx.hosts.free_hosts() {
        let Some(InventoryHost { address, .. }) = cx.request.inventory.hosts.get(host) else { continue };
        for alias in aliases_of_host(cx, config, host, address) {
            found.push((host, address, alias));
        }
    }
    found
}

/// Returns the nodes that share a port and an IP address with `host`. If there are none, returns those that
/// may be the same machine, because a name resolves to a loopback address.
fn aliases_of_host<'a>(
    cx: &Context<'a>,
    config: &Configuration,
    host: &HostName,
    address: &Address,
) -> Vec<Alias<'a>> {
    let candidates: Vec<(&Node, &Address)> = cx
        .present_nodes()
        .filter_map(|node| Some((node, node.address.known()?)))
        .filter(|(_, advertised)| may_be_alias(advertised, address))
        .collect();

    let is_local = config.hosts.get(host).is_some_and(|host| host.is_local);
    let host_ips = resolved_ips(config, address);
    let mut found = Vec::new();
    for &(node, advertised) in &candidates {
        let node_ips = resolved_ips(config, advertised);
        if !host_ips.is_disjoint(&node_ips) {
            let all_ips = &host_ips | &node_ips;
            let doubt = why_machines_may_differ(&all_ips, is_local);
            found.push(Alias::Of { node, advertised, doubt });
        }
    }
    if !found.is_empty() {
        return found;
    }

    let hidden: Vec<&Node> = candidates
        .into_iter()
        .filter(|(node, _)| cx.hosts.host_of(node).is_none())
        .filter(|(_, advertised)| is_loopback_name(config, address) || is_loopback_name(config, advertised))
        .map(|(node, _)| node)
        .collect();
    if hidden.is_empty() { Vec::new() } else { vec![Alias::Hidden(hidden)] }
}

fn may_be_alias(a: &Address, b: &Address) -> bool {
    // If both are IP addresses, `HostMap` has already compared them.
    a.port() == b.port() && (literal_ip(a).is_none() || literal_ip(b).is_none())
}

/// Returns `true` for a name that resolves to a loopback address. Debian resolves a machine's own name to
/// 127.0.1.1, which hides the address by which other machines know it.
fn is_loopback_name(config: &Configuration, address: &Address) -> bool {
    literal_ip(address).is_none() && resolved_ips(config, address).iter().any(IpAddr::is_loopback)
}

/// Returns a reason why a host and a node whose names resolve to a common IP address may still be different
/// machines. `all` has every address to which either name resolves.
fn why_machines_may_differ(all: &BTreeSet<IpAddr>, is_local: bool) -> Option<&'static str> {
    if all.iter().any(IpAddr::is_loopback) && !is_local {
        return Some(LOOPBACK_DOUBT);
    }
    // Several loopback addresses, such as the IPv4 and IPv6 addresses of `localhost`, still mean one machine.
    (all.len() > 1 && !all.iter().all(IpAddr::is_loopback)).then_some(SEVERAL_IPS_DOUBT)
}

pub(super) const HOST_ALIAS: Check = Check {
    name: "host-alias",
    what: "no host's address is [another name](../machines.md#addresses-and-nat) of a member's; only a \
           warning if neither is part of the change",
    source: "hosts and nodes are matched by the advertised address",
    severities: Severities::for_all(Severity::Refuse),
    repair: InRepair::Refuses(Cause::WrongTarget),
    inputs: &[Input::Cluster, Input::Configuration],
    when: &[When::Plan, When::Start, When::Installed, When::Status],
    run: check_aliases,
    ..Check::DEFAULT
};

fn check_aliases(cx: &Context<'_>) -> Vec<Problem> {
    aliases(cx).into_iter().map(|(host, address, alias)| alias_problem(cx, host, address, alias)).collect()
}

/// Reports that `address`, which is configured for `host`, leads or may lead to a node that advertises
/// another address, such as `db1` for a node at `10.0.0.1`. This is only a warning unless the change concerns
/// that host or node.
fn alias_problem(cx: &Context<'_>, host: &HostName, address: &Address, alias: Alias<'_>) -> Problem {
    let subject = format!("host {host} has the address {address}");
    match alias {
        // A name resolves to a loopback address, so it is unknown which of these nodes runs on the host.
        Alias::Hidden(nodes) => {
            let one_leaves = nodes.iter().any(|node| cx.change.remove.contains(&node.id));
            Problem::new(format!("{subject}, which may be that of a member: {LOOPBACK_DOUBT}"))
                .cure("configure each member's host with the address that its node advertises")
                .warn_if(!one_leaves)
        }
        Alias::Of { node, advertised, doubt } => {
            let cure = match cx.hosts.host_of(node) {
                Some(same) => {
                    format!("remove host {host} from the configuration: host {same} is the same machine")
                }
                None => format!("set advertise_addr = \"{advertised}\" for host {host}"),
            };
            let member = format!("another name of {} ({advertised})", node.id);
            let problem = match doubt {
                None => Problem::new(format!("{subject}, which is {member}")).cure(cure),
                Some(why) => Problem::new(format!("{subject}, which may be {member}: {why}"))
                    .cure(format!("if it is, {cure}; if not, give the host an address of its own")),
            };

            let is_named =
                cx.change.add.contains(host) || cx.request.operation.leaving().contains(&host.clone().into());
            let concerns_change = is_named || cx.change.remove.contains(&node.id);
            problem.warn_if(!concerns_change)
        }
    }
}

pub(super) const SEEDS: Check = Check {
    name: "seeds",
    what: "every seed is a member",
    source: "the caller's configuration",
    severities: Severities::for_all(Severity::Warn),
    inputs: &[Input::Cluster, Input::Configuration],
    when: &[When::Plan, When::Start, When::Status],
    run: check_seeds,
    ..Check::DEFAULT
};

/// Finds seeds that are not a member's address or cannot be resolved. A DNS name may belong to a load
/// balancer, so it is reported as stale only if it resolves to a former member or to a configured host.
fn check_seeds(cx: &Context<'_>) -> Vec<Problem> {
    let Some(config) = cx.configuration() else { return Vec::new() };
    // A seed may belong to any member whose address is unknown.
    if cx.obs.membership.known().is_none()
        || cx.present_nodes().any(|node| node.sql_address.known().is_none())
    {
        return Vec::new();
    }

    let mut stale = Vec::new();
    let mut unresolved = Vec::new();
    for seed in config.seeds.iter().filter(|seed| !leads_to_member(cx, config, seed)) {
        if resolved_ips(config, seed).is_empty() {
            unresolved.push(seed.to_string());
        } else {
            stale.extend(describe_stale_seed(cx, config, seed));
        }
    }

    let mut found = Vec::new();
    for (what, seeds) in [("no member runs at seed", stale), ("cannot resolve seed", unresolved)] {
        if !seeds.is_empty() {
            let message = format!("{what} {}", seeds.join(", "));
            found.push(Problem::new(message).cure("list only members in seeds, or remove that key"));
        }
    }
    found
}

pub(super) const SEEDS_LEFT_BEHIND: Check = Check {
    name: "seeds-left-behind",
    what: "the seeds that lead to leaving nodes",
    source: "the caller's configuration",
    severities: Severities::for_removals(Severity::Info),
    inputs: &[Input::Cluster, Input::Configuration],
    run: find_leaving_seeds,
    ..Check::DEFAULT
};

fn find_leaving_seeds(cx: &Context<'_>) -> Vec<Problem> {
    let Some(config) = cx.configuration() else { return Vec::new() };
    // A new machine may take the address of a lost one.
    let is_taken_over = |node: &Node| cx.hosts.host_of(node).is_some_and(|host| cx.change.add.contains(host));
    let leaving =
        cx.leaving.iter().filter(|node| !is_taken_over(node)).filter_map(|node| node.sql_address.known());

    let seeds = config.seeds.iter().filter(|seed| leaving.clone().any(|at| leads_to(config, seed, at)));
    let seeds = crate::words::join_with_and(seeds.map(ToString::to_string));
    if seeds.is_empty() {
        return Vec::new();
    }

    let staying = cx.staying.iter().filter_map(|node| node.sql_address.known());
    let new = cx.change.add.iter().filter_map(|host| cx.request.inventory.hosts.get(host));
    let members = staying.chain(new.map(|host| host.sql_address.as_ref().unwrap_or(&host.address)));
    let examples = crate::words::join_with_and(members.take(3).map(ToString::to_string));
    let cure = format!("replace {seeds} in the seeds of [cluster] with members, such as {examples}");
    vec![Problem::new(format!("once this change is complete, no member answers at seed {seeds}")).cure(cure)]
}

pub(super) const SEEDS_LEAVE: Check = Check {
    name: "seeds-leave",
    what: "without an `id`, a seed or a host still leads to the cluster after the change",
    source: "a journal knows a member only by the address that it advertises",
    severities: Severities::for_removals(Severity::Warn),
    inputs: &[Input::Cluster, Input::Configuration],
    run: check_seeds_remain,
    ..Check::DEFAULT
};

fn check_seeds_remain(cx: &Context<'_>) -> Vec<Problem> {
    let Some(config) = cx.configuration() else { return Vec::new() };
    let keeps_a_host =
        !cx.change.add.is_empty() || cx.staying.iter().any(|node| cx.hosts.host_of(node).is_some());
    if config.has_id || keeps_a_host {
        return Vec::new();
    }

    let leaving = Vec::from_iter(cx.leaving.iter().filter_map(|node| node.sql_address.known()));
    let do_all_leave = config.seeds.iter().all(|seed| leaving.iter().any(|at| leads_to(config, seed, at)));
    let are_in_journal = config.seeds.iter().all(|seed| leaving.contains(&seed));
    if !do_all_leave || are_in_journal {
        return Vec::new();
    }

    let message =
        "every seed leads to a node that leaves, and without an id the cluster is not found afterwards";
    let cure = format!("set id = \"{}\" in [cluster], or add a remaining member to seeds", cx.obs.cluster_id);
    vec![Problem::new(message).cure(cure)]
}

fn leads_to(config: &Configuration, seed: &Address, at: &Address) -> bool {
    seed == at
        || (seed.port() == at.port() && !resolved_ips(config, seed).is_disjoint(&resolved_ips(config, at)))
}

fn leads_to_member(cx: &Context<'_>, config: &Configuration, seed: &Address) -> bool {
    let advertises = |node: &Node| {
        node.address.known() == Some(seed)
            || node.sql_address.known().is_some_and(|at| leads_to(config, seed, at))
    };
    if cx.obs.gateway == *seed || cx.present_nodes().any(advertises) {
        return true;
    }

    // A node's listen address may differ from its advertised address.
    config.hosts.iter().any(|(name, host)| {
        host.sql_listen_address.as_ref() == Some(seed) && !cx.hosts.nodes_on(name).is_empty()
    })
}

/// Describes a seed that leads to no member, or returns `None` if it may still be in use.
fn describe_stale_seed(cx: &Context<'_>, config: &Configuration, seed: &Address) -> Option<String> {
    for (name, host) in &cx.request.inventory.hosts {
        if leads_to(config, seed, host.sql_address.as_ref().unwrap_or(&host.address)) {
            return Some(format!("{seed} (host {name})"));
        }
    }

    // A DNS name may belong to a load balancer, so it is stale only if it leads to a removed node.
    let mut former = cx.obs.of_class(NodeClass::Removed).filter_map(|node| node.address.known());
    let is_stale = literal_ip(seed).is_some_and(|ip| !ip.is_unspecified())
        || former.any(|at| leads_to(config, seed, at));
    is_stale.then(|| seed.to_string())
}
