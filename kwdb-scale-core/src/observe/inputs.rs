//! Gathers the inputs of checks. Planning and operations both use this module, so that they check the same
//! facts.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{Either, join_all, select};
use jiff::SignedDuration;

use super::{ObserveOptions, observe_hosts, series};
use crate::assess::details::{Details, QueriedFacts};
use crate::assess::{Assessment, Finding, Input, When, for_observation, refuse_warnings, run_checks};
use crate::comparison::Comparison;
use crate::fact::Fact;
use crate::observation::{HostMap, Observation, Reply};
use crate::plan::gateways;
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

/// The inputs of checks that only the caller of a running operation has.
#[async_trait]
pub trait Caller: Send + Sync {
    /// Adds the caller's configuration and journals.
    async fn add_details(&self, observation: &Observation, details: &mut Details);

    /// Runs the caller's own checks.
    async fn check(&self, observation: &Observation, request: &Request) -> Vec<Finding>;

    /// Returns the names of the checks whose warnings the caller treats as refusals.
    fn refused_checks(&self) -> &[String];

    /// Learns the result of an operation's comparison, which decides whether it may copy ranges.
    fn note_comparison(&self, comparison: &Comparison);
}

/// Runs the checks that precede a plan for `request`. Unless they refuse, also makes a dry run of the nodes' stops, and
/// adds its errors to `details`.
pub async fn check_for_plan(
    ports: &Ports,
    observation: &Observation,
    details: &mut Details,
    request: &Request,
    policy: &Policy,
) -> Assessment {
    let request = for_observation(request, observation);
    check_and_try_stops(When::Plan, ports, observation, details, &request, policy).await
}

/// Runs the checks during an operation. If they need the hosts and the CA, first adds those to the
/// `observation`, which a poll has read by SQL. `replies` must include the answers to the queries of
/// [`QueriedFacts`].
pub(crate) async fn check_in_poll(
    ports: &Ports,
    observation: &mut Observation,
    replies: &[Reply],
    checks: &Checks,
    policy: &Policy,
    caller: Option<&dyn Caller>,
) -> Assessment {
    let when = checks.when;
    let request = &checks.request;

    if Input::Hosts.is_needed(when) {
        let options = ObserveOptions {
            request: Some(request.clone()),
            certificates: ports.certificates.clone(),
            ..ObserveOptions::default()
        };
        observe_hosts(observation, Some(&*ports.lifecycle), &options, Some(&*ports.clock)).await;
    }

    let mut details = Details::from(QueriedFacts::build(observation, replies));
    details.journals.stopped.clone_from(&checks.stopped);
    details.rows.clone_from(&checks.rows);
    if let Some(caller) = caller
        && (Input::Configuration.is_needed(when) || Input::Journals.is_needed(when))
    {
        caller.add_details(observation, &mut details).await;
    }

    let mut assessment = check_and_try_stops(when, ports, observation, &mut details, request, policy).await;
    if let Some(caller) = caller {
        if Input::Caller.is_needed(when) {
            assessment.findings.extend(caller.check(observation, request).await);
        }
        refuse_warnings(&mut assessment.findings, caller.refused_checks());
    }
    assessment
}

async fn check_and_try_stops(
    when: When,
    ports: &Ports,
    observation: &Observation,
    details: &mut Details,
    request: &Request,
    policy: &Policy,
) -> Assessment {
    if Input::Series.is_needed(when) {
        series::complete(&mut details.series, ports, observation, request).await;
    }
    let assessment = run_checks(when, observation, details, request, policy);

    // The dry run executes commands on hosts, and after another refusal its errors would add nothing.
    if !Input::StopTrial.is_needed(when) || assessment.refused() {
        return assessment;
    }

    details.stop_errors = dry_run_stops(ports, observation, request, &assessment.change.remove).await;
    if details.stop_errors.is_empty() {
        return assessment;
    }
    run_checks(when, observation, details, request, policy)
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
