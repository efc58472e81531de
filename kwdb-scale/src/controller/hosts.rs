//! Asks hosts that may not answer.

use futures_util::future::join_all;
use kwdb_scale_core::ports::HostFacts;
use kwdb_scale_core::topology::{HostName, Locality};

use crate::cluster::Cluster;

/// Returns the localities that nodes would have on these hosts. A host that does not answer is left out, and
/// fails the checks later.
pub(super) async fn read_localities(cluster: &Cluster, hosts: &[HostName]) -> Vec<(HostName, Locality)> {
    let localities = hosts
        .iter()
        .map(|host| async move { Some((host.clone(), inspect(cluster, host).await?.placement?.locality)) });
    join_all(localities).await.into_iter().flatten().collect()
}

/// Returns the facts of a host, or `None` if it does not answer.
pub(super) async fn inspect(cluster: &Cluster, host: &HostName) -> Option<HostFacts> {
    let lifecycle = cluster.ports().lifecycle;
    tokio::time::timeout(cluster.0.access.observe_deadline(), lifecycle.inspect(host)).await.ok()?.ok()
}
