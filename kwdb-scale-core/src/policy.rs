//! Thresholds and timeouts, with defaults that are safe for production.

use jiff::SignedDuration;
use serde::{Deserialize, Serialize};

use crate::topology::release::Capabilities;
use crate::topology::version::Version;
use crate::words::parse_size;

/// Minimum number of remaining nodes. KWDB's manual requires "a minimum of 3 nodes", but the server does not
/// enforce it.
pub const MIN_MEMBERS: usize = 3;

/// Default of [`Policy::min_disk_percent`].
const MIN_DISK_PERCENT: u32 = 50;

/// Name of the setting that turns the rebalancing of time-series ranges on or off.
pub const TS_REBALANCE: &str = "kv.allocator.ts_consider_rebalance.enabled";
/// Name of the setting that enables the repair of time-series ranges on dead stores (since V3.0.0).
pub const TS_DEAD_REBALANCE: &str = "kv.allocator.ts_store_dead_rebalance.enabled";
/// Name of the setting for the time after which an unresponsive node is considered dead.
pub const TIME_UNTIL_DEAD: &str = "server.time_until_store_dead";
/// The value to which a repair lowers [`TIME_UNTIL_DEAD`]. A live store may gossip only once a minute.
pub(crate) const LOW_TIME_UNTIL_DEAD: SignedDuration = SignedDuration::from_mins(2);
/// [`LOW_TIME_UNTIL_DEAD`] as KWDB prints it.
pub(crate) const LOW_TIME_UNTIL_DEAD_TEXT: &str = "2m0s";
/// Name of the setting for the period after which time-series rows reach the disks of the other replicas
/// (since V3.0.0).
pub const SYNC_PERIOD: &str = "ts.raft_log.sync_period";
/// The setting that decides what happens to time-series rows of one device with the same timestamp.
pub(crate) const DEDUP_RULE: &str = "ts.dedup.rule";
/// Above this rate of requests, a query reads a random replica of a time-series range. Zero means never.
pub const FOLLOWER_READS: &str = "kv.kvserver.qps_ts_follower_read_threshold";
/// At 0, a node keeps no log of the time-series rows that it has in memory.
pub const WAL_LEVEL: &str = "ts.wal.wal_level";
/// Makes a node compress its newest time-series files, into which it writes the copies that it receives.
pub(crate) const PACK_COPIES: &str = "ts.compress.last_segment.enabled";
/// The interval at which the nodes report to the job of a pipe.
pub(crate) const PIPE_HEARTBEAT: &str = "ts.pipe.heartbeat.interval";
/// Lets time-series queries take ranges from the gateway's cache.
pub(crate) const RANGE_CACHE: &str = "sql.distsql.ts_range_cache.enabled";
/// The uncompressed bytes a second at which time-series ranges are taken to be copied. No setting limits
/// them.
pub(crate) const SERIES_SPEED: u64 = 16 << 20;
/// Name of the setting that makes the cluster reject all writes and all changes to other settings.
pub const READ_ONLY: &str = "default_transaction_read_only.enabled";
/// Name of the setting that limits the SQL connections of each node.
pub const CONNECTION_LIMIT: &str = "server.sql_connections.max_limit";
/// Name of the setting for the threshold within which the allocator considers stores balanced.
pub const REBALANCE_THRESHOLD: &str = "kv.allocator.range_rebalance_threshold";
/// Name of the setting that limits the rate of snapshots that replace replicas.
pub const RECOVERY_RATE: &str = "kv.snapshot_recovery.max_rate";
/// Name of the setting that limits the rate of snapshots that rebalance replicas.
pub const REBALANCE_RATE: &str = "kv.snapshot_rebalance.max_rate";
/// Name of the setting for the shortest timeout of a queue's work on a range.
pub const TIME_BUDGET: &str = "kv.queue.process.guaranteed_time_budget";
/// Name of the setting that moves leases and replicas according to their load.
pub const LOAD_BASED: &str = "kv.allocator.load_based_rebalancing";
/// The settings that a [`Rate`](crate::request::Rate) changes, in the order in which they are set.
pub(crate) const RATE_SETTINGS: [&str; 3] = [TIME_BUDGET, REBALANCE_RATE, RECOVERY_RATE];
/// The values with which a pause switches balancing off. Repair continues, and so do the moves of relational
/// ranges for constraints, localities or full disks (`shouldQueue`, replicate_queue.go).
pub(crate) const BALANCING_OFF: [(&str, &str); 3] =
    [(REBALANCE_THRESHOLD, "1000"), (LOAD_BASED, "off"), (TS_REBALANCE, "false")];

/// The settings about moves that an observation reads.
pub const SETTINGS: [&str; 6] =
    [TS_REBALANCE, TS_DEAD_REBALANCE, TIME_UNTIL_DEAD, REBALANCE_THRESHOLD, RECOVERY_RATE, REBALANCE_RATE];

/// Returns `true` if one of the observed settings has its default value in this release of KWDB.
pub fn is_default(name: &str, value: &str, version: Option<Version>) -> bool {
    let release = Capabilities::of(version);
    match name {
        TS_REBALANCE | TS_DEAD_REBALANCE => value == "true",
        DEDUP_RULE => value == "override",
        READ_ONLY | RANGE_CACHE | PACK_COPIES => value == "false",
        WAL_LEVEL => value != "0",
        FOLLOWER_READS => value.parse() == Ok(0.0),
        TIME_UNTIL_DEAD => equals_seconds(value, 30 * 60),
        SYNC_PERIOD => equals_seconds(value, release.sync_period_secs()),
        TIME_BUDGET => equals_seconds(value, release.time_budget_secs()),
        // The value of this enumeration may be given by its name or by its number.
        LOAD_BASED => ["leases and replicas", "2"].contains(&value),
        REBALANCE_THRESHOLD => value.parse() == Ok(0.05),
        RECOVERY_RATE | REBALANCE_RATE => {
            parse_size(value) == Some(u64::from(release.snapshot_mib_per_s()) << 20)
        }
        _ => false,
    }
}

fn equals_seconds(text: &str, seconds: u32) -> bool {
    text.parse::<SignedDuration>().is_ok_and(|duration| duration == SignedDuration::from_secs(seconds.into()))
}

/// Default of [`Policy::stays_down`]. By default, systemd restarts a unit with `Restart=` after 0.1 s.
const STAYS_DOWN: SignedDuration = SignedDuration::from_secs(5);

/// Tells serde to omit the default, so that plans from releases without this field keep their JSON and their
/// id.
fn is_default_stays_down(wait: &SignedDuration) -> bool {
    *wait == STAYS_DOWN
}

/// Thresholds and timeouts. Durations are written in ISO 8601 (`PT30S`) or as `30s`, `10m`.
///
/// Poll intervals and deadlines use the caller's clock. Ages and the spacing of samples use the server's
/// clock.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Policy {
    /// Time to wait for a start command to return. The command is never terminated, so the node continues to
    /// start.
    pub start_deadline: SignedDuration,
    /// Time limit for a started node to become a live member and for every range to have its required
    /// replicas. While ranges are still being copied, the wait is extended up to `balance_deadline`, unless
    /// nothing moves for `stall_after`.
    pub join_deadline: SignedDuration,
    /// Time limit for marking nodes as decommissioning, recommissioning them, or changing a setting.
    pub act_deadline: SignedDuration,
    /// Time limit for a drain or a quit. The server itself waits 10 s for clients, and its drain loop runs
    /// for up to 10 min.
    pub stop_deadline: SignedDuration,
    /// Time limit for a wait until leaving nodes are empty. It starts again whenever a replica moves.
    pub empty_deadline: SignedDuration,
    /// Time without progress after which the operation stops as stalled. The server's scanner visits a
    /// store's ranges every 10 minutes, in a different order each time, so an idle range may wait 20 minutes.
    /// A large copy that is still running counts as progress, unless KWDB has restarted it three times.
    pub stall_after: SignedDuration,
    /// Time limit for the members to detect that a stopped node is down. Its liveness expires within 9 or
    /// 15 s.
    pub removed_deadline: SignedDuration,
    /// Time that a node must stay down before it counts as removed, since a service manager may restart it. It
    /// begins with the exit that its host shows, if the plan has no further round and warns of no unknown owner of
    /// the process. Otherwise it begins when the node's liveness can have expired.
    #[serde(skip_serializing_if = "is_default_stays_down")]
    pub stays_down: SignedDuration,
    /// Total time limit for rebalancing ranges and leases. Any imbalance that remains is reported, but is not
    /// a failure.
    pub balance_deadline: SignedDuration,
    /// Time without improvement after which the distribution counts as settled. One that KWDB would not
    /// rebalance counts as balanced.
    pub settled_after: SignedDuration,
    /// Interval between polls of cheap facts, shortened if something is due sooner. Scans of the meta ranges
    /// are spaced further apart, so that they take at most a tenth of the time.
    pub poll: SignedDuration,
    /// Number of samples that must agree that a node is empty. One is enough if every member has shown the node's
    /// mark for as long as the samples take, and the admin RPC confirms it.
    pub samples: u32,
    /// Minimum interval between two such samples, on the server's clock.
    pub sample_spacing: SignedDuration,
    /// Age on the server's clock after which a status row is stale. Nodes write one every 10 s.
    pub max_status_age: SignedDuration,
    /// Clock skew above which a warning is reported. KWDB nodes shut down at 80% of 500 ms.
    pub max_clock_skew: SignedDuration,
    /// Maximum number of ranges listed in a finding or a stall report.
    pub list_ranges: u32,
    /// Minimum disk size for a new host's store, as a percentage of the members' median store. A smaller disk
    /// causes a warning.
    #[serde(skip_serializing_if = "is_default_disk_percent")]
    pub min_disk_percent: u32,
}

/// Time within which a mark or a setting shows, even if its command has failed.
pub(crate) const ACT_SHOWS_WITHIN: SignedDuration = SignedDuration::from_secs(5);

impl Default for Policy {
    fn default() -> Self {
        let secs = SignedDuration::from_secs;
        Self {
            start_deadline: secs(60),
            join_deadline: secs(15 * 60),
            act_deadline: secs(30),
            stop_deadline: secs(12 * 60),
            empty_deadline: secs(24 * 3600),
            stall_after: secs(25 * 60),
            removed_deadline: secs(5 * 60),
            stays_down: STAYS_DOWN,
            balance_deadline: secs(24 * 3600),
            settled_after: secs(5 * 60),
            poll: secs(2),
            samples: 3,
            sample_spacing: secs(5),
            max_status_age: secs(30),
            max_clock_skew: SignedDuration::from_millis(400),
            list_ranges: 10,
            min_disk_percent: MIN_DISK_PERCENT,
        }
    }
}

impl Policy {
    /// Returns the time for which samples must agree, by the servers' clocks.
    pub(crate) fn sampling_time(&self) -> SignedDuration {
        self.sample_spacing.saturating_mul(i32::try_from(self.samples.saturating_sub(1)).unwrap_or(i32::MAX))
    }
}

/// Tells serde to omit the default, so that plans from releases without this field keep their JSON.
fn is_default_disk_percent(percent: &u32) -> bool {
    *percent == MIN_DISK_PERCENT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_of_a_setting_depends_on_the_release() {
        let old_release = Some(Version::new(3, 1, 0));
        let new_release = Some(Version::new(3, 2, 0));

        for (name, old_default, new_default) in
            [(RECOVERY_RATE, "8.0 MiB", "16 MiB"), (TIME_BUDGET, "1m0s", "5m0s"), (SYNC_PERIOD, "10s", "0s")]
        {
            assert!(is_default(name, old_default, old_release), "{name}");
            assert!(is_default(name, new_default, new_release), "{name}");
            assert!(!is_default(name, new_default, old_release), "{name}");
            assert!(!is_default(name, old_default, new_release), "{name}");
        }
    }

    #[test]
    fn duration_is_compared_with_its_default_by_value() {
        let release = Some(Version::new(3, 1, 0));

        assert!(is_default(TIME_UNTIL_DEAD, "30m0s", release), "the default is 30 minutes");
        assert!(!is_default(TIME_UNTIL_DEAD, "soon", release), "this is no duration");
    }
}
