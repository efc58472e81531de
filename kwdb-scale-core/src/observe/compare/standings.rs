//! The result of a comparison so far, range by range.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::suspicion::Suspicion;
use crate::comparison::{Comparison, Scope, live_voters, sample_first, series_ranges};
use crate::observation::Observation;
use crate::topology::RangeId;

pub(super) enum Standing {
    Equal,
    Differs(Suspicion),
    Skipped(Skip),
}

/// The reason why a range was not compared.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Skip {
    Unsettled,
    Behind,
    Failed,
    Halted,
    Quorum,
    Unsupported,
    TooFewReplicas,
    Changed,
    NoTime,
}

pub(super) struct Standings {
    by_range: BTreeMap<RangeId, Standing>,
    /// The ranges that come first. Each has its place in that order.
    doubted: BTreeMap<RangeId, usize>,
}

impl Standings {
    pub(super) fn new(obs: &Observation, scope: Scope<'_>, doubted: &[RangeId]) -> Self {
        let mut standings = Self { by_range: BTreeMap::new(), doubted: BTreeMap::new() };
        standings.add_new_ranges(obs, scope);

        for (place, range) in doubted.iter().enumerate() {
            if standings.contains(*range) {
                standings.doubted.entry(*range).or_insert(place);
            }
        }
        standings
    }

    /// A range counts as skipped for lack of time until it is compared.
    pub(super) fn add_new_ranges(&mut self, obs: &Observation, scope: Scope<'_>) {
        for range in series_ranges(obs).filter(|range| scope.covers(range)) {
            self.by_range.entry(range.range_id).or_insert(Standing::Skipped(Skip::NoTime));
        }
    }

    /// Forgets the ranges that were merged, or whose table was dropped.
    pub(super) fn keep_ranges_of(&mut self, obs: &Observation) {
        let ranges = BTreeSet::from_iter(series_ranges(obs).map(|range| range.range_id));
        self.by_range.retain(|range, _| ranges.contains(range));
    }

    pub(super) fn forget_failures(&mut self) {
        self.by_range.retain(|_, standing| !matches!(standing, Standing::Skipped(Skip::Failed)));
    }

    /// Suspects the replicas that have differed before, unless they have moved since.
    pub(super) fn keep_differences_of(&mut self, earlier: &Comparison, obs: &Observation, now: Timestamp) {
        for range in series_ranges(obs) {
            let holds = |node| obs.nodes.get(node).is_some_and(|node| node.holds(range));
            let replicas =
                earlier.differing().filter(|replica| replica.range == range.range_id && holds(&replica.node));
            let replicas = Vec::from_iter(replicas.cloned());
            if replicas.is_empty() {
                continue;
            }

            let mut nodes = live_voters(obs, range);
            nodes.extend(replicas.iter().map(|replica| replica.node));
            self.by_range.insert(range.range_id, Standing::Differs(Suspicion::new(replicas, nodes, now)));
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_range.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_range.is_empty()
    }

    pub(super) fn contains(&self, range: RangeId) -> bool {
        self.by_range.contains_key(&range)
    }

    pub(super) fn get(&self, range: RangeId) -> Option<&Standing> {
        self.by_range.get(&range)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (RangeId, &Standing)> {
        self.by_range.iter().map(|(range, standing)| (*range, standing))
    }

    /// Does nothing for a range that has disappeared meanwhile.
    pub(super) fn set(&mut self, range: RangeId, standing: Standing) {
        self.by_range.entry(range).and_modify(|earlier| *earlier = standing);
    }

    pub(super) fn insert(&mut self, range: RangeId, standing: Standing) {
        self.by_range.insert(range, standing);
    }

    pub(super) fn is_equal(&self, range: RangeId) -> bool {
        matches!(self.get(range), Some(Standing::Equal))
    }

    pub(super) fn has_skipped(&self, skip: Skip) -> bool {
        self.by_range.values().any(|standing| standing.why_not_compared() == Some(skip))
    }

    pub(super) fn is_doubted(&self, range: RangeId) -> bool {
        self.doubted.contains_key(&range)
    }

    pub(super) fn has_doubted(&self) -> bool {
        !self.doubted.is_empty()
    }

    /// Returns the ranges that no count has reached, in the order in which they are to be counted.
    pub(super) fn uncounted(&self, obs: &Observation) -> Vec<RangeId> {
        let mut order = sample_first(obs);
        order.retain(|range| self.get(*range).is_some_and(Standing::is_uncounted));
        order.sort_by_key(|range| self.doubted.get(range).copied().unwrap_or(usize::MAX));
        order
    }

    pub(super) fn count_uncounted(&self) -> usize {
        self.by_range.values().filter(|standing| standing.is_uncounted()).count()
    }

    pub(super) fn skip_uncounted(&mut self, skip: Skip) {
        for standing in self.by_range.values_mut().filter(|standing| standing.is_uncounted()) {
            *standing = Standing::Skipped(skip);
        }
    }

    /// Leaves out these ranges, unless they have a result already.
    pub(super) fn postpone(&mut self, ranges: &BTreeSet<RangeId>) {
        for (range, standing) in &mut self.by_range {
            if standing.is_uncounted() && ranges.contains(range) {
                *standing = Standing::Skipped(Skip::Changed);
            }
        }
    }

    pub(super) fn suspicions(&self) -> impl Iterator<Item = (RangeId, &Suspicion)> {
        self.iter().filter_map(|(range, standing)| match standing {
            Standing::Differs(suspicion) => Some((range, suspicion)),
            Standing::Equal | Standing::Skipped(_) => None,
        })
    }

    pub(super) fn open_suspicions(&self) -> impl Iterator<Item = (RangeId, &Suspicion)> {
        self.suspicions().filter(|(_, suspicion)| !suspicion.is_given_up && suspicion.open().next().is_some())
    }

    pub(super) fn rounds_left(&self) -> u32 {
        self.open_suspicions().map(|(_, suspicion)| suspicion.rounds_left()).sum()
    }

    pub(super) fn suspicion_mut(&mut self, range: RangeId) -> Option<&mut Suspicion> {
        match self.by_range.get_mut(&range)? {
            Standing::Differs(suspicion) => Some(suspicion),
            Standing::Equal | Standing::Skipped(_) => None,
        }
    }
}

impl Standing {
    fn is_uncounted(&self) -> bool {
        matches!(self, Self::Skipped(Skip::NoTime))
    }

    pub(super) fn why_not_compared(&self) -> Option<Skip> {
        match self {
            Self::Equal => None,
            Self::Differs(suspicion) if suspicion.confirmed().next().is_some() => None,
            Self::Differs(suspicion) if suspicion.is_catching_up() => Some(Skip::Behind),
            Self::Differs(_) => Some(Skip::Unsettled),
            Self::Skipped(skip) => Some(*skip),
        }
    }
}
