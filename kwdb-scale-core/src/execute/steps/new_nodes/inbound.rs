//! Tests whether the members can connect to a node that has started.
//!
//! Before the node listens, a firewall that rejects the members looks the same as a free port. Without
//! [`Feature::DialBack`], the node then joins over connections that it opens itself. With it, the node never joins.

use std::collections::BTreeSet;

use jiff::Timestamp;

use crate::execute::event::Look;
use crate::execute::state::State;
use crate::execute::state::work::Joining;
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::fact::Fact;
use crate::host_facts::{HostFacts, PortState};
use crate::journal::StopReason;
use crate::observation::{Reach, Service};
use crate::topology::release::Feature;
use crate::topology::{Address, HostName, PORT};
use crate::warning::{Warning, WarningKind};

/// A member remembers a failed call back for 10 s, so a port that has just been opened needs that long.
const INSPECTIONS_UNTIL_SHUT_OUT: u32 = 3;

pub(in crate::execute) fn add_connection_tests(
    state: &State,
    work: &Joining,
    at: Timestamp,
    host: &HostName,
    look: &mut Look,
) {
    let may_be_shut_out = work.started.is_due && state.ledger.plan.capabilities().has(Feature::DialBack);
    if work.is_inbound_done || !(work.reads_health || may_be_shut_out) {
        return;
    }
    let Some(entry) = state.ledger.plan.request.inventory.hosts.get(host) else { return };

    let sources: BTreeSet<HostName> =
        state.gateways_past_backoff(at).filter_map(|gateway| gateway.host.clone()).collect();
    let mut targets = vec![(Service::Rpc, entry.address.clone())];
    targets.extend(entry.brpc_address.clone().map(|address| (Service::Brpc, address)));

    if !sources.is_empty() && !look.hosts.contains(host) {
        look.hosts.push(host.clone());
    }
    look.inbound = sources.into_iter().map(|source| (source, targets.clone())).collect();
}

/// Returns a stop if the started node cannot join, because the members cannot connect back to it.
pub(in crate::execute) fn stop_if_shut_out(
    ctx: &Ctx<'_>,
    work: &mut Joining,
    host: &HostName,
) -> Option<Verdict> {
    if !work.started.is_due {
        return None;
    }
    let facts = ctx.looked.hosts.get(host)?.known()?;
    let address = &ctx.state.ledger.plan.request.inventory.hosts.get(host)?.address;

    let tests = Vec::from_iter(facts.setup.inbound.iter().filter(|test| test.service == Service::Rpc));
    let blocked = Vec::from_iter(tests.iter().filter_map(|test| {
        Some(format!("host {} cannot connect to it ({})", test.from, symptom(facts, test)?))
    }));
    // Only a line of its log shows it if no member's host can make a test.
    let is_shut_out = if tests.iter().any(|test| test.state.known().is_some()) {
        !blocked.is_empty() && node_listens(facts, address)
    } else {
        facts.log_end.iter().any(|line| line.contains("dialback"))
    };

    work.started.shut_out = if is_shut_out { work.started.shut_out + 1 } else { 0 };
    if work.started.shut_out < INSPECTIONS_UNTIL_SHUT_OUT {
        return None;
    }

    let message =
        format!("the node on host {host} cannot join, because the members cannot connect back to {address}");
    let port = address.port().unwrap_or(PORT);
    let next = vec![format!(
        "open TCP port {port} of host {host} for all members, and resume the operation; the node still runs, and \
         joins by itself"
    )];
    Some(Verdict::stop_with(
        StopReason::GateClosed,
        message,
        [blocked, work.started.log.clone()].concat(),
        next,
    ))
}

/// Returns a wait from when a port is seen blocked until it is seen open. A repair only warns.
pub(in crate::execute) fn await_open(
    ctx: &mut Ctx<'_>,
    work: &mut Joining,
    host: &HostName,
) -> Option<Verdict> {
    if work.is_inbound_done {
        return None;
    }

    let facts = ctx.looked.hosts.get(host).and_then(Fact::known);
    if let Some(facts) = facts {
        record_connections(ctx, work, facts);
    }
    if let Some(wait) = work.blocked.values().next()
        && !ctx.state.is_repair()
    {
        return Some(Verdict::Wait(wait.clone()));
    }

    let mut connections = facts.into_iter().flat_map(|facts| &facts.setup.inbound);
    if !connections.any(|connection| connection.state.known().is_some()) {
        let text = format!("it could not be tested whether the members can connect to host {host}");
        ctx.warn(Warning::new(WarningKind::Untested, text));
    }
    work.is_inbound_done = true;
    None
}

/// Reads the test connections from the members' hosts to the new node. Warns of each blocked one, and keeps
/// it in `work.blocked` until a test finds it open.
fn record_connections(ctx: &mut Ctx<'_>, work: &mut Joining, facts: &HostFacts) {
    let has_brpc = ctx.obs.capabilities().has(Feature::BrpcAddr);

    for connection in
        facts.setup.inbound.iter().filter(|connection| has_brpc || connection.service != Service::Brpc)
    {
        let Reach { from, to, service, state } = connection;
        let key = (from.clone(), to.clone());

        if *state == Fact::Known(PortState::Open) {
            work.blocked.remove(&key);
        } else if let Some(symptom) = symptom(facts, connection) {
            let port = format!("the {service} port {to} ({symptom})");
            let text = format!(
                "host {from} cannot reach {port}, so {}; open that port",
                effect_of_blocked_port(*service)
            );
            ctx.warn(Warning::new(WarningKind::PortBlocked, text));
            work.blocked.insert(key, format!("host {from} to reach {port}"));
        }
    }
}

/// Returns how a test connection to the new node has failed, if that proves that a firewall or the network
/// blocks it. `facts` are those of the new node's host.
fn symptom(facts: &HostFacts, connection: &Reach) -> Option<&'static str> {
    // A refusal proves a firewall only if the node listens there. A live node does on its RPC port, but the
    // configured brpc address may just be wrong.
    let listens = connection.service == Service::Rpc || node_listens(facts, &connection.to);
    match connection.state.known()? {
        PortState::NoAnswer => Some("no answer"),
        PortState::Closed if listens => Some("refused"),
        PortState::Open | PortState::Closed => None,
    }
}

fn effect_of_blocked_port(service: Service) -> &'static str {
    match service {
        Service::Brpc => "time-series queries can hang or fail",
        _ => "the node gets no range, and queries through it fail",
    }
}

/// Returns `true` if the node is known to listen on the port of `address`. Docker itself listens on a port
/// that it publishes, so a listener there is proof only if the inspection ran inside the container.
fn node_listens(facts: &HostFacts, address: &Address) -> bool {
    let mut ports = facts.setup.mapping.iter().flat_map(|mapping| &mapping.ports);
    let is_published = ports.any(|(outside, _)| Some(*outside) == address.port());
    let was_inspected_in_container = facts.machine.as_deref().is_some_and(|machine| machine.inside);
    (was_inspected_in_container || !is_published)
        && facts.listening.known().is_some_and(|all| all.iter().any(|at| at.port() == address.port()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::start_command::Mapping;

    #[test]
    fn a_port_that_docker_publishes_does_not_prove_that_the_node_listens() {
        // Something listens on port 27257 of the host. `published` has the ports of the node's container, if
        // it has one.
        let listens = |published: Option<Vec<(u16, u16)>>| {
            let is_secure = false;
            let mut facts = HostFacts::new("db4", is_secure);
            facts.listening = Fact::Known(vec![Address::new("0.0.0.0:27257")]);
            facts.setup.mapping = published.map(|ports| Mapping { ports, mounts: Vec::new() });
            node_listens(&facts, &Address::new("10.0.0.4:27257"))
        };

        let no_container = None;
        let container_on_host_network = Some(Vec::new());
        assert!(listens(no_container));
        assert!(listens(container_on_host_network));

        // Docker itself listens on a published port.
        let host_port_to_container_port = (27257, 27257);
        assert!(!listens(Some(vec![host_port_to_container_port])));
    }
}
