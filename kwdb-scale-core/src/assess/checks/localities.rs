//! Checks on how a change spreads the members over zones, which are the leading tiers of `--locality`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Problem, some};
use crate::assess::layout::{common_tiers, majority_tiers};
use crate::assess::{Context, Layout, Member};
use crate::health::needed;
use crate::rows::RangeRow;
use crate::topology::{Locality, StoreId};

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

/// Reports the number of members in each zone before and after the change. Zones are formed by the widest
/// tier that gives several zones, one of which has several members.
pub(super) fn members(cx: &Context<'_>) -> Vec<Problem> {
    let members = Member::list(cx.obs, cx.members_before(), &cx.change.add);
    let known: Vec<&Locality> = members.iter().filter_map(|(_, locality)| *locality).collect();
    let forms_zones = |tiers: &usize| {
        let zones: BTreeSet<String> =
            known.iter().map(|locality| zone_name(Some(locality), *tiers)).collect();
        let unique = known.iter().filter(|locality| locality.tiers().is_empty()).count().saturating_sub(1);
        zones.len() > 1 && zones.len() + unique < known.len()
    };
    let deepest = known.iter().map(|locality| locality.tiers().len()).max().unwrap_or(0);
    let Some(tiers) = (1..=deepest).find(forms_zones) else { return Vec::new() };
    let mut zones: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    for (member, locality) in &members {
        let (before, after) = zones.entry(zone_name(*locality, tiers)).or_default();
        *before += usize::from(matches!(member, Member::Node(_)));
        *after += usize::from(!matches!(member, Member::Node(id) if cx.change.remove.contains(id)));
    }
    let mut zones = Vec::from_iter(zones);
    // A long list is truncated, so put the zones that change first.
    zones.sort_by_key(|(_, (before, after))| before == after);
    let list = zones.iter().map(|(zone, (before, after))| format!("{zone} {before} → {after}"));
    vec![Problem::new(format!("members of each zone: {}", some(list, cx.policy.list_ranges).join(", ")))]
}

fn factors(cx: &Context<'_>) -> BTreeSet<u32> {
    let zones = cx.zones.known().filter(|_| !cx.single_replica()).into_iter().flat_map(|zones| zones.iter());
    zones.filter_map(|zone| zone.num_replicas.known().copied()).collect()
}

/// Finds ranges that survive the failure of any zone now, but not after the change.
pub(super) fn majority(cx: &Context<'_>) -> Vec<Problem> {
    let (Some(ranges), Some(zones)) = (cx.obs.ranges.known(), cx.zones.known()) else { return Vec::new() };
    let stores: BTreeMap<StoreId, &Locality> = (cx.obs.nodes.values())
        .filter_map(|node| Some((node, node.locality.known()?)))
        .flat_map(|(node, locality)| node.stores.keys().map(move |store| (*store, locality)))
        .collect();
    let members: Vec<&Locality> = cx.members_before().filter_map(|node| node.locality.known()).collect();
    let Some(first) = members.first() else { return Vec::new() };
    let shared_by_all =
        members.iter().map(|other| common_tiers(first.tiers(), other.tiers())).min().unwrap_or(0);
    let (layout, counted) = (cx.layout_after(), cx.counted_after());
    let mut after: BTreeMap<u32, usize> = factors(cx)
        .into_iter()
        .map(|factor| (factor, layout.majority_tiers(needed(factor, counted))))
        .collect();
    after.retain(|_, tiers| *tiers > shared_by_all);
    if after.is_empty() {
        return Vec::new();
    }
    let is_exposed = |range: &&RangeRow| {
        let tiers = |store| stores.get(store).map_or(&[][..], |locality| locality.tiers());
        let later = zones.candidates(range).known().and_then(|zone| after.get(&zone.max));
        later.is_some_and(|later| {
            *later > majority_tiers(&range.replicas.iter().map(tiers).collect::<Vec<_>>())
        })
    };
    let count = ranges.iter().filter(is_exposed).count();
    let message = format!(
        "{count} of {} ranges will have most of their replicas in one zone, and lose their quorum if that zone fails",
        ranges.len()
    );
    let cure =
        "keep members in at least three zones; ranges with five replicas need two members in two of them";
    Vec::from_iter((count > 0).then(|| Problem::new(message).cure(cure)))
}

/// Reports replica moves that improve locality diversity. KWDB makes them even while balancing is off
/// (`rebalanceCandidates`, allocator_scorer.go).
pub(super) fn moves(cx: &Context<'_>) -> Vec<Problem> {
    let all = Layout::new(cx.obs, cx.members_before(), &cx.change.add);
    let counted = cx.counted_before().min(cx.counted_after());
    let is_less_diverse = |layout: Layout| {
        factors(cx).into_iter().map(|factor| needed(factor, counted)).any(|replicas| {
            layout.best_diversity(replicas).is_some_and(|own| Some(own) < all.best_diversity(replicas))
        })
    };
    let message = if is_less_diverse(cx.layout_before()) {
        "KWDB moves replicas to the new nodes to spread ranges over more zones; a pause does not stop that for relational ranges"
    } else if !cx.is_gone() && is_less_diverse(cx.layout_after()) {
        "during a pause, KWDB moves relational replicas back to the leaving nodes to spread ranges over more zones"
    } else {
        return Vec::new();
    };
    vec![Problem::new(message)]
}
