//! How far the replicas of a range have received its log.
//!
//! A range is written constantly unless it is idle. So a follower always trails its leader by a moment, and a
//! node that was down has missed entries of all its ranges. As on a real server, that node is live and ready
//! long before it has caught up, and no gauge shows the lag.

use std::collections::BTreeMap;
use std::time::Duration;

use kwdb_scale_core::ports::RaftProgress;
use kwdb_scale_core::topology::{Address, NodeId, RangeId, StoreId};

use super::cluster::Cluster;
use super::state::{Activity, Range};
use super::time::{Nanos, nanos};
use super::types::RpcError;

/// The time between two entries of a log.
const ENTRY_INTERVAL: Duration = Duration::from_millis(10);
/// The time for which a leader keeps its log for a silent follower (`MaxQuotaReplicaLivenessDuration`).
const LOG_KEPT: Duration = Duration::from_secs(10);
/// The time that a restarted node takes to replay logs.
const REPLAY_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Eq, PartialEq)]
enum CatchUp {
    FromLog,
    FromSnapshot,
}

impl Cluster {
    /// Returns the number of ranges that could not commit a write now, because too few of their voters run
    /// and have caught up.
    pub fn unwritable_ranges(&self) -> usize {
        self.ranges
            .iter()
            .filter(|range| self.current_voters(range).count() * 2 <= range.voters.len())
            .count()
    }

    /// Answers `Status/Ranges` at an address. Returns each of `ranges` of which that node has a replica, with
    /// the progress if it is the leader.
    pub(crate) fn raft_status(
        &self,
        address: &Address,
        ranges: &[RangeId],
    ) -> Result<Vec<(RangeId, Option<RaftProgress>)>, RpcError> {
        let process = self.answering_process(address)?;
        if !self.is_working_node(process) {
            return Err(RpcError::WaitingForInit);
        }

        let stores = self.stores_of(process);
        let mut replicas = Vec::new();
        for &RangeId(id) in ranges {
            // Range ids count from 1, and indices from 0.
            let Some(index) = (id as usize).checked_sub(1) else { continue };
            let Some(range) = self.ranges.get(index) else { continue };
            if range.voters.iter().any(|store| stores.contains(store)) {
                let leads = self.leader(range).is_some_and(|store| stores.contains(&store));
                replicas.push((RangeId(range.id), leads.then(|| self.progress(range))));
            }
        }
        Ok(replicas)
    }

    /// Schedules the catching up of a node that is about to run again.
    pub(crate) fn schedule_catch_up(&mut self, node: NodeId) {
        let Some(member) = self.member(node) else { return };
        let stopped_at = self.processes.get(member.process as usize).and_then(|process| process.silent_since);
        let needs_snapshots = stopped_at.is_some_and(|at| self.now.saturating_sub(at) > nanos(LOG_KEPT));
        let method = if needs_snapshots { CatchUp::FromSnapshot } else { CatchUp::FromLog };

        for id in member.stores.clone() {
            let schedule = self.catch_up_times(id, method);
            if let Some(store) = self.store_mut(id) {
                store.catches_up_at = schedule;
            }
        }
    }

    /// Returns when each replica of a store will have caught up. A store receives one snapshot at a time.
    fn catch_up_times(&self, store: StoreId, method: CatchUp) -> BTreeMap<u64, Nanos> {
        let replicas = self.store(store).into_iter().flat_map(|store| &store.replicas);
        let ranges = replicas.filter_map(|index| self.ranges.get(*index));

        let mut times = BTreeMap::new();
        let mut at = self.now + nanos(REPLAY_TIME);
        // A range that is idle or has no quorum was not written.
        for range in ranges.filter(|range| range.activity == Activity::Busy && self.has_quorum(range)) {
            // A replica that still lags from an earlier outage needs a snapshot in any case.
            if method == CatchUp::FromSnapshot || self.lags(range, store) {
                at += self.snapshot_time(range);
            }
            times.insert(range.id, at);
        }
        times
    }

    pub(super) fn lags(&self, range: &Range, store: StoreId) -> bool {
        self.store(store)
            .and_then(|store| store.catches_up_at.get(&range.id))
            .is_some_and(|at| *at > self.now)
    }

    fn current_voters(&self, range: &Range) -> impl Iterator<Item = StoreId> {
        range.voters.iter().copied().filter(|store| self.store_up(*store) && !self.lags(range, *store))
    }

    /// Returns the leaseholder if it can lead, or else another voter. A voter that lags can vote, but not
    /// win. Just after a lease has moved, its former holder can still be the leader.
    pub(super) fn leader(&self, range: &Range) -> Option<StoreId> {
        if !self.has_quorum(range) || range.is_leaderless() {
            return None;
        }

        let late_leader = range.late_leader.filter(|(_, until)| self.now < *until).map(|(store, _)| store);
        self.current_voters(range)
            .max_by_key(|store| (late_leader == Some(*store), range.leaseholder == Some(*store)))
    }

    /// Returns each voter's position in the log. A healthy follower is one entry behind, any other at zero.
    fn progress(&self, range: &Range) -> RaftProgress {
        // The log grows at a steady rate, so the clock gives its length.
        let commit = self.now / nanos(ENTRY_INTERVAL);

        let mut matched: BTreeMap<StoreId, u64> = range.voters.iter().map(|store| (*store, 0)).collect();
        matched.extend(self.current_voters(range).map(|store| (store, commit.saturating_sub(1))));
        matched.extend(self.leader(range).map(|store| (store, commit)));

        let term = 1;
        RaftProgress::new(RangeId(range.id), term, commit, matched)
    }
}
