//! Rules on the steps that run hooks.

use std::ops::Range;

use super::{Case, REQUEST, Report, Rule, rule};
use crate::hook::Hook;
use crate::plan::Step;
use crate::request::NodeRef;

pub(super) const RULES: &[Rule] = &[rule(
    "hooks-as-asked",
    REQUEST,
    check_hooks_as_asked,
    "each requested hook runs once for each node: `joined` after the join, `leaving` before the drain and \
     the stop, `removed` after the removal",
)];

/// Checks that each requested hook runs once for each node, at the right place, and that no other hook runs.
fn check_hooks_as_asked(case: &Case<'_>, report: &mut Report) {
    let mut due = due_hooks(case);
    for (index, step) in case.steps() {
        let Step::Hook { hook, node } = step else { continue };
        let found =
            due.iter().position(|due| due.hook == *hook && due.node == *node && due.steps.contains(&index));
        if let Some(found) = found {
            due.remove(found);
        } else {
            report.in_step(index, format!("the {hook} hook for {node} is not due here"));
        }
    }

    for DueHook { hook, node, .. } in due {
        report.in_plan(format!("the {hook} hook for {node} does not run when it is due"));
    }
}

/// A hook that must run once for a node.
struct DueHook {
    hook: Hook,
    node: NodeRef,
    /// The indices at which its step may be.
    steps: Range<usize>,
}

/// Lists the requested hooks of each joining and leaving node, with the steps between which they must run.
fn due_hooks(case: &Case<'_>) -> Vec<DueHook> {
    let end = case.plan.steps.len();
    let mut due = Vec::new();
    for join in case.joins() {
        due.push(DueHook { hook: Hook::Joined, node: join.host.into(), steps: join.index..end });
    }

    for node in case.leaving_ids() {
        let marked = case.marks().find(|(_, nodes)| nodes.contains(&node)).map(|(index, _)| index);
        let empty = case.empty_waits().find(|(_, nodes)| nodes.contains(&node)).map(|(index, _)| index);
        let stopped = case.stops().find(|(_, stopped)| *stopped == node).map(|(index, _)| index);
        let shutdown =
            case.drains().chain(case.stops()).filter(|(_, it)| *it == node).map(|(index, _)| index).min();

        // For a live node, `leaving` runs once it is empty, and `removed` once it is stopped. A dead node is
        // never stopped, so `leaving` runs once it is marked, and `removed` once it is empty.
        let leaving_from = if case.is_repair() { marked } else { empty };
        if let Some(from) = leaving_from {
            let until = shutdown.unwrap_or(end);
            due.push(DueHook { hook: Hook::Leaving, node: node.into(), steps: from..until });
        }

        let removed_from = if case.is_repair() { empty } else { stopped };
        if let Some(from) = removed_from {
            due.push(DueHook { hook: Hook::Removed, node: node.into(), steps: from..end });
        }
    }

    let requested = &case.plan.request.options.hooks;
    due.retain(|due| requested.contains(&due.hook));
    due
}
