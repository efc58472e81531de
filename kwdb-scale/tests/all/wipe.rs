//! Checks that the disk of a removed node is not wiped while it may be in use, or hold the only copy of
//! time-series rows.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::fact::Fact;
use kwdb_scale::core::ports::Ports;
use kwdb_scale::core::request::{OldData, Options};
use kwdb_scale::core::rows::{Answer, Query, RangeKind, Rows};
use kwdb_scale::core::safety::safe_to_wipe_with;
use kwdb_scale::core::topology::{NodeId, StartMode};
use kwdb_scale::sim::{Config, SimHost, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder};
use kwdb_scale_sim::memory::{Call, Fault, Faulty, Which};
use kwdb_scale_sim::model::TableSpec;

const PATIENCE: Duration = Duration::from_secs(600);
const UNTIL_SEEN_DOWN: Duration = Duration::from_secs(600);

async fn apply_with_consent(cluster: &Cluster, change: Change) {
    let plan = cluster.plan_within(change, PATIENCE).await.unwrap();
    let consent = plan.consent().unwrap_or_default();
    cluster.start(plan.approve(&consent)).await.unwrap().wait().await.unwrap();
}

/// Returns four of six members. An operation has stopped n6, whereas n5 has died and was then removed.
async fn delayed_replication_with_n6_stopped_and_n5_lost() -> Cluster {
    let world = World::started(6);
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("ts", "rows", 4) };
    world.cluster().create_table(table).unwrap();

    // With this setting, KWDB acknowledges rows before it has replicated them. So a node that dies may have
    // their only copy.
    world.cluster().set_setting("ts.raft_log.sync_period", "10s").unwrap();
    let cluster = Cluster::simulated(&world);

    apply_with_consent(&cluster, Change::remove(["n6"])).await;
    world.cluster().kill_node(&SimHost::numbered(5).address);
    world.advance(UNTIL_SEEN_DOWN);
    apply_with_consent(&cluster, Change::remove(["n5"]).gone()).await;
    cluster
}

/// KWDB acknowledges rows here before it has replicated them, so a node that dies may have their only copy.
#[tokio::test]
async fn removed_node_is_not_safe_to_wipe_if_no_journal_records_its_stop() {
    let cluster = delayed_replication_with_n6_stopped_and_n5_lost().await;
    let mut observation = cluster.observe().await.unwrap();

    // n5 may have been killed in the middle of a drain, so this flag must not count as a clean stop.
    observation.nodes.get_mut(&NodeId(5)).unwrap().draining = Fact::Known(true);
    let details = cluster.details(&observation).await;

    let answer = safe_to_wipe_with(&observation, &details, &[NodeId(5)]);

    assert!(!answer.is_yes(), "{answer}");
    assert!(answer.to_string().contains("only copy"), "{answer}");
}

#[tokio::test]
async fn removed_node_is_safe_to_wipe_if_a_journal_records_its_stop() {
    let cluster = delayed_replication_with_n6_stopped_and_n5_lost().await;

    let observation = cluster.observe().await.unwrap();
    let details = cluster.details(&observation).await;
    assert!(safe_to_wipe_with(&observation, &details, &[NodeId(6)]).is_yes());

    // The method of `Cluster` also asks the host.
    let answer = cluster.safe_to_wipe(["n6"]).await.unwrap();
    assert!(answer.is_yes(), "{answer}");
    assert!(answer.to_string().contains("is not running on host n6"), "{answer}");
}

#[tokio::test]
async fn host_whose_stop_a_journal_records_may_rejoin_with_its_old_data_deleted() {
    let cluster = delayed_replication_with_n6_stopped_and_n5_lost().await;

    let delete_old_data = Options { old_data: OldData::Delete, ..Options::default() };
    apply_with_consent(&cluster, Change::add(["n6"]).options(delete_old_data)).await;
}

#[tokio::test]
async fn only_the_newest_node_of_a_store_can_keep_it_from_being_deleted() {
    let cluster = delayed_replication_with_n6_stopped_and_n5_lost().await;
    apply_with_consent(&cluster, Change::add(["n5"]).old_data(OldData::MoveAside)).await;
    apply_with_consent(&cluster, Change::remove(["n5"])).await;

    let by_host = cluster.safe_to_wipe(["n5"]).await.unwrap();
    assert!(!by_host.is_yes() && by_host.to_string().contains("safe-to-wipe 7"), "{by_host}");
    assert!(cluster.safe_to_wipe([NodeId(7)]).await.unwrap().is_yes());
    apply_with_consent(&cluster, Change::add(["n5"]).old_data(OldData::Delete)).await;
}

fn cluster_with_a_sync_period_and_dead_n4(release: &str) -> Cluster {
    let world = World::started_with(Config::release(release), StartMode::MultiReplica, 4);
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("ts", "rows", 5) };
    world.cluster().create_table(table).unwrap();
    world.cluster().set_setting("ts.raft_log.sync_period", "10s").unwrap();
    world.kill("n4");
    world.advance(UNTIL_SEEN_DOWN);
    Cluster::simulated(&world)
}

/// From V3.2.0, `ts.raft_log.sync_period` makes KWDB acknowledge rows before it has replicated them. A dead
/// node may then have their only copy, so its disk is not safe to wipe.
#[tokio::test]
async fn sync_period_makes_a_dead_node_unsafe_to_wipe() {
    let cluster = cluster_with_a_sync_period_and_dead_n4("V3.2.0");

    let plan = cluster.plan(Change::remove(["n4"]).gone()).await.unwrap();
    assert!(plan.findings.iter().any(|finding| finding.check == "gone-last-copy"));

    cluster.start(plan).await.unwrap().wait().await.unwrap();
    assert!(!cluster.safe_to_wipe(["n4"]).await.unwrap().is_yes());
}

#[tokio::test]
async fn before_v3_2_a_dead_node_is_safe_to_wipe_despite_a_sync_period() {
    let cluster = cluster_with_a_sync_period_and_dead_n4("V3.1.0");

    let plan = cluster.plan(Change::remove(["n4"]).gone()).await.unwrap();
    assert!(!plan.findings.iter().any(|finding| finding.check == "gone-last-copy"));

    cluster.start(plan).await.unwrap().wait().await.unwrap();
    // This repair has had no reason to count rows.
    let request = kwdb_scale::WipeRequest::new(["n4"]).accept(kwdb_scale::Untested::Rows);
    let answer = cluster.safe_to_wipe(request).await.unwrap();
    assert!(answer.is_yes(), "{answer}");
}

#[tokio::test]
async fn removed_node_is_not_safe_to_wipe_if_no_member_has_a_known_address() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
    assert!(cluster.safe_to_wipe([NodeId(4)]).await.unwrap().is_yes());

    // Remove all addresses from the members' answers. The check of n4's host needs a member as its gateway,
    // so it cannot run, and nothing confirms that n4 has stopped.
    let builder = ClusterBuilder::simulated(&world).ports(move |ports| {
        let fault = Fault::Falsify(Arc::new(forget_addresses));
        let facts = Faulty::new(&world, ports.facts).with(Call::Fetch, Which::All, fault);
        Ports { facts: Arc::new(facts), ..ports }
    });
    let answer = builder.build().await.unwrap().safe_to_wipe([NodeId(4)]).await.unwrap();
    assert!(!answer.is_yes(), "{answer}");
}

fn forget_addresses(_: &Query, answer: &mut Answer) {
    match &mut answer.rows {
        Rows::Nodes(rows) => rows.iter_mut().for_each(|row| row.address = None),
        Rows::Stores(rows) => rows.iter_mut().for_each(|row| row.node_address = None),
        _ => {}
    }
}
