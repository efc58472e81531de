//! Differences between counts: which are confirmed, which are refuted, and which stay open.

use kwdb_scale::ReviewRequest;

use super::*;

const UNSETTLED: &str = "replica-rows-unsettled";

/// The first pass counts each range twice, and sees the loss. No later count works.
async fn plant_with_open_suspicion() -> Plant {
    let plant = Plant::with_members(4).await;
    plant.lose_rows(NodeId(3));
    plant.counter.set(Counting::FailsAfter(2 * RANGES));
    plant
}

#[tokio::test(start_paused = true)]
async fn loss_is_confirmed_although_each_count_takes_three_seconds() {
    let plant = Plant::with_members(3).await;
    plant.lose_rows(NodeId(3));
    plant.counter.set(Counting::Takes(Duration::from_secs(3)));

    assert_eq!(plant.severity_of_row_check(Change::add(["n9"])).await, Severity::Refuse);
}

#[tokio::test(start_paused = true)]
async fn open_suspicion_refuses_transiently_after_two_minutes() {
    let plant = plant_with_open_suspicion().await;
    let began = plant.world.now();

    let refusal = plant.cluster.plan(Change::add(["n9"])).await.unwrap_err();

    assert!(refusal.to_string().contains("node 3 may lack"), "{refusal}");
    assert!(refusal.is_transient());
    let seconds = plant.world.now().duration_since(began).as_secs();
    assert!((110..=130).contains(&seconds), "{seconds}");
}

#[tokio::test(start_paused = true)]
async fn difference_that_was_seen_only_once_stands() {
    let plant = Plant::with_members(3).await;
    plant.lose_rows(NodeId(3));
    plant.counter.set(Counting::FailsAfter(1));

    assert_eq!(plant.finding(Change::add(["n9"]), UNSETTLED).await.severity, Severity::Refuse);
}

#[tokio::test(start_paused = true)]
async fn open_suspicion_is_neither_short_nor_equal() {
    let plant = plant_with_open_suspicion().await;

    let rows = plant.cluster.compare_rows(ignore_progress).await.unwrap();

    assert_eq!(rows.comparison.short, []);
    assert!(!rows.comparison.are_all_equal());
    assert_eq!((rows.finding, rows.recounts.len()), (None, 0));
    assert_eq!(rows.warnings[0].check, UNSETTLED);
    assert!(rows.comparison.suspected.iter().all(|replica| replica.node == NodeId(3)));
}

#[tokio::test(start_paused = true)]
async fn open_suspicion_only_warns_under_ignore_and_is_no_short_replica_in_the_history() {
    let plant = plant_with_open_suspicion().await;
    let change = Change::remove(["n4"]).short_replicas(ShortReplicas::Ignore);

    let plan = plant.cluster.plan(change).await.unwrap();
    assert!(plan.findings.iter().any(|finding| finding.check == UNSETTLED), "{plan}");

    plant.counter.set(Counting::FailsAfter(2 * RANGES));
    plant.cluster.start(plan).await.unwrap().wait().await.unwrap();
    assert_eq!(plant.warned_in_history().await, [].into());
}

#[tokio::test(start_paused = true)]
async fn open_suspicion_refuses_the_start() {
    let plant = Plant::with_members(3).await;
    let plan = plant.cluster.plan(Change::add(["n9"])).await.unwrap();
    plant.lose_rows(NodeId(3));
    plant.counter.set(Counting::FailsAfter(2 * RANGES));

    let stopped = plant.cluster.start(plan).await.unwrap().wait().await.unwrap_err();

    assert_eq!(stopped.reason(), Some(StopReason::Refused));
    assert!(stopped.to_string().contains("node 3 may lack"), "{stopped}");
}

#[tokio::test(start_paused = true)]
async fn plan_that_waits_counts_again() {
    let plant = plant_with_open_suspicion().await;
    let request = ReviewRequest::new(Change::add(["n9"])).patience(10 * MINUTE).on_wait(|_| {
        rewrite_rows(&plant.world);
        plant.counter.set(Counting::Works);
    });

    let review = plant.cluster.review(request).await.unwrap();

    assert!(review.plan.is_some(), "{:#?}", review.findings());
    assert!(review.assessment.rows.unwrap().are_all_equal());
}

#[tokio::test(start_paused = true)]
async fn plan_that_waits_keeps_its_suspicion_if_no_later_count_works() {
    let plant = plant_with_open_suspicion().await;

    let refusal = plant.cluster.plan_within(Change::add(["n9"]), 5 * MINUTE).await.unwrap_err();

    assert!(refusal.to_string().contains("node 3 may lack"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn count_that_times_out_skips_only_its_range_in_a_sample() {
    let plant = Plant::with_members(3).await;
    plant.counter.set(Counting::TimesOutOnce);

    let comparison = plant.cluster.review(Change::add(["n9"])).await.unwrap().assessment.rows.unwrap();

    assert_eq!(comparison.compared, RANGES - 1);
    assert_eq!(comparison.crashes, []);
    assert!(
        comparison.to_string().contains("in plant.meters, a count outlasted statement_timeout"),
        "{comparison}"
    );
}

#[tokio::test(start_paused = true)]
async fn comparison_of_all_ranges_finishes_its_rounds_however_long_a_count_takes() {
    let plant = Plant::with_members(3).await;
    plant.lose_rows(NodeId(3));
    plant.counter.set(Counting::Takes(Duration::from_secs(70)));

    let rows = plant.cluster.compare_rows(ignore_progress).await.unwrap();

    assert_eq!(rows.comparison.short.len(), RANGES);
    assert_eq!(rows.recounts.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn replicas_are_counted_singly_if_their_range_times_out() {
    let plant = Plant::with_members(3).await;
    let range = lose_rows_beyond_the_sample(&plant.world, NodeId(3));
    // A simulated statement times out after 10 s.
    slow_down_counts(&plant.world, Duration::from_secs(4));

    let comparison = plant.cluster.compare_rows(ignore_progress).await.unwrap().comparison;

    assert_eq!(comparison.compared, RANGES);
    assert_eq!(comparison.short[0].range, range);
}

/// Returns a handle whose counts grow by a row each millisecond, as of each node's clock. That of node 2 is
/// `behind`. With `expires`, rows also expire at each full second of that clock.
async fn with_writers(plant: &Plant, behind: Duration, expires: bool) -> Cluster {
    // The counts of a range follow each other closely, as on a real cluster.
    plant.counter.set(Counting::Takes(Duration::from_millis(7)));
    let world = plant.world.clone();
    let origin = world.now() - MINUTE;

    let write = move |_: &Address, mut answer: Result<Answer, PortError>| {
        let Ok(Answer { rows: Rows::RowCounts(counts), .. }) = &mut answer else { return answer };
        for count in counts {
            let clock = world.now() - if count.node_id == NodeId(2) { behind } else { Duration::ZERO };
            let written = u64::try_from(clock.duration_since(origin).as_millis()).unwrap();
            count.rows += if expires { written % 1000 } else { written };
        }
        answer
    };
    plant.cluster_with_answers(write).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn clock_that_is_400_ms_behind_causes_no_false_alarm_in_100_comparisons() {
    let plant = Plant::with_members(3).await;

    for expires in [false, true] {
        let cluster = with_writers(&plant, Duration::from_millis(400), expires).await;
        for _ in 0..50 {
            let comparison = cluster.compare_rows(ignore_progress).await.unwrap().comparison;
            assert!(comparison.are_all_equal(), "{comparison}");
            plant.world.advance(Duration::from_millis(137));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn gap_of_some_seconds_of_writes_is_found_under_writers() {
    let plant = Plant::with_members(3).await;
    let cluster = with_writers(&plant, Duration::from_secs(4), false).await;

    let comparison = cluster.compare_rows(ignore_progress).await.unwrap().comparison;

    assert_eq!(comparison.short_nodes(), [NodeId(2)].into());
}
