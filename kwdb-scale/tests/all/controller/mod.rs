//! The controller's rules, one at a time. The random sequences test them together.

mod down;
mod fence;
mod service;
mod spares;
mod withdrawal;

use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kwdb_scale::controller::{
    Alert, Controller, Decision, Desired, Fence, Limits, Overview, Platform, Report, Wait,
};
use kwdb_scale::core::ports::{FactSource, NodeLifecycle, PortError, Ports};
use kwdb_scale::core::rows::{Answer, Query};
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Call, Config, Faulty, Link, MemStore, SimHost, World};
use kwdb_scale::{
    Address, Change, Cluster, ClusterBuilder, ErrorReason, HookNode, HookResult, Hooks, HostName, NodeId,
    OldData, ShortReplicas, Why, async_trait,
};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
/// How long a node must be down before the controller replaces it: the default of `Limits::lost_after`.
const UNTIL_LOST: Duration = HOUR;
/// How long a host must be off the list before its removal: the default of `Limits::remove_after`.
const UNTIL_REMOVED: Duration = Duration::from_secs(10 * 60);

/// The service around the controller: its inventory, its fence and its hooks.
#[derive(Default)]
struct Site(Mutex<State>);

/// A part of the service that can fail.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Part {
    Fence,
    Inventory,
    Report,
    JoinedHook,
}

#[derive(Default)]
struct State {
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
        Ok(desired.options(|change| {
            change.await_balance(false).old_data(OldData::Delete).short_replicas(ShortReplicas::Ignore)
        }))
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

    /// Returns a further handle on the store, with other ports.
    async fn cluster_with(&self, wrap: impl Fn(Ports) -> Ports + Send + Sync + 'static) -> Cluster {
        let builder = ClusterBuilder::simulated(&self.world).store(self.store.connect());
        builder.hooks(self.site.clone()).ports(wrap).build().await.unwrap()
    }

    /// Restarts the controller on a handle with other ports.
    async fn restart_with_ports(&mut self, wrap: impl Fn(Ports) -> Ports + Send + Sync + 'static) {
        self.cluster = self.cluster_with(wrap).await;
        self.restart_controller();
    }

    /// Runs rounds until one fails, and returns its reason.
    async fn run_until_a_round_fails(&mut self) -> kwdb_scale::Error {
        for _ in 0..60 {
            self.world.advance(limits().interval);
            if let Err(error) = self.controller.round().await {
                return error;
            }
        }
        panic!("no round has failed");
    }

    /// Puts a host on the list of desired members.
    fn list_as_member(&self, host: &'static str) {
        self.site.state().members.push(host);
    }

    /// Takes a host off the list of members.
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

    /// Releases the hold that the first alert names, as a person would.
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

async fn scene_after_n6_has_replaced_n3() -> Scene {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The first spare does not answer, so the repair has to take n6.
    scene.world.cluster().cut(Link::Host(SimHost::numbered(5).address));
    scene.world.kill("n3");

    scene.run_for(UNTIL_LOST - 2 * MINUTE + HOUR).await;
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n6");
    scene
}

#[tokio::test]
async fn lost_machine_is_replaced_after_an_hour_by_a_spare_that_answers() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The first spare does not answer, so the repair has to take n6.
    scene.world.cluster().cut(Link::Host(SimHost::numbered(5).address));
    scene.world.kill("n3");

    let decision = scene.run_for(UNTIL_LOST - 2 * MINUTE).await;
    assert!(matches!(decision, Decision::Wait(Wait::NodeDown { node: NodeId(3), .. })), "{decision}");
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);
    assert_eq!(scene.fenced_hosts(), "n3");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n6");
    assert_eq!(scene.alert_log(), "");
    assert_eq!(scene.count_operations().await, 1, "only the repair has run");
}

#[tokio::test]
async fn repair_is_not_reported_to_the_service_as_an_addition() {
    let scene = scene_after_n6_has_replaced_n3().await;

    // In each round, the controller tells the service how long ago it last added a node.
    assert_eq!(scene.site.state().since_last_addition, None);
}

#[tokio::test]
async fn spare_stays_only_while_the_host_that_it_replaced_is_a_desired_member() {
    let mut scene = scene_after_n6_has_replaced_n3().await;

    // The desired members still name n3. A restarted controller learns from the journals that n6 counts as
    // n3.
    scene.restart_controller();
    assert_eq!(scene.controller.decide().await.unwrap(), Decision::Nothing);

    // Without n3 in the list, n6 (node 5) is surplus. The first decision notices that, and the removal is due
    // `remove_after` later.
    scene.unlist("n3");
    scene.controller.decide().await.unwrap();
    scene.world.advance(limits().remove_after);
    assert_eq!(
        scene.controller.decide().await.unwrap(),
        Decision::Remove { node: NodeId(5), host: "n6".into() }
    );
    assert_eq!(scene.alert_log(), "");
    assert_eq!(scene.count_operations().await, 1, "only the repair has run");
}

async fn scene_where_only_n4_stays_down_after_a_total_outage_of(duration: Duration) -> Scene {
    let mut scene = Scene::four_members_and_two_spares().await;
    assert!(["n1", "n2", "n3", "n4"].iter().all(|host| scene.world.kill(host)));
    scene.run_for(duration).await;
    assert!(["n1", "n2", "n3"].iter().all(|host| scene.world.restart(host)));
    scene
}

#[tokio::test]
async fn outage_of_all_nodes_does_not_count_towards_the_hour_until_a_fence() {
    let mut scene = scene_where_only_n4_stays_down_after_a_total_outage_of(2 * HOUR).await;

    scene.run_for(50 * MINUTE).await;
    assert_eq!(scene.fenced_hosts(), "");
}

#[tokio::test]
async fn node_that_stays_down_after_an_outage_of_all_nodes_raises_an_alert_only_after_15_minutes() {
    let mut scene = scene_where_only_n4_stays_down_after_a_total_outage_of(2 * HOUR).await;

    // The alert `failing` stood while the cluster could not be read.
    scene.run_for(14 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `failing`, cleared `failing`");

    scene.run_for(36 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `failing`, cleared `failing`, raised `down`");
}

#[tokio::test]
async fn second_dead_node_is_left_to_a_person_after_a_short_wait() {
    let mut scene = Scene::listing_n1_to_n4(World::started(7)).await;
    scene.site.state().members.extend(["n5", "n6", "n7"]);

    // KWDB soon rebuilds the replicas of n3 elsewhere, so the second death costs no range its quorum.
    scene.world.cluster().set_setting("server.time_until_store_dead", "75s").unwrap();
    scene.world.kill("n3");
    scene.run_for(30 * MINUTE).await;

    // Healthy nodes can seem down for some seconds, so a second node raises the alert only after a minute.
    scene.world.kill("n4");
    scene.world.advance(MINUTE / 2);
    assert!(matches!(scene.controller.round().await.unwrap(), Decision::Wait(Wait::NodeDown { .. })));

    assert_eq!(
        scene.run_for(2 * HOUR).await,
        Decision::CallPerson(Alert::SeveralDown(vec![NodeId(3), NodeId(4)]))
    );
    assert_eq!(scene.fenced_hosts(), "");
}

#[tokio::test]
async fn time_that_this_controller_has_not_watched_does_not_count() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.world.kill("n3");
    scene.run_for(50 * MINUTE).await;

    // A fence needs an hour down. Neither the 50 minutes before the restart count, nor the two hours without
    // a round.
    scene.restart_controller();
    scene.run_for(10 * MINUTE).await;
    scene.world.advance(2 * HOUR);
    scene.run_for(10 * MINUTE).await;
    assert_eq!(scene.fenced_hosts(), "");
}

/// Starts n1 to n4, of which the last two share an IP address. n5 is an empty host.
fn n3_and_n4_on_one_machine() -> World {
    let host = |n: u16| SimHost {
        address: format!("10.0.0.{}:{}", n.min(3), 26256 + n).into(),
        ..SimHost::numbered(n)
    };
    let world = World::new(Config::default());
    world.start_all(&StartMode::MultiReplica, (1..=4).map(host).collect());
    world.add_host(SimHost { address: "10.0.0.5:26257".into(), ..SimHost::numbered(5) });
    world
}

#[tokio::test]
async fn node_that_is_lost_during_an_upgrade_is_left_to_a_person() {
    let mut scene = Scene::four_members_and_two_spares().await;
    // n2 runs another release of KWDB than the others, as during an upgrade. n3 counts as lost after an hour.
    scene.world.cluster().set_build(NodeId(2), "V3.1.0");
    scene.world.kill("n3");
    assert_eq!(
        scene.run_for(UNTIL_LOST + 10 * MINUTE).await,
        Decision::CallPerson(Alert::LostInUpgrade(NodeId(3)))
    );
}

#[tokio::test]
async fn lost_node_that_shares_its_machine_with_a_live_one_is_not_fenced() {
    // A fence of n3 would also switch the live n4 off.
    let mut scene = Scene::listing_n1_to_n4(n3_and_n4_on_one_machine()).await;
    scene.world.kill("n3");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    assert!(scene.controller.alerts()[0].to_string().contains("node 4 runs on the same machine"));
    assert_eq!(scene.fenced_hosts(), "");
}

#[tokio::test]
async fn failed_fence_changes_nothing_and_becomes_an_alert_that_clears() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.site.state().broken = Some(Part::Fence);
    scene.world.kill("n3");

    // The fence first fails after an hour, and failures become an alert after 15 minutes.
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    assert_eq!(scene.alert_log(), "");
    scene.run_for(30 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `failing`");
    assert_eq!(scene.count_operations().await, 0);

    scene.site.state().broken = None;
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);
    assert_eq!(scene.alert_log(), "raised `failing`, cleared `failing`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n5");
}

#[tokio::test]
async fn fenced_machine_is_named_at_once_if_its_repair_cannot_start() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The store fails for ten minutes right after the fence.
    let world = scene.world.clone();
    let store = scene.store.clone();
    scene.site.state().after_fence =
        Some(Box::new(move || store.fail_during(world.now()..world.now() + 10 * MINUTE)));
    scene.world.kill("n3");

    while scene.fenced_hosts().is_empty() {
        scene.run_for(MINUTE).await;
    }
    assert_eq!(scene.controller.alerts(), [Alert::Fenced("n3".into())]);

    // Once the store is back, the repair runs.
    assert_eq!(scene.run_for(30 * MINUTE).await, Decision::Nothing);
    assert_eq!(scene.alert_log(), "raised `fenced`, cleared `fenced`");
}

#[tokio::test]
async fn second_loss_in_a_day_waits_for_the_budget_even_after_a_restart() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.world.kill("n3");
    scene.run_for(2 * HOUR).await;

    // The spare n5 has replaced n3, which has used up the budget of one repair a day. Now n5 dies too.
    scene.world.kill("n5");
    scene.restart_controller();
    assert_eq!(scene.run_for(2 * HOUR).await, Decision::CallPerson(Alert::TooManyRepairs("n5".into())));

    // A day after the first repair, the spare n6 replaces n5.
    scene.world.advance(21 * HOUR);
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n6");
}

#[tokio::test]
async fn swap_adds_first_and_waits_before_it_removes() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // n7 takes the place of n4 in the list. It is added at once, and the removal must wait for 30 minutes
    // after that.
    scene.site.state().members = vec!["n1", "n2", "n3", "n7"];
    assert!(matches!(scene.run_for(25 * MINUTE).await, Decision::Wait(Wait::BetweenChanges(_))));
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n4 n7");

    // The removal of n4 follows, which leaves nothing to do.
    assert_eq!(scene.run_for(25 * MINUTE).await, Decision::Nothing);
}

#[tokio::test]
async fn service_is_told_the_time_since_the_last_addition() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // n7 is new in the list, and is added at once.
    scene.site.state().members = vec!["n1", "n2", "n3", "n7"];
    scene.run_for(25 * MINUTE).await;

    let since_addition = scene.site.state().since_last_addition.unwrap();
    let about_25_minutes = 20 * MINUTE..30 * MINUTE;
    assert!(about_25_minutes.contains(&since_addition));
}

#[tokio::test]
async fn controller_never_deletes_old_data_to_add_a_host() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // n7 takes the place of n4, whose data stays on its disk.
    scene.site.state().members = vec!["n1", "n2", "n3", "n7"];
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);

    // The test's service sets `OldData::Delete` for every change. The addition of n4 fails all the same.
    scene.list_as_member("n4");
    scene.run_for(HOUR).await;
    assert_eq!(scene.alert_log(), "raised `failing`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n7");
    let Alert::Failing { action, .. } = &scene.controller.alerts()[0] else { panic!("no action fails") };
    assert_eq!(action.as_deref(), Some(&Decision::Add("n4".into())));
}

/// Separate times off the list do not add up.
#[tokio::test]
async fn member_that_is_only_briefly_unlisted_stays() {
    let mut scene = Scene::four_members_and_two_spares().await;
    for _ in 0..3 {
        scene.unlist("n4");
        assert!(matches!(
            scene.run_for(UNTIL_REMOVED - 2 * MINUTE).await,
            Decision::Wait(Wait::Unlisted { .. })
        ));

        scene.list_as_member("n4");
        assert_eq!(scene.run_for(MINUTE).await, Decision::Nothing);
    }
}

#[tokio::test]
async fn mistyped_spare_is_an_alert_before_it_is_needed() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.site.state().spares = vec!["n55"];
    assert_eq!(scene.run_for(MINUTE).await, Decision::Nothing);
    assert_eq!(scene.controller.alerts(), [Alert::UnknownSpare("n55".into())]);
}

#[tokio::test]
async fn no_node_is_removed_if_the_desired_members_omit_too_many() {
    // The desired members omit n5 and n6. Two removals exceed the budget of one a day, so neither begins.
    let mut scene = Scene::listing_n1_to_n4(World::started(6)).await;
    let hosts = ["n5", "n6"].map(HostName::from).into();
    assert_eq!(scene.run_for(HOUR).await, Decision::CallPerson(Alert::TooManyRemovals { hosts, allowed: 1 }));

    scene.site.state().members.extend(["n5", "n6"]);
    assert_eq!(scene.run_for(MINUTE).await, Decision::Nothing);
    assert_eq!(scene.alert_log(), "raised `too-many-removals`, cleared `too-many-removals`");
    assert_eq!(scene.count_operations().await, 0);
}

#[tokio::test]
async fn alert_for_a_wrong_list_clears_while_a_node_is_down() {
    // The desired members omit n5 and n6, but the budget is one removal a day.
    let mut scene = Scene::listing_n1_to_n4(World::started(6)).await;
    scene.run_for(HOUR).await;
    scene.world.kill("n2");
    scene.run_for(5 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `too-many-removals`");

    scene.site.state().members.extend(["n5", "n6"]);
    assert!(matches!(scene.run_for(MINUTE).await, Decision::Wait(Wait::NodeDown { .. })));
    assert_eq!(scene.alert_log(), "raised `too-many-removals`, cleared `too-many-removals`");
}

#[tokio::test]
async fn removal_that_a_person_has_stopped_waits_until_a_person_releases_it() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.unlist("n4");

    // A person begins the removal that the controller also wants, and then stops it.
    let plan = scene.cluster.plan(Change::remove(["n4"])).await.unwrap();
    drop(scene.cluster.start(plan).await.unwrap().stop().await);

    scene.run_for(2 * HOUR).await;
    assert_eq!(scene.alert_log(), "raised `held`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n4");

    scene.release_hold();
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);
    assert_eq!(scene.alert_log(), "raised `held`, cleared `held`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3");
}

#[tokio::test]
async fn removal_that_a_person_has_undone_waits_until_a_person_releases_it() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.unlist("n4");

    // A person begins the removal that the controller also wants, and then undoes it.
    let plan = scene.cluster.plan(Change::remove(["n4"])).await.unwrap();
    drop(scene.cluster.start(plan).await.unwrap().undo().await);

    scene.run_for(2 * HOUR).await;
    assert_eq!(scene.alert_log(), "raised `held`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n4");

    scene.release_hold();
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);
    assert_eq!(scene.alert_log(), "raised `held`, cleared `held`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3");
}

#[tokio::test]
async fn removal_that_a_person_has_paused_is_not_restarted_after_a_repair_undoes_it() {
    let world = World::started(5);
    world.add_host(SimHost::numbered(6));
    let mut scene = Scene::listing_n1_to_n4(world).await;

    // A person begins to remove n5, and pauses that.
    let operation =
        scene.cluster.start(scene.cluster.plan(Change::remove(["n5"])).await.unwrap()).await.unwrap();
    while operation.ledger().marked.is_empty() {
        tokio::task::yield_now().await;
    }
    operation.suspend().unwrap();
    operation.wait().await.unwrap_err();

    // To replace n2 with n6, the controller undoes the paused removal. It then leaves n5 to the person,
    // although n5 is not a desired member.
    scene.world.kill("n2");
    assert!(matches!(scene.run_for(3 * HOUR).await, Decision::CallPerson(Alert::Held { .. })));
    assert_eq!(scene.hosts_with_nodes().await, "n1 n3 n4 n5 n6");
    assert_eq!(scene.cluster.history().await.unwrap().get(&operation.id()).unwrap().result(), "undone");
}

#[tokio::test]
async fn stopped_operation_is_resumed_with_growing_delays() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The addition of n7 stops at its failing hook.
    scene.list_as_member("n7");
    scene.site.state().broken = Some(Part::JoinedHook);
    scene.run_for(2 * HOUR).await;

    let history = scene.cluster.history().await.unwrap();
    let resumes = history.last().unwrap().resumed();
    let delays = Vec::from_iter(resumes.windows(2).map(|pair| pair[1].at.duration_since(pair[0].at)));
    assert!(delays.len() > 2, "too few delays to compare: {delays:?}");
    assert!(delays.windows(2).all(|pair| pair[0] < pair[1]), "{delays:?}");
    assert_eq!(scene.alert_log(), "raised `stuck`");
}

#[tokio::test]
async fn stopped_operation_is_finished_even_if_the_desired_members_are_unreadable() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The addition of n7 stops at its failing hook.
    scene.list_as_member("n7");
    scene.site.state().broken = Some(Part::JoinedHook);
    scene.run_for(2 * HOUR).await;
    assert_eq!(scene.alert_log(), "raised `stuck`");

    // Now the hook works, but the service fails to list the desired members. The addition is still finished.
    scene.site.state().broken = Some(Part::Inventory);
    scene.run_for(2 * HOUR).await;
    assert!(scene.cluster.unfinished().await.unwrap().is_empty());
}

#[tokio::test]
#[ignore = "slow"]
async fn operation_that_waits_for_a_lost_member_gives_way_to_its_repair() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The addition of n7 stops at its failing hook.
    scene.list_as_member("n7");
    scene.site.state().broken = Some(Part::JoinedHook);
    scene.run_for(10 * MINUTE).await;

    // The hook works again, but the resumed addition now waits for n2. The spare n5 still replaces n2.
    scene.site.state().broken = None;
    scene.world.kill("n2");
    assert_eq!(scene.run_for(3 * HOUR).await, Decision::Nothing);
    assert_eq!(scene.fenced_hosts(), "n2");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n3 n4 n7 n5", "in the order in which they joined");
}

#[tokio::test(start_paused = true)]
async fn next_controller_resumes_an_operation_that_an_exit_has_interrupted() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.list_as_member("n7");

    // The first controller exits as soon as it has begun to add n7.
    let cluster = scene.cluster.clone();
    let has_begun = async move {
        while cluster.history().await.unwrap().last().is_none() && cluster.progress().await.unwrap().is_none()
        {
            tokio::task::yield_now().await;
        }
    };
    tokio::spawn(scene.controller.run_until(has_begun)).await.unwrap();
    assert_eq!(scene.cluster.unfinished().await.unwrap()[0].why(), Why::Interrupted);

    // The next controller has a new handle, as after a restart of the service.
    let builder =
        ClusterBuilder::simulated(&scene.world).store(scene.store.connect()).hooks(scene.site.clone());
    scene.controller = controller_of(&builder.build().await.unwrap(), &scene.site);
    let began = scene.world.now();
    scene.controller.run_until(tokio::time::sleep(HOUR)).await;

    // It has run for the whole hour of simulated time too, to within one round.
    assert!(scene.world.now() >= began + (HOUR - limits().interval));
    assert_eq!(scene.cluster.status().await.unwrap().members, 5, "n7 has joined");
}

/// Counts the scans of the ranges.
#[derive(Debug)]
struct Scans {
    inner: Arc<dyn FactSource>,
    count: Mutex<usize>,
}

#[async_trait]
impl FactSource for Scans {
    fn seeds(&self) -> Vec<Address> {
        self.inner.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        if *query == Query::Ranges {
            *self.count.lock().unwrap() += 1;
        }
        self.inner.fetch(gateway, query).await
    }
}

impl Scene {
    async fn restart_counting_scans_and_host_calls(
        &mut self,
    ) -> (Arc<Scans>, Arc<Faulty<dyn NodeLifecycle>>) {
        let facts = Arc::new(Scans { inner: self.world.ports().facts, count: Mutex::new(0) });
        // Without any fault, this wrapper only counts the calls.
        let lifecycle = Arc::new(Faulty::new(&self.world, self.world.ports().lifecycle));
        let counters = (facts.clone(), lifecycle.clone());

        let wrap = move |ports| Ports { facts: facts.clone(), lifecycle: lifecycle.clone(), ..ports };
        self.restart_with_ports(wrap).await;
        counters
    }
}

/// A scan is the costly query that lists all ranges.
#[tokio::test]
async fn idle_controller_inspects_no_host_and_scans_once_an_hour() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The controller first removes n4, and then has nothing to do.
    scene.unlist("n4");
    scene.run_for(HOUR).await;

    let (scans, host_calls) = scene.restart_counting_scans_and_host_calls().await;

    assert_eq!(scene.run_for(2 * HOUR - 10 * MINUTE).await, Decision::Nothing);
    assert_eq!(*scans.count.lock().unwrap(), 2, "one scan at the start, and one after an hour");
    assert_eq!(host_calls.count(Call::Inspect), 0);
}
