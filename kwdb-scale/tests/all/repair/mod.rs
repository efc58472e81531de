//! Removals of dead nodes: their waits, the setting that shortens those, and ranges that are hard to copy.

mod dead_time;
mod moves;
mod planning;
mod slow_copies;

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::ports::Ports;
use kwdb_scale::core::rows::{Answer, Query, RangeRow, Rows};
use kwdb_scale::core::topology::StoreId;
use kwdb_scale::sim::{Call, Fault, Faulty, SimHost, TableSpec, Which, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Operation};

use crate::large::PATIENCE;

/// After this long, gossip has forgotten the stores of a dead node.
const UNTIL_GOSSIP_FORGETS: Duration = Duration::from_secs(150);
const STORE_OF_N1: StoreId = StoreId(11);
const STORE_OF_N3: StoreId = StoreId(13);

fn settled_members(members: u16) -> World {
    let world = World::started(members);
    world.cluster().create_table(TableSpec::new("app", "rows", 90)).unwrap();
    world.add_host(SimHost::numbered(8));
    world.add_host(SimHost::numbered(9));
    world.advance(Duration::from_secs(900));
    world
}

fn lose_n3(world: World) -> World {
    world.kill("n3");
    world.advance(UNTIL_GOSSIP_FORGETS);
    world
}

fn replace_n3() -> Change {
    Change::replace(["n3"], ["n8"]).gone().await_balance(false)
}

fn ranges_on_n3(world: &World) -> Vec<RangeRow> {
    let query = Query::RangesOn { stores: vec![STORE_OF_N3], limit: u32::MAX };
    let answer = world.cluster().rows(&SimHost::numbered(1).address, &query).unwrap();
    let Rows::Ranges(ranges) = answer.rows else { panic!("the query for ranges gave other rows") };
    ranges
}

const EXTRA_IDLE_RANGES: u32 = 300;

pub(crate) fn members_with_dead_n3_and_sleeping_ranges(members: u16) -> World {
    let world = settled_members(members);
    world.cluster().split("app", "rows", EXTRA_IDLE_RANGES);
    world.advance(Duration::from_secs(1800));
    world.cluster().leave_idle("app", "rows");
    world.kill("n3");
    let until_seen_down = Duration::from_secs(20);
    world.advance(until_seen_down);
    world
}

pub(crate) async fn cluster_that_passes_answers_to(
    world: &World,
    visit: impl Fn(&Query, &mut Answer) + Send + Sync + 'static,
) -> Cluster {
    let fault = Fault::Falsify(Arc::new(visit));
    let facts = Arc::new(Faulty::new(world, Arc::new(world.facts())).with(Call::Fetch, Which::All, fault));
    let builder =
        ClusterBuilder::simulated(world).ports(move |ports| Ports { facts: facts.clone(), ..ports });
    builder.build().await.unwrap()
}

async fn start(cluster: &Cluster, change: Change) -> Operation {
    cluster.start(cluster.plan_within(change, PATIENCE).await.unwrap()).await.unwrap()
}
