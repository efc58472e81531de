//! Warns of what the start command in a unit or container may do. The check `process-owner` refuses what is
//! certain.

use super::owner::accepted_start_line;
use super::service::{advised_join_flag, join_cure, join_flag, locate_join_list, running_unit};
use super::subjects::{Joining, comma_separated, joining_machines};
use super::{Check, Input, Problem, Severities, When};
use crate::assess::{Context, Severity};
use crate::host_facts::Owner;
use crate::observation::Node;
use crate::topology::{Address, HostName, NodeClass, with_port};

pub(super) const HOST_JOIN: Check = Check {
    name: "host-join",
    what: "the `--join` of a new node's unit or container names a member, and no removed node before it",
    source: "a node joins whichever cluster answers there (observed)",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Round],
    run: find_unknown_joins,
    ..Check::DEFAULT
};

/// Finds new nodes whose unit or container names no member in its `--join`. The check does not connect to
/// those addresses to identify them, because that could send credentials to another cluster.
fn find_unknown_joins(cx: &Context<'_>) -> Vec<Problem> {
    let members = Vec::from_iter(cx.obs.of_class(NodeClass::Member));

    let mut found = Vec::new();
    for new in joining_machines(cx) {
        let Some(line) = accepted_start_line(cx, new.facts) else { continue };
        let earlier_hosts = cx.change.add.iter().take_while(|host| *host != new.host);
        let earlier = Vec::from_iter(earlier_hosts.filter_map(|host| cx.request.inventory.hosts.get(host)));
        let is_member = |address: &Address| {
            earlier.iter().any(|host| host.address == *address)
                || members.iter().any(|member| leads_to(cx, address, member))
        };
        if let Some(first_member) = line.join.iter().position(is_member) {
            found.extend(removed_address_problem(cx, &new, line.join.split_at(first_member).0));
            continue;
        }

        let message = format!(
            "{} of host {} has no member in its --join ({}), so it may join another cluster, or none",
            new.machine.owner,
            new.host,
            comma_separated(&line.join)
        );
        let cure = format!(
            "unless that leads to this cluster, as a load balancer may, write {}",
            advised_join_flag(cx)
        );
        found.push(Problem::new(message).cure(cure));
    }
    found
}

/// A node joins the cluster that answers at the first address, and asks no other. `asked_first` are the addresses
/// before that of the first member.
fn removed_address_problem(cx: &Context<'_>, new: &Joining<'_>, asked_first: &[Address]) -> Option<Problem> {
    let own = cx.request.inventory.hosts.get(new.host).map(|host| &host.address);
    let is_removed = |address: &&Address| {
        Some(*address) != own && cx.obs.of_class(NodeClass::Removed).any(|node| leads_to(cx, address, node))
    };
    let address = asked_first.iter().find(is_removed)?;

    let message = format!(
        "the --join in {} of host {} names {address} before any member; that node is removed, and the new one \
         would join any other cluster that answers there",
        new.machine.owner, new.host
    );
    Some(Problem::new(message).cure(join_cure(cx, new.facts)))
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

pub(super) const HOST_START_UNKNOWN: Check = Check {
    name: "host-start-unknown",
    what: "the address and the release that a new node's unit or container would start are known",
    source: "a variable or a wrapper can hide them",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_unknown_starts,
    ..Check::DEFAULT
};

/// Finds units and containers of new nodes whose start command does not show the advertised address or the
/// release.
fn find_unknown_starts(cx: &Context<'_>) -> Vec<Problem> {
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

/// Describes where the `--join` of a host's unit is set, if it names nodes that have left, and no other member `after`
/// the change.
fn locate_stale_join_list(cx: &Context<'_>, host: &HostName, after: &[&Address]) -> Option<String> {
    let facts = cx.host_facts(host)?;
    // deploy.sh writes the address of one member, and only the first new node has none to choose that stays.
    if facts.script.is_some() && cx.change.add.contains(host) {
        let is_stale = cx.staying.is_empty() && cx.change.add.first() == Some(host);
        return is_stale.then(|| locate_join_list(facts));
    }

    let is_new_unit =
        cx.change.add.contains(host) && matches!(facts.machine.as_deref()?.owner, Owner::Systemd { .. });
    let line =
        if is_new_unit { accepted_start_line(cx, facts)? } else { running_unit(facts)?.starts.as_ref()? };

    let own = &cx.request.inventory.hosts.get(host)?.address;
    let others = Vec::from_iter(line.join.iter().filter(|address| *address != own));
    let has_left = |address: &&Address| {
        !after.contains(address) && cx.obs.nodes.values().any(|node| node.address.known() == Some(address))
    };
    (!others.is_empty() && others.iter().all(has_left)).then(|| locate_join_list(facts))
}

pub(super) const JOIN_LISTS: Check = Check {
    name: "join-lists",
    what: "the `--join` of every remaining unit still names a member",
    source: "the installer names only its own node",
    severities: Severities::for_removals(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_join_lists,
    ..Check::DEFAULT
};

/// Finds members and new hosts whose `--join` names only nodes that leave or have left.
fn check_join_lists(cx: &Context<'_>) -> Vec<Problem> {
    let new = cx.change.add.iter().filter_map(|host| Some(&cx.request.inventory.hosts.get(host)?.address));
    let addresses_after: Vec<&Address> =
        cx.staying.iter().filter_map(|node| node.address.known()).chain(new).collect();
    let hosts = cx.staying.iter().filter_map(|node| cx.hosts.host_of(node)).chain(&cx.change.add);
    let places = Vec::from_iter(hosts.filter_map(|host| locate_stale_join_list(cx, host, &addresses_after)));
    if places.is_empty() {
        return Vec::new();
    }

    vec![Problem::new("after the change, the --join of some members names no member").cure(format!(
        "write {} in {}, and run systemctl daemon-reload there; no restart is needed",
        join_flag(addresses_after),
        places.join(", ")
    ))]
}
