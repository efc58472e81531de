//! Rules on the steps that run hooks.

use super::{Case, REQUEST, Report, Rule, rule};
use crate::hook::Hook;
use crate::plan::Step;
use crate::request::NodeRef;

pub(super) const RULES: &[Rule] = &[rule(
    "hooks-as-asked",
    REQUEST,
    check_hooks_as_asked,
    "each requested hook runs once for each node: `joined` after the join, `leaving` before the drain and the stop, `removed` after the removal",
)];

fn check_hooks_as_asked(case: &Case<'_>, report: &mut Report) {
    // Each hook that is due, with the steps between which it must run.
    let end = case.plan.steps.len();
    let mut due =
        Vec::from_iter(case.joins().map(|join| (Hook::Joined, NodeRef::from(join.host), join.index..end)));
    for node in case.leaving_ids() {
        let marked = case.marks().find(|(_, nodes)| nodes.contains(&node)).map(|(index, _)| index);
        let empty = case.empty_waits().find(|(_, nodes)| nodes.contains(&node)).map(|(index, _)| index);
        let stopped = case.stops().find(|(_, stopped)| *stopped == node).map(|(index, _)| index);
        let touched =
            case.drains().chain(case.stops()).filter(|(_, it)| *it == node).map(|(index, _)| index).min();
        let (leaves, removed) = if case.is_gone() { (marked, empty) } else { (empty, stopped) };
        due.extend(leaves.map(|after| (Hook::Leaving, node.into(), after..touched.unwrap_or(end))));
        due.extend(removed.map(|after| (Hook::Removed, node.into(), after..end)));
    }
    let asked = case.plan.request.operation.extra_options().hooks;
    due.retain(|(hook, ..)| asked.contains(hook));
    for (index, step) in case.steps() {
        let Step::Hook { hook, node } = step else { continue };
        match due.iter().position(|due| (&due.0, &due.1) == (hook, node) && due.2.contains(&index)) {
            Some(found) => drop(due.remove(found)),
            None => report.in_step(index, format!("the {hook} hook for {node} is not due here")),
        }
    }
    for (hook, node, _) in due {
        report.in_plan(format!("the {hook} hook for {node} does not run when it is due"));
    }
}
