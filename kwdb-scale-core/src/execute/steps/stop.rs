//! Stops an empty node: checks the preconditions, counts its replicas once more, sends the
//! command, and has the remaining members confirm the result.
//!
//! While one node's liveness is expiring, the next empty node of the batch is stopped, under the same
//! conditions as in its own step. That step then finds it already stopped.

use jiff::{SignedDuration, Timestamp, Unit};

use super::leaving_nodes::boot;
use super::leaving_nodes::down::{self, count_expired_views};
use super::leaving_nodes::emptiness::{planned_stores, stop_for_recommission};
use super::new_nodes::restarts;
use super::vocabulary::names::name;
use super::vocabulary::sickness;
use super::vocabulary::verdict::{self, Ctx, Verdict};
use super::vocabulary::view::{
    MarkState, address_problem, gateway_views, health_problems, health_queries, mark_state, marked_so_far,
    poll_gateways, successor,
};
use super::workload::{jobs, streams};
use crate::execute::event::Look;
use crate::execute::state::State;
use crate::execute::state::work::Gate;
use crate::journal::{Act, ActResult, Record, StopReason};
use crate::plan::Step;
use crate::ports::ProcessState;
use crate::request::NodeRef;
use crate::rows::Query;
use crate::topology::{HostName, NodeId, StoreId};
use crate::util::time::later;
use crate::warning::{Warning, WarningKind};

/// Maximum age of the final replica count. An older one is repeated before the stop.
const CONFIRMATION_LASTS: SignedDuration = SignedDuration::from_secs(60);
/// KWDB ends its process ten seconds after a request to shut down. A busy machine needs longer.
const EXIT_TAKES: SignedDuration = SignedDuration::from_secs(30);
/// The interval between polls while only the exit or the members' gossip is awaited.
const NEAR_THE_EXIT: SignedDuration = SignedDuration::from_millis(500);

/// Returns the node of the current step, and the nodes of the stop steps that directly follow it.
fn nodes_stopped_together(state: &State) -> Vec<NodeId> {
    let steps = state.ledger.plan.steps.iter().skip(state.ledger.cursor);
    let stops = steps.map_while(|step| match step {
        Step::Stop { node } => Some(*node),
        _ => None,
    });
    stops.collect()
}

pub(super) fn build_poll(state: &State, gate: &Gate, at: Timestamp) -> Look {
    let nodes = nodes_stopped_together(state);
    let mut look = build_precondition_poll(state, gate, at, &nodes);
    boot::add_inspection(state, &mut look);
    look.processes.extend(nodes.into_iter().filter_map(|node| state.stop_target(node, at)));
    look
}

/// Returns the poll before the empty `nodes` are drained or stopped. It reads their marks and counts their
/// replicas. With `gate.reads_health`, it also reads the cluster's health, its streams, its pipes and its jobs.
pub(super) fn build_precondition_poll(state: &State, gate: &Gate, at: Timestamp, nodes: &[NodeId]) -> Look {
    let stores: Vec<StoreId> = planned_stores(&state.ledger.plan, nodes).into_iter().collect();
    let count = Query::ReplicaCounts(stores);
    let mut for_first_gateway = vec![Query::Liveness, Query::Nodes, count.clone()];
    if gate.reads_health {
        for_first_gateway = health_queries().to_vec();
        for_first_gateway.extend([count.clone(), Query::Streams, Query::Pipes, Query::Jobs]);
    }
    poll_gateways(state, at, &for_first_gateway, &[Query::Liveness, Query::Nodes, count])
}

/// Stops `node`. The members take some seconds to see it down, so meanwhile this begins to stop the next
/// leaving node.
pub(super) fn decide(ctx: &mut Ctx<'_>, gate: &mut Gate, node: NodeId) -> Verdict {
    let nodes = nodes_stopped_together(ctx.state);
    for node in &nodes {
        down::observe(ctx, *node);
    }

    let verdict = decide_for_node(ctx, gate, node);
    if !matches!(verdict, Verdict::Wait(_)) || !down::was_told_to_stop(ctx, node) {
        return verdict;
    }

    let notes_before = ctx.notify.len();
    let saved_state = (ctx.state.timers.clone(), ctx.state.schedule.clone(), ctx.state.notes.clone());
    let next = nodes.into_iter().find(|n| *n != node && !ctx.state.ledger.stopped.contains(n));
    if let Some(next) = next
        && may_stop_early(ctx, next)
        && let verdict_for_next @ (Verdict::Act(_) | Verdict::Again) = decide_for_node(ctx, gate, next)
    {
        return verdict_for_next;
    }

    // The next node cannot be stopped yet. Discard its notes and timers, because its own step will wait and
    // report the reason.
    ctx.notify.truncate(notes_before);
    (ctx.state.timers, ctx.state.schedule, ctx.state.notes) = saved_state;
    gate.reads_health = false;
    verdict
}

pub(super) fn have_all_exited(state: &State) -> bool {
    let has_exited = |node| state.stops.tracked(node).is_some_and(|down| down.ended_since.is_some());
    nodes_stopped_together(state).into_iter().all(has_exited)
}

/// Returns `true` if a node may be stopped before its own step: no pause holds it back, and no poll goes
/// through it.
fn may_stop_early(ctx: &Ctx<'_>, node: NodeId) -> bool {
    let may_begin = !ctx.state.ledger.is_suspending() || ctx.state.stops.has_begun(node);
    may_begin && ctx.state.gateways(ctx.at).iter().all(|gateway| gateway.node != node)
}

/// Returns a wait or a stop unless two members confirm that an emptied node is still marked and empty.
pub(super) fn block_unless_empty(ctx: &Ctx<'_>, node: NodeId) -> Option<Verdict> {
    let needed = ctx.state.views_needed();
    let name = name(&ctx.state.ledger, node);
    match mark_state(ctx.looked, node, needed) {
        MarkState::Set => {}
        MarkState::Clear => return Some(stop_for_recommission(ctx, node)),
        MarkState::Unclear => {
            return Some(Verdict::Wait(format!("{needed} members to confirm that {name} is still marked")));
        }
    }

    let stores = planned_stores(&ctx.plan(), &[node]);
    let counts: Vec<u64> =
        gateway_views(ctx.looked).iter().filter_map(|v| v.replica_count(&stores)).map(|(n, _)| n).collect();
    if counts.len() < needed {
        return Some(Verdict::Wait(format!("{needed} members to count the replicas on {name}")));
    }

    let left = counts.into_iter().find(|n| *n > 0)?;
    Some(Verdict::stop(
        StopReason::GateClosed,
        format!("{name} holds {left} replicas again; it was not stopped"),
    ))
}

/// Stops the process of the empty `node`. Is done once enough members see the node down, its process is known
/// to have ended, and no unit or container will restart it.
fn decide_for_node(ctx: &mut Ctx<'_>, gate: &mut Gate, node: NodeId) -> Verdict {
    let needed = ctx.state.views_needed();
    let name = name(&ctx.state.ledger, node);
    if let Some(verdict) = block_unless_empty(ctx, node) {
        return verdict;
    }

    // `expired_views` counts the members that see the node's liveness expired. A successor is another live
    // node at its address.
    let expired_views = count_expired_views(ctx, node);
    let is_confirmed_down = expired_views >= needed;
    let process = ctx.looked.processes.get(&node).copied().unwrap_or(ProcessState::Unknown);
    let successor = successor(ctx, node);
    let has_stop_succeeded = ctx.state.ledger.ended_there.contains(&node);
    if successor.is_none() && down::is_back(ctx, node, expired_views) {
        return stop_for_restarted_node(ctx, node);
    }

    let is_host_silent = ctx.looked.processes.get(&node) == Some(&ProcessState::Unknown);
    if expired_views == 0 && is_host_silent && !has_stop_succeeded {
        ctx.note(format!("the host of {name} does not answer, or is another machine; check the network if this step is slow"));
    }
    if is_confirmed_down && process == ProcessState::Running && successor.is_none() {
        if may_be_exiting(ctx, node) {
            return Verdict::Wait(format!("the process of {name} to end"));
        }

        // The members see the node down, yet something runs. The node is frozen or cut off, or the process is
        // not the node's. A stop command could fail or hit the wrong process.
        let address = ctx.plan().leaving(node).map_or_else(String::new, |l| l.address.to_string());
        let diagnosis = sickness::diagnosis_of(ctx, node).describe(&[&name]);
        let text = format!(
            "{diagnosis}; it is empty, so if the process at {address} is the kwbase of its store, end that with \
             kill -9; or switch its machine off, and resume this operation with --gone"
        );
        ctx.warn(Warning::new(WarningKind::NodeDown, text).with_node(node));

        let waiting = format!(
            "{name} to stop or to recover: its liveness has expired, but its process is running or \
             {address} is in use"
        );
        return verdict::wait_or_time_out(ctx, waiting);
    }

    let lacks_proof_of_exit = process == ProcessState::Unknown && successor.is_none() && !has_stop_succeeded;
    if is_confirmed_down && lacks_proof_of_exit {
        return if ctx.state.is_node_gone(node) {
            accept_loss(ctx, node)
        } else {
            await_proof_of_exit(ctx, node)
        };
    }

    // A unit or a container may restart a node that is down, unless our stop command has disabled it.
    let will_not_be_restarted = has_stop_succeeded || successor.is_some() || owner_host(ctx, node).is_none();
    let has_vanished = down::may_skip_expiry(ctx, node) && down::has_vanished(ctx, node);
    if (is_confirmed_down || has_vanished) && will_not_be_restarted {
        if successor.is_none()
            && let Some(waiting) = await_staying_down(ctx, node, &name)
        {
            return waiting;
        }
        if successor.is_none()
            && ctx.state.current_step() == Some(&Step::Stop { node })
            && let Some(host) = owner_host(ctx, node).cloned()
            && let Some(inspecting) = boot::check_unit(ctx, node, host)
        {
            return inspecting;
        }

        let proof = match (successor, process) {
            (Some(other), _) => format!("{other} has its address now"),
            (None, ProcessState::Stopped) => "its process has ended".to_owned(),
            (None, _) => "its process was ended, and its host and address have not answered since".to_owned(),
        };
        let seen = if is_confirmed_down { "its liveness has expired" } else { "it is down" };
        return Verdict::Done(format!(
            "{name} is removed: {proof}, {needed} members confirm that {seen}, and it holds no data"
        ));
    }

    let is_seen_down_by_too_few = (1..needed).contains(&expired_views);
    if down::was_told_to_stop(ctx, node) || is_seen_down_by_too_few {
        ctx.wake(later(ctx.at, down::expires_in(ctx, node)));
        if down::may_skip_expiry(ctx, node) {
            let soon = later(ctx.at, NEAR_THE_EXIT);
            let has_exited = process == ProcessState::Stopped;
            ctx.wake(if has_exited { down::must_stay_down_until(ctx, node).max(soon) } else { soon });
        }
        return Verdict::Wait(format!("the other members to see that {name} is gone"));
    }
    count_then_stop(ctx, gate, node, &name)
}

fn may_be_exiting(ctx: &Ctx<'_>, node: NodeId) -> bool {
    let is_stop_recent = ctx.state.timers.acted_at().is_some_and(|told| ctx.at < later(told, EXIT_TAKES));
    down::was_told_to_stop(ctx, node) && is_stop_recent
}

/// Returns a wait until the node has been down long enough to show that nothing restarts it.
fn await_staying_down(ctx: &mut Ctx<'_>, node: NodeId, name: &str) -> Option<Verdict> {
    let until = down::must_stay_down_until(ctx, node);
    if ctx.at >= until {
        return None;
    }

    ctx.wake(until);
    let left = until.duration_since(ctx.at);
    let left = left.round(Unit::Second).unwrap_or(left).max(SignedDuration::from_secs(1));
    Some(Verdict::Wait(format!("{name} to stay down for another {left:#}")))
}

/// Returns the next action for a node that is up: first a replica count by the server, then the stop.
fn count_then_stop(ctx: &mut Ctx<'_>, gate: &mut Gate, node: NodeId, name: &str) -> Verdict {
    match last_count_or_stop(ctx, node) {
        Some((Act::Confirm { .. }, ActResult::Counted(counted))) if is_count_recent(ctx) => {
            match counted.get(&node) {
                Some(0) => stop_node_if_safe(ctx, gate, node),
                Some(left) => Verdict::stop(
                    StopReason::GateClosed,
                    format!("the server counts {left} replicas on {name}; it was not stopped"),
                ),
                None => Verdict::Wait(format!("the server to count the replicas on {name}")),
            }
        }
        Some((stop @ Act::Stop { .. }, ActResult::Failed { kind, .. })) => {
            if kind.may_have_been_done() && may_still_stop(ctx, node) {
                return Verdict::Wait(format!(
                    "{name} to stop: the connection was lost after the command was sent"
                ));
            }

            match verdict::attempt(ctx, stop, &format!("stopping {name}")) {
                // A retry is due, but every stop needs a new count first.
                Verdict::Act(_) => request_final_count(ctx, gate, node, name),
                wait_or_give_up => wait_or_give_up,
            }
        }
        _ => request_final_count(ctx, gate, node, name),
    }
}

fn last_count_or_stop(ctx: &Ctx<'_>, node: NodeId) -> Option<(Act, ActResult)> {
    ctx.state.ledger.last.clone().filter(|(act, _)| match act {
        Act::Stop { node: stopped } => *stopped == node,
        Act::Confirm { nodes } => nodes.contains(&node),
        _ => false,
    })
}

/// Returns `true` if this poll began soon after the final count. Its own length does not matter, because it
/// counts the replicas too, and a slow poll would otherwise outdate every count.
fn is_count_recent(ctx: &Ctx<'_>) -> bool {
    let times = ctx.state.timers.acted_at().zip(ctx.state.witnesses.asked_at());
    times.is_some_and(|(counted, asked)| asked.duration_since(counted) < CONFIRMATION_LASTS)
}

/// Returns the node's host if a unit or a container owns its process and may restart it.
pub(super) fn owner_host<'a>(ctx: &'a Ctx<'_>, node: NodeId) -> Option<&'a HostName> {
    let host = ctx.state.ledger.plan.leaving(node)?.host.as_ref()?;
    ctx.looked.owned.contains(host).then_some(host)
}

/// Warns, waits, and stops at the deadline, if a node's liveness has expired but its process cannot be
/// checked. It may only be cut off, and come back.
fn await_proof_of_exit(ctx: &mut Ctx<'_>, node: NodeId) -> Verdict {
    let name = name(&ctx.state.ledger, node);
    let (address, host) = match ctx.plan().leaving(node) {
        Some(leaving) => {
            let host = match &leaving.host {
                Some(host) => format!("host {host}"),
                None => "its host".to_owned(),
            };
            (leaving.address.to_string(), host)
        }
        // A valid plan stops only its leaving nodes.
        None => (String::new(), String::new()),
    };
    let waiting = format!(
        "proof that the process of {name} has ended: {host} does not answer, and a timeout at {address} is \
         no proof"
    );
    let machine = match ctx.state.ledger.machine_of(node) {
        NodeRef::Host(host) => host.to_string(),
        NodeRef::Id(node) => node.0.to_string(),
    };
    let text = format!(
        "{name} is empty and down, but {host} does not answer; if that machine is gone for good, stop this \
         operation, and resume it with --gone {machine}"
    );
    ctx.warn(Warning::new(WarningKind::NodeDown, text).with_node(node));

    let verdict = verdict::wait_or_time_out(ctx, waiting);
    let Verdict::Stop(mut stopped) = verdict else { return verdict };

    let doubt = format!(
        "{name} is empty and marked, and its liveness has expired; it may only be disconnected, and return \
         with the network"
    );
    stopped.evidence.insert(0, doubt);
    stopped.next.insert(0, format!("make {host} reachable, then resume the operation"));
    Verdict::Stop(stopped)
}

/// Finishes the stop of a node that is empty and down without proof that its process has ended, because the
/// user has declared its machine gone (`--gone`).
fn accept_loss(ctx: &mut Ctx<'_>, node: NodeId) -> Verdict {
    let name = name(&ctx.state.ledger, node);
    let statement = "its machine is stated to be gone";

    // Outside a repair, a `MarkGone` record marks nothing. It only keeps the statement for a resumed run.
    if !ctx.state.ledger.lost.contains(&node) {
        let step = ctx.state.ledger.cursor;
        ctx.records.push(Record::Intent { step, act: Act::MarkGone { nodes: vec![node] } });
        ctx.records.push(Record::Outcome { step, result: ActResult::Done(statement.to_owned()) });
    }

    let needed = ctx.state.views_needed();
    Verdict::Done(format!(
        "{name} is removed: {statement}, {needed} members confirm that its liveness has expired, and it holds no data"
    ))
}

fn stop_for_restarted_node(ctx: &Ctx<'_>, node: NodeId) -> Verdict {
    let name = name(&ctx.state.ledger, node);
    Verdict::stop_with(
        StopReason::GateClosed,
        format!("{name} was stopped, but then restarted by something else, such as its service manager"),
        vec!["it is empty and marked; nothing is lost while it runs".to_owned()],
        vec![format!(
            "configure what starts it (`owner` of its host), or disable that; then resume the operation, \
             which stops {name} again"
        )],
    )
}

/// Returns `true` for a while after a stop command without an answer, unless the host shows that the command
/// has ended and the node still runs.
fn may_still_stop(ctx: &Ctx<'_>, node: NodeId) -> bool {
    let is_command_over = ctx.state.interrupted.over().contains(&(Act::Stop { node }, None));
    let is_running = ctx.looked.processes.get(&node) == Some(&ProcessState::Running);
    !(is_command_over && is_running) && ctx.has_acted_within(ctx.state.policy().removed_deadline)
}

/// Checks the preconditions again, on facts newer than the final replica count, and then stops the node.
fn stop_node_if_safe(ctx: &mut Ctx<'_>, gate: &mut Gate, node: NodeId) -> Verdict {
    if let Some(verdict) = check_preconditions(ctx, gate, node) {
        return verdict;
    }
    down::reset_before_stop(ctx, node);
    Verdict::Act(Act::Stop { node })
}

fn request_final_count(ctx: &mut Ctx<'_>, gate: &mut Gate, node: NodeId, name: &str) -> Verdict {
    if let Some(verdict) = check_preconditions(ctx, gate, node) {
        return verdict;
    }
    ctx.state.timers.note_preconditions_met();
    let act = Act::Confirm { nodes: vec![node] };
    verdict::attempt(ctx, act, &format!("counting the replicas on {name}"))
}

/// Returns `None` if the empty `node` may be drained or stopped: no import or export runs, no new node keeps
/// restarting, the cluster is healthy, the node is at its planned address, and no stream, pipe or job forbids it.
/// Otherwise returns a wait or a stop. The first call only asks for a poll that reads all this.
pub(super) fn check_preconditions(ctx: &mut Ctx<'_>, gate: &mut Gate, node: NodeId) -> Option<Verdict> {
    if !gate.reads_health {
        gate.reads_health = true;
        return Some(Verdict::Again);
    }
    if let Some(verdict) = jobs::await_transfers(ctx) {
        return Some(verdict);
    }

    if let Some(verdict) = restarts::keep_live_node(ctx, node) {
        return Some(verdict);
    }

    let mut problems = health_problems(ctx, &marked_so_far(ctx), ctx.obs.counted_members());
    problems.extend(address_problem(ctx, node));
    if let Some(reason) = ctx.obs.jobs.why_unknown() {
        problems.push(format!("whether an import or an export is running is unknown: {reason}"));
    }
    if problems.is_empty() {
        jobs::stop_for_unknown_jobs(ctx, node).or_else(|| streams::block_if_rows_go_missing(ctx, &[node]))
    } else {
        Some(verdict::await_preconditions(ctx, problems))
    }
}
