//! Rules that compare a plan with an observation. An unknown fact never counts as satisfying a rule.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ALLOCATOR, Case, Checker, FEWEST_MEMBERS, IDENTITY, PAGE_IN, PAGE_OUT, Report, Rule, list,
    needed_replicas,
};
use crate::fact::Fact;
use crate::host_facts::StoreContent;
use crate::observation::zone::{Constraint, ConstraintKind, Zone};
use crate::observation::{Node, Observation};
use crate::plan::{Leaving, OldDirectory, Step};
use crate::request::NodeRef;
use crate::rows::{RangeKind, ZoneRow};
use crate::topology::release::Feature;
use crate::topology::{HostName, Locality, NodeClass, NodeId, StoreId};

const fn rule(
    name: &'static str,
    source: &'static str,
    checker: fn(&Case<'_>, &Observation, &mut Report),
    says: &'static str,
) -> Rule {
    Rule { name, says, source, checker: Checker::Facts(checker) }
}

pub(super) const RULES: &[Rule] = &[
    rule(
        "observed-cluster",
        IDENTITY,
        check_observed_cluster,
        "the observation belongs to the plan's cluster and lists its members",
    ),
    rule(
        "observed-request",
        IDENTITY,
        check_observed_request,
        "a host whose node is to leave has, or had, one",
    ),
    rule(
        "observed-known-ids",
        IDENTITY,
        check_observed_known_ids,
        "known_ids hold every node that ever joined",
    ),
    rule(
        "observed-start-mode",
        PAGE_OUT,
        check_observed_start_mode,
        "the members run in the plan's start mode",
    ),
    rule(
        "observed-members-before",
        ALLOCATOR,
        check_observed_members_before,
        "members_before counts the nodes that are not decommissioning",
    ),
    rule(
        "observed-leaving",
        IDENTITY,
        check_observed_leaving,
        "leaving nodes are live members, were left drained or are taken over: same address, stores, \
         incarnation",
    ),
    rule(
        "observed-gateways",
        "design: everything is asked and proven through live members that stay",
        check_observed_gateways,
        "gateways are live members at the addresses given",
    ),
    rule(
        "observed-several",
        "design: joining is proven through two gateways; --join names several members",
        check_observed_several,
        "if two live members remain, the plan has two gateways and two join addresses",
    ),
    rule(
        "observed-alive",
        PAGE_IN,
        check_observed_alive,
        "before a node leaves, all nodes are live, and none is draining, upgrading or decommissioning",
    ),
    rule(
        "observed-minimum",
        PAGE_IN,
        check_observed_minimum,
        "at least 3 live members remain when one leaves",
    ),
    rule(
        "observed-zone-need",
        ALLOCATOR,
        check_observed_zone_need,
        "the live members that remain can hold what each zone needs",
    ),
    rule(
        "observed-constraints",
        "KWDB page, \"Scale-In Operations\", replica constraints",
        check_observed_constraints,
        "enough members that remain satisfy the constraints that a leaving node satisfies",
    ),
    rule(
        "observed-ranges",
        PAGE_IN,
        check_observed_ranges,
        "before a node leaves, no range is unavailable or known to be under-replicated",
    ),
    rule(
        "observed-address-free",
        IDENTITY,
        check_observed_address_free,
        "no node uses the address of one that joins",
    ),
    rule(
        "observed-cleared",
        "design: a node is wiped only after it is proven removed",
        check_observed_cleared,
        "a node whose data is cleared is removed, had the host's address, and has no replicas",
    ),
    rule(
        "observed-store-free",
        "KWDB page: a decommissioned node's data directory is cleared before it rejoins",
        check_observed_store_free,
        "the stores of a new node contain no files of another node",
    ),
    rule(
        "observed-batch-size",
        super::batches::COUNTED,
        check_observed_batch_size,
        "if the plan limits its batches, every time-series range with several replicas has more than that",
    ),
];

fn is_live_member(node: &Node) -> bool {
    node.class == NodeClass::Member
        && node.is_healthy() == Fact::Known(true)
        && node.decommissioning == Fact::Known(false)
        && node.draining == Fact::Known(false)
        && node.upgrading == Fact::Known(false)
}

fn has_expired(node: &Node, observation: &Observation) -> bool {
    match (&node.expiration, &observation.server_time) {
        (Fact::Known(end), Fact::Known(now)) => end <= now,
        _ => false,
    }
}

/// Returns `true` if the node is marked and empty, but not removed.
fn was_left_drained(node: &Node) -> bool {
    node.class == NodeClass::Leaving && node.replicas == Fact::Known(0)
}

fn unremoved_nodes(observation: &Observation) -> impl Iterator<Item = &Node> {
    observation.nodes.values().filter(|n| n.class != NodeClass::Removed)
}

fn remaining_members<'a>(case: &Case<'_>, observation: &'a Observation) -> Vec<&'a Node> {
    let leaving = case.leaving_ids();
    unremoved_nodes(observation).filter(|n| is_live_member(n) && !leaving.contains(&n.id)).collect()
}

fn check_observed_cluster(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    if observation.cluster_id.known() != Some(&case.plan.cluster_id) {
        report.in_plan(format!(
            "the plan is for cluster {}, observed is cluster {}",
            case.plan.cluster_id, observation.cluster_id
        ));
    }
    if let Some(why) = observation.membership.why_unknown() {
        report.in_plan(format!("who is a member is not known: {why}"));
    }
}

/// Checks that each host that the request names as leaving has a node, or had one.
fn check_observed_request(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    for reference in case.plan.request.operation.leaving() {
        let NodeRef::Host(host) = reference else { continue };
        let address = case.inventory().hosts.get(host).map(|h| &h.address);
        // Include removed nodes: the request is then already fulfilled.
        let known = observation.nodes.values().any(|n| address.is_some() && n.address.known() == address);
        if !known {
            report.in_plan(format!(
                "the node of host {host} was to leave, and no node is or was at its address"
            ));
        }
    }
}

fn check_observed_known_ids(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    for node in observation.nodes.keys().filter(|id| !case.plan.known_ids.contains(id)) {
        report.in_plan(format!("node {} joined once and is not among the known ids", node.0));
    }
}

fn check_observed_start_mode(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    if case.plan.steps.is_empty() {
        return;
    }
    // Skip nodes that are down, because gossip forgets their start mode.
    let is_down = |node: &&Node| node.class == NodeClass::Dead || has_expired(node, observation);
    for node in unremoved_nodes(observation).filter(|node| !is_down(node)) {
        if node.start_mode.known() != Some(&case.plan.start_mode) {
            report.in_plan(format!(
                "node {} runs with {}, the plan says {}",
                node.id.0, node.start_mode, case.plan.start_mode
            ));
        }
    }
}

/// Checks that `members_before` counts the nodes observed as unmarked, and those whose mark is taken over.
fn check_observed_members_before(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    let count = |is_marked: Option<bool>| {
        observation.nodes.values().filter(|n| n.decommissioning.known().copied() == is_marked).count()
    };
    let unmarked = count(Some(false));
    let perhaps_marked = count(None);
    let least = unmarked + case.adopted_count();
    let most = least + perhaps_marked;

    if !(least..=most).contains(&case.plan.members_before) {
        report.in_plan(format!(
            "{} members before, observed are {least} without the decommissioning bit",
            case.plan.members_before
        ));
    }
}

/// Checks that each leaving node is dead in a repair and live otherwise, and is the node that the plan
/// recorded.
fn check_observed_leaving(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    for leaving in &case.plan.leaving {
        let id = leaving.node.0;
        let Some(node) = observation.nodes.get(&leaving.node) else {
            report.in_plan(format!("leaving node {id} is not there"));
            continue;
        };

        // It may be marked already if it was left drained, or if its mark is taken over.
        let may_be_marked =
            was_left_drained(node) || (case.adopted_count() > 0 && node.class == NodeClass::Leaving);
        let is_marked_and_up = may_be_marked && node.is_healthy() == Fact::Known(true);
        if case.is_repair() {
            if !has_expired(node, observation) {
                report.in_plan(format!("leaving node {id} ({}) is not proven to be dead", node.class));
            }
        } else if !is_live_member(node) && !is_marked_and_up {
            report.in_plan(format!("leaving node {id} ({}) is not proven to be a live member", node.class));
        }

        check_same_incarnation(case, leaving, node, report);
    }
}

/// Checks that a leaving node has the address, the stores and the start time that the plan has recorded.
/// Another start time means that the node has restarted.
fn check_same_incarnation(case: &Case<'_>, leaving: &Leaving, node: &Node, report: &mut Report) {
    let id = leaving.node.0;
    if node.address.known() != Some(&leaving.address) {
        report.in_plan(format!("leaving node {id} is at {}, observed at {}", leaving.address, node.address));
    }

    if !node.stores.keys().eq(&leaving.stores) {
        report.in_plan(format!(
            "stores {} are pinned for leaving node {id}, observed are {}",
            list(&leaving.stores),
            list(node.stores.keys())
        ));
    }

    // Gossip forgets a dead node, so its start time may be unknown.
    let forgotten = case.is_repair() && node.started_at.known().is_none();
    if node.started_at.known() != Some(&leaving.started_at) && !forgotten {
        report.in_plan(format!(
            "leaving node {id} started at {}, observed {}: another incarnation",
            leaving.started_at, node.started_at
        ));
    }
}

/// Checks that each gateway is a live member, at the addresses that the plan has for it.
fn check_observed_gateways(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    if case.plan.steps.is_empty() {
        return;
    }

    for gateway in &case.plan.gateways {
        let Some(node) = observation.nodes.get(&gateway.node).filter(|n| is_live_member(n)) else {
            report.in_plan(format!("gateway {gateway} is not proven to be a live member"));
            continue;
        };

        if node.address.known() != Some(&gateway.address) {
            report.in_plan(format!("gateway {gateway} is observed at {}", node.address));
        }
        if node.sql_address.known().is_some_and(|a| *a != gateway.sql_address) {
            report.in_plan(format!(
                "gateway {gateway} answers SQL at {}, observed at {}",
                gateway.sql_address, node.sql_address
            ));
        }
    }
}

/// Checks that the plan relies on neither a single gateway nor a single `--join` address, if two members
/// remain.
fn check_observed_several(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    if case.plan.steps.is_empty() {
        return;
    }

    let remaining = remaining_members(case, observation);
    let several = remaining.iter().filter(|node| node.address.known().is_some()).count().min(2);
    if several < 2 {
        return;
    }

    // An empty list is left to the rules `gateways-enough` and `join-list`.
    if case.plan.gateways.len() == 1 {
        report.in_plan(format!("there is one gateway where {several} members could be"));
    }
    for join in case.joins().filter(|step| step.join.len() == 1) {
        report.in_step(join.index, "the join list has one address where two members stay");
    }
}

/// If a node leaves, checks that all other nodes are live members.
fn check_observed_alive(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    if !case.something_leaves() {
        return;
    }

    // Leaving nodes and gateways have their own rules.
    let mut checked_elsewhere = case.leaving_ids();
    checked_elsewhere.extend(case.plan.gateways.iter().map(|g| g.node));

    for node in unremoved_nodes(observation) {
        // A node that was deliberately left drained may still be running.
        if checked_elsewhere.contains(&node.id) || is_live_member(node) || was_left_drained(node) {
            continue;
        }
        report.in_plan(format!(
            "node {} is {} (available {}, live {}, draining {}, upgrading {}) while a node leaves",
            node.id.0, node.class, node.is_available, node.is_live, node.draining, node.upgrading
        ));
    }
}

fn check_observed_minimum(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    if !case.something_leaves() {
        return;
    }
    let after = remaining_members(case, observation).len() + case.joins().count();
    if after < FEWEST_MEMBERS {
        report.in_plan(format!("{after} live members remain where {FEWEST_MEMBERS} are the least"));
    }
}

fn replication_factor(zone: &ZoneRow) -> Option<u32> {
    let (_, rest) = zone.full_config_sql.as_deref()?.split_once("num_replicas = ")?;
    let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().ok().filter(|f| *f > 0)
}

fn zone_name(zone: &ZoneRow) -> &str {
    zone.target.as_deref().unwrap_or("a zone without a target")
}

/// If a node leaves, checks that the remaining and the new members can hold the replicas that each zone
/// configuration needs.
fn check_observed_zone_need(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    if !case.something_leaves() {
        return;
    }
    let zones = match &observation.zones {
        Fact::Known(zones) if !zones.is_empty() => zones,
        Fact::Known(_) => return report.in_plan("there is no zone configuration, not even RANGE default"),
        Fact::Unknown(why) => return report.in_plan(format!("the zone configurations are not known: {why}")),
    };

    let live = remaining_members(case, observation).len() + case.joins().count();
    for zone in zones.iter().filter(|zone| !zone.is_dropped()) {
        match replication_factor(zone) {
            None => report.in_plan(format!("the replication factor of {} is not known", zone_name(zone))),
            Some(factor) => {
                let need = needed_replicas(factor, case.plan.members_after);
                if need > live {
                    report.in_plan(format!(
                        "{} needs {need} replicas, {live} live members remain",
                        zone_name(zone)
                    ));
                }
            }
        }
    }
}

/// Returns the groups of constraints that a zone configuration sets itself, each with its number of replicas, or with
/// `None` if it applies to all. Ignores store attributes such as `+ssd`.
fn constraint_groups(zone: &ZoneRow) -> Vec<(Vec<Constraint>, Option<usize>)> {
    let mut groups = Vec::new();
    for group in Zone::from_row(zone).constraints.known().into_iter().flatten() {
        let tiers = Vec::from_iter(group.constraints.iter().filter(|term| !term.key.is_empty()).cloned());
        if !tiers.is_empty() {
            groups.push((tiers, group.count.map(|count| count as usize)));
        }
    }
    groups
}

fn satisfies(locality: &Locality, terms: &[Constraint]) -> bool {
    terms.iter().all(|term| locality.has(&term.key, &term.value) == (term.kind == ConstraintKind::Required))
}

fn is_leaving_store(case: &Case<'_>, store: &StoreId) -> bool {
    case.plan.leaving.iter().any(|leaving| leaving.stores.contains(store))
}

/// Returns `true` if a range of the zone's table has a replica on a leaving node.
fn has_replicas_to_move(case: &Case<'_>, observation: &Observation, zone: &ZoneRow) -> bool {
    let table = format!("/Table/{}", zone.zone_id);
    let of_table =
        |key: &str| key.strip_prefix(&table).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    let mut ranges = observation.ranges.known().into_iter().flatten();
    ranges.any(|r| of_table(&r.start_key) && r.replicas.iter().any(|store| is_leaving_store(case, store)))
}

/// Returns `true` if KWDB ignores the zone's constraints when no store meets them. It does that for
/// time-series partitions from V3.0.0 on (allocator.go).
fn ignores_unmet_constraints(observation: &Observation, zone: &ZoneRow) -> bool {
    let is_partition = zone.partition.as_deref().is_some_and(|name| !name.is_empty());
    let mut ranges = observation.ranges.known().into_iter().flatten();
    is_partition
        && observation.version().known().is_some()
        && observation.capabilities().has(Feature::LenientPartitions)
        && ranges.any(|r| r.kind == RangeKind::TimeSeries && r.table_id == Some(zone.zone_id))
}

/// Checks that the zone constraints can still be met after the nodes have left. For example, `{"+region=a":
/// 2}` forbids removing one of the only two nodes in region a. A new node is assumed to meet every
/// constraint.
fn check_observed_constraints(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    let staying = remaining_members(case, observation);
    let joins = case.joins().count();

    for zone in observation.zones.known().into_iter().flatten() {
        if !has_replicas_to_move(case, observation, zone) || ignores_unmet_constraints(observation, zone) {
            continue;
        }

        for (terms, count) in constraint_groups(zone) {
            let matches_terms = |node: &Node| node.locality.known().is_some_and(|l| satisfies(l, &terms));
            let leaver =
                case.plan.leaving.iter().find(|l| observation.nodes.get(&l.node).is_some_and(matches_terms));
            let Some(leaver) = leaver else { continue };

            // A group without a count applies to all replicas. The rule `observed-zone-need` reports an
            // unknown replication factor.
            let need = match count {
                Some(count) => count,
                None => {
                    let Some(factor) = replication_factor(zone) else { continue };
                    needed_replicas(factor, case.plan.members_after)
                }
            };
            // Replicas for which there is already no matching node are placed elsewhere, and stay there.
            let matching_before = unremoved_nodes(observation).filter(|n| matches_terms(n)).count();
            let need = need.min(matching_before);

            let left = staying.iter().filter(|n| matches_terms(n)).count() + joins;
            if left < need {
                report.in_plan(format!(
                    "{left} members remain for the {need} replicas that the constraints of {} allow on \
                     leaving node {}",
                    zone_name(zone),
                    leaver.node.0
                ));
            }
        }
    }
}

fn check_observed_batch_size(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    let Some(most) = case.plan.most_at_once else { return };

    let ranges = observation.ranges.known().into_iter().flatten();
    let mut series = ranges.filter(|range| range.kind == RangeKind::TimeSeries && !range.is_dropped_series());
    if let Some(range) = series.find(|range| (2..=most).contains(&range.replicas.len())) {
        let replicas = range.replicas.len();
        report.in_plan(format!(
            "{most} nodes may join or leave together, and {} has {replicas} replicas",
            range.range_id
        ));
    }
}

/// Returns the lowest number of replicas that any zone configuration needs. Every range needs at least as
/// many.
fn fewest_replicas_needed(case: &Case<'_>, observation: &Observation) -> usize {
    observation
        .zones
        .known()
        .into_iter()
        .flatten()
        // KWDB no longer reports the factor of a dropped table, so assume the lowest.
        .filter_map(|zone| if zone.is_dropped() { Some(1) } else { replication_factor(zone) })
        // Nodes whose decommission is taken over are marked already, so KWDB does not count them.
        .map(|factor| needed_replicas(factor, case.plan.members_before.saturating_sub(case.adopted_count())))
        .min()
        .unwrap_or(1)
}

/// If a node leaves, checks that every range has a quorum and, except in a repair, enough live replicas.
fn check_observed_ranges(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    if !case.something_leaves() {
        return;
    }
    let ranges = match &observation.ranges {
        Fact::Known(ranges) => ranges,
        Fact::Unknown(why) => return report.in_plan(format!("the ranges are not known: {why}")),
    };

    let node_by_store: BTreeMap<StoreId, &Node> =
        observation.nodes.values().flat_map(|n| n.stores.keys().map(move |s| (*s, n))).collect();
    let least = fewest_replicas_needed(case, observation);

    for range in ranges {
        let holders: BTreeSet<NodeId> = range
            .replicas
            .iter()
            .filter_map(|store| node_by_store.get(store))
            .filter(|n| n.is_healthy() == Fact::Known(true))
            .map(|n| n.id)
            .collect();
        let live = holders.len();
        let voters = range.replicas.len();

        // Removing dead nodes is what gives ranges their replicas back, so it needs only a live majority.
        if live * 2 <= voters {
            report.in_plan(format!("{} has {live} live replicas of {voters}: unavailable", range.range_id));
        } else if live < least && !case.is_repair() {
            report.in_plan(format!("{} has {live} live replicas where {least} are wanted", range.range_id));
        }
    }
}

/// Checks that no new node gets the address of an existing node, unless this plan removes that one as gone.
fn check_observed_address_free(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    for join in case.joins() {
        for node in unremoved_nodes(observation).filter(|node| !case.removes_as_dead(node.id)) {
            if node.address.known() == Some(join.address) || node.sql_address.known() == Some(join.address) {
                report.in_step(join.index, format!("node {} is at {} already", node.id.0, join.address));
            }
        }
    }
}

/// Checks that each directory to be cleared holds what the plan lists, and that its nodes are removed and
/// empty.
fn check_observed_cleared(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    for (index, step) in case.steps() {
        let Step::ClearData { host, nodes, stores, directories } = step else { continue };

        for directory in directories {
            if has_other_entries(observation, host, directory) {
                report.in_step(index, format!("{} on host {host} holds something else", directory.path));
            }
        }

        let address = case.inventory().hosts.get(host).map(|h| &h.address);
        for id in nodes {
            let Some(node) = observation.nodes.get(id) else {
                report.in_step(index, format!("node {} was not observed", id.0));
                continue;
            };
            if node.class != NodeClass::Removed || node.replicas != Fact::Known(0) {
                report.in_step(index, format!("node {} is not surely removed", id.0));
            }
            if node.address.known() != address {
                report.in_step(index, format!("node {} did not have the address of host {host}", id.0));
            }
            if !node.stores.keys().all(|s| stores.contains(s)) {
                report.in_step(index, format!("not every store of node {} is pinned", id.0));
            }
        }

        if may_hold_replicas(observation, stores) {
            report.in_step(index, format!("ranges name the stores of host {host}, or are not known"));
        }
    }
}

/// Returns `true` if a directory was inspected, and its entries differ from those that the plan lists.
fn has_other_entries(observation: &Observation, host: &HostName, directory: &OldDirectory) -> bool {
    let Some(Fact::Known(facts)) = observation.hosts.get(host) else { return false };
    let Some(store) = facts.stores.iter().find(|store| store.path == directory.path) else { return false };

    let observed: BTreeSet<&String> = match &store.content {
        Fact::Known(StoreContent::InUse(names)) => names.iter().collect(),
        _ => BTreeSet::new(),
    };
    observed != directory.entries.iter().map(|entry| &entry.name).collect()
}

/// Returns `true` if a range names one of `stores`, or if the ranges are unknown.
fn may_hold_replicas(observation: &Observation, stores: &BTreeSet<StoreId>) -> bool {
    let Fact::Known(ranges) = &observation.ranges else { return true };
    ranges
        .iter()
        .flat_map(|range| range.replicas.iter().chain(&range.learners))
        .any(|store| stores.contains(store))
}

/// Checks that no store of a new node is known to hold files, unless an earlier step clears it.
fn check_observed_store_free(case: &Case<'_>, observation: &Observation, report: &mut Report) {
    for join in case.joins() {
        let Some(facts) = observation.hosts.get(join.host).and_then(Fact::known) else { continue };
        for store in &facts.stores {
            let cleared = case.clears().any(|(index, host, directories)| {
                index < join.index && host == join.host && directories.iter().any(|d| d.path == store.path)
            });
            if cleared {
                continue;
            }
            if let Fact::Known(StoreContent::InUse(files)) = &store.content {
                report.in_step(
                    join.index,
                    format!("{} on host {} holds {}", store.path, join.host, list(files)),
                );
            }
        }
    }
}
