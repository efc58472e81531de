//! Ranges that have more voters than they will need, because nodes are marked as decommissioning.
//!
//! The allocator requires fewer replicas in a smaller cluster. With a replication factor of 5, it requires
//! three as soon as only four unmarked nodes are left. A node failure is especially dangerous while a range
//! drops replicas, because KWDB removes only replicas that it knows to be live, and keeps the one on the
//! failed node.

use jiff::SignedDuration;
use serde::{Deserialize, Serialize};

use crate::fact::Fact;
use crate::observation::Observation;
use crate::observation::health::needed;
use crate::observation::zone::ZoneSet;
use crate::rows::RangeKind;
use crate::topology::{NodeClass, RangeId, StartMode, StoreId};
use crate::words::about;

/// A range that has more voters than it will need.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ShrinkingRange {
    /// The range.
    pub range: RangeId,
    /// Relational or time-series.
    pub kind: RangeKind,
    /// The stores of its voters.
    pub voters: Vec<StoreId>,
    /// How many voters it will need.
    pub need: u32,
}

/// The effect of marked nodes on the required number of replicas.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Shrinking {
    /// `true` if the ranges of some zone need fewer voters than they would without the marks.
    pub concerns_a_zone: bool,
    /// The ranges that have not dropped their surplus voters yet.
    pub ranges: Vec<ShrinkingRange>,
}

/// Returns a text, such as "up to 20 minutes, because …", for the time that ranges take to drop their surplus
/// replicas. `kinds` has one entry for each range. `is_hurried` is `true` if they can be nudged.
pub(crate) fn time_to_shrink(kinds: impl Iterator<Item = RangeKind>, is_hurried: bool) -> String {
    /// Measured on KWDB V3.2.1, with all nodes sharing two cores.
    const RANGES_A_SECOND: i64 = 5;

    let mut count = 0;
    let mut has_series = false;
    for kind in kinds {
        count += 1;
        has_series |= kind != RangeKind::Relational;
    }

    if !is_hurried {
        "up to 20 minutes, because they wait for KWDB's scanner".to_owned()
    } else if has_series {
        "up to 20 minutes, because time-series ranges may have to wait for KWDB's scanner".to_owned()
    } else {
        about(SignedDuration::from_secs(count / RANGES_A_SECOND))
    }
}

/// Finds the ranges that have more replicas, not counting learners, than they need now that nodes are marked.
/// For example, marking one of five members lowers the need of a range from 5 replicas to 3.
///
/// Ranges that are over-replicated for another reason, such as a lowered replication factor, are not
/// included. Removed nodes are ignored, because they lowered the required number long ago. The result is
/// unknown if the ranges, zones or marks are.
///
/// ```
/// # use kwdb_scale_core::{fact::Fact, observation::{Observation, shrinking::shrinking}};
/// /// Returns `true` if the decommission must be monitored.
/// fn wants_a_watch(observation: &Observation) -> bool {
///     !matches!(shrinking(observation), Fact::Known(found) if found.ranges.is_empty())
/// }
/// ```
pub fn shrinking(obs: &Observation) -> Fact<Shrinking> {
    shrinking_from(obs, obs.counted_members() + obs.of_class(NodeClass::Leaving).count())
}

/// Finds the ranges that must drop replicas because the cluster, which had `before` members, now has fewer.
/// For example, a range with replication factor 5 needs 5 replicas with five members, but only 3 once one of
/// them is marked.
pub(crate) fn shrinking_from(obs: &Observation, before: usize) -> Fact<Shrinking> {
    if let Fact::Unknown(why) = &obs.membership {
        return Fact::unknown(format!("which nodes are marked: {why}"));
    }
    if let Some(node) = obs.nodes.values().find(|n| n.decommissioning.known().is_none()) {
        return Fact::unknown(format!("whether {} is marked", node.id));
    }
    let (ranges, rows) = match (&obs.ranges, &obs.zones) {
        (Fact::Known(ranges), Fact::Known(zones)) => (ranges, zones),
        (Fact::Unknown(why), _) => return Fact::unknown(format!("ranges: {why}")),
        (_, Fact::Unknown(why)) => return Fact::unknown(format!("zones: {why}")),
    };

    let mut found = Shrinking::default();
    if obs.start_mode().known() == Some(&StartMode::SingleReplica) {
        return Fact::Known(found);
    }

    let after = obs.counted_members();
    let needs_fewer = |factor: u32| needed(factor, after) < needed(factor, before);
    let zones = ZoneSet::build(rows);
    found.concerns_a_zone =
        zones.iter().any(|zone| zone.num_replicas.known().is_some_and(|n| needs_fewer(*n)));
    if !found.concerns_a_zone {
        return Fact::Known(found);
    }

    for range in ranges {
        let factor = match zones.candidates(range) {
            // Of the zone configurations that may apply to the range, the highest replication factor counts.
            Fact::Known(zone) => zone.max,
            Fact::Unknown(why) => return Fact::unknown(format!("zones: {why}")),
        };
        let need = needed(factor, after);
        if needs_fewer(factor) && range.replicas.len() > usize::try_from(need).unwrap_or(usize::MAX) {
            found.ranges.push(ShrinkingRange {
                range: range.range_id,
                kind: range.kind,
                voters: range.replicas.clone(),
                need,
            });
        }
    }
    Fact::Known(found)
}
