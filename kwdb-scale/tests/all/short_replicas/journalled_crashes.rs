//! A member that the count of an earlier operation has crashed.

use kwdb_scale::Plan;

use super::*;

/// Returns a plant whose n2 is up again after the start of the returned plan has crashed it. Its files are still torn.
async fn plant_after_crash() -> (Plant, Plan) {
    let plant = Plant::with_members(5).await;
    let plan = plant.cluster.plan(Change::remove(["n5"])).await.unwrap();
    plant.world.cluster().tear_files(NodeId(2));
    plant.cluster.start(plan.clone()).await.unwrap().wait().await.unwrap_err();

    plant.world.restart("n2");
    plant.world.advance(2 * MINUTE);
    plant.counter.take_counts();
    (plant, plan)
}

fn mend_n2(plant: &Plant) {
    plant.lose_rows(NodeId(2));
    rewrite_rows(&plant.world);
}

#[tokio::test(start_paused = true)]
async fn no_plan_and_no_start_counts_until_a_request_accepts_the_crash() {
    let (plant, saved) = plant_after_crash().await;

    let finding = plant.finding(Change::remove(["n5"]), "count-crashed").await;
    assert_eq!(finding.severity, Severity::Refuse);
    assert!(finding.cure.unwrap().contains("--accept count-crashed"));
    let stopped = plant.cluster.start(saved).await.unwrap().wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::Refused));
    assert_eq!(plant.counter.take_counts().len(), 0);

    mend_n2(&plant);
    plant.start(Change::remove(["n5"]).accept("count-crashed")).await.wait().await.unwrap();
    plant.cluster.plan_within(Change::add(["n9"]), 10 * MINUTE).await.map(drop).unwrap();
}

#[tokio::test(start_paused = true)]
async fn repair_goes_on_without_a_count_and_so_does_the_question_about_its_disks() {
    let (plant, _) = plant_after_crash().await;
    mend_n2(&plant);
    plant.world.kill("n3");
    plant.world.advance(MINUTE);

    let proof = plant.start(Change::replace(["n3"], ["n9"]).gone()).await.wait().await.unwrap();
    let answer = plant.cluster.safe_to_wipe(["n3"]).await.unwrap();

    assert!(proof.unproven_rows().is_some(), "{proof}");
    assert!(!answer.is_yes() && answer.to_string().contains("node 2 went down"), "{answer}");
    assert_eq!(plant.counter.take_counts().len(), 0);
    assert!(plant.cluster.compare_rows(ignore_progress).await.unwrap().comparison.are_all_equal());
}

#[tokio::test(start_paused = true)]
async fn repair_that_removes_the_crashed_member_counts_the_others() {
    let (plant, _) = plant_after_crash().await;
    plant.world.kill("n2");
    plant.world.advance(MINUTE);

    let operation = plant.start(Change::replace(["n2"], ["n9"]).gone()).await;

    operation.wait().await.unwrap();
    assert!(operation.ledger().are_all_rows_equal());
}
