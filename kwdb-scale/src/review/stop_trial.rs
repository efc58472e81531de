//! Tries the stop of each leaving node before any data moves.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::{HostMap, Observation};
use kwdb_scale_core::plan::gateways;
use kwdb_scale_core::ports::{PortErrorKind, StopNode};
use kwdb_scale_core::request::{Finish, Request};
use kwdb_scale_core::topology::NodeId;

use crate::access::no_journal;
use crate::cluster::Cluster;

const DEADLINE: Duration = Duration::from_secs(30);

impl Cluster {
    /// Runs the read-only part of the stop of each live node in `leaving`, and returns the errors.
    pub(crate) async fn try_stops(
        &self,
        observation: &Observation,
        request: &Request,
        leaving: &[NodeId],
    ) -> BTreeMap<NodeId, (PortErrorKind, String)> {
        if leaving.is_empty() || request.operation.is_gone() || request.options.finish != Finish::Stop {
            return BTreeMap::new();
        }
        let gateways = gateways(observation, request, &leaving.iter().copied().collect());
        // The observation has reported this error already.
        let Ok(ports) = self.acting(&gateways, no_journal()).await else { return BTreeMap::new() };
        let hosts = HostMap::new(observation, &request.inventory);
        let target = |id: &NodeId| {
            let node = observation.nodes.get(id).filter(|node| node.is_live == Fact::Known(true))?;
            Some(StopNode {
                node: *id,
                address: node.address.known()?.clone(),
                host: hosts.host_of(node).cloned(),
                via: gateways.iter().find(|gateway| gateway.node != *id)?.clone(),
                deadline: DEADLINE,
            })
        };
        let lifecycle = &ports.lifecycle;
        let trials: Vec<_> = leaving
            .iter()
            .filter_map(target)
            .map(|stop| async move {
                let error = match tokio::time::timeout(2 * DEADLINE, lifecycle.check_stop(&stop)).await {
                    Ok(result) => result.err().map(|e| (e.kind(), e.chain()))?,
                    Err(_) => (PortErrorKind::Deadline, format!("no answer within {:?}", 2 * DEADLINE)),
                };
                Some((stop.node, error))
            })
            .collect();
        join_all(trials).await.into_iter().flatten().collect()
    }
}
