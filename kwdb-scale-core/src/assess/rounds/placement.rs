//! Predicts where each replica is once a round is over, and KWDB has balanced the cluster.
//!
//! [`Flow`](crate::assess::Flow) gives only expected bytes. The next round also needs to know which ranges a member
//! has, because it cannot take a second replica of those.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::assess::candidate::Candidate;
use crate::assess::checks::{FULL, REBALANCE_LIMIT, separate_disk_bytes, store_load};
use crate::assess::layout::Class;
use crate::assess::{Context, Data, Disk, Layout, Member};
use crate::fact::Fact;
use crate::observation::Node;
use crate::observation::health::needed;
use crate::observation::zone::{ConstraintGroup, ZoneSet};
use crate::rows::RangeRow;
use crate::topology::{NodeId, StoreId};

#[derive(Default)]
pub(super) struct Moves {
    /// The new replicas of each range that changes, by its position in the observation.
    pub(super) ranges: Vec<(usize, Vec<StoreId>)>,
    pub(super) gains: Vec<(NodeId, Gain)>,
}

/// The bytes that a member gains, or loses if they are negative.
#[derive(Clone, Copy, Default)]
pub(super) struct Gain {
    pub(super) in_stores: i64,
    /// Time-series data in a directory of its own.
    pub(super) beside_stores: i64,
}

impl Moves {
    /// `cx` is the removal of a round's nodes, after the nodes `joined` have started.
    pub(super) fn predict(cx: &Context<'_>, joined: &[NodeId]) -> Self {
        let (Fact::Known(ranges), Fact::Known(zones)) = (&cx.obs.ranges, &cx.zones) else {
            return Self::default();
        };

        let mut balance = Balance::new(cx, ranges, joined);
        let moved = ranges
            .iter()
            .enumerate()
            .filter_map(|(index, range)| Some((index, balance.settle(range, zones)?)));
        let ranges = moved.collect();
        let gains = balance.holders.iter().map(|holder| (holder.node.id, holder.gain)).collect();
        Self { ranges, gains }
    }
}

#[derive(Clone, Copy, Default)]
struct PerKind {
    system: u64,
    relational: u64,
    series: u64,
}

impl PerKind {
    fn of(mut self, data: Data) -> u64 {
        *self.of_mut(data)
    }

    fn of_mut(&mut self, data: Data) -> &mut u64 {
        match data {
            Data::System => &mut self.system,
            Data::Relational => &mut self.relational,
            Data::Series => &mut self.series,
        }
    }

    fn total(self) -> u64 {
        self.system + self.relational + self.series
    }
}

struct Holder<'a> {
    node: &'a Node,
    /// `None` if the node leaves.
    class: Option<Class>,
    candidate: Option<Candidate<'a>>,
    replicas: PerKind,
    /// The average size of its replicas at the start of the round.
    sizes: PerKind,
    has_series_directory: bool,
    disk: Option<Disk>,
    /// The usage from which it takes no replica.
    limit: f64,
    gain: Gain,
}

impl<'a> Holder<'a> {
    fn new(cx: &Context<'a>, node: &'a Node, layout: &Layout, is_new: bool) -> Self {
        Self {
            node,
            class: layout.class_of(&Member::Node(node.id)),
            candidate: Candidate::of_node(cx, node),
            replicas: PerKind::default(),
            sizes: PerKind::default(),
            has_series_directory: matches!(cx.disks().of_series(node), Ok(Some(_))),
            disk: cx.disks().sum_of_stores(node),
            // A new node gets most of its replicas by rebalancing, which stops earlier.
            limit: if is_new { REBALANCE_LIMIT } else { FULL },
            gain: Gain::default(),
        }
    }

    /// Divides the node's bytes evenly among its replicas, as `Flow` does.
    fn measure_replicas(&mut self, cx: &Context<'_>) {
        let load = store_load(cx, self.node);
        let has_tables = load.data.iter().any(|data| self.replicas.of(*data) > 0);
        self.divide(load.bytes, if has_tables { load.data } else { &[Data::System] });
        if let Some(bytes) = separate_disk_bytes(cx, self.node) {
            self.divide(bytes, &[Data::Series]);
        }
    }

    fn divide(&mut self, bytes: u64, among: &[Data]) {
        let count: u64 = among.iter().map(|data| self.replicas.of(*data)).sum();
        for data in among {
            *self.sizes.of_mut(*data) = bytes.checked_div(count).unwrap_or(0);
        }
    }

    fn has_room(&self) -> bool {
        let added = self.gain.in_stores.max(0).unsigned_abs();
        self.disk.is_none_or(|disk| disk.with_added(added).fraction() < self.limit)
    }

    fn satisfies(&self, group: &ConstraintGroup) -> bool {
        self.candidate.as_ref().is_some_and(|candidate| candidate.satisfies(group))
    }

    /// `change` is 1 for a replica that arrives, and -1 for one that leaves.
    fn add_replica(&mut self, data: Data, bytes: u64, change: i64) {
        *self.replicas.of_mut(data) = self.replicas.of(data).saturating_add_signed(change);

        let is_beside = data == Data::Series && self.has_series_directory;
        let gain = if is_beside { &mut self.gain.beside_stores } else { &mut self.gain.in_stores };
        *gain = gain.saturating_add(change * i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}

struct Balance<'a> {
    layout: Layout,
    counted: usize,
    holders: Vec<Holder<'a>>,
    /// The position in `holders` of each store's node.
    owners: BTreeMap<StoreId, usize>,
    /// The highest diversity for each number of replicas.
    best_diversities: BTreeMap<u32, Option<u64>>,
}

impl<'a> Balance<'a> {
    fn new(cx: &Context<'a>, ranges: &[RangeRow], joined: &[NodeId]) -> Self {
        let layout = cx.layout_after();
        let holders =
            cx.members_before().map(|node| Holder::new(cx, node, &layout, joined.contains(&node.id)));
        let mut holders = Vec::from_iter(holders);

        let mut owners = BTreeMap::new();
        for (index, holder) in holders.iter().enumerate() {
            owners.extend(holder.node.stores.keys().map(|store| (*store, index)));
        }
        for range in ranges {
            for index in range.replicas.iter().filter_map(|store| owners.get(store)) {
                if let Some(holder) = holders.get_mut(*index) {
                    *holder.replicas.of_mut(Data::of_range(range)) += 1;
                }
            }
        }
        holders.iter_mut().for_each(|holder| holder.measure_replicas(cx));

        Self { layout, counted: cx.counted_after(), holders, owners, best_diversities: BTreeMap::new() }
    }

    /// Moves the replicas of a range, and returns their stores. Returns `None` if they stay where they are.
    fn settle(&mut self, range: &RangeRow, zones: &ZoneSet) -> Option<Vec<StoreId>> {
        let Fact::Known(configs) = zones.candidates(range) else { return None };
        let need = needed(configs.max, self.counted);
        let constraints = configs.zones.first().and_then(|zone| zone.constraints.known());
        let constraints = constraints.map_or(&[][..], Vec::as_slice);

        let before =
            Vec::from_iter(range.replicas.iter().filter_map(|store| self.owners.get(store).copied()));
        let staying = self.classes_of(&before);
        let is_complete = staying.len() == before.len() && before.len() == need as usize;
        if is_complete && (!constraints.is_empty() || self.is_most_diverse(&staying, need)) {
            return None;
        }

        let mut after = Vec::new();
        for replica in 0..need {
            after.extend(self.choose(&before, &after, constraint_of(constraints, replica)));
        }
        self.move_replicas(Data::of_range(range), &before, &after);

        let first_store = |index: &usize| self.holders.get(*index)?.node.stores.keys().next().copied();
        Some(after.iter().filter_map(first_store).collect())
    }

    fn classes_of(&self, holders: &[usize]) -> Vec<Class> {
        holders.iter().filter_map(|index| self.holders.get(*index)?.class).collect()
    }

    fn is_most_diverse(&mut self, classes: &[Class], need: u32) -> bool {
        let best = *self.best_diversities.entry(need).or_insert_with(|| self.layout.best_diversity(need));
        let with_earlier =
            |(index, class): (usize, &Class)| self.layout.diversity_with(*class, classes.split_at(index).0);
        Some(classes.iter().enumerate().map(with_earlier).sum()) >= best
    }

    /// Ranks the members as KWDB does (`candidate.compare`, allocator_scorer.go). Among equals, a replica stays
    /// where it was `before`.
    fn choose(
        &self,
        before: &[usize],
        chosen: &[usize],
        constraint: Option<&ConstraintGroup>,
    ) -> Option<usize> {
        let classes = self.classes_of(chosen);
        let others = self.holders.iter().enumerate().filter(|(index, _)| !chosen.contains(index));

        let ranked = others.filter_map(|(index, holder)| {
            let has_replica = before.contains(&index);
            let rank = (
                constraint.is_none_or(|group| holder.satisfies(group)),
                has_replica || holder.has_room(),
                self.layout.diversity_with(holder.class?, &classes),
                has_replica,
                Reverse(holder.replicas.total()),
            );
            Some((rank, index))
        });
        ranked.max().map(|(_, index)| index)
    }

    fn move_replicas(&mut self, data: Data, before: &[usize], after: &[usize]) {
        let losers = before.iter().filter(|index| !after.contains(index));
        let gainers = after.iter().filter(|index| !before.contains(index));
        let source = losers.clone().chain(before).find_map(|index| self.holders.get(*index));
        let bytes = source.map_or(0, |holder| holder.sizes.of(data));

        for (index, change) in losers.map(|index| (index, -1)).chain(gainers.map(|index| (index, 1))) {
            if let Some(holder) = self.holders.get_mut(*index) {
                holder.add_replica(data, bytes, change);
            }
        }
    }
}

/// Returns the constraints on a range's replica with this number. A group without a count applies to all.
fn constraint_of(groups: &[ConstraintGroup], replica: u32) -> Option<&ConstraintGroup> {
    let mut covered = 0_u32;
    groups.iter().find(|group| {
        covered = covered.saturating_add(group.count.unwrap_or(u32::MAX));
        replica < covered
    })
}
