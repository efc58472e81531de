//! The content of errors and refusals.

use std::time::Duration;

use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Change, Cluster, Cure, Error, Plan};
use kwdb_scale_sim::model::TableSpec;

use super::{TIME_TO_SETTLE, five_members_and_empty_n6, plan, start_removing_n5};

#[test]
fn debug_output_of_an_error_is_its_message() {
    let error = Plan::from_json("{}").unwrap_err();
    assert_eq!(format!("{error:?}"), error.to_string(), "`main` prints errors with `Debug`");
}

#[tokio::test]
async fn debug_output_of_a_stopped_operation_is_its_message() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let stopped = start_removing_n5(&cluster).await.stop().await.unwrap_err();
    assert_eq!(format!("{stopped:?}"), stopped.to_string(), "`main` prints errors with `Debug`");
}

#[test]
fn error_for_a_missing_cluster_file_keeps_its_io_error() {
    let error = kwdb_scale::ClusterSpec::read("no/such/cluster.toml").unwrap_err();
    assert_eq!(error.io_error().map(std::io::Error::kind), Some(std::io::ErrorKind::NotFound));
}

#[tokio::test]
async fn second_operation_is_refused_as_busy() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let second = plan(&cluster, Change::add(["n6"])).await;
    let running = start_removing_n5(&cluster).await;

    let busy = cluster.start(second).await.unwrap_err();
    assert!(matches!(busy, Error::Busy(_)), "{busy}");
    assert!(busy.to_string().contains("scale-in"), "{busy}");
    running.wait().await.unwrap();
}

#[tokio::test]
async fn refusal_for_too_few_members_has_findings_and_a_task_for_a_person() {
    let cluster = Cluster::simulated(&World::started(3));

    let refused = cluster.plan(Change::remove(["n3"])).await.unwrap_err();

    assert!(refused.to_json()["findings"].as_array().is_some_and(|findings| !findings.is_empty()));
    assert!(refused.cures().iter().any(|cure| matches!(cure, Cure::Person(_))), "{refused}");
}

#[tokio::test]
async fn refusal_writes_no_journal() {
    let cluster = Cluster::simulated(&World::started(3));
    cluster.plan(Change::remove(["n3"])).await.expect_err("three members must remain");
    assert_eq!(cluster.history().await.unwrap().operations().count(), 0);
}

#[tokio::test]
async fn debug_output_of_a_refusal_is_its_message() {
    let cluster = Cluster::simulated(&World::started(3));
    let refused = cluster.plan(Change::remove(["n3"])).await.expect_err("three members must remain");
    assert_eq!(format!("{refused:?}"), refused.to_string(), "`main` prints errors with `Debug`");
}

#[tokio::test]
async fn refusal_to_replace_a_dead_node_offers_a_change_that_works() {
    let world = five_members_and_empty_n6();
    world.advance(TIME_TO_SETTLE);
    let cluster = Cluster::simulated(&world);
    world.cluster().kill_node(&SimHost::numbered(4).address);
    let time_to_count_as_down = Duration::from_secs(60);
    world.advance(time_to_count_as_down);

    // The change is refused because it does not state that n4 is gone. Its cure is a change that does.
    let refused = cluster.plan(Change::replace(["n4"], ["n6"])).await.unwrap_err();
    let cures = refused.cures();
    let cure = cures
        .iter()
        .find_map(|cure| if let Cure::PlanIfGone(change) = cure { Some(change.clone()) } else { None });

    let operation = cluster.start(plan(&cluster, cure.unwrap()).await).await.unwrap();
    operation.wait().await.unwrap();
    assert_eq!(cluster.history().await.unwrap().operations().count(), 1, "the refusal is not recorded");
}

/// Creates a table whose ranges take 200 s each to copy, and gives them time to spread.
fn add_table_that_moves_slowly(world: &World) {
    let bytes_per_range = 200 * world.cluster().config().timings.snapshot_bytes_per_second;
    let table = TableSpec { bytes_per_range, ..TableSpec::new("app", "large", 12) };
    world.cluster().create_table(table).unwrap();
    world.advance(Duration::from_hours(4));
}

#[tokio::test]
async fn second_removal_is_told_to_resume_a_stopped_one_but_to_wait_for_a_running_one() {
    let world = five_members_and_empty_n6();
    // The leaving node must hold data throughout the test.
    add_table_that_moves_slowly(&world);
    let cluster = Cluster::simulated(&world);
    let cures_for_removing_n4 = async || match cluster.plan(Change::remove(["n4"])).await {
        Err(Error::Refused(refusal)) => refusal.cures,
        other => panic!("two removals at once: {other:?}"),
    };

    // While the first removal is stopped, the cure for a second one is to resume it.
    start_removing_n5(&cluster).await.stop().await.unwrap_err();
    let [unfinished] = cluster.unfinished().await.unwrap().try_into().unwrap();
    assert_eq!(cures_for_removing_n4().await[0], Cure::Resume(unfinished.past().id().to_owned()));

    // While it runs, the cure is to wait.
    let operation = unfinished.resume().await.unwrap();
    assert_eq!(cluster.running().unwrap().unwrap().id, operation.id());
    assert!(cluster.unfinished().await.unwrap().is_empty(), "a running operation is not listed");
    let cures = cures_for_removing_n4().await;
    assert!(cures.iter().any(|cure| matches!(cure, Cure::Wait(_))), "{cures:?}");
    assert!(!cures.iter().any(|cure| matches!(cure, Cure::Recommission(_))), "{cures:?}");
}

#[tokio::test]
async fn mistyped_host_is_not_cured_with_another_one() {
    let world = World::started(3);
    world.add_host(kwdb_scale::sim::SimHost::numbered(4));
    let cluster = Cluster::simulated(&world);

    let cures = cluster.plan(Change::replace(["n3"], ["n44"])).await.unwrap_err().cures();

    assert!(cures.iter().all(|cure| matches!(cure, kwdb_scale::Cure::Person(_))), "{cures:?}");
    assert!(cluster.plan(Change::replace(["n3"], ["n4"])).await.is_ok());
}
