//! Finds the time from which no member can add a replica to a marked node.
//!
//! A lease holder chooses a receiver by its own view of the marks. A choice that it made before it saw them shows as
//! a learner soon afterwards, and every count includes learners.

use jiff::Timestamp;

use crate::execute::event::Look;
use crate::execute::state::State;
use crate::execute::state::work::Removal;
use crate::execute::steps::vocabulary::verdict::Ctx;
use crate::execute::steps::vocabulary::view::gateway_views;
use crate::fact::Fact;
use crate::rows::Query;
use crate::topology::NodeId;
use crate::util::time::later;

/// Asks the members that have not shown the marks yet. One that stays silent is soon given up, because it would
/// delay every poll.
pub(in crate::execute) fn add_queries(state: &State, work: &Removal, at: Timestamp, look: &mut Look) {
    let given_up_at = state.timers.entered().map(|entered| later(entered, state.policy().sampling_time()));
    if given_up_at.is_some_and(|time| at > time) {
        return;
    }

    for member in
        state.gateways_past_backoff(at).filter(|member| !work.marks_shown.contains_key(&member.node))
    {
        look.add(&member.sql_address, Query::Liveness);
    }
}

pub(in crate::execute) fn observe(ctx: &Ctx<'_>, work: &mut Removal, nodes: &[NodeId]) {
    let members = ctx.state.members();
    for view in gateway_views(ctx.looked) {
        let Some(member) = members.iter().find(|member| member.sql_address == *view.gateway) else {
            continue;
        };
        let Some((_, now)) = view.liveness() else { continue };

        let is_marked =
            |node: &NodeId| view.liveness_of(*node).is_some_and(|(row, _)| row.decommissioning == Some(true));
        if nodes.iter().all(is_marked) {
            work.marks_shown.entry(member.node).or_insert(now);
        } else {
            work.marks_shown.remove(&member.node);
        }
    }
}

/// Returns the servers' time from which a count of zero stays zero. Returns `None` unless every member has shown
/// the marks.
pub(in crate::execute) fn final_from(ctx: &Ctx<'_>, work: &Removal) -> Option<Timestamp> {
    let members = ctx.obs.nodes.values().filter(|node| node.decommissioning != Fact::Known(true));
    let shown_since: Option<Vec<Timestamp>> =
        members.map(|node| work.marks_shown.get(&node.id).copied()).collect();
    Some(later(shown_since?.into_iter().max()?, ctx.state.policy().sampling_time()))
}
