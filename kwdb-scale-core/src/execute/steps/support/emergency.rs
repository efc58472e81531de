//! The urgent part of the [guard](super::guard): recommissions the leaving nodes if a member is down or draining.
//!
//! This needs only a roll call, from as few as one member. So it comes before any other decision on a poll, and the
//! driver can interrupt a slow poll for it.

use jiff::{SignedDuration, Timestamp};

use super::guard;
use super::names::{name, names, verb};
use super::trouble::{Trouble, find_troubles};
use super::verdict::{self, ACT_SHOWS_WITHIN, Ctx, Verdict};
use crate::execute::members::roll_call::RollCall;
use crate::execute::state::work::{Guard, Work};
use crate::execute::state::{Stage, State};
use crate::journal::{Act, ActResult};
use crate::plan::Step;
use crate::topology::NodeId;
use crate::warning::{Warning, WarningKind};

/// Time that the step's first count of the ranges may take. After that, ranges are assumed to drop replicas.
const FIRST_COUNT: SignedDuration = SignedDuration::from_secs(2);

pub(in crate::execute) struct Emergency {
    trouble: Trouble,
    /// The leaving nodes to recommission.
    nodes: Vec<NodeId>,
}

/// Returns the emergency that a roll call shows, if any.
pub(in crate::execute) fn find(
    state: &State,
    work: &Work,
    call: &RollCall,
    at: Timestamp,
) -> Option<Emergency> {
    let Some(Step::Mark { nodes } | Step::AwaitEmpty { nodes }) = state.current_step() else { return None };
    if state.stage != Stage::Step {
        return None;
    }

    let trouble =
        find_troubles(state, call).into_iter().find(|trouble| endangers_ranges(state, work, *trouble, at))?;

    // A dead node stays marked, because otherwise nothing would repair its ranges.
    let ours = state.ledger.withdrawable();
    let mut nodes = nodes.clone();
    nodes.retain(|node| {
        ours.contains(node) && may_be_marked(state, call, *node, at) && may_be_up(state, call, *node)
    });
    (!nodes.is_empty()).then_some(Emergency { trouble, nodes })
}

/// Returns the guard's verdict if the last roll call shows an emergency.
pub(in crate::execute) fn respond(ctx: &mut Ctx<'_>, work: &mut Work) -> Option<Verdict> {
    if let Work::Empty(work) = work {
        guard::prepare(ctx, &mut work.guard);
    }
    let Emergency { trouble, nodes } = find(ctx.state, work, ctx.state.witnesses.roll_call(), ctx.at)?;
    let why = trouble.describe(ctx.state);
    let list = names(&ctx.state.ledger, &nodes);

    // The next step has the guard, so it must not wait until the members confirm the mark.
    let Work::Empty(work) = work else {
        return Some(Verdict::Done(format!("{list} {} marked, but {why}", verb(&nodes, "is", "are"))));
    };

    for node in &nodes {
        let text = format!(
            "{why} while ranges drop replicas, and KWDB would drop live ones: {} is recommissioned until \
             all members are up",
            name(&ctx.state.ledger, *node)
        );
        ctx.warn(Warning::new(WarningKind::Recommissioned, text).with_node(*node));
    }

    work.guard = Guard::default();
    ctx.state.timers.note_progress();
    Some(verdict::attempt(ctx, Act::Recommission { nodes }, &format!("recommissioning {list}")))
}

/// Returns `true` if ranges may be dropping replicas, or may have dropped them while the member was down.
fn endangers_ranges(state: &State, work: &Work, trouble: Trouble, at: Timestamp) -> bool {
    let Work::Empty(work) = work else { return true };
    let guard = &work.guard;

    match &guard.left {
        _ if !state.ledger.withdrawn.is_empty() => true,
        _ if guard.is_over => false,
        None => state.timers.entered().is_none_or(|entered| at.duration_since(entered) >= FIRST_COUNT),
        Some(left) if !left.ranges.is_empty() => true,
        // At this point a member that is draining but up does no harm.
        Some(left) => {
            let is_unproven =
                guard.unproven.as_ref().is_none_or(|unproven| unproven.contains_key(&trouble.member));
            left.concerns_a_zone && trouble.is_down && is_unproven
        }
    }
}

fn may_be_marked(state: &State, call: &RollCall, node: NodeId, at: Timestamp) -> bool {
    let has_just_acted =
        state.timers.acted_at().is_some_and(|acted| at.duration_since(acted) < ACT_SHOWS_WITHIN);
    let is_emptying = matches!(state.current_step(), Some(Step::AwaitEmpty { .. }));

    match &state.ledger.last {
        Some((Act::Mark { .. }, ActResult::Done(_) | ActResult::Counted(_))) => true,
        Some((Act::Recommission { .. }, ActResult::Done(_))) if has_just_acted => false,
        _ if is_emptying && !state.ledger.withdrawn.contains(&node) => true,
        _ => call.sightings().any(|(id, seen)| id == node && seen.is_marked == Some(true)),
    }
}

fn may_be_up(state: &State, call: &RollCall, node: NodeId) -> bool {
    if call.count_witnesses() == 0 {
        return state.roster.is_leaving(node) || !state.roster.is_marked(node);
    }
    call.sightings().any(|(id, seen)| id == node && seen.is_live == Some(true))
}
