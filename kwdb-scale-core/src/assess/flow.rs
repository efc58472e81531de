//! Estimates where the data of leaving nodes goes.
//!
//! A replica is recreated only if its range still needs it, and only on a node that has no replica of that
//! range. The [`Layout`] predicts which of those nodes KWDB chooses. The sizes of ranges are not read, so a
//! node's bytes are divided evenly among its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::layout::{Class, Factors, Layout, Member};
use crate::observation::Node;
use crate::observation::health::needed;
use crate::observation::zone::ZoneSet;
use crate::rows::{RangeKind, RangeRow};
use crate::topology::{NodeId, StoreId};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Data {
    /// KWDB's own ranges, which are small.
    System,
    Relational,
    Series,
}

impl Data {
    pub(crate) fn of_range(range: &RangeRow) -> Self {
        match (range.kind, range.database.as_deref()) {
            (RangeKind::TimeSeries, _) => Self::Series,
            (_, None | Some("" | "system")) => Self::System,
            _ => Self::Relational,
        }
    }
}

/// Bytes on a leaving node, and the kinds of ranges that they belong to.
pub(crate) struct Load {
    pub(crate) node: NodeId,
    pub(crate) bytes: u64,
    pub(crate) data: &'static [Data],
}

pub(crate) struct Members<'a> {
    pub(crate) leaving: &'a [&'a Node],
    pub(crate) staying: &'a [&'a Node],
    /// The remaining and the new nodes.
    pub(crate) layout: Layout,
    /// Number of nodes that the allocator counts afterwards.
    pub(crate) counted: usize,
}

/// The replicas of each leaving node, and where they can go.
#[derive(Debug, Default)]
pub(crate) struct Flow {
    replicas: BTreeMap<NodeId, Vec<Replica>>,
    layout: Layout,
}

#[derive(Debug)]
struct Replica {
    data: Data,
    /// The probability that it is recreated on another node instead of being dropped.
    placed: f64,
    /// The number of nodes that can take it, if so few remain that each of them must take a replica of its
    /// range.
    forced_takers: Option<usize>,
    /// For each class of the layout, the probability that a given eligible node of the class
    /// receives it.
    chances: Arc<[f64]>,
    /// The remaining nodes that already have a replica of its range and so cannot take it, each with its
    /// class.
    holders: Vec<(NodeId, Class)>,
}

impl Flow {
    /// Works out, for each replica on a leaving node, whether it is recreated and which nodes may receive it.
    pub(crate) fn new(ranges: &[RangeRow], zones: &ZoneSet, members: Members<'_>) -> Self {
        let leaving = store_owners(members.leaving);
        let staying = store_owners(members.staying);
        let layout = members.layout;

        let mut replicas: BTreeMap<NodeId, Vec<Replica>> = BTreeMap::new();
        let mut cache: BTreeMap<(Vec<Class>, usize), Arc<[f64]>> = BTreeMap::new();
        for range in ranges.iter().filter(|range| range.replicas.iter().any(|s| leaving.contains_key(s))) {
            let sources: Vec<NodeId> = nodes_holding(range, &leaving).collect();
            let holders: Vec<(NodeId, Class)> = nodes_holding(range, &staying)
                .filter_map(|node| Some((node, layout.class_of(&Member::Node(node))?)))
                .collect();

            // A leaving replica is recreated only if the range still needs it, and a node can take it.
            let need = zones.candidates(range).known().map(|zone| needed(zone.max, members.counted) as usize);
            let kept = range.replicas.len() - sources.len();
            let missing = need.map_or(sources.len(), |need| need.saturating_sub(kept));
            let takers = layout.len().saturating_sub(holders.len());
            let placed = missing.min(sources.len()).min(takers);

            // A class is a set of nodes that KWDB treats alike, so the chances can be cached by the classes
            // of the holders. They are for receiving any of the `placed` new replicas; divide to get the
            // chance for one.
            let mut classes: Vec<Class> = holders.iter().map(|(_, class)| *class).collect();
            classes.sort_unstable();
            let chances = cache.entry((classes, placed)).or_insert_with_key(|(classes, _)| {
                let for_any_replica = layout.chances(classes, placed);
                let new_replicas = placed.max(1) as f64;
                for_any_replica.into_iter().map(|chance| chance / new_replicas).collect()
            });

            for source in &sources {
                replicas.entry(*source).or_default().push(Replica {
                    data: Data::of_range(range),
                    placed: placed as f64 / sources.len() as f64,
                    // With as many replicas to place as takers, each of them must take one.
                    forced_takers: (placed == takers).then_some(takers),
                    chances: Arc::clone(chances),
                    holders: holders.clone(),
                });
            }
        }
        Self { replicas, layout }
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    fn replicas_on(&self, node: NodeId, kinds: &[Data]) -> Vec<&Replica> {
        let replicas = self.replicas.get(&node).into_iter().flatten();
        replicas.filter(|replica| kinds.contains(&replica.data)).collect()
    }

    /// Estimates how many bytes each remaining or new node receives. Each of `loads` is the data of one
    /// leaving node.
    pub(crate) fn inflow(&self, loads: impl IntoIterator<Item = Load>) -> Inflow<'_> {
        let offered = vec![Sum::default(); self.layout.classes().count()];
        let mut inflow = Inflow { layout: &self.layout, total: 0.0, offered, excluded: BTreeMap::new() };

        for load in loads {
            let mut replicas = self.replicas_on(load.node, load.data);
            // Without relational ranges, the bytes of a store are those of KWDB's own ranges.
            if replicas.is_empty() && load.data.contains(&Data::Relational) {
                replicas = self.replicas_on(load.node, &[Data::System]);
            }

            // The bytes are divided evenly among the replicas. `placed` is the probability that one is
            // recreated elsewhere instead of being dropped.
            for replica in replicas.iter().filter(|replica| replica.placed > 0.0) {
                let bytes = load.bytes as f64 * replica.placed / replicas.len() as f64;
                inflow.add(replica, bytes);
            }
        }
        inflow
    }
}

fn store_owners(nodes: &[&Node]) -> BTreeMap<StoreId, NodeId> {
    nodes.iter().flat_map(|node| node.stores.keys().map(|store| (*store, node.id))).collect()
}

fn nodes_holding(range: &RangeRow, owners: &BTreeMap<StoreId, NodeId>) -> impl Iterator<Item = NodeId> {
    range.replicas.iter().filter_map(|store| owners.get(store).copied())
}

/// Counts the ranges of tables by their replication factor, or all ranges if there is no table.
pub(crate) fn table_factors(ranges: &[RangeRow], zones: &ZoneSet) -> Factors {
    let has_tables = ranges.iter().any(|range| Data::of_range(range) != Data::System);
    count_factors(ranges.iter().filter(|range| !has_tables || Data::of_range(range) != Data::System), zones)
}

/// Counts ranges by their replication factor. A range's current number of replicas is used if its factor is
/// unknown.
pub(crate) fn count_factors<'a>(ranges: impl IntoIterator<Item = &'a RangeRow>, zones: &ZoneSet) -> Factors {
    let mut factors = Factors::new();
    for range in ranges {
        let factor = zones.candidates(range).known().map_or(range.replicas.len() as u32, |zone| zone.max);
        *factors.entry(factor).or_default() += 1;
    }
    factors
}

pub(crate) fn series_replicas(ranges: &[RangeRow], nodes: &[&Node]) -> u64 {
    let stores: BTreeSet<&StoreId> = nodes.iter().flat_map(|node| node.stores.keys()).collect();
    let series = ranges.iter().filter(|range| range.kind == RangeKind::TimeSeries);
    series.flat_map(|range| &range.replicas).filter(|store| stores.contains(store)).count() as u64
}

/// The bytes that arrive on the remaining and the new nodes.
pub(crate) struct Inflow<'a> {
    layout: &'a Layout,
    total: f64,
    /// For each class, what a node would receive if it were eligible for every replica.
    offered: Vec<Sum>,
    /// For each remaining node, the part of `offered` that it cannot receive because it already has those
    /// ranges.
    excluded: BTreeMap<NodeId, Sum>,
}

/// The replicas that a node could receive, with their bytes as in [`Share`].
#[derive(Clone, Copy, Default)]
struct Sum {
    replicas: usize,
    /// Number of those replicas for which KWDB may choose this node while no store is full.
    preferred: usize,
    expected: f64,
    forced: f64,
}

impl Sum {
    fn add(&mut self, replica: &Replica, bytes: f64, chance: f64) {
        self.replicas += 1;
        self.preferred += usize::from(chance > 0.0);
        self.expected += bytes * chance;
        self.forced += replica.forced_takers.map_or(0.0, |takers| bytes / takers as f64);
    }
}

/// The bytes that arrive on one node.
#[derive(Clone, Copy)]
pub(crate) struct Share {
    /// Expected bytes if each replica goes to one of the nodes that KWDB prefers. `None` if
    /// this node gets replicas only when those are full.
    pub(crate) expected: Option<u64>,
    /// Bytes that no other node can take.
    pub(crate) forced: u64,
}

impl Inflow<'_> {
    /// Spreads the `bytes` of one moving replica over the nodes, by their chance to receive it. `offered` has
    /// one sum for each class, a set of nodes that KWDB treats alike. A node that already has the range
    /// cannot take the replica, so its part is also noted in `excluded`, and subtracted later.
    fn add(&mut self, replica: &Replica, bytes: f64) {
        self.total += bytes;
        for (sum, chance) in self.offered.iter_mut().zip(replica.chances.iter()) {
            sum.add(replica, bytes, *chance);
        }

        for (holder, class) in &replica.holders {
            let chance = replica.chances.get(class.index()).copied().unwrap_or(0.0);
            self.excluded.entry(*holder).or_default().add(replica, bytes, chance);
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.total.round() as u64
    }

    /// Returns how many bytes of the leaving nodes arrive on a remaining or a new node, or `None` if it can
    /// take no replica.
    pub(crate) fn onto(&self, member: &Member) -> Option<Share> {
        // Start from the sum for its class, the nodes that KWDB treats alike. Then subtract the ranges that
        // this node has already, because it cannot take a second replica of them.
        let offered = self.offered.get(self.layout.class_of(member)?.index())?;
        let excluded = match member {
            Member::Node(node) => self.excluded.get(node).copied().unwrap_or_default(),
            Member::Host(_) => Sum::default(),
        };
        if offered.replicas <= excluded.replicas {
            return None;
        }

        // A node that KWDB prefers for no replica gets data only when others are full, so none is expected.
        let is_preferred = offered.preferred > excluded.preferred;
        Some(Share {
            expected: is_preferred.then(|| (offered.expected - excluded.expected).round() as u64),
            forced: (offered.forced - excluded.forced).round() as u64,
        })
    }
}
