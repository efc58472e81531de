//! The part of a whole operation that is done, and the time that is left.

use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::core::execute::{JournalRecord, Record};
use kwdb_scale::core::ports::Journals as _;
use kwdb_scale::core::rows::RangeKind;
use kwdb_scale::sim::{SimHost, TableSpec, World};
use kwdb_scale::{Change, Cluster, Event, Operation, Progress};

use super::{pairs, start_moving};
use crate::large::PATIENCE;

struct Report {
    at: Timestamp,
    fraction: f64,
    seconds_left: Option<f64>,
}

async fn reports_of(operation: &Operation) -> Vec<Report> {
    let mut events = operation.events();
    let mut reports = Vec::new();
    while let Some(event) = events.next().await {
        if let Event::Progress { at, progress: Progress::Overall { fraction, eta } } = event {
            reports.push(Report { at, fraction, seconds_left: eta.map(|eta| eta.as_secs_f64()) });
        }
    }
    reports
}

#[derive(Clone, Copy, Debug)]
struct Data {
    relational: u32,
    series: u32,
    mib_per_range: u64,
}

const SIZES: [Data; 4] = [
    Data { relational: 20, series: 0, mib_per_range: 1 },
    Data { relational: 300, series: 0, mib_per_range: 1 },
    Data { relational: 100, series: 0, mib_per_range: 64 },
    Data { relational: 40, series: 60, mib_per_range: 8 },
];

fn world_with(members: u16, data: Data) -> World {
    let world = World::started(members);
    let table = |name, ranges| TableSpec {
        bytes_per_range: data.mib_per_range << 20,
        ..TableSpec::new("plant", name, ranges)
    };
    world.cluster().create_table(table("orders", data.relational)).unwrap();
    if data.series > 0 {
        world
            .cluster()
            .create_table(TableSpec { kind: RangeKind::TimeSeries, ..table("meters", data.series) })
            .unwrap();
    }
    world.advance(Duration::from_mins(15));

    for spare in 5..=7 {
        world.add_host(SimHost::numbered(spare));
    }
    world
}

const LARGEST_FACTOR: f64 = 2.2;

/// From a third of the way on, the time left must be within [`LARGEST_FACTOR`], or within 15 s.
async fn assert_good_estimates(members: u16, change: Change) {
    // A repair can move half of its replicas in its last seconds, just after its mark. So these are added to both times.
    let slack = if change.goal().is_repair() { 20.0 } else { 0.0 };

    let mut misses = Vec::new();
    for data in SIZES {
        let world = world_with(members, data);
        if change.goal().is_repair() {
            world.kill("n3");
            world.advance(Duration::from_mins(1));
        }
        let cluster = Cluster::simulated(&world);
        let operation =
            cluster.start(cluster.plan_within(change.clone(), PATIENCE).await.unwrap()).await.unwrap();
        let reports = reports_of(&operation).await;
        operation.wait().await.unwrap();

        let snapshot = operation.snapshot();
        let end = snapshot.ended.unwrap();
        let judged_from = snapshot.began + end.duration_since(snapshot.began) / 3;
        assert!(reports.iter().any(|report| report.at >= judged_from), "{data:?}");
        assert!(reports.is_sorted_by_key(|report| report.fraction), "{data:?}");
        assert_eq!(snapshot.fraction, 1.0);

        for report in reports.iter().filter(|report| report.at >= judged_from) {
            let real = end.duration_since(report.at).as_secs_f64();
            let said = report.seconds_left.unwrap();
            let ratio = (said + slack) / (real + slack);
            if (said - real).abs() > 15.0 && !(1.0 / LARGEST_FACTOR..=LARGEST_FACTOR).contains(&ratio) {
                misses.push(format!("{data:?}: {said} s were announced, and {real:.0} s followed"));
            }
        }
    }
    assert!(misses.is_empty(), "{} misses, from {:?} to {:?}", misses.len(), misses.first(), misses.last());
}

#[tokio::test(start_paused = true)]
async fn time_left_of_a_scale_in_is_close() {
    assert_good_estimates(4, Change::remove(["n4"])).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn time_left_of_a_scale_out_is_close() {
    assert_good_estimates(3, Change::add(["n5"])).await;
}

/// The system ranges then need five replicas, so the fifth node fills while it still joins.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn time_left_of_a_scale_out_to_five_members_is_close() {
    assert_good_estimates(4, Change::add(["n5"])).await;
    assert_good_estimates(3, Change::add(["n5", "n6"])).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn time_left_of_a_repair_is_close() {
    assert_good_estimates(3, Change::replace(["n3"], ["n5"]).gone()).await;
}

/// Five members count until the mark, so the repair waits before it, and most replicas are replaced meanwhile.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn time_left_of_a_repair_that_waits_before_its_mark_is_close() {
    assert_good_estimates(4, Change::replace(["n3"], ["n5"]).gone()).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn time_left_of_three_rounds_is_close() {
    assert_good_estimates(3, Change::replace(["n1", "n2", "n3"], ["n5", "n6", "n7"]).one_by_one()).await;
}

#[tokio::test(start_paused = true)]
async fn time_left_is_unknown_without_a_forecast_in_the_journal() {
    let [(world, cluster, _), _] = pairs().await;
    let operation = start_moving(&cluster).await;
    operation.shutdown().await.unwrap_err();

    // An earlier release has written no such record.
    let records = world.journals().open(&operation.id()).await.unwrap().records().await.unwrap();
    let earlier = world.fork();
    let journal = earlier.journals().open(&operation.id()).await.unwrap();
    let kept = records.into_iter().filter(|entry| !matches!(entry.record, Record::Estimated { .. }));
    for (seq, entry) in (1..).zip(kept) {
        journal.append(&JournalRecord { seq, ..entry }).await.unwrap();
    }

    let found = Cluster::simulated(&earlier).operation(&operation.id()).await.unwrap();
    let reports = reports_of(&found.resume().await.unwrap()).await;

    assert!(reports.iter().all(|report| report.seconds_left.is_none()));
    assert!(reports.last().unwrap().fraction > reports[0].fraction);
}

#[tokio::test(start_paused = true)]
async fn fraction_outlasts_a_pause_and_a_change_of_the_instance() {
    for (_, one, other) in pairs().await {
        let operation = start_moving(&one).await;
        let mut events = operation.events();
        while operation.snapshot().fraction < 0.3 {
            events.next().await.unwrap();
        }
        operation.pause().await.unwrap();
        let reached = operation.snapshot().fraction;

        let paused = other.operation(&operation.id()).await.unwrap();
        assert_eq!((paused.snapshot().fraction, paused.snapshot().eta), (reached, None));

        let reports = reports_of(&paused.resume().await.unwrap()).await;
        assert!(!reports.is_empty() && reports.iter().all(|report| report.fraction >= reached));
    }
}

#[tokio::test(start_paused = true)]
async fn figures_name_the_members_and_the_progress_and_leave_out_what_is_unknown() {
    let [(_, cluster, _), _] = pairs().await;
    let value = async |name| {
        let figures = cluster.status().await.unwrap().figures();
        figures.iter().find(|figure| figure.name == name).map(|figure| figure.value)
    };
    assert_eq!(value("kwdb_members").await, Some(5.0));
    assert_eq!(value("kwdb_operation_done_ratio").await, None);

    let _operation = start_moving(&cluster).await;
    assert_eq!(value("kwdb_operations_running").await, Some(1.0));
    assert!(value("kwdb_operation_left_seconds").await.unwrap() > 15.0);
}
