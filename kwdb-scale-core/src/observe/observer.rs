//! Reads a cluster by SQL, through the seeds that belong to it.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::calls::{fetch_reply, follow_up_query};
use super::gateways::{AvoidedGateways, Primary, choose_primary, greet_seeds, other_gateways};
use super::seeds::Turns;
use super::settling::await_reports;
use super::{ObserveError, ObserveOptions, SeedRules};
use crate::observation::{Observation, Reply, full_survey, view_survey};
use crate::ports::{FactSource, PortError, PortErrorKind};
use crate::request::Request;
use crate::rows::{Query, Rows};
use crate::topology::{Address, ClusterId, NodeClass};

/// Number of additional gateways whose view of the membership is read.
const OTHER_VIEWS: usize = 2;

/// Reads as much of a cluster as its caller needs: its id, its nodes, or all that SQL shows.
#[derive(Clone, Copy)]
pub struct Observer<'a> {
    facts: &'a dyn FactSource,
    rules: &'a SeedRules,
}

impl<'a> Observer<'a> {
    /// Creates an observer. The `rules` say which cluster a seed must belong to, and when the next seed is asked.
    pub fn new(facts: &'a dyn FactSource, rules: &'a SeedRules) -> Self {
        Self { facts, rules }
    }

    /// Asks the seeds for the id of their cluster, and returns the first answer that the rules accept.
    ///
    /// # Errors
    /// As [`observe`](super::observe).
    pub async fn cluster_id(self) -> Result<ClusterId, ObserveError> {
        let ask = |seed: Address| async move {
            self.rules.accept_unless_stranger(self.facts.fetch(&seed, &Query::Cluster).await?)
        };
        let mut turns = Turns::new(self.facts.seeds(), self.rules, ask);

        let mut failures = Vec::new();
        while let Some((result, seed)) = turns.next_answer().await {
            let error = match result {
                Ok(answer) => match (self.rules.reject_other_cluster(&answer), answer.rows) {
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
        Err(ObserveError::new(failures, self.rules))
    }

    /// Observes only the nodes and their stores, through one gateway. It scans no range, so it cannot tell
    /// whether a marked node that is down is removed.
    ///
    /// # Errors
    /// As [`observe`](super::observe).
    pub async fn nodes(self) -> Result<Observation, ObserveError> {
        let avoided = AvoidedGateways::default();
        let Primary { address: primary, mut replies, .. } =
            choose_primary(&mut greet_seeds(self.facts, self.rules, &avoided), self.rules).await?;
        for query in [Query::Nodes, Query::Stores] {
            replies.push(fetch_reply(self.facts, &primary, query).await);
        }
        Ok(Observation::build(&primary, &replies, BTreeMap::new()))
    }

    /// Observes everything that SQL shows. [`observe_hosts`](super::observe_hosts) adds the rest.
    ///
    /// # Errors
    /// As [`observe`](super::observe).
    pub async fn cluster(self, options: &ObserveOptions) -> Result<Observation, ObserveError> {
        let observation = self.read_cluster(options).await?;
        match &options.clock {
            Some(clock)
                if await_reports(self.facts, &**clock, &observation, options.request.as_ref()).await =>
            {
                self.read_cluster(options).await
            }
            _ => Ok(observation),
        }
    }

    async fn read_cluster(self, options: &ObserveOptions) -> Result<Observation, ObserveError> {
        let noting = options.awaited.noting_errors(self.facts);
        let observer = Observer { facts: &noting, rules: self.rules };
        let request = options.request.as_ref();
        let avoided = request.map(AvoidedGateways::for_request).unwrap_or_default();

        let mut greetings = greet_seeds(observer.facts, self.rules, &avoided);
        let primary = choose_primary(&mut greetings, self.rules).await?;
        let reading = observer.read_through(&avoided, primary, other_views_wanted(request));
        Ok(greetings.keep_open_during(reading).await)
    }

    /// Reads everything that SQL shows through `primary`, the seed that was chosen as the gateway. As a
    /// cross-check, asks up to `views_wanted` other nodes for their view: the cluster id and the liveness of all
    /// nodes.
    async fn read_through(
        self,
        avoided: &AvoidedGateways,
        primary: Primary,
        views_wanted: usize,
    ) -> Observation {
        let Primary { address: primary, mut replies, skipped } = primary;
        // The primary has answered the queries of `view_survey` when it was chosen.
        for query in full_survey().into_iter().filter(|query| !view_survey().contains(query)) {
            replies.push(fetch_reply(self.facts, &primary, query).await);
        }
        if let Some(query) = follow_up_query(&replies) {
            replies.push(fetch_reply(self.facts, &primary, query).await);
        }

        let seen_by_primary = Observation::build(&primary, &replies, BTreeMap::new());
        let (mut members, mut seeds) = other_gateways(self.facts, &seen_by_primary, &primary, avoided);
        // The skipped seeds belong to another cluster.
        for gateways in [&mut members, &mut seeds] {
            gateways.retain(|gateway| skipped.iter().all(|reply| reply.gateway != *gateway));
        }

        let other_clusters =
            self.rules.strangers.iter().filter(|(id, _)| seen_by_primary.cluster_id.known() != Some(id));
        for (_, strangers) in other_clusters {
            seeds.retain(|seed| !strangers.contains(seed));
        }

        // The other seeds are usually spare machines, and each silent one costs seconds. Ask them only if a
        // member was not heard, or if nothing has confirmed that this is the right cluster.
        let mut views = self.read_views(members, views_wanted).await;
        let missing = views_wanted.saturating_sub(count_views(&views));
        let is_member_unheard = views.iter().any(|reply| !self.is_usable(reply))
            || seen_by_primary.of_class(NodeClass::Member).any(|node| node.sql_address.known().is_none());
        if missing > 0 && (is_member_unheard || self.may_be_stranger(&seen_by_primary)) {
            views.extend(self.read_views(seeds, missing).await);
        }

        if !views.is_empty() {
            replies.extend(views);
            // Read the first gateway's time again, so that the other gateways' clocks can be compared with its
            // times before and after.
            replies.push(fetch_reply(self.facts, &primary, Query::Cluster).await);
        }
        replies.extend(skipped);

        Observation::build(&primary, &replies, BTreeMap::new())
    }

    /// Returns `true` unless the configured id, or a second seed, shows that this is the right cluster.
    fn may_be_stranger(self, observation: &Observation) -> bool {
        let seeds = self.facts.seeds();
        let addresses = observation.of_class(NodeClass::Member).filter_map(|node| node.sql_address.known());
        self.rules.cluster_id.is_none() && addresses.filter(|address| seeds.contains(address)).count() < 2
    }

    /// Reads the membership through `wanted` gateways at once. Tries at most two more in place of those that fail.
    async fn read_views(self, gateways: Vec<Address>, wanted: usize) -> Vec<Reply> {
        let mut replies = Vec::new();
        let mut gateways = gateways.into_iter().take(wanted.saturating_add(2)).peekable();
        while count_views(&replies) < wanted && gateways.peek().is_some() {
            let next = Vec::from_iter(gateways.by_ref().take(wanted - count_views(&replies)));
            replies.extend(join_all(next.iter().map(|gateway| self.read_view(gateway))).await.concat());
        }
        replies
    }

    async fn read_view(self, gateway: &Address) -> Vec<Reply> {
        let mut replies = Vec::new();
        for query in view_survey() {
            let reply = fetch_reply(self.facts, gateway, query).await;
            let is_usable = self.is_usable(&reply);
            replies.push(reply);
            if !is_usable {
                break;
            }
        }
        replies
    }

    fn is_usable(self, reply: &Reply) -> bool {
        reply.result.as_ref().is_ok_and(|answer| self.rules.reject_other_cluster(answer).is_none())
    }
}

fn other_views_wanted(request: Option<&Request>) -> usize {
    // Ask all members when removing dead nodes, because a node counts as dead only if no member sees it live.
    // Do the same in a one-by-one replacement, where the first node to leave may be one of the gateways.
    match request {
        Some(request) if request.operation.is_repair() || request.operation.is_one_by_one() => usize::MAX,
        _ => OTHER_VIEWS,
    }
}

fn count_views(replies: &[Reply]) -> usize {
    replies.iter().filter(|reply| reply.query == Query::Liveness && reply.result.is_ok()).count()
}
