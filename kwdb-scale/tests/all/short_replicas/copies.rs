//! Copies that arrive short, without a power cut.

use kwdb_scale::core::journal::{Act, Record};
use kwdb_scale::core::plan::Step;
use kwdb_scale::core::ports::Journals as _;

use super::*;
use crate::large::until;

const BALANCING: &str = "kv.allocator.ts_consider_rebalance.enabled";

/// KWDB drops a replica on request only if stores have the ids of their nodes, as they usually do.
pub(super) async fn plant_with_usual_ids(members: u16) -> Plant {
    let config = Config { first_store_id: 1, ..Config::default() };
    Plant::on(World::started_with(config, StartMode::MultiReplica, members)).await
}

impl Plant {
    pub(super) async fn records(&self) -> Vec<Record> {
        let history = self.cluster.history().await.unwrap();
        let journal = self.world.journals().open(history.last().unwrap().id()).await.unwrap();
        journal.records().await.unwrap().into_iter().map(|entry| entry.record).collect()
    }

    async fn count_recopies(&self) -> usize {
        let is_recopy = |record: &&Record| matches!(record, Record::Intent { act: Act::Recopy { .. }, .. });
        self.records().await.iter().filter(is_recopy).count()
    }

    /// Makes every new replica arrive short, until the returned operation has ended.
    async fn start_with_only_short_copies(&self, change: Change) -> Operation {
        self.world.cluster().shorten_next_copies(usize::MAX);
        self.start(change).await
    }

    pub(super) fn assert_whole(&self) {
        assert_eq!(self.world.cluster().short_replicas(), []);
        assert_eq!(self.world.cluster().stored_setting(BALANCING), None);
    }
}

#[tokio::test(start_paused = true)]
async fn change_has_its_short_copies_made_again_and_then_succeeds() {
    let changes = [
        (3, Change::add(["n9"])),
        (4, Change::remove(["n4"])),
        (3, without_balancing(Change::replace(["n3"], ["n9"]))),
    ];
    for (members, change) in changes {
        let plant = plant_with_usual_ids(members).await;
        plant.world.cluster().shorten_next_copies(2);

        let proof = plant.start(change.clone()).await.wait().await.unwrap();

        plant.assert_whole();
        assert!(plant.count_recopies().await > 0, "{change:?}");
        assert_eq!(short_nodes(proof.warnings()), [].into(), "{proof}");
    }
}

/// Balancing takes a replica from an old member, which then gets a new one from the short lease holder.
#[tokio::test(start_paused = true)]
async fn short_copy_that_has_been_copied_is_left_to_a_rewrite() {
    // Whether balancing gets to a short range before its cure depends on the timing.
    let mut rewrites = 0;
    for seconds_before_mark in [2, 5, 10, 20, 40] {
        let plant = plant_with_usual_ids(3).await;
        plant.world.cluster().shorten_next_copies(2);
        let pause = Duration::from_secs(seconds_before_mark);
        plant
            .world
            .when(|model| model.membership_status(NodeId(4)).is_some(), move |model| model.advance(pause));

        if let Err(stopped) = plant.start(Change::replace(["n3"], ["n9"])).await.wait().await {
            assert_eq!(stopped.reason(), Some(StopReason::ShortReplica), "{stopped}");
            assert_eq!(plant.world.cluster().ranges_without_complete_replica(), []);
            rewrite_rows(&plant.world);
            plant.resume().await.wait().await.unwrap();
            rewrites += 1;
        }
        plant.assert_whole();
    }
    assert!(rewrites > 0);
}

#[tokio::test(start_paused = true)]
async fn no_round_begins_beside_a_short_copy() {
    let plant = plant_with_usual_ids(3).await;
    plant.world.add_host(SimHost::numbered(10));
    plant.world.cluster().shorten_next_copies(4);

    let at_second_join = Arc::new(Mutex::new(None));
    let seen = at_second_join.clone();
    let has_joined = |model: &Model| model.membership_status(NodeId(5)).is_some();
    plant.world.when(has_joined, move |model| *seen.lock().unwrap() = Some(model.short_replicas()));

    plant.start(Change::replace(["n2", "n3"], ["n9", "n10"]).one_by_one()).await.wait().await.unwrap();

    assert_eq!(*at_second_join.lock().unwrap(), Some(Vec::new()));
    plant.assert_whole();
}

#[tokio::test(start_paused = true)]
async fn cure_drops_one_replica_at_a_time_and_keeps_a_quorum_of_complete_ones() {
    let plant = plant_with_usual_ids(4).await;
    plant.world.cluster().shorten_next_copies(5);
    let operation = plant.start(Change::remove(["n4"])).await;
    let mut events = operation.events();

    let mut most_lacking = 0;
    while events.next().await.is_some() {
        let observation = plant.cluster.observe().await.unwrap();
        let ranges = observation.ranges.known().unwrap().iter();
        let sizes = Vec::from_iter(ranges.map(|range| range.replicas.len()));
        assert!(sizes.iter().all(|size| *size >= 2));
        most_lacking = most_lacking.max(sizes.iter().filter(|size| **size == 2).count());
    }

    operation.wait().await.unwrap();
    assert_eq!(most_lacking, 1);
    plant.assert_whole();
}

#[tokio::test(start_paused = true)]
async fn copies_that_keep_arriving_short_stop_the_change_until_a_rewrite() {
    let plant = plant_with_usual_ids(4).await;

    let stopped = plant.start_with_only_short_copies(Change::remove(["n4"])).await.wait().await.unwrap_err();

    assert_eq!(stopped.reason(), Some(StopReason::ShortReplica), "{stopped}");
    assert!(!StopReason::ShortReplica.is_resumable(), "a person must act first");
    assert_ne!(short_nodes(stopped.warnings()), [].into());
    assert_eq!(plant.world.cluster().setting(BALANCING), Some("false"));
    assert_eq!(plant.world.cluster().ranges_without_complete_replica(), []);

    plant.world.cluster().shorten_next_copies(0);
    plant.world.advance(MINUTE);
    rewrite_rows(&plant.world);
    plant.resume().await.wait().await.unwrap();
    plant.assert_whole();
}

#[tokio::test(start_paused = true)]
async fn old_replica_that_is_short_after_a_restart_is_left_to_a_person() {
    let plant = plant_with_usual_ids(3).await;
    let operation = plant.start(Change::add(["n9"])).await;
    until(&operation, |_| operation.ledger().plan.steps[operation.ledger().cursor] == Step::AwaitBalance)
        .await;

    plant.cut_power_of("n2", NodeId(2));

    let stopped = operation.wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::ShortReplica), "{stopped}");
    assert_eq!(plant.count_recopies().await, 0);
}

#[tokio::test(start_paused = true)]
async fn short_copy_is_cured_while_the_node_is_still_being_emptied() {
    let plant = plant_with_usual_ids(4).await;
    plant.world.cluster().set_series_costs("plant", "meters", Duration::ZERO, MINUTE / 2).unwrap();
    plant.world.cluster().shorten_next_copies(1);

    let operation = plant.start(Change::remove(["n4"])).await;
    operation.wait().await.unwrap();

    let emptying =
        operation.ledger().plan.steps.iter().position(|step| matches!(step, Step::AwaitEmpty { .. }));
    let recopied_in = plant.records().await.into_iter().find_map(|record| match record {
        Record::Intent { step, act: Act::Recopy { .. } } => Some(step),
        _ => None,
    });
    assert_eq!(recopied_in, emptying);
    plant.assert_whole();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn cure_survives_a_crash_before_during_and_after_its_action() {
    for events_after_the_loss in [0, 4, 8, 12, 16, 24, 32] {
        let plant = plant_with_usual_ids(3).await;
        plant.world.cluster().shorten_next_copies(2);
        let operation = plant.start(Change::add(["n9"])).await;
        until(&operation, |_| plant.world.cluster().setting(BALANCING) == Some("false")).await;

        let mut events = operation.events();
        for _ in 0..events_after_the_loss {
            events.next().await;
        }
        plant.cluster.simulate_crash().await;

        for unfinished in plant.cluster.unfinished().await.unwrap() {
            unfinished.resume().await.unwrap().wait().await.unwrap();
        }
        plant.assert_whole();
    }
}
