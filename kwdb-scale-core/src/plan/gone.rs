//! Plans that remove dead nodes whose machines will not come back.

use super::{Leaving, Plan, Step};
use crate::policy::TIME_UNTIL_DEAD;
use crate::request::Pace;
use crate::topology::{Address, NodeId, format_node_ids};

impl Step {
    pub(crate) fn lowers_dead_time(&self) -> bool {
        matches!(self, Self::SetSetting { name, .. } if name == TIME_UNTIL_DEAD)
    }
}

impl Plan {
    /// Returns the dead nodes that this plan removes because their machines will not come back. Empty for
    /// every other plan.
    pub fn gone(&self) -> Vec<NodeId> {
        let nodes = self.steps.iter().filter_map(|step| match step {
            Step::MarkGone { nodes } => Some(nodes.as_slice()),
            _ => None,
        });
        nodes.flatten().copied().collect()
    }

    /// Returns `true` if the plan has [`gone`](Self::gone) nodes. A repair has none if they are removed
    /// already.
    pub fn marks_dead_nodes(&self) -> bool {
        !self.gone().is_empty()
    }

    /// Returns the pace at which replicas leave nodes, or are added to ranges that lack one. The ranges of a dead node lack a replica, so a repair
    /// has the full pace unless the caller has chosen the server's.
    pub(crate) fn removal_pace(&self) -> Pace {
        match self.request.options.pace {
            Pace::Tail | Pace::Adaptive if self.marks_dead_nodes() => Pace::Full,
            chosen => chosen,
        }
    }

    pub(crate) fn lowers_dead_time(&self) -> bool {
        self.steps.iter().any(Step::lowers_dead_time)
    }

    /// Returns the manual tasks that remain after this plan, one a line: preventing [`gone`](Self::gone)
    /// nodes from starting, and correcting `--join` lists.
    pub fn never_again(&self) -> Vec<String> {
        [self.warnings_against_restarts(), self.edits_of_join_lists()].concat()
    }

    pub(crate) fn warnings_against_restarts(&self) -> Vec<String> {
        let gone = self.gone().into_iter().filter_map(|node| self.leaving(node));
        gone.map(|node| self.warning_against_restart(node)).collect()
    }

    /// Returns `true` if a member has this address, or a new node joins at it.
    pub(super) fn keeps_address_in_use(&self, address: &Address) -> bool {
        let joins_there = |step: &Step| matches!(step, Step::Join { address: new, .. } if new == address);
        self.member_at(address).is_some() || self.steps.iter().any(joins_there)
    }

    /// Returns the advice never to start a dead node again, and how to prevent that.
    pub(crate) fn warning_against_restart(&self, leaving: &Leaving) -> String {
        let stores: Vec<String> = leaving.stores.iter().map(ToString::to_string).collect();
        let never = format!(
            "never start {} again on its old store ({})",
            format_node_ids(&[leaving.node]),
            stores.join(", ")
        );

        // The new node may run on the same machine, and under the same unit.
        if self.keeps_address_in_use(&leaving.address) {
            return format!(
                "{never}: another node has the address {} now; if that is on another machine, keep the old one off the network",
                leaving.address
            );
        }

        let place = match &leaving.host {
            Some(host) => format!("host {host}"),
            None => format!("the machine that had {}", leaving.address),
        };
        format!(
            "{never}: if {place} ever boots again, disable the unit or container of its node before connecting it to the network"
        )
    }
}
