//! Checks on how a change spreads the members over zones, which are the leading tiers of `--locality`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Check, InRepair, Input, Problem, Severities, When, truncated_list};
use crate::assess::candidate::Candidate;
use crate::assess::layout::{Tier, common_tiers, majority_tiers};
use crate::assess::{Context, Layout, Member, Severity};
use crate::fact::Fact;
use crate::observation::health::needed;
use crate::observation::zone::ZoneSet;
use crate::observation::{Node, Observation};
use crate::topology::{Locality, NodeClass, StoreId};

/// Names the zone of a locality by its first `tiers` tiers.
fn zone_name(locality: Option<&Locality>, tiers: usize) -> String {
    match locality.map(Locality::tiers) {
        None => "unknown locality".to_owned(),
        Some([]) => "no locality".to_owned(),
        Some(all) => {
            Vec::from_iter(all.iter().take(tiers).map(|(key, value)| format!("{key}={value}"))).join(",")
        }
    }
}

/// Returns the number of members in each zone before and after the change. A zone is named by the fewest
/// leading tiers that give several zones, one of which has several members. For example, if all members are
/// in one region, `region` alone does not suffice, so `zone` counts too.
fn zone_sizes(cx: &Context<'_>) -> Option<BTreeMap<String, (usize, usize)>> {
    let members = Member::list(cx.obs, cx.members_before(), &cx.change.add);
    let known: Vec<&Locality> = members.iter().filter_map(|(_, locality)| *locality).collect();
    let deepest = known.iter().map(|locality| locality.tiers().len()).max().unwrap_or(0);
    let tiers = (1..=deepest).find(|tiers| forms_zones(&known, *tiers))?;

    let mut zones: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    for (member, locality) in &members {
        let is_new = matches!(member, Member::Host(_));
        let leaves = matches!(member, Member::Node(id) if cx.change.remove.contains(id));

        let (before, after) = zones.entry(zone_name(*locality, tiers)).or_default();
        if !is_new {
            *before += 1;
        }
        if !leaves {
            *after += 1;
        }
    }
    Some(zones)
}

pub(super) const LOCALITY_KEPT: Check = Check {
    name: "locality-kept",
    what: "a dead node is replaced within its zone",
    source: "diversity ranks above balance (allocator_scorer.go)",
    severities: Severities { replace: Some(Severity::Warn), ..Severities::NONE },
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_zones_kept,
    ..Check::DEFAULT
};

/// Finds a repair that puts a new node into another zone than that of the dead one.
fn check_zones_kept(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.is_repair() {
        return Vec::new();
    }
    let Some(mut zones) = zone_sizes(cx) else { return Vec::new() };
    // Gossip forgets the locality of a dead node after two hours.
    let unknown_zone = zone_name(None, 0);
    let unknown_zone_shrinks = zones.remove(&unknown_zone).is_some_and(|(before, after)| after < before);
    let known_zone_shrinks = zones.values().any(|(before, after)| after < before);

    let mut problems = Vec::new();
    for (zone, (before, after)) in &zones {
        if after <= before {
            continue;
        }

        let other_zones = zones.iter().filter(|(other, _)| *other != zone);
        let other_sizes = other_zones.map(|(_name, (_before, after))| *after);
        // If the dead node's zone is unknown, accept the growth of the smallest zone, where that node most
        // likely was.
        let loss = if known_zone_shrinks {
            "another zone loses one"
        } else if unknown_zone_shrinks && !fills_gap(*before, *after, &Vec::from_iter(other_sizes)) {
            "the cluster has forgotten the zone that loses one"
        } else {
            continue;
        };

        let message = format!("{zone} grows from {before} to {after} members, while {loss}");
        problems.push(Problem::new(message).cure("replace each dead node with a host of its own zone"));
    }
    problems
}

/// Returns `true` if a zone was the smallest, and does not outgrow all others. A dead node was then most
/// likely in it.
///
/// Among equal zones there is no gap to fill, because the dead node may have been the last of its own.
fn fills_gap(before: usize, after: usize, others: &[usize]) -> bool {
    others.iter().all(|other| before <= *other) && others.iter().any(|other| after <= *other)
}

pub(super) const LOCALITIES: Check = Check {
    name: "localities",
    what: "with [zones](placement.md#zones): the members of each zone before and after",
    source: "diversity ranks above balance (allocator_scorer.go)",
    severities: Severities::for_changes(Severity::Info),
    inputs: &[Input::Cluster, Input::Hosts],
    run: report_zone_sizes,
    ..Check::DEFAULT
};

fn report_zone_sizes(cx: &Context<'_>) -> Vec<Problem> {
    let Some(zones) = zone_sizes(cx) else { return Vec::new() };

    let mut zones = Vec::from_iter(zones);
    // A long list is truncated, so put the zones that change first.
    zones.sort_by_key(|(_, (before, after))| before == after);
    let list = zones.iter().map(|(zone, (before, after))| format!("{zone} {before} → {after}"));
    vec![Problem::new(format!(
        "members of each zone: {}",
        truncated_list(list, cx.policy.list_ranges).join(", ")
    ))]
}

/// Returns `true` if grouping the members by their first `tiers` locality tiers gives several zones, one of
/// which has several members. So a, a, b forms zones, but a, a, a and a, b, c do not.
fn forms_zones(localities: &[&Locality], tiers: usize) -> bool {
    let zones: BTreeSet<String> =
        localities.iter().map(|locality| zone_name(Some(locality), tiers)).collect();
    // Members without a locality all get the same name, but each counts as a zone of its own.
    let without_locality = localities.iter().filter(|locality| locality.tiers().is_empty()).count();
    let zone_count = zones.len() + without_locality.saturating_sub(1);
    zones.len() > 1 && zone_count < localities.len()
}

fn replication_factors(cx: &Context<'_>) -> BTreeSet<u32> {
    if cx.single_replica() {
        return BTreeSet::new();
    }
    let Fact::Known(zones) = &cx.zones else { return BTreeSet::new() };
    zones.iter().filter_map(|zone| zone.num_replicas.known().copied()).collect()
}

pub(super) const LOCALITY_MAJORITY: Check = Check {
    name: "locality-majority",
    what: "no range gets a majority of its replicas in one zone, unless it has one now; only a warning in a \
           take-over",
    source: "diversity ranks above balance (allocator_scorer.go)",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Round],
    run: check_zone_failure_tolerance,
    ..Check::DEFAULT
};

/// Finds ranges that survive the failure of any zone now, but not after the change.
fn check_zone_failure_tolerance(cx: &Context<'_>) -> Vec<Problem> {
    let Fact::Known(ranges) = &cx.obs.ranges else { return Vec::new() };
    let Fact::Known(zone_configs) = &cx.zones else { return Vec::new() };
    // For each replication factor: how many leading locality tiers most replicas of a range will share. With
    // the tiers region and zone, 1 means the same region, and 2 the same zone.
    let shared_tiers_by_factor = majority_tiers_after(cx);
    let shared_tiers_by_target = majority_tiers_under_constraints(cx, zone_configs);
    if shared_tiers_by_factor.is_empty() && shared_tiers_by_target.is_empty() {
        return Vec::new();
    }

    let stores = store_localities(cx);
    let tiers_of = |store| stores.get(store).map_or(&[][..], |locality| locality.tiers());
    let mut count = 0_usize;
    for range in ranges {
        let Fact::Known(factors) = zone_configs.candidates(range) else { continue };
        let constrained =
            factors.zones.iter().filter_map(|zone| shared_tiers_by_target.get(zone.target.as_str()));
        let Some(shared_after) = constrained.chain(shared_tiers_by_factor.get(&factors.max)).max() else {
            continue;
        };
        let shared_now = majority_tiers(&range.replicas.iter().map(tiers_of).collect::<Vec<_>>());
        // The more tiers a majority of the replicas share, the smaller is the zone whose failure ends the
        // quorum.
        if *shared_after > shared_now {
            count += 1;
        }
    }
    if count == 0 {
        return Vec::new();
    }

    let message = format!(
        "{count} of {} ranges will have most of their replicas in one zone, and lose their quorum if that \
         zone fails",
        ranges.len()
    );
    let cure =
        "keep members in at least three zones; ranges with five replicas need two members in two of them";
    vec![Problem::new(message).cure(cure).warn_if(cx.takes_over())]
}

/// Returns the replication factors whose ranges will have most replicas in one zone after the change, each
/// with the number of leading locality tiers that those replicas share. Tiers that all members share already,
/// such as a single region, do not make a zone.
fn majority_tiers_after(cx: &Context<'_>) -> BTreeMap<u32, usize> {
    let members = Vec::from_iter(cx.members_before().filter_map(|node| Some(node.locality.known()?.tiers())));
    if members.is_empty() {
        return BTreeMap::new();
    }
    let shared_by_all = tiers_shared_by_all(&members);

    let layout = cx.layout_after();
    let counted = cx.counted_after();
    replication_factors(cx)
        .into_iter()
        .map(|factor| (factor, layout.majority_tiers(needed(factor, counted))))
        .filter(|(_, tiers)| *tiers > shared_by_all)
        .collect()
}

/// Returns the zone configurations whose constraints leave their ranges fewer zones after the change than before, each
/// with the number of leading tiers that most replicas will share. For example, `-zone=d` leaves two zones if a host in
/// zone d replaces the only node of zone c.
fn majority_tiers_under_constraints<'a>(
    cx: &Context<'_>,
    zone_configs: &'a ZoneSet,
) -> BTreeMap<&'a str, usize> {
    let mut found = BTreeMap::new();
    for zone in zone_configs.iter() {
        let (Fact::Known(groups), &Fact::Known(factor)) = (&zone.constraints, &zone.num_replicas) else {
            continue;
        };
        if groups.is_empty() {
            continue;
        }

        let may_hold =
            |candidate: Option<Candidate<'_>>| candidate.is_none_or(|it| it.is_eligible(groups, factor));
        let node_may_hold = |node: &&Node| may_hold(Candidate::of_node(cx, node));
        let hosts = cx.change.add.iter().filter(|host| may_hold(Candidate::of_host(cx, host))).cloned();

        let before = Layout::new(cx.obs, cx.members_before().filter(node_may_hold), &[]);
        let after =
            Layout::new(cx.obs, cx.staying.iter().copied().filter(node_may_hold), &Vec::from_iter(hosts));
        let shared_after = after.majority_tiers(needed(factor, cx.counted_after()));
        if shared_after > before.majority_tiers(needed(factor, cx.counted_before())) {
            found.insert(zone.target.as_str(), shared_after);
        }
    }
    found
}

pub(super) const LOCALITY_RESTORED: Check = Check {
    name: "locality-restored",
    what: "after a repair, ranges survive the failure of a zone if they did before the death",
    source: "KWDB moves the replicas of a dead node into the remaining zones",
    severities: Severities::for_removals(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_tolerance_restored,
    ..Check::DEFAULT
};

/// Finds a repair after which the cluster no longer survives the loss of a zone, as it did before the node
/// died. For example, the only node of zone c is replaced by a host in zone a.
fn check_tolerance_restored(cx: &Context<'_>) -> Vec<Problem> {
    // Gossip forgets the locality of a dead node. In that case, warn only if the new host seems to be in
    // another zone.
    let is_forgotten = cx.leaving_localities().len() < cx.leaving.len();
    if !cx.is_repair() || (is_forgotten && check_zones_kept(cx).is_empty()) {
        return Vec::new();
    }

    let before_death = cx.layout_before();
    // The more leading tiers most replicas share, the smaller is the zone whose failure ends their quorum.
    let is_worse =
        |(factor, shared)| shared > before_death.majority_tiers(needed(factor, cx.counted_before()));
    let loses_tolerance = majority_tiers_after(cx).into_iter().any(is_worse);
    // Do not repeat what `check_zone_failure_tolerance` reports.
    if !loses_tolerance || !check_zone_failure_tolerance(cx).is_empty() {
        return Vec::new();
    }

    let message =
        "ranges will keep most of their replicas in one zone, and lose their quorum if that zone fails";
    vec![Problem::new(message).cure("replace each dead node with a host of its own zone")]
}

/// Returns `true` if the live members can hold all ranges so that no zone has most replicas of one.
pub fn survives_loss_of_a_zone(obs: &Observation) -> Fact<bool> {
    let members = Vec::from_iter(obs.of_class(NodeClass::Member));
    let localities = Vec::from_iter(members.iter().filter_map(|node| Some(node.locality.known()?.tiers())));
    if localities.len() < members.len() {
        return Fact::unknown("a member has no known locality");
    }

    // Zones begin below the leading tiers that all members share. Replicas that share more are in one zone.
    let shared_by_all = tiers_shared_by_all(&localities);
    let has_zones = localities.iter().any(|tiers| tiers.len() > shared_by_all);
    let layout = Layout::new(obs, members.iter().copied(), &[]);
    let is_spread = |factor: &u32| layout.majority_tiers(needed(*factor, members.len())) <= shared_by_all;

    obs.zones.as_ref().map(|rows| {
        has_zones && ZoneSet::build(rows).iter().filter_map(|zone| zone.num_replicas.known()).all(is_spread)
    })
}

fn store_localities<'a>(cx: &Context<'a>) -> BTreeMap<StoreId, &'a Locality> {
    let mut localities = BTreeMap::new();
    for node in cx.obs.nodes.values() {
        if let Fact::Known(locality) = &node.locality {
            localities.extend(node.stores.keys().map(|store| (*store, locality)));
        }
    }
    localities
}

pub(super) const LOCALITY_MOVES: Check = Check {
    name: "locality-moves",
    what: "replicas that move for diversity, which a pause does not stop",
    source: "diversity ranks above balance (allocator_scorer.go)",
    severities: Severities::for_changes(Severity::Info),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Round],
    run: report_diversity_moves,
    ..Check::DEFAULT
};

/// Reports if KWDB will move replicas to spread ranges over more zones, for example to the first node of a
/// third zone. It does that even while balancing is off (`rebalanceCandidates`, allocator_scorer.go).
fn report_diversity_moves(cx: &Context<'_>) -> Vec<Problem> {
    let with_old_and_new_nodes = Layout::new(cx.obs, cx.members_before(), &cx.change.add);
    let counted = cx.counted_before().min(cx.counted_after());
    // During the change, KWDB can use both the leaving and the new nodes. It moves replicas if that spreads
    // them better than `layout` does.
    let is_less_diverse = |layout: Layout| {
        for factor in replication_factors(cx) {
            let replicas = needed(factor, counted);
            if let Some(diversity) = layout.best_diversity(replicas)
                && let Some(during_change) = with_old_and_new_nodes.best_diversity(replicas)
                && diversity < during_change
            {
                return true;
            }
        }
        false
    };

    let message = if is_less_diverse(cx.layout_before()) {
        "KWDB moves replicas to the new nodes to spread ranges over more zones; a pause does not stop \
         that for relational ranges"
    } else if !cx.is_repair() && is_less_diverse(cx.layout_after()) {
        "during a pause, KWDB moves relational replicas back to the leaving nodes to spread ranges over \
         more zones"
    } else {
        return Vec::new();
    };
    vec![Problem::new(message)]
}

pub(super) const LOCALITY_MACHINE: Check = Check {
    name: "locality-machine",
    what: "nodes that share a machine have a locality that says so; only a warning unless the change starts the first \
           node that has none",
    source: "the default locality differs by node, and the installer of V3.3.0 can put several on a machine",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Round],
    run: find_shared_machines,
    ..Check::DEFAULT
};

/// Finds machines with several nodes whose localities do not set them apart from the other machines. KWDB may
/// then put most replicas of a range on one machine.
///
/// That refuses only a change that creates this risk, because KWDB's installer can leave a cluster with it.
fn find_shared_machines(cx: &Context<'_>) -> Vec<Problem> {
    if cx.single_replica() {
        return Vec::new();
    }

    let before = unlabelled_machines(cx, Member::list(cx.obs, cx.members_before(), &[]));
    let after = unlabelled_machines(cx, Member::list(cx.obs, cx.staying.iter().copied(), &cx.change.add));
    let is_new_risk = before.is_empty() && !cx.change.add.is_empty();

    let mut problems = Vec::new();
    for (machine, nodes) in after {
        let message = format!(
            "{nodes} nodes share the machine {machine}, and their localities do not say so: a range can have its \
             majority there"
        );
        let cure =
            "start the nodes of each machine with the same --locality, and another one on each machine";
        problems.push(Problem::new(message).cure(cure).warn_if(!is_new_risk));
    }
    problems
}

/// Returns the machines with several of the `members` that KWDB cannot tell from the other machines, each with its
/// number of nodes.
///
/// Nodes on loopback addresses are ignored, because such a cluster has only one machine anyway.
fn unlabelled_machines<'a>(
    cx: &Context<'a>,
    members: Vec<(Member, Option<&Locality>)>,
) -> Vec<(&'a str, usize)> {
    let mut machines: BTreeMap<&str, Vec<&[Tier]>> = BTreeMap::new();
    for (member, locality) in members {
        let address = match &member {
            Member::Node(id) => cx.obs.nodes.get(id).and_then(|node| node.address.known()),
            Member::Host(host) => cx.request.inventory.hosts.get(host).map(|entry| &entry.address),
        };
        if let Some(address) = address.filter(|address| !address.is_loopback()) {
            machines.entry(address.host()).or_default().push(locality.map_or(&[], Locality::tiers));
        }
    }

    let mut found = Vec::new();
    for (machine, on_machine) in machines.iter().filter(|(_, on_machine)| on_machine.len() > 1) {
        let elsewhere = machines.iter().filter(|(other, _)| *other != machine).flat_map(|(_, tiers)| tiers);
        let everywhere = Vec::from_iter(on_machine.iter().chain(elsewhere).copied());
        // KWDB can tell the machine from the others only if its nodes share more leading tiers than all nodes
        // do, such as `rack=1` when the others have `rack=2`.
        if tiers_shared_by_all(on_machine) <= tiers_shared_by_all(&everywhere) {
            found.push((*machine, on_machine.len()));
        }
    }
    found
}

fn tiers_shared_by_all(localities: &[&[Tier]]) -> usize {
    let Some(first) = localities.first() else { return 0 };
    localities.iter().map(|other| common_tiers(first, other)).min().unwrap_or(0)
}
