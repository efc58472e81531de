//! `relocate_range`, which moves one replica beside the replicate queue (`RelocateRange` in sql/planner.go, and
//! `AdminRelocateRange` in kv/kvserver/replica_command.go of V3.2.1).

use kwdb_scale_core::topology::release::Defect;
use kwdb_scale_core::topology::{NodeId, RangeId, StoreId};

use super::cluster::Cluster;
use super::state::Range;
use super::types::SqlRefusal;

/// A running `relocate_range`. Drive it with [`Cluster::continue_relocation`].
#[derive(Clone, Debug)]
pub(crate) struct Relocation {
    range: usize,
    /// The replicas that the range is to have, in a random order. The first gets the lease.
    targets: Vec<(NodeId, StoreId)>,
    /// The number and the receiver of the copy that it waits for.
    copy: Option<(u64, StoreId)>,
}

impl Cluster {
    /// Chooses the range's future replicas, and removes its learners.
    pub(crate) fn begin_relocation(
        &mut self,
        range: RangeId,
        from: NodeId,
        to: NodeId,
    ) -> Result<Relocation, SqlRefusal> {
        if self.config.capabilities().suffers(Defect::UnreliableSeriesMoves) {
            return Err(SqlRefusal {
                code: "42883",
                message: "unknown function: relocate_range()".to_owned(),
            });
        }
        if from == to {
            return Err(refusal("nothing to do"));
        }

        // KWDB asks every node for its replica, so one that is down is no target.
        let index = self.ranges.iter().position(|other| other.id == range.0);
        let voters = self.range_by_id(range).into_iter().flat_map(|range| &range.voters);
        let answering = voters.filter(|store| self.store_up(**store));
        let mut targets: Vec<_> =
            answering.filter_map(|store| Some((self.node_of(*store)?, *store))).collect();
        let source = targets.iter_mut().find(|(node, _)| *node == from);
        let Some((index, source)) = index.zip(source) else { return Err(refusal("range not found")) };

        // KWDB takes the node's id for its store's.
        *source = (to, StoreId(to.0));
        self.rng.shuffle(&mut targets);

        self.abort_change(index);
        for learner in self.ranges.get(index).map(|range| range.learners.clone()).unwrap_or_default() {
            self.drop_learner(index, learner);
        }
        Ok(Relocation { range: index, targets, copy: None })
    }

    /// Makes the changes that are possible now. Returns `None` while the statement has to wait.
    pub(crate) fn continue_relocation(
        &mut self,
        relocation: &mut Relocation,
    ) -> Option<Result<(), SqlRefusal>> {
        loop {
            self.wake_range(relocation.range);
            let range = self.ranges.get(relocation.range)?;
            if self.is_copying_for(relocation) || !self.serves_requests(range) {
                return None;
            }

            let is_copy_lost =
                relocation.copy.take().is_some_and(|(_, store)| !range.voters.contains(&store));
            if is_copy_lost || range.change.is_some() {
                return Some(Err(refusal(format!("change replicas of r{} failed", range.id))));
            }

            let replicas: Vec<_> =
                range.voters.iter().filter_map(|store| Some((self.node_of(*store)?, *store))).collect();
            let missing = relocation.targets.iter().find(|target| !replicas.contains(target));
            let surplus = replicas.iter().find(|replica| !relocation.targets.contains(replica));
            let surplus = surplus.map(|(_, store)| *store);

            if let Some(&(_, store)) = missing {
                if let Err(refusal) = self.check_receiver(range, store) {
                    return Some(Err(refusal));
                }
                self.begin_relocation_copy(relocation, store, surplus);
            } else if let Some(store) = surplus {
                self.take_lease_off(relocation, store);
                self.remove_voter(relocation.range, store);
            } else {
                let first = relocation.targets.first().map(|(_, store)| *store);
                if first.is_some_and(|store| self.store_up(store)) {
                    self.set_lease(relocation.range, first);
                }
                return Some(Ok(()));
            }
        }
    }

    /// Rolls back the copy of a statement that was cancelled.
    pub(crate) fn cancel_relocation(&mut self, relocation: &Relocation) {
        if self.is_copying_for(relocation) {
            self.abort_change(relocation.range);
        }
    }

    fn is_copying_for(&self, relocation: &Relocation) -> bool {
        let change = self.ranges.get(relocation.range).and_then(|range| range.change);
        change.is_some_and(|change| relocation.copy == Some((change.number, change.add)))
    }

    fn serves_requests(&self, range: &Range) -> bool {
        self.has_quorum(range) && range.leaseholder.is_some_and(|holder| self.store_up(holder))
    }

    fn check_receiver(&self, range: &Range, store: StoreId) -> Result<(), SqlRefusal> {
        if !self.store_live(store) || self.is_leaving(store) {
            return Err(refusal(format!(
                "cannot up-replicate to s{}; missing gossiped StoreDescriptor",
                store.0
            )));
        }
        if range.voters.iter().any(|voter| self.node_of(*voter) == self.node_of(store)) {
            return Err(refusal(format!(
                "none of the remaining targets are legal additions to r{}",
                range.id
            )));
        }
        Ok(())
    }

    fn begin_relocation_copy(&mut self, relocation: &mut Relocation, to: StoreId, replaced: Option<StoreId>) {
        if let Some(replaced) = replaced {
            self.take_lease_off(relocation, replaced);
        }

        self.begin_change(relocation.range, to, replaced, None);
        relocation.copy = Some((self.next_change, to));
        if let Some(change) = self.ranges.get_mut(relocation.range).and_then(|range| range.change.as_mut()) {
            change.is_relocation = true;
        }
    }

    /// Gives a lease that is on `store` to the first target that has a replica.
    fn take_lease_off(&mut self, relocation: &Relocation, store: StoreId) {
        let Some(range) = self.ranges.get(relocation.range) else { return };
        let mut targets = relocation.targets.iter().map(|(_, store)| *store);
        let holder = targets.find(|target| range.voters.contains(target) && self.store_up(*target));
        if range.leaseholder == Some(store) && holder.is_some() {
            self.set_lease(relocation.range, holder);
        }
    }
}

fn refusal(message: impl Into<String>) -> SqlRefusal {
    SqlRefusal { code: "XXUUU", message: message.into() }
}
