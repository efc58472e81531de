//! Gathers the inputs of checks. Planning and operations both use this module, so that they check the same
//! facts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{Either, join_all, select};
use jiff::SignedDuration;

use super::{ObserveOptions, observe_details, observe_hosts};
use crate::assess::{Assessment, Finding, Input, Severity, When, copies_series, for_observation, run_checks};
use crate::comparison::{CRASH_CHECK, Comparison, Crash, Effort};
use crate::details::{Details, QueriedFacts};
use crate::fact::Fact;
use crate::observation::{HostMap, Observation, Reply};
use crate::plan::{gateways, plan_assessed};
use crate::policy::Policy;
use crate::ports::{PortErrorKind, Ports, StopNode};
use crate::request::{Finish, Request};
use crate::topology::NodeId;
use crate::util::time::later;

/// Deadline for each command in the dry run of a stop.
const DRY_RUN_COMMAND_DEADLINE: Duration = Duration::from_secs(30);
/// Deadline for the whole dry run.
const DRY_RUN_DEADLINE: SignedDuration = SignedDuration::from_secs(60);

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Checks {
    pub when: When,
    pub request: Request,
    /// The nodes that were stopped gracefully, according to the plan.
    pub stopped: BTreeSet<NodeId>,
    /// The comparison of rows, once this stage has made it.
    pub rows: Option<Comparison>,
}

impl Checks {
    pub(crate) fn new(when: When, request: Request) -> Self {
        Self { when, request, stopped: BTreeSet::new(), rows: None }
    }
}

/// The inputs that only the caller has.
#[async_trait]
pub trait Caller: Send + Sync {
    /// Adds the caller's configuration and journals.
    async fn add_details(&self, observation: &Observation, details: &mut Details);

    /// Runs the caller's own checks.
    async fn check(&self, observation: &Observation, request: &Request) -> Vec<Finding>;

    /// Compares the rows of time-series replicas for a plan, or returns the result of an earlier attempt at
    /// that plan.
    async fn compare_rows(&self, _observation: &Observation, _effort: Effort) -> Option<Comparison> {
        None
    }

    /// Returns the members that a count of an earlier operation has crashed, unless a person has allowed another.
    async fn earlier_crashes(&self, _observation: &Observation) -> Vec<Crash> {
        Vec::new()
    }

    /// Learns the result of an operation's comparison, which decides whether it may copy ranges.
    fn note_comparison(&self, _comparison: &Comparison) {}

    /// Returns `true` if the caller treats a warning of this check as a refusal.
    fn refuses(&self, check: &str) -> bool;
}

/// Runs the checks that precede a plan for `request`. First reads what they need beyond `observation`, such
/// as the cluster's `Details`.
pub async fn check_for_plan(
    ports: &Ports,
    observation: &Observation,
    request: &Request,
    policy: &Policy,
    caller: &dyn Caller,
) -> Assessment {
    let request = for_observation(request, observation).into_owned();
    let checks = Checks::new(When::Plan, request);
    let details = observe_details(&*ports.facts, observation).await;
    gather_and_check(ports, observation, details, &checks, policy, Some(caller)).await
}

/// Runs the checks during an operation. If they need the hosts and the CA, first adds those to the
/// `observation`, which a poll has read by SQL. `replies` must include the answers to the queries of
/// [`Details`].
pub(crate) async fn check_in_poll(
    ports: &Ports,
    observation: &mut Observation,
    replies: &[Reply],
    checks: &Checks,
    policy: &Policy,
    caller: Option<&dyn Caller>,
) -> Assessment {
    if Input::Hosts.is_needed(checks.when) {
        let options = ObserveOptions {
            request: Some(checks.request.clone()),
            certificates: ports.certificates.clone(),
            ..ObserveOptions::default()
        };
        observe_hosts(observation, Some(&*ports.lifecycle), &options, Some(&*ports.clock)).await;
    }
    gather_and_check(
        ports,
        observation,
        QueriedFacts::build(observation, replies).into(),
        checks,
        policy,
        caller,
    )
    .await
}

/// Runs the checks that are due, and those of the caller. Unless they refuse, gathers two slow inputs where
/// needed, and checks again: a dry run of the nodes' stops, and a comparison of the replicas' rows.
async fn gather_and_check(
    ports: &Ports,
    observation: &Observation,
    mut details: Details,
    checks: &Checks,
    policy: &Policy,
    caller: Option<&dyn Caller>,
) -> Assessment {
    let when = checks.when;
    let request = &checks.request;

    details.journals.stopped.clone_from(&checks.stopped);
    details.rows.clone_from(&checks.rows);
    if let Some(caller) = caller
        && (Input::Configuration.is_needed(when) || Input::Journals.is_needed(when))
    {
        caller.add_details(observation, &mut details).await;
    }
    let mut assessment = run_checks(when, observation, &details, request, policy);

    // The dry run executes commands on hosts, and after another refusal its errors would add nothing.
    if Input::StopTrial.is_needed(when) && !assessment.refused() {
        details.stop_errors = dry_run_stops(ports, observation, request, &assessment.change.remove).await;
        if !details.stop_errors.is_empty() {
            assessment = run_checks(when, observation, &details, request, policy);
        }
    }

    let Some(caller) = caller else { return assessment };

    let own_findings =
        if Input::Caller.is_needed(when) { caller.check(observation, request).await } else { Vec::new() };
    let judged = with_rules_of(caller, &own_findings, assessment.clone());

    // An operation compares the rows between its polls.
    if when != When::Plan || !copies_series(observation, &assessment.change) {
        return judged;
    }

    // A count can crash a damaged node, so risk that only for a change that could begin.
    let is_refused = if request.operation.is_repair() {
        plan_assessed(observation, judged.clone(), request, policy).is_err()
    } else {
        // A short replica withdraws a warning that the caller may refuse.
        assessment.refused() || own_findings.iter().any(|finding| finding.severity == Severity::Refuse)
    };
    if is_refused {
        return judged;
    }

    if !request.accepts(CRASH_CHECK) {
        details.journals.earlier_crashes = caller.earlier_crashes(observation).await;
    }
    // A repair does not count the nodes that are gone.
    if request.operation.is_repair() {
        details.journals.earlier_crashes.retain(|crash| !assessment.change.remove.contains(&crash.node));
    }
    if details.journals.earlier_crashes.is_empty() {
        details.rows = caller.compare_rows(observation, Effort::for_plan(request)).await;
    }
    with_rules_of(caller, &own_findings, run_checks(when, observation, &details, request, policy))
}

/// Adds the findings of the caller's checks, and turns the warnings that it does not accept into refusals.
fn with_rules_of(caller: &dyn Caller, own_findings: &[Finding], mut assessment: Assessment) -> Assessment {
    assessment.findings.extend_from_slice(own_findings);
    for finding in &mut assessment.findings {
        if finding.severity == Severity::Warn && caller.refuses(&finding.check) {
            finding.severity = Severity::Refuse;
        }
    }
    assessment.findings.sort_by_key(|finding| Reverse(finding.severity));
    assessment
}

/// Runs the read-only part of the stop of each live node in `leaving`, and returns the errors.
async fn dry_run_stops(
    ports: &Ports,
    observation: &Observation,
    request: &Request,
    leaving: &[NodeId],
) -> BTreeMap<NodeId, (PortErrorKind, String)> {
    if request.operation.is_repair() || request.options.finish != Finish::Stop {
        return BTreeMap::new();
    }

    let gateways = gateways(observation, request, &leaving.iter().copied().collect());
    let hosts = HostMap::new(observation, &request.inventory);
    let targets = leaving.iter().filter_map(|id| {
        let node = observation.nodes.get(id).filter(|node| node.is_live == Fact::Known(true))?;
        Some(StopNode {
            node: *id,
            address: node.address.known()?.clone(),
            host: hosts.host_of(node).cloned(),
            via: gateways.iter().find(|gateway| gateway.node != *id)?.clone(),
            deadline: DRY_RUN_COMMAND_DEADLINE,
        })
    });
    let targets: Vec<StopNode> = targets.collect();

    let limit = later(ports.clock.now(), DRY_RUN_DEADLINE);
    let dry_runs = targets.iter().map(|stop| async move {
        let dry_run = pin!(ports.lifecycle.check_stop(stop));
        let error = match select(dry_run, ports.clock.await_deadline(limit)).await {
            Either::Left((Ok(_), _)) => return None,
            Either::Left((Err(e), _)) => (e.kind(), e.chain()),
            Either::Right(_) => (PortErrorKind::Deadline, format!("no answer within {DRY_RUN_DEADLINE:#}")),
        };
        Some((stop.node, error))
    });
    join_all(dry_runs).await.into_iter().flatten().collect()
}
