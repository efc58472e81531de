//! Changes of clusters with large ranges: their speed, the rate, and the estimates.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::SignedDuration;
use kwdb_scale::core::execute::{End, Operation, Ports, Progress};
use kwdb_scale::core::plan::Step;
use kwdb_scale::core::policy::{REBALANCE_RATE, RECOVERY_RATE, TIME_BUDGET};
use kwdb_scale::core::ports::{Enqueued, Gateway, PortError, ReplicateQueue, async_trait};
use kwdb_scale::core::request::{Options, Pace};
use kwdb_scale::core::rows::{Query, RangeKind, RangeRow, Rows};
use kwdb_scale::core::topology::{NodeId, RangeId, StartMode};
use kwdb_scale::sim::{Config, SimHost, TableSpec, World};
use kwdb_scale::{Change, Cluster, Event, Forecast, ReviewRequest};

use crate::property::sweep;

const MIB: u64 = 1 << 20;

/// How long a plan may wait for a refusal to pass.
pub(crate) const PATIENCE: Duration = Duration::from_secs(600);

/// A cluster with one table, `app.large`.
#[derive(Clone, Copy)]
pub(crate) struct Layout {
    pub(crate) members: u16,
    pub(crate) kind: RangeKind,
    pub(crate) ranges: u32,
    pub(crate) range_mib: u64,
}

impl Layout {
    /// Starts the cluster with ample disks, and returns it once no replica moves any more.
    pub(crate) fn settled(self) -> World {
        self.settled_with_seed(1)
    }

    pub(crate) fn settled_with_seed(self, seed: u64) -> World {
        const TIB: u64 = 1 << 40;
        self.settled_with(Config { seed, store_capacity: 16 * TIB, ..Config::default() })
    }

    /// Returns a cluster that moves small ranges as fast as the real ones that the forecast describes. Those share two
    /// cores, so each of eight changes at once takes them about a second.
    pub(crate) fn settled_on_shared_cores(self) -> World {
        let mut config = Config::default();
        config.timings.change = (Duration::from_millis(600), Duration::from_millis(1200));
        self.settled_with(config)
    }

    pub(crate) fn settled_with(self, config: Config) -> World {
        let Self { members, kind, ranges, range_mib } = self;
        let world = World::started_with(config, StartMode::MultiReplica, members);
        let table =
            TableSpec { kind, bytes_per_range: range_mib * MIB, ..TableSpec::new("app", "large", ranges) };
        world.cluster().create_table(table).unwrap();

        // The cluster has settled when half an hour passes without a new replica.
        loop {
            let added_before = world.cluster().replicas_added();
            world.advance(Duration::from_secs(1800));
            let added_after = world.cluster().replicas_added();
            if added_after == added_before {
                return world;
            }
        }
    }
}

pub(crate) async fn until(operation: &kwdb_scale::Operation, holds: impl Fn(&kwdb_scale::Snapshot) -> bool) {
    while !holds(&operation.snapshot()) {
        assert_eq!(operation.snapshot().end, None);
        tokio::task::yield_now().await;
    }
}

pub(crate) async fn until_replicas_move(operation: &kwdb_scale::Operation) {
    until(operation, |snapshot| snapshot.replicas.is_some()).await;
}

/// Returns the time budget of a copy and the two copy rates, followed by the three settings of balancing.
pub(crate) fn rate_and_balance_settings(world: &World) -> Vec<Option<String>> {
    let balancing = ["range_rebalance_threshold", "load_based_rebalancing", "ts_consider_rebalance.enabled"]
        .map(|name| format!("kv.allocator.{name}"));
    let names =
        [TIME_BUDGET, REBALANCE_RATE, RECOVERY_RATE].into_iter().chain(balancing.iter().map(String::as_str));
    names.map(|name| world.cluster().setting(name).map(str::to_owned)).collect()
}

fn remove_n4_at(pace: Pace) -> Change {
    Change::remove(["n4"]).options(Options { pace, ..Options::default() })
}

struct Emptying {
    seconds: f64,
    /// The bytes of the copies that were interrupted.
    bytes_abandoned: u64,
}

async fn measure_emptying(world: &World, change: Change) -> Emptying {
    let world = world.fork();
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan_within(change, PATIENCE).await.unwrap();
    let began = world.now();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    let model = world.cluster();
    let seconds = model.empty_since(NodeId(4)).unwrap().duration_since(began).as_secs_f64();
    Emptying { seconds, bytes_abandoned: model.bytes_abandoned() }
}

/// Returns the lower bound for emptying n4, in seconds: the time that the busiest receiver needs to copy its
/// ranges of 128 MiB.
async fn least_seconds_to_empty(world: &World) -> f64 {
    let observation = Cluster::simulated(world).observe().await.unwrap();
    let is_on = |range: &RangeRow, node| {
        range
            .replicas
            .iter()
            .any(|store| observation.nodes.get(&NodeId(node)).unwrap().stores.contains_key(store))
    };
    let ranges = observation
        .ranges
        .known()
        .unwrap()
        .iter()
        .filter(|range| range.table.as_deref() == Some("large") && is_on(range, 4));

    // A node can receive only the ranges that it lacks, and copies 16 MiB/s.
    let most_copies =
        (1..=3).map(|node| ranges.clone().filter(|range| !is_on(range, node)).count()).max().unwrap();
    let seconds_per_copy = 8.0;
    most_copies as f64 * seconds_per_copy
}

/// At a faster pace than `Pace::Server`, an operation sends requests that make KWDB move ranges sooner. The
/// default is `Pace::Tail`.
#[tokio::test]
#[ignore = "slow"]
async fn move_requests_empty_a_node_faster_than_kwdb_alone() {
    // These are the seconds until n4 is empty, summed over five clusters. `lower_bound` is the least that the
    // rate allows.
    let mut lower_bound = 0.0;
    let mut kwdb_alone = 0.0;
    let mut default_pace = 0.0;
    let mut raised_rate = 0.0;

    for seed in 1..=5 {
        let world = Layout { members: 4, kind: RangeKind::Relational, ranges: 12, range_mib: 128 }
            .settled_with_seed(seed);
        lower_bound += least_seconds_to_empty(&world).await;
        kwdb_alone += measure_emptying(&world, remove_n4_at(Pace::Server)).await.seconds;
        default_pace += measure_emptying(&world, remove_n4_at(Pace::Tail)).await.seconds;
        raised_rate +=
            measure_emptying(&world, remove_n4_at(Pace::Full).rate("1GiB".parse().unwrap())).await.seconds;
    }

    let seconds = format!(
        "in seconds: lower bound {lower_bound}, alone {kwdb_alone}, default {default_pace}, raised {raised_rate}"
    );
    assert!(default_pace <= 1.3 * lower_bound, "the default must be near the lower bound {seconds}");
    assert!(default_pace <= 0.9 * kwdb_alone, "the default must beat KWDB alone {seconds}");
    assert!(raised_rate <= 0.2 * kwdb_alone, "a raised rate must be five times as fast {seconds}");
}

/// KWDB's scanner would reach the range during a long copy that we requested, and restart the copy.
#[tokio::test]
async fn move_requests_do_not_restart_copies_of_large_ranges() {
    for (seed, pace) in sweep([(1, Pace::Tail), (2, Pace::Tail), (3, Pace::Full)]) {
        let range_mib = 500;
        let world =
            Layout { members: 4, kind: RangeKind::Relational, ranges: 4, range_mib }.settled_with_seed(seed);

        let abandoned = measure_emptying(&world, remove_n4_at(pace)).await.bytes_abandoned;

        // All interrupted copies together have wasted less than the size of one range.
        assert!(abandoned < range_mib * MIB, "seed {seed}: {abandoned} bytes");
    }
}

#[derive(Clone, Debug)]
struct MoveRequest {
    #[expect(dead_code, reason = "shown when an assertion fails")]
    range: RangeId,
    was_a_member_down: bool,
}

#[derive(Debug)]
struct Recorded {
    inner: Arc<dyn ReplicateQueue>,
    world: World,
    requests: Mutex<Vec<MoveRequest>>,
}

#[async_trait]
impl ReplicateQueue for Recorded {
    async fn enqueue(
        &self,
        via: &Gateway,
        node: NodeId,
        range: RangeId,
        deadline: Duration,
    ) -> Result<Enqueued, PortError> {
        let Rows::Liveness(rows) =
            self.world.cluster().rows(&via.sql_address, &Query::Liveness).unwrap().rows
        else {
            panic!()
        };

        // The operation gets five seconds to notice that a liveness record has expired.
        let was_a_member_down =
            rows.iter().any(|row| row.expiration.unwrap() + SignedDuration::from_secs(5) < self.world.now());
        self.requests.lock().unwrap().push(MoveRequest { range, was_a_member_down });
        self.inner.enqueue(via, node, range, deadline).await
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn no_move_is_requested_while_a_member_is_down() {
    let world = Layout { members: 7, kind: RangeKind::TimeSeries, ranges: 30, range_mib: 64 }.settled();
    world
        .cluster()
        .create_table(TableSpec { bytes_per_range: 128 * MIB, ..TableSpec::new("app", "rows", 200) })
        .unwrap();
    world.advance(Duration::from_secs(7200));

    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan_within(remove_n4_at(Pace::Full), PATIENCE).await.unwrap();
    let queue = Arc::new(Recorded {
        inner: world.ports().queue.unwrap(),
        world: world.clone(),
        requests: Mutex::default(),
    });
    let ports = Ports { queue: Some(queue.clone()), ..world.ports() };

    // Node 6 dies 30 seconds into the scale-in, which then runs for two more minutes.
    let mut operation = Operation::begin(plan.clone(), ports).await.unwrap();
    operation.advance(Duration::from_secs(30)).await;
    world.cluster().kill_node(&SimHost::numbered(6).address);
    let until = world.now() + Duration::from_secs(120);
    while world.now() < until {
        operation.advance(Duration::from_secs(10)).await;
    }

    let requests = queue.requests.lock().unwrap().clone();
    assert!(requests.len() > 10, "moves must be requested before the death: {requests:?}");
    assert!(world.cluster().replica_count(NodeId(4)) > 0, "n4 must have more to move");
    assert!(!requests.iter().any(|request| request.was_a_member_down), "{requests:?}");
}

fn four_members_with_ranges_of_8_gib_and_empty_n5() -> World {
    let world = Layout { members: 4, kind: RangeKind::TimeSeries, ranges: 2, range_mib: 8 * 1024 }.settled();
    world.add_host(SimHost::numbered(5));
    world
}

#[tokio::test]
async fn plan_that_raises_the_rate_keeps_the_timeout_of_copies_long() {
    let cluster = Cluster::simulated(&four_members_with_ranges_of_8_gib_and_empty_n5());

    let plan =
        cluster.plan_within(Change::add(["n5"]).rate("1500MiB".parse().unwrap()), PATIENCE).await.unwrap();

    // A higher rate would shorten the timeout of a copy. So the plan first sets a time budget: ten times the
    // time to copy twice the largest range at the old rate. That is 10 × 16 GiB at 16 MiB/s, or 171 minutes.
    let set = [(TIME_BUDGET, "2h51m0s"), (REBALANCE_RATE, "1.5 GiB"), (RECOVERY_RATE, "1.5 GiB")];
    let first_steps = set.map(|(name, value)| Step::SetSetting { name: name.into(), value: value.into() });
    assert!(plan.steps.starts_with(&first_steps), "{plan}");
}

#[tokio::test]
#[ignore = "slow"]
async fn scale_out_at_a_raised_rate_restores_the_settings() {
    let world = four_members_with_ranges_of_8_gib_and_empty_n5();
    let cluster = Cluster::simulated(&world);
    let before = rate_and_balance_settings(&world);

    let plan =
        cluster.plan_within(Change::add(["n5"]).rate("1500MiB".parse().unwrap()), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    assert_eq!(rate_and_balance_settings(&world), before);
}

fn four_members_with_dead_n4() -> World {
    let world = Layout { members: 4, kind: RangeKind::Relational, ranges: 4, range_mib: 1 }.settled();
    world.cluster().kill_node(&SimHost::numbered(4).address);
    let until_seen_down = Duration::from_secs(60);
    world.advance(until_seen_down);
    world
}

#[tokio::test]
async fn removing_a_dead_node_warns_of_a_lower_copy_rate() {
    let world = four_members_with_dead_n4();
    let cluster = Cluster::simulated(&world);

    // The servers' rate is 16 MiB/s.
    let slower = Change::remove(["n4"]).gone().rate("8MiB".parse().unwrap());
    let plan = cluster.plan_within(slower, PATIENCE).await.unwrap();

    assert!(plan.findings.iter().any(|finding| finding.check == "rate-lowered"));
}

#[tokio::test]
async fn dead_node_can_be_removed_at_a_raised_copy_rate() {
    let world = four_members_with_dead_n4();
    let cluster = Cluster::simulated(&world);

    // The servers' rate is 16 MiB/s.
    let faster = Change::remove(["n4"]).gone().rate("64MiB".parse().unwrap());
    let plan = cluster.plan_within(faster, PATIENCE).await.unwrap();
    let before = rate_and_balance_settings(&world);
    let (sender, rate_at_mark) = std::sync::mpsc::channel();
    world.when(
        |model| crate::network::is_marked(model, NodeId(4)),
        move |model| sender.send(model.setting(RECOVERY_RATE).map(str::to_owned)).unwrap(),
    );

    cluster.start(plan).await.unwrap().wait().await.unwrap();

    assert_eq!(rate_at_mark.try_recv().unwrap().as_deref(), Some("64 MiB"));
    assert_eq!(rate_and_balance_settings(&world), before);
}

async fn forecast_of_scale_in_with_100_gib_of(kind: RangeKind) -> Forecast {
    let world = Layout { members: 4, kind, ranges: 200, range_mib: 512 }.settled();
    let cluster = Cluster::simulated(&world);

    let review =
        cluster.review(ReviewRequest::new(remove_n4_at(Pace::Tail)).patience(PATIENCE)).await.unwrap();
    review.forecast.unwrap()
}

#[tokio::test]
async fn long_forecast_shows_that_a_higher_rate_would_halve_the_time_for_relational_data() {
    let forecast = forecast_of_scale_in_with_100_gib_of(RangeKind::Relational).await;

    let at_higher_rate = forecast.faster.as_ref().unwrap().duration;
    assert!(at_higher_rate * 2 < *forecast.duration.known().unwrap(), "{forecast}");
    assert!(forecast.to_string().contains("time-series data is not affected"), "{forecast}");
}

#[tokio::test]
async fn long_forecast_shows_that_a_higher_rate_would_not_halve_the_time_for_time_series_data() {
    let forecast = forecast_of_scale_in_with_100_gib_of(RangeKind::TimeSeries).await;

    // The rate limits only the copies of relational ranges.
    let at_higher_rate = forecast.faster.as_ref().unwrap().duration;
    assert!(at_higher_rate * 2 >= *forecast.duration.known().unwrap(), "{forecast}");
    assert!(forecast.to_string().contains("time-series data is not affected"), "{forecast}");
}

#[tokio::test]
async fn estimated_time_left_accounts_for_remaining_bytes() {
    let range_mib = 500;
    let world = Layout { members: 4, kind: RangeKind::Relational, ranges: 4, range_mib }.settled();
    let cluster = Cluster::simulated(&world);
    let operation =
        cluster.start(cluster.plan_within(remove_n4_at(Pace::Full), PATIENCE).await.unwrap()).await.unwrap();

    // Collect the estimates that are made while at least one large range is left.
    let mut events = operation.events();
    let mut estimates = Vec::new();
    while let Some(event) = events.next().await {
        if let Event::Progress { progress: Progress::Bytes { left, eta: Some(eta), .. }, .. } = event
            && left >= range_mib * MIB
        {
            estimates.push(eta);
        }
    }

    assert!(!estimates.is_empty());

    // At the default 16 MiB/s, one such range alone takes half a minute.
    let a_third_of_one_copy = SignedDuration::from_secs(10);
    assert!(estimates.iter().all(|eta| *eta >= a_third_of_one_copy), "{estimates:?}");
}

/// Slow copies count as progress, so neither `stall_after` nor `empty_deadline` stops this scale-in.
#[tokio::test]
#[ignore = "slow"]
async fn slow_copies_do_not_trigger_the_stall_or_empty_deadline() {
    let world = Layout { members: 4, kind: RangeKind::Relational, ranges: 400, range_mib: 512 }.settled();
    let plan = Cluster::simulated(&world).plan_within(remove_n4_at(Pace::Server), PATIENCE).await.unwrap();

    // At this rate, one copy takes longer than `stall_after`.
    world.cluster().set_setting(RECOVERY_RATE, "1 MiB").unwrap();
    let mut plan = plan.clone();
    plan.policy.stall_after = SignedDuration::from_mins(4);
    plan.policy.empty_deadline = SignedDuration::from_mins(10);
    plan.policy.poll = SignedDuration::from_secs(20);

    let mut operation = Operation::begin(plan, world.ports()).await.unwrap();
    let until = world.now() + Duration::from_hours(1);
    while world.now() < until {
        operation.advance(Duration::from_secs(60)).await;
        assert_eq!(operation.ledger().ended, None::<End>, "the scale-in must still run");
    }

    // The operation lists only some of the remaining ranges at a time. The test must cover such a partial
    // list.
    let most_ranges_in_a_list = 256;
    assert!(world.cluster().replica_count(NodeId(4)) > most_ranges_in_a_list);
}

#[tokio::test]
#[ignore = "simulates a large cluster"]
async fn ending_of_a_large_cluster_gives_only_the_least_and_the_most() {
    let world = Layout { members: 20, kind: RangeKind::TimeSeries, ranges: 100, range_mib: 1 }.settled();
    world.add_host(kwdb_scale::sim::SimHost::numbered(21));
    let cluster = Cluster::simulated(&world);

    let plan = cluster.plan_within(Change::add(["n21"]), PATIENCE).await.unwrap();
    let proof = cluster.start(plan).await.unwrap().wait().await.unwrap();

    let text = proof.lines().join("\n");
    assert!(text.contains("on each of 21 members") && text.contains("on each of 21 stores"), "{text}");
}
