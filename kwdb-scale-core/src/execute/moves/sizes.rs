//! Tracks the bytes that have yet to be sent from leaving nodes.

use std::collections::BTreeMap;

use crate::execute::event::Looked;
use crate::observation::volume::{Logical, Volume};
use crate::rows::{Query, Rows};
use crate::topology::NodeId;

/// The size of the replicas that are left. Measures each time-series database once, and one in a poll.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct SizeWatch {
    /// The replicas of the last list.
    left: Logical,
    /// The databases that were measured, each with its [`Logical::sent_fraction`] if that succeeded.
    fractions: BTreeMap<String, Option<f64>>,
    most_series: u64,
}

impl SizeWatch {
    /// Returns the query for the next database that has not been measured.
    pub(in crate::execute) fn next_query(&self) -> Option<Query> {
        let database = self.left.databases().find(|database| !self.fractions.contains_key(*database))?;
        Some(Query::Blocks(database.clone()))
    }

    /// Records a poll's reply to [`next_query`](Self::next_query). Returns `true` if it has one.
    pub(in crate::execute) fn record_blocks(&mut self, looked: &Looked, nodes: &[NodeId]) -> bool {
        for reply in &looked.replies {
            let Query::Blocks(database) = &reply.query else { continue };
            let fraction = match reply.result.as_ref().map(|answer| &answer.rows) {
                Ok(Rows::Blocks(blocks)) => self.left.sent_fraction(database, blocks, nodes),
                _ => None,
            };
            self.fractions.insert(database.clone(), fraction);
            return true;
        }
        false
    }

    pub(in crate::execute) fn record_list(&mut self, left: Logical) {
        self.left = left;
    }

    pub(in crate::execute) fn left(&self) -> Volume {
        self.left.volume(|database| *self.fractions.get(database)?)
    }

    /// Records the time-series bytes that are reported as left, and returns the most so far.
    pub(in crate::execute) fn most_series(&mut self, left: u64) -> u64 {
        self.most_series = self.most_series.max(left);
        self.most_series
    }
}
