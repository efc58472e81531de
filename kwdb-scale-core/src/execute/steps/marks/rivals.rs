//! Resolves a race between two operations that mark nodes at the same time, with separate journals and locks.
//!
//! Each operation checks for marks just before it sets its own, so both succeed only if they act within
//! seconds of each other. Both then see all marks and apply the same rule: the operation that marked the
//! lowest node id continues, and the other undoes itself. The rule depends only on marks and ids, so it does
//! not matter which one polls first, or whether one is killed and resumed meanwhile. The winner never clears
//! its mark for the other.
//!
//! If both marked the lowest node, neither yields at first. After a while each assumes that the node is
//! shared, and compares its next one. An operation with no nodes left to compare stops and names the other
//! node, which a person or an operation without this rule must have marked.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};

use crate::execute::state::work::Rivals;
use crate::execute::steps::vocabulary::names::names;
use crate::execute::steps::vocabulary::verdict::{self, Ctx, Verdict};
use crate::execute::steps::vocabulary::view::{MarkState, gateway_views, mark_state};
use crate::journal::{Act, StopReason};
use crate::topology::NodeId;
use crate::util::time::later;

/// A mark that appears more than this long after ours is not part of a race, because an operation would have
/// seen ours first.
const RACE_WINDOW: SignedDuration = SignedDuration::from_mins(2);
/// Time after our mark in which a rival's mark may still be on its way. That rival yields within moments, so
/// we poll at intervals of [`QUICK_POLL`] to see it.
const GOSSIP_WINDOW: SignedDuration = SignedDuration::from_secs(3);
const QUICK_POLL: SignedDuration = SignedDuration::from_secs(1);
/// Time that the other operation has to recommission its nodes.
const ROUND: SignedDuration = SignedDuration::from_mins(2);

/// Returns the nodes that others have marked, and that are still being emptied.
pub(in crate::execute) fn marked_by_others(ctx: &Ctx<'_>) -> BTreeSet<NodeId> {
    let ledger = &ctx.state.ledger;
    let roster = &ctx.state.roster;
    let views = gateway_views(ctx.looked);
    let rows = views.iter().filter_map(|view| view.liveness()).flat_map(|(rows, _)| rows);
    rows.filter(|row| row.decommissioning == Some(true))
        .map(|row| row.node_id)
        .filter(|id| {
            ledger.plan.leaving(*id).is_none() && !ledger.marked.contains(id) && !roster.is_emptied(*id)
        })
        .collect()
}

/// Decides what to do about nodes that others have marked since our mark. Returns `None` if the step can
/// continue.
pub(in crate::execute) fn resolve_race(
    ctx: &mut Ctx<'_>,
    rivals: &mut Rivals,
    nodes: &[NodeId],
) -> Option<Verdict> {
    // Once our nodes are removed, neither waiting nor yielding changes anything.
    if nodes.iter().all(|node| ctx.state.roster.is_removed(*node)) {
        return None;
    }

    let theirs = marked_by_others(ctx);
    let Some(lowest) = theirs.first().copied() else {
        rivals.since = None;
        rivals.are_late = false;
        if ctx.at.duration_since(ctx.entered()) < GOSSIP_WINDOW {
            ctx.wake(later(ctx.at, QUICK_POLL));
        }
        return restore_shared_mark(ctx, rivals, nodes);
    };

    if rivals.since.is_none() && ctx.at.duration_since(ctx.entered()) > RACE_WINDOW {
        rivals.are_late = true;
    }
    let since = *rivals.since.get_or_insert(ctx.at);
    rivals.last = Some(ctx.at);

    let list = names(&ctx.state.ledger, &theirs);
    if !rivals.are_late
        && let Some(own) = node_to_compare(ctx, since)
    {
        if own >= lowest {
            return Some(Verdict::Yield(theirs.into_iter().collect()));
        }
        ctx.note(format!(
            "another operation marked {list} at the same time: this one continues when that one has \
             recommissioned its node"
        ));
        return Some(Verdict::Wait(format!("the other operation to recommission {list}")));
    }

    // Do not stop while ranges are dropping replicas, because they need the guard.
    if ctx.state.guard.is_dropping() {
        return None;
    }
    let ours = names(&ctx.state.ledger, nodes);
    let message = format!("someone else marked {list} while this operation was decommissioning {ours}");
    let advice = format!(
        "find out who marked {list}; wait for that decommission or recommission the node, then resume"
    );
    Some(Verdict::stop_with(StopReason::GateClosed, message, Vec::new(), vec![advice]))
}

/// Returns our lowest node in the first round after the other marks were seen, and the next one in each
/// further round.
fn node_to_compare(ctx: &Ctx<'_>, since: Timestamp) -> Option<NodeId> {
    let rounds = ctx.at.duration_since(since).as_secs() / ROUND.as_secs();
    let ours = ctx.state.ledger.recommissionable();
    ours.iter().nth(usize::try_from(rounds).unwrap_or(usize::MAX)).copied()
}

/// Marks `nodes` again if one has lost its mark just after a second operation was seen marking nodes. For
/// example, this one removes nodes 4 and 5, and the other 5 and 6. The other yields and recommissions its
/// nodes, which clears the mark of node 5.
fn restore_shared_mark(ctx: &Ctx<'_>, rivals: &Rivals, nodes: &[NodeId]) -> Option<Verdict> {
    let needed = ctx.state.views_needed();
    let is_cleared = nodes.iter().any(|node| mark_state(ctx.looked, *node, needed) == MarkState::Clear);
    let had_rival = rivals.last.is_some_and(|last| ctx.at.duration_since(last) < ROUND);
    if !is_cleared || !had_rival {
        return None;
    }

    let what = format!("marking {}", names(&ctx.state.ledger, nodes));
    Some(verdict::attempt(ctx, Act::Mark { nodes: nodes.to_vec() }, &what))
}
