//! Scale-ins that take over a decommission that was started by hand.

use std::time::Duration;

use kwdb_scale::core::execute::Act;
use kwdb_scale::core::ports::{DecommissionControl as _, Gateway};
use kwdb_scale::sim::{SimHost, TableSpec, World};
use kwdb_scale::{
    Change, Cluster, ClusterBuilder, Cure, Error, Event, NodeClass, NodeId, Operation, Pace, Progress,
    StopReason,
};
use kwdb_scale_sim::memory::MemStore;

use crate::large::until_replicas_move;
use crate::suspend::newest;

const CALL_DEADLINE: Duration = Duration::from_secs(600);

fn gateway_n1() -> Gateway {
    let address = SimHost::numbered(1).address;
    Gateway { node: NodeId(1), sql_address: address.clone(), address, host: None }
}

/// Marks a node as an operator would with `kwbase`, and lets the members learn of it.
async fn decommission_by_hand(world: &World, node: NodeId) {
    world.control().mark(&gateway_n1(), &[node], CALL_DEADLINE).await.unwrap();
    world.advance(Duration::from_secs(2));
}

/// Clears a mark as an operator would with `kwbase`, and lets the members learn of it.
pub(crate) async fn recommission_by_hand(world: &World, node: NodeId) {
    world.control().recommission(&gateway_n1(), &[node], CALL_DEADLINE).await.unwrap();
    world.advance(Duration::from_secs(2));
}

async fn five_members_with_n5_marked() -> (World, Cluster) {
    let world = World::started(5);
    world.cluster().create_table(TableSpec::new("app", "rows", 60)).unwrap();
    world.advance(Duration::from_secs(600));
    decommission_by_hand(&world, NodeId(5)).await;
    (world.clone(), Cluster::simulated(&world))
}

fn take_over_n5() -> Change {
    Change::remove(["n5"]).take_over()
}

async fn start_slow_take_over(cluster: &Cluster) -> Operation {
    let slow = take_over_n5().pace(Pace::Server);
    cluster.start(cluster.plan(slow).await.unwrap()).await.unwrap()
}

fn is_recommission(event: &Event) -> bool {
    matches!(event, Event::Progress { progress: Progress::Acting { act: Act::Recommission { .. } }, .. })
}

async fn class_of_n5(cluster: &Cluster) -> NodeClass {
    cluster.status().await.unwrap().nodes.iter().find(|node| node.id == NodeId(5)).unwrap().class
}

/// Returns five members, on which an operator has decommissioned n5, and later raised the copy rate.
async fn manual_decommission_of_n5_at_1_gib(seconds_since_mark: u64) -> (World, Cluster) {
    let (world, cluster) = five_members_with_n5_marked().await;
    world.advance(Duration::from_secs(seconds_since_mark));
    world.cluster().set_setting("kv.snapshot_recovery.max_rate", "1.0 GiB").unwrap();
    (world, cluster)
}

#[tokio::test]
async fn plan_of_a_take_over_describes_the_whole_manual_decommission_at_any_stage() {
    for seconds_since_mark in [0, 30, 600] {
        let (_, cluster) = manual_decommission_of_n5_at_1_gib(seconds_since_mark).await;

        let plan = cluster.plan(take_over_n5()).await.unwrap();

        assert_eq!((plan.members_before, plan.members_after), (5, 4));
        let has_finding = |check: &str, words: &str| {
            plan.findings.iter().any(|it| it.check == check && it.to_string().contains(words))
        };
        assert!(has_finding("take-over-settings", "max_rate = 1.0 GiB"), "{plan}");

        // With four members, the system ranges keep three of their five replicas.
        assert!(has_finding("factor-shrinks", "5 → 3"), "{plan}");
    }
}

#[tokio::test]
async fn take_over_finishes_a_manual_decommission_at_any_stage() {
    for seconds_since_mark in [0, 30, 600] {
        let (world, cluster) = manual_decommission_of_n5_at_1_gib(seconds_since_mark).await;

        let plan = cluster.plan(take_over_n5()).await.unwrap();
        cluster.start(plan).await.unwrap().wait().await.unwrap();

        assert_eq!(class_of_n5(&cluster).await, NodeClass::Removed);
        assert_eq!(world.cluster().under_replicated(), 0);
    }
}

/// Returns the first cure of a change that the check `take-over` refuses.
async fn first_cure_of_refusal(cluster: &Cluster, change: Change) -> Cure {
    match cluster.plan_within(change, Duration::ZERO).await {
        Err(Error::Refused(refusal)) if refusal.reasons().next().unwrap().check == "take-over" => {
            refusal.cures.first().unwrap().clone()
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn plain_removal_of_a_node_that_was_marked_by_hand_is_refused() {
    let (_, cluster) = five_members_with_n5_marked().await;

    assert!(matches!(cluster.plan(Change::remove(["n5"])).await, Err(Error::Refused(_))));
}

#[tokio::test]
async fn take_over_of_an_unmarked_node_is_refused() {
    let (_, cluster) = five_members_with_n5_marked().await;

    assert!(matches!(
        first_cure_of_refusal(&cluster, Change::remove(["n4"]).take_over()).await,
        Cure::Person(_)
    ));
}

#[tokio::test]
async fn take_over_is_refused_in_favour_of_a_recommission_if_a_remaining_member_is_down() {
    let (world, cluster) = five_members_with_n5_marked().await;
    assert!(world.kill("n2"));
    let until_seen_down = Duration::from_secs(20);
    world.advance(until_seen_down);

    cluster.plan(take_over_n5()).await.unwrap_err();
    assert_eq!(first_cure_of_refusal(&cluster, take_over_n5()).await, Cure::Recommission(vec![NodeId(5)]));
}

#[tokio::test]
async fn take_over_is_refused_in_favour_of_a_removal_as_gone_if_the_marked_node_is_down() {
    let (world, cluster) = five_members_with_n5_marked().await;
    assert!(world.kill("n5"));
    let until_seen_down = Duration::from_secs(20);
    world.advance(until_seen_down);

    let error = cluster.plan(take_over_n5()).await.unwrap_err();

    let remove_as_gone = Cure::PlanIfGone(Change::remove(["n5"]).gone());
    assert!(error.cures().contains(&remove_as_gone), "{:?}", error.cures());
}

/// If a member fails while five shrink to four, KWDB drops live replicas. The operation's guard prevents
/// that: it recommissions the leaving node.
#[tokio::test]
async fn take_over_recommissions_its_node_until_a_dead_member_is_back() {
    let (world, cluster) = five_members_with_n5_marked().await;
    let plan = cluster.plan(take_over_n5()).await.unwrap();
    assert!(world.kill("n2"));

    let operation = cluster.start(plan).await.unwrap();
    let mut events = operation.events();

    // Wait until the guard recommissions n5.
    while !is_recommission(&events.next().await.unwrap()) {}
    operation.stop().await.unwrap_err();
    assert_eq!(class_of_n5(&cluster).await, NodeClass::Member);

    assert!(world.restart("n2"));
    cluster.resume(&newest(&cluster).await).await.unwrap().wait().await.unwrap();
    assert_eq!(class_of_n5(&cluster).await, NodeClass::Removed);
    assert_eq!(world.cluster().under_replicated(), 0);
}

#[tokio::test]
async fn undo_of_a_take_over_leaves_the_mark_that_a_person_has_set() {
    let (_, cluster) = five_members_with_n5_marked().await;
    let operation = start_slow_take_over(&cluster).await;
    until_replicas_move(&operation).await;

    let undone = operation.undo().await.unwrap().to_string();

    assert!(undone.contains("stays on n5"), "{undone}");
    assert_eq!(class_of_n5(&cluster).await, NodeClass::Leaving);
}

#[tokio::test]
async fn undo_of_a_paused_take_over_reports_that_the_mark_has_been_removed() {
    let (_, cluster) = five_members_with_n5_marked().await;
    let operation = start_slow_take_over(&cluster).await;
    until_replicas_move(&operation).await;

    // A pause removes the mark, so that no data moves.
    operation.suspend_at(jiff::Timestamp::MIN).unwrap();
    assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::Suspended));

    let undone = operation.undo().await.unwrap().to_string();

    assert!(undone.contains("has been removed"), "{undone}");
    assert_eq!(class_of_n5(&cluster).await, NodeClass::Member);
}

#[tokio::test]
async fn decommissioning_one_of_three_members_gets_recommission_as_its_cure() {
    let world = World::started(3);
    world.add_host(SimHost::numbered(4));
    decommission_by_hand(&world, NodeId(3)).await;

    // The replicas of n3 have nowhere to go, so a take-over could never finish.
    for change in [Change::add(["n4"]), Change::remove(["n3"]).take_over()] {
        let Err(Error::Refused(refusal)) = Cluster::simulated(&world).plan(change).await else { panic!() };

        assert_eq!(refusal.cures.first(), Some(&Cure::Recommission(vec![NodeId(3)])));
        let cure = refusal.reasons().next().unwrap().cure.clone().unwrap();
        assert!(cure.starts_with("recommission"), "{refusal}");
        assert!(!refusal.to_string().contains("--take-over"), "{refusal}");
    }
}

#[tokio::test]
async fn status_reports_no_decommission_as_unrecorded_while_the_store_is_down() {
    let (world, _) = five_members_with_n5_marked().await;
    let store = MemStore::new(&world);
    let cluster = ClusterBuilder::simulated(&world).store(store.clone()).build().await.unwrap();
    assert_eq!(cluster.status().await.unwrap().leaving_without_record, [NodeId(5)]);

    // Without the journals, it is unknown whether an operation has set the mark.
    store.fail_during(world.now()..world.now() + Duration::from_hours(1));
    let status = cluster.status().await.unwrap();
    assert!(status.nodes.iter().any(|node| node.class == NodeClass::Leaving));
    assert!(status.leaving_without_record.is_empty());
    assert!(!status.unknown.is_empty());
}
