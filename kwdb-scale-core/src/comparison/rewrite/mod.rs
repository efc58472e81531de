//! The cure for short replicas: the missing rows are written again.
//!
//! With [`FOLLOWER_READS`], each scan reads a random replica of each range. So a statement with two scans can
//! find the rows that one replica has and another lacks. Its insert reaches all replicas.

mod obstacles;
pub mod setting;
mod slices;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;

use jiff::Timestamp;

pub use self::obstacles::{Obstacle, find_obstacle, queries_for_obstacles};
pub use self::slices::{Periods, Slice};
pub use self::table::{SESSION, Table};
use super::Comparison;
use crate::fact::Fact;
use crate::observation::Observation;
use crate::policy::{DEDUP_RULE, FOLLOWER_READS, RANGE_CACHE};
use crate::rows::{ColumnRow, RangeRow};
use crate::version::Version;

/// The first release that has [`FOLLOWER_READS`].
const FIRST_RELEASE: Version = Version::new(3, 1, 0);

/// A rate of requests, above which a range lets any replica answer.
pub const ANY_REPLICA: &str = "0.000001";

/// One paragraph on each line. A test keeps the manual's copy equal.
pub const RISKS: &str = "\
    A rewrite gives all replicas every row that any replica shows. So the false rows of a damaged replica spread too, \
    and the counts agree afterwards. If a node was restored from a copy of a running store, remove that node instead.\n\
    For tables that matter, first stop each member in turn, and copy its store. Never start such a copy where it can \
    reach the cluster. An export reads only one replica, so it is only a record to compare with.\n\
    Deleted rows can come back, if a replica has lost their DELETE, or if a client deletes them during the rewrite. \
    Where one replica lacks a row and the others disagree on it, either value can win. So stop the clients that delete \
    or correct rows, and alter no table meanwhile.\n\
    If a primary tag contains a zero byte, its rows are copied to another device. That cannot be detected.\n\
    During the rewrite, clients read random replicas, and so can miss rows. Streams do not capture the written rows.";

pub type Window = (Bound<Timestamp>, Bound<Timestamp>);

/// The statements that give every replica of some tables each row that any replica has. `Display` prints them
/// with their risks, as SQL. Its alternate form, `{:#}`, adds the further steps as comments.
///
/// `Cluster::rewrite_rows` of `kwdb-scale` runs them. **Let a person decide on that,** who has read
/// `Rewritten::RISKS`.
#[derive(Clone, Debug, Eq, PartialEq, serde::Serialize)]
#[non_exhaustive]
pub struct Rewrite {
    /// The statements of one round. A round compares two random replicas of each range, so it takes about 32,
    /// or 48 with five replicas. The last statement resets a cluster setting, and must also run if another
    /// one fails.
    pub statements: Vec<String>,
    /// The tables that have no statement.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
    /// The reason for each table in `left_out`. Its wording may change.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub why_left_out: BTreeMap<String, String>,
    #[serde(skip)]
    special_rows: BTreeSet<String>,
    #[serde(skip)]
    recounts: BTreeSet<String>,
}

/// The reason why rows must not be written again in a cluster.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum NoRewrite {
    OldRelease,
    KeepsDuplicates,
}

impl Rewrite {
    /// Returns the databases whose columns [`of`](Self::of) needs.
    #[doc(hidden)]
    pub fn databases<'a>(obs: &'a Observation, comparison: &Comparison) -> BTreeSet<&'a str> {
        ranges_to_cure(obs, comparison).into_iter().filter_map(|range| range.database.as_deref()).collect()
    }

    /// Returns the statements for the tables with a short replica. Returns `None` if there is none, or if the
    /// statements could harm this cluster.
    #[doc(hidden)]
    pub fn of(
        obs: &Observation,
        comparison: &Comparison,
        columns_by_database: &BTreeMap<&str, Fact<Vec<ColumnRow>>>,
        window: Window,
    ) -> Option<Self> {
        let ranges = ranges_to_cure(obs, comparison);
        if ranges.is_empty() {
            return None;
        }

        let mut tables = Vec::new();
        let mut why_left_out = BTreeMap::new();
        for range in ranges {
            let columns = range.database.as_deref().and_then(|name| columns_by_database.get(name));
            match Table::of(range, columns, window) {
                Ok(table) => tables.push(table),
                Err(why) => why_left_out.extend([(range.label(), why)]),
            }
        }

        let mut statements = vec![format!("SET CLUSTER SETTING {FOLLOWER_READS} = {ANY_REPLICA};")];
        statements.extend(BTreeSet::from_iter(tables.iter().map(Table::insert_missing_rows)));
        statements.push(setting::reset_statement());
        Some(Self {
            statements,
            left_out: why_left_out.keys().cloned().collect(),
            why_left_out,
            special_rows: tables.iter().filter_map(Table::select_special_rows).collect(),
            recounts: tables.iter().map(Table::overwrite_newest_rows).collect(),
        })
    }
}

fn ranges_to_cure<'a>(obs: &'a Observation, comparison: &Comparison) -> Vec<&'a RangeRow> {
    if comparison.short.is_empty() || NoRewrite::find(obs).is_some() || may_cache_ranges(obs) {
        return Vec::new();
    }
    comparison.differing().filter_map(|replica| obs.range(replica.range)).collect()
}

impl fmt::Display for Rewrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "-- These statements are one round of many. kwscale rewrite-rows runs them all.\n\
             -- They leave out rows with NaN, infinity or -0.",
        )?;
        for risk in RISKS.lines() {
            write!(f, "\n-- {risk}")?;
        }
        for (table, why) in &self.why_left_out {
            write!(f, "\n-- {table} has no statement, because {why}.")?;
        }
        for statement in &self.statements {
            write!(f, "\n{statement}")?;
        }

        if f.alternate() {
            for query in &self.special_rows {
                write!(f, "\n-- special: {query}")?;
            }
            for statement in &self.recounts {
                write!(f, "\n-- recount: {statement}")?;
            }
        }
        Ok(())
    }
}

impl NoRewrite {
    pub(crate) fn find(obs: &Observation) -> Option<Self> {
        if obs.version().known().is_some_and(|version| *version < FIRST_RELEASE) {
            return Some(Self::OldRelease);
        }
        rule_that_keeps_duplicates(obs).map(|_| Self::KeepsDuplicates)
    }
}

impl fmt::Display for NoRewrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OldRelease => write!(f, "rows can be written again only from {FIRST_RELEASE} on"),
            Self::KeepsDuplicates => write!(f, "writing the rows again would double them"),
        }
    }
}

pub(crate) fn rule_that_keeps_duplicates(obs: &Observation) -> Option<&str> {
    let Fact::Known(rule) = obs.setting(DEDUP_RULE) else { return None };
    rule.filter(|rule| rule.starts_with("keep"))
}

/// Returns `true` unless [`RANGE_CACHE`] is known to be off. With it, [`FOLLOWER_READS`] crashes the gateway
/// of the next query (distsql_physical_planner.go).
pub(crate) fn may_cache_ranges(obs: &Observation) -> bool {
    !matches!(obs.setting(RANGE_CACHE), Fact::Known(None | Some("false")))
}
