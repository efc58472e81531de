//! An operation counts a range again only once its count is no longer good.

use kwdb_scale::core::journal::Record;
use kwdb_scale::core::plan::Step;

use super::copies::plant_with_usual_ids;
use super::*;
use crate::large::until;

/// A range takes 9 s to count, so a batch of the journal has at most three.
const SLOW_COUNT: Duration = Duration::from_secs(3);
const BATCH: usize = 3;

impl Plant {
    /// Starts a scale-out, and returns it once it has counted this many ranges.
    async fn count_before_scale_out(&self, ranges: usize) -> Operation {
        // The steps that raise the rate leave time for a pause before the join.
        let change = Change::add(["n9"])
            .await_balance(false)
            .accept("uncounted-copies")
            .rate("64MiB".parse::<kwdb_scale::Rate>().unwrap());
        let plan = self.cluster.plan(change).await.unwrap();
        slow_down_counts(&self.world, SLOW_COUNT);
        self.counter.take_counts();

        let operation = self.cluster.start(plan).await.unwrap();
        until(&operation, |_| self.counter.len() > ranges).await;
        operation
    }

    /// Returns the counts that are made until the new node starts.
    async fn counts_until_join(&self, operation: &Operation) -> Vec<Vec<NodeId>> {
        until(operation, |_| !operation.ledger().started.is_empty()).await;
        self.counter.take_counts()
    }

    /// Pauses a scale-out just before its join, when every range has a good count.
    async fn pause_with_all_counts(&self) {
        let operation = self.count_before_scale_out(0).await;
        let pausing = operation.clone();
        let has_raised_rate =
            |model: &Model| model.stored_setting("kv.snapshot_rebalance.max_rate").is_some();
        self.world.when(has_raised_rate, move |_| pausing.suspend_at(jiff::Timestamp::MIN).unwrap());
        operation.wait().await.unwrap_err();
        assert_eq!(self.world.node_on("n9"), None);
        self.world.advance(MINUTE);
        self.counter.take_counts();
    }

    fn holders(&self, range: RangeId) -> Vec<NodeId> {
        let answer = self.world.cluster().rows(&SimHost::numbered(1).address, &Query::Ranges).unwrap();
        let Rows::Ranges(ranges) = answer.rows else { panic!("{answer:?}") };
        let range = ranges.into_iter().find(|row| row.range_id == range).unwrap();
        range.replicas.iter().map(|store| NodeId(store.0)).collect()
    }

    async fn relocate(&self, range: RangeId, from: NodeId, to: NodeId) -> Result<(), PortError> {
        let gateway = SimHost::numbered(1).address;
        self.world.ports().settings.relocate(&gateway, range, from, to, MINUTE).await?;
        self.world.advance(Duration::from_secs(5));
        Ok(())
    }

    /// Returns a holder of a range, and the one member of four that is none.
    fn holder_and_other(&self, range: RangeId) -> (NodeId, NodeId) {
        let holders = self.holders(range);
        (*holders.first().unwrap(), (1..=4).map(NodeId).find(|node| !holders.contains(node)).unwrap())
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_comparison_counts_at_most_one_batch_again() {
    for interruption in ["pause", "stop", "crash"] {
        let plant = Plant::with_members(4).await;
        let operation = plant.count_before_scale_out(8).await;
        match interruption {
            "pause" => operation.suspend_at(jiff::Timestamp::MIN).unwrap(),
            "stop" => drop(operation.stop().await),
            _ => plant.cluster.simulate_crash().await,
        }
        operation.wait().await.unwrap_err();
        let before = plant.counter.take_counts().len();

        let after = plant.counts_until_join(&plant.resume().await).await.len();

        assert!((RANGES..=RANGES + BATCH).contains(&(before + after)), "{interruption}: {before} + {after}");
    }
}

#[tokio::test(start_paused = true)]
async fn restart_of_a_member_voids_only_the_counts_of_its_ranges() {
    let plant = plant_with_usual_ids(5).await;
    plant.pause_with_all_counts().await;
    plant.world.kill("n3");
    plant.world.restart("n3");
    plant.world.advance(MINUTE);
    let held =
        series_ranges(&plant.world).into_iter().filter(|range| plant.holders(*range).contains(&NodeId(3)));
    let held = held.count();

    let counts = plant.counts_until_join(&plant.resume().await).await;

    assert!(0 < held && held < RANGES);
    assert_eq!(counts.len(), held);
    assert!(counts.iter().all(|nodes| nodes.contains(&NodeId(3))));
}

#[tokio::test(start_paused = true)]
async fn replica_that_has_left_and_returned_is_counted_again() {
    let plant = plant_with_usual_ids(4).await;
    plant.pause_with_all_counts().await;
    let range = series_ranges(&plant.world)[0];
    let (holder, other) = plant.holder_and_other(range);
    plant.relocate(range, holder, other).await.unwrap();
    plant.relocate(range, other, holder).await.unwrap();

    assert_eq!(plant.counts_until_join(&plant.resume().await).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn counts_are_void_if_the_log_of_ranges_has_lost_their_time() {
    let plant = plant_with_usual_ids(4).await;
    plant.pause_with_all_counts().await;
    plant.world.cluster().forget_range_log();

    assert!(plant.counts_until_join(&plant.resume().await).await.len() >= RANGES);
}

#[tokio::test(start_paused = true)]
async fn comparison_ends_while_ranges_keep_moving_and_names_them() {
    let plant = plant_with_usual_ids(4).await;
    let operation = plant.count_before_scale_out(0).await;
    let range = series_ranges(&plant.world)[0];

    let mut events = operation.events();
    while events.next().await.is_some() {
        let (holder, other) = plant.holder_and_other(range);
        // KWDB's own balancing may have changed the range first.
        plant.relocate(range, holder, other).await.unwrap_or_default();
    }

    let stopped = operation.wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::GateClosed), "{stopped}");
    assert!(stopped.to_string().contains(&range.to_string()), "{stopped}");
    assert_eq!(plant.world.node_on("n9"), None);
    assert_eq!(plant.world.cluster().setting("kv.allocator.ts_consider_rebalance.enabled"), Some("false"));

    plant.resume().await.wait().await.unwrap();
    assert_eq!(plant.world.cluster().stored_setting("kv.allocator.ts_consider_rebalance.enabled"), None);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn journal_does_not_grow_with_the_time_that_a_node_takes_to_empty() {
    let mut batches = Vec::new();
    for copy_takes in [MINUTE / 2, 4 * MINUTE] {
        let plant = Plant::with_members(4).await;
        plant.world.cluster().set_series_costs("plant", "meters", Duration::ZERO, copy_takes).unwrap();
        plant.world.cluster().set_setting("kv.queue.process.guaranteed_time_budget", "1h").unwrap();
        plant.start(Change::remove(["n4"])).await.wait().await.unwrap();

        let records = plant.records().await;
        batches.push(records.iter().filter(|record| matches!(record, Record::RowsEqual { .. })).count());
    }

    assert!(batches.iter().all(|count| (2..=2 * RANGES).contains(count)), "{batches:?}");
}

#[tokio::test(start_paused = true)]
async fn scale_out_keeps_counts_of_arrivals_while_it_waits_for_balance() {
    let plant = Plant::with_members(3).await;
    let plan = plant.cluster.plan(Change::add(["n9"])).await.unwrap();
    // A range takes longer to count than a guard would wait.
    plant.world.cluster().set_series_costs("plant", "meters", Duration::from_secs(1), MINUTE / 2).unwrap();
    let balancing = plan.steps.iter().position(|step| *step == Step::AwaitBalance).unwrap();

    plant.cluster.start(plan).await.unwrap().wait().await.unwrap();

    let records = plant.records().await;
    let end_of = |index| {
        records.iter().position(|record| matches!(record, Record::StepDone { step, .. } if *step == index))
    };
    let while_balancing = records.get(end_of(balancing - 1).unwrap()..end_of(balancing).unwrap()).unwrap();
    assert!(while_balancing.iter().any(|record| matches!(record, Record::RowsEqual { .. })));
}

#[tokio::test(start_paused = true)]
async fn scale_out_counts_an_arrival_only_when_that_count_can_be_kept() {
    let plant = plant_with_usual_ids(3).await;
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("plant", "pumps", 60) };
    plant.world.cluster().create_table(table).unwrap();
    plant.world.advance(15 * MINUTE);
    let plan = plant.cluster.plan(Change::add(["n9"])).await.unwrap();
    // Copies are under way all the time, so each arrival stays unsettled for a minute.
    plant.world.cluster().set_series_costs("plant", "pumps", Duration::ZERO, Duration::from_secs(5)).unwrap();

    plant.cluster.start(plan).await.unwrap().wait().await.unwrap();

    let counts = plant.counter.take_counts();
    let arrivals = counts.iter().filter(|nodes| nodes.contains(&NodeId(4))).count();
    let mut held = series_ranges(&plant.world);
    held.retain(|range| plant.holders(*range).contains(&NodeId(4)));
    let held = held.len();
    assert!(held > 20, "only {held} replicas have arrived");
    assert!((held..=held + 2).contains(&arrivals), "{held} arrivals were counted {arrivals} times");
}
