//! A simulated cluster that is slow enough to watch.

use std::time::Duration;

use kwdb_scale::Cluster;
use kwdb_scale::sim::{SimHost, TableSpec, World};

/// Returns a cluster with the members n1 to n4, and the spare hosts n5 and n6.
pub(crate) async fn cluster() -> Result<Cluster, Box<dyn std::error::Error>> {
    let world = World::started(4);
    world.add_host(SimHost::numbered(5));
    world.add_host(SimHost::numbered(6));
    world.cluster().create_table(TableSpec::new("shop", "orders", 200))?;
    world.advance(Duration::from_mins(15));

    world.run_in_real_time();
    Ok(Cluster::simulated(&world))
}
