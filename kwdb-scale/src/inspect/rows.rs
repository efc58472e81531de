//! Compares the rows of time-series replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kwdb_scale_core::assess::details::Details;
use kwdb_scale_core::assess::{Finding, check_configuration};
use kwdb_scale_core::comparison::rewrite::{
    Table, Window, can_overwrite_rows, can_read_any_replica, has_write_history, setting,
};
use kwdb_scale_core::comparison::{CHECK, CHECKS, Comparison, Effort, ShortReplica, series_ranges};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::observe::observe_tables;
use kwdb_scale_core::request::NodeRef;
use kwdb_scale_core::rows::{ColumnRow, Query, RangeRow, Rows};
use kwdb_scale_core::topology::{ClusterId, NodeClass, NodeId, RangeId, StoreId};
use serde::Serialize;

use crate::cluster::Cluster;
use crate::cluster::compare::OnProgress;
use crate::error::Error;

/// The result of [`Cluster::compare_rows`].
#[derive(Clone, Debug, Serialize)]
#[must_use = "a replica may be short"]
#[non_exhaustive]
pub struct RowStatus {
    /// The counts.
    #[serde(flatten)]
    pub comparison: Comparison,
    /// The description of the short replicas, with their cure. `None` if none is short.
    pub finding: Option<Finding>,
    /// For each table with a short replica, a statement that makes KWDB count its rows anew. It overwrites the newest
    /// rows. [`Cluster::rewrite_rows`] runs it if only the stored counts differ.
    pub recounts: Vec<String>,
    /// The other findings of the comparison, such as a suspicion that could not be settled, or a crash.
    pub warnings: Vec<Finding>,
    /// The statement that switches the setting of a rewrite off, if that was on. `warnings` then has a finding too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unrestored: Option<String>,
    #[serde(skip)]
    pub(crate) seen: Seen,
}

/// What a person approves. A caller can edit the public fields, and a name can pass to another table.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub(crate) cluster_id: Option<ClusterId>,
    /// The tables whose replicas can be compared, by id.
    pub(crate) tables: BTreeMap<u64, SeenTable>,
    pub(crate) window: Window,
    pub(crate) trusted: Vec<NodeRef>,
    pub(crate) cut: Option<Timestamp>,
    /// Empty if a suspicion is open.
    pub(crate) short: Vec<ShortReplica>,
    pub(crate) accepts_lost_deletes: bool,
    has_history: bool,
    pub(crate) are_others_equal: bool,
    holders: Holders,
}

#[derive(Clone, Debug)]
pub(crate) struct SeenTable {
    pub(crate) name: String,
    pub(crate) counts: Counts,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Counts {
    Equal,
    Unknown,
    Differ,
}

/// The facts for as long as which a count stays good.
#[derive(Clone, Debug, PartialEq)]
struct Holders {
    processes: BTreeMap<NodeId, Fact<Timestamp>>,
    replicas: BTreeMap<RangeId, Vec<StoreId>>,
}

impl Holders {
    fn of(observation: &Observation) -> Self {
        let members = observation.of_class(NodeClass::Member);
        Self {
            processes: members.map(|node| (node.id, node.started_at.clone())).collect(),
            replicas: series_ranges(observation)
                .map(|range| (range.range_id, range.replicas.clone()))
                .collect(),
        }
    }
}

impl RowStatus {
    /// Returns the tables with a short replica, each as `database.table`. [`Cluster::rewrite_rows`] also restores the
    /// lost inserts that it finds in the last minutes of any other table, because a writer can hide those from a count.
    pub fn tables_to_rewrite(&self) -> impl Iterator<Item = &str> {
        let differing = self.seen.tables.values().filter(|table| table.counts == Counts::Differ);
        differing.map(|table| table.name.as_str())
    }

    /// Returns `true` unless [`Cluster::rewrite_rows`] has no replicas to compare, as in a cluster without time series.
    pub fn has_values_to_compare(&self) -> bool {
        !self.seen.tables.is_empty()
    }

    /// Makes [`Cluster::rewrite_rows`] copy the rows and values of these nodes, and of no other. They need not look
    /// like lost inserts, so **a person must name the nodes,** after reading the [doubts](crate::Doubt) of a refusal.
    pub fn trust<N: Into<NodeRef>>(mut self, nodes: impl IntoIterator<Item = N>) -> Self {
        self.seen.trusted = nodes.into_iter().map(Into::into).collect();
        self
    }

    /// States when the power has failed, at most five minutes too early. Only the rows just before that then count as
    /// lost inserts. From KWDB V3.3.0 on, the servers show which rows those are, so that this is seldom needed.
    pub fn cut_at(mut self, time: Timestamp) -> Self {
        self.seen.cut = Some(time);
        self
    }

    /// Returns `true` if a rewrite could bring deleted rows back, so that it writes none until a person
    /// [accepts that](Self::accept_lost_deletes). Before KWDB V3.3.0, a replica that has lost a `DELETE` looks like the
    /// only one that has kept those rows. Nodes that a person has [named](Self::trust) need no such acceptance.
    pub fn may_revive_deleted_rows(&self) -> bool {
        let Seen { has_history, trusted, accepts_lost_deletes, .. } = &self.seen;
        !has_history && trusted.is_empty() && !accepts_lost_deletes
    }

    /// Accepts [that risk](Self::may_revive_deleted_rows), as `--accept lost-deletes` does.
    pub fn accept_lost_deletes(mut self) -> Self {
        self.seen.accepts_lost_deletes = true;
        self
    }

    /// Returns `true` if all ranges of the remaining tables were compared, and found equal.
    pub fn are_other_tables_equal(&self) -> bool {
        self.seen.are_others_equal
    }
}

impl Seen {
    fn new(observation: &Observation, comparison: &Comparison, window: Window) -> Self {
        let tables = list_tables(observation, comparison);
        let differs = |id| tables.get(&id).is_some_and(|table| table.counts == Counts::Differ);
        let is_rewritten = |range: &RangeRow| range.table_id.is_some_and(differs);
        let are_others_equal = comparison.are_all_equal_except(observation, is_rewritten);
        Self {
            cluster_id: observation.cluster_id.known().cloned(),
            tables,
            window,
            trusted: Vec::new(),
            cut: None,
            are_others_equal,
            short: if comparison.suspected.is_empty() { comparison.short.clone() } else { Vec::new() },
            accepts_lost_deletes: false,
            has_history: has_write_history(observation),
            holders: Holders::of(observation),
        }
    }

    /// Returns `true` if the remaining tables were equal, and no member or replica has changed since.
    pub(crate) fn are_others_still_equal(&self, now: &Observation) -> bool {
        self.are_others_equal && self.holders == Holders::of(now)
    }
}

fn list_tables(observation: &Observation, comparison: &Comparison) -> BTreeMap<u64, SeenTable> {
    // A suspicion alone is no reason to search all hours.
    let suspected = if comparison.short.is_empty() { &[][..] } else { &comparison.suspected };
    let differing =
        BTreeSet::from_iter(comparison.short.iter().chain(suspected).map(|replica| replica.range));

    let mut tables = BTreeMap::new();
    for range in series_ranges(observation).filter(|range| range.replicas.len() > 1) {
        let Some(id) = range.table_id else { continue };
        let counts = if differing.contains(&range.range_id) {
            Counts::Differ
        } else if comparison.has_found_equal(range.range_id) {
            Counts::Equal
        } else {
            Counts::Unknown
        };

        let table = tables.entry(id).or_insert(SeenTable { name: range.label(), counts });
        table.counts = table.counts.max(counts);
    }

    // The short ones stay, so that a rewrite is refused with its reason.
    if !can_read_any_replica(observation) {
        tables.retain(|_, table| table.counts == Counts::Differ);
    }
    tables
}

/// # Comparing time-series rows
impl Cluster {
    /// Compares the rows of the replicas of all time-series ranges. Call it after a power cut.
    ///
    /// It writes nothing, but **a count can crash a member whose files are damaged.** The comparison then
    /// ends, and names it in [`Comparison::crashes`]. No member is counted that a quorum needs.
    ///
    /// `on_progress` gets the number of ranges that were counted, and the number of all. The time grows with
    /// the square of that number. A range with a difference is counted six times more, in at least 12 s, and
    /// adds to the first number bit by bit. Each count has the [deadlines of the configuration](crate::SqlSpec). You may drop the future at any time.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), kwdb_scale::Error> {
    /// let rows = cluster.compare_rows(|counted, all| println!("{counted} of {all}")).await?;
    /// if let Some(finding) = &rows.finding {
    ///     println!("{finding}");
    /// } else if !rows.comparison.are_all_equal() {
    ///     println!("{}", rows.comparison);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`observe`](Self::observe). A count that fails is reported in [`Comparison::failed`].
    pub async fn compare_rows(
        &self,
        on_progress: impl FnMut(usize, usize) + Send,
    ) -> Result<RowStatus, Error> {
        self.compare_rows_with_window(.., on_progress).await
    }

    /// Like [`compare_rows`](Self::compare_rows), but [`rewrite_rows`](Self::rewrite_rows) and the
    /// [recounts](RowStatus::recounts) then write only the rows whose timestamps lie in `window`, such as
    /// `start..end`. The comparison still counts all rows.
    ///
    /// # Errors
    /// See [`compare_rows`](Self::compare_rows).
    pub async fn compare_rows_with_window(
        &self,
        window: impl RangeBounds<Timestamp>,
        mut on_progress: impl FnMut(usize, usize) + Send,
    ) -> Result<RowStatus, Error> {
        let window = (window.start_bound().cloned(), window.end_bound().cloned());
        self.compare_all_rows(window, &mut on_progress).await
    }

    /// Compares the rows of all time-series replicas without a time limit, and adds the finding that a plan
    /// would have for the result.
    fn compare_all_rows<'a>(
        &'a self,
        window: Window,
        on_progress: OnProgress<'a>,
    ) -> BoxFuture<'a, Result<RowStatus, Error>> {
        Box::pin(async move {
            let observation = self.observe().await?;
            let comparison = self.compare_rows_with(&observation, Effort::Full, None, on_progress).await;

            // The findings come from checks of the configuration, so run those and pick them out.
            let mut details = Details::default();
            details.rows = Some(comparison.clone());
            let mut warnings = check_configuration(&observation, &details, &self.empty_request());
            let unrestored = setting::is_on(&observation).then(setting::reset_statement);
            let is_of_setting = |finding: &Finding| unrestored.is_some() && finding.check == "follower-reads";
            warnings.retain(|finding| CHECKS.contains(&finding.check.as_str()) || is_of_setting(finding));
            let finding = warnings.extract_if(.., |finding| finding.check == CHECK).next();

            let seen = Seen::new(&observation, &comparison, window);
            let recounts = self.compose_recounts(&observation, &seen).await;
            Ok(RowStatus { comparison, finding, recounts, warnings, unrestored, seen })
        })
    }

    async fn compose_recounts(&self, observation: &Observation, seen: &Seen) -> Vec<String> {
        if !can_read_any_replica(observation) || !can_overwrite_rows(observation) {
            return Vec::new();
        }

        let differs = |id: &u64| seen.tables.get(id).is_some_and(|table| table.counts == Counts::Differ);
        let by_table =
            series_ranges(observation).filter_map(|range| Some((range.table_id.filter(differs)?, range)));

        let by_table = BTreeMap::from_iter(by_table);
        if by_table.is_empty() {
            return Vec::new();
        }
        let shapes = observe_tables(&*self.ports().facts, observation).await;

        let mut columns = BTreeMap::new();
        let mut statements = Vec::new();
        for range in by_table.into_values() {
            let Some(database) = range.database.as_deref() else { continue };
            if !columns.contains_key(database) {
                columns.insert(database, self.read_columns(observation, database).await);
            }
            let table = Table::of(observation, range, columns.get(database), &shapes, seen.window);
            statements.extend(table.ok().and_then(|table| table.overwrite_newest_rows()));
        }
        statements
    }

    pub(crate) async fn read_columns(
        &self,
        observation: &Observation,
        database: &str,
    ) -> Fact<Vec<ColumnRow>> {
        let query = Query::Columns(database.to_owned());
        match self.ports().facts.fetch(&observation.gateway, &query).await.map(|answer| answer.rows) {
            Ok(Rows::Columns(columns)) => Fact::Known(columns),
            Ok(_) => Fact::unknown("the answer has rows of another query"),
            Err(error) => Fact::Unknown(error.chain()),
        }
    }
}
