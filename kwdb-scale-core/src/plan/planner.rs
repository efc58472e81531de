//! The planner, which turns an observation, a request and a policy into a plan or a refusal. It is
//! synchronous and deterministic.

use std::collections::BTreeSet;

use super::refusal::Refusal;
use crate::assess::details::Details;
use crate::assess::{
    Assessment, Finding, Membership, OldDataOf, OperationKind, Retry, Round, Severity, assess_with,
    enables_unit, for_observation, is_foreign, is_installed_by, leaving_first, lowers_dead_time,
    most_at_once, rounds, switches_rebalance_off, switches_repair_on,
};
use crate::fact::Fact;
use crate::hook::Hook;
use crate::host_facts::{HostFacts, StoreContent, StoreFacts};
use crate::observation::gone::started_at;
use crate::observation::{HostMap, Node, Observation};
use crate::plan::{Fingerprint, Leaving, OldDirectory, OldEntry, Plan, SCHEMA, Step};
use crate::policy::{
    LOW_TIME_UNTIL_DEAD_TEXT, Policy, RATE_SETTINGS, TIME_UNTIL_DEAD, TS_DEAD_REBALANCE, TS_REBALANCE,
};
use crate::request::{Finish, NodeRef, OldData, Redistribution, Request};
use crate::topology::{Address, Gateway, HostName, NodeClass, NodeId, StartMode};

/// Maximum number of addresses in a `--join` list. KWDB's manual advises three to five.
const MAX_JOIN_LIST: usize = 5;
/// A shorter `--join` list is filled up to this length with members that leave later.
const MIN_JOIN_LIST: usize = 3;

/// Runs the checks and makes a plan.
///
/// The same input gives the same plan, byte for byte. A request that is already fulfilled gives an empty
/// plan.
///
/// # Errors
/// [`Refusal`] with every finding, when one of them refuses.
pub fn plan_with(
    observation: &Observation,
    details: &Details,
    request: &Request,
    policy: &Policy,
) -> Result<Plan, Refusal> {
    plan_assessed(observation, assess_with(observation, details, request, policy), request, policy)
}

/// Makes a plan from the assessment of a request, to which the caller may have added findings.
///
/// # Errors
/// As [`plan_with`].
pub fn plan_assessed(
    observation: &Observation,
    assessment: Assessment,
    request: &Request,
    policy: &Policy,
) -> Result<Plan, Refusal> {
    let request = for_observation(request, observation);
    let refusal = |findings| Refusal::of(findings, observation, &request);

    let Assessment { change, mut findings, time_budget, .. } = assessment;
    if findings.iter().any(|f| f.severity == Severity::Refuse) {
        return Err(refusal(findings));
    }

    let mut plan = match build_plan(observation, &request, policy, change, &findings, time_budget) {
        Ok(plan) => plan,
        Err(why) => {
            findings.push(unknown_fact_finding(&why));
            return Err(refusal(findings));
        }
    };

    // A plan equals its stored form, which has no remedies.
    for finding in &mut findings {
        finding.remedies.clear();
    }

    // The id covers the findings too.
    plan.findings = findings;
    plan.id = plan.content_id().map_err(|e| {
        let finding = unknown_fact_finding(&format!("the plan cannot be written: {e}"));
        refusal(vec![finding])
    })?;
    Ok(plan)
}

/// Makes a plan without steps, which only names the cluster in a journal. No check can refuse it.
///
/// # Errors
/// Names a fact of the cluster that is unknown.
pub fn plan_nothing(observation: &Observation, request: &Request, policy: &Policy) -> Result<Plan, String> {
    let mut plan =
        build_plan(observation, request, policy, Membership::new(Vec::new(), Vec::new()), &[], None)?;
    plan.id = plan.content_id().map_err(|error| error.to_string())?;
    Ok(plan)
}

fn unknown_fact_finding(what: &str) -> Finding {
    Finding::new("plan-facts", Severity::Refuse, format!("a fact that the plan needs is unknown: {what}"))
        .cure("try again when that can be read")
        .retry(Retry::WhenFactChanges(what.to_owned()))
}

fn require_known<T: Clone>(fact: &Fact<T>, what: &str) -> Result<T, String> {
    match fact {
        Fact::Known(value) => Ok(value.clone()),
        Fact::Unknown(why) => Err(format!("{what}: {why}")),
    }
}

/// Builds a plan without its id and its findings, which the caller adds. The error names an unknown fact.
fn build_plan(
    observation: &Observation,
    request: &Request,
    policy: &Policy,
    change: Membership,
    findings: &[Finding],
    time_budget: Option<String>,
) -> Result<Plan, String> {
    let cluster_id = require_known(&observation.cluster_id, "cluster id")?;
    let start_mode = require_known(&observation.start_mode(), "start mode")?;
    let removed: BTreeSet<NodeId> = change.remove.iter().copied().collect();
    let gateways = gateways(observation, request, &removed);
    // A repair needs two members to confirm that the nodes are dead.
    if request.operation.is_repair() && !removed.is_empty() && gateways.len() < 2 {
        return Err("the addresses of two healthy members that stay".to_owned());
    }

    let hosts = HostMap::new(observation, &request.inventory);
    let mut leaving = Vec::new();
    for id in &change.remove {
        let node = observation.nodes.get(id).ok_or_else(|| format!("node {}", id.0))?;
        leaving.push(leaving_node(node, &hosts, request, &change)?);
    }
    leaving.sort_by_key(|l| l.node);

    // Nodes whose decommission is taken over are marked already, but count as members before the plan.
    let taken_over = if request.takes_over() { leaving.len() } else { 0 };
    let members_before = observation.counted_members() + taken_over;
    let members_after = count_members_after(observation, &change);

    let steps = match change.kind {
        OperationKind::Nothing => Vec::new(),
        _ => plan_steps(observation, request, &change, &start_mode, &gateways, &leaving, time_budget)?,
    };

    Ok(Plan {
        schema: SCHEMA.to_owned(),
        id: String::new(),
        cluster_id,
        request: request.clone(),
        fingerprint: Fingerprint::of(observation, findings),
        known_ids: observation.nodes.keys().copied().collect(),
        most_at_once: most_at_once(observation, request, &change),
        change,
        policy: policy.clone(),
        findings: Vec::new(),
        start_mode,
        members_before,
        members_after,
        gateways,
        leaving,
        steps,
    })
}

fn count_members_after(observation: &Observation, change: &Membership) -> usize {
    // A node that was left drained is already not counted, so do not subtract it.
    let leaving = change.remove.iter().filter_map(|id| observation.nodes.get(id));
    let counted = leaving.filter(|node| node.decommissioning == Fact::Known(false)).count();
    (observation.counted_members() + change.add.len()).saturating_sub(counted)
}

/// Returns the step that clears a removed node's data on `host`, if the request allows that and there is any.
///
/// The error names a fact that is unknown.
fn clear_data_step(obs: &Observation, request: &Request, host: &HostName) -> Result<Option<Step>, String> {
    let Some(found) = OldDataOf::to_clear(&HostMap::new(obs, &request.inventory), request, host) else {
        return Ok(None);
    };
    if found.nodes.is_empty() {
        return Err(format!("whose data host {host} holds"));
    }

    let moves_aside = request.options.old_data == OldData::MoveAside;
    let directories = found.in_use.iter().map(|store| OldDirectory {
        entries: old_entries(obs, host, store),
        path: store.path.clone(),
        aside: if moves_aside { found.aside(store) } else { None },
    });
    Ok(Some(Step::ClearData {
        host: host.clone(),
        nodes: found.nodes.iter().map(|n| n.id).collect(),
        stores: found.nodes.iter().flat_map(|n| n.stores.keys().copied()).collect(),
        directories: directories.collect(),
    }))
}

fn old_entries(obs: &Observation, host: &HostName, store: &StoreFacts) -> Vec<OldEntry> {
    let Fact::Known(StoreContent::InUse(names)) = &store.content else { return Vec::new() };
    names
        .iter()
        .map(|name| OldEntry { name: name.clone(), foreign: is_foreign(obs, host, &store.path, name) })
        .collect()
}

/// Returns the step that installs KWDB on `host`, if the request has `--install` and the host has no unit
/// yet.
fn install_step(obs: &Observation, request: &Request, host: &HostName) -> Result<Option<Step>, String> {
    let Some(facts) =
        obs.hosts.get(host).and_then(Fact::known).filter(|facts| is_installed_by(request, facts))
    else {
        return Ok(None);
    };

    let unread = || format!("what to install on host {host}: the observation was not made for this request");
    // The first `?` fails if the observation has not worked out what to install, and the second if it found
    // the installation impossible.
    let installation = facts.setup.installation.clone().ok_or_else(unread)??;
    Ok(Some(Step::Install { host: host.clone(), installation }))
}

/// Returns [a plan's gateways](Plan::gateways), for callers that need them before there is a plan. `removed`
/// are the leaving nodes.
///
/// Gateways are the live members that stay and are not draining. Those whose host can run authenticated
/// commands come first, then the order is by id. A one-by-one replacement also includes the nodes that leave
/// after the first round.
pub fn gateways(observation: &Observation, request: &Request, removed: &BTreeSet<NodeId>) -> Vec<Gateway> {
    let removed = leaving_first(request, removed);
    let can_mark = |host: &HostName| {
        observation.hosts.get(host).and_then(|f| f.known()).is_some_and(HostFacts::can_mark)
    };

    let has_usable_host = |gateway: &Gateway| gateway.host.as_ref().is_some_and(can_mark);

    let mut found: Vec<Gateway> = observation
        .of_class(NodeClass::Member)
        .filter(|node| !removed.contains(&node.id) && node.is_healthy() == Fact::Known(true))
        .filter(|node| node.draining == Fact::Known(false))
        .filter_map(|node| observation.gateway_of(node, &request.inventory))
        .collect();
    found.sort_by_key(|gateway| (!has_usable_host(gateway), gateway.node));

    // The commands for a gateway without a host run on the inventory's `control` host. Prefer that if no
    // gateway's host can run them, and in a one-by-one replacement, where all those hosts may leave.
    let prefers_control = !found.iter().any(has_usable_host) || request.operation.is_one_by_one();
    let only_control = prefers_control && request.inventory.control.as_ref().is_some_and(can_mark);
    if only_control {
        for gateway in &mut found {
            gateway.host = None;
        }
    }
    found
}

/// Records the facts that identify a leaving node. The error names one that is unknown.
fn leaving_node(
    node: &Node,
    hosts: &HostMap<'_>,
    request: &Request,
    change: &Membership,
) -> Result<Leaving, String> {
    let address = require_known(&node.address, "address")?;
    // If a new node joins on the dead node's host, the host now belongs to the new node.
    let host = hosts.host_of(node).filter(|host| !change.add.contains(host));
    if node.stores.is_empty() {
        return Err(format!("stores of node {}", node.id.0));
    }

    let started_at = if request.operation.is_repair() {
        // Gossip forgets a dead node, so this function falls back on the node's last status row.
        require_known(&started_at(node), "start time")?
    } else {
        require_known(&node.started_at, "start time")?
    };
    Ok(Leaving {
        node: node.id,
        stores: node.stores.keys().copied().collect(),
        host: host.cloned(),
        address,
        started_at,
    })
}

/// The candidates for the `--join` lists of new nodes, at one point of the plan.
struct JoinCandidates<'a> {
    /// Addresses of the members that stay until the end of the plan.
    stay: Vec<Address>,
    /// Members that leave later in the plan, in the order of leaving.
    leave_later: Vec<&'a Gateway>,
}

impl<'a> JoinCandidates<'a> {
    fn new(gateways: &'a [Gateway], change: &Membership) -> Self {
        let (mut leave_later, stay): (Vec<_>, Vec<_>) =
            gateways.iter().partition(|gateway| change.remove.contains(&gateway.node));
        leave_later.sort_by_key(|gateway| gateway.node);
        Self { stay: stay.into_iter().map(|gateway| gateway.address.clone()).collect(), leave_later }
    }

    fn exclude_leaving(&mut self, nodes: &[NodeId]) {
        self.leave_later.retain(|gateway| !nodes.contains(&gateway.node));
    }

    /// Returns a `--join` list. It includes members that leave later only if there are too few others.
    fn join_list(&self) -> Vec<Address> {
        let missing = MIN_JOIN_LIST.saturating_sub(self.stay.len());
        let leave_later = self.leave_later.iter().rev().take(missing).map(|gateway| &gateway.address);
        self.stay.iter().take(MAX_JOIN_LIST).chain(leave_later).cloned().collect()
    }
}

fn hook_steps<N: Clone + Into<NodeRef>>(request: &Request, hook: Hook, nodes: &[N]) -> Vec<Step> {
    if !request.options.hooks.contains(&hook) {
        return Vec::new();
    }
    nodes.iter().map(|node| Step::Hook { hook, node: node.clone().into() }).collect()
}

fn leave_steps(nodes: &[NodeId], request: &Request) -> Vec<Step> {
    let mut steps = vec![Step::Mark { nodes: nodes.to_vec() }, Step::AwaitEmpty { nodes: nodes.to_vec() }];
    steps.extend(hook_steps(request, Hook::Leaving, nodes));

    let stops = request.options.finish == Finish::Stop;
    for node in nodes.iter().copied() {
        if request.options.drain {
            steps.push(Step::Drain { node });
        }
        if stops {
            steps.push(Step::Stop { node });
        }
    }
    if stops {
        steps.extend(hook_steps(request, Hook::Removed, nodes));
    }
    steps
}

fn repair_steps(nodes: &[NodeId], request: &Request, lowers_dead_time: bool) -> Vec<Step> {
    let mut steps = vec![Step::MarkGone { nodes: nodes.to_vec() }];
    steps.extend(hook_steps(request, Hook::Leaving, nodes));
    steps.push(Step::AwaitRepair { nodes: nodes.to_vec() });

    // KWDB replaces a node's replicas once it has been down for `server.time_until_store_dead`. That is
    // lowered only here, after the joins, or the data would go to the old members instead of the new nodes.
    if lowers_dead_time {
        let name = TIME_UNTIL_DEAD.to_owned();
        steps.insert(0, Step::SetSetting { name: name.clone(), value: LOW_TIME_UNTIL_DEAD_TEXT.to_owned() });
        steps.push(Step::RestoreSetting { name });
    }

    steps.extend(hook_steps(request, Hook::Removed, nodes));
    steps
}

/// Returns all steps: change settings, add and remove nodes, wait for balance, restore settings, and verify.
fn plan_steps(
    observation: &Observation,
    request: &Request,
    change: &Membership,
    mode: &StartMode,
    gateways: &[Gateway],
    leaving: &[Leaving],
    time_budget: Option<String>,
) -> Result<Vec<Step>, String> {
    let marks_dead_nodes = request.operation.is_repair() && !leaving.is_empty();
    let settings = setting_changes(observation, request, marks_dead_nodes, time_budget)?;

    let mut steps = Vec::new();
    for setting in &settings {
        steps.push(Step::SetSetting { name: setting.name.to_owned(), value: setting.value.clone() });
    }

    steps.extend(membership_steps(observation, request, change, mode, gateways, leaving, marks_dead_nodes)?);
    // In single-replica mode the replicate queue is off: there is nothing to wait for.
    if request.options.await_balance && !change.add.is_empty() && *mode == StartMode::MultiReplica {
        steps.push(Step::AwaitBalance);
    }

    for setting in settings.iter().rev().filter(|setting| setting.is_temporary) {
        steps.push(Step::RestoreSetting { name: setting.name.to_owned() });
    }

    let left: Vec<NodeId> = leaving.iter().map(|leaving| leaving.node).collect();
    let members = observation.of_class(NodeClass::Member).map(|node| node.id);
    steps.push(Step::Verify {
        members: members.filter(|id| !left.contains(id)).collect(),
        joined: change.add.clone(),
        left,
        finish: if request.operation.is_repair() { Finish::Stop } else { request.options.finish },
    });
    Ok(steps)
}

/// A cluster setting that a plan changes before any node joins or leaves.
struct SettingChange {
    name: &'static str,
    value: String,
    /// The plan restores the old value at its end.
    is_temporary: bool,
}

/// Returns the cluster settings that the plan changes first. The error names one whose value is unknown.
fn setting_changes(
    observation: &Observation,
    request: &Request,
    marks_dead_nodes: bool,
    time_budget: Option<String>,
) -> Result<Vec<SettingChange>, String> {
    let mut changes = Vec::new();
    if switches_rebalance_off(observation, request)? {
        let is_temporary = request.options.redistribution == Redistribution::OffDuring;
        changes.push(SettingChange { name: TS_REBALANCE, value: "false".to_owned(), is_temporary });
    }
    if marks_dead_nodes && switches_repair_on(observation, request)? {
        changes.push(SettingChange { name: TS_DEAD_REBALANCE, value: "true".to_owned(), is_temporary: true });
    }

    let rate = request.options.rate.map(String::from);
    // `RATE_SETTINGS` names the time allowed for copying a replica, the rate of rebalancing, and the rate of
    // recovery, in that order.
    for (name, value) in RATE_SETTINGS.into_iter().zip([time_budget, rate.clone(), rate]) {
        if let Some(value) = value {
            changes.push(SettingChange { name, value, is_temporary: true });
        }
    }
    Ok(changes)
}

/// Returns the steps that add and remove nodes. Each `Round` first joins its hosts, and then removes its
/// nodes. There are several if nodes leave in batches or one by one. The error names an unknown fact.
fn membership_steps(
    observation: &Observation,
    request: &Request,
    change: &Membership,
    mode: &StartMode,
    gateways: &[Gateway],
    leaving: &[Leaving],
    marks_dead_nodes: bool,
) -> Result<Vec<Step>, String> {
    let authority = issuer_fingerprint(observation, request, change)?;
    let hosts = HostMap::new(observation, &request.inventory);
    let mut candidates = JoinCandidates::new(gateways, change);

    let most_at_once = most_at_once(observation, request, change);
    let mut joined_together = 0;

    let mut steps = Vec::new();
    for Round { join, leave } in rounds(request, change) {
        candidates.exclude_leaving(&leave);

        let mut hosts_at_reused_addresses = Vec::new();
        for host in join {
            // The copies to one batch of new nodes end, and are counted, before the next batch joins.
            if most_at_once == Some(joined_together) {
                steps.push(Step::AwaitBalance);
                joined_together = 0;
            }
            joined_together += 1;

            let entry = request.inventory.hosts.get(&host).ok_or_else(|| format!("host {host}"))?;
            steps.extend(preparation_steps(observation, request, &host, authority.as_deref())?);
            steps.push(Step::Join {
                host: host.clone(),
                address: entry.address.clone(),
                mode: mode.clone(),
                join: candidates.join_list(),
            });
            if enables_unit(&hosts, &host) {
                steps.push(Step::Enable { host: host.clone() });
            }

            // A dead node's hooks may, for example, take its address out of a load balancer. If the new node
            // has the same address, its `joined` hook must therefore run after them.
            if leaving.iter().any(|node| node.address == entry.address) {
                hosts_at_reused_addresses.push(host);
            } else {
                steps.extend(hook_steps(request, Hook::Joined, &[host]));
            }

            // The old members leave in turn, so later nodes may join through this new one.
            if request.operation.is_one_by_one() {
                candidates.stay.push(entry.address.clone());
            }
        }

        if leave.is_empty() {
            continue;
        }
        joined_together = 0;
        if marks_dead_nodes {
            steps.extend(repair_steps(&leave, request, lowers_dead_time(observation, change)));
            steps.extend(hook_steps(request, Hook::Joined, &hosts_at_reused_addresses));
        } else {
            steps.extend(leave_steps(&leave, request));
        }
    }
    Ok(steps)
}

/// Returns the fingerprint of the CA, or `None` if the plan makes no certificates.
fn issuer_fingerprint(
    observation: &Observation,
    request: &Request,
    change: &Membership,
) -> Result<Option<String>, String> {
    // `is_present` means that the request expects the hosts to have their certificates already.
    if request.options.certificates.is_present() || change.add.is_empty() {
        return Ok(None);
    }
    match &observation.authority {
        Some(facts) => Ok(Some(require_known(facts, "the CA that issues certificates")?.fingerprint)),
        None => Err("the CA that issues certificates: it was not inspected".to_owned()),
    }
}

fn preparation_steps(
    observation: &Observation,
    request: &Request,
    host: &HostName,
    authority: Option<&str>,
) -> Result<Vec<Step>, String> {
    let mut steps = Vec::new();
    steps.extend(clear_data_step(observation, request, host)?);
    steps.extend(install_step(observation, request, host)?);
    if let Some(authority) = authority {
        let method = request.options.certificates;
        steps.push(Step::Certify { host: host.clone(), method, authority: authority.to_owned() });
    }
    Ok(steps)
}
