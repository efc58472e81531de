//! The time-series ranges that have refused a change.

use std::sync::{Mutex, MutexGuard, PoisonError};

use kwdb_scale_core::comparison::Comparison;
use kwdb_scale_core::topology::RangeId;

/// The next plan counts these first. Its sample would otherwise miss them, and each retry would cost
/// a comparison of all ranges.
#[derive(Default)]
pub(crate) struct DoubtedRanges(Mutex<Vec<RangeId>>);

impl DoubtedRanges {
    pub(crate) fn get(&self) -> Vec<RangeId> {
        self.ranges().clone()
    }

    /// Takes the ranges of a comparison that has begun with the earlier ones, or has covered all. One that has
    /// compared nothing clears no doubt.
    pub(crate) fn learn_from(&self, comparison: &Comparison) {
        let doubted = comparison.doubted_ranges();
        if !doubted.is_empty() || comparison.compared > 0 {
            *self.ranges() = doubted;
        }
    }

    fn ranges(&self) -> MutexGuard<'_, Vec<RangeId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
