//! The states of a cluster in which no row may be written again.

use super::{NoRewrite, may_cache_ranges};
use crate::comparison::{CRASH_CHECK, Comparison, series_ranges};
use crate::fact::Fact;
use crate::observation::{Observation, full_survey};
use crate::policy::{RANGE_CACHE, TS_REBALANCE};
use crate::rows::Query;
use crate::topology::{NodeClass, NodeId};

#[derive(Debug)]
pub struct Obstacle {
    pub check: &'static str,
    pub message: String,
    pub cure: String,
}

impl Obstacle {
    pub fn unreadable(why: &str) -> Self {
        let message = format!("the member that it asks does not answer, and may be down: {why}");
        Self {
            check: "cluster-readable",
            message,
            cure: "follow the advice of status, and try again".to_owned(),
        }
    }

    pub fn of_crash(comparison: &Comparison) -> Option<Self> {
        let crash = comparison.crashes.first()?;
        Some(Self { check: CRASH_CHECK, message: crash.describe(), cure: crash.cure() })
    }
}

/// Returns what [`find_obstacle`] needs of the present. It is read before each write, so it omits the stores.
pub fn queries_for_obstacles() -> impl Iterator<Item = Query> {
    let is_needed =
        |query: &Query| matches!(query, Query::Liveness | Query::Nodes | Query::Ranges | Query::Settings(_));
    full_survey().into_iter().filter(is_needed)
}

/// `first` is a whole observation from the start of the rewrite.
pub fn find_obstacle(first: &Observation, now: &Observation) -> Option<Obstacle> {
    let obstacle = |check, message: &str, cure: &str| {
        Some(Obstacle { check, message: message.to_owned(), cure: cure.to_owned() })
    };

    if let Some(why) =
        now.ranges.why_unknown().or(now.settings.why_unknown()).or(now.membership.why_unknown())
    {
        return Some(Obstacle::unreadable(why));
    }
    if let Some(why) = NoRewrite::find(first).or(NoRewrite::find(now)) {
        return obstacle(
            "rewrite-supported",
            &why.to_string(),
            "see \"Cure short replicas\" in docs/power-cuts.md",
        );
    }
    if may_cache_ranges(now) {
        let cure = format!("SET CLUSTER SETTING {RANGE_CACHE} = false;");
        return obstacle(
            "rewrite-range-cache",
            "with the cache of ranges, a rewrite would crash nodes",
            &cure,
        );
    }
    if now.setting(TS_REBALANCE) != Fact::Known(Some("false")) {
        let cure = format!("SET CLUSTER SETTING {TS_REBALANCE} = false;");
        return obstacle(
            "rewrite-balancing",
            "time-series balancing is on, and no replica may move during a rewrite",
            &cure,
        );
    }
    if let Some(node) = find_absent_member(first, now) {
        let message = format!("{node} is not up, and may have rows that the others lack");
        return obstacle("rewrite-members", &message, "follow the advice of status, and try again");
    }

    // A scan can read a learner, which is empty, and so write its whole range again.
    let moving = series_ranges(now).find(|range| !range.learners.is_empty())?;
    let message = format!("a replica of {} ({}) is being copied", moving.range_id, moving.label());
    obstacle(
        "rewrite-moves",
        &message,
        "try again when no replica moves; pause an operation whose nodes are marked",
    )
}

fn find_absent_member(first: &Observation, now: &Observation) -> Option<NodeId> {
    let members = first.nodes.values().filter(|node| node.class != NodeClass::Removed && !node.is_drained());
    let is_up = |id: &NodeId| now.nodes.get(id).is_some_and(|node| node.is_healthy() == Fact::Known(true));
    members.map(|node| node.id).find(|id| !is_up(id))
}
