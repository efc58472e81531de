//! Observes the cluster and its hosts through the ports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::{join, join_all};

use super::awaited::Awaited;
use super::perform::{follow_up_query, inspect_authority, reply_if_supported};
use super::reach::{resolve_names, test_connections};
use crate::assess::{is_installed_by, models, resolve};
use crate::details::Details;
use crate::fact::Fact;
use crate::observation::{HostMap, Observation, Reply, full_survey, view_survey};
use crate::ports::{
    CertificateControl, Clock, FactSource, HostFacts, NodeLifecycle, PortError, PortErrorKind, Ports,
};
use crate::request::{NodeRef, Request};
use crate::rows::{Query, Rows};
use crate::topology::{Address, HostName, NodeClass, NodeId};

/// Number of additional gateways whose view of the membership is read.
const OTHER_VIEWS: usize = 2;
/// Number of member hosts whose CA certificate is compared with the issuer's.
const MEMBER_HOSTS: usize = 2;
/// Maximum number of members to try as the model of an installation.
const MODELS: usize = 3;

impl Ports {
    /// [Observes](observe) the cluster with everything that the checks of `request` need, including the CA
    /// and the method of decommissioning.
    ///
    /// # Errors
    /// As [`observe`].
    pub async fn observe(&self, request: &Request) -> Result<Observation, ObserveError> {
        let options = ObserveOptions {
            request: Some(request.clone()),
            certificates: self.certificates.clone(),
            ..ObserveOptions::default()
        };
        let mut observation = observe(&*self.facts, Some(&*self.lifecycle), &options).await?;
        observation.means = self.control.means();
        Ok(observation)
    }
}

/// Options for [`observe`].
#[derive(Clone, Debug, Default)]
pub struct ObserveOptions {
    /// The request to observe for. Its leaving nodes are avoided as gateways, and its new hosts are
    /// inspected.
    pub request: Option<Request>,
    /// The port for inspecting the CA. A request that creates certificates is refused without it. It is also
    /// used when nodes are removed, because their hosts may hold the only copy of the CA's key.
    pub certificates: Option<Arc<dyn CertificateControl>>,
    /// Tracks the hosts that have not answered yet, for a caller that times out.
    pub awaited: Awaited,
}

/// The error when no seed answers.
#[derive(Debug, thiserror::Error)]
#[error("the cluster cannot be read{}", summarize_errors(.tried))]
#[non_exhaustive]
pub struct ObserveError {
    /// Every gateway that was tried, with its error.
    pub tried: Vec<(Address, PortErrorKind, String)>,
    /// The last error.
    #[source]
    pub last: PortError,
}

/// Summarizes the errors of several gateways. Returns an empty string for a single gateway, whose error is
/// the source.
fn summarize_errors(tried: &[(Address, PortErrorKind, String)]) -> String {
    if tried.len() < 2 {
        return String::new();
    }
    let mut said: Vec<(&str, Vec<&str>)> = Vec::new();
    for (address, _, text) in tried {
        // Strip the gateway's address from the start of the message, and the hint from its end.
        let text =
            text.strip_prefix(address.as_str()).map_or(text.as_str(), |rest| rest.trim_start_matches(": "));
        let text = text.split(" (").next().unwrap_or(text);
        match said.iter_mut().find(|(other, _)| *other == text) {
            Some((_, addresses)) => addresses.push(address.as_str()),
            None => said.push((text, vec![address.as_str()])),
        }
    }
    let said: Vec<String> =
        said.into_iter().map(|(text, addresses)| format!("{}: {text}", addresses.join(", "))).collect();
    let is = |kind: PortErrorKind| tried.iter().any(|(_, other, _)| *other == kind);
    // If some nodes time out and others are down, the cluster has probably lost its quorum.
    let quorum = match is(PortErrorKind::Deadline) && is(PortErrorKind::Unreachable) {
        true => {
            "; a cluster answers only while more than half of its members run, and not for half a minute after \
             one dies: retry, and start members that are down (never a removed node)"
        }
        false => "",
    };
    format!(": {}{quorum}", said.join("; "))
}

impl ObserveError {
    /// Returns the category of the last error.
    pub fn kind(&self) -> PortErrorKind {
        self.last.kind()
    }

    /// Formats this error and all its causes on one line, like [`PortError::chain`].
    pub fn chain(&self) -> String {
        match self.tried.len() {
            0 | 1 => format!("{self}: {}", self.last.chain()),
            // The summary already includes the last error.
            _ => self.to_string(),
        }
    }
}

/// Observes the cluster. Reads everything through one gateway, and the membership through up to two others.
/// With a request, also inspects the joining hosts, the hosts of all nodes and the control host, and tests
/// the connections between the joining hosts and the members.
///
/// Read-only. A leaving node serves as the gateway only if no other seed answers. If you have [`Ports`],
/// [`Ports::observe`] is shorter.
///
/// # Errors
/// [`ObserveError`] if no seed answers the first query. Any other failure becomes an unknown fact in the
/// observation.
pub async fn observe(
    facts: &dyn FactSource,
    lifecycle: Option<&dyn NodeLifecycle>,
    options: &ObserveOptions,
) -> Result<Observation, ObserveError> {
    let request = options.request.as_ref();
    let (avoid_ids, avoid_addresses) = request.map(avoided).unwrap_or_default();
    let mut tried = Vec::new();
    let mut last =
        PortError::new(PortErrorKind::Config, "no seed is configured; give at least one SQL address");
    let mut replies: Vec<Reply> = Vec::new();
    let mut primary: Option<Address> = None;
    let mut fallback: Option<Address> = None;
    // Try the leaving nodes last. If only they answer, the checks report that.
    let (leaving, mut seeds): (Vec<Address>, Vec<Address>) =
        facts.seeds().into_iter().partition(|seed| avoid_addresses.contains(seed));
    seeds.extend(leaving);
    for seed in seeds {
        match facts.fetch(&seed, &Query::Cluster).await {
            Ok(answer) => {
                let avoided =
                    matches!(&answer.rows, Rows::Cluster(row) if avoid_ids.contains(&row.gateway_node));
                replies.push(Reply { gateway: seed.clone(), query: Query::Cluster, result: Ok(answer) });
                if avoided {
                    fallback.get_or_insert(seed);
                    continue;
                }
                primary = Some(seed);
                break;
            }
            Err(e) => {
                tried.push((seed.clone(), e.kind(), e.chain()));
                // Other seeds would fail in the same way. A server certificate that has expired or lacks a
                // name is not such an error, because it affects only one member.
                let definite = matches!(
                    e.kind(),
                    PortErrorKind::Authentication | PortErrorKind::Denied | PortErrorKind::Config
                );
                last = e;
                if definite {
                    break;
                }
            }
        }
    }
    // Fall back to a leaving node. The checks then report that no remaining member answered.
    let Some(primary) = primary.or(fallback) else {
        return Err(ObserveError { tried, last });
    };
    replies.retain(|r| r.gateway == primary);
    let is_gone = request.is_some_and(|r| r.operation.is_gone());
    let is_one_by_one = request.is_some_and(|r| r.operation.is_one_by_one());
    for query in full_survey().into_iter().filter(|q| *q != Query::Cluster) {
        replies.push(fetch_reply(facts, &primary, query).await);
    }
    if let Some(query) = follow_up_query(&replies) {
        replies.push(fetch_reply(facts, &primary, query).await);
    }
    let first = Observation::build(&primary, &replies, BTreeMap::new());
    // Ask all members when removing dead nodes, because a node counts as dead only if no member sees it live.
    // Do the same in a one-by-one replacement, where the first node to leave may be one of the gateways.
    let most = if is_gone || is_one_by_one { usize::MAX } else { OTHER_VIEWS };
    let further = other_gateways(facts, &first, &primary, &avoid_ids, &avoid_addresses);
    for gateway in further.into_iter().take(most.saturating_add(2)) {
        for query in view_survey() {
            let reply = fetch_reply(facts, &gateway, query).await;
            let failed = reply.result.is_err();
            replies.push(reply);
            if failed {
                break;
            }
        }
        let views =
            replies.iter().filter(|r| r.gateway != primary && r.query == Query::Liveness && r.result.is_ok());
        if views.count() >= most {
            break;
        }
    }
    if replies.iter().any(|r| r.gateway != primary) {
        // Read the first gateway's time again, so that the other gateways' clocks can be compared with its
        // times before and after.
        replies.push(fetch_reply(facts, &primary, Query::Cluster).await);
    }
    let mut observation = Observation::build(&primary, &replies, BTreeMap::new());
    observe_hosts(&mut observation, lifecycle, options, None).await;
    Ok(observation)
}

/// Adds what SQL does not show to an observation: the hosts, the connections between them, the CA, and what to install.
///
/// With a clock, reading the CA has a deadline.
pub(super) async fn observe_hosts(
    observation: &mut Observation,
    lifecycle: Option<&dyn NodeLifecycle>,
    options: &ObserveOptions,
    clock: Option<&dyn Clock>,
) {
    let (first, request) = (&*observation, options.request.as_ref());
    let machines = async {
        let (Some(lifecycle), Some(request)) = (lifecycle, request) else {
            return (BTreeMap::new(), Vec::new());
        };
        let of_interest = hosts_of_interest(first, request);
        let names: Vec<HostName> = of_interest.joining.union(&of_interest.others).cloned().collect();
        let (mut hosts, reached) = join(
            inspect_hosts(lifecycle, &names, &options.awaited),
            test_connections(lifecycle, first, request, &of_interest.joining, &options.awaited),
        )
        .await;
        resolve_names(lifecycle, &mut hosts, &reached, &options.awaited).await;
        for host in &of_interest.others {
            if let (Some(facts), false) = (hosts.get_mut(host), of_interest.joining.contains(host)) {
                *facts = facts.clone().map(HostFacts::brief);
            }
        }
        (hosts, reached)
    };
    let authority = async {
        let request = request.filter(|request| request.concerns_authority())?;
        let avoid_ids = avoided(request).0;
        let map = HostMap::new(first, &request.inventory);
        let members: Vec<HostName> = first
            .of_class(NodeClass::Member)
            .filter(|n| !avoid_ids.contains(&n.id))
            .filter_map(|n| map.host_of(n).cloned())
            .take(MEMBER_HOSTS)
            .collect();
        inspect_authority(options.certificates.as_deref(), &members, clock).await
    };
    let ((hosts, reached), authority) = join(machines, authority).await;
    observation.hosts = hosts;
    observation.reach = reached;
    observation.owned = lifecycle.map(NodeLifecycle::owned).unwrap_or_default();
    observation.authority = authority;
    if let Some((lifecycle, request)) =
        lifecycle.zip(request).filter(|(_, request)| request.operation.extra_options().install.is_some())
    {
        plan_installations(lifecycle, request, observation).await;
    }
}

/// Plans the installation for each host without KWDB, and adds it to the host's facts. If no model can be
/// copied, adds the first model's error.
async fn plan_installations(lifecycle: &dyn NodeLifecycle, request: &Request, observation: &mut Observation) {
    let (map, change) = (&HostMap::new(observation, &request.inventory), &resolve(observation, request).0);
    let bare = change
        .add
        .iter()
        .filter_map(|host| observation.hosts.get(host)?.known())
        .filter(|facts| is_installed_by(request, facts));
    let planning = bare.map(|facts| async move {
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

/// Reads the [`Details`] of an observed cluster through the same gateway. A query that fails gives an unknown fact.
pub async fn observe_details(facts: &dyn FactSource, observation: &Observation) -> Details {
    let (gateway, mut replies) = (&observation.gateway, Vec::new());
    for query in &Details::QUERIES {
        replies.extend(reply_if_supported(gateway, query, facts.fetch(gateway, query).await));
    }
    Details::build(observation, &replies)
}

async fn inspect_hosts(
    lifecycle: &dyn NodeLifecycle,
    hosts: &[HostName],
    awaited: &Awaited,
) -> BTreeMap<HostName, Fact<HostFacts>> {
    let looks = hosts.iter().map(|host| async move {
        let facts = awaited.track(host, lifecycle.inspect(host)).await;
        (host.clone(), facts.map_or_else(|e| Fact::Unknown(e.chain()), Fact::Known))
    });
    join_all(looks).await.into_iter().collect()
}

async fn fetch_reply(facts: &dyn FactSource, gateway: &Address, query: Query) -> Reply {
    let result = facts.fetch(gateway, &query).await.map_err(|e| format!("{gateway}: {}", e.chain()));
    Reply { gateway: gateway.clone(), query, result }
}

/// Returns the node ids and SQL addresses to avoid as gateways.
fn avoided(request: &Request) -> (BTreeSet<NodeId>, BTreeSet<Address>) {
    let (mut ids, mut addresses) = (BTreeSet::new(), BTreeSet::new());
    // In a one-by-one replacement all nodes may leave, and each is a normal member until its turn.
    if request.operation.is_one_by_one() {
        return (ids, addresses);
    }
    let inventory = &request.inventory;
    let mut avoid_host = |host: &HostName| {
        if let Some(entry) = inventory.hosts.get(host) {
            addresses.insert(entry.sql_address.clone().unwrap_or_else(|| entry.address.clone()));
        }
    };
    if let Some(members) = request.operation.members() {
        inventory.hosts.keys().filter(|h| !members.contains(h)).for_each(&mut avoid_host);
    }
    for node in request.operation.leaving() {
        match node {
            NodeRef::Id(id) => {
                ids.insert(*id);
            }
            // Another machine may have taken over the dead node's address.
            NodeRef::Host(_) if request.operation.is_gone() => {}
            NodeRef::Host(host) => avoid_host(host),
        }
    }
    (ids, addresses)
}

/// Returns further SQL addresses to query: first those that members advertise, then seeds that no node
/// advertises.
fn other_gateways(
    facts: &dyn FactSource,
    first: &Observation,
    primary: &Address,
    avoid_ids: &BTreeSet<NodeId>,
    avoid_addresses: &BTreeSet<Address>,
) -> Vec<Address> {
    let mut list: Vec<Address> = Vec::new();
    let advertised = first
        .of_class(NodeClass::Member)
        .filter(|n| !avoid_ids.contains(&n.id))
        .filter_map(|n| n.sql_address.known());
    let known: BTreeSet<&Address> = first.nodes.values().filter_map(|n| n.sql_address.known()).collect();
    let seeds = facts.seeds();
    for address in advertised.cloned().chain(seeds.into_iter().filter(|s| !known.contains(s))) {
        if address != *primary && !avoid_addresses.contains(&address) && !list.contains(&address) {
            list.push(address);
        }
    }
    list
}

struct HostsOfInterest {
    /// New hosts of the request.
    joining: BTreeSet<HostName>,
    /// The control host, and the hosts of all nodes that are not removed. New hosts are compared with these,
    /// decommission commands may run on them, and they may leave.
    others: BTreeSet<HostName>,
}

fn hosts_of_interest(observation: &Observation, request: &Request) -> HostsOfInterest {
    let mut found = HostsOfInterest { joining: BTreeSet::new(), others: BTreeSet::new() };
    let inventory = &request.inventory;
    let map = HostMap::new(observation, inventory);
    found.joining.extend(request.operation.joining().iter().cloned());
    if let Some(members) = request.operation.members() {
        found.joining.extend(map.free_hosts().filter(|host| members.contains(host)).cloned());
    }
    let nodes = observation.nodes.values().filter(|n| n.class != NodeClass::Removed);
    let hosts = nodes.filter_map(|n| map.host_of(n));
    found.others.extend(hosts.chain(&inventory.control).cloned());
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_summarizes_the_failure_of_each_gateway() {
        let error = |said: &[(&str, PortErrorKind, &str)]| {
            let tried =
                said.iter().map(|(at, kind, text)| (Address::new(*at), *kind, format!("{at}: {text}")));
            let last = said.last().map_or("", |(_, _, text)| text);
            ObserveError { tried: tried.collect(), last: PortError::new(PortErrorKind::Unreachable, last) }
        };
        let refused = (PortErrorKind::Unreachable, "cannot connect: refused (is the node up?)");
        let silent = (PortErrorKind::Deadline, "said nothing for 8 s (it hangs)");
        let all = [("a:1", silent.0, silent.1), ("b:1", refused.0, refused.1), ("c:1", refused.0, refused.1)];
        assert_eq!(
            error(&all).chain(),
            "the cluster cannot be read: a:1: said nothing for 8 s; b:1, c:1: cannot connect: refused; a cluster answers only while \
             more than half of its members run, and not for half a minute after one dies: retry, and start members that \
             are down (never a removed node)"
        );
        assert!(!error(&all[1..]).chain().contains("half"), "none of them runs");
        let alone = error(&all[..1]).chain();
        assert!(alone.contains("it hangs"), "{alone}");
    }
}
