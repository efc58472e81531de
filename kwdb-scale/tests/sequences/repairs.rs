//! Invariant 13: while a range names a gone store, it drops no live replica that it needs.
//!
//! There are two excuses: a member has failed or restarted since the last check before the mark, or the
//! cluster does not let us lower `server.time_until_store_dead`.

use std::collections::BTreeSet;

use kwdb_scale::NodeId;
use kwdb_scale::sim::World;

use crate::Checked;
use crate::action::{Feature, Setup};
use crate::nodes::Node;

/// The gone nodes whose ranges we answer for.
#[derive(Debug, Default)]
pub(crate) struct Repairs(BTreeSet<NodeId>);

impl Repairs {
    pub(crate) fn note_mark(&mut self, gone: &[NodeId], nodes: &[Node], setup: &Setup) {
        let has_unseen_fault = nodes.iter().any(|node| node.has_fresh_fault && !gone.contains(&node.id));
        if !has_unseen_fault && !setup.has(Feature::FixedDeadTime) {
            self.0.extend(gone);
        }
    }

    pub(crate) fn note_fault(&mut self) {
        self.0.clear();
    }

    /// Judges the replicas that were dropped since the last call.
    pub(crate) fn check(&self, world: &World) -> Checked {
        for (range, kept) in world.cluster().take_weakened_ranges() {
            if let Some(gone) = kept.iter().find(|node| self.0.contains(node)) {
                return Err(format!("13: {range} has dropped a live replica, and kept that of {gone}"));
            }
        }
        Ok(())
    }
}
