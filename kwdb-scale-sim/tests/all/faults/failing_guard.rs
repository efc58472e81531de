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
use crate::property::sweep;

const FOR_GOOD: Duration = Duration::from_hours(1);
const STALL_MINUTES: i64 = 4;
/// The record of the outcome of the guard's first recommission.
const AFTER_FIRST_RECOMMISSION: Moment = Moment::Record(8);
/// An attempt asks each of the remaining members once.
const CALLS_PER_ATTEMPT: u32 = 4;
/// The first four records are: begun, estimated, admitted, and the intent to mark.
const MARK_INTENT: usize = 4;

/// Node 3 is down for `outage` from the mark on. The guard must then recommission node 5, or KWDB would drop
/// live replicas.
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

/// The waits between attempts grow, so there are few of them.
#[track_caller]
fn assert_fewer_than_15_attempts(trial: &Trial) {
    let attempt_limit = 15;
    assert!(trial.calls[&Call::Recommission] < CALLS_PER_ATTEMPT * attempt_limit, "too many attempts");
}

/// A member stays down, so the guard must recommission the leaving node, or KWDB may drop live replicas.
/// Every such call fails, and the guard gives up after `STALL_MINUTES`, the policy's `stall_after`.
#[tokio::test]
async fn guard_retries_a_failing_recommission_until_the_stall_time() {
    // `Unreachable` is transient, so it counts as an unmet condition (`GateClosed`), not as a failed action.
    for (kind, reason) in sweep([(Unreachable, StopReason::GateClosed), (Denied, StopReason::ActFailed)]) {
        let mut trial = scale_in_with_member_down(FOR_GOOD).await;
        let (stopped, minutes_taken) =
            run_to_stop(&mut trial, &TestJournal::default(), &[every_recommission_fails(kind)]).await;

        assert_eq!((stopped.reason, minutes_taken), (reason, STALL_MINUTES), "{stopped:?}");
        assert!(warns_of_dropped_replicas(&stopped), "{stopped:?}");
        assert_fewer_than_15_attempts(&trial);
    }
}

/// A member stays down, so the guard must recommission the leaving node, or KWDB may drop live replicas. But
/// repeating a rejected login could lock the user out.
#[tokio::test]
async fn guard_gives_up_at_once_if_its_credentials_are_rejected() {
    let mut trial = scale_in_with_member_down(FOR_GOOD).await;
    let (stopped, minutes_taken) =
        run_to_stop(&mut trial, &TestJournal::default(), &[every_recommission_fails(Authentication)]).await;

    assert_eq!((stopped.reason, minutes_taken), (StopReason::ActFailed, 0), "{stopped:?}");
    assert!(warns_of_dropped_replicas(&stopped), "{stopped:?}");
    assert_fewer_than_15_attempts(&trial);
}

/// A member stays down, so the guard must recommission the leaving node. In each attempt, it calls the
/// remaining members in turn. All calls but the first fail with rejected credentials.
#[tokio::test]
async fn guard_gives_up_once_every_reachable_member_rejects_its_credentials() {
    for (first_error, attempts) in [
        // An unreachable member does not count.
        (Unreachable, 1),
        // This member was reached and has not rejected the credentials, so another attempt may succeed.
        (CommandFailed, 2),
    ] {
        let mut trial = scale_in_with_member_down(FOR_GOOD).await;
        let faults = [
            (Call::Recommission, Which::Nth(1), Fault::Fail(first_error)),
            (Call::Recommission, Which::From(2), Fault::Fail(Authentication)),
        ];
        run_to_stop(&mut trial, &TestJournal::default(), &faults).await;

        assert_eq!(trial.calls[&Call::Recommission], CALLS_PER_ATTEMPT * attempts);
    }
}

fn first_recommissions_are_denied() -> Vec<(Call, Which, Fault)> {
    // Each remaining member is tried at least twice in vain.
    let denied_calls = 2 * CALLS_PER_ATTEMPT + 1;
    (1..=denied_calls).map(|call| (Call::Recommission, Which::Nth(call), Fault::Fail(Denied))).collect()
}

/// While a member is down, the leaving node must be recommissioned, or KWDB may drop live replicas. So the
/// guard retries even after `Denied`, an error that a retry does not usually cure.
#[tokio::test]
async fn guard_retries_a_denied_recommission() {
    // The member returns after 90 s, so the scale-in can finish.
    let mut trial = scale_in_with_member_down(Duration::from_secs(90)).await;
    let end =
        trial.run_with_faults(&TestJournal::default(), &first_recommissions_are_denied()).await.unwrap();
    trial.assert_done(&end, "the guard");
}

/// While a member is down, the leaving node must be recommissioned, or KWDB may drop live replicas. So an
/// undo retries even after `Denied`, an error that a retry does not usually cure.
#[tokio::test]
async fn undo_retries_a_denied_recommission() {
    let mut trial = scale_in_with_member_down(FOR_GOOD).await;
    let journal = TestJournal::cancelling_at(&[(AFTER_FIRST_RECOMMISSION, Cancel::Undo)]);
    let end = trial.run_with_faults(&journal, &first_recommissions_are_denied()).await.unwrap();
    trial.assert_undone(&end, "the undo");
}

/// A member stays down, and the guard's attempts to recommission the leaving node all fail. After Ctrl-C, it
/// keeps trying only for two minutes, and not until `stall_after`.
#[tokio::test]
async fn cancel_limits_the_guards_attempts_to_two_minutes() {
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
/// meanwhile, KWDB may drop live ones. So a first cancel (`Cancel::Leave`) keeps the guard running until they
/// have shrunk. A second one exits at once, and must warn of that risk.
#[tokio::test]
async fn second_cancel_warns_that_live_replicas_may_be_dropped() {
    let mut trial = Scene::remove_one_of_five().await.new_trial();
    // Cancel at the two records after the intent to mark, when ranges have just begun to drop replicas.
    let first_cancel = (Moment::Record(MARK_INTENT + 1), Cancel::Leave);
    let second_cancel = (Moment::Record(MARK_INTENT + 2), Cancel::Leave);
    let journal = TestJournal::cancelling_at(&[first_cancel, second_cancel]);
    let no_faults = [];
    let (stopped, _) = run_to_stop(&mut trial, &journal, &no_faults).await;

    assert!(is_shrinking(&trial), "{stopped:?}");
    assert!(warns_of_dropped_replicas(&stopped), "{stopped:?}");
}

/// A denied mark has not taken effect. No range drops replicas, so the report must not warn of that.
#[tokio::test]
async fn denied_mark_causes_no_warning_of_dropped_replicas() {
    let mut trial = Scene::remove_one_of_five().await.new_trial();
    let fault = (Call::Mark, Which::All, Fault::Fail(Denied));
    let (stopped, _) = run_to_stop(&mut trial, &TestJournal::default(), &[fault]).await;

    assert!(!warns_of_dropped_replicas(&stopped), "{stopped:?}");
}

/// Node 3 is down, so the guard recommissions the leaving node. That takes effect, but the call times out.
/// The other members show that the mark is cleared, so the report names the recommission and no danger.
#[tokio::test]
async fn members_confirm_a_recommission_whose_answer_was_lost() {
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

/// Once one of five nodes is marked, system ranges shrink from five replicas to three, which is safe only
/// under the guard. No guard runs while a resumed operation repeats its checks, so it must clear the mark
/// first.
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
async fn report_distinguishes_uncertain_actions_from_confirmed_ones() {
    // This replacement changes a cluster setting, marks the old node, and later stops it.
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

const TIME_TO_RECOMMISSION: Duration = Duration::from_secs(60);

fn kill_node_5_after(trial: &Trial, delay: Duration) {
    let died = trial.world.now() + delay;
    trial.world.at(died, |cluster| assert!(cluster.kill_node(&SimHost::numbered(5).address)));
}

fn advises_removal_as_gone(stopped: &Stopped) -> bool {
    stopped.next.iter().any(|line| line.contains("scale-in of it with --gone"))
}

/// Node 3 stays down, so the guard recommissions the leaving node 5, which then dies too.
#[tokio::test]
#[ignore = "slow"]
async fn report_advises_removing_a_recommissioned_node_that_has_died() {
    let mut trial = scale_in_with_member_down(FOR_GOOD).await;
    kill_node_5_after(&trial, TIME_TO_RECOMMISSION);

    let end = trial.run(&TestJournal::default()).await.unwrap();
    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert!(advises_removal_as_gone(&stopped), "{stopped:?}");
}

/// Node 3 stays down, so the guard recommissions the leaving node 5, which then dies too. Another user begins
/// to remove it 30 s later.
#[tokio::test]
#[ignore = "slow"]
async fn report_does_not_advise_removing_a_dead_node_that_another_user_has_marked() {
    let mut trial = scale_in_with_member_down(FOR_GOOD).await;
    kill_node_5_after(&trial, TIME_TO_RECOMMISSION);
    trial.world.at(trial.world.now() + TIME_TO_RECOMMISSION + Duration::from_secs(30), |cluster| {
        cluster.decommission(&SimHost::numbered(1).address, &[NodeId(5)]).unwrap();
    });

    let end = trial.run(&TestJournal::default()).await.unwrap();
    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert!(!advises_removal_as_gone(&stopped), "{stopped:?}");
}
