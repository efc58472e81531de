//! Adds the hosts, their connections and the CA to an observation.

use super::ObserveOptions;
use super::gateways::AvoidedGateways;
use crate::assess::{is_installed_by, models, resolve};
use crate::fact::Fact;
use crate::observation::{HostMap, Mismatch, Observation, Reach};
use crate::observe::awaited::Awaited;
use crate::observe::calls::{fact_from, inspect_authority};
use crate::observe::reach::{resolve_names, test_connections};
use crate::ports::{Clock, HostFacts, NodeLifecycle};
use crate::request::Request;
use crate::topology::{HostName, NodeClass};
use futures_util::future::{join, join_all};
use std::collections::{BTreeMap, BTreeSet};

/// Number of member hosts whose CA certificate is compared with the issuer's.
const MEMBER_HOSTS: usize = 2;

/// Maximum number of members to try as the model of an installation.
const MODELS: usize = 3;

/// Adds what SQL does not show to an observation: the hosts, the connections between them, the CA, and what
/// to install.
///
/// With a clock, reading the CA has a deadline.
pub async fn observe_hosts(
    observation: &mut Observation,
    lifecycle: Option<&dyn NodeLifecycle>,
    options: &ObserveOptions,
    clock: Option<&dyn Clock>,
) {
    let request = options.request.as_ref();
    let machines = async {
        let Some((lifecycle, request)) = lifecycle.zip(request) else {
            return (BTreeMap::new(), Vec::new());
        };
        inspect_hosts_and_connections(lifecycle, observation, request, &options.awaited).await
    };
    let authority = async {
        let request = request.filter(|request| request.concerns_authority())?;
        let members = hosts_to_compare_with_ca(observation, request);
        let facts = inspect_authority(options.certificates.as_deref(), &members, clock).await?;
        Some(fact_from(facts.inspect_err(|error| options.awaited.note_error(error))))
    };
    let ((hosts, connections), authority) = join(machines, authority).await;

    observation.hosts = hosts;
    observation.reach = connections;
    observation.owned = lifecycle.map(NodeLifecycle::owned).unwrap_or_default();
    observation.authority = authority;

    if let Some(lifecycle) = lifecycle
        && let Some(request) = request
        && request.options.install.is_some()
    {
        plan_installations(lifecycle, request, observation).await;
    }
}

async fn inspect_hosts_and_connections(
    lifecycle: &dyn NodeLifecycle,
    observation: &Observation,
    request: &Request,
    awaited: &Awaited,
) -> (BTreeMap<HostName, Fact<HostFacts>>, Vec<Reach>) {
    let HostsOfInterest { joining, others } = hosts_of_interest(observation, request);
    let names: Vec<HostName> = joining.union(&others).cloned().collect();

    let (mut hosts, connections) = join(
        inspect_hosts(lifecycle, &names, awaited),
        test_connections(lifecycle, observation, request, &joining, awaited),
    )
    .await;
    resolve_names(lifecycle, &mut hosts, &connections, awaited).await;

    // Only a joining host needs the full lists of the files in its stores.
    for host in others.difference(&joining) {
        if let Some(facts) = hosts.get_mut(host) {
            *facts = facts.clone().map(HostFacts::with_short_listings);
        }
    }
    (hosts, connections)
}

/// Returns the hosts of a few members, whose CA certificates are compared with the issuer's.
fn hosts_to_compare_with_ca(observation: &Observation, request: &Request) -> Vec<HostName> {
    let avoided = AvoidedGateways::for_request(request);
    let hosts = HostMap::new(observation, &request.inventory);
    observation
        .of_class(NodeClass::Member)
        .filter(|node| !avoided.ids.contains(&node.id))
        .filter_map(|node| hosts.host_of(node).cloned())
        .take(MEMBER_HOSTS)
        .collect()
}

/// Plans how `--install` copies KWDB from a member to each new host that lacks it, and stores the result in
/// the host's facts. Tries up to `MODELS` members, and stores the first error if all fail.
async fn plan_installations(lifecycle: &dyn NodeLifecycle, request: &Request, observation: &mut Observation) {
    let believed = observation.without_other_machines(&Mismatch::find_all(observation, &request.inventory));
    let map = &HostMap::new(&believed, &request.inventory);
    let (change, _) = &resolve(observation, request);
    let without_kwdb = change
        .add
        .iter()
        .filter_map(|host| believed.hosts.get(host)?.known())
        .filter(|facts| is_installed_by(request, facts));

    let planning = without_kwdb.map(|facts| async move {
        let mut first_error = None;
        for model in models(map, request, change, facts).unwrap_or_default().into_iter().take(MODELS) {
            match lifecycle.plan_install(&facts.host, model).await {
                Ok(installation) => return (facts.host.clone(), Some(Ok(installation))),
                Err(e) => first_error = first_error.or(Some(Err(e.chain()))),
            }
        }
        (facts.host.clone(), first_error)
    });

    for (host, installation) in join_all(planning).await {
        if let Some(Fact::Known(facts)) = observation.hosts.get_mut(&host) {
            facts.setup.installation = installation;
        }
    }
}

async fn inspect_hosts(
    lifecycle: &dyn NodeLifecycle,
    hosts: &[HostName],
    awaited: &Awaited,
) -> BTreeMap<HostName, Fact<HostFacts>> {
    let inspections = hosts.iter().map(|host| async move {
        let facts = awaited.track(host, lifecycle.inspect(host)).await;
        (host.clone(), fact_from(facts.inspect_err(|error| awaited.note_error(error))))
    });
    join_all(inspections).await.into_iter().collect()
}

struct HostsOfInterest {
    joining: BTreeSet<HostName>,
    /// The control host, and the hosts of all nodes that are not removed. New hosts are compared with these,
    /// decommission commands may run on them, and they may leave.
    others: BTreeSet<HostName>,
}

/// Returns the hosts to inspect. `joining` has those that get a new node. `others` has the hosts of all nodes
/// that are not removed, and the control host, which runs commands if no member's host can.
fn hosts_of_interest(observation: &Observation, request: &Request) -> HostsOfInterest {
    let mut found = HostsOfInterest { joining: BTreeSet::new(), others: BTreeSet::new() };
    let inventory = &request.inventory;
    let map = HostMap::new(observation, inventory);

    found.joining.extend(request.operation.joining().iter().cloned());
    // If the request lists the desired members, those without a node join.
    if let Some(members) = request.operation.members() {
        found.joining.extend(map.free_hosts().filter(|host| members.contains(host)).cloned());
    }

    let nodes = observation.nodes.values().filter(|n| n.class != NodeClass::Removed);
    let hosts = nodes.filter_map(|n| map.host_of(n));
    found.others.extend(hosts.chain(&inventory.control).cloned());
    found
}
