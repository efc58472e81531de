//! The caller cancels an operation at every journal record and at many sleeps.

use std::time::Duration;

use kwdb_scale_core::execute::{Cancel, End, StopReason};
use kwdb_scale_sim::memory::SimHost;
use kwdb_scale_sim::model::MembershipStatus;

use super::scene::{Moment, Scene, TestJournal};

/// Returns the points at which to cancel: the records of an undisturbed run, and about eight of its sleeps.
async fn moments(scene: &Scene) -> Vec<Moment> {
    let journal = TestJournal::default();
    let end = scene.new_trial().run(&journal).await.unwrap();
    assert!(matches!(end, End::Done(_)), "{end:?}");
    let records = journal.all_records().await.len();
    let step = (journal.sleeps() / 8).max(1);
    // Skip the last two records, the end of the last step and of the operation: nothing is left to cancel
    // there.
    let records = (2..records - 1).map(Moment::Record);
    records.chain((1..=journal.sleeps()).step_by(step).map(Moment::Sleep)).collect()
}

pub(crate) async fn assert_can_be_cancelled_everywhere(scene: Scene) {
    for moment in moments(&scene).await {
        assert_resumes_after_cancel(&scene, moment).await;
        assert_can_be_undone(&scene, moment).await;
    }
}

/// Cancels without an undo. The report must say whether a node stays marked, and a resume must finish.
async fn assert_resumes_after_cancel(scene: &Scene, moment: Moment) {
    let case = format!("leave at {moment:?}");
    let mut trial = scene.new_trial();
    let journal = TestJournal::cancelling_at(&[(moment, Cancel::Leave)]);

    let end = trial.run(&journal).await.unwrap();
    let End::Stopped(stopped) = end else { panic!("{case}: {end:?}") };
    assert_eq!(stopped.reason, StopReason::Cancelled, "{case}");

    let reports_mark = stopped.evidence.iter().any(|line| line.contains("stays marked"));
    let has_marked = journal.all_records().await.iter().any(|r| format!("{r:?}").contains("act: Mark"));
    let is_stopping = journal.has_stop_intent().await;
    assert!(reports_mark == has_marked || is_stopping, "{case}: {:?}", stopped.evidence);

    let end = trial.resume(&journal).await;
    trial.assert_done(&end, &case);
}

/// Requests an undo at `moment`. It must restore everything except a node that was already told to stop.
async fn assert_can_be_undone(scene: &Scene, moment: Moment) {
    let case = format!("undo at {moment:?}");
    let mut trial = scene.new_trial();
    let journal = TestJournal::cancelling_at(&[(moment, Cancel::Undo)]);

    let mut end = trial.run(&journal).await.unwrap();
    if let End::Stopped(stopped) = &end
        && stopped.message.contains("drained")
    {
        // Only a restart undoes a drain.
        assert!(!journal.has_stop_intent().await, "{case}: {stopped:?}");
        let drained_node = 4;
        let address = SimHost::numbered(drained_node).address;
        trial.world.cluster().stop_node(&address);
        trial.world.advance(Duration::from_secs(20));
        trial.restart_now(drained_node);
        trial.world.advance(Duration::from_secs(20));
        end = trial.resume(&journal).await;
    }

    if journal.has_stop_intent().await {
        // A node that was told to stop stays removed, and the others are members again. Either way the
        // undo has finished.
        let End::Undone(notes) = &end else { panic!("{case}: {end:?}") };
        trial.assert_no_rule_broken(&case);
        let cluster = trial.world.cluster();
        for leaving in &trial.plan.leaving {
            let status = cluster.membership_status(leaving.node);
            let was_told_to_stop = notes.iter().any(|n| n.contains("was already told to stop"));
            assert!(
                status == Some(MembershipStatus::Live) || was_told_to_stop,
                "{case}: {status:?}, {notes:?}"
            );
        }
    } else {
        trial.assert_undone(&end, &case);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn scale_in_of_two_can_be_cancelled_or_undone_at_any_point() {
    assert_can_be_cancelled_everywhere(Scene::remove_two_of_six().await).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn replace_can_be_cancelled_or_undone_at_any_point() {
    assert_can_be_cancelled_everywhere(Scene::draining_replace_without_rebalancing().await).await;
}

/// The user asks for an undo in the middle of a replacement. As soon as the journal records that request, the
/// user presses Ctrl-C (`Cancel::Leave`).
#[tokio::test]
async fn interrupted_undo_is_finished_by_a_resume() {
    let scene = Scene::draining_replace_without_rebalancing().await;
    let mut trial = scene.new_trial();
    let midway_record = 12;
    let undo_request_record = midway_record + 1;
    let ask_for_undo = (Moment::Record(midway_record), Cancel::Undo);
    let interrupt_undo = (Moment::Record(undo_request_record), Cancel::Leave);
    let journal = TestJournal::cancelling_at(&[ask_for_undo, interrupt_undo]);

    let end = trial.run(&journal).await.unwrap();
    let End::Stopped(stopped) = end else { panic!("the undo was not interrupted: {end:?}") };
    assert_eq!(stopped.reason, StopReason::Cancelled);

    let end = trial.resume(&journal).await;
    trial.assert_undone(&end, "resumed after the interruption");
}
