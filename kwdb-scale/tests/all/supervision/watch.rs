//! Between operations, a supervisor and a controller hold the data after a crash, and count the rows.

use std::time::Duration;

use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{MemStore, SimHost, World};
use kwdb_scale::{Change, Cluster, NodeId, State, StopRequest, Supervisor};
use tokio::time::sleep;

use super::service::{
    BOTH, Kind, MEMBERS, MINUTE, Service, Tally, begin_removal, cure, cut_power, is_balancing_off, site,
};

fn crash(world: &World, host: &str) {
    assert!(world.kill(host) && world.restart(host));
}

async fn watched_site(kind: Kind) -> (World, Service, Cluster) {
    let world = site();
    let service = Service::default();
    let cluster = service.start(kind, &world);
    sleep(MINUTE).await;
    (world, service, cluster)
}

#[tokio::test(start_paused = true)]
async fn crash_that_has_lost_nothing_holds_balancing_for_minutes_and_pages_nobody() {
    for kind in BOTH {
        let (world, service, cluster) = watched_site(kind).await;

        crash(&world, "n2");
        sleep(MINUTE - Duration::from_secs(5)).await;
        assert!(is_balancing_off(&world), "{kind:?}");

        sleep(4 * MINUTE).await;
        assert_eq!((is_balancing_off(&world), service.count_pages()), (false, 0), "{kind:?}");
        cluster.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_complete_replicas_on_a_member_that_boots_late_survive_a_cut_that_the_service_shares() {
    for kind in BOTH {
        let (world, service, cluster) = watched_site(kind).await;
        cluster.close().await;
        MEMBERS.iter().for_each(|host| assert!(world.kill(host)));
        (1..=2).for_each(|node| world.cluster().lose_rows(NodeId(node)));
        sleep(2 * MINUTE).await;

        let cluster = service.start(kind, &world);
        MEMBERS[..3].iter().for_each(|host| assert!(world.restart(host)));
        sleep(MINUTE).await;
        assert!(is_balancing_off(&world), "{kind:?}");
        sleep(5 * MINUTE).await;
        assert!(
            service.open().iter().any(|text| text.contains("node 4 is down, and may have")),
            "{:?}",
            service.open()
        );

        sleep(15 * MINUTE).await;
        world.restart("n4");
        sleep(10 * MINUTE).await;
        assert_eq!(world.cluster().ranges_without_complete_replica(), []);
        assert_eq!((is_balancing_off(&world), service.open().len()), (true, 1), "{:?}", service.open());

        cure(&cluster).await;
        sleep(2 * MINUTE).await;
        assert_eq!((is_balancing_off(&world), service.open()), (false, vec![]), "{kind:?}");
        cluster.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn rolling_restart_gets_its_yeses_and_begins_no_hold() {
    let (world, service, cluster) = watched_site(Kind::Supervisor).await;

    for number in 1..=4 {
        let host = format!("n{number}");
        let answer =
            cluster.ok_to_stop(StopRequest::new([host.as_str()]).patience(2 * MINUTE)).await.unwrap();
        assert!(answer.is_yes(), "{answer}");

        let address = SimHost::numbered(number).address;
        assert!(world.cluster().stop_node(&address));
        sleep(Duration::from_secs(10)).await;
        world.kill(&host);
        assert!(world.restart(&host));
        sleep(Duration::from_secs(30)).await;
    }
    sleep(5 * MINUTE).await;

    assert_eq!((super::count_operations(&cluster).await, service.count_pages()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn count_that_crashes_a_member_is_not_repeated_even_if_the_service_dies_with_it() {
    for does_service_die in [false, true] {
        let world = site();
        let service = Service::default();
        let (builder, tally) = Tally::builder(&world, Duration::from_secs(20));
        let first = tokio::spawn(builder.build().await.unwrap().supervise(|_| {}));
        sleep(MINUTE).await;

        crash(&world, "n2");
        sleep(Duration::from_secs(10)).await;
        world.cluster().tear_files(NodeId(2));
        while crate::short_replicas::is_running(&world, 2) {
            assert!(tally.count_row_counts() < 100);
            sleep(Duration::from_secs(1)).await;
        }
        assert!(tally.count_row_counts() > 0);
        if !does_service_die {
            sleep(5 * MINUTE).await;
        }
        first.abort();

        world.restart("n2");
        let (builder, tally) = Tally::builder(&world, Duration::ZERO);
        service.start_on(Kind::Supervisor, builder.build().await.unwrap());
        sleep(10 * MINUTE).await;

        assert_eq!((tally.count_row_counts(), is_balancing_off(&world)), (0, true), "{does_service_die}");
        assert!(
            service.open().iter().any(|text| text.contains("node 2 went down while")),
            "{:?}",
            service.open()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_instances_counts() {
    let world = site();
    let store = MemStore::new(&world);
    let mut tallies = Vec::new();
    for _ in 0..2 {
        let (builder, tally) = Tally::builder(&world, Duration::from_secs(40));
        Service::default().start_on(Kind::Supervisor, builder.store(store.connect()).build().await.unwrap());
        tallies.push(tally);
    }
    sleep(MINUTE).await;

    crash(&world, "n2");
    sleep(14 * MINUTE).await;

    assert!(!is_balancing_off(&world));
    assert_eq!(tallies.iter().filter(|tally| tally.count_row_counts() > 0).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn balancing_is_held_although_the_store_has_lost_its_power_too() {
    let world = site();
    let store = MemStore::new(&world);
    let service = Service::default();
    service.start_on(Kind::Supervisor, super::on_store(&world, store.clone()).await);
    sleep(MINUTE).await;

    store.fail_during(world.now()..world.now() + 5 * MINUTE);
    crash(&world, "n2");
    sleep(MINUTE).await;
    assert!(is_balancing_off(&world));

    sleep(9 * MINUTE).await;
    assert_eq!((is_balancing_off(&world), service.open()), (false, vec![]));
}

/// The watch cannot see that the operation runs, so it holds balancing with a journal of its own.
#[tokio::test(start_paused = true)]
async fn hold_beside_an_operation_that_outlasts_an_outage_of_the_store_ends() {
    let world = site();
    let store = MemStore::new(&world);
    let service = Service::default();
    service.start_on(Kind::Supervisor, super::on_store(&world, store.clone()).await);
    sleep(MINUTE).await;
    let operation = begin_removal(&world, &super::on_store(&world, store.clone()).await).await;

    // The watch reads the store again before the operation has its proof.
    world.cluster().set_series_costs("plant", "meters", Duration::from_secs(3), MINUTE).unwrap();
    store.fail_during(world.now()..world.now() + 2 * MINUTE);
    crash(&world, "n2");
    sleep(MINUTE).await;
    assert!(is_balancing_off(&world));

    operation.wait().await.unwrap();
    sleep(10 * MINUTE).await;
    assert_eq!((is_balancing_off(&world), service.open()), (false, vec![]));
}

#[tokio::test(start_paused = true)]
async fn change_displaces_a_count_and_inherits_the_hold() {
    let world = site();
    let (builder, tally) = Tally::builder(&world, 10 * MINUTE);
    let service = Service::default();
    service.start_on(Kind::Supervisor, builder.build().await.unwrap());
    sleep(MINUTE).await;
    crash(&world, "n2");
    while tally.count_row_counts() == 0 {
        sleep(Duration::from_secs(1)).await;
    }

    let person = Cluster::simulated(&world);
    person.start(person.plan(Change::add(["n5"])).await.unwrap()).await.unwrap().wait().await.unwrap();

    assert_eq!((is_balancing_off(&world), tally.count_row_counts(), service.count_pages()), (false, 1, 0));
}

#[tokio::test(start_paused = true)]
async fn operation_that_a_person_has_stopped_is_held_and_not_resumed() {
    for kind in BOTH {
        let (world, _, cluster) = watched_site(kind).await;
        let operation = begin_removal(&world, &Cluster::simulated(&world)).await;
        operation.stop().await.unwrap_err();

        crash(&world, "n2");
        sleep(40 * MINUTE).await;

        assert!(world.cluster().replica_count(NodeId(4)) > 0 && !is_balancing_off(&world), "{kind:?}");
        assert!(matches!(operation.past().await.unwrap().state(), State::Stopped(_)), "{kind:?}");
        cluster.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn pause_that_follows_the_hold_keeps_balancing_off_but_no_page_open() {
    for (has_lost_rows, is_undone) in [(false, false), (false, true), (true, false), (true, true)] {
        let (world, service, cluster) = watched_site(Kind::Supervisor).await;
        let person = Cluster::simulated(&world);
        let id = begin_removal(&world, &person).await.id();
        let operation = cluster.operation(&id).await.unwrap();

        MEMBERS.iter().for_each(|host| assert!(world.kill(host)));
        operation.pause().await.unwrap_err();
        sleep(17 * MINUTE).await;
        if has_lost_rows {
            world.cluster().lose_rows(NodeId(2));
        }
        MEMBERS.iter().for_each(|host| assert!(world.restart(host)));
        sleep(20 * MINUTE).await;
        if has_lost_rows {
            assert_ne!(service.open(), [""; 0]);
            cure(&cluster).await;
            sleep(2 * MINUTE).await;
        }

        let case = format!("{has_lost_rows}, {is_undone}");
        assert_eq!(operation.past().await.unwrap().state(), State::Paused, "{case}");
        assert_eq!((is_balancing_off(&world), service.open()), (true, vec![]), "{case}");

        let operation = cluster.operation(&id).await.unwrap();
        if is_undone {
            operation.undo().await.unwrap();
        } else {
            operation.resume().await.unwrap().wait().await.unwrap();
        }
        sleep(2 * MINUTE).await;
        assert_eq!((is_balancing_off(&world), service.open()), (false, vec![]), "{case}");
        cluster.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn everyday_copy_that_has_arrived_short_is_found() {
    let (world, service, _cluster) = watched_site(Kind::Supervisor).await;
    let start = SimHost::numbered(5).node_start(StartMode::MultiReplica, vec![SimHost::numbered(1).address]);
    world.cluster().start_node(start).unwrap();
    sleep(4 * MINUTE).await;
    let ranges = crate::short_replicas::series_ranges(&world);
    assert!(ranges.into_iter().any(|range| world.cluster().lose_rows_of_range(NodeId(5), range)));

    sleep(12 * MINUTE).await;

    assert!(is_balancing_off(&world));
    assert!(service.open()[0].contains("node 5"), "{:?}", service.open());
}

#[tokio::test(start_paused = true)]
async fn watch_can_be_switched_off() {
    let world = site();
    tokio::spawn(Supervisor::new(Cluster::simulated(&world)).watch_rows(false).run());
    sleep(MINUTE).await;

    cut_power(&world, 2);
    sleep(5 * MINUTE).await;

    assert!(!is_balancing_off(&world));
}
