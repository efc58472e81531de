//! Decides whether a range may be requested at all.
//!
//! A request bypasses KWDB's switches for time-series ranges, which only its scanner tests (`shouldQueue`,
//! replicate_queue.go). And the server keeps changing a requested range until nothing is left to do, so a
//! request that begins by dropping a replica may continue with a copy. These rules therefore hold for every
//! request.

use super::receivers::possible_receivers;
use super::requests::Sender;
use crate::assess::{Disk, REBALANCE_LIMIT};
use crate::fact::Fact;
use crate::observation::{Observation, Store};
use crate::policy::{REBALANCE_RATE, RECOVERY_RATE, TS_DEAD_REBALANCE, TS_REBALANCE};
use crate::rows::{MoveRow, Query, RangeKind, RangeRow};
use crate::topology::NodeId;

/// Returns the query for the settings that requests depend on. It belongs in the poll that lists the ranges.
pub(super) fn settings_query() -> Query {
    Query::Settings(
        [RECOVERY_RATE, REBALANCE_RATE, TS_REBALANCE, TS_DEAD_REBALANCE].map(str::to_owned).into(),
    )
}

/// Returns `true` if the range of `row` may be nudged. A relational range always may. For a time-series
/// range, the plan and the cluster settings must allow it, and every store that could receive it must have
/// room.
pub(super) fn may_request(sender: &Sender<'_>, row: &MoveRow) -> bool {
    match row.range.kind {
        RangeKind::Relational => true,
        RangeKind::TimeSeries => {
            sender.may_request_series
                && switches_allow(sender.obs, &sender.gone, row)
                && possible_receivers(sender.obs, row).all(|store| has_room(store, row))
        }
        RangeKind::Unknown => false,
    }
}

/// Returns `true` if a request would interrupt a copy. A learner on a `gone` node receives nothing, and stays
/// until its range is processed.
pub(in crate::execute) fn is_being_copied(obs: &Observation, gone: &[NodeId], range: &RangeRow) -> bool {
    range.learners.iter().any(|store| obs.node_of_store(*store).is_none_or(|node| !gone.contains(&node.id)))
}

/// Returns `true` if KWDB is known to balance time-series ranges.
pub(in crate::execute) fn is_balancing_series(obs: &Observation) -> bool {
    obs.setting(TS_REBALANCE) == Fact::Known(Some("true"))
}

/// Returns `true` if the cluster settings let KWDB move this time-series range by itself. Settings can switch
/// off the repair and the balancing of such ranges. A nudge would bypass them, so they are tested here. The
/// nodes in `gone` count as marked.
fn switches_allow(obs: &Observation, gone: &[NodeId], row: &MoveRow) -> bool {
    let holders: Option<Vec<_>> = row.range.replicas.iter().map(|store| obs.node_of_store(*store)).collect();
    let Some(holders) = holders else { return false };

    let needs_repair = holders.iter().any(|node| node.is_available != Fact::Known(true));
    if needs_repair && obs.setting(TS_DEAD_REBALANCE) != Fact::Known(Some("true")) {
        return false;
    }

    // A range moves off a marked node even while balancing is off.
    is_balancing_series(obs)
        || holders.iter().any(|node| node.decommissioning == Fact::Known(true) || gone.contains(&node.id))
}

/// Returns `true` if a store's disk is known to have room for the range. A separate time-series disk is
/// tested by the plan, because KWDB does not report it.
fn has_room(store: &Store, row: &MoveRow) -> bool {
    Disk::from_store(&store.status, None)
        .zip(row.bytes)
        .is_some_and(|(disk, bytes)| disk.with_added(bytes).fraction() <= REBALANCE_LIMIT)
}
