//! Tests members and new hosts against the constraints of a zone configuration.

use std::collections::BTreeSet;

use super::Context;
use crate::host_facts::Placement;
use crate::observation::Node;
use crate::observation::zone::ConstraintGroup;
use crate::topology::{HostName, Locality};

/// A member or a new host, with the properties that zone constraints test.
pub(super) struct Candidate<'a> {
    pub(super) name: String,
    locality: &'a Locality,
    /// The attributes of each store. Empty if they are unknown.
    attributes: &'a [BTreeSet<String>],
}

impl<'a> Candidate<'a> {
    pub(super) fn of_node(cx: &Context<'a>, node: &'a Node) -> Option<Self> {
        if let Some(host) = cx.newcomers.get(&node.id) {
            return Self::of_host(cx, host);
        }

        let rows = cx.details.queried.start_flags.known();
        let row = rows.into_iter().flatten().find(|row| row.node_id == node.id);
        let attributes = row.map_or(&[][..], |row| &row.attributes);
        Some(Self { name: node.id.to_string(), locality: node.locality.known()?, attributes })
    }

    pub(super) fn of_host(cx: &Context<'a>, host: &HostName) -> Option<Self> {
        let Placement { locality, attributes } = cx.host_facts(host)?.placement.as_ref()?;
        Some(Self { name: format!("host {host}"), locality, attributes })
    }

    /// Returns `true` if one of its stores is known to satisfy a group of constraints.
    pub(super) fn satisfies(&self, group: &ConstraintGroup) -> bool {
        // The locality alone may decide it.
        if let Some(is_allowed) = group.allows(self.locality, None) {
            return is_allowed;
        }
        self.attributes.iter().any(|store| group.allows(self.locality, Some(store)) == Some(true))
    }

    /// Returns `true` if it may hold a replica: it satisfies one of the groups, or fewer replicas are
    /// constrained than needed (`allocateConstraintsCheck`, allocator_scorer.go).
    pub(super) fn is_eligible(&self, groups: &[ConstraintGroup], factor: u32) -> bool {
        let counted = groups.iter().map(|g| g.count).sum::<Option<u32>>();
        groups.is_empty()
            || counted.is_some_and(|sum| sum < factor)
            || groups.iter().any(|group| self.satisfies(group))
    }
}
