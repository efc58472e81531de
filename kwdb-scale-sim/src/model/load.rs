//! The latency that clients see, which grows with the replicas that are being copied.

use std::time::Duration;

use jiff::SignedDuration;
use kwdb_scale_core::rows::{LatencyRow, RangeKind, Rows};
use kwdb_scale_core::topology::StoreId;

use super::cluster::Cluster;
use super::config::Load;
use super::state::Range;

const COMMIT: SignedDuration = SignedDuration::from_millis(1);
const COMMIT_ON_BUSY_DISK: SignedDuration = SignedDuration::from_millis(200);

impl Cluster {
    /// Sets the load of the clients. It delays only the canary of in-memory ports, and the commits that stores report.
    pub fn set_load(&mut self, load: Load) {
        self.load = load;
    }

    /// Returns the time that a client's read takes now.
    pub fn read_latency(&self) -> Duration {
        let copies = self.ranges.iter().filter(|range| range.change.is_some()).count();
        self.load.read + self.load.read_per_copy * u32::try_from(copies).unwrap_or(u32::MAX)
    }

    pub(super) fn commit_latency_rows(&self) -> Rows {
        let is_too_fast = self.parsed_settings.snapshot_rate > self.load.spare_disk_rate;
        let rows = self.stores.iter().map(|store| {
            let is_busy =
                is_too_fast && self.ranges.iter().any(|range| is_throttled_copy_to(range, store.id));
            LatencyRow { store_id: store.id, took: Some(if is_busy { COMMIT_ON_BUSY_DISK } else { COMMIT }) }
        });
        Rows::CommitLatencies(rows.collect())
    }
}

fn is_throttled_copy_to(range: &Range, store: StoreId) -> bool {
    range.kind == RangeKind::Relational && range.change.is_some_and(|change| change.add == store)
}
