//! Changes of a cluster that has unfinished jobs.

use std::time::Duration;

use kwdb_scale::sim::World;
use kwdb_scale::{Change, Cluster, Error, Severity};

use crate::large::PATIENCE;

async fn jobs_refuse(cluster: &Cluster, host: &str) -> bool {
    let plan = cluster.plan(Change::remove([host])).await;
    matches!(plan, Err(Error::Refused(refusal)) if refusal.reasons().any(|finding| finding.check == "jobs"))
}

#[tokio::test]
async fn an_export_refuses_until_every_member_reports_that_its_statement_has_ended() {
    let world = World::started(6);
    let cluster = Cluster::simulated(&world);
    let job = world.cluster().add_job("EXPORT", "running", "export");
    assert!(jobs_refuse(&cluster, "n6").await);

    world.cluster().interrupt_export(job);
    let without_n2 = world.fork();
    assert!(without_n2.kill("n2"));
    without_n2.advance(Duration::from_secs(20));
    assert!(jobs_refuse(&Cluster::simulated(&without_n2), "n6").await);

    assert_eq!(cluster.status().await.unwrap().jobs_running, Some(0));
    // During the second change, the removed node does not answer.
    for host in ["n6", "n5"] {
        let plan = cluster.plan_within(Change::remove([host]), PATIENCE).await.unwrap();
        cluster.start(plan).await.unwrap().wait().await.unwrap();
    }
}

#[tokio::test]
async fn a_repair_only_warns_of_jobs() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    world.cluster().add_job("IMPORT", "running", "IMPORT INTO t");
    assert!(world.kill("n4"));
    world.advance(Duration::from_secs(60));
    let plan = cluster.plan(Change::remove(["n4"]).gone()).await.unwrap();
    assert!(plan.findings.iter().any(|it| it.check == "jobs" && it.severity == Severity::Warn), "{plan}");
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}
