//! Checks on the addresses at which nodes listen.

use super::subjects::{comma_separated, is_installed_by, joining, joining_machines, name};
use super::{Cause, Check, InRepair, Input, PAGE, Problem, Severities, When};
use crate::assess::{Context, Retry, Severity};
use crate::fact::Fact;
use crate::host_facts::{HostFacts, Machine};
use crate::observation::Node;
use crate::start_command::ListenFlags;
use crate::topology::{Address, HostName, NodeClass};

fn flags_of_unit(facts: &HostFacts) -> Option<&ListenFlags> {
    facts.setup.listen_flags.as_ref().filter(|flags| flags.are_of_unit)
}

fn place_of_addresses(facts: &HostFacts) -> String {
    let host = &facts.host;
    match (flags_of_unit(facts), facts.machine.as_deref()) {
        (Some(_), Some(machine)) => format!("in the start command of its {} on host {host}", machine.owner),
        _ => format!(
            "in the configuration of host {host} (listen_addr, http_addr, brpc_addr, or --mysql-addr)"
        ),
    }
}

pub(super) const HOST_PORTS_FREE: Check = Check {
    name: "host-ports-free",
    what: "nothing listens at a new host's addresses",
    source: PAGE,
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_ports_free,
    ..Check::DEFAULT
};

fn check_ports_free(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for (host, facts) in joining(cx) {
        if let Some(machine) = &facts.machine
            && !machine.clashes.is_empty()
        {
            let message = format!("two services of the node on host {host} would listen at the same address");
            let cure = format!(
                "give each a port of its own {}; KWDB has 26257, 8080 for HTTP and 27257 for brpc by default",
                place_of_addresses(facts)
            );
            found.push(Problem::new(message).evidence(machine.clashes.iter().cloned()).cure(cure));
        }

        let problem = match &facts.listening {
            Fact::Known(used) if used.is_empty() => continue,
            Fact::Known(used) => {
                Problem::new(format!("ports of host {host} are already in use: {}", comma_separated(used)))
                    .cure(used_ports_cure(facts))
            }
            Fact::Unknown(why) => Problem::unknown(&format!("whether something listens on host {host}"), why),
        };
        found.push(problem.retry(Retry::WhenFactChanges(format!("listeners of host {host}"))));
    }
    found
}

fn used_ports_cure(facts: &HostFacts) -> String {
    let place = place_of_addresses(facts);

    // The listener may be a member that is configured under another name or address.
    let nodes = facts.machine.as_deref().and_then(|machine| machine.processes.known());
    if nodes.is_some_and(|nodes| !nodes.is_empty()) {
        format!(
            "give the new node other ports {place}, or name another host: a KWDB node runs on that machine, and \
             may be using these ports"
        )
    } else {
        format!("find out what listens there, and free the ports or give the node others {place}")
    }
}

pub(super) const HOST_LISTEN_ADDRESS: Check = Check {
    name: "host-listen-address",
    what: "a new host has the addresses at which its node is to listen",
    source: "a node that cannot listen ends at its start (bind: cannot assign requested address)",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_listen_address,
    ..Check::DEFAULT
};

/// Finds listen addresses of a new node that its machine does not have. Usually this means that the commands
/// reach a different machine than intended, or that its unit was copied from another.
fn check_listen_address(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    // A node that deploy.sh starts listens on all addresses.
    for new in joining_machines(cx).into_iter().filter(|new| new.facts.script.is_none()) {
        let Fact::Known(networks) = &new.machine.addresses else { continue };
        let of_unit = missing_addresses_of_unit(new.facts, new.machine);
        let (missing_addresses, place) = if of_unit.is_empty() {
            (new.machine.cannot_bind(), String::new())
        } else {
            (Vec::from_iter(&of_unit), format!(" {}", place_of_addresses(new.facts)))
        };
        if missing_addresses.is_empty() {
            continue;
        }

        let host = new.host;
        let message = format!(
            "the node on host {host} would listen at {}, but that machine has no such address",
            comma_separated(missing_addresses)
        );
        let machine_networks = networks.iter().filter(|network| !network.ip.is_loopback());
        let evidence = super::truncated_list(
            machine_networks.map(|network| format!("it has {network}")),
            cx.policy.list_ranges,
        );
        let cure = format!(
            "correct the address{place} (behind NAT, advertise the public address and listen at the private one), \
             or check that commands reach the right machine"
        );
        let retry = Retry::WhenFactChanges(format!("addresses of host {host}"));
        found.push(Problem::new(message).evidence(evidence).cure(cure).retry(retry));
    }
    found
}

fn missing_addresses_of_unit(facts: &HostFacts, machine: &Machine) -> Vec<Address> {
    if facts.runs_in_container() {
        return Vec::new();
    }

    let mut addresses = flags_of_unit(facts).map(ListenFlags::bound_ip_addresses).unwrap_or_default();
    addresses.retain(|address| machine.is_known_to_lack(address));
    addresses
}

fn advertised_port(cx: &Context<'_>, host: &HostName) -> Option<u16> {
    cx.request.inventory.hosts.get(host)?.address.port()
}

fn configured_port(cx: &Context<'_>, host: &HostName) -> Option<u16> {
    cx.configuration()?.hosts.get(host)?.listen_address.as_ref()?.port()
}

fn other_port_problem(
    host: &HostName,
    listens: u16,
    advertised: u16,
    of_unit: Option<&HostFacts>,
) -> Problem {
    let message = format!(
        "host {host} would listen on port {listens} but advertise port {advertised}; unless that port is \
         forwarded, its node joins and cannot be reached"
    );
    let cure = match of_unit {
        Some(facts) => format!("set --listen-addr=0.0.0.0:{advertised} {}", place_of_addresses(facts)),
        None => format!("set listen_addr = \"0.0.0.0:{advertised}\" for host {host}"),
    };
    Problem::new(message).cure(cure)
}

pub(super) const HOST_OTHER_PORT: Check = Check {
    name: "host-other-port",
    what: "a new node listens on the port that it advertises",
    source: "seen on a real V3.2.1: the node joins all the same",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts, Input::Configuration],
    run: check_configured_port,
    ..Check::DEFAULT
};

fn check_configured_port(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for host in &cx.change.add {
        let unit = cx.host_facts(host).filter(|facts| flags_of_unit(facts).is_some());
        let port_of_unit = unit.and_then(flags_of_unit).map(ListenFlags::rpc_port);
        if let Some(advertised) = advertised_port(cx, host)
            && let Some(listens) = configured_port(cx, host)
            && listens != advertised
            && port_of_unit.is_none_or(|port| port == listens)
        {
            found.push(other_port_problem(host, listens, advertised, unit));
        }
    }
    found
}

pub(super) const HOST_LISTEN_PORT: Check = Check {
    name: "host-listen-port",
    what: "the same, if the port is KWDB's default or comes from the host's unit",
    source: "seen on a real V3.2.1: the node joins all the same",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts, Input::Configuration],
    run: check_unconfigured_port,
    ..Check::DEFAULT
};

/// Like [`check_configured_port`], for a port that comes from KWDB's default or from a unit.
fn check_unconfigured_port(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for (host, facts) in joining(cx) {
        // An installation listens where it advertises, and a container publishes its port under any number.
        if is_installed_by(cx.request, facts) || facts.runs_in_container() || facts.script.is_some() {
            continue;
        }
        let Some(flags) = &facts.setup.listen_flags else { continue };

        let listens = flags.rpc_port();
        let will_run = flags.are_of_unit || !facts.by_service;
        if let Some(advertised) = advertised_port(cx, host)
            && will_run
            && listens != advertised
            && configured_port(cx, host) != Some(listens)
        {
            found.push(other_port_problem(host, listens, advertised, flags.are_of_unit.then_some(facts)));
        }
    }
    found
}

pub(super) const MEMBERS_REACHED: Check = Check {
    name: "members-reached",
    what: "each member without a replica listens on the port that it advertises",
    source: "seen on a real V3.2.1: such a node is live, but gets no replica",
    severities: Severities::for_all(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts, Input::Configuration],
    when: &[When::Plan, When::Start, When::Status],
    run: find_unreached_members,
    ..Check::DEFAULT
};

/// Finds members that have got no replica, and listen on another port than they advertise. Such a node is
/// live, because it makes its own connections.
fn find_unreached_members(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for node in cx.obs.of_class(NodeClass::Member).filter(|node| node.replicas == Fact::Known(0)) {
        if let Some(advertised) = node.address.known().and_then(Address::port)
            && let Some(listens) = listen_port_of_member(cx, node)
            && listens != advertised
        {
            let message = format!(
                "{} has no replica, and was started to listen on port {listens}; unless port {advertised} is forwarded, \
                 no member can reach it",
                name(node)
            );
            let cure = format!(
                "test port {advertised} from another member; only if nothing answers there, end the node's process \
                 with kill -9, and start it on its store with --listen-addr=0.0.0.0:{advertised}; it keeps its id; \
                 give its host that listen_addr too"
            );
            found.push(Problem::new(message).cure(cure));
        }
    }
    found
}

/// Goes only by the arguments that the node has reported, because a unit need not follow the configuration.
fn listen_port_of_member(cx: &Context<'_>, node: &Node) -> Option<u16> {
    let facts = cx.hosts.host_of(node).and_then(|host| cx.host_facts(host));
    let process = facts.and_then(|facts| facts.process_at(node.address.known()?));
    if process.is_some_and(|process| process.container.is_some()) {
        return None;
    }

    let rows = cx.details.queried.start_flags.known()?;
    rows.iter().find(|row| row.node_id == node.id)?.listen_port
}
