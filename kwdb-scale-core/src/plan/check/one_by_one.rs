//! Rules on plans that replace nodes one by one.

use std::collections::BTreeSet;

use super::{Case, Report, Rule, list, rule};
use crate::plan::Step;
use crate::request::Finish;
use crate::topology::{Address, NodeId};

/// Cited by the rules that keep the cluster from shrinking during the replacement.
const SIZE: &str = "design: the cluster grows by one batch at most, and never gets smaller on the way";

pub(super) const RULES: &[Rule] = &[
    rule(
        "one-by-one-size",
        SIZE,
        check_one_by_one_size,
        "one by one the members are never fewer than before or after, and never more by more than \
         leave at a time",
    ),
    rule(
        "one-by-one-order",
        SIZE,
        check_one_by_one_order,
        "one by one a host joins after the nodes marked before it have left",
    ),
];

/// Checks that a one-by-one replacement keeps the number of members between those before and after the plan,
/// or at most one batch above. For example, replacing three members one at a time allows only 3 or 4.
fn check_one_by_one_size(case: &Case<'_>, report: &mut Report) {
    if !case.is_one_by_one() {
        return;
    }

    let before = case.plan.members_before;
    let after = case.plan.members_after;
    let spare = case.plan.request.at_a_time(case.plan.leaving.len());

    let mut joined = 0;
    let mut left = 0;
    for (index, step) in case.steps() {
        match step {
            Step::Join { .. } => joined += 1,
            // A node that was left drained is not in `members_before`, so do not subtract it.
            Step::Mark { nodes } => left += nodes.iter().filter(|node| !case.was_leaving(**node)).count(),
            _ => continue,
        }

        let members = (before + joined).saturating_sub(left);
        if members < before.min(after) || members > before.max(after) + spare {
            report.in_step(
                index,
                format!("{members} members, {before} before and {after} after, {spare} at a time"),
            );
        }
    }
}

/// Checks that a host joins only after the nodes that were marked before it have left.
fn check_one_by_one_order(case: &Case<'_>, report: &mut Report) {
    if !case.is_one_by_one() {
        return;
    }

    for join in case.joins() {
        let marked = case.marks().filter(|(i, _)| *i < join.index).flat_map(|(_, nodes)| nodes);
        let still_leaving: Vec<&NodeId> =
            marked.filter(|node| !has_left_before(case, **node, join.index)).collect();
        if !still_leaving.is_empty() {
            report
                .in_step(join.index, format!("host {} joins while {} leave", join.host, list(still_leaving)));
        }
    }
}

/// Returns `true` if the steps before `index` empty a node and, if that is requested, stop it.
fn has_left_before(case: &Case<'_>, node: NodeId, index: usize) -> bool {
    let is_empty = case.empty_waits().any(|(wait, nodes)| wait < index && nodes.contains(&node));
    let must_stop = case.plan.request.options.finish == Finish::Stop;
    is_empty && (!must_stop || case.stops().any(|(stop, stopped)| stop < index && stopped == node))
}

impl Case<'_> {
    /// Returns the nodes that are marked by the step at `index`, or before it.
    pub(super) fn marked_up_to(&self, index: usize) -> BTreeSet<NodeId> {
        self.marks().filter(|(i, _)| *i <= index).flat_map(|(_, nodes)| nodes.iter().copied()).collect()
    }

    /// Returns the nodes that have left when the step at `index` begins, or leave next.
    pub(super) fn left_or_leaving_next(&self, index: usize) -> BTreeSet<NodeId> {
        let next = self.marks().map(|(i, _)| i).find(|i| *i >= index);
        self.marked_up_to(next.unwrap_or(index))
    }

    /// Returns the lowest number of gateways that any step has. A one-by-one replacement omits the nodes that
    /// leave next, and adds the new nodes.
    pub(super) fn fewest_gateways(&self) -> usize {
        let planned = self.plan.gateways.len();
        if !self.is_one_by_one() {
            return planned;
        }

        let joins = self.joins().map(|join| join.index);
        let marks = self.marks().map(|(index, _)| index);
        joins.chain(marks).map(|index| self.count_gateways_at(index)).fold(planned, usize::min)
    }

    fn count_gateways_at(&self, index: usize) -> usize {
        let left = self.left_or_leaving_next(index);
        let remaining = self.plan.gateways.iter().filter(|gateway| !left.contains(&gateway.node)).count();
        let joined = self.joins().filter(|join| join.index < index).count();
        remaining + joined
    }

    /// Returns `true` if `address` may be in the join list at step `index` of a one-by-one replacement: it
    /// belongs to a node that joined earlier, or to a member that does not leave next.
    pub(super) fn may_join_through(&self, index: usize, address: &Address) -> bool {
        let left = self.left_or_leaving_next(index);
        self.joins().any(|join| join.index < index && join.address == address)
            || self.members_at(address).any(|id| !left.contains(&id))
    }
}
