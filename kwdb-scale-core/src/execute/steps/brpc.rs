//! Tests the brpc port of a node that has started. Time-series queries use it, but the node joins without it.

use jiff::Timestamp;

use super::super::event::Look;
use super::super::state::State;
use super::super::work::Joining;
use super::verdict::{Ctx, Verdict};
use crate::host_facts::{HostFacts, PortState};
use crate::topology::{Address, HostName};
use crate::version::Capabilities;

/// Returns a member's host and the address that it should reach, if the configuration has both.
fn connection(state: &State, at: Timestamp, host: &HostName) -> Option<(HostName, Address)> {
    let to = state.ledger.plan.request.inventory.hosts.get(host)?.brpc_address.clone()?;
    Some((state.gateways(at).into_iter().find_map(|gateway| gateway.host.clone())?, to))
}

pub(super) fn look(state: &State, work: &Joining, at: Timestamp, host: &HostName, look: &mut Look) {
    if let Some(connection) = connection(state, at, host).filter(|_| work.reads_health && !work.is_brpc_done)
    {
        look.brpc.insert(host.clone(), connection);
        if !look.hosts.contains(host) {
            look.hosts.push(host.clone());
        }
    }
}

/// Returns a wait while the port is known to be blocked. When dead nodes are being replaced, only warns.
pub(super) fn await_open(ctx: &mut Ctx<'_>, work: &mut Joining, host: &HostName) -> Option<Verdict> {
    if std::mem::replace(&mut work.is_brpc_done, true)
        || !Capabilities::of(ctx.obs.version().known().copied()).brpc_addr
    {
        return None;
    }
    let (from, to) = connection(ctx.state, ctx.at, host)?;
    let facts = ctx.looked.hosts.get(host)?.known()?;
    let result = match facts.setup.brpc? {
        PortState::NoAnswer => "no answer",
        PortState::Closed if node_listens(facts, &to) => "refused",
        PortState::Open | PortState::Closed => return None,
    };
    let blocked = format!("host {from} to reach the brpc port {to} ({result})");
    ctx.note(format!(
        "warning: host {from} cannot reach the brpc port {to} ({result}), so time-series queries can hang or fail; open that port"
    ));
    work.is_brpc_done = ctx.state.ledger.goal.is_gone();
    (!work.is_brpc_done).then_some(Verdict::Wait(blocked))
}

/// Returns `true` if the node is known to listen on the port of `address`. Docker listens on a published port even if the node does not.
fn node_listens(facts: &HostFacts, address: &Address) -> bool {
    let mut ports = facts.setup.mapping.iter().flat_map(|mapping| &mapping.ports);
    let is_published = ports.any(|(outside, _)| Some(*outside) == address.port());
    let is_inside = facts.machine.as_deref().is_some_and(|machine| machine.inside);
    (is_inside || !is_published)
        && facts.listening.known().is_some_and(|all| all.iter().any(|at| at.port() == address.port()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fact::Fact;
    use crate::start_command::Mapping;

    #[test]
    fn a_port_that_docker_publishes_does_not_prove_that_the_node_listens() {
        let listens = |published: Option<Vec<(u16, u16)>>| {
            let mut facts = HostFacts::new("db4", false);
            facts.listening = Fact::Known(vec![Address::new("0.0.0.0:27257")]);
            facts.setup.mapping = published.map(|ports| Mapping { ports, mounts: Vec::new() });
            node_listens(&facts, &Address::new("10.0.0.4:27257"))
        };
        assert!(listens(None));
        assert!(listens(Some(Vec::new())), "network_mode: host");
        assert!(!listens(Some(vec![(27257, 27257)])));
    }
}
