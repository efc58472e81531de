//! The disks of a node that may have died with rows that the cluster lacks.

use kwdb_scale::{Answer, OldData, ReviewRequest, Untested, WipeRequest};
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

async fn ask_about_n3_accepting_rows(plant: &Plant) -> (bool, serde_json::Value) {
    verdict_of(&plant.cluster.safe_to_wipe(WipeRequest::new(["n3"]).accept(Untested::Rows)).await.unwrap())
}

/// Returns the verdict, and the names of the tests that were not made.
fn verdict_of(answer: &Answer) -> (bool, serde_json::Value) {
    assert!(answer.objections.iter().all(|objection| objection.cure.is_some()), "{answer}");
    (answer.is_yes(), json!(answer.untested()))
}

#[tokio::test(start_paused = true)]
async fn yes_needs_a_comparison_of_all_ranges() {
    let plant = plant_without_n3().await;
    repair_with_failing_counts(&plant).await;

    for (counting, expected) in [
        (Counting::Fails, (false, json!([]))),
        (Counting::FailsAfter(RANGES - 1), (false, json!([]))),
        (Counting::IsUnsupported, (false, json!([]))),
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
async fn rows_are_counted_after_a_skipped_count_only_if_the_request_says_so() {
    let plant = plant_without_n3().await;
    let review = plant.cluster.review(ReviewRequest::new(repair()).without_counting()).await.unwrap();
    let order = kwdb_scale::Start::from(review.into_plan().unwrap()).without_counting();
    plant.cluster.start(order).await.unwrap().wait().await.unwrap();

    assert_eq!(ask_about_n3(&plant).await, (false, json!(["rows"])));
    assert_eq!(ask_about_n3_accepting_rows(&plant).await, (true, json!(["rows"])));
    assert_eq!(plant.counter.take_counts().len(), 0);

    let answer = plant.cluster.safe_to_wipe(WipeRequest::new(["n3"]).count_rows()).await.unwrap();
    assert_eq!(verdict_of(&answer), (true, json!([])));
}

async fn plant_with_n3_removed_by_hand(is_graceful: bool) -> Plant {
    remove_n3_by_hand(Plant::with_members(4).await, is_graceful)
}

fn remove_n3_by_hand(plant: Plant, is_graceful: bool) -> Plant {
    if is_graceful {
        assert!(plant.world.cluster().stop_node(&SimHost::numbered(3).address));
    } else {
        plant.world.kill("n3");
    }

    plant.world.advance(MINUTE);
    plant.world.cluster().decommission(&SimHost::numbered(1).address, &[NodeId(3)]).unwrap();
    plant.world.advance(UNTIL_REPLICATED_AGAIN);
    plant
}

#[tokio::test(start_paused = true)]
async fn rows_are_compared_if_no_journal_knows_the_removal_even_after_a_graceful_stop() {
    for is_graceful in [false, true] {
        let plant = plant_with_n3_removed_by_hand(is_graceful).await;
        assert_eq!(ask_about_n3(&plant).await, (true, json!([])));

        plant.lose_rows(NodeId(2));
        assert_eq!(ask_about_n3(&plant).await, (false, json!([])));
        assert_eq!(ask_about_n3_accepting_rows(&plant).await, (false, json!([])));
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_node_that_was_up_until_it_was_empty_needs_no_comparison() {
    for dies in [false, true] {
        let plant = Plant::with_members(4).await;
        plant.crash_after_marking_n4().await;
        if dies {
            plant.world.kill("n4");
            plant.world.advance(UNTIL_REPLICATED_AGAIN);
        }
        plant.resume().await.wait().await.unwrap();
        plant.lose_rows(NodeId(2));

        let answer = plant.cluster.safe_to_wipe(["n4"]).await.unwrap();
        assert_eq!(answer.is_yes(), !dies, "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn host_that_is_taken_into_use_during_the_comparison_gets_a_no() {
    let plant = plant_with_n3_removed_by_hand(false).await;
    slow_down_counts(&plant.world, Duration::from_secs(3));
    let host = SimHost::numbered(3);
    let store = host.store_key(host.stores.first().unwrap());
    plant.world.at(plant.world.now() + MINUTE, move |model| assert!(model.wipe_store(&store)));
    restart_at(&plant.world, 3, plant.world.now() + MINUTE + Duration::from_secs(1));

    let answer = plant.cluster.safe_to_wipe(["n3"]).await.unwrap();

    assert!(answer.nodes.contains(&NodeId(5)) && !answer.is_yes(), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn repair_that_has_found_short_replicas_needs_equal_ones_and_an_acceptance() {
    let plant = n3_is_dead_and_n2_lacks_rows().await;
    plant.start(repair()).await.wait().await.unwrap();
    assert_eq!(ask_about_n3_accepting_rows(&plant).await, (false, json!(["rows"])));

    rewrite_rows(&plant.world);
    let answer = plant.cluster.safe_to_wipe(["n3"]).await.unwrap();
    assert_eq!(verdict_of(&answer), (false, json!(["rows"])));
    assert!(["rewrite-rows", "add --accept rows"].iter().all(|cure| answer.to_string().contains(cure)));

    assert_eq!(ask_about_n3_accepting_rows(&plant).await, (true, json!(["rows"])));
}

#[tokio::test(start_paused = true)]
async fn plan_does_not_delete_the_store_of_a_lost_node_if_rows_can_never_be_compared() {
    let world = World::started_with(Config::release("V3.0.0"), StartMode::MultiReplica, 4);
    let plant = remove_n3_by_hand(Plant::on(world).await, false);
    assert_eq!(ask_about_n3(&plant).await, (false, json!(["rows"])));

    let reuse = Change::add(["n3"]).old_data(OldData::Delete).accept("rows-uncountable");
    let refusal = plant.cluster.plan(reuse).await.unwrap_err();

    assert!(refusal.to_string().contains("best copy"), "{refusal}");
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
