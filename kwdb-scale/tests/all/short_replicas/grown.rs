//! The comparison of all ranges before the first copy, in a cluster that no sample covers.

use jiff::SignedDuration;
use kwdb_scale::core::execute::{Advance, Operation as CoreOperation, Progress};
use kwdb_scale::{Event, Stopped};

use super::*;
use crate::large::until;

const SECOND: Duration = Duration::from_secs(1);

/// A plan counts four ranges, and a comparison of all takes 36 s.
async fn plant_with_slow_counts(members: u16) -> Plant {
    let plant = Plant::with_members(members).await;
    slow_down_counts(&plant.world, SECOND);
    plant
}

fn scale_in() -> Change {
    Change::remove(["n4"])
}

impl Plant {
    async fn start_until_comparing(&self, change: Change) -> Operation {
        let operation = self.start(change).await;
        until_comparing(&operation).await;
        operation
    }

    fn seconds_since(&self, time: jiff::Timestamp) -> i64 {
        self.world.now().duration_since(time).as_secs()
    }

    fn assert_refused_unchanged(&self, operation: &Operation, stopped: &Stopped) {
        assert_eq!(stopped.reason(), Some(StopReason::Refused), "{stopped}");
        assert!(!operation.ledger().admitted);
        assert!(!self.is_marked(NodeId(4)));
        assert_eq!(self.world.node_on("n9"), None);
    }
}

async fn until_comparing(operation: &Operation) {
    until(operation, |snapshot| snapshot.to_string().contains("comparing rows")).await;
}

fn has_warning(stopped: &Stopped, kind: WarningKind) -> bool {
    stopped.warnings().iter().any(|warning| warning.kind == kind)
}

#[tokio::test(start_paused = true)]
async fn short_replica_beyond_the_sample_refuses_the_start_and_then_the_next_plan() {
    for change in [scale_in(), Change::add(["n9"]), Change::replace(["n4"], ["n9"])] {
        let plant = Plant::with_members(4).await;
        lose_rows_beyond_the_sample(&plant.world, NodeId(2));

        let operation = plant.start(change.clone()).await;
        let stopped = operation.wait().await.unwrap_err();
        plant.assert_refused_unchanged(&operation, &stopped);
        assert!(stopped.to_string().contains("node 2 lacks"), "{stopped}");
        assert!(stopped.to_string().contains("run kwscale rewrite-rows"), "{stopped}");

        assert_eq!(plant.severity_of_row_check(change.clone()).await, Severity::Refuse);
        rewrite_rows(&plant.world);
        plant.cluster.plan(change).await.map(drop).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn plan_says_how_long_the_comparison_of_all_ranges_takes() {
    let plant = plant_with_slow_counts(4).await;

    let plan = plant.cluster.plan(scale_in()).await.unwrap();

    let saved = kwdb_scale::Plan::from_json(&plan.to_json().unwrap()).unwrap();
    let seconds = saved.time_to_compare_rows().unwrap().as_secs();
    assert!((30..=45).contains(&seconds), "{seconds}");
    let note = plan.findings.iter().find(|finding| finding.check == "rows-compared").unwrap();
    assert!(note.message.contains(&format!("apply compares all {RANGES} before")), "{note}");
    assert!(!note.may_pass(), "a note is no refusal");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn forecast_includes_the_comparison_once() {
    // Two counts of 5.1 s do not quite fit into a sample.
    for per_replica in [Duration::from_millis(1700), 4 * SECOND] {
        let plant = Plant::with_members(6).await;
        let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("plant", "pumps", 60) };
        plant.world.cluster().create_table(table).unwrap();
        plant.world.advance(15 * MINUTE);
        plant.world.cluster().set_series_costs("plant", "pumps", per_replica, Duration::ZERO).unwrap();
        slow_down_counts(&plant.world, per_replica);

        // The second forecast rests on the first removal.
        for host in ["n6", "n5"] {
            let review = plant.cluster.review(Change::remove([host])).await.unwrap();
            let forecast = review.forecast.clone().unwrap();
            let began = plant.world.now();
            plant.cluster.start(review.into_plan().unwrap()).await.unwrap().wait().await.unwrap();

            let ratio = forecast.duration.known().unwrap().as_secs_f64() / plant.seconds_since(began) as f64;
            assert!((0.6..1.5).contains(&ratio), "{ratio}: {forecast}");
            assert!(forecast.to_string().contains("of that is for comparing rows"), "{forecast}");
            plant.world.advance(5 * MINUTE);
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn forecast_of_a_repair_includes_its_last_comparison() {
    let plant = Plant::with_members(4).await;
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("plant", "pumps", 60) };
    plant.world.cluster().create_table(table).unwrap();
    plant.world.advance(15 * MINUTE);
    plant.world.cluster().set_series_costs("plant", "pumps", SECOND, Duration::ZERO).unwrap();
    slow_down_counts(&plant.world, SECOND);
    plant.world.kill("n4");
    plant.world.advance(MINUTE);

    let review = plant.cluster.review(Change::remove(["n4"]).gone()).await.unwrap();
    let forecast = review.forecast.clone().unwrap();
    let operation = plant.cluster.start(review.into_plan().unwrap()).await.unwrap();
    until(&operation, |_| operation.ledger().is_data_safe()).await;
    let began = plant.world.now();
    operation.wait().await.unwrap();

    let ratio = forecast.comparison.unwrap().as_secs_f64() / plant.seconds_since(began) as f64;
    assert!((0.6..1.5).contains(&ratio), "{ratio}: {forecast}");
}

#[tokio::test(start_paused = true)]
async fn recount_of_short_replicas_reports_its_progress() {
    let plant = plant_with_slow_counts(3).await;
    plant.lose_rows(NodeId(2));

    let mut reports = vec![(plant.world.now(), 0)];
    let rows = plant.cluster.compare_rows(|counted, _| reports.push((plant.world.now(), counted))).await;
    assert_eq!(rows.unwrap().comparison.short.len(), RANGES);

    assert!(reports.is_sorted_by_key(|(_, counted)| *counted), "{reports:?}");
    reports.dedup_by_key(|(_, counted)| *counted);
    let (last_advance, counted) = *reports.last().unwrap();
    assert_eq!(counted, RANGES);
    assert!(plant.seconds_since(last_advance) < 10);
    for pair in reports.windows(2) {
        assert!(pair[1].0.duration_since(pair[0].0).as_secs() < 45, "{reports:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn ignoring_short_replicas_keeps_the_sample() {
    let plant = Plant::with_members(4).await;
    lose_rows_beyond_the_sample(&plant.world, NodeId(2));
    let plan = plant.cluster.plan(scale_in().short_replicas(ShortReplicas::Ignore)).await.unwrap();
    assert_eq!(plan.time_to_compare_rows(), None);
    plant.counter.take_counts();

    let operation = plant.cluster.start(plan).await.unwrap();
    until(&operation, |snapshot| snapshot.step > 0).await;

    assert!(plant.counter.take_counts().len() < RANGES / 2);
}

#[tokio::test(start_paused = true)]
async fn range_that_fails_alone_refuses_the_change_and_names_its_cure() {
    let plant = Plant::with_members(4).await;
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("plant", "old", 1) };
    plant.world.cluster().create_table(table).unwrap();
    plant.world.cluster().set_series_costs("plant", "old", 11 * SECOND, Duration::ZERO).unwrap();
    plant.world.advance(15 * MINUTE);

    let operation = plant.start(scale_in()).await;
    let stopped = operation.wait().await.unwrap_err();

    plant.assert_refused_unchanged(&operation, &stopped);
    assert!(has_warning(&stopped, WarningKind::RowsNotCompared));
    for words in ["plant.old", "statement_timeout and deadline", "--accept replica-rows"] {
        assert!(stopped.to_string().contains(words), "{stopped}");
    }
    assert_eq!(plant.finding(scale_in(), "count-failed").await.severity, Severity::Refuse);

    // Both cures work. A count that fits its timeout again may still take longer than a sample.
    let ignoring = plant.cluster.plan(scale_in().short_replicas(ShortReplicas::Ignore)).await;
    assert!(ignoring.is_ok(), "{ignoring:?}");
    plant.world.cluster().set_series_costs("plant", "old", 9 * SECOND, Duration::ZERO).unwrap();
    plant.start(scale_in()).await.wait().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn range_that_fails_only_for_a_while_is_counted_again_at_the_end() {
    let plant = plant_with_slow_counts(4).await;
    let operation = plant.start_until_comparing(scale_in()).await;

    slow_down_counts(&plant.world, 11 * SECOND);
    plant.world.at(plant.world.now() + MINUTE, |model| {
        model.set_series_costs("plant", "meters", Duration::ZERO, Duration::ZERO).unwrap();
    });

    operation.wait().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn counts_that_all_fail_or_hang_refuse_the_change() {
    for counting in [Counting::Fails, Counting::Hangs] {
        let plant = Plant::with_members(4).await;
        plant.counter.set(counting);

        let operation = plant.start(scale_in()).await;
        let stopped = operation.wait().await.unwrap_err();

        plant.assert_refused_unchanged(&operation, &stopped);
        assert!(has_warning(&stopped, WarningKind::RowsNotCompared), "{stopped}");
    }
}

#[tokio::test(start_paused = true)]
async fn stop_pause_and_close_abandon_the_comparison_at_once() {
    for reason in [StopReason::Cancelled, StopReason::Suspended, StopReason::Shutdown] {
        let plant = plant_with_slow_counts(4).await;
        let operation = plant.start_until_comparing(scale_in()).await;
        let asked_at = plant.world.now();

        match reason {
            StopReason::Cancelled => drop(operation.stop().await),
            StopReason::Suspended => operation.suspend_at(jiff::Timestamp::MIN).unwrap(),
            _ => plant.cluster.close().await,
        }

        assert_eq!(operation.wait().await.unwrap_err().reason(), Some(reason));
        assert!(plant.seconds_since(asked_at) < 3, "{reason:?}");
        assert!(!plant.is_marked(NodeId(4)));
        assert!(reason == StopReason::Suspended || operation.ledger().restorable().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn comparison_that_a_stop_or_a_pause_has_abandoned_is_made_at_the_resume() {
    for pauses in [false, true] {
        let plant = Plant::with_members(4).await;
        lose_rows_beyond_the_sample(&plant.world, NodeId(2));
        let operation = plant.start_until_comparing(scale_in()).await;
        if pauses {
            operation.suspend_at(jiff::Timestamp::MIN).unwrap();
        } else {
            operation.stop().await.unwrap_err();
        }
        operation.wait().await.unwrap_err();

        let stopped = plant.resume().await.wait().await.unwrap_err();

        assert!(stopped.to_string().contains("node 2 lacks"), "{stopped}");
        assert!(!plant.is_marked(NodeId(4)));
    }
}

#[tokio::test(start_paused = true)]
async fn pause_that_is_set_for_later_does_not_restart_the_comparison() {
    let plant = plant_with_slow_counts(4).await;
    let plan = plant.cluster.plan(scale_in()).await.unwrap();
    plant.counter.take_counts();
    let operation = plant.cluster.start(plan).await.unwrap();
    until_comparing(&operation).await;

    operation.suspend_at(plant.world.now() + 600 * MINUTE).unwrap();
    until(&operation, |snapshot| snapshot.step > 0).await;

    assert_eq!(plant.counter.take_counts().len(), RANGES);
}

#[tokio::test(start_paused = true)]
async fn member_that_goes_down_ends_the_comparison_even_while_a_count_hangs() {
    for host in ["n1", "n2", "n3", "n4", "n5"] {
        let plant = Plant::with_members(5).await;
        let plan = plant.cluster.plan(Change::add(["n9"])).await.unwrap();
        plant.counter.set(Counting::Hangs);
        let operation = plant.cluster.start(plan).await.unwrap();
        plant.counter.hangs.notified().await;

        plant.world.kill(host);
        let killed_at = plant.world.now();

        // The count is blamed for a member that it has asked, and any other is waited for.
        let mut events = operation.events();
        let noticed_at = loop {
            if let Event::Progress { at, progress, .. } = events.next().await.unwrap()
                && progress.to_string().contains("went down")
            {
                break at;
            }
        };
        assert!(noticed_at.duration_since(killed_at).as_secs() < 20, "{host}: {noticed_at}");

        let stopped = operation.wait().await.unwrap_err();
        plant.assert_refused_unchanged(&operation, &stopped);
        assert!(stopped.to_string().contains("went down"), "{stopped}");
    }
}

#[tokio::test(start_paused = true)]
async fn member_that_was_missing_from_the_list_is_compared_once_it_is_back() {
    let plant = Plant::with_members(3).await;
    let plan = plant.cluster.plan(Change::add(["n9"])).await.unwrap();
    plant.lose_rows(NodeId(3));

    // The preflight lists the jobs. Afterwards, gossip loses n3 for a moment, so that no range may be counted.
    let world = plant.world.clone();
    let blip = std::sync::Once::new();
    let cluster = plant.cluster_with_answers(move |_, answer| {
        if matches!(answer, Ok(Answer { rows: Rows::Jobs(_), .. })) {
            let at = world.now() + Duration::from_millis(1);
            blip.call_once(|| world.at(at, |model| model.miss_in_gossip(NodeId(3), 4 * SECOND)));
        }
        answer
    });

    let stopped = cluster.await.start(plan).await.unwrap().wait().await.unwrap_err();

    assert!(stopped.to_string().contains("node 3 lacks"), "{stopped}");
}

#[tokio::test(start_paused = true)]
async fn table_that_is_created_during_the_comparison_is_compared_too() {
    let plant = plant_with_slow_counts(3).await;
    let operation = plant.start_until_comparing(Change::add(["n9"])).await;

    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("plant", "new", 1) };
    plant.world.cluster().create_table(table).unwrap();
    let range = series_ranges(&plant.world).pop().unwrap();
    assert!(plant.world.cluster().lose_rows_of_range(NodeId(2), range));

    let stopped = operation.wait().await.unwrap_err();
    assert!(stopped.to_string().contains("plant.new"), "{stopped}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn comparison_of_hours_is_no_stall_and_the_checks_follow_it() {
    let plant = Plant::with_members(4).await;
    let plan = plant.cluster.plan(scale_in()).await.unwrap();
    plant.counter.set(Counting::Takes(15 * MINUTE));
    let began = plant.world.now();
    plant.world.at(began + 60 * MINUTE, |model| {
        model.add_job("IMPORT", "running", "import");
    });

    let operation = plant.cluster.start(plan).await.unwrap();
    let mut events = operation.events();
    let stopped = operation.wait().await.unwrap_err();

    plant.assert_refused_unchanged(&operation, &stopped);
    assert!(stopped.to_string().contains("unfinished jobs: IMPORT"), "{stopped}");
    assert!(operation.snapshot().last_progress.unwrap() > began + 150 * MINUTE);

    let mut reports = 0;
    while let Some(event) = events.next().await {
        reports += usize::from(matches!(event, Event::Progress { progress: Progress::Comparing { .. }, .. }));
    }
    assert!(reports >= RANGES - 1, "{reports}");
}

#[tokio::test(start_paused = true)]
async fn comparison_keeps_to_the_budget_and_keeps_its_place() {
    for budget in [Duration::from_millis(1), SECOND] {
        let plant = plant_with_slow_counts(4).await;
        let plan = plant.cluster.plan(scale_in()).await.unwrap();
        plant.counter.take_counts();
        let ports = Ports { facts: plant.counter.clone(), ..plant.world.ports() };
        let mut operation = CoreOperation::begin(plan.clone(), ports).await.unwrap();

        while !operation.ledger().admitted {
            let called_at = plant.world.now();
            let advance = operation.advance(budget).await;

            assert!(!matches!(advance, Advance::Ended(_)), "{advance:?}");
            let took = plant.world.now().duration_since(called_at);
            assert!(took < SignedDuration::from_secs(2), "{took:#}");
        }
        assert_eq!(plant.counter.take_counts().len(), RANGES);
    }
}

#[tokio::test(start_paused = true)]
async fn resume_supervises_a_marked_node_before_it_counts_all_ranges() {
    let plant = Plant::with_members(4).await;
    plant.crash_after_marking_n4().await;
    plant.world.cluster().forget_range_log();
    slow_down_counts(&plant.world, 3 * SECOND);

    let operation = plant.resume().await;
    until_comparing(&operation).await;

    assert_eq!(plant.world.cluster().replica_count(NodeId(4)), 0);
    operation.wait().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn second_resume_beside_a_short_replica_does_not_compare_all_ranges_again() {
    let plant = Plant::with_members(4).await;
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("plant", "pumps", 100) };
    plant.world.cluster().create_table(table).unwrap();
    plant.world.advance(15 * MINUTE);
    plant.pause_scale_in(scale_in(), NodeId(4)).await;
    plant.world.cluster().set_series_costs("plant", "pumps", SECOND, Duration::ZERO).unwrap();
    slow_down_counts(&plant.world, SECOND);
    let ranges = series_ranges(&plant.world).into_iter();
    assert_eq!(
        ranges.filter(|range| plant.world.cluster().lose_rows_of_range(NodeId(2), *range)).take(2).count(),
        2
    );

    for counts in [70..130, 1..30] {
        plant.counter.take_counts();
        let stopped = plant.resume().await.wait().await.unwrap_err();

        assert!(stopped.to_string().contains("node 2 lacks"), "{stopped}");
        let counted = plant.counter.take_counts().len();
        assert!(counts.contains(&counted), "{counted}");
    }
}

fn thousand_tables() -> World {
    let world = World::started(4);
    world.add_host(SimHost::numbered(9));
    create_a_thousand_tables(&world);
    world
}

/// Yields a copy of `world` for each node, and for the first, a middle and the last of its ranges. That replica
/// is short.
fn with_each_loss(world: &World) -> impl Iterator<Item = (World, NodeId)> {
    let ranges = series_ranges(world);
    let from_middle = ranges.iter().skip(ranges.len() / 2).copied().collect();
    let from_end = ranges.iter().rev().copied().collect();
    let places = [ranges, from_middle, from_end];

    places.into_iter().flat_map(move |ranges: Vec<RangeId>| {
        (1..=4).map(NodeId).map(move |node| {
            let world = world.fork();
            assert!(ranges.iter().any(|range| world.cluster().lose_rows_of_range(node, *range)));
            (world, node)
        })
    })
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn one_short_replica_among_a_thousand_tables_refuses_the_start() {
    let world = thousand_tables();
    let plan = Cluster::simulated(&world).plan(Change::add(["n9"])).await.unwrap();
    assert!(plan.time_to_compare_rows().is_some());

    for (world, node) in with_each_loss(&world) {
        let stopped = Cluster::simulated(&world).start(plan.clone()).await.unwrap().wait().await.unwrap_err();

        assert_eq!(stopped.reason(), Some(StopReason::Refused), "{stopped}");
        assert_eq!(short_nodes(stopped.warnings()), [Some(node)].into());
        assert_eq!(world.node_on("n9"), None);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn one_short_replica_among_a_thousand_tables_stops_a_resume() {
    let world = thousand_tables();
    let plan = Cluster::simulated(&world).plan(Change::add(["n9"])).await.unwrap();

    for (world, node) in with_each_loss(&world) {
        let cluster = Cluster::simulated(&world);
        let operation = cluster.start(plan.clone()).await.unwrap();
        until_comparing(&operation).await;
        operation.suspend_at(jiff::Timestamp::MIN).unwrap();
        operation.wait().await.unwrap_err();

        let resumed = cluster.unfinished().await.unwrap().remove(0).resume().await.unwrap();
        let stopped = resumed.wait().await.unwrap_err();

        assert_eq!(stopped.reason(), Some(StopReason::Suspended), "{stopped}");
        assert_eq!(short_nodes(stopped.warnings()), [Some(node)].into());
        assert_eq!(world.node_on("n9"), None);
    }
}
