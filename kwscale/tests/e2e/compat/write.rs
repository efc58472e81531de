//! Writes the `memory` samples by running the current code on clusters that are simulated in memory. See
//! `tests/data/compat/README.md` for how to run it.

use std::fs;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kwdb_scale_core::execute::journal::encode;
use kwdb_scale_core::execute::{Advance, Cancel, End, Ledger, Operation, Ports, Record, StopReason};
use kwdb_scale_core::observe::observe_details;
use kwdb_scale_core::plan::plan_with;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::{
    Certificates, Finish, Goal, NodeRef, OldData, Options, Pace, Redistribution, Request,
};
use kwdb_scale_core::topology::{HostName, NodeId, StartMode};
use kwdb_scale_sim::memory::{SimHost, World};
use kwdb_scale_sim::model::{Config, Security, TableSpec};

/// Makes `Operation::advance` return as early as it can.
const SMALLEST_BUDGET: Duration = Duration::from_nanos(1);

pub(crate) async fn samples(dir: PathBuf) {
    fs::create_dir(&dir).unwrap();

    replace_with_defaults(&dir).await;
    scale_out_without_redistribution(&dir).await;
    scale_in_by_drained_batches(&dir).await;
    rejoin_with_old_data(&dir).await;
    replace_with_new_certificates(&dir).await;
    stop_and_undo(&dir).await;
    replace_gone_node(&dir).await;
    replace_one_by_one(&dir).await;
    recommission_from_outside(&dir).await;
    yield_to_another_operation(&dir).await;
}

async fn replace_with_defaults(dir: &Path) {
    let world = settled(5, Security::Insecure);
    run_and_write(dir, "replace", &world, replace(5, "n6"), Options::default()).await;
}

async fn scale_out_without_redistribution(dir: &Path) {
    let world = settled(4, Security::Insecure);
    let options = Options { redistribution: Redistribution::OffDuring, ..Options::default() };
    run_and_write(dir, "scale-out", &world, Goal::ScaleOut { hosts: vec!["n6".into()] }, options).await;
}

async fn scale_in_by_drained_batches(dir: &Path) {
    let world = settled(6, Security::Insecure);
    let options = Options { drain: true, batch: NonZeroU32::new(1), pace: Pace::Full, ..Options::default() };
    run_and_write(dir, "scale-in", &world, scale_in(&[5, 6]), options).await;
}

/// The host of a node that was removed comes back, and its old data is moved aside.
async fn rejoin_with_old_data(dir: &Path) {
    let world = settled(5, Security::Insecure);
    run(&world, world.ports(), scale_in(&[5]), Options::default()).await;

    let options = Options { old_data: OldData::MoveAside, ..Options::default() };
    run_and_write(dir, "clear-data", &world, Goal::ScaleOut { hosts: vec!["n5".into()] }, options).await;
}

async fn replace_with_new_certificates(dir: &Path) {
    let world = settled(4, Security::Ca("lab".to_owned()));
    let options = Options {
        certificates: Certificates::Issue,
        finish: Finish::LeaveDrained,
        redistribution: Redistribution::Off,
        ..Options::default()
    };
    run_and_write(dir, "certificates", &world, replace(4, "n6"), options).await;
}

async fn stop_and_undo(dir: &Path) {
    let world = settled(5, Security::Insecure);
    let options = Options { redistribution: Redistribution::OffDuring, ..Options::default() };
    let ports = world.ports();
    let mut operation = begin(&world, ports.clone(), scale_in(&[5]), options).await;
    while operation.ledger().marked.is_empty() {
        assert!(!matches!(operation.advance(SMALLEST_BUDGET).await, Advance::Ended(_)));
    }

    operation.canceller().cancel(Cancel::Leave);
    assert!(matches!(operation.run().await, End::Stopped(_)));
    drop(operation);

    let mut operation = Operation::resume(ports.clone()).await.unwrap();
    operation.canceller().cancel(Cancel::Undo);
    let end = operation.run().await;
    assert!(matches!(end, End::Undone(_)), "{end:?}");
    write_journal(dir, "undone", &ports).await;
}

async fn replace_gone_node(dir: &Path) {
    let world = settled(4, Security::Insecure);
    world.cluster().kill_node(&SimHost::numbered(4).address);
    world.advance(Duration::from_secs(60));

    let goal = Goal::ReplaceGone { nodes: vec![NodeId(4).into()], hosts: vec!["n6".into()] };
    run_and_write(dir, "gone", &world, goal, Options::default()).await;
}

async fn replace_one_by_one(dir: &Path) {
    let world = settled(4, Security::Insecure);
    world.add_host(SimHost::numbered(7));

    let nodes = vec![NodeId(3).into(), NodeId(4).into()];
    let goal = Goal::ReplaceOneByOne { nodes, hosts: vec!["n6".into(), "n7".into()] };
    run_and_write(dir, "one-by-one", &world, goal, Options::default()).await;
}

/// An operator recommissions the node while its replicas move.
async fn recommission_from_outside(dir: &Path) {
    let world = settled(4, Security::Insecure);
    let ports = world.ports();
    let mut operation = begin(&world, ports.clone(), scale_in(&[4]), Options::default()).await;
    advance_until(&world, &mut operation, |ledger| !ledger.marked.is_empty() && ledger.cursor > 0).await;

    world.cluster().recommission(&SimHost::numbered(1).address, &[NodeId(4)]).unwrap();

    assert_stops(&mut operation, StopReason::Recommissioned).await;
    write_journal(dir, "recommissioned", &ports).await;
}

/// Another operation marks a node with a lower id at the same time.
async fn yield_to_another_operation(dir: &Path) {
    let world = settled(6, Security::Insecure);
    let ports = world.ports();
    let mut operation = begin(&world, ports.clone(), scale_in(&[6]), Options::default()).await;
    advance_until(&world, &mut operation, |ledger| !ledger.marked.is_empty()).await;

    world.cluster().decommission(&SimHost::numbered(1).address, &[NodeId(5)]).unwrap();

    assert_stops(&mut operation, StopReason::Yielded).await;
    write_journal(dir, "yielded", &ports).await;
}

async fn advance_until(world: &World, operation: &mut Operation, holds: impl Fn(&Ledger) -> bool) {
    while !holds(operation.ledger()) {
        if let Advance::Waiting { until, .. } = operation.advance(SMALLEST_BUDGET).await {
            world.advance_to(until);
        }
    }
}

async fn assert_stops(operation: &mut Operation, reason: StopReason) {
    let end = operation.run().await;
    assert!(matches!(&end, End::Stopped(stopped) if stopped.reason == reason), "{end:?}");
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
    Operation::begin(plan.approve(consent.unwrap_or_default()), ports).await.unwrap()
}

async fn run(world: &World, ports: Ports, operation: Goal, options: Options) {
    let end = begin(world, ports, operation, options).await.run().await;
    assert!(matches!(end, End::Done(_)), "{end:?}");
}

/// Runs an operation, and writes its journal and plan. If the plan depends on old data or certificates, also
/// writes its observation.
async fn run_and_write(dir: &Path, name: &str, world: &World, operation: Goal, options: Options) {
    let ports = world.ports();
    if options.old_data != OldData::Refuse || !options.certificates.is_present() {
        let request =
            Request { operation: operation.clone(), inventory: world.inventory(), options: options.clone() };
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
