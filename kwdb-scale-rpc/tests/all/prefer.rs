//! Tests the choice between the RPC and commands on hosts, against a simulated cluster.
use crate::sim;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale_core::ports::{
    BegunMark, BegunWork, DecommissionControl, DecommissionStatus, Gateway, HostFacts, Means, NodeLifecycle,
    PortError, PortErrorKind, ProcessState, StartNode, StartOutcome, StopNode, async_trait,
};
use kwdb_scale_core::topology::{HostName, NodeId, RangeId};
use kwdb_scale_rpc::{AdminRpc, Chosen, Prefer, Secure};
use kwdb_scale_sim::process::{Pace, refusing_address};
use sim::{DEADLINE, SimCluster, fails, gateway, insecure, with_short_timeouts};

/// The id of a gateway at which nothing listens.
const ANY_NODE: usize = 9;

/// Fake host commands that only record their calls. Every lookup on a host fails.
#[derive(Debug, Default)]
struct Commands {
    calls: Mutex<Vec<&'static str>>,
}

impl Commands {
    fn record_call(&self, what: &'static str) {
        self.calls.lock().unwrap().push(what);
    }

    fn take_calls(&self) -> Vec<&'static str> {
        std::mem::take(&mut self.calls.lock().unwrap())
    }
}

type Statuses = Result<Vec<DecommissionStatus>, PortError>;

fn stop_request_without_host(sim: &SimCluster, node: usize) -> StopNode {
    let Gateway { node, address, .. } = sim.via(node);
    StopNode { node, address, host: None, via: sim.via(1), deadline: DEADLINE }
}

fn stop_request_on_host(sim: &SimCluster, node: usize, host: &str) -> StopNode {
    StopNode { host: Some(HostName::new(host)), ..stop_request_without_host(sim, node) }
}

fn no_host() -> PortError {
    PortError::new(PortErrorKind::Config, "no host is known")
}

#[async_trait]
impl DecommissionControl for Commands {
    async fn mark(&self, _: &Gateway, _: &[NodeId], _: Duration) -> Statuses {
        self.record_call("mark");
        Ok(Vec::new())
    }

    async fn recommission(&self, _: &Gateway, _: &[NodeId], _: Duration) -> Statuses {
        self.record_call("recommission");
        Ok(Vec::new())
    }

    async fn mark_under_way(&self, _: &BegunMark) -> Result<Option<String>, PortError> {
        Err(no_host())
    }
}

#[async_trait]
impl NodeLifecycle for Commands {
    async fn inspect(&self, _: &HostName) -> Result<HostFacts, PortError> {
        Err(no_host())
    }

    async fn start(&self, _: &StartNode) -> Result<StartOutcome, PortError> {
        self.record_call("start");
        Ok(StartOutcome::Started)
    }

    async fn drain(&self, _: &StopNode) -> Result<(), PortError> {
        self.record_call("drain");
        Ok(())
    }

    async fn stop(&self, _: &StopNode) -> Result<(), PortError> {
        self.record_call("stop");
        Ok(())
    }

    fn owned(&self) -> BTreeSet<HostName> {
        [HostName::new("systemd-host")].into()
    }

    fn looks_on(&self, host: &HostName) -> bool {
        host.as_str() == "n4"
    }

    async fn work_under_way(&self, _: &BegunWork) -> Result<Option<String>, PortError> {
        Err(no_host())
    }

    async fn process(&self, _: &StopNode) -> Result<ProcessState, PortError> {
        self.record_call("process");
        Ok(ProcessState::Unknown)
    }
}

async fn choose_rpc_over_fake_commands(sim: &SimCluster) -> (Chosen, Arc<Commands>) {
    let commands = Arc::new(Commands::default());
    let chosen = Prefer::new(Ok(insecure()), commands.clone()).choose(&[sim.via(2)]).await;
    (chosen, commands)
}

#[tokio::test]
async fn the_rpc_is_chosen_when_a_node_accepts_it() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let commands = Arc::new(Commands::default());
    let (_port_reservation, closed_port) = refusing_address().unwrap();
    let dead_gateway = gateway(ANY_NODE, &closed_port);

    let chosen = Prefer::new(Ok(insecure()), commands)
        .choose(&[dead_gateway.clone(), dead_gateway.clone(), sim.via(2)])
        .await;
    let why = format!("node 2 at {} accepts it", sim.addresses[1]);
    assert_eq!(chosen.means, Means::AdminRpc { why, marks_on_hosts: false });
    assert_eq!(chosen.control.means().as_ref(), Some(&chosen.means));
    assert!(chosen.queue.is_some(), "only the RPC can enqueue ranges");
}

#[tokio::test]
async fn the_chosen_rpc_decommissions_and_checks_a_running_node_without_commands() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let (chosen, commands) = choose_rpc_over_fake_commands(&sim).await;
    let via = sim.via(1);
    let four = NodeId(4);

    chosen.control.mark(&via, &[four], DEADLINE).await.unwrap();
    assert!(chosen.control.status(&via, &[four], DEADLINE).await.unwrap().unwrap()[0].decommissioning);
    chosen.control.recommission(&via, &[four], DEADLINE).await.unwrap();
    assert_eq!(
        chosen.lifecycle.process(&stop_request_without_host(&sim, 4)).await.unwrap(),
        ProcessState::Running
    );

    assert_eq!(commands.take_calls(), Vec::<&str>::new());
}

#[tokio::test]
async fn a_closed_port_counts_as_a_stopped_node_only_if_its_host_cannot_be_inspected() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let (chosen, commands) = choose_rpc_over_fake_commands(&sim).await;
    let (_port_reservation, closed_port) = refusing_address().unwrap();

    // The fake commands can inspect only the host n4.
    let at_closed_port = StopNode { address: closed_port, ..stop_request_without_host(&sim, 4) };
    assert_eq!(chosen.lifecycle.process(&at_closed_port).await.unwrap(), ProcessState::Stopped);
    let on_unknown_host = StopNode { host: Some(HostName::new("n5")), ..at_closed_port.clone() };
    assert_eq!(chosen.lifecycle.process(&on_unknown_host).await.unwrap(), ProcessState::Stopped);
    assert_eq!(commands.take_calls(), Vec::<&str>::new());

    // On n4 they are asked, and their answer is always `Unknown`.
    let on_configured_host = StopNode { host: Some(HostName::new("n4")), ..at_closed_port };
    assert_eq!(chosen.lifecycle.process(&on_configured_host).await.unwrap(), ProcessState::Unknown);
    assert_eq!(commands.take_calls(), ["process"]);
}

/// `mark_under_way` and `work_under_way` search hosts for a command that an earlier run has left running.
/// With the fake commands, that search always fails.
#[tokio::test]
async fn a_failed_search_for_leftover_commands_is_an_error_only_if_the_work_names_a_host() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let (chosen, commands) = choose_rpc_over_fake_commands(&sim).await;
    let via = sim.via(1);
    let four = NodeId(4);

    // This mark and this stop name no host, so they cannot have run a command. The failure is ignored.
    let mark = BegunMark { nodes: vec![four], hosts: Vec::new(), via: vec![via.clone()] };
    assert_eq!(chosen.control.mark_under_way(&mark).await.unwrap(), None);
    let work = BegunWork::Stop { node: stop_request_without_host(&sim, 4), via: vec![via.clone()] };
    assert_eq!(chosen.lifecycle.work_under_way(&work).await.unwrap(), None);

    let mark_on_n4 = BegunMark { hosts: vec![HostName::new("n4")], ..mark };
    assert!(chosen.control.mark_under_way(&mark_on_n4).await.is_err());
    assert_eq!(commands.take_calls(), Vec::<&str>::new(), "a search must not mark or stop anything");
}

async fn demand_rpc_except_for_marks(sim: &SimCluster) -> (Chosen, Arc<Commands>) {
    let commands = Arc::new(Commands::default());
    let prefer = Prefer::new(Ok(insecure()), commands.clone()).with_marks_on_hosts(true);
    (prefer.demand(&[sim.via(1)], "a test").await.unwrap(), commands)
}

#[tokio::test]
async fn the_description_of_a_demanded_rpc_says_if_marks_run_on_hosts() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let commands = Arc::new(Commands::default());
    let via = sim.via(1);

    let demanded_by = "a test";
    let chosen = Prefer::new(Ok(insecure()), commands)
        .with_marks_on_hosts(true)
        .demand(std::slice::from_ref(&via), demanded_by)
        .await
        .unwrap();

    assert!(chosen.means.marks_on_hosts());
    let text = format!(
        "the admin RPC ({demanded_by}; node 1 at {} accepts it; marks by commands on hosts)",
        via.address
    );
    assert_eq!(chosen.means.to_string(), text);
}

#[tokio::test]
async fn marks_on_hosts_run_as_commands_although_the_rpc_is_chosen() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let (chosen, commands) = demand_rpc_except_for_marks(&sim).await;
    let via = sim.via(1);
    let four = NodeId(4);

    chosen.control.mark(&via, &[four], DEADLINE).await.unwrap();

    let status = chosen.control.status(&via, &[four], DEADLINE).await.unwrap().unwrap();
    assert!(!status[0].decommissioning, "the mark went to the fake command, which only records it");
    assert_eq!(commands.take_calls(), ["mark"]);
}

#[tokio::test]
async fn only_a_node_under_systemd_is_stopped_by_a_command_when_the_rpc_is_chosen() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let (chosen, commands) = demand_rpc_except_for_marks(&sim).await;

    // The fake commands report that a unit owns the node on `systemd-host`.
    chosen.lifecycle.stop(&stop_request_on_host(&sim, 4, "systemd-host")).await.unwrap();
    chosen.lifecycle.process(&stop_request_on_host(&sim, 4, "systemd-host")).await.unwrap();
    assert_eq!(commands.take_calls(), ["stop", "process"]);

    // Any other node is stopped over the RPC, which refuses because node 3 is not decommissioning.
    let error = fails(chosen.lifecycle.stop(&stop_request_on_host(&sim, 3, "n3")).await);
    assert_eq!(error.kind(), PortErrorKind::Denied, "{error}");
    assert_eq!(commands.take_calls(), Vec::<&str>::new());
}

async fn assert_falls_back_to_commands(rpc: Result<AdminRpc, PortError>, gateways: &[Gateway], reason: &str) {
    let commands = Arc::new(Commands::default());
    let chosen = Prefer::new(rpc, commands.clone()).choose(gateways).await;

    let Means::CommandLine { why, refused: None } = &chosen.means else { panic!("{:?}", chosen.means) };
    assert!(why.starts_with("the admin RPC is not available: ") && why.contains(reason), "{why}");
    assert_eq!(chosen.control.means().as_ref(), Some(&chosen.means));
    assert!(chosen.queue.is_none(), "commands cannot enqueue ranges");

    // Even a gateway that would accept the RPC is not called.
    let sim = SimCluster::plain(3, Pace::Times(20.0)).await;
    let status = chosen.control.status(&sim.via(1), &[NodeId(2)], DEADLINE).await.unwrap();
    assert_eq!(status, None, "commands have no status call");
    chosen.control.mark(&sim.via(1), &[NodeId(2)], DEADLINE).await.unwrap();
    assert_eq!(commands.take_calls(), ["mark"]);
}

async fn assert_demand_fails(rpc: Result<AdminRpc, PortError>, gateways: &[Gateway], kind: PortErrorKind) {
    let error = fails(Prefer::new(rpc, Arc::new(Commands::default())).demand(gateways, "a test").await);
    assert_eq!(error.kind(), kind, "{}", error.chain());
}

#[tokio::test]
async fn the_rpc_is_unavailable_without_a_gateway_that_listens() {
    let (_port_reservation, closed_port) = refusing_address().unwrap();
    let dead_gateway = vec![gateway(ANY_NODE, &closed_port)];
    let no_gateway = Vec::new();

    for (gateways, reason) in [(dead_gateway, "refused"), (no_gateway, "no live remaining member is known")] {
        assert_falls_back_to_commands(Ok(with_short_timeouts()), &gateways, reason).await;
        assert_demand_fails(Ok(with_short_timeouts()), &gateways, PortErrorKind::Unreachable).await;
    }
}

#[tokio::test]
async fn the_rpc_is_unavailable_with_tls_to_an_insecure_cluster() {
    let sim = SimCluster::plain(3, Pace::Times(20.0)).await;
    let certs = tempfile::tempdir().unwrap();
    kwdb_scale_sim::certs::create(certs.path(), &["127.0.0.1"], &["root"]).unwrap();
    let rpc = || AdminRpc::builder().security(Secure::certs_dir(certs.path(), "root")).build();

    let reason = "TLS";
    assert_falls_back_to_commands(rpc(), &[sim.via(1)], reason).await;
    assert_demand_fails(rpc(), &[sim.via(1)], PortErrorKind::Tls).await;
}

#[tokio::test]
async fn the_rpc_is_unavailable_for_a_user_without_a_certificate() {
    let sim = SimCluster::plain(3, Pace::Times(20.0)).await;
    let certs = tempfile::tempdir().unwrap();
    kwdb_scale_sim::certs::create(certs.path(), &["127.0.0.1"], &["root"]).unwrap();
    let rpc = || AdminRpc::builder().security(Secure::certs_dir(certs.path(), "nobody")).build();

    let reason = "client.nobody.crt";
    assert_falls_back_to_commands(rpc(), &[sim.via(1)], reason).await;
    assert_demand_fails(rpc(), &[sim.via(1)], PortErrorKind::NotFound).await;
}

/// Only the RPC can tell how far replicas have caught up, so commands cannot answer in its place.
#[tokio::test]
async fn raft_progress_fails_after_a_fallback_from_an_unreachable_rpc() {
    let (_port_reservation, closed_port) = refusing_address().unwrap();
    let prefer = Prefer::new(Ok(with_short_timeouts()), Arc::new(Commands::default()));
    let ranges = [RangeId(1)];

    let fallback = prefer.choose(&[gateway(ANY_NODE, &closed_port)]).await;
    let error = fails(fallback.control.raft_progress(&closed_port, &ranges, DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::Unreachable);
}

#[tokio::test]
async fn raft_progress_is_unsupported_if_the_user_has_chosen_commands() {
    let (_port_reservation, closed_port) = refusing_address().unwrap();
    let prefer = Prefer::new(Ok(with_short_timeouts()), Arc::new(Commands::default()));
    let ranges = [RangeId(1)];

    let chosen_by = "a test";
    let configured = prefer.by_commands(chosen_by);
    assert_eq!(configured.control.raft_progress(&closed_port, &ranges, DEADLINE).await.unwrap(), None);
}
