//! Time-series replicas that lack rows, which are called "short".

mod batches;
mod copies;
mod crashes;
mod cure;
mod distance;
mod good_counts;
mod grown;
mod held_balancing;
mod holds;
mod jobs;
mod journalled_crashes;
mod plant;
mod repairs;
mod resumes;
mod rewrite;
mod sources;
mod suspicions;
mod wiping;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale::core::observation::shrinking::shrinking;
use kwdb_scale::core::ports::{FactSource, MockJournals, PortError, PortErrorKind, Ports};
use kwdb_scale::core::rows::{Answer, Query, RangeKind, Rows};
use kwdb_scale::core::topology::{RangeId, StartMode};
use kwdb_scale::sim::{Config, SimHost, TableSpec, World};
use kwdb_scale::{
    Address, Change, Cluster, ClusterBuilder, Cure, Finding, NodeId, Operation, Redistribution, Severity,
    ShortReplicas, StopReason, Warning, WarningKind, async_trait,
};
use kwdb_scale_sim::model::{Cluster as Model, MembershipStatus, ZoneTarget};
use tokio::sync::Notify;

pub(crate) use self::plant::*;
pub(crate) use self::sources::*;
use crate::switches::Switches as _;

const MINUTE: Duration = Duration::from_secs(60);
/// The time after which KWDB has replaced the replicas of a dead node.
const UNTIL_REPLICATED_AGAIN: Duration = Duration::from_secs(3000);
pub(crate) const RANGES: usize = 12;
const FOLLOWER_READS: &str = "kv.kvserver.qps_ts_follower_read_threshold";

/// Returns the node of each warning of short replicas, or `None` for a warning that names no node.
fn short_nodes(warnings: &[Warning]) -> BTreeSet<Option<NodeId>> {
    warnings
        .iter()
        .filter(|warning| warning.kind == WarningKind::ShortReplica)
        .map(|warning| warning.node)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn scale_out_is_refused_if_a_node_lacks_rows() {
    for members in [3, 4] {
        let plant = Plant::with_members(members).await;
        plant.lose_rows(NodeId(3));

        let refusal = plant.cluster.plan(Change::add(["n9"])).await.unwrap_err();

        let text = refusal.to_string();
        assert!(text.contains("node 3 lacks"), "{text}");
        assert!(text.contains("plant.meters"), "{text}");
        assert!(!refusal.is_transient());
    }
}

#[tokio::test(start_paused = true)]
async fn cure_for_a_node_that_lacks_rows_restores_every_replica() {
    for members in [3, 4] {
        let plant = Plant::with_members(members).await;
        plant.lose_rows(NodeId(3));
        let refusal = plant.cluster.plan(Change::add(["n9"])).await.unwrap_err();

        // The cure takes n3 out.
        let Cure::Plan(cure) = refusal.cures().remove(0) else { panic!("{:?}", refusal.cures()) };
        let proof = plant.start(cure).await.wait().await.unwrap();
        assert_eq!(plant.world.cluster().short_replicas(), []);
        assert_eq!(short_nodes(proof.warnings()), [].into());

        // The cure proves its success by comparing the row counts of all ranges.
        assert!(
            proof.to_string().contains(&format!("in {RANGES} of {RANGES} time-series ranges")),
            "{proof}"
        );
    }
}

fn without_balancing(change: Change) -> Change {
    change.redistribution(Redistribution::OffDuring)
}

#[tokio::test(start_paused = true)]
async fn change_that_could_copy_short_replicas_is_refused() {
    let plant = Plant::with_members(5).await;
    plant.lose_rows(NodeId(3));

    // A safe change takes out only n3, and lets no balancing copy its short replicas meanwhile.
    let removes_another = Change::remove(["n1"]);
    let removes_another_too = Change::remove(["n1", "n3"]);
    let leaves_balancing_on = Change::replace(["n3"], ["n9"]);
    let replaces_another = without_balancing(Change::replace(["n1"], ["n9"]));
    for change in [removes_another, removes_another_too, leaves_balancing_on, replaces_another] {
        assert_eq!(plant.severity_of_row_check(change.clone()).await, Severity::Refuse, "{change:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn change_that_only_takes_out_the_node_that_lacks_rows_passes_with_a_warning() {
    let plant = Plant::with_members(5).await;
    plant.lose_rows(NodeId(3));

    let cures = [Change::remove(["n3"]), without_balancing(Change::replace(["n3"], ["n9"]))];
    for change in cures {
        assert_eq!(plant.severity_of_row_check(change.clone()).await, Severity::Warn, "{change:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn plan_does_not_advise_switching_balancing_on_while_a_node_lacks_rows() {
    let plant = Plant::with_members(5).await;
    plant.lose_rows(NodeId(3));
    plant.world.cluster().set_setting("kv.allocator.ts_consider_rebalance.enabled", "false").unwrap();

    let plan = plant.cluster.plan(Change::replace(["n3"], ["n9"])).await.unwrap();

    // Balancing could copy the short replicas of n3.
    assert!(!format!("{:?}", plan.findings).contains("rebalance.enabled = true"), "{:#?}", plan.findings);
}

#[tokio::test(start_paused = true)]
async fn replacing_a_node_that_lacks_rows_is_refused_if_ranges_would_gain_replicas() {
    let plant = Plant::with_members(4).await;

    // A fifth member would let each range grow from three replicas to five.
    plant.world.cluster().set_replicas_per_range(ZoneTarget::Database("plant".into()), 5);
    plant.lose_rows(NodeId(3));

    // Replacing n3 with balancing off usually cures its short replicas. Here the additional replicas could be
    // copied from n3, and lack its rows too. So the advice is to remove n3 as a dead node.
    let change = Change::replace(["n3"], ["n9"]).redistribution(Redistribution::OffDuring);
    let finding = plant.finding(change, "replica-rows").await;
    assert_eq!(finding.severity, Severity::Refuse);
    assert!(finding.cure.unwrap().contains("--gone"));
}

#[tokio::test(start_paused = true)]
async fn ignoring_short_replicas_spreads_the_loss_to_the_new_node() {
    let plant = Plant::with_members(3).await;
    plant.lose_rows(NodeId(2));
    plant.lose_rows(NodeId(3));
    let change = Change::replace(["n1"], ["n9"]).await_balance(false).accept("uncounted-copies");

    // With `ShortReplicas::Ignore`, the change runs, and removes n1, which has the only complete replicas.
    let proof = plant.start(change.short_replicas(ShortReplicas::Ignore)).await.wait().await.unwrap();

    // n2 and n3 each had a short replica of every range. The new node now has short ones too.
    assert!(plant.world.cluster().short_replicas().len() > 2 * RANGES);
    assert!(short_nodes(proof.warnings()).is_superset(&[Some(NodeId(2)), Some(NodeId(3))].into()));
}

#[tokio::test(start_paused = true)]
async fn replacement_with_balancing_is_not_reported_as_the_cure() {
    let plant = Plant::with_members(3).await;
    plant.lose_rows(NodeId(3));

    // Replacing n3 cures its loss only with balancing off. Here it stays on, and may copy n3's short
    // replicas.
    let change = Change::replace(["n3"], ["n9"])
        .await_balance(false)
        .accept("uncounted-copies")
        .short_replicas(ShortReplicas::Ignore);
    let proof = plant.start(change).await.wait().await.unwrap();
    assert!(short_nodes(proof.warnings()).contains(&Some(NodeId(3))), "{proof}");

    // The warning must not say of n3's loss that "its removal cures that".
    assert!(!proof.to_string().contains("cures that"), "{proof}");
}

/// Short replicas never block a repair, so `ShortReplicas::Ignore` has no effect on one, whether it is set
/// before or after `gone()`.
#[test]
fn ignoring_short_replicas_does_not_change_a_repair() {
    let repair = Change::remove(["n3"]).gone();
    assert_eq!(repair.clone().short_replicas(ShortReplicas::Ignore), repair);
    assert_eq!(Change::remove(["n3"]).short_replicas(ShortReplicas::Ignore).gone(), repair);
}

#[tokio::test(start_paused = true)]
async fn unequal_row_counts_refuse_all_but_the_cure_even_if_duplicates_are_kept() {
    let plant = Plant::with_members(4).await;
    plant.lose_rows(NodeId(3));

    // If duplicates are kept, unequal counts need not mean a loss, but they may.
    plant.world.cluster().set_setting("ts.dedup.rule", "keep.experimental").unwrap();
    let severity_for =
        async |change: Change| plant.severity_of_row_check(change.accept("ts-duplicates")).await;

    assert_eq!(severity_for(Change::add(["n9"])).await, Severity::Refuse);
    assert_eq!(severity_for(Change::add(["n9"]).accept("replica-rows")).await, Severity::Warn);
    assert_eq!(severity_for(Change::remove(["n3"])).await, Severity::Warn);
}

#[tokio::test(start_paused = true)]
async fn missing_rows_only_cause_a_warning_for_the_take_over_of_a_decommission() {
    let plant = Plant::with_members(4).await;
    plant.lose_rows(NodeId(3));

    // A decommission that was begun by hand moves replicas already.
    plant.world.cluster().decommission(&SimHost::numbered(1).address, &[NodeId(4)]).unwrap();
    let until_members_see_mark = Duration::from_secs(2);
    plant.world.advance(until_members_see_mark);
    assert_eq!(plant.severity_of_row_check(Change::remove(["n4"]).take_over()).await, Severity::Warn);
}

#[tokio::test(start_paused = true)]
async fn loss_after_the_plan_refuses_the_start() {
    let plant = Plant::with_members(3).await;
    let plan = plant.cluster.plan(Change::add(["n9"])).await.unwrap();
    plant.lose_rows(NodeId(2));

    let stopped = plant.cluster.start(plan).await.unwrap().wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::Refused));
    assert!(stopped.to_string().contains("node 2 lacks"), "{stopped}");
    assert_eq!(plant.world.node_on("n9"), None, "no node has joined");
}

#[tokio::test(start_paused = true)]
async fn loss_during_a_change_stops_it_and_is_in_its_history() {
    let plant = Plant::with_members(3).await;

    // n2 loses its rows as soon as the new node on n9, which gets the id 4, has a replica.
    plant.world.when(|model| model.replica_count(NodeId(4)) > 0, |model| model.lose_rows(NodeId(2)));

    let stopped = plant.start(Change::add(["n9"]).await_balance(true)).await.wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::ShortReplica));
    assert!(stopped.to_string().contains("time-series rows that other replicas have"), "{stopped}");
    assert!(short_nodes(stopped.warnings()).contains(&Some(NodeId(2))));
    assert_eq!(plant.warned_in_history().await, short_nodes(stopped.warnings()));
}

/// A short replica that one run has found stays in the history, even if that run crashes and the next cannot
/// count rows.
#[tokio::test(start_paused = true)]
async fn history_keeps_a_loss_that_only_a_crashed_run_has_found() {
    let plant = Plant::with_members(4).await;
    plant.crash_after_marking_n4().await;
    plant.lose_rows(NodeId(2));

    // Crash again as soon as the resume has found the loss.
    let mut events = plant.resume().await.events();
    loop {
        let event = events.next().await.unwrap();
        if event.warning().is_some_and(|warning| warning.kind == WarningKind::ShortReplica) {
            break;
        }
    }
    plant.cluster.simulate_crash().await;

    // The next resume cannot compare anything, so only the journal knows of the loss.
    plant.counter.set(Counting::Hangs);
    let stopped = plant.resume().await.wait().await.unwrap_err();
    assert!(stopped.to_string().contains("was cut short"), "{stopped}");
    assert!(plant.warned_in_history().await.contains(&Some(NodeId(2))));
}

/// Counting rows crashes a node whose files are damaged. So a comparison ends at the first crash, and asks no
/// node that a range needs for its quorum.
#[tokio::test(start_paused = true)]
async fn count_that_crashes_a_node_costs_no_quorum() {
    let plant = Plant::with_members(5).await;

    // Damage the files of four of the five members.
    for node in 2..=5 {
        plant.world.cluster().tear_files(NodeId(node));
    }

    let first = plant.cluster.compare_rows(ignore_progress).await.unwrap().comparison;
    assert_eq!(first.crashes.len(), 1, "{first}");

    // Further comparisons must not crash enough nodes to cost a quorum.
    for _ in 0..4 {
        assert!(!plant.cluster.compare_rows(ignore_progress).await.unwrap().comparison.are_all_equal());
        plant.world.advance(Duration::from_secs(5));
    }
    assert_eq!(plant.world.cluster().ranges_without_quorum(), []);
}

async fn n3_is_dead_and_n2_lacks_rows() -> Plant {
    let plant = Plant::with_members(4).await;
    plant.world.kill("n3");
    plant.world.advance(UNTIL_REPLICATED_AGAIN);
    plant.lose_rows(NodeId(2));
    plant
}

async fn plan_replacement_of_dead_n3(plant: &Plant) -> kwdb_scale::Plan {
    plant.cluster.plan(Change::replace(["n3"], ["n9"]).gone().await_balance(false)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn plan_of_a_repair_advises_starting_the_dead_node_if_a_member_lacks_rows() {
    let plant = n3_is_dead_and_n2_lacks_rows().await;

    let plan = plan_replacement_of_dead_n3(&plant).await;

    // The dead n3 may have the rows that n2 lacks.
    assert!(format!("{:?}", plan.findings).contains("start it instead if you can"), "{:#?}", plan.findings);
}

#[tokio::test(start_paused = true)]
async fn running_repair_counts_the_rows_of_equal_replicas_only_once() {
    let plant = n3_is_dead_and_n2_lacks_rows().await;
    let plan = plan_replacement_of_dead_n3(&plant).await;
    let _counts_of_planning = plant.counter.take_counts();

    // A difference would be counted again, to confirm it. So make the replicas equal: the others lose the
    // same rows as n2.
    plant.lose_rows(NodeId(1));
    plant.lose_rows(NodeId(4));

    plant.cluster.start(plan).await.unwrap().wait().await.unwrap();

    assert_eq!(plant.counter.take_counts().len(), RANGES);
}

#[tokio::test(start_paused = true)]
async fn loss_that_only_the_plan_of_a_repair_saw_still_protects_the_disks_of_the_dead_node() {
    let plant = n3_is_dead_and_n2_lacks_rows().await;
    let plan = plan_replacement_of_dead_n3(&plant).await;

    // After the plan, the others lose the same rows, so no comparison can find a difference.
    plant.lose_rows(NodeId(1));
    plant.lose_rows(NodeId(4));

    let proof = plant.cluster.start(plan).await.unwrap().wait().await.unwrap();

    // The disks of n3 may still have those rows.
    assert!(proof.lines().last().unwrap().contains("keep its disks"), "{proof}");
    assert_eq!(plant.warned_in_history().await, [None].into(), "the warning names no node");

    let answer = plant.cluster.safe_to_wipe(["n3"]).await.unwrap();
    assert!(!answer.is_yes(), "{answer}");
    assert!(answer.to_string().contains("best copy"), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn wipe_is_not_safe_while_the_history_is_unknown() {
    let plant = Plant::with_members(4).await;
    plant.start(Change::remove(["n4"])).await.wait().await.unwrap();

    let mut journals = MockJournals::new();
    let unreachable = || Err(PortError::new(PortErrorKind::Unreachable, "no journals"));
    journals.expect_list().returning(unreachable);
    journals.expect_recent().returning(move |_| unreachable());
    let cluster = ClusterBuilder::simulated(&plant.world).journals(Arc::new(journals)).build().await.unwrap();

    // Only the journals tell whether a repair has found missing rows, which this disk might still have.
    let answer = cluster.safe_to_wipe(["n4"]).await.unwrap();
    assert!(!answer.is_yes(), "{answer}");
    assert!(answer.to_string().contains("no journals"), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn status_counts_no_rows() {
    let plant = Plant::with_members(4).await;

    plant.cluster.status().await.unwrap();

    assert_eq!(plant.counter.take_counts().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn scale_in_counts_all_ranges_for_its_plan_and_at_its_start_and_then_those_that_have_moved() {
    let plant = Plant::with_members(4).await;

    // `LeaveDrained` empties n4, but leaves it running.
    let empty_only = Change::remove(["n4"]).finish(kwdb_scale::Finish::LeaveDrained);
    plant.start(empty_only).await.wait().await.unwrap();

    let counts = plant.counter.take_counts();
    let (before, after) = counts.split_at(2 * RANGES);
    let moved = before.iter().filter(|nodes| nodes.contains(&NodeId(4))).count() / 2;
    assert!(moved < RANGES);
    assert!((moved..=moved + 2).contains(&after.len()), "{moved} ranges have moved: {after:?}");
}

#[tokio::test(start_paused = true)]
async fn removal_of_a_node_that_is_already_empty_counts_no_rows() {
    let plant = Plant::with_members(4).await;
    let empty_only = Change::remove(["n4"]).finish(kwdb_scale::Finish::LeaveDrained);
    plant.start(empty_only).await.wait().await.unwrap();
    let _counts_of_emptying = plant.counter.take_counts();

    plant.start(Change::remove(["n4"])).await.wait().await.unwrap();

    assert_eq!(plant.counter.take_counts().len(), 0, "the stop of an empty node copies nothing");
}

/// If there is no time to count the rows of all ranges, the plan counts a sample, and says how large it was.
#[tokio::test(start_paused = true)]
async fn plan_counts_a_sample_that_covers_every_node_if_counting_is_slow() {
    let plant = Plant::with_members(5).await;

    // Counting the rows of each range takes two seconds.
    plant.counter.set(Counting::Takes(Duration::from_secs(2)));

    // A plan has time for only five counts, and chooses them to cover all five nodes.
    let note = plant.finding(Change::add(["n9"]), "rows-compared").await;
    assert!(note.message.contains(&format!("in 5 of {RANGES}")), "{note}");
    assert!(note.message.contains("run status --rows"), "{note}");
    let nodes_counted = BTreeSet::from_iter(plant.counter.take_counts().into_iter().flatten());
    assert_eq!(nodes_counted.len(), 5);
}

#[tokio::test(start_paused = true)]
async fn explicit_comparison_counts_every_range_even_if_counting_is_slow() {
    let plant = Plant::with_members(5).await;
    plant.counter.set(Counting::Takes(Duration::from_secs(2)));

    // A sample would not prove that all replicas are equal.
    assert!(plant.cluster.compare_rows(ignore_progress).await.unwrap().comparison.are_all_equal());
}

#[tokio::test(start_paused = true)]
async fn plan_of_a_repair_counts_only_one_range_if_counting_is_slow() {
    let plant = Plant::with_members(5).await;
    plant.counter.set(Counting::Takes(Duration::from_secs(2)));
    plant.world.kill("n5");
    plant.world.advance(UNTIL_REPLICATED_AGAIN);

    let note = plant.finding(Change::replace(["n5"], ["n9"]).gone(), "rows-compared").await;

    // A repair is urgent, so its plan has no time for a second count of two seconds.
    assert!(note.message.contains(&format!("in 1 of {RANGES}")), "{note}");
}

#[tokio::test(start_paused = true)]
async fn loss_goes_unseen_if_the_release_cannot_count_rows() {
    let plant = Plant::on(World::started_with(Config::release("V3.0.0"), StartMode::MultiReplica, 3)).await;
    plant.lose_rows(NodeId(3));

    // The comparison does not claim that the replicas are equal.
    let rows = plant.cluster.compare_rows(ignore_progress).await.unwrap();
    assert_eq!(rows.comparison.compared, 0);
    assert!(!rows.comparison.are_all_equal());

    // Nor has it found a loss, so a scale-out runs for whoever accepts that.
    let grow = Change::add(["n9"]).await_balance(false).accept("uncounted-copies");
    plant.cluster.plan(grow.clone()).await.unwrap_err();
    plant.start(grow.accept("rows-uncountable")).await.wait().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn source_that_does_not_count_rows_lets_no_node_join() {
    let plant = Plant::with_members(3).await;
    plant.counter.set(Counting::IsUnsupported);

    let stopped = plant.start(Change::add(["n9"])).await.wait().await.unwrap_err();

    assert!(stopped.to_string().contains("could not be counted"), "{stopped}");
    assert_eq!(plant.cluster.status().await.unwrap().members, 3);
}

/// Returns three members. A large table makes n3 slow to catch up after a restart.
async fn three_members_with_n3_down() -> Plant {
    let world = World::started(3);
    world
        .cluster()
        .create_table(TableSpec { bytes_per_range: 512 << 20, ..TableSpec::new("app", "large", 8) })
        .unwrap();
    let plant = Plant::on(world).await;
    plant.world.kill("n3");
    plant.world.advance(MINUTE);
    plant
}

#[tokio::test(start_paused = true)]
async fn comparison_does_not_call_all_replicas_equal_while_a_node_is_down() {
    let plant = three_members_with_n3_down().await;

    let while_down = plant.cluster.compare_rows(ignore_progress).await.unwrap().comparison;

    assert!(!while_down.are_all_equal());
}

#[tokio::test(start_paused = true)]
async fn refusal_for_a_node_that_is_down_names_the_log_that_shows_damaged_time_series_files() {
    let plant = three_members_with_n3_down().await;

    let refusal = plant.cluster.plan(Change::replace(["n3"], ["n9"])).await.unwrap_err();

    assert!(refusal.to_string().contains("TsEngine.log"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn comparison_does_not_call_replicas_short_while_their_node_catches_up() {
    let plant = three_members_with_n3_down().await;

    // n3 needs much longer than ten seconds to catch up.
    plant.world.restart("n3");
    plant.world.advance(Duration::from_secs(10));
    let while_behind = plant.cluster.compare_rows(ignore_progress).await.unwrap().comparison;

    assert_eq!(while_behind.short, []);
    assert!(while_behind.to_string().contains("catching up"), "{while_behind}");
}

/// Resumes a scale-in, and returns it with its events once its comparison of rows hangs.
async fn scale_in_whose_comparison_hangs(plant: &Plant) -> (Operation, kwdb_scale::Events) {
    plant.crash_after_marking_n4().await;
    plant.world.cluster().forget_range_log();
    plant.counter.set(Counting::Hangs);
    let operation = plant.resume().await;
    let events = operation.events();
    plant.counter.hangs.notified().await;
    (operation, events)
}

async fn assert_no_comparison_has_timed_out(mut events: kwdb_scale::Events) {
    // A comparison that had timed out would report ranges as "not compared".
    while let Some(event) = events.next().await {
        assert!(!format!("{event:?}").contains("not compared"), "{event:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn pause_does_not_wait_for_a_hanging_comparison() {
    let plant = Plant::with_members(4).await;
    let (operation, events) = scale_in_whose_comparison_hangs(&plant).await;

    operation.suspend_at(jiff::Timestamp::MIN).unwrap();

    assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::Suspended));
    assert_no_comparison_has_timed_out(events).await;
}

#[tokio::test(start_paused = true)]
async fn undo_does_not_wait_for_a_hanging_comparison() {
    let plant = Plant::with_members(4).await;
    let (operation, events) = scale_in_whose_comparison_hangs(&plant).await;

    operation.undo().await.unwrap();

    assert_no_comparison_has_timed_out(events).await;
}

/// A resumed scale-in compares the row counts of replicas, but not while any range still has to drop
/// replicas.
#[tokio::test(start_paused = true)]
async fn resume_compares_only_once_no_range_drops_replicas() {
    // On the way from five members to four, the system ranges shrink from five replicas to three.
    let plant = Plant::with_members(5).await;
    plant.crash_after_marking_n4().await;
    plant.world.advance(Duration::from_secs(1));
    let count_shrinking =
        async || shrinking(&plant.cluster.observe().await.unwrap()).known().unwrap().ranges.len();
    assert!(count_shrinking().await > 0, "the resume must begin while ranges drop replicas");

    // The resume's first count of rows hangs, so that the test sees the cluster as the comparison begins.
    plant.counter.set(Counting::Hangs);
    plant.resume().await;
    plant.counter.hangs.notified().await;
    assert_eq!(count_shrinking().await, 0);
}
