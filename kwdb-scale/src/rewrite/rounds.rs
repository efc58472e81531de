//! Cures one table after another, and then compares the counts of those that have differed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::comparison::rewrite::{Obstacle, Table, Window};
use kwdb_scale_core::comparison::{Comparison, Effort};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::observe::observe_tables;
use kwdb_scale_core::rows::{ColumnRow, TableRow};
use tokio::sync::mpsc::UnboundedSender;

use super::Order;
use super::cure::{Cure, Terms, Values};
use super::last_minutes::{find_cuts, stated_cut};
use super::outcome::{RewriteOutcome, RewriteProgress, Rewritten, RewrittenTable};
use super::periods::Span;
use super::setting::RandomReplicas;
use super::statements::{Sessions, Setback, Statements, Target, ranges_of};
use super::survey::Nodes;
use super::watch::Watch;
use crate::access::session::{Part, Read};
use crate::inspect::rows::{Counts, SeenTable};

/// A search can miss an hour by chance, so a table whose counts still differ gets a second one.
const PASSES: usize = 2;

pub(super) struct Rounds {
    watch: Watch,
    sessions: Sessions,
    setting: RandomReplicas,
    window: Window,
    trusted: Option<Nodes>,
    stated_cut: Option<Span>,
    progress: UnboundedSender<RewriteProgress>,
    tables: BTreeMap<u64, Tally>,
}

struct Tally {
    result: RewrittenTable,
    counts: Counts,
}

impl Rounds {
    pub(super) fn new(order: Order, progress: UnboundedSender<RewriteProgress>) -> Self {
        let Order { seen, trusted, watch, sessions } = order;
        let tally = |SeenTable { name, counts }| Tally { result: RewrittenTable::new(name), counts };
        Self {
            setting: RandomReplicas::new(&watch.ports, &watch.first),
            watch,
            sessions,
            window: seen.window,
            trusted,
            stated_cut: seen.cut.map(stated_cut),
            progress,
            tables: seen.tables.into_iter().map(|(id, table)| (id, tally(table))).collect(),
        }
    }

    /// May be dropped at any time, if [`finish`](Self::finish) follows.
    pub(super) async fn run(&mut self) -> Result<(), Obstacle> {
        if self.tables.is_empty() {
            return Ok(());
        }
        let targets = self.read_targets().await?;
        let cuts = self.read_cuts().await?;

        for pass in 1..=PASSES {
            if !self.tables.values().any(Tally::is_open) {
                break;
            }

            self.setting.switch_on(&self.watch.look().await?).await?;
            for target in &targets {
                self.cure_or_give_up(target, &cuts, pass == PASSES).await?;
            }
            self.setting.restore().await?;
            self.compare_counts(pass == PASSES).await?;
        }
        Ok(())
    }

    pub(super) async fn finish(mut self, obstacle: Option<Obstacle>) -> Rewritten {
        // This closes the connection of a statement that was cut short.
        drop(self.sessions);
        let failure = self.setting.restore().await.err();

        let unrestored = self.setting.statement_owed();
        if let Some(statement) = &unrestored {
            tracing::warn!(
                cluster = self.watch.cluster.label(),
                "a rewrite has left its setting on; once none runs, run: {statement}"
            );
        }

        let as_finding =
            |Obstacle { check, message, cure }| Finding::new(check, Severity::Refuse, message).cure(cure);
        let tables = self.tables.into_values().map(|tally| tally.result).collect();
        Rewritten {
            tables,
            stopped_by: obstacle.or(failure).map(as_finding),
            unrestored,
            has_restored_balancing: false,
        }
    }

    async fn read_cuts(&mut self) -> Result<Vec<Span>, Obstacle> {
        let rows = self.watch.during(self.sessions.main.session.read(Read::BalancingOffSince)).await?;
        let rows = rows.map_err(|error| Obstacle::unreadable(&error.chain()))?;
        let since = rows.into_iter().flatten().flatten().find_map(|time| time.parse().ok());

        // A mistaken statement must not hide the minutes before the true cut.
        let mut cuts = find_cuts(&self.watch.first, since);
        cuts.extend(self.stated_cut.clone());
        Ok(cuts)
    }

    async fn read_targets(&mut self) -> Result<Vec<Target>, Obstacle> {
        let mut definitions = Vec::new();
        for id in self.tables.keys() {
            definitions
                .push(self.watch.during(self.sessions.main.session.read(Read::Definition(*id))).await?);
        }
        let columns = self.read_columns().await;

        let first = &self.watch.first;
        let shapes = observe_tables(&*self.watch.ports.facts, first).await;
        let mut targets = Vec::new();
        for ((&id, tally), definition) in self.tables.iter_mut().zip(definitions) {
            match (describe_table(first, id, &columns, &shapes), definition) {
                (Ok(table), Ok(definition)) => {
                    targets.push(Target { id, table, window: self.window, definition })
                }
                (Err(why), _) => tally.give_up(why),
                (_, Err(error)) => tally.give_up(format!("its definition cannot be read: {}", error.chain())),
            }
        }

        // The ranges of a dropped table stay for a while.
        self.tables.retain(|id, tally| tally.counts == Counts::Differ || !is_dropped(first, *id, &columns));
        Ok(targets)
    }

    async fn read_columns(&mut self) -> Columns {
        let Watch { cluster, first, .. } = &self.watch;
        let databases = self.tables.keys().filter_map(|id| ranges_of(first, *id).next()?.database.clone());

        let mut columns = BTreeMap::new();
        for database in BTreeSet::from_iter(databases) {
            let of_database = cluster.read_columns(first, &database).await;
            columns.insert(database, of_database);
        }
        columns
    }

    async fn cure_or_give_up(
        &mut self,
        target: &Target,
        cuts: &[Span],
        is_last_pass: bool,
    ) -> Result<(), Obstacle> {
        let Some(tally) = self.tables.get_mut(&target.id) else { return Ok(()) };
        if !tally.is_open() {
            return Ok(());
        }

        let terms = Terms {
            cuts,
            stated_cut: self.stated_cut.as_ref(),
            trusted: self.trusted.as_ref(),
            do_counts_differ: tally.counts == Counts::Differ,
        };
        let statements = Statements { watch: &self.watch, sessions: &mut self.sessions, target };
        let cure = Cure { statements, result: &mut tally.result, progress: &self.progress };

        match cure.run(terms).await {
            Ok(values) => tally.note_values(values, is_last_pass, self.window),
            Err(Setback::Obstacle(obstacle)) => return Err(obstacle),
            Err(Setback::Altered) => tally.give_up("it was altered or dropped meanwhile".to_owned()),
            Err(Setback::Unwritable(why)) => tally.give_up(why),
            Err(Setback::ReaderUnknown) => tally.result.outcome = RewriteOutcome::ReaderUnknown,
            Err(Setback::Error(error)) => {
                tally.give_up(format!("its statements keep failing: {}", error.chain()))
            }
        }
        Ok(())
    }

    async fn compare_counts(&mut self, is_last_pass: bool) -> Result<(), Obstacle> {
        let open =
            BTreeSet::from_iter(self.tables.iter().filter(|(_, tally)| tally.is_open()).map(|(id, _)| *id));
        if open.is_empty() {
            return Ok(());
        }

        let cluster = &self.watch.cluster;
        let now = cluster.observe().await.map_err(|error| Obstacle::unreadable(&error.to_string()))?;
        let mut report = |counted, of| drop(self.progress.send(RewriteProgress::Comparing { counted, of }));
        let comparison = cluster.compare_tables(&now, Some(&open), Effort::Full, None, &mut report).await;
        if let Some(crash) = Obstacle::of_crash(&comparison) {
            return Err(crash);
        }

        for (id, tally) in self.tables.iter_mut().filter(|(_, tally)| tally.is_open()) {
            tally.note_counts(&now, &comparison, *id, is_last_pass);
        }
        Ok(())
    }
}

impl Tally {
    fn is_open(&self) -> bool {
        self.result.outcome == RewriteOutcome::Unfinished
    }

    fn give_up(&mut self, why: String) {
        self.result.outcome = RewriteOutcome::Failed(why);
    }

    /// Leaves the table open if its counts must be compared.
    fn note_values(&mut self, values: Values, is_last_pass: bool, window: Window) {
        let result = &mut self.result;
        let has_searched_all =
            window == (Bound::Unbounded, Bound::Unbounded) && result.unnamed_hours.is_empty();

        result.outcome = match (values, self.counts) {
            (Values::InDoubt(doubts), _) => {
                result.doubts = doubts.into_list();
                if result.spans.is_empty() { RewriteOutcome::Refused } else { RewriteOutcome::Differs }
            }
            (Values::Short, _) => RewriteOutcome::Short,
            (Values::Untouched, Counts::Equal) => RewriteOutcome::Equal,
            (Values::Untouched, Counts::Differ) if is_last_pass && has_searched_all => {
                RewriteOutcome::SuspectStoredCounts
            }
            (Values::Untouched, Counts::Differ) if is_last_pass => RewriteOutcome::Short,
            (Values::Untouched | Values::Cured, _) => RewriteOutcome::Unfinished,
        };
    }

    fn note_counts(
        &mut self,
        observation: &Observation,
        comparison: &Comparison,
        table: u64,
        is_last_pass: bool,
    ) {
        let ranges = BTreeSet::from_iter(ranges_of(observation, table).map(|range| range.range_id));
        let is_short = comparison.short.iter().any(|replica| ranges.contains(&replica.range));
        let is_equal = !ranges.is_empty() && ranges.iter().all(|range| comparison.has_found_equal(*range));

        self.counts = if is_short { Counts::Differ } else { Counts::Unknown };
        self.result.outcome = match (is_equal, is_short) {
            (true, _) => RewriteOutcome::Equal,
            _ if !is_last_pass => RewriteOutcome::Unfinished,
            (_, true) => RewriteOutcome::Short,
            (_, false) => RewriteOutcome::NotCompared,
        };
    }
}

/// By database.
type Columns = BTreeMap<String, Fact<Vec<ColumnRow>>>;

fn describe_table(
    observation: &Observation,
    id: u64,
    columns: &Columns,
    shapes: &Fact<Vec<TableRow>>,
) -> Result<Table, String> {
    let range = ranges_of(observation, id).next().ok_or("it no longer exists")?;
    let columns = range.database.as_ref().and_then(|name| columns.get(name));
    Table::of(observation, range, columns, shapes, Part::ALL.window)
}

fn is_dropped(observation: &Observation, id: u64, columns: &Columns) -> bool {
    let Some(database) = ranges_of(observation, id).next().and_then(|range| range.database.as_ref()) else {
        return true;
    };
    let listed = columns.get(database).and_then(Fact::known);
    listed.is_some_and(|columns| columns.iter().all(|column| column.table_id != id))
}
