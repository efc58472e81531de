//! The time-series balancing that a repair keeps off until the rows are proven, and the last part of a repair.

use kwdb_scale::core::policy::{RECOVERY_RATE, TS_REBALANCE};
use kwdb_scale::sim::MemStore;
use kwdb_scale::{Start, State};

use super::*;

async fn plant_without_n3(members: u16) -> Plant {
    let plant = Plant::with_members(members).await;
    plant.world.kill("n3");
    plant.world.advance(MINUTE);
    plant
}

fn repair() -> Change {
    Change::replace(["n3"], ["n9"]).gone()
}

pub(super) fn stored_balancing(world: &World) -> Option<String> {
    world.cluster().stored_setting(TS_REBALANCE).map(str::to_owned)
}

pub(super) fn is_off(world: &World) -> bool {
    stored_balancing(world).as_deref() == Some("false")
}

pub(super) fn has_warning(warnings: &[Warning], kind: WarningKind) -> bool {
    warnings.iter().any(|warning| warning.kind == kind)
}

/// Returns a flag that is set once balancing is on.
fn watch_balancing(world: &World) -> Arc<Mutex<bool>> {
    let was_on = Arc::new(Mutex::new(false));
    let flag = was_on.clone();
    world.when(
        |model| model.stored_setting(TS_REBALANCE) != Some("false"),
        move |_| *flag.lock().unwrap() = true,
    );
    was_on
}

/// Starts a repair, and returns when it compares the rows, which takes minutes.
async fn start_last_part(world: &World, cluster: &Cluster, change: Change) -> Operation {
    let plan = cluster.plan(change).await.unwrap();
    slow_down_counts(world, Duration::from_secs(5));
    let operation = cluster.start(plan).await.unwrap();
    while !operation.ledger().is_data_safe() {
        assert_eq!(operation.snapshot().end, None);
        tokio::task::yield_now().await;
    }
    operation
}

#[tokio::test(start_paused = true)]
async fn balancing_is_off_before_the_new_node_joins_and_on_for_the_wait_for_balance() {
    let plant = plant_without_n3(4).await;
    let was_off = Arc::new(Mutex::new(false));
    let flag = was_off.clone();
    plant.world.when(
        |model| model.membership_status(NodeId(5)).is_some(),
        move |model| *flag.lock().unwrap() = model.stored_setting(TS_REBALANCE) == Some("false"),
    );

    let proof = plant.start(repair()).await.wait().await.unwrap();

    assert!(*was_off.lock().unwrap());
    assert_eq!(stored_balancing(&plant.world), None);
    assert_eq!(proof.warnings(), [], "{proof}");
}

#[tokio::test(start_paused = true)]
async fn short_replica_leaves_balancing_off_until_the_next_change_has_proven_the_rows() {
    for options in [Redistribution::Leave, Redistribution::OffDuring] {
        let plant = plant_without_n3(4).await;
        plant.lose_rows(NodeId(2));

        let proof = plant.start(repair().redistribution(options)).await.wait().await.unwrap();

        assert!(proof.unproven_rows().is_some(), "{proof}");
        assert!(has_warning(proof.warnings(), WarningKind::BalancingOff) && is_off(&plant.world));
        let status = plant.cluster.status().await.unwrap();
        assert!(status.findings.iter().any(|finding| finding.check == "ts-rebalance-off"));
        assert!(status.unfinished.is_empty());

        rewrite_rows(&plant.world);
        plant.world.add_host(SimHost::numbered(8));
        let finding = plant.finding(Change::add(["n8"]), "ts-rebalance-off").await;
        assert_eq!(finding.cure, None, "{finding}");
        plant.start(Change::add(["n8"])).await.wait().await.unwrap();
        assert_eq!(stored_balancing(&plant.world), None);
    }
}

#[tokio::test(start_paused = true)]
async fn failed_count_leaves_balancing_off_until_a_rewrite_finds_all_equal() {
    let plant = plant_without_n3(3).await;
    let plan = plant.cluster.plan(repair()).await.unwrap();
    plant.counter.set(Counting::Fails);
    let proof = plant.cluster.start(plan).await.unwrap().wait().await.unwrap();
    assert!(proof.unproven_rows().is_some(), "{proof}");

    for (counting, is_proven) in [(Counting::Fails, false), (Counting::Works, true)] {
        plant.counter.set(counting);
        let seen = plant.cluster.compare_rows(ignore_progress).await.unwrap();
        let rewritten = plant.cluster.rewrite_rows(&seen, drop).await.unwrap();

        assert_eq!(rewritten.has_restored_balancing, is_proven);
        assert_eq!(is_off(&plant.world), !is_proven);
    }
}

#[tokio::test(start_paused = true)]
async fn balancing_that_the_user_has_switched_off_stays_off() {
    let plant = plant_without_n3(3).await;
    plant.world.cluster().set_setting(TS_REBALANCE, "false").unwrap();

    let operation = plant.start(repair()).await;

    assert!(!has_warning(operation.wait().await.unwrap().warnings(), WarningKind::BalancingOff));
    assert!(operation.ledger().are_all_rows_equal() && is_off(&plant.world));
}

#[tokio::test(start_paused = true)]
async fn repair_without_a_count_leaves_balancing_alone_after_a_resume_too() {
    let plant = plant_without_n3(3).await;
    let plan = plant.cluster.plan(repair()).await.unwrap();
    plant.counter.take_counts();
    crash_once_a_node_has_joined(&plant.world, &plant.cluster, Start::from(plan).without_counting()).await;

    let operation = plant.resume().await;
    operation.wait().await.unwrap();

    assert!(!operation.ledger().saved.contains_key(TS_REBALANCE));
    assert_eq!(plant.counter.take_counts().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn repair_goes_on_if_balancing_cannot_be_switched_off() {
    let plant = plant_without_n3(3).await;
    plant.world.cluster().set_setting("default_transaction_read_only.enabled", "true").unwrap();

    let proof = plant.start(repair()).await.wait().await.unwrap();

    assert!(has_warning(proof.warnings(), WarningKind::BalancingNotStopped), "{proof}");
    assert_eq!(proof.unproven_rows(), None);
}

#[tokio::test(start_paused = true)]
async fn last_part_has_restored_the_rate_and_can_be_paused() {
    for awaits_balance in [true, false] {
        let plant = plant_without_n3(3).await;
        let change = repair().await_balance(awaits_balance).rate("64MiB".parse().unwrap());
        let operation = start_last_part(&plant.world, &plant.cluster, change).await;
        assert_eq!(plant.world.cluster().stored_setting(RECOVERY_RATE), None);

        operation.suspend_at(jiff::Timestamp::MIN).unwrap();
        assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::Suspended));
        assert!(is_off(&plant.world));

        plant.resume().await.wait().await.unwrap();
        assert_eq!(stored_balancing(&plant.world), None);
        assert_eq!(plant.world.cluster().stored_setting(RECOVERY_RATE), None);
    }
}

#[tokio::test(start_paused = true)]
async fn another_repair_displaces_the_last_part_and_inherits_the_setting() {
    let plant = plant_without_n3(5).await;
    let first = plant.start(repair()).await;
    plant.counter.set(Counting::Hangs);
    plant.counter.hangs.notified().await;
    plant.counter.set(Counting::Works);
    let was_on = watch_balancing(&plant.world);
    plant.world.kill("n4");
    plant.world.advance(MINUTE);

    let review = plant.cluster.review(Change::remove(["n4"]).gone()).await.unwrap();
    assert_eq!((review.first.clone(), review.gives_way.len()), (None, 1));
    let order = Start::from(review.into_plan().unwrap());
    plant.cluster.may_start(&order).await.unwrap();
    assert_eq!(first.snapshot().end, None);

    slow_down_counts(&plant.world, Duration::from_secs(5));
    let second = plant.cluster.start(order).await.unwrap();
    while !second.ledger().is_data_safe() {
        assert_eq!(second.snapshot().end, None);
        tokio::task::yield_now().await;
    }
    assert!(!*was_on.lock().unwrap());

    second.wait().await.unwrap();
    assert_eq!(stored_balancing(&plant.world), None);
    assert!(plant.cluster.unfinished().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn repair_of_another_instance_displaces_the_last_part() {
    let Plant { world, counter, .. } = plant_without_n3(5).await;
    let store = MemStore::new(&world);
    let facts = counter.clone();
    let here = ClusterBuilder::simulated(&world).ports(move |ports| Ports { facts: facts.clone(), ..ports });
    let here = here.store(store.connect()).build().await.unwrap();
    let there = ClusterBuilder::simulated(&world).store(store.connect()).build().await.unwrap();

    let first = here.start(here.plan(repair()).await.unwrap()).await.unwrap();
    counter.set(Counting::Hangs);
    counter.hangs.notified().await;
    let was_on = watch_balancing(&world);
    world.kill("n4");
    world.advance(Duration::from_secs(15));

    let second = start_last_part(&world, &there, Change::remove(["n4"]).gone()).await;

    assert_eq!(first.wait().await.unwrap_err().reason(), Some(StopReason::Shutdown));
    assert!(!*was_on.lock().unwrap());
    second.wait().await.unwrap();
    assert_eq!(stored_balancing(&world), None);
    assert!(there.unfinished().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn rewrite_displaces_the_last_part_and_switches_balancing_on() {
    let plant = plant_without_n3(4).await;
    plant.lose_rows(NodeId(2));
    let operation = plant.start(repair()).await;
    plant.counter.set(Counting::Hangs);
    plant.counter.hangs.notified().await;
    plant.counter.set(Counting::Works);

    let seen = plant.cluster.compare_rows(ignore_progress).await.unwrap();
    assert_eq!(operation.snapshot().end, None);
    let rewritten = plant.cluster.rewrite_rows(&seen, drop).await.unwrap();

    assert!(rewritten.is_complete() && rewritten.has_restored_balancing, "{rewritten}");
    assert_eq!(plant.world.cluster().short_replicas(), []);
    assert_eq!(stored_balancing(&plant.world), None);
    assert!(plant.cluster.unfinished().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn repair_cannot_be_paused_or_displaced_before_its_data_is_safe() {
    let plant = plant_without_n3(3).await;
    let plan = plant.cluster.plan(repair()).await.unwrap();
    let operation = plant.cluster.start(plan.clone()).await.unwrap();

    operation.suspend_at(jiff::Timestamp::MIN).unwrap_err();
    assert!(matches!(plant.cluster.start(plan).await, Err(kwdb_scale::Error::Busy(_))));
}

#[tokio::test(start_paused = true)]
async fn undo_of_a_repair_leaves_balancing_off() {
    let plant = plant_without_n3(3).await;
    let plan = plant.cluster.plan(repair()).await.unwrap();
    crash_once_a_node_has_joined(&plant.world, &plant.cluster, plan.into()).await;

    let unfinished = plant.cluster.unfinished().await.unwrap().remove(0);
    assert_eq!(unfinished.state(), State::Interrupted);
    let undo = plant.cluster.undo_with(unfinished.past(), Default::default()).await.unwrap();
    let proof = undo.wait().await.unwrap();

    assert!(has_warning(proof.warnings(), WarningKind::BalancingOff) && is_off(&plant.world), "{proof}");
}

#[tokio::test(start_paused = true)]
async fn undo_of_an_operation_that_has_found_a_short_replica_leaves_balancing_off() {
    let plant = Plant::with_members(3).await;
    plant.world.add_host(SimHost::numbered(8));
    let plan = plant.cluster.plan(Change::add(["n8", "n9"])).await.unwrap();
    crash_once_a_node_has_joined(&plant.world, &plant.cluster, plan.into()).await;
    plant.world.kill("n2");
    plant.lose_rows(NodeId(2));
    plant.world.restart("n2");
    plant.world.advance(MINUTE);

    let operation = plant.resume().await;
    assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::ShortReplica));
    let proof = operation.undo().await.unwrap();

    assert!(has_warning(proof.warnings(), WarningKind::BalancingOff) && is_off(&plant.world), "{proof}");
}
