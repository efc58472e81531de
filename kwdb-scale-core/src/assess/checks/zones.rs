//! Checks on zone configurations: enough members must remain for their replication factors, and their
//! constraints must let replicas leave.

use std::collections::{BTreeMap, BTreeSet};

use super::subjects::{comma_separated, name};
use super::{Cause, Check, InRepair, Input, PAGE, Problem, Severities, Subject, When, gone, known_or};
use crate::assess::candidate::Candidate;
use crate::assess::{Context, Retry, Severity};
use crate::fact::Fact;
use crate::observation::Means;
use crate::observation::health::{needed, tolerates};
use crate::observation::shrinking::time_to_shrink;
use crate::observation::zone::{ConstraintGroup, Cure, Zone, ZoneObject, ZoneSet};
use crate::rows::{RangeKind, RangeRow};
use crate::topology::release::Feature;
use crate::topology::{Locality, NodeClass};

pub(super) const ZONE_NEED: Check = Check {
    name: "zone-need",
    what: "enough members remain for the replicas of every zone configuration",
    source: "GetNeededReplicas (allocator.go)",
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Mark],
    subject: Some(Subject::Members),
    run: check_enough_members,
};

/// Checks that enough live members remain for the `num_replicas` of each `CONFIGURE ZONE` rule. Here a "zone"
/// is such a rule, not a group of nodes.
fn check_enough_members(cx: &Context<'_>) -> Vec<Problem> {
    if cx.single_replica() {
        return Vec::new();
    }
    let zones = match &cx.zones {
        Fact::Known(zones) => zones,
        Fact::Unknown(why) => return vec![Problem::unknown("the list of zones", why)],
    };

    let live = cx.live_after();
    let counted = cx.counted_after();
    let mut found = Vec::new();
    let mut unmet = Vec::new();
    for zone in zones.iter() {
        match &zone.num_replicas {
            Fact::Unknown(why) => {
                found.push(Problem::unknown(&format!("the factor of {}", zone.target), why));
            }
            Fact::Known(factor) => {
                let need = needed(*factor, counted);
                if usize::try_from(need).unwrap_or(usize::MAX) > live {
                    unmet.push(format!("{}: num_replicas = {factor}, needs {need}", zone.target));
                }
            }
        }
    }
    if unmet.is_empty() {
        return found;
    }

    let message = format!("zones that need more replicas than {live} live members can hold: {}", unmet.len());
    let cure = if cx.is_repair() {
        gone::replace_cure(cx)
    } else {
        super::take_over::recommission_first(cx, "scale out first, or replace instead")
    };
    found.push(
        Problem::new(message)
            .evidence(unmet)
            .evidence([format!("the allocator would count {counted} members")])
            .cure(cure)
            .remedies(gone::too_few_members_remedy(cx))
            .retry(Retry::WhenFactChanges("number of live members".to_owned())),
    );
    found
}

/// Lists the zones whose required number of replicas changes, as
/// `RANGE meta: 5 → 3 replicas, tolerates 2 → 1 failures`.
fn describe_replica_changes(cx: &Context<'_>, differs: fn(u32, u32) -> bool) -> Vec<String> {
    let Fact::Known(zones) = &cx.zones else { return Vec::new() };
    if cx.single_replica() {
        return Vec::new();
    }

    let before = cx.counted_before();
    let after = cx.counted_after();
    let mut lines = Vec::new();
    for zone in zones.iter() {
        let Fact::Known(factor) = zone.num_replicas else { continue };
        let was = needed(factor, before);
        let will = needed(factor, after);
        if differs(was, will) {
            lines.push(format!(
                "{}: {was} → {will} replicas, tolerates {} → {} failures",
                zone.target,
                tolerates(was),
                tolerates(will)
            ));
        }
    }
    lines
}

pub(super) const FACTOR_SHRINKS: Check = Check {
    name: "factor-shrinks",
    what: "zone configurations whose ranges will have fewer replicas",
    source: "GetNeededReplicas (allocator.go)",
    severities: Severities::for_removals(Severity::Info),
    inputs: &[Input::Cluster, Input::Hosts],
    run: report_fewer_replicas,
    ..Check::DEFAULT
};

fn report_fewer_replicas(cx: &Context<'_>) -> Vec<Problem> {
    let lines = describe_replica_changes(cx, |was, will| will < was);
    if lines.is_empty() {
        return Vec::new();
    }
    let message = format!(
        "with {} members, ranges will have fewer replicas (zone configurations affected: {})",
        cx.counted_after(),
        lines.len()
    );
    vec![Problem::new(message + &describe_shrink_time(cx).unwrap_or_default()).evidence(lines)]
}

/// Describes how long ranges take to drop the replicas that the smaller cluster does not need, such as two of
/// five. The operation must keep running during that time, to react if a node fails.
fn describe_shrink_time(cx: &Context<'_>) -> Option<String> {
    if cx.is_repair() {
        return None;
    }

    let ranges = cx.obs.ranges.known()?;
    let zones = cx.zones.known()?;
    let members_after = cx.counted_after();
    let shrinking = ranges.iter().filter(|range| {
        let Fact::Known(zone) = zones.candidates(range) else { return false };
        range.replicas.len() > needed(zone.max, members_after) as usize
    });

    // The operation can hurry the ranges only through the admin RPC.
    let is_hurried = !matches!(cx.obs.means, Some(Means::CommandLine { .. }));
    let takes = time_to_shrink(shrinking.map(|range| range.kind), is_hurried);
    Some(format!("; dropping them takes {takes}"))
}

pub(super) const FACTOR_GROWS: Check = Check {
    name: "factor-grows",
    what: "zone configurations whose ranges will have more replicas",
    source: "GetNeededReplicas (allocator.go)",
    severities: Severities::for_joins(Severity::Info),
    run: report_more_replicas,
    ..Check::DEFAULT
};

fn report_more_replicas(cx: &Context<'_>) -> Vec<Problem> {
    let lines = describe_replica_changes(cx, |was, will| will > was);
    if lines.is_empty() {
        return Vec::new();
    }
    let message = format!(
        "with {} members, ranges will have more replicas (zone configurations affected: {})",
        cx.counted_after(),
        lines.len()
    );
    vec![Problem::new(message).evidence(lines)]
}

pub(super) const BATCH_TOO_LARGE: Check = Check {
    name: "batch-too-large",
    what: "the nodes that leave together cannot hold all replicas of a range that will have fewer",
    source: "removeDecommissioning (replicate_queue.go)",
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Skipped,
    when: &[When::Plan, When::Start, When::Round, When::Mark],
    run: check_batch_size,
    ..Check::DEFAULT
};

/// Finds a batch of leaving nodes that may hold all replicas of a range whose required number of replicas
/// falls.
///
/// Such a range drops replicas before it gets any new one. When only the leaseholder's replica is left to
/// drop, no store may take the lease, and the range is stuck (`removeDecommissioning`, replicate_queue.go).
fn check_batch_size(cx: &Context<'_>) -> Vec<Problem> {
    let Fact::Known(zones) = &cx.zones else { return Vec::new() };

    let factors: BTreeSet<u32> = zones.iter().filter_map(|zone| zone.num_replicas.known().copied()).collect();
    let size = cx.request.at_a_time(cx.leaving.len());
    let Some(replicas) = stranded_replicas(cx, &factors, size) else { return Vec::new() };

    let most = (1..size).rev().find(|size| stranded_replicas(cx, &factors, *size).is_none()).unwrap_or(1);
    let message = format!(
        "with {size} nodes leaving at a time, a range may have all its {replicas} replicas on them, and \
         KWDB cannot move such a range while it reduces its replicas"
    );
    vec![Problem::new(message).cure(format!("remove {most} nodes at a time (--batch {most})"))]
}

/// If batches of this size can leave a range stuck, returns that range's number of replicas.
///
/// KWDB cannot reduce the replicas of a range if all of them are on leaving nodes. For example, if five of
/// eight nodes leave at once, a range must go from five replicas to three, and all five may be leaving.
fn stranded_replicas(cx: &Context<'_>, factors: &BTreeSet<u32>, batch_size: usize) -> Option<u32> {
    let to_be_marked: Vec<_> =
        cx.leaving.iter().filter(|node| node.class == NodeClass::Member || cx.adopts(node)).collect();

    let mut members = cx.counted_after() + to_be_marked.len();
    for batch in to_be_marked.chunks(batch_size) {
        for &factor in factors {
            let needed_before = needed(factor, members);
            let needed_after = needed(factor, members - batch.len());
            let must_shrink = needed_after < needed_before;
            let may_all_replicas_leave = needed_before as usize <= batch.len();
            if must_shrink && may_all_replicas_leave {
                return Some(needed_before);
            }
        }
        members -= batch.len();
    }
    None
}

fn list_candidates(candidates: &[&Candidate<'_>]) -> String {
    if candidates.is_empty() {
        return "none".to_owned();
    }
    comma_separated(candidates.iter().map(|candidate| &candidate.name))
}

/// Returns the reason, with evidence, why the members after the change cannot meet a zone's constraints. Each
/// of `groups` has constraints that a store must meet together, and `factor` is the zone's `num_replicas`.
fn why_unsatisfiable(
    cx: &Context<'_>,
    groups: &[ConstraintGroup],
    factor: u32,
) -> Option<(String, Vec<String>)> {
    let need = needed(factor, cx.counted_after());
    let members = cx.staying.iter().filter_map(|node| Candidate::of_node(cx, node));
    let after: Vec<Candidate<'_>> =
        members.chain(cx.change.add.iter().filter_map(|host| Candidate::of_host(cx, host))).collect();

    let eligible = Vec::from_iter(after.iter().filter(|candidate| candidate.is_eligible(groups, factor)));
    if eligible.len() < usize::try_from(need).unwrap_or(usize::MAX) {
        let why = format!("allows {} of the remaining members, but needs {need} of them", eligible.len());
        return Some((why, vec![format!("may hold its replicas: {}", list_candidates(&eligible))]));
    }

    // A group with a count, such as `{+region=north: 2}`, needs that many members that meet it.
    for group in groups {
        let Some(count) = group.count else { continue };
        let remaining = Vec::from_iter(after.iter().filter(|candidate| candidate.satisfies(group)));
        let mut leaving = cx.leaving.iter().filter_map(|node| Candidate::of_node(cx, node));
        let loses_member = leaving.any(|node| node.satisfies(group));
        if loses_member && remaining.len() < usize::try_from(count).unwrap_or(usize::MAX) {
            let text: Vec<String> = group.constraints.iter().map(ToString::to_string).collect();
            let why = format!(
                "needs {count} of its replicas at {}, but too few members remain there",
                text.join(",")
            );
            return Some((why, vec![format!("remaining there: {}", list_candidates(&remaining))]));
        }
    }
    None
}

/// Returns `true` if a range that may belong to the zone has a replica on a leaving node, or if that is
/// unknown.
fn may_have_leaving_replica(cx: &Context<'_>, zones: &ZoneSet, zone: &Zone) -> bool {
    let Fact::Known(ranges) = &cx.obs.ranges else { return true };
    let stores = cx.leaving_stores();
    // The replicas of a node cannot be found if none of its stores is known.
    if cx.leaving.iter().any(|n| n.stores.is_empty()) {
        return true;
    }

    let is_this_zone = |other: &&Zone| other.id == zone.id && other.subzone == zone.subzone;
    for range in ranges {
        let has_leaving_replica =
            range.replicas.iter().chain(&range.learners).any(|store| stores.contains(store));
        if !has_leaving_replica {
            continue;
        }

        let Fact::Known(candidates) = zones.candidates(range) else { return true };
        if candidates.zones.iter().any(is_this_zone) {
            return true;
        }
    }
    false
}

struct Blocked<'a> {
    zone: &'a Zone,
    problem: Problem,
}

fn blocked_zones<'a>(cx: &Context<'_>, zones: &'a ZoneSet) -> Vec<Blocked<'a>> {
    zones
        .iter()
        .filter_map(|zone| Some(Blocked { zone, problem: constraint_problem(cx, zones, zone)? }))
        .collect()
}

/// Returns a problem if the constraints of one `CONFIGURE ZONE` rule may keep replicas on the leaving nodes.
/// For example, `+region=north` cannot be met for three replicas if only two members remain in that region.
fn constraint_problem(cx: &Context<'_>, zones: &ZoneSet, zone: &Zone) -> Option<Problem> {
    let (groups, factor) = match (&zone.constraints, &zone.num_replicas) {
        (Fact::Known(groups), _) if groups.is_empty() => return None,
        (Fact::Known(groups), Fact::Known(factor)) => (groups, *factor),
        (Fact::Unknown(why), _) | (_, Fact::Unknown(why)) => {
            return Some(Problem::unknown("the effect of a constraint", why));
        }
    };

    let (why, lines) = why_unsatisfiable(cx, groups, factor)?;
    let localities = cx.leaving_localities();
    // An unmet constraint matters only if it names a leaving node, or if its ranges may have a replica on
    // one.
    if !names_any_locality(Some(groups), &localities) && !may_have_leaving_replica(cx, zones, zone) {
        return None;
    }

    let alternative = if cx.change.add.is_empty() {
        ""
    } else if cx.change.add.iter().all(|host| Candidate::of_host(cx, host).is_some()) {
        "give a new host the locality or attributes that the constraint needs; else "
    } else {
        "new hosts are not counted: if they meet the constraint, scale out first; else "
    };
    // Dropping only the constraints that name the leaving nodes may not suffice.
    let drop_all = why_unsatisfiable(cx, &zone.constraints_without(&localities), factor).is_some();
    let cure = if drop_all { zone.cure_without_constraints() } else { zone.constraint_cure(&localities) };

    let mut problem = Problem::new(format!("{} {} {why}", zone.target, zone.constraints_text()))
        .evidence(lines)
        .retry(Retry::WhenFactChanges(format!("constraints of {}", zone.target)));
    problem.cure = cure.map(|cure| format!("{alternative}{}", cure_text(&cure)));
    Some(problem)
}

fn cure_text(cure: &Cure) -> String {
    format!("{} (to restore the current one: {})", cure.exclude, cure.restore)
}

/// Returns `true` if KWDB ignores the zone's constraints when no store meets them. Since V3.0.0 it does so
/// for the HASHPOINT partitions of time-series tables (sql/set_zone_config.go, kvserver/allocator.go).
fn is_best_effort(cx: &Context<'_>, zone: &Zone) -> bool {
    let of_table = |r: &RangeRow| r.kind == RangeKind::TimeSeries && r.table_id == Some(zone.id);
    matches!(zone.object, ZoneObject::Partition(_))
        && cx.obs.version().known().is_some()
        && cx.obs.capabilities().has(Feature::LenientPartitions)
        && cx.obs.ranges.known().is_some_and(|ranges| ranges.iter().any(of_table))
}

pub(super) const CONSTRAINTS_BLOCK: Check = Check {
    name: "constraints-block",
    what: "no zone constraint keeps replicas on a leaving node",
    source: PAGE,
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Queries, Input::Hosts],
    when: &[When::Plan, When::Start, When::Round, When::Mark],
    subject: Some(Subject::Members),
    run: find_blocking_constraints,
};

fn find_blocking_constraints(cx: &Context<'_>) -> Vec<Problem> {
    known_or(&cx.zones, "the list of zones", |zones| {
        let blocked = blocked_zones(cx, zones).into_iter().filter(|b| !is_best_effort(cx, b.zone));
        blocked.map(|b| b.problem).collect()
    })
}

fn leaving_localities_by_name(cx: &Context<'_>) -> BTreeMap<String, String> {
    cx.leaving.iter().filter_map(|n| Some((name(n), n.locality.known()?.to_string()))).collect()
}

pub(super) const CONSTRAINTS_NAME: Check = Check {
    name: "constraints-name",
    what: "no zone constraint names a leaving node's locality",
    source: PAGE,
    severities: Severities::for_removals(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Round],
    run: find_affected_constraints,
    ..Check::DEFAULT
};

/// Reports zone constraints that are affected, but do not block the change: those of time-series partitions,
/// which KWDB ignores if it cannot meet them, and those that name a leaving node but can still be met.
fn find_affected_constraints(cx: &Context<'_>) -> Vec<Problem> {
    let Fact::Known(zones) = &cx.zones else { return Vec::new() };

    let mut found = Vec::new();
    let mut unmet = Vec::new();
    for Blocked { zone, problem } in blocked_zones(cx, zones) {
        unmet.push(zone);
        if is_best_effort(cx, zone) {
            let what = "KWDB ignores such a constraint for time-series data, and places replicas elsewhere";
            found.push(Problem { message: format!("{}: {what}", problem.message), ..problem });
        }
    }

    let localities = cx.leaving_localities();
    for zone in zones.iter() {
        // `unmet` borrows from `zones`, so the same zone has the same address.
        let is_unmet = unmet.iter().any(|other| std::ptr::eq(*other, zone));
        if is_unmet || !names_any_locality(zone.constraints.known(), &localities) {
            continue;
        }

        let message = format!(
            "{} {} names a leaving node, which may affect the operation",
            zone.target,
            zone.constraints_text()
        );
        let evidence = leaving_localities_by_name(cx).into_iter().map(|(node, at)| format!("{node}: {at}"));
        let mut problem = Problem::new(message).evidence(evidence);
        problem.cure = zone.constraint_cure(&localities).as_ref().map(cure_text);
        found.push(problem);
    }
    found
}

fn names_any_locality(groups: Option<&Vec<ConstraintGroup>>, localities: &[&Locality]) -> bool {
    let mut constraints = groups.into_iter().flatten().flat_map(|group| &group.constraints);
    constraints.any(|constraint| localities.iter().any(|locality| constraint.refers_to(locality)))
}

pub(super) const LEASE_PREFERENCES: Check = Check {
    name: "lease-preferences",
    what: "no lease preference names a leaving node's locality",
    source: PAGE,
    severities: Severities::for_removals(Severity::Warn),
    run: check_lease_preferences,
    ..Check::DEFAULT
};

fn check_lease_preferences(cx: &Context<'_>) -> Vec<Problem> {
    let Fact::Known(zones) = &cx.zones else { return Vec::new() };
    let localities = cx.leaving_localities();

    let mut found = Vec::new();
    for zone in zones.iter() {
        if let Fact::Unknown(why) = &zone.lease_preferences {
            found.push(Problem::unknown("the effect of a lease preference", why));
        } else if names_any_locality(zone.lease_preferences.known(), &localities) {
            let mut problem = Problem::new(format!(
                "a lease preference of {} names a leaving node: its leases will be held elsewhere",
                zone.target
            ));
            problem.cure = zone.lease_cure(&localities).as_ref().map(cure_text);
            found.push(problem);
        }
    }
    found
}
