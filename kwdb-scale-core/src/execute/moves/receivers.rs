//! Chooses the large ranges to request, so that every store that can receive one is kept busy.
//!
//! Two properties of KWDB shape the choice:
//!
//! * A store receives one snapshot at a time, and the others wait for it (`reserveSnapshot`,
//!   store_snapshot.go).
//! * When a store's own replicate queue reaches a range that a request is copying, it assumes that the
//!   learner is abandoned, removes it, and starts again (`AllocatorRemoveLearner`, replicate_queue.go). A
//!   request is therefore sent only if that is unlikely to happen.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use crate::fact::Fact;
use crate::observation::{Observation, Store};
use crate::policy::{REBALANCE_RATE, RECOVERY_RATE, SERIES_SPEED};
use crate::rows::MoveRow;
use crate::topology::{NodeClass, NodeId, RangeId, StoreId};

/// A range is large if its copy takes this many seconds.
const LARGE_COPY_SECONDS: f64 = 1.0;
/// Copies are assumed to be no faster than this many bytes a second, whatever the setting allows.
const MAX_COPY_SPEED: u64 = 128 << 20;
/// The highest accepted probability that KWDB's own queue interrupts a copy.
const MAX_COLLISION_RISK: f64 = 1.0 / 3.0;
/// A store's scanner visits one replica a second, and all of them within this many seconds.
const SCAN_ROUND: f64 = 600.0;

/// The speed of copies, in bytes a second.
#[derive(Clone, Copy)]
pub(in crate::execute) struct Speed {
    bytes_per_second: u64,
}

impl Speed {
    /// Returns KWDB's limit for the copies that balance ranges onto `filling`, or for all others if that is
    /// empty.
    pub(in crate::execute) fn from_settings(obs: &Observation, filling: &[StoreId]) -> Self {
        let setting = if filling.is_empty() { RECOVERY_RATE } else { REBALANCE_RATE };
        Self { bytes_per_second: obs.rate(setting) }
    }

    /// Returns the seconds that a copy takes. A range of unknown size counts as large.
    fn seconds(self, row: &MoveRow) -> f64 {
        let speed =
            if row.range.is_series() { SERIES_SPEED } else { self.bytes_per_second.clamp(1, MAX_COPY_SPEED) };
        row.bytes.map_or(LARGE_COPY_SECONDS, |bytes| bytes as f64 / speed as f64)
    }

    pub(in crate::execute) fn is_large(self, row: &MoveRow) -> bool {
        self.seconds(row) >= LARGE_COPY_SECONDS
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::execute) struct Choice {
    pub range: RangeId,
    /// The node that holds its lease.
    pub node: NodeId,
    /// The store that is expected to receive it. KWDB's allocator decides.
    pub receiver: StoreId,
    /// The store that holds its lease.
    holder: StoreId,
    /// The expected duration of the copy.
    pub copy: SignedDuration,
    /// Set after a collision with the lease holder's own queue, to the expected end of that queue's copy. The
    /// queue and the receiver are busy until then, but no list shows it, because our cancelled request has
    /// removed the learner.
    pub collided_until: Option<Timestamp>,
}

/// Chooses which of the `wanted` ranges to request now. `rows` lists all running copies, and `ours` has the
/// earlier choices that have not ended.
///
/// If `filling` names stores, only they are expected to receive, and there is at most one choice for each of
/// them at a time.
pub(in crate::execute) fn choose(
    mut wanted: Vec<&MoveRow>,
    rows: &[MoveRow],
    ours: &BTreeMap<RangeId, Choice>,
    obs: &Observation,
    filling: &[StoreId],
) -> Vec<Choice> {
    let speed = Speed::from_settings(obs, filling);
    let room = if filling.is_empty() { usize::MAX } else { filling.len().saturating_sub(ours.len()) };
    let mut copies = large_copies_by_receiver(rows, ours, speed);
    let busy = stores_with_busy_queue(rows, ours);
    wanted.sort_by_key(|row| std::cmp::Reverse(row.bytes));

    let choices = wanted.iter().filter_map(|row| {
        let holder = row.lease_store?;
        let node = obs.node_of_store(holder)?;
        let candidates =
            possible_receivers(obs, row).filter(|store| filling.is_empty() || filling.contains(&store.id));
        let (receiver, most_copies) = idle_receiver(candidates, &copies)?;

        let seconds = speed.seconds(row) * f64::from(1 + most_copies);
        let risk = collision_risk(node.stores.get(&holder)?, seconds, &wanted, &busy);
        // A request to a leaving lease holder only makes it transfer the lease, so it cannot collide with a
        // copy. The new holder then queues the range by itself.
        let hands_over = node.decommissioning == Fact::Known(true);
        if risk > MAX_COLLISION_RISK && !hands_over {
            return None;
        }

        copies.insert(receiver, 1);
        let copy = SignedDuration::try_from_secs_f64(speed.seconds(row)).ok()?;
        Some(Choice {
            range: row.range.range_id,
            node: node.id,
            receiver,
            holder,
            copy,
            collided_until: None,
        })
    });
    choices.take(room).collect()
}

/// Counts the large ranges that each store is receiving. `ours` has the nudged ranges, each with its
/// predicted receiver. If `rows` shows a learner, its store is the real receiver, and counts instead.
fn large_copies_by_receiver(
    rows: &[MoveRow],
    ours: &BTreeMap<RangeId, Choice>,
    speed: Speed,
) -> BTreeMap<StoreId, u32> {
    let mut receivers: BTreeMap<RangeId, StoreId> =
        ours.values().map(|choice| (choice.range, choice.receiver)).collect();
    for row in rows {
        if speed.is_large(row)
            && let Some(learner) = row.range.learners.first()
        {
            receivers.insert(row.range.range_id, *learner);
        }
    }

    let mut copies = BTreeMap::new();
    for store in receivers.into_values() {
        *copies.entry(store).or_default() += 1;
    }
    copies
}

/// Returns the stores whose own queue is copying. The ranges that their scanners find wait in that queue, and
/// would collide with a request.
fn stores_with_busy_queue(rows: &[MoveRow], ours: &BTreeMap<RangeId, Choice>) -> BTreeSet<StoreId> {
    let theirs =
        rows.iter().filter(|row| !row.range.learners.is_empty() && !ours.contains_key(&row.range.range_id));
    let collided = ours.values().filter(|choice| choice.collided_until.is_some()).map(|choice| choice.holder);
    theirs.filter_map(|row| row.lease_store).chain(collided).collect()
}

/// Predicts which of the `candidates` would receive a range: of the stores that receive no copy now, the one
/// with the fewest ranges. Also returns the number of copies to the busiest candidate. `copies` counts the
/// running ones by store.
///
/// Returns `None` if every candidate is receiving a copy, or one is receiving several.
fn idle_receiver<'a>(
    candidates: impl Iterator<Item = &'a Store>,
    copies: &BTreeMap<StoreId, u32>,
) -> Option<(StoreId, u32)> {
    let loads: Vec<_> = candidates
        .map(|store| (copies.get(&store.id).copied().unwrap_or(0), store.status.range_count, store.id))
        .collect();
    let (fewest_copies, _, receiver) = *loads.iter().min()?;
    let (most_copies, ..) = *loads.iter().max()?;

    // KWDB chooses the store itself, and may take the busiest. A copy that waits there too long times out.
    if fewest_copies > 0 || most_copies > 1 {
        return None;
    }
    Some((receiver, most_copies))
}

/// Estimates the probability that, during a nudged copy of `seconds`, the replicate queue of the lease
/// `holder` picks the same range, which aborts the copy.
///
/// Its scanner may offer the range: 30 s of a scan that takes 300 s give 0.1. A `busy` queue may also take it
/// next: if the store has the leases of 4 `wanted` ranges, that gives 0.25.
fn collision_risk(holder: &Store, seconds: f64, wanted: &[&MoveRow], busy: &BTreeSet<StoreId>) -> f64 {
    let scan_round = holder.status.range_count.map_or(SCAN_ROUND, |ranges| SCAN_ROUND.min(ranges as f64));
    let from_scanner = seconds / scan_round;

    let wanted_leases = wanted.iter().filter(|row| row.lease_store == Some(holder.id)).count();
    let from_queue = if busy.contains(&holder.id) { 1.0 / wanted_leases as f64 } else { 0.0 };
    from_scanner.max(from_queue)
}

/// Returns the stores of the live members that have no replica of the range.
pub(super) fn possible_receivers<'a>(
    obs: &'a Observation,
    row: &'a MoveRow,
) -> impl Iterator<Item = &'a Store> {
    let members = obs.of_class(NodeClass::Member);
    members.filter(|node| !node.holds(&row.range)).flat_map(|node| node.stores.values())
}
