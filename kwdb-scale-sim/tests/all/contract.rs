//! Runs the contract suites on the in-memory ports, and on core's kwbase adapter over simulated hosts.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale_core::kwbase::{Kwbase, KwbaseHost, Security, StoreSpec};
use kwdb_scale_core::ports::{DecommissionControl, Gateway, NodeLifecycle};
use kwdb_scale_core::topology::{Address, NodeId, StartMode};
use kwdb_scale_sim::contract::{self, ControlFixture, FactsFixture, LifecycleFixture, TransportFixture};
use kwdb_scale_sim::memory::{MemJournal, MemLock, MemStore, SimHost, SimTransport, World};
use kwdb_scale_sim::model::Config;
use kwdb_scale_sim::transport_contract;

const CLOSED_ADDRESS: &str = "127.0.0.1:1";
const DEADLINE: Duration = Duration::from_secs(60);

fn hosts(n: u16) -> Vec<SimHost> {
    (1..=n).map(SimHost::numbered).collect()
}

fn gateway(world: &World, n: u16) -> Gateway {
    let host = SimHost::numbered(n);
    Gateway {
        node: world.node_on(host.name.as_str()).unwrap(),
        address: host.address.clone(),
        sql_address: host.address,
        host: Some(host.name),
    }
}

fn nodes_4_and_5(world: &World) -> [NodeId; 2] {
    [4, 5].map(|n| gateway(world, n).node)
}

fn kwbase(world: &World) -> Kwbase<SimTransport> {
    let described = world.hosts().into_iter().map(|host| KwbaseHost {
        program: "kwbase".to_owned(),
        stores: host.stores.iter().map(StoreSpec::new).collect(),
        listen_addr: Some(host.address.clone()),
        http_addr: host.http_address.clone(),
        // The simulator has no brpc port. Avoid other hosts' ports, which a probe would find open.
        brpc_addr: Some(Address::new(format!("127.0.0.1:{}", host.address.port().unwrap() + 10_000))),
        ..KwbaseHost::new(host.name, Security::Insecure)
    });
    Kwbase::new(Arc::new(world.transport()), described).unwrap()
}

fn add_fresh_and_broken_hosts(world: &World) -> [SimHost; 2] {
    let fresh = SimHost::numbered(9);
    let broken = SimHost { address: SimHost::numbered(1).address, ..SimHost::numbered(10) };
    world.add_host(fresh.clone());
    world.add_host(broken.clone());
    [fresh, broken]
}

async fn assert_meets_control_contract(world: &World, control: &dyn DecommissionControl) {
    let facts = world.facts();
    let clock = world.clock();
    contract::decommission_control(&ControlFixture {
        control,
        facts: &facts,
        clock: &clock,
        via: gateway(world, 1),
        leaving: nodes_4_and_5(world),
        nobody: CLOSED_ADDRESS.into(),
    })
    .await;
}

async fn assert_meets_single_replica_contract(world: &World, control: &dyn DecommissionControl) {
    let facts = world.facts();
    let clock = world.clock();
    contract::decommission_control_single_replica(&ControlFixture {
        control,
        facts: &facts,
        clock: &clock,
        via: gateway(world, 1),
        leaving: [NodeId(2), NodeId(3)],
        nobody: CLOSED_ADDRESS.into(),
    })
    .await;
}

async fn assert_meets_lifecycle_contract(
    world: &World,
    lifecycle: &dyn NodeLifecycle,
    control: Option<&dyn DecommissionControl>,
    [fresh, broken]: [SimHost; 2],
) {
    let facts = world.facts();
    let clock = world.clock();
    contract::node_lifecycle(&LifecycleFixture {
        lifecycle,
        facts: &facts,
        clock: &clock,
        via: gateway(world, 1),
        join: hosts(3).into_iter().map(|h| h.address).collect(),
        fresh: (fresh.name, fresh.address),
        broken: Some(broken.name),
        control,
    })
    .await;
}

#[tokio::test]
async fn in_memory_facts_and_settings_meet_their_contracts() {
    let world = World::started(4);
    let facts = world.facts();
    let clock = world.clock();
    let kill = |gateway: &Address| assert!(world.cluster().kill_node(gateway));
    let fixture = FactsFixture {
        source: &facts,
        gateways: hosts(4).into_iter().map(|h| h.address).collect(),
        nobody: CLOSED_ADDRESS.into(),
        clock: &clock,
        kill: Mutex::new(Some(Box::new(kill))),
    };
    let settings = world.ports().settings;

    contract::settings_control(&*settings, &fixture).await;
    // This suite comes last, because it kills a node for good.
    contract::fact_source(&fixture).await;
}

#[tokio::test]
async fn in_memory_decommission_control_meets_its_contract() {
    let world = World::started(5);
    assert_meets_control_contract(&world, &*world.ports().control).await;
}

#[tokio::test]
async fn decommission_control_without_the_status_call_meets_its_contract() {
    let world = World::started(5);
    // The status call is optional. A port without it answers `None`, and must still meet the contract.
    let without_status = world.control().without_status();
    assert_eq!(
        without_status.status(&gateway(&world, 1), &nodes_4_and_5(&world), DEADLINE).await.unwrap(),
        None
    );
    assert_meets_control_contract(&world, &without_status).await;
}

#[tokio::test]
async fn in_memory_decommission_control_meets_the_single_replica_contract() {
    let world = World::started_with(Config::default(), StartMode::SingleReplica, 3);
    assert_meets_single_replica_contract(&world, &*world.ports().control).await;
}

#[tokio::test]
async fn kwbase_decommission_control_meets_its_contract() {
    let world = World::started(5);
    assert_meets_control_contract(&world, &kwbase(&world)).await;
}

#[tokio::test]
async fn kwbase_decommission_control_meets_the_single_replica_contract() {
    let world = World::started_with(Config::default(), StartMode::SingleReplica, 3);
    assert_meets_single_replica_contract(&world, &kwbase(&world)).await;
}

/// A `NodeLifecycle` starts and stops nodes. It must start one on a fresh host, and fail on a broken one.
#[tokio::test]
async fn in_memory_lifecycle_meets_its_contract() {
    let world = World::started(4);
    let added_hosts = add_fresh_and_broken_hosts(&world);
    // It can stop a node that is not decommissioned, so the contract needs no `DecommissionControl`.
    let no_control = None;
    assert_meets_lifecycle_contract(&world, &*world.ports().lifecycle, no_control, added_hosts).await;
}

#[tokio::test]
async fn kwbase_lifecycle_meets_its_contract() {
    let world = World::started(4);
    let added_hosts = add_fresh_and_broken_hosts(&world);
    let kwbase = kwbase(&world);
    // This adapter stops only marked and empty nodes, so the suite also uses it to mark them.
    let control: &dyn DecommissionControl = &kwbase;
    assert_meets_lifecycle_contract(&world, &kwbase, Some(control), added_hosts).await;
}

#[tokio::test]
async fn in_memory_journal_meets_its_contract() {
    let journal = MemJournal::default();
    contract::journal(&journal).await;
    let reopened = journal.clone();
    contract::journal_reopened(&reopened).await;
}

#[tokio::test]
async fn in_memory_lock_meets_its_contract() {
    let lock = MemLock::default();
    let rival = lock.clone();
    contract::operation_lock(&lock, &rival).await;
}

#[tokio::test]
async fn in_memory_shared_store_meets_its_contract() {
    let store = MemStore::new(&World::started(1));
    contract::shared_store(&store, &store.connect()).await;
}

#[tokio::test]
async fn virtual_and_wall_clocks_meet_their_contract() {
    contract::clock(&World::started(1).clock()).await;
    contract::clock(&contract::WallClock::default()).await;
}

/// Returns a simulated host for the transport's contract, with one command that succeeds and one that fails.
fn transport() -> TransportFixture {
    let world = World::started(1);
    let host = SimHost::numbered(1);
    TransportFixture {
        transport: Box::new(world.transport()),
        host: host.name,
        scratch: "/scratch".to_owned(),
        says: ["kwbase", "version"].map(str::to_owned).into(),
        fails: ["kwbase", "bogus"].map(str::to_owned).into(),
        open_and_closed: (host.address, CLOSED_ADDRESS.into()),
        keep: Box::new(world),
    }
}

transport_contract!(any, transport());
