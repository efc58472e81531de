//! Reads the cluster, its hosts and the row counts of its replicas through the ports. It changes nothing.

mod awaited;
pub(crate) mod calls;
pub(crate) mod compare;
mod error;
mod gateways;
mod hosts;
pub(crate) mod inputs;
pub(crate) mod reach;
mod seeds;
mod survey;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;

pub use self::awaited::Awaited;
use self::calls::{follow_up_query, reply_if_supported};
pub use self::compare::Compare;
pub use self::error::ObserveError;
use self::gateways::{AvoidedGateways, Primary, choose_primary, greet_seeds, other_gateways};
pub use self::hosts::observe_hosts;
pub use self::inputs::{Caller, check_for_plan};
use self::seeds::Turns;
pub use self::seeds::{SeedAnswers, SeedRules};
pub use self::survey::survey;
use crate::details::{Details, QueriedFacts};
use crate::observation::roll_call::{self, RollCall};
use crate::observation::{Observation, Reply, full_survey, view_survey};
use crate::ports::{CertificateControl, FactSource, NodeLifecycle, PortError, PortErrorKind, Ports};
use crate::request::{Inventory, Request};
use crate::rows::{Query, Rows};
use crate::topology::{Address, ClusterId, NodeClass, NodeId};

/// Number of additional gateways whose view of the membership is read.
const OTHER_VIEWS: usize = 2;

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

/// Observes the cluster. Reads everything through one gateway, and the membership through up to two others.
/// With a request, also inspects the joining hosts, the hosts of all nodes and the control host, and tests
/// the connections between the joining hosts and the members.
///
/// Read-only. A node that leaves or is cut off serves as the gateway only if no other seed answers. If you
/// have [`Ports`], [`Ports::observe`] is shorter.
///
/// # Errors
/// [`ObserveError`] if no seed answers the first query. Any other failure becomes an unknown fact in the
/// observation.
pub async fn observe(
    facts: &dyn FactSource,
    lifecycle: Option<&dyn NodeLifecycle>,
    options: &ObserveOptions,
) -> Result<Observation, ObserveError> {
    observe_through(facts, &SeedRules::default(), lifecycle, options).await
}

/// Observes the cluster like [`observe`]. The `rules` say which cluster a seed must belong to, and when the
/// next seed is asked.
///
/// # Errors
/// As [`observe`].
pub async fn observe_through(
    facts: &dyn FactSource,
    rules: &SeedRules,
    lifecycle: Option<&dyn NodeLifecycle>,
    options: &ObserveOptions,
) -> Result<Observation, ObserveError> {
    let mut observation = observe_by_sql(facts, rules, options).await?;

    let clock_for_deadline = None;
    observe_hosts(&mut observation, lifecycle, options, clock_for_deadline).await;
    Ok(observation)
}

/// Makes the part of an observation that precedes [`observe_hosts`].
///
/// # Errors
/// As [`observe`].
pub async fn observe_by_sql(
    facts: &dyn FactSource,
    rules: &SeedRules,
    options: &ObserveOptions,
) -> Result<Observation, ObserveError> {
    let facts = &options.awaited.noting_errors(facts);
    let request = options.request.as_ref();
    let avoided = request.map(AvoidedGateways::for_request).unwrap_or_default();

    let mut greetings = greet_seeds(facts, rules, &avoided);
    let primary = choose_primary(&mut greetings, rules).await?;
    let reading = read_through(facts, rules, &avoided, primary, other_views_wanted(request));
    Ok(greetings.keep_open_during(reading).await)
}

/// Reads everything that SQL shows through `primary`, the seed that was chosen as the gateway. As a
/// cross-check, asks up to `views_wanted` other nodes for their view: the cluster id and the liveness of all
/// nodes.
async fn read_through(
    facts: &dyn FactSource,
    rules: &SeedRules,
    avoided: &AvoidedGateways,
    primary: Primary,
    views_wanted: usize,
) -> Observation {
    let Primary { address: primary, mut replies, skipped } = primary;
    // The primary has answered the queries of `view_survey` when it was chosen.
    for query in full_survey().into_iter().filter(|query| !view_survey().contains(query)) {
        replies.push(fetch_reply(facts, &primary, query).await);
    }
    if let Some(query) = follow_up_query(&replies) {
        replies.push(fetch_reply(facts, &primary, query).await);
    }

    let seen_by_primary = Observation::build(&primary, &replies, BTreeMap::new());
    let (mut members, mut seeds) = other_gateways(facts, &seen_by_primary, &primary, avoided);
    // The skipped seeds belong to another cluster.
    for gateways in [&mut members, &mut seeds] {
        gateways.retain(|gateway| skipped.iter().all(|reply| reply.gateway != *gateway));
    }

    let other_clusters =
        rules.strangers.iter().filter(|(id, _)| seen_by_primary.cluster_id.known() != Some(id));
    for (_, strangers) in other_clusters {
        seeds.retain(|seed| !strangers.contains(seed));
    }

    // The other seeds are usually spare machines, and each silent one costs seconds. Ask them only if a
    // member was not heard, or if nothing has confirmed that this is the right cluster.
    let mut views = read_views(facts, rules, members, views_wanted).await;
    let missing = views_wanted.saturating_sub(count_views(&views));
    let is_member_unheard = views.iter().any(|reply| !is_usable(rules, reply))
        || seen_by_primary.of_class(NodeClass::Member).any(|node| node.sql_address.known().is_none());
    if missing > 0 && (is_member_unheard || may_be_stranger(facts, rules, &seen_by_primary)) {
        views.extend(read_views(facts, rules, seeds, missing).await);
    }

    if !views.is_empty() {
        replies.extend(views);
        // Read the first gateway's time again, so that the other gateways' clocks can be compared with its
        // times before and after.
        replies.push(fetch_reply(facts, &primary, Query::Cluster).await);
    }
    replies.extend(skipped);

    Observation::build(&primary, &replies, BTreeMap::new())
}

/// Returns `true` unless the configured id, or a second seed, shows that this is the right cluster.
fn may_be_stranger(facts: &dyn FactSource, rules: &SeedRules, observation: &Observation) -> bool {
    let seeds = facts.seeds();
    let addresses = observation.of_class(NodeClass::Member).filter_map(|node| node.sql_address.known());
    rules.cluster_id.is_none() && addresses.filter(|address| seeds.contains(address)).count() < 2
}

/// Observes only the nodes and their stores, through one gateway. It scans no range, so it cannot tell
/// whether a marked node that is down is removed.
///
/// # Errors
/// As [`observe`].
pub async fn observe_nodes(facts: &dyn FactSource, rules: &SeedRules) -> Result<Observation, ObserveError> {
    let avoided = AvoidedGateways::default();
    let Primary { address: primary, mut replies, .. } =
        choose_primary(&mut greet_seeds(facts, rules, &avoided), rules).await?;
    for query in [Query::Nodes, Query::Stores] {
        replies.push(fetch_reply(facts, &primary, query).await);
    }
    Ok(Observation::build(&primary, &replies, BTreeMap::new()))
}

/// Asks all live members whether `lost` is the only node that is down. Returns `true` if most members are
/// witnesses, each witness sees `lost` down and all other members live, and nobody sees `lost` live.
pub async fn confirm_sole_loss(facts: &dyn FactSource, observation: &Observation, lost: NodeId) -> bool {
    let members = observation.of_class(NodeClass::Member);
    let gateways =
        Vec::from_iter(members.filter_map(|node| observation.gateway_of(node, &Inventory::default())));

    let asks = roll_call::asks(&gateways);
    let replies =
        join_all(asks.iter().map(|(address, query)| fetch_reply(facts, address, query.clone()))).await;
    RollCall::new(&Vec::from_iter(&gateways), &replies).proves_sole_loss(lost, &observation.members())
}

/// Asks the seeds for the id of their cluster, and returns the first answer that the rules accept.
///
/// # Errors
/// As [`observe`].
pub async fn observe_id(facts: &dyn FactSource, rules: &SeedRules) -> Result<ClusterId, ObserveError> {
    let ask = |seed: Address| async move {
        rules.accept_unless_stranger(facts.fetch(&seed, &Query::Cluster).await?)
    };
    let mut turns = Turns::new(facts.seeds(), rules, ask);

    let mut failures = Vec::new();
    while let Some((result, seed)) = turns.next_answer().await {
        let error = match result {
            Ok(answer) => match (rules.reject_other_cluster(&answer), answer.rows) {
                (Some(error), _) => error,
                (None, Rows::Cluster(row)) => return Ok(row.cluster_id),
                (None, _) => {
                    PortError::new(PortErrorKind::Malformed, format!("{seed} returned unexpected rows"))
                }
            },
            Err(error) => error,
        };
        failures.push((seed, error));
    }
    Err(ObserveError::new(failures, rules))
}

fn other_views_wanted(request: Option<&Request>) -> usize {
    // Ask all members when removing dead nodes, because a node counts as dead only if no member sees it live.
    // Do the same in a one-by-one replacement, where the first node to leave may be one of the gateways.
    match request {
        Some(request) if request.operation.is_repair() || request.operation.is_one_by_one() => usize::MAX,
        _ => OTHER_VIEWS,
    }
}

/// Reads the membership through `wanted` gateways at once. Tries at most two more in place of those that fail.
async fn read_views(
    facts: &dyn FactSource,
    rules: &SeedRules,
    gateways: Vec<Address>,
    wanted: usize,
) -> Vec<Reply> {
    let mut replies = Vec::new();
    let mut gateways = gateways.into_iter().take(wanted.saturating_add(2)).peekable();
    while count_views(&replies) < wanted && gateways.peek().is_some() {
        let next = Vec::from_iter(gateways.by_ref().take(wanted - count_views(&replies)));
        replies.extend(join_all(next.iter().map(|gateway| read_view(facts, rules, gateway))).await.concat());
    }
    replies
}

async fn read_view(facts: &dyn FactSource, rules: &SeedRules, gateway: &Address) -> Vec<Reply> {
    let mut replies = Vec::new();
    for query in view_survey() {
        let reply = fetch_reply(facts, gateway, query).await;
        let is_usable = is_usable(rules, &reply);
        replies.push(reply);
        if !is_usable {
            break;
        }
    }
    replies
}

fn is_usable(rules: &SeedRules, reply: &Reply) -> bool {
    reply.result.as_ref().is_ok_and(|answer| rules.reject_other_cluster(answer).is_none())
}

fn count_views(replies: &[Reply]) -> usize {
    replies.iter().filter(|reply| reply.query == Query::Liveness && reply.result.is_ok()).count()
}

/// Reads the [`Details`] of an observed cluster through the same gateway. A query that fails gives an unknown
/// fact.
pub async fn observe_details(facts: &dyn FactSource, observation: &Observation) -> Details {
    let gateway = &observation.gateway;
    let awaited = Awaited::default();
    let facts = awaited.noting_errors(facts);

    let mut replies = Vec::new();
    for query in &QueriedFacts::QUERIES {
        replies.extend(reply_if_supported(gateway, query, facts.fetch(gateway, query).await));
    }
    let queried = QueriedFacts::build(observation, &replies);
    Details { queried, transient_errors: awaited.transient_errors(), ..Details::default() }
}

async fn fetch_reply(facts: &dyn FactSource, gateway: &Address, query: Query) -> Reply {
    let result = facts.fetch(gateway, &query).await.map_err(|e| format!("{gateway}: {}", e.chain()));
    Reply { gateway: gateway.clone(), query, result }
}
