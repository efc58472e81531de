//! Wakes idle ranges whose leader has died, so that their elections overlap.
//!
//! A list of lease holders would wait 5 to 10 s for each of them in turn. So a repair touches the ranges of
//! its dead nodes when it starts, and lists only those that have answered. Any operation touches the ranges
//! of a list that has failed.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use super::lists::MAX_LISTED;
use crate::execute::event::{Look, Looked};
use crate::observation::Observation;
use crate::plan::Plan;
use crate::rows::{LeaseRow, Query, Rows};
use crate::topology::{Address, RangeId};
use crate::util::time::later;

/// The pause before a range is touched again. No election is shorter.
const PAUSE: SignedDuration = SignedDuration::from_secs(5);
/// Maximum number of ranges in a touch. It leaves room for those that are being copied, or enter the next
/// list.
const MAX_TOUCHED: u32 = 2 * MAX_LISTED;
/// After this many touches, a range is listed anyway. It may only be too far away to answer in time.
const MOST_TOUCHES: u32 = 4;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Sleepers {
    ranges: BTreeMap<RangeId, Sleeper>,
    /// The ranges that the current poll touches.
    touching: Vec<RangeId>,
    /// The touch for a list that has failed.
    after_failure: Option<Query>,
    /// The ranges of the dead nodes have been added in this run.
    knows_gone: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Sleeper {
    touches: u32,
    next_touch: Option<Timestamp>,
}

impl Sleepers {
    pub(in crate::execute) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub(in crate::execute) fn contains(&self, range: RangeId) -> bool {
        self.ranges.contains_key(&range)
    }

    pub(in crate::execute) fn add_to(&mut self, look: &mut Look, at: Timestamp, via: &Address) {
        self.touching.clear();
        if let Some(query) = self.after_failure.take() {
            return look.add(via, query);
        }

        let mut due =
            Vec::from_iter(self.ranges.iter().filter(|(_, sleeper)| sleeper.next_touch <= Some(at)));
        due.sort_by_key(|(_, sleeper)| sleeper.next_touch);
        self.touching.extend(due.into_iter().map(|(range, _)| *range).take(MAX_LISTED as usize));
        if !self.touching.is_empty() {
            look.add(via, touch_of(&self.touching));
        }
    }

    /// Adds the ranges of the plan's dead nodes, the first time that a poll shows them.
    pub(in crate::execute) fn add_ranges_of_gone(&mut self, plan: &Plan, obs: &Observation) {
        let Some(ranges) = obs.ranges.known() else { return };
        if std::mem::replace(&mut self.knows_gone, true) {
            return;
        }

        for node in plan.gone().into_iter().filter_map(|id| plan.leaving(id)) {
            let held =
                ranges.iter().filter(|range| range.replicas.iter().any(|store| node.stores.contains(store)));
            self.ranges.extend(held.map(|range| (range.range_id, Sleeper::default())));
        }
    }

    pub(in crate::execute) fn record_answers(&mut self, at: Timestamp, looked: &Looked) {
        // If the touch has failed, its ranges are left to the lists.
        let touched = self.touching.drain(..).filter_map(|range| self.ranges.remove_entry(&range));
        let before: BTreeMap<RangeId, Sleeper> = touched.collect();

        for row in touched_leases(looked).iter().filter(|row| row.lease_store.is_none()) {
            let touches = before.get(&row.range_id).map_or(0, |sleeper| sleeper.touches) + 1;
            if touches < MOST_TOUCHES {
                self.ranges
                    .entry(row.range_id)
                    .or_insert(Sleeper { touches, next_touch: Some(later(at, PAUSE)) });
            }
        }

        let mut failed = looked.replies.iter().filter(|reply| reply.result.is_err());
        self.after_failure = failed.find_map(|reply| touch_for_list(&reply.query));
    }
}

/// Returns the lease holders that a poll has found with [`Query::Touch`], which wakes idle ranges.
fn touched_leases(looked: &Looked) -> &[LeaseRow] {
    let reply = looked.replies.iter().find(|reply| matches!(reply.query, Query::Touch { .. }));
    match reply.and_then(|reply| reply.result.as_ref().ok()).map(|answer| &answer.rows) {
        Some(Rows::Leases(rows)) => rows,
        _ => &[],
    }
}

/// If `list` asks for the lease holders of ranges, returns a `Touch` query for the same ranges. That makes
/// idle ranges whose leader has died elect new ones all at once, where `list` would wait for each in turn.
fn touch_for_list(list: &Query) -> Option<Query> {
    match list {
        Query::Moves { stores, ranges, .. } => {
            Some(Query::Touch { stores: stores.clone(), ranges: ranges.clone(), limit: MAX_TOUCHED })
        }
        Query::LeasesOf(ranges) => Some(touch_of(ranges)),
        _ => None,
    }
}

fn touch_of(ranges: &[RangeId]) -> Query {
    Query::Touch { stores: Vec::new(), ranges: ranges.to_vec(), limit: MAX_TOUCHED }
}
