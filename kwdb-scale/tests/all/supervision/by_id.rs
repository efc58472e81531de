//! One handle controls an operation, wherever it runs.

use std::assert_matches;
use std::sync::Arc;

use kwdb_scale::core::ports::MockHostTransport;
use kwdb_scale::sim::World;
use kwdb_scale::{
    Asked, Cluster, ClusterBuilder, Error, ErrorReason, Event, Next, Operation, Progress, State,
};

use super::{busy_world, pairs, plan_removal, start_moving};

async fn interventions(operation: &Operation) -> Vec<(Asked, String)> {
    let past = operation.past().await.unwrap();
    past.interventions().iter().map(|it| (it.asked, it.by.clone().unwrap())).collect()
}

async fn state(operation: &Operation) -> State {
    operation.past().await.unwrap().state()
}

#[tokio::test(start_paused = true)]
async fn other_instance_pauses_resumes_and_undoes_and_the_journal_names_each_caller() {
    for (_, one, other) in pairs().await {
        let id = start_moving(&one).await.id();

        let by_other = other.operation(&id).await.unwrap();
        by_other.by("bo").pause().await.unwrap();
        assert_eq!(state(&by_other).await, State::Paused);
        assert_eq!(by_other.wait().await.unwrap_err().next(), Next::Leave);
        by_other.by("nobody, because it is paused already").pause().await.unwrap();

        by_other.by("cy").resume().await.unwrap();
        one.operation(&id).await.unwrap().by("di").undo().await.unwrap();

        assert_eq!(state(&by_other).await, State::Undone);
        assert_eq!(by_other.past().await.unwrap().by(), Some("ada"));
        let expected = [(Asked::Pause, "bo"), (Asked::Resume, "cy"), (Asked::Undo, "di")];
        assert_eq!(interventions(&by_other).await, expected.map(|(asked, by)| (asked, by.to_owned())));
        assert_eq!(one.status().await.unwrap().members, 5);
    }
}

#[tokio::test(start_paused = true)]
async fn own_instance_names_who_has_stopped_paused_and_undone() {
    let cluster = Cluster::simulated(&busy_world());
    let operation = start_moving(&cluster).await;

    operation.by("bo").stop().await.unwrap_err();
    assert_eq!(state(&operation).await, State::LeftMoving);
    operation.by("cy").pause().await.unwrap();
    operation.by("di").resume().await.unwrap().by("ed").undo().await.unwrap();

    let expected = [(Asked::Stop, "bo"), (Asked::Pause, "cy"), (Asked::Resume, "di"), (Asked::Undo, "ed")];
    assert_eq!(interventions(&operation).await, expected.map(|(asked, by)| (asked, by.to_owned())));
}

#[tokio::test(start_paused = true)]
async fn other_instance_follows_the_run_to_its_end() {
    for (_, one, other) in pairs().await {
        let operation = start_moving(&one).await;
        assert_eq!(other.progress().await.unwrap().unwrap().id, operation.id());

        // The subscription outlives its handle.
        let mut events = other.operation(&operation.id()).await.unwrap().events();
        let mut last = None;
        while let Some(event) = events.next().await {
            last = Some(event);
        }

        let end = operation.snapshot().end.unwrap();
        assert_matches!(last, Some(Event::Progress { progress: Progress::Ended { end: seen }, .. }) if seen == end);
    }
}

#[tokio::test(start_paused = true)]
async fn follower_learns_of_a_crash_and_its_shutdown_stops_nothing() {
    for (_, one, other) in pairs().await {
        let id = start_moving(&one).await.id();

        let leaving = other.operation(&id).await.unwrap();
        assert_eq!(leaving.shutdown().await.unwrap_err().next(), Next::Leave);
        assert_eq!(state(&leaving).await, State::Running);

        let staying = other.operation(&id).await.unwrap();
        one.simulate_crash().await;
        assert_matches!(staying.wait().await.unwrap_err().next(), Next::ResumeAfter(_));
    }
}

#[tokio::test(start_paused = true)]
async fn operation_that_has_ended_gives_its_result_and_takes_no_request() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let operation = cluster.start(plan_removal(&cluster, "n4").await).await.unwrap();
    let proof = operation.wait().await.unwrap();

    let found = Cluster::simulated(&world).operation(&operation.id()).await.unwrap();

    assert_eq!(found.wait().await.unwrap().lines(), proof.lines());
    assert_eq!(found.snapshot().fraction, 1.0);
    assert_matches!(found.pause().await, Err(Error::Ended(_)));
    assert_matches!(found.resume().await, Err(Error::Ended(_)));
    assert!(found.undo().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn id_works_elsewhere_as_soon_as_the_start_has_returned() {
    for (_, one, other) in pairs().await {
        let id = one.start(plan_removal(&one, "n5").await).await.unwrap().id();

        other.operation(&id).await.unwrap().wait().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn crashed_run_is_not_taken_for_a_stop_by_a_person_once_it_is_resumed() {
    let [(_, one, other), _] = pairs().await;
    let id = start_moving(&one).await.id();
    one.simulate_crash().await;
    let crashed = other.operation(&id).await.unwrap();

    crashed.resume().await.unwrap();

    assert_matches!(crashed.wait().await.unwrap_err().next(), Next::ResumeAfter(_));
}

#[tokio::test]
async fn unknown_id_is_an_error_of_its_own() {
    let cluster = Cluster::simulated(&World::started(3));
    for id in ["7", "", "../lock", &"é".repeat(500)] {
        let error = cluster.operation(id).await.unwrap_err();
        assert_eq!(error.reason(), Some(ErrorReason::NoSuchOperation), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_resume_ends_a_pause_that_its_caller_has_not_seen() {
    let cluster = Cluster::simulated(&busy_world());
    let operation = start_moving(&cluster).await;
    operation.shutdown().await.unwrap_err();
    let before_pause = operation.past().await.unwrap();
    operation.by("bo").pause().await.unwrap();

    let error = cluster.resume(&before_pause).await.unwrap_err();

    assert_eq!(error.reason(), Some(ErrorReason::Outdated));
    assert_eq!(state(&operation).await, State::Paused);
}

#[tokio::test]
async fn simulation_refuses_a_transport_that_it_would_not_use() {
    let builder = ClusterBuilder::simulated(&World::started(3)).transport(Arc::new(MockHostTransport::new()));

    assert_matches!(builder.build().await, Err(Error::Spec(_)));
}
