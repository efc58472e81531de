//! Seeds that are silent, or cut off.

use std::time::Duration;

use kwdb_scale::Cluster;
use kwdb_scale::sim::{Link, SimHost, World};

#[tokio::test(start_paused = true)]
async fn silent_seeds_are_not_awaited() {
    let world = World::started(5);
    for host in [1, 2] {
        world.cluster().cut(Link::Host(SimHost::numbered(host).address));
    }

    // This is virtual time, and the deadline of one query is 15 s.
    let began = world.now();
    Cluster::simulated(&world).id().await.unwrap();
    assert!(world.now() < began + Duration::from_secs(2), "{}", world.now().duration_since(began));
}

#[tokio::test(start_paused = true)]
async fn seed_that_is_cut_off_is_not_preferred_to_a_slow_one() {
    let world = World::started(5);
    world.cut_off("n2");
    world.advance(Duration::from_secs(60));
    world.cluster().cut(Link::Host(SimHost::numbered(1).address));

    let observation = Cluster::simulated(&world).observe().await.unwrap();
    assert_eq!(observation.gateway, SimHost::numbered(3).address);
}
