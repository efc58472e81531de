//! Requests for ranges that have few bytes, but are slow to copy or to list.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::SignedDuration;
use kwdb_scale::core::ports::{Enqueued, FactSource, Gateway, PortError, Ports, ReplicateQueue};
use kwdb_scale::core::rows::{Answer, Query, RangeKind};
use kwdb_scale::core::topology::RangeId;
use kwdb_scale::sim::{TableSpec, World};
use kwdb_scale::{Address, Cluster, ClusterBuilder, NodeId, Pace, async_trait};

use super::{lose_n3, ranges_on_n3, replace_n3, settled_members};
use crate::large::PATIENCE;

const COPY: Duration = Duration::from_secs(60);

/// Lets KWDB's own queue reach one range shortly after each request for it.
#[derive(Debug)]
struct Colliding {
    world: World,
    inner: Arc<dyn ReplicateQueue>,
    old_ranges: Vec<RangeId>,
    /// Each request for the first of those ranges that was requested.
    requests: Mutex<Vec<RangeId>>,
}

#[async_trait]
impl ReplicateQueue for Colliding {
    async fn enqueue(
        &self,
        via: &Gateway,
        node: NodeId,
        range: RangeId,
        deadline: Duration,
    ) -> Result<Enqueued, PortError> {
        {
            let mut requests = self.requests.lock().unwrap();
            if self.old_ranges.contains(&range) && requests.first().is_none_or(|first| *first == range) {
                requests.push(range);
                self.world.at(self.world.now() + Duration::from_secs(3), move |model| model.scan_now(range));
            }
        }
        self.inner.enqueue(via, node, range, deadline).await
    }
}

/// Returns the time until the dead node has no replica, and the events of the repair.
async fn repair(world: &World, cluster: &Cluster, pace: Pace) -> (SignedDuration, String) {
    let plan = cluster.plan_within(replace_n3().pace(pace), PATIENCE).await.unwrap();
    let began = world.now();
    let operation = cluster.start(plan).await.unwrap();

    let mut events = operation.events();
    let mut log = String::new();
    while let Some(event) = events.next().await {
        log.push_str(&format!("{event}\n"));
    }
    operation.wait().await.unwrap();
    (world.cluster().empty_since(NodeId(3)).unwrap().duration_since(began), log)
}

#[tokio::test(start_paused = true)]
async fn collision_with_the_queue_at_most_doubles_the_time_of_kwdb_alone() {
    let world = settled_members(3);
    let table = TableSpec {
        kind: RangeKind::TimeSeries,
        bytes_per_range: 300_000,
        ..TableSpec::new("plant", "old", 5)
    };
    world.cluster().create_table(table).unwrap();
    world.cluster().set_series_costs("plant", "old", Duration::ZERO, COPY).unwrap();
    let world = lose_n3(world);

    let alone = world.fork();
    let (time_alone, _) = repair(&alone, &Cluster::simulated(&alone), Pace::Server).await;

    let series = ranges_on_n3(&world).into_iter().filter(|range| range.kind == RangeKind::TimeSeries);
    let colliding = Arc::new(Colliding {
        world: world.clone(),
        inner: world.ports().queue.unwrap(),
        old_ranges: series.map(|range| range.range_id).collect(),
        requests: Mutex::default(),
    });
    let queue = colliding.clone();
    let builder =
        ClusterBuilder::simulated(&world).ports(move |ports| Ports { queue: Some(queue.clone()), ..ports });
    let (time, _) = repair(&world, &builder.build().await.unwrap(), Pace::Full).await;

    assert!(world.cluster().bytes_abandoned() >= 300_000, "no request has collided");
    assert!(time <= time_alone * 2, "{time:#}, against {time_alone:#}");
    assert_eq!(colliding.requests.lock().unwrap().len(), 1);
}

/// Needs a tenth of a second for each range that a list of moves may have.
#[derive(Debug)]
struct SlowLists(World);

#[async_trait]
impl FactSource for SlowLists {
    fn seeds(&self) -> Vec<Address> {
        self.0.facts().seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        if let Query::Moves { limit, .. } = query {
            self.0.wait_for_answer(self.0.now() + Duration::from_millis(100) * *limit).await;
        }
        self.0.facts().fetch(gateway, query).await
    }
}

#[tokio::test(start_paused = true)]
async fn list_that_times_out_is_shortened_and_only_requests_count_as_speeding_up() {
    let world = lose_n3(settled_members(3));
    let facts = Arc::new(SlowLists(world.clone()));
    let builder =
        ClusterBuilder::simulated(&world).ports(move |ports| Ports { facts: facts.clone(), ..ports });

    let (_, log) = repair(&world, &builder.build().await.unwrap(), Pace::Full).await;

    let failure = log.find("the ranges could not be listed").unwrap_or_else(|| panic!("{log}"));
    assert!(log.find("speeding up").is_some_and(|request| failure < request), "{log}");
}
