//! Warnings, errors and the status, as a service sees them.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kwdb_scale::core::execute::{End, StopReason};
use kwdb_scale::core::ports::{PortErrorKind, Ports};
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Call, Config, Fault, Faulty, SimHost, TableSpec, Which, World};
use kwdb_scale::{
    Change, Cluster, ClusterBuilder, ClusterSpec, Hook, HookNode, HookResult, Hooks, HostSpec, NodeId,
    Operation, Recommission, Secure, Warning, WarningKind, async_trait,
};
use kwdb_scale_sim::model::{Cluster as Model, MembershipStatus};
use serde_json::json;

use crate::large::{PATIENCE, until};
use crate::service::Log;
use crate::stalls::early_stall;
use crate::suspend::newest;

#[derive(Default)]
struct FailsOnce {
    has_failed: AtomicBool,
}

#[async_trait]
impl Hooks for FailsOnce {
    async fn leaving(&self, _: &HookNode) -> HookResult {
        if self.has_failed.swap(true, Ordering::Relaxed) { Ok(()) } else { Err("503".into()) }
    }
}

async fn start_with_hook_that_fails_once(world: &World, change: Change) -> (Cluster, Operation) {
    let cluster =
        ClusterBuilder::simulated(world).hooks(Arc::new(FailsOnce::default())).build().await.unwrap();
    let plan = cluster.plan_within(change, PATIENCE).await.unwrap();
    let operation = cluster.start(plan).await.unwrap();
    (cluster, operation)
}

fn kinds(warnings: &[Warning]) -> Vec<WarningKind> {
    warnings.iter().map(|warning| warning.kind).collect()
}

/// A failed hook does not stop a repair, but causes a warning.
#[tokio::test]
async fn warning_of_a_failed_hook_survives_a_shutdown() {
    let world = World::started(4);
    world.kill("n4");
    let (cluster, operation) = start_with_hook_that_fails_once(&world, Change::remove(["n4"]).gone()).await;

    until(&operation, |now| !now.warnings.is_empty()).await;
    let warnings = operation.shutdown().await.unwrap_err().warnings().to_vec();
    assert_eq!(kinds(&warnings), [WarningKind::HookFailed]);
    assert_eq!((warnings[0].node, warnings[0].hook), (Some(NodeId(4)), Some(Hook::Leaving)));

    let proof = cluster.resume(&newest(&cluster).await).await.unwrap().wait().await.unwrap();
    assert_eq!(proof.warnings(), warnings);
    let status = json!(cluster.status().await.unwrap());
    assert_eq!(status["last"]["result"], "done");
    assert_eq!(status["last"]["warnings"], json!(warnings));
}

#[tokio::test]
async fn warning_of_a_failed_hook_is_not_logged_again_by_a_resume() {
    let (log, _guard) = Log::capture(tracing::Level::WARN);
    let world = World::started(4);
    world.kill("n4");
    let (cluster, operation) = start_with_hook_that_fails_once(&world, Change::remove(["n4"]).gone()).await;
    until(&operation, |now| !now.warnings.is_empty()).await;

    operation.shutdown().await.unwrap_err();
    cluster.resume(&newest(&cluster).await).await.unwrap().wait().await.unwrap();
    cluster.status().await.unwrap();

    let text = log.text();
    assert_eq!(text.lines().count(), 1, "{text}");
    assert!(text.contains("kind=HookFailed node=4 hook=leaving"), "{text}");
    assert!(text.contains(r#"cluster="simulation""#), "{text}");
}

#[tokio::test]
async fn successful_resume_clears_the_warnings_of_a_stopped_operation() {
    let (log, _guard) = Log::capture(tracing::Level::WARN);
    let world = World::started(4);
    let (cluster, operation) = start_with_hook_that_fails_once(&world, Change::remove(["n4"])).await;

    // Schedule a pause for tomorrow. The failed hook stops the operation long before that, so it also warns
    // that the pause will not happen.
    operation.suspend_at(world.now() + Duration::from_hours(24)).unwrap();

    let stopped = operation.wait().await.unwrap_err();
    assert_eq!(kinds(stopped.warnings()), [WarningKind::HookFailed, WarningKind::PauseMissed]);
    assert!(log.text().contains("reason=Hook"), "{}", log.text());

    let proof = cluster.resume(&newest(&cluster).await).await.unwrap().wait().await.unwrap();
    assert_eq!(proof.warnings(), []);
}

/// If a member fails while five shrink to four, the operation's guard recommissions the leaving node.
#[tokio::test]
#[ignore = "slow"]
async fn recommission_by_the_guard_is_a_warning() {
    let world = World::started(5);
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan_within(Change::remove(["n5"]), PATIENCE).await.unwrap();
    let operation = cluster.start(plan).await.unwrap();

    let emptying_step = 2;
    until(&operation, |now| now.step == emptying_step).await;
    world.kill("n2");

    let stopped = operation.wait().await.unwrap_err();
    let warning = stopped.warnings().iter().find(|warning| warning.kind == WarningKind::Recommissioned);
    assert_eq!(warning.unwrap().node, Some(NodeId(5)));
}

#[tokio::test]
async fn refusal_for_too_few_remaining_members_is_not_transient() {
    let cluster = Cluster::simulated(&World::started(4));

    assert!(!cluster.plan(Change::remove(["n3", "n4"])).await.unwrap_err().is_transient());
}

#[tokio::test]
async fn refusal_to_remove_a_node_that_has_just_died_is_transient() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);

    // A node that has just died still counts as live for some seconds.
    world.kill("n4");
    let repair = Change::remove(["n4"]).gone();
    assert!(cluster.plan(repair).await.unwrap_err().is_transient());
}

async fn planned_repair() -> (Cluster, kwdb_scale::Plan) {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    world.kill("n4");

    let repair = Change::remove(["n4"]).gone();
    let plan = cluster.plan_within(repair, PATIENCE).await.unwrap();
    (cluster, plan)
}

#[tokio::test]
async fn plan_of_a_repair_says_that_it_cannot_be_paused() {
    let (_, plan) = planned_repair().await;

    assert_eq!(kwdb_scale::Operation::may_pause(&plan).unwrap_err().to_json()["reason"], "cannot_pause");
}

#[tokio::test]
async fn error_of_a_start_while_an_operation_runs_is_transient() {
    let (cluster, plan) = planned_repair().await;
    cluster.start(plan.clone()).await.unwrap();

    // A second start only has to wait for the lock.
    assert!(cluster.start(plan).await.unwrap_err().is_transient());
}

async fn stopped_removal_of_n4_and_n5() -> (Cluster, Operation) {
    let world = World::started(5);
    let (cluster, operation) = start_with_hook_that_fails_once(&world, Change::remove(["n4", "n5"])).await;

    // The failing hook stops the operation while both nodes are marked.
    operation.wait().await.unwrap_err();
    (cluster, operation)
}

#[tokio::test]
async fn recommission_of_only_one_leaving_node_would_strand_the_operation() {
    let (cluster, operation) = stopped_removal_of_n4_and_n5().await;

    // A stranded operation is neither undone nor resumable.
    let partial = Recommission::plan(&cluster, ["n4"]).await.unwrap();
    assert_eq!(partial.strands().unwrap().id(), operation.id());
}

#[tokio::test]
async fn recommission_of_all_leaving_nodes_undoes_the_operation() {
    let (cluster, _operation) = stopped_removal_of_n4_and_n5().await;

    // It does no harm to name n1 too, which is not leaving.
    let result = Recommission::plan(&cluster, ["n1", "n4", "n5"]).await.unwrap().run().await.unwrap();
    assert_eq!(result.recommissioned, [NodeId(4), NodeId(5)]);
    assert_eq!(result.not_marked, [NodeId(1)]);
    assert_eq!(newest(&cluster).await.state(), kwdb_scale::State::Undone);
}

async fn unreachable_insecure_cluster_with_credentials(dir: &Path) -> Cluster {
    let spec = ClusterSpec::insecure("north", [HostSpec::local("n1", "127.0.0.1:1")]);
    Cluster::builder(spec).directory(dir).credentials(Secure::ca_pem("")).build().await.unwrap()
}

#[tokio::test]
async fn connection_error_says_why_the_credentials_are_unused() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = unreachable_insecure_cluster_with_credentials(dir.path()).await;

    let error = cluster.status().await.unwrap_err().to_string();
    let why_credentials_are_unused = "secure = false";
    assert!(error.contains(why_credentials_are_unused), "{error}");
}

#[tokio::test]
async fn status_has_a_finding_for_unused_credentials() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = unreachable_insecure_cluster_with_credentials(dir.path()).await;

    // A status needs an observation, which is borrowed from a simulated cluster.
    let observation = Cluster::simulated(&World::started(3)).observe().await.unwrap();
    let findings = cluster.status_of(&observation).await.findings;
    assert!(findings.iter().any(|finding| finding.check == "configuration"), "{findings:?}");
}

#[tokio::test]
async fn scale_out_that_moves_nothing_is_a_warning() {
    // The table fills 7.5 of each member's 8 GiB. That is above the 92.5 % up to which KWDB balances.
    let disks = Config { store_capacity: 8 << 30, store_foreign: 0, ..Config::default() };
    let world = World::started_with(disks, StartMode::MultiReplica, 3);
    world.add_host(SimHost::numbered(4));
    let table = TableSpec { bytes_per_range: 64 << 20, ..TableSpec::new("shop", "orders", 120) };
    world.cluster().create_table(table).unwrap();
    world.advance(Duration::from_secs(120));

    let cluster = Cluster::simulated(&world);
    let operation = cluster.start(cluster.plan(Change::add(["n4"])).await.unwrap()).await.unwrap();
    assert_eq!(operation.wait().await.unwrap().warnings()[0].kind, WarningKind::NotBalanced);
}

#[tokio::test(start_paused = true)]
async fn events_of_a_crashed_operation_end() {
    let cluster = Cluster::simulated(&World::started(4));
    let operation = cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap();
    cluster.simulate_crash().await;

    let mut events = operation.events();
    let read_all = async { while events.next().await.is_some() {} };
    assert!(tokio::time::timeout(Duration::from_secs(60), read_all).await.is_ok());
}

/// Starts to remove n5 of five nodes. n3 dies at the mark, and every recommission fails.
async fn remove_n5_while_n3_dies_and_recommissions_fail(error: PortErrorKind) -> Operation {
    let world = World::started(5);
    let is_marked =
        |model: &Model| model.membership_status(NodeId(5)) == Some(MembershipStatus::Decommissioning);
    world.when(is_marked, |model| {
        model.kill_node(&SimHost::numbered(3).address);
    });

    let control = Faulty::new(&world, Arc::new(world.control()));
    let control = Arc::new(control.with(Call::Recommission, Which::All, Fault::Fail(error)));
    let builder = ClusterBuilder::simulated(&world).ports(move |ports| Ports {
        control: control.clone(),
        queue: None,
        ..ports
    });
    let cluster = builder.policy(early_stall()).build().await.unwrap();

    let plan = cluster.plan_within(Change::remove(["n5"]), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap()
}

/// n3 dies while five members shrink to four, so the operation's guard tries to recommission the leaving n5.
/// Its calls time out until it gives up.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn pause_is_missed_if_the_leaving_node_cannot_be_recommissioned() {
    let operation = remove_n5_while_n3_dies_and_recommissions_fail(PortErrorKind::Deadline).await;
    until(&operation, |now| kinds(&now.warnings).contains(&WarningKind::RecommissionFailed)).await;

    // A pause would have to recommission n5 too. It does not try, so the operation stops without being
    // paused.
    operation.suspend_at(jiff::Timestamp::MIN).unwrap();
    let stopped = operation.wait().await.unwrap_err();

    // `GateClosed` means that the cluster does not meet the conditions for continuing.
    assert!(
        matches!(stopped.end(), End::Stopped(stop) if stop.reason == StopReason::GateClosed),
        "{stopped}"
    );
    assert!(kinds(stopped.warnings()).contains(&WarningKind::PauseMissed));
    assert_eq!(operation.ledger().suspended, None);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn recommission_that_keeps_failing_causes_one_warning() {
    // The death of n3 makes the guard try to clear the mark of n5.
    let operation = remove_n5_while_n3_dies_and_recommissions_fail(PortErrorKind::Denied).await;

    let stopped = operation.wait().await.unwrap_err();

    let failures =
        stopped.warnings().iter().filter(|warning| warning.kind == WarningKind::RecommissionFailed);
    assert_eq!(Vec::from_iter(failures.map(|warning| warning.node)), [Some(NodeId(5))]);
    assert_eq!(stopped.outlook().marked, [NodeId(5)], "the stop must report that n5 is still marked");
}
