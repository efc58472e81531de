//! Computes how many ranges each store has in a balanced cluster. With zones, that differs from the mean.

use crate::assess::{Factors, Layout, Member};
use crate::observation::Observation;
use crate::rows::RangeRow;
use crate::topology::{NodeClass, NodeId};

fn layout(obs: &Observation) -> Layout {
    Layout::new(obs, obs.of_class(NodeClass::Member), &[])
}

/// Returns `true` if [`targets`] depends on the replication factors.
pub(super) fn need_factors(obs: &Observation) -> bool {
    layout(obs).has_zones()
}

/// Counts the ranges by their number of replicas.
pub(super) fn factors(ranges: &[RangeRow]) -> Factors {
    let mut factors = Factors::new();
    ranges.iter().for_each(|range| *factors.entry(range.replicas.len() as u32).or_default() += 1);
    factors
}

/// Takes the node and the range count of each store, and returns the count that it should have. Without factors, that is the mean.
pub(super) fn targets(
    obs: &Observation,
    factors: &Factors,
    stores: impl Iterator<Item = (NodeId, u64)> + Clone,
) -> Vec<f64> {
    let settled = layout(obs).settled(factors, obs.counted_members());
    let weight =
        |node| settled.get(&Member::Node(node)).copied().filter(|_| !factors.is_empty()).unwrap_or(1.0);
    let ranges: u64 = stores.clone().map(|(_, ranges)| ranges).sum();
    let weights: f64 = stores.clone().map(|(node, _)| weight(node)).sum();
    stores.map(|(node, _)| ranges as f64 * weight(node) / weights).collect()
}
