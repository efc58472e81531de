//! Decides whether a repair depends on members that have never heard of the dead stores.
//!
//! See [`unaware`] for such members. Every new node is one of them.

use super::Membership;
use crate::fact::Fact;
use crate::observation::Observation;
use crate::observation::gone::{barring_marks, is_dead_time_high, unaware};
use crate::observation::health::needed;
use crate::observation::zone::ZoneSet;
use crate::topology::NodeId;

/// Returns `true` if the plan of a repair lowers `server.time_until_store_dead`, because it would wait for
/// that.
pub(crate) fn lowers_dead_time(obs: &Observation, change: &Membership) -> bool {
    let would_wait = !unaware(obs, &change.remove).is_empty() || may_wait_for_new_node(obs, change);
    (would_wait || !barring_marks(obs).is_empty()) && is_dead_time_high(obs)
}

/// Returns `true` if a new node can get the lease of a range that still names a dead store.
///
/// That takes more than three replicas. KWDB does not rebalance a range with two live ones, so the new node
/// gets it only in exchange for the dead store (`RebalanceTarget`, allocator.go).
pub(crate) fn may_wait_for_new_node(obs: &Observation, change: &Membership) -> bool {
    let members = obs.counted_members() + change.add.len();
    !change.add.is_empty() && may_any_zone(obs, |factor| needed(factor, members) > 3)
}

/// Returns `true` if marking `gone` may lower the number of replicas that some zone needs.
pub(crate) fn mark_lowers_need(obs: &Observation, gone: &[NodeId]) -> bool {
    let nodes = gone.iter().filter_map(|id| obs.nodes.get(id));
    let unmarked = nodes.filter(|node| node.decommissioning != Fact::Known(true)).count();

    let before = obs.counted_members();
    let after = before.saturating_sub(unmarked);
    may_any_zone(obs, |factor| needed(factor, after) < needed(factor, before))
}

fn may_any_zone(obs: &Observation, condition: impl Fn(u32) -> bool) -> bool {
    let Fact::Known(rows) = &obs.zones else { return true };
    ZoneSet::build(rows).iter().any(|zone| zone.num_replicas.known().is_none_or(|factor| condition(*factor)))
}
