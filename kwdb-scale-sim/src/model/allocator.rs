//! The allocator, which decides the next change to a range's replicas and its target store. It follows the
//! rules of V3.2.1 (`kv/kvserver/allocator.go`), and is driven by each store's scanner and replicate queue.

use std::collections::BTreeSet;
use std::time::Duration;

use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::{NodeId, StoreId};

use super::cluster::{Cluster, Event};
use super::pool::StoreStatus;
use super::state::Member;
use super::time::nanos;

/// The next action that a range needs.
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
    Consider,
}

impl Action {
    pub(crate) fn priority(self) -> u32 {
        match self {
            Self::RemoveLearner(_) => 11_000,
            Self::Add => 10_000,
            Self::Replace(_) => 5_000,
            Self::Remove(_) => 1_000,
            Self::RemoveExtra => 100,
            Self::Consider => 1,
            Self::None => 0,
        }
    }
}

/// Fraction of disk usage above which a store refuses a missing replica. The limit for rebalancing follows.
const FULL_FOR_REPAIR: f64 = 0.95;
const FULL_FOR_REBALANCE: f64 = 0.925;

impl Cluster {
    /// Gives `store` the lease of a range whose leaseholder is no longer live.
    pub(crate) fn takeover_by(&mut self, range: usize, store: StoreId) {
        self.touch(range);
        let Some(r) = self.ranges.get(range) else { return };
        if r.leaseholder.is_none_or(|h| !self.store_live(h)) && r.voters.contains(&store) {
            self.takeover(range, Some(store));
        }
    }

    /// Returns `Some` if the range needs a new replica. The inner value is the store whose replica it
    /// replaces, if any.
    pub(crate) fn needs_place(&self, range: usize) -> Option<Option<StoreId>> {
        match self.action(range) {
            Action::Add => Some(None),
            Action::Replace(old) => Some(Some(old)),
            _ => None,
        }
    }

    /// Returns `true` if the replicate queue of `store` has work for the range (`shouldQueue`). The two
    /// settings that exclude time-series ranges apply only here, so they have no effect on a range that is
    /// queued for another reason.
    pub(crate) fn should_queue(&self, range: usize, store: StoreId) -> bool {
        let Some(r) = self.ranges.get(range) else { return false };
        let lenient = self.policies.get(r.policy).is_some_and(|p| p.lenient);
        let held_back = |setting| r.kind == RangeKind::TimeSeries && !lenient && !self.flag(setting);
        match self.action_by(range, store) {
            Action::None => self.is_copied_by_request(range),
            Action::Replace(old) | Action::Remove(old) if self.status_by(store, old) == StoreStatus::Dead => {
                !held_back("kv.allocator.ts_store_dead_rebalance.enabled")
            }
            Action::Consider => {
                !held_back("kv.allocator.ts_consider_rebalance.enabled")
                    && (self.rebalance_targets(range).is_some() || self.lease_move(range, store).is_some())
            }
            _ => true,
        }
    }

    /// Returns `true` if a snapshot is in flight that was started by an `EnqueueRange` request rather than by
    /// a queue.
    fn is_copied_by_request(&self, range: usize) -> bool {
        self.ranges
            .get(range)
            .and_then(|r| r.change)
            .is_some_and(|change| change.queue.is_none() && self.now < change.arrives)
    }

    /// Runs a store's replicate queue in order of priority, until it is empty or has started a copy.
    pub(crate) fn work(&mut self, process: usize, store: StoreId) {
        if !self.works(process) || !self.store_up(store) || self.is_mpp() {
            return;
        }
        loop {
            let Some(s) = self.store_mut(store).filter(|s| s.busy.is_none()) else { return };
            let Some(range) = s.queue.pop() else { return };
            s.purgatory.remove(&range);
            if self.is_copied_by_request(range) {
                // The queue treats the learner as abandoned. The receiver still stays busy until the snapshot
                // ends.
                self.abandon(range);
            }
            if self.process_range(range, store, false) {
                return;
            }
        }
    }

    /// Performs the range's next action. Returns `true` if that starts a copy, which blocks the store's queue
    /// unless `by_hand` says that a request started it.
    pub(crate) fn process_range(&mut self, range: usize, store: StoreId, by_hand: bool) -> bool {
        let Some(r) = self.ranges.get_mut(range).filter(|r| r.leaseholder == Some(store)) else {
            return false;
        };
        r.lease_lapsed = false;
        match self.action(range) {
            Action::None => false,
            Action::RemoveLearner(learner) => {
                self.drop_learner(range, learner);
                self.enqueue(range, store, 1);
                false
            }
            Action::Add => self.add_or_replace(range, store, None, by_hand),
            Action::Replace(old) => self.add_or_replace(range, store, Some(old), by_hand),
            Action::Remove(old) => {
                self.remove_or_hand_over(range, store, old);
                false
            }
            Action::RemoveExtra => {
                if let Some(old) = self.least_wanted(range, store) {
                    self.remove_or_hand_over(range, store, old);
                }
                false
            }
            Action::Consider => {
                let rebalance = self.rebalance_targets(range);
                if let Some((from, to)) =
                    rebalance.and_then(|(from, to)| Some((from, self.select_good(&to)?)))
                {
                    // If the leaseholder's replica is to move, transfer the lease first. The new leaseholder
                    // queues the range (`considerRebalance`).
                    if let Some(holder) = self.lease_target(range, store).filter(|_| from == store) {
                        self.set_lease(range, Some(holder));
                        if self.should_queue(range, holder) {
                            self.enqueue(range, holder, Action::Consider.priority());
                        }
                        return false;
                    }
                    self.begin_change(range, to, Some(from), (!by_hand).then_some(store));
                    return true;
                }
                if let Some(to) = self.lease_move(range, store) {
                    self.set_lease(range, Some(to));
                }
                false
            }
        }
    }

    /// Removes the replica on `old`. A leaseholder cannot remove itself, so it transfers the lease and the
    /// new leaseholder queues the range.
    fn remove_or_hand_over(&mut self, range: usize, store: StoreId, old: StoreId) {
        if old != store {
            self.remove_voter(range, old);
            self.note_if_weakened(range, old);
            self.enqueue(range, store, 1);
        } else if let Some(to) = self.lease_target(range, store) {
            self.set_lease(range, Some(to));
            self.enqueue(range, to, Action::Remove(old).priority());
        }
    }

    /// Picks the replica to remove from an over-replicated range (`RemoveTarget`). Only stores that the
    /// leaseholder considers live are candidates, so a store that has been down for less than
    /// `server.time_until_store_dead` keeps its replica.
    fn least_wanted(&mut self, range: usize, holder: StoreId) -> Option<StoreId> {
        let r = self.ranges.get(range)?;
        let up = r.voters.iter().filter(|s| self.store_up(**s)).count();
        // The remaining replicas must include an up-to-date quorum. This is checked before liveness.
        let any = up > quorum(r.voters.len() - 1);
        let live = |s: &StoreId| self.status_by(holder, *s) == StoreStatus::Available;
        let candidates: Vec<StoreId> =
            r.voters.iter().copied().filter(|s| any || !self.store_up(*s)).filter(live).collect();
        let mean = candidates.iter().map(|s| self.count(*s)).sum::<usize>() / candidates.len().max(1);
        let others = |s: StoreId| r.voters.iter().copied().filter(|o| *o != s).collect::<Vec<_>>();
        let worth = |s: StoreId| {
            let others = others(s);
            (self.meets_constraints(range, s, &others), self.diversity(s, &others), self.count(s) <= mean)
        };
        let scored: Vec<_> = candidates.into_iter().map(|s| (worth(s), s)).collect();
        let least = scored.iter().map(|(worth, _)| *worth).min()?;
        let mut worst: Vec<StoreId> =
            scored.into_iter().filter(|(worth, _)| *worth == least).map(|(_, s)| s).collect();
        self.rng.shuffle(&mut worst);
        worst.into_iter().take(2).max_by_key(|s| (self.count(*s), *s))
    }

    fn add_or_replace(&mut self, range: usize, store: StoreId, old: Option<StoreId>, by_hand: bool) -> bool {
        if old == Some(store) {
            // A leaseholder cannot remove itself. Transfer the lease, and the new leaseholder continues.
            if let Some(holder) = self.lease_target(range, store) {
                self.set_lease(range, Some(holder));
                self.enqueue(range, holder, Action::Replace(store).priority());
                return false;
            }
        }
        let place = if old.is_none() && self.is_fragile(range) { None } else { self.place(range, old) };
        let Some(to) = place else {
            if self.stores.iter().any(|s| s.throttled_until > self.now) {
                // A throttled store does not put the range in purgatory. The scanner queues it again.
                return false;
            }
            // No store can take the replica. The range waits in purgatory, which shows on only one gauge.
            if let Some(s) = self.store_mut(store) {
                s.purgatory.insert(range);
            }
            return false;
        };
        self.begin_change(range, to, old, (!by_hand).then_some(store));
        true
    }

    /// Returns the range's next action, as its leaseholder sees it.
    pub(crate) fn action(&self, range: usize) -> Action {
        let holder = self.ranges.get(range).and_then(|r| r.leaseholder);
        holder.map_or(Action::None, |holder| self.action_by(range, holder))
    }

    /// Returns the range's next action as the store `viewer` sees it, in the allocator's order
    /// (`computeAction`).
    fn action_by(&self, range: usize, viewer: StoreId) -> Action {
        let Some(r) = self.ranges.get(range) else { return Action::None };
        if r.change.is_some() {
            return Action::None;
        }
        if let Some(learner) = r.learners.first() {
            return Action::RemoveLearner(*learner);
        }
        if !self.has_quorum(r) {
            return Action::None;
        }
        let (need, have) = (self.need(range) as usize, r.voters.len());
        if have < need {
            return Action::Add;
        }
        let with = |wanted: &[StoreStatus]| {
            let wanted = wanted.to_vec();
            r.voters.iter().copied().filter(move |s| wanted.contains(&self.status_by(viewer, *s)))
        };
        if with(&[StoreStatus::Available, StoreStatus::Leaving]).count() < quorum(have) {
            return Action::None;
        }
        match with(&[StoreStatus::Dead]).next().or_else(|| with(&[StoreStatus::Leaving]).next()) {
            Some(store) if have == need => Action::Replace(store),
            Some(store) => Action::Remove(store),
            None if have > need => Action::RemoveExtra,
            None => Action::Consider,
        }
    }

    fn owner(&self, store: StoreId) -> Option<&Member> {
        self.node_of(store).and_then(|n| self.member(n))
    }

    pub(crate) fn is_leaving(&self, store: StoreId) -> bool {
        self.owner(store).is_some_and(|m| m.liveness.decommissioning)
    }

    /// Returns `true` if the store's liveness has been expired for longer than
    /// `server.time_until_store_dead`.
    pub(crate) fn is_dead(&self, store: StoreId) -> bool {
        let limit = nanos(self.time_until_store_dead());
        self.owner(store).is_some_and(|m| m.liveness.expiration.saturating_add(limit) < self.now)
    }

    /// Returns `true` if adding a replica would give an even count, with no store available for the next one
    /// ("avoid up-replicating to fragile quorum", replicate_queue.go).
    pub(crate) fn is_fragile(&self, range: usize) -> bool {
        let Some(r) = self.ranges.get(range) else { return false };
        let with_one_more = r.voters.len() + 1;
        if with_one_more >= self.need(range) as usize || !with_one_more.is_multiple_of(2) {
            return false;
        }
        let nodes: BTreeSet<NodeId> =
            self.candidates(range, None).into_iter().filter_map(|(_, s)| self.node_of(s)).collect();
        nodes.len() < 2
    }

    fn count(&self, store: StoreId) -> usize {
        self.store(store).map_or(0, |s| s.replicas.len())
    }

    /// Returns `true` if a store accepts new replicas. `full` is the limit of its disk usage.
    fn is_open(&self, store: StoreId, full: f64) -> bool {
        let Some(m) = self.owner(store) else { return false };
        let used = self.store(store).map_or(0, |s| s.disk_bytes(self.now)) + self.config.store_foreign;
        m.liveness.expiration > self.now
            && !m.liveness.decommissioning
            && !m.liveness.draining
            && self.store_up(store)
            && (used as f64) < self.config.store_capacity as f64 * full
    }

    /// Picks a store for a new replica, which replaces `old` if that is given.
    fn place(&mut self, range: usize, old: Option<StoreId>) -> Option<StoreId> {
        let places = self.places(range, old);
        self.select_good(&places)
    }

    /// Picks two stores at random and returns the one with fewer replicas. The randomness keeps ranges from
    /// all using the same set of stores.
    fn select_good(&mut self, stores: &[StoreId]) -> Option<StoreId> {
        let mut stores = stores.to_vec();
        self.rng.shuffle(&mut stores);
        stores.into_iter().take(2).min_by_key(|s| (self.count(*s), *s))
    }

    /// Returns the candidate stores that tie for the best diversity.
    pub(crate) fn places(&self, range: usize, old: Option<StoreId>) -> Vec<StoreId> {
        let open = self.candidates(range, old);
        let best = open.iter().map(|(diversity, _)| *diversity).max();
        open.into_iter().filter(|(diversity, _)| Some(*diversity) == best).map(|(_, s)| s).collect()
    }

    /// Returns every store that can take a replica, with its diversity.
    fn candidates(&self, range: usize, old: Option<StoreId>) -> Vec<(u64, StoreId)> {
        let Some(r) = self.ranges.get(range) else { return Vec::new() };
        let stay: Vec<StoreId> = r.voters.iter().copied().filter(|s| Some(*s) != old).collect();
        let taken: Vec<NodeId> =
            r.voters.iter().chain(&r.learners).filter_map(|s| self.node_of(*s)).collect();
        self.stores
            .iter()
            .filter(|s| !taken.contains(&s.node) && self.is_open(s.id, FULL_FOR_REPAIR))
            .filter(|s| s.throttled_until <= self.now)
            .filter(|s| self.meets_constraints(range, s.id, &stay))
            .map(|s| (self.diversity(s.id, &stay), s.id))
            .collect()
    }

    /// Returns `true` if the zone's constraints allow a replica on `store`, given the replicas on `stay`.
    fn meets_constraints(&self, range: usize, store: StoreId, stay: &[StoreId]) -> bool {
        let policy = self.ranges.get(range).and_then(|r| self.policies.get(r.policy));
        let Some(policy) = policy.filter(|p| !p.constraints.is_empty()) else { return true };
        let fits = |c: &super::zones::Constraint, s: StoreId| {
            self.owner(s).is_some_and(|m| c.allows(&m.locality, self.attributes.get(&m.address)))
        };
        let possible = |c: &super::zones::Constraint| {
            self.stores.iter().any(|s| self.is_open(s.id, FULL_FOR_REPAIR) && fits(c, s.id))
        };
        let binding: Vec<_> = policy.constraints.iter().filter(|c| !policy.lenient || possible(c)).collect();
        if !binding.iter().filter(|c| c.replicas.is_none()).all(|c| fits(c, store)) {
            return false;
        }
        // While any constraint with a replica count is unmet, the store must satisfy one of those.
        let open: Vec<_> = binding
            .iter()
            .filter(|c| c.replicas.is_some_and(|n| (stay.iter().filter(|s| fits(c, **s)).count() as u32) < n))
            .collect();
        open.is_empty() || open.iter().any(|c| fits(c, store))
    }

    /// Scores how much a store's locality differs from those of the others, in thousandths (`DiversityScore`,
    /// roachpb/metadata.go).
    fn diversity(&self, store: StoreId, others: &[StoreId]) -> u64 {
        let Some(own) = self.owner(store) else { return 0 };
        let mut total = 0;
        for other in others.iter().filter_map(|s| self.owner(*s)) {
            let (a, b) = (own.locality.tiers(), other.locality.tiers());
            let shortest = a.len().min(b.len()) as u64;
            let same = a.iter().zip(b).take_while(|(x, y)| x.1 == y.1).count() as u64;
            if same < shortest {
                total += 1000 * (shortest - same) / shortest;
            } else if a.len() != b.len() {
                total += 1000 / (shortest + 1);
            }
        }
        total / (others.len() as u64).max(1)
    }

    /// Finds a move that improves a range's diversity or balances replica counts. Returns the source and the
    /// possible targets.
    fn rebalance_targets(&self, range: usize) -> Option<(StoreId, Vec<StoreId>)> {
        let r = self.ranges.get(range)?;
        // The live replicas must still form a quorum after one replica is added.
        let holder = r.leaseholder?;
        let live = r.voters.iter().filter(|s| self.status_by(holder, **s) == StoreStatus::Available).count();
        if r.voters.len() > 1 && live < quorum(r.voters.len() + 1) {
            return None;
        }
        let open: Vec<StoreId> =
            self.stores.iter().map(|s| s.id).filter(|s| self.is_open(*s, FULL_FOR_REBALANCE)).collect();
        if open.len() <= r.voters.len() {
            return None;
        }
        if let Some(found) = self.conforming_move(range, &open) {
            return Some((found.0, vec![found.1]));
        }
        let taken: Vec<NodeId> =
            r.voters.iter().chain(&r.learners).filter_map(|s| self.node_of(*s)).collect();
        let mut voters = r.voters.clone();
        voters.sort_by_key(|s| std::cmp::Reverse((self.count(*s), *s)));
        let mut for_balance = None;
        // Each replica is compared only with the most diverse stores that could replace it (`rebalanceCandidates`, allocator_scorer.go).
        for from in voters {
            let stay: Vec<StoreId> = r.voters.iter().copied().filter(|s| *s != from).collect();
            let is_free = |s: StoreId| {
                self.node_of(s).is_some_and(|n| !taken.contains(&n))
                    && self.meets_constraints(range, s, &stay)
            };
            let score = |s: StoreId| {
                let others: Vec<StoreId> =
                    stay.iter().copied().filter(|o| self.node_of(*o) != self.node_of(s)).collect();
                (self.diversity(s, &others), s)
            };
            let scores: Vec<(u64, StoreId)> = open.iter().copied().map(score).collect();
            let held = self.diversity(from, &stay);
            let best =
                scores.iter().filter(|(_, s)| is_free(*s)).map(|(score, _)| *score).fold(held, u64::max);
            let comparable: Vec<StoreId> =
                scores.iter().filter(|(score, _)| *score == best).map(|(_, s)| *s).collect();
            let free = comparable.iter().copied().filter(|s| is_free(*s));
            if best > held {
                return Some((from, free.collect()));
            }
            let has_zones = comparable.len() < open.len();
            let counted = comparable.iter().filter(|s| !has_zones || !stay.contains(s));
            let mean =
                counted.clone().map(|s| self.count(*s)).sum::<usize>() as f64 / counted.count().max(1) as f64;
            let slack = (mean * self.rebalance_threshold()).max(2.0);
            let high = self.count(from) as f64;
            // The limits are whole numbers (`shouldRebalance`, allocator_scorer.go).
            let (most, least) = ((mean + slack).ceil(), (mean - slack).floor());
            let worth = |low: f64| (high > most && low + 1.0 <= mean) || (low < least && high > mean);
            let to: Vec<StoreId> = free.filter(|s| worth(self.count(*s) as f64)).collect();
            for_balance = for_balance.or((!to.is_empty()).then_some((from, to)));
            if !has_zones {
                break;
            }
        }
        for_balance
    }

    /// Finds a move from a store that violates the constraints to one that satisfies them.
    fn conforming_move(&self, range: usize, open: &[StoreId]) -> Option<(StoreId, StoreId)> {
        let r = self.ranges.get(range)?;
        self.policies.get(r.policy).filter(|p| !p.constraints.is_empty())?;
        let taken: Vec<NodeId> = r.voters.iter().filter_map(|s| self.node_of(*s)).collect();
        r.voters.iter().find_map(|from| {
            let stay: Vec<StoreId> = r.voters.iter().copied().filter(|s| s != from).collect();
            if self.meets_constraints(range, *from, &stay) {
                return None;
            }
            let free = |s: &&StoreId| self.node_of(**s).is_some_and(|n| !taken.contains(&n));
            let fits = open.iter().filter(free).filter(|s| self.meets_constraints(range, **s, &stay));
            fits.min_by_key(|s| (self.count(**s), **s)).map(|to| (*from, *to))
        })
    }

    /// Returns the store to which a lease should move to balance lease counts
    /// (`shouldTransferLeaseWithoutStats` and `TransferLeaseTarget`, allocator.go).
    fn lease_move(&self, range: usize, holder: StoreId) -> Option<StoreId> {
        let open: Vec<&super::state::Store> =
            self.stores.iter().filter(|s| self.is_open(s.id, 1.0)).collect();
        let mean = open.iter().map(|s| s.leases).sum::<u32>() as f64 / open.len().max(1) as f64;
        let slack = (mean * 0.05).max(5.0);
        let to = self.lease_target(range, holder)?;
        let (high, low) = (self.store(holder)?.leases as f64, self.store(to)?.leases as f64);
        let is_overfull = high > (mean + slack).ceil();
        let is_underfull = high > mean && low < (mean - slack).ceil();
        ((is_overfull || is_underfull) && low < mean - 0.5).then_some(to)
    }

    /// Queues every range in purgatory again. If there were any, repeats this in a minute.
    pub(crate) fn retry_purgatories(&mut self) {
        let stores: Vec<StoreId> = self.stores.iter().map(|s| s.id).collect();
        let mut any = false;
        for store in stores {
            let waiting: Vec<usize> =
                self.store(store).map(|s| s.purgatory.iter().copied().collect()).unwrap_or_default();
            any |= !waiting.is_empty();
            for range in waiting {
                self.enqueue(range, store, Action::Add.priority());
            }
        }
        if any {
            self.events.push(self.now + nanos(Duration::from_secs(60)), Event::Purgatory);
        }
    }
}

fn quorum(replicas: usize) -> usize {
    replicas / 2 + 1
}
