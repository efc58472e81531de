//! The count before a repair of three members, whose survivors are both needed for a quorum.

use kwdb_scale::{ReviewRequest, Start};

use super::*;

async fn plant_without_n3() -> Plant {
    let plant = Plant::with_members(3).await;
    plant.world.kill("n3");
    plant.world.advance(MINUTE);
    plant
}

fn repair() -> Change {
    Change::replace(["n3"], ["n9"]).gone().await_balance(false)
}

#[tokio::test(start_paused = true)]
async fn short_survivor_only_warns_and_a_rewrite_after_the_repair_cures_it() {
    let plant = plant_without_n3().await;
    plant.lose_rows(NodeId(2));

    let finding = plant.finding(repair(), "replica-rows").await;
    assert_eq!(finding.severity, Severity::Warn);
    assert!(finding.message.starts_with("node 2 lacks"), "{finding}");

    let proof = plant.start(repair()).await.wait().await.unwrap();
    assert!(proof.unproven_rows().is_some() && proof.to_string().contains("keep its disks"), "{proof}");
    rewrite_rows(&plant.world);
}

#[tokio::test(start_paused = true)]
async fn service_that_refuses_short_replicas_holds_the_repair_back() {
    let plant = plant_without_n3().await;
    plant.lose_rows(NodeId(2));
    let cluster = ClusterBuilder::simulated(&plant.world).refuse(&["replica-rows"]).build().await.unwrap();

    let refusal = cluster.plan(repair()).await.unwrap_err();

    assert!(refusal.to_string().contains("node 2 lacks"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn open_suspicion_delays_the_repair_by_20_seconds_and_only_warns() {
    let plant = plant_without_n3().await;
    plant.lose_rows(NodeId(2));
    plant.counter.set(Counting::FailsAfter(2 * RANGES));
    let began = plant.world.now();

    let finding = plant.finding(repair(), "replica-rows-unsettled").await;

    assert_eq!(finding.severity, Severity::Warn);
    assert!(plant.world.now().duration_since(began).as_secs() <= 22);
}

#[tokio::test(start_paused = true)]
async fn explicit_comparison_spares_the_survivors() {
    let plant = plant_without_n3().await;

    let rows = plant.cluster.compare_rows(ignore_progress).await.unwrap();

    assert_eq!(rows.comparison.compared, 0);
    assert_eq!(plant.counter.take_counts().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn repair_that_a_service_refuses_counts_nothing() {
    let plant = plant_without_n3().await;
    plant.world.cluster().tear_files(NodeId(2));
    plant.world.cluster().enable_stream("alarms");

    let builder = || ClusterBuilder::simulated(&plant.world);
    let by_rule = builder().refuse(&["streams-ignored"]);
    let by_check =
        builder().check(|_, _| vec![Finding::new("freeze", Severity::Refuse, "changes are frozen")]);
    for builder in [by_rule, by_check] {
        builder.build().await.unwrap().plan(repair()).await.unwrap_err();
        assert!(is_running(&plant.world, 2));
    }
}

#[tokio::test(start_paused = true)]
async fn person_can_repair_without_any_count_and_the_plan_does_not_record_that() {
    let plant = plant_without_n3().await;

    let review = plant.cluster.review(ReviewRequest::new(repair()).without_counting()).await.unwrap();
    let plan = review.into_plan().unwrap();
    assert_eq!(plan.request.operation, *repair().goal());
    assert!(plan.findings.iter().all(|finding| !finding.check.contains("rows")), "{plan}");

    plant.cluster.start(Start::from(plan).without_counting()).await.unwrap().wait().await.unwrap();
    assert_eq!(plant.counter.take_counts().len(), 0);

    let answer = plant.cluster.safe_to_wipe(["n3"]).await.unwrap();
    assert_eq!(answer.untested(), [kwdb_scale::Untested::Rows], "{answer}");
}

#[tokio::test(start_paused = true)]
async fn repair_without_a_count_does_not_advise_switching_balancing_on_at_once() {
    let plant = plant_without_n3().await;
    plant.world.cluster().set_setting("kv.allocator.ts_consider_rebalance.enabled", "false").unwrap();

    let review = plant.cluster.review(ReviewRequest::new(repair()).without_counting()).await.unwrap();

    let warning = review.findings().iter().find(|finding| finding.check == "ts-rebalance-off").unwrap();
    assert!(warning.cure.as_ref().unwrap().starts_with("once status --rows exits with 0"), "{warning}");
}
