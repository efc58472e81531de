//! Jobs that begin while a change compares rows.

use std::sync::OnceLock;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale::Stopped;

use super::*;
use crate::large::until;

/// With this, the comparison of all ranges takes 36 minutes, which is longer than a stage may wait.
const SLOW_COUNT: Duration = Duration::from_secs(180);

/// Returns a scale-in that compares rows, and the export that has just begun beside it.
async fn scale_in_beside_export(plant: &Plant, count: Duration) -> (Operation, u64) {
    let plan = plant.cluster.plan(Change::remove(["n4"])).await.unwrap();
    plant.counter.set(Counting::Takes(count));
    plant.counter.take_counts();

    let operation = plant.cluster.start(plan).await.unwrap();
    let job = begin_export_after(plant, &operation, 2 * count).await;
    (operation, job)
}

async fn begin_export_after(plant: &Plant, operation: &Operation, delay: Duration) -> u64 {
    let job = Arc::new(OnceLock::new());
    let begun = job.clone();
    plant.world.at(plant.world.now() + delay, move |model| {
        begun.set(model.add_job("EXPORT", "running", "export")).unwrap();
    });

    until(operation, |_| job.get().is_some()).await;
    *job.get().unwrap()
}

/// Returns the time at which the wait was seen.
async fn until_waiting_for(plant: &Plant, operation: &Operation, job: u64) -> Timestamp {
    let name = format!("EXPORT {job}");
    until(operation, |snapshot| snapshot.waiting_for.as_ref().is_some_and(|text| text.contains(&name))).await;
    plant.world.now()
}

async fn end_within(plant: &Plant, operation: &Operation, seconds: i64) -> Stopped {
    let began = plant.world.now();
    let stopped = operation.wait().await.unwrap_err();

    let took = plant.world.now().duration_since(began);
    assert!(took.as_secs() < seconds, "{took:#}: {stopped}");
    assert!(!plant.is_marked(NodeId(4)));
    stopped
}

#[tokio::test(start_paused = true)]
async fn job_that_ends_in_time_delays_the_change_without_a_second_comparison() {
    for (count, job_lasts) in [(Duration::from_secs(3), 4 * MINUTE), (SLOW_COUNT, 30 * MINUTE)] {
        let plant = Plant::with_members(4).await;
        let (operation, job) = scale_in_beside_export(&plant, count).await;
        let job_ends = until_waiting_for(&plant, &operation, job).await + job_lasts;
        plant.world.at(job_ends, move |model| model.set_job_status(job, "succeeded"));

        until(&operation, |snapshot| snapshot.step > 0).await;

        assert!(plant.world.now() >= job_ends);
        assert_eq!(plant.counter.take_counts().len(), RANGES);
        operation.wait().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn job_that_never_ends_refuses_the_change_by_its_name() {
    for (count, minutes) in [(Duration::from_secs(3), 5), (SLOW_COUNT, 36)] {
        let plant = Plant::with_members(4).await;
        let (operation, job) = scale_in_beside_export(&plant, count).await;
        let waits_since = until_waiting_for(&plant, &operation, job).await;

        let stopped = end_within(&plant, &operation, (minutes + 1) * 60).await;

        assert!(plant.world.now().duration_since(waits_since) > SignedDuration::from_mins(minutes - 1));
        assert_eq!(stopped.reason(), Some(StopReason::Refused), "{stopped}");
        assert!(stopped.to_string().lines().next().unwrap().contains(&format!("EXPORT {job}")), "{stopped}");
    }
}

#[tokio::test(start_paused = true)]
async fn stop_pause_and_close_end_the_wait_for_a_job() {
    for reason in [StopReason::Cancelled, StopReason::Suspended, StopReason::Shutdown] {
        let plant = Plant::with_members(4).await;
        let (operation, job) = scale_in_beside_export(&plant, SLOW_COUNT).await;
        let asked_at = until_waiting_for(&plant, &operation, job).await;

        match reason {
            StopReason::Cancelled => drop(operation.stop().await),
            StopReason::Suspended => operation.suspend_at(Timestamp::MIN).unwrap(),
            _ => plant.cluster.close().await,
        }

        assert_eq!(end_within(&plant, &operation, 5).await.reason(), Some(reason));
        assert!(plant.world.now().duration_since(asked_at).as_secs() < 5, "{reason:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn pause_that_falls_due_in_the_wait_leaves_no_proof_for_the_resume() {
    let plant = Plant::with_members(4).await;
    let (operation, job) = scale_in_beside_export(&plant, SLOW_COUNT).await;
    let waits_since = until_waiting_for(&plant, &operation, job).await;
    operation.suspend_at(waits_since + 10 * MINUTE).unwrap();
    assert_eq!(end_within(&plant, &operation, 605).await.reason(), Some(StopReason::Suspended));

    plant.world.cluster().set_job_status(job, "succeeded");
    plant.counter.set(Counting::Works);
    plant.lose_rows(NodeId(2));
    let stopped = plant.resume().await.wait().await.unwrap_err();

    assert!(stopped.to_string().contains("node 2 lacks"), "{stopped}");
}

#[tokio::test(start_paused = true)]
async fn member_that_restarts_in_the_wait_for_a_job_is_counted_again() {
    for (host, node) in [("n1", NodeId(1)), ("n3", NodeId(3))] {
        let plant = Plant::with_members(4).await;
        let (operation, job) = scale_in_beside_export(&plant, SLOW_COUNT).await;
        until_waiting_for(&plant, &operation, job).await;
        plant.counter.set(Counting::Works);

        plant.cut_power_of(host, node);

        let stopped = end_within(&plant, &operation, 120).await;
        assert_eq!(stopped.reason(), Some(StopReason::Refused), "{stopped}");
        assert_eq!(short_nodes(stopped.warnings()), [Some(node)].into());
    }
}

#[tokio::test(start_paused = true)]
async fn resume_keeps_its_comparison_while_a_job_runs() {
    let plant = Plant::with_members(4).await;
    plant.pause_scale_in(Change::remove(["n4"]), NodeId(4)).await;
    plant.world.cluster().forget_range_log();
    plant.counter.set(Counting::Takes(SLOW_COUNT));
    plant.counter.take_counts();
    let operation = plant.resume().await;

    let job = begin_export_after(&plant, &operation, 2 * SLOW_COUNT).await;
    let job_ends = until_waiting_for(&plant, &operation, job).await + 30 * MINUTE;
    plant.world.at(job_ends, move |model| model.set_job_status(job, "succeeded"));

    until(&operation, |_| plant.is_marked(NodeId(4))).await;
    assert_eq!(plant.counter.take_counts().len(), RANGES);
}
