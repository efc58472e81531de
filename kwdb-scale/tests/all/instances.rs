//! Two instances of a service that share a store.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::core::ports::{OperationLock as _, Ports, SharedStore as _};
use kwdb_scale::sim::{MemJournals, MemStore, TableSpec, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Cure, Event, NodeId, Operation, Pace, StopReason};
use kwdb_scale_sim::model::MembershipStatus;

use crate::large::{PATIENCE, until};
use crate::property::sweep;

/// The store's lease lasts 20 s.
const SECONDS_TO_LOSE_LEASE: u64 = 21;

struct Site {
    world: World,
    /// The handle of the first instance.
    store: MemStore,
    /// Two instances of a service, each with its own connection to the store.
    first: Cluster,
    second: Cluster,
}

impl Site {
    /// Starts six nodes, of which KWDB needs minutes to empty one. No range drops replicas meanwhile.
    async fn with_two_instances() -> Self {
        let world = World::started(6);
        world.cluster().create_table(TableSpec::new("app", "rows", 200)).unwrap();
        world.advance(Duration::from_secs(900));

        let store = MemStore::new(&world);
        let first = ClusterBuilder::simulated(&world).store(store.clone()).build().await.unwrap();
        let second = ClusterBuilder::simulated(&world).store(store.connect()).build().await.unwrap();
        Self { world, store, first, second }
    }

    /// Starts a scale-in on the first instance, and returns when it only waits.
    async fn start_removing_n6_on_first(&self) -> Operation {
        let plan = self.first.plan_within(Change::remove(["n6"]).pace(Pace::Server), PATIENCE).await.unwrap();
        let operation = self.first.start(plan).await.unwrap();
        self.let_run_for_seconds(&operation, 10).await;
        operation
    }

    async fn let_run_for_seconds(&self, operation: &Operation, seconds: u64) {
        let until = self.world.now() + Duration::from_secs(seconds);
        while self.world.now() < until {
            assert_eq!(operation.snapshot().end, None);
            tokio::task::yield_now().await;
        }
    }

    /// Runs an operation only to get a snapshot, and returns that as the first event of another one.
    async fn make_valid_first_event(&self) -> String {
        let operation = self.start_removing_n6_on_first().await;
        let mut snapshot = operation.snapshot();
        snapshot.id = "the next operation".to_owned();
        let line = Event::Snapshot(snapshot).to_json().to_string();
        operation.wait().await.unwrap();
        line
    }

    fn next_seconds(&self, seconds: u64) -> Range<Timestamp> {
        self.world.now()..self.world.now() + Duration::from_secs(seconds)
    }

    fn is_n6_marked(&self) -> bool {
        self.world.cluster().membership_status(NodeId(6)) == Some(MembershipStatus::Decommissioning)
    }
}

#[tokio::test(start_paused = true)]
async fn instance_can_pause_the_operation_of_another() {
    // Two instances of a service, `first` and `second`, share a store. The first runs a scale-in.
    let site = Site::with_two_instances().await;
    let operation = site.start_removing_n6_on_first().await;
    assert_eq!(site.second.progress().await.unwrap().unwrap().id, operation.id());
    assert!(site.is_n6_marked());

    // A pause recommissions the leaving node, so that its data stops moving.
    site.second.operation(&operation.id()).await.unwrap().pause().await.unwrap();
    assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::Suspended));
    assert!(!site.is_n6_marked());
}

/// `follow` streams the events of another instance's operation through the shared store. If that instance has
/// the lock but has written no event yet, `follow` waits for the first one.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn follow_waits_for_the_first_event_of_an_instance_that_has_just_taken_the_lock() {
    let site = Site::with_two_instances().await;
    let first_line = site.make_valid_first_event().await;

    // Imitate an instance that takes the lock, and writes its first event 1.5 s later.
    let _lock = site.store.acquire("a slow writer").await.unwrap();
    let write_late = async {
        tokio::time::sleep(Duration::from_millis(1500)).await;
        site.store.append_events(&[first_line]).await.unwrap();
    };
    let (followed, ()) = tokio::join!(site.second.follow(), write_late);

    assert!(followed.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn followed_events_end_with_one_warning_if_the_shared_store_fails() {
    let site = Site::with_two_instances().await;
    let first_line = site.make_valid_first_event().await;

    // Imitate an instance that runs an operation, and follow that from the second instance.
    let _lock = site.store.acquire("another instance").await.unwrap();
    site.store.append_events(&[first_line]).await.unwrap();
    let mut events = site.second.follow().await.unwrap().unwrap();

    site.store.fail_during(site.next_seconds(3600));

    let mut warnings = Vec::new();
    while let Some(event) = events.next().await {
        warnings.extend(event.warning().map(|warning| warning.kind));
    }
    assert_eq!(warnings, [kwdb_scale::WarningKind::StoreDown]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn instance_that_has_lost_its_operation_to_another_only_advises_reading_the_status() {
    let site = Site::with_two_instances().await;
    let first_run = site.start_removing_n6_on_first().await;

    // The first instance is cut off from the shared store until its lock expires. The second then resumes the
    // operation.
    site.store.cut_off_during(site.next_seconds(30));
    site.let_run_for_seconds(&first_run, SECONDS_TO_LOSE_LEASE).await;
    let resumed = site.second.unfinished().await.unwrap().remove(0).resume().await.unwrap();

    // What the first instance knows is out of date, so its error only advises looking at the status.
    let stopped = first_run.wait().await.unwrap_err();
    assert!(stopped.evidence().is_empty(), "{:?}", stopped.evidence());
    assert!(matches!(&stopped.cures()[..], [Cure::Person(advice)] if advice.contains("status")), "{stopped}");
    resumed.wait().await.unwrap();
}

/// The shared store is down for 20 minutes. KWDB keeps emptying n6, but the scale-in takes no further action
/// until the store is back.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn operation_outlasts_an_outage_and_begins_nothing_during_it() {
    let site = Site::with_two_instances().await;
    let operation = site.start_removing_n6_on_first().await;
    let outage_seconds = 20 * 60;
    site.store.fail_during(site.next_seconds(outage_seconds));

    // Just before the store returns, n6 is empty but has not been stopped.
    site.let_run_for_seconds(&operation, outage_seconds - 10).await;
    let node = site.first.observe().await.unwrap().nodes.remove(&NodeId(6)).unwrap();
    assert_eq!(node.replicas.known(), Some(&0));
    assert_eq!(node.is_live.known(), Some(&true));

    operation.wait().await.unwrap();
    assert!(site.second.unfinished().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn pause_that_falls_due_in_an_outage_happens_after_it() {
    let site = Site::with_two_instances().await;
    let operation = site.start_removing_n6_on_first().await;
    let outage_seconds = 60;
    site.store.fail_during(site.next_seconds(outage_seconds));
    let during_outage = site.world.now() + Duration::from_secs(45);
    operation.suspend_at(during_outage).unwrap();

    // The pause is overdue, and the store is still down.
    site.let_run_for_seconds(&operation, outage_seconds - 5).await;
    assert!(site.is_n6_marked());

    // Once the store is back, the pause clears the mark.
    assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::Suspended));
    assert!(!site.is_n6_marked());
}

/// While the shared store is down, an operation waits for it. Each of these events ends that wait with a
/// stop.
#[tokio::test(start_paused = true)]
async fn wait_for_the_store_ends_when_the_cluster_needs_attention() {
    type Disturb = fn(&World);
    const GATEWAY: &str = "127.0.0.1:26257";

    let member_dies: Disturb = |world| assert!(world.kill("n2"));
    let someone_recommissions_n6: Disturb =
        |world| drop(world.cluster().recommission(&GATEWAY.into(), &[NodeId(6)]));
    let someone_decommissions_n5: Disturb =
        |world| drop(world.cluster().decommission(&GATEWAY.into(), &[NodeId(5)]));
    let wait_reaches_its_limit: Disturb = |world| world.advance(Duration::from_mins(25));

    let cases = [
        (member_dies, "n2 (node 2) is down"),
        (someone_recommissions_n6, "was recommissioned by someone else"),
        (someone_decommissions_n5, "was marked by someone else"),
        (wait_reaches_its_limit, "has not returned within 25m"),
    ];

    for (disturb, why) in sweep(cases) {
        let site = Site::with_two_instances().await;
        let operation = site.start_removing_n6_on_first().await;
        site.store.fail_during(site.next_seconds(3600));
        site.let_run_for_seconds(&operation, 50).await;
        disturb(&site.world);

        let stopped = operation.wait().await.unwrap_err();
        assert_eq!(stopped.reason(), Some(StopReason::Journal));
        assert!(stopped.evidence().join("\n").contains(why), "{why}: {:?}", stopped.evidence());
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_does_not_wait_for_the_store() {
    for seconds_into_outage in sweep([1, 25, 50]) {
        let site = Site::with_two_instances().await;
        let operation = site.start_removing_n6_on_first().await;
        site.store.fail_during(site.next_seconds(300));
        site.let_run_for_seconds(&operation, seconds_into_outage).await;

        // The reason is `Journal`, because the shutdown cannot be recorded.
        assert_eq!(operation.shutdown().await.unwrap_err().reason(), Some(StopReason::Journal));
        assert!(site.second.history().await.is_err(), "the store is still down");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn repair_does_not_wait_for_the_store_and_names_the_way_out() {
    let site = Site::with_two_instances().await;
    site.world.kill("n6");
    let plan = site.first.plan_within(Change::remove(["n6"]).gone(), PATIENCE).await.unwrap();
    let repair = site.first.start(plan).await.unwrap();
    site.let_run_for_seconds(&repair, 3).await;
    site.store.fail_during(site.next_seconds(300));

    // The way out is to keep the journal in a local directory instead of the store.
    let stopped = repair.wait().await.unwrap_err();
    assert!(stopped.to_string().contains("--journal DIR"), "{stopped}");
}

const BRIEF_OUTAGE_SECONDS: u64 = 10;

/// Starts a repair that uses the shared store only for the lock. The store is down, so it starts without
/// that.
async fn start_repair_with_local_journals_in_an_outage(site: &Site) -> (Cluster, Operation) {
    let builder = ClusterBuilder::simulated(&site.world).store(site.store.clone());
    let local = builder.journals(Arc::new(MemJournals::default())).build().await.unwrap();
    site.world.kill("n6");
    let plan = local.plan_within(Change::remove(["n6"]).gone().pace(Pace::Server), PATIENCE).await.unwrap();

    site.store.fail_during(site.next_seconds(BRIEF_OUTAGE_SECONDS));
    let repair = local.start(plan).await.unwrap();
    (local, repair)
}

/// Advances the simulated clock past the outage, and also Tokio's paused clock, which is separate.
async fn let_repair_see_the_store_return(site: &Site, repair: &Operation) {
    site.let_run_for_seconds(repair, BRIEF_OUTAGE_SECONDS + 1).await;
    tokio::time::advance(Duration::from_secs(1)).await;
    site.let_run_for_seconds(repair, 5).await;
}

#[tokio::test(start_paused = true)]
async fn repair_with_local_journals_takes_the_shared_lock_once_the_store_returns() {
    let site = Site::with_two_instances().await;
    let other_process = site.store.connect();
    let (_local, repair) = start_repair_with_local_journals_in_an_outage(&site).await;

    let_repair_see_the_store_return(&site, &repair).await;

    assert!(other_process.acquire("a scale-out").await.is_err());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn repair_with_local_journals_finishes_even_if_it_loses_the_shared_lock() {
    let site = Site::with_two_instances().await;
    let other_process = site.store.connect();
    let (_local, repair) = start_repair_with_local_journals_in_an_outage(&site).await;
    let mut events = repair.events();
    let_repair_see_the_store_return(&site, &repair).await;

    // The repair now has the lock. It is cut off from the store until another process can take that.
    site.store.cut_off_during(site.next_seconds(30));
    site.let_run_for_seconds(&repair, SECONDS_TO_LOSE_LEASE).await;
    let _taken = other_process.acquire("a scale-out").await.unwrap();

    // Both the simulated clock and Tokio's must advance for the repair to notice.
    site.let_run_for_seconds(&repair, 10).await;
    tokio::time::advance(Duration::from_secs(1)).await;
    repair.wait().await.unwrap();

    let mut log = String::new();
    while let Some(event) = events.next().await {
        log += &event.to_json().to_string();
    }
    assert!(log.contains("another process has the store's lock"));
}

/// If a member fails while five shrink to four, the operation's guard recommissions the leaving node. It
/// watches for as long as ranges drop replicas.
#[tokio::test(start_paused = true)]
async fn guard_keeps_watching_while_an_undo_waits_for_the_store() {
    let world = World::started(5);
    world.advance(Duration::from_secs(900));
    let shared_store = MemStore::new(&world);
    // Without move requests, the system ranges take a minute to shrink from five replicas to three.
    let builder = ClusterBuilder::simulated(&world).ports(|ports| Ports { queue: None, ..ports });
    let cluster = builder.store(shared_store.clone()).build().await.unwrap();

    let plan = cluster.plan_within(Change::remove(["n5"]), PATIENCE).await.unwrap();
    let operation = cluster.start(plan).await.unwrap();
    let emptying_step = 2;
    until(&operation, |snapshot| snapshot.step == emptying_step).await;

    // The undo cannot be recorded, but the death of n2 still makes the guard recommission n5.
    let outage = Duration::from_secs(600);
    shared_store.fail_during(world.now()..world.now() + outage);
    world.kill("n2");
    assert_eq!(operation.undo().await.unwrap_err().reason(), Some(StopReason::Journal));
    assert_ne!(world.cluster().membership_status(NodeId(5)), Some(MembershipStatus::Decommissioning));
}
