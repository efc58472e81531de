//! Decides when the caller's hooks start, and what their results mean.
//!
//! Hooks run one at a time, concurrently with the operation. A step usually waits for its hook. The removal
//! of dead nodes and an undo wait only at their end, and report a failure instead of stopping.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::leaving_nodes::emptiness::planned_stores;
use super::new_nodes::restarts;
use super::stop;
use super::vocabulary::names::{address, name};
use super::vocabulary::verdict::{Ctx, Verdict};
use super::vocabulary::view::poll_gateways;
use crate::execute::aftermath::owed::Owed;
use crate::execute::event::Look;
use crate::execute::state::State;
use crate::fact::Fact;
use crate::hook::Hook;
use crate::journal::{Cancel, HookRun, Ledger, StopReason};
use crate::plan::Step;
use crate::request::NodeRef;
use crate::rows::Query;
use crate::topology::NodeId;
use crate::warning::{Warning, WarningKind};

fn resolve_node(ledger: &Ledger, node: &NodeRef) -> Option<NodeId> {
    match node {
        NodeRef::Id(id) => Some(*id),
        NodeRef::Host(host) => ledger.joined.get(host).copied(),
    }
}

fn has_succeeded(ledger: &Ledger, hook: Hook, node: NodeId) -> bool {
    ledger.hook(hook, node).is_some_and(|run| run.result == Some(Ok(())))
}

/// Adds the queries that show which hook matches a node's state.
pub(super) fn add_queries(state: &State, at: Timestamp, look: &mut Look) {
    if let Some(first) = state.gateways(at).first() {
        for query in [Query::Liveness, Query::Nodes, Query::Stores] {
            look.add(&first.sql_address, query);
        }
    }
}

/// Returns the hook that matches a node's state now: `joined` for a member, `leaving` for a marked node that
/// is up, and `removed` for one that is down. No hook is due if another node has its address. `Err` is a wait
/// until the state is known.
fn owed_hook(ctx: &Ctx<'_>, node: NodeId) -> Result<Owed, Verdict> {
    let ledger = &ctx.state.ledger;
    let address = Fact::from_option(address(ledger, node), "the plan does not have this node");
    match address.map(|address| Owed::by(ctx.obs, node, address)) {
        Fact::Known(Fact::Known(owed)) => Ok(owed),
        Fact::Known(Fact::Unknown(why)) | Fact::Unknown(why) => {
            Err(Verdict::Wait(format!("the state of {} to be read for its hook: {why}", name(ledger, node))))
        }
    }
}

/// Starts a planned hook, or skips it with a warning if the node's state has changed. For example, `removed`
/// is skipped for a node that was recommissioned.
fn start_or_skip(ctx: &mut Ctx<'_>, hook: Hook, node: NodeId) -> Verdict {
    let ledger = &ctx.state.ledger;
    let reason = match owed_hook(ctx, node) {
        Err(waiting) => return waiting,
        // `joined` needs a member. `leaving` and `removed` both suit any marked node.
        Ok(Owed::Hook(owed)) if (owed == Hook::Joined) == (hook == Hook::Joined) => {
            return Verdict::StartHook(hook, node);
        }
        Ok(Owed::Hook(Hook::Joined)) => "it has been recommissioned".to_owned(),
        Ok(Owed::Hook(_)) => "it has been decommissioned; if you recommission it with kwbase, do the hook's \
                              work by hand"
            .to_owned(),
        // A new node has taken the address. The old node's hook may still run if the new one's `joined`
        // follows it.
        Ok(Owed::Nothing { successor }) if hook != Hook::Joined && announces_later(ledger, successor) => {
            return Verdict::StartHook(hook, node);
        }
        Ok(Owed::Nothing { successor }) => format!("{successor} has its address now"),
    };

    let text = format!("the {hook} hook for {} was skipped: {reason}", name(ledger, node));
    ctx.warn_in_result(Warning::new(WarningKind::HookSkipped, &text).with_node(node).with_hook(hook));
    Verdict::Done(text)
}

/// Returns `true` if this operation has started `node`, and has yet to run `joined` for it.
fn announces_later(ledger: &Ledger, node: NodeId) -> bool {
    let is_its_hook = |step: &Step| {
        matches!(step, Step::Hook { hook: Hook::Joined, node: NodeRef::Host(host) }
            if ledger.started.contains(host) && ledger.joined.get(host) == Some(&node))
    };
    ledger.plan.steps.iter().any(is_its_hook) && !has_succeeded(ledger, Hook::Joined, node)
}

/// Returns a poll of the node's state. A `leaving` hook needs an empty node, so its replicas are counted too,
/// except in a repair.
pub(super) fn build_poll(state: &State, at: Timestamp, hook: Hook, node: &NodeRef) -> Look {
    let mut look = Look::default();
    if hook == Hook::Leaving
        && let NodeRef::Id(node) = node
        && !state.is_repair()
    {
        let count = Query::ReplicaCounts(planned_stores(&state.ledger.plan, &[*node]).into_iter().collect());
        let queries = [Query::Liveness, count];
        look = poll_gateways(state, at, &queries, &queries);
    }

    add_queries(state, at, &mut look);
    look
}

/// Starts a hook, and waits for its success. A failure in an earlier run does not count: the hook runs again.
pub(super) fn decide(ctx: &mut Ctx<'_>, hook: Hook, node: &NodeRef) -> Verdict {
    let ledger = &ctx.state.ledger;
    let Some(node) = resolve_node(ledger, node) else {
        return Verdict::stop(StopReason::Journal, format!("the journal does not record a join of {node}"));
    };
    let what = format!("the {hook} hook for {}", name(ledger, node));
    let run = ledger.hook(hook, node);

    if ledger.plan.request.operation.is_repair() {
        return match run {
            Some(_) => Verdict::Done(format!("{what} was started; a repair does not wait for hooks")),
            None => start_or_skip(ctx, hook, node),
        };
    }

    let was_started_here = ctx.state.hooks.was_started_in_stage((hook, node));
    match run.and_then(|run| run.result.as_ref()) {
        Some(Ok(())) => Verdict::Done(format!("{what} has succeeded")),
        Some(Err(error)) if was_started_here => {
            Verdict::stop(StopReason::Hook, format!("{what} failed: {error}"))
        }
        None if was_started_here => Verdict::AwaitHook,
        // The operation may have been resumed long after the node was proven empty.
        _ if hook == Hook::Leaving => stop::block_unless_empty(ctx, node)
            .or_else(|| restarts::keep_live_node(ctx, node))
            .unwrap_or_else(|| start_or_skip(ctx, hook, node)),
        _ => start_or_skip(ctx, hook, node),
    }
}

/// Starts the next hook again that an earlier run of a repair began and did not finish. A repair does not
/// wait for its hooks, so the hook's step is already done, and would not repeat it. Returns `None` if the
/// current step may go on.
pub(super) fn repeat_interrupted(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let (hook, node) = ctx.state.hooks.next_interrupted()?;
    let verdict = start_or_skip(ctx, hook, node);
    if matches!(verdict, Verdict::Wait(_)) {
        // The repair continues meanwhile, but later hooks must not overtake this one.
        let is_at_hook_or_end = matches!(ctx.state.current_step(), Some(Step::Hook { .. }) | None);
        return if is_at_hook_or_end { Some(verdict) } else { None };
    }

    ctx.state.hooks.note_repeated();
    // `Done` means that the hook was skipped. It must not finish the current step.
    let Verdict::Done(skipped) = verdict else { return Some(verdict) };
    ctx.note(skipped);
    Some(Verdict::Again)
}

/// Returns the next hook that an undo must run: `removed` for the nodes that have left, then `joined` for
/// those that stay.
///
/// `emptied` are the marked nodes that went down by themselves and hold no replicas.
pub(super) fn start_undo_hook(ctx: &Ctx<'_>, emptied: &BTreeSet<NodeId>) -> Option<Verdict> {
    let state = &*ctx.state;
    let ledger = &state.ledger;
    let stopped_or_gone = &ledger.stopped | &ledger.removed_gone();
    let departed = &stopped_or_gone | emptied;
    // A node that has had `leaving` or `removed` needs `joined` if it is a member again.
    let announced_as_leaving = ledger.hooks.iter().filter(|run| run.hook != Hook::Joined).map(|run| run.node);
    // If we took over a node's mark, the operation that set it may have run `leaving`.
    let taken_over = ledger.marked.iter().copied().filter(|node| ledger.plan.adopts(*node));
    let may_stay = announced_as_leaving.chain(taken_over).chain(ledger.joined.values().copied());

    let removed_hooks = departed.into_iter().map(|node| (Hook::Removed, node));
    let joined_hooks = may_stay.map(|node| (Hook::Joined, node));
    let candidates = removed_hooks.chain(joined_hooks);

    let configured_hooks = &ledger.plan.request.options.hooks;
    let mut due = candidates
        .filter(|(hook, node)| configured_hooks.contains(hook) && has_yet_to_start(state, *hook, *node));

    let may_wait = ctx.at.duration_since(ctx.entered()) < state.policy().act_deadline;
    // Start a hook only if the node's present state calls for it. `Leaving` means that it is not seen down
    // yet.
    due.find_map(|(hook, node)| match owed_hook(ctx, node) {
        Err(waiting) => Some(waiting),
        Ok(Owed::Hook(owed)) if owed == hook => Some(Verdict::StartHook(hook, node)),
        Ok(Owed::Hook(Hook::Leaving)) if hook == Hook::Removed && may_wait => {
            Some(Verdict::Wait(format!("{}, which was told to stop, to be seen down", name(ledger, node))))
        }
        Ok(_) => None,
    })
}

fn has_yet_to_start(state: &State, hook: Hook, node: NodeId) -> bool {
    !has_succeeded(&state.ledger, hook, node)
        && !state.hooks.was_started_in_stage((hook, node))
        && !state.hooks.is_queued((hook, node))
}

pub(in crate::execute) fn failure_warning(ledger: &Ledger, run: &HookRun) -> Option<Warning> {
    let error = run.result.as_ref()?.as_ref().err()?;
    let cure =
        if continues_past_failures(ledger) { "so do its work by hand" } else { "and a resume repeats it" };
    let text = format!("the {} hook for {} failed, {cure}: {error}", run.hook, name(ledger, run.node));
    Some(Warning::new(WarningKind::HookFailed, text).with_node(run.node).with_hook(run.hook))
}

impl Ledger {
    /// Describes the hooks whose latest run has failed, each with its error.
    ///
    /// Omits a `leaving` hook that was followed by `joined`, and a hook that was skipped when the operation
    /// was resumed.
    pub fn failed_hooks(&self) -> Vec<String> {
        failures(self).map(|warning| warning.to_string()).collect()
    }
}

pub(in crate::execute) fn failures(ledger: &Ledger) -> impl Iterator<Item = Warning> {
    let relevant = ledger.hooks.iter().filter(|run| !is_superseded(ledger, run) && !was_skipped(ledger, run));
    relevant.filter_map(|run| failure_warning(ledger, run))
}

fn continues_past_failures(ledger: &Ledger) -> bool {
    ledger.plan.request.operation.is_repair() || ledger.cancel == Some(Cancel::Undo)
}

/// Returns `true` for a `leaving` hook whose node has also had `joined`, as in an undo.
fn is_superseded(ledger: &Ledger, run: &HookRun) -> bool {
    run.hook == Hook::Leaving && ledger.hook(Hook::Joined, run.node).is_some()
}

/// Returns `true` if the failed hook `run` was skipped on a resume. A failed hook normally stops the
/// operation at its step, so it was skipped if the operation is past that step. A repair or an undo goes on
/// after a failed hook anyway, which is not a skip.
fn was_skipped(ledger: &Ledger, run: &HookRun) -> bool {
    if continues_past_failures(ledger) {
        return false;
    }
    ledger.plan.steps.iter().take(ledger.cursor).any(|step| match step {
        Step::Hook { hook, node } => *hook == run.hook && resolve_node(ledger, node) == Some(run.node),
        _ => false,
    })
}
