//! Short replicas that stop an operation, and members that a count crashes.

use std::sync::Arc;

use futures_util::FutureExt as _;
use kwdb_scale::core::ports::{Journals as _, MockJournals, Ports};
use kwdb_scale::{Change, NodeId};
use kwdb_scale::{Cluster, ClusterBuilder};

use super::*;
use crate::short_replicas::{
    Counting, RANGES, crash_once_a_node_has_joined, create_a_thousand_tables, create_time_series_table,
    is_running, lose_rows_beyond_the_sample, rewrite_rows, series_ranges, slow_down_counts,
};

async fn scene_with_time_series() -> Scene {
    let scene = Scene::four_members_and_two_spares().await;
    create_time_series_table(&scene.world);
    scene
}

impl Scene {
    pub(super) fn crash_alert(&self) -> Option<(NodeId, String)> {
        self.controller.alerts().iter().find_map(|alert| match alert {
            Alert::CountCrashed { node, token, .. } => Some((*node, token.clone())),
            _ => None,
        })
    }
}

const EARLIER: &str = "earlier";

/// Returns a handle that files the operations of `EARLIER` under the name of a controller, which no start accepts.
async fn earlier_controller(scene: &Scene) -> Cluster {
    let store = scene.store.clone();
    let mut journals = MockJournals::new();
    journals.expect_list().returning(|| Ok(Vec::new()));
    journals.expect_recent().returning(|_| Ok(Vec::new()));
    journals.expect_open().returning(move |id| {
        store.open(&id.replace(EARLIER, "controller%3Aearlier")).now_or_never().unwrap()
    });

    let lock = Arc::new(scene.store.clone());
    let builder =
        ClusterBuilder::simulated(&scene.world).journals(Arc::new(journals)).hooks(scene.site.clone());
    builder.ports(move |ports| Ports { lock: lock.clone(), ..ports }).build().await.unwrap()
}

/// An earlier instance has crashed between the joins of n5 and n6, and n2 has lost its rows since.
async fn scene_with_interrupted_addition() -> Scene {
    let scene = scene_with_time_series().await;
    // n7 could take the place of a host that fails.
    for host in ["n5", "n6", "n7"] {
        scene.list_as_member(host);
    }

    let plan = scene
        .cluster
        .plan(Change::add(["n5", "n6"]).await_balance(false).accept("uncounted-copies"))
        .await
        .unwrap();
    crash_once_a_node_has_joined(&scene.world, &earlier_controller(&scene).await, plan.by(EARLIER)).await;
    scene.world.cluster().set_setting("kv.allocator.ts_consider_rebalance.enabled", "false").unwrap();
    scene.world.cluster().lose_rows(NodeId(2));
    scene
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn stops_for_an_open_suspicion_give_up_no_host() {
    let mut scene = scene_with_interrupted_addition().await;
    let spy = scene.restart_with_spy_on_row_counts().await;

    // The first pass of each run sees the loss, and no later count works.
    for _ in 0..10 {
        spy.set(Counting::FailsAfter(2 * RANGES));
        scene.run_for(limits().interval).await;
    }
    assert_eq!(scene.world.node_on("n6"), None);

    rewrite_rows(&scene.world);
    spy.set(Counting::Works);
    scene.run_for(HOUR).await;
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n4 n5 n6");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn stop_for_short_replicas_calls_a_person_and_gives_up_no_host() {
    let mut scene = scene_with_interrupted_addition().await;
    scene.restart_with_ports(|ports| ports).await;

    scene.run_for(6 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `stuck`");
    scene.run_for(HOUR).await;
    assert_eq!(scene.alert_log(), "raised `stuck`");
    assert_eq!(scene.world.node_on("n6"), None);

    rewrite_rows(&scene.world);
    scene.run_for(HOUR).await;
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n4 n5 n6");
    assert_eq!(scene.count_operations().await, 1);
}

#[tokio::test(start_paused = true)]
async fn member_that_a_count_has_crashed_is_not_counted_until_a_person_releases_it() {
    let mut scene = scene_with_time_series().await;
    scene.world.cluster().tear_files(NodeId(2));
    scene.list_as_member("n7");

    scene.run_until_a_round_fails().await;
    let (node, token) = scene.crash_alert().unwrap();
    assert_eq!(node, NodeId(2));

    scene.world.restart("n2");
    scene.run_for(HOUR).await;
    assert!(is_running(&scene.world, 2));
    assert_eq!(scene.world.node_on("n7"), None);

    scene.world.cluster().lose_rows(NodeId(2));
    rewrite_rows(&scene.world);
    scene.site.state().released.push(token);
    scene.run_for(HOUR).await;
    assert!(scene.world.node_on("n7").is_some());
    assert_eq!(scene.controller.alerts(), []);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn crashed_member_that_stays_off_is_replaced() {
    let mut scene = scene_with_time_series().await;
    scene.world.cluster().tear_files(NodeId(2));
    scene.list_as_member("n7");

    scene.run_for(UNTIL_LOST + HOUR).await;

    assert_eq!(scene.hosts_with_nodes().await, "n1 n3 n4 n5 n7");
    assert_eq!(scene.crash_alert(), None);
}

#[tokio::test(start_paused = true)]
async fn repair_whose_count_takes_the_quorum_fences_nothing() {
    let mut scene = Scene::three_members_and_one_spare().await;
    create_time_series_table(&scene.world);
    scene.world.cluster().tear_files(NodeId(2));
    scene.world.kill("n3");

    scene.run_until_a_round_fails().await;
    assert_eq!(scene.crash_alert().unwrap().0, NodeId(2));

    scene.world.restart("n2");
    scene.run_for(2 * UNTIL_LOST).await;
    assert!(is_running(&scene.world, 2));
    assert_eq!(scene.fenced_hosts(), "");
}

#[tokio::test(start_paused = true)]
async fn repair_whose_fence_is_forbidden_counts_nothing() {
    // The spare is in another zone, and n3 may still run.
    let mut scene = Scene::with_spares_in_zones("a").await;
    create_time_series_table(&scene.world);
    let spy = scene.restart_with_spy_on_row_counts().await;
    scene.world.cut_off("n3");

    scene.run_for(UNTIL_LOST + 20 * MINUTE).await;

    assert!(scene.alert_log().contains("not-fenced"), "{}", scene.alert_log());
    assert_eq!(spy.take_counts().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn start_that_is_refused_for_its_rows_calls_a_person_at_once() {
    for do_counts_fail in [false, true] {
        let mut scene = scene_with_time_series().await;
        lose_rows_beyond_the_sample(&scene.world, NodeId(2));
        if do_counts_fail {
            slow_down_counts(&scene.world, Duration::from_secs(11));
        }
        scene.list_as_member("n7");

        let error = scene.run_until_a_round_fails().await;
        assert_eq!(scene.alert_log(), "raised `failing`", "{error}");

        scene.run_for(20 * MINUTE).await;
        assert_eq!(scene.count_operations().await, 1);

        rewrite_rows(&scene.world);
        slow_down_counts(&scene.world, Duration::ZERO);
        scene.run_for(HOUR).await;
        assert!(scene.world.node_on("n7").is_some());
        assert_eq!(scene.controller.alerts(), []);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn resume_whose_counts_fail_calls_a_person_at_once_and_gives_up_no_host() {
    let mut scene = scene_with_interrupted_addition().await;
    rewrite_rows(&scene.world);
    let spy = scene.restart_with_spy_on_row_counts().await;
    spy.set(Counting::Fails);

    scene.run_for(6 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `stuck`");
    scene.run_for(HOUR).await;

    spy.set(Counting::Works);
    scene.run_for(HOUR).await;
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n4 n5 n6");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn one_short_replica_among_a_thousand_tables_costs_one_comparison_of_all() {
    let mut scene = Scene::four_members_and_two_spares().await;
    create_a_thousand_tables(&scene.world);
    let ranges = series_ranges(&scene.world);
    assert!(ranges.iter().rev().any(|range| scene.world.cluster().lose_rows_of_range(NodeId(2), *range)));
    let spy = scene.restart_with_spy_on_row_counts().await;
    scene.list_as_member("n7");

    scene.run_until_a_round_fails().await;
    assert!(spy.take_counts().len() > ranges.len());

    for _retry in 0..4 {
        scene.run_until_a_round_fails().await;
        assert!(spy.take_counts().len() < ranges.len() / 3);
    }
    assert_eq!(scene.count_operations().await, 1);
    assert_eq!(scene.world.node_on("n7"), None);
}

#[tokio::test(start_paused = true)]
async fn crash_in_an_operation_outlasts_a_restart_of_the_controller() {
    let mut scene = scene_with_time_series().await;
    scene
        .world
        .when(|model| model.membership_status(NodeId(5)).is_some(), |model| model.tear_files(NodeId(2)));
    scene.list_as_member("n7");
    let plan = scene
        .cluster
        .plan(Change::add(["n7"]).await_balance(false).accept("uncounted-copies"))
        .await
        .unwrap();
    let stopped =
        earlier_controller(&scene).await.start(plan.by(EARLIER)).await.unwrap().wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(kwdb_scale::StopReason::CountCrashed), "{stopped}");

    scene.world.restart("n2");
    scene.world.cluster().lose_rows(NodeId(2));
    rewrite_rows(&scene.world);
    let spy = scene.restart_with_spy_on_row_counts().await;
    scene.run_for(20 * MINUTE).await;
    assert_eq!(scene.alert_log(), "raised `count-crashed`");
    assert_eq!(spy.take_counts().len(), 0);

    let (_, token) = scene.crash_alert().unwrap();
    scene.site.state().released.push(token);
    scene.run_for(20 * MINUTE).await;
    assert!(scene.cluster.unfinished().await.unwrap().is_empty());
    assert_eq!(scene.controller.alerts(), []);
}

#[tokio::test(start_paused = true)]
async fn repair_beside_a_stream_calls_a_person_until_that_runs_again() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.world.cluster().set_stream("s", true);
    scene.world.kill("n3");

    scene.run_for(2 * UNTIL_LOST).await;
    assert_eq!(scene.alert_log(), "raised `streams-ended`");
    scene.restart_controller();
    scene.run_for(5 * MINUTE).await;
    assert!(matches!(scene.controller.alerts()[..], [Alert::StreamsEnded { .. }]));

    scene.world.cluster().set_stream("s", false);
    scene.world.cluster().set_stream("s", true);
    scene.run_for(5 * MINUTE).await;
    assert_eq!(scene.controller.alerts(), []);
}

#[tokio::test(start_paused = true)]
async fn repair_that_finds_a_short_replica_calls_a_person_until_balancing_is_on() {
    let mut scene = scene_with_time_series().await;
    scene.world.kill("n3");
    scene.run_for(UNTIL_LOST / 2 + 10 * MINUTE).await;
    scene.world.cluster().lose_rows(NodeId(2));

    scene.run_for(UNTIL_LOST).await;
    assert_eq!(scene.alert_log(), "raised `rows-unproven`");

    rewrite_rows(&scene.world);
    let seen = scene.cluster.compare_rows(|_, _| {}).await.unwrap();
    assert!(scene.cluster.rewrite_rows(&seen, drop).await.unwrap().has_restored_balancing);
    scene.run_for(5 * MINUTE).await;
    assert_eq!(scene.controller.alerts(), []);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn repair_does_not_wait_for_the_paused_comparison_of_an_earlier_one() {
    let mut scene = scene_with_time_series().await;
    slow_down_counts(&scene.world, Duration::from_secs(2));
    scene.world.kill("n3");
    scene.world.advance(MINUTE);
    let plan = scene.cluster.plan(Change::replace(["n3"], ["n7"]).gone()).await.unwrap();
    let first = scene.cluster.start(plan).await.unwrap();
    while !first.ledger().is_data_safe() {
        tokio::task::yield_now().await;
    }
    first.suspend_at(jiff::Timestamp::MIN).unwrap();
    first.wait().await.unwrap_err();

    scene.world.kill("n4");
    scene.run_for(UNTIL_LOST + HOUR).await;

    assert_eq!(scene.fenced_hosts(), "n4");
    assert!(scene.cluster.unfinished().await.unwrap().is_empty());
    assert_eq!(scene.controller.alerts(), []);
}
