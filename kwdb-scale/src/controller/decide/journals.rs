//! What the journals say about holds, budgets and spares. All replicas read the same answers.

use std::collections::BTreeSet;
use std::time::Duration;

use kwdb_scale_core::execute::End;
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::topology::{HostName, NodeId};

use super::Situation;
use crate::controller::Alert;
use crate::controller::limits::DAY;
use crate::history::{Past, initiator};
use crate::time::later;

/// Something that a person can hold back, by pausing, stopping or undoing an operation that does it.
#[derive(Clone, Copy)]
pub(super) enum Task<'a> {
    Add(&'a HostName),
    Remove(NodeId),
    Repair(NodeId),
}

impl Task<'_> {
    pub(super) fn is_part_of(self, plan: &Plan) -> bool {
        let is_repair = plan.request.operation.is_repair();
        match self {
            Self::Add(host) => !is_repair && plan.change.add.contains(host),
            Self::Remove(node) => !is_repair && plan.change.remove.contains(&node),
            Self::Repair(node) => is_repair && plan.change.remove.contains(&node),
        }
    }
}

pub(super) fn is_by_controller(past: &Past) -> bool {
    past.by().is_some_and(initiator::is_controller)
}

/// Returns the nodes whose machines were fenced for an operation. A controller calls a machine gone only
/// after its fence.
pub(super) fn fenced_nodes(past: &Past) -> Vec<NodeId> {
    if !past.by().is_some_and(|by| by.starts_with(initiator::CONTROLLER)) {
        return Vec::new();
    }

    // These are the dead nodes of a repair, and the emptied nodes that were stated to be gone at a resume.
    let mut nodes = past.ledger().plan.gone();
    nodes.extend(&past.ledger().lost);
    nodes
}

pub(in crate::controller) fn is_repair(past: &Past) -> bool {
    past.ledger().plan.request.operation.is_repair()
}

/// Returns `true` if the operation was refused or has yielded, so that nothing is left changed.
pub(super) fn came_to_nothing(past: &Past) -> bool {
    matches!(&past.ledger().ended, Some(End::Stopped(stopped)) if stopped.reason.is_final())
}

impl Situation<'_> {
    /// Returns an alert if `task`, such as adding n5, is held: a person has paused, stopped or undone the
    /// newest operation that tried it, and its token has not been released.
    pub(super) fn hold_on(&self, task: Task<'_>) -> Option<Alert> {
        let mut attempts = self.history.operations().filter(|past| task.is_part_of(&past.ledger().plan));
        let newest = attempts.find(|past| !came_to_nothing(past))?;

        // If the node has run since, the person has held the repair of an earlier outage, and not of this
        // one.
        if matches!(task, Task::Repair(node) if self.has_run_since(node, newest)) {
            return None;
        }
        self.hold_of(newest)
    }

    fn has_run_since(&self, node: NodeId, past: &Past) -> bool {
        let expiration = self.observation.nodes.get(&node).and_then(|node| node.expiration.known());
        expiration.is_some_and(|end| *end > past.last_record())
    }

    /// Returns `true` if a member has already joined in place of `node`, so that its repair needs no spare.
    /// For example, n5 joined to replace n3, and that repair was undone. n5 stops counting as the replacement
    /// once it is itself a desired member and n3 has run again.
    pub(super) fn has_stand_in(&self, node: NodeId) -> bool {
        let members = self.observation.members();
        let unlisted = self.compare_members().unlisted;

        self.history.operations().any(|past| {
            let spare = replacement_in(past, node).filter(|spare| members.contains(spare));
            spare.is_some_and(|spare| unlisted.contains(&spare) || !self.has_run_since(node, past))
        })
    }

    pub(super) fn hold_of(&self, past: &Past) -> Option<Alert> {
        let token = past.hold_token().filter(|token| !self.desired.released.contains(token))?;
        Some(Alert::Held { operation: past.id().to_owned(), goal: past.goal(), token })
    }

    /// Returns the nodes that were fenced in the last `period`. A repair that is resumed in vain does not
    /// count anew.
    pub(super) fn fenced_within(&self, period: Duration) -> BTreeSet<NodeId> {
        let recent = self.history.operations().filter(|past| self.now < later(past.last_progress(), period));
        let remembered = self.memory.fenced_at.iter().filter(|(_, at)| self.memory.now < later(**at, period));
        recent.flat_map(fenced_nodes).chain(remembered.map(|(node, _)| *node)).collect()
    }

    /// Returns the operations that count against today's budgets.
    fn operations_of_today(&self) -> impl Iterator<Item = &Past> {
        let own = self.history.operations().filter(|past| is_by_controller(past));
        own.filter(|past| self.now < later(past.last_record(), DAY))
    }

    pub(super) fn additions_left(&self) -> usize {
        let added =
            self.operations_of_today().filter(|past| !is_repair(past)).map(|past| past.ledger().joined.len());
        self.limits.additions_per_day.saturating_sub(added.sum())
    }

    pub(super) fn removals_left(&self) -> usize {
        let removed = self.operations_of_today().filter(|past| !is_repair(past)).map(count_removals);
        self.limits.removals_per_day.saturating_sub(removed.sum())
    }

    pub(super) fn replacement_of(&self, node: NodeId) -> Option<NodeId> {
        self.history.operations().find_map(|past| replacement_in(past, node))
    }
}

/// Returns the node that has taken the place of `node` in an operation. Its leaving nodes and its new hosts
/// are paired by position.
fn replacement_in(past: &Past, node: NodeId) -> Option<NodeId> {
    let plan = &past.ledger().plan;
    let position = plan.change.remove.iter().position(|old| *old == node)?;
    if let Some(spare) = plan.change.add.get(position) {
        return past.ledger().joined.get(spare).copied();
    }

    // The operation added no host for it. Its machine may have returned with an empty disk, and joined by
    // itself as a newer node at the same address.
    let address = &plan.leaving(node)?.address;
    plan.gateways
        .iter()
        .find(|member| member.address == *address && member.node > node)
        .map(|member| member.node)
}

/// Returns the number of nodes that an operation has removed, or may still remove.
fn count_removals(past: &Past) -> usize {
    let ledger = past.ledger();
    if came_to_nothing(past) || matches!(ledger.ended, Some(End::Undone(_))) {
        return ledger.stopped.len();
    }
    ledger.plan.change.remove.len()
}
