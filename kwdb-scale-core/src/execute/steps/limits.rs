//! Deadlines of steps and actions.

use jiff::SignedDuration;

use super::certify;
use crate::execute::state::State;
use crate::execute::work::Work;
use crate::journal::Act;
use crate::plan::Step;

/// Returns the time limit of the current step.
pub(in crate::execute) fn deadline(state: &State) -> SignedDuration {
    let policy = state.policy();
    match state.step_at_hand() {
        Some(Step::Join { .. }) => {
            let limit = policy.start_deadline.saturating_add(policy.join_deadline);
            // If the join raises a replication factor, every range gets another replica. Extend the deadline
            // while those copies make progress.
            let Work::Join(work) = &state.work else { return limit };
            let copying = state.pacing.entered.zip(work.moves.watch.moved_at());
            let longer = copying.map(|(entered, moved)| moved.duration_since(entered) + policy.stall_after);
            limit.max(longer.unwrap_or(limit).min(policy.balance_deadline))
        }
        Some(Step::ClearData { .. }) => policy.join_deadline.saturating_add(policy.start_deadline),
        Some(Step::AwaitBalance) => policy.balance_deadline,
        Some(Step::AwaitEmpty { .. } | Step::MarkGone { .. } | Step::AwaitRepair { .. }) => {
            let watch = match &state.work {
                Work::Empty(work) => &work.removal.moves.watch,
                Work::Repair(work) => &work.moves.watch,
                _ => return policy.empty_deadline,
            };
            // Any progress restarts the deadline.
            let moving = state.pacing.entered.zip(watch.moved_at().max(state.pacing.acted_at));
            policy.empty_deadline.saturating_add(
                moving.map_or(SignedDuration::ZERO, |(entered, moved)| moved.duration_since(entered)),
            )
        }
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

/// Returns the time limit of an action.
pub(in crate::execute) fn act_deadline(state: &State, act: &Act) -> SignedDuration {
    let policy = state.policy();
    match act {
        Act::Drain { .. } | Act::Stop { .. } => policy.stop_deadline,
        Act::Start { .. } | Act::ClearData { .. } => policy.start_deadline,
        Act::Install { .. } => policy.start_deadline.saturating_add(policy.act_deadline.saturating_mul(4)),
        Act::Certify { .. } | Act::RestoreCertificates { .. } | Act::CleanCertificates { .. } => {
            certify::deadline(&state.ledger)
        }
        _ => policy.act_deadline,
    }
}
