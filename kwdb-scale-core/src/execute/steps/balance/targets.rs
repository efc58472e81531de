//! Computes how many ranges each store has in a balanced cluster. With zones, that differs from the mean.

use crate::assess::{Factors, Layout, Member};
use crate::observation::Observation;
use crate::policy::REBALANCE_THRESHOLD;
use crate::rows::RangeRow;
use crate::topology::{NodeClass, NodeId};

/// The difference in ranges that the allocator always tolerates (`minRangeRebalanceThreshold`,
/// allocator_scorer.go).
pub(in crate::execute) const RANGE_TOLERANCE: f64 = 2.0;

/// The value of `kv.allocator.range_rebalance_threshold`.
#[derive(Clone, Copy, Debug)]
pub(in crate::execute) struct Threshold(pub f64);

impl Default for Threshold {
    fn default() -> Self {
        Self(0.05)
    }
}

impl Threshold {
    /// Returns `None` if the setting could not be read.
    pub(in crate::execute) fn read(obs: &Observation) -> Option<Self> {
        let value = obs.setting(REBALANCE_THRESHOLD).known().copied()?;
        value.map_or(Some(Self::default()), |text| text.parse().ok().map(Self))
    }

    /// Returns `true` if the threshold is so high that it effectively switches balancing off, as during a
    /// pause.
    pub(in crate::execute) fn is_off(self) -> bool {
        self.0 > 0.25
    }

    /// Returns the fewest ranges with which the allocator leaves a store alone (`shouldRebalance`,
    /// allocator_scorer.go).
    pub(in crate::execute) fn fewest_tolerated(self, target: f64) -> u64 {
        (target - (target * self.0).max(RANGE_TOLERANCE)).floor().max(0.0) as u64
    }
}

fn layout(obs: &Observation) -> Layout {
    Layout::new(obs, obs.of_class(NodeClass::Member), &[])
}

/// Counts the ranges by their number of replicas.
pub(in crate::execute) fn count_by_factor<'a>(ranges: impl IntoIterator<Item = &'a RangeRow>) -> Factors {
    let mut factors = Factors::new();
    for range in ranges {
        *factors.entry(range.replicas.len() as u32).or_default() += 1;
    }
    factors
}

/// Returns the number of ranges that each store should have, given each store's node and current count.
/// Without `factors`, that is the mean.
pub(in crate::execute) fn target_range_counts(
    obs: &Observation,
    factors: &Factors,
    stores: impl Iterator<Item = (NodeId, u64)> + Clone,
) -> Vec<f64> {
    // The zones decide how many replicas each node ends up with. Only the proportions are used, so that the
    // targets add up to the current counts.
    let settled_replicas = layout(obs).settled(factors, obs.counted_members());
    let weights: Vec<f64> = stores
        .clone()
        .map(|(node, _)| match settled_replicas.get(&Member::Node(node)) {
            Some(replicas) if !factors.is_empty() => *replicas,
            _ => 1.0,
        })
        .collect();

    let total_ranges: u64 = stores.map(|(_, ranges)| ranges).sum();
    let total_weight: f64 = weights.iter().sum();
    weights.into_iter().map(|weight| total_ranges as f64 * weight / total_weight).collect()
}
