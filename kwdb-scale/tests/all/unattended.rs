//! What a loop of a service relies on.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::certs::{CertificateIssuer, CertificateSet, IssueOrder, IssuingAuthority};
use kwdb_scale::core::policy::Policy;
use kwdb_scale::core::ports::{PortError, PortErrorKind, Ports};
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Call, Config, Fault, Faulty, Link, Security, SimHost, Which, World};
use kwdb_scale::{
    Certificates, Change, Cluster, ClusterBuilder, ErrorReason, HostName, NodeId, State, async_trait,
};

#[tokio::test]
async fn disk_usage_is_that_of_the_fullest_store() {
    let world = World::new(Config { store_capacity: 1000 << 20, store_foreign: 0, ..Config::default() });
    let host = |n| SimHost { stores: vec![format!("/a/{n}"), format!("/b/{n}")], ..SimHost::numbered(n) };
    world.start_all(&StartMode::MultiReplica, (1..=3).map(host).collect());
    let cluster = Cluster::simulated(&world);
    let mut observation = cluster.observe().await.unwrap();

    // One of the two stores has 10 of its 1,000 MiB left, or does not report its free space.
    let nearly_full = (Some(10 << 20), Some(0.99));
    let unreported = (None, None);
    for (available, usage) in [nearly_full, unreported] {
        let node = observation.nodes.get_mut(&NodeId(1)).unwrap();
        node.stores.values_mut().next().unwrap().status.available = available;
        assert_eq!(cluster.status_of(&observation).await.nodes[0].disk_usage(), usage);
    }
}

#[tokio::test]
async fn host_that_has_had_a_node_is_not_new() {
    let world = World::started(4);
    world.add_host(SimHost::numbered(5));
    let cluster = Cluster::simulated(&world);
    cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap().wait().await.unwrap();

    let status = cluster.status().await.unwrap();
    assert_eq!(status.hosts_without_node, ["n4", "n5"].map(HostName::from));
    assert_eq!(status.new_hosts, [HostName::from("n5")]);
}

/// `Cluster::close` interrupts the running operation. That `Cluster` then starts and resumes nothing.
#[tokio::test]
async fn closed_handle_runs_no_operation() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan(Change::remove(["n4"])).await.unwrap();
    cluster.start(plan.clone()).await.unwrap();
    cluster.close().await;

    let unfinished = cluster.unfinished().await.unwrap().remove(0);
    assert_eq!(unfinished.state(), State::Interrupted);
    for error in [unfinished.resume().await.unwrap_err(), cluster.start(plan).await.unwrap_err()] {
        assert_eq!(error.reason(), Some(ErrorReason::Closed));
        assert!(!error.is_transient());
    }

    // A new `Cluster` can still resume it.
    let unfinished = Cluster::simulated(&world).unfinished().await.unwrap().remove(0);
    unfinished.resume().await.unwrap().wait().await.unwrap();
}

#[tokio::test]
async fn refusal_is_transient_if_the_error_behind_it_is() {
    let transient = PortErrorKind::Unreachable;
    let lasting = PortErrorKind::Authentication;
    for kind in [transient, lasting] {
        let world = World::started(3);
        world.add_host(SimHost::numbered(4));
        let cluster = cluster_whose_host_inspections_fail(&world, kind).await;

        let error = cluster.plan(Change::add(["n4"])).await.unwrap_err();
        assert_eq!(error.is_transient(), kind == transient, "{error}");
    }
}

#[tokio::test]
async fn refusal_of_a_host_that_drops_packets_is_transient() {
    let world = World::started(3);
    world.add_host(SimHost::numbered(4));
    world.cluster().cut(Link::Host(SimHost::numbered(4).address));

    let error = Cluster::simulated(&world).plan(Change::add(["n4"])).await.unwrap_err();
    assert!(error.is_transient(), "{error}");
}

async fn cluster_whose_host_inspections_fail(world: &World, kind: PortErrorKind) -> Cluster {
    let hosts = Faulty::new(world, world.ports().lifecycle);
    let hosts = Arc::new(hosts.with(Call::Inspect, Which::All, Fault::Fail(kind)));
    let wrap = move |ports: Ports| Ports { lifecycle: hosts.clone(), ..ports };
    ClusterBuilder::simulated(world).ports(wrap).build().await.unwrap()
}

#[derive(Debug)]
struct SilentVault;

#[async_trait]
impl CertificateIssuer for SilentVault {
    fn place(&self) -> String {
        "the vault".to_owned()
    }

    async fn authority(&self, _deadline: Duration) -> Result<IssuingAuthority, PortError> {
        Err(PortError::new(PortErrorKind::Unreachable, "the vault does not answer"))
    }

    async fn issue(&self, _order: &IssueOrder) -> Result<CertificateSet, PortError> {
        unreachable!("the plan is refused")
    }
}

/// The new host needs certificates. Even a simulated cluster asks the given issuer for them.
#[tokio::test]
async fn plan_fails_with_a_transient_error_if_the_issuer_of_certificates_is_silent() {
    let security = Security::Ca("ca".into());
    let config = Config { security: security.clone(), ..Config::default() };
    let world = World::started_with(config, StartMode::MultiReplica, 3);
    world.add_host(SimHost {
        security,
        node_certificate: false,
        root_certificate: false,
        ..SimHost::numbered(4)
    });

    let cluster = ClusterBuilder::simulated(&world).issuer(Arc::new(SilentVault)).build().await.unwrap();
    let error = cluster.plan(Change::add(["n4"]).certificates(Certificates::Issue)).await.unwrap_err();
    assert!(error.to_string().contains("the vault does not answer"), "{error}");
    assert!(error.is_transient(), "{error}");
}

#[tokio::test]
async fn simulation_plans_with_the_given_policy() {
    let world = World::started(4);
    let mut policy = Policy::default();
    policy.samples += 1;

    let cluster = ClusterBuilder::simulated(&world).policy(policy.clone()).build().await.unwrap();
    assert_eq!(cluster.plan(Change::remove(["n4"])).await.unwrap().policy, policy);
}

#[tokio::test]
async fn simulation_rejects_an_invalid_policy() {
    let world = World::started(4);
    let policy = Policy { samples: 0, ..Policy::default() };

    ClusterBuilder::simulated(&world).policy(policy).build().await.unwrap_err();
}
