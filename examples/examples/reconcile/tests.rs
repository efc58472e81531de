//! The platform on a simulated cluster.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::os::unix::fs::symlink;
use std::sync::Arc;

use kwdb_scale::ClusterBuilder;
use kwdb_scale::controller::{Controller, Decision, Limits};
use kwdb_scale::sim::{SimHost, World};

use crate::platform::Directory;

#[tokio::test]
async fn lost_machine_is_replaced_in_the_cluster_and_in_the_balancer() {
    let files = tempfile::tempdir().unwrap();
    let read = |name| fs::read_to_string(files.path().join(name)).unwrap();
    fs::write(files.path().join("members"), "n1\nn2\nn3\nn4\n").unwrap();
    // `fence` is the program that powers a lost machine off. This one always succeeds.
    symlink("/bin/true", files.path().join("fence")).unwrap();

    let world = World::started(4);
    world.add_host(SimHost::numbered(5));
    let directory = Arc::new(Directory::new(files.path()));
    let cluster = ClusterBuilder::simulated(&world).hooks(directory.clone()).build().await.unwrap();
    let mut controller = Controller::new(cluster.clone(), directory.clone()).fence(directory.clone());
    // This writes the files `balancer` and `metrics`.
    directory.publish(&cluster).await.unwrap();

    // No spare is listed yet, so the controller only raises an alert, and n3 stays in the balancer's file.
    world.kill("n3");
    while controller.alerts().is_empty() {
        world.advance(Limits::default().interval);
        controller.round().await.unwrap();
    }
    assert_eq!(read("balancer"), "n1\nn2\nn3\nn4\n");

    fs::write(files.path().join("spares"), "n5\n").unwrap();
    assert!(matches!(controller.round().await.unwrap(), Decision::Repair { .. }));
    assert_eq!(read("balancer"), "n1\nn2\nn4\nn5\n");

    // Nothing is left to do, and the metrics show a healthy cluster.
    assert_eq!(controller.round().await.unwrap(), Decision::Nothing);
    directory.publish(&cluster).await.unwrap();
    for line in ["kwdb_members 4", "kwdb_nodes_down 0", "kwdb_controller_alerts 0"] {
        assert!(read("metrics").lines().any(|found| found == line), "{}", read("metrics"));
    }
}

#[tokio::test]
async fn missing_list_of_members_is_an_error() {
    // The directory stays empty, so it has no file `members`.
    let files = tempfile::tempdir().unwrap();
    let cluster = kwdb_scale::Cluster::simulated(&World::started(4));

    let error = Controller::new(cluster, Directory::new(files.path())).round().await.unwrap_err();
    assert!(error.to_string().contains("members is missing or empty"), "{error}");
}
