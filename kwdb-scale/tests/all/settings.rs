//! Cluster settings that operations change and restore.

use std::sync::Arc;

use kwdb_scale::core::policy::{REBALANCE_RATE, RECOVERY_RATE};
use kwdb_scale::core::ports::{PortError, Ports, SettingsControl};
use kwdb_scale::sim::{MemJournals, SimHost, World};
use kwdb_scale::{Address, Change, Cluster, ClusterBuilder, Finding, Severity, async_trait};

use crate::large::{PATIENCE, until, until_replicas_move};

fn remove_n4_at_64_mib() -> Change {
    Change::remove(["n4"]).rate("64MiB".parse().unwrap())
}

#[derive(Clone, Copy, PartialEq)]
enum SettingsPort {
    CanReset,
    CannotReset,
}

async fn cluster_with_settings_port(world: &World, port: SettingsPort) -> Cluster {
    let wrap = move |mut ports: Ports| {
        if port == SettingsPort::CannotReset {
            ports.settings = Arc::new(WithoutReset(ports.settings.clone()));
        }
        ports
    };
    ClusterBuilder::simulated(world).ports(wrap).build().await.unwrap()
}

/// A port that was written before `reset` existed.
#[derive(Debug)]
struct WithoutReset(Arc<dyn SettingsControl>);

#[async_trait]
impl SettingsControl for WithoutReset {
    async fn get(&self, gateway: &Address, name: &str) -> Result<Option<String>, PortError> {
        self.0.get(gateway, name).await
    }

    async fn set(&self, gateway: &Address, name: &str, value: &str) -> Result<(), PortError> {
        self.0.set(gateway, name, value).await
    }
}

async fn run_scale_in_that_raises_both_rates(world: &World, port: SettingsPort) {
    let cluster = cluster_with_settings_port(world, port).await;
    let plan = cluster.plan_within(remove_n4_at_64_mib(), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}

#[tokio::test]
async fn changed_setting_is_restored_to_its_exact_value() {
    for port in [SettingsPort::CanReset, SettingsPort::CannotReset] {
        let world = World::started(4);
        world.cluster().set_setting(RECOVERY_RATE, "15000000").unwrap();

        run_scale_in_that_raises_both_rates(&world, port).await;

        assert_eq!(world.cluster().stored_setting(RECOVERY_RATE), Some("15000000"));
    }
}

#[tokio::test]
async fn setting_that_was_never_set_returns_to_its_default() {
    // A reset leaves no stored value. A port that cannot reset stores the default of 16 MiB instead.
    for (port, stored) in [(SettingsPort::CanReset, None), (SettingsPort::CannotReset, Some("16777216"))] {
        let world = World::started(4);

        run_scale_in_that_raises_both_rates(&world, port).await;

        assert_eq!(world.cluster().stored_setting(REBALANCE_RATE), stored);
    }
}

fn four_members_with_a_recovery_rate_of_32_mib() -> (World, Cluster) {
    let world = World::started(4);
    world.cluster().set_setting(RECOVERY_RATE, "32 MiB").unwrap();
    let cluster = Cluster::simulated(&world);
    (world, cluster)
}

#[tokio::test]
async fn plan_that_raises_the_rates_reports_their_current_values() {
    let (_, cluster) = four_members_with_a_recovery_rate_of_32_mib();

    let plan = cluster.plan_within(remove_n4_at_64_mib(), PATIENCE).await.unwrap();

    // The plan names the values that it will restore. Both rates default to 16 MiB, so it warns of only one.
    let finding = |check: &str| plan.findings.iter().find(|finding| finding.check == check).unwrap().clone();
    assert!(finding("rate-restored").message.contains(&format!("{REBALANCE_RATE} = 16 MiB")));
    let warning = finding("rate-not-default");
    assert_eq!(warning.severity, Severity::Warn);
    assert!(warning.message.ends_with(&format!(": {RECOVERY_RATE} = 32 MiB")));
}

#[tokio::test]
async fn undo_reports_that_it_keeps_a_rate_that_someone_else_has_set() {
    let (world, cluster) = four_members_with_a_recovery_rate_of_32_mib();
    let plan = cluster.plan_within(remove_n4_at_64_mib(), PATIENCE).await.unwrap();

    // Someone else changes the rate during the operation.
    let operation = cluster.start(plan).await.unwrap();
    until_replicas_move(&operation).await;
    world.cluster().set_setting(RECOVERY_RATE, "128 MiB").unwrap();

    let undone = operation.undo().await.unwrap().to_string();

    assert!(undone.contains(&format!("{RECOVERY_RATE} stays 128 MiB")), "{undone}");
    assert!(!undone.contains("32 MiB"), "the old value is not restored: {undone}");
}

const RESET_OF_THRESHOLD: &str = "RESET CLUSTER SETTING kv.allocator.range_rebalance_threshold;";

/// Pauses a removal of n4, and returns its id. The host n5 is a spare.
async fn switch_balancing_off_by_a_pause() -> (World, Cluster, String) {
    let world = World::started(4);
    world.add_host(SimHost::numbered(5));
    let cluster = Cluster::simulated(&world);
    let operation =
        cluster.start(cluster.plan_within(remove_n4_at_64_mib(), PATIENCE).await.unwrap()).await.unwrap();

    // A pause switches balancing off, by raising KWDB's threshold for it.
    operation.suspend_at(jiff::Timestamp::MIN).unwrap();
    operation.wait().await.unwrap_err();
    (world, cluster, operation.id())
}

fn cure_for_disabled_balancing(findings: &[Finding]) -> String {
    findings.iter().find(|finding| finding.check == "balancing-off").unwrap().cure.clone().unwrap()
}

async fn cluster_with_empty_journals(world: &World) -> Cluster {
    ClusterBuilder::simulated(world).journals(Arc::new(MemJournals::default())).build().await.unwrap()
}

#[tokio::test]
async fn status_names_the_paused_operation_that_has_disabled_balancing() {
    let (_, cluster, operation_id) = switch_balancing_off_by_a_pause().await;

    let status = cluster.status().await.unwrap();

    assert!(cure_for_disabled_balancing(&status.findings).contains(&operation_id));
}

#[tokio::test]
async fn status_gives_the_sql_that_enables_balancing_if_no_journal_records_the_pause() {
    let (world, ..) = switch_balancing_off_by_a_pause().await;

    let status = cluster_with_empty_journals(&world).await.status().await.unwrap();

    assert!(cure_for_disabled_balancing(&status.findings).contains(RESET_OF_THRESHOLD));
}

#[tokio::test]
async fn scale_out_runs_with_warnings_if_an_unrecorded_pause_has_disabled_balancing() {
    let (world, ..) = switch_balancing_off_by_a_pause().await;
    let cluster = cluster_with_empty_journals(&world).await;

    let plan = cluster.plan_within(Change::add(["n5"]), PATIENCE).await.unwrap();
    assert!(cure_for_disabled_balancing(&plan.findings).contains(RESET_OF_THRESHOLD));

    let report = cluster.start(plan).await.unwrap().wait().await.unwrap().to_string();
    assert!(report.contains("warning: not balanced"), "{report}");
}

#[tokio::test]
async fn setting_that_someone_else_has_changed_is_not_restored() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan_within(remove_n4_at_64_mib(), PATIENCE).await.unwrap();
    let operation = cluster.start(plan).await.unwrap();

    // A plan changes its settings before it marks a node, so the rate is 64 MiB by the time of the mark.
    until(&operation, |_| !operation.ledger().marked.is_empty()).await;
    let someone_elses_rate = "32 MiB";
    world.cluster().set_setting(RECOVERY_RATE, someone_elses_rate).unwrap();

    operation.wait().await.unwrap();
    assert_eq!(world.cluster().setting(RECOVERY_RATE), Some(someone_elses_rate));
}
