//! The restarts of the nodes that an operation has added.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use crate::topology::NodeId;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Restarts {
    last_starts: BTreeMap<NodeId, LastStart>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct LastStart {
    /// By the node's clock.
    at: Timestamp,
    is_restart: bool,
}

impl Restarts {
    /// Notes when a node's process has started. Returns `true` if that is later than an earlier poll has
    /// shown.
    ///
    /// `has_run_before` tells whether the first start that this run sees is a restart too.
    pub(in crate::execute) fn note_start(
        &mut self,
        node: NodeId,
        at: Timestamp,
        has_run_before: bool,
    ) -> bool {
        let last = self.last_starts.entry(node).or_insert(LastStart { at, is_restart: has_run_before });
        let is_new = at > last.at;
        if is_new {
            *last = LastStart { at, is_restart: true };
        }
        is_new
    }

    /// Returns the nodes that have restarted less than `period` before `now`, by the cluster's clock.
    pub(in crate::execute) fn within(&self, period: SignedDuration, now: Timestamp) -> Vec<NodeId> {
        let recent = self
            .last_starts
            .iter()
            .filter(|(_, last)| last.is_restart && now.duration_since(last.at) < period);
        recent.map(|(node, _)| *node).collect()
    }
}
