//! Two replicas of a controller on a shared store, for simulated days.
//!
//! Random events (`events.rs`) happen to the cluster, the site (`site.rs`) and the replicas. The invariants
//! of the sequences must hold, and so must the controller's rules (`rules.rs`). When the events end, the
//! cluster must reach the desired members, or an alert must name a cause that really exists.

mod events;
mod machines;
mod replica;
pub(crate) mod rules;
mod site;
mod timeline;

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::Pace;
use kwdb_scale::controller::{Alert, Decision, Limits};

use self::replica::Replica;
use self::rules::Rules;
use self::site::Site;
use crate::Checked;
use crate::action::{Fault, Feature, Host, Setup};
use crate::generator::Generator;
use crate::nodes::Node;
use crate::random::Random;
use crate::scene::Scene;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

const EVENTS: usize = 18;
/// The time after the last event by which the budgets allow all that can be left to do.
const LONGEST_SETTLING: Duration = Duration::from_secs(4 * DAY.as_secs());

pub(crate) fn choose_setup(seed: u64) -> Setup {
    let mut setup = Generator::new(seed).choose_setup();
    setup.features.retain(|feature| ![Feature::LapsingLock, Feature::SharedStore].contains(feature));
    setup.features.extend([Feature::SharedStore, Feature::SlowScanner]);
    if seed.is_multiple_of(3) && !setup.has(Feature::Zones) {
        setup.features.push(Feature::Zones);
    }
    setup
}

struct Run<'a> {
    scene: &'a mut Scene,
    random: Random,
    site: Arc<Site>,
    replicas: [Replica; 2],
}

pub(crate) async fn simulate(scene: &mut Scene) -> Checked {
    let mut random = Random::new(!scene.setup.seed);
    let limits = choose_limits(&mut random);
    scene.probe.record().controller = Some(Rules::new(limits.clone()));

    // At the server's pace, an operation lasts long enough for a person to interfere.
    let pace = random.one_of([Pace::default(), Pace::Server, Pace::Server]);
    let site = Site::new(scene, pace);
    let replicas = [0, 1].map(|number| Replica::new(number, limits.clone()));
    let mut run = Run { scene, random, site, replicas };

    let result = Box::pin(run.play()).await;

    for replica in &mut run.replicas {
        replica.shut_down().await;
    }
    run.note_fenced_machines();
    run.scene.probe.record().controller = None;
    run.scene.probe.record().timing.guarded_from = None;
    result
}

fn choose_limits(random: &mut Random) -> Limits {
    let mut limits = Limits::default();
    limits.interval = 5 * MINUTE;
    limits.additions_per_day = random.one_of([2, 4]);
    limits.removals_per_day = random.one_of([1, 1, 2]);
    limits.repairs_per_day = random.one_of([1, 2]);
    limits
}

impl Run<'_> {
    async fn play(&mut self) -> Checked {
        self.add_spare();
        self.add_spare();
        self.start_replicas().await;

        for _ in 0..EVENTS {
            Box::pin(self.play_event()).await;
            self.scene.probe.verdict()?;
        }

        self.end_faults().await;
        self.await_desired_members().await
    }

    async fn start_replicas(&mut self) {
        for replica in &mut self.replicas {
            replica.start(self.scene, &self.site).await;
        }
    }

    async fn pass(&mut self, time: Duration) {
        self.site.timeline.run_for(time).await;
        self.note_fenced_machines();
    }

    /// Keeps the events from restarting a node whose machine is switched off.
    fn note_fenced_machines(&mut self) {
        self.scene.lost.extend(self.site.state().fenced.iter());
    }

    async fn end_faults(&mut self) {
        self.scene.probe.note("the events end");
        self.site.end_faults();
        self.scene.probe.record().failing_starts.clear();
        self.scene.inject(Fault::HooksWork);
        self.add_spare();
        self.start_replicas().await;

        for node in self.scene.ids(Node::is_dead) {
            self.inject_if_possible(Fault::Returns(node));
        }
    }

    async fn await_desired_members(&mut self) -> Checked {
        let deadline = self.scene.world.now() + LONGEST_SETTLING;
        while self.scene.world.now() < deadline {
            self.pass(30 * MINUTE).await;
            self.scene.probe.verdict()?;

            let alerts = self.site.alerts();
            if alerts.is_empty() && self.site.have_all_decided(&Decision::Nothing) {
                self.scene.probe.note("result: the desired members");
                return self.check_members();
            }
            if let Some(alert) = alerts.iter().find(|alert| self.has_real_cause(alert)) {
                self.scene.probe.note(format_args!("result: {}: {alert}", alert.kind()));
                return Ok(());
            }
            self.release_holds();
            self.relist_vanished_members();
        }
        Err(format!("the desired members are not reached, and the alerts are {:?}", self.site.alerts()))
    }

    /// Corrects the list as a person would, if it lacks more members than the budget allows.
    fn relist_vanished_members(&self) {
        let alerts = self.site.alerts();
        let Some(Alert::TooManyRemovals { hosts, .. }) = alerts.first() else { return };

        // While a node is down, the alert may still be about an earlier list.
        if !self.scene.ids(Node::is_dead).is_empty() {
            return;
        }

        let members = &mut self.site.state().members;
        for host in hosts.iter().map(Host::from_name) {
            if !members.contains(&host) {
                members.push(host);
            }
        }
    }

    fn check_members(&self) -> Checked {
        let members = self.scene.nodes(Node::is_member);
        let listed = self.site.state().members.clone();
        if members.len() != listed.len() || !self.scene.ids(Node::is_dead).is_empty() {
            return Err(format!(
                "nothing is to do, but {} of {} members are live",
                members.len(),
                listed.len()
            ));
        }

        // A spare stands for a host only if that has lost its node.
        for host in listed {
            let nodes = self.scene.nodes(|node| node.machine() == host);
            if !nodes.iter().any(|node| node.is_member() || node.is_removed()) {
                return Err(format!("nothing is to do, but {host:?} never had a node"));
            }
        }
        Ok(())
    }

    /// Returns `true` if an operation's guard has given up, or the machine that it has added is lost.
    fn needs_a_person(&self, id: &str) -> bool {
        let ledger = self.scene.probe.record().ledger_of(id).clone();
        let lost = self.scene.nodes(|node| self.scene.lost.contains(&node.id));
        ledger.has_guard_given_up() || lost.iter().any(|node| ledger.started.contains(&node.host.name))
    }

    /// Returns `true` if the simulator shows that the alert has a cause which the controller cannot remove.
    fn has_real_cause(&self, alert: &Alert) -> bool {
        let scene = &*self.scene;
        let dead = scene.ids(Node::is_dead).len();
        let state = self.site.state();
        let is_marked_by_hand =
            scene.ids(Node::is_leaving).iter().any(|node| state.marked_by_hand.contains(node));

        match alert {
            Alert::SeveralDown(_) => dead > 1,
            Alert::LostInUpgrade(node) => state.lost_in_upgrade.contains(node) && dead > 0,
            Alert::Decommissioning(node) => state.marked_by_hand.contains(node),
            Alert::Unfinished { operation, .. } => {
                state.has_recommissioned || is_marked_by_hand || self.needs_a_person(operation)
            }
            Alert::Stuck { .. } => is_marked_by_hand,
            // A listed host may have the data of a removed node.
            Alert::Failing { action: Some(action), .. } => match &**action {
                Decision::Add(host) => {
                    scene.world.node_on(host.as_str()).is_some_and(|node| scene.node(node).is_marked)
                }
                _ => false,
            },
            _ => false,
        }
    }
}
