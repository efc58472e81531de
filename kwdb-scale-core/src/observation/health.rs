//! The health of ranges, computed from their descriptors, node liveness and zones. Also the health query of
//! KWDB's manual.
//!
//! The gauges that the manual queries miss the important cases: no store counts a range that has no live
//! replica, and the required number of replicas falls as soon as nodes are marked as decommissioning. This
//! module therefore evaluates the range descriptors.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::fact::Fact;
use crate::observation::zone::ZoneSet;
use crate::observation::{Node, Observation};
use crate::topology::{NodeClass, NodeId, RangeId, StartMode, StoreId};

/// Returns the number of replicas that the allocator requires for a range whose zone has the replication
/// factor `zone_factor`. `members` is the number of nodes that are not marked as decommissioning, including
/// dead ones.
///
/// In a cluster with fewer nodes than the factor, the number falls to an odd one, but not below 3. It never
/// exceeds the zone's factor (`GetNeededReplicas`, allocator.go of V3.2.1).
pub fn needed(zone_factor: u32, members: usize) -> u32 {
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    if members >= zone_factor {
        return zone_factor;
    }

    // With a factor of 5, four members give 3, and so do two.
    let odd = if members % 2 == 0 { members.saturating_sub(1) } else { members };
    odd.max(3).min(zone_factor)
}

/// Returns how many nodes can fail at once before a range with `replicas` replicas loses its quorum.
pub fn tolerates(replicas: u32) -> u32 {
    replicas.saturating_sub(1) / 2
}

/// A range with fewer live voters than it needs.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct UnderReplicated {
    /// The range.
    pub range: RangeId,
    /// Number of live voters.
    pub have: u32,
    /// Number of voters that the allocator requires.
    pub need: u32,
}

/// Health of all ranges.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct RangeHealth {
    /// Number of ranges that were checked.
    pub total: usize,
    /// Ranges without a live quorum of their voters.
    pub unavailable: Vec<RangeId>,
    /// Ranges with too few live voters. Always empty in single-replica mode, in which KWDB never adds
    /// replicas.
    pub under_replicated: Vec<UnderReplicated>,
    /// Ranges that have too few live voters only if the zone of one of their table's partitions or indexes
    /// applies to them. A descriptor does not show which zone applies. These ranges are not in
    /// `under_replicated`.
    pub unclear: Vec<UnderReplicated>,
    /// Number of ranges with a learner, which means that a replica is being copied.
    pub with_learners: usize,
    /// Ranges with a replica on a store that belongs to no known node, or to a node whose liveness is
    /// unknown. Such a replica counts neither as live nor as dead. A replica on a lost store, which its node
    /// no longer reports, counts as dead.
    pub unmapped: Vec<RangeId>,
}

impl RangeHealth {
    /// Returns the users' tables that have a range without a quorum, each as `database.table`.
    pub fn unavailable_tables(&self, obs: &Observation) -> BTreeSet<String> {
        let unavailable = BTreeSet::from_iter(&self.unavailable);
        let ranges = obs.ranges.known().into_iter().flatten();
        ranges
            .filter(|range| range.is_of_user() && unavailable.contains(&range.range_id))
            .map(|range| range.label())
            .collect()
    }

    /// Returns `true` if no range is unavailable, under-replicated or unmapped.
    pub fn is_good(&self) -> bool {
        self.unavailable.is_empty() && self.under_replicated.is_empty() && self.unmapped.is_empty()
    }
}

/// Computes the health of all ranges, assuming that the allocator counts `member_count` members. Ranges with
/// a replica on one of the `ignore` stores (those of leaving nodes) are checked only for their quorum.
///
/// A replica is live if its node's liveness record has not expired, even if the node is leaving or draining.
/// The result is unknown if the ranges, the zones or the server's time are unknown.
pub fn range_health(obs: &Observation, member_count: usize, ignore: &BTreeSet<StoreId>) -> Fact<RangeHealth> {
    let (ranges, zone_rows, now) = match (&obs.ranges, &obs.zones, &obs.server_time) {
        (Fact::Known(ranges), Fact::Known(zones), Fact::Known(now)) => (ranges, zones, *now),
        (Fact::Unknown(why), ..) => return Fact::unknown(format!("ranges: {why}")),
        (_, Fact::Unknown(why), _) => return Fact::unknown(format!("zones: {why}")),
        (_, _, Fact::Unknown(why)) => return Fact::unknown(format!("the server's time: {why}")),
    };
    if ranges.is_empty() {
        return Fact::unknown("the server returned no ranges");
    }

    let is_single_replica = obs.start_mode().known() == Some(&StartMode::SingleReplica);
    let zones = ZoneSet::build(zone_rows);
    let liveness = StoreLiveness::new(obs, now);

    let mut health = RangeHealth { total: ranges.len(), ..RangeHealth::default() };
    for range in ranges {
        let voters: Vec<Option<bool>> = range.replicas.iter().map(|store| liveness.is_live(*store)).collect();
        let possibly_live = voters.iter().filter(|is_live| **is_live != Some(false)).count();
        let quorum = voters.len() / 2 + 1;

        if voters.contains(&None) {
            health.unmapped.push(range.range_id);
        }
        if possibly_live < quorum {
            health.unavailable.push(range.range_id);
        }
        if !range.learners.is_empty() {
            health.with_learners += 1;
        }

        if is_single_replica || range.replicas.iter().any(|s| ignore.contains(s)) {
            continue;
        }
        let zone = match zones.candidates(range) {
            Fact::Known(zone) => zone,
            Fact::Unknown(why) => return Fact::unknown(format!("zones: {why}")),
        };

        // It may be unknown which of several zone configurations (`CONFIGURE ZONE`) applies. If they need 3
        // and 5 replicas, a range with 2 is under-replicated, and one with 3 or 4 is unclear.
        let have = u32::try_from(possibly_live).unwrap_or(u32::MAX);
        let least = needed(zone.min, member_count);
        let most = needed(zone.max, member_count);
        if have < least {
            health.under_replicated.push(UnderReplicated { range: range.range_id, have, need: least });
        } else if have < most {
            health.unclear.push(UnderReplicated { range: range.range_id, have, need: most });
        }
    }
    Fact::Known(health)
}

/// Returns the highest store id, if every node has reported its stores.
///
/// Store ids only increase. So if the highest is 7 and no node reports store 5, its node was restarted
/// without that disk. Store 8, however, may just not have been reported yet.
fn newest_store(obs: &Observation) -> Option<StoreId> {
    let is_complete =
        obs.nodes.values().all(|node| node.class == NodeClass::Removed || !node.stores.is_empty());
    if !is_complete {
        return None;
    }

    obs.nodes.values().filter_map(|node| node.stores.keys().next_back().copied()).max()
}

/// Returns those of `stores` that their node no longer has. See [`newest_store`].
pub(crate) fn lost_stores(obs: &Observation, stores: BTreeSet<StoreId>) -> Vec<StoreId> {
    let newest = newest_store(obs);
    stores.into_iter().filter(|store| Some(*store) < newest && obs.node_of_store(*store).is_none()).collect()
}

struct StoreLiveness {
    /// For each store that a node reports, `true` if that node is live, or `None` if its liveness is unknown.
    reported: BTreeMap<StoreId, Option<bool>>,
    /// See [`newest_store`].
    newest: Option<StoreId>,
}

impl StoreLiveness {
    fn new(obs: &Observation, now: Timestamp) -> Self {
        let mut reported = BTreeMap::new();
        for node in obs.nodes.values() {
            let is_live = node.expiration.known().map(|expires| *expires > now);
            reported.extend(node.stores.keys().map(|store| (*store, is_live)));
        }
        Self { reported, newest: newest_store(obs) }
    }

    /// Returns whether the node of `store` is live, or `None` if that is unknown. A store that no node
    /// reports is not live if its id is below the `newest` one: its node was restarted without that disk.
    fn is_live(&self, store: StoreId) -> Option<bool> {
        if let Some(is_live) = self.reported.get(&store) {
            return *is_live;
        }

        let is_disk_missing = self.newest.is_some_and(|newest| store < newest);
        if is_disk_missing { Some(false) } else { None }
    }
}

/// Sums of the gauges over the stores of live Members.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct PageHealth {
    /// Sum of `ranges.unavailable`.
    pub unavailable: u64,
    /// Sum of `ranges.underreplicated`. Always above zero in single-replica mode.
    pub under_replicated: u64,
}

/// Evaluates the health query of KWDB's manual ("There are no unavailable or under-replicated ranges"). Only
/// live members count, because the last gauges of dead and removed nodes stay in
/// `kwdb_internal.kv_store_status` for ever.
///
/// The result is unknown if a live member has no row, a NULL gauge, or a row older than `max_age` by the
/// server's clock.
pub fn page_health(obs: &Observation, max_age: SignedDuration) -> Fact<PageHealth> {
    if let Fact::Unknown(why) = &obs.membership {
        return Fact::Unknown(why.clone());
    }
    if let Some((node, why)) = stale_status(obs, max_age).into_iter().next() {
        return Fact::unknown(format!("the status of {node} {why}"));
    }

    let mut sums = PageHealth::default();
    for store in live_members(obs).flat_map(|n| n.stores.values()) {
        let gauges = store.status.ranges_unavailable.zip(store.status.ranges_underreplicated);
        let Some((unavailable, under_replicated)) = gauges else {
            return Fact::unknown(format!("a gauge of {} is NULL", store.id));
        };
        sums.unavailable = sums.unavailable.saturating_add(unavailable);
        sums.under_replicated = sums.under_replicated.saturating_add(under_replicated);
    }
    Fact::Known(sums)
}

/// Returns the live members whose status is missing or older than `max_age` by the server's clock, each with
/// a description of the problem.
pub fn stale_status(obs: &Observation, max_age: SignedDuration) -> Vec<(NodeId, String)> {
    let mut stale = Vec::new();
    for node in live_members(obs) {
        if node.stores.is_empty() {
            stale.push((node.id, "has no row in kwdb_internal.kv_store_status".to_owned()));
            continue;
        }

        for store in node.stores.values() {
            match (&obs.server_time, store.status.updated_at) {
                (Fact::Known(now), Some(at)) => {
                    let age = now.duration_since(at);
                    if age > max_age {
                        stale.push((node.id, format!("({}) is {} s old", store.id, age.as_secs())));
                    }
                }
                (Fact::Unknown(why), _) => stale.push((node.id, format!("has no known age: {why}"))),
                (_, None) => stale.push((node.id, format!("({}) has no time", store.id))),
            }
        }
    }
    stale
}

fn live_members(obs: &Observation) -> impl Iterator<Item = &Node> {
    live_nodes(obs).filter(|n| n.class == NodeClass::Member)
}

pub(crate) fn live_nodes(obs: &Observation) -> impl Iterator<Item = &Node> {
    let now = obs.server_time.known().copied();
    obs.nodes
        .values()
        .filter(move |n| matches!((n.expiration.known(), now), (Some(expires), Some(now)) if *expires > now))
}

#[cfg(test)]
mod tests {
    use super::needed;

    /// A range needs its zone's factor. With fewer members than that, it needs the largest odd number that
    /// they can hold, but at least 3, and never more than the factor.
    #[test]
    fn required_replicas_match_the_allocators_rule() {
        for (factor, members, required) in [
            (1, 0, 1),
            (1, 1, 1),
            (1, 9, 1),
            (3, 1, 3),
            (3, 2, 3),
            (3, 3, 3),
            (3, 4, 3),
            (4, 3, 3),
            (4, 4, 4),
            (5, 2, 3),
            (5, 3, 3),
            (5, 4, 3),
            (5, 5, 5),
            (5, 6, 5),
            (7, 3, 3),
            (7, 4, 3),
            (7, 5, 5),
            (7, 6, 5),
            (7, 7, 7),
        ] {
            assert_eq!(needed(factor, members), required, "factor {factor}, {members} members");
        }
    }
}
