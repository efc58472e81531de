//! Requests that move ranges to a new node during the wait for balance.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::core::execute::{Advance, End, Operation, Ports};
use kwdb_scale::core::plan::Step;
use kwdb_scale::core::policy::{REBALANCE_RATE, REBALANCE_THRESHOLD};
use kwdb_scale::core::ports::{Enqueued, Gateway, PortError, ReplicateQueue, async_trait};
use kwdb_scale::core::rows::{Query, RangeKind, RangeRow, Rows};
use kwdb_scale::core::topology::{NodeId, RangeId, StartMode};
use kwdb_scale::sim::{Config, SimHost, TableSpec, World};
use kwdb_scale::{Change, Cluster, Pace, StopReason};

use crate::large::{Layout, PATIENCE};
use crate::property::sweep;

#[derive(Clone, Copy)]
struct TableSize {
    ranges: u32,
    range_mib: u64,
}

/// Returns three settled nodes with a relational table named `large`, and the spare hosts n4 and n5.
fn three_members(size: TableSize) -> World {
    three_members_with_seed(1, size)
}

fn three_members_with_seed(seed: u64, TableSize { ranges, range_mib }: TableSize) -> World {
    let world = Layout { members: 3, kind: RangeKind::Relational, ranges, range_mib }.settled_with_seed(seed);
    (4..=5).for_each(|n| world.add_host(SimHost::numbered(n)));
    world
}

fn three_members_on_shared_cores(ranges: u32) -> World {
    let world =
        Layout { members: 3, kind: RangeKind::Relational, ranges, range_mib: 0 }.settled_on_shared_cores();
    world.add_host(SimHost::numbered(4));
    world
}

fn add_table(world: &World, name: &str, kind: RangeKind, TableSize { ranges, range_mib }: TableSize) {
    let table = TableSpec { kind, bytes_per_range: range_mib << 20, ..TableSpec::new("more", name, ranges) };
    world.cluster().create_table(table).unwrap();
    world.advance(Duration::from_secs(1800));
}

fn ranges(world: &World) -> Vec<RangeRow> {
    let Rows::Ranges(rows) =
        world.cluster().rows(&SimHost::numbered(1).address, &Query::Ranges).unwrap().rows
    else {
        panic!()
    };
    rows
}

#[derive(Debug)]
struct Request {
    at: Timestamp,
    range: RangeRow,
    /// The requests that were open when this one was sent.
    beside: Vec<RangeRow>,
}

/// Records requests. Returns `answer` if it is set, and otherwise forwards them to the simulation.
#[derive(Debug)]
struct Recorder {
    world: World,
    answer: Option<Enqueued>,
    requests: Mutex<Vec<Request>>,
    open: Mutex<Vec<RangeRow>>,
}

/// Keeps a request in [`Recorder::open`] until it is answered or cancelled.
struct Open<'a> {
    recorder: &'a Recorder,
    range: RangeId,
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.recorder.open.lock().unwrap().retain(|row| row.range_id != self.range);
    }
}

#[async_trait]
impl ReplicateQueue for Recorder {
    async fn enqueue(
        &self,
        via: &Gateway,
        node: NodeId,
        range: RangeId,
        deadline: Duration,
    ) -> Result<Enqueued, PortError> {
        let row = ranges(&self.world).into_iter().find(|row| row.range_id == range).unwrap();
        let beside = self.open.lock().unwrap().clone();
        self.open.lock().unwrap().push(row.clone());
        let _open = Open { recorder: self, range };
        self.requests.lock().unwrap().push(Request { at: self.world.now(), range: row, beside });
        match &self.answer {
            Some(answer) => Ok(answer.clone()),
            None => self.world.ports().queue.unwrap().enqueue(via, node, range, deadline).await,
        }
    }
}

/// How the admin RPC treats our requests to move a range.
#[derive(Clone, Copy, PartialEq)]
enum Rpc {
    Works,
    AnswersWithoutMoving,
    IsMissing,
}

pub(crate) struct Run {
    pub(crate) world: World,
    operation: Operation,
    queue: Arc<Recorder>,
    began: Timestamp,
    added_before: u64,
    pub(crate) forecast_seconds: f64,
    warnings: Vec<String>,
}

impl Run {
    pub(crate) async fn new(world: &World, change: Change) -> Self {
        Self::with(world, change, Rpc::Works).await
    }

    async fn add_n4(world: &World, pace: Pace) -> Self {
        Self::new(world, Change::add(["n4"]).pace(pace)).await
    }

    /// Plans and begins a change on a copy of `world`, and records its requests to move ranges.
    async fn with(world: &World, change: Change, rpc: Rpc) -> Self {
        let world = world.fork();
        let cluster = Cluster::simulated(&world);
        let plan = cluster.plan_within(change.clone(), PATIENCE).await.unwrap();
        let forecast = cluster.review(change).await.unwrap().forecast.unwrap();

        let queue = Arc::new(Recorder {
            world: world.clone(),
            answer: (rpc == Rpc::AnswersWithoutMoving).then_some(Enqueued::Processed),
            requests: Mutex::default(),
            open: Mutex::default(),
        });
        let ports = Ports { queue: (rpc != Rpc::IsMissing).then(|| queue.clone() as _), ..world.ports() };

        let added_before = world.cluster().replicas_added();
        Self {
            warnings: plan.findings.iter().map(|finding| finding.check.clone()).collect(),
            operation: Operation::begin(plan.clone(), ports).await.unwrap(),
            forecast_seconds: forecast.duration.known().unwrap().as_secs_f64(),
            began: world.now(),
            added_before,
            queue,
            world,
        }
    }

    pub(crate) fn seconds(&self) -> f64 {
        self.world.now().duration_since(self.began).as_secs_f64()
    }

    /// Continues until `holds` is true, and returns the seconds since the start.
    async fn until(&mut self, holds: impl Fn(&Self) -> bool) -> f64 {
        while !holds(self) {
            if let Advance::Ended(end) = self.operation.advance(Duration::from_secs(3)).await {
                assert!(holds(self), "{end:?}");
            }
        }
        self.seconds()
    }

    async fn continue_briefly(&mut self) {
        let start = self.seconds();
        self.until(|run| run.seconds() > start).await;
    }

    async fn until_n4_has_replicas(&mut self, replicas: u64) -> f64 {
        self.until(|run| run.world.cluster().replica_count(NodeId(4)) >= replicas).await
    }

    /// Continues until n4 has 90 % of its share, which is three quarters of the ranges.
    async fn seconds_until_n4_is_filled(&mut self) -> f64 {
        let ranges = self.world.cluster().range_count() as u64;
        self.until_n4_has_replicas(ranges * 3 / 4 * 9 / 10).await
    }

    pub(crate) async fn finish(mut self) -> Self {
        let end = self.operation.run().await;
        assert!(matches!(end, End::Done(_)), "{end:?}");
        self
    }

    #[track_caller]
    fn assert_forecast_is_close(&self, pace: Pace) {
        self.assert_forecast_is_within(2.0, pace);
    }

    #[track_caller]
    fn assert_forecast_is_within(&self, highest: f64, pace: Pace) {
        let took = self.seconds();
        let forecast = self.forecast_seconds;
        assert!(
            (0.5..=highest).contains(&(forecast / took)),
            "{pace:?}: {forecast} s forecast, {took} s taken"
        );
    }

    fn time_until_first_request(&self) -> Option<jiff::SignedDuration> {
        self.queue.requests.lock().unwrap().first().map(|request| request.at.duration_since(self.began))
    }

    fn moves(&self) -> f64 {
        (self.world.cluster().replicas_added() - self.added_before) as f64
    }

    fn count_requests(&self, is_counted: impl Fn(&Request) -> bool) -> usize {
        self.queue.requests.lock().unwrap().iter().filter(|request| is_counted(request)).count()
    }

    fn requests(&self) -> usize {
        self.count_requests(|_| true)
    }

    /// Counts the requests for a range of `table` that were sent while another one for it was open.
    fn overlapping_requests(&self, table: &str) -> usize {
        self.count_requests(|request| {
            is_of_table(&request.range, table) && request.beside.iter().any(|open| is_of_table(open, table))
        })
    }

    pub(crate) fn series_requests(&self) -> usize {
        self.count_requests(|request| request.range.kind == RangeKind::TimeSeries)
    }

    pub(crate) async fn continue_for_seconds(&mut self, seconds: u64) {
        let until = self.world.now() + Duration::from_secs(seconds);
        while self.world.now() < until {
            if let Advance::Ended(_) = self.operation.advance(Duration::from_secs(3)).await {
                return;
            }
        }
    }

    fn ranges_on_n4(&self, table: &str) -> usize {
        let Rows::Stores(stores) =
            self.world.cluster().rows(&SimHost::numbered(1).address, &Query::Stores).unwrap().rows
        else {
            panic!()
        };
        let store = stores.iter().find(|row| row.node_id == NodeId(4)).unwrap().store_id;
        ranges(&self.world).iter().filter(|r| is_of_table(r, table) && r.replicas.contains(&store)).count()
    }
}

fn is_of_table(range: &RangeRow, table: &str) -> bool {
    range.table.as_deref() == Some(table)
}

#[derive(Clone, Copy, Debug)]
struct Balancing {
    seconds_to_fill: f64,
    moves: f64,
}

async fn add_n4_and_assert_forecast_holds(world: &World, pace: Pace) -> Balancing {
    let mut run = Run::add_n4(world, pace).await;
    let seconds_to_fill = run.seconds_until_n4_is_filled().await;
    let run = run.finish().await;

    run.assert_forecast_is_close(pace);
    Balancing { seconds_to_fill, moves: run.moves() }
}

/// At a faster pace than `Pace::Server`, an operation sends requests that make KWDB move ranges sooner.
#[tokio::test]
#[ignore = "slow"]
async fn faster_paces_fill_a_new_node_sooner_with_few_extra_moves() {
    let world = three_members_on_shared_cores(300);

    let server = add_n4_and_assert_forecast_holds(&world, Pace::Server).await;
    let tail = add_n4_and_assert_forecast_holds(&world, Pace::Tail).await;
    let full = add_n4_and_assert_forecast_holds(&world, Pace::Full).await;
    let results = [server, tail, full];

    // The requests fill n4 sooner, and may cost at most 30 % more moves.
    assert!(full.seconds_to_fill <= 0.25 * server.seconds_to_fill, "{results:?}");
    assert!(tail.seconds_to_fill < server.seconds_to_fill, "{results:?}");
    assert!(full.moves.max(tail.moves) <= 1.3 * server.moves, "{results:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn faster_pace_begins_its_requests_sooner() {
    let world = three_members(TableSize { ranges: 300, range_mib: 0 });
    let first_request_at =
        async |pace| Run::add_n4(&world, pace).await.finish().await.time_until_first_request();

    assert_eq!(first_request_at(Pace::Server).await, None);

    // `Full` sends requests from the start, and `Tail` only when few ranges are left or their movement slows
    // down.
    let full = first_request_at(Pace::Full).await.unwrap();
    let tail = first_request_at(Pace::Tail).await.unwrap();
    assert!(full < tail, "{full:#} against {tail:#}");
}

#[tokio::test]
async fn full_pace_applies_to_balancing_after_replace_and_members() {
    // n4 has few replicas, so that its successor gets most of its share by balancing.
    let join = Change::add(["n4"]).await_balance(false);
    let world = three_members(TableSize { ranges: 300, range_mib: 0 });
    let world = Run::new(&world, join).await.finish().await.world;

    for change in sweep([Change::replace(["n4"], ["n5"]), Change::members(["n1", "n2", "n3", "n4", "n5"])]) {
        let mut run = Run::new(&world, change.clone().pace(Pace::Full)).await;
        let is_balancing = |run: &Run| {
            let ledger = run.operation.ledger();
            ledger.plan.steps.get(ledger.cursor) == Some(&Step::AwaitBalance)
        };
        run.until(is_balancing).await;
        let requests_before = run.requests();

        let run = run.finish().await;
        assert!(run.requests() > requests_before + 10, "balancing must request many moves: {change:?}");
    }
}

/// Adds n4 without requests to move ranges (`Pace::Server`) and with them (`Pace::Full`), and sums the
/// results of four random worlds.
#[tokio::test]
async fn full_pace_does_not_do_much_worse_than_kwdb_alone_with_large_ranges() {
    let mut server_seconds = 0.0;
    let mut full_seconds = 0.0;
    let mut server_share = 0;
    let mut full_share = 0;

    for seed in sweep(1..=4) {
        let world = three_members_with_seed(seed, TableSize { ranges: 12, range_mib: 128 });
        let mut run = Run::add_n4(&world, Pace::Server).await;
        server_seconds += run.seconds_until_n4_is_filled().await;
        server_share += run.finish().await.ranges_on_n4("large");

        let mut run = Run::add_n4(&world, Pace::Full).await;
        full_seconds += run.seconds_until_n4_is_filled().await;
        full_share += run.finish().await.ranges_on_n4("large");
    }

    let figures = format!(
        "{full_seconds} s against {server_seconds} s, {full_share} large ranges against {server_share}"
    );
    println!("{figures}");

    // The full pace may take 20 % longer than KWDB alone, and give n4 20 % fewer large ranges.
    assert!(full_seconds <= 1.2 * server_seconds, "{figures}");
    assert!(full_share * 10 >= server_share * 8, "{figures}");
}

#[tokio::test]
async fn full_pace_requests_large_ranges_one_at_a_time() {
    let mut requests = 0;
    for seed in sweep(1..=4) {
        let world = three_members_with_seed(seed, TableSize { ranges: 12, range_mib: 128 });

        let run = Run::add_n4(&world, Pace::Full).await.finish().await;

        assert_eq!(run.overlapping_requests("large"), 0);
        requests += run.count_requests(|r| is_of_table(&r.range, "large"));
    }
    assert!(requests > 0, "the test needs requests for large ranges");
}

#[tokio::test]
async fn small_ranges_are_requested_one_at_a_time_if_a_low_rate_makes_their_copies_slow() {
    // At this rate, even a range of 4 MiB takes seconds to copy.
    let world = three_members(TableSize { ranges: 300, range_mib: 4 });
    world.cluster().set_setting(REBALANCE_RATE, "1MiB").unwrap();

    let mut run = Run::add_n4(&world, Pace::Full).await;
    run.until_n4_has_replicas(60).await;

    // This is the name of the only table, whatever its size.
    let table = "large";
    assert!(run.count_requests(|r| is_of_table(&r.range, table)) > 0);
    assert_eq!(run.overlapping_requests(table), 0);
}

#[tokio::test]
async fn forecast_of_a_scale_out_accounts_for_the_rebalance_rate() {
    let world = three_members(TableSize { ranges: 300, range_mib: 4 });
    world.cluster().set_setting(REBALANCE_RATE, "1MiB").unwrap();

    let run = Run::add_n4(&world, Pace::Full).await;

    // n4 gets three quarters of 300 ranges, at 4 s each, which makes 900 s.
    assert!(run.forecast_seconds > 900.0, "{} s", run.forecast_seconds);
}

/// Returns three members with 200 relational ranges, 60 ranges of the table `series`, and the spare host n4.
fn v3_1_with_both_kinds_of_ranges() -> World {
    let config = Config { version: "V3.1.0".to_owned(), ..Config::default() };
    let world = World::started_with(config, StartMode::MultiReplica, 3);
    world.add_host(SimHost::numbered(4));
    add_table(&world, "large", RangeKind::Relational, TableSize { ranges: 200, range_mib: 0 });
    add_table(&world, "series", RangeKind::TimeSeries, TableSize { ranges: 60, range_mib: 0 });
    world
}

impl Run {
    fn warns_of_a_smaller_time_series_share(&self) -> bool {
        self.warnings.contains(&"ts-pace".to_owned())
    }
}

/// At a faster pace than `Pace::Server`, an operation sends requests that make KWDB move ranges sooner.
/// Before V3.2, it does so only for relational ranges, which then take the place of time-series ones.
#[tokio::test]
#[ignore = "slow"]
async fn before_v3_2_only_the_full_pace_costs_a_new_node_much_of_its_time_series_share() {
    let world = v3_1_with_both_kinds_of_ranges();

    let server = Run::add_n4(&world, Pace::Server).await.finish().await;
    let tail = Run::add_n4(&world, Pace::Tail).await.finish().await;
    let full = Run::add_n4(&world, Pace::Full).await.finish().await;

    assert_eq!([&server, &tail, &full].map(Run::series_requests), [0, 0, 0]);
    assert!(full.requests() > 100, "most of the 200 relational ranges must be requested");

    // Of the share that KWDB alone gives n4, `Tail` (the default) keeps 90 %, and `Full` 40 %.
    let share = |run: &Run| run.ranges_on_n4("series");
    let shares = [&server, &tail, &full].map(share);
    assert!(share(&tail) * 100 >= share(&server) * 90, "{shares:?}");
    assert!(share(&full) * 100 >= share(&server) * 40, "{shares:?}");
}

#[tokio::test]
async fn before_v3_2_only_the_full_pace_warns_of_a_smaller_time_series_share() {
    let world = v3_1_with_both_kinds_of_ranges();

    assert!(!Run::add_n4(&world, Pace::Server).await.warns_of_a_smaller_time_series_share());
    assert!(!Run::add_n4(&world, Pace::Tail).await.warns_of_a_smaller_time_series_share());
    assert!(Run::add_n4(&world, Pace::Full).await.warns_of_a_smaller_time_series_share());
}

#[tokio::test]
async fn before_v3_2_forecast_of_a_scale_out_holds_at_every_pace() {
    let world = v3_1_with_both_kinds_of_ranges();

    for pace in sweep([Pace::Server, Pace::Tail, Pace::Full]) {
        let run = Run::add_n4(&world, pace).await.finish().await;
        // At the full pace, relational ranges take the place of time-series ones that the forecast waits for.
        run.assert_forecast_is_within(if pace == Pace::Full { 3.0 } else { 2.0 }, pace);
    }
}

#[tokio::test]
async fn new_node_gets_its_share_of_a_single_time_series_table() {
    for seed in sweep(1..=6) {
        let world = three_members_with_seed(seed, TableSize { ranges: 1, range_mib: 0 });
        add_table(&world, "series", RangeKind::TimeSeries, TableSize { ranges: 5, range_mib: 0 });
        for pace in [Pace::Tail, Pace::Full] {
            let run = Run::add_n4(&world, pace).await.finish().await;

            // Five ranges have 15 replicas, so an even share of four nodes is 3.75. n4 must get no less.
            assert!(run.ranges_on_n4("series") >= 4, "seed {seed}, {pace:?}: {}", run.ranges_on_n4("series"));
            assert!(!run.warns_of_a_smaller_time_series_share());
        }
    }
}

#[tokio::test]
async fn large_time_series_ranges_are_requested_one_at_a_time_whatever_the_rate() {
    let world = three_members(TableSize { ranges: 1, range_mib: 0 });
    add_table(&world, "series", RangeKind::TimeSeries, TableSize { ranges: 20, range_mib: 32 });

    let change = Change::add(["n4"]).pace(Pace::Full).rate("1GiB".parse().unwrap());
    let run = Run::new(&world, change).await.finish().await;
    assert!(run.series_requests() > 0);
    assert_eq!(run.overlapping_requests("series"), 0);
}

fn ranges_with_learners(world: &World) -> Vec<RangeRow> {
    ranges(world).into_iter().filter(|range| !range.learners.is_empty()).collect()
}

/// A learner is a replica that is still being copied. A request to move its range would interrupt the copy.
#[tokio::test]
async fn no_move_is_requested_for_a_range_with_a_learner() {
    // Small ranges are requested many at a time, and slow disks make their learners last.
    let mut config = Config::default();
    config.timings.snapshot_bytes_per_second = 256 << 10;
    let world = World::started_with(config, StartMode::MultiReplica, 3);
    world.add_host(SimHost::numbered(4));
    add_table(&world, "rows", RangeKind::Relational, TableSize { ranges: 40, range_mib: 1 });
    let mut run = Run::add_n4(&world, Pace::Full).await;

    let mut learners_seen = 0;
    while run.seconds() < 90.0 {
        let had_learners: Vec<_> =
            ranges_with_learners(&run.world).iter().map(|range| range.range_id).collect();
        let since = run.world.now();
        run.continue_briefly().await;

        // The operation gets two seconds to notice a learner.
        let interrupts_a_known_copy = |request: &Request| {
            had_learners.contains(&request.range.range_id)
                && request.at > since + Duration::from_secs(2)
                && !request.range.learners.is_empty()
        };
        assert_eq!(run.count_requests(interrupts_a_known_copy), 0);
        learners_seen += had_learners.len();
    }

    assert!(run.requests() > 10, "the test needs many requests");
    assert!(learners_seen > 30, "the test needs many learners: {learners_seen}");
}

#[tokio::test]
async fn no_move_is_requested_in_a_single_replica_cluster() {
    let world = World::started_with(Config::default(), StartMode::SingleReplica, 3);
    world.add_host(SimHost::numbered(4));
    add_table(&world, "rows", RangeKind::Relational, TableSize { ranges: 100, range_mib: 0 });

    let run = Run::add_n4(&world, Pace::Full).await.finish().await;

    assert_eq!(run.requests(), 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn no_move_is_requested_while_balancing_is_off() {
    let world = three_members_on_shared_cores(600);
    let mut run = Run::add_n4(&world, Pace::Full).await;
    run.until_n4_has_replicas(50).await;

    // So high a threshold switches balancing off. The operation gets two seconds to notice.
    run.world.cluster().set_setting(REBALANCE_THRESHOLD, "1000").unwrap();
    let switched_off_at = run.seconds();
    run.until(|run| run.seconds() > switched_off_at + 2.0).await;
    let before = run.requests();
    run.until(|run| run.seconds() > switched_off_at + 60.0).await;
    assert_eq!(run.requests(), before);

    // With balancing on again, requests continue, because n4 still lacks hundreds of replicas.
    run.world.cluster().reset_setting(REBALANCE_THRESHOLD).unwrap();
    assert!(run.finish().await.requests() > before + 100);
}

#[tokio::test]
async fn no_move_is_requested_after_a_pause_is_due() {
    let world = three_members(TableSize { ranges: 300, range_mib: 0 });
    let mut run = Run::add_n4(&world, Pace::Full).await;
    run.until_n4_has_replicas(30).await;

    let due = run.world.now() + Duration::from_secs(1);
    run.operation.canceller().suspend_at(due);
    let end = run.operation.run().await;

    assert!(matches!(&end, End::Stopped(stopped) if stopped.reason == StopReason::Suspended));

    assert!(run.requests() > 20, "the test needs many requests before the pause");
    let time_to_notice = Duration::from_secs(1);
    assert_eq!(run.count_requests(|r| r.at > due + time_to_notice), 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn no_move_is_requested_while_a_member_is_down() {
    let world = Layout { members: 5, kind: RangeKind::Relational, ranges: 600, range_mib: 0 }
        .settled_on_shared_cores();
    world.add_host(SimHost::numbered(6));
    let mut run = Run::new(&world, Change::add(["n6"]).pace(Pace::Full)).await;
    run.until(|run| run.requests() > 10).await;

    assert!(run.world.kill("n3"));
    let killed_at = run.seconds();
    // A dead node's liveness record takes some seconds to expire.
    run.until(|run| run.seconds() > killed_at + 20.0).await;
    let before = run.requests();
    run.until(|run| run.seconds() > killed_at + 50.0).await;
    assert_eq!(run.requests(), before);

    // Requests continue once n3 is back. `until` panics if the operation ends without them.
    assert!(run.world.restart("n3"));
    run.until(|run| run.requests() > before + 10).await;
}

/// The servers report each request to move a range as handled, but move nothing.
#[tokio::test]
#[ignore = "slow"]
async fn move_requests_stop_if_they_have_no_effect() {
    let world = three_members(TableSize { ranges: 600, range_mib: 0 });
    let change = Change::add(["n4"]).pace(Pace::Full);

    let run = Run::with(&world, change, Rpc::AnswersWithoutMoving).await.finish().await;

    // The requests end within a minute, although the scale-out takes much longer.
    let after_a_minute = run.began + Duration::from_secs(60);
    assert_eq!(run.count_requests(|request| request.at > after_a_minute), 0);
    assert!(run.seconds() > 300.0, "KWDB needs minutes at its own pace: {} s", run.seconds());

    // The operation first tries 16 ranges. If KWDB happens to move one of those by itself, the requests seem
    // to work, and one large batch follows.
    let first_round = 16;
    let three_quarters_of_the_ranges = 450;
    let requests = run.requests();
    assert!((first_round..=three_quarters_of_the_ranges).contains(&requests), "{requests}");
}

/// A faster pace works by requests to move ranges, which are sent through the admin RPC.
#[tokio::test]
async fn without_the_admin_rpc_the_pace_changes_nothing() {
    let world = three_members(TableSize { ranges: 100, range_mib: 0 });

    let mut seconds = Vec::new();
    for pace in [Pace::Server, Pace::Full] {
        let run = Run::with(&world, Change::add(["n4"]).pace(pace), Rpc::IsMissing).await;
        seconds.push(run.finish().await.seconds());
    }

    assert_eq!(seconds.first(), seconds.last());
}
