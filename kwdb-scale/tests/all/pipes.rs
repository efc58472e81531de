//! Changes of a cluster that has a pipe, or a job of an unknown type.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use kwdb_scale::core::execute::StopReason;
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{
    Change, Cluster, ClusterBuilder, HookNode, HookResult, Hooks, NodeId, StopRequest, Untested, WarningKind,
};

use crate::large::until_replicas_move;
use crate::releases::refusal_by;

const PATIENCE: Duration = Duration::from_secs(600);

fn site_with_pipe_on(node: u32, catches_up: bool) -> (World, Cluster) {
    let world = World::started(4);
    world.add_host(SimHost::numbered(5));
    world.cluster().run_pipe_on("p", NodeId(node), catches_up);
    let cluster = Cluster::simulated(&world);
    (world, cluster)
}

#[tokio::test(start_paused = true)]
async fn node_that_runs_a_pipe_is_neither_removed_nor_stopped_until_the_job_has_moved() {
    let (world, cluster) = site_with_pipe_on(4, false);

    let finding = refusal_by("streams", cluster.plan_within(Change::remove(["n4"]), PATIENCE).await);
    assert!(finding.message.contains("pipe p runs on node 4"), "{finding:?}");
    assert!(
        finding.cure.unwrap().contains(r#"ALTER PIPE "p" SET OPTIONS (enable='on', ignore_history='off');"#)
    );
    assert!(!cluster.ok_to_stop(["n4"]).await.unwrap().is_yes());
    assert!(cluster.ok_to_stop(["n3"]).await.unwrap().is_yes());

    world.cluster().run_pipe_on("p", NodeId(1), false);
    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();
    assert!(plan.findings.iter().all(|finding| !finding.check.starts_with("streams")), "{plan}");
    let operation = cluster.start(plan).await.unwrap();
    assert!(!operation.wait().await.unwrap().to_string().contains("pipe"));
}

#[tokio::test(start_paused = true)]
async fn cure_first_raises_a_limit_that_would_keep_the_pipe_off() {
    let (world, cluster) = site_with_pipe_on(4, false);
    for (limit, is_raised) in [("2", false), ("1", true)] {
        world.cluster().set_setting("ts.cdc.max_active_number", limit).unwrap();

        let finding = refusal_by("streams", cluster.plan_within(Change::remove(["n4"]), PATIENCE).await);
        let raise = "SET CLUSTER SETTING ts.cdc.max_active_number = 2; ALTER PIPE";
        assert_eq!(finding.cure.unwrap().contains(raise), is_raised, "{limit}");
    }
}

#[tokio::test(start_paused = true)]
async fn pipe_that_catches_up_or_is_off_refuses_nothing() {
    let (world, cluster) = site_with_pipe_on(4, true);

    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();
    assert!(plan.findings.iter().any(|finding| finding.message.contains("would stall")), "{plan}");
    assert!(cluster.ok_to_stop(["n4"]).await.unwrap().is_yes());

    world.cluster().run_pipe_on("p", NodeId(4), false);
    world.cluster().disable_pipe("p");
    cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.map(drop).unwrap();
}

#[tokio::test(start_paused = true)]
async fn removal_stops_if_the_job_moves_to_its_node_meanwhile() {
    let (world, cluster) = site_with_pipe_on(1, false);
    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();
    let operation = cluster.start(plan).await.unwrap();
    until_replicas_move(&operation).await;
    world.cluster().run_pipe_on("p", NodeId(4), false);

    assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::Streams));
    assert_eq!(world.cluster().node_of_pipe("p"), Some(NodeId(4)));

    world.cluster().run_pipe_on("p", NodeId(2), true);
    let resumed = cluster.unfinished().await.unwrap().remove(0).resume().await.unwrap();
    assert!(!resumed.wait().await.unwrap().to_string().contains("may have missed"));
}

#[tokio::test(start_paused = true)]
async fn repair_says_from_when_the_sink_may_lack_rows() {
    let (world, cluster) = site_with_pipe_on(4, false);
    let died_at = world.now();
    world.kill("n4");
    world.advance(Duration::from_secs(120));

    let plan = cluster.plan_within(Change::replace(["n4"], ["n5"]).gone(), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    let history = cluster.history().await.unwrap();
    let warnings = history.operations().next().unwrap().warnings();
    let gap = warnings.iter().find(|warning| warning.kind == WarningKind::StreamGap).unwrap();
    let (_, watermark) = gap.text.split_once("low_watermark='").unwrap();
    let since: Timestamp = format!("{}Z", watermark.split_once('\'').unwrap().0).parse().unwrap();
    let margin = died_at.duration_since(since);
    assert!(margin > SignedDuration::from_secs(10) && margin < SignedDuration::from_mins(2), "{gap:?}");
}

struct Announcements {
    world: World,
    times: Mutex<Vec<Timestamp>>,
}

#[async_trait]
impl Hooks for Announcements {
    async fn joined(&self, _: &HookNode) -> HookResult {
        self.times.lock().unwrap().push(self.world.now());
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn new_node_is_announced_only_when_the_pipes_capture_on_it() {
    let (world, _) = site_with_pipe_on(1, false);
    world.cluster().set_setting("ts.pipe.heartbeat.interval", "40s").unwrap();
    let hooks = Arc::new(Announcements { world: world.clone(), times: Mutex::default() });
    let cluster = ClusterBuilder::simulated(&world).hooks(hooks.clone()).build().await.unwrap();

    let plan = cluster.plan_within(Change::add(["n5"]), PATIENCE).await.unwrap();
    let began = world.now();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    // The job looks for new nodes after five heartbeats, and lets them capture after two more.
    let waited = hooks.times.lock().unwrap()[0].duration_since(began);
    assert!(waited >= SignedDuration::from_secs(7 * 40), "{waited}");
}

#[tokio::test(start_paused = true)]
async fn job_of_an_unknown_type_is_a_risk_only_on_a_node_that_stops() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let job = world.cluster().add_job("TELEPORT", "running", "TELEPORT TABLE t");
    for usual in ["TS TXN", "SCHEMA CHANGE GC", "AUTO CREATE STATS", "SQL SCHEDULE"] {
        let usual = world.cluster().add_job(usual, "running", "");
        world.cluster().run_job_on(usual, NodeId(4));
    }
    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();

    let operation = cluster.start(plan).await.unwrap();
    until_replicas_move(&operation).await;
    world.cluster().run_job_on(job, NodeId(4));
    let stopped = operation.wait().await.unwrap_err();
    assert!(stopped.to_string().contains("--accept jobs-unknown"), "{stopped}");
    operation.undo().await.unwrap();
    world.advance(PATIENCE);

    let finding = refusal_by("jobs-unknown", cluster.plan_within(Change::remove(["n4"]), PATIENCE).await);
    assert!(finding.message.contains("TELEPORT"), "{finding:?}");
    assert_eq!(cluster.ok_to_stop(["n4"]).await.unwrap().untested(), [Untested::Jobs]);
    assert!(cluster.ok_to_stop(StopRequest::new(["n4"]).accept(Untested::Jobs)).await.unwrap().is_yes());

    let plan = cluster.plan_within(Change::remove(["n4"]).accept("jobs-unknown"), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}
