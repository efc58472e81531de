//! The planner, which turns an observation, a request and a policy into a plan or a refusal. It is
//! synchronous and deterministic.

use std::collections::BTreeSet;
use std::fmt;

use crate::assess::{
    Assessment, Change, Finding, OldDataOf, OperationKind, Retry, Round, Severity, When, assess_with,
    enables_unit, for_observation, is_foreign, is_installed_by, leaving_first, rounds, run_checks,
    switches_rebalance_off, switches_repair_on,
};
use crate::details::Details;
use crate::fact::Fact;
use crate::gone::started_at;
use crate::hook::Hook;
use crate::host_facts::{HostFacts, StoreContent, StoreFacts};
use crate::observation::{HostMap, Node, Observation};
use crate::plan::{Fingerprint, Leaving, OldDirectory, OldEntry, Plan, SCHEMA, Step};
use crate::policy::{Policy, RATE_SETTINGS, TS_DEAD_REBALANCE, TS_REBALANCE};
use crate::request::{Finish, NodeRef, OldData, Redistribution, Request};
use crate::topology::{Address, Gateway, HostName, NodeClass, NodeId, StartMode};

/// Maximum number of addresses in a `--join` list. KWDB's manual advises three to five.
const MAX_JOIN_LIST: usize = 5;
/// A shorter `--join` list is filled up to this length with members that leave later.
const MIN_JOIN_LIST: usize = 3;

/// The reason why no plan was made: all findings of the checks, of which at least one refuses.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Refusal {
    /// The findings of the checks.
    pub findings: Vec<Finding>,
}

impl From<Vec<Finding>> for Refusal {
    fn from(findings: Vec<Finding>) -> Self {
        Self { findings }
    }
}

impl Refusal {
    /// Returns the findings that refuse.
    pub fn reasons(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|f| f.severity == Severity::Refuse)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let one = |r: &Finding| match &r.cure {
            Some(cure) => format!("{} (cure: {cure})", r.message),
            None => r.message.clone(),
        };
        let reasons: Vec<String> = self.reasons().map(one).collect();
        write!(f, "refused: {}", reasons.join("; "))
    }
}

impl std::error::Error for Refusal {}

/// Like [`plan_with`], but skips the checks that need [`Details`]. An operation still runs them before it changes anything.
///
/// # Errors
/// As [`plan_with`].
#[deprecated(note = "skips checks; use `plan_with`")]
#[doc(hidden)]
pub fn plan(observation: &Observation, request: &Request, policy: &Policy) -> Result<Plan, Refusal> {
    plan_assessed(observation, run_checks(When::Plan, observation, None, request, policy), request, policy)
}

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
    let Assessment { change, mut findings, time_budget, .. } = assessment;
    if findings.iter().any(|f| f.severity == Severity::Refuse) {
        return Err(Refusal { findings });
    }
    match build_plan(
        observation,
        &for_observation(request, observation),
        policy,
        change,
        &findings,
        time_budget,
    ) {
        Ok(mut plan) => {
            plan.findings = findings;
            match plan.content_id() {
                Ok(id) => {
                    plan.id = id;
                    Ok(plan)
                }
                Err(e) => Err(internal(Vec::new(), &format!("the plan cannot be written: {e}"))),
            }
        }
        Err(why) => {
            findings.push(unknown_fact_finding(&why));
            Err(Refusal { findings })
        }
    }
}

fn unknown_fact_finding(what: &str) -> Finding {
    Finding::new("plan-facts", Severity::Refuse, format!("a fact that the plan needs is unknown: {what}"))
        .cure("try again when that can be read")
        .retry(Retry::WhenFactChanges(what.to_owned()))
}

fn internal(mut findings: Vec<Finding>, what: &str) -> Refusal {
    findings.push(unknown_fact_finding(what));
    Refusal { findings }
}

fn require_known<T: Clone>(fact: &Fact<T>, what: &str) -> Result<T, String> {
    match fact {
        Fact::Known(value) => Ok(value.clone()),
        Fact::Unknown(why) => Err(format!("{what}: {why}")),
    }
}

fn build_plan(
    observation: &Observation,
    request: &Request,
    policy: &Policy,
    change: Change,
    findings: &[Finding],
    time_budget: Option<String>,
) -> Result<Plan, String> {
    let cluster_id = require_known(&observation.cluster_id, "cluster id")?;
    let start_mode = require_known(&observation.start_mode(), "start mode")?;
    let removed: BTreeSet<NodeId> = change.remove.iter().copied().collect();
    let gateways = gateways(observation, request, &removed);
    let hosts = HostMap::new(observation, &request.inventory);
    let mut leaving = Vec::new();
    for id in &change.remove {
        let node = observation.nodes.get(id).ok_or_else(|| format!("node {}", id.0))?;
        leaving.push(leaving_node(node, &hosts, request, &change)?);
    }
    leaving.sort_by_key(|l| l.node);
    // A node that was left drained is already not counted, so do not subtract it.
    let counted =
        |id: &&NodeId| observation.nodes.get(*id).is_some_and(|n| n.decommissioning == Fact::Known(false));
    let members_after = (observation.counted_members() + change.add.len())
        .saturating_sub(change.remove.iter().filter(counted).count());
    let members_before =
        observation.counted_members() + if request.operation.takes_over() { leaving.len() } else { 0 };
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

/// Returns the step that clears a removed node's data on `host`, if the request allows that and there is any.
fn clear_data_step(obs: &Observation, request: &Request, host: &HostName) -> Result<Option<Step>, String> {
    let Some(found) = OldDataOf::on(&HostMap::new(obs, &request.inventory), request, host) else {
        return Ok(None);
    };
    if found.nodes.is_empty() {
        return Err(format!("whose data host {host} holds"));
    }
    let entries = |store: &StoreFacts| match &store.content {
        Fact::Known(StoreContent::InUse(names)) => {
            let foreign = |name: &String| is_foreign(obs, host, &store.path, name);
            let entry = |name: &String| OldEntry { name: name.clone(), foreign: foreign(name) };
            names.iter().map(entry).collect()
        }
        _ => Vec::new(),
    };
    let directory = |store: &StoreFacts| OldDirectory {
        entries: entries(store),
        path: store.path.clone(),
        aside: found.aside(store).filter(|_| request.options.old_data == OldData::MoveAside),
    };
    Ok(Some(Step::ClearData {
        host: host.clone(),
        nodes: found.nodes.iter().map(|n| n.id).collect(),
        stores: found.nodes.iter().flat_map(|n| n.stores.keys().copied()).collect(),
        directories: found.in_use.iter().copied().map(directory).collect(),
    }))
}

/// Returns the step that installs KWDB on `host`, if the request says so and the host is bare.
fn install_step(obs: &Observation, request: &Request, host: &HostName) -> Result<Option<Step>, String> {
    let Some(facts) =
        obs.hosts.get(host).and_then(Fact::known).filter(|facts| is_installed_by(request, facts))
    else {
        return Ok(None);
    };
    let unread = || format!("what to install on host {host}: the observation was not made for this request");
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
    let mut found: Vec<(bool, Gateway)> = observation
        .of_class(NodeClass::Member)
        .filter(|n| !removed.contains(&n.id) && n.is_healthy() == Fact::Known(true))
        .filter(|n| n.draining == Fact::Known(false))
        .filter_map(|n| observation.gateway_of(n, &request.inventory))
        .map(|gateway| (gateway.host.as_ref().is_some_and(can_mark), gateway))
        .collect();
    found.sort_by_key(|(usable, gateway)| (!*usable, gateway.node));
    // If only the control host can run commands, omit the gateways' hosts, so that commands run there. Also
    // prefer the control host in a one-by-one replacement, where all other hosts may leave.
    let others_fail = found.iter().all(|(usable, _)| !usable) || request.operation.is_one_by_one();
    let only_control = others_fail && request.inventory.control.as_ref().is_some_and(can_mark);
    let named = |gateway: Gateway| if only_control { Gateway { host: None, ..gateway } } else { gateway };
    found.into_iter().map(|(_, gateway)| named(gateway)).collect()
}

fn leaving_node(
    node: &Node,
    hosts: &HostMap<'_>,
    request: &Request,
    change: &Change,
) -> Result<Leaving, String> {
    let address = require_known(&node.address, "address")?;
    // If a new node joins on the dead node's host, the host now belongs to the new node.
    let host = hosts.host_of(node).filter(|host| !change.add.contains(host));
    if node.stores.is_empty() {
        return Err(format!("stores of node {}", node.id.0));
    }
    Ok(Leaving {
        node: node.id,
        stores: node.stores.keys().copied().collect(),
        host: host.cloned(),
        address,
        started_at: match request.operation.is_gone() {
            // Gossip forgets a dead node, so `node.started_at` may be unknown.
            true => require_known(&started_at(node), "start time")?,
            false => require_known(&node.started_at, "start time")?,
        },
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
    fn new(gateways: &'a [Gateway], change: &Change) -> Self {
        let (mut leave_later, stay): (Vec<_>, Vec<_>) =
            gateways.iter().partition(|gateway| change.remove.contains(&gateway.node));
        leave_later.sort_by_key(|gateway| gateway.node);
        Self { stay: stay.into_iter().map(|gateway| gateway.address.clone()).collect(), leave_later }
    }

    fn leave(&mut self, nodes: &[NodeId]) {
        self.leave_later.retain(|gateway| !nodes.contains(&gateway.node));
    }

    /// Returns a `--join` list. It includes members that leave later only if there are too few others.
    fn join_list(&self) -> Vec<Address> {
        let missing = MIN_JOIN_LIST.saturating_sub(self.stay.len());
        let leave_later = self.leave_later.iter().rev().take(missing).map(|gateway| &gateway.address);
        self.stay.iter().take(MAX_JOIN_LIST).chain(leave_later).cloned().collect()
    }
}

/// Returns the steps that run a hook for each node, if the request has that hook.
fn hook_steps<N: Clone + Into<NodeRef>>(request: &Request, hook: Hook, nodes: &[N]) -> Vec<Step> {
    let is_set = request.operation.extra_options().hooks.contains(&hook);
    nodes.iter().filter(|_| is_set).map(|node| Step::Hook { hook, node: node.clone().into() }).collect()
}

/// Returns the steps that remove live nodes, from the mark to the stop.
fn leave_steps(nodes: &[NodeId], request: &Request) -> Vec<Step> {
    let mut steps = vec![Step::Mark { nodes: nodes.to_vec() }, Step::AwaitEmpty { nodes: nodes.to_vec() }];
    steps.extend(hook_steps(request, Hook::Leaving, nodes));
    let stops = request.options.finish == Finish::Stop;
    for node in nodes.iter().copied() {
        steps.extend(request.options.drain.then_some(Step::Drain { node }));
        steps.extend(stops.then_some(Step::Stop { node }));
    }
    if stops {
        steps.extend(hook_steps(request, Hook::Removed, nodes));
    }
    steps
}

fn plan_steps(
    observation: &Observation,
    request: &Request,
    change: &Change,
    mode: &StartMode,
    gateways: &[Gateway],
    leaving: &[Leaving],
    time_budget: Option<String>,
) -> Result<Vec<Step>, String> {
    let options = &request.options;
    let mut steps = Vec::new();
    let switch_off = switches_rebalance_off(observation, request)?;
    if switch_off {
        steps.push(Step::SetSetting { name: TS_REBALANCE.to_owned(), value: "false".to_owned() });
    }
    let is_gone = request.operation.is_gone() && !leaving.is_empty();
    let repairs = is_gone && switches_repair_on(observation, request)?;
    if repairs {
        steps.push(Step::SetSetting { name: TS_DEAD_REBALANCE.to_owned(), value: "true".to_owned() });
    }
    let rate = request.operation.extra_options().rate.map(String::from);
    let values = RATE_SETTINGS.into_iter().zip([time_budget, rate.clone(), rate]);
    let rates: Vec<(String, String)> =
        values.filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
    steps.extend(rates.iter().cloned().map(|(name, value)| Step::SetSetting { name, value }));
    let authority = match &observation.authority {
        _ if options.certificates.is_present() || change.add.is_empty() => None,
        Some(facts) => Some(require_known(facts, "the CA that issues certificates")?.fingerprint),
        None => return Err("the CA that issues certificates: it was not inspected".to_owned()),
    };
    let hosts = HostMap::new(observation, &request.inventory);
    let mut members = JoinCandidates::new(gateways, change);
    for Round { join, leave } in rounds(request, change) {
        members.leave(&leave);
        // The hooks of a dead node would disable a new node at the same address, so the new node's hook runs
        // after them.
        let mut successors = Vec::new();
        for host in join {
            let entry = request.inventory.hosts.get(&host).ok_or_else(|| format!("host {host}"))?;
            steps.extend(clear_data_step(observation, request, &host)?);
            steps.extend(install_step(observation, request, &host)?);
            if let Some(authority) = &authority {
                let method = options.certificates;
                steps.push(Step::Certify { host: host.clone(), method, authority: authority.clone() });
            }
            let (address, mode) = (entry.address.clone(), mode.clone());
            steps.push(Step::Join { host: host.clone(), address, mode, join: members.join_list() });
            steps.extend(enables_unit(&hosts, &host).then(|| Step::Enable { host: host.clone() }));
            match leaving.iter().any(|node| node.address == entry.address) {
                true => successors.push(host),
                false => steps.extend(hook_steps(request, Hook::Joined, &[host])),
            }
            if request.operation.is_one_by_one() {
                members.stay.push(entry.address.clone());
            }
        }
        match leave.as_slice() {
            [] => {}
            _ if is_gone => {
                steps.push(Step::MarkGone { nodes: leave.clone() });
                steps.extend(hook_steps(request, Hook::Leaving, &leave));
                steps.push(Step::AwaitRepair { nodes: leave.clone() });
                steps.extend(hook_steps(request, Hook::Removed, &leave));
                steps.extend(hook_steps(request, Hook::Joined, &successors));
            }
            batch => steps.extend(leave_steps(batch, request)),
        }
    }
    let nodes: Vec<NodeId> = leaving.iter().map(|l| l.node).collect();
    // In single-replica mode the replicate queue is off: there is nothing to wait for.
    if options.await_balance && !change.add.is_empty() && *mode == StartMode::MultiReplica {
        steps.push(Step::AwaitBalance);
    }
    steps.extend(rates.into_iter().rev().map(|(name, _)| Step::RestoreSetting { name }));
    if repairs {
        steps.push(Step::RestoreSetting { name: TS_DEAD_REBALANCE.to_owned() });
    }
    if switch_off && options.redistribution == Redistribution::OffDuring {
        steps.push(Step::RestoreSetting { name: TS_REBALANCE.to_owned() });
    }
    let stay =
        observation.of_class(NodeClass::Member).map(|n| n.id).filter(|id| !nodes.contains(id)).collect();
    steps.push(Step::Verify {
        members: stay,
        joined: change.add.clone(),
        left: nodes,
        finish: if is_gone { Finish::Stop } else { options.finish },
    });
    Ok(steps)
}
