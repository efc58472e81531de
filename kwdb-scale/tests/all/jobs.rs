//! Changes of a cluster that has unfinished jobs.

use std::time::Duration;

use kwdb_scale::core::execute::StopReason;
use kwdb_scale::core::request::Options;
use kwdb_scale::core::rows::{Query, Rows};
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Change, Cluster, Error, Operation, Severity};

use crate::large::PATIENCE;
use crate::property::sweep;
use crate::stalls::cluster_that_stalls_early;

async fn jobs_refuse_removal_of(cluster: &Cluster, host: &str) -> bool {
    let plan = cluster.plan(Change::remove([host])).await;
    matches!(plan, Err(Error::Refused(refusal)) if refusal.reasons().any(|finding| finding.check == "jobs"))
}

#[tokio::test]
async fn running_export_refuses_a_removal() {
    let world = World::started(6);
    let cluster = Cluster::simulated(&world);
    world.cluster().add_job("EXPORT", "running", "export");

    assert!(jobs_refuse_removal_of(&cluster, "n6").await);
}

fn six_members_with_an_interrupted_export() -> World {
    let world = World::started(6);
    let job = world.cluster().add_job("EXPORT", "running", "export");
    world.cluster().interrupt_export(job);
    world
}

#[tokio::test]
async fn interrupted_export_refuses_a_removal_while_a_member_is_down() {
    let world = six_members_with_an_interrupted_export();
    assert!(world.kill("n2"));
    let until_seen_down = Duration::from_secs(20);
    world.advance(until_seen_down);

    // An interrupted export keeps the status "running". A member that does not answer may still run it.
    assert!(jobs_refuse_removal_of(&Cluster::simulated(&world), "n6").await);
}

#[tokio::test]
async fn interrupted_export_refuses_no_removal_while_all_members_are_up() {
    let cluster = Cluster::simulated(&six_members_with_an_interrupted_export());

    // The job keeps the status "running", but every member reports that it does not run the export.
    assert_eq!(cluster.status().await.unwrap().jobs_running, Some(0));

    // During the second removal, n6 no longer answers. That does not matter, since it is no member.
    for host in ["n6", "n5"] {
        let plan = cluster.plan_within(Change::remove([host]), PATIENCE).await.unwrap();
        cluster.start(plan).await.unwrap().wait().await.unwrap();
    }
}

#[tokio::test]
async fn removing_a_dead_node_only_warns_about_running_jobs() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    world.cluster().add_job("IMPORT", "running", "IMPORT INTO t");
    assert!(world.kill("n4"));
    let until_seen_down = Duration::from_secs(60);
    world.advance(until_seen_down);

    let plan = cluster.plan(Change::remove(["n4"]).gone()).await.unwrap();
    assert!(plan.findings.iter().any(|it| it.check == "jobs" && it.severity == Severity::Warn), "{plan}");
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}

async fn start_with_export_at_mark(world: &World, cluster: &Cluster, change: Change) -> Operation {
    let plan = cluster.plan_within(change, PATIENCE).await.unwrap();
    world.when(
        |model| {
            let liveness = model.rows(&SimHost::numbered(1).address, &Query::Liveness).unwrap().rows;
            matches!(liveness, Rows::Liveness(rows) if rows.iter().any(|row| row.decommissioning == Some(true)))
        },
        |model| {
            model.add_job("EXPORT", "running", "export");
        },
    );
    cluster.start(plan).await.unwrap()
}

#[tokio::test]
async fn leaving_node_is_neither_drained_nor_stopped_until_an_export_has_ended() {
    for drain in sweep([false, true]) {
        let world = World::started(4);
        let cluster = cluster_that_stalls_early(&world).await;
        let change = Change::remove(["n4"]).options(Options { drain, ..Options::default() });

        // The export begins together with the decommission of n4. It does not end, so the first run gives up.
        let stopped = start_with_export_at_mark(&world, &cluster, change).await.wait().await.unwrap_err();
        assert_eq!(stopped.reason(), Some(StopReason::GateClosed));
        assert!(stopped.to_string().contains("while waiting for EXPORT"), "{stopped}");
        assert!(world.cluster().gateway(&SimHost::numbered(4).address).is_ok(), "n4 still serves clients");

        // The export ends two minutes into the resume, which then finishes.
        let observation = cluster.observe().await.unwrap();
        let jobs = observation.jobs.known().unwrap();
        let job = jobs.iter().find(|job| job.hinders()).expect("the export still runs").job_id;
        world.at(world.now() + Duration::from_secs(120), move |model| model.interrupt_export(job));
        let [unfinished] = cluster.unfinished().await.unwrap().try_into().unwrap();
        cluster.resume(unfinished.past()).await.unwrap().wait().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_wait_for_an_export_ends_when_a_member_is_down() {
    let world = World::started(6);
    let cluster = Cluster::simulated(&world);

    // The export begins at the mark of n6, and never ends. n3 dies while the scale-in waits for it.
    world.at(world.now() + Duration::from_secs(900), |model| {
        model.kill_node(&SimHost::numbered(3).address);
    });

    let stopped =
        start_with_export_at_mark(&world, &cluster, Change::remove(["n6"])).await.wait().await.unwrap_err();
    let text = stopped.to_string();
    assert!(text.contains("stopped waiting for EXPORT"), "{text}");
    assert!(text.contains("n3 (node 3) is down"), "{text}");
}
