//! The cluster's state, its clock, and the events that happen as time passes.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::rows::{JobRow, StoreRow, StreamRow};
use kwdb_scale_core::start_command::SharedFlags;
use kwdb_scale_core::topology::{Address, ClusterId, NodeId, RangeId, StartMode, StoreId};

use super::config::Config;
use super::network::Network;
use super::settings::ReadSettings;
use super::state::{Disk, Gossiped, Member, Process, Range, Store, Table};
use super::time::{self, Nanos, Queue, Rng, nanos};
use super::types::ZoneTarget;
use super::zones::{Policy, ZoneConfig};

/// A scheduled event. Events of a process carry its number, so that they are ignored once it has exited.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Event {
    /// A process tries to join.
    Join { process: usize },
    /// A node renews its liveness record.
    Heartbeat { process: usize },
    /// A liveness record expires, unless it has been renewed.
    Expiry { node: NodeId, at: Nanos },
    /// A node writes its status.
    Status { process: usize },
    /// A store's scanner visits its next replica.
    Scan { process: usize, store: StoreId },
    /// A store's replicate queue takes the next range.
    Work { process: usize, store: StoreId },
    /// A replica change finishes.
    Finish { range: usize, number: u64 },
    /// A store gossips its counts.
    GossipStore { process: usize, store: StoreId, periodic: bool },
    /// All stores retry the ranges for which they found no target.
    Purgatory,
    /// The data of a moved replica is deleted.
    ReplicaGc { store: StoreId },
    /// Another replica takes the lease of a node that is no longer live.
    Takeover { range: usize },
    /// A range that was woken has elected a leader.
    Elected { range: usize },
    /// The ranges of a fresh cluster split to their final number.
    SystemSplit,
    /// A graceful stop makes progress.
    Stopping { process: usize },
    /// The calls that a cut link has held up arrive.
    Retransmit,
    /// A process exits.
    Exit { process: usize, code: i32 },
}

/// A simulated KWDB cluster. See the [module](super) for an overview of its methods.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub(crate) config: Config,
    pub(crate) now: Nanos,
    pub(crate) rng: Rng,
    pub(crate) events: Queue<Event>,
    pub(crate) cluster_id: ClusterId,
    /// The cluster's start mode, once initialised.
    pub(crate) mode: Option<StartMode>,
    pub(crate) disks: BTreeMap<String, Disk>,
    pub(crate) processes: Vec<Process>,
    pub(crate) network: Network,
    pub(crate) members: Vec<Member>,
    pub(crate) stores: Vec<Store>,
    pub(crate) ranges: Vec<Range>,
    pub(crate) tables: Vec<Table>,
    pub(crate) next_table: u64,
    pub(crate) next_change: u64,
    pub(crate) zones: BTreeMap<ZoneTarget, ZoneConfig>,
    pub(crate) policies: Vec<Policy>,
    pub(crate) databases: Vec<String>,
    pub(crate) settings: BTreeMap<String, String>,
    /// The rows of `system.settings`.
    pub(crate) stored_settings: BTreeMap<String, String>,
    pub(crate) read_settings: ReadSettings,
    pub(crate) jobs: Vec<JobRow>,
    /// The ids of the exports whose statement was interrupted.
    pub(crate) interrupted_exports: Vec<u64>,
    pub(crate) streams: BTreeMap<String, StreamRow>,
    /// The declared size of time-series rows divided by the size of their blocks.
    pub(crate) series_compression: u64,
    /// How long a store keeps the files of a time-series range that has left it.
    pub(crate) series_files_kept_for: Nanos,
    /// The time until which `VACUUM TS DATABASES` runs.
    pub(crate) vacuum_until: Nanos,
    pub(crate) connections_per_node: u64,
    /// Flags of the next process at each RPC address, if they are not the defaults.
    pub(crate) start_flags: BTreeMap<Address, SharedFlags>,
    /// Attributes of all stores of the node at each RPC address.
    pub(crate) attributes: BTreeMap<Address, std::collections::BTreeSet<String>>,
    /// Number of nodes that are not marked as decommissioning, including dead ones.
    pub(crate) counted_nodes: usize,
    pub(crate) replicas_added: u64,
    pub(crate) bytes_abandoned: u64,
    /// See [`take_weakened_ranges`](Self::take_weakened_ranges).
    pub(crate) weakened: BTreeMap<RangeId, Vec<NodeId>>,
    /// When a queue last removed a learner of each range, by range id.
    pub(crate) abandoned: std::collections::BTreeMap<u64, Nanos>,
}

impl Cluster {
    /// Creates a model without any process. Its clock starts at the configuration's base time.
    pub fn new(config: Config) -> Self {
        let cluster_id = config.cluster_id.clone().unwrap_or_else(|| uuid(config.seed));
        let mut cluster = Self {
            now: 0,
            rng: Rng::new(config.seed),
            events: Queue::new(),
            cluster_id,
            mode: None,
            disks: BTreeMap::new(),
            processes: Vec::new(),
            network: Network::default(),
            members: Vec::new(),
            stores: Vec::new(),
            ranges: Vec::new(),
            tables: Vec::new(),
            next_table: 78,
            next_change: 0,
            zones: super::zones::defaults(),
            policies: Vec::new(),
            databases: ["system", "defaultdb", "postgres"].map(str::to_owned).to_vec(),
            settings: super::settings::defaults(&config.version),
            stored_settings: BTreeMap::new(),
            read_settings: ReadSettings::default(),
            jobs: Vec::new(),
            interrupted_exports: Vec::new(),
            streams: BTreeMap::new(),
            series_compression: 1,
            series_files_kept_for: 0,
            vacuum_until: 0,
            connections_per_node: 0,
            start_flags: BTreeMap::new(),
            attributes: BTreeMap::new(),
            counted_nodes: 0,
            replicas_added: 0,
            bytes_abandoned: 0,
            weakened: BTreeMap::new(),
            abandoned: Default::default(),
            config,
        };
        cluster.read_settings = ReadSettings::of(&cluster.settings);
        cluster.refresh_policies();
        cluster
    }

    /// Returns the model's configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the current virtual time.
    pub fn now(&self) -> Timestamp {
        self.timestamp(self.now)
    }

    /// Processes all events up to `until` and sets the clock to it. A time in the past has no effect.
    pub fn advance_to(&mut self, until: Timestamp) {
        let until = time::from_timestamp(self.config.base_time, until);
        while let Some((at, event)) = self.events.pop_due(until) {
            self.now = self.now.max(at);
            self.handle(event);
        }
        self.now = self.now.max(until);
    }

    /// Advances the clock by `span`.
    pub fn advance(&mut self, span: Duration) {
        self.advance_to(self.timestamp(self.now + nanos(span)));
    }

    /// Moves the clock forward without simulating that time. Nothing ages, so use this only for a cluster at rest.
    #[doc(hidden)]
    pub fn skip(&mut self, span: Duration) {
        self.config.base_time = self.timestamp(nanos(span));
    }

    /// The cluster's UUID, once initialised.
    pub fn cluster_id(&self) -> Option<&ClusterId> {
        self.mode.as_ref().map(|_| &self.cluster_id)
    }

    /// The cluster's start mode, once initialised.
    pub fn start_mode(&self) -> Option<&StartMode> {
        self.mode.as_ref()
    }

    pub(crate) fn timestamp(&self, at: Nanos) -> Timestamp {
        time::to_timestamp(self.config.base_time, at)
    }

    pub(crate) fn after(&mut self, delay: (Duration, Duration), event: Event) {
        let at = self.now + self.rng.between(delay);
        self.events.push(at, event);
    }

    pub(crate) fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.get((node.0 as usize).checked_sub(1)?)
    }

    pub(crate) fn member_mut(&mut self, node: NodeId) -> Option<&mut Member> {
        self.members.get_mut((node.0 as usize).checked_sub(1)?)
    }

    pub(crate) fn store(&self, store: StoreId) -> Option<&Store> {
        self.stores.get(store.0.checked_sub(self.config.first_store_id)? as usize)
    }

    pub(crate) fn store_mut(&mut self, store: StoreId) -> Option<&mut Store> {
        self.stores.get_mut(store.0.checked_sub(self.config.first_store_id)? as usize)
    }

    pub(crate) fn node_of(&self, store: StoreId) -> Option<NodeId> {
        self.store(store).map(|s| s.node)
    }

    /// The process of a node, if the other nodes can reach it.
    pub(crate) fn process_of(&self, node: NodeId) -> Option<&Process> {
        let process = self.processes.get(self.member(node)?.process as usize)?;
        (process.is_node() && !process.hangs() && process.stale_gossip.is_none()).then_some(process)
    }

    /// Returns `true` if the store's process is running, and neither frozen nor cut off. Raft depends on this, not on
    /// liveness.
    pub(crate) fn store_up(&self, store: StoreId) -> bool {
        self.node_of(store).is_some_and(|n| self.process_of(n).is_some())
    }

    /// Returns `true` if the node's liveness record has not expired. The allocator and the gauges depend on
    /// this.
    pub(crate) fn node_live(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|m| m.liveness.expiration > self.now)
    }

    pub(crate) fn store_live(&self, store: StoreId) -> bool {
        self.node_of(store).is_some_and(|n| self.node_live(n))
    }

    pub(crate) fn has_quorum(&self, range: &Range) -> bool {
        let up = range.voters.iter().filter(|s| self.store_up(**s)).count();
        up * 2 > range.voters.len()
    }

    /// Returns `true` if the meta, liveness and system ranges have a quorum. Nothing works without them.
    pub(crate) fn system_available(&self) -> bool {
        self.mode.is_some() && self.ranges.iter().take(3).all(|r| self.has_quorum(r))
    }

    /// Returns `true` unless the cluster is multi-replica. In MPP mode no replica moves automatically.
    pub(crate) fn is_mpp(&self) -> bool {
        !matches!(self.mode, Some(StartMode::MultiReplica))
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Join { process } => self.try_join(process),
            Event::Heartbeat { process } => self.heartbeat(process),
            Event::Expiry { node, at } => self.expiry(node, at),
            Event::Status { process } => self.write_status(process),
            Event::Scan { process, store } => self.scan(process, store),
            Event::Work { process, store } => self.work(process, store),
            Event::Finish { range, number } => self.finish(range, number),
            Event::GossipStore { process, store, periodic } => self.gossip_store(process, store, periodic),
            Event::Purgatory => self.retry_purgatories(),
            Event::ReplicaGc { store } => {
                if self.store_up(store)
                    && let Some(s) = self.store_mut(store)
                {
                    s.leftovers = s.leftovers.saturating_sub(1);
                }
            }
            Event::Takeover { range } => self.takeover(range, None),
            Event::Elected { range } => self.finish_election(range),
            Event::SystemSplit => self.system_split(),
            Event::Stopping { process } => self.stopping(process),
            Event::Retransmit => self.retransmit(),
            Event::Exit { process, code } => self.exit(process, code, String::new()),
        }
    }

    /// Returns `true` if `process` has joined as a node and does not hang.
    pub(crate) fn works(&self, process: usize) -> bool {
        self.processes.get(process).is_some_and(|p| p.is_node() && !p.hangs())
    }

    fn heartbeat(&mut self, process: usize) {
        let Some(p) = self.processes.get(process).filter(|p| p.is_node() && !p.hangs()) else { return };
        let Some(node) = p.node else { return };
        let first = !p.has_beaten;
        let expiry = nanos(self.config.timings.liveness_expiry);
        if !self.system_available() || self.is_cut_off(node) {
            // The heartbeat needs a quorum. Retry in a second.
            self.events.push(self.now + nanos(Duration::from_secs(1)), Event::Heartbeat { process });
            return;
        }
        if let Some(p) = self.processes.get_mut(process) {
            p.has_beaten = true;
        }
        let now = self.now;
        let written = now + 1_000_000 + self.rng.next() % 30_000_000;
        let Some(member) = self.member_mut(node) else { return };
        let was_live = member.liveness.expiration > now;
        member.before = member.liveness.clone();
        if first || !was_live {
            member.liveness.epoch += 1;
        }
        member.liveness.expiration = now + expiry;
        member.liveness.updated_at = written;
        // A restart clears the draining flag.
        if first {
            member.liveness.draining = false;
        }
        self.events.push(now + expiry, Event::Expiry { node, at: now + expiry });
        self.events.push(now + nanos(self.config.timings.heartbeat), Event::Heartbeat { process });
        if first {
            self.lapse_leases(node);
        }
        if !was_live {
            self.gauge_all();
        }
    }

    fn expiry(&mut self, node: NodeId, at: Nanos) {
        let Some(member) = self.member(node).filter(|m| m.liveness.expiration == at) else { return };
        let leases: Vec<usize> = member
            .stores
            .iter()
            .filter_map(|s| self.store(*s))
            .flat_map(|s| s.replicas.iter().copied())
            .filter(|r| {
                let holder = self.ranges.get(*r).and_then(|r| r.leaseholder);
                holder.is_some_and(|h| self.node_of(h) == Some(node))
            })
            .collect();
        let delay = self.config.timings.lease_takeover;
        if !leases.is_empty() && self.system_available() {
            // Before taking over a lease, a node invalidates it by incrementing the old holder's epoch.
            let at = self.now + 140_000_000;
            if let Some(m) = self.member_mut(node) {
                m.before = m.liveness.clone();
                m.liveness.epoch += 1;
                m.liveness.updated_at = at;
            }
        }
        for range in leases {
            self.after(delay, Event::Takeover { range });
        }
        self.gauge_all();
    }

    fn write_status(&mut self, process: usize) {
        if !self.works(process) {
            return;
        }
        self.events.push(self.now + nanos(self.config.timings.status), Event::Status { process });
        let Some(node) = self.processes.get(process).and_then(|p| p.node) else { return };
        if !self.system_available() || self.is_cut_off(node) {
            return;
        }
        let Some(member) = self.member(node) else { return };
        // The first row is written before the gauges are first computed.
        let age = self.now.saturating_sub(member.started_at);
        let counted = age > nanos(Duration::from_secs(5));
        let sized = age > nanos(Duration::from_secs(60));
        let (now, started_at) = (self.timestamp(self.now), self.timestamp(member.started_at));
        let capacity = self.config.store_capacity;
        let foreign = self.config.store_foreign;
        let gauge = |n: u32| Some(if counted { u64::from(n) } else { 0 });
        let rows = member
            .stores
            .iter()
            .filter_map(|id| self.store(*id))
            .map(|s| StoreRow {
                node_id: node,
                store_id: s.id,
                capacity: Some(capacity),
                available: Some(capacity.saturating_sub(foreign).saturating_sub(s.disk_bytes(self.now))),
                used: Some(if sized { s.disk_bytes(self.now) } else { 0 }),
                range_count: Some(s.replicas.len() as u64 + u64::from(s.leftovers)),
                lease_count: gauge(s.leases),
                ranges_unavailable: gauge(s.unavailable),
                ranges_underreplicated: gauge(s.under_replicated),
                replicate_purgatory: Some(s.purgatory.len() as u64),
                replicate_pending: Some(s.queue.len() as u64),
                updated_at: Some(now),
                started_at: Some(started_at),
                node_address: Some(member.address.clone()),
            })
            .collect();
        if let Some(member) = self.member_mut(node) {
            member.status = rows;
        }
    }

    fn gossip_store(&mut self, process: usize, store: StoreId, periodic: bool) {
        if !self.works(process) {
            return;
        }
        let now = self.now;
        if periodic {
            let at = now + nanos(self.config.timings.store_gossip);
            self.events.push(at, Event::GossipStore { process, store, periodic });
        }
        if !self.store_up(store) {
            return;
        }
        let Some(s) = self.store_mut(store) else { return };
        let fresh = s.gossiped.is_none();
        s.gossip_pending = false;
        s.last_gossip = Some(now);
        s.gossiped = Some(Gossiped { at: now, ranges: s.replicas.len() as u64, leases: u64::from(s.leases) });
        if fresh {
            // A new store is available, so retry the ranges in purgatory.
            self.events.push(now, Event::Purgatory);
        }
    }
}

/// Derives a version 4 UUID from the seed.
pub(crate) fn uuid(seed: u64) -> ClusterId {
    let (a, b) = (time::hash(seed, 1, 0), time::hash(seed, 2, 0));
    ClusterId::new(format!(
        "{:08x}-{:04x}-4{:03x}-{:04x}-{:012x}",
        a >> 32,
        (a >> 16) & 0xffff,
        a & 0xfff,
        0x8000 | (b >> 48) & 0x3fff,
        b & 0xffff_ffff_ffff
    ))
}
