//! Marks and recommissions that have had no answer, and may still arrive.
//!
//! A call that a cut link holds up reaches its member after the heal, and KWDB writes the mark
//! unconditionally. A late recommission would then clear a newer mark, and a late mark would outlast an undo.
//! So such a call counts as over only when its member has been a witness for one action's deadline.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use super::roster::Roster;
use crate::journal::{Act, Ledger};
use crate::observation::roll_call::RollCall;
use crate::topology::NodeId;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(in crate::execute) enum Call {
    Mark,
    Recommission,
}

impl Call {
    pub(in crate::execute) fn of(act: &Act) -> Option<Self> {
        match act {
            Act::Recommission { .. } => Some(Self::Recommission),
            _ => act.marks().then_some(Self::Mark),
        }
    }
}

/// The calls that may still arrive, by the member that they were sent to.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct LateCalls {
    unanswered: BTreeMap<(Call, NodeId), Times>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Times {
    witness_since: Option<Timestamp>,
    awaited_since: Option<Timestamp>,
}

impl LateCalls {
    /// Returns the calls that earlier runs have left without an answer. The journal does not say which member
    /// a call was sent to, so a resumed run suspects each.
    pub(in crate::execute) fn of_earlier_runs(ledger: &Ledger) -> Self {
        let mut calls = Vec::from_iter(ledger.pending.as_ref().and_then(Call::of));
        calls.extend(ledger.has_unanswered_mark.then_some(Call::Mark));
        calls.extend(ledger.has_unanswered_recommission.then_some(Call::Recommission));

        let mut late = Self::default();
        for call in calls {
            late.expect(call, ledger.gateways.iter().map(|gateway| gateway.node));
        }
        late
    }

    pub(in crate::execute) fn expect(&mut self, call: Call, members: impl IntoIterator<Item = NodeId>) {
        for member in members {
            self.unanswered.insert((call, member), Times::default());
        }
    }

    pub(in crate::execute) fn any_sent_to(&self, member: NodeId) -> bool {
        self.unanswered.keys().any(|(_, via)| *via == member)
    }

    pub(in crate::execute) fn may_arrive(&self, call: Call) -> bool {
        self.unanswered.keys().any(|(other, _)| *other == call)
    }

    /// Forgets the calls whose member has been a witness for `deadline`, or is being removed.
    pub(in crate::execute) fn update(
        &mut self,
        at: Timestamp,
        roll_call: &RollCall,
        roster: &Roster,
        deadline: SignedDuration,
    ) {
        self.unanswered.retain(|(_, member), times| {
            if roll_call.is_witness(*member) {
                return at.duration_since(*times.witness_since.get_or_insert(at)) < deadline;
            }
            if roll_call.role(*member).is_some() {
                times.witness_since = None;
            }
            !roster.is_marked(*member)
        });
    }

    pub(in crate::execute) fn awaited(&self, call: Call) -> Vec<NodeId> {
        self.unanswered.keys().filter(|(other, _)| *other == call).map(|(_, member)| *member).collect()
    }

    /// Forgets each `call` whose member is still away after it has been awaited for `patience`. Returns those
    /// members.
    pub(in crate::execute) fn give_up(
        &mut self,
        at: Timestamp,
        call: Call,
        patience: SignedDuration,
    ) -> Vec<NodeId> {
        let mut given_up = Vec::new();
        for ((_, member), times) in self.unanswered.iter_mut().filter(|((other, _), _)| *other == call) {
            let is_overdue = at.duration_since(*times.awaited_since.get_or_insert(at)) >= patience;
            // A member that is a witness again ends the wait by itself, so keep it unless there is no time at
            // all.
            let is_almost_over = times.witness_since.is_some() && !patience.is_zero();
            if is_overdue && !is_almost_over {
                given_up.push(*member);
            }
        }

        self.unanswered.retain(|(other, member), _| *other != call || !given_up.contains(member));
        given_up
    }
}
