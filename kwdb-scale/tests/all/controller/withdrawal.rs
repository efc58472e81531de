//! Hosts that pass the checks, and whose node does not start.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::controller::{Alert, Decision};
use kwdb_scale::core::ports::{
    HostFacts, NodeLifecycle, PortError, Ports, ProcessState, StartNode, StartOutcome, StopNode,
};
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Link, SimHost, World};
use kwdb_scale::{Change, HostName, async_trait};

use super::{HOUR, MINUTE, Scene, UNTIL_LOST};
use crate::property::sweep;

/// Enough time for the controller to give up a failing host, and to try others.
const TIME_TO_TRY_HOSTS: Duration = Duration::from_mins(90);

#[derive(Debug)]
struct BadHosts {
    inner: Arc<dyn NodeLifecycle>,
    hosts: &'static [&'static str],
    /// If set, the start cuts off the machine in this world, instead of reporting an error.
    world: Option<World>,
}

#[async_trait]
impl NodeLifecycle for BadHosts {
    fn wrapped(&self) -> Option<Arc<dyn NodeLifecycle>> {
        Some(self.inner.clone())
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        if self.hosts.contains(&node.host.as_str()) {
            let Some(world) = &self.world else {
                return Ok(StartOutcome::Failed("input/output error".into()));
            };
            let address = world.host(&node.host)?.address;
            world.cluster().cut(Link::Host(address));
        }
        self.inner.start(node).await
    }

    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        self.inner.inspect(host).await
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        self.inner.drain(node).await
    }

    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.inner.stop(node).await
    }

    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        self.inner.process(node).await
    }
}

#[derive(Clone, Copy, PartialEq)]
enum AtStart {
    NodeFails,
    MachineIsLost,
}

impl Scene {
    async fn with_failing_starts_on(hosts: &'static [&'static str], at_start: AtStart) -> Self {
        let mut scene = Self::four_members_and_two_spares().await;
        let world = (at_start == AtStart::MachineIsLost).then(|| scene.world.clone());
        let wrap = move |inner| Arc::new(BadHosts { inner, hosts, world: world.clone() });
        scene.restart_with_ports(move |ports| Ports { lifecycle: wrap(ports.lifecycle), ..ports }).await;
        scene
    }
}

/// The repair of n3 cannot start a node on the first spare, n5. The controller gives that host up, and takes
/// n6.
#[tokio::test(start_paused = true)]
async fn next_spare_is_taken_without_an_alert() {
    for at_start in sweep([AtStart::NodeFails, AtStart::MachineIsLost]) {
        let mut scene = Scene::with_failing_starts_on(&["n5"], at_start).await;
        scene.world.kill("n3");
        assert_eq!(scene.run_for(UNTIL_LOST + TIME_TO_TRY_HOSTS).await, Decision::Nothing);
        assert_eq!(scene.alert_log(), "");
        assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n4 n6");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn controller_gives_up_at_most_two_failing_hosts_a_day() {
    let mut scene = Scene::with_failing_starts_on(&["n5", "n6", "n7"], AtStart::NodeFails).await;
    scene.world.add_host(SimHost::numbered(8));
    scene.site.state().spares.extend(["n7", "n8"]);
    scene.world.kill("n3");

    scene.run_for(UNTIL_LOST + TIME_TO_TRY_HOSTS).await;

    // The repairs with n5 and n6 are undone. The third is stuck on n7, although n8 would work.
    assert_eq!(scene.alert_log(), "raised `stuck`");
    assert_eq!(scene.count_operations().await, 3);
}

#[tokio::test]
async fn failing_addition_is_undone_only_once_another_desired_host_passes_the_checks() {
    let mut scene = Scene::with_failing_starts_on(&["n5"], AtStart::NodeFails).await;

    // The node of n5 fails to start. n8 does not exist yet and so fails the checks, which keeps the
    // controller trying n5.
    scene.site.state().members.extend(["n5", "n8"]);
    scene.run_for(20 * MINUTE).await;
    assert_eq!(scene.cluster.unfinished().await.unwrap().len(), 1, "the addition of n5 must still be open");

    // Once n8 passes the checks, the addition of n5 is undone, and n8 is added.
    scene.world.add_host(SimHost::numbered(8));
    assert_eq!(
        scene.run_for(TIME_TO_TRY_HOSTS).await,
        Decision::CallPerson(Alert::DoesNotStart("n5".into()))
    );
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n4 n8");
}

#[tokio::test]
async fn node_that_joins_after_its_addition_was_undone_raises_an_alert() {
    let mut scene = Scene::with_failing_starts_on(&["n5"], AtStart::NodeFails).await;

    // The controller undoes the failing addition of n5, and adds n8 instead.
    scene.site.state().members.extend(["n5", "n8"]);
    scene.run_for(20 * MINUTE).await;
    scene.world.add_host(SimHost::numbered(8));
    scene.run_for(TIME_TO_TRY_HOSTS).await;

    // The node of n5 starts after all.
    let start = SimHost::numbered(5).node_start(StartMode::MultiReplica, vec![SimHost::numbered(1).address]);
    scene.world.cluster().start_node(start).unwrap();
    scene.run_for(MINUTE).await;
    let [Alert::LateJoin { token, .. }] = scene.controller.alerts() else { panic!("{}", scene.alert_log()) };

    // A person clears the alert by giving its token to the service.
    scene.site.state().released.push(token.clone());
    scene.run_for(MINUTE).await;
    assert_eq!(scene.controller.alerts(), []);
}

#[tokio::test]
async fn controller_does_not_undo_a_failed_addition_that_a_person_has_started() {
    let mut scene = Scene::with_failing_starts_on(&["n5"], AtStart::NodeFails).await;

    // The controller could add n6 instead, but the failed addition of n5 is a person's.
    scene.list_as_member("n6");
    let plan = scene.cluster.plan(Change::add(["n5"])).await.unwrap();
    scene.cluster.start(plan).await.unwrap().wait().await.unwrap_err();

    scene.run_for(HOUR).await;
    assert_eq!(scene.alert_log(), "raised `stuck`");
    assert_eq!(scene.count_operations().await, 1, "the controller has begun none of its own");
}

#[tokio::test]
async fn host_that_the_checks_refuse_does_not_block_the_next() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // n77 does not exist.
    scene.site.state().members.extend(["n77", "n7"]);
    scene.run_for(30 * MINUTE).await;
    assert_eq!(scene.hosts_with_nodes().await, "n1 n2 n3 n4 n7");
}
