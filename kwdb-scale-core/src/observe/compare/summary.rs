//! Turns the standings of the ranges into the result of a comparison.

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;

use super::count::Counter;
use super::limit::until_deadline;
use super::standings::{Skip, Standing};
use super::suspicion::Suspicion;
use super::view::View;
use crate::comparison::{Comparison, FailedCount, list_tables, series_ranges};
use crate::fact::Fact;
use crate::observation::Observation;
use crate::observation::health::range_health;
use crate::rows::{Query, RangeRow, Rows};
use crate::topology::{NodeClass, RangeId, format_node_ids};
use crate::util::time::later;

const RETENTIONS_DEADLINE: SignedDuration = SignedDuration::from_secs(2);

/// Says how many ranges were compared, which replicas are short, and why the other ranges were skipped.
pub(super) async fn sum_up(counter: Counter<'_>) -> Comparison {
    let Counter { view, standings, gaps, .. } = &counter;

    let mut comparison = Comparison { ranges: Some(standings.len()), ..Comparison::default() };
    let mut skipped: BTreeMap<Skip, usize> = BTreeMap::new();
    for (range, standing) in standings.iter() {
        if matches!(standing, Standing::Equal) && gaps.left_out.is_empty() {
            comparison.equal.insert(range);
        }
        if let Standing::Differs(suspicion) = standing {
            comparison.short.extend(suspicion.confirmed().cloned());
            comparison.suspected.extend(suspicion.open().cloned());
            if is_copy_at_fault(&counter, range, suspicion) {
                comparison.short_copies.insert(range);
            }
        }
        if matches!(standing, Standing::Skipped(Skip::Changed)) {
            comparison.changed.push(range);
        }
        match standing.why_not_compared() {
            Some(skip) => *skipped.entry(skip).or_default() += 1,
            None => comparison.compared += 1,
        }
    }

    if !view.is_halted() && standings.suspicions().next().is_some() {
        let expiring = read_expiring_ranges(view).await;
        for replica in &mut comparison.short {
            replica.has_retention = expiring.contains(&replica.range);
        }
    }

    let mut failed = failed_counts(&counter);
    for (skip, ranges) in &skipped {
        comparison.not_compared.push(format!("{ranges} not compared: {}", explain(*skip, &failed, view)));
    }
    if !skipped.contains_key(&Skip::Halted) {
        comparison.not_compared.extend(view.halted_by.clone());
    }
    if !gaps.left_out.is_empty() {
        let nodes = format_node_ids(&Vec::from_iter(gaps.left_out.iter().copied()));
        comparison.not_compared.push(format!("not counted, because down or needed for a quorum: {nodes}"));
    }

    failed.retain(|count| counter.insists_on(count.range));
    Comparison {
        failed,
        has_passing_gap: has_passing_gap(&counter, &skipped),
        awaits_health: awaits_health(&counter, &skipped),
        crashes: counter.view.crashes,
        cut_short_by: counter.view.halted_by,
        fallen: counter.view.fallen,
        time_for_all: counter.gaps.time_for_all,
        absent: counter.gaps.absent,
        ..comparison
    }
}

fn is_copy_at_fault(counter: &Counter<'_>, range: RangeId, suspicion: &Suspicion) -> bool {
    let obs = &counter.view.obs;
    let Some((keeper, range)) = counter.keeper.as_ref().zip(obs.range(range)) else { return false };

    let short = Vec::from_iter(suspicion.confirmed().map(|replica| replica.node));
    let is_settled = suspicion.open().next().is_none() && suspicion.counted.len() == range.replicas.len();
    is_settled && keeper.blames_copy(range, obs, &short)
}

fn has_passing_gap(counter: &Counter<'_>, skipped: &BTreeMap<Skip, usize>) -> bool {
    if skipped.contains_key(&Skip::Unsupported) {
        return false;
    }
    counter.view.is_halted() || !skipped.keys().all(is_of_quorum) || awaits_health(counter, skipped)
}

fn awaits_health(counter: &Counter<'_>, skipped: &BTreeMap<Skip, usize>) -> bool {
    let Counter { view, gaps, .. } = counter;
    if skipped.contains_key(&Skip::Unsupported) {
        return false;
    }

    // A node that a quorum needs can be counted once the ranges have all their replicas, unless those are few.
    let has_spared_nodes = skipped.keys().any(is_of_quorum) || !gaps.left_out.is_empty();
    let is_catching_up = skipped.contains_key(&Skip::Behind);
    is_catching_up || !gaps.absent.is_empty() || (has_spared_nodes && !is_fully_replicated(&view.obs))
}

fn is_of_quorum(skip: &Skip) -> bool {
    matches!(skip, Skip::Quorum | Skip::TooFewReplicas)
}

fn is_fully_replicated(obs: &Observation) -> bool {
    let health = range_health(obs, obs.counted_members(), &BTreeSet::new());
    let are_members_up = obs.of_class(NodeClass::Member).all(|node| node.is_healthy() == Fact::Known(true));
    are_members_up && health.known().is_some_and(|health| health.under_replicated.is_empty())
}

async fn read_expiring_ranges(view: &View<'_>) -> BTreeSet<RangeId> {
    let until = later(view.now(), RETENTIONS_DEADLINE + view.round_trip);
    let fetch = view.ports.facts.fetch(&view.obs.gateway, &Query::Retentions);
    let answer = until_deadline(&*view.ports.clock, until, fetch).await.and_then(Result::ok);
    let Some(Rows::Retentions(tables)) = answer.map(|answer| answer.rows) else { return BTreeSet::new() };

    let expires = |range: &&RangeRow| range.table_id.is_some_and(|table| tables.contains(&table));
    series_ranges(&view.obs).filter(expires).map(|range| range.range_id).collect()
}

/// Returns the ranges that have no verdict because their last count has failed.
fn failed_counts(counter: &Counter<'_>) -> Vec<FailedCount> {
    let mut failed = Vec::new();
    for (id, error) in &counter.gaps.errors {
        let why = counter.standings.get(*id).and_then(Standing::why_not_compared);
        if matches!(why, Some(Skip::Failed | Skip::Unsettled))
            && let Some(range) = counter.view.obs.range(*id)
        {
            failed.push(FailedCount { range: *id, table: range.label(), error: error.clone() });
        }
    }
    failed
}

fn explain(skip: Skip, failed: &[FailedCount], view: &View<'_>) -> String {
    let reason = match skip {
        Skip::Unsettled => "their counts differed, and could not be settled in time",
        Skip::Behind => "a replica has fewer rows, and is still catching up",
        Skip::Failed => {
            let tables = list_tables(failed.iter().map(|count| count.table.as_str()));
            let error = failed.last().map_or("", |count| &count.error);
            let consequence = if view.effort.precedes_proof() {
                ", and apply refuses unless it can count them"
            } else {
                ""
            };
            return format!("in {tables}, {error}{consequence}");
        }
        Skip::Halted => view.halted_by.as_deref().unwrap_or_default(),
        Skip::Quorum => "a count can crash a damaged node, and a range would then lose its quorum",
        Skip::Unsupported => "that needs KWDB V3.0.1 or newer",
        Skip::TooFewReplicas => "they have fewer than two live replicas",
        Skip::Changed => "KWDB is still moving or splitting them, so run status --rows when it has finished",
        Skip::NoTime => "the time did not allow it, so run status --rows to compare all",
    };
    reason.to_owned()
}
