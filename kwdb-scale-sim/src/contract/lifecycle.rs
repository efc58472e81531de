//! The contract of a `NodeLifecycle`.

use std::collections::BTreeSet;
use std::time::Duration;

use kwdb_scale_core::ports::{
    Clock, DecommissionControl, FactSource, Gateway, HostFacts, NodeLifecycle, PortErrorKind, ProcessState,
    StartNode, StartOutcome, StopNode, StoreContent,
};
use kwdb_scale_core::topology::{Address, HostName, NodeId, StartMode};

use super::wait::{
    assert_kind, expect_error, expect_known, expect_ok, fetch_liveness, fetch_nodes, wait_on_clock,
};

/// A healthy multi-replica cluster, with a member's host, a fresh host and optionally a misconfigured host.
#[derive(Debug)]
pub struct LifecycleFixture<'a> {
    /// The implementation under test.
    pub lifecycle: &'a dyn NodeLifecycle,
    /// Access to the cluster, used to verify the results.
    pub facts: &'a dyn FactSource,
    /// The clock that the cluster runs on.
    pub clock: &'a dyn Clock,
    /// A remaining node. Its `host` must be set.
    pub via: Gateway,
    /// RPC addresses of members.
    pub join: Vec<Address>,
    /// A host with an empty or absent store, and the address that its node will have.
    pub fresh: (HostName, Address),
    /// A host on which a start fails, for example because it is configured with another node's port.
    pub broken: Option<HostName>,
    /// Marks the node. Set this if the implementation only stops nodes that are marked and empty.
    pub control: Option<&'a dyn DecommissionControl>,
}

impl LifecycleFixture<'_> {
    fn fresh_host(&self) -> &HostName {
        let (host, _) = &self.fresh;
        host
    }

    fn fresh_address(&self) -> &Address {
        let (_, address) = &self.fresh;
        address
    }
}

const DEADLINE: Duration = Duration::from_secs(60);

/// Checks the contract of a `NodeLifecycle`.
///
/// * Inspecting a host does not change it.
/// * A start with an empty join list is refused, and a failed start reports its cause.
/// * A start on a fresh host adds one member.
/// * `drain` and `stop` can be repeated.
/// * `process` distinguishes a running node from a stopped one.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn node_lifecycle(fixture: &LifecycleFixture<'_>) {
    let member_host = member_host_is_in_use(fixture).await;
    fresh_host_is_unused_and_inspection_leaves_it_so(fixture, &member_host).await;
    unknown_host_cannot_be_inspected(fixture).await;

    bad_starts_add_no_member(fixture).await;
    let node = start_adds_one_member(fixture).await;
    started_node_uses_its_port_and_store(fixture).await;

    let stop = StopNode {
        node,
        address: fixture.fresh_address().clone(),
        host: Some(fixture.fresh_host().clone()),
        via: fixture.via.clone(),
        deadline: DEADLINE,
    };
    assert_eq!(process_state(fixture, &stop).await, ProcessState::Running);
    // The fixture has a `control` if the implementation stops only nodes that are marked and empty.
    if let Some(control) = fixture.control {
        unmarked_node_is_not_stopped(fixture, &stop).await;
        mark_and_wait_until_empty(fixture, control, node).await;
    }

    drain_can_be_repeated_and_stops_nothing(fixture, &stop).await;
    stop_ends_the_process_and_can_be_repeated(fixture, &stop).await;
    stopped_node_frees_its_port_and_keeps_its_store(fixture).await;
    gateway_still_runs(fixture, &stop).await;
}

fn start_request(fixture: &LifecycleFixture<'_>, host: &HostName) -> StartNode {
    StartNode {
        host: host.clone(),
        mode: StartMode::MultiReplica,
        join: fixture.join.clone(),
        deadline: DEADLINE,
    }
}

/// Inspects the gateway's host, and returns what was found.
async fn member_host_is_in_use(fixture: &LifecycleFixture<'_>) -> HostFacts {
    let host = fixture.via.host.as_ref().expect("the fixture's gateway names its host");
    let member_host = expect_ok("looking at a member's host", fixture.lifecycle.inspect(host).await);
    assert_eq!(&member_host.host, host);
    // A build tag looks like `V3.2.1`.
    assert!(expect_known("its build", &member_host.build).starts_with('V'), "{member_host:?}");

    assert!(!member_host.stores.is_empty(), "{member_host:?}");
    for store in &member_host.stores {
        let content = expect_known(&store.path, &store.content);
        assert!(matches!(content, StoreContent::InUse(names) if !names.is_empty()), "{store:?}");
    }
    assert!(
        expect_known("what listens", &member_host.listening).contains(&fixture.via.address),
        "{member_host:?}"
    );
    assert_eq!(member_host.can_authenticate.known(), Some(&true), "{member_host:?}");

    member_host
}

async fn fresh_host_is_unused_and_inspection_leaves_it_so(
    fixture: &LifecycleFixture<'_>,
    member_host: &HostFacts,
) {
    let first = expect_ok("looking at a fresh host", fixture.lifecycle.inspect(fixture.fresh_host()).await);
    assert_eq!(&first.host, fixture.fresh_host());
    assert_eq!(first.build, member_host.build, "one program on all hosts");
    assert_eq!(first.secure, member_host.secure);

    for store in &first.stores {
        let content = expect_known(&store.path, &store.content);
        assert!(matches!(content, StoreContent::Absent | StoreContent::Empty), "{store:?}");
    }
    assert_eq!(expect_known("what listens", &first.listening), &Vec::<Address>::new());

    let second = expect_ok("looking again", fixture.lifecycle.inspect(fixture.fresh_host()).await);
    assert_eq!(second.without_volatile(), first.without_volatile(), "looking changes nothing");
}

async fn unknown_host_cannot_be_inspected(fixture: &LifecycleFixture<'_>) {
    let error =
        expect_error("looking at an unknown host", fixture.lifecycle.inspect(&"no-such-host".into()).await);
    assert_kind(&error, PortErrorKind::Config);
    assert!(error.chain().contains("no-such-host"), "{}", error.chain());
}

async fn bad_starts_add_no_member(fixture: &LifecycleFixture<'_>) {
    let before = fetch_member_ids(fixture).await;

    let alone = StartNode { join: Vec::new(), ..start_request(fixture, fixture.fresh_host()) };
    let error = expect_error("a start with nobody to join", fixture.lifecycle.start(&alone).await);
    assert_kind(&error, PortErrorKind::Config);

    let on_unknown_host = start_request(fixture, &"no-such-host".into());
    let error = expect_error("a start on an unknown host", fixture.lifecycle.start(&on_unknown_host).await);
    assert_kind(&error, PortErrorKind::Config);

    if let Some(broken) = &fixture.broken {
        match expect_ok("a start that fails", fixture.lifecycle.start(&start_request(fixture, broken)).await)
        {
            StartOutcome::Failed(reason) => assert!(!reason.trim().is_empty(), "it says why"),
            other => panic!("a node cannot start on {broken}, and the outcome is {other:?}"),
        }
    }

    assert_eq!(fetch_member_ids(fixture).await, before, "nobody joined");
}

async fn fetch_member_ids(fixture: &LifecycleFixture<'_>) -> BTreeSet<NodeId> {
    fetch_liveness(fixture.facts, &fixture.via.sql_address).await.iter().map(|row| row.node_id).collect()
}

/// Starts a node on the fresh host, waits until it has joined, and returns its id.
async fn start_adds_one_member(fixture: &LifecycleFixture<'_>) -> NodeId {
    let before = fetch_member_ids(fixture).await;
    let outcome = expect_ok(
        "starting a node",
        fixture.lifecycle.start(&start_request(fixture, fixture.fresh_host())).await,
    );
    assert!(matches!(outcome, StartOutcome::Started | StartOutcome::StillStarting(_)), "{outcome:?}");

    wait_on_clock(fixture.clock, "the node joined", async || {
        let new: Vec<NodeId> = fetch_member_ids(fixture).await.difference(&before).copied().collect();
        assert!(new.len() <= 1, "one start makes one member: {new:?}");
        let id = *new.first()?;

        let rows = fetch_nodes(fixture.facts, &fixture.via.sql_address).await;
        let row = rows.iter().find(|row| row.node_id == id)?;
        if row.is_live != Some(true) {
            return None;
        }

        assert_eq!(
            row.address.as_ref(),
            Some(fixture.fresh_address()),
            "it is known at the address of its host"
        );
        assert_eq!(row.start_mode, Some(StartMode::MultiReplica));
        Some(id)
    })
    .await
}

async fn started_node_uses_its_port_and_store(fixture: &LifecycleFixture<'_>) {
    let host = expect_ok(
        "looking at the host of the new node",
        fixture.lifecycle.inspect(fixture.fresh_host()).await,
    );
    assert!(expect_known("what listens", &host.listening).contains(fixture.fresh_address()), "{host:?}");
    let content = host.stores.first().map(|store| expect_known(&store.path, &store.content));
    assert!(matches!(content, Some(StoreContent::InUse(_))), "{host:?}");
}

async fn process_state(fixture: &LifecycleFixture<'_>, stop: &StopNode) -> ProcessState {
    expect_ok("looking at the process", fixture.lifecycle.process(stop).await)
}

async fn unmarked_node_is_not_stopped(fixture: &LifecycleFixture<'_>, stop: &StopNode) {
    let error = expect_error("stopping a node that is not marked", fixture.lifecycle.stop(stop).await);
    assert_kind(&error, PortErrorKind::Denied);
    assert_eq!(process_state(fixture, stop).await, ProcessState::Running, "a refusal stops nothing");
}

async fn mark_and_wait_until_empty(
    fixture: &LifecycleFixture<'_>,
    control: &dyn DecommissionControl,
    node: NodeId,
) {
    wait_on_clock(fixture.clock, "the node is marked and empty", async || {
        // Marking again is harmless, and returns the current replica count.
        let marked = expect_ok("marking it", control.mark(&fixture.via, &[node], DEADLINE).await);
        marked.iter().all(|status| status.replicas == 0).then_some(())
    })
    .await;
}

async fn drain_can_be_repeated_and_stops_nothing(fixture: &LifecycleFixture<'_>, stop: &StopNode) {
    for _ in 0..2 {
        expect_ok("draining a node, and again", fixture.lifecycle.drain(stop).await);
    }
    wait_on_clock(fixture.clock, "its draining is heard of", async || {
        let rows = fetch_liveness(fixture.facts, &fixture.via.sql_address).await;
        rows.iter().any(|row| row.node_id == stop.node && row.draining == Some(true)).then_some(())
    })
    .await;
    assert_eq!(process_state(fixture, stop).await, ProcessState::Running, "draining ends nothing");
}

async fn stop_ends_the_process_and_can_be_repeated(fixture: &LifecycleFixture<'_>, stop: &StopNode) {
    expect_ok("stopping it", fixture.lifecycle.stop(stop).await);
    wait_on_clock(fixture.clock, "the process is gone", async || {
        (process_state(fixture, stop).await == ProcessState::Stopped).then_some(())
    })
    .await;

    expect_ok("stopping a node that is down", fixture.lifecycle.stop(stop).await);
    assert_eq!(process_state(fixture, stop).await, ProcessState::Stopped);
}

async fn stopped_node_frees_its_port_and_keeps_its_store(fixture: &LifecycleFixture<'_>) {
    let host =
        expect_ok("looking at the host afterwards", fixture.lifecycle.inspect(fixture.fresh_host()).await);
    assert_eq!(expect_known("what listens", &host.listening), &Vec::<Address>::new());
    let content = host.stores.first().map(|store| expect_known(&store.path, &store.content));
    assert!(matches!(content, Some(StoreContent::InUse(_))), "its store stays: {host:?}");
}

async fn gateway_still_runs(fixture: &LifecycleFixture<'_>, stop: &StopNode) {
    // `process` takes a `StopNode` only to name the node. Nothing is stopped here.
    let gateway = StopNode {
        address: fixture.via.address.clone(),
        node: fixture.via.node,
        host: fixture.via.host.clone(),
        ..stop.clone()
    };
    let state = expect_ok("looking at the gateway", fixture.lifecycle.process(&gateway).await);
    assert_eq!(state, ProcessState::Running, "nobody else was stopped");
}
