//! Compares forecasts with the duration of operations on the virtual clock, and with recorded runs of a real
//! KWDB.

use std::time::Duration;

use jiff::SignedDuration;
use kwdb_scale_core::execute::{End, Operation};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::forecast::{Forecast, Former, Measured, forecast};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::{Goal, NodeRef, Options, Pace, Request};
use kwdb_scale_core::rows::{Query, RangeKind, Rows, StoreRow};
use kwdb_scale_core::topology::{NodeId, StartMode, StoreId};
use kwdb_scale_sim::memory::{SimHost, World};
use kwdb_scale_sim::model::{Config, TableSpec};

use crate::model_support::SYSTEM_RANGES;
use crate::planning::plan;

const MIB: u64 = 1 << 20;
const TIME_TO_SETTLE: Duration = Duration::from_hours(4);
const NO_MEASUREMENTS: Option<&Measured> = None;

/// The size of a cluster and of its table. With zero ranges, there is no table.
struct Size {
    nodes: u16,
    ranges: u32,
    bytes_per_range: u64,
}

fn settled_world(config: Config, Size { nodes, ranges, bytes_per_range }: Size) -> World {
    let config = Config { store_capacity: 1 << 42, ..config };
    let world = World::started_with(config, StartMode::MultiReplica, nodes);
    if ranges > 0 {
        let table = TableSpec { bytes_per_range, ..TableSpec::new("app", "kv", ranges) };
        world.cluster().create_table(table).unwrap();
    }

    // The cluster is settled once no replica has moved for an hour.
    loop {
        let moved = world.cluster().replicas_added();
        world.advance(Duration::from_hours(1));
        if world.cluster().replicas_added() == moved {
            break;
        }
    }
    world
}

fn settled_world_without_table(nodes: u16) -> World {
    settled_world(Config::default(), Size { nodes, ranges: 0, bytes_per_range: 0 })
}

async fn plan_scale_in(world: &World, leaving: &[u32], pace: Pace) -> (Observation, Plan) {
    let nodes = leaving.iter().map(|node| NodeRef::Id(NodeId(*node))).collect();
    let request = Request {
        operation: Goal::ScaleIn { nodes },
        inventory: world.inventory(),
        options: Options { pace, ..Options::default() },
    };
    let observation = world.ports().observe(&request).await.unwrap();
    let plan = plan(&world.ports(), &observation, &request, &Policy::default()).await.unwrap();
    (observation, plan)
}

/// Runs the plan. Returns its duration in seconds, and the measurements from its journal.
async fn run_and_measure(world: &World, plan: Plan) -> (f64, Former) {
    let ports = world.ports();
    let journal = ports.journal.clone();
    let began = world.now();
    let end = Operation::begin(plan, ports).await.unwrap().run().await;
    assert!(matches!(end, End::Done(_)), "{end:?}");
    let took = world.now().duration_since(began).as_secs_f64();
    (took, Former::of(&journal.records().await.unwrap()).unwrap())
}

fn forecast_seconds(forecast: &Forecast) -> f64 {
    forecast.duration.known().unwrap().as_secs_f64()
}

#[track_caller]
fn assert_within_factor_of_two(predicted: f64, took: f64, what: &str) {
    assert!((0.5..=2.0).contains(&(predicted / took)), "{what}: {predicted} s predicted, {took} s taken");
}

/// Simulated nodes move requested ranges up to twice as fast as the real ones that the forecast describes.
#[track_caller]
fn assert_fits_simulation(predicted: f64, took: f64, what: &str) {
    assert!((0.5..=2.5).contains(&(predicted / took)), "{what}: {predicted} s predicted, {took} s taken");
}

#[tokio::test]
#[ignore = "slow"]
async fn scale_in_duration_is_close_to_the_forecast() {
    for (nodes, ranges, mib_per_range, pace) in [
        (5, 0, 1, Pace::Tail),
        (4, 40, 1, Pace::Tail),
        (6, 600, 1, Pace::Tail),
        (4, 600, 1, Pace::Server),
        (5, 1500, 1, Pace::Full),
        (6, 200, 64, Pace::Tail),
        (4, 200, 512, Pace::Tail),
    ] {
        let world =
            settled_world(Config::default(), Size { nodes, ranges, bytes_per_range: mib_per_range * MIB });
        let last_node = u32::from(nodes);
        let (observation, plan) = plan_scale_in(&world, &[last_node], pace).await;

        let forecast = forecast(&observation, &plan, NO_MEASUREMENTS);
        let (took, _) = run_and_measure(&world, plan).await;

        assert_fits_simulation(
            forecast_seconds(&forecast),
            took,
            &format!("{nodes} nodes, {ranges} ranges of {mib_per_range} MiB, {pace:?}"),
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn forecast_fits_two_nodes_removed_together() {
    for seed in 1..=15 {
        let config = Config { seed, ..Config::default() };
        let world = settled_world(config, Size { nodes: 6, ranges: 600, bytes_per_range: MIB });
        let (observation, plan) = plan_scale_in(&world, &[5, 6], Pace::Tail).await;

        let forecast = forecast(&observation, &plan, NO_MEASUREMENTS);
        let (took, _) = run_and_measure(&world, plan).await;

        assert_fits_simulation(forecast_seconds(&forecast), took, &format!("seed {seed}"));
    }
}

async fn remove_node_6_slower_than_forecast(world: &World) -> Former {
    let (observation, plan) = plan_scale_in(world, &[6], Pace::Tail).await;
    let first = forecast_seconds(&forecast(&observation, &plan, NO_MEASUREMENTS));
    let (took, former) = run_and_measure(world, plan).await;
    assert!(first * 2.0 < took, "{first} s predicted, {took} s taken: the forecast must be too short");
    assert_eq!(Some(&former.replicas), observation.nodes[&NodeId(6)].replicas.known());
    former
}

/// This cluster copies data eight times slower than its settings allow, so the forecast for removing node 6
/// is far too short. The forecast for node 5 gets the measurements of that removal, and must be about right.
#[tokio::test]
#[ignore = "slow"]
async fn forecast_uses_the_speed_of_an_earlier_removal_only_if_it_is_similar() {
    let mut config = Config::default();
    config.timings.snapshot_bytes_per_second = 2 * MIB;
    let world = settled_world(config, Size { nodes: 6, ranges: 200, bytes_per_range: 64 * MIB });

    let earlier = remove_node_6_slower_than_forecast(&world).await;

    world.advance(TIME_TO_SETTLE);
    let (observation, plan) = plan_scale_in(&world, &[5], Pace::Tail).await;
    let second = forecast(&observation, &plan, Some(&Measured::by(vec![earlier.clone()])));
    // The basis names the earlier removal by its date, whose year begins with "20".
    assert!(second.basis.starts_with("the removal of 20"), "{}", second.basis);
    assert_dissimilar_removals_are_ignored(&observation, &plan, &earlier);

    let (took, _) = run_and_measure(&world, plan).await;
    assert_within_factor_of_two(forecast_seconds(&second), took, "the second removal");
}

fn assert_dissimilar_removals_are_ignored(observation: &Observation, plan: &Plan, former: &Former) {
    let forecast_with_edited = |edit: &dyn Fn(&mut Former)| {
        let mut other = former.clone();
        edit(&mut other);
        forecast(observation, plan, Some(&Measured::by(vec![other])))
    };
    let without_history = forecast(observation, plan, NO_MEASUREMENTS);
    assert_eq!(forecast_with_edited(&|former| former.replicas = 3), without_history);
    assert_eq!(forecast_with_edited(&|former| former.pace = Pace::Full), without_history);
}

/// Each row is a removal that was timed on a real V3.2.1 with little data. The forecast for a simulated cluster of
/// the same size must be within a factor of two. `ranges` includes the system ranges.
#[tokio::test]
#[ignore = "slow"]
async fn forecast_matches_recorded_runs_of_a_real_kwdb() {
    let bytes_per_range = 1000;

    for (nodes, leaving, ranges, pace, recorded_seconds) in [
        (4, &[4][..], 657, Pace::Server, 1074.5),
        (4, &[4], 657, Pace::Full, 102.2),
        (4, &[3], 457, Pace::Server, 781.5),
        (6, &[5], 657, Pace::Server, 699.4),
        (5, &[5], 657, Pace::Server, 825.7),
        (6, &[5, 6], 657, Pace::Server, 786.8),
        (5, &[5], 97, Pace::Tail, 33.0),
        (5, &[5], 357, Pace::Tail, 43.9),
        (4, &[4], 357, Pace::Tail, 86.5),
    ] {
        let world =
            settled_world(Config::default(), Size { nodes, ranges: ranges - SYSTEM_RANGES, bytes_per_range });
        let (observation, plan) = plan_scale_in(&world, leaving, pace).await;

        let forecast = forecast(&observation, &plan, NO_MEASUREMENTS);

        assert_within_factor_of_two(
            forecast_seconds(&forecast),
            recorded_seconds,
            &format!("{leaving:?} of {nodes} nodes, {ranges} ranges, {pace:?}"),
        );
    }
}

/// A forecast learns from earlier removals. A real V3.2.1 took 34 s to empty one of six nodes, and then 28 s
/// to remove one of five, where half of the node's replicas are dropped instead of copied. Given the first
/// figure, the forecast must come near the second.
#[tokio::test]
async fn forecast_from_an_earlier_removal_allows_for_dropped_replicas() {
    let world = settled_world(Config::default(), Size { nodes: 6, ranges: 40, bytes_per_range: 1000 });
    let (_, first_plan) = plan_scale_in(&world, &[6], Pace::Tail).await;
    let (_, mut first_removal) = run_and_measure(&world, first_plan).await;
    // Use the real time.
    first_removal.took = SignedDuration::from_secs(34);
    world.advance(Duration::from_hours(1));

    let (observation, plan) = plan_scale_in(&world, &[5], Pace::Tail).await;
    let forecast = forecast(&observation, &plan, Some(&Measured::by(vec![first_removal])));

    assert!(forecast.basis.starts_with("the removal of"), "{forecast}");
    let recorded_seconds = 28.0;
    assert_within_factor_of_two(forecast_seconds(&forecast), recorded_seconds, "the second removal");
}

/// Each row is a removal of one node that was timed on a lab. The lab's `--speed` makes the servers' clocks
/// run that many times faster, but not the waits of `kwscale`. The forecast must allow for that.
#[tokio::test]
#[ignore = "slow"]
async fn forecast_matches_recorded_runs_of_sped_up_labs() {
    for (nodes, ranges, speed, pace, recorded_seconds) in [
        (4, 400, 20.0, Pace::Tail, 20.1),
        (5, 400, 20.0, Pace::Tail, 14.8),
        (4, 200, 5.0, Pace::Tail, 38.9),
        (4, 400, 100.0, Pace::Tail, 6.4),
        (5, 400, 20.0, Pace::Server, 23.8),
        (5, 200, 5.0, Pace::Full, 7.6),
    ] {
        let world = settled_world(Config::default(), Size { nodes, ranges, bytes_per_range: 1000 });
        let last_node = u32::from(nodes);
        let (observation, mut plan) = plan_scale_in(&world, &[last_node], pace).await;
        // Use the policy of a lab's configuration file.
        plan.policy.stays_down = SignedDuration::from_millis(500);
        plan.policy.sample_spacing = SignedDuration::from_secs(2);

        let forecast = forecast(&observation, &plan, Some(&Measured::default().with_clock(speed)));
        assert_within_factor_of_two(
            forecast_seconds(&forecast),
            recorded_seconds,
            &format!("{nodes} nodes, {ranges} ranges, speed {speed}, {pace:?}"),
        );
    }
}

fn edit_stores(observation: &mut Observation, node: NodeId, edit: impl Fn(&mut StoreRow)) {
    for store in observation.nodes.get_mut(&node).unwrap().stores.values_mut() {
        edit(&mut store.status);
    }
}

/// Plans to remove one of four nodes, whose data is all relational.
async fn plan_removal_of_node_4() -> (Observation, Plan) {
    let world = settled_world(Config::default(), Size { nodes: 4, ranges: 200, bytes_per_range: 64 * MIB });
    plan_scale_in(&world, &[4], Pace::Tail).await
}

fn bytes_used_on(observation: &Observation, node: NodeId) -> u64 {
    observation.nodes[&node].stores.values().next().unwrap().status.used.unwrap()
}

#[tokio::test]
async fn without_time_series_tables_all_bytes_of_the_leaving_node_count_as_relational() {
    let (observation, plan) = plan_removal_of_node_4().await;

    let estimate = forecast(&observation, &plan, NO_MEASUREMENTS);

    let used_on_n4 = bytes_used_on(&observation, NodeId(4));
    assert_eq!(
        (&estimate.bytes, &estimate.relational_bytes),
        (&Fact::Known(used_on_n4), &Fact::Known(used_on_n4))
    );
    assert_eq!(estimate.time_series_bytes, Fact::Known(0));
}

#[tokio::test]
async fn forecast_shows_bytes_duration_and_fullest_disk_in_two_lines() {
    let (observation, plan) = plan_removal_of_node_4().await;
    let used_on_n4 = bytes_used_on(&observation, NodeId(4));

    let text = forecast(&observation, &plan, NO_MEASUREMENTS).to_string();

    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 2, "{text}");
    let max_columns = 100;
    assert!(lines.iter().all(|line| line.len() <= max_columns), "{text}");
    let size = kwdb_scale_core::words::size(used_on_n4);
    assert!(lines[0].starts_with(&format!("moves {size} of relational data; ")), "{text}");
    assert!(lines[0].ends_with(" % full"), "{text}");
    assert!(lines[1].starts_with("takes about "), "{text}");
}

#[tokio::test]
async fn forecast_survives_a_json_round_trip() {
    let (observation, plan) = plan_removal_of_node_4().await;
    let estimate = forecast(&observation, &plan, NO_MEASUREMENTS);

    let json = serde_json::to_string(&estimate).unwrap();
    assert_eq!(serde_json::from_str::<Forecast>(&json).unwrap(), estimate);
}

#[tokio::test]
async fn forecast_names_the_member_with_the_fullest_disk() {
    let (mut observation, plan) = plan_removal_of_node_4().await;
    let used_on_n4 = bytes_used_on(&observation, NodeId(4));
    edit_stores(&mut observation, NodeId(2), |row| {
        // The disk is 79.5 % full, and so large that the moved data hardly counts.
        row.capacity = Some(1000 * used_on_n4);
        row.available = Some((1000 - 795) * used_on_n4);
    });

    let full = forecast(&observation, &plan, NO_MEASUREMENTS);

    let fullest = full.fullest.known().unwrap();
    assert_eq!((fullest.node, fullest.percent), (NodeId(2), 80), "{full}");
}

#[tokio::test]
async fn size_is_unknown_if_the_leaving_node_reports_zero_bytes() {
    let (mut observation, plan) = plan_removal_of_node_4().await;
    edit_stores(&mut observation, NodeId(4), |row| row.used = Some(0));

    let with_zero_bytes = forecast(&observation, &plan, NO_MEASUREMENTS);

    assert_eq!(
        with_zero_bytes.bytes.why_unknown(),
        Some("n4 reports 0 bytes, as it does if its store is a symbolic link")
    );
}

#[tokio::test]
async fn forecast_is_unknown_if_the_leaving_node_has_just_started() {
    let (mut observation, plan) = plan_removal_of_node_4().await;
    // Node 4 has started at the moment of its last report, which has no size yet.
    edit_stores(&mut observation, NodeId(4), |row| row.used = Some(0));
    edit_stores(&mut observation, NodeId(4), |row| row.started_at = row.updated_at);

    let just_started = forecast(&observation, &plan, NO_MEASUREMENTS);

    for why in [
        just_started.bytes.why_unknown(),
        just_started.duration.why_unknown(),
        just_started.fullest.why_unknown(),
    ] {
        assert_eq!(why, Some("n4 started less than a minute ago"));
    }
    let expected = r"moves data of unknown size, because n4 started less than a minute ago
takes an unknown time
";
    assert_eq!(just_started.to_string(), expected);
}

fn four_nodes_with_a_time_series_table() -> World {
    let world = settled_world_without_table(4);
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("tsdb", "t", 40) };
    world.cluster().create_table(table).unwrap();
    world.advance(TIME_TO_SETTLE);
    world
}

/// The size of time-series data comes from an inspection of the disks, which this observation lacks.
#[tokio::test]
async fn time_series_size_is_unknown_if_the_disks_were_not_inspected() {
    let world = four_nodes_with_a_time_series_table();

    let (observation, plan) = plan_scale_in(&world, &[4], Pace::Tail).await;
    let estimate = forecast(&observation, &plan, NO_MEASUREMENTS);

    // The total is known, but not how it divides into relational and time-series data.
    assert!(estimate.bytes.known().is_some(), "{estimate:?}");
    assert!(estimate.relational_bytes.known().is_none(), "{estimate:?}");
    let start_of_reason = "time-series: unknown, because the disks of n4 were not measured";
    assert!(estimate.to_string().contains(start_of_reason), "{estimate}");
}

#[tokio::test]
async fn forecast_fits_the_duration_of_moving_time_series_ranges() {
    let world = four_nodes_with_a_time_series_table();
    let (observation, plan) = plan_scale_in(&world, &[4], Pace::Tail).await;

    let estimate = forecast(&observation, &plan, NO_MEASUREMENTS);
    let (took, _) = run_and_measure(&world, plan).await;
    assert_within_factor_of_two(forecast_seconds(&estimate), took, "time-series ranges");
}

/// When one of five nodes leaves, ranges with five replicas drop its replica instead of moving it.
#[tokio::test]
async fn forecast_excludes_replicas_that_are_dropped_instead_of_moved() {
    let world = settled_world_without_table(5);
    let (mut observation, plan) = plan_scale_in(&world, &[5], Pace::Tail).await;

    // Keep only the ranges with a replica on every store. They shrink, so nothing is copied.
    let stores: Vec<StoreId> =
        observation.nodes.values().flat_map(|node| node.stores.keys().copied()).collect();
    if let Fact::Known(ranges) = &mut observation.ranges {
        ranges.retain(|range| range.replicas.len() == stores.len());
        assert!(!ranges.is_empty());
    }

    let estimate = forecast(&observation, &plan, NO_MEASUREMENTS);
    assert_eq!((estimate.replicas, estimate.bytes), (Fact::Known(0), Fact::Known(0)));
}

fn measure_store_sizes(world: &World) -> Measured {
    let mut measured = Measured::default();
    let answer = world.cluster().rows(&SimHost::numbered(1).address, &Query::Sizes).unwrap();
    let Rows::Sizes(sizes) = answer.rows else { panic!() };
    measured.sizes = sizes;
    measured
}

#[tokio::test]
async fn forecast_counts_replica_bytes_rather_than_disk_usage() {
    let world = settled_world_without_table(4);
    let table = TableSpec {
        kind: RangeKind::TimeSeries,
        bytes_per_range: 8 * MIB,
        ..TableSpec::new("tsdb", "t", 12)
    };
    world.cluster().create_table(table).unwrap();
    world.add_host(SimHost::numbered(5));
    world.advance(TIME_TO_SETTLE);

    // KWDB reports the size of a store's replicas as its logical bytes.
    let measured = measure_store_sizes(&world);
    let sizes_of_node_4 = &measured.sizes[3];
    let replica_bytes = sizes_of_node_4.logical_bytes.unwrap();
    // The stores also hold files that are not copied.
    let disk_usage = 3 * replica_bytes;

    let nodes = vec![NodeRef::Id(NodeId(4))];
    for operation in
        [Goal::ScaleIn { nodes: nodes.clone() }, Goal::Replace { nodes, hosts: vec!["n5".into()] }]
    {
        let request = Request { operation, inventory: world.inventory(), options: Options::default() };
        let mut observation = world.ports().observe(&request).await.unwrap();
        for store in observation.nodes.values_mut().flat_map(|node| node.stores.values_mut()) {
            store.status.used = Some(disk_usage);
        }

        let plan = plan(&world.ports(), &observation, &request, &Policy::default()).await.unwrap();
        let bytes = *forecast(&observation, &plan, Some(&measured)).bytes.known().unwrap();
        let far_below_disk_usage = disk_usage / 2;
        assert!((replica_bytes..=far_below_disk_usage).contains(&bytes), "{bytes} of {replica_bytes}");
    }
}
