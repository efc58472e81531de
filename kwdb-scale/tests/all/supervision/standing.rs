//! What follows each stop, for a service, a controller and a person's command.

use std::time::Duration;

use kwdb_scale::controller::{Controller, Decision};
use kwdb_scale::core::execute::{JournalRecord, Record, Stopped};
use kwdb_scale::core::ports::Journals as _;
use kwdb_scale::sim::World;
use kwdb_scale::{Cluster, End, Next, StopReason};

use super::service::Service;

#[derive(Debug, PartialEq)]
enum Action {
    Resumes,
    CallsPerson,
    Leaves,
}

/// Returns a removal that has stopped `times` times for this reason, an hour ago.
async fn stopped_for(reason: StopReason, times: usize) -> Cluster {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let operation = cluster.start(super::plan_removal(&cluster, "n4").await.key("7")).await.unwrap();
    cluster.simulate_crash().await;

    let stopped = Stopped { reason, message: String::new(), evidence: Vec::new(), next: Vec::new() };
    let run = [Record::Resumed, Record::Ended { end: End::Stopped(stopped) }];
    let journal = world.journals().open(&operation.id()).await.unwrap();
    let first = journal.records().await.unwrap().len() as u64 + 1;
    for (seq, record) in (first..).zip(run.into_iter().cycle().take(2 * times)) {
        journal.append(&JournalRecord { seq, at: world.now(), record }).await.unwrap();
    }

    world.advance(Duration::from_hours(1));
    cluster
}

/// A controller never gives up, because it alerts beside its attempts. It calls a person for a person's stop, because
/// that needs a token. A command and a service agree.
#[tokio::test]
async fn service_controller_and_exit_code_differ_only_in_their_patience() {
    use Action::{CallsPerson, Leaves, Resumes};

    for (reason, times, service, controller, exit) in [
        (StopReason::Shutdown, 9, Resumes, Resumes, 4),
        (StopReason::Deadline, 1, Resumes, Resumes, 4),
        (StopReason::GateClosed, 1, Resumes, Resumes, 4),
        (StopReason::Journal, 1, Resumes, Resumes, 4),
        (StopReason::Hook, 5, Resumes, Resumes, 4),
        (StopReason::Hook, 6, CallsPerson, Resumes, 5),
        (StopReason::Stalled, 1, CallsPerson, Resumes, 5),
        (StopReason::ActFailed, 1, CallsPerson, Resumes, 5),
        (StopReason::Panicked, 1, CallsPerson, Resumes, 5),
        (StopReason::Streams, 1, CallsPerson, Resumes, 5),
        (StopReason::ShortReplica, 1, CallsPerson, Resumes, 5),
        (StopReason::CountCrashed, 1, CallsPerson, Resumes, 5),
        (StopReason::Recommissioned, 1, CallsPerson, CallsPerson, 5),
        (StopReason::Cancelled, 1, Leaves, CallsPerson, 4),
    ] {
        let cluster = stopped_for(reason, times).await;
        let [left] = cluster.unfinished().await.unwrap().try_into().unwrap();

        let of_service = match left.next() {
            Next::ResumeAfter(_) => Resumes,
            Next::CallPerson => CallsPerson,
            _ => Leaves,
        };
        let of_controller = match Controller::new(cluster, Service::default()).decide().await.unwrap() {
            Decision::Resume(_) => Resumes,
            Decision::CallPerson(_) => CallsPerson,
            _ => Leaves,
        };
        let of_command = if left.past().needs_person() { 5 } else { 4 };
        assert_eq!(
            (of_service, of_controller, of_command),
            (service, controller, exit),
            "{reason}, {times} times"
        );
    }
}

#[tokio::test]
async fn operation_that_has_changed_nothing_is_planned_again() {
    for reason in [StopReason::Refused, StopReason::Yielded] {
        let cluster = stopped_for(reason, 1).await;
        let history = cluster.history().await.unwrap();

        let operation = cluster.operation(history.operations().next().unwrap().id()).await.unwrap();
        let stopped = operation.wait().await.unwrap_err();

        assert_eq!((stopped.next(), stopped.needs_person()), (Next::PlanAgain, false));
    }
}
