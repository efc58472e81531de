//! Estimates the bytes that nodes hold.

use super::measured::Measured;
use crate::assess::{Disks, is_never_measured};
use crate::fact::Fact;
use crate::observation::{HostMap, Node, Observation};
use crate::plan::Plan;
use crate::rows::RangeKind;
use crate::volume::{Logical, Volume};

/// Estimated bytes to copy.
pub(super) struct Amount {
    pub bytes: Fact<u64>,
    pub relational: Fact<u64>,
    pub series: Fact<u64>,
    /// `true` if time-series rows count at their declared width.
    pub is_upper_bound: bool,
}

impl Amount {
    /// Returns the bytes that copies of all replicas of a node would send.
    pub(super) fn on_node(obs: &Observation, plan: &Plan, node: &Node, measured: &Measured) -> Self {
        let by_disk = series_by_disk(obs, plan, node);
        if let Some(mut volume) = measured_volume(obs, node, measured) {
            if let Fact::Known(on_disk @ 1..) = by_disk {
                volume.series = volume.series.min(on_disk);
            }
            return Self {
                bytes: Fact::Known(volume.total()),
                relational: Fact::Known(volume.relational),
                series: Fact::Known(volume.series),
                is_upper_bound: volume.is_upper_bound,
            };
        }

        let apart = by_disk.known().copied().unwrap_or(0);
        let logical = logical_bytes(node, measured);
        let on_disk = stores(plan, node);
        let in_stores = match logical {
            // The files of a store include logs and preallocated space, which are not copied.
            Some(logical) if apart == 0 => Fact::Known(logical),
            Some(logical) => {
                Fact::Known(logical.saturating_sub(apart).max(on_disk.known().copied().unwrap_or(0)))
            }
            None => on_disk,
        };
        Self {
            bytes: in_stores.clone().map(|bytes| bytes.saturating_add(apart)),
            relational: if by_disk.known().is_some() { in_stores } else { by_disk.clone() },
            is_upper_bound: logical.is_some() && by_disk != Fact::Known(0),
            series: by_disk,
        }
    }
}

/// Returns the volume of a node's replicas, if ranges of both kinds were measured.
fn measured_volume(obs: &Observation, node: &Node, measured: &Measured) -> Option<Volume> {
    let series_weight = sample_weight(obs, measured, RangeKind::TimeSeries)?;
    let relational_weight = sample_weight(obs, measured, RangeKind::Relational)?;

    let mut logical = Logical::sum(&measured.ranges, |range| match range.kind {
        _ if !node.holds(range) => 0.0,
        RangeKind::TimeSeries => series_weight,
        _ => relational_weight,
    })?;
    // A sample can miss the few large ranges. The stores' own total has them, although it lags.
    if series_weight > 1.0 || relational_weight > 1.0 {
        logical.scale_to(logical_bytes(node, measured)? as f64);
    }

    Some(
        logical
            .volume(|database| logical.sent_fraction(database, measured.blocks.get(database)?, &[node.id])),
    )
}

/// Returns the number of ranges of a kind for which each measured one stands, or `None` if none was measured.
fn sample_weight(obs: &Observation, measured: &Measured, kind: RangeKind) -> Option<f64> {
    let sampled = measured.ranges.iter().filter(|row| row.range.kind == kind).count();
    if sampled == 0 {
        return None;
    }
    let all = obs.ranges.known()?.iter().filter(|range| range.kind == kind).count();
    Some(all as f64 / sampled as f64)
}

/// Returns the logical bytes that the stores of a node report. KWDB reports zero until its first measurement.
fn logical_bytes(node: &Node, measured: &Measured) -> Option<u64> {
    let sizes = node
        .stores
        .keys()
        .map(|store| measured.sizes.iter().find(|row| row.store_id == *store)?.logical_bytes);
    sizes.sum::<Option<u64>>().filter(|bytes| *bytes > 0)
}

pub(super) fn total(facts: impl Iterator<Item = Fact<u64>>) -> Fact<u64> {
    let mut sum = 0_u64;
    for fact in facts {
        match fact {
            Fact::Known(bytes) => sum = sum.saturating_add(bytes),
            unknown => return unknown,
        }
    }
    Fact::Known(sum)
}

/// Returns a node's display name.
pub(super) fn name(plan: &Plan, node: &Node) -> String {
    plan.host_of(node.id).map_or_else(|| node.id.to_string(), ToString::to_string)
}

/// Returns the bytes in the stores of a node. Unknown in the first minute after a start, when KWDB reports 0.
pub(super) fn stores(plan: &Plan, node: &Node) -> Fact<u64> {
    let name = || name(plan, node);
    if node.stores.is_empty() {
        return Fact::unknown(format!("{} has not reported its stores", name()));
    }
    total(node.stores.values().map(|store| match (store.status.used, &store.replicas) {
        (Some(0), Fact::Known(0)) => Fact::Known(0),
        _ if is_never_measured(&store.status) => {
            Fact::unknown(format!("{} reports 0 bytes, as it does if its store is a symbolic link", name()))
        }
        (Some(0), _) => Fact::unknown(format!("{} started less than a minute ago", name())),
        (Some(used), _) => Fact::Known(used),
        (None, _) => Fact::unknown(format!("{} does not report its size", name())),
    }))
}

/// Returns the bytes of time-series data on a node, if it has none or keeps them on a separate disk.
fn series_by_disk(obs: &Observation, plan: &Plan, node: &Node) -> Fact<u64> {
    let has_some = match &obs.ranges {
        Fact::Known(ranges) => {
            ranges.iter().any(|range| range.kind == RangeKind::TimeSeries && node.holds(range))
        }
        Fact::Unknown(why) => return Fact::unknown(format!("ranges: {why}")),
    };
    if !has_some {
        return Fact::Known(0);
    }
    let hosts = HostMap::new(obs, &plan.request.inventory);
    let disks = Disks::new(&hosts);
    match disks.of_series(node) {
        Ok(Some(series)) if series.is_own => Fact::Known(disks.series_bytes(node, &series)),
        Ok(_) => Fact::unknown(format!("{} reports one size for both", name(plan, node))),
        Err(why) => Fact::Unknown(why),
    }
}

/// Returns the bytes of time-series data that a node keeps outside its stores' disks, or 0 if that is
/// unknown.
pub(super) fn apart(obs: &Observation, plan: &Plan, node: &Node) -> u64 {
    series_by_disk(obs, plan, node).known().copied().unwrap_or_default()
}
