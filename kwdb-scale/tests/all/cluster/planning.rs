//! Plans, and how planning waits until a change is possible.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale::core::assess::Finding;
use kwdb_scale::core::ports::NodeLifecycle;
use kwdb_scale::core::topology::NodeId;
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Error, Plan};
use kwdb_scale_sim::memory::{Call, Faulty};

use super::{PATIENCE, TIME_TO_SETTLE, five_members_and_empty_n6, plan};
use crate::switches::Switches as _;

#[tokio::test]
async fn empty_plan_completes_without_a_journal() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let plan = cluster.plan(Change::members(["n1", "n2", "n3", "n4", "n5"])).await.unwrap();
    assert!(plan.is_empty());

    let proof = cluster.start(plan).await.unwrap().wait().await.unwrap();
    assert!(proof.lines().is_empty());
    assert_eq!(cluster.history().await.unwrap().operations().count(), 0);
}

#[tokio::test]
async fn planning_a_replacement_waits_until_the_node_counts_as_dead() {
    let world = World::started(3);
    world.add_host(SimHost::numbered(4));
    assert!(world.kill("n3"));

    // n3 has only just died, and still counts as live for some seconds, so the plan needs patience.
    let repair = Change::replace(["n3"], ["n4"]).gone();
    let plan = Cluster::simulated(&world).plan_within(repair, Duration::from_secs(120)).await.unwrap();

    assert_eq!(plan.gone(), [NodeId(3)]);
}

/// A node that starts after n3 has died takes n3 for dead only after `server.time_until_store_dead`. The
/// check `gone-known` reports that delay.
#[tokio::test]
async fn plan_reports_a_delay_for_replacing_a_dead_node_but_not_for_removing_it() {
    let world = five_members_and_empty_n6();
    world.advance(TIME_TO_SETTLE);
    assert!(world.kill("n3"));
    let cluster = Cluster::simulated(&world);

    let removal = plan(&cluster, Change::remove(["n3"]).gone()).await;
    let replacement = plan(&cluster, Change::replace(["n3"], ["n6"]).gone()).await;

    let reports_delay = |plan: &Plan| plan.findings.iter().any(|finding| finding.check == "gone-known");
    assert!(!reports_delay(&removal), "{removal}");
    assert!(reports_delay(&replacement), "{replacement}");
}

/// Returns the time at which the import ends.
fn block_changes_by_an_import_for(world: &World, duration: SignedDuration) -> Timestamp {
    let job = world.cluster().add_job("IMPORT", "running", "IMPORT INTO t");
    let import_ends = world.now() + duration;
    world.at(import_ends, move |cluster| cluster.set_job_status(job, "succeeded"));
    import_ends
}

async fn cluster_that_counts_host_calls(world: &World) -> (Cluster, Arc<Faulty<dyn NodeLifecycle>>) {
    // Without any fault, this wrapper only counts the calls.
    let hosts = Arc::new(Faulty::new(world, world.ports().lifecycle));
    let counted = Arc::clone(&hosts);
    let builder = ClusterBuilder::simulated(world).ports(move |mut ports| {
        ports.lifecycle = counted.clone();
        ports
    });
    (builder.build().await.unwrap(), hosts)
}

#[tokio::test]
async fn planning_that_gives_up_inspects_hosts_only_before_and_after_its_wait() {
    let world = five_members_and_empty_n6();
    block_changes_by_an_import_for(&world, SignedDuration::from_mins(2));
    let (cluster, host_calls) = cluster_that_counts_host_calls(&world).await;

    let planned = cluster.plan_within(Change::remove(["n5"]), Duration::from_secs(60)).await;

    let Err(Error::Refused(refusal)) = &planned else { panic!("{planned:?}") };
    assert!(refusal.reasons().all(|finding| finding.check == "jobs"), "{refusal}");
    assert_eq!(host_calls.count(Call::Inspect), 2 * 5, "twice for each of the five members");
}

#[tokio::test]
async fn planning_that_outlasts_an_import_inspects_hosts_only_before_and_after_its_wait() {
    let world = five_members_and_empty_n6();
    let import_ends = block_changes_by_an_import_for(&world, SignedDuration::from_mins(2));
    let (cluster, host_calls) = cluster_that_counts_host_calls(&world).await;

    let plan = cluster.plan_within(Change::remove(["n5"]), PATIENCE).await.unwrap();

    assert!(!plan.is_empty());
    let within_one_poll = import_ends..=import_ends + cluster.policy().poll;
    assert!(within_one_poll.contains(&world.now()), "{}", world.now());
    assert_eq!(host_calls.count(Call::Inspect), 2 * 5, "twice for each of the five members");
}

fn freeze_n2_until_it_counts_as_down(world: &World) {
    world.cluster().freeze(&SimHost::numbered(2).address);
    world.advance(Duration::from_secs(60));
}

async fn refusal_for_too_few_members(cluster: &Cluster, change: Change) -> Finding {
    let Err(Error::Refused(refusal)) = cluster.plan(change).await else { panic!("not refused") };
    refusal.reasons().find(|finding| finding.check == "members-remain").unwrap().clone()
}

#[tokio::test]
#[ignore = "slow"]
async fn planning_waits_for_a_down_member_whose_return_would_allow_the_change() {
    let world = World::started(4);
    freeze_n2_until_it_counts_as_down(&world);
    let cluster = Cluster::simulated(&world);

    // Three members must remain, which is possible only with n2.
    let too_few = refusal_for_too_few_members(&cluster, Change::remove(["n3"])).await;
    assert_eq!(too_few.cure.as_deref(), Some("bring back the members that are down"));

    let n2_returns = world.now() + PATIENCE / 2;
    world.at(n2_returns, |cluster| assert!(cluster.thaw(&SimHost::numbered(2).address)));
    let planned = cluster.plan_within(Change::remove(["n3"]), PATIENCE).await;

    assert!(planned.is_ok(), "{planned:?}");
    assert!(world.now() >= n2_returns);
}

#[tokio::test]
async fn planning_does_not_wait_for_a_down_member_whose_return_would_not_help() {
    let world = World::started(3);
    freeze_n2_until_it_counts_as_down(&world);
    let cluster = Cluster::simulated(&world);

    // Three members must remain, which is impossible even with n2.
    let too_few = refusal_for_too_few_members(&cluster, Change::remove(["n3"])).await;
    assert_ne!(too_few.cure.as_deref(), Some("bring back the members that are down"));

    let n2_returns = world.now() + PATIENCE / 2;
    world.at(n2_returns, |cluster| assert!(cluster.thaw(&SimHost::numbered(2).address)));
    let planned = cluster.plan_within(Change::remove(["n3"]), PATIENCE).await;

    assert!(planned.is_err(), "{planned:?}");
    assert!(world.now() < n2_returns);
}
