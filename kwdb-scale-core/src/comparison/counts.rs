//! The counts that have found the replicas of a range equal, and how long each stays good.
//!
//! **A count stays good until the range's replicas or bounds change, or a node that holds one restarts or loses
//! its liveness.** A replica can leave a store and return, which no descriptor shows. So only KWDB's log of
//! ranges can vouch for the time since a count.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::series_ranges;
use crate::fact::Fact;
use crate::observation::{Node, Observation};
use crate::rows::{RangeLog, RangeRow};
use crate::topology::{NodeId, RangeId, StoreId};

/// Time-series ranges whose replicas were all counted, and were equal.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct EqualRanges {
    listing: Listing,
    /// The voters of each range.
    ranges: BTreeMap<RangeId, BTreeSet<StoreId>>,
}

/// The moment at which ranges were listed, before they were counted.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
struct Listing {
    /// By the server's clock.
    at: Timestamp,
    was_log_empty: bool,
    lives: BTreeMap<NodeId, Life>,
}

/// A time in which a node has neither restarted nor lost its liveness.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
struct Life {
    started_at: Timestamp,
    epoch: i64,
}

/// The last count of each range that found it equal. A count that is no longer good still shows which replicas
/// have arrived since.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct GoodCounts {
    // The ledger is cloned at every poll.
    by_range: Arc<BTreeMap<RangeId, Count>>,
}

#[derive(Clone, Debug, PartialEq)]
struct Count {
    listing: Arc<Listing>,
    stores: BTreeSet<StoreId>,
}

impl EqualRanges {
    /// Lists all time-series ranges, before any is counted. Returns `None` without the server's time.
    pub(crate) fn candidates(obs: &Observation, log: Option<&RangeLog>) -> Option<Self> {
        let listing = Listing {
            at: *obs.server_time.known()?,
            was_log_empty: log.is_some_and(|log| log.oldest.is_none()),
            lives: obs.nodes.values().filter_map(|node| Some((node.id, Life::of(node)?))).collect(),
        };
        let ranges = series_ranges(obs).map(|range| (range.range_id, voters(range))).collect();
        Some(Self { listing, ranges })
    }

    pub(crate) fn listed_at(&self) -> Timestamp {
        self.listing.at
    }

    pub(crate) fn only(&self, ids: &[RangeId]) -> Self {
        let ranges = ids.iter().filter_map(|id| Some((*id, self.ranges.get(id)?.clone()))).collect();
        Self { listing: self.listing.clone(), ranges }
    }

    /// Returns `true` if a range is new, or has other voters than when it was listed.
    pub(crate) fn differs_from(&self, range: &RangeRow) -> bool {
        self.ranges.get(&range.range_id) != Some(&voters(range))
    }
}

impl Life {
    fn of(node: &Node) -> Option<Self> {
        if node.is_available != Fact::Known(true) {
            return None;
        }
        Some(Self { started_at: *node.started_at.known()?, epoch: node.epoch? })
    }
}

impl Listing {
    fn has_lasted(&self, node: &Node) -> bool {
        Life::of(node).is_some_and(|life| self.lives.get(&node.id) == Some(&life))
    }

    /// Returns `true` if the log still has every event since this listing. KWDB deletes the oldest first.
    fn is_covered_by(&self, log: &RangeLog, now: Timestamp) -> bool {
        if !self.was_log_empty {
            return log.oldest.is_some_and(|oldest| oldest <= self.at);
        }
        log.retention.is_some_and(|retention| retention.is_zero() || now.duration_since(self.at) < retention)
    }
}

impl GoodCounts {
    pub(crate) fn add(&mut self, equal: &EqualRanges) {
        let listing = Arc::new(equal.listing.clone());
        let by_range = Arc::make_mut(&mut self.by_range);
        for (range, stores) in &equal.ranges {
            by_range.insert(*range, Count { listing: listing.clone(), stores: stores.clone() });
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_range.is_empty()
    }

    /// Returns the time from which the log must be read to judge all counts.
    pub(crate) fn oldest(&self) -> Option<Timestamp> {
        self.by_range.values().map(|count| count.listing.at).min()
    }

    /// Returns `true` if a range of `obs` has a good count. `log` was read after `obs`.
    pub(crate) fn is_good(&self, range: &RangeRow, obs: &Observation, log: &RangeLog) -> bool {
        let Some(Count { listing, stores }) = self.by_range.get(&range.range_id) else { return false };
        let Fact::Known(now) = obs.server_time else { return false };

        let has_lasted =
            |store: &StoreId| obs.node_of_store(*store).is_some_and(|node| listing.has_lasted(node));
        *stores == voters(range)
            && stores.iter().all(has_lasted)
            && listing.is_covered_by(log, now)
            && log.changed.get(&range.range_id).is_none_or(|at| *at < listing.at)
    }

    /// Returns `true` if there is no doubt that the replicas on the `short` nodes are the wrong ones, because they
    /// have arrived since the range was found equal.
    ///
    /// Only a restart or a copy takes rows from a replica. So a short one on a node that has lasted must have left
    /// and returned, and the fuller one on such a node has not regained rows that were deleted.
    pub(crate) fn blames_copy(&self, range: &RangeRow, obs: &Observation, short: &[NodeId]) -> bool {
        let Some(Count { listing, stores }) = self.by_range.get(&range.range_id) else { return false };

        let mut has_witness = false;
        for store in &range.replicas {
            let Some(node) = obs.node_of_store(*store) else { return false };
            if !short.contains(&node.id) {
                has_witness |= listing.has_lasted(node);
            } else if stores.contains(store) && !listing.has_lasted(node) {
                return false;
            }
        }
        has_witness
    }
}

fn voters(range: &RangeRow) -> BTreeSet<StoreId> {
    range.replicas.iter().copied().collect()
}
