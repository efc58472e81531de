//! Comparisons by an operator who is 300 ms away.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

/// Adds 100 ranges, and returns a handle with the number of its round trips.
async fn far_from(plant: &Plant) -> (Cluster, Arc<AtomicUsize>) {
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("plant", "pumps", 100) };
    plant.world.cluster().create_table(table).unwrap();
    plant.world.advance(15 * MINUTE);

    let world = plant.world.clone();
    let round_trips = Arc::new(AtomicUsize::new(0));
    let counter = round_trips.clone();
    let cluster = plant.cluster_with_answers(move |_, answer| {
        // The watch over the members runs beside the counts, so nothing waits for its round trips.
        if !matches!(answer, Ok(Answer { rows: Rows::Liveness(_) | Rows::Nodes(_), .. })) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        world.advance(Duration::from_millis(300));
        answer
    });
    (cluster.await, round_trips)
}

#[tokio::test(start_paused = true)]
async fn ranges_are_counted_in_batches() {
    let (cluster, round_trips) = far_from(&Plant::with_members(3).await).await;

    let rows = cluster.compare_rows(ignore_progress).await.unwrap();

    assert!(rows.comparison.are_all_equal(), "{}", rows.comparison);
    assert!(round_trips.load(Ordering::Relaxed) < 30, "{round_trips:?}");
}

#[tokio::test(start_paused = true)]
async fn plan_of_a_repair_finds_each_replica_of_a_short_survivor() {
    let plant = Plant::with_members(3).await;
    let (cluster, _) = far_from(&plant).await;
    plant.lose_rows(NodeId(2));
    plant.world.kill("n3");
    plant.world.advance(MINUTE);

    let review = cluster.review(Change::replace(["n3"], ["n9"]).gone()).await.unwrap();

    let rows = review.assessment.rows.unwrap();
    assert_eq!(rows.short_nodes(), [NodeId(2)].into());
    assert_eq!(Some(rows.short.len() + rows.suspected.len()), rows.ranges);
}

#[tokio::test(start_paused = true)]
async fn batch_crashes_only_one_of_two_torn_nodes() {
    let plant = Plant::with_members(5).await;
    let (cluster, _) = far_from(&plant).await;
    // The first range is counted alone.
    let tear_two = |_, _| {
        plant.world.cluster().tear_files(NodeId(2));
        plant.world.cluster().tear_files(NodeId(4));
    };

    let rows = cluster.compare_rows(tear_two).await.unwrap();

    assert_eq!(rows.comparison.crashes.len(), 1);
    assert_ne!(is_running(&plant.world, 2), is_running(&plant.world, 4));
}
