//! Estimates the bytes that nodes hold.

use std::collections::{BTreeMap, BTreeSet};

use super::measured::Measured;
use crate::assess::{Disks, is_never_measured};
use crate::fact::Fact;
use crate::observation::volume::{Logical, Volume};
use crate::observation::{HostMap, Node, Observation};
use crate::plan::Plan;
use crate::rows::{RangeKind, RangeRow};
use crate::topology::{NodeId, StoreId};

/// The data that each observed node holds. It is computed once, because that takes a scan of all ranges.
pub(super) struct Holdings(BTreeMap<NodeId, Holding>);

struct Holding {
    amount: Amount,
    separate_series_bytes: u64,
}

impl Holdings {
    /// Estimates the data on each node: from the measured ranges if there are any, or else from its stores'
    /// sizes.
    pub(super) fn new(obs: &Observation, plan: &Plan, measured: &Measured) -> Self {
        let census = obs.ranges.as_ref().map(|ranges| RangeCensus::new(ranges));
        let weights = census.known().and_then(|census| census.sample_weights(measured));
        let hosts = HostMap::new(obs, &plan.request.inventory);
        let disks = Disks::new(&hosts);

        let mut holdings = BTreeMap::new();
        for node in obs.nodes.values() {
            let separate_series = series_by_disk(&census, disks, plan, node);
            let separate_series_bytes = separate_series.known().copied().unwrap_or(0);
            let amount = match weights.and_then(|weights| measured_volume(node, measured, weights)) {
                Some(volume) => Amount::from_volume(volume, &separate_series),
                None => Amount::from_stores(plan, node, measured, separate_series),
            };
            holdings.insert(node.id, Holding { amount, separate_series_bytes });
        }
        Self(holdings)
    }

    /// Returns the bytes that copies of all replicas of a node would send.
    pub(super) fn amount(&self, node: &Node) -> Amount {
        match self.0.get(&node.id) {
            Some(holding) => holding.amount.clone(),
            None => Amount::unknown("the node was not observed"),
        }
    }

    /// Returns the bytes of time-series data that a node keeps outside its stores' disks, or 0 if that is
    /// unknown.
    pub(super) fn separate_series_bytes(&self, node: &Node) -> u64 {
        self.0.get(&node.id).map_or(0, |holding| holding.separate_series_bytes)
    }
}

#[derive(Default)]
struct RangeCensus {
    series: usize,
    relational: usize,
    series_stores: BTreeSet<StoreId>,
}

impl RangeCensus {
    fn new(ranges: &[RangeRow]) -> Self {
        let mut census = Self::default();
        for range in ranges {
            if range.kind == RangeKind::TimeSeries {
                census.series += 1;
                census.series_stores.extend(&range.replicas);
            } else if range.kind == RangeKind::Relational {
                census.relational += 1;
            }
        }
        census
    }

    /// Returns the factors that scale the measured sample up to all ranges: if 100 of 500 time-series ranges
    /// were measured, theirs is 5. Returns `None` unless the sample has time-series and relational ranges.
    fn sample_weights(&self, measured: &Measured) -> Option<SampleWeights> {
        let weight = |kind: RangeKind, all: usize| {
            let sampled = measured.ranges.iter().filter(|row| row.range.kind == kind).count();
            (sampled > 0).then(|| all as f64 / sampled as f64)
        };
        Some(SampleWeights {
            series: weight(RangeKind::TimeSeries, self.series)?,
            relational: weight(RangeKind::Relational, self.relational)?,
        })
    }
}

/// The number of ranges for which each measured one stands.
#[derive(Clone, Copy)]
struct SampleWeights {
    series: f64,
    relational: f64,
}

/// Estimated bytes to copy.
#[derive(Clone)]
pub(super) struct Amount {
    pub bytes: Fact<u64>,
    pub relational: Fact<u64>,
    pub series: Fact<u64>,
    /// `true` if time-series rows count at their declared width.
    pub is_upper_bound: bool,
}

impl Amount {
    pub(super) fn unknown(why: &str) -> Self {
        Self {
            bytes: Fact::unknown(why),
            relational: Fact::unknown(why),
            series: Fact::unknown(why),
            is_upper_bound: false,
        }
    }

    /// Takes the amount from measured ranges. The bytes on a separate time-series disk, if there is one,
    /// limit the time-series part.
    fn from_volume(mut volume: Volume, separate_series: &Fact<u64>) -> Self {
        if let Fact::Known(on_disk @ 1..) = separate_series {
            volume.series = volume.series.min(*on_disk);
        }
        Self {
            bytes: Fact::Known(volume.total()),
            relational: Fact::Known(volume.relational),
            series: Fact::Known(volume.series),
            is_upper_bound: volume.is_upper_bound,
        }
    }

    /// Estimates a node's data from what its stores report: the size of their rows (`logical`), or else that
    /// of their files (`on_disk`). `separate_series` is the size of the node's time-series data. It is known
    /// only if there is none, or if that data is on a separate disk.
    fn from_stores(plan: &Plan, node: &Node, measured: &Measured, separate_series: Fact<u64>) -> Self {
        let outside_stores = separate_series.known().copied().unwrap_or(0);
        let logical = logical_bytes(node, measured);
        let on_disk = used_bytes(plan, node);
        let in_stores = match logical {
            // The files of a store include logs and preallocated space, which are not copied.
            Some(logical) if outside_stores == 0 => Fact::Known(logical),
            // The logical size includes the time-series data on the separate disk. Subtract that, but assume
            // no less than the stores' files.
            Some(logical) => {
                let without_series = logical.saturating_sub(outside_stores);
                let file_bytes = on_disk.known().copied().unwrap_or(0);
                Fact::Known(without_series.max(file_bytes))
            }
            None => on_disk,
        };
        Self {
            bytes: in_stores.clone().map(|bytes| bytes.saturating_add(outside_stores)),
            // If the time-series part is unknown, so is the relational part, for the same reason.
            relational: if separate_series.known().is_some() { in_stores } else { separate_series.clone() },
            // A logical size counts time-series rows at their declared width, without compression.
            is_upper_bound: logical.is_some() && separate_series != Fact::Known(0),
            series: separate_series,
        }
    }
}

/// Estimates the bytes that are sent if all replicas of `node` are copied. Starts from the sizes of their
/// rows (`logical`), and allows for the compression of time-series data. `weights` scales a sample up: it is
/// 5 if every fifth range was measured.
fn measured_volume(node: &Node, measured: &Measured, weights: SampleWeights) -> Option<Volume> {
    let mut logical = Logical::sum(&measured.ranges, |range| match range.kind {
        _ if !node.holds(range) => 0.0,
        RangeKind::TimeSeries => weights.series,
        _ => weights.relational,
    })?;

    // A sample can miss the few large ranges. The stores' own total has them, although it lags.
    let is_sample = weights.series > 1.0 || weights.relational > 1.0;
    if is_sample {
        logical.scale_to(logical_bytes(node, measured)? as f64);
    }

    let volume = logical.volume(|database| {
        let blocks = measured.blocks.get(database)?;
        logical.sent_fraction(database, blocks, &[node.id])
    });
    Some(volume)
}

/// Returns the logical bytes that the stores of a node report. KWDB reports zero until its first measurement.
fn logical_bytes(node: &Node, measured: &Measured) -> Option<u64> {
    let sizes = node
        .stores
        .keys()
        .map(|store| measured.sizes.iter().find(|row| row.store_id == *store)?.logical_bytes);
    sizes.sum::<Option<u64>>().filter(|bytes| *bytes > 0)
}

pub(super) fn sum_if_known(facts: impl Iterator<Item = Fact<u64>>) -> Fact<u64> {
    let mut sum = 0_u64;
    for fact in facts {
        match fact {
            Fact::Known(bytes) => sum = sum.saturating_add(bytes),
            unknown => return unknown,
        }
    }
    Fact::Known(sum)
}

pub(super) fn display_name(plan: &Plan, node: &Node) -> String {
    plan.host_of(node.id).map_or_else(|| node.id.to_string(), ToString::to_string)
}

/// Returns the bytes in the stores of a node. Unknown in the first minute after a start, when KWDB reports 0.
pub(super) fn used_bytes(plan: &Plan, node: &Node) -> Fact<u64> {
    let name = || display_name(plan, node);
    if node.stores.is_empty() {
        return Fact::unknown(format!("{} has not reported its stores", name()));
    }
    sum_if_known(node.stores.values().map(|store| match (store.status.used, &store.replicas) {
        (Some(0), Fact::Known(0)) => Fact::Known(0),
        _ if is_never_measured(&store.status) => {
            Fact::unknown(format!("{} reports 0 bytes, as it does if its store is a symbolic link", name()))
        }
        (Some(0), _) if node.is_available == Fact::Known(false) => {
            Fact::unknown(format!("{} went down before it had measured its size", name()))
        }
        (Some(0), _) => Fact::unknown(format!("{} started less than a minute ago", name())),
        (Some(used), _) => Fact::Known(used),
        (None, _) => Fact::unknown(format!("{} does not report its size", name())),
    }))
}

/// Returns the bytes of time-series data on a node: 0 if it has no such range, or the data on its separate
/// time-series disk. Without a separate disk it is unknown, because a store reports one size for relational
/// and time-series data together.
fn series_by_disk(census: &Fact<RangeCensus>, disks: Disks<'_>, plan: &Plan, node: &Node) -> Fact<u64> {
    let has_series_ranges = match census {
        Fact::Known(census) => node.stores.keys().any(|store| census.series_stores.contains(store)),
        Fact::Unknown(why) => return Fact::unknown(format!("ranges: {why}")),
    };
    if !has_series_ranges {
        return Fact::Known(0);
    }

    match disks.of_series(node) {
        Ok(Some(series)) if series.is_own => Fact::Known(disks.series_bytes(node, &series)),
        Ok(_) => Fact::unknown(format!("{} reports one size for both", display_name(plan, node))),
        // The findings about its host have the cause.
        Err(_) => Fact::unknown(format!("the disks of {} were not measured", display_name(plan, node))),
    }
}
