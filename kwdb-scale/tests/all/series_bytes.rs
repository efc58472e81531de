//! The size of time-series data in plans, in the progress, and at the end of a scale-out.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale::core::execute::{Ports, Progress};
use kwdb_scale::core::policy::TS_REBALANCE;
use kwdb_scale::core::ports::{FactSource, PortError, PortErrorKind, async_trait};
use kwdb_scale::core::rows::{Answer, MoveRow, Query, RangeKind, Rows};
use kwdb_scale::core::topology::{Address, StoreId};
use kwdb_scale::sim::{Config, SimHost, TableSpec, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Event, Forecast, NodeId, Pace};

use crate::large::Layout;

const COMPRESSION: u64 = 32;
const RANGE_MIB: u64 = 64;

/// A cluster whose only table has compressed time-series data.
struct SeriesCluster {
    members: u16,
    ranges: u32,
}

impl SeriesCluster {
    fn with_empty_host(self) -> World {
        let Self { members, ranges } = self;
        let world = Layout { members, kind: RangeKind::TimeSeries, ranges, range_mib: RANGE_MIB }.settled();
        world.cluster().set_series_compression(COMPRESSION.try_into().unwrap());
        world.add_host(SimHost::numbered(members + 1));
        world
    }
}

fn rows(world: &World, query: &Query) -> Rows {
    world.cluster().rows(&SimHost::numbered(1).address, query).unwrap().rows
}

fn store_of_n4(world: &World) -> StoreId {
    let Rows::Stores(stores) = rows(world, &Query::Stores) else { panic!() };
    stores.iter().find(|row| row.node_id == NodeId(4)).unwrap().store_id
}

fn ranges_on_n4(world: &World, kind: RangeKind) -> Vec<MoveRow> {
    let query = Query::Moves { stores: vec![store_of_n4(world)], ranges: Vec::new(), limit: u32::MAX };
    let Rows::Moves(ranges) = rows(world, &query) else { panic!() };
    ranges.into_iter().filter(|row| row.range.kind == kind).collect()
}

fn uncompressed_bytes_on_n4(world: &World, kind: RangeKind) -> u64 {
    ranges_on_n4(world, kind).iter().filter_map(|row| row.bytes).sum()
}

fn used_on_old_nodes(world: &World) -> u64 {
    let Rows::Stores(stores) = rows(world, &Query::Stores) else { panic!() };
    stores.iter().filter(|row| row.node_id != NodeId(4)).map(|row| row.used.unwrap()).sum()
}

/// The checks of the plan, of the start and of the mark each read the blocks, and so does the progress.
const BLOCK_QUERIES_OF_A_CHANGE: usize = 4;

/// What becomes of the queries for blocks, which measure the compressed size of time-series data.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Blocks {
    AreRead,
    Hang,
    AreUnsupported,
}

#[derive(Debug)]
struct Facts {
    inner: Arc<dyn FactSource>,
    blocks: Blocks,
    asked: Mutex<Vec<Query>>,
}

#[async_trait]
impl FactSource for Facts {
    fn seeds(&self) -> Vec<Address> {
        self.inner.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        self.asked.lock().unwrap().push(query.clone());
        match (self.blocks, query) {
            (Blocks::Hang, Query::Blocks(_)) => std::future::pending().await,
            (Blocks::AreUnsupported, Query::Blocks(_)) => {
                Err(PortError::new(PortErrorKind::Unsupported, "no such query"))
            }
            _ => self.inner.fetch(gateway, query).await,
        }
    }
}

impl Facts {
    fn take_count_of_block_queries(&self) -> usize {
        self.asked.lock().unwrap().drain(..).filter(|query| matches!(query, Query::Blocks(_))).count()
    }
}

async fn cluster_that_records_queries(world: &World, blocks: Blocks) -> (Cluster, Arc<Facts>) {
    let facts = Arc::new(Facts { inner: world.ports().facts, blocks, asked: Mutex::default() });
    let shared = facts.clone();
    let builder =
        ClusterBuilder::simulated(world).ports(move |ports| Ports { facts: shared.clone(), ..ports });
    (builder.build().await.unwrap(), facts)
}

async fn forecast(cluster: &Cluster, change: Change) -> Forecast {
    cluster.review(change).await.unwrap().forecast.unwrap()
}

/// Applies a change, and returns its events and its ending.
async fn apply(cluster: &Cluster, change: Change) -> (Vec<Progress>, String) {
    let operation = cluster.start(cluster.plan(change).await.unwrap()).await.unwrap();
    let mut events = operation.events();
    let mut seen = Vec::new();
    while let Some(event) = events.next().await {
        if let Event::Progress { progress, .. } = event {
            seen.push(progress);
        }
    }
    (seen, operation.wait().await.unwrap().lines().join("\n"))
}

struct ReportedBytes {
    last_total: u64,
    began_as_upper_bound: bool,
}

fn reported_series_bytes(events: &[Progress]) -> ReportedBytes {
    let mut reports = events.iter().filter_map(|event| match event {
        Progress::TimeSeriesBytes { of, is_upper_bound, .. } => Some((*of, *is_upper_bound)),
        _ => None,
    });
    let (first_total, began_as_upper_bound) = reports.next().unwrap();
    let last_total = reports.next_back().map_or(first_total, |(total, _)| total);
    ReportedBytes { last_total, began_as_upper_bound }
}

#[track_caller]
fn assert_near(found: u64, expected: u64) {
    assert!(found.abs_diff(expected) <= expected / 10, "{found} instead of {expected}");
}

#[tokio::test]
#[ignore = "slow"]
async fn plan_gives_the_bytes_that_are_sent_for_each_kind() {
    // The larger cluster is measured by a sample.
    for ranges in [20, 1500] {
        let world = SeriesCluster { members: 4, ranges }.with_empty_host();
        let forecast = forecast(&Cluster::simulated(&world), Change::remove(["n4"])).await;

        let series = uncompressed_bytes_on_n4(&world, RangeKind::TimeSeries) / COMPRESSION;
        assert_near(*forecast.time_series_bytes.known().unwrap(), series);
        assert_near(
            *forecast.relational_bytes.known().unwrap(),
            uncompressed_bytes_on_n4(&world, RangeKind::Relational),
        );
        assert!(!forecast.is_upper_bound, "{forecast}");
    }
}

/// Time-series data is sent compressed. A query for its blocks measures that size.
#[tokio::test]
async fn progress_gives_the_bytes_that_are_sent_without_measuring_them_in_each_poll() {
    let world = SeriesCluster { members: 4, ranges: 40 }.with_empty_host();
    let sent = uncompressed_bytes_on_n4(&world, RangeKind::TimeSeries) / COMPRESSION;
    let (cluster, facts) = cluster_that_records_queries(&world, Blocks::AreRead).await;

    let (events, _) = apply(&cluster, Change::remove(["n4"])).await;

    let reported = reported_series_bytes(&events);
    assert_near(reported.last_total, sent);
    assert!(!reported.began_as_upper_bound);
    assert_eq!(facts.take_count_of_block_queries(), BLOCK_QUERIES_OF_A_CHANGE);
}

/// The compressed size of time-series data comes from a query for its storage blocks. If that query hangs or
/// is unsupported, no reader tries it again, and they report "at most" the
/// uncompressed size.
#[tokio::test(start_paused = true)]
async fn size_is_an_upper_bound_if_the_blocks_cannot_be_read() {
    for blocks in [Blocks::Hang, Blocks::AreUnsupported] {
        let world = SeriesCluster { members: 4, ranges: 40 }.with_empty_host();
        let (cluster, facts) = cluster_that_records_queries(&world, blocks).await;

        let forecast = forecast(&cluster, Change::remove(["n4"])).await;
        assert!(forecast.to_string().starts_with("moves at most "), "{blocks:?}: {forecast}");
        assert_near(
            *forecast.time_series_bytes.known().unwrap(),
            uncompressed_bytes_on_n4(&world, RangeKind::TimeSeries),
        );
        assert_eq!(facts.take_count_of_block_queries(), 2, "the checks and the forecast");

        let (events, _) = apply(&cluster, Change::remove(["n4"])).await;
        assert!(reported_series_bytes(&events).began_as_upper_bound, "{blocks:?}");
        assert_eq!(facts.take_count_of_block_queries(), BLOCK_QUERIES_OF_A_CHANGE, "{blocks:?}");
    }
}

/// Only queries for blocks give the compressed size of time-series data. They would work here, but a repair
/// sends none, and reports the uncompressed size as an upper bound.
#[tokio::test]
async fn repair_does_not_wait_for_measurements() {
    let world = SeriesCluster { members: 4, ranges: 40 }.with_empty_host();
    world.kill("n4");
    let until_seen_down = Duration::from_secs(30);
    world.advance(until_seen_down);
    let (cluster, facts) = cluster_that_records_queries(&world, Blocks::AreRead).await;

    assert!(forecast(&cluster, Change::remove(["n4"]).gone()).await.is_upper_bound);
    let (events, _) = apply(&cluster, Change::remove(["n4"]).gone()).await;

    assert!(reported_series_bytes(&events).began_as_upper_bound);
    assert_eq!(facts.take_count_of_block_queries(), 0);
}

#[tokio::test]
async fn scale_out_ends_with_the_shares_of_time_series_data() {
    let world = SeriesCluster { members: 3, ranges: 20 }.with_empty_host();
    let (_, ending) = apply(&Cluster::simulated(&world), Change::add(["n4"]).pace(Pace::Full)).await;

    // In the ending, "n4 75 % / 25 %" would mean that n4 has replicas of 75 % of the time-series bytes, and
    // the leases of 25 %. All 20 ranges have the same size.
    let held = ranges_on_n4(&world, RangeKind::TimeSeries);
    let led = held.iter().filter(|row| row.lease_store == Some(store_of_n4(&world))).count();
    let percent_per_range = 5;
    let shares = format!("n4 {} % / {} %", held.len() * percent_per_range, led * percent_per_range);
    assert!(ending.contains(&shares), "{ending}");
    assert!(ending.contains("send clients to n4"), "{ending}");
}

#[tokio::test]
async fn scale_out_ends_by_saying_when_kwdb_frees_the_space_of_moved_ranges() {
    let world = SeriesCluster { members: 3, ranges: 20 }.with_empty_host();
    let (_, ending) = apply(&Cluster::simulated(&world), Change::add(["n4"]).pace(Pace::Full)).await;

    // The old nodes keep the files of the moved ranges. The ending says when KWDB deletes those, and never
    // advises a manual vacuum, which can erase rows.
    assert!(ending.contains("up to 11 days"), "{ending}");
    assert!(!ending.contains("VACUUM"), "{ending}");
}

const SMALL_DISK_GIB: u64 = 20;
const AMPLE_DISK_GIB: u64 = 2000;

/// Adds n4 to three members with 20 equal time-series ranges, and one that is 100 times as large.
async fn ending_of_scale_out_with_one_huge_range(disk_gib: u64) -> String {
    let config = Config { seed: 1, store_capacity: disk_gib << 30, store_foreign: 0, ..Config::default() };
    let world = Layout { members: 3, kind: RangeKind::TimeSeries, ranges: 20, range_mib: RANGE_MIB }
        .settled_with(config);
    world.cluster().set_series_compression(COMPRESSION.try_into().unwrap());
    world.add_host(SimHost::numbered(4));

    let table = TableSpec::new("plant", "huge", 1);
    let bytes_per_range = (100 * RANGE_MIB) << 20;
    let table = TableSpec { kind: RangeKind::TimeSeries, bytes_per_range, ..table };
    world.cluster().create_table(table).unwrap();
    let (_, ending) = apply(&Cluster::simulated(&world), Change::add(["n4"]).pace(Pace::Full)).await;
    ending
}

#[tokio::test]
async fn shares_of_time_series_data_count_bytes_and_not_ranges() {
    for disk_gib in [SMALL_DISK_GIB, AMPLE_DISK_GIB] {
        let ending = ending_of_scale_out_with_one_huge_range(disk_gib).await;

        // The ending gives each node's shares as "held % / led %". The huge range is 100 times each of the
        // 20 others, so the node that leads it leads at least 100 / 120 = 83 % of the bytes.
        let some_node_leads = |percent: u32| ending.contains(&format!("% / {percent} %"));
        assert!((83..=100).any(some_node_leads), "{ending}");
    }
}

/// The nodes with the huge range hold far more bytes than the others. The last lines of the scale-out (its
/// "ending") give advice only if that excess is a noticeable part of a disk.
#[tokio::test]
async fn uneven_shares_of_bytes_get_advice_only_if_the_disks_are_small() {
    let on_small_disks = ending_of_scale_out_with_one_huge_range(SMALL_DISK_GIB).await;
    let on_ample_disks = ending_of_scale_out_with_one_huge_range(AMPLE_DISK_GIB).await;

    assert!(on_small_disks.contains("Even out bytes by hand"), "{on_small_disks}");
    assert!(!on_ample_disks.contains("Even out bytes by hand"), "{on_ample_disks}");
}

#[tokio::test]
async fn simulated_node_frees_the_files_of_moved_ranges_only_after_the_set_time() {
    let kept_for = Duration::from_hours(2);
    let world = SeriesCluster { members: 3, ranges: 20 }.with_empty_host();
    world.cluster().keep_series_files(kept_for);
    let before = used_on_old_nodes(&world);

    apply(&Cluster::simulated(&world), Change::add(["n4"]).pace(Pace::Full)).await;
    world.advance(kept_for / 2);
    let moved = uncompressed_bytes_on_n4(&world, RangeKind::TimeSeries);
    assert!(moved > 0);

    // The space counts as freed once the old nodes have shrunk by half of the moved bytes.
    assert!(used_on_old_nodes(&world) > before - moved / 2);

    world.advance(kept_for);
    assert!(used_on_old_nodes(&world) < before - moved / 2);
}

/// After time-series ranges have moved, the ending says that their old nodes free the disk space only later.
/// That note must be missing if none has moved.
#[tokio::test]
async fn ending_does_not_speak_of_space_if_no_time_series_range_has_moved() {
    let world = SeriesCluster { members: 3, ranges: 20 }.with_empty_host();

    // Switch the balancing of time-series ranges off, so that n4 gets none.
    world.cluster().set_setting(TS_REBALANCE, "false").unwrap();
    let (_, ending) = apply(&Cluster::simulated(&world), Change::add(["n4"])).await;

    // "0 % / 0 %" are the shares of the time-series bytes that n4 holds, and that it leads.
    assert!(ending.contains("n4 0 % / 0 %"), "{ending}");
    assert!(!ending.contains("space"), "{ending}");
}

#[tokio::test]
async fn ending_is_silent_without_time_series_data() {
    let world = Layout { members: 3, kind: RangeKind::Relational, ranges: 20, range_mib: 1 }.settled();
    world.add_host(SimHost::numbered(4));
    let (_, ending) = apply(&Cluster::simulated(&world), Change::add(["n4"])).await;

    // With such data, it would give each node's share, and advise sending clients to n4.
    assert!(!ending.contains("time-series"), "{ending}");
    assert!(!ending.contains("clients"), "{ending}");
}
