//! Cures a few tables at a time, and then compares the counts of those that have differed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use jiff::Timestamp;
use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::comparison::Scope;
use kwdb_scale_core::comparison::rewrite::{Obstacle, Table, Window};
use kwdb_scale_core::comparison::{Comparison, Effort, ShortReplica};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::observe::observe_tables;
use kwdb_scale_core::ports::PortError;
use kwdb_scale_core::rows::{ColumnRow, TableRow};
use kwdb_scale_core::topology::{NodeId, RangeId};
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{Instant, sleep};

use super::Order;
use super::cure::{Cure, Terms, Values};
use super::last_minutes::{find_cuts, stated_cut};
use super::outcome::{RewriteOutcome, RewriteProgress, Rewritten, RewrittenTable};
use super::periods::Span;
use super::recopy::Copier;
use super::setting::RandomReplicas;
use super::statements::{Sessions, Setback, Statements, Target, ranges_of};
use super::survey::Nodes;
use super::watch::Watch;
use crate::access::session::{Part, Read, TextRows};
use crate::inspect::rows::{Counts, SeenTable};

/// A search can miss an hour by chance, so a table whose counts still differ gets a second one.
const PASSES: usize = 2;
/// A node writes its files, and with them its stored counts, once a minute by default.
const FLUSH_INTERVAL: Duration = Duration::from_mins(1);
const RECOUNT_PAUSE: Duration = Duration::from_secs(10);
/// The overwritten rows may not have been among those of a false count.
const RECOUNTS: usize = 3;

pub(super) struct Rounds {
    watch: Watch,
    /// One for each table that is cured at the same time.
    workers: Vec<Sessions>,
    short: Vec<ShortReplica>,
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
    /// The replicas to copy again.
    emptied: Vec<(RangeId, NodeId)>,
}

impl Rounds {
    pub(super) fn new(order: Order, progress: UnboundedSender<RewriteProgress>) -> Self {
        let Order { seen, trusted, watch, workers } = order;
        let tally = |SeenTable { name, counts }| Tally {
            result: RewrittenTable::new(name),
            counts,
            emptied: Vec::new(),
        };
        Self {
            setting: RandomReplicas::new(&watch.ports, &watch.first),
            watch,
            workers,
            short: seen.short,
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

        self.copy_emptied_replicas(&targets).await?;
        for pass in 1..=PASSES {
            if !self.tables.values().any(Tally::is_open) {
                break;
            }

            self.setting.switch_on(&*self.watch.look().await?).await?;
            self.cure_open_tables(&targets, &cuts, pass == PASSES).await?;
            self.setting.restore().await?;
            self.compare_counts(pass == PASSES).await?;
        }
        self.correct_stored_counts(&targets).await
    }

    pub(super) async fn finish(mut self, obstacle: Option<Obstacle>) -> Rewritten {
        // This closes the connection of a statement that was cut short.
        drop(self.workers);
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
            ..Rewritten::default()
        }
    }

    async fn read(&mut self, read: Read<'_>) -> Result<Result<TextRows, PortError>, Obstacle> {
        let Some(sessions) = self.workers.first_mut() else { return Ok(Ok(Vec::new())) };
        self.watch.during(sessions.main.session.read(read)).await
    }

    async fn read_cuts(&mut self) -> Result<Vec<Span>, Obstacle> {
        let rows = self.read(Read::BalancingOffSince).await?;
        let rows = rows.map_err(|error| Obstacle::unreadable(&error.chain()))?;
        let since = rows.into_iter().flatten().flatten().find_map(|time| time.parse().ok());

        // A mistaken statement must not hide the minutes before the true cut.
        let mut cuts = find_cuts(&self.watch.first, since);
        cuts.extend(self.stated_cut.clone());
        Ok(cuts)
    }

    async fn read_targets(&mut self) -> Result<Vec<Target>, Obstacle> {
        let mut definitions = Vec::new();
        for id in Vec::from_iter(self.tables.keys().copied()) {
            definitions.push(self.read(Read::Definition(id)).await?);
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

    /// Lets the workers take the open tables in turn. A setback ends its table, and an obstacle ends all.
    async fn for_open_tables<'a>(
        &'a mut self,
        targets: &'a [Target],
        work: impl for<'t> Fn(Statements<'t>, &'t mut Tally) -> BoxFuture<'t, Result<(), Setback>>,
    ) -> Result<(), Obstacle> {
        let targets = BTreeMap::from_iter(targets.iter().map(|target| (target.id, target)));
        let open = self.tables.iter_mut().filter(|(_, tally)| tally.is_open());
        let queue =
            Mutex::new(VecDeque::from_iter(open.filter_map(|(id, tally)| Some((*targets.get(id)?, tally)))));
        let next_table = || queue.lock().unwrap_or_else(PoisonError::into_inner).pop_front();

        let watch = &self.watch;
        let mut turns = Vec::new();
        for sessions in &mut self.workers {
            turns.push(async {
                while let Some((target, tally)) = next_table() {
                    let result = work(Statements { watch, sessions, target }, tally).await;
                    result.or_else(|setback| tally.note_setback(setback))?;
                }
                Ok(())
            });
        }
        try_join_all(turns).await.map(drop)
    }

    async fn cure_open_tables(
        &mut self,
        targets: &[Target],
        cuts: &[Span],
        is_last_pass: bool,
    ) -> Result<(), Obstacle> {
        let terms = Arc::new(Terms {
            cuts: cuts.to_vec(),
            stated_cut: self.stated_cut.clone(),
            trusted: self.trusted.clone(),
        });
        let progress = self.progress.clone();

        self.for_open_tables(targets, move |statements, tally| {
            let terms = terms.clone();
            let progress = progress.clone();
            Box::pin(async move {
                let window = statements.target.window;
                let do_counts_differ = tally.counts == Counts::Differ;
                let cure =
                    Cure { statements, result: &mut tally.result, progress: &progress, do_counts_differ };

                let values = cure.run(&terms).await?;
                tally.note_values(values, is_last_pass, window);
                Ok(())
            })
        })
        .await
    }

    /// A copy cannot keep to a window. The passes then compare its values, and write its rows if it has arrived short.
    async fn copy_emptied_replicas(&mut self, targets: &[Target]) -> Result<(), Obstacle> {
        let Some(trusted) = self.trusted.clone() else { return Ok(()) };
        if self.short.is_empty() || self.window != Part::ALL.window {
            return Ok(());
        }

        let terms = Arc::new((std::mem::take(&mut self.short), trusted));
        self.setting.switch_on(&*self.watch.look().await?).await?;
        self.for_open_tables(targets, move |mut statements, tally| {
            let terms = terms.clone();
            Box::pin(async move {
                let (short, trusted) = &*terms;
                match statements.find_emptied(short, trusted).await {
                    Ok(emptied) => tally.emptied = emptied,
                    // Its pass repeats a statement that has failed.
                    Err(Setback::Error(_)) => {}
                    Err(setback) => return Err(setback),
                }
                Ok(())
            })
        })
        .await?;
        // A query could read a new replica while it is still empty.
        self.setting.restore().await?;

        let of = self.tables.values().map(|tally| tally.emptied.len()).sum();
        let copier = Copier::new(&self.watch).await?;
        let mut done = 0;
        for tally in self.tables.values_mut() {
            for (range, node) in std::mem::take(&mut tally.emptied) {
                let _ = self.progress.send(RewriteProgress::Copying { done, of });
                tally.result.replicas_copied += usize::from(copier.copy_again(range, node).await?);
                done += 1;
            }
            if tally.result.replicas_copied > 0 {
                tally.counts = Counts::Unknown;
            }
        }
        Ok(())
    }

    /// A power cut can falsify the number of rows that KWDB stores for each device and partition.
    async fn correct_stored_counts(&mut self, targets: &[Target]) -> Result<(), Obstacle> {
        let suspects = self
            .tables
            .iter()
            .filter(|(_, tally)| tally.result.outcome == RewriteOutcome::SuspectStoredCounts);
        let suspects = BTreeSet::from_iter(suspects.map(|(id, _)| *id));

        for _ in 0..RECOUNTS {
            self.change_outcomes(
                &suspects,
                &RewriteOutcome::SuspectStoredCounts,
                &RewriteOutcome::Unfinished,
            );
            // The newest rows of a writer are in no stored count yet.
            let flushed =
                self.watch.ports.clock.now().saturating_sub(FLUSH_INTERVAL).unwrap_or(Timestamp::MIN);
            self.for_open_tables(targets, move |mut statements, tally| {
                Box::pin(async move {
                    tally.result.was_recounted |= statements.overwrite_newest_rows(flushed).await? > 0;
                    if !tally.result.was_recounted {
                        tally.result.outcome = RewriteOutcome::SuspectStoredCounts;
                    }
                    Ok(())
                })
            })
            .await?;

            let began = Instant::now();
            while self.tables.values().any(Tally::is_open) && began.elapsed() < FLUSH_INTERVAL + RECOUNT_PAUSE
            {
                let _ = self.progress.send(RewriteProgress::Recounting);
                self.watch.during(sleep(RECOUNT_PAUSE)).await?;
                self.compare_counts(false).await?;
            }
            self.change_outcomes(
                &suspects,
                &RewriteOutcome::Unfinished,
                &RewriteOutcome::SuspectStoredCounts,
            );
        }
        Ok(())
    }

    fn change_outcomes(&mut self, tables: &BTreeSet<u64>, from: &RewriteOutcome, to: &RewriteOutcome) {
        for (id, tally) in &mut self.tables {
            if tables.contains(id) && tally.result.outcome == *from {
                tally.result.outcome = to.clone();
            }
        }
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
        let comparison =
            cluster.compare_scope(&now, Scope::Tables(&open), Effort::Full, None, &mut report).await;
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

    fn note_setback(&mut self, setback: Setback) -> Result<(), Obstacle> {
        match setback {
            Setback::Obstacle(obstacle) => return Err(obstacle),
            Setback::Altered => self.give_up("it was altered or dropped meanwhile".to_owned()),
            Setback::Unwritable(why) => self.give_up(why),
            Setback::ReaderUnknown => self.result.outcome = RewriteOutcome::ReaderUnknown,
            Setback::Error(error) => self.give_up(format!("its statements keep failing: {}", error.chain())),
        }
        Ok(())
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
