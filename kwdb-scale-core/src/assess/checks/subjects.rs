//! Helpers that select and name the hosts and nodes that checks examine.

use crate::assess::Context;
use crate::fact::Fact;
use crate::host_facts::{HostFacts, Machine, Owner, StoreFacts};
use crate::observation::{Means, Node};
use crate::request::Request;
use crate::topology::HostName;

pub(super) fn joining<'a>(cx: &Context<'a>) -> Vec<(&'a HostName, &'a HostFacts)> {
    cx.change.add.iter().filter_map(|host| Some((host, cx.host_facts(host)?))).collect()
}

#[derive(Clone, Copy)]
pub(super) struct Joining<'a> {
    pub(super) host: &'a HostName,
    pub(super) facts: &'a HostFacts,
    pub(super) machine: &'a Machine,
}

pub(super) fn joining_machines<'a>(cx: &Context<'a>) -> Vec<Joining<'a>> {
    let all = cx.change.add.iter().filter_map(|host| {
        let facts = cx.host_facts(host)?;
        Some(Joining { host, facts, machine: facts.machine.as_deref()? })
    });
    all.collect()
}

pub(super) fn lacks_unit(facts: &HostFacts) -> bool {
    facts.machine.as_deref().is_some_and(|machine| {
        machine.unit == Fact::Known(None) && matches!(machine.owner, Owner::Systemd { .. })
    })
}

/// Returns `true` if the request installs KWDB on this host. Checks that need the installation are then
/// deferred until just before the node's first start.
pub(crate) fn is_installed_by(request: &Request, facts: &HostFacts) -> bool {
    request.options.install.is_some()
        && facts.machine.as_deref().is_some_and(|machine| {
            machine.unit == Fact::Known(None) && !matches!(machine.owner, Owner::Container { .. })
        })
}

/// Formats a node as `node 4 at 10.0.0.4:26257`.
pub(super) fn name(node: &Node) -> String {
    match node.address.known() {
        Some(address) => format!("{} at {address}", node.id),
        None => node.id.to_string(),
    }
}

pub(super) fn comma_separated(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Returns the cure for a failed inspection. It is generic, because the finding already contains the error.
pub(super) fn reinspect_cure(host: &HostName) -> String {
    format!("fix that error, then check host {host} again")
}

/// Returns `true` if nodes are marked by commands on hosts, which is assumed unless the caller reports
/// otherwise.
pub(super) fn marks_on_hosts(cx: &Context<'_>) -> bool {
    cx.obs.means.as_ref().is_none_or(Means::marks_on_hosts)
}

/// Returns the host of a node and its first store, if that store has the node's address in it.
pub(super) fn own_first_store<'a>(cx: &Context<'a>, node: &Node) -> Option<(&'a HostName, &'a StoreFacts)> {
    let host = cx.hosts.host_of(node)?;
    let store = cx.host_facts(host)?.stores.first()?;
    let advertised = store.advertised.known()?.as_ref()?;
    (node.address.known() == Some(advertised)).then_some((host, store))
}
