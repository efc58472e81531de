//! Holds the cluster at a chosen point, so that a test can interfere there without a race. Time and heartbeats
//! go on.

use kwdb_scale_core::topology::StoreId;

use super::cluster::{Cluster, Event};
use super::hold::Gate;

impl Cluster {
    pub(crate) fn may_pass(&mut self, gate: Gate) -> bool {
        let Some(hold) = self.hold.as_mut().filter(|hold| hold.gate == gate) else { return true };
        hold.is_reached = hold.passes_left == 0;
        hold.passes_left = hold.passes_left.saturating_sub(1);
        !hold.is_reached
    }

    /// The scanner returns to a range that was held.
    pub(super) fn may_copy(&mut self, replaced: Option<StoreId>, target: StoreId) -> bool {
        let from = replaced.and_then(|store| self.node_of(store)).map(Gate::CopyFrom);
        let to = self.node_of(target).map(Gate::CopyTo);
        from.into_iter().chain(to).all(|gate| self.may_pass(gate))
    }

    pub(super) fn may_handle(&mut self, event: &Event) -> bool {
        match event {
            Event::Join { .. } => self.may_pass(Gate::Join),
            Event::Stopping { .. } | Event::Exit { .. } => self.may_pass(Gate::Exit),
            _ => true,
        }
    }
}
