//! Repairs that meet an unfit host, an upgrade, failing queries or growing ranges.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::policy::TIME_UNTIL_DEAD;
use kwdb_scale::core::ports::{PortErrorKind, Ports};
use kwdb_scale::sim::{Call, Fault, Faulty, SimHost, Which, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Cure, Error, NodeId};

use super::{lose_n3, ranges_on_n3, replace_n3, settled_members};
use crate::large::PATIENCE;
use crate::switches::Switches as _;

fn add_n7_with_the_wrong_release(world: &World) {
    world.add_host(SimHost { build: Some("V3.1.0".to_owned()), ..SimHost::numbered(7) });
}

#[tokio::test]
async fn refusal_of_an_unfit_new_host_offers_to_remove_the_dead_node_without_replacing_it() {
    let world = lose_n3(settled_members(4));
    add_n7_with_the_wrong_release(&world);
    let cluster = Cluster::simulated(&world);

    let cures = cluster.plan(Change::replace(["n3"], ["n7"]).gone()).await.unwrap_err().cures();

    let [Cure::Person(_), Cure::PlanIfGone(removal)] = &cures[..] else { panic!("{cures:?}") };
    cluster.start(cluster.plan(removal.clone()).await.unwrap()).await.unwrap().wait().await.unwrap();
    assert_eq!(ranges_on_n3(&world), []);
}

#[tokio::test]
async fn refusal_of_an_unfit_new_host_offers_no_removal_that_would_leave_two_members() {
    let world = lose_n3(settled_members(3));
    add_n7_with_the_wrong_release(&world);
    let cluster = Cluster::simulated(&world);

    let cures = cluster.plan(Change::replace(["n3"], ["n7"]).gone()).await.unwrap_err().cures();

    assert!(matches!(cures[..], [Cure::Person(_)]), "{cures:?}");
}

/// Returns four members. The upgrade has raised `server.time_until_store_dead` to three hours.
fn n3_has_died_during_its_upgrade() -> World {
    let world = settled_members(4);
    world.cluster().set_build(NodeId(3), "V3.1.0");
    world.cluster().begin_upgrade(NodeId(3));
    world.cluster().set_setting(TIME_UNTIL_DEAD, "3h").unwrap();
    world.kill("n3");
    let until_seen_down = Duration::from_secs(20);
    world.advance(until_seen_down);
    world
}

#[tokio::test]
async fn node_that_died_during_its_upgrade_does_not_block_a_scale_out() {
    let cluster = Cluster::simulated(&n3_has_died_during_its_upgrade());

    // An upgrade only makes KWDB reject decommissions, and a scale-out needs none.
    assert!(cluster.plan(Change::add(["n8"])).await.is_ok());
}

/// KWDB rejects every mark while a node is upgrading, unless that node has been down for
/// `server.time_until_store_dead` (the "dead time"). An upgrade raises that setting to three hours.
#[tokio::test]
async fn node_that_died_during_its_upgrade_is_replaced_without_waiting_for_hours() {
    let world = n3_has_died_during_its_upgrade();
    let died = world.now();
    let cluster = Cluster::simulated(&world);

    let plan = cluster.plan(replace_n3()).await.unwrap();
    assert!(plan.findings.iter().any(|finding| finding.check == "gone-upgrading"));
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    // The repair has lowered the dead time, but only while it ran.
    assert_eq!(ranges_on_n3(&world), []);
    assert!(world.now() < died + Duration::from_secs(1800), "the repair must not take hours");
    assert_eq!(world.cluster().setting(TIME_UNTIL_DEAD), Some("3h0m0s"));
}

/// KWDB rejects every mark while a node is upgrading, unless that node has been down for
/// `server.time_until_store_dead` (the "dead time"). An upgrade raises that setting to three hours.
#[tokio::test]
#[ignore = "slow"]
async fn replaced_node_that_died_during_its_upgrade_blocks_scale_ins_for_the_dead_time() {
    let world = n3_has_died_during_its_upgrade();
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan(replace_n3()).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    // The removed node still counts as upgrading until the dead time of three hours has passed.
    world.advance(Duration::from_secs(1800));
    let Err(Error::Refused(refusal)) = cluster.plan(Change::remove(["n4"])).await else {
        panic!("no refusal")
    };
    assert_eq!(Vec::from_iter(refusal.reasons().map(|reason| reason.check.as_str())), ["none-upgrading"]);

    // A reset shortens the dead time to its default of 30 minutes. Those have passed, so the scale-in runs.
    world.cluster().reset_setting(TIME_UNTIL_DEAD).unwrap();
    cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap().wait().await.unwrap();
}

#[tokio::test]
async fn live_members_on_two_releases_only_warn_a_repair() {
    let world = settled_members(3);

    // The other members keep the simulator's default release.
    world.cluster().set_build(NodeId(1), "V3.2.0");
    let cluster = Cluster::simulated(&lose_n3(world));

    let plan = cluster.plan(replace_n3()).await.unwrap();
    assert!(plan.findings.iter().any(|finding| finding.check == "version-uniform"));
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}

async fn with_first_queries_failing(world: &World, kind: PortErrorKind) -> Cluster {
    let mut facts = Faulty::new(world, Arc::new(world.facts()));
    for call in 1..=20 {
        facts = facts.with(Call::Fetch, Which::Nth(call), Fault::Fail(kind));
    }

    let facts = Arc::new(facts);
    let builder =
        ClusterBuilder::simulated(world).ports(move |ports| Ports { facts: facts.clone(), ..ports });
    builder.build().await.unwrap()
}

#[tokio::test]
async fn plan_within_tries_again_after_timeouts_whereas_plan_gives_up() {
    let world = lose_n3(settled_members(3));
    let silent = with_first_queries_failing(&world, PortErrorKind::Deadline).await;

    assert!(matches!(silent.plan(replace_n3()).await, Err(Error::Unreadable(_))));
    assert!(silent.plan_within(replace_n3(), PATIENCE).await.is_ok());
}

#[tokio::test]
async fn plan_within_does_not_try_again_after_a_rejected_login() {
    let world = lose_n3(settled_members(3));
    let denied = with_first_queries_failing(&world, PortErrorKind::Authentication).await;

    // Only the first queries fail, so further attempts would succeed.
    assert!(matches!(denied.plan_within(replace_n3(), PATIENCE).await, Err(Error::Unreadable(_))));
}

#[tokio::test]
async fn node_that_dies_while_ranges_grow_can_be_removed() {
    let world = settled_members(6);

    // Every range begins to grow to five replicas just as n6 dies.
    let default_zone = kwdb_scale_sim::model::ZoneTarget::Range("default".to_owned());
    world.cluster().set_replicas_per_range(default_zone, 5);
    world.kill("n6");
    let until_seen_down = Duration::from_secs(20);
    world.advance(until_seen_down);

    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan(Change::remove(["n6"]).gone()).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}
