//! Chooses the hosts that may replace a lost node.

use std::cmp::Reverse;

use kwdb_scale_core::observation::Node;
use kwdb_scale_core::topology::{HostName, Locality, NodeClass};

use super::Situation;

impl Situation<'_> {
    /// Returns the hosts that may replace a lost node, the best first. They are empty if it needs no
    /// replacement, and `None` if it needs one and no spare is free.
    pub(super) fn spares_for(&self, lost: &Node) -> Option<Vec<HostName>> {
        if self.has_stand_in(lost.id) {
            return Some(Vec::new());
        }

        // A node that is still desired needs a spare. So does any other if the desired members omit more
        // nodes than may be removed, because that list is probably wrong.
        let difference = self.compare_members();
        let is_unlisted = difference.unlisted.contains(&lost.id);
        if !is_unlisted || difference.unlisted.len() > self.removals_left().max(1) {
            let spares = self.free_spares(lost);
            return (!spares.is_empty()).then_some(spares);
        }

        // The lost node was to be removed anyway. If n7 was to take its place, the repair uses n7. If the
        // cluster is meant to shrink, it may do without a host.
        let mut hosts = self.sorted_by_zone(self.usable_hosts(&difference.missing), lost);
        let needs_a_host = difference.missing.len() >= difference.unlisted.len();
        if !needs_a_host {
            return Some(hosts);
        }

        // Offer the spares too. A desired host without a node may be a machine that was lost earlier, if the
        // journal of its repair was deleted.
        hosts.extend(self.free_spares(lost).into_iter().filter(|spare| !difference.missing.contains(spare)));
        (!hosts.is_empty()).then_some(hosts)
    }

    /// Returns the usable spares, best zone first. Within a zone, those that have had a node or are listed as
    /// members come last.
    fn free_spares(&self, lost: &Node) -> Vec<HostName> {
        let mut spares = self.usable_hosts(&self.desired.spares);
        spares.retain(|host| self.inventory.hosts.contains_key(host));
        spares.sort_by_key(|host| {
            (!self.hosts.removed_from(host).is_empty(), self.desired.members.contains(host))
        });
        self.sorted_by_zone(spares, lost)
    }

    /// Puts the hosts of the lost node's zone first, or those of the smallest zone if gossip has forgotten
    /// the node.
    fn sorted_by_zone(&self, mut hosts: Vec<HostName>, lost: &Node) -> Vec<HostName> {
        let no_locality = Locality::from("");
        let locality_of = |host: &HostName| self.memory.localities.get(host).unwrap_or(&no_locality);

        match lost.locality.known() {
            Some(zone) => hosts.sort_by_key(|host| Reverse(count_common_tiers(zone, locality_of(host)))),
            None => hosts
                .sort_by_key(|host| (*locality_of(host) == no_locality, self.zone_sizes(locality_of(host)))),
        }
        hosts
    }

    /// Counts the live members at each level of `locality`. For `region=north,zone=a`, `[5, 2]` means five in
    /// the region north, of which two are in zone a.
    fn zone_sizes(&self, locality: &Locality) -> Vec<usize> {
        let members = self.observation.of_class(NodeClass::Member).filter_map(|node| node.locality.known());
        let common = Vec::from_iter(members.map(|other| count_common_tiers(locality, other)));

        let count_sharing = |tiers| common.iter().filter(|common| **common >= tiers).count();
        (1..=locality.tiers().len()).map(count_sharing).collect()
    }

    pub(super) fn usable_hosts(&self, hosts: &[HostName]) -> Vec<HostName> {
        hosts.iter().filter(|host| self.is_usable(host)).cloned().collect()
    }

    fn is_usable(&self, host: &HostName) -> bool {
        self.hosts.nodes_on(host).is_empty() && self.why_not_added(host).is_none()
    }
}

fn count_common_tiers(one: &Locality, other: &Locality) -> usize {
    one.tiers().iter().zip(other.tiers()).take_while(|(one, other)| one == other).count()
}
