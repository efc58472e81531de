//! A member is down while ranges drop replicas, and the guard's own calls fail.

use std::time::Duration;

use jiff::SignedDuration;
use kwdb_scale_core::execute::{Cancel, End, StopReason, Stopped};
use kwdb_scale_core::ports::PortErrorKind::{
    self, Authentication, CommandFailed, Deadline, Denied, Unreachable,
};
use kwdb_scale_core::request::Options;
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::NodeId;
use kwdb_scale_sim::memory::{Call, Fault, SimHost, Which};

use super::scene::{Crash, Moment, Scene, TestJournal, Trial, cluster_of, is_marked, scale_in};

const FOR_GOOD: Duration = Duration::from_secs(3600);
const STALL_MINUTES: i64 = 4;
/// The record of the outcome of the guard's first recommission.
const AFTER_FIRST_RECOMMISSION: Moment = Moment::Record(7);
/// An attempt asks each of the remaining members once.
const CALLS_PER_ATTEMPT: u32 = 4;
/// The first three records are: begun, admitted, and the intent to mark.
const MARK_INTENT: usize = 3;

/// Returns a removal of node 5 of five, in which node 3 is down for `outage` from the mark on. The guard must
/// then recommission node 5, or KWDB would drop live replicas.
async fn scale_in_with_member_down(outage: Duration) -> Trial {
    let mut trial = Scene::scale_in_during_outage(outage).await.new_trial();
    trial.plan.policy.stall_after = SignedDuration::from_mins(STALL_MINUTES);
    trial
}

fn every_recommission_fails(kind: PortErrorKind) -> (Call, Which, Fault) {
    (Call::Recommission, Which::All, Fault::Fail(kind))
}

/// Returns the stop, and the whole minutes until it came.
async fn run_to_stop(
    trial: &mut Trial,
    journal: &TestJournal,
    faults: &[(Call, Which, Fault)],
) -> (Stopped, i64) {
    let began = trial.world.now();
    let end = trial.run_with_faults(journal, faults).await.unwrap();
    let End::Stopped(stopped) = end else { panic!("{end:?}") };

    trial.assert_marks_listed(journal, &stopped, "at the stop").await;
    (stopped, trial.world.now().duration_since(began).as_mins())
}

fn evidence_mentions(stopped: &Stopped, words: &str) -> bool {
    stopped.evidence.iter().any(|line| line.contains(words))
}

fn warns_of_dropped_replicas(stopped: &Stopped) -> bool {
    evidence_mentions(stopped, "drops live replicas") && evidence_mentions(stopped, "kwscale recommission 5")
}

/// Returns `true` if node 5 is marked, and a range has yet to shrink from five replicas.
fn is_shrinking(trial: &Trial) -> bool {
    let cluster = trial.world.cluster();
    let answer = cluster.rows(SimHost::numbered(1).sql(), &Query::Ranges).unwrap();
    let Rows::Ranges(ranges) = answer.rows else { panic!("no ranges") };
    is_marked(&cluster, NodeId(5)) && ranges.iter().any(|range| range.replicas.len() == 5)
}

/// A member stays down, so the guard must recommission the leaving node, but every such call fails. It gives
/// up after the policy's `stall_after`, or at once if repeating a login could lock the user out.
#[tokio::test]
async fn guard_tries_until_the_stall_time_unless_its_credentials_are_rejected() {
    for (kind, reason, expected_minutes) in [
        // Only an error that is not transient counts as a failed action.
        (Unreachable, StopReason::GateClosed, STALL_MINUTES),
        (Denied, StopReason::ActFailed, STALL_MINUTES),
        (Authentication, StopReason::ActFailed, 0),
    ] {
        let mut trial = scale_in_with_member_down(FOR_GOOD).await;
        let (stopped, minutes_taken) =
            run_to_stop(&mut trial, &TestJournal::default(), &[every_recommission_fails(kind)]).await;

        assert_eq!((stopped.reason, minutes_taken), (reason, expected_minutes), "{stopped:?}");
        assert!(warns_of_dropped_replicas(&stopped), "{stopped:?}");

        // The waits between attempts grow, so there are few of them.
        let attempt_limit = 15;
        assert!(trial.calls[&Call::Recommission] < CALLS_PER_ATTEMPT * attempt_limit, "too many attempts");
    }
}

/// One attempt of the guard to recommission calls each remaining member in turn. It gives up after an attempt
/// in which all members that answered have rejected its credentials.
#[tokio::test]
async fn only_members_that_answer_decide_whether_the_credentials_are_rejected() {
    // Only the very first call fails for another reason. `Unreachable` is no answer, so one attempt is
    // enough. `CommandFailed` is an answer but no rejection, so a second attempt follows.
    for (first_error, attempts) in [(Unreachable, 1), (CommandFailed, 2)] {
        let mut trial = scale_in_with_member_down(FOR_GOOD).await;
        let faults = [
            (Call::Recommission, Which::Nth(1), Fault::Fail(first_error)),
            (Call::Recommission, Which::From(2), Fault::Fail(Authentication)),
        ];
        run_to_stop(&mut trial, &TestJournal::default(), &faults).await;

        assert_eq!(trial.calls[&Call::Recommission], CALLS_PER_ATTEMPT * attempts);
    }
}

/// While a member is down, the leaving node must be recommissioned, or KWDB may drop live replicas. So the
/// guard and an undo retry even after `Denied`, an error that a retry does not usually cure.
#[tokio::test]
async fn guard_and_undo_outlast_an_error_that_is_not_transient() {
    // Each remaining member is tried at least twice in vain.
    let denied_calls = 2 * CALLS_PER_ATTEMPT + 1;
    let faults = Vec::from_iter(
        (1..=denied_calls).map(|call| (Call::Recommission, Which::Nth(call), Fault::Fail(Denied))),
    );

    // The member returns after 90 s, so the scale-in can finish.
    let mut trial = scale_in_with_member_down(Duration::from_secs(90)).await;
    let end = trial.run_with_faults(&TestJournal::default(), &faults).await.unwrap();
    trial.assert_done(&end, "the guard");

    let mut trial = scale_in_with_member_down(FOR_GOOD).await;
    let journal = TestJournal::cancelling_at(&[(AFTER_FIRST_RECOMMISSION, Cancel::Undo)]);
    let end = trial.run_with_faults(&journal, &faults).await.unwrap();
    trial.assert_undone(&end, "the undo");
}

/// A member stays down, and the guard's attempts to recommission the leaving node all fail. After Ctrl-C, it
/// keeps trying only for two minutes, and not until `stall_after`.
#[tokio::test]
async fn pending_stop_bounds_the_attempts_to_two_minutes() {
    let mut trial = scale_in_with_member_down(FOR_GOOD).await;
    let journal = TestJournal::cancelling_at(&[(AFTER_FIRST_RECOMMISSION, Cancel::Leave)]);
    let (stopped, minutes_taken) =
        run_to_stop(&mut trial, &journal, &[every_recommission_fails(Denied)]).await;

    assert_eq!(minutes_taken, 2);
    assert!(warns_of_dropped_replicas(&stopped), "{stopped:?}");
}

/// Node 5 of five leaves, node 3 is down, and every attempt to recommission node 5 fails. The user presses
/// Ctrl-C. Node 3 is back after 15 s, so ranges can safely shrink from five replicas to three. The operation
/// waits for that, and has nothing to warn of.
#[tokio::test]
async fn stop_waits_for_the_ranges_if_the_member_returns_after_a_failed_recommission() {
    let mut trial = scale_in_with_member_down(Duration::from_secs(15)).await;
    let journal = TestJournal::cancelling_at(&[(AFTER_FIRST_RECOMMISSION, Cancel::Leave)]);
    let (stopped, _) = run_to_stop(&mut trial, &journal, &[every_recommission_fails(Unreachable)]).await;

    assert_eq!(stopped.reason, StopReason::Cancelled);
    assert!(!is_shrinking(&trial), "{stopped:?}");
    assert!(!warns_of_dropped_replicas(&stopped), "{stopped:?}");
}

/// When one of five nodes leaves, system ranges shrink from five replicas to three. If a member fails
/// meanwhile, KWDB may drop live ones. So a first Ctrl-C (`Cancel::Leave`) keeps the guard running until they
/// have shrunk. A second one exits at once, and must warn of that risk.
#[tokio::test]
async fn second_stop_names_the_danger() {
    let mut trial = Scene::remove_one_of_five().await.new_trial();
    // Cancel at the two records after the intent to mark, when ranges have just begun to drop replicas.
    let first_stop = (Moment::Record(MARK_INTENT + 1), Cancel::Leave);
    let second_stop = (Moment::Record(MARK_INTENT + 2), Cancel::Leave);
    let journal = TestJournal::cancelling_at(&[first_stop, second_stop]);
    let no_faults = [];
    let (stopped, _) = run_to_stop(&mut trial, &journal, &no_faults).await;

    assert!(is_shrinking(&trial), "{stopped:?}");
    assert!(warns_of_dropped_replicas(&stopped), "{stopped:?}");
}

/// A denied mark has not taken effect. No range drops replicas, so the report must not warn of that.
#[tokio::test]
async fn rejected_mark_is_no_danger() {
    let mut trial = Scene::remove_one_of_five().await.new_trial();
    let fault = (Call::Mark, Which::All, Fault::Fail(Denied));
    let (stopped, _) = run_to_stop(&mut trial, &TestJournal::default(), &[fault]).await;

    assert!(!warns_of_dropped_replicas(&stopped), "{stopped:?}");
}

/// Node 3 is down, so the guard recommissions the leaving node. That takes effect, but the call times out.
/// The other members show that the mark is cleared, so the ending reports the recommission and no danger.
#[tokio::test]
async fn witnesses_confirm_a_recommission_whose_answer_was_lost() {
    let mut trial = scale_in_with_member_down(FOR_GOOD).await;
    let fault = (Call::Recommission, Which::All, Fault::LoseAnswer(Deadline));
    // The dead member never returns, so cancel to get the report.
    let journal = TestJournal::cancelling_at(&[(AFTER_FIRST_RECOMMISSION, Cancel::Leave)]);
    let (stopped, _) = run_to_stop(&mut trial, &journal, &[fault]).await;

    assert!(evidence_mentions(&stopped, "was recommissioned"), "{stopped:?}");
    assert!(!warns_of_dropped_replicas(&stopped), "{stopped:?}");
}

/// The guard clears the first mark while the member is down. Every later mark takes effect, but reports an
/// error. The operation gives up, and must not leave node 5 marked with nobody to guard its ranges.
#[tokio::test]
async fn mark_that_fails_after_its_effect_is_taken_back_before_the_stop() {
    let mut trial = scale_in_with_member_down(Duration::from_secs(15)).await;
    let fault = (Call::Mark, Which::From(2), Fault::LoseAnswer(CommandFailed));
    let (stopped, _) = run_to_stop(&mut trial, &TestJournal::default(), &[fault]).await;

    assert_eq!(stopped.reason, StopReason::ActFailed);
    assert!(!is_marked(&trial.world.cluster(), NodeId(5)), "{stopped:?}");
}

#[tokio::test]
async fn half_marked_batch_is_recommissioned_before_the_checks_run_again() {
    let mut trial = Scene::new(&cluster_of(5), scale_in(&[4, 5]), Options::default()).await.new_trial();
    // The process dies after it has recorded its intent to mark nodes 4 and 5.
    let journal = TestJournal::crashing_at(MARK_INTENT, Crash::After);
    trial.run(&journal).await.unwrap();
    // Mark node 5 by hand, as if the interrupted call had reached only that node.
    trial.world.cluster().decommission(&SimHost::numbered(1).address, &[NodeId(5)]).unwrap();
    let time_for_gossip = Duration::from_secs(2);
    trial.world.advance(time_for_gossip);

    let end = trial.run(&journal.reopened()).await.unwrap();
    trial.assert_done(&end, "resumed");
    // The resumed run has cleared that mark before it marked both nodes.
    assert_eq!(trial.calls[&Call::Recommission], 1);
}

/// A call that has failed may still have taken effect, so the final report says "may" about it.
#[tokio::test]
async fn ending_tells_a_failed_setting_or_stop_from_a_confirmed_one() {
    let scene = Scene::draining_replace_without_rebalancing().await;
    let setting_in_doubt = "may have been changed from";
    let setting_confirmed = "was changed from";
    let stop_in_doubt = "but may still run";

    for (failing_call, expected_evidence) in [
        (Call::SetSetting, setting_in_doubt),
        // The mark follows the change of the setting, so that change is certain when the mark fails.
        (Call::Mark, setting_confirmed),
        (Call::Stop, stop_in_doubt),
    ] {
        let fault = (failing_call, Which::All, Fault::Fail(Denied));

        let (stopped, _) = run_to_stop(&mut scene.new_trial(), &TestJournal::default(), &[fault]).await;
        assert!(evidence_mentions(&stopped, expected_evidence), "{stopped:?}");
    }
}

/// Node 3 stays down, so the guard recommissions the leaving node 5, which then dies too. The ending advises
/// a repair of node 5, unless someone else has marked it meanwhile.
#[tokio::test]
async fn recommissioned_node_that_dies_is_named_unless_a_repair_has_marked_it() {
    for is_repaired in [false, true] {
        let mut trial = scale_in_with_member_down(FOR_GOOD).await;
        let time_to_recommission = Duration::from_secs(60);
        let died = trial.world.now() + time_to_recommission;
        trial.world.at(died, |cluster| assert!(cluster.kill_node(&SimHost::numbered(5).address)));
        if is_repaired {
            // This mark stands for another user's repair.
            trial.world.at(died + Duration::from_secs(30), |cluster| {
                cluster.decommission(&SimHost::numbered(1).address, &[NodeId(5)]).unwrap();
            });
        }

        let end = trial.run(&TestJournal::default()).await.unwrap();
        let End::Stopped(stopped) = end else { panic!("{end:?}") };
        let advises_repair = stopped.next.iter().any(|line| line.contains("scale-in of it with --gone"));
        assert_eq!(advises_repair, !is_repaired, "{stopped:?}");
    }
}
