//! A policy for tests in which an operation waits in vain, because each simulated minute costs many polls.

use jiff::SignedDuration;
use kwdb_scale::core::policy::Policy;
use kwdb_scale::sim::World;
use kwdb_scale::{Cluster, ClusterBuilder};

pub(crate) fn early_stall() -> Policy {
    Policy { stall_after: SignedDuration::from_mins(3), ..Policy::default() }
}

pub(crate) async fn cluster_that_stalls_early(world: &World) -> Cluster {
    ClusterBuilder::simulated(world).policy(early_stall()).build().await.unwrap()
}
