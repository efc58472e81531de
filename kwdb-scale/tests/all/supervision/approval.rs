//! A plan that waits for its approval, and a start that is repeated.

use std::assert_matches;
use std::time::Duration;

use kwdb_scale::sim::World;
use kwdb_scale::{Cluster, Error, ErrorReason, Next, Plan, Recheck, ResumeOptions, State};

use super::{busy_world, count_operations, pairs, plan_removal, start_moving};

#[tokio::test(start_paused = true)]
async fn stored_plan_is_valid_until_it_has_run() {
    let world = busy_world();
    let cluster = Cluster::simulated(&world);
    let stored = serde_json::to_string(&plan_removal(&cluster, "n5").await).unwrap();
    world.advance(Duration::from_hours(1));

    let plan: Plan = serde_json::from_str(&stored).unwrap();
    assert_matches!(cluster.recheck(&plan).await.unwrap(), Recheck::Valid);

    let operation = cluster.start(plan.clone()).await.unwrap();
    operation.past().await.unwrap();
    assert_matches!(cluster.recheck(&plan).await.unwrap(), Recheck::AlreadyRun(past) if past.state() == State::Running);

    operation.wait().await.unwrap();
    assert_matches!(cluster.recheck(&plan).await.unwrap(), Recheck::AlreadyRun(past) if past.state() == State::Done);
}

#[tokio::test(start_paused = true)]
async fn plan_waits_for_another_operation_and_is_outdated_after_it() {
    let cluster = Cluster::simulated(&busy_world());
    let plan = plan_removal(&cluster, "n4").await;

    let other = start_moving(&cluster).await;
    assert_matches!(cluster.recheck(&plan).await.unwrap(), Recheck::NotNow(Error::Busy(_)));

    other.wait().await.unwrap();
    let Recheck::Outdated(drift) = cluster.recheck(&plan).await.unwrap() else {
        panic!("it is not outdated")
    };
    assert_eq!(drift[0].what, "node 5: class");
}

#[tokio::test(start_paused = true)]
async fn member_that_reboots_delays_a_plan_and_only_the_leaving_one_outdates_it() {
    let world = World::started(5);
    let cluster = Cluster::simulated(&world);
    let plan = plan_removal(&cluster, "n5").await;

    world.kill("n2");
    world.advance(Duration::from_secs(30));
    let recheck = cluster.recheck(&plan).await.unwrap();
    assert_matches!(recheck, Recheck::NotNow(error) if matches!(error.next(), Next::RetryAfter(_)));

    world.restart("n2");
    world.advance(Duration::from_mins(10));
    assert_matches!(cluster.recheck(&plan).await.unwrap(), Recheck::Valid);

    world.kill("n5");
    world.restart("n5");
    world.advance(Duration::from_mins(10));
    assert_matches!(cluster.recheck(&plan).await.unwrap(), Recheck::Outdated(_));
}

#[tokio::test(start_paused = true)]
async fn two_instances_that_start_one_key_at_once_get_one_operation() {
    for (_, one, other) in pairs().await {
        let order = plan_removal(&one, "n5").await.key("ticket 7").cause("too many nodes");

        let (first, second) = tokio::join!(one.start(order.clone()), other.start(order.clone()));
        let (first, second) = (first.unwrap(), second.unwrap());
        assert_eq!(first.id(), second.id());
        assert_eq!(first.wait().await.unwrap().lines(), second.wait().await.unwrap().lines());

        let late = other.start(order).await.unwrap();
        assert_eq!(late.id(), first.id());
        assert_eq!(late.past().await.unwrap().cause(), Some("too many nodes"));
        assert_eq!(count_operations(&one).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn start_after_a_crash_finds_the_interrupted_operation() {
    for (_, one, other) in pairs().await {
        let order = plan_removal(&one, "n5").await.key("ticket 7");
        let first = one.start(order.clone()).await.unwrap();
        one.simulate_crash().await;

        let second = other.start(order).await.unwrap();

        assert_eq!(second.id(), first.id());
        assert_eq!(second.wait().await.unwrap_err().next(), Next::ResumeAfter(Duration::ZERO));
        second.resume().await.unwrap().wait().await.unwrap();
        assert_eq!(count_operations(&one).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn undone_plan_is_valid_again_but_not_under_its_old_key() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let plan = plan_removal(&cluster, "n4").await;
    cluster.start(plan.clone().key("7")).await.unwrap().undo().await.unwrap();
    world.advance(Duration::from_mins(10));

    let recheck = async |key| cluster.recheck(plan.clone().key(key)).await.unwrap();
    assert_matches!(recheck("7").await, Recheck::AlreadyRun(past) if past.state() == State::Undone);
    assert_matches!(recheck("8").await, Recheck::Valid);
    assert_matches!(cluster.start(plan.key("")).await, Err(Error::Spec(_)));
}

#[tokio::test(start_paused = true)]
async fn plan_is_not_outdated_by_the_pause_of_another_operation() {
    let cluster = Cluster::simulated(&busy_world());
    let plan = plan_removal(&cluster, "n4").await;
    start_moving(&cluster).await.pause().await.unwrap();

    assert_matches!(cluster.recheck(&plan).await.unwrap(), Recheck::NotNow(Error::Unfinished { .. }));
}

#[tokio::test(start_paused = true)]
async fn key_belongs_to_one_plan() {
    let cluster = Cluster::simulated(&World::started(5));
    let other = plan_removal(&cluster, "n4").await;
    cluster.start(plan_removal(&cluster, "n5").await.key("7")).await.unwrap().wait().await.unwrap();

    let error = cluster.start(other.key("7")).await.unwrap_err();

    assert_eq!(error.reason(), Some(ErrorReason::KeyReused));
    assert_eq!(error.next(), Next::CallPerson);
    assert_eq!(count_operations(&cluster).await, 1);
}

#[tokio::test(start_paused = true)]
async fn nobody_starts_or_resumes_under_the_name_of_a_controller() {
    let cluster = Cluster::simulated(&World::started(4));
    let plan = plan_removal(&cluster, "n4").await;
    for name in ["controller:me", "controller-unfenced:me"] {
        assert_matches!(cluster.start(plan.clone().by(name)).await, Err(Error::Spec(_)));
    }
    assert_eq!(count_operations(&cluster).await, 0);

    let operation = cluster.start(plan).await.unwrap();
    operation.stop().await.unwrap_err();
    let resumed = operation.resume_with(ResumeOptions::default().by("controller:me")).await;
    assert_matches!(resumed, Err(Error::Spec(_)));
}
