//! Core's kwbase adapters on simulated hosts: the simulator must accept their command lines, and they must
//! parse its output.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale_core::execute::{End, Operation, Ports};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::kwbase::Kwbase;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::{
    DecommissionControl, Gateway, HostFacts, NodeLifecycle, PortError, PortErrorKind, PortState,
    ProcessState, StartNode, StartOutcome, StopNode, StoreContent, async_trait,
};
use kwdb_scale_core::request::{Goal, NodeRef, Options, Request};
use kwdb_scale_core::start_command::SharedFlags;
use kwdb_scale_core::topology::{Address, HostName, NodeId, StartMode};
use kwdb_scale_sim::memory::{Call, Fault, Faulty, SimHost, SimTransport, Which, World};
use kwdb_scale_sim::model::{Config, Security};

use crate::model_support::table_with_ranges;
use crate::planning::plan;
use crate::property::sweep;

const DEADLINE: Duration = Duration::from_secs(60);
const TIME_TO_SETTLE: Duration = Duration::from_mins(5);

fn kwbase(world: &World) -> Kwbase<SimTransport> {
    let hosts: Vec<_> = world.hosts().iter().map(SimHost::kwbase).collect();
    Kwbase::new(Arc::new(world.transport()), hosts).unwrap()
}

fn gateway(world: &World, n: u16) -> Gateway {
    let host = SimHost::numbered(n);
    let node = world.node_on(host.name.as_str()).unwrap();
    Gateway { node, sql_address: host.address.clone(), address: host.address, host: Some(host.name) }
}

fn stop_request(world: &World, n: u16) -> StopNode {
    let g = gateway(world, n);
    StopNode { node: g.node, address: g.address, host: g.host, via: gateway(world, 1), deadline: DEADLINE }
}

async fn apply(world: &World, ports: Ports, operation: Goal) -> End {
    let request = Request { operation, inventory: world.inventory(), options: Options::default() };
    let seen = ports.observe(&request).await.unwrap();
    let plan = plan(&ports, &seen, &request, &Policy::default()).await.unwrap();
    Operation::begin(plan, ports).await.unwrap().run().await
}

fn kwbase_ports(world: &World) -> Ports {
    let kwbase = Arc::new(kwbase(world));
    Ports { control: kwbase.clone(), lifecycle: kwbase, ..world.ports() }
}

async fn assert_scales_out_and_in(config: Config) {
    let security = config.security.clone();
    let world = World::started_with(config, StartMode::MultiReplica, 4);
    world.cluster().create_table(table_with_ranges(21)).unwrap();
    world.advance(TIME_TO_SETTLE);
    world.add_host(SimHost { security, ..SimHost::numbered(5) });

    let out = Goal::ScaleOut { hosts: vec![HostName::new("n5")] };
    let end = apply(&world, kwbase_ports(&world), out).await;
    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert_eq!(world.node_on("n5"), Some(NodeId(5)));

    let scale_in = Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(5))] };
    let end = apply(&world, kwbase_ports(&world), scale_in).await;
    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert!(!world.cluster().listening(&SimHost::numbered(5).address));
    assert_eq!(world.cluster().replica_count(NodeId(5)), 0);
}

#[tokio::test]
async fn scales_an_insecure_cluster_out_and_in() {
    assert_scales_out_and_in(Config::default()).await;
}

#[tokio::test]
async fn scales_a_secure_cluster_out_and_in() {
    assert_scales_out_and_in(Config { security: Security::Ca("lab".to_owned()), ..Config::default() }).await;
}

async fn assert_removes_node_4(world: &World, kwbase: Kwbase<SimTransport>) {
    let kwbase = Arc::new(kwbase);
    let ports = Ports { control: kwbase.clone(), lifecycle: kwbase, ..world.ports() };
    let end = apply(world, ports, Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(4))] }).await;
    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert!(!world.cluster().listening(&SimHost::numbered(4).address));
}

#[tokio::test]
async fn removes_a_node_that_has_a_separate_sql_port() {
    let world = World::new(Config::default());
    let host = |n| SimHost {
        sql_address: Some(Address::new(format!("127.0.0.1:{}", 36256 + n))),
        ..SimHost::numbered(n)
    };
    world.start_all(&StartMode::MultiReplica, (1..=4).map(host).collect());
    world.advance(TIME_TO_SETTLE);

    assert_removes_node_4(&world, kwbase(&world)).await;
}

fn four_nodes_started_with(flag: &str) -> World {
    let world = World::new(Config::default());
    let flags = SharedFlags::parse(&["kwbase", "start", flag]).known().cloned().unwrap();
    for n in 1..=4 {
        world.cluster().set_start_flags(&SimHost::numbered(n).address, flags.clone());
    }
    world.start_all(&StartMode::MultiReplica, (1..=4).map(SimHost::numbered).collect());
    world.advance(TIME_TO_SETTLE);
    world
}

fn kwbase_with_extra_flag(world: &World, flag: &str) -> Kwbase<SimTransport> {
    let mut hosts: Vec<_> = world.hosts().iter().map(SimHost::kwbase).collect();
    for host in &mut hosts {
        host.extra_flags.push(flag.to_owned());
    }
    Kwbase::new(Arc::new(world.transport()), hosts).unwrap()
}

#[tokio::test]
async fn command_without_the_cluster_name_is_rejected() {
    let world = four_nodes_started_with("--cluster-name=prod");
    let via = gateway(&world, 1);

    let error = kwbase(&world).mark(&via, &[NodeId(4)], DEADLINE).await.unwrap_err();

    assert!(error.chain().contains("expects cluster name"), "{}", error.chain());
}

async fn assert_every_kind_of_command_succeeds(world: &World, kwbase: Kwbase<SimTransport>) {
    let via = gateway(world, 1);
    let marked = kwbase.mark(&via, &[NodeId(4)], DEADLINE).await.unwrap();
    assert!(marked[0].decommissioning);
    let recommissioned = kwbase.recommission(&via, &[NodeId(4)], DEADLINE).await.unwrap();
    assert!(!recommissioned[0].decommissioning);

    world.advance(TIME_TO_SETTLE);
    assert_removes_node_4(world, kwbase).await;
}

#[tokio::test]
async fn commands_pass_the_configured_cluster_name() {
    let world = four_nodes_started_with("--cluster-name=prod");
    let kwbase = kwbase_with_extra_flag(&world, "--cluster-name=prod");

    assert_every_kind_of_command_succeeds(&world, kwbase).await;
}

#[tokio::test]
async fn commands_pass_the_discovered_cluster_name() {
    let world = four_nodes_started_with("--cluster-name=prod");
    // With a source of facts, the adapter learns the name from the cluster.
    let kwbase = kwbase(&world).with_facts(world.ports().facts);

    assert_every_kind_of_command_succeeds(&world, kwbase).await;
}

#[tokio::test]
async fn inspection_of_an_unused_host_finds_only_its_build() {
    let world = World::started(3);
    world.add_host(SimHost { build: Some("V3.1.0".to_owned()), ..SimHost::numbered(4) });
    let kwbase = kwbase(&world);

    let new_host = kwbase.inspect(&HostName::new("n4")).await.unwrap();
    assert_eq!(new_host.build, Fact::Known("V3.1.0".to_owned()));
    assert_eq!(new_host.stores[0].content, Fact::Known(StoreContent::Absent));
    assert_eq!(new_host.listening, Fact::Known(Vec::new()));
}

#[tokio::test]
async fn inspection_of_a_member_finds_its_store_and_ports_in_use() {
    let world = World::started(3);
    let kwbase = kwbase(&world);

    let member = kwbase.inspect(&HostName::new("n1")).await.unwrap();
    let Fact::Known(StoreContent::InUse(names)) = &member.stores[0].content else { panic!("{member:?}") };
    assert!(names.iter().any(|n| n == "kwbase.start_mode"), "{names:?}");
    assert_eq!(member.listening.known().map(Vec::len), Some(2), "the ports for RPC and HTTP");
}

#[tokio::test]
async fn mark_of_an_unknown_node_fails_with_its_own_error_kind() {
    let world = World::started(4);
    let kwbase = kwbase(&world);
    let via = gateway(&world, 1);

    let unknown = kwbase.mark(&via, &[NodeId(4), NodeId(99)], DEADLINE).await.unwrap_err();
    assert_eq!(unknown.kind(), PortErrorKind::UnknownNode, "{}", unknown.chain());
}

#[tokio::test]
async fn recommission_clears_the_mark_that_a_failed_command_has_left() {
    let world = World::started(4);
    let kwbase = kwbase(&world);
    let via = gateway(&world, 1);
    // KWDB marks node 4 before it fails at the unknown node 99.
    kwbase.mark(&via, &[NodeId(4), NodeId(99)], DEADLINE).await.unwrap_err();
    let before = world.control().status(&via, &[NodeId(4)], DEADLINE).await.unwrap().unwrap();
    assert!(before[0].decommissioning);

    let statuses = kwbase.recommission(&via, &[NodeId(4)], DEADLINE).await.unwrap();

    assert!(!statuses[0].decommissioning);
}

#[tokio::test]
async fn start_in_the_wrong_mode_fails_with_kwdbs_message() {
    // The cluster is multi-replica.
    let world = World::started(4);
    world.add_host(SimHost::numbered(5));
    let kwbase = kwbase(&world);
    let mode = StartMode::SingleReplica;
    let join = vec![gateway(&world, 1).address];
    let start = StartNode { host: HostName::new("n5"), mode, join, deadline: DEADLINE };

    let StartOutcome::Failed(text) = kwbase.start(&start).await.unwrap() else { panic!() };
    assert!(text.contains("start-single-replica"), "{text}");
}

#[tokio::test]
async fn stop_is_denied_until_the_node_is_marked_and_empty() {
    let world = World::started(4);
    let kwbase = kwbase(&world);
    let stop = stop_request(&world, 4);

    let refused = kwbase.stop(&stop).await.unwrap_err();
    assert_eq!(refused.kind(), PortErrorKind::Denied, "{}", refused.chain());

    mark_node_4_and_wait_until_empty(&world, &kwbase).await;
    kwbase.drain(&stop).await.unwrap();
    kwbase.stop(&stop).await.unwrap();
    assert_eq!(kwbase.process(&stop).await.unwrap(), ProcessState::Stopped);
}

#[tokio::test]
async fn stop_of_a_stopped_node_succeeds() {
    let world = World::started(4);
    let kwbase = kwbase(&world);
    let stop = stop_request(&world, 4);
    mark_node_4_and_wait_until_empty(&world, &kwbase).await;
    kwbase.drain(&stop).await.unwrap();
    kwbase.stop(&stop).await.unwrap();
    assert_eq!(kwbase.process(&stop).await.unwrap(), ProcessState::Stopped);

    kwbase.stop(&stop).await.unwrap();
}

async fn mark_node_4_and_wait_until_empty(world: &World, kwbase: &Kwbase<SimTransport>) {
    let via = gateway(world, 1);
    // Repeating the mark returns the number of replicas that are left.
    while kwbase.mark(&via, &[NodeId(4)], DEADLINE).await.unwrap()[0].replicas > 0 {
        world.advance(Duration::from_secs(60));
    }
}

#[tokio::test]
async fn mark_on_a_single_replica_cluster_fails_with_its_own_error_kind() {
    let single = World::started_with(Config::default(), StartMode::SingleReplica, 3);
    let refused = kwbase(&single).mark(&gateway(&single, 1), &[NodeId(3)], DEADLINE).await.unwrap_err();
    assert_eq!(refused.kind(), PortErrorKind::SingleReplica, "{}", refused.chain());
}

/// With two of three nodes dead there is no quorum, so the decommission never returns.
#[tokio::test]
async fn a_command_that_hangs_ends_at_its_deadline() {
    let world = World::started(3);
    for n in [2, 3] {
        world.cluster().kill_node(&SimHost::numbered(n).address);
    }

    let began = world.now();
    let error = kwbase(&world).mark(&gateway(&world, 1), &[NodeId(3)], DEADLINE).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Deadline, "{}", error.chain());
    assert_eq!(world.now().duration_since(began).as_secs(), DEADLINE.as_secs() as i64);
}

#[tokio::test]
async fn lost_answer_is_reported_as_connection_lost() {
    let world = World::started(4);
    let lossy = Faulty::new(&world, Arc::new(world.transport())).with(
        Call::Run,
        Which::Nth(1),
        Fault::LoseAnswer(PortErrorKind::ConnectionLost),
    );
    let hosts: Vec<_> = world.hosts().iter().map(SimHost::kwbase).collect();
    let kwbase = Kwbase::new(Arc::new(lossy), hosts).unwrap();

    let lost = kwbase.mark(&gateway(&world, 1), &[NodeId(4)], DEADLINE).await.unwrap_err();

    assert_eq!(lost.kind(), PortErrorKind::ConnectionLost);
    let via = gateway(&world, 1).address;
    let status = world.cluster().decommission_status(&via, &[NodeId(4)]).unwrap();
    assert!(status[0].decommissioning, "the mark must take effect although its answer is lost");
}

/// Hosts behind a firewall that keeps n4 from a port of n5.
#[derive(Debug)]
struct Firewall {
    world: World,
    hosts: Arc<dyn NodeLifecycle>,
    port: Address,
    /// The results of the connections while the node runs. The last one repeats.
    results: Mutex<Vec<Fact<PortState>>>,
}

const NEW_NODE_BRPC: &str = "127.0.0.1:27261";
const NEW_NODE_RPC: &str = "127.0.0.1:26261";

#[async_trait]
impl NodeLifecycle for Firewall {
    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        self.hosts.inspect(host).await
    }

    async fn reach(
        &self,
        host: &HostName,
        to: &[Address],
        deadline: Duration,
    ) -> Result<Vec<Fact<PortState>>, PortError> {
        let mut states = self.hosts.reach(host, to, deadline).await?;
        for (address, state) in to.iter().zip(&mut states) {
            if host.as_str() == "n4" && *address == self.port && self.world.node_on("n5").is_some() {
                let mut results = self.results.lock().unwrap();
                *state = if results.len() > 1 { results.remove(0) } else { results.first().unwrap().clone() };
            }
        }
        Ok(states)
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        self.hosts.start(node).await
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        self.hosts.drain(node).await
    }

    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.hosts.stop(node).await
    }

    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        self.hosts.process(node).await
    }
}

/// Adds host n5 to four members. Once its node runs, successive probes of `port` from n4 have these
/// `results`.
async fn scale_out_behind_firewall(port: &str, results: &[Fact<PortState>]) -> End {
    let world = World::started(4);
    world.add_host(SimHost::numbered(5));
    let host = HostName::new("n5");
    let mut inventory = world.inventory();
    inventory.hosts.get_mut(&host).unwrap().brpc_address = Some(Address::new(NEW_NODE_BRPC));
    let request =
        Request { operation: Goal::ScaleOut { hosts: vec![host] }, inventory, options: Options::default() };

    let results = Mutex::new(results.to_vec());
    let firewall =
        Firewall { world: world.clone(), hosts: world.ports().lifecycle, port: port.into(), results };
    let ports = Ports { lifecycle: Arc::new(firewall), ..world.ports() };

    let plan =
        plan(&ports, &ports.observe(&request).await.unwrap(), &request, &Policy::default()).await.unwrap();
    Operation::begin(plan, ports).await.unwrap().run().await
}

/// A member probes the TCP ports of the new node. The first probe finds one blocked, and the later ones have
/// no result.
#[tokio::test]
async fn scale_out_stops_if_a_port_of_the_new_node_was_last_seen_blocked() {
    let no_result = Fact::unknown("the host does not answer");

    for (port, state) in sweep([
        (NEW_NODE_BRPC, PortState::NoAnswer),
        (NEW_NODE_RPC, PortState::NoAnswer),
        (NEW_NODE_RPC, PortState::Closed),
    ]) {
        let probe_results = [Fact::Known(state), no_result.clone()];
        let end = scale_out_behind_firewall(port, &probe_results).await;
        assert!(matches!(&end, End::Stopped(stopped) if stopped.message.contains(port)), "{end:?}");
    }
}

#[tokio::test]
async fn scale_out_finishes_once_a_blocked_port_of_the_new_node_is_seen_open() {
    let no_result = Fact::unknown("the host does not answer");
    let probe_results = [Fact::Known(PortState::Closed), no_result, Fact::Known(PortState::Open)];

    let end = scale_out_behind_firewall(NEW_NODE_RPC, &probe_results).await;

    assert!(matches!(end, End::Done(_)), "{end:?}");
}

#[tokio::test]
async fn scale_out_finishes_if_a_port_of_the_new_node_cannot_be_probed() {
    let probe_results = [Fact::unknown("the host does not answer")];

    let end = scale_out_behind_firewall(NEW_NODE_RPC, &probe_results).await;

    assert!(matches!(end, End::Done(_)), "{end:?}");
}
