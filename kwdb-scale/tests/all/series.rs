//! Changes of clusters with time-series tables.

use std::time::Duration;

use kwdb_scale::core::policy::TS_DEAD_REBALANCE;
use kwdb_scale::core::rows::RangeKind;
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Config, SimHost, TableSpec, World};
use kwdb_scale::{Change, Cluster, NodeId, Pace, Redistribution, Severity};
use kwdb_scale_sim::model::ZoneTarget;

use crate::large::Layout;
use crate::spread::Run;
use crate::switches::Switches as _;

/// A cluster with small time-series tables. KWDB creates five ranges for each.
struct SeriesCluster {
    release: &'static str,
    members: u16,
    tables: u32,
}

impl SeriesCluster {
    fn with_empty_host(self) -> World {
        let Self { release, members, tables } = self;
        let world = World::started_with(Config::release(release), StartMode::MultiReplica, members);
        for table in 0..tables {
            let spec =
                TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("ts", &format!("t{table}"), 5) };
            world.cluster().create_table(spec).unwrap();
        }
        world.add_host(SimHost::numbered(members + 1));
        world.advance(Duration::from_secs(1800));
        world
    }
}

async fn removal_warns(world: &World, check: &str) -> bool {
    let plan = Cluster::simulated(world).plan(Change::remove(["n4"])).await.unwrap();
    plan.findings.iter().any(|finding| finding.check == check)
}

/// `ts.dedup.rule` says what KWDB does with duplicate time-series rows. If it keeps them, moving a range can
/// double rows.
#[tokio::test]
async fn change_whose_moves_would_double_rows_is_refused_unless_that_is_accepted() {
    let world = SeriesCluster { release: "V3.2.1", members: 4, tables: 1 }.with_empty_host();
    world.cluster().set_setting("ts.dedup.rule", "keep.experimental").unwrap();

    assert_refuses_only_what_is_not_accepted_or_urgent(&world, "ts-duplicates").await;
}

/// A killed rewrite leaves this setting on.
#[tokio::test]
async fn change_is_refused_while_queries_could_read_its_empty_replicas() {
    let world = SeriesCluster { release: "V3.2.1", members: 4, tables: 1 }.with_empty_host();
    world.cluster().set_setting("kv.kvserver.qps_ts_follower_read_threshold", "0.000001").unwrap();

    assert_refuses_only_what_is_not_accepted_or_urgent(&world, "random-replicas").await;
}

async fn assert_refuses_only_what_is_not_accepted_or_urgent(world: &World, check: &str) {
    let cluster = Cluster::simulated(world);
    let severity_for =
        async |change| *cluster.review(change).await.unwrap().assessment.verdicts().get(check).unwrap();

    for change in [Change::add(["n5"]), Change::remove(["n4"])] {
        assert_eq!(severity_for(change.clone()).await, Severity::Refuse);
        assert_eq!(severity_for(change.accept(check)).await, Severity::Warn);
    }

    world.kill("n4");
    world.advance(Duration::from_secs(60));
    assert_eq!(severity_for(Change::remove(["n4"]).gone()).await, Severity::Warn);
}

#[tokio::test]
async fn plan_does_not_warn_of_doubled_rows_unless_a_time_series_table_keeps_duplicates() {
    for (tables, rule) in [(1, "override"), (0, "keep")] {
        let world = SeriesCluster { release: "V3.2.1", members: 4, tables }.with_empty_host();
        world.cluster().set_setting("ts.dedup.rule", rule).unwrap();

        assert!(!removal_warns(&world, "ts-duplicates").await, "{tables} tables, {rule}");
    }
}

async fn findings_of_adding_n4(world: &World) -> String {
    let plan = Cluster::simulated(world).plan(Change::add(["n4"]).accept("rows-uncountable")).await.unwrap();
    format!("{:?}", plan.findings)
}

fn three_members_with_disks_over_half_full(release: &str) -> World {
    let config = Config { store_capacity: 8 << 30, store_foreign: 0, ..Config::release(release) };
    let world = World::started_with(config, StartMode::MultiReplica, 3);
    world.cluster().set_series_compression(1.try_into().unwrap());

    let table = TableSpec::new("ts", "large", 5);
    let table = TableSpec { kind: RangeKind::TimeSeries, bytes_per_range: 1 << 30, ..table };
    world.cluster().create_table(table).unwrap();
    world.add_host(SimHost::numbered(4));
    world.advance(Duration::from_secs(1800));
    world
}

#[tokio::test]
async fn plan_of_a_scale_out_is_silent_about_space_that_no_member_needs() {
    let world = SeriesCluster { release: "V3.2.1", members: 3, tables: 1 }.with_empty_host();
    assert!(!findings_of_adding_n4(&world).await.contains("ts-space"));
}

#[tokio::test]
async fn plan_of_a_scale_out_says_that_kwdb_frees_the_space_of_moved_time_series_data() {
    for release in ["V3.1.0", "V3.0.0"] {
        let findings = findings_of_adding_n4(&three_members_with_disks_over_half_full(release)).await;

        assert!(findings.contains("KWDB frees that space by itself"), "{release}");

        // A vacuum is never advised, because it can erase rows if a node stops meanwhile.
        assert!(!findings.contains("VACUUM"), "{findings}");
    }
}

#[tokio::test]
async fn plan_of_a_scale_out_says_nothing_of_freeing_space_without_a_time_series_table() {
    let world = SeriesCluster { release: "V3.2.1", members: 3, tables: 0 }.with_empty_host();

    let findings = findings_of_adding_n4(&world).await;

    assert!(!findings.contains("KWDB frees that space by itself"), "{findings}");
    assert!(!findings.contains("VACUUM"), "{findings}");
}

/// Removes n4, which stalls because no remaining node accepts time-series ranges.
async fn end_of_removal_that_stalls_on_time_series_ranges(world: &World) -> String {
    for node in 1..=3 {
        world.cluster().fail_time_series_copies_to(NodeId(node));
    }
    let cluster = Cluster::simulated(world);
    let operation = cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap();
    operation.wait().await.unwrap_err();

    format!("{:?}", operation.snapshot().end)
}

#[tokio::test]
#[ignore = "slow"]
async fn plan_and_stall_advise_an_upgrade_before_v3_2() {
    let world = SeriesCluster { release: "V3.1.0", members: 4, tables: 2 }.with_empty_host();
    assert!(removal_warns(&world, "ts-release").await);

    let end = end_of_removal_that_stalls_on_time_series_ranges(&world).await;
    assert!(end.contains("upgrade to V3.2.0"), "{end}");
}

#[tokio::test]
#[ignore = "slow"]
async fn stall_advises_no_upgrade_on_v3_2() {
    let world = SeriesCluster { release: "V3.2.0", members: 4, tables: 2 }.with_empty_host();

    let end = end_of_removal_that_stalls_on_time_series_ranges(&world).await;
    assert!(!end.contains("upgrade to V3.2.0"), "{end}");
}

/// Asserts that a change takes at most half of the time that KWDB needs alone, and as long as forecast.
async fn assert_full_pace_takes_half_as_long_as_kwdb_alone(world: &World, change: Change) {
    let alone = Run::new(world, change.clone().pace(Pace::Server)).await.finish().await.seconds();
    let run = Run::new(world, change.clone().pace(Pace::Full)).await.finish().await;

    let figures =
        format!("{change:?}: {} s, forecast {} s, alone {alone} s", run.seconds(), run.forecast_seconds);
    assert!(run.series_requests() > 20, "many time-series ranges must be requested: {figures}");
    assert!(run.seconds() <= 0.5 * alone, "{figures}");
    let within_a_factor_of_two = 0.5..=2.0;
    assert!(within_a_factor_of_two.contains(&(run.forecast_seconds / run.seconds())), "{figures}");
}

#[tokio::test]
#[ignore = "slow"]
async fn full_pace_speeds_up_a_scale_in_with_time_series_data() {
    let world = SeriesCluster { release: "V3.2.1", members: 4, tables: 20 }.with_empty_host();

    assert_full_pace_takes_half_as_long_as_kwdb_alone(&world, Change::remove(["n4"])).await;
    assert_full_pace_takes_half_as_long_as_kwdb_alone(
        &world,
        Change::remove(["n4"]).redistribution(Redistribution::OffDuring),
    )
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn full_pace_speeds_up_a_repair_with_time_series_data() {
    let world = SeriesCluster { release: "V3.2.1", members: 4, tables: 20 }.with_empty_host();
    world.kill("n4");
    let until_seen_down = Duration::from_secs(30);
    world.advance(until_seen_down);

    assert_full_pace_takes_half_as_long_as_kwdb_alone(&world, Change::remove(["n4"]).gone()).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn from_v3_2_even_the_slowest_pace_requests_that_time_series_ranges_drop_surplus_replicas() {
    let requests_on = async |release| {
        let world = SeriesCluster { release, members: 5, tables: 10 }.with_empty_host();

        // With four members left, these ranges shrink from five replicas to three.
        world.cluster().set_replicas_per_range(ZoneTarget::Database("ts".to_owned()), 5);
        world.advance(Duration::from_secs(1800));

        // At `Pace::Server`, an operation otherwise leaves all ranges to KWDB, and sends no requests.
        let run = Run::new(&world, Change::remove(["n5"]).pace(Pace::Server)).await.finish().await;
        run.series_requests()
    };

    assert_eq!(requests_on("V3.1.0").await, 0);
    assert!(requests_on("V3.2.0").await > 0);
}

#[tokio::test]
async fn before_v3_2_even_the_full_pace_requests_no_move_of_a_time_series_range() {
    let world = SeriesCluster { release: "V3.1.0", members: 4, tables: 10 }.with_empty_host();
    let run = Run::new(&world, Change::remove(["n4"]).pace(Pace::Full)).await;
    assert_eq!(run.finish().await.series_requests(), 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn repair_requests_time_series_moves_only_while_the_setting_for_dead_nodes_allows_them() {
    let world = Layout { members: 4, kind: RangeKind::TimeSeries, ranges: 300, range_mib: 32 }.settled();
    world.kill("n4");
    let until_seen_down = Duration::from_secs(30);
    world.advance(until_seen_down);

    // `TS_DEAD_REBALANCE` lets KWDB replace the time-series replicas of dead nodes. It is set during the
    // repair, which gets 5 s to notice.
    let requests_after_setting_it_to = async |value| {
        let mut run = Run::new(&world, Change::remove(["n4"]).gone().pace(Pace::Full)).await;
        run.continue_for_seconds(20).await;
        run.world.cluster().set_setting(TS_DEAD_REBALANCE, value).unwrap();
        run.continue_for_seconds(5).await;

        let before = run.series_requests();
        run.continue_for_seconds(20).await;
        run.series_requests() - before
    };

    assert!(requests_after_setting_it_to("true").await > 0);
    assert_eq!(requests_after_setting_it_to("false").await, 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn full_pace_speeds_up_a_scale_out_with_time_series_data() {
    let world = SeriesCluster { release: "V3.2.1", members: 3, tables: 40 }.with_empty_host();

    assert_full_pace_takes_half_as_long_as_kwdb_alone(&world, Change::add(["n4"])).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn scale_out_requests_no_time_series_move_while_redistribution_is_off() {
    let world = SeriesCluster { release: "V3.2.1", members: 3, tables: 40 }.with_empty_host();

    let change = Change::add(["n4"]).pace(Pace::Full).redistribution(Redistribution::OffDuring);
    assert_eq!(Run::new(&world, change).await.finish().await.series_requests(), 0);
}

/// Adds a table whose database has been dropped, and so has no name.
fn add_dropped_table(world: &World) {
    let spec = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("", "dropped", 20) };
    world.cluster().create_table(spec).unwrap();
    world.advance(Duration::from_secs(1800));
}

#[tokio::test]
async fn plan_warns_if_ranges_of_a_dropped_database_have_to_move() {
    let world = SeriesCluster { release: "V3.2.1", members: 4, tables: 1 }.with_empty_host();
    assert!(!removal_warns(&world, "ts-dropped").await);

    add_dropped_table(&world);
    assert!(removal_warns(&world, "ts-dropped").await);
}

#[tokio::test]
async fn scale_out_requests_no_range_of_a_dropped_database() {
    // The dropped table has the only time-series ranges.
    let world = SeriesCluster { release: "V3.2.1", members: 3, tables: 0 }.with_empty_host();
    add_dropped_table(&world);

    let run = Run::new(&world, Change::add(["n4"]).pace(Pace::Full)).await;
    assert_eq!(run.finish().await.series_requests(), 0);
}
