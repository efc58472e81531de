//! Each store's scanner. Only the scanner adds an idle range to the replicate queue, so it limits the speed
//! of decommissioning a node with little data (`kv/kvserver/scanner.go`, `queue.go`, `merge_queue.go` of
//! V3.2.1).

use std::time::Duration;

use kwdb_scale_core::topology::{NodeId, StoreId};

use super::cluster::{Cluster, Event};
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
        if !self.works(process) {
            return;
        }
        let now = self.now;
        let Some(s) = self.store_mut(store) else { return };
        let mut scan = std::mem::take(&mut s.scan);
        let next = loop {
            match scan.ahead.pop() {
                // Skip replicas that have been removed since the cycle began.
                Some(range) if !s.replicas.contains(&range) => {}
                next => break next,
            }
        };
        if scan.ahead.is_empty() {
            scan = Scan { ahead: s.replicas.iter().copied().collect(), began: now };
            self.rng.shuffle(&mut scan.ahead);
        }
        self.events.push(now + self.idle(&scan), Event::Scan { process, store });
        if let Some(s) = self.store_mut(store) {
            s.scan = scan;
        }
        if let Some(range) = next
            && self.store_up(store)
        {
            self.visit(range, store);
        }
    }

    /// Returns the scanner's pause before the next replica.
    fn idle(&self, scan: &Scan) -> Nanos {
        let t = &self.config.timings;
        let left = nanos(t.scan_cycle).saturating_sub(self.now.saturating_sub(scan.began));
        (left / scan.ahead.len().max(1) as u64).max(nanos(LEAST_IDLE)).min(nanos(t.scan_idle))
    }

    fn visit(&mut self, range: usize, store: StoreId) {
        self.takeover_by(range, store);
        if self.is_mpp() {
            return;
        }
        self.claim(range, store);
        if self.ranges.get(range).and_then(|r| r.leaseholder) == Some(store)
            && self.should_queue(range, store)
        {
            let priority = self.action(range).priority();
            self.enqueue(range, store, priority);
        }
    }

    /// Marks a restarted node's leases as lapsed, since they end with its old epoch. System ranges are in
    /// constant use and always have a leaseholder. User tables have no clients here, so their leases stay
    /// vacant until a queue needs them.
    pub(crate) fn lapse_leases(&mut self, node: NodeId) {
        let stores = self.member(node).map(|m| m.stores.clone()).unwrap_or_default();
        for range in self.ranges.iter_mut().filter(|r| r.table.is_some() && r.zone == "default") {
            range.lease_lapsed |= range.leaseholder.is_some_and(|h| stores.contains(&h));
        }
    }

    /// Gives `store` a lapsed lease if one of its queues needs it. The replicate queue does when it has work,
    /// and the merge queue does for every small range except the last of its table. So after a restart, the
    /// first scanner to reach any replica of a range processes it.
    fn claim(&mut self, range: usize, store: StoreId) {
        let Some(r) = self.ranges.get(range) else { return };
        if !r.lease_lapsed || !r.voters.contains(&store) || !self.has_quorum(r) {
            return;
        }
        let merges = r.bytes < MERGED_BELOW
            && self.ranges.get(range + 1).is_some_and(|n| n.table == r.table && n.partition == r.partition);
        if merges || self.should_queue(range, store) {
            self.set_lease(range, Some(store));
        }
    }
}
