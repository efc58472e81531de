//! A controller draws the same conclusions from the journals of older releases as the controller that wrote
//! them.
//!
//! Each folder in `tests/data/*/controller` has the journals of operations on n1 to n4. Never edit one.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::Duration;

use kwdb_scale::controller::{Alert, Controller, Decision, Desired, Fence, Limits, Overview, Platform, Wait};
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, HostName, NodeId, Past, async_trait};
use tempfile::TempDir;

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data");
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
/// The token that the build of commit 60d1aeaa has offered for the removal that was undone. Services keep
/// tokens in their inventory.
const RELEASE_TOKEN: &str = "20261123T130456.764Z-1";

struct FixedList(Desired);

#[async_trait]
impl Platform for FixedList {
    async fn desired(&self, _: &Overview) -> Result<Desired, Box<dyn Error + Send + Sync>> {
        Ok(self.0.clone())
    }
}

struct NoPowerSwitch;

#[async_trait]
impl Fence for NoPowerSwitch {
    async fn fence(&self, host: &HostName) -> Result<(), Box<dyn Error + Send + Sync>> {
        panic!("{host} is fenced, although the test only asks for decisions");
    }
}

/// A simulated cluster whose only journals are those of a sample.
struct Scene {
    world: World,
    cluster: Cluster,
    operation: Past,
    _journals: TempDir,
}

impl Scene {
    /// Expects `world` in the state that the sample's operation has left, and moves its clock to that
    /// operation's end.
    async fn with_recorded_journals(sample: &str, world: World) -> Self {
        // Journals are opened for writing, so the test uses a copy.
        let journals = tempfile::tempdir().unwrap();
        for file in fs::read_dir(Path::new(SAMPLES).join(sample)).unwrap() {
            let file = file.unwrap();
            fs::write(journals.path().join(file.file_name()), fs::read(file.path()).unwrap()).unwrap();
        }

        let cluster = ClusterBuilder::simulated(&world).journals_in(journals.path()).build().await.unwrap();
        let operation = cluster.history().await.unwrap().last().unwrap().clone();
        world.advance_to(operation.last_record());
        Self { world, cluster, operation, _journals: journals }
    }

    /// Returns what a new controller decides, once it has watched the cluster for a minute.
    async fn decide(&self, desired: Desired) -> Decision {
        let minute = Duration::from_secs(60);
        let mut limits = Limits::default();
        limits.lost_after = minute;
        limits.remove_after = minute;
        limits.additions_per_day = 1;

        let site = FixedList(desired.spares(["n5", "n6"]));
        let mut controller = Controller::new(self.cluster.clone(), site).fence(NoPowerSwitch).limits(limits);
        controller.decide().await.unwrap();
        self.world.advance(minute);
        controller.decide().await.unwrap()
    }
}

fn four_nodes_and_three_free_hosts() -> World {
    let world = World::started(4);
    for number in 5..=7 {
        world.add_host(SimHost::numbered(number));
    }
    world
}

/// Carries out a change through another handle, whose journal the controller does not see.
async fn reenact_in_simulation(world: &World, change: Change) {
    let cluster = Cluster::simulated(world);
    let plan = cluster.plan_within(change.await_balance(false), HOUR).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}

async fn scene_after_an_older_release_replaced_n3_with_n5() -> Scene {
    let world = four_nodes_and_three_free_hosts();
    world.kill("n3");
    reenact_in_simulation(&world, Change::replace(["n3"], ["n5"]).gone()).await;
    Scene::with_recorded_journals("60d1aeaa/controller/repair", world).await
}

#[tokio::test]
async fn spare_of_an_old_repair_counts_as_the_host_that_it_replaced() {
    let scene = scene_after_an_older_release_replaced_n3_with_n5().await;
    let members = || Desired::members(["n1", "n2", "n3", "n4"]);

    // n3 is still a desired member, and its replacement n5 counts as it.
    assert_eq!(scene.decide(members()).await, Decision::Nothing);
}

#[tokio::test]
#[ignore = "slow"]
async fn old_repair_counts_against_the_limit_of_one_a_day() {
    let scene = scene_after_an_older_release_replaced_n3_with_n5().await;
    let members = || Desired::members(["n1", "n2", "n3", "n4"]);

    scene.world.kill("n2");
    scene.world.advance(HOUR);
    assert_eq!(scene.decide(members()).await, Decision::CallPerson(Alert::TooManyRepairs("n2".into())));

    // A day after the old repair, n2 may be replaced with the remaining spare.
    scene.world.advance(DAY - HOUR);
    let repair = Decision::Repair { node: NodeId(2), host: "n2".into(), spares: vec!["n6".into()] };
    assert_eq!(scene.decide(members()).await, repair);
}

async fn scene_after_an_older_release_added_n7() -> Scene {
    let world = four_nodes_and_three_free_hosts();
    reenact_in_simulation(&world, Change::add(["n7"])).await;
    Scene::with_recorded_journals("60d1aeaa/controller/addition", world).await
}

#[tokio::test]
async fn old_addition_delays_the_next_change() {
    let scene = scene_after_an_older_release_added_n7().await;

    let next_change_at = scene.operation.last_record() + Limits::default().between_changes;
    let without_n7 = Desired::members(["n1", "n2", "n3", "n4"]);
    assert_eq!(scene.decide(without_n7).await, Decision::Wait(Wait::BetweenChanges(next_change_at)));
}

#[tokio::test]
#[ignore = "slow"]
async fn old_addition_counts_against_the_limit_of_one_a_day() {
    let scene = scene_after_an_older_release_added_n7().await;

    let with_n5 = || Desired::members(["n1", "n2", "n3", "n4", "n7", "n5"]);
    scene.world.advance(DAY - HOUR);
    assert_eq!(scene.decide(with_n5()).await, Decision::Wait(Wait::Budget));

    scene.world.advance(HOUR);
    assert_eq!(scene.decide(with_n5()).await, Decision::Add("n5".into()));
}

/// In the recorded journals, an older release began to remove n4, and a person undid that. A controller
/// repeats such a removal only when it is given the token of its alert, which was `RELEASE_TOKEN` then.
#[tokio::test]
async fn token_of_an_older_release_still_allows_repeating_an_undone_removal() {
    let scene = Scene::with_recorded_journals(
        "60d1aeaa/controller/undone-removal",
        four_nodes_and_three_free_hosts(),
    )
    .await;
    let without_n4 = || Desired::members(["n1", "n2", "n3"]);
    scene.world.advance(HOUR);

    let decision = scene.decide(without_n4()).await;
    let Decision::CallPerson(Alert::Held { operation, token, .. }) = &decision else { panic!("{decision}") };
    assert_eq!((operation.as_str(), token.as_str()), (scene.operation.id(), RELEASE_TOKEN));

    // An undone removal does not count against the budget of one a day, so the token allows a new one.
    let removal = Decision::Remove { node: NodeId(4), host: "n4".into() };
    assert_eq!(scene.decide(without_n4().released([RELEASE_TOKEN])).await, removal);
}

/// In the recorded journals, an older controller began to replace n3 with n5, and undid that itself. Only an
/// undo by a person would forbid another attempt.
#[tokio::test]
async fn repair_that_an_older_controller_has_undone_is_retried_with_the_next_spare() {
    let world = four_nodes_and_three_free_hosts();
    world.kill("n3");
    let scene = Scene::with_recorded_journals("f3ebab84/controller/withdrawn-repair", world).await;

    // n5 is the first spare, but the undone repair has tried it.
    let repair = Decision::Repair { node: NodeId(3), host: "n3".into(), spares: vec!["n6".into()] };
    assert_eq!(scene.decide(Desired::members(["n1", "n2", "n3", "n4"])).await, repair);
}

/// In the recorded journals, an older release has replaced n3 with n5, and then n2 with n3.
#[tokio::test]
#[ignore = "slow"]
async fn reused_machine_of_an_old_repair_stands_for_the_host_that_it_has_replaced() {
    let world = four_nodes_and_three_free_hosts();
    world.kill("n3");
    reenact_in_simulation(&world, Change::replace(["n3"], ["n5"]).gone()).await;

    // The wiped machine of n3 then replaces n2.
    let reused = SimHost::numbered(3);
    assert!(world.cluster().wipe_store(&reused.store_key(&reused.stores[0])));
    world.kill("n2");
    reenact_in_simulation(&world, Change::replace(["n2"], ["n3"]).gone()).await;

    let scene = Scene::with_recorded_journals("f3ebab84/controller/reused-spare", world).await;

    // Nodes now run on n1, n3, n4 and n5. The one on n3 also counts as n2, and the one on n5 as n3, so each
    // of these lists of desired members is met.
    for list in [["n1", "n2", "n3", "n4"], ["n1", "n2", "n4", "n5"], ["n1", "n3", "n4", "n5"]] {
        assert_eq!(scene.decide(Desired::members(list)).await, Decision::Nothing, "{list:?}");
    }
}
