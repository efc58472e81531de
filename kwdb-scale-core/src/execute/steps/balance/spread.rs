//! Requests that move ranges to new nodes during the wait for balance.
//!
//! Each scan of the ranges begins a round of requests, for a sample of the ranges that a new node
//! lacks. The allocator decides what a request does, and may only move a lease or do nothing. The requests
//! end after several consecutive rounds that move no replica.
//!
//! KWDB balances the number of ranges, regardless of their kind or size, and stops when that is even. Ranges
//! that arrive early therefore keep others out permanently. Three rules keep the data of a new node a fair
//! sample:
//!
//! * The order of the ranges is pseudo-random, and small ranges do not overtake more than a few large ones.
//! * Time-series ranges come first, up to their exact share. There may be only five, which hold most of the
//!   data.
//! * If those cannot be requested, only [`Pace::Full`] requests anything before KWDB has moved them.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use super::targets::{Threshold, count_by_factor, target_range_counts};
use crate::execute::moves::lists::listed_moves;
use crate::execute::moves::nudge::Moving;
use crate::execute::moves::permission::is_balancing_series;
use crate::execute::moves::receivers::Speed;
use crate::execute::state::work::{Balancing, Rounds};
use crate::execute::steps::vocabulary::verdict::Ctx;
use crate::fact::Fact;
use crate::observation::volume::shuffled;
use crate::observation::{Node, Observation};
use crate::plan::Plan;
use crate::request::Pace;
use crate::rows::{MoveRow, RangeKind, RangeRow};
use crate::topology::{NodeClass, NodeId, RangeId, StartMode, StoreId};

/// Maximum number of ranges in the first round, and in a round after one that moved no replica.
const TRIAL_RANGES: usize = 16;
/// Number of consecutive rounds without a move after which requests end. With their growing intervals, they outlast
/// the 5 s for which KWDB avoids a store after a failed copy.
const MAX_FUTILE_ROUNDS: u32 = 6;
const SHORTEST_ROUND: SignedDuration = SignedDuration::from_millis(500);
const CONCLUSIVE_ROUNDS: u32 = 2;
/// Number of large ranges for each new store that small ones may overtake, including those that are being
/// copied.
const LARGE_AHEAD: usize = 2;

/// Returns `true` if no request is open, and no further one would bring a new node a replica.
pub(in crate::execute) fn are_requests_over(ctx: &Ctx<'_>, work: &Balancing) -> bool {
    let Rounds { is_on, is_over, futile, .. } = work.rounds;
    (!is_on || is_over || futile > Some(0)) && ctx.state.requests.open().next().is_none()
}

/// Returns `true` if the allocator was asked about ranges in several rounds, and has moved none. One round is not
/// enough, because the first request for a range often moves only its lease.
pub(in crate::execute) fn has_allocator_declined(ctx: &Ctx<'_>, work: &Balancing) -> bool {
    work.rounds.futile >= Some(CONCLUSIVE_ROUNDS) && ctx.state.requests.open().next().is_none()
}

/// Returns the time until the next scan. It is short while requests move replicas, and doubles with each round in
/// which they do not.
pub(in crate::execute) fn time_to_next_round(ctx: &Ctx<'_>, rounds: &Rounds) -> SignedDuration {
    let poll = ctx.state.policy().poll;
    if !rounds.is_on {
        return poll;
    }

    // A scan costs the clients too, and is of no use while the requests pause for them.
    let idle = ctx.state.requests.idle_until().map(|until| until.duration_since(ctx.at)).unwrap_or_default();
    ctx.at.duration_since(rounds.advanced_at).max(SHORTEST_ROUND).max(idle).min(poll)
}

pub(in crate::execute) fn request_moves(ctx: &mut Ctx<'_>, work: &mut Balancing) {
    let Balancing { moves, rounds, .. } = work;
    for (range, _) in &ctx.looked.nudged {
        moves.to_request.retain(|other| other != range);
        rounds.answered.push(*range);
    }

    let pace = ctx.state.ledger.plan.request.options.pace;
    let was_on = rounds.is_on;
    rounds.is_on = pace != Pace::Server && !rounds.is_over && are_requests_harmless(ctx);
    if !was_on {
        rounds.advanced_at = ctx.at;
    }

    if !rounds.is_on {
        moves.to_request.clear();
    } else if let Some((left, offered)) = next_round(ctx, rounds, pace) {
        moves.watch.record_count(ctx.at, left);
        moves.nudges.begin_round(&offered);
        moves.to_request = offered;
    }

    let window = requestable_now(
        &moves.to_request,
        listed_moves(ctx.looked).unwrap_or_default(),
        ctx.obs,
        &rounds.filling,
    );
    let moving = Moving {
        pace: if rounds.is_on { pace } else { Pace::Server },
        left: moves.watch.left(),
        watch: &moves.watch,
        leaving: &[],
        filling: &rounds.filling,
        only_drops: false,
        wanted: &|row| window.contains(&row.range.range_id),
    };
    ctx.send(|sender| moves.nudges.send_due(sender, &moving));
}

/// Returns `true` if ranges may be nudged towards the new nodes: no pause is due, the cluster has several
/// replicas of each range, all its members are healthy, and balancing is not switched off. A nudge bypasses
/// the settings that switch the replicate queue off (`ManuallyEnqueue`, store.go).
fn are_requests_harmless(ctx: &Ctx<'_>) -> bool {
    let obs = ctx.obs;
    let ledger = &ctx.state.ledger;
    let plan = &ledger.plan;

    ctx.state.requests.are_possible(ctx.looked)
        && !ledger.is_suspending()
        && plan.start_mode == StartMode::MultiReplica
        && obs.membership.why_unknown().is_none()
        && obs.nodes.values().all(|node| node.is_healthy() == Fact::Known(true) || has_left(plan, node))
        && Threshold::read(obs).is_some_and(|threshold| !threshold.is_off())
}

/// Returns `true` for a marked node that was removed earlier, or that this operation removes.
///
/// Most polls do not list the ranges, without which a removed node looks like one that died while it was
/// leaving.
fn has_left(plan: &Plan, node: &Node) -> bool {
    let was_removed = plan.fingerprint.nodes.get(&node.id).is_none_or(|n| n.class == NodeClass::Removed);
    node.decommissioning == Fact::Known(true) && (was_removed || plan.leaving(node.id).is_some())
}

/// Chooses the next batch (round) of ranges to nudge towards the new nodes. Returns the number of replicas
/// that nudges can still bring them, and that batch. Sets `rounds.is_over` if they lack none, or if several
/// batches in a row have moved nothing.
///
/// Returns `None` if the poll has not listed the ranges, or a new node has not reported its stores.
fn next_round(ctx: &mut Ctx<'_>, rounds: &mut Rounds, pace: Pace) -> Option<(u64, Vec<RangeId>)> {
    let obs = ctx.obs;
    let ranges = obs.ranges.known()?;
    let joined =
        ctx.state.ledger.joined.values().map(|id| obs.nodes.get(id).filter(|node| !node.stores.is_empty()));
    let new_nodes: Vec<&Node> = joined.collect::<Option<_>>()?;
    score_last_round(ctx.at, rounds, ranges, &new_nodes);

    let relational = Shortfall::new(obs, ranges, &new_nodes, RangeKind::Relational);
    let series = Shortfall::new(obs, ranges, &new_nodes, RangeKind::TimeSeries);
    let awaits_series = series.replicas > 0 && is_balancing_series(obs);
    let requests_series = awaits_series && ctx.state.ledger.plan.may_request_series();
    let left = relational.replicas + if requests_series { series.replicas } else { 0 };

    let is_futile = rounds.futile >= Some(MAX_FUTILE_ROUNDS);
    rounds.is_over = left == 0 || is_futile;
    if is_futile && !is_near_share(left, ranges, &new_nodes) {
        ctx.note("requests no longer move replicas to the new nodes: KWDB continues at its own pace");
    }
    // KWDB balances only the number of ranges, so relational ones that arrive first would keep time-series
    // ranges out.
    let kwdb_moves_series_first = awaits_series && !requests_series && pace != Pace::Full;
    if rounds.is_over || kwdb_moves_series_first {
        return Some((left, Vec::new()));
    }

    let shortfall = if requests_series { series } else { relational };
    let chosen = choose_ranges(ranges, &shortfall, rounds);
    rounds.filling = shortfall.nodes.iter().flat_map(|node| node.stores.keys().copied()).collect();
    // Remember each range's replicas on the new nodes, so that the next round can tell whether it has moved.
    rounds.before.retain(|range, _| ctx.state.requests.is_open(*range));
    for range in &chosen {
        rounds.before.entry(range.range_id).or_insert(replicas_on(&new_nodes, range));
    }
    Some((left, chosen.iter().map(|range| range.range_id).collect()))
}

/// The ranges of one kind that the new nodes lack.
struct Shortfall<'a> {
    kind: RangeKind,
    /// The new nodes that lack any.
    nodes: Vec<&'a Node>,
    replicas: u64,
}

impl<'a> Shortfall<'a> {
    fn new(obs: &Observation, ranges: &[RangeRow], new: &[&'a Node], kind: RangeKind) -> Self {
        let mut lacking = lacking_ranges_by_node(obs, ranges, kind);
        lacking.retain(|id, count| *count > 0 && new.iter().any(|node| node.id == *id));

        let nodes = new.iter().copied().filter(|node| lacking.contains_key(&node.id)).collect();
        Self { kind, nodes, replicas: lacking.values().sum() }
    }
}

/// Checks whether the last batch of nudges has brought a replica to one of the `new` nodes. `rounds.futile`
/// counts the batches in a row that have not. `rounds.before` has each range's earlier number of replicas on
/// them.
fn score_last_round(at: Timestamp, rounds: &mut Rounds, ranges: &[RangeRow], new: &[&Node]) {
    let answered = BTreeSet::from_iter(std::mem::take(&mut rounds.answered));
    if answered.is_empty() {
        return;
    }
    for range in &answered {
        *rounds.tries.entry(*range).or_default() += 1;
    }

    let has_gained_replica = |range: &RangeRow| {
        rounds.before.get(&range.range_id).is_some_and(|before| replicas_on(new, range) > *before)
    };
    let has_moved = ranges.iter().filter(|range| answered.contains(&range.range_id)).any(has_gained_replica);
    if has_moved {
        rounds.futile = Some(0);
        rounds.advanced_at = at;
    } else {
        *rounds.futile.get_or_insert(0) += 1;
    }
}

/// Returns `true` if the new nodes lack no more than KWDB itself leaves. It compares a holder only with the
/// stores that could replace it, so a fourth node stops at 93 % of its share (allocator_scorer.go).
fn is_near_share(lacking: u64, ranges: &[RangeRow], new: &[&Node]) -> bool {
    let held: usize = ranges.iter().map(|range| replicas_on(new, range)).sum();
    lacking <= TRIAL_RANGES.max(held / 10) as u64
}

/// Chooses the next batch of ranges to nudge, among those of which a new node has no replica. The batch has
/// at most `TRIAL_RANGES`, unless the last one has moved a replica.
fn choose_ranges<'a>(
    ranges: &'a [RangeRow],
    shortfall: &Shortfall<'_>,
    rounds: &Rounds,
) -> Vec<&'a RangeRow> {
    let not_being_copied = movable(ranges, shortfall.kind).filter(|range| range.learners.is_empty());
    let mut wanted: Vec<&RangeRow> = not_being_copied
        .filter(|range| replicas_on(&shortfall.nodes, range) < shortfall.nodes.len())
        .collect();

    // Request a range twice before moving on to others, because the first request often only transfers its
    // lease.
    wanted.sort_by_cached_key(|range| {
        let pairs_of_tries = rounds.tries.get(&range.range_id).map_or(0, |tries| tries / 2);
        (pairs_of_tries, shuffled(range.range_id))
    });

    // Request only half of the missing ranges, because KWDB moves others by itself meanwhile. Near the end, halves
    // would take many rounds.
    let missing = usize::try_from(shortfall.replicas).unwrap_or(usize::MAX);
    wanted.truncate(missing.div_ceil(2).max(missing.min(TRIAL_RANGES)));
    // `futile` counts the consecutive rounds without a move, and is `None` before the first answer.
    if rounds.futile != Some(0) {
        wanted.truncate(TRIAL_RANGES);
    }
    wanted
}

/// Returns the ranges of one kind that a new node can receive.
fn movable(ranges: &[RangeRow], kind: RangeKind) -> impl Iterator<Item = &RangeRow> + Clone {
    ranges.iter().filter(move |range| range.kind == kind && !range.is_dropped_series())
}

/// Counts those of `nodes` that have a replica of a range, or are receiving one.
fn replicas_on(nodes: &[&Node], range: &RangeRow) -> usize {
    nodes.iter().filter(|node| holders(range).any(|store| node.stores.contains_key(&store))).count()
}

fn holders(range: &RangeRow) -> impl Iterator<Item = StoreId> {
    range.replicas.iter().chain(&range.learners).copied()
}

/// Returns how many more ranges of `kind` each member needs for an even spread.
///
/// KWDB accepts a store that is somewhat below its target, counting both kinds together. That tolerance is
/// given to the relational ranges alone: with targets of 100 and a threshold of 5 %, a store needs 95
/// relational ranges, but 100 time-series ones.
fn lacking_ranges_by_node(obs: &Observation, ranges: &[RangeRow], kind: RangeKind) -> BTreeMap<NodeId, u64> {
    let ranges = movable(ranges, kind);
    let mut counts: BTreeMap<StoreId, u64> = BTreeMap::new();
    for store in ranges.clone().flat_map(holders) {
        *counts.entry(store).or_default() += 1;
    }

    let mut stores: Vec<(NodeId, u64)> = Vec::new();
    for node in obs.of_class(NodeClass::Member) {
        stores.extend(node.stores.keys().map(|store| (node.id, counts.get(store).copied().unwrap_or(0))));
    }

    let threshold = Threshold::read(obs).unwrap_or_default();
    let ranges_by_factor = count_by_factor(ranges);
    let targets = target_range_counts(obs, &ranges_by_factor, stores.iter().copied());

    let mut lacking = BTreeMap::new();
    for ((node, count), target) in stores.iter().zip(targets) {
        let needed = if kind == RangeKind::TimeSeries {
            target.round() as u64
        } else {
            threshold.fewest_tolerated(target)
        };
        *lacking.entry(*node).or_default() += needed.saturating_sub(*count);
    }
    lacking
}

/// Returns the first ranges of `offered`, which may be nudged now. The list ends once each new store in
/// `filling` has `LARGE_AHEAD` large ranges chosen or arriving. This keeps small ranges from overtaking the
/// large ones. Ranges that `rows` lacks are skipped.
///
/// For example, with room for two large ranges, "large, small, large, small" gives the first three.
fn requestable_now(
    offered: &[RangeId],
    rows: &[MoveRow],
    obs: &Observation,
    filling: &[StoreId],
) -> BTreeSet<RangeId> {
    let speed = Speed::from_settings(obs, filling);
    let is_large_by_range: BTreeMap<RangeId, bool> =
        rows.iter().map(|row| (row.range.range_id, speed.is_large(row))).collect();
    let is_arriving = |row: &&MoveRow| row.range.learners.iter().any(|store| filling.contains(store));
    let arriving = rows.iter().filter(is_arriving).filter(|row| speed.is_large(row)).count();
    let mut room_for_large = (LARGE_AHEAD * filling.len()).saturating_sub(arriving);

    let mut allowed = BTreeSet::new();
    for range in offered {
        if room_for_large == 0 {
            break;
        }
        let Some(&is_large) = is_large_by_range.get(range) else { continue };
        allowed.insert(*range);
        if is_large {
            room_for_large -= 1;
        }
    }
    allowed
}
