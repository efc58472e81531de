//! Detects that journals have changed.

use std::sync::Arc;

use super::{Entry, FinishedOperations, History};

/// The state of all journals at one time. Journals only grow, so their lengths identify it.
#[derive(Clone, Debug)]
pub(crate) struct Revision {
    lengths: Vec<(String, Option<usize>)>,
    /// The operations that need not be read again.
    pub(crate) finished: Arc<FinishedOperations>,
}

impl Revision {
    pub(crate) fn is_that_of(&self, history: &History) -> bool {
        self.lengths == history.journal_lengths()
    }
}

impl History {
    pub(crate) fn revision(&self) -> Revision {
        Revision { lengths: self.journal_lengths(), finished: Arc::new(self.finished()) }
    }

    /// Returns the id and the number of records of each journal. That is unknown for a damaged one.
    fn journal_lengths(&self) -> Vec<(String, Option<usize>)> {
        let length = |entry: &Entry| match entry {
            Entry::Operation(past) => Some(past.records),
            Entry::Damaged(_) => None,
        };
        self.0.iter().map(|entry| (entry.id().to_owned(), length(entry))).collect()
    }
}
