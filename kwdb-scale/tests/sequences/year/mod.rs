//! A site lives through a year with a controller, and is judged by the outcome.
//!
//! Each month has a patch, a deploy and an incident (`incidents.rs`). A person answers alerts as
//! `docs/controller.md` says (`person.rs`). The oracle (`oracle.rs`) knows only the site (`site.rs`) and the
//! model.

mod incidents;
mod oracle;
mod person;
mod site;

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::Cluster;
use kwdb_scale::controller::{Controller, Decision, Limits};

use self::incidents::MONTHS;
use self::site::{Listing, Site};
use crate::Checked;
use crate::action::{Feature, Host, Setup};
use crate::random::Random;
use crate::scene::Scene;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_hours(1);
const ROUND: Duration = Duration::from_secs(600);
const QUIET_DAYS: Duration = Duration::from_hours(15 * 24);
/// An incident may have to wait for the budgets of the next day.
const LONGEST_INCIDENT: Duration = Duration::from_hours(48);

pub(crate) fn choose_setup(seed: u64) -> Setup {
    let mut random = Random::new(seed);
    let features =
        random.subset(&[(Feature::SlowScanner, 100), (Feature::Zones, 60), (Feature::TimeSeries, 25)]);
    Setup { seed, members: 3 + random.below(7) as u16, features }
}

struct Year<'a> {
    scene: &'a Scene,
    random: Random,
    site: Arc<Site>,
    cluster: Cluster,
    controller: Controller,
    last_decision: Option<Decision>,
}

pub(crate) async fn simulate(scene: &Scene) -> Checked {
    let mut random = Random::new(!scene.setup.seed);
    let listings = [Listing::Fixed, Listing::Rewritten, Listing::FromOverview];
    let listing = listings[scene.setup.seed as usize % listings.len()];
    let site = Site::new(scene, listing);
    site.state().keeps_used_spares = random.one_in(2);

    let cluster = Cluster::simulated(&scene.world);
    let controller = start_controller(&cluster, &site);
    Year { scene, random, site, cluster, controller, last_decision: None }.live().await
}

fn start_controller(cluster: &Cluster, site: &Arc<Site>) -> Controller {
    let mut limits = Limits::default();
    limits.interval = ROUND;
    site.state().pages.clear();
    Controller::new(cluster.clone(), site.clone()).fence(site.clone()).limits(limits)
}

impl Year<'_> {
    async fn live(&mut self) -> Checked {
        let spares = self.random.one_of([0, 1, 3]);
        for neighbour in 1..=spares {
            self.list_spare_beside(Host(neighbour));
        }

        let mut incidents = MONTHS.to_vec();
        while !incidents.is_empty() {
            self.patch_members().await?;
            self.settle().await?;
            self.deploy();

            let incident = self.random.take(&mut incidents);
            self.scene.probe.note(format_args!("{incident:?}"));
            self.play(incident).await?;
            self.settle().await?;
        }
        Ok(())
    }

    fn deploy(&mut self) {
        self.controller = start_controller(&self.cluster, &self.site);
    }

    /// Lets the controller and the person work for a while.
    async fn pass(&mut self, time: Duration) -> Checked {
        let until = self.scene.world.now() + time;
        while self.scene.world.now() < until {
            self.scene.world.advance(ROUND.min(time));
            self.last_decision = self.controller.round().await.ok();
            Box::pin(self.answer_pages()).await?;

            self.site.check_removals()?;
            self.scene.probe.verdict()?;
        }
        Ok(())
    }

    /// Waits until nothing is left to do, judges the outcome, and skips the quiet days.
    async fn settle(&mut self) -> Checked {
        let deadline = self.scene.world.now() + LONGEST_INCIDENT;
        self.pass(MINUTE).await?;
        while self.last_decision != Some(Decision::Nothing) || !self.controller.alerts().is_empty() {
            if self.scene.world.now() > deadline {
                return Err(format!(
                    "3: it stays at {:?}, with {:?}",
                    self.last_decision,
                    self.controller.alerts()
                ));
            }
            self.pass(ROUND).await?;
        }

        self.site.check_members()?;
        Box::pin(self.reuse_lost_machines()).await?;
        self.site.close_incident();
        self.scene.world.cluster().skip(QUIET_DAYS);
        Ok(())
    }

    fn buy_machine_beside(&self, neighbour: Host) -> Host {
        let mut hosts = (self.scene.next_host().0..).map(Host);
        let host = hosts.find(|host| self.site.zone_of(*host) == self.site.zone_of(neighbour)).unwrap();
        self.scene.create_hosts(host);
        host
    }

    fn list_spare_beside(&self, neighbour: Host) {
        let spare = self.buy_machine_beside(neighbour);
        self.site.state().spares.push(spare);
    }
}
