//! Rules on everything in a plan except its steps: identity, policy, request, members and zones.

use std::collections::BTreeSet;

use jiff::SignedDuration;

use super::{
    ALLOCATOR, Case, FEWEST_MEMBERS, FORMAT, IDENTITY, PAGE_IN, PAGE_OUT, Report, Rule, list,
    needed_replicas, repeated, rule,
};
use crate::assess::{OperationKind, Severity};
use crate::request::{Finish, Goal, NodeRef};
use crate::topology::{HostName, NodeClass, NodeId, StartMode};

pub(super) const RULES: &[Rule] = &[
    rule("schema", FORMAT, check_schema, "the schema id is kwdb-scale.plan/v1"),
    rule(
        "content-id",
        FORMAT,
        check_content_id,
        "the id is the first 16 hex digits of the content's SHA-256",
    ),
    rule("no-refusal", "design: a plan never holds a refusal", check_no_refusal, "no check refused"),
    rule(
        "policy-sane",
        "design: every wait has a deadline",
        check_policy_sane,
        "sample counts, waits and deadlines are valid",
    ),
    rule(
        "change-kind",
        FORMAT,
        check_change_kind,
        "the kind of the change matches the nodes that join and leave",
    ),
    rule("change-asked", FORMAT, check_change_asked, "only the requested nodes join or leave"),
    rule("request-covered", FORMAT, check_request_covered, "the plan covers the whole request"),
    rule(
        "leaving-as-changed",
        FORMAT,
        check_leaving_as_changed,
        "the leaving nodes are those of the change, each once",
    ),
    rule(
        "empty-iff-nothing",
        FORMAT,
        check_empty_iff_nothing,
        "there are steps exactly if there is something to do",
    ),
    rule(
        "fingerprint-cluster",
        IDENTITY,
        check_fingerprint_cluster,
        "the recorded state belongs to the plan's cluster",
    ),
    rule(
        "start-mode-uniform",
        PAGE_OUT,
        check_start_mode_uniform,
        "the cluster can grow and runs in one start mode",
    ),
    rule(
        "single-replica-stays",
        "KWDB page: scale-in of a single-replica cluster is not supported",
        check_single_replica_stays,
        "nothing leaves unless the cluster is multi-replica",
    ),
    rule("known-ids", IDENTITY, check_known_ids, "known_ids hold every node that the plan names"),
    rule(
        "leaving-stores",
        IDENTITY,
        check_leaving_stores,
        "the stores of each leaving node are pinned and its own",
    ),
    rule(
        "leaving-identity",
        IDENTITY,
        check_leaving_identity,
        "leaving nodes were live members at planning time",
    ),
    rule("leaving-host", FORMAT, check_leaving_host, "a leaving node's host has the node's address"),
    rule("gateways-distinct", FORMAT, check_gateways_distinct, "no gateway is named twice"),
    rule(
        "gateways-stay",
        "design: a leaving node is never the gateway",
        check_gateways_stay,
        "no gateway leaves",
    ),
    rule(
        "gateways-enough",
        "design: emptiness is proven through two gateways",
        check_gateways_enough,
        "there are enough gateways to prove the end state",
    ),
    rule("gateways-members", IDENTITY, check_gateways_members, "gateways were live members at planning time"),
    rule(
        "members-before",
        FORMAT,
        check_members_before,
        "members_before counts the recorded nodes that are not decommissioning",
    ),
    rule(
        "members-after",
        FORMAT,
        check_members_after,
        "members_after is members_before plus joins minus the leaving nodes that were counted",
    ),
    rule("members-minimum", PAGE_IN, check_members_minimum, "at least 3 live members remain when one leaves"),
    rule(
        "zone-need",
        ALLOCATOR,
        check_zone_need,
        "the members that remain can hold the replicas that each zone needs",
    ),
    rule("all-alive", PAGE_IN, check_all_alive, "no node is down when one leaves"),
];

fn check_schema(case: &Case<'_>, report: &mut Report) {
    if case.plan.schema != "kwdb-scale.plan/v1" {
        report.in_plan(format!("the schema is '{}'", case.plan.schema));
    }
}

fn check_content_id(case: &Case<'_>, report: &mut Report) {
    match case.plan.content_id() {
        Ok(actual) if actual == case.plan.id => {}
        Ok(actual) => report.in_plan(format!("the id is '{}', the content gives {actual}", case.plan.id)),
        Err(e) => report.in_plan(format!("the content has no id: {e}")),
    }
}

fn check_no_refusal(case: &Case<'_>, report: &mut Report) {
    for finding in case.plan.findings.iter().filter(|f| f.severity == Severity::Refuse) {
        report.in_plan(format!("the check {} refused: {}", finding.check, finding.message));
    }
    for check in &case.fingerprint().refused {
        report.in_plan(format!("the fingerprint holds a refusal of the check {check}"));
    }
}

/// Checks that each duration of the policy is positive, that `samples` is at least 2, and that `stall_after`
/// is not shorter than the time between two polls.
fn check_policy_sane(case: &Case<'_>, report: &mut Report) {
    let policy = &case.plan.policy;
    for (name, value) in [
        ("start_deadline", policy.start_deadline),
        ("join_deadline", policy.join_deadline),
        ("act_deadline", policy.act_deadline),
        ("stop_deadline", policy.stop_deadline),
        ("empty_deadline", policy.empty_deadline),
        ("stall_after", policy.stall_after),
        ("removed_deadline", policy.removed_deadline),
        ("stays_down", policy.stays_down),
        ("balance_deadline", policy.balance_deadline),
        ("settled_after", policy.settled_after),
        ("poll", policy.poll),
        ("sample_spacing", policy.sample_spacing),
        ("max_status_age", policy.max_status_age),
        ("max_clock_skew", policy.max_clock_skew),
    ] {
        if value <= SignedDuration::ZERO {
            report.in_plan(format!("{name} is {value:#}, which is not a duration"));
        }
    }

    if policy.samples < 2 {
        report.in_plan(format!("{} sample proves nothing, it takes at least 2", policy.samples));
    }
    if policy.poll > policy.stall_after {
        report.in_plan(format!(
            "stall_after {:#} is shorter than a poll of {:#}",
            policy.stall_after, policy.poll
        ));
    }
}

fn check_change_kind(case: &Case<'_>, report: &mut Report) {
    let change = &case.plan.change;
    let kind = match (change.add.is_empty(), change.remove.is_empty()) {
        (true, true) => OperationKind::Nothing,
        (false, true) => OperationKind::Out,
        (true, false) => OperationKind::In,
        (false, false) => OperationKind::Replace,
    };

    if change.kind != kind {
        report.in_plan(format!(
            "the kind is {}, yet hosts {} join and {} leave",
            change.kind,
            list(&change.add),
            list(&change.remove)
        ));
    }
}

/// Returns the nodes in the fingerprint, live or not, that have the address of `host`.
fn nodes_of_host(case: &Case<'_>, host: &HostName) -> BTreeSet<NodeId> {
    let Some(entry) = case.inventory().hosts.get(host) else { return BTreeSet::new() };
    let nodes = case.fingerprint().nodes.iter().filter(|(_, n)| {
        matches!(n.class, NodeClass::Member | NodeClass::Dead | NodeClass::Leaving) && n.is_at(&entry.address)
    });
    nodes.map(|(id, _)| *id).collect()
}

/// Returns the hosts that may join and the nodes that may leave according to the request.
fn requested_changes(case: &Case<'_>, goal: &Goal) -> (Vec<HostName>, BTreeSet<NodeId>) {
    match goal {
        Goal::ScaleOut { hosts } => (hosts.clone(), BTreeSet::new()),
        Goal::ScaleIn { nodes } => (Vec::new(), resolve_nodes(case, nodes)),
        Goal::Replace { nodes, hosts } | Goal::ReplaceOneByOne { nodes, hosts } => {
            (hosts.clone(), resolve_nodes(case, nodes))
        }
        // A live member may have taken over a dead node's address, and must not be removed with it.
        Goal::ScaleInGone { nodes } => (Vec::new(), without_members(case, resolve_nodes(case, nodes))),
        Goal::ReplaceGone { nodes, hosts } => {
            (hosts.clone(), without_members(case, resolve_nodes(case, nodes)))
        }
        Goal::Reach { members } | Goal::ReachOneByOne { members } => {
            let keep: BTreeSet<NodeId> = members.iter().flat_map(|h| nodes_of_host(case, h)).collect();
            // A node that is already leaving, or was left drained, is not a member.
            let nodes = case.fingerprint().nodes.iter().filter(|(_, n)| n.class != NodeClass::Leaving);
            (members.clone(), nodes.map(|(id, _)| *id).filter(|id| !keep.contains(id)).collect())
        }
    }
}

fn resolve_nodes(case: &Case<'_>, references: &[NodeRef]) -> BTreeSet<NodeId> {
    references
        .iter()
        .flat_map(|reference| match reference {
            NodeRef::Id(id) => BTreeSet::from([*id]),
            NodeRef::Host(host) => nodes_of_host(case, host),
        })
        .collect()
}

fn without_members(case: &Case<'_>, mut nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    nodes.retain(|id| case.fingerprint().nodes.get(id).is_none_or(|n| n.class != NodeClass::Member));
    nodes
}

fn check_change_asked(case: &Case<'_>, report: &mut Report) {
    let (hosts, nodes) = requested_changes(case, &case.plan.request.operation);
    for host in case.plan.change.add.iter().filter(|h| !hosts.contains(h)) {
        report.in_plan(format!("host {host} joins unasked"));
    }
    for node in case.plan.change.remove.iter().filter(|n| !nodes.contains(n)) {
        report.in_plan(format!("node {} leaves unasked", node.0));
    }
}

/// Checks that each requested host joins and each requested node leaves, unless it has done so already.
fn check_request_covered(case: &Case<'_>, report: &mut Report) {
    let change = &case.plan.change;
    let (hosts, nodes) = requested_changes(case, &case.plan.request.operation);
    for host in &hosts {
        if !change.add.contains(host) && nodes_of_host(case, host).is_empty() {
            report.in_plan(format!("host {host} was asked for, does not join and has no member"));
        }
    }

    let leaves_drained = case.plan.request.options.finish == Finish::LeaveDrained;
    for node in &nodes {
        let is_removed = !case.fingerprint().nodes.contains_key(node);
        let has_left = is_removed || (leaves_drained && case.was_leaving(*node));
        if !change.remove.contains(node) && !has_left {
            report.in_plan(format!("node {} was to leave and stays", node.0));
        }
    }

    // The fingerprint omits removed nodes, so only ids can be checked here. `observed-request` checks hosts.
    for reference in case.plan.request.operation.leaving() {
        if matches!(reference, NodeRef::Id(id) if !case.plan.known_ids.contains(id)) {
            report.in_plan(format!("{reference} was to leave and was never there"));
        }
    }
}

/// Checks that the plan's two lists of leaving nodes agree, and that neither repeats a node.
fn check_leaving_as_changed(case: &Case<'_>, report: &mut Report) {
    let leaving: Vec<NodeId> = case.plan.leaving.iter().map(|l| l.node).collect();
    for node in repeated(&leaving).into_iter().chain(repeated(&case.plan.change.remove)) {
        report.in_plan(format!("node {} leaves twice", node.0));
    }

    let changed: BTreeSet<NodeId> = case.plan.change.remove.iter().copied().collect();
    if changed != case.leaving_ids() {
        report.in_plan(format!(
            "the leaving nodes are {}, by the change {} leave",
            list(leaving),
            list(&case.plan.change.remove)
        ));
    }
}

fn check_empty_iff_nothing(case: &Case<'_>, report: &mut Report) {
    match (case.plan.change.kind, case.plan.steps.len()) {
        (OperationKind::Nothing, 0) => {}
        (OperationKind::Nothing, steps) => {
            report.in_plan(format!("there is nothing to do, yet there are {steps} steps"))
        }
        (kind, 0) => report.in_plan(format!("a {kind} without any step")),
        _ => {}
    }
}

/// Checks that the fingerprint, the state that was recorded at planning time, is of the plan's cluster.
fn check_fingerprint_cluster(case: &Case<'_>, report: &mut Report) {
    let id = case.plan.cluster_id.as_str();
    match case.fingerprint().cluster_id.known() {
        Some(known) if known == id && !id.is_empty() => {}
        _ => report.in_plan(format!(
            "the plan is for cluster '{id}', its fingerprint is of cluster {}",
            case.fingerprint().cluster_id
        )),
    }
}

/// Checks that the plan's start mode allows scaling, and that every node runs in it.
fn check_start_mode_uniform(case: &Case<'_>, report: &mut Report) {
    if case.plan.steps.is_empty() {
        return;
    }

    let mode = &case.plan.start_mode;
    if !matches!(mode, StartMode::MultiReplica | StartMode::SingleReplica) {
        report.in_plan(format!("a cluster that runs with '{mode}' cannot be scaled"));
    }

    for (id, node) in &case.fingerprint().nodes {
        match node.start_mode.known() {
            Some(known) if known == mode.as_str() => {}
            // Gossip forgets a dead node after two hours, so its start mode may be unknown.
            None if node.class == NodeClass::Dead || case.plan.gone().contains(id) => {}
            _ => report.in_plan(format!("node {} runs with {}, the plan says {mode}", id.0, node.start_mode)),
        }
    }
}

fn check_single_replica_stays(case: &Case<'_>, report: &mut Report) {
    if case.plan.start_mode != StartMode::MultiReplica && case.something_leaves() {
        report.in_plan(format!(
            "{} leave a cluster that runs with '{}'",
            list(case.leaving_ids()),
            case.plan.start_mode
        ));
    }
}

/// Checks that `known_ids`, the ids of all nodes at planning time, has every node that the plan names. The
/// executor would take a node that is missing there for one that has just joined.
fn check_known_ids(case: &Case<'_>, report: &mut Report) {
    let plan = case.plan;
    let named: BTreeSet<NodeId> = plan
        .leaving
        .iter()
        .map(|l| l.node)
        .chain(plan.gateways.iter().map(|g| g.node))
        .chain(plan.fingerprint.nodes.keys().copied())
        .collect();
    for node in named.difference(&plan.known_ids) {
        report.in_plan(format!("node {} is not among the known ids, so it could pass for a new one", node.0));
    }
}

/// Checks that the plan records ("pins") stores for each leaving node, and no store for two of them.
fn check_leaving_stores(case: &Case<'_>, report: &mut Report) {
    for leaving in case.plan.leaving.iter().filter(|l| l.stores.is_empty()) {
        report.in_plan(format!("no store of node {} is pinned: emptiness could not be told", leaving.node.0));
    }
    for store in repeated(case.plan.leaving.iter().flat_map(|l| &l.stores)) {
        report.in_plan(format!("store {} is pinned for two leaving nodes", store.0));
    }
}

/// Checks that each leaving node has the address and the stores that were observed at planning time.
fn check_leaving_identity(case: &Case<'_>, report: &mut Report) {
    for leaving in &case.plan.leaving {
        let id = leaving.node.0;
        let Some(observed_node) = case.fingerprint().nodes.get(&leaving.node) else {
            report.in_plan(format!("leaving node {id} is not in the fingerprint"));
            continue;
        };

        if !observed_node.is_at(&leaving.address) {
            report.in_plan(format!(
                "leaving node {id} is at {}, by the fingerprint at {}",
                leaving.address, observed_node.address
            ));
        }

        // `leaving-stores` reports an empty set.
        if observed_node.stores != leaving.stores && !leaving.stores.is_empty() {
            report.in_plan(format!(
                "stores {} are pinned for leaving node {id}, by the fingerprint it has {}",
                list(&leaving.stores),
                list(&observed_node.stores)
            ));
        }
    }
}

fn check_leaving_host(case: &Case<'_>, report: &mut Report) {
    for leaving in &case.plan.leaving {
        let Some(host) = &leaving.host else { continue };
        match case.inventory().hosts.get(host) {
            Some(entry) if entry.address == leaving.address => {}
            Some(entry) => report.in_plan(format!(
                "node {} at {} is said to run on host {host}, whose node is at {}",
                leaving.node.0, leaving.address, entry.address
            )),
            None => report.in_plan(format!("host {host} of node {} is not described", leaving.node.0)),
        }
    }
}

fn check_gateways_distinct(case: &Case<'_>, report: &mut Report) {
    let gateways = &case.plan.gateways;
    for node in repeated(gateways.iter().map(|g| g.node)) {
        report.in_plan(format!("node {} is a gateway twice", node.0));
    }
    let addresses = repeated(gateways.iter().map(|g| &g.address)).into_iter();
    for address in addresses.chain(repeated(gateways.iter().map(|g| &g.sql_address))) {
        report.in_plan(format!("two gateways are at {address}"));
    }
}

/// Checks that no gateway is a leaving node, by its id or by its address.
fn check_gateways_stay(case: &Case<'_>, report: &mut Report) {
    let first_step = 0;
    // In a one-by-one replacement, only the first node to leave is ruled out. The others may serve as
    // gateways until their turn.
    let ruled_out =
        if case.is_one_by_one() { case.left_or_leaving_next(first_step) } else { case.leaving_ids() };

    for gateway in &case.plan.gateways {
        let mut leaving = case.plan.leaving.iter().filter(|leaving| ruled_out.contains(&leaving.node));
        let leaves = leaving.any(|leaving| {
            let shares_address = leaving.address == gateway.address || leaving.address == gateway.sql_address;
            // A new machine may have taken over a dead node's address.
            leaving.node == gateway.node || (shares_address && !case.is_repair())
        });
        if leaves {
            report.in_plan(format!("gateway {gateway} leaves"));
        }
    }
}

/// Checks that every step has a gateway. If a node leaves, it takes two to prove that it is empty.
fn check_gateways_enough(case: &Case<'_>, report: &mut Report) {
    if case.plan.steps.is_empty() {
        return;
    }
    // If no node leaves, there may be only one live member. The rule `observed-several` requires two if there
    // are two.
    let enough = if case.something_leaves() { 2 } else { 1 };
    let there = case.fewest_gateways();
    if there < enough {
        report.in_plan(format!("there are {there} gateways where it takes {enough}"));
    }
}

fn check_gateways_members(case: &Case<'_>, report: &mut Report) {
    for gateway in &case.plan.gateways {
        let nodes = &case.fingerprint().nodes;
        let member = nodes
            .get(&gateway.node)
            .is_some_and(|n| n.class == NodeClass::Member && n.is_at(&gateway.address));
        if !member {
            report.in_plan(format!("gateway {gateway} is no live member at that address by the fingerprint"));
        }
    }
}

/// Checks that `members_before` counts the unmarked nodes, and those whose mark the plan takes over.
fn check_members_before(case: &Case<'_>, report: &mut Report) {
    let nodes = &case.fingerprint().nodes;
    let count = |class: NodeClass| nodes.values().filter(|n| n.class == class).count();
    // A node of unknown class may or may not be marked.
    let least = count(NodeClass::Member) + count(NodeClass::Dead) + case.adopted_count();
    let most = least + count(NodeClass::Unknown);
    if !(least..=most).contains(&case.plan.members_before) {
        report.in_plan(format!(
            "{} members before, by the fingerprint {least} nodes are without the decommissioning bit",
            case.plan.members_before
        ));
    }
}

/// Checks that `members_after` is `members_before`, plus the nodes that join, minus those that leave.
fn check_members_after(case: &Case<'_>, report: &mut Report) {
    let before = case.plan.members_before;
    let after = case.plan.members_after;
    // A node that was marked before the plan is not in `members_before`, so it is not subtracted. A take-over
    // is the exception: its nodes (`adopted_count`) do count there.
    let leaving = case.plan.leaving.iter().filter(|leaving| !case.was_leaving(leaving.node)).count()
        + case.adopted_count();
    let joins = case.joins().count();

    if (before + joins).checked_sub(leaving) != Some(after) {
        report
            .in_plan(format!("{before} members before, {joins} join and {leaving} leave, yet {after} after"));
    }
}

/// If a node leaves, checks that enough members remain, both by the steps and by the plan's own count.
fn check_members_minimum(case: &Case<'_>, report: &mut Report) {
    if !case.something_leaves() {
        return;
    }
    let live = case.survivors().len() + case.joins().count();
    let after = live.min(case.plan.members_after);
    if after < FEWEST_MEMBERS {
        report.in_plan(format!("{after} live members remain where {FEWEST_MEMBERS} are the least"));
    }
}

/// Checks that the remaining members can hold the replicas that each zone configuration needs.
fn check_zone_need(case: &Case<'_>, report: &mut Report) {
    if !case.something_leaves() {
        return;
    }

    let zones = &case.fingerprint().zones;
    if zones.is_empty() {
        report.in_plan("no zone configuration is known, so what ranges need is not either");
    }

    let after = case.plan.members_after;
    for (target, zone) in zones {
        match zone.num_replicas.known() {
            Some(0) | None => {
                report
                    .in_plan(format!("{target} wants {} replicas: its need is not known", zone.num_replicas));
            }
            Some(factor) => {
                let need = needed_replicas(*factor, after);
                if need > after {
                    report.in_plan(format!("{target} needs {need} replicas, {after} members remain"));
                }
            }
        }
    }
}

/// If a node leaves, checks that no node was down at planning time, except those that a repair removes.
fn check_all_alive(case: &Case<'_>, report: &mut Report) {
    if !case.something_leaves() {
        return;
    }

    for (id, node) in &case.fingerprint().nodes {
        // A node that was deliberately left drained may still be running. `observed-alive` checks that it is
        // empty.
        let is_up = matches!(node.class, NodeClass::Member | NodeClass::Leaving);
        if !is_up && !case.removes_as_dead(*id) {
            report.in_plan(format!("node {} is {} while a node leaves", id.0, node.class));
        }
    }
}
