//! Limits how many nodes join or leave together.
//!
//! A copy of a time-series range can arrive short. It does no lasting harm while the range keeps a replica that has
//! been counted, and an operation counts between its batches. So a batch has fewer nodes than such a range has
//! replicas.

use std::num::NonZeroU32;

use crate::assess::{Membership, copies_series};
use crate::comparison::series_ranges;
use crate::observation::Observation;
use crate::request::Request;

/// The name of the check, and of the risk, that too many nodes join or leave together.
pub(crate) const AT_ONCE_CHECK: &str = "nodes-at-once";

/// The number of members that confirm that a leaving node is empty.
const WITNESSES: usize = 2;

/// Returns how many nodes may join or leave together, if `change` has more than that.
pub(super) fn exceeded_limit(obs: &Observation, change: &Membership) -> Option<usize> {
    if !copies_series(obs, change) {
        return None;
    }

    // A single replica cannot be compared with anything.
    let fewest_replicas = series_ranges(obs).map(|range| range.replicas.len()).filter(|n| *n > 1).min()?;
    let limit = fewest_replicas - 1;
    (change.add.len().max(change.remove.len()) > limit).then_some(limit)
}

/// Returns the size of the batches into which the planner splits `change`, if it does.
pub(crate) fn most_at_once(obs: &Observation, request: &Request, change: &Membership) -> Option<usize> {
    // A repair must not wait, and the nodes of a take-over are marked already.
    if request.operation.is_repair() || request.takes_over() || request.accepts(AT_ONCE_CHECK) {
        return None;
    }
    exceeded_limit(obs, change)
}

/// Returns a request for the same `change` whose nodes leave in batches that are small enough. Returns `None` if
/// `request` needs no such change.
pub(super) fn in_batches(obs: &Observation, request: &Request, change: &Membership) -> Option<Request> {
    let limit = most_at_once(obs, request, change)?;
    let asked = request.at_a_time(change.remove.len());
    let needs_rounds =
        change.add.len().min(change.remove.len()) > limit && !request.operation.is_one_by_one();
    if asked <= limit && !needs_rounds {
        return None;
    }

    let mut batched = request.clone();
    let mut size = asked.min(limit);
    if needs_rounds {
        batched.operation = request.operation.one_by_one();
        // The first round relies on the old members that it leaves.
        size = size.min(obs.members().len().saturating_sub(WITNESSES)).max(1);
    }
    batched.options.batch = u32::try_from(size).ok().and_then(NonZeroU32::new);
    Some(batched)
}
