//! Starts a node and proves that it has joined.
//!
//! A node has joined when two old members see it live and unmarked, with a new id, the planned address and
//! start mode, and the cluster's build and id, and when no range is under-replicated for the new number of
//! members. Exit codes and ready messages prove nothing: `start --background` reports success within two
//! seconds, whether or not the node has joined.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::names::{names, verb};
use super::verdict::{self, Ctx, Verdict};
use super::view::{ask, counted, health_queries, replicated, seen, trouble_and_short};
use super::{inbound, install, started};
use crate::assess::{FlagConflict, flag_conflicts};
use crate::details::Details;
use crate::execute::event::Look;
use crate::execute::moves::nudge::Moving;
use crate::execute::state::State;
use crate::execute::work::{Joining, Moves, Started};
use crate::fact::Fact;
use crate::host_facts::{HostFacts, START_MODE, first_names};
use crate::journal::{Act, ActResult, Record, StopReason};
use crate::observation::{Node, full_survey};
use crate::ports::{Readiness, StoreContent};
use crate::request::Pace;
use crate::rows::{MoveRow, NodeRow, Query};
use crate::topology::{Address, HostName, NodeId, RangeId, StartMode};

const CLEAR_NEW: &str = "clear the new store if this start created its files and no process uses them";

pub(super) fn look(state: &State, work: &Joining, at: Timestamp, host: &HostName) -> Look {
    let mut first = vec![Query::Cluster, Query::Liveness, Query::Nodes];
    if work.reads_health {
        first.extend(health_queries().into_iter().filter(|q| !matches!(q, Query::Liveness | Query::Nodes)));
    }
    let checks = install::checks(&state.ledger, host).filter(|_| work.inspects_host);
    if work.inspects_host {
        first.extend(Details::QUERIES);
        if checks.is_some() {
            first.extend(Vec::from_iter(full_survey().into_iter().filter(|query| !first.contains(query))));
        }
    }
    let mut look = ask(state, at, &first, &[Query::Liveness, Query::Nodes]);
    look.checks = checks.map(Box::new);
    if work.reads_health
        && let Some(entry) = state.ledger.plan.request.inventory.hosts.get(host)
    {
        let own = entry.sql_address.clone().unwrap_or_else(|| entry.address.clone());
        look.asks.push((own, Query::Cluster));
        look.ready.push(entry.address.clone());
    }
    if work.inspects_host {
        look.hosts.push(host.clone());
    }
    inbound::look(state, work, at, host, &mut look);
    started::look(&work.started, state.step_at_hand(), &mut look);
    work.moves.ask_for_short(at, &state.gateways(at), Vec::new(), &mut look);
    look
}

/// Records the number of under-replicated ranges as progress, and asks servers to process them.
fn hasten(ctx: &mut Ctx<'_>, moves: &mut Moves, short: Vec<RangeId>) {
    // An empty list means that something else is wrong, or that the health is unknown. Do not record a count
    // of zero, because no later count would look like progress.
    if short.is_empty() {
        moves.short = short;
        return;
    }
    let pace = ctx.state.ledger.plan.request.options.pace;
    let left = u64::try_from(short.len()).unwrap_or(u64::MAX);
    let ids: BTreeSet<RangeId> = short.iter().copied().collect();
    let ranges = ctx.obs.ranges.known().into_iter().flatten().filter(|range| ids.contains(&range.range_id));
    moves.watch.counted(ctx.at, left);
    moves.watch.copying(ctx.at, ranges);
    if !ctx.looked.can_nudge || pace == Pace::Server {
        return;
    }
    moves.short = short;
    let wanted = |row: &MoveRow| ids.contains(&row.range.range_id);
    ctx.send(|sender| {
        moves.nudges.judge(
            sender,
            &Moving {
                pace,
                left,
                watch: &moves.watch,
                leaving: &[],
                filling: &[],
                only_drops: false,
                wanted: &wanted,
            },
        )
    });
}

pub(super) fn candidate<'a>(
    state: &State,
    rows: &'a [NodeRow],
    host: &HostName,
    address: &Address,
) -> Option<&'a NodeRow> {
    let ledger = &state.ledger;
    let taken = |id: NodeId| {
        ledger.plan.known_ids.contains(&id) || ledger.joined.iter().any(|(h, n)| h != host && *n == id)
    };
    // Two attempts at one address may have created two new ids. Prefer the live one, then the newest.
    rows.iter()
        .filter(|r| r.address.as_ref() == Some(address) && !taken(r.node_id))
        .max_by_key(|r| (r.is_live == Some(true), r.node_id))
}

pub(super) fn judge(
    ctx: &mut Ctx<'_>,
    work: &mut Joining,
    host: &HostName,
    address: &Address,
    mode: &StartMode,
    join: &[Address],
) -> Verdict {
    let found = seen(ctx.looked)
        .iter()
        .find_map(|s| s.nodes().and_then(|rows| candidate(ctx.state, rows, host, address)).cloned());
    match found {
        Some(row) => prove(ctx, work, host, address, mode, &row),
        None => start(ctx, work, host, address, mode, join),
    }
}

/// Starts the node unless it was already started. Called while no new node is at the address.
fn start(
    ctx: &mut Ctx<'_>,
    work: &mut Joining,
    host: &HostName,
    address: &Address,
    mode: &StartMode,
    join: &[Address],
) -> Verdict {
    if !seen(ctx.looked).iter().any(|s| s.nodes().is_some()) {
        return Verdict::Wait("a member to list the nodes".into());
    }
    let act =
        Act::Start { host: host.clone(), address: address.clone(), mode: mode.clone(), join: join.to_vec() };
    let appear = || Verdict::Wait(format!("the node on host {host} to appear at {address} in the cluster"));
    let tried = ctx.state.ledger.attempted;
    let has_exited = tried && started::has_exited(ctx, &mut work.started, host, &act);
    let failed = |message: String, evidence: Vec<String>| {
        let next = vec![
            format!("read the start output and the node's log on host {host}, and fix the cause"),
            format!("{CLEAR_NEW}; then resume the operation, or make another plan"),
        ];
        Verdict::stop_with(StopReason::ActFailed, message, evidence, next)
    };
    match &ctx.state.ledger.last {
        Some((Act::Start { .. }, ActResult::Done(_) | ActResult::Counted(_))) if has_exited => {
            return failed(
                format!("the node on host {host} exited before it joined"),
                work.started.log.clone(),
            );
        }
        Some((Act::Start { .. }, ActResult::Done(_) | ActResult::Counted(_))) => return appear(),
        Some((Act::Start { .. }, ActResult::Failed { kind, message }))
            if !kind.may_have_been_done() && !kind.is_transient() =>
        {
            return failed(format!("the node on host {host} did not start: {message}"), Vec::new());
        }
        _ => {}
    }
    if !work.inspects_host {
        work.inspects_host = true;
        return Verdict::Again;
    }
    let facts = match ctx.looked.hosts.get(host) {
        Some(Fact::Known(facts)) => facts,
        Some(Fact::Unknown(why)) => {
            return verdict::gate(ctx, vec![format!("host {host} is unknown: {why}")]);
        }
        None => return Verdict::Again,
    };
    let listening = match &facts.listening {
        Fact::Known(list) => list.clone(),
        Fact::Unknown(why) => {
            return verdict::gate(ctx, vec![format!("ports of host {host} are unknown: {why}")]);
        }
    };
    let mut in_use = Vec::new();
    for store in &facts.stores {
        match &store.content {
            Fact::Known(StoreContent::Absent | StoreContent::Empty) => {}
            Fact::Known(StoreContent::InUse(names)) => {
                in_use.push(format!("{} holds {}", store.path, first_names(names)));
            }
            Fact::Unknown(why) => in_use.push(format!("{} is unknown: {why}", store.path)),
        }
    }
    if tried && !listening.is_empty() {
        return appear();
    }
    // A start with an unknown outcome may still be running. Its process creates files before it listens, and
    // a second process would conflict with it.
    let since = ctx.state.pacing.acted_at.unwrap_or_else(|| ctx.entered());
    let is_over = ctx.state.run.over.iter().any(|(a, why_unseen)| *a == act && why_unseen.is_none());
    if tried && !is_over && !has_exited && ctx.at.duration_since(since) < ctx.state.policy().start_deadline {
        return Verdict::Wait(format!("a start on host {host}, which may be in progress, to appear"));
    }
    if !listening.is_empty() || !in_use.is_empty() {
        let mut evidence: Vec<String> =
            listening.iter().map(|a| format!("something listens at {a}")).collect();
        evidence.extend(in_use);
        let users = facts.users.known().map_or(&[][..], Vec::as_slice);
        evidence.extend(users.iter().map(|user| format!("in use by {user}")));
        evidence.extend(work.started.log.iter().cloned());
        let (reason, message) = if tried {
            (
                StopReason::ActFailed,
                format!("the node on host {host} was started, but is not running; it left files"),
            )
        } else {
            (
                StopReason::GateClosed,
                format!("host {host} has had a node or its files since the plan was made"),
            )
        };
        // Files that this operation did not create may belong to a member.
        let next = vec![match tried && users.is_empty() {
            true => format!("read the start output on host {host}; {CLEAR_NEW}, then resume"),
            false => {
                format!("leave the files on host {host} alone; undo the operation, and make a new plan")
            }
        }];
        return Verdict::stop_with(reason, message, evidence, next);
    }
    if let Some(verdict) = stale_join_list(ctx, host, join)
        .or_else(|| conflicting_flags(ctx, facts))
        .or_else(|| install::refusal(ctx, host))
        .or_else(|| super::streams::closed_gate(ctx))
    {
        return verdict;
    }
    verdict::attempt(ctx, act, &format!("starting the node on host {host}"))
}

/// Stops the operation if other operations have removed every member through which the new node would join.
fn stale_join_list(ctx: &Ctx<'_>, host: &HostName, join: &[Address]) -> Option<Verdict> {
    let may_be_listed = |node: &Node| node.address.known().is_none_or(|address| join.contains(address));
    let mut members = ctx.obs.nodes.values().filter(|node| node.decommissioning != Fact::Known(true));
    (ctx.obs.membership.known().is_some() && !members.any(may_be_listed)).then(|| {
        let message =
            format!("the nodes that host {host} was to join have all left the cluster; it was not started");
        let next = vec!["undo the operation, and make a new plan".to_owned()];
        Verdict::stop_with(StopReason::GateClosed, message, Vec::new(), next)
    })
}

/// Compares the start flags again: hours may have passed since the preflight.
fn conflicting_flags(ctx: &mut Ctx<'_>, host: &HostFacts) -> Option<Verdict> {
    Some(match flag_conflicts(ctx.obs, &ctx.details(), host).into_iter().next()? {
        FlagConflict::MembersUnknown(why) => {
            verdict::gate(ctx, vec![format!("the start flags of the members are unknown: {why}")])
        }
        FlagConflict::Host { message, cure } => {
            let next = vec![cure];
            Verdict::stop_with(
                StopReason::GateClosed,
                format!("{message}; the node was not started"),
                Vec::new(),
                next,
            )
        }
    })
}

/// Verifies that the new node at the address is a full member.
fn prove(
    ctx: &mut Ctx<'_>,
    work: &mut Joining,
    host: &HostName,
    address: &Address,
    mode: &StartMode,
    row: &NodeRow,
) -> Verdict {
    let id = row.node_id;
    let name = format!("{host} ({id})");
    // The waits that follow may take hours, and need nothing from the host.
    (work.inspects_host, work.started) = (false, Started::default());
    let not_yet = |what: String| Verdict::Wait(format!("{name} {what}"));
    if let Some(other) = row.start_mode.as_ref().filter(|m| *m != mode) {
        let message = format!("{name} joined with '{other}', the cluster runs with '{mode}'");
        return Verdict::stop(StopReason::GateClosed, message);
    }
    let builds: Vec<&String> =
        ctx.state.ledger.plan.fingerprint.nodes.values().filter_map(|n| n.build.known()).collect();
    if let (Some(build), false) = (&row.build, builds.is_empty())
        && !builds.contains(&build)
    {
        let message = format!("{name} joined with build {build}, which no member has");
        return Verdict::stop(StopReason::GateClosed, message);
    }
    let mut agreeing = 0;
    for view in seen(ctx.looked) {
        let (Some(nodes), Some((live, now))) = (view.nodes(), view.row(id)) else { continue };
        let seen_row = nodes.iter().find(|r| r.node_id == id);
        let at_address = seen_row.and_then(|r| r.address.as_ref()) == Some(address);
        let heard = seen_row.and_then(|r| r.is_live) == Some(true);
        let lasting = live.expiration.is_some_and(|e| e > now);
        if live.decommissioning == Some(true) {
            let message = format!("{name} is marked as decommissioning");
            return Verdict::stop(StopReason::GateClosed, message);
        }
        if at_address && heard && lasting && live.draining == Some(false) && live.upgrading == Some(false) {
            agreeing += 1;
        }
    }
    let needed = ctx.state.views_needed();
    if agreeing < needed {
        return not_yet(format!("to be seen live by {needed} members ({agreeing} so far)"));
    }
    if !work.reads_health {
        work.reads_health = true;
        return Verdict::Again;
    }
    let own = ctx
        .state
        .ledger
        .plan
        .request
        .inventory
        .hosts
        .get(host)
        .map(|h| h.sql_address.clone().unwrap_or_else(|| h.address.clone()));
    let said = seen(ctx.looked)
        .iter()
        .find(|s| Some(s.gateway) == own.as_ref())
        .and_then(|s| s.cluster().map(|c| (c.cluster_id.clone(), c.gateway_node)));
    match said {
        Some((cluster, _)) if cluster != ctx.state.ledger.plan.cluster_id => {
            let message = format!("host {host} answers for cluster {cluster}, which is another one");
            return Verdict::stop(StopReason::GateClosed, message);
        }
        Some((_, node)) if node != id => {
            let message = format!("host {host} answers as {node}, but the other members know it as {id}");
            return Verdict::stop(StopReason::GateClosed, message);
        }
        Some(_) => {}
        None => return not_yet("to answer SQL itself".into()),
    }
    let ready = match ctx.looked.ready.get(address).cloned() {
        Some(Fact::Known(Some(Readiness::Ready))) => ", and it reports that it is ready",
        Some(Fact::Known(Some(other))) => return not_yet(format!("to report that it is ready: {other}")),
        Some(Fact::Unknown(why)) => {
            // Continue without it: the members' views and the node's own SQL answer are proof enough.
            ctx.note(format!("{name} could not be asked if it is ready: {why}"));
            ""
        }
        Some(Fact::Known(None)) | None => "",
    };
    if let Some(verdict) = inbound::await_open(ctx, work, host) {
        return verdict;
    }
    let members = counted(ctx);
    let (trouble, short) = trouble_and_short(ctx, members);
    if let Some(first) = trouble.first() {
        hasten(ctx, &mut work.moves, short);
        let fell = verdict::fallen_members(ctx);
        let down = match fell.is_empty() {
            true => String::new(),
            false => {
                let them = verb(&fell, "it", "them");
                format!("; {} went down meanwhile: restart {them}", names(&ctx.state.ledger, &fell))
            }
        };
        let failing = work.moves.watch.copies().failing().next();
        let failing = failing.map_or_else(String::new, |(range, times, store)| {
            format!("; the copy of {range} to {store} failed (failures seen: {times})")
        });
        return Verdict::Wait(format!("every range to have its replicas: {}{failing}{down}", first));
    }
    let startable = match startable(ctx, work, host, address, mode, id) {
        Ok(text) => text,
        Err(verdict) => return verdict,
    };
    ctx.records.push(Record::Joined { host: host.clone(), node: id });
    let cluster = &ctx.state.ledger.plan.cluster_id;
    let proof = format!(
        "{agreeing} members of cluster {cluster} see {name} live at {address}{ready}; {}",
        replicated(ctx)
    );
    ctx.detail(Some(proof));
    ctx.detail(work.moves.nudges.summary());
    Verdict::Done(format!("{host} joined as {id}{startable}"))
}

/// Ensures that KWDB can restart the node. Returns a remark to append to the step's result.
///
/// A new node writes `kwbase.start_mode` when it first hears of another node, but never if the first address
/// that it hears is its own (`updateNodeAddress`, gossip.go). That happens when it reuses the address of a
/// removed node, which the members gossip for two hours. Without the file, the next start fails with "cluster
/// start mode file does not exist".
fn startable(
    ctx: &mut Ctx<'_>,
    work: &mut Joining,
    host: &HostName,
    address: &Address,
    mode: &StartMode,
    id: NodeId,
) -> Result<String, Verdict> {
    if !ctx.obs.nodes.values().any(|n| n.id != id && n.address.known() == Some(address)) {
        return Ok(String::new());
    }
    let by_hand = |why: &str| {
        format!(
            "; it will not start again before you write '{mode}' into {START_MODE} of its first store: {why}"
        )
    };
    let act = Act::WriteStartMode { host: host.clone(), mode: mode.clone() };
    let tries = ctx.state.pacing.tries;
    match ctx.state.ledger.last.as_ref().filter(|(last, _)| *last == act) {
        Some((_, ActResult::Failed { kind, message })) if !kind.is_transient() || tries >= verdict::TRIES => {
            return Ok(by_hand(message));
        }
        Some((_, ActResult::Failed { .. })) | None => {}
        Some(_) => return Ok(format!("; {START_MODE}, which KWDB had left out, is written")),
    }
    let Some(facts) = ctx.looked.hosts.get(host) else {
        work.inspects_host = true;
        return Err(Verdict::Again);
    };
    let store = facts.as_ref().map(|facts| facts.stores.first());
    let content = match &store {
        Fact::Known(Some(store)) => store.content.as_ref(),
        Fact::Known(None) => Fact::unknown("the host has no configured store"),
        Fact::Unknown(why) => Fact::Unknown(why.clone()),
    };
    match content {
        Fact::Known(content) if content.lacks_start_mode() => Err(Verdict::Act(act)),
        Fact::Known(_) => Ok(String::new()),
        Fact::Unknown(why) => Ok(format!("; check that its first store has {START_MODE}: {why}")),
    }
}
