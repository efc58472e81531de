//! The checks that run before a membership change. They report refusals, warnings and information.
//!
//! [`resolve`] turns a request into a [`Membership`] of membership, and [`assess_with`] runs every [`Check`] of
//! the [`catalogue`] on it. Both are pure: the same observation, request and policy give the same findings in
//! the same order.

mod batches;
mod candidate;
mod checks;
mod choice;
mod context;
pub mod details;
mod disks;
mod finding;
mod flow;
mod layout;
mod remedy;
mod resolve;
mod risk;
mod rounds;
pub mod safety;
pub(crate) mod streams;
mod unaware;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

pub(crate) use batches::{AT_ONCE_CHECK, most_at_once};
use checks::Subject;
pub use checks::copies_series;
pub use checks::survives_loss_of_a_zone;
pub use checks::{Check, FALSE_NULLS_CHECK, catalogue, risks};
pub(crate) use checks::{
    FlagConflict, Input, MAY_RESTART_CHECKS, OldDataOf, REBALANCE_LIMIT, SERIES_DISK_CHECKS, UNKNOWN_JOBS,
    When, advise_longer_counts, advise_rewrite, balances_series, describe_unknown_jobs, enables_unit,
    flag_conflicts, ignores_streams, is_foreign, is_installed_by, models, switches_rebalance_off,
    switches_repair_on, time_budget_for_higher_rate,
};
pub use choice::Choice;
pub(crate) use context::Context;
pub(crate) use disks::{Disk, Disks, SeriesDisk, is_never_measured, store_disks, without_reserved_blocks};
pub use finding::{Finding, Retry, Severity};
pub(crate) use flow::{Data, Flow, Load, Members, count_factors, table_factors};
pub(crate) use layout::{Factors, Layout, Member};
pub use remedy::Remedy;
pub use resolve::{for_observation, resolve};
pub use risk::{NotAcceptable, Risk};
use rounds::RoundFindings;
pub(crate) use rounds::{Round, leaving_first, rounds};
pub(crate) use unaware::{lowers_dead_time, mark_lowers_need, may_wait_for_new_node};

use crate::assess::details::Details;
use crate::comparison::Comparison;
use crate::observation::{Mismatch, Observation};
use crate::policy::Policy;
use crate::request::{Goal, NodeRef, Request};
use crate::topology::{HostName, NodeClass, NodeId, format_node_ids};

/// The kind of a membership change.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationKind {
    /// The members already match the request.
    Nothing,
    /// Nodes join, none leaves.
    Out,
    /// Nodes leave, none joins.
    In,
    /// Nodes join, then others leave.
    Replace,
}

impl fmt::Display for OperationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nothing => "nothing to do",
            Self::Out => "scale-out",
            Self::In => "scale-in",
            Self::Replace => "replace",
        })
    }
}

/// The hosts that join and the nodes that leave, resolved from a request and an observation.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Membership {
    /// The kind, derived from `add` and `remove`.
    pub kind: OperationKind,
    /// Hosts on which nodes are started, in the order of joining.
    pub add: Vec<HostName>,
    /// Nodes that leave, lowest id first.
    pub remove: Vec<NodeId>,
}

impl Membership {
    /// Creates a change and derives its kind.
    pub fn new(add: Vec<HostName>, mut remove: Vec<NodeId>) -> Self {
        remove.sort_unstable();
        let kind = match (add.is_empty(), remove.is_empty()) {
            (true, true) => OperationKind::Nothing,
            (false, true) => OperationKind::Out,
            (true, false) => OperationKind::In,
            (false, false) => OperationKind::Replace,
        };
        Self { kind, add, remove }
    }

    /// Takes the hosts and the node ids of a goal that is part of a plan, and so was resolved already.
    fn as_named(goal: &Goal) -> Self {
        let ids = goal.leaving().iter().filter_map(|node| match node {
            NodeRef::Id(id) => Some(*id),
            NodeRef::Host(_) => None,
        });
        Self::new(goal.joining().to_vec(), ids.collect())
    }

    /// Describes the change briefly, such as `scale-in of n5 (node 6)`. `name` formats a node.
    pub fn summary(&self, name: impl FnMut(&NodeId) -> String) -> String {
        let leaving = self.remove.iter().map(name).collect::<Vec<_>>().join(", ");
        let joining = self.add.iter().map(HostName::as_str).collect::<Vec<_>>().join(", ");
        match self.kind {
            OperationKind::Nothing => self.kind.to_string(),
            OperationKind::Out => format!("scale-out by {joining}"),
            OperationKind::In => format!("scale-in of {leaving}"),
            OperationKind::Replace => format!("replacement of {leaving} by {joining}"),
        }
    }
}

/// The findings of all checks for a change.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Assessment {
    /// The change.
    pub change: Membership,
    /// Permanent refusals first, then other refusals, warnings and information. Each group is in the order of
    /// the catalogue.
    pub findings: Vec<Finding>,
    /// The comparison of the rows of time-series replicas. `None` if the change copies none, or another check
    /// refuses it. It is not serialized.
    #[serde(skip)]
    pub rows: Option<Comparison>,
    /// The value for `kv.queue.process.guaranteed_time_budget` that keeps the requested rate from shortening
    /// the timeouts of copies.
    #[serde(skip)]
    pub(crate) time_budget: Option<String>,
}

impl Assessment {
    /// Returns `true` if any check refuses the change.
    pub fn refused(&self) -> bool {
        self.refusals().next().is_some()
    }

    /// Returns the refusals.
    pub fn refusals(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|f| f.severity == Severity::Refuse)
    }

    /// Returns the highest severity for each check that has a finding.
    pub fn verdicts(&self) -> BTreeMap<String, Severity> {
        let mut verdicts: BTreeMap<String, Severity> = BTreeMap::new();
        for finding in &self.findings {
            let worst = verdicts.entry(finding.check.clone()).or_insert(finding.severity);
            *worst = (*worst).max(finding.severity);
        }
        verdicts
    }
}

/// Resolves the request, and runs every check that applies to the resulting change.
pub fn assess_with(obs: &Observation, details: &Details, request: &Request, policy: &Policy) -> Assessment {
    run_checks(When::Plan, obs, details, request, policy)
}

/// Runs only the checks that compare [`Details::configuration`] and the caller's journals with the cluster.
/// They need no facts about hosts.
pub fn check_configuration(obs: &Observation, details: &Details, request: &Request) -> Vec<Finding> {
    run_checks(When::Status, obs, details, request, &Policy::default()).findings
}

/// Turns the warnings of the `refused` checks into refusals, and puts the most severe findings first.
pub fn refuse_warnings(findings: &mut [Finding], refused: &[String]) {
    for finding in findings.iter_mut() {
        if finding.severity == Severity::Warn && refused.contains(&finding.check) {
            finding.severity = Severity::Refuse;
        }
    }
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
}

pub(crate) fn run_checks(
    when: When,
    obs: &Observation,
    details: &Details,
    request: &Request,
    policy: &Policy,
) -> Assessment {
    // A plan keeps its batches, even if an earlier release has made them too large.
    let request = match when {
        When::Plan => for_observation(request, obs),
        _ => resolve::as_repair_if_needed(request, obs),
    };
    let request = &*request;
    let mismatches = Mismatch::find_all(obs, &request.inventory);
    let obs = &*obs.without_other_machines(&mismatches);

    let (mut change, mut all) = match when {
        // Skip resolving the request: the host may have the address of a dead node that the operation
        // replaces.
        When::Installed => (Membership::new(request.operation.joining().to_vec(), Vec::new()), Vec::new()),
        When::Copy => (Membership::as_named(&request.operation), Vec::new()),
        _ => resolve::resolve_with_details(obs, details, request),
    };
    // A plan keeps its order, even if an earlier release has made it.
    if when == When::Plan && request.operation.is_one_by_one() {
        rounds::pair_by_locality(obs, request, &mut change);
    }

    let due = catalogue().iter().filter(|check| check.runs(when));
    // Findings about the request itself, such as an unknown host, carry the name of a check too. Drop them if
    // that check is not due.
    all.retain(|finding| due.clone().any(|check| check.name == finding.check));

    let mut context = Context::new(obs, details, request, policy, &change);
    context.mismatches = mismatches;
    let is_resolved = all.iter().all(|finding| finding.severity != Severity::Refuse);
    let mut of_rounds = RoundFindings::of(when, &context);
    for mut finding in due.flat_map(|check| of_rounds.add_to(check, run_check(check, &context))) {
        // Without a mistyped host, the checks see another change than the caller wants. And a single-replica
        // cluster refuses every replacement.
        if !is_resolved || context.single_replica() {
            finding.remedies.retain(|remedy| !remedy.rewrites_request());
        }
        all.push(finding);
    }

    if matches!(when, When::Plan | When::Start) {
        offer_repair_without_hosts(when, &context, &mut all);
    }

    // The most severe come first, and among refusals the permanent ones.
    all.sort_by_key(|f| (std::cmp::Reverse(f.severity), f.retry != Some(Retry::Never)));

    let time_budget = checks::time_budget(&context);
    let rows = context.comparison().cloned();
    Assessment { change, findings: all, rows, time_budget }
}

/// If the replacement of gone nodes is refused, but merely removing them would pass the checks, adds that as
/// a second cure to each refusal in `all`.
fn offer_repair_without_hosts(when: When, cx: &Context<'_>, all: &mut [Finding]) {
    let is_refusal = |finding: &Finding| finding.severity == Severity::Refuse;
    let has_hosts = !cx.request.operation.joining().is_empty();
    let replaces_gone_nodes = cx.is_repair() && has_hosts && !cx.leaving.is_empty();
    if !replaces_gone_nodes || !all.iter().any(is_refusal) {
        return;
    }

    let dead = &cx.change.remove;
    let goal = Goal::ScaleInGone { nodes: dead.iter().copied().map(NodeRef::Id).collect() };
    let request = cx.request.with_goal(goal);
    if run_checks(when, cx.obs, cx.details, &request, cx.policy).refused() {
        return;
    }

    let other =
        format!("to repair now, scale {} in with --gone, and add a host later", format_node_ids(dead));
    for finding in all.iter_mut().filter(|finding| is_refusal(finding)) {
        let cure = match &finding.cure {
            Some(cure) => format!("{cure}; or, {other}"),
            None => other.clone(),
        };
        finding.cure = Some(cure);
        finding.remedies.push(Remedy::RemoveDeadInstead(dead.clone()));
    }
}

/// Runs one check. If it fails only because members are down, the cure is to start them.
fn run_check(check: &Check, cx: &Context<'_>) -> Vec<Finding> {
    let mut found = check.run(cx);
    if !found.is_empty() && passes_once_dead_members_return(check, cx) {
        for finding in &mut found {
            finding.remedies.clear();
            finding.cure = Some("bring back the members that are down".to_owned());
            finding.retry = Some(Retry::WhenFactChanges(finding::MEMBERS_DOWN.to_owned()));
        }
    }
    found
}

/// Returns `true` if a check on the number of remaining members would pass once the members that are down
/// return.
fn passes_once_dead_members_return(check: &Check, cx: &Context<'_>) -> bool {
    let mut down =
        cx.obs.of_class(NodeClass::Dead).filter(|node| !cx.change.remove.contains(&node.id)).peekable();
    // In a repair the other dead nodes may be gone too, so do not suggest restarting them.
    if cx.is_repair() || !check.is_about(Subject::Members) || down.peek().is_none() {
        return false;
    }

    let mut all_up = Context::new(cx.obs, cx.details, cx.request, cx.policy, cx.change);
    all_up.staying.extend(down);
    check.run(&all_up).is_empty()
}
