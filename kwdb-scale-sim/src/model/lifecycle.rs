//! Processes: start, join, `init`, stop, kill, freeze; and what they leave on disk.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::topology::{Address, ClusterId, Locality, NodeId, StartMode, StoreId};

use super::cluster::{Cluster, Event};
use super::config::Security;
use super::state::{Disk, Liveness, Member, Process, Store};
use super::time::{MILLISECOND, nanos};
use super::types::{Health, NodeStart, Phase, ProcessView, RpcError, StartError, StartReply};

impl Cluster {
    /// Starts a process. It listens immediately and tries to join a moment later. Use
    /// [`process`](Self::process) to see the outcome.
    ///
    /// # Errors
    /// Fails if the process would exit before it tries to join.
    pub fn start_node(&mut self, start: NodeStart) -> Result<StartReply, StartError> {
        self.check_resources_are_free(&start)?;
        if start.mode == StartMode::SingleNode && !start.join.is_empty() {
            return Err(StartError::JoinSingleNode);
        }
        self.check_store_contents(&start)?;

        let number = self.processes.len();
        self.processes.push(Process {
            number: number as u64,
            sql_address: start.sql_address.clone().unwrap_or_else(|| start.address.clone()),
            build: start.build.clone().unwrap_or_else(|| self.config.version.clone()),
            flags: self.start_flags(&start.address),
            phase: Phase::Booting,
            node: None,
            joined_at: 0,
            has_sent_heartbeat: false,
            refuses_since: None,
            silent_since: None,
            status: "",
            frozen: false,
            stalled: false,
            stale_gossip: None,
            is_separate_cluster: false,
            transaction_until: 0,
            start,
        });
        self.schedule_after(self.config.timings.boot, Event::Join { process: number });

        // `start --background` returns after two seconds at most, even if the node has not joined.
        let ready_at = self.timestamp(self.now + nanos(Duration::from_secs(2)));
        Ok(StartReply { process: number as u64, ready_at })
    }

    /// Checks that a start has a store, and that no running process uses its addresses or its stores.
    fn check_resources_are_free(&self, start: &NodeStart) -> Result<(), StartError> {
        let addresses = [Some(&start.address), start.sql_address.as_ref(), start.http_address.as_ref()];
        if let Some(address) = addresses.into_iter().flatten().find(|address| self.listening(address)) {
            return Err(StartError::AddressInUse(address.clone()));
        }

        if start.stores.is_empty() {
            return Err(StartError::NoStore);
        }
        if let Some(store) = start.stores.iter().find(|store| self.store_user(store).is_some()) {
            return Err(StartError::StoreInUse(store.clone()));
        }
        Ok(())
    }

    /// Checks that the stores are fresh, or else all those of one node that ran in the same mode.
    fn check_store_contents(&self, start: &NodeStart) -> Result<(), StartError> {
        let owners: BTreeSet<NodeId> =
            start.stores.iter().filter_map(|store| self.node_on_disk(store)).collect();
        let Some(owner) = owners.first() else {
            let founds_second_cluster = start.join.is_empty() && self.is_initialised();
            return if founds_second_cluster { Err(StartError::SecondCluster) } else { Ok(()) };
        };

        let has_all_stores =
            self.member(*owner).is_some_and(|member| member.stores.len() <= start.stores.len());
        if owners.len() > 1 || !has_all_stores {
            return Err(StartError::StoresDisagree);
        }

        let stored_mode = self.mode_on_disk(start).ok_or(StartError::NoStartMode)?;
        if stored_mode != start.mode {
            return Err(StartError::StartMode { is: start.mode.clone(), should: stored_mode });
        }
        Ok(())
    }

    fn node_on_disk(&self, store: &str) -> Option<NodeId> {
        let (node, _) = self.disks.get(store)?.identity?;
        Some(node)
    }

    /// Returns the content of the file `kwbase.start_mode` in the first store directory.
    fn mode_on_disk(&self, start: &NodeStart) -> Option<StartMode> {
        self.disks.get(start.stores.first()?)?.start_mode.clone()
    }

    /// The process that last ran at this address (RPC, SQL or HTTP).
    pub fn process(&self, address: &Address) -> Option<ProcessView> {
        let process = self.processes.iter().rev().find(|process| listens_at(process, address))?;
        Some(ProcessView {
            process: process.number,
            phase: process.phase.clone(),
            node: process.node,
            address: process.start.address.clone(),
            sql_address: process.sql_address.clone(),
            http_address: process.start.http_address.clone(),
            mode: process.start.mode.clone(),
            build: process.build.clone(),
            security: process.start.security.clone(),
            status: process.status,
            frozen: process.frozen,
        })
    }

    /// Returns `true` if a process listens at this address.
    pub fn listening(&self, address: &Address) -> bool {
        self.running_process(address).is_some()
    }

    /// Returns the number of the running process that listens at this address.
    pub(crate) fn running_process(&self, address: &Address) -> Option<usize> {
        self.processes.iter().rposition(|process| process.is_running() && listens_at(process, address))
    }

    /// Returns the response to `/health`, or with `ready` to `/health?ready=1`. Returns `None` if the process
    /// is down or frozen.
    pub fn health(&self, address: &Address, ready: bool) -> Option<Health> {
        let process = self.processes.get(self.running_process(address)?).filter(|process| !process.frozen)?;
        if !ready {
            return Some(Health::Ok);
        }
        Some(match process.phase {
            Phase::Booting | Phase::Waiting => Health::NotReady("node is waiting for cluster initialization"),
            Phase::Draining => Health::NotReady("node is shutting down"),
            _ if process.node.is_some_and(|node| self.node_live(node)) => Health::Ok,
            _ => Health::NotReady("node is not healthy"),
        })
    }

    /// Returns `None` unless the process at this RPC address has joined.
    pub(crate) fn cluster_id_at(&self, address: &Address) -> Option<&ClusterId> {
        let process = self.processes.get(self.running_process(address)?)?;
        process.runs_as_node().then_some(&self.cluster_id)
    }

    /// Runs `kwbase init` at this RPC address.
    ///
    /// As on a real KWDB, this succeeds on a node that should have joined an existing cluster. That node
    /// becomes a separate cluster and never joins.
    ///
    /// # Errors
    /// Fails with [`RpcError::AlreadyInitialised`], or if the process is down or frozen.
    pub fn init(&mut self, address: &Address) -> Result<(), RpcError> {
        let number = self.answering_process(address)?;
        let cluster_exists = self.is_initialised();
        let Some(process) = self.processes.get_mut(number) else { return Err(RpcError::Unreachable) };
        if process.runs_as_node() || process.is_separate_cluster {
            return Err(RpcError::AlreadyInitialised);
        }

        if cluster_exists {
            process.is_separate_cluster = true;
            return Ok(());
        }
        self.bootstrap(number);
        Ok(())
    }

    /// Sends SIGKILL. Returns `true` if a process was running there.
    pub fn kill_node(&mut self, address: &Address) -> bool {
        let Some(process) = self.running_process(address) else { return false };
        // A shell reports SIGKILL as 128 + 9.
        self.exit(process, 137, "Killed".to_owned());
        true
    }

    /// Sends SIGTERM. The node drains and exits in about three seconds, but never while the system ranges
    /// lack a quorum. Returns `true` if a process was running there.
    pub fn stop_node(&mut self, address: &Address) -> bool {
        let Some(process) = self.running_process(address) else { return false };
        self.log_signal(process);
        if self.is_working_node(process) {
            self.begin_drain(process);
            self.schedule_after(
                (Duration::from_secs(2), Duration::from_secs(4)),
                Event::Stopping { process },
            );
        } else {
            // A process that has not joined, or that hangs, exits at once without a drain.
            self.exit(process, 0, String::new());
        }
        true
    }

    /// Sends SIGTERM twice, as the unit of KWDB's installer does. The node exits at once, without a drain.
    /// Returns `true` if a process was running there.
    pub fn stop_node_at_once(&mut self, address: &Address) -> bool {
        let Some(process) = self.running_process(address) else { return false };
        self.log_signal(process);
        // A shell reports SIGTERM as 128 + 15.
        self.exit(process, 143, "Terminated".to_owned());
        true
    }

    fn log_signal(&mut self, process: usize) {
        if let Some(member) = self.node_run_by(process).and_then(|node| self.member(node)) {
            self.signalled.push((member.address.clone(), self.timestamp_in_micros(member.started_at)));
        }
    }

    /// Sends SIGHUP, which makes a node reload its certificates.
    pub(crate) fn reload_certificates(&mut self, address: &Address, security: Security) {
        let process = self.running_process(address).and_then(|process| self.processes.get_mut(process));
        if let Some(process) = process {
            process.start.security = security.clone();
            self.config.security = security;
        }
    }

    /// Freezes or thaws a process, like SIGSTOP or a hung machine. While frozen it accepts connections, but
    /// sends no replies and no heartbeats. Returns `false` if no process runs at this address.
    pub fn freeze_node(&mut self, address: &Address, frozen: bool) -> bool {
        let Some(process) = self.running_process(address) else { return false };
        let now = self.now;
        let Some(old) = self.processes.get_mut(process) else { return false };
        if old.frozen == frozen {
            return true;
        }

        // Give the process a new entry, so that the events scheduled for the old one are ignored.
        let mut successor = old.clone();
        old.phase = Phase::Exited { code: 0, message: String::new() };
        old.silent_since.get_or_insert(now);
        successor.frozen = frozen;
        successor.silent_since = frozen.then_some(now);
        successor.joined_at = now;
        successor.has_sent_heartbeat = false;

        let node = successor.node;
        let stores = self.stores_of(process);
        let successor_index = self.processes.len();
        self.processes.push(successor);
        if let Some(member) = node.and_then(|node| self.member_mut(node)) {
            member.process = successor_index as u64;
        }

        // After a thaw, a node resumes its periodic work, and a process that has not joined tries again.
        if frozen {
            self.abandon_queues(&stores);
        } else if self.is_working_node(successor_index) {
            self.start_periodic_events(successor_index, &stores);
        } else {
            self.events.push(now, Event::Join { process: successor_index });
        }
        true
    }

    /// Makes the writes of a process hang until it ends. Returns `false` if none runs at this address.
    ///
    /// The node keeps gossiping, but renews no liveness, counts for no quorum and takes no client
    /// (`tests/data/stalled-disk-gossips.csv`). A real one can also stop gossiping, as after
    /// [`freeze_node`](Self::freeze_node). It can even keep all nodes from renewing their liveness, which is
    /// not modelled.
    pub fn stall_disk(&mut self, address: &Address) -> bool {
        let Some(process) = self.running_process(address) else { return false };
        if let Some(process) = self.processes.get_mut(process) {
            process.stalled = true;
        }

        let stores = self.stores_of(process);
        self.abandon_queues(&stores);
        true
    }

    /// Deletes a store directory. Returns `false` and deletes nothing if a running process uses it.
    pub fn wipe_store(&mut self, store: &str) -> bool {
        if self.store_user(store).is_some() {
            return false;
        }
        self.disks.remove(store);
        true
    }

    /// Writes the file `kwbase.start_mode` into a store directory, unless it exists.
    pub fn write_start_mode(&mut self, store: &str, mode: &StartMode) {
        if let Some(disk) = self.disks.get_mut(store) {
            disk.start_mode.get_or_insert_with(|| mode.clone());
        }
    }

    /// Returns the number of the running process that uses a store directory.
    pub fn store_user(&self, store: &str) -> Option<u64> {
        let mut running = self.processes.iter().filter(|process| process.is_running());
        let user = running.find(|process| process.start.stores.iter().any(|key| key == store))?;
        Some(user.number)
    }

    /// Returns the names of the files in a store directory, or nothing if it does not exist.
    pub fn store_files(&self, store: &str) -> Vec<&'static str> {
        let Some(disk) = self.disks.get(store) else { return Vec::new() };
        let mut files = Vec::new();
        // A store has an identity, and the files of its engines, once its node has joined.
        if disk.identity.is_some() {
            files.extend(["CURRENT", "STORAGE_VERSION", "auxiliary", "tsdb"]);
        }
        if disk.start_mode.is_some() {
            files.push("kwbase.start_mode");
        }
        files.push("logs");
        files
    }

    /// Simulates a client that keeps a transaction open on this node until `until`. A drain waits for it, up
    /// to `server.shutdown.query_wait`.
    pub fn hold_transaction(&mut self, address: &Address, until: Timestamp) {
        let until = super::time::from_timestamp(self.config.base_time, until);
        if let Some(process) = self.running_process(address).and_then(|number| self.processes.get_mut(number))
        {
            process.transaction_until = until;
        }
    }

    /// Returns the number of the process at this address, unless it is down or hangs.
    pub(crate) fn answering_process(&self, address: &Address) -> Result<usize, RpcError> {
        let number = self.running_process(address).ok_or(RpcError::Unreachable)?;
        match self.processes.get(number) {
            Some(process) if process.hangs() => Err(RpcError::Hang),
            Some(_) => Ok(number),
            None => Err(RpcError::Unreachable),
        }
    }

    pub(crate) fn stores_of(&self, process: usize) -> Vec<StoreId> {
        let node = self.node_run_by(process);
        node.and_then(|node| self.member(node)).map(|member| member.stores.clone()).unwrap_or_default()
    }

    /// Lets a process restart its old node, found the cluster, or join it. Otherwise it tries again later.
    pub(crate) fn try_join(&mut self, process: usize) {
        let Some(joiner) = self.processes.get(process).filter(|joiner| joiner.tries_to_join()) else {
            return;
        };
        let start = joiner.start.clone();

        let can_connect =
            !self.is_isolated(&start.address) && start.security.is_trusted_by(&self.config.security);
        if !can_connect || self.fails_dial_back(&start.address) {
            self.wait_to_join(process);
            return;
        }

        let is_connected = self.send_first_heartbeats(process);
        if !is_connected {
            self.wait_to_join(process);
            return;
        }

        let former_node = start.stores.iter().find_map(|store| self.node_on_disk(store));
        if let Some(node) = former_node {
            self.schedule_catch_up(node);
            self.become_node(process, node, "restarted pre-existing node");
        } else if !self.is_initialised() && start.join.is_empty() {
            self.bootstrap(process);
        } else if let Some(contact) = self.find_contact(&start)
            && self.system_available()
        {
            self.join_as_new_node(process, &start, contact);
        } else {
            self.wait_to_join(process);
        }
    }

    /// Returns a node through which a new one can join. One of the two must have the other in its `--join`.
    fn find_contact(&self, start: &NodeStart) -> Option<NodeId> {
        let contact = self.processes.iter().find(|peer| {
            let is_reachable = peer.runs_as_node() && !peer.frozen && !peer.is_cut_off();
            let is_listed =
                start.join.contains(&peer.start.address) || peer.start.join.contains(&start.address);
            is_reachable && is_listed && start.security.is_trusted_by(&peer.start.security)
        });
        contact?.node
    }

    /// Makes a process a new member, or lets it exit if KWDB notices that its start mode is wrong.
    fn join_as_new_node(&mut self, process: usize, start: &NodeStart, contact: NodeId) {
        let Some(cluster_mode) = self.mode.clone() else { return };

        // An earlier member may have had the same address. If KWDB learns of that one first, it neither
        // writes nor compares the mode. On a real cluster that depends on chance; here it always does.
        let reuses_known_address = self
            .members
            .iter()
            .any(|member| member.address == start.address && self.node_row(contact, member).is_some());

        // KWDB writes the cluster's mode to the store before comparing it, and skips the check if the file
        // already exists. That is why a second attempt on the same directory joins despite a wrong mode.
        let stored_mode = self.mode_on_disk(start);
        let compares_modes = stored_mode.is_none() && !reuses_known_address;
        if let Some(first_store) = start.stores.first() {
            let start_mode = if reuses_known_address { stored_mode } else { Some(cluster_mode.clone()) };
            self.disks.insert(first_store.clone(), Disk { start_mode, identity: None });
        }

        if compares_modes && start.mode != cluster_mode {
            let message = format!(
                "ERROR: Check start mode failed! Node start mode is {}, should be {cluster_mode}\n",
                start.mode
            );
            self.exit(process, 1, message);
            return;
        }

        let node = self.add_member(process);
        self.become_node(process, node, "initialized new node, joined pre-existing cluster");
    }

    fn wait_to_join(&mut self, process: usize) {
        if let Some(process) = self.processes.get_mut(process) {
            process.phase = Phase::Waiting;
        }
        self.events.push(self.now + nanos(self.config.timings.join_retry), Event::Join { process });
    }

    /// Initialises the cluster, with this process as its first node.
    fn bootstrap(&mut self, process: usize) {
        let Some(founder) = self.processes.get(process) else { return };
        let mode = founder.start.mode.clone();
        if let Some(first_store) = founder.start.stores.first().cloned() {
            self.disks.insert(first_store, Disk { start_mode: Some(mode.clone()), identity: None });
        }
        self.mode = Some(mode);

        let node = self.add_member(process);
        if let Some(store) = self.member(node).and_then(|member| member.stores.first().copied()) {
            self.create_system_ranges(store);
        }
        self.become_node(process, node, "initialized new cluster");
        // A fresh cluster splits off its remaining system ranges a moment later.
        self.events.push(self.now + 700 * MILLISECOND, Event::SystemSplit);
    }

    /// Registers a process and its stores under the next node id.
    fn add_member(&mut self, process: usize) -> NodeId {
        let id = NodeId(self.members.len() as u32 + 1);
        let Some(joiner) = self.processes.get(process).cloned() else { return id };
        // A node without `--locality` gets a region of its own.
        let locality =
            joiner.start.locality.clone().unwrap_or_else(|| Locality::from(format!("region=NODE{}", id.0)));

        self.members.push(Member {
            id,
            liveness: Liveness::default(),
            previous_liveness: Liveness::default(),
            address: joiner.start.address.clone(),
            sql_address: joiner.sql_address,
            locality,
            mode: joiner.start.mode.clone(),
            build: joiner.build,
            started_at: self.now,
            process: process as u64,
            stores: Vec::new(),
            status: Vec::new(),
        });
        self.unmarked_nodes += 1;

        for key in &joiner.start.stores {
            self.add_store(key, id, &joiner.start.mode);
        }
        id
    }

    /// Lets a process serve as `node`. `status` is what its log says about that.
    fn become_node(&mut self, process: usize, node: NodeId, status: &'static str) {
        let now = self.now;
        let Some(joiner) = self.processes.get_mut(process) else { return };
        joiner.phase = Phase::Serving;
        joiner.node = Some(node);
        joiner.joined_at = now;
        joiner.status = status;

        let start = joiner.start.clone();
        let build = joiner.build.clone();
        let sql_address = joiner.sql_address.clone();

        // New store directories become additional stores of the node.
        for key in &start.stores {
            if self.disks.get(key).is_none_or(|disk| disk.identity.is_none()) {
                self.add_store(key, node, &start.mode);
            }
        }

        let Some(member) = self.member_mut(node) else { return };
        member.address = start.address;
        member.sql_address = sql_address;
        member.mode = start.mode;
        member.build = build;
        member.started_at = now;
        member.process = process as u64;
        if let Some(locality) = start.locality {
            member.locality = locality;
        }

        let stores = member.stores.clone();
        self.start_periodic_events(process, &stores);
        self.update_all_gauges();
    }

    /// Gives the store directory `key` the next store id, and adds it to a node.
    fn add_store(&mut self, key: &str, node: NodeId, mode: &StartMode) {
        let id = StoreId(self.config.first_store_id + self.stores.len() as u32);
        self.stores.push(Store::empty(id, node));

        // A directory that exists keeps its start mode file, or its lack of one.
        let start_mode =
            self.disks.get(key).map_or_else(|| Some(mode.clone()), |disk| disk.start_mode.clone());
        self.disks.insert(key.to_owned(), Disk { start_mode, identity: Some((node, id)) });
        if let Some(member) = self.member_mut(node) {
            member.stores.push(id);
        }
    }

    /// Schedules the first heartbeat, status, scan and gossip of a node. Each of them schedules its next.
    fn start_periodic_events(&mut self, process: usize, stores: &[StoreId]) {
        let now = self.now;
        self.events.push(now, Event::Heartbeat { process });
        self.events.push(now + 30 * MILLISECOND, Event::Status { process });

        for &store in stores {
            // Forget the counts that the store gossiped before, so that its next gossip counts as its first.
            if let Some(store) = self.store_mut(store) {
                store.gossiped = None;
            }

            // A random offset keeps the stores from working in step.
            let offset = self.rng.next() % (1_000 * MILLISECOND);
            self.events.push(now + offset, Event::Scan { process, store });
            let gossips_at = now + 50 * MILLISECOND + offset / 4;
            self.events.push(gossips_at, Event::PeriodicGossip { process, store });
        }
    }

    /// Completes a graceful stop. That needs a quorum, so without one it tries again in a second.
    pub(crate) fn finish_graceful_stop(&mut self, process: usize) {
        if !self.is_working_node(process) {
            return;
        }
        if self.system_available() {
            self.begin_drain(process);
            self.exit(process, 0, String::new());
        } else {
            self.events.push(self.now + 1_000 * MILLISECOND, Event::Stopping { process });
        }
    }

    pub(crate) fn exit(&mut self, process: usize, code: i32, message: String) {
        let now = self.now;
        let stores = self.stores_of(process);
        let Some(process) = self.processes.get_mut(process).filter(|process| process.is_running()) else {
            return;
        };
        process.phase = Phase::Exited { code, message };
        process.silent_since.get_or_insert(now);

        if let Some(node) = process.node {
            self.orphan_jobs_of(node);
        }
        self.abandon_queues(&stores);
        // Idle ranges that these stores have led stay without a leader until something contacts them.
        self.orphan_idle_ranges(&stores);
    }

    /// Discards the work that the stores keep only in memory.
    pub(crate) fn abandon_queues(&mut self, stores: &[StoreId]) {
        for id in stores {
            if let Some(store) = self.store_mut(*id) {
                store.queue = Default::default();
                store.scan = Default::default();
                store.purgatory.clear();
                store.awaited_change = None;
                store.gossip_pending = false;
            }
        }
    }
}

fn listens_at(process: &Process, address: &Address) -> bool {
    process.start.address == *address
        || process.sql_address == *address
        || process.start.http_address.as_ref() == Some(address)
}
