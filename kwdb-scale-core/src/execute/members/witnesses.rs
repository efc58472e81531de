//! Remembers whom to believe, and whom to ask next.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use crate::observation::roll_call::RollCall;
use crate::topology::{Address, Gateway, NodeId};
use crate::util::time::later;

/// Time for which a gateway is avoided after it fails to answer. Doubles with each further failure, up to
/// [`LONGEST_BACKOFF`].
const FIRST_BACKOFF: SignedDuration = SignedDuration::from_secs(15);
const LONGEST_BACKOFF: SignedDuration = SignedDuration::from_mins(4);

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Witnesses {
    roll_call: RollCall,
    asked_at: Option<Timestamp>,
    /// The members that the witnesses have last seen down.
    down: BTreeSet<NodeId>,
    backoffs: BTreeMap<Address, Backoff>,
    is_in_doubt: bool,
    too_few_since: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Backoff {
    until: Timestamp,
    length: SignedDuration,
}

impl Witnesses {
    pub(in crate::execute) fn roll_call(&self) -> &RollCall {
        &self.roll_call
    }

    pub(in crate::execute) fn note_poll_sent(&mut self, at: Timestamp) {
        self.asked_at = Some(at);
    }

    pub(in crate::execute) fn asked_at(&self) -> Option<Timestamp> {
        self.asked_at
    }

    /// Takes a new roll call, and returns the members that are live again.
    pub(in crate::execute) fn hear(&mut self, call: RollCall) -> BTreeSet<NodeId> {
        let mut returned = BTreeSet::new();
        if call.count_witnesses() > 0 {
            let down = call.down_members();
            let is_live =
                |node: &NodeId| call.sightings().any(|(id, seen)| id == *node && seen.is_live == Some(true));
            returned = self.down.difference(&down).copied().filter(is_live).collect();
            self.down = down;
        }

        self.roll_call = call;
        returned
    }

    /// Notes whether the last roll call had enough witnesses that agree, and since when they have been too
    /// few.
    pub(in crate::execute) fn judge(&mut self, are_enough: bool, at: Timestamp) {
        self.too_few_since = (!are_enough).then(|| self.too_few_since.or(self.asked_at).unwrap_or(at));
        self.is_in_doubt = !are_enough || self.roll_call.do_witnesses_disagree();
    }

    /// Returns `true` if they were too few or disagreed, so that the next poll asks every member.
    pub(in crate::execute) fn are_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    pub(in crate::execute) fn too_few_since(&self) -> Option<Timestamp> {
        self.too_few_since
    }

    /// Returns a key that sorts the most reliable member first.
    pub(in crate::execute) fn rank(&self, member: &Gateway, at: Timestamp) -> (bool, bool, bool) {
        (
            self.down.contains(&member.node),
            !self.is_past_backoff(member, at),
            !self.roll_call.is_witness(member.node),
        )
    }

    pub(in crate::execute) fn is_past_backoff(&self, gateway: &Gateway, at: Timestamp) -> bool {
        self.backoffs.get(&gateway.sql_address).is_none_or(|backoff| backoff.until <= at)
    }

    /// Avoids a gateway for a while, twice as long after each further failure.
    pub(in crate::execute) fn back_off(&mut self, address: Address, at: Timestamp) {
        let previous = self.backoffs.get(&address);
        let length = previous.map_or(FIRST_BACKOFF, |previous| (previous.length * 2).min(LONGEST_BACKOFF));
        self.backoffs.insert(address, Backoff { until: later(at, length), length });
    }

    pub(in crate::execute) fn trust_again(&mut self, address: &Address) {
        self.backoffs.remove(address);
    }
}
