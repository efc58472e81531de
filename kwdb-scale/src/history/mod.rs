//! The operations that the journals record.

mod balancing;
mod crashes;
pub(crate) mod extent;
mod finished;
mod hold;
pub(crate) mod initiator;
mod interventions;
mod journal_id;
mod lasting;
pub(crate) mod note;
mod outlook;
pub(crate) mod ownership;
mod past;
mod read;
pub(crate) mod requests;
mod revision;
pub(crate) mod row_evidence;
mod runs;
pub(crate) mod standing;
mod state;
pub(crate) mod store;

use std::collections::BTreeMap;
use std::sync::Arc;

use kwdb_scale_core::execute::{Changed, End, Ledger};
use kwdb_scale_core::topology::{Address, ClusterId};

use crate::history::ownership::members_before;

pub(crate) use crashes::KnownCrash;
pub(crate) use finished::Finished;
pub use interventions::{Asked, Intervention};
pub(crate) use journal_id::{key_in_id, new_journal_id, plan_in_id, truncate_name};
pub(crate) use lasting::Lasting;
pub use outlook::{Obstacle, Outlook};
use past::Completion;
pub use past::{Past, PastStep, Resumption};
pub(crate) use revision::Revision;
pub use state::State;

/// A journal that cannot be read.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Damaged {
    /// Its id.
    pub id: String,
    /// The error.
    pub why: String,
}

#[derive(Clone, Debug)]
enum Entry {
    Operation(Arc<Past>),
    Damaged(Damaged),
}

impl Entry {
    fn id(&self) -> &str {
        match self {
            Self::Operation(past) => &past.id,
            Self::Damaged(journal) => &journal.id,
        }
    }
}

/// A newer operation whose changes an undo would revert.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Overlap {
    /// The newer operation.
    pub by: Past,
    /// The things that both operations changed.
    pub changed: Vec<Changed>,
}

/// The operations of one cluster, newest first. Operations that were interrupted before their first record
/// are omitted.
#[derive(Clone, Debug, Default)]
pub struct History(Vec<Entry>);

impl History {
    fn has_end_after(&self, past: &Past) -> bool {
        self.operations().any(|other| {
            other.id > past.id
                && other.ledger.plan.cluster_id == past.ledger.plan.cluster_id
                && matches!(other.completion(), Completion::Over)
        })
    }

    pub(crate) fn has_abandoned_join(&self) -> bool {
        self.unfinished()
            .iter()
            .any(|past| !past.ledger.plan.change.add.is_empty() && self.has_end_after(past))
    }

    /// Returns the last repair that has ended the capture of streams, unless a later change has seen to them. That
    /// begins only once they are switched off, or their risk is accepted.
    pub(crate) fn last_repair_beside_streams(&self) -> Option<&Past> {
        let last = self.operations().find(|past| matches!(past.completion(), Completion::Over))?;
        (!last.ledger.ended_streams().is_empty()).then_some(last)
    }

    /// Returns the operation with this id.
    pub fn get(&self, id: &str) -> Option<&Past> {
        self.operations().find(|past| past.id == id)
    }

    /// Removes the operations of other clusters.
    pub fn only(mut self, cluster: &ClusterId) -> Self {
        self.0.retain(|entry| match entry {
            Entry::Operation(past) => past.ledger.plan.cluster_id == *cluster,
            Entry::Damaged(_) => true,
        });
        self
    }

    pub(crate) fn only_damaged(mut self) -> Self {
        self.0.retain(|entry| matches!(entry, Entry::Damaged(_)));
        self
    }

    /// Returns the cluster that has last had a node at each address, and so may have its store there.
    pub(crate) fn last_clusters(&self) -> BTreeMap<Address, ClusterId> {
        let mut clusters = BTreeMap::new();
        for ledger in self.operations().map(Past::ledger) {
            for address in members_before(&ledger.plan).chain(ledger.started_addresses().cloned()) {
                clusters.entry(address).or_insert_with(|| ledger.plan.cluster_id.clone());
            }
        }
        clusters
    }

    /// Returns all operations, newest first.
    pub fn operations(&self) -> impl Iterator<Item = &Past> {
        self.0.iter().filter_map(|entry| match entry {
            Entry::Operation(past) => Some(&**past),
            Entry::Damaged(_) => None,
        })
    }

    /// Returns the journals that cannot be read, newest first.
    pub fn damaged(&self) -> impl Iterator<Item = &Damaged> {
        self.0.iter().filter_map(|entry| match entry {
            Entry::Operation(_) => None,
            Entry::Damaged(damaged) => Some(damaged),
        })
    }

    /// Returns the newest operation if it is unfinished. Refused operations are skipped.
    ///
    /// # Errors
    /// Returns [`Damaged`] if a journal that may be the newest cannot be read.
    pub fn newest_unfinished(&self) -> Result<Option<&Past>, &Damaged> {
        for entry in &self.0 {
            match entry {
                Entry::Damaged(damaged) => return Err(damaged),
                Entry::Operation(past) => match past.completion() {
                    // A newer operation that has ended supersedes older unfinished ones.
                    Completion::Over => return Ok(None),
                    Completion::Void => {}
                    Completion::Unfinished => return Ok(Some(past)),
                },
            }
        }
        Ok(None)
    }

    /// Returns the operation to look at first, apart from a running one: the newest if it is unfinished, and
    /// otherwise the change that ended last.
    pub fn last(&self) -> Option<&Past> {
        let unfinished = self.newest_unfinished().ok().flatten().filter(|past| !past.is_running);
        unfinished.or_else(|| {
            let changes = self.operations().filter(|past| !past.is_running && !past.is_of_rows());
            changes.max_by_key(|past| past.last_record())
        })
    }

    /// Returns all unfinished operations, newest first. An operation counts as finished if a newer one has
    /// carried out the same plan.
    pub fn unfinished(&self) -> Vec<&Past> {
        let mut list = self.not_ended();
        list.retain(|past| !self.was_carried_out_later(past));
        list
    }

    fn was_carried_out_later(&self, past: &Past) -> bool {
        self.newer_than(&past.id).any(|entry| match entry {
            Entry::Operation(newer) => {
                newer.ledger.plan.id == past.ledger.plan.id
                    && matches!(newer.ledger.ended, Some(End::Done(_)))
            }
            Entry::Damaged(_) => false,
        })
    }

    /// Returns the operations that have not ended and may have left changes behind, newest first. One that
    /// never got past the checks before its first step is omitted once a newer operation has ended.
    pub(crate) fn not_ended(&self) -> Vec<&Past> {
        let mut has_newer_ended = false;
        let mut list = Vec::new();
        // `admitted` is set when those checks have passed.
        for past in self.operations() {
            match past.completion() {
                Completion::Over => has_newer_ended = true,
                Completion::Unfinished if !has_newer_ended || past.ledger.admitted => list.push(past),
                Completion::Unfinished | Completion::Void => {}
            }
        }
        list
    }

    fn newer_than<'a>(&'a self, id: &str) -> impl Iterator<Item = &'a Entry> + use<'a> {
        let position =
            self.0.iter().position(|entry| matches!(entry, Entry::Operation(past) if past.id == id));
        self.0.iter().take(position.unwrap_or(0))
    }

    /// Returns the changes of newer operations that an undo of this one would revert, newest first. Empty if
    /// it can be undone.
    ///
    /// # Errors
    /// Returns [`Damaged`] if the journal of a newer operation cannot be read.
    pub fn undo_overlaps<'a>(&'a self, of: &'a Past) -> Result<Vec<Overlap>, &'a Damaged> {
        if let Some(journal) = self.damaged().find(|journal| journal.id == of.id) {
            return Err(journal);
        }
        self.overlaps(&of.id, &of.ledger)
    }

    /// Returns the settings that operations after `id` have changed for good.
    pub(crate) fn lasting_settings_since(&self, id: &str) -> Vec<String> {
        let mut names = Vec::new();
        for entry in self.newer_than(id) {
            // The older operation itself may have taken over the hold of a cure, whose only setting that is.
            if let Entry::Operation(past) = entry
                && !(past.is_of_rows() && self.has_successor(past))
            {
                names.extend(past.ledger.lasting_settings().cloned());
            }
        }
        names
    }

    /// Returns the newer operations whose work would be reverted by undoing the operation `id`, whose state
    /// is `ledger`. For example, both have changed the same setting. Fails if a newer journal is damaged.
    pub(crate) fn overlaps(&self, id: &str, ledger: &Ledger) -> Result<Vec<Overlap>, &Damaged> {
        let mut overlaps = Vec::new();
        for entry in self.newer_than(id) {
            let newer = match entry {
                Entry::Damaged(damaged) => return Err(damaged),
                Entry::Operation(past) => past,
            };

            let mut changed = ledger.undo_overlap(&newer.ledger);
            // A finished operation cannot be undone first, so the undo leaves its settings alone instead.
            for name in newer.ledger.lasting_settings() {
                changed.remove(&Changed::Setting(name.clone()));
            }
            if !changed.is_empty() {
                overlaps.push(Overlap { by: (**newer).clone(), changed: Vec::from_iter(changed) });
            }
        }
        Ok(overlaps)
    }
}
