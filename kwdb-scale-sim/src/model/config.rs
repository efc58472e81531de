//! Configuration of the model: seed, security, sizes and timings.

use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::topology::ClusterId;
use kwdb_scale_core::topology::release::{Capabilities, NEWEST};

/// The security mode of a node or a client. The string identifies the CAs that it trusts, and is either any
/// name or the content of a `ca.crt`. If there are several CAs, the issuer of its own certificate comes
/// first.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Security {
    /// `--insecure`.
    Insecure,
    /// Certificates of this CA.
    Ca(String),
}

impl Security {
    /// Returns `true` if certificates are used.
    pub fn is_secure(&self) -> bool {
        matches!(self, Self::Ca(_))
    }

    /// Returns `true` if two nodes accept each other's certificates.
    pub(crate) fn is_trusted_by(&self, other: &Self) -> bool {
        self.is_secure() == other.is_secure() && self.knows_issuer_of(other) && other.knows_issuer_of(self)
    }

    /// Returns `true` if this side trusts the issuer of the other's certificate, which is the other's first
    /// CA.
    fn knows_issuer_of(&self, other: &Self) -> bool {
        let trusted = self.authorities();
        other.authorities().first().is_none_or(|issuer| trusted.contains(issuer))
    }

    /// Returns `true` if a client and a node have a CA in common. The TLS handshake has already checked the
    /// client's certificate.
    pub(crate) fn shares_ca_with(&self, other: &Self) -> bool {
        let others = other.authorities();
        self == other || self.authorities().iter().any(|authority| others.contains(authority))
    }

    /// Returns each trusted CA: the certificates of a PEM text, or a plain name as it is.
    fn authorities(&self) -> Vec<&str> {
        let Self::Ca(text) = self else { return Vec::new() };
        let certificates = text.split_inclusive("-----END CERTIFICATE-----").map(str::trim);
        certificates.filter(|authority| !authority.is_empty()).collect()
    }
}

/// Configuration of a [`Cluster`](super::Cluster). The default is an insecure V3.4.0.
#[derive(Clone, Debug)]
pub struct Config {
    /// Seed for all of the model's randomness.
    pub seed: u64,
    /// The cluster's UUID. `None` derives it from the seed.
    pub cluster_id: Option<ClusterId>,
    /// Build tag of nodes that do not name their own.
    pub version: String,
    /// Security of the cluster. A node whose security differs never joins.
    pub security: Security,
    /// The time at which the virtual clock starts.
    pub base_time: Timestamp,
    /// Id of the first store. The default is 11, so that tests catch code that confuses store ids with node
    /// ids. Such code fails on clusters with several stores per node.
    pub first_store_id: u32,
    /// Size of every store's file system in bytes.
    pub store_capacity: u64,
    /// Bytes of that file system that other programs use.
    pub store_foreign: u64,
    /// The chance, from 0 to 1, that a time-series copy arrives short if it begins while the range's lease
    /// holder is not yet its Raft leader. With the default of 0, the leader follows the lease at once.
    pub short_copy_chance: f64,
    /// Periods and delays.
    pub timings: Timings,
}

impl Config {
    /// Returns the default configuration with the build tag, periods and rates of another release.
    pub fn release(tag: &str) -> Self {
        let capabilities = Capabilities::of_build(tag);
        let expiry = Duration::from_secs(u64::from(capabilities.liveness_expiry_secs()));
        let timings = Timings {
            liveness_expiry: expiry,
            heartbeat: expiry / 2,
            snapshot_bytes_per_second: u64::from(capabilities.snapshot_mib_per_s()) << 20,
            ..Timings::default()
        };
        Self { version: tag.to_owned(), timings, ..Self::default() }
    }

    pub(crate) fn capabilities(&self) -> Capabilities {
        Capabilities::of_build(&self.version)
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            seed: 1,
            cluster_id: None,
            version: NEWEST.to_string(),
            security: Security::Insecure,
            // This is 2026-11-23 12:54:00 UTC.
            base_time: Timestamp::UNIX_EPOCH + Duration::from_secs(1_795_438_440),
            // Store ids differ from node ids, so that tests catch code that confuses them.
            first_store_id: 11,
            // The disk has about 270 GB, of which other programs use 40 GB.
            store_capacity: 270_553_174_016,
            store_foreign: 40_000_000_000,
            short_copy_chance: 0.0,
            timings: Timings::default(),
        }
    }
}

/// The room that the clients leave for copies. The default is an idle cluster on fast machines.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Load {
    /// The time that a read takes while no replica is being copied.
    pub read: Duration,
    /// The time that each running copy adds to that.
    pub read_per_copy: Duration,
    /// The rate of relational copies, in bytes a second, above which their receiver commits slowly.
    pub spare_disk_rate: u64,
    /// The statements that each node is running at any time.
    pub waiting_clients: u64,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            read: Duration::from_millis(12),
            read_per_copy: Duration::from_micros(500),
            spare_disk_rate: u64::MAX,
            waiting_clients: 0,
        }
    }
}

/// Periods and delays, taken from the source of V3.2.1 or measured on it. For a pair, each value is drawn
/// uniformly between the two.
#[derive(Clone, Debug)]
pub struct Timings {
    /// Lifetime of a liveness record after a heartbeat (15 s; 9 s before V3.2.1).
    pub liveness_expiry: Duration,
    /// Time between heartbeats: half of the expiry.
    pub heartbeat: Duration,
    /// Time after a node's last gossip refresh until its `is_live` becomes false. A node refreshes four times
    /// in this period.
    pub client_gossip_ttl: Duration,
    /// Delay from the start of a process until it tries to join.
    pub boot: (Duration, Duration),
    /// Interval between a node's attempts to join.
    pub join_retry: Duration,
    /// Delay until a gateway learns of a new node.
    pub descriptor_lag: (Duration, Duration),
    /// Delay until a gateway sees a changed liveness record.
    pub liveness_lag: (Duration, Duration),
    /// Delay until a store gossips a changed replica count.
    pub store_gossip_lag: (Duration, Duration),
    /// A store gossips at least this often.
    pub store_gossip: Duration,
    /// Gossiped counts of a silent store fall to zero after this.
    pub store_gossip_ttl: Duration,
    /// Addresses of a silent node are forgotten after this.
    pub descriptor_ttl: Duration,
    /// A node writes its status this often.
    pub status: Duration,
    /// A scanner's pause before each replica (`KWBASE_SCAN_MAX_IDLE_TIME`). It is shortened if necessary to
    /// meet `scan_cycle`.
    pub scan_idle: Duration,
    /// Maximum time in which a scanner visits every replica of its store (`KWBASE_SCAN_INTERVAL`).
    pub scan_cycle: Duration,
    /// Duration of a replica change, excluding the transfer of data. Fitted to a measurement: on two cores,
    /// V3.2.1 moved 325 replicas in 19.1 s, three at a time, which is 176 ms each.
    pub change: (Duration, Duration),
    /// Transfer rate of a snapshot in bytes per second (16 MiB; 8 MiB before V3.2.0).
    pub snapshot_bytes_per_second: u64,
    /// Time for which a moved replica still counts in its old store's metrics.
    pub replica_gc: (Duration, Duration),
    /// Delay from the expiry of a dead node's lease until another node takes it.
    pub lease_takeover: (Duration, Duration),
    /// How long a drain waits for an open transaction (`server.shutdown.query_wait`).
    pub query_wait: Duration,
}

impl Default for Timings {
    fn default() -> Self {
        let millis = Duration::from_millis;
        let seconds = Duration::from_secs;
        Self {
            liveness_expiry: seconds(15),
            heartbeat: millis(7_500),
            client_gossip_ttl: seconds(4),
            // A pair is the shortest and the longest value of a random delay.
            boot: (millis(300), millis(900)),
            join_retry: seconds(1),
            descriptor_lag: (millis(200), millis(900)),
            liveness_lag: (millis(1), millis(25)),
            store_gossip_lag: (millis(200), millis(1_500)),
            store_gossip: seconds(60),
            store_gossip_ttl: seconds(120),
            descriptor_ttl: seconds(7_200),
            status: seconds(10),
            scan_idle: seconds(1),
            scan_cycle: seconds(600),
            change: (millis(70), millis(280)),
            snapshot_bytes_per_second: 16 << 20,
            replica_gc: (seconds(2), seconds(40)),
            lease_takeover: (millis(200), seconds(12)),
            query_wait: seconds(10),
        }
    }
}
