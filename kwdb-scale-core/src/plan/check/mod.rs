//! The plan checker, which validates any plan independently of the planner.
//!
//! It shares no code with the planner or with the checks of [`assess`](crate::assess), so a mistake there is
//! not repeated here. Each rule is derived separately from KWDB's scaling page or the source that it cites.
//! The few constants are deliberately duplicated, and each rule computes what it needs from the plan and the
//! observation.

mod batches;
mod certify;
mod document;
mod facts;
mod gone;
mod hooks;
mod one_by_one;
mod steps;

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

use super::{Fingerprint, OldDirectory, Plan, Step};
use crate::observation::Observation;
use crate::request::{Goal, Inventory};
use crate::topology::{Address, HostName, NodeClass, NodeId, StartMode};

/// Minimum number of members that must remain when one leaves (KWDB page, "Scale-In Operations").
const FEWEST_MEMBERS: usize = 3;

/// The KWDB page, "Scale-In Operations".
const PAGE_IN: &str = "KWDB page, \"Scale-In Operations\"";
/// The KWDB page, "Scale-Out Operations".
const PAGE_OUT: &str = "KWDB page, \"Scale-Out Operations\"";
/// The KWDB page, "Data Redistribution".
const PAGE_REDISTRIBUTION: &str = "KWDB page, \"Data Redistribution\"";
/// Cited by rules that follow from the doc comments of [`Plan`] and its parts.
const FORMAT: &str = "plan format v1";
/// Cited by rules that follow from the doc comments of [`crate::request`].
const REQUEST: &str = "the request's options";
/// Cited by rules that identify a node by more than its address.
const IDENTITY: &str = "KWDB V3.2.1: ids are never reused, addresses are";
/// Cited by rules that require a node to be empty before it is stopped.
const EMPTY_FIRST: &str = "KWDB page, \"Scale-In Operations\": stop after the replicas are 0";
/// Cited by rules that follow the allocator's `GetNeededReplicas`.
const ALLOCATOR: &str = "KWDB V3.2.1, allocator.go, GetNeededReplicas";

/// A rule that a plan breaks.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Violation {
    /// Stable name of the rule; see [`rules`].
    pub rule: &'static str,
    /// Index of the offending step, from 0, if the violation concerns a single step.
    pub step: Option<usize>,
    /// A one-sentence description that includes the offending values.
    pub message: String,
    /// The origin of the rule.
    pub source: &'static str,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.rule)?;
        if let Some(step) = self.step {
            write!(f, ", step {}", step.saturating_add(1))?;
        }
        write!(f, ": {} ({})", self.message, self.source)
    }
}

/// A rule of the checker.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Rule {
    /// Stable name, such as `stop-after-empty`.
    pub name: &'static str,
    /// The condition that must hold.
    pub says: &'static str,
    /// The origin of the rule: KWDB's scaling page, a KWDB release, or an invariant of this library.
    pub source: &'static str,
    checker: Checker,
}

/// The function that checks a rule.
#[derive(Clone, Copy, Debug)]
enum Checker {
    Plan(fn(&Case<'_>, &mut Report)),
    Facts(fn(&Case<'_>, &Observation, &mut Report)),
}

const fn rule(
    name: &'static str,
    source: &'static str,
    checker: fn(&Case<'_>, &mut Report),
    says: &'static str,
) -> Rule {
    Rule { name, says, source, checker: Checker::Plan(checker) }
}

impl Rule {
    /// Returns `true` if the rule compares the plan with an observation.
    pub fn needs_observation(&self) -> bool {
        matches!(self.checker, Checker::Facts(_))
    }
}

/// Returns all rules, in the order in which they are checked.
pub fn rules() -> impl Iterator<Item = &'static Rule> {
    document::RULES
        .iter()
        .chain(steps::RULES)
        .chain(certify::RULES)
        .chain(gone::RULES)
        .chain(hooks::RULES)
        .chain(one_by_one::RULES)
        .chain(batches::RULES)
        .chain(facts::RULES)
}

/// Checks a plan against every rule, and returns the violations. Without an observation, skips the rules that
/// need one.
///
/// Pure: the same input gives the same violations in the same order.
///
/// ```
/// # use kwdb_scale_core::plan::{Plan, check};
/// fn complain(plan: &Plan) -> bool {
///     let violations = check(plan, None);
///     for violation in &violations {
///         eprintln!("{violation}");
///     }
///     !violations.is_empty()
/// }
/// ```
pub fn check(plan: &Plan, observation: Option<&Observation>) -> Vec<Violation> {
    let case = Case { plan };
    let mut violations = Vec::new();
    for rule in rules() {
        let mut report = Report::default();
        match (rule.checker, observation) {
            (Checker::Plan(checker), _) => checker(&case, &mut report),
            (Checker::Facts(checker), Some(observation)) => checker(&case, observation, &mut report),
            (Checker::Facts(_), None) => {}
        }

        violations.extend(report.found.into_iter().map(|(step, message)| Violation {
            rule: rule.name,
            step,
            message,
            source: rule.source,
        }));
    }
    violations
}

/// The violations of one rule.
#[derive(Default)]
struct Report {
    found: Vec<(Option<usize>, String)>,
}

impl Report {
    fn in_plan(&mut self, message: impl Into<String>) {
        self.found.push((None, message.into()));
    }

    fn in_step(&mut self, step: usize, message: impl Into<String>) {
        self.found.push((Some(step), message.into()));
    }
}

/// The plan to check, with accessors that the rules share.
struct Case<'a> {
    plan: &'a Plan,
}

/// A join step.
struct Joining<'a> {
    index: usize,
    host: &'a HostName,
    address: &'a Address,
    mode: &'a StartMode,
    join: &'a [Address],
}

impl<'a> Case<'a> {
    fn steps(&self) -> impl Iterator<Item = (usize, &'a Step)> {
        self.plan.steps.iter().enumerate()
    }

    fn joins(&self) -> impl Iterator<Item = Joining<'a>> {
        self.steps().filter_map(|(index, step)| match step {
            Step::Join { host, address, mode, join } => Some(Joining { index, host, address, mode, join }),
            _ => None,
        })
    }

    /// Returns the index and the nodes of every mark step, for live and for dead nodes.
    fn marks(&self) -> impl Iterator<Item = (usize, &'a [NodeId])> {
        self.steps().filter_map(|(i, step)| match step {
            Step::Mark { nodes } | Step::MarkGone { nodes } => Some((i, nodes.as_slice())),
            _ => None,
        })
    }

    /// Returns the index, the host and the directories of every step that clears old data.
    fn clears(&self) -> impl Iterator<Item = (usize, &'a HostName, &'a [OldDirectory])> {
        self.steps().filter_map(|(i, step)| match step {
            Step::ClearData { host, directories, .. } => Some((i, host, directories.as_slice())),
            _ => None,
        })
    }

    /// Returns the index and the nodes of every step that waits for live or dead nodes to become empty.
    fn empty_waits(&self) -> impl Iterator<Item = (usize, &'a [NodeId])> {
        self.steps().filter_map(|(i, step)| match step {
            Step::AwaitEmpty { nodes } | Step::AwaitRepair { nodes } => Some((i, nodes.as_slice())),
            _ => None,
        })
    }

    fn stops(&self) -> impl Iterator<Item = (usize, NodeId)> {
        self.steps().filter_map(|(i, step)| match step {
            Step::Stop { node } => Some((i, *node)),
            _ => None,
        })
    }

    fn drains(&self) -> impl Iterator<Item = (usize, NodeId)> {
        self.steps().filter_map(|(i, step)| match step {
            Step::Drain { node } => Some((i, *node)),
            _ => None,
        })
    }

    fn inventory(&self) -> &'a Inventory {
        &self.plan.request.inventory
    }

    fn fingerprint(&self) -> &'a Fingerprint {
        &self.plan.fingerprint
    }

    /// Returns `true` if the request states that the machines of the leaving nodes will not come back.
    fn is_repair(&self) -> bool {
        matches!(self.plan.request.operation, Goal::ScaleInGone { .. } | Goal::ReplaceGone { .. })
    }

    /// Returns `true` if the request replaces nodes one by one, alternating joins and removals.
    fn is_one_by_one(&self) -> bool {
        matches!(self.plan.request.operation, Goal::ReplaceOneByOne { .. } | Goal::ReachOneByOne { .. })
    }

    /// Returns the number of nodes whose mark is taken over. They count as members before the plan.
    fn adopted_count(&self) -> usize {
        if self.plan.request.options.take_over { self.plan.leaving.len() } else { 0 }
    }

    fn removes_as_dead(&self, node: NodeId) -> bool {
        self.is_repair() && self.plan.leaving.iter().any(|leaving| leaving.node == node)
    }

    fn was_leaving(&self, node: NodeId) -> bool {
        self.fingerprint().nodes.get(&node).is_some_and(|node| node.class == NodeClass::Leaving)
    }

    fn leaving_ids(&self) -> BTreeSet<NodeId> {
        self.plan.leaving.iter().map(|l| l.node).collect()
    }

    /// Returns `true` if any part of the plan makes a node leave. In a broken plan, the parts may disagree.
    fn something_leaves(&self) -> bool {
        !self.plan.leaving.is_empty()
            || self.marks().next().is_some()
            || self.empty_waits().next().is_some()
            || self.drains().chain(self.stops()).next().is_some()
    }

    /// Returns the nodes that were live members at planning time, and do not leave.
    fn survivors(&self) -> BTreeSet<NodeId> {
        let leaving = self.leaving_ids();
        let nodes = self.fingerprint().nodes.iter();
        nodes
            .filter(|(id, n)| n.class == NodeClass::Member && !leaving.contains(id))
            .map(|(id, _)| *id)
            .collect()
    }

    fn members_at(&self, address: &Address) -> impl Iterator<Item = NodeId> {
        self.fingerprint()
            .nodes
            .iter()
            .filter(move |(_, n)| n.class == NodeClass::Member && n.is_at(address))
            .map(|(id, _)| *id)
    }
}

/// Returns the number of replicas that KWDB wants for replication factor `factor` and `members` unmarked
/// nodes. With enough members that is the factor. Otherwise it is the largest odd number up to `members`, but
/// at least 3 and at most the factor. For example, factor 5 with four members gives 3.
fn needed_replicas(factor: u32, members: usize) -> usize {
    let factor = usize::try_from(factor).unwrap_or(usize::MAX);
    if members >= factor {
        return factor;
    }
    let odd = if members.is_multiple_of(2) { members.saturating_sub(1) } else { members };
    odd.max(3).min(factor)
}

fn repeated<T: Ord>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
    let mut seen = BTreeSet::new();
    let mut twice = BTreeSet::new();
    for item in items {
        if seen.contains(&item) {
            twice.insert(item);
        } else {
            seen.insert(item);
        }
    }
    twice
}

fn list<T: fmt::Display>(items: impl IntoIterator<Item = T>) -> String {
    let texts: Vec<String> = items.into_iter().map(|i| i.to_string()).collect();
    if texts.is_empty() { "none".to_owned() } else { texts.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needed_replicas_match_kwdbs_allocator() {
        // With enough members, the factor is needed. Otherwise it is the largest odd number up to the number
        // of members, but at least 3.
        for (factor, members, wanted) in [
            (3, 3, 3),
            (3, 7, 3),
            (3, 2, 3),
            (5, 5, 5),
            (5, 4, 3),
            (5, 3, 3),
            (5, 2, 3),
            (7, 6, 5),
            (7, 7, 7),
        ] {
            assert_eq!(needed_replicas(factor, members), wanted, "factor {factor}, members {members}");
        }
        assert_eq!(needed_replicas(1, 0), 1, "never more than the factor");
        assert_eq!(needed_replicas(4, 3), 3, "an even factor follows the same rule");
    }

    #[test]
    fn rule_names_are_unique_and_kebab_case() {
        let names: Vec<&str> = rules().map(|r| r.name).collect();
        assert_eq!(repeated(names.iter()), BTreeSet::new());
        assert!(names.iter().all(|n| n.chars().all(|c| c.is_ascii_lowercase() || c == '-')), "{names:?}");
    }

    #[test]
    fn a_violation_displays_as_one_line() {
        // Steps are counted from 0, but shown from 1.
        let violation = Violation { rule: "stop-once", step: Some(4), message: "m".into(), source: "s" };
        assert_eq!(violation.to_string(), "stop-once, step 5: m (s)");

        let violation = Violation { step: None, ..violation };
        assert_eq!(violation.to_string(), "stop-once: m (s)");
    }
}
