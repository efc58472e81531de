//! Runs the contract suites against the real ports: kwbase as a local process, the admin RPC, and SQL.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use kwdb_scale_core::kwbase::{Kwbase, KwbaseHost, Security, StoreSpec};
use kwdb_scale_core::ports::{DecommissionControl, Gateway, NodeLifecycle, PortErrorKind};
use kwdb_scale_core::topology::{Address, NodeId, RangeId};
use kwdb_scale_local::{LocalTransport, SystemClock};
use kwdb_scale_rpc::{
    AdminRpc, EnqueueErrorKind as Kind, EnqueueRange, Readiness, RpcStop, Secure, Security as RpcSecurity,
};
use kwdb_scale_sim::certs;
use kwdb_scale_sim::contract::{self, ControlFixture, FactsFixture, LifecycleFixture};
use kwdb_scale_sim::lab::{Lab, LabHost, LabInfo, LabOptions, NO_REPORTS, ScopedLab};
use kwdb_scale_sim::process::refusing_address;
use kwdb_scale_sql::SqlSource;

use crate::support::{Case, first_member};

/// The number of nodes that a multi-replica lab starts with.
const MEMBERS: usize = 5;
const EXISTING_RANGE: RangeId = RangeId(20);
const RPC_DEADLINE: Duration = Duration::from_secs(30);

fn run(suite: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(suite);
}

pub(crate) fn kwbase_and_sql_ports_pass_their_contracts(case: &Case) {
    run(kwbase_and_sql_suites(Bench::start(case, Cluster::Insecure)));
}

pub(crate) fn control_ports_pass_the_single_replica_contract(case: &Case) {
    run(single_replica_suites(Bench::start(case, Cluster::SingleReplica)));
}

/// On simulated nodes this runs only the secure variant, because the RPC crate's own tests cover the insecure
/// one.
pub(crate) fn rpc_ports_pass_their_contracts(case: &Case) {
    let run_on = |cluster| {
        run(async {
            let poll = rpc_suites(Bench::start(case, cluster)).await;
            case.note(&format!("a poll over RPC: {poll:.1?}"));
        });
    };

    run_on(Cluster::Secure);
    if case.real.is_some() {
        run_on(Cluster::Insecure);
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Cluster {
    Insecure,
    Secure,
    SingleReplica,
}

struct Bench {
    lab: ScopedLab,
    kwbase: Kwbase<LocalTransport>,
    source: SqlSource,
    clock: SystemClock,
    fresh: LabHost,
    unused_address: Address,
    _reservation: tokio::net::TcpSocket,
    _tmp: tempfile::TempDir,
}

fn kwbase_host(info: &LabInfo, host: &LabHost) -> KwbaseHost {
    KwbaseHost {
        program: info.kwbase.to_str().unwrap().to_owned(),
        stores: host.stores.iter().map(|s| StoreSpec::new(s.to_str().unwrap())).collect(),
        listen_addr: Some(host.address.clone()),
        http_addr: Some(host.http_address.clone()),
        brpc_addr: Some(host.brpc_address.clone()),
        cache: Some("1GiB".to_owned()),
        max_sql_memory: Some("256MiB".to_owned()),
        env: [(NO_REPORTS.0.to_owned(), NO_REPORTS.1.to_owned())].into(),
        pid_file: Some(host.pid_file.to_str().unwrap().to_owned()),
        ..KwbaseHost::new(
            host.name.clone(),
            match &info.certs_dir {
                None => Security::Insecure,
                Some(dir) => Security::Certs { certs_dir: dir.to_str().unwrap().to_owned() },
            },
        )
    }
}

impl Drop for Bench {
    /// Prints the end of the new node's logs if the case fails.
    fn drop(&mut self) {
        if thread::panicking() {
            let store = &self.fresh.stores[0];
            let logs = [store.with_extension("start.log"), store.join("logs/kwbase.log")];
            let _ = Command::new("tail").arg("-n50").args(logs).status();
        }
    }
}

impl Bench {
    fn start(case: &Case, cluster: Cluster) -> Self {
        let tmp = tempfile::tempdir().unwrap();
        let single_replica = cluster == Cluster::SingleReplica;
        let options = LabOptions {
            nodes: if single_replica { 3 } else { MEMBERS },
            single_replica,
            secure: cluster == Cluster::Secure,
            speed: 20.0,
            kwbase: case.real.clone(),
            ..LabOptions::new(tmp.path().join("lab"))
        };
        let mut lab = Lab::up(options).unwrap().scoped();
        let fresh = lab.add().unwrap();

        let info = lab.info();
        let mut hosts: Vec<KwbaseHost> = info.hosts.iter().map(|host| kwbase_host(info, host)).collect();
        // A host on which a node cannot start, because it has the first node's port.
        let mut broken = kwbase_host(info, &fresh);
        broken.name = "broken".into();
        broken.listen_addr = Some(info.hosts[0].address.clone());
        broken.pid_file = None;
        broken.stores = vec![StoreSpec::new(tmp.path().join("broken").to_str().unwrap())];
        hosts.push(broken);

        let transport = LocalTransport::new(hosts.iter().map(|h| h.name.clone()));
        let (reservation, unused_address) = refusing_address().unwrap();
        Self {
            kwbase: Kwbase::new(Arc::new(transport), hosts).unwrap(),
            source: match &info.certs_dir {
                None => SqlSource::builder(info.seeds()),
                Some(dir) => SqlSource::builder(info.seeds()).security(Secure::certs_dir(dir, "root")),
            }
            .build()
            .unwrap(),
            clock: SystemClock::new(),
            fresh,
            unused_address,
            _reservation: reservation,
            lab,
            _tmp: tmp,
        }
    }

    fn via(&self) -> Gateway {
        first_member(self.lab.info())
    }

    fn lifecycle<'a>(
        &'a self,
        lifecycle: &'a dyn NodeLifecycle,
        control: &'a dyn DecommissionControl,
    ) -> LifecycleFixture<'a> {
        LifecycleFixture {
            lifecycle,
            facts: &self.source,
            clock: &self.clock,
            via: self.via(),
            join: self.lab.info().join(),
            fresh: (self.fresh.name.clone(), self.fresh.address.clone()),
            broken: Some("broken".into()),
            control: Some(control),
        }
    }

    fn control(&self, leaving: [NodeId; 2]) -> ControlFixture<'_> {
        ControlFixture {
            control: &self.kwbase,
            facts: &self.source,
            clock: &self.clock,
            via: self.via(),
            leaving,
            nobody: self.unused_address.clone(),
        }
    }
}

async fn kwbase_and_sql_suites(bench: Bench) {
    // Run this suite first, because the lifecycle suite leaves a stopped node decommissioning.
    contract::decommission_control(&bench.control([NodeId(4), NodeId(5)])).await;
    contract::node_lifecycle(&bench.lifecycle(&bench.kwbase, &bench.kwbase)).await;

    let hosts = &bench.lab.info().hosts;
    let members = &hosts[..MEMBERS];
    let kill = |address: &Address| {
        let host = hosts.iter().find(|h| h.sql_address == *address).unwrap();
        bench.lab.kill(host.name.as_str()).unwrap();
    };
    let facts = FactsFixture {
        source: &bench.source,
        gateways: members.iter().map(|h| h.sql_address.clone()).collect(),
        nobody: bench.unused_address.clone(),
        clock: &bench.clock,
        kill: Mutex::new(Some(Box::new(kill))),
    };
    contract::settings_control(&bench.source, &facts).await;
    contract::fact_source(&facts).await;
}

/// Runs the control and lifecycle suites over RPC. Returns the median duration of a status poll.
async fn rpc_suites(bench: Bench) -> Duration {
    let rpc = match &bench.lab.info().certs_dir {
        None => AdminRpc::builder(),
        Some(dir) => AdminRpc::builder().security(Secure::certs_dir(dir, "root")),
    };
    let rpc = rpc.build().unwrap();

    if let Some(dir) = bench.lab.info().certs_dir.clone() {
        only_certificates_of_root_and_node_are_accepted(&bench, &dir).await;
    }
    readiness_is_reported(&bench, &rpc).await;
    every_node_replies_and_the_leaseholder_processes_the_range(&bench.via(), &rpc).await;
    unknown_ranges_and_nodes_are_reported(&bench.via(), &rpc).await;
    let poll = median_status_poll(&bench.via(), &rpc).await;

    // Run this suite first, because the lifecycle suite leaves a stopped node decommissioning.
    let control = ControlFixture { control: &rpc, ..bench.control([NodeId(4), NodeId(5)]) };
    contract::decommission_control(&control).await;

    let lifecycle = RpcStop::new(rpc.clone(), Arc::new(bench.kwbase.clone()));
    contract::node_lifecycle(&bench.lifecycle(&lifecycle, &rpc)).await;
    poll
}

async fn only_certificates_of_root_and_node_are_accepted(bench: &Bench, ours: &Path) {
    use PortErrorKind::{Authentication, Denied, Tls};

    let theirs = tempfile::tempdir().unwrap();
    certs::create(theirs.path(), &["127.0.0.1"], &["root"]).unwrap();
    certs::create_client(ours, "alice").unwrap();

    let as_user = |user: &str| Secure::certs_dir(ours, user);
    let with_ca_and_client = |ca: &Path, client: &Path| {
        Secure::ca_file(ca.join("ca.crt"))
            .client_cert_files(client.join("client.root.crt"), client.join("client.root.key"))
    };
    let status_with = async |security: RpcSecurity| {
        let rpc = AdminRpc::builder().security(security).build().unwrap();
        rpc.status(&bench.via(), &[NodeId(4)], Duration::from_secs(10)).await
    };

    for accepted in [as_user("node"), as_user("root").server_name("localhost")] {
        assert!(status_with(accepted.into()).await.unwrap().is_some());
    }

    for (rejected, kind, words) in [
        (as_user("alice").into(), Denied, "user [alice] is not allowed"),
        (with_ca_and_client(ours, theirs.path()).into(), Authentication, "refused the client certificate"),
        (with_ca_and_client(theirs.path(), ours).into(), Tls, "not signed by the given CA"),
        (as_user("root").server_name("kw9.example").into(), Tls, "for another name"),
        (RpcSecurity::Insecure, Tls, "as a secure one does to plaintext"),
    ] {
        let error = status_with(rejected).await.expect_err(words);
        assert_eq!(error.kind(), kind, "{}", error.chain());
        assert!(error.chain().contains(words), "{}", error.chain());
    }
}

async fn readiness_is_reported(bench: &Bench, rpc: &AdminRpc) {
    let ready = rpc.ready(&bench.via().address, RPC_DEADLINE).await.unwrap();
    assert_eq!(ready, Readiness::Ready);

    let nobody = rpc.ready(&bench.unused_address, RPC_DEADLINE).await.unwrap();
    assert!(matches!(nobody, Readiness::Unreachable(_)), "{nobody:?}");
}

async fn every_node_replies_and_the_leaseholder_processes_the_range(via: &Gateway, rpc: &AdminRpc) {
    let everywhere = EnqueueRange { node: None, ..EnqueueRange::replicate(NodeId(1), EXISTING_RANGE) };

    // Repeat, because a lease that moves during the request may be seen by neither node.
    let mut ever_processed = false;
    for _ in 0..5 {
        let replies = rpc.enqueue_range(via, &everywhere, RPC_DEADLINE).await.unwrap();
        let nodes: BTreeSet<_> = replies.iter().filter_map(|s| s.node).collect();
        assert_eq!(nodes, (1..=MEMBERS as u32).map(NodeId).collect(), "{replies:?}");

        for reply in &replies {
            let kind = reply.error.as_ref().map(|e| e.kind);
            let processed = kind.is_none() && !reply.events.is_empty();
            assert!(processed || matches!(kind, Some(Kind::NoReplica | Kind::NotLeaseholder)), "{reply:?}");
            ever_processed |= processed;
        }
    }
    assert!(ever_processed, "nobody has the lease");
}

async fn unknown_ranges_and_nodes_are_reported(via: &Gateway, rpc: &AdminRpc) {
    let unknown_range = EnqueueRange::replicate(NodeId(2), RangeId(9_999));
    let replies = rpc.enqueue_range(via, &unknown_range, RPC_DEADLINE).await.unwrap();
    assert_eq!(replies[0].error.as_ref().unwrap().text, "n2 has no replica for r9999");

    let unknown_node = EnqueueRange::replicate(NodeId(99), EXISTING_RANGE);
    let error = rpc.enqueue_range(via, &unknown_node, RPC_DEADLINE).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::UnknownNode, "{}", error.chain());
}

async fn median_status_poll(via: &Gateway, rpc: &AdminRpc) -> Duration {
    const POLLS: usize = 101;

    let mut polls = Vec::new();
    for _ in 0..POLLS {
        let begun = Instant::now();
        rpc.status(via, &[NodeId(4)], RPC_DEADLINE).await.unwrap();
        polls.push(begun.elapsed());
    }

    polls.sort();
    polls[polls.len() / 2]
}

async fn single_replica_suites(bench: Bench) {
    let control = bench.control([NodeId(2), NodeId(3)]);
    contract::decommission_control_single_replica(&control).await;

    let rpc = AdminRpc::builder().build().unwrap();
    contract::decommission_control_single_replica(&ControlFixture { control: &rpc, ..control }).await;
}
