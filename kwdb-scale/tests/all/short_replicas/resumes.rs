//! New marks and joins after a resume, a pause or the guard.

use kwdb_scale::Stopped;
use kwdb_scale::core::execute::{End, Operation as CoreOperation};
use kwdb_scale::core::plan::Step;
use kwdb_scale::core::ports::Journal as _;
use kwdb_scale::sim::MemJournal;

use super::*;

impl Plant {
    pub(super) fn is_marked(&self, node: NodeId) -> bool {
        self.world.cluster().membership_status(node) == Some(MembershipStatus::Decommissioning)
    }

    /// Pauses a change as soon as it has marked `node`, which the pause recommissions.
    pub(super) async fn pause_scale_in(&self, change: Change, node: NodeId) {
        let operation = self.start(change).await;
        let pausing = operation.clone();
        let is_marked =
            move |model: &Model| model.membership_status(node) == Some(MembershipStatus::Decommissioning);
        self.world.when(is_marked, move |_| pausing.suspend_at(jiff::Timestamp::MIN).unwrap());

        assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::Suspended));
        self.world.advance(10 * MINUTE);
        assert!(!self.is_marked(node));
    }

    /// Crashes a scale-out by n9 and n10 before it starts the second node.
    async fn crash_between_two_joins(&self) {
        self.world.add_host(SimHost::numbered(10));
        let change = Change::add(["n9", "n10"]).await_balance(false).accept("uncounted-copies");
        let plan = self.cluster.plan(change).await.unwrap();
        crash_once_a_node_has_joined(&self.world, &self.cluster, plan.into()).await;
        self.world.advance(MINUTE);
        assert_eq!(self.world.node_on("n10"), None);
    }

    /// Expects a stop that advises a rewrite, and follows that advice to the end.
    async fn rewrite_and_resume(&self, stopped: &Stopped) {
        assert!(
            matches!(stopped.reason(), Some(StopReason::ShortReplica | StopReason::Suspended)),
            "{stopped}"
        );
        // The guide's table of retries relies on this warning.
        let is_short = |warning: &Warning| warning.kind == WarningKind::ShortReplica;
        assert!(stopped.warnings().iter().any(is_short), "{stopped}");
        let cures = &stopped.outlook().cures;
        let [Cure::Person(advice), ..] = &cures[..] else { panic!("{cures:?}") };
        assert!(cures.iter().any(|cure| matches!(cure, Cure::Resume(_))), "{cures:?}");
        assert!(
            advice.starts_with("run kwscale rewrite-rows") && advice.ends_with("then resume"),
            "{advice}"
        );

        rewrite_rows(&self.world);
        self.resume().await.wait().await.unwrap();
        assert_eq!(self.world.cluster().short_replicas(), []);
    }
}

#[tokio::test(start_paused = true)]
async fn resume_with_no_step_left_counts_the_replicas_of_a_restarted_member() {
    let plant = Plant::with_members(3).await;
    let plan = plant
        .cluster
        .plan(Change::add(["n9"]).await_balance(false).accept("uncounted-copies"))
        .await
        .unwrap();
    let journal = MemJournal::default();
    let ports = Ports { journal: Arc::new(journal.clone()), ..plant.world.ports() };
    CoreOperation::begin(plan.clone(), ports.clone()).await.unwrap().run().await;

    let without_end = journal.cut(journal.records().await.unwrap().len() - 1);
    plant.cut_power_of("n2", NodeId(2));
    plant.world.advance(MINUTE);
    let ports = Ports { journal: Arc::new(without_end), ..ports };
    let end = CoreOperation::resume(ports).await.unwrap().run().await;

    assert!(matches!(&end, End::Stopped(stopped) if stopped.reason == StopReason::ShortReplica), "{end}");
}

#[tokio::test(start_paused = true)]
async fn paused_scale_in_is_not_marked_again_until_the_rows_are_rewritten() {
    let plant = Plant::with_members(4).await;
    plant.pause_scale_in(Change::remove(["n4"]), NodeId(4)).await;
    plant.lose_rows(NodeId(2));
    let short_before = plant.world.cluster().short_replicas();

    let stopped = plant.resume().await.wait().await.unwrap_err();
    plant.world.advance(30 * MINUTE);

    assert_eq!(stopped.reason(), Some(StopReason::Suspended));
    assert!(!plant.is_marked(NodeId(4)));
    assert_eq!(plant.world.cluster().short_replicas(), short_before);
    plant.rewrite_and_resume(&stopped).await;
}

#[tokio::test(start_paused = true)]
async fn resumed_scale_out_starts_no_node_until_the_rows_are_rewritten() {
    let plant = Plant::with_members(3).await;
    plant.crash_between_two_joins().await;
    plant.lose_rows(NodeId(2));

    let stopped = plant.resume().await.wait().await.unwrap_err();

    assert_eq!(plant.world.node_on("n10"), None);
    plant.rewrite_and_resume(&stopped).await;
}

#[tokio::test(start_paused = true)]
async fn paused_scale_out_keeps_balancing_off_until_the_rows_are_rewritten() {
    let plant = Plant::with_members(3).await;
    let operation = plant.start(Change::add(["n9"]).await_balance(true)).await;
    let mut events = operation.events();
    while operation.ledger().plan.steps[operation.ledger().cursor] != Step::AwaitBalance {
        events.next().await.unwrap();
    }
    operation.suspend_at(jiff::Timestamp::MIN).unwrap();
    operation.wait().await.unwrap_err();
    plant.lose_rows(NodeId(2));

    let stopped = plant.resume().await.wait().await.unwrap_err();

    assert_eq!(plant.world.cluster().setting("kv.allocator.ts_consider_rebalance.enabled"), Some("false"));
    plant.rewrite_and_resume(&stopped).await;
}

#[tokio::test(start_paused = true)]
async fn node_that_the_guard_has_recommissioned_is_not_marked_beside_a_member_that_returns_short() {
    let plant = Plant::with_members(5).await;
    let is_marked =
        |model: &Model| model.membership_status(NodeId(5)) == Some(MembershipStatus::Decommissioning);
    plant.world.when(is_marked, |model| assert!(model.kill_node(&SimHost::numbered(2).address)));

    let operation = plant.start(Change::remove(["n5"])).await;
    let mut events = operation.events();
    while operation.ledger().withdrawn.is_empty() {
        events.next().await.unwrap();
    }
    plant.lose_rows(NodeId(2));
    plant.world.restart("n2");

    let stopped = operation.wait().await.unwrap_err();
    assert!(!plant.is_marked(NodeId(5)), "{stopped}");
    plant.rewrite_and_resume(&stopped).await;
}

#[tokio::test(start_paused = true)]
async fn power_cut_between_the_comparison_and_the_next_mark_voids_the_comparison() {
    let plant = Plant::with_members(5).await;
    let is_marked =
        |model: &Model| model.membership_status(NodeId(5)) == Some(MembershipStatus::Decommissioning);
    plant.world.when(is_marked, |model| assert!(model.kill_node(&SimHost::numbered(3).address)));

    let operation = plant.start(Change::remove(["n5"])).await;
    let mut events = operation.events();
    while operation.ledger().withdrawn.is_empty() {
        events.next().await.unwrap();
    }
    plant.world.restart("n3");
    while !format!("{:?}", events.next().await.unwrap()).contains("can still take over") {}
    plant.cut_power_of("n2", NodeId(2));

    let stopped = operation.wait().await.unwrap_err();
    assert!(!plant.is_marked(NodeId(5)), "{stopped}");
    plant.rewrite_and_resume(&stopped).await;
}

#[tokio::test(start_paused = true)]
async fn old_release_is_undone_and_then_plans_the_cure() {
    let plant = Plant::on(World::started_with(Config::release("V3.0.1"), StartMode::MultiReplica, 4)).await;
    plant.pause_scale_in(Change::remove(["n4"]), NodeId(4)).await;
    plant.lose_rows(NodeId(2));

    let stopped = plant.resume().await.wait().await.unwrap_err();
    let Cure::Person(advice) = &stopped.outlook().cures[0] else { panic!("{stopped}") };
    assert!(advice.starts_with("undo this operation"), "{advice}");

    plant.cluster.operation(stopped.id()).await.unwrap().undo().await.unwrap();
    assert_eq!(
        plant.world.cluster().stored_setting("kv.allocator.ts_consider_rebalance.enabled"),
        Some("false")
    );

    let refusal = plant.cluster.plan_within(Change::remove(["n4"]), 10 * MINUTE).await.unwrap_err();
    let Cure::Plan(cure) = refusal.cures().remove(0) else { panic!("{refusal}") };
    plant.start(cure).await.wait().await.unwrap();
    assert_eq!(plant.world.cluster().short_replicas(), []);
}

#[tokio::test(start_paused = true)]
async fn choice_to_ignore_and_the_cure_hold_after_a_pause() {
    let ignoring = (Change::remove(["n4"]).short_replicas(ShortReplicas::Ignore), NodeId(4), 4);
    let curing = (without_balancing(Change::replace(["n2"], ["n9"])), NodeId(2), 3);
    for (change, leaving, members) in [ignoring, curing] {
        let plant = Plant::with_members(members).await;
        plant.lose_rows(NodeId(2));
        plant.pause_scale_in(change, leaving).await;

        // This service would refuse to plan either change.
        let service =
            ClusterBuilder::simulated(&plant.world).refuse(&["replica-rows"]).build().await.unwrap();
        let operation = service.unfinished().await.unwrap().remove(0).resume().await.unwrap();

        operation.wait().await.unwrap();
        assert_eq!(plant.world.cluster().replica_count(leaving), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn paused_cure_stops_if_another_node_has_lost_rows() {
    let plant = Plant::with_members(4).await;
    plant.lose_rows(NodeId(4));
    plant.pause_scale_in(Change::remove(["n4"]), NodeId(4)).await;
    plant.lose_rows(NodeId(2));

    let stopped = plant.resume().await.wait().await.unwrap_err();

    plant.rewrite_and_resume(&stopped).await;
}

#[tokio::test(start_paused = true)]
async fn open_suspicion_stops_a_resume_until_a_count_refutes_it() {
    let plant = Plant::with_members(3).await;
    plant.crash_between_two_joins().await;
    plant.lose_rows(NodeId(2));
    plant.counter.set(Counting::FailsAfter(2 * RANGES));

    let stopped = plant.resume().await.wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::GateClosed));
    assert_eq!(plant.warned_in_history().await, [].into());

    rewrite_rows(&plant.world);
    plant.counter.set(Counting::Works);
    plant.resume().await.wait().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn resume_starts_no_node_while_a_killed_rewrite_has_left_its_setting_on() {
    let plant = Plant::with_members(3).await;
    plant.crash_between_two_joins().await;
    plant.world.cluster().set_setting(FOLLOWER_READS, "0.000001").unwrap();

    let stopped = plant.resume().await.wait().await.unwrap_err();

    assert!(stopped.to_string().contains(FOLLOWER_READS), "{stopped}");
    assert_eq!(plant.world.node_on("n10"), None);
}
