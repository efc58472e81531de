//! The lists, the power switch and the pager of a site.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard};

use jiff::Timestamp;
use kwdb_scale::controller::{Desired, Fence, Overview, Platform, Report};
use kwdb_scale::{HostName, NodeId, async_trait};

use crate::action::{Feature, Host};
use crate::nodes::Node;
use crate::probe::Probe;
use crate::scene::{Scene, ZONES};

/// The way in which a site lists its members.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Listing {
    /// Only a swap changes the list.
    Fixed,
    /// After each incident, the list names the hosts that have a member.
    Rewritten,
    FromOverview,
}

pub(super) struct Site {
    pub(super) probe: Arc<Probe>,
    pub(super) listing: Listing,
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    /// The list of members. Its length is the number that the site wants.
    pub(super) members: Vec<Host>,
    pub(super) spares: Vec<Host>,
    pub(super) keeps_used_spares: bool,
    pub(super) maintenance: Option<Host>,
    pub(super) released: Vec<String>,
    /// The swaps in this incident.
    pub(super) swaps: Vec<Swap>,
    /// The hosts that had joined in a repair that the person has undone in this incident.
    pub(super) undone_spares: Vec<HostName>,

    /// The machines that are broken or fenced.
    pub(super) lost: Vec<Host>,
    /// The time at which each node went down, outside maintenance.
    pub(super) down_since: BTreeMap<NodeId, Timestamp>,
    /// The nodes whose removal needs no further reason.
    pub(super) dispensable: BTreeSet<NodeId>,
    /// A lost node has returned in this incident, after its spare had joined.
    pub(super) has_needless_spare: bool,
    pub(super) must_survive_zone: bool,
    /// The kinds of the alerts that this process has raised in this incident, each with the time of the
    /// person's last look.
    pub(super) pages: BTreeMap<&'static str, Timestamp>,
}

pub(super) struct Swap {
    pub(super) old: Host,
    new: Host,
}

impl Site {
    pub(super) fn new(scene: &Scene, listing: Listing) -> Arc<Self> {
        let state = State { members: (1..=scene.setup.members).map(Host).collect(), ..State::default() };
        Arc::new(Self { probe: scene.probe.clone(), listing, state: Mutex::new(state) })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn zone_of(&self, host: Host) -> u16 {
        if self.probe.setup.has(Feature::Zones) { host.0 % ZONES } else { 0 }
    }

    pub(super) fn live_hosts(&self) -> Vec<Host> {
        self.probe.nodes().iter().filter(|node| node.is_member()).map(Node::machine).collect()
    }

    pub(super) fn count_members_beside(&self, host: Host) -> usize {
        self.live_hosts().into_iter().filter(|other| self.zone_of(*other) == self.zone_of(host)).count()
    }

    pub(super) fn swap(&self, old: Host, new: Host) {
        self.probe.note(format_args!("  the list swaps {old:?} for {new:?}"));
        let node = self.probe.world.node_on(old.name().as_str());

        let mut state = self.state();
        state.dispensable.extend(node);
        state.members.retain(|host| *host != old);
        state.spares.retain(|host| *host != old);
        state.members.push(new);
        state.swaps.push(Swap { old, new });
    }

    pub(super) fn close_incident(&self) {
        let live = self.live_hosts();
        let survives_zone = self.survives_loss_of_a_zone();

        let mut state = self.state();
        state.must_survive_zone = survives_zone;
        state.swaps.clear();
        state.undone_spares.clear();
        state.has_needless_spare = false;
        state.pages.clear();
        if !state.keeps_used_spares {
            state.spares.retain(|host| !live.contains(host));
        }
        if self.listing != Listing::Fixed {
            state.members = live;
        }
    }
}

pub(super) fn one_host_per_zone() -> impl Iterator<Item = Host> {
    (1..=ZONES).map(Host)
}

fn names(hosts: &[Host]) -> Vec<HostName> {
    hosts.iter().map(|host| host.name()).collect()
}

#[async_trait]
impl Platform for Site {
    async fn desired(&self, overview: &Overview) -> Result<Desired, Box<dyn Error + Send + Sync>> {
        let state = self.state();
        let mut members = names(&state.members);
        if self.listing == Listing::FromOverview {
            members = overview.hosts();
            members.retain(|host| !state.undone_spares.contains(host));
            for Swap { old, new } in &state.swaps {
                members.retain(|host| ![old.name(), new.name()].contains(host));
                members.push(new.name());
            }
        }

        let desired = Desired::members(members)
            .spares(names(&state.spares))
            .maintenance(names(state.maintenance.as_slice()))
            .released(&state.released);
        // The lists and the spares pay no heed to zones.
        Ok(desired.options(|change| {
            change.await_balance(false).accept("uncounted-copies").accept("locality-majority")
        }))
    }

    fn report(&self, report: &Report) {
        if !matches!(report, Report::Event(_)) {
            self.probe.note(format_args!("  {report}"));
        }
        if let Report::Alert(alert) = report
            && let Err(broken) = self.check_page(alert)
        {
            self.probe.fail(broken);
        }
    }
}

#[async_trait]
impl Fence for Site {
    async fn fence(&self, host: &HostName) -> Result<(), Box<dyn Error + Send + Sync>> {
        self.probe.world.kill(host.as_str());
        self.state().lost.push(Host::from_name(host));
        Ok(())
    }
}
