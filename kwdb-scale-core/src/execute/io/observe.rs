//! Observes the cluster and its hosts through the ports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::{join, join_all};

use super::awaited::Awaited;
use super::perform::{fact_from, follow_up_query, inspect_authority, reply_if_supported};
use super::reach::{resolve_names, test_connections};
use super::seeds::{SeedRules, Turns};
use crate::assess::{is_installed_by, models, resolve};
use crate::details::Details;
use crate::execute::members::roll_call::{self, RollCall};
use crate::fact::Fact;
use crate::observation::gone::is_down;
use crate::observation::{HostMap, Mismatch, Observation, Reach, Reply, full_survey, view_survey};
use crate::ports::{
    CertificateControl, Clock, FactSource, HostFacts, NodeLifecycle, PortError, PortErrorKind, Ports,
};
use crate::request::{Inventory, NodeRef, Request};
use crate::rows::{Query, Rows};
use crate::topology::{Address, ClusterId, HostName, NodeClass, NodeId};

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
    /// The gateways that were tried, with their errors. If the members reject us, those without an answer are
    /// left out.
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

    let mut by_message: Vec<(&str, Vec<&str>)> = Vec::new();
    for (address, kind, text) in tried {
        let message = bare_message(text, *kind, address);
        match by_message.iter_mut().find(|(other, _)| *other == message) {
            Some((_, addresses)) => addresses.push(address.as_str()),
            None => by_message.push((message, vec![address.as_str()])),
        }
    }
    let groups: Vec<String> = by_message
        .into_iter()
        .map(|(message, addresses)| format!("{}: {message}", addresses.join(", ")))
        .collect();
    let mut summary = format!(": {}", groups.join("; "));

    // Without a quorum, the nodes that run accept connections, but no login.
    let has_error = |kind: PortErrorKind| tried.iter().any(|(_, other, _)| *other == kind);
    if has_error(PortErrorKind::Deadline) {
        summary.push_str(
            "; a cluster answers only while most of its members see each other, and not for up to a minute after \
             a death or a split: retry, then check the network between the members, their processes and their disks",
        );
    }
    if has_error(PortErrorKind::Unreachable) {
        summary.push_str(
            "; if the members run, this machine may be cut off from them; if a node exits at each start after a \
             power cut, read logs/TsEngine.log in its store, and \"After a power cut\" in docs/failures.md",
        );
    }
    summary
}

/// Strips the gateway's address from the start of an error message. A transient error also loses the hint at
/// its end, because the summary has one for all of them.
fn bare_message<'a>(text: &'a str, kind: PortErrorKind, gateway: &Address) -> &'a str {
    let text = text.strip_prefix(gateway.as_str()).map_or(text, |rest| rest.trim_start_matches(": "));
    if kind.is_transient() { text.split(" (").next().unwrap_or(text) } else { text }
}

impl ObserveError {
    /// Combines the failures of all seeds. The last one decides whether a caller waits and retries.
    fn new(mut failures: Vec<(Address, PortError)>, rules: &SeedRules) -> Self {
        let lasting = Vec::from_iter(
            failures.iter().map(|(_, error)| error.kind()).filter(|kind| !kind.is_transient()),
        );
        if lasting.len() > 1 || lasting.iter().any(|kind| rules.affects_every_seed(*kind)) {
            // The members reject us. The transient error of a host without a node must not hide that.
            failures.retain(|(_, error)| !error.kind().is_transient());
        } else if rules.cluster_id.is_some() {
            // A single rejection may come from another cluster. Put the transient errors last, because those
            // members may return.
            failures.sort_by_key(|(_, error)| error.kind().is_transient());
        }

        let tried =
            failures.iter().map(|(seed, error)| (seed.clone(), error.kind(), error.chain())).collect();
        let last = match failures.pop() {
            Some((_, error)) => error,
            None => {
                PortError::new(PortErrorKind::Config, "no seed is configured; give at least one SQL address")
            }
        };
        Self { tried, last }
    }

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
#[doc(hidden)]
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
#[doc(hidden)]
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
    let survey = survey(facts, rules, &avoided, primary, other_views_wanted(request));
    Ok(greetings.keep_open_during(survey).await)
}

/// Reads everything that SQL shows through `primary`, the seed that was chosen as the gateway. As a
/// cross-check, asks up to `views_wanted` other nodes for their view: the cluster id and the liveness of all
/// nodes.
async fn survey(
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
#[doc(hidden)]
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
#[doc(hidden)]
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
#[doc(hidden)]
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

/// The gateway of an observation.
struct Primary {
    address: Address,
    replies: Vec<Reply>,
    /// The replies of the seeds that belong to another cluster.
    skipped: Vec<Reply>,
}

/// The fitness of a seed as a gateway, best first.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Fitness {
    Fit,
    OnLeavingHost,
    LeavingOrCutOff,
}

/// The result of the first queries to a seed.
enum Greeting {
    Answered(Fitness, Option<ClusterId>, Vec<Reply>),
    OtherCluster(Box<Reply>, PortError),
    Failed(PortError),
}

fn greet_seeds<'a>(
    facts: &'a dyn FactSource,
    rules: &'a SeedRules,
    avoided: &'a AvoidedGateways,
) -> Turns<'a, Greeting> {
    // Try the leaving nodes last.
    let mut seeds = facts.seeds();
    seeds.sort_by_key(|seed| avoided.addresses.contains(seed));
    Turns::new(seeds, rules, move |seed| async move { greet(facts, rules, avoided, &seed).await })
}

/// Chooses the seed through which the cluster is read: the first that answers, and is neither leaving nor cut
/// off. If there is none, takes the best of those that answered.
async fn choose_primary(turns: &mut Turns<'_, Greeting>, rules: &SeedRules) -> Result<Primary, ObserveError> {
    let mut answered = Vec::new();
    let mut skipped = Vec::new();
    let mut failures = Vec::new();
    let mut decided = None;
    while let Some((greeting, seed)) = turns.next_answer().await {
        match greeting {
            // A deciding seed names the cluster even if its node is no fit gateway.
            Greeting::Answered(_, cluster, replies) if decided.is_some() && decided != cluster => {
                skipped.extend(replies.into_iter().find(|reply| reply.query == Query::Cluster));
            }
            Greeting::Answered(fitness, cluster, replies) => {
                if rules.deciding.contains(&seed) {
                    decided = cluster;
                }

                answered.push((fitness, seed, replies));
                if fitness == Fitness::Fit {
                    break;
                }
            }
            Greeting::OtherCluster(reply, error) => {
                skipped.push(*reply);
                failures.push((seed, error));
            }
            Greeting::Failed(error) => {
                if rules.affects_every_seed(error.kind()) {
                    turns.ask_no_more();
                }
                failures.push((seed, error));
            }
        }
    }

    // If only leaving or cut-off nodes have answered, the checks report that later.
    match answered.into_iter().min_by_key(|(fitness, ..)| *fitness) {
        Some((_, address, replies)) => Ok(Primary { address, replies, skipped }),
        None => Err(ObserveError::new(failures, rules)),
    }
}

async fn greet(
    facts: &dyn FactSource,
    rules: &SeedRules,
    avoided: &AvoidedGateways,
    seed: &Address,
) -> Greeting {
    let answer = match facts
        .fetch(seed, &Query::Cluster)
        .await
        .and_then(|answer| rules.accept_unless_stranger(answer))
    {
        Ok(answer) => answer,
        Err(error) => return Greeting::Failed(error),
    };
    let rejection = rules.reject_other_cluster(&answer);
    let (cluster_id, node) = match &answer.rows {
        Rows::Cluster(row) => (Some(row.cluster_id.clone()), Some(row.gateway_node)),
        _ => (None, None),
    };
    let cluster = Reply { gateway: seed.clone(), query: Query::Cluster, result: Ok(answer) };
    if let Some(error) = rejection {
        return Greeting::OtherCluster(Box::new(cluster), error);
    }

    let liveness = fetch_reply(facts, seed, Query::Liveness).await;
    let is_leaving_or_cut_off =
        node.is_some_and(|node| avoided.ids.contains(&node) || shows_expired(&liveness, node));
    let fitness = if is_leaving_or_cut_off {
        Fitness::LeavingOrCutOff
    } else if avoided.addresses.contains(seed) {
        Fitness::OnLeavingHost
    } else {
        Fitness::Fit
    };
    Greeting::Answered(fitness, cluster_id, vec![cluster, liveness])
}

fn shows_expired(liveness: &Reply, node: NodeId) -> bool {
    let Ok(answer) = &liveness.result else { return false };
    let Rows::Liveness(rows) = &answer.rows else { return false };
    rows.iter().any(|row| row.node_id == node && row.expiration.is_some_and(|end| end <= answer.server_time))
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

/// Adds what SQL does not show to an observation: the hosts, the connections between them, the CA, and what
/// to install.
///
/// With a clock, reading the CA has a deadline.
#[doc(hidden)]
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
        && request.operation.extra_options().install.is_some()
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

/// Reads the [`Details`] of an observed cluster through the same gateway. A query that fails gives an unknown
/// fact.
pub async fn observe_details(facts: &dyn FactSource, observation: &Observation) -> Details {
    let gateway = &observation.gateway;
    let awaited = Awaited::default();
    let facts = awaited.noting_errors(facts);

    let mut replies = Vec::new();
    for query in &Details::QUERIES {
        replies.extend(reply_if_supported(gateway, query, facts.fetch(gateway, query).await));
    }
    Details { transient_errors: awaited.transient_errors(), ..Details::build(observation, &replies) }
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

pub(super) async fn fetch_reply(facts: &dyn FactSource, gateway: &Address, query: Query) -> Reply {
    let result = facts.fetch(gateway, &query).await.map_err(|e| format!("{gateway}: {}", e.chain()));
    Reply { gateway: gateway.clone(), query, result }
}

/// The node ids and SQL addresses to avoid as gateways, because those nodes leave.
#[derive(Default)]
struct AvoidedGateways {
    ids: BTreeSet<NodeId>,
    addresses: BTreeSet<Address>,
}

impl AvoidedGateways {
    /// Collects the nodes and hosts that leave by this request, and so should not serve as gateways.
    fn for_request(request: &Request) -> Self {
        let mut avoided = Self::default();
        // In a one-by-one replacement all nodes may leave, and each is a normal member until its turn.
        if request.operation.is_one_by_one() {
            return avoided;
        }

        if let Some(members) = request.operation.members() {
            for host in request.inventory.hosts.keys().filter(|host| !members.contains(host)) {
                avoided.add_host(request, host);
            }
        }

        for node in request.operation.leaving() {
            match node {
                NodeRef::Id(id) => {
                    avoided.ids.insert(*id);
                }
                // Another machine may have taken over the dead node's address.
                NodeRef::Host(_) if request.operation.is_repair() => {}
                NodeRef::Host(host) => avoided.add_host(request, host),
            }
        }
        avoided
    }

    fn add_host(&mut self, request: &Request, host: &HostName) {
        if let Some(entry) = request.inventory.hosts.get(host) {
            self.addresses.insert(entry.sql_address.as_ref().unwrap_or(&entry.address).clone());
        }
    }
}

/// Returns two lists of SQL addresses to query besides `primary`: those of the members, and the seeds that
/// belong to no known node. `first` is what `primary` has reported.
fn other_gateways(
    facts: &dyn FactSource,
    first: &Observation,
    primary: &Address,
    avoided: &AvoidedGateways,
) -> (Vec<Address>, Vec<Address>) {
    let advertised = first
        .of_class(NodeClass::Member)
        .filter(|n| !avoided.ids.contains(&n.id))
        .filter_map(|n| n.sql_address.known());

    // Gossip forgets the SQL address of a node that is down. Recognise its seed by the RPC address and leave
    // it out, because asking its machine may take seconds.
    let silent = first.nodes.values().filter(|n| is_down(first, n)).filter_map(|n| n.address.known());
    let known = BTreeSet::from_iter(first.nodes.values().filter_map(|n| n.sql_address.known()).chain(silent));
    let unknown_seeds = facts.seeds().into_iter().filter(|seed| !known.contains(seed));

    let mut list: Vec<Address> = Vec::new();
    for address in advertised.cloned().chain(unknown_seeds) {
        if address != *primary && !avoided.addresses.contains(&address) && !list.contains(&address) {
            list.push(address);
        }
    }
    list.into_iter().partition(|address| known.contains(address))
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The address of a gateway, and the kind and the text of its error.
    type GatewayFailure = (&'static str, PortErrorKind, &'static str);

    fn timed_out(at: &'static str) -> GatewayFailure {
        (at, PortErrorKind::Deadline, "said nothing for 8 s (it hangs)")
    }

    fn refused(at: &'static str) -> GatewayFailure {
        (at, PortErrorKind::Unreachable, "cannot connect: refused (is the node up?)")
    }

    fn error_message(failures: &[GatewayFailure]) -> String {
        let tried =
            failures.iter().map(|(at, kind, text)| (Address::new(*at), *kind, format!("{at}: {text}")));
        let last = failures.last().map_or("", |(_, _, text)| text);
        ObserveError { tried: tried.collect(), last: PortError::new(PortErrorKind::Unreachable, last) }
            .chain()
    }

    #[test]
    fn error_groups_the_gateways_that_failed_in_the_same_way() {
        let message = error_message(&[timed_out("a:1"), refused("b:1"), refused("c:1")]);

        // The timeout adds the advice about a split, and the refusals add that this machine may be cut off.
        assert_eq!(
            message,
            "the cluster cannot be read: a:1: said nothing for 8 s; b:1, c:1: cannot connect: refused; a cluster answers only while \
             most of its members see each other, and not for up to a minute after a death or a split: retry, then check \
             the network between the members, their processes and their disks; if the members run, this machine may be cut off from them; \
             if a node exits at each start after a power cut, read logs/TsEngine.log in its store, and \"After a power cut\" in \
             docs/failures.md"
        );
    }

    /// Only a timeout suggests a node that runs but lacks a quorum.
    #[test]
    fn refused_connections_do_not_suggest_a_network_split() {
        let message = error_message(&[refused("b:1"), refused("c:1")]);

        assert!(!message.contains("split"), "{message}");
    }

    /// The timeout's own text ends with the hint "(it hangs)", which a summary of several gateways omits.
    #[test]
    fn error_of_a_single_gateway_keeps_its_hint() {
        let message = error_message(&[timed_out("a:1")]);

        assert!(message.contains("it hangs"), "{message}");
    }
}
