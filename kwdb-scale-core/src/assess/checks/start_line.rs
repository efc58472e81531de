//! Warns of what the unit or container of a new node may do. The check `process-owner` refuses what is
//! certain.

use super::Problem;
use super::owner::accepted_start_line;
use super::subjects::{comma_separated, joining_machines};
use crate::assess::Context;
use crate::observation::Node;
use crate::topology::{Address, NodeClass, with_port};

/// Finds new nodes whose unit or container names no member in its `--join`. The check does not connect to
/// those addresses to identify them, because that could send credentials to another cluster.
pub(super) fn find_unknown_joins(cx: &Context<'_>) -> Vec<Problem> {
    let members = Vec::from_iter(cx.obs.of_class(NodeClass::Member));

    let mut found = Vec::new();
    for new in joining_machines(cx) {
        let Some(line) = accepted_start_line(cx, new.facts) else { continue };
        if line.join.iter().any(|address| members.iter().any(|member| leads_to(cx, address, member))) {
            continue;
        }

        let message = format!(
            "{} of host {} has no member in its --join ({}), so it may join another cluster, or none",
            new.machine.owner,
            new.host,
            comma_separated(&line.join)
        );
        let staying = cx.staying.iter().filter_map(|node| node.address.known());
        let examples = Vec::from_iter(staying.take(3).map(ToString::to_string)).join(",");
        let cure =
            format!("unless that leads to this cluster, as a load balancer may, write --join={examples}");
        found.push(Problem::new(message).cure(cure));
    }
    found
}

/// Returns `true` if `address` has the node's port, and is its advertised address, an IP address of its
/// machine, or that machine's name. All loopback addresses count as equal.
fn leads_to(cx: &Context<'_>, address: &Address, node: &Node) -> bool {
    let Some(advertised) = node.address.known() else { return false };
    let (name, port) = with_port(address);
    let (_, advertised_port) = with_port(advertised);
    if port != advertised_port {
        return false;
    }
    if address == advertised || (address.is_loopback() && advertised.is_loopback()) {
        return true;
    }

    let Some(facts) = cx.hosts.host_of(node).and_then(|host| cx.host_facts(host)) else { return false };
    match address.ip() {
        Some(ip) => facts.signs().has_ip(ip),
        None => facts.machine_name().is_some_and(|machine_name| machine_name.eq_ignore_ascii_case(&name)),
    }
}

/// Finds units and containers of new nodes whose start command does not show the advertised address or the
/// release.
pub(super) fn find_unknown_starts(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for new in joining_machines(cx) {
        let Some(line) = accepted_start_line(cx, new.facts) else { continue };
        let owner = format!("{} of host {}", new.machine.owner, new.host);

        if line.advertised(&new.facts.setup).is_none()
            && let Some(entry) = cx.request.inventory.hosts.get(new.host)
        {
            let message = format!("it is unknown which address {owner} would advertise");
            found.push(Problem::new(message).cure(format!("make sure that it is {}", entry.address)));
        }
        if new.facts.setup.starts_unknown_program {
            let message = format!("{owner} does not name {}, so its release is unknown", new.machine.program);
            found.push(Problem::new(message).cure("make sure that it starts the release of the members"));
        }
    }
    found
}
