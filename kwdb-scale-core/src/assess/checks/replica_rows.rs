//! Checks that a change cannot spread the loss of a short time-series replica.
//!
//! The lease holder sends each copy. A node that is marked first gives its leases away, so its removal copies
//! good replicas. Any other move can copy the short replica, and then delete a good one.

use std::collections::BTreeSet;

use jiff::SignedDuration;

use super::series::rule_that_keeps_duplicates;
use super::{Problem, balances_series, truncated_list};
use crate::assess::{Change, Context, Remedy};
use crate::comparison::{Comparison, describe_loss, series_ranges};
use crate::fact::Fact;
use crate::health::range_health;
use crate::observation::Observation;
use crate::policy::{DEDUP_RULE, MIN_MEMBERS, TS_REBALANCE};
use crate::request::{Goal, ShortReplicas};
use crate::topology::{NodeClass, NodeId, StartMode, format_node_ids};

const OVERRIDDEN: &str =
    "the refusal is overridden, so this change can delete the last copy of these rows; copy the stores first";

/// Returns `true` if a change can make KWDB copy a time-series range.
pub(crate) fn copies_series(obs: &Observation, change: &Change) -> bool {
    if obs.start_mode() == Fact::Known(StartMode::SingleReplica) {
        return false;
    }

    let leaving = Vec::from_iter(change.remove.iter().filter_map(|id| obs.nodes.get(id)));
    series_ranges(obs).any(|range| !change.add.is_empty() || leaving.iter().any(|node| node.holds(range)))
}

/// Returns the time allowed for comparing the rows of all replicas once. It is urgent if it delays a repair,
/// or the supervision of replicas that are moving already.
pub(crate) fn comparison_budget(is_urgent: bool) -> SignedDuration {
    SignedDuration::from_secs(if is_urgent { 2 } else { 10 })
}

/// Notes how many time-series ranges had the rows of their replicas compared.
pub(super) fn note_extent(cx: &Context<'_>) -> Vec<Problem> {
    let Some(rows) = cx.comparison() else { return Vec::new() };

    let mut text = rows.to_string();
    let is_incomplete = rows.ranges != Some(rows.compared);
    if cx.is_repair() && rows.short.is_empty() && is_incomplete {
        text.push_str(&format!("; if another member has lost power, {}", cure_before_repair(cx)));
    }
    vec![Problem::new(text)]
}

/// Reports time-series replicas that lack rows, because the change could copy them over complete ones.
pub(super) fn find_short_replicas(cx: &Context<'_>) -> Vec<Problem> {
    let Some(rows) = cx.comparison().filter(|rows| !rows.short.is_empty()) else { return Vec::new() };
    let problem = Problem::new(describe_loss(&rows.short))
        .evidence(truncated_list(&rows.short, cx.policy.list_ranges))
        .evidence(doubts(rows));

    if cx.is_repair() {
        return vec![problem.cure(cure_before_repair(cx))];
    }
    if let Some(rule) = rule_that_keeps_duplicates(cx) {
        let cure = format!(
            "{DEDUP_RULE} is {rule}, so the larger replica may have doubled rows instead; if a node has lost power, \
             copy the stores before any change"
        );
        return vec![problem.cure(cure).warn_if(true)];
    }

    let short_nodes = Vec::from_iter(rows.short_nodes());
    let problem = match short_nodes[..] {
        [node] if is_cure(cx, rows, node) => {
            let cure = format!(
                "this change is the cure: it replaces the replicas of {node} with copies of good ones"
            );
            return vec![problem.cure(cure).warn_if(true)];
        }
        _ if ignores_short_replicas(&cx.request.operation) => problem.cure(OVERRIDDEN),
        [node] => with_cure_for_one(problem, cx, rows, node),
        _ => problem.cure(cure_for_several_short_nodes()),
    };

    // In a take-over the replicas move anyway, and a refusal would only leave them without the guard.
    let goal = &cx.request.operation;
    vec![problem.warn_if(goal.takes_over() || ignores_short_replicas(goal))]
}

fn ignores_short_replicas(goal: &Goal) -> bool {
    goal.extra_options().short_replicas == ShortReplicas::Ignore
}

/// Lists the reasons why a comparison of rows may be incomplete or mistaken.
fn doubts(rows: &Comparison) -> Vec<String> {
    let mut lines = Vec::new();
    if rows.ranges != Some(rows.compared) {
        lines.push(
            "not all ranges were compared, so other nodes may be short too: status --rows compares all"
                .to_owned(),
        );
    }
    if rows.short.iter().any(|replica| !replica.is_caught_up) {
        lines.push(
            "the leaders could not be asked whether these replicas are only behind: if a node has just started, \
             compare again later"
                .to_owned(),
        );
    }
    lines
}

/// Returns `true` if only `node` leaves, and no short replica is copied before it is marked.
fn is_cure(cx: &Context<'_>, rows: &Comparison, node: NodeId) -> bool {
    let joins = cx.change.add.len();
    let are_joins_safe = !balances_series(cx.obs, cx.request) && !joins_add_replicas(cx, rows, joins);
    cx.change.remove == [node] && (joins == 0 || are_joins_safe)
}

/// Returns `true` if more members make KWDB add replicas to a short range. No setting prevents that.
fn joins_add_replicas(cx: &Context<'_>, rows: &Comparison, joins: usize) -> bool {
    let health = range_health(cx.obs, cx.obs.counted_members() + joins, &BTreeSet::new());
    let mut growing = health.known().into_iter().flat_map(|health| &health.under_replicated);
    growing.any(|growing| rows.short.iter().any(|replica| replica.range == growing.range))
}

/// Adds the cure for the case that only `node` has replicas that lack rows.
fn with_cure_for_one(problem: Problem, cx: &Context<'_>, rows: &Comparison, node: NodeId) -> Problem {
    if cx.obs.of_class(NodeClass::Dead).next().is_some() {
        return problem.cure(
            "start the members that are down, because they may have the best copy; then compare again",
        );
    }
    if cx.obs.nodes.get(&node).is_some_and(|node| node.class == NodeClass::Leaving) {
        return problem.cure(format!("finish the removal of {node}, and then compare again"));
    }

    let mut ways = Vec::new();
    let mut remedies = Vec::new();
    if cx.obs.members().len() > MIN_MEMBERS {
        ways.push(format!("plan `scale-in {}`", node.0));
        remedies.push(Remedy::RemoveShort(node));
    }
    // If a range with a short replica would get more replicas in a cluster with one more member, KWDB could
    // copy the short one. Its node must then be down before the new one joins.
    let new_hosts = 1;
    if joins_add_replicas(cx, rows, new_hosts) {
        ways.push(format!("end its process with kill -9, and plan `replace {} --with HOST --gone`", node.0));
    } else {
        ways.push(format!("plan `replace {} --with HOST --redistribution off-during`", node.0));
        remedies.push(Remedy::ReplaceShort(node));
    }

    let cure = format!(
        "remove {node} first, because any other move can copy its replicas over good ones: {}",
        ways.join(", or ")
    );
    problem.cure(cure).remedies(remedies)
}

fn cure_for_several_short_nodes() -> String {
    format!(
        "no cure is known for several nodes; SET CLUSTER SETTING {TS_REBALANCE} = false; then stop each member in turn \
         and copy its store, because an export reads only the lease holders; to accept that a change can delete the \
         last copy of these rows, add --short-replicas ignore"
    )
}

fn cure_before_repair(cx: &Context<'_>) -> String {
    format!(
        "the repair can copy replicas that lack rows, and {} may have the best copy, so start it instead if you can; once \
         it is marked, leave it off and keep its disks",
        format_node_ids(&cx.change.remove)
    )
}
