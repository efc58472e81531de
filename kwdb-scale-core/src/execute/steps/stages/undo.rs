//! Undoes an operation: recommissions nodes, restores settings and certificates, and removes installations.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};

use crate::execute::event::Look;
use crate::execute::guard::find_troubles;
use crate::execute::members::late_calls::Call;
use crate::execute::state::State;
use crate::execute::state::work::{Undoing, Work};
use crate::execute::steps::certify;
use crate::execute::steps::hook;
use crate::execute::steps::install;
use crate::execute::steps::leaving_nodes::emptiness::planned_stores;
use crate::execute::steps::marks::arrivals;
use crate::execute::steps::marks::retreat;
use crate::execute::steps::new_nodes::started::find_new_node;
use crate::execute::steps::restore_setting;
use crate::execute::steps::set_setting::switch_balancing_off;
use crate::execute::steps::stop;
use crate::execute::steps::vocabulary::names::{name, names, verb};
use crate::execute::steps::vocabulary::sickness;
use crate::execute::steps::vocabulary::verdict::{self, ACT_SHOWS_WITHIN, Ctx, Verdict};
use crate::execute::steps::vocabulary::view::{
    GatewayView, MarkState, gateway_views, mark_state, poll_gateways, successor,
};
use crate::hook::Hook;
use crate::journal::{Act, ActResult, Certification, Record, StopReason};
use crate::plan::Step;
use crate::policy::{TIME_UNTIL_DEAD, TS_REBALANCE};
use crate::rows::Query;
use crate::topology::{HostName, NodeId};
use crate::util::time::later;
use crate::warning::{Warning, WarningKind};

/// Interval of the polls just after a recommission.
const CLEARED_POLL: SignedDuration = SignedDuration::from_millis(500);

pub(in crate::execute) fn build_poll(state: &State, work: &Undoing, at: Timestamp) -> Look {
    let mut names: Vec<String> = state.ledger.temporary_settings().into_keys().collect();
    let mut first = vec![Query::Liveness, Query::Nodes];
    if !state.ledger.plan.request.options.hooks.is_empty() {
        first.push(Query::Stores);
    }
    if must_hold_balancing(state) {
        names.push(TS_REBALANCE.to_owned());
        first.push(Query::StoredSettings(vec![TS_REBALANCE.to_owned()]));
    }
    if !names.is_empty() {
        first.push(Query::Settings(names));
    }

    let mut further = vec![Query::Liveness];
    if work.counts_replicas {
        let stores = planned_stores(&state.ledger.plan, &Vec::from_iter(state.ledger.revocable_marks()));
        let count = Query::ReplicaCounts(stores.into_iter().collect());
        first.push(count.clone());
        further.push(count);
    }
    Look {
        certificates: certify::inspections_for_undo(state, at),
        ..poll_gateways(state, at, &first, &further)
    }
}

/// Returns the verdict of the first part of the undo that is unfinished, or else describes what has become of
/// the marks.
pub(in crate::execute) fn decide(ctx: &mut Ctx<'_>, work: &mut Undoing) -> Verdict {
    if ctx.state.ending.gives_way()
        && let Some(verdict) = restore_settings(ctx, work)
    {
        return verdict;
    }

    let Some(removed) = find_removed_nodes(ctx, work) else { return Verdict::Again };
    let returning = match nodes_to_recommission(ctx, &removed) {
        Ok(nodes) => nodes,
        Err(waiting) => return waiting,
    };

    // The settings come before the hosts, which may never answer.
    let unfinished = recommission(ctx, &returning)
        .or_else(|| must_hold_balancing(ctx.state).then(|| switch_balancing_off(ctx))?)
        .or_else(|| record_unnoticed_join(ctx))
        .or_else(|| restore_settings(ctx, work))
        .or_else(|| certify::restore_certificates(ctx))
        .or_else(|| install::remove_unused(ctx))
        .or_else(|| await_late_mark(ctx, &Vec::from_iter(returning.iter().copied())))
        .or_else(|| stop_if_drained(ctx, &returning))
        .or_else(|| hook::start_undo_hook(ctx, &removed));
    if let Some(verdict) = unfinished {
        return verdict;
    }

    warn_of_kept_marks(ctx);

    let gone = possibly_marked(ctx, &ctx.state.ledger.stopped);
    if gone.is_empty() {
        return Verdict::Done(describe_marks(ctx, &returning, &removed));
    }
    if let Some(verdict) = repeat_stop_for_owners(ctx, work, &gone) {
        return verdict;
    }

    let list = names(&ctx.state.ledger, &gone);
    let back = if returning.is_empty() {
        String::new()
    } else {
        format!("recommissioned {}; ", names(&ctx.state.ledger, &returning))
    };
    Verdict::Done(format!(
        "{back}{list} was already told to stop, so it stays marked and leaves{}",
        describe_failed_stops(ctx, work)
    ))
}

/// Returns `true` if a hold has begun, and has yet to switch balancing off. A repair does that by itself.
fn must_hold_balancing(state: &State) -> bool {
    let ledger = &state.ledger;
    let is_switched_off =
        ledger.held_balancing().is_some() && !ledger.unconfirmed_settings.contains(TS_REBALANCE);
    ledger.is_data_held() && !is_switched_off && !state.ending.gives_way()
}

/// Warns of each node that stays marked because it was told to stop, or because its mark was taken over.
fn warn_of_kept_marks(ctx: &mut Ctx<'_>) {
    let kept = &ctx.state.ledger.stopped | &ctx.state.ledger.adopted;
    for node in possibly_marked(ctx, &kept) {
        let text = format!("{} stays marked after the undo, and leaves", name(&ctx.state.ledger, node));
        ctx.warn_in_result(Warning::new(WarningKind::MarkKept, text).with_node(node));
    }
}

/// Returns the marked nodes that the undo makes members again, or as `Err` a wait for the facts. If the
/// operation is undone only so that a repair can run (`gives_way`), these are just the nodes that could take
/// the dead nodes' replicas.
fn nodes_to_recommission(ctx: &mut Ctx<'_>, removed: &BTreeSet<NodeId>) -> Result<BTreeSet<NodeId>, Verdict> {
    if ctx.state.ending.gives_way() {
        if ctx.obs.membership.known().is_none() {
            return Err(Verdict::Wait("a member to list the nodes".into()));
        }
        return Ok(ctx.state.ledger.needed_for_repair(ctx.obs));
    }

    let still_up = nodes_that_survived_stop(ctx)?;
    Ok(ctx.state.ledger.recommissionable().difference(removed).copied().chain(still_up).collect())
}

/// Returns those of `nodes` that the members do not confirm as unmarked.
fn possibly_marked(ctx: &Ctx<'_>, nodes: &BTreeSet<NodeId>) -> Vec<NodeId> {
    let needed = ctx.state.views_needed();
    nodes.iter().copied().filter(|node| mark_state(ctx.looked, *node, needed) != MarkState::Clear).collect()
}

/// Clears the marks of `nodes`. Returns `None` once the members see them cleared.
fn recommission(ctx: &mut Ctx<'_>, nodes: &BTreeSet<NodeId>) -> Option<Verdict> {
    // A decommission request whose outcome is unknown may have changed more in KWDB than the mark. So
    // recommission even the nodes that show no mark.
    let in_doubt = ctx.state.ledger.begun.iter().any(Act::marks);
    let nodes = if in_doubt { nodes.iter().copied().collect() } else { possibly_marked(ctx, nodes) };
    if nodes.is_empty() {
        return None;
    }

    Some(clear_marks(ctx, nodes))
}

/// Recommissions `nodes`, or waits until the members see that.
pub(in crate::execute) fn clear_marks(ctx: &mut Ctx<'_>, nodes: Vec<NodeId>) -> Verdict {
    let needed = ctx.state.views_needed();
    let list = names(&ctx.state.ledger, &nodes);

    let is_done = matches!(ctx.state.ledger.last, Some((Act::Recommission { .. }, ActResult::Done(_))));
    let has_mark_arrived_late = ctx.state.late_calls.may_arrive(Call::Mark)
        && !ctx.has_acted_within(ACT_SHOWS_WITHIN)
        && nodes.iter().any(|node| mark_state(ctx.looked, *node, needed) == MarkState::Set);
    if is_done && !has_mark_arrived_late {
        // Poll again soon, because a rival marks a shared node again as soon as it sees that node cleared.
        if ctx.has_acted_within(ACT_SHOWS_WITHIN) {
            ctx.wake(later(ctx.at, CLEARED_POLL));
        }
        let are = verb(&nodes, "is", "are");
        return Verdict::Wait(format!("{needed} members to see that {list} {are} no longer marked"));
    }

    // An undo or a pause stands in for the guard. One that gives way must not keep the repair waiting.
    let has_trouble = !find_troubles(&ctx.state.ledger, ctx.state.witnesses.roll_call()).is_empty();
    if has_trouble && ctx.state.may_drop_replicas() && !ctx.state.ending.gives_way() {
        return retreat::keep_trying(ctx, nodes);
    }
    verdict::attempt(ctx, Act::Recommission { nodes }, &format!("recommissioning {list}"))
}

pub(in crate::execute) fn await_late_mark(ctx: &mut Ctx<'_>, nodes: &[NodeId]) -> Option<Verdict> {
    if nodes.is_empty() { None } else { arrivals::await_arrival(ctx, Call::Mark, nodes) }
}

/// Stops the undo if a recommissioned node is drained, because only a restart ends a drain.
fn stop_if_drained(ctx: &Ctx<'_>, recommissioned: &BTreeSet<NodeId>) -> Option<Verdict> {
    // The mark and the drain are flags of one liveness record. A member that shows the recommission therefore
    // also shows any drain that came before it.
    let views = gateway_views(ctx.looked);
    let drained: Vec<NodeId> =
        recommissioned.iter().copied().filter(|node| is_draining(&views, *node)).collect();
    if drained.is_empty() {
        return None;
    }

    let list = names(&ctx.state.ledger, &drained);
    let message = format!(
        "recommissioned, but {list} {} drained and {} no clients until restarted",
        verb(&drained, "is", "are"),
        verb(&drained, "takes", "take")
    );
    let advice = format!("restart {list} with its existing store, then resume the operation");
    Some(Verdict::stop_with(StopReason::Cancelled, message, Vec::new(), vec![advice]))
}

fn is_draining(views: &[GatewayView<'_>], node: NodeId) -> bool {
    views.iter().filter_map(|view| view.liveness_of(node)).any(|(row, _)| row.draining == Some(true))
}

/// Returns the line of the undo's report that says which nodes were recommissioned. The undo of a take-over
/// keeps the mark that it found, so the line then says whether that mark is still set.
fn describe_marks(ctx: &Ctx<'_>, recommissioned: &BTreeSet<NodeId>, removed: &BTreeSet<NodeId>) -> String {
    let ledger = &ctx.state.ledger;
    let taken_over = possibly_marked(ctx, &ledger.adopted);
    if !taken_over.is_empty() {
        let list = names(ledger, &taken_over);
        return format!(
            "the mark that was taken over stays on {list}, and no operation guards the decommission now: \
             take it over again, or recommission {list}"
        );
    }
    if ledger.plan.request.takes_over() && ledger.admitted && removed.is_empty() {
        return format!(
            "the mark that was taken over has been removed, and is not set again: recommissioned {}",
            names(ledger, &ledger.marked)
        );
    }

    if !recommissioned.is_empty() {
        format!("recommissioned {}", names(ledger, recommissioned))
    } else if ledger.marked.is_empty() {
        "no node was marked".to_owned()
    } else {
        "no node was recommissioned".to_owned()
    }
}

/// Restores the settings in reverse order of name, so that the rates are restored before the timeout that
/// they depend on.
fn restore_settings(ctx: &mut Ctx<'_>, work: &mut Undoing) -> Option<Verdict> {
    work.settings.clear();
    for name in ctx.state.ledger.temporary_settings().keys().rev() {
        // The result warns of balancing that stays off.
        if name == TS_REBALANCE && ctx.state.ledger.held_balancing().is_some() {
            continue;
        }
        if ctx.state.others.is_setting_ceded(name) {
            let text = format!("{name} stays as a newer operation has set it");
            // A newer repair restores the setting that it has taken over.
            let is_taken_over =
                name == TIME_UNTIL_DEAD || (name == TS_REBALANCE && ctx.state.ending.gives_way());
            if !is_taken_over {
                ctx.warn_in_result(Warning::new(WarningKind::SettingKept, &text).with_setting(name));
            }
            work.settings.insert(0, text);
            continue;
        }
        match restore_setting::ensure_restored(ctx, name) {
            Verdict::Done(outcome) => work.settings.insert(0, outcome),
            verdict => return Some(verdict),
        }
    }
    None
}

/// Returns the marked nodes that became empty and went down. They stay marked, because otherwise they would
/// count as dead members.
///
/// Returns `None` to request a poll that counts replicas. That is tried only once, so a failed count does not
/// block the undo.
fn find_removed_nodes(ctx: &mut Ctx<'_>, work: &mut Undoing) -> Option<BTreeSet<NodeId>> {
    if let Some(removed) = &work.removed {
        return Some(removed.clone());
    }

    let views = gateway_views(ctx.looked);
    let needed = ctx.state.views_needed();
    let mut nodes = ctx.state.ledger.revocable_marks();
    nodes.retain(|node| {
        let is_marked = mark_state(ctx.looked, *node, needed) == MarkState::Set;
        let mut liveness_rows = views.iter().filter_map(|view| view.liveness_of(*node));
        is_marked
            && liveness_rows.all(|(row, now)| row.expiration.is_some_and(|expiration| expiration <= now))
    });
    if !nodes.is_empty() && !work.counts_replicas {
        work.counts_replicas = true;
        return None;
    }

    nodes.retain(|node| {
        let stores = planned_stores(&ctx.state.ledger.plan, &[*node]);
        let views_without_replicas =
            views.iter().filter(|view| matches!(view.replica_count(&stores), Some((0, _))));
        views_without_replicas.count() >= needed
    });
    work.counts_replicas = false;
    work.removed = Some(nodes.clone());
    Some(nodes)
}

/// Journals the node that the current step has started, if it has joined without the operation noticing. Even
/// if it is down now, it is a member, so the undo must leave its store and its certificates alone. Returns
/// `None` if there is nothing to record.
fn record_unnoticed_join(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let Some(Step::Join { host, address, .. }) = ctx.state.current_step() else { return None };
    if !ctx.state.ledger.started.contains(host) || ctx.state.ledger.joined.contains_key(host) {
        return None;
    }

    let views = gateway_views(ctx.looked);
    let Some(rows) = views.iter().find_map(|view| view.nodes()) else {
        return Some(Verdict::Wait("a member to list the nodes".into()));
    };
    let row = find_new_node(ctx.state, rows, host, address)?;
    let node = row.node_id;
    // If the node is marked, another operation has removed it since, and it is no member.
    if mark_state(ctx.looked, node, ctx.state.views_needed()) == MarkState::Set {
        return None;
    }

    ctx.records.push(Record::Joined { host: host.clone(), node });
    if row.is_live == Some(false) {
        let text = format!("{host} has joined, but {}", sickness::diagnosis_of(ctx, node).advise(&[node]));
        ctx.warn(Warning::new(WarningKind::NodeDown, text).with_node(node));
    }
    Some(Verdict::Again)
}

/// Repeats the stop command for each node in `gone` that a unit or a container could restart, unless the
/// command is known to have completed. Here `gone` has the marked nodes that the operation has stopped, not
/// those named with `--gone`. Returns `None` when none is left. A failed command is only a warning.
fn repeat_stop_for_owners(ctx: &mut Ctx<'_>, work: &mut Undoing, gone: &[NodeId]) -> Option<Verdict> {
    for node in gone.iter().copied() {
        let has_succeeded_or_failed =
            ctx.state.ledger.ended_there.contains(&node) || work.stop_failed.contains_key(&node);
        if has_succeeded_or_failed || ctx.state.is_node_gone(node) || stop::owner_host(ctx, node).is_none() {
            continue;
        }
        if !gateway_views(ctx.looked).iter().any(|view| view.nodes().is_some()) {
            return Some(Verdict::Wait("a member to list the nodes".into()));
        }
        // Another live node has the address now, and the command could stop that one.
        if successor(ctx, node).is_some() {
            continue;
        }

        let what = format!("stopping {}", name(&ctx.state.ledger, node));
        match verdict::attempt(ctx, Act::Stop { node }, &what) {
            Verdict::Stop(stopped) => {
                let text = format!("{}; disable its unit or container by hand", stopped.message);
                ctx.warn_in_result(Warning::new(WarningKind::StartAtBoot, text).with_node(node));
                work.stop_failed.insert(node, stopped.message);
            }
            verdict => return Some(verdict),
        }
    }
    None
}

fn describe_failed_stops(ctx: &Ctx<'_>, work: &Undoing) -> String {
    let line = |(node, why): (&NodeId, &String)| {
        let host = stop::owner_host(ctx, *node).map_or_else(String::new, ToString::to_string);
        format!("; something may start {node} again on host {host}: disable what owns it there ({why})")
    };
    work.stop_failed.iter().map(line).collect()
}

/// Returns the nodes that are still up although their stop was attempted, because the command was lost or
/// never sent. First waits a while, since a node that is up may be about to exit.
fn nodes_that_survived_stop(ctx: &mut Ctx<'_>) -> Result<Vec<NodeId>, Verdict> {
    let needed = ctx.state.views_needed();
    let views = gateway_views(ctx.looked);
    let is_reported =
        |id: &NodeId| views.iter().filter(|view| view.liveness_of(*id).is_some()).count() >= needed;
    let unclear: Vec<NodeId> =
        ctx.state.ledger.stopped.iter().copied().filter(|id| !is_reported(id)).collect();
    if !unclear.is_empty() {
        let list = names(&ctx.state.ledger, &unclear);
        let waiting = format!("{needed} members to report whether {list} {} up", verb(&unclear, "is", "are"));
        return Err(verdict::wait_or_time_out(ctx, waiting));
    }

    let stopped = ctx.state.ledger.stopped.iter().copied();
    let up: Vec<NodeId> = stopped
        .filter(|id| !ctx.state.ledger.was_marked_before(id) && is_serving(&views, *id, needed))
        .collect();
    let marked = up.iter().any(|id| mark_state(ctx.looked, *id, needed) != MarkState::Clear);
    if marked && ctx.at.duration_since(ctx.entered()) < ctx.state.policy().act_deadline {
        let list = names(&ctx.state.ledger, &up);
        return Err(Verdict::Wait(format!("{list} to stop, or to stay up because the command was lost")));
    }
    Ok(up)
}

/// Returns `true` if at least `needed` members report on the node, and all see it live and not draining.
fn is_serving(views: &[GatewayView<'_>], node: NodeId, needed: usize) -> bool {
    let rows: Vec<_> = views.iter().filter_map(|view| view.liveness_of(node)).collect();
    rows.len() >= needed
        && rows
            .iter()
            .all(|(row, now)| row.expiration.is_some_and(|e| e > *now) && row.draining == Some(false))
}

/// Returns a warning for each running node that stays marked after the undo: a gone node that came back after
/// its replicas were replaced, or a node that was marked before this operation and was not taken over.
fn running_marked_nodes(state: &State) -> impl Iterator<Item = Warning> {
    let ledger = &state.ledger;
    let repaired = ledger.removed_gone();
    let live = ledger.marked.difference(&ledger.stopped).filter(|node| state.roster.is_leaving(**node));
    live.filter_map(move |node| {
        let reason = if repaired.contains(node) {
            "is running again after its replicas were replaced"
        } else if ledger.was_marked_before(node) && !ledger.adopted.contains(node) {
            "was already marked when the plan was made"
        } else {
            return None;
        };
        let text =
            format!("{} {reason}, so it stays marked: stop it, or recommission it", name(ledger, *node));
        Some(Warning::new(WarningKind::MarkKept, text).with_node(*node))
    })
}

/// Returns the warnings with which an undo ends, apart from those of the ledger.
pub(in crate::execute) fn final_warnings(state: &State) -> Vec<Warning> {
    let ledger = &state.ledger;
    let mut warnings = Vec::from_iter(running_marked_nodes(state));

    if state.ending.gives_way() {
        for node in ledger.revocable_marks().into_iter().filter(|node| state.roster.is_leaving(*node)) {
            let name = name(ledger, node);
            let text = format!("{name} is empty and drained, and stays marked: stop it with a scale-in");
            warnings.push(Warning::new(WarningKind::MarkKept, text).with_node(node));
        }
    }

    for host in ledger.hosts_to_clean().into_iter().filter(|host| state.is_host_gone(host)) {
        let text = format!(
            "host {host} is gone, so its certificates, private keys and installation were not removed: wipe it \
             if it ever comes back"
        );
        warnings.push(Warning::new(WarningKind::KeysLeft, text));
    }

    if ledger.plan.request.options.hooks.contains(&Hook::Removed) {
        for node in ledger.stopped.iter().filter(|node| state.roster.is_leaving(**node)) {
            let name = name(ledger, *node);
            let text =
                format!("{name} is still running, so the removed hook did not run; stop it with a scale-in");
            warnings
                .push(Warning::new(WarningKind::HookSkipped, text).with_node(*node).with_hook(Hook::Removed));
        }
    }
    warnings
}

/// Returns the report of the undo, one fact a line.
pub(in crate::execute) fn summary(state: &State, note: String) -> Vec<String> {
    let mut lines = vec![note];
    report_marked_nodes(state, &mut lines);
    report_unfinished_start(state, &mut lines);
    report_certificates(state, &mut lines);
    lines.extend(install::summary(state));
    lines.extend(
        hook::failures(&state.ledger)
            .filter(|it| !is_joined_hook_of_departed(state, it))
            .map(|it| it.to_string()),
    );
    report_settings(state, &mut lines);
    report_joined_nodes(state, &mut lines);
    lines
}

fn report_marked_nodes(state: &State, lines: &mut Vec<String>) {
    let ledger = &state.ledger;
    if let Work::Undo(Undoing { removed: Some(nodes), .. }) = &state.work {
        for node in nodes {
            lines.push(format!("{} is down and holds no data: it stays removed", name(ledger, *node)));
        }
    }
    lines.extend(final_warnings(state).iter().map(ToString::to_string));
}

/// Adds `lines` to the undo's report if the current step has started a node that has not joined. They say
/// whether it may still join, or has ended and may have left files.
fn report_unfinished_start(state: &State, lines: &mut Vec<String>) {
    let Some(Step::Join { host, .. }) = state.current_step() else { return };
    if !state.ledger.started.contains(host)
        || state.ledger.joined.contains_key(host)
        || state.is_host_gone(host)
    {
        return;
    }

    // If the host could not be checked, the start was only assumed to be over after its deadline.
    // `why_unseen` is then the reason why the check failed.
    let why_unseen = state.interrupted.over().iter().find_map(|(act, why)| match act {
        Act::Start { host: started, .. } if started == host => why.as_ref(),
        _ => None,
    });
    if let Some(why) = why_unseen {
        lines.push(format!("a node was started on host {host} and may still join by itself ({why})"));
    } else {
        lines
            .push(format!("the node that was started on host {host} did not join, and is no longer running"));
        lines.push(format!(
            "any files that it created in the stores of host {host} remain, and must be removed before \
             another join"
        ));
    }
}

fn report_certificates(state: &State, lines: &mut Vec<String>) {
    let archives: BTreeSet<&HostName> = state.ledger.left_archives().map(|c| &c.host).collect();
    let is_reachable = |job: &&Certification| !state.is_host_gone(&job.host);
    for Certification { host, .. } in state.ledger.restorable_certificates().filter(is_reachable) {
        if !state.ledger.started.contains(host) || certify::start_failed(state, host) {
            lines.push(format!("the certificates of host {host} are as they were before"));
        } else if !archives.contains(host) {
            lines.push(format!(
                "the certificates that were made for host {host} stay there: a node was started with them \
                 and may still run"
            ));
        }
    }

    for certification in state.ledger.left_archives().filter(is_reachable) {
        lines.push(format!(
            "no archive with the CA's private key is left on host {}, and no temporary file of its join",
            certification.host
        ));
    }
}

fn report_settings(state: &State, lines: &mut Vec<String>) {
    let temporary = state.ledger.temporary_settings();
    if let Work::Undo(work) = &state.work {
        lines.extend_from_slice(&work.settings);
    }
    for (name, saved) in state.ledger.saved.iter().filter(|(name, _)| !temporary.contains_key(*name)) {
        lines.push(format!("{name} was set to {} as requested, and is not restored", saved.ours));
    }
}

/// Its work would put a node into service that a newer operation has removed.
fn is_joined_hook_of_departed(state: &State, failure: &Warning) -> bool {
    failure.hook == Some(Hook::Joined) && failure.node.is_some_and(|node| state.roster.is_marked(node))
}

fn report_joined_nodes(state: &State, lines: &mut Vec<String>) {
    for (host, node) in &state.ledger.joined {
        if state.roster.is_marked(*node) {
            lines.push(format!("{node} on host {host} has joined, and was decommissioned since"));
            continue;
        }

        lines.push(format!("{node} on host {host} has joined and stays a member"));
        let mut pending = state.ledger.plan.steps.iter().skip(state.ledger.cursor);
        if pending.any(|step| matches!(step, Step::Enable { host: there } if there == host)) {
            lines.push(format!("the unit on host {host} is not enabled yet: run systemctl enable there"));
        }
    }
}
