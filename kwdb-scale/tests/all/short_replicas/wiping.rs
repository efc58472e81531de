//! The disks of a lost node whose repair had time only for a sample.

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
async fn short_replica_that_the_repair_has_missed_keeps_the_disks() {
    let plant = plant_without_n3().await;
    lose_rows_beyond_the_sample(&plant.world, NodeId(2));
    let proof = plant.start(repair()).await.wait().await.unwrap();
    assert_eq!(short_nodes(proof.warnings()), [].into());

    let answer = plant.cluster.safe_to_wipe(["n3"]).await.unwrap();

    assert!(!answer.is_yes(), "{answer}");
    assert!(answer.to_string().contains("best copy"), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn yes_says_how_many_ranges_agree_or_keeps_the_caveat() {
    let plant = plant_without_n3().await;
    plant.start(repair()).await.wait().await.unwrap();

    for (counting, compared, has_caveat) in [(Counting::Works, RANGES, false), (Counting::Fails, 0, true)] {
        plant.counter.set(counting);
        let answer = plant.cluster.safe_to_wipe(["n3"]).await.unwrap();

        assert!(answer.is_yes(), "{answer}");
        assert!(answer.to_string().contains(&format!("in {compared} of {RANGES}")), "{answer}");
        assert_eq!(answer.to_string().contains("keep them unless status --rows"), has_caveat, "{answer}");
    }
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
    slow_down_counts(&plant.world, Duration::ZERO);
    plant.start(repair()).await.wait().await.unwrap();
    plant.counter.take_counts();

    assert!(plant.cluster.safe_to_wipe(["n3"]).await.unwrap().is_yes());
    assert_eq!(plant.counter.take_counts().len(), 0);
}
