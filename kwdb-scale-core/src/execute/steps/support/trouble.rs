//! Finds the remaining members whose replicas a shrinking range cannot rely on.

use super::names::name;
use super::view;
use crate::execute::members::roll_call::{Role, RollCall};
use crate::execute::state::State;
use crate::topology::{NodeClass, NodeId};

/// A remaining member that is down or draining.
#[derive(Clone, Copy)]
pub(in crate::execute) struct Trouble {
    pub member: NodeId,
    pub is_down: bool,
}

impl Trouble {
    pub(in crate::execute) fn describe(self, state: &State) -> String {
        format!("{} is {}", name(&state.ledger, self.member), if self.is_down { "down" } else { "draining" })
    }
}

/// Returns the remaining members that are down, cut off or draining, except those that were dead in the plan.
pub(in crate::execute) fn find_troubles(state: &State, call: &RollCall) -> Vec<Trouble> {
    // Without a witness, every view is in doubt. Name the members that have such a view, not those that they accuse.
    let mut down = call.with_role(Role::CutOff);
    let position = if call.count_witnesses() > 0 { 0 } else { down.len() };
    down.splice(position..position, call.down_members());

    let mut troubles = Vec::from_iter(down.into_iter().map(|member| Trouble { member, is_down: true }));
    for (member, seen) in call.sightings() {
        if seen.is_draining && seen.is_marked == Some(false) {
            troubles.push(Trouble { member, is_down: false });
        }
    }

    troubles.retain(|trouble| !view::had_class_in_plan(state, trouble.member, NodeClass::Dead));
    troubles
}
