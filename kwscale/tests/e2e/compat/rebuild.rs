//! Rebuilds in memory the cluster that an old plan was made for, and replays the plan's journal on it.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::execute::{Act, Certification, End, JournalRecord, Record, StopReason};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::plan::{Plan, Step};
use kwdb_scale_core::ports::{CertifyHost, ClearData, Gateway, StartNode, StopNode};
use kwdb_scale_core::topology::{Address, HostName, NodeClass, NodeId};
use kwdb_scale_sim::memory::{SimHost, World};
use kwdb_scale_sim::model::{Config, Security, TableSpec, Timings};

/// The time that a simulated process needs to become a node.
const BOOT: Duration = Duration::from_millis(1);
const MINUTE: Duration = Duration::from_secs(60);
const FIRST_NODE: NodeId = NodeId(1);

/// The fate of an action whose intent is the last record of a journal.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum LastIntent {
    Performed,
    OnlyRecorded,
}

/// Rebuilds the cluster that a plan was made for: its id, nodes, stores, addresses, start times, settings,
/// removed nodes and joining hosts.
pub(super) fn world_before(plan: &Plan) -> World {
    let world = World::new(config(plan));
    start_nodes(&world, plan);
    world.cluster().create_table(TableSpec::new("app", "kv", 10)).unwrap();
    world.advance(10 * MINUTE);

    restore_node_classes(&world, plan);
    add_spare_hosts(&world, plan);
    for (name, value) in &plan.fingerprint.settings {
        world.cluster().set_setting(name, value.known().unwrap()).unwrap();
    }
    world
}

fn config(plan: &Plan) -> Config {
    let mut config = Config {
        cluster_id: Some(plan.cluster_id.clone()),
        security: security(plan),
        timings: Timings { boot: (BOOT, BOOT), ..Timings::default() },
        ..Config::default()
    };
    if let Some(first_leaving) = plan.known_ids.iter().find_map(|id| plan.leaving(*id)) {
        config.base_time = first_leaving.started_at - SignedDuration::from_mins(1);
    }

    let first_node = plan.fingerprint.nodes.get(&FIRST_NODE);
    if let Some(Fact::Known(build)) = first_node.map(|node| &node.build) {
        config.version.clone_from(build);
    }
    if let Some(store) = first_node.and_then(|node| node.stores.first()) {
        config.first_store_id = store.0;
    }
    config
}

fn security(plan: &Plan) -> Security {
    let is_secure = plan.steps.iter().any(|s| matches!(s, Step::Certify { .. }));
    if is_secure { Security::Ca("lab".to_owned()) } else { Security::Insecure }
}

fn start_nodes(world: &World, plan: &Plan) {
    let seed = host_of(plan, FIRST_NODE).address;
    for node in nodes_ever_started(plan) {
        if let Some(leaving) = plan.leaving(node) {
            world.advance_to(leaving.started_at - SignedDuration::try_from(BOOT).unwrap());
        }

        let host = host_of(plan, node);
        let join = if node == FIRST_NODE { Vec::new() } else { vec![seed.clone()] };
        world.cluster().start_node(host.node_start(plan.start_mode.clone(), join)).unwrap();
        world.advance(BOOT);
        assert_eq!(world.cluster().process(&host.address).unwrap().node, Some(node));

        if plan.request.inventory.hosts.contains_key(&host.name) {
            world.add_host(host);
        }
    }
}

/// Gives the nodes the classes that the plan saw: removed, dead or leaving.
fn restore_node_classes(world: &World, plan: &Plan) {
    let via = host_of(plan, FIRST_NODE).address;
    for removed in nodes_ever_started(plan).filter(|node| known_address(plan, *node).is_none()) {
        world.cluster().decommission(&via, &[removed]).unwrap();
        advance_until(world, |w| w.cluster().replica_count(removed) == 0);
        world.cluster().shutdown(&host_of(plan, removed).address).unwrap();
    }
    world.advance(10 * MINUTE);

    for dead in plan.leaving.iter().filter(|l| plan.fingerprint.nodes[&l.node].class == NodeClass::Dead) {
        world.cluster().kill_node(&dead.address);
        world.advance(MINUTE);
    }

    for (node, _) in plan.fingerprint.nodes.iter().filter(|(_, node)| node.class == NodeClass::Leaving) {
        world.cluster().decommission(&via, &[*node]).unwrap();
        // Another change can begin only when the marked node is empty.
        advance_until(world, |w| plan.leaving(*node).is_some() || w.cluster().replica_count(*node) == 0);
        world.advance(Duration::from_secs(15));
    }
}

fn add_spare_hosts(world: &World, plan: &Plan) {
    for (name, host) in &plan.request.inventory.hosts {
        if world.host(name).is_ok() {
            continue;
        }

        let is_certified =
            !plan.steps.iter().any(|s| matches!(s, Step::Certify { host, .. } if host == name));
        world.add_host(SimHost {
            name: name.clone(),
            address: host.address.clone(),
            stores: stores(plan, name),
            security: security(plan),
            node_certificate: is_certified,
            root_certificate: is_certified,
            http_address: None,
            ..SimHost::numbered(0)
        });
    }
}

fn nodes_ever_started(plan: &Plan) -> impl Iterator<Item = NodeId> {
    let newest = plan.known_ids.last().unwrap();
    (FIRST_NODE.0..=newest.0).map(NodeId)
}

/// Returns `None` for a node that was removed before the plan.
fn known_address(plan: &Plan, node: NodeId) -> Option<Address> {
    let address = plan.fingerprint.nodes.get(&node)?.address.known()?;
    Some(Address::new(address.clone()))
}

fn host_of(plan: &Plan, node: NodeId) -> SimHost {
    let inventory = &plan.request.inventory;
    let NodeId(id) = node;
    let mut host = SimHost { security: security(plan), http_address: None, ..SimHost::numbered(id as u16) };

    if let Some(address) = known_address(plan, node) {
        host.name = inventory.host_at(&address).unwrap().clone();
        host.address = address;
    } else {
        // The host of a removed node may be one that now rejoins with its data cleared.
        let rejoining = plan.steps.iter().find_map(|step| match step {
            Step::ClearData { host, nodes, .. } if nodes.contains(&node) => Some(host.clone()),
            _ => None,
        });
        host.name = rejoining.unwrap_or_else(|| HostName::new(format!("gone-{id}")));
        let listed = inventory.hosts.get(&host.name).map(|h| h.address.clone());
        host.address = listed.unwrap_or_else(|| Address::new(format!("127.0.0.1:{id}")));
    }

    host.stores = stores(plan, &host.name);
    host
}

/// Returns the store directories of a host: those that the plan clears, or else a default one.
fn stores(plan: &Plan, host: &HostName) -> Vec<String> {
    let cleared = plan.steps.iter().find_map(|step| match step {
        Step::ClearData { host: target, directories, .. } if target == host => Some(directories),
        _ => None,
    });
    cleared.map_or(vec![format!("/data/{host}")], |list| list.iter().map(|d| d.path.clone()).collect())
}

/// Brings the cluster into the state that the records describe.
pub(super) async fn replay(world: &World, plan: &Plan, records: &[JournalRecord], last_intent: LastIntent) {
    for (i, record) in records.iter().enumerate() {
        let is_last = i + 1 == records.len();
        match &record.record {
            Record::Intent { act, .. } if !is_last || last_intent == LastIntent::Performed => {
                perform(world, plan, act).await
            }
            Record::Joined { host, node } => {
                advance_until(world, |w| w.node_on(host.as_str()).is_some());
                assert_eq!(world.node_on(host.as_str()), Some(*node));
            }
            Record::StepDone { step, .. } => match &plan.steps[*step] {
                Step::Join { .. } if plan.gone().is_empty() => {
                    advance_until(world, |w| w.cluster().under_replicated() == 0)
                }
                Step::AwaitEmpty { nodes } | Step::AwaitRepair { nodes } => {
                    advance_until(world, |w| nodes.iter().all(|n| w.cluster().replica_count(*n) == 0));
                }
                Step::Stop { .. } => world.advance(MINUTE),
                _ => {}
            },
            // These two records are the result of another operator's action, so perform that action.
            Record::Yielded { to } => perform(world, plan, &Act::Mark { nodes: to.clone() }).await,
            Record::Ended { end: End::Stopped(stopped) } if stopped.reason == StopReason::Recommissioned => {
                perform(world, plan, &Act::Recommission { nodes: plan.change.remove.clone() }).await;
                world.advance(MINUTE);
            }
            _ => {}
        }
    }
}

async fn perform(world: &World, plan: &Plan, act: &Act) {
    let ports = world.ports();
    let via: &Gateway = &plan.gateways[0];
    let deadline = 15 * MINUTE;
    let stop_request = |node: &NodeId| {
        let leaving = plan.leaving(*node).unwrap();
        let address = leaving.address.clone();
        let host = leaving.host.clone();
        StopNode { node: *node, address, host, via: via.clone(), deadline }
    };
    let certificates = ports.certificates.as_ref().unwrap();
    let request_for = |job: &Certification| certify_request(job, world.now());

    match act {
        Act::SetSetting { name, value, .. } | Act::RestoreSetting { name, value } => {
            ports.settings.set(&via.sql_address, name, value).await.unwrap();
        }
        Act::ClearData { host, directories } => {
            let host = host.clone();
            let directories = directories.clone();
            ports.lifecycle.clear_data(&ClearData { host, directories, deadline }).await.unwrap();
        }
        Act::Certify { job } => certificates.install(&request_for(job)).await.unwrap(),
        Act::RestoreCertificates { job } => certificates.restore(&request_for(job)).await.unwrap(),
        Act::CleanCertificates { job } => certificates.clean(&request_for(job)).await.unwrap(),
        Act::Start { host, mode, join, .. } => {
            let start = StartNode { host: host.clone(), mode: mode.clone(), join: join.clone(), deadline };
            ports.lifecycle.start(&start).await.unwrap();
        }
        Act::Mark { nodes } | Act::MarkGone { nodes } | Act::Confirm { nodes } => {
            ports.control.mark(via, nodes, deadline).await.unwrap();
        }
        Act::Recommission { nodes } => {
            ports.control.recommission(via, nodes, deadline).await.unwrap();
        }
        Act::Drain { node } => ports.lifecycle.drain(&stop_request(node)).await.unwrap(),
        Act::Stop { node } => ports.lifecycle.stop(&stop_request(node)).await.unwrap(),
        other => panic!("{other:?} cannot be replayed; add its effect to `perform`"),
    }
}

fn certify_request(job: &Certification, now: Timestamp) -> CertifyHost {
    CertifyHost {
        host: job.host.clone(),
        method: job.method,
        authority: job.authority.clone(),
        names: Vec::new(),
        tag: job.tag.clone(),
        fresh: job.fresh,
        made: job.made.clone(),
        now,
        deadline: MINUTE,
    }
}

/// Advances simulated time until `holds` returns `true`, for at most two hours.
fn advance_until(world: &World, holds: impl Fn(&World) -> bool) {
    for _ in 0..2 * 60 * 60 {
        if holds(world) {
            return;
        }
        world.advance(Duration::from_secs(1));
    }
    panic!("the condition does not hold after two simulated hours");
}
