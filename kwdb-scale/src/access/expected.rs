//! Says which cluster every way to the nodes must lead to, and where hosts can ask for it.

use kwdb_scale_core::assess::resolve;
use kwdb_scale_core::kwbase::ExpectedCluster;
use kwdb_scale_core::observation::{HostMap, Observation};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::Gateway;
use kwdb_scale_core::request::Request;
use kwdb_scale_core::topology::{NodeClass, NodeId};

/// Returns `None` if the observation lacks the cluster's id, which every check refuses.
pub(crate) fn by_observation(observation: &Observation) -> Option<ExpectedCluster> {
    without_nodes(observation, &[])
}

pub(crate) fn by_request(observation: &Observation, request: &Request) -> Option<ExpectedCluster> {
    if !request.operation.is_repair() {
        return by_observation(observation);
    }

    // A node that has just died still counts as a member.
    let (change, _) = resolve(observation, request);
    let expected = without_nodes(observation, &change.remove)?;

    let hosts = HostMap::new(observation, &request.inventory);
    let lost = change.remove.iter().filter_map(|id| hosts.host_of(observation.nodes.get(id)?));
    Some(expected.with_lost(lost.filter(|host| !change.add.contains(host)).cloned()))
}

pub(crate) fn by_plan(plan: &Plan, gateways: &[Gateway]) -> ExpectedCluster {
    let members = gateways.iter().map(|gateway| gateway.sql_address.clone());
    let gone = plan.leaving.iter().filter(|leaving| plan.gone().contains(&leaving.node));
    let lost = gone.filter_map(|leaving| leaving.host.clone()).filter(|host| !plan.change.add.contains(host));
    ExpectedCluster::new(plan.cluster_id.clone(), members).with_lost(lost)
}

fn without_nodes(observation: &Observation, excluded: &[NodeId]) -> Option<ExpectedCluster> {
    let members = observation.of_class(NodeClass::Member).filter(|node| !excluded.contains(&node.id));
    let addresses = members.filter_map(|node| node.sql_address.known().cloned());
    Some(ExpectedCluster::new(observation.cluster_id.known()?.clone(), addresses))
}
