//! `EnqueueRange`, which runs a range through a store's queue immediately, concurrently with the scanner and
//! the queue's own work (`server/admin.go`, `kv/kvserver/store.go` of V3.2.1).

use kwdb_scale_core::topology::{Address, NodeId, StoreId};

use super::cluster::Cluster;
use super::time::{Nanos, nanos};
use super::types::RpcError;

/// The queues of a store's scanner.
const QUEUES: [&str; 9] = [
    "gc",
    "merge",
    "split",
    "replicate",
    "replicaGC",
    "raftlog",
    "raftsnapshot",
    "consistencyChecker",
    "timeSeriesMaintenance",
];

/// An `EnqueueRange` request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Enqueue {
    /// The node to run on. `None` means every node.
    pub node: Option<NodeId>,
    /// Name of the queue, case-insensitive.
    pub queue: String,
    /// Id of the range.
    pub range: u64,
    /// True to process the range without first asking the queue if it has any work.
    pub skip_should_queue: bool,
}

/// The processing of a request on one node. Poll it with [`Cluster::enqueue_goes_on`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct EnqueueRun {
    /// The node.
    pub node: NodeId,
    /// The trace so far.
    pub events: Vec<(jiff::Timestamp, String)>,
    /// The error message, which is empty on success. `None` while the run is in progress.
    pub ended: Option<String>,
    range: usize,
    store: StoreId,
    /// Number of the replica change that the run waits for.
    change: u64,
    /// Time at which the run's snapshot finishes arriving.
    arrives: Nanos,
    retries: u32,
    /// `Some` if the run waits for a change that it did not start. The inner value is the store that it would
    /// have removed.
    other: Option<Option<StoreId>>,
}

impl Cluster {
    /// Starts a run on each requested node, through the gateway at this RPC address.
    ///
    /// # Errors
    /// Fails if the gateway is down, waits for `init` or has no quorum, or if the requested node is unknown
    /// or unreachable.
    pub fn enqueue_range(&mut self, via: &Address, job: &Enqueue) -> Result<Vec<EnqueueRun>, RpcError> {
        self.serving(via)?;
        let nodes: Vec<NodeId> = match job.node {
            None => {
                let known = |m: &&super::state::Member| !m.liveness.decommissioning || self.node_live(m.id);
                self.members.iter().filter(known).map(|m| m.id).collect()
            }
            Some(node) if self.member(node).is_none() => return Err(RpcError::NoDescriptor(node)),
            Some(node) if self.process_of(node).is_none() => return Err(self.cannot_dial(node)),
            Some(node) => vec![node],
        };
        // Real nodes run concurrently, so let all of them check the range before any of them acts.
        let mut runs: Vec<EnqueueRun> = nodes.into_iter().map(|node| self.begin_run(node, job)).collect();
        for run in runs.iter_mut().filter(|run| run.ended.is_none()) {
            self.note(run, "running replicate.process");
            self.process_run(run);
        }
        Ok(runs)
    }

    /// Updates a run to the cluster's current time. Does nothing if the run has ended.
    pub fn enqueue_goes_on(&mut self, run: &mut EnqueueRun) {
        if run.ended.is_some() {
            return;
        }
        let Some(range) = self.ranges.get(run.range) else { return };
        if range.change.is_some_and(|change| change.number == run.change) || self.now < run.arrives {
            return;
        }
        let id = range.id;
        if range.change.is_some_and(|change| change.queue.is_some() && self.now < change.arrives)
            && run.other.is_none()
            && run.retries < 5
        {
            // The run's snapshot failed. It retries, and treats the queue's learner as abandoned.
            run.retries += 1;
            return self.process_run(run);
        }
        match run.other {
            Some(wanted) => {
                // Another change finished first, so this run's plan is out of date.
                let gone = wanted.filter(|store| !range.voters.contains(store));
                let why = match gone {
                    Some(store) => format!("target {} not found", self.replica_name(store)),
                    None => format!("descriptor changed: [expected] r{id}:{}", range.start_key),
                };
                self.end_run(run, format!("change replicas of r{id} failed: {why}"));
            }
            // Like the queue, repeat until the range needs nothing more.
            None if range.leaseholder == Some(run.store) && self.action(run.range).priority() > 1 => {
                self.process_run(run)
            }
            None => self.end_run(run, String::new()),
        }
    }

    /// Cancels a run, as when its caller stops waiting. Any copy that it started is aborted.
    pub fn enqueue_left(&mut self, run: &EnqueueRun) {
        let own = run.ended.is_none() && run.other.is_none();
        let change = self.ranges.get(run.range).and_then(|r| r.change);
        if let Some(change) = change.filter(|change| own && change.number == run.change) {
            // The receiver becomes free immediately, unless other snapshots are queued behind this one.
            let now = self.now;
            if let Some(store) =
                self.store_mut(change.add).filter(|store| store.receives_until == change.arrives)
            {
                store.receives_until = now;
            }
            self.break_off(run.range);
        }
    }

    /// Creates a run and checks its preconditions. If there is nothing to process, the run is returned
    /// already ended.
    fn begin_run(&mut self, node: NodeId, job: &Enqueue) -> EnqueueRun {
        let mut run = EnqueueRun {
            node,
            events: Vec::new(),
            ended: None,
            range: usize::MAX,
            store: StoreId(0),
            change: 0,
            arrives: 0,
            retries: 0,
            other: None,
        };
        if self.process_of(node).is_none() {
            let status = self.membership_status(node).map(|s| s.to_string()).unwrap_or_default();
            let why = self.cannot_dial(node);
            run.ended = Some(format!("failed to dial into node {} ({status}): {why}", node.0));
            return run;
        }
        let stores = self.member(node).map(|m| m.stores.clone()).unwrap_or_default();
        let found = self.ranges.iter().enumerate().filter(|(_, r)| r.id == job.range).find_map(|(i, r)| {
            let mut all = r.voters.iter().chain(&r.learners);
            all.find(|s| stores.contains(s)).map(|store| (i, *store))
        });
        let Some((range, store)) = found else {
            run.ended = Some(format!("n{} has no replica for r{}", node.0, job.range));
            return run;
        };
        (run.range, run.store) = (range, store);
        let queue = QUEUES.iter().find(|queue| queue.eq_ignore_ascii_case(&job.queue));
        let Some(queue) = queue else {
            run.ended = Some(format!("unknown queue type {:?}", job.queue));
            return run;
        };
        if *queue != "replicate" {
            self.note(&mut run, &format!("running {queue}.process"));
            run.ended = Some(String::new());
            return run;
        }
        self.takeover_by(range, store);
        if self.ranges.get(range).and_then(|r| r.leaseholder) != Some(store) {
            let key = self.ranges.get(range).map(|r| r.start_key.clone()).unwrap_or_default();
            run.ended = Some(format!(
                "replica [{},r{}:{key}] does not have the range lease",
                self.replica_name(store),
                job.range
            ));
            return run;
        }
        if !job.skip_should_queue {
            // Only `shouldQueue` keeps the ranges of a single-replica cluster where they are.
            let worth = !self.is_mpp() && self.should_queue(range, store);
            self.note(&mut run, &format!("running replicate.shouldQueue: {worth}"));
            if !worth {
                run.ended = Some(String::new());
                return run;
            }
        }
        run
    }

    fn process_run(&mut self, run: &mut EnqueueRun) {
        if let Some(change) = self.ranges.get(run.range).and_then(|r| r.change)
            && self.now.saturating_sub(change.began) > nanos(self.config.timings.change.1)
        {
            // A run first removes any learner, even one that is still receiving data
            // (`AllocatorRemoveLearner`, allocator.go).
            self.note(run, "removing learner replicas");
            self.abandon(run.range);
        }
        let Some(r) = self.ranges.get(run.range) else { return };
        if let Some(change) = r.change {
            let wanted = r.voters.iter().copied().find(|s| self.is_leaving(*s) || self.is_dead(*s));
            (run.change, run.other) = (change.number, Some(wanted));
            return;
        }
        let id = r.id;
        // The message counts neither decommissioning stores nor their replicas.
        let have = r.voters.iter().filter(|s| !self.is_leaving(**s)).count();
        let moves = self.needs_place(run.range);
        // A leaseholder that is being replaced only transfers its lease. The next leaseholder finds the
        // target.
        let no_place =
            moves.is_some_and(|old| old != Some(run.store) && self.places(run.range, old).is_empty());
        let is_fragile = moves == Some(None) && self.is_fragile(run.range);
        if no_place || is_fragile {
            let live = self.stores.iter().filter(|s| self.store_live(s.id) && !self.is_leaving(s.id)).count();
            self.process_range(run.range, run.store, true);
            let fragile = if is_fragile { "avoid up-replicating to fragile quorum: " } else { "" };
            let why = format!(
                "{fragile}0 of {live} live stores are able to take a new replica for the range ({have} already have a \
                 replica); likely not enough nodes in cluster"
            );
            return self.end_run(run, why);
        }
        // Remove replicas one at a time, while any are left to remove and this store holds the lease.
        loop {
            let before = self.ranges.get(run.range).map_or(0, |r| r.voters.len());
            if self.process_range(run.range, run.store, true) {
                let change = self.ranges.get(run.range).and_then(|r| r.change);
                (run.change, run.arrives) = change.map_or((0, 0), |change| (change.number, change.arrives));
                return self.note(run, &format!("change replicas of r{id}"));
            }
            let Some(r) = self.ranges.get(run.range) else { return };
            let is_removed = r.voters.len() < before && r.leaseholder == Some(run.store);
            if !is_removed || self.action(run.range).priority() <= 1 {
                return self.end_run(run, String::new());
            }
        }
    }

    fn end_run(&mut self, run: &mut EnqueueRun, error: String) {
        self.note(run, "done");
        run.ended = Some(error);
    }

    fn note(&self, run: &mut EnqueueRun, message: &str) {
        run.events.push((self.now(), message.to_owned()));
    }

    fn cannot_dial(&self, node: NodeId) -> RpcError {
        self.member(node).map_or(RpcError::NoDescriptor(node), |m| RpcError::CannotDial(m.address.clone()))
    }

    fn replica_name(&self, store: StoreId) -> String {
        format!("n{},s{}", self.node_of(store).map_or(0, |n| n.0), store.0)
    }
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        clippy::panic,
        reason = "a test fails by panicking"
    )]

    use std::time::Duration;

    use kwdb_scale_core::topology::{Address, NodeId, StoreId};

    use super::Enqueue;
    use crate::memory::World;
    use crate::model::{Cluster, EnqueueRun};

    fn ends(cluster: &mut Cluster, via: &Address, job: &Enqueue) -> Vec<EnqueueRun> {
        let mut runs = cluster.enqueue_range(via, job).unwrap();
        for _ in 0..2_000 {
            cluster.advance(Duration::from_millis(10));
            runs.iter_mut().for_each(|run| cluster.enqueue_goes_on(run));
            if runs.iter().all(|run| run.ended.is_some()) {
                return runs;
            }
        }
        panic!("it never ends: {runs:?}");
    }

    /// Returns a four-node cluster, a gateway, a request to the leaseholder of a three-replica range, the
    /// range's index, and the store that has no replica of it.
    fn four() -> (World, Address, Enqueue, usize, StoreId) {
        let world = World::started(4);
        let via = world.hosts()[0].address.clone();
        let cluster = world.cluster();
        let range = cluster.ranges.iter().rposition(|r| r.voters.len() == 3).unwrap();
        let r = &cluster.ranges[range];
        let holder = cluster.node_of(r.leaseholder.unwrap()).unwrap();
        let free = cluster.stores.iter().find(|s| !r.voters.contains(&s.id)).unwrap().id;
        let job = Enqueue {
            node: Some(holder),
            queue: "replicate".to_owned(),
            range: r.id,
            skip_should_queue: true,
        };
        drop(cluster);
        (world, via, job, range, free)
    }

    #[test]
    fn request_fails_when_another_change_finishes_first() {
        let (world, via, job, range, free) = four();
        let mut cluster = world.cluster();
        cluster.begin_change(range, free, None, None);
        let runs = ends(&mut cluster, &via, &job);
        let error = runs[0].ended.clone().unwrap();
        let start = format!(
            "change replicas of r{} failed: descriptor changed: [expected] r{}:",
            job.range, job.range
        );
        assert!(error.starts_with(&start), "{error}");
        assert_eq!(cluster.ranges[range].change, None, "the other one ended as it would have");
    }

    #[test]
    fn request_moves_a_replica_off_a_leaving_node_without_the_scanner() {
        let (world, via, job, range, free) = four();
        let mut cluster = world.cluster();
        let holder = cluster.ranges[range].leaseholder;
        let old = cluster.ranges[range].voters.iter().copied().find(|s| Some(*s) != holder).unwrap();
        let leaving = cluster.node_of(old).unwrap();
        cluster.decommission(&via, &[leaving]).unwrap();
        let begun = cluster.now();
        let runs = ends(&mut cluster, &via, &job);
        assert_eq!(runs[0].ended.as_deref(), Some(""), "{runs:?}");
        assert!(cluster.now().duration_since(begun).as_secs() < 2, "no scanner was waited for");
        let voters = &cluster.ranges[range].voters;
        assert!(voters.contains(&free) && !voters.contains(&old), "{voters:?}");
    }

    /// Otherwise the store that began the change would wait for it for ever.
    #[test]
    fn queue_is_unblocked_when_the_lease_moves_during_its_change() {
        let (world, _, _, range, free) = four();
        let mut cluster = world.cluster();
        let holder = cluster.ranges[range].leaseholder.unwrap();
        let other = cluster.ranges[range].voters.iter().copied().find(|s| *s != holder);
        cluster.begin_change(range, free, other, Some(holder));
        assert!(cluster.store(holder).unwrap().busy.is_some());
        cluster.set_lease(range, other);
        cluster.advance(Duration::from_secs(1));
        assert_eq!(cluster.store(holder).unwrap().busy, None);
    }

    #[test]
    fn request_to_a_dead_node_reports_a_dial_error() {
        let (world, via, job, _, _) = four();
        let mut cluster = world.cluster();
        let down = cluster.members[3].address.clone();
        cluster.kill_node(&down);
        let error =
            cluster.enqueue_range(&via, &Enqueue { node: Some(NodeId(4)), ..job.clone() }).unwrap_err();
        assert!(error.to_string().starts_with("initial connection heartbeat failed: "), "{error}");
        let runs = cluster.enqueue_range(&via, &Enqueue { node: None, ..job }).unwrap();
        let error = runs.iter().find(|run| run.node == NodeId(4)).unwrap().ended.clone().unwrap();
        assert!(error.starts_with("failed to dial into node 4 ("), "{error}");
    }
}
