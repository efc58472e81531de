//! Hosts that reject our password.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::ports::{PortErrorKind, Ports};
use kwdb_scale::sim::{Call, Fault, Faulty, Which, World};
use kwdb_scale::{Change, ClusterBuilder};

#[tokio::test(start_paused = true)]
async fn repair_decommissions_through_another_host_if_one_rejects_the_password() {
    let world = World::started(4);
    world.kill("n4");
    let until_seen_down = Duration::from_secs(60);
    world.advance(until_seen_down);

    // A "mark" is the call that decommissions n4. The first host that is to run it rejects the password.
    let rejection = Fault::Fail(PortErrorKind::Authentication);
    let control = Faulty::new(&world, Arc::new(world.control()));
    let control = Arc::new(control.with(Call::Mark, Which::Nth(1), rejection));
    let port = control.clone();
    let builder =
        ClusterBuilder::simulated(&world).ports(move |ports| Ports { control: port.clone(), ..ports });
    let cluster = builder.build().await.unwrap();

    let plan = cluster.plan(Change::remove(["n4"]).gone()).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
    assert_eq!(control.count(Call::Mark), 2, "one rejected mark, and one through another host");
}
