//! Members that go down while their rows are counted.

use super::*;

async fn plant_with_torn_n2(members: u16) -> Plant {
    let plant = Plant::with_members(members).await;
    plant.world.cluster().tear_files(NodeId(2));
    plant
}

fn crashed_nodes(warnings: &[Warning]) -> Vec<NodeId> {
    let crashes = warnings.iter().filter(|warning| warning.kind == WarningKind::CountCrashed);
    crashes.filter_map(|warning| warning.node).collect()
}

#[tokio::test(start_paused = true)]
async fn plan_that_has_crashed_a_member_is_refused_and_names_it() {
    let plant = plant_with_torn_n2(5).await;

    let review = plant.cluster.review(Change::remove(["n5"])).await.unwrap();

    let refusal = review.assessment.refusals().next().unwrap();
    assert_eq!(refusal.check, "count-crashed");
    assert!(refusal.cure.as_ref().unwrap().contains("you may leave it off"), "{refusal}");
    assert_eq!(review.assessment.rows.unwrap().crashes[0].node, NodeId(2));
}

#[tokio::test(start_paused = true)]
async fn member_that_is_restarted_at_once_is_named_and_not_counted_again() {
    let plant = plant_with_torn_n2(5).await;
    let restarting = async {
        while is_running(&plant.world, 2) {
            tokio::task::yield_now().await;
        }
        plant.world.restart("n2");
    };

    let planning = plant.cluster.plan_within(Change::remove(["n5"]), 10 * MINUTE);
    let (planned, ()) = tokio::join!(planning, restarting);

    let refusal = planned.unwrap_err();
    assert!(refusal.to_string().contains("node 2 went down while its rows were counted"), "{refusal}");
    assert!(!refusal.is_transient());
    plant.world.advance(MINUTE);
    assert!(is_running(&plant.world, 2));
}

#[tokio::test(start_paused = true)]
async fn start_that_has_crashed_a_member_marks_nothing() {
    let plant = Plant::with_members(5).await;
    let plan = plant.cluster.plan(Change::remove(["n5"])).await.unwrap();
    plant.world.cluster().tear_files(NodeId(2));

    let operation = plant.cluster.start(plan).await.unwrap();
    let stopped = operation.wait().await.unwrap_err();

    assert_eq!(stopped.reason(), Some(StopReason::Refused));
    assert_eq!(crashed_nodes(stopped.warnings()), [NodeId(2)]);
    assert_eq!(operation.ledger().marked, [].into());
}

#[tokio::test(start_paused = true)]
async fn resume_that_has_crashed_a_member_stays_paused() {
    let plant = Plant::with_members(4).await;
    plant.pause_scale_in(Change::remove(["n4"]), NodeId(4)).await;
    plant.world.cluster().tear_files(NodeId(2));

    let stopped = plant.resume().await.wait().await.unwrap_err();

    assert_eq!(stopped.reason(), Some(StopReason::Suspended));
    assert_eq!(crashed_nodes(stopped.warnings()), [NodeId(2)]);
    assert!(!plant.is_marked(NodeId(4)));
}

#[tokio::test(start_paused = true)]
async fn crash_in_the_last_comparison_is_a_warning_of_the_result() {
    let plant = Plant::with_members(4).await;
    let is_empty = |model: &Model| model.replica_count(NodeId(4)) == 0;
    plant.world.when(is_empty, |model| model.tear_files(NodeId(2)));

    let operation = plant.start(Change::remove(["n4"])).await;
    let mut events = operation.events();
    while crashed_nodes(&operation.warnings()).is_empty() {
        events.next().await.unwrap();
    }
    plant.world.restart("n2");

    let proof = operation.wait().await.unwrap();
    assert_eq!(crashed_nodes(proof.warnings()), [NodeId(2)]);
    assert!(is_running(&plant.world, 2), "it was counted again");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn survivor_that_the_quorum_needs_is_started_without_its_rows_and_then_repaired() {
    let plant = plant_with_torn_n2(3).await;
    plant.world.kill("n3");
    plant.world.advance(MINUTE);
    let repair = || Change::replace(["n3"], ["n9"]).gone().await_balance(false);

    let finding = plant.finding(repair(), "count-crashed").await;
    assert!(finding.message.starts_with("node 2 went down"), "{finding}");
    let cure = finding.cure.unwrap();
    assert!(!cure.contains("leave it off") && cure.contains("without its time-series rows"), "{cure}");

    plant.lose_rows(NodeId(2));
    plant.world.restart("n2");
    let plan = plant.cluster.plan_within(repair(), 10 * MINUTE).await.unwrap();
    plant.cluster.start(plan).await.unwrap().wait().await.unwrap();
    rewrite_rows(&plant.world);
}

#[tokio::test(start_paused = true)]
async fn member_that_only_this_machine_cannot_reach_has_not_crashed() {
    let plant = Plant::with_members(3).await;
    plant.counter.set(Counting::TimesOutOnce);
    let cluster = plant.cluster_with_answers(|gateway, answer| {
        if *gateway == SimHost::numbered(2).address {
            return Err(PortError::new(PortErrorKind::Unreachable, "no route to host"));
        }
        answer
    });

    let comparison = cluster.await.compare_rows(ignore_progress).await.unwrap().comparison;

    assert_eq!(comparison.crashes, []);
    assert_eq!(comparison.compared, RANGES);
}

#[tokio::test(start_paused = true)]
async fn torn_member_crashes_when_it_sends_a_copy() {
    let plant = plant_with_torn_n2(4).await;

    plant.world.cluster().decommission(&SimHost::numbered(1).address, &[NodeId(4)]).unwrap();
    plant.world.advance(30 * MINUTE);

    assert!(!is_running(&plant.world, 2));
}
