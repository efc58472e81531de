//! Each store's scanner. Only the scanner adds an idle range to the replicate queue, so it limits the speed
//! of decommissioning a node with little data (`kv/kvserver/scanner.go`, `queue.go`, `merge_queue.go` of
//! V3.2.1).

use std::time::Duration;

use kwdb_scale_core::topology::{NodeId, RangeId, StoreId};

use super::cluster::{Cluster, Event};
use super::pool::StoreStatus;
use super::state::Scan;
use super::time::{Nanos, nanos};

/// Minimum pause of a scanner between two replicas.
const LEAST_IDLE: Duration = Duration::from_millis(10);
/// The merge queue processes ranges smaller than this (`range_min_bytes`).
const MERGED_BELOW: u64 = 128 << 20;

impl Cluster {
    /// Visits the store's next replica and schedules the following visit.
    ///
    /// A cycle covers the replicas that the store had when the cycle began, in random order. A replica
    /// visited just before its node is marked may come last in the next cycle, which is why the last ranges
    /// take so long.
    pub(crate) fn scan(&mut self, process: usize, store: StoreId) {
        if !self.is_working_node(process) {
            return;
        }

        let now = self.now;
        let Some(scanned) = self.store_mut(store) else { return };
        let mut scan = std::mem::take(&mut scanned.scan);
        let next = scan.pop_next(&scanned.replicas);
        if scan.ahead.is_empty() {
            scan = Scan { ahead: scanned.replicas.iter().copied().collect(), began: now };
            self.rng.shuffle(&mut scan.ahead);
        }

        self.events.push(now + self.scanner_pause(&scan), Event::Scan { process, store });
        if let Some(scanned) = self.store_mut(store) {
            scanned.scan = scan;
        }

        if let Some(range) = next
            && self.store_up(store)
        {
            self.visit(range, store);
        }
    }

    /// Returns the scanner's pause before the next replica. It spreads the rest of the cycle evenly over the
    /// remaining replicas, within limits.
    fn scanner_pause(&self, scan: &Scan) -> Nanos {
        let timings = &self.config.timings;
        let elapsed = self.now.saturating_sub(scan.began);
        let left_of_cycle = nanos(timings.scan_cycle).saturating_sub(elapsed);

        let per_replica = left_of_cycle / scan.ahead.len().max(1) as u64;
        per_replica.max(nanos(LEAST_IDLE)).min(nanos(timings.scan_idle))
    }

    /// Lets the scanner of a range's leaseholder reach it now.
    pub fn scan_now(&mut self, range: RangeId) {
        let index = self.ranges.iter().position(|other| other.id == range.0);
        if let Some((index, holder)) = index.and_then(|index| Some((index, self.leaseholder_of(index)?))) {
            self.visit(index, holder);
        }
    }

    /// Lets a store take a vacant lease, and queues the range if the store has its lease and work for it.
    fn visit(&mut self, range: usize, store: StoreId) {
        if self.at_rest.get(range) == Some(&true) {
            return;
        }

        self.take_lease_if_expired(range, store);
        if self.is_single_replica() {
            return;
        }

        // A lease is also vacant if its holder is live, but has restarted since it took the lease.
        self.claim_lapsed_lease(range, store);
        if self.leaseholder_of(range) != Some(store) {
            return;
        }

        if self.should_queue(range, store) {
            let priority = self.next_action(range).priority();
            self.enqueue(range, store, priority);
        } else if self.stays_at_rest(range, store) {
            self.at_rest.resize(self.ranges.len(), false);
            if let Some(is_at_rest) = self.at_rest.get_mut(range) {
                *is_at_rest = true;
            }
        }
    }

    /// Returns `true` if time alone gives a range no work. No event marks the moment at which a silent store
    /// counts as dead, or at which old files are freed.
    fn stays_at_rest(&self, range: usize, holder: StoreId) -> bool {
        let Some(range) = self.ranges.get(range) else { return false };
        let is_available = |store: &StoreId| {
            self.store_up(*store) && self.status_seen_by(holder, *store) == StoreStatus::Available
        };

        self.series_files_kept_for == 0
            && range.change.is_none()
            && !range.lease_lapsed
            && !range.is_leaderless()
            && range.voters.iter().all(is_available)
    }

    /// Marks a restarted node's leases as lapsed, since they end with its old epoch. System ranges are in
    /// constant use and always have a leaseholder. User tables have no clients here, so their leases stay
    /// vacant until a queue needs them.
    pub(crate) fn lapse_leases(&mut self, node: NodeId) {
        let stores = self.member(node).map(|member| member.stores.clone()).unwrap_or_default();
        // These are the ranges of user tables.
        for range in self.ranges.iter_mut().filter(|range| range.table.is_some() && range.zone == "default") {
            range.lease_lapsed |= range.leaseholder.is_some_and(|holder| stores.contains(&holder));
        }
    }

    /// Gives `store` a lapsed lease if one of its queues needs it. The replicate queue does when it has work,
    /// and the merge queue does for every small range except the last of its table. So after a restart, the
    /// first scanner to reach any replica of a range processes it.
    fn claim_lapsed_lease(&mut self, range_index: usize, store: StoreId) {
        let Some(range) = self.ranges.get(range_index) else { return };
        if !range.lease_lapsed || !range.voters.contains(&store) || !self.has_quorum(range) {
            return;
        }

        let next = self.ranges.get(range_index + 1);
        let has_next_in_partition =
            next.is_some_and(|next| next.table == range.table && next.partition == range.partition);
        let may_merge = range.bytes < MERGED_BELOW && has_next_in_partition;
        if may_merge || self.should_queue(range_index, store) {
            self.set_lease(range_index, Some(store));
        }
    }
}
