//! Counts the rows of time-series replicas, and settles each difference before it reports one.
//!
//! On V3.2.1, a count crashes a node whose stored counts are zeroed and whose block headers are cut short.
//! So after an error, counting continues only once the members see that each counted node is up.

mod aftermath;
mod batch;
mod count;
mod settle;
mod summary;
mod suspicion;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Either, select};
use jiff::{SignedDuration, Timestamp};

use self::batch::Batches;
use self::suspicion::Suspicion;
use super::observe::fetch_reply;
use super::perform::{LONGEST_ROUND_TRIP, without_round_trip};
use crate::comparison::{
    Comparison, Counts, Crash, Effort, find_short, live_voters, needed_for_quorum, sample_first,
    series_ranges,
};
use crate::observation::Observation;
use crate::ports::distance::unless_silent_on;
use crate::ports::{DecommissionControl, Ports};
use crate::rows::{Query, RangeRow, Rows};
use crate::topology::{Address, NodeId, RangeId};
use crate::util::time::later;

/// The deadline of one read, even in a comparison of all ranges.
const READ_DEADLINE: SignedDuration = SignedDuration::from_secs(60);
const RETENTIONS_DEADLINE: SignedDuration = SignedDuration::from_secs(2);

/// The most round trips that are added to the time for counting, and again to that for settling.
const MOST_ROUND_TRIPS: i32 = 40;
const REPLICA_QUERIES: [Query; 4] = [Query::Liveness, Query::Nodes, Query::Stores, Query::Ranges];

/// The arguments of a comparison.
#[doc(hidden)]
pub struct Compare<'a> {
    pub ports: &'a Ports,
    /// Yields the port that can ask the leaders of ranges. It is awaited only if a replica seems short.
    pub control: BoxFuture<'a, Arc<dyn DecommissionControl>>,
    pub effort: Effort,
    /// The previous comparison for the same change. Its differences stand until a count refutes them.
    pub earlier: Option<&'a Comparison>,
    /// Gets the number of ranges that were counted, and the number of all.
    pub on_progress: &'a mut (dyn FnMut(usize, usize) + Send),
}

/// The result of comparing one range so far.
enum Standing {
    Equal,
    Differs(Suspicion),
    Skipped(Skip),
}

/// The reason why a range was not compared.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Skip {
    Unsettled,
    Behind,
    Failed,
    Quorum,
    Unsupported,
    TooFewReplicas,
    NoTime,
}

struct Counter<'a> {
    ports: &'a Ports,
    /// The latest view of the nodes and the ranges.
    obs: Observation,
    effort: Effort,
    /// The end of the time for the first pass, and afterwards of that for settling.
    until: Option<Timestamp>,
    round_trip: SignedDuration,
    round_trips_left: i32,
    batches: Batches,
    standings: BTreeMap<RangeId, Standing>,
    /// The nodes that must not be asked, according to `obs`.
    needed_for_quorum: BTreeSet<NodeId>,
    /// The nodes that were left out of a range that was compared.
    left_out: BTreeSet<NodeId>,
    last_error: String,
    /// A node may have crashed or be frozen, so nothing more is counted.
    is_halted: bool,
    crashes: Vec<Crash>,
}

impl<'a> Compare<'a> {
    /// Compares the time-series ranges of an observation, through its gateway.
    pub fn run(self, obs: &'a Observation) -> BoxFuture<'a, Comparison> {
        Box::pin(self.run_after(obs, SignedDuration::ZERO))
    }

    async fn run_after(self, obs: &Observation, listing_took: SignedDuration) -> Comparison {
        if let Some(why) = obs.ranges.why_unknown() {
            return Comparison::not_begun(format!("the ranges are unknown: {why}"), self.earlier);
        }

        let mut counter = Counter::new(self.ports, obs, self.effort);
        counter.measure_round_trip().await;
        let spent = without_round_trip(listing_took, counter.round_trip * REPLICA_QUERIES.len() as i32);
        counter.until = self.effort.time_to_count().map(|time| later(counter.now(), time - spent));

        if let Some(earlier) = self.earlier {
            counter.keep_differences_of(earlier);
        }
        counter.count_all(self.on_progress).await;
        counter.settle_suspicions(self.control).await;
        let expiring = counter.read_expiring_ranges().await;

        let mut comparison = counter.into_comparison();
        for replica in &mut comparison.short {
            replica.has_retention = expiring.contains(&replica.range);
        }
        comparison
    }
}

/// Lists the time-series ranges through a gateway, and compares the rows of their replicas. The listing takes
/// its time from that for the counts.
pub(super) async fn compare_through_gateway(
    ports: &Ports,
    gateway: &Address,
    effort: Effort,
    earlier: Option<&Comparison>,
) -> Comparison {
    let began = ports.clock.now();
    let patience = effort.time_to_count().unwrap_or(READ_DEADLINE).unsigned_abs();
    let Some(obs) = unless_silent_on(&*ports.clock, patience, observe_replicas(ports, gateway)).await else {
        return Comparison::not_begun(
            "the ranges could not be listed in time, so run status --rows",
            earlier,
        );
    };

    let listing_took = ports.clock.now().duration_since(began);
    let control = async { ports.control.clone() }.boxed();
    Compare { ports, control, effort, earlier, on_progress: &mut |_, _| {} }
        .run_after(&obs, listing_took)
        .await
}

impl<'a> Counter<'a> {
    fn new(ports: &'a Ports, obs: &Observation, effort: Effort) -> Self {
        Self {
            ports,
            obs: obs.clone(),
            effort,
            until: effort.time_to_count().map(|time| later(ports.clock.now(), time)),
            round_trip: SignedDuration::ZERO,
            round_trips_left: MOST_ROUND_TRIPS,
            batches: Batches::default(),
            // A range counts as skipped for lack of time until it is compared.
            standings: series_ranges(obs)
                .map(|range| (range.range_id, Standing::Skipped(Skip::NoTime)))
                .collect(),
            needed_for_quorum: needed_for_quorum(obs),
            left_out: BTreeSet::new(),
            last_error: String::new(),
            is_halted: false,
            crashes: Vec::new(),
        }
    }

    /// Suspects the replicas that have differed before, unless they have moved since.
    fn keep_differences_of(&mut self, earlier: &Comparison) {
        for range in series_ranges(&self.obs) {
            let holds = |node| self.obs.nodes.get(node).is_some_and(|node| node.holds(range));
            let replicas =
                earlier.differing().filter(|replica| replica.range == range.range_id && holds(&replica.node));
            let replicas = Vec::from_iter(replicas.cloned());
            if replicas.is_empty() {
                continue;
            }

            let mut nodes = live_voters(&self.obs, range);
            nodes.extend(replicas.iter().map(|replica| replica.node));
            let suspicion = Suspicion::new(replicas, nodes, self.ports.clock.now());
            self.standings.insert(range.range_id, Standing::Differs(suspicion));
        }
    }

    fn now(&self) -> Timestamp {
        self.ports.clock.now()
    }

    async fn measure_round_trip(&mut self) {
        if self.standings.is_empty() {
            return;
        }

        let began = self.now();
        if let Some(Ok(_)) =
            self.read_in_time(self.ports.facts.fetch(&self.obs.gateway, &Query::Liveness)).await
        {
            self.round_trip = self.now().duration_since(began).min(LONGEST_ROUND_TRIP);
        }
    }

    /// The time limit is for the server's work.
    fn allow_round_trips(&mut self, count: i32) {
        let count = count.min(self.round_trips_left);
        self.round_trips_left -= count;
        self.until = self.until.map(|until| later(until, self.round_trip * count));
    }

    fn is_out_of_time(&self) -> bool {
        self.until.is_some_and(|until| self.now() >= until)
    }

    /// Counts and compares the rows of each range once. If time runs out, counting is not supported, or a
    /// node may have crashed (`is_halted`), all remaining ranges are skipped for that reason.
    async fn count_all(&mut self, on_progress: &mut (dyn FnMut(usize, usize) + Send)) {
        let mut order = sample_first(&self.obs);
        order.retain(|range| !matches!(self.standings.get(range), Some(Standing::Differs(_))));
        let mut uncounted = order.as_slice();
        for (index, range) in order.iter().enumerate() {
            if index + uncounted.len() == order.len() {
                self.begin_batch(&mut uncounted).await;
                self.count_ahead(&self.batches.differing()).await;
            }
            let mut result = self.judge(*range).await;

            // A replica may have moved since the ranges were listed.
            if matches!(result, Err(Skip::Failed))
                && !self.is_halted
                && self.has_other_voters_now(*range).await
            {
                result = self.judge(*range).await;
            }

            if let Err(skip) = result
                && (matches!(skip, Skip::Unsupported | Skip::NoTime) || self.is_halted)
            {
                self.standings
                    .extend(order.iter().skip(index).map(|range| (*range, Standing::Skipped(skip))));
                return;
            }
            self.standings.insert(*range, result.unwrap_or_else(Standing::Skipped));
            on_progress(index + 1, order.len());
        }
    }

    async fn has_other_voters_now(&mut self, range: RangeId) -> bool {
        let voters = |obs: &Observation| obs.range(range).map(|row| live_voters(obs, row));
        let earlier = voters(&self.obs);
        self.observe_again().await;
        voters(&self.obs) != earlier
    }

    async fn judge(&mut self, id: RangeId) -> Result<Standing, Skip> {
        // The range may have disappeared since it was listed.
        let range = self.obs.range(id).cloned().ok_or(Skip::TooFewReplicas)?;
        let nodes = self.choose_nodes(&range)?;

        let first = self.count(id, &nodes).await?;
        if are_all_equal(&first) {
            return Ok(Standing::Equal);
        }

        // Writers can cause a difference too, so count once more. If that fails, the difference stands.
        let second = self.count(id, &nodes).await.unwrap_or_else(|_| first.clone());
        let suspicion = Suspicion::new(find_short(&range, &first, &second), nodes, self.now());
        Ok(if suspicion.is_refuted() { Standing::Equal } else { Standing::Differs(suspicion) })
    }

    /// Reads the nodes and the ranges again. Keeps the earlier view if no new one can be read.
    async fn observe_again(&mut self) {
        self.allow_round_trips(REPLICA_QUERIES.len() as i32);
        if let Some(obs) = self.read_in_time(observe_replicas(self.ports, &self.obs.gateway)).await
            && obs.ranges.known().is_some()
            && obs.membership.known().is_some()
        {
            self.needed_for_quorum = needed_for_quorum(&obs);
            self.obs = obs;
        }
    }

    async fn read_expiring_ranges(&self) -> BTreeSet<RangeId> {
        if self.is_halted || !self.standings.values().any(|standing| matches!(standing, Standing::Differs(_)))
        {
            return BTreeSet::new();
        }

        let until = later(self.now(), RETENTIONS_DEADLINE + self.round_trip);
        let fetch = self.ports.facts.fetch(&self.obs.gateway, &Query::Retentions);
        let answer = until_deadline(self.ports, until, fetch).await.and_then(Result::ok);
        let Some(Rows::Retentions(tables)) = answer.map(|answer| answer.rows) else { return BTreeSet::new() };

        let expires = |range: &&RangeRow| range.table_id.is_some_and(|table| tables.contains(&table));
        series_ranges(&self.obs).filter(expires).map(|range| range.range_id).collect()
    }

    /// Awaits a read. Returns `None` if the time runs out first, or after [`READ_DEADLINE`].
    async fn read_in_time<T>(&self, read: impl Future<Output = T>) -> Option<T> {
        let deadline = later(self.now(), READ_DEADLINE);
        until_deadline(self.ports, self.until.unwrap_or(deadline).min(deadline), read).await
    }
}

async fn observe_replicas(ports: &Ports, gateway: &Address) -> Observation {
    let mut replies = Vec::new();
    for query in REPLICA_QUERIES {
        replies.push(fetch_reply(&*ports.facts, gateway, query).await);
    }
    Observation::build(gateway, &replies, BTreeMap::new())
}

fn are_all_equal(counts: &Counts) -> bool {
    counts.values().min() == counts.values().max()
}

/// Awaits `work` until a deadline. Does not begin it if that has passed.
pub(super) async fn until_deadline<T>(
    ports: &Ports,
    deadline: Timestamp,
    work: impl Future<Output = T>,
) -> Option<T> {
    if ports.clock.now() >= deadline {
        return None;
    }
    match select(pin!(work), ports.clock.await_deadline(deadline)).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}
