//! Removals of dead nodes: their waits, the setting that shortens those, and ranges that are hard to copy.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::ports::{PortErrorKind, Ports};
use kwdb_scale::sim::{Call, Fault, Faulty, SimHost, TableSpec, Which, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Error};

use crate::large::PATIENCE;

/// After this long, gossip has forgotten the stores of a dead node.
const LATE: Duration = Duration::from_secs(150);

/// Returns a settled cluster with the table `app.rows`, and the spare hosts n8 and n9.
fn settled(members: u16) -> World {
    let world = World::started(members);
    world.cluster().create_table(TableSpec::new("app", "rows", 90)).unwrap();
    world.add_host(SimHost::numbered(8));
    world.add_host(SimHost::numbered(9));
    world.advance(Duration::from_secs(900));
    world
}

fn lose_n3(world: World) -> World {
    world.kill("n3");
    world.advance(LATE);
    world
}

fn replace_n3() -> Change {
    Change::replace(["n3"], ["n8"]).gone().await_balance(false)
}

async fn with_failing_queries(world: &World, kind: PortErrorKind) -> Cluster {
    let mut facts = Faulty::new(world, Arc::new(world.facts()));
    for call in 1..=20 {
        facts = facts.with(Call::Fetch, Which::Nth(call), Fault::Fail(kind));
    }

    let facts = Arc::new(facts);
    let builder =
        ClusterBuilder::simulated(world).ports(move |ports| Ports { facts: facts.clone(), ..ports });
    builder.build().await.unwrap()
}

#[tokio::test]
async fn patient_plan_outlasts_silent_members_but_not_wrong_credentials() {
    let world = lose_n3(settled(3));

    let silent = with_failing_queries(&world, PortErrorKind::Deadline).await;
    assert!(matches!(silent.plan(replace_n3()).await, Err(Error::Unreadable(_))));
    assert!(silent.plan_within(replace_n3(), PATIENCE).await.is_ok());

    let denied = with_failing_queries(&world, PortErrorKind::Authentication).await;
    assert!(matches!(denied.plan_within(replace_n3(), PATIENCE).await, Err(Error::Unreadable(_))));
}
