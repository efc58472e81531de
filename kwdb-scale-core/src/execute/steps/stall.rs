//! Explains a wait for replicas: what it waits for, and why it has stalled.

use jiff::SignedDuration;

use super::names::{names, verb};
use super::verdict::{Ctx, Verdict};
use crate::execute::event::WaitReason;
use crate::execute::work::Moves;
use crate::fact::Fact;
use crate::journal::StopReason;
use crate::policy::TS_DEAD_REBALANCE;
use crate::rows::{RangeKind, RangeRow};
use crate::topology::{NodeClass, NodeId};

/// Time without a drop in the replica count after which each count also lists the remaining ranges.
const LISTED_AFTER: SignedDuration = SignedDuration::from_secs(20);

/// Returns `true` if the next count of replicas should also list their ranges.
pub(super) fn wants_list(ctx: &Ctx<'_>, moves: &Moves) -> bool {
    let patience = ctx.state.policy().stall_after / 5;
    moves.watch.unchanged(ctx.at) >= patience.min(LISTED_AFTER)
}

/// Returns the wait for `left` replicas on `nodes`. If they move slowly, its text says why.
pub(super) fn waiting(ctx: &Ctx<'_>, moves: &Moves, nodes: &[NodeId], left: u64) -> Verdict {
    let (copies, reason) = (moves.watch.copies(), WaitReason::Replicas { nodes: nodes.to_vec(), left });
    let is_slow = moves.watch.unchanged(ctx.at) >= ctx.state.policy().stall_after / 5;
    Verdict::Wait(if left == u64::MAX {
        "the first count of replicas".to_owned()
    } else if let Some((range, _, store)) = copies.failing().next() {
        format!("{reason}; copies fail, such as that of {range} to {store}")
    } else if copies.wait_for_scanner() {
        format!("{reason}; KWDB moves time-series ranges by itself, mostly within 10 minutes")
    } else if let Some((range, store)) = copies.under_way().filter(|_| is_slow) {
        format!("{reason}; {range} is being copied to {store}")
    } else {
        return Verdict::Moving(reason);
    })
}

/// Builds the stop for replicas that have not moved for the policy's stall time, with the remaining ranges,
/// the likely cause and advice.
pub(super) fn stalled(
    ctx: &Ctx<'_>,
    moves: &Moves,
    left: u64,
    nodes: &[NodeId],
    ranges: &[RangeRow],
    done: &str,
) -> Verdict {
    let ledger = &ctx.state.ledger;
    let (limit, most) = (ctx.state.policy().stall_after, ctx.state.policy().list_ranges);
    let most = usize::try_from(most).unwrap_or(usize::MAX);
    // List the reasons first, because a screen may have no room for all ranges.
    let down: Vec<NodeId> = ctx.obs.of_class(NodeClass::Dead).map(|n| n.id).collect();
    let mut evidence: Vec<String> = moves.nudges.reasons().take(most).collect();
    let failing: Vec<_> = moves.watch.copies().failing().collect();
    let mut next = Vec::new();
    if !down.is_empty() {
        next.insert(0, format!("restart {} with its existing store, then resume", names(ledger, &down)));
    }
    let only_series = !ranges.is_empty() && ranges.iter().all(|range| range.kind == RangeKind::TimeSeries);
    let why = match failing.as_slice() {
        // A copy that starts and fails between two polls is never seen.
        [] if down.is_empty() && only_series => {
            next.insert(
                0,
                "search the members' logs for these ranges, and check their time-series disks".to_owned(),
            );
            "no other store takes them, or their copies fail at once".to_owned()
        }
        [] if down.is_empty() => "no other store takes them".to_owned(),
        [] => format!(
            "no other store takes them, and {} {} down",
            names(ledger, &down),
            verb(&down, "is", "are")
        ),
        [(range, times, store), ..] => {
            next.insert(
                0,
                format!(
                    "search the log of the node with {store} for {range}, and check its free space, time-series directories included"
                ),
            );
            format!(
                "KWDB begins to copy {range} and fails, the last time to {store} (failures seen: {times})"
            )
        }
    };
    evidence.extend(failing.iter().skip(1).take(most).map(|(range, times, store)| {
        format!("{range}: its copy to {store} failed (failures seen: {times})")
    }));
    if !failing.is_empty() && !down.is_empty() {
        evidence.push(format!("down: {}", names(ledger, &down)));
    }
    evidence.extend(ranges.iter().take(most).map(range_line));
    if only_series && !ledger.plan.has_reliable_series_moves() {
        let hint = "if these ranges are of a dropped time-series database, this release never moves them: undo the \
                    operation, and upgrade to V3.2.0 or newer";
        next.push(hint.to_owned());
    }
    let is_down = |id: &NodeId| ctx.obs.nodes.get(id).is_some_and(|n| n.is_available == Fact::Known(false));
    if only_series && nodes.iter().any(is_down) {
        next.insert(
            0,
            format!(
                "if {TS_DEAD_REBALANCE} is false, KWDB leaves time-series replicas on a dead node: set it to true, then resume"
            ),
        );
    }
    let message = format!("{left} replicas on {} have not {done} for {limit:#}: {why}", names(ledger, nodes));
    Verdict::stop_with(StopReason::Stalled, message, evidence, next)
}

fn range_line(range: &RangeRow) -> String {
    let stores: Vec<String> = range.replicas.iter().map(ToString::to_string).collect();
    let table = match (&range.database, &range.table) {
        (Some(database), Some(table)) if !table.is_empty() => format!(" of {database}.{table}"),
        _ => String::new(),
    };
    format!("{} at {}{table} on {}", range.range_id, range.start_key, stores.join(", "))
}
