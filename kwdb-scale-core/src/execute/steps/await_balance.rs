//! Waits for an even spread of ranges.
//!
//! The spread is even when KWDB's allocator would leave it alone: by the range descriptors, every store's count
//! is within the threshold of its target, or within 2 ranges, rounded as the allocator rounds. No copy to a new
//! node may be running, and no request open. KWDB often stops a little short of that, so a nearly even spread is
//! enough once it declines our requests. Leases follow the clients, so the step does not wait for them.
//!
//! The step also ends, and reports the counts, if the spread has not improved for the policy's time and no
//! range is being copied, or if its deadline passes. Neither is a failure: the node has joined, and KWDB
//! keeps balancing. Only a copy that finishes is progress, and copies that fail are named in a warning. While
//! a member is down the counts prove nothing, so the step waits for it.

use jiff::{SignedDuration, Timestamp};

use super::balance::counts::{Count, fill_of, read_store_counts};
use super::balance::shares::{MOST_LISTED, least_to_most};
use super::balance::spread;
use super::balance::targets::{RANGE_TOLERANCE, Threshold, count_by_factor, target_range_counts};
use super::new_nodes::full_disks;
use super::vocabulary::names::name;
use super::vocabulary::sickness;
use super::vocabulary::verdict::{self, Ctx, Verdict};
use super::vocabulary::view::poll_gateways;
use super::waits::{rate, stall};
use crate::execute::event::{Look, Progress, WaitReason};
use crate::execute::moves::copies::Copies;
use crate::execute::state::work::Balancing;
use crate::execute::state::{State, scan_pause};
use crate::fact::Fact;
use crate::policy::{REBALANCE_THRESHOLD, TS_REBALANCE};
use crate::rows::{Query, RangeRow};
use crate::topology::{NodeClass, NodeId, StoreId};
use crate::util::time::later;
use crate::warning::{Warning, WarningKind};

/// The time without progress after which a spread that is nearly even has settled. For any other, the copies
/// are watched from then on.
const SETTLES_AFTER: SignedDuration = SignedDuration::from_secs(20);

/// Returns a poll of the members. If a scan is due, it also lists all ranges.
pub(super) fn build_poll(state: &State, work: &Balancing, at: Timestamp) -> Look {
    let settings = Query::Settings([REBALANCE_THRESHOLD, TS_REBALANCE].map(str::to_owned).into());
    let mut queries = vec![Query::Liveness, Query::Nodes, settings];
    if work.moves.watch.scan_due(at) {
        queries.extend([Query::Ranges, Query::Stores]);
    }

    let mut look = poll_gateways(state, at, &queries, &[]);
    work.moves.query_lease_holders(state, at, Vec::new(), &mut look);
    rate::add_queries(state, &work.moves.nudges, at, &mut look);
    look
}

/// Nudges ranges towards the new nodes, and waits until the stores' numbers of ranges are even, or no longer
/// improve.
pub(super) fn decide(ctx: &mut Ctx<'_>, work: &mut Balancing) -> Verdict {
    let has_scanned = ctx.looked.replies.iter().any(|reply| reply.query == Query::Ranges);
    spread::request_moves(ctx, work);

    let verdict = if has_scanned {
        schedule_scan(ctx, work);
        await_fallen_members(ctx, work).unwrap_or_else(|| decide_from_counts(ctx, work))
    } else {
        Verdict::Moving(WaitReason::Spread { nodes: ctx.state.ledger.joined.clone() })
    };
    // A failed query skips the later ones. If the scan was among them, it waits for the usual poll.
    if ctx.looked.replies.iter().all(|reply| reply.result.is_ok()) {
        ctx.wake(work.moves.watch.next_scan().unwrap_or(ctx.at));
    }

    match rate::adjust(ctx, &mut work.moves.nudges, verdict) {
        Verdict::Done(note) => {
            ctx.detail(work.moves.nudges.summary());
            Verdict::Done(append_series_counts(ctx, note))
        }
        waits => waits,
    }
}

/// Each scan begins a round of requests. The last one comes at the deadline.
fn schedule_scan(ctx: &Ctx<'_>, work: &mut Balancing) {
    let until_deadline = later(ctx.entered(), ctx.state.policy().balance_deadline).duration_since(ctx.at);

    let pause = spread::time_to_next_round(ctx, &work.rounds).max(scan_pause(ctx.state));
    let is_deadline_ahead = until_deadline.is_positive();
    work.moves.watch.record_scan(ctx.at, if is_deadline_ahead { pause.min(until_deadline) } else { pause });
}

/// Returns a wait while a member is down that was up when the plan was made, or that the operation has added.
/// Also forgets the progress of balancing, which is measured anew once the member is back.
fn await_fallen_members(ctx: &mut Ctx<'_>, work: &mut Balancing) -> Option<Verdict> {
    let fallen = verdict::fallen_members(ctx);
    if fallen.is_empty() {
        ctx.state.timers.note_preconditions_met();
        return None;
    }

    work.best = None;
    work.stalled = None;

    let causes = vec![sickness::describe(ctx, &fallen)];
    Some(verdict::await_preconditions(ctx, causes))
}

/// Returns the ranges that are not being copied between old members. In a busy cluster, those copies never stop.
fn watched_ranges<'a>(ctx: &Ctx<'_>, ranges: &'a [RangeRow]) -> Vec<&'a RangeRow> {
    let new_nodes = ctx.state.ledger.joined.values().filter_map(|id| ctx.obs.nodes.get(id));
    let new_stores: Vec<StoreId> = new_nodes.flat_map(|node| node.stores.keys().copied()).collect();
    ranges.iter().filter(|range| range.learners.iter().all(|store| new_stores.contains(store))).collect()
}

/// Records the unevenness of the counts, and returns the time since the last progress.
///
/// In a busy cluster the counts keep changing as ranges split and merge. So progress is a more even spread,
/// or a watched copy that has finished.
fn time_without_progress(
    ctx: &Ctx<'_>,
    work: &mut Balancing,
    uneven: f64,
    watched: Vec<&RangeRow>,
) -> SignedDuration {
    let (lowest_unevenness, last_progress) = work.best.get_or_insert((uneven, ctx.at));
    let is_more_even = uneven + RANGE_TOLERANCE < *lowest_unevenness;
    if is_more_even || work.stalled.as_ref().is_some_and(Copies::has_succeeded) {
        *lowest_unevenness = lowest_unevenness.min(uneven);
        *last_progress = ctx.at;
        work.stalled = None;
    }

    let idle = ctx.at.duration_since(*last_progress);
    // Begin to watch the copies to new nodes, which `stalled` holds until the next progress.
    if idle >= SETTLES_AFTER.min(ctx.state.policy().settled_after) && work.stalled.is_none() {
        work.stalled.insert(Copies::default()).update(ctx.at, ctx.plan().capabilities(), watched);
    }
    idle
}

/// Describes the copies to a new node that have failed since the last progress.
fn failed_copies(ctx: &Ctx<'_>, work: &Balancing) -> Option<String> {
    let copies = work.stalled.as_ref()?;
    let (range, store) = copies.failed()?;
    let node = name(&ctx.state.ledger, ctx.obs.node_of_store(store)?.id);
    Some(format!("copies to {node} fail, such as that of {range} (failures seen: {})", copies.failures()))
}

/// Appends the number of time-series ranges on each new node to `note`, if the cluster has any. The step does
/// not wait for these, because KWDB balances only the total number of ranges.
#[allow(clippy::cast_precision_loss)]
fn append_series_counts(ctx: &Ctx<'_>, note: String) -> String {
    let ranges = match &ctx.obs.ranges {
        Fact::Known(ranges) => ranges,
        Fact::Unknown(why) => {
            return format!("{note}; how many time-series ranges the new nodes have is unknown: {why}");
        }
    };
    let series: Vec<_> =
        ranges.iter().filter(|range| range.is_series() && !range.is_dropped_series()).collect();
    if series.is_empty() {
        return note;
    }

    let members = ctx.obs.of_class(NodeClass::Member);
    let held_by_members: Vec<u64> = members.map(|node| count_held(ctx, node.id, &series)).collect();
    let even_share = mean(held_by_members.into_iter());
    // KWDB picks ranges of either kind, so only half of an even share is expected.
    let expected = (even_share / 2.0).floor();

    let ledger = &ctx.state.ledger;
    let mut new_nodes = Vec::new();
    let mut has_too_few = false;
    for &node in ledger.joined.values() {
        let count = count_held(ctx, node, &series);
        new_nodes.push(format!("{} has {count}", name(ledger, node)));
        has_too_few |= (count as f64) < expected;
    }

    let held = format!("of {} time-series ranges {}", series.len(), new_nodes.join(", "));
    if has_too_few {
        return format!(
            "time-series data is not balanced: {held}, and {even_share:.0} would be even; all ranges \
             together: {note}"
        );
    }
    format!("{note}; {held}")
}

fn count_held(ctx: &Ctx<'_>, node: NodeId, ranges: &[&RangeRow]) -> u64 {
    let Some(node) = ctx.obs.nodes.get(&node) else { return 0 };
    ranges.iter().filter(|range| node.holds(range)).count() as u64
}

/// Compares the numbers of ranges of all stores. The step is done if they are even. It also ends if they have not
/// improved for `settled_after`, or at `balance_deadline`. Otherwise it waits.
fn decide_from_counts(ctx: &mut Ctx<'_>, work: &mut Balancing) -> Verdict {
    let (ranges, counts) = match read_store_counts(ctx) {
        Ok(counted) => counted,
        Err(why) => {
            // A copy from an earlier poll may have ended long ago.
            work.stalled = None;
            return Verdict::Wait(format!("the ranges of every store to be known: {why}"));
        }
    };
    let watched = watched_ranges(ctx, ranges);
    let is_copying = watched.iter().any(|range| !range.learners.is_empty());
    if let Some(copies) = &mut work.stalled {
        copies.update(ctx.at, ctx.plan().capabilities(), watched.iter().copied());
    }

    let configured = Threshold::read(ctx.obs).unwrap_or_default();
    let is_off = configured.is_off();
    // If the setting switches balancing off, judge the spread by KWDB's default threshold.
    let Threshold(threshold) = if is_off { Threshold::default() } else { configured };
    let figures = describe_counts(&counts);

    let targets =
        target_range_counts(ctx.obs, &count_by_factor(ranges), counts.iter().map(|c| (c.node, c.ranges)));
    // Stores may have different targets, so compare only how far each is from its target. With a mean of 50,
    // a store with 32 ranges and a target of 30 counts as 52.
    let average = mean(counts.iter().map(|c| c.ranges));
    let adjusted_counts =
        counts.iter().zip(&targets).map(|(c, target)| (c.ranges as f64 - target + average).round() as u64);
    let is_even = are_near_mean(adjusted_counts.clone(), threshold, RANGE_TOLERANCE);
    if is_even && !is_copying && spread::are_requests_over(ctx, work) {
        return Verdict::Done(format!("balanced: {figures}"));
    }
    let is_near = is_near(adjusted_counts.clone(), threshold);
    if is_near && !is_copying && spread::has_allocator_declined(ctx, work) {
        return Verdict::Done(format!("nearly balanced, and KWDB moves no more: {figures}"));
    }

    for warning in full_disks::warnings(ctx) {
        ctx.warn(warning);
    }
    if let Some(copies) = &work.stalled {
        stall::warn_of_failing_copies(ctx, copies);
    }

    let policy = ctx.state.policy();
    let idle = time_without_progress(ctx, work, unevenness(adjusted_counts), watched);
    let failure = failed_copies(ctx, work);
    let patience = if is_near { policy.settled_after.min(SETTLES_AFTER) } else { policy.settled_after };
    let is_late = ctx.at.duration_since(ctx.entered()) >= policy.balance_deadline;

    if idle >= patience && !is_late {
        // A large copy can outlast the patience.
        let healthy_copies = work.stalled.as_ref().filter(|copies| !copies.keep_failing());
        if let Some((range, store)) = healthy_copies.and_then(Copies::under_way) {
            return Verdict::Wait(format!(
                "{range} to be copied to {store:#}, for an even spread: {figures}"
            ));
        }
        if let Some(failure) = failure {
            return end_unbalanced(ctx, &format!("{failure}; check its disks and its log"), &figures);
        }
        if is_off && !is_near {
            return end_unbalanced(ctx, &format!("{REBALANCE_THRESHOLD} is {}", configured.0), &figures);
        }

        let state = if is_near { "nearly balanced, and" } else { "still uneven, but" };
        let text = format!("{state} unchanged for {patience:#}: {figures}");
        if !is_near {
            ctx.warn_in_result(Warning::new(WarningKind::NotBalanced, &text));
        }
        return Verdict::Done(text);
    }

    if is_late {
        let text = format!("uneven after {:#}, and KWDB keeps balancing: {figures}", policy.balance_deadline);
        ctx.warn_in_result(Warning::new(WarningKind::NotBalanced, &text));
        return Verdict::Done(text);
    }
    if let Some(failure) = failure {
        return Verdict::Wait(format!("an even spread, but {failure}"));
    }

    let joined = ctx.state.ledger.joined.clone();
    let new_nodes = Vec::from_iter(joined.values().copied());
    let Some((ranges, of)) = fill_of(&new_nodes, &counts, &targets, &mut work.share) else {
        return Verdict::Wait(format!("an even spread ({figures})"));
    };

    // A spread that is nearly even either ends at one of the next scans, or settles after its patience.
    let eta = is_near.then(|| (patience - idle) / 2);
    ctx.notify.push(Progress::Spread { ranges, of, eta });
    Verdict::Moving(WaitReason::Spread { nodes: joined })
}

fn end_unbalanced(ctx: &mut Ctx<'_>, cause: &str, figures: &str) -> Verdict {
    let warning = Warning::new(WarningKind::NotBalanced, format!("not balanced, because {cause}: {figures}"));
    ctx.warn_in_result(warning.clone());
    Verdict::Done(warning.to_string())
}

fn describe_counts(counts: &[Count]) -> String {
    if counts.len() > MOST_LISTED {
        let ranges = least_to_most(counts.iter().map(|count| count.ranges as f64));
        return format!("{ranges} ranges on each of {} stores", counts.len());
    }

    let stores = counts.iter().map(|count| format!("{}: {} ranges", count.label, count.ranges));
    stores.collect::<Vec<_>>().join(", ")
}

#[allow(clippy::cast_precision_loss)]
fn mean(values: impl Iterator<Item = u64> + Clone) -> f64 {
    values.clone().sum::<u64>() as f64 / values.count().max(1) as f64
}

/// Returns `true` if every value is within a tolerance of the mean. That is `threshold` times the mean, but
/// at least `least`. With 0.05 and 2, a mean of 100 allows 95 to 105, and a mean of 10 allows 8 to 12.
///
/// KWDB's limits are whole numbers. It rounds the upper one up, and the lower one down.
#[allow(clippy::cast_precision_loss)]
fn are_near_mean(values: impl Iterator<Item = u64> + Clone, threshold: f64, least: f64) -> bool {
    let mean = mean(values.clone());
    let tolerance = (mean * threshold).max(least);
    let low = (mean - tolerance).floor();
    let high = (mean + tolerance).ceil();
    values.into_iter().all(|v| (low..=high).contains(&(v as f64)))
}

/// Returns `true` within twice the allocator's limits. KWDB often stops a little short of those.
fn is_near(ranges: impl Iterator<Item = u64> + Clone, threshold: f64) -> bool {
    are_near_mean(ranges, 2.0 * threshold, 2.0 * RANGE_TOLERANCE)
}

#[allow(clippy::cast_precision_loss)]
fn unevenness(values: impl Iterator<Item = u64> + Clone) -> f64 {
    let mean = mean(values.clone());
    values.map(|v| (v as f64 - mean).abs()).sum()
}

#[cfg(test)]
mod tests {
    #[test]
    fn tolerance_is_the_larger_of_two_ranges_and_the_threshold() {
        let threshold = 0.05;
        let are_balanced =
            |counts: [u64; 3]| super::are_near_mean(counts.into_iter(), threshold, super::RANGE_TOLERANCE);

        assert!(are_balanced([10, 12, 11]), "within two ranges of the mean of 11");
        assert!(are_balanced([1000, 1040, 1020]), "within 5 % of the mean of 1020, which is 51 ranges");
        assert!(!are_balanced([10, 16, 11]), "16 is more than two ranges above the mean of 12.3");
    }

    /// KWDB's allocator rounds the lower limit down and the upper limit up. It moves nothing
    /// between them, so the step must not wait for more.
    #[test]
    fn limits_for_range_counts_are_rounded_like_the_allocators() {
        let threshold = 0.05;
        let ranges_are_balanced =
            |counts: [u64; 4]| super::are_near_mean(counts.into_iter(), threshold, super::RANGE_TOLERANCE);

        // The mean is 9.25, and the minimum tolerance of 2 exceeds 5 % of it. So 7 to 12 pass.
        assert!(ranges_are_balanced([10, 10, 10, 7]));
        assert!(!ranges_are_balanced([11, 10, 10, 6]));
    }

    /// KWDB may stop moving ranges before the stores are even: four stores of V3.2.1 stayed at 71, 71, 71 and
    /// 63 ranges for five minutes. Such counts must pass as nearly balanced.
    #[test]
    fn counts_at_which_kwdb_stops_are_nearly_balanced() {
        let threshold = 0.05;
        let is_near = |counts: [u64; 4]| super::is_near(counts.into_iter(), threshold);

        // "Nearly" allows twice the threshold of 5 %. Around a mean of 69, that is 62 to 76 ranges.
        assert!(is_near([71, 71, 71, 63]));
        assert!(!is_near([75, 75, 75, 51]));
    }

    /// The values are the numbers of ranges on three stores. Moving 4 ranges to the emptiest store makes them
    /// more even. Adding 30 to each does not.
    #[test]
    fn equal_growth_of_all_stores_does_not_reduce_unevenness() {
        let unevenness = |values: [u64; 3]| super::unevenness(values.into_iter());
        assert!(unevenness([100, 100, 40]) > unevenness([98, 98, 44]), "a move must reduce it");
        assert!(unevenness([130, 130, 70]) >= unevenness([100, 100, 40]), "equal growth must not reduce it");
    }
}
