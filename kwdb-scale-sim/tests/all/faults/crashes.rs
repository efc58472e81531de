//! A crash before and after every record, then a resume.

use std::time::Duration;

use kwdb_scale_core::execute::{Cancel, End, StopReason};

use super::scene::{Crash, Moment, Scene, TestJournal};

/// Counts the records of an undisturbed run. Then crashes before and after each, and asserts that a resume
/// finishes.
pub(crate) async fn assert_resumes_after_every_crash(scene: Scene) {
    let mut trial = scene.new_trial();
    let journal = TestJournal::default();
    let end = trial.run(&journal).await.unwrap();
    trial.assert_done(&end, "without a crash");
    let records = journal.all_records().await.len();
    assert!(records > 5, "too few records for a whole operation: {records}");

    for n in 1..=records {
        for how in [Crash::Before, Crash::After] {
            let case = format!("crash {how:?} record {n} of {records}");
            let mut trial = scene.new_trial();
            let journal = TestJournal::crashing_at(n, how);
            match trial.run(&journal).await {
                Ok(End::Stopped(stopped)) => assert_eq!(stopped.reason, StopReason::Journal, "{case}"),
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

/// After a crash at any record of an undo, a resume continues the undo.
#[tokio::test]
async fn undo_resumes_after_any_crash() {
    // The undo is requested while some record is written, so the next one holds the request.
    const MIDWAY_RECORD: usize = 12;
    const UNDO_REQUEST: usize = MIDWAY_RECORD + 1;
    let scene = Scene::draining_replace_without_rebalancing().await;
    let cancel = [(Moment::Record(MIDWAY_RECORD), Cancel::Undo)];

    let mut trial = scene.new_trial();
    let journal = TestJournal::cancelling_at(&cancel);
    let end = trial.run(&journal).await.unwrap();
    trial.assert_undone(&end, "without a crash");
    let records = journal.all_records().await.len();
    // The undo must write several records of its own, or the loop would test nothing.
    assert!(records > UNDO_REQUEST + 2, "{:#?}", journal.all_records().await);

    for n in UNDO_REQUEST..=records {
        for how in [Crash::Before, Crash::After] {
            let case = format!("crash {how:?} record {n} of {records}");
            let mut trial = scene.new_trial();
            let journal = TestJournal::cancelling_at(&cancel).and_crashing(n, how);
            let end = trial.run(&journal).await.unwrap();
            let End::Stopped(stopped) = end else { panic!("{case}: {end:?}") };
            // A crash is simulated by a journal that fails.
            assert_eq!(stopped.reason, StopReason::Journal, "{case}");

            let end = trial.resume(&journal).await;
            if n == UNDO_REQUEST && how == Crash::Before {
                // The crash came before the undo request was journalled, so the operation continues forwards.
                trial.assert_done(&end, &case);
            } else {
                trial.assert_undone(&end, &case);
            }
        }
    }
}
