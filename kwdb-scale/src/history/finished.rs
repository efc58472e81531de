//! Keeps the operations whose journals can no longer change, so that each is read only once.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Entry, History, Past};

/// Finished operations by id.
#[derive(Default)]
pub(crate) struct Finished(Mutex<BTreeMap<String, Arc<Past>>>);

impl Finished {
    pub(super) fn get(&self, id: &str) -> Option<Arc<Past>> {
        self.by_id().get(id).cloned()
    }

    /// Forgets all others, so that a handle does not grow with its age.
    pub(crate) fn keep_those_of(&self, history: &History) {
        let finished = history.0.iter().filter_map(|entry| match entry {
            Entry::Operation(past) if past.state().has_ended() => Some((past.id.clone(), past.clone())),
            _ => None,
        });
        *self.by_id() = finished.collect();
    }

    fn by_id(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Past>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
