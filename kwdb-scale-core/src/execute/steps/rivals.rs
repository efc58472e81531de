//! Two operations that mark nodes in the same moment, with journals and locks of their own.
//!
//! Each looks for marks just before its own, so that two get through only when they act within the same seconds. Afterwards
//! both see all marks, and both go by the same rule: the operation that marked the lowest node id goes on, the other one is
//! undone. The rule rests on nothing but marks and ids, so it does not matter who looks first, or whether one of the two is ended
//! and resumed in between: the one that goes on never takes its mark back for the other's sake.
//!
//! Where both marked the lowest node, neither yields at first. After a while each takes it for shared, and compares its next
//! one. Who has none left stops and names the node: it was marked by a person, or by an operation that does not know the rule.

use std::collections::BTreeSet;

use jiff::SignedDuration;

use super::super::work::Guard;
use super::names::names;
use super::verdict::{self, Ctx, Verdict};
use super::view::{Bit, bit, seen};
use crate::journal::{Act, StopReason};
use crate::topology::NodeId;

/// A mark that appears so long after ours is not of an operation that looked for marks before.
const SAME_MOMENT: SignedDuration = SignedDuration::from_mins(2);
/// How long the other operation has to take its mark back.
const ROUND: SignedDuration = SignedDuration::from_mins(2);

/// Returns the nodes that others have marked, and that are still being emptied.
pub(super) fn marked_by_others(ctx: &Ctx<'_>) -> BTreeSet<NodeId> {
    let (ledger, roster) = (&ctx.state.ledger, &ctx.state.roster);
    let views = seen(ctx.looked);
    let rows = views.iter().filter_map(|view| view.liveness()).flat_map(|(rows, _)| rows);
    rows.filter(|row| row.decommissioning == Some(true))
        .map(|row| row.node_id)
        .filter(|id| {
            ledger.plan.leaving(*id).is_none() && !ledger.marked.contains(id) && !roster.is_emptied(*id)
        })
        .collect()
}

/// What to do about marks that others set since ours. `None` when there are none.
pub(super) fn judge(ctx: &mut Ctx<'_>, guard: &mut Guard, nodes: &[NodeId]) -> Option<Verdict> {
    let theirs = marked_by_others(ctx);
    let at = ctx.at;
    let Some(lowest) = theirs.first().copied() else {
        let rivals = &mut guard.rivals;
        (rivals.since, rivals.are_late) = (None, false);
        // The other operation took back the mark of a node that both removed.
        let needed = ctx.state.views_needed();
        let cleared = nodes.iter().any(|n| bit(ctx.looked, *n, needed) == Bit::Clear);
        let lately = guard.rivals.last.is_some_and(|last| at.duration_since(last) < ROUND);
        let act = Act::Mark { nodes: nodes.to_vec() };
        let what = format!("marking {}", names(&ctx.state.ledger, nodes));
        return (cleared && lately).then(|| verdict::attempt(ctx, act, &what));
    };
    let is_old = at.duration_since(ctx.entered()) > SAME_MOMENT;
    let rivals = &mut guard.rivals;
    rivals.are_late |= rivals.since.is_none() && is_old;
    let is_late = rivals.are_late;
    let since = *rivals.since.get_or_insert(at);
    rivals.last = Some(at);
    let rounds = at.duration_since(since).as_secs() / ROUND.as_secs();
    let ours = ctx.state.ledger.recommissionable();
    let compared = ours.iter().nth(usize::try_from(rounds).unwrap_or(usize::MAX)).copied();
    let theirs: Vec<NodeId> = theirs.into_iter().collect();
    let list = names(&ctx.state.ledger, &theirs);
    match compared {
        Some(own) if !is_late && own < lowest => {
            ctx.note(format!(
                "another operation marked {list} at the same time: this one continues when that one has recommissioned its node"
            ));
            Some(Verdict::Wait(format!("the other operation to recommission {list}")))
        }
        Some(_) if !is_late => Some(Verdict::Yield(theirs)),
        _ => {
            // Ranges that give up replicas are watched to their end first.
            if guard.is_urgent() {
                return None;
            }
            let ours = names(&ctx.state.ledger, nodes);
            let message =
                format!("someone else marked {list} while this operation was decommissioning {ours}");
            let advice = format!(
                "find out who marked {list}; wait for that decommission or recommission the node, then resume"
            );
            Some(Verdict::stop_with(StopReason::GateClosed, message, Vec::new(), vec![advice]))
        }
    }
}
