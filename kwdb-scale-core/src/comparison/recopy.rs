//! Chooses how KWDB is made to copy a short replica again.
//!
//! The lease holder sends each copy, so a replica is moved only while a complete one has the lease. Otherwise it is
//! dropped, which gives its lease away, and KWDB adds another.

use crate::observation::{Node, Observation};
use crate::rows::RangeRow;
use crate::topology::{NodeClass, NodeId, StoreId};

/// With fewer, a range would have no quorum if a drop took one away.
const LEAST_REPLICAS_TO_DROP: usize = 3;

/// Returns a way to replace one of the `short` replicas of a range without a copy from any of them: its node, and the
/// store to [relocate](crate::ports::SettingsControl::relocate) it to.
pub fn choose_recopy(
    obs: &Observation,
    range: &RangeRow,
    lease: StoreId,
    short: &[&Node],
    may_move: bool,
) -> Option<(NodeId, StoreId)> {
    let from = short.first()?;
    let is_short = |store: &StoreId| short.iter().any(|node| node.stores.contains_key(store));
    let recopy = |to| (from.id, to);

    if may_move
        && !is_short(&lease)
        && let Some(store) = find_free_store(obs, range, from)
    {
        return Some(recopy(store));
    }

    // After a drop the lease is on any holder, so a second short replica could send the next copy.
    if short.len() > 1 || range.replicas.len() < LEAST_REPLICAS_TO_DROP {
        return None;
    }
    // KWDB recognizes another holder only if its node and its store have the same id.
    let has_id_of_node =
        |store: &StoreId| obs.node_of_store(*store).is_some_and(|node| node.id == NodeId(store.0));
    range.replicas.iter().copied().find(|store| !is_short(store) && has_id_of_node(store)).map(recopy)
}

/// Returns a store that can take the replica of `from`, so that the range stays spread over as many localities.
fn find_free_store(obs: &Observation, range: &RangeRow, from: &Node) -> Option<StoreId> {
    let first_tier = |node: &Node| node.locality.known()?.tiers().first().cloned();
    let holders = range.replicas.iter().filter_map(|store| obs.node_of_store(*store));
    let taken = Vec::from_iter(holders.filter(|node| node.id != from.id).map(first_tier));

    let free = obs.of_class(NodeClass::Member).filter(|node| !node.holds(range));
    let fitting = free.filter(|node| node.locality == from.locality || !taken.contains(&first_tier(node)));
    let stores = fitting.flat_map(|node| node.stores.values());
    Some(stores.max_by_key(|store| store.status.available)?.id)
}
