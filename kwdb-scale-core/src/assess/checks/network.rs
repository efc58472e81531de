//! Checks on the network connections between joining hosts and members.
//!
//! A connection to a member must find an open port. Nothing listens on a new host yet, so a refused
//! connection also proves that it is reachable, and only a lack of response is a problem.

use super::Problem;
use crate::assess::{Context, Retry};
use crate::fact::Fact;
use crate::host_facts::PortState;
use crate::observation::{Node, Reach, Service};
use crate::topology::{HostName, NodeClass, with_port};
use crate::version::Capabilities;

fn is_new(cx: &Context<'_>, host: &HostName) -> bool {
    cx.change.add.contains(host)
}

/// Describes a connection test that failed. Returns `None` if it passed or its result is unknown.
fn fault(cx: &Context<'_>, connection: &Reach) -> Option<String> {
    let outcome = match (connection.state.known()?, is_new(cx, &connection.from)) {
        (PortState::Open, _) | (PortState::Closed, false) => return None,
        (PortState::Closed, true) => "refused",
        (PortState::NoAnswer, _) => "no answer",
    };
    Some(format!("from host {} to {} ({}): {outcome}", connection.from, connection.to, connection.service))
}

fn problems(cx: &Context<'_>, wanted: impl Fn(&Reach) -> bool) -> Vec<Problem> {
    let all: Vec<&Reach> = cx.obs.reach.iter().filter(|w| wanted(w)).collect();
    let lines: Vec<String> = all.iter().filter_map(|w| fault(cx, w)).collect();
    if lines.is_empty() {
        return Vec::new();
    }
    let is_to = |connection: &Reach, node: &Node| {
        [&node.address, &node.sql_address]
            .iter()
            .any(|at| at.known().is_some_and(|at| with_port(at).0 == with_port(&connection.to).0))
    };
    let mut down = cx.obs.of_class(NodeClass::Member).filter(|node| node.is_live == Fact::Known(false));
    let cure = match down.find(|node| all.iter().any(|connection| fault(cx, connection).is_some() && is_to(connection, node))) {
        Some(node) => format!("{} is not alive: restart it, or try again in 15 s", node.id),
        None => "if a node has just stopped, try again in 15 s; otherwise open the ports in both directions, and check that each node \
            advertises a reachable address".to_owned(),
    };
    vec![
        Problem::new(format!(
            "{} of {} connections between new hosts and members failed",
            lines.len(),
            all.len()
        ))
        .evidence(super::some(lines, cx.policy.list_ranges))
        .cure(cure)
        .retry(Retry::WhenFactChanges("ways between new hosts and members".to_owned())),
    ]
}

pub(super) fn reach(cx: &Context<'_>) -> Vec<Problem> {
    problems(cx, |connection| connection.service != Service::Brpc)
}

pub(super) fn untested(cx: &Context<'_>) -> Vec<Problem> {
    let problem = |host: &HostName| {
        let reasons = cx
            .obs
            .reach
            .iter()
            .filter(|connection| connection.from == *host)
            .map(|connection| connection.state.why_unknown());
        let why = *reasons.collect::<Option<Vec<_>>>()?.first()?;
        Some(
            Problem::new(format!("the connections from host {host} to the members were not tested: {why}"))
                .cure("check them yourself"),
        )
    };
    super::subjects::joining(cx).into_iter().filter_map(|(host, _)| problem(host)).collect()
}

/// Checks the brpc port, because time-series queries hang if a firewall drops its packets. A refused
/// connection only warns, since the configured address may just be wrong.
pub(super) fn brpc(cx: &Context<'_>) -> Vec<Problem> {
    let is_dropped = |connection: &Reach| {
        connection.service == Service::Brpc && connection.state == Fact::Known(PortState::NoAnswer)
    };
    let is_mild = cx.is_gone() || !cx.obs.reach.iter().any(is_dropped);
    problems(cx, |connection| connection.service == Service::Brpc)
        .into_iter()
        .map(|problem| problem.warn_if(is_mild))
        .collect()
}

/// Lists the connections from and to a new host that could not be tested.
pub(super) fn unknown_facts(cx: &Context<'_>, host: &HostName) -> Vec<String> {
    let inventory = &cx.request.inventory;
    let own = inventory.hosts.get(host);
    let is_own = |w: &&Reach| {
        w.from == *host
            || own.is_some_and(|e| {
                w.to == e.address
                    || e.sql_address.as_ref() == Some(&w.to)
                    || e.brpc_address.as_ref() == Some(&w.to)
            })
    };
    let connections: Vec<&Reach> = cx.obs.reach.iter().filter(is_own).collect();
    let mut lines: Vec<String> = Vec::new();
    if !connections.iter().any(|w| w.from == *host) {
        lines.push("connections from it to the members were not tested".to_owned());
    }
    if !connections.iter().any(|w| w.from != *host) {
        lines.push("connections from the members to it were not tested".to_owned());
    }
    lines.extend(connections.iter().filter_map(|w| match &w.state {
        Fact::Unknown(why) => Some(format!("from host {} to {} ({}): {why}", w.from, w.to, w.service)),
        Fact::Known(_) => None,
    }));
    if !Capabilities::of(cx.obs.version().known().copied()).brpc_addr {
        return lines;
    }
    // The cluster does not report brpc addresses, so they can only come from the inventory.
    let undescribed = |node: &Node| {
        let entry = cx.hosts.host_of(node).and_then(|h| inventory.hosts.get(h));
        entry.is_none_or(|e| e.brpc_address.is_none())
    };
    let members: Vec<String> = cx
        .staying
        .iter()
        .filter(|n| n.address.known().is_some() && undescribed(n))
        .map(|n| n.id.to_string())
        .collect();
    if !members.is_empty() {
        lines.push(format!("the brpc address of {}: the inventory does not have it", members.join(", ")));
    }
    lines
}
