//! One test for each deprecated function. All other tests use the current ones.

#![expect(deprecated, reason = "released functions must keep working")]

use std::time::Duration;

use kwdb_scale::core::rows::RangeKind;
use kwdb_scale::sim::World;
use kwdb_scale::{Change, Cluster, Cure, Unfinished};

use crate::large::{Layout, PATIENCE, until_replicas_move};
use crate::switches::Switches as _;

fn four_members() -> World {
    Layout { members: 4, kind: RangeKind::Relational, ranges: 20, range_mib: 64 }.settled()
}

async fn stopped_removal(cluster: &Cluster) -> Unfinished {
    let operation = cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap();
    until_replicas_move(&operation).await;
    let _ = operation.stop().await;
    cluster.unfinished().await.unwrap().remove(0)
}

#[tokio::test]
async fn separate_steps_of_planning_agree_with_a_review() {
    let cluster = Cluster::simulated(&four_members());
    let review = cluster.review(Change::remove(["n4"])).await.unwrap();
    let plan = review.plan.unwrap();

    let request = cluster.request(Change::remove(["n4"])).unwrap();
    assert_eq!(request, review.request);
    let observation = cluster.observe_for(&request).await.unwrap();
    assert_eq!(observation.hosts, review.observation.hosts);

    let assessment = cluster.assess_for(&observation, &request).await;
    assert_eq!(assessment.findings, review.assessment.findings);
    assert_eq!(cluster.plan_for(&observation, &request).await.unwrap().steps, plan.steps);
    assert_eq!(cluster.plan_assessed(&observation, &request, &assessment).await.unwrap().steps, plan.steps);
    assert_eq!(Some(cluster.forecast(&review.observation, &plan).await), review.forecast);
}

#[tokio::test]
async fn observe_within_waits_until_a_change_is_accepted() {
    let world = four_members();
    let cluster = Cluster::simulated(&world);
    let request = cluster.request(Change::remove(["n4"]).gone()).unwrap();
    world.kill("n4");

    // A node that has just died still counts as live for some seconds.
    assert!(cluster.plan(Change::remove(["n4"]).gone()).await.is_err());

    let ignore_waits = |_: &_| {};
    let observation = cluster.observe_within(&request, PATIENCE, ignore_waits).await.unwrap();
    assert!(!cluster.plan_for(&observation, &request).await.unwrap().is_empty());
}

/// `Cluster::described` compares the configuration with the cluster.
#[tokio::test]
async fn described_reports_a_leaving_node_whose_host_is_not_configured() {
    let cluster = Cluster::simulated(&four_members());
    // Node 4 is named by its id, and its host n4 is missing from the configuration.
    let mut request = cluster.request(Change::remove(["4"])).unwrap();
    request.inventory.hosts.remove(&"n4".into());

    let findings = cluster.described(&cluster.observe().await.unwrap(), Some(&request)).await;
    assert!(findings.iter().any(|finding| finding.check == "host-undescribed"), "{findings:?}");
}

#[tokio::test]
async fn comes_first_advises_resuming_a_stopped_removal() {
    let world = four_members();
    let cluster = Cluster::simulated(&world);
    // The removal of n4 is stopped while its replicas move, so it must be resumed before any other change.
    stopped_removal(&cluster).await;
    assert!(matches!(cluster.comes_first(&cluster.observe().await.unwrap()).await, Some(Cure::Resume(_))));
}

#[tokio::test]
async fn gives_way_to_repair_returns_the_stopped_removal_that_a_repair_would_undo() {
    let world = four_members();
    let cluster = Cluster::simulated(&world);
    let stopped = stopped_removal(&cluster).await;

    world.kill("n3");
    let until_seen_down = Duration::from_secs(15);
    world.advance(until_seen_down);

    let giving_way = cluster.gives_way_to_repair(&cluster.observe().await.unwrap()).await;
    assert_eq!(giving_way.unwrap().id(), stopped.past().id());
}

#[tokio::test]
async fn resume_by_records_the_name() {
    let cluster = Cluster::simulated(&four_members());
    let stopped = stopped_removal(&cluster).await;
    let operation = cluster.resume_by(stopped.past(), "first").await.unwrap();
    assert_eq!(operation.snapshot().by.as_deref(), Some("first"));

    let _ = operation.stop().await;
    let operation = cluster.unfinished().await.unwrap().remove(0).resume_by("second").await.unwrap();
    assert_eq!(operation.snapshot().by.as_deref(), Some("second"));
}

#[tokio::test]
async fn resume_ignoring_streams_finishes_while_a_stream_is_enabled() {
    let world = four_members();
    let cluster = Cluster::simulated(&world);
    let stopped = stopped_removal(&cluster).await;
    world.cluster().enable_stream("s");

    cluster.resume_ignoring_streams(stopped.past()).await.unwrap().wait().await.unwrap();
}
