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

    pub(crate) fn keep_those_of(&self, history: &History) {
        let mut by_id = self.by_id();
        for entry in &history.0 {
            if let Entry::Operation(past) = entry
                && past.state().has_ended()
                && !by_id.contains_key(&past.id)
            {
                by_id.insert(past.id.clone(), past.clone());
            }
        }
    }

    fn by_id(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Past>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
