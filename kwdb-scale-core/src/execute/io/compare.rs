//! Counts the rows of time-series replicas, and confirms each difference before it reports one.
//!
//! A healthy replica can trail its range for a moment, for seconds after a restart, and for longer while it
//! waits for a snapshot. So a suspect must fail three more rounds, and its leader must not see it behind.
//!
//! On V3.2.1, a count crashes a node whose stored counts are zeroed and whose block headers are cut short.
//! Its liveness shows that only seconds later, so after an error the pass continues only if each node that
//! was asked still answers.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Either, join_all, select};
use jiff::{SignedDuration, Timestamp};

use super::observe::fetch_reply;
use crate::comparison::{
    Comparison, Counts, ShortReplica, find_short, live_voters, needed_for_quorum, sample_first,
    series_ranges, take_turns,
};
use crate::fact::Fact;
use crate::observation::Observation;
use crate::ports::{DecommissionControl, PortError, PortErrorKind, Ports, RaftProgress};
use crate::rows::{Query, RangeRow, Rows};
use crate::topology::{Address, NodeId, RangeId, format_node_ids};
use crate::util::time::later;

/// The time from the start of one round of confirmation to the next.
const ROUND: SignedDuration = SignedDuration::from_secs(5);
/// The part of a round that the leaders get for their reports.
const LEADERS_DEADLINE: SignedDuration = SignedDuration::from_secs(1);
/// The deadline of one read, even in a comparison without a budget.
const READ_DEADLINE: SignedDuration = SignedDuration::from_secs(60);

/// The arguments of a comparison.
#[doc(hidden)]
pub struct Compare<'a> {
    pub ports: &'a Ports,
    /// Yields the port that can ask the leaders of ranges. It is awaited only if a replica seems short.
    pub control: BoxFuture<'a, Arc<dyn DecommissionControl>>,
    /// The time for the first pass. A confirmation then gets three rounds. With `None`, all ranges are
    /// compared.
    pub budget: Option<SignedDuration>,
    /// Gets the number of ranges that were counted, and the number of all.
    pub on_progress: &'a mut (dyn FnMut(usize, usize) + Send),
}

/// What is known about one range.
#[derive(Clone)]
enum Standing {
    Equal,
    /// These replicas were short in every round so far.
    Short(Vec<ShortReplica>),
    Skipped(Skip),
}

/// The reason why a range was not compared.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Skip {
    Unconfirmed,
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
    /// The end of the current pass or round, if there is a budget.
    until: Option<Timestamp>,
    standings: BTreeMap<RangeId, Standing>,
    /// The nodes that must not be asked, according to `obs`.
    needed_for_quorum: BTreeSet<NodeId>,
    /// The nodes that were left out of a range that was compared.
    left_out: BTreeSet<NodeId>,
    last_error: String,
    /// A node may have crashed or be frozen, so this pass or round counts no more.
    is_halted: bool,
}

impl<'a> Compare<'a> {
    /// Compares the time-series ranges of an observation, through its gateway.
    pub fn run(self, obs: &'a Observation) -> BoxFuture<'a, Comparison> {
        Box::pin(async move {
            if let Some(why) = obs.ranges.why_unknown() {
                return Comparison::not_begun(format!("the ranges are unknown: {why}"));
            }

            let mut counter = Counter::new(self.ports, obs, self.budget);
            counter.count_all(self.on_progress).await;
            counter.confirm_suspects(self.control).await;
            counter.into_comparison()
        })
    }
}

/// Lists the time-series ranges through a gateway, and compares the rows of their replicas. The time for the
/// listing counts against `budget`.
pub(super) async fn compare_through_gateway(
    ports: &Ports,
    gateway: &Address,
    budget: SignedDuration,
) -> Comparison {
    let until = later(ports.clock.now(), budget);
    let Some(obs) = until_deadline(ports, until, observe_replicas(ports, gateway)).await else {
        return Comparison::not_begun("the ranges could not be listed in time");
    };

    let control = async { ports.control.clone() }.boxed();
    let budget = Some(until.duration_since(ports.clock.now()));
    Compare { ports, control, budget, on_progress: &mut |_, _| {} }.run(&obs).await
}

impl<'a> Counter<'a> {
    fn new(ports: &'a Ports, obs: &Observation, budget: Option<SignedDuration>) -> Self {
        Self {
            ports,
            obs: obs.clone(),
            until: budget.map(|budget| later(ports.clock.now(), budget)),
            // A range counts as skipped for lack of time until it is compared.
            standings: series_ranges(obs)
                .map(|range| (range.range_id, Standing::Skipped(Skip::NoTime)))
                .collect(),
            needed_for_quorum: needed_for_quorum(obs),
            left_out: BTreeSet::new(),
            last_error: String::new(),
            is_halted: false,
        }
    }

    /// Counts and compares the rows of each range once. If time runs out, counting is not supported, or a
    /// node may have crashed (`is_halted`), all remaining ranges are skipped for that reason.
    async fn count_all(&mut self, on_progress: &mut (dyn FnMut(usize, usize) + Send)) {
        let order = sample_first(&self.obs);
        for (index, range) in order.iter().enumerate() {
            let mut result = self.judge(*range).await;

            // A replica may have moved since the ranges were listed.
            if matches!(result, Standing::Skipped(Skip::Failed))
                && !self.is_halted
                && self.has_other_voters_now(*range).await
            {
                result = self.judge(*range).await;
            }

            if matches!(result, Standing::Skipped(Skip::Unsupported | Skip::NoTime)) || self.is_halted {
                self.standings.extend(order.iter().skip(index).map(|range| (*range, result.clone())));
                return;
            }
            self.standings.insert(*range, result);
            on_progress(index + 1, order.len());
        }
    }

    async fn has_other_voters_now(&mut self, range: RangeId) -> bool {
        let voters = |obs: &Observation| obs.range(range).map(|row| live_voters(obs, row));
        let earlier = voters(&self.obs);
        self.observe_again().await;
        voters(&self.obs) != earlier
    }

    /// Counts the ranges with a replica that seems short (the "suspects") up to three more times. The first
    /// recount follows at once, because it clears most differences that came only from concurrent writes.
    async fn confirm_suspects(&mut self, control: BoxFuture<'_, Arc<dyn DecommissionControl>>) {
        let control = control.shared();
        let mut earlier_reports = BTreeMap::new();
        let mut next_round = self.ports.clock.now();

        for round in 0..3 {
            if self.suspects().is_empty() {
                return;
            }
            self.ports.clock.sleep_until(next_round).await;
            next_round = later(self.ports.clock.now(), ROUND);
            // If there is a time budget, each round may last until the next is due.
            self.until = self.until.map(|_| next_round);

            // Counting halts when it may have crashed a node. It can go on for these ranges, whose count the
            // nodes have survived.
            self.is_halted = false;

            // The reports of the Raft leaders from two rounds show which replicas are only catching up.
            if round > 0 {
                let reports = self.ask_leaders(control.clone()).await;
                self.excuse_replicas_behind(&earlier_reports, &reports);
                earlier_reports = reports;
            }
            self.observe_again().await;
            for range in self.suspects() {
                self.count_again(range).await;
            }
        }
    }

    /// Returns the ranges with a replica that seems short. Each node comes early, in case the time runs out.
    fn suspects(&self) -> Vec<RangeId> {
        let replicas = self.standings.values().flat_map(Standing::short_replicas);
        take_turns(replicas.map(|replica| (replica.node, replica.range)))
    }

    async fn count_again(&mut self, range: RangeId) {
        let now = if self.is_halted { Standing::Skipped(Skip::Failed) } else { self.judge(range).await };
        if let Some(standing) = self.standings.get_mut(&range) {
            *standing = standing.followed_by(now);
        }
    }

    /// For each range that seems to have a short replica, asks the leader how far the replicas have caught
    /// up. Asks all live nodes, and omits a range for which no leader answers.
    async fn ask_leaders(
        &self,
        control: impl Future<Output = Arc<dyn DecommissionControl>>,
    ) -> BTreeMap<RangeId, RaftProgress> {
        let ranges = self.suspects();
        let live = self.obs.nodes.values().filter(|node| node.is_available == Fact::Known(true));
        let addresses = Vec::from_iter(live.filter_map(|node| node.address.known()));
        let asking = async {
            let control = control.await;
            let deadline = LEADERS_DEADLINE.unsigned_abs();
            join_all(addresses.iter().map(|node| control.raft_progress(node, &ranges, deadline))).await
        };

        let until = later(self.ports.clock.now(), LEADERS_DEADLINE.saturating_mul(2));
        let answers = until_deadline(self.ports, until, asking).await.unwrap_or_default();
        let mut reports = Vec::from_iter(answers.into_iter().filter_map(|answer| answer.ok()?).flatten());

        // If two nodes claim to lead a range, the higher Raft term is the newer one, and wins in the map.
        reports.sort_by_key(|report| report.term);
        reports.into_iter().map(|report| (report.range, report)).collect()
    }

    /// Takes replicas that have not caught up off the list of short ones, because their missing rows may
    /// still arrive. A replica has caught up if it has `now` acknowledged every write that the leader had
    /// committed at the `earlier` reading.
    fn excuse_replicas_behind(
        &mut self,
        earlier: &BTreeMap<RangeId, RaftProgress>,
        now: &BTreeMap<RangeId, RaftProgress>,
    ) {
        for (range, standing) in &mut self.standings {
            let Standing::Short(replicas) = standing else { continue };
            let Some((earlier, now)) = earlier.get(range).zip(now.get(range)) else { continue };

            for replica in replicas.iter_mut() {
                let stores =
                    self.obs.nodes.get(&replica.node).into_iter().flat_map(|node| node.stores.keys());
                replica.is_caught_up =
                    stores.filter_map(|store| now.matched.get(store)).any(|index| *index >= earlier.commit);
            }
            replicas.retain(|replica| replica.is_caught_up);
            if replicas.is_empty() {
                *standing = Standing::Skipped(Skip::Behind);
            }
        }
    }

    /// Compares the replicas of one range.
    async fn judge(&mut self, range: RangeId) -> Standing {
        // The range may have disappeared since it was listed.
        let Some(range) = self.obs.range(range).cloned() else {
            return Standing::Skipped(Skip::TooFewReplicas);
        };
        match self.find_short_replicas(&range).await {
            Ok(short) if short.is_empty() => Standing::Equal,
            Ok(short) => Standing::Short(short),
            Err(skip) => Standing::Skipped(skip),
        }
    }

    /// Returns the replicas of a range that seem to lack rows, or the reason why it cannot be compared.
    async fn find_short_replicas(&mut self, range: &RangeRow) -> Result<Vec<ShortReplica>, Skip> {
        let mut nodes = live_voters(&self.obs, range);
        if nodes.len() < 2 {
            return Err(Skip::TooFewReplicas);
        }
        // A count can crash a damaged node, so spare those that some range needs for its quorum.
        nodes.retain(|node| !self.needed_for_quorum.contains(node));
        if nodes.len() < 2 {
            return Err(Skip::Quorum);
        }

        let holders = range.replicas.iter().filter_map(|store| self.obs.node_of_store(*store));
        self.left_out.extend(holders.map(|node| node.id).filter(|node| !nodes.contains(node)));

        let first = self.count(range.range_id, &nodes).await?;
        let are_all_equal = first.values().min() == first.values().max();
        if are_all_equal {
            return Ok(Vec::new());
        }
        // Writers can cause a difference too, so count once more.
        let second = self.count(range.range_id, &nodes).await?;
        Ok(find_short(range, &first, &second))
    }

    /// Counts the rows of a range on each of `nodes`.
    async fn count(&mut self, range: RangeId, nodes: &[NodeId]) -> Result<Counts, Skip> {
        let query = Query::RowCounts { range, nodes: nodes.to_vec() };
        let fetch = async { self.ports.facts.fetch(&self.obs.gateway, &query).await };
        let answer = match self.read_in_time(fetch).await.ok_or(Skip::NoTime)? {
            Ok(answer) => answer,
            Err(error) if error.kind() == PortErrorKind::Unsupported => return Err(Skip::Unsupported),
            Err(error) => {
                self.note_failure(&error, nodes).await;
                return Err(Skip::Failed);
            }
        };

        let Rows::RowCounts(rows) = answer.rows else { return Err(Skip::Unsupported) };
        let count_of = |node: &NodeId| Some((*node, rows.iter().find(|row| row.node_id == *node)?.rows));
        nodes.iter().map(count_of).collect::<Option<_>>().ok_or(Skip::Unsupported)
    }

    /// Remembers why counting a range's rows failed. A count can crash a damaged node, so stops all counting
    /// if the error is transient, or if a node that was `asked` is not known to answer still.
    async fn note_failure(&mut self, error: &PortError, asked: &[NodeId]) {
        self.last_error = error.chain();
        self.is_halted = error.kind().is_transient();

        for node in asked {
            // This is `None` if no time is left to ask.
            let answers = self.answers(*node).await;
            self.is_halted |= answers != Some(true);
            if answers == Some(false) {
                self.last_error = format!(
                    "{node} does not answer; if the count has crashed it, its time-series files are damaged ({})",
                    self.last_error
                );
                return;
            }
        }
    }

    /// Returns whether a node answers a cheap query, or `None` if no time is left to ask.
    async fn answers(&self, node: NodeId) -> Option<bool> {
        let address = self.obs.nodes.get(&node).and_then(|node| node.sql_address.known());
        let Some(address) = address else { return Some(false) };
        Some(
            self.read_in_time(fetch_reply(&*self.ports.facts, address, Query::Cluster)).await?.result.is_ok(),
        )
    }

    /// Reads the nodes and the ranges again. Keeps the earlier view if no new one can be read.
    async fn observe_again(&mut self) {
        if let Some(obs) = self.read_in_time(observe_replicas(self.ports, &self.obs.gateway)).await
            && obs.ranges.known().is_some()
            && obs.membership.known().is_some()
        {
            self.needed_for_quorum = needed_for_quorum(&obs);
            self.obs = obs;
        }
    }

    /// Awaits a read. Returns `None` if the current pass or round ends first, or, without a budget, after
    /// [`READ_DEADLINE`].
    async fn read_in_time<T>(&self, read: impl Future<Output = T>) -> Option<T> {
        let until = self.until.unwrap_or_else(|| later(self.ports.clock.now(), READ_DEADLINE));
        until_deadline(self.ports, until, read).await
    }

    /// Sums up the results of all ranges: how many were compared, which replicas are short, and why the other
    /// ranges were skipped.
    fn into_comparison(self) -> Comparison {
        let mut comparison = Comparison { ranges: Some(self.standings.len()), ..Comparison::default() };
        let mut skipped: BTreeMap<Skip, usize> = BTreeMap::new();
        for standing in self.standings.values() {
            comparison.short.extend_from_slice(standing.short_replicas());
            match standing {
                Standing::Skipped(skip) => *skipped.entry(*skip).or_default() += 1,
                Standing::Equal | Standing::Short(_) => comparison.compared += 1,
            }
        }

        for (skip, ranges) in skipped {
            comparison.not_compared.push(format!("{ranges} not compared: {}", self.explain(skip)));
        }
        if !self.left_out.is_empty() {
            let nodes = format_node_ids(&Vec::from_iter(self.left_out));
            comparison
                .not_compared
                .push(format!("not counted, because down or needed for a quorum: {nodes}"));
        }
        comparison
    }

    fn explain(&self, skip: Skip) -> &str {
        match skip {
            Skip::Unconfirmed => "their counts differed, and could not be repeated",
            Skip::Behind => "a replica is still catching up",
            Skip::Failed => &self.last_error,
            Skip::Quorum => "a count can crash a damaged node, and a range would then lose its quorum",
            Skip::Unsupported => "that needs KWDB V3.0.1 or newer, and a source of facts that counts rows",
            Skip::TooFewReplicas => "they have fewer than two live replicas",
            Skip::NoTime => "the time did not allow it",
        }
    }
}

impl Standing {
    fn short_replicas(&self) -> &[ShortReplica] {
        if let Self::Short(replicas) = self { replicas } else { &[] }
    }

    /// Combines the result so far for a range with short replicas, and `round`, the result of counting its
    /// rows again. A replica stays short only if it is short in both.
    fn followed_by(&self, round: Self) -> Self {
        if matches!(round, Self::Skipped(_)) {
            return Self::Skipped(Skip::Unconfirmed);
        }

        let mut still_short = Vec::new();
        for replica in round.short_replicas() {
            if let Some(earlier) = self.short_replicas().iter().find(|earlier| earlier.node == replica.node) {
                still_short.push(ShortReplica { is_caught_up: earlier.is_caught_up, ..replica.clone() });
            }
        }
        if still_short.is_empty() { Self::Equal } else { Self::Short(still_short) }
    }
}

/// Reads where the replicas are, and which nodes are live.
async fn observe_replicas(ports: &Ports, gateway: &Address) -> Observation {
    let mut replies = Vec::new();
    for query in [Query::Liveness, Query::Nodes, Query::Stores, Query::Ranges] {
        replies.push(fetch_reply(&*ports.facts, gateway, query).await);
    }
    Observation::build(gateway, &replies, BTreeMap::new())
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
