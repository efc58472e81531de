//! The events, the result and the history of an operation.

use std::sync::Arc;

use jiff::SignedDuration;
use kwdb_scale::core::execute::End;
use kwdb_scale::core::ports::Journals as _;
use kwdb_scale::core::topology::NodeId;
use kwdb_scale::sim::MemJournals;
use kwdb_scale::{Change, Cluster, ClusterBuilder, Event};

use super::{five_members_and_empty_n6, plan, start_removing_n5};

#[tokio::test]
async fn events_begin_with_a_snapshot_of_the_operation() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());

    let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();
    let mut events = operation.events();
    let Some(Event::Snapshot(first)) = events.next().await else { panic!("the snapshot comes first") };
    assert_eq!(first.goal, "scale-out by n6");
    assert_eq!(first.step, 0, "no step has begun");
    assert_eq!(first.end, None);
}

#[tokio::test]
async fn finished_scale_out_reports_the_node_that_joined() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();

    let proof = operation.wait().await.unwrap();
    assert!(proof.to_string().starts_with("done:\n  n6 joined as node 6"), "{proof}");

    assert_eq!(operation.ledger().joined.values().copied().collect::<Vec<_>>(), [NodeId(6)]);
}

/// Only the first subscriber receives the earlier events.
#[tokio::test]
async fn second_subscriber_after_the_end_receives_only_the_final_snapshot() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();
    let _first_subscriber = operation.events();
    operation.wait().await.unwrap();

    let mut late = operation.events();
    let Some(Event::Snapshot(last)) = late.next().await else { panic!("the snapshot comes first") };
    assert!(matches!(last.end, Some(End::Done(_))));
    assert!(late.next().await.is_none());
}

#[tokio::test]
async fn history_shows_who_started_each_operation() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();
    operation.wait().await.unwrap();

    let named_plan = plan(&cluster, Change::remove([NodeId(6)])).await.by("张伟 / night shift");
    let operation = cluster.start(named_plan).await.unwrap();
    operation.wait().await.unwrap();
    assert!(cluster.unfinished().await.unwrap().is_empty());

    // The history shows the name that was passed to `by`, or else `user@machine`.
    let history = cluster.history().await.unwrap();
    let [scale_in, scale_out] = history.operations().collect::<Vec<_>>().try_into().unwrap();
    assert_eq!(scale_in.by(), Some("张伟 / night shift"));
    assert!(scale_out.by().is_some_and(|by| by.contains('@')), "{:?}", scale_out.by());
}

#[tokio::test]
async fn operation_id_is_ascii_even_if_the_name_of_the_operator_is_not() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let named_plan = plan(&cluster, Change::remove(["n5"])).await.by("张伟 / night shift");
    cluster.start(named_plan).await.unwrap().wait().await.unwrap();

    assert!(cluster.history().await.unwrap().last().unwrap().id().is_ascii());
}

#[tokio::test]
async fn history_has_the_times_of_an_operation_and_of_its_steps() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();
    operation.wait().await.unwrap();
    let last = operation.snapshot();

    let history = cluster.history().await.unwrap();
    let scale_out = history.last().unwrap();
    assert_eq!(scale_out.ended(), last.ended);
    assert_eq!(Some(scale_out.duration()), last.duration());

    let steps = scale_out.steps();
    assert_eq!(steps.len(), scale_out.ledger().plan.steps.len());
    assert!(steps.iter().all(|step| step.ended.is_some_and(|ended| ended >= step.began)), "{steps:?}");
    let sum: SignedDuration = steps.iter().map(|step| step.took).sum();
    assert!(sum <= scale_out.duration(), "{sum} of {}", scale_out.duration());
    assert!(sum.is_positive(), "{sum} of {}", scale_out.duration());
}

#[tokio::test]
async fn new_operation_sorts_newest_after_the_clock_steps_back() {
    let world = five_members_and_empty_n6();
    let journals = Arc::new(MemJournals::default());
    let cluster = ClusterBuilder::simulated(&world).journals(journals.clone()).build().await.unwrap();
    let first = start_removing_n5(&cluster).await;
    first.undo().await.unwrap();

    // The same operation, as a machine with a clock far ahead would have named it.
    let future = journals.open("20991231T235959.999Z-scale-in").await.unwrap();
    for record in journals.open(&first.id()).await.unwrap().records().await.unwrap() {
        future.append(&record).await.unwrap();
    }

    let second = start_removing_n5(&cluster).await;
    second.stop().await.unwrap_err();

    // The new id is one millisecond after the latest one.
    assert!(second.id().starts_with("21000101T000000.000Z-"), "{}", second.id());
    assert_eq!(cluster.history().await.unwrap().newest_unfinished().unwrap().unwrap().id(), second.id());
}
