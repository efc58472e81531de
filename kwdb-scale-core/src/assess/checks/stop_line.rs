//! Checks the command with which a unit stops its node.

use super::{Check, InRepair, Input, Problem, Severities, When};
use crate::assess::{Context, Retry, Severity};
use crate::host_facts::{HostFacts, Owner};
use crate::topology::{Address, HostName, PORT, is_wildcard_host, with_port};

pub(super) const UNIT_STOPS_OTHER: Check = Check {
    name: "unit-stops-other",
    what: "the `ExecStop` of a leaving or new node's unit names no other node",
    source: "a unit that was copied by hand has shut down the member that it came from (observed)",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Mark],
    run: find_foreign_targets,
    ..Check::DEFAULT
};

fn find_foreign_targets(cx: &Context<'_>) -> Vec<Problem> {
    let leaving = cx.leaving.iter().filter_map(|node| cx.hosts.host_of(node));
    leaving.chain(&cx.change.add).filter_map(|host| find_foreign_target(cx, host)).collect()
}

fn find_foreign_target(cx: &Context<'_>, host: &HostName) -> Option<Problem> {
    let facts = cx.host_facts(host)?;
    let owner = facts
        .machine
        .as_deref()
        .map(|machine| &machine.owner)
        .filter(|owner| matches!(owner, Owner::Systemd { .. }))?;
    let own = &cx.request.inventory.hosts.get(host)?.address;
    let target = facts.setup.stop_targets.iter().find(|target| !leads_to_own_node(facts, own, target))?;

    let message =
        format!("the ExecStop of {owner} on host {host} would stop the node at {target}, and not its own");
    let cure = format!("write --host={own} in that line, and run systemctl daemon-reload there");
    Some(Problem::new(message).cure(cure).retry(Retry::WhenFactChanges(format!("host {host}"))))
}

/// `own` is the address that the host's node advertises. Other nodes may share its machine, so the port counts too.
fn leads_to_own_node(facts: &HostFacts, own: &Address, target: &Address) -> bool {
    let (name, _) = with_port(target);
    let is_this_machine = match target.ip() {
        Some(ip) => {
            ip.is_loopback() || facts.machine.as_deref().is_some_and(|machine| machine.has_address(ip))
        }
        None => {
            name == "localhost" || facts.machine_name().is_some_and(|own| own.eq_ignore_ascii_case(&name))
        }
    };
    let is_own_host =
        is_this_machine || is_wildcard_host(&name) || name.eq_ignore_ascii_case(&with_port(own).0);

    let port = target.port().unwrap_or(PORT);
    let listens_there = facts.setup.listen_flags.as_ref().is_some_and(|flags| flags.rpc_port() == port);
    let is_inside_container = facts.setup.mapping.is_some();
    is_own_host && (port == own.port().unwrap_or(PORT) || listens_there || is_inside_container)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_nodes_own_machine_and_port_lead_to_it() {
        let mut facts = HostFacts::new("db4", false);
        facts.setup.name = Some("plant-4".to_owned());
        let leads_home =
            |target| leads_to_own_node(&facts, &Address::new("10.0.0.4:26257"), &Address::new(target));

        for own in ["10.0.0.4:26257", "localhost:26257", "127.0.0.1:26257", "Plant-4:26257"] {
            assert!(leads_home(own), "{own}");
        }
        for other in ["10.0.0.1:26257", "plant-1:26257", "localhost:26258", "10.0.0.4:26258"] {
            assert!(!leads_home(other), "{other}");
        }
    }
}
