//! Decides what can be done next with an operation. The library and `kwscale` both use this logic.

use std::collections::BTreeSet;

use kwdb_scale_core::execute::{Cancel, End, Ledger, StopReason};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::observation::diagnosis::{Adviser, diagnose, group};
use kwdb_scale_core::observation::health::range_health;
use kwdb_scale_core::plan::Step;
use kwdb_scale_core::plan::cure::{Cure, name_dead_nodes};
use kwdb_scale_core::stored::is_generic_advice;
use kwdb_scale_core::topology::{NodeClass, NodeId, StartMode};

use super::{Damaged, History, Overlap, Past, State};

/// The actions that are possible now with an operation.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Outlook {
    /// The possible actions. If a person has to act before the operation can continue, that comes first.
    pub cures: Vec<Cure>,
    /// The reasons why resuming or undoing is not among the cures.
    pub obstacles: Vec<Obstacle>,
    /// The nodes that an undo would recommission. KWDB goes on emptying them, even while nothing runs.
    pub marked: Vec<NodeId>,
}

/// A reason why an operation cannot be resumed or undone.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Obstacle {
    /// Someone else has recommissioned this node. Prevents resuming.
    Recommissioned(NodeId),
    /// A newer operation has carried out the plan, or has removed a node that this one adds. Prevents
    /// resuming.
    Superseded,
    /// An undo would revert changes of a newer operation.
    Overlap(Box<Overlap>),
    /// The journal of a newer operation cannot be read, so an undo might revert its changes.
    Damaged(Damaged),
}

struct Choices {
    can_resume: bool,
    can_undo: bool,
}

impl History {
    /// Returns what can be done with an operation. Performs no I/O.
    ///
    /// The history records which operation is running. Without an observation, changes to the cluster since
    /// the journal's last record are not considered.
    pub fn outlook(&self, past: &Past, observation: Option<&Observation>) -> Outlook {
        let (id, ledger, state) = (past.id(), past.ledger(), past.state());
        let mut outlook = Outlook::default();
        match (state, &ledger.ended) {
            // Another process has taken the lock, so this ledger cannot tell whether a resume or an undo is
            // possible.
            _ if ledger.is_outdated => {
                outlook.cures.extend(manual_cures(ledger));
                outlook.marked = marked_nodes(ledger, observation);
            }
            (State::Running, _) => outlook.cures.push(Cure::WAIT_FOR_RUNNING),
            _ if !state.has_ended() => return self.outlook_of_unfinished(id, ledger, state, observation),
            // It was refused or has yielded, so it cannot be resumed. A new plan would be refused while
            // another operation is unfinished.
            (_, Some(End::Stopped(_))) if matches!(self.newest_unfinished(), Ok(Some(_))) => {
                outlook.cures.push(Cure::Person("resume or undo the unfinished operation first".to_owned()));
            }
            _ => outlook.cures.extend(manual_cures(ledger)),
        }
        outlook
    }

    /// Works out whether an operation that neither runs nor has ended can be resumed, undone, or both.
    fn outlook_of_unfinished(
        &self,
        id: &str,
        ledger: &Ledger,
        state: State,
        observation: Option<&Observation>,
    ) -> Outlook {
        let removed = nodes_of_class(observation, NodeClass::Removed);
        let marked = marked_nodes(ledger, observation);

        let mut obstacles = self.undo_obstacles(id, ledger);
        let is_undo_safe = obstacles.is_empty();
        let choices = if ledger.cancel == Some(Cancel::Undo) {
            // Resuming continues the undo, which cannot be reversed.
            Choices { can_resume: is_undo_safe, can_undo: false }
        } else {
            let obstacle = if self.is_superseded(id, ledger, &removed) {
                Some(Obstacle::Superseded)
            } else {
                recommissioned_by_others(ledger, observation).map(Obstacle::Recommissioned)
            };
            // If one of its nodes was recommissioned, the operation can only be undone.
            let can_resume = obstacle.is_none() && state != State::Stopped(StopReason::Recommissioned);
            obstacles.extend(obstacle);

            // An undo is pointless if the nodes have left for good and nothing needs restoring, unless it is
            // the only way to end the operation.
            let is_undo_useful =
                !can_resume || !is_removal_final(ledger, &removed) || has_something_to_restore(ledger);
            Choices { can_resume, can_undo: is_undo_safe && is_undo_useful }
        };

        let cures = list_cures(choices, id, ledger, state, observation);
        Outlook { cures, obstacles, marked }
    }

    fn undo_obstacles(&self, id: &str, ledger: &Ledger) -> Vec<Obstacle> {
        match self.overlaps(id, ledger) {
            Ok(overlaps) => overlaps.into_iter().map(|overlap| Obstacle::Overlap(overlap.into())).collect(),
            Err(journal) => vec![Obstacle::Damaged(journal.clone())],
        }
    }

    /// Returns `true` if a newer operation has removed a node that this one adds, or has made it obsolete, so
    /// that the history no longer lists it as unfinished.
    fn is_superseded(&self, id: &str, ledger: &Ledger, removed: &BTreeSet<NodeId>) -> bool {
        // After a failure of the journal, the operation may not be in the history.
        if self.get(id).is_none() {
            return false;
        }

        let mut newer = self.operations().take_while(|past| past.id() != id);
        newer.any(|past| has_removed_node_added_by(past.ledger(), ledger, removed))
            || self.unfinished().iter().all(|past| past.id() != id)
    }
}

/// Returns the nodes that an undo would recommission.
fn marked_nodes(ledger: &Ledger, observation: Option<&Observation>) -> Vec<NodeId> {
    let recommissionable = &ledger.recommissionable() - &nodes_of_class(observation, NodeClass::Removed);
    recommissionable.into_iter().filter(|node| may_be_marked(ledger, observation, *node)).collect()
}

/// Returns `true` if the operation may have left `node` marked. The journal decides, unless the operation has
/// asked to recommission the node for a while, as in a pause. Then the observed mark does, if it is known.
fn may_be_marked(ledger: &Ledger, observation: Option<&Observation>, node: NodeId) -> bool {
    let seen = observation.and_then(|observation| observation.nodes.get(&node)?.decommissioning.known());
    match seen {
        Some(is_marked) if ledger.withdrawn.contains(&node) => *is_marked,
        _ => ledger.left_marked().contains(&node),
    }
}

fn list_cures(
    choices: Choices,
    id: &str,
    ledger: &Ledger,
    state: State,
    observation: Option<&Observation>,
) -> Vec<Cure> {
    let Choices { can_resume, can_undo } = choices;
    let gone = BTreeSet::from_iter(ledger.plan.gone());
    let other_dead = &nodes_of_class(observation, NodeClass::Dead) - &gone;

    let mut cures = Vec::new();
    let was_recommissioned = state == State::Stopped(StopReason::Recommissioned);
    if can_resume || (can_undo && was_recommissioned) {
        cures.extend(manual_cures(ledger));
    }
    if can_resume
        && cures.is_empty()
        && let State::Stopped(reason) = state
    {
        cures.extend(default_manual_cure(ledger, reason, &other_dead, observation));
    }

    if can_resume {
        cures.push(Cure::Resume(id.to_owned()));
    }
    if can_undo {
        cures.push(Cure::Undo(id.to_owned()));
    }

    // A hook often works at the next attempt, so this comes after the resume.
    if can_resume && state == State::Stopped(StopReason::Hook) {
        cures.push(Cure::Person(
            "if the hook keeps failing, repair it or the service that it calls".to_owned(),
        ));
    }

    // If the run has stopped for machines that do not answer, the caller may state that they are gone.
    let machines = ledger.awaited_machines(&nodes_of_class(observation, NodeClass::Removed));
    if can_resume && has_looked_for_machines(ledger, state) && !machines.is_empty() {
        cures.push(Cure::ResumeIfGone { id: id.to_owned(), machines });
    }

    if can_resume
        && !other_dead.is_empty()
        && let Some(observation) = observation
        && can_replace_dead_nodes(ledger, observation)
    {
        // All dead nodes must be replaced in one change, including those that this plan already removes.
        let not_yet_removed = &gone - &nodes_of_class(Some(observation), NodeClass::Removed);
        let all_dead = Vec::from_iter(&other_dead | &not_yet_removed);
        cures.push(Cure::ReplaceIfGone(name_dead_nodes(&all_dead, observation, &ledger.plan.request)));
    }

    // Only a newer operation prevents both resuming and undoing.
    if cures.is_empty() {
        let advice = "undo the newer operation first, or repair its journal if that is damaged";
        cures.push(Cure::Person(advice.to_owned()));
    }
    cures
}

/// Returns `true` if the last run has ended where it needs an answer from a machine. Otherwise a plain resume
/// may well do.
fn has_looked_for_machines(ledger: &Ledger, state: State) -> bool {
    let is_stopping = matches!(ledger.plan.steps.get(ledger.cursor), Some(Step::Stop { .. }));
    state != State::Interrupted && (is_stopping || ledger.cancel == Some(Cancel::Undo))
}

/// Returns what a person must do before resuming, for a stop that recommends nothing itself.
fn default_manual_cure(
    ledger: &Ledger,
    reason: StopReason,
    dead: &BTreeSet<NodeId>,
    observation: Option<&Observation>,
) -> Option<Cure> {
    // Dead nodes with the same diagnosis share one piece of advice.
    let diagnosed = |node: &NodeId| {
        let diagnosis = diagnose(observation?, *node, None)?;
        Some((diagnosis, ledger.plan.name_of(*node)))
    };
    let groups = group(dead.iter().filter_map(diagnosed));
    if !groups.is_empty() {
        let adviser = observation.map(Adviser::of).unwrap_or_default();
        let advice =
            Vec::from_iter(groups.iter().map(|(diagnosis, names)| adviser.advise(*diagnosis, names)));
        return Some(Cure::Person(format!("{}; then resume", advice.join("; "))));
    }

    if reason.is_resumable() {
        return None;
    }
    Some(Cure::Person("fix the cause, then resume".to_owned()))
}

/// Returns `true` if nodes have left, none can be recommissioned, and no step ahead marks or adds another.
fn is_removal_final(ledger: &Ledger, removed: &BTreeSet<NodeId>) -> bool {
    let mut ahead = ledger.plan.steps.iter().skip(ledger.cursor);
    let changes_more = ahead.any(|step| matches!(step, Step::Mark { .. } | Step::Join { .. }));
    let can_recommission = !ledger.recommissionable().is_subset(removed);
    let some_have_left = !ledger.stopped.is_empty() || !ledger.marked.is_disjoint(removed);
    some_have_left && !can_recommission && !changes_more
}

fn has_something_to_restore(ledger: &Ledger) -> bool {
    !ledger.restorable().is_empty() || ledger.restorable_certificates().next().is_some()
}

/// Returns `true` if `newer` has removed a node from a host that `older` adds.
fn has_removed_node_added_by(newer: &Ledger, older: &Ledger, removed: &BTreeSet<NodeId>) -> bool {
    newer
        .marked
        .intersection(removed)
        .filter_map(|node| newer.plan.leaving(*node)?.host.as_ref())
        .any(|host| older.plan.change.add.contains(host))
}

fn nodes_of_class(observation: Option<&Observation>, class: NodeClass) -> BTreeSet<NodeId> {
    observation.into_iter().flat_map(|observation| observation.of_class(class)).map(|node| node.id).collect()
}

/// Returns the manual actions that the stopped step recommends.
fn manual_cures(ledger: &Ledger) -> Vec<Cure> {
    let Some(End::Stopped(stopped)) = &ledger.ended else { return Vec::new() };
    stopped.next.iter().filter(|line| !is_generic_advice(line)).cloned().map(Cure::Person).collect()
}

/// Returns a node that the operation has marked, and that someone else has recommissioned.
fn recommissioned_by_others(ledger: &Ledger, observation: Option<&Observation>) -> Option<NodeId> {
    let nodes = &observation?.nodes;
    let is_clear = |id: &NodeId| nodes.get(id).is_some_and(|node| node.decommissioning == Fact::Known(false));
    let marked = ledger.plan.steps.iter().take(ledger.cursor).flat_map(|step| match step {
        Step::Mark { nodes } | Step::MarkGone { nodes } => nodes.as_slice(),
        _ => &[],
    });
    // `withdrawn` has the nodes that the operation itself has recommissioned for a while.
    marked.copied().find(|node| is_clear(node) && !ledger.withdrawn.contains(node))
}

/// Returns `false` if the data of dead nodes is needed, because ranges have no other copy or no quorum.
fn can_replace_dead_nodes(ledger: &Ledger, observation: &Observation) -> bool {
    let health = range_health(observation, observation.counted_members(), &BTreeSet::new());
    ledger.plan.start_mode == StartMode::MultiReplica
        && health.known().is_some_and(|health| health.unavailable.is_empty())
}
