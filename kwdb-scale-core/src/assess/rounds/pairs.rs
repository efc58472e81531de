//! Chooses the order in which the hosts of a one-by-one replacement join.
//!
//! If a zone loses its node in a round whose host belongs to another zone, the cluster is lopsided until that zone's
//! host joins, which can take days.

use crate::assess::layout::{Tier, common_tiers};
use crate::assess::{Member, Membership};
use crate::observation::Observation;
use crate::request::Request;
use crate::topology::{Locality, NodeClass, NodeId};

/// Orders the hosts of `change` so that each joins in the round of the node whose locality is closest to its own.
/// Hosts that are equally close keep their order.
pub(in crate::assess) fn pair_by_locality(obs: &Observation, request: &Request, change: &mut Membership) {
    let hosts = Member::list(obs, [], &change.add).into_iter().map(|(_, locality)| tiers_of(locality));
    let mut pairs = Pairs {
        obs,
        hosts: hosts.collect(),
        leaving: &change.remove,
        partners: vec![None; change.remove.len().min(change.add.len())],
    };

    // The closest pairs come first, so that no node takes a host that suits another one better.
    let deepest = pairs.hosts.iter().map(|tiers| tiers.len()).max().unwrap_or(0);
    for tiers in (0..=deepest).rev() {
        pairs.pair_those_that_share(tiers);
    }

    let mut order = pairs.into_order();
    for round in order.chunks_mut(request.at_a_time(change.remove.len())) {
        round.sort_unstable();
    }
    change.add = order.into_iter().filter_map(|index| change.add.get(index).cloned()).collect();
}

struct Pairs<'a> {
    obs: &'a Observation,
    /// The localities of the hosts, in the order of the request.
    hosts: Vec<&'a [Tier]>,
    leaving: &'a [NodeId],
    /// The host that replaces each of the first leaving nodes. All hosts have joined before any further node leaves.
    partners: Vec<Option<usize>>,
}

impl<'a> Pairs<'a> {
    fn pair_those_that_share(&mut self, tiers: usize) {
        for (turn, node) in self.leaving.iter().enumerate() {
            if self.partners.get(turn) != Some(&None) {
                continue;
            }

            let of_node = tiers_of(self.obs.nodes.get(node).and_then(|node| node.locality.known()));
            let close = self.unpaired().filter(|(_, host)| common_tiers(host, of_node) >= tiers);
            let others = self.members_after(turn);
            let crowding =
                |host: &[Tier]| others.iter().map(|other| common_tiers(host, other)).sum::<usize>();
            let chosen = close.min_by_key(|(_, host)| crowding(host)).map(|(index, _)| index);

            if let Some(partner) = self.partners.get_mut(turn) {
                *partner = chosen;
            }
        }
    }

    fn unpaired(&self) -> impl Iterator<Item = (usize, &'a [Tier])> {
        self.hosts.iter().copied().enumerate().filter(|(index, _)| !self.partners.contains(&Some(*index)))
    }

    /// Returns the localities of the other members at the end of a turn, as far as they are chosen.
    fn members_after(&self, turn: usize) -> Vec<&'a [Tier]> {
        let has_left = |id: &NodeId| self.leaving.iter().take(turn + 1).any(|left| left == id);
        let nodes = self.obs.of_class(NodeClass::Member).filter(|node| !has_left(&node.id));
        let joined = self.partners.iter().take(turn).flatten().filter_map(|index| self.hosts.get(*index));
        nodes.map(|node| tiers_of(node.locality.known())).chain(joined.copied()).collect()
    }

    fn into_order(self) -> Vec<usize> {
        let unpaired = self.unpaired().map(|(index, _)| index);
        self.partners.iter().flatten().copied().chain(unpaired).collect()
    }
}

fn tiers_of(locality: Option<&Locality>) -> &[Tier] {
    locality.map_or(&[], Locality::tiers)
}
