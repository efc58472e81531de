//! One store's view of the other stores, by the rules of V3.2.1 (`kv/kvserver/store_pool.go`).
//!
//! Each process has its own view. It learns of a store from gossip, which keeps the store's last message for
//! two minutes. A process that starts more than two minutes after a store died has never heard of it. It then
//! counts the store's silence only from its own start, whatever the liveness record says.

use kwdb_scale_core::topology::StoreId;

use super::cluster::Cluster;
use super::time::{Nanos, nanos};

/// A store's status, as another store sees it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum StoreStatus {
    /// Silent for longer than `server.time_until_store_dead`.
    Dead,
    /// Down for less than that, draining, or never heard of. It counts as neither live nor dead, and none of
    /// its replicas is removed.
    Unknown,
    /// Its node is marked as decommissioning. It counts as live.
    Leaving,
    Available,
}

impl Cluster {
    /// Returns the status of `store` as the process of `viewer` sees it.
    pub(crate) fn status_seen_by(&self, viewer: StoreId, store: StoreId) -> StoreStatus {
        // First judge by gossip. The viewer counts a store's silence at most from its own start.
        let viewer_started = self.owner_of(viewer).map_or(0, |member| member.started_at);
        let last_gossip = self.store(store).and_then(|store| store.last_gossip);
        let last_heard = last_gossip.filter(|at| self.has_heard(viewer_started, *at));

        let dead_after = nanos(self.time_until_store_dead());
        let silent_since = last_heard.map_or(viewer_started, |at| at.max(viewer_started));
        if silent_since.saturating_add(dead_after) < self.now {
            return StoreStatus::Dead;
        }
        if last_heard.is_none() {
            return StoreStatus::Unknown;
        }

        // Then judge by the liveness record of the store's node.
        let Some(member) = self.owner_of(store) else { return StoreStatus::Unknown };
        let liveness = &member.liveness;
        if liveness.expiration.saturating_add(dead_after) < self.now {
            StoreStatus::Dead
        } else if liveness.decommissioning {
            StoreStatus::Leaving
        } else if liveness.draining || liveness.upgrading || liveness.expiration <= self.now {
            StoreStatus::Unknown
        } else {
            StoreStatus::Available
        }
    }

    /// Returns `true` if a process that started at `started` has received what a store gossiped at `sent`.
    /// One that started later has, if the message had not expired and other nodes still carried it.
    fn has_heard(&self, started: Nanos, sent: Nanos) -> bool {
        let ttl = nanos(self.config.timings.store_gossip_ttl);
        started <= sent || (started < sent.saturating_add(ttl) && self.gossip_lived_on(sent))
    }
}
