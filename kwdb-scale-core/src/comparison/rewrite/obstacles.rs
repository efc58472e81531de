//! The states of a cluster in which no row may be written again.

use super::{NoRewrite, can_overwrite_rows, can_read_any_replica, may_cache_ranges};
use crate::comparison::{CRASH_CHECK, Comparison, series_ranges};
use crate::fact::Fact;
use crate::observation::{Observation, full_survey};
use crate::policy::{RANGE_CACHE, TS_REBALANCE};
use crate::rows::Query;
use crate::topology::{NodeClass, NodeId, format_node_ids};

/// A reason why no row may be written now.
#[derive(Debug)]
pub struct Obstacle {
    /// The name of the check.
    pub check: &'static str,
    /// A description of the obstacle.
    pub message: String,
    /// The action that a person should take.
    pub cure: String,
}

impl Obstacle {
    /// Returns the obstacle of a gateway that does not answer.
    pub fn unreadable(why: &str) -> Self {
        let message = format!("the member that it asks does not answer, and may be down: {why}");
        Self {
            check: "cluster-readable",
            message,
            cure: "follow the advice of status, and try again".to_owned(),
        }
    }

    fn unsupported(why: NoRewrite) -> Self {
        let cure = "see \"Cure short replicas\" in docs/power-cuts.md".to_owned();
        Self { check: "rewrite-supported", message: why.to_string(), cure }
    }

    /// Returns an obstacle if a count has crashed a member.
    pub fn of_crash(comparison: &Comparison) -> Option<Self> {
        let crash = comparison.crashes.first()?;
        Some(Self { check: CRASH_CHECK, message: crash.describe(), cure: crash.cure() })
    }
}

/// Returns the queries that show obstacles. They run before each write, so they omit the stores.
pub fn queries_for_obstacles() -> impl Iterator<Item = Query> {
    let is_needed =
        |query: &Query| matches!(query, Query::Liveness | Query::Nodes | Query::Ranges | Query::Settings(_));
    full_survey().into_iter().filter(is_needed)
}

/// Returns what keeps the replicas from being compared. `first` is a whole observation from the start of the rewrite.
pub fn find_obstacle_to_reads(first: &Observation, now: &Observation) -> Option<Obstacle> {
    if let Some(why) =
        now.ranges.why_unknown().or(now.settings.why_unknown()).or(now.membership.why_unknown())
    {
        return Some(Obstacle::unreadable(why));
    }
    if !can_read_any_replica(first) {
        return Some(Obstacle::unsupported(NoRewrite::OldRelease));
    }
    if may_cache_ranges(now) {
        return Some(Obstacle {
            check: "rewrite-range-cache",
            message: "with the cache of ranges, a rewrite would crash nodes".to_owned(),
            cure: format!("SET CLUSTER SETTING {RANGE_CACHE} = false;"),
        });
    }
    find_absent_members(first, now).or_else(|| find_copy(now))
}

/// Returns an obstacle if a replica is being copied.
pub fn find_copy(now: &Observation) -> Option<Obstacle> {
    // A scan can read a learner, which is empty.
    let moving = series_ranges(now).find(|range| !range.learners.is_empty())?;
    Some(Obstacle {
        check: "rewrite-moves",
        message: format!("a replica of {} ({}) is being copied", moving.range_id, moving.label()),
        cure: "try again when no replica moves; first recommission a node that was marked by hand".to_owned(),
    })
}

/// Returns what keeps rows from being written, besides an obstacle to reads.
pub fn find_obstacle_to_writes(now: &Observation) -> Option<Obstacle> {
    if !can_overwrite_rows(now) {
        return Some(Obstacle::unsupported(NoRewrite::KeepsDuplicates));
    }
    if now.setting(TS_REBALANCE) == Fact::Known(Some("false")) {
        return None;
    }
    Some(Obstacle {
        check: "rewrite-balancing",
        message: "time-series balancing is on, and no replica may move during a rewrite".to_owned(),
        cure: format!("use Cluster::cure_rows or kwscale rewrite-rows, which set {TS_REBALANCE} = false"),
    })
}

/// Returns an obstacle if a node that may have replicas is not up `now`.
pub fn find_absent_members(first: &Observation, now: &Observation) -> Option<Obstacle> {
    let members = first.nodes.values().filter(|node| node.class != NodeClass::Removed && !node.is_drained());
    let is_up = |id: &NodeId| now.nodes.get(id).is_some_and(|node| node.is_healthy() == Fact::Known(true));
    let absent = Vec::from_iter(members.map(|node| node.id).filter(|id| !is_up(id)));

    let are = if absent.len() == 1 { "is" } else { "are" };
    (!absent.is_empty()).then(|| Obstacle {
        check: "rewrite-members",
        message: format!("{} {are} not up, and may have rows that the others lack", format_node_ids(&absent)),
        cure: "follow the advice of status, and try again".to_owned(),
    })
}
