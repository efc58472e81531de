//! Minds the jobs before a drain or a stop. Imports and exports may use any node, and fail if it stops.

use crate::assess::{UNKNOWN_JOBS, describe_unknown_jobs};
use crate::execute::steps::vocabulary::names::name;
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::execute::steps::vocabulary::view::remaining_members;
use crate::fact::Fact;
use crate::journal::StopReason;
use crate::rows::JobRow;
use crate::topology::NodeId;

/// Returns a wait or a stop while an import or an export is known to be running.
///
/// The wait ends at once if a member is down, because a repair needs the lock that this operation holds.
pub(in crate::execute) fn await_transfers(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let obs = ctx.obs;
    let jobs: Vec<&JobRow> = obs.jobs.known()?.iter().filter(|job| job.is_live_transfer()).collect();
    if jobs.is_empty() {
        return None;
    }
    let list = jobs.iter().map(|job| job.label()).collect::<Vec<_>>().join(", ");

    if let Some(down) = remaining_members(ctx).find(|node| node.is_healthy() == Fact::Known(false)) {
        let name = name(&ctx.state.ledger, down.id);
        let message = format!("stopped waiting for {list}, because {name} is down");
        let advice =
            format!("restart {name} and resume the operation; if its machine is lost, remove it with --gone");
        return Some(Verdict::stop_with(StopReason::GateClosed, message, Vec::new(), vec![advice]));
    }

    let limit = ctx.state.policy().stall_after;
    if ctx.gate_closed_for() >= limit {
        let message = format!("timed out after {limit:#} while waiting for {list} to end");
        let advice = "resume the operation when no import or export is running".to_owned();
        return Some(Verdict::stop_with(StopReason::GateClosed, message, Vec::new(), vec![advice]));
    }

    ctx.note(format!(
        "waiting for {list} to end, because the stop of a node can fail an import or an export"
    ));
    Some(Verdict::Wait(format!("{list} to end")))
}

/// Returns a stop if `node` has come to run a job of an unknown type, unless that risk is accepted.
pub(in crate::execute) fn stop_for_unknown_jobs(ctx: &Ctx<'_>, node: NodeId) -> Option<Verdict> {
    if ctx.state.is_repair() || ctx.state.ledger.accepted().contains(UNKNOWN_JOBS.name) {
        return None;
    }

    let (message, cure) = describe_unknown_jobs(ctx.obs.jobs.known()?, &[node])?;
    let next = vec![UNKNOWN_JOBS.offer_after(Some(cure))];
    Some(Verdict::stop_with(StopReason::GateClosed, message, Vec::new(), next))
}
