//! Things that happen to the cluster while an operation runs.

use std::time::Duration;

use kwdb_scale_core::execute::{End, Record, StopReason};
use kwdb_scale_core::request::Options;
use kwdb_scale_core::topology::{Address, NodeId};
use kwdb_scale_sim::memory::SimHost;
use kwdb_scale_sim::model::{Cluster, MembershipStatus, Phase, TableSpec, ZoneTarget};

use super::scene::{Book, Scene, Stage, cluster_of, is_marked, scale_in};

/// Seconds after the start at which to inject an event: in the preflight, around the mark, in the middle,
/// around the stop, and at the end.
const TIMES: [u64; 9] = [0, 1, 3, 8, 20, 45, 70, 90, 110];

fn address(n: u16) -> Address {
    SimHost::numbered(n).address
}

fn after(stage: &Stage, seconds: u64, act: impl FnOnce(&mut Cluster) + Send + 'static) {
    stage.world.at(stage.world.now() + Duration::from_secs(seconds), act);
}

fn reason(end: &End) -> Option<StopReason> {
    match end {
        End::Stopped(stopped) => Some(stopped.reason),
        _ => None,
    }
}

async fn acted(book: &Book) -> bool {
    book.all().await.iter().any(|r| matches!(r, Record::Intent { .. }))
}

#[tokio::test]
async fn scale_in_finishes_if_the_leaving_node_dies() {
    let scene = Scene::leave_one().await;
    for t in TIMES {
        let which = format!("killed at {t} s");
        let mut stage = scene.stage();
        after(&stage, t, |c| {
            c.kill_node(&address(5));
        });
        let book = Book::default();
        let end = stage.run(&book, &[]).await.unwrap();
        if acted(&book).await {
            stage.prove_done(&end, &which);
        } else {
            assert_eq!(reason(&end), Some(StopReason::Refused), "{which}");
            stage.nothing_wrong(&which);
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn scale_in_finishes_if_a_remaining_node_restarts() {
    let scene = Scene::leave_one().await;
    for t in TIMES {
        for victim in [1, 3] {
            let which = format!("n{victim} restarted at {t} s");
            let mut stage = scene.stage();
            after(&stage, t, move |c| {
                c.kill_node(&address(victim));
            });
            let back = stage.restart(victim);
            after(&stage, t + 40, back);
            let book = Book::default();
            let end = stage.run(&book, &[]).await.unwrap();
            if reason(&end) == Some(StopReason::Refused) {
                assert!(!acted(&book).await, "{which}");
                continue;
            }
            stage.prove_done(&end, &which);
        }
    }
}

/// While a gateway is down, the leaving node is not stopped. Once the gateway is back, a resume finishes.
#[tokio::test]
#[ignore = "slow"]
async fn scale_in_stops_if_a_gateway_dies_and_resumes_once_it_is_back() {
    let scene = Scene::leave_one().await;
    for t in TIMES {
        let which = format!("gateway killed at {t} s");
        let mut stage = scene.stage();
        after(&stage, t, |c| {
            c.kill_node(&address(1));
        });
        let book = Book::default();
        let end = stage.run(&book, &[]).await.unwrap();
        stage.nothing_wrong(&which);
        match reason(&end) {
            Some(StopReason::Refused) => assert!(!acted(&book).await, "{which}"),
            Some(StopReason::GateClosed | StopReason::Deadline) => {
                let back = stage.restart(1);
                back(&mut stage.world.cluster());
                stage.world.advance(Duration::from_secs(60));
                let end = stage.resume(&book).await;
                stage.prove_done(&end, &which);
            }
            None => assert!(matches!(end, End::Done(_)), "{which}"),
            Some(other) => panic!("{which}: {other:?} {end:?}"),
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn node_recommissioned_by_another_user_is_not_marked_again() {
    let scene = Scene::leave_one().await;
    let mut seen = 0;
    for t in (0..120).step_by(6) {
        let which = format!("recommissioned at {t} s");
        let mut stage = scene.stage();
        after(&stage, t, |c| {
            c.recommission(&address(2), &[NodeId(5)]).unwrap();
        });
        let end = stage.run(&Book::default(), &[]).await.unwrap();
        stage.nothing_wrong(&which);
        if reason(&end) == Some(StopReason::Recommissioned) {
            seen += 1;
            let cluster = stage.world.cluster();
            assert!(!is_marked(&cluster, NodeId(5)), "{which}: it was marked again");
        }
    }
    assert!(seen > 3, "{seen}");
}

/// A new node starts at the leaving node's address before the operation reaches its stop step.
#[tokio::test]
async fn new_node_at_the_leaving_nodes_address_is_not_stopped() {
    let scene = Scene::leave_one().await;
    // The stop is sent after about 81 s. A node that joins in the last second before it cannot be seen in time.
    for (t, gap) in [(20, 1), (20, 30), (45, 2), (60, 1), (70, 1), (70, 12), (77, 1)] {
        let which = format!("killed at {t} s, another there {gap} s later");
        let mut stage = scene.stage();
        after(&stage, t, |c| {
            c.kill_node(&address(5));
        });
        let mut start = SimHost::numbered(5)
            .node_start(kwdb_scale_core::topology::StartMode::MultiReplica, vec![address(1), address(2)]);
        start.stores = vec!["n5:/data/fresh".to_owned()];
        after(&stage, t + gap, move |c| {
            c.start_node(start).unwrap();
        });
        let book = Book::default();
        let mut end = stage.run(&book, &[]).await.unwrap();
        stage.nothing_wrong(&which);
        if matches!(end, End::Stopped(_)) {
            end = stage.resume(&book).await;
        }
        stage.nothing_wrong(&which);
        assert!(matches!(end, End::Done(_)), "{which}: {end:?}");
        stage.world.advance(Duration::from_secs(60));
        let status = stage.world.cluster().membership_status(NodeId(6));
        assert_eq!(status, Some(MembershipStatus::Live), "{which}");
    }
}

/// A frozen node's port is open while its liveness has expired, so the operation cannot prove that the
/// listener is that node.
#[tokio::test]
async fn frozen_leaving_node_is_not_stopped_until_it_responds() {
    let scene = Scene::leave_one().await;
    let mut stage = scene.stage();
    after(&stage, 20, |c| {
        c.freeze_node(&address(5), true);
    });
    let book = Book::default();
    let end = stage.run(&book, &[]).await.unwrap();
    assert_eq!(reason(&end), Some(StopReason::GateClosed), "{end:?}");
    assert!(!stage.was_stopped(&book.all().await));
    stage.world.cluster().freeze_node(&address(5), false);
    stage.world.advance(Duration::from_secs(30));
    let end = stage.resume(&book).await;
    stage.prove_done(&end, "thawed");
}

/// A constraint added after the mark leaves some replicas with no target. The operation stops and lists their
/// ranges.
#[tokio::test]
async fn stall_caused_by_a_new_constraint_lists_the_blocked_ranges() {
    let world = cluster_of(4);
    let spec = TableSpec { partitions: vec!["p0".into(), "p1".into()], ..TableSpec::new("app", "parts", 2) };
    world.cluster().create_table(spec).unwrap();
    world.advance(Duration::from_secs(300));
    let scene = Scene::new(&world, scale_in(&[4]), Options::default()).await;
    let mut stage = scene.stage();
    let partition = |p: &str| ZoneTarget::Partition {
        database: "app".into(),
        table: "parts".into(),
        partition: p.into(),
    };
    let targets = ["p0", "p1"].map(partition);
    let blocked = targets.clone();
    stage.world.when(
        |c| is_marked(c, NodeId(4)),
        move |c| {
            for target in blocked {
                c.configure_zone(target, None, Some("[-region=NODE3]")).unwrap();
            }
        },
    );
    let book = Book::default();
    let end = stage.run(&book, &[]).await.unwrap();
    let End::Stopped(stopped) = &end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::Stalled, "{end:?}");
    let left = stage.world.cluster().replica_count(NodeId(4));
    let ranges = stopped.evidence.iter().filter(|line| line.contains("app.parts"));
    assert_eq!(ranges.count() as u64, left, "{:?}", stopped.evidence);
    for target in &targets {
        assert!(stage.world.cluster().discard_zone(target));
    }
    let end = stage.resume(&book).await;
    stage.prove_done(&end, "discarded");
}

/// A stopped node that its supervisor restarts is never reported as removed. Its newer start time reveals it.
#[tokio::test]
async fn node_that_restarts_after_its_stop_is_not_reported_as_removed() {
    let scene = Scene::leave_one().await;
    let mut stage = scene.stage();
    let down = |c: &Cluster| c.process(&address(5)).is_some_and(|p| matches!(p.phase, Phase::Exited { .. }));
    let back = stage.restart(5);
    stage.world.when(down, back);
    let book = Book::default();
    let end = stage.run(&book, &[]).await.unwrap();
    stage.nothing_wrong("came back");
    assert_eq!(reason(&end), Some(StopReason::GateClosed), "{end:?}");
    let end = stage.resume(&book).await;
    stage.prove_done(&end, "came back once");
}
