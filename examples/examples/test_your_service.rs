//! Tests a service that changes clusters against an in-memory simulation, in milliseconds and without a
//! server.
//!
//! `cargo test --examples` runs the tests.

use std::time::Duration;

use kwdb_scale::core::topology::NodeClass;
use kwdb_scale::{Change, Cluster, Error, Stopped};

/// The code under test: removes the newest node while a cluster has more than `enough`. Returns how the
/// removal ended, or `None` if there was nothing to remove.
async fn shrink(cluster: &Cluster, enough: usize) -> Result<Option<Result<(), Stopped>>, Error> {
    let observation = cluster.observe().await?;
    let members = observation.of_class(NodeClass::Member).count();
    let Some(newest) = observation.of_class(NodeClass::Member).map(|node| node.id).max() else {
        return Ok(None);
    };
    if members <= enough {
        return Ok(None);
    }

    let plan = cluster.plan_within(Change::remove([newest]), Duration::from_secs(300)).await?;
    let operation = cluster.start(plan).await?;
    let ended = operation.wait().await;
    Ok(Some(ended.map(drop)))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::simulated(&kwdb_scale::sim::World::started(5));
    while let Some(ended) = shrink(&cluster, 4).await? {
        ended?;
        println!("a node was removed");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kwdb_scale::sim::World;

    use super::*;

    #[tokio::test]
    async fn a_cluster_shrinks_only_down_to_the_target_size() {
        let cluster = Cluster::simulated(&World::started(5));
        let target_size = 4;

        let first_removal = shrink(&cluster, target_size).await.unwrap();
        assert!(first_removal.unwrap().is_ok());

        let second_removal = shrink(&cluster, target_size).await.unwrap();
        assert!(second_removal.is_none(), "four are enough");
    }

    #[tokio::test]
    async fn shrinking_below_three_nodes_is_refused() {
        let cluster = Cluster::simulated(&World::started(3));
        let target_size = 2;

        let error = shrink(&cluster, target_size).await.unwrap_err();

        let Error::Refused(refusal) = &error else { panic!("{error}") };
        assert!(refusal.reasons().any(|reason| reason.check == "members-remain"), "{error}");
    }
}
