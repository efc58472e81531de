//! Plans the repair of a lost node, and fences its machine.

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::diagnosis::{Clue, Diagnosis, diagnose};
use kwdb_scale_core::observation::{Mismatch, Observation};
use kwdb_scale_core::observe::{Awaited, confirm_sole_loss};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{LockGuard, PortError, PortErrorKind};
use kwdb_scale_core::request::Request;
use kwdb_scale_core::request::change::Change;
use kwdb_scale_core::topology::{HostName, NodeId};

use super::decide::Fences;
use super::failure::Failure;
use super::machine::{self, Route};
use super::service::{self, FENCE_DEADLINE};
use super::{Alert, Desired, Fence, Objection};
use crate::cluster::Cluster;
use crate::error::{Error, ErrorReason};
use crate::review::SharedRows;
use crate::supervision::deaths::deaths;

pub(super) struct Loss<'a> {
    pub(super) node: NodeId,
    pub(super) host: &'a HostName,
    pub(super) fences: &'a Fences,
}

/// The plan for the time after a fence.
pub(super) struct Repair {
    pub(super) plan: Plan,
    /// The node's host has shown its process.
    pub(super) still_runs: bool,
    /// The way in which the configuration reaches the host.
    pub(super) route: Route,
}

impl Loss<'_> {
    pub(super) async fn plan(
        &self,
        cluster: &Cluster,
        desired: &Desired,
        spares: &[HostName],
        rows: &SharedRows,
    ) -> Result<Repair, Failure> {
        let planning = plan_with_any(spares, |spare| {
            let change = if spare.is_some() {
                Change::replace([self.node], spare)
            } else {
                Change::remove([self.node])
            };
            self.plan_change(cluster, desired.with_options(change.gone()), rows)
        });
        planning.await
    }

    /// Plans a repair as if the machine were off already. Fails if it is refused, or if a fence could do
    /// harm.
    async fn plan_change(
        &self,
        cluster: &Cluster,
        change: Change,
        rows: &SharedRows,
    ) -> Result<Repair, Failure> {
        let request = cluster.request_for(change)?;
        let uncounted = SharedRows::without_counting();
        let mut review = cluster.review_once(&request, &uncounted).await?;

        // The configured login of the lost host may lead to another machine, which says nothing about the
        // lost node.
        let mismatch = Mismatch::find_all(&review.observation, &request.inventory).remove(self.host);
        let is_other_machine = mismatch.as_ref().is_some_and(|mismatch| mismatch.is_certain());
        let route = if is_other_machine { Route::Wrong } else { Route::Trusted };

        // If the only refusal is that the node still runs, the checks are repeated below as if its machine
        // were off. They refuse again if the members see the node live.
        let still_runs = review.assessment.refused()
            && review.assessment.refusals().all(|finding| finding.check == "gone-down");
        let first_findings = review.assessment.findings.clone();
        let diagnosis = diagnose(&review.observation, self.node, still_runs.then_some(Clue::ProcessRuns));
        if still_runs {
            review.observation.hosts.insert(self.host.clone(), Fact::unknown("its machine is switched off"));
        }
        let observation = review.observation.clone();
        let mut plan = if still_runs {
            plan_on(cluster, &observation, &request, &uncounted).await?
        } else {
            review.into_plan()?
        };

        // An earlier fence of this machine has not stopped its node.
        if still_runs && self.fences.include_own {
            return Err(ineffective_fence(self.host));
        }
        let may_run = still_runs || mismatch.is_some();
        let must_allow_fence = |plan: &Plan| {
            let objection = self.fences.objection(&[&first_findings[..], &plan.findings].concat(), may_run);
            objection.map_or(Ok(()), |objection| Err(refused_fence(self.host, objection, diagnosis)))
        };
        must_allow_fence(&plan)?;

        // A count can crash a survivor that the quorum needs, so it comes after every other objection.
        if observation.has_series() {
            if let Some(objection) = machine::find_other_user(cluster, &observation, self.node, route).await {
                return Err(refused_fence(self.host, objection, diagnosis));
            }
            plan = plan_on(cluster, &observation, &request, rows).await?;
            must_allow_fence(&plan)?;
        }
        Ok(Repair { plan, still_runs, route })
    }
}

async fn plan_on(
    cluster: &Cluster,
    observation: &Observation,
    request: &Request,
    rows: &SharedRows,
) -> Result<Plan, Error> {
    let assessment = cluster.assess(observation, request, Awaited::default(), rows).await;
    cluster.plan_or_refuse(observation, request, &assessment).await
}

/// Calls `plan` with each host in turn, and returns the first success, or else the error for the first host.
/// The others are tried only if that error may depend on the host. Without hosts, it plans with `None`.
pub(super) async fn plan_with_any<T, F>(
    hosts: &[HostName],
    plan: impl Fn(Option<HostName>) -> F,
) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Failure>>,
{
    let result = plan(hosts.first().cloned()).await;
    if result.as_ref().is_err_and(may_depend_on_host) {
        for host in hosts.iter().skip(1) {
            if let Ok(plan) = plan(Some(host.clone())).await {
                return Ok(plan);
            }
        }
    }
    result
}

/// Returns `true` if planning with another new host could avoid this error.
fn may_depend_on_host(failure: &Failure) -> bool {
    let error = &failure.error;
    matches!(error, Error::Refused(_) | Error::Spec(_)) || error.reason() == Some(ErrorReason::FenceRefused)
}

pub(super) fn ineffective_fence(host: &HostName) -> Failure {
    Failure::of_repair(Alert::FenceFailed(host.clone()), ErrorReason::FenceFailed)
}

fn refused_fence(host: &HostName, objection: Objection, diagnosis: Option<Diagnosis>) -> Failure {
    let diagnosis = diagnosis.unwrap_or(Diagnosis::Unknown);
    Failure::of_repair(
        Alert::NotFenced { host: host.clone(), objection, diagnosis },
        ErrorReason::FenceRefused,
    )
}

/// Switches the machine of `node` off, if the same nodes are down as in the `earlier` observation, nothing
/// else needs the machine, and the members confirm the loss. The caller holds `lock`.
pub(super) async fn fence(
    cluster: &Cluster,
    fence: &dyn Fence,
    lock: &dyn LockGuard,
    earlier: &Observation,
    node: NodeId,
    host: &HostName,
    route: Route,
) -> Result<(), Failure> {
    let what = format!("{host} is not fenced");

    // Keep the lock for as long as the fence may take, so that no other operation begins while the machine
    // may still be switched off.
    match lock.extend(FENCE_DEADLINE).await {
        Err(error) if error.kind() != PortErrorKind::Unsupported => {
            return Err(Error::port(what, error).into());
        }
        _ => {}
    }

    let observation = cluster.observe().await?;
    if deaths(&observation) != deaths(earlier) {
        let why = format!("{node} is back, or another node is down too");
        let error = PortError::new(PortErrorKind::Unreachable, why);
        return Err(Error::because(ErrorReason::Outdated, what, error).into());
    }
    if let Some(objection) = machine::find_other_user(cluster, &observation, node, route).await {
        return Err(refused_fence(host, objection, diagnose(&observation, node, None)));
    }

    let facts = cluster.ports_of(&observation).facts;
    let roll_call = confirm_sole_loss(&*facts, &observation, node);
    let deadline = cluster.0.access.observe_deadline();
    let is_loss_confirmed = tokio::time::timeout(deadline, roll_call).await == Ok(true);
    if !is_loss_confirmed {
        let why = format!(
            "too few members answer, or they do not agree that {node} alone is down; check the network between them, and \
             from the controller to each"
        );
        let error = PortError::new(PortErrorKind::Unreachable, why);
        return Err(Error::because(ErrorReason::MembersDisagree, what, error).into());
    }

    // This fails if the lock was lost during the checks above.
    lock.lapses().map_err(|error| Error::port(what, error))?;
    service::switch_off(fence, host).await?;
    // The fence is complete, so the lock no longer needs its extension.
    lock.shorten();
    Ok(())
}
