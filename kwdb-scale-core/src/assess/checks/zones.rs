//! Checks on zone configurations: enough members must remain for their replication factors, and their
//! constraints must let replicas leave.

use std::collections::{BTreeMap, BTreeSet};

use super::subjects::name;
use super::{Problem, gone, known_or};
use crate::assess::{Context, Retry};
use crate::fact::Fact;
use crate::health::{needed, tolerates};
use crate::host_facts::Placement;
use crate::observation::Means;
use crate::observation::Node;
use crate::rows::{RangeKind, RangeRow};
use crate::shrinking::time_to_shrink;
use crate::topology::{HostName, Locality, NodeClass};
use crate::version::Version;
use crate::zone::{ConstraintGroup, Cure, Zone, ZoneObject, ZoneSet};

pub(super) fn need(cx: &Context<'_>) -> Vec<Problem> {
    if cx.single_replica() {
        return Vec::new();
    }
    let (live, counted) = (cx.live_after(), cx.counted_after());
    known_or(&cx.zones, "the list of zones", |zones| {
        let mut found = Vec::new();
        let mut short = Vec::new();
        for zone in zones.iter() {
            match &zone.num_replicas {
                Fact::Unknown(why) => {
                    found.push(Problem::unknown(&format!("the factor of {}", zone.target), why));
                }
                Fact::Known(factor) => {
                    let need = needed(*factor, counted);
                    if usize::try_from(need).unwrap_or(usize::MAX) > live {
                        short.push(format!("{}: num_replicas = {factor}, needs {need}", zone.target));
                    }
                }
            }
        }
        if !short.is_empty() {
            let message =
                format!("zones that need more replicas than {live} live members can hold: {}", short.len());
            found.push(
                Problem::new(message)
                    .evidence(short)
                    .evidence([format!("the allocator would count {counted} members")])
                    .cure(match cx.is_gone() {
                        true => gone::replace(cx),
                        false => {
                            super::take_over::recommission_first(cx, "scale out first, or replace instead")
                        }
                    })
                    .remedies(gone::too_few(cx))
                    .retry(Retry::WhenFactChanges("number of live members".to_owned())),
            );
        }
        found
    })
}

/// Lists the zones whose required number of replicas changes, as
/// `RANGE meta: 5 → 3 replicas, tolerates 2 → 1 failures`.
fn changes(cx: &Context<'_>, differs: fn(u32, u32) -> bool) -> Vec<String> {
    let Fact::Known(zones) = &cx.zones else { return Vec::new() };
    if cx.single_replica() {
        return Vec::new();
    }
    let (before, after) = (cx.counted_before(), cx.counted_after());
    zones
        .iter()
        .filter_map(|zone| {
            let factor = *zone.num_replicas.known()?;
            let (was, will) = (needed(factor, before), needed(factor, after));
            differs(was, will).then(|| {
                format!(
                    "{}: {was} → {will} replicas, tolerates {} → {} failures",
                    zone.target,
                    tolerates(was),
                    tolerates(will)
                )
            })
        })
        .collect()
}

pub(super) fn shrinks(cx: &Context<'_>) -> Vec<Problem> {
    let lines = changes(cx, |was, will| will < was);
    if lines.is_empty() {
        return Vec::new();
    }
    let message = format!(
        "with {} members, ranges will have fewer replicas (zone configurations affected: {})",
        cx.counted_after(),
        lines.len()
    );
    vec![Problem::new(message + &guarded_phase(cx).unwrap_or_default()).evidence(lines)]
}

/// Describes how long ranges take to drop their surplus replicas. The operation must keep running during that
/// time, to react if a node fails.
fn guarded_phase(cx: &Context<'_>) -> Option<String> {
    let (ranges, zones) = (cx.obs.ranges.known().filter(|_| !cx.is_gone())?, cx.zones.known()?);
    let shrinks = |range: &&RangeRow| {
        zones
            .candidates(range)
            .known()
            .is_some_and(|zone| range.replicas.len() > needed(zone.max, cx.counted_after()) as usize)
    };
    let is_hurried = !matches!(cx.obs.means, Some(Means::CommandLine { .. }));
    let takes = time_to_shrink(ranges.iter().filter(shrinks).map(|range| range.kind), is_hurried);
    Some(format!("; dropping them takes {takes}"))
}

pub(super) fn grows(cx: &Context<'_>) -> Vec<Problem> {
    let lines = changes(cx, |was, will| will > was);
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

/// Finds a batch of leaving nodes that may hold all replicas of a range whose required number of replicas
/// falls.
///
/// Such a range drops replicas before it gets any new one. When only the leaseholder's replica is left to
/// drop, no store may take the lease, and the range is stuck (`removeDecommissioning`, replicate_queue.go).
pub(super) fn batch(cx: &Context<'_>) -> Vec<Problem> {
    let (Fact::Known(zones), false) = (&cx.zones, cx.is_gone() || cx.request.operation.is_one_by_one())
    else {
        return Vec::new();
    };
    let factors: BTreeSet<u32> = zones.iter().filter_map(|zone| zone.num_replicas.known().copied()).collect();
    let marked: Vec<_> =
        cx.leaving.iter().filter(|node| node.class == NodeClass::Member || cx.adopts(node)).collect();
    // If batches of this size can leave a range stuck, returns that range's number of replicas.
    let stranded = |size: usize| {
        let mut members = cx.counted_after() + marked.len();
        marked.chunks(size).find_map(|batch| {
            let before = members;
            members -= batch.len();
            let shrinking =
                factors.iter().filter(|factor| needed(**factor, members) < needed(**factor, before));
            shrinking.map(|factor| needed(*factor, before)).find(|had| *had as usize <= batch.len())
        })
    };
    let size = cx.request.at_a_time(cx.leaving.len());
    let Some(replicas) = stranded(size) else { return Vec::new() };
    let most = (1..size).rev().find(|size| stranded(*size).is_none()).unwrap_or(1);
    let message = format!(
        "with {size} nodes leaving at a time, a range may have all its {replicas} replicas on them, and KWDB cannot move such a range \
         while it reduces its replicas"
    );
    vec![Problem::new(message).cure(format!("remove {most} nodes at a time (--batch {most})"))]
}

/// A member or a new host, with the properties that zone constraints test.
struct Candidate<'a> {
    name: String,
    locality: &'a Locality,
    /// The attributes of each store. Empty if they are unknown.
    attributes: &'a [BTreeSet<String>],
}

impl<'a> Candidate<'a> {
    fn of_node(cx: &Context<'a>, node: &'a Node) -> Option<Self> {
        let rows = cx.details.and_then(|details| details.start_flags.as_ref()?.known());
        let row = rows.into_iter().flatten().find(|row| row.node_id == node.id);
        let attributes = row.map_or(&[][..], |row| &row.attributes);
        Some(Self { name: node.id.to_string(), locality: node.locality.known()?, attributes })
    }

    fn of_host(cx: &Context<'a>, host: &HostName) -> Option<Self> {
        let Placement { locality, attributes } = cx.obs.hosts.get(host)?.known()?.placement.as_ref()?;
        Some(Self { name: format!("host {host}"), locality, attributes })
    }

    /// Returns `true` if one of its stores is known to satisfy a group of constraints.
    fn satisfies(&self, group: &ConstraintGroup) -> bool {
        let allows = |store| group.allows(self.locality, store);
        allows(None).unwrap_or_else(|| self.attributes.iter().any(|store| allows(Some(store)) == Some(true)))
    }

    /// Returns `true` if it may hold a replica: it satisfies one of the groups, or fewer replicas are constrained than needed
    /// (`allocateConstraintsCheck`, allocator_scorer.go).
    fn is_eligible(&self, groups: &[ConstraintGroup], factor: u32) -> bool {
        let counted = groups.iter().map(|g| g.count).sum::<Option<u32>>();
        groups.is_empty()
            || counted.is_some_and(|sum| sum < factor)
            || groups.iter().any(|group| self.satisfies(group))
    }
}

fn hindrance(cx: &Context<'_>, groups: &[ConstraintGroup], factor: u32) -> Option<(String, Vec<String>)> {
    let need = needed(factor, cx.counted_after());
    let members = cx.staying.iter().filter_map(|node| Candidate::of_node(cx, node));
    let after: Vec<Candidate<'_>> =
        members.chain(cx.change.add.iter().filter_map(|host| Candidate::of_host(cx, host))).collect();
    let those = |fits: &dyn Fn(&Candidate<'_>) -> bool| -> Vec<&str> {
        after.iter().filter(|candidate| fits(candidate)).map(|candidate| candidate.name.as_str()).collect()
    };
    let list = |names: &[&str]| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    let able = those(&|candidate| candidate.is_eligible(groups, factor));
    if able.len() < usize::try_from(need).unwrap_or(usize::MAX) {
        let why = format!("allows {} of the remaining members, but needs {need} of them", able.len());
        return Some((why, vec![format!("may hold its replicas: {}", list(&able))]));
    }
    for group in groups {
        let Some(count) = group.count else { continue };
        let left = those(&|candidate| candidate.satisfies(group));
        let gone = cx
            .leaving
            .iter()
            .filter_map(|node| Candidate::of_node(cx, node))
            .any(|node| node.satisfies(group));
        if gone && left.len() < usize::try_from(count).unwrap_or(usize::MAX) {
            let text: Vec<String> = group.constraints.iter().map(ToString::to_string).collect();
            let why = format!(
                "needs {count} of its replicas at {}, but too few members remain there",
                text.join(",")
            );
            return Some((why, vec![format!("remaining there: {}", list(&left))]));
        }
    }
    None
}

/// Returns `true` if a range that may belong to the zone has a replica on a leaving node, or if that is
/// unknown.
fn touched(cx: &Context<'_>, zones: &ZoneSet, zone: &Zone) -> bool {
    let Fact::Known(ranges) = &cx.obs.ranges else { return true };
    let stores = cx.leaving_stores();
    if cx.leaving.iter().any(|n| n.stores.is_empty()) {
        return true;
    }
    let here = |z: &&Zone| (z.id, z.subzone) == (zone.id, zone.subzone);
    ranges
        .iter()
        .filter(|r| r.replicas.iter().chain(&r.learners).any(|s| stores.contains(s)))
        .any(|r| zones.candidates(r).known().is_none_or(|c| c.zones.iter().any(here)))
}

struct Blocked<'a> {
    zone: &'a Zone,
    problem: Problem,
}

fn blocked<'a>(cx: &Context<'_>, zones: &'a ZoneSet) -> Vec<Blocked<'a>> {
    let localities = cx.leaving_localities();
    zones
        .iter()
        .filter_map(|zone| {
            let groups = match &zone.constraints {
                Fact::Known(groups) if groups.is_empty() => return None,
                Fact::Known(groups) => groups,
                Fact::Unknown(why) => {
                    let problem = Problem::unknown("the effect of a constraint", why);
                    return Some(Blocked { zone, problem });
                }
            };
            let factor = match &zone.num_replicas {
                Fact::Known(factor) => *factor,
                Fact::Unknown(why) => {
                    let problem = Problem::unknown("the effect of a constraint", why);
                    return Some(Blocked { zone, problem });
                }
            };
            let named =
                groups.iter().flat_map(|g| &g.constraints).any(|c| localities.iter().any(|l| c.names(l)));
            let (why, lines) = hindrance(cx, groups, factor)?;
            if !named && !touched(cx, zones, zone) {
                return None;
            }
            let all = hindrance(cx, &zone.kept(&localities), factor).is_some();
            let mut problem = Problem::new(format!("{} {} {why}", zone.target, zone.constraints_text()))
                .evidence(lines)
                .retry(Retry::WhenFactChanges(format!("constraints of {}", zone.target)));
            let first = match cx.change.add.as_slice() {
                [] => "",
                hosts if hosts.iter().all(|host| Candidate::of_host(cx, host).is_some()) => {
                    "give a new host the locality or attributes that the constraint needs; else "
                }
                _ => "new hosts are not counted: if they meet the constraint, scale out first; else ",
            };
            problem.cure =
                zone.constraint_cure(&localities, all).map(|c| format!("{first}{}", cure_text(&c)));
            Some(Blocked { zone, problem })
        })
        .collect()
}

fn cure_text(cure: &Cure) -> String {
    format!("{} (to restore the current one: {})", cure.exclude, cure.restore)
}

/// Returns `true` if KWDB ignores the zone's constraints when no store meets them. Since V3.0.0 it does so
/// for the HASHPOINT partitions of time-series tables (sql/set_zone_config.go, kvserver/allocator.go).
fn is_best_effort(cx: &Context<'_>, zone: &Zone) -> bool {
    let of_table = |r: &RangeRow| r.kind == RangeKind::TimeSeries && r.table_id == Some(zone.id);
    matches!(zone.object, ZoneObject::Partition(_))
        && cx.obs.version().known().is_some_and(|version| *version >= Version::new(3, 0, 0))
        && cx.obs.ranges.known().is_some_and(|ranges| ranges.iter().any(of_table))
}

pub(super) fn blocking(cx: &Context<'_>) -> Vec<Problem> {
    known_or(&cx.zones, "the list of zones", |zones| {
        let blocked = blocked(cx, zones).into_iter().filter(|b| !is_best_effort(cx, b.zone));
        blocked.map(|b| b.problem).collect()
    })
}

/// Maps the name of each leaving node to its locality.
fn places(cx: &Context<'_>) -> BTreeMap<String, String> {
    cx.leaving.iter().filter_map(|n| Some((name(n), n.locality.known()?.to_string()))).collect()
}

pub(super) fn naming(cx: &Context<'_>) -> Vec<Problem> {
    let Fact::Known(zones) = &cx.zones else { return Vec::new() };
    let localities = cx.leaving_localities();
    let blocked = blocked(cx, zones);
    let named = zones
        .iter()
        .filter(|z| !blocked.iter().any(|b| std::ptr::eq(b.zone, *z)))
        .filter(|z| names(z.constraints.known(), &localities))
        .map(|z| {
            let mut problem = Problem::new(format!(
                "{} {} names a leaving node, which may affect the operation",
                z.target,
                z.constraints_text()
            ))
            .evidence(places(cx).into_iter().map(|(node, at)| format!("{node}: {at}")));
            problem.cure = z.constraint_cure(&localities, false).map(|c| cure_text(&c));
            problem
        })
        .collect::<Vec<_>>();
    let given_up = blocked.into_iter().filter(|b| is_best_effort(cx, b.zone)).map(|b| {
        let what = "KWDB ignores such a constraint for time-series data, and places replicas elsewhere";
        Problem { message: format!("{}: {what}", b.problem.message), ..b.problem }
    });
    given_up.chain(named).collect()
}

fn names(groups: Option<&Vec<ConstraintGroup>>, localities: &[&Locality]) -> bool {
    groups.into_iter().flatten().flat_map(|g| &g.constraints).any(|c| localities.iter().any(|l| c.names(l)))
}

pub(super) fn leases(cx: &Context<'_>) -> Vec<Problem> {
    let Fact::Known(zones) = &cx.zones else { return Vec::new() };
    let localities = cx.leaving_localities();
    zones
        .iter()
        .filter_map(|z| match &z.lease_preferences {
            Fact::Unknown(why) => Some(Problem::unknown("the effect of a lease preference", why)),
            known => names(known.known(), &localities).then(|| {
                let mut problem = Problem::new(format!(
                    "a lease preference of {} names a leaving node: its leases will be held elsewhere",
                    z.target
                ));
                problem.cure = z.lease_cure(&localities).map(|c| cure_text(&c));
                problem
            }),
        })
        .collect()
}
