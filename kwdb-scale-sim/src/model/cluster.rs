//! The cluster's state, its clock, and the events that happen as time passes.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::rows::{JobRow, StoreRow, StreamRow};
use kwdb_scale_core::start_command::SharedFlags;
use kwdb_scale_core::topology::{Address, ClusterId, NodeId, RangeId, StartMode, StoreId};

use super::config::{Config, Load};
use super::hold::Hold;
use super::network::Network;
use super::settings::ParsedSettings;
use super::state::{Disk, Gossiped, Member, Process, Range, Shortfall, Store, Table};
use super::time::{self, MILLISECOND, Nanos, Queue, Rng, nanos};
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
    RunQueue { process: usize, store: StoreId },
    /// A replica change finishes.
    Finish { range: usize, number: u64 },
    /// The Raft leader's own copy of a time-series range begins to arrive, and empties the new replica.
    SecondCopy { range: usize, store: StoreId, shortfall: Shortfall },
    /// A queue finds that the learner of its copy has been removed.
    LostCopyEnds { range: usize, number: u64, queue: StoreId },
    /// A store gossips its counts, because they have changed.
    GossipStore { process: usize, store: StoreId },
    /// A store gossips its counts, because its period is over.
    PeriodicGossip { process: usize, store: StoreId },
    /// All stores retry the ranges for which they found no target.
    RetryPurgatories,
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
    pub(crate) parsed_settings: ParsedSettings,
    pub(crate) jobs: Vec<JobRow>,
    /// The ids of the exports whose statement was interrupted.
    pub(crate) interrupted_exports: Vec<u64>,
    pub(crate) streams: BTreeMap<String, StreamRow>,
    pub(crate) pipes: BTreeMap<String, StreamRow>,
    /// The declared size of time-series rows divided by the size of their blocks.
    pub(crate) series_compression: u64,
    /// How long a store keeps the files of a time-series range that has left it.
    pub(crate) series_files_kept_for: Nanos,
    /// The time until which `VACUUM TS DATABASES` runs.
    pub(crate) vacuum_until: Nanos,
    pub(crate) connections_per_node: u64,
    pub(crate) load: Load,
    /// Flags of the next process at each RPC address, if they are not the defaults.
    pub(crate) start_flags: BTreeMap<Address, SharedFlags>,
    /// Attributes of all stores of the node at each RPC address.
    /// The nodes whose disks differ from [`Config::store_capacity`].
    pub(crate) disk_sizes: BTreeMap<Address, u64>,
    pub(crate) attributes: BTreeMap<Address, std::collections::BTreeSet<String>>,
    /// Number of nodes that are not marked as decommissioning, including dead ones.
    pub(crate) unmarked_nodes: usize,
    pub(crate) replicas_added: u64,
    pub(crate) hold: Option<Hold>,
    pub(crate) bytes_abandoned: u64,
    /// See [`take_weakened_ranges`](Self::take_weakened_ranges).
    pub(crate) weakened: BTreeMap<RangeId, Vec<NodeId>>,
    /// When a queue last removed a learner of each range, by range id.
    pub(crate) abandoned: std::collections::BTreeMap<u64, Nanos>,
    /// See [`shorten_next_copies`](Self::shorten_next_copies).
    pub(crate) copies_to_shorten: usize,
    /// The address and the start of each node process that has received SIGTERM.
    pub(crate) signalled: Vec<(Address, Timestamp)>,
    /// The time and the range of each row in `system.rangelog`, oldest first.
    pub(crate) range_log: Vec<(Nanos, RangeId)>,
    /// The ranges in which a scanner has found no work, since the last change that could give them some. Most
    /// simulated time passes at rest, where judging them again would be most of the model's cost.
    pub(crate) at_rest: Vec<bool>,
}

impl Cluster {
    /// Creates a model without any process. Its clock starts at the configuration's base time.
    pub fn new(config: Config) -> Self {
        const FIRST_USER_TABLE_ID: u64 = 78;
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
            next_table: FIRST_USER_TABLE_ID,
            next_change: 0,
            zones: super::zones::defaults(),
            policies: Vec::new(),
            databases: ["system", "defaultdb", "postgres"].map(str::to_owned).to_vec(),
            settings: super::settings::defaults(&config.version),
            stored_settings: BTreeMap::new(),
            parsed_settings: ParsedSettings::default(),
            jobs: Vec::new(),
            interrupted_exports: Vec::new(),
            streams: BTreeMap::new(),
            pipes: BTreeMap::new(),
            series_compression: 1,
            series_files_kept_for: 0,
            vacuum_until: 0,
            connections_per_node: 0,
            load: Load::default(),
            start_flags: BTreeMap::new(),
            disk_sizes: BTreeMap::new(),
            attributes: BTreeMap::new(),
            unmarked_nodes: 0,
            replicas_added: 0,
            hold: None,
            bytes_abandoned: 0,
            weakened: BTreeMap::new(),
            abandoned: Default::default(),
            copies_to_shorten: 0,
            signalled: Vec::new(),
            range_log: Vec::new(),
            at_rest: Vec::new(),
            config,
        };

        cluster.parsed_settings = ParsedSettings::of(&cluster.settings);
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
        // The caller may have changed anything.
        self.at_rest.clear();

        while let Some((at, event)) = self.events.pop_due(until) {
            self.now = self.now.max(at);
            if !self.is_routine(&event) {
                self.at_rest.clear();
            }
            self.handle(event);
        }
        self.now = self.now.max(until);
    }

    /// Advances the clock by `span`.
    pub fn advance(&mut self, span: Duration) {
        self.advance_to(self.timestamp(self.now + nanos(span)));
    }

    /// Moves the clock forward without simulating that time. Nothing ages, so use this only for a cluster at
    /// rest.
    pub fn skip(&mut self, span: Duration) {
        // Every time in the model is an offset from the base time, so all of them move with it.
        self.config.base_time = self.timestamp(nanos(span));
    }

    /// The cluster's UUID, once initialised.
    pub fn cluster_id(&self) -> Option<&ClusterId> {
        self.is_initialised().then_some(&self.cluster_id)
    }

    /// The cluster's start mode, once initialised.
    pub fn start_mode(&self) -> Option<&StartMode> {
        self.mode.as_ref()
    }

    pub(crate) fn is_initialised(&self) -> bool {
        self.mode.is_some()
    }

    pub(crate) fn timestamp(&self, at: Nanos) -> Timestamp {
        time::to_timestamp(self.config.base_time, at)
    }

    pub(crate) fn schedule_after(&mut self, delay: (Duration, Duration), event: Event) {
        let at = self.now + self.rng.between(delay);
        self.events.push(at, event);
    }

    /// Looks up a member. Node ids count from 1, in the order of joining.
    pub(crate) fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.get((node.0 as usize).checked_sub(1)?)
    }

    pub(crate) fn member_mut(&mut self, node: NodeId) -> Option<&mut Member> {
        self.members.get_mut((node.0 as usize).checked_sub(1)?)
    }

    /// Looks up a store. Store ids count up from the configured first one.
    pub(crate) fn store(&self, store: StoreId) -> Option<&Store> {
        self.stores.get(store.0.checked_sub(self.config.first_store_id)? as usize)
    }

    pub(crate) fn store_mut(&mut self, store: StoreId) -> Option<&mut Store> {
        self.stores.get_mut(store.0.checked_sub(self.config.first_store_id)? as usize)
    }

    pub(crate) fn node_of(&self, store: StoreId) -> Option<NodeId> {
        Some(self.store(store)?.node)
    }

    pub(crate) fn owner_of(&self, store: StoreId) -> Option<&Member> {
        self.member(self.node_of(store)?)
    }

    pub(crate) fn leaseholder_of(&self, range: usize) -> Option<StoreId> {
        self.ranges.get(range)?.leaseholder
    }

    pub(crate) fn policy_of(&self, range: usize) -> Option<&Policy> {
        self.policies.get(self.ranges.get(range)?.policy)
    }

    /// Returns the id of the node that a process runs as, once it has joined.
    pub(crate) fn node_run_by(&self, process: usize) -> Option<NodeId> {
        self.processes.get(process)?.node
    }

    /// The process of a node, if the other nodes can reach it.
    pub(crate) fn reachable_process(&self, node: NodeId) -> Option<&Process> {
        let process = self.processes.get(self.member(node)?.process as usize)?;
        (process.runs_as_node() && !process.hangs() && !process.is_cut_off()).then_some(process)
    }

    /// Returns `true` if the store's process is running, and neither frozen nor cut off. Raft depends on
    /// this, not on liveness.
    pub(crate) fn store_up(&self, store: StoreId) -> bool {
        self.node_of(store).is_some_and(|node| self.reachable_process(node).is_some())
    }

    /// Returns `true` if the node's liveness record has not expired. The allocator and the gauges depend on
    /// this.
    pub(crate) fn node_live(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| member.liveness.expiration > self.now)
    }

    pub(crate) fn store_live(&self, store: StoreId) -> bool {
        self.node_of(store).is_some_and(|node| self.node_live(node))
    }

    pub(crate) fn has_quorum(&self, range: &Range) -> bool {
        let up = range.voters.iter().filter(|store| self.store_up(**store)).count();
        up * 2 > range.voters.len()
    }

    /// Returns `true` if the meta, liveness and system ranges have a quorum. Nothing works without them. They
    /// are the first three ranges.
    pub(crate) fn system_available(&self) -> bool {
        self.is_initialised() && self.ranges.iter().take(3).all(|range| self.has_quorum(range))
    }

    /// Returns `true` unless the cluster is multi-replica. No replica then moves by itself (KWDB's "MPP
    /// mode").
    pub(crate) fn is_single_replica(&self) -> bool {
        !matches!(self.mode, Some(StartMode::MultiReplica))
    }

    /// Returns `true` if the event cannot give the allocator work. A scan that moves a lease, and a first
    /// heartbeat, end the rest themselves.
    fn is_routine(&self, event: &Event) -> bool {
        match *event {
            Event::Scan { .. } | Event::Status { .. } | Event::PeriodicGossip { .. } => true,
            Event::Heartbeat { process } => {
                self.node_run_by(process).is_some_and(|node| self.node_live(node))
            }
            Event::Expiry { node, .. } => self.node_live(node),
            _ => false,
        }
    }

    fn handle(&mut self, event: Event) {
        if !self.may_handle(&event) {
            return self.events.push(self.now + nanos(Duration::from_secs(1)), event);
        }

        match event {
            Event::Join { process } => self.try_join(process),
            Event::Heartbeat { process } => self.heartbeat(process),
            Event::Expiry { node, at } => self.expire_liveness(node, at),
            Event::Status { process } => self.write_status(process),
            Event::Scan { process, store } => self.scan(process, store),
            Event::RunQueue { process, store } => self.run_replicate_queue(process, store),
            Event::Finish { range, number } => self.finish_change(range, number),
            Event::SecondCopy { range, store, shortfall } => {
                self.receive_second_copy(range, store, shortfall)
            }
            Event::LostCopyEnds { range, number, queue } => self.end_lost_copy(range, number, queue),
            Event::GossipStore { process, store } => self.gossip_store(process, store),
            Event::PeriodicGossip { process, store } => self.gossip_periodically(process, store),
            Event::RetryPurgatories => self.retry_purgatories(),
            Event::ReplicaGc { store } => self.delete_leftover(store),
            Event::Takeover { range } => self.take_over_lease(range, None),
            Event::Elected { range } => self.finish_election(range),
            Event::SystemSplit => self.split_system_ranges(),
            Event::Stopping { process } => self.finish_graceful_stop(process),
            Event::Retransmit => self.retransmit(),
            Event::Exit { process, code } => self.exit(process, code, String::new()),
        }
    }

    pub(crate) fn is_working_node(&self, process: usize) -> bool {
        self.processes.get(process).is_some_and(|process| process.runs_as_node() && !process.hangs())
    }

    /// Deletes the data of one replica that has moved away from a store.
    fn delete_leftover(&mut self, store: StoreId) {
        if self.store_up(store)
            && let Some(store) = self.store_mut(store)
        {
            store.leftovers = store.leftovers.saturating_sub(1);
        }
    }

    /// Renews the liveness record of a process's node, and schedules the next heartbeat.
    fn heartbeat(&mut self, process: usize) {
        if !self.is_working_node(process) {
            return;
        }
        let Some(node) = self.node_run_by(process) else { return };
        if !self.system_available() || self.is_cut_off(node) {
            // The heartbeat needs a quorum. Retry in a second.
            self.events.push(self.now + nanos(Duration::from_secs(1)), Event::Heartbeat { process });
            return;
        }

        let Some(sender) = self.processes.get_mut(process) else { return };
        let is_first = !sender.has_sent_heartbeat;
        sender.has_sent_heartbeat = true;

        let was_live = self.node_live(node);
        let expiration = self.now + nanos(self.config.timings.liveness_expiry);
        // The write takes 1 to 31 ms.
        let written_at = self.now + MILLISECOND + self.rng.next() % (30 * MILLISECOND);

        let Some(member) = self.member_mut(node) else { return };
        member.previous_liveness = member.liveness.clone();
        member.liveness.expiration = expiration;
        member.liveness.updated_at = written_at;
        // A restart or an expired record begins a new epoch.
        if is_first || !was_live {
            member.liveness.epoch += 1;
        }
        // A restart clears the draining flag.
        if is_first {
            member.liveness.draining = false;
        }

        self.events.push(expiration, Event::Expiry { node, at: expiration });
        self.events.push(self.now + nanos(self.config.timings.heartbeat), Event::Heartbeat { process });

        if is_first {
            self.at_rest.clear();
            self.lapse_leases(node);
        }
        if !was_live {
            self.update_all_gauges();
        }
    }

    /// Lets other nodes take over the leases of a node, unless it has renewed the record that expires `at`.
    fn expire_liveness(&mut self, node: NodeId, at: Nanos) {
        let Some(member) = self.member(node) else { return };
        if member.liveness.expiration != at {
            return;
        }

        let leased = self.ranges_leased_by(member);
        if !leased.is_empty() && self.system_available() {
            let write_delay = 140 * MILLISECOND;
            // Before taking over a lease, a node invalidates it by incrementing the old holder's epoch.
            let written_at = self.now + write_delay;
            if let Some(member) = self.member_mut(node) {
                member.previous_liveness = member.liveness.clone();
                member.liveness.epoch += 1;
                member.liveness.updated_at = written_at;
            }
        }

        for range in leased {
            self.schedule_after(self.config.timings.lease_takeover, Event::Takeover { range });
        }
        self.update_all_gauges();
    }

    fn ranges_leased_by(&self, member: &Member) -> Vec<usize> {
        let stores = member.stores.iter().filter_map(|id| self.store(*id));
        let ranges = stores.flat_map(|store| store.replicas.iter().copied());
        ranges
            .filter(|range| self.leaseholder_of(*range).is_some_and(|store| member.stores.contains(&store)))
            .collect()
    }

    /// Writes a node's rows of `kv_store_status`, and schedules the next write.
    fn write_status(&mut self, process: usize) {
        if !self.is_working_node(process) {
            return;
        }
        self.events.push(self.now + nanos(self.config.timings.status), Event::Status { process });

        let Some(node) = self.node_run_by(process) else { return };
        if !self.system_available() || self.is_cut_off(node) {
            return;
        }

        let Some(member) = self.member(node) else { return };
        let stores = member.stores.iter().filter_map(|id| self.store(*id));
        let rows = stores.map(|store| self.store_status_row(member, store)).collect();
        if let Some(member) = self.member_mut(node) {
            member.status = rows;
        }
    }

    /// Returns a store's row of `kv_store_status`. Some values are zero for a while after the node's start.
    fn store_status_row(&self, member: &Member, store: &Store) -> StoreRow {
        // The first row is written before the gauges are first computed.
        let uptime = self.now.saturating_sub(member.started_at);
        let has_gauges = uptime > nanos(Duration::from_secs(5));
        let has_measured_disk = uptime > nanos(Duration::from_secs(60));
        let gauge = |value: u32| Some(if has_gauges { u64::from(value) } else { 0 });

        let capacity = self.disk_size(&member.address);
        let used = store.disk_bytes(self.now);
        StoreRow {
            node_id: member.id,
            store_id: store.id,
            capacity: Some(capacity),
            available: Some(capacity.saturating_sub(self.config.store_foreign).saturating_sub(used)),
            used: Some(if has_measured_disk { used } else { 0 }),
            // Leftovers are replicas that have moved away, but whose data is not yet deleted.
            range_count: Some(store.replicas.len() as u64 + u64::from(store.leftovers)),
            lease_count: gauge(store.leases),
            ranges_unavailable: gauge(store.unavailable),
            ranges_underreplicated: gauge(store.under_replicated),
            replicate_purgatory: Some(store.purgatory.len() as u64),
            replicate_pending: Some(store.queue.len() as u64),
            updated_at: Some(self.now()),
            started_at: Some(self.timestamp(member.started_at)),
            node_address: Some(member.address.clone()),
        }
    }

    fn gossip_periodically(&mut self, process: usize, store: StoreId) {
        if !self.is_working_node(process) {
            return;
        }

        let next_at = self.now + nanos(self.config.timings.store_gossip);
        self.events.push(next_at, Event::PeriodicGossip { process, store });
        self.gossip_store(process, store);
    }

    /// Publishes a store's current numbers of replicas and leases to the other nodes.
    fn gossip_store(&mut self, process: usize, store: StoreId) {
        if !self.is_working_node(process) || !self.store_up(store) {
            return;
        }

        let now = self.now;
        let Some(store) = self.store_mut(store) else { return };
        let is_first = store.gossiped.is_none();
        store.gossip_pending = false;
        store.last_gossip = Some(now);
        store.gossiped =
            Some(Gossiped { at: now, ranges: store.replicas.len() as u64, leases: u64::from(store.leases) });

        if is_first {
            // A new store is available, so retry the ranges in purgatory.
            self.events.push(now, Event::RetryPurgatories);
        }
    }
}

/// Derives a version 4 UUID from the seed.
pub(crate) fn uuid(seed: u64) -> ClusterId {
    let high = time::hash(seed, 1, 0);
    let low = time::hash(seed, 2, 0);
    // The literal 4 is the UUID's version, and the bit 0x8000 its variant.
    ClusterId::new(format!(
        "{:08x}-{:04x}-4{:03x}-{:04x}-{:012x}",
        high >> 32,
        (high >> 16) & 0xffff,
        high & 0xfff,
        0x8000 | (low >> 48) & 0x3fff,
        low & 0xffff_ffff_ffff
    ))
}
