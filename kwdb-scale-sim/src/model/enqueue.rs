//! `EnqueueRange`, which runs a range through a store's queue immediately, concurrently with the scanner and
//! the queue's own work (`server/admin.go`, `kv/kvserver/store.go` of V3.2.1).

use kwdb_scale_core::topology::{Address, NodeId, StoreId};

use super::allocator::{Action, Initiator, Processed};
use super::cluster::Cluster;
use super::state::{ROUTINE_PRIORITY, Range};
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

/// How often a run starts again after a queue has displaced its snapshot.
const MAX_RETRIES: u32 = 5;

const NO_ERROR: String = String::new();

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
    change_owner: ChangeOwner,
}

/// Who has started the change that a run waits for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ChangeOwner {
    ThisRun,
    Rival {
        /// The store whose replica the run would have removed itself.
        planned_removal: Option<StoreId>,
    },
}

impl Cluster {
    /// Starts an `EnqueueRange` request through the gateway at this RPC address. Returns a run for each
    /// requested node, which tracks the range's passage through that node's queue.
    ///
    /// # Errors
    /// Fails if the gateway is down, waits for `init` or has no quorum, or if the requested node is unknown
    /// or unreachable.
    pub fn enqueue_range(&mut self, via: &Address, job: &Enqueue) -> Result<Vec<EnqueueRun>, RpcError> {
        self.serving_process(via)?;
        let nodes: Vec<NodeId> = match job.node {
            // A request that names no node goes to all, except the removed ones.
            None => self
                .members
                .iter()
                .filter(|member| !member.liveness.decommissioning || self.node_live(member.id))
                .map(|member| member.id)
                .collect(),
            Some(node) if self.member(node).is_none() => return Err(RpcError::NoDescriptor(node)),
            Some(node) if self.reachable_process(node).is_none() => return Err(self.dial_error(node)),
            Some(node) => vec![node],
        };

        // Real nodes run concurrently, so let all of them check the range before any of them acts.
        let mut runs: Vec<EnqueueRun> = nodes.into_iter().map(|node| self.begin_run(node, job)).collect();
        for run in runs.iter_mut().filter(|run| run.ended.is_none()) {
            self.add_to_trace(run, "running replicate.process");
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
        let awaits_change = range.change.is_some_and(|change| change.number == run.change);
        let awaits_snapshot = self.now < run.arrives;
        if awaits_change || awaits_snapshot {
            return;
        }

        // Someone else's change has finished first.
        if let ChangeOwner::Rival { planned_removal } = run.change_owner {
            let error = self.outdated_plan_error(range, planned_removal);
            self.end_run(run, error);
            return;
        }

        let is_queue_copying =
            range.change.is_some_and(|change| change.queue.is_some() && self.now < change.arrives);
        if is_queue_copying && run.retries < MAX_RETRIES {
            // The store's queue has replaced the run's copy with its own. The run retries, and in turn treats
            // the queue's learner as abandoned.
            run.retries += 1;
            self.process_run(run);
        } else if self.has_more_work(run) {
            // Like the queue, repeat until the range needs nothing more.
            self.process_run(run);
        } else {
            self.end_run(run, NO_ERROR);
        }
    }

    /// Returns `true` if the run's store still has the lease, and the range needs more than balance.
    fn has_more_work(&self, run: &EnqueueRun) -> bool {
        self.leaseholder_of(run.range) == Some(run.store)
            && self.next_action(run.range).priority() > ROUTINE_PRIORITY
    }

    /// Returns KWDB's message for a run whose plan is out of date, because another change finished first.
    fn outdated_plan_error(&self, range: &Range, planned_removal: Option<StoreId>) -> String {
        let reason = match planned_removal {
            Some(store) if !range.voters.contains(&store) => {
                format!("target {} not found", self.replica_name(store))
            }
            _ => format!("descriptor changed: [expected] r{}:{}", range.id, range.start_key),
        };
        format!("change replicas of r{} failed: {reason}", range.id)
    }

    /// Cancels a run of an `EnqueueRange` request whose caller has left. Any copy that it started is aborted.
    pub fn enqueue_left(&mut self, run: &EnqueueRun) {
        let Some(change) = self.ranges.get(run.range).and_then(|range| range.change) else { return };
        if run.ended.is_some() || run.change_owner != ChangeOwner::ThisRun {
            return;
        }

        // The rollback removes the learner that the range has now, even if the queue has added it in place of
        // the run's (`tryRollBackLearnerReplica`, replica_command.go).
        if change.number != run.change {
            if self.now < run.arrives.min(change.arrives) {
                self.lose_copy_of_queue(run.range);
            }
            return;
        }

        // The receiver becomes free immediately, unless other snapshots are queued behind this one.
        let now = self.now;
        if let Some(receiver) = self.store_mut(change.add)
            && receiver.receives_until == change.arrives
        {
            receiver.receives_until = now;
        }
        self.abort_change(run.range);
    }

    /// Creates a run and checks its preconditions. If there is nothing to process, the run is returned
    /// already ended.
    fn begin_run(&mut self, node: NodeId, job: &Enqueue) -> EnqueueRun {
        let mut run = EnqueueRun {
            node,
            events: Vec::new(),
            ended: None,
            // Placeholders, until `prepare_run` has found the replica.
            range: usize::MAX,
            store: StoreId(0),
            change: 0,
            arrives: 0,
            retries: 0,
            change_owner: ChangeOwner::ThisRun,
        };

        if let Err(error) = self.prepare_run(&mut run, job) {
            run.ended = Some(error);
        }
        run
    }

    /// Finds the run's replica and queue, or fails with KWDB's message. Ends the run if there is no work.
    fn prepare_run(&mut self, run: &mut EnqueueRun, job: &Enqueue) -> Result<(), String> {
        let (range, store) = self.reach_replica(run.node, job.range)?;
        run.range = range;
        run.store = store;

        let Some(queue) = QUEUES.into_iter().find(|queue| queue.eq_ignore_ascii_case(&job.queue)) else {
            return Err(format!("unknown queue type {:?}", job.queue));
        };
        // The other queues are not modelled, and succeed at once.
        if queue != "replicate" {
            self.add_to_trace(run, &format!("running {queue}.process"));
            run.ended = Some(NO_ERROR);
            return Ok(());
        }

        self.take_lease_if_expired(range, store);
        if self.leaseholder_of(range) != Some(store) {
            let replica = self.replica_name(store);
            let key = self.ranges.get(range).map(|range| range.start_key.clone()).unwrap_or_default();
            return Err(format!("replica [{replica},r{}:{key}] does not have the range lease", job.range));
        }

        if !job.skip_should_queue {
            // Only `shouldQueue` keeps the ranges of a single-replica cluster where they are.
            let has_work = !self.is_single_replica() && self.should_queue(range, store);
            self.add_to_trace(run, &format!("running replicate.shouldQueue: {has_work}"));
            if !has_work {
                run.ended = Some(NO_ERROR);
            }
        }
        Ok(())
    }

    /// Returns the index of a range and the store of its replica on `node`, or else KWDB's message.
    fn reach_replica(&self, node: NodeId, range_id: u64) -> Result<(usize, StoreId), String> {
        if self.reachable_process(node).is_none() {
            let status = self.membership_status(node).map(|status| status.to_string()).unwrap_or_default();
            return Err(format!("failed to dial into node {} ({status}): {}", node.0, self.dial_error(node)));
        }

        for (index, range) in self.ranges.iter().enumerate() {
            if range.id == range_id
                && let Some(store) = range.replicas().find(|store| self.node_of(*store) == Some(node))
            {
                return Ok((index, store));
            }
        }
        Err(format!("n{} has no replica for r{range_id}", node.0))
    }

    /// Works on the run's range, until the run ends or has to wait for a change.
    fn process_run(&mut self, run: &mut EnqueueRun) {
        // A run first removes any learner, even one that is still receiving data (`AllocatorRemoveLearner`,
        // allocator.go). The model does so once the change has lasted longer than one without data can.
        let (_, longest_change) = self.config.timings.change;
        if let Some(change) = self.ranges.get(run.range).and_then(|range| range.change)
            && self.now.saturating_sub(change.began) > nanos(longest_change)
        {
            self.add_to_trace(run, "removing learner replicas");
            self.abandon_learner(run.range);
        }

        // A younger change wins the race. This run waits for it and then fails, with a message that depends
        // on the replica that the run would have removed.
        let Some(range) = self.ranges.get(run.range) else { return };
        if let Some(change) = range.change {
            let planned_removal =
                range.voters.iter().copied().find(|store| self.is_leaving(*store) || self.is_dead(*store));
            run.change = change.number;
            run.change_owner = ChangeOwner::Rival { planned_removal };
            return;
        }

        if let Some(error) = self.no_target_error(run) {
            // The attempt can still put the range into purgatory.
            self.process_range(run.range, run.store, Initiator::Request);
            self.end_run(run, error);
        } else {
            self.change_replicas(run);
        }
    }

    /// Returns KWDB's message if the run's range needs a new replica, and no store may take it.
    fn no_target_error(&self, run: &EnqueueRun) -> Option<String> {
        let replaced = match self.next_action(run.range) {
            Action::Add => None,
            // A leaseholder that is being replaced only transfers its lease. The next leaseholder finds the
            // target.
            Action::Replace(old) if old != run.store => Some(old),
            _ => return None,
        };
        // KWDB also refuses an addition that would leave the range stuck at an even number of replicas.
        let is_fragile = replaced.is_none() && self.would_be_fragile(run.range);
        if !is_fragile && !self.best_targets(run.range, replaced).is_empty() {
            return None;
        }

        // The message counts neither decommissioning stores nor their replicas.
        let range = self.ranges.get(run.range)?;
        let have = range.voters.iter().filter(|store| !self.is_leaving(**store)).count();
        let live = self
            .stores
            .iter()
            .filter(|store| self.store_live(store.id) && !self.is_leaving(store.id))
            .count();
        let fragile = if is_fragile { "avoid up-replicating to fragile quorum: " } else { "" };
        Some(format!(
            "{fragile}0 of {live} live stores are able to take a new replica for the range ({have} already \
             have a replica); likely not enough nodes in cluster"
        ))
    }

    /// Performs the range's next actions for an `EnqueueRange` request. A removal takes no time, so the next
    /// action follows at once. A copy leaves the run waiting, and anything else ends it.
    fn change_replicas(&mut self, run: &mut EnqueueRun) {
        loop {
            let voters_before = self.ranges.get(run.range).map_or(0, |range| range.voters.len());
            let processed = self.process_range(run.range, run.store, Initiator::Request);
            let Some(range) = self.ranges.get(run.range) else { return };

            if processed == Processed::CopyStarted
                && let Some(change) = range.change
            {
                run.change = change.number;
                run.arrives = change.arrives;
                self.add_to_trace(run, &format!("change replicas of r{}", range.id));
                return;
            }

            let has_removed_one = range.voters.len() < voters_before;
            if !has_removed_one || !self.has_more_work(run) {
                self.end_run(run, NO_ERROR);
                return;
            }
        }
    }

    /// Ends a run. An empty `error` means success.
    fn end_run(&mut self, run: &mut EnqueueRun, error: String) {
        self.add_to_trace(run, "done");
        run.ended = Some(error);
    }

    fn add_to_trace(&self, run: &mut EnqueueRun, message: &str) {
        run.events.push((self.now(), message.to_owned()));
    }

    fn dial_error(&self, node: NodeId) -> RpcError {
        self.member(node)
            .map_or(RpcError::NoDescriptor(node), |member| RpcError::CannotDial(member.address.clone()))
    }

    fn replica_name(&self, store: StoreId) -> String {
        format!("n{},s{}", self.node_of(store).map_or(0, |node| node.0), store.0)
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

    fn run_to_end(cluster: &mut Cluster, gateway: &Address, job: &Enqueue) -> Vec<EnqueueRun> {
        let mut runs = cluster.enqueue_range(gateway, job).unwrap();
        for _ in 0..2_000 {
            cluster.advance(Duration::from_millis(10));
            for run in &mut runs {
                cluster.enqueue_goes_on(run);
            }
            if runs.iter().all(|run| run.ended.is_some()) {
                return runs;
            }
        }
        panic!("the request has not ended after 20 s: {runs:?}");
    }

    struct Scene {
        world: World,
        gateway: Address,
        /// A request to the leaseholder of a range with three replicas.
        job: Enqueue,
        /// The index of that range.
        range: usize,
        /// The store that has no replica of it.
        free: StoreId,
    }

    /// Starts four nodes, and prepares a request for a range that has replicas on three of them.
    fn four_nodes() -> Scene {
        let world = World::started(4);
        let gateway = world.hosts()[0].address.clone();
        let cluster = world.cluster();

        let index = cluster.ranges.iter().rposition(|range| range.voters.len() == 3).unwrap();
        let range = &cluster.ranges[index];
        let holder = cluster.node_of(range.leaseholder.unwrap()).unwrap();
        let free = cluster.stores.iter().find(|store| !range.voters.contains(&store.id)).unwrap().id;

        let job = Enqueue {
            node: Some(holder),
            queue: "replicate".to_owned(),
            range: range.id,
            skip_should_queue: true,
        };
        drop(cluster);
        Scene { world, gateway, job, range: index, free }
    }

    /// A finished change alters the descriptor of its range. A request that was planned from the old
    /// descriptor must then fail.
    #[test]
    fn request_fails_when_another_change_finishes_first() {
        // `job` asks the leaseholder to process `range`, which has a replica on every store but `free`.
        let Scene { world, gateway, job, range, free } = four_nodes();
        let mut cluster = world.cluster();
        let no_store_to_remove = None;
        let no_waiting_queue = None;
        // Another request has just begun to add a replica on the one store that has none.
        cluster.begin_change(range, free, no_store_to_remove, no_waiting_queue);

        let runs = run_to_end(&mut cluster, &gateway, &job);

        // Only the leaseholder was asked, so there is one run. `ended` holds its error message.
        let error = runs[0].ended.clone().unwrap();
        let text_before_descriptor_details =
            format!("change replicas of r{0} failed: descriptor changed: [expected] r{0}:", job.range);
        assert!(error.starts_with(&text_before_descriptor_details), "{error}");
        assert_eq!(cluster.ranges[range].change, None, "the other change has finished");
    }

    #[test]
    fn request_moves_a_replica_off_a_leaving_node_without_the_scanner() {
        // `job` asks the leaseholder to process `range`, which has a replica on every store but `free`.
        let Scene { world, gateway, job, range, free } = four_nodes();
        let mut cluster = world.cluster();
        let holder = cluster.ranges[range].leaseholder;
        let follower =
            cluster.ranges[range].voters.iter().copied().find(|store| Some(*store) != holder).unwrap();
        let leaving = cluster.node_of(follower).unwrap();
        cluster.decommission(&gateway, &[leaving]).unwrap();

        let begun = cluster.now();
        let runs = run_to_end(&mut cluster, &gateway, &job);

        // An empty error means success.
        assert_eq!(runs[0].ended.as_deref(), Some(""), "{runs:?}");
        assert!(cluster.now().duration_since(begun).as_secs() < 2, "it must not wait for the scanner");
        let voters = &cluster.ranges[range].voters;
        assert!(voters.contains(&free), "{voters:?}");
        assert!(!voters.contains(&follower), "{voters:?}");
    }

    /// The end of a change must free the queue that began it, even if another store has the lease by then.
    #[test]
    fn queue_is_unblocked_when_the_lease_moves_during_its_change() {
        let Scene { world, range, free, .. } = four_nodes();
        let mut cluster = world.cluster();
        let holder = cluster.ranges[range].leaseholder.unwrap();
        let other = cluster.ranges[range].voters.iter().copied().find(|store| *store != holder);
        // The leaseholder's queue moves the replica on `other` to the free store, and waits for that.
        cluster.begin_change(range, free, other, Some(holder));
        assert!(cluster.store(holder).unwrap().awaited_change.is_some());

        cluster.set_lease(range, other);
        // The change finishes within this second.
        cluster.advance(Duration::from_secs(1));

        assert_eq!(cluster.store(holder).unwrap().awaited_change, None);
    }

    #[test]
    fn request_to_a_dead_node_reports_a_dial_error() {
        let Scene { world, gateway, job, .. } = four_nodes();
        let mut cluster = world.cluster();
        let down = cluster.member(NodeId(4)).unwrap().address.clone();
        cluster.kill_node(&down);

        let error =
            cluster.enqueue_range(&gateway, &Enqueue { node: Some(NodeId(4)), ..job.clone() }).unwrap_err();
        assert!(error.to_string().starts_with("initial connection heartbeat failed: "), "{error}");

        // A request to all nodes succeeds as a whole, and has the error in the dead node's run.
        let all_nodes = None;
        let runs = cluster.enqueue_range(&gateway, &Enqueue { node: all_nodes, ..job }).unwrap();
        let error = runs.iter().find(|run| run.node == NodeId(4)).unwrap().ended.clone().unwrap();
        let text_before_status = "failed to dial into node 4 (";
        assert!(error.starts_with(text_before_status), "{error}");
    }
}
