//! The SQL and the conditions of the cure for short replicas, which writes the missing rows again.
//!
//! With [`FOLLOWER_READS`](crate::policy::FOLLOWER_READS), each scan reads a random replica of each range, and a
//! statement can tell which node has read a row. So it can compare replicas, and copy rows from chosen nodes. Its
//! insert reaches all replicas.

mod obstacles;
pub mod setting;
mod table;

use std::fmt;
use std::ops::Bound;

use jiff::Timestamp;

pub use self::obstacles::{
    Obstacle, find_absent_members, find_copy, find_obstacle_to_reads, find_obstacle_to_writes,
    queries_for_obstacles,
};
pub use self::table::{SESSION, Source, Table};
use crate::fact::Fact;
use crate::observation::Observation;
use crate::policy::{DEDUP_RULE, RANGE_CACHE};
use crate::topology::release::Feature;

/// A rate of requests, above which a range lets any replica answer.
pub const ANY_REPLICA: &str = "0.000001";

/// The start and the end of a span of time.
pub type Window = (Bound<Timestamp>, Bound<Timestamp>);

/// The reason why rows must not be written again in a cluster.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum NoRewrite {
    OldRelease,
    KeepsDuplicates,
}

/// Returns `false` for a release whose queries read only lease holders.
pub fn can_read_any_replica(obs: &Observation) -> bool {
    obs.capabilities().has(Feature::AnyReplicaReads)
}

/// Returns `true` for a release whose servers show deletions, and the time of each write.
pub fn has_write_history(obs: &Observation) -> bool {
    obs.capabilities().has(Feature::WriteHistory)
}

/// Returns `true` unless an insert would double the row that it is meant to overwrite.
pub fn can_overwrite_rows(obs: &Observation) -> bool {
    rule_that_keeps_duplicates(obs).is_none()
}

impl NoRewrite {
    pub(crate) fn find(obs: &Observation) -> Option<Self> {
        if !can_read_any_replica(obs) {
            return Some(Self::OldRelease);
        }
        rule_that_keeps_duplicates(obs).map(|_| Self::KeepsDuplicates)
    }
}

impl fmt::Display for NoRewrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OldRelease => {
                write!(f, "rows can be written again only from {} on", Feature::AnyReplicaReads.since())
            }
            Self::KeepsDuplicates => write!(f, "writing the rows again would double them"),
        }
    }
}

pub(crate) fn rule_that_keeps_duplicates(obs: &Observation) -> Option<&str> {
    let Fact::Known(rule) = obs.setting(DEDUP_RULE) else { return None };
    rule.filter(|rule| rule.starts_with("keep"))
}

/// Returns `true` unless [`RANGE_CACHE`] is known to be off. With it, a read of random replicas crashes
/// the gateway (distsql_physical_planner.go).
pub(crate) fn may_cache_ranges(obs: &Observation) -> bool {
    !matches!(obs.setting(RANGE_CACHE), Fact::Known(None | Some("false")))
}
