//! The progress and the result of a rewrite.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

use jiff::Timestamp;
use kwdb_scale_core::assess::Finding;
use kwdb_scale_core::comparison::rewrite::RISKS;
use serde::Serialize;

const LINES_SHOWN: usize = 10;

/// The result of [`Cluster::rewrite_rows`](crate::Cluster::rewrite_rows). `Display` prints it for a person, and
/// its alternate form, `{:#}`, lists every span, and every row that was left out.
#[derive(Clone, Debug, Default, Serialize)]
#[must_use = "a replica may still be short, or a setting may still be on"]
#[non_exhaustive]
pub struct Rewritten {
    /// The result for each table.
    pub tables: Vec<RewrittenTable>,
    /// The reason why it has ended early.
    ///
    /// | check | reason |
    /// |---|---|
    /// | `rewrite-balancing` | Time-series balancing is on |
    /// | `rewrite-lock` | An operation runs, or the lock cannot be read |
    /// | `rewrite-members`, `rewrite-moves` | A member is not up, or a replica is being copied |
    /// | `rewrite-range-cache` | The statements would crash nodes |
    /// | `rewrite-supported` | KWDB is too old, or keeps duplicates |
    /// | `rewrite-setting` | The setting for random replicas cannot be changed, or somebody else has changed it. Or balancing cannot be switched on |
    /// | `count-crashed`, `cluster-readable` | A count has crashed a member, or the cluster does not answer |
    /// | `rewrite-stopped` | The handle was closed |
    pub stopped_by: Option<Finding>,
    /// The statement that a person must run, because the setting for random replicas is still on. Either it could
    /// not be restored, or another rewrite has set it, which was killed or still runs.
    pub unrestored: Option<String>,
    /// `true` if an operation had left time-series balancing off, and this rewrite has switched it on, because all
    /// replicas are equal now.
    pub has_restored_balancing: bool,
}

/// One table in [`Rewritten`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct RewrittenTable {
    /// Its name, as `database.table`.
    pub table: String,
    /// The state in which it was left.
    #[serde(flatten)]
    pub outcome: RewriteOutcome,
    /// The number of rounds that it took part in.
    pub rounds: usize,
    /// The number of rows that were written, without those of a statement that has failed or was cut short.
    pub rows_written: u64,
    /// The spans of time in which rows were written, in order. Check the values there. A span is also listed if its
    /// statement has failed or was cut short, because that may have written rows.
    pub spans: Vec<Range<Timestamp>>,
    /// The hours that differ, but that no statement can name, such as one before the year 1. They are given as KWDB
    /// prints them, and were not rewritten.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unnamed_hours: BTreeSet<String>,
    /// The missing rows that could not be written exactly, such as one with negative infinity. Each is given by
    /// its timestamp and its primary tags, as SQL. Send them again from their source.
    pub left_out: BTreeSet<String>,
}

/// The state of a table after a rewrite.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case", tag = "outcome", content = "detail")]
#[non_exhaustive]
pub enum RewriteOutcome {
    /// Its replicas have equal counts. With no rounds, they had them before.
    Equal,
    /// A replica is still short.
    Short,
    /// The counts of its replicas differ, but those of no hour do. Suspect false stored counts, or a retention.
    SuspectStoredCounts,
    /// Its rounds have run, but not all of its replicas could be compared afterwards.
    NotCompared,
    /// The rewrite has [stopped](Rewritten::stopped_by) before this table was done.
    Unfinished,
    /// It was given up for this reason, whose wording may change.
    Failed(String),
}

/// What a rewrite is doing.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum RewriteProgress {
    /// It compares the replicas of the remaining tables.
    Comparing {
        /// The number of ranges that were counted.
        counted: usize,
        /// The number of all.
        of: usize,
    },
    /// It looks for the hours in which the replicas of this table differ.
    Searching(String),
    /// A round begins on one table.
    #[non_exhaustive]
    Writing {
        /// The table.
        table: String,
        /// The number of the round, from 1.
        round: usize,
        /// The number of rounds before its first comparison.
        least: usize,
        /// The rows that were written to this table so far.
        rows_written: u64,
    },
}

impl Rewritten {
    /// What a person must know before a rewrite. The wording may change.
    pub const RISKS: &str = RISKS;

    /// Returns `true` if every table is equal, no row was left out, and the setting is restored.
    pub fn is_complete(&self) -> bool {
        let is_cured =
            |table: &RewrittenTable| table.outcome == RewriteOutcome::Equal && table.left_out.is_empty();
        self.tables.iter().all(is_cured) && self.stopped_by.is_none() && self.unrestored.is_none()
    }
}

impl fmt::Display for Rewritten {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for table in &self.tables {
            table.fmt(f)?;
            writeln!(f)?;
        }

        let equal = self.tables.iter().filter(|table| table.outcome == RewriteOutcome::Equal).count();
        write!(f, "{equal} of {} tables have equal replicas now", self.tables.len())?;
        if let Some(Finding { message, cure, .. }) = &self.stopped_by {
            write!(f, "\nthe rewrite has stopped: {message}\ncure: {}", cure.as_deref().unwrap_or_default())?;
        }
        if let Some(statement) = &self.unrestored {
            write!(
                f,
                "\nthe setting of a rewrite is still on, so clients read random replicas; once no rewrite runs, run:\n{statement}"
            )?;
        }
        Ok(())
    }
}

impl RewrittenTable {
    pub(super) fn add_span(&mut self, new: Range<Timestamp>) {
        let touching = self.spans.extract_if(.., |span| span.start <= new.end && new.start <= span.end);
        let joined = touching.fold(new.clone(), |all, span| all.start.min(span.start)..all.end.max(span.end));

        self.spans.push(joined);
        self.spans.sort_by_key(|span| span.start);
    }
}

impl fmt::Display for RewrittenTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { table, outcome, rounds, rows_written, spans, unnamed_hours, left_out } = self;
        let noun = if *rounds == 1 { "round" } else { "rounds" };
        write!(f, "{table}: {rows_written} rows written in {rounds} {noun}; {outcome}")?;

        let time = |at: Timestamp| at.strftime("%Y-%m-%d %H:%M:%S%.f");
        let spans =
            spans.iter().map(|span| format!("from {} until {} UTC", time(span.start), time(span.end)));
        write_list(f, "check the values in these spans of time, in which rows were written", spans)?;

        let title =
            "these hours differ, but no statement can name them, so send their rows again from their source";
        write_list(f, title, unnamed_hours.iter())?;

        let title = format!(
            "{} rows cannot be written exactly, so send them again from their source",
            left_out.len()
        );
        write_list(f, &title, left_out.iter())
    }
}

fn write_list(
    f: &mut fmt::Formatter<'_>,
    title: &str,
    lines: impl ExactSizeIterator<Item: fmt::Display>,
) -> fmt::Result {
    let count = lines.len();
    if count == 0 {
        return Ok(());
    }

    write!(f, "\n  {title}:")?;
    let shown = if f.alternate() { count } else { LINES_SHOWN };
    for line in lines.take(shown) {
        write!(f, "\n    {line}")?;
    }
    if count > shown {
        write!(f, "\n    and {} more", count - shown)?;
    }
    Ok(())
}

impl fmt::Display for RewriteOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Equal => "its replicas are equal",
            Self::Short => "a replica is still short: see \"If a difference remains\" in docs/power-cuts.md",
            Self::SuspectStoredCounts => {
                "its replicas differ, but no hour does: see \"False stored counts\" in docs/power-cuts.md"
            }
            Self::NotCompared => "not all of its replicas could be compared: run status --rows",
            Self::Unfinished => "it is unfinished",
            Self::Failed(why) => return write!(f, "it was given up, because {why}"),
        })
    }
}

impl fmt::Display for RewriteProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Comparing { counted, of } => write!(f, "comparing rows: {counted} of {of} ranges"),
            Self::Searching(table) => write!(f, "{table}: looking for the hours that differ"),
            Self::Writing { table, round, least, rows_written } => {
                write!(f, "{table}: round {round} of at least {least}, {rows_written} rows written")
            }
        }
    }
}
