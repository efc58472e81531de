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

/// Rebuilds the cluster that a plan was made for: its id, nodes, stores, addresses, start times, settings,
/// removed nodes and joining hosts.
pub(super) fn before(plan: &Plan) -> World {
    let secure = plan.steps.iter().any(|s| matches!(s, Step::Certify { .. }));
    let security = if secure { Security::Ca("lab".to_owned()) } else { Security::Insecure };
    let mut config = Config {
        cluster_id: Some(plan.cluster_id.clone()),
        security: security.clone(),
        timings: Timings { boot: (BOOT, BOOT), ..Timings::default() },
        ..Config::default()
    };

    let started_at = |node: NodeId| plan.leaving(node).map(|l| l.started_at);
    if let Some(first) = plan.known_ids.iter().find_map(|id| started_at(*id)) {
        config.base_time = first - SignedDuration::from_mins(1);
    }
    let fingerprint_of = |node: &NodeId| plan.fingerprint.nodes.get(node);
    if let Some(Fact::Known(build)) = fingerprint_of(&NodeId(1)).map(|n| &n.build) {
        config.version.clone_from(build);
    }
    if let Some(store) = fingerprint_of(&NodeId(1)).and_then(|node| node.stores.first()) {
        config.first_store_id = store.0;
    }
    let world = World::new(config);

    let inventory = &plan.request.inventory;
    let mut removed = Vec::new();
    let mut first: Option<Address> = None;
    for id in 1..=plan.known_ids.last().unwrap().0 {
        let node = NodeId(id);
        let mut host =
            SimHost { security: security.clone(), http_address: None, ..SimHost::numbered(id as u16) };
        if let Some(Fact::Known(address)) = fingerprint_of(&node).map(|n| &n.address) {
            host.address = Address::new(address.clone());
            host.name = inventory.host_at(&host.address).unwrap().clone();
        } else {
            // This node was removed before the plan. Its host may be one that now rejoins with its data
            // cleared.
            let old = plan.steps.iter().find_map(|step| match step {
                Step::ClearData { host, nodes, .. } if nodes.contains(&node) => Some(host.clone()),
                _ => None,
            });
            host.name = old.unwrap_or_else(|| HostName::new(format!("gone-{id}")));
            let known = inventory.hosts.get(&host.name).map(|h| h.address.clone());
            host.address = known.unwrap_or_else(|| Address::new(format!("127.0.0.1:{id}")));
            removed.push((node, host.address.clone()));
        }
        host.stores = stores(plan, &host.name);
        if let Some(at) = started_at(node) {
            world.advance_to(at - SignedDuration::try_from(BOOT).unwrap());
        }

        let join = first.iter().cloned().collect();
        world.cluster().start_node(host.node_start(plan.start_mode.clone(), join)).unwrap();
        world.advance(BOOT);
        first.get_or_insert(host.address.clone());
        assert_eq!(world.cluster().process(&host.address).unwrap().node, Some(node));
        if inventory.hosts.contains_key(&host.name) {
            world.add_host(host);
        }
    }

    world.cluster().create_table(TableSpec::new("app", "kv", 10)).unwrap();
    world.advance(10 * MINUTE);

    // Give the nodes the states that the plan saw: removed, dead or leaving.
    for (node, address) in removed {
        world.cluster().decommission(first.as_ref().unwrap(), &[node]).unwrap();
        until(&world, |w| w.cluster().replica_count(node) == 0);
        world.cluster().shutdown(&address).unwrap();
    }
    world.advance(10 * MINUTE);

    for leaving in plan.leaving.iter().filter(|l| plan.fingerprint.nodes[&l.node].class == NodeClass::Dead) {
        world.cluster().kill_node(&leaving.address);
        world.advance(MINUTE);
    }
    for (node, _) in plan.fingerprint.nodes.iter().filter(|(_, node)| node.class == NodeClass::Leaving) {
        world.cluster().decommission(first.as_ref().unwrap(), &[*node]).unwrap();
        // Another change can begin only when the marked node is empty.
        until(&world, |w| plan.leaving(*node).is_some() || w.cluster().replica_count(*node) == 0);
        world.advance(Duration::from_secs(15));
    }

    // Add the hosts that have no node yet.
    for (name, host) in &inventory.hosts {
        if world.host(name).is_err() {
            let certified =
                !plan.steps.iter().any(|s| matches!(s, Step::Certify { host, .. } if host == name));
            world.add_host(SimHost {
                name: name.clone(),
                address: host.address.clone(),
                stores: stores(plan, name),
                security: security.clone(),
                node_certificate: certified,
                root_certificate: certified,
                http_address: None,
                ..SimHost::numbered(0)
            });
        }
    }

    for (name, value) in &plan.fingerprint.settings {
        world.cluster().set_setting(name, value.known().unwrap()).unwrap();
    }
    world
}

/// Returns the store directories of a host: those that the plan clears, or else a default one.
fn stores(plan: &Plan, host: &HostName) -> Vec<String> {
    let cleared = plan.steps.iter().find_map(|step| match step {
        Step::ClearData { host: there, directories, .. } if there == host => Some(directories),
        _ => None,
    });
    cleared.map_or(vec![format!("/data/{host}")], |list| list.iter().map(|d| d.path.clone()).collect())
}

/// Replays the records on the cluster. The action of the last record is performed only if `last_done` is set.
pub(super) async fn go_through(world: &World, plan: &Plan, records: &[JournalRecord], last_done: bool) {
    for (i, record) in records.iter().enumerate() {
        match &record.record {
            Record::Intent { act, .. } if last_done || i + 1 < records.len() => {
                act_on(world, plan, act).await
            }
            Record::Joined { host, node } => {
                until(world, |w| w.node_on(host.as_str()).is_some());
                assert_eq!(world.node_on(host.as_str()), Some(*node));
            }
            Record::StepDone { step, .. } => match &plan.steps[*step] {
                Step::Join { .. } if plan.gone().is_empty() => {
                    until(world, |w| w.cluster().under_replicated() == 0)
                }
                Step::AwaitEmpty { nodes } | Step::AwaitRepair { nodes } => {
                    until(world, |w| nodes.iter().all(|n| w.cluster().replica_count(*n) == 0));
                }
                Step::Stop { .. } => world.advance(MINUTE),
                _ => {}
            },
            // These two records are the result of another operator's action, so perform that action.
            Record::Yielded { to } => act_on(world, plan, &Act::Mark { nodes: to.clone() }).await,
            Record::Ended { end: End::Stopped(stopped) } if stopped.reason == StopReason::Recommissioned => {
                act_on(world, plan, &Act::Recommission { nodes: plan.change.remove.clone() }).await;
                world.advance(MINUTE);
            }
            _ => {}
        }
    }
}

async fn act_on(world: &World, plan: &Plan, act: &Act) {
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
    let job = |job: &Certification| certify(job, world.now());

    match act {
        Act::SetSetting { name, value, .. } | Act::RestoreSetting { name, value } => {
            ports.settings.set(&via.sql_address, name, value).await.unwrap();
        }
        Act::ClearData { host, directories } => {
            let host = host.clone();
            let directories = directories.clone();
            ports.lifecycle.clear_data(&ClearData { host, directories, deadline }).await.unwrap();
        }
        Act::Certify { job: made } => certificates.install(&job(made)).await.unwrap(),
        Act::RestoreCertificates { job: made } => certificates.restore(&job(made)).await.unwrap(),
        Act::CleanCertificates { job: made } => certificates.clean(&job(made)).await.unwrap(),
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
        other => panic!("say here what {other:?} does to a cluster"),
    }
}

fn certify(job: &Certification, now: Timestamp) -> CertifyHost {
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
fn until(world: &World, holds: impl Fn(&World) -> bool) {
    for _ in 0..7200 {
        if holds(world) {
            return;
        }
        world.advance(Duration::from_secs(1));
    }
    panic!("it never came to that");
}
