//! Decides what can be done next with an operation. The library and `kwscale` both use this logic.

use std::collections::BTreeSet;

use kwdb_scale_core::execute::{Cancel, End, Ledger, StopReason};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::health::range_health;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::Step;
use kwdb_scale_core::topology::{NodeClass, NodeId, StartMode};

use super::{Damaged, History, Overlap, Past, Why, legacy};
use crate::cure::{Cure, name_dead_nodes};

/// The state of an operation, and the actions that are possible now.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Outlook {
    /// The reason why it has not ended. `None` if it has ended or was refused.
    pub why: Option<Why>,
    /// The possible actions. If a person has to act before the operation can continue, that comes first.
    pub cures: Vec<Cure>,
    /// The reasons why resuming or undoing is not among the cures.
    pub obstacles: Vec<Obstacle>,
    /// The nodes that an undo would recommission.
    pub marked: Vec<NodeId>,
}

/// A reason why an operation cannot be resumed or undone.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Obstacle {
    /// Someone else has recommissioned this node. Prevents resuming.
    Recommissioned(NodeId),
    /// A newer operation has carried out the plan, or has removed a node that this one adds. Prevents resuming.
    Superseded,
    /// An undo would revert changes of a newer operation.
    Overlap(Box<Overlap>),
    /// The journal of a newer operation cannot be read, so an undo might revert its changes.
    Damaged(Damaged),
}

impl History {
    /// Returns the state of an operation and the possible actions. Performs no I/O.
    ///
    /// The history records which operation is running. Without an observation, changes to the cluster since the journal's last record are
    /// not considered.
    pub fn outlook(&self, past: &Past, observation: Option<&Observation>) -> Outlook {
        self.outlook_of(past.id(), past.ledger(), past.why(), observation)
    }

    pub(crate) fn outlook_of(
        &self,
        id: &str,
        ledger: &Ledger,
        why: Option<Why>,
        observation: Option<&Observation>,
    ) -> Outlook {
        let mut outlook = Outlook { why, ..Outlook::default() };
        match (why, &ledger.ended) {
            _ if ledger.is_outdated => outlook.cures.extend(manual_cures(ledger)),
            (Some(Why::Running), _) => outlook.cures.push(Cure::WAIT_FOR_RUNNING),
            (Some(why), _) => self.fill_unfinished(&mut outlook, id, ledger, why, observation),
            // It cannot be resumed, and a new plan would be refused while another operation is unfinished.
            (None, Some(End::Stopped(_))) if matches!(self.newest_unfinished(), Ok(Some(_))) => {
                outlook.cures.push(Cure::Person("resume or undo the unfinished operation first".to_owned()));
            }
            (None, _) => outlook.cures.extend(manual_cures(ledger)),
        }
        outlook
    }

    fn fill_unfinished(
        &self,
        outlook: &mut Outlook,
        id: &str,
        ledger: &Ledger,
        why: Why,
        observation: Option<&Observation>,
    ) {
        let removed = nodes_of_class(observation, NodeClass::Removed);
        match self.overlaps(id, ledger) {
            Ok(overlaps) => outlook
                .obstacles
                .extend(overlaps.into_iter().map(|overlap| Obstacle::Overlap(overlap.into()))),
            Err(journal) => outlook.obstacles.push(Obstacle::Damaged(journal.clone())),
        }
        let may_undo = outlook.obstacles.is_empty();
        let ours = &ledger.recommissionable() - &removed;
        outlook.marked = ours.difference(&ledger.withdrawn).copied().collect();
        let (can_resume, can_undo) = if ledger.cancel == Some(Cancel::Undo) {
            // Resuming continues the undo, which cannot be reversed.
            (may_undo, false)
        } else {
            let obstacle = match self.is_superseded(id, ledger, &removed) {
                true => Some(Obstacle::Superseded),
                false => recommissioned_by_others(ledger, observation).map(Obstacle::Recommissioned),
            };
            // If one of its nodes was recommissioned, the operation can only be undone.
            let is_void = why == Why::Stopped(StopReason::Recommissioned)
                || recommissioned_by_others(ledger, observation).is_some();
            let mut ahead = ledger.plan.steps.iter().skip(ledger.cursor);
            let changes_more = ahead.any(|step| matches!(step, Step::Mark { .. } | Step::Join { .. }));
            let has_left = !changes_more
                && ours.is_empty()
                && !(ledger.stopped.is_empty() && ledger.marked.is_disjoint(&removed));
            let restores =
                !ledger.restorable().is_empty() || ledger.restorable_certificates().next().is_some();
            let can_resume = !is_void && obstacle.is_none();
            outlook.obstacles.extend(obstacle);
            (can_resume, may_undo && (!can_resume || !has_left || restores))
        };
        let dead = &nodes_of_class(observation, NodeClass::Dead) - &BTreeSet::from_iter(ledger.plan.gone());
        if can_resume || can_undo && why == Why::Stopped(StopReason::Recommissioned) {
            outlook.cures.extend(manual_cures(ledger));
        }
        if let (Why::Stopped(reason), true) = (why, can_resume && outlook.cures.is_empty()) {
            let names: Vec<String> = dead.iter().map(|node| ledger.plan.name_of(*node)).collect();
            if !names.is_empty() {
                outlook.cures.push(Cure::Person(format!("restart {}, then resume", names.join(", "))));
            } else if !reason.is_resumable() {
                outlook.cures.push(Cure::Person("fix the cause, then resume".to_owned()));
            }
        }
        outlook.cures.extend(can_resume.then(|| Cure::Resume(id.to_owned())));
        outlook.cures.extend(can_undo.then(|| Cure::Undo(id.to_owned())));
        if let Some(observation) = observation.filter(|observation| {
            can_resume && !dead.is_empty() && can_replace_dead_nodes(ledger, observation)
        }) {
            // All dead nodes must be replaced in one change, including those that this plan already removes.
            let all = Vec::from_iter(&dead | &(&BTreeSet::from_iter(ledger.plan.gone()) - &removed));
            outlook.cures.push(Cure::ReplaceIfGone(name_dead_nodes(&all, observation, &ledger.plan.request)));
        }
    }

    fn is_superseded(&self, id: &str, ledger: &Ledger, removed: &BTreeSet<NodeId>) -> bool {
        let removed_ours = |newer: &Ledger| {
            let mut hosts = newer
                .marked
                .intersection(removed)
                .filter_map(|node| newer.plan.leaving(*node)?.host.as_ref());
            hosts.any(|host| ledger.plan.change.add.contains(host))
        };
        let mut newer = self.operations().take_while(|past| past.id() != id);
        // After a failure of the journal, the operation may not be in the history.
        self.get(id).is_some()
            && (newer.any(|past| removed_ours(past.ledger()))
                || self.unfinished().iter().all(|past| past.id() != id))
    }
}

fn nodes_of_class(observation: Option<&Observation>, class: NodeClass) -> BTreeSet<NodeId> {
    observation.into_iter().flat_map(|observation| observation.of_class(class)).map(|node| node.id).collect()
}

/// Returns the manual actions that the stopped step recommends.
fn manual_cures(ledger: &Ledger) -> Vec<Cure> {
    let Some(End::Stopped(stopped)) = &ledger.ended else { return Vec::new() };
    stopped.next.iter().filter(|line| !legacy::is_generic_advice(line)).cloned().map(Cure::Person).collect()
}

/// Returns a node that the operation has marked, and that someone else has recommissioned.
fn recommissioned_by_others(ledger: &Ledger, observation: Option<&Observation>) -> Option<NodeId> {
    let nodes = &observation?.nodes;
    let is_clear = |id: &NodeId| nodes.get(id).is_some_and(|node| node.decommissioning == Fact::Known(false));
    let marked = ledger.plan.steps.iter().take(ledger.cursor).flat_map(|step| match step {
        Step::Mark { nodes } | Step::MarkGone { nodes } => nodes.as_slice(),
        _ => &[],
    });
    marked.copied().find(|node| is_clear(node) && !ledger.withdrawn.contains(node))
}

/// Returns `false` if the data of dead nodes is needed, because ranges have no other copy or no quorum.
fn can_replace_dead_nodes(ledger: &Ledger, observation: &Observation) -> bool {
    let health = range_health(observation, observation.counted_members(), &BTreeSet::new());
    ledger.plan.start_mode == StartMode::MultiReplica
        && health.known().is_some_and(|health| health.unavailable.is_empty())
}
