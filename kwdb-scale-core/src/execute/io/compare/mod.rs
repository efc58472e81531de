//! Counts the rows of time-series replicas, and settles each difference before it reports one.
//!
//! On V3.2.1, a count crashes a node whose stored counts are zeroed and whose block headers are cut short.
//! So after an error, counting continues only once the members see that each counted node is up.

mod aftermath;
mod batch;
mod count;
mod running;
mod settle;
mod summary;
mod suspicion;

use std::collections::{BTreeMap, BTreeSet};
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Either, Shared, select};
use jiff::{SignedDuration, Timestamp};

use self::batch::Batches;
pub(super) use self::running::RunningComparison;
use self::suspicion::Suspicion;
use super::perform::{LONGEST_ROUND_TRIP, without_round_trip};
use super::survey::survey;
use crate::comparison::{
    Comparison, Counts, Crash, Effort, find_short, live_voters, needed_for_quorum, sample_first,
    series_ranges,
};
use crate::fact::Fact;
use crate::observation::Observation;
use crate::ports::distance::unless_silent_on;
use crate::ports::{Clock, DecommissionControl, Ports};
use crate::rows::{Query, RangeRow, Rows};
use crate::topology::{Address, NodeClass, NodeId, RangeId};
use crate::util::time::later;

/// A source of facts has its own deadline, which the user configures. This one only ends a read that ignores it.
const READ_DEADLINE: SignedDuration = SignedDuration::from_mins(20);
const RETENTIONS_DEADLINE: SignedDuration = SignedDuration::from_secs(2);

/// The most round trips that are added to the time for counting, and again to that for settling.
const MOST_ROUND_TRIPS: i32 = 40;
/// A comparison of all ranges lists them again if it has taken this long, because clients create tables.
const LIST_LASTS: SignedDuration = SignedDuration::from_secs(10);
const GOSSIP_PATIENCE: SignedDuration = SignedDuration::from_secs(30);
const GOSSIP_PAUSE: SignedDuration = SignedDuration::from_secs(1);
/// The most attempts at a list, and at a range whose replicas keep moving.
const TRIES: usize = 3;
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
    /// The ranges to count first, because they have refused a change.
    pub doubted: &'a [RangeId],
    /// The ids of the tables to compare. `None` is all.
    pub tables: Option<&'a BTreeSet<u64>>,
    /// Gets the number of ranges that were counted, and the number of all.
    pub on_progress: OnProgress<'a>,
}

type OnProgress<'a> = &'a mut (dyn FnMut(usize, usize) + Send);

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
    Halted,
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
    /// The ranges that come first. Each has its place in that order.
    doubted: BTreeMap<RangeId, usize>,
    tables: Option<&'a BTreeSet<u64>>,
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
    absent: BTreeSet<NodeId>,
    /// The ranges whose replicas are counted in a statement each.
    counted_singly: BTreeSet<RangeId>,
    /// The error of each range whose last count has failed.
    errors: BTreeMap<RangeId, String>,
    has_counted: bool,
    time_for_all: Option<SignedDuration>,
    /// The reason why nothing more is counted: a node may have crashed or be frozen.
    halted_by: Option<String>,
    crashes: Vec<Crash>,
    /// Yields the members that have gone down since the start. Only a proof watches them.
    fallen: Shared<BoxFuture<'a, Vec<NodeId>>>,
}

impl<'a> Compare<'a> {
    /// Compares the time-series ranges of an observation, through its gateway.
    pub fn run(self, obs: &'a Observation) -> BoxFuture<'a, Comparison> {
        Box::pin(self.run_after(obs, SignedDuration::ZERO))
    }

    /// Lists the ranges through a gateway first. That takes its time from that for the counts.
    async fn run_through(self, gateway: &Address) -> Comparison {
        let clock = &*self.ports.clock;
        let began = clock.now();
        let patience = self.effort.time_to_count().unwrap_or(READ_DEADLINE).unsigned_abs();

        match unless_silent_on(clock, patience, observe_replicas(self.ports, gateway)).await {
            Some(Ok(obs)) => self.run_after(&obs, clock.now().duration_since(began)).await,
            Some(Err(why)) => Comparison::not_begun(format!("the ranges are unknown: {why}"), self.earlier),
            None => Comparison::not_begun(
                "the ranges could not be listed in time, so run status --rows",
                self.earlier,
            ),
        }
    }

    async fn run_after(self, obs: &Observation, listing_took: SignedDuration) -> Comparison {
        if let Some(why) = obs.ranges.why_unknown() {
            return Comparison::not_begun(format!("the ranges are unknown: {why}"), self.earlier);
        }

        let mut counter = Counter::new(self.ports, obs, self.effort, self.doubted, self.tables);
        let mut watch = counter.fallen.clone().fuse();
        let mut comparing = pin!(async move {
            counter.measure_round_trip().await;
            if let Some(earlier) = self.earlier {
                counter.keep_differences_of(earlier);
            }

            let began = counter.now();
            counter.count_first_pass(listing_took, self.on_progress).await;
            let control = self.control.shared();
            counter.settle_suspicions(control.clone()).await;
            if self.effort.counts_all() && counter.now().duration_since(began) >= LIST_LASTS {
                counter.count_leftovers(self.on_progress).await;
                counter.settle_suspicions(control).await;
            }

            counter.heed_watch();
            let expiring = counter.read_expiring_ranges().await;
            counter.into_comparison(&expiring)
        });

        // The watch must run all the time, because its open query keeps others from a connection.
        poll_fn(|cx| {
            let _ = watch.poll_unpin(cx);
            comparing.as_mut().poll(cx)
        })
        .await
    }
}

impl<'a> Counter<'a> {
    fn new(
        ports: &'a Ports,
        obs: &'a Observation,
        effort: Effort,
        doubted: &[RangeId],
        tables: Option<&'a BTreeSet<u64>>,
    ) -> Self {
        let fallen =
            if effort.is_proof() { aftermath::await_fall(ports, obs).boxed() } else { pending().boxed() };

        // A range counts as skipped for lack of time until it is compared.
        let standings = BTreeMap::from_iter(
            ranges_of(obs, tables).map(|range| (range.range_id, Standing::Skipped(Skip::NoTime))),
        );
        let places = doubted.iter().enumerate().rev().map(|(place, range)| (*range, place));

        Self {
            ports,
            obs: obs.clone(),
            effort,
            doubted: places.filter(|(range, _)| standings.contains_key(range)).collect(),
            tables,
            until: effort.time_to_count().map(|time| later(ports.clock.now(), time)),
            round_trip: SignedDuration::ZERO,
            round_trips_left: MOST_ROUND_TRIPS,
            batches: Batches::default(),
            standings,
            needed_for_quorum: needed_for_quorum(obs),
            left_out: BTreeSet::new(),
            absent: BTreeSet::new(),
            counted_singly: BTreeSet::new(),
            errors: BTreeMap::new(),
            has_counted: false,
            time_for_all: None,
            halted_by: None,
            crashes: Vec::new(),
            fallen: fallen.shared(),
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

    fn is_halted(&self) -> bool {
        self.halted_by.is_some()
    }

    /// Returns `true` if the comparison needs an answer for this range, so that a failure refuses the change.
    fn insists_on(&self, range: RangeId) -> bool {
        self.effort.counts_all() || self.doubted.contains_key(&range)
    }

    fn insists_on_any(&self) -> bool {
        self.effort.counts_all() || !self.doubted.is_empty()
    }

    async fn count_first_pass(&mut self, listing_took: SignedDuration, on_progress: OnProgress<'_>) {
        // One doubted range is enough to refuse the change again, and it may take longer than a whole sample.
        if !self.doubted.is_empty() {
            self.until = None;
            let first = Vec::from_iter(self.uncounted_ranges().into_iter().take(1));
            self.count_each(&first, &mut |_, _| {}).await;
        }

        let began = self.now();
        let spent = without_round_trip(listing_took, self.round_trip * REPLICA_QUERIES.len() as i32);
        self.until = self.effort.time_to_count().map(|time| later(began, time - spent));

        let ranges = self.uncounted_ranges();
        self.count_each(&ranges, on_progress).await;

        let left = self.standings.values().filter(|standing| standing.is_uncounted()).count();
        if left > 0 {
            let counted = ranges.len().saturating_sub(left);
            self.time_for_all = extrapolate(self.now().duration_since(began), counted, self.standings.len());
        }
    }

    /// Returns the ranges that no count has reached, in the order in which they are to be counted.
    fn uncounted_ranges(&self) -> Vec<RangeId> {
        let mut order = sample_first(&self.obs);
        order.retain(|range| self.standings.get(range).is_some_and(Standing::is_uncounted));
        order.sort_by_key(|range| self.doubted.get(range).copied().unwrap_or(usize::MAX));
        order
    }

    /// Counts the ranges that have been created or split off during a long comparison. Also tries those again
    /// that have failed, because a busy moment should not undo the work of hours.
    async fn count_leftovers(&mut self, on_progress: OnProgress<'_>) {
        if self.is_halted() {
            return;
        }
        if !self.observe_again_with_retries().await {
            return self
                .halt("the ranges could not be listed again, so new ones may have been missed".to_owned());
        }

        self.standings.retain(|_, standing| !matches!(standing, Standing::Skipped(Skip::Failed)));
        for range in ranges_of(&self.obs, self.tables) {
            self.standings.entry(range.range_id).or_insert(Standing::Skipped(Skip::NoTime));
        }
        self.count_each(&self.uncounted_ranges(), on_progress).await;
    }

    async fn observe_again_with_retries(&mut self) -> bool {
        for _ in 0..TRIES {
            if self.observe_again().await {
                return true;
            }
        }
        false
    }

    /// Counts and compares the rows of each range once. If time runs out, counting is not supported, or a
    /// node may have crashed, the remaining ranges stay uncounted.
    async fn count_each(&mut self, ranges: &[RangeId], on_progress: OnProgress<'_>) {
        let mut unbatched = ranges;
        for (index, range) in ranges.iter().enumerate() {
            if index + unbatched.len() == ranges.len() {
                self.begin_batch(&mut unbatched).await;
                self.count_ahead(&self.batches.differing()).await;
            }

            let standing = match self.judge_with_retries(*range).await {
                Err(Skip::NoTime) => return,
                Err(_) if self.is_halted() => return self.skip_uncounted(Skip::Halted),
                Err(Skip::Unsupported) => return self.skip_uncounted(Skip::Unsupported),
                result => result.unwrap_or_else(Standing::Skipped),
            };
            // Its table may have been dropped meanwhile.
            self.standings.entry(*range).and_modify(|earlier| *earlier = standing);

            let all = self.standings.len();
            on_progress(all.saturating_sub(ranges.len() - index - 1), all);
        }
    }

    fn skip_uncounted(&mut self, skip: Skip) {
        for standing in self.standings.values_mut().filter(|standing| standing.is_uncounted()) {
            *standing = Standing::Skipped(skip);
        }
    }

    /// Judges a range again if its count has failed because a replica has moved since the ranges were listed.
    async fn judge_with_retries(&mut self, range: RangeId) -> Result<Standing, Skip> {
        let mut result = self.judge(range).await;
        for _ in 1..TRIES {
            let has_failed = matches!(result, Err(Skip::Failed)) && !self.is_halted();
            if !has_failed || !self.has_other_voters_now(range).await {
                break;
            }
            result = self.judge(range).await;
        }
        result
    }

    /// Gossip can lose a live member for a moment. Its replicas would be left out, and so would those that a
    /// quorum needs without it.
    async fn await_members_in_gossip(&mut self) {
        let until = later(self.now(), GOSSIP_PATIENCE);
        while !self.is_halted()
            && let Some(node) = find_missing_in_gossip(&self.obs)
        {
            if self.now() >= until {
                return self.halt(format!("{node} is missing in the gossip of {}", self.obs.gateway));
            }
            self.ports.clock.sleep_until(later(self.now(), GOSSIP_PAUSE)).await;
            self.observe_again().await;
        }
    }

    async fn has_other_voters_now(&mut self, range: RangeId) -> bool {
        let voters = |obs: &Observation| obs.range(range).map(|row| live_voters(obs, row));
        let earlier = voters(&self.obs);
        self.observe_again().await;
        voters(&self.obs) != earlier
    }

    async fn judge(&mut self, id: RangeId) -> Result<Standing, Skip> {
        if self.effort.is_proof() {
            self.await_members_in_gossip().await;
        }
        if self.is_halted() {
            return Err(Skip::Halted);
        }

        // The range may have disappeared since it was listed.
        let range = self.obs.range(id).filter(|_| self.standings.contains_key(&id));
        let range = range.cloned().ok_or(Skip::TooFewReplicas)?;

        let holders = range.replicas.iter().filter_map(|store| self.obs.node_of_store(*store));
        let down = holders.filter(|node| node.is_healthy() != Fact::Known(true));
        self.absent.extend(down.map(|node| node.id));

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

    /// Reads the nodes and the ranges again. Keeps the earlier view, and returns `false`, if no new one can be
    /// read.
    async fn observe_again(&mut self) -> bool {
        self.allow_round_trips(REPLICA_QUERIES.len() as i32);
        let Some(Ok(obs)) = self.read_in_time(observe_replicas(self.ports, &self.obs.gateway)).await else {
            return false;
        };

        if self.effort.is_proof() {
            self.halt_for_fallen(&aftermath::find_fallen(&self.obs, &obs));
        }

        let ranges = BTreeSet::from_iter(series_ranges(&obs).map(|range| range.range_id));
        self.standings.retain(|range, _| ranges.contains(range));

        self.needed_for_quorum = needed_for_quorum(&obs);
        self.obs = obs;
        true
    }

    async fn read_expiring_ranges(&self) -> BTreeSet<RangeId> {
        if self.is_halted()
            || !self.standings.values().any(|standing| matches!(standing, Standing::Differs(_)))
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

impl Standing {
    fn is_uncounted(&self) -> bool {
        matches!(self, Self::Skipped(Skip::NoTime))
    }

    fn suspicion(&self) -> Option<&Suspicion> {
        match self {
            Self::Differs(suspicion) => Some(suspicion),
            Self::Equal | Self::Skipped(_) => None,
        }
    }
}

fn find_missing_in_gossip(obs: &Observation) -> Option<NodeId> {
    let mut available = obs.of_class(NodeClass::Member).filter(|node| node.is_available == Fact::Known(true));
    available.find(|node| node.is_healthy() != Fact::Known(true)).map(|node| node.id)
}

fn ranges_of<'a>(obs: &'a Observation, tables: Option<&BTreeSet<u64>>) -> impl Iterator<Item = &'a RangeRow> {
    series_ranges(obs).filter(move |range| match tables {
        Some(tables) => range.table_id.is_some_and(|table| tables.contains(&table)),
        None => true,
    })
}

/// Fails unless all queries succeed, because a range whose holders are unknown would look as if it had none.
async fn observe_replicas(ports: &Ports, gateway: &Address) -> Result<Observation, String> {
    let obs = survey(&*ports.facts, gateway, REPLICA_QUERIES.into()).await;
    let obs = obs.map_err(|error| format!("{gateway}: {}", error.chain()))?;

    match obs.ranges.why_unknown().or(obs.membership.why_unknown()) {
        Some(why) => Err(why.to_owned()),
        None => Ok(obs),
    }
}

/// Returns the time for `wanted` ranges, if `counted` ranges have taken `took`. With none, the first was under
/// way.
fn extrapolate(took: SignedDuration, counted: usize, wanted: usize) -> Option<SignedDuration> {
    let seconds = took.as_secs_f64() * wanted as f64 / counted.max(1) as f64;
    SignedDuration::try_from_secs_f64(seconds.ceil()).ok()
}

fn are_all_equal(counts: &Counts) -> bool {
    counts.values().min() == counts.values().max()
}

/// Awaits `work` until a deadline. Does not begin it if that has passed.
async fn until_deadline<T>(ports: &Ports, deadline: Timestamp, work: impl Future<Output = T>) -> Option<T> {
    if ports.clock.now() >= deadline {
        return None;
    }
    match select(pin!(work), ports.clock.await_deadline(deadline)).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}

/// Waits beside other work until a time. A simulated clock would not end its wait if that work advances it.
pub(super) async fn await_time(clock: &dyn Clock, time: Timestamp) {
    let mut timer = clock.await_deadline(time);
    poll_fn(|cx| if clock.now() >= time { Poll::Ready(()) } else { timer.as_mut().poll(cx) }).await;
}
