//! Each call of each port fails, is delayed, runs twice, or loses its answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::execute::{End, Record, StopReason};
use kwdb_scale_core::ports::PortErrorKind;
use kwdb_scale_core::rows::Rows;
use kwdb_scale_core::topology::NodeId;
use kwdb_scale_sim::memory::{Call, Edit, Fault, Which};

use super::scene::{Book, CALLS, Scene};

pub(crate) fn faults() -> [Fault; 6] {
    [
        Fault::Fail(PortErrorKind::Unreachable),
        Fault::Fail(PortErrorKind::CommandFailed),
        Fault::LoseAnswer(PortErrorKind::ConnectionLost),
        Fault::LoseAnswer(PortErrorKind::Deadline),
        Fault::Delay(Duration::from_secs(5 * 60)),
        Fault::Twice,
    ]
}

pub(crate) async fn run_with_fault(scene: &Scene, call: Call, which: Which, fault: Fault) {
    let what = format!("{call:?} {which:?} {fault:?}");
    let mut stage = scene.stage();
    let book = Book::default();
    let mut end = stage.run(&book, &[(call, which, fault)]).await.unwrap();
    let refused = |end: &End| matches!(end, End::Stopped(s) if s.reason == StopReason::Refused);
    if refused(&end) {
        // A refusal is allowed only before the first action.
        stage.nothing_wrong(&what);
        let acts = book.all().await.iter().any(|r| matches!(r, Record::Intent { .. }));
        assert!(!acts, "{what}: {end:?}");
        return;
    }
    if let End::Stopped(stopped) = &end {
        stage.prove_marks_listed(&book, stopped, &what).await;
        end = stage.resume(&book).await;
    }
    stage.prove_done(&end, &what);
}

#[tokio::test]
#[ignore = "slow"]
async fn operations_finish_despite_one_fault_in_any_action() {
    let mut untried = Vec::from(CALLS);
    for scene in scenes().await {
        let calls = count_calls(&scene).await;
        fail_each_action_once(&scene, &calls).await;
        untried.retain(|call| calls[call] == 0);
    }
    assert_eq!(untried, []);
}

/// Returns scenes that make every call between them.
async fn scenes() -> [Scene; 3] {
    [
        Scene::replace_with_everything().await,
        Scene::come_back().await,
        Scene::guarded(Duration::from_secs(40)).await,
    ]
}

async fn count_calls(scene: &Scene) -> BTreeMap<Call, u32> {
    let mut clean = scene.stage();
    let end = clean.run(&Book::default(), &[]).await.unwrap();
    clean.prove_done(&end, "without faults");
    clean.calls
}

/// The reads are too many for this, so other tests take samples of them.
async fn fail_each_action_once(scene: &Scene, calls: &BTreeMap<Call, u32>) {
    for call in CALLS.into_iter().filter(|call| !matches!(call, Call::Fetch | Call::Inspect)) {
        for n in 1..=calls[&call] {
            for fault in faults() {
                // Skip a duplicated start: the executor cannot prevent the port itself from starting a node
                // twice.
                if (call, matches!(fault, Fault::Twice)) != (Call::Start, true) {
                    run_with_fault(scene, call, Which::Nth(n), fault).await;
                }
            }
        }
    }
}

#[tokio::test]
async fn scale_out_over_old_data_survives_one_fault_in_clearing_or_inspection() {
    let scene = Scene::come_back().await;
    let mut clean = scene.stage();
    let end = clean.run(&Book::default(), &[]).await.unwrap();
    clean.prove_done(&end, "without faults");
    assert_eq!(clean.calls[&Call::ClearData], 1);
    for fault in faults() {
        run_with_fault(&scene, Call::ClearData, Which::Nth(1), fault).await;
    }
    for n in 1..=clean.calls[&Call::Inspect] {
        run_with_fault(&scene, Call::Inspect, Which::Nth(n), faults()[n as usize % 2].clone()).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn replace_survives_a_failed_or_delayed_read() {
    let scene = Scene::replace_with_everything().await;
    let mut clean = scene.stage();
    clean.run(&Book::default(), &[]).await.unwrap();
    for call in [Call::Fetch, Call::Inspect] {
        let count = clean.calls[&call];
        let step = (count / 7).max(1) as usize;
        for (i, n) in (1..=count).step_by(step).enumerate() {
            let fault = faults()[i % 5].clone();
            run_with_fault(&scene, call, Which::Nth(n), fault).await;
            let fault = faults()[(i + 2) % 5].clone();
            run_with_fault(&scene, call, Which::Nth(n), fault).await;
        }
    }
}

/// From some call on, a method always fails. The operation stops by itself, and a resume without faults
/// finishes it.
#[tokio::test]
#[ignore = "slow"]
async fn operation_stops_when_a_port_keeps_failing_and_can_be_resumed() {
    for scene in scenes().await {
        keep_failing_each_call(&scene).await;
    }
}

async fn keep_failing_each_call(scene: &Scene) {
    for (call, count) in count_calls(scene).await {
        let step = (count / 5).max(1) as usize;
        for (i, n) in (1..=count).step_by(step).enumerate() {
            let kind = [PortErrorKind::Unreachable, PortErrorKind::Denied][i % 2];
            run_with_fault(scene, call, Which::From(n), Fault::Fail(kind)).await;
        }
    }
}

/// After the answer to a start is lost, the host is inspected only until the members list the new node.
#[tokio::test]
async fn host_is_not_inspected_again_once_members_list_its_node() {
    let scene = Scene::out().await;
    let mut looks = Vec::new();
    for unheard in [80, 110] {
        let mut stage = scene.stage();
        let (world, begun) = (stage.world.clone(), stage.world.now());
        let known = scene.plan.known_ids.clone();
        let late: Edit = Arc::new(move |_, answer| {
            let Rows::Nodes(rows) = &mut answer.rows else { return };
            let seconds = world.now().duration_since(begun).as_secs();
            rows.retain(|row| known.contains(&row.node_id) || seconds >= 60);
            for row in rows.iter_mut().filter(|row| !known.contains(&row.node_id)) {
                row.is_live = Some(seconds >= unheard);
            }
        });
        let faults = [
            (Call::Start, Which::Nth(1), Fault::LoseAnswer(PortErrorKind::ConnectionLost)),
            (Call::Fetch, Which::All, Fault::Falsify(late)),
        ];
        let end = stage.run(&Book::default(), &faults).await.unwrap();
        stage.prove_done(&end, "heard of late");
        looks.push(stage.calls[&Call::Inspect]);
    }
    assert_eq!(looks[0], looks[1]);
}

/// A stop call that never returns is abandoned at its deadline, and a resume finishes.
#[tokio::test(start_paused = true)]
async fn hanging_stop_call_times_out_and_a_resume_finishes() {
    let scene = Scene::leave_one().await;
    let mut stage = scene.stage();
    stage.stop_hangs = true;
    let book = Book::default();
    let end = stage.run(&book, &[]).await.unwrap();
    assert!(matches!(end, End::Stopped(_)), "{end:?}");
    stage.stop_hangs = false;
    let end = stage.resume(&book).await;
    stage.prove_done(&end, "answers again");
}

/// If gossip lacks a member, the number of nodes and so the needed replicas are too low. No node may be
/// stopped on that basis.
#[tokio::test]
async fn no_node_is_stopped_while_gossip_lacks_a_member() {
    let scene = Scene::leave_one().await;
    let mut stage = scene.stage();
    let lacking: Edit = Arc::new(|_, answer| {
        if let Rows::Liveness(rows) = &mut answer.rows
            && rows.iter().any(|r| r.decommissioning == Some(true))
        {
            rows.retain(|r| r.node_id != NodeId(3));
        }
    });
    let book = Book::default();
    let end = stage.run(&book, &[(Call::Fetch, Which::All, Fault::Falsify(lacking))]).await.unwrap();
    let End::Stopped(stopped) = &end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::GateClosed);
    assert!(stopped.message.contains("does not know") && stopped.message.contains("node 3"), "{stopped:?}");
    assert!(!stage.was_stopped(&book.all().await));
    let end = stage.resume(&book).await;
    stage.prove_done(&end, "complete again");
}
