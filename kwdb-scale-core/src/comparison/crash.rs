//! The members that went down while their rows were counted, and what a person can do about them.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::{live_voters, series_ranges};
use crate::fact::Fact;
use crate::observation::Observation;
use crate::rows::RangeRow;
use crate::topology::release::Feature;
use crate::topology::{NodeClass, NodeId};
use crate::util::time::later;
use crate::warning::{Warning, WarningKind};

/// After this time, the liveness of a process that has ended has expired, and gossip knows of its successor.
const UNTIL_CRASH_SHOWS: SignedDuration = SignedDuration::from_secs(60);

/// A member that went down or restarted while its rows were counted, and had not drained. Its time-series files
/// are probably damaged, so that each further count crashes it again, and so does each copy that it sends.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Crash {
    /// The member.
    pub node: NodeId,
    /// `true` if every range keeps its quorum while the crashed members stay off.
    pub may_stay_off: bool,
    /// `true` if each of its time-series ranges has another live voter, which has not crashed.
    pub has_other_holders: bool,
    /// The start time of the process that was counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Timestamp>,
    /// `true` if KWDB counts rows by itself too, so that our count need not be the cause.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub does_server_count: bool,
}

impl Crash {
    /// Describes the crashes of `nodes`, by an observation in which they are up.
    pub fn of_all(obs: &Observation, nodes: &[NodeId]) -> Vec<Self> {
        let count_others =
            |range: &RangeRow| live_voters(obs, range).iter().filter(|voter| !nodes.contains(voter)).count();
        let mut ranges = obs.ranges.known().into_iter().flatten();
        let may_stay_off = ranges.all(|range| count_others(range) > range.replicas.len() / 2);

        let does_server_count = obs.capabilities().has(Feature::CountingQueues);

        let mut crashes = Vec::new();
        for node in nodes.iter().filter_map(|node| obs.nodes.get(node)) {
            let mut held = series_ranges(obs).filter(|range| node.holds(range));
            let has_other_holders = held.all(|range| count_others(range) > 0);
            let started_at = node.started_at.known().copied();
            crashes.push(Self {
                node: node.id,
                may_stay_off,
                has_other_holders,
                started_at,
                does_server_count,
            });
        }
        crashes
    }

    /// Returns `false` if the node is removed, or if the process that was counted is live again, so that it was only
    /// frozen or cut off. `seen_at` is the time of the count's end.
    pub fn stands(&self, obs: &Observation, seen_at: Timestamp, now: Timestamp) -> bool {
        let Some(node) = obs.nodes.get(&self.node) else { return true };
        let has_outlived_count = now >= later(seen_at, UNTIL_CRASH_SHOWS)
            && node.is_healthy() == Fact::Known(true)
            && self.started_at.is_some_and(|counted| node.started_at == Fact::Known(counted));
        node.class != NodeClass::Removed && !has_outlived_count
    }

    /// Says what has happened, for a person.
    pub fn describe(&self) -> String {
        let mut text = format!(
            "{} went down while its rows were counted; if its time-series files are damaged, each count and each \
             copy crashes it",
            self.node
        );
        if self.does_server_count {
            text.push_str("; KWDB counts rows by itself too, so it may crash without any count of ours");
        }
        text
    }

    /// Says what a person should do with the node.
    pub fn cure(&self) -> String {
        let mut cure = String::from(if self.may_stay_off {
            "read logs/errlog.log and logs/TsEngine.log in its store; you may leave it off and replace it with --gone, and keep its store"
        } else {
            "a quorum needs it, so start it again; then read logs/errlog.log and logs/TsEngine.log in its store"
        });

        cure.push_str(if self.has_other_holders {
            "; only if that log shows damage, and after you have copied the store, you may start it without its \
             time-series rows, but never all holders of a range"
        } else {
            "; it has the last live copy of some ranges, so copy the store, and change nothing in it"
        });
        cure.push_str(" (\"A node keeps crashing\" in docs/power-cuts.md)");
        cure + "; if it went down for another reason, such as its network, it only needs to be up again"
    }

    pub(crate) fn warning(&self) -> Warning {
        let text = format!("{}; {}", self.describe(), self.cure());
        Warning::new(WarningKind::CountCrashed, text).with_node(self.node)
    }
}
