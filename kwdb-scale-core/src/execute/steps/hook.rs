//! Decides when the caller's hooks start, and what their results mean.
//!
//! Hooks run beside the operation, one after another. A step usually waits for its hook. The removal of dead nodes and an undo only wait
//! at their end, and report a failure instead of stopping.

use jiff::Timestamp;

use super::super::event::Look;
use super::super::state::State;
use super::emptiness::pinned;
use super::names::name;
use super::stop;
use super::verdict::{Ctx, Verdict};
use super::view::{Bit, ask, bit, seen};
use crate::hook::Hook;
use crate::journal::{HookRun, Ledger, StopReason};
use crate::plan::Step;
use crate::request::NodeRef;
use crate::rows::Query;
use crate::topology::NodeId;

fn id(ledger: &Ledger, node: &NodeRef) -> Option<NodeId> {
    match node {
        NodeRef::Id(id) => Some(*id),
        NodeRef::Host(host) => ledger.joined.get(host).copied(),
    }
}

fn has_succeeded(ledger: &Ledger, hook: Hook, node: NodeId) -> bool {
    ledger.hook(hook, node).is_some_and(|run| run.result == Some(Ok(())))
}

pub(super) fn look(state: &State, at: Timestamp, hook: Hook, node: &NodeRef) -> Look {
    let (Hook::Leaving, NodeRef::Id(node), false) =
        (hook, node, state.ledger.plan.request.operation.is_gone())
    else {
        return Look::default();
    };
    let queries =
        [Query::Liveness, Query::ReplicaCounts(pinned(&state.ledger.plan, &[*node]).into_iter().collect())];
    ask(state, at, &queries, &queries)
}

pub(super) fn judge(ctx: &mut Ctx<'_>, hook: Hook, node: &NodeRef) -> Verdict {
    let ledger = &ctx.state.ledger;
    let Some(node) = id(ledger, node) else {
        return Verdict::stop(StopReason::Journal, format!("the journal does not record a join of {node}"));
    };
    let (what, run) = (format!("the {hook} hook for {}", name(ledger, node)), ledger.hook(hook, node));
    if ledger.plan.request.operation.is_gone() {
        return match run {
            Some(_) => Verdict::Done(format!("{what} was started; a repair does not wait for hooks")),
            None => Verdict::StartHook(hook, node),
        };
    }
    match (run.and_then(|run| run.result.as_ref()), ctx.state.pacing.hooks.contains(&(hook, node))) {
        (Some(Ok(())), _) => Verdict::Done(format!("{what} has succeeded")),
        (Some(Err(error)), true) => Verdict::stop(StopReason::Hook, format!("{what} failed: {error}")),
        (None, true) => Verdict::AwaitHook,
        // The operation may have been resumed long after the node was proven empty.
        (_, false) if hook == Hook::Leaving => {
            stop::unless_empty(ctx, node).unwrap_or(Verdict::StartHook(hook, node))
        }
        (_, false) => Verdict::StartHook(hook, node),
    }
}

/// Returns the next hook that an undo owes: `joined` for the nodes that it keeps, and `removed` for those that have left.
pub(super) fn judge_undo(ctx: &Ctx<'_>) -> Option<Verdict> {
    let (ledger, views) = (&ctx.state.ledger, seen(ctx.looked));
    let is_member = |node: &NodeId| bit(ctx.looked, *node, ctx.state.views_needed()) == Bit::Clear;
    let is_up = |node: &NodeId| {
        views
            .iter()
            .filter_map(|view| view.row(*node))
            .any(|(row, now)| row.expiration.is_some_and(|end| end > now))
    };
    let kept = ledger.hooks.iter().filter(|run| run.hook == Hook::Leaving).map(|run| run.node);
    let joined = kept.chain(ledger.joined.values().copied().filter(is_up)).filter(is_member);
    let stopped = ledger.plan.steps.iter().take(ledger.cursor).filter_map(|step| match step {
        Step::Stop { node } => Some(*node),
        _ => None,
    });
    let removed = stopped.chain(ledger.removed_gone()).map(|node| (Hook::Removed, node));
    let asked = ledger.goal.extra_options().hooks;
    let mut owed = removed.chain(joined.map(|node| (Hook::Joined, node)));
    let (hook, node) = owed.find(|owed| {
        asked.contains(&owed.0)
            && !has_succeeded(ledger, owed.0, owed.1)
            && !ctx.state.pacing.hooks.contains(owed)
            && !ctx.state.run.hooks.contains(owed)
    })?;
    Some(Verdict::StartHook(hook, node))
}

/// Describes a run that has failed.
pub(in super::super) fn failure(ledger: &Ledger, run: &HookRun) -> Option<String> {
    let error = run.result.as_ref()?.as_ref().err()?;
    Some(format!(
        "warning: the {} hook for {} failed, so do its work by hand: {error}",
        run.hook,
        name(ledger, run.node)
    ))
}

impl Ledger {
    /// Describes the hooks whose latest run has failed, each with its error. A `leaving` that `joined` has followed is left out.
    pub fn failed_hooks(&self) -> Vec<String> {
        let matters =
            |run: &&HookRun| run.hook != Hook::Leaving || self.hook(Hook::Joined, run.node).is_none();
        self.hooks.iter().filter(matters).filter_map(|run| failure(self, run)).collect()
    }
}
