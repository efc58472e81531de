//! KWDB release numbers, and the capabilities of each release.
//!
//! The source is KWDB's tags V2.0.4 to V3.2.1. Releases before 2.2.1 are not supported: their open-source
//! builds refuse to decommission, and 2.2.0 also refuses to join.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The first release that has `get_range_count`.
pub(crate) const COUNTS_ROWS_SINCE: Version = Version::new(3, 0, 1);

/// A release number such as `V3.2.1`, ordered by its numbers.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Version {
    /// Major number.
    pub major: u16,
    /// Minor number.
    pub minor: u16,
    /// Patch number.
    pub patch: u16,
}

/// The error for a text that is not a release number.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("'{0}' is not a KWDB release number (such as V3.2.1)")]
pub struct NotAVersion(pub String);

impl Version {
    /// The oldest release whose open-source build can both join and decommission.
    pub const OLDEST: Self = Self::new(2, 2, 1);
    /// The newest release whose capabilities are known.
    pub const NEWEST: Self = Self::new(3, 2, 1);

    /// Creates the version `V{major}.{minor}.{patch}`.
    pub const fn new(major: u16, minor: u16, patch: u16) -> Self {
        Self { major, minor, patch }
    }

    /// Parses a build tag: `V3.2.1`, `3.2.1`, `V3.2.1-rc1`. A tag such as `unknown` (a plain `go build`)
    /// fails.
    pub fn parse(tag: &str) -> Result<Self, NotAVersion> {
        let bare = tag.trim().trim_start_matches(['v', 'V']);
        let numbers: String = bare.chars().take_while(|c| c.is_ascii_digit() || *c == '.').collect();
        let mut parts = numbers.trim_end_matches('.').split('.').map(|part| part.parse::<u16>().ok());

        let major = parts.next().flatten().ok_or_else(|| NotAVersion(tag.to_owned()))?;
        let minor = parts.next().flatten().ok_or_else(|| NotAVersion(tag.to_owned()))?;
        let patch = parts.next().flatten().unwrap_or(0);
        Ok(Self::new(major, minor, patch))
    }
}

impl TryFrom<String> for Version {
    type Error = NotAVersion;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text)
    }
}

impl From<Version> for String {
    fn from(version: Version) -> Self {
        version.to_string()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "V{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// The features and defaults of a release that affect scaling.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Capabilities {
    /// `start` and `start-single-replica` require `--brpc-addr` (from V3.0.0).
    pub brpc_addr: bool,
    /// `kv.allocator.ts_store_dead_rebalance.enabled` exists (from V3.0.0).
    pub ts_store_dead_rebalance: bool,
    /// The manual warns that queries may be incomplete during scaling (up to V3.1).
    pub queries_may_be_incomplete: bool,
    /// Seconds until the liveness record of an unresponsive node expires (9 before V3.2.1, then 15).
    pub liveness_expiry_secs: u32,
    /// Default of `kv.snapshot_recovery.max_rate` in MiB/s.
    pub snapshot_mib_per_s: u32,
    /// Default of `kv.queue.process.guaranteed_time_budget`.
    pub(crate) time_budget_secs: u32,
    /// Default of `ts.raft_log.sync_period`, which exists from V3.0.0.
    pub(crate) sync_period_secs: u32,
    /// With that period above zero, time-series rows are acknowledged before they are replicated (from
    /// V3.2.0).
    pub(crate) async_consensus: bool,
    /// Time-series ranges move reliably (from V3.2.0). Earlier targets may keep the rows of an interrupted
    /// copy, and the ranges of a dropped database may get no new replica.
    pub(crate) reliable_series_moves: bool,
    /// The rows of a single time-series replica can be counted (from V3.0.1).
    pub(crate) counts_rows: bool,
    /// `deploy.sh join` accepts `--tls` (from V2.1.0). `join` and `decommission` themselves exist in every
    /// tag from V2.0.4.
    pub deploy_join_tls: bool,
    /// `deploy.sh join` waits until the node responds (from V3.1.0). Older releases check once, three seconds
    /// after the start, and may report a failure although the node joins a moment later. Success is therefore
    /// read from the cluster, not from the script's output.
    pub deploy_join_waits: bool,
    /// `kw-status` is installed (from V3.1.0).
    pub kw_status: bool,
}

impl Capabilities {
    /// Returns the capabilities of `version`. A newer or unknown version gets those of [`Version::NEWEST`].
    pub fn of(version: Option<Version>) -> Self {
        let v = version.unwrap_or(Version::NEWEST);
        Self {
            brpc_addr: v >= Version::new(3, 0, 0),
            ts_store_dead_rebalance: v >= Version::new(3, 0, 0),
            queries_may_be_incomplete: true,
            liveness_expiry_secs: if v >= Version::new(3, 2, 1) { 15 } else { 9 },
            snapshot_mib_per_s: if v >= Version::new(3, 2, 0) { 16 } else { 8 },
            time_budget_secs: if v >= Version::new(3, 2, 0) { 300 } else { 60 },
            sync_period_secs: if v >= Version::new(3, 2, 0) { 0 } else { 10 },
            async_consensus: v >= Version::new(3, 2, 0),
            reliable_series_moves: v >= Version::new(3, 2, 0),
            counts_rows: v >= COUNTS_ROWS_SINCE,
            deploy_join_tls: v >= Version::new(2, 1, 0),
            deploy_join_waits: v >= Version::new(3, 1, 0),
            kw_status: v >= Version::new(3, 1, 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_release_tags() {
        assert_eq!(Version::parse("V3.2.1"), Ok(Version::new(3, 2, 1)));
        assert_eq!(Version::parse("3.1").unwrap(), Version::new(3, 1, 0));
        assert_eq!(Version::parse("V3.2.1-rc1").unwrap(), Version::new(3, 2, 1));
        assert!(Version::parse("unknown").is_err());
    }

    #[test]
    fn release_2_2_0_is_older_than_the_oldest_supported_one() {
        assert!(Version::new(2, 2, 0) < Version::OLDEST);
    }

    #[test]
    fn an_unknown_version_gets_the_newest_capabilities() {
        let unknown_version = None;
        assert_eq!(Capabilities::of(unknown_version), Capabilities::of(Some(Version::NEWEST)));
    }

    /// Liveness expires after 9 s in V3.1.0, and after 15 s in the newest release.
    #[test]
    fn older_release_keeps_its_own_liveness_expiry() {
        assert_eq!(Capabilities::of(Some(Version::new(3, 1, 0))).liveness_expiry_secs, 9);
    }
}
