//! Predicts on which members KWDB places replicas. It prefers the members whose localities differ most from
//! those of the range's other replicas (diversity), and among those the emptiest (`candidate.compare`,
//! allocator_scorer.go).
//!
//! Members whose localities are equivalent for this purpose form a group, so the cost depends on the number
//! of zones instead of the number of nodes. Nodes with KWDB's default of one region each form a single group,
//! and so do nodes that all have the same locality.

use std::collections::BTreeMap;

use crate::observation::health::needed;
use crate::observation::{Node, Observation};
use crate::topology::{HostName, Locality, NodeId};

/// The diversity score of two localities that differ in their first tier. It is divisible by every number of
/// tiers up to 16, so scores are exact integers.
const MOST_DIVERSE: u64 = 720_720;
/// Number of range placements that are simulated for each group to estimate the balanced distribution.
const SAMPLES: usize = 128;
/// Maximum number of placement sequences that are explored if a range gets several replicas at once.
const MAX_PATHS: usize = 64;

/// The number of ranges with each replication factor.
pub(crate) type Factors = BTreeMap<u32, u64>;

pub(crate) type Tier = (String, String);

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Member {
    Node(NodeId),
    Host(HostName),
}

impl Member {
    fn is_new(&self) -> bool {
        matches!(self, Self::Host(_))
    }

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

/// Members that are equally likely to receive a replica: the old or the new ones of a group.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Class {
    group: usize,
    is_new: bool,
}

impl Class {
    pub(super) fn index(self) -> usize {
        // Each group has two classes: its old members, then its new ones.
        self.group * 2 + usize::from(self.is_new)
    }
}

/// Returns the probability that KWDB chooses one of `new` empty stores over `old` others. It draws two
/// candidates, and takes the emptier (`selectGood`, allocator_scorer.go).
fn chance_of_new(old: usize, new: usize) -> f64 {
    if new == 0 {
        return 0.0;
    }
    if old < 2 {
        return 1.0;
    }
    let all = old + new;
    let both_are_old = (old * (old - 1)) as f64 / (all * (all - 1)) as f64;
    1.0 - both_are_old
}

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
    /// The number of its members that are new hosts.
    new: usize,
}

impl Group {
    /// Scores how much the localities of two groups differ, like KWDB's `DiversityScore`
    /// (roachpb/metadata.go). With the tiers region and zone, another region scores `MOST_DIVERSE`, another
    /// zone of the same region half of that, and the same zone 0.
    fn diversity(&self, other: &Self) -> u64 {
        let depth = self.depth.min(other.depth) as u64;
        match depth.saturating_sub(common_tiers(&self.shared, &other.shared) as u64) {
            0 if self.depth == other.depth => 0,
            // One locality is the beginning of the other, which counts as one differing tier.
            0 => MOST_DIVERSE / (depth + 1),
            different => MOST_DIVERSE * different / depth,
        }
    }
}

/// Counts the leading tiers that are equal. KWDB compares only their values.
pub(crate) fn common_tiers(a: &[Tier], b: &[Tier]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a.1 == b.1).count()
}

/// Returns the largest number of leading tiers that a majority of these localities have in common. With the
/// tiers region and zone, it is 2 if most are in one zone, 1 if most are only in one region, and otherwise 0.
pub(crate) fn majority_tiers(localities: &[&[Tier]]) -> usize {
    let shared_with_majority = |locality: &&[Tier]| {
        let mut common: Vec<usize> = localities.iter().map(|other| common_tiers(locality, other)).collect();
        common.sort_unstable();
        common.into_iter().nth_back(localities.len() / 2)
    };
    localities.iter().filter_map(shared_with_majority).max().unwrap_or(0)
}

fn tier_values(tiers: &[Tier]) -> Vec<&str> {
    tiers.iter().map(|(_, value)| value.as_str()).collect()
}

/// The position of each group in a layout, by the values of its shared tiers and its depth.
type GroupIndexes<'a> = BTreeMap<(Vec<&'a str>, usize), usize>;

impl Layout {
    /// Sorts the nodes and the new hosts into groups with equivalent localities, such as the members of one
    /// zone, and scores how much each pair of groups differs. An unknown locality is treated as unique,
    /// unless all other members form one group.
    pub(crate) fn new<'a>(
        obs: &'a Observation,
        nodes: impl IntoIterator<Item = &'a Node>,
        hosts: &[HostName],
    ) -> Self {
        let mut known = Vec::new();
        let mut unknown = Vec::new();
        for (member, locality) in Member::list(obs, nodes, hosts) {
            match locality {
                Some(locality) => known.push((member, locality.tiers())),
                None => unknown.push(member),
            }
        }

        // After sorting, the locality that shares the most leading tiers with a given one is next to it.
        known.sort_by_cached_key(|(_, tiers)| tier_values(tiers));

        let mut layout = Self::default();
        let mut indexes = GroupIndexes::new();
        for (at, (member, tiers)) in known.iter().enumerate() {
            let previous = at.checked_sub(1).and_then(|before| known.get(before));
            let next = known.get(at + 1);
            let neighbours = previous.into_iter().chain(next);
            let common = neighbours.map(|(_, other)| common_tiers(tiers, other)).max().unwrap_or(0);
            let shared = tiers.get(..common).unwrap_or_default();
            let group = layout.find_or_add_group(&mut indexes, shared, tiers.len());
            layout.members.insert(member.clone(), group);
        }
        // These join the only group, or else the group of the members that share no tier with another.
        for member in unknown {
            let group =
                if layout.groups.len() == 1 { 0 } else { layout.find_or_add_group(&mut indexes, &[], 1) };
            layout.members.insert(member, group);
        }

        layout.count_group_members();
        for one in &layout.groups {
            layout.diversity.push(layout.groups.iter().map(|other| one.diversity(other)).collect());
        }
        layout
    }

    /// Returns the index of the group of members whose localities begin with `shared` and have `depth` tiers,
    /// and adds the group if it is new. For example, `region=north,zone=a` and `region=north,zone=b` have two
    /// tiers and share `region=north`.
    fn find_or_add_group<'a>(
        &mut self,
        indexes: &mut GroupIndexes<'a>,
        shared: &'a [Tier],
        depth: usize,
    ) -> usize {
        // Members that share no tier with another form one group, however many tiers they have.
        let depth = if shared.is_empty() { 1 } else { depth };
        *indexes.entry((tier_values(shared), depth)).or_insert_with(|| {
            self.groups.push(Group { shared: shared.to_vec(), depth, size: 0, new: 0 });
            self.groups.len() - 1
        })
    }

    fn count_group_members(&mut self) {
        for (member, index) in &self.members {
            if let Some(group) = self.groups.get_mut(*index) {
                group.size += 1;
                group.new += usize::from(member.is_new());
            }
        }
    }

    /// Returns `true` if KWDB prefers some members to others because of their localities.
    pub(crate) fn has_zones(&self) -> bool {
        self.groups.len() > 1
    }

    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns all classes, in the order of their indexes.
    pub(super) fn classes(&self) -> impl Iterator<Item = Class> {
        (0..self.groups.len()).flat_map(|group| [false, true].map(|is_new| Class { group, is_new }))
    }

    pub(super) fn class_of(&self, member: &Member) -> Option<Class> {
        Some(Class { group: *self.members.get(member)?, is_new: member.is_new() })
    }

    fn group_size(&self, group: usize) -> usize {
        self.groups.get(group).map_or(0, |group| group.size)
    }

    /// Counts the members of a group that have no replica of a range yet. `holders` lists the group of each
    /// existing replica.
    fn count_free_members(&self, group: usize, holders: &[usize]) -> usize {
        self.group_size(group).saturating_sub(holders.iter().filter(|holder| **holder == group).count())
    }

    /// Sums the diversity scores of a new replica in `group` with the existing ones, whose groups are
    /// `holders`.
    fn added_diversity(&self, group: usize, holders: &[usize]) -> u64 {
        holders.iter().filter_map(|holder| self.diversity.get(group)?.get(*holder)).sum()
    }

    /// Scores how much a replica on a member of `class` differs from those on the `holders`.
    pub(super) fn diversity_with(&self, class: Class, holders: &[Class]) -> u64 {
        holders.iter().filter_map(|holder| self.diversity.get(class.group)?.get(holder.group)).sum()
    }

    /// Returns the groups in which another replica would give a range the best diversity.
    fn most_diverse_groups(&self, holders: &[usize]) -> Vec<usize> {
        let open = (0..self.groups.len()).filter(|group| self.count_free_members(*group, holders) > 0);
        let best = open.clone().map(|group| self.added_diversity(group, holders)).max();
        open.filter(|group| Some(self.added_diversity(*group, holders)) == best).collect()
    }

    fn count_candidates(&self, class: Class, holders: &[Class]) -> usize {
        let Some(group) = self.groups.get(class.group) else { return 0 };
        let size = if class.is_new { group.new } else { group.size - group.new };
        size.saturating_sub(holders.iter().filter(|holder| **holder == class).count())
    }

    /// Returns, for each class, the probability that a given member without a replica receives one when a
    /// range gets `count` more. A class is the old or the new members of a group of localities, and `holders`
    /// has that of each existing replica.
    pub(super) fn chances(&self, holders: &[Class], count: usize) -> Vec<f64> {
        let mut replicas = vec![0.0; self.classes().count()];
        let initial_weight = 1.0;
        self.distribute(&mut holders.to_vec(), count, initial_weight, MAX_PATHS, &mut replicas);
        self.classes()
            .zip(replicas)
            .map(|(class, expected_in_class)| {
                expected_in_class / self.count_candidates(class, holders).max(1) as f64
            })
            .collect()
    }

    /// Returns the classes that may receive the next replica of a range, each with its probability. A class
    /// is the old, or the new, members of a group with equivalent localities. `holders` has the classes of
    /// the range's other replicas.
    fn next_receivers(&self, holders: &[Class]) -> Vec<(Class, f64)> {
        let groups: Vec<usize> = holders.iter().map(|holder| holder.group).collect();
        let best = self.most_diverse_groups(&groups);

        let old = best.iter().map(|&group| Class { group, is_new: false });
        let new = best.iter().map(|&group| Class { group, is_new: true });
        let old_count = old.clone().map(|class| self.count_candidates(class, holders)).sum();
        let new_count = new.clone().map(|class| self.count_candidates(class, holders)).sum();
        let to_new = chance_of_new(old_count, new_count);

        // The chance of all new, or all old, members is divided among their classes by the number of
        // candidates.
        let mut receivers = Vec::new();
        for class in old.chain(new) {
            let (chance, among) = if class.is_new { (to_new, new_count) } else { (1.0 - to_new, old_count) };
            let candidates = self.count_candidates(class, holders);
            if candidates > 0 && chance > 0.0 {
                receivers.push((class, chance * candidates as f64 / among as f64));
            }
        }
        receivers
    }

    /// Places `count` more replicas of a range, and adds to `replicas` how many each class can expect. A
    /// class is a set of members that KWDB treats alike, and `holders` has those of the replicas placed so
    /// far. Each choice affects the next, so this recurses: `weight` is the probability of the choices so
    /// far, and `paths` limits the number of branches.
    fn distribute(
        &self,
        holders: &mut Vec<Class>,
        count: usize,
        weight: f64,
        paths: usize,
        replicas: &mut [f64],
    ) {
        if count == 0 {
            return;
        }

        let receivers = self.next_receivers(holders);
        for (class, chance) in &receivers {
            if let Some(sum) = replicas.get_mut(class.index()) {
                *sum += weight * chance;
            }
        }

        // Follow at most `paths` evenly spaced receivers into the later placements. Dividing by `covered`
        // scales their chances up, so that they stand for all receivers.
        let step = receivers.len().div_ceil(paths).max(1);
        let followed: Vec<_> = receivers.iter().step_by(step).collect();
        let covered: f64 = followed.iter().map(|(_, chance)| chance).sum();
        for (class, chance) in &followed {
            let branch_weight = weight * chance / covered;
            let branch_paths = (paths / followed.len()).max(1);
            holders.push(*class);
            self.distribute(holders, count - 1, branch_weight, branch_paths, replicas);
            holders.pop();
        }
    }

    /// Places the replicas of a new range as KWDB would, and returns the group of each. A group is a set of
    /// members with equivalent localities. Each replica goes to the emptiest of the groups that differ most
    /// from those chosen so far. `loads` is the number of replicas that each group already has.
    fn place_new_range(&self, replicas: u32, loads: &[f64]) -> Vec<usize> {
        // Replicas for each member. The added half makes the larger of two empty groups count as emptier.
        let load = |group: &usize| (loads.get(*group).unwrap_or(&0.0) + 0.5) / self.group_size(*group) as f64;
        let mut holders = Vec::new();
        for _ in 0..(replicas as usize).min(self.len()) {
            let emptiest =
                self.most_diverse_groups(&holders).into_iter().min_by(|a, b| load(a).total_cmp(&load(b)));
            holders.extend(emptiest);
        }
        holders
    }

    /// Returns the highest diversity that a range with this many replicas can have, or `None` if there are
    /// fewer members. Diversity is KWDB's score of how much two localities differ, summed over all pairs of
    /// replicas.
    pub(super) fn best_diversity(&self, replicas: u32) -> Option<u64> {
        let holders = self.place_new_range(replicas, &[]);
        if holders.len() != replicas as usize {
            return None;
        }

        // Score each replica against the earlier ones, so that each pair counts once.
        let mut total = 0;
        for (index, group) in holders.iter().enumerate() {
            total += self.added_diversity(*group, holders.get(..index).unwrap_or_default());
        }
        Some(total)
    }

    /// Returns the largest number of leading tiers that a majority of a range's replicas share, if `replicas`
    /// are placed optimally.
    pub(super) fn majority_tiers(&self, replicas: u32) -> usize {
        let groups =
            self.place_new_range(replicas, &[]).into_iter().filter_map(|group| self.groups.get(group));
        majority_tiers(&groups.map(|group| group.shared.as_slice()).collect::<Vec<_>>())
    }

    /// Estimates the number of replicas on each member once KWDB has finished rebalancing. `factors` has the
    /// number of ranges for each replication factor. `counted` is the cluster size from which KWDB derives
    /// how many replicas a range needs.
    pub(crate) fn settled(&self, factors: &Factors, counted: usize) -> BTreeMap<Member, f64> {
        // Each sample places one range of each factor, which stands for all ranges with that factor. It
        // prefers the groups that the earlier samples have left emptiest. The result is the average of the
        // samples.
        let samples = if self.has_zones() { SAMPLES * self.groups.len() } else { 1 };
        let mut loads = vec![0.0; self.groups.len()];
        for _ in 0..samples {
            for (factor, ranges) in factors {
                for group in self.place_new_range(needed(*factor, counted), &loads) {
                    if let Some(load) = loads.get_mut(group) {
                        *load += *ranges as f64;
                    }
                }
            }
        }

        let per_member =
            |group: usize| loads.get(group).unwrap_or(&0.0) / (samples * self.group_size(group)) as f64;
        self.members.iter().map(|(member, group)| (member.clone(), per_member(*group))).collect()
    }
}
