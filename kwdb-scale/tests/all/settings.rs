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

#[tokio::test]
async fn changed_setting_is_restored_to_its_exact_value_or_reset() {
    // The scale-in raises two rates. The recovery rate gets its old value back. The rebalance rate was never
    // set, so it is reset, or set to its default of 16 MiB if the port cannot reset.
    let not_stored = None;
    let default_in_bytes = Some("16777216");
    for (port, stored_rebalance_rate) in
        [(SettingsPort::CanReset, not_stored), (SettingsPort::CannotReset, default_in_bytes)]
    {
        let world = World::started(4);
        world.cluster().set_setting(RECOVERY_RATE, "15000000").unwrap();
        let cluster = cluster_with_settings_port(&world, port).await;

        let plan = cluster.plan_within(remove_n4_at_64_mib(), PATIENCE).await.unwrap();
        cluster.start(plan).await.unwrap().wait().await.unwrap();

        let model = world.cluster();
        assert_eq!(model.stored_setting(RECOVERY_RATE), Some("15000000"));
        assert_eq!(model.stored_setting(REBALANCE_RATE), stored_rebalance_rate);
    }
}

#[tokio::test]
async fn plan_and_undo_report_the_current_rate_settings() {
    let world = World::started(4);
    world.cluster().set_setting(RECOVERY_RATE, "32 MiB").unwrap();
    let cluster = Cluster::simulated(&world);

    // The plan names the values that it will restore. Both rates default to 16 MiB, so it warns of only one.
    let plan = cluster.plan_within(remove_n4_at_64_mib(), PATIENCE).await.unwrap();
    let finding = |check: &str| plan.findings.iter().find(|finding| finding.check == check).unwrap().clone();
    assert!(finding("rate-restored").message.contains(&format!("{REBALANCE_RATE} = 16 MiB")));
    let warning = finding("rate-not-default");
    assert_eq!(warning.severity, Severity::Warn);
    assert!(warning.message.ends_with(&format!(": {RECOVERY_RATE} = 32 MiB")));

    // Someone else changes the rate during the operation.
    let operation = cluster.start(plan).await.unwrap();
    until_replicas_move(&operation).await;
    world.cluster().set_setting(RECOVERY_RATE, "128 MiB").unwrap();
    let undone = operation.undo().await.unwrap().to_string();
    assert!(undone.contains(&format!("{RECOVERY_RATE} stays 128 MiB")), "{undone}");
    assert!(!undone.contains("32 MiB"), "the old value is not restored: {undone}");
}

#[tokio::test]
async fn balancing_disabled_by_a_pause_is_reported_with_or_without_its_journal() {
    let world = World::started(4);
    world.add_host(SimHost::numbered(5));
    let cluster = Cluster::simulated(&world);
    let operation =
        cluster.start(cluster.plan_within(remove_n4_at_64_mib(), PATIENCE).await.unwrap()).await.unwrap();

    // A pause switches balancing off, by raising KWDB's threshold for it.
    operation.suspend().unwrap();
    operation.wait().await.unwrap_err();

    // With the journal, the cure names the paused operation.
    let cure = |findings: &[Finding]| {
        findings.iter().find(|finding| finding.check == "balancing-off").unwrap().cure.clone().unwrap()
    };
    assert!(cure(&cluster.status().await.unwrap().findings).contains(&operation.id()));

    // Without the journal, the cure is the SQL statement that resets the threshold.
    let without_journal = ClusterBuilder::simulated(&world).journals(Arc::new(MemJournals::default()));
    let without_journal = without_journal.build().await.unwrap();
    let reset = "RESET CLUSTER SETTING kv.allocator.range_rebalance_threshold;";
    assert!(cure(&without_journal.status().await.unwrap().findings).contains(reset));

    // A scale-out still runs, but cannot balance.
    let plan = without_journal.plan_within(Change::add(["n5"]), PATIENCE).await.unwrap();
    assert!(cure(&plan.findings).contains(reset));
    let report = without_journal.start(plan).await.unwrap().wait().await.unwrap().to_string();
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
