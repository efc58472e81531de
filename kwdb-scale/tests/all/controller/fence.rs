//! When the controller fences a machine: it switches the machine off, so that its lost node cannot return.

use std::sync::Arc;

use kwdb_scale::controller::{Alert, Decision, Objection};
use kwdb_scale::core::fact::Fact;
use kwdb_scale::core::ports::{
    HostFacts, NodeLifecycle, PortError, Ports, ProcessState, StartNode, StartOutcome, StopNode,
};
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Config, Link, SimHost, World};
use kwdb_scale::{ClusterBuilder, ErrorReason, HostName, NodeId, async_trait};

use super::{HOUR, MINUTE, Scene, UNTIL_LOST, controller_of};
use crate::short_replicas::{RowCounter, create_time_series_table, ignore_progress};
use crate::switches::Switches as _;

impl Scene {
    fn objection(&self) -> &Objection {
        match self.controller.alerts() {
            [Alert::NotFenced { objection, .. }] => objection,
            others => panic!("{others:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn machine_is_fenced_only_if_a_majority_confirms_that_its_node_is_down() {
    // The controller cannot reach n4, so only two of the four members can confirm that n3 is down.
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.world.kill("n3");
    scene.world.cluster().cut(Link::Node(SimHost::numbered(4).address));
    assert_eq!(scene.run_until_a_round_fails().await.reason(), Some(ErrorReason::MembersDisagree));
    assert_eq!(scene.fenced_hosts(), "");

    // Now three members confirm it, so the spare n5 replaces n3.
    scene.world.heal();
    scene.run_for(5 * MINUTE).await;
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n5");
}

/// One of the nodes may have been fenced, and must then stay off.
#[test]
fn alert_for_several_down_nodes_does_not_advise_a_restart() {
    let text = Alert::SeveralDown(vec![NodeId(3), NodeId(4)]).to_string();
    assert!(text.contains("leave a node off if it is being removed or replaced"), "{text}");
    assert!(!text.contains("restart"), "{text}");
}

/// The machine of a dead node may still be needed for its repair, for example because it has the key of the
/// CA. The check `gone-needed` warns of that.
#[tokio::test]
async fn machine_that_the_plan_needs_is_not_fenced() {
    let mut scene = Scene::four_members_and_two_spares().await;
    // A custom check gives that warning here.
    let warning = kwdb_scale::Finding::new("gone-needed", kwdb_scale::Severity::Warn, "keep n3 on");
    let builder = ClusterBuilder::simulated(&scene.world).check(move |_, _| vec![warning.clone()]);
    scene.controller = controller_of(&builder.build().await.unwrap(), &scene.site);

    scene.world.kill("n3");
    assert_eq!(scene.run_until_a_round_fails().await.reason(), Some(ErrorReason::FenceRefused));
    assert!(matches!(scene.objection(), Objection::Needed(_)));
    assert_eq!(scene.fenced_hosts(), "");
}

impl Scene {
    /// Suspends the process on the host with this number, as SIGSTOP would.
    fn freeze_node(&self, host: u16) {
        self.world.cluster().freeze(&SimHost::numbered(host).address);
    }

    fn let_next_fence_kill(&self, host: &'static str) {
        let world = self.world.clone();
        self.site.state().after_fence = Some(Box::new(move || assert!(world.kill(host))));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn running_node_is_fenced_but_only_one_in_seven_days() {
    let mut scene = Scene::four_members_and_two_spares().await;
    // n3 is cut off, but runs until its fence ends it after an hour. The spare n5 replaces it.
    scene.let_next_fence_kill("n3");
    scene.world.cut_off("n3");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    assert_eq!(scene.alert_log(), "");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n5");

    // The seven days are counted from the journals, so a restart does not reset them.
    let seven_days = 7 * 24 * HOUR;
    scene.world.advance(seven_days - 2 * HOUR);
    scene.restart_controller();

    // A frozen node still runs, like one that is cut off. n2 is lost just within the seven days.
    scene.let_next_fence_kill("n2");
    scene.freeze_node(2);
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    assert_eq!(*scene.objection(), Objection::RecentFence(NodeId(3)));

    // Once the seven days are over, n2 is fenced too, and n6 replaces it.
    scene.run_for(2 * HOUR).await;
    assert_eq!(scene.alert_log(), "raised `not-fenced`, cleared `not-fenced`");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n4 n5 n6");
}

#[tokio::test(start_paused = true)]
async fn running_node_is_not_fenced_if_its_repair_would_lose_a_zone() {
    // n3 is the only member of zone c, and the spares are in the zones a and b.
    let mut scene = Scene::with_spares_in_zones("ab").await;
    // Every write is synced at once, so no rows are at risk.
    scene.world.cluster().set_setting("ts.raft_log.sync_period", "0s").unwrap();

    scene.world.cut_off("n3");
    scene.run_for(UNTIL_LOST + 5 * MINUTE).await;
    assert!(matches!(scene.objection(), Objection::Risky(finding) if finding.check == "locality-kept"));
    assert_eq!(scene.fenced_hosts(), "");

    // A person ends the node, as the alert advises. The first spare then replaces it.
    scene.world.kill("n3");
    scene.run_for(20 * MINUTE).await;
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n5");
}

#[tokio::test(start_paused = true)]
async fn running_node_is_not_fenced_if_it_may_have_the_only_copy_of_recent_rows() {
    // The spare is in the same zone as n3, so no zone is at risk.
    let mut scene = Scene::with_spares_in_zones("c").await;
    // Time-series writes reach the disks only every 10 s.
    scene.world.cluster().set_setting("ts.raft_log.sync_period", "10s").unwrap();

    scene.world.cut_off("n3");
    scene.run_for(UNTIL_LOST + 5 * MINUTE).await;
    assert!(matches!(scene.objection(), Objection::Risky(finding) if finding.check == "gone-last-copy"));
    assert_eq!(scene.fenced_hosts(), "");

    // A person ends the node, as the alert advises. The first spare then replaces it.
    scene.world.kill("n3");
    scene.run_for(20 * MINUTE).await;
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n5");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn fence_that_leaves_the_node_running_is_named_and_not_repeated() {
    // The test's fence reports success, but switches nothing off.
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.world.cut_off("n3");
    scene.run_for(UNTIL_LOST + 20 * MINUTE).await;
    assert_eq!(scene.fenced_hosts(), "n3");
    assert_eq!(scene.alert_log(), "raised `fence-failed`");
    assert_eq!(scene.count_operations().await, 0);

    // A person ends the node, so the repair goes ahead.
    scene.world.kill("n3");
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);
    assert_eq!(scene.alert_log(), "raised `fence-failed`, cleared `fence-failed`");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn machine_that_is_lost_during_its_removal_is_fenced_after_an_hour() {
    let mut scene = Scene::four_members_and_two_spares().await;
    scene.unlist("n4");

    // The machine of n4 is lost as soon as its node is empty.
    let address = SimHost::numbered(4).address;
    scene.world.when(
        |model| model.replica_count(NodeId(4)) == 0,
        move |model| {
            model.kill_node(&address);
            model.cut(Link::Host(address));
        },
    );

    // The removal begins only after ten minutes off the list, so the hour of silence is not over yet.
    scene.run_for(UNTIL_LOST + 5 * MINUTE).await;
    assert_eq!(scene.fenced_hosts(), "");
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);
    assert_eq!(scene.fenced_hosts(), "n4");
    assert_eq!(scene.alert_log(), "");
}

impl Scene {
    pub(super) async fn restart_with_spy_on_row_counts(&mut self) -> Arc<RowCounter> {
        let spy = RowCounter::new(&self.world);
        let shared = spy.clone();
        self.restart_with_ports(move |ports| Ports { facts: shared.clone(), ..ports }).await;
        spy
    }
}

#[tokio::test(start_paused = true)]
async fn controller_counts_no_rows_before_a_node_counts_as_lost() {
    let mut scene = Scene::four_members_and_two_spares().await;
    create_time_series_table(&scene.world);
    let spy = scene.restart_with_spy_on_row_counts().await;

    scene.world.cut_off("n3");
    scene.run_for(UNTIL_LOST - 10 * MINUTE).await;
    assert_eq!(spy.take_counts().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn planning_a_repair_compares_rows_once_and_not_for_each_spare() {
    let mut scene = Scene::four_members_and_two_spares().await;
    create_time_series_table(&scene.world);
    let spy = scene.restart_with_spy_on_row_counts().await;
    scene.world.cut_off("n3");
    scene.run_for(UNTIL_LOST - 10 * MINUTE).await;

    // n2 loses rows, so the controller plans the repair of n3 but does not run it.
    scene.world.cluster().lose_rows(NodeId(2));
    assert_eq!(scene.run_until_a_round_fails().await.reason(), Some(ErrorReason::FenceRefused));
    assert!(matches!(scene.objection(), Objection::Risky(finding) if finding.check == "replica-rows"));
    let queries_for_planning = spy.take_counts().len();

    let comparison = scene.cluster.compare_rows(ignore_progress).await.unwrap();
    let queries_for_one_comparison = spy.take_counts().len();
    assert!(comparison.finding.is_some());
    assert_eq!(queries_for_planning, queries_for_one_comparison);
}

#[tokio::test(start_paused = true)]
async fn running_node_is_not_fenced_if_another_lacks_rows() {
    let mut scene = Scene::four_members_and_two_spares().await;
    // The cluster gets a time-series table.
    create_time_series_table(&scene.world);
    scene.world.cut_off("n3");
    scene.run_for(UNTIL_LOST - 10 * MINUTE).await;

    // The replicas on n2 become short of rows, so those on the running n3 may be needed.
    scene.world.cluster().lose_rows(NodeId(2));
    assert_eq!(scene.run_until_a_round_fails().await.reason(), Some(ErrorReason::FenceRefused));
    assert!(matches!(scene.objection(), Objection::Risky(finding) if finding.check == "replica-rows"));
}

#[tokio::test(start_paused = true)]
async fn addition_is_refused_for_missing_rows_even_if_the_service_asks_to_ignore_them() {
    let mut scene = Scene::four_members_and_two_spares().await;
    // The replicas of a time-series table on n2 become short of rows.
    create_time_series_table(&scene.world);
    scene.world.cluster().lose_rows(NodeId(2));

    scene.list_as_member("n7");
    let error = scene.run_until_a_round_fails().await;

    let kwdb_scale::Error::Refused(refusal) = error else { panic!("{error}") };
    assert!(refusal.reasons().any(|finding| finding.check == "replica-rows"), "{refusal}");
    assert_eq!(scene.count_operations().await, 0);
}

#[derive(Debug)]
struct N2AnswersForN3(Arc<dyn NodeLifecycle>);

#[async_trait]
impl NodeLifecycle for N2AnswersForN3 {
    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        if host.as_str() != "n3" {
            return self.0.inspect(host).await;
        }

        let mut facts = self.0.inspect(&"n2".into()).await?;
        facts.host = host.clone();
        facts.stores.first_mut().unwrap().advertised = Fact::Known(Some("192.0.2.2:26257".into()));
        facts.machine = Some(Box::new(crate::machine::machine("/data")));
        Ok(facts)
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        self.0.start(node).await
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        self.0.drain(node).await
    }

    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.0.stop(node).await
    }

    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        self.0.process(node).await
    }
}

fn four_members_and_a_spare_on_separate_machines() -> World {
    let host = |n| SimHost { address: format!("192.0.2.{n}:26257").as_str().into(), ..SimHost::numbered(n) };
    let world = World::new(Config::default());
    world.start_all(&StartMode::MultiReplica, (1..=4).map(host).collect());
    world.add_host(host(5));
    world.advance(10 * MINUTE);
    world
}

async fn scene_where_inspecting_n3_reaches_n2(sync_period: &str) -> Scene {
    let world = four_members_and_a_spare_on_separate_machines();
    world.cluster().set_setting("ts.raft_log.sync_period", sync_period).unwrap();

    let mut scene = Scene::listing_n1_to_n4(world).await;
    scene
        .restart_with_ports(|ports| Ports { lifecycle: Arc::new(N2AnswersForN3(ports.lifecycle)), ..ports })
        .await;
    scene
}

/// The controller inspects a host to learn if its node still runs. If it reaches another machine, it must
/// assume that the node does.
#[tokio::test(start_paused = true)]
async fn dead_node_whose_host_cannot_be_verified_is_fenced_if_no_rows_are_at_risk() {
    // Time-series writes reach the disks at once, so the fence is safe even if n3 still runs.
    let sync_period = "0s";
    let mut scene = scene_where_inspecting_n3_reaches_n2(sync_period).await;

    scene.world.kill("n3");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;

    assert_eq!(scene.fenced_hosts(), "n3");
    assert_eq!(scene.alert_log(), "");
}

/// The controller inspects a host to learn if its node still runs. If it reaches another machine, it must
/// assume that the node does.
#[tokio::test(start_paused = true)]
async fn dead_node_whose_host_cannot_be_verified_is_not_fenced_if_rows_are_at_risk() {
    // Time-series writes reach the disks only every 10 s. A running node may then have the only copy of
    // recent rows, and is not fenced.
    let sync_period = "10s";
    let mut scene = scene_where_inspecting_n3_reaches_n2(sync_period).await;

    scene.world.kill("n3");
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;

    assert_eq!(scene.fenced_hosts(), "");
    assert_eq!(scene.alert_log(), "raised `not-fenced`");
}

/// A fenced node boots again before its repair has decommissioned it. If it then dies a second time, it must
/// be down for another hour, and is fenced again.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn fenced_node_that_returns_and_dies_again_needs_a_second_fence() {
    let mut scene = Scene::three_members_and_one_spare().await;

    // The fenced n3 boots again just when its spare starts.
    let boot = SimHost::numbered(3).node_start(StartMode::MultiReplica, vec![SimHost::numbered(1).address]);
    scene.world.kill("n3");
    scene
        .world
        .when(|model| model.listening(&SimHost::numbered(5).address), |model| drop(model.start_node(boot)));
    scene.run_for(UNTIL_LOST + 10 * MINUTE).await;
    // The repair must not remove a node that has returned, so the alert advises an undo.
    assert!(matches!(scene.controller.alerts(), [alert] if alert.to_string().contains("--undo")));

    scene.world.kill("n3");
    // The second outage has not lasted an hour yet, so there is still only the first fence.
    scene.run_for(UNTIL_LOST - 10 * MINUTE).await;
    assert_eq!(scene.fenced_hosts(), "n3");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n5");

    // The controller fences at most one machine a day.
    scene.world.advance(24 * HOUR);
    assert_eq!(scene.run_for(HOUR).await, Decision::Nothing);
    assert_eq!(scene.fenced_hosts(), "n3 n3", "n3 was fenced twice");
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n5");
}

#[tokio::test(start_paused = true)]
async fn failed_fence_of_one_node_blocks_the_fence_of_another() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The controller tries to fence the cut-off n3, but n3 keeps running. So no repair follows, and no
    // journal records the attempt.
    scene.world.cut_off("n3");
    assert_eq!(scene.run_until_a_round_fails().await.reason(), Some(ErrorReason::FenceFailed));

    // Later, n2 is cut off. It is not fenced, because the attempt on node 3 was less than seven days ago.
    scene.world.heal();
    scene.world.advance(25 * HOUR);
    scene.world.cut_off("n2");
    scene.run_until_a_round_fails().await;
    assert_eq!(*scene.objection(), Objection::RecentFence(NodeId(3)));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn fence_whose_repair_never_began_uses_up_the_budget_of_the_day() {
    let mut scene = Scene::four_members_and_two_spares().await;
    let world = scene.world.clone();
    let store = scene.store.connect();
    let fail_store = move || store.fail_during(world.now()..world.now() + 10 * MINUTE);
    scene.site.state().after_fence = Some(Box::new(fail_store));

    scene.world.kill("n2");
    scene.run_until_a_round_fails().await;
    assert!(scene.world.restart("n2"));
    scene.run_for(HOUR).await;
    assert_eq!(scene.count_operations().await, 0);

    scene.world.kill("n3");
    assert_eq!(scene.run_for(2 * HOUR).await, Decision::CallPerson(Alert::TooManyRepairs("n3".into())));
    assert_eq!(scene.fenced_hosts(), "n2");
}
