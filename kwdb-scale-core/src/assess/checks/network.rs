//! Checks on the network connections between joining hosts and members.
//!
//! A connection to a member must find an open port. Nothing listens on a new host yet, so a refused
//! connection also proves that it is reachable, and only a lack of response is a problem.

use super::sickness::diagnosis_of;
use super::{Cause, Check, InRepair, Input, Problem, Severities, When};
use crate::assess::{Context, Retry, Severity};
use crate::fact::Fact;
use crate::host_facts::PortState;
use crate::observation::{Node, Reach, Service};
use crate::topology::release::Feature;
use crate::topology::{HostName, NodeClass, with_port};

fn is_new(cx: &Context<'_>, host: &HostName) -> bool {
    cx.change.add.contains(host)
}

/// Describes a connection test that failed. Returns `None` if it passed or its result is unknown.
fn describe_failure(cx: &Context<'_>, connection: &Reach) -> Option<String> {
    let outcome = match connection.state.known()? {
        PortState::Closed if is_new(cx, &connection.from) => "refused",
        // Nothing listens on a new host yet, so a member that finds its port closed has reached it.
        PortState::Open | PortState::Closed => return None,
        PortState::NoAnswer => "no answer",
    };
    Some(format!("from host {} to {} ({}): {outcome}", connection.from, connection.to, connection.service))
}

fn connection_problems(cx: &Context<'_>, wanted: impl Fn(&Reach) -> bool) -> Vec<Problem> {
    let tested: Vec<&Reach> = cx.obs.reach.iter().filter(|connection| wanted(connection)).collect();
    let (failed, lines): (Vec<&Reach>, Vec<String>) =
        tested.iter().filter_map(|&connection| Some((connection, describe_failure(cx, connection)?))).unzip();
    if failed.is_empty() {
        return Vec::new();
    }

    let stopped_target = cx
        .obs
        .of_class(NodeClass::Member)
        .filter(|node| node.is_live == Fact::Known(false))
        .find(|node| failed.iter().any(|connection| goes_to_machine_of(connection, node)));
    let cure = match stopped_target {
        Some(node) => diagnosis_of(cx, node).advise(&[node.id]),
        None => {
            "if a node has just stopped, try again in 15 s; otherwise open the ports in both directions, \
             and check that each node advertises a reachable address"
                .to_owned()
        }
    };

    let message =
        format!("{} of {} connections between new hosts and members failed", failed.len(), tested.len());
    let retry = Retry::WhenFactChanges("ways between new hosts and members".to_owned());
    vec![
        Problem::new(message)
            .evidence(super::truncated_list(lines, cx.policy.list_ranges))
            .cure(cure)
            .retry(retry),
    ]
}

fn goes_to_machine_of(connection: &Reach, node: &Node) -> bool {
    let (machine, _) = with_port(&connection.to);
    let mut addresses = [&node.address, &node.sql_address].into_iter().filter_map(Fact::known);
    addresses.any(|address| with_port(address).0 == machine)
}

pub(super) const HOST_REACH: Check = Check {
    name: "host-reach",
    what: "new hosts and members reach each other on the RPC and SQL ports",
    source: "--advertise-addr; nodes dial each other",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_reachable,
    ..Check::DEFAULT
};

fn check_reachable(cx: &Context<'_>) -> Vec<Problem> {
    connection_problems(cx, |connection| connection.service != Service::Brpc)
}

pub(super) const HOST_REACH_UNTESTED: Check = Check {
    name: "host-reach-untested",
    what: "the connections from a new host could be tested",
    source: "unknown is never a pass",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: warn_untested_connections,
    ..Check::DEFAULT
};

fn warn_untested_connections(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for (host, _) in super::subjects::joining(cx) {
        let mut outgoing = cx.obs.reach.iter().filter(|connection| connection.from == *host);
        if let Some(first) = outgoing.next()
            && let Fact::Unknown(why) = &first.state
            && outgoing.all(|connection| connection.state.known().is_none())
        {
            let message = format!("the connections from host {host} to the members were not tested: {why}");
            found.push(Problem::new(message).cure("check them yourself"));
        }
    }
    found
}

pub(super) const HOST_REACH_BRPC: Check = Check {
    name: "host-reach-brpc",
    what: "new hosts and members reach each other on the brpc port; only a warning if the connection \
           is refused",
    source: "--brpc-addr; its addresses are the inventory's",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_brpc,
    ..Check::DEFAULT
};

/// Checks the brpc port, because time-series queries hang if a firewall drops its packets. A refused
/// connection only warns, since the configured address may just be wrong.
fn check_brpc(cx: &Context<'_>) -> Vec<Problem> {
    let is_dropped = |connection: &Reach| {
        connection.service == Service::Brpc && connection.state == Fact::Known(PortState::NoAnswer)
    };
    let only_warns = !cx.obs.reach.iter().any(is_dropped);
    connection_problems(cx, |connection| connection.service == Service::Brpc)
        .into_iter()
        .map(|problem| problem.warn_if(only_warns))
        .collect()
}

pub(super) fn unknown_facts(cx: &Context<'_>, host: &HostName) -> Vec<String> {
    let connections: Vec<&Reach> = cx
        .obs
        .reach
        .iter()
        .filter(|connection| connection.from == *host || goes_to_host(cx, connection, host))
        .collect();

    let mut lines = Vec::new();
    if !connections.iter().any(|connection| connection.from == *host) {
        lines.push("connections from it to the members were not tested".to_owned());
    }
    if !connections.iter().any(|connection| connection.from != *host) {
        lines.push("connections from the members to it were not tested".to_owned());
    }
    for Reach { from, to, service, state, .. } in connections {
        if let Fact::Unknown(why) = state {
            lines.push(format!("from host {from} to {to} ({service}): {why}"));
        }
    }

    if cx.obs.capabilities().has(Feature::BrpcAddr) {
        let members: Vec<String> = cx
            .staying
            .iter()
            .filter(|node| node.address.known().is_some() && !is_brpc_address_known(cx, node))
            .map(|node| node.id.to_string())
            .collect();
        if !members.is_empty() {
            lines.push(format!("the brpc address of {}: the inventory does not have it", members.join(", ")));
        }
    }
    lines
}

fn goes_to_host(cx: &Context<'_>, connection: &Reach, host: &HostName) -> bool {
    let Some(entry) = cx.request.inventory.hosts.get(host) else { return false };
    let to = &connection.to;
    entry.address == *to || entry.sql_address.as_ref() == Some(to) || entry.brpc_address.as_ref() == Some(to)
}

fn is_brpc_address_known(cx: &Context<'_>, node: &Node) -> bool {
    // The cluster does not report brpc addresses, so they can only come from the inventory.
    let entry = cx.hosts.host_of(node).and_then(|host| cx.request.inventory.hosts.get(host));
    entry.is_some_and(|entry| entry.brpc_address.is_some())
}
