//! Has KWDB copy a replica again that has arrived short. That writes no row.
//!
//! A range may have only its quorum [for a while](crate::comparison::recopy). So ranges are cured one at a time, and only
//! while all members are healthy.

use std::collections::BTreeSet;

use super::stops::{self, wait_until_stalled};
use crate::comparison::Comparison;
use crate::comparison::recopy::choose_recopy;
use crate::execute::state::work::Proving;
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::execute::steps::vocabulary::view::member_problems;
use crate::fact::Fact;
use crate::journal::{Act, ActResult};
use crate::observation::health::range_health;
use crate::observation::{Node, Observation};
use crate::ports::PortErrorKind;
use crate::rows::{MoveRow, Query, RangeRow, Rows};
use crate::topology::{RangeId, StoreId};

/// The new copy can arrive short too, because KWDB ends a relocation by moving the lease.
const MOST_TRIES: u32 = 5;
/// The query lists the ranges that are being copied first.
const MOST_LISTED: u32 = 64;

/// Returns the query for the lease holder of the range whose turn it is.
pub(super) fn query(work: &Proving) -> Option<Query> {
    let range = work.to_cure.as_ref()?.first()?;
    Some(Query::Moves { stores: Vec::new(), ranges: vec![*range], limit: MOST_LISTED })
}

/// Takes away each short replica of `result` that a copy has made. Returns `None` once all are replaced, and a
/// stop if any short replica remains.
pub(super) fn recopy_short_replicas(
    ctx: &mut Ctx<'_>,
    work: &mut Proving,
    result: &Comparison,
) -> Option<Verdict> {
    // In doubt, any further copy could come from the wrong replica.
    if !result.short_in_doubt().is_empty() {
        return Some(give_up(ctx, result));
    }
    let Some(to_cure) = &mut work.to_cure else {
        work.to_cure = Some(result.short_copies.clone());
        return Some(Verdict::Again);
    };

    if let Some(why) = find_hindrance(ctx) {
        return Some(wait_until_stalled(ctx, format!("the cure of a short replica to be safe: {why}")));
    }
    let Some(id) = to_cure.first().copied() else {
        work.to_cure = None;
        return None;
    };

    let short = ctx.obs.range(id).map(|range| short_holders(ctx.obs, range, result)).unwrap_or_default();
    let is_replaced = matches!(&ctx.state.ledger.last, Some((Act::Recopy { range, .. }, ActResult::Done(_))) if *range == id);
    if short.is_empty() || (is_replaced && work.tried == Some(id)) {
        to_cure.remove(&id);
        work.tried = None;
        ctx.state.timers.note_progress();
        return Some(Verdict::Again);
    }

    let Some((row, lease)) = find_lease(ctx, id) else {
        return Some(wait_until_stalled(ctx, format!("the lease holder of {id} to be known")));
    };
    if !row.range.learners.is_empty() {
        return Some(wait_until_stalled(ctx, format!("a copy of {id} to end")));
    }

    if ctx.state.comparisons.recopies_of(id) >= MOST_TRIES || is_unsupported(ctx) {
        return Some(give_up(ctx, result));
    }

    // A move that has failed, such as for lack of time, would fail again.
    let may_move = work.tried != Some(id);
    let Some((from, to)) = choose_recopy(ctx.obs, &row.range, lease, &short, may_move) else {
        return Some(give_up(ctx, result));
    };
    work.tried = Some(id);
    Some(Verdict::Act(Act::Recopy { range: id, from, to }))
}

fn is_unsupported(ctx: &Ctx<'_>) -> bool {
    matches!(
        ctx.state.ledger.last,
        Some((Act::Recopy { .. }, ActResult::Failed { kind: PortErrorKind::Unsupported, .. }))
    )
}

fn give_up(ctx: &mut Ctx<'_>, result: &Comparison) -> Verdict {
    // The journal has only those that were in doubt.
    if !result.short_copies.is_empty() {
        ctx.records.extend(ctx.state.ledger.short_replica_records(&result.short));
    }
    Verdict::Stop(stops::for_short_replicas(ctx.state, ctx.obs, result))
}

/// Describes a member that is not healthy, or a time-series range that lacks a replica.
fn find_hindrance(ctx: &Ctx<'_>) -> Option<String> {
    if let Some(problem) = member_problems(ctx, &ctx.state.ledger.marked).into_iter().next() {
        return Some(problem);
    }

    let health = match range_health(ctx.obs, ctx.obs.counted_members(), &BTreeSet::new()) {
        Fact::Known(health) => health,
        Fact::Unknown(why) => return Some(format!("range health is unknown: {why}")),
    };
    let lacking = health.under_replicated.iter().find(|entry| {
        let range = ctx.obs.range(entry.range);
        range.is_some_and(|range| range.is_series() && range.replicas.len() < entry.need as usize)
    })?;
    Some(format!("{} has {} of its {} replicas", lacking.range, lacking.have, lacking.need))
}

fn short_holders<'a>(obs: &'a Observation, range: &RangeRow, result: &Comparison) -> Vec<&'a Node> {
    let short = result.short.iter().filter(|replica| replica.range == range.range_id);
    short.filter_map(|replica| obs.nodes.get(&replica.node)).filter(|node| node.holds(range)).collect()
}

fn find_lease<'a>(ctx: &Ctx<'a>, range: RangeId) -> Option<(&'a MoveRow, StoreId)> {
    let answers = ctx.looked.replies.iter().filter_map(|reply| reply.result.as_ref().ok());
    let mut rows = answers.flat_map(|answer| match &answer.rows {
        Rows::Moves(rows) => rows.as_slice(),
        _ => &[],
    });
    let row = rows.find(|row| row.range.range_id == range)?;
    Some((row, row.lease_store?))
}
