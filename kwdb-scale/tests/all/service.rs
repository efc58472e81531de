//! The parts of the API that a control plane needs.

use std::error::Error as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale::core::execute::ExecuteError;
use kwdb_scale::core::ports::{
    DecommissionControl, DecommissionStatus, Gateway, HostFacts, NodeLifecycle, PortError, PortErrorKind,
    Ports, ProcessState, StartNode, StartOutcome, StopNode,
};
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{
    Change, Cluster, ClusterBuilder, ClusterSpec, Cure, Error, ErrorReason, Finding, HostName, HostSpec,
    NodeId, ResumeOptions, Severity, SpecError, State, StopReason, async_trait,
};
use serde_json::json;
use tracing::Instrument as _;
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::large::{PATIENCE, until_replicas_move};
use crate::suspend::newest;

fn four_members_and_empty_n5() -> World {
    let world = World::started(4);
    world.add_host(SimHost::numbered(5));
    world
}

/// Implements only the required methods, and optionally `wrapped`. Panics in `stop`.
#[derive(Debug)]
struct Wrapper {
    inner: Arc<dyn NodeLifecycle>,
    implements_wrapped: bool,
}

#[async_trait]
impl NodeLifecycle for Wrapper {
    fn wrapped(&self) -> Option<Arc<dyn NodeLifecycle>> {
        self.implements_wrapped.then(|| self.inner.clone())
    }

    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        self.inner.inspect(host).await
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        self.inner.start(node).await
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        self.inner.drain(node).await
    }

    async fn stop(&self, _node: &StopNode) -> Result<(), PortError> {
        panic!("a bug")
    }

    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        self.inner.process(node).await
    }
}

async fn cluster_with_wrapped_lifecycle(world: &World, implements_wrapped: bool) -> Cluster {
    let wrap = move |ports: Ports| Ports {
        lifecycle: Arc::new(Wrapper { inner: ports.lifecycle, implements_wrapped }),
        ..ports
    };
    ClusterBuilder::simulated(world).ports(wrap).build().await.unwrap()
}

/// The test of connectivity is an optional method of `NodeLifecycle`. A wrapper passes such methods on only
/// if it implements `wrapped`, which returns its inner port.
#[tokio::test]
async fn plan_warns_of_untested_connectivity_if_a_wrapper_hides_its_inner_port() {
    let implements_wrapped = false;
    let cluster = cluster_with_wrapped_lifecycle(&four_members_and_empty_n5(), implements_wrapped).await;

    let plan = cluster.plan(Change::add(["n5"])).await.unwrap();

    assert!(
        plan.findings.iter().any(|it| it.check == "host-reach-untested" && it.severity == Severity::Warn)
    );
}

#[tokio::test]
async fn plan_tests_connectivity_through_a_wrapper_that_exposes_its_inner_port() {
    let implements_wrapped = true;
    let cluster = cluster_with_wrapped_lifecycle(&four_members_and_empty_n5(), implements_wrapped).await;

    let plan = cluster.plan(Change::add(["n5"])).await.unwrap();

    assert!(
        !plan.findings.iter().any(|it| it.check == "host-reach-untested" && it.severity == Severity::Warn)
    );
}

#[tokio::test]
async fn panic_in_a_port_stops_the_operation_as_panicked() {
    let world = four_members_and_empty_n5();

    // The message of the panic is "a bug".
    let cluster = cluster_that_panics_when_it_stops_a_node(&world).await;

    let operation = cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap();
    let stopped = operation.wait().await.unwrap_err();

    assert_eq!(stopped.to_string(), "stopped: a port panicked: a bug");
    assert!(!stopped.evidence().is_empty());
    assert!(operation.snapshot().end.is_some());
    let past = newest(&cluster).await;
    assert_eq!(past.state(), State::Stopped(StopReason::Panicked));
}

#[tokio::test]
async fn history_names_who_has_resumed_an_operation_after_its_panic() {
    let world = four_members_and_empty_n5();
    let cluster = cluster_that_panics_when_it_stops_a_node(&world).await;
    let operation = cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap();
    operation.wait().await.unwrap_err();
    let past = newest(&cluster).await;

    // A new `Cluster` has working ports, so its resume finishes.
    let options = ResumeOptions::default().by("ops");
    Cluster::simulated(&world).resume_with(&past, options).await.unwrap().wait().await.unwrap();

    assert_eq!(json!(newest(&cluster).await).pointer("/resumed/0/by"), Some(&json!("ops")));
}

fn four_members_with_dead_n3_and_empty_n5() -> Cluster {
    let world = four_members_and_empty_n5();
    let cluster = Cluster::simulated(&world);
    assert!(world.kill("n3"));
    let until_seen_down = Duration::from_secs(30);
    world.advance(until_seen_down);
    cluster
}

/// `Change::members` names all hosts that are to be members.
#[tokio::test]
async fn member_list_that_includes_a_dead_node_is_refused() {
    let cluster = four_members_with_dead_n3_and_empty_n5();

    for change in
        [Change::members(["n1", "n2", "n3", "n4"]), Change::members(["n1", "n2", "n3", "n4"]).gone()]
    {
        let error = cluster.plan(change).await.unwrap_err();
        assert!(error.to_string().contains("node 3"), "{error}");
        assert!(matches!(error.cures().first(), Some(Cure::PlanIfGone(_))), "{error}");
    }
}

#[tokio::test]
async fn member_list_that_omits_a_dead_node_is_refused_without_gone() {
    let cluster = four_members_with_dead_n3_and_empty_n5();
    let members = Vec::from_iter(["n1", "n2", "n5"].map(String::from));

    assert!(matches!(cluster.plan(Change::members(&members)).await, Err(Error::Refused(_))));
}

#[tokio::test]
async fn member_list_removes_an_omitted_dead_node_before_an_omitted_live_one() {
    let cluster = four_members_with_dead_n3_and_empty_n5();

    // The list omits the dead n3 and the live n4. It arrives as JSON, as it would in a service.
    let members = Vec::from_iter(["n1", "n2", "n5"].map(String::from));
    let change: Change = serde_json::from_value(json!(Change::members(&members).gone())).unwrap();

    let first = cluster.plan_within(change.clone(), PATIENCE).await.unwrap();
    assert_eq!(first.gone(), [NodeId(3)]);
    assert_eq!(first.change.remove, [NodeId(3)]);
    cluster.start(first).await.unwrap().wait().await.unwrap();

    let second = cluster.plan_within(change.clone(), PATIENCE).await.unwrap();
    assert!(second.gone().is_empty());
    assert_eq!(second.change.remove, [NodeId(4)]);
    cluster.start(second).await.unwrap().wait().await.unwrap();

    assert!(cluster.plan(change).await.unwrap().is_empty());
}

/// Starts to remove n4, kills n2, and lets four minutes pass. Returns the operation and the time of the death.
async fn stall_removal_for_four_minutes_by_killing_n2(
    world: &World,
    cluster: &Cluster,
) -> (kwdb_scale::Operation, jiff::Timestamp) {
    let operation = cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap();
    until_replicas_move(&operation).await;

    assert!(world.kill("n2"));
    let died = world.now();
    while world.now() < died + Duration::from_secs(240) {
        tokio::task::yield_now().await;
    }
    (operation, died)
}

#[tokio::test]
#[ignore = "slow"]
async fn status_shows_the_time_of_the_last_progress_of_a_stalled_operation() {
    let world = four_members_and_empty_n5();
    let cluster = Cluster::simulated(&world);
    let (_operation, died) = stall_removal_for_four_minutes_by_killing_n2(&world, &cluster).await;

    let status = cluster.status().await.unwrap();

    let soon_after = died..died + Duration::from_secs(120);
    assert!(status.running.is_some());
    assert!(soon_after.contains(&status.last_progress.unwrap()), "{:?}", status.last_progress);
}

#[tokio::test]
#[ignore = "slow"]
async fn status_shows_since_when_a_node_is_down() {
    let world = four_members_and_empty_n5();
    let cluster = Cluster::simulated(&world);
    let (_operation, died) = stall_removal_for_four_minutes_by_killing_n2(&world, &cluster).await;

    let status = cluster.status().await.unwrap();

    let down = Vec::from_iter(status.nodes.iter().filter_map(|node| node.host.clone().zip(node.down_since)));
    let [(host, down_since)] = &down[..] else { panic!("exactly one node must be down: {down:?}") };
    assert_eq!(*host, HostName::from("n2"));
    let soon_after = died..died + Duration::from_secs(120);
    assert!(soon_after.contains(down_since), "{down_since}");
}

#[tokio::test]
#[ignore = "slow"]
async fn other_instance_sees_a_stalled_operation_as_running_until_its_shutdown() {
    let world = four_members_and_empty_n5();
    let cluster = Cluster::simulated(&world);
    let other_instance = Cluster::simulated(&world);
    let (operation, _) = stall_removal_for_four_minutes_by_killing_n2(&world, &cluster).await;
    assert_eq!(
        other_instance.status().await.unwrap().running.map(|running| running.id),
        Some(operation.id())
    );

    assert_eq!(operation.shutdown().await.unwrap_err().reason(), Some(StopReason::Shutdown));

    assert_eq!(other_instance.unfinished().await.unwrap().first().unwrap().state(), State::Interrupted);
}

#[tokio::test]
async fn async_custom_check_can_refuse_a_change() {
    let builder = ClusterBuilder::simulated(&four_members_and_empty_n5()).check_async(|_, _| async {
        tokio::task::yield_now().await;
        vec![Finding::new("budget", Severity::Refuse, "not paid for")]
    });

    let error = builder.build().await.unwrap().plan(Change::add(["n5"])).await.unwrap_err();
    assert!(error.to_string().contains("not paid for"), "{error}");
}

async fn cluster_that_panics_when_it_stops_a_node(world: &World) -> Cluster {
    let implements_wrapped = true;
    cluster_with_wrapped_lifecycle(world, implements_wrapped).await
}

/// Sleeps in real time before it sets or clears a mark.
#[derive(Debug)]
struct SlowControl(Arc<dyn DecommissionControl>);

#[async_trait]
impl DecommissionControl for SlowControl {
    async fn mark(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        tokio::time::sleep(Duration::from_millis(20)).await;
        self.0.mark(via, nodes, deadline).await
    }

    async fn recommission(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        tokio::time::sleep(Duration::from_millis(20)).await;
        self.0.recommission(via, nodes, deadline).await
    }
}

#[tokio::test]
async fn virtual_clock_waits_for_a_slow_custom_port() {
    // `SlowControl` sleeps for 20 ms of real time before it decommissions a node.
    let slow = |ports: Ports| Ports { control: Arc::new(SlowControl(ports.control)), ..ports };
    let cluster = ClusterBuilder::simulated(&four_members_and_empty_n5()).ports(slow).build().await.unwrap();

    // If virtual time ran on while the port sleeps, that call would miss its deadline.
    cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap().wait().await.unwrap();
}

fn cause<T: std::error::Error + 'static>(error: &dyn std::error::Error) -> Option<&T> {
    std::iter::successors(error.source(), |cause| (*cause).source()).find_map(|cause| cause.downcast_ref())
}

#[tokio::test]
async fn causes_of_a_missing_configuration_file_can_be_downcast() {
    let dir = tempfile::tempdir().unwrap();
    let error = Cluster::open(dir.path().join("missing.toml")).await.unwrap_err();

    assert!(cause::<SpecError>(&error).is_some());
    assert_eq!(cause::<std::io::Error>(&error).unwrap().kind(), std::io::ErrorKind::NotFound);
}

async fn running_scale_in() -> (Cluster, kwdb_scale::Operation) {
    let world = four_members_and_empty_n5();
    let cluster = Cluster::simulated(&world);
    let operation = cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap();
    until_replicas_move(&operation).await;
    (cluster, operation)
}

#[tokio::test]
async fn requested_stop_has_no_cause() {
    let (_cluster, operation) = running_scale_in().await;

    assert!(operation.stop().await.unwrap_err().source().is_none());
}

#[tokio::test]
async fn causes_of_an_undo_that_cannot_get_the_lock_can_be_downcast() {
    let (cluster, operation) = running_scale_in().await;
    operation.stop().await.unwrap_err();
    let _held = cluster.ports().lock.acquire("another operation").await.unwrap();

    let stopped = operation.undo().await.unwrap_err();

    assert_eq!(cause(&stopped).and_then(Error::reason), Some(ErrorReason::Pending), "{stopped}");
    assert!(cause::<PortError>(&stopped).is_some());
}

#[test]
fn cause_of_an_error_of_the_executor_can_be_downcast() {
    let error = ExecuteError::Lock(PortError::new(PortErrorKind::Denied, "held"));
    assert!(cause::<PortError>(&error).is_some());
}

#[tokio::test]
async fn error_prints_its_cause_once() {
    let dir = tempfile::tempdir().unwrap();
    let error = Cluster::open(dir.path().join("missing.toml")).await.unwrap_err();
    assert_eq!(error.to_string().matches("No such file").count(), 1, "{error}");
}

#[tokio::test]
async fn debug_output_has_no_secret() {
    let dir = tempfile::tempdir().unwrap();

    // The secret is in a host's environment, and in the arguments of a hook.
    let mut host = HostSpec::local("a", "127.0.0.1:1");
    host.env.insert("TOKEN".to_owned(), "hunter2".to_owned());
    let mut spec = ClusterSpec::insecure("north", [host]);
    spec.hooks.joined = Some(vec!["notify".to_owned(), "hunter2".to_owned()]);

    let cluster = Cluster::builder(spec.clone()).directory(dir.path()).build().await.unwrap();
    let text = format!("{spec:?} {:?} {:?}", cluster.ports(), cluster.hosts());
    assert!(text.contains("TOKEN"), "the variable's name is no secret: {text}");
    assert!(!text.contains("hunter2"), "{text}");
}

#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Vec<u8>>>);

impl std::io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Log {
    /// Collects what this thread traces, until the guard is dropped.
    pub(crate) fn capture(level: tracing::Level) -> (Self, impl Sized) {
        let log = Self::default();
        let writer = log.clone();
        // If there is only one subscriber, `tracing` asks the current thread's subscriber whether a call site
        // is enabled, and other tests' threads have none. A second subscriber avoids that.
        let other = tracing::Dispatch::new(tracing_subscriber::fmt().finish());
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(level)
            .with_span_events(FmtSpan::CLOSE)
            .with_writer(move || writer.clone());
        (log, (other, subscriber.finish().set_default()))
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

#[tokio::test]
async fn steps_are_logged_within_the_span_of_the_caller() {
    let (log, _guard) = Log::capture(tracing::Level::DEBUG);
    let cluster = Cluster::simulated(&four_members_and_empty_n5());

    let plan = cluster.plan(Change::remove(["n4"])).await.unwrap();
    cluster.start(plan).instrument(tracing::info_span!("request")).await.unwrap().wait().await.unwrap();

    let text = log.text();

    // A line begins with its spans, outermost first: `request:operation{id=…}:step{…}`.
    let has_all_spans = |line: &str| {
        line.contains("request:operation{id=") && line.contains(":step{number=2 name=\"await-empty\"}")
    };
    assert!(text.lines().any(has_all_spans), "{text}");
}
