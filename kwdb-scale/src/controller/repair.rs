//! Plans the repair of a lost node, fences its machine under the lock, and starts the plan.

use kwdb_scale_core::execute::confirm_sole_loss;
use kwdb_scale_core::ports::{LockGuard, PortError, PortErrorKind};
use kwdb_scale_core::topology::{HostName, NodeId};

use super::memory::{Death, only_death};
use super::service::{self, FENCE_DEADLINE};
use super::{Alert, Desired, Fence, Objection, machine};
use crate::change::Change;
use crate::cluster::Cluster;
use crate::error::{Error, ErrorReason};
use crate::plan::Plan;

/// Returns the plan with the first spare that passes the checks, or else the refusal for the first spare.
pub(super) async fn plan(
    cluster: &Cluster,
    desired: &Desired,
    node: NodeId,
    spares: &[HostName],
) -> Result<Plan, Error> {
    let Some((first, others)) = spares.split_first() else {
        return cluster.plan(desired.with_options(Change::remove([node]).gone())).await;
    };
    let replacement =
        |spare: &HostName| desired.with_options(Change::replace([node], [spare.clone()]).gone());

    let result = cluster.plan(replacement(first)).await;
    if matches!(result, Err(Error::Refused(_) | Error::Spec(_))) {
        for spare in others {
            if let Ok(plan) = cluster.plan(replacement(spare)).await {
                return Ok(plan);
            }
        }
    }
    result
}

/// Fails if the plan cannot be carried out once the machine is off.
pub(super) fn must_not_need(plan: &Plan, host: &HostName) -> Result<(), Error> {
    match plan.findings.iter().find(|finding| finding.check == "gone-needed") {
        Some(finding) => Err(objection_error(host, Objection::Needed(finding.clone().into()))),
        None => Ok(()),
    }
}

fn objection_error(host: &HostName, objection: Objection) -> Error {
    Alert::NotFenced { host: host.clone(), objection }.into_error(ErrorReason::FenceRefused)
}

/// Reads the cluster again, and switches the machine off. The caller holds `lock`.
pub(super) async fn fence(
    cluster: &Cluster,
    fence: &dyn Fence,
    lock: &dyn LockGuard,
    death: Death,
    host: &HostName,
) -> Result<(), Error> {
    let what = format!("{host} is not fenced");

    // No other operation may begin while a fence of this process can still arrive.
    match lock.extend(FENCE_DEADLINE).await {
        Err(error) if error.kind() != PortErrorKind::Unsupported => return Err(Error::port(what, error)),
        _ => {}
    }

    let observation = cluster.observe().await?;
    if only_death(&observation) != Some(death) {
        let why = format!("{} is back, or another node is down too", death.node);
        let error = PortError::new(PortErrorKind::Unreachable, why).with_tag(ErrorReason::Outdated);
        return Err(Error::port(what, error));
    }
    if let Some(objection) = machine::find_other_user(cluster, &observation, death.node).await {
        return Err(objection_error(host, objection));
    }

    let facts = cluster.ports().facts;
    let roll_call = confirm_sole_loss(&*facts, &observation, death.node);
    if tokio::time::timeout(cluster.0.access.observe_deadline(), roll_call).await != Ok(true) {
        let why = format!(
            "too few members answer, or they do not agree that {} alone is down; check the network between them, and \
             from the controller to each",
            death.node
        );
        let error = PortError::new(PortErrorKind::Unreachable, why).with_tag(ErrorReason::MembersDisagree);
        return Err(Error::port(what, error));
    }

    lock.lapses().map_err(|error| Error::port(what, error))?;
    service::switch_off(fence, host).await?;
    lock.shorten();
    Ok(())
}
