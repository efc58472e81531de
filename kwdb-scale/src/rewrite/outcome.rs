//! The progress and the result of a rewrite.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

use jiff::Timestamp;
use kwdb_scale_core::assess::Finding;
use kwdb_scale_core::warning::Warning;
use serde::Serialize;

use super::doubt::{Doubt, abridge_devices};

const LINES_SHOWN: usize = 10;

/// The result of [`Cluster::rewrite_rows`](crate::Cluster::rewrite_rows). `Display` prints it for a person, and
/// its alternate form, `{:#}`, lists every span, and every row that was left out.
#[derive(Clone, Debug, Default, Serialize)]
#[must_use = "a replica may still be short, or a setting may still be on"]
#[non_exhaustive]
pub struct Rewritten {
    /// The result for each time-series table that has several replicas.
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
    /// | `rewrite-trust` | A trusted node is no member |
    /// | `lost-deletes` | [Deleted rows could come back](crate::RowStatus::may_revive_deleted_rows) |
    /// | `rewrite-stopped` | The handle was closed |
    pub stopped_by: Option<Finding>,
    /// The statement that a person must run, because the setting for random replicas is still on. Either it could
    /// not be restored, or another rewrite has set it, which was killed or still runs.
    pub unrestored: Option<String>,
    /// `true` if an operation or a cure had switched time-series balancing off, and this rewrite has switched it on,
    /// because all replicas are equal now.
    pub has_restored_balancing: bool,
    /// `true` if it is complete, and the ranges that it has not rewritten were all found equal.
    pub are_all_proven: bool,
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
    /// The differences that are left to a person, if the outcome is `Refused` or `Differs`.
    pub doubts: Vec<Doubt>,
    /// The spans of time in which the values and tags of its replicas were compared, in order.
    pub compared: Vec<Range<Timestamp>>,
    /// The number of replicas that had lost all their rows, and that KWDB has copied again.
    pub replicas_copied: usize,
    /// `true` if only its stored counts have differed, so that the newest rows were overwritten with themselves.
    pub was_recounted: bool,
    /// The number of rounds of writing. In each, KWDB picks the replicas at random.
    pub rounds: usize,
    /// The number of rows that were written, without those of a statement that has failed or was cut short.
    pub rows_written: u64,
    /// The spans of time in which rows were written, in order. Check the values there. A span is also listed if its
    /// statement has failed or was cut short, because that may have written rows.
    pub spans: Vec<Range<Timestamp>>,
    /// The devices whose rows were written in those spans, each by its primary tags, as SQL.
    pub devices: BTreeSet<String>,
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
    /// Its replicas have equal counts, and equal values and tags where those were
    /// [compared](RewrittenTable::compared). With no rounds, they had them before.
    Equal,
    /// Nothing was written, because of its [doubts](RewrittenTable::doubts).
    Refused,
    /// Rows were written, and its [doubts](RewrittenTable::doubts) remain.
    Differs,
    /// The server does not show which replica a query has read, so no row is copied. Remove the short node instead.
    ReaderUnknown,
    /// A replica is still short.
    Short,
    /// The counts of its replicas differ, but those of no hour do, and a recount has not changed that.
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
    /// A cure waits for the cluster, for a member or for an operation. The wording may change.
    Waiting(String),
    /// A cure has switched balancing off, or has held an operation still. The wording may change.
    Held(String),
    /// KWDB may copy a short replica although the data is held, or the shared store is down.
    Warning(Warning),
    /// KWDB copies the replicas again that have lost all their rows.
    Copying {
        /// The number of replicas that have had their turn.
        done: usize,
        /// The number of all.
        of: usize,
    },
    /// It has overwritten rows to correct false stored counts, and waits until the nodes have written their files.
    Recounting,
    /// It compares the counts of the remaining tables.
    Comparing {
        /// The number of ranges that were counted.
        counted: usize,
        /// The number of all.
        of: usize,
    },
    /// It compares the values of this table.
    Searching(String),
    /// A round begins on one table.
    #[non_exhaustive]
    Writing {
        /// The table.
        table: String,
        /// The number of the round, from 1.
        round: usize,
        /// The rows that were written to this table so far.
        rows_written: u64,
        /// The rows that it lacks, with those that were written.
        rows_missing: u64,
    },
}

impl Rewritten {
    /// The risks that a person must know before a rewrite, one on each line. The wording may change.
    pub const RISKS: &str = "\
        If no replica shows a DELETE that the cut has lost, as before KWDB V3.3.0, those rows can come back. The result \
        lists what was written.\n\
        The rows and values of a node that you trust are copied without a test, and overwrite those of the others.\n\
        A row that a client deletes or corrects while it is being copied can come back. So stop such clients, and alter no \
        table meanwhile.\n\
        If a primary tag contains a zero byte, its rows are copied to another device. That cannot be detected.\n\
        During the rewrite, clients read random replicas, and so can miss rows. Streams do not capture the written rows, \
        and pipes may send them to their sinks again.";

    /// Returns `true` if every table is equal, no row was left out, and the setting is restored.
    pub fn is_complete(&self) -> bool {
        let is_cured =
            |table: &RewrittenTable| table.outcome == RewriteOutcome::Equal && table.left_out.is_empty();
        self.tables.iter().all(is_cured) && self.stopped_by.is_none() && self.unrestored.is_none()
    }
}

impl fmt::Display for Rewritten {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_news = |table: &&RewrittenTable| {
            table.outcome != RewriteOutcome::Equal
                || table.rounds + table.replicas_copied > 0
                || table.was_recounted
        };
        for table in self.tables.iter().filter(is_news) {
            table.fmt(f)?;
            writeln!(f)?;
        }

        let kinds =
            BTreeSet::from_iter(self.tables.iter().flat_map(|table| &table.doubts).map(|doubt| doubt.kind));
        let mut cures = Vec::from_iter(kinds.into_iter().map(|kind| kind.cure()));
        cures.dedup();
        for cure in cures {
            writeln!(f, "cure: {cure}")?;
        }

        let equal = self.tables.iter().filter(|table| table.outcome == RewriteOutcome::Equal).count();
        write!(f, "{equal} of {} tables have equal replicas now", self.tables.len())?;
        if equal > 0 {
            f.write_str(
                ": in their counts, and in the values and tags before the cut and wherever counts differed",
            )?;
        }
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
    pub(super) fn new(table: String) -> Self {
        Self {
            table,
            outcome: RewriteOutcome::Unfinished,
            doubts: Vec::new(),
            compared: Vec::new(),
            replicas_copied: 0,
            was_recounted: false,
            rounds: 0,
            rows_written: 0,
            spans: Vec::new(),
            devices: BTreeSet::new(),
            unnamed_hours: BTreeSet::new(),
            left_out: BTreeSet::new(),
        }
    }
}

impl fmt::Display for RewrittenTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            table,
            outcome,
            doubts,
            rounds,
            rows_written,
            spans,
            devices,
            unnamed_hours,
            left_out,
            ..
        } = self;
        let rows = if *rows_written == 1 { "row" } else { "rows" };
        match rounds {
            0 if self.was_recounted => write!(f, "{table}: its rows were counted anew; {outcome}")?,
            0 if self.replicas_copied > 0 => {
                write!(f, "{table}: its empty replicas were copied again; {outcome}")?
            }
            0 => write!(f, "{table}: nothing was written; {outcome}")?,
            1 => write!(f, "{table}: {rows_written} {rows} written in 1 round; {outcome}")?,
            _ => write!(f, "{table}: {rows_written} {rows} written in {rounds} rounds; {outcome}")?,
        }
        for doubt in doubts {
            f.write_str("\n  ")?;
            doubt.fmt(f)?;
        }

        let time = |at: Timestamp| at.strftime("%Y-%m-%d %H:%M:%S%.f");
        let spans =
            spans.iter().map(|span| format!("from {} until {} UTC", time(span.start), time(span.end)));
        write_list(f, &format!("it has written rows of the devices {}", abridge_devices(devices)), spans)?;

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
            Self::Refused => "its replicas differ in a way that a person must judge",
            Self::Differs => "its replicas still differ in a way that a person must judge",
            Self::ReaderUnknown => {
                "the server does not show which replica it reads: see \"Cure short replicas\" in docs/power-cuts.md"
            }
            Self::Short => "a replica is still short: see \"If a difference remains\" in docs/power-cuts.md",
            Self::SuspectStoredCounts => {
                "its replicas differ, but no hour does: see \"If a difference remains\" in docs/power-cuts.md"
            }
            Self::NotCompared => "not all of its replicas could be compared: run status --rows",
            Self::Unfinished => "it is unfinished",
            Self::Failed(why) => return write!(f, "it was given up, because {why}; remove the cause, and try again"),
        })
    }
}

impl fmt::Display for RewriteProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Waiting(cause) => write!(f, "waiting: {cause}"),
            Self::Held(text) => f.write_str(text),
            Self::Warning(warning) => warning.fmt(f),
            Self::Copying { done, of } => write!(f, "copying empty replicas again: {done} of {of}"),
            Self::Recounting => {
                f.write_str("only the stored counts differ, so KWDB counts anew; that can take minutes")
            }
            Self::Comparing { counted, of } => write!(f, "comparing rows: {counted} of {of} ranges"),
            Self::Searching(table) => write!(f, "{table}: comparing the values of its replicas"),
            Self::Writing { table, round, rows_written, rows_missing } => {
                write!(f, "{table}: round {round}, {rows_written} of {rows_missing} rows written")
            }
        }
    }
}
