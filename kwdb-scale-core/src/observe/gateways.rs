//! Chooses the nodes through which the cluster is read.

use super::{ObserveError, fetch_reply};
use crate::observation::gone::is_down;
use crate::observation::{Observation, Reply};
use crate::observe::seeds::{SeedRules, Turns};
use crate::ports::{FactSource, PortError};
use crate::request::{NodeRef, Request};
use crate::rows::{Query, Rows};
use crate::topology::{Address, ClusterId, HostName, NodeClass, NodeId};
use std::collections::BTreeSet;

/// The gateway of an observation.
pub(super) struct Primary {
    pub(super) address: Address,
    pub(super) replies: Vec<Reply>,
    /// The replies of the seeds that belong to another cluster.
    pub(super) skipped: Vec<Reply>,
}

/// The fitness of a seed as a gateway, best first.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Fitness {
    Fit,
    OnLeavingHost,
    LeavingOrCutOff,
}

/// The result of the first queries to a seed.
pub(super) enum Greeting {
    Answered(Fitness, Option<ClusterId>, Vec<Reply>),
    OtherCluster(Box<Reply>, PortError),
    Failed(PortError),
}

pub(super) fn greet_seeds<'a>(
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
pub(super) async fn choose_primary(
    turns: &mut Turns<'_, Greeting>,
    rules: &SeedRules,
) -> Result<Primary, ObserveError> {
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

/// The node ids and SQL addresses to avoid as gateways, because those nodes leave.
#[derive(Default)]
pub(super) struct AvoidedGateways {
    pub(super) ids: BTreeSet<NodeId>,
    addresses: BTreeSet<Address>,
}

impl AvoidedGateways {
    /// Collects the nodes and hosts that leave by this request, and so should not serve as gateways.
    pub(super) fn for_request(request: &Request) -> Self {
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
pub(super) fn other_gateways(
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
