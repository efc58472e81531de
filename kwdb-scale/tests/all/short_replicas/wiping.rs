//! The disks of a lost node whose repair had time only for a sample.

use kwdb_scale::{Answer, OldData, ReviewRequest};
use serde_json::json;

use super::*;
use crate::large::until;

async fn plant_without_n3() -> Plant {
    let plant = Plant::with_members(3).await;
    slow_down_counts(&plant.world, Duration::from_secs(1));
    plant.world.kill("n3");
    plant.world.advance(MINUTE);
    plant
}

fn repair() -> Change {
    Change::replace(["n3"], ["n9"]).gone().await_balance(false)
}

#[tokio::test(start_paused = true)]
async fn short_replica_that_the_plan_of_a_repair_has_missed_keeps_the_disks() {
    let plant = plant_without_n3().await;
    lose_rows_beyond_the_sample(&plant.world, NodeId(2));
    let proof = plant.start(repair()).await.wait().await.unwrap();
    assert!(short_nodes(proof.warnings()).contains(&Some(NodeId(2))), "{proof}");

    let answer = plant.cluster.safe_to_wipe(["n3"]).await.unwrap();

    assert!(!answer.is_yes(), "{answer}");
    assert!(answer.to_string().contains("best copy"), "{answer}");
}

/// The plan has its sample, and the comparison at the end fails.
async fn repair_with_failing_counts(plant: &Plant) {
    let plan = plant.cluster.plan(repair()).await.unwrap();
    plant.counter.set(Counting::Fails);
    plant.cluster.start(plan).await.unwrap().wait().await.unwrap();
    plant.counter.set(Counting::Works);
}

async fn ask_about_n3(plant: &Plant) -> (bool, serde_json::Value) {
    verdict_of(&plant.cluster.safe_to_wipe(["n3"]).await.unwrap())
}

/// Returns the verdict, and the names of the tests that were not made.
fn verdict_of(answer: &Answer) -> (bool, serde_json::Value) {
    assert!(answer.objections.iter().all(|objection| objection.cure.is_some()), "{answer}");
    (answer.is_yes(), json!(answer.untested()))
}

#[tokio::test(start_paused = true)]
async fn yes_needs_a_comparison_of_all_ranges_unless_none_is_possible() {
    let plant = plant_without_n3().await;
    repair_with_failing_counts(&plant).await;

    for (counting, expected) in [
        (Counting::Fails, (false, json!([]))),
        (Counting::FailsAfter(RANGES - 1), (false, json!([]))),
        (Counting::IsUnsupported, (true, json!(["rows"]))),
        (Counting::Works, (true, json!([]))),
    ] {
        plant.counter.set(counting);
        assert_eq!(ask_about_n3(&plant).await, expected, "{counting:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn member_that_dies_before_or_during_the_comparison_makes_a_no_until_it_is_back() {
    for dies_after in [Duration::ZERO, MINUTE + Duration::from_secs(10)] {
        let plant = plant_without_n3().await;
        repair_with_failing_counts(&plant).await;
        let address = SimHost::numbered(2).address;
        plant.world.at(plant.world.now() + dies_after, move |model| assert!(model.kill_node(&address)));
        plant.world.advance(MINUTE);

        let answer = plant.cluster.safe_to_wipe(["n3"]).await.unwrap();
        assert_eq!(verdict_of(&answer), (false, json!([])), "{dies_after:?}");
        assert!(answer.to_string().contains("node 2 "), "{answer}");

        plant.world.restart("n2");
        plant.world.advance(5 * MINUTE);
        assert_eq!(ask_about_n3(&plant).await, (true, json!([])), "{dies_after:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn rows_are_compared_after_a_repair_that_had_nothing_left_to_copy() {
    let plant = Plant::with_members(4).await;
    plant.world.kill("n3");
    plant.world.advance(UNTIL_REPLICATED_AGAIN);
    plant.start(Change::remove(["n3"]).gone()).await.wait().await.unwrap();
    assert_eq!(ask_about_n3(&plant).await, (true, json!([])));

    plant.lose_rows(NodeId(2));
    assert_eq!(ask_about_n3(&plant).await, (false, json!([])));
}

#[tokio::test(start_paused = true)]
async fn rows_are_untested_if_no_repair_has_counted_them() {
    let plant = plant_without_n3().await;
    let review = plant.cluster.review(ReviewRequest::new(repair()).without_counting()).await.unwrap();
    let order = kwdb_scale::Start::from(review.into_plan().unwrap()).without_counting();
    plant.cluster.start(order).await.unwrap().wait().await.unwrap();
    assert_eq!(ask_about_n3(&plant).await, (true, json!(["rows"])));

    // This node is removed by hand, so no journal knows of it.
    let plant = Plant::with_members(4).await;
    plant.world.kill("n3");
    plant.world.advance(MINUTE);
    plant.world.cluster().decommission(&SimHost::numbered(1).address, &[NodeId(3)]).unwrap();
    plant.world.advance(UNTIL_REPLICATED_AGAIN);
    assert_eq!(ask_about_n3(&plant).await, (true, json!(["rows"])));
}

#[tokio::test(start_paused = true)]
async fn plan_does_not_delete_a_store_that_may_have_the_best_copy() {
    let plant = n3_is_dead_and_n2_lacks_rows().await;
    plant.start(repair()).await.wait().await.unwrap();
    rewrite_rows(&plant.world);

    let refusal = plant.cluster.plan(Change::add(["n3"]).old_data(OldData::Delete)).await.unwrap_err();

    assert!(refusal.to_string().contains("best copy"), "{refusal}");
    plant.cluster.plan(Change::add(["n3"]).old_data(OldData::MoveAside)).await.map(drop).unwrap();
}

#[tokio::test(start_paused = true)]
async fn plan_deletes_the_store_of_a_sampled_repair_only_behind_a_comparison_of_all() {
    let plant = plant_without_n3().await;
    repair_with_failing_counts(&plant).await;
    let reuse = Change::add(["n3"]).old_data(OldData::Delete);

    let refusal = plant.cluster.plan(reuse.clone().short_replicas(ShortReplicas::Ignore)).await.unwrap_err();

    assert!(refusal.to_string().contains("best copy"), "{refusal}");
    plant.cluster.plan(reuse).await.map(drop).unwrap();
}

#[tokio::test(start_paused = true)]
async fn answer_is_no_while_the_repair_runs_and_counts_nothing() {
    let plant = plant_without_n3().await;
    let operation = plant.start(repair()).await;
    plant.counter.set(Counting::Hangs);
    until(&operation, |snapshot| snapshot.step == snapshot.of).await;
    plant.counter.hangs.notified().await;
    plant.counter.take_counts();

    let answer = plant.cluster.safe_to_wipe(["n3"]).await.unwrap();

    assert!(!answer.is_yes(), "{answer}");
    assert!(answer.to_string().contains("still runs"), "{answer}");
    assert_eq!(plant.counter.take_counts().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn repair_that_has_compared_all_ranges_needs_no_further_count() {
    let plant = plant_without_n3().await;
    plant.start(repair()).await.wait().await.unwrap();
    plant.counter.take_counts();

    assert!(plant.cluster.safe_to_wipe(["n3"]).await.unwrap().is_yes());
    assert_eq!(plant.counter.take_counts().len(), 0);
}
