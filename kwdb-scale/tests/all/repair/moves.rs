//! Requests to move the ranges of a dead node, including those that sleep or cannot be copied.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale::core::ports::{Enqueued, Gateway, PortError, Ports, ReplicateQueue};
use kwdb_scale::core::rows::{Query, RangeKind, Rows};
use kwdb_scale::core::topology::RangeId;
use kwdb_scale::sim::{TableSpec, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, NodeId, Pace, async_trait};

use super::{
    EXTRA_IDLE_RANGES, STORE_OF_N1, STORE_OF_N3, cluster_that_passes_answers_to, lose_n3,
    members_with_dead_n3_and_sleeping_ranges, ranges_on_n3, replace_n3, settled_members, start,
};
use crate::large::{PATIENCE, until};

#[derive(Debug)]
struct Requests {
    inner: Arc<dyn ReplicateQueue>,
    ranges: Mutex<Vec<RangeId>>,
}

impl Requests {
    async fn watch(world: &World) -> (Cluster, Arc<Self>) {
        let requests = Arc::new(Self { inner: world.ports().queue.unwrap(), ranges: Mutex::default() });
        let queue = requests.clone();
        let builder = ClusterBuilder::simulated(world)
            .ports(move |ports| Ports { queue: Some(queue.clone()), ..ports });
        (builder.build().await.unwrap(), requests)
    }

    fn so_far(&self) -> Vec<RangeId> {
        self.ranges.lock().unwrap().clone()
    }
}

#[async_trait]
impl ReplicateQueue for Requests {
    async fn enqueue(
        &self,
        via: &Gateway,
        node: NodeId,
        range: RangeId,
        deadline: Duration,
    ) -> Result<Enqueued, PortError> {
        self.ranges.lock().unwrap().push(range);
        self.inner.enqueue(via, node, range, deadline).await
    }
}

fn dead_n3_with_ranges_of_a_dropped_database() -> World {
    let world = settled_members(3);

    // The executor lists at most 256 ranges to nudge. Those of "trial" have the lower ids, and would fill
    // that list.
    for (database, ranges) in [("trial", 260), ("live", 20)] {
        let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new(database, "series", ranges) };
        world.cluster().create_table(table).unwrap();
    }
    world.cluster().drop_series_database("trial");
    lose_n3(world)
}

/// KWDB keeps the ranges of a dropped time-series database for a day, but cannot copy them to a new node.
#[tokio::test]
async fn repair_has_no_forecast_duration_if_ranges_of_a_dropped_database_must_move() {
    let cluster = Cluster::simulated(&dead_n3_with_ranges_of_a_dropped_database());

    let review = cluster.review(replace_n3()).await.unwrap();

    assert!(review.forecast.unwrap().duration.known().is_none());
}

/// KWDB keeps the ranges of a dropped time-series database for a day, but cannot copy them to a new node.
/// Requests to move them must not hold up the other ranges.
#[tokio::test]
#[ignore = "slow"]
async fn repair_requests_the_moves_of_a_dropped_database_last() {
    let world = dead_n3_with_ranges_of_a_dropped_database();
    let (cluster, requests) = Requests::watch(&world).await;
    let review = cluster.review(replace_n3()).await.unwrap();

    // A range of a dropped database has no database name.
    let mut dropped = ranges_on_n3(&world);
    dropped.retain(|range| range.kind == RangeKind::TimeSeries && range.database.is_none());
    let operation = cluster.start(review.into_plan().unwrap()).await.unwrap();
    until(&operation, |_| requests.so_far().contains(&dropped.first().unwrap().range_id)).await;

    // By the first request for a dropped range, every other range has moved or is being copied.
    let mut waiting = ranges_on_n3(&world);
    waiting.retain(|range| range.database.is_some() && range.learners.is_empty());
    assert_eq!(waiting, []);
}

#[tokio::test]
async fn sleeping_ranges_are_woken_by_the_start_of_a_repair_and_not_by_its_plan() {
    // No client uses the ranges of the table. Those that the dead n3 led "sleep": they elect no new leader
    // until something queries them.
    let world = members_with_dead_n3_and_sleeping_ranges(3);
    let cluster = Cluster::simulated(&world);
    let plan = cluster.review(replace_n3()).await.unwrap().into_plan().unwrap();
    assert!(world.cluster().sleeping_ranges() > 50, "planning must leave many ranges asleep");

    let operation = cluster.start(plan).await.unwrap();
    until(&operation, |snapshot| snapshot.step > 1).await;
    assert_eq!(world.cluster().sleeping_ranges(), 0, "all are awake by the end of the first step");
}

#[tokio::test]
#[ignore = "slow"]
async fn repair_requests_the_moves_of_ranges_that_were_asleep() {
    let world = members_with_dead_n3_and_sleeping_ranges(3);
    let (cluster, requests) = Requests::watch(&world).await;

    let plan = cluster.review(replace_n3()).await.unwrap().into_plan().unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    assert!(
        requests.so_far().len() > EXTRA_IDLE_RANGES as usize,
        "the repair must request hundreds of moves"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn repair_is_not_slowed_by_replicate_queues_that_grow() {
    let mut ends = Vec::new();
    for growth in [0, 100] {
        let world = lose_n3(settled_members(3));
        let readings = AtomicUsize::new(0);

        // At each reading, every store reports `growth` more queued replicas, as a busy cluster would.
        let cluster = cluster_that_passes_answers_to(&world, move |_, answer| {
            if let Rows::Stores(stores) = &mut answer.rows {
                let pending = growth * readings.fetch_add(1, Ordering::Relaxed) as u64;
                for store in stores {
                    store.replicate_pending = Some(pending);
                }
            }
        })
        .await;

        start(&cluster, replace_n3()).await.wait().await.unwrap();
        ends.push(world.now());
    }

    assert_eq!(ends.first(), ends.last(), "both repairs end at the same virtual time");
}

/// Unused ranges whose leader has died "sleep": they elect no new one until they are queried. The query for
/// lease holders waits for each in turn, and fails. The scale-in must then wake them all at once, with
/// `Query::Touch`.
#[tokio::test]
async fn scale_in_wakes_many_sleeping_ranges_with_one_query() {
    let world = members_with_dead_n3_and_sleeping_ranges(4);
    world.restart("n3");

    // Record the most ranges that one `Touch` has woken: those without a lease.
    let most_woken = Arc::new(AtomicUsize::new(0));
    let counter = most_woken.clone();
    let cluster = cluster_that_passes_answers_to(&world, move |query, answer| {
        if let (Query::Touch { .. }, Rows::Leases(rows)) = (query, &answer.rows) {
            counter.fetch_max(rows.iter().filter(|row| row.lease_store.is_none()).count(), Ordering::Relaxed);
        }
    })
    .await;

    let plan = cluster.plan_within(Change::remove(["n4"]).pace(Pace::Full), PATIENCE).await.unwrap();
    let operation = cluster.start(plan).await.unwrap();

    // `until` fails the test if the operation ends first.
    let many_at_once = 20;
    until(&operation, |_| most_woken.load(Ordering::Relaxed) > many_at_once).await;
}

/// A repair requests moves only for ranges that are not moving yet. While there are none, it must not flood
/// the cluster with polls.
#[tokio::test]
#[ignore = "slow"]
async fn repair_polls_at_its_usual_rate_while_it_has_nothing_to_request() {
    let world = lose_n3(settled_members(5));
    let polls = Arc::new(AtomicUsize::new(0));
    let counter = polls.clone();
    let cluster = cluster_that_passes_answers_to(&world, move |query, answer| {
        // Every poll reads the liveness.
        if *query == Query::Liveness {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        // Once fewer than 60 ranges are left on n3, the answers give each range a false learner (a replica
        // that is being copied). Every range then seems to be moving already.
        if let Rows::Ranges(ranges) = &mut answer.rows
            && ranges.iter().filter(|range| range.replicas.contains(&STORE_OF_N3)).count() < 60
        {
            for range in ranges {
                range.learners = vec![STORE_OF_N1];
            }
        }
    })
    .await;

    let began = world.now();
    let plan = cluster.review(Change::remove(["n3"]).gone()).await.unwrap().into_plan().unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    let simulated_seconds = usize::try_from(world.now().duration_since(began).as_secs()).unwrap();
    let polls = polls.load(Ordering::Relaxed);
    let most_polls_per_second = 4;
    assert!(polls < most_polls_per_second * simulated_seconds, "{polls} polls in {simulated_seconds} s");
}

/// A learner is a replica that is still being copied. A repair normally requests no move for its range, but a
/// copy to the dead n3 can never finish.
#[tokio::test]
async fn repair_requests_moves_for_ranges_with_a_learner_on_the_dead_node() {
    let world = lose_n3(settled_members(4));
    let learners = 10;
    let abandoned = world.cluster().leave_learners(STORE_OF_N3, learners);
    let (cluster, requests) = Requests::watch(&world).await;

    let plan = cluster.review(replace_n3()).await.unwrap().into_plan().unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    // KWDB handles a few of them by itself, before the repair asks.
    let requested = abandoned.iter().filter(|range| requests.so_far().contains(range)).count();
    assert!(requested > learners / 2, "most must be requested, but only {requested} of {abandoned:?} were");
}
