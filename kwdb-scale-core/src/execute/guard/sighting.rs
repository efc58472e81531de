//! Reads from a roll call which members are in trouble, and which leaving nodes can return.

use jiff::SignedDuration;

use crate::execute::members::roster::Roster;
use crate::journal::{Act, ActResult, Ledger};
use crate::observation::roll_call::{Role, RollCall};
use crate::plan::Step;
use crate::policy::ACT_SHOWS_WITHIN;
use crate::topology::{NodeClass, NodeId};

/// Time that the step's first count of the ranges may take. After that, ranges are assumed to drop replicas.
const FIRST_COUNT: SignedDuration = SignedDuration::from_secs(2);

#[derive(Debug, Default)]
pub(in crate::execute) struct Sighting {
    pub(super) troubles: Vec<Trouble>,
    pub(super) leaving: Vec<LeavingNode>,
    pub(super) is_count_overdue: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::execute) struct Trouble {
    pub member: NodeId,
    pub is_down: bool,
}

/// A node of the current step that this operation may recommission.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeavingNode {
    pub id: NodeId,
    pub may_be_marked: bool,
    pub may_be_live: bool,
}

#[derive(Clone, Copy)]
pub(in crate::execute) struct Timing {
    pub since_entry: Option<SignedDuration>,
    pub since_action: Option<SignedDuration>,
}

impl Sighting {
    pub(in crate::execute) fn new(ledger: &Ledger, roster: &Roster, call: &RollCall, timing: Timing) -> Self {
        let Some(Step::Mark { nodes } | Step::AwaitEmpty { nodes }) = ledger.plan.steps.get(ledger.cursor)
        else {
            return Self::default();
        };

        let ours = ledger.revocable_marks();
        let leaving = nodes.iter().copied().filter(|node| ours.contains(node)).map(|id| LeavingNode {
            id,
            may_be_marked: may_be_marked(ledger, call, id, timing),
            may_be_live: may_be_live(roster, call, id),
        });
        Self {
            troubles: find_troubles(ledger, call),
            leaving: leaving.collect(),
            is_count_overdue: timing.since_entry.is_none_or(|time| time >= FIRST_COUNT),
        }
    }

    /// Returns the leaving nodes that can be recommissioned. A dead node stays marked, because otherwise
    /// nothing would repair its ranges.
    pub(in crate::execute) fn returnable_nodes(&self) -> Vec<NodeId> {
        self.leaving
            .iter()
            .filter(|node| node.may_be_marked && node.may_be_live)
            .map(|node| node.id)
            .collect()
    }
}

/// Returns the remaining members that are down, cut off or draining, except those that were dead in the plan.
pub(in crate::execute) fn find_troubles(ledger: &Ledger, call: &RollCall) -> Vec<Trouble> {
    // Without a witness, every view is in doubt. Name the members that have such a view, not those that they
    // accuse.
    let mut down = call.with_role(Role::CutOff);
    let position = if call.count_witnesses() > 0 { 0 } else { down.len() };
    down.splice(position..position, call.down_members());

    let mut troubles = Vec::from_iter(down.into_iter().map(|member| Trouble { member, is_down: true }));
    for (member, seen) in call.sightings() {
        if seen.is_draining && seen.is_marked == Some(false) {
            troubles.push(Trouble { member, is_down: false });
        }
    }

    let planned = &ledger.plan.fingerprint.nodes;
    troubles.retain(|trouble| planned.get(&trouble.member).is_none_or(|node| node.class != NodeClass::Dead));
    troubles
}

/// Returns `true` if a leaving node may be marked now. If the journal says that we have just marked or
/// recommissioned it, that overrides the roll call, because the members see the change only after a moment.
fn may_be_marked(ledger: &Ledger, call: &RollCall, node: NodeId, timing: Timing) -> bool {
    let has_just_acted = timing.since_action.is_some_and(|time| time < ACT_SHOWS_WITHIN);
    let is_emptying = matches!(ledger.plan.steps.get(ledger.cursor), Some(Step::AwaitEmpty { .. }));

    match &ledger.last {
        _ if ledger.has_just_marked() => true,
        Some((Act::Recommission { .. }, ActResult::Done(_))) if has_just_acted => false,
        // A node that is being emptied is marked, unless a pause or the guard has recommissioned it.
        _ if is_emptying && !ledger.withdrawn.contains(&node) => true,
        _ => call.sightings().any(|(id, seen)| id == node && seen.is_marked == Some(true)),
    }
}

/// Returns `true` unless the witnesses, or without any the earlier polls, show that a leaving node is down.
/// Only expired liveness counts for a witness: gossip also misses a live node whose only peer is lost.
pub(in crate::execute) fn may_be_live(roster: &Roster, call: &RollCall, node: NodeId) -> bool {
    if call.count_witnesses() == 0 {
        return roster.is_leaving(node) || !roster.is_marked(node);
    }
    call.sightings().any(|(id, seen)| id == node && seen.has_expired != Some(true))
}
