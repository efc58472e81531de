//! The cure for short replicas: a person writes the rows of their tables again.
//!
//! With [`FOLLOWER_READS`], each query reads a random replica of each range. An insert reaches all replicas,
//! which drop the rows that they have already. So after enough rounds, each has every row that any had.

use std::collections::BTreeSet;
use std::fmt;

use super::Comparison;
use crate::fact::Fact;
use crate::observation::Observation;
use crate::policy::{DEDUP_RULE, FOLLOWER_READS, RANGE_CACHE};
use crate::rows::{RangeRow, identifier};
use crate::version::Version;

/// The first release that has [`FOLLOWER_READS`].
const FIRST_RELEASE: Version = Version::new(3, 1, 0);

/// The statements that give every replica of some tables each row that any replica has. `Display` prints them
/// with their risks, as SQL.
///
/// **Let a person run them.** They can bring back rows whose `DELETE` a replica has lost. They can also undo
/// a correction that a replica has lost, or that a client makes meanwhile.
#[derive(Clone, Debug, Eq, PartialEq, serde::Serialize)]
#[non_exhaustive]
pub struct Rewrite {
    /// The statements of one round. A round reads one replica of each range, so it takes about 20. The last
    /// statement resets a cluster setting, and must also run if another one fails.
    pub statements: Vec<String>,
    /// The tables that have no statement, because their names have control characters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
}

/// The reason why rows must not be written again in a cluster.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum NoRewrite {
    OldRelease,
    KeepsDuplicates,
}

impl Rewrite {
    /// Returns the statements for the tables with a short replica. Returns `None` if there is none, or if the
    /// statements could harm this cluster.
    #[doc(hidden)]
    pub fn of(obs: &Observation, comparison: &Comparison) -> Option<Self> {
        if comparison.short.is_empty() || NoRewrite::find(obs).is_some() || may_cache_ranges(obs) {
            return None;
        }

        let mut inserts = BTreeSet::new();
        let mut left_out = BTreeSet::new();
        for replica in comparison.differing() {
            match obs.range(replica.range).and_then(quoted_table) {
                Some(table) => inserts.insert(format!("INSERT INTO {table} SELECT * FROM {table};")),
                None => left_out.insert(replica.table.clone()),
            };
        }

        // The value is a rate of requests, above which a range lets any replica answer.
        let mut statements = vec![format!("SET CLUSTER SETTING {FOLLOWER_READS} = 0.000001;")];
        statements.extend(inserts);
        statements.push(format!("RESET CLUSTER SETTING {FOLLOWER_READS};"));
        Some(Self { statements, left_out: Vec::from_iter(left_out) })
    }
}

impl fmt::Display for Rewrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "-- Repeat these statements until status --rows exits with 0, and at least 20 times while clients write.\n\
             -- They can bring back rows whose DELETE was lost, and undo a correction that was lost or is made meanwhile.\n\
             -- \"After a power cut\" in docs/failures.md has a loop to paste, and a shorter way for large tables.",
        )?;
        for table in &self.left_out {
            write!(f, "\n-- Add a statement for {table}, whose name has control characters.")?;
        }
        self.statements.iter().try_for_each(|statement| write!(f, "\n{statement}"))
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

/// Returns `None` for a name that does not fit on one line, or that a terminal would interpret.
fn quoted_table(range: &RangeRow) -> Option<String> {
    // Without the schema, the first name could also mean a schema of the session's database.
    let name =
        format!("{}.public.{}", identifier(range.database.as_ref()?), identifier(range.table.as_ref()?));
    (!name.contains(char::is_control)).then_some(name)
}
