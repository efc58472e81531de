//! Estimates where the data of leaving nodes goes.
//!
//! A replica gets a new place only if its range still needs it, and only on a node that has no replica of that range. The sizes of ranges
//! are not read, so a node's bytes are divided evenly among its replicas.

use std::collections::{BTreeMap, BTreeSet};

use crate::health::needed;
use crate::observation::Node;
use crate::rows::{RangeKind, RangeRow};
use crate::topology::{NodeId, StoreId};
use crate::zone::ZoneSet;

/// The kind of data in a range.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Data {
    /// KWDB's own ranges, which are small.
    System,
    Relational,
    Series,
}

impl Data {
    pub(crate) fn of(range: &RangeRow) -> Self {
        match (range.kind, range.database.as_deref()) {
            (RangeKind::TimeSeries, _) => Self::Series,
            (_, None | Some("" | "system")) => Self::System,
            _ => Self::Relational,
        }
    }
}

/// Bytes on a leaving node, and the ranges that they belong to.
pub(crate) struct Load {
    pub(crate) node: NodeId,
    pub(crate) bytes: u64,
    pub(crate) data: &'static [Data],
}

/// The members before and after a change.
pub(crate) struct Members<'a> {
    pub(crate) leaving: &'a [&'a Node],
    pub(crate) staying: &'a [&'a Node],
    /// Number of new nodes.
    pub(crate) joining: usize,
    /// Number of nodes that the allocator counts afterwards.
    pub(crate) counted: usize,
}

/// The replicas of each leaving node, and where they can go.
#[derive(Debug, Default)]
pub(crate) struct Flow(BTreeMap<NodeId, Vec<Replica>>);

#[derive(Debug)]
struct Replica {
    data: Data,
    /// The probability that it gets a new place instead of being dropped.
    placed: f64,
    /// Number of nodes that can take it.
    takers: usize,
    /// `true` if every such node must take a replica of its range.
    is_forced: bool,
    /// The remaining nodes that cannot take it.
    holders: Vec<NodeId>,
}

impl Flow {
    pub(crate) fn new(ranges: &[RangeRow], zones: &ZoneSet, members: &Members<'_>) -> Self {
        let owners = |nodes: &[&Node]| -> BTreeMap<StoreId, NodeId> {
            nodes.iter().flat_map(|node| node.stores.keys().map(|store| (*store, node.id))).collect()
        };
        let (leaving, staying) = (owners(members.leaving), owners(members.staying));
        let mut flow = Self::default();
        for range in ranges.iter().filter(|range| range.replicas.iter().any(|s| leaving.contains_key(s))) {
            let on = |nodes: &BTreeMap<StoreId, NodeId>| -> Vec<NodeId> {
                range.replicas.iter().filter_map(|store| nodes.get(store).copied()).collect()
            };
            let (sources, holders) = (on(&leaving), on(&staying));
            let need = zones.candidates(range).known().map(|zone| needed(zone.max, members.counted) as usize);
            let kept = range.replicas.len() - sources.len();
            let takers = (members.staying.len() + members.joining).saturating_sub(holders.len());
            let placed =
                need.map_or(sources.len(), |need| need.saturating_sub(kept)).min(sources.len()).min(takers);
            for source in &sources {
                flow.0.entry(*source).or_default().push(Replica {
                    data: Data::of(range),
                    placed: placed as f64 / sources.len() as f64,
                    takers,
                    is_forced: placed == takers,
                    holders: holders.clone(),
                });
            }
        }
        flow
    }

    /// Distributes `loads` among the nodes that can take them.
    pub(crate) fn inflow(&self, loads: impl IntoIterator<Item = Load>) -> Inflow {
        let mut inflow = Inflow::default();
        for load in loads {
            let of = |data: &[Data]| -> Vec<&Replica> {
                self.0.get(&load.node).into_iter().flatten().filter(|r| data.contains(&r.data)).collect()
            };
            let mut replicas = of(load.data);
            if replicas.is_empty() && load.data.contains(&Data::Relational) {
                replicas = of(&[Data::System]);
            }
            for replica in replicas.iter().filter(|replica| replica.placed > 0.0) {
                let bytes = load.bytes as f64 * replica.placed / replicas.len() as f64;
                inflow.add(replica, bytes);
            }
        }
        inflow
    }
}

/// Counts the time-series replicas of some nodes.
pub(crate) fn series_replicas(ranges: &[RangeRow], nodes: &[&Node]) -> u64 {
    let stores: BTreeSet<&StoreId> = nodes.iter().flat_map(|node| node.stores.keys()).collect();
    let series = ranges.iter().filter(|range| range.kind == RangeKind::TimeSeries);
    series.flat_map(|range| &range.replicas).filter(|store| stores.contains(store)).count() as u64
}

/// The bytes that arrive on the remaining and the new nodes.
#[derive(Default)]
pub(crate) struct Inflow {
    total: f64,
    /// The share of a node that can take every replica.
    most: Sum,
    /// The part of that share that each remaining node cannot take.
    excluded: BTreeMap<NodeId, Sum>,
}

#[derive(Clone, Copy, Default)]
struct Sum {
    replicas: usize,
    even: f64,
    forced: f64,
}

/// The bytes that arrive on one node.
#[derive(Clone, Copy)]
pub(crate) struct Share {
    /// If the replicas of each range go evenly to the nodes that can take them.
    pub(crate) even: u64,
    /// The part that no other node can take.
    pub(crate) forced: u64,
}

impl Inflow {
    fn add(&mut self, replica: &Replica, bytes: f64) {
        let each = bytes / replica.takers as f64;
        let add = |sum: &mut Sum| {
            sum.replicas += 1;
            sum.even += each;
            sum.forced += if replica.is_forced { each } else { 0.0 };
        };
        self.total += bytes;
        add(&mut self.most);
        for holder in &replica.holders {
            add(self.excluded.entry(*holder).or_default());
        }
    }

    /// Returns the bytes that get a new place.
    pub(crate) fn total(&self) -> u64 {
        self.total.round() as u64
    }

    /// Returns the share of a remaining node, or of a new one for `None`. Returns `None` if the node can take no replica.
    pub(crate) fn onto(&self, node: Option<NodeId>) -> Option<Share> {
        let excluded = node.and_then(|node| self.excluded.get(&node).copied()).unwrap_or_default();
        (self.most.replicas > excluded.replicas).then(|| Share {
            even: (self.most.even - excluded.even).round() as u64,
            forced: (self.most.forced - excluded.forced).round() as u64,
        })
    }
}
