//! Moves replicas and leases, and keeps the gauges up to date.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::{NodeId, RangeId, StoreId};

use super::cluster::{Cluster, Event};
use super::state::{Change, GaugeEntry, ROUTINE_PRIORITY, Range};
use super::time::{MILLISECOND, Nanos, nanos};

/// Time for which a store is not a target after a copy to it failed (`server.failed_reservation_timeout`).
const THROTTLED_FOR: Duration = Duration::from_secs(5);

impl Cluster {
    /// Returns the number of replicas that a range needs (`GetNeededReplicas`). `zone` is its configured
    /// replication factor, and `nodes` the number of nodes not marked as decommissioning.
    pub fn needed_replicas(zone: u32, nodes: usize) -> u32 {
        let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
        let mut need = zone.min(nodes);
        if need == zone {
            return zone;
        }

        // With too few nodes, use an odd number, but at least three.
        if need.is_multiple_of(2) {
            need = need.saturating_sub(1);
        }
        need.max(3).min(zone)
    }

    /// Returns the number of ranges that currently have too few live voters. The gauges show this when they
    /// are next written.
    pub fn under_replicated(&self) -> u64 {
        self.stores.iter().map(|store| u64::from(store.under_replicated)).sum()
    }

    /// Returns the ranges that have no quorum at this moment. Unlike a query, this needs no working gateway.
    pub fn ranges_without_quorum(&self) -> Vec<RangeId> {
        self.ranges.iter().filter(|range| !self.has_quorum(range)).map(|range| RangeId(range.id)).collect()
    }

    /// Returns the ranges that have dropped a live replica which they needed, since the last call. Each comes
    /// with the nodes that were down and kept theirs.
    pub fn take_weakened_ranges(&mut self) -> BTreeMap<RangeId, Vec<NodeId>> {
        std::mem::take(&mut self.weakened)
    }

    /// Records the range if it has just dropped a live replica, and now has too few live ones.
    pub(crate) fn note_if_weakened(&mut self, range_index: usize, dropped: StoreId) {
        let Some(range) = self.ranges.get(range_index) else { return };
        let (live, down): (Vec<StoreId>, Vec<StoreId>) =
            range.voters.iter().partition(|store| self.store_up(**store));

        if self.store_up(dropped) && live.len() < self.replicas_needed_by(range_index) as usize {
            // Remember the nodes that are down, whose replicas the range has kept instead.
            let kept = down.into_iter().filter_map(|store| self.node_of(store)).collect();
            self.weakened.insert(RangeId(range.id), kept);
        }
    }

    /// Returns the number of replicas on a node according to the range descriptors, including learners.
    pub fn replica_count(&self, node: NodeId) -> u64 {
        self.member(node).map_or(0, |member| self.replicas_on(&member.stores))
    }

    /// Returns the time at which a node lost its last replica, or `None` while it has any.
    pub fn empty_since(&self, node: NodeId) -> Option<Timestamp> {
        let stores = &self.member(node)?.stores;
        let last =
            stores.iter().filter_map(|store| self.store(*store)).map(|store| store.last_removal_at).max()?;
        (self.replicas_on(stores) == 0).then(|| self.timestamp(last))
    }

    /// Sets whether copies of time-series ranges to this node fail after all data has been sent, as with a
    /// full disk.
    pub fn refuse_series(&mut self, node: NodeId, refuse: bool) {
        for store in self.stores.iter_mut().filter(|store| store.node == node) {
            store.refuses_series = refuse;
        }
    }

    /// Returns the total number of voters that were added to existing ranges. `system.rangelog` has two `add`
    /// rows for each.
    pub fn replicas_added(&self) -> u64 {
        self.replicas_added
    }

    pub(crate) fn replicas_needed_by(&self, range: usize) -> u32 {
        let configured = self.policy_of(range).map_or(3, |policy| policy.num_replicas);
        Self::needed_replicas(configured, self.unmarked_nodes)
    }

    /// Moves a range's lease to a store, or to none. The old holder drops the range from its queues.
    pub(crate) fn set_lease(&mut self, range_index: usize, to: Option<StoreId>) {
        let Some(range) = self.ranges.get_mut(range_index) else { return };
        range.lease_lapsed = false;
        let from = std::mem::replace(&mut range.leaseholder, to);
        if from == to {
            return;
        }

        self.at_rest.clear();
        self.delay_leader(range_index, from);
        if let Some(store) = from.and_then(|id| self.store_mut(id)) {
            store.leases = store.leases.saturating_sub(1);
            store.queue.remove(range_index);
            store.purgatory.remove(&range_index);
        }
        if let Some(store) = to.and_then(|id| self.store_mut(id)) {
            store.leases += 1;
        }
        self.update_gauges(range_index);
    }

    /// Picks a store for a lease: the voter with the fewest leases among those that are up, live, and neither
    /// decommissioning nor draining.
    pub(crate) fn lease_target(&self, range: usize, from: StoreId) -> Option<StoreId> {
        let range = self.ranges.get(range)?;
        range
            .voters
            .iter()
            .copied()
            .filter(|store| *store != from && self.node_of(*store) != self.node_of(from))
            .filter(|store| self.takes_leases(*store))
            .min_by_key(|store| (self.leases_on(*store), *store))
    }

    fn leases_on(&self, store: StoreId) -> u32 {
        self.store(store).map_or(0, |store| store.leases)
    }

    fn takes_leases(&self, store: StoreId) -> bool {
        let Some(member) = self.owner_of(store) else { return false };
        let liveness = &member.liveness;
        self.store_up(store)
            && liveness.expiration > self.now
            && !liveness.draining
            && !liveness.decommissioning
    }

    /// Replaces a leaseholder that is no longer live with `to`, or else with any voter that can take the
    /// lease.
    pub(crate) fn take_over_lease(&mut self, range_index: usize, to: Option<StoreId>) {
        let Some(range) = self.ranges.get(range_index) else { return };
        let has_live_holder = range.leaseholder.is_some_and(|holder| self.store_live(holder));
        if has_live_holder || !self.has_quorum(range) || range.is_leaderless() {
            return;
        }

        let live_voters =
            range.voters.iter().copied().filter(|store| self.store_up(*store) && self.store_live(*store));
        let voter_with_fewest_leases = || live_voters.min_by_key(|store| (self.leases_on(*store), *store));
        let new_holder = to.or_else(voter_with_fewest_leases);
        if new_holder.is_some() {
            self.set_lease(range_index, new_holder);
        }
    }

    /// Adds a learner on `add`. Once the data has arrived, the learner becomes a voter and the replica on
    /// `remove` is dropped. Until then, the replicate queue of the store `queue` is blocked.
    pub(crate) fn begin_change(
        &mut self,
        range_index: usize,
        add: StoreId,
        remove: Option<StoreId>,
        queue: Option<StoreId>,
    ) {
        self.next_change += 1;
        let number = self.next_change;
        let began = self.now;
        let arrives = self.schedule_snapshot(range_index, add);
        self.take_in_waiting_rows(range_index);
        let second_copy = self.draw_second_copy(range_index);

        let Some(range) = self.ranges.get_mut(range_index) else { return };
        range.learners.push(add);
        range.copy_rows_to(add);
        range.change =
            Some(Change { number, add, remove, queue, began, arrives, is_relocation: false, second_copy });
        let bytes = range.bytes;
        self.log_change(range_index);

        if let Some(store) = queue.and_then(|store| self.store_mut(store)) {
            store.awaited_change = Some(number);
        }
        if let Some(store) = self.store_mut(add) {
            store.replicas.insert(range_index);
            store.bytes += bytes;
        }
        self.schedule_gossip(add);

        let finishes_at = arrives + self.rng.between(self.config.timings.change);
        self.events.push(finishes_at, Event::Finish { range: range_index, number });
        self.crash_damaged_sender(range_index);
    }

    /// Leaves a learner on `store` in up to `count` ranges, as copies do whose rollback has failed. Each
    /// stays until a replicate queue processes its range. Returns the ranges.
    pub fn leave_learners(&mut self, store: StoreId, count: usize) -> Vec<RangeId> {
        let ranges = self.ranges.iter_mut().enumerate().rev();
        let elsewhere =
            ranges.filter(|(_, range)| range.learners.is_empty() && !range.voters.contains(&store));

        let mut left = BTreeMap::new();
        for (range_index, range) in elsewhere.take(count) {
            range.learners.push(store);
            left.insert(range_index, RangeId(range.id));
        }
        if let Some(store) = self.store_mut(store) {
            store.replicas.extend(left.keys());
        }
        for range_index in left.keys() {
            self.log_change(*range_index);
        }
        left.into_values().collect()
    }

    /// Schedules a snapshot of `range` and returns its arrival time. A store receives one at a time, except
    /// empty ones (`reserveSnapshot`).
    fn schedule_snapshot(&mut self, range: usize, store: StoreId) -> Nanos {
        let now = self.now;
        let Some(range) = self.ranges.get(range).filter(|range| range.bytes > 0) else { return now };
        let transfer = self.snapshot_time(range);

        let Some(receiver) = self.store_mut(store) else { return now };
        receiver.receives_until = receiver.receives_until.max(now) + transfer;
        receiver.receives_until
    }

    /// Returns the time that it takes to send the data of a range.
    pub(crate) fn snapshot_time(&self, range: &Range) -> Nanos {
        // The rate setting scales the configured speed. Time-series snapshots ignore it.
        let factor = if range.kind == RangeKind::TimeSeries {
            1.0
        } else {
            self.parsed_settings.snapshot_rate as f64 / self.default_snapshot_rate()
        };
        let rate = (self.config.timings.snapshot_bytes_per_second as f64 * factor).max(1.0);
        nanos(Duration::from_secs_f64(self.sent_bytes(range) as f64 / rate)) + self.fixed_copy_time(range)
    }

    /// Returns the release's default snapshot rate, in bytes per second.
    fn default_snapshot_rate(&self) -> f64 {
        let capabilities = self.config.capabilities();
        f64::from(capabilities.snapshot_mib_per_s()) * f64::from(1 << 20)
    }

    /// Returns the number of bytes in all copies that were interrupted.
    pub fn bytes_abandoned(&self) -> u64 {
        self.bytes_abandoned
    }

    /// Ends the change with this number, unless it was aborted. If its copy has failed, it is rolled back.
    pub(crate) fn finish_change(&mut self, range_index: usize, number: u64) {
        let Some(range) = self.ranges.get_mut(range_index) else { return };
        let Some(change) = range.change.take_if(|change| change.number == number) else { return };

        let Some(range) = self.ranges.get(range_index) else { return };
        let can_commit =
            range.leaseholder.is_some_and(|holder| self.store_up(holder)) && self.has_quorum(range);
        let is_refused = self.refuses_copy(change.add, range);
        // A rollback needs a leaseholder and a quorum too. Without them, the learner stays.
        if can_commit && self.store_up(change.add) && !is_refused {
            self.commit_change(range_index, &change);
        } else if can_commit {
            self.drop_learner(range_index, change.add);
        }
        self.update_gauges(range_index);
        self.free_queue(&change);

        if is_refused {
            self.throttle(change.add);
            // The queue would try other stores immediately. With none left, it gives up until the scanner
            // returns.
            if self.best_targets(range_index, change.remove).is_empty() {
                return;
            }
        }

        // Queue the range again immediately, so that a second missing replica need not wait for the scanner.
        if !change.is_relocation
            && let Some(holder) = self.leaseholder_of(range_index)
        {
            self.enqueue(range_index, holder, ROUTINE_PRIORITY);
        }
    }

    /// Makes the learner of a change a voter, and removes the voter that it replaces.
    fn commit_change(&mut self, range_index: usize, change: &Change) {
        let Some(range) = self.ranges.get_mut(range_index) else { return };
        range.learners.retain(|learner| *learner != change.add);
        range.voters.push(change.add);
        self.replicas_added += 1;
        self.log_change(range_index);
        self.schedule_second_copy(range_index, change);
        self.unpack_copy(range_index, change.add);

        if let Some(replaced) = change.remove {
            self.remove_voter(range_index, replaced);
        }
    }

    fn throttle(&mut self, store: StoreId) {
        let until = self.now + nanos(THROTTLED_FOR);
        if let Some(store) = self.store_mut(store) {
            store.throttled_until = until;
        }
    }

    /// Unblocks the queue that waited for a change, even if the lease has moved in the meantime.
    fn free_queue(&mut self, change: &Change) {
        if let Some(store) = change.queue {
            self.end_wait_for_change(store, change.number);
        }
    }

    fn end_wait_for_change(&mut self, id: StoreId, number: u64) {
        let Some(store) = self.store_mut(id) else { return };
        if store.awaited_change != Some(number) {
            return;
        }

        store.awaited_change = None;
        if let Some(process) = self.process_number(id) {
            self.events.push(self.now + MILLISECOND, Event::RunQueue { process, store: id });
        }
    }

    /// Aborts a range's change: removes its learner and discards the data copied so far. The change fails for
    /// its initiator.
    pub(crate) fn abort_change(&mut self, range_index: usize) {
        let Some(change) = self.ranges.get_mut(range_index).and_then(|range| range.change.take()) else {
            return;
        };
        self.bytes_abandoned += self.ranges.get(range_index).map_or(0, |range| range.bytes);
        self.drop_learner(range_index, change.add);
        self.free_queue(&change);

        // A queue retries its aborted change.
        if let Some(store) = change.queue {
            self.enqueue(range_index, store, ROUTINE_PRIORITY);
        }
    }

    /// Removes the learner of a queue's copy without telling the queue. It keeps sending, and the receiver stays
    /// busy.
    pub(super) fn lose_copy_of_queue(&mut self, range_index: usize) {
        let Some(range) = self.ranges.get_mut(range_index) else { return };
        let Some(Change { number, add, queue: Some(queue), arrives, .. }) = range.change else { return };

        range.change = None;
        self.bytes_abandoned += range.bytes;
        self.drop_learner(range_index, add);
        self.events.push(arrives, Event::LostCopyEnds { range: range_index, number, queue });
    }

    pub(crate) fn end_lost_copy(&mut self, range_index: usize, number: u64, queue: StoreId) {
        self.end_wait_for_change(queue, number);
        self.enqueue(range_index, queue, ROUTINE_PRIORITY);
    }

    /// Removes the learner of a change as a queue does, which `system.rangelog` records.
    pub(crate) fn abandon_learner(&mut self, range_index: usize) {
        if let Some(range) = self.ranges.get(range_index) {
            self.abandoned.insert(range.id, self.now);
        }
        self.abort_change(range_index);
    }

    pub(crate) fn drop_learner(&mut self, range_index: usize, store: StoreId) {
        if let Some(range) = self.ranges.get_mut(range_index) {
            range.learners.retain(|learner| *learner != store);
        }
        self.forget_replica(range_index, store);
    }

    /// Removes a range's voter from a store. If that has the lease, another voter gets it first.
    pub(crate) fn remove_voter(&mut self, range_index: usize, store: StoreId) {
        if self.leaseholder_of(range_index) == Some(store) {
            let voters = self.ranges.get(range_index).map(|range| range.voters.clone()).unwrap_or_default();
            let new_holder = self
                .lease_target(range_index, store)
                .or_else(|| voters.into_iter().find(|voter| *voter != store && self.store_up(*voter)));
            self.set_lease(range_index, new_holder);
        }

        if let Some(range) = self.ranges.get_mut(range_index) {
            range.voters.retain(|voter| *voter != store);
        }
        self.forget_replica(range_index, store);
        self.update_gauges(range_index);
    }

    /// Takes a replica that its range has dropped out of the store's counts and queues.
    fn forget_replica(&mut self, range_index: usize, id: StoreId) {
        if let Some(range) = self.ranges.get_mut(range_index) {
            range.lacking_rows.remove(&id);
            range.waiting_rows.remove(&id);
        }
        self.log_change(range_index);

        let bytes = self.ranges.get(range_index).map_or(0, |range| range.bytes);
        let old_files = self.ranges.get(range_index).and_then(|range| self.files_left_by(range));
        let is_up = self.store_up(id);
        let now = self.now;

        if let Some(store) = self.store_mut(id)
            && store.replicas.remove(&range_index)
        {
            store.last_removal_at = now;
            store.bytes = store.bytes.saturating_sub(bytes);
            store.old_files.extend(old_files);
            store.queue.remove(range_index);
            store.purgatory.remove(&range_index);

            // The old replica's data is deleted later, and until then it counts in the node's own metrics.
            if is_up {
                store.leftovers += 1;
                self.schedule_after(self.config.timings.replica_gc, Event::ReplicaGc { store: id });
            }
        }
        self.schedule_gossip(id);
    }

    /// Schedules the gossip of a store's changed counts. Several changes in a short time are sent together.
    pub(crate) fn schedule_gossip(&mut self, id: StoreId) {
        if !self.store_up(id) {
            return;
        }
        let Some(process) = self.process_number(id) else { return };
        let Some(store) = self.store_mut(id) else { return };

        if !store.gossip_pending {
            store.gossip_pending = true;
            self.schedule_after(
                self.config.timings.store_gossip_lag,
                Event::GossipStore { process, store: id },
            );
        }
    }

    pub(crate) fn update_gauges(&mut self, range_index: usize) {
        let new = self.gauge_entry(range_index);
        let Some(range) = self.ranges.get_mut(range_index) else { return };
        let old = std::mem::replace(&mut range.gauge, new);
        if old == new {
            return;
        }

        if let Some(old) = old
            && let Some(store) = self.store_mut(old.store)
        {
            store.under_replicated =
                store.under_replicated.saturating_sub(u32::from(old.is_under_replicated));
            store.unavailable = store.unavailable.saturating_sub(u32::from(old.is_unavailable));
        }
        if let Some(new) = new
            && let Some(store) = self.store_mut(new.store)
        {
            store.under_replicated += u32::from(new.is_under_replicated);
            store.unavailable += u32::from(new.is_unavailable);
        }
    }

    /// Returns whether a range counts as under-replicated or unavailable, and which store reports that: its
    /// leaseholder if that is live, or else its first live voter. Returns `None` if there is neither.
    fn gauge_entry(&self, range_index: usize) -> Option<GaugeEntry> {
        let range = self.ranges.get(range_index)?;
        let live_voters = range.voters.iter().filter(|store| self.store_live(**store)).count();
        let mut holder_then_voters = range.leaseholder.iter().chain(&range.voters).copied();

        Some(GaugeEntry {
            store: holder_then_voters.find(|store| self.store_live(*store))?,
            is_under_replicated: live_voters < self.replicas_needed_by(range_index) as usize,
            is_unavailable: live_voters * 2 <= range.voters.len(),
        })
    }

    /// Recomputes the gauges for every range, after liveness or the number of nodes has changed.
    pub(crate) fn update_all_gauges(&mut self) {
        for range in 0..self.ranges.len() {
            self.update_gauges(range);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Cluster;

    #[test]
    fn computes_needed_replicas_like_the_allocator() {
        // With enough nodes, a range needs what its zone configures.
        for (configured, nodes) in [(3, 5), (3, 3), (5, 6), (5, 5), (1, 1)] {
            assert_eq!(Cluster::needed_replicas(configured, nodes), configured, "{nodes} nodes");
        }

        // With fewer, it needs the largest odd number that fits.
        for (configured, nodes, needed) in [(5, 4, 3), (5, 3, 3), (7, 6, 5)] {
            assert_eq!(Cluster::needed_replicas(configured, nodes), needed, "{nodes} nodes");
        }

        // Three replicas or fewer are never reduced.
        for (configured, nodes) in [(3, 2), (3, 1), (1, 0)] {
            assert_eq!(Cluster::needed_replicas(configured, nodes), configured, "{nodes} nodes");
        }
    }
}
