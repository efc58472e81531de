//! Waits for marks and recommissions that may still arrive.

use jiff::SignedDuration;

use crate::execute::members::late_calls::Call;
use crate::execute::steps::vocabulary::names::names;
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::topology::NodeId;
use crate::warning::{Warning, WarningKind};

/// Returns a wait while a `call` for `nodes` may still arrive.
///
/// A member may never return, so the wait ends with a warning after half of the policy's `join_deadline`. By
/// default that is several times as long as a closed connection repeats its packets. A repair is not kept
/// waiting at all.
pub(in crate::execute) fn await_arrival(ctx: &mut Ctx<'_>, call: Call, nodes: &[NodeId]) -> Option<Verdict> {
    let patience = if ctx.state.ending.gives_way() {
        SignedDuration::ZERO
    } else {
        ctx.state.policy().join_deadline / 2
    };

    let given_up = ctx.state.late_calls.give_up(ctx.at, call, patience);
    let awaited = ctx.state.late_calls.awaited(call);

    let what = match call {
        Call::Mark => "mark",
        Call::Recommission => "recommission",
    };
    if !given_up.is_empty() {
        for node in nodes {
            let text = format!(
                "a {what} of {} has had no answer, and may still arrive through {}: check the status later",
                names(&ctx.state.ledger, [node]),
                names(&ctx.state.ledger, &given_up)
            );
            ctx.warn(Warning::new(WarningKind::Untested, text).with_node(*node));
        }
    }
    if awaited.is_empty() {
        return None;
    }

    ctx.state.timers.extend_for_late_call();
    Some(Verdict::Wait(format!(
        "{} to be live and reachable for {:#}, because an earlier {what} may still arrive",
        names(&ctx.state.ledger, &awaited),
        ctx.state.policy().act_deadline
    )))
}
