//! Explains a wait for replicas: what it waits for, and why it has stalled.

use jiff::SignedDuration;

use crate::execute::event::WaitReason;
use crate::execute::moves::copies::Copies;
use crate::execute::state::work::Moves;
use crate::execute::steps::vocabulary::names::names;
use crate::execute::steps::vocabulary::sickness;
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::fact::Fact;
use crate::journal::StopReason;
use crate::policy::TS_DEAD_REBALANCE;
use crate::rows::RangeRow;
use crate::topology::{NodeClass, NodeId};
use crate::warning::{Warning, WarningKind};

/// Time without a drop in the replica count after which each count also lists the remaining ranges.
const LISTED_AFTER: SignedDuration = SignedDuration::from_secs(20);

pub(in crate::execute) fn wants_list(ctx: &Ctx<'_>, moves: &Moves) -> bool {
    let patience = ctx.state.policy().stall_after / 5;
    moves.watch.unchanged(ctx.at) >= patience.min(LISTED_AFTER)
}

/// Returns the wait for `left` replicas on `nodes`. If they move slowly, its text says why.
pub(in crate::execute) fn wait_for_replicas(
    ctx: &mut Ctx<'_>,
    moves: &Moves,
    nodes: &[NodeId],
    left: u64,
) -> Verdict {
    // `DrainWatch::left` returns this before the first count.
    if left == u64::MAX {
        return Verdict::Wait("the first count of replicas".to_owned());
    }

    let copies = moves.watch.copies();
    warn_of_failing_copies(ctx, copies);

    let reason = WaitReason::Replicas { nodes: nodes.to_vec(), left };
    if let Some((range, _, store)) = copies.failing().next() {
        return Verdict::Wait(format!("{reason}; copies fail, such as that of {range} to {store:#}"));
    }
    if copies.are_left_to_scanner() {
        return Verdict::Wait(format!(
            "{reason}; KWDB moves time-series ranges by itself, mostly within 10 minutes"
        ));
    }

    let is_slow = moves.watch.unchanged(ctx.at) >= ctx.state.policy().stall_after / 5;
    if is_slow && let Some((range, store)) = copies.under_way() {
        return Verdict::Wait(format!("{reason}; {range} is being copied to {store:#}"));
    }
    Verdict::Moving(reason)
}

/// Builds the stop for replicas that have not moved for the policy's stall time, with the remaining ranges,
/// the likely cause and advice.
pub(in crate::execute) fn stop_with_diagnosis(
    ctx: &Ctx<'_>,
    moves: &Moves,
    left: u64,
    nodes: &[NodeId],
    ranges: &[RangeRow],
    past_participle: &str,
) -> Verdict {
    let ledger = &ctx.state.ledger;
    let down: Vec<NodeId> = ctx.obs.of_class(NodeClass::Dead).map(|node| node.id).collect();
    let only_series = !ranges.is_empty() && ranges.iter().all(RangeRow::is_series);
    let (why, where_to_look) = likely_cause(ctx, moves, &down, only_series);

    let mut next = Vec::new();
    let mut leaving = nodes.iter().filter_map(|id| ctx.obs.nodes.get(id));
    if only_series && leaving.any(|node| node.is_available == Fact::Known(false)) {
        next.push(format!(
            "if {TS_DEAD_REBALANCE} is false, KWDB leaves time-series replicas on a dead node: set it to \
             true, then resume"
        ));
    }
    next.extend(where_to_look);
    next.extend(sickness::advice_before_resume(ctx, &down));
    if only_series && !ledger.plan.has_reliable_series_moves() {
        let hint = "if these ranges are of a dropped time-series database, this release never moves them: \
                    undo the operation, and upgrade to V3.2.0 or newer";
        next.push(hint.to_owned());
    }

    let limit = ctx.state.policy().stall_after;
    let message = format!(
        "{left} replicas on {} have not {past_participle} for {limit:#}: {why}",
        names(ledger, nodes)
    );
    Verdict::stop_with(StopReason::Stalled, message, collect_evidence(ctx, moves, &down, ranges), next)
}

/// Returns the likely cause of a stall, and advice on where to look for more.
fn likely_cause(
    ctx: &Ctx<'_>,
    moves: &Moves,
    down: &[NodeId],
    only_series: bool,
) -> (String, Option<String>) {
    if let Some((range, times, store)) = moves.watch.copies().failing().next() {
        let cause = format!(
            "KWDB begins to copy {range} and fails, the last time to {store:#} (failures seen: {times})"
        );
        let advice = format!(
            "search the log of the node with {store:#} for {range}, and check its free space, time-series \
             directories included"
        );
        return (cause, Some(advice));
    }

    if !down.is_empty() {
        return (format!("no other store takes them, and {}", sickness::describe(ctx, down)), None);
    }

    // A copy that starts and fails between two polls is never seen.
    if only_series {
        let cause = "no other store takes them, or their copies fail at once";
        let advice = "search the members' logs for these ranges, and check their time-series disks";
        return (cause.to_owned(), Some(advice.to_owned()));
    }
    ("no other store takes them".to_owned(), None)
}

/// Returns the lines below the message of a stall: KWDB's errors for nudges, the failing copies, the members
/// that are `down`, and the `ranges` that are left. The ranges come last, because they may not fit on a
/// screen.
fn collect_evidence(ctx: &Ctx<'_>, moves: &Moves, down: &[NodeId], ranges: &[RangeRow]) -> Vec<String> {
    let max_lines = usize::try_from(ctx.state.policy().list_ranges).unwrap_or(usize::MAX);
    let mut evidence: Vec<String> = moves.nudges.reasons().take(max_lines).collect();

    // The stop's message already names the first failing copy, or if there is none, the nodes that are down.
    let failing: Vec<_> = moves.watch.copies().failing().collect();
    for (range, times, store) in failing.iter().skip(1).take(max_lines) {
        evidence.push(format!("{range}: its copy to {store:#} failed (failures seen: {times})"));
    }
    if !failing.is_empty() && !down.is_empty() {
        evidence.push(format!("down: {}", names(&ctx.state.ledger, down)));
    }

    evidence.extend(ranges.iter().take(max_lines).map(range_line));
    evidence
}

fn range_line(range: &RangeRow) -> String {
    let stores: Vec<String> = range.replicas.iter().map(ToString::to_string).collect();
    let table = match (&range.database, &range.table) {
        (Some(database), Some(table)) if !table.is_empty() => format!(" of {database}.{table}"),
        _ => String::new(),
    };
    format!("{} at {}{table} on {}", range.range_id, range.start_key, stores.join(", "))
}

pub(in crate::execute) fn warn_of_failing_copies(ctx: &mut Ctx<'_>, copies: &Copies) {
    for (_, _, store) in copies.failing() {
        let Some(node) = ctx.obs.node_of_store(store) else { continue };
        let name = names(&ctx.state.ledger, [&node.id]);
        let text = format!("copies to {name} keep failing; check its disks and its log");
        ctx.warn(Warning::new(WarningKind::CopiesFail, text).with_node(node.id));
    }
}
