//! Resolves a request to a membership change: looks up the named nodes and hosts, and omits what is already
//! done.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::batches::in_batches;
use super::remedy::{AWAIT_REPAIR, cure_for_empty};
use super::{Choice, Finding, Membership, Remedy, Retry, Severity};
use crate::assess::details::Details;
use crate::fact::Fact;
use crate::observation::gone::is_down;
use crate::observation::{HostMap, Node, Observation};
use crate::request::{Finish, Goal, Inventory, NodeRef, Request};
use crate::topology::{Address, HostName, NodeClass, NodeId};

pub(super) const TARGETS: &str = "targets-known";
pub(super) const HOSTS: &str = "hosts-known";
/// Name of the check that reports the parts of a request that are already done.
pub(super) const ALREADY: &str = "already-so";

/// Resolves the names in a request to nodes and hosts. Parts of the request that are already done are omitted
/// and reported.
///
/// The findings belong to the checks `targets-known` and `hosts-known` (refusals) and `already-so`
/// (information). If there is a refusal, the change must not be carried out.
pub fn resolve(obs: &Observation, request: &Request) -> (Membership, Vec<Finding>) {
    resolve_with_details(obs, &Details::default(), &as_repair_if_needed(request, obs))
}

/// Returns the request that is planned for an observation.
///
/// That is the request itself, with two exceptions:
///
/// * If it has [`unlisted_gone`](crate::request::Options::unlisted_gone) and an unlisted node is
///   dead, it becomes a repair, which adds the missing hosts and removes the dead nodes. Unlisted live nodes are
///   left for the next plan.
/// * If as many nodes would leave together as a time-series range has replicas, it gets a smaller
///   [batch](crate::request::Options::batch). If as many hosts join too, it goes [one by one](Goal::one_by_one).
pub fn for_observation<'a>(request: &'a Request, obs: &Observation) -> Cow<'a, Request> {
    let request = as_repair_if_needed(request, obs);
    let (change, _) = resolve_with_details(obs, &Details::default(), &request);
    in_batches(obs, &request, &change).map_or(request, Cow::Owned)
}

pub(super) fn as_repair_if_needed<'a>(request: &'a Request, obs: &Observation) -> Cow<'a, Request> {
    let Some(members) = request.operation.members() else { return Cow::Borrowed(request) };
    if !request.options.unlisted_gone {
        return Cow::Borrowed(request);
    }

    let map = HostMap::new(obs, &request.inventory);
    let is_unlisted = |node: &Node| {
        node.address.known().is_some() && map.host_of(node).is_none_or(|host| !members.contains(host))
    };
    let dead = obs.nodes.values().filter(|node| node.is_silent() && is_unlisted(node));
    let nodes = Vec::from_iter(dead.map(|node| NodeRef::Id(node.id)));
    if nodes.is_empty() {
        return Cow::Borrowed(request);
    }

    let hosts = Vec::from_iter(members.iter().filter(|host| map.nodes_on(host).is_empty()).cloned());
    let goal =
        if hosts.is_empty() { Goal::ScaleInGone { nodes } } else { Goal::ReplaceGone { nodes, hosts } };
    Cow::Owned(request.with_goal(goal))
}

/// Turns a request into the hosts to add and the nodes to remove. Also returns what is wrong with the request
/// or is done already.
pub(super) fn resolve_with_details(
    obs: &Observation,
    details: &Details,
    request: &Request,
) -> (Membership, Vec<Finding>) {
    let mut resolver = Resolver {
        obs,
        details,
        inventory: &request.inventory,
        hosts: HostMap::new(obs, &request.inventory),
        finish: request.options.finish,
        is_repair: request.operation.is_repair(),
        is_one_by_one: request.operation.is_one_by_one(),
        has_hooks: !request.options.hooks.is_empty(),
        gone: Vec::new(),
        findings: Vec::new(),
    };

    if let Fact::Unknown(why) = &obs.membership {
        resolver.refuse(
            TARGETS,
            format!("the members of the cluster are unknown: {why}"),
            None,
            Retry::NeedsPerson,
        );
        return (Membership::new(Vec::new(), Vec::new()), resolver.findings);
    }

    let change = resolve_goal(&mut resolver, &request.operation);
    (change, resolver.findings)
}

fn resolve_goal(resolver: &mut Resolver<'_>, goal: &Goal) -> Membership {
    match goal {
        Goal::ScaleOut { hosts } => {
            Membership::new(resolver.hosts_to_add(hosts, DeadMember::Refuse), Vec::new())
        }
        Goal::ScaleIn { nodes } => Membership::new(Vec::new(), resolver.nodes_to_remove(nodes)),
        Goal::Replace { nodes, hosts } | Goal::ReplaceOneByOne { nodes, hosts } => {
            let change = Membership::new(
                resolver.hosts_to_add(hosts, DeadMember::Refuse),
                resolver.nodes_to_remove(nodes),
            );
            resolver.require_nodes_and_hosts(nodes, hosts);
            resolver.refuse_self_replacement(hosts, &change.remove);
            change
        }
        Goal::ScaleInGone { nodes } => Membership::new(Vec::new(), resolver.nodes_to_remove(nodes)),
        Goal::ReplaceGone { nodes, hosts } => {
            let remove = resolver.nodes_to_remove(nodes);
            // The new machine may have the address of a dead one.
            resolver.gone.clone_from(&remove);
            let change = Membership::new(resolver.hosts_to_add(hosts, DeadMember::Refuse), remove);
            resolver.require_nodes_and_hosts(nodes, hosts);
            change
        }
        Goal::Reach { members } | Goal::ReachOneByOne { members } => resolver.change_to_reach(members),
    }
}

struct Resolver<'a> {
    obs: &'a Observation,
    details: &'a Details,
    inventory: &'a Inventory,
    hosts: HostMap<'a>,
    finish: Finish,
    /// `true` if the machines of the leaving nodes will not come back.
    is_repair: bool,
    is_one_by_one: bool,
    has_hooks: bool,
    /// Dead nodes whose addresses new hosts may reuse.
    gone: Vec<NodeId>,
    findings: Vec<Finding>,
}

/// The treatment of a named host that belongs to a member that is down.
#[derive(Clone, Copy, Eq, PartialEq)]
enum DeadMember {
    /// Count the host as a member already.
    Accept,
    Refuse,
}

enum Occupant<'a> {
    Free,
    Member(&'a Node),
    /// The address belongs to several nodes, or to one that is not a live member. The refusal is already
    /// recorded.
    Refused,
}

impl<'a> Resolver<'a> {
    fn refuse(&mut self, check: &str, message: String, cure: Option<String>, retry: Retry) {
        let mut finding = Finding::new(check, Severity::Refuse, message).retry(retry);
        finding.cure = cure;
        self.findings.push(finding);
    }

    fn suggest(&mut self, remedies: Vec<Remedy>) {
        if let Some(last) = self.findings.last_mut() {
            last.remedies = remedies;
        }
    }

    fn report_already_done(&mut self, message: String) {
        self.findings.push(Finding::new(ALREADY, Severity::Info, message));
    }

    /// Returns the configured address of a host. Records a refusal if it has none, or shares it.
    fn look_up_address(&mut self, host: &HostName) -> Option<&'a Address> {
        let inventory = self.inventory;
        let Some(entry) = inventory.hosts.get(host) else {
            self.refuse_unknown_host(host);
            return None;
        };

        let sharing: Vec<_> = inventory
            .hosts
            .iter()
            .filter(|(_, other)| other.address == entry.address)
            .map(|(name, _)| name.as_str())
            .collect();
        if sharing.len() > 1 {
            let message = format!("hosts {} have one address, {}", list_or_none(&sharing), entry.address);
            let cure = "give each host its own address in the configuration".to_owned();
            self.refuse(HOSTS, message, Some(cure), Retry::NeedsPerson);
            return None;
        }
        Some(&entry.address)
    }

    /// Refuses a host that is not configured, and guesses which one the user meant.
    fn refuse_unknown_host(&mut self, host: &HostName) {
        if let Some(there) = self.name_at_address(&Address::new(host.as_str())) {
            let cure = Some(format!("name {there}"));
            self.refuse(HOSTS, format!("{host} is the address of {there}"), cure, Retry::NeedsPerson);
            return;
        }

        let known: Vec<_> = self.inventory.hosts.keys().map(HostName::as_str).collect();
        let hint = similar_name(host.as_str(), &known).map(|near| format!("; did you mean {near}?"));
        let message = format!("{host} is not in the configuration{}", hint.unwrap_or_default());
        let cure = format!("{}, or name one of: {}", Choice::DescribeHost, list_or_none(&known));
        self.refuse(HOSTS, message, Some(cure), Retry::NeedsPerson);
        self.suggest(vec![Remedy::Choose(Choice::DescribeHost)]);
    }

    /// Returns the name of the host or node at `address`, for users who pass an address instead of a name.
    fn name_at_address(&self, address: &Address) -> Option<String> {
        let host = self.inventory.host_at(address).map(ToString::to_string);
        host.or_else(|| self.obs.at_address(address).first().map(|node| node.id.to_string()))
    }

    /// Returns the `hosts` that have no member yet, and reports the others.
    fn hosts_to_add(&mut self, hosts: &[HostName], dead_member: DeadMember) -> Vec<HostName> {
        let mut seen = BTreeSet::new();
        let mut add = Vec::new();
        for host in hosts {
            if !seen.insert(host) {
                let message = format!("host {host} is named twice");
                self.refuse(HOSTS, message, Some("name each host once".to_owned()), Retry::NeedsPerson);
                continue;
            }

            let Some(address) = self.look_up_address(host) else { continue };
            match self.occupant(host, address, dead_member) {
                Occupant::Free => add.push(host.clone()),
                Occupant::Member(node) => {
                    self.report_already_done(format!(
                        "host {host} is already a member: {} at {address}",
                        node.id
                    ));
                }
                Occupant::Refused => {}
            }
        }
        add
    }

    /// Finds the node that already advertises the address of a joining host. Records a refusal unless the
    /// address is free, or is that of a member.
    fn occupant(&mut self, host: &HostName, address: &Address, dead_member: DeadMember) -> Occupant<'a> {
        let mut there = self.hosts.nodes_on(host);
        there.retain(|n| !self.gone.contains(&n.id));
        let Some((first, rest)) = there.split_first() else {
            return self.occupant_for_sql(host, address);
        };
        if !rest.is_empty() {
            self.refuse_ambiguous(HOSTS, host, address, &there);
            return Occupant::Refused;
        }

        let id = first.id;
        let (what, cure) = match first.class {
            NodeClass::Member => return Occupant::Member(first),
            NodeClass::Dead if dead_member == DeadMember::Accept => return Occupant::Member(first),
            NodeClass::Dead => ("a member that is down", cure_for_address_of_dead_node(id)),
            // The node is marked and empty, but was left running or restarted on its old store. Waiting does
            // not help, because it never stops by itself.
            NodeClass::Leaving if first.is_drained() => {
                ("decommissioned and empty, but still running", cure_for_empty(id, self.details))
            }
            NodeClass::Leaving if first.is_silent() => ("being decommissioned", AWAIT_REPAIR.to_owned()),
            NodeClass::Leaving => {
                ("being decommissioned", "wait until it is removed, or recommission it".to_owned())
            }
            NodeClass::Removed | NodeClass::Unknown => {
                ("of unknown class", "observe again when the cluster can be read".to_owned())
            }
        };

        let message = format!("host {host}: {address} belongs to {id}, which is {what}");
        self.refuse(HOSTS, message, Some(cure), Retry::WhenFactChanges(format!("class of {id}")));
        if first.is_drained() {
            self.suggest(Remedy::for_empty(self.obs, self.details, vec![id]));
        }
        Occupant::Refused
    }

    /// Refuses a joining host whose address is already the SQL address of a node. Otherwise returns that the
    /// address is free.
    fn occupant_for_sql(&mut self, host: &HostName, address: &Address) -> Occupant<'a> {
        let stays = |node: &&Node| node.class != NodeClass::Removed && !self.gone.contains(&node.id);
        let mut nodes = self.obs.nodes.values().filter(stays);
        let Some(node) = nodes.find(|node| node.sql_address.known() == Some(address)) else {
            return Occupant::Free;
        };

        let message = format!("host {host}: {address} is the SQL address of {}", node.id);
        self.refuse(HOSTS, message, Some("give the host another address".to_owned()), Retry::NeedsPerson);
        Occupant::Refused
    }

    fn refuse_ambiguous(&mut self, check: &str, host: &HostName, address: &Address, nodes: &[&Node]) {
        let names: Vec<String> = nodes.iter().map(|n| format!("{} ({})", n.id, n.class)).collect();
        let message =
            format!("host {host}: {address} is advertised by several nodes: {}", list_or_none(&names));
        let cure = "name the node by its id".to_owned();
        self.refuse(check, message, Some(cure), Retry::NeedsPerson);
    }

    /// Returns the named nodes that still have to be removed, and reports the others. A node that is marked,
    /// empty and still running (`is_drained`) only needs its stop, so it is done if the request leaves nodes
    /// running.
    fn nodes_to_remove(&mut self, refs: &[NodeRef]) -> Vec<NodeId> {
        let mut remove = Vec::new();
        for id in self.distinct_nodes(refs) {
            match self.obs.nodes.get(&id) {
                Some(node) if node.class == NodeClass::Removed => {
                    let hooks = if self.has_hooks { ", so no hook runs for it" } else { "" };
                    self.report_already_done(format!("{id} is already removed{hooks}"));
                }
                // The check `gone-down` refuses the node if it is still running.
                Some(_) if self.is_repair => remove.push(id),
                Some(node) if node.is_drained() && self.finish == Finish::LeaveDrained => {
                    self.report_already_done(format!("{id} is already empty, and was left running"));
                }
                Some(node) if node.is_drained() => {
                    self.report_already_done(format!(
                        "{id} is already decommissioned and empty; that is checked again before it is \
                         stopped"
                    ));
                    remove.push(id);
                }
                _ => remove.push(id),
            }
        }
        remove
    }

    /// Looks up the named nodes. Records a refusal for each that is unknown or named twice.
    fn distinct_nodes(&mut self, refs: &[NodeRef]) -> Vec<NodeId> {
        let mut named: Vec<(NodeId, &NodeRef)> = Vec::new();
        for reference in refs {
            let Some(node) = self.look_up_node(reference) else { continue };
            if let Some((_, first)) = named.iter().find(|(id, _)| *id == node.id) {
                let message = format!("{} is named twice: {first} and {reference}", node.id);
                self.refuse(TARGETS, message, Some("name each node once".to_owned()), Retry::NeedsPerson);
                continue;
            }
            named.push((node.id, reference));
        }
        named.into_iter().map(|(id, _)| id).collect()
    }

    /// Returns the node that a request names by its id or its host. Records a refusal if there is none, or
    /// several.
    fn look_up_node(&mut self, reference: &NodeRef) -> Option<&'a Node> {
        let obs = self.obs;
        match reference {
            NodeRef::Id(id) => {
                let node = obs.nodes.get(id);
                if node.is_none() {
                    let message = format!("there is no node {}", id.0);
                    let cure = format!("name one of: {}", self.list_known_nodes());
                    self.refuse(TARGETS, message, Some(cure), Retry::NeedsPerson);
                }
                node
            }
            NodeRef::Host(host) => {
                let address = self.look_up_address(host)?;
                let mut on_host = self.hosts.nodes_on(host);
                if self.is_repair && on_host.iter().any(|n| is_down(obs, n)) {
                    // A new machine may have taken over the address, so consider only the dead nodes.
                    on_host.retain(|n| is_down(obs, n));
                }

                match on_host.as_slice() {
                    [one] => Some(*one),
                    [] => self.former_node(host, address),
                    several => {
                        self.refuse_ambiguous(TARGETS, host, address, several);
                        None
                    }
                }
            }
        }
    }

    /// Handles a leaving host that has no node now. Returns the removed node that it last had, or else
    /// records a refusal.
    fn former_node(&mut self, host: &HostName, address: &Address) -> Option<&'a Node> {
        let obs = self.obs;
        let without_address: Vec<String> = obs
            .nodes
            .values()
            .filter(|n| n.class != NodeClass::Removed && n.address.known().is_none())
            .map(|n| n.id.to_string())
            .collect();

        // A node whose address is unknown might be on this host.
        let removed = self.hosts.removed_from(host).pop();
        if without_address.is_empty() && removed.is_some() {
            return removed;
        }

        let mut message = format!("no node advertises {address}, the address of host {host}");
        if !without_address.is_empty() {
            message.push_str(&format!("; the address of {} is unknown", list_or_none(&without_address)));
        }
        let cure = format!(
            "configure the host with the address that its node advertises, or name the node by its id: {}",
            self.list_known_nodes()
        );
        self.refuse(TARGETS, message, Some(cure), Retry::NeedsPerson);
        None
    }

    fn list_known_nodes(&self) -> String {
        let all: Vec<String> = self
            .obs
            .nodes
            .values()
            .filter(|n| n.class != NodeClass::Removed)
            .map(|n| match n.address.known() {
                Some(address) => format!("{} at {address}", n.id.0),
                None => n.id.0.to_string(),
            })
            .collect();
        list_or_none(&all)
    }

    fn require_nodes_and_hosts(&mut self, nodes: &[NodeRef], hosts: &[HostName]) {
        if hosts.is_empty() || nodes.is_empty() {
            let message = "a replacement names at least one node that leaves and one host that joins";
            let cure = "ask for a scale-in or a scale-out instead";
            self.refuse(TARGETS, message.to_owned(), Some(cure.to_owned()), Retry::NeedsPerson);
        }
    }

    fn refuse_self_replacement(&mut self, hosts: &[HostName], remove: &[NodeId]) {
        for host in hosts {
            for node in self.hosts.nodes_on(host) {
                let id = node.id;
                if remove.contains(&id) {
                    let message = format!("{id} cannot be replaced by its own host {host}");
                    let cure = if node.class == NodeClass::Dead {
                        cure_for_address_of_dead_node(id)
                    } else if self.is_one_by_one {
                        // The node writes until it stops, so the user cannot yet consent to clearing the
                        // files that it will leave.
                        format!(
                            "name another host now: once {id} has left, {host} can be named in the next \
                             plan, with its old data cleared"
                        )
                    } else {
                        "name another host, or give the new node another address".to_owned()
                    };
                    self.refuse(HOSTS, message, Some(cure), Retry::NeedsPerson);
                }
            }
        }
    }

    /// Returns the change that adds the missing hosts of `members`, and removes the nodes of all other hosts.
    fn change_to_reach(&mut self, members: &[HostName]) -> Membership {
        let add = self.hosts_to_add(members, DeadMember::Accept);
        // A member list is expected to name existing members, so do not report them.
        self.findings.retain(|finding| finding.check != ALREADY);

        let wanted: BTreeSet<&Address> =
            members.iter().filter_map(|h| self.inventory.hosts.get(h)).map(|h| &h.address).collect();
        let mut remove = Vec::new();
        for node in self.obs.nodes.values() {
            match (node.class, node.address.known()) {
                (NodeClass::Removed | NodeClass::Leaving, _) => {}
                (_, Some(address)) if wanted.contains(address) => {}
                (_, Some(_)) => remove.push(node.id),
                (_, None) => {
                    let message = format!(
                        "the address of {} is unknown, so it cannot be matched with the listed members",
                        node.id
                    );
                    let cure = "observe again, or ask for a scale-in by node id".to_owned();
                    self.refuse(
                        TARGETS,
                        message,
                        Some(cure),
                        Retry::WhenFactChanges(format!("address of {}", node.id)),
                    );
                }
            }
        }
        Membership::new(add, remove)
    }
}

fn cure_for_address_of_dead_node(id: NodeId) -> String {
    format!(
        "bring {id} back on its own store, or give the host another address; if its store is lost for good, \
         replace it with --gone"
    )
}

/// Returns the one known name that differs from `name` in the case of its letters or in one character. `None`
/// if several do.
fn similar_name<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    if let Some(same) = known.iter().find(|other| other.to_lowercase() == name.to_lowercase()) {
        return Some(same);
    }

    let mut similar = known.iter().filter(|other| differs_by_one(name, other));
    let first = similar.next()?;
    similar.next().is_none().then_some(first)
}

/// Returns `true` if the names differ by at most one inserted, deleted or replaced character.
fn differs_by_one(one: &str, other: &str) -> bool {
    let common = one.chars().zip(other.chars()).take_while(|(a, b)| a == b).count();
    let tail = |name: &str, skipped: usize| name.chars().skip(common + skipped).collect::<String>();

    let is_replaced = tail(one, 1) == tail(other, 1);
    let is_deleted = tail(one, 1) == tail(other, 0);
    let is_inserted = tail(one, 0) == tail(other, 1);
    is_replaced || is_deleted || is_inserted
}

fn list_or_none<S: AsRef<str>>(items: &[S]) -> String {
    if items.is_empty() {
        return "none".to_owned();
    }
    items.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::similar_name;

    #[test]
    fn suggests_a_similar_host_name_only_if_it_is_unambiguous() {
        let known = ["n1", "n2", "n10", "db-west"];
        assert_eq!(similar_name("N1", &known), Some("n1"));
        assert_eq!(similar_name("db-wst", &known), Some("db-west"));
        assert_eq!(similar_name("db_west", &known), Some("db-west"));
        assert_eq!(similar_name("n100", &known), Some("n10"));
        assert_eq!(similar_name("n7", &known), None, "n1 and n2 are equally similar");
        assert_eq!(similar_name("elsewhere", &known), None);
        assert_eq!(similar_name("", &known), None);
    }
}
