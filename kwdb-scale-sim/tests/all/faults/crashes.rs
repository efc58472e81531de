//! A crash before and after every record, then a resume.

use std::time::Duration;

use kwdb_scale_core::execute::{Cancel, End, StopReason};

use super::scene::{Crash, Moment, Scene, TestJournal, Trial};
use crate::property::sweep;

/// Counts the records of an undisturbed run. Then crashes before and after each, and asserts that a resume
/// finishes.
pub(crate) async fn assert_resumes_after_every_crash(scene: Scene) {
    let mut trial = scene.new_trial();
    let journal = TestJournal::default();
    let end = trial.run(&journal).await.unwrap();
    trial.assert_done(&end, "without a crash");
    let records = journal.all_records().await.len();
    assert!(records > 5, "too few records for a whole operation: {records}");

    for n in sweep(1..=records) {
        for how in [Crash::Before, Crash::After] {
            let case = format!("crash {how:?} record {n} of {records}");
            let mut trial = scene.new_trial();
            let journal = TestJournal::crashing_at(n, how);
            let reason = if n == 1 { StopReason::Refused } else { StopReason::Journal };
            match trial.run(&journal).await {
                Ok(End::Stopped(stopped)) => assert_eq!(stopped.reason, reason, "{case}"),
                Ok(end) => panic!("{case}: {end:?}"),
                Err(e) => panic!("{case}: {e}"),
            }

            // In half of the cases, the cluster runs on for a while before the resume.
            if how == Crash::After {
                trial.world.advance(Duration::from_secs(400));
            }
            let end = trial.resume(&journal).await;
            trial.assert_done(&end, &case);
        }
    }
}

#[tokio::test]
async fn scale_out_resumes_after_any_crash() {
    assert_resumes_after_every_crash(Scene::scale_out_by_one().await).await;
}

#[tokio::test]
async fn scale_out_over_old_data_resumes_after_any_crash() {
    assert_resumes_after_every_crash(Scene::rejoin_over_old_data().await).await;
}

#[tokio::test]
async fn scale_in_of_one_node_resumes_after_any_crash() {
    assert_resumes_after_every_crash(Scene::remove_one_of_five().await).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn scale_in_of_two_nodes_resumes_after_any_crash() {
    assert_resumes_after_every_crash(Scene::remove_two_of_six().await).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn draining_replace_without_rebalancing_resumes_after_any_crash() {
    assert_resumes_after_every_crash(Scene::draining_replace_without_rebalancing().await).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn scale_in_that_leaves_the_node_drained_resumes_after_any_crash() {
    assert_resumes_after_every_crash(Scene::leave_drained().await).await;
}

/// The user asks for an undo while this record is written.
const MIDWAY_RECORD: usize = 13;
/// The record that holds that request.
const UNDO_REQUEST: usize = MIDWAY_RECORD + 1;

fn journal_with_undo_midway() -> TestJournal {
    TestJournal::cancelling_at(&[(Moment::Record(MIDWAY_RECORD), Cancel::Undo)])
}

/// Runs until the crash of `journal`, which is simulated by a write that fails.
pub(crate) async fn run_to_crash(trial: &mut Trial, journal: &TestJournal, case: &str) {
    let end = trial.run(journal).await.unwrap();
    let End::Stopped(stopped) = end else { panic!("{case}: {end:?}") };
    assert_eq!(stopped.reason, StopReason::Journal, "{case}");
}

pub(crate) fn crash_points_after(first: usize, last: usize) -> impl Iterator<Item = (usize, Crash)> {
    (first..=last).flat_map(|n| [(n, Crash::Before), (n, Crash::After)]).skip(1)
}

/// Once the journal has the request for an undo, a resume continues the undo.
#[tokio::test]
async fn undo_resumes_after_any_crash() {
    let scene = Scene::draining_replace_without_rebalancing().await;

    // A run without a crash counts the records.
    let mut trial = scene.new_trial();
    let journal = journal_with_undo_midway();
    let end = trial.run(&journal).await.unwrap();
    trial.assert_undone(&end, "without a crash");
    let records = journal.all_records().await.len();
    // The undo must write several records of its own, or the loop would test nothing.
    assert!(records > UNDO_REQUEST + 2, "{:#?}", journal.all_records().await);

    for (n, how) in sweep(crash_points_after(UNDO_REQUEST, records)) {
        let case = format!("crash {how:?} record {n} of {records}");
        let mut trial = scene.new_trial();
        let journal = journal_with_undo_midway().and_crashing(n, how);
        run_to_crash(&mut trial, &journal, &case).await;

        let end = trial.resume(&journal).await;
        trial.assert_undone(&end, &case);
    }
}

#[tokio::test]
async fn resume_continues_forwards_if_a_crash_loses_the_undo_request() {
    let case = "crash before the undo request is recorded";
    let scene = Scene::draining_replace_without_rebalancing().await;
    let mut trial = scene.new_trial();
    let journal = journal_with_undo_midway().and_crashing(UNDO_REQUEST, Crash::Before);
    run_to_crash(&mut trial, &journal, case).await;

    let end = trial.resume(&journal).await;
    trial.assert_done(&end, case);
}
