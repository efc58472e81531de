//! Invariant 10: when we must not ask a server to move a range.
//!
//! A request bypasses the switches of KWDB's replicate queue, so the server does not refuse a wrong one.

use std::collections::BTreeMap;

use kwdb_scale::core::plan::Step;
use kwdb_scale::core::policy::{REBALANCE_THRESHOLD, TS_REBALANCE};
use kwdb_scale::core::rows::{Query, RangeKind, RangeRow, Rows};
use kwdb_scale::core::topology::RangeId;
use kwdb_scale::sim::World;

use crate::action::{Feature, Flag, Setup};
use crate::nodes::{Node, is_marked};
use crate::probe::Tracked;

/// Balancing counts as switched off above this value of [`REBALANCE_THRESHOLD`].
const HIGHEST_THRESHOLD: f64 = 0.25;

/// Returns the reason why the operation must not request this range now, if there is one.
pub(crate) fn why_forbidden(
    world: &World,
    setup: &Setup,
    nodes: &[Node],
    operation: &Tracked,
    range: &RangeRow,
) -> Option<&'static str> {
    let step = current_step(world, operation);

    if range.kind == RangeKind::TimeSeries {
        if setup.has(Feature::OldRelease) {
            return Some("this release may keep the rows of an interrupted copy");
        }
        if step == Some(&Step::AwaitBalance) && world.cluster().setting(TS_REBALANCE) == Some("false") {
            return Some("the balancing of time-series ranges is off");
        }
    }

    // A mark changes how many replicas the system's ranges need. The guard requests those whatever happens.
    if matches!(step, Some(Step::AwaitEmpty { .. })) && range.database.as_deref() != Some("app") {
        return None;
    }

    if operation.promise.has(Flag::ServerPace) {
        return Some("the pace is the server's");
    }

    let is_member_down = nodes.iter().any(|node| !node.is_marked && !node.may_seem_member());
    let threshold: f64 = world.cluster().setting(REBALANCE_THRESHOLD).unwrap().parse().unwrap();
    match step {
        Some(Step::AwaitEmpty { .. } | Step::AwaitBalance) if is_member_down => Some("a member is down"),
        Some(Step::AwaitBalance) if threshold > HIGHEST_THRESHOLD => Some("balancing is off"),
        Some(Step::AwaitBalance) if operation.ledger.is_suspending() => Some("a pause is due"),
        Some(
            Step::AwaitEmpty { .. }
            | Step::AwaitBalance
            | Step::MarkGone { .. }
            | Step::AwaitRepair { .. }
            | Step::Join { .. },
        ) => None,
        _ => Some("this step waits for no move"),
    }
}

pub(crate) fn read_ranges(world: &World) -> BTreeMap<RangeId, RangeRow> {
    let gateway = world.hosts().remove(0).address;
    let answer = world.cluster().rows(&gateway, &Query::Ranges).unwrap();
    let Rows::Ranges(rows) = answer.rows else { panic!("the query for ranges gave other rows") };
    rows.into_iter().map(|row| (row.range_id, row)).collect()
}

fn current_step<'a>(world: &World, operation: &'a Tracked) -> Option<&'a Step> {
    match operation.step() {
        // The guard runs ahead of a journal that fails.
        Some(Step::Mark { nodes }) if nodes.iter().all(|node| is_marked(world, *node)) => {
            operation.ledger.plan.steps.get(operation.ledger.cursor + 1)
        }
        step => step,
    }
}
