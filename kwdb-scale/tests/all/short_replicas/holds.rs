//! An operation holds the data still while a replica may be short.

use std::sync::{Arc, Mutex};

use kwdb_scale::core::journal::{Act, Record};
use kwdb_scale::core::policy::TS_REBALANCE;
use kwdb_scale::core::ports::Journals as _;
use kwdb_scale::core::rows::{Query, Rows};
use kwdb_scale::core::topology::RangeId;
use kwdb_scale::{ResumeOptions, State};

use super::copies::plant_with_usual_ids;
use super::held_balancing::{has_warning, is_off, stored_balancing};
use super::*;
use crate::large::until;

const LEAVING: NodeId = NodeId(4);
const COPY: Duration = Duration::from_secs(40);

impl Plant {
    /// Returns once n4 is being emptied, which takes minutes.
    pub(super) async fn start_slow_removal(&self) -> Operation {
        self.world.cluster().set_series_costs("plant", "meters", Duration::ZERO, COPY).unwrap();
        let operation = self.start(Change::remove(["n4"])).await;
        until(&operation, |snapshot| snapshot.replicas.is_some()).await;
        operation
    }

    fn crash(&self, host: &str) {
        self.world.kill(host);
        self.world.restart(host);
    }

    /// Returns a removal that has stopped, because n1 and n2 have lost their rows.
    async fn stop_with_hold(&self) -> Operation {
        let operation = self.start_slow_removal().await;
        self.cut_power_of("n1", NodeId(1));
        self.cut_power_of("n2", NodeId(2));

        let stopped = operation.wait().await.unwrap_err();
        assert_eq!(stopped.reason(), Some(StopReason::ShortReplica), "{stopped}");
        operation
    }

    async fn count_records(&self, is_counted: impl Fn(&Record) -> bool) -> usize {
        self.records().await.iter().filter(|record| is_counted(record)).count()
    }

    async fn count_holds(&self) -> usize {
        self.count_records(|record| matches!(record, Record::DataHeld { .. })).await
    }

    pub(super) async fn findings_of_status(&self) -> Vec<String> {
        self.cluster.status().await.unwrap().findings.into_iter().map(|finding| finding.check).collect()
    }

    /// Returns the ranges that will be under way when the mark of n4 is cleared.
    fn note_copies_at_recommission(&self) -> Arc<Mutex<Vec<RangeId>>> {
        let copies = Arc::<Mutex<Vec<RangeId>>>::default();
        let noted = copies.clone();
        self.world.when(
            |model| !crate::network::is_marked(model, LEAVING),
            move |model| *noted.lock().unwrap() = ranges_being_copied(model),
        );
        copies
    }

    fn count_lost_ranges(&self) -> usize {
        self.world.cluster().ranges_without_complete_replica().len()
    }
}

fn ranges_being_copied(model: &kwdb_scale_sim::model::Cluster) -> Vec<RangeId> {
    let Rows::Ranges(ranges) = model.rows(&SimHost::numbered(3).address, &Query::Ranges).unwrap().rows else {
        panic!()
    };
    ranges.iter().filter(|range| !range.learners.is_empty()).map(|range| range.range_id).collect()
}

#[tokio::test(start_paused = true)]
async fn loss_during_a_removal_spreads_only_through_the_copies_that_had_begun() {
    let plant = Plant::with_members(4).await;
    let operation = plant.start_slow_removal().await;
    let mut begun = ranges_being_copied(&plant.world.cluster());
    let still_copied = plant.note_copies_at_recommission();

    let cut_at = plant.world.now();
    plant.cut_power_of("n1", NodeId(1));
    plant.cut_power_of("n2", NodeId(2));
    let stopped = operation.wait().await.unwrap_err();
    plant.world.advance(20 * MINUTE);

    let records = plant.world.journals().open(&operation.id()).await.unwrap().records().await.unwrap();
    let recommission = records
        .iter()
        .find(|entry| matches!(entry.record, Record::Intent { act: Act::Recommission { .. }, .. }));
    assert!(recommission.unwrap().at < cut_at + COPY, "the mark has lasted until the next copies");
    assert_eq!(stopped.reason(), Some(StopReason::ShortReplica), "{stopped}");
    let lost = plant.world.cluster().ranges_without_complete_replica();
    begun.extend(still_copied.lock().unwrap().iter());
    assert!(lost.iter().all(|range| begun.contains(range)), "{lost:?}, {begun:?}");
    assert!(!plant.is_marked(LEAVING) && is_off(&plant.world) && is_running(&plant.world, 4));
    assert!(plant.findings_of_status().await.contains(&"rows-uncompared".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn hold_abandons_the_copies_that_were_requested() {
    let plant = Plant::with_members(4).await;
    let operation = plant.start_slow_removal().await;
    until(&operation, |_| ranges_being_copied(&plant.world.cluster()).len() >= 8).await;
    let still_copied = plant.note_copies_at_recommission();

    plant.crash("n2");
    operation.wait().await.unwrap();

    let still_copied = still_copied.lock().unwrap();
    assert!(still_copied.len() <= 3, "each store's own queue copies only one range: {still_copied:?}");
}

#[tokio::test(start_paused = true)]
async fn ranges_that_grow_to_five_replicas_again_lose_no_complete_one() {
    let plant = Plant::with_members(5).await;
    plant.world.cluster().set_replicas_per_range(ZoneTarget::Database("plant".into()), 5);
    plant.world.advance(15 * MINUTE);
    let operation = plant.start(Change::remove(["n4"])).await;
    until(&operation, |_| plant.is_marked(LEAVING)).await;
    plant.world.advance(Duration::from_secs(5));

    plant.cut_power_of("n1", NodeId(1));
    plant.cut_power_of("n2", NodeId(2));
    let stopped = operation.wait().await.unwrap_err();
    plant.world.advance(20 * MINUTE);

    assert_eq!(stopped.reason(), Some(StopReason::ShortReplica), "{stopped}");
    assert_eq!((plant.count_lost_ranges(), plant.is_marked(LEAVING)), (0, false));
}

#[tokio::test(start_paused = true)]
async fn crash_that_has_lost_nothing_only_delays_the_change() {
    let plant = Plant::with_members(4).await;
    let operation = plant.start_slow_removal().await;

    plant.crash("n2");

    operation.wait().await.unwrap();
    assert_eq!((plant.count_holds().await, stored_balancing(&plant.world)), (1, None));
}

#[tokio::test(start_paused = true)]
async fn restarts_that_show_one_poll_apart_begin_a_hold() {
    let mut plant = Plant::with_members(4).await;
    let polls_since_restart = Arc::new(Mutex::new(None));
    let polls = polls_since_restart.clone();
    let show_restarts = move |gateway: &Address, answer: Result<Answer, PortError>| {
        let mut answer = answer?;
        if let Rows::Nodes(nodes) = &mut answer.rows
            && let Some(polls) = polls.lock().unwrap().as_mut()
        {
            *polls += usize::from(*gateway == SimHost::numbered(1).address);
            assert!(*polls < 2000, "the hosts are asked in turn for ever");
            for node in nodes[1..3].iter_mut().take(*polls) {
                node.started_at = node.started_at.map(|start| start + Duration::from_secs(1));
            }
        }
        Ok(answer)
    };
    plant.cluster = plant.cluster_with_answers(show_restarts).await;
    let operation = plant.start_slow_removal().await;

    *polls_since_restart.lock().unwrap() = Some(0);

    operation.wait().await.unwrap();
    assert_eq!(plant.count_holds().await, 1);
}

#[tokio::test(start_paused = true)]
async fn graceful_restart_begins_no_hold() {
    let plant = Plant::with_members(4).await;
    let operation = plant.start_slow_removal().await;

    reboot_at(&plant.world, 2, plant.world.now() + Duration::from_secs(1), Duration::from_secs(2));

    operation.wait().await.unwrap();
    assert_eq!(plant.count_holds().await, 0);
}

#[tokio::test(start_paused = true)]
async fn removal_of_the_short_node_itself_goes_on() {
    let plant = Plant::with_members(4).await;
    let operation = plant.start_slow_removal().await;

    plant.cut_power_of("n4", LEAVING);

    operation.wait().await.unwrap();
    assert_eq!(
        plant
            .count_records(|record| matches!(record, Record::Intent { act: Act::Recommission { .. }, .. }))
            .await,
        0
    );
    assert_eq!(plant.world.cluster().short_replicas(), []);
}

#[tokio::test(start_paused = true)]
async fn member_that_keeps_crashing_ends_the_marks() {
    let plant = Plant::with_members(4).await;
    let operation = plant.start_slow_removal().await;
    plant.world.cluster().set_series_costs("plant", "meters", Duration::ZERO, 10 * COPY).unwrap();

    let journal = plant.world.journals().open(&operation.id()).await.unwrap();
    let mut crashes = 0;
    while operation.snapshot().end.is_none() {
        let records = journal.records().await.unwrap();
        let holds = records.iter().filter(|entry| matches!(entry.record, Record::DataHeld { .. }));
        let is_last_crash_seen = holds.count() == crashes;
        if is_last_crash_seen && plant.is_marked(LEAVING) && operation.ledger().why_data_is_held().is_none() {
            plant.crash("n2");
            crashes += 1;
        }
        tokio::task::yield_now().await;
    }

    operation.wait().await.unwrap_err();
    assert!((2..=4).contains(&crashes) && !plant.is_marked(LEAVING), "{crashes}");
}

#[tokio::test(start_paused = true)]
async fn hold_survives_an_undo_a_pause_and_a_kill() {
    for way in ["undo", "pause", "kill"] {
        let plant = Plant::with_members(4).await;
        let operation = plant.start_slow_removal().await;
        plant.counter.set(Counting::Hangs);
        plant.cut_power_of("n2", NodeId(2));
        until(&operation, |_| is_off(&plant.world)).await;

        match way {
            "undo" => drop(operation.undo().await.unwrap()),
            "pause" => operation.suspend_at(jiff::Timestamp::MIN).unwrap(),
            _ => plant.cluster.simulate_crash().await,
        }
        let _ = operation.wait().await;
        plant.counter.set(Counting::Works);
        if way != "undo" {
            let stopped = plant.resume().await.wait().await.unwrap_err();
            assert_eq!(short_nodes(stopped.warnings()), [Some(NodeId(2))].into(), "{way}: {stopped}");
        }

        assert!(is_off(&plant.world) && !plant.is_marked(LEAVING), "{way}");
        assert!(plant.findings_of_status().await.contains(&"ts-rebalance-off".to_owned()), "{way}");
    }
}

#[tokio::test(start_paused = true)]
async fn repair_that_displaces_a_hold_leaves_balancing_off() {
    let plant = Plant::with_members(4).await;
    plant.stop_with_hold().await;
    plant.world.kill("n3");
    plant.world.advance(MINUTE);

    let proof = plant.start(Change::replace(["n3"], ["n9"]).gone()).await.wait().await.unwrap();

    assert!(proof.unproven_rows().is_some() && is_off(&plant.world), "{proof}");
}

#[tokio::test(start_paused = true)]
async fn accepted_risk_ends_a_hold_and_lets_none_begin() {
    let plant = Plant::with_members(4).await;
    plant.stop_with_hold().await;
    let holds = plant.count_holds().await;

    let unfinished = plant.cluster.unfinished().await.unwrap().remove(0);
    assert_eq!(unfinished.state(), State::Stopped(StopReason::ShortReplica));
    let resumed = unfinished.resume_with(ResumeOptions::default().accept("replica-rows")).await.unwrap();
    until(&resumed, |_| plant.is_marked(LEAVING)).await;
    plant.crash("n3");

    resumed.wait().await.unwrap();
    assert_eq!((plant.count_holds().await, stored_balancing(&plant.world)), (holds, None));
}

#[tokio::test(start_paused = true)]
async fn no_hold_begins_without_time_series_replicas() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let operation = cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap();
    until(&operation, |snapshot| snapshot.replicas.is_some()).await;

    world.kill("n2");
    world.restart("n2");

    operation.wait().await.unwrap();
    assert!(!operation.ledger().saved.contains_key(TS_REBALANCE));
}

#[tokio::test(start_paused = true)]
async fn hold_says_when_a_late_member_will_be_replaced() {
    let plant = Plant::with_members(5).await;
    plant.crash_after_marking_n4().await;
    plant.crash("n2");
    plant.world.kill("n5");
    plant.world.advance(MINUTE);

    let mut events = plant.resume().await.events();
    let warning = loop {
        let event = events.next().await.unwrap();
        if let Some(warning) = event.warning().filter(|warning| warning.kind == WarningKind::HoldIncomplete) {
            break warning.clone();
        }
    };

    assert_eq!(warning.node, Some(NodeId(5)));
    assert!(warning.text.contains("begins at 2026-"), "{warning}");
}

#[tokio::test(start_paused = true)]
async fn undo_during_the_cure_of_a_short_copy_leaves_balancing_off_and_names_the_copy() {
    let plant = plant_with_usual_ids(3).await;
    plant.world.cluster().shorten_next_copies(2);
    let operation = plant.start(Change::add(["n9"])).await;
    until(&operation, |_| is_off(&plant.world)).await;

    let proof = operation.undo().await.unwrap();

    assert!(is_off(&plant.world) && has_warning(proof.warnings(), WarningKind::ShortReplica), "{proof}");
    let status = plant.cluster.status().await.unwrap();
    assert!(
        status.findings.iter().any(|finding| finding.message.contains("node 4 lacks")),
        "{:?}",
        status.findings
    );
}

/// No store of the default world has the id of its node, and no member is free to take the replica.
#[tokio::test(start_paused = true)]
async fn short_copy_that_cannot_be_made_again_names_the_nodes_to_trust() {
    let plant = Plant::with_members(4).await;
    plant.world.cluster().shorten_next_copies(1);

    let stopped = plant.start(Change::remove(["n4"])).await.wait().await.unwrap_err();

    let (_, short) = plant.world.cluster().short_replicas()[0];
    let trusted = Vec::from_iter((1..=3).filter(|id| *id != short.0).map(|id| id.to_string())).join(",");
    assert!(stopped.to_string().contains(&format!("rewrite-rows --trust {trusted};")), "{stopped}");
    assert!(is_off(&plant.world));
}

#[tokio::test(start_paused = true)]
async fn scale_out_that_counts_no_copies_needs_that_risk_accepted() {
    let plant = Plant::with_members(3).await;
    let change = Change::add(["n9"]).await_balance(false);

    assert_eq!(plant.finding(change.clone(), "uncounted-copies").await.severity, Severity::Refuse);
    plant.start(change.accept("uncounted-copies")).await.wait().await.unwrap();
}
