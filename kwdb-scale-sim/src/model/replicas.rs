//! Moves replicas and leases, and keeps the gauges up to date.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::{NodeId, RangeId, StoreId};
use kwdb_scale_core::version::{Capabilities, Version};

use super::cluster::{Cluster, Event};
use super::state::{Change, Range};
use super::time::{Nanos, nanos};

/// Time for which a store is not a target after a copy to it failed (`server.failed_reservation_timeout`).
const FAILED: Duration = Duration::from_secs(5);

impl Cluster {
    /// Returns the number of replicas that a range needs (`GetNeededReplicas`). `zone` is its configured
    /// replication factor, and `nodes` the number of nodes not marked as decommissioning.
    pub fn needed_replicas(zone: u32, nodes: usize) -> u32 {
        let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
        let mut need = zone.min(nodes);
        if need == zone {
            return zone;
        }
        if need.is_multiple_of(2) {
            need = need.saturating_sub(1);
        }
        need.max(3).min(zone)
    }

    /// Returns the number of ranges that currently have too few live voters. The gauges show this when they
    /// are next written.
    pub fn under_replicated(&self) -> u64 {
        self.stores.iter().map(|s| u64::from(s.under_replicated)).sum()
    }

    /// Returns the ranges that have no quorum at this moment. Unlike a query, this needs no working gateway.
    pub fn ranges_without_quorum(&self) -> Vec<RangeId> {
        self.ranges.iter().filter(|range| !self.has_quorum(range)).map(|range| RangeId(range.id)).collect()
    }

    /// Returns the ranges that have dropped a live replica which they needed, since the last call. Each comes with
    /// the nodes that were down and kept theirs.
    #[doc(hidden)]
    pub fn take_weakened_ranges(&mut self) -> BTreeMap<RangeId, Vec<NodeId>> {
        std::mem::take(&mut self.weakened)
    }

    pub(crate) fn note_if_weakened(&mut self, index: usize, dropped: StoreId) {
        let Some(range) = self.ranges.get(index) else { return };
        let (live, down): (Vec<StoreId>, Vec<StoreId>) =
            range.voters.iter().partition(|store| self.store_up(**store));

        if self.store_up(dropped) && live.len() < self.need(index) as usize {
            let kept = down.into_iter().filter_map(|store| self.node_of(store)).collect();
            self.weakened.insert(RangeId(range.id), kept);
        }
    }

    /// Returns the number of replicas on a node according to the range descriptors, including learners.
    pub fn replica_count(&self, node: NodeId) -> u64 {
        self.member(node).map_or(0, |m| self.replicas_on(&m.stores))
    }

    /// Returns the time at which a node lost its last replica, or `None` while it has any.
    pub fn empty_since(&self, node: NodeId) -> Option<Timestamp> {
        let stores = &self.member(node)?.stores;
        let last = stores.iter().filter_map(|s| self.store(*s)).map(|s| s.gave_up_at).max()?;
        (self.replicas_on(stores) == 0).then(|| self.timestamp(last))
    }

    /// Sets whether copies of time-series ranges to this node fail after all data has been sent, as with a
    /// full disk.
    pub fn refuse_series(&mut self, node: NodeId, refuse: bool) {
        for store in self.stores.iter_mut().filter(|s| s.node == node) {
            store.refuses_series = refuse;
        }
    }

    /// Returns the total number of voters that were added to existing ranges. `system.rangelog` has two `add`
    /// rows for each.
    pub fn replicas_added(&self) -> u64 {
        self.replicas_added
    }

    pub(crate) fn need(&self, range: usize) -> u32 {
        let policy = self.ranges.get(range).and_then(|r| self.policies.get(r.policy));
        Self::needed_replicas(policy.map_or(3, |p| p.num_replicas), self.counted_nodes)
    }

    pub(crate) fn set_lease(&mut self, range: usize, to: Option<StoreId>) {
        let Some(r) = self.ranges.get_mut(range) else { return };
        r.lease_lapsed = false;
        let from = std::mem::replace(&mut r.leaseholder, to);
        if from == to {
            return;
        }
        if let Some(s) = from.and_then(|f| self.store_mut(f)) {
            s.leases = s.leases.saturating_sub(1);
            s.queue.remove(range);
            s.purgatory.remove(&range);
        }
        if let Some(s) = to.and_then(|t| self.store_mut(t)) {
            s.leases += 1;
        }
        self.gauge(range);
    }

    /// Picks a store for a lease: the voter with the fewest leases among those that are up, live, and neither
    /// decommissioning nor draining.
    pub(crate) fn lease_target(&self, range: usize, from: StoreId) -> Option<StoreId> {
        let r = self.ranges.get(range)?;
        r.voters
            .iter()
            .copied()
            .filter(|s| *s != from && self.node_of(*s) != self.node_of(from))
            .filter(|s| self.takes_leases(*s))
            .min_by_key(|s| (self.store(*s).map_or(0, |s| s.leases), *s))
    }

    fn takes_leases(&self, store: StoreId) -> bool {
        let member = self.node_of(store).and_then(|n| self.member(n));
        self.store_up(store)
            && member.is_some_and(|m| {
                m.liveness.expiration > self.now && !m.liveness.draining && !m.liveness.decommissioning
            })
    }

    /// Replaces a leaseholder that is no longer live with `to`, or else with any voter that can take the
    /// lease.
    pub(crate) fn takeover(&mut self, range: usize, to: Option<StoreId>) {
        let Some(r) = self.ranges.get(range) else { return };
        if r.leaseholder.is_some_and(|h| self.store_live(h)) || !self.has_quorum(r) || r.is_leaderless() {
            return;
        }
        let up = r.voters.iter().copied().filter(|s| self.store_up(*s) && self.store_live(*s));
        let pick = to.or_else(|| up.min_by_key(|s| (self.store(*s).map_or(0, |s| s.leases), *s)));
        if pick.is_some() {
            self.set_lease(range, pick);
        }
    }

    /// Adds a learner on `add`. Once the data has arrived, the learner becomes a voter and the replica on
    /// `remove` is dropped.
    pub(crate) fn begin_change(
        &mut self,
        range: usize,
        add: StoreId,
        remove: Option<StoreId>,
        queue: Option<StoreId>,
    ) {
        self.next_change += 1;
        let (number, began) = (self.next_change, self.now);
        let arrives = self.receive(range, add);
        let Some(r) = self.ranges.get_mut(range) else { return };
        r.learners.push(add);
        r.copy_rows_to(add);
        r.change = Some(Change { number, add, remove, queue, began, arrives });
        let bytes = r.bytes;
        if let Some(s) = queue.and_then(|store| self.store_mut(store)) {
            s.busy = Some(number);
        }
        if let Some(s) = self.store_mut(add) {
            s.replicas.insert(range);
            s.bytes += bytes;
        }
        self.store_changed(add);
        let at = arrives + self.rng.between(self.config.timings.change);
        self.events.push(at, Event::Finish { range, number });
    }

    /// Leaves a learner on `store` in up to `count` ranges, as copies do whose rollback has failed. Each stays
    /// until a replicate queue processes its range. Returns the ranges.
    pub fn leave_learners(&mut self, store: StoreId, count: usize) -> Vec<RangeId> {
        let ranges = self.ranges.iter_mut().enumerate().rev();
        let elsewhere =
            ranges.filter(|(_, range)| range.learners.is_empty() && !range.voters.contains(&store));

        let mut left = BTreeMap::new();
        for (index, range) in elsewhere.take(count) {
            range.learners.push(store);
            left.insert(index, RangeId(range.id));
        }
        if let Some(store) = self.store_mut(store) {
            store.replicas.extend(left.keys());
        }
        left.into_values().collect()
    }

    /// Schedules a snapshot of `range` and returns its arrival time. A store receives one at a time, except
    /// empty ones (`reserveSnapshot`).
    fn receive(&mut self, range: usize, store: StoreId) -> Nanos {
        let Some(r) = self.ranges.get(range).filter(|r| r.bytes > 0) else { return self.now };
        let now = self.now;
        let transfer = self.snapshot_time(r);
        self.store_mut(store).map_or(now, |s| {
            s.receives_until = s.receives_until.max(now) + transfer;
            s.receives_until
        })
    }

    /// Returns the time that it takes to send the data of a range.
    pub(crate) fn snapshot_time(&self, range: &Range) -> Nanos {
        // Time-series snapshots ignore the settings.
        let factor = if range.kind == RangeKind::TimeSeries {
            1.0
        } else {
            self.read_settings.snapshot_rate as f64 / self.default_rate()
        };
        let rate = (self.config.timings.snapshot_bytes_per_second as f64 * factor).max(1.0);
        nanos(Duration::from_secs_f64(self.sent_bytes(range) as f64 / rate))
    }

    fn default_rate(&self) -> f64 {
        f64::from(Capabilities::of(Version::parse(&self.config.version).ok()).snapshot_mib_per_s)
            * f64::from(1 << 20)
    }

    /// Returns the number of bytes in all copies that were interrupted.
    pub fn bytes_abandoned(&self) -> u64 {
        self.bytes_abandoned
    }

    pub(crate) fn finish(&mut self, range: usize, number: u64) {
        let Some(r) = self.ranges.get(range) else { return };
        let Some(change) = r.change.filter(|c| c.number == number) else { return };
        let holder = r.leaseholder;
        let works = holder.is_some_and(|h| self.store_up(h)) && self.has_quorum(r);
        let is_refused = self.refuses_copy(change.add, r);
        let arrived = works && self.store_up(change.add) && !is_refused;
        if let Some(r) = self.ranges.get_mut(range) {
            r.change = None;
            if arrived {
                r.learners.retain(|s| *s != change.add);
                r.voters.push(change.add);
                self.replicas_added += 1;
            }
        }
        if arrived {
            if let Some(gone) = change.remove {
                self.remove_voter(range, gone);
            }
        } else if works {
            self.drop_learner(range, change.add);
        }
        if is_refused {
            let until = self.now + nanos(FAILED);
            if let Some(s) = self.store_mut(change.add) {
                s.throttled_until = until;
            }
        }
        self.gauge(range);
        self.free_queue(&change);
        if is_refused && self.places(range, change.remove).is_empty() {
            // The queue would try other stores immediately. With none left, it gives up until the scanner
            // returns.
            return;
        }
        // Queue the range again immediately, so that a second missing replica need not wait for the scanner.
        let again = self.ranges.get(range).and_then(|r| r.leaseholder);
        if let Some(holder) = again {
            self.enqueue(range, holder, 1);
        }
    }

    /// Unblocks the queue that waited for a change, even if the lease has moved in the meantime.
    fn free_queue(&mut self, change: &Change) {
        if let Some(store) = change.queue
            && let Some(s) = self.store_mut(store).filter(|s| s.busy == Some(change.number))
        {
            s.busy = None;
            if let Some(process) = self.process_number(store) {
                self.events.push(self.now + 1_000_000, Event::Work { process, store });
            }
        }
    }

    /// Aborts a range's change: removes its learner and discards the data copied so far. The change fails for
    /// its initiator.
    pub(crate) fn break_off(&mut self, range: usize) {
        let Some(change) = self.ranges.get_mut(range).and_then(|r| r.change.take()) else { return };
        self.bytes_abandoned += self.ranges.get(range).map_or(0, |r| r.bytes);
        self.drop_learner(range, change.add);
        self.free_queue(&change);
        // A queue retries its aborted change.
        if let Some(store) = change.queue {
            self.enqueue(range, store, 1);
        }
    }

    /// Removes the learner of a change as a queue does, which `system.rangelog` records.
    pub(crate) fn abandon(&mut self, range: usize) {
        self.abandoned.extend(self.ranges.get(range).map(|r| (r.id, self.now)));
        self.break_off(range);
    }

    pub(crate) fn drop_learner(&mut self, range: usize, store: StoreId) {
        if let Some(r) = self.ranges.get_mut(range) {
            r.learners.retain(|s| *s != store);
        }
        self.forget_replica(range, store);
    }

    pub(crate) fn remove_voter(&mut self, range: usize, store: StoreId) {
        if self.ranges.get(range).and_then(|r| r.leaseholder) == Some(store) {
            let others = self.ranges.get(range).map(|r| r.voters.clone()).unwrap_or_default();
            let to = self
                .lease_target(range, store)
                .or_else(|| others.into_iter().find(|s| *s != store && self.store_up(*s)));
            self.set_lease(range, to);
        }
        if let Some(r) = self.ranges.get_mut(range) {
            r.voters.retain(|s| *s != store);
        }
        self.forget_replica(range, store);
        self.gauge(range);
    }

    fn forget_replica(&mut self, range: usize, store: StoreId) {
        if let Some(r) = self.ranges.get_mut(range) {
            r.short.remove(&store);
        }

        let bytes = self.ranges.get(range).map_or(0, |r| r.bytes);
        let old_files = self.ranges.get(range).and_then(|r| self.files_left_by(r));
        let (up, now) = (self.store_up(store), self.now);
        if let Some(s) = self.store_mut(store)
            && s.replicas.remove(&range)
        {
            s.gave_up_at = now;
            s.bytes = s.bytes.saturating_sub(bytes);
            s.old_files.extend(old_files);
            s.queue.remove(range);
            s.purgatory.remove(&range);
            // The old replica's data is deleted later, and until then it counts in the node's own metrics.
            if up {
                s.leftovers += 1;
                self.after(self.config.timings.replica_gc, Event::ReplicaGc { store });
            }
        }
        self.store_changed(store);
    }

    /// Schedules the gossip of a store's changed counts. Several changes in a short time are sent together.
    pub(crate) fn store_changed(&mut self, store: StoreId) {
        let Some(process) = self.process_number(store).filter(|_| self.store_up(store)) else { return };
        let lag = self.config.timings.store_gossip_lag;
        let Some(s) = self.store_mut(store) else { return };
        if !std::mem::replace(&mut s.gossip_pending, true) {
            self.after(lag, Event::GossipStore { process, store, periodic: false });
        }
    }

    /// Recomputes a range's contribution to the gauges. It counts on one store that has a live replica.
    pub(crate) fn gauge(&mut self, range: usize) {
        let need = self.need(range);
        let Some(r) = self.ranges.get(range) else { return };
        let live = |s: &StoreId| self.store_live(*s);
        let alive = r.voters.iter().filter(|s| live(s)).count();
        let on = r.leaseholder.filter(live).or_else(|| r.voters.iter().copied().find(live));
        let unavailable = alive * 2 <= r.voters.len();
        let under = (alive as u32) < need;
        let new = on.map(|s| (s, under, unavailable));
        let old = r.gauge;
        if old == new {
            return;
        }
        if let Some((store, under, unavailable)) = old
            && let Some(s) = self.store_mut(store)
        {
            s.under_replicated = s.under_replicated.saturating_sub(u32::from(under));
            s.unavailable = s.unavailable.saturating_sub(u32::from(unavailable));
        }
        if let Some((store, under, unavailable)) = new
            && let Some(s) = self.store_mut(store)
        {
            s.under_replicated += u32::from(under);
            s.unavailable += u32::from(unavailable);
        }
        if let Some(r) = self.ranges.get_mut(range) {
            r.gauge = new;
        }
    }

    /// Recomputes the gauges for every range, after liveness or the number of nodes has changed.
    pub(crate) fn gauge_all(&mut self) {
        for range in 0..self.ranges.len() {
            self.gauge(range);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Cluster;

    #[test]
    fn computes_needed_replicas_like_the_allocator() {
        let need = Cluster::needed_replicas;
        assert_eq!((need(3, 5), need(3, 3), need(3, 2), need(3, 1)), (3, 3, 3, 3));
        assert_eq!((need(5, 6), need(5, 5), need(5, 4), need(5, 3)), (5, 5, 3, 3));
        assert_eq!((need(7, 6), need(1, 1), need(1, 0)), (5, 1, 1));
    }
}
