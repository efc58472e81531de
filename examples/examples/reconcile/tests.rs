//! The controller on a simulated cluster.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Change, ClusterBuilder, HostName, NodeId, StopReason, Why, async_trait};

use crate::controller::{Controller, Platform, Result, metrics, pause_after};

const HOUR: Duration = Duration::from_secs(3600);

#[derive(Default)]
struct Fake {
    members: Mutex<BTreeSet<HostName>>,
    calls: Mutex<Vec<String>>,
    /// The next call that starts with this fails.
    fails: Mutex<Option<&'static str>>,
}

impl Fake {
    fn call(&self, call: String) -> Result<()> {
        if self.fails.lock().unwrap().take_if(|start| call.starts_with(*start)).is_some() {
            return Err("503".into());
        }
        self.calls.lock().unwrap().push(call);
        Ok(())
    }

    fn calls(&self) -> String {
        self.calls.lock().unwrap().join(", ")
    }
}

#[async_trait]
impl Platform for Fake {
    async fn members(&self) -> Result<BTreeSet<HostName>> {
        Ok(self.members.lock().unwrap().clone())
    }

    async fn swap(&self, dead: &HostName, spare: &HostName) -> Result<()> {
        let mut members = self.members.lock().unwrap();
        members.remove(dead);
        members.insert(spare.clone());
        Ok(())
    }

    async fn spares(&self) -> Result<BTreeSet<HostName>> {
        Ok(["n6".into()].into())
    }

    async fn fence(&self, host: &HostName) -> Result<()> {
        self.call(format!("fence {host}"))
    }

    async fn route(&self, host: &HostName, takes_clients: bool) -> Result<()> {
        self.call(format!("{} {host}", if takes_clients { "add" } else { "drop" }))
    }
}

/// Returns a cluster of n1 to n4 with the empty hosts n5 and n6.
fn setup(desired: &[&str]) -> (World, Arc<Fake>) {
    let world = World::started(4);
    (5..=6).for_each(|n| world.add_host(SimHost::numbered(n)));
    let members = Mutex::new(desired.iter().copied().map(HostName::from).collect());
    (world, Arc::new(Fake { members, ..Fake::default() }))
}

async fn start(world: &World, fake: &Arc<Fake>) -> Controller {
    Controller::new(ClusterBuilder::simulated(world), fake.clone()).await.unwrap()
}

async fn hosts(controller: &Controller) -> String {
    let nodes = controller.cluster.status().await.unwrap().nodes;
    Vec::from_iter(nodes.into_iter().filter_map(|node| Some(node.host?.to_string()))).join(" ")
}

#[tokio::test]
async fn the_members_and_the_balancer_follow_the_list() {
    let (world, fake) = setup(&["n1", "n2", "n3", "n5"]);
    let controller = start(&world, &fake).await;
    *fake.fails.lock().unwrap() = Some("drop");
    assert!(controller.reconcile().await.unwrap_err().to_string().contains("503"));
    let lines = metrics(Some(&controller.cluster.status().await.unwrap()));
    assert!(lines.iter().any(|line| line.starts_with("kwdb_operation_last_progress_seconds ")), "{lines:?}");
    assert!(controller.reconcile().await.unwrap().is_some());
    assert_eq!(
        (hosts(&controller).await.as_str(), fake.calls().as_str()),
        ("n1 n2 n3 n5", "add n5, drop n4")
    );
    assert!(controller.reconcile().await.unwrap().is_none());
}

#[tokio::test]
async fn a_dead_machine_is_replaced_after_an_hour_and_after_it_is_fenced() {
    let (world, fake) = setup(&["n1", "n2", "n3", "n4"]);
    let controller = start(&world, &fake).await;
    assert!(world.kill("n3"));
    world.advance(HOUR);
    assert!(controller.reconcile().await.unwrap().is_none());
    assert!(
        metrics(Some(&controller.cluster.status().await.unwrap())).contains(&"kwdb_nodes_down 1".to_owned())
    );
    world.advance(Duration::from_secs(60));
    *fake.fails.lock().unwrap() = Some("fence");
    assert!(controller.reconcile().await.unwrap_err().to_string().contains("cannot fence n3"));
    assert_eq!(hosts(&controller).await, "n1 n2 n3 n4");
    assert!(controller.reconcile().await.unwrap().is_some());
    assert_eq!(
        (hosts(&controller).await.as_str(), fake.calls().as_str()),
        ("n1 n2 n4 n6", "fence n3, add n6, drop n3")
    );
    fake.calls.lock().unwrap().clear();
    assert!(controller.reconcile().await.unwrap().is_none());
    assert_eq!(fake.calls(), "add n1, add n2, drop n3, add n4, drop n5, add n6");
}

#[tokio::test]
async fn two_dead_machines_are_left_to_a_person() {
    let world = World::started(7);
    let fake = setup(&["n1"]).1;
    world.cluster().set_setting("server.time_until_store_dead", "75s").unwrap();
    for host in ["n3", "n4"] {
        assert!(world.kill(host));
        world.advance(HOUR / 2);
    }
    world.advance(HOUR / 4);
    assert!(
        start(&world, &fake).await.reconcile().await.unwrap_err().to_string().contains("2 nodes are down")
    );
    assert_eq!(fake.calls(), "");
}

#[tokio::test]
async fn a_host_with_old_data_is_not_wiped() {
    let (world, fake) = setup(&["n1", "n2", "n3"]);
    let controller = start(&world, &fake).await;
    controller.reconcile().await.unwrap();
    fake.members.lock().unwrap().insert("n4".into());
    assert!(controller.reconcile().await.unwrap_err().to_string().starts_with("refused"));
    assert_eq!(hosts(&controller).await, "n1 n2 n3");
}

#[tokio::test]
async fn a_shutdown_and_a_crash_are_resumed_but_not_a_pause() {
    for (how, why) in [("shutdown", Why::Interrupted), ("crash", Why::Interrupted), ("pause", Why::Paused)] {
        let (world, fake) = setup(&["n1", "n2", "n3"]);
        let cluster = start(&world, &fake).await.cluster;
        let operation = cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap();
        while operation.snapshot().replicas.is_none() {
            tokio::task::yield_now().await;
        }
        match how {
            "shutdown" => cluster.shutdown().await,
            "crash" => cluster.simulate_crash().await,
            _ => drop(operation.stop().await),
        }
        let controller = start(&world, &fake).await;
        assert_eq!(controller.cluster.status().await.unwrap().last.unwrap().why(), Some(why));
        assert_eq!(controller.reconcile().await.is_ok(), why == Why::Interrupted);
        assert_eq!(hosts(&controller).await.contains("n4"), why == Why::Paused);
    }
}

#[tokio::test]
async fn an_enabled_stream_is_left_to_a_person() {
    let (world, fake) = setup(&["n1", "n2", "n3"]);
    let controller = start(&world, &fake).await;
    world.when(|model| model.replica_count(NodeId(4)) == 0, |model| model.set_stream("s", true));
    controller.reconcile().await.unwrap_err();
    assert!(controller.reconcile().await.unwrap_err().to_string().starts_with("a person"));
    let last = controller.cluster.status().await.unwrap().last.unwrap();
    assert_eq!((last.why(), last.resumed().len()), (Some(Why::Stopped(StopReason::Streams)), 0));
}

#[test]
fn the_pause_grows_with_each_failure() {
    assert_eq!([0, 1, 2, u32::MAX].map(|failures| pause_after(failures).as_secs()), [5, 10, 20, 300]);
}
