//! New nodes that start but fail to join the cluster.

use std::time::Duration;

use kwdb_scale::core::execute::{End, Operation, StopReason};
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Change, Cluster};
use kwdb_scale_sim::model::{Config, Security};

/// Starts a node on n4 whose certificate the members reject, and calls `meanwhile` a minute later. Returns
/// the reason for the stop, its text, and the seconds until it.
async fn join_with_rejected_certificate(meanwhile: impl FnOnce(&World)) -> (StopReason, String, i64) {
    let signed_by = |ca: &str, number| SimHost {
        security: Security::Ca(ca.into()),
        node_certificate: true,
        root_certificate: true,
        ..SimHost::numbered(number)
    };
    let world = World::new(Config { security: Security::Ca("ours".into()), ..Config::default() });
    world.start_all(&StartMode::MultiReplica, (1..=3).map(|number| signed_by("ours", number)).collect());
    world.add_host(signed_by("another", 4));

    let plan = Cluster::simulated(&world).plan(Change::add(["n4"])).await.unwrap();
    let mut operation = Operation::begin(plan.clone(), world.ports()).await.unwrap();
    let begun = world.now();
    operation.advance(Duration::from_secs(60)).await;
    meanwhile(&world);

    let End::Stopped(stopped) = operation.run().await else { panic!("the node joined") };
    (
        stopped.reason,
        format!("{}\n{}", stopped.message, stopped.evidence.join("\n")),
        world.now().duration_since(begun).as_secs(),
    )
}

#[tokio::test]
async fn join_times_out_and_shows_the_log_of_the_node() {
    let do_nothing = |_: &World| {};

    // The members reject the new node's certificate. It keeps running, and logs that it is waiting to join.
    let (reason, text, seconds) = join_with_rejected_certificate(do_nothing).await;

    assert_eq!(reason, StopReason::Deadline, "{text}");
    let join_deadline_seconds = 15 * 60;
    assert!(seconds > join_deadline_seconds, "it gave up after only {seconds} s: {text}");
    assert!(text.contains("awaiting init command or join"), "{text}");
}

#[tokio::test]
async fn join_fails_early_if_the_node_process_exits() {
    // The members reject the certificate of n4, so it keeps waiting to join. After 60 s it is killed.
    let kill_n4_after_a_minute =
        |world: &World| assert!(world.cluster().kill_node(&SimHost::numbered(4).address));
    let (reason, text, seconds) = join_with_rejected_certificate(kill_n4_after_a_minute).await;

    assert_eq!(reason, StopReason::ActFailed, "{text}");
    assert!(seconds < 90, "the exit at 60 s was noticed only at {seconds} s: {text}");
    assert!(text.contains("exited before it joined"), "{text}");
}
