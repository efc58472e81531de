//! Steps that end on a fact instead of a timer, and keep the timer where that fact cannot be seen.

use std::time::Duration;

use kwdb_scale::core::journal::Record;
use kwdb_scale::core::ports::Journals as _;
use kwdb_scale::core::rows::RangeKind;
use kwdb_scale::core::topology::NodeId;
use kwdb_scale::sim::{Link, SimHost, World};
use kwdb_scale::{Change, Cluster, NodeClass, Pace};

use crate::large::{Layout, PATIENCE};

fn members(members: u16) -> World {
    Layout { members, kind: RangeKind::TimeSeries, ranges: 80, range_mib: 1 }.settled()
}

/// Returns the evidence of the steps.
async fn apply(cluster: &Cluster, change: Change) -> String {
    let plan = cluster.plan_within(change, PATIENCE).await.unwrap();
    let operation = cluster.start(plan).await.unwrap();
    operation.wait().await.unwrap();
    operation.ledger().notes.join("\n")
}

#[tokio::test]
async fn scale_in_ends_seconds_after_the_last_replica_has_left() {
    let world = members(4);

    let evidence = apply(&Cluster::simulated(&world), Change::remove(["n4"]).pace(Pace::Server)).await;

    let since_empty = world.now().duration_since(world.cluster().empty_since(NodeId(4)).unwrap());
    assert!(since_empty.as_secs() < 10, "{since_empty:#}");
    assert!(evidence.contains("2 members confirmed it)"), "{evidence}");
}

#[tokio::test]
async fn moved_replicas_are_counted_while_the_node_stays_down() {
    let world = members(4);
    world.cluster().set_series_costs("app", "large", Duration::from_millis(5), Duration::ZERO).unwrap();

    apply(&Cluster::simulated(&world), Change::remove(["n4"])).await;

    let journals = world.journals();
    let id = journals.list().await.unwrap().remove(0);
    let records = journals.open(&id).await.unwrap().records().await.unwrap();
    let mut steps = records.iter().rev().filter(|entry| matches!(entry.record, Record::StepDone { .. }));
    let (verified, stopped) = steps.next().zip(steps.next()).unwrap();
    let verifying = verified.at.duration_since(stopped.at);
    assert!(verifying.as_millis() < 500, "{verifying:#}");
}

#[tokio::test]
async fn samples_stay_if_a_member_has_not_shown_the_mark() {
    let world = members(4);
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan_within(Change::remove(["n4"]).pace(Pace::Server), PATIENCE).await.unwrap();
    world.cluster().cut(Link::Node(SimHost::numbered(3).address));

    let operation = cluster.start(plan).await.unwrap();
    operation.wait().await.unwrap();

    let evidence = operation.ledger().notes.join("\n");
    assert!(evidence.contains("2 members confirmed it 3 times"), "{evidence}");
}

#[tokio::test]
async fn plan_right_after_a_removal_waits_for_the_liveness_to_expire() {
    let world = members(7);
    let cluster = Cluster::simulated(&world);

    let evidence = apply(&cluster, Change::remove(["n7"])).await;
    assert!(evidence.contains("members confirm that it is down"), "{evidence}");

    let ended = world.now();
    assert_eq!(cluster.observe().await.unwrap().nodes[&NodeId(7)].class, NodeClass::Removed);
    assert!(world.now() > ended + Duration::from_secs(1), "the liveness must have outlasted the operation");

    apply(&cluster, Change::remove(["n6"])).await;
    let plan = cluster.plan(Change::add(["n6"]).old_data(kwdb_scale::OldData::Delete)).await;
    assert!(plan.is_ok(), "{plan:?}");
}

#[tokio::test]
async fn removal_right_after_a_scale_out_waits_for_the_gauges() {
    let world = members(4);
    world.add_host(SimHost::numbered(5));
    let cluster = Cluster::simulated(&world);
    apply(&cluster, Change::add(["n5"]).await_balance(false).accept("uncounted-copies")).await;

    let plan = cluster.plan(Change::remove(["n1"])).await;

    assert!(plan.is_ok(), "{plan:?}");
}

#[tokio::test]
async fn only_the_last_batch_ends_before_its_liveness_expires() {
    let world = members(7);

    let evidence =
        apply(&Cluster::simulated(&world), Change::remove(["n6", "n7"]).batch(1.try_into().unwrap())).await;

    let (_, later) =
        evidence.split_once("confirm that its liveness has expired").unwrap_or_else(|| panic!("{evidence}"));
    assert!(later.contains("confirm that it is down"), "{evidence}");
}

#[tokio::test]
async fn scale_out_ends_when_kwdb_has_nothing_left_to_move() {
    let world = members(3);
    world.add_host(SimHost::numbered(4));
    let began = world.now();

    let evidence = apply(&Cluster::simulated(&world), Change::add(["n4"])).await;
    let took = world.now().duration_since(began);
    let copies = world.cluster().replicas_added();
    world.advance(Duration::from_secs(1800));

    assert!(evidence.contains("balanced: "), "{evidence}");
    assert!(took.as_secs() < 25, "{took:#}");
    assert_eq!(world.cluster().replicas_added(), copies, "no copy is left uncounted");
}
