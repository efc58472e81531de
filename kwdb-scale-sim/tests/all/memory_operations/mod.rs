//! Whole operations of core on the model, in memory.

mod interruptions;
mod joining;
mod leaders;
mod leaving;
mod slow_copies;
mod stopping;

use std::time::Duration;

use jiff::SignedDuration;
use kwdb_scale_core::execute::{End, Operation, Ports, Stopped};
use kwdb_scale_core::plan::{Plan, Refusal};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::{Goal, NodeRef, Options, Request};
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::{Address, HostName, NodeId};
use kwdb_scale_sim::memory::{SimHost, World};
use kwdb_scale_sim::model::TableSpec;

use crate::model_support::table_with_ranges;
use crate::planning::plan;

async fn try_plan(world: &World, ports: &Ports, operation: Goal) -> Result<Plan, Refusal> {
    try_plan_with(world, ports, operation, Options::default()).await
}

async fn try_plan_with(
    world: &World,
    ports: &Ports,
    operation: Goal,
    options: Options,
) -> Result<Plan, Refusal> {
    let request = Request { operation, inventory: world.inventory(), options };
    let observation = ports.observe(&request).await.unwrap();
    // Shorten the deadline, so that a stuck operation does not run for a simulated day.
    let policy = Policy { empty_deadline: SignedDuration::from_mins(100), ..Policy::default() };
    plan(&world.ports(), &observation, &request, &policy).await
}

async fn plan_and_run(world: &World, ports: Ports, operation: Goal) -> End {
    let plan = match try_plan(world, &ports, operation).await {
        Ok(plan) => plan,
        Err(refusal) => panic!("{refusal}"),
    };
    Operation::begin(plan, ports).await.unwrap().run().await
}

/// Plans and runs an operation that must reach its goal. Returns the lines of its final report.
async fn run_to_done(world: &World, operation: Goal) -> Vec<String> {
    match plan_and_run(world, world.ports(), operation).await {
        End::Done(report) => report,
        other => panic!("{other:?}"),
    }
}

fn expect_stopped(end: End) -> Stopped {
    match end {
        End::Stopped(stopped) => stopped,
        other => panic!("{other:?}"),
    }
}

fn settled_cluster(nodes: u16) -> World {
    let world = World::started(nodes);
    world.cluster().create_table(table_with_ranges(40)).unwrap();
    world.advance(Duration::from_secs(600));
    world
}

fn address(n: u16) -> Address {
    SimHost::numbered(n).address
}

fn scale_in(nodes: &[u32]) -> Goal {
    let nodes = nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect();
    Goal::ScaleIn { nodes }
}

fn scale_out(hosts: &[&str]) -> Goal {
    Goal::ScaleOut { hosts: hosts.iter().map(|h| HostName::new(*h)).collect() }
}

fn four_nodes_with_time_series_ranges(table_ranges: u32) -> World {
    let world = settled_cluster(4);
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("app", "readings", table_ranges) };
    world.cluster().create_table(table).unwrap();
    world.advance(Duration::from_hours(1));
    world
}
