//! Verifies before the first action that the plan still matches the cluster and that the checks still pass.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::rows;
use crate::assess::details::QueriedFacts;
use crate::assess::{Finding, Membership, When, copies_series};
use crate::comparison;
use crate::execute::event::Look;
use crate::execute::state::{Occasion, State};
use crate::execute::steps::clear_data::Attempt;
use crate::execute::steps::clear_data::difference_from_consent;
use crate::execute::steps::vocabulary::names::host;
use crate::execute::steps::vocabulary::verdict::{self, Ctx, Verdict};
use crate::execute::steps::vocabulary::view::gateway_views;
use crate::fact::Fact;
use crate::forecast::estimate_steps;
use crate::host_facts::StoreContent;
use crate::journal::{Record, StopReason};
use crate::observation::{Observation, full_survey, view_survey};
use crate::observe::inputs::Checks;
use crate::plan::{OldDirectory, Plan, Step};
use crate::topology::{Address, HostName, NodeClass, NodeId};

/// Number of polls that must find a mismatch before the plan is refused. At the default interval of 2 s, they
/// span the 10 s by which the nodes' own gauges lag.
const POLLS_TO_REFUSE: u32 = 8;
/// The smaller number of polls that suffices once half of the preflight's time limit has passed.
const MIN_POLLS_TO_REFUSE: u32 = 2;

/// Returns the hosts that planning inspected, so that the checks get the same inputs: the joining hosts, the
/// hosts of the nodes, and the control host.
pub(in crate::execute) fn hosts_to_inspect(plan: &Plan) -> Vec<HostName> {
    let inventory = &plan.request.inventory;
    let mut hosts: BTreeSet<HostName> = plan.change.add.iter().chain(&inventory.control).cloned().collect();

    let addresses: BTreeSet<Address> =
        plan.fingerprint.nodes.values().filter_map(|n| n.address.known().map(Address::new)).collect();
    let of_nodes = inventory.hosts.iter().filter(|(_, entry)| addresses.contains(&entry.address));
    hosts.extend(of_nodes.map(|(name, _)| name.clone()));
    hosts.into_iter().collect()
}

pub(in crate::execute) fn checks(state: &State) -> Checks {
    let ledger = &state.ledger;
    let request = ledger.request_for(ledger.plan.request.operation.joining_in_order(&ledger.plan.change.add));
    // The planner has already confirmed from the journals that these nodes were stopped gracefully.
    let cleared = ledger.plan.steps.iter().flat_map(|step| match step {
        Step::ClearData { nodes, .. } => nodes.as_slice(),
        _ => &[],
    });
    let comparisons = &state.comparisons;
    let rows = if comparisons.has_proof() { comparisons.latest().as_deref().cloned() } else { None };
    Checks { when: When::Start, request, stopped: cleared.copied().collect(), rows }
}

pub(in crate::execute) fn build_poll(state: &State, checks: Checks, at: Timestamp) -> Look {
    let first = [full_survey(), QueriedFacts::QUERIES.into()].concat();
    let mut look = crate::execute::steps::vocabulary::view::poll_gateways(state, at, &first, &view_survey());
    let plan = &state.ledger.plan;
    look.hosts = hosts_to_inspect(plan);
    look.checks = Some(Box::new(checks));

    if plan.request.operation.is_repair() {
        crate::execute::steps::mark_gone::ask_every_member(state, &mut look);

        // Planning has waited for these hosts in full. A new machine may have taken the name of one.
        let hosts = plan.gone().into_iter().filter_map(|node| host(&state.ledger, node));
        look.gone_hosts.extend(hosts.filter(|host| !plan.change.add.contains(host)).cloned());
    }
    if plan.request.concerns_authority() {
        look.authority = Some(plan.gateways.iter().filter_map(|g| g.host.clone()).take(2).collect());
    }
    look
}

/// Passes if the cluster still matches the plan and no check refuses. `polls` counts the attempts that have
/// failed, because a mismatch may be brief.
pub(in crate::execute) fn decide(ctx: &mut Ctx<'_>, polls: &mut u32) -> Verdict {
    if let Some(verdict) = rows::compare_if_member_fell(ctx) {
        return verdict;
    }

    let answered = gateway_views(ctx.looked).iter().filter(|s| s.liveness().is_some()).count();
    if answered < ctx.state.views_needed() && *polls < verdict::TRIES {
        *polls += 1;
        return Verdict::Wait(format!("{} remaining members to answer", ctx.state.views_needed()));
    }

    let plan = ctx.plan();
    let Some(assessment) = ctx.assessment.take() else { return Verdict::Again };
    let mut drift = plan.changed_facts(ctx.obs);
    // A comparison can take hours, so it survives a restart of each member.
    if ctx.state.comparisons.latest().is_none() && ctx.state.ledger.counts.is_empty() {
        drift.extend(plan.restarts(ctx.obs));
    }
    let refusing: Vec<&Finding> = assessment.refusals().collect();
    let changed_old_data = changes_in_old_data(&plan, ctx.obs);
    let is_as_planned = drift.is_empty() && changed_old_data.is_empty() && assessment.change == plan.change;
    let refusals: Vec<String> = refusing.iter().map(ToString::to_string).chain(changed_old_data).collect();
    if is_as_planned && refusals.is_empty() {
        record_estimate(ctx, &plan);
        return compare_or_admit(ctx, &plan);
    }

    // The rows are compared only once, so another poll would not change their refusal.
    if let Some(refusal) =
        refusing.iter().find(|finding| comparison::CHECKS.contains(&finding.check.as_str()))
    {
        for warning in ctx.state.ledger.short_replica_warnings() {
            ctx.warn_in_result(warning);
        }
        return Verdict::Stop(rows::stops::for_refusal(ctx.state, refusal, refusals));
    }

    if is_as_planned && let Some(wait) = rows::wait_to_keep_proof(ctx, &assessment) {
        *polls = 0;
        if !ctx.state.ending.is_pausing() {
            return wait;
        }

        // Only an admitted operation can pause. Its checks have passed before the comparison.
        return admit(ctx, "the pause has ended the wait, so a resume checks again".to_owned());
    }

    // Poll again before refusing: gossip may lose a node for a moment, and gauges lag by ten seconds.
    if *polls < polls_before_refusal(ctx) && !is_marked_since(&plan, ctx.obs) {
        *polls += 1;
        return Verdict::Wait("the cluster to be as it was when the plan was made".into());
    }

    // Nodes and zones that could not be read would look as if they were gone.
    if let Some(why) = ctx.obs.membership.why_unknown().or(ctx.obs.zones.why_unknown()) {
        let message = format!("the cluster cannot be compared with the plan: {why}; nothing was done");
        let advice =
            "check that the members answer at the addresses that they advertise, and apply the plan again";
        return Verdict::stop_with(StopReason::Refused, message, refusals, vec![advice.to_owned()]);
    }

    let first = refusing.first().map(|finding| finding.message.clone());
    let why = first.or_else(|| drift.first().map(ToString::to_string));
    let mut evidence = refusals;
    evidence.extend(drift.iter().map(|d| format!("drift: {d}")));
    if assessment.change != plan.change {
        let now = describe_change(&assessment.change);
        let was = describe_change(&plan.change);
        evidence.push(format!("drift: the request means {now} now, the plan says {was}"));
    }

    let why = why.map_or_else(String::new, |why| format!(": {why}"));
    let message = format!("the plan no longer matches the cluster{why}; nothing was done");
    let advice = advice_after_refusal(&plan, ctx.obs);
    Verdict::stop_with(StopReason::Refused, message, evidence, vec![advice.to_owned()])
}

fn record_estimate(ctx: &mut Ctx<'_>, plan: &Plan) {
    if ctx.state.ledger.estimate.is_none()
        && let Some(estimate) = estimate_steps(ctx.obs, plan)
    {
        ctx.records.push(Record::Estimated { estimate });
    }
}

fn admit(ctx: &mut Ctx<'_>, outcome: String) -> Verdict {
    crate::execute::steps::workload::streams::record_gaps(ctx);
    ctx.state.comparisons.end_grace();
    ctx.state.clearance.pass_with(ctx.state.unmarked_by_others(ctx.obs));
    Verdict::Done(outcome)
}

/// Compares the rows before the first step, so that a short replica can still refuse the change. A repair and a
/// take-over must not wait for that.
fn compare_or_admit(ctx: &mut Ctx<'_>, plan: &Plan) -> Verdict {
    if !copies_series(ctx.obs, &plan.change) {
        ctx.state.comparisons.skip_all();
    }

    let mut outcome = String::from("the cluster is as it was when the plan was made");
    let must_compare = rows::is_due_before_move(ctx.state, ctx.obs) && !plan.request.takes_over();
    if must_compare && !ctx.state.comparisons.has_proof() {
        if !ctx.state.ending.is_pausing() {
            return Verdict::Compare(Occasion::Move);
        }
        outcome
            .push_str("; its rows are not all compared yet, so a resume compares the rest before any change");
    }
    admit(ctx, outcome)
}

/// Returns how many polls must find a mismatch. Accepts fewer polls if they are slow, so that the refusal
/// comes before the deadline.
fn polls_before_refusal(ctx: &Ctx<'_>) -> u32 {
    let spent = ctx.at.duration_since(ctx.entered());
    let deadline = ctx.state.ledger.plan.policy.join_deadline;
    let is_in_first_half = spent.checked_mul(2).is_some_and(|twice| twice < deadline);
    if is_in_first_half { POLLS_TO_REFUSE } else { MIN_POLLS_TO_REFUSE }
}

fn advice_after_refusal(plan: &Plan, obs: &Observation) -> &'static str {
    // While another removal is in progress a new plan would be refused too, so do not advise one.
    if is_marked_since(plan, obs) && obs.of_class(NodeClass::Leaving).next().is_some() {
        "let the operation that marked a node finish, or resume it; then make a new plan"
    } else {
        "fix the listed problems, then make a new plan"
    }
}

/// Returns `true` if a member has been marked as decommissioning since the plan was made. This comes from its
/// liveness record, so it is not transient.
fn is_marked_since(plan: &Plan, obs: &Observation) -> bool {
    let was_member =
        |id: &NodeId| plan.fingerprint.nodes.get(id).is_some_and(|n| n.class == NodeClass::Member);
    obs.nodes.values().any(|node| node.decommissioning == Fact::Known(true) && was_member(&node.id))
}

/// Describes old data that differs from what the user consented to clear. The clearing step checks this too,
/// but only after earlier steps have changed things.
fn changes_in_old_data(plan: &Plan, obs: &Observation) -> Vec<String> {
    let mut lines = Vec::new();
    for step in &plan.steps {
        let Step::ClearData { host, directories, .. } = step else { continue };
        let Some(Fact::Known(facts)) = obs.hosts.get(host) else { continue };

        for store in &facts.stores {
            let Fact::Known(StoreContent::InUse(names)) = &store.content else { continue };
            let nothing_listed = OldDirectory { path: store.path.clone(), aside: None, entries: Vec::new() };
            let planned = directories.iter().find(|d| d.path == store.path).unwrap_or(&nothing_listed);
            lines.extend(
                difference_from_consent(planned, names, Attempt::First)
                    .map(|why| format!("host {host}: {why}")),
            );
        }
    }
    lines
}

fn describe_change(change: &Membership) -> String {
    let add: Vec<String> = change.add.iter().map(ToString::to_string).collect();
    let remove: Vec<String> = change.remove.iter().map(|n| n.0.to_string()).collect();
    format!("{} (add [{}], remove [{}])", change.kind, add.join(", "), remove.join(", "))
}
