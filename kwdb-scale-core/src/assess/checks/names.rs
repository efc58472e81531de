//! Checks what the names in the addresses of nodes mean on the hosts that use them.
//!
//! A node joins as long as it can connect to one member. If the members cannot connect to it, it gets no
//! range, and queries through it fail.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use super::{Check, InRepair, Input, Problem, Severities, When, subjects};
use crate::assess::{Context, Retry, Severity};
use crate::host_facts::HostFacts;
use crate::observation::{Node, Reach, Service};
use crate::topology::Address;

pub(super) const HOST_NAMES: Check = Check {
    name: "host-names",
    what: "the hosts of new nodes and members can resolve each other's names; only a warning for \
           containers of your own",
    source: "such a node joins, and gets no range (observed)",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: find_unresolvable_names,
    ..Check::DEFAULT
};

fn find_unresolvable_names(cx: &Context<'_>) -> Vec<Problem> {
    let unresolved: Vec<_> =
        cx.obs.reach.iter().filter_map(|connection| unknown_name(cx, connection)).collect();
    if unresolved.is_empty() {
        return Vec::new();
    }

    let lines: BTreeSet<String> = unresolved
        .iter()
        .map(|(facts, name)| format!("host {} cannot resolve the name {name}", facts.host))
        .collect();
    // In a container that the user has set up, Docker may resolve names that the host cannot, so only warn. A
    // `mapping` means that KWDB's installer made the container, where that does not apply.
    let may_docker_resolve_them =
        unresolved.iter().all(|(facts, _)| facts.runs_in_container() && facts.setup.mapping.is_none());

    let problem = Problem::new("new hosts and members cannot resolve all of each other's names")
        .evidence(super::truncated_list(lines, cx.policy.list_ranges))
        .cure(
            "add each name to DNS or to /etc/hosts of those hosts; a new node may also advertise its IP \
             address",
        )
        .retry(Retry::WhenFactChanges("names of new hosts and members".to_owned()));
    vec![problem.warn_if(may_docker_resolve_them)]
}

/// Returns the host and the name, if a connection between two nodes was not made because the name is unknown.
fn unknown_name<'a>(cx: &Context<'a>, connection: &Reach) -> Option<(&'a HostFacts, String)> {
    // Nodes do not connect to each other's SQL addresses.
    if connection.service == Service::Sql || connection.state.known().is_some() {
        return None;
    }

    let facts = cx.host_facts(&connection.from)?;
    let name = connection.to.dns_name()?;
    // An empty list means that the host has looked the name up, and found no address.
    facts.setup.resolved.get(&name)?.is_empty().then_some((facts, name))
}

pub(super) const HOST_LOOPBACK: Check = Check {
    name: "host-loopback",
    what: "a new node does not listen on loopback, by name or number, unless the members do",
    source: "Debian resolves a machine's own name to 127.0.1.1",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: find_loopback_listeners,
    ..Check::DEFAULT
};

/// Finds new nodes that would listen on loopback although the members do not. Debian and Ubuntu resolve a
/// machine's own name to 127.0.1.1.
fn find_loopback_listeners(cx: &Context<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for new in subjects::joining_machines(cx) {
        // A node that deploy.sh starts listens on all addresses.
        if new.facts.script.is_some() || cx.staying.iter().all(|node| may_be_on_loopback(cx, node, new.facts))
        {
            continue;
        }
        let Some((address, ip)) = loopback_listener(new.facts) else { continue };

        let host = new.host;
        let message = format!(
            "the node on host {host} would listen at {address}, which is the loopback address {ip} \
             there, so no member could connect to it"
        );
        let cure = match address.dns_name() {
            Some(name) => {
                format!("give {name} the machine's real address in its /etc/hosts, or listen at 0.0.0.0")
            }
            None => "listen at the machine's real address, or at 0.0.0.0".to_owned(),
        };
        let retry = Retry::WhenFactChanges(format!("addresses of host {host}"));
        problems.push(Problem::new(message).cure(cure).retry(retry));
    }
    problems
}

/// Returns `false` only if a member is known to be reached over a network. `new` is the joining host.
fn may_be_on_loopback(cx: &Context<'_>, member: &Node, new: &HostFacts) -> bool {
    let own = cx.hosts.host_of(member).and_then(|host| cx.host_facts(host));
    let advertised = member.address.known().and_then(|address| ip_on(new, address));
    advertised.is_none_or(|ip| ip.is_loopback()) || own.and_then(loopback_listener).is_some()
}

fn loopback_listener(facts: &HostFacts) -> Option<(&Address, IpAddr)> {
    let mut listeners = facts.peer_listeners().into_iter().filter_map(|at| Some((at, ip_on(facts, at)?)));
    listeners.find(|(_, ip)| ip.is_loopback())
}

/// Returns the IP address that `address` means on a host. Like Go's `net.Listen`, prefers IPv4.
fn ip_on(facts: &HostFacts, address: &Address) -> Option<IpAddr> {
    let Some(name) = address.dns_name() else {
        return address.ip().or(address.is_loopback().then_some(Ipv4Addr::LOCALHOST.into()));
    };
    facts.setup.resolved.get(&name)?.iter().copied().min_by_key(IpAddr::is_ipv6)
}
