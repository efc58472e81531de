//! The report on a cluster that does not answer.

use std::time::Duration;

use kwdb_scale::sim::{MemStore, SimHost, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Finish, NodeId, OldData, Operation, OutageAdvice, Plan};

async fn plan(cluster: &Cluster, change: Change) -> Plan {
    cluster.plan_within(change.await_balance(false), Duration::from_secs(600)).await.unwrap()
}

async fn start(cluster: &Cluster, change: Change) -> Operation {
    let plan = plan(cluster, change).await;
    let consent = plan.consent().unwrap_or_default();
    cluster.start(plan.approve(consent)).await.unwrap()
}

async fn advice_after_n4_stops(world: &World, cluster: &Cluster) -> OutageAdvice {
    world.kill("n4");
    cluster.outage().await.hosts.last().unwrap().advice
}

fn four_members_of_which_n4_is_dead() -> (World, Cluster) {
    let world = World::started(4);
    world.kill("n4");
    world.advance(Duration::from_secs(60));
    let cluster = Cluster::simulated(&world);
    (world, cluster)
}

#[tokio::test]
async fn gone_node_stays_off_from_its_mark_until_a_new_node_has_its_host() {
    let (world, cluster) = four_members_of_which_n4_is_dead();
    assert_eq!(advice_after_n4_stops(&world, &cluster).await, OutageAdvice::Start);

    let repair = start(&cluster, Change::remove(["n4"]).gone()).await;
    let mut events = repair.events();
    while repair.ledger().cursor == 0 {
        events.next().await.unwrap();
    }
    assert_eq!(advice_after_n4_stops(&world, &cluster).await, OutageAdvice::LeaveOff);
    repair.stop().await.unwrap_err();
    assert_eq!(advice_after_n4_stops(&world, &cluster).await, OutageAdvice::LeaveOff);

    cluster.unfinished().await.unwrap().remove(0).resume().await.unwrap().wait().await.unwrap();
    start(&cluster, Change::add(["n4"]).old_data(OldData::MoveAside)).await.wait().await.unwrap();
    assert_eq!(advice_after_n4_stops(&world, &cluster).await, OutageAdvice::Start);
}

#[tokio::test]
async fn host_whose_node_was_replaced_in_place_may_start() {
    let (world, cluster) = four_members_of_which_n4_is_dead();
    world.add_host(SimHost { stores: vec!["/new-disk".to_owned()], ..SimHost::numbered(4) });
    assert_eq!(advice_after_n4_stops(&world, &cluster).await, OutageAdvice::CheckFirst);

    start(&cluster, Change::replace([NodeId(4)], ["n4"]).gone()).await.wait().await.unwrap();

    assert_eq!(advice_after_n4_stops(&world, &cluster).await, OutageAdvice::Start);
}

#[tokio::test]
async fn node_that_was_left_drained_may_be_a_member_again() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);

    start(&cluster, Change::remove(["n4"]).finish(Finish::LeaveDrained)).await.wait().await.unwrap();

    assert_eq!(advice_after_n4_stops(&world, &cluster).await, OutageAdvice::Start);
}

#[tokio::test]
async fn removed_node_stays_off_despite_a_stale_plan_but_is_never_stopped() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let stale = plan(&cluster, Change::remove(["n3"])).await;
    start(&cluster, Change::remove(["n4"])).await.wait().await.unwrap();
    world.advance(Duration::from_secs(60));
    cluster.start(stale).await.unwrap().wait().await.unwrap_err();
    assert_eq!(advice_after_n4_stops(&world, &cluster).await, OutageAdvice::LeaveOff);

    world.restart("n4");

    let outage = cluster.outage().await;
    assert_eq!(outage.hosts[3].advice, OutageAdvice::LeaveRunning);
    assert!(!outage.to_string().contains("stop"), "{outage}");
}

#[tokio::test]
async fn local_journals_count_while_the_store_is_down() {
    let (world, without_store) = four_members_of_which_n4_is_dead();
    start(&without_store, Change::remove(["n4"]).gone()).await.wait().await.unwrap();
    let store = MemStore::new(&world);
    let cluster = ClusterBuilder::simulated(&world).store(store.connect()).build().await.unwrap();

    store.fail_during(world.now()..jiff::Timestamp::MAX);
    for host in ["n1", "n2", "n3"] {
        world.kill(host);
    }

    let outage = cluster.outage().await;
    assert_eq!(outage.hosts[3].advice, OutageAdvice::LeaveOff);
    assert!(outage.lacks_journals);
    assert!(outage.to_string().contains(outage.journals_error.as_ref().unwrap()));
}
