//! Keeps the pages that a service has received in step with their causes.
//!
//! The open pages are stored, so that any instance can resolve one, also after a restart.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Role;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::note::Note;
use crate::page::Page;

/// The cause of the page for rounds that keep failing.
pub(crate) const FAILING: &str = "failing";

/// Pages by their cause, which is the part of the key that follows the cluster.
pub(crate) type Causes = BTreeMap<String, Cause>;

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Cause {
    pub(crate) text: String,
    /// An instance that has just started cannot tell yet whether it lasts.
    pub(crate) needs_watching: bool,
}

#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
struct Stored {
    open: Causes,
    failing_since: Option<Timestamp>,
}

pub(crate) struct Pager {
    role: Role,
    cluster: String,
    delivered: Causes,
    /// The note as it was before this round has looked at the cluster. `None` until it could be read.
    stored: Option<Stored>,
    /// The changes that the note has not taken yet. `None` stands for a page that is resolved.
    unstored: BTreeMap<String, Option<Cause>>,
    failing_since: Option<Timestamp>,
    has_missed_note: bool,
}

impl Cluster {
    /// Returns the pages that supervisors and controllers have opened for this cluster, and have not resolved. It needs
    /// no answer of the cluster.
    ///
    /// Your pager can miss a resolution, for example while it is down. So compare it with this list now and then, and
    /// close the other pages of this cluster.
    ///
    /// # Errors
    /// Returns [`Error::Port`] if the shared store or the journal directory cannot be read.
    pub async fn open_pages(&self) -> Result<Vec<Page>, Error> {
        let mut open = Causes::new();
        for role in [Role::Supervisor, Role::Controller] {
            let stored = Pager::new(role, self).note(self).read().await;
            open.extend(stored.map_err(|error| Error::port("the open pages", error))?.open);
        }

        let cluster = self.name_in_pages();
        Ok(open.into_iter().map(|(cause, Cause { text, .. })| Page::new(&cluster, &cause, text)).collect())
    }
}

impl Pager {
    pub(crate) fn new(role: Role, cluster: &Cluster) -> Self {
        Self {
            role,
            cluster: cluster.name_in_pages(),
            delivered: Causes::new(),
            stored: None,
            unstored: BTreeMap::new(),
            failing_since: None,
            has_missed_note: false,
        }
    }

    fn note(&self, cluster: &Cluster) -> Note<Stored> {
        cluster.note(self.role.name_of_note("pages", &self.cluster))
    }

    /// Call this before you look for causes. Otherwise a page that another instance has opened meanwhile would seem to
    /// have none.
    pub(crate) async fn begin_round(&mut self, cluster: &Cluster) {
        let Ok(mut stored) = self.note(cluster).read().await else {
            self.has_missed_note |= self.stored.is_none();
            return;
        };

        // The process before this one could not store its page for an outage of the store.
        if std::mem::take(&mut self.has_missed_note) {
            let cause = Cause { text: "the store does not answer".to_owned(), needs_watching: false };
            stored.open.entry(FAILING.to_owned()).or_insert(cause);
        }
        self.stored = Some(stored);
    }

    /// Returns the time since which no instance has had a round that did not fail.
    pub(crate) async fn note_failure(&mut self, cluster: &Cluster, now: Timestamp) -> Timestamp {
        let ours = *self.failing_since.get_or_insert(now);
        self.note(cluster).update(|stored| *stored.failing_since.get_or_insert(now)).await.unwrap_or(ours)
    }

    pub(crate) async fn note_success(&mut self, cluster: &Cluster) {
        let was_failing = self.stored.as_ref().is_some_and(|stored| stored.failing_since.is_some());
        if self.failing_since.take().is_some() || was_failing {
            let _ = self.note(cluster).update(|stored| stored.failing_since = None).await;
        }
    }

    /// Returns the causes of the pages that are open, in this instance or in another.
    pub(crate) fn open(&self) -> Causes {
        let mut open = self.stored.clone().unwrap_or_default().open;
        open.retain(|name, _| !matches!(self.unstored.get(name), Some(None)));
        open.extend(self.delivered.clone());
        open
    }

    pub(crate) fn has_delivered(&self, cause: &str) -> bool {
        self.delivered.contains_key(cause)
    }

    /// Opens the pages of `causes`, and resolves all others apart from the `undecided` ones.
    pub(crate) async fn settle(
        &mut self,
        cluster: &Cluster,
        causes: Causes,
        undecided: &BTreeSet<String>,
        mut deliver: impl FnMut(&Page),
    ) {
        let mut passed = self.open();
        passed.retain(|name, _| !causes.contains_key(name) && !undecided.contains(name));

        // A page is stored for at least as long as the pager has it, in case this process dies in between.
        for (name, cause) in passed {
            deliver(&Page { is_resolved: true, ..Page::new(&self.cluster, &name, cause.text) });
            self.delivered.remove(&name);
            self.unstored.insert(name, None);
        }

        let mut new = causes;
        new.retain(|name, _| !self.delivered.contains_key(name));
        self.unstored.extend(new.iter().map(|(name, cause)| (name.clone(), Some(cause.clone()))));
        self.store(cluster).await;

        for (name, cause) in new {
            deliver(&Page::new(&self.cluster, &name, cause.text.clone()));
            self.delivered.insert(name, cause);
        }
    }

    async fn store(&mut self, cluster: &Cluster) {
        if self.unstored.is_empty() {
            return;
        }

        let apply = |stored: &mut Stored| {
            for (name, change) in &self.unstored {
                match change {
                    Some(cause) => stored.open.insert(name.clone(), cause.clone()),
                    None => stored.open.remove(name),
                };
            }
        };
        if self.note(cluster).update(apply).await.is_ok() {
            self.stored.iter_mut().for_each(apply);
            self.unstored.clear();
        }
    }
}
