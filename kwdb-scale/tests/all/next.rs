//! The action that a service takes after an error or a stop, before and after its restart.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::rows::RangeKind;
use kwdb_scale::sim::{Link, SimHost, TableSpec, World};
use kwdb_scale::{
    Change, Cluster, ClusterBuilder, HookNode, HookResult, Hooks, Next, NodeId, Operation, Unfinished,
    async_trait,
};

use crate::large::PATIENCE;

const MINUTE: Duration = Duration::from_secs(60);

async fn start(cluster: &Cluster, change: Change) -> Operation {
    cluster.start(cluster.plan_within(change, PATIENCE).await.unwrap()).await.unwrap()
}

async fn only_unfinished(cluster: &Cluster) -> Unfinished {
    let mut unfinished = cluster.unfinished().await.unwrap();
    assert_eq!(unfinished.len(), 1);
    unfinished.remove(0)
}

async fn next_after_restart(world: &World) -> Next {
    only_unfinished(&Cluster::simulated(world)).await.next()
}

fn members_with_time_series(members: u16) -> World {
    let world = World::started(members);
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("plant", "meters", 10) };
    world.cluster().create_table(table).unwrap();
    world.advance(15 * MINUTE);
    world
}

struct BrokenBalancer;

#[async_trait]
impl Hooks for BrokenBalancer {
    async fn leaving(&self, _: &HookNode) -> HookResult {
        Err("the balancer is down".into())
    }
}

#[tokio::test(start_paused = true)]
async fn failing_hook_is_resumed_with_growing_delays_until_a_person_is_called() {
    let world = World::started(4);
    let restart =
        async || ClusterBuilder::simulated(&world).hooks(Arc::new(BrokenBalancer)).build().await.unwrap();
    let mut operation = start(&restart().await, Change::remove(["n4"])).await;

    for seconds in [30, 60, 120, 240, 480] {
        let expected = Next::ResumeAfter(Duration::from_secs(seconds));
        assert_eq!(operation.wait().await.unwrap_err().next(), expected);

        let left = only_unfinished(&restart().await).await;
        assert_eq!(left.next(), expected);
        operation = left.resume().await.unwrap();
    }

    assert_eq!(operation.wait().await.unwrap_err().next(), Next::CallPerson);
    assert_eq!(next_after_restart(&world).await, Next::CallPerson);
}

#[tokio::test(start_paused = true)]
async fn shutdown_is_resumed_at_once_and_the_stop_of_a_person_is_left() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let operation = start(&cluster, Change::remove(["n4"])).await;

    assert_eq!(operation.shutdown().await.unwrap_err().next(), Next::ResumeAfter(Duration::ZERO));
    assert_eq!(next_after_restart(&world).await, Next::ResumeAfter(Duration::ZERO));

    let operation = only_unfinished(&cluster).await.resume().await.unwrap();
    assert_eq!(operation.stop().await.unwrap_err().next(), Next::Leave);
    assert_eq!(next_after_restart(&world).await, Next::Leave);
}

#[tokio::test(start_paused = true)]
async fn plan_that_is_outdated_is_made_again() {
    let cluster = Cluster::simulated(&World::started(5));
    let outdated = cluster.plan(Change::remove(["n4"])).await.unwrap();
    start(&cluster, Change::remove(["n5"])).await.wait().await.unwrap();

    let stopped = cluster.start(outdated).await.unwrap().wait().await.unwrap_err();

    assert_eq!(stopped.next(), Next::PlanAgain, "{stopped}");
}

#[tokio::test(start_paused = true)]
async fn count_of_a_plan_that_has_crashed_a_member_calls_a_person() {
    let world = members_with_time_series(5);
    world.cluster().tear_files(NodeId(2));

    let error = Cluster::simulated(&world).plan(Change::remove(["n5"])).await.unwrap_err();

    assert_eq!(error.next(), Next::CallPerson, "{error}");
}

#[tokio::test(start_paused = true)]
async fn count_of_an_operation_that_has_crashed_a_member_calls_a_person() {
    let world = members_with_time_series(5);
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan(Change::remove(["n5"])).await.unwrap();
    world.cluster().tear_files(NodeId(2));

    let stopped = cluster.start(plan).await.unwrap().wait().await.unwrap_err();

    assert_eq!(stopped.next(), Next::CallPerson, "{stopped}");
}

#[tokio::test(start_paused = true)]
async fn start_that_a_short_replica_refuses_leads_to_a_plan_that_calls_a_person() {
    let world = members_with_time_series(5);
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan(Change::remove(["n5"])).await.unwrap();
    world.cluster().lose_rows(NodeId(2));

    let stopped = cluster.start(plan).await.unwrap().wait().await.unwrap_err();

    assert_eq!(stopped.next(), Next::PlanAgain, "{stopped}");
    assert_eq!(cluster.plan(Change::remove(["n5"])).await.unwrap_err().next(), Next::CallPerson);
}

#[tokio::test(start_paused = true)]
async fn interrupted_repair_is_resumed_only_until_its_lost_node_returns() {
    let world = World::started(4);
    world.kill("n4");
    let operation = start(&Cluster::simulated(&world), Change::remove(["n4"]).gone()).await;
    assert_eq!(operation.shutdown().await.unwrap_err().next(), Next::ResumeAfter(Duration::ZERO));

    world.restart("n4");
    world.advance(MINUTE);

    assert_eq!(next_after_restart(&world).await, Next::CallPerson);
}

#[tokio::test(start_paused = true)]
async fn error_is_retried_only_if_it_can_pass() {
    let world = World::started(3);
    let spare = SimHost::numbered(4);
    world.add_host(spare.clone());
    world.cluster().cut(Link::Host(spare.address));
    let cluster = Cluster::simulated(&world);

    let silent_host = cluster.plan(Change::add(["n4"])).await.unwrap_err();
    let too_few_members = cluster.plan(Change::remove(["n3"])).await.unwrap_err();

    assert!(matches!(silent_host.next(), Next::RetryAfter(delay) if !delay.is_zero()), "{silent_host}");
    assert_eq!(too_few_members.next(), Next::CallPerson);
}
