//! Marks dead nodes whose machines will not come back.
//!
//! A dead node is marked only if no member sees it live, its host shows no process, and every range has a
//! live majority.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};

use super::gone::{describe_last_unaware_member, majority_problems, time_until_dead_query};
use super::leave::changed_identity;
use super::names::{names, verb};
use super::verdict::{self, Ctx, Verdict};
use super::view::{MarkState, health_queries, mark_state, member_problems, poll_gateways, successor};
use crate::execute::event::Look;
use crate::execute::state::State;
use crate::execute::work::Gate;
use crate::fact::Fact;
use crate::journal::{Act, ActResult, StopReason};
use crate::observation::gone::{seen_alive, unaware};
use crate::ports::ProcessState;
use crate::rows::Query;
use crate::topology::NodeId;

/// Time to wait after a failed mark command, in case the liveness table shows that the mark was set anyway.
const MARK_SHOWS_WITHIN: SignedDuration = SignedDuration::from_secs(5);

pub(super) fn build_mark_poll(state: &State, gate: &Gate, at: Timestamp, nodes: &[NodeId]) -> Look {
    let mut first = vec![Query::Liveness, Query::Nodes, Query::Stores];
    if gate.reads_health {
        first = health_queries().to_vec();
    }
    first.push(time_until_dead_query());

    let mut look = poll_gateways(state, at, &first, &[Query::Liveness]);
    if gate.reads_health {
        ask_every_member(state, &mut look);
        look.processes.extend(nodes.iter().filter_map(|n| state.stop_target(*n, at)));
    }
    look
}

/// Adds a liveness query for every member, because any of them may see a node live that the first two
/// consider dead.
pub(super) fn ask_every_member(state: &State, look: &mut Look) {
    for gateway in state.members() {
        if !look.asks.iter().any(|(address, _)| *address == gateway.sql_address) {
            look.asks.push((gateway.sql_address.clone(), Query::Liveness));
        }
    }
}

pub(super) fn decide_mark(ctx: &mut Ctx<'_>, gate: &mut Gate, nodes: &[NodeId]) -> Verdict {
    let needed = ctx.state.views_needed();
    let marks: Vec<MarkState> = nodes.iter().map(|n| mark_state(ctx.looked, *n, needed)).collect();
    let list = names(&ctx.state.ledger, nodes);
    let ours = nodes.iter().any(|n| ctx.state.ledger.marked.contains(n));

    if marks.iter().all(|b| *b == MarkState::Set) && ours {
        return Verdict::Done(format!(
            "{list} {} marked (confirmed by {needed} members)",
            verb(nodes, "is", "are")
        ));
    }
    if marks.contains(&MarkState::Unclear) {
        return Verdict::Wait(format!("{needed} members to agree on which nodes are marked"));
    }

    let lately =
        ctx.state.pacing.acted_at.is_some_and(|acted| ctx.at.duration_since(acted) < MARK_SHOWS_WITHIN);
    match &ctx.state.ledger.last {
        Some((Act::MarkGone { .. }, ActResult::Done(_) | ActResult::Counted(_))) => {
            return Verdict::Wait(format!("{needed} members to see the mark of {list}"));
        }
        // The server can return an error after it has set the mark.
        Some((Act::MarkGone { .. }, ActResult::Failed { .. })) if lately => {
            return Verdict::Wait(format!(
                "the mark of {list} to appear, in case the failed command has set it"
            ));
        }
        _ => {}
    }

    if let Some(verdict) = stop_if_alive(ctx, nodes) {
        return verdict;
    }
    if let Some(why) = changed_identity(ctx, nodes) {
        return Verdict::stop(StopReason::GateClosed, why);
    }
    if let Some(verdict) = await_stores_counted_dead(ctx, nodes) {
        return verdict;
    }

    if !gate.reads_health {
        gate.reads_health = true;
        return Verdict::Again;
    }
    let leaving: BTreeSet<NodeId> = nodes.iter().copied().collect();
    let mut why = member_problems(ctx, &leaving);
    why.extend(majority_problems(ctx));
    if !why.is_empty() {
        return verdict::await_preconditions(ctx, why);
    }
    verdict::attempt(ctx, Act::MarkGone { nodes: nodes.to_vec() }, &format!("marking {list}"))
}

/// Returns a verdict if a supposedly dead node is running: a member sees it live, or its host shows its
/// process.
fn stop_if_alive(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Option<Verdict> {
    let by = seen_alive(ctx.obs, nodes);
    let mut lines: Vec<String> =
        by.iter().map(|(id, gateway)| format!("{id} is alive according to {gateway}")).collect();
    for id in nodes {
        if ctx.looked.processes.get(id) == Some(&ProcessState::Running) && successor(ctx, *id).is_none() {
            lines.push(format!("{id} is running on its host, or its port is in use"));
        }
    }

    if lines.is_empty() {
        return None;
    }
    if ctx.state.has_changed_nothing() {
        return Some(Verdict::Unfit(lines));
    }

    let list = names(&ctx.state.ledger, nodes);
    Some(Verdict::stop_with(
        StopReason::GateClosed,
        format!(
            "{list} {} stated to be gone, but still {}; nothing was marked",
            verb(nodes, "was", "were"),
            verb(nodes, "runs", "run")
        ),
        lines,
        vec![
            format!("leave {list} in the cluster: nothing has changed"),
            "or stop the process permanently, then resume the operation".to_owned(),
        ],
    ))
}

/// Unless a new host has joined, waits until every member considers the dead nodes' stores dead. Before that,
/// a member would remove live replicas instead of dead ones.
fn await_stores_counted_dead(ctx: &mut Ctx<'_>, nodes: &[NodeId]) -> Option<Verdict> {
    if !ctx.state.ledger.plan.change.add.is_empty() {
        return None;
    }

    for (node, until) in unaware(ctx.obs, nodes) {
        if let Fact::Unknown(why) = until {
            let dead = names(&ctx.state.ledger, nodes);
            let waiting = format!("{node} to report when it counts the stores of {dead} as dead ({why})");
            return Some(verdict::wait_or_time_out(ctx, waiting));
        }
    }
    describe_last_unaware_member(ctx, nodes).map(Verdict::Wait)
}
