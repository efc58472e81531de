//! Judges a year. Once an incident has settled:
//!
//! 1. The cluster has as many live members as the site wants. It survives the loss of a zone if it did
//!    before, unless the person has released that alert.
//! 2. No node was removed, unless the site asked for that, or it was down for an hour outside maintenance.
//! 3. Each alert had a cause, paged once in each process, and cleared after the manual's cure.

use kwdb_scale::controller::{Alert, Limits};
use kwdb_scale::sim::{Link, SimHost};

use super::site::{Listing, Site, one_host_per_zone};
use crate::Checked;
use crate::action::Feature;

impl Site {
    pub(super) fn check_members(&self) -> Checked {
        let live = self.live_hosts();
        let wanted = self.state().members.clone();

        // A site that lists whatever has joined also wants a spare that has turned out to be needless.
        let has_surplus = live.len() > wanted.len() && self.listing != Listing::FromOverview;
        if live.len() < wanted.len() || has_surplus {
            return Err(format!("1: the members are {live:?}, for the list {wanted:?}"));
        }
        if !self.survives_loss_of_a_zone() && self.state().must_survive_zone {
            return Err(format!("1: {live:?} do not survive the loss of a zone"));
        }
        Ok(())
    }

    pub(super) fn survives_loss_of_a_zone(&self) -> bool {
        let sizes = Vec::from_iter(one_host_per_zone().map(|host| self.count_members_beside(host)));

        // From five members on, system ranges have five replicas, and no zone may have three of them.
        let places: usize = sizes.iter().map(|size| size.min(&2)).sum();
        let fits_system_ranges = self.live_hosts().len() < 5 || places >= 5;
        self.probe.setup.has(Feature::Zones) && !sizes.contains(&0) && fits_system_ranges
    }

    pub(super) fn check_removals(&self) -> Checked {
        let lost_before = self.probe.world.now() - Limits::default().lost_after;
        let live = self.live_hosts().len();

        for node in self.probe.nodes().iter().filter(|node| node.is_marked) {
            let mut state = self.state();
            let is_lost = state.down_since.get(&node.id).is_some_and(|since| *since <= lost_before);
            let is_surplus = !state.members.contains(&node.machine()) && live >= state.members.len();
            let is_needless = is_surplus && state.has_needless_spare;
            if !is_lost && !is_needless && !state.dispensable.contains(&node.id) {
                return Err(format!("2: {} on {} is removed without a reason", node.id, node.host.name));
            }
            state.dispensable.insert(node.id);
        }
        Ok(())
    }

    pub(super) fn check_page(&self, alert: &Alert) -> Checked {
        if !self.has_cause(alert) {
            return Err(format!("3: {} has no cause: {alert}", alert.kind()));
        }

        let now = self.probe.world.now();
        if self.state().pages.insert(alert.kind(), now).is_some() {
            return Err(format!("3: {} pages again", alert.kind()));
        }
        Ok(())
    }

    fn has_cause(&self, alert: &Alert) -> bool {
        let nodes = self.probe.nodes();
        let dead = nodes.iter().filter(|node| node.is_dead()).count();
        let lost = nodes.iter().filter(|node| self.state().lost.contains(&node.machine()));
        let (returned, off): (Vec<_>, Vec<_>) = lost.partition(|node| node.is_up);

        match alert {
            Alert::SeveralDown(_) => dead > 1,
            Alert::NoSpare(_) | Alert::Failing { action: Some(_), .. } => {
                dead > 0 && !self.has_usable_spare()
            }
            Alert::Failing { action: None, .. } => {
                !self.probe.world.cluster().ranges_without_quorum().is_empty()
            }
            Alert::TooManyRepairs(_) | Alert::Stuck { .. } => dead > 0 && off.len() > 1,
            Alert::Unfinished { .. } => !returned.is_empty() || off.len() > 1,
            Alert::Down { .. } => dead > 0,
            Alert::ZoneMajority { .. } => !self.survives_loss_of_a_zone(),
            _ => false,
        }
    }

    fn has_usable_spare(&self) -> bool {
        let nodes = self.probe.nodes();
        let cuts = self.probe.world.cluster().cut_links();
        let state = self.state();

        state.spares.iter().any(|spare| {
            let is_free = nodes.iter().all(|node| node.machine() != *spare || node.is_removed());
            let is_reachable = !cuts.contains(&Link::Host(SimHost::numbered(spare.0).address));
            is_free && is_reachable && !state.lost.contains(spare)
        })
    }
}
