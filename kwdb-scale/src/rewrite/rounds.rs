//! Alternates between rounds of writing and comparisons, until each table is equal or given up.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::comparison::rewrite::{Obstacle, Table, Window};
use kwdb_scale_core::comparison::{Comparison, Effort};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::rows::ColumnRow;
use tokio::sync::mpsc::UnboundedSender;

use super::outcome::{RewriteOutcome, RewriteProgress, Rewritten, RewrittenTable};
use super::setting::RandomReplicas;
use super::statements::{Setback, Statements, Target, ranges_of};
use super::watch::Watch;
use crate::access::session::{Read, Session};
use crate::rows::Seen;

const FURTHER_ROUNDS: usize = 8;
const MOST_ROUNDS: usize = 80;
const MOST_ERRORS: usize = 3;

pub(super) struct Rounds {
    watch: Watch,
    session: Box<dyn Session>,
    setting: RandomReplicas,
    window: Window,
    progress: UnboundedSender<RewriteProgress>,
    tables: BTreeMap<u64, Tally>,
}

struct Tally {
    result: RewrittenTable,
    errors: usize,
    finds_nothing: bool,
}

impl Rounds {
    pub(super) fn new(
        seen: Seen,
        watch: Watch,
        session: Box<dyn Session>,
        progress: UnboundedSender<RewriteProgress>,
    ) -> Self {
        let tables = seen.tables.into_iter().map(|(id, name)| (id, Tally::new(name))).collect();
        let setting = RandomReplicas::new(&watch.ports, &watch.first);
        Self { watch, session, setting, window: seen.window, progress, tables }
    }

    /// May be dropped at any time, if [`finish`](Self::finish) follows.
    pub(super) async fn run(&mut self) -> Result<(), Obstacle> {
        let targets = self.read_targets().await?;
        self.compare().await?;

        while self.tables.values().any(Tally::is_open) {
            self.setting.switch_on(&self.watch.look().await?).await?;
            for target in &targets {
                self.write_or_give_up(target).await?;
            }
            self.setting.restore().await?;
            self.compare().await?;
        }
        Ok(())
    }

    pub(super) async fn finish(mut self, obstacle: Option<Obstacle>) -> Rewritten {
        // This closes the connection of a statement that was cut short.
        drop(self.session);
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

    async fn read_targets(&mut self) -> Result<Vec<Target>, Obstacle> {
        let mut definitions = Vec::new();
        for id in self.tables.keys() {
            definitions.push(self.watch.during(self.session.read(Read::Definition(*id))).await?);
        }
        let columns = self.read_columns().await;

        let first = &self.watch.first;
        let mut targets = Vec::new();
        for ((&id, tally), definition) in self.tables.iter_mut().zip(definitions) {
            let has_many_replicas = ranges_of(first, id).any(|range| range.replicas.len() > 3);
            match (describe_table(first, id, &columns, self.window), definition) {
                (Ok(table), Ok(definition)) => {
                    targets.push(Target { id, table, definition, has_many_replicas })
                }
                (Err(why), _) => tally.give_up(why),
                (_, Err(error)) => tally.give_up(format!("its definition cannot be read: {}", error.chain())),
            }
        }
        Ok(targets)
    }

    async fn read_columns(&mut self) -> BTreeMap<String, Fact<Vec<ColumnRow>>> {
        let Watch { cluster, first, .. } = &self.watch;
        let databases = self.tables.keys().filter_map(|id| ranges_of(first, *id).next()?.database.clone());

        let mut columns = BTreeMap::new();
        for database in BTreeSet::from_iter(databases) {
            let of_database = cluster.read_columns(first, &database).await;
            columns.insert(database, of_database);
        }
        columns
    }

    async fn write_or_give_up(&mut self, target: &Target) -> Result<(), Obstacle> {
        let Some(tally) = self.tables.get_mut(&target.id) else { return Ok(()) };
        let mut statements = Statements { watch: &self.watch, session: &mut *self.session, target };

        while tally.is_open() {
            match tally.write_rounds(&mut statements, self.window, &self.progress).await {
                Ok(()) => break,
                Err(Setback::Obstacle(obstacle)) => return Err(obstacle),
                Err(Setback::Altered) => tally.give_up("it was altered or dropped meanwhile".to_owned()),
                Err(Setback::Error(error)) => {
                    tally.errors += 1;
                    if tally.errors == MOST_ERRORS {
                        tally.give_up(format!("its statements keep failing: {}", error.chain()));
                    }
                }
            }
        }
        Ok(())
    }

    async fn compare(&mut self) -> Result<(), Obstacle> {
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
            tally.note_comparison(judge(&now, &comparison, *id), self.window);
        }
        Ok(())
    }
}

impl Tally {
    fn new(table: String) -> Self {
        let outcome = RewriteOutcome::Unfinished;
        let result = RewrittenTable {
            table,
            outcome,
            rounds: 0,
            rows_written: 0,
            spans: Vec::new(),
            unnamed_hours: BTreeSet::new(),
            left_out: BTreeSet::new(),
        };
        Self { result, errors: 0, finds_nothing: false }
    }

    fn is_open(&self) -> bool {
        self.result.outcome == RewriteOutcome::Unfinished
    }

    fn give_up(&mut self, why: String) {
        self.result.outcome = RewriteOutcome::Failed(why);
    }

    /// Runs the rounds up to the next comparison.
    async fn write_rounds(
        &mut self,
        statements: &mut Statements<'_>,
        window: Window,
        progress: &UnboundedSender<RewriteProgress>,
    ) -> Result<(), Setback> {
        let result = &mut self.result;
        let _ = progress.send(RewriteProgress::Searching(result.table.clone()));
        let mut slices = statements.find_slices(window, result).await?;
        // One search can miss a gap by chance.
        if slices.is_empty() {
            slices = statements.find_slices(window, result).await?;
        }
        self.finds_nothing = slices.is_empty();
        if self.finds_nothing {
            return Ok(());
        }

        // A round finds a gap with a chance of 2/9, or 4/25 among five replicas. While clients write, a comparison
        // misses a small gap, so it cannot end the rounds sooner.
        let least = if statements.target.has_many_replicas { 48 } else { 32 };
        for round in result.rounds + 1..=least.max(result.rounds + FURTHER_ROUNDS) {
            let table = result.table.clone();
            let _ = progress.send(RewriteProgress::Writing {
                table,
                round,
                least,
                rows_written: result.rows_written,
            });
            for slice in &slices {
                statements.write_slice(*slice, result).await?;
            }
            result.rounds = round;
        }
        Ok(())
    }

    fn note_comparison(&mut self, outcome: RewriteOutcome, window: Window) {
        let has_searched_all =
            window == (Bound::Unbounded, Bound::Unbounded) && self.result.unnamed_hours.is_empty();

        self.result.outcome = match outcome {
            RewriteOutcome::Equal => outcome,
            RewriteOutcome::Short if self.finds_nothing && has_searched_all => {
                RewriteOutcome::SuspectStoredCounts
            }
            _ if self.finds_nothing || self.result.rounds >= MOST_ROUNDS => outcome,
            _ => RewriteOutcome::Unfinished,
        };
    }
}

fn describe_table(
    observation: &Observation,
    id: u64,
    columns: &BTreeMap<String, Fact<Vec<ColumnRow>>>,
    window: Window,
) -> Result<Table, String> {
    let range = ranges_of(observation, id).next().ok_or("it no longer exists")?;
    Table::of(range, range.database.as_ref().and_then(|name| columns.get(name)), window)
}

fn judge(observation: &Observation, comparison: &Comparison, table: u64) -> RewriteOutcome {
    let ranges = BTreeSet::from_iter(ranges_of(observation, table).map(|range| range.range_id));
    if comparison.short.iter().any(|replica| ranges.contains(&replica.range)) {
        RewriteOutcome::Short
    } else if !ranges.is_empty() && ranges.iter().all(|range| comparison.has_found_equal(*range)) {
        RewriteOutcome::Equal
    } else {
        RewriteOutcome::NotCompared
    }
}
