//! The controller's rules, one at a time. The random sequences test them together.

mod down;
mod fence;
mod idle;
mod members;
mod preview;
mod reboots;
mod repairs;
mod rows;
mod service;
mod spares;
mod unfinished;
mod withdrawal;

use std::convert::identity;
use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kwdb_scale::controller::{
    Alert, Controller, Decision, Desired, Fence, Limits, Overview, Platform, Report,
};
use kwdb_scale::core::ports::Ports;
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Config, MemStore, SimHost, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, HookNode, HookResult, Hooks, HostName, Page, async_trait};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_hours(1);
/// How long a node must be down before the controller replaces it: the default of `Limits::lost_after`.
const UNTIL_LOST: Duration = HOUR;
/// How long a host must be off the list before its removal: the default of `Limits::remove_after`.
const UNTIL_REMOVED: Duration = Duration::from_mins(10);

/// The service around the controller: its inventory, its fence and its hooks.
#[derive(Default)]
struct Site(Mutex<State>);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Part {
    Fence,
    Inventory,
    Report,
    JoinedHook,
}

#[derive(Default)]
struct State {
    more_options: Option<fn(Change) -> Change>,
    pages: Vec<Page>,
    members: Vec<&'static str>,
    spares: Vec<&'static str>,
    maintenance: Vec<&'static str>,
    released: Vec<String>,
    /// Runs when a repair has been decided.
    before_repair: Option<fn(&mut State)>,
    broken: Option<Part>,
    /// The broken part panics.
    panics: bool,
    fenced: Vec<String>,
    /// The checks that have warned before the first fence.
    warnings: Vec<String>,
    since_last_addition: Option<Duration>,
    /// An entry for each alert that was raised or cleared.
    alerts: Vec<String>,
    /// Runs when a machine has been fenced.
    after_fence: Option<Box<dyn FnOnce() + Send>>,
}

impl Site {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn fail_if_broken(&self, part: Part) -> HookResult {
        if self.state().broken != Some(part) {
            return Ok(());
        }

        let panics = self.state().panics;
        assert!(!panics, "{part:?} panics");
        Err(format!("{part:?} is broken").into())
    }
}

#[async_trait]
impl Platform for Site {
    async fn desired(&self, overview: &Overview) -> Result<Desired, Box<dyn Error + Send + Sync>> {
        self.state().since_last_addition = overview.since_last_addition;
        self.fail_if_broken(Part::Inventory)?;
        let state = self.state();
        let desired = Desired::members(state.members.clone())
            .spares(state.spares.clone())
            .maintenance(state.maintenance.clone())
            .released(&state.released);
        let desired = desired.cause("the inventory");
        Ok(desired.options(|change| {
            state.more_options.unwrap_or(identity)(change.await_balance(false).accept("uncounted-copies"))
        }))
    }

    fn page(&self, page: &Page) {
        self.state().pages.push(page.clone());
    }

    fn report(&self, report: &Report) {
        let _ = self.fail_if_broken(Part::Report);
        match report {
            Report::Decided(Decision::Repair { .. }) => {
                let mut state = self.state();
                if let Some(event) = state.before_repair.take() {
                    event(&mut state);
                }
            }
            Report::PlanWarning(finding) if self.state().fenced.is_empty() => {
                self.state().warnings.push(finding.check.clone());
            }
            Report::Alert(alert) => self.state().alerts.push(format!("raised `{}`", alert.kind())),
            Report::Cleared(alert) => self.state().alerts.push(format!("cleared `{}`", alert.kind())),
            _ => {}
        }
    }
}

#[async_trait]
impl Fence for Site {
    async fn fence(&self, host: &HostName) -> HookResult {
        self.fail_if_broken(Part::Fence)?;
        self.state().fenced.push(host.to_string());
        if let Some(event) = self.state().after_fence.take() {
            event();
        }
        Ok(())
    }
}

#[async_trait]
impl Hooks for Site {
    async fn joined(&self, _: &HookNode) -> HookResult {
        self.fail_if_broken(Part::JoinedHook)
    }
}

struct Scene {
    world: World,
    site: Arc<Site>,
    store: MemStore,
    cluster: Cluster,
    controller: Controller,
}

impl Scene {
    /// Starts n1 to n4, which are all listed. n5 and n6 are spares, and n7 is neither.
    async fn four_members_and_two_spares() -> Self {
        let world = World::started(4);
        (5..=7).for_each(|n| world.add_host(SimHost::numbered(n)));
        Self::listing_n1_to_n4(world).await
    }

    /// Starts n1 to n4 in the zones a, b, c and a. Each letter of `spares` is the zone of a spare.
    async fn with_spares_in_zones(spares: &str) -> Self {
        let host =
            |(n, zone)| SimHost { locality: Some(format!("zone={zone}").into()), ..SimHost::numbered(n) };
        let world = World::new(Config::default());
        world.start_all(&StartMode::MultiReplica, (1..).zip("abca".chars()).map(host).collect());
        for spare in (5..).zip(spares.chars()) {
            world.add_host(host(spare));
        }

        world.advance(10 * MINUTE);
        Self::listing_n1_to_n4(world).await
    }

    /// Lists n1 to n4 as members, however many nodes `world` has. n5 and n6 are spares if they exist.
    async fn listing_n1_to_n4(world: World) -> Self {
        let spares =
            Vec::from_iter(["n5", "n6"].into_iter().filter(|name| world.host(&(*name).into()).is_ok()));
        let state = State { members: vec!["n1", "n2", "n3", "n4"], spares, ..State::default() };
        let site = Arc::new(Site(Mutex::new(state)));
        let store = MemStore::new(&world);

        let cluster = ClusterBuilder::simulated(&world)
            .store(store.connect())
            .hooks(site.clone())
            .build()
            .await
            .unwrap();
        let controller = controller_of(&cluster, &site);
        Self { world, site, store, cluster, controller }
    }

    async fn three_members_and_one_spare() -> Self {
        let world = World::started(3);
        world.add_host(SimHost::numbered(5));
        let scene = Self::listing_n1_to_n4(world).await;
        scene.unlist("n4");
        scene
    }

    async fn cluster_with(&self, wrap: impl Fn(Ports) -> Ports + Send + Sync + 'static) -> Cluster {
        let builder = ClusterBuilder::simulated(&self.world).store(self.store.connect());
        builder.hooks(self.site.clone()).ports(wrap).build().await.unwrap()
    }

    async fn restart_with_ports(&mut self, wrap: impl Fn(Ports) -> Ports + Send + Sync + 'static) {
        self.cluster = self.cluster_with(wrap).await;
        self.restart_controller();
    }

    async fn run_until_a_round_fails(&mut self) -> kwdb_scale::Error {
        for _ in 0..60 {
            self.world.advance(limits().interval);
            if let Err(error) = self.controller.round().await {
                return error;
            }
        }
        panic!("no round has failed");
    }

    fn list_as_member(&self, host: &'static str) {
        self.site.state().members.push(host);
    }

    fn unlist(&self, host: &str) {
        self.site.state().members.retain(|member| *member != host);
    }

    fn restart_controller(&mut self) {
        self.controller = controller_of(&self.cluster, &self.site);
    }

    /// Runs rounds for `time`, and returns the last decision that was made.
    async fn run_for(&mut self, time: Duration) -> Decision {
        let until = self.world.now() + time;
        let mut last = Decision::Nothing;
        while self.world.now() < until {
            self.world.advance(limits().interval);
            last = self.controller.round().await.unwrap_or(last);
        }
        last
    }

    /// Returns the hosts of the nodes in the status, such as "n1 n2 n4".
    async fn hosts_with_nodes(&self) -> String {
        let nodes = self.cluster.status().await.unwrap().nodes;
        Vec::from_iter(nodes.into_iter().filter_map(|node| Some(node.host?.to_string()))).join(" ")
    }

    async fn count_operations(&self) -> usize {
        self.cluster.history().await.unwrap().operations().count()
    }

    fn fenced_hosts(&self) -> String {
        self.site.state().fenced.join(" ")
    }

    /// Returns what has happened to alerts so far, such as "raised `down`, cleared `down`".
    fn alert_log(&self) -> String {
        self.site.state().alerts.join(", ")
    }

    fn release_hold(&self) {
        let alerts = self.controller.alerts();
        let Some(Alert::Held { token, .. }) = alerts.first() else { panic!("nothing is held") };
        self.site.state().released.push(token.clone());
    }
}

fn limits() -> Limits {
    let mut limits = Limits::default();
    limits.interval = 2 * MINUTE;
    limits
}

fn controller_of(cluster: &Cluster, site: &Arc<Site>) -> Controller {
    Controller::new(cluster.clone(), site.clone()).fence(site.clone()).limits(limits())
}
