//! A page is open exactly while its cause lasts, each result reaches the service, and the figures are right.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::rows::Query;
use kwdb_scale::sim::{MemStore, World};
use kwdb_scale::{
    Change, Cluster, ClusterBuilder, HookNode, HookResult, Hooks, NodeId, StopReason, WarningKind,
    async_trait,
};
use tokio::time::sleep;

use super::service::{BOTH, Kind, MEMBERS, MINUTE, Service, Tally, begin_removal, cure, cut_power, site};

async fn repair_n4(world: &World, cluster: &Cluster) -> kwdb_scale::Operation {
    world.kill("n4");
    sleep(MINUTE).await;
    cluster
        .start(cluster.plan_within(Change::replace(["n4"], ["n5"]).gone(), 2 * MINUTE).await.unwrap())
        .await
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn page_for_short_rows_outlasts_a_refused_start_and_ends_with_the_cure() {
    for kind in BOTH {
        let world = site();
        let service = Service::default();
        let stale = Cluster::simulated(&world).plan(Change::add(["n6"])).await.unwrap();
        world.cluster().lose_rows(NodeId(3));
        repair_n4(&world, &Cluster::simulated(&world)).await.wait().await.unwrap();

        let cluster = service.start(kind, &world);
        cluster.start(stale).await.unwrap().wait().await.unwrap_err();
        sleep(2 * MINUTE).await;
        assert_eq!(service.open().len(), 1, "{kind:?}: {:?}", service.open());
        assert_eq!(cluster.open_pages().await.unwrap()[0].text, service.open()[0]);

        cure(&cluster).await;
        sleep(2 * MINUTE).await;
        assert_eq!((service.open(), cluster.open_pages().await.unwrap()), (vec![], vec![]), "{kind:?}");
        cluster.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn page_for_an_outage_lasts_across_a_restart_and_ends_with_the_outage() {
    for (kind, returns_before_restart) in
        [(Kind::Supervisor, true), (Kind::Supervisor, false), (Kind::Controller, false)]
    {
        let world = site();
        let service = Service::default();
        let cluster = service.start(kind, &world);
        MEMBERS.iter().for_each(|host| assert!(world.kill(host)));
        sleep(20 * MINUTE).await;
        cluster.close().await;
        sleep(MINUTE).await;

        if !returns_before_restart {
            let cluster = service.start(kind, &world);
            sleep(MINUTE).await;
            cluster.close().await;
        }
        assert_eq!(service.open().len(), 1, "{kind:?}");

        MEMBERS.iter().for_each(|host| assert!(world.restart(host)));
        let cluster = service.start(kind, &world);
        sleep(5 * MINUTE).await;
        assert_eq!(service.open(), [""; 0], "{kind:?}");
        cluster.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn page_for_an_outage_of_the_store_is_resolved_by_the_next_process() {
    let world = site();
    let store = MemStore::new(&world);
    let service = Service::default();
    store.fail_during(world.now()..world.now() + 25 * MINUTE);
    let cluster = service.start_on(Kind::Supervisor, super::on_store(&world, store.connect()).await);
    sleep(20 * MINUTE).await;
    assert_eq!(service.open().len(), 1);

    cluster.close().await;
    service.start_on(Kind::Supervisor, super::on_store(&world, store).await);
    sleep(10 * MINUTE).await;

    assert_eq!(service.open(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn count_that_crashes_a_member_at_the_end_of_a_pause_calls_a_person() {
    let world = site();
    let cluster = Cluster::simulated(&world);
    let operation = begin_removal(&world, &cluster).await;
    operation.pause().await.unwrap();
    cut_power(&world, 2);
    world.cluster().tear_files(NodeId(2));
    sleep(2 * MINUTE).await;

    let stopped = operation.resume().await.unwrap().wait().await.unwrap_err();

    assert!(!operation.past().await.unwrap().ledger().crashes.is_empty(), "{stopped}");
    assert_eq!((stopped.next(), stopped.needs_person()), (kwdb_scale::Next::CallPerson, true));
}

struct BrokenBalancer;

#[async_trait]
impl Hooks for BrokenBalancer {
    async fn joined(&self, _: &HookNode) -> HookResult {
        Err("the balancer is down".into())
    }
}

#[tokio::test(start_paused = true)]
async fn result_of_a_repair_that_the_service_has_resumed_has_its_failed_hook() {
    for kind in BOTH {
        let world = site();
        let open =
            async || ClusterBuilder::simulated(&world).hooks(Arc::new(BrokenBalancer)).build().await.unwrap();
        let first = open().await;
        repair_n4(&world, &first).await.past().await.unwrap();
        first.simulate_crash().await;

        let service = Service::default();
        let cluster = service.start_on(kind, open().await);
        sleep(30 * MINUTE).await;

        let [result] = service.results().try_into().unwrap();
        assert!(
            result.unwrap().warnings().iter().any(|warning| warning.kind == WarningKind::HookFailed),
            "{kind:?}"
        );
        cluster.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn results_of_runs_elsewhere_arrive_once_each_even_if_the_service_was_down() {
    let world = site();
    let service = Service::default();
    let cluster = service.start(Kind::Supervisor, &world);
    sleep(MINUTE).await;
    cluster.close().await;

    let operation = begin_removal(&world, &Cluster::simulated(&world)).await;
    operation.pause().await.unwrap();
    operation.undo().await.unwrap();
    for _ in 0..2 {
        let cluster = service.start(Kind::Supervisor, &world);
        sleep(MINUTE).await;
        cluster.close().await;
    }

    let [paused, undone] = service.results().try_into().unwrap();
    assert_eq!(paused.unwrap_err().reason(), Some(StopReason::Suspended));
    assert_eq!(undone.unwrap().to_json()["undone"], true);
}

#[tokio::test(start_paused = true)]
async fn idle_or_paused_site_costs_no_more_than_under_a_controller_without_the_watch() {
    for is_paused in [false, true] {
        let world = site();
        if is_paused {
            begin_removal(&world, &Cluster::simulated(&world)).await.pause().await.unwrap();
            // The copies that have begun end, and would be counted.
            world.advance(30 * MINUTE);
        }

        let (builder, supervised) = Tally::builder(&world, Duration::ZERO);
        Service::default().start_on(Kind::Supervisor, builder.build().await.unwrap());
        let (builder, controlled) = Tally::builder(&world, Duration::ZERO);
        let controller =
            kwdb_scale::controller::Controller::new(builder.build().await.unwrap(), Service::default());
        controller.watch_rows(false).run_until(sleep(59 * MINUTE)).await;

        let kinds: [fn(&Query) -> bool; 2] = [|_| true, |query| *query == Query::Ranges];
        for kind in kinds {
            let (ours, theirs) = (supervised.count(kind), controlled.count(kind));
            assert!(ours <= theirs, "paused: {is_paused}; {ours} queries against {theirs}");
        }
    }
}

async fn figure(cluster: &Cluster, name: &str) -> Vec<f64> {
    let figures = cluster.status().await.unwrap().figures().into_iter();
    figures.filter(|figure| figure.name == name).map(|figure| figure.value).collect()
}

#[tokio::test(start_paused = true)]
async fn figures_tell_a_running_operation_from_a_resting_one_and_omit_removed_nodes() {
    let world = site();
    let cluster = Cluster::simulated(&world);
    let operation = begin_removal(&world, &cluster).await;
    let names = ["kwdb_operations_running", "kwdb_operations_unfinished", "kwdb_nodes_unguarded"];
    for (name, value) in names.into_iter().zip([1.0, 0.0, 0.0]) {
        assert_eq!(figure(&cluster, name).await, [value], "{name}");
    }

    operation.stop().await.unwrap_err();
    for (name, value) in names.into_iter().zip([0.0, 1.0, 1.0]) {
        assert_eq!(figure(&cluster, name).await, [value], "{name}");
    }
    assert_eq!(figure(&cluster, "kwdb_operation_last_progress_timestamp_seconds").await.len(), 1);

    let resumed = operation.resume().await.unwrap();
    let manual = include_str!("../../../../docs/reference/metrics.md");
    for figure in cluster.status().await.unwrap().figures() {
        assert!(manual.contains(&format!("`{}`", figure.name)), "{}", figure.name);
    }
    resumed.wait().await.unwrap();
    sleep(MINUTE).await;
    assert_eq!(figure(&cluster, "kwdb_node_live").await, [1.0; 3]);
}

#[tokio::test(start_paused = true)]
async fn figures_show_short_replicas_and_held_balancing_until_the_cure() {
    let world = site();
    let cluster = Service::default().start(Kind::Supervisor, &world);
    sleep(MINUTE).await;
    cut_power(&world, 2);
    sleep(5 * MINUTE).await;

    for value in [1.0, 0.0] {
        assert_eq!(figure(&cluster, "kwdb_balancing_held").await, [value]);
        assert_eq!(figure(&cluster, "kwdb_nodes_with_short_replicas").await, [value]);
        cure(&cluster).await;
    }
}
