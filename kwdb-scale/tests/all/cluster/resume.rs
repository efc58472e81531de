//! Operations that are stopped or crash, and are then resumed.

use std::time::Duration;

use jiff::SignedDuration;
use kwdb_scale::core::execute::{Act, Progress, StopReason};
use kwdb_scale::{Change, Cluster, Cure, Event, State};

use super::{five_members_and_empty_n6, plan, service_runtime, start_removing_n5, wait_until_n6_listens};

#[tokio::test]
async fn stopping_an_operation_cancels_it_with_the_advice_to_resume() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());

    let stopped = start_removing_n5(&cluster).await.stop().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::Cancelled));
    assert!(stopped.cures().contains(&Cure::Resume(stopped.id().to_owned())));
}

#[tokio::test]
async fn stopped_operation_is_listed_as_paused_in_the_middle_of_a_step() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let stopped = start_removing_n5(&cluster).await.stop().await.unwrap_err();

    let [paused] = cluster.unfinished().await.unwrap().try_into().unwrap();
    assert_eq!(paused.state(), State::LeftMoving);
    assert_eq!(paused.past().id(), stopped.id());

    let past = paused.past();
    assert_eq!(past.ended(), Some(past.last_record()), "the stop is the last record");
    let stopped_step = past.steps().last().unwrap();
    assert!(stopped_step.ended.is_none(), "{:?}", past.steps());
}

#[tokio::test]
async fn resuming_finishes_the_same_operation_in_a_new_run() {
    let world = five_members_and_empty_n6();
    let cluster = Cluster::simulated(&world);
    start_removing_n5(&cluster).await.stop().await.unwrap_err();
    let [paused] = cluster.unfinished().await.unwrap().try_into().unwrap();
    let before = paused.past().clone();

    let ten_hours = Duration::from_hours(10);
    world.advance(ten_hours);
    let resumed = paused.resume().await.unwrap();
    resumed.wait().await.unwrap();
    assert!(cluster.unfinished().await.unwrap().is_empty());

    let snapshot = resumed.snapshot();
    // `began` is the start of the operation, and `since` that of this run.
    assert!(snapshot.since > snapshot.began);
    assert_eq!(snapshot.began, before.began());
}

#[tokio::test]
async fn history_shows_when_and_by_whom_an_operation_was_resumed() {
    let world = five_members_and_empty_n6();
    let cluster = Cluster::simulated(&world);
    start_removing_n5(&cluster).await.stop().await.unwrap_err();
    let [paused] = cluster.unfinished().await.unwrap().try_into().unwrap();
    let before = paused.past().clone();
    assert!(before.resumed().is_empty());

    world.advance(Duration::from_hours(10));
    paused.resume().await.unwrap().wait().await.unwrap();

    let history = cluster.history().await.unwrap();
    let after = history.operations().next().unwrap();
    let [resumption] = after.resumed() else { panic!("{:?}", after.resumed()) };
    assert!(resumption.at > before.last_record());
    // The default name is `user@machine`.
    assert!(resumption.by.as_ref().is_some_and(|by| by.contains('@')), "{resumption:?}");
}

#[tokio::test]
async fn duration_of_an_operation_omits_the_time_while_it_is_paused() {
    let world = five_members_and_empty_n6();
    let cluster = Cluster::simulated(&world);
    start_removing_n5(&cluster).await.stop().await.unwrap_err();
    let [paused] = cluster.unfinished().await.unwrap().try_into().unwrap();
    let before = paused.past().clone();

    let ten_hours = Duration::from_hours(10);
    world.advance(ten_hours);
    paused.resume().await.unwrap().wait().await.unwrap();

    let history = cluster.history().await.unwrap();
    let after = history.operations().next().unwrap();
    assert!(after.duration() > before.duration(), "the second run counts");
    assert!(
        after.duration() < SignedDuration::try_from(ten_hours).unwrap(),
        "the time between the runs does not count"
    );
}

async fn wait_until_it_starts_a_node(events: &mut kwdb_scale::Events) {
    loop {
        let event = events.next().await.unwrap();
        if matches!(event, Event::Progress { progress: Progress::Acting { act: Act::Start { .. } }, .. }) {
            return;
        }
    }
}

/// The service crashes while it adds n6. A new plan for n6 is refused, and its only cure is to resume. It
/// must not advise stopping or clearing the node that the interrupted operation has started.
#[test]
fn crash_during_a_join_is_cured_by_resuming() {
    let world = five_members_and_empty_n6();
    let runtime_before_crash = service_runtime();

    runtime_before_crash.block_on(async {
        let cluster = Cluster::simulated(&world);
        let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();
        let mut events = operation.events();
        wait_until_it_starts_a_node(&mut events).await;
        // Crash after the node has started, but before the journal records that.
        wait_until_n6_listens(&world, &operation).await;
    });

    drop(runtime_before_crash);
    service_runtime().block_on(async {
        // A new handle simulates the restarted service.
        let cluster = Cluster::simulated(&world);
        let [interrupted] = cluster.unfinished().await.unwrap().try_into().unwrap();

        let refused = cluster.plan(Change::add(["n6"])).await.unwrap_err();
        assert_eq!(refused.cures(), [Cure::Resume(interrupted.past().id().to_owned())], "{refused}");
        interrupted.resume().await.unwrap().wait().await.unwrap();
    });
}
