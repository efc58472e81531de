//! Tracks stopped nodes across steps: whether they are down, since when, and whether something has restarted
//! them.

use jiff::{SignedDuration, Timestamp};

use crate::execute::state::Down;
use crate::execute::steps::vocabulary::verdict::Ctx;
use crate::execute::steps::vocabulary::view::{gateway_views, successor};
use crate::fact::Fact;
use crate::journal::{Act, ActResult};
use crate::ports::ProcessState;
use crate::topology::NodeId;
use crate::util::time::later;

/// Minimum time from a node's exit until its liveness expires. V3.2.1 renews the record every 7.5 s for 15 s,
/// and older releases every 4.5 s for 9 s.
const LEAST_EXPIRY: SignedDuration = SignedDuration::from_millis(7_500);
/// Allowance for clock differences between members.
const CLOCK_MARGIN: SignedDuration = SignedDuration::from_millis(50);

pub(in crate::execute) fn count_expired_views(ctx: &Ctx<'_>, node: NodeId) -> usize {
    let views = gateway_views(ctx.looked);
    let rows = views.iter().filter_map(|view| view.liveness_of(node));
    rows.filter(|(row, now)| row.expiration.is_some_and(|e| e <= *now)).count()
}

/// Returns `true` if the node's host shows that its process has ended, and enough members miss its gossip. That
/// takes them 4 s, whereas its liveness lasts for up to 15 s. The next observation waits for the rest.
pub(in crate::execute) fn has_vanished(ctx: &Ctx<'_>, node: NodeId) -> bool {
    let views = gateway_views(ctx.looked);
    let rows = views.iter().filter_map(|view| view.nodes()?.iter().find(|row| row.node_id == node));
    let missing_views = rows.filter(|row| row.is_live == Some(false)).count();

    ctx.looked.processes.get(&node) == Some(&ProcessState::Stopped)
        && missing_views >= ctx.state.views_needed()
}

/// Returns `true` if the stop of a node that has [vanished](has_vanished) need not wait for its liveness to expire.
pub(in crate::execute) fn may_skip_expiry(ctx: &Ctx<'_>, node: NodeId) -> bool {
    let ledger = &ctx.state.ledger;
    ledger.ended_there.contains(&node) && ledger.plan.may_skip_expiry(ledger.cursor, node)
}

/// Returns the time until the node's liveness has expired for every member that answered.
pub(in crate::execute) fn expires_in(ctx: &Ctx<'_>, node: NodeId) -> SignedDuration {
    let views = gateway_views(ctx.looked);
    let rows = views.iter().filter_map(|view| view.liveness_of(node));
    let left = rows.filter_map(|(row, now)| Some(row.expiration?.duration_since(now)));
    left.max().unwrap_or_default().saturating_add(CLOCK_MARGIN)
}

/// Notes from this poll since when the node's process has ended and its liveness has expired, and whether it
/// has come back.
pub(in crate::execute) fn observe(ctx: &mut Ctx<'_>, node: NodeId) {
    let needed = ctx.state.views_needed();
    let ledger = &ctx.state.ledger;
    let told = matches!(&ledger.last, Some((Act::Stop { node: of }, ActResult::Done(_))) if *of == node);
    let ended_there = ledger.ended_there.contains(&node);

    let process = ctx.looked.processes.get(&node).copied().unwrap_or(ProcessState::Unknown);
    let answers = gateway_views(ctx.looked).iter().filter(|view| view.liveness_of(node).is_some()).count();
    let expired_views = count_expired_views(ctx, node);
    let is_replaced = successor(ctx, node).is_some();

    let at = ctx.at;
    let down = ctx.state.stops.track(node);
    down.is_told |= told;
    // The process may be that of a new node at the same address, and too few answers prove nothing.
    if is_replaced || answers < needed {
        return;
    }

    let was_down = down.ended_since.is_some() || down.expired_since.is_some();
    let runs_again = was_down && process == ProcessState::Running;
    let is_live_again = down.expired_since.is_some() && expired_views == 0;
    down.is_back |= runs_again || is_live_again;

    let has_ended = process == ProcessState::Stopped && (down.is_told || expired_views >= needed);
    if has_ended {
        down.ended_since.get_or_insert(at);
    } else {
        down.ended_since = None;
    }

    let is_presumed_ended = ended_there && process == ProcessState::Unknown;
    if expired_views >= needed && (has_ended || is_presumed_ended) {
        down.expired_since.get_or_insert(at);
    }
}

/// Resets the node's state just before its stop command, and remembers when its process started.
pub(in crate::execute) fn reset_before_stop(ctx: &mut Ctx<'_>, node: NodeId) {
    let started_at = ctx.obs.nodes.get(&node).and_then(|n| n.started_at.known().copied());
    *ctx.state.stops.track(node) = Down { started_at, ..Down::default() };
}

pub(in crate::execute) fn was_told_to_stop(ctx: &Ctx<'_>, node: NodeId) -> bool {
    ctx.state.stops.tracked(node).is_some_and(|down| down.is_told)
}

/// Returns `true` if the node is up again after being down, or has restarted since its stop, typically
/// through its service manager.
pub(in crate::execute) fn is_back(ctx: &Ctx<'_>, node: NodeId, expired_views: usize) -> bool {
    let Some(down) = ctx.state.stops.tracked(node) else { return false };
    let started_again = match (down.started_at, ctx.obs.nodes.get(&node).map(|n| &n.started_at)) {
        (Some(was), Some(Fact::Known(now))) => *now > was,
        _ => false,
    };
    down.is_back || (down.is_told && expired_views == 0 && started_again)
}

/// Returns the time until which a stopped node must stay down: the policy's `stays_down` after its liveness
/// expired. If its host has continuously shown the process as exited, counts from the earliest possible
/// expiry instead, or from the exit if the stop [may skip the expiry](may_skip_expiry).
pub(in crate::execute) fn must_stay_down_until(ctx: &Ctx<'_>, node: NodeId) -> Timestamp {
    let stays_down = ctx.state.policy().stays_down;
    let down = ctx.state.stops.tracked(node);
    let since_expiry = later(down.and_then(|d| d.expired_since).unwrap_or(ctx.at), stays_down);

    let after_exit =
        if may_skip_expiry(ctx, node) { stays_down } else { LEAST_EXPIRY.saturating_add(stays_down) };
    let since_end = down.and_then(|d| d.ended_since).map(|since| later(since, after_exit));
    since_end.map_or(since_expiry, |until| until.min(since_expiry))
}
