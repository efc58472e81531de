//! Each call of each port fails, is delayed, runs twice, or loses its answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::execute::{End, StopReason};
use kwdb_scale_core::ports::PortErrorKind;
use kwdb_scale_core::rows::Rows;
use kwdb_scale_core::topology::NodeId;
use kwdb_scale_sim::memory::{Call, Edit, Fault, Which};

use super::scene::{CALLS, Scene, TestJournal};
use crate::property::sweep;

pub(crate) fn every_fault() -> [Fault; 6] {
    [
        Fault::Fail(PortErrorKind::Unreachable),
        Fault::Fail(PortErrorKind::CommandFailed),
        Fault::LoseAnswer(PortErrorKind::ConnectionLost),
        Fault::LoseAnswer(PortErrorKind::Deadline),
        Fault::Delay(Duration::from_mins(5)),
        Fault::Twice,
    ]
}

/// Runs the scene with one fault. The operation must be refused before any action, or finish, if need be
/// after a resume.
pub(crate) async fn assert_survives_fault(scene: &Scene, call: Call, which: Which, fault: Fault) {
    let what = format!("{call:?} {which:?} {fault:?}");
    let mut trial = scene.new_trial();
    let journal = TestJournal::default();
    let mut end = trial.run_with_faults(&journal, &[(call, which, fault)]).await.unwrap();

    if matches!(&end, End::Stopped(stopped) if stopped.reason == StopReason::Refused) {
        // A refusal is allowed only before the first action.
        trial.assert_no_rule_broken(&what);
        assert!(!journal.has_any_intent().await, "{what}: {end:?}");
        return;
    }

    if let End::Stopped(stopped) = &end {
        trial.assert_marks_listed(&journal, stopped, &what).await;
        end = trial.resume(&journal).await;
    }
    trial.assert_done(&end, &what);
}

/// Each scene is a simulated cluster with a plan. It runs once to count its calls, and then again and again
/// with a fault in one of them, such as an error, a lost answer or a delay.
#[tokio::test]
#[ignore = "slow"]
async fn operations_finish_despite_one_fault_in_any_action() {
    let mut untried = Vec::from(CALLS);
    for scene in scenes_covering_every_call().await {
        let calls = count_calls(&scene).await;
        assert_survives_one_fault_in_each_action(&scene, &calls).await;
        untried.retain(|call| calls[call] == 0);
    }

    assert_eq!(untried, [], "each kind of call must occur in some scene");
}

async fn scenes_covering_every_call() -> [Scene; 3] {
    [
        Scene::draining_replace_without_rebalancing().await,
        Scene::rejoin_over_old_data().await,
        Scene::scale_in_during_outage(Duration::from_secs(40)).await,
    ]
}

async fn count_calls(scene: &Scene) -> BTreeMap<Call, u32> {
    let mut clean = scene.new_trial();
    clean.assert_runs_to_done("without faults").await;
    clean.calls
}

/// Injects every fault into every call, one per run. Reads are too many for this, so other tests sample them.
async fn assert_survives_one_fault_in_each_action(scene: &Scene, calls: &BTreeMap<Call, u32>) {
    for call in CALLS.into_iter().filter(|call| !matches!(call, Call::Fetch | Call::Inspect)) {
        for n in 1..=calls[&call] {
            for fault in every_fault() {
                // Skip a duplicated start: the executor cannot prevent the port itself from starting a node
                // twice.
                if call == Call::Start && matches!(fault, Fault::Twice) {
                    continue;
                }
                assert_survives_fault(scene, call, Which::Nth(n), fault).await;
            }
        }
    }
}

#[tokio::test]
async fn scale_out_over_old_data_survives_one_fault_in_the_clearing() {
    let scene = Scene::rejoin_over_old_data().await;
    let calls = count_calls(&scene).await;
    assert_eq!(calls[&Call::ClearData], 1, "the faults below cover only the first clearing");

    for fault in sweep(every_fault()) {
        assert_survives_fault(&scene, Call::ClearData, Which::Nth(1), fault).await;
    }
}

#[tokio::test]
async fn scale_out_over_old_data_survives_an_error_in_any_inspection() {
    let scene = Scene::rejoin_over_old_data().await;
    let inspections = count_calls(&scene).await[&Call::Inspect];
    let alternating_errors = [PortErrorKind::CommandFailed, PortErrorKind::Unreachable].into_iter().cycle();

    for (n, kind) in sweep((1..=inspections).zip(alternating_errors)) {
        assert_survives_fault(&scene, Call::Inspect, Which::Nth(n), Fault::Fail(kind)).await;
    }
}

/// Returns two different faults, which rotate from sample to sample. Neither repeats the call.
fn two_faults_for(sample: usize) -> [Fault; 2] {
    let [faults @ .., _twice] = every_fault();
    [sample, sample + 2].map(|n| faults[n % faults.len()].clone())
}

/// Picks about seven of the call numbers up to `count`, and pairs each with two faults.
fn sample_of_faults(count: u32) -> impl Iterator<Item = (u32, Fault)> {
    let step = (count / 7).max(1) as usize;
    let call_numbers = (1..=count).step_by(step);
    call_numbers.enumerate().flat_map(|(sample, n)| two_faults_for(sample).map(|fault| (n, fault)))
}

#[tokio::test]
#[ignore = "slow"]
async fn replace_survives_a_failed_or_delayed_read() {
    let scene = Scene::draining_replace_without_rebalancing().await;
    // A run without faults counts the calls.
    let mut clean = scene.new_trial();
    clean.run(&TestJournal::default()).await.unwrap();

    // The reads are too many to try all.
    for call in [Call::Fetch, Call::Inspect] {
        for (n, fault) in sample_of_faults(clean.calls[&call]) {
            assert_survives_fault(&scene, call, Which::Nth(n), fault).await;
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn operation_stops_when_a_port_keeps_failing_and_can_be_resumed() {
    for scene in scenes_covering_every_call().await {
        assert_survives_lasting_failure_of_each_call(&scene).await;
    }
}

/// Makes each kind of call fail for good, from about five starting points. The two kinds of error alternate.
async fn assert_survives_lasting_failure_of_each_call(scene: &Scene) {
    for (call, count) in count_calls(scene).await {
        let step = (count / 5).max(1) as usize;
        for (i, n) in (1..=count).step_by(step).enumerate() {
            let kind = [PortErrorKind::Unreachable, PortErrorKind::Denied][i % 2];
            assert_survives_fault(scene, call, Which::From(n), Fault::Fail(kind)).await;
        }
    }
}

const SECONDS_UNTIL_LISTED: i64 = 60;

/// Runs a scale-out that loses the answer to its start. The members list the new node late, and as live only
/// after `live_after` seconds. Returns the number of inspections.
async fn inspections_if_live_after(scene: &Scene, live_after: i64) -> u32 {
    let mut trial = scene.new_trial();
    let world = trial.world.clone();
    let begun = world.now();
    let known = scene.plan.known_ids.clone();
    let list_late: Edit = Arc::new(move |_, answer| {
        let Rows::Nodes(rows) = &mut answer.rows else { return };
        let seconds = world.now().duration_since(begun).as_secs();
        rows.retain(|row| known.contains(&row.node_id) || seconds >= SECONDS_UNTIL_LISTED);
        for row in rows.iter_mut().filter(|row| !known.contains(&row.node_id)) {
            row.is_live = Some(seconds >= live_after);
        }
    });
    let faults = [
        (Call::Start, Which::Nth(1), Fault::LoseAnswer(PortErrorKind::ConnectionLost)),
        (Call::Fetch, Which::All, Fault::Falsify(list_late)),
    ];

    let end = trial.run_with_faults(&TestJournal::default(), &faults).await.unwrap();
    trial.assert_done(&end, "the members list the new node late");
    trial.calls[&Call::Inspect]
}

/// A node can exit after it has got its id. The members first list the new node as not live, and report it live
/// either 20 s or 50 s later.
#[tokio::test]
async fn host_is_inspected_until_its_listed_node_is_live() {
    let scene = Scene::scale_out_by_one().await;

    let with_short_wait = inspections_if_live_after(&scene, SECONDS_UNTIL_LISTED + 20).await;
    let with_long_wait = inspections_if_live_after(&scene, SECONDS_UNTIL_LISTED + 50).await;

    assert!(with_short_wait < with_long_wait, "{with_short_wait}, {with_long_wait}");
}

#[tokio::test(start_paused = true)]
async fn hanging_stop_call_times_out_and_a_resume_finishes() {
    let scene = Scene::remove_one_of_five().await;
    let mut trial = scene.new_trial();
    trial.stop_hangs = true;

    let journal = TestJournal::default();
    let end = trial.run(&journal).await.unwrap();
    assert!(matches!(end, End::Stopped(_)), "{end:?}");

    trial.stop_hangs = false;
    let end = trial.resume(&journal).await;
    trial.assert_done(&end, "resumed with a stop call that returns");
}

/// Once node 5 is marked as leaving, the answers about liveness omit node 3. A smaller cluster needs fewer
/// replicas, so ranges could now look healthy with too few. The operation must not stop node 5 on such
/// answers.
#[tokio::test]
async fn no_node_is_stopped_while_liveness_answers_omit_a_member() {
    let scene = Scene::remove_one_of_five().await;
    let mut trial = scene.new_trial();
    let hide_node_3_after_mark: Edit = Arc::new(|_, answer| {
        if let Rows::Liveness(rows) = &mut answer.rows
            && rows.iter().any(|r| r.decommissioning == Some(true))
        {
            rows.retain(|r| r.node_id != NodeId(3));
        }
    });

    let journal = TestJournal::default();
    let fault = (Call::Fetch, Which::All, Fault::Falsify(hide_node_3_after_mark));
    let end = trial.run_with_faults(&journal, &[fault]).await.unwrap();
    let End::Stopped(stopped) = &end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::GateClosed);
    assert!(stopped.message.contains("does not know") && stopped.message.contains("node 3"), "{stopped:?}");
    assert!(!journal.has_stop_intent().await);

    let end = trial.resume(&journal).await;
    trial.assert_done(&end, "resumed with complete answers");
}
