//! Fewer nodes join or leave together than a time-series range has replicas.

use std::num::NonZeroU32;

use kwdb_scale::Plan;
use kwdb_scale::core::plan::{Step, check};

use super::*;

const NEW_HOSTS: [&str; 3] = ["n7", "n8", "n9"];

async fn plant_with_three_spares(world: World) -> Plant {
    (7..=8).for_each(|host| world.add_host(SimHost::numbered(host)));
    Plant::on(world).await
}

/// Describes the steps that move replicas: `+` is a join, `=` a wait for balance, and `-2` a mark of two nodes.
fn moves_of(plan: &Plan) -> String {
    let moves = plan.steps.iter().filter_map(|step| match step {
        Step::Join { .. } => Some("+".to_owned()),
        Step::AwaitBalance => Some("=".to_owned()),
        Step::Mark { nodes } => Some(format!("-{}", nodes.len())),
        _ => None,
    });
    Vec::from_iter(moves).join(" ")
}

fn severity_of_check(plan: &Plan) -> Option<Severity> {
    plan.findings.iter().find(|finding| finding.check == "nodes-at-once").map(|finding| finding.severity)
}

fn scale_in() -> Change {
    Change::remove(["n4", "n5", "n6"])
}

fn replacement() -> Change {
    Change::replace(["n1", "n2", "n3"], NEW_HOSTS)
}

/// Returns the plan of `scale_in` as releases before 0.2.0 made it.
async fn plan_of_earlier_release(plant: &Plant) -> Plan {
    let mut plan = plant.cluster.plan(scale_in().accept("nodes-at-once")).await.unwrap();

    plan.request.options.accepted.clear();
    plan.findings.retain(|finding| finding.check != "nodes-at-once");
    plan.id = plan.content_id().unwrap();
    plan
}

#[tokio::test(start_paused = true)]
async fn large_change_is_planned_in_batches() {
    let plant = plant_with_three_spares(World::started(6)).await;
    let batch_of = |nodes| NonZeroU32::new(nodes).unwrap();

    for (change, expected) in [
        (Change::add(NEW_HOSTS), "+ + = + ="),
        (Change::add(NEW_HOSTS).await_balance(false).accept("uncounted-copies"), "+ + = +"),
        (scale_in(), "-2 -1"),
        (scale_in().batch(batch_of(3)), "-2 -1"),
        (scale_in().batch(batch_of(1)), "-1 -1 -1"),
        (replacement(), "+ + -2 + -1 ="),
        (replacement().batch(batch_of(1)), "+ -1 + -1 + -1 ="),
        (replacement().one_by_one().batch(batch_of(3)), "+ + -2 + -1 ="),
        (Change::replace(["n1"], NEW_HOSTS), "+ + = + -1 ="),
        (Change::replace(["n1", "n2", "n3"], ["n7"]), "+ -2 -1 ="),
        (Change::members(["n4", "n5", "n6", "n7", "n8", "n9"]), "+ + -2 + -1 ="),
    ] {
        let plan = plant.cluster.plan(change.clone()).await.unwrap();

        assert_eq!(moves_of(&plan), expected, "{change:?}");
        assert_eq!(severity_of_check(&plan), Some(Severity::Info), "{change:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn change_is_not_split_without_time_series_ranges() {
    let cluster = Cluster::simulated(&World::started(6));

    let plan = cluster.plan_within(scale_in(), 10 * MINUTE).await.unwrap();

    assert_eq!(moves_of(&plan), "-3");
    assert_eq!(severity_of_check(&plan), None);
}

#[tokio::test(start_paused = true)]
async fn accepted_risk_keeps_the_nodes_together() {
    let plant = plant_with_three_spares(World::started(6)).await;

    for (change, expected) in [(Change::add(NEW_HOSTS), "+ + + ="), (replacement(), "+ + + -3 =")] {
        let plan = plant.cluster.plan(change.accept("nodes-at-once")).await.unwrap();

        assert_eq!(moves_of(&plan), expected);
        assert_eq!(severity_of_check(&plan), Some(Severity::Warn));
    }
}

#[tokio::test(start_paused = true)]
async fn take_over_of_three_marks_is_only_warned() {
    let plant = Plant::with_members(6).await;
    let marked = [4, 5, 6].map(NodeId);
    plant.world.cluster().decommission(&SimHost::numbered(1).address, &marked).unwrap();
    plant.world.advance(Duration::from_secs(2));

    let plan = plant.cluster.plan(scale_in().take_over()).await.unwrap();

    assert_eq!(moves_of(&plan), "-3");
    assert_eq!(severity_of_check(&plan), Some(Severity::Warn));
}

/// If all three members leave, two of them must stay during the first round.
#[tokio::test(start_paused = true)]
async fn plans_with_batches_are_carried_out() {
    for (members, change, expected) in [
        (3, Change::add(NEW_HOSTS), "+ + = + ="),
        (3, replacement(), "+ -1 + -1 + -1 ="),
        (4, replacement(), "+ + -2 + -1 ="),
        (6, scale_in(), "-2 -1"),
    ] {
        let plant = plant_with_three_spares(World::started(members)).await;
        let plan = plant.cluster.plan(change).await.unwrap();
        assert_eq!(moves_of(&plan), expected);

        plant.cluster.start(plan).await.unwrap().wait().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn forecast_includes_the_replicas_that_the_first_batch_passes_on() {
    let plant = plant_with_three_spares(World::started(3)).await;
    let forecast_of = async |change| plant.cluster.review(change).await.unwrap().forecast.unwrap();

    let batched = forecast_of(Change::add(NEW_HOSTS)).await;
    let together = forecast_of(Change::add(NEW_HOSTS).accept("nodes-at-once")).await;

    // Two fifths and then a sixth of the replicas move, instead of half of them.
    let growth = *batched.replicas.known().unwrap() as f64 / *together.replicas.known().unwrap() as f64;
    assert!((1.02..1.2).contains(&growth), "{batched:?}\n{together:?}");
    assert!(batched.duration.known() > together.duration.known());
}

#[tokio::test(start_paused = true)]
async fn plan_of_an_earlier_release_that_marks_three_nodes_is_refused_at_its_start() {
    let plant = Plant::with_members(6).await;
    let plan = plan_of_earlier_release(&plant).await;
    assert_eq!(check(&plan, Some(&plant.cluster.observe().await.unwrap())), []);

    let refused = plant.cluster.start(plan).await.unwrap().wait().await.unwrap_err();

    assert_eq!(refused.reason(), Some(StopReason::Refused), "{refused}");
    assert!(refused.evidence().concat().contains("--accept nodes-at-once"), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn paused_operation_that_marks_three_nodes_resumes() {
    // Like an earlier release, this start sees no reason for batches.
    let world = World::started(6);
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan_within(scale_in(), 10 * MINUTE).await.unwrap();
    let marked = Arc::new(Notify::new());
    let notify = marked.clone();
    let is_marked =
        |model: &Model| model.membership_status(NodeId(4)) == Some(MembershipStatus::Decommissioning);
    world.when(is_marked, move |_| notify.notify_one());
    cluster.start(plan).await.unwrap();
    marked.notified().await;
    cluster.simulate_crash().await;

    let [unfinished] = cluster.unfinished().await.unwrap().try_into().unwrap();
    cluster.operation(unfinished.past().id()).await.unwrap().pause().await.unwrap();
    create_time_series_table(&world);

    let [unfinished] = cluster.unfinished().await.unwrap().try_into().unwrap();
    cluster.resume(unfinished.past()).await.unwrap().wait().await.unwrap();
}
