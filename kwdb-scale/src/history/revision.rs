//! Detects that journals have changed.

use super::{Entry, History};

/// The id and the number of records of each journal. Journals only grow, so that identifies their state. The number is
/// unknown for a damaged one.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Revision(Vec<(String, Option<usize>)>);

impl History {
    pub(crate) fn revision(&self) -> Revision {
        let length = |entry: &Entry| match entry {
            Entry::Operation(past) => Some(past.records),
            Entry::Damaged(_) => None,
        };
        Revision(self.0.iter().map(|entry| (entry.id().to_owned(), length(entry))).collect())
    }
}
