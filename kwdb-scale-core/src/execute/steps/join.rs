//! Starts a node and proves that it has joined.
//!
//! A node has joined when two old members see it live and unmarked, with a new id, the planned address and
//! start mode, and the cluster's build and id, and when no range is under-replicated for the new number of
//! members. Exit codes and ready messages prove nothing: `start --background` reports success within two
//! seconds, whether or not the node has joined.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::install;
use super::new_nodes::filling;
use super::new_nodes::inbound;
use super::new_nodes::restarts;
use super::new_nodes::started::{self, find_new_node};
use super::vocabulary::sickness;
use super::vocabulary::verdict::{self, Ctx, Verdict};
use super::vocabulary::view::{
    count_usable_members, describe_replication, gateway_views, health_queries, poll_gateways,
    range_problems_with_ids,
};
use super::waits::stall;
use super::workload::streams;
use crate::assess::details::QueriedFacts;
use crate::assess::{FlagConflict, flag_conflicts};
use crate::execute::event::Look;
use crate::execute::moves::nudge::Moving;
use crate::execute::state::State;
use crate::execute::state::work::{Joining, Moves, Started};
use crate::fact::Fact;
use crate::host_facts::{HostFacts, START_MODE, first_names};
use crate::journal::{Act, ActResult, Record, StopReason};
use crate::observation::{Node, full_survey};
use crate::policy::PIPE_HEARTBEAT;
use crate::ports::{Readiness, StoreContent};
use crate::request::Pace;
use crate::rows::{ClusterRow, NodeRow, Query};
use crate::topology::release::Feature;
use crate::topology::{Address, HostName, NodeId, RangeId, StartMode};

const CLEAR_STORE_ADVICE: &str =
    "if status lists no new node there, and no process uses the new store, move its files aside";

/// Returns a poll of the members. Before the start it also inspects the host (`inspects_host`). Once the node
/// is live, it reads the health of the ranges and asks the node itself (`reads_health`).
pub(super) fn build_poll(state: &State, work: &Joining, at: Timestamp, host: &HostName) -> Look {
    let mut for_first_gateway = vec![Query::Cluster, Query::Liveness, Query::Nodes];
    if work.reads_health {
        for_first_gateway
            .extend(health_queries().into_iter().filter(|q| !matches!(q, Query::Liveness | Query::Nodes)));
        if state.ledger.plan.capabilities().has(Feature::Pipes) && !work.inspects_host {
            for_first_gateway.extend([
                Query::Streams,
                Query::Pipes,
                Query::Settings(vec![PIPE_HEARTBEAT.to_owned()]),
            ]);
        }
    }

    // A host that this operation has installed is checked before its node starts.
    let checks = if work.inspects_host { install::checks(&state.ledger, host) } else { None };
    if work.inspects_host {
        for_first_gateway.extend(QueriedFacts::QUERIES);
        if checks.is_some() {
            let mut survey = full_survey();
            survey.retain(|query| !for_first_gateway.contains(query));
            for_first_gateway.extend(survey);
        }
    }

    let mut look = poll_gateways(state, at, &for_first_gateway, &[Query::Liveness, Query::Nodes]);
    look.checks = checks.map(Box::new);
    if work.reads_health
        && let Some(entry) = state.ledger.plan.request.inventory.hosts.get(host)
    {
        let new_node_address = entry.sql_address.clone().unwrap_or_else(|| entry.address.clone());
        look.asks.push((new_node_address, Query::Cluster));
        look.ready.push(entry.address.clone());
    }
    if work.inspects_host {
        look.hosts.push(host.clone());
    }

    inbound::add_connection_tests(state, work, at, host, &mut look);
    started::add_inspection(&work.started, state.current_step(), &mut look);
    work.moves.query_lease_holders(state, at, Vec::new(), &mut look);
    look
}

/// Nudges the under-replicated ranges, which `short` lists, if the pace allows it. Also records their number,
/// which counts as progress when it falls.
fn speed_up_replication(ctx: &mut Ctx<'_>, moves: &mut Moves, short: Vec<RangeId>) {
    // An empty list means that something else is wrong, or that the health is unknown. Do not record a count
    // of zero, because no later count would look like progress.
    if short.is_empty() {
        moves.to_request = short;
        return;
    }

    let pace = ctx.state.ledger.plan.removal_pace();
    let left = u64::try_from(short.len()).unwrap_or(u64::MAX);
    let ids: BTreeSet<RangeId> = short.iter().copied().collect();
    let ranges = ctx.obs.ranges.known().into_iter().flatten().filter(|range| ids.contains(&range.range_id));
    moves.watch.record_count(ctx.at, left);
    moves.watch.record_copies(ctx.at, ctx.plan().capabilities(), ranges);

    if !ctx.looked.can_nudge || pace == Pace::Server {
        return;
    }
    moves.to_request = short;
    let moving = Moving {
        pace,
        left,
        watch: &moves.watch,
        leaving: &[],
        filling: &[],
        only_drops: false,
        wanted: &|row| ids.contains(&row.range.range_id),
    };
    ctx.send(|sender| moves.nudges.send_due(sender, &moving));
}

/// Starts the node on `host` unless a member lists a new node at `address`, and then proves that it has
/// joined.
pub(super) fn decide(
    ctx: &mut Ctx<'_>,
    work: &mut Joining,
    host: &HostName,
    address: &Address,
    mode: &StartMode,
    join: &[Address],
) -> Verdict {
    let found = gateway_views(ctx.looked)
        .iter()
        .find_map(|s| s.nodes().and_then(|rows| find_new_node(ctx.state, rows, host, address)).cloned());
    let Some(row) = found else { return start_node(ctx, work, host, address, mode, join) };

    let verdict = match prove_membership(ctx, work, host, address, mode, &row) {
        Ok(outcome) => return Verdict::Done(outcome),
        Err(verdict) => verdict,
    };

    // KWDB opens its last port after it has got an id, so a listed node can still fail to start.
    let act = start_action(host, address, mode, join);
    let is_unheard = matches!(verdict, Verdict::Wait(_)) && own_answer(ctx, host).is_none();
    if !is_unheard || !ctx.state.ledger.attempted {
        work.started = Started::default();
    } else if started::has_exited(ctx, &mut work.started, host, &act) {
        let message = format!("the node on host {host} joined as {}, and then exited", row.node_id);
        let next = vec![
            format!("read the node's log on host {host}, and fix the cause"),
            "start the node again on its store, as status advises, and resume the operation; or undo it"
                .to_owned(),
        ];
        return Verdict::stop_with(StopReason::ActFailed, message, work.started.log.clone(), next);
    }
    verdict
}

fn start_action(host: &HostName, address: &Address, mode: &StartMode, join: &[Address]) -> Act {
    Act::Start { host: host.clone(), address: address.clone(), mode: mode.clone(), join: join.to_vec() }
}

/// Starts the node unless it was already started. Called while no new node is at the address.
fn start_node(
    ctx: &mut Ctx<'_>,
    work: &mut Joining,
    host: &HostName,
    address: &Address,
    mode: &StartMode,
    join: &[Address],
) -> Verdict {
    if !gateway_views(ctx.looked).iter().any(|s| s.nodes().is_some()) {
        return Verdict::Wait("a member to list the nodes".into());
    }

    let act = start_action(host, address, mode, join);
    let has_tried_to_start = ctx.state.ledger.attempted;
    if let Some(stop) = inbound::stop_if_shut_out(ctx, work, host) {
        return stop;
    }
    let has_exited = has_tried_to_start && started::has_exited(ctx, &mut work.started, host, &act);
    match &ctx.state.ledger.last {
        Some((Act::Start { .. }, ActResult::Done(_) | ActResult::Counted(_))) => {
            if !has_exited {
                return await_appearance(host, address);
            }
            let message = format!("the node on host {host} exited before it joined");
            return stop_for_failed_start(host, message, work.started.log.clone());
        }
        Some((Act::Start { .. }, ActResult::Failed { kind, message }))
            if !kind.may_have_been_done() && !kind.is_transient() =>
        {
            let message = format!("the node on host {host} did not start: {message}");
            return stop_for_failed_start(host, message, Vec::new());
        }
        _ => {}
    }

    // Poll again with an inspection of the host, which must be unused before a start.
    if !work.inspects_host {
        work.inspects_host = true;
        return Verdict::Again;
    }
    let facts = match verdict::require_host_facts(ctx, host) {
        Ok(facts) => facts,
        Err(verdict) => return verdict,
    };
    let listening = match verdict::require_listeners(ctx, host) {
        Ok(listening) => listening,
        Err(verdict) => return verdict,
    };

    if has_tried_to_start && !listening.is_empty() {
        return await_appearance(host, address);
    }
    // A start with an unknown outcome may still be running. Its process creates files before it listens, and
    // a second process would conflict with it.
    if has_tried_to_start && !has_exited && may_be_starting(ctx, &act) {
        return Verdict::Wait(format!("a start on host {host}, which may be in progress, to appear"));
    }

    stop_if_host_in_use(ctx, work, host, facts, listening)
        .or_else(|| stop_if_join_list_stale(ctx, host, join))
        .or_else(|| block_if_flags_conflict(ctx, facts))
        .or_else(|| install::stop_if_refused(ctx, host))
        .or_else(|| streams::block_if_rows_go_missing(ctx, &[]))
        .unwrap_or_else(|| verdict::attempt(ctx, act, &format!("starting the node on host {host}")))
}

fn await_appearance(host: &HostName, address: &Address) -> Verdict {
    Verdict::Wait(format!("the node on host {host} to appear at {address} in the cluster"))
}

fn stop_for_failed_start(host: &HostName, message: String, evidence: Vec<String>) -> Verdict {
    let next = vec![
        format!("read the start output and the node's log on host {host}, and fix the cause"),
        format!("{CLEAR_STORE_ADVICE}; then resume the operation, or make another plan"),
    ];
    Verdict::stop_with(StopReason::ActFailed, message, evidence, next)
}

/// Returns `true` until an attempted start was seen to end, or its deadline has passed.
fn may_be_starting(ctx: &Ctx<'_>, start: &Act) -> bool {
    let since = ctx.state.timers.acted_at().unwrap_or_else(|| ctx.entered());
    let is_over =
        ctx.state.interrupted.over().iter().any(|(act, why_unseen)| act == start && why_unseen.is_none());
    !is_over && ctx.at.duration_since(since) < ctx.state.policy().start_deadline
}

/// Stops the operation if something listens on the node's ports, or a store is not known to be empty.
fn stop_if_host_in_use(
    ctx: &Ctx<'_>,
    work: &Joining,
    host: &HostName,
    facts: &HostFacts,
    listening: &[Address],
) -> Option<Verdict> {
    let mut evidence: Vec<String> = listening.iter().map(|a| format!("something listens at {a}")).collect();
    for store in &facts.stores {
        match &store.content {
            Fact::Known(StoreContent::Absent | StoreContent::Empty) => {}
            Fact::Known(StoreContent::InUse(names)) => {
                evidence.push(format!("{} holds {}", store.path, first_names(names)));
            }
            Fact::Unknown(why) => evidence.push(format!("{} is unknown: {why}", store.path)),
        }
    }
    if evidence.is_empty() {
        return None;
    }

    let processes_using_stores = facts.users.known().map_or(&[][..], Vec::as_slice);
    evidence.extend(processes_using_stores.iter().map(|user| format!("in use by {user}")));
    evidence.extend(work.started.log.iter().cloned());

    let has_tried_to_start = ctx.state.ledger.attempted;
    let reason = if has_tried_to_start { StopReason::ActFailed } else { StopReason::GateClosed };
    let message = if has_tried_to_start {
        format!("the node on host {host} was started, but is not running; it left files")
    } else {
        format!("host {host} has had a node or its files since the plan was made")
    };

    // Files that this operation did not create may belong to a member.
    let advice = if has_tried_to_start && processes_using_stores.is_empty() {
        format!("read the start output on host {host}; {CLEAR_STORE_ADVICE}, then resume")
    } else {
        format!("leave the files on host {host} alone; undo the operation, and make a new plan")
    };
    Some(Verdict::stop_with(reason, message, evidence, vec![advice]))
}

/// Stops the operation if other operations have removed every member through which the new node would join.
fn stop_if_join_list_stale(ctx: &Ctx<'_>, host: &HostName, join: &[Address]) -> Option<Verdict> {
    let may_be_listed = |node: &Node| node.address.known().is_none_or(|address| join.contains(address));
    let mut members = ctx.obs.nodes.values().filter(|node| node.decommissioning != Fact::Known(true));
    if ctx.obs.membership.known().is_none() || members.any(may_be_listed) {
        return None;
    }

    let message =
        format!("the nodes that host {host} was to join have all left the cluster; it was not started");
    let next = vec!["undo the operation, and make a new plan".to_owned()];
    Some(Verdict::stop_with(StopReason::GateClosed, message, Vec::new(), next))
}

/// Stops the operation if the new node's start flags conflict with those of the members, and waits if those
/// are unknown. This was checked when the operation began, but that may be hours ago.
fn block_if_flags_conflict(ctx: &mut Ctx<'_>, host: &HostFacts) -> Option<Verdict> {
    let first_conflict = flag_conflicts(ctx.obs, &ctx.queried(), host).into_iter().next()?;
    Some(match first_conflict {
        FlagConflict::MembersUnknown(why) => {
            let problem = format!("the start flags of the members are unknown: {why}");
            verdict::await_preconditions(ctx, vec![problem])
        }
        FlagConflict::Host { message, cure } => {
            let message = format!("{message}; the node was not started");
            Verdict::stop_with(StopReason::GateClosed, message, Vec::new(), vec![cure])
        }
    })
}

/// Verifies that the new node at the address is a full member. Returns the step's result, or the verdict
/// of the first condition that does not hold.
fn prove_membership(
    ctx: &mut Ctx<'_>,
    work: &mut Joining,
    host: &HostName,
    address: &Address,
    mode: &StartMode,
    row: &NodeRow,
) -> Result<String, Verdict> {
    let id = row.node_id;
    let name = format!("{host} ({id})");
    // The waits that follow may take hours, and need nothing from the host.
    work.inspects_host = false;

    require_same_mode_and_build(ctx, row, mode, &name)?;
    let agreeing = require_seen_live(ctx, id, address, &name)?;

    // The remaining conditions need a fuller poll, which this flag requests.
    if !work.reads_health {
        work.reads_health = true;
        return Err(Verdict::Again);
    }
    require_own_sql_answer(ctx, host, id, &name)?;
    let ready = require_ready(ctx, address, &name)?;
    work.serving_since = work.serving_since.or(ctx.obs.server_time.known().copied());
    if let Some(verdict) = inbound::await_open(ctx, work, host) {
        return Err(verdict);
    }
    require_replicated(ctx, work, id)?;
    if let Some(verdict) = work.serving_since.and_then(|since| streams::await_capture(ctx, &name, since)) {
        return Err(verdict);
    }
    let startable = ensure_restartable(ctx, work, host, address, mode, id)?;

    ctx.records.push(Record::Joined { host: host.clone(), node: id });
    ctx.state.clearance.add_member(id);

    let cluster = &ctx.state.ledger.plan.cluster_id;
    let proof = format!(
        "{agreeing} members of cluster {cluster} see {name} live at {address}{ready}; {}",
        describe_replication(ctx)
    );
    ctx.detail(Some(proof));
    ctx.detail(work.moves.nudges.summary());
    Ok(format!("{host} joined as {id}{startable}"))
}

fn require_same_mode_and_build(
    ctx: &Ctx<'_>,
    row: &NodeRow,
    mode: &StartMode,
    name: &str,
) -> Result<(), Verdict> {
    if let Some(other) = &row.start_mode
        && other != mode
    {
        let message = format!("{name} joined with '{other}', the cluster runs with '{mode}'");
        return Err(Verdict::stop(StopReason::GateClosed, message));
    }

    let builds: Vec<&String> =
        ctx.state.ledger.plan.fingerprint.nodes.values().filter_map(|node| node.build.known()).collect();
    if let Some(build) = &row.build
        && !builds.is_empty()
        && !builds.contains(&build)
    {
        let message = format!("{name} joined with build {build}, which no member has");
        return Err(Verdict::stop(StopReason::GateClosed, message));
    }
    Ok(())
}

/// Returns the number of members that see the node live at its address, if they are enough.
fn require_seen_live(ctx: &Ctx<'_>, id: NodeId, address: &Address, name: &str) -> Result<usize, Verdict> {
    let mut agreeing = 0;
    for view in gateway_views(ctx.looked) {
        let Some(nodes) = view.nodes() else { continue };
        let Some((liveness, now)) = view.liveness_of(id) else { continue };
        if liveness.decommissioning == Some(true) {
            let message = format!("{name} is marked as decommissioning");
            return Err(Verdict::stop(StopReason::GateClosed, message));
        }

        let Some(row) = nodes.iter().find(|row| row.node_id == id) else { continue };
        let is_live = row.is_live == Some(true) && liveness.expiration.is_some_and(|end| end > now);
        let is_serving = liveness.draining == Some(false) && liveness.upgrading == Some(false);
        if row.address.as_ref() == Some(address) && is_live && is_serving {
            agreeing += 1;
        }
    }

    let needed = ctx.state.views_needed();
    if agreeing < needed {
        return Err(Verdict::Wait(format!("{name} to be seen live by {needed} members ({agreeing} so far)")));
    }
    Ok(agreeing)
}

/// Returns what the node on `host` has said of itself in this poll.
fn own_answer(ctx: &Ctx<'_>, host: &HostName) -> Option<ClusterRow> {
    let entry = ctx.state.ledger.plan.request.inventory.hosts.get(host)?;
    let sql_address = entry.sql_address.as_ref().unwrap_or(&entry.address);
    gateway_views(ctx.looked).into_iter().find(|view| view.gateway == sql_address)?.cluster().cloned()
}

/// Requires that the host itself answers SQL, as node `id` of the planned cluster.
fn require_own_sql_answer(ctx: &Ctx<'_>, host: &HostName, id: NodeId, name: &str) -> Result<(), Verdict> {
    let plan = &ctx.state.ledger.plan;
    let Some(answer) = own_answer(ctx, host) else {
        return Err(Verdict::Wait(format!("{name} to answer SQL itself")));
    };

    let cluster = &answer.cluster_id;
    if *cluster != plan.cluster_id {
        let message = format!("host {host} answers for cluster {cluster}, which is another one");
        return Err(Verdict::stop(StopReason::GateClosed, message));
    }

    let node = answer.gateway_node;
    if node != id {
        let message = format!("host {host} answers as {node}, but the other members know it as {id}");
        return Err(Verdict::stop(StopReason::GateClosed, message));
    }
    Ok(())
}

/// Waits while the node reports that it is not ready. Returns a remark for the step's evidence.
fn require_ready(ctx: &mut Ctx<'_>, address: &Address, name: &str) -> Result<&'static str, Verdict> {
    match ctx.looked.ready.get(address) {
        Some(Fact::Known(Some(Readiness::Ready))) => Ok(", and it reports that it is ready"),
        Some(Fact::Known(Some(other))) => {
            Err(Verdict::Wait(format!("{name} to report that it is ready: {other}")))
        }
        Some(Fact::Unknown(why)) => {
            // Continue without it: the members' views and the node's own SQL answer are proof enough.
            ctx.note(format!("{name} could not be asked if it is ready: {why}"));
            Ok("")
        }
        // The port cannot ask for readiness, or this poll has not asked.
        Some(Fact::Known(None)) | None => Ok(""),
    }
}

/// Waits until every range has its replicas, and speeds up the copies meanwhile.
fn require_replicated(ctx: &mut Ctx<'_>, work: &mut Joining, node: NodeId) -> Result<(), Verdict> {
    let (problems, ranges_lacking_replicas) = range_problems_with_ids(ctx, count_usable_members(ctx));
    let Some(first) = problems.first() else { return Ok(()) };
    let fill = filling::progress(ctx, work, node);
    ctx.notify.extend(fill);

    let moves = &mut work.moves;
    speed_up_replication(ctx, moves, ranges_lacking_replicas);
    stall::warn_of_failing_copies(ctx, moves.watch.copies());

    let mut waiting = format!("every range to have its replicas: {first}");
    if let Some((range, times, store)) = moves.watch.copies().failing().next() {
        waiting.push_str(&format!("; the copy of {range} to {store:#} failed (failures seen: {times})"));
    }
    let fallen = verdict::fallen_members(ctx);
    if !fallen.is_empty() {
        waiting.push_str(&format!("; {}", sickness::advise(ctx, &fallen)));
    }
    if let Some(problem) = restarts::describe_recent(ctx) {
        waiting.push_str(&format!("; {problem}"));
    }
    Err(Verdict::Wait(waiting))
}

/// Ensures that KWDB can restart the node. Returns a remark to append to the step's result.
///
/// A new node writes `kwbase.start_mode` when it first hears of another node, but never if the first address
/// that it hears is its own (`updateNodeAddress`, gossip.go). That happens when it reuses the address of a
/// removed node, which the members gossip for two hours. Without the file, the next start fails with "cluster
/// start mode file does not exist".
fn ensure_restartable(
    ctx: &mut Ctx<'_>,
    work: &mut Joining,
    host: &HostName,
    address: &Address,
    mode: &StartMode,
    id: NodeId,
) -> Result<String, Verdict> {
    let reuses_address = ctx.obs.nodes.values().any(|n| n.id != id && n.address.known() == Some(address));
    if !reuses_address {
        return Ok(String::new());
    }

    let act = Act::WriteStartMode { host: host.clone(), mode: mode.clone() };
    let tries = ctx.state.timers.failures();
    let last_attempt = ctx.state.ledger.last.as_ref().filter(|(last, _)| *last == act);
    match last_attempt {
        Some((_, ActResult::Failed { kind, message })) if !kind.is_transient() || tries >= verdict::TRIES => {
            return Ok(format!(
                "; it will not start again before you write '{mode}' into {START_MODE} of its first store: \
                 {message}"
            ));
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
