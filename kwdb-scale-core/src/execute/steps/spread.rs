//! Requests that move ranges to new nodes during the wait for balance.
//!
//! Each scan of the ranges begins a round of requests, for a sample of the relational ranges that a new node
//! lacks. The allocator decides what a request does, and may only move a lease or do nothing. The requests
//! end after several consecutive rounds that move no replica.
//!
//! KWDB balances the number of ranges, regardless of their kind or size, and stops when that is even. Ranges
//! that arrive early therefore keep others out permanently. Three rules keep the data of a new node a fair
//! sample:
//!
//! * The order of the ranges is pseudo-random, and small ranges do not overtake more than a few large ones.
//! * The share of time-series ranges is left free, because those are never requested.
//! * [`Pace::Tail`] requests nothing until the time-series ranges have arrived.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::super::event::Look;
use super::super::moves::nudge::{Moving, listed};
use super::super::moves::receivers::Speed;
use super::super::state::{State, scan_pause};
use super::super::work::{Balancing, Rounds};
use super::targets::{Threshold, factors, targets};
use super::verdict::Ctx;
use crate::fact::Fact;
use crate::observation::{Node, Observation};
use crate::policy::TS_REBALANCE;
use crate::request::Pace;
use crate::rows::{MoveRow, Query, RangeKind, RangeRow};
use crate::topology::{NodeClass, NodeId, RangeId, StartMode, StoreId};

/// Maximum number of ranges in the first round, and in a round after one that moved no replica.
const TRIAL: usize = 16;
/// Number of consecutive rounds without a move after which requests end. At the default interval they outlast
/// the 5 s for which KWDB avoids a store after a failed copy.
const FUTILE: u32 = 5;
/// Number of large ranges for each new store that small ones may overtake, including those that are being copied.
const LARGE_AHEAD: usize = 2;

/// Returns `true` if the next poll has to list the ranges for a new round.
pub(super) fn is_scan_due(work: &Balancing, at: Timestamp) -> bool {
    work.rounds.is_on && work.moves.watch.scan_due(at)
}

/// Adds the queries that requests depend on to a poll.
pub(super) fn look(state: &State, work: &Balancing, at: Timestamp, look: &mut Look) {
    let gateways = state.gateways(at);
    if let Some(via) = gateways.first().filter(|_| work.rounds.is_on) {
        look.add(&via.sql_address, Query::Settings(vec![TS_REBALANCE.to_owned()]));
    }
    work.moves.ask_for_short(at, &gateways, Vec::new(), look);
}

/// Processes the result of a poll, and sends the requests that are due.
pub(super) fn judge(ctx: &mut Ctx<'_>, work: &mut Balancing) {
    let Balancing { moves, rounds, .. } = work;
    for (range, _) in &ctx.looked.nudged {
        moves.short.retain(|other| other != range);
        rounds.answered.push(*range);
    }
    let (pace, was_on) = (ctx.state.ledger.plan.request.options.pace, rounds.is_on);
    rounds.is_on = pace != Pace::Server && !rounds.is_over && may_ask(ctx);
    if !rounds.is_on {
        moves.short.clear();
    } else if was_on && let Some((left, offered)) = next_round(ctx, rounds, pace) {
        moves.watch.counted(ctx.at, left);
        moves.nudges.keep_only(&offered);
        moves.short = offered;
    }
    if was_on && ctx.looked.replies.iter().any(|reply| reply.query == Query::Ranges) {
        moves.watch.scanned(ctx.at, ctx.state.policy().poll.max(scan_pause(ctx.state)));
    }
    if rounds.is_on {
        ctx.wake(moves.watch.next_scan().unwrap_or(ctx.at));
    }
    let window = window(&moves.short, listed(ctx.looked).unwrap_or_default(), ctx.obs, &rounds.filling);
    let moving = Moving {
        pace: if moves.short.is_empty() { Pace::Server } else { pace },
        left: moves.watch.left(),
        watch: &moves.watch,
        leaving: &[],
        filling: &rounds.filling,
        only_drops: false,
        wanted: &|row| window.contains(&row.range.range_id),
    };
    ctx.send(|sender| moves.nudges.judge(sender, &moving));
}

/// Returns `true` if requests are known to be harmless. They bypass the switches of the replicate queue (`ManuallyEnqueue`, store.go).
fn may_ask(ctx: &Ctx<'_>) -> bool {
    let (obs, ledger) = (ctx.obs, &ctx.state.ledger);
    let plan = &ledger.plan;
    // Most polls do not list the ranges, without which a removed node looks like one that died while it was leaving.
    let has_left = |node: &Node| {
        let was_removed = plan.fingerprint.nodes.get(&node.id).is_none_or(|n| n.class == NodeClass::Removed);
        node.decommissioning == Fact::Known(true) && (was_removed || plan.leaving(node.id).is_some())
    };
    ctx.state.run.requests.are_possible(ctx.looked)
        && !ledger.is_suspending()
        && plan.start_mode == StartMode::MultiReplica
        && obs.membership.why_unknown().is_none()
        && obs.nodes.values().all(|node| node.is_healthy() == Fact::Known(true) || has_left(node))
        && Threshold::read(obs).is_some_and(|threshold| !threshold.is_off())
}

/// Evaluates the last round. Returns the number of relational replicas that the new nodes lack, and the
/// ranges to request next.
///
/// Returns `None` if the poll has not listed the ranges, or a new node has not reported its stores.
fn next_round(ctx: &mut Ctx<'_>, rounds: &mut Rounds, pace: Pace) -> Option<(u64, Vec<RangeId>)> {
    let (obs, joined) = (ctx.obs, &ctx.state.ledger.joined);
    let ranges = obs.ranges.known()?;
    let node = |id| obs.nodes.get(id).filter(|node| !node.stores.is_empty());
    let new: Vec<&Node> = joined.values().map(node).collect::<Option<_>>()?;
    let has = |node: &Node, range: &RangeRow| holders(range).any(|store| node.stores.contains_key(&store));
    let on_new = |range: &RangeRow| new.iter().filter(|node| has(node, range)).count();
    let answered = BTreeSet::from_iter(std::mem::take(&mut rounds.answered));
    if !answered.is_empty() {
        answered.iter().for_each(|range| *rounds.tries.entry(*range).or_default() += 1);
        let has_moved = |range: &RangeRow| {
            answered.contains(&range.range_id)
                && rounds.before.get(&range.range_id).is_some_and(|before| on_new(range) > *before)
        };
        rounds.futile = Some(if ranges.iter().any(has_moved) { 0 } else { rounds.futile.unwrap_or(0) + 1 });
    }
    let lacking = |kind| {
        let mut lacking = lacking(obs, ranges, kind);
        lacking.retain(|id, count| *count > 0 && new.iter().any(|node| node.id == *id));
        lacking
    };
    let relational = lacking(RangeKind::Relational);
    let left: u64 = relational.values().sum();
    let is_futile = rounds.futile >= Some(FUTILE);
    rounds.is_over = left == 0 || is_futile;
    // KWDB often stops a little short of its own limits, so report only a large shortfall.
    if is_futile && left > TRIAL as u64 {
        ctx.note("requests no longer move replicas to the new nodes: KWDB continues at its own pace");
    }
    let awaits_series = pace == Pace::Tail
        && obs.setting(TS_REBALANCE) != Fact::Known(Some("false"))
        && !lacking(RangeKind::TimeSeries).is_empty();
    if rounds.is_over || awaits_series {
        return Some((left, Vec::new()));
    }
    let short: Vec<&Node> = new.iter().copied().filter(|node| relational.contains_key(&node.id)).collect();
    rounds.filling = short.iter().flat_map(|node| node.stores.keys().copied()).collect();
    let is_wanted = |range: &&RangeRow| {
        range.kind == RangeKind::Relational
            && range.learners.is_empty()
            && short.iter().any(|node| !has(node, range))
    };
    let mut wanted: Vec<&RangeRow> = ranges.iter().filter(is_wanted).collect();
    // Request a range twice before moving on to others, because the first request often only transfers its
    // lease.
    let failures = |range: RangeId| rounds.tries.get(&range).map_or(0, |tries| tries / 2);
    wanted.sort_by_cached_key(|range| (failures(range.range_id), shuffled(range.range_id)));
    let most = if rounds.futile == Some(0) { usize::MAX } else { TRIAL };
    // Request only half of the missing ranges, because KWDB moves others by itself meanwhile.
    wanted.truncate(most.min(usize::try_from(left.div_ceil(2)).unwrap_or(usize::MAX)));
    rounds.before.retain(|range, _| ctx.state.run.requests.is_open(*range));
    for range in &wanted {
        rounds.before.entry(range.range_id).or_insert(on_new(range));
    }
    Some((left, wanted.iter().map(|range| range.range_id).collect()))
}

fn holders(range: &RangeRow) -> impl Iterator<Item = StoreId> {
    range.replicas.iter().chain(&range.learners).copied()
}

/// Returns for each member how many more ranges of one kind it needs before KWDB considers it balanced.
fn lacking(obs: &Observation, ranges: &[RangeRow], kind: RangeKind) -> BTreeMap<NodeId, u64> {
    let ranges = ranges.iter().filter(|range| range.kind == kind);
    let mut counts: BTreeMap<StoreId, u64> = BTreeMap::new();
    ranges.clone().flat_map(holders).for_each(|store| *counts.entry(store).or_default() += 1);
    let of_node = |node: &Node| {
        Vec::from_iter(node.stores.keys().map(|store| (node.id, counts.get(store).copied().unwrap_or(0))))
    };
    let stores: Vec<(NodeId, u64)> = obs.of_class(NodeClass::Member).flat_map(of_node).collect();
    let threshold = Threshold::read(obs).unwrap_or_default();
    let mut lacking = BTreeMap::new();
    for ((node, count), target) in stores.iter().zip(targets(obs, &factors(ranges), stores.iter().copied())) {
        *lacking.entry(*node).or_default() += threshold.least(target).saturating_sub(*count);
    }
    lacking
}

/// Returns a pseudo-random sort key, which spreads the ranges of each table evenly among all others
/// (Fibonacci hashing).
fn shuffled(range: RangeId) -> u64 {
    range.0.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Returns the ranges of `offered` that may be requested now: those up to the first few large ones in `rows`.
fn window(
    offered: &[RangeId],
    rows: &[MoveRow],
    obs: &Observation,
    filling: &[StoreId],
) -> BTreeSet<RangeId> {
    let speed = Speed::of(obs, filling);
    let sizes: BTreeMap<RangeId, bool> =
        rows.iter().map(|row| (row.range.range_id, speed.is_large(row))).collect();
    let is_arriving = |row: &&MoveRow| row.range.learners.iter().any(|store| filling.contains(store));
    let arriving = rows.iter().filter(is_arriving).filter(|row| speed.is_large(row)).count();
    let mut room = (LARGE_AHEAD * filling.len()).saturating_sub(arriving);
    let fits = |range: &RangeId| {
        let has_room = room > 0;
        room = room.saturating_sub(usize::from(sizes.get(range) == Some(&true)));
        has_room
    };
    offered.iter().copied().filter(|range| sizes.contains_key(range)).take_while(fits).collect()
}
