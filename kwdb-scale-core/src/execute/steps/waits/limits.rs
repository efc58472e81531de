//! Deadlines of steps and actions.

use jiff::SignedDuration;

use crate::execute::state::State;
use crate::execute::state::work::Work;
use crate::journal::{Act, Ledger};
use crate::plan::Step;

/// Returns the time limit of the current step.
pub(in crate::execute) fn deadline(state: &State) -> SignedDuration {
    let policy = state.policy();
    match state.current_step() {
        Some(Step::Join { .. }) => join_deadline(state),
        Some(Step::ClearData { .. }) => policy.join_deadline.saturating_add(policy.start_deadline),
        Some(Step::AwaitBalance) => policy.balance_deadline,
        Some(Step::AwaitEmpty { .. } | Step::MarkGone { .. } | Step::AwaitRepair { .. }) => {
            empty_deadline(state)
        }
        Some(step) if step.lowers_dead_time() => empty_deadline(state),
        Some(Step::Stop { .. }) => {
            policy.stop_deadline.saturating_add(policy.removed_deadline).saturating_add(policy.stall_after)
        }
        Some(Step::Drain { .. }) => {
            policy.stop_deadline.saturating_add(policy.act_deadline).saturating_add(policy.stall_after)
        }
        Some(Step::Certify { .. } | Step::Mark { .. } | Step::Hook { .. } | Step::Verify { .. }) => {
            policy.join_deadline
        }
        // Each installation action has its own deadline, and the step waits only between retries.
        Some(Step::Install { .. }) => policy.empty_deadline,
        Some(Step::Enable { .. }) => policy.act_deadline.saturating_mul(8),
        Some(Step::SetSetting { .. } | Step::RestoreSetting { .. }) | None => {
            policy.act_deadline.saturating_mul(4)
        }
    }
}

/// Returns the time limit of a join. Ranges may need more replicas in the larger cluster, and the join waits
/// for those copies. So the limit extends to `stall_after` past their last progress, up to
/// `balance_deadline`.
fn join_deadline(state: &State) -> SignedDuration {
    let policy = state.policy();
    let limit = policy.start_deadline.saturating_add(policy.join_deadline);
    let Work::Join(work) = &state.work else { return limit };
    let Some(step_began) = state.timers.entered() else { return limit };
    let Some(last_progress) = work.moves.watch.moved_at() else { return limit };

    let extended = last_progress.duration_since(step_began) + policy.stall_after;
    limit.max(extended.min(policy.balance_deadline))
}

/// Returns the time limit for emptying nodes, from the start of the step. Any progress or action extends it.
fn empty_deadline(state: &State) -> SignedDuration {
    let limit = state.policy().empty_deadline;
    let watch = match &state.work {
        Work::Empty(work) => &work.removal.moves.watch,
        Work::Repair(work) => &work.moves.watch,
        _ => return limit,
    };

    let Some(entered) = state.timers.entered() else { return limit };
    let Some(progressed) = watch.moved_at().max(state.timers.acted_at()) else { return limit };
    limit.saturating_add(progressed.duration_since(entered))
}

pub(in crate::execute) fn certify_deadline(ledger: &Ledger) -> SignedDuration {
    let policy = &ledger.plan.policy;
    policy.start_deadline.saturating_add(policy.act_deadline.saturating_mul(4))
}

pub(in crate::execute) fn act_deadline(state: &State, act: &Act) -> SignedDuration {
    let policy = state.policy();
    match act {
        Act::Drain { .. } | Act::Stop { .. } => policy.stop_deadline,
        Act::Start { .. } | Act::ClearData { .. } => policy.start_deadline,
        Act::Install { .. } => policy.start_deadline.saturating_add(policy.act_deadline.saturating_mul(4)),
        Act::Certify { .. } | Act::RestoreCertificates { .. } | Act::CleanCertificates { .. } => {
            certify_deadline(&state.ledger)
        }
        // The call lasts as long as the copy. If that is too long, the next try only drops the replica.
        Act::Recopy { .. } => policy.act_deadline.saturating_mul(4),
        _ => policy.act_deadline,
    }
}
