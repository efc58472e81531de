//! A pause, an undo and a deadline are stored first, and whoever runs the operation next obeys them.

use std::time::Duration;

use kwdb_scale::sim::MemStore;
use kwdb_scale::{
    Asked, Change, Cluster, Error, ErrorReason, Next, NodeId, ResumeOptions, State, StopReason,
};
use tokio::time::{Instant, sleep};

use super::service::{BOTH, Kind, MEMBERS, MINUTE, Service, Tally, begin_removal, site, site_of};

async fn state_of(cluster: &Cluster, id: &str) -> State {
    cluster.operation(id).await.unwrap().past().await.unwrap().state()
}

#[tokio::test(start_paused = true)]
async fn deadline_holds_after_a_crash_of_the_service() {
    for kind in BOTH {
        let world = site();
        let first = Cluster::simulated(&world);
        let operation = begin_removal(&world, &first).await;
        operation.by("ada").pause_at(world.now() + MINUTE).await.unwrap();
        first.simulate_crash().await;

        let cluster = Service::default().start(kind, &world);
        sleep(20 * MINUTE).await;

        let past = operation.past().await.unwrap();
        let last = past.interventions().last().unwrap();
        assert_eq!(
            (past.state(), last.asked, last.by.as_deref()),
            (State::Paused, Asked::Pause, Some("ada")),
            "{kind:?}"
        );
        assert_eq!(past.pending_requests(), []);
        cluster.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn deadline_that_was_not_awaited_is_stored_before_the_handle_closes() {
    let world = site();
    let cluster = Cluster::simulated(&world);
    let operation = begin_removal(&world, &cluster).await;
    let deadline = world.now() + 60 * MINUTE;

    operation.suspend_at(deadline).unwrap();
    cluster.close().await;

    assert_eq!(operation.past().await.unwrap().pending_requests()[0].at, deadline);
}

#[tokio::test(start_paused = true)]
async fn deadline_outlasts_another_pause_and_a_resume_can_replace_it() {
    let world = site();
    let cluster = Cluster::simulated(&world);
    let operation = begin_removal(&world, &cluster).await;
    operation.pause_at(world.now() + 2 * MINUTE).await.unwrap();
    operation.pause().await.unwrap();

    let stopped = operation.resume().await.unwrap().wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::Suspended), "{stopped}");

    let options = ResumeOptions::default().pause_at(world.now() + 600 * MINUTE);
    operation.resume_with(options).await.unwrap().wait().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn request_during_an_outage_returns_soon_and_is_carried_out_when_the_site_answers() {
    for (kind, is_running, wanted) in [
        (Kind::Supervisor, false, State::Paused),
        (Kind::Supervisor, true, State::Paused),
        (Kind::Supervisor, false, State::Undone),
        (Kind::Controller, false, State::Paused),
        (Kind::Controller, true, State::Undone),
    ] {
        let world = site();
        let first = Cluster::simulated(&world);
        let id = begin_removal(&world, &first).await.id();
        if !is_running {
            first.close().await;
        }
        let operation = Cluster::simulated(&world).operation(&id).await.unwrap();
        MEMBERS.iter().for_each(|host| assert!(world.kill(host)));

        let began = Instant::now();
        let reason = match wanted {
            State::Paused => operation.pause().await.unwrap_err().reason(),
            _ => operation.undo().await.unwrap_err().error().and_then(Error::reason),
        };
        assert_eq!(reason, Some(ErrorReason::Pending));
        assert!(began.elapsed() < MINUTE, "{:?}", began.elapsed());

        first.simulate_crash().await;
        let cluster = Service::default().start(kind, &world);
        MEMBERS.iter().for_each(|host| assert!(world.restart(host)));
        sleep(20 * MINUTE).await;
        assert_eq!(state_of(&cluster, &id).await, wanted, "{kind:?}, {is_running}");
        cluster.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn refused_request_is_not_stored() {
    let world = site();
    world.kill("n4");
    world.advance(MINUTE);
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan_within(Change::replace(["n4"], ["n5"]).gone(), 2 * MINUTE).await.unwrap();
    let repair = cluster.start(plan).await.unwrap();

    assert_eq!(repair.pause().await.unwrap_err().reason(), Some(ErrorReason::CannotPause));

    assert_eq!(repair.past().await.unwrap().pending_requests(), []);
    repair.wait().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn second_repair_pauses_nothing_and_a_displaced_one_needs_no_person() {
    for does_node_return in [true, false] {
        let world = site_of(6);
        let store = MemStore::new(&world);
        let one =
            Tally::builder(&world, Duration::from_secs(20)).0.store(store.connect()).build().await.unwrap();
        let other = super::on_store(&world, store).await;
        let plan_repair = async |lost: &str, spare: &str| {
            world.kill(lost);
            world.advance(MINUTE / 3);
            other.plan_within(Change::replace([lost], [spare]).gone(), 2 * MINUTE).await.unwrap()
        };

        let first = one.start(plan_repair("n3", "n7").await).await.unwrap();
        while !first.ledger().is_data_safe() {
            sleep(Duration::from_secs(1)).await;
        }
        sleep(MINUTE / 3).await;
        let plan = plan_repair("n4", "n8").await;
        assert_eq!(first.snapshot().end, None);

        if does_node_return {
            world.restart("n4");
            world.advance(MINUTE / 3);
            assert!(matches!(other.start(plan).await, Err(Error::Refused(_))));
            first.wait().await.unwrap();
        } else {
            let second = other.start(plan).await.unwrap();
            assert_eq!(first.wait().await.unwrap_err().next(), Next::Leave);
            second.wait().await.unwrap();
        }
        let past = first.past().await.unwrap();
        assert!(past.interventions().iter().all(|request| request.asked != Asked::Pause), "{past}");
    }
}

#[tokio::test(start_paused = true)]
async fn start_that_was_refused_spends_no_key() {
    let world = site();
    let cluster = Cluster::simulated(&world);
    let order = cluster.plan(Change::remove(["n4"])).await.unwrap().key("OPS-12");
    world.kill("n2");
    world.advance(MINUTE / 3);
    let refused = cluster.start(order.clone()).await.unwrap().wait().await.unwrap_err();
    assert_eq!(refused.reason(), Some(StopReason::Refused));

    world.restart("n2");
    world.advance(2 * MINUTE);

    let second = cluster.start(order.clone()).await.unwrap();
    second.wait().await.unwrap();
    assert_eq!(cluster.start(order).await.unwrap().id(), second.id());
}

#[tokio::test(start_paused = true)]
async fn operation_that_a_newer_one_has_superseded_is_not_resumed() {
    let world = kwdb_scale::sim::World::started(3);
    world.add_host(kwdb_scale::sim::SimHost::numbered(4));
    let cluster = Cluster::simulated(&world);
    let first = cluster.start(cluster.plan(Change::add(["n4"])).await.unwrap()).await.unwrap();
    crate::large::until(&first, |_| world.node_on("n4") == Some(NodeId(4))).await;
    cluster.simulate_crash().await;
    world.advance(20 * MINUTE);

    let removal = cluster.plan_within(Change::remove(["n4"]), 2 * MINUTE).await.unwrap();
    cluster.start(removal).await.unwrap().wait().await.unwrap();
    world.advance(MINUTE);

    assert_eq!(first.resume().await.unwrap_err().reason(), Some(ErrorReason::Superseded));
}
