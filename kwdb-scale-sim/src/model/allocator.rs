//! The allocator, which decides the next change to a range's replicas and its target store. It follows the
//! rules of V3.2.1 (`kv/kvserver/allocator.go`), and is driven by each store's scanner and replicate queue.

use std::collections::BTreeSet;
use std::time::Duration;

use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::{Locality, NodeId, StoreId};

use super::cluster::{Cluster, Event};
use super::hold::Gate;
use super::pool::StoreStatus;
use super::state::{ROUTINE_PRIORITY, Range, Store};
use super::time::nanos;
use super::zones::Constraint;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Action {
    None,
    RemoveLearner(StoreId),
    Add,
    /// Replace the replica on this dead or decommissioning store.
    Replace(StoreId),
    /// Remove the replica on this dead or decommissioning store, because the range has too many.
    Remove(StoreId),
    /// Remove a surplus replica. None is on a dead or decommissioning store.
    RemoveExtra,
    /// Nothing is wrong, but a replica or the lease may move for balance.
    Consider,
}

impl Action {
    /// Returns the action's rank in the replicate queue. Higher numbers come first.
    pub(crate) fn priority(self) -> u32 {
        match self {
            Self::RemoveLearner(_) => 11_000,
            Self::Add => 10_000,
            Self::Replace(_) => 5_000,
            Self::Remove(_) => 1_000,
            Self::RemoveExtra => 100,
            Self::Consider => ROUTINE_PRIORITY,
            Self::None => 0,
        }
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Initiator {
    /// The replicate queue of the leaseholder.
    Queue,
    /// An `EnqueueRange` request, which runs beside that queue.
    Request,
}

impl Initiator {
    /// Returns the store whose queue has to wait for a copy that `holder` starts.
    fn waiting_queue(self, holder: StoreId) -> Option<StoreId> {
        match self {
            Self::Queue => Some(holder),
            Self::Request => None,
        }
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Processed {
    CopyStarted,
    NothingCopied,
}

/// How much a range gains from one of its replicas. Earlier fields count first.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
struct ReplicaWorth {
    meets_constraints: bool,
    diversity: u64,
    is_lightly_loaded: bool,
}

/// Fraction of disk usage above which a store refuses a missing replica. The limit for rebalancing follows.
const FULL_FOR_REPAIR: f64 = 0.95;
const FULL_FOR_REBALANCE: f64 = 0.925;

impl Cluster {
    /// Gives `store` the lease of a range whose leaseholder is no longer live.
    pub(crate) fn take_lease_if_expired(&mut self, range_index: usize, store: StoreId) {
        // Any contact makes an idle range that has lost its leader start an election.
        self.wake_range(range_index);

        let Some(range) = self.ranges.get(range_index) else { return };
        let has_live_holder = range.leaseholder.is_some_and(|holder| self.store_live(holder));
        if !has_live_holder && range.voters.contains(&store) {
            self.take_over_lease(range_index, Some(store));
        }
    }

    /// Returns `true` if the replicate queue of `store` has work for the range (KWDB's `shouldQueue`).
    ///
    /// Two settings can keep time-series ranges out of the queue. They are checked only here, so they do not
    /// stop a range that is queued in another way.
    pub(crate) fn should_queue(&self, range_index: usize, store: StoreId) -> bool {
        let Some(range) = self.ranges.get(range_index) else { return false };
        match self.next_action_seen_by(range_index, store) {
            // A range has no action while it is copied. But if an `EnqueueRange` request began the copy, the
            // queue takes its learner for abandoned, and wants to remove it.
            Action::None => self.is_copied_by_request(range_index),
            Action::Replace(old) | Action::Remove(old)
                if self.status_seen_by(store, old) == StoreStatus::Dead =>
            {
                !self.is_held_back_by(range, "kv.allocator.ts_store_dead_rebalance.enabled")
            }
            // The range is healthy, so only a better balance is a reason to queue it.
            Action::Consider => {
                if self.is_held_back_by(range, "kv.allocator.ts_consider_rebalance.enabled") {
                    return false;
                }
                let should_move_replica = self.rebalance_targets(range_index).is_some();
                should_move_replica || self.lease_rebalance_target(range_index, store).is_some()
            }
            _ => true,
        }
    }

    /// Returns `true` for a time-series range while `setting` is off. Partitions by hash points ignore it.
    fn is_held_back_by(&self, range: &Range, setting: &str) -> bool {
        let has_hash_points = self.policies.get(range.policy).is_some_and(|policy| policy.has_hash_points);
        range.kind == RangeKind::TimeSeries && !has_hash_points && !self.is_setting_on(setting)
    }

    /// Returns `true` if a snapshot is in flight that was started by an `EnqueueRange` request rather than by
    /// a queue.
    fn is_copied_by_request(&self, range: usize) -> bool {
        self.ranges
            .get(range)
            .and_then(|range| range.change)
            .is_some_and(|change| change.queue.is_none() && self.now < change.arrives)
    }

    /// Runs a store's replicate queue in order of priority, until it is empty, starts a copy, or must wait
    /// for an earlier change.
    pub(crate) fn run_replicate_queue(&mut self, process: usize, id: StoreId) {
        if !self.is_working_node(process) || !self.store_up(id) || self.is_single_replica() {
            return;
        }

        loop {
            let Some(store) = self.store_mut(id).filter(|store| store.awaited_change.is_none()) else {
                return;
            };
            let Some(range) = store.queue.pop() else { return };
            store.purgatory.remove(&range);

            if self.is_copied_by_request(range) {
                // The queue treats the learner as abandoned. The receiver still stays busy until the snapshot
                // ends.
                self.abandon_learner(range);
            }
            let processed = self.process_range(range, id, Initiator::Queue);
            if processed == Processed::CopyStarted {
                return;
            }
        }
    }

    /// Performs the range's next action, provided that `holder` has its lease.
    pub(crate) fn process_range(&mut self, range: usize, holder: StoreId, initiator: Initiator) -> Processed {
        if self.leaseholder_of(range) != Some(holder) {
            return Processed::NothingCopied;
        }
        // Using the lease renews it, if a restart had let it lapse.
        if let Some(range) = self.ranges.get_mut(range) {
            range.lease_lapsed = false;
        }

        match self.next_action(range) {
            Action::Add => return self.add_or_replace(range, holder, None, initiator),
            Action::Replace(old) => return self.add_or_replace(range, holder, Some(old), initiator),
            Action::Consider => return self.consider_rebalance(range, holder, initiator),
            Action::RemoveLearner(learner) => {
                self.drop_learner(range, learner);
                self.enqueue(range, holder, ROUTINE_PRIORITY);
            }
            Action::Remove(_) | Action::RemoveExtra if !self.may_pass(Gate::Shrink) => {}
            Action::Remove(old) => self.remove_or_hand_over(range, holder, old),
            Action::RemoveExtra => {
                if let Some(old) = self.pick_surplus_replica(range, holder) {
                    self.remove_or_hand_over(range, holder, old);
                }
            }
            Action::None => {}
        }
        Processed::NothingCopied
    }

    /// Moves a replica of a healthy range, or else its lease, to improve the balance (`considerRebalance`).
    fn consider_rebalance(&mut self, range: usize, holder: StoreId, initiator: Initiator) -> Processed {
        let Some((from, to)) = self.pick_rebalance(range) else {
            if let Some(new_holder) = self.lease_rebalance_target(range, holder) {
                self.set_lease(range, Some(new_holder));
            }
            return Processed::NothingCopied;
        };

        // If the leaseholder's replica is to move, transfer the lease first. The new leaseholder queues the
        // range.
        if from == holder
            && let Some(new_holder) = self.lease_target(range, holder)
        {
            self.set_lease(range, Some(new_holder));
            if self.should_queue(range, new_holder) {
                self.enqueue(range, new_holder, Action::Consider.priority());
            }
            return Processed::NothingCopied;
        }

        if !self.may_copy(None, to) {
            return Processed::NothingCopied;
        }
        self.begin_change(range, to, Some(from), initiator.waiting_queue(holder));
        Processed::CopyStarted
    }

    fn pick_rebalance(&mut self, range: usize) -> Option<(StoreId, StoreId)> {
        let (from, targets) = self.rebalance_targets(range)?;
        let to = self.pick_emptier_of_two(&targets)?;
        Some((from, to))
    }

    /// Removes the replica on `old`. A leaseholder cannot remove itself, so it transfers the lease and the
    /// new leaseholder queues the range.
    fn remove_or_hand_over(&mut self, range: usize, holder: StoreId, old: StoreId) {
        if old != holder {
            self.remove_voter(range, old);
            self.note_if_weakened(range, old);
            // The range may need a further change.
            self.enqueue(range, holder, ROUTINE_PRIORITY);
        } else if let Some(new_holder) = self.lease_target(range, holder) {
            self.set_lease(range, Some(new_holder));
            self.enqueue(range, new_holder, Action::Remove(old).priority());
        }
    }

    /// Picks the replica to remove from an over-replicated range (`RemoveTarget`). Only stores that the
    /// leaseholder considers live are candidates, so a store that has been down for less than
    /// `server.time_until_store_dead` keeps its replica.
    fn pick_surplus_replica(&mut self, range_index: usize, holder: StoreId) -> Option<StoreId> {
        let range = self.ranges.get(range_index)?;
        let candidates = self.removable_voters(range, holder);
        let total_load: usize = candidates.iter().map(|store| self.load_of(*store)).sum();
        let mean_load = total_load / candidates.len().max(1);

        // Worths are compared field by field, in this order.
        let worth_of = |store: StoreId| {
            let others = range.voters_except(store);
            ReplicaWorth {
                meets_constraints: self.meets_constraints(range_index, store, &others),
                diversity: self.diversity(store, &others),
                is_lightly_loaded: self.load_of(store) <= mean_load,
            }
        };
        let least_worth = candidates.iter().map(|store| worth_of(*store)).min()?;
        let mut worst: Vec<StoreId> =
            candidates.into_iter().filter(|store| worth_of(*store) == least_worth).collect();

        // Take the fuller of two random stores.
        self.rng.shuffle(&mut worst);
        worst.into_iter().take(2).max_by_key(|store| (self.load_of(*store), *store))
    }

    /// Returns the voters that the leaseholder sees as live, and without which the range keeps a quorum.
    fn removable_voters(&self, range: &Range, holder: StoreId) -> Vec<StoreId> {
        // If every voter that is up is needed, only one that is down but still seen as live can go.
        let voters_up = range.voters.iter().filter(|store| self.store_up(**store)).count();
        let can_spare_any = voters_up > quorum(range.voters.len() - 1);

        self.voters_seen_as(range, holder, StoreStatus::Available)
            .filter(|store| can_spare_any || !self.store_up(*store))
            .collect()
    }

    fn voters_seen_as(
        &self,
        range: &Range,
        viewer: StoreId,
        status: StoreStatus,
    ) -> impl Iterator<Item = StoreId> {
        range.voters.iter().copied().filter(move |store| self.status_seen_by(viewer, *store) == status)
    }

    /// Starts a copy for a new replica, which replaces `old` if that is given.
    fn add_or_replace(
        &mut self,
        range: usize,
        holder: StoreId,
        old: Option<StoreId>,
        initiator: Initiator,
    ) -> Processed {
        // A leaseholder cannot remove itself. Transfer the lease, and the new leaseholder continues.
        if old == Some(holder)
            && let Some(new_holder) = self.lease_target(range, holder)
        {
            self.set_lease(range, Some(new_holder));
            self.enqueue(range, new_holder, Action::Replace(holder).priority());
            return Processed::NothingCopied;
        }

        if let Some(target) = self.pick_target(range, old) {
            if !self.may_copy(old, target) {
                return Processed::NothingCopied;
            }
            self.begin_change(range, target, old, initiator.waiting_queue(holder));
            return Processed::CopyStarted;
        }

        // No store can take the replica. The range waits in purgatory, the list of ranges to retry. While a
        // store is throttled after a failed copy, the range waits for the scanner instead.
        let is_any_throttled = self.stores.iter().any(|store| store.throttled_until > self.now);
        if !is_any_throttled && let Some(holder) = self.store_mut(holder) {
            holder.purgatory.insert(range);
        }
        Processed::NothingCopied
    }

    pub(crate) fn next_action(&self, range: usize) -> Action {
        let holder = self.leaseholder_of(range);
        holder.map_or(Action::None, |holder| self.next_action_seen_by(range, holder))
    }

    /// Returns the range's next action as the store `viewer` sees it, in the allocator's order
    /// (`computeAction`).
    fn next_action_seen_by(&self, range_index: usize, viewer: StoreId) -> Action {
        let Some(range) = self.ranges.get(range_index) else { return Action::None };
        if range.change.is_some() {
            return Action::None;
        }
        if let Some(learner) = range.learners.first() {
            return Action::RemoveLearner(*learner);
        }
        if !self.has_quorum(range) {
            return Action::None;
        }

        let need = self.replicas_needed_by(range_index) as usize;
        let have = range.voters.len();
        if have < need {
            return Action::Add;
        }

        let available = self.voters_seen_as(range, viewer, StoreStatus::Available).count();
        let leaving: Vec<StoreId> = self.voters_seen_as(range, viewer, StoreStatus::Leaving).collect();
        // The allocator also does nothing if the range only seems to the viewer to have no quorum.
        if available + leaving.len() < quorum(have) {
            return Action::None;
        }

        let first_dead = self.voters_seen_as(range, viewer, StoreStatus::Dead).next();
        let unwanted_voter = first_dead.or(leaving.first().copied());
        match unwanted_voter {
            Some(store) if have == need => Action::Replace(store),
            Some(store) => Action::Remove(store),
            None if have > need => Action::RemoveExtra,
            None => Action::Consider,
        }
    }

    pub(crate) fn is_leaving(&self, store: StoreId) -> bool {
        self.owner_of(store).is_some_and(|member| member.liveness.decommissioning)
    }

    /// Returns `true` if the store's liveness has been expired for longer than
    /// `server.time_until_store_dead`.
    pub(crate) fn is_dead(&self, store: StoreId) -> bool {
        let limit = nanos(self.time_until_store_dead());
        self.owner_of(store).is_some_and(|member| member.liveness.expiration.saturating_add(limit) < self.now)
    }

    /// Returns `true` if adding a replica would give an even count, with no store available for the next one
    /// ("avoid up-replicating to fragile quorum", replicate_queue.go).
    pub(crate) fn would_be_fragile(&self, range_index: usize) -> bool {
        let Some(range) = self.ranges.get(range_index) else { return false };
        let with_one_more = range.voters.len() + 1;
        let needed = self.replicas_needed_by(range_index) as usize;
        let would_be_odd = !with_one_more.is_multiple_of(2);
        if with_one_more >= needed || would_be_odd {
            return false;
        }

        let free_nodes: BTreeSet<NodeId> = self
            .candidate_targets(range_index, None)
            .into_iter()
            .filter_map(|(_, store)| self.node_of(store))
            .collect();
        // It takes one node for this replica, and a second to make the count odd again.
        free_nodes.len() < 2
    }

    fn load_of(&self, store: StoreId) -> usize {
        self.store(store).map_or(0, |store| store.replicas.len())
    }

    fn mean_load(&self, stores: &[StoreId]) -> f64 {
        let total: usize = stores.iter().map(|store| self.load_of(*store)).sum();
        total as f64 / stores.len().max(1) as f64
    }

    /// Returns `true` if a store accepts new replicas. `max_usage` is a fraction of its disk.
    fn accepts_replicas(&self, store: StoreId, max_usage: f64) -> bool {
        let Some(member) = self.owner_of(store) else { return false };
        // `store_foreign` is the space that other programs use.
        let used =
            self.store(store).map_or(0, |store| store.disk_bytes(self.now)) + self.config.store_foreign;

        member.liveness.expiration > self.now
            && !member.liveness.decommissioning
            && !member.liveness.draining
            && self.store_up(store)
            && (used as f64) < self.disk_size(&member.address) as f64 * max_usage
    }

    /// Picks a store for a new replica, which replaces `old` if that is given.
    fn pick_target(&mut self, range: usize, old: Option<StoreId>) -> Option<StoreId> {
        if old.is_none() && self.would_be_fragile(range) {
            return None;
        }

        let targets = self.best_targets(range, old);
        self.pick_emptier_of_two(&targets)
    }

    /// Picks two stores at random and returns the one with fewer replicas. The randomness keeps ranges from
    /// all using the same set of stores.
    fn pick_emptier_of_two(&mut self, stores: &[StoreId]) -> Option<StoreId> {
        let mut stores = stores.to_vec();
        self.rng.shuffle(&mut stores);
        stores.into_iter().take(2).min_by_key(|store| (self.load_of(*store), *store))
    }

    /// Returns the stores for a new replica whose localities differ most from those of the range's other
    /// replicas. `old` is the replica that it replaces, if any.
    pub(crate) fn best_targets(&self, range: usize, old: Option<StoreId>) -> Vec<StoreId> {
        let candidates = self.candidate_targets(range, old);
        let best = candidates.iter().map(|(diversity, _)| *diversity).max();
        candidates
            .into_iter()
            .filter(|(diversity, _)| Some(*diversity) == best)
            .map(|(_, store)| store)
            .collect()
    }

    /// Returns every store that can take a new replica, which replaces `old` if that is given. Each comes
    /// with a score of how much its locality differs from those of the replicas that stay.
    fn candidate_targets(&self, range_index: usize, old: Option<StoreId>) -> Vec<(u64, StoreId)> {
        let Some(range) = self.ranges.get(range_index) else { return Vec::new() };
        let staying: Vec<StoreId> =
            range.voters.iter().copied().filter(|store| Some(*store) != old).collect();
        let taken_nodes: Vec<NodeId> = range.replicas().filter_map(|store| self.node_of(store)).collect();

        self.stores
            .iter()
            .filter(|store| {
                !taken_nodes.contains(&store.node) && self.accepts_replicas(store.id, FULL_FOR_REPAIR)
            })
            .filter(|store| store.throttled_until <= self.now)
            .filter(|store| self.meets_constraints(range_index, store.id, &staying))
            .map(|store| (self.diversity(store.id, &staying), store.id))
            .collect()
    }

    /// Returns `true` if the zone's constraints allow a replica on `store`, given the replicas on `staying`.
    fn meets_constraints(&self, range: usize, store: StoreId, staying: &[StoreId]) -> bool {
        let Some(policy) = self.policy_of(range) else { return true };

        let mut unmet: Vec<&Constraint> = Vec::new();
        for constraint in &policy.constraints {
            // A partition by hash points ignores a constraint that no store can meet.
            if policy.has_hash_points && !self.can_be_satisfied(constraint) {
                continue;
            }

            // A constraint with a count applies to that many replicas, and one without to all of them.
            if let Some(wanted) = constraint.replicas {
                let placed = staying.iter().filter(|other| self.satisfies(**other, constraint)).count();
                if placed < wanted as usize {
                    unmet.push(constraint);
                }
            } else if !self.satisfies(store, constraint) {
                return false;
            }
        }

        // While any constraint with a replica count is unmet, the store must satisfy one of those.
        unmet.is_empty() || unmet.iter().any(|constraint| self.satisfies(store, constraint))
    }

    fn satisfies(&self, store: StoreId, constraint: &Constraint) -> bool {
        let Some(member) = self.owner_of(store) else { return false };
        constraint.allows(&member.locality, self.attributes.get(&member.address))
    }

    fn can_be_satisfied(&self, constraint: &Constraint) -> bool {
        self.stores.iter().any(|store| {
            self.accepts_replicas(store.id, FULL_FOR_REPAIR) && self.satisfies(store.id, constraint)
        })
    }

    /// Scores how much a store's locality differs from those of the others, in thousandths (`DiversityScore`,
    /// roachpb/metadata.go).
    fn diversity(&self, store: StoreId, others: &[StoreId]) -> u64 {
        let Some(owner) = self.owner_of(store) else { return 0 };

        let other_owners = others.iter().filter_map(|other| self.owner_of(*other));
        let total: u64 = other_owners.map(|other| locality_distance(&owner.locality, &other.locality)).sum();
        total / (others.len() as u64).max(1)
    }

    /// Like `diversity`, but does not compare the store with the stores of its own node.
    fn diversity_from_other_nodes(&self, store: StoreId, others: &[StoreId]) -> u64 {
        let mut elsewhere = others.to_vec();
        elsewhere.retain(|other| self.node_of(*other) != self.node_of(store));
        self.diversity(store, &elsewhere)
    }

    /// Finds a move that improves a range's diversity or balances replica counts. Returns the source and the
    /// possible targets.
    fn rebalance_targets(&self, range_index: usize) -> Option<(StoreId, Vec<StoreId>)> {
        let range = self.ranges.get(range_index)?;

        // The live replicas must still form a quorum after one replica is added.
        let live = self.voters_seen_as(range, range.leaseholder?, StoreStatus::Available).count();
        if range.voters.len() > 1 && live < quorum(range.voters.len() + 1) {
            return None;
        }

        let stores = self.stores.iter().map(|store| store.id);
        let open: Vec<StoreId> =
            stores.filter(|store| self.accepts_replicas(*store, FULL_FOR_REBALANCE)).collect();
        if open.len() <= range.voters.len() {
            return None;
        }

        match self.conforming_move(range_index, &open) {
            Some((from, to)) => Some((from, vec![to])),
            None => self.spreading_move(range_index, &open),
        }
    }

    /// Finds a move to one of the `open` stores that improves the diversity, or else one that evens out the
    /// load (`rebalanceCandidates`, allocator_scorer.go). Returns the source and the possible targets.
    /// Diversity scores how much a store's locality differs from those of the other replicas, and load is its
    /// number of replicas.
    fn spreading_move(&self, range_index: usize, open: &[StoreId]) -> Option<(StoreId, Vec<StoreId>)> {
        let range = self.ranges.get(range_index)?;
        let mut fullest_first = range.voters.clone();
        fullest_first.sort_by_key(|store| std::cmp::Reverse((self.load_of(*store), *store)));

        let mut move_for_load: Option<(StoreId, Vec<StoreId>)> = None;
        for from in fullest_first {
            // Each replica is compared only with the most diverse stores that could replace it.
            let staying = range.voters_except(from);
            let diversity_at = |store: &StoreId| self.diversity_from_other_nodes(*store, &staying);
            let mut targets = self.allowed_targets(range_index, open, &staying);
            let current_diversity = self.diversity(from, &staying);
            let best_of_targets = targets.iter().map(diversity_at).max().unwrap_or(0);
            let best_diversity = current_diversity.max(best_of_targets);

            let mut peers: Vec<StoreId> =
                open.iter().copied().filter(|store| diversity_at(store) == best_diversity).collect();
            targets.retain(|store| peers.contains(store));
            if best_diversity > current_diversity {
                return Some((from, targets));
            }

            // The load is evened out among the stores that are equally diverse.
            let localities_matter = peers.len() < open.len();
            if localities_matter {
                peers.retain(|store| !staying.contains(store));
            }
            let mean_load = self.mean_load(&peers);
            targets.retain(|to| self.evens_out_load(from, *to, mean_load));
            if move_for_load.is_none() && !targets.is_empty() {
                move_for_load = Some((from, targets));
            }

            // If all stores are alike, only the fullest voter is worth moving.
            if !localities_matter {
                break;
            }
        }
        move_for_load
    }

    /// Returns the `open` stores that meet the range's constraints, and whose node has no replica of it.
    /// `open` are the stores that accept replicas, and `staying` the voters that the range keeps.
    fn allowed_targets(&self, range_index: usize, open: &[StoreId], staying: &[StoreId]) -> Vec<StoreId> {
        let Some(range) = self.ranges.get(range_index) else { return Vec::new() };
        let taken_nodes: Vec<NodeId> = range.replicas().filter_map(|store| self.node_of(store)).collect();

        open.iter()
            .copied()
            .filter(|store| self.node_of(*store).is_some_and(|node| !taken_nodes.contains(&node)))
            .filter(|store| self.meets_constraints(range_index, *store, staying))
            .collect()
    }

    /// Returns `true` if moving a replica relieves an overfull store, or fills an underfull one.
    fn evens_out_load(&self, from: StoreId, to: StoreId, mean_load: f64) -> bool {
        // A store may differ from the mean by the threshold's fraction, and at least by two replicas. The
        // limits are whole numbers (`shouldRebalance`, allocator_scorer.go).
        let slack = (mean_load * self.rebalance_threshold()).max(2.0);
        let overfull_above = (mean_load + slack).ceil();
        let underfull_below = (mean_load - slack).floor();

        let source_load = self.load_of(from) as f64;
        let target_load = self.load_of(to) as f64;
        let relieves_source = source_load > overfull_above && target_load + 1.0 <= mean_load;
        let fills_target = target_load < underfull_below && source_load > mean_load;
        relieves_source || fills_target
    }

    /// Finds a move from a store that violates the constraints to one that satisfies them. Returns the source
    /// and the target, which is among the `open` stores.
    fn conforming_move(&self, range_index: usize, open: &[StoreId]) -> Option<(StoreId, StoreId)> {
        let range = self.ranges.get(range_index)?;
        if self.policy_of(range_index)?.constraints.is_empty() {
            return None;
        }

        for &from in &range.voters {
            let staying = range.voters_except(from);
            if self.meets_constraints(range_index, from, &staying) {
                continue;
            }

            let targets = self.allowed_targets(range_index, open, &staying);
            if let Some(to) = targets.into_iter().min_by_key(|store| (self.load_of(*store), *store)) {
                return Some((from, to));
            }
        }
        None
    }

    /// Returns the store to which a lease should move to balance lease counts
    /// (`shouldTransferLeaseWithoutStats` and `TransferLeaseTarget`, allocator.go).
    fn lease_rebalance_target(&self, range: usize, holder: StoreId) -> Option<StoreId> {
        // A lease takes no space, so a store counts until its disk is completely full.
        let max_disk_usage = 1.0;
        let open: Vec<&Store> =
            self.stores.iter().filter(|store| self.accepts_replicas(store.id, max_disk_usage)).collect();
        let total_leases: u32 = open.iter().map(|store| store.leases).sum();
        let mean = total_leases as f64 / open.len().max(1) as f64;
        // A store may differ from the mean by 5 %, and at least by five leases.
        let slack = (mean * 0.05).max(5.0);

        let target = self.lease_target(range, holder)?;
        let holder_leases = self.store(holder)?.leases as f64;
        let target_leases = self.store(target)?.leases as f64;

        let is_holder_overfull = holder_leases > (mean + slack).ceil();
        let is_target_underfull = holder_leases > mean && target_leases < (mean - slack).ceil();
        // One more lease must bring the target closer to the mean.
        let target_has_room = target_leases < mean - 0.5;
        let is_unbalanced = is_holder_overfull || is_target_underfull;
        if is_unbalanced && target_has_room { Some(target) } else { None }
    }

    /// Queues every range again that is in purgatory, because no store could take its replica. If there were
    /// any, repeats this in a minute.
    pub(crate) fn retry_purgatories(&mut self) {
        let mut waiting: Vec<(usize, StoreId)> = Vec::new();
        for store in &self.stores {
            waiting.extend(store.purgatory.iter().map(|range| (*range, store.id)));
        }
        if waiting.is_empty() {
            return;
        }

        for (range, store) in waiting {
            self.enqueue(range, store, Action::Add.priority());
        }
        self.events.push(self.now + nanos(Duration::from_secs(60)), Event::RetryPurgatories);
    }
}

fn quorum(replicas: usize) -> usize {
    replicas / 2 + 1
}

/// Scores how early two localities part: 1000 if their first tiers differ, and 0 if no tier does.
fn locality_distance(left: &Locality, right: &Locality) -> u64 {
    let pairs = left.tiers().iter().zip(right.tiers());
    let compared = pairs.len() as u64;
    let shared =
        pairs.take_while(|((_, left_value), (_, right_value))| left_value == right_value).count() as u64;

    if shared < compared {
        1000 * (compared - shared) / compared
    } else if left.tiers().len() != right.tiers().len() {
        // The additional tiers count as one that differs.
        1000 / (compared + 1)
    } else {
        0
    }
}
