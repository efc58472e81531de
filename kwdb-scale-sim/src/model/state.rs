//! The parts of a cluster: disks, processes, members, stores and ranges.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kwdb_scale_core::rows::{RangeKind, StoreRow};
use kwdb_scale_core::start_command::SharedFlags;
use kwdb_scale_core::topology::{Address, Locality, NodeId, StartMode, StoreId};

use super::network::StaleGossip;
use super::time::Nanos;
use super::types::{NodeStart, Phase};

/// The contents of a store directory.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    /// Written before the node has joined; the only content of a store whose start failed.
    pub(crate) start_mode: Option<StartMode>,
    /// Identity, once bootstrapped.
    pub(crate) identity: Option<(NodeId, StoreId)>,
}

/// An operating-system process.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    pub(crate) number: u64,
    pub(crate) start: NodeStart,
    pub(crate) flags: SharedFlags,
    pub(crate) sql_address: Address,
    pub(crate) build: String,
    pub(crate) phase: Phase,
    pub(crate) node: Option<NodeId>,
    pub(crate) joined_at: Nanos,
    /// True once it has sent a heartbeat since it joined.
    pub(crate) has_sent_heartbeat: bool,
    /// Time at which a drain began and it started refusing new clients.
    pub(crate) refuses_since: Option<Nanos>,
    /// Time at which it stopped gossiping, because it froze, exited or was cut off.
    pub(crate) silent_since: Option<Nanos>,
    pub(crate) status: &'static str,
    pub(crate) frozen: bool,
    /// True while its writes to disk hang.
    pub(crate) stalled: bool,
    /// Set while it is cut off from the other nodes.
    pub(crate) stale_gossip: Option<StaleGossip>,
    /// True if `init` was run on it instead of joining, which made it a separate cluster.
    pub(crate) is_separate_cluster: bool,
    /// Time until which a client keeps a transaction open.
    pub(crate) transaction_until: Nanos,
}

impl Process {
    /// Returns `true` if the process has yet to join, and can still do so.
    pub(crate) fn tries_to_join(&self) -> bool {
        matches!(self.phase, Phase::Booting | Phase::Waiting) && !self.frozen && !self.is_separate_cluster
    }

    /// Returns `true` if the process has joined and is still running, even if it is draining.
    pub(crate) fn runs_as_node(&self) -> bool {
        matches!(self.phase, Phase::Serving | Phase::Draining)
    }

    pub(crate) fn hangs(&self) -> bool {
        self.frozen || self.stalled
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        self.stale_gossip.is_some()
    }

    pub(crate) fn is_running(&self) -> bool {
        !matches!(self.phase, Phase::Exited { .. })
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Liveness {
    pub(crate) epoch: i64,
    pub(crate) expiration: Nanos,
    pub(crate) draining: bool,
    pub(crate) decommissioning: bool,
    pub(crate) upgrading: bool,
    pub(crate) updated_at: Nanos,
}

/// A node that has joined the cluster at some time.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) liveness: Liveness,
    /// The record before the last change, which gateways still see for a moment.
    pub(crate) previous_liveness: Liveness,
    pub(crate) address: Address,
    pub(crate) sql_address: Address,
    pub(crate) locality: Locality,
    pub(crate) mode: StartMode,
    pub(crate) build: String,
    pub(crate) started_at: Nanos,
    /// The process that last ran as this node, by number.
    pub(crate) process: u64,
    pub(crate) stores: Vec<StoreId>,
    /// The rows last written to `kv_store_status`; empty before the first.
    pub(crate) status: Vec<StoreRow>,
}

#[derive(Clone, Debug)]
pub(crate) struct Store {
    pub(crate) id: StoreId,
    pub(crate) node: NodeId,
    /// Indices of the ranges that have a voter or a learner on this store.
    pub(crate) replicas: BTreeSet<usize>,
    /// Time at which it last lost a replica.
    pub(crate) last_removal_at: Nanos,
    pub(crate) leases: u32,
    pub(crate) bytes: u64,
    /// Gauge `ranges.underreplicated`.
    pub(crate) under_replicated: u32,
    /// Gauge `ranges.unavailable`.
    pub(crate) unavailable: u32,
    /// Replicas moved away whose data is not yet deleted.
    pub(crate) leftovers: u32,
    /// The files of time-series ranges that have moved away.
    pub(crate) old_files: Vec<OldFiles>,
    /// The room that received copies take beyond their compressed size.
    pub(crate) unpacked: Vec<OldFiles>,
    pub(crate) gossiped: Option<Gossiped>,
    pub(crate) gossip_pending: bool,
    /// Time of its last gossip. This survives a restart of its node.
    pub(crate) last_gossip: Option<Nanos>,
    pub(crate) scan: Scan,
    /// The replicate queue, by priority.
    pub(crate) queue: WorkQueue,
    /// The change that the queue waits for, by number.
    pub(crate) awaited_change: Option<u64>,
    /// The ranges that wait to be retried, because no store could take their new replica.
    pub(crate) purgatory: BTreeSet<usize>,
    /// True if copies of time-series ranges to this store fail.
    pub(crate) refuses_series: bool,
    /// True if a count of its time-series rows crashes its node.
    pub(crate) has_torn_files: bool,
    /// Time until which it is not a target, after a failed copy (`server.failed_reservation_timeout`).
    pub(crate) throttled_until: Nanos,
    /// Time at which the last of its queued incoming snapshots finishes.
    pub(crate) receives_until: Nanos,
    /// Time at which each replica has caught up after the last restart, by range id.
    pub(crate) catches_up_at: BTreeMap<u64, Nanos>,
}

impl Store {
    pub(crate) fn empty(id: StoreId, node: NodeId) -> Self {
        Self {
            id,
            node,
            replicas: BTreeSet::new(),
            last_removal_at: 0,
            leases: 0,
            bytes: 0,
            under_replicated: 0,
            unavailable: 0,
            leftovers: 0,
            old_files: Vec::new(),
            unpacked: Vec::new(),
            gossiped: None,
            gossip_pending: false,
            last_gossip: None,
            scan: Scan::default(),
            queue: WorkQueue::default(),
            awaited_change: None,
            purgatory: BTreeSet::new(),
            refuses_series: false,
            has_torn_files: false,
            throttled_until: 0,
            receives_until: 0,
            catches_up_at: BTreeMap::new(),
        }
    }

    pub(crate) fn disk_bytes(&self, now: Nanos) -> u64 {
        let kept = self.old_files.iter().chain(&self.unpacked).filter(|files| files.freed_at > now);
        self.bytes + kept.map(|files| files.bytes).sum::<u64>()
    }
}

/// Time-series files that only a vacuum frees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OldFiles {
    pub(crate) bytes: u64,
    pub(crate) freed_at: Nanos,
}

/// A scanner's progress through one cycle. Each cycle covers the replicas that existed when it began, in a
/// new random order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scan {
    /// Replicas still to visit. The next one is at the end.
    pub(crate) ahead: Vec<usize>,
    pub(crate) began: Nanos,
}

impl Scan {
    /// Takes the next replica to visit. Skips those that have left `replicas` since the cycle began.
    pub(crate) fn pop_next(&mut self, replicas: &BTreeSet<usize>) -> Option<usize> {
        while let Some(range) = self.ahead.pop() {
            if replicas.contains(&range) {
                return Some(range);
            }
        }
        None
    }
}

/// The priority of a range that is queued only to see whether it needs anything.
pub(crate) const ROUTINE_PRIORITY: u32 = 1;

/// A priority queue of ranges. Among equal priorities, the lowest range index comes first.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkQueue {
    by_range: BTreeMap<usize, u32>,
    by_priority: BTreeSet<(Reverse<u32>, usize)>,
}

impl WorkQueue {
    pub(crate) fn len(&self) -> usize {
        self.by_range.len()
    }

    /// Queues a range, or changes its priority if it is already queued.
    pub(crate) fn insert(&mut self, range: usize, priority: u32) {
        self.remove(range);
        self.by_range.insert(range, priority);
        self.by_priority.insert((Reverse(priority), range));
    }

    pub(crate) fn remove(&mut self, range: usize) {
        if let Some(priority) = self.by_range.remove(&range) {
            self.by_priority.remove(&(Reverse(priority), range));
        }
    }

    pub(crate) fn pop(&mut self) -> Option<usize> {
        let (_, range) = self.by_priority.pop_first()?;
        self.by_range.remove(&range);
        Some(range)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Gossiped {
    pub(crate) at: Nanos,
    pub(crate) ranges: u64,
    pub(crate) leases: u64,
}

/// A change of replicas under way.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Change {
    pub(crate) number: u64,
    pub(crate) add: StoreId,
    pub(crate) remove: Option<StoreId>,
    /// The store whose replicate queue started the change. `None` if a request or a statement did.
    pub(crate) queue: Option<StoreId>,
    pub(crate) began: Nanos,
    /// Time at which its snapshot finishes arriving.
    pub(crate) arrives: Nanos,
    /// True if `relocate_range` started it. No queue then looks at the range when it ends.
    pub(crate) is_relocation: bool,
    /// Set if the Raft leader sends a copy too.
    pub(crate) second_copy: Option<Shortfall>,
}

/// The state of a range's Raft group. See `idle`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Activity {
    /// Clients use the range, so it replaces a dead leader at once.
    Busy,
    Idle,
    /// Its leader died while it was idle.
    Asleep,
    Electing,
}

/// What a range adds to the gauges of the one store on which it counts.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct GaugeEntry {
    pub(crate) store: StoreId,
    pub(crate) is_under_replicated: bool,
    pub(crate) is_unavailable: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Range {
    pub(crate) id: u64,
    pub(crate) kind: RangeKind,
    pub(crate) start_key: String,
    /// Index into the tables; none for system key space.
    pub(crate) table: Option<usize>,
    pub(crate) partition: Option<String>,
    /// Named zone of system key space.
    pub(crate) zone: &'static str,
    pub(crate) voters: Vec<StoreId>,
    pub(crate) learners: Vec<StoreId>,
    /// The voters and learners that lack their time-series rows.
    pub(crate) lacking_rows: BTreeSet<StoreId>,
    /// Those of them whose rows wait in a temporary file, with the number of the process that wrote it.
    pub(crate) waiting_rows: BTreeMap<StoreId, usize>,
    pub(crate) leaseholder: Option<StoreId>,
    /// A former leaseholder, and the time until which it stays the Raft leader.
    pub(crate) late_leader: Option<(StoreId, Nanos)>,
    /// True if the leaseholder has restarted. The first replica that needs the lease then takes it.
    pub(crate) lease_lapsed: bool,
    pub(crate) activity: Activity,
    pub(crate) bytes: u64,
    pub(crate) change: Option<Change>,
    /// Index of the policy in force, see `zones`.
    pub(crate) policy: usize,
    pub(crate) gauge: Option<GaugeEntry>,
}

impl Range {
    pub(crate) fn replicas(&self) -> impl Iterator<Item = StoreId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    pub(crate) fn voters_except(&self, store: StoreId) -> Vec<StoreId> {
        self.voters.iter().copied().filter(|voter| *voter != store).collect()
    }

    pub(crate) fn is_leaderless(&self) -> bool {
        matches!(self.activity, Activity::Asleep | Activity::Electing)
    }

    /// Returns `true` if the lease queries list this range as a candidate for the replicate queue.
    pub(crate) fn may_be_queued(&self) -> bool {
        self.learners.is_empty() && self.kind != RangeKind::TimeSeries
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Table {
    pub(crate) id: u64,
    pub(crate) database: String,
    pub(crate) name: String,
    pub(crate) partitions: Vec<String>,
    pub(crate) hash_points: bool,
    /// Set if its database was dropped, to the newest node at that time. Later nodes never get the table.
    pub(crate) dropped_after: Option<NodeId>,
    /// The time for counting the rows of one replica.
    pub(crate) count_time: Nanos,
    /// The time for a copy of one range, besides that for its bytes.
    pub(crate) copy_time: Nanos,
    pub(crate) is_sparse: bool,
    /// A `NOT NULL` column before `reading` has been dropped.
    pub(crate) has_dropped_column: bool,
}

/// The fate of the rows of a second copy.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Shortfall {
    RowsWait,
    ForGood,
}
