//! Adapts the length of a list of moves to the time that the servers need for it.
//!
//! Each listed range costs a request to its lease holder. On busy nodes, a full list outlasts its deadline.

use jiff::SignedDuration;

use crate::execute::event::Looked;
use crate::rows::{MoveRow, Query, Rows};

/// Maximum number of ranges in a list.
pub(in crate::execute) const MAX_LISTED: u32 = 256;
/// The ranges that are being copied come first, so a shorter list would have no others.
const MIN_LISTED: u32 = 16;
/// A list that is twice as long as one of this duration still meets its deadline.
const QUICK: SignedDuration = SignedDuration::from_millis(1500);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::execute) struct ListLimit(u32);

impl Default for ListLimit {
    fn default() -> Self {
        Self(MAX_LISTED)
    }
}

impl ListLimit {
    pub(in crate::execute) fn get(self) -> u32 {
        self.0
    }

    pub(in crate::execute) fn adapt_to(&mut self, looked: &Looked) {
        if has_list_failed(looked) {
            self.0 = (self.0 / 4).max(MIN_LISTED);
        } else if listed_moves(looked).is_some() && looked.leases_took < QUICK {
            self.0 = (self.0 * 2).min(MAX_LISTED);
        }
    }
}

pub(in crate::execute) fn listed_moves(looked: &Looked) -> Option<&[MoveRow]> {
    looked.replies.iter().find_map(|reply| match &reply.result.as_ref().ok()?.rows {
        Rows::Moves(rows) => Some(rows.as_slice()),
        _ => None,
    })
}

/// Returns `true` if the poll has a list that has not reached its limit, and so lacks no range.
pub(in crate::execute) fn is_list_whole(looked: &Looked) -> bool {
    let limit = looked.replies.iter().find_map(|reply| match reply.query {
        Query::Moves { limit, .. } => Some(limit),
        _ => None,
    });
    listed_moves(looked).zip(limit).is_some_and(|(rows, limit)| rows.len() < limit as usize)
}

pub(super) fn has_list_failed(looked: &Looked) -> bool {
    let mut failed = looked.replies.iter().filter(|reply| reply.result.is_err());
    failed.any(|reply| matches!(reply.query, Query::Moves { .. } | Query::LeasesOf(_)))
}
