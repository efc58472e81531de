//! The wait of a repair before it marks the dead node, and the "dead time" that it lowers to shorten that
//! wait: `server.time_until_store_dead`.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::execute::{Act, Progress};
use kwdb_scale::core::plan::Step;
use kwdb_scale::core::policy::{READ_ONLY, TIME_UNTIL_DEAD, TS_REBALANCE};
use kwdb_scale::core::ports::{FactSource, PortError, PortErrorKind, Ports};
use kwdb_scale::core::rows::{Answer, Query, RangeKind};
use kwdb_scale::core::topology::Address;
use kwdb_scale::sim::{Call, Fault, Faulty, TableSpec, Which, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Event, Operation, async_trait};

use super::{lose_n3, ranges_on_n3, replace_n3, settled_members, start};
use crate::large::until;

async fn repair_plan_has_finding(cluster: &Cluster, check: &str) -> bool {
    cluster.plan(replace_n3()).await.unwrap().findings.iter().any(|finding| finding.check == check)
}

/// The "dead time" is `server.time_until_store_dead`: how long KWDB waits before it treats a node that is
/// down as dead. A repair lowers it while it runs.
#[tokio::test]
async fn plan_of_a_repair_warns_of_a_dead_time_that_was_left_low() {
    let world = lose_n3(settled_members(4));
    let cluster = Cluster::simulated(&world);

    // Two minutes is the value that a repair sets, so an earlier one seems to have left it behind.
    world.cluster().set_setting(TIME_UNTIL_DEAD, "2m").unwrap();
    assert!(repair_plan_has_finding(&cluster, "dead-time-low").await);

    world.cluster().reset_setting(TIME_UNTIL_DEAD).unwrap();
    assert!(!repair_plan_has_finding(&cluster, "dead-time-low").await);
}

/// The "dead time" is `server.time_until_store_dead`: how long KWDB waits before it treats a node that is
/// down as dead. A repair lowers it while it runs.
#[tokio::test]
async fn plan_of_a_repair_warns_if_the_dead_time_cannot_be_lowered() {
    let world = lose_n3(settled_members(4));
    let cluster = Cluster::simulated(&world);

    // In a read-only cluster, the repair cannot change the setting.
    world.cluster().set_setting(READ_ONLY, "true").unwrap();
    assert!(repair_plan_has_finding(&cluster, "dead-time-fixed").await);

    world.cluster().set_setting(READ_ONLY, "false").unwrap();
    assert!(!repair_plan_has_finding(&cluster, "dead-time-fixed").await);
}

fn dead_time(world: &World) -> String {
    world.cluster().setting(TIME_UNTIL_DEAD).unwrap().to_owned()
}

/// Lets the test run before each query. On a virtual clock, an operation would wait without yielding.
#[derive(Debug)]
struct Yielding(Arc<dyn FactSource>);

/// Returns a handle whose operations let the test run between any two queries.
async fn cluster_that_can_be_watched(world: &World) -> Cluster {
    let wrap = |ports: Ports| Ports { facts: Arc::new(Yielding(ports.facts)), ..ports };
    ClusterBuilder::simulated(world).ports(wrap).build().await.unwrap()
}

#[async_trait]
impl FactSource for Yielding {
    fn seeds(&self) -> Vec<Address> {
        self.0.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        tokio::task::yield_now().await;
        self.0.fetch(gateway, query).await
    }
}

/// Starts the replacement of n3 among four members, and returns when only system ranges wait for the mark.
async fn start_repair_and_assert_tables_move_before_mark(world: &World, cluster: &Cluster) -> Operation {
    let operation = start(cluster, replace_n3()).await;
    until(&operation, |_| ranges_on_n3(world).iter().all(|range| range.database.as_deref() != Some("app")))
        .await;

    assert!(operation.ledger().marked.is_empty());
    assert_eq!(dead_time(world), "2m0s");
    operation
}

async fn plan_with_dead_time(world: &World, change: Change, dead_time: &str) -> kwdb_scale::Plan {
    world.cluster().set_setting(TIME_UNTIL_DEAD, dead_time).unwrap();
    Cluster::simulated(world).plan(change).await.unwrap()
}

fn changes_dead_time(plan: &kwdb_scale::Plan) -> bool {
    // A plan that lowers the setting also restores it.
    plan.steps.contains(&Step::RestoreSetting { name: TIME_UNTIL_DEAD.to_owned() })
}

fn explains_lower_dead_time(plan: &kwdb_scale::Plan) -> bool {
    plan.findings.iter().any(|finding| finding.check == "gone-known")
}

/// A new node learns that n3 is dead only after `server.time_until_store_dead` (the "dead time"). A repair
/// must wait for that if there are at least five nodes, counting the new one.
#[tokio::test]
async fn plan_lowers_the_dead_time_if_the_repair_would_wait_for_it() {
    for members in [4, 5] {
        let world = lose_n3(settled_members(members));

        let plan = plan_with_dead_time(&world, replace_n3(), "30m").await;

        assert!(changes_dead_time(&plan), "{plan}");
        assert!(explains_lower_dead_time(&plan), "{plan}");
    }
}

/// A repair lowers `server.time_until_store_dead` (the "dead time") to two minutes, so that a new node learns
/// sooner that n3 is dead. That matters only for ranges with more than three replicas.
#[tokio::test]
async fn plan_keeps_the_dead_time_if_lowering_it_would_not_help() {
    for (members, change, dead_time) in [
        // In so small a cluster, no range has more than three replicas.
        (3, replace_n3(), "30m"),
        // The dead time is below two minutes already.
        (4, replace_n3(), "90s"),
        // No node joins.
        (5, Change::remove(["n3"]).gone(), "30m"),
    ] {
        let world = lose_n3(settled_members(members));

        let plan = plan_with_dead_time(&world, change, dead_time).await;

        assert!(!changes_dead_time(&plan), "{plan}");
        assert!(!explains_lower_dead_time(&plan), "{plan}");
    }
}

#[tokio::test]
async fn dead_time_that_someone_has_lowered_since_the_plan_is_not_raised() {
    let world = lose_n3(settled_members(4));
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan(replace_n3()).await.unwrap();

    // The plan would lower `server.time_until_store_dead` to two minutes, but someone sets it even lower.
    world.cluster().set_setting(TIME_UNTIL_DEAD, "90s").unwrap();

    let operation = cluster.start(plan).await.unwrap();
    operation.wait().await.unwrap();
    assert!(operation.ledger().saved.is_empty(), "no setting was changed");
}

/// This repair copies some ranges before it marks (decommissions) n3. Others may not be moving yet, so an
/// estimate of the time left would mislead.
#[tokio::test]
async fn no_time_is_estimated_from_the_copies_before_the_mark() {
    let world = lose_n3(settled_members(4));
    let cluster = cluster_that_can_be_watched(&world).await;
    let operation = start(&cluster, replace_n3()).await;

    // Collect the estimate of each report up to the mark.
    let mut estimates = Vec::new();
    let mut events = operation.events();
    while let Some(event) = events.next().await
        && operation.ledger().marked.is_empty()
    {
        if let Event::Progress { progress: Progress::Replicas { eta, .. }, .. } = event {
            estimates.push(eta);
        }
    }
    assert!(estimates.len() > 1, "the test needs several reports: {estimates:?}");
    assert!(estimates.iter().all(Option::is_none), "{estimates:?}");
}

/// This repair marks n3 only when the new node knows that n3 is dead. The ranges of user tables must not wait
/// for that: they get their new replicas first.
#[tokio::test]
async fn user_tables_get_new_replicas_before_the_dead_node_is_marked() {
    let world = settled_members(4);
    let series = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("app", "series", 200) };
    world.cluster().create_table(series).unwrap();
    world.advance(Duration::from_secs(1800));

    // The time-series table must be repaired even though its balancing is off.
    world.cluster().set_setting(TS_REBALANCE, "false").unwrap();
    let world = lose_n3(world);

    let cluster = cluster_that_can_be_watched(&world).await;
    let operation = start_repair_and_assert_tables_move_before_mark(&world, &cluster).await;

    // The repair then finishes safely: no range has dropped a replica that it needs.
    operation.wait().await.unwrap();
    assert_eq!(world.cluster().take_weakened_ranges(), [].into());
}

#[tokio::test]
async fn finished_repair_resets_the_dead_time_that_it_has_lowered() {
    let world = lose_n3(settled_members(4));
    let cluster = cluster_that_can_be_watched(&world).await;
    let operation = start(&cluster, replace_n3()).await;
    until(&operation, |_| dead_time(&world) == "2m0s").await;

    operation.wait().await.unwrap();

    assert_eq!(world.cluster().stored_setting(TIME_UNTIL_DEAD), None);
}

/// The dead n3 returns before its repair has marked it. The repair stops, and restores
/// `server.time_until_store_dead` (the "dead time"). After n3 has died again, a resume lowers it again.
#[tokio::test]
async fn return_before_the_mark_restores_the_dead_time_and_a_resume_lowers_it_again() {
    let world = lose_n3(settled_members(4));
    let cluster = cluster_that_can_be_watched(&world).await;

    // The repair lowers the dead time from its default of 30 minutes to 2, and rebuilds n3's tables
    // elsewhere.
    let operation = start_repair_and_assert_tables_move_before_mark(&world, &cluster).await;

    world.restart("n3");
    let evidence = operation.wait().await.unwrap_err().evidence().join("\n");
    assert!(evidence.contains("replicas of n3 (node 3) were rebuilt elsewhere"), "{evidence}");
    assert_eq!(dead_time(&world), "30m0s");

    world.kill("n3");
    let until_seen_down = Duration::from_secs(20);
    world.advance(until_seen_down);
    let resumed = cluster.unfinished().await.unwrap().remove(0).resume().await.unwrap();
    until(&resumed, |_| dead_time(&world) == "2m0s").await;
    resumed.wait().await.unwrap();
    assert_eq!(dead_time(&world), "30m0s");
}

async fn warnings_until_the_mark(operation: &Operation) -> String {
    let mut warnings = String::new();
    let mut events = operation.events();
    loop {
        let Event::Progress { progress, .. } = events.next().await.unwrap() else { continue };
        match progress {
            Progress::Warning { warning, .. } => warnings.push_str(&warning.text),
            Progress::Acting { act: Act::MarkGone { .. } } => break,
            _ => {}
        }
    }
    warnings
}

/// A repair lowers `server.time_until_store_dead`, so that the new node learns sooner that n3 is dead. Here
/// every change of a setting is denied.
#[tokio::test]
async fn repair_goes_on_with_a_warning_if_the_dead_time_cannot_be_lowered() {
    let world = lose_n3(settled_members(4));
    let denial = Fault::Fail(PortErrorKind::Denied);
    let settings =
        Arc::new(Faulty::new(&world, world.ports().settings).with(Call::SetSetting, Which::All, denial));
    let builder =
        ClusterBuilder::simulated(&world).ports(move |ports| Ports { settings: settings.clone(), ..ports });
    let operation = start(&builder.build().await.unwrap(), replace_n3()).await;

    let warnings = warnings_until_the_mark(&operation).await;

    let most_of_its_ranges = 50;
    assert!(ranges_on_n3(&world).len() > most_of_its_ranges, "the mark must not wait for the copies");
    let denied_statement = "SET CLUSTER SETTING server.time_until_store_dead = '2m0s';";
    assert!(warnings.contains(denied_statement), "{warnings}");
}

async fn start_second_repair_after_stopping_the_first(world: &World) -> (Cluster, Operation) {
    let cluster = cluster_that_can_be_watched(world).await;
    start_repair_and_assert_tables_move_before_mark(world, &cluster).await.stop().await.unwrap_err();

    let second = start(&cluster, Change::replace(["n3"], ["n9"]).gone().await_balance(false)).await;
    until(&second, |_| !second.ledger().started.is_empty()).await;
    (cluster, second)
}

#[tokio::test]
#[ignore = "slow"]
async fn second_repair_restores_the_dead_time_that_the_first_has_lowered() {
    let world = lose_n3(settled_members(4));
    world.cluster().set_setting(TIME_UNTIL_DEAD, "20m").unwrap();
    let (cluster, second) = start_second_repair_after_stopping_the_first(&world).await;
    assert_eq!(dead_time(&world), "2m0s");

    second.wait().await.unwrap();

    assert_eq!(dead_time(&world), "20m0s");
    assert!(cluster.unfinished().await.unwrap().is_empty());
}

#[tokio::test]
async fn undo_of_a_second_repair_restores_the_dead_time_that_the_first_has_lowered() {
    let world = lose_n3(settled_members(4));
    world.cluster().set_setting(TIME_UNTIL_DEAD, "20m").unwrap();
    let (cluster, second) = start_second_repair_after_stopping_the_first(&world).await;
    assert_eq!(dead_time(&world), "2m0s");

    second.undo().await.unwrap();

    assert_eq!(dead_time(&world), "20m0s");
    assert!(cluster.unfinished().await.unwrap().is_empty());
}

/// The "dead time" is `server.time_until_store_dead`: how long KWDB waits before it treats a node that is
/// down as dead.
#[tokio::test]
async fn lowered_dead_time_of_a_stopped_repair_is_reported_until_the_undo() {
    let world = lose_n3(settled_members(4));
    let cluster = cluster_that_can_be_watched(&world).await;

    // In a status, the finding `gone-known` says that a repair has lowered the dead time.
    let is_in_status =
        async || cluster.status().await.unwrap().findings.iter().any(|finding| finding.check == "gone-known");

    // Before its mark, the repair lowers the dead time (`TIME_UNTIL_DEAD`) from the default of 30 minutes to
    // 2. A stop leaves it low.
    let operation = start_repair_and_assert_tables_move_before_mark(&world, &cluster).await;
    let stopped = operation.stop().await.unwrap_err();
    assert!(stopped.evidence().iter().any(|line| line.contains("from 30m0s to 2m0s")));
    assert!(is_in_status().await);

    // The answer of `ok_to_stop` for another node also names the setting.
    let answer = cluster.ok_to_stop(kwdb_scale::StopRequest::new(["n2"])).await.unwrap();
    assert!(answer.evidence.iter().any(|line| line.contains(TIME_UNTIL_DEAD)), "{answer}");

    // The undo restores the setting.
    operation.undo().await.unwrap();
    assert!(!is_in_status().await);
}
