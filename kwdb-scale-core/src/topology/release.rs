//! The table of what differs between KWDB's releases: their features, their defaults and their defects.
//!
//! The source is KWDB's tags V2.0.4 to V3.4.0. No other code compares a version.

use std::fmt;

use super::version::Version;

/// The newest release that the table describes.
pub const NEWEST: Version = Version::new(3, 4, 0);

/// A behaviour that a release has introduced, and that all later ones have.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Feature {
    /// `deploy.sh join` accepts `--tls`. V3.4.0 no longer ships that script.
    DeployJoinTls,
    /// The open-source build can join and decommission without a licence.
    Scaling,
    /// A node needs `--brpc-addr`, on whose port it answers the time-series queries of other nodes.
    BrpcAddr,
    /// Streams, and `kwdb_internal.kwdb_streams`.
    Streams,
    /// The settings `kv.allocator.ts_store_dead_rebalance.enabled` and `ts.raft_log.sync_period`.
    SeriesRepairSettings,
    /// The allocator ignores the constraints of a time-series partition if no store meets them.
    LenientPartitions,
    /// `get_range_count`, which counts the rows of one time-series replica.
    RowCounts,
    /// The flag `--use-raft-store`.
    RaftStore,
    /// A query can read any replica of a time-series range, which a rewrite needs.
    AnyReplicaReads,
    /// `SHOW DISTRIBUTION`, which gives the size of time-series blocks.
    BlockSizes,
    /// The installer adds `kw-status`, and `deploy.sh join` waits until its node responds.
    PatientInstaller,
    /// With a `ts.raft_log.sync_period` above zero, time-series rows are acknowledged before they are replicated.
    AsyncConsensus,
    /// `CREATE SPARSE TABLE`.
    SparseTables,
    /// KWDB's queues count the rows of time-series replicas by themselves (ts_range_stats.go).
    CountingQueues,
    /// The time limit of a copy doubles after each of its first three timeouts (queue_timeout_backoff.go).
    GrowingCopyTimeout,
    /// Pipes, and `system.kwdb_pipes`.
    Pipes,
    /// The hidden columns `_op`, `_osn` and `_event`, which show the deletions of a replica, and the time of each write.
    WriteHistory,
    /// The flag `--mysql-addr`.
    MysqlAddr,
    /// The cluster version sorts below that of earlier releases, so neither takes the other's stores or nodes
    /// (kwbase_versions.go).
    RenumberedStores,
    /// A member refuses a node to which it cannot connect back (rpc/dialback.go).
    DialBack,
}

impl Feature {
    /// Returns the first release that has it.
    pub const fn since(self) -> Version {
        match self {
            Self::DeployJoinTls => Version::new(2, 1, 0),
            Self::Scaling => Version::new(2, 2, 1),
            Self::BrpcAddr | Self::Streams | Self::SeriesRepairSettings | Self::LenientPartitions => {
                Version::new(3, 0, 0)
            }
            Self::RowCounts | Self::RaftStore => Version::new(3, 0, 1),
            Self::AnyReplicaReads | Self::BlockSizes | Self::PatientInstaller => Version::new(3, 1, 0),
            Self::AsyncConsensus => Version::new(3, 2, 0),
            Self::SparseTables | Self::CountingQueues | Self::GrowingCopyTimeout => Version::new(3, 2, 2),
            Self::Pipes | Self::WriteHistory | Self::MysqlAddr | Self::RenumberedStores => {
                Version::new(3, 3, 0)
            }
            Self::DialBack => Version::new(3, 4, 0),
        }
    }
}

/// A fault of some releases that a change can meet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Defect {
    /// A node mounts its compressed time-series data, with `sudo` unless it runs as root. It empties the directory
    /// first, so the rows are unreadable if the mount fails (compress_utils.cpp).
    MountsSegments,
    /// The end of a copy can hide the rows of another device on the receiver (fixed by KWDB's commit 3a3376f02).
    CopyHidesNeighbour,
    /// A receiver may keep the rows of an interrupted copy, and the ranges of a dropped database may get no new
    /// replica (replica_command.go).
    UnreliableSeriesMoves,
    /// After a column was dropped, a scan or a copy can turn the NULLs of a later column into zeros (fixed by KWDB's
    /// commit ca62b1bf2).
    FalsifiesNulls,
    /// If a device has more than 65,535 rows in memory, its copy keeps false counts and averages of each nullable
    /// column for good, although its values are right (observed on V3.2.1).
    CopiesFalseCounts,
    /// A receiver stores time-series rows uncompressed, until a compaction or a vacuum (ts_vgroup.cpp).
    UnpacksCopies,
    /// A receiver forgets which columns each device of a sparse table has used (ts_batch_data_worker.cpp).
    ForgetsUsedColumns,
}

impl Defect {
    /// Returns the first release that has it, and the first that has fixed it.
    const fn span(self) -> (Version, Option<Version>) {
        const ALWAYS: Version = Version::new(0, 0, 0);
        match self {
            Self::MountsSegments => (ALWAYS, Some(Version::new(3, 0, 0))),
            Self::CopyHidesNeighbour => (Version::new(3, 0, 0), Some(Version::new(3, 1, 0))),
            Self::UnreliableSeriesMoves => (ALWAYS, Some(Version::new(3, 2, 0))),
            Self::FalsifiesNulls | Self::CopiesFalseCounts => {
                (Version::new(3, 0, 0), Some(Version::new(3, 2, 2)))
            }
            Self::UnpacksCopies | Self::ForgetsUsedColumns => (Version::new(3, 2, 2), None),
        }
    }

    /// Returns the first release that has fixed it, if there is one.
    pub const fn fixed_in(self) -> Option<Version> {
        self.span().1
    }
}

/// How well the table describes a build.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Familiarity {
    Known,
    /// It differs from the newest known release only in its patch number, or in commits after that tag.
    LaterPatch,
    /// It has a higher major or minor number than any known release.
    Later(Version),
    /// Its tag is no release number.
    Unnumbered,
}

impl Familiarity {
    pub(crate) fn of_build(tag: &str) -> Self {
        let Ok(version) = Version::parse(tag) else { return Self::Unnumbered };
        if version < NEWEST || (version == NEWEST && !is_after_tag(tag)) {
            Self::Known
        } else if version.is_same_minor(NEWEST) {
            Self::LaterPatch
        } else {
            Self::Later(version)
        }
    }
}

/// Returns `true` for a build of a commit after a tag, which `git describe` names like `V3.2.1-28-ga5c90efc1`
/// (kwbase/Makefile).
fn is_after_tag(tag: &str) -> bool {
    let parts: Vec<&str> = tag.split('-').collect();
    parts.array_windows().any(|[count, hash]| count.parse::<u32>().is_ok() && hash.starts_with('g'))
}

/// The features, defaults and defects of one release. `Display` prints its number.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Capabilities(Version);

impl Capabilities {
    /// Returns the capabilities of `version`. An unknown one gets those of [`NEWEST`].
    pub fn of(version: Option<Version>) -> Self {
        Self(version.unwrap_or(NEWEST))
    }

    /// Returns the capabilities of a build tag, such as `V3.4.0`.
    pub fn of_build(tag: &str) -> Self {
        Self::of(Version::parse(tag).ok())
    }

    /// Returns `true` if the release has this feature.
    pub fn has(self, feature: Feature) -> bool {
        self.0 >= feature.since()
    }

    /// Returns `true` if the release has this defect.
    pub fn suffers(self, defect: Defect) -> bool {
        let (since, fixed_in) = defect.span();
        self.0 >= since && fixed_in.is_none_or(|fixed_in| self.0 < fixed_in)
    }

    /// Returns the best release that opens the stores of this one.
    pub(crate) fn best_upgrade(self) -> Version {
        if self.has(Feature::RenumberedStores) { NEWEST } else { Version::new(3, 2, 2) }
    }

    /// Returns the seconds until the liveness record of an unresponsive node expires.
    pub fn liveness_expiry_secs(self) -> u32 {
        self.changed_in(Version::new(3, 2, 1), 9, 15)
    }

    /// Returns the default of `kv.snapshot_recovery.max_rate`, in MiB/s.
    pub fn snapshot_mib_per_s(self) -> u32 {
        self.changed_in(Version::new(3, 2, 0), 8, 16)
    }

    /// Returns the default of `kv.queue.process.guaranteed_time_budget`.
    pub(crate) fn time_budget_secs(self) -> u32 {
        self.changed_in(Version::new(3, 2, 0), 60, 300)
    }

    /// Returns the default of `ts.raft_log.sync_period`.
    pub(crate) fn sync_period_secs(self) -> u32 {
        self.changed_in(Version::new(3, 2, 0), 10, 0)
    }

    fn changed_in(self, release: Version, before: u32, since: u32) -> u32 {
        if self.0 < release { before } else { since }
    }
}

impl fmt::Display for Capabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defect_ends_with_the_release_that_fixes_it() {
        let falsifies = |tag| Capabilities::of_build(tag).suffers(Defect::FalsifiesNulls);
        assert_eq!(["V2.2.2", "V3.0.0", "V3.2.1", "V3.2.2"].map(falsifies), [false, true, true, false]);
    }

    #[test]
    fn unknown_and_later_releases_keep_the_defects_that_no_release_has_fixed() {
        for tag in ["unknown", "V3.5.0"] {
            assert!(Capabilities::of_build(tag).suffers(Defect::UnpacksCopies), "{tag}");
        }
    }

    #[test]
    fn older_release_keeps_its_own_liveness_expiry() {
        assert_eq!(Capabilities::of_build("V3.1.0").liveness_expiry_secs(), 9);
    }

    #[test]
    fn no_upgrade_crosses_the_renumbering_of_stores() {
        assert_eq!(Capabilities::of_build("V3.1.0").best_upgrade(), Version::new(3, 2, 2));
        assert_eq!(Capabilities::of_build("V3.3.0").best_upgrade(), NEWEST);
    }

    #[test]
    fn builds_are_sorted_by_how_well_they_are_known() {
        for (tag, familiarity) in [
            ("V3.2.2", Familiarity::Known),
            ("V3.4.0", Familiarity::Known),
            ("V3.4.0-28-ga5c90efc1", Familiarity::LaterPatch),
            ("V3.4.1", Familiarity::LaterPatch),
            ("V3.5.0", Familiarity::Later(Version::new(3, 5, 0))),
            ("V4.0.0", Familiarity::Later(Version::new(4, 0, 0))),
            ("a5c90efc1", Familiarity::Unnumbered),
        ] {
            assert_eq!(Familiarity::of_build(tag), familiarity, "{tag}");
        }
    }
}
