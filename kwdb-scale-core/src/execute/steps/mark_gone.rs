//! Marks dead nodes whose machines will not come back.
//!
//! A dead node is marked only if no member sees it live, its host shows no process, and every range has a
//! live majority.
//!
//! A mark can lower the number of replicas that ranges need. A member that is [`unaware`] of the dead stores
//! would then drop live replicas and keep the dead one. So such a mark waits until every member counts the
//! stores as dead, and the step before it lowers `server.time_until_store_dead` to keep that wait short. The
//! same setting ends the wait for a node that [bars marks](barring_marks).

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::await_repair::{self, describe_last_unaware_member, majority_problems};
use super::leaving_nodes::emptiness::block_if_recommissioned;
use super::mark::changed_identity;
use super::restore_setting;
use super::set_setting;
use super::vocabulary::names::{name, names, short_names, verb};
use super::vocabulary::setting;
use super::vocabulary::verdict::{self, ACT_SHOWS_WITHIN, Ctx, Verdict};
use super::vocabulary::view::{
    MarkState, health_queries, mark_state, member_problems, poll_gateways, successor,
};
use crate::assess::mark_lowers_need;
use crate::execute::event::Look;
use crate::execute::state::State;
use crate::execute::state::work::{Gate, Marking};
use crate::fact::Fact;
use crate::journal::{Act, ActResult, StopReason};
use crate::observation::gone::{barring_marks, is_dead_time_high, seen_alive, unaware};
use crate::policy::{LOW_TIME_UNTIL_DEAD_TEXT, TIME_UNTIL_DEAD};
use crate::ports::ProcessState;
use crate::rows::Query;
use crate::topology::NodeId;
use crate::warning::{Warning, WarningKind};

/// Returns the poll of the step that marks the gone `nodes`. Usually it only follows the copying of their
/// replicas to other nodes. Just before an action (`reads_health`), it reads the cluster's health instead,
/// and checks that no member sees the nodes live and that their processes do not run.
pub(super) fn build_poll(state: &State, work: &Marking, at: Timestamp, nodes: &[NodeId]) -> Look {
    if !work.gate.reads_health {
        return await_repair::build_poll(state, &work.removal, at, nodes);
    }

    let mut for_first_gateway = health_queries().to_vec();
    for_first_gateway.extend(setting::queries(vec![TIME_UNTIL_DEAD.to_owned()]));

    let mut look = poll_gateways(state, at, &for_first_gateway, &[Query::Liveness]);
    ask_every_member(state, &mut look);
    look.processes.extend(nodes.iter().filter_map(|node| state.stop_target(*node, at)));
    look
}

/// Adds a liveness query for each member that the poll does not ask yet. Any member may see a node live that
/// the gateways see down.
pub(super) fn ask_every_member(state: &State, look: &mut Look) {
    for gateway in state.members() {
        if !look.asks.iter().any(|(address, _)| *address == gateway.sql_address) {
            look.asks.push((gateway.sql_address.clone(), Query::Liveness));
        }
    }
}

/// Decides on the step that lowers `server.time_until_store_dead` before the mark.
pub(super) fn decide_lowering(ctx: &mut Ctx<'_>, work: &mut Marking, nodes: &[NodeId]) -> Verdict {
    if let Some(verdict) = block_unless_gone(ctx, work, nodes).or_else(|| lower_dead_time(ctx, work, nodes)) {
        return verdict;
    }

    match ctx.obs.setting(TIME_UNTIL_DEAD) {
        Fact::Known(Some(value)) => Verdict::Done(format!("{TIME_UNTIL_DEAD} is {value}")),
        _ => Verdict::Done(format!("{TIME_UNTIL_DEAD} could not be read")),
    }
}

/// Marks the gone `nodes` once none of the checks below asks to wait or stop, and is done when the members
/// see the mark.
pub(super) fn decide_mark(ctx: &mut Ctx<'_>, work: &mut Marking, nodes: &[NodeId]) -> Verdict {
    // The previous step has lowered `server.time_until_store_dead`, but an earlier run may have restored it
    // when it stopped. So it may have to be lowered again.
    let obstacle = confirm_mark(ctx, nodes)
        .or_else(|| block_unless_gone(ctx, work, nodes))
        .or_else(|| lower_dead_time(ctx, work, nodes))
        .or_else(|| await_aware_members(ctx, work, nodes))
        .or_else(|| await_dead_upgrading_nodes(ctx))
        .or_else(|| block_unless_healthy(ctx, &mut work.gate, nodes));
    if let Some(verdict) = obstacle {
        return verdict;
    }

    let what = format!("marking {}", names(&ctx.state.ledger, nodes));
    verdict::attempt(ctx, Act::MarkGone { nodes: nodes.to_vec() }, &what)
}

/// Ends the step once the members see our mark. Returns `None` if the nodes have yet to be marked.
fn confirm_mark(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Option<Verdict> {
    let needed = ctx.state.views_needed();
    let marks: Vec<MarkState> = nodes.iter().map(|n| mark_state(ctx.looked, *n, needed)).collect();
    let list = short_names(&ctx.state.ledger, nodes);
    let has_tried_to_mark = nodes.iter().any(|n| ctx.state.ledger.marked.contains(n));

    if marks.iter().all(|b| *b == MarkState::Set) && has_tried_to_mark {
        let is = verb(nodes, "is", "are");
        return Some(Verdict::Done(format!("{list} {is} marked (confirmed by {needed} members)")));
    }
    if marks.contains(&MarkState::Unclear) {
        return Some(Verdict::Wait(format!("{needed} members to agree on which nodes are marked")));
    }

    match &ctx.state.ledger.last {
        Some((Act::MarkGone { .. }, ActResult::Done(_) | ActResult::Counted(_))) => {
            Some(Verdict::Wait(format!("{needed} members to see the mark of {list}")))
        }
        // The server can return an error after it has set the mark.
        Some((Act::MarkGone { .. }, ActResult::Failed { .. })) if ctx.has_acted_within(ACT_SHOWS_WITHIN) => {
            Some(Verdict::Wait(format!(
                "the mark of {list} to appear, in case the failed command has set it"
            )))
        }
        _ => block_if_recommissioned(ctx, nodes),
    }
}

/// Refuses or stops the repair if one of the `nodes` that were declared gone shows signs of life, or no
/// longer has the identity that the plan recorded. Returns `None` if they may be marked.
fn block_unless_gone(ctx: &mut Ctx<'_>, work: &mut Marking, nodes: &[NodeId]) -> Option<Verdict> {
    if work.signs_of_life.is_empty() {
        work.signs_of_life = find_signs_of_life(ctx, nodes);
    }
    if work.signs_of_life.is_empty() {
        return changed_identity(ctx, nodes).map(|why| Verdict::stop(StopReason::GateClosed, why));
    }
    if ctx.state.has_changed_nothing() {
        return Some(Verdict::Unfit(work.signs_of_life.clone()));
    }

    // The repair may have lowered `server.time_until_store_dead`, so restore that before stopping.
    // `reads_health` makes the next poll count the replicas, which the stop reports.
    work.gate.reads_health = true;
    let restoring = setting::unless_done(restore_setting::ensure_restored(ctx, TIME_UNTIL_DEAD));
    Some(restoring.unwrap_or_else(|| stop_for_return(ctx, work, nodes)))
}

/// Returns one line for each sign that one of the gone `nodes` is running: a member sees it live, or its host
/// shows its process.
fn find_signs_of_life(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Vec<String> {
    let sightings = seen_alive(ctx.obs, nodes);
    let mut lines: Vec<String> =
        sightings.iter().map(|(id, gateway)| format!("{id} is alive according to {gateway}")).collect();
    for id in nodes {
        // If another live node (a successor) has the address now, the process may be that node's.
        if ctx.looked.processes.get(id) == Some(&ProcessState::Running) && successor(ctx, *id).is_none() {
            lines.push(format!("{id} is running on its host, or its port is in use"));
        }
    }
    lines
}

/// Returns the stop for nodes that were stated to be gone, but show signs of life.
fn stop_for_return(ctx: &Ctx<'_>, work: &Marking, nodes: &[NodeId]) -> Verdict {
    let list = names(&ctx.state.ledger, nodes);
    let message = format!(
        "{list} {} stated to be gone, but still {}; nothing was marked",
        verb(nodes, "was", "were"),
        verb(nodes, "runs", "run")
    );

    let mut evidence = Vec::new();
    if ctx.state.ledger.saved.contains_key(TIME_UNTIL_DEAD) {
        evidence.push(describe_moved_replicas(ctx, work, nodes));
    }
    evidence.extend_from_slice(&work.signs_of_life);

    let next = vec![
        format!("to keep {list} in the cluster, undo the operation"),
        "or stop the process permanently, then resume the operation".to_owned(),
    ];
    Verdict::stop_with(StopReason::GateClosed, message, evidence, next)
}

/// Describes how many replicas KWDB has moved off `nodes` while `server.time_until_store_dead` was lowered.
/// For the stop of a repair whose nodes have come back.
fn describe_moved_replicas(ctx: &Ctx<'_>, work: &Marking, nodes: &[NodeId]) -> String {
    let list = names(&ctx.state.ledger, nodes);
    let left: Option<u64> = nodes.iter().map(|id| ctx.obs.nodes.get(id)?.replicas.known()).sum();
    // Only the moves of this run were counted.
    let before = work.removal.moves.watch.highest_count();

    let moved = match left {
        Some(left) if left < before => {
            format!(
                "at least {} replicas of {list} were rebuilt elsewhere, and {left} are left",
                before - left
            )
        }
        Some(left) => format!("replicas of {list} may have been rebuilt elsewhere, and {left} are left"),
        None => format!("replicas of {list} may have been rebuilt elsewhere"),
    };
    format!("{TIME_UNTIL_DEAD} is restored; while it was low, {moved}")
}

/// Lowers `server.time_until_store_dead`, if the plan allows it and the gone `nodes` could otherwise be
/// marked only after that time. Returns `None` once that is done, not needed, or has failed: a failure only
/// slows the repair.
fn lower_dead_time(ctx: &mut Ctx<'_>, work: &mut Marking, nodes: &[NodeId]) -> Option<Verdict> {
    // The mark waits for members that do not count the stores as dead yet, and for nodes that died in an
    // upgrade.
    let would_wait = !unaware(ctx.obs, nodes).is_empty() || !barring_marks(ctx.obs).is_empty();
    let is_needed = would_wait && is_dead_time_high(ctx.obs);
    if !is_needed || !ctx.state.ledger.plan.lowers_dead_time() || work.has_tried_lowering {
        return None;
    }
    if let Some(verdict) = block_unless_healthy(ctx, &mut work.gate, nodes) {
        return Some(verdict);
    }

    let was_set = matches!(ctx.state.ledger.last, Some((Act::SetSetting { .. }, ActResult::Done(_))));
    let failure = match set_setting::ensure_set(ctx, TIME_UNTIL_DEAD, LOW_TIME_UNTIL_DEAD_TEXT) {
        Verdict::Stop(stopped) => stopped.message,
        // The low value was set, and would show by now, but does not.
        Verdict::Wait(_) if was_set && !ctx.has_acted_within(ACT_SHOWS_WITHIN) => {
            format!("someone else has raised {TIME_UNTIL_DEAD}")
        }
        verdict => return setting::unless_done(verdict),
    };

    // Reset the count of failed attempts, so that these do not count against the mark.
    ctx.state.timers.turn_to_next_action();
    work.has_tried_lowering = true;
    ctx.note(failure);
    None
}

/// Delays the mark of the gone `nodes` until every member counts their stores as dead. Returns `None` to go
/// on.
///
/// A member that started after they died is "unaware" of that for `server.time_until_store_dead`. If the mark
/// makes ranges go from five replicas to three, such a member may drop live replicas and keep dead ones.
fn await_aware_members(ctx: &mut Ctx<'_>, work: &mut Marking, nodes: &[NodeId]) -> Option<Verdict> {
    // If ranges need as many replicas after the mark as before (`keeps_need`), none is dropped, and there is
    // no reason to wait.
    if ctx.obs.zones.known().is_some() {
        work.keeps_need = !mark_lowers_need(ctx.obs, nodes);
    }
    let unaware_members = unaware(ctx.obs, nodes);
    if unaware_members.is_empty() {
        return None;
    }

    if is_dead_time_high(ctx.obs) {
        if !work.keeps_need || ctx.state.ledger.plan.lowers_dead_time() {
            await_repair::warn_of_high_dead_time(ctx, nodes);
        }
        // Do not wait if the plan adds a node: nothing would be copied to it for the whole dead time, by
        // default half an hour.
        if !ctx.state.ledger.plan.change.add.is_empty() {
            return None;
        }
    }
    if work.keeps_need {
        return None;
    }

    // During the wait, the polls follow the repair instead of testing the health for the mark.
    work.gate.reads_health = false;
    let first_unknown = unaware_members.iter().find_map(|(node, until)| Some((node, until.why_unknown()?)));
    if let Some((node, why)) = first_unknown {
        let member = name(&ctx.state.ledger, *node);
        let dead = names(&ctx.state.ledger, nodes);
        let waiting = format!("{member} to report when it counts the stores of {dead} as dead ({why})");
        return Some(verdict::wait_or_time_out(ctx, waiting));
    }

    await_repair::repair_without_mark(ctx, &mut work.removal, nodes);
    describe_last_unaware_member(ctx, nodes).map(Verdict::Wait)
}

/// Returns a wait if a node has died during its upgrade. KWDB refuses every mark until it counts that node as
/// dead, which takes `server.time_until_store_dead`.
fn await_dead_upgrading_nodes(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let (node, until) = barring_marks(ctx.obs).pop()?;
    let name = name(&ctx.state.ledger, node);

    if is_dead_time_high(ctx.obs) {
        let text = format!(
            "{name} died during its upgrade, and bars every mark for {TIME_UNTIL_DEAD}; run SET CLUSTER SETTING \
             {TIME_UNTIL_DEAD} = '{LOW_TIME_UNTIL_DEAD_TEXT}'; and set it back after the repair"
        );
        ctx.warn(Warning::new(WarningKind::SlowRepair, text).with_setting(TIME_UNTIL_DEAD));
    }

    let until = until.map(|until| until.strftime("%H:%M:%S UTC"));
    Some(Verdict::Wait(format!("KWDB to count {name}, which died during its upgrade, as dead ({until})")))
}

/// Returns a verdict unless this poll shows healthy members, and a live majority for every range.
fn block_unless_healthy(ctx: &mut Ctx<'_>, gate: &mut Gate, nodes: &[NodeId]) -> Option<Verdict> {
    // This poll has not read the health, so ask for one that does.
    if !gate.reads_health {
        gate.reads_health = true;
        return Some(Verdict::Again);
    }

    let leaving: BTreeSet<NodeId> = nodes.iter().copied().collect();
    let mut why = member_problems(ctx, &leaving);
    why.extend(majority_problems(ctx));
    (!why.is_empty()).then(|| verdict::await_preconditions(ctx, why))
}
