//! Repeats a recommission on which live replicas depend, whatever its error.

use jiff::SignedDuration;

use crate::execute::steps::vocabulary::names::{name, names};
use crate::execute::steps::vocabulary::verdict::{self, Ctx, Verdict};
use crate::journal::{Act, ActResult, StopReason};
use crate::ports::PortErrorKind;
use crate::topology::NodeId;
use crate::warning::{Warning, WarningKind};

/// Returns the verdict to recommission `nodes`, to wait for the next attempt, or to give up.
pub(in crate::execute) fn keep_trying(ctx: &mut Ctx<'_>, nodes: Vec<NodeId>) -> Verdict {
    let act = Act::Recommission { nodes: nodes.clone() };
    let Some(since) = ctx.state.timers.failing_since() else { return Verdict::Act(act) };
    let Some((Act::Recommission { .. }, ActResult::Failed { kind, message })) = ctx.state.ledger.last.clone()
    else {
        return Verdict::Act(act);
    };

    let what = format!("recommissioning {}", names(&ctx.state.ledger, &nodes));
    let failures = ctx.state.timers.failures();
    if failures == 1 {
        warn_of_failure(ctx, &nodes, &message);
    }

    // Offering a rejected password again could lock its user out.
    if kind == PortErrorKind::Authentication {
        return Verdict::stop(StopReason::ActFailed, format!("{what} failed: {message}"));
    }

    let limit = patience(ctx);
    if ctx.at.duration_since(since) >= limit {
        let reason = if kind.is_transient() { StopReason::GateClosed } else { StopReason::ActFailed };
        return Verdict::stop(
            reason,
            format!("{what} failed {failures} times, for over {limit:#}: {message}"),
        );
    }
    verdict::retry_after_pause(ctx, act, &what, &message)
}

fn warn_of_failure(ctx: &mut Ctx<'_>, nodes: &[NodeId], error: &str) {
    for node in nodes {
        let name = name(&ctx.state.ledger, *node);
        let text = format!("recommissioning {name} failed, so KWDB may be dropping live replicas: {error}");
        ctx.warn(Warning::new(WarningKind::RecommissionFailed, text).with_node(*node));
    }
}

/// Returns how long a recommission is retried. A run that was asked to end gives up sooner, because it may be
/// keeping a repair from the lock.
fn patience(ctx: &Ctx<'_>) -> SignedDuration {
    let limit = ctx.state.policy().stall_after;
    if ctx.state.ending.halt.is_some() { limit.min(verdict::usual_patience(ctx)) } else { limit }
}
