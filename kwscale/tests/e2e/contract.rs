//! Runs the contract suites against the real ports: kwbase as a local process, the admin RPC, and SQL.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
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
use kwdb_scale_sim::process::free_addresses;
use kwdb_scale_sql::SqlSource;

use crate::support::{Case, first_member};

fn run(suite: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(suite);
}

pub(crate) fn kwbase_and_sql_ports_pass_their_contracts(case: &Case) {
    run(everything(bench(5, false, false, case.real.as_ref())));
}

pub(crate) fn control_ports_pass_the_single_replica_contract(case: &Case) {
    run(single_replica(bench(3, true, false, case.real.as_ref())));
}

/// On simulated nodes this runs only the secure variant, because the RPC crate's own tests cover the insecure
/// one.
pub(crate) fn rpc_ports_pass_their_contracts(case: &Case) {
    for secure in [true, false].into_iter().take(1 + usize::from(case.real.is_some())) {
        run(async {
            let poll = over_rpc(bench(5, false, secure, case.real.as_ref())).await;
            case.note(&format!("a poll over RPC: {poll:.1?}"));
        });
    }
}

struct Bench {
    lab: ScopedLab,
    kwbase: Kwbase<LocalTransport>,
    source: SqlSource,
    clock: SystemClock,
    fresh: LabHost,
    nobody: Address,
    _tmp: tempfile::TempDir,
}

fn bench(nodes: usize, single_replica: bool, secure: bool, kwbase: Option<&PathBuf>) -> Bench {
    let tmp = tempfile::tempdir().unwrap();
    let options = LabOptions {
        nodes,
        single_replica,
        secure,
        speed: 20.0,
        kwbase: kwbase.cloned(),
        ..LabOptions::new(tmp.path().join("lab"))
    };
    let mut lab = Lab::up(options).unwrap().scoped();
    let fresh = lab.add().unwrap();

    let info = lab.info();
    let mut hosts: Vec<KwbaseHost> = info.hosts.iter().map(|host| described(info, host)).collect();
    // A host on which a node cannot start, because it has the first node's port.
    let mut broken = described(info, &fresh);
    broken.name = "broken".into();
    broken.listen_addr = Some(info.hosts[0].address.clone());
    broken.pid_file = None;
    broken.stores = vec![StoreSpec::new(tmp.path().join("broken").to_str().unwrap())];
    hosts.push(broken);

    let transport = LocalTransport::new(hosts.iter().map(|h| h.name.clone()));
    Bench {
        kwbase: Kwbase::new(Arc::new(transport), hosts).unwrap(),
        source: match &info.certs_dir {
            None => SqlSource::builder(info.seeds()),
            Some(dir) => SqlSource::builder(info.seeds()).security(Secure::certs_dir(dir, "root")),
        }
        .build()
        .unwrap(),
        clock: SystemClock::new(),
        fresh,
        nobody: free_addresses(1).unwrap().remove(0),
        lab,
        _tmp: tmp,
    }
}

fn described(info: &LabInfo, host: &LabHost) -> KwbaseHost {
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
            nobody: self.nobody.clone(),
        }
    }
}

async fn everything(bench: Bench) {
    let hosts = &bench.lab.info().hosts;
    // Run this suite first, because the lifecycle suite leaves a stopped node decommissioning.
    contract::decommission_control(&bench.control([NodeId(4), NodeId(5)])).await;
    contract::node_lifecycle(&bench.lifecycle(&bench.kwbase, &bench.kwbase)).await;
    let kill = |address: &Address| {
        let host = hosts.iter().find(|h| h.sql_address == *address).unwrap();
        bench.lab.kill(host.name.as_str()).unwrap();
    };
    let facts = FactsFixture {
        source: &bench.source,
        gateways: hosts[..5].iter().map(|h| h.sql_address.clone()).collect(),
        nobody: bench.nobody.clone(),
        clock: &bench.clock,
        kill: Mutex::new(Some(Box::new(kill))),
    };
    contract::settings_control(&bench.source, &facts).await;
    contract::fact_source(&facts).await;
}

/// Runs the control and lifecycle suites over RPC. Returns the median duration of a status poll.
async fn over_rpc(bench: Bench) -> Duration {
    let rpc = match &bench.lab.info().certs_dir {
        None => AdminRpc::builder(),
        Some(dir) => AdminRpc::builder().security(Secure::certs_dir(dir, "root")),
    };
    let rpc = rpc.build().unwrap();
    if let Some(dir) = bench.lab.info().certs_dir.clone() {
        certificates(&bench, &dir).await;
    }
    let poll = ranges(&bench, &rpc).await;
    // Run this suite first, because the lifecycle suite leaves a stopped node decommissioning.
    contract::decommission_control(&ControlFixture {
        control: &rpc,
        ..bench.control([NodeId(4), NodeId(5)])
    })
    .await;
    let lifecycle = RpcStop::new(rpc.clone(), Arc::new(bench.kwbase.clone()));
    contract::node_lifecycle(&bench.lifecycle(&lifecycle, &rpc)).await;
    poll
}

/// Checks which client certificates the RPC accepts, and the errors for the others. Changes nothing in the
/// cluster.
async fn certificates(bench: &Bench, ours: &Path) {
    let via = bench.via();
    let deadline = Duration::from_secs(10);
    let theirs = tempfile::tempdir().unwrap();
    certs::create(theirs.path(), &["127.0.0.1"], &["root"]).unwrap();
    certs::create_client(ours, "alice").unwrap();

    let cert = "client.root.crt";
    let key = "client.root.key";
    let with_ca_and_client = |ca: &Path, own: &Path| {
        Some(Secure::ca_file(ca.join("ca.crt")).client_cert_files(own.join(cert), own.join(key)))
    };

    for (secure, expected, words) in [
        (Some(Secure::certs_dir(ours, "node")), None, ""),
        (Some(Secure::certs_dir(ours, "root").server_name("localhost")), None, ""),
        (Some(Secure::certs_dir(ours, "alice")), Some(PortErrorKind::Denied), "user [alice] is not allowed"),
        (
            with_ca_and_client(ours, theirs.path()),
            Some(PortErrorKind::Authentication),
            "refused the client certificate",
        ),
        (with_ca_and_client(theirs.path(), ours), Some(PortErrorKind::Tls), "not signed by the given CA"),
        (
            Some(Secure::certs_dir(ours, "root").server_name("kw9.example")),
            Some(PortErrorKind::Tls),
            "for another name",
        ),
        (None, Some(PortErrorKind::Tls), "as a secure one does to plaintext"),
    ] {
        let rpc = AdminRpc::builder().security(secure.map_or(RpcSecurity::Insecure, RpcSecurity::from));
        match (rpc.build().unwrap().status(&via, &[NodeId(4)], deadline).await, expected) {
            (Ok(status), None) => assert!(status.is_some()),
            (Err(error), Some(kind)) => {
                assert_eq!(error.kind(), kind, "{}", error.chain());
                assert!(error.chain().contains(words), "{}", error.chain());
            }
            (other, expected) => panic!("{expected:?} was expected: {other:?}"),
        }
    }
}

/// Checks readiness and `enqueue_range`: every node replies, and only the leaseholder processes the range.
/// Returns the median duration of a status poll.
async fn ranges(bench: &Bench, rpc: &AdminRpc) -> Duration {
    let via = bench.via();
    let deadline = Duration::from_secs(30);
    let ready = rpc.ready(&via.address, deadline).await.unwrap();
    assert_eq!(ready, Readiness::Ready);
    let nobody = rpc.ready(&bench.nobody, deadline).await.unwrap();
    assert!(matches!(nobody, Readiness::Unreachable(_)), "{nobody:?}");

    let everywhere = EnqueueRange { node: None, ..EnqueueRange::replicate(NodeId(1), RangeId(20)) };
    // Repeat, because a lease that moves during the request may be seen by neither node.
    let mut ran = false;
    for _ in 0..5 {
        let said = rpc.enqueue_range(&via, &everywhere, deadline).await.unwrap();
        let nodes: BTreeSet<_> = said.iter().filter_map(|s| s.node).collect();
        assert_eq!(nodes, (1..=5).map(NodeId).collect(), "{said:?}");
        for said in &said {
            let kind = said.error.as_ref().map(|e| e.kind);
            let runs = kind.is_none() && !said.events.is_empty();
            assert!(runs || matches!(kind, Some(Kind::NoReplica | Kind::NotLeaseholder)), "{said:?}");
            ran |= runs;
        }
    }
    assert!(ran, "nobody has the lease");

    let stale = EnqueueRange::replicate(NodeId(2), RangeId(9_999));
    let said = rpc.enqueue_range(&via, &stale, deadline).await.unwrap();
    assert_eq!(said[0].error.as_ref().unwrap().text, "n2 has no replica for r9999");
    let nobody = EnqueueRange::replicate(NodeId(99), RangeId(20));
    let error = rpc.enqueue_range(&via, &nobody, deadline).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::UnknownNode, "{}", error.chain());

    // Measure the median time of a status call.
    let mut polls = Vec::new();
    for _ in 0..101 {
        let begun = Instant::now();
        rpc.status(&via, &[NodeId(4)], deadline).await.unwrap();
        polls.push(begun.elapsed());
    }
    polls.sort();
    polls[50]
}

async fn single_replica(bench: Bench) {
    let control = bench.control([NodeId(2), NodeId(3)]);
    contract::decommission_control_single_replica(&control).await;
    let rpc = AdminRpc::builder().build().unwrap();
    contract::decommission_control_single_replica(&ControlFixture { control: &rpc, ..control }).await;
}
