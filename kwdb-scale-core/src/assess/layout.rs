//! Predicts on which members KWDB places replicas. It prefers the members whose localities differ most from
//! those of the range's other replicas (diversity), and among those the emptiest (`candidate.compare`,
//! allocator_scorer.go).
//!
//! Members whose localities are equivalent for this purpose form a group, so the cost depends on the number
//! of zones instead of the number of nodes. Nodes with KWDB's default of one region each form a single group,
//! and so do nodes that all have the same locality.

use std::collections::BTreeMap;

use crate::health::needed;
use crate::observation::{Node, Observation};
use crate::topology::{HostName, Locality, NodeId};

/// The diversity score of two localities that differ in their first tier. It is divisible by every number of
/// tiers up to 16, so scores are exact integers.
const MOST_DIVERSE: u64 = 720_720;
/// Number of range placements that are simulated for each group to estimate the balanced distribution.
const SAMPLES: usize = 128;
/// Maximum number of placement sequences that are explored if a range gets several replicas at once.
const PATHS: usize = 64;

/// The number of ranges with each replication factor.
pub(crate) type Factors = BTreeMap<u32, u64>;

type Tier = (String, String);

/// A node, or a host on which a node will join.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Member {
    Node(NodeId),
    Host(HostName),
}

impl Member {
    /// Pairs nodes and new hosts with their localities, or with `None` if that is unknown.
    pub(crate) fn list<'a>(
        obs: &'a Observation,
        nodes: impl IntoIterator<Item = &'a Node>,
        hosts: &[HostName],
    ) -> Vec<(Self, Option<&'a Locality>)> {
        let of_host = |host| Some(&obs.hosts.get(host)?.known()?.placement.as_ref()?.locality);
        let nodes = nodes.into_iter().map(|node| (Self::Node(node.id), node.locality.known()));
        nodes.chain(hosts.iter().map(|host| (Self::Host(host.clone()), of_host(host)))).collect()
    }
}

/// The members of a cluster, grouped by locality.
#[derive(Debug, Default)]
pub(crate) struct Layout {
    members: BTreeMap<Member, usize>,
    groups: Vec<Group>,
    /// `diversity[a][b]` is the diversity score of two distinct members from groups `a` and `b`.
    diversity: Vec<Vec<u64>>,
}

#[derive(Debug)]
struct Group {
    /// The leading locality tiers that its members have in common with at least one other member. Each member
    /// has a unique value in the next tier.
    shared: Vec<Tier>,
    /// The number of tiers in its members' localities.
    depth: usize,
    size: usize,
}

impl Group {
    /// Scores how much two groups' localities differ, like `DiversityScore` in roachpb/metadata.go.
    fn diversity(&self, other: &Self) -> u64 {
        let depth = self.depth.min(other.depth) as u64;
        match depth.saturating_sub(common_tiers(&self.shared, &other.shared) as u64) {
            0 if self.depth == other.depth => 0,
            0 => MOST_DIVERSE / (depth + 1),
            different => MOST_DIVERSE * different / depth,
        }
    }
}

/// Counts the leading tiers that are equal. KWDB compares only their values.
pub(crate) fn common_tiers(a: &[Tier], b: &[Tier]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a.1 == b.1).count()
}

/// Returns the largest number of leading tiers that a majority of these localities have in common.
pub(crate) fn majority_tiers(localities: &[&[Tier]]) -> usize {
    let of = |own: &&[Tier]| {
        let mut common: Vec<usize> = localities.iter().map(|other| common_tiers(own, other)).collect();
        common.sort_unstable();
        common.into_iter().nth_back(localities.len() / 2)
    };
    localities.iter().filter_map(of).max().unwrap_or(0)
}

impl Layout {
    /// Groups the nodes and the new hosts. An unknown locality is treated as unique, unless all other members
    /// form one group.
    pub(crate) fn new<'a>(
        obs: &'a Observation,
        nodes: impl IntoIterator<Item = &'a Node>,
        hosts: &[HostName],
    ) -> Self {
        let (mut known, mut unknown) = (Vec::new(), Vec::new());
        for (member, locality) in Member::list(obs, nodes, hosts) {
            match locality {
                Some(locality) => known.push((member, locality.tiers())),
                None => unknown.push(member),
            }
        }
        let values = |tiers: &'a [Tier]| tiers.iter().map(|(_, value)| value.as_str()).collect::<Vec<_>>();
        // After sorting, the locality that shares the most leading tiers with a given one is next to it.
        known.sort_by_cached_key(|(_, tiers)| values(tiers));
        let (mut layout, mut indexes) = (Self::default(), BTreeMap::new());
        let mut index_of = |groups: &mut Vec<Group>, shared: &'a [Tier], depth: usize| {
            let depth = if shared.is_empty() { 1 } else { depth };
            *indexes.entry((values(shared), depth)).or_insert_with(|| {
                groups.push(Group { shared: shared.to_vec(), depth, size: 0 });
                groups.len() - 1
            })
        };
        for (at, (member, tiers)) in known.iter().enumerate() {
            let neighbours = [at.checked_sub(1), Some(at + 1)].into_iter().filter_map(|at| known.get(at?));
            let shared = neighbours.map(|(_, other)| common_tiers(tiers, other)).max().unwrap_or(0);
            let group = index_of(&mut layout.groups, tiers.get(..shared).unwrap_or_default(), tiers.len());
            layout.members.insert(member.clone(), group);
        }
        for member in unknown {
            let group = if layout.groups.len() == 1 { 0 } else { index_of(&mut layout.groups, &[], 1) };
            layout.members.insert(member, group);
        }
        for group in layout.members.values() {
            layout.groups.get_mut(*group).into_iter().for_each(|group| group.size += 1);
        }
        let row = |own: &Group| layout.groups.iter().map(|other| own.diversity(other)).collect();
        layout.diversity = layout.groups.iter().map(row).collect();
        layout
    }

    /// Returns `true` if KWDB prefers some members to others because of their localities.
    pub(crate) fn has_zones(&self) -> bool {
        self.groups.len() > 1
    }

    /// Returns the number of members.
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn group_count(&self) -> usize {
        self.groups.len()
    }

    pub(super) fn group_of(&self, member: &Member) -> Option<usize> {
        self.members.get(member).copied()
    }

    fn size(&self, group: usize) -> usize {
        self.groups.get(group).map_or(0, |group| group.size)
    }

    /// Counts the members of a group that have no replica of a range yet. `holders` lists the group of each
    /// existing replica.
    fn free(&self, group: usize, holders: &[usize]) -> usize {
        self.size(group).saturating_sub(holders.iter().filter(|holder| **holder == group).count())
    }

    fn score(&self, group: usize, holders: &[usize]) -> u64 {
        holders.iter().filter_map(|holder| self.diversity.get(group)?.get(*holder)).sum()
    }

    /// Returns the groups in which another replica would give a range the best diversity.
    fn best(&self, holders: &[usize]) -> Vec<usize> {
        let open = (0..self.groups.len()).filter(|group| self.free(*group, holders) > 0);
        let best = open.clone().map(|group| self.score(group, holders)).max();
        open.filter(|group| Some(self.score(*group, holders)) == best).collect()
    }

    /// Returns, for each group, the probability that a given member without a replica receives one when a
    /// range gets `count` more.
    pub(super) fn chances(&self, holders: &[usize], count: usize) -> Vec<f64> {
        let mut replicas = vec![0.0; self.groups.len()];
        self.distribute(&mut holders.to_vec(), count, 1.0, PATHS, &mut replicas);
        replicas
            .iter()
            .enumerate()
            .map(|(group, all)| all / self.free(group, holders).max(1) as f64)
            .collect()
    }

    /// Recursively places `count` replicas, and adds each group's expected number to `replicas`. `weight` is
    /// the probability of the placements so far.
    fn distribute(
        &self,
        holders: &mut Vec<usize>,
        count: usize,
        weight: f64,
        paths: usize,
        replicas: &mut [f64],
    ) {
        if count == 0 {
            return;
        }
        let weighted = |groups: Vec<usize>| -> Vec<(usize, f64)> {
            let all: usize = groups.iter().map(|group| self.free(*group, holders)).sum();
            groups
                .into_iter()
                .map(|group| (group, weight * self.free(group, holders) as f64 / all as f64))
                .collect()
        };
        let best = self.best(holders);
        let followed = weighted(best.iter().copied().step_by(best.len().div_ceil(paths).max(1)).collect());
        for (group, weight) in weighted(best) {
            replicas.get_mut(group).into_iter().for_each(|sum| *sum += weight);
        }
        for (group, weight) in &followed {
            holders.push(*group);
            self.distribute(holders, count - 1, *weight, (paths / followed.len()).max(1), replicas);
            holders.pop();
        }
    }

    /// Places the replicas of a new range, and returns their groups. `loads` is the number of replicas that
    /// each group already has.
    fn place(&self, replicas: u32, loads: &[f64]) -> Vec<usize> {
        let load = |group: &usize| (loads.get(*group).unwrap_or(&0.0) + 0.5) / self.size(*group) as f64;
        let mut holders = Vec::new();
        for _ in 0..(replicas as usize).min(self.len()) {
            let emptiest = self.best(&holders).into_iter().min_by(|a, b| load(a).total_cmp(&load(b)));
            holders.extend(emptiest);
        }
        holders
    }

    /// Returns the highest diversity that a range with this many replicas can have, or `None` if there are fewer members.
    pub(super) fn best_diversity(&self, replicas: u32) -> Option<u64> {
        let holders = self.place(replicas, &[]);
        let score = |(at, group): (usize, &usize)| self.score(*group, holders.get(..at).unwrap_or_default());
        (holders.len() == replicas as usize).then(|| holders.iter().enumerate().map(score).sum())
    }

    /// Returns the largest number of leading tiers that a majority of a range's replicas share, if `replicas`
    /// are placed optimally.
    pub(super) fn majority_tiers(&self, replicas: u32) -> usize {
        let groups = self.place(replicas, &[]).into_iter().filter_map(|group| self.groups.get(group));
        majority_tiers(&groups.map(|group| group.shared.as_slice()).collect::<Vec<_>>())
    }

    /// Estimates the number of replicas on each member once KWDB has finished rebalancing. `counted` is the
    /// number of nodes that the allocator counts.
    pub(crate) fn settled(&self, factors: &Factors, counted: usize) -> BTreeMap<Member, f64> {
        let samples = if self.has_zones() { SAMPLES * self.groups.len() } else { 1 };
        let mut loads = vec![0.0; self.groups.len()];
        for _ in 0..samples {
            for (factor, ranges) in factors {
                for group in self.place(needed(*factor, counted), &loads) {
                    loads.get_mut(group).into_iter().for_each(|load| *load += *ranges as f64);
                }
            }
        }
        let each = |group: usize| loads.get(group).unwrap_or(&0.0) / (samples * self.size(group)) as f64;
        self.members.iter().map(|(member, group)| (member.clone(), each(*group))).collect()
    }
}
