//! Idle ranges, whose replicas exchange no heartbeats and so do not notice that their leader has died.
//!
//! Such a range sleeps until a request or a scanner touches it. Only then does its election timeout begin
//! (`kv/kvserver/replica_raft.go` of V3.2.1).

use std::time::Duration;

use kwdb_scale_core::rows::Query;
use kwdb_scale_core::topology::StoreId;

use super::cluster::{Cluster, Event};
use super::state::Activity;

/// The time from the first touch until a range has a leader.
const ELECTION_TIME: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(10));

impl Cluster {
    /// Ends all reads and writes of a table. If the leader of one of its ranges dies, that range then elects
    /// another only after it is touched. Returns `false` if the table does not exist.
    pub fn leave_idle(&mut self, database: &str, table: &str) -> bool {
        let Some(table) = self.find_table(database, table) else { return false };
        for range in self.ranges.iter_mut().filter(|range| range.table == Some(table)) {
            range.activity = Activity::Idle;
        }
        true
    }

    /// Returns the number of ranges that have lost their leader, and have not been touched since.
    pub fn sleeping_ranges(&self) -> usize {
        self.ranges.iter().filter(|range| range.activity == Activity::Asleep).count()
    }

    /// Leaves the idle ranges that these stores have led without a leader.
    pub(crate) fn orphan_idle_ranges(&mut self, stores: &[StoreId]) {
        for range in self.ranges.iter_mut().filter(|range| range.activity == Activity::Idle) {
            if range.leaseholder.is_some_and(|holder| stores.contains(&holder)) {
                range.activity = Activity::Asleep;
            }
        }
    }

    /// Applies what a query does besides answering: it wakes the leaderless ranges that it contacts, and a
    /// count of rows crashes a node with damaged files.
    pub(crate) fn apply_side_effects_of(&mut self, query: &Query) {
        if let Query::RowCounts(replicas) = query {
            self.crash_first_damaged_node(&Vec::from_iter(replicas.iter().map(|(_, node)| *node)));
        }

        // Every query but `Touch` hangs at the first such range, and so never reaches the others.
        let most = if matches!(query, Query::Touch { .. }) { usize::MAX } else { 1 };
        let leaderless = self.contacted_ranges(query).into_iter().filter(|range| range.is_leaderless());
        let ids: Vec<u64> = leaderless.take(most).map(|range| range.id).collect();

        for id in ids {
            // Range ids count from 1, and indices from 0.
            self.wake_range(id as usize - 1);
        }
    }

    pub(crate) fn wake_range(&mut self, range: usize) {
        if let Some(touched) = self.ranges.get_mut(range)
            && touched.activity == Activity::Asleep
        {
            touched.activity = Activity::Electing;
            self.schedule_after(ELECTION_TIME, Event::Elected { range });
        }
    }

    /// Gives a woken range a leader again, and a new leaseholder if its old one is no longer live.
    pub(crate) fn finish_election(&mut self, range: usize) {
        if let Some(elected) = self.ranges.get_mut(range) {
            elected.activity = Activity::Idle;
        }
        self.take_over_lease(range, None);
    }
}
