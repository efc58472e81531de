//! Writes the `memory` samples by running the current code on clusters that are simulated in memory. See
//! `tests/data/compat/README.md` for how to run it.

use std::fs;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kwdb_scale_core::execute::journal::encode;
use kwdb_scale_core::execute::{Advance, Cancel, End, Operation, Ports, Record, StopReason, observe_details};
use kwdb_scale_core::plan::plan_with;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::{
    Certificates, Finish, Goal, NodeRef, OldData, Options, Pace, Redistribution, Request,
};
use kwdb_scale_core::topology::{HostName, NodeId, StartMode};
use kwdb_scale_sim::memory::{SimHost, World};
use kwdb_scale_sim::model::{Config, Security, TableSpec};

pub(crate) async fn samples(dir: PathBuf) {
    fs::create_dir(&dir).unwrap();

    // All options at their defaults.
    let world = settled(5, Security::Insecure);
    operate(&dir, "replace", &world, replace(5, "n6"), Options::default()).await;

    let world = settled(4, Security::Insecure);
    let options = Options { redistribution: Redistribution::OffDuring, ..Options::default() };
    operate(&dir, "scale-out", &world, Goal::ScaleOut { hosts: vec!["n6".into()] }, options).await;

    // Remove two nodes in turn, and drain each before its stop.
    let world = settled(6, Security::Insecure);
    let options = Options { drain: true, batch: NonZeroU32::new(1), pace: Pace::Full, ..Options::default() };
    operate(&dir, "scale-in", &world, scale_in(&[5, 6]), options).await;

    // The host of a node that was removed comes back, and its old data is moved aside.
    let world = settled(5, Security::Insecure);
    run(&world, world.ports(), scale_in(&[5]), Options::default()).await;
    let options = Options { old_data: OldData::MoveAside, ..Options::default() };
    operate(&dir, "clear-data", &world, Goal::ScaleOut { hosts: vec!["n5".into()] }, options).await;

    let world = settled(4, Security::Ca("lab".to_owned()));
    let options = Options {
        certificates: Certificates::Issue,
        finish: Finish::LeaveDrained,
        redistribution: Redistribution::Off,
        ..Options::default()
    };
    operate(&dir, "certificates", &world, replace(4, "n6"), options).await;

    // Stop the operation once the node is marked, then resume it to undo it.
    let world = settled(5, Security::Insecure);
    let options = Options { redistribution: Redistribution::OffDuring, ..Options::default() };
    let ports = world.ports();
    let mut operation = begin(&world, ports.clone(), scale_in(&[5]), options).await;
    while operation.ledger().marked.is_empty() {
        assert!(!matches!(operation.advance(Duration::from_nanos(1)).await, Advance::Ended(_)));
    }
    operation.canceller().cancel(Cancel::Leave);
    assert!(matches!(operation.run().await, End::Stopped(_)));
    drop(operation);
    let mut operation = Operation::resume(ports.clone()).await.unwrap();
    operation.canceller().cancel(Cancel::Undo);
    let end = operation.run().await;
    assert!(matches!(end, End::Undone(_)), "{end:?}");
    write_journal(&dir, "undone", &ports).await;

    let world = settled(4, Security::Insecure);
    world.cluster().kill_node(&SimHost::numbered(4).address);
    world.advance(Duration::from_secs(60));
    let goal = Goal::ReplaceGone { nodes: vec![NodeId(4).into()], hosts: vec!["n6".into()] };
    operate(&dir, "gone", &world, goal, Options::default()).await;

    let world = settled(4, Security::Insecure);
    world.add_host(SimHost::numbered(7));
    let nodes = vec![NodeId(3).into(), NodeId(4).into()];
    let goal = Goal::ReplaceOneByOne { nodes, hosts: vec!["n6".into(), "n7".into()] };
    operate(&dir, "one-by-one", &world, goal, Options::default()).await;

    // An operator recommissions the node while its replicas move.
    let world = settled(4, Security::Insecure);
    let via = SimHost::numbered(1).address;
    let recommission = |world: &World| drop(world.cluster().recommission(&via, &[NodeId(4)]).unwrap());
    interfere(&dir, "recommissioned", &world, 4, 1, recommission, StopReason::Recommissioned).await;

    // Another operation marks a node with a lower id at the same time.
    let world = settled(6, Security::Insecure);
    let mark = |world: &World| drop(world.cluster().decommission(&via, &[NodeId(5)]).unwrap());
    interfere(&dir, "yielded", &world, 6, 0, mark, StopReason::Yielded).await;
}

/// Removes `node`, and calls `interference` once the node is marked and `steps` steps are done.
async fn interfere(
    dir: &Path,
    name: &str,
    world: &World,
    node: u32,
    steps: usize,
    interference: impl FnOnce(&World),
    reason: StopReason,
) {
    let ports = world.ports();
    let mut operation = begin(world, ports.clone(), scale_in(&[node]), Options::default()).await;
    while operation.ledger().marked.is_empty() || operation.ledger().cursor < steps {
        if let Advance::Waiting { until, .. } = operation.advance(Duration::from_nanos(1)).await {
            world.advance_to(until);
        }
    }
    interference(world);
    let end = operation.run().await;
    assert!(matches!(&end, End::Stopped(stopped) if stopped.reason == reason), "{end:?}");
    write_journal(dir, name, &ports).await;
}

/// Returns a settled cluster. With fewer than six nodes, it has a spare host n6 without certificates.
fn settled(nodes: u16, security: Security) -> World {
    let config = Config { security: security.clone(), ..Config::default() };
    let world = World::started_with(config, StartMode::MultiReplica, nodes);
    world.cluster().create_table(TableSpec::new("app", "kv", 10)).unwrap();
    if nodes < 6 {
        let bare = SimHost { security, node_certificate: false, ..SimHost::numbered(6) };
        world.add_host(SimHost { root_certificate: false, ..bare });
    }
    world.advance(Duration::from_secs(600));
    world
}

fn scale_in(nodes: &[u32]) -> Goal {
    Goal::ScaleIn { nodes: nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect() }
}

fn replace(node: u32, host: &str) -> Goal {
    Goal::Replace { nodes: vec![NodeRef::Id(NodeId(node))], hosts: vec![HostName::new(host)] }
}

async fn begin(world: &World, ports: Ports, operation: Goal, options: Options) -> Operation {
    let request = Request { operation, inventory: world.inventory(), options };
    let observation = ports.observe(&request).await.unwrap();
    let details = observe_details(&*ports.facts, &observation).await;
    let plan =
        plan_with(&observation, &details, &request, &Policy::default()).unwrap_or_else(|e| panic!("{e}"));
    let consent = plan.consent();
    Operation::begin_with_consent(plan, ports, consent.as_deref()).await.unwrap()
}

async fn run(world: &World, ports: Ports, operation: Goal, options: Options) {
    let end = begin(world, ports, operation, options).await.run().await;
    assert!(matches!(end, End::Done(_)), "{end:?}");
}

/// Runs an operation, and writes its journal and plan. If the plan depends on old data or certificates, also
/// writes its observation.
async fn operate(dir: &Path, name: &str, world: &World, operation: Goal, options: Options) {
    let ports = world.ports();
    if options.old_data != OldData::Refuse || !options.certificates.is_present() {
        let request = Request { operation: operation.clone(), inventory: world.inventory(), options };
        let seen = world.fork().ports().observe(&request).await.unwrap();
        let text = serde_json::to_string(&seen).unwrap();
        fs::write(dir.join(format!("observation-{name}.json")), text + "\n").unwrap();
    }
    run(world, ports.clone(), operation, options).await;
    write_journal(dir, name, &ports).await;
}

async fn write_journal(dir: &Path, name: &str, ports: &Ports) {
    let records = ports.journal.records().await.unwrap();
    let lines: String = records.iter().map(|r| encode(r).unwrap()).collect();
    fs::write(dir.join(format!("journal-{name}.jsonl")), lines).unwrap();
    if let Some(Record::Begun { plan }) = records.first().map(|r| &r.record) {
        fs::write(dir.join(format!("plan-{name}.json")), plan.to_json().unwrap()).unwrap();
    }
}
