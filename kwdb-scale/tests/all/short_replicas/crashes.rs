//! Members that go down while their rows are counted.

use super::*;

async fn plant_with_torn_n2(members: u16) -> Plant {
    let plant = Plant::with_members(members).await;
    plant.world.cluster().tear_files(NodeId(2));
    plant
}

fn crashed_nodes(warnings: &[Warning]) -> Vec<NodeId> {
    let crashes = warnings.iter().filter(|warning| warning.kind == WarningKind::CountCrashed);
    crashes.filter_map(|warning| warning.node).collect()
}

#[tokio::test(start_paused = true)]
async fn plan_that_has_crashed_a_member_is_refused_and_names_it() {
    let plant = plant_with_torn_n2(5).await;

    let review = plant.cluster.review(Change::remove(["n5"])).await.unwrap();

    let refusal = review.assessment.refusals().next().unwrap();
    assert_eq!(refusal.check, "count-crashed");
    assert!(refusal.cure.as_ref().unwrap().contains("you may leave it off"), "{refusal}");
    assert_eq!(review.assessment.rows.unwrap().crashes[0].node, NodeId(2));
}

#[tokio::test(start_paused = true)]
async fn member_that_is_restarted_at_once_is_named_and_not_counted_again() {
    let plant = plant_with_torn_n2(5).await;
    let restarting = async {
        while is_running(&plant.world, 2) {
            tokio::task::yield_now().await;
        }
        plant.world.restart("n2");
    };

    let planning = plant.cluster.plan_within(Change::remove(["n5"]), 10 * MINUTE);
    let (planned, ()) = tokio::join!(planning, restarting);

    let refusal = planned.unwrap_err();
    assert!(refusal.to_string().contains("node 2 went down while its rows were counted"), "{refusal}");
    assert!(!refusal.is_transient());
    plant.world.advance(MINUTE);
    assert!(is_running(&plant.world, 2));
}

#[tokio::test(start_paused = true)]
async fn start_that_has_crashed_a_member_marks_nothing() {
    let plant = Plant::with_members(5).await;
    let plan = plant.cluster.plan(Change::remove(["n5"])).await.unwrap();
    plant.world.cluster().tear_files(NodeId(2));

    let operation = plant.cluster.start(plan).await.unwrap();
    let stopped = operation.wait().await.unwrap_err();

    assert_eq!(stopped.reason(), Some(StopReason::Refused));
    assert_eq!(crashed_nodes(stopped.warnings()), [NodeId(2)]);
    assert_eq!(operation.ledger().marked, [].into());
}

#[tokio::test(start_paused = true)]
async fn resume_that_has_crashed_a_member_stays_paused() {
    let plant = Plant::with_members(4).await;
    plant.pause_scale_in(Change::remove(["n4"]), NodeId(4)).await;
    plant.world.cluster().tear_files(NodeId(2));

    let stopped = plant.resume().await.wait().await.unwrap_err();

    assert_eq!(stopped.reason(), Some(StopReason::Suspended));
    assert_eq!(crashed_nodes(stopped.warnings()), [NodeId(2)]);
    assert!(!plant.is_marked(NodeId(4)));
}

#[tokio::test(start_paused = true)]
async fn member_that_the_last_comparison_has_crashed_is_counted_again_only_if_a_person_allows_it() {
    let plant = Plant::with_members(4).await;
    let is_empty = |model: &Model| model.replica_count(NodeId(4)) == 0;
    plant.world.when(is_empty, |model| model.tear_files(NodeId(2)));

    let stopped = plant.start(Change::remove(["n4"])).await.wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::CountCrashed), "{stopped}");
    assert_eq!(crashed_nodes(stopped.warnings()), [NodeId(2)]);

    plant.world.restart("n2");
    plant.world.advance(MINUTE);
    let stopped = plant.resume().await.wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::CountCrashed), "{stopped}");
    assert!(stopped.to_string().contains("--accept count-crashed"), "{stopped}");
    assert!(is_running(&plant.world, 2), "it was counted again");

    plant.cut_power_of("n2", NodeId(2));
    plant.world.advance(MINUTE);
    rewrite_rows(&plant.world);
    let unfinished = plant.cluster.unfinished().await.unwrap().remove(0);
    let allowing = kwdb_scale::ResumeOptions::default().accept("count-crashed");
    unfinished.resume_with(allowing).await.unwrap().wait().await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn survivor_that_the_quorum_needs_is_started_without_its_rows_and_then_repaired() {
    let plant = plant_with_torn_n2(3).await;
    plant.world.kill("n3");
    plant.world.advance(MINUTE);
    let repair = || Change::replace(["n3"], ["n9"]).gone().await_balance(false);

    let finding = plant.finding(repair(), "count-crashed").await;
    assert!(finding.message.starts_with("node 2 went down"), "{finding}");
    let cure = finding.cure.unwrap();
    assert!(!cure.contains("leave it off") && cure.contains("without its time-series rows"), "{cure}");

    plant.lose_rows(NodeId(2));
    plant.world.restart("n2");
    let plan = plant.cluster.plan_within(repair(), 10 * MINUTE).await.unwrap();
    plant.cluster.start(plan).await.unwrap().wait().await.unwrap();
    rewrite_rows(&plant.world);
}

#[tokio::test(start_paused = true)]
async fn member_that_only_this_machine_cannot_reach_has_not_crashed() {
    let plant = Plant::with_members(3).await;
    plant.counter.set(Counting::TimesOutOnce);
    let cluster = plant.cluster_with_answers(|gateway, answer| {
        if *gateway == SimHost::numbered(2).address {
            return Err(PortError::new(PortErrorKind::Unreachable, "no route to host"));
        }
        answer
    });

    let comparison = cluster.await.compare_rows(ignore_progress).await.unwrap().comparison;

    assert_eq!(comparison.crashes, []);
    assert_eq!(comparison.compared, RANGES);
}

#[tokio::test(start_paused = true)]
async fn torn_member_crashes_when_it_sends_a_copy() {
    let plant = plant_with_torn_n2(4).await;

    plant.world.cluster().decommission(&SimHost::numbered(1).address, &[NodeId(4)]).unwrap();
    plant.world.advance(30 * MINUTE);

    assert!(!is_running(&plant.world, 2));
}

/// The members, and the times for which they stay off. n1 is the gateway.
const REBOOTS: [(u16, Duration); 4] = [(1, Duration::ZERO), (1, MINUTE), (2, Duration::ZERO), (2, MINUTE)];

#[tokio::test(start_paused = true)]
async fn start_survives_a_graceful_reboot() {
    for (host, downtime) in REBOOTS {
        let plant = Plant::with_members(3).await;
        let plan = plant
            .cluster
            .plan(Change::add(["n9"]).await_balance(false).accept("uncounted-copies"))
            .await
            .unwrap();
        slow_down_counts(&plant.world, Duration::from_secs(3));
        reboot_at(&plant.world, host, plant.world.now() + MINUTE / 2, downtime);

        let proof = plant.cluster.start(plan).await.unwrap().wait().await.unwrap();

        assert_eq!(proof.warnings(), [], "{proof}");
    }
}

#[tokio::test(start_paused = true)]
async fn member_that_leaves_may_be_rebooted_during_the_comparison_too() {
    let plant = Plant::with_members(4).await;
    let plan = plant.cluster.plan(Change::remove(["n4"])).await.unwrap();
    slow_down_counts(&plant.world, Duration::from_secs(3));
    reboot_at(&plant.world, 4, plant.world.now() + MINUTE / 2, MINUTE);

    plant.cluster.start(plan).await.unwrap().wait().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_member_that_was_shut_down_has_a_deadline() {
    let plant = Plant::with_members(3).await;
    let plan = plant.cluster.plan(Change::add(["n9"])).await.unwrap();
    slow_down_counts(&plant.world, Duration::from_secs(3));
    reboot_at(&plant.world, 2, plant.world.now() + MINUTE / 2, 600 * MINUTE);

    let stopped = plant.cluster.start(plan).await.unwrap().wait().await.unwrap_err();

    assert_eq!(stopped.reason(), Some(StopReason::Refused), "{stopped}");
    let warnings = Vec::from_iter(stopped.warnings().iter().map(|warning| (warning.kind, warning.node)));
    assert_eq!(warnings, [(WarningKind::RowsNotCompared, Some(NodeId(2)))], "{stopped}");
    assert!(!is_running(&plant.world, 2));
}

#[tokio::test(start_paused = true)]
async fn graceful_reboot_is_no_crash_for_a_sample_or_a_requested_comparison() {
    for (host, downtime) in REBOOTS {
        for is_sample in [true, false] {
            let plant = Plant::with_members(3).await;
            slow_down_counts(&plant.world, Duration::from_secs(4));
            reboot_at(&plant.world, host, plant.world.now() + Duration::from_secs(2), downtime);

            let rows = if is_sample {
                plant.cluster.review(Change::add(["n9"])).await.unwrap().assessment.rows.unwrap()
            } else {
                plant.cluster.compare_rows(ignore_progress).await.unwrap().comparison
            };

            assert_eq!(rows.crashes, [], "n{host}, {downtime:?}: {rows}");
            assert!(!rows.are_all_equal());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn member_that_was_draining_before_the_count_is_not_blamed() {
    let plant = Plant::with_members(4).await;
    slow_down_counts(&plant.world, Duration::from_secs(3));
    let address = SimHost::numbered(2).address;
    plant.world.cluster().drain(&address).unwrap();
    plant.world.advance(Duration::from_secs(5));
    plant
        .world
        .at(plant.world.now() + Duration::from_secs(20), move |model| model.shutdown(&address).unwrap());

    let rows = plant.cluster.compare_rows(ignore_progress).await.unwrap().comparison;

    assert_eq!(rows.crashes, [], "{rows}");
    assert!(!rows.are_all_equal());
}

#[tokio::test(start_paused = true)]
async fn damaged_member_is_still_blamed_after_an_earlier_graceful_reboot() {
    let plant = Plant::with_members(4).await;
    reboot_at(&plant.world, 2, plant.world.now(), Duration::ZERO);
    plant.world.advance(MINUTE);
    plant.world.cluster().tear_files(NodeId(2));

    let rows = plant.cluster.compare_rows(ignore_progress).await.unwrap().comparison;

    assert_eq!(Vec::from_iter(rows.crashes.iter().map(|crash| crash.node)), [NodeId(2)]);
}
