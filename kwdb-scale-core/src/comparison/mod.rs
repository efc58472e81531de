//! Finds the replicas of time-series ranges that lack rows.
//!
//! KWDB does not sync its time-series files. After a power cut a replica can be *short*: it has fewer rows
//! than another replica of its range, and KWDB does not notice. If it holds the lease, clients miss those
//! rows, and each new replica is a copy of it.
//!
//! Counts show neither wrong values, nor a loss that all replicas share, nor a gap that is smaller than the
//! writes during a count.
//!
//! A count can crash a node whose files are torn, as a client's query can. So only the plan of a repair asks
//! a node that a quorum depends on. While a member is down and still has replicas, that is usually every node.

mod counts;
mod crash;
mod effort;
pub mod hold;
pub mod recopy;
pub mod rewrite;
mod scope;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use jiff::SignedDuration;
use serde::Serialize;

pub use self::counts::EqualRanges;
pub(crate) use self::counts::GoodCounts;
pub use self::crash::Crash;
pub use self::effort::Effort;
pub(crate) use self::rewrite::{NoRewrite, may_cache_ranges, rule_that_keeps_duplicates};
pub use self::scope::Scope;
use crate::fact::Fact;
use crate::observation::Observation;
use crate::rows::RangeRow;
use crate::topology::release::Feature;
use crate::topology::{NodeId, RangeId, format_node_ids};
use crate::warning::{Warning, WarningKind};

/// The name of the check that reports short replicas.
pub const CHECK: &str = "replica-rows";
/// The name of the check that reports [suspected](Comparison::suspected) replicas.
pub const UNSETTLED_CHECK: &str = "replica-rows-unsettled";
/// The name of the check that reports [crashes](Comparison::crashes).
pub const CRASH_CHECK: &str = "count-crashed";
/// The name of the check that reports [failed counts](Comparison::failed).
pub const FAILURE_CHECK: &str = "count-failed";
/// The name of the note that every plan has whose rows were compared.
pub const EXTENT_CHECK: &str = "rows-compared";
/// The name of the note that the plan of a repair has if it compared every range.
pub(crate) const ALL_COMPARED_CHECK: &str = "rows-all-compared";
/// The checks that rest on a comparison, so that only another one can change their findings.
pub const CHECKS: [&str; 4] = [CHECK, UNSETTLED_CHECK, CRASH_CHECK, FAILURE_CHECK];

const MOST_TABLES: usize = 5;

/// The result of counting the rows of time-series replicas. `Display` says how many ranges were compared.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Comparison {
    /// The number of time-series ranges, without those of dropped databases. `None` if the ranges could not
    /// be read.
    pub ranges: Option<usize>,
    /// The number of ranges whose live replicas were compared.
    pub compared: usize,
    /// The replicas that lack rows.
    pub short: Vec<ShortReplica>,
    /// The reasons why ranges or replicas were left out. Empty if none was. Their wording may change.
    pub not_compared: Vec<String>,
    /// The replicas that had fewer rows in their last count, which could be neither confirmed nor refuted in
    /// time.
    pub suspected: Vec<ShortReplica>,
    /// The members that went down while they were counted, without a graceful stop. The comparison has ended
    /// there.
    pub crashes: Vec<Crash>,
    /// The ranges whose count failed even when each replica was counted alone. A sample does not try that, and
    /// only has a line in [`not_compared`](Self::not_compared).
    pub failed: Vec<FailedCount>,
    /// The estimated time for all ranges, if the time of a sample has run out.
    #[serde(skip)]
    pub(crate) time_for_all: Option<SignedDuration>,
    /// The reason why it could not begin, or has ended early although it had time.
    #[serde(skip)]
    pub(crate) cut_short_by: Option<String>,
    /// The members that have ended it, by shutting down or failing.
    #[serde(skip)]
    pub(crate) fallen: Vec<NodeId>,
    /// The nodes whose replicas were left out because they were down.
    #[serde(skip)]
    pub(crate) absent: BTreeSet<NodeId>,
    /// `true` if something was left out that a later comparison could reach.
    #[serde(skip)]
    pub(crate) has_passing_gap: bool,
    /// `true` if a replica was left out because it was catching up, a member was down, or a range lacked a replica.
    #[serde(skip)]
    pub(crate) awaits_health: bool,
    /// The ranges that KWDB has changed again during the last pass, so that they have no good count.
    #[serde(skip)]
    pub(crate) changed: Vec<RangeId>,
    /// The ranges whose short replicas are known to have arrived so.
    #[serde(skip)]
    pub(crate) short_copies: BTreeSet<RangeId>,
    /// Empty if a node was left out.
    #[serde(skip)]
    pub(crate) equal: BTreeSet<RangeId>,
}

/// A range whose rows could not be counted.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct FailedCount {
    /// The range.
    pub range: RangeId,
    /// Its table, as `database.table`.
    pub table: String,
    /// The error of its last count.
    pub error: String,
}

/// A replica that has fewer rows than another replica of its range.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ShortReplica {
    /// The range.
    pub range: RangeId,
    /// Its table, as `database.table`.
    pub table: String,
    /// The node of the replica.
    pub node: NodeId,
    /// The rows of this replica.
    pub rows: u64,
    /// The rows of the fullest replica.
    pub expected: u64,
    /// `true` if the range's leader has confirmed that the replica is not merely behind. That needs the admin
    /// RPC.
    pub is_caught_up: bool,
    /// `true` if the table is known to have a retention. The larger replica may then have expired rows.
    pub has_retention: bool,
}

impl Comparison {
    /// Creates the result of a comparison that could not begin, and so refutes nothing of an `earlier` one.
    pub(crate) fn not_begun(why: impl Into<String>, earlier: Option<&Self>) -> Self {
        let suspected = earlier.into_iter().flat_map(Self::differing).cloned().collect();
        let why = why.into();
        Self {
            not_compared: vec![why.clone()],
            suspected,
            cut_short_by: Some(why),
            has_passing_gap: true,
            ..Self::default()
        }
    }

    /// Returns `true` if a later comparison could reach something that this one has left out. None can if rows
    /// cannot be counted here, or if a zone gives its ranges too few replicas.
    pub fn may_reach_more_later(&self) -> bool {
        self.has_passing_gap
    }

    /// Returns `true` if every replica of every time-series range was compared, and none is short.
    pub fn are_all_equal(&self) -> bool {
        self.is_settled() && self.short.is_empty() && self.not_compared.is_empty()
    }

    /// Returns `true` if every range has a verdict, although a replica may have been left out of it.
    pub(crate) fn is_complete(&self) -> bool {
        self.are_all_ranges(self.compared)
    }

    /// Like [`is_complete`](Self::is_complete), and no further replica is suspected.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_complete() && self.suspected.is_empty()
    }

    /// Returns `true` if every range that is not `excepted` was found equal. `obs` is from before the comparison.
    pub fn are_all_equal_except(&self, obs: &Observation, excepted: impl Fn(&RangeRow) -> bool) -> bool {
        let is_covered = |range: &&RangeRow| excepted(range) || self.has_found_equal(range.range_id);
        self.are_all_ranges(series_ranges(obs).filter(is_covered).count())
    }

    /// The ranges of tables that were dropped during the comparison are not among them.
    fn are_all_ranges(&self, count: usize) -> bool {
        self.ranges == Some(count)
    }

    /// Returns `true` if a count has found all replicas of the range equal.
    pub fn has_found_equal(&self, range: RangeId) -> bool {
        self.equal.contains(&range)
    }

    /// Returns the short replicas for which a copy is not known to be at fault.
    pub(crate) fn short_in_doubt(&self) -> Vec<ShortReplica> {
        self.short.iter().filter(|replica| !self.short_copies.contains(&replica.range)).cloned().collect()
    }

    pub(crate) fn differing(&self) -> impl Iterator<Item = &ShortReplica> {
        self.short.iter().chain(&self.suspected)
    }

    pub(crate) fn warning_of_suspicion(&self) -> Option<Warning> {
        if self.suspected.is_empty() {
            return None;
        }
        let text = format!("{}; run status --rows", describe_suspicion(&self.suspected));
        Some(Warning::new(WarningKind::RowsUnsettled, text))
    }

    /// Warns of the ranges that had to be compared, and were not. A crash has a warning of its own, and a member
    /// that has gone down is waited for.
    pub(crate) fn warning_of_gaps(&self, effort: Effort) -> Option<Warning> {
        let text = match self.describe_cut(effort) {
            _ if !self.fallen.is_empty() => return None,
            Some(cut) => cut,
            None if self.failed.is_empty() => return None,
            None => describe_failures(&self.failed),
        };
        Some(Warning::new(WarningKind::RowsNotCompared, text))
    }

    /// Says why a proof is no result. Returns `None` if it has reached its end, and for any other effort.
    pub(crate) fn describe_cut(&self, effort: Effort) -> Option<String> {
        if !effort.is_proof() {
            return None;
        }
        let why = self.cut_short_by.as_ref()?;
        Some(format!("the comparison of time-series rows was cut short: {why}"))
    }

    /// Returns the ranges that would refuse a change, those with the best evidence first.
    pub fn doubted_ranges(&self) -> Vec<RangeId> {
        let short = self.short.iter().map(|replica| replica.range);
        let failed = self.failed.iter().map(|count| count.range);
        let suspected = self.suspected.iter().map(|replica| replica.range);
        short.chain(failed).chain(suspected).collect()
    }

    /// Returns the nodes that have a short replica.
    pub fn short_nodes(&self) -> BTreeSet<NodeId> {
        self.short.iter().map(|replica| replica.node).collect()
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ranges {
            None => f.write_str("the rows of time-series replicas were not compared")?,
            Some(0) => f.write_str("there is no time-series range to compare")?,
            Some(ranges) => {
                write!(f, "rows were compared in {} of {ranges} time-series ranges", self.compared)?
            }
        }
        match self.short.len() {
            0 if self.compared == 0 || !self.suspected.is_empty() => {}
            0 if self.is_complete() => f.write_str(", and their replicas agree")?,
            0 => f.write_str(", and the replicas of those agree")?,
            1 => f.write_str(", and 1 replica is short")?,
            many => write!(f, ", and {many} replicas are short")?,
        }
        self.not_compared.iter().try_for_each(|why| write!(f, "; {why}"))
    }
}

impl fmt::Display for ShortReplica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { range, table, node, rows, expected, .. } = self;
        write!(f, "{range} ({table}): {node} has {rows} of {expected} rows")
    }
}

impl fmt::Display for FailedCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { range, table, error } = self;
        write!(f, "{range} ({table}): {error}")
    }
}

pub(crate) fn describe_failures(failed: &[FailedCount]) -> String {
    let tables = list_tables(failed.iter().map(|count| count.table.as_str()));
    format!("the rows of {tables} could not be counted, so it is unknown whether a replica lacks some")
}

pub(crate) fn describe_loss(short: &[ShortReplica]) -> String {
    let nodes = nodes_of(short);
    let lack = if nodes.len() == 1 { "lacks" } else { "lack" };
    let missing: u64 = short.iter().map(|replica| replica.expected.saturating_sub(replica.rows)).sum();

    format!(
        "{} {lack} {missing} time-series rows that other replicas have, in {}",
        format_node_ids(&nodes),
        name_tables(short)
    )
}

pub(crate) fn describe_suspicion(suspected: &[ShortReplica]) -> String {
    format!(
        "{} may lack time-series rows in {}: the counts differed, and could not be settled in time",
        format_node_ids(&nodes_of(suspected)),
        name_tables(suspected)
    )
}

fn nodes_of(replicas: &[ShortReplica]) -> Vec<NodeId> {
    Vec::from_iter(BTreeSet::from_iter(replicas.iter().map(|replica| replica.node)))
}

pub(crate) fn name_tables<'a>(replicas: impl IntoIterator<Item = &'a ShortReplica>) -> String {
    list_tables(replicas.into_iter().map(|replica| replica.table.as_str()))
}

pub(crate) fn list_tables<'a>(tables: impl IntoIterator<Item = &'a str>) -> String {
    let tables = BTreeSet::from_iter(tables);
    let mut names = Vec::from_iter(tables.iter().copied().take(MOST_TABLES)).join(", ");
    if tables.len() > MOST_TABLES {
        names.push_str(&format!(" and {} more", tables.len() - MOST_TABLES));
    }
    names
}

/// One count of each live voter of a range.
pub(crate) type Counts = BTreeMap<NodeId, u64>;

/// Returns the replicas of a range that lack rows. Each was counted twice, because rows are written and
/// expire meanwhile. A replica is short only if its higher count is below another's lower count: 98 and 99 is
/// short beside 100 and 102, but 98 and 101 is not.
pub(crate) fn find_short(range: &RangeRow, first: &Counts, second: &Counts) -> Vec<ShortReplica> {
    let pairs = first.iter().filter_map(|(node, one)| Some((*node, *one, *second.get(node)?)));
    // Expect as many rows as the fullest replica had in the lower of its two counts.
    let Some(expected) = pairs.clone().map(|(_, one, other)| one.min(other)).max() else { return Vec::new() };

    let mut short = Vec::new();
    for (node, one, other) in pairs {
        let rows = one.max(other);
        if rows < expected {
            let table = range.label();
            short.push(ShortReplica {
                range: range.range_id,
                table,
                node,
                rows,
                expected,
                is_caught_up: false,
                has_retention: false,
            });
        }
    }
    short
}

/// Returns the time-series ranges, except those of dropped databases.
pub fn series_ranges(obs: &Observation) -> impl Iterator<Item = &RangeRow> {
    obs.ranges.known().into_iter().flatten().filter(|range| range.is_series() && !range.is_dropped_series())
}

/// Returns `true` if some time-series range has replicas whose rows can be compared.
pub fn can_compare(obs: &Observation) -> bool {
    obs.capabilities().has(Feature::RowCounts) && series_ranges(obs).any(|range| range.replicas.len() > 1)
}

/// Returns the nodes whose replica of a range can be counted. A learner would count 0 until its copy ends.
pub(crate) fn live_voters(obs: &Observation, range: &RangeRow) -> Vec<NodeId> {
    let nodes = range.replicas.iter().filter_map(|store| obs.node_of_store(*store));
    nodes.filter(|node| node.is_healthy() == Fact::Known(true)).map(|node| node.id).collect()
}

/// Returns the live nodes without which some range, of any kind, would have no quorum.
pub(crate) fn needed_for_quorum(obs: &Observation) -> BTreeSet<NodeId> {
    let mut needed = BTreeSet::new();
    for range in obs.ranges.known().into_iter().flatten() {
        let live = live_voters(obs, range);
        let quorum = range.replicas.len() / 2 + 1;
        if live.len() <= quorum {
            needed.extend(live);
        }
    }
    needed
}

/// Orders the time-series ranges so that a comparison which runs out of time has still covered every node,
/// and as many tables as possible.
pub(crate) fn sample_first(obs: &Observation) -> Vec<RangeId> {
    let tables_in_turn = take_turns(series_ranges(obs).map(|range| (range.table_id, range.range_id)));
    let voters =
        BTreeMap::from_iter(series_ranges(obs).map(|range| (range.range_id, live_voters(obs, range))));

    // Interleave again, now by node. The ranges without a live voter form the group `None`.
    let mut by_node = Vec::new();
    for range in tables_in_turn {
        match voters.get(&range) {
            Some(nodes) if !nodes.is_empty() => by_node.extend(nodes.iter().map(|node| (Some(*node), range))),
            _ => by_node.push((None, range)),
        }
    }
    take_turns(by_node)
}

/// Takes one range of each group in turn. A range that is in several groups is taken once.
pub(crate) fn take_turns<G: Ord>(ranges: impl IntoIterator<Item = (G, RangeId)>) -> Vec<RangeId> {
    let mut groups: BTreeMap<G, VecDeque<RangeId>> = BTreeMap::new();
    for (group, range) in ranges {
        groups.entry(group).or_default().push_back(range);
    }

    let mut order = Vec::new();
    let mut taken = BTreeSet::new();
    while !groups.is_empty() {
        for range in groups.values_mut().filter_map(VecDeque::pop_front) {
            if taken.insert(range) {
                order.push(range);
            }
        }
        groups.retain(|_, ranges| !ranges.is_empty());
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::RangeKind;

    #[derive(Debug, PartialEq)]
    struct Shortfall {
        node: u32,
        rows: u64,
        expected: u64,
    }

    fn short_replicas(first: [u64; 3], second: [u64; 3]) -> Vec<Shortfall> {
        let range = RangeRow {
            range_id: RangeId(80),
            kind: RangeKind::TimeSeries,
            start_key: "/Table/78".into(),
            table_id: Some(78),
            database: Some("plant".into()),
            table: Some("meters".into()),
            index: None,
            replicas: Vec::new(),
            learners: Vec::new(),
        };
        let [first, second] = [first, second].map(|counts| (1..).map(NodeId).zip(counts).collect());

        let short = find_short(&range, &first, &second);
        short
            .iter()
            .map(|replica| Shortfall { node: replica.node.0, rows: replica.rows, expected: replica.expected })
            .collect()
    }

    /// Node 1 trails, but reaches the 120 that node 3 had at first.
    #[test]
    fn writes_during_the_count_make_no_replica_short() {
        let first_count = [100, 110, 120];
        let second_count = [120, 140, 150];

        assert_eq!(short_replicas(first_count, second_count), []);
    }

    /// Node 1 has most, but falls to the 130 that node 3 had at first.
    #[test]
    fn rows_that_expire_during_the_count_make_no_replica_short() {
        let first_count = [150, 140, 130];
        let second_count = [130, 110, 100];

        assert_eq!(short_replicas(first_count, second_count), []);
    }

    #[test]
    fn replica_that_lacks_one_row_in_both_counts_is_short() {
        let first_count = [100, 99, 100];
        let second_count = first_count;

        assert_eq!(
            short_replicas(first_count, second_count),
            [Shortfall { node: 2, rows: 99, expected: 100 }]
        );
    }

    /// The rows on nodes 1 to 3 are counted twice, while clients write.
    #[test]
    fn growing_replica_is_short_if_it_stays_below_the_first_count_of_another() {
        let first_count = [10, 20, 1130];
        let second_count = [40, 50, 1160];

        assert_eq!(
            short_replicas(first_count, second_count),
            [
                Shortfall { node: 1, rows: 40, expected: 1130 },
                Shortfall { node: 2, rows: 50, expected: 1130 }
            ]
        );
    }

    /// `take_turns` takes one range from each of the groups a, b and c, and then starts again at a. Range 1
    /// is in two groups, and must appear only once.
    #[test]
    fn every_group_has_a_turn_before_one_has_its_second() {
        let ranges = [('a', 1), ('a', 2), ('a', 3), ('b', 1), ('b', 4), ('c', 5)];
        let order = take_turns(ranges.map(|(group, range)| (group, RangeId(range))));
        // The first turns give 1 (a), nothing (b, whose range 1 is taken already) and 5 (c). The second give
        // 2 (a) and 4 (b), and the third gives 3 (a).
        assert_eq!(order, [1, 5, 2, 4, 3].map(RangeId));
    }
}
